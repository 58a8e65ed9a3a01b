//! Drives DDL statements: retries them, fires their triggers and calls into [`cairn_sql_ddl`],
//! which makes the catalog changes.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::descriptor::distribution::DISTRIBUTION_COLUMN;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{Catalog, CatalogReader, DescriptorKind, TriggerDesc};
use cairn_sql_ddl::index::indexed_objects::{BindingContext, check_indexed_functions};
use cairn_sql_ddl::{Ddl, SchemaChanges};
use cairn_sql_exec::dml::triggers::{TriggerCall, TriggerOp};
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::TablespaceAction;
use cairn_sql_parser::ast::{
    AlterAction, AlterObjectKind, ColumnStorage, CommandEvent, Constraint, EventTriggerStatement,
    ReindexTarget, RoleStatement, RoutineChange, RoutineKind, TriggerTiming, Truncate,
};
use cairn_sql_planner::plan::Utility;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::{Oid, TextContext};
use cairn_txn::{Isolation, LockStrength, Txn, TxnOptions};
use parking_lot::Mutex;

use super::concurrent_ddl::{is_concurrent_ddl, is_concurrent_detach, run_concurrent_ddl};
use super::event_trigger_data::{catalog_for_event_triggers, fire_ddl_end_triggers};
use super::fill::{QueryInputs, ViewFill, fill_table, fill_view, lock_sources};
use super::reindex::reindex_all;
use super::schema::create_schema;
use crate::replication::subscriber;
use crate::session::catalog_source::SessionCatalogSource;
use crate::session::context::SessionContext;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::prepared::portal::utility_of;
use crate::session::run::read_only_error;
use crate::session::transaction::Transaction;
use crate::session::{ResultSink, Session, Severity, SqlNode, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Maximum number of times a DDL statement is bound again after concurrent catalog changes.
const MAX_REBINDS: u32 = 20;

/// The session state that a DDL statement needs.
pub(crate) struct DdlEnvironment {
    database: Oid,
    view: Arc<SessionContext>,
    eval: EvalContext,
    memory: usize,
    account: cairn_sql_exec::MemoryAccount,
    is_subtransaction: bool,
    extension: Option<Oid>,
}

impl DdlEnvironment {
    pub(crate) fn new(session: &mut Session) -> DdlEnvironment {
        let view = session.derived().view.clone();
        let eval = session.eval_context(Arc::new([]), 0);
        let memory = (session.settings.number("maintenance_work_mem") as usize).saturating_mul(1024);
        let is_subtransaction = session.txn.as_ref().is_some_and(|txn| txn.savepoint_count() > 0);
        let account = session.memory();
        let extension = session.effects.lock().extension;
        DdlEnvironment {
            database: session.database.id,
            extension,
            view,
            eval,
            memory,
            account,
            is_subtransaction,
        }
    }

    /// Builds a [`Ddl`] that runs in `txn`.
    pub(crate) fn ddl<'a>(
        &'a self,
        node: &'a Arc<SqlNode>,
        txn: &'a mut Transaction,
        verb: &'static str,
    ) -> Ddl<'a> {
        self.ddl_in(node, &mut txn.txn, &mut txn.changes, txn.options.isolation, verb)
    }

    fn ddl_in<'a>(
        &'a self,
        node: &'a Arc<SqlNode>,
        txn: &'a mut Txn,
        changes: &'a mut SchemaChanges,
        isolation: Isolation,
        command: &'static str,
    ) -> Ddl<'a> {
        Ddl {
            tables_in_use: Vec::new(),
            queried_tables: Vec::new(),
            node: node.env(),
            sessions: &**node,
            isolation,
            is_subtransaction: self.is_subtransaction,
            txn,
            changes,
            database: self.database,
            extension: self.extension,
            acting: self.view.acting.clone(),
            search_path: self.view.search_path.clone(),
            eval: &self.eval,
            memory: self.memory,
            account: &self.account,
            command,
            strength: LockStrength::SchemaChange,
            uses_shared_catalog: false,
            notices: Vec::new(),
            session: None,
        }
    }
}

