//! INSERT … SELECT and CREATE TABLE AS whose query reads AS OF SYSTEM TIME.
//!
//! The query and the write need different snapshots and catalogs, so they run one after the other.
//! An auxiliary session executes the query as an ordinary historical read, with the same privilege
//! checks, into a buffer that spills to disk. The write then scans that buffer as a trigger scans a
//! transition table. History cannot change, so the transaction need not validate the read.

use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::{Catalog, Descriptor};
use cairn_sql_exec::ExecState;
use cairn_sql_exec::spill::RowBuffer;
use cairn_sql_parser::ast::{Expr, ExprKind, Query, QueryBody, SelectItem, Statement};
use cairn_sql_parser::parse::parse_query;
use cairn_sql_planner::plan::variables::{TransitionTableRef, Variables};
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement};
use cairn_sql_types::Oid;

use super::ddl::run_ddl_with_rebind;
use crate::session::prepared::portal::{PortalState, Prepared};
use crate::session::run::FetchOptions;
use crate::session::{ResultSink, Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// The name and CTE number under which the write reads the buffer.
const TABLE_NAME: &str = "historical rows";
const TABLE_NUMBER: usize = usize::MAX;

/// The result of the historical query, while the write runs.
pub(crate) struct HistoricalRows {
    columns: Vec<OutputColumn>,
    rows: Arc<RowBuffer>,
}

/// Returns whether `statement` writes the result of a historical query.
pub(crate) fn has_historical_source(statement: &Statement) -> bool {
    fn is_historical(query: &Query) -> bool {
        query.as_of.is_some() || matches!(&query.body, QueryBody::Nested(inner) if is_historical(inner))
    }
    match statement {
        Statement::Insert(insert) => insert.source.as_deref().is_some_and(is_historical),
        Statement::CreateTable(table) => {
            !table.materialized && table.query.as_deref().is_some_and(is_historical)
        }
        _ => false,
    }
}

/// Executes a statement for which [`has_historical_source`] holds.
#[boxed]
pub(super) async fn execute(
    session: &mut Session,
    work: StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    if session.routines.is_nested() {
        return Err(SqlError::unsupported("AS OF SYSTEM TIME in a function"));
    }
    let mut statement = (*work.statement).clone();
    let (source, is_insert, needs_rows) = match &mut statement {
        Statement::Insert(insert) if !insert.with.is_empty() || !insert.returning.is_empty() => {
            return Err(SqlError::unsupported(
                "AS OF SYSTEM TIME in an INSERT with RETURNING or a leading WITH",
            ));
        }
        Statement::Insert(insert) => (&mut insert.source, true, true),
        Statement::CreateTable(table) => (&mut table.query, false, !table.no_data),
        _ => unreachable!("no other statement has a historical source"),
    };
    let mut query = source.take().expect("the statement has a query");
    session.ensure_transaction();
    let ts = session.evaluate_constant_as_of(&take_as_of(&mut query), "INSERT or CREATE TABLE AS")?;
    let mut reader = Box::new(session.auxiliary());
    let present = session.current_catalog();
    let read = read_rows(&mut reader, ts, query.clone(), &present, needs_rows, sink).await;
    reader.rollback().await;
    let mut rows = read?;
    *source = Some(Box::new(match is_insert {
        true => insert_source(&query, &mut rows.columns)?,
        false => parse_query(&format!("SELECT * FROM \"{TABLE_NAME}\""))?.0,
    }));
    session.historical_rows = Some(rows);
    let written = write_rows(session, StatementToRun { statement: Arc::new(statement), ..work }, sink).await;
    session.historical_rows = None;
    written.map_err(|mut error| {
        // The position may refer to the generated query.
        error.fields_mut().position = None;
        error
    })
}

fn take_as_of(query: &mut Query) -> Expr {
    match (query.as_of.take(), &mut query.body) {
        (Some(time), _) => time,
        (None, QueryBody::Nested(inner)) => take_as_of(inner),
        _ => unreachable!("the query is historical"),
    }
}

#[boxed]
async fn read_rows(
    reader: &mut Session,
    ts: Timestamp,
    query: Box<Query>,
    present: &Catalog,
    needs_rows: bool,
    sink: &mut dyn ResultSink,
) -> Result<HistoricalRows> {
    reader.begin_historical_read(ts).await?;
    let statement = Arc::new(Statement::Query(query));
    let compiled = reader.compile_statement(&statement, &[], None).await?;
    check_no_parameters(compiled.parameter_types().len())?;
    let prepared = Prepared::unnamed(statement, "".into());
    let plan = compiled.planned.query().expect("a query has a plan").clone();
    let past = reader.derived().view.catalog.clone();
    for column in &plan.columns {
        let kind = column.ty.kind.element().unwrap_or(column.ty.kind);
        if !is_type_unchanged(kind.oid(), &past, present) {
            let message = format!("the type of column \"{}\" has been dropped or changed since", column.name);
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).hint("Cast the column to text."));
        }
    }
    let mut rows = RowBuffer::new(plan.columns.iter().map(|column| column.ty.kind).collect());
    let open = FetchOptions { open_only: true, ..FetchOptions::PLAIN };
    let (_, state) = reader.run_query(&compiled, &prepared, Arc::new([]), open, sink).await?;
    let PortalState::Running(mut running) = state else { unreachable!("the query was only opened") };
    while needs_rows && let Some(batch) = reader.next_checked_batch(&mut running).await? {
        let txn = reader.txn.as_deref_mut().expect("a read does not end the transaction");
        rows.push(
            batch.compact(),
            &txn.context(&reader.node, &mut running.eval, &running.memory, &reader.cancel),
        )?;
    }
    reader.flush_notices(sink);
    let columns = plan.columns.iter().map(|column| OutputColumn { source: (0, 0), ..column.clone() });
    Ok(HistoricalRows { columns: columns.collect(), rows: Arc::new(rows) })
}

