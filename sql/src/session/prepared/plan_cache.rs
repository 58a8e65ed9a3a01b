//! Compiled plans and the plan cache.
//!
//! A node has one cache shared by its sessions. A session with uncommitted schema changes or
//! temporary relations uses a private one. A plan survives a catalog change if the lookups that
//! produced it still have the same results. A full cache evicts the least recently used statement.

use std::sync::{Arc, OnceLock};

use cairn_sql_catalog::read_set::CatalogReadSet;
use cairn_sql_catalog::system::Rows;
use cairn_sql_catalog::{Catalog, TableDesc};
use cairn_sql_exec::point::PointPlan;
use cairn_sql_exec::{PlanRef, compile};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{AsyncOp, Body};
use cairn_sql_planner::plan::physical::{Assignment, Node, Op, RowSource, WindowCallee};
use cairn_sql_planner::plan::{PlannedStatement, QueryPlan, Utility};
use cairn_sql_types::{Oid, Type};
use cairn_txn::LockStrength;
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};

use super::footprint::{FootprintPlan, ShardPredictor};
use super::plan_choice::{PlanChoice, PlannedSizes};
use crate::Result;
use crate::session::node::statement_stats::StatementStatsEntry;

/// Maximum number of cached statements.
const CAPACITY: usize = 4096;

/// Everything that a plan depends on, other than the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PlanKey {
    /// The statement text or its fingerprint.
    pub text: Arc<str>,
    /// Whether `text` is a PREPARE statement, and the plan is for the query in it.
    pub is_prepare_body: bool,
    /// OIDs of the declared parameter types; 0 means unspecified.
    pub types: Vec<u32>,
    /// The search path, roles and planner settings, encoded as one string.
    pub environment: Arc<str>,
}

/// A planned and compiled statement.
pub struct Compiled {
    pub planned: PlannedStatement,
    /// The executable form of a query; `None` for a utility statement.
    pub query: Option<Arc<Executable>>,
    /// The catalog version for which the plan is known to be valid.
    pub version: u64,
    /// Set in a generic plan if some parameter values need custom plans.
    pub plan_choice: Option<PlanChoice>,
    /// Detects when the tables have outgrown the plan.
    pub size_check: PlannedSizes,
    /// The statement statistics entry. Set on first execution.
    pub stats_entry: OnceLock<Arc<StatementStatsEntry>>,
}

/// A compiled query or data-modifying statement.
pub struct Executable {
    pub plan: Arc<QueryPlan>,
    /// Root of the operator tree.
    pub root: PlanRef,
    /// The point fast path, if the statement qualifies.
    pub direct: Option<PointPlan>,
    /// The tables and views that it uses.
    pub tables: Vec<Arc<TableDesc>>,
    /// The lock strength for each entry of `tables`.
    strengths: Vec<LockStrength>,
    /// Whether it writes or locks rows.
    pub writes: bool,
    /// Whether it reads the catalog itself.
    pub reads_catalog: bool,
    /// Whether it reads `cairn_internal`.
    pub reads_store: bool,
    /// Whether it may read keys outside `tables` by itself, such as large objects.
    pub reads_other_keys: bool,
    /// Whether it may depend on the catalog or on roles but reads no table, so that executing it
    /// would not detect schema changes on other nodes.
    pub needs_catalog_check: bool,
    /// Whether it calls user-defined routines.
    pub calls_routines: bool,
    /// Whether computing rows before they are needed would be observable.
    pub follows_demand: bool,
    /// See [`Executable::portal_root`].
    portal_root: OnceLock<Option<PlanRef>>,
    /// The catalog lookups that produced the plan, if they were recorded.
    pub(super) reads: OnceLock<Arc<CatalogReadSet>>,
    /// See [`Executable::may_use_any_object`].
    pub(super) uses_any_object: OnceLock<bool>,
    footprint: OnceLock<FootprintPlan>,
    pub shard_predictor: ShardPredictor,
}

