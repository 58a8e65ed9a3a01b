//! Copies a template database for CREATE DATABASE: all objects get new OIDs, and their index
//! entries get new key prefixes.
//!
//! Descriptors and entries are read from one snapshot, so they are consistent. Unlike in
//! PostgreSQL, other sessions may continue to use the template. Entries are copied as raw bytes,
//! without evaluating expressions or sorting. Only rows with composite values are re-encoded,
//! because those contain type OIDs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::codec::Renumbering;
use cairn_sql_catalog::descriptor::namespace::public;
use cairn_sql_catalog::descriptor::sequence::copy_position;
use cairn_sql_catalog::descriptor::tablespace::key_byte;
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::key::{self, PREFIX_LEN};
use cairn_sql_catalog::rowenc::large_object;
use cairn_sql_catalog::rowenc::large_value::StoredRow;
use cairn_sql_catalog::rowenc::row::{RowLayout, xid_of};
use cairn_sql_catalog::session::CatalogSession;
use cairn_sql_catalog::{Catalog, DatabaseDesc, Descriptor, DescriptorKind, TableDesc, TypeForm, store};
use cairn_sql_exec::dml::load::CHUNK_BYTES;
use cairn_sql_types::{Datum, Oid, Repr, Result, SqlError, SqlState, TypeKind};
use cairn_txn::{Isolation, Txn, TxnOptions};

use crate::Ddl;
use crate::dependents::roles_in;

/// An index whose entries are to be copied under new OIDs.
pub(crate) struct TemplateIndex {
    pub(crate) index: IndexStorage,
    /// The first key byte of the copy, if that is in another tablespace.
    pub(crate) new_first_byte: Option<u8>,
    /// Set if the entries are rows that contain composite values, which must be re-encoded.
    rows: Option<RowLayout>,
}

impl TemplateIndex {
    /// Describes the index at `position` of `table`, whose renumbered descriptor is `copy`.
    pub(crate) fn new(table: &TableDesc, copy: &TableDesc, position: usize) -> TemplateIndex {
        let has_records = table.columns.iter().any(|column| is_composite(column.ty.kind));
        let rows = (position == 0 && has_records).then(|| RowLayout::new(copy));
        let new_first_byte = (copy.tablespace != table.tablespace).then(|| key_byte(copy.tablespace));
        TemplateIndex { index: table.storage_of(&table.indexes[position]), new_first_byte, rows }
    }

    /// Returns whether [`TemplateIndex::copy_value`] can change a value.
    pub(crate) fn changes_values(&self) -> bool {
        self.rows.is_some()
    }

    /// Returns an entry's value as it is to be stored in the copy.
    pub(crate) fn copy_value(&self, key: &[u8], value: &[u8], renumbering: &Renumbering) -> Result<Bytes> {
        // Composite values are always inline, so chunks and references are copied unchanged.
        let layout = self.rows.as_ref().filter(|_| key.first() != Some(&key::ROWS_END));
        let Some(layout) = layout else { return Ok(Bytes::copy_from_slice(value)) };
        let inline = StoredRow::new(value)?.inline;
        let (mut row, mut out) = (Vec::new(), value[..value.len() - inline.len()].to_vec());
        layout.decode(key, inline, &mut row)?;
        let row: Vec<Datum> = row.iter().map(|value| renumbering.map_value(value)).collect();
        layout.encode(&row, xid_of(value), &mut out)?;
        Ok(out.into())
    }
}

