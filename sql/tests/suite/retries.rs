//! Randomized test that automatic statement and transaction retries neither lose nor repeat any
//! effect.
//!
//! A random script for one session runs twice: once with competing sessions that cause conflicts
//! without changing any value, and once alone. All responses and the final state must match. If the
//! session receives a conflict error, the script ends there, and the solo run gets an artificial
//! error at the same point.
//!
//! Scripts are generated from the grammar in `reruns.txt`. `CAIRN_FIRST_SEED` and `CAIRN_SEEDS`
//! select the seeds.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};

use cairn_kv::env::BoxFuture;
use cairn_sql::session::{Outcome, ResultSink, Session, Severity, SqlNode};
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_exec::copy::Format;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::{Datum, TextContext, Type};
use futures_util::future::join_all;

use crate::nodes::{Client, session, with_nodes};
use crate::sink::FromRow;
use crate::world::SeededRng;

/// Minimum and maximum number of scripts. Between the two, the test stops once each kind of retry
/// has occurred twice.
const SEEDS: (u64, u64) = (100, 2_000);

/// Replaces, in the solo run, the statement that failed with a conflict.
const FAILING_STATEMENT: &str = "SELECT 1 / 0";

/// Prefix of the last line of a statement's response.
const DONE_PREFIX: &str = "done: ";

/// The lines of `retries.txt`, grouped by heading.
struct Grammar(BTreeMap<String, Vec<String>>);

impl Grammar {
    /// Reads the grammar at run time, so that editing it needs no rebuild.
    fn read() -> Grammar {
        let text = std::fs::read_to_string("tests/suite/reruns.txt").expect("grammar file exists");
        let (mut all, mut heading) = (BTreeMap::<String, Vec<String>>::new(), "");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
                Some(name) => heading = name,
                None => all.entry(heading.to_owned()).or_default().push(line.to_owned()),
            }
        }
        Grammar(all)
    }

    fn lines(&self, heading: &str) -> &[String] {
        self.0.get(heading).unwrap_or_else(|| panic!("grammar has no section [{heading}]"))
    }

    /// Picks a random line under `heading` and recursively expands each `{heading}` in it.
    fn expand(&self, heading: &str, rng: &SeededRng) -> String {
        let lines = self.lines(heading);
        let (mut rest, mut text) = (lines[rng.below(lines.len() as u64) as usize].as_str(), String::new());
        while let Some((before, after)) = rest.split_once('{') {
            let (inner, after) = after.split_once('}').expect("braces are closed");
            text += before;
            text += &self.expand(inner, rng);
            rest = after;
        }
        text + rest
    }
}

/// A competing session. It runs `before` ahead of a message, and `concurrent` at the same time as
/// the message.
#[derive(Clone)]
struct Competitor {
    node: usize,
    before: String,
    concurrent: String,
}

/// One round trip of the client: a query string, or several Execute messages and a Sync.
#[derive(Clone, Default)]
struct Message {
    statements: Vec<String>,
    is_extended: bool,
    competitors: Vec<Competitor>,
}

#[derive(Clone)]
struct Script {
    seed: u64,
    node: usize,
    messages: Vec<Message>,
}

impl Script {
    fn generate(grammar: &Grammar, seed: u64) -> Script {
        let rng = SeededRng::new(seed);
        let (join_odds, mut messages) = ([0, 0, 1, 3][rng.below(4) as usize], vec![Message::default()]);
        for statement in grammar.expand("script", &rng).split(";;").map(str::trim) {
            if statement.is_empty() || rng.below(4) >= join_odds {
                messages.push(Message::default());
            }
            if !statement.is_empty() {
                messages.last_mut().expect("at least one message").statements.push(statement.to_owned());
            }
        }
        messages.retain(|message| !message.statements.is_empty());
        for message in &mut messages {
            let has_portal = message.statements.iter().any(|statement| statement.starts_with("PORTAL"));
            message.is_extended = has_portal || rng.below(3) == 0;
            for _ in 0..rng.below(4) {
                let line = grammar.expand("rival", &rng);
                let (before, concurrent) = line.split_once(";;").unwrap_or((line.as_str(), ""));
                let (before, concurrent) = (before.trim().to_owned(), concurrent.trim().to_owned());
                message.competitors.push(Competitor { node: rng.below(2) as usize, before, concurrent });
            }
        }
        Script { seed, node: rng.below(2) as usize, messages }
    }

