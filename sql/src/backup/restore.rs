//! The restore job: loads a backup into indexes that no descriptor refers to, and then publishes
//! all objects in the transaction that ends the job.
//!
//! A bulk load does not check the job's claim, and one that has failed may still be applied later.
//! Each attempt therefore loads the unfinished indexes under new OIDs, and makes the previous ones
//! garbage (invariant `restore-fresh-indexes`). The job's checkpoint owns the others until the end.
//! The first attempt can use the OIDs of the backup, if the target has never allocated them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_sql_catalog::rowenc::large_object::{entry_owner, storage_index_id};
use cairn_sql_catalog::rowenc::large_value::is_chunk_key;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_ddl::garbage::{self, GarbageReason};
use cairn_sql_ddl::restore::{
    IndexRewriter, ReservedOids, RestorePlan, RestoreScope, Selection, decode_catalog,
};
use cairn_sql_types::Oid;
use cairn_txn::{Db, Isolation, Txn, TxnOptions};

use super::archive::{RestorePoint, SegmentPart, SegmentParts};
use super::open_job_repository;
use super::pipeline::{Pipeline, compute};
use super::repository::Repository;
use super::snapshot::indexes_of;
use super::throttle::Throttle;
use crate::jobs::owner::{CheckpointTimer, Claim, JobHandler};
use crate::jobs::store;
use crate::proto::{JobProgress, JobRecord, OidRange, RestoreCheckpoint, RestorePayload, Segment};
use crate::session::isolated::{maintenance_context_in, validation_context};
use crate::{Result, SqlError, SqlState};

/// Loads are almost as large as a command can be. Each becomes a file, and the engine ingests files
/// one at a time, with several syncs and work in proportion to the number of files.
const MAX_LOAD_BYTES: usize = (4 << 20) - (256 << 10);

/// Number of segments of the usual size that fit in a load.
const PARTS_PER_LOAD: usize = 2;

pub struct RestoreJob;

impl JobHandler for RestoreJob {
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>> {
        resume(claim, job)
    }

    fn clean_up<'a>(&self, _: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>> {
        Box::pin(async move { Ok(store::decode::<RestoreCheckpoint>(&job.checkpoint)?.reserved().indexes) })
    }
}

#[boxed]
async fn resume(claim: &Claim, job: &JobRecord) -> Result<()> {
    let node = &claim.node;
    let payload: RestorePayload = job.spec.decode_payload(node)?;
    let repository = open_job_repository(node, &payload.repository).await?;
    let timestamp = Timestamp(payload.timestamp.max(payload.manifest.timestamp));
    let mut point = RestorePoint::read(&repository, &payload.manifest, timestamp).await?;
    node.refresh_catalog(&claim.stop).await?;
    let contents = &mut point.contents;
    let source = decode_catalog(&contents.descriptors, &contents.roles, &node.catalog())?;
    for position in &mut contents.sequences {
        if let Some(sequence) = source.table(position.sequence).and_then(|found| found.sequence.as_ref()) {
            let sequence = sequence.counter();
            position.state =
                sequence.skip(sequence.decode(Some(&position.state))?, payload.sequence_gap).encode();
        }
    }
    let mut restore = Restore {
        claim,
        repository,
        point: &point,
        row_indexes: source
            .all()
            .flat_map(indexes_of)
            .filter_map(|(id, index)| index.has_rows.then_some(id))
            .collect(),
        selection: Arc::new(Selection::new(source, payload.scope())?),
        checkpoint: store::decode(&job.checkpoint)?,
        progress: JobProgress { backup_time: timestamp.micros(), ..job.progress },
    };
    restore.reserve_oids().await?;
    let mut plan = restore.plan()?;
    let mut pipeline = Pipeline::new(&restore.repository.runtime);
    let loaded = restore.load_indexes(&plan, &mut pipeline).await;
    // A load that ended after its index was collected would never be removed.
    pipeline.drain().await;
    loaded?;
    restore.publish(&mut plan).await?;
    tracing::info!(job = job.id, description = job.spec.description, "finished a restore");
    Ok(())
}

/// One attempt to restore.
struct Restore<'a> {
    claim: &'a Claim,
    repository: Repository,
    point: &'a RestorePoint,
    /// The indexes in the backup that hold the rows of a table.
    row_indexes: BTreeSet<Oid>,
    selection: Arc<Selection>,
    checkpoint: RestoreCheckpoint,
    progress: JobProgress,
}

/// Consecutive parts of one index.
struct LoadedParts {
    parts: Vec<SegmentPart>,
    /// Without the chunks of large values.
    entries: u64,
    /// Uncompressed.
    bytes: usize,
}

