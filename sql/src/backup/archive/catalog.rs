//! Follows the catalog, commit by commit, for the archive of a cluster or of one database.
//!
//! An index enters the archive with a scan at the commit that publishes it, and leaves it with the
//! commit that removes it (invariant `archive-published-indexes`). This one rule covers bulk loads,
//! TRUNCATE, table rewrites and restores, and omits temporary tables and aborted builds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::ChangeQuery;
use cairn_kv::encoding::take_i64;
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::role::{CLUSTER_SETTINGS_ROW, Role};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_end, index_prefix};
use cairn_sql_catalog::{Catalog, Descriptor, SequenceDesc, codec};
use cairn_sql_types::Oid;
use cairn_txn::{CancelToken, Db, TxnError};

use super::interval::Interval;
use super::take_change;
use crate::Result;
use crate::backup::snapshot::{Snapshot, indexes_of};
use crate::backup::undefined_database;
use crate::proto::{CatalogChange, SequencePosition};
use crate::session::SqlNode;

/// The catalog as of the last commit applied to it.
pub(super) struct CatalogTracker {
    node: Arc<SqlNode>,
    catalog: Catalog,
    /// The scope, unless it is the cluster.
    database: Option<(Oid, String)>,
    /// The indexes in the scope.
    indexes: BTreeSet<Oid>,
    /// The sequences in the scope, by the id of their state.
    sequences: BTreeMap<Oid, Oid>,
}

pub(super) type CatalogCommits = BTreeMap<Timestamp, Vec<SystemWrite>>;

/// A write to one of the system tables that a backup includes.
pub(super) struct SystemWrite {
    table: u32,
    id: u64,
    value: Option<Bytes>,
}

impl CatalogTracker {
    /// Reads the catalog at `ts`. Fails with 3D000 if `database` did not exist then.
    pub(super) async fn open(
        node: &Arc<SqlNode>,
        ts: Timestamp,
        database: Option<&str>,
    ) -> Result<CatalogTracker> {
        let catalog = node.catalog_at(ts).await?;
        let database = match database {
            Some(name) => Some((
                catalog.database_named(name).ok_or_else(|| undefined_database(name))?.id,
                name.to_owned(),
            )),
            None => None,
        };
        let objects: Vec<Descriptor> = catalog.all().cloned().collect();
        let (indexes, sequences) = Default::default();
        let mut tracker = CatalogTracker { node: node.clone(), catalog, database, indexes, sequences };
        for object in objects {
            if tracker.covers(&object) {
                tracker.indexes.extend(indexes_of(&object).map(|(index, _)| index));
                tracker.sequences.extend(sequence_of(&object).map(|sequence| (sequence.state_id, object.id)));
            }
        }
        Ok(tracker)
    }

    /// Applies the commits in `(after, upto]`. The interval ends earlier if the archived database
    /// disappears.
    pub(super) async fn advance(
        &mut self,
        commits: CatalogCommits,
        after: Timestamp,
        upto: Timestamp,
    ) -> Result<Interval> {
        let mut interval = Interval {
            after,
            upto,
            catalog: Vec::new(),
            indexes: self.indexes.iter().map(|index| (*index, after)).collect(),
            sequences: self.sequences.iter().map(|(state, id)| (*state, (*id, after))).collect(),
        };
        for (ts, writes) in commits {
            let (change, published) = self.apply(ts, &writes).await?;
            if self.check_database().is_err() {
                return Ok(Interval { upto: ts.prev(), ..interval });
            }
            for position in &change.written.sequences {
                if let Some(sequence) = self.catalog.get(position.sequence).and_then(sequence_of) {
                    interval.sequences.entry(sequence.state_id).or_insert((position.sequence, ts));
                }
            }
            for index in published.indexes.keys() {
                interval.indexes.entry(*index).or_insert(ts);
            }
            if change != (CatalogChange { timestamp: ts.0, ..CatalogChange::default() }) {
                interval.catalog.push((change, published));
            }
        }
        Ok(interval)
    }

    /// Applies the writes at `ts`. Returns what to archive, and a snapshot of the new indexes.
    async fn apply(&mut self, ts: Timestamp, writes: &[SystemWrite]) -> Result<(CatalogChange, Snapshot)> {
        let mut change = CatalogChange { timestamp: ts.0, ..CatalogChange::default() };
        let (old, new) = self.apply_descriptors(writes)?;
        let mut removed = BTreeSet::new();
        for object in &old {
            removed.extend(indexes_of(object).filter_map(|(index, _)| self.indexes.take(&index)));
            if let Some(sequence) = sequence_of(object) {
                self.sequences.remove(&sequence.state_id);
            }
            change.removed_descriptors.push(object.id);
        }
        let mut snapshot = Snapshot::empty(&self.node, ts.0);
        for object in &new {
            change.written.descriptors.push(codec::encode(object)?.into());
            for (index, exported) in indexes_of(object) {
                if !removed.contains(&index) {
                    snapshot.indexes.insert(index, exported);
                }
                self.indexes.insert(index);
            }
            if let Some(sequence) = sequence_of(object) {
                // A sequence is not transactional, so it may have advanced before this commit.
                let state = Snapshot::logged_position(&mut snapshot.begin().await?, sequence).await?;
                change.written.sequences.push(SequencePosition { sequence: object.id, state, logged: None });
                self.sequences.insert(sequence.state_id, object.id);
            }
        }
        writes.iter().try_for_each(|write| self.add_other_write(write, &mut change))?;
        Ok((change, snapshot))
    }

