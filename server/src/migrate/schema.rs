//! Reads the source's definitions with `pg_dump`, and detects later changes to them.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::distribution::{DISTRIBUTION_COLUMN, REFERENCE_TABLE, SCHEMA_BUCKET};
use cairn_sql_expr::func::quote_literal;
use cairn_sql_parser::parse::lex;
use ring::digest::{SHA256, digest};

use super::Migration;
use crate::error::{Error, Result, describe_io_error};

/// The statements that create one object on the target.
pub struct Definition {
    /// Names the object in reports and in `--skip`, for example `TABLE public.orders`.
    pub label: String,
    pub sql: String,
    /// The role that it configures. It is not applied if the target already has that role.
    pub role: Option<String>,
}

impl Definition {
    pub fn new(label: String, sql: String) -> Definition {
        Definition { label, sql, role: None }
    }

    fn fingerprint(&self) -> [String; 2] {
        [self.label.clone(), STANDARD.encode(digest(&SHA256, self.sql.as_bytes()))]
    }
}

impl Migration<'_> {
    /// Returns the source's roles, schema and database properties, in the order of creation.
    #[boxed]
    pub(super) async fn definitions(&self) -> Result<Vec<Definition>> {
        let mut all = self.role_definitions().await?;
        all.extend(split_dump(&self.dump().await?)?);
        all.extend(self.database_definitions().await?);
        if self.omits_distribution() {
            all.retain(|found| !matches!(&*found.label, "EXTENSION citus" | "COMMENT EXTENSION citus"));
            all.retain(|found| !found.sql.starts_with("SECURITY LABEL FOR cairn ON SCHEMA "));
            for table in all.iter_mut().filter(|found| found.label.starts_with("TABLE ")) {
                if let Some(sql) = without_distribution(&table.sql) {
                    table.sql = sql;
                }
            }
        }
        Ok(all)
    }

    /// Returns whether distributed schemas, distributed tables and reference tables become ordinary
    /// ones. Their declarations affect no result, and PostgreSQL rejects them.
    pub(super) fn omits_distribution(&self) -> bool {
        self.source.is_cairn && !self.target.is_cairn
    }

    /// Records the definitions with which [`Migration::check_unchanged`] compares.
    pub(super) async fn record_definitions(&self, definitions: &[Definition]) -> Result<()> {
        self.target.execute("DELETE FROM cairn_migration.definitions").await?;
        for chunk in definitions.chunks(500) {
            let row = |[label, hash]: [String; 2]| format!("({}, '{hash}')", quote_literal(&label));
            let rows: Vec<String> = chunk.iter().map(Definition::fingerprint).map(row).collect();
            self.target
                .execute(&format!("INSERT INTO cairn_migration.definitions VALUES {}", rows.join(", ")))
                .await?;
        }
        Ok(())
    }

    /// Fails, naming the objects, if the source's definitions have changed.
    pub(super) async fn check_unchanged(&self) -> Result<()> {
        let recorded = self.target.rows::<2>("SELECT label, hash FROM cairn_migration.definitions").await?;
        let recorded: BTreeSet<[String; 2]> = recorded.into_iter().collect();
        let current: BTreeSet<_> = self.definitions().await?.iter().map(Definition::fingerprint).collect();
        let changed: BTreeSet<&str> =
            recorded.symmetric_difference(&current).map(|[label, _]| label.as_str()).collect();
        if changed.is_empty() {
            return Ok(());
        }
        Err(Error::new(format!(
            "definitions changed on the source: {}. Undo the changes, or make them on the target too and run \
             `cairn migrate start --accept-changes`",
            Vec::from_iter(changed).join(", ")
        )))
    }

    async fn dump(&self) -> Result<String> {
        let program = &self.options.pg_dump;
        let mut command = Command::new(program);
        // `-B` omits large objects; its long form differs between versions.
        command.args(["--schema-only", "-B", "--no-publications", "--no-subscriptions", "--no-tablespaces"]);
        command.args(["--encoding=UTF8", "--no-password", "--lock-wait-timeout=10000"]).stdin(Stdio::null());
        command.arg("--exclude-schema=cairn_migration");
        self.options.source.pass_to(&mut command);
        let output =
            tokio::task::spawn_blocking(move || command.output()).await.expect("the task does not panic");
        let output = output.map_err(|error| {
            Error::new(format!(
                "cannot run {}: {}; see --pg-dump",
                program.display(),
                describe_io_error(&error)
            ))
        })?;
        if !output.status.success() {
            return Err(Error::new(format!(
                "pg_dump failed: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )));
        }
        String::from_utf8(output.stdout).map_err(|_| Error::new("the output of pg_dump is not UTF-8"))
    }
}

/// Splits a plain dump at the comment before each object. The settings at its start are omitted.
fn split_dump(dump: &str) -> Result<Vec<Definition>> {
    const HEADER: &str = "\n-- Name: ";
    let invalid = || Error::new("cannot parse the output of pg_dump");
    let Some(start) = dump.find(HEADER) else { return Ok(Vec::new()) };
    if !dump[..start].contains("standard_conforming_strings = on") {
        return Err(Error::new("the source must have standard_conforming_strings = on"));
    }
    let end = dump.rfind("\n-- PostgreSQL database dump complete").ok_or_else(invalid)?;
    let body = dump.get(start..end).ok_or_else(invalid)?;
    let (mut all, mut previous_end) = (Vec::<Definition>::new(), 0);
    // Search only between tokens, because a string or a function body can imitate a header.
    for token in lex::tokens(body).ok_or_else(invalid)? {
        let mut from = previous_end;
        if let Some((_, header)) = body[previous_end..token.start].rsplit_once(HEADER) {
            all.push(Definition::new(label(header).ok_or_else(invalid)?, String::new()));
            from = token.start;
        }
        all.last_mut().ok_or_else(invalid)?.sql += &body[from..token.end];
        previous_end = token.end;
    }
    Ok(all)
}

/// Returns the dump of a table as it would be if the table were not distributed, or `None` if its
/// CREATE TABLE has no storage parameters.
fn without_distribution(sql: &str) -> Option<String> {
    let tokens = lex::tokens(sql)?;
    let words: Vec<&str> = tokens.iter().map(|token| &sql[token.start..token.end]).collect();
    if words.first() != Some(&"CREATE") {
        // ATTACH PARTITION has the same kind of label, and can end with a WITH too.
        return None;
    }
    // The parameters end the statement, and their list has no nested parentheses.
    let close = words.iter().position(|word| *word == ";")?.checked_sub(1)?;
    let with = words[..close].iter().rposition(|word| *word == "(")?.checked_sub(1)?;
    let ["WITH", "(", list @ .., ")"] = &words[with..=close] else { return None };
    let parameters = list.split(|word| *word == ",");
    let kept = parameters.filter(|parameter| {
        !matches!(parameter.first(), Some(&(DISTRIBUTION_COLUMN | REFERENCE_TABLE | SCHEMA_BUCKET)))
    });
    let kept: Vec<String> = kept.map(|parameter| parameter.concat()).collect();
    let clause = if kept.is_empty() { String::new() } else { format!("\nWITH ({})", kept.join(", ")) };
    Some(format!("{}{clause}{}", sql[..tokens[with].start].trim_end(), &sql[tokens[close].end..]))
}

/// Converts `orders; Type: TABLE; Schema: public; Owner: app` to `TABLE public.orders`.
fn label(header: &str) -> Option<String> {
    let (name, rest) = header.split_once("; Type: ")?;
    let (kind, rest) = rest.split_once("; Schema: ")?;
    Some(match rest.split_once("; Owner: ")?.0 {
        "-" => format!("{kind} {name}"),
        schema => format!("{kind} {schema}.{name}"),
    })
}
