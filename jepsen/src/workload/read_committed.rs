//! The bank workload under READ COMMITTED.
//!
//! Each statement has its own snapshot, which must include everything acknowledged before the
//! statement started and nothing uncommitted. Transfers that use one statement or relative updates
//! must not lose concurrent updates, whatever the other transaction's isolation level.

use std::time::Duration;

use crate::client::{Client, Op, OpError, Table};
use crate::history::{Outcome, Transfer};

use super::{ClientContext, bank};

/// Runs one transfer or one read-only transaction.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    match context.rng.below(5) {
        0 => check_statement_snapshots(client, context).await,
        _ => {
            let (id, transfer) = bank::invoke_transfer(context);
            let result = transfer_once(client, context, id, transfer).await;
            bank::record_outcome(context, id, &result);
            result.map(|_| ())
        }
    }
}

/// Runs a transfer. Returns true if it committed.
async fn transfer_once<C: Client>(
    client: &mut C,
    context: &ClientContext,
    id: i64,
    transfer: Transfer,
) -> Result<bool, OpError> {
    let Transfer { from, to, amount, .. } = transfer;
    let rng = &context.rng;
    client.begin_read_committed().await?;
    let ledger = Op::Insert { table: Table::Ledger, key: id, value: bank::encode(transfer) };
    if rng.one_in(2) {
        client.execute(&ledger).await?;
        client.execute(&Op::Transfer { from, to, amount }).await?;
    } else {
        // Update the accounts in key order, or these transactions would deadlock constantly.
        let mut changes = [(from, -amount), (to, amount)];
        changes.sort_unstable();
        for (key, delta) in changes {
            client.execute(&Op::Add { table: Table::Accounts, key, delta }).await?;
        }
        client.execute(&ledger).await?;
    }
    if rng.one_in(8) {
        context.pause(Duration::from_millis(2)).await;
    }
    bank::commit_or_roll_back(client, context, 8).await
}

/// Checks the snapshots of several statements in one transaction, while others commit in between.
async fn check_statement_snapshots<C: Client>(
    client: &mut C,
    context: &ClientContext,
) -> Result<(), OpError> {
    client.begin_read_committed().await?;
    for _ in 0..2 {
        let accounts = bank::balances(client, context).await?;
        bank::check_sum(context, "a statement", &accounts);
        let before = recent_outcomes(context);
        let ledger = client.execute(&Op::Scan { table: Table::Ledger }).await?.rows();
        for (id, outcome) in before {
            let is_present = ledger.binary_search_by_key(&id, |row| row.0).is_ok();
            let is_anomaly = match outcome {
                Outcome::Committed => !is_present,
                Outcome::Aborted => is_present,
                Outcome::Unknown => false,
            };
            if is_anomaly {
                context.recorder.report_violation(format!(
                    "transfer {id} was {outcome:?} before a statement that {} it",
                    if is_present { "sees" } else { "does not see" }
                ));
            }
        }
        context.pause(Duration::from_millis(2)).await;
    }
    client.commit().await
}

/// Returns the latest transfers and their outcomes so far.
fn recent_outcomes(context: &ClientContext) -> Vec<(i64, Outcome)> {
    context.recorder.with(|h| h.transfers.iter().rev().take(100).map(|(id, t)| (*id, t.outcome)).collect())
}
