//! Chooses between generic and custom plans, and replans when tables grow.
//!
//! The generic plan is made without the parameter values. The best plan can depend on them: on how
//! common a value is, how wide a range is, or whether an optional filter applies. Every plan
//! therefore lists its [`Assumptions`], and an execution runs the first plan whose assumptions hold
//! for its values. If there is none, the session makes a custom plan and keeps it for similar
//! values.
//!
//! PostgreSQL decides after 5 executions whether to look at the values at all. Here sessions share
//! plans, so that would let one client's values determine the plan for all others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_sql_catalog::TableDesc;
use cairn_sql_parser::parse;
use cairn_sql_planner::optimize::{has_outgrown, refresh_table_estimate, table_rows};
use cairn_sql_planner::plan::assumptions::{AssumptionChecker, Assumptions};
use cairn_sql_planner::plan::{PlannedStatement, with_limits};
use cairn_sql_types::Datum;
use cairn_sql_types::memory::thread_balance;
use parking_lot::Mutex;

use super::plan_cache::{Compiled, Executable, PlanKey};
use super::portal::Prepared;
use crate::Result;
use crate::session::{Session, StatementToRun};

/// Limits on the custom plans of one statement. The least recently used ones are evicted.
const MAX_CUSTOM_PLANS: usize = 32;
const MAX_CUSTOM_PLAN_BYTES: usize = 4 << 20;

/// The assumptions of a generic plan, and the custom plans for values that violate them.
pub struct PlanChoice {
    assumptions: Assumptions,
    /// The environment of the generic plan. All custom plans are made in the same one.
    environment: Arc<str>,
    /// Replaced as a whole, so that sessions can check assumptions without holding the lock.
    custom: Mutex<Arc<[Arc<CustomPlan>]>>,
}

struct CustomPlan {
    compiled: Arc<Compiled>,
    assumptions: Assumptions,
    bytes: usize,
    /// Monotonic time in nanoseconds.
    used_at: AtomicU64,
}

impl Compiled {
    /// Enables custom plans for this generic plan, if values can affect it.
    pub(crate) fn with_custom_plans(mut self, assumptions: Assumptions, environment: &Arc<str>) -> Compiled {
        let has_choices =
            self.query.as_ref().is_some_and(|query| query.direct.is_none() && !query.tables.is_empty());
        if has_choices && !assumptions.is_empty() {
            let (environment, custom) = (environment.clone(), Mutex::default());
            self.plan_choice = Some(PlanChoice { assumptions, environment, custom });
        }
        self
    }
}

impl PlanChoice {
    /// Returns the memory of the custom plans.
    pub(super) fn bytes(&self) -> usize {
        self.custom.lock().iter().map(|plan| plan.bytes).sum()
    }

    /// See [`Compiled::at_version`]. Binding does not depend on parameter values, so custom plans
    /// have the dependencies of the generic plan.
    pub(super) fn at_version(&self, version: u64) -> PlanChoice {
        let renew = |plan: &Arc<CustomPlan>| {
            Arc::new(CustomPlan {
                compiled: Arc::new(plan.compiled.at_version(version)),
                assumptions: plan.assumptions.clone(),
                bytes: plan.bytes,
                used_at: AtomicU64::new(plan.used_at.load(Ordering::Relaxed)),
            })
        };
        let custom = Mutex::new(self.custom.lock().iter().map(renew).collect());
        PlanChoice { assumptions: self.assumptions.clone(), environment: self.environment.clone(), custom }
    }

    fn add(&self, mut new: CustomPlan) {
        new.assumptions.share_probes(&self.assumptions);
        let mut custom = self.custom.lock();
        custom.iter().for_each(|plan| new.assumptions.share_probes(&plan.assumptions));
        let mut plans = custom.to_vec();
        plans.push(Arc::new(new));
        while plans.len() > MAX_CUSTOM_PLANS
            || plans.iter().map(|plan| plan.bytes).sum::<usize>() > MAX_CUSTOM_PLAN_BYTES
        {
            let oldest = (0..plans.len()).min_by_key(|i| plans[*i].used_at.load(Ordering::Relaxed));
            plans.remove(oldest.expect("an empty list is within the limits"));
        }
        *custom = plans.into();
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

    /// Returns a copy that is checked at its next use.
    pub(super) fn unconfirmed(&self) -> PlannedSizes {
        PlannedSizes { rows: self.rows.clone(), checked_at: AtomicU64::new(0) }
    }

    /// Records that the sizes were still accurate at `now`.
    pub fn confirm(&self, now: u64) {
        self.checked_at.store(now, Ordering::Relaxed);
    }
}

impl Session {
    /// Returns the cached plan for `key`, unless its size estimates are out of date.
    pub(crate) fn cached_plan(&mut self, key: &PlanKey) -> Option<Arc<Compiled>> {
        self.derived();
        // A catalog change since the key was made may have changed the effective search path.
        let derived = self.derived.as_ref().filter(|derived| derived.environment == key.environment)?;
        self.plan_cache_for(derived.version)?
            .get(key, &derived.view.catalog, derived.view.acting.current.id)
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
        let size = |index: cairn_sql_catalog::rowenc::bucket::IndexStorage| {
            let temporary = self.temp_space.tables().and_then(|store| store.size(index.id));
            temporary.unwrap_or_else(|| {
                cairn_sql_catalog::rowenc::size::index_size_in_files(db, index).unwrap_or(0)
            })
        };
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
        generic: &Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
    ) -> Result<Arc<Compiled>> {
        let (mut chosen, mut is_new) = (generic.clone(), false);
        if let Some(choice) = &generic.plan_choice {
            let has_literals = prepared.original_text.is_some();
            chosen = self.choose_plan_with(generic, params, has_literals, |session| {
                is_new = true;
                let parsed;
                let statement = match &prepared.statement {
                    Some(statement) => &**statement,
                    None => {
                        parsed = parse::parse_one_in(&session.database.name, &prepared.text)?;
                        &parsed.as_ref().expect("it was planned before").statement
                    }
                };
                session.plan_with_params(statement, &prepared.declared_types, params, None)
            })?;
            if is_new && let Some(cache) = self.plan_cache_for(generic.version) {
                cache.update(&prepared.plan_key(&choice.environment), generic, generic);
            }
        }
        if let Some(origin) = &prepared.origin {
            let runs = if Arc::ptr_eq(&chosen, generic) { &origin.generic } else { &origin.custom };
            runs.fetch_add(1, Ordering::Relaxed);
        }
        Ok(chosen)
    }

