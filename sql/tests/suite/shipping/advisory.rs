//! The advisory locks that a gateway takes for a shipped function.

use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::join;

use super::{Fixture, error_of, with_cluster};
use crate::cluster::{NODES, delayed, id};
use crate::nodes::{Client, config};

const FUNCTIONS: &str = "
    CREATE FUNCTION lock_first(who int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
        PERFORM pg_advisory_xact_lock(who); RETURN pay(who); END $$;
    CREATE FUNCTION row_first(who int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE b int := pay(who); BEGIN
        PERFORM pg_advisory_xact_lock(who); RETURN b; END $$;
    SET cairn.statement_shipping = auto";

const TRY_LOCK: &str = "SELECT pg_try_advisory_xact_lock(1)";
const LOCK_ROW: &str = "SELECT FROM account WHERE id = 1 FOR UPDATE NOWAIT";

/// Runs `test` with the accounts in the first shard, and then in another.
fn at_both_shards(size: usize, faults: TestingKnobs, test: impl AsyncFn(&Fixture<'_>, bool, Client, Client)) {
    for is_split in [false, true] {
        with_cluster(size, DbConfig { faults, ..config() }, async |fixture, mut client, other| {
            client.sql(FUNCTIONS).await;
            if is_split {
                fixture.split(&mut client).await;
            }
            test(fixture, is_split, client, other).await;
        });
    }
}

#[test]
fn an_advisory_lock_adds_two_trips_in_a_block_and_up_to_three_in_autocommit() {
    for size in [3, 9] {
        at_both_shards(size, TestingKnobs::default(), async |fixture, is_split, mut client, _| {
            fixture.add_delay();
            let mut found = Vec::new();
            for sql in ["SELECT pay(1)", "SELECT lock_first(1)", "SELECT row_first(1)"] {
                let block = ["BEGIN", "UPDATE account SET balance = 0 WHERE id = 20", sql, "COMMIT"];
                let inside = fixture.trips(&mut client, &block).await;
                found.push((inside[2], inside[3], fixture.trips(&mut client, &[sql]).await[0]));
                client.sql("BEGIN").await;
                fixture.shipped(&mut client, sql).await;
                client.sql("ROLLBACK").await;
                fixture.shipped(&mut client, sql).await;
            }
            // The statement in a block, its COMMIT, and the statement in autocommit.
            let expected =
                if is_split { [(1, 2, 2), (2, 2, 4), (3, 2, 5)] } else { [(1, 2, 2), (3, 2, 2), (3, 2, 2)] };
            assert_eq!(found, expected, "{size} nodes, split: {is_split}");
        });
    }
}

#[test]
fn a_function_keeps_its_row_lock_while_it_waits_for_an_advisory_lock() {
    for release_paused_locks in [false, true] {
        let faults = TestingKnobs { release_paused_locks, ..TestingKnobs::default() };
        at_both_shards(NODES, faults, async |fixture, _, mut client, mut other| {
            for (level, balance) in [("READ COMMITTED", "1"), ("REPEATABLE READ", "2"), ("SERIALIZABLE", "3")]
            {
                other.sql("SELECT pg_advisory_lock(1)").await;
                client.sql(&format!("BEGIN ISOLATION LEVEL {level}")).await;
                let check = async {
                    fixture.cluster.sleep_ms(100).await;
                    assert_eq!(other.run(LOCK_ROW).await.is_ok(), release_paused_locks);
                    other.sql("SELECT pg_advisory_unlock(1)").await;
                };
                let (rows, ()) = join!(client.sql("SELECT row_first(1)"), check);
                assert_eq!(rows, [balance]);
                assert_eq!(other.sql(TRY_LOCK).await, ["f"]);
                client.sql("COMMIT").await;
            }
            assert_eq!(other.sql("SELECT sum(balance) FROM account").await, ["3"]);
        });
    }
}

#[test]
fn a_savepoint_releases_the_locks_of_all_attempts() {
    at_both_shards(NODES, TestingKnobs::default(), async |fixture, _, mut client, mut other| {
        client.sql("BEGIN; SELECT pay(2); SAVEPOINT s").await;
        for (sql, is_shipped) in [("SELECT row_first(1)", true), ("SELECT row_first(1), pg_sleep(0)", false)]
        {
            let (rows, reason) = fixture.run(&mut client, sql).await;
            assert_eq!((&rows[0][..1], reason.is_none()), ("1", is_shipped), "{sql}");
            assert_eq!(other.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'").await, ["1"]);
            client.sql("ROLLBACK TO s").await;
            other.sql(LOCK_ROW).await;
            assert_eq!(other.sql(TRY_LOCK).await, ["t"]);
        }
        other.sql("SELECT pg_advisory_lock(1)").await;
        client.sql("SET lock_timeout = 50").await;
        assert_eq!(error_of(&mut client, "SELECT row_first(1)").await, "55P03");
        client.sql("ROLLBACK TO s").await;
        other.sql(LOCK_ROW).await;
        client.sql("COMMIT").await;
        assert_eq!(other.sql("SELECT sum(balance) FROM account").await, ["1"]);
    });
}

#[test]
fn a_commit_releases_its_advisory_locks_before_it_is_acknowledged() {
    for ignore_companion in [false, true] {
        let faults = TestingKnobs { ignore_companion, ..TestingKnobs::default() };
        at_both_shards(NODES, faults, async |fixture, _, mut client, mut other| {
            fixture.cluster.network.set_link(id(fixture.gateway), id(fixture.leaseholder), delayed(20));
            client.sql("BEGIN; SELECT row_first(1); COMMIT").await;
            assert_eq!(other.sql(TRY_LOCK).await == ["f"], ignore_companion);
            client.sql("SELECT pg_advisory_lock(1)").await;
            client.sql("BEGIN; SELECT row_first(2); COMMIT").await;
            assert_eq!(other.sql(TRY_LOCK).await, ["f"], "a session-level lock stays");
        });
    }
}

#[test]
fn a_function_with_an_advisory_lock_takes_effect_once_when_a_lease_ends() {
    for (trip, fault) in
        (0..6).flat_map(|trip| ["transfer", "crash", "other crash"].map(|fault| (trip, fault)))
    {
        at_both_shards(NODES, TestingKnobs::default(), async |fixture, is_split, mut client, _| {
            let mut other = fixture.client(fixture.gateway, 4, "off").await;
            client.sql("BEGIN; SELECT row_first(2); COMMIT; BEGIN; SELECT pay(3)").await;
            fixture.add_delay();
            let work = async {
                assert_eq!(client.sql("SELECT row_first(1)").await, ["1"]);
                client.run("COMMIT").await.map(drop).map_err(|error| error.message().to_owned())
            };
            let interrupt = async {
                fixture.cluster.sleep_ms(2 + 10 * trip).await;
                match fault {
                    "transfer" => {
                        assert!(fixture.cluster.transfer_lease(fixture.leaseholder, fixture.third).await)
                    }
                    "crash" => fixture.cluster.crash(fixture.leaseholder),
                    // After the split, this node has the lease of the accounts.
                    _ => fixture.cluster.crash(fixture.third),
                }
            };
            let (committed, ()) = join!(work, interrupt);
            let case = format!("trip {trip}, split: {is_split}, {fault}");
            assert_eq!(committed, Ok(()), "{case}");
            assert_eq!(other.sql(TRY_LOCK).await, ["t"], "{case}");
            assert_eq!(other.sql("SELECT lock_first(1)").await, ["2"], "{case}");
        });
    }
}
