//! Sessions of other nodes: how this one hears of them, cancels them and ends them.
//!
//! What a node knows of its sessions is in its memory. So whoever wants to know asks all others
//! ([`cairn_txn::Db::ask_others`]), and one that does not answer is left out: nobody could reach its sessions. Process ids
//! are those of one node each, so that they name a session anywhere.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;
use cairn_txn::TxnError;
use parking_lot::Mutex;
use prost::Message;

use super::past::catalog_of_rights;
use super::view::View;
use super::{SessionEntry, SqlNode};
use crate::ddl::SessionRegistry;
use crate::expr::{ConnectionInfo, Encryption, SessionView};
use crate::role::check_signal;
use crate::types::Oid;
use crate::types::network::Inet;
use crate::{Result, SqlError, SqlState};

/// Longer queries are told of in part, as PostgreSQL does.
pub(super) const QUERY_BYTES: usize = 1024;

/// How often it is looked whether a session has ended.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// For so long an error waits to hear of another node's statement.
const CHANGE_PATIENCE: Duration = Duration::from_millis(100);

/// States of sessions.
const STATES: [&str; 4] = ["active", "idle", "idle in transaction", "idle in transaction (aborted)"];

/// Cancels what a session runs if this is the key that its client was told.
type ByKey = Box<dyn Fn(u32, &[u8]) + Send + Sync>;

/// What a node has of the sessions of others.
#[derive(Default)]
pub struct Elsewhere {
    /// As they were when they were asked for last, for system views, which do not wait.
    seen: Mutex<Arc<BTreeMap<u32, SessionEntry>>>,
    /// For clients whose request to cancel came to another node.
    by_key: OnceLock<ByKey>,
}

/// Says that sessions are to end, or what they run.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Signal {
    /// Process id of the one that is meant; zero: none.
    #[prost(uint32, tag = "1")]
    pub session: u32,
    /// All of a database; empty: of none.
    #[prost(string, tag = "2")]
    pub database: String,
    /// The session ends, and not just what it runs.
    #[prost(bool, tag = "3")]
    pub terminates: bool,
    /// What the session's client proves itself by; empty: it was not the client.
    #[prost(bytes = "bytes", tag = "4")]
    pub key: Bytes,
}

/// What a node is asked: to heed a signal, and to tell of its sessions; or just of one statement.
#[derive(Clone, PartialEq, ::prost::Message)]
struct Question {
    #[prost(message, optional, tag = "1")]
    signal: Option<Signal>,
    #[prost(message, optional, tag = "2")]
    change: Option<WhichChange>,
}

/// The last statement of a session that may have changed a table.
#[derive(Clone, PartialEq, ::prost::Message)]
struct WhichChange {
    #[prost(uint32, tag = "1")]
    session: u32,
    #[prost(uint32, tag = "2")]
    table: u32,
}

/// Such a statement.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct ToldChange {
    /// The role of its session.
    #[prost(string, tag = "1")]
    pub user: String,
    /// As much as is shown.
    #[prost(string, tag = "2")]
    pub statement: String,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct Told {
    #[prost(message, repeated, tag = "1")]
    sessions: Vec<ToldSession>,
    #[prost(message, optional, tag = "2")]
    change: Option<ToldChange>,
}

