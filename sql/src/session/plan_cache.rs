//! Plans shared by the node's sessions, and those of a session that sees a catalog of its own.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_txn::LockStrength;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::figures::Figure;
use super::suited::{Sizes, Trials};
use crate::Result;
use crate::catalog::system::Rows;
use crate::catalog::{Catalog, TableDesc};
use crate::exec::direct::DirectPlan;
use crate::exec::{PlanRef, compile};
use crate::expr::Scalar;
use crate::plan::physical::{Assignment, Node, Op, OverWindow, RowSource};
use crate::plan::{Planned, QueryPlan, Utility};
use crate::storage::key::index_prefix;
use crate::types::{Oid, Type};

/// How many plans are kept; when there are more, all go (they are quickly made again), as they do when the catalog has changed.
const CAPACITY: usize = 4096;

/// What a plan depends on besides the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PlanKey {
    /// Text or fingerprint.
    pub text: Arc<str>,
    /// Parameter types given (0: none).
    pub types: Vec<u32>,
    /// Search path, role and settings that the planner reads, as one text.
    pub environment: Arc<str>,
}

/// A statement planned and compiled.
pub struct Compiled {
    /// What the planner made of it.
    pub planned: Planned,
    /// A query's executable form.
    pub query: Option<Executable>,
    /// Catalog version it was planned at.
    pub version: u64,
    /// Whether it suits the values of parameters.
    pub trials: Trials,
    /// Whether it suits the size of its tables.
    pub sizes: Sizes,
    /// Under what its runs are counted, once there was one.
    pub figure: OnceLock<Arc<Figure>>,
}

/// A compiled query or change of rows.
pub struct Executable {
    /// The plan.
    pub plan: Arc<QueryPlan>,
    /// Operators.
    pub root: PlanRef,
    /// The direct path, where it takes that.
    pub direct: Option<DirectPlan>,
    /// Tables and views it uses.
    pub tables: Vec<Arc<TableDesc>>,
    /// How each of them is locked.
    strengths: Vec<LockStrength>,
    /// Whether it writes or locks rows.
    pub writes: bool,
    /// Whether it reads the catalog itself.
    pub reads_catalog: bool,
    /// Whether it reads `cairn_internal`.
    pub reads_store: bool,
    /// Whether it may rest on the catalog or on roles, and on no table's rows, with which it would hear of other nodes' changes.
    pub is_unconfirmed: bool,
    /// Whether it calls users' routines.
    pub calls: bool,
}

impl Executable {
    /// Compiles a plan.
    pub fn new(plan: &Arc<QueryPlan>) -> Result<Executable> {
        let (mut tables, mut reads_catalog) = (Tables::default(), false);
        collect_tables(&plan.root, &mut tables, &mut reads_catalog);
        let of_policies = || plan.rules.policies.iter().flat_map(|check| &check.subqueries);
        for subquery in of_policies() {
            collect_tables(&subquery.subplan, &mut tables, &mut reads_catalog);
        }
        plan.rules.tables.values().for_each(|rules| tables.add(&rules.table, LockStrength::RowExclusive));
        plan.rules.used().for_each(|table| tables.add(table, LockStrength::RowShare));
        plan.views.iter().for_each(|view| tables.add(view, LockStrength::AccessShare));
        plan.families.iter().for_each(|family| tables.add(&family.table, LockStrength::AccessShare));
        // Who changes a table has the locks of those that it inherits from: one of theirs stands for its own.
        let above = |table: &TableDesc| {
            let (id, families) = (table.id, plan.families.iter());
            families.filter(move |family| family.table.id != id && family.place_of(id).is_some())
        };
        for (table, strength) in tables.0.clone() {
            above(&table).for_each(|family| tables.add(&family.table, strength));
        }
        tables.0.retain(|(table, _)| above(table).next().is_none());
        let (tables, strengths): (Vec<Arc<TableDesc>>, Vec<LockStrength>) = tables.0.into_iter().unzip();
        let has_objects = !tables.is_empty() || !plan.sequences.is_empty() || plan.needs.has_routines();
        let reads_store = shows_store(&plan.root);
        let is_local = !has_objects && (plan.is_plain || reads_store);
        let is_unconfirmed = !is_local && tables.iter().all(|table| table.is_view());
        let calls = plan.rules.call_routines()
            || calls_routines(&plan.root)
            || of_policies().any(|subquery| calls_routines(&subquery.subplan));
        Ok(Executable {
            root: compile(&plan.root, &plan.rules)?,
            direct: if calls || of_policies().next().is_some() { None } else { DirectPlan::new(plan)? },
            calls,
            tables,
            strengths,
            reads_catalog,
            reads_store,
            is_unconfirmed,
            writes: plan.changes_rows || plan.locks_rows,
            plan: plan.clone(),
        })
    }

