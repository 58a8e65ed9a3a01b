//! A session's view of the catalog, as used by system views ([`CatalogSource`]) and by object name
//! lookups such as `regclass` input and output ([`ObjectNames`]).
//!
//! The source tracks what each lookup depended on. That determines whether the rows of a system
//! view can be cached, and whether other sessions can share them.

use super::isolated::{Caller, IsolatedSessions};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::activity::{Activity, TableKey};
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::extension::Extension;
use cairn_sql_catalog::descriptor::namespace::is_built_in;
use cairn_sql_catalog::descriptor::policy::RlsStatus;
use cairn_sql_catalog::descriptor::subscription::SubscriptionEntry;
use cairn_sql_catalog::descriptor::tablespace::{PG_DEFAULT, PG_GLOBAL, PlacedShard};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::replication_slot::{ReplicationSlot, SlotLag};
use cairn_sql_catalog::role::{Roles, SessionRoles};
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::size;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_catalog::system::database_stats::DatabaseStats;
use cairn_sql_catalog::system::inspect::ColumnFilters;
use cairn_sql_catalog::system::statement_stats::StatementCounters;
use cairn_sql_catalog::system::{
    CachedView, CatalogSource, CursorEntry, PreparedEntry, SequenceEntry, SessionEntry, SettingEntry,
    StatementEntry,
};
use cairn_sql_catalog::{
    CastDesc, Catalog, CatalogReader, DatabaseDesc, Descriptor, DescriptorKind, ExtensionDesc, ObjectHeader,
    OperatorDesc, RoutineDesc, SchemaDesc, TableDesc, TableStats, TypeDesc, oids,
};
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::parse::parse_type_name;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::lower::check_domain;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_system::STANDARD_DOMAINS;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::context::ObjectNames;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::regconfig::{Configuration, Dictionary, SearchKind};
use cairn_sql_types::{Datum, Domain, EnumLabels, Field, Oid, StoredCode, TextContext, Type, TypeKind};
use cairn_txn::shipping::{Attempt, DeclineReason};
use cairn_txn::{Db, LockEntry};
use parking_lot::Mutex;

use super::context::{SessionContext, SessionEffects};
use super::historical_read::catalog_for_privileges;
use super::node::SqlNode;
use super::node::statement_stats::StatementStatsEntry;
use super::prepared::statements::PreparedStatements;
use crate::Result;

/// Adapts a [`SessionContext`] for system views. It is a separate type because both traits have a
/// `search_path` method.
pub struct SessionCatalogSource(Arc<SourceState>);

#[derive(Clone)]
struct SourceState {
    node: Arc<SqlNode>,
    catalog: Arc<Catalog>,
    settings: Settings,
    search_path: Arc<[String]>,
    database: String,
    cursors: Arc<Mutex<Vec<CursorEntry>>>,
    statements: PreparedStatements,
    effects: Arc<Mutex<SessionEffects>>,
    temp_space: Arc<cairn_sql_exec::spill::TempSpace>,
    acting: SessionRoles,
    is_unattended: bool,
    attempt: Option<Arc<Attempt>>,
    isolated: Arc<IsolatedSessions>,
    subscriptions: OnceLock<Vec<SubscriptionEntry>>,
    environment: Arc<str>,
    /// The highest [`DependencyLevel`] of all lookups so far.
    dependency: Arc<AtomicU8>,
    /// Generation of the automatic statistics when this source was created.
    statistics_generation: u64,
    /// See [`CatalogSource::offer_filters`].
    filters: OnceLock<ColumnFilters>,
    slots: OnceLock<Vec<ReplicationSlot>>,
}

/// What a lookup depends on, and so how long its result stays valid. Each level includes the
/// earlier ones.
#[derive(Clone, Copy)]
enum DependencyLevel {
    Catalog,
    /// The session's role, search path and formats ([`SessionContext::environment`]).
    Environment,
    /// State that can change at any time. The result cannot be cached.
    Volatile,
}

/// What a type name refers to.
enum NamedType<'a> {
    Defined(&'a TypeDesc),
    /// The row type of a relation.
    Row(&'a TableDesc),
}

impl NamedType<'_> {
    fn id(&self) -> Oid {
        match self {
            NamedType::Defined(ty) => ty.id,
            NamedType::Row(relation) => relation.id,
        }
    }
}