    fn without_competitors(&self) -> Script {
        let mut script = self.clone();
        script.messages.iter_mut().for_each(|message| message.competitors.clear());
        script
    }

    /// Returns the solo script, ending with an error after the first `completed` statements of
    /// message `index`.
    fn failing_at(&self, index: usize, completed: usize) -> Script {
        let mut script = self.without_competitors();
        script.messages.truncate(index + 1);
        let Message { statements, is_extended, .. } = &mut script.messages[index];
        // A procedure can commit only if it is the only statement in its query string.
        if completed == 0 || statements.len() > 1 || *is_extended {
            statements.truncate(completed);
            statements.push(FAILING_STATEMENT.to_owned());
        }
        script
    }

    /// Returns the scripts that omit message `index`, one of its competitors or one of its
    /// statements.
    fn shrink_candidates(&self, index: usize) -> Vec<Script> {
        let Some(message) = self.messages.get(index) else { return Vec::new() };
        let with = |change: &dyn Fn(&mut Vec<Message>)| {
            let mut script = self.clone();
            change(&mut script.messages);
            script
        };
        let mut all = vec![with(&|messages| drop(messages.remove(index)))];
        for n in 0..message.competitors.len() {
            all.push(with(&|messages| drop(messages[index].competitors.remove(n))));
        }
        for n in (0..message.statements.len()).filter(|_| message.statements.len() > 1) {
            all.push(with(&|messages| drop(messages[index].statements.remove(n))));
        }
        all
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, at node {}:", self.seed, self.node)?;
        for Message { statements, is_extended, competitors } in &self.messages {
            for Competitor { node, before, concurrent } in competitors {
                writeln!(f, "      competitor on node {node}: {before} ;; {concurrent}")?;
            }
            writeln!(f, "  {}: {}", if *is_extended { "execute" } else { "query" }, statements.join("; "))?;
        }
        Ok(())
    }
}

/// Line-based output buffer. As on a real connection, output can be discarded until it has been
/// sent.
#[derive(Default)]
struct OutputBuffer {
    bytes: Vec<u8>,
    sent: usize,
}

impl OutputBuffer {
    fn line(&mut self, text: &str) {
        self.bytes.extend_from_slice(text.as_bytes());
        self.bytes.push(b'\n');
    }

    fn send(&mut self) -> Vec<String> {
        let from = std::mem::replace(&mut self.sent, self.bytes.len());
        String::from_utf8_lossy(&self.bytes[from..]).lines().map(str::to_owned).collect()
    }
}