    /// Like [`Session::choose_plan`], with a function that plans the statement for `params`.
    /// `has_literals` means that the client wrote the values into the statement.
    pub(crate) fn choose_plan_with(
        &mut self,
        generic: &Arc<Compiled>,
        params: &Arc<[Datum]>,
        has_literals: bool,
        plan: impl FnOnce(&mut Session) -> Result<(PlannedStatement, Assumptions)>,
    ) -> Result<Arc<Compiled>> {
        let Some(choice) = &generic.plan_choice else { return Ok(generic.clone()) };
        let reuses_plans = match self.settings.forces_generic_plan() {
            Some(true) if !has_literals => return Ok(generic.clone()),
            forced => forced != Some(false),
        };
        if reuses_plans && let Some(found) = self.find_plan(generic, choice, params)? {
            return Ok(found);
        }
        let before = thread_balance();
        let planned = plan(self);
        // The new plan must mean the same as the generic one. After a schema change, locking the
        // generic plan's tables starts over. An argument of EXECUTE can change the environment.
        let derived = self.derived();
        if derived.version != generic.version || derived.environment != choice.environment {
            return Ok(generic.clone());
        }
        let (planned, assumptions) = planned?;
        let compiled = Arc::new(with_limits(|| Compiled::new(planned, generic.version))?);
        if let Some(reads) = generic.reads() {
            compiled.set_reads(reads.clone());
        }
        if reuses_plans {
            let bytes = (thread_balance() - before).max(0).cast_unsigned();
            let used_at = AtomicU64::new(self.monotonic_nanos());
            choice.add(CustomPlan { compiled: compiled.clone(), assumptions, bytes, used_at });
        }
        Ok(compiled)
    }

    /// Plans a utility statement that contains a query, such as EXPLAIN or DECLARE, again for its
    /// parameter values. These plans are not cached.
    pub(crate) fn customize_utility(
        &mut self,
        generic: Arc<Compiled>,
        work: &StatementToRun,
    ) -> Result<Arc<Compiled>> {
        if self.settings.forces_generic_plan() == Some(true) {
            return Ok(generic);
        }
        let types: Vec<_> = generic.parameter_types().iter().copied().map(Some).collect();
        let planned = self.plan_with_params(&work.statement, &types, &work.params, None);
        // The privileges have been checked only for the generic plan's version.
        if self.derived().version != generic.version {
            return Ok(generic);
        }
        Ok(Arc::new(Compiled::new(planned?.0, generic.version)?))
    }

    /// Returns the first existing plan whose assumptions hold for `params`.
    fn find_plan(
        &mut self,
        generic: &Arc<Compiled>,
        choice: &PlanChoice,
        params: &Arc<[Datum]>,
    ) -> Result<Option<Arc<Compiled>>> {
        let values = self.eval_context(params.clone(), 0);
        let custom = choice.custom.lock().clone();
        cairn_sql_types::interrupt::catch(|| {
            let mut checker = AssumptionChecker::new(&values);
            if checker.accepts(&choice.assumptions) {
                return Ok(Some(generic.clone()));
            }
            for plan in custom.iter() {
                if checker.accepts(&plan.assumptions) {
                    plan.used_at.store(self.monotonic_nanos(), Ordering::Relaxed);
                    return Ok(Some(plan.compiled.clone()));
                }
            }
            Ok(None)
        })
    }
}

fn collected_at(table: &TableDesc) -> u64 {
    table.statistics().map_or(0, |stats| stats.collected_at)
}
