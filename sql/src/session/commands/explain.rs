//! EXPLAIN. For EXPLAIN ANALYZE, also runs the plan and adds its measurements to the output.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_exec::{ExecState, NodeStats};
use cairn_sql_expr::deparse::deparse;
use cairn_sql_expr::readable::readable;
use cairn_sql_parser::ast::ExplainFormat;
use cairn_sql_parser::parse;
use cairn_sql_planner::optimize::{self, Measurements};
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_planner::plan::{ExplainOptions, PlannedStatement, QueryPlan, Utility};
use cairn_sql_types::{Datum, interrupt};

use super::execute::{execute_arguments, resolve_execute};
use crate::session::prepared::describe::plan_column;
use crate::session::prepared::plan_cache::{Compiled, Executable};
use crate::session::prepared::portal::utility_of;
use crate::session::{ResultSink, Session, StatementToRun};
use crate::{Result, SqlError};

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
        let lines = match differing_cached_plan(session, plan, work).await? {
            Some((cached, params)) => {
                explain_lines(session, &cached.planned, cached.version, options, &params).await?
            }
            None => explain_lines(session, plan, compiled.version, options, &work.params).await?,
        };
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
        return Ok(Some(match options.document {
            Some(format) => {
                vec![interrupt::catch(|| Ok(explain_document(plan, format, options, None, None)))?]
            }
            None => interrupt::catch(|| Ok(explain_text(plan, options, None)))?,
        }));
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
    let mut eval = session.eval_context(params, plan.slots);
    let memory = session.memory();
    let mut operator = executable.root.open(&meters);
    let txn = session.txn.as_deref_mut().expect("just opened");
    txn.txn.begin_statement().await?;
    while session.next_batch(&executable, &mut *operator, &mut eval, &memory).await?.is_some() {}
    session.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
    let millis = (clock.monotonic_nanos() - start) as f64 / 1e6;
    if let Some(format) = options.document {
        let millis = options.summary.then_some(millis);
        return Ok(Some(vec![interrupt::catch(|| {
            Ok(explain_document(plan, format, options, Some(&meters.node_stats()), millis))
        })?]));
    }
    let mut lines = interrupt::catch(|| Ok(explain_text(plan, options, Some(&meters.node_stats()))))?;
    if options.summary {
        lines.push(format!("Execution Time: {millis:.3} ms"));
    }
    Ok(Some(lines))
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

/// Formats a plan as a structured document. `millis` is the total execution time.
fn explain_document(
    plan: &QueryPlan,
    format: ExplainFormat,
    options: ExplainOptions,
    meters: Option<&[NodeStats]>,
    millis: Option<f64>,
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
    let last = millis.map(|millis| ("Execution Time", format!("{millis:.3}"))).into_iter().collect();
    optimize::explain_document(&plan.root, format, options.costs, options.verbose, &measured, last)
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