impl SessionCatalogSource {
    pub fn new(view: &SessionContext) -> SessionCatalogSource {
        SessionCatalogSource::with_catalog(view, view.catalog.clone())
    }

    /// Like [`SessionCatalogSource::new`], with another version of the catalog.
    pub(crate) fn with_catalog(view: &SessionContext, catalog: Arc<Catalog>) -> SessionCatalogSource {
        SessionCatalogSource(Arc::new(SourceState {
            node: view.node.clone(),
            catalog,
            settings: view.settings.clone(),
            search_path: view.search_path.clone(),
            database: view.database.clone(),
            cursors: view.cursors.clone(),
            statements: view.statements.clone(),
            effects: view.effects.clone(),
            temp_space: view.temp_space.clone(),
            acting: view.acting.clone(),
            is_unattended: view.is_unattended,
            attempt: view.attempt.clone(),
            isolated: Arc::new(IsolatedSessions::new(view.id, view.login.clone(), view.cancel.clone())),
            subscriptions: OnceLock::new(),
            environment: view.environment.clone(),
            dependency: Arc::new(AtomicU8::new(DependencyLevel::Catalog as u8)),
            statistics_generation: view.node.statistics.generation(),
            filters: OnceLock::new(),
            slots: OnceLock::new(),
        }))
    }

    /// Records that the current lookup depends on `level`.
    fn depend_on(&self, level: DependencyLevel) -> &SourceState {
        // Such state differs between nodes and sessions.
        if let (Some(attempt), DependencyLevel::Volatile) = (&self.0.attempt, level) {
            attempt.decline(DeclineReason::SessionState);
        }
        self.0.dependency.fetch_max(level as u8, Ordering::Relaxed);
        &self.0
    }

    /// Returns the catalog in which to check privileges. It is the current one, even for a
    /// historical read.
    fn privileges_catalog(&self) -> Arc<Catalog> {
        let catalog = catalog_for_privileges(&self.0.node, &self.0.catalog);
        let is_seen = Arc::ptr_eq(&catalog, &self.0.catalog);
        self.depend_on(if is_seen { DependencyLevel::Environment } else { DependencyLevel::Volatile });
        catalog
    }
}

