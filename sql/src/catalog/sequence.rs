//! Sequences: `nextval` outside transactions, as in PostgreSQL. The stored state runs ahead of
//! what was handed out by a block, which a crash skips.
//!
//! A state goes by [`SequenceDesc::state`]. ALTER SEQUENCE and RESTART make a new one and mark the old
//! as [`MOVED`] with their transaction: who wants values meanwhile waits for its end, and goes to where
//! the sequence is then.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use cairn_txn::{Db, Txn, TxnError, TxnOptions};
use parking_lot::Mutex;

use super::counter::update_key;
use super::store::system_key;
use super::{Oid, SequenceDesc, TableDesc};
use crate::storage::ids;
use crate::types::TypeKind;
use crate::{Result, SqlError, SqlState};

/// How many values are taken at a time, as many as PostgreSQL logs ahead.
const BLOCK: u64 = 32;

/// How many at most where sessions wait for one another: none of them gets on during the commit that takes a block.
const LARGEST_BLOCK: u64 = 1024;

/// Stored in place of a state that a sequence has left.
const MOVED: &[u8] = &[2];

/// The states in use on this node.
#[derive(Default)]
pub struct Sequences {
    in_use: Mutex<BTreeMap<Oid, AtHand>>,
    /// What [`Sequences::look_up`] found last of those not in use.
    stored: Mutex<BTreeMap<Oid, SequenceState>>,
}

/// What this node has of a sequence.
#[derive(Default)]
struct AtHand {
    /// One takes values, or sets them, at a time.
    refill: Arc<tokio::sync::Mutex<()>>,
    /// Somebody has had to wait for that since the last block was asked for.
    was_awaited: bool,
    /// How many values that was for.
    block: u64,
    /// Values to hand out, in order. More than one block where the sequence cycles: what is left
    /// before its limit, and what follows behind.
    blocks: VecDeque<Block>,
    /// The value handed out last, or set.
    last: Option<i64>,
    /// A transaction is about to leave the state: until it ends nothing is at hand.
    leaving: Weak<Leaving>,
}

/// Held by a transaction that leaves a state for another.
#[derive(Debug)]
pub struct Leaving {
    state: Oid,
}

/// Values taken but not yet handed out: at least one.
#[derive(Clone, Copy)]
struct Block {
    next: i64,
    left: u64,
    increment: i64,
}

impl AtHand {
    fn count(&self) -> u64 {
        if self.leaving.strong_count() > 0 {
            return 0;
        }
        self.blocks.iter().map(|block| block.left).sum()
    }

    /// How many values to take next. What a crash skips stays a small part of all that there are.
    fn next_block(&mut self, sequence: &SequenceDesc) -> u64 {
        let all = sequence.max.abs_diff(sequence.min) / sequence.increment.unsigned_abs().max(1);
        let block = if std::mem::take(&mut self.was_awaited) { self.block * 4 } else { self.block / 2 };
        self.block = block.min(LARGEST_BLOCK).min(all / LARGEST_BLOCK).max(BLOCK);
        self.block
    }

    fn hand_out(&mut self) -> Option<i64> {
        if self.leaving.strong_count() > 0 {
            return None;
        }
        let block = self.blocks.front_mut()?;
        let value = block.next;
        block.next = block.next.wrapping_add(block.increment);
        block.left -= 1;
        if block.left == 0 {
            self.blocks.pop_front();
        }
        self.last = Some(value);
        Some(value)
    }
}

impl AtHand {
    /// Where the sequence stands, if nobody has taken values since this node did; `None`: where it is stored.
    fn stands_at(&self, stored: SequenceState, sequence: &SequenceDesc) -> Option<SequenceState> {
        let block = self.blocks.back()?;
        let end = block.next as i128 + block.increment as i128 * (block.left as i128 - 1);
        if end != stored.value as i128 {
            return None;
        }
        if self.last.is_none() && block.next == sequence.start {
            return Some(SequenceState { value: sequence.start, called: false });
        }
        Some(SequenceState { value: block.next.wrapping_sub(block.increment), called: true })
    }
}

/// Stored state: the last value handed out or taken, and whether it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SequenceState {
    value: i64,
    called: bool,
}

impl Sequences {
    /// The next value if one is at hand.
    pub fn try_next(&self, sequence: &SequenceDesc) -> Option<i64> {
        self.in_use.lock().get_mut(&sequence.state)?.hand_out()
    }

