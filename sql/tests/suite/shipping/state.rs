//! A shipped statement sees and leaves the same state as one at the gateway.

use cairn_txn::cluster_version::STATEMENT_SHIPPING;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::join;

use super::{error_of, with_cluster, with_faults, with_fixture};
use crate::cluster::NODES;
use crate::nodes::config;
use crate::sink::TextSink;

#[test]
fn nothing_is_shipped_before_the_upgrade_is_finalized() {
    with_cluster(
        NODES,
        DbConfig { cluster_version: STATEMENT_SHIPPING - 1, ..config() },
        async |fixture, mut client, _| {
            assert_eq!(fixture.run(&mut client, "SELECT pay(1)").await.1, Some("shipping is disabled"));
            fixture.nodes[fixture.gateway].db().activate_cluster_version(STATEMENT_SHIPPING);
            assert_eq!(fixture.shipped(&mut client, "SELECT pay(1)").await, ["2"]);
        },
    );
}

#[test]
fn a_savepoint_undoes_shipped_writes_and_locks() {
    with_fixture(async |fixture, mut client, mut other| {
        client.sql("BEGIN; SELECT pay(1); SAVEPOINT s; SELECT pay(1), pay(2)").await;
        // Enough subtransactions to make the worker discard the read points that it does not need.
        let many = "DO $$ BEGIN FOR i IN 1..40 LOOP
            BEGIN PERFORM pay(1); EXCEPTION WHEN others THEN END; END LOOP; END $$";
        fixture.shipped(&mut client, many).await;
        client.sql("ROLLBACK TO s").await;
        assert_eq!(fixture.shipped(&mut client, "SELECT pay(1)").await, ["2"]);
        other.sql("SELECT FROM account WHERE id = 2 FOR UPDATE NOWAIT").await;
        assert_eq!(error_of(&mut other, "SELECT FROM account WHERE id = 1 FOR UPDATE NOWAIT").await, "55P03");
    });
}

#[test]
fn a_declined_attempt_leaves_no_write_lock_notice_or_gap() {
    with_fixture(async |fixture, mut client, mut other| {
        client.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pay(1); SAVEPOINT s").await;
        other.sql("SELECT pay(3)").await;
        let declined = "DO $$ BEGIN PERFORM pay(2); RAISE NOTICE 'once';
            INSERT INTO audit (account) SELECT balance FROM account WHERE id = 3;
            BEGIN PERFORM pg_sleep(0); EXCEPTION WHEN others OR query_canceled THEN END; END $$";
        assert_eq!(fixture.run(&mut client, declined).await.1, Some("uses state of the session or its node"));
        let mut output = TextSink::default();
        client.0.simple_query(declined, &mut output).await.unwrap();
        assert_eq!(output.notices, ["once"]);
        assert_eq!(fixture.shipped(&mut client, "SELECT * FROM audit").await, ["1|0", "2|0"]);
        client.sql("ROLLBACK TO s").await;
        other.sql("SELECT FROM account WHERE id = 2 FOR UPDATE NOWAIT").await;
    });
}

#[test]
fn sequence_values_follow_the_order_of_a_row_lock_after_a_decline() {
    with_fixture(async |fixture, mut client, mut other| {
        let work = "DO $$ DECLARE b int := pay(1); BEGIN
            INSERT INTO audit (account) VALUES (b); PERFORM pg_sleep(0); END $$";
        let mut holder = fixture.client(fixture.third, 4, "off").await;
        holder.sql("BEGIN; SELECT pay(1)").await;
        let overtake = async {
            fixture.cluster.sleep_ms(50).await;
            other.sql(work).await;
        };
        let unlock = async {
            fixture.cluster.sleep_ms(100).await;
            holder.sql("COMMIT").await;
        };
        join!(client.sql(work), overtake, unlock);
        assert_eq!(client.sql("SELECT account FROM audit ORDER BY id").await, ["2", "3"]);
    });
}

#[test]
fn the_reads_of_a_shipped_statement_are_validated() {
    for forget_shipped_reads in [false, true] {
        with_faults(
            TestingKnobs { forget_shipped_reads, ..TestingKnobs::default() },
            async |_, mut client, mut other| {
                let begin = "BEGIN ISOLATION LEVEL SERIALIZABLE; SAVEPOINT s";
                // The error reveals the balance, and the update must move the snapshot past its
                // change.
                client.sql(begin).await;
                assert_eq!(
                    error_of(&mut client, "SELECT 1 / balance FROM account WHERE id = 1").await,
                    "22012"
                );
                client.sql("ROLLBACK TO s").await;
                other.sql("SELECT pay(1), pay(2)").await;
                assert_eq!(client.run("SELECT pay(2); COMMIT").await.is_ok(), forget_shipped_reads);
            },
        );
    }
}