impl Executable {
    pub fn new(plan: &Arc<QueryPlan>) -> Result<Executable> {
        let (mut tables, mut reads_catalog) = (RelationLocks::default(), false);
        collect_tables(&plan.root, &mut tables, &mut reads_catalog);
        let policy_subqueries = || plan.constraints.policies.iter().flat_map(|check| &check.subqueries);
        for subquery in policy_subqueries() {
            collect_tables(&subquery.subplan, &mut tables, &mut reads_catalog);
        }
        plan.constraints
            .tables
            .values()
            .for_each(|rules| tables.add(&rules.table, LockStrength::RowExclusive));
        plan.constraints.used_tables().for_each(|table| tables.add(table, LockStrength::RowShare));
        plan.views.iter().for_each(|view| tables.add(view, LockStrength::AccessShare));
        plan.inheritance_trees.iter().for_each(|family| tables.add(&family.table, LockStrength::AccessShare));
        // DDL on a table also locks its ancestors, so a lock on an ancestor covers the table.
        let ancestors = |table: &TableDesc| {
            let (id, families) = (table.id, plan.inheritance_trees.iter());
            families.filter(move |family| family.table.id != id && family.member_index(id).is_some())
        };
        for (table, strength) in tables.0.clone() {
            ancestors(&table).for_each(|family| tables.add(&family.table, strength));
        }
        tables.0.retain(|(table, _)| ancestors(table).next().is_none());
        let (tables, strengths): (Vec<Arc<TableDesc>>, Vec<LockStrength>) = tables.0.into_iter().unzip();
        let has_objects =
            !tables.is_empty() || !plan.sequences.is_empty() || plan.required_privileges.has_routines();
        let reads_store = reads_local_store(&plan.root);
        let is_local = !has_objects && (plan.is_catalog_independent || reads_store);
        let needs_catalog_check = !is_local && tables.iter().all(|table| table.is_view());
        let calls = plan.constraints.calls_routines()
            || !plan.initial_slots.is_empty()
            || calls_routines(&plan.root)
            || policy_subqueries().any(|subquery| calls_routines(&subquery.subplan));
        let (root, reads_session) = match plan.is_cursor && !plan.changes_rows {
            true => cairn_sql_exec::compile_cursor(&plan.root, &plan.initial_slots)?,
            false => (compile(&plan.root, &plan.constraints)?, false),
        };
        Ok(Executable {
            root: root.with_initial_slots(&plan.initial_slots)?,
            direct: if calls || policy_subqueries().next().is_some() { None } else { PointPlan::new(plan)? },
            calls_routines: calls,
            follows_demand: plan.locks_rows || plan.has_effects || reads_session,
            portal_root: OnceLock::new(),
            tables,
            strengths,
            reads_catalog,
            reads_store,
            reads_other_keys: reads_other_keys(&plan.root) || policy_subqueries().next().is_some(),
            needs_catalog_check,
            writes: plan.changes_rows || plan.locks_rows,
            plan: plan.clone(),
            reads: OnceLock::new(),
            uses_any_object: OnceLock::new(),
            footprint: OnceLock::new(),
            shard_predictor: ShardPredictor::default(),
        })
    }

    /// Returns the operator tree for a portal whose role and settings can change between two rows,
    /// or `None` if `root` serves as well. It is compiled on first use.
    pub fn portal_root(&self) -> Result<Option<&PlanRef>> {
        if self.plan.changes_rows {
            return Ok(None);
        }
        if let Some(root) = self.portal_root.get() {
            return Ok(root.as_ref());
        }
        let (root, reads_session) =
            cairn_sql_exec::compile_cursor(&self.plan.root, &self.plan.initial_slots)?;
        let root = root.with_initial_slots(&self.plan.initial_slots)?;
        Ok(self.portal_root.get_or_init(|| reads_session.then_some(root)).as_ref())
    }

