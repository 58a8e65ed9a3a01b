//! Runs the golden scripts of plans and planning errors in `scripts/plan`.
//!
//! Each line that begins with `>` is a statement. CREATE TABLE and CREATE INDEX change the script's
//! catalog. Any other statement is planned and printed in EXPLAIN format, with its parameter and
//! column types. `DISABLE rules` sets the optimizer rules that are off for the following
//! statements.

use std::error::Error;
use std::fmt::Write as _;

use cairn_sql_catalog::settings::OptimizerRules;
use cairn_sql_parser::parse::parse;
use cairn_sql_planner::optimize::explain;
use cairn_sql_planner::plan::{PlanSettings, PlannedStatement, plan};

use crate::support::TestCatalog;

#[test]
fn scripts() {
    cairn_sql_system::install();
    let mut failed = Vec::new();
    let mut paths: Vec<_> = std::fs::read_dir("tests/scripts/plan")
        .expect("script directory exists")
        .map(|entry| entry.expect("a directory can be read").path())
        .collect();
    paths.sort();
    for path in paths {
        let run = std::panic::catch_unwind(|| goldenscript::run(&mut Runner::default(), &path));
        if !matches!(run, Ok(Ok(()))) {
            failed.push(path);
        }
    }
    assert!(failed.is_empty(), "scripts that differ: {failed:?}");
}

#[derive(Default)]
struct Runner {
    catalog: TestCatalog,
    settings: PlanSettings,
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let sql = command.name.as_str();
        let mut out = String::new();
        if let Some(rules) = sql.strip_prefix("DISABLE") {
            self.settings.disabled_rules = OptimizerRules::parse(rules).ok_or("unknown rule")?;
            return Ok(out);
        }
        match self.statement(sql, &mut out) {
            Ok(()) => {}
            Err(error) => {
                let fields = error.fields();
                let position = fields.position.map_or(String::new(), |p| {
                    format!(" at {}", &sql[p..].split(' ').next().unwrap_or_default())
                });
                writeln!(out, "ERROR {}{position}: {}", fields.state.as_str(), fields.message)?;
                if let Some(detail) = &fields.detail {
                    writeln!(out, "DETAIL: {detail}")?;
                }
                if let Some(hint) = &fields.hint {
                    writeln!(out, "HINT: {hint}")?;
                }
            }
        }
        Ok(out)
    }
}

impl Runner {
    fn statement(&mut self, sql: &str, out: &mut String) -> cairn_sql::Result<()> {
        for parsed in parse(sql)? {
            match plan(&parsed.statement, &self.catalog, &[], &self.settings)? {
                PlannedStatement::Query(query) => {
                    if !query.parameter_types.is_empty() {
                        let types: Vec<String> =
                            query.parameter_types.iter().map(ToString::to_string).collect();
                        let _ = writeln!(out, "parameters: {}", types.join(", "));
                    }
                    let columns: Vec<String> =
                        query.columns.iter().map(|c| format!("{} {}", c.name, c.ty)).collect();
                    if query.returns_rows {
                        let _ = writeln!(out, "columns: {}", columns.join(", "));
                    }
                    if let Some(direct) = query.fast_path {
                        let _ = writeln!(out, "direct: {direct:?}");
                    }
                    for line in explain(&query.root, false, false, &|_| String::new()) {
                        let _ = writeln!(out, "{line}");
                    }
                }
                PlannedStatement::Utility(utility) => match self.catalog.apply(&utility) {
                    Some(done) => {
                        let _ = writeln!(out, "{done}");
                    }
                    None => {
                        let _ = writeln!(out, "{utility:?}");
                    }
                },
            }
        }
        Ok(())
    }
}
