//! Prepared statements and portals: the Parse, Bind and Execute messages of the extended query
//! protocol.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_exec::copy::Format;
use cairn_sql_exec::{MemoryAccount, Operator};
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::{self, CursorDirection, Statement};
use cairn_sql_parser::parse;
use cairn_sql_planner::plan::catalog_independent::is_independent_type;
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement, Utility};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::encoding::ConversionDirection;
use cairn_sql_types::{Datum, Oid, TextContext, Type, interrupt, parse_text, read_binary};
use cairn_txn::{ReadView, Savepoint};

use super::inferred_types::InferredTypes;
use super::plan_cache::{Compiled, PlanKey};
use super::statements::PreparedInfo;
use crate::session::commands::execute::{execute_arguments, resolve_execute};
use crate::session::commands::run_utility;
use crate::session::context::SessionContext;
use crate::session::run::FetchOptions;
use crate::session::{ResultSink, Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// The `routine` error field by which drivers recognize that they must prepare a statement again.
pub(crate) const REVALIDATE: &str = "RevalidateCachedQuery";

/// A prepared statement.
pub struct Prepared {
    /// `None` for an empty query string.
    pub statement: Option<Arc<Statement>>,
    pub text: Arc<str>,
    /// If `text` is a fingerprint, the original query with its constants.
    pub original_text: Option<Arc<str>>,
    /// The parameter types that the client declared.
    pub declared_types: Vec<Option<Type>>,
    /// The resolved parameter types.
    pub types: Vec<Type>,
    /// The status of the types that were inferred.
    pub inferred: InferredTypes,
    /// The result columns. They must not change while the client may rely on them.
    pub columns: Option<Vec<OutputColumn>>,
    /// The most recent plan, and the environment that it was made in.
    pub compiled: parking_lot::Mutex<Option<(Arc<str>, Arc<Compiled>)>>,
    /// Set for a named statement.
    pub origin: Option<PreparedInfo>,
}

/// A prepared statement with bound parameters.
pub struct Portal {
    pub prepared: Arc<Prepared>,
    /// The plan that Describe reports on; `None` for an empty statement.
    pub compiled: Option<Arc<Compiled>>,
    pub params: Arc<[Datum]>,
    /// The parameters as received, kept if they may have to be parsed again as other types.
    pub raw_params: Option<Box<[Option<Bytes>]>>,
    /// Result formats.
    pub formats: Arc<[Format]>,
    /// Sequence number, never reused within the session.
    pub number: u64,
    /// Size of the statement and parameters in bytes.
    pub size_bytes: usize,
    /// The transaction's write position at Bind. The query does not see later writes (invariant
    /// `write-sequence-numbers`). `None` if the portal was bound in an earlier transaction.
    pub bound_at: Option<Savepoint>,
    /// Number of statements in the retry journal at Bind.
    pub steps_at_bind: usize,
    pub state: PortalState,
}

pub enum PortalState {
    /// Not started.
    Fresh,
    /// Suspended.
    Running(Box<RunningQuery>),
    /// All rows were returned.
    Done,
}

/// The execution state of a query.
pub struct RunningQuery {
    pub compiled: Arc<Compiled>,
    /// Root of the operator tree.
    pub operator: Box<dyn Operator>,
    /// Whether computing rows before they are needed would be observable.
    pub follows_demand: bool,
    pub eval: EvalContext,
    /// The session as `eval` sees it, and the SECURITY DEFINER role at that time.
    pub context: (Arc<SessionContext>, Option<Oid>),
    pub memory: MemoryAccount,
    /// Batches produced but not yet returned.
    pub ready: VecDeque<Batch>,
    /// Index of the next row to return in the first ready batch.
    pub next_row: usize,
    /// Number of rows returned by the current Execute.
    pub returned: u64,
    /// Count rows without returning them, for MOVE.
    pub skips: bool,
    /// Whether the operators are exhausted.
    pub done: bool,
    /// The read view to restore when execution resumes. `None` initially.
    pub view: Option<ReadView>,
}

impl Prepared {
    /// Wraps a statement that runs once, without parameters.
    pub(crate) fn unnamed(statement: Arc<Statement>, text: Arc<str>) -> Prepared {
        Prepared {
            statement: Some(statement),
            text,
            original_text: None,
            declared_types: Vec::new(),
            types: Vec::new(),
            inferred: Default::default(),
            columns: None,
            compiled: Default::default(),
            origin: None,
        }
    }

    /// Returns the statement's key in the plan cache.
    pub(crate) fn plan_key(&self, environment: &Arc<str>) -> PlanKey {
        let types = self.declared_types.iter().map(|t| t.map_or(0, Type::oid)).collect();
        let is_prepare_body = self.origin.as_ref().is_some_and(|origin| origin.from_sql);
        PlanKey { text: self.text.clone(), is_prepare_body, types, environment: environment.clone() }
    }

    /// Fails if a new plan's result columns differ from those reported to the client.
    pub(crate) fn check_columns(&self, compiled: &Compiled) -> Result<()> {
        let (Some(before), PlannedStatement::Query(plan)) = (&self.columns, &compiled.planned) else {
            return Ok(());
        };
        let same = |(a, b): (&OutputColumn, &OutputColumn)| a.name == b.name && a.ty == b.ty;
        if before.len() == plan.columns.len() && before.iter().zip(&plan.columns).all(same) {
            return Ok(());
        }
        Err(cached_plan_changed())
    }

    /// Returns whether a new plan has the parameter types that the statement was prepared with.
    pub(crate) fn has_same_param_types(&self, compiled: &Compiled) -> bool {
        self.types.iter().zip(compiled.parameter_types()).all(|(before, now)| before.kind == now.kind)
    }
}

impl Portal {
    /// Returns whether execution has not started.
    pub fn is_fresh(&self) -> bool {
        matches!(self.state, PortalState::Fresh)
    }
}

impl RunningQuery {
    /// Limits the side effects of each later batch to `rows` rows; see [`Operator::set_demand`].
    pub fn set_demand(&mut self, rows: usize) {
        if self.follows_demand {
            self.operator.set_demand(rows);
        }
    }
}

pub fn no_portal(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CURSOR_NAME, format!("portal \"{name}\" does not exist"))
}