impl Session {
    /// Returns what the session would bind names with if `catalog` were its catalog.
    pub(crate) fn binding_context(&mut self, catalog: Arc<Catalog>) -> BindingContext {
        let (mut settings, session) = (self.plan_settings(), &self.derived().view);
        let names = SessionCatalogSource::with_catalog(session, catalog.clone());
        settings.text = Arc::new(TextContext { names: Some(Arc::new(names)), ..(*settings.text).clone() });
        BindingContext { view: CatalogView { catalog, search_path: session.search_path.clone() }, settings }
    }
}

/// Executes a statement that changes the catalog. Rejects the forms that cannot run in a
/// transaction block.
#[boxed]
pub(super) async fn execute_ddl(
    session: &mut Session,
    utility: &Utility,
    compiled: &Arc<Compiled>,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    match utility {
        Utility::CreateIndex(index) if index.concurrently => {
            session.check_not_in_block("CREATE INDEX CONCURRENTLY")?;
            run_ddl(session, utility, sink).await
        }
        Utility::DropIndex(drop) if drop.concurrently => {
            session.check_not_in_block("DROP INDEX CONCURRENTLY")?;
            if drop.names.len() > 1 || drop.cascade {
                let what = if drop.cascade { "CASCADE" } else { "dropping multiple objects" };
                let message = format!("DROP INDEX CONCURRENTLY does not support {what}");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            run_ddl(session, utility, sink).await
        }
        Utility::Role(statement) if matches!(**statement, RoleStatement::System(_)) => {
            session.check_not_in_block(ddl_command_tag(utility))?;
            run_ddl(session, utility, sink).await
        }
        Utility::Tablespace(statement)
            if matches!(
                statement.action,
                TablespaceAction::Create { .. } | TablespaceAction::Drop { .. }
            ) =>
        {
            session.check_not_in_block(ddl_command_tag(utility))?;
            run_ddl(session, utility, sink).await
        }
        Utility::CreateDatabase(_) | Utility::DropDatabase(_) => {
            session.check_not_in_block(ddl_command_tag(utility))?;
            run_ddl(session, utility, sink).await
        }
        Utility::Reindex(reindex)
            if !matches!(reindex.target, ReindexTarget::Index | ReindexTarget::Table) =>
        {
            reindex_all(session, reindex, sink).await
        }
        Utility::Reindex(reindex) if reindex.concurrently => {
            session.check_not_in_block("REINDEX CONCURRENTLY")?;
            run_ddl(session, utility, sink).await
        }
        Utility::AlterTable(alter) if is_concurrent_detach(alter) => {
            session.check_not_in_block("ALTER TABLE ... DETACH CONCURRENTLY")?;
            run_ddl_with_rebind(session, compiled, work, sink).await
        }
        Utility::CreateSchema(new) => create_schema(session, utility, new, sink).await,
        _ => run_ddl_with_rebind(session, compiled, work, sink).await,
    }
}

/// Runs a DDL statement, and binds it again if an object that it references changed before it
/// was locked. This happens with `pg_restore -j`, for example.
#[boxed]
pub(super) async fn run_ddl_with_rebind(
    session: &mut Session,
    compiled: &Arc<Compiled>,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let (mut compiled, mut tries) = (compiled.clone(), 0);
    loop {
        let utility = utility_of(&compiled).expect("rebinding keeps it a utility statement");
        let outcome = if matches!(utility, Utility::CreateTable(_)) {
            let inputs = QueryInputs {
                params: work.params.clone(),
                meters: session.exec_state(),
                catalog_version: compiled.version,
            };
            run_blocking_ddl(session, utility, &inputs, sink).await
        } else {
            run_ddl(session, utility, sink).await
        };
        match outcome {
            // The changed object is locked now, so the next attempt makes progress.
            Err(error)
                if error.fields().stale && tries < MAX_REBINDS && !session.routines.is_unrepeatable() =>
            {
                tries += 1
            }
            outcome => return outcome,
        }
        compiled = super::replan(session, &compiled, work).await?;
    }
}

/// Runs a DDL statement, concurrent or not, and returns its command tag.
pub(super) async fn run_ddl(
    session: &mut Session,
    utility: &Utility,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    if is_concurrent_ddl(utility) {
        return run_concurrent_ddl(session, utility, sink).await;
    }
    run_blocking_ddl(session, utility, &QueryInputs::default(), sink).await
}

/// Runs a DDL statement that queues for its locks as usual. Retries it after conflicts if
/// possible.
#[boxed]
pub(crate) async fn run_blocking_ddl(
    session: &mut Session,
    utility: &Utility,
    inputs: &QueryInputs,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    session.check_unattended_ddl(utility)?;
    session.ensure_transaction();
    if session.txn.as_ref().is_some_and(|t| t.options.read_only) {
        return Err(read_only_error(ddl_command_tag(utility)));
    }
    // At the top level, `run_utility` has just refreshed the catalog for these statements.
    if session.routines.is_nested() || !matches!(utility, Utility::CreateTable(_) | Utility::DropTable(_)) {
        session.node.refresh_catalog(&session.cancel).await?;
    }
    // The catalog is current, so the types of statements prepared against it were correct
    // before this change.
    let version = session.derived().version;
    session.statements.confirm(version);
    session.begin_outermost().await;
    let (mut tries, mark) = (0, sink.mark());
    // Concurrent DDL sets its own lock timeout, which must survive a retry whatever the
    // settings say.
    let lock_timeout = session.txn.as_deref().and_then(|txn| txn.options.lock_timeout);
    loop {
        // The statement can fail after changing the catalog, for example while CREATE TABLE AS
        // fills the table.
        session.save_statement_start();
        let error = match try_schema_change(session, utility, inputs, sink).await {
            Ok(tag) => {
                session.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
                session.apply_effects().await?;
                return Ok(tag);
            }
            Err(error) => error,
        };
        if !session.can_retry_statement(&error, tries) || !sink.rewind(mark) {
            // In a nested statement the effects belong to the enclosing one, which may
            // continue.
            if !session.routines.is_nested() {
                session.discard_effects().await;
            }
            return Err(error);
        }
        tries += 1;
        session.undo_statement(&error, tries).await?;
        let txn = session.txn.as_deref_mut().expect("the statement ran in a transaction");
        txn.options.lock_timeout = lock_timeout;
        txn.txn.options.lock_timeout = lock_timeout;
        if txn.is_untouched() {
            session.restart_transaction().await;
        } else if txn.txn.restart_statement().await.is_err() {
            return Err(error);
        }
    }
}

#[boxed]
async fn try_schema_change(
    session: &mut Session,
    utility: &Utility,
    inputs: &QueryInputs,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    // One statement covers the triggers and the query that fills a table, so a retry repeats
    // all of it.
    session.txn.as_deref_mut().expect("the caller opened one").txn.begin_statement().await?;
    // The new table's columns come from the plan, so validate that before anything is created.
    if let Utility::CreateTable(new) = utility
        && let Some(query) = &new.query
        && !lock_sources(session, query, inputs.catalog_version).await?
    {
        let message = "a table was changed concurrently; retry the statement";
        let mut error = SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message);
        error.fields_mut().stale = true;
        return Err(error);
    }
    if let Utility::Truncate(truncate) = utility {
        fire_truncate(session, truncate, TriggerTiming::Before).await?;
    }
    if creates_temporary(utility) {
        session.begin_temporary();
    }
    if catalog_for_event_triggers(session, utility).is_some() {
        session.fire_event(CommandEvent::Start, ddl_command_tag(utility), Vec::new()).await?;
    }
    let before_event = catalog_for_event_triggers(session, utility);
    let (text, before) = (session.derived().text.clone(), session.catalog_view().catalog);
    let ddl_env = DdlEnvironment::new(session);
    let queried_tables = session.tables_in_use();
    let tables_in_use =
        if conflicts_with_open_queries(utility) { queried_tables.clone() } else { Vec::new() };
    let txn = session.txn.as_deref_mut().expect("the caller opened one");
    let (saved, isolation) = (txn.changes.clone(), txn.options.isolation);
    txn.txn.begin_substatement();
    // `Ddl` takes the transaction. The session gets it back only while it runs user-defined
    // functions for the statement.
    let node = session.node.clone();
    let (mut borrowed_txn, mut changes) = (node.db().begin(TxnOptions::default()), SchemaChanges::default());
    session.swap_txn_and_changes(&mut borrowed_txn, &mut changes);
    let mut ddl = ddl_env.ddl_in(&node, &mut borrowed_txn, &mut changes, isolation, ddl_command_tag(utility));
    ddl.session = Some(Mutex::new(&mut *session));
    ddl.strength = ddl_lock_strength(utility);
    (ddl.tables_in_use, ddl.queried_tables) = (tables_in_use, queried_tables);
    let (mut created, mut refreshed) = (None, None);
    let mut scripts = Vec::new();
    let outcome = match utility {
        Utility::CreateTable(new) => ddl.create_table(new).await.map(|table| {
            created = table.zip(new.query.clone()).filter(|_| !new.no_data);
        }),
        Utility::DropTable(drop) => ddl.drop_relations(drop, DescriptorKind::Table).await,
        Utility::CreateView(new) => ddl.create_view(new).await,
        Utility::DropView(drop) => ddl.drop_relations(drop, DescriptorKind::View).await,
        Utility::DropMaterializedView(drop) => {
            ddl.drop_relations(drop, DescriptorKind::MaterializedView).await
        }
        Utility::RefreshView(refresh) => ddl.refresh_view(refresh).await.map(|view| refreshed = view),
        Utility::CreateIndex(new) => ddl.create_index(new).await,
        Utility::DropIndex(drop) => ddl.drop_indexes(drop).await,
        Utility::CreateSequence(new) => ddl.create_sequence(new).await,
        Utility::AlterSequence(alter) => ddl.alter_sequence(alter).await,
        Utility::DropSequence(drop) => ddl.drop_relations(drop, DescriptorKind::Sequence).await,
        Utility::CreateType { new, fields } => ddl.create_type(new, fields).await,
        Utility::AlterType(alter) => ddl.alter_type(alter).await,
        Utility::DropType(drop) => ddl.drop_types(drop, false).await,
        Utility::CreateDomain { name, domain } => ddl.create_domain(name, domain).await,
        Utility::DropDomain(drop) => ddl.drop_types(drop, true).await,
        Utility::CreateExtension(create) => ddl.create_extension(create, &[]).await.map(|all| scripts = all),
        Utility::AlterExtension(alter) => ddl.alter_extension(alter).await.map(|all| scripts = all),
        Utility::ExtensionFile(statement) => ddl.change_extension_file(statement).await,
        Utility::DropExtension(drop) => ddl.drop_extension(drop).await,
        Utility::CreateSchema(new) => ddl.create_schema(new).await,
        Utility::AlterSchema(alter) => ddl.alter_schema(alter).await,
        Utility::DropSchema(drop) => ddl.drop_schemas(drop).await,
        Utility::CreateDatabase(new) => ddl.create_database(new).await,
        Utility::AlterDatabase(alter) => ddl.alter_database(alter).await,
        Utility::EventTrigger(statement) => ddl.change_event_triggers(statement).await,
        Utility::AlterLargeObject(alter) => ddl.alter_large_object(alter).await,
        Utility::DropDatabase(drop) => ddl.drop_database(drop).await,
        Utility::Tablespace(statement) => ddl.change_tablespace(statement).await,
        Utility::GrantRights(grant) => ddl.grant_privileges(grant).await,
        Utility::DefaultRights(alter) => ddl.alter_default_privileges(alter).await,
        Utility::Comment(comment) => ddl.comment(comment).await,
        Utility::Owned(owned) => ddl.change_owned(owned).await,
        Utility::CreateRoutine(new) => ddl.create_routine(new).await,
        Utility::AlterRoutine { alter, signature } => ddl.alter_routine(alter, signature.as_deref()).await,
        Utility::DropRoutine { drop, signatures } => ddl.drop_routines(drop, signatures).await,
        Utility::CreateAggregate(create) => ddl.create_aggregate(create).await,
        Utility::Collation(command) => ddl.collation_command(command).await,
        Utility::CreateOperator(create) => ddl.create_operator(create).await,
        Utility::AlterOperator(alter) => ddl.alter_operator(alter).await,
        Utility::DropOperator(drop) => ddl.drop_operators(drop).await,
        Utility::CreateCast(create) => ddl.create_cast(create).await,
        Utility::DropCast(drop) => ddl.drop_cast(drop).await,
        Utility::TextSearch(statement) => ddl.change_text_search(statement).await,
        Utility::CreateTrigger(new) => ddl.create_trigger(new).await,
        Utility::DropTrigger(drop) => ddl.drop_trigger(drop).await,
        Utility::CreateRule(new) => ddl.create_rule(new).await,
        Utility::DropRule(drop) => ddl.drop_rule(drop).await,
        Utility::RenameMember(rename) => ddl.rename_member(rename).await,
        Utility::DropAbsent(drop) => ddl.drop_unsupported(drop),
        Utility::CreatePolicy(create) => ddl.create_policy(create).await,
        Utility::AlterPolicy(alter) => ddl.alter_policy(alter).await,
        Utility::DropPolicy(drop) => ddl.drop_policy(drop).await,
        Utility::Statistics(statement) => ddl.change_statistics(statement).await,
        Utility::Publication(statement) => ddl.change_publications(statement).await,
        Utility::Subscription { statement, tables } => {
            subscriber::store::execute(&node, &mut ddl, statement, tables.as_deref()).await
        }
        Utility::Truncate(truncate) => ddl.truncate(truncate).await,
        Utility::Reindex(reindex) => ddl.reindex(reindex).await,
        Utility::Role(statement) => ddl.change_roles(statement, &text).await,
        Utility::AlterTable(alter) => ddl.alter_table(alter).await,
        _ => Err(SqlError::new(SqlState::INTERNAL, "not a schema change")),
    };
    let outcome = if outcome.is_ok() { ddl.finish_statement().await } else { outcome };
    let outcome =
        outcome.and_then(|()| if cfg!(debug_assertions) { ddl.check_consistency(&saved) } else { Ok(()) });
    let notices = ddl.notices;
    session.swap_txn_and_changes(&mut borrowed_txn, &mut changes);
    let outcome = outcome.and_then(|()| {
        let changed = session.local_changes().descriptors.changed_since(&saved.descriptors);
        let after = session.catalog_view().catalog;
        check_indexed_functions(&session.binding_context(before), &session.binding_context(after), &changed)
    });
    let txn = session.txn.as_deref_mut().expect("the statement ran in a transaction");
    if let Err(error) = outcome {
        // Discard the descriptor changes of the failed statement.
        let building = std::mem::take(&mut txn.changes.building);
        let count = txn.changes.count + 1;
        txn.changes = saved;
        (txn.changes.building, txn.changes.count) = (building, count);
        if !error.fields().retryable && !error.fields().stale {
            send_ddl_notices(session, &notices, sink);
        }
        return Err(error);
    }
    send_ddl_notices(session, &notices, sink);
    if let Utility::Truncate(truncate) = utility {
        fire_truncate(session, truncate, TriggerTiming::After).await?;
    }
    for script in scripts {
        let notices = session.run_extension_script(&script, ddl_command_tag(utility)).await?;
        send_ddl_notices(session, &notices, sink);
    }
    if let (Some(view), Utility::RefreshView(refresh)) = (&refreshed, utility) {
        fill_view(session, view, ViewFill::Refresh { concurrently: refresh.concurrently }).await?;
    }
    let tag = match created {
        None => ddl_command_tag(utility).to_owned(),
        Some((table, query)) => {
            let rows = match table.kind {
                DescriptorKind::MaterializedView => {
                    fill_view(session, &table, ViewFill::Create(query)).await?
                }
                _ => fill_table(session, &table, &query, inputs).await?,
            };
            format!("SELECT {rows}")
        }
    };
    if let Some(before) = before_event {
        fire_ddl_end_triggers(session, utility, &before, refreshed.map(|view| view.id)).await?;
    }
    Ok(tag)
}