impl<'a> Restore<'a> {
    /// Reserves new OIDs for the unfinished indexes and, in the first attempt, for all objects.
    async fn reserve_oids(&mut self) -> Result<()> {
        let (node, checkpoint) = (&self.claim.node, &mut self.checkpoint);
        let objects = if checkpoint.first_oid == 0 { self.selection.oids() } else { Vec::new() };
        let remaining = self.selection.indexes().len() - checkpoint.loaded_count();
        let (floor, count) =
            (self.point.contents.next_oid.max(FIRST_USER_OID.into()), (objects.len() + remaining) as u64);
        let mut txn = store::begin(node).await?;
        let unallocated = counter::advance(&mut txn, counters::OIDS, floor, count).await?;
        let Ok(end) = i32::try_from(unallocated.max(floor) + count).map(i32::cast_unsigned) else {
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, "out of object identifiers"));
        };
        for index in checkpoint.unfinished() {
            garbage::list(&mut txn, index, GarbageReason::Dropped { is_bucketed: true }).await?;
        }
        checkpoint.loading = OidRange { start: end - remaining as Oid, end };
        checkpoint.loading_originals.clear();
        let mut changes = SchemaChanges::default();
        if checkpoint.first_oid == 0 {
            checkpoint.first_oid = end - count as Oid;
            checkpoint.keeps_original_oids =
                objects.iter().all(|oid| *oid < FIRST_USER_OID || u64::from(*oid) >= unallocated);
            // The counter has just skipped these OIDs, so nothing else can ever write under them.
            let (skipped, indexes) =
                (unallocated.max(FIRST_USER_OID.into())..floor, self.selection.indexes());
            // Listing every index enlarges the checkpoint, so do it only if a value may name one.
            if checkpoint.keeps_original_oids
                && indexes.iter().all(|index| skipped.contains(&u64::from(*index)))
                && self.selection.depends_on_oids()
            {
                checkpoint.loading = OidRange::default();
                checkpoint.loading_originals = indexes.into_iter().rev().collect();
            }
            changes = self.selection.create_tablespaces(node.env(), &mut txn, &checkpoint.reserved()).await?;
            let matched = self.selection.check_target(&changes.apply(&node.catalog()))?;
            checkpoint.matched = flatten(&matched);
            for (id, bucket) in self.selection.moved_relations(&node.catalog(), &matched) {
                checkpoint.moved.push(crate::proto::MovedRelation { id, bucket: bucket.map(u32::from) });
            }
            // Inserts do not check hidden row ids for duplicates (invariant `restored-row-ids`).
            counter::advance(&mut txn, counters::ROW_IDS, self.point.contents.next_row_id.max(1), 0).await?;
            counter::advance(&mut txn, counters::ROW_ID_FLOOR, self.point.contents.next_row_id, 0).await?;
        }
        self.claim.save_in(&mut txn, &*checkpoint, self.progress).await?;
        if changes.is_empty() {
            txn.commit().await?;
        } else {
            node.commit_changes(&mut txn, &changes).await?;
        }
        node.raise_row_id_floor(self.point.contents.next_row_id);
        Ok(())
    }

    fn plan(&self) -> Result<RestorePlan> {
        let node = &self.claim.node;
        let plan = RestorePlan::new(&self.selection, &self.checkpoint.reserved(), &node.catalog())?;
        if flatten(&plan.matched) != self.checkpoint.matched {
            let message = "an object that the table needs was replaced during the restore";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        plan.check_stored_oids(self.is_same_cluster(), &|index| self.point.may_have_entries(index))?;
        Ok(plan)
    }

    fn is_same_cluster(&self) -> bool {
        self.repository.header.cluster[..] == self.claim.node.db().store().identity().cluster
    }

    fn parts_of(&self, indexes: &BTreeSet<Oid>) -> Result<SegmentParts<'a>> {
        let settings = Settings::with_cluster_defaults("", &self.claim.node.catalog().roles);
        SegmentParts::new(self.point, indexes, (settings.number("maintenance_work_mem") as usize) << 10)
    }

    /// Returns the stored size of the segments of `indexes`.
    fn bytes_of(&self, indexes: &[Oid]) -> Result<u64> {
        let bytes = |segments: &[Segment]| segments.iter().map(Segment::bytes).sum::<u64>();
        indexes.iter().map(|index| self.point.contents.segments_of(*index).map(bytes)).sum()
    }

    async fn load_indexes(&mut self, plan: &RestorePlan, pipeline: &mut Pipeline<LoadedParts>) -> Result<()> {
        let (node, rewriters, indexes) =
            (&self.claim.node, plan.index_rewriters()?, self.selection.indexes());
        let (loaded, pending) = indexes.split_at(self.checkpoint.loaded_count());
        (self.progress.rows, self.progress.bytes) = (self.checkpoint.loaded_rows, self.bytes_of(loaded)?);
        let (total_bytes, mut timer) = (self.bytes_of(&indexes)?, CheckpointTimer::start(node));
        let mut throttle = Throttle::start(self.claim).await?;
        let mut parts = self.parts_of(&pending.iter().copied().collect())?;
        loop {
            self.claim.check()?;
            while pipeline.has_room() {
                let mut batch: Vec<SegmentPart> = Vec::new();
                while batch.len() < PARTS_PER_LOAD
                    && batch.last().is_none_or(|last| !last.end.is_empty())
                    && let Some(part) = parts.next_part(&self.repository, self.claim).await?
                {
                    batch.push(part);
                }
                let Some(first) = batch.first() else { break };
                let rewriter = rewriters[&first.segment.index].clone();
                pipeline.start(load_parts(node.db().clone(), self.repository.clone(), rewriter, batch));
            }
            let Some(loaded) = pipeline.take().await? else { break };
            throttle.wait(loaded.bytes).await?;
            if self.row_indexes.contains(&loaded.parts[0].segment.index) {
                self.progress.rows += loaded.entries;
            }
            for part in loaded.parts.iter().filter(|part| part.end == part.segment.end) {
                self.progress.bytes += part.segment.bytes();
                if part.end.is_empty() {
                    self.checkpoint.finish_index();
                    self.checkpoint.loaded_rows = self.progress.rows;
                }
            }
            self.progress.fraction = self.progress.bytes as f64 / total_bytes.max(1) as f64;
            if timer.is_due(node) {
                self.claim.save(&self.checkpoint, self.progress).await?;
            }
        }
        self.claim.save(&self.checkpoint, self.progress).await
    }

    async fn publish(&self, plan: &mut RestorePlan) -> Result<()> {
        let (node, cancel) = (&self.claim.node, self.claim.stop.clone());
        let mut txn = node.db().begin(TxnOptions {
            isolation: Isolation::ReadCommitted,
            cancel,
            ..TxnOptions::default()
        });
        txn.begin_statement().await?;
        let mut owners = self.write_large_objects(plan, &mut txn).await?;
        let dangling = self.rewrite_and_validate(plan, &mut txn, &mut owners).await?;
        let positions: BTreeMap<Oid, Bytes> = self
            .point
            .contents
            .sequences
            .iter()
            .map(|position| (position.sequence, position.state.clone()))
            .collect();
        let reserved = self.checkpoint.reserved();
        let (changes, mut warnings) =
            plan.write(node, &mut txn, &reserved, &positions, owners, self.is_same_cluster()).await?;
        warnings.extend(dangling);
        // Heartbeats have changed the job's row since the last snapshot.
        txn.begin_statement().await?;
        self.claim.succeed(&mut txn, self.progress, warnings).await?;
        node.commit_changes(&mut txn, &changes).await.map(drop)
    }

    /// Renumbers the values of `regclass` and similar types, and validates check constraints. Adds
    /// the roles that those values name to `roles`, and returns warnings.
    async fn rewrite_and_validate(
        &self,
        plan: &mut RestorePlan,
        txn: &mut Txn,
        roles: &mut BTreeSet<Oid>,
    ) -> Result<Vec<String>> {
        let (node, stop) = (&self.claim.node, &self.claim.stop);
        node.refresh_catalog(stop).await?;
        let target = node.catalog();
        let mut rewriter = plan.oid_rewriter(&target, self.is_same_cluster());
        let (to_rewrite, to_validate) = (plan.tables_with_oids(), plan.tables_to_validate(&rewriter));
        if to_rewrite.is_empty() && to_validate.is_empty() {
            return Ok(Vec::new());
        }
        plan.map_bounds(&mut rewriter)?;
        let (restored, mut catalogs) = (Arc::new(plan.preview(&target)?), BTreeMap::new());
        let mut with_catalog = |id: Oid| {
            let table = restored.table(id).expect("the preview has all restored tables");
            let database = restored.database_of(table);
            let catalog: &Arc<_> = catalogs.entry(database).or_insert_with(|| {
                restored.for_database(database).map_or_else(|| restored.clone(), Arc::new)
            });
            (table.clone(), catalog.clone())
        };
        for id in to_rewrite {
            let (table, catalog) = with_catalog(id);
            let text = maintenance_context_in(node, &catalog, &table, stop)?;
            rewriter.rewrite(node, txn, &catalog, &table, &text).await?;
        }
        // Only a new statement sees the rewritten rows.
        txn.begin_statement().await?;
        for id in to_validate {
            let (table, catalog) = with_catalog(id);
            let eval = validation_context(node, &catalog, &table, stop)?;
            rewriter.differences(id).validate(txn, &catalog, &table, &eval).await?;
        }
        roles.extend(rewriter.named_roles);
        Ok(rewriter.warnings)
    }

    /// Writes the large objects and returns their owners in the backup. They cannot be bulk loaded,
    /// because their keys derive from the OID of the database, which may be in use.
    async fn write_large_objects(&self, plan: &RestorePlan, txn: &mut Txn) -> Result<BTreeSet<Oid>> {
        let mut owners = BTreeSet::new();
        for database in self.selection.databases() {
            let prefix = index_prefix(storage_index_id(plan.new_oid(database)));
            let mut parts = self.parts_of(&BTreeSet::from([storage_index_id(database)]))?;
            while let Some(part) = parts.next_part(&self.repository, self.claim).await? {
                let mut rows: Vec<(Bytes, Bytes)> = Vec::new();
                part.for_each(&self.repository.read_segment(&part.segment).await?, |key, value| {
                    let key = [&prefix[..], key].concat();
                    let owner = entry_owner(&key, value)?;
                    owners.extend(owner);
                    let value = owner
                        .map_or_else(|| value.to_vec(), |owner| plan.new_role(owner).to_be_bytes().to_vec());
                    rows.push((key.into(), value.into()));
                    Ok(())
                })?;
                if !rows.is_empty() {
                    txn.insert_new(rows).await?;
                }
            }
        }
        Ok(owners)
    }
}

