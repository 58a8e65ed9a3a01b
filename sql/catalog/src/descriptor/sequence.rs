//! The states of sequences, which change outside transactions as in PostgreSQL. The counters are at
//! the leaseholder ([`cairn_txn::sequence`]); `session/sequences.rs` supplies `nextval`.
//!
//! A state is identified by [`SequenceDesc::state_id`]. ALTER SEQUENCE and RESTART create a new one
//! and lock the old one, which their commit marks as [`MOVED`]. Sessions that need values meanwhile
//! wait for that transaction, and replan if it commits.
//!
//! The mark is not written earlier because it could become an intent, which a rollback to a
//! savepoint leaves in place. The session's own `nextval` would then wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_expr::func::{BuiltinRoutine, lookup_function};
use cairn_sql_types::{Oid, Result, SqlError, SqlState, StoredDefinition, TypeKind};
use cairn_txn::sequence::{Block, MOVED, Operation, Sequence};
use cairn_txn::{Db, Isolation, LockStrength, Locking, OnNewer, Read, Txn, TxnOptions};

use crate::counter::retry_after;
use crate::rowenc::bucket::{BUCKET_BYTES, with_first_byte};
use crate::rowenc::{DATA, ids};
use crate::store::system_key;
use crate::tree::{Call, Constant, Definition, Expr, Form, Function};
use crate::{ObjectHeader, SequenceDesc};

pub use cairn_txn::sequence::SequenceState;

/// Maximum number of sequences whose positions are read in one request.
const READ_BATCH: usize = 4096;

/// Executes `Take` or `LogAhead`, waiting under `options` for a transaction that alters the
/// sequence. Returns the values and the timestamp at which they were logged.
pub async fn allocate(
    db: &Arc<Db>,
    options: &TxnOptions,
    sequence: &Sequence,
    operation: Operation,
) -> Result<(Block, u64)> {
    if let (Some(store), Operation::Take(count)) = (&options.temporary, operation)
        && let Some(block) = store.take_values(sequence.id as Oid, count)
    {
        return Ok((block, 0));
    }
    loop {
        let response = db.sequence(sequence, operation, &options.cancel).await?;
        if let Some(block) = response.block {
            return Ok((block, response.logged_at));
        }
        db.wait_for_sequence(sequence, options).await?;
    }
}

/// Locks a state that `txn` replaces, and returns the sequence's position. No values are handed out
/// until `txn` ends or [revokes](Txn::revoke_locks) the lock. To commit the replacement, pass the
/// key to [`mark_moved`].
pub async fn suspend(db: &Db, txn: &mut Txn, sequence: &Sequence) -> Result<SequenceState> {
    // The state is not transactional. Even this statement can have set it after its snapshot.
    let is_serializable = txn.options.isolation == Isolation::Serializable;
    let on_newer = if is_serializable { OnNewer::Advance } else { OnNewer::Return };
    let lock = Locking { on_newer, ..Locking::from(LockStrength::Exclusive) };
    txn.locks.set_revocable(sequence.key.clone());
    // Unlike a row lock, this one does not become an intent when the transaction grows.
    txn.lock(&sequence.key, LockStrength::Exclusive).await?;
    let stored = sequence.decode(txn.get_locked(&sequence.key, lock).await?.value.as_deref())?;
    let response = db.sequence(sequence, Operation::Suspend(()), &txn.options.cancel).await?;
    Ok(response.block.map_or(stored, |block| block.position))
}

/// Writes [`MOVED`] to the keys of [suspended](suspend) states. `txn` must be about to commit.
pub async fn mark_moved(txn: &mut Txn, keys: &[Bytes]) -> Result<()> {
    for key in keys {
        // The transaction may have become READ ONLY after it made the change.
        txn.options.read_only = false;
        txn.put(key.clone(), Bytes::from_static(MOVED)).await?;
    }
    Ok(())
}

/// Sets a sequence's position for all nodes, in a transaction of its own with `options`. Returns
/// the commit timestamp.
#[boxed]
pub async fn set_position(
    db: &Arc<Db>,
    options: &TxnOptions,
    sequence: &Sequence,
    position: SequenceState,
) -> Result<u64> {
    if let Some(store) = &options.temporary
        && store.with_counter(sequence.id as Oid, |_, own| *own = position).is_some()
    {
        return Ok(0);
    }
    let mut attempt = 0;
    loop {
        let mut txn = db.begin(options.clone());
        let outcome = async {
            txn.begin_statement().await?;
            sequence.decode(txn.get_for_update(&sequence.key).await?.as_deref())?;
            db.sequence(sequence, Operation::Discard(()), &options.cancel).await?;
            txn.put(sequence.key.clone(), position.encode()).await?;
            txn.commit().await
        }
        .await;
        txn.rollback().await;
        match outcome {
            Ok(ts) => return Ok(ts.0),
            Err(error) => retry_after(db, error.into(), &mut attempt).await?,
        }
    }
}

/// Positions a new sequence after every value of another one that `reader`'s snapshot can contain.
pub async fn copy_position(
    db: &Db,
    (reader, from): (&mut Txn, &SequenceDesc),
    (writer, to): (&mut Txn, &SequenceDesc),
) -> Result<()> {
    let position = snapshot_position(db, reader, from).await?;
    Ok(writer.put(to.counter().key, position.encode()).await?)
}

