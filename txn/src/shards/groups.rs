//! Inferred placement groups: the spans of several indexes that a split by load has put into one
//! shard, because transactions use them together.
//!
//! A new index starts in the shard that has the end of the key space. The layer above knows which
//! of its spans belong to a group, and [`Router::join_group`] moves them there with a split and a
//! merge. Both logs thus agree on the owner of every key, and an interrupted move only costs speed.

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::{Ranges, ShardId, SplitReason};

use crate::error::leaseholder_changed;
use crate::rpc::{RequestBody, Span, Spans};
use crate::shards::router::{Router, Target};
use crate::state::scan::split_by_shard;
use crate::{CancelToken, TxnError};

/// A move is abandoned after this long. It may have to wait for a schema change, and copy its keys.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The pause between the steps of a move. It doubles while they make no progress.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);

impl Router {
    /// Returns the first key of each part of `[start, end)` that has its own shard, in key order.
    /// Returns nothing unless one of those shards stems from a split by load.
    pub fn group_boundaries(&self, start: &Bytes, end: &Bytes) -> Vec<Bytes> {
        let ranges = self.store().cached_ranges();
        let parts = split_by_shard(&ranges, start, end).unwrap_or_default();
        let is_group = |shard_id: ShardId| {
            ranges.get(shard_id).is_some_and(|first| first.split_reason() == SplitReason::Load)
        };
        match parts.iter().any(|(shard_id, ..)| is_group(*shard_id)) {
            true => parts.into_iter().map(|(_, start, _)| start).collect(),
            false => Vec::new(),
        }
    }

    /// Moves the ascending `spans` to the shard that owns `member`. Like automatic splits, it waits
    /// while any transaction has a strong table lock. It stops at a shard that a user has split off
    /// within them. Fails if it has not finished within an hour.
    #[boxed]
    pub async fn join_group(&self, spans: &[(Bytes, Bytes)], member: &Bytes) -> Result<(), TxnError> {
        let env = self.store().env();
        let (deadline, mut pause) = (env.clock.monotonic_nanos() + MOVE_TIMEOUT.as_nanos() as u64, MIN_PAUSE);
        while env.clock.monotonic_nanos() < deadline && !self.store().is_closed() {
            self.refresh_range_cache().await;
            let ranges = self.store().cached_ranges();
            let target = ranges.find(member).ok_or_else(leaseholder_changed)?.shard;
            let Some((source, parts)) = first_outside(&ranges, spans, target) else { return Ok(()) };
            if ranges
                .get(source)
                .is_some_and(|first| first.split_reason() == SplitReason::Manual && first.start == parts[0].0)
            {
                return Ok(());
            }
            if self.node_state.strong_locks.holder_nodes(self).await.is_empty() {
                match self.move_parts(&ranges, (source, parts), target).await {
                    Ok(()) => pause = MIN_PAUSE,
                    Err(TxnError::Retry { .. } | TxnError::Unavailable(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            env.runtime.sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
        Err(leaseholder_changed())
    }

    /// Takes the next step in moving `parts` from `source` to `target`.
    async fn move_parts(
        &self,
        ranges: &Ranges,
        (source, parts): (ShardId, Vec<(Bytes, Bytes)>),
        target: ShardId,
    ) -> Result<(), TxnError> {
        let start_of =
            |shard_id| ranges.get(shard_id).map(|first| &first.start).ok_or_else(leaseholder_changed);
        let is_moving = |(start, end): &(Bytes, Bytes)| {
            !end.is_empty() && parts.iter().any(|(from, to)| from <= start && end <= to)
        };
        if ranges.shard_spans(source).iter().all(is_moving) {
            // The shard that starts first absorbs the other.
            let (source, target) =
                if start_of(target)? < start_of(source)? { (source, target) } else { (target, source) };
            return self.request_merge(source, target).await;
        }
        if parts[0].0 == start_of(source)? {
            return Err(TxnError::Unsupported("moving the first keys of a shard".into()));
        }
        match self.shard(source).target() {
            Target::Local(leaseholder) => leaseholder.split_off(&parts, SplitReason::Load).await,
            Target::Remote(client) => {
                let spans = parts.into_iter().map(|(start, end)| Span { start, end }).collect();
                let request = RequestBody::SplitOffSpans(Spans { spans });
                client.send_idempotent(None, request, None, &CancelToken::default()).await.map(drop)
            }
        }
    }
}

/// Returns the first shard other than `target` that has keys of `spans`, with those keys.
fn first_outside(
    ranges: &Ranges,
    spans: &[(Bytes, Bytes)],
    target: ShardId,
) -> Option<(ShardId, Vec<(Bytes, Bytes)>)> {
    let parts = || spans.iter().flat_map(|(start, end)| split_by_shard(ranges, start, end)).flatten();
    let (source, ..) = parts().find(|(shard_id, ..)| *shard_id != target)?;
    let mut own: Vec<(Bytes, Bytes)> = Vec::new();
    for (_, start, end) in parts().filter(|(shard_id, ..)| *shard_id == source) {
        let start = own.pop_if(|(_, last)| *last == start).map_or(start, |(start, _)| start);
        own.push((start, end));
    }
    Some((source, own))
}
