//! Splits COPY text and CSV input into lines and fields.

use cairn_sql_types::{Result, SqlError, SqlState};
use memchr::{memchr, memchr2, memchr3};

use super::ResolvedCopyOptions;

/// The decoded fields of one line. `ends` holds each field's end offset in `bytes` and its NULL
/// flag.
#[derive(Default)]
pub struct LineFields {
    bytes: Vec<u8>,
    ends: Vec<(usize, bool)>,
    /// The fields that consist of the DEFAULT string.
    pub defaults: Vec<usize>,
}

impl LineFields {
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns field `i`, or `None` for NULL.
    pub fn get(&self, i: usize) -> Option<&[u8]> {
        (!self.ends[i].1).then(|| &self.bytes[self.range(i)])
    }

    /// Returns the position of field `i` in [`LineFields::text`].
    pub fn range(&self, i: usize) -> std::ops::Range<usize> {
        let start = if i == 0 { 0 } else { self.ends[i - 1].0 };
        start..self.ends[i].0
    }

    /// Returns all fields concatenated, if that is valid text. This is faster than validating each.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.bytes).ok().filter(|_| memchr(0, &self.bytes).is_none())
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.defaults.clear();
    }

    /// Parses a line, replacing the previous fields.
    pub fn split(&mut self, line: &[u8], options: &ResolvedCopyOptions) -> Result<()> {
        self.clear();
        if options.csv {
            self.split_csv(line, options)
        } else {
            self.split_text(line, options)
        }
        Ok(())
    }

    fn split_text(&mut self, line: &[u8], options: &ResolvedCopyOptions) {
        let mut position = 0;
        loop {
            // A field ends at the first delimiter that is not escaped by a backslash.
            let start = position;
            let mut escaped = false;
            loop {
                position +=
                    memchr2(options.delimiter, b'\\', &line[position..]).unwrap_or(line.len() - position);
                if line.get(position).is_none_or(|byte| *byte == options.delimiter) {
                    break;
                }
                (escaped, position) = (true, line.len().min(position + 2));
            }
            let raw = &line[start..position];
            let null = raw == options.null;
            if options.default.as_deref() == Some(raw) {
                self.defaults.push(self.ends.len());
            }
            if !null {
                if escaped { unescape(raw, &mut self.bytes) } else { self.bytes.extend_from_slice(raw) }
            }
            self.ends.push((self.bytes.len(), null));
            if position >= line.len() {
                return;
            }
            position += 1;
        }
    }

    fn split_csv(&mut self, line: &[u8], options: &ResolvedCopyOptions) {
        let mut position = 0;
        loop {
            let start = self.bytes.len();
            let (mut quoted, mut in_quotes) = (false, false);
            while position < line.len() {
                let (rest, special) =
                    (&line[position..], if in_quotes { options.escape } else { options.delimiter });
                let plain = memchr2(options.quote, special, rest).unwrap_or(rest.len());
                self.bytes.extend_from_slice(&rest[..plain]);
                position += plain;
                let Some(&byte) = line.get(position) else { break };
                if in_quotes {
                    let next = line.get(position + 1).copied();
                    if byte == options.escape
                        && next.is_some_and(|n| n == options.quote || n == options.escape)
                    {
                        self.bytes.extend(next);
                        position += 2;
                        continue;
                    }
                    if byte == options.quote {
                        in_quotes = false;
                    } else {
                        self.bytes.push(byte);
                    }
                } else if byte == options.quote {
                    (quoted, in_quotes) = (true, true);
                } else {
                    break;
                }
                position += 1;
            }
            let null = !quoted && self.bytes[start..] == options.null[..];
            if !quoted && options.default.as_deref() == Some(&self.bytes[start..]) {
                self.defaults.push(self.ends.len());
            }
            self.ends.push((self.bytes.len(), null));
            if position >= line.len() {
                return;
            }
            position += 1;
        }
    }
}