pub(crate) fn no_statement(name: &str) -> SqlError {
    match name {
        "" => SqlError::new(SqlState::INVALID_STATEMENT_NAME, "unnamed prepared statement does not exist"),
        _ => SqlError::new(
            SqlState::INVALID_STATEMENT_NAME,
            format!("prepared statement \"{name}\" does not exist"),
        )
        .routine("FetchPreparedStatement"),
    }
}

/// Builds the error that makes drivers prepare the statement again. Some match its routine field,
/// others its message.
pub(crate) fn cached_plan_changed() -> SqlError {
    let message = "cached plan must not change result type";
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).routine(REVALIDATE)
}

/// Parses a text-format parameter that is already in the server encoding.
pub(crate) fn parse_text_param(bytes: &[u8], ty: Type, text: &TextContext) -> Result<Datum> {
    let input = std::str::from_utf8(bytes).map_err(|_| {
        SqlError::new(SqlState::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\"")
    })?;
    interrupt::catch(|| parse_text(input, ty, text))
}

/// Returns the format of item `i`. An empty list means text, and a single entry applies to all
/// items.
pub(crate) fn format_at(formats: &[Format], i: usize) -> Format {
    match formats {
        [] => Format::Text,
        [one] => *one,
        many => many.get(i).copied().unwrap_or(Format::Text),
    }
}

impl Session {
    /// Returns the tables that open cursors, suspended portals and FOR loops read.
    pub(crate) fn tables_in_use(&self) -> Vec<Oid> {
        let portals = self.portals.values().filter_map(|portal| match &portal.state {
            PortalState::Running(running) if !running.done => Some(&**running),
            _ => None,
        });
        let queries = portals.chain(self.cursors.queries()).map(|running| running.compiled.clone());
        queries.chain(self.routines.loop_queries()).flat_map(|query| query.accessed_tables()).collect()
    }