impl CatalogSource for SessionCatalogSource {
    fn fetch_remote_sessions(&self) -> BoxFuture<'_, ()> {
        self.0.node.refresh_remote_sessions()
    }

    fn fetch_replication_slots(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            let mut slots = crate::replication::publisher::slot::list(&self.0.node).await?;
            self.0.effects.lock().effect_log.add_dropped_slots(&mut slots);
            if self.0.slots.get_or_init(|| slots).iter().any(|slot| slot.sender.is_some()) {
                self.fetch_remote_sessions().await;
            }
            Ok(())
        })
    }

    fn replication_slots(&self) -> &[ReplicationSlot] {
        self.depend_on(DependencyLevel::Volatile).slots.get().map_or(&[], Vec::as_slice)
    }

    fn slot_lags(&self) -> Vec<Option<SlotLag>> {
        crate::replication::publisher::slot::lags(&self.0.node, self.replication_slots())
    }

    fn cached_view(&self, view: Oid) -> Option<Arc<CachedView>> {
        self.0.catalog.views.advance(self.0.statistics_generation);
        self.0.catalog.views.get(view, &self.0.environment)
    }

    fn is_cacheable(&self) -> bool {
        self.0.dependency.load(Ordering::Relaxed) < DependencyLevel::Volatile as u8
    }

    fn cache_view(&self, view: Oid, rows: Batch) {
        if self.0.statistics_generation != self.0.node.statistics.generation() {
            return;
        }
        let is_for_all = self.0.dependency.load(Ordering::Relaxed) == DependencyLevel::Catalog as u8;
        let environment = (!is_for_all).then(|| self.0.environment.clone());
        self.0.catalog.views.put(view, environment, rows, &self.0.node.catalog_cache_budget);
    }

    fn offer_filters(&self, filters: ColumnFilters) {
        self.0.filters.set(filters).expect("each scan has its own source");
    }

    fn required_value(&self, column: &str) -> Option<Datum> {
        let (_, value) = self.0.filters.get()?.0.iter().find(|(name, _)| *name == column)?;
        self.depend_on(DependencyLevel::Volatile);
        Some(value.clone())
    }

    fn objects(&self) -> Arc<Catalog> {
        self.0.catalog.clone()
    }

    fn relations_in(&self, database: Oid) -> Vec<Arc<TableDesc>> {
        if database == self.0.catalog.database {
            // Include the objects that only this session sees.
            return self.relations();
        }
        self.depend_on(DependencyLevel::Volatile).node.catalog_of(database).tables().cloned().collect()
    }

    fn collations(&self) -> Vec<Arc<cairn_sql_catalog::CollationDesc>> {
        self.0.catalog.collations().cloned().collect()
    }

    fn reader(&self) -> Option<CatalogView> {
        self.depend_on(DependencyLevel::Environment);
        Some(self.names())
    }

    fn text(&self) -> TextContext {
        TextContext {
            names: Some(Arc::new(SessionCatalogSource(self.0.clone()))),
            ..self.depend_on(DependencyLevel::Environment).settings.text_context()
        }
    }

    fn types(&self) -> Vec<Arc<TypeDesc>> {
        self.0.catalog.types().cloned().collect()
    }

    fn routines(&self) -> Vec<Arc<RoutineDesc>> {
        self.0.catalog.routines().cloned().collect()
    }

    fn operators(&self) -> Vec<Arc<OperatorDesc>> {
        self.0.catalog.operators().cloned().collect()
    }

    fn casts(&self) -> Vec<Arc<CastDesc>> {
        self.0.catalog.casts().cloned().collect()
    }

    fn extensions(&self) -> Vec<Arc<ExtensionDesc>> {
        self.0.catalog.extensions().cloned().collect()
    }

    fn schemas(&self) -> Vec<Arc<SchemaDesc>> {
        self.0.catalog.schemas().cloned().collect()
    }

    fn schema_name(&self, oid: Oid) -> String {
        self.0.catalog.schema_name(oid).to_owned()
    }

    fn read_subscriptions<'a>(&'a self, txn: &'a mut cairn_txn::Txn) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let entries =
                crate::replication::subscriber::store::list(&self.0.node, &self.0.catalog, txn).await?;
            self.0.subscriptions.get_or_init(|| entries);
            Ok(())
        })
    }

    fn subscriptions(&self) -> &[SubscriptionEntry] {
        self.depend_on(DependencyLevel::Volatile).subscriptions.get().map_or(&[], Vec::as_slice)
    }

    fn databases(&self) -> Vec<Arc<DatabaseDesc>> {
        self.0.catalog.databases().cloned().collect()
    }

    fn search_path(&self) -> Vec<String> {
        self.depend_on(DependencyLevel::Environment).search_path.to_vec()
    }

    fn database(&self) -> String {
        self.0.database.clone()
    }

    fn roles(&self) -> Roles {
        self.0.catalog.roles.clone()
    }

    fn current_roles(&self) -> Roles {
        self.privileges_catalog().roles.clone()
    }

    fn privileges(&self, role: Oid, object: Oid, part: Part) -> Option<(Privileges, Privileges)> {
        let catalog = self.privileges_catalog();
        // Every role may use built-in objects.
        if [PG_DEFAULT, PG_GLOBAL].contains(&object) {
            return Some((Privileges::CREATE, Privileges::NONE));
        }
        if cairn_sql_catalog::system::all_views().any(|view| view.oid == object) {
            let all = Privileges::all_for(DescriptorKind::Table);
            let is_superuser = catalog.roles.get(role).is_some_and(|role| role.is_superuser);
            return Some(if is_superuser { (all, all) } else { (Privileges::SELECT, Privileges::NONE) });
        }
        if cairn_sql_expr::func::FUNCTION_SIGNATURES.get(object).is_some()
            || cairn_sql_catalog::citus::routine_by_oid(object).is_some()
        {
            return Some((Privileges::EXECUTE.union(Privileges::USAGE), Privileges::NONE));
        }
        if is_built_in(object) || TypeKind::from_oid(object).is_some() {
            return Some((Privileges::USAGE, Privileges::NONE));
        }
        let object = catalog.get(object).or_else(|| self.0.catalog.get(object))?;
        let grantable = catalog.grantable(role, object, part);
        Some((catalog.privileges(role, object, part), grantable))
    }

    fn may_read(&self, table: &TableDesc, attnum: i16) -> bool {
        let catalog = self.privileges_catalog();
        let (role, parts) = (self.0.acting.current.id, [Part::Whole, Part::Column(attnum)]);
        let table = catalog.table(table.id).map_or(table, |now| &**now);
        // Old statistics contain values of old rows and dropped columns.
        if self.0.catalog.is_historical() && !catalog.has_privs_of_role(role, table.owner) {
            return false;
        }
        parts
            .into_iter()
            .any(|part| !catalog.privileges(role, table, part).intersection(Privileges::SELECT).is_empty())
    }

    fn has_any_privilege(&self, object: &ObjectHeader, part: Part, privileges: Privileges) -> bool {
        let SourceState { catalog, acting, .. } = self.depend_on(DependencyLevel::Environment);
        let role = acting.current.id;
        let has = |part| !catalog.privileges(role, object, part).intersection(privileges).is_empty();
        // Built-in schemas have no ACL; every role may use them.
        is_built_in(object.id)
            || catalog.has_privs_of_role(role, object.owner)
            || has(Part::Whole)
            || part != Part::Whole && has(part)
    }

    fn is_rls_enforced(&self, table: &TableDesc) -> bool {
        let catalog = self.privileges_catalog();
        let table = catalog.table(table.id).map_or(table, |now| &**now);
        catalog.rls_status(self.0.acting.current.id, table) != RlsStatus::Bypassed
    }

    fn has_privs_of_role(&self, role: Oid) -> bool {
        self.privileges_catalog().has_privs_of_role(self.0.acting.current.id, role)
    }

    fn is_superuser(&self) -> bool {
        let catalog = self.privileges_catalog();
        self.0.acting.as_of(&catalog.roles).current.is_superuser
    }

    fn sessions(&self) -> Vec<SessionEntry> {
        self.depend_on(DependencyLevel::Volatile);
        let roles = &self.privileges_catalog().roles;
        let current = self.0.acting.as_of(roles).current;
        let sees_all = current.is_superuser || roles.inherits(current.id, oids::READ_ALL_STATS);
        let is_own = |user: &str| roles.find(user).is_some_and(|role| roles.inherits(current.id, role.id));
        let time = |micros: u64| (micros > 0).then(|| micros as i64 - EPOCH_UNIX_MICROS);
        let (local, remote) = (self.0.node.backends(), self.0.node.cached_remote_sessions());
        let find = |pid: u32| local.get(&pid).or_else(|| remote.get(&pid));
        let sessions = local.iter().chain(remote.iter());
        sessions
            .map(|(pid, s)| (pid, s, s.leader.and_then(find).unwrap_or(s)))
            .map(|(pid, s, leader)| SessionEntry {
                pid: *pid as i32,
                leader: s.leader,
                is_hidden: !sees_all && !is_own(&leader.user),
                query: leader.visible_query(),
                user: leader.user.clone(),
                database: leader.database.clone(),
                application: leader.application.clone(),
                is_replication: s.is_replication,
                connection: s.connection.clone(),
                state: s.state,
                backend_start: s.started as i64 - EPOCH_UNIX_MICROS,
                xact_start: time(s.xact_start),
                query_start: time(s.query_start),
                state_change: time(s.state_change),
                progress: s.progress.clone(),
                wait_event: s.waits_for.as_ref().map(|awaited| awaited.wait_event()),
            })
            .collect()
    }

    fn locks(&self) -> Arc<[LockEntry]> {
        self.depend_on(DependencyLevel::Volatile).node.cached_locks()
    }

    fn now(&self) -> i64 {
        self.depend_on(DependencyLevel::Volatile).node.db().store().env().clock.wall_micros() as i64
            - EPOCH_UNIX_MICROS
    }

    fn started(&self) -> i64 {
        self.depend_on(DependencyLevel::Volatile).node.started as i64 - EPOCH_UNIX_MICROS
    }

    fn cursors(&self) -> Vec<CursorEntry> {
        self.depend_on(DependencyLevel::Volatile).cursors.lock().clone()
    }

    fn statements(&self) -> Vec<StatementEntry> {
        let catalog = self.privileges_catalog();
        let (roles, stats) =
            (&catalog.roles, &self.depend_on(DependencyLevel::Volatile).node.statement_stats);
        let current = self.0.acting.as_of(roles).current;
        let sees_all = current.is_superuser || roles.inherits(current.id, oids::READ_ALL_STATS);
        let entry = |(stats_entry, taken): (Arc<StatementStatsEntry>, StatementCounters)| {
            let is_shown = sees_all || stats_entry.key.role == current.id;
            StatementEntry {
                key: stats_entry.key,
                text: is_shown.then(|| stats_entry.text.to_string()),
                stats: taken,
            }
        };
        stats.snapshot().into_iter().map(entry).collect()
    }

    fn statement_stats_info(&self) -> (i64, i64) {
        let (evictions, since) = self.depend_on(DependencyLevel::Volatile).node.statement_stats.info();
        (evictions, since.max(self.0.node.started) as i64 - EPOCH_UNIX_MICROS)
    }

    fn prepared(&self) -> Vec<PreparedEntry> {
        // A retry would also see the statements prepared since, so disable retries.
        self.0.effects.lock().volatile_log.mark_unrepeatable();
        self.depend_on(DependencyLevel::Volatile).statements.entries()
    }

    fn statistics(&self, table: &TableDesc) -> Option<Arc<TableStats>> {
        self.0.node.statistics.newest(table)
    }

    fn collect_scans(&self) {
        self.0.node.statistics.collect_scans();
    }

    fn database_stats(&self, database: Oid) -> Arc<DatabaseStats> {
        self.depend_on(DependencyLevel::Volatile).node.statistics.database(database)
    }

    fn temp_files(&self) -> Result<Vec<(String, u64)>> {
        let disk = &self.depend_on(DependencyLevel::Volatile).node.db().store().env().temporary;
        // A file may be removed after it was listed.
        let with_size =
            |name: String| disk.open(&name, false).and_then(|file| file.len()).ok().map(|size| (name, size));
        Ok(disk.list().map_err(cairn_txn::TxnError::Storage)?.into_iter().filter_map(with_size).collect())
    }

    fn add_activity(&self, table: &TableDesc, delta: &Activity) {
        let inner = self.depend_on(DependencyLevel::Volatile);
        match table.is_temporary() {
            true => inner.effects.lock().temporary_activity.add(TableKey::of(table), delta),
            false => inner.node.statistics.pending.lock().add(TableKey::of(table), delta),
        }
    }

    fn activity(&self, table: &TableDesc) -> Activity {
        let inner = self.depend_on(DependencyLevel::Volatile);
        match table.is_temporary() {
            true => inner.effects.lock().temporary_activity.added_to(Activity::default(), table),
            false => inner.node.statistics.activity(table),
        }
    }

    fn index_size(&self, index: IndexStorage) -> Option<u64> {
        self.size(size::index_size, index)
    }

    fn span_size(&self, start: &[u8], end: &[u8]) -> Option<u64> {
        size::span_size(self.depend_on(DependencyLevel::Volatile).node.db(), start, end).ok()
    }

    fn placed_shards(&self) -> Vec<PlacedShard> {
        self.depend_on(DependencyLevel::Volatile).node.placed_shards()
    }

    fn live_nodes(&self) -> Vec<cairn_sql_catalog::system::NodeEntry> {
        self.depend_on(DependencyLevel::Volatile).node.live_nodes()
    }

    fn leaseholder_address(&self, key: &[u8]) -> Option<String> {
        self.depend_on(DependencyLevel::Volatile).node.leaseholder_address(key)
    }

    fn size_in_files(&self, index: IndexStorage) -> Option<u64> {
        if self.0.attempt.is_some() {
            // Only the planner asks, and any node's estimate will do.
            return size::index_size_in_files(self.0.node.db(), index).ok();
        }
        self.size(size::index_size_in_files, index)
    }

    fn sequence(&self, id: Oid) -> Option<SequenceEntry> {
        let table = self.0.catalog.table(id)?;
        let sequence = table.sequence.clone()?;
        let position = self
            .depend_on(DependencyLevel::Volatile)
            .effects
            .lock()
            .sequences
            .positions
            .get(&sequence.state_id)
            .copied();
        let (privileges, _) = self.privileges(self.0.acting.current.id, id, Part::Whole)?;
        let is_visible = !privileges.intersection(Privileges::SELECT.union(Privileges::USAGE)).is_empty();
        Some(SequenceEntry {
            last_value: position.filter(|at| at.called && is_visible).map(|at| at.value),
            sequence,
        })
    }

    fn settings(&self) -> Vec<SettingEntry> {
        self.depend_on(DependencyLevel::Volatile).settings.describe_all().collect()
    }
}

