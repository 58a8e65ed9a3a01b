//! Tests that work on one table does not depend on the other objects of a large catalog.

use std::sync::Arc;

use cairn_sql::session::SqlNode;
use cairn_sql_catalog::system::{MAX_PARTIAL_BUILDS, all_views};
use cairn_sql_catalog::{Catalog, Descriptor, codec, store};
use cairn_txn::TxnOptions;

use crate::nodes::{Client, with_node, with_nodes};

async fn create_tenants(client: &mut Client) {
    for n in 2..4 {
        let script = format!(
            "CREATE SCHEMA t{n}; SET search_path = t{n};
             CREATE TYPE mood AS ENUM ('good'); CREATE DOMAIN age AS int CHECK (VALUE > 0);
             CREATE TABLE users (id serial PRIMARY KEY, mail text UNIQUE, age age CHECK (age < 200));
             CREATE TABLE notes (id int PRIMARY KEY, author int REFERENCES users);
             COMMENT ON TABLE users IS 'of {n}'"
        );
        client.sql(&script).await;
    }
    let rest = "SET search_path = t3; CREATE TYPE pair AS (a int, b text); CREATE VIEW v AS TABLE users;
        CREATE MATERIALIZED VIEW m AS TABLE users; CREATE SEQUENCE s; CREATE TABLE _users (a int);
        CREATE TABLE p (k int PRIMARY KEY, n int DEFAULT 1) PARTITION BY LIST (k);
        CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); CREATE TABLE p0 PARTITION OF p DEFAULT;
        CREATE POLICY own ON notes USING (id > 0);
        CREATE STATISTICS both_columns ON id, author FROM notes;
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';
        CREATE TRIGGER g BEFORE INSERT ON notes FOR EACH ROW EXECUTE FUNCTION f();
        COMMENT ON FUNCTION f IS 'f'; COMMENT ON SCHEMA t3 IS 's'; COMMENT ON INDEX notes_pkey IS 'i';
        COMMENT ON CONSTRAINT notes_pkey ON notes IS 'c'; COMMENT ON TRIGGER g ON notes IS 'g';
        COMMENT ON CONSTRAINT age_check ON DOMAIN age IS 'd'; COMMENT ON POLICY own ON notes IS 'p';
        CREATE TABLE q (k int REFERENCES users, moods mood[], n age DEFAULT 2) PARTITION BY LIST (k);
        CREATE TABLE q1 PARTITION OF q DEFAULT; CREATE VIEW w AS SELECT moods, n FROM q;
        CREATE TRIGGER h AFTER INSERT ON q FOR EACH ROW EXECUTE FUNCTION f();
        CREATE COLLATION c FROM \"C\"; CREATE TABLE r (a text COLLATE c UNIQUE, b users, c users[]);
        CREATE VIEW grouped AS SELECT mail FROM users GROUP BY id;
        CREATE FUNCTION plus(age, age) RETURNS age RETURN $1 + $2 + (SELECT count(id) FROM notes);
        CREATE OPERATOR ### (leftarg = age, rightarg = age, function = plus);
        CREATE AGGREGATE total(age) (sfunc = plus, stype = age); CREATE TYPE ages AS RANGE (subtype = int);
        CREATE RULE copied AS ON INSERT TO r DO INSERT INTO notes VALUES (1);
        CREATE TEXT SEARCH CONFIGURATION words (COPY = english); CREATE EXTENSION hstore;
        CREATE STATISTICS t2.elsewhere ON k, n FROM p;
        CREATE TEMP TABLE users (id serial PRIMARY KEY); INSERT INTO t3.users (mail) VALUES ('a');
        ANALYZE t3.users";
    client.sql(rest).await;
}

/// Empties the view caches of all catalog versions, including those of sessions.
fn evict_views(node: &SqlNode) {
    let budget = &node.catalog_cache_budget;
    drop(budget.charge(budget.bytes.capacity()).expect("only views are cached"));
}

