//! Transactional schema changes (DDL).
//!
//! A schema change locks its objects exclusively, whereas other statements lock them in shared
//! mode. It then reads the newest descriptor, refreshes the transaction past that descriptor's
//! commit timestamp (invariant `catalog-freshness`), and writes new descriptors like ordinary rows.
//! The transaction sees its own changes through [`SchemaChanges`], and its commit publishes them to
//! the node's catalog cache. [`garbage`] later removes the data of dropped indexes.
//!
//! Some changes, such as CREATE TRIGGER, do not affect how rows are read, so readers need neither
//! wait nor refresh. These take the same weaker lock as in PostgreSQL ([`Ddl::strength`]).

mod call;
mod cast;
mod collation;
mod consistency;
mod database;
mod dependents;
mod event_trigger;
mod extension;
pub mod garbage;
pub mod index;
mod large_object;
mod nesting;
mod operator;
mod publication;
pub mod restore;
mod routine;
mod rule;
mod schema;
mod schema_distribution;
mod security;
mod sequence;
mod statistics;
mod subscription;
mod table;
mod tablespace;
mod template;
mod text_search;
mod trigger;
mod unattended;
mod unsupported;
mod user_type;
mod version_gate;
mod view;

pub use security::default_privileges::PendingDefaultPrivileges;
pub use security::own_role::PendingRole;
pub use security::role_settings::PendingRoleSettings;
pub use table::column::column_position;
pub use table::temporary::TempRelations;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::encoding::{self, Direction};
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::change_log::{LogLevel, LogTopic};
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::{Role, SessionRoles};
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::{NAME_LOCK, object_lock};
use cairn_sql_catalog::shared_map::SharedMap;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, ObjectHeader, TableDesc, oids, store, system};
use cairn_sql_exec::ExecEnv;
use cairn_sql_exec::dml::foreign_key::DeferredEvent;
use cairn_sql_exec::node::IndexBuildGuard;
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::ObjectName;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::{LockStrength, Txn};
use parking_lot::Mutex;

pub use call::DdlRoutineInvoker;
pub use database::SessionRegistry;
pub use extension::script::PendingScript;

/// A transaction's uncommitted changes to the catalog.
#[derive(Clone, Debug, Default)]
pub struct SchemaChanges {
    /// The changed descriptors. `None` means dropped.
    pub descriptors: DescriptorChanges,
    /// The changed objects for which the way of reading rows has changed.
    pub layout_changed: BTreeSet<Oid>,
    /// The enum types that were created outside any subtransaction.
    pub new_enums: BTreeSet<Oid>,
    /// The changed roles. `None` means dropped.
    pub roles: BTreeMap<Oid, Option<Arc<Role>>>,
    /// The unreachable tablespaces without which changes to logins may commit. The client has been
    /// warned of each.
    pub skipped_tablespaces: BTreeSet<u8>,
    /// Changes by roles to themselves that the commit has yet to write. Disjoint from `roles`.
    pub pending_roles: BTreeMap<Oid, PendingRole>,
    /// Changes to default privileges that the commit has yet to write.
    pub default_privileges: PendingDefaultPrivileges,
    /// Changes to per-database role settings that the commit has yet to write.
    pub role_settings: PendingRoleSettings,
    /// Whether the commit has yet to add members of publications to the database's log scope.
    pub extends_publication: bool,
    /// Incremented by every change and every rollback. It is part of the version of the
    /// transaction's private catalog.
    pub count: u64,
    /// Marks for the indexes that this transaction builds. They are held until it ends.
    pub building: Vec<Arc<IndexBuildGuard>>,
    /// Indexes built from rows that differ from those in this transaction's snapshot.
    pub indexes_after_snapshot: Vec<Oid>,
    /// The keys of the sequence states that this transaction replaces. The commit writes them.
    pub suspended_sequences: Vec<Bytes>,
    /// Indexes that must be backfilled after the commit.
    pub pending_backfills: Vec<PendingBackfill>,
    /// A partition whose concurrent detach must be completed after the commit.
    pub detaching: Option<Oid>,
    /// Whether the commit leaves work for the garbage collector.
    pub has_garbage: bool,
    /// The session's temporary relations, without this transaction's changes.
    pub temporary: Arc<TempRelations>,
    overlay_cache: OverlayCache,
}

