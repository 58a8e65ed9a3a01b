//! Limits on the history pins of jobs, which stop garbage collection in the whole cluster.
//!
//! Every node checks the limits against its own store. A pin expires by failing its job with 72000,
//! so the job never reads history that has been collected.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::engine::Cf;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_catalog::store::{scan_all, system_key};
use cairn_txn::{CancelToken, TxnError, history_pin};

use super::{now, owner, store};
use crate::backup::format_time;
use crate::proto::{JobError, JobRecord, JobState};
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// A pin below this age is never blamed for the size of the history, even without any retention.
const MIN_BLAMED_AGE_MICROS: u64 = 60_000_000;

/// Returns a warning for each pin, because VACUUM (PURGE_HISTORY) leaves the history after it.
#[boxed]
pub(crate) async fn purge_warnings(node: &SqlNode) -> Result<Vec<SqlError>> {
    let pins = scan_all(&mut store::begin(node).await?, ids::HISTORY_PINS).await?;
    let slots = crate::replication::publisher::slot::list(node).await?;
    let warnings = pins.iter().map(|(job, pin)| {
        let since = format_time(history_pin::decode(pin).micros());
        if let Some(slot) = slots.iter().find(|slot| slot.id == *job) {
            let message = format!("replication slot \"{}\" keeps the history since {since}", slot.name);
            return SqlError::new(SqlState::WARNING, message)
                .hint("Purge again when its consumer has advanced, or after dropping the slot.");
        }
        SqlError::new(SqlState::WARNING, format!("job {job} keeps the history since {since}"))
            .hint("Purge again when the job has advanced, or after CANCEL JOB.")
    });
    Ok(warnings.collect())
}

/// Fails the job with the oldest pin if that exceeds a limit. Newer pins keep nothing more.
pub(super) async fn enforce(node: &Arc<SqlNode>) -> Result<()> {
    node.refresh_catalog(&CancelToken::default()).await?;
    let mut txn = store::begin(node).await?;
    let pins = scan_all(&mut txn, ids::HISTORY_PINS).await?;
    let Some((ts, id)) = pins.iter().map(|(job, pin)| (history_pin::decode(pin), *job)).min() else {
        return Ok(());
    };
    let job: Option<JobRecord> = store::get(&mut txn, ids::JOBS, id).await?;
    let Some(mut job) = job.filter(|job| matches!(job.state(), JobState::Running | JobState::Paused)) else {
        return Ok(());
    };
    let is_stalled = job.state() == JobState::Paused || job.error.is_some();
    let disk_reason = (is_stalled && node.db().is_refusing_writes())
        .then_some("a disk was full, and the job was not making progress");
    let Some(reason) = exceeded_limit(node, disk_reason, now(node).saturating_sub(ts.micros()))? else {
        return Ok(());
    };
    let mut error =
        SqlError::new(SqlState::SNAPSHOT_TOO_OLD, format!("the job's history pin expired: {reason}"));
    error.fields_mut().detail = job.error.take().map(|last| format!("The last error was: {}", last.message));
    job.error = Some(JobError::new(&error));
    job.set_state(JobState::Failing);
    job.assign(node.db().node(), now(node));
    // The transaction fails if the job or its pin has changed since the reads above.
    txn.get_for_update(&system_key(ids::JOBS, id)).await?;
    store::put(&mut txn, ids::JOBS, id, &job).await?;
    txn.commit().await?;
    owner::spawn(node, &job);
    Ok(())
}

/// Returns why a pin of this age must expire, if it must. `disk_reason` is set if the pin
/// may be expired to free disk space.
pub(crate) fn exceeded_limit(
    node: &SqlNode,
    disk_reason: Option<&str>,
    age_micros: u64,
) -> Result<Option<String>> {
    let (db, settings) = (node.db(), Settings::with_cluster_defaults("", &node.catalog().roles));
    let limit = |name| u64::try_from(settings.number(name)).ok();
    if let Some(seconds) = limit("max_history_pin_age").filter(|seconds| age_micros > seconds * 1_000_000) {
        return Ok(Some(format!("it was older than max_history_pin_age ({seconds} s)")));
    }
    // Within the retention period, the history would stay without the pin too.
    if age_micros <= (db.history_retention().as_micros() as u64).max(MIN_BLAMED_AGE_MICROS) {
        return Ok(None);
    }
    if let Some(reason) = disk_reason {
        return Ok(Some(reason.to_owned()));
    }
    let size = db.store().engine().approximate_size(Cf::History, &[], &[]).map_err(TxnError::Storage)? >> 10;
    Ok(limit("max_history_pin_size").filter(|kilobytes| size > *kilobytes).map(|kilobytes| {
        format!(
            "node {} had {size} kB of history, more than max_history_pin_size ({kilobytes} kB)",
            db.node()
        )
    }))
}
