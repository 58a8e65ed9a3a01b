//! A node's listening sessions, and the task that reads the notification queue and delivers to
//! them. See the parent module for the protocol.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::notify::queue::{self, NotifySender, RETENTION_MICROS};
use cairn_sql_types::Oid;
use cairn_txn::CatalogVersion;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Result;
use crate::session::SqlNode;

/// Limit on the total size of undelivered notifications on a node. Beyond it, the session with the
/// largest backlog is terminated: it is stuck in a transaction, or its client is not reading.
const MAX_PENDING_BYTES: usize = 64 << 20;

/// Accounted overhead of a notification, in addition to its text.
const OVERHEAD_BYTES: usize = 64;

/// Delay before retrying a failed read of the queue.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A notification to deliver to a session.
#[derive(Debug)]
pub struct Notification {
    pub message: NotifyMessage,
    pub from: NotifySender,
}

/// A LISTEN or UNLISTEN command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAction {
    Listen(String),
    Unlisten(String),
    UnlistenAll,
}

/// A session's channels and pending notifications.
pub struct Listener {
    database: Oid,
    /// Wakes the connection when a notification is pending.
    wake: OnceLock<Arc<dyn Fn() + Send + Sync>>,
    state: Mutex<ListenerState>,
}

#[derive(Default)]
struct ListenerState {
    channels: Vec<String>,
    /// Channels that a committing transaction is about to add.
    pending_channels: Vec<String>,
    queue: VecDeque<Arc<Notification>>,
    bytes: usize,
}

impl Listener {
    /// Creates the listener of a session in `database`, with no channels.
    pub fn new(database: Oid) -> Listener {
        Listener { database, wake: OnceLock::new(), state: Mutex::default() }
    }

    /// Registers the callback that wakes the connection.
    pub fn on_notification(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        let _ = self.wake.set(wake);
    }

    /// Returns the channels in the order in which they were added.
    pub fn channels(&self) -> Vec<String> {
        self.state.lock().channels.clone()
    }

    pub fn is_listening(&self) -> bool {
        !self.state.lock().channels.is_empty()
    }

    /// Starts collecting notifications for the channels that the upcoming commit adds.
    fn prepare_listen(&self, actions: &[ListenAction]) {
        let begun = actions.iter().filter_map(|change| match change {
            ListenAction::Listen(channel) => Some(channel.clone()),
            ListenAction::Unlisten(_) | ListenAction::UnlistenAll => None,
        });
        self.state.lock().pending_channels = begun.collect();
    }

    /// Applies the committed actions, which are empty after an abort, and clears the pending
    /// channels.
    pub fn apply_actions(&self, actions: &[ListenAction]) {
        let mut state = self.state.lock();
        state.pending_channels.clear();
        for change in actions {
            match change {
                ListenAction::Listen(channel) if !state.channels.contains(channel) => {
                    state.channels.push(channel.clone());
                }
                ListenAction::Listen(_) => {}
                ListenAction::Unlisten(channel) => state.channels.retain(|other| other != channel),
                ListenAction::UnlistenAll => state.channels.clear(),
            }
        }
    }

    /// Takes the pending notifications of the channels that the session still listens to.
    pub fn take(&self) -> Vec<Arc<Notification>> {
        let mut state = self.state.lock();
        state.bytes = 0;
        let pending = std::mem::take(&mut state.queue);
        pending.into_iter().filter(|pending| state.channels.contains(&pending.message.channel)).collect()
    }

    fn offer(&self, notification: &Arc<Notification>) {
        let Notification { message: NotifyMessage { channel, payload }, from } = &**notification;
        {
            let mut state = self.state.lock();
            let is_wanted = state.channels.contains(channel) || state.pending_channels.contains(channel);
            if from.database != self.database || !is_wanted {
                return;
            }
            state.queue.push_back(notification.clone());
            state.bytes += channel.len() + payload.len() + OVERHEAD_BYTES;
        }
        if let Some(wake) = self.wake.get() {
            wake();
        }
    }

    fn bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

/// The listening sessions of a node.
#[derive(Default)]
pub struct Listeners {
    all: Mutex<BTreeMap<u32, Arc<Listener>>>,
    /// The position up to which the queue has been read. Locked during a read.
    position: tokio::sync::Mutex<Timestamp>,
    /// Sequence number of the last read that started.
    last_started: AtomicU64,
    /// Sequence number of the last read that completed.
    last_completed: AtomicU64,
    /// Signaled when a listener is registered.
    changed: Arc<Notify>,
}

impl Listeners {
    /// Returns the signal for new listeners.
    pub fn changed(&self) -> Arc<Notify> {
        self.changed.clone()
    }

