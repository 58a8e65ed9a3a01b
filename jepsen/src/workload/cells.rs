//! The cells workload: random read-write transactions on a few rows. Each write records the value
//! that it replaces. The history must be strictly serializable ([`crate::check::serializability`]).

use std::time::Duration;

use crate::check::serializability::VersionedTxn;
use crate::client::{Client, Op, OpError, Table};
use crate::history::{Execution, Recorder};

use super::ClientContext;

const CELLS: u64 = 12;

/// Runs one transaction.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let recorder = &context.recorder;
    let index = invoke(recorder, client.gateway());
    let result = transaction(client, context, index).await;
    let completed = recorder.next_event();
    recorder.respond(|h| h.transactions[index].execution.end(completed, &result));
    match result {
        // If two transactions insert the same absent cell, the later one may get a unique
        // violation.
        Err(OpError::Duplicate) => Err(OpError::Retry("duplicate".into())),
        other => other,
    }
}

fn invoke(recorder: &Recorder, gateway: u64) -> usize {
    let execution = Execution::start(recorder.next_event(), gateway);
    recorder.invoke(|h| {
        h.transactions.push(VersionedTxn { execution, reads: Vec::new(), writes: Vec::new() });
        h.transactions.len() - 1
    })
}

/// A transaction's reads as (key, value), and its writes as (key, replaced value, new value).
type ReadsAndWrites = (Vec<(i64, i64)>, Vec<(i64, i64, i64)>);

async fn transaction<C: Client>(
    client: &mut C,
    context: &ClientContext,
    index: usize,
) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    client.begin().await?;
    let (reads, writes) = if rng.one_in(2) {
        write_skew_txn(client, context).await?
    } else {
        random_txn(client, context).await?
    };
    let has_writes = !writes.is_empty();
    // Record before the commit, whose response may never arrive.
    recorder.invoke(|h| {
        h.transactions[index].reads = reads;
        h.transactions[index].writes = writes;
    });
    client.commit().await?;
    if has_writes {
        recorder.count_commit();
    }
    Ok(())
}

/// Provokes write skew: reads two adjacent cells, then writes one of them. If two such transactions
/// both read first and then write different cells, neither can be ordered first. The database must
/// prevent that by keeping a write's timestamp above earlier reads.
async fn write_skew_txn<C: Client>(
    client: &mut C,
    context: &ClientContext,
) -> Result<ReadsAndWrites, OpError> {
    let rng = &context.rng;
    let first = 2 * rng.below(CELLS / 2) as i64;
    let mut reads = Vec::new();
    for key in [first, first + 1] {
        let get = Op::Get { table: Table::Cells, key, lock: false };
        reads.push((key, client.execute(&get).await?.value().unwrap_or(0)));
    }
    context.pause(Duration::from_millis(4)).await;
    let (key, old) = *rng.choose(&reads);
    let write = replace(client, context, key, old).await?;
    Ok((reads, vec![write]))
}

/// Writes a cell from which the transaction has read `old`; 0 means that it was absent.
async fn replace<C: Client>(
    client: &mut C,
    context: &ClientContext,
    key: i64,
    old: i64,
) -> Result<(i64, i64, i64), OpError> {
    let (table, value) = (Table::Cells, context.recorder.unique());
    let op = if old == 0 { Op::Insert { table, key, value } } else { Op::Set { table, key, value } };
    if !client.execute(&op).await?.changed() {
        return Err(OpError::Unexpected(format!("cell {key} is gone between two statements")));
    }
    Ok((key, old, value))
}

/// Reads random cells and writes some of them.
async fn random_txn<C: Client>(client: &mut C, context: &ClientContext) -> Result<ReadsAndWrites, OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let table = Table::Cells;
    let mut reads = Vec::new();
    let mut writes: Vec<(i64, i64, i64)> = Vec::new();
    if rng.one_in(8) {
        let rows = client.execute(&Op::Scan { table }).await?.rows();
        for key in 0..CELLS as i64 {
            let found = rows.iter().find(|row| row.0 == key);
            reads.push((key, found.map_or(0, |row| row.1)));
        }
    }
    for _ in 0..rng.between(1, 4) {
        let key = rng.below(CELLS) as i64;
        let is_write = rng.one_in(2);
        let get = Op::Get { table, key, lock: is_write && rng.one_in(2) };
        let value = client.execute(&get).await?.value();
        let own_write = writes.iter().rfind(|w| w.0 == key).map(|w| w.2);
        if let Some(own_write) = own_write {
            if value != Some(own_write) {
                recorder.report_violation(format!(
                    "a transaction wrote {own_write} to cell {key} and reads {value:?}"
                ));
            }
            continue;
        }
        reads.push((key, value.unwrap_or(0)));
        if rng.one_in(8) {
            context.pause(Duration::from_millis(1)).await;
        }
        if is_write {
            writes.push(replace(client, context, key, value.unwrap_or(0)).await?);
        }
    }
    Ok((reads, writes))
}

/// Reads every cell and records that as a final transaction.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    let index = invoke(recorder, client.gateway());
    let rows = client.execute(&Op::Scan { table: Table::Cells }).await?.rows();
    let completed = recorder.next_event();
    recorder.invoke(|h| {
        let transaction = &mut h.transactions[index];
        transaction.reads = (0..CELLS as i64)
            .map(|key| (key, rows.iter().find(|row| row.0 == key).map_or(0, |row| row.1)))
            .collect();
        transaction.execution.end(completed, &Ok(()));
    });
    Ok(())
}
