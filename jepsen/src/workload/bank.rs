//! The bank workload: transfers between accounts, each also recorded in a ledger.
//!
//! Every snapshot must have the same total. Every acknowledged transfer must be in the ledger, and
//! the ledger must account for every balance, which shows that transactions are atomic.

use std::time::Duration;

use crate::client::{Client, Op, OpError, Table};
use crate::history::{Outcome, Recorder, Transfer};

use super::ClientContext;

const ACCOUNTS: i64 = 10;
const OPENING_BALANCE: i64 = 1000;

/// Reads the index (through `ORDER BY v`) and the table in one statement. If they disagree, taking
/// the smaller balance makes the total too low.
const BALANCES_VIA_INDEX: &str = "SELECT k, least(i.v, r.v) FROM (SELECT k, v FROM accounts ORDER BY v LIMIT 100) i \
     JOIN accounts r USING (k) ORDER BY k";

/// Creates the accounts.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for key in 0..ACCOUNTS {
        client.execute(&Op::Insert { table: Table::Accounts, key, value: OPENING_BALANCE }).await?;
    }
    Ok(())
}

/// Runs one transfer, snapshot read or historical read.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    match context.rng.below(8) {
        0 => read_snapshot(client, context).await,
        1 => read_historical(client, context).await,
        _ => transfer(client, context).await,
    }
}

async fn transfer<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let (id, record) = invoke_transfer(context);
    let result = transfer_once(client, context, id, record).await;
    record_outcome(context, id, &result);
    result.map(|_| ())
}

/// Chooses a random transfer and records its invocation.
pub fn invoke_transfer(context: &ClientContext) -> (i64, Transfer) {
    let rng = &context.rng;
    let from = rng.below(ACCOUNTS as u64) as i64;
    let to = (from + rng.between(1, ACCOUNTS as u64 - 1) as i64) % ACCOUNTS;
    let amount = rng.between(1, 50) as i64;
    let id = context.recorder.unique();
    let record = Transfer { from, to, amount, outcome: Outcome::Unknown };
    context.recorder.invoke(|h| h.transfers.insert(id, record));
    (id, record)
}

/// Records a transfer's outcome. `Ok(false)` means that it was rolled back.
pub fn record_outcome(context: &ClientContext, id: i64, result: &Result<bool, OpError>) {
    let outcome = match result {
        Ok(true) => Outcome::Committed,
        Ok(false) | Err(OpError::Retry(_)) => Outcome::Aborted,
        Err(_) => Outcome::Unknown,
    };
    context.recorder.respond(|h| h.transfers.get_mut(&id).expect("invoked").outcome = outcome);
    if outcome == Outcome::Committed {
        context.recorder.count_commit();
    }
}

/// Runs a transfer. Returns false if it was rolled back, at random or for insufficient funds.
async fn transfer_once<C: Client>(
    client: &mut C,
    context: &ClientContext,
    id: i64,
    transfer: Transfer,
) -> Result<bool, OpError> {
    let Transfer { from, to, amount, .. } = transfer;
    let rng = &context.rng;
    client.begin().await?;
    let get = Op::Get { table: Table::Accounts, key: from, lock: rng.one_in(2) };
    let Some(balance) = client.execute(&get).await?.value() else {
        return Err(OpError::Unexpected(format!("account {from} is gone")));
    };
    if balance < amount {
        client.rollback().await;
        return Ok(false);
    }
    if rng.one_in(4) {
        context.pause(Duration::from_millis(2)).await;
    }
    let debit = if rng.one_in(2) {
        Op::Add { table: Table::Accounts, key: from, delta: -amount }
    } else {
        Op::Set { table: Table::Accounts, key: from, value: balance - amount }
    };
    client.execute(&debit).await?;
    client.execute(&Op::Add { table: Table::Accounts, key: to, delta: amount }).await?;
    client.execute(&Op::Insert { table: Table::Ledger, key: id, value: encode(transfer) }).await?;
    commit_or_roll_back(client, context, 20).await
}

/// Rolls back with a probability of 1 in `one_in`, and otherwise commits. Returns true if it
/// committed.
pub async fn commit_or_roll_back<C: Client>(
    client: &mut C,
    context: &ClientContext,
    one_in: u64,
) -> Result<bool, OpError> {
    if context.rng.one_in(one_in) {
        client.rollback().await;
        return Ok(false);
    }
    client.commit().await?;
    Ok(true)
}

/// Checks the total in one snapshot, and sometimes that a second read gives the same rows.
async fn read_snapshot<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    client.begin().await?;
    let rows = balances(client, context).await?;
    check_sum(context, "a snapshot", &rows);
    if context.rng.one_in(2) {
        context.pause(Duration::from_millis(200)).await;
        let again = balances(client, context).await?;
        if again != rows {
            context
                .recorder
                .report_violation(format!("a snapshot changed under its reader: {rows:?}, then {again:?}"));
        }
    }
    client.commit().await
}

