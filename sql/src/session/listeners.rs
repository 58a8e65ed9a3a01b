//! The sessions of a node that listen, and how they are told.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_txn::Watch;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::Result;
use crate::notify::Message;
use crate::notify::queue::{self, KEPT_MICROS, Sender};
use crate::session::SqlNode;
use crate::types::Oid;

/// Bytes of notifications that may wait for the sessions of a node. The one for which most wait is ended then: it is in a
/// transaction, or its client does not read.
const MOST_BYTES: usize = 64 << 20;

/// What a notification takes beside its text.
const FRAME_BYTES: usize = 64;

/// Between two attempts to read what the leaseholder says there is.
const TRY_AGAIN: Duration = Duration::from_millis(100);

/// What a session is told.
#[derive(Debug)]
pub struct Notification {
    /// What was announced.
    pub message: Message,
    /// By whom.
    pub from: Sender,
}

/// What LISTEN and UNLISTEN change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// To listen to a channel.
    Begin(String),
    /// Not to.
    End(String),
    /// To listen to none.
    EndAll,
}

/// What a session listens to, and what it has heard.
pub struct Listener {
    database: Oid,
    /// Tells its connection that something waits.
    wake: OnceLock<Arc<dyn Fn() + Send + Sync>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    channels: Vec<String>,
    /// Those of a transaction that is about to commit.
    expected: Vec<String>,
    waiting: VecDeque<Arc<Notification>>,
    bytes: usize,
}

impl Listener {
    /// Of a session in a database, which listens to nothing yet.
    pub fn new(database: Oid) -> Listener {
        Listener { database, wake: OnceLock::new(), state: Mutex::default() }
    }

    /// What tells its connection.
    pub fn on_notification(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        let _ = self.wake.set(wake);
    }

    /// The channels, in the order in which it began to listen to them.
    pub fn channels(&self) -> Vec<String> {
        self.state.lock().channels.clone()
    }

    /// Whether there are any.
    pub fn is_listening(&self) -> bool {
        !self.state.lock().channels.is_empty()
    }

    /// It listens from the commit on, which follows.
    fn expect(&self, changes: &[Change]) {
        let begun = changes.iter().filter_map(|change| match change {
            Change::Begin(channel) => Some(channel.clone()),
            Change::End(_) | Change::EndAll => None,
        });
        self.state.lock().expected = begun.collect();
    }

    /// What was expected has become true, or nothing of it.
    pub fn settle(&self, changes: &[Change]) {
        let mut state = self.state.lock();
        state.expected.clear();
        for change in changes {
            match change {
                Change::Begin(channel) if !state.channels.contains(channel) => {
                    state.channels.push(channel.clone());
                }
                Change::Begin(_) => {}
                Change::End(channel) => state.channels.retain(|other| other != channel),
                Change::EndAll => state.channels.clear(),
            }
        }
    }

    /// Takes what was heard, of channels that it still listens to.
    pub fn take(&self) -> Vec<Arc<Notification>> {
        let mut state = self.state.lock();
        state.bytes = 0;
        let heard = std::mem::take(&mut state.waiting);
        heard.into_iter().filter(|heard| state.channels.contains(&heard.message.channel)).collect()
    }

    fn offer(&self, notification: &Arc<Notification>) {
        let Notification { message: Message { channel, payload }, from } = &**notification;
        {
            let mut state = self.state.lock();
            let is_wanted = state.channels.contains(channel) || state.expected.contains(channel);
            if from.database != self.database || !is_wanted {
                return;
            }
            state.waiting.push_back(notification.clone());
            state.bytes += channel.len() + payload.len() + FRAME_BYTES;
        }
        if let Some(wake) = self.wake.get() {
            wake();
        }
    }

    fn bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

/// The sessions of a node that listen.
#[derive(Default)]
pub struct Listeners {
    all: Mutex<BTreeMap<u32, Arc<Listener>>>,
    /// Up to where the queue is read, for all of them. Held while it is read.
    place: tokio::sync::Mutex<Timestamp>,
    /// Readings are numbered: the last one that has begun.
    begun: AtomicU64,
    /// The last one that has come to its end.
    ended: AtomicU64,
    /// Somebody came.
    changed: Arc<Notify>,
}

impl Listeners {
    /// Whoever waits for sessions that listen.
    pub fn changed(&self) -> Arc<Notify> {
        self.changed.clone()
    }