async fn load_parts(
    db: Arc<Db>,
    repository: Repository,
    rewriter: Arc<IndexRewriter>,
    parts: Vec<SegmentPart>,
) -> Result<LoadedParts> {
    let mut segments = Vec::new();
    for part in &parts {
        segments.push(repository.read_segment(&part.segment).await?);
    }
    let rewrite = move || {
        let (mut loads, mut scratch, mut entries) = (Vec::<Vec<u8>>::new(), Vec::new(), 0);
        // Each key gains its index prefix.
        let capacity = (segments.iter().map(Vec::len).sum::<usize>() / 2 * 3).min(MAX_LOAD_BYTES);
        for (part, stored) in parts.iter().zip(segments) {
            part.for_each(&stored, |key, value| {
                if loads.last().is_none_or(|load| load.len() + key.len() + value.len() > MAX_LOAD_BYTES) {
                    loads.push(Vec::with_capacity(capacity));
                }
                rewriter.pack(key, value, &mut scratch, loads.last_mut().expect("there is a load"))?;
                entries += u64::from(!is_chunk_key(&scratch));
                Ok(())
            })?;
        }
        Ok((LoadedParts { parts, entries, bytes: loads.iter().map(Vec::len).sum() }, loads))
    };
    let (loaded, loads) = compute(&*repository.runtime, rewrite).await?;
    for load in loads {
        db.load(load.into(), false, None).await?;
    }
    Ok(loaded)
}

