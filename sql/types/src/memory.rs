//! The node-wide memory budget.
//!
//! The binary's global allocator reports every allocation here, so the budget covers the whole Rust
//! heap and needs no bookkeeping in functions or operators. An allocation itself never fails. Once
//! the heap exceeds the budget, a statement that keeps allocating fails with 53200 at its next
//! interrupt check ([`crate::interrupt`]).
//!
//! Each session has its own thread, so per-thread counters identify the statements that keep
//! allocating. They count only while the heap exceeds the budget: threads free each other's
//! memory, so a total over a session's lifetime would drift.
//!
//! Logical replication cannot skip a committed change, so it must not fail because of the budget.
//! Its threads get a larger allowance ([`raise_allowance`], [`exempt`]), up to the *hard limit*
//! that protects the process. Beyond the budget, their large blocks are backed by temporary files
//! ([`may_use_file`]), and count against neither.
//!
//! A process that sets no budget, such as the simulator, never fails a check.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicUsize};

use crate::{Datum, Result, SqlError, SqlState, interrupt};

/// Bytes that a thread allocates or frees before it updates the shared total.
const FLUSH_BYTES: usize = 64 << 10;

/// Net bytes that a session may add while the heap exceeds the budget. This keeps small statements
/// running, among them an administrator's `pg_terminate_backend`.
pub(crate) const ALLOWANCE: usize = 1 << 20;

/// Bytes that a statement may allocate while the heap exceeds the budget, whatever it frees. A
/// statement that copies rows from other threads' buffers shows no net growth.
const GROSS_ALLOWANCE: usize = 32 << 20;

/// Size from which a block can be backed by a file.
pub const MIN_FILE_BLOCK_BYTES: usize = 4 << 20;

static HAS_FILE_SPACE: OnceLock<fn(usize, usize) -> bool> = OnceLock::new();
static BUDGET: AtomicUsize = AtomicUsize::new(usize::MAX);
static HARD_LIMIT: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Signed, because one thread may report a free before another reports the allocation.
static USED: AtomicIsize = AtomicIsize::new(0);

/// The result of [`exempt`]. It must be dropped on the same thread.
pub struct Exemption(());

/// One thread's counters, in bytes.
struct Counters {
    /// Not yet added to [`USED`].
    allocated: Cell<usize>,
    /// Not yet subtracted from [`USED`].
    freed: Cell<usize>,
    /// [`FLUSH_BYTES`] while [`FlushOnExit`] is registered, otherwise 0.
    flush_at: Cell<usize>,
    /// Everything that this thread has added to [`USED`].
    balance: Cell<isize>,
    /// Compared with [`ALLOWANCE`].
    excess: Cell<usize>,
    /// Compared with [`GROSS_ALLOWANCE`].
    gross_excess: Cell<usize>,
}

/// Separate from [`Counters`], because a thread-local with a destructor is slower to access.
struct FlushOnExit;

thread_local! {
    static COUNTERS: Counters = const {
        Counters {
            allocated: Cell::new(0),
            freed: Cell::new(0),
            flush_at: Cell::new(0),
            balance: Cell::new(0),
            excess: Cell::new(0),
            gross_excess: Cell::new(0),
        }
    };
    static RAISED_ALLOWANCE: Cell<usize> = const { Cell::new(0) };
    static IS_EXEMPT: Cell<bool> = const { Cell::new(false) };
    static FLUSH_ON_EXIT: FlushOnExit = const { FlushOnExit };
}

/// Sets the budget of this process, in bytes.
pub fn set_budget(bytes: usize) {
    BUDGET.store(bytes, Relaxed);
}

/// Sets the size of the heap, in bytes, up to which threads with a raised allowance may exceed the
/// budget.
pub fn set_hard_limit(bytes: usize) {
    HARD_LIMIT.store(bytes, Relaxed);
}

/// Lets the session on this thread grow by at least `bytes` while the heap is between the budget
/// and the hard limit. This lasts until the session ends.
pub fn raise_allowance(bytes: usize) {
    RAISED_ALLOWANCE.set(RAISED_ALLOWANCE.get().max(bytes));
}

/// Subjects this thread only to the hard limit, until the result is dropped. The caller must bound
/// its own memory, and run no code that users have defined. Calls do not nest.
#[must_use]
pub fn exempt() -> Exemption {
    IS_EXEMPT.set(true);
    Exemption(())
}

/// Declares that the allocator can back blocks with files. `has_space` takes the size of a new
/// block, and a limit on the size of all such blocks, in bytes. It must allocate no large block.
pub fn enable_file_blocks(has_space: fn(usize, usize) -> bool) {
    HAS_FILE_SPACE.get_or_init(|| has_space);
}

/// Returns whether a new block of this thread should be backed by a file. Safe to call from a
/// global allocator.
#[inline]
pub fn may_use_file(bytes: usize) -> bool {
    bytes >= MIN_FILE_BLOCK_BYTES && has_room_only_in_file(bytes)
}

