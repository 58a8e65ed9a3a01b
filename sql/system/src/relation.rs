//! A uniform view of everything that has a row in `pg_class`: tables, sequences, indexes, views,
//! composite types and system views.

use std::sync::Arc;

use cairn_sql_catalog::{
    ColumnStorage, DescriptorKind, Identity, IndexColumn, IndexMethod, Inherited, TableDesc, TypeDesc, oids,
};
use cairn_sql_types::{Field, Oid, StoredDefinition, Type, TypeKind};

use crate::cell::{PG_CATALOG, is_index_visible};
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, SystemView, all_views};

/// A relation as the system catalogs present it.
#[derive(Clone, Debug)]
pub enum Relation {
    /// A table or materialized view.
    Table(Arc<TableDesc>),
    Sequence(Arc<TableDesc>),
    /// An index, given by its table and its position in that table.
    Index(Arc<TableDesc>, usize),
    SystemView(&'static SystemView),
    Composite(Arc<TypeDesc>),
    /// A user-defined view.
    UserView(Arc<TableDesc>),
}

/// A column of a relation.
pub(crate) struct RelationColumn {
    pub name: String,
    /// Stored attribute number, which privileges and dependencies refer to.
    pub number: i16,
    /// Attribute number that clients see.
    pub ordinal: i16,
    pub ty: Type,
    pub not_null: bool,
    pub has_default: bool,
    pub default: Option<StoredDefinition>,
    pub is_generated: bool,
    pub is_virtual: bool,
    pub identity: Option<Identity>,
    pub storage: ColumnStorage,
    pub inherited: Inherited,
}

impl Relation {
    pub fn oid(&self) -> Oid {
        match self {
            Relation::Table(t) | Relation::Sequence(t) | Relation::UserView(t) => t.id,
            Relation::Composite(t) => t.id,
            Relation::Index(t, i) => t.indexes[*i].id,
            Relation::SystemView(v) => v.oid,
        }
    }

    pub fn name(&self) -> &str {
        match self {
            Relation::Table(t) | Relation::Sequence(t) | Relation::UserView(t) => &t.name,
            Relation::Composite(t) => &t.name,
            Relation::Index(t, i) => &t.indexes[*i].name,
            Relation::SystemView(v) => v.name,
        }
    }

    /// Returns the OID of the owning role.
    pub fn owner(&self) -> Oid {
        match self {
            Relation::Table(t) | Relation::Sequence(t) | Relation::Index(t, _) | Relation::UserView(t) => {
                t.owner
            }
            Relation::Composite(t) => t.owner,
            Relation::SystemView(_) => oids::POSTGRES_ROLE,
        }
    }

    /// Returns the OID of the schema.
    pub fn schema(&self) -> Oid {
        match self {
            Relation::Table(t) | Relation::Sequence(t) | Relation::Index(t, _) | Relation::UserView(t) => {
                t.schema
            }
            Relation::Composite(t) => t.schema,
            Relation::SystemView(v) if v.schema == PG_CATALOG => oids::PG_CATALOG,
            Relation::SystemView(_) => oids::INFORMATION_SCHEMA,
        }
    }

    /// Returns the number of columns that clients see, including dropped ones.
    pub(crate) fn attribute_count(&self) -> i16 {
        match self {
            Relation::Table(table) => table.client_attnum(table.next_attnum - 1),
            _ => self.columns().len() as i16,
        }
    }

