//! Descriptors that 0.1.0 can have left in a store or a backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql::session::SqlNode;
use cairn_sql_catalog::tree::Definition;
use cairn_sql_catalog::{Catalog, Descriptor, TypeForm, codec, store};
use cairn_sql_ddl::restore::decode_catalog;
use cairn_sql_types::StoredDefinition;
use cairn_txn::{CancelToken, TxnOptions};

use crate::nodes::{Client, with_nodes};

/// Definitions in the format of 0.1.0, one per line. Lines may be added, but never changed.
const DEFINITIONS: &str = include_str!("../scripts/definitions.jsonl");

/// The variants that the encoding omits, each written out and as it is stored.
const OMITTED_DEFAULTS: [(&str, &str); 2] = [
    (
        r#"{"format":1,"expr":{"form":{"Cast":{"by":"BuiltIn"}},"ty":[23,0,1007,3]}}"#,
        r#"{"format":1,"expr":{"form":{"Cast":{}},"ty":[23,0,1007,3]}}"#,
    ),
    (
        r#"{"format":1,"expr":{"form":{"Call":{"function":{"BuiltIn":177},"style":"Function"}},"ty":[23,0,1007,3]}}"#,
        r#"{"format":1,"expr":{"form":{"Call":{"function":{"BuiltIn":177}}},"ty":[23,0,1007,3]}}"#,
    ),
];

/// Overwrites the stored descriptor of the object called `name`.
pub async fn rewrite(node: &Arc<SqlNode>, name: &str, change: impl FnOnce(&mut Descriptor)) {
    let mut object =
        node.catalog().all().find(|object| object.name == name).expect("the object exists").clone();
    change(&mut object);
    object.header_mut().version += 1;
    let mut txn = node.db().begin(TxnOptions::default());
    txn.begin_statement().await.expect("begin");
    store::write(&mut txn, &object).await.expect("write");
    txn.commit().await.expect("commit");
}

#[test]
fn pinned_definitions_are_read_and_written_unchanged() {
    for (read, written) in DEFINITIONS.lines().map(|line| (line, line)).chain(OMITTED_DEFAULTS) {
        assert_eq!(
            &*Definition::read(&StoredDefinition::new(read), Definition::encode).expect(read),
            written
        );
    }
}

/// A new variant fails this test. It needs a line in the fixture, and a gate on the cluster
/// version.
#[test]
fn every_variant_of_a_definition_is_pinned() {
    // The error for a misspelled variant lists all variants of its enum.
    let mut pinned: BTreeMap<BTreeSet<String>, BTreeSet<String>> = BTreeMap::new();
    for line in DEFINITIONS.lines().chain(OMITTED_DEFAULTS.map(|(explicit, _)| explicit)) {
        for (quote, _) in line.match_indices('"') {
            let (before, after) = line.split_at(quote + 1);
            if after.starts_with(char::is_uppercase) {
                let misspelled = StoredDefinition::new(format!("{before}?{after}"));
                let error = Definition::read(&misspelled, |_| ()).unwrap_err();
                let variants = error.message().split('`').skip(3).step_by(2).map(str::to_owned);
                pinned
                    .entry(variants.collect())
                    .or_default()
                    .extend(after.split('"').next().map(str::to_owned));
            }
        }
    }
    assert!(!pinned.is_empty());
    for (variants, found) in pinned {
        assert_eq!(found, variants);
    }
}

#[test]
fn a_malformed_definition_enters_no_catalog() {
    with_nodes(1, |_, [node, other]| async move {
        Client::new(&node, 1).sql("CREATE TABLE t (n int CHECK (n > 0))").await;
        rewrite(&node, "t", |object| {
            let check = &mut object.as_table_mut().expect("a table").checks[0];
            check.condition = StoredDefinition::new(check.condition.replace("Call", "Cell"));
        })
        .await;
        let error = other.refresh_catalog(&CancelToken::default()).await.map(drop).unwrap_err();
        assert!(error.message().contains("stored definition is malformed"), "{error}");
    });
}

#[test]
fn descriptors_older_than_the_first_release_are_refused() {
    with_nodes(1, |_, [node, other]| async move {
        Client::new(&node, 1).sql("CREATE TABLE t (n int CHECK (n > 0))").await;
        let mut table = Vec::new();
        rewrite(&node, "t", |object| {
            object.as_table_mut().expect("a table").checks[0].condition =
                StoredDefinition::new(r#""$1" > 0"#);
            table = codec::encode(object).unwrap();
        })
        .await;
        let mut errors = vec![other.refresh_catalog(&CancelToken::default()).await.map(drop)];

        let database = codec::encode(&node.catalog().database_named("postgres").unwrap().into()).unwrap();
        // Field 151 is a publication. Field 30 has a setting of the role with OID 10.
        let embedded: [&[u8]; 2] = [&[0xba, 0x09, 0], &[0xf2, 0x01, 4, 0x22, 2, 0x08, 10]];
        for row in embedded.map(|field| [&database[..], field].concat()).into_iter().chain([table]) {
            errors.push(decode_catalog(&[row.into()], &[], &Catalog::default()).map(drop));
        }
        for error in errors.into_iter().map(Result::unwrap_err) {
            assert!(error.message().contains("older than Cairn 0.1.0: dump"), "{error}");
        }
    });
}

#[test]
fn domains_over_those_of_the_information_schema_keep_their_defaults_and_checks() {
    with_nodes(1, |_, [node, other]| async move {
        Client::new(&node, 1).sql("CREATE DOMAIN moment AS information_schema.time_stamp").await;
        rewrite(&node, "moment", |object| {
            let Descriptor::Type(ty) = object else { panic!("expected a type") };
            let TypeForm::Domain(domain) = &mut Arc::make_mut(ty).form else { panic!("expected a domain") };
            domain.default = Some(StoredDefinition::new("CURRENT_TIMESTAMP(2)"));
        })
        .await;
        // The first node does not reload descriptors that it wrote itself.
        other.refresh_catalog(&CancelToken::default()).await.expect("reload the catalog");
        let script = "CREATE TABLE t (n information_schema.cardinal_number, b information_schema.yes_or_no, at moment)
            INSERT INTO t VALUES (0, 'NO'), (1, 'YES') RETURNING at = CURRENT_TIMESTAMP(2) => t,t
            INSERT INTO t VALUES (-1, 'NO') => 23514
            INSERT INTO t VALUES (0, 'no') => 23514
            SELECT pg_get_expr(typdefaultbin, 0) FROM pg_type WHERE typname = 'moment' => CURRENT_TIMESTAMP(2)";
        Client::new(&other, 2).script(script).await;
    });
}
