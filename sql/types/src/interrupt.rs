//! Interrupts synchronous computation on cancellation, timeout or memory exhaustion.
//!
//! This is the counterpart of PostgreSQL's `CHECK_FOR_INTERRUPTS`. Code whose time or memory grows
//! with its input calls [`checkpoint`] in its loops, and [`reserve`] before a single allocation
//! that can be much larger than its input. Neither takes a context or returns a `Result`, so both
//! work in comparators, iterators and `Display` implementations: they unwind to the outermost
//! [`catch`], which returns the error. Outside of `catch` they do nothing.
//!
//! `catch` takes a synchronous closure, so an interrupt never unwinds through a future or through
//! the transaction layer. Asynchronous code calls [`check`]. Code that runs inside `catch` must
//!
//! - restore state that outlives the statement in a destructor, and
//! - reach no checkpoint while it initializes a `LazyLock`, which unwinding would poison.
//!
//! A checkpoint only compares a global epoch with the last one that its thread has seen, as in
//! Wasmtime's epoch interruption. The server advances the epoch every [`TICK`], and the allocator
//! does so while the heap exceeds its budget. The simulator does neither and stays deterministic.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::{Result, SqlError, SqlState, memory};

/// How often the server calls [`request_check`].
pub const TICK: Duration = Duration::from_millis(50);

/// Returns the error with which the work on a thread must stop, if any. Must reach no checkpoint.
pub type Source = Box<dyn FnMut() -> Result<()>>;

/// A cancellation check that the caller passes to a long computation, such as a regular expression
/// search. Unlike [`checkpoint`], it also works outside of [`catch`].
pub trait CancelCheck {
    /// Fails if the computation must stop.
    fn check_cancel(&self) -> Result<()>;
}

/// Has a cache line to itself, because every checkpoint reads it.
#[repr(align(128))]
struct Epoch(AtomicU64);

static EPOCH: Epoch = Epoch(AtomicU64::new(0));

thread_local! {
    static SEEN_EPOCH: Cell<u64> = const { Cell::new(0) };
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    /// Number of polls that still ignore cancellation; see [`postpone_cancel`].
    static POSTPONED_POLLS: Cell<u32> = const { Cell::new(0) };
    static SOURCE: RefCell<Option<Source>> = const { RefCell::new(None) };
}

/// The unwinding payload.
struct Interrupt(SqlError);

/// Makes every thread poll its source and the memory budget at its next checkpoint.
pub fn request_check() {
    EPOCH.0.fetch_add(1, Relaxed);
}

/// Sets the source of this thread, which must serve a single session.
pub fn set_source(source: Source) {
    SOURCE.set(Some(source));
}

/// Runs `work` and returns the error of an interrupt inside it. Panics pass through.
///
/// Only the outermost call catches. Code that ignores the errors of nested evaluation, such as
/// constant folding, therefore cannot mistake an interrupt for a property of the expression.
#[inline]
pub fn catch<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_nested = IS_CATCHING.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(is_nested);
    outcome.unwrap_or_else(|payload| Err(error_of(payload, is_nested)))
}

#[cold]
fn error_of(payload: Box<dyn std::any::Any + Send>, is_nested: bool) -> SqlError {
    if is_nested {
        resume_unwind(payload);
    }
    payload.downcast::<Interrupt>().unwrap_or_else(|panic| resume_unwind(panic)).0
}

/// Like [`catch`], for part of a statement that runs on a shared thread. Turns a panic into XX000,
/// because a panic in a background task would stop the node.
pub fn catch_on_worker<T>(source: Source, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let previous = SOURCE.replace(Some(source));
    let outcome = catch_unwind(AssertUnwindSafe(|| catch(work)));
    SOURCE.set(previous);
    outcome.unwrap_or_else(|_| Err(worker_panicked()))
}

/// Returns the error for a panic outside the thread of a session. The log has its cause.
pub fn worker_panicked() -> SqlError {
    SqlError::new(SqlState::INTERNAL, "internal error in a background worker")
}

/// Fails if the statement must stop.
#[inline]
pub fn check() -> Result<()> {
    if is_due() { poll(0) } else { Ok(()) }
}

/// Like [`check`], but asks the source even if it has done so since the last tick.
pub fn check_now() -> Result<()> {
    poll(0)
}

/// Unwinds to [`catch`] if the statement must stop.
#[inline]
pub fn checkpoint() {
    if is_due() {
        poll_and_unwind(0);
    }
}

/// A [`checkpoint`] that also stops the statement if `bytes` more would exceed the memory budget.
#[inline]
pub fn reserve(bytes: usize) {
    if bytes > memory::ALLOWANCE || is_due() {
        poll_and_unwind(bytes);
    }
}

/// Unwinds to [`catch`] with an error that the caller cannot return, as in a comparator. Returns
/// normally outside of `catch`.
#[cold]
pub(crate) fn raise(error: impl FnOnce() -> SqlError) {
    if IS_CATCHING.get() && !std::thread::panicking() {
        resume_unwind(Box::new(Interrupt(error())));
    }
}

/// Gives a PL/pgSQL handler for `query_canceled` a few ticks to run before it is canceled in turn.
pub fn postpone_cancel() {
    POSTPONED_POLLS.set(4);
}

/// Splits the input of a library routine that cannot be interrupted, with a checkpoint before each
/// chunk.
pub fn chunks(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(1 << 20).interruptible()
}

/// Adds checkpoints to iterators.
pub trait Interruptible: Iterator + Sized {
    /// Passes a [`checkpoint`] before each item.
    #[inline]
    fn interruptible(self) -> impl Iterator<Item = Self::Item> {
        self.inspect(|_| checkpoint())
    }
}

impl<I: Iterator> Interruptible for I {}

#[inline]
fn is_due() -> bool {
    EPOCH.0.load(Relaxed) != SEEN_EPOCH.get()
}

#[cold]
fn poll(additional: usize) -> Result<()> {
    SEEN_EPOCH.set(EPOCH.0.load(Relaxed));
    let is_postponed = POSTPONED_POLLS.replace(POSTPONED_POLLS.get().saturating_sub(1)) > 0;
    match SOURCE.with_borrow_mut(|source| source.as_mut().map_or(Ok(()), |source| source())) {
        Err(error) if !is_postponed || error.state() != SqlState::QUERY_CANCELED => Err(error),
        _ => memory::check(additional),
    }
}

#[cold]
fn poll_and_unwind(additional: usize) {
    if IS_CATCHING.get()
        && !std::thread::panicking()
        && let Err(error) = poll(additional)
    {
        // Unlike `panic!`, this does not run the panic hook.
        resume_unwind(Box::new(Interrupt(error)));
    }
}
