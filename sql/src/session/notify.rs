//! LISTEN, UNLISTEN and NOTIFY of a session: noted in its transaction, so that savepoints take them back, and done when that
//! commits. See [`crate::notify`].

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::run::read_only;
use super::{ResultSink, Session};
use crate::notify::Message;
use crate::notify::queue::{self, Sender};
use crate::session::listeners::{Change, Notification};
use crate::{Result, SqlError, SqlState};

/// How long who has announced something waits until this node's sessions are told: mostly that takes no time. The others
/// wait for nobody.
const PATIENCE: Duration = Duration::from_millis(100);

/// What a transaction does when it commits.
enum Noted {
    Announce(Arc<Message>),
    Listen(Change),
}

/// What the open transaction has announced: PostgreSQL tells of equal messages once. What a savepoint has taken back is gone
/// from the transaction's notes, and so from here.
#[derive(Default)]
pub struct Announced(BTreeMap<Arc<Message>, Weak<Noted>>);

/// What is done with the commit under way.
pub struct Settling {
    changes: Vec<Change>,
    announces: bool,
}

impl Session {
    /// What tells the connection that notifications wait ([`Session::notifications`]).
    pub fn on_notification(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        self.listener.on_notification(wake);
    }

    /// Tells the client what it listens to and was announced. To be called between transactions.
    pub fn notifications(&mut self, sink: &mut dyn ResultSink) {
        for notification in self.listener.take() {
            let Notification { message, from } = &*notification;
            sink.notification(from.session as i32, &message.channel, &message.payload);
        }
    }

    /// LISTEN and UNLISTEN.
    pub(super) fn change_listening(&mut self, change: Change) -> Result<()> {
        self.ensure_transaction();
        if self.node.stopped().is_some() && matches!(change, Change::Begin(_)) {
            return Err(in_recovery("LISTEN"));
        }
        self.note(Arc::new(Noted::Listen(change)));
        Ok(())
    }

    /// NOTIFY.
    pub(super) fn announce(&mut self, message: Message) -> Result<()> {
        self.ensure_transaction();
        if self.node.stopped().is_some() {
            return Err(in_recovery("NOTIFY"));
        }
        if self.txn.as_ref().is_some_and(|txn| txn.past.is_some()) {
            return Err(read_only("NOTIFY"));
        }
        if self.announced.0.get(&message).is_some_and(|noted| noted.strong_count() > 0) {
            return Ok(());
        }
        let message = Arc::new(message);
        let noted = Arc::new(Noted::Announce(message.clone()));
        self.announced.0.insert(message, Arc::downgrade(&noted));
        self.note(noted);
        Ok(())
    }

    fn note(&mut self, noted: Arc<Noted>) {
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.txn.note(noted);
        // A statement that begins the transaction anew would lose it.
        txn.statements += 1;
    }

    /// What functions have announced is noted, too.
    pub(super) fn note_announced(&mut self, announced: Vec<Message>) -> Result<()> {
        announced.into_iter().try_for_each(|message| self.announce(message))
    }

    /// Behind all else that comes before the commit: begins to listen, and writes what is announced.
    pub(super) async fn begin_notifying(&mut self) -> Result<()> {
        let txn = self.txn.as_deref_mut().expect("it commits");
        let (mut messages, mut changes) = (Vec::new(), Vec::new());
        for noted in txn.txn.notes().filter_map(|note| note.downcast_ref::<Noted>()) {
            match noted {
                Noted::Announce(message) => messages.push(message.clone()),
                Noted::Listen(change) => changes.push(change.clone()),
            }
        }
        let begins = changes.iter().any(|change| matches!(change, Change::Begin(_)));
        self.settling = Some(Box::new(Settling { changes, announces: !messages.is_empty() }));
        if begins {
            let changes = &self.settling.as_ref().expect("just put there").changes;
            self.node.listeners().enter(&self.node, self.id, &self.listener, changes).await?;
        }
        if !messages.is_empty() {
            let from = Sender { session: self.id, database: self.database.id };
            // That is no change of the database.
            txn.txn.set_read_only(false);
            queue::write(&mut txn.txn, self.node.db(), from, &messages).await?;
        }
        Ok(())
    }

    /// The transaction has committed, or has not.
    pub(super) async fn end_notifying(&mut self, has_committed: bool) {
        let Some(settling) = self.settling.take() else { return };
        self.listener.settle(if has_committed { &settling.changes[..] } else { &[] });
        if !self.listener.is_listening() {
            self.node.listeners().leave(self.id);
        }
        if has_committed && settling.announces {
            // Before the answer, so that a client is told with it what it has announced itself.
            let runtime = self.node.db().store().env().runtime.clone();
            tokio::select! {
                biased;
                told = self.node.listeners().advance(&self.node) => {
                    if let Err(error) = told {
                        tracing::debug!(%error, "notifications are told later");
                    }
                }
                () = runtime.sleep(PATIENCE) => {}
            }
        }
    }
}

fn in_recovery(what: &str) -> SqlError {
    SqlError::new(SqlState::READ_ONLY_TRANSACTION, format!("cannot execute {what} during recovery"))
}
