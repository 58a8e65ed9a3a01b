//! Per-node state that statements use: the database, the catalog cache and identifier counters.
//!
//! The catalog is read once and kept. Changes that this node's sessions make are put into it when they have committed.
//! Those of other nodes are counted by the leaseholder: while its [`Watch`] is the one under which the catalog was
//! read, there were none. Whoever has locked an object compares them; a statement that reads without locking objects
//! has its snapshot drawn under the watch ([`cairn_txn::Txn::expect`]); where something is not found, or the catalog
//! itself is to be read, the leaseholder is asked ([`SqlNode::catch_up`]). So it is for every statement that neither locks nor
//! reads a table, unless that is known to go by no catalog and no role ([`crate::plan::plain`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{CancelToken, Db, LockEntry, Txn, TxnOptions, Watch, unless_canceled};
use parking_lot::{Mutex, RwLock};

use super::spill;
use crate::catalog::counter::{Counter, counters, format_key, update_key};
use crate::catalog::sequence::{Leaving, Sequences};
use crate::catalog::store::{self, system_key};
use crate::catalog::system::inspect::Inspected;
use crate::catalog::{Catalog, FIRST_USER_OID};
use crate::statistics::StatisticsCache;
use crate::storage::ids;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState, settings};

/// So often the catalog is read again where the leaseholder changes meanwhile, and so much later.
const READINGS: u32 = 5;
const BETWEEN_READINGS: Duration = Duration::from_millis(10);

/// Version of the catalog's layout as a whole.
const CATALOG_FORMAT: u64 = 2;

/// The format of a new catalog. It rises with the first thing that an older build would pass over where it must not.
const FIRST_FORMAT: u64 = 1;

/// From this format on there may be roles: a build that does not know them would let everybody in.
const FORMAT_WITH_ROLES: u64 = 2;

/// A schema change on its way from commit to cache.
struct Publication {
    node: Arc<ExecEnv>,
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

/// The part of a node's SQL state that the executor and schema changes use.
pub struct ExecEnv {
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
    /// Indexes being built: listed as garbage in case the node dies, but not yet to be removed.
    building: Mutex<BTreeSet<Oid>>,
    garbage_notify: Arc<tokio::sync::Notify>,
    /// What system views show, which do not wait.
    locks: Mutex<Arc<[LockEntry]>>,
    /// Temporary files so far, which are numbered.
    temp_files: AtomicU64,
    /// What `cairn_internal` shows.
    inspected: Inspected,
    /// Known to the cluster's nodes only.
    secret: Bytes,
}

impl ExecEnv {
    /// Loads the catalog, and first initializes it if the store is new.
    pub async fn open(db: Arc<Db>, inspected: Inspected) -> Result<Arc<ExecEnv>> {
        spill::remove_left(&*db.store().env().temporary).map_err(cairn_txn::TxnError::Storage)?;
        settings::bootstrap(&db, &[]).await?;
        let watch = db.ask_watch().await?;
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
        let (mut catalog, _) = load(&db).await?;
        catalog.version = 1;
        Ok(Arc::new(ExecEnv {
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
            building: Mutex::default(),
            garbage_notify: Arc::new(tokio::sync::Notify::new()),
            locks: Mutex::new(Arc::new([])),
            temp_files: AtomicU64::new(0),
            inspected,
            secret,
            db,
        }))
    }

    /// Where the secret stands that each cluster draws for itself.
    pub fn secret_key() -> Bytes {
        system_key(ids::COUNTERS, counters::SECRET)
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

    /// A number that no other temporary file of this process has.
    pub fn next_temp_file(&self) -> u64 {
        self.temp_files.fetch_add(1, Ordering::Relaxed)
    }

    /// From which verifiers are made for users who have none.
    pub fn secret(&self) -> &[u8] {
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

    /// What `cairn_internal` shows.
    pub fn inspected(&self) -> &Inspected {
        &self.inspected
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
    pub async fn commit_and_publish(
        self: &Arc<ExecEnv>,
        txn: &mut cairn_txn::Txn,
        leaving: &[Arc<Leaving>],
        apply: impl FnOnce(&mut Catalog, Timestamp),
    ) -> Result<Timestamp> {
        self.publishing.fetch_add(1, Ordering::SeqCst);
        let mut publication = Publication { node: Arc::clone(self), guard: None, done: false };
        let turn = Arc::clone(&self.publication).write_owned();
        publication.guard = Some(unless_canceled(txn.cancel_token(), turn).await?);
        leaving.iter().for_each(|leaving| self.sequences.give_up(leaving));
        let outcome = txn.commit().await;
        match &outcome {
            Ok(ts) => self.publish(apply, *ts),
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

    fn publish(&self, apply: impl FnOnce(&mut Catalog, Timestamp), ts: Timestamp) {
        let mut slot = self.catalog.write();
        let mut catalog = (**slot).clone();
        apply(&mut catalog, ts);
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
    pub fn ids_allocated_at(&self) -> Timestamp {
        self.oids.allocated_at().max(self.row_ids.allocated_at())
    }

    /// The first of `n` new hidden row ids.
    pub async fn new_row_ids(&self, n: u64) -> Result<u64> {
        match self.row_ids.try_take(n) {
            Some(first) => Ok(first),
            None => Box::pin(self.row_ids.take(&self.db, n)).await,
        }
    }

    /// Marks an index as being built, as long as the mark exists.
    pub fn begin_building(self: &Arc<ExecEnv>, index: Oid) -> Building {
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

    /// Returns the signal that [`ExecEnv::wake_collector`] sends.
    pub fn garbage_notify(&self) -> &Arc<tokio::sync::Notify> {
        &self.garbage_notify
    }
}

/// An index is being built: there may be writes to it under way. Ids are built once.
pub struct Building {
    node: Arc<ExecEnv>,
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