    /// Handles a Parse message.
    pub(crate) async fn prepare(&mut self, name: &str, sql: &str, types: &[u32]) -> Result<()> {
        if !name.is_empty() && self.statements.contains(name) {
            return Err(SqlError::new(
                SqlState::DUPLICATE_STATEMENT,
                format!("prepared statement \"{name}\" already exists"),
            ));
        }
        let parsed = parse::parse_one_in(&self.database.name, sql)?;
        let text = self.derived().text.clone();
        let declared = types
            .iter()
            .map(|oid| match oid {
                0 => Ok(None),
                oid => text.type_of(*oid).map(|ty| Some(ty.unmodified())).ok_or_else(|| {
                    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type with OID {oid} does not exist"))
                }),
            })
            .collect::<Result<Vec<_>>>()?;
        let text: Arc<str> = sql.into();
        let origin = (!name.is_empty()).then(|| PreparedInfo::new(text.clone(), false, self.now()));
        let prepared =
            self.make_prepared(parsed.map(|p| Arc::new(p.statement)), text, declared, origin).await?;
        self.statements.put(name.to_owned(), prepared);
        self.journal.record_redefinition(name);
        Ok(())
    }

    pub(crate) async fn make_prepared(
        &mut self,
        statement: Option<Arc<Statement>>,
        text: Arc<str>,
        declared_types: Vec<Option<Type>>,
        origin: Option<PreparedInfo>,
    ) -> Result<Arc<Prepared>> {
        let mut prepared = Prepared {
            statement,
            text,
            original_text: None,
            declared_types,
            types: Vec::new(),
            inferred: Default::default(),
            columns: None,
            compiled: Default::default(),
            origin,
        };
        if let Some(statement) = &prepared.statement {
            self.check_not_failed(statement)?;
            let compiled = self.compile_prepared(&prepared).await?.expect("not empty");
            prepared.types = compiled.parameter_types().to_vec();
            prepared.init_inferred();
            if let PlannedStatement::Query(plan) = &compiled.planned {
                prepared.columns = Some(plan.columns.clone());
            }
        }
        Ok(Arc::new(prepared))
    }

    /// Returns the plan of a prepared statement for the current catalog and settings, or `None` for
    /// an empty statement.
    pub(crate) async fn compile_prepared(&mut self, prepared: &Prepared) -> Result<Option<Arc<Compiled>>> {
        let Some(statement) = &prepared.statement else { return Ok(None) };
        if let Some(compiled) = self.compile_historical(prepared).await? {
            return Ok(Some(compiled));
        }
        let derived = self.derived();
        let (environment, version) = (derived.environment.clone(), derived.version);
        if let Some((made_in, compiled)) = &*prepared.compiled.lock()
            && compiled.version == version
            && Arc::ptr_eq(made_in, &environment)
            && self.has_current_estimates(compiled)
        {
            return Ok(Some(compiled.clone()));
        }
        let key = prepared.plan_key(&environment);
        let mut compiled = self.compile_statement(statement, &prepared.declared_types, Some(key)).await?;
        if !prepared.has_same_param_types(&compiled) {
            self.check_inferred(prepared, &compiled)?;
            compiled = self.compile_with_types(statement, &prepared.types).await?;
        }
        prepared.check_columns(&compiled)?;
        *prepared.compiled.lock() = Some((environment, compiled.clone()));
        Ok(Some(compiled))
    }

    /// Like [`Session::compile_prepared`], for a caller that is about to parse parameter values.
    /// Object names and enum labels in the values are resolved before the query runs. If the query
    /// would refresh the catalog when it runs, refresh it now as well.
    pub(crate) async fn compile_for_bind(&mut self, prepared: &Prepared) -> Result<Option<Arc<Compiled>>> {
        let Some(compiled) = self.compile_prepared(prepared).await? else { return Ok(None) };
        let needs_refresh =
            compiled.query.as_ref().is_some_and(|query| query.reads_catalog || query.needs_catalog_check);
        // A stale name in a `regclass` or similar value would resolve to the wrong object.
        let needs_refresh = needs_refresh
            || prepared.types.iter().any(|ty| ty.kind.element().unwrap_or(ty.kind).is_oid_alias());
        if needs_refresh
            && self.is_top_level_current(&compiled)
            && prepared.types.iter().any(|ty| !is_independent_type(ty.kind))
        {
            // Only an OID alias can name a table.
            if prepared.types.iter().any(|ty| ty.kind.element().unwrap_or(ty.kind).is_oid_alias()) {
                self.node.refresh_catalog(&self.cancel).await?;
            } else {
                self.node.refresh_catalog_nearby(&self.cancel).await?;
            }
            return Box::pin(self.compile_prepared(prepared)).await;
        }
        Ok(Some(compiled))
    }

