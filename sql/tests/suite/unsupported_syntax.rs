//! Statements that PostgreSQL 18 accepts, and that must fail with 0A000.

use crate::nodes::{Client, with_nodes};

#[test]
fn valid_statements_are_reported_as_unsupported() {
    with_nodes(1, |_, [node, _other]| async move {
        let script = "CREATE TABLE t (a int, b text)
            SELECT now() AT HOME => 42601
            SELECT 0x1_0000_0000_0000_0000_0000_0000_0000_0000 => 0A000
            SELECT 0x => 42601
            SELECT 0b12 => 42601
            SELECT 1__0 => 42601
            CREATE TABLE u (a text STORAGE EXTERNAL) => 0A000
            CREATE TABLE u (a int4range, b int4range, UNIQUE (a, b WITHOUT OVERLAPS)) PARTITION BY LIST (b) => 0A000
            SELECT JSON_ARRAY((SELECT 1) UNION SELECT 2) => 0A000
            CREATE STATISTICS ON a, b FROM t => 0A000
            DROP DATABASE => 42601
            GRANT SELECT (xmin) ON t TO PUBLIC => 0A000
            GRANT SELECT (absent) ON t TO PUBLIC => 42703";
        Client::new(&node, 1).script(script).await;
    });
}
