//! A queue: workers take jobs with SKIP LOCKED, and each job is done exactly once.
//!
//! A worker takes the first job that nobody else has, removes it and writes down that it was done, in one transaction. So
//! every job is either waiting or done, never both nor neither, and no two workers are told that they have done the
//! same. And whoever looks for a job while nobody else does finds one, if the client that has added it was told so before.
//!
//! With [`Context::by_index`] a job that is done stays, in another state, and workers search by key or by an index on the state, which
//! another crew may have: an old entry then leads to a row that is there.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Context;
use super::set::outcome;
use crate::client::{Client, Failure, Op, Table};
use crate::history::{Histories, Job, Outcome, Recorder};

/// The states of a job, which are its values.
const WAITS: i64 = 0;
const DONE: i64 = 1;

/// Creates the index on the state.
pub async fn create_index<C: Client>(client: &mut C) -> Result<(), Failure> {
    client.execute(&Op::Sql("CREATE INDEX jobs_v ON jobs (v)".into())).await.map(|_| ())
}

/// Adds a job, or does one.
pub async fn step<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    if context.rng.below(2) == 0 { add(client, context).await } else { work(client, context).await }
}

async fn add<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let recorder = &context.recorder;
    let key = recorder.unique();
    recorder.invoke(|h| h.jobs.insert(key, Job { added: Outcome::Unknown, is_taken: false, is_done: false }));
    let result = client.execute(&Op::Insert { table: Table::Jobs, key, value: WAITS }).await;
    let added = outcome(recorder, &result);
    recorder.answer(|h| h.jobs.get_mut(&key).expect("just noted").added = added);
    result.map(|_| ())
}

async fn work<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let recorder = &context.recorder;
    match context.rng.below(2) {
        0 => client.begin().await?,
        _ => client.begin_read_committed().await?,
    }
    let Some(job) = take(client, context).await? else {
        client.commit().await?;
        context.pause(Duration::from_millis(1)).await;
        return Ok(());
    };
    if context.rng.below(8) == 0 {
        // Somebody else will do it.
        client.rollback().await;
        return Ok(());
    }
    let remove = match context.by_index {
        true => Op::CompareAndSet { table: Table::Jobs, key: job, old: WAITS, new: DONE },
        false => Op::Delete { table: Table::Jobs, key: job },
    };
    if !client.execute(&remove).await?.changed() {
        recorder.violation(format!("job {job} was taken and is not there"));
    }
    client.execute(&Op::Insert { table: Table::Done, key: recorder.unique(), value: job }).await?;
    client.commit().await?;
    recorder.committed();
    recorder.answer(|h| {
        let known = h.jobs.get_mut(&job).expect("somebody has added it");
        if std::mem::replace(&mut known.is_done, true) {
            h.violations.push(format!("two workers were told that they have done job {job}"));
        }
    });
    Ok(())
}

/// The first job that nobody else has.
async fn take<C: Client>(client: &mut C, context: &Context) -> Result<Option<i64>, Failure> {
    let recorder = &context.recorder;
    // One that was never given to anybody is not locked, unless a search is just giving it away.
    let (waiting, before) = recorder.invoke(|h| {
        let waits = |job: &Job| job.added == Outcome::Committed && !job.is_taken;
        let waiting = h.jobs.iter().find(|(_, job)| waits(job)).map(|(number, _)| *number);
        let before = h.searches;
        h.searches.begun += 1;
        (waiting, before)
    });
    let taken = search(client, context).await?;
    let taken = taken.first().map(|(job, _)| *job);
    let is_alone = recorder.invoke(|h| {
        if let Some(job) = taken.and_then(|job| h.jobs.get_mut(&job)) {
            job.is_taken = true;
        }
        let is_alone = before.begun == before.ended && h.searches.begun == before.begun + 1;
        h.searches.ended += 1;
        is_alone
    });
    if let (None, Some(job), true) = (taken, waiting, is_alone) {
        recorder.violation(format!("job {job} waits, and who looked for one was given none"));
    }
    Ok(taken)
}

/// Locks one job at most.
async fn search<C: Client>(client: &mut C, context: &Context) -> Result<Vec<(i64, i64)>, Failure> {
    if !context.by_index {
        return Ok(client.execute(&Op::Take { table: Table::Jobs }).await?.rows());
    }
    let take = |state: &str| {
        Op::Sql(format!(
            "SELECT k, v FROM jobs WHERE {state} = {WAITS} ORDER BY k LIMIT 1 FOR UPDATE SKIP LOCKED"
        ))
    };
    if context.rng.one_in(3) {
        // The index is of no use for that.
        return Ok(client.execute(&take("abs(v)")).await?.rows_if_any());
    }
    // The statistics may say that all jobs have the same state.
    client.execute(&Op::Sql("SET LOCAL enable_seqscan = off".into())).await?;
    if context.rng.one_in(2) {
        // The snapshot is read at the catalog's crew and at that of the index, and others do jobs before it moves on to the rows.
        // Without the other table before and behind, a job that was given out twice did not show.
        let elsewhere = Op::Scan { table: Table::Heap };
        client.execute(&elsewhere).await?;
        client.execute(&Op::ByValue { table: Table::Jobs, value: DONE + 1 }).await?;
        client.execute(&elsewhere).await?;
        context.pause(Duration::from_millis(20)).await;
    }
    Ok(client.execute(&take("v")).await?.rows_if_any())
}

/// What waits and what is done, against what clients were told.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), Failure> {
    client.begin().await?;
    let waiting = client.execute(&Op::Scan { table: Table::Jobs }).await?.rows();
    let done = client.execute(&Op::Scan { table: Table::Done }).await?.rows();
    client.commit().await?;
    let violations = recorder.with(|histories| differences(histories, &waiting, &done));
    violations.into_iter().for_each(|what| recorder.violation(what));
    Ok(())
}

fn differences(histories: &Histories, waiting: &[(i64, i64)], done: &[(i64, i64)]) -> Vec<String> {
    let mut places: BTreeMap<i64, (usize, usize)> = BTreeMap::new();
    waiting
        .iter()
        .filter(|(_, state)| *state == WAITS)
        .for_each(|(job, _)| places.entry(*job).or_default().0 += 1);
    done.iter().for_each(|(_, job)| places.entry(*job).or_default().1 += 1);
    let wrong = |(number, job): (&i64, &Job)| {
        let (waits, done) = places.get(number).copied().unwrap_or_default();
        let is_right = match job.added {
            _ if job.is_done => (waits, done) == (0, 1),
            Outcome::Committed => waits + done == 1,
            Outcome::Aborted => waits + done == 0,
            Outcome::Unknown => waits + done <= 1,
        };
        (!is_right).then(|| format!("job {number} waits {waits} times and was done {done} times: {job:?}"))
    };
    histories.jobs.iter().filter_map(wrong).collect()
}
