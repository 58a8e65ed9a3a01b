//! The session side of LISTEN, UNLISTEN and NOTIFY. The actions are queued in the transaction, so
//! that a rollback to a savepoint discards them, and are executed at commit. See [`cairn_sql_catalog::notify`]
//! for delivery.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::notify::queue::{self, NotifySender};

use crate::session::node::listeners::{ListenAction, Notification};
use crate::session::run::read_only_error;
use crate::session::{ResultSink, Session};
use crate::{Result, SqlError, SqlState};

/// How long a notifying session waits for delivery to this node's listeners, which is usually
/// immediate. It does not wait for other nodes.
const LOCAL_DELIVERY_TIMEOUT: Duration = Duration::from_millis(100);

/// An action queued until commit.
enum NotifyAction {
    Notify(Arc<NotifyMessage>),
    Listen(ListenAction),
}

/// The notifications queued by the open transaction, used to drop duplicates as PostgreSQL does.
/// The references are weak, so an entry expires when a rollback to a savepoint removes its action
/// from the transaction.
#[derive(Default)]
pub struct QueuedNotifications(BTreeMap<Arc<NotifyMessage>, Weak<NotifyAction>>);

/// The LISTEN and NOTIFY state of the commit in progress.
pub struct NotifyCommit {
    changes: Vec<ListenAction>,
    has_notifications: bool,
}

impl Session {
    /// Registers the callback that wakes the connection when notifications are pending. See
    /// [`Session::send_notifications`].
    pub fn on_notification(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        self.listener.on_notification(wake);
    }

    /// Sends the pending notifications to the client. Call it only between transactions.
    pub fn send_notifications(&mut self, sink: &mut dyn ResultSink) {
        for notification in self.listener.take() {
            let Notification { message, from } = &*notification;
            sink.notification(from.session as i32, &message.channel, &message.payload);
        }
    }

    /// Queues a LISTEN or UNLISTEN.
    pub(crate) fn queue_listen(&mut self, change: ListenAction) -> Result<()> {
        self.ensure_transaction();
        if self.node.offline_notice().is_some() && matches!(change, ListenAction::Listen(_)) {
            return Err(in_recovery("LISTEN"));
        }
        self.queue_notify_action(Arc::new(NotifyAction::Listen(change)));
        Ok(())
    }

    /// Queues a NOTIFY.
    pub(crate) fn queue_notify(&mut self, message: NotifyMessage) -> Result<()> {
        self.ensure_transaction();
        if self.node.offline_notice().is_some() {
            return Err(in_recovery("NOTIFY"));
        }
        if self.txn.as_ref().is_some_and(|txn| txn.historical_catalog.is_some()) {
            return Err(read_only_error("NOTIFY"));
        }
        if self.sent_notifications.0.get(&message).is_some_and(|action| action.strong_count() > 0) {
            return Ok(());
        }
        let message = Arc::new(message);
        let action = Arc::new(NotifyAction::Notify(message.clone()));
        self.sent_notifications.0.insert(message, Arc::downgrade(&action));
        self.queue_notify_action(action);
        Ok(())
    }

    fn queue_notify_action(&mut self, action: Arc<NotifyAction>) {
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.txn.defer(action);
        // Count this as a statement. Otherwise a later statement could restart the transaction and
        // lose the action.
        txn.statements += 1;
    }

    /// Queues the notifications that functions have sent.
    pub(crate) fn queue_notifications(&mut self, messages: Vec<NotifyMessage>) -> Result<()> {
        messages.into_iter().try_for_each(|message| self.queue_notify(message))
    }

    /// Registers new listeners and writes the notifications to the queue. Must be the last step
    /// before the commit.
    pub(crate) async fn pre_commit_notify(&mut self) -> Result<()> {
        let txn = self.txn.as_deref_mut().expect("a transaction is committing");
        let (mut messages, mut changes) = (Vec::new(), Vec::new());
        for action in txn.txn.deferred_items().filter_map(|note| note.downcast_ref::<NotifyAction>()) {
            match action {
                NotifyAction::Notify(message) => messages.push(message.clone()),
                NotifyAction::Listen(change) => changes.push(change.clone()),
            }
        }
        let begins = changes.iter().any(|change| matches!(change, ListenAction::Listen(_)));
        self.notify_commit =
            Some(Box::new(NotifyCommit { changes, has_notifications: !messages.is_empty() }));
        if begins {
            let changes = &self.notify_commit.as_ref().expect("just put there").changes;
            self.node.listeners().register(&self.node, self.id, &self.listener, changes).await?;
        }
        if !messages.is_empty() {
            let from = NotifySender { session: self.id, database: self.database.id };
            // NOTIFY is allowed in a read-only transaction: it does not change user data.
            txn.txn.set_read_only(false);
            queue::write(&mut txn.txn, self.node.db(), from, &messages).await?;
        }
        Ok(())
    }

    /// Applies or discards the LISTEN changes after the commit attempt, and delivers notifications
    /// locally.
    pub(crate) async fn post_commit_notify(&mut self, has_committed: bool) {
        let Some(settling) = self.notify_commit.take() else { return };
        self.listener.apply_actions(if has_committed { &settling.changes[..] } else { &[] });
        if !self.listener.is_listening() {
            self.node.listeners().unregister(self.id);
        }
        if has_committed && settling.has_notifications {
            // Deliver before responding, so that the client receives its own notifications with the
            // response.
            let runtime = self.node.db().store().env().runtime.clone();
            tokio::select! {
                biased;
                delivered = self.node.listeners().deliver(&self.node) => {
                    if let Err(error) = delivered {
                        tracing::debug!(%error, "deferred local delivery of notifications");
                    }
                }
                () = runtime.sleep(LOCAL_DELIVERY_TIMEOUT) => {}
            }
        }
    }
}

fn in_recovery(what: &str) -> SqlError {
    SqlError::new(SqlState::READ_ONLY_TRANSACTION, format!("cannot execute {what} during recovery"))
}
