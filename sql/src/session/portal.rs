//! Prepared statements and portals.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_txn::{Savepoint, View};

use super::inferred::Inferred;
use super::plan_cache::{Compiled, PlanKey};
use super::run::Fetch;
use super::statements::Origin;
use super::{ResultSink, Session, Work};
use crate::ast::{self, Movement, Statement};
use crate::batch::Batch;
use crate::copy::Format;
use crate::exec::{Memory, Operator};
use crate::expr::EvalContext;
use crate::interrupt;
use crate::parse;
use crate::plan::plain::is_plain_type;
use crate::plan::{OutputColumn, Planned, Utility};
use crate::types::encoding::Way;
use crate::types::{Datum, TextContext, Type, parse_text, read_binary};
use crate::{Result, SqlError, SqlState};

/// The routine of errors that drivers answer by preparing the statement again.
pub(super) const REVALIDATE: &str = "RevalidateCachedQuery";

/// A prepared statement.
pub struct Prepared {
    /// The statement; `None`: an empty string.
    pub statement: Option<Arc<Statement>>,
    /// Its text.
    pub text: Arc<str>,
    /// Where that is a fingerprint: the query with its constants.
    pub written: Option<Arc<str>>,
    /// Parameter types given.
    pub given: Vec<Option<Type>>,
    /// Parameter types determined.
    pub types: Vec<Type>,
    /// How sure those are that were not given.
    pub inferred: Inferred,
    /// Columns of its rows: they must not change while the client may rely on them.
    pub columns: Option<Vec<OutputColumn>>,
    /// The plan made last.
    pub compiled: parking_lot::Mutex<Option<(Arc<str>, Arc<Compiled>)>>,
    /// Of one that is kept under a name.
    pub origin: Option<Origin>,
}

/// A bound statement.
pub struct Portal {
    /// The statement.
    pub prepared: Arc<Prepared>,
    /// Its plan as described; `None`: empty.
    pub compiled: Option<Arc<Compiled>>,
    /// Parameters.
    pub params: Arc<[Datum]>,
    /// The same as they came, where they may have to be read as other types.
    pub sent: Option<Box<[Option<Bytes>]>>,
    /// Result formats.
    pub formats: Arc<[Format]>,
    /// Tells it from other portals of the session, past ones too.
    pub number: u64,
    /// Size of its statement and parameters.
    pub weight: usize,
    /// Where it was bound: its query does not see what the transaction writes later (R13). `None`: it
    /// was bound in an earlier transaction.
    pub seen: Option<Savepoint>,
    /// Statements of the transaction before it was bound.
    pub executes: usize,
    /// Execution.
    pub state: PortalState,
}

/// How far a portal has come.
pub enum PortalState {
    /// Not begun.
    Fresh,
    /// Suspended.
    Running(Box<Running>),
    /// All rows returned.
    Done,
}

/// A plan being executed.
pub struct Running {
    /// What is executed.
    pub compiled: Arc<Compiled>,
    /// Operators.
    pub operator: Box<dyn Operator>,
    /// Context of its expressions.
    pub eval: EvalContext,
    /// Its memory.
    pub memory: Memory,
    /// Rows made but not yet returned, and where the first of them goes on.
    pub ready: VecDeque<Batch>,
    /// Row of the first ready batch to return next.
    pub next_row: usize,
    /// Rows returned by this Execute.
    pub returned: u64,
    /// They are counted, and not returned: MOVE.
    pub skips: bool,
    /// The operators are at their end.
    pub done: bool,
    /// Where they read when they are called again; absent at first.
    pub view: Option<View>,
}

impl Prepared {
    /// Fails when a new plan returns other columns than the client was told.
    pub(super) fn check_columns(&self, compiled: &Compiled) -> Result<()> {
        let (Some(before), Planned::Query(plan)) = (&self.columns, &compiled.planned) else { return Ok(()) };
        let same = |(a, b): (&OutputColumn, &OutputColumn)| a.name == b.name && a.ty == b.ty;
        if before.len() == plan.columns.len() && before.iter().zip(&plan.columns).all(same) {
            return Ok(());
        }
        Err(prepare_again())
    }

    /// Whether a new plan takes the parameters as what they were when the statement was prepared.
    pub(super) fn takes_same(&self, compiled: &Compiled) -> bool {
        self.types.iter().zip(compiled.parameter_types()).all(|(before, now)| before.kind == now.kind)
    }
}

impl Portal {
    /// Whether it has not begun.
    pub fn is_fresh(&self) -> bool {
        matches!(self.state, PortalState::Fresh)
    }

