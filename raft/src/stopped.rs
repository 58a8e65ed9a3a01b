//! The state that a stopped store would come back with, made without touching it.
//!
//! Its log is read and applied to an engine that forgets: a layer in memory over the store's own
//! ([`cairn_kv::engine::LayerEngine`]). As far as entries are known to be committed: all of them where the store's
//! replica is the only voter, else up to the commit index that was last recorded. What the leader knew beyond that, only
//! the others can tell.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::engine::Engine;
use cairn_kv::hlc::Hlc;
use cairn_kv::seam::{Clock, Disk};
use cairn_kv::{Result, Timestamp};
use raft::eraftpb::EntryType;

use crate::RangeId;
use crate::entries::RangeLog;
use crate::log::{LiveSegments, Replay, scan};
use crate::open::{LocalState, Together, bring_together, check_all_known, mismatch};
use crate::record::Marker;
use crate::replica::{Next, Replica, next_merge};
use crate::segment::{Identity, live_name};
use crate::snapshot::removal;
use crate::store::{Faults, StoreError};

/// What a stopped store is.
#[derive(Clone, Copy, Debug)]
pub struct Stopped {
    /// Whose it is.
    pub identity: Identity,
    /// Above every timestamp that the store can have seen.
    pub after: Timestamp,
    /// It has a replica.
    pub has_replica: bool,
}

/// A store may have had from others what their clocks showed, ahead of its own bound.
const FOREIGN_CLOCKS_MICROS: u64 = 1_000_000;

/// Applies to `engine` what the log on `disk` has beyond it.
pub fn replay(disk: &dyn Disk, engine: &dyn Engine, clock: Arc<dyn Clock>) -> Result<Stopped, StoreError> {
    let mut local = LocalState::read(engine)?;
    let live = LiveSegments::default();
    let mut replay = Replay::new(Arc::clone(&live));
    let end = scan(disk, false, &mut |segment, offset, _, body| {
        live.files.write().entry(segment.header.sequence).or_insert_with(|| segment.clone());
        replay
            .record(segment, offset, body, false, &|range| local.state(range).map_or(0, |state| state.index))
    })?;
    let Some(end) = end else {
        return Err(StoreError::Mismatch(format!("its log is missing: there is no {}", live_name(1))));
    };
    let mut recovered = replay.finish(end.segment.header.identity)?;
    let identity = recovered.identity;
    match local.identity {
        Some(own) if own != identity => return Err(mismatch(&identity, &own)),
        None if recovered.ranges.values().any(|log| log.last() > 0) => {
            return Err(StoreError::Mismatch(format!(
                "the log of {identity} has entries, but the engine is empty: it was removed or replaced"
            )));
        }
        _ => {}
    }
    for (&range, marker) in &recovered.markers {
        match marker {
            // The range's state comes last.
            Marker::Ingest { index, .. } if local.state(range).is_some_and(|state| state.index >= *index) => {
            }
            Marker::Ingest { .. } => {
                return Err(StoreError::Mismatch(format!(
                    "it was stopped while range {range} went over to a snapshot, and has a part of both: a node \
                     that is started on it, or on a copy, completes that"
                )));
            }
            Marker::Remove { .. } => {
                if let Some(descriptor) = local.descriptor(range) {
                    engine.write(&removal(&local, descriptor))?;
                    local = LocalState::read(engine)?;
                }
            }
        }
    }
    let after = recovered.hlc_bound;
    recovered.markers.clear();
    let faults = Faults::default();
    let Together { mut replicas, mut unborn, .. } = bring_together(&live, recovered, &local, faults)?;
    let hlc = Hlc::new(clock, after);
    let has_replica = !replicas.is_empty();
    // Ranges wait for one another where they were merged.
    let mut goes_on = true;
    while std::mem::take(&mut goes_on) {
        let ranges: Vec<RangeId> = replicas.keys().copied().collect();
        for range in ranges {
            // Another one may have taken it in.
            let Some(replica) = replicas.get_mut(&range) else { continue };
            apply_committed(replica, engine, &hlc)?;
            goes_on |= go_on_merging(&mut replicas, range, engine, &hlc)?;
            let made = replicas.get_mut(&range).map(Replica::takes_made).unwrap_or_default();
            for made in made {
                let range = made.descriptor.range;
                let log = unborn.remove(&range).unwrap_or_else(|| RangeLog::new(range, Arc::clone(&live)));
                replicas.insert(range, Replica::of_new_range(&made, identity.store, log, faults)?);
                goes_on = true;
            }
        }
    }
    check_all_known(&unborn)?;
    let after = hlc.last().add_micros(FOREIGN_CLOCKS_MICROS);
    Ok(Stopped { identity, after, has_replica })
}

/// Has a range take in others, as far as these have applied all. Whether something is to be looked at again.
fn go_on_merging(
    replicas: &mut BTreeMap<RangeId, Replica>,
    range: RangeId,
    engine: &dyn Engine,
    hlc: &Hlc,
) -> Result<bool> {
    Ok(match next_merge(replicas, range, engine, hlc)? {
        Next::Done(..) => true,
        Next::Lacks(right) => replicas.get(&right).is_some_and(|right| right.raw.has_ready()),
        Next::Nothing | Next::Missing(_) => false,
    })
}

fn apply_committed(replica: &mut Replica, engine: &dyn Engine, hlc: &Hlc) -> Result<()> {
    loop {
        while replica.raw.has_ready() {
            let mut ready = replica.raw.ready();
            let earlier = ready.take_committed_entries();
            let mut light = replica.raw.advance_append(ready);
            for committed in [earlier, light.take_committed_entries()] {
                replica.apply(engine, &committed, hlc)?;
            }
        }
        let log = &replica.raw.raft.raft_log;
        let (committed, last) = (log.committed, log.last_index());
        if committed == last || !replica.is_only_voter() {
            return Ok(());
        }
        // Up to the next change of replicas, behind which others may have a say.
        let is_change = |index: &u64| {
            let payload = replica.raw.store().payload(*index);
            payload.is_some_and(|(_, kind)| kind != EntryType::EntryNormal as i32)
        };
        let next = (committed + 1..=last).find(is_change).unwrap_or(last);
        replica.raw.raft.raft_log.commit_to(next);
    }
}
