//! A minimal wire-protocol client that renders the server's responses as the text of golden files.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use crate::fields::Fields;
use crate::script::{SendMode, Statement};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    Simple,
    Extended,
}

pub struct Session {
    stream: TcpStream,
    /// The last query, for the error message if there is no response.
    last_query: String,
    /// The backend's process id.
    pid: i32,
}

impl Session {
    pub fn connect(address: SocketAddr, user: &str) -> Session {
        Session::connect_to(address, user, "postgres")
    }

    pub fn connect_to(address: SocketAddr, user: &str, database: &str) -> Session {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        // This only guards against hangs. With multiple shards, one statement of `foreign_key`
        // takes seconds of CPU time, in competition with other tests.
        stream.set_read_timeout(Some(Duration::from_secs(180))).unwrap();
        let mut body = 196_608_u32.to_be_bytes().to_vec();
        for (name, value) in [("user", user), ("database", database), ("TimeZone", "America/New_York")] {
            body.extend(format!("{name}\0{value}\0").bytes());
        }
        body.push(0);
        let mut packet = (body.len() as u32 + 4).to_be_bytes().to_vec();
        packet.extend(body);
        stream.write_all(&packet).unwrap();
        let mut session = Session { stream, last_query: String::new(), pid: 0 };
        let greeting = session.read_response(false);
        assert!(!greeting.contains("ERROR"), "{greeting}");
        session
    }

