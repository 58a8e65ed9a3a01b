//! The atomics and locks of concurrency control. In unit tests, each use is a point at which
//! shuttle may switch threads (`interleavings.rs`).

#[cfg(not(test))]
pub use {
    parking_lot::{Mutex, RwLock},
    std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize},
};

#[cfg(test)]
pub use preemptible::*;

/// Wrappers around the production types. Unlike shuttle's own types, they also work outside a
/// shuttle execution, so other unit tests and the rest of a node can use them.
#[cfg(test)]
mod preemptible {
    use std::cell::Cell;
    use std::ops::Deref;
    use std::sync::atomic;
    use std::time::Duration;

    thread_local! {
        /// Whether this thread runs a shuttle execution.
        pub static IS_SCHEDULED: Cell<bool> = const { Cell::new(false) };
    }

    fn is_scheduled() -> bool {
        IS_SCHEDULED.get() && !std::thread::panicking()
    }

    fn preempt() {
        if is_scheduled() {
            shuttle::thread::sleep(Duration::ZERO);
        }
    }

    /// Spins, because all threads of a shuttle execution share one system thread.
    fn acquire<G>(try_lock: impl Fn() -> Option<G>) -> G {
        preempt();
        loop {
            match try_lock() {
                Some(guard) => return guard,
                None if IS_SCHEDULED.get() => shuttle::thread::yield_now(),
                None => std::hint::spin_loop(),
            }
        }
    }

    pub type AtomicBool = Atomic<atomic::AtomicBool>;
    pub type AtomicU32 = Atomic<atomic::AtomicU32>;
    pub type AtomicU64 = Atomic<atomic::AtomicU64>;
    pub type AtomicUsize = Atomic<atomic::AtomicUsize>;

    #[derive(Default)]
    pub struct Atomic<A>(A);

    impl<A> Atomic<A> {
        pub fn new<T>(value: T) -> Atomic<A>
        where
            A: From<T>,
        {
            Atomic(value.into())
        }
    }

    impl<A> Deref for Atomic<A> {
        type Target = A;

        fn deref(&self) -> &A {
            preempt();
            &self.0
        }
    }

    #[derive(Default)]
    pub struct Mutex<T>(parking_lot::Mutex<T>);

    impl<T> Mutex<T> {
        pub fn new(value: T) -> Mutex<T> {
            Mutex(value.into())
        }

        pub fn lock(&self) -> parking_lot::MutexGuard<'_, T> {
            acquire(|| self.0.try_lock())
        }
    }

    pub struct RwLock<T>(parking_lot::RwLock<T>);

    impl<T> RwLock<T> {
        pub fn new(value: T) -> RwLock<T> {
            RwLock(value.into())
        }

        pub fn read(&self) -> parking_lot::RwLockReadGuard<'_, T> {
            acquire(|| self.0.try_read())
        }

        pub fn write(&self) -> parking_lot::RwLockWriteGuard<'_, T> {
            acquire(|| self.0.try_write())
        }
    }
}
