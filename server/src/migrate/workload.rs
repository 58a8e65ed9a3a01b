//! Checks the SQL that runs after a cutover: the bodies of routines, and the statements in the
//! source's `pg_stat_statements`. The target analyzes them in the transaction that has created the
//! definitions, and runs none of them.

use cairn_kv::boxed;
use cairn_sql_expr::func::quote_literal;
use cairn_sql_parser::parse::{self, lex, redact};
use cairn_sql_types::SqlState;
use cairn_sql_types::keyword::quote_identifier;

use super::connection::Connection;
use super::{Migration, report};
use crate::error::Result;

/// The label with which `--skip` leaves out all statements.
const ALL_STATEMENTS: &str = "STATEMENTS";

/// Limit on the part of a statement that a report shows.
const MAX_EXCERPT_CHARS: usize = 200;

/// The first tokens of the statements that PREPARE accepts.
const PREPARABLE: [&str; 9] =
    ["select", "insert", "update", "delete", "merge", "with", "values", "table", "("];

/// SQLSTATEs that can result from a parameter in place of a constant, from a materialized view
/// that is still empty, from a privilege that has been revoked since, or from a lock timeout.
const INCONCLUSIVE: [&str; 6] = ["42501", "42P18", "42P08", "42725", "55000", "55P03"];

/// Selects the OID, signature and owner of the user's functions and procedures.
const ROUTINES: &str = "SELECT p.oid, p.oid::regprocedure, pg_get_userbyid(proowner)
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang
    WHERE p.oid >= 16384 AND prokind IN ('f', 'p') AND lanname IN ('sql', 'plpgsql') ORDER BY 1";

/// Selects the roles' default search paths, most specific first. An empty name means all roles.
const SEARCH_PATHS: &str = "SELECT rolname, substr(setting, length('search_path=') + 1)
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) setting
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    AND setting ~ '^search_path=' ORDER BY setrole DESC, setdatabase DESC";

#[derive(Default)]
pub(super) struct Findings {
    pub problems: Vec<String>,
    /// Number of "not checked" lines in the report.
    pub unchecked: usize,
}

/// The rows of [`SEARCH_PATHS`].
struct SearchPaths(Vec<[String; 2]>);

/// Returns whether an argument of `--skip` names a body or statements, and not a definition.
pub(super) fn is_label(label: &str) -> bool {
    label == ALL_STATEMENTS || label.starts_with("BODY ") || label.starts_with("STATEMENT ")
}

