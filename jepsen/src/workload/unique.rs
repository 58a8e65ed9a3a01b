//! The unique workload: many clients compete for a few names. No snapshot may show a name with two
//! owners, at any isolation level and however the table and the unique index are split.
//!
//! Statements find rows only through the index. So if two rows get the same name, the one that lost
//! its index entry remains for the check to find.

use std::time::Duration;

use crate::client::{Client, Op, OpError, Table};
use crate::history::Recorder;
use crate::sql_text;

use super::ClientContext;
use super::groups::{PARTITION_SIZE, PARTITIONS};

const TABLE: Table = Table::Names;
const NAMES: u64 = 6;

/// Creates the table and its unique index.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), OpError> {
    for sql in [sql_text::create_table(TABLE), "CREATE UNIQUE INDEX names_v ON names (v)".into()] {
        client.execute(&Op::Sql(sql)).await?;
    }
    Ok(())
}

/// Runs one transaction or one check.
pub async fn step<C: Client>(client: &mut C, context: &ClientContext) -> Result<(), OpError> {
    if context.rng.one_in(6) {
        return check(client, &context.recorder).await;
    }
    match transaction(client, context).await {
        // Unique violations are expected, and the transaction has no effect.
        Err(OpError::Duplicate) => {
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
    for _ in 0..rng.between(1, 2) {
        let (name, other) = (rng.below(NAMES), rng.below(NAMES));
        let owner = rng.below(PARTITIONS) as i64 * PARTITION_SIZE + recorder.unique();
        let sql = match rng.below(9) {
            0 | 1 => format!("INSERT INTO names VALUES ({owner}, {name})"),
            2 => format!("INSERT INTO names VALUES ({owner}, {name}) ON CONFLICT (v) DO NOTHING"),
            3 => format!(
                "INSERT INTO names VALUES ({owner}, {name}) ON CONFLICT (v) DO UPDATE SET k = {owner}"
            ),
            4 => format!("UPDATE names SET v = {other} WHERE v = {name}"),
            5 => format!("UPDATE names SET k = {owner} WHERE v = {name}"),
            _ => format!("DELETE FROM names WHERE v = {name}"),
        };
        client.execute(&Op::Sql(sql)).await?;
        context.pause(Duration::from_millis(5)).await;
    }
    client.commit().await?;
    recorder.count_commit();
    Ok(())
}

/// Compares the table and the index in one snapshot.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), OpError> {
    client.begin().await?;
    let rows = client.execute(&Op::Scan { table: TABLE }).await?.rows();
    let mut by_name = Vec::new();
    for value in 0..NAMES as i64 {
        by_name.extend(client.execute(&Op::ScanByValue { table: TABLE, value }).await?.rows());
    }
    client.commit().await?;
    if let Err(message) = compare(rows, &by_name) {
        recorder.report_violation(message);
    }
    Ok(())
}

fn compare(mut rows: Vec<(i64, i64)>, by_name: &[(i64, i64)]) -> Result<(), String> {
    rows.sort_by_key(|(_, name)| *name);
    if let Some(pair) = rows.windows(2).find(|pair| pair[0].1 == pair[1].1) {
        return Err(format!("a name has two owners: {pair:?}"));
    }
    if rows != by_name {
        return Err(format!("names: the index has {by_name:?}, the table {rows:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_duplicate_owner_and_missing_index_entry() {
        assert_eq!(compare(vec![(1, 5), (2, 3)], &[(2, 3), (1, 5)]), Ok(()));
        assert!(compare(vec![(1, 5), (2, 3), (7, 5)], &[(2, 3), (7, 5)]).unwrap_err().contains("two owners"));
        assert!(compare(vec![(1, 5), (2, 3)], &[(2, 3)]).unwrap_err().contains("the index has"));
    }
}