/// An index that exists in the catalog but has no entries yet for older rows (see
/// [`index::concurrent`]).
#[derive(Clone, Debug)]
pub struct PendingBackfill {
    /// The table's descriptor, including the index.
    pub table: Arc<TableDesc>,
    pub index: Oid,
    /// The index that this one replaces once it is complete.
    pub replaces: Option<Oid>,
}

/// New descriptors by OID. `None` means dropped.
pub type DescriptorChanges = SharedMap<Oid, Option<Descriptor>>;

/// Caches the last result of [`SchemaChanges::apply`] with its inputs. Each statement needs the
/// transaction's catalog several times and changes little of it.
#[derive(Clone, Debug, Default)]
struct OverlayCache(Arc<Mutex<Option<CachedOverlay>>>);

#[derive(Debug)]
struct CachedOverlay {
    base: Arc<Catalog>,
    descriptors: DescriptorChanges,
    /// True if there were changes that `descriptors` does not reflect, such as those to roles.
    has_other_changes: bool,
    temporary: Arc<TempRelations>,
    result: Arc<Catalog>,
}

impl SchemaChanges {
    /// Discards all changes for a retry of the transaction. Keeps the marks of the index builds
    /// that it has started.
    pub fn reset_for_retry(&mut self) {
        *self = SchemaChanges {
            building: std::mem::take(&mut self.building),
            temporary: self.temporary.clone(),
            count: self.count + 1,
            ..SchemaChanges::default()
        };
    }

    /// Rolls back to an earlier copy of the changes. Index builds started since then stay marked
    /// until the transaction ends. `count` still advances, so that no catalog version is reused.
    pub fn roll_back_to(&mut self, to: SchemaChanges) {
        if self.count == to.count {
            return;
        }
        *self = SchemaChanges {
            building: std::mem::take(&mut self.building),
            has_garbage: self.has_garbage,
            count: self.count + 1,
            ..to
        };
    }

    pub fn is_empty(&self) -> bool {
        self.descriptors.is_empty() && self.roles.is_empty() && !self.has_pending_writes()
    }

    /// Returns whether the commit has to write default privileges, roles, their settings or a log scope.
    pub fn has_pending_writes(&self) -> bool {
        !self.default_privileges.is_empty()
            || !self.pending_roles.is_empty()
            || !self.role_settings.is_empty()
            || self.extends_publication
    }

    /// Applies the changes to `catalog`. `ts` is the commit timestamp, or `None` if they are
    /// uncommitted.
    pub fn apply_to(&self, catalog: &mut Catalog, ts: Option<Timestamp>) {
        for (id, object) in self.descriptors.iter() {
            match (object, ts) {
                (Some(object), None) => catalog.put(object),
                (Some(object), Some(_)) if object.is_temporary() => {}
                (Some(object), Some(ts)) => {
                    let mut object = user_type::with_committed_labels(object);
                    object.header_mut().changed_at = ts;
                    if let Some(table) = object.as_table_mut() {
                        let before = catalog.table(*id).filter(|_| !self.layout_changed.contains(id));
                        table.layout_changed_at = before.map_or(ts, |before| before.layout_changed_at);
                        table.indexes_after_snapshot = Vec::new();
                        table.forget_body_facts();
                    }
                    catalog.put(object);
                }
                (None, _) => catalog.remove(*id),
            }
        }
        self.default_privileges.overlay(catalog);
        self.pending_roles.values().for_each(|pending| pending.overlay(catalog));
        for (id, role) in &self.roles {
            match role {
                Some(role) => catalog.roles.put(role.clone()),
                None => catalog.roles.remove(*id),
            }
            catalog.roles.changed_at = ts.unwrap_or(catalog.roles.changed_at);
        }
        // This comes last because it skips the roles that the transaction has dropped.
        self.role_settings.overlay(catalog);
    }

