//! EXPLAIN. For EXPLAIN ANALYZE, also runs the plan and adds its measurements to the output.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_exec::{ExecState, NodeStats};
use cairn_sql_expr::deparse::deparse;
use cairn_sql_expr::readable::readable;
use cairn_sql_parser::ast::{ExplainFormat, ExplainOptions, SerializeFormat};
use cairn_sql_parser::parse;
use cairn_sql_planner::optimize::{self, DocumentValue, Fields, Measurements};
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_planner::plan::{PlannedStatement, QueryPlan, Utility};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::memory::thread_balance;
use cairn_sql_types::{Datum, TextContext, interrupt, write_binary, write_text};

use super::execute::{execute_arguments, resolve_execute};
use crate::session::prepared::describe::plan_column;
use crate::session::prepared::plan_cache::{Compiled, Executable};
use crate::session::prepared::portal::utility_of;
use crate::session::{ResultSink, Session, StatementToRun};
use crate::{Result, SqlError};

/// The part of the output that follows the plan, in both forms.
#[derive(Default)]
struct Summary {
    lines: Vec<String>,
    fields: Fields,
}

/// Executes EXPLAIN.
pub(super) async fn explain(
    session: &mut Session,
    mut compiled: Arc<Compiled>,
    options: ExplainOptions,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let lines = loop {
        let Some(Utility::Explain { plan, .. }) = utility_of(&compiled) else {
            unreachable!("the statement is EXPLAIN")
        };
        let summary = summarize_planning(session, &compiled, options, work)?;
        let cached = match options.generic_plan {
            true => None,
            false => differing_cached_plan(session, plan, work).await?,
        };
        let (plan, version, params) = match &cached {
            Some((cached, params)) => (&cached.planned, cached.version, params),
            None => (plan, compiled.version, &work.params),
        };
        let lines = explain_lines(session, plan, version, options, params, summary).await?;
        match lines {
            Some(lines) => break lines,
            None => compiled = super::replan(session, &compiled, work).await?,
        }
    };
    session.apply_effects().await?;
    let context = session.derived().text.clone();
    let columns = [plan_column(options)];
    if work.is_simple {
        sink.row_description(&columns, &[]);
    }
    for line in lines {
        sink.row(&[Datum::text(readable(&line, &context))], &columns, &[]);
    }
    Ok("EXPLAIN".into())
}

/// Reports the settings, and the time and memory of planning, as far as the options ask for them.
fn summarize_planning(
    session: &mut Session,
    compiled: &Compiled,
    options: ExplainOptions,
    work: &StatementToRun,
) -> Result<Summary> {
    let mut summary = Summary::default();
    if options.settings {
        let (listed, fields): (Vec<_>, Fields) = session
            .settings
            .modified_for_planning()
            .map(|(name, value)| {
                (format!("{name} = '{value}'"), (name, DocumentValue::Text(value.to_owned())))
            })
            .unzip();
        summary.lines.extend((!listed.is_empty()).then(|| format!("Settings: {}", listed.join(", "))));
        summary.fields.push(("Settings", DocumentValue::Object(fields)));
    }
    if !options.summary && !options.memory {
        return Ok(summary);
    }
    // The plan may come from a cache, so the statement is planned again for the measurement.
    let variables = work.variables.clone();
    let types: Vec<_> = match &variables {
        Some(variables) => variables.types.clone(),
        None => compiled.parameter_types().iter().copied().map(Some).collect(),
    };
    let (start, balance) = (session.monotonic_nanos(), thread_balance());
    let _planned =
        interrupt::catch(|| session.plan_with_params(&work.statement, &types, &work.params, variables))?;
    let (nanos, bytes) = (session.monotonic_nanos() - start, thread_balance() - balance);
    if options.memory {
        let kilobytes = bytes.max(0).cast_unsigned().div_ceil(1024);
        summary.lines.push("Planning:".into());
        summary.lines.push(format!("  Memory: used={kilobytes}kB  allocated={kilobytes}kB"));
        let fields = ["Memory Used", "Memory Allocated"]
            .map(|key| (key, DocumentValue::Number(kilobytes.to_string())));
        summary.fields.push(("Planning", DocumentValue::Object(fields.into())));
    }
    if options.summary {
        summary.add_time("Planning Time", nanos);
    }
    Ok(summary)
}

/// Returns the plan and the parameters with which the explained statement would run if the client
/// sent it alone. Returns `None` if `planned` reads and joins the tables in the same way. That plan
/// is the more useful one to show, because it has the constants and their estimates.
#[boxed]
async fn differing_cached_plan(
    session: &mut Session,
    planned: &PlannedStatement,
    work: &StatementToRun,
) -> Result<Option<(Arc<Compiled>, Arc<[Datum]>)>> {
    let PlannedStatement::Query(plan) = planned else { return Ok(None) };
    // A cached plan lists all partitions, and prunes them when it runs.
    let is_comparable = work.is_simple
        && !session.batch.is_multi_statement
        && !session.routines.is_nested()
        && !session.derived().view.catalog.is_historical()
        && plan.inheritance_trees.is_empty();
    let Some(sql) = parse::strip_explain(&work.text).filter(|_| is_comparable) else { return Ok(None) };
    let Some((generic, prepared, params)) = session.prepare_fingerprint(sql).await else { return Ok(None) };
    let cached = session.choose_plan(&generic, &prepared, &params)?;
    let differs = cached.planned.query().is_some_and(|cached| !has_same_shape(&cached.root, &plan.root));
    Ok(differs.then_some((cached, params)))
}

