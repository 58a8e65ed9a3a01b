//! Per-node state that statements use: the database, the catalog cache and identifier counters.
//!
//! The node reads the catalog once and caches it. It applies its own sessions' schema changes to
//! the cache when they commit. To detect changes made by other nodes, it compares the leaseholder's
//! [`CatalogVersion`] with the version at which it read the catalog (invariant
//! `catalog-freshness`):
//!
//! - A statement that locks an object compares the versions after it has acquired the lock.
//! - A statement that reads without object locks acquires its snapshot on condition that the
//!   version is unchanged ([`cairn_txn::Snapshot::expect_catalog_version`]).
//! - Any other statement requests the version from the leaseholder ([`ExecEnv::refresh_catalog`]),
//!   unless it depends on neither the catalog nor the role
//!   ([`cairn_sql_planner::plan::catalog_independent`]). So does a statement that fails to find a
//!   name, or that reads the catalog itself.
//!
//! If the version has changed, the node asks the leaseholder which rows were written, and reads
//! those. After a lease change it reads all rows, but decodes only those that differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::CacheCharge;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::counter::{self, Counter, counters, format_key, update_key};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::{self, system_key};
use cairn_sql_catalog::system::CatalogCacheBudget;
use cairn_sql_catalog::system::inspect::InspectedStore;
use cairn_sql_catalog::{Catalog, Descriptor, FIRST_USER_OID, settings};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::{CancelToken, CatalogVersion, Db, LockEntry, SingleFlight, Txn, TxnOptions, unless_canceled};
use parking_lot::{Mutex, RwLock};

use crate::parallel::WorkerPool;
use crate::spill;
use crate::statistics::StatisticsCache;
use crate::vector_index::SegmentCache;

/// Maximum number of retries of a catalog load that a lease change interrupts.
const MAX_LOAD_RETRIES: u32 = 5;
const LOAD_RETRY_DELAY: Duration = Duration::from_millis(10);

/// The newest catalog format that this build supports.
const CATALOG_FORMAT: u64 = 2;

/// The format of a new catalog. The stored format is raised when a feature that older builds must
/// not ignore is first used.
const FIRST_FORMAT: u64 = 1;

/// The first format that may contain roles. A build without role support would accept any login.
const FORMAT_WITH_ROLES: u64 = 2;

/// Guard for a schema change between the start of its commit and its publication to the cache.
struct Publication {
    node: Arc<ExecEnv>,
    /// Held from the moment the commit may start.
    guard: Option<tokio::sync::OwnedRwLockWriteGuard<()>>,
    /// Whether the cache reflects the outcome of the commit.
    done: bool,
}

impl Drop for Publication {
    fn drop(&mut self) {
        if !self.done && self.guard.is_some() {
            // The commit may still take effect.
            self.node.invalidate_catalog();
        }
        self.guard = None;
        self.node.publishing.fetch_sub(1, Ordering::SeqCst);
    }
}

/// For each database: a catalog of all databases, and the database's view that was derived from it.
#[derive(Default)]
struct DatabaseCatalogs(Mutex<BTreeMap<Oid, [Arc<Catalog>; 2]>>);

impl DatabaseCatalogs {
    /// Returns one database's view of `whole`, in time proportional to its difference from the
    /// catalog of the previous call.
    fn restrict(&self, whole: Arc<Catalog>, database: Oid) -> Arc<Catalog> {
        let mut parts = self.0.lock();
        let part = match parts.get(&database) {
            Some([of, part]) if Arc::ptr_eq(of, &whole) => return part.clone(),
            Some([of, part]) => whole.for_database_since(database, of, part),
            None => whole.for_database(database).map_or_else(|| whole.clone(), Arc::new),
        };
        parts.retain(|id, _| whole.get(*id).is_some());
        parts.insert(database, [whole, part.clone()]);
        part
    }
}

/// The catalog of the last historical read, from which the next one is derived.
struct HistoricalCatalog {
    ts: Timestamp,
    catalog: Arc<Catalog>,
    /// Its restrictions share its descriptors, so the charge covers them too.
    databases: Arc<DatabaseCatalogs>,
    charge: CacheCharge,
}