    /// Fails with 3D000 if the archived database has been dropped or renamed.
    pub(super) fn check_database(&self) -> Result<()> {
        match &self.database {
            Some((id, name)) if self.catalog.get(*id).is_none_or(|found| found.name != *name) => {
                Err(undefined_database(name))
            }
            _ => Ok(()),
        }
    }

    /// Returns the replaced and the new descriptors within the scope.
    fn apply_descriptors(&mut self, writes: &[SystemWrite]) -> Result<(Vec<Descriptor>, Vec<Descriptor>)> {
        let writes = || writes.iter().filter(|write| write.table == ids::DESCRIPTORS);
        let covered = |tracker: &CatalogTracker| -> Vec<Descriptor> {
            let objects = writes().filter_map(|write| tracker.catalog.get(write.id as Oid));
            objects.filter(|object| tracker.covers(object)).cloned().collect()
        };
        let old = covered(self);
        for write in writes() {
            // An empty name marks an initial object that has been dropped.
            match write
                .value
                .as_deref()
                .map(codec::decode)
                .transpose()?
                .filter(|object| !object.name.is_empty())
            {
                Some(object) => self.catalog.put(object),
                None => self.catalog.remove(write.id as Oid),
            }
        }
        Ok((old, covered(self)))
    }

    fn add_other_write(&self, write: &SystemWrite, change: &mut CatalogChange) -> Result<()> {
        let (id, written) = (write.id as Oid, &mut change.written);
        match (write.table, &write.value) {
            (ids::ROLES, None) => change.removed_roles.push(id),
            (ids::ROLES, Some(role)) if self.database.is_none() => written.roles.push(role.clone()),
            // The archive of one database must not reveal the password verifiers of the cluster.
            (ids::ROLES, Some(role)) if id != CLUSTER_SETTINGS_ROW => {
                written.roles.push(Role::new(id, &Role::decode(role)?.name).encode().into());
            }
            (ids::COUNTERS, Some(next)) if write.id == counters::OIDS => {
                written.next_oid = counter::decode(next)?
            }
            (ids::COUNTERS, Some(next)) if write.id == counters::ROW_IDS => {
                written.next_row_id = counter::decode(next)?
            }
            (ids::SEQUENCES, Some(state)) => {
                let position = |sequence: &Oid| SequencePosition {
                    sequence: *sequence,
                    state: state.clone(),
                    logged: None,
                };
                written.sequences.extend(self.sequences.get(&id).map(position));
            }
            _ => {}
        }
        Ok(())
    }

    fn covers(&self, object: &Descriptor) -> bool {
        object.as_tablespace().is_some()
            || self
                .database
                .as_ref()
                .is_none_or(|(database, _)| self.catalog.database_of(object) == *database)
    }
}

/// Reads the catalog's commits in `(after, upto]`. Waits until the intents of all transactions that
/// committed in its shard by then are resolved.
pub(super) async fn read_commits(
    db: Arc<Db>,
    stop: CancelToken,
    after: Timestamp,
    upto: Timestamp,
) -> Result<CatalogCommits> {
    let [start, end] =
        [index_prefix(ids::ROLES), index_end(ids::SEQUENCES)].map(|key| Bytes::copy_from_slice(&key));
    let mut reader = db.read_changes(ChangeQuery { start, end, after, upto, ..ChangeQuery::default() });
    let mut commits = CatalogCommits::new();
    while let Some(page) = reader.next_page(&stop).await? {
        let mut rest = &page[..];
        while let Some((table, change)) = take_change(&mut rest)? {
            if let Some(id) = take_i64(&mut &change.key[PREFIX_LEN..]).map_err(TxnError::from)? {
                let value = change.value.map(Bytes::copy_from_slice);
                commits.entry(change.ts).or_default().push(SystemWrite { table, id: id as u64, value });
            }
        }
    }
    Ok(commits)
}

fn sequence_of(object: &Descriptor) -> Option<&SequenceDesc> {
    object.as_table()?.sequence.as_ref()
}