#[boxed]
async fn write_rows(
    session: &mut Session,
    work: StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    // Without a key, the plan stays out of the cache, where it would outlive the buffer.
    let compiled = session.compile_statement(&work.statement, &[], None).await?;
    check_no_parameters(compiled.parameter_types().len())?;
    if matches!(compiled.planned, PlannedStatement::Utility(_)) {
        return run_ddl_with_rebind(session, &compiled, &work, sink).await;
    }
    let prepared = Prepared::unnamed(work.statement, work.text);
    let (tag, _) = session.run_query(&compiled, &prepared, Arc::new([]), FetchOptions::PLAIN, sink).await?;
    Ok(tag.unwrap_or_default())
}

fn check_no_parameters(count: usize) -> Result<()> {
    match count {
        0 => Ok(()),
        _ => Err(SqlError::unsupported("AS OF SYSTEM TIME with parameters in INSERT or CREATE TABLE AS")),
    }
}

/// Returns whether values that were read with a type of the catalog `past` are valid in `present`.
fn is_type_unchanged(oid: Oid, past: &Catalog, present: &Catalog) -> bool {
    let Some(old) = past.get(oid) else { return true };
    let is_same = match (old, present.get(oid)) {
        // An enum can only gain labels.
        (Descriptor::Type(old), Some(Descriptor::Type(new))) => {
            old.labels().is_some() || old.form == new.form
        }
        (Descriptor::Relation(old), Some(Descriptor::Relation(new))) => old.row_fields() == new.row_fields(),
        (Descriptor::Type(_) | Descriptor::Relation(_), _) => false,
        // A built-in type can have the OID of an initial database or schema.
        _ => true,
    };
    is_same && old.components().into_iter().all(|component| is_type_unchanged(component, past, present))
}

/// Returns the query with which an INSERT scans the buffer, and gives `columns` distinct names.
/// It repeats the constants of the `original` select list, which take their types from the target.
fn insert_source(original: &Query, columns: &mut [OutputColumn]) -> Result<Query> {
    (0..).zip(columns.iter_mut()).for_each(|(n, column)| column.name = format!("c{n}"));
    let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    let (mut query, _) = parse_query(&format!("SELECT {} FROM \"{TABLE_NAME}\"", names.join(", ")))?;
    if let (QueryBody::Select(from), QueryBody::Select(to)) = (&original.body, &mut query.body) {
        // Only the positions before the first and after the last `*` are known.
        copy_constants(from.items.iter().zip(&mut to.items));
        copy_constants(from.items.iter().rev().zip(to.items.iter_mut().rev()));
    }
    Ok(query)
}

fn copy_constants<'a>(pairs: impl Iterator<Item = (&'a SelectItem, &'a mut SelectItem)>) {
    for (from, to) in pairs {
        let SelectItem::Expr { expr, .. } = from else { return };
        match expr.kind {
            ExprKind::Wildcard(_) | ExprKind::Fields(_) => return,
            ExprKind::Literal(_) => *to = from.clone(),
            _ => {}
        }
    }
}

impl Session {
    /// Returns the planner's view of the [`HistoricalRows`] that the top-level statement reads.
    pub(crate) fn historical_variables(&self) -> Option<Arc<Variables>> {
        let source = self.historical_rows.as_ref().filter(|_| !self.routines.is_nested())?;
        let table = TransitionTableRef {
            name: TABLE_NAME.into(),
            number: TABLE_NUMBER,
            schema: source.columns.clone(),
        };
        Some(Arc::new(Variables { tables: vec![table], ..Variables::default() }))
    }

    /// Returns the state with which to open the plan of a top-level statement.
    pub(crate) fn exec_state(&self) -> ExecState {
        match &self.historical_rows {
            Some(source) => ExecState::default().with_rows(TABLE_NUMBER, source.rows.clone()),
            None => ExecState::default(),
        }
    }

    /// Returns an unregistered session with this one's identity, settings and cancel token, in a
    /// transaction of its own that has the same `now()`.
    fn auxiliary(&self) -> Session {
        let (login, database, settings) = (self.login.clone(), self.database.clone(), self.settings.clone());
        let mut session = Session::assemble(
            &self.node,
            self.id,
            login,
            database,
            settings,
            self.cancel.clone(),
            Arc::default(),
        );
        session.temp_space = self.temp_space.clone();
        session.ensure_transaction();
        if let Some((own, other)) = session.txn.as_deref_mut().zip(self.txn.as_deref()) {
            own.start = other.start;
        }
        session
    }
}