/// The part of a node's SQL state that the executor and schema changes use.
pub struct ExecEnv {
    db: Arc<Db>,
    /// Startup time in microseconds since the Unix epoch.
    pub started: u64,
    catalog: RwLock<Arc<Catalog>>,
    database_catalogs: DatabaseCatalogs,
    /// `catalog` includes all commits up to this timestamp.
    loaded_at: Mutex<Timestamp>,
    /// See [`ExecEnv::catalog_changed_at`]. Written under the write lock of `catalog`.
    changed_at: Mutex<Timestamp>,
    /// `None` if the budget has no room for it.
    historical: Mutex<Option<HistoricalCatalog>>,
    /// Limits `historical` and the cached rows of system views.
    pub catalog_cache_budget: CatalogCacheBudget,
    /// The version of `catalog`, readable without the lock.
    version: AtomicU64,
    /// `catalog` includes all changes by other nodes as long as the leaseholder's watch equals this
    /// one. Written after `version`, so it must be read before `version`.
    watch: Mutex<CatalogVersion>,
    refresh_lock: SingleFlight,
    /// Number of schema changes between the start of their commit and their publication. A commit
    /// releases its locks before the cache has the new descriptors. While this is non-zero, a
    /// session that has just locked an object must therefore wait before it trusts the cache.
    publishing: AtomicU32,
    publication: Arc<tokio::sync::RwLock<()>>,
    oids: Counter,
    row_ids: Counter,
    pub workers: WorkerPool,
    /// Activity counters and automatic statistics of tables.
    pub statistics: StatisticsCache,
    pub(crate) vector_segments: SegmentCache,
    /// The number of centroids and postings that vector searches have compared with their queries.
    pub vector_comparisons: AtomicU64,
    /// Indexes being built. They are on the garbage list in case the node dies, but must not be
    /// removed yet.
    building: Mutex<BTreeSet<Oid>>,
    garbage_notify: Arc<tokio::sync::Notify>,
    /// The last fetched list of locks. System views read this copy because they cannot wait.
    locks: Mutex<Arc<[LockEntry]>>,
    /// Counter for naming temporary files.
    temp_files: AtomicU64,
    /// The data source of the `cairn_internal` views.
    inspected: InspectedStore,
    /// Random secret known only to the cluster's nodes.
    secret: Bytes,
    /// Set on a node that runs jobs.
    pub supervisor: OnceLock<crate::background::Supervisor>,
    /// Set by the session layer.
    pub context_source: OnceLock<crate::background::ContextSource>,
}

