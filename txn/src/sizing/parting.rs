//! When a crew becomes two by itself, and when one ends.
//!
//! Both end leases ([`crate::apart`]), and a commit over crews takes twice as long. So it is done seldom, and not in doubt. On three nodes no crew is cut: each would go on to
//! apply all writes, and what reads several rows would ask two leaseholders for good. On more:
//!
//! - **A busy crew** is cut where its commits halve, if hardly any has written, read or locked on both sides, and at least half come from other nodes:
//!   else clients that sit with the leaseholder would lose more than anybody gains. Only while there are fewer crews than nodes.
//! - **A large crew** is cut in the middle.
//!
//! **A crew ends** that nobody has asked for, or whose table is gone, when nothing is left in it. One that was made for size also does when it is far smaller than a cut
//! leaves it: so one is undone that was interrupted before all ranges had followed their captain. It cannot be finished, as the two may be on other nodes by then.
//! One that was made for load does when it is as small, and has long had far less to do than a cut leaves it: whether that was interrupted or the load has gone.
//!
//! It comes to rest: what is cut has something in it, and for size a quarter of what is large; what ends has nothing, or an eighth at most. Of load a cut
//! leaves it half, and it ends with a sixteenth.
//!
//! **Transactions.** One that has locks on keys that leave cannot go on, as it could behind a lease that moves. So no crew is cut while a transaction has
//! had locks there for a tenth of a look: those that are hit are short. And none joins another one while anybody has a lock in either.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::BEYOND_ALL_KEYS;
use cairn_raft::command::RangeDescriptor;
use cairn_raft::{Boundary, RangeId};

use super::Sizing;
use super::chart::Chart;
use super::load::{Cut, Samples, Touched, halving};
use crate::apart::MOST_CREWS;
use crate::garbage::has_anything;
use crate::gateway::held_locks::HeldLock;
use crate::gateway::read_set::ReadSet;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::{KeyWrite, changed_leaseholder};
use crate::leaseholder::last_write::PART_LEN;
use crate::leaseholder::propose::no_timestamp;
use crate::wire::{Regroup, Span};
use crate::{CancelToken, TxnError};

/// Looks in a row in which a crew is busy before it is cut; looks of a tenure before a crew is taken for small.
const SUSTAINED: u32 = 30;

/// Looks in a row in which a crew that was made for load has little to do before it ends: a pause of its clients is not to undo the cut.
const COLD: u32 = 20 * SUSTAINED;

/// With so many crews none comes about by itself: the rest is for who asks.
const MOST_UNASKED: usize = MOST_CREWS / 2;

/// Up to so many nodes each has all ranges.
const REPLICAS: usize = 3;

/// How far some of a leaseholder's last commits reach, with all that they rest on.
#[derive(Default)]
pub(crate) struct Reaches {
    samples: Samples,
    /// Commits of other nodes' gateways.
    from_afar: AtomicU64,
}

impl Reaches {
    /// A transaction is about to commit, here alone.
    #[inline]
    pub(crate) fn note(&self, is_from_afar: bool, writes: &[KeyWrite], locks: &[HeldLock], reads: &ReadSet) {
        if is_from_afar {
            self.from_afar.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(number) = self.samples.count() {
            self.keep(number, writes, locks, reads);
        }
    }

    #[cold]
    fn keep(&self, number: u64, writes: &[KeyWrite], locks: &[HeldLock], reads: &ReadSet) {
        let written = writes.first().into_iter().chain(writes.last()).map(|write| &write.key[..]);
        let locked = locks.iter().filter(|lock| !lock.is_of_object()).map(|lock| &lock.key[..]);
        let points = (0..reads.point_count()).map(|index| reads.point(index)).chain(reads.present());
        let spans = reads.spans().iter();
        let bounds = spans
            .flat_map(|(start, end)| [&start[..], if end.is_empty() { BEYOND_ALL_KEYS } else { &end[..] }]);
        let keys = written.chain(locked).chain(points.map(|point| point.key)).chain(bounds);
        if let Some((first, last)) = keys.map(|key| (key, key)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))) {
            self.samples.keep(number, first, last);
        }
    }
}