/// Compares the rows of each key in a scan of the whole view with those of a lookup, both in
/// the cached view and with an empty cache.
#[test]
#[ignore = "long"]
fn lookups_find_the_rows_of_a_full_scan() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        create_tenants(&mut client).await;
        client.sql("CREATE ROLE bystander").await;
        let mut connection_limit = 0;
        for view in all_views() {
            let (name, keys) = (format!("{}.{}", view.schema, view.name), view.lookup_columns());
            let columns: Vec<_> = view.columns.iter().map(|(column, _)| *column).collect();
            let row = format!("ROW({})::text", columns.join(", "));
            let mut conditions: Vec<Vec<&str>> = keys.iter().map(|(column, _)| vec![*column]).collect();
            conditions.extend(keys.windows(2).map(|pair| vec![pair[0].0, pair[1].0]));
            for condition in conditions {
                let key = condition.join(", ");
                let equal: Vec<_> =
                    condition.iter().map(|column| format!("{column} = keys.{column}")).collect();
                let query = format!(
                    "WITH keys AS MATERIALIZED (
                         SELECT {key}, array_agg({row} ORDER BY {row}) AS expected FROM {name} GROUP BY {key})
                     SELECT count(*) > 0, min(ROW({key})::text) FILTER (WHERE expected IS DISTINCT FROM
                         ARRAY(SELECT {row} FROM (SELECT * FROM {name} WHERE {} OFFSET 0) v ORDER BY 1))
                     FROM keys",
                    equal.join(" AND ")
                );
                let query = query.replace("SELECT * FROM", &format!("SELECT {} FROM", columns.join(", ")));
                assert_eq!(client.sql(&query).await, ["t|NULL"], "{name} by {key}");
                let digest = format!("md5(string_agg({row}, '' ORDER BY {row}))");
                let terms =
                    condition.iter().map(|column| format!("'{column} = ' || quote_literal({column})"));
                let filter = terms.collect::<Vec<_>>().join(" || ' AND ' || ");
                let keys = client.sql(&format!("SELECT {filter}, {digest} FROM {name} GROUP BY {key}")).await;
                for keys in keys.chunks(MAX_PARTIAL_BUILDS) {
                    // A new catalog version allows partial builds again.
                    connection_limit += 1;
                    client.sql(&format!("ALTER ROLE bystander CONNECTION LIMIT {connection_limit}")).await;
                    evict_views(&node);
                    for (filter, expected) in keys.iter().filter_map(|key| key.split_once('|')) {
                        let found = client.sql(&format!("SELECT {digest} FROM {name} WHERE {filter}")).await;
                        assert_eq!(found, [expected], "{name} WHERE {filter}");
                    }
                    assert_eq!(node.catalog_cache_budget.bytes.used(), 0, "{name} was built whole");
                }
            }
        }
    });
}

#[test]
fn query_about_one_table_builds_no_whole_view() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        create_tenants(&mut client).await;
        client.0.close().await;
        let mut client = Client::new(&node, 2);
        let query = "SELECT i.relname, a.attname FROM pg_class t JOIN pg_index ON indrelid = t.oid
            JOIN pg_class i ON i.oid = indexrelid JOIN pg_namespace n ON n.oid = t.relnamespace
            LEFT JOIN pg_attribute a ON a.attrelid = i.oid
            WHERE t.relname = 'users' AND nspname = 't2' ORDER BY 1";
        assert_eq!(client.sql(query).await, ["users_mail_key|mail", "users_pkey|id"]);
        let is_cached = |name: &str| {
            let view = all_views().find(|view| view.name == name).expect("a view");
            node.catalog().views.get(view.oid, &"".into()).is_some()
        };
        assert!(!["pg_class", "pg_index", "pg_namespace", "pg_attribute"].into_iter().any(is_cached));
        evict_views(&node);
        let query = "SELECT s.relname, pg_get_expr(adbin, adrelid) FROM pg_depend owned
            JOIN pg_class s ON s.oid = owned.objid JOIN pg_depend used ON used.refobjid = s.oid
            JOIN pg_attrdef d ON d.oid = used.objid
            WHERE owned.refobjid = 't2.users'::regclass AND owned.classid = 'pg_class'::regclass";
        assert_eq!(client.sql(query).await, ["users_id_seq|nextval('t2.users_id_seq'::regclass)"]);
        assert_eq!(node.catalog_cache_budget.bytes.used(), 0, "a whole view was built");
        client.sql("SELECT count(*) FROM pg_index").await;
        assert!(is_cached("pg_index"));
    });
}

