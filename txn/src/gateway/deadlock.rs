//! Distributed deadlock detection.
//!
//! Each lock table breaks the cycles that it can see. A cycle that spans several shards is visible
//! only in the union of their tables. In a multi-shard cluster, a session that has waited for a
//! lock for a while therefore fetches the wait queues of all shards and searches for a cycle
//! through itself. The tables are not read atomically, so it fetches them again and acts only on a
//! cycle that is present both times.
//!
//! The victim is normally the youngest session in the cycle, because older sessions delay their
//! second check. However, the youngest may have waited for long and check only rarely. Any session
//! that finds the cycle therefore aborts itself after its delay, which ensures that the cycle is
//! broken soon.
//!
//! Many sessions wait precisely when the cluster is overloaded, so a check sends one request per
//! node, not per shard. Sessions do not share checks: a check can take longer than
//! [`VICTIM_DELAY`], and a young session that waited for another's check would lose its head start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::ShardId;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use crate::leaseholder::concurrency::lock_table::{LockEntry, Requester};
use crate::rpc::{EmptyRequest, NodeId, RequestBody, ResponseBody};
use crate::shards::Shard;
use crate::{CancelToken, Db, DeadlockCycle, LockStrength, TxnError, TxnOptions};

/// Delay before the first check.
const INITIAL_DELAY: Duration = Duration::from_millis(50);
/// Maximum interval between two checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum time that a check waits for responses. The timeout starts at twice [`INITIAL_DELAY`] and
/// doubles with each check.
const MAX_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before a session aborts itself, per younger session in the deadlock cycle. This lets the
/// youngest abort first.
const VICTIM_DELAY: Duration = Duration::from_millis(40);

/// Identifies a SQL session. All its transactions form one vertex of the wait-for graph.
type SessionId = (NodeId, u64);

/// The locks of each shard, including at least those on contended keys.
type LockTables = BTreeMap<ShardId, Vec<LockEntry>>;

/// A cycle of lock requests. Each waits for the session of the next, and the last waits for the
/// first.
#[derive(PartialEq, Eq)]
struct WaitCycle(Vec<(SessionId, LockEntry)>);

impl Db {
    /// Searches for a cycle through a session of this node that polls for the end of other
    /// transactions, which no lock table sees. `polling` has the sessions that each such session in
    /// the cluster waits for; their numbers must be unique in the cluster. In the result, these
    /// waits have an empty key.
    ///
    /// The tables are not read atomically, so the caller must find the same cycle twice.
    #[boxed]
    pub async fn find_deadlock(
        &self,
        session: u64,
        polling: BTreeMap<u64, Vec<u64>>,
    ) -> Option<DeadlockCycle> {
        let mut tables = all_wait_queues(self, MAX_CHECK_INTERVAL).await;
        let queued = tables.iter().flatten().map(|lock| (lock.requester.session, lock.requester.node));
        let nodes: BTreeMap<u64, NodeId> = queued.chain([(session, self.node)]).collect();
        let entry = |session: u64, granted: bool| LockEntry {
            key: Bytes::new(),
            requester: Requester { owner: session, session, node: nodes.get(&session).map_or(0, |at| *at) },
            strength: if granted { LockStrength::Exclusive } else { LockStrength::Share },
            granted,
        };
        for (waiter, holders) in polling {
            let holders = holders.into_iter().map(|holder| entry(holder, true));
            tables.push(holders.chain([entry(waiter, false)]).collect());
        }
        WaitCycle::shortest_through((self.node, session), &tables).map(WaitCycle::into_deadlock)
    }
}

/// Awaits a lock request, and fails with [`TxnError::Deadlock`] if this session becomes the victim
/// of a cycle across shards.
pub(crate) async fn with_deadlock_detection<T>(
    db: &Db,
    options: &TxnOptions,
    request: impl Future<Output = Result<T, TxnError>>,
) -> Result<T, TxnError> {
    if !db.is_multi_shard() || options.session == 0 {
        return request.await;
    }
    let node = options.attempt.as_ref().map_or(db.node, |attempt| attempt.gateway);
    tokio::select! {
        biased;
        outcome = request => outcome,
        cycle = wait_until_victim(db, (node, options.session)) => Err(TxnError::Deadlock { cycle }),
    }
}

