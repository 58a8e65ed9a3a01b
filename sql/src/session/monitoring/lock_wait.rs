//! `log_lock_waits`: logs the lock waits that last longer than `deadlock_timeout`.
//!
//! A request waits at a leaseholder, which may be on another node and knows neither the session's
//! settings nor its statement. The gateway therefore samples the wait queues while a slow statement
//! runs. The logged durations are accurate to about one sampling interval.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::DatabaseDesc;
use cairn_sql_catalog::role::Role;
use cairn_txn::LockEntry;

use super::log::{log_event, millis};
use crate::redact;
use crate::session::retry::conflict::KeyDescriber;
use crate::session::{Session, SqlNode};

/// Number of samples per `deadlock_timeout`.
const SAMPLES_PER_TIMEOUT: u32 = 4;

const MIN_SAMPLING_INTERVAL: Duration = Duration::from_millis(10);

/// Logs the lock waits of one message.
pub(super) struct LockWaitLogger {
    node: Arc<SqlNode>,
    id: u32,
    login: Arc<Role>,
    database: Arc<DatabaseDesc>,
    describer: KeyDescriber,
    timeout: Duration,
    wait: Option<ObservedWait>,
}

struct ObservedWait {
    lock: LockEntry,
    /// Monotonic time of the first sample that showed the wait.
    since_nanos: u64,
    is_logged: bool,
}

impl LockWaitLogger {
    pub fn new(session: &mut Session) -> LockWaitLogger {
        LockWaitLogger {
            node: session.node.clone(),
            id: session.id,
            login: session.login.clone(),
            database: session.database.clone(),
            describer: session.key_describer(),
            timeout: session.settings.timeout("deadlock_timeout").unwrap_or_default(),
            wait: None,
        }
    }

    /// Runs `work`. No timer is started unless it has to wait.
    pub async fn run<T>(mut self, work: BoxFuture<'_, T>) -> T {
        let outcome = tokio::select! {
            biased;
            outcome = work => outcome,
            never = self.sample() => match never {},
        };
        self.end_wait();
        outcome
    }

    async fn sample(&mut self) -> Infallible {
        let interval = (self.timeout / SAMPLES_PER_TIMEOUT).max(MIN_SAMPLING_INTERVAL);
        loop {
            self.node.db().store().env().runtime.sleep(interval).await;
            let awaited = self.node.db().awaited_lock(self.id.into()).await;
            if awaited.as_ref().map(|(lock, _)| &lock.key) != self.wait.as_ref().map(|wait| &wait.lock.key) {
                self.end_wait();
            }
            let Some((lock, blockers)) = awaited else { continue };
            let now = self.nanos();
            let wait = self.wait.get_or_insert(ObservedWait { lock, since_nanos: now, is_logged: false });
            let waited = now - wait.since_nanos;
            if wait.is_logged || Duration::from_nanos(waited) < self.timeout {
                continue;
            }
            wait.is_logged = true;
            let sql = self.node.session(self.id).map(|entry| entry.query).unwrap_or_default();
            // The description of a row includes its key.
            let object = self.describer.describe_lock(&wait.lock.key).filter(|_| !redact::is_sensitive(&sql));
            log_event!(
                self,
                mode = wait.lock.strength.name(),
                object,
                blocked_by = ?blockers,
                duration_ms = millis(waited),
                statement = redact::shorten(&redact::statement(&sql)),
                "still waiting for a lock"
            );
        }
    }

    fn end_wait(&mut self) {
        if let Some(wait) = self.wait.take().filter(|wait| wait.is_logged) {
            log_event!(self, duration_ms = millis(self.nanos() - wait.since_nanos), "lock wait ended");
        }
    }

    fn nanos(&self) -> u64 {
        self.node.db().store().env().clock.monotonic_nanos()
    }
}
