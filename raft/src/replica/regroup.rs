//! How a range goes to another crew ([`crate::together`]), and with that how crews begin and end.
//!
//! An entry of the range's own log says so: whoever has its lease knows whose it is. It may become a captain, or join one that begins
//! before it. A captain goes last, which ends its crew. Each range goes by itself, and whatever part of several has gone, all have a crew.
//!
//! **The keys of a crew change only between its leases.**
//!
//! - *The crew that it leaves.* Who proposes the entry has given that lease up, and says up to when it has served
//!   ([`RangeDescriptor::since`]). The next one is taken by who has all that stands in the range's log: so he knows, or the entry never comes.
//! - *The crew that it joins.* Who applies the entry, or gets it by a snapshot, gives up that lease, one that is on its way, and the range's own.
//!   The range's next one begins above what was served (R10), and the captain's behind that. Until then nobody serves the keys.
//!
//! **No lease lacks what the one before it had**, unless that has left. The logs of two ranges are in no order to one another: who leads the captain
//! next may not have heard that a range has joined. He would serve the others without the records there, and could write to one that it is
//! about to take in. So a [`Roll`] of the crew's keys stands in the captain's log before the first lease that stands for them, and no lease is taken
//! by who has older descriptors than it names. It also tells which keys have left: who has heard nothing of them, as after all nodes were down, takes the lease all the same.
//!
//! **No range is left without a captain.** Who has one join gives up the lease of the crew that it joins, too. So under a lease nothing new sets
//! out for its crew, and what has before is in no other crew's lease any more. Once the leaseholder has heard from all other crews that they
//! serve all other keys, nothing is on its way to him: then the captain may go. A store that lags may still see such a range for a while, and
//! serves nothing by the lease of a range that is no captain.
//!
//! | step | a crash after it |
//! |---|---|
//! | both leases are given up | they are taken anew, for the same keys |
//! | the entry is synced in the log, by a quorum | whoever leads the range next applies it, before the crew that it leaves has a lease |
//! | it is applied: the descriptor is in one batch with the applied index | recovery applies it again. Who takes the other crew's lease without knowing ends that when he hears |
//! | the roll is synced in the captain's log, by a quorum | whoever leads that next waits until he has heard |
//! | the lease behind it is | as under any lease |

use cairn_kv::version::in_span;
use cairn_kv::{Error, Timestamp};
use raft::eraftpb::Entry;

use super::Replica;
use crate::RangeId;
use crate::command::{Boundary, Mark, RangeDescriptor, Roll, RollSpan, encode_mark};
use crate::driver::Core;
use crate::store::{Inner, Lease, ProposeError, Ranges};
use crate::together::is_supported;
use crate::waiter::Reply;

/// Ranges of one crew that are to go to another one.
pub(crate) struct Regrouping {
    pub(crate) ranges: Vec<RangeId>,
    /// The lease that stands for them.
    pub(crate) lease: Lease,
    /// Their captain to be: a single range may be its own.
    pub(crate) captain: RangeId,
    /// Why they begin where they do from then on; `None`: as before.
    pub(crate) boundary: Option<Boundary>,
}

impl Roll {
    /// Whether these descriptors are at least as new as those that it was made by.
    pub(crate) fn is_known_by(&self, ranges: &Ranges) -> bool {
        self.spans.iter().filter(|span| span.since != 0).all(|span| {
            let over = ranges.over(&span.start, &span.end);
            over.is_some_and(|over| over.iter().all(|range| range.since >= span.since))
        })
    }

    /// Whether a descriptor that gives keys to its crew is out of date: it is of keys that have never changed their crew, and they are not listed.
    pub(crate) fn refutes(&self, range: &RangeDescriptor) -> bool {
        let overlaps = |span: &RollSpan| {
            in_span(&range.start, &span.start, &span.end) || in_span(&span.start, &range.start, &range.end)
        };
        range.since == 0 && !self.spans.is_empty() && !self.spans.iter().any(overlaps)
    }

    /// The one that follows on it for the lease `sequence`, which stands for these ranges, ascending.
    fn next<'a>(&self, crew: impl Iterator<Item = &'a RangeDescriptor>, sequence: u64) -> Roll {
        let mut next = Roll { spans: Vec::new(), grown_in: self.grown_in };
        for range in crew {
            // Nothing is split or merged before a lease stands for it.
            let is_listed = self.spans.iter().any(|span| in_span(&range.start, &span.start, &span.end));
            if range.since != 0 && !is_listed {
                next.grown_in = sequence;
            }
            match next.spans.last_mut() {
                Some(last) if last.end == range.start && last.since == range.since => {
                    last.end = range.end.clone()
                }
                _ => next.spans.push(RollSpan {
                    start: range.start.clone(),
                    end: range.end.clone(),
                    since: range.since,
                }),
            }
        }
        if next.spans == [RollSpan::default()] {
            next.spans.clear();
        }
        next
    }
}