    /// Returns the fraction of [`MAX_PENDING_BYTES`] that pending notifications use.
    pub fn usage(&self) -> f64 {
        let bytes: usize = self.all.lock().values().map(|listener| listener.bytes()).sum();
        bytes as f64 / MAX_PENDING_BYTES as f64
    }

    fn has_listeners(&self) -> bool {
        !self.all.lock().is_empty()
    }

    /// Registers a session that listens from now on, provided that its transaction commits.
    pub async fn register(
        &self,
        node: &SqlNode,
        session: u32,
        listener: &Arc<Listener>,
        actions: &[ListenAction],
    ) -> Result<()> {
        let _position = self.read_up_to_now(node).await?;
        listener.prepare_listen(actions);
        self.all.lock().insert(session, listener.clone());
        self.changed.notify_one();
        Ok(())
    }

    pub fn unregister(&self, session: u32) {
        self.all.lock().remove(&session);
    }

    /// Delivers all notifications committed so far to the local listeners.
    pub async fn deliver(&self, node: &SqlNode) -> Result<()> {
        if !self.has_listeners() {
            return Ok(());
        }
        self.read_up_to_now(node).await.map(drop)
    }

    /// Reads the queue up to now. No other read can start while the returned guard is held. One
    /// read serves all callers that arrived before it started; otherwise the last would wait for
    /// the round trips of all earlier ones.
    async fn read_up_to_now(&self, node: &SqlNode) -> Result<tokio::sync::MutexGuard<'_, Timestamp>> {
        let already_started = self.last_started.load(Ordering::SeqCst);
        let mut position = self.position.lock().await;
        if self.last_completed.load(Ordering::SeqCst) <= already_started {
            let number = self.last_started.fetch_add(1, Ordering::SeqCst) + 1;
            if self.has_listeners() {
                self.read_and_deliver(node, &mut position).await?;
            } else {
                *position = queue::newest(node.db()).await?;
            }
            self.last_completed.store(number, Ordering::SeqCst);
        }
        Ok(position)
    }

    async fn read_and_deliver(&self, node: &SqlNode, position: &mut Timestamp) -> Result<()> {
        let (found, read_at) = queue::read(node.db(), *position).await?;
        let first = found.first().map_or(Timestamp::ZERO, |(first, ..)| *first);
        let has_missed = match position.is_zero() {
            // The queue was empty before. Rows can have been removed only if the first one is
            // already expired.
            true => !first.is_zero() && first.add_micros(RETENTION_MICROS) < read_at,
            false => first != *position,
        };
        if has_missed {
            tracing::warn!(
                "terminated listening sessions: notifications expired while this node was disconnected"
            );
            self.terminate(node, |_| true);
        }
        let new = found.iter().filter(|(at, ..)| *at > *position);
        for (_, from, messages) in new {
            for message in messages {
                let notification = Arc::new(Notification { message: message.clone(), from: *from });
                self.all.lock().values().for_each(|listener| listener.offer(&notification));
            }
        }
        *position = found.last().map_or(*position, |(last, ..)| *last);
        if self.usage() > 1.0 {
            let largest =
                self.all.lock().iter().max_by_key(|(_, listener)| listener.bytes()).map(|(id, _)| *id);
            tracing::warn!(session = largest, "terminated a session with too many pending notifications");
            self.terminate(node, |session| Some(session) == largest);
        }
        Ok(())
    }

    /// Terminates the listening sessions that match `filter`.
    fn terminate(&self, node: &SqlNode, filter: impl Fn(u32) -> bool) {
        let mut all = self.all.lock();
        let matching: Vec<u32> = all.keys().copied().filter(|session| filter(*session)).collect();
        for session in matching {
            all.remove(&session);
            node.terminate_session(session);
        }
    }
}

/// The node's delivery task. While there are listeners, it reads the queue whenever the leaseholder
/// reports new commits. It ends when the node is dropped.
pub async fn run_delivery_task(node: Weak<SqlNode>, changed: Arc<Notify>) {
    let mut last_watch = CatalogVersion::default();
    while let Some(strong) = node.upgrade() {
        if !strong.listeners().has_listeners() {
            drop(strong);
            changed.notified().await;
            continue;
        }
        let db = strong.db().clone();
        drop(strong);
        // Let the long poll finish even if the listeners change: a remote leaseholder keeps each
        // request for a long time.
        let response = db.wait_for_span_commit(last_watch).await;
        let Some(strong) = node.upgrade() else { return };
        let read = match response {
            Ok(now) => {
                last_watch = now;
                strong.listeners().deliver(&strong).await
            }
            Err(error) => Err(error.into()),
        };
        if let Err(error) = read {
            tracing::debug!(%error, "could not read notifications; will retry");
            last_watch = CatalogVersion::default();
            db.store().env().runtime.sleep(RETRY_DELAY).await;
        }
    }
}