    /// Whether it is suspended, and locks the rows that it returns.
    pub fn locks_ahead(&self) -> bool {
        let query = self.compiled.as_ref().and_then(|compiled| compiled.query.as_ref());
        matches!(self.state, PortalState::Running(_)) && query.is_some_and(|query| query.plan.locks_rows)
    }
}

/// The error for a portal that does not exist.
pub fn no_portal(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CURSOR_NAME, format!("portal \"{name}\" does not exist"))
}

pub(super) fn no_statement(name: &str) -> SqlError {
    match name {
        "" => SqlError::new(SqlState::INVALID_STATEMENT_NAME, "unnamed prepared statement does not exist"),
        _ => SqlError::new(
            SqlState::INVALID_STATEMENT_NAME,
            format!("prepared statement \"{name}\" does not exist"),
        )
        .routine("FetchPreparedStatement"),
    }
}

/// Drivers that see this prepare the statement again: some know it by its routine, others by its words.
pub(super) fn prepare_again() -> SqlError {
    let message = "cached plan must not change result type";
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).routine(REVALIDATE)
}

/// The value of a parameter that has come as text, by now in the server's encoding.
pub(super) fn read_text(bytes: &[u8], ty: Type, text: &TextContext) -> Result<Datum> {
    let input = std::str::from_utf8(bytes).map_err(|_| {
        SqlError::new(SqlState::CHARACTER_NOT_IN_REPERTOIRE, "invalid byte sequence for encoding \"UTF8\"")
    })?;
    interrupt::catch(|| parse_text(input, ty, text))
}

/// The format of item `i`: none given means text, one stands for all.
pub(super) fn format_at(formats: &[Format], i: usize) -> Format {
    match formats {
        [] => Format::Text,
        [one] => *one,
        many => many.get(i).copied().unwrap_or(Format::Text),
    }
}

impl Session {
    /// Parse.
    pub(super) async fn prepare(&mut self, name: &str, sql: &str, types: &[u32]) -> Result<()> {
        if !name.is_empty() && self.statements.has(name) {
            return Err(SqlError::new(
                SqlState::DUPLICATE_STATEMENT,
                format!("prepared statement \"{name}\" already exists"),
            ));
        }
        let parsed = parse::parse_one_in(&self.database.name, sql)?;
        let text = self.derived().text.clone();
        let given = types
            .iter()
            .map(|oid| match oid {
                0 => Ok(None),
                oid => text.type_of(*oid).map(|kind| Some(Type::new(kind))).ok_or_else(|| {
                    SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type with OID {oid} does not exist"))
                }),
            })
            .collect::<Result<Vec<_>>>()?;
        let text: Arc<str> = sql.into();
        let origin = (!name.is_empty()).then(|| Origin::new(text.clone(), false, self.now()));
        let prepared = self.make_prepared(parsed.map(|p| Arc::new(p.statement)), text, given, origin).await?;
        self.statements.put(name.to_owned(), prepared);
        self.journal.note_renamed(name);
        Ok(())
    }

    pub(super) async fn make_prepared(
        &mut self,
        statement: Option<Arc<Statement>>,
        text: Arc<str>,
        given: Vec<Option<Type>>,
        origin: Option<Origin>,
    ) -> Result<Arc<Prepared>> {
        let mut prepared = Prepared {
            statement,
            text,
            written: None,
            given,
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
            prepared.note_inferred();
            if let Planned::Query(plan) = &compiled.planned {
                prepared.columns = Some(plan.columns.clone());
            }
        }
        Ok(Arc::new(prepared))
    }

    /// The plan of a prepared statement at the present catalog and settings.
    pub(super) async fn compile_prepared(&mut self, prepared: &Prepared) -> Result<Option<Arc<Compiled>>> {
        let Some(statement) = &prepared.statement else { return Ok(None) };
        if let Some(compiled) = self.compile_in_past(prepared).await? {
            return Ok(Some(compiled));
        }
        let derived = self.derived();
        let (environment, version) = (derived.environment.clone(), derived.version);
        if let Some((made_in, compiled)) = &*prepared.compiled.lock()
            && compiled.version == version
            && Arc::ptr_eq(made_in, &environment)
            && self.is_of_size(compiled)
        {
            return Ok(Some(compiled.clone()));
        }
        let key = PlanKey {
            text: prepared.text.clone(),
            types: prepared.given.iter().map(|t| t.map_or(0, Type::oid)).collect(),
            environment: environment.clone(),
        };
        let mut compiled = self.compile_statement(statement, &prepared.given, Some(key)).await?;
        if !prepared.takes_same(&compiled) {
            self.check_inferred(prepared, &compiled)?;
            compiled = Box::pin(self.compile_as_told(statement, &prepared.types)).await?;
        }
        prepared.check_columns(&compiled)?;
        *prepared.compiled.lock() = Some((environment, compiled.clone()));
        Ok(Some(compiled))
    }

