//! The scheduler of `pg_cron`, which creates one job for each run that is due.
//!
//! It reads the rows of `cron.job_timer` without SQL and without locks, so no session can make it
//! wait or run code. The job decides whether the run starts. See `docs/design/extensions.md`.

mod run;
mod sink;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::row::RowLayout;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid};

use super::{create, env, now, store};
use crate::proto::{CronPayload, JobKind, JobRecord, JobSpec};
use crate::session::SqlNode;
use crate::{Result, SqlState};

pub(super) use run::CronJob;

/// Maximum number of runs at once for one role. The limit is per role so that slow commands cannot
/// delay those of other roles.
const MAX_RUNS_PER_ROLE: usize = 32;

/// The longest wait for the shard of one database's timers. Other jobs wait meanwhile.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

#[boxed]
pub(super) async fn create_due_jobs(node: &Arc<SqlNode>, unfinished: &[JobRecord]) -> Result<()> {
    let catalog = node.catalog();
    let mut running: Vec<JobSpec> = unfinished
        .iter()
        .filter(|job| job.spec.kind() == JobKind::Cron)
        .map(|job| job.spec.clone())
        .collect();
    let extensions: Vec<Oid> = catalog.extensions().map(|extension| extension.id).collect();
    for extension in extensions {
        let Some(table) = catalog.cron_table(extension, "job") else { continue };
        let Some(database) = catalog.database_by_id(catalog.database_of(table)) else { continue };
        if table.is_cron_paused() || !database.allows_connections {
            continue;
        }
        let mut runs = next_runs(node, extension).await.unwrap_or_default();
        runs.retain(|run| run.due <= now(node) as i64 - EPOCH_UNIX_MICROS);
        runs.sort_by_key(|run| run.due);
        for run in runs {
            let user = catalog.roles.get(run.role).map_or("", |role| role.name.as_str());
            let resource = Bytes::from(format!("cron {extension} {}", run.job));
            if running.iter().any(|spec| spec.resource == resource)
                || running.iter().filter(|spec| spec.user == user).count() >= MAX_RUNS_PER_ROLE
            {
                continue;
            }
            let spec = JobSpec {
                description: format!(
                    "run cron job {} of database {}",
                    run.job,
                    quote_identifier(&database.name)
                ),
                resource,
                is_exclusive: true,
                ..JobSpec::new(node, JobKind::Cron, user, &run)
            };
            match create(node, &spec).await {
                Err(error) if error.state() != SqlState::OBJECT_IN_USE => return Err(error),
                _ => running.push(spec),
            }
        }
    }
    Ok(())
}

/// Returns the next run of each job, or `None` if the timers cannot be read. That of an inactive job
/// is due at infinity.
#[boxed]
async fn next_runs(node: &SqlNode, extension: Oid) -> Option<Vec<CronPayload>> {
    let Some(table) = node.catalog().cron_table(extension, "job_timer").cloned() else {
        return Some(Vec::new());
    };
    let runs = tokio::select! {
        biased;
        runs = read_timers(node, extension, &table) => runs,
        () = env(node).runtime.sleep(READ_TIMEOUT) => return None,
    };
    runs.inspect_err(|error| tracing::debug!(%error, "could not read the timers of pg_cron; will retry")).ok()
}

#[boxed]
async fn read_timers(node: &SqlNode, extension: Oid, table: &TableDesc) -> Result<Vec<CronPayload>> {
    let (mut txn, storage) = (store::begin(node).await?, table.row_storage());
    let (mut entries, mut rest) = (Vec::new(), Some(storage.scan_entries()));
    while let Some(scan) = rest {
        let mut on_entry = |key: &[u8], value: &[u8]| {
            entries.push((key[PREFIX_LEN..].to_vec(), value.to_vec()));
            true
        };
        let next = txn.scan(&scan, &mut on_entry).await?;
        rest = storage.continue_scan(scan, next);
    }
    let (layout, mut runs) = (RowLayout::new(table), Vec::new());
    for (key, value) in entries {
        let mut row = Vec::new();
        layout.decode(&key, &value, &mut row)?;
        if let [Datum::Int8(job), role, due, ..] = &row[..] {
            let due = if let Datum::Timestamp(due) = due { *due } else { i64::MAX };
            runs.push(CronPayload { extension, job: *job, role: role.as_i64().unwrap_or(0) as Oid, due });
        }
    }
    Ok(runs)
}
