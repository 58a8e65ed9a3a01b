//! Tests that every built-in object of PostgreSQL either exists in Cairn or is reported as
//! unsupported. Cairn must never claim that such an object does not exist.

use std::net::SocketAddr;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

/// Number of statements per round trip. Their responses must fit in the socket buffers.
const BATCH: usize = 100;

/// SQLSTATEs for an undefined function or operator, an undefined table, an undefined type or
/// setting, and an impossible cast.
const UNDEFINED_STATES: [&str; 4] = ["42883", "42P01", "42704", "42846"];

/// Generates, from PostgreSQL's catalog, one statement for each function callable from SQL, each
/// operator, type and relation, and each cast from a geometric type.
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

/// Extracts the generated statements from a response.
fn statements(response: &str) -> Vec<String> {
    let is_tag = |line: &str| line.rsplit(' ').next().is_some_and(|last| last.parse::<u32>().is_ok());
    let lines = response.lines().map(str::trim);
    let probes =
        lines.filter(|line| (line.starts_with("SELECT ") || line.starts_with("SHOW ")) && !is_tag(line));
    probes.map(str::to_owned).collect()
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn no_postgresql_builtin_is_reported_as_undefined() {
    let server = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let (mut postgresql, mut cairn) =
        (Session::connect(server.address(), "postgres"), Session::connect(address, "postgres"));
    let probes = statements(&postgresql.query(STATEMENTS));
    let show_statements = statements(&postgresql.query("SELECT 'SHOW ' || name FROM pg_settings"));
    assert!(
        probes.len() > 3000 && show_statements.len() > 300,
        "{} and {}",
        probes.len(),
        show_statements.len()
    );
    let mut report = String::new();
    let mut check = |sql: &str, found: &str| {
        if UNDEFINED_STATES.iter().any(|state| found.starts_with(&format!("ERROR {state}"))) {
            report += &format!("{sql}\n{found}");
        }
    };
    for batch in probes.chunks(BATCH) {
        for ((sql, expected), found) in batch.iter().zip(postgresql.parse(batch)).zip(cairn.parse(batch)) {
            if !expected.starts_with("ERROR") {
                check(sql, &found);
            }
        }
    }
    show_statements.iter().for_each(|sql| check(sql, &cairn.query(sql)));
    node.stop();
    assert!(report.is_empty(), "{report}");
}
