//! What the sessions of a node share.

pub(crate) mod cluster_sessions;
mod disk_full;
pub mod listeners;
pub(crate) mod metrics;
mod partial_changes;
mod placement;
mod regions;
pub mod statement_stats;

use super::isolated::maintenance_context;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::descriptor::sequence::mark_moved;
use cairn_sql_catalog::rowenc::key::{index_end, index_prefix};
use cairn_sql_catalog::rowenc::{OBJECT_LOCK, ids};
use cairn_sql_catalog::system::NodeEntry;
use cairn_sql_catalog::system::inspect::InspectedStore;
use cairn_sql_catalog::{Catalog, store};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_exec::ExecEnv;
use cairn_sql_expr::ConnectionInfo;
use cairn_sql_expr::progress::Progress;
use cairn_txn::{CancelToken, Db, Txn};
use cluster_sessions::ClusterSessions;
use listeners::{Listeners, run_delivery_task};
use metrics::SqlMetrics;
use parking_lot::Mutex;
use partial_changes::{commit_resolver, lock_resolver};
use statement_stats::StatementStats;

use super::prepared::plan_cache::PlanCache;
use super::retry::conflict::RecentWrites;
use super::wait_for_lockers::AwaitedTxns;
use crate::jobs::maintenance::fragment_id;
use crate::{Result, SqlError};

/// A node's SQL state, shared by its sessions: catalog cache, plan cache, registry of sessions.
pub struct SqlNode {
    env: Arc<ExecEnv>,
    pub plans: PlanCache,
    pub(super) shipping_history: super::shipping::History,
    sessions: Mutex<BTreeMap<u32, SessionEntry>>,
    /// Sessions that have executed LISTEN.
    listeners: Listeners,
    pub(super) cluster_sessions: ClusterSessions,
    metrics: SqlMetrics,
    pub statement_stats: StatementStats,
    /// Set if the node serves a stopped store read-only: the notice that sessions send at startup.
    offline_notice: Option<SqlError>,
    /// Lists the members of the cluster, starting with this node.
    pub members: OnceLock<Box<dyn Fn() -> Vec<NodeEntry> + Send + Sync>>,
    /// Callback that reloads the configuration.
    reload: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// The connection limit, if the server enforces one.
    pub max_connections: OnceLock<usize>,
    /// How many of those slots only superusers may take.
    pub reserved_connections: OnceLock<usize>,
    /// Set by [`crate::jobs::start`].
    pub(crate) job_env: OnceLock<Arc<dyn crate::jobs::JobEnv>>,
    /// The path of the node's store.
    pub data_directory: OnceLock<String>,
    /// Set while the disk is close to its reserve. Lagging replication slots are then
    /// invalidated.
    pub is_disk_low: AtomicBool,
    /// The newest lease under which a session has passed the commit fence of advisory locks.
    pub(super) fenced_lease: Arc<AtomicU64>,
}

impl Deref for SqlNode {
    type Target = ExecEnv;

    fn deref(&self) -> &ExecEnv {
        &self.env
    }
}

/// A session in the registry.
#[derive(Clone, Default)]
pub struct SessionEntry {
    /// For a fragment, the process id of its statement's session, or 0 if that is unknown. The
    /// user, database, application and query are then empty.
    pub leader: Option<u32>,
    /// Empty for a maintenance task.
    pub user: String,
    pub database: String,
    pub application: String,
    /// Whether this is a replication connection.
    pub is_replication: bool,
    pub connection: Option<Arc<ConnectionInfo>>,
    /// The running or most recent statement. Other sessions see [`SessionEntry::visible_query`].
    pub query: Arc<str>,
    /// `active`, `idle`, `idle in transaction`, `idle in transaction (aborted)`.
    pub state: &'static str,
    /// For `pg_cancel_backend`.
    pub cancel: CancelToken,
    /// Closes the session's connection, if it has one.
    pub terminate: Option<Arc<dyn Fn() + Send + Sync>>,
    /// Session start in microseconds since the Unix epoch.
    pub started: u64,
    /// The session's most recent data-modifying statements.
    pub recent_writes: Arc<RecentWrites>,
    /// Transaction start in the same unit, or 0 outside a transaction.
    pub xact_start: u64,
    /// Statement start, or 0 before the first statement.
    pub query_start: u64,
    /// Time of the last change of `state`.
    pub state_change: u64,
    pub progress: Option<Progress>,
    /// Start of the open transaction, if it is SERIALIZABLE, has read, and may write.
    pub(super) writes_since: Option<i64>,
    /// The transactions that the session is waiting for outside the lock tables.
    pub(super) waits_for: Option<Arc<AwaitedTxns>>,
}