impl SessionCatalogSource {
    fn size(&self, of: fn(&Db, IndexStorage) -> cairn_kv::Result<u64>, index: IndexStorage) -> Option<u64> {
        let inner = self.depend_on(DependencyLevel::Volatile);
        let temporary = inner.temp_space.tables().and_then(|store| store.size(index.id));
        let bytes = temporary.map_or_else(|| of(inner.node.db(), index), Ok);
        bytes
            .inspect_err(
                |error| tracing::warn!(index = index.id, %error, "could not read the size of an index"),
            )
            .ok()
    }

    /// Returns the catalog with the session's search path, for name resolution.
    fn names(&self) -> CatalogView {
        CatalogView { catalog: self.0.catalog.clone(), search_path: self.0.search_path.clone() }
    }

    /// Looks up a table or view, which also defines a row type.
    fn row_type_relation(&self, oid: Oid) -> Option<&TableDesc> {
        let found = self.0.catalog.table(oid).map(|found| &**found);
        found
            .filter(|found| found.has_rows() || found.is_view())
            .or_else(|| cairn_sql_catalog::system::descriptor(oid))
    }

    /// Looks up a user-defined type or a domain of `information_schema`.
    fn defined_type(&self, oid: Oid) -> Option<&TypeDesc> {
        self.0.catalog.user_type(oid).or_else(|| STANDARD_DOMAINS.iter().find(|ty| ty.id == oid))
    }

