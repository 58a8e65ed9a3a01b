//! Stored expressions that the older nodes of a partly upgraded cluster cannot read.

use std::sync::Arc;

use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::DbConfig;
use cairn_txn::cluster_version::Gate;

use crate::nodes::{Client, config};
use crate::world::World;

const GATED: &[&str] = &[
    "CREATE INDEX ON t (json_value(j, '$.a'))",
    "CREATE INDEX ON t USING gin (to_tsvector('french', s))",
    "ALTER TABLE t ADD CHECK (s IS NOT JSON)",
    "ALTER TABLE t ALTER s SET DEFAULT json_serialize('1')",
    "CREATE VIEW v AS SELECT json_object('a': 1)",
    "CREATE POLICY p ON t USING (json_exists(j, '$.a'))",
    "CREATE DOMAIN d AS text CHECK (VALUE IS JSON)",
    "CREATE FUNCTION f() RETURNS json RETURN json_array(1)",
    "CREATE TABLE u (d regdictionary)",
];

#[test]
fn stored_expressions_need_a_finalized_upgrade() {
    let world = World::new(1);
    let version = Gate::ExtendedSchemas.version();
    let db = world.open(DbConfig { cluster_version: version - 1, ..config() });
    Arc::clone(&world.executor).run(async move {
        let node = SqlNode::open(db).await.unwrap();
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (j jsonb, s text DEFAULT 'french')").await;
        client.sql("CREATE VIEW w AS SELECT JSON_OBJECT('{a,b}'), to_tsvector('english', 'JSON(1)')").await;
        for sql in GATED {
            let state = client.run(sql).await.err().map(|error| error.state());
            assert_eq!(state, Some(SqlState::FEATURE_NOT_SUPPORTED), "{sql}");
        }
        node.db().activate_cluster_version(version);
        for sql in GATED {
            client.sql(sql).await;
        }
    });
}