impl SessionEntry {
    /// Creates the entry of a maintenance task that starts at `now`.
    pub(crate) fn maintenance(database: &str, query: &str, cancel: CancelToken, now: u64) -> SessionEntry {
        SessionEntry {
            database: database.to_owned(),
            query: query.into(),
            state: "active",
            cancel,
            started: now,
            xact_start: now,
            query_start: now,
            state_change: now,
            ..SessionEntry::default()
        }
    }

    /// Returns whether the entry counts as a connection to `database`. A maintenance task does not.
    pub fn is_connected_to(&self, database: &str) -> bool {
        self.database == database && !self.user.is_empty()
    }

    /// Returns the start of the statement, without its secrets.
    pub fn visible_query(&self) -> String {
        let text = crate::redact::statement(&self.query);
        text[..text.floor_char_boundary(cluster_sessions::MAX_QUERY_BYTES)].to_owned()
    }
}

impl SqlNode {
    #[boxed]
    pub(super) async fn open_with(
        db: Arc<Db>,
        inspected: InspectedStore,
        offline_notice: Option<SqlError>,
    ) -> Result<Arc<SqlNode>> {
        cairn_sql_system::install();
        let env = ExecEnv::open(db, inspected).await?;
        env.db().set_lock_resolver(lock_resolver(&env));
        let metrics = SqlMetrics { fragments: env.workers.fragments.clone(), ..SqlMetrics::default() };
        let node = Arc::new(SqlNode {
            env,
            plans: PlanCache::default(),
            shipping_history: Default::default(),
            sessions: Mutex::default(),
            listeners: Listeners::default(),
            cluster_sessions: ClusterSessions::default(),
            metrics,
            statement_stats: StatementStats::default(),
            offline_notice,
            members: OnceLock::new(),
            reload: OnceLock::new(),
            max_connections: OnceLock::new(),
            reserved_connections: OnceLock::new(),
            job_env: OnceLock::new(),
            data_directory: OnceLock::new(),
            is_disk_low: AtomicBool::new(false),
            fenced_lease: Arc::default(),
        });
        let weak = Arc::downgrade(&node);
        node.context_source.get_or_init(|| {
            Box::new(move |table, cancel| {
                maintenance_context(&weak.upgrade().ok_or(cairn_txn::TxnError::Canceled)?, table, cancel)
            })
        });
        let collector = Arc::downgrade(&node.env);
        let runtime = node.db().store().env().runtime.clone();
        runtime.spawn(
            "sql garbage",
            cairn_sql_ddl::garbage::run_collector(collector, node.garbage_notify().clone()),
        );
        let follower = run_delivery_task(Arc::downgrade(&node), node.listeners.changed());
        runtime.spawn("notifications", Box::pin(follower));
        node.wake_collector();
        super::shipping::start_workers(&node);
        let weak_node = Arc::downgrade(&node);
        node.db().set_broadcast_handler(Box::new(move |request| {
            weak_node.upgrade().map_or_else(Bytes::new, |node| node.handle_sessions_request(request))
        }));
        Ok(node)
    }

    /// Returns the state that the executor and schema changes use.
    pub fn env(&self) -> &Arc<ExecEnv> {
        &self.env
    }

    /// Commits a transaction that made schema changes, and applies them to the cached catalog.
    pub async fn commit_changes(&self, txn: &mut Txn, changes: &SchemaChanges) -> Result<Timestamp> {
        let apply = |catalog: &mut Catalog, ts| changes.apply_to(catalog, Some(ts));
        if let Err(error) = mark_moved(txn, &changes.suspended_sequences).await {
            txn.rollback().await;
            return Err(error);
        }
        let before = self.catalog();
        if let Err(error) = txn.prepare_catalog_commit(commit_resolver(&before, changes)).await {
            txn.rollback().await;
            return Err(error.into());
        }
        let committed = self.env.commit_and_publish(txn, apply).await?;
        self.place_new_storage(&before, changes);
        Ok(committed)
    }

    /// Returns the key span whose commits the leaseholder counts for the catalog version check.
    pub fn catalog_span() -> (Bytes, Bytes) {
        store::cached_span()
    }

    /// Returns the key that counts the schema changes that went ahead without some shards.
    pub fn partial_change_key() -> Bytes {
        Bytes::from_static(&cairn_sql_catalog::rowenc::PARTIAL_CHANGE_KEY)
    }

