//! The budgets for sequential round trips, of which replication counts as one.

use cairn_sql_catalog::rowenc::{key, large_object};
use cairn_txn::DbConfig;

use super::{Fixture, error_of, with_cluster, with_fixture};
use crate::cluster::{delayed, id};
use crate::nodes::{Client, config};

const ROUND_TRIP_MS: u64 = 10;

const TRIGGER: &str = "
    CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        INSERT INTO audit (account) VALUES (new.id); INSERT INTO note VALUES (new.id); RETURN new; END $$;
    CREATE TRIGGER copy AFTER UPDATE OF boss ON account FOR EACH ROW EXECUTE FUNCTION copy()";

/// Precedes a statement in a transaction block.
const WRITE: &str = "UPDATE account SET balance = 0 WHERE id = 20";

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
    pub(super) async fn trips(&self, client: &mut Client, statements: &[&str]) -> Vec<u64> {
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
                let block = ["BEGIN", WRITE, sql, "COMMIT"];
                assert_eq!(fixture.trips(&mut client, &block).await, [0, 1, 1, 2], "{size} nodes: {sql}");
            }
        });
    }
}

#[test]
fn an_insert_whose_parents_are_known_stays_at_the_gateway() {
    with_fixture(async |fixture, mut client, _| {
        client.sql("CREATE TABLE entry (id int PRIMARY KEY, account int REFERENCES account)").await;
        client.sql("SET cairn.statement_shipping = auto; BEGIN; INSERT INTO kind VALUES (3)").await;
        fixture.add_delay();
        for (id, kind, is_shipped) in
            [(21, "3", false), (22, "NULL", false), (23, "1", true), (24, "3 + 0 * random()", true)]
        {
            let start = fixture.cluster.now_ms();
            let (_, reason) =
                fixture.run(&mut client, &format!("INSERT INTO account VALUES ({id}, 0, 0, {kind})")).await;
            assert_eq!(
                (reason.is_none(), (fixture.cluster.now_ms() - start) / ROUND_TRIP_MS),
                (is_shipped, 1)
            );
        }
        client.sql("UPDATE account SET balance = 1 WHERE id = 1").await;
        let (_, reason) = fixture.run(&mut client, "INSERT INTO entry VALUES (1, 1)").await;
        assert_eq!(reason, Some("needs only one request"), "the previous statement has written the parent");
        client.sql("DELETE FROM account WHERE kind = 3; DELETE FROM kind WHERE id = 3").await;
        assert_eq!(error_of(&mut client, "INSERT INTO account VALUES (25, 0, 0, 3)").await, "23503");
    });
}

#[test]
fn a_commit_over_several_shards_takes_two_trips() {
    for size in [3, 9] {
        with_cluster(size, config(), async |fixture, mut client, _| {
            client.sql("SET cairn.statement_shipping = auto").await;
            fixture.split(&mut client).await;
            fixture.add_delay();
            let both = "WITH paid AS (UPDATE account SET balance = 1 WHERE id = 3)
                INSERT INTO kind VALUES (3) ON CONFLICT (id) DO UPDATE SET id = 3";
            let first = fixture.trips(&mut client, &["BEGIN", both, "COMMIT"]).await;
            let second = fixture.trips(&mut client, &["BEGIN", WRITE, both, "COMMIT"]).await;
            let alone = fixture.trips(&mut client, &[both]).await;
            assert_eq!((first[2], second[3]), (2, 2), "{size} nodes");
            assert!(alone[0] <= first[1] + 2, "{size} nodes: {alone:?} against {first:?}");
        });
    }
}

