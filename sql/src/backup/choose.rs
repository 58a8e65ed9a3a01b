//! Chooses the backup that RESTORE starts from, and the timestamp that it restores to.

use std::time::Duration;

use cairn_kv::Timestamp;

use super::{Archive, BackupManifest, Repository, format_time};
use crate::{Result, SqlError, SqlState};

/// An archive that ends less than this before now may still be growing.
const LIVE_ARCHIVE_MICROS: u64 = 5_000_000;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_POLLS: u32 = 10;

/// Returns a backup that covers `database`, or the cluster, and the latest timestamp at or before
/// `as_of` that can be restored from it. Times are microseconds since the Unix epoch.
///
/// Fails with 42704 if there is no such backup, and with 22023 if the archive ends before `as_of`.
/// If no archive continues the backup, returns the backup's own timestamp instead of 22023.
pub(super) async fn choose_restore_point(
    repository: &Repository,
    database: Option<&str>,
    as_of: Option<u64>,
    now: u64,
) -> Result<(BackupManifest, Timestamp)> {
    let mut polls = 0;
    loop {
        let archive = repository.archive().await?;
        let Some((backup, ts)) =
            latest_point(repository, &archive, database, as_of.unwrap_or(u64::MAX)).await?
        else {
            let subject =
                database.map_or("the whole cluster".to_owned(), |name| format!("database \"{name}\""));
            let when = if as_of.is_some() { " at or before that time" } else { "" };
            let message = format!("\"{}\" has no backup of {subject}{when}", repository.location());
            return Err(
                SqlError::new(SqlState::UNDEFINED_OBJECT, message).hint("SHOW BACKUPS lists the backups.")
            );
        };
        let Some(wanted) = as_of.filter(|wanted| ts.micros() < *wanted) else { return Ok((backup, ts)) };
        let is_catching_up =
            |end: Timestamp| end.micros() < wanted && end.micros() + LIVE_ARCHIVE_MICROS > now;
        if polls < MAX_POLLS && archive.end_of(backup.database.as_deref()).is_some_and(is_catching_up) {
            polls += 1;
            repository.runtime.sleep(POLL_INTERVAL).await;
        } else if ts.0 == backup.timestamp {
            return Ok((backup, ts));
        } else {
            let message = format!(
                "the archive in \"{}\" does not include {}",
                repository.location(),
                format_time(wanted)
            );
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message).hint(format!(
                "The closest earlier time that can be restored is {}.",
                format_time(ts.micros())
            )));
        }
    }
}

async fn latest_point(
    repository: &Repository,
    archive: &Archive,
    database: Option<&str>,
    micros: u64,
) -> Result<Option<(BackupManifest, Timestamp)>> {
    let covers = |backup: &BackupManifest| {
        database.map_or(backup.database.is_none(), |name| backup.databases.iter().any(|other| other == name))
    };
    let mut points = Vec::new();
    // The archive of the cluster also has the databases that were created after its backup.
    for scope in [None].into_iter().chain(database.map(Some)) {
        let has_scope = |backup: &BackupManifest| backup.database.as_deref() == scope;
        if archive.end_of(scope).is_some()
            && let Some(backup) = repository.find_backup(micros, &has_scope).await?
            && let Some(end) = archive.restorable_until(&backup)
        {
            let ts = if end.micros() < micros { end } else { Timestamp::from_micros(micros) };
            points.push((ts.max(Timestamp(backup.timestamp)), backup));
        }
    }
    points.extend(
        repository.find_backup(micros, &covers).await?.map(|backup| (Timestamp(backup.timestamp), backup)),
    );
    Ok(points.into_iter().max_by_key(|(ts, backup)| (*ts, backup.timestamp)).map(|(ts, backup)| (backup, ts)))
}
