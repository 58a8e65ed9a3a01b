//! Changes of text search configurations on a node that has not used their indexes yet.

use cairn_sql::SqlState;
use cairn_txn::CancelToken;

use crate::nodes::{Client, with_nodes};

#[test]
fn an_index_protects_its_configuration_after_a_rename() {
    with_nodes(1, |_, [node, other]| async move {
        let mut client = Client::new(&node, 1);
        for sql in [
            "CREATE TEXT SEARCH CONFIGURATION a (COPY = english)",
            "CREATE FUNCTION words(text) RETURNS tsvector LANGUAGE sql IMMUTABLE
             AS $$SELECT to_tsvector('public.a', $1)$$",
            "CREATE TABLE t (body text)",
            "CREATE INDEX i ON t USING gin (words(body))",
            "ALTER TEXT SEARCH CONFIGURATION a RENAME TO b",
        ] {
            client.sql(sql).await;
        }
        other.refresh_catalog(&CancelToken::default()).await.expect("reload the catalog");
        let mut client = Client::new(&other, 2);
        let change = "ALTER TEXT SEARCH CONFIGURATION b DROP MAPPING FOR asciiword";
        let state = client.run(change).await.err().map(|error| error.state());
        assert_eq!(state, Some(SqlState::FEATURE_NOT_SUPPORTED));
        let script = "SELECT count(*) FROM t => 0
            INSERT INTO t VALUES ('cats') => 0A000
            ALTER TEXT SEARCH CONFIGURATION b RENAME TO a
            INSERT INTO t VALUES ('cats')
            SELECT body FROM t WHERE words(body) @@ 'cat'::tsquery => cats
            ALTER TEXT SEARCH CONFIGURATION a RENAME TO b";
        client.script(script).await;
        client.sql("DROP INDEX i").await;
        client.sql(change).await;
    });
}

#[test]
fn an_invalid_index_protects_only_its_own_configuration() {
    with_nodes(1, |_, [node, other]| async move {
        let script = "CREATE ROLE alice
            CREATE ROLE bob
            GRANT CREATE ON SCHEMA public TO alice, bob
            SET ROLE alice
            CREATE TEXT SEARCH CONFIGURATION a (COPY = english)
            CREATE TEXT SEARCH CONFIGURATION unused (COPY = english)
            SET ROLE bob
            CREATE FUNCTION words(text) RETURNS tsvector LANGUAGE sql IMMUTABLE \
                AS $$SELECT to_tsvector('public.a', $1)$$
            CREATE TABLE t (body text)
            CREATE INDEX i ON t USING gin (words(body))
            SET ROLE alice
            ALTER TEXT SEARCH CONFIGURATION a RENAME TO b";
        Client::new(&node, 1).script(script).await;
        other.refresh_catalog(&CancelToken::default()).await.expect("reload the catalog");
        let mut client = Client::new(&other, 2);
        client.sql("SET ROLE alice").await;
        client.sql("ALTER TEXT SEARCH CONFIGURATION unused DROP MAPPING FOR asciiword").await;
        let change = "ALTER TEXT SEARCH CONFIGURATION b DROP MAPPING FOR asciiword";
        let error = client.run(change).await.expect_err("the index uses the configuration");
        let hint = error.fields().hint.as_deref().unwrap_or_default();
        assert!(hint.starts_with("Have role \"bob\" drop index i first"), "{error:?}");
        // The index must not adopt another configuration that takes the old name.
        let script = "DROP TEXT SEARCH CONFIGURATION b => 2BP01
            ALTER TEXT SEARCH CONFIGURATION unused RENAME TO a
            SET ROLE bob
            INSERT INTO t VALUES ('cats') => 0A000
            ALTER TABLE t ALTER body TYPE varchar => 0A000
            SET ROLE alice
            DROP TEXT SEARCH CONFIGURATION b CASCADE
            SET ROLE bob
            INSERT INTO t VALUES ('cats')";
        client.script(script).await;
    });
}

#[test]
fn scans_skip_an_index_whose_configuration_was_replaced() {
    with_nodes(1, |_, [node, other]| async move {
        let script = "CREATE TEXT SEARCH CONFIGURATION a (COPY = english)
            CREATE FUNCTION words(text) RETURNS tsvector LANGUAGE sql IMMUTABLE \
                AS $$SELECT to_tsvector('public.a', $1)$$
            CREATE TABLE t (body text)
            CREATE INDEX i ON t USING gin (words(body))
            INSERT INTO t VALUES ('cats')
            ALTER TEXT SEARCH CONFIGURATION a RENAME TO b
            CREATE TEXT SEARCH CONFIGURATION a (COPY = simple)";
        Client::new(&node, 1).script(script).await;
        other.refresh_catalog(&CancelToken::default()).await.expect("reload the catalog");
        let script = "SET enable_seqscan = off
            SELECT count(*) FROM t WHERE words(body) @@ 'cats'::tsquery => 1";
        Client::new(&other, 2).script(script).await;
    });
}
