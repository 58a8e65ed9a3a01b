//! Finds what would prevent a migration, without changing either side.
//!
//! There is no list of unsupported features: the target executes each definition in a transaction.

use cairn_kv::boxed;

use super::schema::Definition;
use super::{Migration, large_objects, report, slot, workload};
use crate::error::{Error, Result};

/// Conditions on `pg_class c` under which a table of the source cannot be published.
const TABLE_PROBLEMS: [(&str, &str); 5] = [
    (
        "relreplident <> 'f' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid
         AND indimmediate AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident))",
        "has no replica identity, so publishing it would make UPDATE and DELETE fail. Add a primary key, or \
         set REPLICA IDENTITY FULL",
    ),
    (
        "EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND NOT attisdropped
         AND (relreplident = 'f' AND current_setting('server_version_num')::int >= 180000 AND version() !~ 'Cairn'
              OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND attnum = ANY (indkey)
                         AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident))))",
        "has a generated column in its replica identity. Use a key of ordinary columns",
    ),
    ("relpersistence = 'u'", "is unlogged, so it cannot be published. Run ALTER TABLE ... SET LOGGED"),
    ("NOT pg_has_role(relowner, 'USAGE')", "belongs to another role. Connect as its owner or a superuser"),
    ("row_security_active(c.oid)", "has policies that would hide rows. Connect as a role with BYPASSRLS"),
];

/// Clauses that select a row if the source has the problem.
const SOURCE_PROBLEMS: [(&str, &str); 4] = [
    ("WHERE current_setting('wal_level') <> 'logical'", "the source needs wal_level = logical"),
    (
        "FROM pg_replication_slots HAVING count(*) + 2 > current_setting('max_replication_slots')::int",
        "the source needs 2 free replication slots. Raise max_replication_slots",
    ),
    (
        "FROM pg_database WHERE datname = current_database() AND NOT pg_has_role(datdba, 'USAGE')",
        "the source's user must own the database",
    ),
    (
        "WHERE current_setting('is_superuser') = 'off'
         AND NOT (pg_has_role('pg_signal_backend', 'USAGE') AND pg_has_role('pg_read_all_stats', 'USAGE'))",
        "the source's user needs pg_signal_backend and pg_read_all_stats to end sessions at the cutover",
    ),
];

const SOURCE_WARNINGS: [(&str, &str); 5] = [
    ("FROM pg_publication", "publications are not copied"),
    ("FROM pg_stat_subscription", "subscriptions are not copied, and the cutover does not stop their writes"),
    ("FROM pg_description WHERE classoid = 2613", "comments on large objects are not copied"),
    ("FROM pg_largeobject_metadata WHERE lomacl IS NOT NULL", "privileges on large objects are not copied"),
    // Hosted services grant this privilege in other ways.
    (
        "FROM pg_roles WHERE rolname = current_user AND NOT (rolsuper OR rolreplication)",
        "the source's user lacks the REPLICATION attribute",
    ),
];