    /// What it locks, and how. `goes_on`: its transaction does, which keeps the sequences that it has drawn from as they are.
    pub fn locks(&self, goes_on: bool) -> impl Iterator<Item = (Oid, LockStrength)> + '_ {
        let tables = self.tables.iter().map(|table| table.id).zip(self.strengths.iter().copied());
        let sequences: &[Oid] = if goes_on { &self.plan.sequences } else { &[] };
        tables.chain(sequences.iter().copied().zip(std::iter::repeat(LockStrength::RowExclusive)))
    }

    /// Returns whether running the plan can reveal data even if its result is discarded.
    pub fn may_leak(&self) -> bool {
        self.calls || self.plan.reads_with_side_effects
    }

    /// Whether the first thing that it does to its tables, if there is any, is to lock a row.
    pub fn locks_first(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| !matches!(direct, DirectPlan::Read(_)))
    }

    /// A key at the end of its first table that has rows: that is led apart if any of it is, and rows without a key go there.
    pub fn last_key(&self) -> Option<Bytes> {
        let primary = self.tables.iter().find_map(|table| table.indexes.first())?;
        Some([&index_prefix(primary.id)[..], &[u8::MAX]].concat().into())
    }

    /// Whether all tables are still as planned in a catalog, and roles where they matter.
    pub fn is_current(&self, catalog: &Catalog) -> bool {
        let has_roles = self.plan.roles.as_ref().is_none_or(|roles| roles.are(&catalog.roles));
        has_roles && self.tables.iter().all(|t| catalog.get(t.id).is_some_and(|now| now.version == t.version))
    }
}

/// Whether a plan calls users' routines.
fn calls_routines(node: &Node) -> bool {
    let calls = |scalars: &[Scalar]| scalars.iter().any(Scalar::calls_routines);
    let assigns = |assignments: &[Assignment]| assignments.iter().any(|a| a.value.calls_routines());
    let returns = |returning: &Option<Vec<Scalar>>| returning.as_deref().is_some_and(calls);
    let own = match &node.op {
        Op::Conditional { value, .. } => value.calls_routines(),
        Op::Aggregate { calls, .. } => calls.iter().any(|call| call.function.calls_routines()),
        Op::Window { calls, .. } => {
            let is_one =
                |function: &OverWindow| matches!(function, OverWindow::Defined(one) if one.calls_routines());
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
    own || crate::plan::physical::children(node).into_iter().any(calls_routines)
}

/// Relations that a plan uses, with the strongest lock that it needs of each: PostgreSQL's modes.
#[derive(Default)]
struct Tables(Vec<(Arc<TableDesc>, LockStrength)>);

impl Tables {
    fn add(&mut self, table: &Arc<TableDesc>, strength: LockStrength) {
        match self.0.iter_mut().find(|(known, _)| known.id == table.id) {
            Some((_, known)) => *known = strength.max(*known),
            None => self.0.push((table.clone(), strength)),
        }
    }
}

/// Whether a plan reads what lies in the store, which is shown whatever the leaseholder knows, and also when none is reached.
fn shows_store(node: &Node) -> bool {
    matches!(&node.op, Op::SystemScan { view, .. } if matches!(view.rows, Rows::Store(_)))
        || crate::plan::physical::children(node).into_iter().any(shows_store)
}

fn collect_tables(node: &Node, out: &mut Tables, reads_catalog: &mut bool) {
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
    crate::plan::physical::children(node)
        .into_iter()
        .for_each(|child| collect_tables(child, out, reads_catalog));
}

impl Compiled {
    /// Compiles what was planned at a version of the catalog.
    pub fn new(planned: Planned, version: u64) -> Result<Compiled> {
        let query = match &planned {
            Planned::Query(plan) => Some(Executable::new(plan)?),
            Planned::Utility(_) => None,
        };
        let sizes = query.as_ref().map_or_else(Sizes::default, Sizes::of);
        Ok(Compiled { planned, query, version, trials: Trials::default(), sizes, figure: OnceLock::new() })
    }

    /// Types of the parameters.
    pub fn parameter_types(&self) -> &[Type] {
        match &self.planned {
            Planned::Query(plan) => &plan.parameter_types,
            Planned::Utility(utility) => match &**utility {
                Utility::Explain { .. } | Utility::Declare { .. } | Utility::CreateTable(_) => {
                    self.planned.query().map_or(&[][..], |plan| &plan.parameter_types[..])
                }
                Utility::Call { parameter_types, .. } => parameter_types,
                _ => &[],
            },
        }
    }
}

/// The cache.
#[derive(Default)]
pub struct PlanCache {
    plans: Mutex<Plans>,
}

/// Plans that were made at one version of the catalog.
#[derive(Default)]
struct Plans {
    version: u64,
    by_key: HashMap<PlanKey, Arc<Compiled>>,
    /// Memory of the plans that were added since the cache was last emptied.
    bytes: usize,
}

impl PlanCache {
    /// A plan made at this version of the catalog.
    pub fn get(&self, key: &PlanKey, version: u64) -> Option<Arc<Compiled>> {
        let plans = self.plans.lock();
        if plans.version == version { plans.by_key.get(key).cloned() } else { None }
    }

    /// Keeps a plan that occupies `bytes`. Plans may hold large constants and outlive their session, so
    /// the cache is limited to an eighth of the memory budget.
    pub fn put(&self, key: PlanKey, compiled: Arc<Compiled>, bytes: usize) {
        let (bytes, max_bytes) =
            (bytes + key.text.len() + key.environment.len(), crate::memory::budget() / 8);
        let mut plans = self.plans.lock();
        if compiled.version < plans.version || bytes > max_bytes {
            return;
        }
        let mut gone = HashMap::new();
        if compiled.version > plans.version
            || plans.by_key.len() >= CAPACITY
            || plans.bytes + bytes > max_bytes
        {
            plans.bytes = 0;
            gone = std::mem::take(&mut plans.by_key);
            plans.version = compiled.version;
        }
        plans.by_key.insert(key, compiled);
        plans.bytes += bytes;
        // Nobody has to wait until they are dropped.
        drop(plans);
        drop(gone);
    }
}