impl Ddl<'_> {
    /// Creates `database` as a copy of `template`.
    #[boxed]
    pub(crate) async fn copy_database(&mut self, template: Oid, database: DatabaseDesc) -> Result<()> {
        let (isolation, options) = (Isolation::RepeatableRead, self.eval.session.aux_txn_options());
        let mut reader = self.node.db().begin(TxnOptions { isolation, read_only: true, ..options });
        let copied = self.copy_from(&mut reader, template, database).await;
        reader.rollback().await;
        copied
    }

    async fn copy_from(&mut self, reader: &mut Txn, template: Oid, database: DatabaseDesc) -> Result<()> {
        reader.begin_statement().await?;
        let catalog = store::load(reader).await?;
        let Some(source) = catalog.get(template) else {
            return Err(SqlError::new(SqlState::INVALID_CATALOG_NAME, "template database does not exist"));
        };
        crate::collation::check_template_locale(&catalog, template, &database)?;
        let is_within = |object: &Descriptor| {
            !matches!(object.kind, DescriptorKind::Database | DescriptorKind::RoleSettings)
                && catalog.database_of(object) == template
        };
        let objects: Vec<Descriptor> = catalog.all().filter(|object| is_within(object)).cloned().collect();
        let mut old: BTreeSet<Oid> = Renumbering::own_oids(source).into_iter().collect();
        for object in &objects {
            if let Some(table) = object.as_table() {
                check_copyable(reader, &catalog, table).await?;
            }
            old.extend(Renumbering::own_oids(object));
        }
        // Assign the new OIDs in the order of the old ones, which determines the order of dumps and
        // of DROP messages.
        let mut renumbering = Renumbering::default();
        for oid in old {
            renumbering.0.insert(oid, if oid == template { database.id } else { self.node.new_oid().await? });
        }
        let (id, mut roles) = (database.id, BTreeSet::new());
        let large_objects = TemplateIndex {
            index: IndexStorage::plain(large_object::storage_index_id(template)),
            new_first_byte: None,
            rows: None,
        };
        let mut indexes = BTreeMap::from([(large_object::storage_index_id(id), large_objects)]);
        for object in &objects {
            let mut copy = renumbering.copy(object)?;
            if catalog.is_cron_job_table(object) {
                self.pause_cron(&mut copy, "They were copied from the template.");
            }
            if copy.tablespace() == source.tablespace() {
                copy.set_tablespace(database.tablespace);
                copy.as_table().map_or(Ok(()), |table| table.check_distribution())?;
            }
            self.lock_tablespace(copy.tablespace()).await?;
            if let Some((table, copy)) = object.as_table().zip(copy.as_table()) {
                for (position, to) in copy.indexes.iter().enumerate() {
                    indexes.insert(to.id, TemplateIndex::new(table, copy, position));
                }
                if let Some((from, to)) = table.sequence.as_ref().zip(copy.sequence.as_ref()) {
                    copy_position(self.node.db(), (&mut *reader, from), (&mut *self.txn, to)).await?;
                }
            }
            roles.extend(roles_in(&copy));
            // Its dependencies need no locks, because they are also new and invisible to other
            // transactions.
            store::write(self.txn, &copy).await?;
            self.changes.descriptors.insert(copy.id, Some(copy));
            self.changes.count += 1;
        }
        if !roles.is_empty() {
            self.lock_referenced_roles(&Vec::from_iter(roles)).await?;
        }
        let copy = renumbering.copy(source)?;
        let (event_triggers, default_privileges) =
            (copy.event_triggers().to_vec(), copy.default_privileges().to_vec());
        self.put_object(DatabaseDesc { event_triggers, default_privileges, ..database }).await?;
        if !objects.iter().any(|object| object.kind == DescriptorKind::Schema) {
            let schema = self.node.new_oid().await?;
            self.put_object(public(schema, id)).await?;
        }
        self.copy_entries(reader, indexes, &renumbering).await
    }

    /// Copies the entries of the template's indexes to the new ones. Entries of small indexes are
    /// batched together.
    async fn copy_entries(
        &mut self,
        reader: &mut Txn,
        indexes: BTreeMap<Oid, TemplateIndex>,
        renumbering: &Renumbering,
    ) -> Result<()> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (to, from) in indexes {
            let (prefix, mut rest) = (key::index_prefix(to), Some(from.index.scan_entries()));
            while let Some(scan) = rest {
                self.eval.session.check_cancel()?;
                let mut failure = None;
                let mut take = |key: &[u8], value: &[u8]| {
                    let (first, key_suffix) = ([from.new_first_byte.unwrap_or(key[0])], &key[PREFIX_LEN..]);
                    match from.copy_value(key_suffix, value, renumbering) {
                        Ok(value) => {
                            bytes += key.len() + value.len();
                            entries
                                .push((Bytes::from([&first[..], &prefix[1..], key_suffix].concat()), value));
                        }
                        Err(error) => failure = Some(error),
                    }
                    failure.is_none()
                };
                let next = reader.scan(&scan, &mut take).await?;
                failure.map_or(Ok(()), Err)?;
                rest = from.index.continue_scan(scan, next);
                if bytes >= CHUNK_BYTES {
                    insert_sorted(self.txn, std::mem::take(&mut entries)).await?;
                    bytes = 0;
                }
            }
        }
        insert_sorted(self.txn, entries).await
    }
}