/// What a tenure has seen of its crew's load.
#[derive(Default)]
pub(super) struct Parting {
    /// Looks in a row in which it was busy, with commits of other nodes.
    busy: u32,
    /// Looks in a row in which it had little to do.
    cold: u32,
    /// Commits at the last look, and those of them that came from afar.
    commits: (u64, u64),
    /// Looks so far.
    looks: u32,
}

impl Parting {
    /// A look: since the last one there were so many commits a second.
    pub(super) fn observe(&mut self, sizing: &Sizing, leaseholder: &Leaseholder, per_second: u64) {
        self.looks = self.looks.saturating_add(1);
        let Reaches { samples, from_afar } = &leaseholder.reaches;
        let now = (samples.commits(), from_afar.load(Ordering::Relaxed));
        let before = std::mem::replace(&mut self.commits, now);
        let is_busy = per_second >= sizing.busy && 2 * (now.1 - before.1) >= now.0 - before.0;
        self.busy = if is_busy && sizing.parts_busy { self.busy.saturating_add(1) } else { 0 };
        self.cold = if per_second <= sizing.busy / 16 { self.cold.saturating_add(1) } else { 0 };
    }

    /// Does what is due, if now is the time; whether anything is.
    pub(super) async fn act(
        &mut self,
        sizing: &Sizing,
        leaseholder: &Leaseholder,
        chart: &Chart,
        lowest: &Bytes,
    ) -> Result<bool, TxnError> {
        let (store, db) = (&leaseholder.store, leaseholder.db.upgrade().ok_or_else(changed_leaseholder)?);
        let others = db.first.link.contacts();
        if others.iter().any(|node| store.is_silent(*node)) {
            // One outage at a time.
            return Ok(false);
        }
        // Ranges may still be about to follow their captain.
        let is_small = self.looks >= SUSTAINED && is_small(&chart.sizes(), sizing);
        if let Some(captain) = heir(leaseholder, is_small, self.cold >= COLD)? {
            let (gains, never) = (db.crew(captain), CancelToken::default());
            // Before the lease goes there: while it waited, it would be sent away for balance again and again.
            let is_unlocked = db.lock_table(&gains, &never).await?.is_empty();
            let is_free = |at: &Leaseholder| at.holders.is_empty() && at.locks.list().is_empty();
            if is_unlocked && is_free(leaseholder) && gains.leaseholder().is_none_or(|at| is_free(&at)) {
                leaseholder.regroup(&Regroup { span: Span::default(), captain }).await?;
            } else {
                // Or it would be sent to other nodes for balance, and be copied back at the next moment without locks.
                leaseholder.wishes_to_join(captain).await?;
            }
            return Ok(true);
        }
        let (crews, nodes) = (store.known().captains().len(), others.len() + 1);
        if crews >= MOST_UNASKED || nodes <= REPLICAS {
            return Ok(false);
        }
        let mut part =
            large_part(&chart.sizes(), sizing.crew_bytes, lowest).map(|span| (span, Boundary::Size));
        if part.is_none() && crews < nodes && self.busy >= SUSTAINED {
            self.busy = 0;
            let (written, reached) = (leaseholder.samples.since(0), leaseholder.reaches.samples.since(0));
            part = busy_part(&written, &reached, lowest).map(|span| (span, Boundary::Load));
        }
        let Some((span, boundary)) = part else { return Ok(false) };
        if leaseholder.has_lasting_locks(sizing.look_every / 10, None).await {
            return Ok(true);
        }
        if !span.end.is_empty() && leaseholder.has_key(&span.end) {
            leaseholder.split_for(&span.end, boundary).await.map_err(no_timestamp)?;
        }
        leaseholder.split_apart(&span.start, boundary).await?;
        tracing::info!(range = leaseholder.captain, ?boundary, "a crew becomes two");
        db.fill_crew(leaseholder.captain, &span, &CancelToken::default()).await.map(|()| true)
    }
}

