//! Work on user data outside of any session.
//!
//! Its cost and its failures depend on what users have stored. An administrator must therefore be
//! able to see and cancel it, and its panic must fail only the work itself: the runtime stops the
//! node if a task panics.

use cairn_sql_types::TextContext;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use cairn_kv::env::{BoxFuture, Runtime, blocking};
use cairn_sql_catalog::TableDesc;
use cairn_sql_types::{Result, interrupt};
use cairn_txn::{CancelToken, TxnError};
use tokio::sync::oneshot;

use crate::ExecEnv;

/// The automatic maintenance of one table.
pub struct MaintenanceTask {
    /// The statement that does the same work, such as `ANALYZE`.
    pub command: &'static str,
    pub table: Arc<TableDesc>,
    pub cancel: CancelToken,
    pub work: BoxFuture<'static, ()>,
}

/// Runs a task on its own thread, lists it in `pg_stat_activity`, and cancels it if the table or
/// one of its indexes is dropped. Fails if the task cannot start.
pub type Supervisor = Box<dyn Fn(MaintenanceTask) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// Returns the context in which a task without a session computes the index entries of a table.
pub type ContextSource = Box<dyn Fn(&TableDesc, &CancelToken) -> Result<Arc<TextContext>> + Send + Sync>;

impl ExecEnv {
    /// Calls the node's [`ContextSource`]. Without one, user-defined functions fail.
    pub(crate) fn maintenance_context(
        &self,
        table: &TableDesc,
        cancel: &CancelToken,
    ) -> Result<Arc<TextContext>> {
        self.context_source.get().map_or_else(|| Ok(Arc::default()), |source| source(table, cancel))
    }

    /// Runs the future that `work` returns under the node's [`Supervisor`], if it has one. Fails
    /// with 57014 if it is canceled through the token, and with XX000 if it panics.
    pub async fn supervise<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        command: &'static str,
        table: &Arc<TableDesc>,
        work: impl FnOnce(CancelToken) -> F,
    ) -> Result<T> {
        let cancel = CancelToken::default();
        let work = catch_panic(Box::pin(work(cancel.clone())));
        let Some(supervisor) = self.supervisor.get() else { return work.await };
        let (sender, outcome) = oneshot::channel();
        let work = Box::pin(async move { drop(sender.send(work.await)) });
        supervisor(MaintenanceTask { command, table: table.clone(), cancel, work }).await?;
        outcome.await.map_err(|_| TxnError::Canceled)?
    }
}

/// Runs `work`, and fails with XX000 if it panics.
pub async fn catch_panic<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let mut work = pin!(work);
    std::future::poll_fn(|cx| {
        catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx)))
            .unwrap_or_else(|_| Poll::Ready(Err(interrupt::worker_panicked())))
    })
    .await
}

/// Runs CPU-bound work outside the runtime's worker threads. `cancel` stops it at its next
/// checkpoint. Fails with XX000 if it panics.
pub async fn compute<T: Send + 'static>(
    runtime: &dyn Runtime,
    name: &'static str,
    cancel: CancelToken,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let work = move || Ok(interrupt::catch_on_worker(interrupt_source(cancel), work));
    blocking(runtime, name, work).await.map_err(TxnError::Storage)?
}

/// Returns the source that interrupts a computation with 57014 once `cancel` is canceled.
pub fn interrupt_source(cancel: CancelToken) -> interrupt::Source {
    Box::new(move || if cancel.is_canceled() { Err(TxnError::Canceled.into()) } else { Ok(()) })
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use cairn_sql_types::SqlState;

    use super::*;

    #[test]
    fn a_panic_becomes_an_error() {
        let work = pin!(catch_panic::<()>(async { panic!("on purpose") }));
        let outcome = work.poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(outcome, Poll::Ready(Err(error)) if error.state() == SqlState::INTERNAL));
    }
}
