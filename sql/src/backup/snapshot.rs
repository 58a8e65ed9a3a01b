//! Reads the data of a backup: the catalog and the index entries at one timestamp.
//!
//! These are ordinary historical reads, which wait for commits in flight and see committed intents.
//! Copying the engine's files would miss both. Each read is its own transaction, so a lease change
//! repeats only that read. The job's history pin keeps the versions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::descriptor::sequence::snapshot_position;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::rowenc::DATA;
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_prefix};
use cairn_sql_catalog::rowenc::large_object;
use cairn_sql_catalog::rowenc::large_value::is_chunk_key;
use cairn_sql_catalog::{Descriptor, SequenceDesc, codec};
use cairn_sql_types::Oid;
use cairn_txn::{Isolation, Scan, Txn, TxnOptions};

use super::{entries, undefined_database};
use crate::Result;
use crate::jobs::store::retry_conflicts;
use crate::proto::{BackupContents, Segment, SequencePosition};
use crate::session::SqlNode;

/// A segment is read again once 1 in this many of its entries have been patched.
const PATCH_RATIO: u64 = 8;

/// A cluster or one database at a timestamp.
pub struct Snapshot {
    pub node: Arc<SqlNode>,
    pub timestamp: u64,
    objects: Vec<Descriptor>,
    roles: Vec<Bytes>,
    /// The indexes to export.
    pub indexes: BTreeMap<Oid, ExportedIndex>,
}

/// An index of a [`Snapshot`].
#[derive(Clone, Copy)]
pub struct ExportedIndex {
    pub storage: IndexStorage,
    /// Whether it holds the rows of a table.
    pub has_rows: bool,
}

impl ExportedIndex {
    /// Returns the spans of stored keys that a segment of this index covers, in ascending order.
    pub fn spans_of(self, segment: &Segment) -> Vec<(Bytes, Bytes)> {
        let (from, upto) = (self.stored_key(&segment.start), self.stored_key(&segment.end));
        let clip = |(start, end): (Bytes, Bytes)| {
            (start.max(from.clone()), if segment.end.is_empty() { end } else { end.min(upto.clone()) })
        };
        self.storage.spans().map(clip).filter(|(start, end)| start < end).collect()
    }

    /// Returns the stored key for a key of a [`Segment`], or the index's first key if it is empty.
    pub fn stored_key(self, key: &[u8]) -> Bytes {
        let mut prefix = index_prefix(self.storage.id);
        prefix[0] = self.storage.first_bytes().start;
        let (bucket, rest) = key.split_at(usize::from(self.storage.is_bucketed).min(key.len()));
        prefix[..bucket.len()].copy_from_slice(bucket);
        [&prefix, rest].concat().into()
    }
}

/// Returns a stored key as a [`Segment`] has it: without the index prefix, but with its bucket.
pub fn segment_key(key: &[u8]) -> Cow<'_, [u8]> {
    match key[0] {
        DATA => Cow::Borrowed(&key[PREFIX_LEN..]),
        bucket => Cow::Owned([&[bucket], &key[PREFIX_LEN..]].concat()),
    }
}

impl Snapshot {
    /// Returns a timestamp above every commit that any shard has acknowledged.
    pub async fn acquire_timestamp(node: &SqlNode) -> Result<u64> {
        let options =
            TxnOptions { isolation: Isolation::RepeatableRead, read_only: true, ..TxnOptions::default() };
        let mut txn = node.db().begin(options);
        txn.begin_statement().await?;
        Ok(txn.read_ts().await?.0)
    }

    /// Reads the catalog. Fails with 3D000 if `database` did not exist at the timestamp.
    pub async fn open(node: &Arc<SqlNode>, timestamp: u64, database: Option<&str>) -> Result<Snapshot> {
        let catalog = node.catalog_at(Timestamp(timestamp)).await?;
        let mut objects: Vec<Descriptor> = catalog.all().cloned().collect();
        let mut roles: Vec<Role> = catalog.roles.iter().map(|role| Role::clone(role)).collect();
        match database {
            Some(name) => {
                let database = catalog.database_named(name).ok_or_else(|| undefined_database(name))?.id;
                objects.retain(|object| {
                    catalog.database_of(object) == database || object.as_tablespace().is_some()
                });
                // The backup of one database must not reveal the password verifiers of the cluster.
                roles.iter_mut().for_each(|role| *role = Role::new(role.id, &role.name));
            }
            None => roles.push(catalog.roles.cluster().clone()),
        }
        let indexes = objects.iter().flat_map(indexes_of).collect();
        let roles = roles.iter().map(|role| role.encode().into()).collect();
        Ok(Snapshot { node: node.clone(), timestamp, objects, roles, indexes })
    }

