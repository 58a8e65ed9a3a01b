//! COPY FROM STDIN and COPY TO STDOUT, in the text, CSV and binary formats. See "COPY" in the
//! PostgreSQL manual for the formats and options.

mod binary;
mod fields;
mod from;
mod parallel;
mod to;

pub use from::{CopyChunkOperator, CopyIn};
pub use to::CopyWriter;

use cairn_sql_parser::ast::{CopyFormat, CopyOptions, CopyVerbosity, Ident};
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::{Result, SqlError, SqlState};

/// Validated COPY options, with defaults filled in.
#[derive(Clone, Debug)]
pub struct ResolvedCopyOptions {
    /// FORMAT binary. The other options are then ignored.
    pub binary: bool,
    /// FORMAT csv.
    pub csv: bool,
    pub delimiter: u8,
    /// The string that represents NULL.
    pub null: Vec<u8>,
    /// Whether the data has a header line.
    pub header: bool,
    /// HEADER MATCH: the header must match the column names.
    pub header_match: bool,
    pub quote: u8,
    /// The escape character inside quoted values.
    pub escape: u8,
    /// FORCE_QUOTE: columns whose values are always quoted. An empty list means all columns.
    pub force_quote: Option<Vec<Ident>>,
    /// FORCE_NOT_NULL: columns in which an unquoted NULL string is read as text.
    pub force_not_null: Option<Vec<Ident>>,
    /// FORCE_NULL: columns in which a quoted NULL string is read as NULL.
    pub force_null: Option<Vec<Ident>>,
    /// The character encoding of the data.
    pub encoding: Encoding,
    /// The string that stands for a column's default.
    pub default: Option<Vec<u8>>,
    /// With ON_ERROR IGNORE, the number of rows with invalid values that may be skipped.
    pub reject_limit: Option<u64>,
    pub log_verbosity: CopyVerbosity,
}

impl ResolvedCopyOptions {
    /// Returns the format code for the CopyInResponse or CopyOutResponse message.
    pub fn wire_format(&self) -> Format {
        if self.binary { Format::Binary } else { Format::Text }
    }

    /// Validates options and fills in defaults. `from` is true for COPY FROM, and `client` is the
    /// client encoding.
    pub fn new(given: &CopyOptions, from: bool, client: Encoding) -> Result<ResolvedCopyOptions> {
        let unsupported = |what: &str| Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, what.to_owned()));
        let csv = given.format == CopyFormat::Csv;
        let binary = given.format == CopyFormat::Binary;
        let text_options = [
            ("DELIMITER", given.delimiter.is_some(), SqlState::SYNTAX_ERROR),
            ("NULL", given.null.is_some(), SqlState::SYNTAX_ERROR),
            ("DEFAULT", given.default.is_some(), SqlState::SYNTAX_ERROR),
            ("HEADER", given.header, SqlState::FEATURE_NOT_SUPPORTED),
        ];
        if let Some((name, _, state)) = text_options.into_iter().find(|(_, is_given, _)| binary && *is_given)
        {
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
            return unsupported("cannot use \"match\" with HEADER in COPY TO");
        }
        // Each entry has the option's name, whether it was given, and whether it applies to COPY
        // FROM.
        let csv_options = [
            ("QUOTE", given.quote.is_some(), from),
            ("ESCAPE", given.escape.is_some(), from),
            ("FORCE_QUOTE", given.force_quote.is_some(), false),
            ("FORCE_NOT_NULL", given.force_not_null.is_some(), true),
            ("FORCE_NULL", given.force_null.is_some(), true),
        ];
        let invalid =
            |message: &str| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.to_owned()));
        for (name, _, direction) in csv_options.into_iter().filter(|(_, is_given, _)| *is_given) {
            match from {
                _ if !csv => return unsupported(&format!("COPY {name} requires CSV mode")),
                true if !direction => {
                    return unsupported(&format!("COPY {name} cannot be used with COPY FROM"));
                }
                false if direction => return invalid(&format!("COPY {name} cannot be used with COPY TO")),
                _ => {}
            }
        }
        if given.freeze && !from {
            return invalid("COPY FREEZE cannot be used with COPY TO");
        }
        if given.ignores_errors && binary {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "only ON_ERROR STOP is allowed in BINARY mode",
            ));
        }
        if given.reject_limit.is_some() && !given.ignores_errors {
            return invalid("COPY REJECT_LIMIT requires ON_ERROR to be set to IGNORE");
        }
        let named = |name: &str| {
            Encoding::from_name(name)
                .ok_or_else(|| SqlError::unsupported(format_args!("COPY in encoding \"{name}\"")))
        };
        // Binary data always uses the client encoding.
        let encoding =
            given.encoding.as_deref().map(named).transpose()?.filter(|_| !binary).unwrap_or(client);
        let quote = byte("quote", &given.quote, b'"')?;
        let options = ResolvedCopyOptions {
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
            default: given.default.clone().map(String::into_bytes),
            reject_limit: given.ignores_errors.then(|| given.reject_limit.unwrap_or(u64::MAX)),
            log_verbosity: given.log_verbosity,
        };
        options.check_default_marker(from)?;
        Ok(options)
    }

    /// Fails unless DEFAULT can be told from the other fields of a line.
    fn check_default_marker(&self, from: bool) -> Result<()> {
        let Some(marker) = &self.default else { return Ok(()) };
        if marker.contains(&b'\n') || marker.contains(&b'\r') {
            let message = "COPY default representation cannot use newline or carriage return";
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        let message = match from {
            false => "COPY DEFAULT cannot be used with COPY TO",
            true if marker.contains(&self.delimiter) => {
                "COPY delimiter character must not appear in the DEFAULT specification"
            }
            true if self.csv && marker.contains(&self.quote) => {
                "CSV quote character must not appear in the DEFAULT specification"
            }
            true if *marker == self.null => "NULL specification and DEFAULT specification cannot be the same",
            true => return Ok(()),
        };
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
    }
}

/// Returns, for each of `columns`, whether an option names it. An empty list names all. Fails if
/// the option names any other column.
fn option_column_flags(option: &str, named: Option<&[Ident]>, columns: &[&str]) -> Result<Vec<bool>> {
    let Some(named) = named else { return Ok(vec![false; columns.len()]) };
    for column in named {
        if !columns.contains(&column.name.as_str()) {
            let message = format!("{option} column \"{}\" not referenced by COPY", column.name);
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message));
        }
    }
    Ok(columns
        .iter()
        .map(|column| named.is_empty() || named.iter().any(|named| named.name == *column))
        .collect())
}

/// Wire format of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Text,
    Binary,
}