#[test]
fn catalog_caches_count_against_the_budget() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        create_tenants(&mut client).await;
        let budget = &node.catalog_cache_budget;
        let rows: usize = client.sql("SELECT count(*) FROM pg_depend").await[0].parse().expect("a count");
        // Each row has 6 numbers, and an index entry for each of its 4 OIDs.
        let view_bytes = budget.bytes.used();
        assert!(view_bytes >= rows * (6 + 4) * 4, "{view_bytes}");

        let now = node.db().now().await.expect("reads the clock");
        let historical_bytes = node.catalog_at(now).await.expect("reads").estimated_bytes();
        assert!(historical_bytes > 0);
        assert_eq!(budget.bytes.used(), view_bytes + historical_bytes);

        // Views make room, even those of a catalog version that is still in use.
        let rest = budget.charge(budget.bytes.capacity() - historical_bytes).expect("views are evicted");
        assert_eq!(client.sql("SELECT count(*) FROM pg_depend").await, [rows.to_string()]);
        // A historical catalog that has outgrown the budget is not kept.
        client.sql("CREATE TABLE more (a int)").await;
        let now = node.db().now().await.expect("reads the clock");
        assert!(node.catalog_at(now).await.expect("reads").namesakes("more").next().is_some());
        assert_eq!(budget.bytes.used(), rest.bytes());
    });
}

fn encoded(catalog: &Catalog) -> Vec<Vec<u8>> {
    let roles = catalog.roles.iter().map(|role| role.encode());
    catalog.all().map(|object| codec::encode(object).expect("encodes")).chain(roles).collect()
}

async fn load_all(node: &Arc<SqlNode>, options: TxnOptions) -> Catalog {
    let mut txn = node.db().begin(options);
    txn.begin_statement().await.expect("begins");
    let catalog = store::load(&mut txn).await.expect("loads");
    txn.rollback().await;
    catalog
}

#[test]
fn nodes_read_only_the_changes_of_others() {
    with_nodes(1, |_, nodes| async move {
        let mut clients = [Client::new(&nodes[0], 1), Client::new(&nodes[1], 1)];
        clients[0].sql("CREATE TABLE untouched (a int)").await;
        let changes = [
            "CREATE TABLE a (k int PRIMARY KEY); CREATE TABLE b (k int REFERENCES a)",
            "ALTER TABLE a RENAME TO c; ALTER TABLE b RENAME TO a; ALTER TABLE c RENAME TO b",
            "CREATE ROLE ann; CREATE SCHEMA s AUTHORIZATION ann",
            "ALTER ROLE ann SET work_mem = '8MB'; ALTER TABLE a SET SCHEMA s",
            "COMMENT ON SCHEMA public IS 'changed'",
            "DROP SCHEMA s CASCADE; DROP ROLE ann",
            "ALTER DATABASE template1 IS_TEMPLATE false",
            "DROP DATABASE template1",
            "CREATE TABLE brief (a int)",
            "DROP TABLE brief",
        ];
        let untouched = |catalog: &Catalog| -> Descriptor {
            catalog.namesakes("untouched").next().expect("it exists").clone()
        };
        clients[1].sql("CREATE TABLE second (a int)").await;
        for client in &mut clients {
            client.sql("SELECT count(*) FROM pg_class").await;
        }
        let decoded = nodes.each_ref().map(|node| untouched(&node.catalog()));
        let mut times = vec![nodes[0].db().now().await.expect("reads the clock")];
        for (number, change) in changes.into_iter().enumerate() {
            clients[number % 2].sql(change).await;
            let (client, node) = (&mut clients[1 - number % 2], &nodes[1 - number % 2]);
            client.sql("SELECT count(*) FROM pg_class").await;
            let stored = load_all(node, TxnOptions::default()).await;
            assert!(encoded(&node.catalog()) == encoded(&stored), "{change}");
            times.push(nodes[0].db().now().await.expect("reads the clock"));
            let keys = node.db().catalog_changes(times[number], times[number + 1]).await.expect("responds");
            assert!(keys.is_some_and(|keys| (1..=4).contains(&keys.len())), "{change}");
        }
        assert!((0..2).all(|n| untouched(&nodes[n].catalog()).ptr_eq(&decoded[n])));
        // The second node's clock must pass the last timestamp.
        clients[1].sql("SELECT pg_sleep(0.01)").await;
        // Each historical catalog is derived from the previous one, which may be later.
        for (node, number) in [10, 0, 7, 3, 4, 9, 1, 8, 2, 5, 6].into_iter().flat_map(|n| [(0, n), (1, n)]) {
            let options = TxnOptions { as_of: Some(times[number]), read_only: true, ..TxnOptions::default() };
            let derived = nodes[node].catalog_at(times[number]).await.expect("reads");
            assert!(encoded(&derived) == encoded(&load_all(&nodes[node], options).await), "{number}");
        }
    });
}
