//! Backup to and restore from object storage. `docs/design/backup.md` describes the design.
//!
//! This file checks a request and creates its job, so that most mistakes are reported before a job
//! exists. `export` and `restore` are the jobs, and `repository` and `manifest` the stored format.
//! `archive` has both for continuous backups.

pub(crate) mod archive;
mod choose;
mod entries;
pub(crate) mod export;
mod incremental;
mod manifest;
mod pipeline;
mod repository;
pub(crate) mod restore;
pub(crate) mod snapshot;
mod storage;
mod throttle;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::{Catalog, DescriptorKind};
use cairn_sql_ddl::restore::{Selection, decode_catalog};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid, TextContext, Type, TypeKind, text_of};
use cairn_txn::CancelToken;

use crate::jobs::{self, env, job_env, store};
use crate::proto::{BackupPayload, JobKind, JobRecord, JobSpec, RepositoryAccess, RestorePayload};
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};
use archive::RestorePoint;

pub use crate::proto::BackupManifest;
pub use archive::Archive;
pub(crate) use repository::MISSING_OBJECT;
pub use repository::Repository;
pub use storage::{ObjectStorage, StorageError};

const DROPPED_HINT: &str = "If it has been dropped, restore to an earlier time.";

/// The arguments of BACKUP. It has no `Debug` form, because it contains secrets.
pub struct BackupRequest {
    pub url: String,
    pub passphrase: Option<String>,
    /// `None` for the whole cluster.
    pub database: Option<String>,
    /// Do not reuse the objects of the previous backup.
    pub is_full: bool,
    /// Keep archiving all commits.
    pub is_continuous: bool,
    /// Afterwards, delete the backups that a restore to this period does not need.
    pub retention_micros: Option<u64>,
}

/// The number of values that a sequence skips when commits may have been lost. Applications may
/// have kept the values that those commits used.
pub const DEFAULT_SEQUENCE_GAP: u64 = 1_000_000;

/// The arguments of RESTORE.
pub struct RestoreRequest {
    pub url: String,
    pub passphrase: Option<String>,
    /// The database in the backup, or `None` for the whole cluster.
    pub database: Option<String>,
    /// Restore only this table of `database`.
    pub table: Option<RestoredTable>,
    /// The time to restore to, in microseconds since the Unix epoch. Without an archive, the newest
    /// backup at or before it is used.
    pub as_of: Option<u64>,
    pub new_name: Option<String>,
    /// The number of values that each sequence skips. By default [`DEFAULT_SEQUENCE_GAP`], or none
    /// for a copy under a new name.
    pub sequence_gap: Option<u64>,
}

/// The table that RESTORE TABLE names.
pub struct RestoredTable {
    /// The schemas of the backup to search, in order.
    pub schemas: Vec<String>,
    pub name: String,
    /// The database of this cluster to create it in.
    pub into_database: String,
}

/// Starts a backup job and returns its id. The caller has checked the privileges of `user`.
pub fn start_backup<'a>(
    node: &'a Arc<SqlNode>,
    user: &'a str,
    request: BackupRequest,
) -> BoxFuture<'a, Result<u64>> {
    Box::pin(async move { jobs::create(node, &prepare_backup(node, user, request).await?).await })
}

/// Starts a restore job and returns its id. The caller has checked the privileges of `user`.
pub fn start_restore<'a>(
    node: &'a Arc<SqlNode>,
    user: &'a str,
    request: RestoreRequest,
) -> BoxFuture<'a, Result<u64>> {
    Box::pin(async move { jobs::create(node, &prepare_restore(node, user, request).await?).await })
}

/// Opens or creates the repository, and returns the job for a backup into it.
pub(crate) async fn prepare_backup(node: &SqlNode, user: &str, request: BackupRequest) -> Result<JobSpec> {
    let BackupRequest { url, passphrase, database, is_full, is_continuous, retention_micros } = request;
    if passphrase.as_deref() == Some("") {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "the passphrase must not be empty"));
    }
    node.refresh_catalog(&CancelToken::default()).await?;
    if let Some(name) = &database {
        node.catalog().database_named(name).ok_or_else(|| undefined_database(name))?;
    }
    let cluster = node.db().store().identity().cluster;
    let repository = repository_at(node, &url)?.open_or_create(passphrase.as_deref(), cluster).await?;
    let payload = BackupPayload { repository: repository.access(&url), database, is_full, retention_micros };
    let mut spec = backup_spec(node, user, &repository, &payload);
    if is_continuous {
        spec.set_kind(JobKind::ContinuousBackup);
        spec.description += " WITH (continuous)";
        // It excludes only other continuous backups of the same scope.
        let scope = repository.scope_id(payload.database.as_deref());
        spec.resource = [&spec.resource[..], &scope.to_be_bytes()].concat().into();
    }
    Ok(spec)
}

fn backup_spec(node: &SqlNode, user: &str, repository: &Repository, payload: &BackupPayload) -> JobSpec {
    let subject = payload.database.as_ref().map(|name| format!(" DATABASE {}", quote_identifier(name)));
    JobSpec {
        description: format!("BACKUP{} INTO '{}'", subject.unwrap_or_default(), repository.location()),
        resource: repository.header.id.clone(),
        is_exclusive: true,
        pins_history: true,
        ..JobSpec::new(node, JobKind::Backup, user, payload)
    }
}

