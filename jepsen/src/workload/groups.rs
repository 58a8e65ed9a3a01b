//! Two workloads on groups of three rows that lie far from one another ([`crate::check::group`]). In *long fork* the rows of a group
//! are inserted by whoever comes; in *sequential* by one client, one after the other. Readers read the newest groups.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::group::{Group, Members};
use crate::client::{Client, Failure, Op, Table};
use crate::history::{Histories, Recorder};
use crate::sql_text;

use super::Context;
use super::set::outcome;

/// Keys in each part of a table: a group has a row in each.
pub const PART: i64 = 1_000_000_000;

/// Parts of a table.
pub const PARTS: u64 = 3;

const ALL: Members = (1 << PARTS) - 1;

/// Creates a table.
pub async fn set_up<C: Client>(client: &mut C, table: Table) -> Result<(), Failure> {
    client.execute(&Op::Sql(sql_text::create_table(table))).await.map(|_| ())
}

/// Inserts a row that the newest group lacks, or reads.
pub async fn fork<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let table = Table::Forks;
    if context.rng.one_in(2) {
        return read(client, context, table).await;
    }
    let parts = in_any_order(context);
    let (number, part) = context.recorder.invoke(|h| {
        let groups = groups(h, table);
        if groups.last().is_none_or(|group| group.begun() == ALL) {
            groups.push(Group::default());
        }
        let number = groups.len() - 1;
        let part = parts.into_iter().find(|part| groups[number].begun() & (1 << part) == 0);
        let part = part.expect("it lacks one");
        groups[number].begin(1 << part);
        (number, part)
    });
    insert(client, &context.recorder, table, number, part).await
}

/// Inserts the rows of a new group, for as long as they are acknowledged, or reads.
pub async fn chain<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let (table, recorder) = (Table::Chains, &context.recorder);
    if !context.rng.one_in(3) {
        return read(client, context, table).await;
    }
    let number = recorder.invoke(|h| {
        groups(h, table).push(Group::default());
        groups(h, table).len() - 1
    });
    // Readers begin meanwhile.
    context.pause(Duration::from_millis(20)).await;
    for part in in_any_order(context) {
        recorder.invoke(|h| groups(h, table)[number].begin(1 << part));
        insert(client, recorder, table, number, part).await?;
    }
    Ok(())
}

async fn insert<C: Client>(
    client: &mut C,
    recorder: &Recorder,
    table: Table,
    number: usize,
    part: u64,
) -> Result<(), Failure> {
    let result = client.execute(&Op::Insert { table, key: key(number, part), value: 1 << part }).await;
    let outcome = outcome(recorder, &result);
    recorder.answer(|h| groups(h, table)[number].end(1 << part, outcome));
    result.map(|_| ())
}

/// Reads one of the newest groups in one snapshot.
async fn read<C: Client>(client: &mut C, context: &Context, table: Table) -> Result<(), Failure> {
    let Context { recorder, rng, .. } = context;
    let back = 1 + usize::from(rng.one_in(4));
    let chosen = recorder.invoke(|h| {
        let number = groups(h, table).len().checked_sub(back)?;
        Some((number, groups(h, table)[number].there()))
    });
    let Some((number, before)) = chosen else { return Ok(()) };
    let keys = in_any_order(context).map(|part| key(number, part));
    let mut seen = 0;
    if rng.one_in(3) {
        let ([a, b, c], name) = (keys, table.name());
        let sql = format!("SELECT count(*), coalesce(sum(v), 0) FROM {name} WHERE k IN ({a}, {b}, {c})");
        seen = client.execute(&Op::Sql(sql)).await?.value().unwrap_or(0);
    } else {
        client.begin().await?;
        if rng.one_in(2) {
            client.execute(&Op::Sql("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ".into())).await?;
        }
        for key in keys {
            seen += client.execute(&Op::Get { table, key, lock: false }).await?.value().unwrap_or(0);
            context.pause(Duration::from_millis(10)).await;
        }
        client.commit().await?;
    }
    recorder.answer(|h| judge(h, table, number, before, seen));
    Ok(())
}

/// A last read of all groups.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder, table: Table) -> Result<(), Failure> {
    let mut found: BTreeMap<usize, Members> = BTreeMap::new();
    for (key, row) in client.execute(&Op::Scan { table }).await?.rows() {
        *found.entry((key % PART) as usize).or_default() += row;
    }
    recorder.invoke(|h| {
        for number in 0..groups(h, table).len() {
            let before = groups(h, table)[number].there();
            judge(h, table, number, before, found.get(&number).copied().unwrap_or(0));
        }
    });
    Ok(())
}

fn judge(histories: &mut Histories, table: Table, number: usize, before: Members, seen: Members) {
    if let Err(why) = groups(histories, table)[number].read(before, seen, table == Table::Chains) {
        histories.violations.push(format!("group {number} of {}: {why}", table.name()));
    }
}

fn groups(histories: &mut Histories, table: Table) -> &mut Vec<Group> {
    histories.groups.entry(table).or_default()
}

fn key(number: usize, part: u64) -> i64 {
    part as i64 * PART + number as i64
}

fn in_any_order(context: &Context) -> [u64; PARTS as usize] {
    let (first, stride) = (context.rng.below(PARTS), context.rng.between(1, 2));
    [0, 1, 2].map(|turn| (first + turn * stride) % PARTS)
}
