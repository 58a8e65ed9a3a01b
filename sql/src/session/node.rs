//! What the sessions of a node share.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{CancelToken, Db, Txn};
use parking_lot::Mutex;

use super::conflict::Changes;
use super::elsewhere::Elsewhere;
use super::figures::Figures;
use super::listeners::{Listeners, follow_for_ever};
use super::metrics::SqlMetrics;
use super::outlast::Outlasted;
use super::plan_cache::PlanCache;
use crate::catalog::system::inspect::Inspected;
use crate::catalog::{Catalog, store};
use crate::ddl::SchemaChanges;
use crate::exec::ExecEnv;
use crate::expr::ConnectionInfo;
use crate::storage::key::{index_end, index_prefix};
use crate::storage::{OBJECT_LOCK, ids};
use crate::{Result, SqlError};

/// A node's SQL state, shared by its sessions: catalog cache, plan cache, registry of sessions.
pub struct SqlNode {
    env: Arc<ExecEnv>,
    /// Plans.
    pub plans: PlanCache,
    sessions: Mutex<BTreeMap<u32, SessionEntry>>,
    /// Sessions that listen to notifications.
    listeners: Listeners,
    /// Sessions of other nodes.
    pub(super) elsewhere: Elsewhere,
    metrics: SqlMetrics,
    /// What statements have taken.
    pub figures: Figures,
    /// Of a stopped store, which is only read: what sessions are told of it.
    stopped: Option<SqlError>,
    /// Reads the configuration again.
    reload: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// How many clients the node serves at once, where somebody counts them.
    pub max_connections: OnceLock<usize>,
    /// How many of those slots only superusers may take.
    pub reserved_connections: OnceLock<usize>,
}

impl Deref for SqlNode {
    type Target = ExecEnv;

    fn deref(&self) -> &ExecEnv {
        &self.env
    }
}

/// A session in the registry.
#[derive(Clone)]
pub struct SessionEntry {
    /// Role.
    pub user: String,
    /// Database.
    pub database: String,
    /// `application_name`.
    pub application: String,
    /// How it is connected.
    pub connection: Option<Arc<ConnectionInfo>>,
    /// The statement running or last run.
    pub query: Arc<str>,
    /// `active`, `idle`, `idle in transaction`, `idle in transaction (aborted)`.
    pub state: &'static str,
    /// For `pg_cancel_backend`.
    pub cancel: CancelToken,
    /// Ends the connection, where there is one.
    pub terminate: Option<Arc<dyn Fn() + Send + Sync>>,
    /// When the session began, microseconds since the Unix epoch.
    pub started: u64,
    /// Its last statements that have changed tables.
    pub changes: Arc<Changes>,
    /// When its transaction did, likewise; zero: there is none.
    pub xact_start: u64,
    /// When the statement began; zero: there was none.
    pub query_start: u64,
    /// When its state changed.
    pub state_change: u64,
    /// The start of its open transaction, where that is SERIALIZABLE, has read, and may write.
    pub(super) writes_since: Option<i64>,
    /// Whom it waits for outside of the lock tables.
    pub(super) outlasts: Option<Arc<Outlasted>>,
}

impl SqlNode {
    pub(super) async fn open_with(
        db: Arc<Db>,
        inspected: Inspected,
        stopped: Option<SqlError>,
    ) -> Result<Arc<SqlNode>> {
        crate::system::install();
        let env = ExecEnv::open(db, inspected).await?;
        let node = Arc::new(SqlNode {
            env,
            plans: PlanCache::default(),
            sessions: Mutex::default(),
            listeners: Listeners::default(),
            elsewhere: Elsewhere::default(),
            metrics: SqlMetrics::default(),
            figures: Figures::default(),
            stopped,
            reload: OnceLock::new(),
            max_connections: OnceLock::new(),
            reserved_connections: OnceLock::new(),
        });
        let collector = Arc::downgrade(&node.env);
        let runtime = node.db().store().env().runtime.clone();
        runtime.spawn(
            "sql garbage",
            Box::pin(crate::ddl::garbage::collect_for_ever(collector, node.garbage_notify().clone())),
        );
        let follower = follow_for_ever(Arc::downgrade(&node), node.listeners.changed());
        runtime.spawn("notifications", Box::pin(follower));
        node.wake_collector();
        let asked = Arc::downgrade(&node);
        node.db().on_question(Box::new(move |question| {
            asked.upgrade().map_or_else(Bytes::new, |node| node.tell_of_sessions(question))
        }));
        Ok(node)
    }

