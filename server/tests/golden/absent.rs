//! What PostgreSQL has, a node has too, or says that it does not support: never that there is no such thing.

use std::net::SocketAddr;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// So many are asked about at a time: their answers have to fit into the socket's buffers.
const BATCH: usize = 100;

/// Undefined function or operator, table, and type or setting; no such cast.
const DENIALS: [&str; 4] = ["42883", "42P01", "42704", "42846"];

/// Makes of PostgreSQL's catalog a statement for each function that SQL can call, each operator, type and relation, and each
/// cast between figures.
const STATEMENTS: &str = "
    WITH value (type, text) AS (
        SELECT oid, 'NULL::' || CASE
            WHEN typname !~ '^any' THEN format_type(oid, -1)
            WHEN typname ~ 'nonarray' THEN 'int'
            WHEN typname ~ 'array' THEN 'int[]'
            WHEN typname ~ 'multirange' THEN 'int4multirange'
            WHEN typname ~ 'range' THEN 'int4range'
            ELSE 'int' END
        FROM pg_type)
    SELECT format('SELECT %I(%s)%s', proname, (
            SELECT string_agg(text, ', ' ORDER BY place)
            FROM unnest(proargtypes::oid[]) WITH ORDINALITY AS given (type, place) JOIN value USING (type)
        ), CASE prokind WHEN 'w' THEN ' OVER ()' END)
    FROM pg_proc WHERE pronamespace = 11 AND NOT proargtypes::oid[] && '{internal,cstring}'::regtype[]::oid[]
    UNION ALL SELECT format('SELECT %s %s %s', l.text, oprname, r.text)
    FROM pg_operator LEFT JOIN value l ON l.type = oprleft JOIN value r ON r.type = oprright
    UNION ALL SELECT format('SELECT NULL::%s::%s', castsource::regtype, casttarget::regtype)
    FROM pg_cast JOIN pg_type ON pg_type.oid = castsource WHERE typcategory = 'G'
    UNION ALL SELECT format('SELECT NULL::%I', typname) FROM pg_type WHERE typnamespace = 11 AND typtype = 'b' AND typelem = 0
    UNION ALL SELECT format('SELECT FROM %s', oid::regclass) FROM pg_class WHERE relkind IN ('r', 'v') AND oid < 16384";

/// The lines of an answer that are statements.
fn statements(answer: &str) -> Vec<String> {
    let is_tag = |line: &str| line.rsplit(' ').next().is_some_and(|last| last.parse::<u32>().is_ok());
    let lines = answer.lines().map(str::trim);
    let asked =
        lines.filter(|line| (line.starts_with("SELECT ") || line.starts_with("SHOW ")) && !is_tag(line));
    asked.map(str::to_owned).collect()
}

#[test]
fn nothing_that_postgresql_has_is_said_not_to_exist() {
    let Some(server) = PostgreSql::start() else { return };
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let (mut theirs, mut ours) =
        (Session::connect(server.address(), "postgres"), Session::connect(address, "postgres"));
    let asked = statements(&theirs.query(STATEMENTS));
    let shown = statements(&theirs.query("SELECT 'SHOW ' || name FROM pg_settings"));
    assert!(asked.len() > 3000 && shown.len() > 300, "{} and {}", asked.len(), shown.len());
    let mut report = String::new();
    let mut judge = |sql: &str, found: &str| {
        if DENIALS.iter().any(|state| found.starts_with(&format!("ERROR {state}"))) {
            report += &format!("{sql}\n{found}");
        }
    };
    for batch in asked.chunks(BATCH) {
        for ((sql, expected), found) in batch.iter().zip(theirs.parse(batch)).zip(ours.parse(batch)) {
            if !expected.starts_with("ERROR") {
                judge(sql, &found);
            }
        }
    }
    shown.iter().for_each(|sql| judge(sql, &ours.query(sql)));
    node.stop();
    assert!(report.is_empty(), "{report}");
}
