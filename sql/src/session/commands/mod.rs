//! Execution of utility statements, that is, all statements other than queries. The counterpart in
//! PostgreSQL is `tcop/utility.c`.
//!
//! This file dispatches on the statement type. Each submodule has the handlers of one statement or
//! family of statements. A handler returns the command tag, and takes only what it needs:
//! - one part of the session, such as its cursors or prepared statements;
//! - a [`CommandContext`], if it needs the catalog, the settings or the transaction;
//! - the whole [`Session`], if it runs queries, triggers or other statements, or if it saves or
//!   resets the session's state as a whole.

pub(crate) mod analyze;
mod call;
mod checkpoint;
mod concurrent_ddl;
mod concurrent_refresh;
pub(crate) mod constraints;
pub(crate) mod context;
pub(crate) mod copy;
pub(crate) mod current_of;
pub(crate) mod cursor;
pub(crate) mod ddl;
mod discard;
mod event_trigger_data;
pub(crate) mod execute;
mod explain;
pub(crate) mod fill;
pub(crate) mod historical_source;
pub(crate) mod job;
mod lock_table;
mod maintenance;
pub(crate) mod notify;
mod prepare;
pub(crate) mod ranges;
mod reindex;
mod schema;
pub(crate) mod set;
mod subscription;
mod transaction;

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::settings::{Settings, is_identity_setting};
use cairn_sql_parser::ast::TablespaceAction;
use cairn_sql_parser::ast::{DiscardTarget, Set};
use cairn_sql_planner::plan::Utility;

