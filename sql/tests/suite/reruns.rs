//! A search for statements and transactions that run again after a conflict, and drop or double something on the way.
//!
//! A random script of one session runs beside rivals that change no value, and then alone. All answers and all that is left
//! must be the same. Where the session is told of a conflict the script ends, and alone it gets an error in that place.
//! What scripts are made of is in `reruns.txt`. `CAIRN_FIRST_SEED` and `CAIRN_SEEDS` say which are tried.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};

use crate::nodes::{Client, session, with_nodes};
use crate::sink::Row;
use crate::world::Seeded;
use cairn_kv::seam::BoxFuture;
use cairn_sql::copy::Format;
use cairn_sql::plan::OutputColumn;
use cairn_sql::session::{Outcome, ResultSink, Session, Severity, SqlNode};
use cairn_sql::types::{Datum, TextContext, Type};
use cairn_sql::{Result, SqlError, SqlState};
use futures_util::future::join_all;

/// So many scripts at least, and at most: the search goes on until each kind of thing has run again twice.
const SEEDS: (u64, u64) = (100, 2_000);

/// Takes the place of a statement that has lost a conflict.
const FAILS: &str = "SELECT 1 / 0";

/// Begins the last line of a statement's answer.
const DONE: &str = "done: ";

/// The lines of `reruns.txt` by their headings.
struct Grammar(BTreeMap<String, Vec<String>>);

impl Grammar {
    /// Not built in, so that a new line can be tried at once.
    fn read() -> Grammar {
        let text = std::fs::read_to_string("tests/suite/reruns.txt").expect("it lies beside this file");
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
        self.0.get(heading).unwrap_or_else(|| panic!("there is no [{heading}]"))
    }

    /// One of the lines of a heading, with the same done for each `{heading}` in it.
    fn draw(&self, heading: &str, rng: &Seeded) -> String {
        let lines = self.lines(heading);
        let (mut rest, mut text) = (lines[rng.below(lines.len() as u64) as usize].as_str(), String::new());
        while let Some((before, behind)) = rest.split_once('{') {
            let (inner, behind) = behind.split_once('}').expect("braces are closed");
            text += before;
            text += &self.draw(inner, rng);
            rest = behind;
        }
        text + rest
    }
}

/// Another session, which begins before a message and goes on beside it.
#[derive(Clone)]
struct Rival {
    node: usize,
    before: String,
    beside: String,
}

/// What the client sends before it waits: a query string, or Executes and a Sync.
#[derive(Clone, Default)]
struct Message {
    statements: Vec<String>,
    is_extended: bool,
    rivals: Vec<Rival>,
}

#[derive(Clone)]
struct Script {
    seed: u64,
    node: usize,
    messages: Vec<Message>,
}

impl Script {
    fn draw(grammar: &Grammar, seed: u64) -> Script {
        let rng = Seeded::new(seed);
        let (joins, mut messages) = ([0, 0, 1, 3][rng.below(4) as usize], vec![Message::default()]);
        for statement in grammar.draw("script", &rng).split(";;").map(str::trim) {
            if statement.is_empty() || rng.below(4) >= joins {
                messages.push(Message::default());
            }
            if !statement.is_empty() {
                messages.last_mut().expect("there is one").statements.push(statement.to_owned());
            }
        }
        messages.retain(|message| !message.statements.is_empty());
        for message in &mut messages {
            let has_portal = message.statements.iter().any(|statement| statement.starts_with("PORTAL"));
            message.is_extended = has_portal || rng.below(3) == 0;
            for _ in 0..rng.below(4) {
                let line = grammar.draw("rival", &rng);
                let (before, beside) = line.split_once(";;").unwrap_or((line.as_str(), ""));
                let (before, beside) = (before.trim().to_owned(), beside.trim().to_owned());
                message.rivals.push(Rival { node: rng.below(2) as usize, before, beside });
            }
        }
        Script { seed, node: rng.below(2) as usize, messages }
    }

    fn alone(&self) -> Script {
        let mut script = self.clone();
        script.messages.iter_mut().for_each(|message| message.rivals.clear());
        script
    }

