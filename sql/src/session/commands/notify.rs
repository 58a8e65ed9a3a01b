//! The session side of LISTEN, UNLISTEN and NOTIFY. The actions are queued in the transaction, so
//! that a rollback to a savepoint discards them, and are executed at commit. See
//! [`cairn_sql_catalog::notify`] for delivery.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::notify::queue::{self, NotifySender};
use cairn_sql_parser::ast::Ident;
use cairn_sql_types::Oid;
use cairn_txn::Txn;

use crate::Result;
use crate::session::SqlNode;
use crate::session::node::listeners::{ListenAction, Listener};
use crate::session::run::{check_not_in_recovery, read_only_error};
use crate::session::transaction::Transaction;

/// How long a notifying session waits for delivery to this node's listeners, which is usually
/// immediate. It does not wait for other nodes.
const LOCAL_DELIVERY_TIMEOUT: Duration = Duration::from_millis(100);

/// An action queued until commit.
enum NotifyAction {
    Notify(Arc<NotifyMessage>),
    Listen(ListenAction),
}

/// The LISTEN and NOTIFY state of a session.
pub(crate) struct Notifications {
    listener: Arc<Listener>,
    /// The notifications queued by the open transaction, used to drop duplicates as PostgreSQL
    /// does. The references are weak, so an entry expires when a rollback to a savepoint removes
    /// its action from the transaction.
    queued: BTreeMap<Arc<NotifyMessage>, Weak<NotifyAction>>,
    commit: Option<Box<NotifyCommit>>,
}

/// The LISTEN and NOTIFY state of the commit in progress.
struct NotifyCommit {
    changes: Vec<ListenAction>,
    has_notifications: bool,
}

/// Queues actions in the open transaction.
pub(crate) struct NotifyQueue<'a> {
    pub node: &'a SqlNode,
    pub txn: &'a mut Transaction,
    pub notifications: &'a mut Notifications,
}

/// Returns the message of a deferred item that is a NOTIFY.
pub(crate) fn message_of(item: &Arc<dyn std::any::Any + Send + Sync>) -> Option<&NotifyMessage> {
    match item.downcast_ref::<NotifyAction>()? {
        NotifyAction::Notify(message) => Some(message),
        NotifyAction::Listen(_) => None,
    }
}

/// Executes LISTEN.
pub(super) fn listen(mut queue: NotifyQueue<'_>, channel: &Ident) -> Result<String> {
    queue.listen(ListenAction::Listen(channel.name.clone()))?;
    Ok("LISTEN".into())
}

/// Executes UNLISTEN, for all channels if `channel` is `None`.
pub(super) fn unlisten(mut queue: NotifyQueue<'_>, channel: Option<&Ident>) -> Result<String> {
    queue.listen(
        channel.map_or(ListenAction::UnlistenAll, |name| ListenAction::Unlisten(name.name.clone())),
    )?;
    Ok("UNLISTEN".into())
}

/// Executes NOTIFY.
pub(super) fn notify(mut queue: NotifyQueue<'_>, message: &NotifyMessage) -> Result<String> {
    queue.notify(message.clone())?;
    Ok("NOTIFY".into())
}

impl NotifyQueue<'_> {
    /// Queues a LISTEN or UNLISTEN.
    pub fn listen(&mut self, change: ListenAction) -> Result<()> {
        if matches!(change, ListenAction::Listen(_)) {
            check_not_in_recovery(self.node, "LISTEN")?;
        }
        self.push(Arc::new(NotifyAction::Listen(change)));
        Ok(())
    }

    /// Queues a NOTIFY, unless the transaction has already queued the same one.
    pub fn notify(&mut self, message: NotifyMessage) -> Result<()> {
        check_not_in_recovery(self.node, "NOTIFY")?;
        if self.txn.historical_catalog.is_some() {
            return Err(read_only_error("NOTIFY"));
        }
        if self.notifications.queued.get(&message).is_some_and(|action| action.strong_count() > 0) {
            return Ok(());
        }
        let message = Arc::new(message);
        let action = Arc::new(NotifyAction::Notify(message.clone()));
        self.notifications.queued.insert(message, Arc::downgrade(&action));
        self.push(action);
        Ok(())
    }

    fn push(&mut self, action: Arc<NotifyAction>) {
        self.txn.txn.writes.defer(action);
        // Count this as a statement. Otherwise a later statement could restart the transaction and
        // lose the action.
        self.txn.statements += 1;
    }
}

impl Notifications {
    pub fn new(database: Oid) -> Notifications {
        Notifications { listener: Arc::new(Listener::new(database)), queued: BTreeMap::new(), commit: None }
    }

    /// Returns the session's channels and pending notifications.
    pub fn listener(&self) -> &Arc<Listener> {
        &self.listener
    }

    /// Returns whether [`Notifications::post_commit`] has work to do.
    pub fn is_committing(&self) -> bool {
        self.commit.is_some()
    }

    /// Forgets the notifications that the finished transaction queued.
    pub fn end_transaction(&mut self) {
        self.queued = BTreeMap::new();
    }

    /// Registers new listeners and writes the notifications to the queue. Must be the last step
    /// before the commit.
    #[boxed]
    pub async fn pre_commit(
        &mut self,
        node: &Arc<SqlNode>,
        session: u32,
        database: Oid,
        txn: &mut Txn,
    ) -> Result<()> {
        let (mut messages, mut changes) = (Vec::new(), Vec::new());
        for action in txn.writes.deferred_items().filter_map(|note| note.downcast_ref::<NotifyAction>()) {
            match action {
                NotifyAction::Notify(message) => messages.push(message.clone()),
                NotifyAction::Listen(change) => changes.push(change.clone()),
            }
        }
        let begins = changes.iter().any(|change| matches!(change, ListenAction::Listen(_)));
        self.commit = Some(Box::new(NotifyCommit { changes, has_notifications: !messages.is_empty() }));
        if begins {
            let changes = &self.commit.as_ref().expect("just put there").changes;
            node.listeners().register(node, session, &self.listener, changes).await?;
        }
        if !messages.is_empty() {
            let from = NotifySender { session, database };
            // NOTIFY is allowed in a read-only transaction: it does not change user data.
            txn.options.read_only = false;
            queue::write(txn, node.db(), from, &messages).await?;
        }
        Ok(())
    }

    /// Applies or discards the LISTEN changes after the commit attempt, and delivers notifications
    /// locally.
    #[boxed]
    pub async fn post_commit(&mut self, node: &Arc<SqlNode>, session: u32, has_committed: bool) {
        let Some(commit) = self.commit.take() else { return };
        self.listener.apply_actions(if has_committed { &commit.changes[..] } else { &[] });
        if !self.listener.is_listening() {
            node.listeners().unregister(session);
        }
        if has_committed && commit.has_notifications {
            // Deliver before responding, so that the client receives its own notifications with the
            // response.
            let runtime = node.db().store().env().runtime.clone();
            tokio::select! {
                biased;
                delivered = node.listeners().deliver(node) => {
                    if let Err(error) = delivered {
                        tracing::debug!(%error, "deferred local delivery of notifications");
                    }
                }
                () = runtime.sleep(LOCAL_DELIVERY_TIMEOUT) => {}
            }
        }
    }
}