use self::context::CommandContext;
use super::prepared::plan_cache::Compiled;
use super::prepared::portal::utility_of;
use super::{Outcome, ResultSink, Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Runs a utility statement. If `last` is set it ends a simple query string, and the implicit
/// transaction commits before CommandComplete is sent.
#[boxed]
pub(super) async fn run_utility(
    session: &mut Session,
    work: StatementToRun,
    sink: &mut dyn ResultSink,
    last: bool,
) -> Result<Outcome> {
    let mut compiled = match &work.compiled {
        Some(compiled) => compiled.clone(),
        None => session.compile_statement(&work.statement, &[], None).await?,
    };
    if matches!(
        utility_of(&compiled),
        Some(Utility::Copy(_) | Utility::Do(_) | Utility::Call { .. } | Utility::Explain { .. })
    ) && session.settings.flag("cairn.follower_reads")
    {
        session.ensure_transaction();
        if let Some(ts) = session.follower_read_time(&compiled) {
            session.begin_historical_read(ts).await?;
            compiled = session.compile_with_types(&work.statement, compiled.parameter_types()).await?;
        }
    }
    let started = session.monotonic_nanos();
    if let Some(tag) = session.ship_utility(&mut compiled, &work, last, sink).await.transpose()? {
        if last && session.txn.as_ref().is_some_and(|t| !t.explicit) {
            session.try_commit(false).await?;
        }
        session.flush_notices(sink);
        session.record_utility_stats(&work.text, started, 0, false);
        sink.complete(&tag);
        return Ok(Outcome::Done);
    }
    // A worker has checked the catalog at its own leaseholder.
    let needs_refresh = utility_of(&compiled).is_some_and(needs_catalog_refresh) && !session.is_worker();
    if needs_refresh && session.is_top_level_current(&compiled) {
        if matches!(utility_of(&compiled), Some(Utility::Do(_) | Utility::Call { .. })) {
            // The nested statements check the tables that they use.
            session.node.refresh_catalog_nearby(&session.cancel).await?;
        } else {
            session.node.refresh_catalog(&session.cancel).await?;
        }
        if compiled.version != session.derived().version {
            let types = compiled.parameter_types().to_vec();
            compiled = session.compile_with_types(&work.statement, &types).await?;
        }
    } else if needs_refresh && !session.routines.is_nested() {
        session.refresh_privileges().await?;
        compiled
            .planned
            .query()
            .map_or(Ok(()), |query| session.check_privileges(&query.required_privileges))?;
    }
    let compiled = with_parameter_values(session, compiled, &work)?;
    let utility = utility_of(&compiled).ok_or_else(|| SqlError::new(SqlState::INTERNAL, "not a utility"))?;
    let (text, started) = (work.text.clone(), session.monotonic_nanos());
    let accesses = session.cross_shard_accesses();
    let tag = match utility {
        Utility::Begin(modes) => transaction::begin(session, modes, sink).await?,
        Utility::Commit { chain } => transaction::commit(session, *chain, sink).await?,
        Utility::PrepareTransaction => transaction::prepare(session, sink).await?,
        Utility::FinishPrepared { commits } => transaction::finish_prepared(session, *commits)?,
        Utility::Rollback { chain } => transaction::rollback(session, *chain, sink).await?,
        Utility::Copy(_) => return copy::copy(session, compiled.clone(), &work, sink, last).await,
        _ => {
            // A routine passes no text, and has audited its statement itself.
            let audited =
                if text.is_empty() { None } else { session.audit_statement(&work.statement, &text) };
            let tag = dispatch(session, utility, &compiled, work, sink).await;
            session.audit_result(audited, tag.as_ref().err());
            // Taking the snapshot last spares a schema change the conflicts with what it waited for.
            if tag.is_ok()
                && needs_refresh
                && !matches!(utility, Utility::Set(_) | Utility::Reset(_) | Utility::Checkpoint)
            {
                take_repeatable_snapshot(session).await?;
            }
            tag?
        }
    };
    let is_cross_shard = session.cross_shard_accesses() > accesses;
    if (last || commits_at_once(utility)) && session.txn.as_ref().is_some_and(|t| !t.explicit) {
        session.try_commit(false).await?;
    }
    session.flush_notices(sink);
    // The query behind EXECUTE, or behind an INSERT of historical rows, has already been counted.
    if !matches!(utility, Utility::Prepare { .. } | Utility::Execute(_) | Utility::Deallocate(_))
        && !tag.starts_with("INSERT")
    {
        let rows = tag.strip_prefix("SELECT ").or_else(|| tag.strip_prefix("FETCH "));
        let rows = rows.and_then(|rows| rows.parse().ok()).unwrap_or(0);
        session.record_utility_stats(&text, started, rows, is_cross_shard);
    }
    sink.complete(&tag);
    Ok(Outcome::Done)
}

/// Calls the handler of any utility statement except BEGIN, COMMIT, ROLLBACK and COPY. Returns the
/// command tag.
#[boxed]
async fn dispatch(
    session: &mut Session,
    utility: &Utility,
    compiled: &Arc<Compiled>,
    work: StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    if let Some(what) = restricted_action(utility) {
        session.effects.lock().check_unrestricted(what)?;
    }
    let cx = &mut CommandContext::new(session);
    match utility {
        Utility::Savepoint(name) => transaction::savepoint(session, name),
        Utility::Release(name) => transaction::release(session, name),
        Utility::RollbackTo(name) => transaction::rollback_to(session, name).await,
        Utility::SetTransaction(modes) => set::set_transaction(cx, modes, sink).await,
        Utility::SetSnapshot(name) => set::set_snapshot(cx, name, sink).await,
        Utility::SetSessionCharacteristics(modes) => set::set_characteristics(cx, modes).await,
        Utility::SetConstraints(set) => constraints::set_constraints(session, set, sink).await,
        Utility::Set(set) => set::set(cx, set, sink).await,
        Utility::Reset(name) => set::reset(cx, name.as_deref()).await,
        Utility::Show(name) => set::show(cx, name.as_deref(), sink, work.is_simple),
        Utility::ShowRanges(of) => ranges::show_ranges(cx, of, &work, sink).await,
        Utility::SplitAt(split) => ranges::split_at(cx, split).await,
        Utility::RelocateLease(relocate) => ranges::relocate_lease(cx, *relocate).await,
        Utility::Explain { options, .. } => {
            explain::explain(session, compiled.clone(), *options, &work, sink).await
        }
        Utility::Prepare { name, types, statement } => {
            prepare::prepare(session, name, types, statement, &work).await
        }
        Utility::Deallocate(name) => prepare::deallocate(&session.statements, name.as_ref()),
        Utility::Execute(execute) => execute::execute(session, execute, work.is_simple, sink).await,
        Utility::CreateTableAsExecute(table, execute) => {
            execute::create_table_as(session, table, execute, work, sink).await
        }
        Utility::Declare { declare, plan } => {
            cursor::declare(session, declare, plan, compiled.version, &work, sink).await
        }
        Utility::Fetch(fetch) => cursor::fetch(session, fetch, &work, sink).await,
        Utility::Close(name) => cursor::close(&mut session.cursors, name.as_ref()),
        Utility::Listen(channel) => notify::listen(session.notify_queue(), channel),
        Utility::Unlisten(channel) => notify::unlisten(session.notify_queue(), channel.as_ref()),
        Utility::Notify(message) => notify::notify(session.notify_queue(), message),
        Utility::Do(_) | Utility::Call { .. } => {
            take_repeatable_snapshot(session).await?;
            call::call(session, utility, &work, sink).await
        }
        Utility::Discard(target) => discard::discard(session, *target).await,
        Utility::Job(statement) => job::execute(session, statement, &work, sink).await,
        Utility::HistoricalSource => historical_source::execute(session, work, sink).await,
        Utility::Subscription { statement, .. } => {
            // The publisher's slot is changed before the catalog.
            session.check_unattended_ddl(utility)?;
            subscription::execute(session, statement, sink).await
        }
        Utility::Checkpoint => checkpoint::checkpoint(cx).await,
        Utility::LockTable(lock) => lock_table::lock_table(cx, lock).await,
        Utility::Vacuum(vacuum) => maintenance::vacuum(cx, vacuum, sink).await,
        Utility::Analyze(analyze) => maintenance::analyze(cx, analyze, sink).await,
        // All remaining statements change the catalog.
        _ => ddl::execute_ddl(session, utility, compiled, &work, sink).await,
    }
}

/// Takes the snapshot of a REPEATABLE READ block, even if the statement reads nothing. Later ones
/// must not see what commits after it.
async fn take_repeatable_snapshot(session: &mut Session) -> Result<()> {
    if let Some(txn) = session.txn.as_deref_mut()
        && txn.explicit
        && txn.options.isolation == cairn_txn::Isolation::RepeatableRead
    {
        Box::pin(txn.txn.read_ts()).await?;
    }
    Ok(())
}

/// Plans a utility statement again, because one of its tables changed before it was locked.
async fn replan(session: &mut Session, stale: &Compiled, work: &StatementToRun) -> Result<Arc<Compiled>> {
    let compiled = session.compile_with_types(&work.statement, stale.parameter_types()).await?;
    with_parameter_values(session, compiled, work)
}

/// Plans the query within a top-level utility statement for the values of its parameters.
fn with_parameter_values(
    session: &mut Session,
    generic: Arc<Compiled>,
    work: &StatementToRun,
) -> Result<Arc<Compiled>> {
    if work.params.is_empty() || generic.planned.query().is_none() || session.routines.is_nested() {
        return Ok(generic);
    }
    session.customize_utility(generic, work)
}

/// Returns whether the catalog must be refreshed before the statement runs. This is the default;
/// only statements known not to need it are exempt.
fn needs_catalog_refresh(utility: &Utility) -> bool {
    match utility {
        // These depend only on session state.
        Utility::Begin(_)
        | Utility::Commit { .. }
        | Utility::Rollback { .. }
        | Utility::PrepareTransaction
        | Utility::Savepoint(_)
        | Utility::Release(_)
        | Utility::RollbackTo(_)
        | Utility::SetTransaction(_)
        | Utility::SetSnapshot(_)
        | Utility::SetSessionCharacteristics(_)
        | Utility::Show(_)
        | Utility::Reset(None)
        | Utility::Deallocate(_)
        | Utility::Fetch(_)
        | Utility::Close(_)
        | Utility::Listen(_)
        | Utility::Unlisten(_)
        | Utility::Notify(_) => false,
        // These refresh the catalog themselves when needed, as do changes of the session's role.
        Utility::Discard(_)
        | Utility::Execute(_)
        | Utility::LockTable(_)
        | Utility::SetConstraints(_)
        | Utility::ShowRanges(_) => false,
        Utility::Set(Set { name, .. }) | Utility::Reset(Some(name)) => {
            !Settings::is_ordinary(name) && !is_identity_setting(name)
        }
        _ => true,
    }
}

/// Returns whether a statement commits immediately instead of waiting for Sync.
fn commits_at_once(utility: &Utility) -> bool {
    match utility {
        Utility::CreateDatabase(_) | Utility::DropDatabase(_) | Utility::Discard(DiscardTarget::All) => true,
        Utility::Tablespace(statement) => {
            matches!(statement.action, TablespaceAction::Create { .. } | TablespaceAction::Drop { .. })
        }
        Utility::Reindex(reindex) => reindex.concurrently,
        _ => false,
    }
}

/// If the statement has a lasting effect on the session, and so is forbidden in a
/// security-restricted operation, returns its description for the error message.
fn restricted_action(utility: &Utility) -> Option<&'static str> {
    Some(match utility {
        Utility::Declare { declare, .. } if declare.hold => "create a cursor WITH HOLD",
        Utility::Close(_) => "execute CLOSE",
        Utility::Prepare { .. } => "execute PREPARE",
        Utility::Deallocate(_) => "execute DEALLOCATE",
        Utility::Listen(_) => "execute LISTEN",
        Utility::Unlisten(_) => "execute UNLISTEN",
        Utility::Discard(_) => "execute DISCARD",
        _ => return None,
    })
}