    /// It ends with an error behind the first `kept` statements of a message.
    fn failing(&self, at: usize, kept: usize) -> Script {
        let mut script = self.alone();
        script.messages.truncate(at + 1);
        let Message { statements, is_extended, .. } = &mut script.messages[at];
        // A procedure may commit only where it has its string to itself.
        if kept == 0 || statements.len() > 1 || *is_extended {
            statements.truncate(kept);
            statements.push(FAILS.to_owned());
        }
        script
    }

    /// All that have one thing less in a message.
    fn smaller(&self, at: usize) -> Vec<Script> {
        let Some(message) = self.messages.get(at) else { return Vec::new() };
        let with = |change: &dyn Fn(&mut Vec<Message>)| {
            let mut script = self.clone();
            change(&mut script.messages);
            script
        };
        let mut all = vec![with(&|messages| drop(messages.remove(at)))];
        for n in 0..message.rivals.len() {
            all.push(with(&|messages| drop(messages[at].rivals.remove(n))));
        }
        for n in (0..message.statements.len()).filter(|_| message.statements.len() > 1) {
            all.push(with(&|messages| drop(messages[at].statements.remove(n))));
        }
        all
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}, at node {}:", self.seed, self.node)?;
        for Message { statements, is_extended, rivals } in &self.messages {
            for Rival { node, before, beside } in rivals {
                writeln!(f, "      rival at {node}: {before} ;; {beside}")?;
            }
            writeln!(f, "  {}: {}", if *is_extended { "execute" } else { "query" }, statements.join("; "))?;
        }
        Ok(())
    }
}

/// Output in lines, which can be taken back until they are sent, as that of a connection.
#[derive(Default)]
struct Wire {
    bytes: Vec<u8>,
    sent: usize,
}

impl Wire {
    fn line(&mut self, text: &str) {
        self.bytes.extend_from_slice(text.as_bytes());
        self.bytes.push(b'\n');
    }

    fn send(&mut self) -> Vec<String> {
        let from = std::mem::replace(&mut self.sent, self.bytes.len());
        String::from_utf8_lossy(&self.bytes[from..]).lines().map(str::to_owned).collect()
    }
}

impl ResultSink for Wire {
    fn text_context(&mut self, _: &Arc<TextContext>) {}
    fn row_description(&mut self, columns: &[OutputColumn], _: &[Format]) {
        self.line(&format!("{} columns", columns.len()));
    }
    fn no_data(&mut self) {}
    fn parameter_description(&mut self, _: &[Type]) {}
    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _: &[Format]) {
        self.line(&<String as Row>::of(row, columns));
    }
    fn complete(&mut self, tag: &str) {
        self.line(&format!("{DONE}{tag}"));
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
        self.cut(mark).is_some()
    }
    fn cut(&mut self, mark: usize) -> Option<Vec<u8>> {
        (mark >= self.sent).then(|| self.bytes.split_off(mark))
    }
    fn put(&mut self, encoded: &[u8]) {
        self.bytes.extend_from_slice(encoded);
    }
    fn answered(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        (mark >= self.sent).then(|| Cow::Borrowed(&self.bytes[mark..]))
    }
    fn is_full(&self) -> bool {
        false
    }
    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// The session that the script is of.
struct Subject {
    session: Session,
    wire: Wire,
}

impl Subject {
    /// The lines of the answer, and whether it ends with a conflict.
    async fn ask(&mut self, statements: &[String], is_extended: bool) -> (Vec<String>, bool) {
        let outcome =
            if is_extended { self.pipeline(statements).await } else { self.query(statements).await };
        self.session.settle().await;
        let Err(error) = outcome else { return (self.wire.send(), false) };
        self.wire.line(&error.to_string());
        let is_lost = [SqlState::SERIALIZATION_FAILURE, SqlState::DEADLOCK].contains(&error.state())
            || error.message().ends_with("changed meanwhile; try again");
        (self.wire.send(), is_lost)
    }

    /// The answers to statements, each sent by itself.
    async fn ask_each(&mut self, statements: &[String]) -> Vec<Vec<String>> {
        let mut answers = Vec::new();
        for statement in statements.chunks(1) {
            answers.push([statement.to_vec(), self.ask(statement, false).await.0].concat());
        }
        answers
    }