    /// Returns the transaction's private catalog: `base` with the changes applied.
    pub fn apply(&self, base: &Arc<Catalog>) -> Arc<Catalog> {
        if self.has_no_overlay() {
            return base.clone();
        }
        let version = self.version(base.version);
        let mut last = self.overlay_cache.0.lock();
        let cached = last.as_ref().filter(|last| Arc::ptr_eq(&last.base, base));
        if let Some(cached) = cached.filter(|cached| cached.result.version == version) {
            return cached.result.clone();
        }
        let has_other_changes =
            !self.roles.is_empty() || self.has_pending_writes() || !self.indexes_after_snapshot.is_empty();
        let can_update = |cached: &&CachedOverlay| {
            !has_other_changes && !cached.has_other_changes && Arc::ptr_eq(&cached.temporary, &self.temporary)
        };
        let mut catalog = match cached.filter(can_update).and_then(|cached| self.update_cached(base, cached))
        {
            Some(catalog) => catalog,
            None => {
                let mut catalog = base.private_copy();
                self.overlay(&mut catalog);
                self.apply_to(&mut catalog, None);
                self.mark_indexes_after_snapshot(&mut catalog);
                catalog
            }
        };
        catalog.version = version;
        let result = Arc::new(catalog);
        let (descriptors, temporary) = (self.descriptors.clone(), self.temporary.clone());
        *last = Some(CachedOverlay {
            base: base.clone(),
            descriptors,
            has_other_changes,
            temporary,
            result: result.clone(),
        });
        result
    }

    /// Copies `indexes_after_snapshot` to the tables of those indexes and to their ancestors.
    fn mark_indexes_after_snapshot(&self, catalog: &mut Catalog) {
        let tables = self.indexes_after_snapshot.iter().filter_map(|index| catalog.index_by_id(*index));
        let ids: BTreeSet<Oid> =
            tables.flat_map(|(table, _)| catalog.ancestors(table).into_iter().chain([table.id])).collect();
        for id in ids {
            let mut table = TableDesc::clone(catalog.table(id).expect("it was found above"));
            table.indexes_after_snapshot.clone_from(&self.indexes_after_snapshot);
            catalog.put(Descriptor::from(table));
        }
    }

    /// Updates the cached result with the descriptors that have changed since. Returns `None` if it
    /// must be rebuilt because a change to a temporary relation was rolled back.
    fn update_cached(&self, base: &Catalog, cached: &CachedOverlay) -> Option<Catalog> {
        let mut catalog = (*cached.result).clone();
        for id in self.descriptors.changed_since(&cached.descriptors) {
            let descriptor = match self.descriptors.get(&id) {
                Some(descriptor) => descriptor.as_ref(),
                // The change was rolled back.
                None if self.temporary.relations.contains_key(&id) => return None,
                None => base.get(id),
            };
            catalog.update(id, descriptor);
        }
        Some(catalog)
    }

    /// Returns the version of the catalog that results from applying the changes to version `base`.
    pub fn version(&self, base: u64) -> u64 {
        match self.has_no_overlay() {
            true => base,
            // The top bit distinguishes it from all published versions.
            false => base.wrapping_mul(1 << 16).wrapping_add(self.count) | (1 << 63),
        }
    }
}

/// Selects descriptors of one kind, such as [`Descriptor::as_routine`].
type KindSelector<T> = fn(&Descriptor) -> Option<&Arc<T>>;

fn name_lock(schema: Oid, name: &str) -> Bytes {
    let mut key = vec![NAME_LOCK];
    key.extend_from_slice(&schema.to_be_bytes());
    encoding::put_bytes(&mut key, name.as_bytes(), Direction::Asc);
    key.into()
}

/// The context in which a DDL statement executes.
pub struct Ddl<'a> {
    pub node: &'a Arc<ExecEnv>,
    /// The sessions of the cluster.
    pub sessions: &'a dyn SessionRegistry,
    pub txn: &'a mut Txn,
    /// The transaction's catalog changes so far.
    pub changes: &'a mut SchemaChanges,
    /// The current database.
    pub database: Oid,
    /// The roles whose privileges are checked.
    pub acting: SessionRoles,
    /// The schemas in which unqualified names are resolved.
    pub search_path: Arc<[String]>,
    /// The extension whose script is running. New objects become its members.
    pub extension: Option<Oid>,
    /// The transaction's isolation level.
    pub isolation: cairn_txn::Isolation,
    /// Whether a savepoint or a block with an exception handler is open.
    pub is_subtransaction: bool,
    /// The context for evaluating constraint expressions.
    pub eval: &'a EvalContext,
    /// Bytes of memory for building indexes (`maintenance_work_mem`).
    pub memory: usize,
    /// Accounts for the temporary files of index builds.
    pub account: &'a cairn_sql_exec::MemoryAccount,
    /// The command's name as used in error messages.
    pub command: &'static str,
    /// The lock strength for objects that the statement changes. All strengths used here conflict
    /// with each other.
    pub strength: LockStrength,
    /// The tables that the statement must not change, because queries of the session read them.
    pub tables_in_use: Vec<Oid>,
    /// All tables that queries of the session read. No statement may move them to other buckets.
    pub queried_tables: Vec<Oid>,
    /// Whether the statement has locked anything but temporary objects. False at its start.
    pub uses_shared_catalog: bool,
    /// Notices to send to the client.
    pub notices: Vec<SqlError>,
    /// The session that runs user-defined functions. The mutex is never contended: it only makes
    /// this struct `Sync`.
    pub session: Option<Mutex<&'a mut dyn DdlRoutineInvoker>>,
}

