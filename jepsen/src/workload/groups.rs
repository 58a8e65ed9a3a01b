//! Two workloads on groups of 3 rows with widely separated keys; see [`crate::check::group`].
//!
//! In *long fork*, any clients insert the rows of a group. In *sequential*, one client inserts them
//! one after another. Readers read the latest groups.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::group::{GroupHistory, RowSet};
use crate::client::{Client, Op, OpError, Table};
use crate::history::{Histories, Recorder};
use crate::sql_text;

use super::ClientContext;
use super::set::autocommit_outcome;

/// Size of each partition of a table's key space. A group has one row in each partition.
pub const PARTITION_SIZE: i64 = 1_000_000_000;

pub const PARTITIONS: u64 = 3;

const ALL_ROWS: RowSet = (1 << PARTITIONS) - 1;

pub async fn set_up<C: Client>(client: &mut C, table: Table) -> Result<(), OpError> {
    client.execute(&Op::Sql(sql_text::create_table(table))).await.map(|_| ())
}

/// Runs a long fork step: inserts a missing row of the latest group, or reads a group.
pub async fn long_fork_step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let table = Table::Forks;
    if context.rng.one_in(2) {
        return read(client, context, table).await;
    }
    let parts = shuffled_partitions(context);
    let (number, part) = context.recorder.invoke(|h| {
        let groups = groups(h, table);
        if groups.last().is_none_or(|group| group.started_rows() == ALL_ROWS) {
            groups.push(GroupHistory::default());
        }
        let number = groups.len() - 1;
        let part = parts.into_iter().find(|part| groups[number].started_rows() & (1 << part) == 0);
        let part = part.expect("the group has a missing row");
        groups[number].begin(1 << part);
        (number, part)
    });
    insert(client, &context.recorder, table, number, part).await
}

/// Runs a sequential step: inserts the rows of a new group until one fails, or reads a group.
pub async fn sequential_step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let (table, recorder) = (Table::Chains, &context.recorder);
    if !context.rng.one_in(3) {
        return read(client, context, table).await;
    }
    let number = recorder.invoke(|h| {
        groups(h, table).push(GroupHistory::default());
        groups(h, table).len() - 1
    });
    // Give readers time to start on the new group.
    context.pause(Duration::from_millis(20)).await;
    for part in shuffled_partitions(context) {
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
) -> Result<(), OpError> {
    let result = client.execute(&Op::Insert { table, key: key(number, part), value: 1 << part }).await;
    let outcome = autocommit_outcome(recorder, &result);
    recorder.respond(|h| groups(h, table)[number].end(1 << part, outcome));
    result.map(|_| ())
}

/// Reads one of the latest groups in one snapshot.
async fn read<C: Client>(client: &mut C, context: &ClientContext, table: Table) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    let back = 1 + usize::from(rng.one_in(4));
    let chosen = recorder.invoke(|h| {
        let number = groups(h, table).len().checked_sub(back)?;
        Some((number, groups(h, table)[number].visible_rows()))
    });
    let Some((number, before)) = chosen else { return Ok(()) };
    let keys = shuffled_partitions(context).map(|part| key(number, part));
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
    recorder.respond(|h| check_read(h, table, number, before, seen));
    Ok(())
}

/// Reads and checks all groups at the end.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder, table: Table) -> Result<(), OpError> {
    let mut found: BTreeMap<usize, RowSet> = BTreeMap::new();
    for (key, row) in client.execute(&Op::Scan { table }).await?.rows() {
        *found.entry((key % PARTITION_SIZE) as usize).or_default() += row;
    }
    recorder.invoke(|h| {
        for number in 0..groups(h, table).len() {
            let before = groups(h, table)[number].visible_rows();
            check_read(h, table, number, before, found.get(&number).copied().unwrap_or(0));
        }
    });
    Ok(())
}

fn check_read(histories: &mut Histories, table: Table, number: usize, before: RowSet, seen: RowSet) {
    if let Err(message) = groups(histories, table)[number].read(before, seen, table == Table::Chains) {
        histories.violations.push(format!("group {number} of {}: {message}", table.name()));
    }
}

fn groups(histories: &mut Histories, table: Table) -> &mut Vec<GroupHistory> {
    histories.groups.entry(table).or_default()
}

fn key(number: usize, part: u64) -> i64 {
    part as i64 * PARTITION_SIZE + number as i64
}

fn shuffled_partitions(context: &ClientContext) -> [u64; PARTITIONS as usize] {
    let (first, stride) = (context.rng.below(PARTITIONS), context.rng.between(1, 2));
    [0, 1, 2].map(|index| (first + index * stride) % PARTITIONS)
}