    /// Returns the columns, excluding hidden ones.
    pub(crate) fn columns(&self) -> Vec<RelationColumn> {
        let plain = |name: &str, number: usize, ty: Type| RelationColumn {
            name: name.to_owned(),
            number: number as i16,
            ordinal: number as i16,
            ty,
            not_null: false,
            has_default: false,
            default: None,
            is_generated: false,
            is_virtual: false,
            identity: None,
            storage: ColumnStorage::default(),
            inherited: Inherited::default(),
        };
        match self {
            Relation::Table(t) | Relation::UserView(t) => t
                .columns
                .iter()
                .filter(|c| !c.hidden)
                .map(|c| (c, c.visible_default().cloned()))
                .map(|(c, default)| RelationColumn {
                    name: c.name.clone(),
                    number: c.attnum,
                    ordinal: t.client_attnum(c.attnum),
                    ty: c.ty,
                    not_null: c.not_null_constraint.is_some(),
                    has_default: default.is_some(),
                    default,
                    is_generated: c.generated.is_some(),
                    is_virtual: c.is_virtual(),
                    identity: c.identity,
                    storage: c.storage.clone(),
                    inherited: c.inherited,
                })
                .collect(),
            Relation::Sequence(_) => {
                [("last_value", TypeKind::Int8), ("log_cnt", TypeKind::Int8), ("is_called", TypeKind::Bool)]
                    .iter()
                    .zip(1..)
                    .map(|((name, kind), number)| RelationColumn {
                        not_null: true,
                        ..plain(name, number, (*kind).into())
                    })
                    .collect()
            }
            Relation::Index(t, i) => {
                let index = &t.indexes[*i];
                // In PostgreSQL, a hash index stores an `int4` hash instead of the value.
                let is_hash = index.method == IndexMethod::Hash;
                let ty =
                    |part: &IndexColumn| if is_hash { TypeKind::Int4.into() } else { part.declared_type(t) };
                let types = index.columns.iter().map(ty);
                let types = types.chain(index.included.iter().map(|position| t.columns[*position].ty));
                let names = index.column_names(t).into_iter();
                names.zip(types).zip(1..).map(|((name, ty), number)| plain(&name, number, ty)).collect()
            }
            Relation::Composite(t) => {
                let fields = t.fields().unwrap_or_default().iter().zip(1..);
                let column = |(field, number): (&Field, usize)| RelationColumn {
                    ..plain(&field.name, number, field.ty)
                };
                fields.map(column).collect()
            }
            Relation::SystemView(v) => v
                .columns
                .iter()
                .zip(1..)
                .map(|((name, kind), number)| plain(name, number, (*kind).into()))
                .collect(),
        }
    }
}

fn table_and_indexes(table: &Arc<TableDesc>) -> Vec<Relation> {
    let mut all = vec![match table.kind {
        DescriptorKind::Sequence => Relation::Sequence(table.clone()),
        DescriptorKind::View => Relation::UserView(table.clone()),
        _ => Relation::Table(table.clone()),
    }];
    let indexes = (0..table.indexes.len()).filter(|i| is_index_visible(table, &table.indexes[*i]));
    all.extend(indexes.map(|i| Relation::Index(table.clone(), i)));
    all
}

/// Returns the relations that `filter` accepts.
pub(crate) fn relations(source: &dyn CatalogSource, filter: &KeyFilter) -> Vec<Relation> {
    let catalog = source.objects();
    let objects = filter.candidates(&catalog);
    let tables = objects.iter().filter_map(|object| object.as_table());
    let composites = objects.iter().filter_map(|object| object.as_type()).filter(|ty| ty.fields().is_some());
    all_views()
        .map(Relation::SystemView)
        .chain(tables.flat_map(table_and_indexes))
        .chain(composites.cloned().map(Relation::Composite))
        .filter(|relation| filter.accepts(relation.oid(), relation.name(), relation.schema()))
        .collect()
}

/// Finds a relation by OID.
pub fn find_relation(source: &dyn CatalogSource, oid: Oid) -> Option<Relation> {
    relations(source, &KeyFilter { oid: Some(oid), ..KeyFilter::default() }).into_iter().next()
}

/// Finds a relation by name, in `schema` or along the search path. `pg_catalog` is searched first
/// unless the path lists it.
pub(crate) fn find_by_name(source: &dyn CatalogSource, schema: Option<&str>, name: &str) -> Option<Relation> {
    let path = match schema {
        Some(schema) => vec![schema.to_owned()],
        None => effective_path(source),
    };
    let catalog = source.objects();
    path.iter().filter_map(|schema| catalog.schema_named(schema)).find_map(|schema| {
        let filter = KeyFilter { oid: None, name: Some(name.to_owned()), schema: Some(schema) };
        relations(source, &filter).into_iter().next()
    })
}

fn effective_path(source: &dyn CatalogSource) -> Vec<String> {
    let mut path = source.search_path();
    if !path.iter().any(|s| s == PG_CATALOG) {
        path.insert(0, PG_CATALOG.to_owned());
    }
    path
}

/// Returns whether the relation's unqualified name resolves to it.
pub fn is_visible(source: &dyn CatalogSource, relation: &Relation) -> bool {
    find_by_name(source, None, relation.name()).is_some_and(|found| found.oid() == relation.oid())
}
