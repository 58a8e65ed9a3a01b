//! Replays a history on a single node with the default limits and without caches, and compares the
//! responses.

use cairn_kv::sim::Machine;
use cairn_raft::StoreConfig;
use cairn_server::node::layers::{self, Layers};

use super::generate::{Generator, INSERT_TICKETS};
use super::run::{Committed, History, Step, describe};
use super::scenario::{Concurrency, Scenario};
use crate::sim::sql_client::{SqlClient, TextResponse};

/// Returns the number of transactions replayed, or the first difference.
pub fn check(scenario: &Scenario, mut history: History) -> Result<u64, String> {
    match scenario.concurrency {
        Concurrency::AnyLevel(_) => return Ok(0),
        Concurrency::Single => {}
        // Transactions with the same position stay in the order of their acknowledgements.
        Concurrency::Serializable(_) => history.committed.sort_by_key(|txn| txn.position),
    }
    // A transaction whose statements all failed before reading has no position and no effect.
    history.committed.retain(|txn| !txn.position.ts.is_zero());
    if let Some(unknown_from) = history.unknown_from {
        let known = history.committed.iter().take_while(|txn| txn.position.ts < unknown_from).count();
        history.committed.truncate(known);
        history.contents.clear();
    }
    let machine = Machine::new(scenario.seed);
    let replayed = machine.env.block_on(async {
        // The row and column caches belong to the wrapper that traces the engine.
        let (env, engine) = (machine.env.env(), machine.engine.clone());
        let node = Layers::open(env, engine, StoreConfig::default(), layers::db_config()).await;
        let mut client = SqlClient::new(&node.expect("a new node opens").sql, 1).expect("the user exists");
        client.query_text(&Generator::schema(scenario)).await.expect("the schema is valid");
        for Committed { session, position, steps } in &history.committed {
            let replayed = replay(&mut client, steps).await;
            replayed.map_err(|difference| format!("session {session} at {position:?}: {difference}"))?;
        }
        replay(&mut client, &history.contents).await?;
        Ok(history.committed.len() as u64)
    });
    // The node's tasks hold references to themselves, so crash the machine to free them.
    machine.env.crash();
    replayed
}

async fn replay(client: &mut SqlClient, steps: &[Step]) -> Result<(), String> {
    for (sql, recorded) in steps {
        let replayed = client.query_text(&with_recorded_values(sql, recorded)).await;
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
fn with_recorded_values(sql: &str, recorded: &TextResponse) -> String {
    match recorded {
        Ok((rows, _)) if sql.starts_with(INSERT_TICKETS) => {
            format!("INSERT INTO ticket VALUES ({}) RETURNING id, v", rows.join("), (").replace('|', ", "))
        }
        _ => sql.to_owned(),
    }
}