/// Returns whether two plans have the same operators and use the same indexes in the same way.
fn has_same_shape(a: &Node, b: &Node) -> bool {
    let access = |node: &Node| match &node.op {
        Op::TableScan { table, access, .. } | Op::LookupJoin { table, access, .. } => {
            Some((table.id, access.index, access.prefix.len(), access.conditions.len(), access.reverse))
        }
        _ => None,
    };
    let (left, right) = (children(a), children(b));
    std::mem::discriminant(&a.op) == std::mem::discriminant(&b.op)
        && access(a) == access(b)
        && left.len() == right.len()
        && left.into_iter().zip(right).all(|(a, b)| has_same_shape(a, b))
}

/// Returns the output lines of EXPLAIN. With ANALYZE, runs the plan first, or returns `None` if a
/// table has changed since it was planned at the catalog `version`.
async fn explain_lines(
    session: &mut Session,
    planned: &PlannedStatement,
    mut version: u64,
    options: ExplainOptions,
    params: &Arc<[Datum]>,
    mut summary: Summary,
) -> Result<Option<Vec<String>>> {
    let executed;
    let (plan, params) = match planned {
        PlannedStatement::Query(plan) => (plan, params.clone()),
        PlannedStatement::Utility(utility) => {
            let Utility::Execute(execute) = &**utility else {
                // PostgreSQL would run the statement.
                if options.analyze
                    && (planned.query().is_some() || matches!(**utility, Utility::CreateTableAsExecute(..)))
                {
                    return Err(SqlError::unsupported("EXPLAIN ANALYZE of a utility statement"));
                }
                return Ok(Some(vec!["Utility statements have no plan structure".into()]));
            };
            let (prepared, compiled) = resolve_execute(session, execute).await?;
            let params = execute_arguments(session, execute, &compiled, &prepared.types).await?;
            executed = session.choose_plan(&compiled, &prepared, &params)?;
            version = executed.version;
            let PlannedStatement::Query(plan) = &executed.planned else {
                unreachable!("only queries are executed")
            };
            (plan, params)
        }
    };
    if plan.as_of.is_some() && plan.changes_rows {
        return Err(SqlError::unsupported("EXPLAIN of a write that reads AS OF SYSTEM TIME"));
    }
    if !options.analyze {
        return format_plan(plan, options, None, summary).map(Some);
    }
    let clock = session.node.db().store().env().clock.clone();
    let start = clock.monotonic_nanos();
    let meters = ExecState::instrumented(count_nodes(&plan.root));
    let executable = Executable::new(plan)?;
    session.ensure_transaction();
    session.route_statement(&executable, &params)?;
    if !session.lock_tables(&executable, version, true).await? {
        return Ok(None);
    }
    session.admit_plan(plan)?;
    let mut eval = session.eval_context(params, plan.slots);
    let memory = session.memory();
    let mut operator = executable.root.open(&meters);
    let txn = session.txn.as_deref_mut().expect("just opened");
    txn.txn.begin_statement().await?;
    let context = session.derived().text.clone();
    let (mut output_bytes, mut output_nanos) = (0, 0);
    while let Some(batch) = session.next_batch(&executable, &mut *operator, &mut eval, &memory).await? {
        if let Some(format) = options.serialize.filter(|_| plan.returns_rows) {
            let before = clock.monotonic_nanos();
            output_bytes += interrupt::catch(|| Ok(serialize(&batch, plan, format, &context)))?;
            output_nanos += clock.monotonic_nanos() - before;
        }
    }
    session.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
    if let Some(format) = options.serialize {
        summary.add_serialization(format, output_bytes, options.timing.then_some(output_nanos));
    }
    if options.summary {
        summary.add_time("Execution Time", clock.monotonic_nanos() - start);
        if !session.node.db().store().is_alone() {
            summary.add_placement(session);
        }
    }
    format_plan(plan, options, Some(&meters.node_stats()), summary).map(Some)
}

/// Converts rows as for the client, and returns the bytes in the bodies of their DataRow messages.
fn serialize(batch: &Batch, plan: &QueryPlan, format: SerializeFormat, context: &TextContext) -> usize {
    let (mut bytes, mut encoded) = (batch.len() * (2 + 4 * plan.columns.len()), Vec::new());
    for row in 0..batch.len() {
        for (value, column) in batch.row(row).iter().zip(&plan.columns).filter(|(value, _)| !value.is_null())
        {
            encoded.clear();
            match format {
                SerializeFormat::Text => write_text(value, column.ty, context, &mut encoded),
                SerializeFormat::Binary => write_binary(value, column.ty, context, &mut encoded),
            }
            bytes += encoded.len();
        }
    }
    bytes
}

