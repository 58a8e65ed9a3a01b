//! `cairn recover`: builds a new cluster from the stores that survive a permanent loss of quorum.
//!
//! The survivors are opened read-only, and their logs are replayed in memory. The best copy of each
//! key ([`cairn_raft::debug::survivors`]) goes into one new store with a new cluster id. Old nodes
//! and backup repositories are bound to the old id, so neither can mix with the recovered data.
//!
//! Each shard may have lost a different tail of its log, and with it half of a transaction. All
//! shards then go back to the lowest closed timestamp (invariant `recover-one-timestamp`). Every
//! commit up to that time exists as versions, so recovery need not interpret intents or records.

mod counters;
mod export;
mod new_store;
mod verify;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use cairn_kv::Timestamp;
use cairn_kv::engine::{Cf, Engine};
use cairn_raft::debug::offline::OnLogDamage;
use cairn_raft::debug::survivors::{SpanSource, SurvivingSpan, choose_replicas};
use cairn_sql_system::cairn_internal::objects::StoreObjects;

use crate::debug::stopped::{StoppedStore, format_timestamp};
use crate::error::{Error, Result};
use crate::repair::quarantine::read_damage;

/// The file in the new store that lists the changes which recovery found but did not keep.
pub const DISCARDED_FILE: &str = "discarded.jsonl";

/// The operator's choices; see `cairn recover plan --help`.
#[derive(Clone, Copy, Debug, Default)]
pub struct RecoveryOptions {
    pub salvage: bool,
    pub allow_inconsistent: bool,
}

/// The source of every key, and the resulting loss. It keeps the surviving stores locked.
pub struct RecoveryPlan {
    stores: Vec<StoppedStore>,
    /// Ascending spans that cover all keys. The first has a source, and holds the catalog.
    spans: Vec<SurvivingSpan>,
    objects: StoreObjects,
    outcome: Outcome,
}

/// What the recovered database contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every commit.
    Complete,
    /// A prefix of the only shard's log.
    LogPrefix,
    /// Exactly the commits at or below this timestamp.
    AsOf(Timestamp),
    /// The newest surviving data of each shard.
    Inconsistent,
}

/// The result of [`RecoveryPlan::apply`].
#[derive(Debug)]
pub struct RecoveryReport {
    /// Number of rows, index entries and catalog entries in the new store.
    pub keys: u64,
    /// Number of lines in [`DISCARDED_FILE`].
    pub discarded: u64,
    /// Wrong indexes and violated foreign keys. Checked only if the options allow for them.
    pub problems: Vec<String>,
}

impl RecoveryPlan {
    /// Reads the stores in `paths`. Fails if one is in use or unreadable, if they are not distinct
    /// members of one cluster, or if none has the catalog.
    pub fn new(paths: &[PathBuf], options: RecoveryOptions) -> Result<RecoveryPlan> {
        let on_damage = if options.salvage { OnLogDamage::Salvage } else { OnLogDamage::Fail };
        let mut stores: Vec<StoppedStore> = Vec::new();
        for path in paths {
            let mut store = StoppedStore::open(path, on_damage)?;
            store.replay.is_damaged |= read_damage(path).is_some();
            let own = store.replay.identity;
            let mut others = stores.iter().map(|other| (other.path().display(), other.replay.identity));
            if let Some((other_path, other)) =
                others.find(|(_, other)| other.cluster != own.cluster || *other == own)
            {
                return Err(Error::new(format!(
                    "{} is {own}, and {other_path} is {other}: name different stores of one cluster",
                    path.display()
                )));
            }
            stores.push(store);
        }
        let mut replays: Vec<_> = stores.iter_mut().map(|store| &mut store.replay).collect();
        let spans = choose_replicas(&mut replays).map_err(failure)?;
        let catalog = spans[0]
            .source
            .ok_or_else(|| Error::new("none of the stores has the catalog: restore a backup"))?;
        let objects = StoreObjects::read(&*stores[catalog.store].engine).map_err(failure)?;
        let outcome = if spans.iter().all(|span| span.source.is_some_and(|source| source.is_complete)) {
            Outcome::Complete
        } else if spans.iter().all(|span| span.source.is_some_and(|source| source.shard == catalog.shard)) {
            Outcome::LogPrefix
        } else if options.allow_inconsistent {
            Outcome::Inconsistent
        } else {
            let closed = spans.iter().filter_map(|span| Some(span.source?.closed));
            Outcome::AsOf(closed.fold(catalog.closed, Timestamp::min))
        };
        let plan = RecoveryPlan { stores, spans, objects, outcome };
        if let Some(store) = plan.damaged_source().filter(|_| !options.salvage) {
            let path = store.path().display();
            return Err(Error::new(format!("the store in {path} is damaged: omit it, or pass --salvage")));
        }
        Ok(plan)
    }