impl Migration<'_> {
    /// Reports all problems, and fails if there are any.
    pub async fn check(&self) -> Result<()> {
        self.try_definitions().await?;
        self.target.execute("ROLLBACK").await
    }

    /// Like [`Migration::check`], but leaves the target's transaction open.
    #[boxed]
    pub(super) async fn try_definitions(&self) -> Result<Vec<Definition>> {
        if !self.target.is_superuser {
            return Err(Error::new("the target's user must be a superuser"));
        }
        if let Some(table) = self.target.tables().await?.first() {
            return Err(Error::new(format!("the target database is not empty: it has table {table}")));
        }
        self.check_no_loop().await?;
        let mut problems = self.table_problems().await?;
        for (clauses, problem) in SOURCE_PROBLEMS {
            problems.extend(self.source.exists(clauses).await?.then(|| problem.to_owned()));
        }
        if self.source.exists(&slot(&self.name)).await? {
            problems.push("the source has a migration to another target. Cancel that one first".into());
        }
        if let Err(error) = large_objects::list(&self.source).await {
            problems.push(format!("cannot read the large objects: {error}"));
        }
        problems.extend(self.role_problems().await?);
        problems.extend(self.membership_problems().await?);
        self.report_warnings().await?;
        let definitions = self.definitions().await?;
        for label in &self.options.skip {
            if !workload::is_label(label) && !definitions.iter().any(|definition| definition.label == *label)
            {
                problems.push(format!("--skip \"{label}\" matches no definition"));
            }
        }
        let existing_roles = self.target.column("SELECT rolname FROM pg_roles").await?;
        self.target.execute("BEGIN").await?;
        self.create_state().await?;
        for Definition { label, sql, role } in &definitions {
            if self.options.skip.contains(label) {
                report(format!("skipped \"{label}\" as requested"));
            } else if role.as_ref().is_some_and(|role| existing_roles.contains(role)) {
                report(format!("skipped \"{label}\": the target already has the role"));
            } else {
                self.target.execute("SAVEPOINT definition").await?;
                if let Err(error) = self.target.execute(sql).await {
                    problems.push(format!("\"{label}\": {error}"));
                    self.target.execute("ROLLBACK TO definition").await?;
                }
                self.target.execute("RELEASE definition").await?;
            }
        }
        if problems.is_empty() {
            problems = self.missing_relations().await?;
        }
        if !problems.is_empty() {
            report("not checked: function bodies and statements, until these problems are solved");
        }
        fail_on(&problems)?;
        let findings = self.check_workload().await?;
        fail_on(&findings.problems)?;
        report(match findings.unchecked {
            0 => "check: no problems found".to_owned(),
            count => format!("check: no problems found, but {count} item(s) above were not checked"),
        });
        Ok(definitions)
    }

    pub(super) async fn table_problems(&self) -> Result<Vec<String>> {
        let mut problems = Vec::new();
        for (condition, problem) in TABLE_PROBLEMS {
            let tables = self.source.relations(&format!("relkind = 'r' AND {condition}")).await?;
            problems.extend(tables.iter().map(|table| format!("table {table} {problem}")));
        }
        Ok(problems)
    }

    pub(super) async fn missing_relations(&self) -> Result<Vec<String>> {
        let present = self.target.relations("relkind IN ('r', 'S')").await?;
        let needed = self.source.relations("relkind IN ('r', 'S')").await?.into_iter();
        Ok(needed
            .filter(|name| !present.contains(name))
            .map(|name| format!("the target lacks {name}"))
            .collect())
    }

    async fn report_warnings(&self) -> Result<()> {
        for (clauses, warning) in SOURCE_WARNINGS {
            if self.source.exists(clauses).await? {
                report(format!("warning: {warning}"));
            }
        }
        if self.omits_distribution() && self.source.exists("FROM pg_dist_partition").await? {
            report("warning: distributed and reference tables become ordinary tables");
        }
        if !self.can_read_passwords().await? {
            report("warning: passwords are not copied, because the source's user cannot read pg_authid");
        }
        if !self.source.is_cairn && self.source.value("SHOW max_slot_wal_keep_size").await? == "-1" {
            report("warning: a stalled migration can fill the source's disk. Set max_slot_wal_keep_size");
        }
        let locale =
            "SELECT coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale', datcollate)
            FROM pg_database d WHERE datname = current_database()";
        let (source, target) = (self.source.value(locale).await?, self.target.value(locale).await?);
        if source != target {
            report(format!(
                "warning: text sorts by locale {source} on the source, but by {target} on the target"
            ));
        }
        Ok(())
    }
}

/// Prints the problems, and fails if there are any.
pub fn fail_on(problems: &[String]) -> Result<()> {
    for problem in problems {
        report(format!("problem: {problem}"));
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(Error::new(format!("found {count} problem(s); nothing was changed"))),
    }
}
