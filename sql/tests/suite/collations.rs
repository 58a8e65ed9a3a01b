//! Sort keys and collation versions. Golden scripts cover the SQL behavior.

use std::hash::Hasher;

use cairn_sql::SqlState;
use cairn_sql_types::collation::{self, Collator, Locale};
use cairn_sql_types::order::StableHasher;
use cairn_txn::CancelToken;

use crate::nodes::{Client, with_nodes};
use crate::stored_formats::rewrite;

/// Returns a collator for each predefined tailoring, and for each option.
fn collators() -> Vec<Collator> {
    let options =
        ["ks-level1", "ks-level2", "ks-identic", "ka-shifted-ks-level4", "kn", "kf-upper", "kc-ks-level1"];
    let custom = options.map(|option| Locale::icu(&format!("und-u-{option}"), false).unwrap().collator);
    let predefined = collation::all().filter(|own| own.locale.icu.is_some() || own.name == "en_US");
    let mut all: Vec<Collator> = predefined.map(|own| own.locale.collator).chain(custom).collect();
    all.sort_by_key(|collator| collator.to_stored());
    all.dedup();
    all
}

/// Returns all strings of up to 2 pieces.
fn strings() -> Vec<String> {
    let pieces = || "|a|A|ä|\u{308}|c|h|ß|İ|-| |0|10|я|Σ|阿|か|한|😀|\u{1}".split('|');
    pieces().flat_map(|first| pieces().map(move |second| format!("{first}{second}"))).collect()
}

#[test]
fn keys_sort_like_comparisons() {
    let (strings, mut failures) = (strings(), Vec::new());
    for collator in collators() {
        let mut keyed: Vec<_> = strings.iter().map(|text| (collator.key(text.as_bytes()), text)).collect();
        keyed.sort();
        for ((a_key, a), (b_key, b)) in keyed.iter().zip(&keyed[1..]) {
            if collator.compare(a.as_bytes(), b.as_bytes()) != a_key.cmp(b_key) {
                failures.push(format!("{collator:?}: {a:?} and {b:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

/// ICU4X's compiled data lacks the radical-stroke order of ICU4C's root collation.
#[test]
fn han_characters_without_a_rule_sort_by_code_point() {
    for (language, expected) in [
        ("und", "丧丽埂城射将"), // PostgreSQL: 丽丧城埂将射
        ("ja", "射将城丧丽埂"),  // PostgreSQL: 射将城丽丧埂
        ("ko", "射城丧丽埂将"),  // PostgreSQL: 射城丽丧埂将
        ("zh", "城埂将丽丧射"),  // As in PostgreSQL
    ] {
        let collator = Locale::icu(language, true).unwrap().collator;
        let mut characters = ["丽", "丧", "城", "埂", "将", "射"];
        characters.sort_by_key(|text| collator.key(text.as_bytes()));
        assert_eq!(characters.concat(), expected, "{language}");
        assert!(characters.is_sorted_by(|a, b| collator.compare(a.as_bytes(), b.as_bytes()).is_lt()));
    }
}

#[test]
fn keys_match_the_collation_version() {
    let (mut hasher, sample) = (StableHasher::default(), strings().concat());
    for collator in collators() {
        hasher.write_u64(collator.to_stored().into());
        hasher.write(&collator.key(sample.as_bytes()));
    }
    let root = Locale::icu("und", true).unwrap().collator;
    let characters: String = ('\u{1}'..'\u{20000}').collect();
    hasher.write(&root.key(characters.as_bytes()));
    hasher.write((root.to_lower(&characters) + &root.to_upper(&characters)).as_bytes());
    assert_eq!(
        (collation::VERSION, hasher.finish()),
        (2, 14_767_581_827_016_934_815),
        "changed keys need a new version"
    );
    assert_eq!(collation::fingerprint(), collation::FINGERPRINT);
}

#[test]
fn stale_indexes_are_not_used_until_rebuilt() {
    with_nodes(1, |_, [node, other]| async move {
        let schema = r#"
            CREATE TABLE t (k text COLLATE "sv-x-icu" PRIMARY KEY, v text COLLATE "sv-x-icu" UNIQUE);
            CREATE TABLE child (k text REFERENCES t);
            INSERT INTO t VALUES ('a', 'a'), ('z', 'z'), ('ä', 'ä')"#;
        Client::new(&node, 1).sql(schema).await;
        // The stored Swedish keys now stand for English keys of another version.
        rewrite(&node, "t", |object| {
            let (table, english) = (object.as_table_mut().unwrap(), collation::by_name("en-x-icu").unwrap());
            for (column, index) in table.columns.iter_mut().zip(&mut table.indexes) {
                assert_eq!(index.collation_version, collation::VERSION);
                column.ty.collation = collation::Derivation::implicit(english.oid);
                index.columns[0].collator = english.locale.collator;
                index.collation_version += 1;
            }
        })
        .await;
        other.refresh_catalog(&CancelToken::default()).await.unwrap();
        let mut client = Client::new(&other, 2);
        client.sql("SET enable_seqscan = off").await;
        for is_stale in [true, false] {
            for column in ["k", "v"] {
                assert_eq!(client.sql(&format!("SELECT k FROM t ORDER BY {column}")).await, ["a", "ä", "z"]);
                assert_eq!(client.sql(&format!("SELECT k FROM t WHERE {column} = 'ä'")).await, ["ä"]);
            }
            for write in
                ["INSERT INTO t VALUES ('b')", "INSERT INTO child VALUES ('ä')", "CREATE INDEX ON t (v)"]
            {
                let state = client.run(write).await.err().map(|error| error.state());
                assert_eq!(state, is_stale.then_some(SqlState::OBJECT_NOT_IN_STATE), "{write}");
            }
            client.sql("REINDEX TABLE t").await;
        }
    });
}

#[test]
fn languages_without_their_sort_order_are_refused() {
    with_nodes(1, |_, [node, _]| async move {
        let mut client = Client::new(&node, 1);
        for sql in [
            r#"SELECT 'č' < 'cz' COLLATE "se-x-icu""#,
            r#"CREATE TABLE t (word text COLLATE "bo-x-icu")"#,
            "CREATE COLLATION c (provider = icu, locale = 'haw-US-u-kn')",
            "CREATE COLLATION c (provider = icu, locale = 'lkt')",
            r#"CREATE COLLATION c FROM "smn-x-icu""#,
            "CREATE DATABASE d LOCALE 'kl_GL.UTF-8' TEMPLATE template0",
        ] {
            let state = client.run(sql).await.err().map(|error| error.state());
            assert_eq!(state, Some(SqlState::FEATURE_NOT_SUPPORTED), "{sql}");
        }
        assert_eq!(client.sql(r#"SELECT 'z' < 'ä' COLLATE "sv-SE-x-icu""#).await, ["t"]);
    });
}