/// The captain of the crew before a leaseholder's, if that is of no use any more.
fn heir(leaseholder: &Leaseholder, is_small: bool, is_cold: bool) -> Result<Option<RangeId>, TxnError> {
    let ranges = leaseholder.store.known();
    let captain = leaseholder.store.descriptor(leaseholder.captain);
    let Some(captain) = captain.filter(|captain| captain.boundary() != Boundary::Asked) else {
        return Ok(None);
    };
    let heir = ranges.before(&captain.start).map(|before| before.captain());
    if is_small && (captain.boundary() == Boundary::Size || is_cold && captain.boundary() == Boundary::Load) {
        return Ok(heir);
    }
    for (start, end) in leaseholder.store.ranges().of_crew(captain.range) {
        if has_anything(leaseholder.engine(), &start, &end)? {
            return Ok(None);
        }
    }
    Ok(heir)
}

/// Whether some ranges have an eighth of a large crew at most. Sizes may be guesses: each is taken to be full.
fn is_small(sizes: &[(&RangeDescriptor, u64)], sizing: &Sizing) -> bool {
    let most = sizes.iter().map(|(_, bytes)| sizing.max_bytes.max(*bytes)).fold(0, u64::saturating_add);
    most <= sizing.crew_bytes / 8
}

/// The later half of some ranges, ascending, that have more than `most` bytes. The last range of all stays: new tables begin there.
fn large_part(sizes: &[(&RangeDescriptor, u64)], most: u64, lowest: &Bytes) -> Option<Span> {
    let all: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    let (last, _) = sizes.last().filter(|_| all > most)?;
    let end = if last.end.is_empty() { &last.start } else { &last.end };
    let mut before = 0;
    let (first, _) = sizes.iter().find(|(_, bytes)| {
        let is_behind_middle = before > 0 && 2 * before + bytes >= all;
        before += bytes;
        is_behind_middle
    })?;
    let goes = sizes.iter().filter(|(range, _)| first.start <= range.start && range.start < end);
    let is_worth = first.start >= lowest && goes.map(|(_, bytes)| bytes).sum::<u64>() * 4 >= all;
    is_worth.then(|| Span { start: first.start.clone(), end: end.clone() })
}

/// The keys with the later half of the commits that have `written` so, up to the end of their last table or index, if few of those that have
/// `reached` so would lie in both crews.
fn busy_part(written: &[Touched], reached: &[Touched], lowest: &Bytes) -> Option<Span> {
    let start = halving(written, &RangeDescriptor::default(), lowest)?;
    let end = Bytes::from(prefix_end(written.iter().map(|commit| &commit.last).max()?.get(..PART_LEN)?));
    // The bound of a scan may be just that.
    let behind = Bytes::from([&end[..], &[0]].concat());
    let is_good =
        Cut::through(start.clone(), reached).is_good() && Cut::through(behind, reached).is_seldom_crossed();
    (is_good && !end.is_empty()).then_some(Span { start, end })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Where a crew is cut whose ranges begin with a, b, c and so on.
    fn cut(sizes: &[u64], is_last: bool) -> Option<(u8, u8)> {
        let key = |at: usize| Bytes::from(vec![b'a' + at as u8]);
        let range = |at: usize| {
            let end = if is_last && at + 1 == sizes.len() { Bytes::new() } else { key(at + 1) };
            RangeDescriptor { start: key(at), end, ..RangeDescriptor::default() }
        };
        let ranges: Vec<RangeDescriptor> = (0..sizes.len()).map(range).collect();
        let sizes: Vec<_> = ranges.iter().zip(sizes.iter().copied()).collect();
        large_part(&sizes, 100, &key(1)).map(|span| (span.start[0], span.end[0]))
    }

    #[test]
    fn a_large_crew_is_halved_where_both_halves_have_something() {
        assert_eq!(cut(&[25, 25, 25, 25], false), None);
        assert_eq!(cut(&[30, 30, 30, 30], false), Some((b'c', b'e')));
        assert_eq!(cut(&[20, 20, 20, 20, 20, 20], true), Some((b'd', b'f')));
        assert_eq!(cut(&[200], false), None);
        assert_eq!(cut(&[200, 0, 0], false), None);
        assert_eq!(cut(&[0, 0, 200], false), None);
        assert_eq!(cut(&[60, 60], true), None);
    }
}
