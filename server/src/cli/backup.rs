//! The `cairn backup` subcommands. `create` and `restore` start a job through the Admin service and
//! follow it. `list` and `verify` read the repository directly, so they work without a cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_sql::SqlError;
use cairn_sql::backup::{Repository, format_time};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, parse_text};
use clap::{Args, Subcommand};
use tokio::runtime::Handle;
use tonic::Status;

use super::config::parse_duration;
use super::node::HostArgs;
use super::print_stdout;
use crate::cluster::admin::{explain_transport_error, is_retryable};
use crate::cluster::backup::describe;
use crate::env::{SystemRng, TokioRuntime, object_storage};
use crate::error::{Error, Result, describe_io_error};
use crate::proto::admin_client::AdminClient;
use crate::proto::{JobId, StartBackupRequest, StartRestoreRequest};
use crate::transport::{NodeConnector, dial};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the node may be unreachable, as during a restart, before the command stops waiting.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

/// Minimum time between two progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Subcommand)]
pub enum BackupCommand {
    /// Back up the cluster or one database, and show the progress.
    ///
    /// The backup is incremental if the repository has an earlier one of the same scope. The nodes
    /// write it, and continue if this command is interrupted.
    Create {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Back up only this database.
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
        /// Write all data again instead of reusing the previous backup.
        #[arg(long)]
        full: bool,
        /// Keep archiving all commits after the backup, until the job is canceled.
        #[arg(long)]
        continuous: bool,
        /// Afterwards, delete the backups that a restore to this period does not need, such as 30d.
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        retention: Option<Duration>,
        #[command(flatten)]
        host: HostArgs,
    },
    /// List the backups in a repository. Needs no running cluster.
    List(RepositoryArgs),
    /// Read all backups in a repository and check them; exit with 1 if one is damaged. Needs no
    /// running cluster.
    Verify {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Check only the newest backup and the archive after it.
        #[arg(long)]
        latest: bool,
    },
    /// Restore a whole cluster into an empty one, or one database or table, and show the progress.
    Restore {
        #[command(flatten)]
        repository: RepositoryArgs,
        /// Restore only this database, or with --table, a table of it.
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
        /// Restore only this table.
        #[arg(long, value_name = "NAME", requires = "database")]
        table: Option<String>,
        /// Schema of the table.
        #[arg(long, value_name = "NAME", default_value = "public", requires = "table")]
        schema: String,
        /// Restore to this time, in UTC unless it has a time zone. Without a continuous backup, use
        /// the newest backup at or before it.
        #[arg(long, value_name = "TIMESTAMP", value_parser = parse_time)]
        as_of: Option<u64>,
        /// Name for the restored database or table.
        #[arg(long, value_name = "NAME", requires = "database")]
        new_name: Option<String>,
        /// Number of values that each sequence skips, because applications may have seen later
        /// ones. The default is 1000000, or 0 with --new-name.
        #[arg(long, value_name = "N")]
        sequence_gap: Option<u64>,
        #[command(flatten)]
        host: HostArgs,
    },
}

#[derive(Args)]
pub struct RepositoryArgs {
    /// The repository, as a file or s3 URL. Use the variable if it contains credentials.
    #[arg(value_name = "URL", env = "CAIRN_BACKUP_URL", hide_env_values = true)]
    url: String,
    /// File whose first line is the passphrase of an encrypted repository.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
}

impl BackupCommand {
    pub fn certs_dir(&self) -> Option<&Path> {
        match self {
            BackupCommand::Create { host, .. } | BackupCommand::Restore { host, .. } => {
                host.certs_dir.as_deref()
            }
            BackupCommand::List(_) | BackupCommand::Verify { .. } => None,
        }
    }
}

pub async fn run(command: BackupCommand, links: &NodeConnector) -> Result<()> {
    let failed = |status: Status| Error::new(explain_transport_error(links, status).message().to_owned());
    match command {
        BackupCommand::Create {
            repository,
            database,
            full,
            continuous,
            retention,
            host: HostArgs { host, .. },
        } => {
            let retention_micros = retention.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX));
            let (passphrase, url) = (repository.passphrase()?, repository.url);
            let request = StartBackupRequest {
                url,
                passphrase,
                database,
                is_full: full,
                is_continuous: continuous,
                retention_micros,
            };
            let job = AdminClient::new(dial(links, &host).await.map_err(failed)?).start_backup(request).await;
            follow(links, &host, job.map_err(failed)?.into_inner(), "Created").await
        }
        BackupCommand::Restore {
            repository,
            database,
            table,
            schema,
            as_of,
            new_name,
            sequence_gap,
            host: HostArgs { host, .. },
        } => {
            let (passphrase, url) = (repository.passphrase()?, repository.url);
            let request = StartRestoreRequest {
                url,
                passphrase,
                database,
                schema,
                table,
                as_of,
                new_name,
                sequence_gap,
            };
            let job =
                AdminClient::new(dial(links, &host).await.map_err(failed)?).start_restore(request).await;
            follow(links, &host, job.map_err(failed)?.into_inner(), "Restored").await
        }
        BackupCommand::List(repository) => list(&repository.open().await?).await,
        BackupCommand::Verify { repository, latest } => verify(&repository.open().await?, latest).await,
    }
}

