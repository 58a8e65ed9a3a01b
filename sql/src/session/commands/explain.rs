//! Formats EXPLAIN output, adding run-time measurements for EXPLAIN ANALYZE.

use cairn_sql_exec::NodeStats;
use cairn_sql_parser::ast::ExplainFormat;
use cairn_sql_planner::optimize::{self, Measurements};
use cairn_sql_planner::plan::{ExplainOptions, QueryPlan};

/// Formats a plan as text lines. `meters` is indexed in the order in which [`optimize::explain`]
/// visits the operators.
pub fn explain(plan: &QueryPlan, options: ExplainOptions, meters: Option<&[NodeStats]>) -> Vec<String> {
    optimize::explain(&plan.root, options.costs, options.verbose, &|number| match meters {
        None => String::new(),
        Some(meters) => format_meter(meters.get(number).copied(), options.timing),
    })
}

/// Formats a plan as a structured document. `millis` is the total execution time.
pub fn explain_document(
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
    if timing {
        let (first, all) = (millis(m.first_nanos), millis(m.nanos));
        format!(" (actual time={first:.3}..{all:.3} rows={rows} loops={})", m.loops)
    } else {
        format!(" (actual rows={rows} loops={})", m.loops)
    }
}
