//! The budgets for sequential round trips, of which replication counts as one.

use cairn_sql_catalog::rowenc::{key, large_object};
use cairn_txn::DbConfig;

use super::{Fixture, with_cluster, with_fixture};
use crate::cluster::{delayed, id};
use crate::nodes::{Client, config};

const ROUND_TRIP_MS: u64 = 10;

const TRIGGER: &str = "
    CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO audit (account) VALUES (new.id); INSERT INTO note VALUES (new.id); RETURN new; END $$;
    CREATE TRIGGER copy AFTER UPDATE OF boss ON account FOR EACH ROW EXECUTE FUNCTION copy()";

/// Statements, and whether they write.
const WORK: [(&str, bool); 7] = [
    ("SELECT b.id FROM account a JOIN account b ON b.id = a.boss WHERE a.id > 16", false),
    (
        "WITH RECURSIVE r AS (SELECT boss FROM account WHERE id = 20
        UNION ALL SELECT a.boss FROM account a, r WHERE a.id = r.boss) TABLE r",
        false,
    ),
    ("SELECT pay(2)", true),
    ("DO $$ BEGIN FOR i IN 1..9 LOOP UPDATE account SET balance = 1 WHERE id = i; END LOOP; END $$", true),
    ("UPDATE account SET boss = boss WHERE id < 5", true),
    ("UPDATE account SET balance = balance + 1 WHERE id = 3", true),
    ("INSERT INTO audit (account) VALUES (1) RETURNING id", true),
];

impl Fixture<'_> {
    pub(super) fn add_delay(&self) {
        for (from, to) in
            (0..self.nodes.len()).flat_map(|from| (0..self.nodes.len()).map(move |to| (from, to)))
        {
            self.cluster.network.set_link(id(from), id(to), delayed(ROUND_TRIP_MS / 2));
        }
    }

    /// Returns the trips of each statement. The best of 3 runs excludes cold caches and refills.
    async fn trips(&self, client: &mut Client, statements: &[&str]) -> Vec<u64> {
        let mut best = vec![u64::MAX; statements.len()];
        for _ in 0..3 {
            for (sql, best) in statements.iter().zip(&mut best) {
                let start = self.cluster.now_ms();
                client.sql(sql).await;
                *best = ((self.cluster.now_ms() - start) / ROUND_TRIP_MS).min(*best);
            }
        }
        best
    }
}

#[test]
fn a_statement_takes_one_trip_and_its_commit_adds_one() {
    for size in [3, 9] {
        with_cluster(size, config(), async |fixture, mut client, _| {
            client.sql(TRIGGER).await;
            client.sql("SET cairn.statement_shipping = auto").await;
            fixture.add_delay();
            for (sql, writes) in WORK {
                assert_eq!(
                    fixture.trips(&mut client, &[sql]).await,
                    [1 + u64::from(writes)],
                    "{size} nodes: {sql}"
                );
                let block = ["BEGIN", "UPDATE account SET balance = 0 WHERE id = 20", sql, "COMMIT"];
                assert_eq!(fixture.trips(&mut client, &block).await, [0, 1, 1, 2], "{size} nodes: {sql}");
            }
        });
    }
}

#[test]
fn the_trips_of_a_large_loop_follow_its_intent_flushes() {
    for size in [3, 9] {
        let config = DbConfig { max_buffer_bytes: 8 << 10, ..config() };
        with_cluster(size, config, async |fixture, mut client, _| {
            client.sql("INSERT INTO account SELECT generate_series(21, 200), 0, 0").await;
            client.sql("SET cairn.statement_shipping = auto").await;
            fixture.add_delay();
            // The state has up to 3 pages, and one command writes all intents.
            let work = "DO $$ BEGIN FOR i IN 1..200 LOOP PERFORM pay(i); END LOOP; END $$";
            let trips =
                fixture.trips(&mut client, &["BEGIN", work, "SELECT pay(1), pay(2)", "ROLLBACK"]).await;
            assert!(trips[1] <= 3 + 2 && trips[2] == 1, "{size} nodes: {trips:?}");
        });
    }
}

#[test]
fn a_tenant_transaction_uses_leased_copies_and_cached_sequence_values() {
    for size in [3, 9] {
        let user_data_start =
            Some(bytes::Bytes::copy_from_slice(&key::index_prefix(large_object::storage_index_id(0))));
        with_cluster(size, DbConfig { user_data_start, ..config() }, async |fixture, mut client, _| {
            client
                .sql(
                    "ALTER TABLE account ADD FOREIGN KEY (boss) REFERENCES account NOT VALID;
                ALTER SEQUENCE audit_id_seq RESTART 100 CACHE 256;
                SET cairn.statement_shipping = auto",
                )
                .await;
            fixture.split(&mut client).await;
            fixture.add_delay();
            let block = [
                "BEGIN",
                "SELECT balance FROM account WHERE id = 3",
                "SELECT id FROM kind WHERE id = 1",
                "INSERT INTO account VALUES (nextval('audit_id_seq'), 3, 0, 1)",
                "UPDATE account SET balance = balance + 1 WHERE id = 3",
                "SELECT a.id FROM account a JOIN kind k ON k.id = a.kind WHERE a.id >= 100 LIMIT 2",
                "COMMIT",
            ];
            // Frequent reads earn both nodes a read lease on `kind`.
            for _ in 0..12 {
                fixture.trips(&mut client, &block).await;
            }
            let trips = fixture.trips(&mut client, &block).await;
            assert!(
                trips.iter().zip([0, 1, 1, 1, 1, 1, 2]).all(|(trips, budget)| *trips <= budget),
                "{size} nodes: {trips:?}"
            );
        });
    }
}