    fn refill(&self, state: Oid) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(&self.in_use.lock().entry(state).or_default().refill)
    }

    /// Sees to it that `n` values are at hand (fewer only at the sequence's limit); fails with
    /// 2200H when there is none. `options`: of the transaction that takes them.
    pub async fn reserve(&self, db: &Arc<Db>, options: &TxnOptions, table: &TableDesc, n: u64) -> Result<()> {
        let Some(sequence) = &table.sequence else {
            return Err(not_a_sequence(&table.name));
        };
        let at_hand = || self.in_use.lock().get(&sequence.state).map_or(0, AtHand::count);
        if at_hand() >= n {
            return Ok(());
        }
        let refill = self.refill(sequence.state);
        let _refill = match refill.try_lock() {
            Ok(turn) => turn,
            Err(_) => {
                self.in_use.lock().entry(sequence.state).or_default().was_awaited = true;
                refill.lock().await
            }
        };
        let key = state_key(sequence.state);
        loop {
            let have = at_hand();
            if have >= n {
                return Ok(());
            }
            let block = self.in_use.lock().entry(sequence.state).or_default().next_block(sequence);
            let want = (n - have).max(block);
            let taken = update_key(db, options, &key, &mut |stored| {
                let state = SequenceState::decode(stored, sequence)?;
                Ok(match state.take(sequence, want) {
                    Some((block, last)) => (last.encode(), Some(block)),
                    None => (state.encode(), None),
                })
            })
            .await?;
            let mut in_use = self.in_use.lock();
            let state = in_use.entry(sequence.state).or_default();
            // Whoever was leaving it had its key locked, and has taken that back, though the mark may still be there.
            state.leaving = Weak::new();
            match taken {
                Some(block) => state.blocks.push_back(block),
                None if state.count() == 0 => return Err(exhausted(&table.name, sequence)),
                None => return Ok(()),
            }
        }
    }

    /// A state takes effect: what `setval` made of a sequence, or where ALTER SEQUENCE has it start.
    pub async fn set(&self, db: &Arc<Db>, options: &TxnOptions, id: Oid, state: SequenceState) -> Result<()> {
        let refill = self.refill(id);
        let _refill = refill.lock().await;
        update_key(db, options, &state_key(id), &mut |stored| {
            check_moved(stored)?;
            Ok((state.encode(), ()))
        })
        .await?;
        let mut in_use = self.in_use.lock();
        let at_hand = in_use.entry(id).or_default();
        at_hand.blocks.clear();
        at_hand.last = state.called.then_some(state.value);
        Ok(())
    }

    /// Leaves a state for another one, with `txn`, which keeps what is returned; and returns where the sequence stands.
    pub async fn leave(
        &self,
        txn: &mut Txn,
        sequence: &SequenceDesc,
    ) -> Result<(SequenceState, Arc<Leaving>)> {
        let key = state_key(sequence.state);
        let stored = txn.get_for_update(&key).await?;
        let stored = SequenceState::decode(stored.as_deref(), sequence)?;
        txn.put(key, Bytes::from_static(MOVED)).await?;
        // From now on who wants a value waits for the transaction.
        let leaving = Arc::new(Leaving { state: sequence.state });
        let mut in_use = self.in_use.lock();
        let at_hand = in_use.entry(sequence.state).or_default();
        at_hand.leaving = Arc::downgrade(&leaving);
        Ok((at_hand.stands_at(stored, sequence).unwrap_or(stored), leaving))
    }

    /// A transaction that leaves a state is about to commit. The new one may go on with the values that are at hand, so statements
    /// that still run with the old one must not get them.
    pub fn give_up(&self, leaving: &Leaving) {
        self.in_use.lock().remove(&leaving.state);
    }

    /// Has a new sequence stand where another one does for `reader`.
    pub async fn copy(
        &self,
        (reader, from): (&mut Txn, &SequenceDesc),
        (writer, to): (&mut Txn, &SequenceDesc),
    ) -> Result<()> {
        let stored = reader.get(&state_key(from.state)).await?;
        let stored = SequenceState::decode(stored.as_deref(), from)?;
        let here = self.in_use.lock().get(&from.state).and_then(|at_hand| at_hand.stands_at(stored, from));
        writer.put(state_key(to.state), here.unwrap_or(stored).encode()).await?;
        Ok(())
    }

    /// Learns where sequences stand that this node does not use, for [`Sequences::last_value`].
    pub async fn look_up(&self, db: &Arc<Db>, tables: &[Arc<TableDesc>]) -> Result<()> {
        let mut txn = db.begin(TxnOptions::default());
        txn.begin_statement().await?;
        let mut found = BTreeMap::new();
        for sequence in tables.iter().filter_map(|table| table.sequence.as_ref()) {
            let stored = txn.get(&state_key(sequence.state)).await?;
            found.insert(sequence.state, SequenceState::decode(stored.as_deref(), sequence)?);
        }
        *self.stored.lock() = found;
        Ok(())
    }

    /// The value handed out last, as far as this node knows; where another node has taken some since, the last of those.
    pub fn last_value(&self, sequence: &SequenceDesc) -> Option<i64> {
        let stored = self.stored.lock().get(&sequence.state).copied();
        let in_use = self.in_use.lock();
        let at_hand = in_use.get(&sequence.state);
        let here = at_hand.and_then(|at_hand| at_hand.last);
        let Some(stored) = stored else { return here };
        if let Some(state) = at_hand.and_then(|at_hand| at_hand.stands_at(stored, sequence)) {
            return state.called.then_some(state.value);
        }
        let elsewhere = stored.called.then_some(stored.value);
        if sequence.increment > 0 { here.max(elsewhere) } else { here.into_iter().chain(elsewhere).min() }
    }

    /// Forgets what is at hand of a sequence that was dropped.
    pub fn forget(&self, sequence: &SequenceDesc) {
        self.in_use.lock().remove(&sequence.state);
    }
}