impl ResultSink for OutputBuffer {
    fn set_text_context(&mut self, _: &Arc<TextContext>) {}
    fn row_description(&mut self, columns: &[OutputColumn], _: &[Format]) {
        self.line(&format!("{} columns", columns.len()));
    }
    fn no_data(&mut self) {}
    fn parameter_description(&mut self, _: &[Type]) {}
    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _: &[Format]) {
        self.line(&<String as FromRow>::from_row(row, columns));
    }
    fn complete(&mut self, tag: &str) {
        self.line(&format!("{DONE_PREFIX}{tag}"));
    }
    fn empty_query(&mut self) {}
    fn suspended(&mut self) {
        self.complete("suspended");
    }
    fn notice(&mut self, _: Severity, notice: &SqlError) {
        self.line(&notice.to_string());
    }
    fn parameter_status(&mut self, _: &str, _: &str) {}
    fn notification(&mut self, _: i32, channel: &str, payload: &str) {
        self.line(&format!("heard on {channel}: {payload}"));
    }
    fn copy_out(&mut self, _: usize, _: Format) {}
    fn copy_data(&mut self, data: &[u8]) {
        self.bytes.extend_from_slice(data);
    }
    fn copy_done(&mut self) {}
    fn copy_in(&mut self, _: usize, _: Format) {}
    fn mark(&self) -> usize {
        self.bytes.len()
    }
    fn rewind(&mut self, mark: usize) -> bool {
        self.take_since(mark).is_some()
    }
    fn take_since(&mut self, mark: usize) -> Option<Vec<u8>> {
        (mark >= self.sent).then(|| self.bytes.split_off(mark))
    }
    fn put_encoded(&mut self, encoded: &[u8]) {
        self.bytes.extend_from_slice(encoded);
    }
    fn output_since(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        (mark >= self.sent).then(|| Cow::Borrowed(&self.bytes[mark..]))
    }
    fn is_full(&self) -> bool {
        false
    }
    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// The session that runs the script.
struct TestSession {
    session: Session,
    output: OutputBuffer,
}

impl TestSession {
    /// Sends one message. Returns the lines of the response, and whether it ends with a conflict
    /// error.
    async fn request(&mut self, statements: &[String], is_extended: bool) -> (Vec<String>, bool) {
        let outcome =
            if is_extended { self.pipeline(statements).await } else { self.query(statements).await };
        self.session.run_post_commit().await;
        let Err(error) = outcome else { return (self.output.send(), false) };
        self.output.line(&error.to_string());
        let ended_in_conflict =
            [SqlState::SERIALIZATION_FAILURE, SqlState::DEADLOCK].contains(&error.state());
        (self.output.send(), ended_in_conflict)
    }

    /// Sends each statement as a separate query and returns the responses.
    async fn request_each(&mut self, statements: &[String]) -> Vec<Vec<String>> {
        let mut responses = Vec::new();
        for statement in statements.chunks(1) {
            responses.push([statement.to_vec(), self.request(statement, false).await.0].concat());
        }
        responses
    }

    async fn query(&mut self, statements: &[String]) -> Result<()> {
        let outcome = self.session.simple_query(&statements.join("; "), &mut self.output).await?;
        self.feed_copy_data(outcome).await
    }

    async fn pipeline(&mut self, statements: &[String]) -> Result<()> {
        let mut outcome = Ok(());
        for statement in statements {
            if outcome.is_ok() {
                outcome = self.execute(statement).await;
            }
        }
        let synced = self.session.sync(outcome.is_err(), &mut self.output).await;
        outcome.and(synced)
    }

    async fn execute(&mut self, statement: &str) -> Result<()> {
        let (portal, text, rows) =
            statement.strip_prefix("PORTAL").map_or(("", statement, 0), |text| ("p", text, 1));
        if !text.is_empty() {
            self.session.close_portal(portal);
            self.session.parse("", text, &[]).await?;
            self.session.bind(portal, "", &[], &[], &[]).await?;
            self.output.line("bound");
        }
        let outcome = self.session.execute(portal, rows, &mut self.output).await?;
        self.feed_copy_data(outcome).await
    }

    async fn feed_copy_data(&mut self, mut outcome: Outcome) -> Result<()> {
        while outcome == Outcome::CopyIn {
            self.session.copy_data(b"4\n5\n").await?;
            outcome = self.session.copy_done(&mut self.output).await?;
        }
        Ok(())
    }
}

/// The observable results of a script.
#[derive(Default)]
struct RunResult {
    /// One response per message.
    responses: Vec<Vec<String>>,
    /// Whether the last response ends with a conflict error.
    ended_in_conflict: bool,
    /// Responses to the grammar's `[final_state]` queries, followed by the notifications received.
    final_state: Vec<Vec<String>>,
    /// Responses to the grammar's `[non_transactional_state]` queries, which show state that a
    /// rollback does not undo.
    non_transactional_state: Vec<Vec<String>>,
    /// The kinds of statements and transactions that were retried successfully.
    retries: Vec<&'static str>,
}

