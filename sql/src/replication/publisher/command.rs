//! Parses the commands of the streaming replication protocol.
//!
//! As in PostgreSQL, they have their own scanner, because an LSN such as `0/16B3748` is not a valid
//! sequence of SQL tokens.

use cairn_sql_types::text::{parse_bool, truncate_name};

use super::slot::NewSlot;
use crate::replication::pgoutput::Lsn;
use crate::{Result, SqlError, SqlState};

pub enum Command {
    IdentifySystem,
    CreateSlot { slot: NewSlot, snapshot: SnapshotAction },
    DropSlot { name: String, waits: bool },
    Start { slot: String, lsn: Lsn, options: Vec<(String, String)> },
}

/// What CREATE_REPLICATION_SLOT does with the snapshot at which the slot starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SnapshotAction {
    Export,
    Use,
    Nothing,
}

/// Parses a query string. Returns `None` if it is not a replication command, and so is SQL.
pub fn parse(text: &str) -> Result<Option<Command>> {
    let mut scanner = Scanner(text);
    let command = match scanner.word().to_ascii_uppercase().as_str() {
        "IDENTIFY_SYSTEM" => Command::IdentifySystem,
        "CREATE_REPLICATION_SLOT" => scanner.create_slot()?,
        "DROP_REPLICATION_SLOT" => {
            Command::DropSlot { name: scanner.name()?, waits: scanner.eat_word("WAIT") }
        }
        "START_REPLICATION" => scanner.start_replication()?,
        word @ ("ALTER_REPLICATION_SLOT" | "BASE_BACKUP" | "READ_REPLICATION_SLOT" | "TIMELINE_HISTORY") => {
            return Err(SqlError::unsupported(word));
        }
        _ => return Ok(None),
    };
    scanner.eat(';');
    scanner.expect_end().map(|()| Some(command))
}

/// Parses a list of identifiers with commas.
pub fn parse_names(text: &str) -> Result<Vec<String>> {
    Scanner(text).names()
}

/// The unread part of a command.
#[derive(Clone, Copy)]
struct Scanner<'a>(&'a str);

impl<'a> Scanner<'a> {
    fn create_slot(&mut self) -> Result<Command> {
        let (name, is_temporary) = (self.name()?, self.eat_word("TEMPORARY"));
        self.expect_logical()?;
        let (plugin, mut options) = (self.name()?, self.options()?);
        loop {
            let (option, value) = match self.word().to_ascii_uppercase().as_str() {
                "EXPORT_SNAPSHOT" => ("snapshot", "export"),
                "NOEXPORT_SNAPSHOT" => ("snapshot", "nothing"),
                "USE_SNAPSHOT" => ("snapshot", "use"),
                "TWO_PHASE" => ("two_phase", "true"),
                "" => break,
                _ => return Err(syntax_error()),
            };
            options.push((option.to_owned(), value.to_owned()));
        }
        let (mut snapshot, mut failover) = (SnapshotAction::Export, false);
        for (option, value) in &options {
            match (option.as_str(), value.as_str(), parse_bool(value)) {
                ("snapshot", "export", _) => snapshot = SnapshotAction::Export,
                ("snapshot", "use", _) => snapshot = SnapshotAction::Use,
                ("snapshot", "nothing", _) => snapshot = SnapshotAction::Nothing,
                ("two_phase", _, Some(true)) => return Err(two_phase_unsupported()),
                ("two_phase", _, Some(false)) => {}
                ("failover", _, Some(is_on)) => failover = is_on,
                _ => {
                    return Err(invalid(format!(
                        "unrecognized CREATE_REPLICATION_SLOT option: {option} '{value}'"
                    )));
                }
            }
        }
        Ok(Command::CreateSlot { slot: NewSlot { name, plugin, is_temporary, failover }, snapshot })
    }

    fn start_replication(&mut self) -> Result<Command> {
        let slot = if self.eat_word("SLOT") { self.name()? } else { String::new() };
        self.expect_logical()?;
        let lsn = self.word().parse::<Lsn>().map_err(|_| syntax_error())?;
        Ok(Command::Start { slot, lsn, options: self.options()? })
    }

    fn expect_logical(&mut self) -> Result<()> {
        if self.eat_word("LOGICAL") { Ok(()) } else { Err(SqlError::unsupported("physical replication")) }
    }

    /// Parses an optional list such as `(a 'b', c)`. A missing value is `true`.
    fn options(&mut self) -> Result<Vec<(String, String)>> {
        let mut options = Vec::new();
        while self.eat(if options.is_empty() { '(' } else { ',' }) {
            let name = self.name()?;
            let value = match self.eat('\'') {
                true => self.quoted('\'')?,
                false => Some(self.word()).filter(|word| !word.is_empty()).unwrap_or("true").to_lowercase(),
            };
            options.push((name, value));
        }
        if options.is_empty() || self.eat(')') { Ok(options) } else { Err(syntax_error()) }
    }

    fn names(mut self) -> Result<Vec<String>> {
        let mut names = vec![self.name()?];
        while self.eat(',') {
            names.push(self.name()?);
        }
        self.expect_end().map(|()| names)
    }

    fn name(&mut self) -> Result<String> {
        let name = if self.eat('"') { self.quoted('"')? } else { self.word().to_ascii_lowercase() };
        if name.is_empty() { Err(syntax_error()) } else { Ok(truncate_name(&name).to_owned()) }
    }

    /// Reads up to the closing `quote`. A doubled quote stands for itself.
    fn quoted(&mut self, quote: char) -> Result<String> {
        let mut text = String::new();
        loop {
            let (part, rest) = self.0.split_once(quote).ok_or_else(syntax_error)?;
            text += part;
            self.0 = rest.strip_prefix(quote).unwrap_or(rest);
            if !rest.starts_with(quote) {
                return Ok(text);
            }
            text.push(quote);
        }
    }

    /// Reads an unquoted token. Returns an empty string if none follows.
    fn word(&mut self) -> &'a str {
        let text = self.0.trim_start();
        let end = text.find(|c: char| c.is_whitespace() || "(),;'\"".contains(c)).unwrap_or(text.len());
        self.0 = &text[end..];
        &text[..end]
    }

    fn eat_word(&mut self, word: &str) -> bool {
        let mut ahead = *self;
        let is_next = ahead.word().eq_ignore_ascii_case(word);
        if is_next {
            *self = ahead;
        }
        is_next
    }

    fn eat(&mut self, symbol: char) -> bool {
        let rest = self.0.trim_start().strip_prefix(symbol);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn expect_end(self) -> Result<()> {
        if self.0.trim().is_empty() { Ok(()) } else { Err(syntax_error()) }
    }
}

pub fn two_phase_unsupported() -> SqlError {
    SqlError::unsupported("decoding prepared transactions")
}

fn syntax_error() -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, "syntax error in replication command")
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}