    /// Handles a Bind message.
    pub(crate) async fn bind_portal(
        &mut self,
        name: &str,
        statement: &str,
        parameter_formats: &[Format],
        parameters: &[Option<Bytes>],
        result_formats: &[Format],
    ) -> Result<()> {
        let mut prepared = self.statements.get(statement).ok_or_else(|| no_statement(statement))?;
        if !name.is_empty() && (self.portals.contains_key(name) || self.cursors.contains(name)) {
            return Err(SqlError::new(
                SqlState::DUPLICATE_CURSOR,
                format!("cursor \"{name}\" already exists"),
            ));
        }
        if let Some(statement) = &prepared.statement {
            self.check_not_failed(statement)?;
        }
        let compiled = self.compile_for_bind(&prepared).await;
        let compiled = match compiled {
            Err(error) if prepared.can_reparse(parameter_formats, parameters) => {
                self.reinfer_types(&mut prepared, error).await?
            }
            compiled => compiled?,
        };
        let types = compiled.as_ref().map_or(&[][..], |c| c.parameter_types());
        if types.len() != parameters.len() {
            return Err(SqlError::new(
                SqlState::PROTOCOL_VIOLATION,
                format!(
                    "bind message supplies {} parameters, but prepared statement \"{statement}\" requires {}",
                    parameters.len(),
                    types.len()
                ),
            ));
        }
        if parameter_formats.len() > 1 && parameter_formats.len() != parameters.len() {
            return Err(SqlError::new(
                SqlState::PROTOCOL_VIOLATION,
                format!(
                    "bind message has {} parameter formats but {} parameters",
                    parameter_formats.len(),
                    parameters.len()
                ),
            ));
        }
        let params = match self.read_parameters(types, parameter_formats, parameters) {
            // Another node may just have added the enum label.
            Err(_) if types.iter().any(|ty| !is_independent_type(ty.kind)) => {
                self.node.refresh_catalog(&self.cancel).await?;
                self.read_parameters(types, parameter_formats, parameters)?
            }
            params => params?,
        };
        self.last_portal += 1;
        let size = parameters.iter().flatten().map(Bytes::len).sum::<usize>();
        let size_bytes = size_of::<Portal>() + prepared.text.len() + size;
        let raw_params = prepared.can_reparse(parameter_formats, parameters).then(|| Box::from(parameters));
        let portal = Box::new(Portal {
            prepared,
            compiled,
            params: params.into(),
            raw_params,
            formats: result_formats.into(),
            number: self.last_portal,
            size_bytes,
            bound_at: Some(self.current_write_point()),
            steps_at_bind: self.recorded_steps(),
            state: PortalState::Fresh,
        });
        self.portals.insert(name.into(), portal);
        Ok(())
    }

    /// Decodes the parameter values of a Bind message using the cached catalog.
    fn read_parameters(
        &mut self,
        types: &[Type],
        parameter_formats: &[Format],
        parameters: &[Option<Bytes>],
    ) -> Result<Vec<Datum>> {
        let (text, encoding) = (self.derived().text.clone(), self.settings.encoding());
        let mut params = Vec::with_capacity(parameters.len());
        for (i, (value, ty)) in parameters.iter().zip(types).enumerate() {
            let ty = Type::new(ty.kind);
            params.push(match (value, format_at(parameter_formats, i)) {
                (None, _) => Datum::Null,
                (Some(bytes), Format::Binary) => interrupt::catch(|| {
                    read_binary(
                        &encoding.convert_binary(bytes, ty.kind, ConversionDirection::FromClient, &text)?,
                        ty,
                        &text,
                    )
                })?,
                (Some(bytes), Format::Text) => parse_text_param(
                    &encoding.convert_text(bytes, ConversionDirection::FromClient)?,
                    ty,
                    &text,
                )?,
            });
        }
        Ok(params)
    }

