//! The catch workload: SERIALIZABLE transactions observe *facts* (whether a row exists) by any
//! means, including a caught error, a skipped conflict or a rolled-back write. Most also change one
//! fact. All observations and changes must fit one serial order; see [`crate::check::catch`].
//!
//! The transactions read nothing else, because a tracked read could mask one that the database
//! fails to track. A fact changes only once, so new ones are created continuously. Facts in `ties`
//! have foreign keys in both directions. Those in `facts` have none, so their transactions may
//! commit at a lower timestamp.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::check::catch::{Fact, FactTxn, Observation};
use crate::client::{Client, Op, OpError, OpResult};
use crate::history::{Execution, Outcome, Recorder};

use super::ClientContext;
use super::groups::PARTITION_SIZE;

/// Number of facts that are created together. A transaction uses only one group.
const GROUP_SIZE: usize = 5;

/// The next fact to change is chosen among this many of the oldest free ones, so that clients
/// conflict.
const OLDEST_CANDIDATES: usize = 3;

/// Result codes of a statement: the number of rows returned or written, or its SQLSTATE.
const NO_ROW: i64 = 0;
const ONE_ROW: i64 = 1;
const DIVISION_BY_ZERO: i64 = 22012;
const FOREIGN_KEY_VIOLATION: i64 = 23503;
const UNIQUE_VIOLATION: i64 = 23505;
const CHECK_VIOLATION: i64 = 23514;

/// Each fact in `ties` has a permanent row in `posts`. Rows in `notes` are always rolled back. The
/// function `attempt` runs a statement, rolls it back and returns its result code.
const SCHEMA: [&str; 7] = [
    "CREATE TABLE facts (k bigint PRIMARY KEY, v bigint CHECK (v > 0))",
    "CREATE UNIQUE INDEX facts_v ON facts (v)",
    "CREATE TABLE posts (k bigint PRIMARY KEY)",
    "CREATE TABLE ties (k bigint PRIMARY KEY, v bigint CHECK (v > 0) REFERENCES posts)",
    "CREATE UNIQUE INDEX ties_v ON ties (v)",
    "CREATE TABLE notes (k bigint REFERENCES ties)",
    "CREATE FUNCTION attempt(command text) RETURNS bigint LANGUAGE plpgsql AS $$ DECLARE n bigint; \
     BEGIN EXECUTE command; GET DIAGNOSTICS n = ROW_COUNT; RAISE no_data_found; \
     EXCEPTION WHEN no_data_found THEN RETURN n; \
     WHEN integrity_constraint_violation OR division_by_zero THEN RETURN SQLSTATE::bigint; END $$",
];

/// Selects the facts that are true.
const SELECT_TRUE_FACTS: &str =
    "SELECT k, v FROM facts WHERE v IS NOT NULL UNION ALL SELECT k, v FROM ties WHERE v IS NOT NULL";

async fn run<C: Client>(client: &mut C, sql: &str) -> Result<OpResult, OpError> {
    client.execute(&Op::Sql(sql.into())).await
}

/// Creates the workload's tables.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for sql in SCHEMA {
        run(client, sql).await?;
    }
    Ok(())
}

/// Runs one transaction, or creates new facts if none is free.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let writes = !rng.one_in(4);
    let chosen = recorder.invoke(|h| {
        let candidates = h.facts.free.len().min(OLDEST_CANDIDATES);
        let position = *h.facts.free.iter().nth(rng.below(candidates as u64) as usize)?;
        if writes {
            h.facts.free.remove(&position);
        }
        Some((position, h.facts.groups[position.0].clone()))
    });
    let Some((position, group)) = chosen else { return add_group(client, context).await };
    let target = writes.then_some(group[position.1]);
    let execution = Execution::start(recorder.next_event(), client.gateway());
    let index = recorder.invoke(|h| {
        let changes = target.map(|fact| fact.key);
        h.facts.transactions.push(FactTxn { execution, observations: Vec::new(), changes });
        h.facts.transactions.len() - 1
    });
    let result = transaction(client, context, &group, target, index).await;
    let completed = recorder.next_event();
    recorder.respond(|h| {
        let execution = &mut h.facts.transactions[index].execution;
        execution.end(completed, &result);
        if writes && execution.outcome == Outcome::Aborted {
            h.facts.free.insert(position);
        }
    });
    result
}

