//! Block allocation of OIDs and hidden row ids.
//!
//! A node reserves a block of numbers in a small, separate transaction and then hands them out from
//! memory. User transactions therefore neither conflict on the counter's key nor wait for each
//! other's commits. A crash loses the unused rest of the block.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::{Db, Locking, Txn, TxnOptions};
use parking_lot::Mutex;

use crate::rowenc::ids;
use crate::store::system_key;

/// Performs a read-modify-write of one key in a separate transaction, and retries after conflicts.
///
/// `change` receives the current value and returns the new value and a result. It may be called
/// more than once.
#[allow(clippy::type_complexity)] // a name for a type used once would hide it
pub async fn update_key<T: Send>(
    db: &Arc<Db>,
    options: &TxnOptions,
    key: &Bytes,
    change: &mut (dyn FnMut(Option<&[u8]>) -> Result<(Bytes, T)> + Send),
) -> Result<T> {
    let mut attempt = 0;
    loop {
        let mut txn = db.begin(options.clone());
        let outcome = async {
            txn.begin_statement().await?;
            let value = txn.get_for_update(key).await?;
            let (new, result) = change(value.as_deref())?;
            txn.put(key.clone(), new).await?;
            txn.commit().await?;
            Ok::<T, SqlError>(result)
        }
        .await;
        txn.rollback().await;
        match outcome {
            Err(error) => retry_after(db, error, &mut attempt).await?,
            done => return done,
        }
    }
}

/// Backs off before another attempt at a small transaction, or returns `error` if that cannot help.
pub(crate) async fn retry_after(db: &Db, error: SqlError, attempt: &mut u64) -> Result<()> {
    const MAX_ATTEMPTS: u64 = 30;
    // If the catalog is stale, the caller has another key to update.
    if !error.fields().retryable || error.fields().stale || *attempt == MAX_ATTEMPTS {
        return Err(error);
    }
    *attempt += 1;
    db.store().env().runtime.sleep(Duration::from_millis(*attempt)).await;
    Ok(())
}

/// A persistent counter whose numbers are reserved in blocks.
pub struct Counter {
    key: Bytes,
    first: u64,
    block: u64,
    /// The reserved numbers that are still unused, as a half-open range.
    range: Mutex<(u64, u64)>,
    refill: tokio::sync::Mutex<()>,
    allocated_at: AtomicU64,
    /// A reserved block that starts below this number must not be used.
    floor: AtomicU64,
}

impl Counter {
    /// Creates a counter that is stored at `key`, starts at `first` and reserves `block` numbers at
    /// a time.
    pub fn new(key: Bytes, first: u64, block: u64) -> Counter {
        Counter {
            key,
            first,
            block,
            range: Mutex::new((0, 0)),
            refill: tokio::sync::Mutex::new(()),
            allocated_at: AtomicU64::new(0),
            floor: AtomicU64::new(0),
        }
    }

    /// Returns a timestamp at which the stored number covers all numbers taken on this node.
    pub fn allocated_at(&self) -> Timestamp {
        Timestamp(self.allocated_at.load(Ordering::SeqCst))
    }

    /// Stops handing out numbers below `floor`. The stored counter must have reached it.
    pub fn raise_floor(&self, floor: u64) {
        self.floor.fetch_max(floor, Ordering::SeqCst);
    }

    /// Takes `n` consecutive numbers from the reserved block and returns the first. Returns `None`
    /// if too few remain.
    pub fn try_take(&self, n: u64) -> Option<u64> {
        let mut range = self.range.lock();
        (range.1 - range.0 >= n && range.0 >= self.floor.load(Ordering::SeqCst)).then(|| {
            range.0 += n;
            range.0 - n
        })
    }

    /// Takes `n` consecutive numbers and returns the first. Reserves a new block if necessary.
    pub async fn take(&self, db: &Arc<Db>, n: u64) -> Result<u64> {
        loop {
            if let Some(first) = self.try_take(n) {
                return Ok(first);
            }
            let _refill = self.refill.lock().await;
            if let Some(first) = self.try_take(n) {
                return Ok(first);
            }
            let count = self.block.max(n);
            let (from, to) = update_key(db, &TxnOptions::default(), &self.key, &mut |value| {
                let next = value.map_or(Ok(self.first), decode)?;
                let end = next + count;
                Ok((Bytes::copy_from_slice(&end.to_le_bytes()), (next, end)))
            })
            .await?;
            // This node's clock is now at or after the commit timestamp.
            self.allocated_at.store(db.store().hlc().last().0, Ordering::SeqCst);
            *self.range.lock() = (from, to);
        }
    }
}

/// Reads one of the [`counters`]. Returns 0 if it has never been written.
pub async fn read(txn: &mut Txn, counter: u64) -> Result<u64> {
    txn.get(&system_key(ids::COUNTERS, counter)).await?.as_deref().map_or(Ok(0), decode)
}

/// Locks one of the [`counters`], raises it to at least `floor`, and then adds `count`. Returns
/// its previous value, or 0 if it had none.
pub async fn advance(txn: &mut Txn, counter: u64, floor: u64, count: u64) -> Result<u64> {
    let key = system_key(ids::COUNTERS, counter);
    let previous = txn.get_locked(&key, Locking::UPSERT).await?.value.as_deref().map_or(Ok(0), decode)?;
    txn.put(key, Bytes::copy_from_slice(&(previous.max(floor) + count).to_le_bytes())).await?;
    Ok(previous)
}

/// Decodes the stored value of one of the [`counters`].
pub fn decode(stored: &[u8]) -> Result<u64> {
    let malformed = |_| SqlError::new(SqlState::DATA_CORRUPTED, "stored counter is malformed");
    stored.try_into().map(u64::from_le_bytes).map_err(malformed)
}

/// Keys in the system table of counters.
pub mod counters {
    pub const FORMAT: u64 = 0;
    pub const OIDS: u64 = 1;
    pub const ROW_IDS: u64 = 2;
    pub const SECRET: u64 = 3;
    /// Restored tables may contain any row id below this one.
    pub const ROW_ID_FLOOR: u64 = 20;
    /// The number of jobs and replication slots ever created.
    pub const JOBS: u64 = 21;
    /// The number of schedules ever created.
    pub const SCHEDULES: u64 = 22;
    /// The time of the latest successful backup, in microseconds since the Unix epoch.
    pub const LAST_BACKUP: u64 = 23;
}

/// Returns the key of the catalog's format version, which the first node to open a store writes.
pub fn format_key() -> Bytes {
    system_key(ids::COUNTERS, counters::FORMAT)
}
