//! Tests that the catalog rows of Cairn's built-in functions, operators, casts, aggregates and
//! types equal PostgreSQL's.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// The queries to compare, each with the minimum number of rows that a node must return. They
/// exclude objects from extensions and the columns that describe a function's body. Function
/// references are compared both by OID and by name.
const CATALOGS: [(&str, usize); 5] = [
    (
        "SELECT oid, proname, pronamespace, proowner, procost, prorows, provariadic, prosupport::oid, prokind, prosecdef, proleakproof,
            proisstrict, proretset, provolatile, proparallel, pronargs, pronargdefaults, prorettype, proargtypes, proallargtypes,
            proargmodes, proargnames, protrftypes, proconfig, oid::regproc, oid::regprocedure, pg_get_function_result(oid)
        FROM pg_proc WHERE oid < 8000",
        2200,
    ),
    ("SELECT *, oprcode::oid, oid::regoper, oid::regoperator FROM pg_operator WHERE oid < 8000", 600),
    ("SELECT * FROM pg_cast WHERE oid < 14000", 180),
    ("SELECT *, aggfnoid::oid, aggtransfn::oid FROM pg_aggregate WHERE aggfnoid::oid < 8000", 140),
    (
        "SELECT oid, typinput::oid, typinput, typoutput, typreceive, typsend, typmodin, typmodout, typanalyze, typsubscript
        FROM pg_type WHERE oid < 8000 AND typrelid = 0",
        140,
    ),
];

/// Queries that must return no rows. They find references to missing functions, duplicate
/// functions, and listed functions that cannot be called.
const CONSISTENCY_CHECKS: [&str; 3] = [
    "SELECT unnest(ARRAY[oprcode, oprrest, oprjoin]::oid[]) FROM pg_operator
    UNION SELECT castfunc FROM pg_cast
    UNION SELECT prosupport::oid FROM pg_proc
    UNION SELECT amhandler::oid FROM pg_am
    UNION SELECT unnest(ARRAY[aggfnoid, aggtransfn, aggfinalfn, aggcombinefn, aggserialfn, aggmtransfn, aggminvtransfn]::oid[]) FROM pg_aggregate
    UNION SELECT unnest(ARRAY[typinput, typoutput, typreceive, typsend, typmodin, typanalyze, typsubscript]::oid[]) FROM pg_type
    EXCEPT SELECT oid FROM pg_proc EXCEPT SELECT 0::oid",
    "SELECT proname FROM pg_proc GROUP BY proname, proargtypes::text HAVING count(*) > 1",
    "SELECT proname FROM pg_proc WHERE proname IN ('xmlcomment', 'area', 'current_date', 'not_distinct')",
];

/// Returns the rows of a query, without the header and the command tag.
fn rows(session: &mut Session, sql: &str) -> BTreeSet<String> {
    let response = session.query(sql);
    let mut lines: Vec<&str> = response.lines().collect();
    assert!(lines.pop().is_some_and(|tag| tag.starts_with("SELECT ")), "{sql}\n{response}");
    lines.into_iter().skip(1).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn catalog_rows_match_postgresql() {
    let server = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let (mut postgresql, mut cairn) =
        (Session::connect(server.address(), "postgres"), Session::connect(address, "postgres"));
    let mut report = String::new();
    for (sql, min_rows) in CATALOGS {
        let (expected, found) = (rows(&mut postgresql, sql), rows(&mut cairn, sql));
        if found.len() < min_rows {
            report += &format!("only {} rows: {sql}\n", found.len());
        }
        found.difference(&expected).for_each(|row| report += &format!("row not in PostgreSQL: {row}\n"));
    }
    for sql in CONSISTENCY_CHECKS {
        rows(&mut cairn, sql).iter().for_each(|row| report += &format!("{row} is found by {sql}\n"));
    }
    let cairn_oids = rows(&mut cairn, "SELECT proname, proargtypes FROM pg_proc WHERE oid >= 8000");
    let postgresql_oids = rows(&mut postgresql, "SELECT proname, proargtypes FROM pg_proc WHERE oid < 8000");
    cairn_oids
        .intersection(&postgresql_oids)
        .for_each(|row| report += &format!("does not use PostgreSQL's OID: {row}\n"));
    node.stop();
    assert!(report.is_empty(), "{report}");
}
