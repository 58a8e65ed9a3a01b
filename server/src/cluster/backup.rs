//! The Admin service's requests for `cairn backup`. A caller has a node's certificate, or the
//! cluster has none, so it has the privileges of a superuser.

use std::sync::Arc;

use cairn_sql::backup::{self, BackupRequest, RestoreRequest, RestoredTable};
use cairn_sql::session::SqlNode;
use cairn_sql::{SqlError, SqlState, jobs};
use tonic::Status;

use super::NodeState;
use crate::proto::{JobId, JobStatus, StartBackupRequest, StartRestoreRequest};

/// The user that SHOW JOBS displays for these jobs.
const USER: &str = "cairn backup";

pub(super) async fn start_backup(state: &NodeState, request: StartBackupRequest) -> Result<JobId, Status> {
    let StartBackupRequest { url, passphrase, database, is_full, is_continuous, retention_micros } = request;
    let request = BackupRequest { url, passphrase, database, is_full, is_continuous, retention_micros };
    let node = sql_node(state).ok_or_else(starting)?;
    Ok(JobId { id: backup::start_backup(&node, USER, request).await.map_err(to_status)? })
}

pub(super) async fn start_restore(state: &NodeState, request: StartRestoreRequest) -> Result<JobId, Status> {
    let StartRestoreRequest { url, passphrase, database, schema, table, as_of, new_name, sequence_gap } =
        request;
    let into_database = database.clone().unwrap_or_default();
    let table = table.map(|name| RestoredTable { schemas: vec![schema], name, into_database });
    let request = RestoreRequest { url, passphrase, database, table, as_of, new_name, sequence_gap };
    let node = sql_node(state).ok_or_else(starting)?;
    Ok(JobId { id: backup::start_restore(&node, USER, request).await.map_err(to_status)? })
}

pub(super) async fn job_status(state: &NodeState, job: JobId) -> Result<JobStatus, Status> {
    let node = sql_node(state).ok_or_else(starting)?;
    let job = jobs::find(&node, job.id).await.map_err(to_status)?;
    Ok(JobStatus {
        has_succeeded: job
            .outcome()
            .transpose()
            .map_err(|error| Status::aborted(describe(&error)))?
            .is_some(),
        fraction: job.progress.fraction,
        rows: job.progress.rows,
        bytes: job.progress.bytes,
        backup_time: job.progress.backup_time,
        warnings: job.warnings,
    })
}

/// Formats an error for the command line.
pub(crate) fn describe(error: &SqlError) -> String {
    let fields = error.fields();
    fields.detail.iter().chain(&fields.hint).fold(error.message().to_owned(), |text, line| text + "\n" + line)
}

fn sql_node(state: &NodeState) -> Option<Arc<SqlNode>> {
    state.job_node.get()?.upgrade()
}

fn starting() -> Status {
    Status::unavailable("the node is starting up")
}

fn to_status(error: SqlError) -> Status {
    match error.state() {
        SqlState::CANNOT_CONNECT_NOW => Status::unavailable(describe(&error)),
        _ => Status::failed_precondition(describe(&error)),
    }
}
