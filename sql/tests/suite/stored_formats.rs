//! Descriptors that 0.1.0 can have left in a store or a backup.

use std::sync::Arc;

use cairn_sql::session::SqlNode;
use cairn_sql_catalog::{Catalog, Descriptor, TypeForm, codec, store};
use cairn_sql_ddl::restore::decode_catalog;
use cairn_txn::{CancelToken, TxnOptions};

use crate::nodes::{Client, with_nodes};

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
fn descriptors_older_than_the_first_release_are_refused() {
    with_nodes(1, |_, [node, other]| async move {
        Client::new(&node, 1).sql("CREATE TABLE t (n int CHECK (n > 0))").await;
        let mut table = Vec::new();
        rewrite(&node, "t", |object| {
            object.as_table_mut().expect("a table").checks[0].condition = r#""$1" > 0"#.into();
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
            domain.default = Some("CURRENT_TIMESTAMP(2)".into());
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
