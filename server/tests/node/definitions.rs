//! A printed definition must parse back to the same single statement, whatever its names and
//! constants are: superusers execute the output of pg_dump and `cairn migrate`.
//!
//! `PROPTEST_CASES` tries that many new schemas instead of the usual ones.

use std::process::Command;

use cairn_sql_parser::parse::parse;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use tokio_postgres::Client;

use crate::process::{Node, output_of, psql};
use crate::{connect, execute, response};

/// In this schema, `#a` to `#z` stand for names and each `?` for a string constant.
const SCHEMA: &str = include_str!("definitions.sql");

/// Returns every definition in the schema as a statement.
const DEFINITIONS: &str = "
    SELECT pg_get_viewdef(oid, pretty) FROM pg_class, unnest('{t,f}'::bool[]) pretty WHERE relkind = 'v' AND oid >= 16384
    UNION ALL SELECT pg_get_indexdef(indexrelid) FROM pg_index WHERE indrelid >= 16384
    UNION ALL SELECT 'ALTER TABLE t ADD ' || pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid >= 16384 OR contypid >= 16384
    UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal
    UNION ALL SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_class >= 16384 AND ev_type <> '1'
    UNION ALL SELECT pg_get_functiondef(oid) FROM pg_proc WHERE prokind = 'f' AND pronamespace >= 16384
    UNION ALL SELECT pg_get_statisticsobjdef(oid) FROM pg_statistic_ext
    UNION ALL SELECT 'SELECT ' || pg_get_expr(adbin, adrelid) FROM pg_attrdef
    UNION ALL SELECT 'SELECT ' || pg_get_expr(polqual, polrelid) FROM pg_policy
    UNION ALL SELECT 'SELECT ' || pg_get_expr(prqual, prrelid) FROM pg_publication_rel
    UNION ALL SELECT 'CREATE TABLE t () PARTITION BY ' || pg_get_partkeydef(oid) FROM pg_class WHERE relkind = 'p'
    UNION ALL SELECT 'CREATE TABLE t PARTITION OF p ' || pg_get_expr(relpartbound, oid) FROM pg_class WHERE relispartition";

/// Generates strings of the pieces that mean something to a lexer.
fn text() -> impl Strategy<Value = String> {
    let pieces = [
        "'",
        "\"",
        "\\",
        ";",
        ")",
        "(",
        ",",
        ".",
        " ",
        "\n",
        "--",
        "/*",
        "$$",
        "$function",
        "=",
        ":a",
        "A",
        "é",
        "1",
        "select",
        "pg_class",
    ];
    prop::collection::vec(prop::sample::select(pieces.to_vec()), 0..6).prop_map(|pieces| pieces.concat())
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

fn instantiate(names: &[String], constants: &[String]) -> String {
    let (mut sql, mut template, mut constants) = (String::new(), SCHEMA.chars(), constants.iter().cycle());
    while let Some(c) = template.next() {
        match c {
            '?' => sql += &literal(constants.next().unwrap()),
            '#' => {
                let letter = template.next().unwrap();
                sql +=
                    &format!("\"{letter}_{}\"", names[letter as usize - 'a' as usize].replace('"', "\"\""));
            }
            _ => sql.push(c),
        }
    }
    sql
}

async fn definitions(client: &Client) -> Vec<String> {
    let mut all: Vec<String> =
        client.query(DEFINITIONS, &[]).await.unwrap().iter().map(|row| row.get(0)).collect();
    for text in &all {
        assert_eq!(parse(text).map(|statements| statements.len()).ok(), Some(1), "{text}");
    }
    all.sort();
    all
}

#[test]
#[ignore = "needs pg_dump 18"]
fn definitions_survive_a_dump_with_any_names_and_constants() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cases = std::env::var("PROPTEST_CASES").map_or(8, |cases| cases.parse().unwrap());
    let config =
        ProptestConfig { cases, max_shrink_iters: 0, failure_persistence: None, ..ProptestConfig::default() };
    let inputs = (prop::collection::vec(text(), 26), prop::collection::vec(text(), 31));
    let outcome = TestRunner::new(config).run(&inputs, |(names, constants)| {
        runtime.block_on(async {
            let root = tempfile::tempdir().unwrap();
            let [source, target] = ["source", "target"].map(|name| Node::start(&root.path().join(name), &[]));
            execute(&connect(&source).await, &instantiate(&names, &constants)).await;
            let original = definitions(&connect(&source).await).await;
            let (file, url) =
                (root.path().join("dump"), format!("postgresql://postgres@127.0.0.1:{}", source.port));
            output_of(Command::new("pg_dump").args([&url, "-f"]).arg(&file));
            psql(&target, &[&format!("\\i {}", file.display())]);
            let restored = definitions(&connect(&target).await).await;
            assert_eq!(restored.len(), original.len());
            restored.iter().zip(&original).for_each(|(restored, original)| assert_eq!(restored, original));
        });
        Ok(())
    });
    outcome.unwrap();
}

#[tokio::test]
async fn a_routine_cannot_have_a_setting_that_a_dump_would_change() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    for (setting, state) in
        [("\"work_mem=\" = 1", "42704"), ("\"a.b=\" = 1", "42602"), ("temp_tablespaces = 'a,,'", "22023")]
    {
        let create = format!(
            "SET check_function_bodies = off; CREATE FUNCTION f() RETURNS int SET {setting} RETURN 1"
        );
        assert_eq!(response(&client, &create).await, format!("ERROR {state}"));
    }
}

/// Some functions are printed in a syntax of their own, in which an argument becomes a keyword.
#[tokio::test]
#[ignore = "long"]
async fn calls_of_all_functions_keep_their_string_arguments_quoted() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    let functions =
        "SELECT quote_ident(proname), oidvectortypes(proargtypes) FROM pg_proc WHERE 25 = ANY (proargtypes)";
    let print = async |query: &str| {
        let printed =
            response(&client, &format!("BEGIN; CREATE VIEW v AS {query}; SELECT pg_get_viewdef('v')")).await;
        execute(&client, "ROLLBACK").await;
        printed
    };
    let mut checked = 0;
    for function in response(&client, functions).await.lines() {
        let (name, types) = function.split_once('|').unwrap();
        for constant in ["", "a'\"\\); (b"] {
            // Without a column among the arguments, the call would be evaluated at once.
            for column in 0..types.split(", ").count() {
                let argument = |(n, ty)| match ty {
                    "text" if n != column => literal(constant),
                    _ => format!("(SELECT NULL::{ty} AS c)"),
                };
                let arguments: Vec<String> = types.split(", ").enumerate().map(argument).collect();
                let printed =
                    print(&format!("SELECT pg_catalog.{name}({}) IS NULL AS c", arguments.join(", "))).await;
                if !printed.starts_with("ERROR") {
                    assert_eq!(parse(&printed).map(|statements| statements.len()).ok(), Some(1), "{printed}");
                    assert_eq!(print(&printed).await, printed);
                    checked += 1;
                }
            }
        }
    }
    assert!(checked > 500, "{checked}");
}