    fn find_type(&self, schema: Option<&str>, name: &str) -> Option<NamedType<'_>> {
        let catalog = &self.0.catalog;
        let of_rows = |schema| self.row_type_relation(catalog.find(schema, name)?.id).map(NamedType::Row);
        let standard =
            |schema: Oid| STANDARD_DOMAINS.iter().find(|ty| ty.schema == schema && ty.name == name);
        let of_type = |schema| {
            catalog
                .find_type(schema, name)
                .map(|found| &**found)
                .or_else(|| standard(schema))
                .map(NamedType::Defined)
        };
        let of_system = || {
            let view = cairn_sql_catalog::system::lookup(schema, name)?;
            cairn_sql_catalog::system::descriptor(view.oid).map(NamedType::Row)
        };
        self.names().search(schema, |schema| of_type(schema).or_else(|| of_rows(schema))).or_else(of_system)
    }
}

impl ObjectNames for SessionCatalogSource {
    fn for_role(&self, role: u32, search_path: Arc<[String]>) -> Option<Arc<dyn ObjectNames>> {
        let current = self.0.catalog.roles.get(role)?.clone();
        let acting = SessionRoles { current, session: self.0.acting.session.clone() };
        Some(Arc::new(SessionCatalogSource(Arc::new(SourceState {
            search_path,
            acting,
            ..(*self.0).clone()
        }))))
    }

