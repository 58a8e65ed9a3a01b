//! The list-append workload: transactions append to a few lists and read them. Appends are blind,
//! so only the order of the elements reveals the order of the writers. See [`crate::check::append`]
//! for the checker.

use crate::check::append::AppendTxn;
use crate::client::{Client, Op, OpError, Table};
use crate::history::{Execution, Recorder};

use super::ClientContext;

const LISTS: i64 = 6;

/// Creates the lists, each with the placeholder 0.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for key in 0..LISTS {
        client.execute(&Op::Insert { table: Table::Lists, key, value: 0 }).await?;
    }
    Ok(())
}

/// Runs one transaction.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let recorder = &context.recorder;
    let index = invoke(recorder, client.gateway());
    let result = transaction(client, context, index).await;
    let completed = recorder.next_event();
    recorder.respond(|h| {
        let transaction = &mut h.appends[index];
        transaction.execution.end(completed, &result);
        if result.is_err() {
            // The reads of a failed transaction may never have been validated.
            transaction.reads.clear();
        }
    });
    result
}

fn invoke(recorder: &Recorder, gateway: u64) -> usize {
    let execution = Execution::start(recorder.next_event(), gateway);
    recorder.invoke(|h| {
        h.appends.push(AppendTxn { execution, reads: Vec::new(), appends: Vec::new() });
        h.appends.len() - 1
    })
}

async fn transaction<C: Client>(
    client: &mut C,
    context: &ClientContext,
    index: usize,
) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    client.begin().await?;
    let mut reads: Vec<(i64, Vec<i64>)> = Vec::new();
    let mut appends: Vec<(i64, i64)> = Vec::new();
    for _ in 0..rng.between(1, 4) {
        let key = rng.below(LISTS as u64) as i64;
        // Access each list at most once, so that a read never includes the transaction's own
        // append.
        if reads.iter().any(|(read, _)| *read == key) || appends.iter().any(|(to, _)| *to == key) {
            continue;
        }
        if rng.one_in(2) {
            reads.push((key, client.execute(&Op::ReadList { key }).await?.elements()));
        } else {
            let element = recorder.unique();
            if !client.execute(&Op::Append { key, element }).await?.changed() {
                return Err(OpError::Unexpected(format!("list {key} is gone")));
            }
            appends.push((key, element));
        }
    }
    let has_writes = !appends.is_empty();
    // Record before the commit, whose response may never arrive.
    recorder.invoke(|h| (h.appends[index].reads, h.appends[index].appends) = (reads, appends));
    client.commit().await?;
    if has_writes {
        recorder.count_commit();
    }
    Ok(())
}

/// Reads every list and records the reads as a final transaction of the history.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    let index = invoke(recorder, client.gateway());
    let mut reads = Vec::new();
    for key in 0..LISTS {
        reads.push((key, client.execute(&Op::ReadList { key }).await?.elements()));
    }
    let completed = recorder.next_event();
    recorder.invoke(|h| {
        let transaction = &mut h.appends[index];
        transaction.reads = reads;
        transaction.execution.end(completed, &Ok(()));
    });
    Ok(())
}
