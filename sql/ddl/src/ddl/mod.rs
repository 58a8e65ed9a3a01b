//! Schema changes, as part of transactions.
//!
//! A change locks its objects exclusively (statements hold them shared), takes the newest
//! descriptor, refreshes the transaction past it (R16), and writes new descriptors like any row. The
//! transaction sees its own changes through [`SchemaChanges`]; commit publishes them to the node's
//! cache. Data of indexes that go is removed later by [`garbage`].
//!
//! Where rows are read as before, as with a new trigger, who reads them need neither wait nor refresh: there a change has
//! the weaker lock that it has in PostgreSQL ([`Ddl::strength`]).

mod absent;
mod alter;
pub mod builder;
mod call;
mod cast;
mod column;
mod constraint;
mod database;
mod default_privileges;
mod dependents;
mod domain;
mod event_trigger;
mod extension;
mod field;
mod foreign_key;
pub mod garbage;
mod grant;
mod identity;
pub mod index;
mod inheritance;
mod large_object;
mod nesting;
pub mod online;
mod operator;
mod own_role;
mod partition;
mod persistence;
mod policy;
mod rewrite;
mod role;
mod routine;
mod rule;
mod schema;
mod sequence;
mod table;
mod template;
mod temporary;
mod trigger;
mod user_type;
mod view;

pub use column::column_position;
pub use default_privileges::PendingDefaultPrivileges;
pub use own_role::PendingRole;
pub use temporary::Temporary;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::encoding::{self, Direction};
use cairn_txn::{LockStrength, Txn};
use parking_lot::Mutex;

use crate::ast::ObjectName;
use crate::catalog::cache::CatalogView;
use crate::catalog::dependency::Part;
use crate::catalog::namespace::is_built_in;
use crate::catalog::privilege::Rights;
use crate::catalog::sequence::Leaving;
use crate::catalog::shared_map::SharedMap;
use crate::catalog::{Catalog, RelationKind, TableDesc, oids, store, system};
use crate::exec::ExecEnv;
use crate::exec::node::Building;
use crate::exec::references::Deferred;
use crate::expr::EvalContext;
use crate::role::{Acting, Role};
use crate::storage::NAME_LOCK;
use crate::storage::object_lock;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

pub use call::DdlRoutineInvoker;
pub use database::SessionRegistry;

/// What a transaction has changed in the catalog.
#[derive(Clone, Debug, Default)]
pub struct SchemaChanges {
    /// New descriptor, or `None` where it was dropped.
    pub touched: Touched,
    /// Those of them whose rows are read otherwise than before.
    pub laid_out: BTreeSet<Oid>,
    /// Likewise, of roles.
    pub roles: BTreeMap<Oid, Option<Arc<Role>>>,
    /// Changes by roles to themselves that the commit has yet to write. Disjoint from `roles`.
    pub pending_roles: BTreeMap<Oid, PendingRole>,
    /// Changes to default privileges that the commit has yet to write.
    pub default_privileges: PendingDefaultPrivileges,
    /// Rises with every change, and when some are taken back, for the version of the transaction's own catalog.
    pub count: u64,
    /// Indexes built by this transaction: being built until it ends.
    pub building: Vec<Arc<Building>>,
    /// Indexes built from rows that differ from those in this transaction's snapshot.
    pub indexes_after_snapshot: Vec<Oid>,
    /// States of sequences that this transaction leaves.
    pub leaving: Vec<Arc<Leaving>>,
    /// Indexes that have to be filled once this is committed.
    pub unfilled: Vec<Unfilled>,
    /// A partition that has to be taken out of its parent once this is committed.
    pub detaching: Option<Oid>,
    /// Whether the collector of garbage has work once this commits.
    pub garbage: bool,
    /// The session's temporary relations before.
    pub temporary: Arc<Temporary>,
    applied: Applied,
}

/// An index that is there, and lacks the entries of the rows from before ([`online`]).
#[derive(Clone, Debug)]
pub struct Unfilled {
    /// The table, with the index.
    pub table: Arc<TableDesc>,
    /// The index.
    pub index: Oid,
    /// The one whose place it takes once it is filled.
    pub replaces: Option<Oid>,
}

