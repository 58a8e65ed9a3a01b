//! Plans made for the values of parameters, and for tables of some size.
//!
//! A cached plan was made without knowing them. Which index is the best, or whether any is, may depend on them: on how
//! common a value is, how wide a range, what a pattern begins with. So a plan with parameters is tried: its first
//! executions are planned for their values as well, and only when each of these plans turned out to be the
//! cached one, and costs little, that is used from then on without looking. Else every execution is planned for its values. (PostgreSQL
//! compares estimated costs after five executions. Here a plan made for certain values differs in its choices only, and is
//! right for all values, so that plans can be compared themselves.)

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use super::Session;
use super::plan_cache::{Compiled, Executable, PlanKey};
use super::portal::Prepared;
use crate::catalog::TableDesc;
use crate::optimize::{explain, has_outgrown, measure_table, table_rows};
use crate::parse;
use crate::plan::physical::Node;
use crate::plan::{Planned, QueryPlan};
use crate::types::Datum;

/// Executions that are planned for their values before the cached plan is trusted.
const TRIALS: u32 = 5;

/// A plan that costs more takes milliseconds: planning is nothing beside that, and the next values may be rare ones.
const COSTLY: f64 = 1_000.0;

/// How a plan made without the values of its parameters compares with those made for them.
#[derive(Debug, Default)]
pub struct Trials {
    /// Plans that were the same; beyond [`TRIALS`]: one was not.
    same: AtomicU32,
    /// A custom plan would be wrong, because it would infer other parameter types.
    is_generic_only: AtomicBool,
}

impl Trials {
    /// Returns whether to run the generic plan. `forced` is the choice of `plan_cache_mode`.
    fn is_settled(&self, forced: Option<bool>) -> bool {
        self.is_generic_only.load(Ordering::Relaxed)
            || forced.unwrap_or_else(|| self.same.load(Ordering::Relaxed) == TRIALS)
    }

    /// None are made for values.
    pub fn trust(&self) {
        self.is_generic_only.store(true, Ordering::Relaxed);
    }

    fn note(&self, same: bool) {
        // Two sessions at once may count one trial: there is another one then.
        let known = self.same.load(Ordering::Relaxed);
        match same {
            true if known < TRIALS => self.same.store(known + 1, Ordering::Relaxed),
            true => {}
            false => self.same.store(u32::MAX, Ordering::Relaxed),
        }
    }
}

/// How long a plan is used without a look at how large its tables are.
const LOOK_NANOS: u64 = 1_000_000_000;

/// Rows of a plan's tables when it was made. None: they do not matter.
#[derive(Debug, Default)]
pub struct Sizes {
    /// For each table: its rows, and when its statistics were collected.
    rows: Vec<(f64, u64)>,
    /// When its tables were looked at last.
    looked: AtomicU64,
}

impl Sizes {
    /// For a plan just made.
    pub fn of(executable: &Executable) -> Sizes {
        let tables = executable.tables.iter().filter(|_| executable.direct.is_none());
        Sizes {
            rows: tables.map(|table| (table_rows(table), collected_at(table))).collect(),
            looked: AtomicU64::new(0),
        }
    }

    /// The tables have about these sizes now.
    pub fn confirm(&self, now: u64) {
        self.looked.store(now, Ordering::Relaxed);
    }
}

impl Session {
    /// A plan from the cache.
    pub(super) fn cached(&self, key: &PlanKey, version: u64) -> Option<Arc<Compiled>> {
        self.plans_at(version)?.get(key, version).filter(|compiled| self.is_of_size(compiled))
    }

    /// Whether a plan is for tables of about the size that they have by now, and for their newest statistics.
    pub(super) fn is_of_size(&self, compiled: &Compiled) -> bool {
        let Compiled { sizes, query: Some(executable), .. } = compiled else { return true };
        let Sizes { rows, looked } = sizes;
        if rows.is_empty() {
            return true;
        }
        let now = self.nanos();
        if now < looked.load(Ordering::Relaxed) + LOOK_NANOS {
            return true;
        }
        let db = self.node.db();
        // Where it cannot be read, the statement will say so.
        let size = |index| crate::storage::size::in_files(db, index).unwrap_or(0);
        executable
            .tables
            .iter()
            .for_each(|table| measure_table(table, self.node.statistics.newest(table), &size));
        let is_right = !executable.tables.iter().zip(rows).any(|(table, (rows, collected))| {
            has_outgrown(table_rows(table), *rows) || collected_at(table) != *collected
        });
        if is_right {
            // Of one that is not, each look says so, until there is a new one in its place.
            sizes.confirm(now);
        }
        is_right
    }

    /// The plan to run for these parameters: the cached one, or one made for them.
    pub(super) fn suited(
        &mut self,
        compiled: &Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
    ) -> Arc<Compiled> {
        let (Planned::Query(plan), Some(executable)) = (&compiled.planned, &compiled.query) else {
            return compiled.clone();
        };
        let is_open = !params.is_empty() && executable.direct.is_none() && !executable.tables.is_empty();
        let is_settled = !is_open || compiled.trials.is_settled(self.settings.forces_generic_plan());
        if let Some(origin) = &prepared.origin {
            let runs = if is_settled { &origin.generic } else { &origin.custom };
            runs.fetch_add(1, Ordering::Relaxed);
        }
        if is_settled {
            return compiled.clone();
        }
        let Some(made) = self.plan_for(prepared, params) else { return compiled.clone() };
        if self.derived().version != compiled.version {
            // Whoever locks its tables finds out that the cached plan is from before a schema change.
            return compiled.clone();
        }
        let same = lines(&plan.root) == lines(&made.root);
        compiled.trials.note(same && made.root.cost < COSTLY);
        if same {
            return compiled.clone();
        }
        Compiled::new(Planned::Query(made), compiled.version).map_or_else(|_| compiled.clone(), Arc::new)
    }

    fn plan_for(&mut self, prepared: &Prepared, params: &Arc<[Datum]>) -> Option<Arc<QueryPlan>> {
        let parsed;
        let statement = match &prepared.statement {
            Some(statement) => &**statement,
            None => {
                parsed = parse::parse_one(&prepared.text).ok()??;
                &parsed.statement
            }
        };
        match self.plan_with(statement, &prepared.given, params).ok()? {
            Planned::Query(plan) => Some(plan),
            Planned::Utility(_) => None,
        }
    }
}

fn collected_at(table: &TableDesc) -> u64 {
    table.statistics().map_or(0, |stats| stats.collected_at)
}

fn lines(root: &Node) -> Vec<String> {
    explain(root, false, false, &|_| String::new())
}