/// Writes the entries of several indexes. Those of bucketed indexes interleave in key order.
async fn insert_sorted(txn: &mut Txn, mut entries: Vec<(Bytes, Bytes)>) -> Result<()> {
    entries.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(txn.insert_new(entries).await?)
}

/// Fails if a table stores values that would still refer to the template's objects in the copy.
async fn check_copyable(reader: &mut Txn, catalog: &Catalog, table: &TableDesc) -> Result<()> {
    let has_oid_columns = rows_store_oids(catalog, table);
    let mut found_oids = bounds_store_oids(catalog, table);
    let mut rest =
        table.indexes.first().filter(|_| has_oid_columns).map(|rows| table.storage_of(rows).scan_entries());
    while let Some(scan) = rest.take().filter(|_| !found_oids) {
        let mut on_row = |_: &[u8], _: &[u8]| {
            found_oids = true;
            false
        };
        let next = reader.scan(&scan, &mut on_row).await?;
        rest = table.row_storage().continue_scan(scan, next);
    }
    if !found_oids {
        return Ok(());
    }
    Err(SqlError::unsupported(format!("copying a template whose table \"{}\" stores object OIDs", table.name))
        .detail(
            "This applies to regclass and similar types, and to composite values used as range or partition bounds.",
        ))
}

/// Returns whether a table's rows or index entries can contain OIDs that a copy does not renumber.
fn rows_store_oids(catalog: &Catalog, table: &TableDesc) -> bool {
    table.columns.iter().any(|column| has_unmapped_oids(catalog, column.ty.kind))
        || table.row_expressions().any(|expression| has_unmapped_oids(catalog, expression.ty.kind))
}

/// Like [`rows_store_oids`], for the bounds of a table's partitions.
fn bounds_store_oids(catalog: &Catalog, table: &TableDesc) -> bool {
    let parts = table.partition_key.as_ref().map_or(&[][..], |key| key.columns.as_slice());
    parts.iter().any(|part| may_contain_oids(catalog, part.ty(table).kind))
}

/// Returns whether values of a type contain OIDs of database objects that
/// [`Renumbering::map_value`] does not renumber.
fn has_unmapped_oids(catalog: &Catalog, kind: TypeKind) -> bool {
    let kind = kind.element().unwrap_or(kind);
    if TypeKind::from_oid(kind.oid()).is_some() {
        if kind == TypeKind::Regconfig {
            return catalog.all().any(|object| object.as_text_search().is_some());
        }
        return kind.is_oid_alias() && kind != TypeKind::Regrole;
    }
    let fields = match catalog.get(kind.oid()) {
        Some(Descriptor::Type(ty)) => match &ty.form {
            TypeForm::Range { subtype, .. } | TypeForm::Multirange(subtype) => {
                return may_contain_oids(catalog, *subtype);
            }
            _ => ty.fields().unwrap_or_default(),
        },
        Some(Descriptor::Relation(table)) => table.row_fields(),
        _ => return false,
    };
    fields.iter().any(|field| has_unmapped_oids(catalog, field.ty.kind))
}

/// Returns whether values of a type may contain any OIDs of database objects.
fn may_contain_oids(catalog: &Catalog, kind: TypeKind) -> bool {
    is_composite(kind) || has_unmapped_oids(catalog, kind)
}

fn is_composite(kind: TypeKind) -> bool {
    kind.element().unwrap_or(kind).repr() == Repr::Record
}