fn send_ddl_notices(session: &Session, notices: &[SqlError], sink: &mut dyn ResultSink) {
    for notice in notices {
        // Warnings about values, syntax or types carry the SQLSTATE of the corresponding error.
        let is_warning = matches!(&notice.state().0[..2], b"01" | b"22")
            || [SqlState::SYNTAX_ERROR, SqlState::WRONG_OBJECT_TYPE].contains(&notice.state());
        session.send_notice(if is_warning { Severity::Warning } else { Severity::Notice }, notice, sink);
    }
}

/// Fires the TRUNCATE triggers with the given timing.
async fn fire_truncate(session: &mut Session, truncate: &Truncate, timing: TriggerTiming) -> Result<()> {
    // If a table does not exist, TRUNCATE itself reports the error.
    let view = session.derived().view.clone();
    let view = CatalogView { catalog: view.catalog.clone(), search_path: view.search_path.clone() };
    let named = truncate.tables.iter().map(|name| view.table(name.schema.as_deref(), &name.name));
    let Some(tables) = named.collect::<Option<Vec<_>>>() else { return Ok(()) };
    // A role that may not truncate the tables must not fire their triggers.
    let mut required = RequiredPrivileges::default();
    for table in &tables {
        required.add(0, table.schema, Privileges::USAGE);
        required.add(0, table.id, Privileges::TRUNCATE);
    }
    session.check_privileges(&required)?;
    let is_replica = session.settings.is_replica();
    for table in tables {
        let is_for = |t: &&TriggerDesc| t.on_truncate && t.timing == timing && t.enabled.fires(is_replica);
        for trigger in table.triggers.iter().filter(is_for) {
            let txn = session.txn.as_deref_mut().expect("the caller opened one");
            txn.txn.begin_substatement();
            let (event, tables) = (TriggerOp::Truncate, Vec::new());
            let call = TriggerCall {
                table: &table,
                trigger,
                function: None,
                event,
                old: None,
                new: None,
                old_xmin: 0,
                tables,
            };
            session.fire_isolated(call, table.owner).await?;
        }
    }
    Ok(())
}