impl Summary {
    /// Reports where the statement has run, and at what cost in requests.
    fn add_placement(&mut self, session: &Session) {
        let (node, report) = (session.node.db().store().identity().store, session.shipping_report());
        let role = if session.is_worker() { "leaseholder" } else { "gateway" };
        self.lines.push(format!("Executed On: node {node} ({role})"));
        self.fields.push(("Executed On", DocumentValue::Number(node.to_string())));
        self.fields.push(("Executed As", DocumentValue::Text(role.into())));
        if let Some(reason) = report.not_shipped {
            self.lines.push(format!("Not Shipped: {}", reason.describe()));
            self.fields.push(("Not Shipped", DocumentValue::Text(reason.describe().into())));
        }
        self.lines.push(format!("Remote Requests: {}", report.remote_requests));
        self.fields.push(("Remote Requests", DocumentValue::Number(report.remote_requests.to_string())));
    }

    fn add_time(&mut self, key: &'static str, nanos: u64) {
        let millis = format!("{:.3}", nanos as f64 / 1e6);
        self.lines.push(format!("{key}: {millis} ms"));
        self.fields.push((key, DocumentValue::Number(millis)));
    }

    fn add_serialization(&mut self, format: SerializeFormat, bytes: usize, nanos: Option<u64>) {
        let format = if format == SerializeFormat::Text { "text" } else { "binary" };
        let kilobytes = bytes.div_ceil(1024);
        let millis = nanos.map(|nanos| format!("{:.3}", nanos as f64 / 1e6));
        let time = millis.as_ref().map_or_else(String::new, |millis| format!("time={millis} ms  "));
        self.lines.push(format!("Serialization: {time}output={kilobytes}kB  format={format}"));
        let mut fields: Fields =
            millis.map(|millis| ("Time", DocumentValue::Number(millis))).into_iter().collect();
        fields.push(("Output Volume", DocumentValue::Number(kilobytes.to_string())));
        fields.push(("Format", DocumentValue::Text(format.into())));
        self.fields.push(("Serialization", DocumentValue::Object(fields)));
    }
}

/// Returns the rows of the output.
fn format_plan(
    plan: &QueryPlan,
    options: ExplainOptions,
    meters: Option<&[NodeStats]>,
    summary: Summary,
) -> Result<Vec<String>> {
    interrupt::catch(|| {
        Ok(match options.document {
            Some(format) => vec![explain_document(plan, format, options, meters, summary.fields)],
            None => [explain_text(plan, options, meters), summary.lines].concat(),
        })
    })
}

/// Formats a plan as text lines. `meters` is indexed in the order in which [`optimize::explain`]
/// visits the operators.
fn explain_text(plan: &QueryPlan, options: ExplainOptions, meters: Option<&[NodeStats]>) -> Vec<String> {
    let mut lines = optimize::explain(&plan.root, options.costs, options.verbose, &|number| match meters {
        None => String::new(),
        Some(meters) => format_meter(meters.get(number).copied(), options.timing),
    });
    for (slot, value) in &plan.initial_slots {
        lines.push(format!("InitPlan (returns $outer{slot})"));
        lines.push(format!("  Expression: {}", deparse(value, &|_| String::new())));
    }
    lines
}

/// Formats a plan as a structured document.
fn explain_document(
    plan: &QueryPlan,
    format: ExplainFormat,
    options: ExplainOptions,
    meters: Option<&[NodeStats]>,
    summary: Fields,
) -> String {
    let measured = |number: usize| -> Measurements {
        let Some(meters) = meters else { return Vec::new() };
        let m = meters.get(number).copied().unwrap_or_default();
        let loops = m.loops.max(1) as f64;
        let mut measured = Vec::new();
        if options.timing {
            let millis = |nanos: u64| format!("{:.3}", nanos as f64 / loops / 1e6);
            measured.push(("Actual Startup Time", millis(m.first_nanos)));
            measured.push(("Actual Total Time", millis(m.nanos)));
        }
        measured.push(("Actual Rows", (m.rows as f64 / loops).round().to_string()));
        measured.push(("Actual Loops", m.loops.to_string()));
        measured.extend((m.fragments > 0).then(|| ("Fragments", m.fragments.to_string())));
        measured
    };
    optimize::explain_document(&plan.root, format, options.costs, options.verbose, &measured, summary)
}

fn format_meter(meter: Option<NodeStats>, timing: bool) -> String {
    let Some(m) = meter.filter(|m| m.loops > 0) else { return " (never executed)".into() };
    let loops = m.loops as f64;
    let millis = |nanos: u64| nanos as f64 / loops / 1e6;
    let rows = (m.rows as f64 / loops).round();
    let fragments = if m.fragments > 0 { format!(" fragments={}", m.fragments) } else { String::new() };
    if timing {
        let (first, all) = (millis(m.first_nanos), millis(m.nanos));
        format!(" (actual time={first:.3}..{all:.3} rows={rows} loops={}{fragments})", m.loops)
    } else {
        format!(" (actual rows={rows} loops={}{fragments})", m.loops)
    }
}

fn count_nodes(node: &Node) -> usize {
    1 + children(node).into_iter().map(count_nodes).sum::<usize>()
}