    /// Returns a snapshot without a catalog, to which the caller adds indexes.
    pub fn empty(node: &Arc<SqlNode>, timestamp: u64) -> Snapshot {
        Snapshot {
            node: node.clone(),
            timestamp,
            objects: Vec::new(),
            roles: Vec::new(),
            indexes: BTreeMap::new(),
        }
    }

    /// Returns the index and key at which the segment after `last` starts, or `None` at the end.
    pub fn position_after(&self, last: Option<&Segment>) -> Option<(Oid, Bytes)> {
        let next_index = match last {
            Some(last) if !last.end.is_empty() => return Some((last.index, last.end.clone())),
            Some(last) => last.index + 1,
            None => 0,
        };
        self.indexes.range(next_index..).next().map(|(index, _)| (*index, Bytes::new()))
    }

    pub fn database_names(&self) -> Vec<String> {
        self.objects
            .iter()
            .filter_map(Descriptor::as_database)
            .map(|database| database.name.clone())
            .collect()
    }

    /// Returns everything but the segments. The counters and sequence positions cover all values in
    /// the rows (invariant `commit-after-allocation`).
    pub async fn read_contents(&self) -> Result<BackupContents> {
        let mut txn = self.begin().await?;
        let mut contents = BackupContents {
            roles: self.roles.clone(),
            next_row_id: counter::read(&mut txn, counters::ROW_IDS).await?,
            next_oid: counter::read(&mut txn, counters::OIDS).await?,
            ..BackupContents::default()
        };
        for object in &self.objects {
            contents.descriptors.push(codec::encode(object)?.into());
            if let Some(sequence) = object.as_table().and_then(|table| table.sequence.as_ref()) {
                let state = snapshot_position(self.node.db(), &mut txn, sequence).await?.encode();
                let logged = Some(Snapshot::logged_position(&mut txn, sequence).await?);
                contents.sequences.push(SequencePosition { sequence: object.id, state, logged });
            }
        }
        Ok(contents)
    }

    /// Returns the encoded position up to which a sequence can advance without another write.
    pub async fn logged_position(txn: &mut Txn, sequence: &SequenceDesc) -> Result<Bytes> {
        let counter = sequence.counter();
        Ok(counter.decode(txn.get(&counter.key).await?.as_deref())?.encode())
    }

    /// Reads the entries in the span of `wanted`, and stops early after `max_bytes`. Returns the
    /// span that was read with its row count, and the encoded entries.
    pub async fn read_segment(&self, wanted: &Segment, max_bytes: usize) -> Result<(Segment, Vec<u8>)> {
        retry_conflicts(&self.node, move || self.try_read_segment(wanted.clone(), max_bytes)).await
    }

    async fn try_read_segment(&self, mut segment: Segment, max_bytes: usize) -> Result<(Segment, Vec<u8>)> {
        let index = self.indexes[&segment.index];
        let mut txn = self.begin().await?;
        let (mut encoded, mut count, mut first_omitted) = (Vec::new(), 0, None);
        for (start, end) in index.spans_of(&segment) {
            let mut next = Some(start);
            while let Some(start) = next.filter(|_| first_omitted.is_none()) {
                let mut on_entry = |key: &[u8], value: &[u8]| {
                    if encoded.len() >= max_bytes {
                        first_omitted = Some(Bytes::copy_from_slice(&segment_key(key)));
                        return false;
                    }
                    entries::push(&mut encoded, &segment_key(key), Some(value));
                    count += u64::from(!is_chunk_key(key));
                    true
                };
                next = txn.scan(&Scan { start, end: end.clone(), reverse: false }, &mut on_entry).await?;
            }
        }
        segment.end = first_omitted.unwrap_or(segment.end);
        segment.rows = if index.has_rows { count } else { 0 };
        segment.patch_budget = count / cairn_kv::tunable!(PATCH_RATIO);
        Ok((segment, encoded))
    }

    /// Begins a read at the timestamp.
    pub async fn begin(&self) -> Result<Txn> {
        let as_of = Some(Timestamp(self.timestamp));
        let mut txn = self.node.db().begin(TxnOptions { read_only: true, as_of, ..TxnOptions::default() });
        txn.begin_statement().await?;
        Ok(txn)
    }
}

/// Returns the indexes that store an object's data, by OID.
pub fn indexes_of(object: &Descriptor) -> impl Iterator<Item = (Oid, ExportedIndex)> {
    let own = object.as_table().into_iter().flat_map(|table| table.index_storage()).enumerate();
    let large_objects = object
        .as_database()
        .map(|database| (IndexStorage::plain(large_object::storage_index_id(database.id)), false));
    let all = own.map(|(position, storage)| (storage, position == 0)).chain(large_objects);
    all.map(|(storage, has_rows)| (storage.id, ExportedIndex { storage, has_rows }))
}