/// Is not inlined, because every allocation would have to save the registers that it needs.
#[cold]
#[inline(never)]
fn has_room_only_in_file(bytes: usize) -> bool {
    used().saturating_add(bytes) > budget() && {
        let limit = if IS_EXEMPT.get() { usize::MAX } else { RAISED_ALLOWANCE.get() };
        HAS_FILE_SPACE.get().is_some_and(|has_space| has_space(bytes, limit))
    }
}

/// Fails with 53200 if a decoder on this node could not hold values of this size in its heap.
pub fn check_decodable(bytes: usize) -> Result<()> {
    let limit = HARD_LIMIT.load(Relaxed).saturating_sub(budget()).max(budget());
    if bytes <= limit {
        return Ok(());
    }
    let (needed, limit) = (bytes.div_ceil(1 << 20), limit >> 20);
    Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
        .detail(format!("Logical replication needs {needed} MiB for the row, but has {limit} MiB.")))
}

/// Returns the budget in bytes, or `usize::MAX` if there is none.
pub fn budget() -> usize {
    BUDGET.load(Relaxed)
}

/// Returns the size of the heap in bytes, accurate to 64 KiB per thread, less the estimated size
/// of the storage engine's caches.
pub fn used() -> usize {
    USED.load(Relaxed).max(0).cast_unsigned().saturating_sub(cairn_kv::engine::cached_heap_bytes())
}

/// Counts an allocation. Safe to call from a global allocator.
#[inline]
pub fn record_allocation(bytes: usize) {
    COUNTERS.with(|counters| counters.add(&counters.allocated, bytes));
}

/// Counts a deallocation. Safe to call from a global allocator.
#[inline]
pub fn record_free(bytes: usize) {
    COUNTERS.with(|counters| counters.add(&counters.freed, bytes));
}

/// Renews the per-statement allowance of the session on this thread.
pub fn begin_statement() {
    COUNTERS.with(|counters| counters.gross_excess.set(0));
}

/// Returns the bytes allocated minus the bytes freed by this thread. The difference between two
/// readings is the memory retained by the synchronous code in between.
pub fn thread_balance() -> isize {
    COUNTERS.with(|c| c.balance.get() + c.allocated.get().cast_signed() - c.freed.get().cast_signed())
}

/// Fails with 53200 if `additional` more bytes would exceed both the budget and this thread's
/// allowance.
pub fn check(additional: usize) -> Result<()> {
    let additional = if may_use_file(additional) { 0 } else { additional };
    let (needed, budget) = (used().saturating_add(additional), budget());
    let is_allowed = |counters: &Counters| {
        let excess = counters.excess.get().saturating_add(additional);
        excess <= ALLOWANCE && counters.gross_excess.get() <= GROSS_ALLOWANCE
            || (IS_EXEMPT.get() || excess < RAISED_ALLOWANCE.get()) && needed <= HARD_LIMIT.load(Relaxed)
    };
    if needed <= budget || COUNTERS.with(is_allowed) {
        return Ok(());
    }
    let (needed, budget) = (needed.div_ceil(1 << 20), budget >> 20);
    Err(SqlError::new(SqlState::OUT_OF_MEMORY, "out of memory")
        .detail(format!("The node needs at least {needed} MiB, but its SQL memory budget is {budget} MiB."))
        .hint("Process less data at a time, lower work_mem, or raise --max-sql-memory."))
}

/// Fails with 53200 unless there is room for a copy of `bytes`. Small copies always pass.
#[inline]
pub fn check_copy(bytes: usize) -> Result<()> {
    if bytes > ALLOWANCE { check(bytes) } else { Ok(()) }
}

/// Like [`check_copy`], for a row whose columns may all share one large value.
pub fn check_row_copy(row: &[Datum]) -> Result<()> {
    check_copy(row.iter().map(Datum::heap_size).sum())
}

impl Counters {
    #[inline]
    fn add(&self, counter: &Cell<usize>, bytes: usize) {
        counter.set(counter.get().wrapping_add(bytes));
        if counter.get() > self.flush_at.get() {
            self.flush();
        }
    }

    /// Runs inside the allocator, so it must not panic.
    #[cold]
    fn flush(&self) {
        let allocated = self.allocated.take();
        let net = allocated.wrapping_sub(self.freed.take()).cast_signed();
        self.balance.set(self.balance.get().wrapping_add(net));
        USED.fetch_add(net, Relaxed);
        if used() > budget() {
            self.excess.set(self.excess.get().saturating_add_signed(net));
            self.gross_excess.set(self.gross_excess.get().saturating_add(allocated));
            interrupt::request_check();
        } else {
            self.excess.set(0);
            self.gross_excess.set(0);
        }
        self.flush_at.set(FLUSH_BYTES);
        // The first access registers the destructor. Access fails once the thread is exiting.
        if FLUSH_ON_EXIT.try_with(|_| ()).is_err() {
            self.flush_at.set(0);
        }
    }
}

impl Drop for Exemption {
    fn drop(&mut self) {
        IS_EXEMPT.set(false);
    }
}

impl Drop for FlushOnExit {
    fn drop(&mut self) {
        COUNTERS.with(|counters| {
            counters.flush();
            counters.flush_at.set(0);
        });
    }
}