/// Returns whether the statement explicitly creates a temporary object. Objects that are temporary
/// by dependency need no check, because a temporary object must already exist.
fn creates_temporary(utility: &Utility) -> bool {
    let (is_declared, name) = match utility {
        Utility::CreateTable(new) => (new.temporary, &new.name),
        Utility::CreateView(new) => (new.temporary, &new.name),
        Utility::CreateSequence(new) => (new.temporary, &new.name),
        Utility::CreateRoutine(new) => (false, &new.name),
        Utility::CreateAggregate(new) => (false, &new.name),
        _ => return false,
    };
    is_declared || name.schema.as_deref() == Some("pg_temp")
}

/// Returns the lock mode of a DDL statement. It is PostgreSQL's weaker mode if the change does not
/// affect how rows are read.
fn ddl_lock_strength(utility: &Utility) -> LockStrength {
    let of_action = |action: &AlterAction| match action {
        AlterAction::AddConstraint(Constraint::ForeignKey(_)) | AlterAction::SetTriggerState(_) => {
            LockStrength::ShareRowExclusive
        }
        // These rewrite the table.
        AlterAction::SetOptions(options) if options.iter().any(|(name, _)| name == DISTRIBUTION_COLUMN) => {
            LockStrength::SchemaChange
        }
        AlterAction::ResetOptions(names) if names.iter().any(|name| name == DISTRIBUTION_COLUMN) => {
            LockStrength::SchemaChange
        }
        AlterAction::ValidateConstraint(_)
        | AlterAction::SetColumnStorage { storage: ColumnStorage::Statistics(_), .. }
        | AlterAction::SetOptions(_)
        | AlterAction::ResetOptions(_)
        | AlterAction::ClusterOn(_)
        | AlterAction::DetachPartition { concurrently: true, .. } => LockStrength::ShareUpdateExclusive,
        _ => LockStrength::SchemaChange,
    };
    match utility {
        Utility::AlterTable(alter) => {
            alter.actions.iter().map(of_action).max().unwrap_or(LockStrength::SchemaChange)
        }
        Utility::RefreshView(refresh) if refresh.concurrently => LockStrength::Exclusive,
        // SHARE would let two builds write the table's descriptor at once.
        Utility::CreateIndex(index) if !index.concurrently => LockStrength::ShareRowExclusive,
        Utility::CreateTrigger(_) => LockStrength::ShareRowExclusive,
        Utility::GrantRights(_) | Utility::Comment(_) | Utility::Statistics(_) | Utility::Publication(_) => {
            LockStrength::ShareUpdateExclusive
        }
        _ => LockStrength::SchemaChange,
    }
}

