//! Statements that overflow the write buffer, and transactions that have intents.

use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::join;

use super::{error_of, with_cluster};
use crate::cluster::NODES;
use crate::nodes::config;

/// Fills the buffer more than twice.
const PAY_ALL: &str = "SELECT sum(pay(id)) FROM account";

fn small_buffer() -> DbConfig {
    DbConfig { max_buffer_bytes: 400, ..config() }
}

#[test]
fn a_worker_reads_the_intents_that_are_not_rolled_back() {
    for hide_intents_from_worker in [false, true] {
        let faults = TestingKnobs { hide_intents_from_worker, ..TestingKnobs::default() };
        with_cluster(NODES, DbConfig { faults, ..small_buffer() }, async |fixture, mut client, mut other| {
            client.sql(&format!("BEGIN; {PAY_ALL}; SAVEPOINT s; {PAY_ALL}; ROLLBACK TO s")).await;
            assert_eq!(fixture.shipped(&mut client, PAY_ALL).await != ["40"], hide_intents_from_worker);
            // A decline must leave the intents in place.
            assert!(fixture.run(&mut client, "SELECT pay(1), pg_sleep(0)").await.1.is_some());
            assert_eq!(
                error_of(&mut other, "SELECT FROM account WHERE id = 2 FOR UPDATE NOWAIT").await,
                "55P03"
            );
            client.sql("COMMIT").await;
            assert_eq!(
                other.sql("SELECT sum(balance) FROM account").await != ["41"],
                hide_intents_from_worker
            );
        });
    }
}

#[test]
fn a_statement_that_fills_many_buffers_runs_at_the_gateway() {
    with_cluster(NODES, small_buffer(), async |fixture, mut client, _| {
        let insert = "INSERT INTO audit (account) SELECT generate_series(1, 200)";
        assert_eq!(fixture.run(&mut client, insert).await.1, Some("large transaction"));
        assert_eq!(client.sql("SELECT count(*), max(id) FROM audit").await, ["200|200"]);
    });
}

#[test]
fn a_change_of_many_rows_runs_at_the_gateway_if_blocks_are_cheaper() {
    let config = DbConfig { resolve_lag_micros: 2_000_000, bulk_threshold_rows: 10, ..small_buffer() };
    with_cluster(NODES, config, async |fixture, mut client, mut other| {
        other.sql("SET cairn.statement_shipping = off").await;
        other.sql("CREATE TABLE item (id int PRIMARY KEY, v int)").await;
        other.sql("INSERT INTO item SELECT generate_series(1, 100), 0").await;
        fixture.cluster.sleep_ms(5_000).await;
        fixture.shipped(&mut client, "DELETE FROM item WHERE id <= 12").await;
        other.sql("UPDATE item SET v = 1").await;
        let declined = fixture.run(&mut client, "DELETE FROM item WHERE id <= 24").await.1;
        assert_eq!(declined, Some("large scan or write"));
        assert_eq!(client.sql("SELECT count(*), sum(v) FROM item").await, ["76|76"]);

        client.sql("CREATE INDEX ON item (v)").await;
        client.sql("SET cairn.statement_shipping = auto").await;
        fixture.cluster.sleep_ms(5_000).await;
        assert_eq!(fixture.run(&mut client, "DELETE FROM item WHERE id < 37").await.1, declined);
    });
}

#[test]
fn a_large_statement_survives_the_end_of_the_lease_at_each_trip() {
    for (trip, crashes) in (0..4).flat_map(|trip| [(trip, false), (trip, true)]) {
        with_cluster(NODES, small_buffer(), async |fixture, mut client, mut other| {
            client.sql("BEGIN; SELECT pay(1)").await;
            fixture.add_delay();
            let interrupt = async {
                fixture.cluster.sleep_ms(7 + 10 * trip).await;
                if crashes {
                    fixture.cluster.crash(fixture.leaseholder);
                } else {
                    assert!(fixture.cluster.transfer_lease(fixture.leaseholder, fixture.third).await);
                }
            };
            assert_eq!(join!(client.sql(PAY_ALL), interrupt).0, ["21"]);
            client.sql("COMMIT").await;
            assert_eq!(other.sql("SELECT sum(balance) FROM account").await, ["21"]);
        });
    }
}

#[test]
fn the_locks_of_a_paged_state_survive_a_crash() {
    for forget_paged_locks in [false, true] {
        let faults = TestingKnobs { forget_paged_locks, ..TestingKnobs::default() };
        with_cluster(NODES, DbConfig { faults, ..small_buffer() }, async |fixture, mut client, mut other| {
            client.sql("BEGIN").await;
            let work = "DO $$ BEGIN PERFORM FROM kind FOR UPDATE; PERFORM pay(id) FROM account; END $$";
            fixture.shipped(&mut client, work).await;
            fixture.cluster.crash(fixture.leaseholder);
            assert_eq!(other.run("SELECT FROM kind FOR UPDATE NOWAIT").await.is_ok(), forget_paged_locks);
        });
    }
}
