//! BACKUP, RESTORE, SHOW BACKUPS, and the statements for jobs and schedules.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::row_ttl::parse_duration;
use cairn_sql_catalog::oids;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_parser::ast::{Backup, JobAction, JobOption, JobStatement, Restore, RestoreTarget};
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Interval, Type, TypeKind};
use cairn_txn::unless_canceled;

use crate::backup::{
    self, Archive, BackupManifest, BackupRequest, MISSING_OBJECT, RestoreRequest, RestoredTable,
};
use crate::jobs::{self, JobRecord, schedule};
use crate::proto::{JobSpec, Schedule};
use crate::session::prepared::describe::text_column;
use crate::session::run::read_only_error;
use crate::session::{ResultSink, Session, Severity, StatementToRun};
use crate::{Result, SqlError, SqlState};

const TEXT: TypeKind = TypeKind::Text;
const NUMBER: TypeKind = TypeKind::Int8;
const TIME: TypeKind = TypeKind::TimestampTz;

/// Returns the result columns of a statement, or `None` if it returns no rows.
pub(crate) fn columns(statement: &JobStatement) -> Option<Vec<OutputColumn>> {
    let columns: &[(&str, TypeKind)] = match statement {
        JobStatement::Backup(_) | JobStatement::Restore(_) => {
            &[("job_id", NUMBER), ("state", TEXT), ("backup_time", TIME), ("rows", NUMBER), ("bytes", NUMBER)]
        }
        JobStatement::ShowBackups { .. } => &[
            ("backup_time", TIME),
            ("database", TEXT),
            ("kind", TEXT),
            ("rows", NUMBER),
            ("bytes", NUMBER),
            ("new_bytes", NUMBER),
            ("restorable_until", TIME),
        ],
        JobStatement::ShowJobs => &[
            ("job_id", NUMBER),
            ("kind", TEXT),
            ("state", TEXT),
            ("description", TEXT),
            ("user_name", TEXT),
            ("node_id", NUMBER),
            ("created", TIME),
            ("finished", TIME),
            ("percent", NUMBER),
            ("rows", NUMBER),
            ("bytes", NUMBER),
            ("error", TEXT),
            ("warnings", TEXT),
            ("archived_until", TIME),
        ],
        JobStatement::ShowSchedules => &[
            ("name", TEXT),
            ("every", TypeKind::Interval),
            ("description", TEXT),
            ("next_run", TIME),
            ("last_job_id", NUMBER),
        ],
        _ => return None,
    };
    Some(
        columns
            .iter()
            .map(|(name, kind)| OutputColumn { ty: Type::new(*kind), ..text_column(name) })
            .collect(),
    )
}

#[boxed]
pub(super) async fn execute(
    session: &mut Session,
    statement: &JobStatement,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let command = command_name(statement);
    check_allowed(session, statement)?;
    let (node, cancel) = (session.node.clone(), session.cancel.clone());
    let user = session.derived().view.acting.current.name.clone();
    let mut rows = Vec::new();
    match statement {
        JobStatement::Backup(backup) => {
            let mut options = Options(backup.options.clone());
            let is_detached = options.take_flag("detached")?;
            let prepared = backup::prepare_backup(&node, &user, backup_request(backup, options)?);
            let spec = unless_canceled(&cancel, prepared).await??;
            rows.push(run_job(session, &spec, is_detached, sink).await?);
        }
        JobStatement::Restore(restore) => {
            let mut options = Options(restore.options.clone());
            let is_detached = options.take_flag("detached")?;
            let prepared = backup::prepare_restore(&node, &user, restore_request(session, restore, options)?);
            let spec = unless_canceled(&cancel, prepared).await??;
            rows.push(run_job(session, &spec, is_detached, sink).await?);
            if !is_detached {
                // Another node may have run the job. The restore has succeeded even if this fails.
                let _ = node.refresh_catalog(&cancel).await;
            }
        }
        JobStatement::ShowBackups { url, options } => {
            let mut options = Options(options.clone());
            let passphrase = options.take_value("passphrase")?;
            options.finish()?;
            let repository = backup::repository_at(&node, &url.0)?;
            let listed = async {
                let repository = repository.open(passphrase.as_deref()).await?;
                let (backups, archive) = (repository.backups().await?, repository.archive().await?);
                let rows =
                    backups.into_iter().map(|backup| backup.map(|backup| backup_row(&backup, &archive)));
                Ok::<Vec<_>, SqlError>(rows.collect())
            };
            let backups = match unless_canceled(&cancel, listed).await? {
                Err(error) if error.state() == MISSING_OBJECT => vec![Err(error)],
                backups => backups?,
            };
            for backup in backups {
                match backup {
                    Ok(row) => rows.push(row),
                    Err(error) => session.send_notice(Severity::Warning, &error, sink),
                }
            }
        }
        JobStatement::ShowJobs => rows.extend(jobs::list(&node).await?.iter().map(job_row)),
        JobStatement::ShowSchedules => rows.extend(schedule::list(&node).await?.iter().map(schedule_row)),
        JobStatement::Control { action, job } => jobs::control(&node, job.cast_unsigned(), *action).await?,
        JobStatement::CreateSchedule { name, every, backup } => {
            let interval_micros = parse_duration("EVERY", every)?;
            let request = backup_request(backup, Options(backup.options.clone()))?;
            if request.is_continuous {
                return Err(SqlError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    "a continuous backup cannot be scheduled",
                )
                .hint("Start it once with BACKUP. It runs until it is canceled."));
            }
            let spec = unless_canceled(&cancel, backup::prepare_backup(&node, &user, request)).await??;
            schedule::create(&node, &name.name, interval_micros, &spec).await?;
        }
        JobStatement::DropSchedule { name, if_exists } => {
            if !schedule::remove(&node, &name.name).await? {
                let message = format!("schedule \"{}\" does not exist", name.name);
                if !if_exists {
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                }
                session.send_notice(
                    Severity::Notice,
                    &SqlError::new(SqlState::SUCCESS, message + ", skipping"),
                    sink,
                );
            }
        }
    }
    if let Some(columns) = columns(statement) {
        sink.set_text_context(&session.derived().text);
        if work.is_simple {
            sink.row_description(&columns, &[]);
        }
        rows.iter().for_each(|row| sink.row(row, &columns, &work.formats));
    }
    Ok(if command.starts_with("SHOW") { "SHOW" } else { command }.to_owned())
}

