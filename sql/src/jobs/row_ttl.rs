//! The job that deletes the expired rows of a table.
//!
//! It runs ordinary DELETE statements in a session of the table's owner, so foreign keys, triggers
//! and privileges apply as usual. One scan collects the keys of the expired rows. Short
//! transactions then delete them by key and check the expiry again, because a row may have been
//! updated since. The job needs no checkpoint: a new scan finds only the remaining rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::{Catalog, TableDesc};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid};
use cairn_txn::CancelToken;

use super::owner::{CheckpointTimer, Claim, JobHandler};
use super::{create, env, now, store};
use crate::proto::{JobKind, JobProgress, JobRecord, JobSpec, JobState, RowTtlPayload};
use crate::session::{ClientInfo, CollectingSink, Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Number of rows deleted in one transaction.
const BATCH_ROWS: usize = 100;

/// Maximum number of jobs that run at once for the tables of one role. The limit is per role so
/// that a slow trigger cannot delay the tables of other roles.
const MAX_JOBS_PER_ROLE: usize = 2;

/// The interval at which a running job checks that it should still run.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Settings that override the defaults of the role and the database.
const SETTINGS: [(&str, &str); 8] = [
    ("application_name", "cairn row TTL"),
    ("default_transaction_isolation", "read committed"),
    ("lock_timeout", "1s"),
    ("role", "none"),
    // Keys make a round trip as text.
    ("DateStyle", "ISO"),
    ("extra_float_digits", "1"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
];

/// Decides when each table gets its next job. A new scheduler starts with a job for every table.
#[derive(Default)]
pub(super) struct RowTtlScheduler {
    catalog_version: u64,
    /// The tables with an active TTL, and the wall time at which each got its last job.
    last_jobs: BTreeMap<Oid, u64>,
}

impl RowTtlScheduler {
    pub(super) async fn create_due_jobs(
        &mut self,
        node: &Arc<SqlNode>,
        unfinished: &[JobRecord],
    ) -> Result<()> {
        if node.db().catalog_version() != node.watch() {
            node.refresh_catalog(&CancelToken::default()).await?;
        }
        let catalog = node.catalog();
        if std::mem::replace(&mut self.catalog_version, catalog.version) != catalog.version {
            let active = catalog.tables().filter(|table| job_interval(&catalog, table).is_some());
            self.last_jobs =
                active.map(|table| (table.id, self.last_jobs.get(&table.id).copied().unwrap_or(0))).collect();
        }
        let is_running =
            |job: &&JobRecord| job.spec.kind() == JobKind::RowTtl && job.state() == JobState::Running;
        let mut running: Vec<String> =
            unfinished.iter().filter(is_running).map(|job| job.spec.user.clone()).collect();
        let mut by_age: Vec<(u64, Oid)> =
            self.last_jobs.iter().map(|(table, last)| (*last, *table)).collect();
        by_age.sort_unstable();
        for (last, id) in by_age {
            let Some(table) = catalog.table(id) else { continue };
            let Some(owner) = catalog.roles.get(table.owner) else { continue };
            let is_due = job_interval(&catalog, table)
                .is_some_and(|interval| last == 0 || last + interval <= now(node));
            if !is_due || running.iter().filter(|user| **user == owner.name).count() >= MAX_JOBS_PER_ROLE {
                continue;
            }
            let database = catalog.get(catalog.database_of(table)).map_or("", |database| &database.name);
            let name =
                [database, catalog.schema_name(table.schema), &table.name].map(quote_identifier).join(".");
            let spec = JobSpec {
                description: format!("delete the expired rows of {name}"),
                resource: Bytes::copy_from_slice(&id.to_be_bytes()),
                is_exclusive: true,
                ..JobSpec::new(node, JobKind::RowTtl, &owner.name, &RowTtlPayload { table: id })
            };
            match create(node, &spec).await {
                Ok(_) => running.push(spec.user),
                // The previous job has not finished.
                Err(error) if error.state() == SqlState::OBJECT_IN_USE => {}
                Err(error) => return Err(error),
            }
            self.last_jobs.insert(id, now(node));
        }
        Ok(())
    }
}

/// Returns the microseconds between a table's jobs, or `None` if it gets none.
fn job_interval(catalog: &Catalog, table: &TableDesc) -> Option<u64> {
    let ttl = table.row_ttl().ok()?.filter(|ttl| !ttl.is_paused)?;
    catalog.roles.get(table.owner).filter(|owner| !owner.is_disabled)?;
    catalog.database_by_id(catalog.database_of(table))?.allows_connections.then_some(ttl.job_interval_micros)
}

/// Returns whether a table still has the same TTL and owner in the cached catalog, and gets jobs.
fn is_unchanged(node: &SqlNode, table: &TableDesc) -> bool {
    let catalog = node.catalog();
    catalog.table(table.id).is_some_and(|now| {
        now.options == table.options && now.owner == table.owner && job_interval(&catalog, now).is_some()
    })
}

pub(super) struct RowTtlJob;

impl JobHandler for RowTtlJob {
    fn resume<'a>(&self, claim: &'a Claim, job: &'a JobRecord) -> BoxFuture<'a, Result<()>> {
        resume(claim, job)
    }

    /// Deletions that have committed are final.
    fn clean_up<'a>(&self, _: &'a Claim, _: &'a JobRecord) -> BoxFuture<'a, Result<Vec<Oid>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}

#[boxed]
async fn resume(claim: &Claim, job: &JobRecord) -> Result<()> {
    let node = &claim.node;
    let payload: RowTtlPayload = job.spec.decode_payload(node)?;
    node.refresh_catalog(&claim.stop).await?;
    let (catalog, mut progress, mut warnings) = (node.catalog(), job.progress, Vec::new());
    if let Some(table) = catalog.table(payload.table).filter(|table| job_interval(&catalog, table).is_some())
    {
        let session = open_session(node, claim.session_id(), &catalog, table)?;
        let (cancel, stop) = (session.cancel_token(), claim.stop.clone());
        session.on_terminate(Arc::new(move || stop.cancel()));
        let mut deleter = Box::new(Deleter { claim: claim.clone(), session, table: table.clone(), progress });
        let task = async move {
            let warnings = deleter.run().await;
            deleter.session.close().await;
            warnings.map(|warnings| (deleter.progress, warnings))
        };
        (progress, warnings) = {
            let mut running = std::pin::pin!(claim.run_session(cancel, task));
            loop {
                tokio::select! {
                    biased;
                    outcome = &mut running => break outcome?,
                    () = env(node).runtime.sleep(CHECK_INTERVAL) => {}
                }
                // A trigger can run for any length of time.
                if !is_unchanged(node, table) {
                    claim.stop.cancel();
                }
            }
        };
    }
    let mut txn = store::begin(node).await?;
    claim.succeed(&mut txn, progress, warnings).await?;
    txn.commit().await?;
    Ok(())
}

/// Opens a session of the table's owner, which can be a role without LOGIN.
fn open_session(node: &Arc<SqlNode>, id: u32, catalog: &Catalog, table: &TableDesc) -> Result<Session> {
    let found = catalog.roles.get(table.owner).zip(catalog.database_by_id(catalog.database_of(table)));
    let (owner, database) =
        found.ok_or_else(|| SqlError::new(SqlState::UNDEFINED_OBJECT, "the table has no owner"))?;
    let mut settings: Vec<(String, String)> =
        SETTINGS.map(|(name, value)| (name.into(), value.into())).into();
    // Roles that can create objects must not choose what the names in a trigger function mean.
    settings.push(("search_path".into(), "pg_catalog".into()));
    let client = ClientInfo { user: owner.name.clone(), settings, ..ClientInfo::default() };
    let mut session = Session::with_login(node, id, client, owner.clone(), database.clone())?;
    session.set_unattended();
    Ok(session)
}

struct Deleter {
    claim: Claim,
    session: Session,
    table: Arc<TableDesc>,
    progress: JobProgress,
}

impl Deleter {
    /// Deletes the rows that have expired by now, and returns the job's warnings.
    async fn run(&mut self) -> Result<Vec<String>> {
        let (select, delete) = self.statements()?;
        self.session.parse("delete", &delete, &[]).await?;
        let Some(select) = select else {
            let failure = self.delete(&[Vec::new()]).await?;
            return Ok(Vec::from_iter(
                failure.map(|state| format!("could not delete the expired rows (SQLSTATE {state:?})")),
            ));
        };
        self.query(&format!("DECLARE expired CURSOR WITH HOLD FOR {select}")).await?;
        let (mut timer, mut skipped, mut cause) = (CheckpointTimer::start(&self.claim.node), 0_u64, None);
        while is_unchanged(&self.claim.node, &self.table) {
            self.claim.node.db().store().env().runtime.admit().await;
            let keys = self.query(&format!("FETCH {BATCH_ROWS} FROM expired")).await?;
            if keys.is_empty() {
                break;
            }
            if self.delete(&keys).await?.is_some() {
                // A row that a foreign key or a trigger protects must not keep the others alive.
                for key in keys {
                    if let Some(state) = self.delete(&[key]).await? {
                        (skipped, cause) = (skipped + 1, Some(state));
                    }
                }
            }
            if timer.is_due(&self.claim.node) {
                self.claim.save(&(), self.progress).await?;
            }
        }
        // The message of the error could reveal row values to the readers of SHOW JOBS.
        Ok(Vec::from_iter(
            cause.map(|state| format!("could not delete {skipped} of the expired rows (SQLSTATE {state:?})")),
        ))
    }

    /// Returns the query for the keys of the expired rows, and the DELETE for one key. They name
    /// the table by OID and qualify all operators, so that no other object can take their place.
    ///
    /// SQL cannot look up a row without a primary key. There is then no query, and the DELETE
    /// removes all expired rows.
    fn statements(&self) -> Result<(Option<String>, String)> {
        let (table, ttl) = (&self.table, self.table.row_ttl()?.expect("the table has a TTL"));
        let is_expired = format!(
            "{} OPERATOR(pg_catalog.<=) (pg_catalog.now() OPERATOR(pg_catalog.-) '{}'::pg_catalog.interval)",
            quote_identifier(&ttl.column.name),
            ttl.expire_after.replace('\'', "''"),
        );
        // Inheritance children have their own storage parameters.
        let only = if table.is_partitioned() { "" } else { "ONLY " };
        let rows = format!("FROM {only}{RELATIONS_BY_OID}.\"{}\" WHERE {is_expired}", table.id);
        let (mut outputs, mut delete) = (Vec::new(), format!("DELETE {rows}"));
        let key = table.lookup_index().positions().map(|position| &table.columns[position]);
        for column in key.filter(|column| !column.hidden) {
            let name = quote_identifier(&column.name);
            outputs.push(format!("pg_catalog.concat({name})"));
            delete += &format!(" AND {name} OPERATOR(pg_catalog.=) ${}", outputs.len());
        }
        Ok(((!outputs.is_empty()).then(|| format!("SELECT {} {rows}", outputs.join(", "))), delete))
    }

    async fn query(&mut self, sql: &str) -> Result<Vec<Vec<Datum>>> {
        self.claim.check()?;
        let mut sink = CollectingSink::default();
        self.session.simple_query(sql, &mut sink).await?;
        Ok(sink.rows)
    }

    /// Deletes rows in one transaction. If it fails because of the rows, returns the SQLSTATE.
    async fn delete(&mut self, keys: &[Vec<Datum>]) -> Result<Option<SqlState>> {
        let mut sink = CollectingSink::default();
        let executed = self.execute_deletes(keys, &mut sink).await;
        let is_rolled_back = executed.is_err() || !is_unchanged(&self.claim.node, &self.table);
        let committed = self.session.sync(is_rolled_back, &mut sink).await;
        match executed.and_then(|count| committed.map(|()| count)) {
            Ok(_) if is_rolled_back => Ok(None),
            Ok(count) => {
                self.progress.rows += count;
                Ok(None)
            }
            // A routine's error message could reveal row values to the readers of SHOW JOBS.
            Err(error) if error.fields().context.is_some() => match &error.state().0[..2] {
                b"57" => Err(SqlError::new(error.state(), "a trigger of the table was interrupted")),
                _ => Ok(Some(error.state())),
            },
            // Cancellation and unavailability, or a statement that cannot work for any row.
            Err(error) if matches!(&error.state().0[..2], b"57" | b"42" | b"25") => Err(error),
            Err(error) => Ok(Some(error.state())),
        }
    }

    async fn execute_deletes(&mut self, keys: &[Vec<Datum>], sink: &mut CollectingSink) -> Result<u64> {
        let mut count = 0;
        for key in keys {
            let text = |value: &Datum| match value {
                Datum::Text(text) => Some(Bytes::copy_from_slice(text.as_bytes())),
                _ => None,
            };
            let values: Vec<Option<Bytes>> = key.iter().map(text).collect();
            self.session.bind("", "delete", &[], &values, &[]).await?;
            self.claim.check()?;
            self.session.execute("", 0, sink).await?;
            count += sink.tag.strip_prefix("DELETE ").and_then(|rows| rows.parse().ok()).unwrap_or(0);
        }
        Ok(count)
    }
}