/// Creates a group of facts. The group is not used if the outcome is unknown.
async fn add_group<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let mut group = Vec::new();
    client.begin().await?;
    for _ in 0..GROUP_SIZE {
        let key = rng.below(2) as i64 * PARTITION_SIZE + recorder.unique();
        let table = *rng.choose(&["facts", "ties"]);
        let fact = Fact { key, table, keeps_row: rng.one_in(3), initially_true: rng.one_in(2) };
        if table == "ties" {
            run(client, &format!("INSERT INTO posts VALUES ({key})")).await?;
        }
        if fact.initially_true {
            run(client, &format!("INSERT INTO {table} VALUES ({key}, {key})")).await?;
        } else if fact.keeps_row {
            run(client, &format!("INSERT INTO {table} VALUES ({key}, NULL)")).await?;
        }
        group.push(fact);
    }
    client.commit().await?;
    recorder.count_commit();
    recorder.respond(|h| {
        let number = h.facts.groups.len();
        h.facts.groups.push(group);
        h.facts.free.extend((0..GROUP_SIZE).map(|position| (number, position)));
    });
    Ok(())
}

/// Observes some facts of a group, and changes `target` before, between or after the observations.
async fn transaction<C: Client>(
    client: &mut C,
    context: &ClientContext,
    group: &[Fact],
    target: Option<Fact>,
    index: usize,
) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    client.begin().await?;
    if rng.one_in(4) {
        // Disable automatic retries, so that a conflict fails the transaction.
        run(client, "SET LOCAL cairn.retry_conflicts = off").await?;
    }
    let (mut observations, mut changed) = (Vec::new(), None);
    let last = rng.between(2, 3);
    let change_step = rng.between(0, last);
    for step_index in 0..=last {
        let fact = *rng.choose(group);
        if let Some(target) = target.filter(|_| step_index == change_step) {
            if !run(client, &change_sql(target)).await?.changed() {
                return Err(OpError::Unexpected(format!("{target:?} is gone")));
            }
            changed = Some(target.key);
        } else if changed != Some(fact.key) {
            observations.extend(observe(client, context, fact).await?);
        }
        context.pause(Duration::from_millis(10)).await;
    }
    // Record before the commit, whose response may never arrive. A retry on the server must make
    // the same observations.
    recorder.invoke(|h| h.facts.transactions[index].observations = observations);
    client.commit().await?;
    if target.is_some() {
        recorder.count_commit();
    }
    Ok(())
}

fn change_sql(fact: Fact) -> String {
    let Fact { key, table, keeps_row, initially_true } = fact;
    match (keeps_row, initially_true) {
        (true, true) => format!("UPDATE {table} SET v = NULL WHERE k = {key}"),
        (true, false) => format!("UPDATE {table} SET v = {key} WHERE k = {key}"),
        (false, true) => format!("DELETE FROM {table} WHERE k = {key}"),
        (false, false) => format!("INSERT INTO {table} VALUES ({key}, {key})"),
    }
}

/// Returns the statements that reveal a fact, each with its result code if the fact is true and if
/// it is false.
fn probe_statements(fact: Fact) -> Vec<(String, i64, i64)> {
    let Fact { key, table, keeps_row, .. } = fact;
    let (select, row) = (format!("SELECT k, v FROM {table} WHERE"), format!("k = {key} AND v IS NOT NULL"));
    let divides = format!("1 / (v - {key}) = 0");
    let mut all = vec![
        (format!("{select} {row}"), ONE_ROW, NO_ROW),
        (format!("SELECT 1, 1 WHERE EXISTS (SELECT 1 FROM {table} WHERE v = {key})"), ONE_ROW, NO_ROW),
        (format!("UPDATE {table} SET v = v WHERE {row}"), ONE_ROW, NO_ROW),
        (format!("DELETE FROM {table} WHERE v = {key}"), ONE_ROW, NO_ROW),
        (format!("UPDATE {table} SET v = -v WHERE {row}"), CHECK_VIOLATION, NO_ROW),
        (format!("{select} k = {key} AND {divides}"), DIVISION_BY_ZERO, NO_ROW),
        (format!("{select} k >= {key} AND k < {key} + 1 AND {divides}"), DIVISION_BY_ZERO, NO_ROW),
    ];
    for lock in ["UPDATE", "SHARE", "KEY SHARE", "UPDATE SKIP LOCKED", "KEY SHARE SKIP LOCKED"] {
        all.push((format!("{select} {row} FOR {lock}"), ONE_ROW, NO_ROW));
    }
    // One row that conflicts with the fact in the unique index, and one in the primary key.
    let conflicting_rows = [Some(format!("-{key}, {key}")), (!keeps_row).then(|| format!("{key}, NULL"))];
    for values in conflicting_rows.into_iter().flatten() {
        all.push((format!("INSERT INTO {table} VALUES ({values})"), UNIQUE_VIOLATION, ONE_ROW));
        all.push((format!("INSERT INTO {table} VALUES ({values}) ON CONFLICT DO NOTHING"), NO_ROW, ONE_ROW));
    }
    if table == "ties" {
        all.push((format!("DELETE FROM posts WHERE k = {key}"), FOREIGN_KEY_VIOLATION, ONE_ROW));
        if !keeps_row {
            all.push((format!("INSERT INTO notes VALUES ({key})"), ONE_ROW, FOREIGN_KEY_VIOLATION));
        }
    }
    all
}