    /// Returns the relation locks to take. If the transaction continues after the statement, the
    /// sequences used are locked too, so that they cannot be altered.
    pub fn locks(&self, txn_continues: bool) -> impl Iterator<Item = (Oid, LockStrength)> + '_ {
        let tables = self.tables.iter().map(|table| table.id).zip(self.strengths.iter().copied());
        let sequences: &[Oid] = if txn_continues { &self.plan.sequences } else { &[] };
        tables.chain(sequences.iter().copied().zip(std::iter::repeat(LockStrength::RowExclusive)))
    }

    /// Returns whether running the plan can reveal data even if its result is discarded.
    pub fn may_leak(&self) -> bool {
        self.calls_routines || self.plan.reads_with_side_effects
    }

    /// Returns whether it only computes one row by calling functions, like `PERFORM f()`.
    pub fn is_single_call(&self) -> bool {
        fn is_one_row(node: &Node) -> bool {
            match &node.op {
                Op::Values { rows } => rows.len() == 1,
                Op::Project { input, .. } | Op::Conditional { input, .. } | Op::Apply { input, .. } => {
                    is_one_row(input)
                }
                _ => false,
            }
        }
        self.tables.is_empty() && self.may_leak() && is_one_row(&self.plan.root)
    }

    /// Returns whether it needs no snapshot, because all its tables, if any, are temporary.
    pub fn reads_only_temporary_keys(&self) -> bool {
        !(self.may_leak() || self.reads_catalog || self.reads_other_keys)
            && self.tables.iter().all(|table| table.is_temporary())
    }

    /// Returns whether its first access to a table, if any, is a row lock.
    pub fn locks_first(&self, bulk_threshold_rows: u64) -> bool {
        match (&self.direct, &self.plan.root.op) {
            (Some(direct), _) => !matches!(direct, PointPlan::Read(_)),
            (None, Op::Insert { input, on_conflict, .. }) => {
                matches!(&input.op, Op::Values { rows } if (rows.len() as u64) < bulk_threshold_rows)
                    && on_conflict.as_ref().is_none_or(|conflict| conflict.subqueries.is_empty())
                    && self.plan.constraints.policies.is_empty()
                    && !(self.may_leak() || self.reads_catalog || self.plan.needs_fresh_privileges)
            }
            (None, _) => false,
        }
    }

    /// Returns the plan for computing the statement's keys. Only clusters with several shards need
    /// it, so it is built on first use.
    pub fn footprint(&self) -> &FootprintPlan {
        self.footprint.get_or_init(|| FootprintPlan::new(self))
    }

    /// Returns whether the tables, and the roles if the plan depends on them, are unchanged in
    /// `catalog`.
    pub fn is_current(&self, catalog: &Catalog) -> bool {
        let has_roles = self.plan.roles.as_ref().is_none_or(|roles| roles.same_as(&catalog.roles));
        has_roles && self.plan.constraints.is_logging_current(catalog) && self.has_current_tables(catalog)
    }

    /// Returns whether the tables and views are unchanged in `catalog`.
    pub fn has_current_tables(&self, catalog: &Catalog) -> bool {
        self.tables.iter().all(|t| catalog.table(t.id).is_some_and(|now| now.version == t.version))
    }
}

/// Returns whether a plan has an operator that may read keys outside the plan's tables.
fn reads_other_keys(node: &Node) -> bool {
    let may_read = |source: &RowSource| match source {
        RowSource::Blocking { function, .. } => !matches!(
            function.body,
            Body::Async(
                AsyncOp::Lock { .. } | AsyncOp::Unlock { .. } | AsyncOp::UnlockAll | AsyncOp::AssignedXid
            )
        ),
        source => source.is_blocking(),
    };
    matches!(&node.op, Op::SystemScan { .. })
        || matches!(&node.op, Op::FunctionScan { sources, .. } if sources.iter().any(may_read))
        || cairn_sql_planner::plan::physical::children(node).into_iter().any(reads_other_keys)
}

/// Returns whether a plan calls user-defined routines.
fn calls_routines(node: &Node) -> bool {
    let calls = |scalars: &[Scalar]| scalars.iter().any(Scalar::calls_routines);
    let assigns = |assignments: &[Assignment]| assignments.iter().any(|a| a.value.calls_routines());
    let returns = |returning: &Option<Vec<Scalar>>| returning.as_deref().is_some_and(calls);
    let own = match &node.op {
        Op::Conditional { value, .. } => value.calls_routines(),
        Op::Aggregate { calls, .. } => calls.iter().any(|call| call.function.calls_routines()),
        Op::Window { calls, .. } => {
            let is_one = |function: &WindowCallee| matches!(function, WindowCallee::UserAggregate(one) if one.calls_routines());
            calls.iter().any(|call| is_one(&call.function))
        }
        Op::Values { rows } => rows.iter().any(|row| calls(row)),
        Op::FunctionScan { sources, .. } => {
            sources.iter().any(|source| matches!(source, RowSource::Routine { .. }))
        }
        Op::Insert { values, on_conflict, returning, .. } => {
            let instead = on_conflict.as_ref().is_some_and(|conflict| {
                assigns(&conflict.assignments) || conflict.filter.as_ref().is_some_and(Scalar::calls_routines)
            });
            calls(values) || instead || returns(returning)
        }
        Op::Update { assignments, returning, .. } => assigns(assignments) || returns(returning),
        Op::Delete { returning, .. } => returns(returning),
        Op::Merge { clauses, .. } => {
            clauses.iter().flat_map(|clause| clause.scalars()).any(Scalar::calls_routines)
        }
        _ => false,
    };
    own || cairn_sql_planner::plan::physical::children(node).into_iter().any(calls_routines)
}

