//! Parser for golden script files.
//!
//! A statement ends at a line that ends with `;`. Lines beginning with `--!` are directives for the
//! next statement:
//!
//! - `--! differs: reason`: Cairn's response differs from PostgreSQL's.
//! - `--! cairn: reason`: only Cairn runs the statement.
//! - `--! single-node: reason`: the response is not compared on a cluster.
//! - `--! unordered`: the rows may come in any order, and are sorted before comparison.
//! - `--! simple`: always use the simple protocol, which allows several statements in one message.
//! - `--! bind NAME`: bind the statement to the portal NAME without executing it.
//! - `--! fetch`: the text is `NAME ROWS` instead of SQL, and fetches ROWS rows from the portal
//!   NAME.
//! - `--! concurrent: SQL`: another transaction runs SQL first, and commits once the statement
//!   waits for a lock or has finished.
//! - `--! session NAME`: run this and the following statements in the session NAME. `NAME@DATABASE`
//!   connects that session to DATABASE.
//!
//! COPY ... FROM STDIN is followed by its data, up to a line `\.`.

/// An intended difference between Cairn and PostgreSQL, with its reason.
pub enum Deviation {
    /// Cairn responds differently.
    Differs(String),
    /// PostgreSQL lacks the feature, so only Cairn runs the statement.
    CairnOnly(String),
}

/// The protocol messages with which a statement is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendMode {
    /// The simple or the extended protocol, whichever the script is run with.
    Either,
    /// A single Query message.
    Simple,
    /// Parse and Bind to a portal of this name.
    Bind(String),
    /// Execute of an existing portal.
    Fetch,
}

pub struct Statement {
    /// The statement's first line in the file, counted from 1.
    pub line: usize,
    /// The text as it appears in the file, including directives and COPY data.
    pub source: String,
    pub sql: String,
    /// Data for COPY FROM STDIN.
    pub data: Option<String>,
    pub deviation: Option<Deviation>,
    pub is_single_node: bool,
    pub unordered: bool,
    /// The SQL of a concurrent transaction.
    pub concurrent: Option<String>,
    pub send_mode: SendMode,
    pub session: String,
}

pub struct Script {
    pub statements: Vec<Statement>,
}

impl Script {
    pub fn parse(text: &str) -> Script {
        let mut statements = Vec::new();
        let mut session = String::from("main");
        let mut lines = text.lines().enumerate();
        let new = |session: &str| Statement {
            line: 0,
            source: String::new(),
            sql: String::new(),
            data: None,
            deviation: None,
            is_single_node: false,
            unordered: false,
            concurrent: None,
            send_mode: SendMode::Either,
            session: session.to_owned(),
        };
        let mut next = new(&session);
        while let Some((i, line)) = lines.next() {
            let trimmed = line.trim_end();
            if next.sql.is_empty() && trimmed.is_empty() {
                continue;
            }
            next.source += &format!("{line}\n");
            if next.sql.is_empty() {
                next.line = i + 1;
                if let Some(directive) = trimmed.strip_prefix("--! ") {
                    match directive.split_once(' ').unwrap_or((directive, "")) {
                        ("differs:", reason) => next.deviation = Some(Deviation::Differs(reason.to_owned())),
                        ("cairn:", reason) => next.deviation = Some(Deviation::CairnOnly(reason.to_owned())),
                        ("concurrent:", sql) => next.concurrent = Some(sql.to_owned()),
                        ("single-node:", _) => next.is_single_node = true,
                        ("unordered", "") => next.unordered = true,
                        ("simple", "") => next.send_mode = SendMode::Simple,
                        ("bind", name) => next.send_mode = SendMode::Bind(name.to_owned()),
                        ("fetch", "") => next.send_mode = SendMode::Fetch,
                        ("session", name) => {
                            session = name.to_owned();
                            next.session.clone_from(&session);
                        }
                        _ => panic!("line {}: {line}", i + 1),
                    }
                    continue;
                }
                if trimmed.starts_with("--") {
                    continue;
                }
            }
            next.sql += &format!("{line}\n");
            if !trimmed.ends_with(';') {
                continue;
            }
            // Remove the semicolon, because a Parse message holds a single statement.
            next.sql.truncate(next.sql.trim_end().len() - 1);
            let upper = next.sql.to_uppercase();
            if upper.starts_with("COPY") && upper.contains("FROM STDIN") {
                let mut data = String::new();
                for (_, line) in lines.by_ref() {
                    next.source += &format!("{line}\n");
                    if line == "\\." {
                        break;
                    }
                    data += &format!("{line}\n");
                }
                next.data = Some(data);
            }
            statements.push(std::mem::replace(&mut next, new(&session)));
        }
        assert!(next.sql.is_empty(), "the last statement lacks a semicolon: {}", next.sql);
        Script { statements }
    }
}
