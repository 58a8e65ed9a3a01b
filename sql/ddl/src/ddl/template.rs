//! What CREATE DATABASE takes over from its template: all objects under new OIDs, and their entries under new prefixes.
//!
//! Descriptors and entries are read at one snapshot, so they fit one another, and unlike in PostgreSQL others may go on using
//! the template. Entries are copied as the bytes that they are: nothing is evaluated, and no index is sorted. Only rows
//! with composite values are encoded anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_txn::{Isolation, Scan, Txn, TxnOptions};

use super::Ddl;
use super::dependents::roles_in;
use crate::catalog::codec::Renumbering;
use crate::catalog::namespace::public;
use crate::catalog::sequence::copy_position;
use crate::catalog::session::CatalogSession;
use crate::catalog::{Catalog, RelationKind, TableDesc, TypeForm, store};
use crate::exec::load::CHUNK_BYTES;
use crate::storage::key::{self, PREFIX_LEN};
use crate::storage::large_object;
use crate::storage::row::{RowLayout, xid_of};
use crate::types::{Datum, Oid, Repr, TypeKind};
use crate::{Result, SqlError, SqlState};

/// An index of the template.
struct Source {
    index: Oid,
    /// Where its entries are rows with composite values.
    rows: Option<RowLayout>,
}

impl Source {
    /// The value of an entry, for the copy.
    fn value(&self, key: &[u8], value: &[u8], new: &Renumbering) -> Result<Bytes> {
        let Some(layout) = &self.rows else { return Ok(Bytes::copy_from_slice(value)) };
        let (mut row, mut out) = (Vec::new(), Vec::new());
        layout.decode(key, value, &mut row)?;
        let row: Vec<Datum> = row.iter().map(|value| new.value(value)).collect();
        layout.encode(&row, xid_of(value), &mut out)?;
        Ok(out.into())
    }
}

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
        let large_objects = Source { index: large_object::home(template), rows: None };
        let mut indexes = BTreeMap::from([(large_object::home(id), large_objects)]);
        for object in &objects {
            let copy = new.copy(object)?;
            let has_records = object.columns.iter().any(|column| is_composite(column.ty.kind));
            for (position, (to, from)) in copy.indexes.iter().zip(&object.indexes).enumerate() {
                let rows = (position == 0 && has_records).then(|| RowLayout::new(&copy));
                indexes.insert(to.id, Source { index: from.id, rows });
            }
            if let Some((from, to)) = object.sequence.as_ref().zip(copy.sequence.as_ref()) {
                copy_position(self.node.db(), (&mut *reader, from), (&mut *self.txn, to)).await?;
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
        self.copy_entries(reader, indexes, &new).await
    }

    /// Fills new indexes with the entries of old ones. Those of many small ones are written together.
    async fn copy_entries(
        &mut self,
        reader: &mut Txn,
        indexes: BTreeMap<Oid, Source>,
        new: &Renumbering,
    ) -> Result<()> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (to, from) in indexes {
            let (prefix, mut rest) = (key::index_prefix(to), Some(all_of(from.index)));
            while let Some(scan) = rest {
                self.eval.session.check_cancel()?;
                let mut failure = None;
                let mut take = |key: &[u8], value: &[u8]| {
                    let own = &key[PREFIX_LEN..];
                    match from.value(own, value, new) {
                        Ok(value) => {
                            bytes += key.len() + value.len();
                            entries.push((Bytes::from([&prefix[..], own].concat()), value));
                        }
                        Err(error) => failure = Some(error),
                    }
                    failure.is_none()
                };
                let next = reader.scan(&scan, &mut take).await?;
                failure.map_or(Ok(()), Err)?;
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
    let mut has_some = parts.iter().any(|part| is_bound_to(catalog, part.ty(table).kind));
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
        .detail(
            "These are of regclass and its like, and composite ones that are bounds of ranges or partitions.",
        ))
}

/// Whether values of a type have OIDs of a database's objects in them that [`Renumbering::value`] leaves as they are.
fn holds_oids(catalog: &Catalog, kind: TypeKind) -> bool {
    let kind = kind.element().unwrap_or(kind);
    if TypeKind::from_oid(kind.oid()).is_some() {
        return kind.names_objects() && ![TypeKind::Regconfig, TypeKind::Regrole].contains(&kind);
    }
    let Some(ty) = catalog.get(kind.oid()) else { return false };
    match ty.definition.as_ref().map(|definition| &definition.form) {
        Some(TypeForm::Range { of, .. } | TypeForm::Multirange(of)) => is_bound_to(catalog, *of),
        _ => {
            let fields = ty.fields().unwrap_or_else(|| ty.row_fields());
            fields.iter().any(|field| holds_oids(catalog, field.ty.kind))
        }
    }
}

/// Whether they may have any at all.
fn is_bound_to(catalog: &Catalog, kind: TypeKind) -> bool {
    is_composite(kind) || holds_oids(catalog, kind)
}

fn is_composite(kind: TypeKind) -> bool {
    kind.element().unwrap_or(kind).repr() == Repr::Record
}
