//! A transaction that has to do with several crews ([`crate::crews`]).
//!
//! It has a participant at each, with its locks and reads there: a *side*. The transaction's fields are those of the side that it
//! deals with now; before each operation it turns to the one that has the key, which costs a look at one flag while there is one crew only.
//!
//! **Snapshots.** No leaseholder knows of all commits. So a snapshot is read only where it is *readable*: where it lies above the leaseholder's clock, as that
//! was after the transaction (at READ COMMITTED the statement) had begun. Then it contains all that was acknowledged before, of the
//! keys there, and there is nothing uncertain to look through.
//!
//! - SERIALIZABLE draws it at the first leaseholder that it reads at, with that read. At each further one it draws again, and moves there if nothing that
//!   it has read elsewhere has changed since. Who has only locked so far draws it with the next lock. One that asks for it
//!   has it drawn as the others do ([`Txn::fix_snapshot`]).
//! - The other levels cannot move a snapshot that was read at, and draw it above the clocks of all; but for a statement of READ COMMITTED on one row.
//! - What was planned without locks has it drawn under the watch of whoever draws it ([`super::catalog`]).
//!
//! **Above all clocks, without all leaseholders.** They are asked at once, but waited for only as long as clocks may be off from each other. After that time the clock of
//! any one has passed what each showed before it, as no hybrid clock is ahead of all wall clocks: so the present one alone draws then, under its watch. A crew
//! without a leaseholder costs those who do not touch it this time, and fails nobody. It is the bound on which leases rest (R10, R11).
//!
//! None of this rests on what the gateway has heard of crews: each answer says whether the leaseholder lacks keys, and since when it has its own ([`super::there`]).
//!
//! So transactions are serializable, and real time is kept between those that share a key or a gateway: between others nothing says
//! who came first.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{Timestamp, injected};
use cairn_raft::{RangeId, Ranges};
use futures_util::future::join_all;

use super::held_locks::HeldLocks;
use super::participant::{Asking, Participant};
use super::read_set::ReadSet;
use crate::leaseholder::admit::unless_canceled;
use crate::leaseholder::live::Pin;
use crate::{Isolation, Scan, Txn, TxnError};

/// What a transaction has at one leaseholder while it deals with another one.
pub(crate) struct Side {
    pub(crate) captain: RangeId,
    pub(crate) participant: Participant,
    /// The transaction's snapshot can be read there.
    pub(crate) is_readable: bool,
    pub(crate) pin: Option<Pin>,
    pub(crate) locks: HeldLocks,
    pub(crate) earlier_reads: ReadSet,
    pub(crate) reads: ReadSet,
}

/// A side, whether the transaction deals with it now or not.
pub(crate) struct AnySide<'a> {
    pub(crate) captain: RangeId,
    pub(crate) participant: &'a mut Participant,
    pub(crate) locks: &'a mut HeldLocks,
    pub(crate) earlier_reads: &'a mut ReadSet,
    pub(crate) reads: &'a mut ReadSet,
}

impl Side {
    fn new(txn: &Txn, captain: RangeId) -> Side {
        let (db, options) = (&txn.db, &txn.options);
        // One that was drawn above all clocks is, also where a crew was split from another one since.
        let is_readable = txn.is_drawn_everywhere() || options.as_of.is_some();
        Side {
            captain,
            participant: Participant::at(db.crew(captain).target(), db, options),
            is_readable,
            pin: None,
            locks: HeldLocks::default(),
            earlier_reads: ReadSet::default(),
            reads: ReadSet::default(),
        }
    }

    /// Whether the transaction has nothing there.
    fn is_idle(&self) -> bool {
        self.has_no_part() && self.pin.is_none() && !self.participant.has_begun()
    }

    /// Whether the transaction rests on nothing there.
    pub(crate) fn has_no_part(&self) -> bool {
        self.locks.iter().next().is_none() && self.reads.is_empty() && self.earlier_reads.is_empty()
    }
}

impl Txn {
    /// Whether its snapshot is drawn above the clocks of all leaseholders.
    pub(crate) fn draws_at_all(&self) -> bool {
        (self.options.isolation != Isolation::Serializable || self.is_fixed) && !self.is_of_one_row
    }

    /// Whether it is read at all of them as it is.
    pub(crate) fn is_drawn_everywhere(&self) -> bool {
        self.draws_at_all() || injected!(self.db.faults(), one_clock)
    }

    /// Turns to who has `key`.
    #[inline]
    pub(crate) fn turn_to(&mut self, key: &[u8]) -> Result<(), TxnError> {
        if self.db.is_apart() { self.turn_to_keys(self.db.captain_of(key)) } else { Ok(()) }
    }