/// The default of a column that takes its values from a sequence, as it is stored.
pub fn nextval(sequence: Oid) -> String {
    format!("nextval('{sequence}'::regclass)")
}

fn state_key(state: Oid) -> Bytes {
    system_key(ids::SEQUENCES, state as u64)
}

fn check_moved(stored: Option<&[u8]>) -> Result<()> {
    if stored == Some(MOVED) { Err(TxnError::Stale.into()) } else { Ok(()) }
}

impl SequenceDesc {
    /// A sequence as CREATE SEQUENCE makes it, for a column of a type.
    pub fn new(ty: TypeKind, state: Oid, owned_by: Option<(Oid, i16)>) -> SequenceDesc {
        let max = limits(ty).1;
        SequenceDesc { start: 1, increment: 1, min: 1, max, cycle: false, ty, cache: 1, owned_by, state }
    }
}

/// Least and greatest value of a sequence's type.
pub fn limits(ty: TypeKind) -> (i64, i64) {
    match ty {
        TypeKind::Int2 => (i16::MIN.into(), i16::MAX.into()),
        TypeKind::Int4 => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN, i64::MAX),
    }
}

impl SequenceState {
    /// `value` is the next to be handed out.
    pub fn next_is(value: i64) -> SequenceState {
        SequenceState { value, called: false }
    }

    /// The value handed out last, or to be handed out.
    pub fn value(self) -> i64 {
        self.value
    }

    /// `setval`.
    pub fn set(table: &TableDesc, value: i64, called: bool) -> Result<SequenceState> {
        let Some(sequence) = &table.sequence else {
            return Err(not_a_sequence(&table.name));
        };
        if value < sequence.min || value > sequence.max {
            return Err(SqlError::new(
                SqlState::NUMERIC_OUT_OF_RANGE,
                format!(
                    "setval: value {value} is out of bounds for sequence \"{}\" ({}..{})",
                    table.name, sequence.min, sequence.max
                ),
            ));
        }
        Ok(SequenceState { value, called })
    }

    /// `nextval`, from here.
    pub fn next(&mut self, table: &TableDesc) -> Result<i64> {
        let Some(sequence) = &table.sequence else {
            return Err(not_a_sequence(&table.name));
        };
        let (block, state) = self.take(sequence, 1).ok_or_else(|| exhausted(&table.name, sequence))?;
        *self = state;
        Ok(block.next)
    }

    fn decode(stored: Option<&[u8]>, sequence: &SequenceDesc) -> Result<SequenceState> {
        check_moved(stored)?;
        match stored {
            None => Ok(SequenceState { value: sequence.start, called: false }),
            Some([a, b, c, d, e, f, g, h, called @ (0 | 1)]) => Ok(SequenceState {
                value: i64::from_le_bytes([*a, *b, *c, *d, *e, *f, *g, *h]),
                called: *called == 1,
            }),
            Some(_) => Err(SqlError::new(SqlState::DATA_CORRUPTED, "stored sequence is malformed")),
        }
    }

    fn encode(self) -> Bytes {
        let mut out = self.value.to_le_bytes().to_vec();
        out.push(self.called as u8);
        out.into()
    }

    /// Takes up to `n` values that lie within the limits.
    fn take(self, s: &SequenceDesc, n: u64) -> Option<(Block, SequenceState)> {
        let within = |v: i128| v >= s.min as i128 && v <= s.max as i128;
        let mut next =
            if self.called { self.value as i128 + s.increment as i128 } else { self.value as i128 };
        if !within(next) {
            if !s.cycle {
                return None;
            }
            next = if s.increment > 0 { s.min as i128 } else { s.max as i128 };
        }
        let room = match s.increment > 0 {
            true => (s.max as i128 - next) / s.increment as i128 + 1,
            false => (next - s.min as i128) / -(s.increment as i128) + 1,
        };
        let count = room.min(n as i128);
        let last = next + s.increment as i128 * (count - 1);
        let block = Block { next: next as i64, left: count as u64, increment: s.increment };
        Some((block, SequenceState { value: last as i64, called: true }))
    }
}

fn not_a_sequence(name: &str) -> SqlError {
    SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not a sequence"))
}

fn exhausted(name: &str, s: &SequenceDesc) -> SqlError {
    let (bound, value) = if s.increment > 0 { ("maximum", s.max) } else { ("minimum", s.min) };
    SqlError::new(
        SqlState(*b"2200H"),
        format!("nextval: reached {bound} value of sequence \"{name}\" ({value})"),
    )
}