#[test]
fn a_worker_has_the_roles_and_settings_of_its_client() {
    with_fixture(async |fixture, mut client, mut other| {
        other.sql("CREATE ROLE clerk; GRANT ALL ON account TO clerk; ALTER TABLE account ENABLE ROW LEVEL SECURITY;
                CREATE POLICY own ON account USING (id = current_setting('app.id')::int)").await;
        let query = "SELECT current_user, pg_backend_pid(), pay(1) > 0, count(*) FROM account";
        assert_eq!(fixture.shipped(&mut client, query).await, ["postgres|2|t|20"]);
        client.sql("SET ROLE clerk; SET app.id = 1").await;
        for node in 0..NODES {
            let mut admin = fixture.client(node, 4, "off").await;
            assert_eq!(fixture.shipped(&mut client, query).await, ["clerk|2|t|1"]);
            client.sql("BEGIN; SELECT pay(1)").await;
            admin.sql("REVOKE UPDATE ON account FROM clerk").await;
            assert_eq!(error_of(&mut client, "SELECT pay(1)").await, "42501");
            client.sql("ROLLBACK").await;
            admin.sql("GRANT UPDATE ON account TO clerk").await;
        }
    });
}

#[test]
fn rows_without_a_key_stay_in_insertion_order() {
    with_fixture(async |fixture, mut client, _| {
        fixture.shipped(&mut client, "INSERT INTO note VALUES (1)").await;
        fixture.client(fixture.gateway, 4, "off").await.sql("INSERT INTO note VALUES (2)").await;
        fixture.shipped(&mut client, "INSERT INTO note VALUES (3)").await;
        assert_eq!(client.sql("TABLE note").await, ["1", "2", "3"]);
    });
}

#[test]
fn a_shipped_function_takes_advisory_locks_and_notifies() {
    with_fixture(async |fixture, mut client, mut other| {
        other.sql("SELECT pg_advisory_lock(2)").await;
        client.sql("LISTEN jobs").await;
        client.sql("BEGIN").await;
        let work = "DO $$ BEGIN PERFORM pg_advisory_xact_lock(1); ASSERT NOT pg_try_advisory_xact_lock(2);
            PERFORM pg_notify('jobs', pay(1)::text); NOTIFY jobs, 'b'; END $$";
        fixture.shipped(&mut client, work).await;
        assert_eq!(other.sql("SELECT pg_try_advisory_xact_lock(1)").await, ["f"]);
        client.sql("COMMIT").await;
        fixture.shipped(&mut client, work).await;
        assert_eq!(other.sql("SELECT pg_try_advisory_xact_lock(1)").await, ["t"]);
        let mut output = TextSink::default();
        client.0.send_notifications(&mut output);
        assert_eq!(output.notifications, ["1", "b", "2", "b"]);
    });
}

#[test]
fn a_waiting_foreign_key_check_blocks_no_notification() {
    with_fixture(async |fixture, mut client, mut other| {
        client.sql("ALTER TABLE kind ADD account int REFERENCES account").await;
        fixture.split(&mut client).await;
        let mut notifier = fixture.client(fixture.leaseholder, 4, "off").await;
        notifier.sql("SET lock_timeout = 50").await;
        other.sql("BEGIN; DELETE FROM account WHERE id = 20").await;
        let notify = async {
            fixture.cluster.sleep_ms(100).await;
            notifier.sql("NOTIFY jobs").await;
            other.sql("ROLLBACK").await;
        };
        let work = "DO $$ BEGIN INSERT INTO kind VALUES (3, 20); NOTIFY jobs; END $$";
        join!(fixture.shipped(&mut client, work), notify);
    });
}

#[test]
fn a_foreign_key_to_another_shard_is_verified() {
    for unverified_assumptions in [false, true] {
        with_faults(
            TestingKnobs { unverified_assumptions, ..TestingKnobs::default() },
            async |fixture, mut client, mut other| {
                fixture.split(&mut client).await;
                assert_eq!(
                    client.run("INSERT INTO account VALUES (21, 0, 0, 9)").await.is_ok(),
                    unverified_assumptions
                );
                client.sql("BEGIN").await;
                fixture.shipped(&mut client, "INSERT INTO account VALUES (22, 0, 0, 2)").await;
                let delete = other.run("SET lock_timeout = 50; DELETE FROM kind WHERE id = 2").await;
                assert_eq!(delete.is_ok(), unverified_assumptions);
                let both = "DO $$ BEGIN PERFORM pay(1); INSERT INTO kind VALUES (3); END $$";
                assert_eq!(fixture.run(&mut client, both).await.1, Some("uses several shards"));
            },
        );
    }
}

#[test]
fn a_worker_sees_the_uncommitted_schema_of_its_client_only() {
    with_fixture(async |fixture, mut client, _| {
        for factor in ["2", "3"] {
            client
                .sql(&format!(
                    "BEGIN; CREATE TABLE copy (n int); ALTER TABLE account ADD factor int DEFAULT {factor};
                CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS
                    'BEGIN INSERT INTO copy VALUES (new.factor); RETURN new; END';
                CREATE TRIGGER copy AFTER UPDATE ON account FOR EACH ROW EXECUTE FUNCTION copy()"
                ))
                .await;
            fixture.shipped(&mut client, "SELECT pay(1)").await;
            assert_eq!(client.sql("TABLE copy; ROLLBACK").await, [factor]);
        }
        assert_eq!(fixture.shipped(&mut client, "SELECT pay(1)").await, ["1"]);
    });
}

#[test]
fn a_worker_uses_the_cached_sequence_values_of_its_client() {
    with_fixture(async |fixture, mut client, mut other| {
        other.sql("ALTER SEQUENCE audit_id_seq CACHE 100").await;
        fixture.split(&mut client).await;
        let insert = "INSERT INTO account VALUES (nextval('audit_id_seq') + 20) RETURNING id - 20";
        let declined = "DO $$ BEGIN INSERT INTO account VALUES (nextval('audit_id_seq') + 20);
            PERFORM pg_sleep(0); END $$";
        assert!(fixture.run(&mut client, declined).await.1.is_some());
        assert_eq!(fixture.shipped(&mut client, insert).await, ["2"]);
        assert_eq!(other.sql(insert).await, ["101"]);
        assert_eq!(client.sql("SELECT nextval('audit_id_seq')").await, ["3"]);
        assert_eq!(fixture.shipped(&mut client, insert).await, ["4"]);
        other.sql("SELECT setval('audit_id_seq', 500)").await;
        assert_eq!(fixture.shipped(&mut client, insert).await, ["501"]);
        assert_eq!(client.sql("SELECT nextval('audit_id_seq')").await, ["502"]);
    });
}

#[test]
fn a_lent_sequence_value_is_used_once() {
    for reuse_lent_values in [false, true] {
        with_faults(
            TestingKnobs { reuse_lent_values, ..TestingKnobs::default() },
            async |fixture, mut client, mut other| {
                other.sql("ALTER SEQUENCE audit_id_seq CACHE 100").await;
                assert_eq!(client.sql("SELECT nextval('audit_id_seq')").await, ["1"]);
                assert_eq!(
                    fixture.shipped(&mut client, "INSERT INTO audit DEFAULT VALUES RETURNING id").await,
                    ["2"]
                );
                assert_eq!(client.sql("SELECT nextval('audit_id_seq')").await == ["2"], reuse_lent_values);
            },
        );
    }
}

#[test]
fn a_worker_holds_its_advisory_lock_until_the_commit() {
    // A wait of over 1 s leaves the commit to the gateway, and a lease transfer repeats the attempt.
    for (skip_shipped_advisory_lock, wait_ms, transfers) in
        [(false, 50, false), (false, 1_500, false), (false, 50, true), (true, 50, false)]
    {
        with_faults(
            TestingKnobs { skip_shipped_advisory_lock, ..TestingKnobs::default() },
            async |fixture, mut client, mut other| {
                let try_lock = "SELECT pg_try_advisory_xact_lock(1)";
                client.sql(try_lock).await;
                other.sql("BEGIN; SELECT pay(2)").await;
                let work =
                    "DO $$ BEGIN PERFORM pay(1); PERFORM pg_advisory_xact_lock(1); PERFORM pay(2); END $$";
                let check = async {
                    fixture.cluster.sleep_ms(wait_ms).await;
                    assert_eq!(other.sql(try_lock).await == ["t"], skip_shipped_advisory_lock);
                    if transfers {
                        assert!(fixture.cluster.transfer_lease(fixture.leaseholder, fixture.third).await);
                    }
                    other.sql("ROLLBACK").await;
                };
                assert!(join!(fixture.run(&mut client, work), check).0.1.is_none() || transfers);
                assert_eq!(other.sql(try_lock).await, ["t"]);
                assert_eq!(other.sql("SELECT sum(balance) FROM account").await, ["2"]);
            },
        );
    }
}