/// Returns the command tag of a DDL statement, which errors also use.
pub(crate) fn ddl_command_tag(utility: &Utility) -> &'static str {
    match utility {
        Utility::CreateTable(new) if new.view.is_some() => "CREATE MATERIALIZED VIEW",
        Utility::CreateTable(new) if new.query.is_some() => "CREATE TABLE AS",
        Utility::CreateTable(_) => "CREATE TABLE",
        Utility::DropTable(_) => "DROP TABLE",
        Utility::CreateView(_) => "CREATE VIEW",
        Utility::DropView(_) => "DROP VIEW",
        Utility::DropMaterializedView(_) => "DROP MATERIALIZED VIEW",
        Utility::RefreshView(_) => "REFRESH MATERIALIZED VIEW",
        Utility::CreateIndex(_) => "CREATE INDEX",
        Utility::DropIndex(_) => "DROP INDEX",
        Utility::CreateSequence(_) => "CREATE SEQUENCE",
        Utility::AlterSequence(_) => "ALTER SEQUENCE",
        Utility::DropSequence(_) => "DROP SEQUENCE",
        Utility::CreateType { .. } => "CREATE TYPE",
        Utility::AlterType(alter) if alter.is_domain => "ALTER DOMAIN",
        Utility::AlterType(_) => "ALTER TYPE",
        Utility::DropType(_) => "DROP TYPE",
        Utility::CreateDomain { .. } => "CREATE DOMAIN",
        Utility::DropDomain(_) => "DROP DOMAIN",
        Utility::CreateExtension(_) => "CREATE EXTENSION",
        Utility::AlterExtension(_) => "ALTER EXTENSION",
        Utility::DropExtension(_) => "DROP EXTENSION",
        Utility::ExtensionFile(statement) => statement.tag(),
        Utility::CreateSchema(_) => "CREATE SCHEMA",
        Utility::AlterSchema(_) => "ALTER SCHEMA",
        Utility::DropSchema(_) => "DROP SCHEMA",
        Utility::CreateDatabase(_) => "CREATE DATABASE",
        Utility::AlterDatabase(_) => "ALTER DATABASE",
        Utility::EventTrigger(statement) => match **statement {
            EventTriggerStatement::Create(_) => "CREATE EVENT TRIGGER",
            EventTriggerStatement::Alter { .. } => "ALTER EVENT TRIGGER",
            EventTriggerStatement::Drop { .. } => "DROP EVENT TRIGGER",
        },
        Utility::AlterLargeObject(_) => "ALTER LARGE OBJECT",
        Utility::DropDatabase(_) => "DROP DATABASE",
        Utility::Tablespace(statement) => match statement.action {
            TablespaceAction::Create { .. } => "CREATE TABLESPACE",
            TablespaceAction::Drop { .. } => "DROP TABLESPACE",
            _ => "ALTER TABLESPACE",
        },
        Utility::CreateRoutine(new) if new.routine.is_procedure => "CREATE PROCEDURE",
        Utility::CreateRoutine(_) => "CREATE FUNCTION",
        Utility::AlterRoutine { alter, .. } => match (&alter.change, alter.kind) {
            (RoutineChange::Comment(_), _) => "COMMENT",
            (_, RoutineKind::Function) => "ALTER FUNCTION",
            (_, RoutineKind::Procedure) => "ALTER PROCEDURE",
            (_, RoutineKind::Routine) => "ALTER ROUTINE",
            (_, RoutineKind::Aggregate) => "ALTER AGGREGATE",
        },
        Utility::DropRoutine { drop, .. } => match drop.kind {
            RoutineKind::Function => "DROP FUNCTION",
            RoutineKind::Procedure => "DROP PROCEDURE",
            RoutineKind::Routine => "DROP ROUTINE",
            RoutineKind::Aggregate => "DROP AGGREGATE",
        },
        Utility::CreateAggregate(_) => "CREATE AGGREGATE",
        Utility::Collation(command) => command.tag(),
        Utility::CreateOperator(_) => "CREATE OPERATOR",
        Utility::AlterOperator(_) => "ALTER OPERATOR",
        Utility::DropOperator(_) => "DROP OPERATOR",
        Utility::CreateCast(_) => "CREATE CAST",
        Utility::DropCast(_) => "DROP CAST",
        Utility::TextSearch(statement) => statement.tag(),
        Utility::CreateTrigger(_) => "CREATE TRIGGER",
        Utility::DropTrigger(_) => "DROP TRIGGER",
        Utility::CreateRule(..) => "CREATE RULE",
        Utility::DropRule(_) => "DROP RULE",
        Utility::RenameMember(rename) if rename.is_rule => "ALTER RULE",
        Utility::RenameMember(_) => "ALTER TRIGGER",
        Utility::DropAbsent(drop) => drop.kind.tag,
        Utility::CreatePolicy(_) => "CREATE POLICY",
        Utility::AlterPolicy(_) => "ALTER POLICY",
        Utility::DropPolicy(_) => "DROP POLICY",
        Utility::Statistics(statement) => statement.tag(),
        Utility::Publication(statement) => statement.tag(),
        Utility::GrantRights(grant) if grant.is_grant => "GRANT",
        Utility::GrantRights(_) => "REVOKE",
        Utility::DefaultRights(_) => "ALTER DEFAULT PRIVILEGES",
        Utility::Comment(_) => "COMMENT",
        Utility::Owned(owned) if owned.new_owner.is_some() => "REASSIGN OWNED",
        Utility::Owned(_) => "DROP OWNED",
        Utility::Subscription { statement, .. } => statement.tag(),
        Utility::Truncate(_) => "TRUNCATE TABLE",
        Utility::Reindex(_) => "REINDEX",
        Utility::AlterTable(alter) => match alter.object_kind {
            AlterObjectKind::Table => "ALTER TABLE",
            AlterObjectKind::Index => "ALTER INDEX",
            AlterObjectKind::View => "ALTER VIEW",
            AlterObjectKind::MaterializedView => "ALTER MATERIALIZED VIEW",
            AlterObjectKind::Cluster => "CLUSTER",
        },
        Utility::Role(statement) => match **statement {
            RoleStatement::Create { .. } => "CREATE ROLE",
            RoleStatement::Alter { .. }
            | RoleStatement::Rename { .. }
            | RoleStatement::Setting { .. }
            | RoleStatement::AlterGroup { .. } => "ALTER ROLE",
            RoleStatement::System(_) => "ALTER SYSTEM",
            RoleStatement::Drop { .. } => "DROP ROLE",
            RoleStatement::Grant(_) => "GRANT ROLE",
            RoleStatement::Revoke(_) => "REVOKE ROLE",
        },
        _ => "this statement",
    }
}

/// Returns whether a statement is refused for a table that an open query of the session reads.
fn conflicts_with_open_queries(utility: &Utility) -> bool {
    match utility {
        Utility::AlterTable(alter) if alter.object_kind == AlterObjectKind::Index => false,
        // ATTACH and DETACH lock the other partitions too, which may be in use.
        Utility::AlterTable(alter) => !alter.actions.iter().all(|action| {
            matches!(
                action,
                AlterAction::RenameTable(_)
                    | AlterAction::RenameColumn { .. }
                    | AlterAction::RenameConstraint { .. }
                    | AlterAction::SetSchema(_)
                    | AlterAction::AttachPartition { .. }
                    | AlterAction::DetachPartition { .. }
            )
        }),
        Utility::CreateIndex(_)
        | Utility::DropIndex(_)
        | Utility::DropTable(_)
        | Utility::DropMaterializedView(_)
        | Utility::DropSchema(_)
        | Utility::RefreshView(_)
        | Utility::Truncate(_) => true,
        _ => false,
    }
}