/// The relations that a plan uses, each with the strongest lock needed on it.
#[derive(Default)]
struct RelationLocks(Vec<(Arc<TableDesc>, LockStrength)>);

impl RelationLocks {
    fn add(&mut self, table: &Arc<TableDesc>, strength: LockStrength) {
        match self.0.iter_mut().find(|(existing, _)| existing.id == table.id) {
            Some((_, existing)) => *existing = strength.max(*existing),
            None => self.0.push((table.clone(), strength)),
        }
    }
}

/// Returns whether a plan reads the local store through `cairn_internal`. Such views do not depend
/// on the leaseholder and work even if it is unreachable.
fn reads_local_store(node: &Node) -> bool {
    matches!(&node.op, Op::SystemScan { view, .. } if matches!(view.rows, Rows::Store(_)))
        || cairn_sql_planner::plan::physical::children(node).into_iter().any(reads_local_store)
}

fn collect_tables(node: &Node, out: &mut RelationLocks, reads_catalog: &mut bool) {
    *reads_catalog |=
        matches!(&node.op, Op::SystemScan { view, .. } if matches!(view.rows, Rows::Catalog(_)));
    match &node.op {
        Op::TableScan { table, .. } | Op::LookupJoin { table, .. } => {
            out.add(table, LockStrength::AccessShare);
        }
        Op::LockRows { table, .. } => out.add(table, LockStrength::RowShare),
        Op::Insert { table, .. }
        | Op::Update { table, .. }
        | Op::Delete { table, .. }
        | Op::Merge { table, .. } => out.add(table, LockStrength::RowExclusive),
        _ => {}
    }
    cairn_sql_planner::plan::physical::children(node)
        .into_iter()
        .for_each(|child| collect_tables(child, out, reads_catalog));
}

impl Compiled {
    /// Compiles a statement that was planned at catalog version `version`.
    pub fn new(planned: PlannedStatement, version: u64) -> Result<Compiled> {
        let query = match &planned {
            PlannedStatement::Query(plan) => Some(Arc::new(Executable::new(plan)?)),
            PlannedStatement::Utility(_) => None,
        };
        let size_check = query.as_deref().map_or_else(PlannedSizes::default, PlannedSizes::new);
        Ok(Compiled { planned, query, version, plan_choice: None, size_check, stats_entry: OnceLock::new() })
    }

    /// Returns the tables that a query accesses, including partitions and named parents.
    pub(crate) fn accessed_tables(&self) -> Vec<Oid> {
        let Some(plan) = self.planned.query() else { return Vec::new() };
        let mut tables = RelationLocks::default();
        collect_tables(&plan.root, &mut tables, &mut false);
        let parents = plan.inheritance_trees.iter().map(|tree| tree.table.id);
        tables.0.iter().map(|(table, _)| table.id).chain(parents).collect()
    }

    /// Returns the catalog lookups that produced the plan of a query, if they were recorded.
    pub(super) fn reads(&self) -> Option<&Arc<CatalogReadSet>> {
        self.query.as_ref()?.reads.get()
    }

    pub(super) fn set_reads(&self, reads: Arc<CatalogReadSet>) {
        if let Some(query) = &self.query {
            query.reads.get_or_init(|| reads);
        }
    }

    /// Returns the same plan for a catalog version in which its dependencies are unchanged.
    pub(super) fn at_version(&self, version: u64) -> Compiled {
        Compiled {
            planned: self.planned.clone(),
            query: self.query.clone(),
            version,
            plan_choice: self.plan_choice.as_ref().map(|choice| choice.at_version(version)),
            size_check: self.size_check.unconfirmed(),
            stats_entry: self.stats_entry.clone(),
        }
    }

