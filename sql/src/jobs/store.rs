//! The system tables of jobs and schedules.
//!
//! Finished jobs move to a table of their own, so that the scheduler's scan stays short.

use std::time::Duration;

use cairn_sql_catalog::counter::{self, counters};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::{scan_all, system_key};
use cairn_txn::{Txn, TxnOptions, history_pin};
use prost::Message;

use super::{env, now};
use crate::proto::{JobKind, JobRecord, JobSpec};
use crate::session::SqlNode;
use crate::{Result, SqlError, SqlState};

/// Number of finished jobs of each kind that are kept.
const MAX_HISTORY: usize = 200;

const MAX_CONFLICT_RETRIES: u64 = 30;

/// Begins a SERIALIZABLE transaction. Dropping it rolls it back.
pub async fn begin(node: &SqlNode) -> Result<Txn> {
    let mut txn = node.db().begin(TxnOptions::default());
    txn.begin_statement().await?;
    Ok(txn)
}

/// Runs a transaction again after a conflict or a lease change.
pub async fn retry_conflicts<T, F: Future<Output = Result<T>>>(
    node: &SqlNode,
    attempt: impl Fn() -> F,
) -> Result<T> {
    let mut retries = 0;
    loop {
        match attempt().await {
            Err(error) if error.fields().retryable && retries < MAX_CONFLICT_RETRIES => retries += 1,
            outcome => return outcome,
        }
        env(node).runtime.sleep(Duration::from_millis(5 * retries)).await;
    }
}

pub async fn get<M: Message + Default>(txn: &mut Txn, table: u32, id: u64) -> Result<Option<M>> {
    txn.get(&system_key(table, id)).await?.as_deref().map(decode).transpose()
}

/// Locks a row and reads its newest version.
pub async fn lock<M: Message + Default>(txn: &mut Txn, table: u32, id: u64) -> Result<Option<M>> {
    txn.get_for_update(&system_key(table, id)).await?.as_deref().map(decode).transpose()
}

/// Reads all rows of a table, in the order of their ids.
pub async fn scan<M: Message + Default>(txn: &mut Txn, table: u32) -> Result<Vec<M>> {
    scan_all(txn, table).await?.iter().map(|(_, value)| decode(value)).collect()
}

/// Writes a row that is new or locked.
pub async fn put(txn: &mut Txn, table: u32, id: u64, row: &impl Message) -> Result<()> {
    Ok(txn.put(system_key(table, id), row.encode_to_vec().into()).await?)
}

/// Locks and deletes a row.
pub async fn delete(txn: &mut Txn, table: u32, id: u64) -> Result<()> {
    let key = system_key(table, id);
    txn.get_for_update(&key).await?;
    Ok(txn.delete(key).await?)
}

/// Writes a new job that this node owns, with its history pin. Fails with 55006 if the job is
/// exclusive and another exclusive job uses its resource.
pub async fn insert(node: &SqlNode, txn: &mut Txn, spec: &JobSpec) -> Result<JobRecord> {
    let id = counter::advance(txn, counters::JOBS, 0, 1).await? + 1;
    if spec.is_exclusive {
        let others: Vec<JobRecord> = scan(txn, ids::JOBS).await?;
        if let Some(other) =
            others.iter().find(|job| job.spec.is_exclusive && job.spec.resource == spec.resource)
        {
            let message = format!("job {} has the same target and is {}", other.id, other.state().name());
            return Err(SqlError::new(SqlState::OBJECT_IN_USE, message)
                .detail(other.spec.description.clone())
                .hint("Wait until it has finished, or cancel it."));
        }
    }
    if spec.pins_history {
        history_pin::create(txn, system_key(ids::HISTORY_PINS, id)).await?;
    }
    let mut job = JobRecord { id, spec: spec.clone(), created: now(node), ..JobRecord::default() };
    job.assign(node.db().node(), job.created);
    put(txn, ids::JOBS, id, &job).await?;
    Ok(job)
}

/// Moves a locked job that is in a final state to the history, and releases its pin.
pub async fn archive(txn: &mut Txn, mut job: JobRecord) -> Result<()> {
    txn.delete(system_key(ids::JOBS, job.id)).await?;
    if job.spec.pins_history {
        delete(txn, ids::HISTORY_PINS, job.id).await?;
    }
    job.spec.payload.clear();
    job.checkpoint.clear();
    put(txn, ids::JOB_HISTORY, job.id, &job).await
}

/// Deletes all but the newest finished jobs of a kind.
pub async fn trim_history(node: &SqlNode, kind: JobKind) -> Result<()> {
    let mut txn = begin(node).await?;
    let mut jobs: Vec<JobRecord> = scan(&mut txn, ids::JOB_HISTORY).await?;
    jobs.retain(|job| job.spec.kind() == kind);
    jobs.sort_by_key(|job| job.updated);
    for job in &jobs[..jobs.len().saturating_sub(MAX_HISTORY)] {
        delete(&mut txn, ids::JOB_HISTORY, job.id).await?;
    }
    txn.commit().await?;
    Ok(())
}

pub fn decode<M: Message + Default>(stored: &[u8]) -> Result<M> {
    M::decode(stored).map_err(|_| malformed())
}

pub fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a stored job or schedule is malformed")
}