    fn call_isolated(
        &self,
        called: &dyn std::any::Any,
        args: Vec<Datum>,
        transaction_time: i64,
    ) -> Result<Datum> {
        let SourceState { node, catalog, settings, acting, effects, is_unattended, isolated, .. } = &*self.0;
        let (role, is_unattended) = (acting.current.id, *is_unattended);
        let caller = Caller { node, catalog, settings, role, is_unattended, effects, transaction_time };
        isolated.call(&caller, called.downcast_ref().expect("expressions pass a resolved routine"), args)
    }

    fn routine_version(&self, oid: u32) -> Option<u64> {
        Some(self.0.catalog.routine(oid)?.version)
    }

    fn check_schema(&self, oid: u32) -> Result<()> {
        let mut required = RequiredPrivileges::default();
        required.add(0, oid, Privileges::USAGE);
        required.check(&self.privileges_catalog(), self.0.acting.current.id)
    }

    fn schema_of(&self, oid: u32) -> Option<u32> {
        let element = self.type_of(oid).and_then(|ty| ty.kind.element()).map(|element| element.oid());
        let mut candidates = [oid, TypeKind::row_type_table(oid)].into_iter().chain(element);
        candidates.find_map(|oid| Some(self.0.catalog.get(oid)?.schema))
    }

