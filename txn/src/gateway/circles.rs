//! Circles of waiting transactions over several leaseholders.
//!
//! Each lock table breaks the circles that it can see. What lies between two of them nobody sees but who asks for both: so whoever has waited
//! for a lock for a while, in a cluster with several crews, looks at the locks of all, and again, as what one leaseholder tells may be over
//! when another one does. Of a circle that is there both times one session fails: the youngest, as the others leave it time to. But that one
//! may have waited for long, and look seldom by now; so whoever has closed a circle sees to it that it is broken soon.
//!
//! Many wait just when the cluster has too much to do, so looks must not add to that: one takes a request for each node, however many crews
//! there are, and a node makes one at a time, for all who have come to want one meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_raft::store::FIRST_RANGE;
use futures_util::future::join_all;

use crate::leaseholder::lock_table::LockEntry;
use crate::wire::{Body, Draw, NodeId, Outcome};
use crate::{Cycle, Db, TxnError, TxnOptions};

/// For so long nobody looks, and between two looks at most. A look waits for answers as long as the pause behind it.
const FIRST_LOOK: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Who has found a circle leaves so much time to each younger one in it.
const TURN: Duration = Duration::from_millis(40);

/// A session: its transactions are one where they wait.
type Session = (NodeId, u64);

/// Who waits for the next one, with which lock; the last one waits for the first.
#[derive(PartialEq, Eq)]
struct Circle(Vec<(Session, LockEntry)>);

/// Who holds one key in one lock table, then who waits for it.
type Queue = Vec<LockEntry>;

/// A node's looks at the locks of all.
#[derive(Default)]
pub(crate) struct Looks {
    /// How many there were.
    begun: AtomicU64,
    /// Locked while one is under way.
    last: tokio::sync::Mutex<Option<Look>>,
}

struct Look {
    number: u64,
    /// No more would have answered within this.
    patience: Duration,
    stuck: Arc<[Queue]>,
}

/// Waits for a lock, and fails if that would be for ever.
pub(crate) async fn unless_in_circle<T>(
    db: &Db,
    options: &TxnOptions,
    waits: impl Future<Output = Result<T, TxnError>>,
) -> Result<T, TxnError> {
    if !db.is_apart() || options.session == 0 {
        return waits.await;
    }
    tokio::select! {
        biased;
        outcome = waits => outcome,
        cycle = find_own(db, (db.node, options.session)) => Err(TxnError::Deadlock { cycle }),
    }
}

/// Completes when a session has to break a circle; tells of that.
async fn find_own(db: &Db, own: Session) -> Cycle {
    let (runtime, mut pause) = (&db.store().env().runtime, FIRST_LOOK);
    loop {
        runtime.sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
        let look = async || Circle::through(own, &db.looks.stuck(db, pause).await);
        let Some(circle) = look().await else { continue };
        runtime.sleep(TURN * circle.younger_than(own)).await;
        if look().await.is_some_and(|again| again == circle) {
            return circle.tell();
        }
    }
}