/// Completes with the cycle once `session` has to abort to break a deadlock.
async fn wait_until_victim(db: &Db, session_id: SessionId) -> DeadlockCycle {
    let mut timeout = INITIAL_DELAY;
    loop {
        db.store().env().runtime.sleep(timeout.min(MAX_CHECK_INTERVAL)).await;
        timeout = (timeout * 2).min(MAX_RESPONSE_TIMEOUT);
        let Some(cycle) = find_cycle(db, session_id, timeout).await else { continue };
        db.store().env().runtime.sleep(VICTIM_DELAY * cycle.count_younger_than(session_id)).await;
        if find_cycle(db, session_id, timeout).await.is_some_and(|again| again == cycle) {
            return cycle.into_deadlock();
        }
    }
}

/// Searches the wait queues of all shards for a cycle through the given session.
async fn find_cycle(db: &Db, session_id: SessionId, timeout: Duration) -> Option<WaitCycle> {
    WaitCycle::shortest_through(session_id, &all_wait_queues(db, timeout).await)
}

/// Fetches the wait queues of all shards concurrently. Returns one list per shard.
pub(crate) async fn all_wait_queues(db: &Db, timeout: Duration) -> Vec<Vec<LockEntry>> {
    let mut tables = LockTables::from_iter(db.wait_queues());
    let mut by_node: BTreeMap<Option<NodeId>, Vec<Arc<Shard>>> = BTreeMap::new();
    for shard in db.shards().into_iter().filter(|shard| !tables.contains_key(&shard.id)) {
        by_node.entry(shard.client.confirmed_target()).or_default().push(shard);
    }
    let requests = by_node.into_iter().map(|(node, shards)| fetch_wait_queues(db, node, shards, timeout));
    let response = join_all(requests).await;
    tables.extend(response.into_iter().flatten());
    tables.into_values().collect()
}

/// Fetches the wait queues of some shards from `node`, their presumed leaseholder, and then asks
/// individually for any that it did not return. A shard that does not respond in time is omitted,
/// so that it cannot hide a cycle among the others.
async fn fetch_wait_queues(
    db: &Db,
    node: Option<NodeId>,
    shards: Vec<Arc<Shard>>,
    timeout: Duration,
) -> LockTables {
    let (mut tables, cancel) = (LockTables::new(), &CancelToken::default());
    let fetch = async {
        let outcome = match node {
            Some(node) => {
                db.first_shard.client.call_node(node, RequestBody::ListWaitQueues(EmptyRequest {})).await
            }
            None => None,
        };
        let mut response = match outcome {
            Some(ResponseBody::WaitQueues(response)) => response.tables,
            _ => BTreeMap::new(),
        };
        let mut others = FuturesUnordered::new();
        for shard in shards {
            if let Some(locks) = response.remove(&shard.id) {
                tables.insert(shard.id, locks.into());
            } else {
                others.push(async move { (shard.id, db.lock_table(&shard, cancel).await) });
            }
        }
        while let Some((shard_id, table)) = others.next().await {
            tables.insert(shard_id, table.unwrap_or_default());
        }
    };
    tokio::select! {
        biased;
        () = fetch => {}
        () = db.store().env().runtime.sleep(timeout) => {}
    }
    tables
}

