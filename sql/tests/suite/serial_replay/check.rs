//! Replays a history on a single node with the default limits, and compares the responses.

use std::sync::Arc;

use cairn_sql::session::SqlNode;

use super::generate::{Generator, INSERT_TICKETS};
use super::run::{Committed, History, Response, describe, execute};
use super::scenario::{Concurrency, Scenario};
use crate::nodes::{Client, config};
use crate::world::World;

/// Returns the number of transactions replayed, or the first difference.
pub fn check(scenario: &Scenario, mut history: History) -> Result<usize, String> {
    match scenario.concurrency {
        _ if history.is_incomplete => return Ok(0),
        Concurrency::AnyLevel(_) => return Ok(0),
        Concurrency::Single => {}
        // Transactions with the same position stay in the order of their acknowledgements.
        Concurrency::Serializable(_) => history.committed.sort_by_key(|txn| txn.position),
    }
    // A transaction whose statements all failed before reading has no position and no effect.
    history.committed.retain(|txn| !txn.position.ts.is_zero());
    let (world, schema) = (World::new(scenario.seed), Generator::schema(scenario));
    let (db, executor) = (world.open(config()), Arc::clone(&world.executor));
    executor.run(async move {
        let mut client = Client::new(&SqlNode::open(db).await.expect("opens"), 1);
        client.sql(&schema).await;
        for Committed { session, position, steps } in &history.committed {
            let replayed = replay(&mut client, steps).await;
            replayed.map_err(|difference| format!("session {session} at {position:?}: {difference}"))?;
        }
        replay(&mut client, &history.contents).await?;
        Ok(history.committed.len())
    })
}

async fn replay(client: &mut Client, steps: &[(String, Response)]) -> Result<(), String> {
    for (sql, recorded) in steps {
        let replayed = execute(client, &with_recorded_values(sql, recorded)).await;
        let is_same = match (recorded, &replayed) {
            (Ok(recorded), Ok(replayed)) => recorded == replayed,
            // If rows violate different constraints, the plan decides which is reported.
            (Err(recorded), Err(replayed)) => recorded.state().0[..2] == replayed.state().0[..2],
            _ => false,
        };
        if !is_same {
            return Err(format!(
                "{sql}\n  recorded: {}\n  replayed: {}",
                describe(recorded),
                describe(&replayed)
            ));
        }
    }
    Ok(())
}

/// Makes a statement use the sequence values that it got, since sequences are not transactional.
fn with_recorded_values(sql: &str, recorded: &Response) -> String {
    match recorded {
        Ok((rows, _)) if sql.starts_with(INSERT_TICKETS) => {
            format!("INSERT INTO ticket VALUES ({}) RETURNING id, v", rows.join("), (").replace('|', ", "))
        }
        _ => sql.to_owned(),
    }
}