    async fn query(&mut self, statements: &[String]) -> Result<()> {
        let outcome = self.session.simple_query(&statements.join("; "), &mut self.wire).await?;
        self.feed(outcome).await
    }

    async fn pipeline(&mut self, statements: &[String]) -> Result<()> {
        let mut outcome = Ok(());
        for statement in statements {
            if outcome.is_ok() {
                outcome = self.execute(statement).await;
            }
        }
        let synced = self.session.sync(outcome.is_err(), &mut self.wire).await;
        outcome.and(synced)
    }

    async fn execute(&mut self, statement: &str) -> Result<()> {
        let (portal, text, rows) =
            statement.strip_prefix("PORTAL").map_or(("", statement, 0), |text| ("p", text, 1));
        if !text.is_empty() {
            self.session.close_portal(portal);
            self.session.parse("", text, &[]).await?;
            self.session.bind(portal, "", &[], &[], &[]).await?;
            self.wire.line("bound");
        }
        let outcome = self.session.execute(portal, rows, &mut self.wire).await?;
        self.feed(outcome).await
    }

    async fn feed(&mut self, mut outcome: Outcome) -> Result<()> {
        while outcome == Outcome::CopyIn {
            self.session.copy_data(b"4\n5\n").await?;
            outcome = self.session.copy_done(&mut self.wire).await?;
        }
        Ok(())
    }
}

/// What came of a script.
#[derive(Default)]
struct Run {
    /// By message.
    answers: Vec<Vec<String>>,
    /// The last of them ends with a conflict.
    is_lost: bool,
    /// Answers to `[left]`, and notifications.
    left: Vec<Vec<String>>,
    /// Answers to `[lasting]`.
    lasting: Vec<Vec<String>>,
    /// What has run again, and got through.
    reruns: Vec<&'static str>,
}

/// What kind of statement runs again where a message's does, if that can be told.
fn kind_of(message: &Message) -> Option<&'static str> {
    let [statement] = &message.statements[..] else { return None };
    Some(match statement.split(' ').next()? {
        "DO" | "CALL" => "procedure",
        "CREATE" | "ALTER" | "TRUNCATE" | "REFRESH" => "schema change",
        _ => "query",
    })
}

async fn play(grammar: &Grammar, script: &Script, nodes: &[Arc<SqlNode>; 2]) -> Run {
    let mut owner = Client::new(&nodes[script.node], 2);
    owner.sql(&grammar.lines("schema").join("; ")).await;
    let mut subject = Subject { session: session(&nodes[script.node], 1), wire: Wire::default() };
    subject.session.will_settle();
    subject.query(grammar.lines("session")).await.expect("the session is set up");
    subject.session.settle().await;
    subject.wire.send();
    let (mut run, metrics) = (Run::default(), nodes[script.node].metrics());
    for message in &script.messages {
        let mut rivals = Vec::new();
        for (id, rival) in (10..).zip(&message.rivals) {
            let mut client = Client::new(&nodes[rival.node], id);
            client.sql(&grammar.lines("rivals' settings").join("; ")).await;
            // A rival may fail as it likes.
            client.run(&rival.before).await.ok();
            rivals.push(async move {
                client.run(&rival.beside).await.ok();
                client.0.close().await;
            });
        }
        let (reruns, replays) = (metrics.reruns.get(), metrics.replays.get());
        let asked = subject.ask(&message.statements, message.is_extended);
        let ((answer, is_lost), _) = futures_util::join!(asked, join_all(rivals));
        run.answers.push(answer);
        if is_lost {
            run.is_lost = true;
            break;
        }
        // A node counts for all of its sessions.
        if message.rivals.iter().all(|rival| rival.node != script.node) {
            run.reruns.extend(kind_of(message).filter(|_| metrics.reruns.get() > reruns));
            let kind = if message.is_extended { "transaction of Executes" } else { "transaction of queries" };
            run.reruns.extend((metrics.replays.get() > replays).then_some(kind));
        }
    }
    subject.ask_each(&["ROLLBACK".to_owned()]).await;
    run.left = subject.ask_each(grammar.lines("left")).await;
    run.lasting = subject.ask_each(grammar.lines("lasting")).await;
    subject.session.notifications(&mut subject.wire);
    run.left.push(subject.wire.send());
    run
}

