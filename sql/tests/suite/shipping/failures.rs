//! Shipped statements under crashes, moves, cancellation and overload.

use cairn_kv::sim::Link;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::future::join_all;
use futures_util::join;

use super::{error_of, with_cluster, with_faults, with_fixture};
use crate::cluster::{NODES, id};
use crate::nodes::config;

#[test]
fn the_result_of_a_commit_survives_its_leaseholder() {
    for (repeat_shipped_commit, splits) in [(false, false), (false, true), (true, false)] {
        with_faults(
            TestingKnobs { repeat_shipped_commit, ..TestingKnobs::default() },
            async |fixture, mut client, mut other| {
                let (insert, cluster) =
                    ("INSERT INTO audit (account) VALUES (7) RETURNING id", fixture.cluster);
                fixture.shipped(&mut client, insert).await;
                cluster.network.set_link(
                    id(fixture.leaseholder),
                    id(fixture.gateway),
                    Link { cut: true, ..Link::default() },
                );
                let crash = async {
                    cluster.sleep_ms(100).await;
                    assert_eq!(other.sql("SELECT count(*) FROM audit").await, ["2"]);
                    if splits {
                        other.sql("ALTER TABLE audit SPLIT AT VALUES (0) WITH NEW SHARD").await;
                    }
                    cluster.crash(fixture.leaseholder);
                };
                let (rows, ()) = join!(client.sql(insert), crash);
                let after = client.sql("SELECT count(*), currval('audit_id_seq') FROM audit").await;
                assert_eq!(rows == ["2"] && after == ["2|2"], !repeat_shipped_commit, "{rows:?} {after:?}");
            },
        );
    }
}

#[test]
fn a_statement_that_begins_during_an_outage_has_a_known_outcome() {
    with_fixture(async |fixture, mut client, _| {
        fixture.shipped(&mut client, "SELECT pay(1)").await;
        fixture.cluster.crash(fixture.leaseholder);
        fixture.cluster.crash(fixture.third);
        fixture.cluster.sleep_ms(2_000).await;
        for _ in 0..4 {
            assert_eq!(error_of(&mut client, "SELECT pay(1)").await, "57P03");
        }
    });
}

#[test]
fn an_interrupted_statement_takes_effect_once() {
    for (begin, crashes) in
        [("", true), ("", false), ("BEGIN", true), ("BEGIN ISOLATION LEVEL REPEATABLE READ", false)]
    {
        with_fixture(async |fixture, mut client, mut other| {
            other.sql("BEGIN; SELECT FROM account WHERE id = 3 FOR UPDATE").await;
            client.sql(begin).await;
            fixture.shipped(&mut client, "SELECT pay(1)").await;
            let interrupt = async {
                fixture.cluster.sleep_ms(50).await;
                if crashes {
                    fixture.cluster.crash(fixture.leaseholder);
                } else {
                    assert!(fixture.cluster.transfer_lease(fixture.leaseholder, fixture.third).await);
                }
                other.sql("ROLLBACK").await;
            };
            assert_eq!(join!(client.sql("SELECT pay(1), pay(2), pay(3)"), interrupt).0, ["2|1|1"]);
            client.sql("COMMIT").await;
            assert_eq!(other.sql("SELECT sum(balance) FROM account").await, ["4"]);
        });
    }
}

#[test]
fn the_locks_of_a_shipped_statement_survive_a_crash() {
    for forget_shipped_locks in [false, true] {
        with_faults(
            TestingKnobs { forget_shipped_locks, ..TestingKnobs::default() },
            async |fixture, mut client, mut other| {
                client.sql("BEGIN; SELECT pay(1)").await;
                fixture.cluster.crash(fixture.leaseholder);
                let locked = other.run("SELECT FROM account WHERE id = 1 FOR UPDATE NOWAIT").await;
                assert_eq!(locked.is_ok(), forget_shipped_locks);
            },
        );
    }
}

