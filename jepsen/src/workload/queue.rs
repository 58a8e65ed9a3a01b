//! The queue workload: workers take jobs with SKIP LOCKED, and each job must be completed exactly
//! once.
//!
//! In one transaction, a worker locks the first unlocked job, removes it and records its
//! completion. Therefore:
//! - Every job is either pending or completed, never both and never neither.
//! - The completion of a job is acknowledged to at most one worker.
//! - A worker that searches while no other is in a transaction must find a job, if an untouched one
//!   was acknowledged before.
//!
//! With [`ClientContext::by_index`], a completed job stays in the table with a different state.
//! Workers search by key or through an index on the state, which may be in another shard. A stale
//! index entry then leads to a row that still exists.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ClientContext;
use super::set::autocommit_outcome;
use crate::client::{Client, Op, OpError, Table};
use crate::history::{Histories, Job, Outcome, Recorder};

/// Job states, stored in `v`.
const PENDING: i64 = 0;
const DONE: i64 = 1;

/// Creates the index on the state.
pub async fn create_index<C: Client>(client: &mut C) -> Result<(), OpError> {
    client.execute(&Op::Sql("CREATE INDEX jobs_v ON jobs (v)".into())).await.map(|_| ())
}

/// Adds a job or completes one.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    if context.rng.below(2) == 0 { add(client, context).await } else { complete_job(client, context).await }
}

async fn add<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let recorder = &context.recorder;
    let key = recorder.unique();
    recorder.invoke(|h| h.jobs.insert(key, Job { added: Outcome::Unknown, is_taken: false, is_done: false }));
    let result = client.execute(&Op::Insert { table: Table::Jobs, key, value: PENDING }).await;
    let added = autocommit_outcome(recorder, &result);
    recorder.respond(|h| h.jobs.get_mut(&key).expect("the job was just recorded").added = added);
    result.map(|_| ())
}

async fn complete_job<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let recorder = &context.recorder;
    match context.rng.below(2) {
        0 => client.begin().await?,
        _ => client.begin_read_committed().await?,
    }
    let job = take(client, context).await?;
    // A retry of the transaction repeats the search, which therefore counts as running until the
    // end. If it locks another job, the transaction fails, and the lock may outlast the error.
    let outcome = finish(client, context, job).await;
    recorder.invoke(|h| {
        h.dequeues.ended += 1;
        if outcome.is_err() {
            h.jobs.values_mut().for_each(|job| job.is_taken = true);
        }
    });
    outcome
}

/// Ends the transaction of a search, and usually completes the job that it has found.
async fn finish<C: Client>(client: &mut C, context: &ClientContext, job: Option<i64>) -> Result<(), OpError> {
    let recorder = &context.recorder;
    let Some(job) = job else {
        client.commit().await?;
        context.pause(Duration::from_millis(1)).await;
        return Ok(());
    };
    if context.rng.below(8) == 0 {
        // Leave the job to another worker.
        client.rollback().await;
        return Ok(());
    }
    let remove = match context.by_index {
        true => Op::CompareAndSet { table: Table::Jobs, key: job, old: PENDING, new: DONE },
        false => Op::Delete { table: Table::Jobs, key: job },
    };
    if !client.execute(&remove).await?.changed() {
        recorder.report_violation(format!("job {job} was taken and is not there"));
    }
    client.execute(&Op::Insert { table: Table::Done, key: recorder.unique(), value: job }).await?;
    client.commit().await?;
    recorder.count_commit();
    recorder.respond(|h| {
        let record = h.jobs.get_mut(&job).expect("the job was recorded when it was added");
        if std::mem::replace(&mut record.is_done, true) {
            h.violations.push(format!("two workers committed the completion of job {job}"));
        }
    });
    Ok(())
}

