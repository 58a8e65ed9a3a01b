//! COPY: text, csv and binary, in and out.

mod binary;
mod fields;
mod from;
mod to;

pub use from::{Calling, CopyIn};
pub use to::Writer;

use crate::ast::{CopyFormat, CopyOptions, Ident};
use crate::types::encoding::Encoding;
use crate::{Result, SqlError, SqlState};

/// Options with their defaults filled in.
#[derive(Clone, Debug)]
pub struct Options {
    /// Binary rather than text; the other options do not matter then.
    pub binary: bool,
    /// CSV rather than text.
    pub csv: bool,
    /// Delimiter.
    pub delimiter: u8,
    /// What stands for NULL.
    pub null: Vec<u8>,
    /// Header line.
    pub header: bool,
    /// The header must match.
    pub header_match: bool,
    /// Quote.
    pub quote: u8,
    /// Escape within quotes.
    pub escape: u8,
    /// Columns whose values are always quoted; no names: all.
    pub force_quote: Option<Vec<Ident>>,
    /// Columns in which nothing is NULL, unless that is quoted and they are among the next.
    pub force_not_null: Vec<Ident>,
    /// Columns in which a quoted NULL is one.
    pub force_null: Vec<Ident>,
    /// Encoding of the data.
    pub encoding: Encoding,
}

impl Options {
    /// How the client is told that the fields are sent.
    pub fn wire_format(&self) -> Format {
        if self.binary { Format::Binary } else { Format::Text }
    }

    /// Checks and completes options, for a client of an encoding.
    pub fn new(given: &CopyOptions, from: bool, client: Encoding) -> Result<Options> {
        let refused = |what: &str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, what.to_owned()));
        let csv = given.format == CopyFormat::Csv;
        let binary = given.format == CopyFormat::Binary;
        let of_text = [
            ("DELIMITER", given.delimiter.is_some(), SqlState::SYNTAX_ERROR),
            ("NULL", given.null.is_some(), SqlState::SYNTAX_ERROR),
            ("HEADER", given.header, SqlState::FEATURE_NOT_SUPPORTED),
        ];
        if let Some((name, _, state)) = of_text.into_iter().find(|(_, is_given, _)| binary && *is_given) {
            return Err(SqlError::new(state, format!("cannot specify {name} in BINARY mode")));
        }
        let byte = |name: &str, value: &Option<String>, default: u8| match value.as_deref().map(str::as_bytes)
        {
            None => Ok(default),
            Some([byte]) => Ok(*byte),
            Some(_) => Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("COPY {name} must be a single one-byte character"),
            )),
        };
        if given.header_match && !from {
            return refused("cannot use \"match\" with HEADER in COPY TO");
        }
        // Name, whether it is given, and the direction that it is for.
        let of_csv = [
            ("quote", given.quote.is_some(), from),
            ("escape", given.escape.is_some(), from),
            ("force quote", given.force_quote.is_some(), false),
            ("force not null", !given.force_not_null.is_empty(), true),
            ("force null", !given.force_null.is_empty(), true),
        ];
        for (name, _, direction) in of_csv.into_iter().filter(|(_, is_given, _)| *is_given) {
            if !csv {
                return refused(&format!("COPY {name} available only in CSV mode"));
            }
            if direction != from {
                let direction = if direction { "FROM" } else { "TO" };
                return refused(&format!("COPY {name} only available using COPY {direction}"));
            }
        }
        let named = |name: &str| {
            Encoding::named(name)
                .ok_or_else(|| SqlError::unsupported(format_args!("COPY in encoding \"{name}\"")))
        };
        // Binary forms are always the client's.
        let encoding =
            given.encoding.as_deref().map(named).transpose()?.filter(|_| !binary).unwrap_or(client);
        let quote = byte("quote", &given.quote, b'"')?;
        Ok(Options {
            binary,
            csv,
            delimiter: byte("delimiter", &given.delimiter, if csv { b',' } else { b'\t' })?,
            null: given.null.clone().unwrap_or(if csv { String::new() } else { "\\N".into() }).into_bytes(),
            header: given.header,
            header_match: given.header_match,
            quote,
            escape: byte("escape", &given.escape, quote)?,
            force_quote: given.force_quote.clone(),
            force_not_null: given.force_not_null.clone(),
            force_null: given.force_null.clone(),
            encoding,
        })
    }
}

/// Which of some columns an option is for. Fails where it names others.
fn chosen(option: &str, named: &[Ident], columns: &[&str]) -> Result<Vec<bool>> {
    for column in named {
        if !columns.contains(&column.name.as_str()) {
            let message = format!("{option} column \"{}\" not referenced by COPY", column.name);
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message));
        }
    }
    Ok(columns.iter().map(|column| named.iter().any(|named| named.name == *column)).collect())
}

/// Wire format of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Text.
    Text,
    /// Binary.
    Binary,
}