fn command_name(statement: &JobStatement) -> &'static str {
    match statement {
        JobStatement::Backup(_) => "BACKUP",
        JobStatement::Restore(_) => "RESTORE",
        JobStatement::ShowBackups { .. } => "SHOW BACKUPS",
        JobStatement::ShowJobs => "SHOW JOBS",
        JobStatement::Control { action: JobAction::Pause, .. } => "PAUSE JOB",
        JobStatement::Control { action: JobAction::Resume, .. } => "RESUME JOB",
        JobStatement::Control { action: JobAction::Cancel, .. } => "CANCEL JOB",
        JobStatement::CreateSchedule { .. } => "CREATE SCHEDULE",
        JobStatement::DropSchedule { .. } => "DROP SCHEDULE",
        JobStatement::ShowSchedules => "SHOW SCHEDULES",
    }
}

/// Checks the privileges, and that no transaction surrounds a statement that a rollback would not
/// undo.
fn check_allowed(session: &mut Session, statement: &JobStatement) -> Result<()> {
    let (command, role) = (command_name(statement), session.derived().view.acting.current.clone());
    if matches!(statement, JobStatement::ShowJobs | JobStatement::ShowSchedules) {
        if role.is_superuser || session.current_catalog().roles.inherits(role.id, oids::READ_ALL_STATS) {
            return Ok(());
        }
        return Err(permission_denied(format!(
            "must be superuser or have privileges of pg_read_all_stats to do {command}"
        )));
    }
    if !role.is_superuser {
        return Err(permission_denied(format!("must be superuser to do {command}")));
    }
    if session.routines.is_nested() {
        return Err(SqlError::new(
            SqlState::ACTIVE_TRANSACTION,
            format!("{command} cannot be executed from a function"),
        ));
    }
    jobs::job_env(&session.node)?;
    match statement {
        JobStatement::ShowBackups { .. } => Ok(()),
        JobStatement::Restore(_) if session.settings.default_modes().read_only => {
            Err(read_only_error(command))
        }
        _ => session.check_not_in_block(command),
    }
}

/// Creates a job, waits for it unless it is detached, and returns the statement's result row.
async fn run_job(
    session: &mut Session,
    spec: &JobSpec,
    is_detached: bool,
    sink: &mut dyn ResultSink,
) -> Result<Vec<Datum>> {
    let (node, cancel) = (session.node.clone(), session.cancel.clone());
    let id = jobs::create(&node, spec).await?;
    if is_detached {
        return Ok(vec![number(id), text("running"), Datum::Null, Datum::Null, Datum::Null]);
    }
    let job = jobs::wait(&node, id, &cancel).await?;
    // A restore commits its row just before it publishes its objects in this node's cache.
    if let Err(error) = node.refresh_catalog(&cancel).await {
        tracing::debug!(job = id, %error, "could not refresh the catalog after a job");
    }
    for warning in &job.warnings {
        session.send_notice(Severity::Warning, &SqlError::new(SqlState::WARNING, warning.clone()), sink);
    }
    let progress = job.progress;
    Ok(vec![
        number(id),
        text(job.state().name()),
        time(progress.backup_time),
        number(progress.rows),
        number(progress.bytes),
    ])
}