    /// Returns the state that the executor and schema changes use.
    pub fn env(&self) -> &Arc<ExecEnv> {
        &self.env
    }

    /// Commits a transaction that made schema changes, and applies them to the cached catalog.
    pub async fn commit_changes(&self, txn: &mut Txn, changes: &SchemaChanges) -> Result<Timestamp> {
        let apply = |catalog: &mut Catalog, ts| changes.bring(catalog, Some(ts));
        self.env.commit_and_publish(txn, &changes.leaving, apply).await
    }

    /// The keys whose changes the leaseholder is to count.
    pub fn watched() -> (Bytes, Bytes) {
        store::cached()
    }

    /// The first key that stands for an object in the lock table.
    pub fn objects() -> Bytes {
        Bytes::from_static(&[OBJECT_LOCK])
    }

    /// The keys that stand for objects of the catalog there.
    pub fn catalog_locks() -> (Bytes, Bytes) {
        (SqlNode::objects(), Bytes::from_static(&[OBJECT_LOCK + 1]))
    }

    /// The keys of which gateways are told when something was committed there.
    pub fn followed() -> (Bytes, Bytes) {
        let (start, end) = (index_prefix(ids::NOTIFICATIONS), index_end(ids::NOTIFICATIONS));
        (Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end))
    }

    /// The sessions that listen to notifications.
    pub fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    /// What is measured of the sessions.
    pub fn metrics(&self) -> &SqlMetrics {
        &self.metrics
    }

    /// Of a stopped store, which is only read: what sessions are told of it.
    pub fn stopped(&self) -> Option<&SqlError> {
        self.stopped.as_ref()
    }

    /// Enters a session into the registry.
    pub fn register(&self, id: u32, entry: SessionEntry) {
        self.sessions.lock().insert(id, entry);
    }

    /// Removes a session from the registry.
    pub fn unregister(&self, id: u32) {
        self.sessions.lock().remove(&id);
    }

    /// Changes a session's entry.
    pub fn update_session(&self, id: u32, change: impl FnOnce(&mut SessionEntry)) {
        if let Some(entry) = self.sessions.lock().get_mut(&id) {
            change(entry);
        }
    }

    /// Says what reads the configuration again.
    pub fn on_reload(&self, reload: Box<dyn Fn() + Send + Sync>) {
        let _ = self.reload.set(reload);
    }

    /// `pg_reload_conf`
    pub fn reload_configuration(&self) {
        self.reload.get().iter().for_each(|reload| reload());
    }

    /// How a session's client is connected.
    pub fn connection_of(&self, id: u32) -> Option<Arc<ConnectionInfo>> {
        self.sessions.lock().get(&id)?.connection.clone()
    }

    /// A session, by its backend id.
    pub fn session(&self, id: u32) -> Option<SessionEntry> {
        self.sessions.lock().get(&id).cloned()
    }

    /// All sessions by backend id.
    pub fn sessions(&self) -> BTreeMap<u32, SessionEntry> {
        self.sessions.lock().clone()
    }

    /// Ends a session's connection.
    pub fn terminate_session(&self, id: u32) {
        let terminate = self.sessions.lock().get(&id).and_then(|session| session.terminate.clone());
        if let Some(terminate) = terminate {
            terminate();
        }
    }

    /// How many sessions a role has.
    pub(super) fn count_sessions(&self, user: &str) -> usize {
        self.sessions.lock().values().filter(|session| session.user == user).count()
    }
}
