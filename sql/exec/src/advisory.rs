//! The keys of advisory locks, and the locks that a shipped statement takes in its transaction. All
//! others belong to the session.

use std::sync::atomic::Ordering;

use cairn_kv::boxed;
use cairn_sql_catalog::rowenc::ADVISORY_LOCK;
use cairn_sql_expr::func::AsyncOp;
use cairn_sql_types::{Datum, Result};
use cairn_txn::{LockStrength, Txn};

/// Lock table key of an advisory lock. One `int8` and two `int4` arguments form separate key
/// spaces.
pub type AdvisoryKey = [u8; 10];

/// Builds the lock key from the arguments of an advisory lock function.
pub fn encode_key(args: &[Datum]) -> AdvisoryKey {
    let mut key = [0; 10];
    key[0] = ADVISORY_LOCK;
    key[1] = args.len() as u8;
    match args {
        [Datum::Int4(class), Datum::Int4(object)] => {
            key[2..6].copy_from_slice(&class.to_be_bytes());
            key[6..].copy_from_slice(&object.to_be_bytes());
        }
        [number] => key[2..].copy_from_slice(&number.as_i64().unwrap_or_default().to_be_bytes()),
        _ => unreachable!("the functions take one int8 or two int4"),
    }
    key
}

pub fn strength(shared: bool) -> LockStrength {
    if shared { LockStrength::Share } else { LockStrength::Exclusive }
}

/// Executes a transaction-level lock function in a worker that may do so. Returns `None` for any
/// other call.
#[boxed]
pub(crate) async fn lock_in_worker(txn: &mut Txn, op: AsyncOp, args: &[Datum]) -> Result<Option<Datum>> {
    let attempt =
        txn.options.attempt.as_ref().filter(|attempt| attempt.takes_advisory_locks.load(Ordering::Relaxed));
    let (Some(attempt), AsyncOp::Lock { transaction_level: true, shared, nowait }) = (attempt, op) else {
        return Ok(None);
    };
    attempt.has_advisory_locks.store(true, Ordering::Relaxed);
    let (key, strength) = (encode_key(args), strength(shared));
    if nowait {
        return Ok(Some(Datum::Bool(txn.try_lock(&key, strength).await?)));
    }
    if !cairn_txn::injected!(txn.db.faults(), skip_shipped_advisory_lock)
        && !txn.try_lock(&key, strength).await?
    {
        txn.options.attempt.iter().for_each(|attempt| attempt.end_random_declines());
        txn.lock(&key, strength).await?;
    }
    Ok(Some(Datum::text("")))
}