    /// Sends Terminate and waits for the server to close the connection, which it does after
    /// releasing the session's resources.
    pub fn end(mut self) {
        // The server may have terminated the session already.
        let _ = self.stream.write_all(&message(b'X', &[]));
        let _ = self.stream.shutdown(Shutdown::Write);
        if let Err(error) = self.stream.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset, "session did not close");
        }
    }

    /// Runs one query in the simple protocol.
    pub fn query(&mut self, sql: &str) -> String {
        self.last_query = sql.to_owned();
        self.send(&[message(b'Q', &[sql.as_bytes(), b"\0"])]);
        self.read_response(false)
    }

    /// Runs one query on several servers at the same time. With `sorted`, sorts the rows.
    pub fn query_all<const N: usize>(sessions: &mut [Session; N], sql: &str, sorted: bool) -> [String; N] {
        for session in sessions.iter_mut() {
            session.last_query = sql.to_owned();
            session.send(&[message(b'Q', &[sql.as_bytes(), b"\0"])]);
        }
        sessions.each_mut().map(|session| session.read_response(sorted))
    }

    /// Sends Parse and Sync for all statements at once, without executing them. Returns one
    /// response per statement.
    pub fn parse(&mut self, statements: &[String]) -> Vec<String> {
        let parse = |sql: &String| message(b'P', &[b"\0", sql.as_bytes(), b"\0\0\0"]);
        let messages: Vec<_> = statements.iter().flat_map(|sql| [parse(sql), message(b'S', &[])]).collect();
        self.send(&messages);
        let response = |sql: &String| {
            self.last_query.clone_from(sql);
            self.read_response(false)
        };
        statements.iter().map(response).collect()
    }

    /// Runs a statement of a script.
    pub fn run(&mut self, statement: &Statement, protocol: Protocol) -> String {
        self.last_query.clone_from(&statement.sql);
        let sql = statement.sql.as_bytes();
        let sync = message(b'S', &[]);
        match &statement.send_mode {
            SendMode::Bind(portal) => {
                let portal = portal.as_bytes();
                let bind = message(b'B', &[portal, b"\0\0\0\0\0\0\0\0"]);
                self.send(&[message(b'P', &[b"\0", sql, b"\0\0\0"]), bind, sync]);
                return self.read_response(false);
            }
            SendMode::Fetch => {
                let (portal, rows) = statement.sql.split_once(' ').expect("a portal and a number");
                let rows: u32 = rows.parse().expect("a number");
                self.send(&[message(b'E', &[portal.as_bytes(), b"\0", &rows.to_be_bytes()]), sync]);
                return self.read_response(false);
            }
            SendMode::Either | SendMode::Simple => {}
        }
        let extended = protocol == Protocol::Extended && statement.send_mode == SendMode::Either;
        let copies = statement.data.is_some();
        if extended {
            self.send(&[
                message(b'P', &[b"\0", sql, b"\0\0\0"]),
                message(b'B', &[b"\0\0\0\0\0\0\0\0"]),
                message(b'D', &[b"P\0"]),
                message(b'E', &[b"\0\0\0\0\0"]),
                // A Sync would be ignored during COPY FROM STDIN, so send Flush.
                if copies { message(b'H', &[]) } else { sync.clone() },
            ]);
        } else {
            self.send(&[message(b'Q', &[sql, b"\0"])]);
        }
        let mut text = String::new();
        if let Some(data) = &statement.data {
            let begins = self.read_until(|kind| matches!(kind, b'G' | b'E' | b'Z'), &mut text);
            match begins {
                b'G' => {
                    // Send small chunks, so that lines are split across messages.
                    for piece in data.as_bytes().chunks(7) {
                        self.send(&[message(b'd', &[piece])]);
                    }
                    self.send(&[message(b'c', &[])]);
                }
                b'Z' => return text,
                _ => {}
            }
            if extended {
                self.send(&[sync]);
            }
        }
        text + &self.read_response(statement.unordered)
    }

    fn send(&mut self, messages: &[Vec<u8>]) {
        self.stream.write_all(&messages.concat()).unwrap();
    }

    /// Reads and renders all messages up to ReadyForQuery.
    fn read_response(&mut self, sorted: bool) -> String {
        let mut text = String::new();
        self.read_until(|kind| kind == b'Z', &mut text);
        if sorted {
            let mut lines: Vec<&str> = text.lines().collect();
            let rows = 1..lines.len().saturating_sub(1).max(1);
            lines[rows].sort_unstable();
            text = lines.iter().map(|line| format!("{line}\n")).collect();
        }
        text
    }

    /// Appends messages to `text`, up to and including the first whose type satisfies `last`.
    /// Returns that type.
    fn read_until(&mut self, last: impl Fn(u8) -> bool, text: &mut String) -> u8 {
        // Offset of the trailing notices in `text`.
        let mut notices_start = text.len();
        loop {
            let mut header = [0; 5];
            if let Err(error) = self.stream.read_exact(&mut header) {
                panic!("no response to {}: {error}", self.last_query);
            }
            let mut body = vec![0; u32::from_be_bytes(header[1..].try_into().unwrap()) as usize - 4];
            self.stream.read_exact(&mut body).expect("whole messages");
            match header[0] {
                b'K' => self.pid = Fields(&body).i32(),
                b'A' => {
                    let mut fields = Fields(&body);
                    let sender = if fields.i32() == self.pid { "itself" } else { "another session" };
                    let (channel, payload) = (fields.text(), fields.text());
                    *text += &format!(
                        "NOTIFICATION {} {} from {sender}\n",
                        quote_value(&channel),
                        quote_value(&payload)
                    );
                }
                // The notices of a slow statement arrive before its RowDescription. Always show
                // them after it, so that the transcript does not depend on timing.
                b'T' => {
                    let notices = text.split_off(notices_start);
                    render_message(b'T', &body, text);
                    *text += &notices;
                }
                kind => render_message(kind, &body, text),
            }
            if !matches!(header[0], b'N' | b'1' | b'2') {
                notices_start = text.len();
            }
            if last(header[0]) {
                return header[0];
            }
        }
    }
}

/// Suffix of the line that describes the result columns.
const COLUMNS_SUFFIX: &str = " :";

fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut bytes = vec![kind];
    bytes.extend((length as u32 + 4).to_be_bytes());
    bytes.extend(parts.concat());
    bytes
}

