//! A lock for work that one task does on behalf of all that need it, such as refreshing a cache.
//!
//! With a plain mutex, the waiters would learn one after another that the work is done. Each has a
//! thread of its own, so on a busy machine the last would wait for as many scheduling delays as
//! there are waiters. After a failover, that is every session of the node.

use std::pin::pin;

use tokio::sync::{Mutex, MutexGuard, Notify};

/// A fair lock whose waiters all leave at once when they no longer need it.
#[derive(Debug, Default)]
pub struct SingleFlight {
    lock: Mutex<()>,
    released: Notify,
}

/// The right to do the work of a [`SingleFlight`]. Publish the result before dropping it.
pub struct SingleFlightGuard<'a> {
    _held: MutexGuard<'a, ()>,
    released: &'a Notify,
}

impl SingleFlight {
    /// Returns whether a task is doing the work.
    pub fn is_busy(&self) -> bool {
        self.lock.try_lock().is_err()
    }

    /// Acquires the lock, or returns `None` if `is_done` returns true. It is called at first and
    /// after each release. Canceling the call only gives up its place in the queue.
    pub async fn lock_unless(&self, is_done: impl Fn() -> bool) -> Option<SingleFlightGuard<'_>> {
        let mut acquired = pin!(self.lock.lock());
        loop {
            // Created before the check, so that no release is missed.
            let released = self.released.notified();
            if is_done() {
                return None;
            }
            tokio::select! {
                biased;
                held = &mut acquired => {
                    return (!is_done()).then(|| SingleFlightGuard { _held: held, released: &self.released });
                }
                () = released => {}
            }
        }
    }
}

impl Drop for SingleFlightGuard<'_> {
    fn drop(&mut self) {
        self.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn waiters_do_not_wait_for_each_other_once_the_work_is_done() {
        let (flight, is_done) = (SingleFlight::default(), Cell::new(false));
        let wait = || Box::pin(flight.lock_unless(|| is_done.get()));
        let guard = wait().now_or_never().unwrap().unwrap();
        let (mut first, mut second) = (wait(), wait());
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        is_done.set(true);
        drop(guard);
        assert!(second.now_or_never().expect("the first waiter has not run yet").is_none());
        assert!(first.now_or_never().unwrap().is_none());
        assert!(!flight.is_busy());
    }

    #[test]
    fn waiters_take_turns_in_order_while_the_work_fails() {
        let flight = SingleFlight::default();
        let wait = || Box::pin(flight.lock_unless(|| false));
        let guard = wait().now_or_never().unwrap().unwrap();
        let (mut first, mut second) = (wait(), wait());
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        drop(guard);
        assert!((&mut second).now_or_never().is_none());
        let guard = first.now_or_never().unwrap().unwrap();
        assert!((&mut second).now_or_never().is_none());
        drop(guard);
        assert!(second.now_or_never().unwrap().is_some());
    }
}
