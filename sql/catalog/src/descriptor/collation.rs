//! User-defined collations, the lookup of all collations, and their use by indexes.

use std::sync::Arc;

use cairn_sql_types::collation::{self, Collator, Derivation, Locale};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, Type, TypeKind};

use crate::cache::CatalogView;
use crate::dependency::Part;
use crate::object_index::ObjectKey;
use crate::{
    Catalog, CatalogReader, Descriptor, FIRST_USER_OID, IndexColumn, IndexDesc, ObjectHeader, RowExpression,
    TableDesc, oids,
};

/// The descriptor of a collation. Its locale never changes.
#[derive(Clone, Debug)]
pub struct CollationDesc {
    pub header: ObjectHeader,
    pub locale: Locale,
}

/// Returns the error for a collation name that does not resolve.
pub fn undefined_collation(name: impl std::fmt::Display) -> SqlError {
    SqlError::new(
        SqlState::UNDEFINED_OBJECT,
        format!("collation \"{name}\" for encoding \"UTF8\" does not exist"),
    )
}

/// Returns a collation's quoted name, with its schema unless it is visible in the search path.
pub fn display_collation(reader: &dyn CatalogReader, oid: Oid) -> String {
    let (schema, name) = collation_name(reader.full_catalog(), oid);
    match reader.collation(None, name) == Some(oid) {
        true => quote_identifier(name),
        false => format!("{}.{}", quote_identifier(&reader.schema_name(schema)), quote_identifier(name)),
    }
}

/// Returns the schema and name of a collation. The name is empty if it does not exist.
pub fn collation_name(catalog: Option<&Catalog>, oid: Oid) -> (Oid, &str) {
    if oid < FIRST_USER_OID {
        return (oids::PG_CATALOG, collation::by_oid(oid).map_or("", |found| &found.name));
    }
    let found = catalog.and_then(|catalog| catalog.get(oid)?.as_collation());
    found.map_or((0, ""), |found| (found.schema, &found.name))
}

impl Catalog {
    /// Returns the user-defined collations in OID order.
    pub fn collations(&self) -> impl Iterator<Item = &Arc<CollationDesc>> {
        self.objects_with(ObjectKey::Auxiliary).filter_map(Descriptor::as_collation)
    }

    /// Returns the locale of any collation. That of `default` is the current database's.
    pub fn locale(&self, collation: Oid) -> Option<&Locale> {
        match collation {
            collation::DEFAULT => Some(&self.database_by_id(self.database)?.locale),
            FIRST_USER_OID.. => Some(&self.get(collation)?.as_collation()?.locale),
            _ => Some(&collation::by_oid(collation)?.locale),
        }
    }

    /// Returns the collator for values of a type. It is bytewise if the type is not collatable.
    pub fn collator(&self, ty: Type) -> Collator {
        self.locale(ty.collation_oid()).map(|locale| locale.collator).unwrap_or_default()
    }
}

impl CatalogView {
    pub(crate) fn find_collation(&self, schema: Option<&str>, name: &str) -> Option<Oid> {
        if schema == Some(collation::COLLATIONS_BY_OID) {
            return name.parse().ok().filter(|oid| self.catalog.locale(*oid).is_some());
        }
        let find = |schema| match schema {
            oids::PG_CATALOG => collation::by_name(name).map(|found| found.oid),
            schema => self.catalog.find_collation(schema, name).map(|found| found.id),
        };
        if schema.is_some() {
            return self.search(schema, find);
        }
        // Any role can create temporary objects, so they must not hide other collations.
        let implicit =
            self.search_path.iter().all(|schema| schema != "pg_catalog").then_some(oids::PG_CATALOG);
        implicit.into_iter().chain(self.path()).filter(|schema| *schema != oids::TEMPORARY).find_map(find)
    }
}

impl Descriptor {
    /// Returns the collations of the object's columns and keys, each with the part that uses it.
    /// Omits those that are stored by name, which are predefined.
    pub fn declared_collations(&self) -> Vec<(Part, Oid)> {
        let mut all: Vec<(Part, Option<Oid>)> = Vec::new();
        if let Some(table) = self.as_table() {
            let part = |attnum| if table.view.is_some() { Part::Whole } else { Part::Column(attnum) };
            all.extend(
                table.columns.iter().map(|column| (part(column.attnum), column.ty.collation.declared())),
            );
            for index in &table.indexes {
                let part = if index.constraint { Part::Constraint(index.id) } else { Part::Index(index.id) };
                all.extend(index.columns.iter().map(|column| (part, column.collation)));
            }
            let partition_key = table.partition_key.iter().flat_map(|key| &key.columns);
            all.extend(
                partition_key.map(|column| (Part::Whole, column.declared_type(table).collation.declared())),
            );
        }
        if let Some(ty) = self.as_type() {
            all.extend(ty.domain().map(|domain| (Part::Whole, domain.base.collation.declared())));
        }
        let by_oid = |oid: &Oid| collation::stored_name(*oid).is_none();
        all.into_iter().filter_map(|(part, oid)| Some((part, oid.filter(by_oid)?))).collect()
    }
}

impl IndexColumn {
    /// Returns the type of the column or expression, with the collation of this key column.
    pub fn declared_type(&self, table: &TableDesc) -> Type {
        let ty = self.ty(table);
        self.collation.map_or(ty, |oid| ty.with_collation(Derivation::implicit(oid)))
    }

    /// Returns true if the same values are certainly equal in this key column and in its table
    /// column. Only user-defined collations can be nondeterministic.
    pub fn has_column_equality(&self, table: &TableDesc) -> bool {
        self.collation.is_none()
            || self.collator.is_deterministic() && self.ty(table).collation_oid() < FIRST_USER_OID
    }

    /// Returns the type with which keys are encoded: a collated type, unless they sort bytewise.
    pub fn key_type(&self, table: &TableDesc) -> TypeKind {
        let kind = self.ty(table).kind;
        if self.collator.is_bytewise() { kind } else { self.collator.collated_type(kind) }
    }
}

impl IndexDesc {
    /// Sets `collation_version` for a new definition, whose expressions must be bound.
    pub fn record_collation_version(&mut self, table: &TableDesc) {
        let is_collated = |expression: &RowExpression| {
            expression
                .to_scalar(table)
                .is_some_and(|value| value.any(&mut |part| part.ty().kind.is_collated()))
        };
        let uses_icu = self.columns.iter().any(|part| !part.collator.is_bytewise())
            || self.expressions().any(is_collated);
        self.collation_version = if uses_icu { collation::VERSION } else { 0 };
    }

    /// Records that this binary writes all entries.
    pub fn refresh_collation_version(&mut self) {
        if self.has_stale_collation() {
            self.collation_version = collation::VERSION;
        }
    }

    /// Returns true if this binary may compute other keys than those in the index. The entries can
    /// still be decoded, but not searched or changed (invariant `collation-version`).
    pub fn has_stale_collation(&self) -> bool {
        !matches!(self.collation_version, 0 | collation::VERSION)
    }

    /// Fails with 55000 if the index [has a stale collation](IndexDesc::has_stale_collation).
    pub fn check_collation_version(&self, table: &TableDesc) -> Result<()> {
        if !self.has_stale_collation() {
            return Ok(());
        }
        let (built, current) = (self.collation_version, collation::VERSION);
        let message = format!(
            "index \"{}\" has collation version {built}, but this node has version {current}",
            self.name
        );
        let hint =
            format!("Run REINDEX TABLE {} once all nodes are upgraded.", quote_identifier(&table.name));
        Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(hint))
    }
}