    /// Turns to a crew's leaseholder for keys that it may have got since the snapshot was drawn, from one whose clock was ahead.
    fn turn_to_keys(&mut self, captain: RangeId) -> Result<(), TxnError> {
        self.turn(captain)?;
        let may_miss = !self.wants_snapshot && !self.is_drawn_everywhere() && self.options.as_of.is_none();
        if may_miss {
            let (known, read_ts) = (self.db.store().known(), self.read_ts);
            // A snapshot that moves may fail: not for what other crews have got.
            if read_ts <= known.regrouped()
                && known.iter().any(|range| range.captain() == captain && read_ts.0 <= range.since)
            {
                self.is_readable = false;
            }
        }
        Ok(())
    }

    /// Turns to a crew's leaseholder.
    pub(crate) fn turn(&mut self, captain: RangeId) -> Result<(), TxnError> {
        if captain == self.captain {
            return Ok(());
        }
        let at = self.aside.iter().position(|side| side.captain == captain).unwrap_or_else(|| {
            self.aside.push(Side::new(self, captain));
            self.aside.len() - 1
        });
        self.swap(at);
        if self.aside[at].is_idle() {
            self.aside.swap_remove(at);
        }
        if self.pin.is_none() && !self.wants_snapshot {
            let read_ts = self.read_ts;
            let pin = self.live().pin_at(read_ts);
            self.pin = Some(pin.map_err(|threshold| TxnError::SnapshotTooOld { read_ts, threshold })?);
        }
        Ok(())
    }

    /// The side that was put aside at this place is the present one, and the other way round.
    pub(crate) fn swap(&mut self, at: usize) {
        let side = &mut self.aside[at];
        std::mem::swap(&mut self.captain, &mut side.captain);
        std::mem::swap(&mut self.participant, &mut side.participant);
        std::mem::swap(&mut self.is_readable, &mut side.is_readable);
        std::mem::swap(&mut self.pin, &mut side.pin);
        std::mem::swap(&mut self.locks, &mut side.locks);
        std::mem::swap(&mut self.earlier_reads, &mut side.earlier_reads);
        std::mem::swap(&mut self.reads, &mut side.reads);
    }

    /// All sides, and what a request to any of them says.
    pub(crate) fn sides(&mut self) -> (Asking<'_>, Vec<AnySide<'_>>) {
        let asking = Asking {
            db: &self.db,
            options: &self.options,
            intents: self.intents.as_deref(),
            seq: self.read_seq,
            expected: None,
            searches: false,
            draws_at_all: self.draws_at_all(),
        };
        let present = AnySide {
            captain: self.captain,
            participant: &mut self.participant,
            locks: &mut self.locks,
            earlier_reads: &mut self.earlier_reads,
            reads: &mut self.reads,
        };
        let aside = self.aside.iter_mut().map(|side| AnySide {
            captain: side.captain,
            participant: &mut side.participant,
            locks: &mut side.locks,
            earlier_reads: &mut side.earlier_reads,
            reads: &mut side.reads,
        });
        (asking, std::iter::once(present).chain(aside).collect())
    }

    /// Turns to who has the beginning of a scan; returns what of it that one has.
    pub(crate) fn turn_to_scan(&mut self, scan: &Scan) -> Result<Option<Scan>, TxnError> {
        if !self.db.is_apart() {
            return Ok(None);
        }
        let (captain, part) = self.db.first_part(scan);
        self.turn_to_keys(captain)?;
        Ok(Some(part))
    }

