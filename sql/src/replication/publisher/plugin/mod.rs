//! Output plugins, which format the decoder's events for a consumer.
//!
//! In PostgreSQL they are loadable libraries; see "Logical Decoding Output Plugins" in its manual.
//! Here the three common ones are built in. A slot names its plugin, and each reader of the slot
//! passes the options.

mod builder;
mod pgoutput;
mod test_decoding;
mod wal2json;

use std::collections::BTreeMap;

use cairn_sql_catalog::ReplicaIdentity;
use cairn_sql_catalog::change_log::MAX_OUTPUT_BYTES;
use cairn_sql_catalog::rowenc::value::put_datum;
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::text::{parse_bool, text_of};
use cairn_sql_types::{Datum, Oid, TextContext, TypeKind};

use super::decoder::TableSelection;
use super::event::Event;
use super::table::PublishedTable;
use crate::{Result, SqlError, SqlState};

/// The name and the value of each option, in the order in which the consumer gave them.
pub type PluginOptions = [(String, String)];

/// A plugin with its options and its state, for one reader of a slot.
pub trait OutputPlugin: Send {
    /// Returns the tables whose changes the plugin needs.
    fn tables(&self) -> TableSelection {
        TableSelection::All
    }

    /// Returns whether the plugin needs logical messages.
    fn wants_messages(&self) -> bool {
        true
    }

    /// Returns whether only the binary SQL functions may return the output.
    fn is_binary(&self) -> bool {
        false
    }

    /// Appends the output for the next event of the stream.
    fn format(&mut self, event: &Event, out: &mut Vec<Output>) -> Result<()>;
}

/// A result of a plugin. Data is one message of a stream, or one row of an SQL function.
pub enum Output {
    /// Data at the position of the event.
    Data(Vec<u8>),
    /// A leading part of the next `Data`, which is too long for the plugin to keep.
    Partial(builder::Part),
    /// Data that describes a table or a type. A stream sends it without a position.
    Description(Vec<u8>),
    Warning(SqlError),
}

/// Fails with 54000 unless data of this length fits in a protocol message, with its headers.
pub fn check_length(bytes: usize) -> Result<()> {
    if bytes <= MAX_OUTPUT_BYTES {
        return Ok(());
    }
    Err(SqlError::new(SqlState::PROGRAM_LIMIT, "a message of the output plugin exceeds the limit of 2 GiB")
        .hint("Set the option write-in-chunks of wal2json, or set bytea_output to hex."))
}

/// Fails with 0A000 unless `name` is a plugin.
pub fn check_name(name: &str) -> Result<()> {
    match name {
        "pgoutput" | "test_decoding" | "wal2json" => Ok(()),
        _ => Err(SqlError::unsupported(format!("output plugin \"{name}\""))
            .hint("Use pgoutput, test_decoding or wal2json.")),
    }
}

/// Starts a plugin. `text` has the session's formats. Only `pgoutput` converts to the `encoding`.
///
/// Fails with 22023 for an unknown option or an invalid value, and with 0A000 for an option that
/// only PostgreSQL's plugin implements.
pub fn open(
    name: &str,
    options: &PluginOptions,
    encoding: Encoding,
    text: &TextContext,
) -> Result<Box<dyn OutputPlugin>> {
    check_name(name)?;
    // Commit times are in the ISO style, whatever `DateStyle` is.
    let time_format = TextContext { time_zone: text.time_zone.clone(), ..TextContext::default() };
    Ok(match name {
        "test_decoding" => Box::new(test_decoding::TestDecoding::new(options, time_format)?),
        "wal2json" => Box::new(wal2json::Wal2Json::new(options, time_format)?),
        _ => Box::new(pgoutput::PgOutput::new(options, encoding)?),
    })
}

/// What a plugin has derived from the latest definition of each table, with its serial.
struct TableCache<T>(BTreeMap<Oid, (u64, T)>);

impl<T> TableCache<T> {
    fn new() -> TableCache<T> {
        TableCache(BTreeMap::new())
    }

    fn get(&mut self, table: &PublishedTable, derive: impl FnOnce() -> T) -> &mut T {
        if self.0.get(&table.desc.id).is_none_or(|(serial, _)| *serial != table.serial) {
            self.0.insert(table.desc.id, (table.serial, derive()));
        }
        &mut self.0.get_mut(&table.desc.id).expect("the entry was inserted").1
    }
}

/// Returns whether the column at `position` of a row belongs to the table's replica identity.
fn is_identity(table: &PublishedTable, position: usize) -> bool {
    table.target.replica_identity == ReplicaIdentity::Full || table.key.contains(&position)
}

/// Returns whether the output for an update has the old row's replica identity. This compares the
/// stored form of the key, because its text can be huge.
fn sends_old_row(table: &PublishedTable, old: &[Datum], new: &[Datum]) -> Result<bool> {
    for position in table.key.iter().filter(|position| table.columns.contains(position)) {
        let stored = |row: &[Datum]| -> Result<Option<Vec<u8>>> {
            let (value, mut bytes) = (&row[*position], Vec::new());
            if value.is_null() {
                return Ok(None);
            }
            put_datum(value, table.desc.columns[*position].ty.kind, &mut bytes)?;
            Ok(Some(bytes))
        };
        if stored(old)? != stored(new)? {
            return Ok(true);
        }
    }
    Ok(table.key.is_empty())
}

/// Returns whether the text formats print values of this type without quotes.
fn is_number(kind: TypeKind) -> bool {
    matches!(
        kind,
        TypeKind::Int2
            | TypeKind::Int4
            | TypeKind::Int8
            | TypeKind::Oid
            | TypeKind::Float4
            | TypeKind::Float8
            | TypeKind::Numeric
    )
}

fn format_time(time: i64, format: &TextContext) -> String {
    text_of(&Datum::Timestamp(time), TypeKind::TimestampTz.into(), format).unwrap_or_default().to_string()
}

fn boolean(name: &str, value: &str) -> Result<bool> {
    parse_bool(value).ok_or_else(|| invalid_value(name, value))
}

/// Accepts a Boolean option that is not implemented, if it is off.
fn require_off(plugin: &str, name: &str, value: &str) -> Result<()> {
    if boolean(name, value)? { Err(unsupported_option(plugin, name)) } else { Ok(()) }
}

fn unsupported_option(plugin: &str, name: &str) -> SqlError {
    SqlError::unsupported(format!("{plugin} option \"{name}\""))
}

fn unknown_option(name: &str, value: &str) -> SqlError {
    invalid(format!("option \"{name}\" = \"{value}\" is unknown"))
}

fn invalid_value(name: &str, value: &str) -> SqlError {
    invalid(format!("could not parse value \"{value}\" for parameter \"{name}\""))
}

fn invalid(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}
