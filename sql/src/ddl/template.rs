//! What CREATE DATABASE takes over from its template: all objects under new OIDs, and their entries under new prefixes.
//!
//! Descriptors and entries are read at one snapshot, so they fit one another, and unlike in PostgreSQL others may go on using
//! the template. Entries are copied as the bytes that they are: nothing is evaluated, and no index is sorted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_txn::{Isolation, Scan, Txn, TxnOptions};

use super::Ddl;
use super::builder::CHUNK_BYTES;
use super::dependents::roles_in;
use crate::catalog::codec::Renumbering;
use crate::catalog::namespace::public;
use crate::catalog::{Catalog, Oid, RelationKind, TableDesc, TypeForm, store};
use crate::storage::key::{self, PREFIX_LEN};
use crate::storage::large_object;
use crate::types::TypeKind;
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// Makes a database with all that a template has.
    pub(super) async fn copy_database(&mut self, template: Oid, database: TableDesc) -> Result<()> {
        let (isolation, beside) = (Isolation::RepeatableRead, self.eval.session.beside());
        let mut reader = self.node.db().begin(TxnOptions { isolation, read_only: true, ..beside });
        let copied = self.copy_from(&mut reader, template, database).await;
        reader.rollback().await;
        copied
    }

    async fn copy_from(&mut self, reader: &mut Txn, template: Oid, database: TableDesc) -> Result<()> {
        reader.begin_statement().await?;
        let catalog = store::load(reader).await?;
        let Some(source) = catalog.get(template) else {
            return Err(SqlError::new(SqlState::INVALID_CATALOG_NAME, "template database does not exist"));
        };
        let is_within = |object: &TableDesc| object.id != template && catalog.database_of(object) == template;
        let objects: Vec<Arc<TableDesc>> =
            catalog.all().filter(|object| is_within(object)).cloned().collect();
        let mut old: BTreeSet<Oid> = Renumbering::own_oids(source).into_iter().collect();
        for object in &objects {
            check_values(reader, &catalog, object).await?;
            old.extend(Renumbering::own_oids(object));
        }
        // In their order, which is that of dumps and of what DROP tells.
        let mut new = Renumbering::default();
        for oid in old {
            new.0.insert(oid, if oid == template { database.id } else { self.node.new_oid().await? });
        }
        let (id, mut roles) = (database.id, BTreeSet::new());
        let mut indexes = BTreeMap::from([(large_object::home(id), large_object::home(template))]);
        for object in &objects {
            let copy = new.copy(object)?;
            indexes.extend(copy.indexes.iter().zip(&object.indexes).map(|(to, from)| (to.id, from.id)));
            if let Some((from, to)) = object.sequence.as_ref().zip(copy.sequence.as_ref()) {
                self.node.sequences.copy((&mut *reader, from), (&mut *self.txn, to)).await?;
            }
            roles.extend(roles_in(&copy));
            // What it needs is as new as itself, and known to nobody else.
            store::write(self.txn, &copy).await?;
            self.changes.touched.insert(copy.id, Some(Arc::new(copy)));
            self.changes.count += 1;
        }
        if !roles.is_empty() {
            self.hold_roles(&Vec::from_iter(roles)).await?;
        }
        let TableDesc { event_triggers, future_rights, .. } = new.copy(source)?;
        self.put(TableDesc { event_triggers, future_rights, ..database }).await?;
        if !objects.iter().any(|object| object.kind == RelationKind::Schema) {
            let schema = self.node.new_oid().await?;
            self.put(TableDesc { next_attnum: 1, ..public(schema, id) }).await?;
        }
        self.copy_entries(reader, indexes).await
    }

    /// Fills new indexes with the entries of old ones. Those of many small ones are written together.
    async fn copy_entries(&mut self, reader: &mut Txn, indexes: BTreeMap<Oid, Oid>) -> Result<()> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (to, from) in indexes {
            let (prefix, mut rest) = (key::index_prefix(to), Some(all_of(from)));
            while let Some(scan) = rest {
                self.eval.session.check_cancel()?;
                let mut take = |key: &[u8], value: &[u8]| {
                    let key = Bytes::from([&prefix[..], &key[PREFIX_LEN..]].concat());
                    bytes += key.len() + value.len();
                    entries.push((key, Bytes::copy_from_slice(value)));
                    true
                };
                let next = reader.scan(&scan, &mut take).await?;
                rest = next.map(|start| Scan { start, ..scan });
                if bytes >= CHUNK_BYTES {
                    self.txn.insert_new(std::mem::take(&mut entries)).await?;
                    bytes = 0;
                }
            }
        }
        Ok(self.txn.insert_new(entries).await?)
    }
}

fn all_of(index: Oid) -> Scan {
    let (start, end) = (key::index_prefix(index), key::index_end(index));
    Scan { start: Bytes::copy_from_slice(&start), end: Bytes::copy_from_slice(&end), reverse: false }
}

/// Fails where a table has values that would go on naming the template's objects.
async fn check_values(reader: &mut Txn, catalog: &Catalog, table: &TableDesc) -> Result<()> {
    let is_held = table.columns.iter().any(|column| holds_oids(catalog, column.ty.kind))
        || table.row_expressions().any(|expression| holds_oids(catalog, expression.ty.kind));
    // The bounds of partitions are values, too.
    let parts = table.partitioned.as_ref().map_or(&[][..], |key| key.columns.as_slice());
    let mut has_some = parts.iter().any(|part| holds_oids(catalog, part.ty(table).kind));
    let mut rest = table.indexes.first().filter(|_| is_held).map(|rows| all_of(rows.id));
    while let Some(scan) = rest.take().filter(|_| !has_some) {
        let mut note = |_: &[u8], _: &[u8]| {
            has_some = true;
            false
        };
        let next = reader.scan(&scan, &mut note).await?;
        rest = next.map(|start| Scan { start, ..scan });
    }
    if !has_some {
        return Ok(());
    }
    Err(SqlError::unsupported(format!("a template whose table \"{}\" has OIDs in its values", table.name))
        .detail("These are of regclass and its like, and of composite types with fields of users' types."))
}

/// Whether stored values of a type have OIDs of a database's objects in them: a composite one has the types of its fields.
fn holds_oids(catalog: &Catalog, kind: TypeKind) -> bool {
    let kind = kind.element().unwrap_or(kind);
    if TypeKind::from_oid(kind.oid()).is_some() {
        return kind.names_objects() && ![TypeKind::Regconfig, TypeKind::Regrole].contains(&kind);
    }
    let Some(ty) = catalog.get(kind.oid()) else { return false };
    match ty.definition.as_ref().map(|definition| &definition.form) {
        Some(TypeForm::Range { of, .. } | TypeForm::Multirange(of)) => holds_oids(catalog, *of),
        _ => {
            let mut fields = ty.fields().unwrap_or_else(|| ty.row_fields()).iter().map(|field| field.ty.kind);
            fields.any(|own| TypeKind::from_oid(own.oid()).is_none() || holds_oids(catalog, own))
        }
    }
}