impl Migration<'_> {
    /// Prints what cannot be checked, and returns the problems. The target must be in a
    /// transaction.
    #[boxed]
    pub(super) async fn check_workload(&self) -> Result<Findings> {
        let (mut findings, paths) = (Findings::default(), SearchPaths(self.source.rows(SEARCH_PATHS).await?));
        self.target.execute("SAVEPOINT workload").await?;
        self.check_bodies(&paths, &mut findings).await?;
        self.check_statements(&paths, &mut findings).await?;
        self.target.execute("RELEASE workload").await?;
        Ok(findings)
    }

    async fn check_bodies(&self, paths: &SearchPaths, findings: &mut Findings) -> Result<()> {
        let routines = self.target.rows::<3>(ROUTINES).await?;
        for label in &self.options.skip {
            if let Some(wanted) = label.strip_prefix("BODY ")
                && !routines.iter().any(|[_, signature, _]| signature == wanted)
            {
                findings.problems.push(format!("--skip \"{label}\" matches no function body"));
            }
        }
        if !self.target.is_cairn && !routines.is_empty() {
            findings
                .not_checked(&format!("{} function bodies: only a Cairn target checks them", routines.len()));
            return Ok(());
        }
        let mut passed = 0;
        for [oid, signature, owner] in &routines {
            let label = format!("BODY {signature}");
            if self.is_skipped(&label, findings) {
                continue;
            }
            // The callers are unknown, so the search path of any role will do.
            let mut rows = self.check_body(oid, owner, paths.of(owner)).await?;
            for [_, path] in &paths.0 {
                if count_errors(&rows) > 0 {
                    let other = self.check_body(oid, owner, path).await?;
                    if count_errors(&other) < count_errors(&rows) {
                        rows = other;
                    }
                }
            }
            passed += usize::from(rows.is_empty());
            for [level, message, query] in rows {
                let line = describe(&label, &message, &query);
                if level == "error" { findings.problems.push(line) } else { findings.not_checked(&line) }
            }
        }
        report(format!("check: {passed} of {} function bodies passed", routines.len()));
        Ok(())
    }

    /// Returns the level, message and query of each finding.
    async fn check_body(&self, oid: &str, owner: &str, path: &str) -> Result<Vec<[String; 3]>> {
        self.target.execute(&act_as(&self.target, owner, path)).await?;
        let sql = format!("SELECT level, message, query FROM pg_catalog.cairn_check_function('{oid}')");
        let rows = self.target.rows(&sql).await;
        self.target.execute("ROLLBACK TO workload").await?;
        Ok(rows.unwrap_or_else(|error| vec![["unchecked".into(), error.to_string(), String::new()]]))
    }

    async fn check_statements(&self, paths: &SearchPaths, findings: &mut Findings) -> Result<()> {
        let statements = self.recorded_statements(findings).await?;
        for label in &self.options.skip {
            // The source may have evicted the statement since an earlier check reported it.
            if let Some(wanted) = label.strip_prefix("STATEMENT ")
                && !statements.iter().any(|[id, ..]| id == wanted)
            {
                report(format!("warning: --skip \"{label}\" matches no statement to check"));
            }
        }
        let (mut passed, mut utilities) = (0, 0);
        for [id, role, query] in &statements {
            let label = format!("STATEMENT {id}");
            if self.is_skipped(&label, findings) {
                continue;
            }
            let words = words_of(query);
            if id.is_empty() || words.is_empty() {
                findings.not_checked(&describe(&label, "its text is not available", ""));
                continue;
            }
            if !PREPARABLE.contains(&words[0].as_str()) {
                utilities += 1;
                // These include past schema changes, which need not run again.
                if let Err(error) = parse::parse(query)
                    && self.target.is_cairn
                    && error.state() == SqlState::FEATURE_NOT_SUPPORTED
                {
                    report(format!("warning: {}", describe(&label, error.message(), query)));
                }
                continue;
            }
            // PostgreSQL converts string constants during analysis, which runs the constraints of
            // domains. Their functions could use RESET ROLE to gain the privileges of this session.
            if words.iter().any(|word| word.ends_with('\'') || (word.starts_with('$') && word.ends_with('$')))
            {
                findings.not_checked(&describe(&label, "it was recorded with string constants", query));
                continue;
            }
            let path = paths.of(role);
            let Some([state, message]) = prepare(&self.target, role, path, query).await? else {
                passed += 1;
                continue;
            };
            // The recorded text may be invalid anywhere: it lacks its constants, and its tables may
            // have been temporary.
            self.source.execute("BEGIN READ ONLY; SET LOCAL lock_timeout = '1s'; SAVEPOINT workload").await?;
            let on_source = prepare(&self.source, role, path, query).await?;
            self.source.execute("ROLLBACK").await?;
            if let Some([_, reason]) = on_source {
                let reason = format!("the source cannot prepare it either: {reason}");
                findings.not_checked(&describe(&label, &reason, query));
            } else if INCONCLUSIVE.contains(&state.as_str()) {
                findings.not_checked(&describe(&label, &message, query));
            } else if words.iter().any(|word| word.starts_with("pg_") || word.starts_with("cairn_")) {
                // Most of these come from monitoring and from tools, including this command.
                report(format!("warning: {}", describe(&label, &message, query)));
            } else {
                findings.problems.push(describe(&label, &message, query));
            }
        }
        if utilities > 0 {
            findings.not_checked(&format!("{utilities} recorded utility statements, such as SET and CALL"));
        }
        if !statements.is_empty() {
            report(format!("check: {passed} of {} recorded statements passed", statements.len()));
        }
        Ok(())
    }

    /// Returns the ID, role and text of the source's top-level statements, most frequent first.
    async fn recorded_statements(&self, findings: &mut Findings) -> Result<Vec<[String; 3]>> {
        if self.is_skipped(ALL_STATEMENTS, findings) {
            return Ok(Vec::new());
        }
        let schema =
            "SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'pg_stat_statements'";
        let schema = self.source.value(schema).await?;
        let sql = format!(
            "SELECT queryid, pg_get_userbyid(userid), query FROM {schema}.pg_stat_statements WHERE toplevel
             AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) ORDER BY calls DESC, 1"
        );
        let reason = match schema.is_empty() {
            true => "the source database lacks the extension pg_stat_statements".to_owned(),
            false => match self.source.rows::<3>(&sql).await {
                Ok(rows) if rows.is_empty() => "pg_stat_statements is empty".to_owned(),
                Ok(rows) => return Ok(rows),
                Err(error) => error.to_string(),
            },
        };
        findings.not_checked(&format!("the application's statements: {reason}"));
        Ok(Vec::new())
    }

    fn is_skipped(&self, label: &str, findings: &mut Findings) -> bool {
        let is_skipped = self.options.skip.iter().any(|skipped| skipped == label);
        if is_skipped {
            findings.not_checked(&describe(label, "skipped as requested", ""));
        }
        is_skipped
    }
}