/// A [`SessionEntry`].
#[derive(Clone, PartialEq, ::prost::Message)]
struct ToldSession {
    #[prost(uint32, tag = "1")]
    id: u32,
    #[prost(string, tag = "2")]
    user: String,
    #[prost(string, tag = "3")]
    database: String,
    #[prost(string, tag = "4")]
    application: String,
    #[prost(string, tag = "5")]
    query: String,
    #[prost(string, tag = "6")]
    state: String,
    #[prost(uint64, tag = "7")]
    started: u64,
    #[prost(uint64, tag = "8")]
    xact_start: u64,
    #[prost(uint64, tag = "9")]
    query_start: u64,
    #[prost(uint64, tag = "10")]
    state_change: u64,
    #[prost(message, optional, tag = "11")]
    client: Option<ToldAddress>,
    #[prost(message, optional, tag = "12")]
    server: Option<ToldAddress>,
    #[prost(message, optional, tag = "13")]
    encryption: Option<ToldEncryption>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct ToldAddress {
    #[prost(bool, tag = "1")]
    is_v6: bool,
    #[prost(fixed64, tag = "2")]
    high: u64,
    #[prost(fixed64, tag = "3")]
    low: u64,
    #[prost(uint32, tag = "4")]
    port: u32,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct ToldEncryption {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    cipher: String,
    #[prost(string, optional, tag = "3")]
    client: Option<String>,
}

impl From<(Inet, u16)> for ToldAddress {
    fn from((inet, port): (Inet, u16)) -> ToldAddress {
        let address = inet.address();
        ToldAddress {
            is_v6: inet.is_v6,
            high: (address >> 64) as u64,
            low: address as u64,
            port: port.into(),
        }
    }
}

impl From<ToldAddress> for (Inet, u16) {
    fn from(ToldAddress { is_v6, high, low, port }: ToldAddress) -> (Inet, u16) {
        let address = u128::from(high) << 64 | u128::from(low);
        (Inet::new(is_v6, if is_v6 { 128 } else { 32 }, address), port as u16)
    }
}

impl ToldSession {
    fn new(id: u32, session: &SessionEntry) -> ToldSession {
        let connection = session.connection.as_deref();
        let encryption = connection.and_then(|connection| connection.encryption.as_ref());
        ToldSession {
            id,
            user: session.user.clone(),
            database: session.database.clone(),
            application: session.application.clone(),
            query: session.query[..session.query.floor_char_boundary(QUERY_BYTES)].to_owned(),
            state: session.state.to_owned(),
            started: session.started,
            xact_start: session.xact_start,
            query_start: session.query_start,
            state_change: session.state_change,
            client: connection.map(|connection| connection.client.into()),
            server: connection.map(|connection| connection.server.into()),
            encryption: encryption.map(|encryption| ToldEncryption {
                version: encryption.version.clone(),
                cipher: encryption.cipher.clone(),
                client: encryption.client.clone(),
            }),
        }
    }

    fn entry(self) -> SessionEntry {
        let encryption = self.encryption.map(|told| Encryption {
            version: told.version,
            cipher: told.cipher,
            client: told.client,
        });
        let ends = self.client.zip(self.server);
        let connection = ends.map(|(client, server)| {
            Arc::new(ConnectionInfo { client: client.into(), server: server.into(), encryption })
        });
        SessionEntry {
            user: self.user,
            database: self.database,
            application: self.application,
            connection,
            query: self.query.into(),
            state: STATES.into_iter().find(|state| *state == self.state).unwrap_or_default(),
            cancel: Default::default(),
            terminate: None,
            changes: Default::default(),
            started: self.started,
            xact_start: self.xact_start,
            query_start: self.query_start,
            state_change: self.state_change,
            writes_since: None,
            outlasts: None,
        }
    }
}

impl SqlNode {
    /// The sessions of all other nodes by process id. Each node heeds the signal before it tells.
    pub async fn sessions_elsewhere(&self, signal: Option<Signal>) -> BTreeMap<u32, SessionEntry> {
        let question = Question { signal, change: None }.encode_to_vec();
        let answers = self.db().ask_others(question.into()).await.into_iter();
        let sessions = answers.filter_map(|answer| Told::decode(answer).ok()).flat_map(|told| told.sessions);
        sessions.map(|session| (session.id, session.entry())).collect()
    }

    /// The last statement of a session, at whatever node, that may have changed a table.
    pub(super) async fn last_change(&self, session: u32, table: Oid) -> Option<ToldChange> {
        let which = WhichChange { session, table };
        if let Some(change) = self.own_change(&which) {
            return Some(change);
        }
        let question = Question { signal: None, change: Some(which) }.encode_to_vec();
        let answers = tokio::select! {
            biased;
            answers = self.db().ask_others(question.into()) => answers,
            () = self.db().store().env().runtime.sleep(CHANGE_PATIENCE) => Vec::new(),
        };
        answers.into_iter().find_map(|answer| Told::decode(answer).ok()?.change)
    }

    fn own_change(&self, which: &WhichChange) -> Option<ToldChange> {
        let session = self.session(which.session)?;
        let statement = session.changes.find(which.table)?;
        Some(ToldChange { user: session.user, statement })
    }

    /// Answers such questions of another node.
    pub(super) fn tell_of_sessions(&self, question: Bytes) -> Bytes {
        let Ok(Question { signal, change }) = Question::decode(question) else { return Bytes::new() };
        if let Some(which) = change {
            return Told { sessions: Vec::new(), change: self.own_change(&which) }.encode_to_vec().into();
        }
        signal.iter().for_each(|signal| self.heed(signal));
        let sessions = self.sessions();
        let sessions = sessions.iter().map(|(id, session)| ToldSession::new(*id, session)).collect();
        Told { sessions, change: None }.encode_to_vec().into()
    }

    /// Cancels or ends sessions of this node.
    pub fn heed(&self, signal: &Signal) {
        if !signal.key.is_empty() {
            self.elsewhere.by_key.get().iter().for_each(|cancel| cancel(signal.session, &signal.key));
            return;
        }
        for (id, session) in self.sessions() {
            if id != signal.session && session.database != signal.database {
                continue;
            }
            match &session.terminate {
                Some(terminate) if signal.terminates => terminate(),
                _ => session.cancel.cancel(),
            }
        }
    }

    /// Says what cancels by a client's key what a session of this node runs.
    pub fn on_cancel(&self, cancel: ByKey) {
        let _ = self.elsewhere.by_key.set(cancel);
    }

    /// A client asks this node to cancel what a session runs that is none of its own.
    pub fn cancel_elsewhere(self: &Arc<SqlNode>, session: u32, key: &[u8]) {
        let (node, key) = (Arc::clone(self), Bytes::copy_from_slice(key));
        let ask = async move {
            let signal = Signal { session, key, ..Signal::default() };
            node.sessions_elsewhere(Some(signal)).await;
        };
        self.db().store().env().runtime.spawn("cancel request", Box::pin(ask));
    }

    /// Asks the other nodes for [`SqlNode::seen_elsewhere`].
    pub async fn look_elsewhere(&self) {
        let sessions = self.sessions_elsewhere(None).await;
        *self.elsewhere.seen.lock() = Arc::new(sessions);
    }

    /// The sessions of other nodes as they were when they were asked for last.
    pub fn seen_elsewhere(&self) -> Arc<BTreeMap<u32, SessionEntry>> {
        self.elsewhere.seen.lock().clone()
    }
}

impl Signal {
    /// Returns the signal that terminates all sessions of a database.
    fn terminate_database(database: &str) -> Signal {
        Signal { database: database.to_owned(), terminates: true, ..Signal::default() }
    }
}

impl SessionRegistry for SqlNode {
    fn connected_users<'a>(
        &'a self,
        database: &'a str,
        terminate_remote: bool,
    ) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let signal = terminate_remote.then(|| Signal::terminate_database(database));
            let remote = self.sessions_elsewhere(signal).await;
            let all = self.sessions().into_values().chain(remote.into_values());
            all.filter(|session| session.database == database).map(|session| session.user).collect()
        })
    }

    fn terminate_local(&self, database: &str) {
        self.heed(&Signal::terminate_database(database));
    }
}