fn render_message(kind: u8, body: &[u8], text: &mut String) {
    let mut fields = Fields(body);
    match kind {
        b'C' => *text += &format!("{}\n", fields.text()),
        b'I' => text.push_str("(empty)\n"),
        b's' => text.push_str("(suspended)\n"),
        b'd' => *text += &format!("{}\n", String::from_utf8_lossy(body).trim_end_matches('\n')),
        // Inside a transaction, append its status to the last line.
        b'Z' if body[0] != b'I' && !text.is_empty() => {
            text.truncate(text.trim_end_matches('\n').len());
            *text += if body[0] == b'T' { "  {in transaction}\n" } else { "  {failed transaction}\n" };
        }
        b'T' => {
            let columns: Vec<String> = (0..fields.i16())
                .map(|_| {
                    let name = fields.text();
                    fields.take(6);
                    let oid = fields.i32();
                    fields.take(2);
                    let modifier = fields.i32();
                    fields.take(2);
                    let modifier = if modifier == -1 { String::new() } else { format!("[{modifier}]") };
                    format!("{name} {}{modifier}", type_name(oid))
                })
                .collect();
            *text += &format!("{}{COLUMNS_SUFFIX}\n", columns.join(" | "));
        }
        b'D' => {
            let columns: Vec<String> = (0..fields.i16())
                .map(|_| match fields.i32() {
                    -1 => "NULL".to_owned(),
                    length => quote_value(&String::from_utf8_lossy(fields.take(length as usize))),
                })
                .collect();
            *text += &format!("{}\n", columns.join(" | "));
        }
        b'E' | b'N' => {
            let (mut head, mut tail, mut names) = (String::new(), String::new(), Vec::new());
            while fields.0.len() > 1 {
                let code = fields.take(1)[0];
                let value = fields.text();
                match code {
                    b'S' => head = format!("{value}{head}"),
                    b'C' => head += &format!(" {value}"),
                    b'M' => head += &format!(": {value}"),
                    // The id of the session that won a conflict differs between runs.
                    b'D' => match value.split_once(" was changed by session ") {
                        Some((what, _)) => tail += &format!("DETAIL: {what} was changed by …\n"),
                        None => tail += &format!("DETAIL: {value}\n"),
                    },
                    b'H' => tail += &format!("HINT: {value}\n"),
                    b'W' => tail += &format!("CONTEXT: {value}\n"),
                    b'P' => head += &format!(" at {value}"),
                    b't' => names.push(format!("table {value}")),
                    b'c' => names.push(format!("column {value}")),
                    b'n' => names.push(format!("constraint {value}")),
                    b'd' => names.push(format!("type {value}")),
                    // Ignore the schema name and PostgreSQL's source location.
                    _ => {}
                }
            }
            // Drop a RowDescription that is directly followed by an error. Its presence only shows
            // whether the error was raised in planning or in execution.
            if kind == b'E' && text.lines().last().is_some_and(|line| line.ends_with(COLUMNS_SUFFIX)) {
                let without = text.trim_end_matches('\n').rfind('\n').map_or(0, |end| end + 1);
                text.truncate(without);
            }
            if !names.is_empty() {
                head += &format!(" ({})", names.join(", "));
            }
            *text += &format!("{head}\n{tail}");
        }
        _ => {}
    }
}

/// Quotes a value if it would otherwise be ambiguous.
fn quote_value(value: &str) -> String {
    let plain = !value.is_empty()
        && value != "NULL"
        && value.trim() == value
        && !value.contains(['|', '"', '\n', '\r', '\t']);
    if plain { value.to_owned() } else { format!("{value:?}") }
}

fn type_name(oid: i32) -> String {
    let known = [
        (16, "bool"),
        (17, "bytea"),
        (18, "\"char\""),
        (19, "name"),
        (20, "int8"),
        (21, "int2"),
        (23, "int4"),
        (25, "text"),
        (26, "oid"),
        (700, "float4"),
        (701, "float8"),
        (705, "unknown"),
        (1042, "bpchar"),
        (1043, "varchar"),
        (1082, "date"),
        (1083, "time"),
        (1114, "timestamp"),
        (1184, "timestamptz"),
        (1186, "interval"),
        (1700, "numeric"),
        (2950, "uuid"),
        (2205, "regclass"),
        (2206, "regtype"),
        (1007, "int4[]"),
        (1009, "text[]"),
        (2278, "void"),
        (2249, "record"),
    ];
    match known.iter().find(|(known, _)| *known == oid) {
        Some((_, name)) => (*name).to_owned(),
        // The OIDs of user-defined types depend on the order in which the scripts run.
        // So do those of extension types in PostgreSQL, which start at 16100 in Cairn.
        None if oid >= 16100 => "of a table".to_owned(),
        None => oid.to_string(),
    }
}