/// Decodes the backslash escapes of the text format.
fn unescape(raw: &[u8], out: &mut Vec<u8>) {
    let mut position = 0;
    while position < raw.len() {
        let byte = raw[position];
        position += 1;
        if byte != b'\\' || position == raw.len() {
            out.push(byte);
            continue;
        }
        let code = raw[position];
        position += 1;
        match code {
            b'b' => out.push(8),
            b'f' => out.push(12),
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b't' => out.push(b'\t'),
            b'v' => out.push(11),
            b'0'..=b'7' => {
                let mut value = (code - b'0') as u32;
                for _ in 0..2 {
                    match raw.get(position) {
                        Some(digit @ b'0'..=b'7') => value = value * 8 + (digit - b'0') as u32,
                        _ => break,
                    }
                    position += 1;
                }
                out.push(value as u8);
            }
            b'x' if raw.get(position).is_some_and(u8::is_ascii_hexdigit) => {
                let mut value = 0;
                for _ in 0..2 {
                    match raw.get(position).and_then(|b| (*b as char).to_digit(16)) {
                        Some(digit) => value = value * 16 + digit,
                        None => break,
                    }
                    position += 1;
                }
                out.push(value as u8);
            }
            other => out.push(other),
        }
    }
}

/// Reassembles lines from data chunks that may be split anywhere.
#[derive(Default)]
pub struct LineReader {
    buffer: Vec<u8>,
    /// The offset of the next line in `buffer`.
    start: usize,
    /// The offset up to which `buffer` has been searched for a line end. `quoted` is true if that
    /// is inside CSV quotes.
    scanned: usize,
    quoted: bool,
    /// The number of the current line, starting at 1.
    pub number: u64,
    /// Whether the end-of-data marker `\.` has been read.
    pub ended: bool,
}

/// Maximum length of a line or binary row.
pub(super) const MAX_LINE_BYTES: usize = 1 << 30;

impl LineReader {
    /// Appends a chunk.
    pub fn push(&mut self, data: &[u8]) {
        if self.start > 0 {
            self.buffer.drain(..self.start);
            self.scanned -= self.start;
            self.start = 0;
        }
        self.buffer.extend_from_slice(data);
    }

    /// Returns the next complete line. If `is_final` is true, a final line without a terminator is
    /// returned too. Lines end with `\n` or `\r\n`.
    pub fn next(
        &mut self,
        options: &ResolvedCopyOptions,
        is_final: bool,
    ) -> Result<Option<std::ops::Range<usize>>> {
        if self.ended {
            return Ok(None);
        }
        let mut position = self.scanned;
        let (quote, escape) = if options.csv { (options.quote, options.escape) } else { (b'\\', b'\\') };
        while position < self.buffer.len() {
            position += memchr3(b'\n', quote, escape, &self.buffer[position..])
                .unwrap_or(self.buffer.len() - position);
            let Some(&byte) = self.buffer.get(position) else { break };
            if options.csv {
                // A doubled quote toggles the state twice, which leaves it unchanged.
                if byte == options.quote {
                    self.quoted = !self.quoted;
                } else if self.quoted && byte == options.escape && options.escape != options.quote {
                    if position + 1 == self.buffer.len() && !is_final {
                        break;
                    }
                    position += 1;
                }
            } else if byte == b'\\' {
                if position + 1 >= self.buffer.len() && !is_final {
                    break;
                }
                // Skip the escaped byte, so that an escaped newline is data. `\.` is recognized
                // once the line is complete.
                position += 2;
                continue;
            }
            if byte == b'\n' && !self.quoted {
                let mut end = position;
                if end > self.start && self.buffer[end - 1] == b'\r' {
                    end -= 1;
                }
                return Ok(self.take(end, position + 1));
            }
            position += 1;
        }
        self.scanned = position.min(self.buffer.len());
        if self.scanned - self.start > MAX_LINE_BYTES {
            return Err(SqlError::new(
                SqlState::PROGRAM_LIMIT,
                format!("COPY line {} is longer than {MAX_LINE_BYTES} bytes", self.number + 1),
            ));
        }
        cairn_sql_types::memory::check_copy(self.scanned - self.start)?;
        if is_final && self.start < self.buffer.len() {
            if self.quoted {
                return Err(SqlError::new(SqlState::BAD_COPY_FORMAT, "unterminated CSV quoted field"));
            }
            let end = self.buffer.len();
            return Ok(self.take(end, end));
        }
        Ok(None)
    }

    fn take(&mut self, end: usize, next: usize) -> Option<std::ops::Range<usize>> {
        let line = self.start..end;
        self.start = next;
        self.scanned = next;
        self.number += 1;
        if &self.buffer[line.clone()] == b"\\." {
            self.ended = true;
            return None;
        }
        Some(line)
    }

    /// Returns the bytes of a range returned by [`LineReader::next`].
    pub fn line(&self, range: std::ops::Range<usize>) -> &[u8] {
        &self.buffer[range]
    }
}
