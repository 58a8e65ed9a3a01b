//! SERIALIZABLE transactions that learn whether a few facts hold, by any means: also from an error that they catch, a conflict that
//! they skip, or a write that they take back. Most change one of the facts, and whatever they have learnt has to fit one serial order
//! with that ([`crate::check::catch`]).
//!
//! Nothing else is read: a read that is remembered would make up for one that is not. A fact changes once, so new ones are set
//! up all the time. Those in `ties` have foreign keys from and to them; those in `facts` have none, and their commits may lie lower.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::check::catch::{Fact, Finding, Transaction};
use crate::client::{Answer, Client, Failure, Op};
use crate::history::{Course, Outcome, Recorder};

use super::Context;
use super::groups::PART;

/// Facts that are set up together. A transaction keeps to one group.
const GROUP: usize = 5;

/// One of so many of the oldest free facts is changed next, so that clients meet.
const OLDEST: usize = 3;

/// What a statement replies: how many rows it has given or written, or its SQLSTATE.
const NO_ROW: i64 = 0;
const A_ROW: i64 = 1;
const DIVISION: i64 = 22012;
const DANGLING: i64 = 23503;
const DUPLICATE: i64 = 23505;
const CHECK: i64 = 23514;

/// Each fact in `ties` has a post, which stays; no note does. The function replies for a statement, and takes it back.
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

/// The facts that hold.
const ALL: &str =
    "SELECT k, v FROM facts WHERE v IS NOT NULL UNION ALL SELECT k, v FROM ties WHERE v IS NOT NULL";

async fn run<C: Client>(client: &mut C, sql: &str) -> Result<Answer, Failure> {
    client.execute(&Op::Sql(sql.into())).await
}

/// Creates its tables.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), Failure> {
    for sql in SCHEMA {
        run(client, sql).await?;
    }
    Ok(())
}

/// One transaction.
pub async fn step<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let Context { recorder, rng, .. } = context;
    let writes = !rng.one_in(4);
    let chosen = recorder.invoke(|h| {
        let among = h.facts.free.len().min(OLDEST);
        let place = *h.facts.free.iter().nth(rng.below(among as u64) as usize)?;
        if writes {
            h.facts.free.remove(&place);
        }
        Some((place, h.facts.groups[place.0].clone()))
    });
    let Some((place, group)) = chosen else { return add_group(client, context).await };
    let own = writes.then_some(group[place.1]);
    let course = Course::begun(recorder.event(), client.gateway());
    let index = recorder.invoke(|h| {
        let changes = own.map(|fact| fact.key);
        h.facts.transactions.push(Transaction { course, findings: Vec::new(), changes });
        h.facts.transactions.len() - 1
    });
    let result = transaction(client, context, &group, own, index).await;
    let answered = recorder.event();
    recorder.answer(|h| {
        let course = &mut h.facts.transactions[index].course;
        course.end(answered, &result);
        if writes && course.outcome == Outcome::Aborted {
            h.facts.free.insert(place);
        }
    });
    result
}

/// Sets new facts up. Where it is unknown whether that was done, nobody looks at them.
async fn add_group<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let Context { recorder, rng, .. } = context;
    let mut group = Vec::new();
    client.begin().await?;
    for _ in 0..GROUP {
        let key = rng.below(2) as i64 * PART + recorder.unique();
        let table = *rng.choose(&["facts", "ties"]);
        let fact = Fact { key, table, keeps_row: rng.one_in(3), holds_at_first: rng.one_in(2) };
        if table == "ties" {
            run(client, &format!("INSERT INTO posts VALUES ({key})")).await?;
        }
        if fact.holds_at_first {
            run(client, &format!("INSERT INTO {table} VALUES ({key}, {key})")).await?;
        } else if fact.keeps_row {
            run(client, &format!("INSERT INTO {table} VALUES ({key}, NULL)")).await?;
        }
        group.push(fact);
    }
    client.commit().await?;
    recorder.committed();
    recorder.answer(|h| {
        let number = h.facts.groups.len();
        h.facts.groups.push(group);
        h.facts.free.extend((0..GROUP).map(|place| (number, place)));
    });
    Ok(())
}

/// Looks at some of a group, and changes its `own` before, between or behind that.
async fn transaction<C: Client>(
    client: &mut C,
    context: &Context,
    group: &[Fact],
    own: Option<Fact>,
    index: usize,
) -> Result<(), Failure> {
    let Context { recorder, rng, .. } = context;
    client.begin().await?;
    if rng.one_in(4) {
        // It is strict, and is not run again.
        run(client, "SET LOCAL cairn.retry_conflicts = off").await?;
    }
    let (mut findings, mut changed) = (Vec::new(), None);
    let last = rng.between(2, 3);
    let turn_of_change = rng.between(0, last);
    for turn in 0..=last {
        let fact = *rng.choose(group);
        if let Some(own) = own.filter(|_| turn == turn_of_change) {
            if !run(client, &change(own)).await?.changed() {
                return Err(Failure::Broken(format!("{own:?} is gone")));
            }
            changed = Some(own.key);
        } else if changed != Some(fact.key) {
            findings.extend(look(client, context, fact).await?);
        }
        context.pause(Duration::from_millis(10)).await;
    }
    // Before the commit, whose answer may never come. A replay on the server has to find the same.
    recorder.invoke(|h| h.facts.transactions[index].findings = findings);
    client.commit().await?;
    if own.is_some() {
        recorder.committed();
    }
    Ok(())
}

