//! UPDATE, DELETE and row locks must affect the rows that SELECT returns for the same condition,
//! whichever plan and fast path each of them gets.

use crate::process::Node;
use crate::{connect, execute, response};

/// Definitions of a table `t`.
const TABLES: [&str; 9] = [
    "(id int PRIMARY KEY, k int, v int)",
    "(id int8, k int, v int)",
    "(id numeric PRIMARY KEY, k int, v int)",
    "(id int, k int, v int, PRIMARY KEY (k, id)); CREATE INDEX ON t (id)",
    "(id int2 PRIMARY KEY, k int, v int); CREATE INDEX ON t (k); CREATE UNIQUE INDEX ON t (k, id)",
    "(id int PRIMARY KEY, k int, v int); CREATE TABLE r (id int REFERENCES t ON DELETE CASCADE)",
    "(id int PRIMARY KEY, k int, v int); CREATE TRIGGER g AFTER UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION g()",
    "(id int PRIMARY KEY, k int, v int) PARTITION BY RANGE (id);
     CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (5); CREATE TABLE rest PARTITION OF t DEFAULT",
    "(id int, k int, v int); CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (20, 1, 0)",
];

/// `$1` is the `ctid` of the row with the id 7. Each condition is true for that row.
const CONDITIONS: [&str; 14] = [
    "ctid = $1",
    "$1 = ctid AND k = 1",
    "ctid IN ($1, '(0,0)')",
    "ctid = ANY (ARRAY[$1])",
    "ctid >= $1 AND ctid <= $1",
    "ctid = $1 OR id = 2",
    "ctid = (SELECT ctid FROM t WHERE id = 7)",
    "ctid IN (SELECT ctid FROM t WHERE k = 1 ORDER BY id LIMIT 4)",
    "id = 7 AND ctid IS NOT NULL",
    "id = 7 AND tableoid <> 0",
    "id = 7 AND xmin::text <> ''",
    "id = 7 AND t IS NOT NULL",
    "id = 7 AND to_json(t) ->> 'k' = '1'",
    "k = 1 AND ctid::text <> ''",
];

const STATEMENTS: [&str; 4] = [
    "SELECT id, ctid FROM t WHERE @ FOR UPDATE",
    "UPDATE t SET v = 1 WHERE @ RETURNING id, ctid",
    "UPDATE t SET v = length(ctid::text) WHERE @ RETURNING id + 0 * v, ctid",
    "DELETE FROM t WHERE @ RETURNING id, ctid",
];

#[tokio::test]
#[ignore = "long"]
async fn writes_affect_the_rows_that_select_returns() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    let rows = async |sql: &str| {
        let mut rows: Vec<String> =
            response(&client, &format!("BEGIN; {sql}")).await.lines().map(str::to_owned).collect();
        execute(&client, "ROLLBACK; DEALLOCATE ALL").await;
        rows.sort();
        rows
    };
    execute(&client, "CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'")
        .await;
    for table in TABLES {
        execute(&client, &format!("DROP TABLE IF EXISTS t, r CASCADE; CREATE TABLE t {table}")).await;
        execute(&client, "INSERT INTO t SELECT g, g % 3, 0 FROM generate_series(-2, 12) g").await;
        let ctid = response(&client, "SELECT ctid FROM t WHERE id = 7").await;
        let constant = format!("'{ctid}'::tid");
        for condition in CONDITIONS {
            let expected =
                rows(&format!("SELECT id, ctid FROM t WHERE {condition}").replace("$1", &constant)).await;
            assert!(expected.contains(&format!("7|{ctid}")), "{table}: {condition}: {expected:?}");
            for statement in STATEMENTS.map(|statement| statement.replace('@', condition)) {
                let prepared = format!("PREPARE p (tid) AS {statement}; EXECUTE p ({constant})");
                for sql in [statement.replace("$1", &constant), prepared] {
                    assert_eq!(rows(&sql).await, expected, "{table}: {sql}");
                }
            }
        }
    }
}
