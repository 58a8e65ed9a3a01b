//! The load workload: COPY loads batches of rows into a table with a primary key and one without.
//!
//! Each batch must be present completely, exactly once and with its index entries, or not at all.
//! The same holds after a statement updates or deletes all of its rows. Most batches are small, and
//! some are large enough for the bulk write path.

use cairn_kv::sim::SimRng;

use crate::client::{Client, Op, OpError, OpResult, Table};
use crate::history::{Batch, Histories, Outcome, Recorder};

use super::{ClientContext, bank};

/// Size of each batch's key range, which starts at the batch number times this.
const KEYS_PER_BATCH: i64 = 10_000;

/// Number of rows above which a statement writes in bulk.
const BULK_THRESHOLD: u64 = 1_000;

/// Runs one COPY, update or read.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    match context.rng.below(8) {
        0 | 1 => read_batch(client, context).await,
        2 => load_duplicate(client, context).await,
        3 => change(client, context).await,
        _ => load(client, context).await,
    }
}

async fn load<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let table = if rng.one_in(2) { Table::Loads } else { Table::Heap };
    let count =
        if rng.one_in(16) { rng.between(BULK_THRESHOLD, BULK_THRESHOLD + 300) } else { rng.between(1, 40) }
            as i64;
    let number = recorder.unique();
    let batch = Batch { table, first: number * KEYS_PER_BATCH, count, outcome: Outcome::Unknown };
    recorder.invoke(|h| h.batches.insert(number, batch));
    let op = Op::Load { table, first: batch.first, count, value: number };
    let result = run_once(client, context, &op, &[(number, as_committed(batch))]).await;
    let outcome = outcome(&result);
    recorder.respond(|h| h.batches.get_mut(&number).expect("invoked").outcome = outcome);
    if outcome == Outcome::Committed {
        recorder.count_commit();
    }
    result.map(|_| ())
}

/// Deletes all rows of a batch, or updates them into a new batch.
async fn change<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let min_rows = if rng.one_in(2) { BULK_THRESHOLD as i64 } else { 1 };
    let new = rng.one_in(2).then(|| recorder.unique());
    let picked = recorder.invoke(|h| {
        let may_change = |number, batch: &Batch| {
            batch.outcome == Outcome::Committed
                && batch.count >= min_rows
                && !is_permanent(number, batch.table)
        };
        let (old, batch) = pick(h, rng, may_change)?;
        for number in [Some(old), new].into_iter().flatten() {
            h.batches.insert(number, Batch { outcome: Outcome::Unknown, ..batch });
        }
        Some((old, batch))
    });
    let Some((old, batch)) = picked else { return Ok(()) };
    let gone = Batch { outcome: Outcome::Aborted, ..batch };
    let after: Vec<_> = [(old, gone)].into_iter().chain(new.map(|new| (new, as_committed(batch)))).collect();
    let op = Op::UpdateByValue { table: batch.table, value: old, new };
    let result = run_once(client, context, &op, &after).await;
    let (old_outcome, new_outcome) = match outcome(&result) {
        Outcome::Committed => (Outcome::Aborted, Outcome::Committed),
        Outcome::Aborted => (Outcome::Committed, Outcome::Aborted),
        Outcome::Unknown => (Outcome::Unknown, Outcome::Unknown),
    };
    recorder.respond(|h| {
        h.batches.get_mut(&old).expect("picked").outcome = old_outcome;
        if let Some(new) = new {
            h.batches.get_mut(&new).expect("invoked").outcome = new_outcome;
        }
    });
    if old_outcome == Outcome::Aborted {
        recorder.count_commit();
    }
    result.map(|_| ())
}

fn as_committed(batch: Batch) -> Batch {
    Batch { outcome: Outcome::Committed, ..batch }
}

/// Returns true if a batch is never changed, so that later loads can rely on conflicting with it.
const fn is_permanent(number: i64, table: Table) -> bool {
    table.has_key() && number % 2 == 0
}

fn outcome(result: &Result<bool, OpError>) -> Outcome {
    match result {
        Ok(true) => Outcome::Committed,
        Ok(false) | Err(OpError::Retry(_)) => Outcome::Aborted,
        Err(_) => Outcome::Unknown,
    }
}

