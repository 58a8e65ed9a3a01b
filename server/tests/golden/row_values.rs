//! Compares every producer of a row value, combined with every consumer, with PostgreSQL 18.
//!
//! Each pair is a PL/pgSQL block that reports one string. The files in `row_values` describe their
//! own format. PostgreSQL must accept every pair, so that no mistake in them can go unnoticed.

use std::fs;

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::session::Session;

const VARIABLES: &str = "r record; p pair; c refcursor; n int; q record; d refcursor; answer text;";

#[test]
#[ignore = "needs PostgreSQL 18"]
fn every_consumer_sees_the_fields_of_every_producer() {
    let server = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let addresses = [server.address(), ([127, 0, 0, 1], node.port).into()];
    let mut sessions = addresses.map(|address| Session::connect(address, "postgres"));
    for response in Session::query_all(&mut sessions, &read_lines("schema").join("\n"), false) {
        assert!(!response.contains("ERROR"), "{response}");
    }
    let (consumers, mut differences) = (read_lines("consumers"), 0);
    for producer in read_lines("producers") {
        let (setup, row) = producer.split_once(" => ").unwrap_or(("NULL", &producer));
        for consumer in &consumers {
            let body = format!("{setup}; {}", consumer.replace("$row", row));
            let sql = format!("DO $$ DECLARE {VARIABLES} BEGIN {body}; RAISE INFO '%', answer; END $$");
            let [expected, found] = Session::query_all(&mut sessions, &sql, false);
            if expected != found || expected.contains("ERROR") {
                differences += 1;
                println!("{body}\nPostgreSQL: {expected}Cairn: {found}");
            }
        }
    }
    node.stop();
    assert_eq!(differences, 0);
}

/// Returns the lines of a file without its comments. An indented line continues the previous one.
fn read_lines(name: &str) -> Vec<String> {
    let text = fs::read_to_string(format!("tests/golden/row_values/{name}.sql")).unwrap();
    let text = text.replace("\n    ", " ");
    text.lines().filter(|line| !line.is_empty() && !line.starts_with("--")).map(str::to_owned).collect()
}
