//! Shrinks a scenario that ends in a difference to the statements and tokens needed to reproduce
//! it.

use std::time::{Duration, Instant};

use super::ddl::CATALOG_QUERY;
use super::{ServerPair, format_difference, is_query};
use crate::tokenizer::{join_tokens, tokenize};

/// Time limit for shrinking one scenario.
const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Removes earlier statements, then tokens of the last one. Returns the remaining script with both
/// responses.
pub fn shrink(servers: &mut ServerPair, statements: &[String]) -> String {
    let deadline = Instant::now() + TIME_LIMIT;
    let (last, before) = statements.split_last().expect("scenario is not empty");
    let target = signature(&servers.run_from_start(before, last));
    let before =
        minimize(before, deadline, |before| signature(&servers.run_from_start(before, last)) == target);
    // A query changes nothing, so its variants can all run on one copy of the state.
    servers.run_from_start(&before, last);
    let mut run =
        |sql: &str| if is_query(last) { servers.run(sql) } else { servers.run_from_start(&before, sql) };
    let last = if last == CATALOG_QUERY {
        last.clone()
    } else {
        join(&minimize(&pieces(last), deadline, |pieces| {
            let sql = join(pieces);
            is_deterministic(&sql, last) && signature(&run(&sql)) == target
        }))
    };
    let responses = run(&last);
    let script: String = before.iter().map(|sql| format!("{sql};\n")).collect();
    script + &format_difference(&last, &responses)
}

/// Removes statements as long as `fails` stays true, and returns the remaining script.
pub fn shrink_script(statements: &[String], fails: impl FnMut(&[String]) -> bool) -> String {
    let remaining = minimize(statements, Instant::now() + TIME_LIMIT, fails);
    remaining.iter().map(|sql| format!("{sql};\n")).collect()
}

impl ServerPair {
    /// Resets both servers, runs `before` and `last`, and returns the responses to `last`.
    fn run_from_start(&mut self, before: &[String], last: &str) -> [String; 2] {
        self.replay(before);
        self.run(last)
    }
}

/// Returns whether the responses are equal, and each server's error. Shrinking must preserve this
/// signature.
fn signature([expected, found]: &[String; 2]) -> (bool, [Option<String>; 2]) {
    let error = |response: &String| response.starts_with("ERROR").then(|| response.clone());
    (expected == found, [expected, found].map(error))
}

/// Removes ever smaller chunks of `items` as long as `fails` stays true, and returns the rest
/// (delta debugging).
fn minimize<T: Clone>(items: &[T], deadline: Instant, mut fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut remaining = items.to_vec();
    let mut length = remaining.len().div_ceil(2);
    while length > 0 {
        let (mut pos, mut is_shorter) = (0, false);
        while pos < remaining.len() && Instant::now() < deadline {
            let end = (pos + length).min(remaining.len());
            let without = [&remaining[..pos], &remaining[end..]].concat();
            if fails(&without) {
                (remaining, is_shorter) = (without, true);
            } else {
                pos += length.div_ceil(2);
            }
        }
        if !is_shorter || Instant::now() > deadline {
            length /= 2;
        }
    }
    remaining
}

/// Splits a statement into tokens. An ORDER BY clause stays in one piece, because removing part of
/// it would make the order nondeterministic.
fn pieces(sql: &str) -> Vec<String> {
    let words = tokenize(sql);
    let (mut pieces, mut pos) = (Vec::new(), 0);
    while pos < words.len() {
        let mut end = pos + 1;
        if words[pos] == "ORDER" {
            let mut depth = 0;
            while let Some(&word) = words.get(end) {
                match word {
                    "(" => depth += 1,
                    ")" => depth -= 1,
                    _ => {}
                }
                let ends_order_by = ["LIMIT", "OFFSET", "FETCH", "ROWS", "RANGE", "GROUPS"].contains(&word);
                if depth < 0 || depth == 0 && ends_order_by {
                    break;
                }
                end += 1;
            }
        }
        pieces.push(join_tokens(&words[pos..end]));
        pos = end;
    }
    pieces
}

fn join(pieces: &[String]) -> String {
    join_tokens(&pieces.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Returns whether `part`, a shrunk form of `whole`, still has only one correct result. A construct
/// that depends on row order needs all the original ORDER BY clauses.
fn is_deterministic(part: &str, whole: &str) -> bool {
    let sorts = |sql: &str| sql.matches("ORDER BY").count();
    let order_dependent =
        ["LIMIT", "OFFSET", "FETCH", "DISTINCT ON", "ROWS", "row_number", "ntile", "lag", "lead", "_value"];
    sorts(part) == sorts(whole) || !order_dependent.iter().any(|word| part.contains(word))
}