impl Findings {
    fn not_checked(&mut self, what: &str) {
        self.unchecked += 1;
        report(format!("not checked: {what}"));
    }
}

impl SearchPaths {
    fn of(&self, role: &str) -> &str {
        let found = self.0.iter().find(|[name, _]| name == role || name.is_empty());
        found.map_or("\"$user\", public", |[_, path]| path.as_str())
    }
}

/// Prepares a statement, and rolls back to the savepoint `workload`. Returns the SQLSTATE and the
/// message if the server rejects it.
async fn prepare(side: &Connection, role: &str, path: &str, query: &str) -> Result<Option<[String; 2]>> {
    let mut outcome = side.client.batch_execute(&act_as(side, role, path)).await;
    if outcome.is_ok() {
        // Any role of the source can choose the text. The extended protocol allows one statement.
        let sql = format!("PREPARE workload AS {query}");
        outcome = side.client.execute(sql.as_str(), &[]).await.map(drop);
    }
    side.execute("ROLLBACK TO workload").await?;
    let Err(error) = outcome else { return side.execute("DEALLOCATE workload").await.map(|()| None) };
    let rejection = error.as_db_error().ok_or_else(|| side.error(&error))?;
    Ok(Some([rejection.code().code().to_owned(), rejection.message().to_owned()]))
}

/// Returns the statements after which a transaction resolves names as a session of `role` does.
fn act_as(side: &Connection, role: &str, path: &str) -> String {
    let mut sql = String::from("SET LOCAL row_security = on;");
    if side.is_superuser {
        sql += &format!(
            "SET LOCAL session_replication_role = origin; SET LOCAL ROLE {};",
            quote_identifier(role)
        );
    }
    format!("{sql} SELECT pg_catalog.set_config('search_path', {}, true)", quote_literal(path))
}

fn count_errors(rows: &[[String; 3]]) -> usize {
    rows.iter().filter(|[level, ..]| level == "error").count()
}

/// Returns the tokens of a statement in lower case, or none after a lexical error.
fn words_of(query: &str) -> Vec<String> {
    let tokens = lex::tokens(query).unwrap_or_default();
    tokens.iter().map(|token| query[token.start..token.end].to_ascii_lowercase()).collect()
}

/// Formats a finding as one line, without passwords or control characters.
fn describe(label: &str, message: &str, query: &str) -> String {
    let mut line = format!("\"{label}\": {message}");
    if !query.is_empty() {
        line += ", in: ";
        let query = redact::statement(query).split_whitespace().collect::<Vec<_>>().join(" ");
        line.extend(query.chars().take(MAX_EXCERPT_CHARS));
    }
    line.replace(char::is_control, " ")
}