impl ExecEnv {
    /// Loads the catalog, and first initializes it if the store is new.
    pub async fn open(db: Arc<Db>, inspected: InspectedStore) -> Result<Arc<ExecEnv>> {
        let workers = WorkerPool::default();

        spill::remove_stale_files(&*db.store().env().temporary).map_err(cairn_txn::TxnError::Storage)?;
        settings::bootstrap(&db, &[]).await?;
        let watch = db.fetch_catalog_version().await?;
        update_key(&db, &TxnOptions::default(), &format_key(), &mut |value| {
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
        let secret = update_key(&db, &TxnOptions::default(), &ExecEnv::secret_key(), &mut |value| {
            let new = || (0..4).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            let secret = value.map_or_else(new, Bytes::copy_from_slice);
            Ok((secret.clone(), secret))
        })
        .await?;
        let mut catalog = Catalog::default();
        let (_, loaded_at) = read_catalog(&db, &mut catalog, None, false).await?;
        catalog.version = 1;
        let node = Arc::new(ExecEnv {
            started: db.store().env().clock.wall_micros(),
            catalog: RwLock::new(Arc::new(catalog)),
            database_catalogs: DatabaseCatalogs::default(),
            loaded_at: Mutex::new(loaded_at),
            changed_at: Mutex::new(Timestamp::ZERO),
            historical: Mutex::default(),
            catalog_cache_budget: CatalogCacheBudget::new(db.store().engine().cache_budget()),
            version: AtomicU64::new(1),
            watch: Mutex::new(watch),
            refresh_lock: SingleFlight::default(),
            publishing: AtomicU32::new(0),
            publication: Arc::default(),
            supervisor: OnceLock::new(),
            context_source: OnceLock::new(),
            oids: Counter::new(system_key(ids::COUNTERS, counters::OIDS), FIRST_USER_OID as u64, 64),
            row_ids: Counter::new(system_key(ids::COUNTERS, counters::ROW_IDS), 1, 1 << 20),
            workers,
            statistics: StatisticsCache::default(),
            vector_segments: SegmentCache::default(),
            vector_comparisons: AtomicU64::new(0),
            building: Mutex::default(),
            garbage_notify: Arc::new(tokio::sync::Notify::new()),
            locks: Mutex::new(Arc::new([])),
            temp_files: AtomicU64::new(0),
            inspected,
            secret,
            db,
        });
        node.db.set_fragment_runner(crate::pushdown::server::runner(&node));
        Ok(node)
    }

    /// Returns the key of the cluster's random secret.
    pub fn secret_key() -> Bytes {
        system_key(ids::COUNTERS, counters::SECRET)
    }

    /// Raises the catalog format in `txn`, so that builds without role support refuse to open the
    /// store.
    pub async fn require_roles_format(txn: &mut Txn) -> Result<()> {
        let key = system_key(ids::COUNTERS, counters::FORMAT);
        let format = |stored: &[u8]| stored.try_into().map_or(0, u64::from_le_bytes);
        if txn.get_for_update(&key).await?.is_some_and(|stored| format(&stored) < FORMAT_WITH_ROLES) {
            txn.put(key, Bytes::copy_from_slice(&FORMAT_WITH_ROLES.to_le_bytes())).await?;
        }
        Ok(())
    }

    /// Returns a temporary file number that is unique in this process.
    pub fn next_temp_file(&self) -> u64 {
        self.temp_files.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the secret from which mock password verifiers are derived for users without one.
    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    /// Fetches all locks from the leaseholders, for [`Self::cached_locks`]. Returns a warning
    /// for each unreachable leaseholder.
    pub async fn refresh_locks(&self, cancel: &CancelToken) -> Result<Vec<String>> {
        let (locks, unreachable) = self.db.reachable_locks(cancel).await?;
        *self.locks.lock() = locks.into();
        let warning =
            |range| format!("the leaseholder of range {range} is unreachable: its locks are not shown");
        Ok(unreachable.into_iter().map(warning).collect())
    }

    /// Returns the locks as of the last refresh.
    pub fn cached_locks(&self) -> Arc<[LockEntry]> {
        self.locks.lock().clone()
    }

    /// Returns the data source of the `cairn_internal` views.
    pub fn inspected(&self) -> &InspectedStore {
        &self.inspected
    }

    pub fn db(&self) -> &Arc<Db> {
        &self.db
    }

    /// Returns one database's view of the latest cached catalog.
    pub fn catalog_of(&self, database: Oid) -> Arc<Catalog> {
        self.database_catalogs.restrict(self.catalog(), database)
    }

    /// Returns the latest cached catalog, covering all databases.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.read().clone()
    }

    /// Returns an upper bound of the commit timestamps of the changes that the cached catalog has
    /// received since startup. Call this after reading the catalog.
    pub fn catalog_changed_at(&self) -> Timestamp {
        *self.changed_at.lock()
    }

    fn record_change(&self, ts: Timestamp) {
        let mut changed_at = self.changed_at.lock();
        *changed_at = ts.max(*changed_at);
    }

    pub fn catalog_version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the watch under which the cached catalog is current. A plan is valid only if no
    /// other node has advanced the watch past it. Call this before reading the catalog or its
    /// version.
    pub fn watch(&self) -> CatalogVersion {
        *self.watch.lock()
    }

    /// Brings the catalog cache up to date after `txn` has locked an object. Waits for local schema
    /// changes that are committed but not yet published, and reloads the catalog if the transaction
    /// saw a different watch.
    pub async fn refresh_catalog_for(&self, txn: &Txn) -> Result<()> {
        self.await_publication(&txn.options.cancel).await?;
        if txn.participants.catalog_version(&txn.db) != self.watch() {
            self.refresh_catalog(&txn.options.cancel).await?;
        }
        Ok(())
    }

    /// Brings the catalog cache up to date with all schema changes committed so far, on any node.
    #[boxed]
    pub async fn refresh_catalog(&self, cancel: &CancelToken) -> Result<()> {
        self.await_publication(cancel).await?;
        cancel.add_remote_requests(u64::from(!self.db.has_lease()));
        let mut tries = 0;
        loop {
            match unless_canceled(cancel, self.try_refresh_catalog()).await? {
                // This node lost its lease during the load. Nothing depends on the load yet, and a
                // client that is logging in cannot retry, so retry here.
                Err(error) if error.fields().retryable && tries < MAX_LOAD_RETRIES => tries += 1,
                outcome => return outcome,
            }
            self.db.store().env().runtime.sleep(LOAD_RETRY_DELAY).await;
        }
    }

    /// Like [`Self::refresh_catalog`], but first asks a local or regional leaseholder. It can
    /// miss a change to a table or a login that was made while that leaseholder was cut off. Other
    /// changes to roles, and those to databases, types and routines reach all leaseholders.
    #[boxed]
    pub async fn refresh_catalog_nearby(&self, cancel: &CancelToken) -> Result<()> {
        if let Some(shard_id) = self.db.nearby_shard() {
            self.await_publication(cancel).await?;
            let watch = self.watch();
            let is_stale = !self.db.confirm_catalog_at(shard_id, watch, cancel).await;
            if !cairn_kv::safeguard!(unconfirmed_nearby_catalog, is_stale) && watch == self.watch() {
                return Ok(());
            }
        }
        self.refresh_catalog(cancel).await
    }

    async fn try_refresh_catalog(&self) -> Result<()> {
        // Many sessions may refresh at once. One load serves all sessions whose watch is no newer
        // than it. If each asked for the watch while holding the lock, the last would wait one
        // round trip per earlier session after every lease change.
        let is_busy = self.refresh_lock.is_busy();
        let latest = if is_busy { Some(self.db.fetch_catalog_version().await?) } else { None };
        let is_current = || latest.is_some_and(|latest| latest <= self.watch());
        let Some(_guard) = self.refresh_lock.lock_unless(is_current).await else { return Ok(()) };
        loop {
            // Read the version first. If a commit is abandoned meanwhile, the version changes and
            // the watch must be requested again.
            let before = self.catalog_version();
            let watch = self.db.fetch_catalog_version().await?;
            if watch == self.watch() {
                return Ok(());
            }
            if self.reload(watch, before).await? {
                break;
            }
        }
        // An object may have been dropped.
        self.wake_collector();
        Ok(())
    }

    async fn await_publication(&self, cancel: &CancelToken) -> Result<()> {
        if self.publishing.load(Ordering::SeqCst) > 0 {
            drop(Box::pin(unless_canceled(cancel, self.publication.read())).await?);
        }
        Ok(())
    }

    /// Returns whether a local schema change is committing.
    pub fn is_publishing(&self) -> bool {
        self.publishing.load(Ordering::SeqCst) > 0
    }

    /// Commits a transaction that changed descriptors, and publishes them to the cache. If the
    /// future is dropped midway (the connection closed) or the outcome is ambiguous, the cache is
    /// invalidated and its next user reloads it.
    pub async fn commit_and_publish(
        self: &Arc<ExecEnv>,
        txn: &mut cairn_txn::Txn,
        apply: impl FnOnce(&mut Catalog, Timestamp),
    ) -> Result<Timestamp> {
        self.publishing.fetch_add(1, Ordering::SeqCst);
        let mut publication = Publication { node: Arc::clone(self), guard: None, done: false };
        let turn = Arc::clone(&self.publication).write_owned();
        publication.guard = Some(unless_canceled(&txn.options.cancel, turn).await?);
        let outcome = txn.commit().await;
        match &outcome {
            Ok(ts) => self.publish(apply, *ts),
            // The commit may have succeeded. Only storage knows, and it may be unavailable now.
            Err(cairn_txn::TxnError::Ambiguous(_)) => self.invalidate_catalog(),
            Err(_) => {}
        }
        publication.done = true;
        drop(publication);
        Ok(outcome?)
    }

    /// Forces a reload before the cached catalog is trusted again. The leaseholder does not report
    /// a node's own changes to it, so this resets the local watch.
    fn invalidate_catalog(&self) {
        let mut slot = self.catalog.write();
        let mut catalog = (**slot).clone();
        // A new version makes any load in progress start again.
        catalog.version += 1;
        self.version.store(catalog.version, Ordering::Release);
        *slot = Arc::new(catalog);
        *self.watch.lock() = CatalogVersion::default();
    }

    fn publish(&self, apply: impl FnOnce(&mut Catalog, Timestamp), ts: Timestamp) {
        let mut slot = self.catalog.write();
        let mut catalog = (**slot).clone();
        apply(&mut catalog, ts);
        self.record_change(ts);
        catalog.version += 1;
        self.version.store(catalog.version, Ordering::Release);
        *slot = Arc::new(catalog);
    }

    /// Loads the catalog, which is then at least as new as `watch`. Returns false, without
    /// installing it, if the cached version is no longer `before`: the load may have missed that
    /// change.
    async fn reload(&self, watch: CatalogVersion, before: u64) -> Result<bool> {
        let cached = self.catalog();
        if cached.version != before {
            return Ok(false);
        }
        let mut loaded = (*cached).clone();
        // The log of a new lease does not reach back far enough.
        let loaded_at = Some(*self.loaded_at.lock()).filter(|_| watch.lease == self.watch().lease);
        let (row_id_floor, read_at) = read_catalog(&self.db, &mut loaded, loaded_at, true).await?;
        self.raise_row_id_floor(row_id_floor);
        let mut slot = self.catalog.write();
        if slot.version != before {
            return Ok(false);
        }
        let unchanged = loaded.roles.same_as(&slot.roles);
        loaded.roles.changed_at = if unchanged { slot.roles.changed_at } else { read_at };
        self.record_change(read_at);
        loaded.version = before + 1;
        self.version.store(loaded.version, Ordering::Release);
        *slot = Arc::new(loaded);
        *self.loaded_at.lock() = read_at;
        *self.watch.lock() = watch;
        Ok(true)
    }

    /// Loads the catalog as of `ts`.
    pub async fn catalog_at(&self, ts: Timestamp) -> Result<Catalog> {
        Ok(Arc::unwrap_or_clone(self.historical_catalog(ts).await?))
    }

    /// Loads one database's view of the catalog as of `ts`.
    pub async fn database_catalog_at(&self, ts: Timestamp, database: Oid) -> Result<Catalog> {
        let whole = self.historical_catalog(ts).await?;
        let databases = self.historical.lock().as_ref().map(|cached| cached.databases.clone());
        Ok(Arc::unwrap_or_clone(databases.unwrap_or_default().restrict(whole, database)))
    }

    #[boxed]
    async fn historical_catalog(&self, ts: Timestamp) -> Result<Arc<Catalog>> {
        let last = self.historical.lock().as_ref().map(|cached| (cached.ts, cached.catalog.clone()));
        let mut catalog = last.as_ref().map_or_else(Catalog::default, |(_, last)| (**last).clone());
        let options = TxnOptions { as_of: Some(ts), read_only: true, ..TxnOptions::default() };
        let mut txn = self.db.begin(options);
        let loaded = async {
            txn.begin_statement().await?;
            // This fails if `ts` cannot be read, whether or not the catalog has changed.
            txn.get(&format_key()).await?;
            let changed = match last {
                Some((last, _)) => self.db.catalog_changes(last.min(ts), last.max(ts)).await?,
                None => None,
            };
            let refreshed = store::refresh(&mut txn, &mut catalog, changed.as_deref(), &|_, _| {}).await;
            refreshed.map(|()| changed.is_some_and(|changed| changed.is_empty()))
        };
        let loaded = loaded.await;
        txn.rollback().await;
        let is_unchanged = loaded?;
        let catalog = Arc::new(catalog);
        self.cache_historical(ts, catalog.clone(), is_unchanged);
        Ok(catalog)
    }

    /// Replaces the cached historical catalog, or discards it if the new one exceeds the budget.
    fn cache_historical(&self, ts: Timestamp, catalog: Arc<Catalog>, is_unchanged: bool) {
        let mut slot = self.historical.lock();
        // Dropping the old charge makes room for the new one.
        let (databases, old_bytes) = slot.take().map(|old| (old.databases, old.charge.bytes())).unzip();
        let bytes = old_bytes.filter(|_| is_unchanged).unwrap_or_else(|| catalog.estimated_bytes());
        let (databases, charge) = (databases.unwrap_or_default(), self.catalog_cache_budget.charge(bytes));
        *slot = charge.map(|charge| HistoricalCatalog { ts, catalog, databases, charge });
    }

    /// Allocates an OID.
    pub async fn new_oid(&self) -> Result<Oid> {
        let oid = self.oids.take(&self.db, 1).await?;
        // The upper half of the OID space is reserved for the array types of table row types.
        let oid = i32::try_from(oid).map(i32::cast_unsigned);
        oid.map_err(|_| SqlError::new(SqlState::PROGRAM_LIMIT, "out of object identifiers"))
    }

    /// Returns a timestamp at which all OIDs and hidden row ids used on this node were allocated.
    pub fn ids_allocated_at(&self) -> Timestamp {
        self.oids.allocated_at().max(self.row_ids.allocated_at())
    }

    /// Allocates `n` consecutive hidden row ids and returns the first.
    pub async fn new_row_ids(&self, n: u64) -> Result<u64> {
        match self.row_ids.try_take(n) {
            Some(first) => Ok(first),
            None => Box::pin(self.row_ids.take(&self.db, n)).await,
        }
    }

    /// Discards this node's reserved row ids below `floor`, which a restored table may contain.
    /// Must precede the table's publication in the cache (invariant `restored-row-ids`).
    pub fn raise_row_id_floor(&self, floor: u64) {
        self.row_ids.raise_floor(floor);
    }

    /// Marks an index as being built until the returned guard is dropped.
    pub fn begin_index_build(self: &Arc<ExecEnv>, index: Oid) -> IndexBuildGuard {
        self.building.lock().insert(index);
        IndexBuildGuard { node: self.clone(), index }
    }

    pub fn is_building(&self, index: Oid) -> bool {
        self.building.lock().contains(&index)
    }

    /// Wakes the garbage collector of dropped indexes.
    pub fn wake_collector(&self) {
        self.garbage_notify.notify_one();
    }

    /// Returns the signal that [`ExecEnv::wake_collector`] sends.
    pub fn garbage_notify(&self) -> &Arc<tokio::sync::Notify> {
        &self.garbage_notify
    }
}

/// Marks an index as being built, so writes to it may be in flight. Each index id is built only
/// once.
pub struct IndexBuildGuard {
    node: Arc<ExecEnv>,
    index: Oid,
}

impl IndexBuildGuard {
    pub fn index(&self) -> Oid {
        self.index
    }
}

impl std::fmt::Debug for IndexBuildGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Building({})", self.index)
    }
}

