//! The references workload: no snapshot may contain a dangling foreign key, at any isolation level.
//!
//! Parents are deleted and their keys updated, while referencing rows are written by every kind of
//! statement. `children` block such changes to their parents. `heirs` use CASCADE and are checked
//! at commit. Foreign keys exist only in SQL, so the statements are SQL text.

use std::time::Duration;

use cairn_kv::sim::SimRng;

use crate::client::{Client, Op, OpError, Table};
use crate::history::Recorder;

use super::ClientContext;

const PARENTS: u64 = 5;
const CHILDREN: u64 = 12;

/// Children loaded with COPY have keys from this value up.
const FIRST_COPY_KEY: i64 = 1_000;

const TABLES: [&str; 5] = [
    "CREATE TABLE parents (k bigint PRIMARY KEY, v bigint NOT NULL)",
    "CREATE TABLE children (k bigint PRIMARY KEY, v bigint REFERENCES parents)",
    "CREATE INDEX children_v ON children (v)",
    "CREATE TABLE heirs (k bigint PRIMARY KEY, v bigint REFERENCES parents \
     ON DELETE CASCADE ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED)",
    "INSERT INTO parents SELECT k, 0 FROM generate_series(0, 2) k",
];

/// Selects the number of orphans and the smallest orphan key.
const ORPHANS: &str = "SELECT count(*), coalesce(min(k), 0) \
     FROM (SELECT * FROM children UNION ALL SELECT * FROM heirs) c \
     WHERE v IS NOT NULL AND NOT EXISTS (SELECT 1 FROM parents p WHERE p.k = c.v)";

/// Creates the workload's tables.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for sql in TABLES {
        client.execute(&Op::Sql(sql.into())).await?;
    }
    Ok(())
}

/// Runs one transaction or one check.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    if context.rng.one_in(4) {
        return check(client, &context.recorder).await;
    }
    match transaction(client, context).await {
        // Constraint violations are expected, and the transaction has no effect.
        Err(OpError::Duplicate | OpError::ForeignKey) => {
            client.rollback().await;
            Ok(())
        }
        result => result,
    }
}

async fn transaction<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    let ClientContext { recorder, rng, .. } = context;
    client.begin().await?;
    let level = *rng.choose(&["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]);
    client.execute(&Op::Sql(format!("SET TRANSACTION ISOLATION LEVEL {level}"))).await?;
    if rng.one_in(3) {
        // Take the snapshot early, so that it is stale when the transaction reaches its rows.
        client.execute(&Op::Get { table: Table::Accounts, key: 0, lock: false }).await?;
        context.pause(Duration::from_millis(20)).await;
    }
    for _ in 0..rng.between(1, 3) {
        client.execute(&random_change(recorder, rng)).await?;
        if rng.one_in(2) {
            context.pause(Duration::from_millis(5)).await;
        }
    }
    client.commit().await?;
    recorder.count_commit();
    Ok(())
}

fn random_change(recorder: &Recorder, rng: &SimRng) -> Op {
    let (parent, other) = (rng.below(PARENTS), rng.below(PARENTS));
    let (child, table) = (rng.below(CHILDREN), *rng.choose(&["children", "heirs"]));
    Op::Sql(match rng.below(15) {
        0 | 1 => format!("INSERT INTO parents VALUES ({parent}, 0) ON CONFLICT DO NOTHING"),
        2 | 3 => format!("DELETE FROM parents WHERE k = {parent}"),
        4 => format!("DELETE FROM parents WHERE k IN ({parent}, {other})"),
        5 => format!("UPDATE parents SET k = {other} WHERE k = {parent}"),
        6 => format!("UPDATE parents SET v = v + 1 WHERE k = {parent}"),
        7 => format!("UPDATE {table} SET v = {parent} WHERE k = {child}"),
        8 => format!("DELETE FROM {table} WHERE k = {child} OR k >= {FIRST_COPY_KEY}"),
        9 => format!("INSERT INTO {table} VALUES ({child}, {parent})"),
        10 => format!(
            "INSERT INTO {table} SELECT {child} + 20 * g, {parent} FROM generate_series(1, 3) g ON CONFLICT DO NOTHING"
        ),
        11 => format!(
            "MERGE INTO {table} t USING (VALUES ({child}, {parent})) n (k, v) ON t.k = n.k \
             WHEN MATCHED THEN UPDATE SET v = n.v WHEN NOT MATCHED THEN INSERT VALUES (n.k, n.v)"
        ),
        12 => {
            // Sometimes load enough rows for the bulk write path.
            let count = if rng.one_in(10) { FIRST_COPY_KEY + 100 } else { 3 };
            let (first, value) = (recorder.unique() * 2 * FIRST_COPY_KEY, parent as i64);
            return Op::Load { table: Table::Children, first, count, value };
        }
        _ => format!(
            "INSERT INTO {table} VALUES ({child}, {parent}) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
        ),
    })
}

/// Checks one snapshot for orphans.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    let found = client.execute(&Op::Sql(ORPHANS.into())).await?.rows();
    if let Some((count, first)) = found.first().filter(|(count, _)| *count > 0) {
        recorder.report_violation(format!("{count} rows have a dangling foreign key; the first is {first}"));
    }
    Ok(())
}
