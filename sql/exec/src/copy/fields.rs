//! Splits COPY text and CSV input into lines and fields.

use std::ops::Range;

use cairn_sql_types::{Result, SqlError, SqlState};
use memchr::{memchr, memchr_iter, memchr2, memchr3};

use super::ResolvedCopyOptions;

/// The decoded fields of one line.
#[derive(Default)]
pub struct LineFields {
    /// The decoded fields, some of them with their delimiters.
    bytes: Vec<u8>,
    /// Each field's position in `bytes`, and whether it is NULL.
    fields: Vec<(Range<usize>, bool)>,
    /// The fields that consist of the DEFAULT string.
    pub defaults: Vec<usize>,
}

impl LineFields {
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns field `i`, or `None` for NULL.
    pub fn get(&self, i: usize) -> Option<&[u8]> {
        (!self.fields[i].1).then(|| &self.bytes[self.range(i)])
    }

    /// Returns the position of field `i` in [`LineFields::text`]. That of a NULL in CSV holds the
    /// NULL string.
    pub fn range(&self, i: usize) -> Range<usize> {
        self.fields[i].0.clone()
    }

    /// Returns a string that contains all fields, if it is valid text. This is faster than
    /// validating each.
    pub fn text(&self) -> Option<&str> {
        std::str::from_utf8(&self.bytes).ok().filter(|_| memchr(0, &self.bytes).is_none())
    }

    /// Parses a line, replacing the previous fields.
    pub fn split(&mut self, line: &[u8], options: &ResolvedCopyOptions) {
        self.bytes.clear();
        self.fields.clear();
        self.defaults.clear();
        let special = if options.csv { options.quote } else { b'\\' };
        // Most fields need no decoding, and are copied together.
        let mut start = 0;
        loop {
            let rest = &line[start..];
            let plain = &rest[..memchr(special, rest).unwrap_or(rest.len())];
            let (base, mut copied) = (self.bytes.len(), 0);
            for end in
                memchr_iter(options.delimiter, plain).chain((plain.len() == rest.len()).then_some(rest.len()))
            {
                self.push(Some(&plain[copied..end]), base + copied..base + end, options);
                copied = end + 1;
            }
            self.bytes.extend_from_slice(&plain[..copied.min(plain.len())]);
            let Some(rest) = rest.get(copied..) else { return };
            let base = self.bytes.len();
            let len = match options.csv {
                true => unquote_field(rest, options, &mut self.bytes),
                false => unescape_field(rest, options, &mut self.bytes),
            };
            self.push((!options.csv).then(|| &rest[..len]), base..self.bytes.len(), options);
            if len == rest.len() {
                return;
            }
            start += copied + len + 1;
        }
    }

    /// Adds a field. `raw` is its input, or `None` if it was quoted and so cannot be a marker.
    #[inline]
    fn push(&mut self, raw: Option<&[u8]>, range: Range<usize>, options: &ResolvedCopyOptions) {
        if raw.is_some() && raw == options.default.as_deref() {
            self.defaults.push(self.fields.len());
        }
        self.fields.push((range, raw == Some(&options.null[..])));
    }
}

/// Decodes the CSV field at the start of `line`, and returns the length of its input.
fn unquote_field(line: &[u8], options: &ResolvedCopyOptions, out: &mut Vec<u8>) -> usize {
    let (mut position, mut in_quotes) = (0, false);
    loop {
        let (rest, special) = (&line[position..], if in_quotes { options.escape } else { options.delimiter });
        let plain = memchr2(options.quote, special, rest).unwrap_or(rest.len());
        out.extend_from_slice(&rest[..plain]);
        position += plain;
        match rest[plain..] {
            [byte, next, ..]
                if in_quotes
                    && byte == options.escape
                    && (next == options.quote || next == options.escape) =>
            {
                out.push(next);
                position += 1;
            }
            [byte, ..] if byte == options.quote => in_quotes = !in_quotes,
            [byte, ..] if in_quotes => out.push(byte),
            _ => return position,
        }
        position += 1;
    }
}

/// Decodes the field in text format at the start of `line`, and returns the length of its input.
fn unescape_field(line: &[u8], options: &ResolvedCopyOptions, out: &mut Vec<u8>) -> usize {
    // A field ends at the first delimiter that is not escaped by a backslash.
    let mut position = 0;
    loop {
        position += memchr2(options.delimiter, b'\\', &line[position..]).unwrap_or(line.len() - position);
        if line.get(position).is_none_or(|byte| *byte == options.delimiter) {
            unescape(&line[..position], out);
            return position;
        }
        position = line.len().min(position + 2);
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
    /// The number of the current line, starting at 1. If quoted fields contain line breaks, it is
    /// that of the record's last line.
    pub number: u64,
    /// Whether the first record ended with `\n` alone. Until then and otherwise, PostgreSQL counts
    /// `\r` as the line break in a quoted field.
    pub counts_newlines: bool,
    /// Whether the next line has a CSV quote before `scanned`.
    has_quotes: bool,
    /// Whether the end-of-data marker `\.` has been read.
    ended: bool,
    /// Whether another reader has returned all these lines, so that none is the marker.
    pub is_replay: bool,
}

/// Maximum length of a line or binary row.
pub(super) const MAX_LINE_BYTES: usize = 1 << 30;

const END_MARKER: &[u8] = b"\\.";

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
    ///
    /// A line `\.` ends the data in the text format. In CSV it does so only as the last line, which
    /// is where psql before version 18 sends it.
    pub fn next(&mut self, options: &ResolvedCopyOptions, is_final: bool) -> Result<Option<Range<usize>>> {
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
                    self.has_quotes = true;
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
                // In the text format, an escaped carriage return is data.
                if let Some(before) = self.buffer[self.start..end].strip_suffix(b"\r")
                    && (options.csv
                        || before.iter().rev().take_while(|byte| **byte == b'\\').count().is_multiple_of(2))
                {
                    end -= 1;
                }
                if options.csv
                    && position + 1 == self.buffer.len()
                    && !self.is_replay
                    && &self.buffer[self.start..end] == END_MARKER
                {
                    // Unless this is the end, the line is read again when more data has arrived.
                    (self.scanned, self.ended) = (position, is_final);
                    return Ok(None);
                }
                return Ok(self.take(end, position + 1, options));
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
            let line = self.take(self.buffer.len(), self.buffer.len(), options);
            if self.quoted {
                return Err(SqlError::new(SqlState::BAD_COPY_FORMAT, "unterminated CSV quoted field"));
            }
            return Ok(line);
        }
        Ok(None)
    }

    fn take(&mut self, end: usize, next: usize, options: &ResolvedCopyOptions) -> Option<Range<usize>> {
        let line = self.start..end;
        self.start = next;
        self.scanned = next;
        let line_break = if self.counts_newlines { b'\n' } else { b'\r' };
        self.counts_newlines |= self.number == 0 && next == end + 1;
        self.number += 1;
        if std::mem::take(&mut self.has_quotes) {
            self.number += memchr_iter(line_break, &self.buffer[line.clone()]).count() as u64;
        }
        if !options.csv && &self.buffer[line.clone()] == END_MARKER {
            self.ended = true;
            return None;
        }
        Some(line)
    }

    /// Returns the line that [`LineReader::next`] has just returned, with its terminator.
    pub fn with_terminator(&self, line: Range<usize>) -> &[u8] {
        &self.buffer[line.start..self.start]
    }

    /// Returns the bytes of a range returned by [`LineReader::next`].
    pub fn line(&self, range: Range<usize>) -> &[u8] {
        &self.buffer[range]
    }
}