/// New descriptors by OID, or `None` for what was dropped.
pub type Touched = SharedMap<Oid, Option<Arc<TableDesc>>>;

/// The last catalog that changes were put on top of, and what came of it: each statement asks for it several times, and changes
/// little of it.
#[derive(Clone, Debug, Default)]
struct Applied(Arc<Mutex<Option<Last>>>);

#[derive(Debug)]
struct Last {
    base: Arc<Catalog>,
    touched: Touched,
    /// Roles or their default privileges were changed, which `touched` does not show.
    has_roles: bool,
    temporary: Arc<Temporary>,
    made: Arc<Catalog>,
}

impl SchemaChanges {
    /// The transaction starts over: nothing was changed, but for what it has begun to build.
    pub fn start_over(&mut self) {
        *self = SchemaChanges {
            building: std::mem::take(&mut self.building),
            temporary: self.temporary.clone(),
            count: self.count + 1,
            ..SchemaChanges::default()
        };
    }

    /// Goes back to what there was at some point. What was built since still waits for the transaction's end, and versions are
    /// not used twice.
    pub fn go_back(&mut self, to: SchemaChanges) {
        if self.count == to.count {
            return;
        }
        *self = SchemaChanges {
            building: std::mem::take(&mut self.building),
            garbage: self.garbage,
            count: self.count + 1,
            ..to
        };
    }

    /// Whether nothing was changed.
    pub fn is_empty(&self) -> bool {
        self.touched.is_empty() && self.roles.is_empty() && !self.has_pending_writes()
    }

    /// Returns whether the commit has to write default privileges or roles.
    pub fn has_pending_writes(&self) -> bool {
        !self.default_privileges.is_empty() || !self.pending_roles.is_empty()
    }

