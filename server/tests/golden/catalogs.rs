//! The catalogs of functions, operators, casts and aggregates have PostgreSQL's rows for what a node has.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// What is compared, and how many rows a node has of it at least. It leaves out what a node has of extensions, and the columns
/// that tell of a function's body. Functions are shown by number and by name.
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

/// Queries that find nothing: no function is named without being there, none is there twice, and none that cannot be called.
const FAULTS: [&str; 3] = [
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

/// The rows of an answer, without the columns' names and the tag.
fn rows(session: &mut Session, sql: &str) -> BTreeSet<String> {
    let answer = session.query(sql);
    let mut lines: Vec<&str> = answer.lines().collect();
    assert!(lines.pop().is_some_and(|tag| tag.starts_with("SELECT ")), "{sql}\n{answer}");
    lines.into_iter().skip(1).map(str::to_owned).collect()
}

#[test]
fn catalogs_have_the_rows_of_postgresql() {
    let Some(server) = PostgreSql::start() else { return };
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let (mut theirs, mut ours) =
        (Session::connect(server.address(), "postgres"), Session::connect(address, "postgres"));
    let mut report = String::new();
    for (sql, least) in CATALOGS {
        let (expected, found) = (rows(&mut theirs, sql), rows(&mut ours, sql));
        if found.len() < least {
            report += &format!("only {} rows: {sql}\n", found.len());
        }
        found.difference(&expected).for_each(|row| report += &format!("not PostgreSQL's: {row}\n"));
    }
    for sql in FAULTS {
        rows(&mut ours, sql).iter().for_each(|row| report += &format!("{row} is found by {sql}\n"));
    }
    let own = rows(&mut ours, "SELECT proname, proargtypes FROM pg_proc WHERE oid >= 8000");
    let known = rows(&mut theirs, "SELECT proname, proargtypes FROM pg_proc WHERE oid < 8000");
    own.intersection(&known).for_each(|row| report += &format!("has an OID of its own: {row}\n"));
    node.stop();
    assert!(report.is_empty(), "{report}");
}