fn backup_request(backup: &Backup, mut options: Options) -> Result<BackupRequest> {
    let request = BackupRequest {
        url: backup.url.0.clone(),
        passphrase: options.take_value("passphrase")?,
        database: backup.database.as_ref().map(|database| database.name.clone()),
        is_full: options.take_flag("full")?,
        is_continuous: options.take_flag("continuous")?,
        retention_micros: options
            .take_value("retention")?
            .map(|text| parse_duration("retention", &text))
            .transpose()?,
    };
    options.finish().map(|()| request)
}

fn restore_request(session: &mut Session, restore: &Restore, mut options: Options) -> Result<RestoreRequest> {
    let (database, table) = match &restore.target {
        RestoreTarget::Cluster => (None, None),
        RestoreTarget::Database(database) => (Some(database.name.clone()), None),
        RestoreTarget::Table(table) => {
            let role = session.derived().view.acting.current.clone();
            let schemas = table
                .schema
                .clone()
                .map_or_else(|| session.settings.search_path(&role.name), |schema| vec![schema]);
            let into_database = session.database.name.clone();
            let from = options.take_value("from_database")?.unwrap_or_else(|| into_database.clone());
            (Some(from), Some(RestoredTable { schemas, name: table.name.clone(), into_database }))
        }
    };
    let as_of =
        restore.as_of.as_ref().map(|time| session.evaluate_constant_as_of(time, "RESTORE")).transpose()?;
    let request = RestoreRequest {
        url: restore.url.0.clone(),
        passphrase: options.take_value("passphrase")?,
        database,
        table,
        as_of: as_of.map(|ts| ts.micros()),
        new_name: options.take_value("new_name")?,
        sequence_gap: options.take_count("sequence_gap")?,
    };
    options.finish().map(|()| request)
}

/// The options of a statement that have not been interpreted yet.
struct Options(Vec<JobOption>);

impl Options {
    fn take_count(&mut self, name: &str) -> Result<Option<u64>> {
        let invalid = |_| {
            let message = format!("option \"{name}\" requires a non-negative integer");
            SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
        };
        self.take_value(name)?.map(|value| value.parse().map_err(invalid)).transpose()
    }

    fn take_flag(&mut self, name: &str) -> Result<bool> {
        match self.take(name)? {
            Some(option) if option.value.is_some() => Err(option_error(&option, "takes no value")),
            found => Ok(found.is_some()),
        }
    }

    fn take_value(&mut self, name: &str) -> Result<Option<String>> {
        match self.take(name)? {
            Some(option) if option.value.is_none() => Err(option_error(&option, "requires a value")),
            found => Ok(found.and_then(|option| option.value).map(|value| value.0)),
        }
    }

    fn take(&mut self, name: &str) -> Result<Option<JobOption>> {
        let mut found = self.0.extract_if(.., |option| option.name.name == name);
        let first = found.next();
        found.next().map_or(Ok(first), |second| Err(option_error(&second, "specified more than once")))
    }

    fn finish(self) -> Result<()> {
        self.0.first().map_or(Ok(()), |option| Err(option_error(option, "not recognized")))
    }
}

fn option_error(option: &JobOption, problem: &str) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, format!("option \"{}\" {problem}", option.name.name))
        .at(option.name.position)
}

fn backup_row(backup: &BackupManifest, archive: &Archive) -> Vec<Datum> {
    vec![
        time(backup.micros()),
        backup.database.as_deref().map_or(Datum::Null, text),
        text(backup.kind()),
        number(backup.rows),
        number(backup.bytes),
        number(backup.new_bytes),
        archive.restorable_until(backup).map_or(Datum::Null, |end| time(end.micros())),
    ]
}

fn job_row(job: &JobRecord) -> Vec<Datum> {
    vec![
        number(job.id),
        text(job.spec.kind().name()),
        text(job.state().name()),
        text(&job.spec.description),
        text(&job.spec.user),
        if job.owner == 0 { Datum::Null } else { number(job.owner) },
        time(job.created),
        if job.state().is_finished() { time(job.updated) } else { Datum::Null },
        number((job.progress.fraction * 100.0) as u64),
        number(job.progress.rows),
        number(job.progress.bytes),
        job.error.as_ref().map_or(Datum::Null, |error| text(&error.message)),
        if job.warnings.is_empty() { Datum::Null } else { text(&job.warnings.join("; ")) },
        if job.progress.archived_time == 0 { Datum::Null } else { time(job.progress.archived_time) },
    ]
}

fn schedule_row(schedule: &Schedule) -> Vec<Datum> {
    vec![
        text(&schedule.name),
        Datum::Interval(Interval { months: 0, days: 0, micros: schedule.interval_micros as i64 }),
        text(&schedule.spec.description),
        time(schedule.next_run),
        if schedule.last_job == 0 { Datum::Null } else { number(schedule.last_job) },
    ]
}

fn text(value: &str) -> Datum {
    Datum::Text(Arc::from(value))
}

fn number(value: u64) -> Datum {
    Datum::Int8(value as i64)
}

fn time(unix_micros: u64) -> Datum {
    Datum::Timestamp(unix_micros as i64 - EPOCH_UNIX_MICROS)
}