impl Replica {
    /// Proposes the roll for the lease that this captain proposes next, where it is another one.
    pub(crate) fn propose_roll(&mut self, ranges: &Ranges) -> Result<(), Error> {
        let before = self.descriptor.roll.clone().unwrap_or_default();
        let crew = ranges.iter().filter(|range| range.captain() == self.range).map(|range| &**range);
        let roll = before.next(crew, self.state.lease_sequence + 1);
        if roll == before {
            return Ok(());
        }
        let mark = Mark { boundary: self.descriptor.boundary, roll: Some(roll), ..Mark::default() };
        // All that stands in the log is applied: so it has the next place in the last lease, whoever had that.
        let data = encode_mark(self.state.lease_sequence, self.state.lease_index + 1, &mark);
        self.step_proposal(vec![Entry { data, ..Entry::default() }])
            .map_err(|e| Error::Io(format!("range {} does not accept its roll: {e}", self.range)))
    }
}

impl Core {
    /// Has ranges go to another crew. The reply is of the last one.
    pub(crate) fn regroup(&mut self, inner: &Inner, regrouping: &Regrouping, reply: Reply, now: Timestamp) {
        let since = match self.end_leases_for(inner, regrouping, now) {
            Ok(since) => since,
            Err(refusal) => return reply.send(Err(refusal)),
        };
        let mut reply = Some(reply);
        for range in regrouping.ranges.iter().rev() {
            let replica = self.touch(*range).expect("it was looked at");
            let boundary = regrouping.boundary.unwrap_or(replica.descriptor.boundary()) as i32;
            let mark = Mark { boundary, crew: regrouping.captain, since: since.0, roll: None };
            let reply = reply.take().unwrap_or_else(|| Reply::new(Default::default()));
            replica.propose_bounds(|sequence, index| encode_mark(sequence, index, &mark), reply);
        }
    }

    /// Ends both leases, if the ranges can go. Returns what was served of them at most.
    fn end_leases_for(
        &mut self,
        inner: &Inner,
        Regrouping { ranges, lease, captain, .. }: &Regrouping,
        now: Timestamp,
    ) -> Result<Timestamp, ProposeError> {
        let refusal =
            |what: &str| ProposeError::Unavailable(format!("no range can go to range {captain}: {what}"));
        let replica = |range: &RangeId| self.replicas.get(range).ok_or_else(|| refusal("one is not here"));
        let first = replica(ranges.first().ok_or_else(|| refusal("there is none"))?)?;
        let (from, gains) = (first.captain(), replica(captain)?);
        let is_new = ranges[..] == [*captain];
        let other = if is_new {
            None
        } else {
            Some(gains.crew_lease().ok_or_else(|| refusal("its lease is not here"))?)
        };
        for range in ranges {
            let goes = replica(range)?;
            goes.check_bounds_may_change(is_supported(inner, goes, now))?;
            if goes.captain() != from || from == *captain {
                return Err(refusal("crews have changed"));
            }
            if goes.is_captain() && inner.ranges().iter().filter(|range| range.captain() == from).count() > 1
            {
                return Err(refusal("a captain goes last"));
            }
            // So a captain is never taken in by a range of its crew.
            if goes.descriptor.start < gains.descriptor.start {
                return Err(refusal("it begins behind them"));
            }
            if goes.descriptor.members() != gains.descriptor.members() {
                return Err(refusal("they do not have their replicas on the same nodes"));
            }
        }
        let since = self.end_lease_of(inner, ranges[0], *lease, now)?;
        if let Some(other) = other {
            // By the time that it is now: whoever has it next has to find the first one ended.
            self.end_lease_of(inner, *captain, other, inner.hlc.reading())?;
        }
        inner.hlc.observe(since);
        Ok(since)
    }

    /// A range has gone to another crew here. Before anybody can see that.
    pub(crate) fn has_regrouped(&mut self, inner: &Inner, range: RangeId) {
        self.enlist(range);
        let captain = self.replicas[&range].captain();
        for ends in [range, captain] {
            if let Some(replica) = self.touch(ends) {
                replica.gives_lease_up();
                self.leadership_changed(inner, ends);
            }
        }
    }
}
