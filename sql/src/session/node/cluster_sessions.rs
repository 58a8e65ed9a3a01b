//! Lists, cancels and terminates sessions on other nodes.
//!
//! Each node keeps its session registry only in memory, so a query about sessions is broadcast to
//! all other nodes ([`cairn_txn::Db::broadcast`]). A node that does not respond is left out; its
//! sessions are unreachable anyway. Each node assigns process ids from its own set, so an id
//! identifies one session in the cluster.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::oids;
use cairn_sql_catalog::role::check_signal;
use cairn_sql_ddl::SessionRegistry;
use cairn_sql_expr::progress::Progress;
use cairn_sql_expr::{ConnectionInfo, SessionView, TlsInfo};
use cairn_sql_types::Oid;
use cairn_sql_types::network::Inet;
use cairn_txn::TxnError;
use parking_lot::Mutex;
use prost::Message;

use crate::proto::{
    AddressProto, LastWriteRequest, ProgressProto, SessionProto, SessionsRequest, SessionsResponse,
    TlsInfoProto,
};
pub use crate::proto::{LastWriteResponse, SessionSignal};
use crate::session::context::SessionContext;
use crate::session::historical_read::catalog_for_privileges;
use crate::session::wait_for_lockers::AwaitedTxns;
use crate::session::{SessionEntry, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Query texts are truncated to this length, as in PostgreSQL.
pub(crate) const MAX_QUERY_BYTES: usize = 1024;

/// Interval between checks whether a terminated session has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a conflict report waits for another node to return the winning statement.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// The values of `pg_stat_activity.state`.
const STATES: [&str; 4] = ["active", "idle", "idle in transaction", "idle in transaction (aborted)"];

/// Cancels a session's statement if the given cancel key is the one sent to its client.
type CancelHandler = Box<dyn Fn(u32, &[u8]) + Send + Sync>;

/// A node's state for requests about sessions on other nodes.
#[derive(Default)]
pub struct ClusterSessions {
    /// The result of the last broadcast. System views read this copy because they cannot wait.
    cached: Mutex<Arc<BTreeMap<u32, SessionEntry>>>,
    /// Handles a client's CancelRequest that another node received and forwarded.
    cancel_handler: OnceLock<CancelHandler>,
}

impl From<(Inet, u16)> for AddressProto {
    fn from((inet, port): (Inet, u16)) -> AddressProto {
        let address = inet.address();
        AddressProto {
            is_v6: inet.is_v6,
            high: (address >> 64) as u64,
            low: address as u64,
            port: port.into(),
        }
    }
}

impl From<AddressProto> for (Inet, u16) {
    fn from(AddressProto { is_v6, high, low, port }: AddressProto) -> (Inet, u16) {
        let address = u128::from(high) << 64 | u128::from(low);
        (Inet::new(is_v6, if is_v6 { 128 } else { 32 }, address), port as u16)
    }
}

impl From<Progress> for ProgressProto {
    fn from(progress: Progress) -> ProgressProto {
        let Progress { command, phase, table, index, rows, total_rows, skipped_rows, bytes } = progress;
        ProgressProto {
            command: command.into(),
            phase: phase.into(),
            table,
            index,
            rows,
            total_rows,
            skipped_rows,
            bytes,
        }
    }
}

impl From<ProgressProto> for Progress {
    fn from(progress: ProgressProto) -> Progress {
        let ProgressProto { command, phase, table, index, rows, total_rows, skipped_rows, bytes } = progress;
        Progress {
            command: command.into(),
            phase: phase.into(),
            table,
            index,
            rows,
            total_rows,
            skipped_rows,
            bytes,
        }
    }
}

impl SessionProto {
    fn new(id: u32, session: &SessionEntry) -> SessionProto {
        let connection = session.connection.as_deref();
        let encryption = connection.and_then(|connection| connection.encryption.as_ref());
        SessionProto {
            id,
            leader: session.leader,
            user: session.user.clone(),
            database: session.database.clone(),
            application: session.application.clone(),
            is_replication: session.is_replication,
            query: session.visible_query(),
            state: session.state.to_owned(),
            started: session.started,
            xact_start: session.xact_start,
            query_start: session.query_start,
            state_change: session.state_change,
            progress: session.progress.clone().map(ProgressProto::from),
            client: connection.map(|connection| connection.client.into()),
            server: connection.map(|connection| connection.server.into()),
            encryption: encryption.map(|encryption| TlsInfoProto {
                version: encryption.version.clone(),
                cipher: encryption.cipher.clone(),
                client: encryption.client.clone(),
            }),
            awaited_sessions: session.awaited_sessions().to_vec(),
        }
    }

    fn into_entry(self) -> SessionEntry {
        let encryption = self.encryption.map(|decoded| TlsInfo {
            version: decoded.version,
            cipher: decoded.cipher,
            client: decoded.client,
        });
        let ends = self.client.zip(self.server);
        let connection = ends.map(|(client, server)| {
            Arc::new(ConnectionInfo {
                client: client.into(),
                server: server.into(),
                encryption,
                system_user: None,
            })
        });
        SessionEntry {
            leader: self.leader,
            user: self.user,
            database: self.database,
            application: self.application,
            is_replication: self.is_replication,
            connection,
            query: self.query.into(),
            state: STATES.into_iter().find(|state| *state == self.state).unwrap_or_default(),
            cancel: Default::default(),
            terminate: None,
            recent_writes: Default::default(),
            started: self.started,
            xact_start: self.xact_start,
            query_start: self.query_start,
            state_change: self.state_change,
            writes_since: None,
            progress: self.progress.map(Progress::from),
            waits_for: (!self.awaited_sessions.is_empty())
                .then(|| Arc::new(AwaitedTxns::Sessions(self.awaited_sessions))),
        }
    }
}

impl SqlNode {
    /// Returns the sessions and fragments of all other nodes by process id. Each node applies
    /// `signal` before it responds.
    pub async fn fetch_remote_sessions(&self, signal: Option<SessionSignal>) -> BTreeMap<u32, SessionEntry> {
        let request = SessionsRequest { signal, ..Default::default() }.encode_to_vec();
        let responses = self.db().broadcast(request.into()).await.into_iter();
        let sessions = responses
            .filter_map(|response| SessionsResponse::decode(response).ok())
            .flat_map(|decoded| decoded.sessions);
        sessions.map(|session| (session.id, session.into_entry())).collect()
    }

    /// Returns the latest statement that may have modified `table` in a session on any node.
    pub(crate) async fn find_last_write(&self, session: u32, table: Oid) -> Option<LastWriteResponse> {
        let lookup = LastWriteRequest { session, table };
        if let Some(change) = self.local_last_write(&lookup) {
            return Some(change);
        }
        let request = SessionsRequest { last_write: Some(lookup), ..Default::default() }.encode_to_vec();
        let responses = tokio::select! {
            biased;
            responses = self.db().broadcast(request.into()) => responses,
            () = self.db().store().env().runtime.sleep(LAST_WRITE_TIMEOUT) => Vec::new(),
        };
        responses.into_iter().find_map(|response| SessionsResponse::decode(response).ok()?.last_write)
    }

    fn local_last_write(&self, lookup: &LastWriteRequest) -> Option<LastWriteResponse> {
        let session = self.session(lookup.session)?;
        let statement = session.recent_writes.find(lookup.table)?;
        Some(LastWriteResponse { user: session.user, statement })
    }

    /// Handles an encoded [`SessionsRequest`] from another node.
    pub(crate) fn handle_sessions_request(&self, request: Bytes) -> Bytes {
        let Ok(SessionsRequest { signal, last_write, full_node, full_spans }) =
            SessionsRequest::decode(request)
        else {
            return Bytes::new();
        };
        if let Some(node) = full_node {
            self.refuse_user_writes(node, &full_spans);
            return Bytes::new();
        }
        if let Some(lookup) = last_write {
            return SessionsResponse { sessions: Vec::new(), last_write: self.local_last_write(&lookup) }
                .encode_to_vec()
                .into();
        }
        signal.iter().for_each(|signal| self.apply_signal(signal));
        let sessions = self.backends();
        let sessions = sessions.iter().map(|(id, session)| SessionProto::new(*id, session)).collect();
        SessionsResponse { sessions, last_write: None }.encode_to_vec().into()
    }

    /// Cancels or terminates the local sessions that `signal` targets.
    pub fn apply_signal(&self, signal: &SessionSignal) {
        if !signal.key.is_empty() {
            self.cluster_sessions
                .cancel_handler
                .get()
                .iter()
                .for_each(|cancel| cancel(signal.session, &signal.key));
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

    /// Registers the handler that cancels a local session's statement by cancel key.
    pub fn on_cancel(&self, cancel: CancelHandler) {
        let _ = self.cluster_sessions.cancel_handler.set(cancel);
    }

    /// Forwards a client's CancelRequest for a session that is not on this node.
    pub fn forward_cancel(self: &Arc<SqlNode>, session: u32, key: &[u8]) {
        let (node, key) = (Arc::clone(self), Bytes::copy_from_slice(key));
        let forward = async move {
            let signal = SessionSignal { session, key, ..SessionSignal::default() };
            node.fetch_remote_sessions(Some(signal)).await;
        };
        self.db().store().env().runtime.spawn("cancel request", Box::pin(forward));
    }

    /// Refreshes the list that [`SqlNode::cached_remote_sessions`] returns.
    #[boxed]
    pub async fn refresh_remote_sessions(&self) {
        let sessions = self.fetch_remote_sessions(None).await;
        *self.cluster_sessions.cached.lock() = Arc::new(sessions);
    }

    /// Returns the sessions of other nodes as of the last refresh.
    pub fn cached_remote_sessions(&self) -> Arc<BTreeMap<u32, SessionEntry>> {
        self.cluster_sessions.cached.lock().clone()
    }
}

impl SessionSignal {
    /// Returns the signal that terminates all sessions of a database.
    fn terminate_database(database: &str) -> SessionSignal {
        SessionSignal { database: database.to_owned(), terminates: true, ..SessionSignal::default() }
    }
}

impl SessionRegistry for SqlNode {
    fn connected_users<'a>(
        &'a self,
        database: &'a str,
        terminate_remote: bool,
    ) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async move {
            let signal = terminate_remote.then(|| SessionSignal::terminate_database(database));
            let remote = self.fetch_remote_sessions(signal).await;
            let all = self.sessions().into_values().chain(remote.into_values());
            all.filter(|session| session.is_connected_to(database)).map(|session| session.user).collect()
        })
    }

    fn live_localities(&self) -> Vec<String> {
        self.live_nodes().into_iter().map(|node| node.locality).collect()
    }

    fn terminate_local(&self, database: &str) {
        self.apply_signal(&SessionSignal::terminate_database(database));
    }
}