    /// How much of the room for notifications those take that wait.
    pub fn usage(&self) -> f64 {
        let bytes: usize = self.all.lock().values().map(|listener| listener.bytes()).sum();
        bytes as f64 / MOST_BYTES as f64
    }

    fn is_any(&self) -> bool {
        !self.all.lock().is_empty()
    }

    /// A session will have listened from now on, if its transaction commits.
    pub async fn enter(
        &self,
        node: &SqlNode,
        session: u32,
        listener: &Arc<Listener>,
        changes: &[Change],
    ) -> Result<()> {
        let _place = self.read_up_to_now(node).await?;
        listener.expect(changes);
        self.all.lock().insert(session, listener.clone());
        self.changed.notify_one();
        Ok(())
    }

    /// A session does not listen any more.
    pub fn leave(&self, session: u32) {
        self.all.lock().remove(&session);
    }

    /// Tells those who listen what was announced up to now.
    pub async fn advance(&self, node: &SqlNode) -> Result<()> {
        if !self.is_any() {
            return Ok(());
        }
        self.read_up_to_now(node).await.map(drop)
    }

    /// Nobody reads on while what is returned is held. One reading does for all who have come before it began: else the last
    /// session would wait for the round trips of each before it.
    async fn read_up_to_now(&self, node: &SqlNode) -> Result<tokio::sync::MutexGuard<'_, Timestamp>> {
        let too_early = self.begun.load(Ordering::SeqCst);
        let mut place = self.place.lock().await;
        if self.ended.load(Ordering::SeqCst) <= too_early {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            if self.is_any() {
                self.read_on(node, &mut place).await?;
            } else {
                *place = queue::newest(node.db()).await?;
            }
            self.ended.store(number, Ordering::SeqCst);
        }
        Ok(place)
    }

    async fn read_on(&self, node: &SqlNode, place: &mut Timestamp) -> Result<()> {
        let (found, read_at) = queue::read(node.db(), *place).await?;
        let first = found.first().map_or(Timestamp::ZERO, |(first, ..)| *first);
        let has_missed = match place.is_zero() {
            // Whatever comes first may have been the first.
            true => !first.is_zero() && first.add_micros(KEPT_MICROS) < read_at,
            false => first != *place,
        };
        if has_missed {
            tracing::warn!(
                "this node was without connection for so long that notifications are lost: sessions that listen end"
            );
            self.end(node, |_| true);
        }
        let new = found.iter().filter(|(at, ..)| *at > *place);
        for (_, from, messages) in new {
            for message in messages {
                let notification = Arc::new(Notification { message: message.clone(), from: *from });
                self.all.lock().values().for_each(|listener| listener.offer(&notification));
            }
        }
        *place = found.last().map_or(*place, |(last, ..)| *last);
        if self.usage() > 1.0 {
            let most = self.all.lock().iter().max_by_key(|(_, listener)| listener.bytes()).map(|(id, _)| *id);
            tracing::warn!(session = most, "too many notifications wait for a session: it ends");
            self.end(node, |session| Some(session) == most);
        }
        Ok(())
    }

    /// Ends some of the sessions.
    fn end(&self, node: &SqlNode, is_meant: impl Fn(u32) -> bool) {
        let mut all = self.all.lock();
        let meant: Vec<u32> = all.keys().copied().filter(|session| is_meant(*session)).collect();
        for session in meant {
            all.remove(&session);
            node.terminate_session(session);
        }
    }
}

/// The node's task, as long as the node lives: while there are sessions that listen, it reads on whenever there is more.
pub async fn follow_for_ever(node: Weak<SqlNode>, changed: Arc<Notify>) {
    let mut known = Watch::default();
    while let Some(strong) = node.upgrade() {
        if !strong.listeners().is_any() {
            drop(strong);
            changed.notified().await;
            continue;
        }
        let db = strong.db().clone();
        drop(strong);
        // To its end, whoever comes and goes meanwhile: a leaseholder elsewhere keeps each question for a long while.
        let told = db.follow(known).await;
        let Some(strong) = node.upgrade() else { return };
        let read = match told {
            Ok(now) => {
                known = now;
                strong.listeners().advance(&strong).await
            }
            Err(error) => Err(error.into()),
        };
        if let Err(error) = read {
            tracing::debug!(%error, "notifications cannot be read; it is tried again");
            known = Watch::default();
            db.store().env().runtime.sleep(TRY_AGAIN).await;
        }
    }
}