    pub fn parameter_types(&self) -> &[Type] {
        match &self.planned {
            PlannedStatement::Query(plan) => &plan.parameter_types,
            PlannedStatement::Utility(utility) => match &**utility {
                Utility::Explain { options, .. } if options.generic_plan => &[],
                Utility::Explain { .. } | Utility::Declare { .. } | Utility::CreateTable(_) => {
                    self.planned.query().map_or(&[][..], |plan| &plan.parameter_types[..])
                }
                Utility::Call { parameter_types, .. } => parameter_types,
                _ => &[],
            },
        }
    }
}

/// Generic plans by statement. Plans may hold large constants and outlive their session, so the
/// cache is limited to an eighth of the memory budget.
pub struct PlanCache(Mutex<CachedPlans>);

struct CachedPlans {
    by_key: LruCache<PlanKey, CacheEntry>,
    /// The memory of all entries.
    bytes: usize,
}

struct CacheEntry {
    generic: Arc<Compiled>,
    /// The memory of the key and the generic plan.
    generic_bytes: usize,
    /// The memory of the custom plans, as of the last update.
    custom_bytes: usize,
}

impl Default for PlanCache {
    fn default() -> PlanCache {
        PlanCache(Mutex::new(CachedPlans { by_key: LruCache::unbounded(), bytes: 0 }))
    }
}

impl PlanCache {
    /// Returns the plan for `key`, if it is valid in `catalog`. `role` is the key's current role.
    pub fn get(&self, key: &PlanKey, catalog: &Catalog, role: Oid) -> Option<Arc<Compiled>> {
        if cairn_kv::probe::should_fail("plan cache") {
            return None;
        }
        let old = {
            let mut plans = self.0.lock();
            let entry = plans.by_key.get(key)?;
            if entry.generic.version == catalog.version {
                return Some(entry.generic.clone());
            }
            entry.generic.clone()
        };
        // Callers do not check privileges after a hit, so they are checked once per version here.
        let required = &old.planned.query()?.required_privileges;
        if !old.reads()?.is_unchanged_in(catalog) || required.check(catalog, role).is_err() {
            return None;
        }
        let new = Arc::new(old.at_version(catalog.version));
        self.update(key, &old, &new);
        Some(new)
    }

    /// Adds a generic plan that occupies `bytes`.
    pub fn put(&self, key: PlanKey, generic: Arc<Compiled>, bytes: usize) {
        let generic_bytes = bytes + key.text.len() + key.environment.len();
        if generic_bytes > max_bytes() {
            return;
        }
        let entry = CacheEntry { generic, generic_bytes, custom_bytes: 0 };
        let mut plans = self.0.lock();
        let replaced = plans.by_key.put(key, entry);
        plans.bytes = plans.bytes + generic_bytes - replaced.as_ref().map_or(0, CacheEntry::bytes);
        evict(plans);
    }

    /// Replaces the plan for `key` if it is still `old`, and counts the custom plans of `new`.
    pub(super) fn update(&self, key: &PlanKey, old: &Arc<Compiled>, new: &Arc<Compiled>) {
        let custom_bytes = new.plan_choice.as_ref().map_or(0, PlanChoice::bytes);
        let mut plans = self.0.lock();
        let Some(entry) = plans.by_key.get_mut(key).filter(|entry| Arc::ptr_eq(&entry.generic, old)) else {
            return;
        };
        entry.generic = new.clone();
        let before = std::mem::replace(&mut entry.custom_bytes, custom_bytes);
        plans.bytes = plans.bytes + custom_bytes - before;
        evict(plans);
    }
}

impl CacheEntry {
    fn bytes(&self) -> usize {
        self.generic_bytes + self.custom_bytes
    }
}

fn max_bytes() -> usize {
    cairn_sql_types::memory::budget() / 8
}

/// Evicts entries until the cache is within its limits. Frees them after releasing the lock.
fn evict(mut plans: MutexGuard<'_, CachedPlans>) {
    let mut evicted = Vec::new();
    while (plans.by_key.len() > CAPACITY || plans.bytes > max_bytes())
        && let Some((_, entry)) = plans.by_key.pop_lru()
    {
        plans.bytes -= entry.bytes();
        evicted.push(entry);
    }
    drop(plans);
    drop(evicted);
}
