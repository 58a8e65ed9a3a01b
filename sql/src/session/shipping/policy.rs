//! Decides whether a statement is shipped, and to which shard. A wrong decision costs time, because
//! the worker declines whatever it cannot run.

use std::hash::Hasher;
use std::num::NonZeroUsize;

use cairn_sql_exec::point::{PointInsert, PointPlan};
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_types::order::StableHasher;
use cairn_txn::ShippingMode;
use cairn_txn::shipping::DeclineReason;
use lru::LruCache;
use parking_lot::Mutex;

use crate::session::Session;
use crate::session::commands::constraints::ConstraintTiming;
use crate::session::prepared::plan_cache::Executable;

/// The estimated cost of about 15,000 row fetches. A larger plan hides its requests behind its
/// work, and the gateway can do that work on its own replica.
const MAX_PLAN_COST: f64 = 5_000.0;

/// Maximum estimated number of rows that a statement returns or writes.
const MAX_ROWS: f64 = 5_000.0;

/// After a decline, the next 4, 16, 64 and finally this many executions are not shipped.
const MAX_BACKOFF: u32 = 256;

const MAX_STATEMENTS: NonZeroUsize = NonZeroUsize::new(4_096).expect("it is not zero");

/// What a node has learned from its declined statements, by the hash of their text.
pub(in crate::session) struct History(Mutex<LruCache<u64, StatementHistory>>);

#[derive(Clone, Copy, Default)]
struct StatementHistory {
    reason: DeclineReason,
    /// The length of the last backoff, and the executions that remain of it.
    backoff: u32,
    left: u32,
    needs_row_ids: bool,
}

impl Default for History {
    fn default() -> History {
        History(Mutex::new(LruCache::new(MAX_STATEMENTS)))
    }
}

impl History {
    pub(super) fn key(text: &str) -> u64 {
        let mut hasher = StableHasher::default();
        hasher.write(text.as_bytes());
        hasher.finish()
    }

    /// Counts an execution, and returns whether it needs row ids. Fails during a backoff.
    pub(super) fn admit(&self, key: u64) -> Result<bool, DeclineReason> {
        let mut all = self.0.lock();
        let Some(known) = all.get_mut(&key) else { return Ok(false) };
        if known.left == 0 {
            return Ok(known.needs_row_ids);
        }
        known.left -= 1;
        Err(known.reason)
    }

    pub(super) fn record(&self, key: u64, declined: Option<DeclineReason>, needs_row_ids: bool) {
        use DeclineReason::{Busy, Failed, Moved, StaleCatalog};
        let mut all = self.0.lock();
        match declined {
            // These say nothing about the next execution.
            Some(Busy | Failed | Moved | StaleCatalog) => {}
            Some(reason) => {
                let backoff = all.get(&key).map_or(0, |known| known.backoff * 4).clamp(4, MAX_BACKOFF);
                all.put(key, StatementHistory { reason, backoff, left: backoff, needs_row_ids });
            }
            None if needs_row_ids => {
                all.put(key, StatementHistory { needs_row_ids, ..StatementHistory::default() });
            }
            None => {
                all.pop(&key);
            }
        }
    }
}

impl Session {
    pub(super) fn shipping_mode(&self) -> ShippingMode {
        use ShippingMode::{Auto, Force, Off, Random};
        self.node.db().shipping_mode(
            [Auto, Off, Force, Random][self.settings.number("cairn.statement_shipping") as usize],
        )
    }

    /// Fails if the session has state that a statement could observe and that is not sent.
    pub(super) fn check_session_shippable(&self) -> Result<(), DeclineReason> {
        let (txn, effects) =
            (self.txn.as_deref().expect("statements run in transactions"), self.effects.lock());
        let is_internal = self.is_isolated()
            || self.is_unattended
            || self.apply_settings.is_some()
            || self.definer.is_some()
            || effects.is_restricted;
        if is_internal
            || self.walsender.is_some()
            || self.historical_rows.is_some()
            || txn.historical_catalog.is_some()
            || txn.needs_safe_snapshot()
        {
            return Err(DeclineReason::Unsupported);
        }
        let has_state = txn.is_tied_to_node()
            || !self.cursors.entries().lock().is_empty()
            || effects.counters.seeded.is_some()
            || effects.timing != ConstraintTiming::default()
            || effects.volatile_log.to_replay().is_none()
            || !effects.settings.is_empty()
            || !effects.setvals.is_empty();
        if has_state { Err(DeclineReason::SessionState) } else { Ok(()) }
    }
}

/// Fails if a worker would decline the plan.
pub(super) fn check_plan_shippable(executable: &Executable) -> Result<(), DeclineReason> {
    fn has_system_scan(node: &Node) -> bool {
        matches!(node.op, Op::SystemScan { .. }) || children(node).into_iter().any(has_system_scan)
    }
    let plan = &executable.plan;
    if executable.reads_catalog || executable.reads_other_keys && has_system_scan(&plan.root) {
        return Err(DeclineReason::SessionState);
    }
    let members = plan.inheritance_trees.iter().flat_map(|tree| &tree.members).map(|member| &member.table);
    if executable.tables.iter().chain(members).any(|table| table.is_temporary()) {
        return Err(DeclineReason::LocalCatalog);
    }
    if plan.as_of.is_some() { Err(DeclineReason::Unsupported) } else { Ok(()) }
}

/// Fails if shipping is not expected to make the plan faster. `is_whole_txn` indicates that the
/// request could also commit. `is_verified` returns whether an INSERT's foreign keys need no request.
pub(super) fn check_benefit(
    executable: &Executable,
    is_whole_txn: bool,
    is_verified: impl FnOnce(&PointInsert) -> bool,
) -> Result<(), DeclineReason> {
    let plan = &executable.plan;
    let mut written = plan.constraints.tables.values();
    let has_keys = written.any(|table| !table.incoming_keys.is_empty() || !table.outgoing_keys.is_empty());
    let saves_requests = match &executable.direct {
        Some(PointPlan::Read(_)) => false,
        Some(_) if is_whole_txn || !plan.sequences.is_empty() => true,
        Some(PointPlan::Insert(insert)) => has_keys && !is_verified(insert),
        Some(_) => has_keys,
        None => executable.writes || executable.calls_routines || dependent_reads(&plan.root) > 1,
    };
    let is_large_write =
        || plan.changes_rows && children(&plan.root).into_iter().any(|input| input.rows > MAX_ROWS);
    if !saves_requests {
        Err(DeclineReason::OneRequest)
    } else if plan.returns_rows && plan.root.rows > MAX_ROWS {
        Err(DeclineReason::LargeOutput)
    } else if !executable.calls_routines && (plan.root.cost > MAX_PLAN_COST || is_large_write()) {
        Err(DeclineReason::LargePlan)
    } else {
        Ok(())
    }
}

/// Returns whether the plan itself inserts rows that may need identifiers.
pub(super) fn inserts_row_ids(executable: &Executable) -> bool {
    fn inserts(node: &Node) -> bool {
        match &node.op {
            Op::Insert { table, .. } => {
                table.is_partitioned() || table.columns.iter().any(|column| column.hidden)
            }
            _ => children(node).into_iter().any(inserts),
        }
    }
    executable.plan.changes_rows && inserts(&executable.plan.root)
}

/// Estimates the number of requests that a plan sends one after another.
fn dependent_reads(node: &Node) -> usize {
    let own = match &node.op {
        Op::TableScan { access, .. } => 1 + usize::from(access.index != 0),
        Op::LookupJoin { .. } => 2,
        _ => 0,
    };
    own + children(node).into_iter().map(dependent_reads).sum::<usize>()
}
