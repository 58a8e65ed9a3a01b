//! COPY TO STDOUT: formats rows as text, CSV or binary.

use std::borrow::Cow;

use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::encoding::ConversionDirection;
use cairn_sql_types::{Datum, Result, TextContext, interrupt, write_text};

use super::{ResolvedCopyOptions, binary, option_column_flags};

/// Formats the rows of a COPY TO.
pub struct CopyWriter {
    options: ResolvedCopyOptions,
    /// For each column, whether FORCE_QUOTE applies.
    quoted: Vec<bool>,
    value: Vec<u8>,
}

impl CopyWriter {
    pub fn new(options: ResolvedCopyOptions, columns: &[OutputColumn]) -> Result<CopyWriter> {
        let names: Vec<&str> = columns.iter().map(|column| &*column.name).collect();
        let quoted = option_column_flags("FORCE_QUOTE", options.force_quote.as_deref(), &names)?;
        Ok(CopyWriter { options, quoted, value: Vec::new() })
    }

    /// Appends the binary header or the header line, if any.
    pub fn begin(&mut self, columns: &[OutputColumn], out: &mut Vec<u8>) -> Result<()> {
        if self.options.binary {
            binary::write_header(out);
        }
        if !self.options.header {
            return Ok(());
        }
        let start = out.len();
        for (i, column) in columns.iter().enumerate() {
            if i > 0 {
                out.push(self.options.delimiter);
            }
            self.value.clear();
            self.value.extend_from_slice(column.name.as_bytes());
            self.put_value(columns.len() == 1, false, out);
        }
        self.end_line(start, out)
    }

    /// Appends the binary trailer, if any.
    pub fn end(&self, out: &mut Vec<u8>) {
        if self.options.binary {
            binary::write_trailer(out);
        }
    }

    /// Appends a row.
    pub fn row(
        &mut self,
        row: &[Datum],
        columns: &[OutputColumn],
        text: &TextContext,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        interrupt::catch(|| self.encode_row(row, columns, text, out))
    }

    fn encode_row(
        &mut self,
        row: &[Datum],
        columns: &[OutputColumn],
        text: &TextContext,
        out: &mut Vec<u8>,
    ) -> Result<()> {
        if self.options.binary {
            return binary::write_row(row, columns, text, self.options.encoding, out);
        }
        let start = out.len();
        for (i, (value, column)) in row.iter().zip(columns).enumerate() {
            if i > 0 {
                out.push(self.options.delimiter);
            }
            if value.is_null() {
                out.extend_from_slice(&self.options.null);
                continue;
            }
            self.value.clear();
            write_text(value, column.ty, text, &mut self.value);
            self.put_value(row.len() == 1, self.quoted[i], out);
        }
        self.end_line(start, out)
    }

    /// Converts the line that begins at `start` to the target encoding, and terminates it.
    fn end_line(&self, start: usize, out: &mut Vec<u8>) -> Result<()> {
        if let Cow::Owned(converted) =
            self.options.encoding.convert_text(&out[start..], ConversionDirection::ToClient)?
        {
            out.truncate(start);
            out.extend(converted);
        }
        out.push(b'\n');
        Ok(())
    }

    fn put_value(&self, is_only_column: bool, quoted: bool, out: &mut Vec<u8>) {
        let o = &self.options;
        if o.csv {
            let special = |b: &u8| *b == o.delimiter || *b == o.quote || *b == b'\n' || *b == b'\r';
            let quote = quoted
                || self.value == o.null
                || self.value.iter().any(special)
                || (is_only_column && self.value == b"\\.");
            if !quote {
                out.extend_from_slice(&self.value);
                return;
            }
            out.push(o.quote);
            for byte in &self.value {
                if *byte == o.quote || *byte == o.escape {
                    out.push(o.escape);
                }
                out.push(*byte);
            }
            out.push(o.quote);
            return;
        }
        for byte in &self.value {
            let code = match byte {
                b'\\' => b'\\',
                8 => b'b',
                12 => b'f',
                b'\n' => b'n',
                b'\r' => b'r',
                b'\t' => b't',
                11 => b'v',
                byte if *byte == o.delimiter => *byte,
                byte => {
                    out.push(*byte);
                    continue;
                }
            };
            out.extend_from_slice(&[b'\\', code]);
        }
    }
}