impl SessionContext {
    /// Implements `pg_cancel_backend` and `pg_terminate_backend`. If `timeout_ms` is positive,
    /// waits up to that long for the session to exit. As for a parallel worker in PostgreSQL,
    /// either signal to a fragment fails its statement.
    pub(crate) async fn signal_backend(&self, pid: i32, terminates: bool, timeout_ms: i64) -> Result<bool> {
        let Ok(timeout_ms) = u64::try_from(timeout_ms) else {
            let message = "\"timeout\" must not be negative";
            return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
        };
        let session = pid.max(0).cast_unsigned();
        let (local, mut remote) = (self.node.backends(), BTreeMap::new());
        if local.get(&session).is_none_or(|found| found.leader.is_some()) {
            remote = self.node.fetch_remote_sessions(None).await;
        }
        let find = |id: u32| local.get(&id).or_else(|| remote.get(&id));
        let target = find(session).and_then(|found| found.leader).unwrap_or(session);
        let Some(found) = find(target) else {
            self.warn(format!("PID {pid} is not a PostgreSQL backend process"));
            return Ok(false);
        };
        let roles = &catalog_for_privileges(&self.node, &self.catalog).roles;
        let current = self.acting.as_of(roles).current.clone();
        check_signal(roles, &current, &found.user, terminates)?;
        let terminates = terminates && target == session;
        // Every role may end its own sessions, and so could displace all other events of the node.
        if terminates && (current.is_superuser || roles.inherits(current.id, oids::SIGNAL_BACKEND)) {
            tracing::info!(pid, user = ?found.user, by = ?current.name, "terminated a session");
        }
        let signal = SessionSignal { session: target, terminates, ..SessionSignal::default() };
        if local.contains_key(&target) {
            self.node.apply_signal(&signal);
        } else {
            self.node.fetch_remote_sessions(Some(signal)).await;
        }
        // A session that signals itself must not complete the statement.
        if terminates && target == self.id {
            let message = "terminating connection due to administrator command";
            return Err(SqlError::new(SqlState::ADMIN_SHUTDOWN, message));
        }
        if self.cancel.is_canceled() {
            return Err(TxnError::Canceled.into());
        }
        let mut remaining = Duration::from_millis(timeout_ms);
        while !remaining.is_zero() {
            let pause = remaining.min(POLL_INTERVAL);
            tokio::select! {
                biased;
                () = self.cancel.canceled() => return Err(TxnError::Canceled.into()),
                () = self.node.db().store().env().runtime.sleep(pause) => {}
            }
            remaining -= pause;
            let exists = match local.contains_key(&session) {
                true => self.node.backends().contains_key(&session),
                false => self.node.fetch_remote_sessions(None).await.contains_key(&session),
            };
            if !exists {
                return Ok(true);
            }
        }
        if timeout_ms > 0 {
            self.warn(format!("backend with PID {pid} did not terminate within {timeout_ms} milliseconds"));
        }
        Ok(timeout_ms == 0)
    }
}