/// Returns a position after every value of a sequence that `reader`'s snapshot can contain.
pub async fn snapshot_position(db: &Db, reader: &mut Txn, from: &SequenceDesc) -> Result<SequenceState> {
    let from = from.counter();
    let stored = from.decode(reader.get(&from.key).await?.as_deref())?;
    let response = db.sequence(&from, Operation::Read(()), &reader.options.cancel).await?;
    // The exact position avoids a gap, but only applies if the snapshot has the counter's last
    // write.
    let is_in_snapshot = response.logged_at <= reader.read_ts().await?.0;
    let exact = response.block.filter(|_| is_in_snapshot).map(|block| block.position);
    Ok(exact.unwrap_or(stored))
}

/// Returns the current positions of `sequences`, by [`SequenceDesc::state_id`].
pub async fn read_positions(
    db: &Arc<Db>,
    options: &TxnOptions,
    sequences: &[Sequence],
) -> Result<BTreeMap<Oid, SequenceState>> {
    let mut txn = db.begin(options.clone());
    txn.begin_statement().await?;
    let temporary = |sequence: &Sequence| {
        options
            .temporary
            .as_ref()?
            .with_counter(sequence.id as Oid, |_, position| (sequence.id as Oid, *position))
    };
    let mut positions: BTreeMap<Oid, SequenceState> = sequences.iter().filter_map(temporary).collect();
    let mut sequences = sequences.to_vec();
    sequences.retain(|sequence| !positions.contains_key(&(sequence.id as Oid)));
    for sequences in sequences.chunks(READ_BATCH) {
        let requests: Vec<_> =
            sequences.iter().map(|sequence| sequence.request(Operation::Read(()))).collect();
        let keys: Vec<Bytes> = sequences.iter().map(|sequence| sequence.key.clone()).collect();
        let mut stored = Vec::with_capacity(keys.len());
        txn.get_many(&keys, Read::PLAIN, &mut |index, value| {
            stored.push(sequences[index].decode(value));
            true
        })
        .await?;
        let responses = db.sequence_batch(&requests, &options.cancel).await?;
        for ((sequence, stored), response) in sequences.iter().zip(stored).zip(responses) {
            positions.insert(sequence.id as Oid, response.block.map_or(stored?, |block| block.position));
        }
    }
    Ok(positions)
}

/// Returns the stored form of a column default that calls `nextval` on the sequence.
pub fn nextval(sequence: Oid) -> StoredDefinition {
    let function = lookup_function("nextval").iter().find(|function| function.args == [TypeKind::Regclass]);
    let call =
        Call::new(Function::BuiltIn(BuiltinRoutine::Scalar(function.expect("nextval is built in")).oid()));
    let argument = Expr::leaf(Form::Const(Constant::Text(sequence.to_string())), TypeKind::Regclass);
    Definition::of_expr(Expr::new(Form::Call(call), vec![argument], TypeKind::Int8)).encode()
}

impl ObjectHeader {
    /// Builds the 42809 error for a relation that is used as a sequence but is none.
    pub fn not_a_sequence(&self) -> SqlError {
        let message = format!("cannot open relation \"{}\"", self.name);
        SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
            .detail(format!("This operation is not supported for {}s.", self.kind.noun()))
    }
}

impl SequenceDesc {
    /// Returns the definition of its counter.
    pub fn counter(&self) -> Sequence {
        let SequenceDesc { start, increment, min, max, cycle, .. } = *self;
        let id = u64::from(self.state_id);
        let key = self.placed_key().unwrap_or_else(|| system_key(ids::SEQUENCES, id));
        Sequence { id, key, start, increment, min, max, cycle, is_cached: self.cache > 1 }
    }

    /// Returns whether the counter is stored apart from the system tables, and so in any shard.
    pub fn is_placed(&self) -> bool {
        self.key_byte != DATA
    }

    /// Returns the key of the counter if it [is placed](SequenceDesc::is_placed).
    #[inline]
    pub fn placed_key(&self) -> Option<Bytes> {
        self.is_placed()
            .then(|| with_first_byte(&system_key(ids::SEQUENCES, self.state_id.into()), self.key_byte))
    }

    /// Returns the [`SequenceDesc::key_byte`] for a schema with this bucket.
    pub fn key_byte_in(bucket: Option<u8>) -> u8 {
        bucket.map_or(DATA, |bucket| BUCKET_BYTES.start + bucket)
    }

    /// Creates a sequence of type `ty` with the defaults of CREATE SEQUENCE.
    pub fn new(ty: TypeKind, state_id: Oid, owned_by: Option<(Oid, i16)>) -> SequenceDesc {
        let max = limits(ty).1;
        SequenceDesc {
            start: 1,
            increment: 1,
            min: 1,
            max,
            cycle: false,
            ty,
            cache: 1,
            owned_by,
            state_id,
            key_byte: DATA,
        }
    }
}

/// Returns the minimum and maximum value of a sequence's data type.
pub fn limits(ty: TypeKind) -> (i64, i64) {
    match ty {
        TypeKind::Int2 => (i16::MIN.into(), i16::MAX.into()),
        TypeKind::Int4 => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN, i64::MAX),
    }
}

/// Returns error 2200H, for a sequence that has reached its limit.
pub fn exhausted(name: &str, s: &SequenceDesc) -> SqlError {
    let (bound, value) = if s.increment > 0 { ("maximum", s.max) } else { ("minimum", s.min) };
    SqlError::new(
        SqlState(*b"2200H"),
        format!("nextval: reached {bound} value of sequence \"{name}\" ({value})"),
    )
}