    /// Brings a catalog to where the changes lead; they were committed at `ts`, if at all.
    pub fn bring(&self, catalog: &mut Catalog, ts: Option<Timestamp>) {
        for (id, table) in self.touched.iter() {
            match (table, ts) {
                (Some(table), None) => catalog.put(table.clone()),
                (Some(table), Some(_)) if table.is_temporary() => {}
                (Some(table), Some(ts)) => {
                    let before = catalog.get(*id).filter(|_| !self.laid_out.contains(id));
                    let laid_out_at = before.map_or(ts, |before| before.laid_out_at);
                    catalog.put(Arc::new(TableDesc {
                        changed_at: ts,
                        laid_out_at,
                        indexes_after_snapshot: Vec::new(),
                        ..(**table).clone()
                    }));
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
    }

    /// The node's catalog with the changes on top.
    pub fn apply(&self, base: &Arc<Catalog>) -> Arc<Catalog> {
        if self.is_plain() {
            return base.clone();
        }
        let version = self.version(base.version);
        let mut last = self.applied.0.lock();
        let known = last.as_ref().filter(|last| Arc::ptr_eq(&last.base, base));
        if let Some(known) = known.filter(|known| known.made.version == version) {
            return known.made.clone();
        }
        let has_roles = !self.roles.is_empty() || self.has_pending_writes();
        let goes_on =
            |known: &&Last| !has_roles && !known.has_roles && Arc::ptr_eq(&known.temporary, &self.temporary);
        let mut catalog = match known.filter(goes_on).and_then(|known| self.followed(base, known)) {
            Some(catalog) => catalog,
            None => {
                let mut catalog = (**base).clone();
                self.overlay(&mut catalog);
                self.bring(&mut catalog, None);
                catalog
            }
        };
        catalog.version = version;
        let made = Arc::new(catalog);
        let (touched, temporary) = (self.touched.clone(), self.temporary.clone());
        *last = Some(Last { base: base.clone(), touched, has_roles, temporary, made: made.clone() });
        made
    }

    /// What came of the changes before, with what has changed of them since; `None`: temporary relations have to be laid over anew.
    fn followed(&self, base: &Catalog, known: &Last) -> Option<Catalog> {
        let mut catalog = (*known.made).clone();
        for id in self.touched.changed_since(&known.touched) {
            let now = match self.touched.get(&id) {
                Some(now) => now.as_ref(),
                // It was taken back.
                None if self.temporary.relations.contains_key(&id) => return None,
                None => base.get(id),
            };
            catalog.renew(id, now);
        }
        Some(catalog)
    }

    /// The version of a catalog with the changes on top.
    pub fn version(&self, base: u64) -> u64 {
        match self.is_plain() {
            true => base,
            // One that no published catalog has.
            false => base.wrapping_mul(1 << 16).wrapping_add(self.count) | (1 << 63),
        }
    }
}

fn name_lock(schema: Oid, name: &str) -> Bytes {
    let mut key = vec![NAME_LOCK];
    key.extend_from_slice(&schema.to_be_bytes());
    encoding::put_bytes(&mut key, name.as_bytes(), Direction::Asc);
    key.into()
}

/// A schema change in progress.
pub struct Ddl<'a> {
    /// The node.
    pub node: &'a Arc<ExecEnv>,
    /// The sessions of the cluster.
    pub sessions: &'a dyn SessionRegistry,
    /// The transaction.
    pub txn: &'a mut Txn,
    /// Its changes so far.
    pub changes: &'a mut SchemaChanges,
    /// The database that it is in.
    pub database: Oid,
    /// Whose rights count.
    pub acting: Acting,
    /// Schemas in which unqualified names are looked for.
    pub search_path: Arc<[String]>,
    /// Its isolation level.
    pub isolation: cairn_txn::Isolation,
    /// For the expressions of constraints.
    pub eval: &'a EvalContext,
    /// Bytes of memory for building indexes (`maintenance_work_mem`).
    pub memory: usize,
    /// The statement, as errors name it.
    pub verb: &'static str,
    /// How it locks what it changes. All strengths used here exclude each other.
    pub strength: LockStrength,
    /// Notices to show.
    pub notices: Vec<SqlError>,
    /// What users' functions run on. The lock is never waited for: it lets this be shared.
    pub session: Option<Mutex<&'a mut dyn DdlRoutineInvoker>>,
}

impl Ddl<'_> {
    /// The catalog with this transaction's changes.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.changes.apply(&self.node.catalog_of(self.database))
    }

    /// Records a new version of a descriptor, or a new one.
    async fn put(&mut self, table: TableDesc) -> Result<Arc<TableDesc>> {
        let catalog = self.catalog();
        let mut above = catalog.ancestors(&table);
        temporary::check_heirs(&catalog, &table, &above)?;
        above.extend(catalog.get(table.id).into_iter().flat_map(|old| catalog.ancestors(old)));
        above.sort_unstable();
        above.dedup();
        let table = self.store(table).await?;
        // Plans for what it inherits from depend on it, too.
        for parent in above {
            if let Some(parent) = self.catalog().get(parent).cloned() {
                self.store((*parent).clone()).await?;
            }
        }
        Ok(table)
    }

    async fn store(&mut self, mut table: TableDesc) -> Result<Arc<TableDesc>> {
        if table.owner == 0 {
            // Stored without one it would be the superuser's. Who is no role any more owns nothing.
            table.owner = self.role(self.acting.current.id)?.id;
        }
        if table.grants.is_empty() && table.kind != RelationKind::Database {
            let catalog = self.catalog();
            if catalog.get(table.id).is_none()
                && let Some(list) = catalog.rights_on_new(&table)
            {
                table.grants.insert(Part::Whole, list);
            }
        }
        if table.is_partitioned() {
            table.key_names = self.key_names(&table);
        }
        self.check_names_in_rules(&table)?;
        self.check_named_members(&table)?;
        self.may_declare(&table)?;
        self.hold_needed(&table).await?;
        Box::pin(self.check_nesting(&table)).await?;
        let last = self.catalog().get(table.id).map_or(0, |last| last.version);
        table.version = table.version.max(last) + 1;
        match table.is_temporary() {
            true => self.list_temporary(&table).await?,
            false => store::write(self.txn, &table).await?,
        }
        table.indexes_after_snapshot.clone_from(&self.changes.indexes_after_snapshot);
        let table = Arc::new(table);
        self.changes.touched.insert(table.id, Some(table.clone()));
        if self.strength == LockStrength::SchemaChange {
            self.changes.laid_out.insert(table.id);
        }
        self.changes.count += 1;
        Ok(table)
    }