/// Observes a fact without leaving any write. Returns `None` if the result is inconclusive.
async fn observe<C: Client>(
    client: &mut C,
    context: &ClientContext,
    fact: Fact,
) -> Result<Option<Observation>, OpError> {
    let (sql, if_holds, if_not) = context.rng.choose(&probe_statements(fact)).clone();
    let (code, statement) = if context.rng.one_in(4) {
        let call = format!("SELECT 0, attempt('{sql}')");
        (run(client, &call).await?.value().expect("a function gives a row"), call)
    } else {
        (attempt(client, context, &sql).await?, sql)
    };
    if code != if_holds && code != if_not {
        return Err(OpError::Unexpected(format!("{statement} returned {code}")));
    }
    let holds = code == if_holds;
    // With SKIP LOCKED, an empty result may only mean that the row was locked.
    let is_conclusive = holds || !statement.contains("SKIP LOCKED");
    Ok(is_conclusive.then_some(Observation {
        key: fact.key,
        is_changed: holds != fact.initially_true,
        statement,
    }))
}

/// Runs a statement under a savepoint and returns its result code.
async fn attempt<C: Client>(client: &mut C, context: &ClientContext, sql: &str) -> Result<i64, OpError> {
    run(client, "SAVEPOINT s").await?;
    let (code, can_release) = match run(client, sql).await {
        Ok(OpResult::Changed(rows)) => (rows as i64, rows == 0),
        Ok(result) => (result.rows().len() as i64, true),
        Err(OpError::Duplicate) => (UNIQUE_VIOLATION, false),
        Err(OpError::ForeignKey) => (FOREIGN_KEY_VIOLATION, false),
        Err(OpError::Unexpected(message)) if message.starts_with("23514") => (CHECK_VIOLATION, false),
        Err(OpError::Unexpected(message)) if message.starts_with("22012") => (DIVISION_BY_ZERO, false),
        Err(failure) => return Err(failure),
    };
    let end = if can_release && context.rng.one_in(2) { "RELEASE s" } else { "ROLLBACK TO s" };
    run(client, end).await?;
    Ok(code)
}

/// Reads every fact and records that as a final transaction. This resolves the unknown outcomes.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    let mut execution = Execution::start(recorder.next_event(), client.gateway());
    let rows = run(client, SELECT_TRUE_FACTS).await?.rows_if_any();
    execution.end(recorder.next_event(), &Ok(()));
    if let Some(row) = rows.iter().find(|(key, value)| key != value) {
        recorder.report_violation(format!("a rolled-back row is present: {row:?}"));
    }
    let true_keys: BTreeSet<i64> = rows.iter().map(|(key, _)| *key).collect();
    let observe_fact = |fact: &Fact| Observation {
        key: fact.key,
        is_changed: true_keys.contains(&fact.key) != fact.initially_true,
        statement: "the final read".into(),
    };
    recorder.invoke(|h| {
        let observations = h.facts.groups.iter().flatten().map(observe_fact).collect();
        h.facts.transactions.push(FactTxn { execution, observations, changes: None });
    });
    Ok(())
}
