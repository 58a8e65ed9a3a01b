//! The extensions `ltree`, `intarray`, `cube`, `earthdistance` and `postgis` in dumps, in the
//! binary format, and for an unprivileged role.

use std::process::Command;

use crate::other_roles::start;
use crate::process::{output_of, psql};
use crate::{execute, response};

const SCHEMA: &str = "
    CREATE SCHEMA ext;
    CREATE EXTENSION ltree SCHEMA ext;
    CREATE EXTENSION intarray SCHEMA ext;
    CREATE EXTENSION earthdistance SCHEMA ext CASCADE;
    CREATE EXTENSION postgis SCHEMA ext;
    SET search_path = public, ext;
    INSERT INTO spatial_ref_sys (srid) VALUES (9);
    CREATE TABLE t (
        path ltree PRIMARY KEY CHECK (nlevel(path) < 9), paths ltree[], pattern lquery, words ltxtquery,
        tags int[], area cube, spot earth DEFAULT ll_to_earth(0, 0),
        site geometry(Point, 4326) DEFAULT ST_Point(1, 2) CHECK (site && 'BOX(0 0,5 5)'::box2d));
    CREATE INDEX ON t USING gist (site, (site::geography));
    CREATE INDEX ON t USING gist (path gist_ltree_ops (siglen = 16), area) WHERE path ~ 'a.*';
    CREATE INDEX ON t USING gin (tags gin__int_ops);
    CREATE INDEX ON t USING gist (ll_to_earth(icount(tags), 0));
    CREATE VIEW v AS SELECT t.*, sort(tags + 1), tags @@ '2' AS has_2, latitude(spot), (ST_Dump(site)).geom,
        (SELECT ST_Union(ST_Collect(site, ST_Point(srid, 0, srid => 4326))) FROM spatial_ref_sys) FROM t WHERE path <@ 'a';
    INSERT INTO t VALUES ('a.é-1', '{a,\"\"}', '!a|b*.*{2}', 'a&!b@', '{3,2}', '(0.1,-0),(1e300,NaN)')";

#[tokio::test]
#[ignore = "needs pg_dump 18"]
async fn definitions_and_values_survive_a_dump_and_a_binary_copy() {
    let ((node, root), admin, _) = start().await;
    execute(&admin, SCHEMA).await;
    let contents = "TABLE v; SELECT pg_get_viewdef('v'); SELECT indexdef FROM pg_indexes WHERE tablename = 't' ORDER BY 1";
    let expected = response(&admin, contents).await;
    assert!(expected.starts_with("a.é-1|"), "{expected}");

    let (file, url) = (root.path().join("dump"), format!("postgresql://postgres@127.0.0.1:{}", node.port));
    output_of(Command::new("pg_dump").args([&url, "-f"]).arg(&file));
    let file = file.display();
    psql(&node, &["DROP VIEW v; DROP TABLE t; DROP SCHEMA ext CASCADE", &format!("\\i {file}")]);
    assert_eq!(response(&admin, contents).await, expected);

    let copy = |direction: &str| format!("\\copy t {direction} '{file}' (FORMAT binary)");
    psql(&node, &[&copy("TO"), "TRUNCATE t", &copy("FROM")]);
    assert_eq!(response(&admin, contents).await, expected);
}

#[tokio::test]
async fn the_testing_operators_of_ltree_are_unsupported() {
    let (_node, admin, _) = start().await;
    execute(&admin, "CREATE EXTENSION ltree").await;
    for symbol in ["^@>", "^<@", "^~", "^?", "^@"] {
        assert_eq!(response(&admin, &format!("SELECT 'a'::ltree {symbol} 'a'")).await, "ERROR 0A000");
    }
}

#[tokio::test]
async fn a_domain_needs_the_privilege_to_create_objects_in_its_schema() {
    let (_node, admin, dev) = start().await;
    execute(
        &admin,
        "CREATE SCHEMA closed; GRANT USAGE ON SCHEMA closed TO dev; GRANT CREATE ON DATABASE postgres TO dev",
    )
    .await;
    assert_eq!(response(&dev, "CREATE EXTENSION earthdistance SCHEMA closed CASCADE").await, "ERROR 42501");
    execute(&dev, "CREATE SCHEMA own; CREATE EXTENSION earthdistance SCHEMA own CASCADE").await;
    assert_eq!(response(&dev, "SELECT own.latitude(own.ll_to_earth(90, 0))").await, "90");
}

#[tokio::test]
async fn the_cursor_of_a_spatial_search_follows_the_settings() {
    let (_node, admin, _) = start().await;
    let schema = "CREATE EXTENSION postgis;
        CREATE TABLE spots AS SELECT id, ST_Point(id, 0) AS g FROM generate_series(1, 50) id;
        CREATE INDEX ON spots USING gist (g)";
    execute(&admin, schema).await;
    let fetches = "BEGIN; SET enable_seqscan = off; SET app.tenant = 0;
        DECLARE c CURSOR FOR SELECT id FROM spots WHERE (id % 2)::text = current_setting('app.tenant')
            ORDER BY g <-> 'POINT(0 0)' LIMIT 3;
        FETCH c; SET app.tenant = 1; FETCH ALL c";
    assert_eq!(response(&admin, fetches).await, "2\n3\n5");
}

#[tokio::test]
async fn a_geography_covers_at_most_a_hemisphere() {
    let (_node, admin, _) = start().await;
    execute(&admin, "CREATE EXTENSION postgis").await;
    let world = "SELECT ST_MakeEnvelope(-180, -90, 180, 90)::geography";
    assert_eq!(response(&admin, world).await, "ERROR 22023");
    let north = "SELECT count(*), min(y) FROM generate_series(-85, 85, 10) y
        WHERE ST_Covers('POLYGON((0 0,120 0,-120 0,0 0))'::geography, ST_Point(y, y))";
    assert_eq!(response(&admin, north).await, "9|5");
}

#[tokio::test]
async fn the_set_returning_functions_of_postgis_need_the_extension() {
    let (_node, admin, _) = start().await;
    assert_eq!(response(&admin, "SELECT * FROM ST_Dump('POINT(1 1)')").await, "ERROR 42883");
}

#[tokio::test]
async fn a_tiny_polygon_has_no_point_outside_its_box() {
    let (_node, admin, _) = start().await;
    execute(&admin, "CREATE EXTENSION postgis").await;
    let query = "SELECT ST_Intersects(ST_MakeEnvelope(0, 0, 1e-320, 1e-320), ST_Point(-1e-17, 0))";
    assert_eq!(response(&admin, query).await, "f");
}