/// Classifies a statement retry in `message`. Returns `None` if the message has several statements.
fn retry_kind(message: &Message) -> Option<&'static str> {
    let [statement] = &message.statements[..] else { return None };
    Some(match statement.split(' ').next()? {
        "DO" | "CALL" => "procedure",
        "CREATE" | "ALTER" | "TRUNCATE" | "REFRESH" => "schema change",
        _ => "query",
    })
}

async fn execute_script(grammar: &Grammar, script: &Script, nodes: &[Arc<SqlNode>; 2]) -> RunResult {
    let mut owner = Client::new(&nodes[script.node], 2);
    owner.sql(&grammar.lines("schema").join("; ")).await;
    let mut client_session =
        TestSession { session: session(&nodes[script.node], 1), output: OutputBuffer::default() };
    client_session.session.defer_post_commit();
    client_session.query(grammar.lines("session")).await.expect("the session is set up");
    client_session.session.run_post_commit().await;
    client_session.output.send();
    let (mut run, metrics) = (RunResult::default(), nodes[script.node].metrics());
    for message in &script.messages {
        let mut competitors = Vec::new();
        for (id, competitor) in (10..).zip(&message.competitors) {
            let mut client = Client::new(&nodes[competitor.node], id);
            client.sql(&grammar.lines("rivals' settings").join("; ")).await;
            // Competitors are allowed to fail.
            client.run(&competitor.before).await.ok();
            competitors.push(async move {
                client.run(&competitor.concurrent).await.ok();
                client.0.close().await;
            });
        }
        let (retries, txn_retries) = (metrics.statement_retries.get(), metrics.txn_retries.get());
        let request = client_session.request(&message.statements, message.is_extended);
        let ((response, ended_in_conflict), _) = futures_util::join!(request, join_all(competitors));
        run.responses.push(response);
        if ended_in_conflict {
            run.ended_in_conflict = true;
            break;
        }
        // Retry counters are per node, so use them only if no competitor ran on the script's node.
        if message.competitors.iter().all(|competitor| competitor.node != script.node) {
            run.retries.extend(retry_kind(message).filter(|_| metrics.statement_retries.get() > retries));
            let kind = if message.is_extended { "transaction of Executes" } else { "transaction of queries" };
            run.retries.extend((metrics.txn_retries.get() > txn_retries).then_some(kind));
        }
    }
    client_session.request_each(&["ROLLBACK".to_owned()]).await;
    run.final_state = client_session.request_each(grammar.lines("left")).await;
    run.non_transactional_state = client_session.request_each(grammar.lines("nontransactional")).await;
    client_session.session.send_notifications(&mut client_session.output);
    run.final_state.push(client_session.output.send());
    run
}

/// Runs a script in a new simulation. Returns an error if the run panicked.
fn run(grammar: &Arc<Grammar>, script: &Script) -> Result<RunResult, String> {
    let (grammar, script, (sender, result)) = (Arc::clone(grammar), script.clone(), mpsc::channel());
    let outcome = catch_unwind(AssertUnwindSafe(move || {
        with_nodes(script.seed, move |_, nodes| async move {
            let run = Box::pin(execute_script(&grammar, &script, &nodes)).await;
            sender.send(run).expect("receiver is alive");
        });
    }));
    outcome.ok().and_then(|()| result.try_recv().ok()).ok_or_else(|| "the run panicked".to_owned())
}

fn compare_responses(contended: &[Vec<String>], solo: &[Vec<String>]) -> Result<(), String> {
    match (0..contended.len().max(solo.len())).find(|index| contended.get(*index) != solo.get(*index)) {
        Some(index) => Err(format!(
            "response {index} is {:?}\n  but the solo run gave {:?}",
            contended.get(index),
            solo.get(index)
        )),
        None => Ok(()),
    }
}

