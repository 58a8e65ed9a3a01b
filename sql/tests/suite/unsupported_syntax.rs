//! Statements that PostgreSQL 18 accepts, and that must fail with 0A000.

use crate::nodes::{Client, with_nodes};

#[test]
fn valid_statements_are_reported_as_unsupported() {
    with_nodes(1, |_, [node, _other]| async move {
        let script = "CREATE TABLE t (a int, b text)
            SELECT now() AT LOCAL => 0A000
            SELECT 1 WHERE now() AT LOCAL IS NULL => 0A000
            SELECT now() AT HOME => 42601
            SELECT SYSTEM_USER => 0A000
            SELECT system_user FROM (SELECT 1 AS system_user) s => 1
            SELECT 0x1_0000_0000_0000_0000_0000_0000_0000_0000 => 0A000
            SELECT 0x => 42601
            SELECT 0b12 => 42601
            SELECT 1__0 => 42601
            CREATE TABLE u (a text STORAGE EXTERNAL) => 0A000
            ALTER TABLE t ALTER b SET STORAGE DEFAULT => 0A000
            ALTER TABLE t ALTER b SET STATISTICS DEFAULT => 0A000
            CREATE STATISTICS ON a, b FROM t => 0A000
            REINDEX DATABASE => 0A000
            DROP DATABASE => 42601
            GRANT SELECT (xmin) ON t TO PUBLIC => 0A000
            GRANT SELECT (absent) ON t TO PUBLIC => 42703
            VACUUM ONLY t => 0A000
            VACUUM (SKIP_DATABASE_STATS) t => 0A000
            EXPLAIN (GENERIC_PLAN) SELECT 1 => 0A000
            COPY t FROM STDIN (ON_ERROR ignore) => 0A000";
        Client::new(&node, 1).script(script).await;
    });
}