    /// The same for who is about to read values of its parameters. Names and labels among them are looked up before the
    /// query runs: one that asks the leaseholder then, does so now as well.
    pub(super) async fn compile_for_values(&mut self, prepared: &Prepared) -> Result<Option<Arc<Compiled>>> {
        let Some(compiled) = self.compile_prepared(prepared).await? else { return Ok(None) };
        let asks = compiled.query.as_ref().is_some_and(|query| query.reads_catalog || query.is_unconfirmed);
        // A stale name in a `regclass` or similar value would resolve to the wrong object.
        let asks =
            asks || prepared.types.iter().any(|ty| ty.kind.element().unwrap_or(ty.kind).names_objects());
        if asks && self.is_of_present(&compiled) && prepared.types.iter().any(|ty| !is_plain_type(ty.kind)) {
            Box::pin(self.node.catch_up(&self.cancel)).await?;
            return Box::pin(self.compile_prepared(prepared)).await;
        }
        Ok(Some(compiled))
    }

    /// Bind.
    pub(super) async fn bind_portal(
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
        let compiled = self.compile_for_values(&prepared).await;
        let compiled = match compiled {
            Err(error) if prepared.may_read_again(parameter_formats, parameters) => {
                Box::pin(self.infer_anew(&mut prepared, error)).await?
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
            Err(_) if types.iter().any(|ty| !is_plain_type(ty.kind)) => {
                Box::pin(self.node.catch_up(&self.cancel)).await?;
                self.read_parameters(types, parameter_formats, parameters)?
            }
            params => params?,
        };
        self.last_portal += 1;
        let size = parameters.iter().flatten().map(Bytes::len).sum::<usize>();
        let weight = size_of::<Portal>() + prepared.text.len() + size;
        let sent = prepared.may_read_again(parameter_formats, parameters).then(|| Box::from(parameters));
        let portal = Box::new(Portal {
            prepared,
            compiled,
            params: params.into(),
            sent,
            formats: result_formats.into(),
            number: self.last_portal,
            weight,
            seen: Some(self.here()),
            executes: self.recorded_steps(),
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
                    read_binary(&encoding.binary(bytes, ty.kind, Way::In, &text)?, ty, &text)
                })?,
                (Some(bytes), Format::Text) => read_text(&encoding.text(bytes, Way::In)?, ty, &text)?,
            });
        }
        Ok(params)
    }

    /// Execute.
    pub(super) async fn execute_portal(
        &mut self,
        name: &str,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<super::Outcome> {
        self.check_advisory().await?;
        let Some(portal) = self.portals.get(name) else { return Err(no_portal(name)) };
        if let Some(statement) = &portal.prepared.statement {
            // It is there still once the transaction goes on from a savepoint.
            self.check_not_failed(statement)?;
        }
        let (name, mut portal) = self.portals.remove_entry(name).expect("just seen");
        let outcome = self.run_portal(&mut portal, max_rows, sink).await;
        let outcome = match outcome {
            Err(error) => Box::pin(self.run_inferred_anew(&mut portal, error, max_rows, sink)).await,
            done => done,
        };
        if outcome.is_ok() && (self.txn.is_some() || portal.is_fresh()) {
            self.portals.insert(name, portal);
        }
        outcome
    }

    pub(super) async fn run_portal(
        &mut self,
        portal: &mut Portal,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<super::Outcome> {
        let Some(statement) = portal.prepared.statement.clone() else {
            sink.empty_query();
            return Ok(super::Outcome::Done);
        };
        self.check_not_failed(&statement)?;
        match &mut portal.state {
            PortalState::Done => {
                sink.complete("SELECT 0");
                return Ok(super::Outcome::Done);
            }
            PortalState::Running(running) => {
                let columns = match portal.compiled.as_ref().map(|c| &c.planned) {
                    Some(Planned::Query(plan)) => plan.clone(),
                    _ => return Err(SqlError::new(SqlState::INTERNAL, "a suspended portal without a query")),
                };
                let resumed = self.resume(running, &columns, &portal.formats, max_rows, sink);
                let finished = Box::pin(resumed).await?;
                Box::pin(self.apply_effects()).await?;
                if finished {
                    let tag = super::run::tag(columns.kind, running.returned);
                    portal.state = PortalState::Done;
                    sink.complete(&tag);
                } else {
                    sink.suspended();
                }
                return Ok(super::Outcome::Done);
            }
            PortalState::Fresh => {}
        }
        let query = match portal.compiled.as_ref().map(|c| &c.planned) {
            Some(Planned::Query(_)) => {
                let compiled = self.compile_prepared(&portal.prepared).await?.expect("it has a statement");
                let only_reads = matches!(&compiled.planned, Planned::Query(plan) if !plan.changes_rows);
                let seen = portal.seen.filter(|_| only_reads);
                Some((portal.prepared.clone(), compiled, portal.params.clone(), seen))
            }
            Some(Planned::Utility(utility)) => match &**utility {
                Utility::Execute(execute) => {
                    let (prepared, compiled) = Box::pin(self.executed(execute)).await?;
                    let params =
                        Box::pin(self.execute_arguments(execute, &compiled, &prepared.types)).await?;
                    Some((prepared, compiled, params, None))
                }
                _ => None,
            },
            None => None,
        };
        if let Some((prepared, compiled, params, seen)) = query {
            let fetch = Fetch { formats: &portal.formats, max_rows, seen, ..Fetch::PLAIN };
            let (tag, state) = self.run_query(&compiled, &prepared, params, fetch, sink).await?;
            portal.compiled = Some(compiled);
            portal.state = state;
            match tag {
                Some(tag) => sink.complete(&tag),
                None => sink.suspended(),
            }
            return Ok(super::Outcome::Done);
        }
        portal.state = PortalState::Done;
        self.enter_named_past(&statement).await?;
        let version = self.derived().version;
        let compiled = match portal.compiled.clone() {
            // The values have been read as these types.
            Some(old) if old.version != version && !portal.params.is_empty() => {
                Some(Box::pin(self.compile_as_told(&statement, old.parameter_types())).await?)
            }
            compiled => compiled.filter(|c| c.version == version),
        };
        let (params, formats) = (portal.params.clone(), portal.formats.clone());
        let text = portal.prepared.text.clone();
        let work = Work { is_simple: false, statement, text, compiled, params, formats };
        self.run_utility(work, sink, false).await
    }

    /// MOVE of a portal that Bind has made, by which drivers pass over rows; returns how many there were.
    pub(super) async fn move_portal(&mut self, fetch: &ast::Fetch, sink: &mut dyn ResultSink) -> Result<u64> {
        let refused =
            || SqlError::unsupported("anything but MOVE FORWARD in a query's portal of the protocol");
        let count = match fetch.movement {
            Movement::Forward(None) => Some(0),
            Movement::Forward(Some(count)) => u32::try_from(count).ok().filter(|count| *count > 0),
            _ => None,
        };
        let count = count.filter(|_| fetch.skip).ok_or_else(refused)?;
        let name = &fetch.cursor.name;
        let (name, mut portal) = self.portals.remove_entry(name.as_str()).ok_or_else(|| no_portal(name))?;
        // The journal knows of portals by their Executes only.
        self.journal.give_up();
        if portal.is_fresh() {
            let reads = |compiled: &Arc<Compiled>| matches!(&compiled.planned, Planned::Query(plan) if !plan.changes_rows);
            let compiled =
                self.compile_prepared(&portal.prepared).await?.filter(reads).ok_or_else(refused)?;
            let opens = Fetch { seen: portal.seen, opens: true, ..Fetch::PLAIN };
            let (_, state) =
                self.run_query(&compiled, &portal.prepared, portal.params.clone(), opens, sink).await?;
            (portal.compiled, portal.state) = (Some(compiled), state);
        }
        let (mut moved, compiled) = (0, portal.compiled.clone());
        if let (PortalState::Running(running), Some(Planned::Query(plan))) =
            (&mut portal.state, compiled.as_ref().map(|compiled| &compiled.planned))
        {
            running.skips = true;
            self.resume(running, plan, &[], count, sink).await?;
            (moved, running.skips) = (running.returned, false);
        }
        self.portals.insert(name, portal);
        Ok(moved)
    }

    /// In a failed transaction only its end is accepted.
    /// Also fails with 53200 if the session has exhausted the memory budget.
    pub(super) fn check_not_failed(&self, statement: &Statement) -> Result<()> {
        let ends = matches!(
            statement,
            Statement::Commit { .. } | Statement::Rollback { .. } | Statement::RollbackTo(_)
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
        if frees_memory { Ok(()) } else { crate::memory::check(0) }
    }
}

/// The utility of a compiled statement.
pub(super) fn utility_of(compiled: &Compiled) -> Option<&Utility> {
    match &compiled.planned {
        Planned::Utility(utility) => Some(utility),
        Planned::Query(_) => None,
    }
}