    /// Those of some keys, from the first one on, that one leaseholder has.
    pub(crate) fn of_one_crew<'k>(&self, keys: &'k [Bytes], captain: RangeId) -> &'k [Bytes] {
        if !self.db.is_apart() {
            return keys;
        }
        let others = keys.iter().position(|key| self.db.captain_of(key) != captain);
        &keys[..others.unwrap_or(keys.len())]
    }

    /// Draws the snapshot, or moves it to where it can be read at the present side.
    pub(crate) async fn draw_apart(&mut self) -> Result<Timestamp, TxnError> {
        self.pin_something().await?;
        let drawn = self.draw_over_crews(self.draws_at_all()).await?;
        if self.wants_snapshot {
            self.take_drawn(drawn)?;
            if self.draws_at_all() {
                self.pin_everywhere()?;
            }
        } else {
            self.refresh_sides(drawn).await?;
        }
        self.is_readable = true;
        Ok(drawn)
    }

    /// The snapshot does not move: all leaseholders keep from now on what may be read there much later.
    fn pin_everywhere(&mut self) -> Result<(), TxnError> {
        let here = self.captain;
        for crew in self.db.crews() {
            self.turn(crew.captain)?;
        }
        self.turn(here)
    }

    /// From now on the snapshot moves for no further crew: others are to read at it, too, or the transaction must not fail. One
    /// that is drawn already moves above the clocks of all first.
    pub async fn fix_snapshot(&mut self) -> Result<(), TxnError> {
        let may_move = !self.wants_snapshot && !self.is_drawn_everywhere() && self.options.as_of.is_none();
        if may_move && self.db.is_apart() {
            let drawn = self.draw_over_crews(true).await?;
            self.refresh_sides(drawn).await?;
            self.pin_everywhere()?;
            self.aside.iter_mut().for_each(|side| side.is_readable = true);
            self.is_readable = true;
        }
        self.is_fixed = true;
        Ok(())
    }

    /// [`Txn::fix_snapshot`] where none is drawn yet, which cannot fail. One that is stays as it is.
    pub fn fix_first_snapshot(&mut self) {
        self.is_fixed |= self.wants_snapshot;
    }

    /// A timestamp above the clock of the present leaseholder, or of all.
    pub(crate) async fn draw_over_crews(&self, of_all: bool) -> Result<Timestamp, TxnError> {
        if of_all {
            let store = self.db.store();
            let mut offset = store.env().runtime.sleep(store.max_offset());
            // Together they have all keys, or there is a crew that is not known here.
            let all = |known: &Ranges| with_keys(known, known.captains().iter().copied());
            tokio::select! {
                biased;
                drawn = self.draw_at(all) => match drawn {
                    Err(TxnError::Retry { .. }) => unless_canceled(&self.options.cancel, offset).await?,
                    drawn => return drawn,
                },
                () = &mut offset => {}
            }
        }
        self.draw_at(|_| vec![(self.captain, Vec::new())]).await
    }

    /// A timestamp above the clocks of those who have some keys, which are not none.
    pub(crate) async fn draw_over_keys(&self, keys: &[Bytes]) -> Result<Timestamp, TxnError> {
        self.draw_at(|known| {
            let captain_of = |key: &Bytes| known.find(key).expect("they have all keys").captain();
            with_keys(known, keys.iter().map(captain_of).collect::<BTreeSet<_>>())
        })
        .await
    }

    /// The greatest of the timestamps that some leaseholders draw, who are `chosen` by what is known of ranges.
    async fn draw_at(&self, chosen: impl Fn(&Ranges) -> Vec<Drawer>) -> Result<Timestamp, TxnError> {
        let (db, cancel, expected) = (&self.db, &self.options.cancel, self.expected);
        loop {
            let known = db.store().known();
            let draws = chosen(&known).into_iter().map(|(captain, keys)| async move {
                let expected = expected.map(|planned| db.expected_at(captain, planned));
                db.crew(captain).draw(db.node, keys, expected, cancel).await
            });
            let drawn: Result<Vec<Timestamp>, TxnError> = join_all(draws).await.into_iter().collect();
            if matches!(drawn, Err(TxnError::Retry { .. })) && !Arc::ptr_eq(&known, &db.store().known()) {
                continue;
            }
            // Rows may have been shown, and mostly it is only a new tenure, or one that was not met before.
            let is_stale = matches!(drawn, Err(TxnError::Stale));
            if !is_stale || Some(unless_canceled(cancel, db.ask_watch()).await??) != expected {
                return Ok(drawn?.into_iter().max().expect("there is a crew"));
            }
        }
    }

    /// Moves a snapshot to `upto`, if nothing that was read anywhere has changed up to there.
    pub(crate) async fn refresh_sides(&mut self, upto: Timestamp) -> Result<(), TxnError> {
        let after = self.read_ts;
        let (asking, sides) = self.sides();
        let reads: Vec<_> =
            sides.into_iter().map(|side| (side.participant, [side.earlier_reads, side.reads])).collect();
        refresh_all(&asking, reads, (after, upto)).await?;
        self.read_ts = upto;
        Ok(())
    }
}

/// Has participants refresh what was read at each. All at once: a snapshot moves for each further crew that is read at.
async fn refresh_all<const N: usize>(
    asking: &Asking<'_>,
    all: Vec<(&mut Participant, [&mut ReadSet; N])>,
    span: (Timestamp, Timestamp),
) -> Result<(), TxnError> {
    let mut refreshes = Vec::new();
    for (participant, reads) in all {
        if reads.iter().any(|reads| !reads.is_empty()) {
            refreshes.push(participant.refresh(asking, reads, span));
        }
    }
    join_all(refreshes).await.into_iter().collect()
}

/// The captain of a crew whose leaseholder is to draw a timestamp, and spans that this one must have for it.
type Drawer = (RangeId, Vec<(Bytes, Bytes)>);

/// Captains and their keys by the same knowledge: else those of a crew that has just ended are asked of nobody.
fn with_keys(known: &Ranges, captains: impl IntoIterator<Item = RangeId>) -> Vec<Drawer> {
    captains.into_iter().map(|captain| (captain, known.of_crew(captain))).collect()
}
