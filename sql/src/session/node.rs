//! What the sessions of a node share.
//!
//! The catalog is read once and kept. Changes that this node's sessions make are put into it when they have committed.
//! Those of other nodes are counted by the leaseholder: while its [`Watch`] is the one under which the catalog was
//! read, there were none. Whoever has locked an object compares them; a statement that reads without locking objects
//! has its snapshot drawn under the watch ([`cairn_txn::Txn::expect`]); where something is not found, or the catalog
//! itself is to be read, the leaseholder is asked ([`SqlNode::catch_up`]). So it is for every statement that neither locks nor
//! reads a table, unless that is known to go by no catalog and no role ([`crate::plan::plain`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{CancelToken, Db, LockEntry, Txn, TxnOptions, Watch, unless_canceled};
use parking_lot::{Mutex, RwLock};

use super::conflict::Changes;
use super::elsewhere::Elsewhere;
use super::figures::Figures;
use super::metrics::SqlMetrics;
use super::outlast::Outlasted;
use super::plan_cache::PlanCache;
use crate::catalog::counter::{Counter, update_key};
use crate::catalog::sequence::Sequences;
use crate::catalog::store::{self, system_key};
use crate::catalog::{Catalog, FIRST_USER_OID, Oid};
use crate::ddl::SchemaChanges;
use crate::exec::spill;
use crate::expr::ConnectionInfo;
use crate::inspect::Inspected;
use crate::notify::listeners::{Listeners, follow_for_ever};
use crate::statistics::StatisticsCache;
use crate::storage::key::{index_end, index_prefix};
use crate::storage::{OBJECT_LOCK, ids};
use crate::{Result, SqlError, SqlState};

/// So often the catalog is read again where the leaseholder changes meanwhile, and so much later.
const READINGS: u32 = 5;
const BETWEEN_READINGS: Duration = Duration::from_millis(10);

/// Version of the catalog's layout as a whole.
const CATALOG_FORMAT: u64 = 2;

/// The format of a new catalog. It rises with the first thing that an older build would pass over where it must not.
const FIRST_FORMAT: u64 = 1;

/// From this format on there may be roles: a build that does not know them would let everybody in.
const FORMAT_WITH_ROLES: u64 = 2;

/// Keys of the table of counters.
mod counters {
    pub const FORMAT: u64 = 0;
    pub const OIDS: u64 = 1;
    pub const ROW_IDS: u64 = 2;
    pub const SECRET: u64 = 3;
}

/// A schema change on its way from commit to cache.
struct Publication {
    node: Arc<SqlNode>,
    /// Held once the commit may begin.
    guard: Option<tokio::sync::OwnedRwLockWriteGuard<()>>,
    /// The cache has what was committed.
    done: bool,
}