    /// Handles an Execute message.
    pub(crate) async fn execute_portal(
        &mut self,
        name: &str,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<crate::session::Outcome> {
        self.check_advisory().await?;
        let Some(portal) = self.portals.get(name) else { return Err(no_portal(name)) };
        if let Some(statement) = &portal.prepared.statement {
            // Check before removing the portal: it must survive for use after ROLLBACK TO
            // SAVEPOINT.
            self.check_not_failed(statement)?;
        }
        let (name, mut portal) = self.portals.remove_entry(name).expect("just seen");
        let outcome = self.run_portal(&mut portal, max_rows, sink).await;
        let outcome = match outcome {
            Err(error) => self.retry_with_new_types(&mut portal, error, max_rows, sink).await,
            done => done,
        };
        if outcome.is_ok() && (self.txn.is_some() || portal.is_fresh()) {
            self.portals.insert(name, portal);
        }
        outcome
    }

    pub(crate) async fn run_portal(
        &mut self,
        portal: &mut Portal,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<crate::session::Outcome> {
        let Some(statement) = portal.prepared.statement.clone() else {
            sink.empty_query();
            return Ok(crate::session::Outcome::Done);
        };
        self.check_not_failed(&statement)?;
        match &mut portal.state {
            PortalState::Done => {
                sink.complete("SELECT 0");
                return Ok(crate::session::Outcome::Done);
            }
            PortalState::Running(running) => {
                let columns = match portal.compiled.as_ref().map(|c| &c.planned) {
                    Some(PlannedStatement::Query(plan)) => plan.clone(),
                    _ => return Err(SqlError::new(SqlState::INTERNAL, "suspended portal has no query")),
                };
                let resumed = self.resume(running, &columns, &portal.formats, max_rows, sink);
                let finished = Box::pin(resumed).await?;
                self.apply_effects().await?;
                if finished {
                    let tag = crate::session::run::command_tag(columns.kind, running.returned);
                    portal.state = PortalState::Done;
                    sink.complete(&tag);
                } else {
                    sink.suspended();
                }
                return Ok(crate::session::Outcome::Done);
            }
            PortalState::Fresh => {}
        }
        let query = match portal.compiled.as_ref().map(|c| &c.planned) {
            Some(PlannedStatement::Query(_)) => {
                let compiled = self.compile_prepared(&portal.prepared).await?.expect("it has a statement");
                let only_reads =
                    matches!(&compiled.planned, PlannedStatement::Query(plan) if !plan.changes_rows);
                let read_point = portal.bound_at.filter(|_| only_reads);
                Some((portal.prepared.clone(), compiled, portal.params.clone(), read_point))
            }
            Some(PlannedStatement::Utility(utility)) => match &**utility {
                Utility::Execute(execute) => {
                    let (prepared, compiled) = resolve_execute(self, execute).await?;
                    let params = execute_arguments(self, execute, &compiled, &prepared.types).await?;
                    Some((prepared, compiled, params, None))
                }
                _ => None,
            },
            None => None,
        };
        if let Some((prepared, compiled, params, read_point)) = query {
            let is_last = std::mem::take(&mut self.sync_follows);
            let fetch = FetchOptions {
                formats: &portal.formats,
                max_rows,
                read_point,
                is_last,
                is_interleaved: max_rows > 0
                    && (!is_last || self.txn.as_ref().is_some_and(|txn| txn.explicit)),
                ..FetchOptions::PLAIN
            };
            let (tag, state) = self.run_query(&compiled, &prepared, params, fetch, sink).await?;
            portal.compiled = Some(compiled);
            portal.state = state;
            match tag {
                Some(tag) => sink.complete(&tag),
                None => sink.suspended(),
            }
            return Ok(crate::session::Outcome::Done);
        }
        portal.state = PortalState::Done;
        self.apply_statement_as_of(&statement).await?;
        let version = self.derived().version;
        let compiled = match portal.compiled.clone() {
            // The values were already parsed as these types.
            Some(old) if old.version != version && !portal.params.is_empty() => {
                Some(self.compile_with_types(&statement, old.parameter_types()).await?)
            }
            compiled => compiled.filter(|c| c.version == version),
        };
        let (params, formats) = (portal.params.clone(), portal.formats.clone());
        let text = portal.prepared.text.clone();
        let work =
            StatementToRun { is_simple: false, statement, text, compiled, params, formats, variables: None };
        run_utility(self, work, sink, false).await
    }

    /// Executes MOVE on a protocol-level portal, which drivers use to skip rows. Returns the row
    /// count.
    #[boxed]
    pub(crate) async fn move_portal(&mut self, fetch: &ast::Fetch, sink: &mut dyn ResultSink) -> Result<u64> {
        let unsupported =
            || SqlError::unsupported("a cursor command other than MOVE FORWARD on a protocol-level portal");
        let count = match fetch.direction {
            CursorDirection::Forward(None) => Some(0),
            CursorDirection::Forward(Some(count)) => u32::try_from(count).ok().filter(|count| *count > 0),
            _ => None,
        };
        let count = count.filter(|_| fetch.is_move).ok_or_else(unsupported)?;
        let name = &fetch.cursor.name;
        let (name, mut portal) = self.portals.remove_entry(name.as_str()).ok_or_else(|| no_portal(name))?;
        // The retry journal records only Execute messages for a portal, so it cannot repeat this.
        self.journal.disable();
        if portal.is_fresh() {
            let reads = |compiled: &Arc<Compiled>| matches!(&compiled.planned, PlannedStatement::Query(plan) if !plan.changes_rows);
            let compiled =
                self.compile_prepared(&portal.prepared).await?.filter(reads).ok_or_else(unsupported)?;
            let opens = FetchOptions {
                read_point: portal.bound_at,
                open_only: true,
                is_interleaved: true,
                ..FetchOptions::PLAIN
            };
            let (_, state) =
                self.run_query(&compiled, &portal.prepared, portal.params.clone(), opens, sink).await?;
            (portal.compiled, portal.state) = (Some(compiled), state);
        }
        let (mut moved, compiled) = (0, portal.compiled.clone());
        if let (PortalState::Running(running), Some(PlannedStatement::Query(plan))) =
            (&mut portal.state, compiled.as_ref().map(|compiled| &compiled.planned))
        {
            running.skips = true;
            self.resume(running, plan, &[], count, sink).await?;
            (moved, running.skips) = (running.returned, false);
        }
        self.portals.insert(name, portal);
        Ok(moved)
    }

    /// Fails if the transaction has failed, unless the statement is COMMIT or ROLLBACK. Also fails
    /// with 53200 if the session has exhausted the memory budget.
    pub(crate) fn check_not_failed(&self, statement: &Statement) -> Result<()> {
        let ends = matches!(
            statement,
            Statement::Commit { .. }
                | Statement::Rollback { .. }
                | Statement::RollbackTo(_)
                | Statement::PrepareTransaction
        );
        if !ends && self.txn.as_ref().is_some_and(|t| t.failed) {
            return Err(SqlError::new(
                SqlState::IN_FAILED_TRANSACTION,
                "current transaction is aborted, commands ignored until end of transaction block",
            ));
        }
        // Prepared statements, portals and settings accumulate without passing any other check.
        let frees_memory = ends
            || matches!(statement, Statement::Deallocate(_) | Statement::Close(_) | Statement::Discard(_));
        if frees_memory { Ok(()) } else { cairn_sql_types::memory::check(0) }
    }
}

/// Returns the utility statement, or `None` for a query.
pub(crate) fn utility_of(compiled: &Compiled) -> Option<&Utility> {
    match &compiled.planned {
        PlannedStatement::Utility(utility) => Some(utility),
        PlannedStatement::Query(_) => None,
    }
}