/// Runs a statement that writes all rows of a batch, and returns true if it committed. Sometimes
/// runs it in a transaction, which must see the batches as given in `after` and may be rolled back.
async fn run_once<C: Client>(
    client: &mut C,
    context: &ClientContext,
    op: &Op,
    after: &[(i64, Batch)],
) -> Result<bool, OpError> {
    let in_transaction = context.rng.one_in(4);
    if in_transaction {
        client.begin().await?;
    }
    let op_result = client.execute(op).await?;
    let (_, batch) = after[0];
    if op_result != OpResult::Changed(batch.count as u64) {
        context.recorder.report_violation(format!("{op:?} of {batch:?} returned {op_result:?}"));
    }
    if !in_transaction {
        return Ok(true);
    }
    for (number, batch) in after {
        let rows = client.execute(&Op::ScanByValue { table: batch.table, value: *number }).await?.rows();
        if let Err(message) = compare(*number, *batch, &rows) {
            context.recorder.report_violation(format!("after {op:?} in its transaction: {message}"));
        }
    }
    bank::commit_or_roll_back(client, context, 3).await
}

/// Loads new rows followed by one that already exists. The COPY must fail and leave no rows.
async fn load_duplicate<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let can_conflict = |number, batch: &Batch| {
        batch.table == Table::Loads
            && batch.outcome == Outcome::Committed
            && is_permanent(number, batch.table)
    };
    let Some((number, existing)) = recorder.with(|h| pick(h, rng, can_conflict)) else { return Ok(()) };
    let before = if rng.one_in(16) { BULK_THRESHOLD as i64 + 100 } else { rng.between(1, 30) as i64 };
    let value = recorder.unique();
    let first = existing.first - before;
    let batch = Batch { table: Table::Loads, first, count: before + 1, outcome: Outcome::Aborted };
    recorder.invoke(|h| h.batches.insert(value, batch));
    match client.execute(&Op::Load { table: Table::Loads, first, count: before + 1, value }).await {
        Err(OpError::Duplicate) => {
            client.rollback().await;
            Ok(())
        }
        Ok(_) => {
            recorder.report_violation(format!(
                "batch {number} exists, but its first row caused no unique violation"
            ));
            Ok(())
        }
        Err(failure) => Err(failure),
    }
}

/// Reads and checks a recent batch in one snapshot, whatever its state.
async fn read_batch<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let Some((number, mut batch)) = recorder.with(|h| pick(h, rng, |_, _| true)) else { return Ok(()) };
    let op = Op::ScanByValue { table: batch.table, value: number };
    let rows = client.execute(&op).await?.rows();
    if recorder.with(|h| h.batches[&number].outcome) != batch.outcome {
        // The batch was loaded or changed during the read.
        batch.outcome = Outcome::Unknown;
    }
    if let Err(message) = compare(number, batch, &rows) {
        recorder.report_violation(message);
    }
    Ok(())
}

/// Checks the rows found for a batch against its recorded outcome.
fn compare(number: i64, batch: Batch, rows: &[(i64, i64)]) -> Result<(), String> {
    let whole = (batch.first..batch.first + batch.count).map(|key| (key, number));
    let is_whole = rows.len() as i64 == batch.count && rows.iter().copied().eq(whole);
    let is_valid = match batch.outcome {
        Outcome::Committed => is_whole,
        Outcome::Aborted => rows.is_empty(),
        Outcome::Unknown => is_whole || rows.is_empty(),
    };
    if is_valid {
        return Ok(());
    }
    Err(format!("batch {number}: {batch:?} with {} rows: {:?} …", rows.len(), rows.first()))
}

/// Checks the final tables and the index against the recorded outcomes.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    let batches = recorder.with(|h| h.batches.clone());
    for table in [Table::Loads, Table::Heap] {
        let mut rows = client.execute(&Op::Scan { table }).await?.rows();
        for (number, batch) in batches.iter().filter(|(_, batch)| batch.table == table) {
            let found: Vec<_> = rows.extract_if(.., |row| row.1 == *number).collect();
            if let Err(message) = compare(*number, *batch, &found) {
                recorder.report_violation(message);
            }
            if table.is_indexed() {
                let by_index = client.execute(&Op::ScanByValue { table, value: *number }).await?.rows();
                if by_index != found {
                    recorder.report_violation(format!(
                        "batch {number} in the table: {found:?}, in the index: {by_index:?}"
                    ));
                }
            }
        }
        if let Some(row) = rows.first() {
            recorder.report_violation(format!("{table:?} has {row:?}, which no client loaded"));
        }
    }
    Ok(())
}

/// Returns the current record of a random recent batch that satisfies the predicate.
fn pick(h: &Histories, rng: &SimRng, predicate: impl Fn(i64, &Batch) -> bool) -> Option<(i64, Batch)> {
    let newest = h.batches.iter().rev().filter(|(number, batch)| predicate(**number, batch)).take(8);
    let found: Vec<_> = newest.map(|(number, batch)| (*number, *batch)).collect();
    if found.is_empty() { None } else { Some(*rng.choose(&found)) }
}