    /// Returns the SQL address of the leaseholder of `key`, according to the range cache.
    pub(crate) fn leaseholder_address(&self, key: &[u8]) -> Option<String> {
        let store = self.db().store();
        let node = store.leaseholder_hint(store.cached_ranges().find(key)?.shard)?;
        self.members.get()?().into_iter().find(|member| member.id == node).map(|member| member.sql_address)
    }

    /// Returns the members that respond to this node and are neither drained nor leaving.
    pub(crate) fn live_nodes(&self) -> Vec<NodeEntry> {
        let mut members = self.members.get().map_or_else(Vec::new, |list| list());
        let own = members.first().map(|member| member.id);
        members.retain(|member| {
            !member.is_leaving
                && !self.db().store().is_drained(member.id)
                && (Some(member.id) == own || !self.db().store().is_unreachable(member.id))
        });
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        members
    }

    /// Returns the first lock table key used for object locks.
    pub fn object_lock_start() -> Bytes {
        Bytes::from_static(&[OBJECT_LOCK])
    }

    /// Returns the span of lock table keys used for catalog objects.
    pub fn object_lock_span() -> (Bytes, Bytes) {
        (SqlNode::object_lock_start(), Bytes::from_static(&[OBJECT_LOCK + 1]))
    }

    /// Returns the key span of the notification queue. Gateways subscribe to commits in it.
    pub fn notification_span() -> (Bytes, Bytes) {
        let (start, end) = (index_prefix(ids::NOTIFICATIONS), index_end(ids::NOTIFICATIONS));
        (Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end))
    }

    /// Returns the key span of the history pins that jobs hold.
    pub fn history_pin_span() -> (Bytes, Bytes) {
        let (start, end) = (index_prefix(ids::HISTORY_PINS), index_end(ids::HISTORY_PINS));
        (Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end))
    }

    pub fn listeners(&self) -> &Listeners {
        &self.listeners
    }

    pub fn metrics(&self) -> &SqlMetrics {
        &self.metrics
    }

    /// Returns the startup notice if the node serves a stopped store read-only, and `None` on a
    /// normal node.
    pub fn offline_notice(&self) -> Option<&SqlError> {
        self.offline_notice.as_ref()
    }

    /// Adds a session to the registry.
    pub fn register(&self, id: u32, entry: SessionEntry) {
        self.sessions.lock().insert(id, entry);
    }

    /// Removes a session from the registry.
    pub fn unregister(&self, id: u32) {
        self.sessions.lock().remove(&id);
    }

    pub fn update_session(&self, id: u32, change: impl FnOnce(&mut SessionEntry)) {
        if let Some(entry) = self.sessions.lock().get_mut(&id) {
            change(entry);
        }
    }

    /// Registers the callback that reloads the configuration.
    pub fn on_reload(&self, reload: Box<dyn Fn() + Send + Sync>) {
        let _ = self.reload.set(reload);
    }

    /// Implements `pg_reload_conf`.
    pub fn reload_configuration(&self) {
        self.reload.get().iter().for_each(|reload| reload());
    }

    pub fn connection_of(&self, id: u32) -> Option<Arc<ConnectionInfo>> {
        self.sessions.lock().get(&id)?.connection.clone()
    }

    /// Returns the local session with this process id.
    pub fn session(&self, id: u32) -> Option<SessionEntry> {
        self.sessions.lock().get(&id).cloned()
    }

    /// Returns all local sessions by process id.
    pub fn sessions(&self) -> BTreeMap<u32, SessionEntry> {
        self.sessions.lock().clone()
    }

    /// Returns all local sessions, and the fragments that this node runs, by process id.
    pub(crate) fn backends(&self) -> BTreeMap<u32, SessionEntry> {
        let mut all = self.sessions();
        for (number, fragment) in self.workers.fragments.list() {
            let task = SessionEntry::maintenance("", "", CancelToken::default(), fragment.started);
            all.insert(fragment_id(self, number), SessionEntry { leader: Some(fragment.leader), ..task });
        }
        all
    }

    /// Closes a session's connection.
    pub fn terminate_session(&self, id: u32) {
        let terminate = self.sessions.lock().get(&id).and_then(|session| session.terminate.clone());
        if let Some(terminate) = terminate {
            terminate();
        }
    }

    /// Returns the number of local sessions of a role.
    pub(super) fn count_sessions(&self, user: &str) -> usize {
        self.sessions.lock().values().filter(|session| session.user == user).count()
    }
}