/// Prints the progress of a job until it ends.
async fn follow(links: &NodeConnector, host: &str, job: JobId, verb: &str) -> Result<()> {
    print_stdout(&format!("Started job {}.\n", job.id));
    let (mut answered, mut printed) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let poll = async { AdminClient::new(dial(links, host).await?).get_job(job).await };
        let status = match poll.await {
            Ok(status) => status.into_inner(),
            Err(error) if !is_retryable(&error) && std::error::Error::source(&error).is_none() => {
                return Err(Error::new(error.message().to_owned()));
            }
            Err(_) if answered.elapsed() < MAX_OUTAGE => continue,
            Err(error) => {
                return Err(Error::new(format!(
                    "cannot follow job {}, which continues: {}",
                    job.id,
                    error.message()
                )));
            }
        };
        answered = Instant::now();
        let counts = format!("{} rows, {} bytes", status.rows, status.bytes);
        if status.has_succeeded {
            status.warnings.iter().for_each(|warning| print_stdout(&format!("Warning: {warning}\n")));
            print_stdout(&format!("{verb} the backup of {}: {counts}\n", format_time(status.backup_time)));
            return Ok(());
        }
        print_progress(&mut printed, status.fraction, &counts);
    }
}

async fn list(repository: &Repository) -> Result<()> {
    let line = |[time, kind, rows, bytes, new_bytes, until, database]: [&str; 7]| {
        print_stdout(&format!(
            "{time:29}  {kind:11}  {rows:>11}  {bytes:>13}  {new_bytes:>13}  {until:29}  {database}\n"
        ));
    };
    line(["time", "kind", "rows", "bytes", "new bytes", "restorable until", "database"]);
    let archive = repository.archive().await.map_err(sql_error)?;
    for backup in repository.backups().await.map_err(sql_error)? {
        match backup {
            Ok(backup) => {
                let [rows, bytes, new_bytes] =
                    [backup.rows, backup.bytes, backup.new_bytes].map(|n| n.to_string());
                let database = backup.database.as_deref().unwrap_or("(all)");
                let until =
                    archive.restorable_until(&backup).map_or("-".to_owned(), |end| format_time(end.micros()));
                line([
                    &format_time(backup.micros()),
                    backup.kind(),
                    &rows,
                    &bytes,
                    &new_bytes,
                    &until,
                    database,
                ]);
            }
            Err(error) => print_stdout(&format!("Warning: {}\n", error.message())),
        }
    }
    Ok(())
}

async fn verify(repository: &Repository, only_latest: bool) -> Result<()> {
    let mut backups = repository.backups().await.map_err(sql_error)?;
    if backups.is_empty() {
        return Err(Error::new(format!("{} has no backups", repository.location())));
    }
    if only_latest {
        backups.drain(..backups.len() - 1);
    }
    let (count, mut failed, mut printed) = (backups.len(), 0, Instant::now());
    let archive = repository.archive().await.map_err(sql_error)?;
    for (position, backup) in backups.iter().enumerate() {
        let time = backup.as_ref().map_or("unknown time".to_owned(), |backup| format_time(backup.micros()));
        let outcome = match backup {
            Ok(backup) => {
                let next =
                    backups[position + 1..].iter().flatten().find(|next| next.database == backup.database);
                let verified =
                    repository.verify(backup, &mut |done| print_progress(&mut printed, done, &time)).await;
                verified.and(archive.verify(backup, next).await)
            }
            Err(error) => Err(error.clone()),
        };
        failed += usize::from(outcome.is_err());
        print_stdout(&format!("{time}: {}\n", outcome.as_ref().map_or_else(SqlError::message, |()| "ok")));
    }
    if failed > 0 {
        Err(Error::new(format!("{failed} of {count} backups failed verification")))
    } else {
        Ok(())
    }
}

fn print_progress(printed: &mut Instant, fraction: f64, detail: &str) {
    if printed.elapsed() >= PROGRESS_INTERVAL {
        *printed = Instant::now();
        print_stdout(&format!("{:3.0}%  {detail}\n", fraction * 100.0));
    }
}

impl RepositoryArgs {
    fn passphrase(&self) -> Result<Option<String>> {
        let Some(path) = &self.passphrase_file else { return Ok(None) };
        let text = std::fs::read_to_string(path).map_err(|error| {
            Error::new(format!("cannot read {}: {}", path.display(), describe_io_error(&error)))
        })?;
        Ok(Some(text.lines().next().unwrap_or_default().to_owned()))
    }

    async fn open(&self) -> Result<Repository> {
        let storage = object_storage::open(&self.url, Handle::current()).map_err(sql_error)?;
        let passphrase = self.passphrase()?;
        let repository = Repository::new(storage, TokioRuntime::current(), Arc::new(SystemRng));
        repository.open(passphrase.as_deref()).await.map_err(sql_error)
    }
}

fn sql_error(error: SqlError) -> Error {
    Error::new(describe(&error))
}

/// Parses a timestamp into microseconds since the Unix epoch.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    let micros = match parse_text(text, Type::new(TypeKind::TimestampTz), &TextContext::default()) {
        Ok(Datum::Timestamp(micros)) => u64::try_from(micros.saturating_add(EPOCH_UNIX_MICROS)).ok(),
        _ => None,
    };
    micros.ok_or("expected a time such as '2027-01-31 18:00:00+00'")
}