fn flatten(pairs: &BTreeMap<Oid, Oid>) -> Vec<Oid> {
    pairs.iter().flat_map(|(old, new)| [*old, *new]).collect()
}

impl RestorePayload {
    pub(super) fn scope(&self) -> RestoreScope {
        let (source, name) = (self.source, self.name.clone());
        match self.database {
            Some(database) => RestoreScope::Table { source, name, database },
            None if source == 0 => RestoreScope::Cluster,
            None => RestoreScope::Database { source, name },
        }
    }
}

impl RestoreCheckpoint {
    fn reserved(&self) -> ReservedOids {
        let indexes =
            self.loaded.iter().flat_map(|range| range.start..range.end).chain(self.unfinished()).collect();
        let moved =
            self.moved.iter().map(|moved| (moved.id, moved.bucket.map(|bucket| bucket as u8))).collect();
        ReservedOids { first: self.first_oid, keeps_originals: self.keeps_original_oids, indexes, moved }
    }

    /// Returns the OIDs into which the current attempt loads the remaining indexes, in order.
    fn unfinished(&self) -> Vec<Oid> {
        self.loading_originals.iter().rev().copied().chain(self.loading.start..self.loading.end).collect()
    }

    fn loaded_count(&self) -> usize {
        self.loaded.iter().map(|range| (range.end - range.start) as usize).sum()
    }

    /// Records that all loads into the first unfinished index have been acknowledged.
    fn finish_index(&mut self) {
        let index = self.loading_originals.pop().unwrap_or_else(|| {
            self.loading.start += 1;
            self.loading.start - 1
        });
        match self.loaded.last_mut().filter(|range| range.end == index) {
            Some(range) => range.end += 1,
            None => self.loaded.push(OidRange { start: index, end: index + 1 }),
        }
    }
}
