//! Processes several segments at once, so that scans, compression and transfers overlap.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::env::Runtime;
use cairn_sql_exec::background::{self, catch_panic};
use cairn_txn::{CancelToken, TxnError, UnavailableCause};
use tokio::sync::oneshot;

use crate::Result;

/// Maximum number of tasks in flight. Each holds a few copies of one segment in memory.
const MAX_IN_FLIGHT: usize = 6;

/// Concurrent tasks whose results are taken in the order in which they were started.
pub struct Pipeline<T> {
    runtime: Arc<dyn Runtime>,
    in_flight: VecDeque<oneshot::Receiver<Result<T>>>,
}

impl<T: Send + 'static> Pipeline<T> {
    pub fn new(runtime: &Arc<dyn Runtime>) -> Pipeline<T> {
        Pipeline { runtime: runtime.clone(), in_flight: VecDeque::new() }
    }

    pub fn has_room(&self) -> bool {
        self.in_flight.len() < MAX_IN_FLIGHT
    }

    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether the oldest task has finished.
    pub fn is_ready(&self) -> bool {
        self.in_flight.front().is_some_and(|oldest| !oldest.is_empty())
    }

    pub fn start(&mut self, task: impl Future<Output = Result<T>> + Send + 'static) {
        let (sender, receiver) = oneshot::channel();
        let task = catch_panic(Box::pin(task));
        self.runtime.spawn("backup segment", Box::pin(async move { drop(sender.send(task.await)) }));
        self.in_flight.push_back(receiver);
    }

    /// Waits for the oldest task. Returns `None` if there is none. The wait can be canceled.
    pub async fn take(&mut self) -> Result<Option<T>> {
        let Some(oldest) = self.in_flight.front_mut() else { return Ok(None) };
        let outcome = oldest.await;
        self.in_flight.pop_front();
        outcome.map_err(|_| TxnError::Unavailable(UnavailableCause::NodeStopping))?.map(Some)
    }

    /// Waits for the remaining tasks and discards their results.
    pub async fn drain(&mut self) {
        while !matches!(self.take().await, Ok(None)) {}
    }
}

/// Runs CPU-bound work outside the runtime's worker threads.
pub async fn compute<T: Send + 'static>(
    runtime: &dyn Runtime,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    background::compute(runtime, "backup encoding", CancelToken::default(), work).await
}
