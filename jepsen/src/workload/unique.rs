//! A few names that many want: in no snapshot one has two owners, whatever the isolation levels, and wherever the owners' rows and
//! the unique index lie.
//!
//! Rows are found only by their names. So of two that have the same one, that which the index has lost stays to be seen.

use std::time::Duration;

use crate::client::{Client, Failure, Op, Table};
use crate::history::Recorder;
use crate::sql_text;

use super::Context;
use super::groups::{PART, PARTS};

const TABLE: Table = Table::Names;
const NAMES: u64 = 6;

/// Creates its table.
pub async fn set_up<C: Client>(client: &mut C) -> Result<(), Failure> {
    for sql in [sql_text::create_table(TABLE), "CREATE UNIQUE INDEX names_v ON names (v)".into()] {
        client.execute(&Op::Sql(sql)).await?;
    }
    Ok(())
}

/// One transaction, or one look.
pub async fn step<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    if context.rng.one_in(6) {
        return check(client, &context.recorder).await;
    }
    match transaction(client, context).await {
        // It is without effect, which is what the index is for.
        Err(Failure::Duplicate) => {
            client.rollback().await;
            Ok(())
        }
        result => result,
    }
}

async fn transaction<C: Client>(client: &mut C, context: &Context) -> Result<(), Failure> {
    let Context { recorder, rng, .. } = context;
    client.begin().await?;
    let level = *rng.choose(&["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]);
    client.execute(&Op::Sql(format!("SET TRANSACTION ISOLATION LEVEL {level}"))).await?;
    for _ in 0..rng.between(1, 2) {
        let (name, other) = (rng.below(NAMES), rng.below(NAMES));
        let owner = rng.below(PARTS) as i64 * PART + recorder.unique();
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
    recorder.committed();
    Ok(())
}

/// Table and index in one snapshot.
pub async fn check<C: Client>(client: &mut C, recorder: &Recorder) -> Result<(), Failure> {
    client.begin().await?;
    let rows = client.execute(&Op::Scan { table: TABLE }).await?.rows();
    let mut by_name = Vec::new();
    for value in 0..NAMES as i64 {
        by_name.extend(client.execute(&Op::ByValue { table: TABLE, value }).await?.rows());
    }
    client.commit().await?;
    if let Err(why) = compare(rows, &by_name) {
        recorder.violation(why);
    }
    Ok(())
}

fn compare(mut rows: Vec<(i64, i64)>, by_name: &[(i64, i64)]) -> Result<(), String> {
    rows.sort_by_key(|(_, name)| *name);
    if let Some(pair) = rows.windows(2).find(|pair| pair[0].1 == pair[1].1) {
        return Err(format!("a name has two owners: {pair:?}"));
    }
    if rows != by_name {
        return Err(format!("of names the index has {by_name:?}, the table {rows:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_owner_and_a_row_that_the_index_has_lost_are_found() {
        assert_eq!(compare(vec![(1, 5), (2, 3)], &[(2, 3), (1, 5)]), Ok(()));
        assert!(compare(vec![(1, 5), (2, 3), (7, 5)], &[(2, 3), (7, 5)]).unwrap_err().contains("two owners"));
        assert!(compare(vec![(1, 5), (2, 3)], &[(2, 3)]).unwrap_err().contains("the index has"));
    }
}