impl Drop for Publication {
    fn drop(&mut self) {
        if !self.done && self.guard.is_some() {
            // The commit may be on its way.
            self.node.doubt();
        }
        self.guard = None;
        self.node.publishing.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A node's SQL state, shared by its sessions: catalog cache, plan cache, registry of sessions.
pub struct SqlNode {
    db: Arc<Db>,
    /// When it was opened, microseconds since the Unix epoch.
    pub started: u64,
    catalog: RwLock<Arc<Catalog>>,
    /// The catalog as databases see it, behind the one of which that was made.
    parts: Mutex<BTreeMap<Oid, [Arc<Catalog>; 2]>>,
    /// `catalog`'s version, to look at without the lock.
    version: AtomicU64,
    /// No other node has changed what is in `catalog` while the leaseholder's watch is this one. It is put down behind
    /// the version, and so read before it.
    watch: Mutex<Watch>,
    catching_up: tokio::sync::Mutex<()>,
    /// Schema changes between the start of their commit and their publication. While there are
    /// any, who has just locked an object waits before it trusts the cached catalog: the commit
    /// releases locks before the cache has the new descriptors.
    publishing: AtomicU32,
    publication: Arc<tokio::sync::RwLock<()>>,
    oids: Counter,
    row_ids: Counter,
    /// Sequences in use.
    pub sequences: Sequences,
    /// Activity counters and automatic statistics of tables.
    pub statistics: StatisticsCache,
    /// Plans.
    pub plans: PlanCache,
    sessions: Mutex<BTreeMap<u32, SessionEntry>>,
    /// Indexes being built: listed as garbage in case the node dies, but not yet to be removed.
    building: Mutex<BTreeSet<Oid>>,
    garbage_notify: Arc<tokio::sync::Notify>,
    /// Sessions that listen to notifications.
    listeners: Listeners,
    /// Sessions of other nodes.
    pub(super) elsewhere: Elsewhere,
    metrics: SqlMetrics,
    /// What statements have taken.
    pub figures: Figures,
    /// What system views show, which do not wait.
    locks: Mutex<Arc<[LockEntry]>>,
    /// Temporary files so far, which are numbered.
    temp_files: AtomicU64,
    /// What `cairn_internal` shows.
    inspected: Inspected,
    /// Of a stopped store, which is only read: what sessions are told of it.
    stopped: Option<SqlError>,
    /// Known to the cluster's nodes only.
    secret: Bytes,
    /// Reads the configuration again.
    reload: OnceLock<Box<dyn Fn() + Send + Sync>>,
    /// How many clients the node serves at once, where somebody counts them.
    pub max_connections: OnceLock<usize>,
    /// How many of those slots only superusers may take.
    pub reserved_connections: OnceLock<usize>,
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
    /// Where the secret stands that each cluster draws for itself.
    pub fn secret_key() -> Bytes {
        system_key(ids::COUNTERS, counters::SECRET)
    }

    /// Returns the key of the catalog's format version, which the first node to open a store writes.
    pub(super) fn format_key() -> Bytes {
        system_key(ids::COUNTERS, counters::FORMAT)
    }

    /// Has builds that do not know of roles refuse the store from `txn`'s commit on.
    pub async fn need_roles(txn: &mut Txn) -> Result<()> {
        let key = system_key(ids::COUNTERS, counters::FORMAT);
        let format = |stored: &[u8]| stored.try_into().map_or(0, u64::from_le_bytes);
        if txn.get_for_update(&key).await?.is_some_and(|stored| format(&stored) < FORMAT_WITH_ROLES) {
            txn.put(key, Bytes::copy_from_slice(&FORMAT_WITH_ROLES.to_le_bytes())).await?;
        }
        Ok(())
    }

    pub(super) async fn open_with(
        db: Arc<Db>,
        inspected: Inspected,
        stopped: Option<SqlError>,
    ) -> Result<Arc<SqlNode>> {
        spill::remove_left(&*db.store().env().temporary).map_err(cairn_txn::TxnError::Storage)?;
        super::settings::bootstrap(&db, &[]).await?;
        let watch = db.ask_watch().await?;
        let format_key = SqlNode::format_key();
        update_key(&db, &TxnOptions::default(), &format_key, &mut |value| {
            let format = match value {
                None => FIRST_FORMAT,
                Some(bytes) => u64::from_le_bytes(bytes.try_into().map_err(|_| {
                    SqlError::new(SqlState::DATA_CORRUPTED, "stored catalog format is malformed")
                })?),
            };
            if format > CATALOG_FORMAT {
                return Err(SqlError::new(
                    SqlState::DATA_CORRUPTED,
                    format!(
                        "catalog format {format} is newer than this binary's {CATALOG_FORMAT}: use a newer cairn"
                    ),
                ));
            }
            Ok((Bytes::copy_from_slice(&format.to_le_bytes()), ()))
        })
        .await?;
        let rng = db.store().env().rng.clone();
        let secret = update_key(&db, &TxnOptions::default(), &SqlNode::secret_key(), &mut |value| {
            let new = || (0..4).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            let secret = value.map_or_else(new, Bytes::copy_from_slice);
            Ok((secret.clone(), secret))
        })
        .await?;
        let (mut catalog, _) = load(&db).await?;
        catalog.version = 1;
        let node = Arc::new(SqlNode {
            started: db.store().env().clock.wall_micros(),
            catalog: RwLock::new(Arc::new(catalog)),
            parts: Mutex::default(),
            version: AtomicU64::new(1),
            watch: Mutex::new(watch),
            catching_up: tokio::sync::Mutex::new(()),
            publishing: AtomicU32::new(0),
            publication: Arc::default(),
            oids: Counter::new(system_key(ids::COUNTERS, counters::OIDS), FIRST_USER_OID as u64, 64),
            row_ids: Counter::new(system_key(ids::COUNTERS, counters::ROW_IDS), 1, 1 << 20),
            sequences: Sequences::default(),
            statistics: StatisticsCache::default(),
            plans: PlanCache::default(),
            sessions: Mutex::default(),
            building: Mutex::default(),
            garbage_notify: Arc::new(tokio::sync::Notify::new()),
            listeners: Listeners::default(),
            elsewhere: Elsewhere::default(),
            metrics: SqlMetrics::default(),
            figures: Figures::default(),
            locks: Mutex::new(Arc::new([])),
            temp_files: AtomicU64::new(0),
            inspected,
            stopped,
            secret,
            reload: OnceLock::new(),
            max_connections: OnceLock::new(),
            reserved_connections: OnceLock::new(),
            db,
        });
        let collector = Arc::downgrade(&node);
        let runtime = node.db.store().env().runtime.clone();
        runtime.spawn(
            "sql garbage",
            Box::pin(crate::ddl::garbage::collect_for_ever(collector, node.garbage_notify.clone())),
        );
        let follower = follow_for_ever(Arc::downgrade(&node), node.listeners.changed());
        runtime.spawn("notifications", Box::pin(follower));
        node.wake_collector();
        let asked = Arc::downgrade(&node);
        node.db.on_question(Box::new(move |question| {
            asked.upgrade().map_or_else(Bytes::new, |node| node.tell_of_sessions(question))
        }));
        Ok(node)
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

    /// A number that no other temporary file of this process has.
    pub fn next_temp_file(&self) -> u64 {
        self.temp_files.fetch_add(1, Ordering::Relaxed)
    }

    /// From which verifiers are made for users who have none.
    pub(super) fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// Asks the leaseholders for all locks, for [`SqlNode::seen_locks`]. Returns a warning for each that is not reached.
    pub async fn look_up_locks(&self, cancel: &CancelToken) -> Result<Vec<String>> {
        let (locks, unreached) = self.db.reached_locks(cancel).await?;
        *self.locks.lock() = locks.into();
        let warning =
            |range| format!("the leaseholder of range {range} is not reached: its locks are left out");
        Ok(unreached.into_iter().map(warning).collect())
    }

    /// The locks that there were when they were looked up last.
    pub fn seen_locks(&self) -> Arc<[LockEntry]> {
        self.locks.lock().clone()
    }

    /// What is measured of the sessions.
    pub fn metrics(&self) -> &SqlMetrics {
        &self.metrics
    }

    /// What `cairn_internal` shows.
    pub fn inspected(&self) -> &Inspected {
        &self.inspected
    }

    /// Of a stopped store, which is only read: what sessions are told of it.
    pub fn stopped(&self) -> Option<&SqlError> {
        self.stopped.as_ref()
    }

    /// The database below.
    pub fn db(&self) -> &Arc<Db> {
        &self.db
    }

    /// The newest catalog as it is seen in a database.
    pub fn catalog_of(&self, database: Oid) -> Arc<Catalog> {
        let whole = self.catalog();
        let mut parts = self.parts.lock();
        let part = match parts.get(&database) {
            Some([of, part]) if Arc::ptr_eq(of, &whole) => return part.clone(),
            Some([of, part]) => whole.within_since(database, of, part),
            None => whole.within(database).map_or_else(|| whole.clone(), Arc::new),
        };
        parts.retain(|id, _| whole.get(*id).is_some());
        parts.insert(database, [whole, part.clone()]);
        part
    }

    /// The newest catalog, of all databases.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.read().clone()
    }

    /// The newest catalog's version.
    pub fn catalog_version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// What no other node may have gone beyond where a plan from the newest catalog is to be right. To be asked for
    /// before that catalog, or its version, is.
    pub fn watch(&self) -> Watch {
        *self.watch.lock()
    }

    /// After `txn` has locked an object: waits for schema changes of this node that have committed but are not yet
    /// in the cache, and takes up those of other nodes.
    pub async fn catch_up_with(&self, txn: &Txn) -> Result<()> {
        self.await_publication(txn.cancel_token()).await?;
        if txn.watch() != self.watch() {
            Box::pin(self.catch_up(txn.cancel_token())).await?;
        }
        Ok(())
    }

    /// Takes up the schema changes of other nodes that have committed up to now.
    pub async fn catch_up(&self, cancel: &CancelToken) -> Result<()> {
        self.await_publication(cancel).await?;
        let mut tries = 0;
        loop {
            match unless_canceled(cancel, self.take_up()).await? {
                // This node's lease has gone under the reading. Nothing rests on that yet, and who logs in could not try again.
                Err(error) if error.fields().retryable && tries < READINGS => tries += 1,
                outcome => return outcome,
            }
            self.db.store().env().runtime.sleep(BETWEEN_READINGS).await;
        }
    }

    async fn take_up(&self) -> Result<()> {
        // Many may ask at once, and one reading of the catalog does for all whose answers it is as new as. To ask again in turn would
        // keep the last session waiting for a round trip of each before it, with every new lease.
        let is_busy = self.catching_up.try_lock().is_err();
        let asked = if is_busy { Some(self.db.ask_watch().await?) } else { None };
        let is_taken_up = || asked.is_some_and(|asked| asked <= self.watch());
        if is_taken_up() {
            return Ok(());
        }
        let _turn = self.catching_up.lock().await;
        if is_taken_up() {
            return Ok(());
        }
        loop {
            // Where a commit is given up meanwhile, it has to be asked behind that.
            let before = self.catalog_version();
            let watch = self.db.ask_watch().await?;
            if watch == self.watch() {
                return Ok(());
            }
            if self.reload(watch, before).await? {
                break;
            }
        }
        // Something may have been dropped.
        self.wake_collector();
        Ok(())
    }

    async fn await_publication(&self, cancel: &CancelToken) -> Result<()> {
        if self.publishing.load(Ordering::SeqCst) > 0 {
            drop(Box::pin(unless_canceled(cancel, self.publication.read())).await?);
        }
        Ok(())
    }

    /// Whether a schema change is committing now.
    pub fn is_publishing(&self) -> bool {
        self.publishing.load(Ordering::SeqCst) > 0
    }

    /// Commits a transaction that changed descriptors and publishes them. If this is dropped half way
    /// (the connection ended), or nobody knows what became of the commit, the next who looks at the catalog reads it.
    pub async fn commit_changes(
        self: &Arc<SqlNode>,
        txn: &mut cairn_txn::Txn,
        changes: &SchemaChanges,
    ) -> Result<Timestamp> {
        self.publishing.fetch_add(1, Ordering::SeqCst);
        let mut publication = Publication { node: Arc::clone(self), guard: None, done: false };
        let turn = Arc::clone(&self.publication).write_owned();
        publication.guard = Some(unless_canceled(txn.cancel_token(), turn).await?);
        changes.leaving.iter().for_each(|leaving| self.sequences.give_up(leaving));
        let outcome = txn.commit().await;
        match &outcome {
            Ok(ts) => self.publish(changes, *ts),
            // It may have taken effect: only storage knows, which may not answer now.
            Err(cairn_txn::TxnError::Ambiguous(_)) => self.doubt(),
            Err(_) => {}
        }
        publication.done = true;
        drop(publication);
        Ok(outcome?)
    }

    /// Nobody relies on the cached catalog before it is read again. The leaseholder does not tell a node of its own
    /// changes, so that it is the watch that is given up.
    fn doubt(&self) {
        let mut slot = self.catalog.write();
        let mut catalog = (**slot).clone();
        // Who is reading it now reads it again.
        catalog.version += 1;
        self.version.store(catalog.version, Ordering::Release);
        *slot = Arc::new(catalog);
        *self.watch.lock() = Watch::default();
    }

    fn publish(&self, changes: &SchemaChanges, ts: Timestamp) {
        let mut slot = self.catalog.write();
        let mut catalog = (**slot).clone();
        changes.bring(&mut catalog, Some(ts));
        catalog.version += 1;
        self.version.store(catalog.version, Ordering::Release);
        *slot = Arc::new(catalog);
    }

    /// Reads the catalog, which is at least as new as `watch` says. False: the cached one is not of the version `before` any more,
    /// by a change that may not have been read.
    async fn reload(&self, watch: Watch, before: u64) -> Result<bool> {
        let (mut loaded, read_at) = load(&self.db).await?;
        let mut slot = self.catalog.write();
        if slot.version != before {
            return Ok(false);
        }
        let tables: Vec<_> = loaded.all().cloned().collect();
        for table in tables {
            let mut table = (*table).clone();
            (table.changed_at, table.laid_out_at) = match slot.get(table.id) {
                Some(old) if old.version == table.version => (old.changed_at, old.laid_out_at),
                _ => (read_at, read_at),
            };
            loaded.put(Arc::new(table));
        }
        let unchanged = loaded.roles.are(&slot.roles);
        loaded.roles.changed_at = if unchanged { slot.roles.changed_at } else { read_at };
        loaded.version = before + 1;
        self.version.store(loaded.version, Ordering::Release);
        *slot = Arc::new(loaded);
        *self.watch.lock() = watch;
        Ok(true)
    }

    /// The catalog as it was at `ts`.
    pub async fn catalog_at(&self, ts: Timestamp) -> Result<Catalog> {
        let options = TxnOptions { as_of: Some(ts), read_only: true, ..TxnOptions::default() };
        let mut txn = self.db.begin(options);
        txn.begin_statement().await?;
        let catalog = store::load(&mut txn).await;
        txn.rollback().await;
        catalog
    }

    /// A new OID.
    pub async fn new_oid(&self) -> Result<Oid> {
        let oid = self.oids.take(&self.db, 1).await?;
        // Those of the upper half belong to arrays over the rows of tables.
        let oid = i32::try_from(oid).map(i32::cast_unsigned);
        oid.map_err(|_| SqlError::new(SqlState::PROGRAM_LIMIT, "out of object identifiers"))
    }

    /// Returns a timestamp at which all OIDs and hidden row ids used on this node were allocated.
    pub(super) fn ids_allocated_at(&self) -> Timestamp {
        self.oids.allocated_at().max(self.row_ids.allocated_at())
    }

    /// The first of `n` new hidden row ids.
    pub async fn new_row_ids(&self, n: u64) -> Result<u64> {
        match self.row_ids.try_take(n) {
            Some(first) => Ok(first),
            None => Box::pin(self.row_ids.take(&self.db, n)).await,
        }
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

    /// Marks an index as being built, as long as the mark exists.
    pub fn begin_building(self: &Arc<SqlNode>, index: Oid) -> Building {
        self.building.lock().insert(index);
        Building { node: self.clone(), index }
    }

    /// Whether an index is being built.
    pub fn is_building(&self, index: Oid) -> bool {
        self.building.lock().contains(&index)
    }

    /// Sends the collector of dropped indexes to look for work.
    pub fn wake_collector(&self) {
        self.garbage_notify.notify_one();
    }
}

/// An index is being built: there may be writes to it under way. Ids are built once.
pub struct Building {
    node: Arc<SqlNode>,
    index: Oid,
}

impl Building {
    /// Which.
    pub fn index(&self) -> Oid {
        self.index
    }
}

impl std::fmt::Debug for Building {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Building({})", self.index)
    }
}

impl Drop for Building {
    fn drop(&mut self) {
        self.node.building.lock().remove(&self.index);
        self.node.wake_collector();
    }
}

/// The stored catalog now, and when that is.
async fn load(db: &Arc<Db>) -> Result<(Catalog, Timestamp)> {
    let mut txn = db.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
    let loaded = async {
        txn.begin_statement().await?;
        Ok((store::load(&mut txn).await?, txn.read_ts().await?))
    };
    let loaded = loaded.await;
    txn.rollback().await;
    loaded
}