impl Looks {
    /// The queues that do not move by themselves, as a look finds them that begins from now on.
    async fn stuck(&self, db: &Db, patience: Duration) -> Arc<[Queue]> {
        let begun = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if let Some(look) = last.as_ref().filter(|look| look.number > begun && look.patience >= patience) {
            return Arc::clone(&look.stuck);
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        let answers = ask_others(db, patience).await;
        let patience = if answers.iter().all(Option::is_some) { Duration::MAX } else { patience };
        let queues = answers.into_iter().flatten().flatten().chain(db.queues()).collect();
        Arc::clone(&last.insert(Look { number, patience, stuck: only_stuck(queues).into() }).stuck)
    }
}

/// Asks all other nodes at once. One that does not answer in time is left out: it must not hide a circle among the others.
async fn ask_others(db: &Db, patience: Duration) -> Vec<Option<Vec<Queue>>> {
    let (store, link) = (db.store(), &db.first.link);
    // A dead node is not silent any more once it has lost its replicas. Who has the first range knows of all that have any.
    let (known, knows_all) = (store.known(), store.ranges().get(FIRST_RANGE).is_some());
    let mut others = link.contacts();
    others.retain(|node| {
        let mut replicas = known.iter().flat_map(|range| &range.replicas);
        let may_lead = !knows_all || replicas.any(|replica| replica.store == *node);
        may_lead && *node != db.node && !store.is_silent(*node)
    });
    let asked = others.into_iter().map(|node| async move {
        tokio::select! {
            biased;
            outcome = link.ask_node(node, Body::AskQueues(Draw {})) => match outcome {
                Some(Outcome::Queues(told)) => Some(told.queues.into_iter().map(Into::into).collect()),
                _ => None,
            },
            () = store.env().runtime.sleep(patience) => None,
        }
    });
    join_all(asked).await
}

/// Leaves out the queues that no circle goes through, as none who is in them waits for anything else that is left. That is all of them
/// as a rule, and takes far less than it would for each who waits in a long one to follow all before him.
fn only_stuck(mut queues: Vec<Queue>) -> Vec<Queue> {
    loop {
        let mut waits: BTreeMap<Session, usize> = BTreeMap::new();
        for lock in queues.iter().flatten().filter(|lock| waits_as_session(lock)) {
            *waits.entry(session(lock)).or_default() += 1;
        }
        let leads_on =
            |lock: &LockEntry| waits.get(&session(lock)).is_some_and(|count| lock.granted || *count > 1);
        let before = queues.len();
        queues.retain(|queue| queue.iter().any(leads_on));
        if queues.len() == before {
            return queues;
        }
    }
}

fn session(lock: &LockEntry) -> Session {
    (lock.who.node, lock.who.session)
}

fn waits_as_session(lock: &LockEntry) -> bool {
    !lock.granted && lock.who.session != 0
}

impl Circle {
    /// A shortest one through a session. An object may have several `queues`: who waits does so for those in his own.
    fn through(own: Session, queues: &[Queue]) -> Option<Circle> {
        let all = queues.iter().flat_map(|locks| (0..locks.len()).map(move |at| (&locks[..], at)));
        let waiting = all.filter(|(locks, at)| waits_as_session(&locks[*at]));
        let waiting: BTreeMap<Session, (&[LockEntry], usize)> =
            waiting.map(|(locks, at)| (session(&locks[at]), (locks, at))).collect();
        // Who was reached from whom.
        let (mut reached, mut known, mut next) = (vec![(own, 0)], BTreeSet::new(), 0);
        while let Some((waiter, _)) = reached.get(next).copied() {
            if let Some((locks, at)) = waiting.get(&waiter) {
                for blocker in LockEntry::blockers(locks, *at).map(session) {
                    if blocker == own {
                        let mut circle = Vec::new();
                        let mut from = next;
                        loop {
                            let (member, before) = reached[from];
                            let (locks, at) = waiting[&member];
                            circle.push((member, locks[at].clone()));
                            if from == 0 {
                                circle.reverse();
                                return Some(Circle(circle));
                            }
                            from = before;
                        }
                    }
                    if known.insert(blocker) {
                        reached.push((blocker, next));
                    }
                }
            }
            next += 1;
        }
        None
    }

    fn younger_than(&self, (node, session): Session) -> u32 {
        self.0.iter().filter(|((of, other), _)| (*other, *of) > (session, node)).count() as u32
    }

    fn tell(self) -> Cycle {
        Cycle(self.0.into_iter().map(|(_, lock)| lock).collect())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::LockStrength;
    use crate::leaseholder::lock_table::Requester;

    fn lock(key: &'static str, node: NodeId, session: u64, granted: bool) -> LockEntry {
        let (key, who) = (Bytes::from_static(key.as_bytes()), Requester { owner: session, session, node });
        LockEntry { key, who, strength: LockStrength::Exclusive, granted }
    }

    #[test]
    fn only_queues_that_lead_to_a_circle_are_stuck() {
        let keys = |queues: &[Queue]| -> Vec<Bytes> {
            only_stuck(queues.to_vec()).into_iter().map(|queue| queue[0].key.clone()).collect()
        };
        let mut queues = vec![
            vec![lock("a", 1, 1, true), lock("a", 1, 2, false), lock("a", 1, 3, false)],
            vec![lock("b", 1, 4, true), lock("b", 1, 1, false)],
            vec![lock("c", 1, 5, true), lock("c", 1, 6, false)],
        ];
        assert!(keys(&queues).is_empty(), "4 and 5 go on");
        queues.push(vec![lock("d", 1, 3, true), lock("d", 1, 4, false)]);
        assert_eq!(keys(&queues), ["a", "b", "d"]);
    }

    #[test]
    fn finds_whom_a_session_waits_for_in_vain() {
        let mut locks = [
            vec![lock("a", 1, 5, true), lock("a", 2, 7, false)],
            vec![lock("m", 2, 7, true), lock("m", 3, 6, false), lock("t", 3, 6, true)],
        ];
        assert!(Circle::through((1, 5), &locks).is_none());
        locks[1].push(lock("t", 1, 5, false));
        locks[1].push(lock("t", 1, 4, false));
        assert!(Circle::through((1, 4), &locks).is_none(), "it waits behind one");
        for (own, younger) in [((1, 5), 2), ((2, 7), 0), ((3, 6), 1)] {
            let circle = Circle::through(own, &locks).expect("there is one");
            assert_eq!((circle.0.len(), circle.younger_than(own), circle.0[0].0), (3, younger, own));
        }
        let told = Circle::through((1, 5), &locks).expect("there is one").tell().to_string();
        assert!(told.starts_with("Process 5 waits for"), "{told}");
        assert!(told.contains("on key t; blocked by process 6.\nProcess 6"), "{told}");
    }
}