    async fn remove(&mut self, object: &TableDesc) -> Result<()> {
        self.changes.count += 1;
        if !object.is_temporary() {
            store::remove(self.txn, object).await?;
        } else if !self.changes.temporary.relations.contains_key(&object.id) {
            // It came with this transaction.
            self.changes.touched.remove(&object.id);
            return Ok(());
        }
        self.changes.touched.insert(object.id, None);
        Ok(())
    }

    async fn drop_index_data(&mut self, index: Oid) -> Result<()> {
        self.changes.garbage = true;
        garbage::list(self.txn, index, garbage::Reason::Dropped).await
    }

    /// Locks an object against other changes, with all that it inherits from, and returns its newest descriptor; `None`: it was
    /// dropped while we waited.
    async fn lock(&mut self, id: Oid) -> Result<Option<Arc<TableDesc>>> {
        let mut locked: Vec<Oid> = Vec::new();
        loop {
            let catalog = self.catalog();
            let above = catalog.get(id).map_or_else(Vec::new, |table| catalog.ancestors(table));
            let new: Vec<Oid> = above.into_iter().chain([id]).filter(|id| !locked.contains(id)).collect();
            if new.is_empty() {
                break;
            }
            for id in &new {
                self.txn.lock(&object_lock(*id), self.strength).await?;
            }
            self.node.catch_up_with(self.txn).await?;
            locked.extend(new);
        }
        let catalog = self.catalog();
        let Some(table) = catalog.get(id).cloned() else { return Ok(None) };
        let changed_at = locked.iter().filter_map(|id| catalog.get(*id)).map(|table| table.changed_at).max();
        if let Some(changed_at) = changed_at
            && changed_at > self.txn.read_ts().await?
        {
            self.txn.refresh_to(changed_at).await?;
        }
        Ok(Some(table))
    }

    /// Locks a name against another transaction that creates it, then sees whether it is free.
    async fn lock_name(&mut self, schema: Oid, name: &str) -> Result<bool> {
        if schema == oids::TEMPORARY {
            return Ok(!self.catalog().name_taken(schema, name));
        }
        self.txn.lock(&name_lock(schema, name), LockStrength::Exclusive).await?;
        self.node.catch_up_with(self.txn).await?;
        Ok(!self.catalog().name_taken(schema, name))
    }

    /// Locks the name that a table or view is to get, which the type of its rows will have, too.
    async fn claim_new_name(&mut self, relation: &TableDesc, name: &str) -> Result<()> {
        self.may(relation.schema, Rights::CREATE)?;
        if !self.lock_name(relation.schema, name).await? {
            return Err(exists(name));
        }
        match self.catalog().find_type(relation.schema, name) {
            Some(_) => Err(user_type::type_exists(name)),
            None => Ok(()),
        }
    }