impl Ddl<'_> {
    /// Returns the catalog with this transaction's changes applied.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.changes.apply(&self.node.catalog_of(self.database))
    }

    /// Writes a new or changed relation, and new versions of its old and new ancestors.
    async fn put(&mut self, table: TableDesc) -> Result<Arc<TableDesc>> {
        let catalog = self.catalog();
        let mut ancestors = catalog.ancestors(&table);
        table::temporary::check_temp_inheritance(&catalog, &table, &ancestors)?;
        table::generated::check_virtual_columns(&table)?;
        table.indexes.iter().try_for_each(|index| table::check_period_type(&table, index))?;
        ancestors.extend(catalog.table(table.id).into_iter().flat_map(|old| catalog.ancestors(old)));
        ancestors.sort_unstable();
        ancestors.dedup();
        let stored = self.store(table.into()).await?;
        // Plans for an ancestor also depend on this table, so they must be invalidated.
        for parent in ancestors {
            if let Some(parent) = self.catalog().table(parent).cloned() {
                self.store(parent.into()).await?;
            }
        }
        Ok(stored.as_table().expect("a relation was stored").clone())
    }

    /// Writes a new or changed object of any kind.
    async fn put_object(&mut self, object: impl Into<Descriptor>) -> Result<()> {
        match object.into() {
            Descriptor::Relation(table) => self.put(Arc::unwrap_or_clone(table)).await.map(drop),
            other => self.store(other).await.map(drop),
        }
    }

    /// Validates and writes one descriptor, and records it in the transaction's changes.
    async fn store(&mut self, mut object: Descriptor) -> Result<Descriptor> {
        if object.owner == 0 {
            // Owner 0 would be decoded as the superuser. The lookup fails if the current role has
            // been dropped.
            object.header_mut().owner = self.role(self.acting.current.id)?.id;
        }
        if object.grants.is_empty() && !object.kind.is_shared() {
            let catalog = self.catalog();
            if catalog.get(object.id).is_none()
                && let Some(acl) = catalog.initial_acl(&object)
            {
                object.header_mut().grants.insert(Part::Whole, acl);
            }
        }
        if let Some(table) = object.as_table_mut().filter(|table| table.is_partitioned()) {
            table.partition_fk_names = self.assign_partition_fk_names(table);
        }
        if let Some(table) = object.as_table_mut() {
            self.check_placement(table)?;
            if !table.options.is_empty() {
                self.check_row_ttl(table)?;
                self.check_cron_option(table)?;
            }
        }
        if let Some(old) = self.catalog().get(object.id).filter(|old| old.owner != object.owner) {
            self.pause_jobs_that_use(old, object.owner).await?;
        }

        self.record_membership(&mut object)?;
        version_gate::check_object(self.node, &object)?;
        self.check_type_usage(&object)?;
        self.lock_new_references(&object).await?;
        object.as_table().map_or(Ok(()), |table| self.check_indexed_objects(table))?;
        self.check_nesting(&object).await?;
        let last = self.catalog().get(object.id).map_or(0, |last| last.version);
        object.header_mut().version = object.version.max(last) + 1;
        match object.is_temporary() {
            true => self.add_temporary(object.id, object.as_table().map(|table| &**table))?,
            false => {
                store::write(self.txn, &object).await?;
                self.log_descriptor(object.id, Some(&object))?;
            }
        }
        if let Some(table) = object.as_table_mut() {
            table.indexes_after_snapshot.clone_from(&self.changes.indexes_after_snapshot);
        }
        self.changes.descriptors.insert(object.id, Some(object.clone()));
        if self.strength == LockStrength::SchemaChange || self.command == "CREATE INDEX" {
            self.changes.layout_changed.insert(object.id);
        }
        self.changes.count += 1;
        Ok(object)
    }

    async fn remove(&mut self, object: &ObjectHeader) -> Result<()> {
        self.changes.count += 1;
        if !object.is_temporary() {
            store::remove(self.txn, object).await?;
            self.log_descriptor(object.id, None)?;
        } else if !self.changes.temporary.relations.contains_key(&object.id) {
            // The object was created in this transaction.
            self.changes.descriptors.remove(&object.id);
            return Ok(());
        }
        self.changes.descriptors.insert(object.id, None);
        Ok(())
    }

    /// Logs a schema change if the database has a replication slot. The decoder needs it for the
    /// rows that the transaction writes afterwards.
    fn log_descriptor(&mut self, id: Oid, object: Option<&Descriptor>) -> Result<()> {
        if self.node.catalog().log_level(self.database) == LogLevel::None {
            return Ok(());
        }
        LogTopic { database: self.database, is_transactional: true }.append_descriptor(self.txn, id, object)
    }

    async fn drop_index_data(&mut self, index: IndexStorage) -> Result<()> {
        if self.txn.options.temporary.as_ref().is_some_and(|store| store.contains(index.id)) {
            // The session frees it when the transaction ends.
            return Ok(());
        }
        self.changes.has_garbage = true;
        let reason = garbage::GarbageReason::Dropped { is_bucketed: index.is_bucketed };
        garbage::list(self.txn, index.id, reason).await
    }

    /// Locks an object and all its ancestors against other changes, and returns its newest
    /// descriptor. Returns `None` if it was dropped during the wait.
    async fn lock_object(&mut self, id: Oid) -> Result<Option<Descriptor>> {
        let mut locked: Vec<Oid> = Vec::new();
        loop {
            let catalog = self.catalog();
            let ancestors = catalog.table(id).map_or_else(Vec::new, |table| catalog.ancestors(table));
            let new: Vec<Oid> = ancestors.into_iter().chain([id]).filter(|id| !locked.contains(id)).collect();
            if new.is_empty() {
                break;
            }
            for id in &new {
                self.txn.lock(&object_lock(*id), self.strength).await?;
            }
            self.node.refresh_catalog_for(self.txn).await?;
            locked.extend(new);
        }
        let catalog = self.catalog();
        let Some(object) = catalog.get(id).cloned() else {
            return self.advance_past_catalog().await.map(|()| None);
        };
        let shared = locked.iter().filter_map(|id| catalog.get(*id)).filter(|found| !found.is_temporary());
        let changed_at = shared.map(|found| found.changed_at).max();
        if let Some(changed_at) = changed_at {
            self.advance_past(changed_at).await?;
            self.advance_past_catalog().await?;
        }
        Ok(Some(object))
    }

    /// Moves a SERIALIZABLE snapshot past all known changes to the catalog.
    ///
    /// A statement also relies on the absence of objects, such as a namesake or a dependent, and a
    /// dropped object leaves no timestamp. If the statement writes nothing or is rolled back, the
    /// transaction may take effect at its snapshot, where they must be absent already. Otherwise
    /// the commit would have to validate the same reads.
    async fn advance_past_catalog(&mut self) -> Result<()> {
        self.uses_shared_catalog = true;
        // A snapshot that is not acquired yet will be later than all known changes.
        if self.isolation == cairn_txn::Isolation::Serializable && self.txn.snapshot.current().is_some() {
            let changed_at = self.node.catalog_changed_at();
            self.advance_past(changed_at).await?;
        }
        Ok(())
    }

    /// Ends a successful statement. Its locks do not keep other sessions from dropping a dependent,
    /// so it may have seen changes that arrived after its last lock. Fails with 40001 if a
    /// SERIALIZABLE snapshot cannot move past them.
    pub async fn finish_statement(&mut self) -> Result<()> {
        if self.uses_shared_catalog { self.advance_past_catalog().await } else { Ok(()) }
    }

    /// Moves the snapshot past a change of a locked object. An imported snapshot can neither move
    /// nor be replaced by a retry. The statement still uses the latest descriptors and rows.
    async fn advance_past(&mut self, changed_at: Timestamp) -> Result<()> {
        if !self.txn.snapshot.is_imported() && changed_at > self.txn.read_ts().await? {
            self.txn.refresh_to(changed_at).await?;
        }
        Ok(())
    }

    /// Like [`Ddl::lock_object`], for a relation.
    async fn lock(&mut self, id: Oid) -> Result<Option<Arc<TableDesc>>> {
        self.lock_as(id, Descriptor::as_table).await
    }

    /// Like [`Ddl::lock_object`], for an object of the kind that `kind` selects.
    async fn lock_as<T>(&mut self, id: Oid, kind: KindSelector<T>) -> Result<Option<Arc<T>>> {
        Ok(self.lock_object(id).await?.as_ref().and_then(kind).cloned())
    }

    /// Locks a name against concurrent creation, and returns whether it is free.
    async fn lock_name(&mut self, schema: Oid, name: &str) -> Result<bool> {
        if schema == oids::TEMPORARY {
            return Ok(!self.catalog().name_taken(schema, name));
        }
        self.txn.lock(&name_lock(schema, name), LockStrength::Exclusive).await?;
        self.node.refresh_catalog_for(self.txn).await?;
        let is_free = !self.catalog().name_taken(schema, name);
        self.advance_past_catalog().await?;
        Ok(is_free)
    }

    /// Locks a new name for a table or view. Fails if a relation has that name, or if a type does,
    /// since the row type gets the same name.
    async fn claim_new_name(&mut self, relation: &TableDesc, name: &str) -> Result<()> {
        self.check_privilege(relation.schema, Privileges::CREATE)?;
        if !self.lock_name(relation.schema, name).await? {
            return Err(duplicate_relation(name));
        }
        match self.catalog().find_type(relation.schema, name) {
            Some(_) => Err(user_type::type_exists(name)),
            None => Ok(()),
        }
    }

    /// Returns the schema in which to create an object with this name, and checks the CREATE
    /// privilege on it.
    fn creation_schema(&self, name: &ObjectName) -> Result<Oid> {
        let schema = match &name.schema {
            Some(schema) => self.resolve_target_schema(schema).map_err(|error| error.at(name.position))?,
            None => {
                let catalog = self.catalog();
                let mut path = self
                    .search_path
                    .iter()
                    .filter(|schema| !matches!(schema.as_str(), "pg_catalog" | "pg_temp"));
                // Skip schemas on which the role lacks USAGE.
                let usable = |schema: &String| {
                    catalog
                        .schema_named(schema)
                        .filter(|found| self.check_privilege(*found, Privileges::USAGE).is_ok())
                };
                path.find_map(usable).ok_or_else(|| {
                    SqlError::new(SqlState::INVALID_SCHEMA_NAME, "no schema has been selected to create in")
                        .at(name.position)
                })?
            }
        };
        if is_built_in(schema) {
            return Err(SqlError::new(
                SqlState::INSUFFICIENT_PRIVILEGE,
                format!("permission denied to create \"{name}\""),
            )
            .detail("System catalog modifications are currently disallowed."));
        }
        self.check_privilege(schema, Privileges::CREATE).map_err(|error| error.at(name.position))?;
        Ok(schema)
    }

    /// Checks the USAGE privilege on an explicitly named schema. It is required even if the role
    /// owns the object.
    fn check_schema_usage(&self, schema_name: Option<&str>) -> Result<()> {
        let schema = schema_name.and_then(|schema_name| self.catalog().schema_named(schema_name));
        schema.map_or(Ok(()), |schema| self.check_privilege(schema, Privileges::USAGE))
    }

    /// Finds a relation by name.
    fn find(&self, name: &ObjectName) -> Option<Arc<TableDesc>> {
        let catalog = self.catalog();
        self.in_path(name, |schema| catalog.find(schema, &name.name).cloned())
    }

    /// Finds an index by name.
    fn find_index(&self, name: &ObjectName) -> Option<(Arc<TableDesc>, usize)> {
        let catalog = self.catalog();
        self.in_path(name, |schema| {
            catalog.find_index(schema, &name.name).map(|(table, position)| (table.clone(), position))
        })
    }

    fn in_path<T>(&self, name: &ObjectName, find: impl FnMut(Oid) -> Option<T>) -> Option<T> {
        self.catalog_view().search(name.schema.as_deref(), find)
    }

    /// Returns the catalog with the search path, for name resolution.
    fn catalog_view(&self) -> CatalogView {
        CatalogView { catalog: self.catalog(), search_path: self.search_path.clone() }
    }

    /// Finds and locks a table. Fails with PostgreSQL's error if there is none.
    async fn lock_table(&mut self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        self.lock_relation(name, is_table).await
    }

    /// Like `lock_table`, for any relation that `is_table` accepts.
    async fn lock_relation(
        &mut self,
        name: &ObjectName,
        is_table: fn(&TableDesc) -> bool,
    ) -> Result<Arc<TableDesc>> {
        loop {
            let Some(found) = self.find(name) else { return Err(self.undefined_relation(name)) };
            self.check_privilege(found.schema, Privileges::USAGE)?;
            if !is_table(&found) {
                return Err(wrong_object_type("table", &found.name));
            }
            // Check privileges before locking, so that an unauthorized role cannot block other
            // sessions.
            match self.command {
                "TRUNCATE TABLE" => self.check_privilege(found.id, Privileges::TRUNCATE)?,
                "CREATE TRIGGER" => self.check_privilege(found.id, Privileges::TRIGGER)?,
                _ => self.check_owner(&found)?,
            }
            if let Some(table) = self.lock(found.id).await?
                && table.name == found.name
            {
                self.check_not_in_use(&table)?;
                return Ok(table);
            }
        }
    }

    /// Fails with 55006 if an open query reads the table, or if the transaction has deferred
    /// trigger events or constraint checks pending on it.
    fn check_not_in_use(&self, table: &ObjectHeader) -> Result<()> {
        let events = self.txn.writes.deferred_items().filter_map(|note| note.downcast_ref::<DeferredEvent>());
        let reason = if self.tables_in_use.contains(&table.id) {
            "is being used by active queries in this session"
        } else if events.into_iter().any(|event| event.table() == table.id) {
            "has pending trigger events"
        } else {
            return Ok(());
        };
        let verb = if self.command == "TRUNCATE TABLE" { "TRUNCATE" } else { self.command };
        let message = format!("cannot {verb} \"{}\" because it {reason}", table.name);
        Err(SqlError::new(SqlState::OBJECT_IN_USE, message))
    }

    /// Returns the error for a relation that does not exist.
    fn undefined_relation(&self, name: &ObjectName) -> SqlError {
        if system::lookup(name.schema.as_deref(), &name.name).is_some() {
            return SqlError::unsupported(format!("{} on system relation \"{name}\"", self.command));
        }
        let missing = name.schema.as_ref().filter(|schema| self.catalog().schema_named(schema).is_none());
        missing.map_or_else(
            || {
                let message = format!("relation \"{name}\" does not exist");
                SqlError::new(SqlState::UNDEFINED_TABLE, message)
            },
            |schema| schema::undefined_schema(schema),
        )
    }

    /// Locks the relation from which a trigger, rule or policy is to be dropped. Returns `None` if
    /// it does not exist and IF EXISTS was specified.
    async fn lock_to_drop_member(
        &mut self,
        name: &ObjectName,
        if_exists: bool,
        is_table: fn(&TableDesc) -> bool,
    ) -> Result<Option<Arc<TableDesc>>> {
        self.check_schema_usage(name.schema.as_deref())?;
        if if_exists && self.find(name).is_none() {
            self.notice(SqlState::SUCCESS, format!("relation \"{name}\" does not exist, skipping"));
            return Ok(None);
        }
        self.lock_relation(name, is_table).await.map(Some)
    }

    /// Handles a trigger, rule or policy that does not exist: emits a notice with IF EXISTS, and
    /// otherwise returns the error `missing`.
    fn skip_member(
        &mut self,
        member: &str,
        table: &TableDesc,
        if_exists: bool,
        missing: SqlError,
    ) -> Result<()> {
        if !if_exists {
            return Err(missing);
        }
        let message = format!("{member} for relation \"{}\" does not exist, skipping", table.name);
        self.notice(SqlState::SUCCESS, message);
        Ok(())
    }

    fn notice(&mut self, state: SqlState, message: String) {
        self.notices.push(SqlError::new(state, message));
    }
}

fn is_table(relation: &TableDesc) -> bool {
    relation.kind == DescriptorKind::Table
}

fn wrong_object_type(kind: &str, name: &str) -> SqlError {
    let article = if kind.starts_with('i') { "an" } else { "a" };
    SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not {article} {kind}"))
}

fn duplicate_relation(name: &str) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_TABLE, format!("relation \"{name}\" already exists"))
}
