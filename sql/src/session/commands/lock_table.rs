//! LOCK TABLE. It uses PostgreSQL's lock modes, which all other statements also use for their table
//! locks.

use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{CatalogReader, DescriptorKind, TableDesc};
use cairn_sql_parser::ast::LockTable;
use cairn_sql_planner::plan::privileges::missing_privilege;
use cairn_sql_types::Oid;
use cairn_txn::LockStrength;

use super::context::CommandContext;
use crate::{Result, SqlError, SqlState};

/// Any one of these privileges allows all lock modes.
const WRITE_PRIVILEGES: Privileges = Privileges::UPDATE.union(Privileges::DELETE).union(Privileges::TRUNCATE);

/// The options of a LOCK TABLE for one relation.
#[derive(Clone, Copy)]
struct TableLockOptions {
    strength: LockStrength,
    /// The role needs at least one of these.
    privileges: Privileges,
    /// False for NOWAIT.
    waits: bool,
    /// ONLY: do not lock descendant tables.
    only: bool,
}

/// Returns whether LOCK TABLE accepts this kind of relation.
fn is_lockable(relation: &TableDesc) -> bool {
    matches!(relation.kind, DescriptorKind::Table | DescriptorKind::View)
}

/// Executes LOCK TABLE. For a view, also locks the relations that its query reads.
pub(crate) async fn lock_table(cx: &mut CommandContext<'_>, lock: &LockTable) -> Result<String> {
    if !cx.in_block() {
        let message = "LOCK TABLE can only be used in transaction blocks";
        return Err(SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, message));
    }
    let privileges = match lock.strength {
        LockStrength::AccessShare => WRITE_PRIVILEGES.union(Privileges::INSERT).union(Privileges::SELECT),
        LockStrength::RowShare | LockStrength::RowExclusive => WRITE_PRIVILEGES.union(Privileges::INSERT),
        _ => WRITE_PRIVILEGES,
    }
    .union(Privileges::MAINTAIN);
    if lock.strength == LockStrength::AccessExclusive {
        // PostgreSQL logs this lock for its standbys, under the transaction's ID.
        cx.effects().counters_mut().has_xid = true;
    }
    // LOCK has no plan whose failure would trigger a catalog refresh, so refresh now to see
    // tables and grants from other nodes.
    cx.refresh_catalog().await?;
    for name in &lock.tables {
        let mode =
            TableLockOptions { strength: lock.strength, privileges, waits: !lock.nowait, only: name.only };
        cx.text().check_schema(name.schema.as_deref())?;
        let mut locked = None;
        loop {
            let view = cx.catalog_view();
            if view.system_view(name.schema.as_deref(), &name.name).is_some() {
                return Err(SqlError::unsupported(format!("LOCK of \"{name}\"")));
            }
            let found = view.table(name.schema.as_deref(), &name.name).ok_or_else(|| {
                SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
            })?;
            cx.text().check_schema_by_oid(found.schema)?;
            // Resolve the name again after locking: it may have passed to another relation
            // during the wait.
            if locked == Some(found.id) {
                break;
            }
            let current = cx.current_role();
            lock_relation(cx, &found, mode, current, 0, &mut Vec::new()).await?;
            locked = Some(found.id);
        }
    }
    Ok("LOCK TABLE".into())
}

/// Locks a relation on behalf of `role`. For a view, recursively locks the relations it reads,
/// as the view's owner or invoker. `done` holds the (relation, role) pairs already visited,
/// because views can reference each other.
#[boxed]
async fn lock_relation(
    cx: &mut CommandContext<'_>,
    relation: &TableDesc,
    mode: TableLockOptions,
    role: Oid,
    depth: usize,
    done: &mut Vec<(Oid, Oid)>,
) -> Result<()> {
    if done.contains(&(relation.id, role)) {
        return Ok(());
    }
    done.push((relation.id, role));
    // CREATE OR REPLACE can grow a chain of views from the bottom, beyond what a query may
    // read.
    if depth > cairn_sql_parser::parse::MAX_DEPTH {
        return Err(cairn_sql_types::json::too_deep());
    }
    if !is_lockable(relation) {
        let message = format!("cannot lock relation \"{}\"", relation.name);
        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
            .detail(format!("This operation is not supported for {}s.", relation.kind.noun())));
    }
    // Every role may delete its own rows of pg_cron, but must not block the runs of other roles.
    let current = cx.current_catalog();
    let is_cron_table = relation.member_of().and_then(|id| current.cron_table(id, &relation.name)).is_some();
    let blocks_runs = is_cron_table && mode.strength > LockStrength::RowExclusive;
    let privileges = if blocks_runs { Privileges::MAINTAIN } else { mode.privileges };
    if current.privileges(role, relation, Part::Whole).intersection(privileges).is_empty() {
        return Err(missing_privilege(relation.kind.noun(), &relation.name));
    }
    // A statement locks the table that it names, but not that table's descendants. To exclude
    // statements on an ancestor, lock the ancestors too. Modes below SHARE exclude no such
    // statement.
    let catalog = cx.view().catalog.clone();
    let mut all = if mode.strength >= LockStrength::Share { catalog.ancestors(relation) } else { Vec::new() };
    all.push(relation.id);
    if !mode.only {
        all.extend(catalog.descendants(relation.id));
    }
    let node = cx.node().clone();
    let txn = cx.txn();
    if txn.historical_catalog.is_some() && mode.strength == LockStrength::AccessShare {
        // A historical read needs no lock, because its data cannot change.
        all.clear();
    }
    let timeout = match mode.waits {
        true => txn.options.lock_timeout,
        false => Some(Duration::ZERO),
    };
    txn.txn.options.lock_timeout = timeout;
    txn.has_explicit_locks = true;
    let mut locked = Ok(());
    for id in all {
        if locked.is_ok() {
            locked = txn.lock_relation(id, mode.strength).await;
        }
    }
    txn.txn.options.lock_timeout = txn.options.lock_timeout;
    if !mode.waits && matches!(&locked, Err(error) if error.state() == SqlState::LOCK_NOT_AVAILABLE) {
        let message = format!("could not obtain lock on relation \"{}\"", relation.name);
        return Err(SqlError::new(SqlState::LOCK_NOT_AVAILABLE, message));
    }
    locked?;
    node.refresh_catalog_for(&txn.txn).await?;
    let Some(view) = relation.view.as_ref().filter(|_| relation.is_view()) else { return Ok(()) };
    let role = if view.runs_as_invoker() { role } else { relation.owner };
    for base in
        cairn_sql_catalog::tree::objects_in(&view.query).into_iter().filter(|used| used.part == Part::Whole)
    {
        let found = cx.view().catalog.table(base.object).cloned();
        if let Some(found) = found.filter(|found| is_lockable(found)) {
            lock_relation(cx, &found, mode, role, depth + 1, done).await?;
        }
    }
    Ok(())
}
