//! The set workload: inserts and deletes of unique elements.
//!
//! Acknowledged changes must be visible, changes with an unknown outcome may be, and no element may
//! appear twice. The secondary index must match the table in every snapshot.

use crate::client::{Client, Op, OpError, Table};
use crate::history::{Element, Histories, Outcome, Recorder};

use super::ClientContext;

/// Number of distinct values. It is small, so that the index entries of several rows are adjacent.
const VALUES: i64 = 7;

/// Runs one insert, delete, update or read.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    match context.rng.below(20) {
        0 => check_index(client, context).await,
        1..=6 => delete(client, context).await,
        7 => insert_duplicate(client, context).await,
        8 | 9 => move_value(client, context).await,
        _ => insert(client, context).await,
    }
}

async fn insert<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let recorder = &context.recorder;
    let key = recorder.unique();
    recorder.invoke(|h| {
        h.elements.insert(key, Element { inserted: Outcome::Unknown, deleted: None, reinsertions: 0 })
    });
    let result = client.execute(&Op::Insert { table: Table::Items, key, value: key % VALUES }).await;
    let outcome = autocommit_outcome(recorder, &result);
    recorder.respond(|h| element(h, key).inserted = outcome);
    result.map(|_| ())
}

async fn delete<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let recorder = &context.recorder;
    let Some(key) = pick(context, |e| e.inserted == Outcome::Committed && e.deleted.is_none()) else {
        return Ok(());
    };
    recorder.invoke(|h| element(h, key).deleted = Some(Outcome::Unknown));
    let result = client.execute(&Op::Delete { table: Table::Items, key }).await;
    if matches!(&result, Ok(op_result) if !op_result.clone().changed()) {
        recorder.report_violation(format!("element {key} was inserted and is not there to be deleted"));
    }
    let outcome = autocommit_outcome(recorder, &result);
    recorder.respond(|h| element(h, key).deleted = (outcome != Outcome::Aborted).then_some(outcome));
    result.map(|_| ())
}

/// Inserts an existing element, which must fail. It may succeed only if another client has deleted
/// the element in the meantime; the element may then be present again.
async fn insert_duplicate<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let present = |e: &Element| e.inserted == Outcome::Committed && e.deleted.is_none();
    let Some(key) = pick(context, present) else { return Ok(()) };
    let recorder = &context.recorder;
    recorder.invoke(|h| element(h, key).reinsertions += 1);
    let result = client.execute(&Op::Insert { table: Table::Items, key, value: key % VALUES }).await;
    match result {
        Err(OpError::Duplicate) => {
            recorder.respond(|h| element(h, key).reinsertions -= 1);
            client.rollback().await;
            Ok(())
        }
        Ok(_) => {
            if recorder.with(|h| h.elements[&key].deleted.is_none()) {
                recorder.report_violation(format!("element {key} was inserted twice"));
            }
            recorder.count_commit();
            Ok(())
        }
        Err(failure) => {
            if matches!(failure, OpError::Retry(_)) {
                recorder.respond(|h| element(h, key).reinsertions -= 1);
            }
            Err(failure)
        }
    }
}

/// Changes an element's value and changes it back, in one transaction that must see its own index
/// entry.
async fn move_value<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let present = |e: &Element| e.inserted == Outcome::Committed && e.deleted.is_none();
    let Some(key) = pick(context, present) else { return Ok(()) };
    let other_value = VALUES + key % 3;
    client.begin().await?;
    let moved = client.execute(&Op::Set { table: Table::Items, key, value: other_value }).await?.changed();
    let found = client.execute(&Op::ScanByValue { table: Table::Items, value: other_value }).await?.rows();
    if moved != found.iter().any(|row| row.0 == key) {
        context.recorder.report_violation(format!("a transaction does not see its own index entry of {key}"));
    }
    client.execute(&Op::Set { table: Table::Items, key, value: key % VALUES }).await?;
    client.commit().await?;
    if moved {
        context.recorder.count_commit();
    }
    Ok(())
}

/// Compares the table and the index in one snapshot.
async fn check_index<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    client.begin().await?;
    let result = compare(client).await?;
    client.commit().await?;
    if let Err(message) = result {
        context.recorder.report_violation(message);
    }
    Ok(())
}

/// Compares the table and the index. Returns the rows, or a description of the mismatch.
async fn compare<C: Client>(client: &mut C) -> Result<Result<Vec<(i64, i64)>, String>, OpError> {
    let rows = client.execute(&Op::Scan { table: Table::Items }).await?.rows();
    if !rows.windows(2).all(|pair| pair[0].0 < pair[1].0) {
        return Ok(Err(format!("a scan is out of order or shows a key twice: {rows:?}")));
    }
    for value in 0..VALUES + 3 {
        let by_index = client.execute(&Op::ScanByValue { table: Table::Items, value }).await?.rows();
        let by_scan: Vec<_> = rows.iter().copied().filter(|row| row.1 == value).collect();
        if by_index != by_scan {
            return Ok(Err(format!("value {value}: the index has {by_index:?}, the table {by_scan:?}")));
        }
    }
    Ok(Ok(rows))
}

/// Checks the final content against the recorded outcomes.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    client.begin().await?;
    let compared = compare(client).await?;
    client.commit().await?;
    let rows = match compared {
        Ok(rows) => rows,
        Err(why) => {
            recorder.report_violation(why);
            return Ok(());
        }
    };
    let violations = recorder.with(|histories| find_violations(histories, &rows));
    violations.into_iter().for_each(|message| recorder.report_violation(message));
    Ok(())
}

fn find_violations(histories: &Histories, rows: &[(i64, i64)]) -> Vec<String> {
    let mut violations = Vec::new();
    for (key, element) in &histories.elements {
        let is_present = rows.binary_search_by_key(key, |row| row.0).is_ok();
        let must = element.inserted == Outcome::Committed && element.deleted.is_none();
        let gone = element.inserted == Outcome::Aborted || element.deleted == Some(Outcome::Committed);
        let must_not = gone && element.reinsertions == 0;
        if must && !is_present {
            violations.push(format!("element {key} was acknowledged and is lost"));
        }
        if must_not && is_present {
            violations.push(format!("element {key} is there: {element:?}"));
        }
    }
    violations.extend(
        rows.iter().filter(|row| row.1 != row.0 % VALUES).map(|row| format!("element {row:?} is half moved")),
    );
    violations
}

/// Returns the outcome of an autocommit statement, and counts it if it committed.
pub fn autocommit_outcome<T>(recorder: &Recorder, result: &Result<T, OpError>) -> Outcome {
    match result {
        Ok(_) => {
            recorder.count_commit();
            Outcome::Committed
        }
        Err(OpError::Retry(_)) => Outcome::Aborted,
        Err(_) => Outcome::Unknown,
    }
}

fn element(histories: &mut Histories, key: i64) -> &mut Element {
    histories.elements.get_mut(&key).expect("its insertion was recorded")
}

/// Returns a random recent element that satisfies the predicate.
fn pick(context: &ClientContext, predicate: impl Fn(&Element) -> bool) -> Option<i64> {
    context.recorder.with(|h| {
        let found: Vec<i64> =
            h.elements.iter().rev().filter(|(_, e)| predicate(e)).map(|(k, _)| *k).take(16).collect();
        if found.is_empty() { None } else { Some(*context.rng.choose(&found)) }
    })
}
