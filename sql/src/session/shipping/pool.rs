//! The threads that run shipped statements.
//!
//! A statement can compute for long or wait for a lock, so each gets a thread to itself, as it
//! would on a connection. Statements never queue for one: all workers might be waiting for a lock
//! whose holder is in that queue.

use std::sync::{Arc, Weak};

use cairn_txn::CancelToken;
use cairn_txn::shipping::{DeclineReason, ShippedStatement};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::worker::{self, WorkerCache};
use crate::session::SqlNode;

const MAX_WORKERS: usize = 128;

/// The workers that wait for a statement. The most recently used one is last.
type IdleWorkers = Mutex<Vec<oneshot::Sender<ShippedStatement>>>;

/// Lets the node run shipped statements. Threads start on demand.
pub(in crate::session) fn start_workers(node: &Arc<SqlNode>) {
    let (weak, idle, slots) =
        (Arc::downgrade(node), Arc::<IdleWorkers>::default(), Arc::new(Semaphore::new(MAX_WORKERS)));
    let runtime = node.db().store().env().runtime.clone();
    node.db().set_statement_runner(Box::new(move |mut statement| {
        let worker = idle.lock().pop();
        if let Some(worker) = worker {
            let Err(unsent) = worker.send(statement) else { return };
            statement = unsent;
        }
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            statement.attempt().decline(DeclineReason::Busy);
            return;
        };
        let cancel = Arc::<Mutex<CancelToken>>::default();
        let task = run_worker(weak.clone(), Arc::downgrade(&idle), cancel.clone(), statement, slot);
        runtime.spawn_session(Box::pin(task), Box::new(move || cancel.lock().is_canceled()));
    }));
}

/// Runs statements until the node stops. `cancel` receives the token of each.
async fn run_worker(
    node: Weak<SqlNode>,
    idle: Weak<IdleWorkers>,
    cancel: Arc<Mutex<CancelToken>>,
    mut statement: ShippedStatement,
    _slot: OwnedSemaphorePermit,
) {
    let mut cache = WorkerCache::default();
    loop {
        let (sender, next) = oneshot::channel();
        {
            let (Some(node), Some(idle)) = (node.upgrade(), idle.upgrade()) else { return };
            *cancel.lock() = statement.attempt().cancel.clone();
            node.db().store().env().runtime.begin_request();
            cairn_sql_types::memory::begin_statement();
            let span = statement.trace_span();
            let session =
                cairn_raft::trace::within(span, worker::serve(&node, &mut cache, &mut statement)).await;
            // Become idle before responding, so that the session's next statement finds this cache.
            idle.lock().push(sender);
            statement.respond();
            drop(session);
        }
        let Ok(next) = next.await else { return };
        statement = next;
    }
}