impl WaitCycle {
    /// Finds a shortest cycle through a session by breadth-first search. An object may appear in
    /// several `tables`; a waiter is blocked only by entries in the table where it waits.
    fn shortest_through(session_id: SessionId, tables: &[Vec<LockEntry>]) -> Option<WaitCycle> {
        let session = |lock: &LockEntry| (lock.requester.node, lock.requester.session);
        let mut waiting: BTreeMap<SessionId, (usize, usize)> = BTreeMap::new();
        for (table, locks) in tables.iter().enumerate() {
            let request =
                locks.iter().enumerate().filter(|(_, lock)| !lock.granted && lock.requester.session != 0);
            waiting.extend(request.map(|(at, lock)| (session(lock), (table, at))));
        }
        // The sessions reached so far, each with the index of its predecessor.
        let (mut reached, mut visited, mut next) = (vec![(session_id, 0)], BTreeSet::new(), 0);
        // For each queue and strength, the position up to which all blockers have been visited.
        // This avoids traversing a long queue once per waiter.
        let mut visited_upto = BTreeMap::new();
        while let Some((waiter, _)) = reached.get(next).copied() {
            if let Some((table, at)) = waiting.get(&waiter).copied() {
                let locks = &tables[table];
                let upto: &mut usize =
                    visited_upto.entry((table, &locks[at].key, locks[at].strength)).or_default();
                let start = at.min(*upto);
                // A waiter skips its own locks. The starting session's locks are the search target,
                // so they must not count as visited.
                if waiter != session_id {
                    *upto = at.max(*upto);
                }
                for blocker in LockEntry::blockers(&locks[start..], at - start).map(session) {
                    if blocker == session_id {
                        let mut cycle = Vec::new();
                        let mut from = next;
                        loop {
                            let (member, before) = reached[from];
                            let (table, at) = waiting[&member];
                            cycle.push((member, tables[table][at].clone()));
                            if from == 0 {
                                cycle.reverse();
                                return Some(WaitCycle(cycle));
                            }
                            from = before;
                        }
                    }
                    if visited.insert(blocker) {
                        reached.push((blocker, next));
                    }
                }
            }
            next += 1;
        }
        None
    }

    fn count_younger_than(&self, (node, session): SessionId) -> u32 {
        self.0.iter().filter(|((of, other), _)| (*other, *of) > (session, node)).count() as u32
    }

    fn into_deadlock(self) -> DeadlockCycle {
        DeadlockCycle(self.0.into_iter().map(|(_, lock)| lock).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(key: &'static str, node: NodeId, session: u64, granted: bool) -> LockEntry {
        let (key, requester) =
            (Bytes::from_static(key.as_bytes()), Requester { owner: session, session, node });
        LockEntry { key, requester, strength: LockStrength::Exclusive, granted }
    }

    /// A quadratic search would take minutes.
    #[test]
    fn long_queue_is_traversed_once() {
        const LAST: u64 = 200_000;
        let mut locks =
            vec![(1..=LAST).map(|session| lock("a", 1, session, session == 1)).collect::<Vec<_>>()];
        assert!(WaitCycle::shortest_through((1, LAST), &locks).is_none());
        locks.push(vec![lock("t", 1, LAST, true), lock("t", 1, 1, false)]);
        assert_eq!(WaitCycle::shortest_through((1, LAST), &locks).expect("a cycle exists").0.len(), 2);
    }

    #[test]
    fn finds_cycle_between_lock_upgrades() {
        let shared = |session| LockEntry { strength: LockStrength::Share, ..lock("a", 1, session, true) };
        let locks = [vec![shared(1), shared(2), lock("a", 1, 1, false), lock("a", 1, 2, false)]];
        for session_id in [(1, 1), (1, 2)] {
            assert_eq!(WaitCycle::shortest_through(session_id, &locks).expect("a cycle exists").0.len(), 2);
        }
    }

    #[test]
    fn finds_cycle_across_lock_tables() {
        let mut locks = [
            vec![lock("a", 1, 5, true), lock("a", 2, 7, false)],
            vec![lock("m", 2, 7, true), lock("m", 3, 6, false), lock("t", 3, 6, true)],
        ];
        assert!(WaitCycle::shortest_through((1, 5), &locks).is_none());
        locks[1].push(lock("t", 1, 5, false));
        locks[1].push(lock("t", 1, 4, false));
        assert!(
            WaitCycle::shortest_through((1, 4), &locks).is_none(),
            "it waits for the cycle but is not part of it"
        );
        for (session_id, younger) in [((1, 5), 2), ((2, 7), 0), ((3, 6), 1)] {
            let cycle = WaitCycle::shortest_through(session_id, &locks).expect("a cycle exists");
            assert_eq!(
                (cycle.0.len(), cycle.count_younger_than(session_id), cycle.0[0].0),
                (3, younger, session_id)
            );
        }
        let response =
            WaitCycle::shortest_through((1, 5), &locks).expect("a cycle exists").into_deadlock().to_string();
        assert!(response.starts_with("Process 5 waits for"), "{response}");
        assert!(response.contains("on key t; blocked by process 6.\nProcess 6"), "{response}");
    }
}