/// Runs a script in a new world; an error is a panic.
fn run(grammar: &Arc<Grammar>, script: &Script) -> Result<Run, String> {
    let (grammar, script, (sender, result)) = (Arc::clone(grammar), script.clone(), mpsc::channel());
    let played = catch_unwind(AssertUnwindSafe(move || {
        with_nodes(script.seed, move |_, nodes| async move {
            let run = Box::pin(play(&grammar, &script, &nodes)).await;
            sender.send(run).expect("it is waited for");
        });
    }));
    played.ok().and_then(|()| result.try_recv().ok()).ok_or_else(|| "it panics".to_owned())
}

fn same(got: &[Vec<String>], alone: &[Vec<String>]) -> Result<(), String> {
    match (0..got.len().max(alone.len())).find(|at| got.get(*at) != alone.get(*at)) {
        Some(at) => Err(format!("answer {at} is {:?}\n  and alone {:?}", got.get(at), alone.get(at))),
        None => Ok(()),
    }
}

/// Drops what the statement that has failed has answered; returns how many were through before it.
fn drop_failed(run: &mut Run) -> usize {
    let Some(answer) = run.answers.last_mut() else { return 0 };
    answer.truncate(answer.iter().rposition(|line| line.starts_with(DONE)).map_or(0, |last| last + 1));
    answer.iter().filter(|line| line.starts_with(DONE)).count()
}

/// The run beside rivals, or how it differs from that without.
fn check(grammar: &Arc<Grammar>, script: &Script) -> Result<Run, String> {
    let mut got = run(grammar, script)?;
    let lost = got.is_lost.then(|| (got.answers.len() - 1, drop_failed(&mut got)));
    let mut alone =
        run(grammar, &lost.map_or_else(|| script.alone(), |(at, done)| script.failing(at, done)))?;
    if let Some((at, done)) = lost {
        drop_failed(&mut alone);
        if got.lasting != alone.lasting {
            // What no rollback undoes, the statement that has lost may have done: once.
            let further = run(grammar, &script.failing(at, done + 1))?.lasting;
            for ((alone, further), got) in alone.lasting.iter_mut().zip(further).zip(&got.lasting) {
                if further == *got {
                    *alone = further;
                }
            }
        }
    }
    same(&got.answers, &alone.answers)?;
    same(&got.left, &alone.left)?;
    same(&got.lasting, &alone.lasting)?;
    Ok(got)
}

/// Takes away from a script that fails what it fails without.
fn shrink(grammar: &Arc<Grammar>, mut script: Script, mut failure: String) -> (Script, String) {
    let fails = |script: Script| check(grammar, &script).err().map(|failure| (script, failure));
    for at in (0..script.messages.len()).rev() {
        let count = script.messages.len();
        while script.messages.len() == count
            && let Some(smaller) = script.smaller(at).into_iter().find_map(fails)
        {
            (script, failure) = smaller;
        }
    }
    (script, failure)
}

#[test]
fn what_runs_again_beside_rivals_comes_to_the_same_as_alone() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("CAIRN_FIRST_SEED").unwrap_or(0);
    let (least, most) = number("CAIRN_SEEDS").map_or(SEEDS, |count| (count, count));
    let has_all = |reruns: &BTreeMap<&str, u64>| reruns.values().filter(|times| **times >= 2).count() == 5;
    let grammar = Arc::new(Grammar::read());
    let (mut failures, mut reruns, mut lost) = (BTreeSet::new(), BTreeMap::<&str, u64>::new(), 0);
    let mut count = 0;
    while count < least || count < most && !has_all(&reruns) {
        let script = Script::draw(&grammar, first + count);
        count += 1;
        match check(&grammar, &script) {
            Ok(run) => {
                lost += u64::from(run.is_lost);
                run.reruns.into_iter().for_each(|kind| *reruns.entry(kind).or_default() += 1);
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
    println!("of {count} scripts {lost} end with a conflict; run again: {reruns:?}");
    assert!(failures.is_empty(), "{} scripts come to something else beside rivals", failures.len());
    if least < most {
        assert!(lost < count / 2, "most scripts do not get to their end");
        assert!(has_all(&reruns), "too little runs again");
    }
}