#[test]
fn a_session_ships_what_does_not_use_its_temporary_tables() {
    with_fixture(async |fixture, mut client, mut other| {
        client.sql("CREATE TEMP TABLE scratch (id serial); BEGIN; INSERT INTO scratch DEFAULT VALUES").await;
        fixture.shipped(&mut client, "SELECT pay(1)").await;
        client.sql("COMMIT").await;
        fixture.shipped(&mut client, "UPDATE account SET balance = balance + 1 WHERE id = 1").await;
        for nested in ["INSERT INTO scratch VALUES (7)", "PERFORM nextval('scratch_id_seq')"] {
            client.sql(&format!("DO $$ BEGIN PERFORM pay(1); {nested}; END $$")).await;
        }
        assert_eq!(client.sql("SELECT sum(id) + nextval('scratch_id_seq') FROM scratch").await, ["11"]);
        // A temporary table hides the permanent one, also inside a function.
        let balance = "SELECT balance FROM account WHERE id = 1";
        let before = other.sql(balance).await;
        client.sql("CREATE TEMP TABLE account AS TABLE account").await;
        assert!(fixture.run(&mut client, "SELECT pay(1)").await.1.is_some());
        assert_eq!(other.sql(balance).await, before);
        assert_ne!(client.sql(balance).await, before);
    });
}

#[test]
fn a_local_leaseholder_confirms_the_catalog_for_a_routine() {
    with_fixture(async |fixture, mut client, _| {
        fixture.split(&mut client).await;
        let mut local = fixture.client(fixture.third, 9, "off").await;
        for value in ["1", "2"] {
            let body = format!("BEGIN RETURN {value}; END");
            client
                .sql(&format!("CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE plpgsql AS '{body}'"))
                .await;
            assert_eq!(local.sql("SELECT f()").await, [value]);
        }
        let link = crate::cluster::delayed(10);
        fixture.cluster.network.set_link(id(fixture.third), id(fixture.leaseholder), link);
        let start_ms = fixture.cluster.now_ms();
        local.sql("SELECT f()").await;
        local.sql("DO 'BEGIN PERFORM f(); END'").await;
        assert!(fixture.cluster.now_ms() - start_ms < 10);
    });
}

#[test]
fn a_function_goes_to_the_shard_of_its_first_row() {
    with_fixture(async |fixture, mut client, _| {
        fixture.split(&mut client).await;
        fixture.add_delay();
        assert_eq!(fixture.trips(&mut client, &["SELECT pay(2)", WORK[3].0]).await, [2, 2]);
    });
}

#[test]
fn explain_analyze_shows_where_a_statement_ran() {
    with_fixture(async |fixture, mut client, mut other| {
        let plan = fixture.shipped(&mut client, "EXPLAIN ANALYZE SELECT pay(1)").await;
        let node = format!("Executed On: node {} (leaseholder)", id(fixture.leaseholder));
        assert_eq!(plan[plan.len() - 2..], [node.as_str(), "Remote Requests: 1"]);
        let plan = other.sql("EXPLAIN ANALYZE SELECT pay(1)").await;
        assert_eq!(plan[plan.len() - 2], "Not Shipped: shipping is disabled");
    });
}

#[test]
fn a_read_of_another_shard_counts_as_cross_shard() {
    with_fixture(async |fixture, mut client, _| {
        fixture.split(&mut client).await;
        fixture
            .shipped(&mut client, "SELECT balance, (SELECT count(*) FROM kind) FROM account WHERE id = 1")
            .await;
        let entries = fixture.nodes[fixture.gateway].statement_stats.snapshot();
        assert_eq!(entries[0].1.cross_shard_calls, 1);
    });
}

#[test]
fn a_function_takes_an_advisory_lock_and_notifies_without_further_trips() {
    with_fixture(async |fixture, mut client, mut other| {
        other.sql("LISTEN jobs").await;
        fixture.add_delay();
        let work =
            "DO $$ BEGIN PERFORM pg_advisory_xact_lock(1); PERFORM pg_notify('jobs', pay(1)::text); END $$";
        assert_eq!(fixture.trips(&mut client, &[work]).await, [2]);
        fixture.cluster.sleep_ms(200).await;
        let mut output = crate::sink::TextSink::default();
        other.0.send_notifications(&mut output);
        assert_eq!(output.notifications, ["1", "2", "3"]);
    });
}