/// Chooses the backup, checks that the restore is possible, and returns its job.
#[boxed]
pub(crate) async fn prepare_restore(node: &SqlNode, user: &str, request: RestoreRequest) -> Result<JobSpec> {
    let RestoreRequest { url, passphrase, database, table, as_of, new_name, sequence_gap } = request;
    let invalid = |message: &'static str| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    if database.is_none() && (new_name.is_some() || table.is_some()) {
        return invalid("the restore of a whole cluster takes no new name");
    }
    if new_name.as_ref().is_some_and(|name| !(1..=63).contains(&name.len()) || name.contains('\0')) {
        return invalid("the new name must have 1 to 63 bytes");
    }
    let repository = repository_at(node, &url)?.open(passphrase.as_deref()).await?;
    let now = env(node).clock.wall_micros();
    let (manifest, timestamp) =
        choose::choose_restore_point(&repository, database.as_deref(), as_of, now).await?;
    let contents = RestorePoint::read(&repository, &manifest, timestamp).await?.contents;
    node.refresh_catalog(&CancelToken::default()).await?;
    let target = node.catalog();
    let mut source = decode_catalog(&contents.descriptors, &contents.roles, &target)?;
    let mut payload = RestorePayload {
        repository: repository.access(&url),
        manifest,
        timestamp: timestamp.0,
        sequence_gap: sequence_gap.unwrap_or(if new_name.is_some() { 0 } else { DEFAULT_SEQUENCE_GAP }),
        ..RestorePayload::default()
    };
    let mut subject = String::new();
    if let Some(name) = database {
        source.database =
            source.database_named(&name).ok_or_else(|| undefined_database(&name).hint(DROPPED_HINT))?.id;
        subject = format!(" DATABASE {}", quote_identifier(&name));
        (payload.source, payload.name) = (source.database, name);
    }
    if let Some(table) = table {
        let into = &table.into_database;
        payload.database = Some(target.database_named(into).ok_or_else(|| undefined_database(into))?.id);
        subject = format!(" TABLE {}", quote_identifier(&table.name));
        (payload.source, payload.name) = (find_table(&source, &table)?, table.name);
    }
    let mut description = format!("RESTORE{subject} FROM '{}'", repository.location());
    if let Some(name) = new_name {
        description += &format!(" WITH (new_name = '{name}')");
        payload.name = name;
    }
    Selection::new(source, payload.scope())?.check_target(&target)?;
    Ok(JobSpec {
        description,
        resource: repository.header.id,
        ..JobSpec::new(node, JobKind::Restore, user, &payload)
    })
}

/// Finds a table in the current database of a backup's catalog.
fn find_table(source: &Catalog, table: &RestoredTable) -> Result<Oid> {
    let name = &table.name;
    match table.schemas.iter().find_map(|schema| source.find(source.schema_named(schema)?, name)) {
        Some(found) if found.kind == DescriptorKind::Table => Ok(found.id),
        Some(_) => Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, format!("\"{name}\" is not a table"))),
        None => Err(SqlError::new(
            SqlState::UNDEFINED_TABLE,
            format!("table \"{name}\" does not exist in the backup"),
        )
        .hint(DROPPED_HINT)),
    }
}

/// Returns the repository at `url`, not yet opened.
pub(crate) fn repository_at(node: &SqlNode, url: &str) -> Result<Repository> {
    Ok(Repository::new(job_env(node)?.open_storage(url)?, env(node).runtime.clone(), env(node).rng.clone()))
}

async fn open_job_repository(node: &SqlNode, access: &RepositoryAccess) -> Result<Repository> {
    repository_at(node, &access.url)?.reopen(access).await
}

/// Updates this node's metric with the backups that other nodes or earlier processes have taken.
pub(crate) async fn refresh_backup_metric(node: &SqlNode) -> Result<()> {
    let mut txn = store::begin(node).await?;
    set_backup_metric(node, counter::read(&mut txn, counters::LAST_BACKUP).await?);
    Ok(())
}

/// Updates this node's metric of the archive lag from the unfinished jobs.
pub(crate) fn set_archive_metric(node: &SqlNode, jobs: &[JobRecord]) {
    let archives = jobs.iter().filter(|job| job.spec.kind() == JobKind::ContinuousBackup);
    let oldest = archives.map(|job| job.progress.archived_time.max(job.created)).min();
    node.metrics().archived_time.store(oldest.unwrap_or(0), Ordering::Relaxed);
}

/// Returns the age of the newest commit that all continuous backups have archived, or `None` if
/// there are none. This node learns of their progress once a second.
pub fn archive_lag(node: &SqlNode) -> Option<Duration> {
    let archived = node.metrics().archived_time.load(Ordering::Relaxed);
    (archived != 0).then(|| Duration::from_micros(env(node).clock.wall_micros().saturating_sub(archived)))
}

/// Formats microseconds since the Unix epoch as a timestamp in UTC.
pub fn format_time(unix_micros: u64) -> String {
    let time = Datum::Timestamp(unix_micros as i64 - EPOCH_UNIX_MICROS);
    text_of(&time, Type::new(TypeKind::TimestampTz), &TextContext::default()).unwrap_or_default().to_string()
}

fn set_backup_metric(node: &SqlNode, micros: u64) {
    node.metrics().last_backup.inner().fetch_max((micros / 1_000_000) as i64, Ordering::Relaxed);
}

fn undefined_database(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_CATALOG_NAME, format!("database \"{name}\" does not exist"))
}