    pub fn outcome(&self) -> Outcome {
        self.outcome
    }

    /// Fails if the survivors cannot supply the outcome.
    pub fn check(&self) -> Result<()> {
        let Outcome::AsOf(ts) = self.outcome else { return Ok(()) };
        let reason = if self.spans.iter().any(|span| span.source.is_none()) {
            "some keys have no surviving replica"
        } else if ts.is_zero() || self.sources().any(|(_, source)| ts < source.gc_threshold) {
            "the surviving replicas have no point in time in common"
        } else {
            return Ok(());
        };
        Err(Error::new(format!("{reason}: add more stores, restore a backup, or pass --allow-inconsistent")))
    }

    fn sources(&self) -> impl Iterator<Item = (&SurvivingSpan, SpanSource)> {
        self.spans.iter().filter_map(|span| Some((span, span.source?)))
    }

    fn damaged_source(&self) -> Option<&StoppedStore> {
        self.sources().map(|(_, source)| &self.stores[source.store]).find(|store| store.replay.is_damaged)
    }

    fn catalog_store(&self) -> &StoppedStore {
        &self.stores[self.spans[0].source.expect("the catalog has survived").store]
    }

    /// Returns a timestamp above all that the survivors have seen.
    fn max_timestamp(&self) -> Timestamp {
        self.stores.iter().map(|store| store.replay.max_timestamp).fold(Timestamp::ZERO, Timestamp::max)
    }
}

impl fmt::Display for RecoveryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for store in &self.stores {
            writeln!(f, "{} is {}", store.path().display(), store.replay.identity)?;
            for damage in store.replay.log_damage.iter().chain(&read_damage(store.path())) {
                writeln!(f, "  WARNING: it is damaged: {damage}")?;
            }
        }
        writeln!(f)?;
        for span in &self.spans {
            let bound = |key: &[u8], unbounded: &str| {
                if key.is_empty() { unbounded.to_owned() } else { self.objects.describe_key(key).to_string() }
            };
            writeln!(f, "Keys from {} to {}", bound(&span.start, "the start"), bound(&span.end, "the end"))?;
            let Some(source) = span.source else {
                writeln!(f, "  LOST: no surviving replica")?;
                continue;
            };
            write!(
                f,
                "  shard {} on node {}: ",
                source.shard, self.stores[source.store].replay.identity.store
            )?;
            match source.closed {
                _ if source.is_complete => writeln!(f, "has every commit")?,
                Timestamp::ZERO => writeln!(f, "lost its quorum")?,
                ts => writeln!(f, "lost its quorum; has every commit up to {}", format_timestamp(ts))?,
            }
        }
        let shards = self.sources().map(|(_, source)| source.shard).collect::<BTreeSet<_>>().len();
        match self.outcome {
            _ if self.check().is_err() => Ok(()),
            Outcome::Complete => writeln!(f, "\nNo commit is lost: each shard has a majority of its voters."),
            Outcome::LogPrefix => writeln!(f, "\nThe surviving log is kept. Commits that it lacks are LOST."),
            Outcome::AsOf(ts) => writeln!(
                f,
                "\nAll {shards} shards go back to {}. Later commits are LOST.",
                format_timestamp(ts)
            ),
            Outcome::Inconsistent => writeln!(
                f,
                "\nEach shard keeps its newest data. Transactions may be LOST in whole or IN PART."
            ),
        }
    }
}

fn failure(cause: impl fmt::Display) -> Error {
    Error::new(format!("cannot recover: {cause}"))
}

/// Calls `visit` with each entry of a column family in `[start, end)`.
fn scan(
    engine: &dyn Engine,
    cf: Cf,
    (start, end): (&[u8], &[u8]),
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let mut iter = engine.iter(cf, start, end).map_err(failure)?;
    iter.seek_to_first();
    while let Some((key, value)) = iter.entry() {
        visit(key, value)?;
        iter.next();
    }
    iter.status().map_err(failure)
}
