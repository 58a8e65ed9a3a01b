//! Circles of waiting transactions over several leaseholders.
//!
//! Each lock table breaks the circles that it can see. What lies between two of them nobody sees but who asks for both: so whoever has waited
//! for a lock for a while, in a cluster with several crews, looks at the locks of all, and again, as what one leaseholder tells may be over
//! when another one does. Of a circle that is there both times one session fails: the youngest, as the others leave it time to. But that one
//! may have waited for long, and look seldom by now; so whoever has closed a circle sees to it that it is broken soon.
//!
//! Many wait just when the cluster has too much to do, so a look takes one request for each node, however many crews that leads. But each
//! looks by himself: a look may take longer than a [`TURN`], and who had to wait for another one's would lose his lead over the older ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_raft::RangeId;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use crate::crews::Crew;
use crate::leaseholder::lock_table::LockEntry;
use crate::wire::{Body, Draw, NodeId, Outcome};
use crate::{CancelToken, Cycle, Db, TxnError, TxnOptions};

/// For so long nobody looks, and between two looks at most.
const FIRST_LOOK: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The first look waits twice [`FIRST_LOOK`] for answers, and each further one twice as long, up to this.
const LONGEST_PATIENCE: Duration = Duration::from_secs(10);

/// Who has found a circle leaves so much time to each younger one in it.
const TURN: Duration = Duration::from_millis(40);

/// A session: its transactions are one where they wait.
type Session = (NodeId, u64);

/// The locks of crews by their captains: at least those whose keys are waited for.
type Tables = BTreeMap<RangeId, Vec<LockEntry>>;

/// Who waits for the next one, with which lock; the last one waits for the first.
#[derive(PartialEq, Eq)]
struct Circle(Vec<(Session, LockEntry)>);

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
    let mut patience = FIRST_LOOK;
    loop {
        db.store().env().runtime.sleep(patience.min(LONGEST_PAUSE)).await;
        patience = (patience * 2).min(LONGEST_PATIENCE);
        let Some(circle) = look(db, own, patience).await else { continue };
        db.store().env().runtime.sleep(TURN * circle.younger_than(own)).await;
        if look(db, own, patience).await.is_some_and(|again| again == circle) {
            return circle.tell();
        }
    }
}

/// Looks at the locks of all crews at once.
async fn look(db: &Db, own: Session, patience: Duration) -> Option<Circle> {
    let mut tables = Tables::new();
    let mut elsewhere: BTreeMap<Option<NodeId>, Vec<Arc<Crew>>> = BTreeMap::new();
    for crew in db.crews() {
        if let Some(leaseholder) = crew.leaseholder() {
            tables.insert(crew.captain, leaseholder.locks.queues());
        } else {
            elsewhere.entry(crew.link.undoubted()).or_default().push(crew);
        }
    }
    let asked = elsewhere.into_iter().map(|(node, crews)| ask(db, node, crews, patience));
    let told = join_all(asked).await;
    tables.extend(told.into_iter().flatten());
    let tables: Vec<_> = tables.into_values().collect();
    Circle::through(own, &tables)
}

/// Asks the node that presumably leads some crews, and then each of them that it has not told of, wherever that is led. One that does not
/// answer in time is left out: it must not hide a circle among the others.
async fn ask(db: &Db, node: Option<NodeId>, crews: Vec<Arc<Crew>>, patience: Duration) -> Tables {
    let (mut tables, cancel) = (Tables::new(), &CancelToken::default());
    let asks = async {
        let outcome = match node {
            Some(node) => db.first.link.ask_node(node, Body::AskQueues(Draw {})).await,
            None => None,
        };
        let mut told = match outcome {
            Some(Outcome::Queues(told)) => told.tables,
            _ => BTreeMap::new(),
        };
        let mut others = FuturesUnordered::new();
        for crew in crews {
            if let Some(locks) = told.remove(&crew.captain) {
                tables.insert(crew.captain, locks.into());
            } else {
                others.push(async move { (crew.captain, db.lock_table(&crew, cancel).await) });
            }
        }
        while let Some((captain, table)) = others.next().await {
            tables.insert(captain, table.unwrap_or_default());
        }
    };
    tokio::select! {
        biased;
        () = asks => {}
        () = db.store().env().runtime.sleep(patience) => {}
    }
    tables
}

impl Circle {
    /// A shortest one through a session. An object may be in several `tables`: who waits does so for those in his own.
    fn through(own: Session, tables: &[Vec<LockEntry>]) -> Option<Circle> {
        let session = |lock: &LockEntry| (lock.who.node, lock.who.session);
        let mut waiting: BTreeMap<Session, (usize, usize)> = BTreeMap::new();
        for (table, locks) in tables.iter().enumerate() {
            let waits = locks.iter().enumerate().filter(|(_, lock)| !lock.granted && lock.who.session != 0);
            waiting.extend(waits.map(|(at, lock)| (session(lock), (table, at))));
        }
        // Who was reached from whom.
        let (mut reached, mut known, mut next) = (vec![(own, 0)], BTreeSet::new(), 0);
        // Up to where in a queue all are known who keep a strength out: so a long one is not gone through for each who is in it.
        let mut followed = BTreeMap::new();
        while let Some((waiter, _)) = reached.get(next).copied() {
            if let Some((table, at)) = waiting.get(&waiter).copied() {
                let locks = &tables[table];
                let upto: &mut usize =
                    followed.entry((table, &locks[at].key, locks[at].strength)).or_default();
                let start = at.min(*upto);
                // Each passes over his own locks, and those of this one are what is looked for.
                if waiter != own {
                    *upto = at.max(*upto);
                }
                for blocker in LockEntry::blockers(&locks[start..], at - start).map(session) {
                    if blocker == own {
                        let mut circle = Vec::new();
                        let mut from = next;
                        loop {
                            let (member, before) = reached[from];
                            let (table, at) = waiting[&member];
                            circle.push((member, tables[table][at].clone()));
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

    /// It would take minutes to go through it once for each who is in it.
    #[test]
    fn goes_through_a_long_queue_once() {
        const LAST: u64 = 200_000;
        let mut locks =
            vec![(1..=LAST).map(|session| lock("a", 1, session, session == 1)).collect::<Vec<_>>()];
        assert!(Circle::through((1, LAST), &locks).is_none());
        locks.push(vec![lock("t", 1, LAST, true), lock("t", 1, 1, false)]);
        assert_eq!(Circle::through((1, LAST), &locks).expect("there is one").0.len(), 2);
    }

    #[test]
    fn finds_who_waits_for_a_session_in_its_own_queue() {
        let shared = |session| LockEntry { strength: LockStrength::Share, ..lock("a", 1, session, true) };
        let locks = [vec![shared(1), shared(2), lock("a", 1, 1, false), lock("a", 1, 2, false)]];
        for own in [(1, 1), (1, 2)] {
            assert_eq!(Circle::through(own, &locks).expect("there is one").0.len(), 2);
        }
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
