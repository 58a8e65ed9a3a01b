//! Changes of text search configurations on a node that has not used their indexes yet.

use cairn_txn::CancelToken;

use crate::nodes::{Client, with_nodes};

#[test]
fn an_index_protects_only_the_configuration_that_its_function_names() {
    with_nodes(1, |_, [node, other]| async move {
        let script = "CREATE ROLE alice
            CREATE ROLE bob
            GRANT CREATE ON SCHEMA public TO alice, bob
            SET ROLE alice
            CREATE TEXT SEARCH CONFIGURATION a (COPY = english)
            CREATE TEXT SEARCH CONFIGURATION unused (COPY = english)
            SET ROLE bob
            CREATE FUNCTION words(text) RETURNS tsvector LANGUAGE sql IMMUTABLE \
                AS $$SELECT to_tsvector('a', $1)$$
            CREATE TABLE t (body text)
            CREATE INDEX i ON t USING gin (words(body))";
        Client::new(&node, 1).script(script).await;
        other.refresh_catalog(&CancelToken::default()).await.expect("reload the catalog");
        let mut client = Client::new(&other, 2);
        client.sql("SET ROLE alice").await;
        let change = "ALTER TEXT SEARCH CONFIGURATION a DROP MAPPING FOR asciiword";
        let error = client.run(change).await.expect_err("the index uses the configuration");
        let hint = error.fields().hint.as_deref().unwrap_or_default();
        assert!(hint.starts_with("Have role \"bob\" drop index i first"), "{error:?}");
        let script = "ALTER TEXT SEARCH CONFIGURATION unused DROP MAPPING FOR asciiword
            ALTER TEXT SEARCH CONFIGURATION unused RENAME TO b
            ALTER TEXT SEARCH CONFIGURATION a RENAME TO c => 0A000
            DROP TEXT SEARCH CONFIGURATION a => 2BP01
            SET ROLE bob
            SET search_path = ''
            INSERT INTO public.t VALUES ('cats')
            ALTER TABLE public.t ALTER body TYPE varchar
            SET enable_seqscan = off
            SELECT body FROM public.t WHERE public.words(body) @@ 'cat'::tsquery => cats
            SET ROLE alice
            ALTER TEXT SEARCH CONFIGURATION public.a RENAME TO c => 0A000
            DROP TEXT SEARCH CONFIGURATION public.a CASCADE
            SET ROLE bob
            INSERT INTO public.t VALUES ('cats')";
        client.script(script).await;
    });
}
