//! Text search: matching, inverted index scans, and changes of configurations that indexes use.

use cairn_sql_types::text_search::{Lexeme, LexemePosition, TsQueryExpr, TsVectorData};
use cairn_txn::CancelToken;
use proptest::prelude::*;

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

/// The terms are in all, a third, a hundredth and none of the rows, and in disjoint parts.
#[test]
fn intersections_of_common_and_rare_terms_agree_with_a_sequential_scan() {
    with_nodes(1, |_, [node, other]| async move {
        let script = "CREATE TABLE t (k int PRIMARY KEY, words tsvector, tags text[])
            INSERT INTO t SELECT g, array_to_tsvector(tags), tags FROM generate_series(1, 12000) g, \
                LATERAL (SELECT ARRAY['all', 'third' || g % 3, 'rare' || g % 100, 'part' || g / 11000] tags) s
            CREATE INDEX ON t USING gin (words, tags)";
        Client::new(&node, 1).script(script).await;
        let mut client = Client::new(&other, 2);
        for condition in [
            "words @@ 'all & rare7'",
            "words @@ 'all & third1 & rare7 & part1'",
            "words @@ 'part0 & part1'",
            "words @@ 'all & none'",
            "words @@ 'third1 & !rare7 & (rare1 | rare4)'",
            "words @@ 'rare1 | third2 & part1'",
            "words @@ '(rare1 | rare2) & (third0 | third1)'",
            "words @@ 'rare9:* & part1'",
            "words @@ 'rare1 | rare2' AND k % 3 = 0",
            "words @@ 'rare1' AND words @@ 'third1'",
            "words @@ 'third1 & rare7'",
            "words @@ 'rare1 & (third1 | third2)'",
            "words @@ 'rare1 <-> third1'",
            "tags = '{rare1,third1}'",
            "tags @> '{rare1,NULL}'",
            "'rare1' = ANY (tags)",
            "tags @> '{all,rare99}'",
            "tags @> '{all,third0}'",
            "tags && '{rare1,part1,none}'",
        ] {
            let query = format!("SELECT count(*), sum(k) FROM t WHERE {condition}");
            let unindexed = client.sql(&format!("{query} OR k + 0 IS NULL")).await;
            client.sql("SET enable_seqscan = off").await;
            assert!(client.sql(&format!("EXPLAIN {query}")).await.concat().contains("t_words_tags_idx"));
            assert_eq!(client.sql(&query).await, unindexed, "{condition}");
            client.sql("RESET enable_seqscan").await;
        }
    });
}

proptest! {
    #[test]
    fn parsing_for_a_query_keeps_the_lexemes_that_it_mentions(
        lexemes in prop::collection::vec(("[ab' \\\\:é]{1,3}", 0..3_u16), 0..120),
        (word, is_prefix) in ("[ab' \\\\:é]{1,2}", any::<bool>()),
    ) {
        let lexeme = |(word, count): (String, u16)| Lexeme {
            word,
            positions: (1..=count).map(|position| LexemePosition { position: position * 99, weight: position as u8 - 1 }).collect(),
        };
        let document = TsVectorData::new(lexemes.into_iter().map(lexeme).collect());
        let query = TsQueryExpr::Word { word: word.clone(), weights: 0, is_prefix };
        let part = TsVectorData::parse_for(&document.to_string(), &query);
        prop_assert_eq!(&TsVectorData::from_canonical(&document.to_string()), &document);
        prop_assert_eq!(&TsVectorData::parse(&document.to_string()).unwrap(), &document);
        let mentioned = |lexemes: Vec<Lexeme>| -> Vec<Lexeme> {
            lexemes.into_iter().filter(|own| own.word == word || is_prefix && own.word.starts_with(&word)).collect()
        };
        prop_assert!(part.0.iter().all(|lexeme| document.0.contains(lexeme)));
        prop_assert_eq!(mentioned(part.0), mentioned(document.0));
    }
}
