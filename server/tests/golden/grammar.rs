//! Differential test of the grammar: a node must report a syntax error for exactly the statements
//! that PostgreSQL's grammar rejects.
//!
//! In an aborted transaction, both servers check a statement's syntax and nothing else. The test
//! can therefore safely send every statement of the golden scripts, and random mutations of them.
//! Cairn must recognize even unsupported features as valid syntax.
//!
//! `CAIRN_GRAMMAR=SEED:COUNT` generates COUNT mutations of each statement from another seed.

use std::net::SocketAddr;
use std::{env, fs};

use crate::postgresql::PostgreSql;
use crate::process::Node;
use crate::random::SplitMix;
use crate::script::{Script, SendMode};
use crate::session::Session;
use crate::tokenizer::{join_tokens, tokenize};

/// Number of statements per round trip. Their responses must fit in the socket buffers.
const BATCH: usize = 100;

/// The servers may disagree on one in this many mutated statements. At the time of writing the rate
/// was 1 in 400. In those cases Cairn reports an unsupported feature instead of pointing at the
/// wrong token, or the statement uses a reserved word as a name.
const TOLERATE_ONE_IN: usize = 100;

/// Returns whether the servers disagree on whether a statement is valid syntax. Cairn performs some
/// semantic checks earlier than PostgreSQL. Such an error may replace a syntax error later in the
/// statement if it has the same SQLSTATE.
fn syntax_disagrees(expected: &str, found: &str) -> bool {
    let is_syntax = |response: &str| response.contains("42601: syntax error");
    if expected.starts_with("ERROR 25P02") || !expected.starts_with("ERROR") {
        is_syntax(found)
    } else {
        is_syntax(expected) && !found.starts_with("ERROR 42601")
    }
}

/// Deletes, duplicates or swaps a random token of `sql`, or substitutes or inserts one from
/// `vocabulary`.
fn mutate(sql: &str, vocabulary: &[&str], rng: &mut SplitMix) -> String {
    let mut words = tokenize(sql);
    if words.is_empty() {
        return String::new();
    }
    let index = rng.below(words.len());
    match rng.below(5) {
        0 => {
            words.remove(index);
        }
        1 => words.insert(index, words[index]),
        2 if index > 0 => words.swap(index - 1, index),
        3 => words[index] = rng.choose(vocabulary),
        _ => words.insert(index, rng.choose(vocabulary)),
    }
    join_tokens(&words)
}

#[test]
#[ignore = "needs PostgreSQL 18"]
fn grammar_matches_postgresql() {
    let server = PostgreSql::start();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let address: SocketAddr = ([127, 0, 0, 1], node.port).into();
    let mut sessions = [server.address(), address].map(|address| Session::connect(address, "postgres"));
    for session in &mut sessions {
        let failed = session.query("BEGIN; SELECT 1 / 0");
        assert!(failed.contains("22012"), "{failed}");
    }
    let config = env::var("CAIRN_GRAMMAR").unwrap_or_else(|_| "1:1".into());
    let (seed, count) = config.split_once(':').expect("CAIRN_GRAMMAR is SEED:COUNT");
    let (mut rng, count): (SplitMix, usize) = (SplitMix(seed.parse().unwrap()), count.parse().unwrap());

    let texts: Vec<String> =
        crate::scripts_or("all").iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    let scripts: Vec<Script> = texts.iter().map(|text| Script::parse(text)).collect();
    let statements = scripts.iter().flat_map(|script| &script.statements);
    let statements = statements
        .filter(|statement| matches!(statement.send_mode, SendMode::Either) && statement.deviation.is_none());
    let statements: Vec<&str> = statements.map(|statement| statement.sql.as_str()).collect();
    let vocabulary: Vec<&str> = statements.iter().flat_map(|sql| tokenize(sql)).collect();
    let originals: Vec<String> = statements.iter().map(|sql| (*sql).to_owned()).collect();
    let mutated: Vec<String> = statements
        .iter()
        .flat_map(|sql| vec![sql; count])
        .map(|sql| mutate(sql, &vocabulary, &mut rng))
        .collect();
    let mut disagreements = |inputs: &[String]| {
        let mut differences = Vec::new();
        for batch in inputs.chunks(BATCH) {
            let [expected, found] = sessions.each_mut().map(|session| session.parse(batch));
            for ((sql, expected), found) in batch.iter().zip(expected).zip(found) {
                if syntax_disagrees(&expected, &found) {
                    differences.push(format!("{sql}\n--- PostgreSQL\n{expected}--- Cairn\n{found}"));
                }
            }
        }
        println!("{} of {} differ:\n{}", differences.len(), inputs.len(), differences.join("\n"));
        differences.len()
    };
    assert_eq!(disagreements(&originals), 0, "statements of the scripts differ");
    assert!(disagreements(&mutated) * TOLERATE_ONE_IN <= mutated.len(), "too many mutated statements differ");
    node.stop();
}
