//! Routine bodies and rules that earlier versions stored without bindings.

use std::sync::Arc;

use cairn_sql::session::SqlNode;
use cairn_sql_catalog::{Descriptor, store};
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
fn unbound_definitions_ignore_the_callers_namespace() {
    with_nodes(1, |_, [node, other]| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE SCHEMA app; CREATE TABLE app.numbers AS SELECT 1 AS n").await;
        client.sql("CREATE FUNCTION app.number() RETURNS int RETURN 0").await;
        client.sql("CREATE TABLE source (n int); CREATE TABLE log (n int); CREATE SEQUENCE counter").await;
        client.sql("CREATE RULE logs AS ON INSERT TO source DO ALSO NOTHING").await;
        rewrite(&node, "number", |object| {
            let Descriptor::Routine(routine) = object else { panic!("expected a routine") };
            let routine = &mut Arc::make_mut(routine).definition;
            routine.sql_body = Some("return (select n from numbers)".into());
            routine.bindings = None;
        })
        .await;
        rewrite(&node, "source", |object| {
            let table = object.as_table_mut().expect("a table");
            table.rules[0].actions =
                vec!["insert into public.log values (new.n + nextval('counter'))".into()];
            table.rules[0].bindings = None;
        })
        .await;

        // The first node does not reload descriptors that it wrote itself.
        other.refresh_catalog(&CancelToken::default()).await.expect("reload the catalog");
        let mut client = Client::new(&other, 2);
        client
            .sql("CREATE TEMP VIEW numbers AS SELECT 666 AS n; CREATE TEMP SEQUENCE counter START 666")
            .await;
        client.sql("SET search_path = ''; INSERT INTO public.source VALUES (10)").await;
        assert_eq!(client.sql("SELECT app.number()").await, ["1"]);
        assert_eq!(client.sql("TABLE public.log").await, ["11"]);
        let body = client.sql("SELECT pg_get_function_sqlbody('app.number'::regproc)").await;
        assert_eq!(body, ["RETURN (SELECT numbers.n FROM app.numbers)"]);
    });
}
