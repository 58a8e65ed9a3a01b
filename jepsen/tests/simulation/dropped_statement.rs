//! Drops a connection while its schema change commits. The change must be atomic, the node's
//! catalog cache must agree with storage, and the node must not remain in the publishing state.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use cairn_jepsen::sim::node::{self, SizeProfile};
use cairn_jepsen::sim::sql_client::SqlClient;
use cairn_kv::sim::Machine;

/// Drops a CREATE TABLE after `polls` polls. Returns true if it had completed by then.
fn drop_after(polls: u32) -> bool {
    let machine = Machine::new(7);
    let run = async {
        let node = node::open(&machine, SizeProfile::Production, None).await.expect("opens");
        let mut client = SqlClient::new(&node.sql, 1).expect("a session");
        let ended = {
            let mut left = polls;
            let mut create = pin!(client.query("CREATE TABLE t (k bigint PRIMARY KEY)"));
            let limited = poll_fn(|context| {
                if left == 0 {
                    return Poll::Ready(false);
                }
                left -= 1;
                create.as_mut().poll(context).map(|result| {
                    result.expect("creates");
                    true
                })
            });
            limited.await
        };
        drop(client);
        let mut other = SqlClient::new(&node.sql, 2).expect("a session");
        // Both statements lock the name or the table, and so wait for any pending publication.
        let created = other.query("CREATE TABLE t (k bigint PRIMARY KEY)").await;
        if let Err(error) = &created {
            assert_eq!(error.state().as_str(), "42P07", "{error:?}");
        }
        assert!(created.is_err() || !ended, "an acknowledged table is lost");
        other.query("INSERT INTO t VALUES (1)").await.expect("there is one table, in storage and cache");
        node.store.env().runtime.sleep(std::time::Duration::from_secs(1)).await;
        assert!(!node.sql.is_publishing(), "dropped after {polls} polls: still publishing");
        ended
    };
    machine.env.run(run).expect("does not crash")
}

#[test]
fn dropped_schema_change_is_atomic() {
    let needed = (0..1_000).find(|polls| drop_after(*polls)).expect("the statement completes");
    // This shows that some attempts dropped it while the commit was waiting for the log.
    assert!(needed > 2, "{needed} polls");
}