fn change(fact: Fact) -> String {
    let Fact { key, table, keeps_row, holds_at_first } = fact;
    match (keeps_row, holds_at_first) {
        (true, true) => format!("UPDATE {table} SET v = NULL WHERE k = {key}"),
        (true, false) => format!("UPDATE {table} SET v = {key} WHERE k = {key}"),
        (false, true) => format!("DELETE FROM {table} WHERE k = {key}"),
        (false, false) => format!("INSERT INTO {table} VALUES ({key}, {key})"),
    }
}

/// The statements that tell of a fact, each with its reply where that holds, and where it does not.
fn means(fact: Fact) -> Vec<(String, i64, i64)> {
    let Fact { key, table, keeps_row, .. } = fact;
    let (select, row) = (format!("SELECT k, v FROM {table} WHERE"), format!("k = {key} AND v IS NOT NULL"));
    let divides = format!("1 / (v - {key}) = 0");
    let mut all = vec![
        (format!("{select} {row}"), A_ROW, NO_ROW),
        (format!("SELECT 1, 1 WHERE EXISTS (SELECT 1 FROM {table} WHERE v = {key})"), A_ROW, NO_ROW),
        (format!("UPDATE {table} SET v = v WHERE {row}"), A_ROW, NO_ROW),
        (format!("DELETE FROM {table} WHERE v = {key}"), A_ROW, NO_ROW),
        (format!("UPDATE {table} SET v = -v WHERE {row}"), CHECK, NO_ROW),
        (format!("{select} k = {key} AND {divides}"), DIVISION, NO_ROW),
        (format!("{select} k >= {key} AND k < {key} + 1 AND {divides}"), DIVISION, NO_ROW),
    ];
    for lock in ["UPDATE", "SHARE", "KEY SHARE", "UPDATE SKIP LOCKED", "KEY SHARE SKIP LOCKED"] {
        all.push((format!("{select} {row} FOR {lock}"), A_ROW, NO_ROW));
    }
    // One that meets it in the index, and one in the table.
    let rivals = [Some(format!("-{key}, {key}")), (!keeps_row).then(|| format!("{key}, NULL"))];
    for rival in rivals.into_iter().flatten() {
        all.push((format!("INSERT INTO {table} VALUES ({rival})"), DUPLICATE, A_ROW));
        all.push((format!("INSERT INTO {table} VALUES ({rival}) ON CONFLICT DO NOTHING"), NO_ROW, A_ROW));
    }
    if table == "ties" {
        all.push((format!("DELETE FROM posts WHERE k = {key}"), DANGLING, A_ROW));
        if !keeps_row {
            all.push((format!("INSERT INTO notes VALUES ({key})"), A_ROW, DANGLING));
        }
    }
    all
}

/// Finds out whether a fact holds, and leaves nothing written.
async fn look<C: Client>(client: &mut C, context: &Context, fact: Fact) -> Result<Option<Finding>, Failure> {
    let (sql, if_holds, if_not) = context.rng.choose(&means(fact)).clone();
    let (reply, by) = if context.rng.one_in(4) {
        let call = format!("SELECT 0, attempt('{sql}')");
        (run(client, &call).await?.value().expect("a function gives a row"), call)
    } else {
        (attempt(client, context, &sql).await?, sql)
    };
    if reply != if_holds && reply != if_not {
        return Err(Failure::Broken(format!("{by} has replied {reply}")));
    }
    let holds = reply == if_holds;
    // Nothing is said of a row that is passed over.
    let tells = holds || !by.contains("SKIP LOCKED");
    Ok(tells.then_some(Finding { key: fact.key, is_changed: holds != fact.holds_at_first, by }))
}

/// The reply of a statement under a savepoint.
async fn attempt<C: Client>(client: &mut C, context: &Context, sql: &str) -> Result<i64, Failure> {
    run(client, "SAVEPOINT s").await?;
    let (reply, may_stay) = match run(client, sql).await {
        Ok(Answer::Changed(rows)) => (rows as i64, rows == 0),
        Ok(answer) => (answer.rows().len() as i64, true),
        Err(Failure::Duplicate) => (DUPLICATE, false),
        Err(Failure::Dangling) => (DANGLING, false),
        Err(Failure::Broken(why)) if why.starts_with("23514") => (CHECK, false),
        Err(Failure::Broken(why)) if why.starts_with("22012") => (DIVISION, false),
        Err(failure) => return Err(failure),
    };
    let end = if may_stay && context.rng.one_in(2) { "RELEASE s" } else { "ROLLBACK TO s" };
    run(client, end).await?;
    Ok(reply)
}

/// A last look at every fact, as one transaction of the history: it tells what became of those whose outcome is unknown.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), Failure> {
    let mut course = Course::begun(recorder.event(), client.gateway());
    let rows = run(client, ALL).await?.rows_if_any();
    course.end(recorder.event(), &Ok(()));
    if let Some(row) = rows.iter().find(|(key, value)| key != value) {
        recorder.violation(format!("a row that was taken back is there: {row:?}"));
    }
    let holding: BTreeSet<i64> = rows.iter().map(|(key, _)| *key).collect();
    let finding = |fact: &Fact| Finding {
        key: fact.key,
        is_changed: holding.contains(&fact.key) != fact.holds_at_first,
        by: "the last look".into(),
    };
    recorder.invoke(|h| {
        let findings = h.facts.groups.iter().flatten().map(finding).collect();
        h.facts.transactions.push(Transaction { course, findings, changes: None });
    });
    Ok(())
}