/// Removes the output of the failed statement from the last response. Returns the number of
/// statements that completed before it.
fn drop_failed(run: &mut RunResult) -> usize {
    let Some(response) = run.responses.last_mut() else { return 0 };
    response
        .truncate(response.iter().rposition(|line| line.starts_with(DONE_PREFIX)).map_or(0, |last| last + 1));
    response.iter().filter(|line| line.starts_with(DONE_PREFIX)).count()
}

/// Runs the script with and without competitors. Returns the result with competitors, or a
/// description of the difference.
fn check(grammar: &Arc<Grammar>, script: &Script) -> Result<RunResult, String> {
    let mut contended = run(grammar, script)?;
    let conflicts =
        contended.ended_in_conflict.then(|| (contended.responses.len() - 1, drop_failed(&mut contended)));
    let mut solo = run(
        grammar,
        &conflicts
            .map_or_else(|| script.without_competitors(), |(index, done)| script.failing_at(index, done)),
    )?;
    if let Some((index, done)) = conflicts {
        drop_failed(&mut solo);
        if contended.non_transactional_state != solo.non_transactional_state {
            // The statement that hit the conflict may have had its non-transactional effects, but
            // at most once.
            let with_next = run(grammar, &script.failing_at(index, done + 1))?.non_transactional_state;
            for ((solo, with_next), contended) in
                solo.non_transactional_state.iter_mut().zip(with_next).zip(&contended.non_transactional_state)
            {
                if with_next == *contended {
                    *solo = with_next;
                }
            }
        }
    }
    compare_responses(&contended.responses, &solo.responses)?;
    compare_responses(&contended.final_state, &solo.final_state)?;
    compare_responses(&contended.non_transactional_state, &solo.non_transactional_state)?;
    Ok(contended)
}

/// Minimizes a failing script by removing each part that is not needed for it to fail.
fn shrink(grammar: &Arc<Grammar>, mut script: Script, mut failure: String) -> (Script, String) {
    let fails = |script: Script| check(grammar, &script).err().map(|failure| (script, failure));
    for index in (0..script.messages.len()).rev() {
        let count = script.messages.len();
        while script.messages.len() == count
            && let Some(smaller) = script.shrink_candidates(index).into_iter().find_map(fails)
        {
            (script, failure) = smaller;
        }
    }
    (script, failure)
}

#[test]
#[ignore = "long"]
fn retried_scripts_match_uncontended_runs() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let (min_seeds, max_seeds) = number("CAIRN_SEEDS").map_or(SEEDS, |count| (count, count));
    let has_all = |retries: &BTreeMap<&str, u64>| retries.values().filter(|times| **times >= 2).count() == 5;
    let grammar = Arc::new(Grammar::read());
    let (mut failures, mut retries, mut conflicts) = (BTreeSet::new(), BTreeMap::<&str, u64>::new(), 0);
    let mut count = 0;
    while count < min_seeds || count < max_seeds && !has_all(&retries) {
        let script = Script::generate(&grammar, first + count);
        count += 1;
        match check(&grammar, &script) {
            Ok(run) => {
                conflicts += u64::from(run.ended_in_conflict);
                run.retries.into_iter().for_each(|kind| *retries.entry(kind).or_default() += 1);
            }
            Err(failure) => {
                let (script, failure) = shrink(&grammar, script, failure);
                let statements = script.messages.iter().flat_map(|message| &message.statements);
                let shape: String =
                    statements.flat_map(|text| text.chars()).filter(|c| c.is_alphabetic()).collect();
                if failures.insert(shape) {
                    println!("{script}  {failure}\n");
                }
            }
        }
    }
    println!("{conflicts} of {count} scripts ended with a conflict; retries: {retries:?}");
    assert!(failures.is_empty(), "{} scripts gave different results under contention", failures.len());
    if min_seeds < max_seeds {
        assert!(conflicts < count / 2, "most scripts ended early with a conflict");
        assert!(has_all(&retries), "some kinds of retry were not exercised");
    }
}
