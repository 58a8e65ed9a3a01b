//! Lets a node's transactions share the requests for a global snapshot.
//!
//! A *round* asks each node for its clock ([`super::all_nodes`]), so its cost grows with the
//! cluster. While rounds are in flight, the transactions that arrive therefore gather, as for a
//! group commit. The first of them sends the next round, and passes its timestamp to the others.
//!
//! A transaction joins only a round that has not been sent. An earlier one may have read a clock
//! before a commit that was acknowledged before the transaction began.

use std::time::Duration;

use cairn_kv::{Timestamp, boxed, safeguard, tunable};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::rpc::NodeRequest;
use crate::{CancelToken, CatalogVersion, Db, TxnError, unless_canceled};

/// The number of rounds in flight from which the next one waits. With one, few clients share more
/// requests, but gain no throughput.
const MAX_ROUNDS: usize = 2;

/// The longest wait for an earlier round, which may be distant or need an unavailable shard.
const MAX_WAIT: Duration = Duration::from_millis(1);

/// The rounds of one gateway.
#[derive(Default)]
pub(crate) struct SnapshotRounds(Mutex<Rounds>);

#[derive(Default)]
struct Rounds {
    in_flight: usize,
    next: Option<Gathering>,
}

/// A round that has not been sent.
struct Gathering {
    /// The catalog version that the leaseholders will check.
    planned: Option<CatalogVersion>,
    members: Vec<oneshot::Sender<Timestamp>>,
    /// Tells the sender that an earlier round has ended, and with what timestamp if any.
    turn: Option<oneshot::Sender<Option<Timestamp>>>,
}

enum Role {
    /// Sends a round at once.
    Alone,
    /// Sends [`Rounds::next`] at its turn.
    Sender(oneshot::Receiver<Option<Timestamp>>),
    Member(oneshot::Receiver<Timestamp>),
}

/// A round of its sender. If that gives up, each member sends a round of its own.
struct Round<'a> {
    rounds: &'a SnapshotRounds,
    owns_next: bool,
    is_sent: bool,
    result: Option<Timestamp>,
}

impl Db {
    /// Returns a timestamp above the clocks that all leaseholders had at the call. Fails like
    /// [`Db::ask_all_nodes`], which also describes `planned`.
    #[boxed]
    pub(crate) async fn get_global_timestamp(
        &self,
        planned: Option<CatalogVersion>,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        let role = self.snapshot_rounds.enter(planned);
        let owns_next = matches!(role, Role::Sender(_));
        let mut round = Round { rounds: &self.snapshot_rounds, owns_next, is_sent: false, result: None };
        match role {
            Role::Alone => {}
            Role::Sender(turn) => tokio::select! {
                biased;
                Ok(earlier) = turn => {
                    let is_too_old = safeguard!(join_sent_round, earlier.is_some());
                    if let Some(ts) = earlier.filter(|_| !is_too_old) {
                        return Ok(ts);
                    }
                }
                () = self.store().env().runtime.sleep(MAX_WAIT) => {}
            },
            Role::Member(result) => {
                if let Ok(ts) = unless_canceled(cancel, result).await? {
                    return Ok(ts);
                }
            }
        }
        let members = round.start();
        let (ts, _) = self.ask_all_nodes(&NodeRequest::default(), planned, cancel).await?;
        round.result = Some(ts);
        for member in members {
            // The member may have been canceled.
            let _ = member.send(ts);
        }
        Ok(ts)
    }
}

impl SnapshotRounds {
    fn enter(&self, planned: Option<CatalogVersion>) -> Role {
        let rounds = &mut *self.0.lock();
        match &mut rounds.next {
            Some(next) if next.planned == planned => {
                let (member, result) = oneshot::channel();
                next.members.push(member);
                Role::Member(result)
            }
            None if rounds.in_flight >= tunable!(MAX_ROUNDS) => {
                let (turn, has_turn) = oneshot::channel();
                rounds.next = Some(Gathering { planned, members: Vec::new(), turn: Some(turn) });
                Role::Sender(has_turn)
            }
            _ => Role::Alone,
        }
    }
}

impl Round<'_> {
    /// Counts the round as in flight, and returns its members.
    fn start(&mut self) -> Vec<oneshot::Sender<Timestamp>> {
        let mut rounds = self.rounds.0.lock();
        rounds.in_flight += 1;
        self.is_sent = true;
        let own = rounds.next.take_if(|_| std::mem::take(&mut self.owns_next));
        own.map_or_else(Vec::new, |own| own.members)
    }
}

impl Drop for Round<'_> {
    fn drop(&mut self) {
        let mut rounds = self.rounds.0.lock();
        if self.owns_next {
            rounds.next = None;
        }
        if self.is_sent {
            rounds.in_flight -= 1;
            if let Some(turn) = rounds.next.as_mut().and_then(|next| next.turn.take()) {
                // The next sender may have stopped waiting.
                let _ = turn.send(self.result);
            }
        }
    }
}
