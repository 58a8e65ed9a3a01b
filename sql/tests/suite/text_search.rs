//! Text search: matching, inverted index scans, and changes of configurations that indexes use.

use cairn_kv::encoding::Direction;
use cairn_sql_catalog::rowenc::value::{decode_datum, encode_datum};
use cairn_sql_types::key::{put_key, take_key};
use cairn_sql_types::text_search::{Lexeme, LexemePosition, TsVectorData};
use cairn_sql_types::tsvector::BinaryTsVector;
use cairn_sql_types::{Datum, TypeKind, compare, hash};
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

fn document() -> impl Strategy<Value = TsVectorData> {
    let lexeme = |(word, count): (String, u16)| {
        let position = |number: u16| LexemePosition { position: number * 4000, weight: number as u8 - 1 };
        Lexeme { word, positions: (1..=count).map(position).collect() }
    };
    prop::collection::vec(("[ab' \\\\:é]{1,3}", 0..5_u16).prop_map(lexeme), 0..120)
        .prop_map(TsVectorData::new)
}

/// Rows of older stores hold a `tsvector` as text, and their keys and hashes are those of the text.
#[test]
fn tsvector_stored_as_text_equals_the_binary_form() {
    let long = format!("'{}'", "x".repeat(70_000));
    for text in ["", "'a'", r"' ':3 'a''b':1A,16383C 'b\\c' 'é':2B,7", long.as_str()] {
        let old = decode_datum(text.as_bytes(), TypeKind::TsVector).unwrap();
        let stored = encode_datum(&old, TypeKind::TsVector).unwrap();
        assert_ne!(stored, text.as_bytes());
        let new = decode_datum(&stored, TypeKind::TsVector).unwrap();
        assert!(compare(&old, &new, TypeKind::TsVector).is_eq());
        assert_eq!(hash(&new, TypeKind::TsVector), hash(&Datum::text(text), TypeKind::Text));
        let (mut key, mut old_key) = (Vec::new(), Vec::new());
        put_key(&mut key, &new, TypeKind::TsVector, Direction::Asc, false);
        put_key(&mut old_key, &Datum::text(text), TypeKind::Text, Direction::Asc, false);
        assert_eq!(key, old_key);
        let from_key = take_key(&mut &old_key[..], TypeKind::TsVector).unwrap();
        assert!(compare(&from_key, &new, TypeKind::TsVector).is_eq());
    }
}

proptest! {
    #[test]
    fn binary_tsvector_has_the_lexemes_that_it_was_built_from(
        document in document(),
        (word, is_prefix) in ("[ab' \\\\:é]{1,2}", any::<bool>()),
    ) {
        let binary = BinaryTsVector::new(&document);
        prop_assert_eq!(&binary.to_data(), &document);
        prop_assert_eq!(&TsVectorData::parse(&binary.to_text()).unwrap(), &document);
        prop_assert_eq!(&BinaryTsVector::from_stored(binary.as_bytes()).unwrap(), &binary);
        let found: Vec<Lexeme> = binary.find(&word, is_prefix).map(|lexeme| lexeme.to_lexeme()).collect();
        let mut expected = document.0;
        expected.retain(|own| own.word == word || is_prefix && own.word.starts_with(&word));
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn damaged_tsvector_is_rejected_or_readable(document in document(), at in any::<usize>(), byte in any::<u8>()) {
        let mut bytes = BinaryTsVector::new(&document).as_bytes().to_vec();
        let at = at % bytes.len();
        prop_assert!(at == 0 || BinaryTsVector::from_stored(&bytes[..at]).is_none());
        bytes[at] = byte;
        if let Some(damaged) = BinaryTsVector::from_stored(&bytes) {
            prop_assert_eq!(damaged.to_data().0.len(), damaged.len());
            prop_assert!(damaged.find("a", true).count() <= damaged.len());
        }
    }
}

/// PostgreSQL's `tsvectorrecv` makes the same checks.
#[test]
fn binary_input_checks_counts_and_the_order_of_positions() {
    let is_accepted = |lexemes: i32, positions: &[u16]| {
        let mut input = lexemes.to_be_bytes().to_vec();
        if lexemes > 0 {
            input.extend(b"a\0");
            input.extend([positions.len() as u16].iter().chain(positions).flat_map(|n| n.to_be_bytes()));
        }
        TsVectorData::read_binary(&input).is_ok()
    };
    let many: Vec<u16> = (1..=257).collect();
    assert!(is_accepted(0, &[]) && is_accepted(1, &many[..256]));
    assert!(!is_accepted(-1, &[]) && !is_accepted(1, &many));
    assert!(!is_accepted(1, &[2, 1]) && !is_accepted(1, &[2, 2]));
}