    fn check_code(&self, code: StoredCode) -> Result<()> {
        if !self.0.is_unattended {
            return Ok(());
        }
        super::unattended::check_authors(&self.0.catalog, code, self.0.acting.current.id)
    }

    fn can_read_column(&self, table: u32, attnum: i16) -> bool {
        self.0
            .catalog
            .table(table)
            .is_none_or(|table| !self.is_rls_enforced(table) && self.may_read(table, attnum))
    }

    fn relation_name(&self, oid: u32) -> Option<String> {
        if let Some(view) = cairn_sql_catalog::system::all_views().find(|v| v.oid == oid) {
            return Some(match view.schema {
                "pg_catalog" => view.name.to_owned(),
                schema => format!("{schema}.{}", view.name),
            });
        }
        let (catalog, names) = (&self.0.catalog, self.names());
        // A composite type is a relation, too.
        let is_composite = |found: &Descriptor| found.as_type().is_some_and(|ty| ty.fields().is_some());
        if let Some(found) = catalog.get(oid).filter(|found| found.kind.is_relation() || is_composite(found))
        {
            return Some(names.display_name(found));
        }
        let (table, position) = catalog.index_by_id(oid)?;
        let name = Some(&table.indexes[position].name).filter(|name| !name.is_empty())?;
        Some(names.display_index_name(table.schema, name))
    }

    fn relation_oid(&self, schema: Option<&str>, name: &str) -> Option<u32> {
        let catalog = &self.0.catalog;
        let view = |schema: &str| cairn_sql_catalog::system::lookup(Some(schema), name).map(|view| view.oid);
        let in_schema = |id: Oid| {
            let composite = || catalog.find_type(id, name).filter(|t| t.fields().is_some()).map(|t| t.id);
            let table = catalog.find(id, name).map(|t| t.id).or_else(composite);
            let index = || catalog.find_index(id, name).map(|(t, i)| t.indexes[i].id);
            table.or_else(index).or_else(|| view(catalog.schema_name(id)))
        };
        match schema {
            Some(schema) => view(schema).or_else(|| in_schema(catalog.schema_named(schema)?)),
            None => view("pg_catalog").or_else(|| self.names().path().find_map(in_schema)),
        }
    }

    fn schema_name(&self, oid: u32) -> Option<String> {
        Some(self.0.catalog.schema_name(oid).to_owned()).filter(|name| !name.is_empty())
    }

    fn schema_oid(&self, name: &str) -> Option<u32> {
        self.0.catalog.schema_named(name)
    }

    fn role_name(&self, oid: u32) -> Option<String> {
        self.0.catalog.roles.get(oid).map(|role| role.name.clone())
    }

    fn role_oid(&self, name: &str) -> Option<u32> {
        self.0.catalog.roles.find(name).map(|role| role.id)
    }

    fn type_of(&self, oid: u32) -> Option<Type> {
        // The array types of row types and domains have derived OIDs.
        let derived = || {
            let id = TypeKind::row_type_table(oid);
            let of_rows = || Some(Type::new(self.row_type_relation(id)?.row_type()));
            let ty =
                of_rows().or_else(|| Some(self.defined_type(id).filter(|ty| ty.domain().is_some())?.ty()))?;
            if id == oid { Some(ty) } else { ty.array() }
        };
        self.0.catalog.type_of(oid).or_else(derived)
    }