impl View {
    /// `pg_cancel_backend` and `pg_terminate_backend`, which may wait for the end for so many milliseconds.
    pub(super) async fn signal(&self, pid: i32, terminates: bool, patience: i64) -> Result<bool> {
        let Ok(patience) = u64::try_from(patience) else {
            let message = "\"timeout\" must not be negative";
            return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
        };
        let session = pid.max(0).cast_unsigned();
        let (near, mut elsewhere) = (self.node.sessions(), BTreeMap::new());
        if !near.contains_key(&session) {
            elsewhere = self.node.sessions_elsewhere(None).await;
        }
        let Some(found) = near.get(&session).or_else(|| elsewhere.get(&session)) else {
            self.warn(format!("PID {pid} is not a PostgreSQL backend process"));
            return Ok(false);
        };
        let roles = &catalog_of_rights(&self.node, &self.catalog).roles;
        check_signal(roles, &self.acting.as_of(roles).current, &found.user, terminates)?;
        // That is done, whatever becomes of the transaction.
        self.effects.lock().drawn.settle();
        let signal = Signal { session, terminates, ..Signal::default() };
        if near.contains_key(&session) {
            self.node.heed(&signal);
        } else {
            self.node.sessions_elsewhere(Some(signal)).await;
        }
        let mut left = Duration::from_millis(patience);
        while !left.is_zero() {
            let pause = left.min(LOOK_EVERY);
            tokio::select! {
                biased;
                () = self.cancel.canceled() => return Err(TxnError::Canceled.into()),
                () = self.node.db().store().env().runtime.sleep(pause) => {}
            }
            left -= pause;
            let is_there = match near.contains_key(&session) {
                true => self.node.sessions().contains_key(&session),
                false => self.node.sessions_elsewhere(None).await.contains_key(&session),
            };
            if !is_there {
                return Ok(true);
            }
        }
        if patience > 0 {
            self.warn(format!("backend with PID {pid} did not terminate within {patience} milliseconds"));
        }
        Ok(patience == 0)
    }
}