impl Drop for IndexBuildGuard {
    fn drop(&mut self) {
        self.node.building.lock().remove(&self.index);
        self.node.wake_collector();
    }
}

/// Updates `catalog`, which includes all commits up to `loaded_at`, from storage. Returns the row
/// id floor and the read timestamp. With `stamps_changes`, changed objects get that timestamp as
/// the time of their change.
#[boxed]
async fn read_catalog(
    db: &Arc<Db>,
    catalog: &mut Catalog,
    loaded_at: Option<Timestamp>,
    stamps_changes: bool,
) -> Result<(u64, Timestamp)> {
    let mut txn = db.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
    let loaded = async {
        txn.begin_statement().await?;
        loop {
            let row_id_floor = counter::read(&mut txn, counters::ROW_ID_FLOOR).await?;
            let read_at = txn.read_ts().await?;
            let changed = match loaded_at {
                Some(loaded_at) => db.catalog_changes(loaded_at, read_at).await?,
                None => None,
            };
            let changed_at = if stamps_changes { read_at } else { Timestamp::ZERO };
            let stamp = |old: Option<&Descriptor>, object: &mut Descriptor| {
                let old = old.filter(|old| old.version == object.version);
                object.header_mut().changed_at = old.map_or(changed_at, |old| old.changed_at);
                if let Some(table) = object.as_table_mut() {
                    let old = old.and_then(Descriptor::as_table);
                    table.layout_changed_at = old.map_or(changed_at, |old| old.layout_changed_at);
                }
            };
            let mut updated = catalog.clone();
            store::refresh(&mut txn, &mut updated, changed.as_deref(), &stamp).await?;
            // The snapshot advances if the shard moves. The keys and stamps hold only for one.
            if txn.read_ts().await? == read_at {
                *catalog = updated;
                return Ok((row_id_floor, read_at));
            }
        }
    };
    let loaded = loaded.await;
    txn.rollback().await;
    loaded
}
