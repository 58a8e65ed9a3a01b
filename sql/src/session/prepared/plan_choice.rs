//! Chooses between generic and custom plans, and replans when tables grow.
//!
//! A cached (generic) plan is made without the parameter values. The best index can depend on them:
//! on how common a value is, how wide a range is, or how a pattern starts. The first 5 executions
//! are therefore also planned with their values (custom plans). If all of these equal the generic
//! plan and are cheap, the generic plan is used from then on. Otherwise every execution gets a
//! custom plan.
//!
//! PostgreSQL compares estimated costs after 5 executions. Here a custom plan differs only in its
//! choices and is correct for all values, so the plans themselves can be compared.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use cairn_sql_catalog::TableDesc;
use cairn_sql_parser::parse;
use cairn_sql_planner::optimize::{explain, has_outgrown, refresh_table_estimate, table_rows};
use cairn_sql_planner::plan::physical::Node;
use cairn_sql_planner::plan::{PlannedStatement, QueryPlan};
use cairn_sql_types::Datum;

use super::plan_cache::{Compiled, Executable, PlanKey};
use super::portal::Prepared;
use crate::session::Session;

/// Number of matching custom plans required before the generic plan is used alone.
const CUSTOM_PLAN_TRIALS: u32 = 5;

/// Plans of at least this cost are always custom. They run for milliseconds, so planning time is
/// negligible, and the next values may be rare ones.
const ALWAYS_CUSTOM_COST: f64 = 1_000.0;

/// Tracks how a generic plan has compared with custom plans.
#[derive(Debug, Default)]
pub struct PlanChoice {
    /// Number of custom plans that matched, or `u32::MAX` once one did not.
    matches: AtomicU32,
    /// A custom plan would be wrong, because it would infer other parameter types.
    is_generic_only: AtomicBool,
}

impl PlanChoice {
    /// Returns whether to run the generic plan. `forced` is the choice of `plan_cache_mode`.
    fn use_generic(&self, forced: Option<bool>) -> bool {
        self.is_generic_only.load(Ordering::Relaxed)
            || forced.unwrap_or_else(|| self.matches.load(Ordering::Relaxed) == CUSTOM_PLAN_TRIALS)
    }

    /// Disables custom plans.
    pub fn force_generic(&self) {
        self.is_generic_only.store(true, Ordering::Relaxed);
    }

    fn record_trial(&self, same: bool) {
        // Two concurrent trials may be counted as one. That only causes an extra trial.
        let matches = self.matches.load(Ordering::Relaxed);
        match same {
            true if matches < CUSTOM_PLAN_TRIALS => self.matches.store(matches + 1, Ordering::Relaxed),
            true => {}
            false => self.matches.store(u32::MAX, Ordering::Relaxed),
        }
    }
}

/// Minimum interval between checks of the sizes of a plan's tables.
const SIZE_CHECK_INTERVAL_NANOS: u64 = 1_000_000_000;

/// The sizes of a plan's tables at planning time. Empty if they do not affect the plan.
#[derive(Debug, Default)]
pub struct PlannedSizes {
    /// For each table: its row count, and when its statistics were collected.
    rows: Vec<(f64, u64)>,
    /// Monotonic time of the last successful check.
    checked_at: AtomicU64,
}

impl PlannedSizes {
    /// Captures the sizes for a new plan.
    pub fn new(executable: &Executable) -> PlannedSizes {
        let tables = executable.tables.iter().filter(|_| executable.direct.is_none());
        PlannedSizes {
            rows: tables.map(|table| (table_rows(table), collected_at(table))).collect(),
            checked_at: AtomicU64::new(0),
        }
    }

    /// Records that the sizes were still accurate at `now`.
    pub fn confirm(&self, now: u64) {
        self.checked_at.store(now, Ordering::Relaxed);
    }
}

impl Session {
    /// Returns the cached plan for `key`, unless its size estimates are out of date.
    pub(crate) fn cached_plan(&self, key: &PlanKey, version: u64) -> Option<Arc<Compiled>> {
        self.plan_cache_for(version)?
            .get(key, version)
            .filter(|compiled| self.has_current_estimates(compiled))
    }

    /// Returns whether the plan was made for about the current table sizes and with the latest
    /// statistics.
    pub(crate) fn has_current_estimates(&self, compiled: &Compiled) -> bool {
        let Compiled { size_check, query: Some(executable), .. } = compiled else { return true };
        let PlannedSizes { rows, checked_at } = size_check;
        if rows.is_empty() {
            return true;
        }
        let now = self.monotonic_nanos();
        if now < checked_at.load(Ordering::Relaxed) + SIZE_CHECK_INTERVAL_NANOS {
            return true;
        }
        let db = self.node.db();
        // Ignore read errors here; the statement itself will report them.
        let size = |index| cairn_sql_catalog::rowenc::size::index_size_in_files(db, index).unwrap_or(0);
        executable
            .tables
            .iter()
            .for_each(|table| refresh_table_estimate(table, self.node.statistics.newest(table), &size));
        let is_current = !executable.tables.iter().zip(rows).any(|(table, (rows, collected))| {
            has_outgrown(table_rows(table), *rows) || collected_at(table) != *collected
        });
        if is_current {
            // A stale plan is not confirmed, so it fails every check until it is replaced.
            size_check.confirm(now);
        }
        is_current
    }

    /// Returns the plan to run for these parameters: the generic plan or a custom one.
    pub(crate) fn choose_plan(
        &mut self,
        compiled: &Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
    ) -> Arc<Compiled> {
        let (PlannedStatement::Query(plan), Some(executable)) = (&compiled.planned, &compiled.query) else {
            return compiled.clone();
        };
        let is_candidate = !params.is_empty() && executable.direct.is_none() && !executable.tables.is_empty();
        let use_generic =
            !is_candidate || compiled.plan_choice.use_generic(self.settings.forces_generic_plan());
        if let Some(origin) = &prepared.origin {
            let runs = if use_generic { &origin.generic } else { &origin.custom };
            runs.fetch_add(1, Ordering::Relaxed);
        }
        if use_generic {
            return compiled.clone();
        }
        let Some(custom) = self.build_custom_plan(prepared, params) else { return compiled.clone() };
        if self.derived().version != compiled.version {
            // The generic plan predates a schema change. Locking its tables will detect that.
            return compiled.clone();
        }
        let same = plan_lines(&plan.root) == plan_lines(&custom.root);
        compiled.plan_choice.record_trial(same && custom.root.cost < ALWAYS_CUSTOM_COST);
        if same {
            return compiled.clone();
        }
        Compiled::new(PlannedStatement::Query(custom), compiled.version)
            .map_or_else(|_| compiled.clone(), Arc::new)
    }

    fn build_custom_plan(&mut self, prepared: &Prepared, params: &Arc<[Datum]>) -> Option<Arc<QueryPlan>> {
        let parsed;
        let statement = match &prepared.statement {
            Some(statement) => &**statement,
            None => {
                parsed = parse::parse_one(&prepared.text).ok()??;
                &parsed.statement
            }
        };
        match self.plan_with_params(statement, &prepared.declared_types, params).ok()? {
            PlannedStatement::Query(plan) => Some(plan),
            PlannedStatement::Utility(_) => None,
        }
    }
}

fn collected_at(table: &TableDesc) -> u64 {
    table.statistics().map_or(0, |stats| stats.collected_at)
}

fn plan_lines(root: &Node) -> Vec<String> {
    explain(root, false, false, &|_| String::new())
}