    fn type_by_name(&self, schema: Option<&str>, name: &str) -> Option<Type> {
        Some(match self.find_type(schema, name)? {
            NamedType::Defined(desc) => desc.ty(),
            NamedType::Row(relation) => relation.row_type().into(),
        })
    }

    fn parse_type(&self, text: &str) -> Option<Result<Type>> {
        let settings = PlanSettings { text: Arc::new(CatalogSource::text(self)), ..PlanSettings::default() };
        let found = parse_type_name(text)
            .and_then(|name| Binder::new(&self.names(), &settings, &[]).resolve_type(&name));
        Some(found.map_err(|mut error| {
            // The position refers to `text`, and not to the client's statement.
            error.fields_mut().position = None;
            error
        }))
    }

    fn domain(&self, oid: u32) -> Option<&Domain> {
        self.defined_type(oid)?.domain()
    }

    fn check_domain(&self, oid: u32, value: &Datum) -> Result<()> {
        let context = EvalContext { text: Arc::new(CatalogSource::text(self)), ..EvalContext::constant() };
        check_domain(&self.names(), &context, oid, std::slice::from_ref(value))
    }

    fn type_schema(&self, oid: u32) -> Option<String> {
        ObjectNames::schema_name(self, self.defined_type(oid)?.header.schema)
    }

    fn type_name(&self, oid: u32) -> Option<String> {
        if let Some(kind) = TypeKind::from_oid(oid).filter(|kind| kind.is_extension()) {
            return self.names().display_extension_member(kind.extension()?, kind.name());
        }
        let defined = self.defined_type(oid).filter(|ty| ty.id == oid).map(|ty| &ty.header);
        let found = defined.or_else(|| Some(&self.row_type_relation(oid)?.header))?;
        let is_visible = || self.find_type(None, &found.name).is_some_and(|first| first.id() == oid);
        if cairn_sql_catalog::descriptor::namespace::is_built_in(found.schema) && is_visible() {
            return Some(found.name.clone());
        }
        Some(self.names().display_name(found))
    }

    fn routine(&self, oid: u32) -> Option<(String, Vec<u32>)> {
        let found = self.0.catalog.routine(oid)?;
        Some((self.names().display_name(found), found.definition.input_oids()))
    }

    fn extension_qualifier(&self, extension: &str) -> Option<String> {
        self.names().extension_qualifier(extension)
    }

    fn extension_function(&self, name: &str) -> Option<String> {
        self.names().display_extension_member(Extension::of_function(name)?.name, name)
    }

    fn routines_by_name(&self, schema: Option<&str>, name: &str) -> Vec<(u32, Vec<u32>)> {
        let found = self.names().routines(schema, name);
        found.iter().map(|found| (found.id, found.definition.input_oids())).collect()
    }

    fn operator(&self, oid: u32) -> Option<(String, Vec<Type>)> {
        let found = self.0.catalog.operator(oid)?;
        Some((self.names().display_name(found), found.definition.operands()))
    }

    fn operators_by_symbol(&self, schema: Option<&str>, symbol: &str) -> Vec<(u32, Vec<Type>)> {
        let found = self.names().operators(schema, symbol);
        found.iter().map(|found| (found.id, found.definition.operands())).collect()
    }

    fn search_object_oid(&self, kind: SearchKind, schema: Option<&str>, name: &str) -> Option<u32> {
        self.names().search_object_oid(kind, schema, name)
    }

    fn search_configuration(&self, oid: u32) -> Option<Configuration> {
        self.0.catalog.search_configuration(oid)
    }

    fn search_dictionary(&self, oid: u32) -> Option<Dictionary> {
        self.0.catalog.search_dictionary(oid)
    }

    fn search_object_name(&self, kind: SearchKind, oid: u32) -> Option<String> {
        self.names().search_object_name(kind, oid)
    }

    fn labels(&self, oid: u32) -> Option<&EnumLabels> {
        self.0.catalog.user_type(oid)?.labels()
    }

    fn fields(&self, oid: u32) -> Option<&[Field]> {
        let catalog = &self.0.catalog;
        catalog
            .user_type(oid)
            .and_then(|ty| ty.fields())
            .or_else(|| self.row_type_relation(oid).map(|t| t.row_fields()))
    }
}