#[test]
fn the_trips_of_a_large_statement_follow_its_intent_flushes() {
    for size in [3, 9] {
        let config = DbConfig { max_buffer_bytes: 8 << 10, ..config() };
        with_cluster(size, config, async |fixture, mut client, _| {
            client
                .sql(
                    "INSERT INTO account SELECT generate_series(21, 200), 0, 0;
                CREATE FUNCTION pay_next() RETURNS trigger LANGUAGE plpgsql AS
                    'BEGIN PERFORM pay(new.id + 100); RETURN new; END';
                CREATE TRIGGER pay_next AFTER UPDATE OF boss ON account FOR EACH ROW EXECUTE FUNCTION pay_next();
                SET cairn.statement_shipping = auto",
                )
                .await;
            fixture.add_delay();
            // Each writes 200 rows, which fill the buffer twice.
            let budget = 1 + 2 * 2;
            for work in [
                "DO $$ BEGIN FOR i IN 1..200 LOOP PERFORM pay(i); END LOOP; END $$",
                "UPDATE account SET boss = boss WHERE id <= 100",
            ] {
                let first =
                    fixture.trips(&mut client, &["BEGIN", work, "SELECT pay(1), pay(2)", "ROLLBACK"]).await;
                let second = fixture.trips(&mut client, &["BEGIN", WRITE, work, "COMMIT"]).await;
                let alone = fixture.trips(&mut client, &[work]).await;
                let found = format!("{size} nodes, {work}: {first:?}, {second:?}, {alone:?}");
                assert!(first[1] <= budget && first[2] == 1 && second[2] <= budget, "{found}");
                // The commit flushes the rest of the buffer first.
                assert!(second[3] <= 2 + 2 && alone[0] <= budget + 2 + 2, "{found}");
            }
        });
    }
}

#[test]
fn the_trips_for_a_sequence_grow_with_the_logarithm_of_its_values() {
    for (size, is_split) in [(3, false), (3, true), (9, false), (9, true)] {
        with_cluster(size, config(), async |fixture, mut client, _| {
            client.sql("SET cairn.statement_shipping = auto").await;
            if is_split {
                fixture.split(&mut client).await;
            }
            fixture.add_delay();
            for count in [64_u64, 4_096] {
                let work = format!(
                    "DO $$ BEGIN PERFORM pay(1); FOR i IN 1..{count} LOOP PERFORM nextval('audit_id_seq');
                    END LOOP; END $$"
                );
                fixture.shipped(&mut client, &work).await;
                let inside = fixture.trips(&mut client, &["BEGIN", WRITE, &work, "COMMIT"]).await[2];
                let alone = fixture.trips(&mut client, &[&work]).await[0];
                // The counter is in the first shard. A worker elsewhere also sends a request for
                // each refill, and makes 8 of them before it doubles their size.
                let log = u64::from(count.ilog2());
                let budget = 1 + log + if is_split { 8 + log } else { 0 };
                assert!(inside <= budget && alone <= budget + 1, "{size} nodes, {count}: {inside}, {alone}");
            }
        });
    }
}

#[test]
fn a_temporary_table_takes_a_trip_only_for_permanent_objects() {
    // DDL reads the privileges of the database and its event triggers.
    let (statements, expected): (Vec<&str>, Vec<u64>) = [
        ("CREATE TEMP TABLE own (id serial PRIMARY KEY, v int)", 1),
        ("INSERT INTO own (v) SELECT generate_series(1, 100)", 0),
        ("SELECT count(*) FROM own", 0),
        ("DROP TABLE own", 1),
    ]
    .into_iter()
    .unzip();
    for size in [3, 9] {
        with_cluster(size, config(), async |fixture, mut client, _| {
            client.sql("SET cairn.statement_shipping = auto").await;
            fixture.add_delay();
            assert_eq!(fixture.trips(&mut client, &statements).await, expected, "{size} nodes");
            client.sql(&format!("BEGIN; {WRITE}")).await;
            assert_eq!(fixture.trips(&mut client, &statements).await, expected, "{size} nodes");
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
fn statement_statistics_show_where_a_statement_ran() {
    with_fixture(async |_, mut client, _| {
        client.sql("CREATE EXTENSION pg_stat_statements; CREATE ROLE clerk").await;
        client.sql("SELECT pay(1)").await;
        client.sql("SELECT pg_stat_statements_reset()").await;
        for sql in ["SELECT pay(1)", "SELECT pay(2)", "SELECT pay(3), pg_sleep(0)"] {
            client.sql(sql).await;
        }
        let query = "SELECT s.calls, shipped_calls, remote_requests = s.calls, coalesce(not_shipped, '')
            FROM cairn_internal.statements s JOIN pg_stat_statements p USING (userid, dbid, queryid)
            WHERE p.query LIKE 'SELECT pay%' ORDER BY 1";
        assert_eq!(client.sql(query).await, ["1|0|f|uses state of the session or its node", "2|2|t|"]);
        client.sql("SET ROLE clerk").await;
        client.sql("SELECT count(*) FROM pg_class").await;
        let visible =
            "SELECT DISTINCT userid::regrole::text, queryid IS NULL, query = '<insufficient privilege>'
            FROM cairn_internal.statements ORDER BY 1";
        assert_eq!(client.sql(visible).await, ["clerk|f|f", "postgres|t|t"]);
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