    /// The schema in which a new object of this name is created.
    fn creation_schema(&self, name: &ObjectName) -> Result<Oid> {
        let schema = match &name.schema {
            Some(schema) => self.schema_for(schema).map_err(|error| error.at(name.position))?,
            None => {
                let catalog = self.catalog();
                let mut path = self
                    .search_path
                    .iter()
                    .filter(|schema| !matches!(schema.as_str(), "pg_catalog" | "pg_temp"));
                // Schemas that the role may not use are none of its path.
                let usable = |schema: &String| {
                    catalog.schema_named(schema).filter(|found| self.may(*found, Rights::USAGE).is_ok())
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
        self.may(schema, Rights::CREATE).map_err(|error| error.at(name.position))?;
        Ok(schema)
    }

    /// Fails where a name says a schema in which the current role may not look, whoever owns what is there.
    fn may_look_in(&self, said: Option<&str>) -> Result<()> {
        let schema = said.and_then(|said| self.catalog().schema_named(said));
        schema.map_or(Ok(()), |schema| self.may(schema, Rights::USAGE))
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
        self.names().search(name.schema.as_deref(), find)
    }

    /// The catalog as names are looked for in it.
    fn names(&self) -> CatalogView {
        CatalogView { catalog: self.catalog(), search_path: self.search_path.clone() }
    }

    /// Finds and locks a table; fails as PostgreSQL does when there is none.
    async fn lock_table(&mut self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        self.lock_relation(name, is_table).await
    }

    /// The same for what may be a table.
    async fn lock_relation(
        &mut self,
        name: &ObjectName,
        is_table: fn(&TableDesc) -> bool,
    ) -> Result<Arc<TableDesc>> {
        loop {
            let Some(found) = self.find(name) else { return Err(self.undefined(name)) };
            self.may(found.schema, Rights::USAGE)?;
            if !is_table(&found) {
                return Err(not_a("table", &found.name));
            }
            // Who may not change it does not make others wait for that.
            match self.verb {
                "TRUNCATE TABLE" => self.may(found.id, Rights::TRUNCATE)?,
                "CREATE TRIGGER" => self.may(found.id, Rights::TRIGGER)?,
                _ => self.must_own(&found)?,
            }
            if let Some(table) = self.lock(found.id).await?
                && table.name == found.name
            {
                self.check_idle(&table)?;
                return Ok(table);
            }
        }
    }

    /// Fails where something of a table is yet to be looked at before the commit.
    fn check_idle(&self, table: &TableDesc) -> Result<()> {
        let events = self.txn.notes().filter_map(|note| note.downcast_ref::<Deferred>());
        if events.into_iter().any(|event| event.table() == table.id) {
            let verb = if self.verb == "TRUNCATE TABLE" { "TRUNCATE" } else { self.verb };
            let message = format!("cannot {verb} \"{}\" because it has pending trigger events", table.name);
            return Err(SqlError::new(SqlState(*b"55006"), message));
        }
        Ok(())
    }

    /// The error for a relation that is not there.
    fn undefined(&self, name: &ObjectName) -> SqlError {
        if system::lookup(name.schema.as_deref(), &name.name).is_some() {
            return SqlError::unsupported(format!("{} with \"{name}\" of the system", self.verb));
        }
        let missing = name.schema.as_ref().filter(|schema| self.catalog().schema_named(schema).is_none());
        missing.map_or_else(
            || {
                let message = format!("relation \"{name}\" does not exist");
                SqlError::new(SqlState::UNDEFINED_TABLE, message)
            },
            |schema| schema::no_schema(schema),
        )
    }

    /// The relation whose trigger, rule or policy is to be dropped; `None`: there is none, and IF EXISTS was said.
    async fn lock_to_drop_member(
        &mut self,
        name: &ObjectName,
        if_exists: bool,
        is_table: fn(&TableDesc) -> bool,
    ) -> Result<Option<Arc<TableDesc>>> {
        self.may_look_in(name.schema.as_deref())?;
        if if_exists && self.find(name).is_none() {
            self.notice(SqlState::SUCCESS, format!("relation \"{name}\" does not exist, skipping"));
            return Ok(None);
        }
        self.lock_relation(name, is_table).await.map(Some)
    }

    /// It has no such `member`, of which `missing` tells unless IF EXISTS was said.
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
    relation.kind == RelationKind::Table
}

fn not_a(kind: &str, name: &str) -> SqlError {
    let article = if kind.starts_with('i') { "an" } else { "a" };
    SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not {article} {kind}"))
}

fn exists(name: &str) -> SqlError {
    SqlError::new(SqlState::DUPLICATE_TABLE, format!("relation \"{name}\" already exists"))
}