/// Locks the first unlocked job. Reports a violation if none is found although one must be
/// available. The caller counts the end of a successful search.
async fn take<C: Client>(client: &mut C, context: &ClientContext) -> Result<Option<i64>, OpError> {
    let recorder = &context.recorder;
    // A job that no worker has ever received is not locked, unless a concurrent search is locking
    // it.
    let (waiting, before) = recorder.invoke(|h| {
        let waits = |job: &Job| job.added == Outcome::Committed && !job.is_taken;
        let waiting = h.jobs.iter().find(|(_, job)| waits(job)).map(|(number, _)| *number);
        let before = h.dequeues;
        h.dequeues.started += 1;
        (waiting, before)
    });
    let taken = search(client, context).await?;
    let taken = taken.first().map(|(job, _)| *job);
    let is_alone = recorder.invoke(|h| {
        if let Some(job) = taken.and_then(|job| h.jobs.get_mut(&job)) {
            job.is_taken = true;
        }
        before.started == before.ended && h.dequeues.started == before.started + 1
    });
    if let (None, Some(job), true) = (taken, waiting, is_alone) {
        recorder.report_violation(format!("job {job} is pending, but a search found no job"));
    }
    Ok(taken)
}

/// Locks at most one job.
async fn search<C: Client>(client: &mut C, context: &ClientContext) -> Result<Vec<(i64, i64)>, OpError> {
    if !context.by_index {
        return Ok(client.execute(&Op::LockFirst { table: Table::Jobs }).await?.rows());
    }
    let take = |state: &str| {
        Op::Sql(format!(
            "SELECT k, v FROM jobs WHERE {state} = {PENDING} ORDER BY k LIMIT 1 FOR UPDATE SKIP LOCKED"
        ))
    };
    if context.rng.one_in(3) {
        // `abs(v)` prevents the use of the index.
        return Ok(client.execute(&take("abs(v)")).await?.rows_if_any());
    }
    // Force the index, since the statistics may say that all jobs have the same state.
    client.execute(&Op::Sql("SET LOCAL enable_seqscan = off".into())).await?;
    if context.rng.one_in(2) {
        // Use the snapshot at the catalog's shard and at the index's shard, then let others
        // complete jobs before it moves on to the rows. Without the scans of another table before
        // and after, a job that was handed out twice went undetected.
        let other_table = Op::Scan { table: Table::Heap };
        client.execute(&other_table).await?;
        client.execute(&Op::ScanByValue { table: Table::Jobs, value: DONE + 1 }).await?;
        client.execute(&other_table).await?;
        context.pause(Duration::from_millis(20)).await;
    }
    Ok(client.execute(&take("v")).await?.rows_if_any())
}

/// Checks the pending and completed jobs against the recorded outcomes.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    client.begin().await?;
    let waiting = client.execute(&Op::Scan { table: Table::Jobs }).await?.rows();
    let done = client.execute(&Op::Scan { table: Table::Done }).await?.rows();
    client.commit().await?;
    let violations = recorder.with(|histories| find_violations(histories, &waiting, &done));
    violations.into_iter().for_each(|message| recorder.report_violation(message));
    Ok(())
}

fn find_violations(histories: &Histories, waiting: &[(i64, i64)], done: &[(i64, i64)]) -> Vec<String> {
    let mut counts: BTreeMap<i64, (usize, usize)> = BTreeMap::new();
    waiting
        .iter()
        .filter(|(_, state)| *state == PENDING)
        .for_each(|(job, _)| counts.entry(*job).or_default().0 += 1);
    done.iter().for_each(|(_, job)| counts.entry(*job).or_default().1 += 1);
    let check_job = |(number, job): (&i64, &Job)| {
        let (waits, done) = counts.get(number).copied().unwrap_or_default();
        let is_right = match job.added {
            _ if job.is_done => (waits, done) == (0, 1),
            Outcome::Committed => waits + done == 1,
            Outcome::Aborted => waits + done == 0,
            Outcome::Unknown => waits + done <= 1,
        };
        (!is_right)
            .then(|| format!("job {number} is pending {waits} times and was done {done} times: {job:?}"))
    };
    histories.jobs.iter().filter_map(check_job).collect()
}