#[test]
fn a_long_statement_has_a_known_outcome() {
    for commit_after_revocation in [false, true] {
        let faults = TestingKnobs { commit_after_revocation, ..TestingKnobs::default() };
        with_faults(faults, async |fixture, mut client, mut other| {
            let cluster = fixture.cluster;
            other.sql("BEGIN; SELECT pay(1)").await;
            let lose_quorum = async {
                cluster.sleep_ms(1_500).await;
                cluster.network.set_link(
                    id(fixture.leaseholder),
                    id(fixture.gateway),
                    Link { cut: true, ..Link::default() },
                );
                other.sql("ROLLBACK").await;
                cluster.sleep_ms(100).await;
                let balance = other.sql("SELECT balance FROM account WHERE id = 1").await;
                assert_eq!(balance == ["1"], commit_after_revocation);
                cluster.crash(fixture.leaseholder);
                cluster.crash(fixture.third);
            };
            assert_eq!(join!(error_of(&mut client, "SELECT pay(1)"), lose_quorum).0, "57P03");
        });
    }
}

#[test]
fn a_statement_outlasts_commit_markers_and_its_lease() {
    let config = DbConfig { marker_lag_micros: 1_000_000, ..config() };
    with_cluster(NODES, config, async |fixture, mut client, mut other| {
        let mut writer = fixture.client(fixture.third, 4, "off").await;
        other.sql("BEGIN; SELECT pay(1)").await;
        let transfer = async {
            let begun = fixture.nodes[fixture.third].db().store().hlc().reading().add_micros(500_000);
            for _ in 0..15 {
                fixture.cluster.sleep_ms(1_000).await;
                writer.sql("SELECT pay(2)").await;
            }
            assert!(fixture.nodes[fixture.third].db().store().thresholds().marker > begun);
            assert!(fixture.cluster.transfer_lease(fixture.leaseholder, fixture.third).await);
            other.sql("ROLLBACK").await;
        };
        assert_eq!(join!(client.sql("SELECT pay(1)"), transfer).0, ["1"]);
    });
}

#[test]
fn cancellation_timeouts_and_deadlocks_reach_the_worker() {
    with_fixture(async |fixture, mut client, mut other| {
        other.sql("BEGIN; SELECT pay(2)").await;
        let token = client.0.cancel_token();
        let cancel = async {
            fixture.cluster.sleep_ms(50).await;
            token.cancel();
        };
        assert_eq!(join!(error_of(&mut client, "SELECT pay(1), pay(2)"), cancel).0, "57014");
        assert_eq!(error_of(&mut client, "SET lock_timeout = 50; SELECT pay(1), pay(2)").await, "55P03");
        client.sql("BEGIN; SELECT pay(1)").await;
        let close_cycle = async {
            fixture.cluster.sleep_ms(50).await;
            error_of(&mut client, "SELECT pay(2)").await
        };
        assert_eq!(
            join!(other.sql("SELECT pay(1)"), close_cycle),
            (vec!["1".to_owned()], "40P01".to_owned())
        );
    });
}

#[test]
fn a_lock_holder_does_not_wait_for_a_worker() {
    with_fixture(async |fixture, mut client, _| {
        client.sql("BEGIN; SELECT pay(1)").await;
        let waiters = join_all((10..140).map(|session| async move {
            fixture
                .client(fixture.gateway, session, "force")
                .await
                .sql("UPDATE account SET boss = 0 WHERE id = 1")
                .await
        }));
        let holder = async {
            fixture.cluster.sleep_ms(50).await;
            assert_eq!(fixture.run(&mut client, "SELECT pay(1)").await.1, Some("no worker is free"));
            client.sql("COMMIT").await;
        };
        join!(waiters, holder);
    });
}

#[test]
fn shipped_work_counts_as_load_of_its_gateway() {
    with_fixture(async |fixture, mut client, _| {
        fixture
            .shipped(&mut client, "DO $$ BEGIN FOR i IN 1..320 LOOP PERFORM pay(-i); END LOOP; END $$")
            .await;
        let load =
            fixture.nodes[fixture.leaseholder].db().shard_load(cairn_raft::store::FIRST_SHARD).unwrap();
        assert!(load.by_gateway[&id(fixture.gateway)] >= 200, "{load:?}");
    });
}