/// Reads all accounts in key order with one statement.
pub async fn balances<C: Client>(
    client: &mut C,
    context: &ClientContext,
) -> Result<Vec<(i64, i64)>, OpError> {
    let by_index = context.by_index && context.rng.one_in(2);
    let op = if by_index { Op::Sql(BALANCES_VIA_INDEX.into()) } else { Op::Scan { table: Table::Accounts } };
    Ok(client.execute(&op).await?.rows_if_any())
}

/// Reads the accounts as of the current time and records the result, or repeats a recorded
/// historical read. A repeated read must return the same rows or fail as too old.
async fn read_historical<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let remembered = context.recorder.invoke(|h| {
        let back = context.rng.below(6) as usize;
        h.snapshots.len().checked_sub(back).and_then(|index| h.snapshots.get(index)).cloned()
    });
    let (time, remembered) = match remembered {
        Some((time, rows)) => (time, Some(rows)),
        None => (client.current_time().await?, None),
    };
    let seen = match client.begin_as_of(&time).await {
        Ok(()) => client.execute(&Op::Scan { table: Table::Accounts }).await,
        Err(failure) => Err(failure),
    };
    let seen = match seen {
        Ok(seen) => seen.rows(),
        Err(OpError::TooOld) => {
            client.rollback().await;
            return Ok(());
        }
        Err(failure) => return Err(failure),
    };
    client.commit().await?;
    match remembered {
        Some(rows) if rows != seen => {
            context.recorder.report_violation(format!("as of {time} there was {rows:?}, now it is {seen:?}"));
        }
        Some(_) => {}
        None => {
            // After the wall clock jumped back, the time may precede the creation of the accounts.
            if !seen.is_empty() {
                check_sum(context, "a historical read", &seen);
            }
            context.recorder.respond(|h| h.snapshots.push((time, seen)));
        }
    }
    Ok(())
}

/// Reports a violation if the accounts in a snapshot have the wrong total.
pub fn check_sum(context: &ClientContext, description: &str, rows: &[(i64, i64)]) {
    if let Err(message) = verify_total(rows) {
        context.recorder.report_violation(format!("{description}: {message}"));
    }
}

fn verify_total(rows: &[(i64, i64)]) -> Result<(), String> {
    let total: i64 = rows.iter().map(|(_, balance)| balance).sum();
    if rows.len() as i64 != ACCOUNTS || total != ACCOUNTS * OPENING_BALANCE {
        return Err(format!(
            "the accounts sum to {total} instead of {}: {rows:?}",
            ACCOUNTS * OPENING_BALANCE
        ));
    }
    Ok(())
}

/// Checks the final balances and the ledger against the recorded outcomes.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    client.begin().await?;
    let accounts = client.execute(&Op::Scan { table: Table::Accounts }).await?.rows();
    let ledger = client.execute(&Op::Scan { table: Table::Ledger }).await?.rows();
    client.commit().await?;
    if let Err(message) = verify_total(&accounts) {
        recorder.report_violation(message);
    }
    let mut expected: Vec<(i64, i64)> = (0..ACCOUNTS).map(|key| (key, OPENING_BALANCE)).collect();
    let violations: Vec<String> = recorder.with(|histories| {
        let mut violations = Vec::new();
        for (id, value) in &ledger {
            match histories.transfers.get(id) {
                Some(transfer) if encode(*transfer) == *value => {
                    expected[transfer.from as usize].1 -= transfer.amount;
                    expected[transfer.to as usize].1 += transfer.amount;
                    if transfer.outcome == Outcome::Aborted {
                        violations.push(format!("transfer {id} was rolled back and is in the ledger"));
                    }
                }
                _ => violations.push(format!("the ledger has {id} → {value}, which no client wrote")),
            }
        }
        for (id, transfer) in &histories.transfers {
            if transfer.outcome == Outcome::Committed && ledger.binary_search_by_key(id, |row| row.0).is_err()
            {
                violations.push(format!("transfer {id} was acknowledged and is lost: {transfer:?}"));
            }
        }
        violations
    });
    violations.into_iter().for_each(|description| recorder.report_violation(description));
    if accounts != expected {
        recorder.report_violation(format!(
            "the ledger makes {expected:?}, the accounts have {accounts:?}: half a transaction"
        ));
    }
    Ok(())
}

/// Encodes a transfer as a ledger value.
pub fn encode(transfer: Transfer) -> i64 {
    (transfer.from * 1000 + transfer.to) * 1000 + transfer.amount
}
