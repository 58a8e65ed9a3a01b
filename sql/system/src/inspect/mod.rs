//! `cairn_internal`: what lies in a node's store, as tables, for those who look for the reason of something.
//!
//! A live node has them, and a stopped one whose directory `cairn debug open` serves. They read the store as it is, beside
//! the transaction: rows that are locked, removed or not committed are what is looked for. What a query gets is no
//! snapshot, and on a live node it may lack what was collected while it ran. They are read some rows at a time, away from
//! the threads that serve others, and begin where conditions on table, index and key say.
//!
//! Clients' catalogs do not list them (`pg_class` and its like): tools would take them for the user's. `cairn_internal.tables`
//! does.

use cairn_kv::Timestamp;

use self::objects::Named;
use crate::Result;
use crate::catalog::system::inspect::StoreRows;
use crate::catalog::system::{Row, SystemView};
use crate::types::Datum;
use crate::types::datetime::EPOCH_UNIX_MICROS;

/// Declares a file's table, whose rows its function `open` finds.
macro_rules! table {
    ($name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        pub static VIEW: crate::catalog::system::SystemView = crate::catalog::system::SystemView {
            schema: crate::catalog::system::inspect::SCHEMA,
            name: $name,
            oid: $oid,
            columns: &[$(($column, crate::types::TypeKind::$kind)),*],
            rows: crate::catalog::system::Rows::Store(open),
        };
    };
}

mod commit_markers;
mod descriptors;
mod json;
mod locks;
mod log_entries;
mod log_writes;
pub mod objects;
mod ranges;
mod replicas;
mod tables;
mod versions;

/// Rows that are handed on together, or few more.
const ROWS: usize = 1024;

/// The tables, each with what it holds.
static TABLES: &[(&SystemView, &str)] = &[
    (&versions::VIEW, "Versions of rows and index entries, those of the past too, as long as they are kept."),
    (&log_writes::VIEW, "Rows and index entries that entries of the log write: who wrote them."),
    (&log_entries::VIEW, "Entries of the log: commits, and what else changes the store."),
    (&commit_markers::VIEW, "Transactions that have committed in the last minute or so."),
    (&locks::VIEW, "Locks in memory, with those who wait, and intents and locks in the store."),
    (
        &descriptors::VIEW,
        "Tables and sequences with their earlier definitions, and until when this store has all of each.",
    ),
    (&ranges::VIEW, "Ranges of which this store has a replica, and how far that has come."),
    (&replicas::VIEW, "The replicas of those ranges, wherever they are."),
    (&tables::VIEW, "These tables."),
];

/// Returns the descriptors of the tables.
pub fn views() -> impl Iterator<Item = &'static SystemView> {
    TABLES.iter().map(|(view, _)| *view)
}

/// Rows that are there at once.
struct All(Vec<Row>);

impl StoreRows for All {
    fn more(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        rows.append(&mut self.0);
        Ok(false)
    }
}

/// A time; none: NULL.
fn time(ts: Timestamp) -> Datum {
    match ts {
        Timestamp::ZERO => Datum::Null,
        Timestamp::MAX => Datum::Timestamp(i64::MAX),
        ts => Datum::Timestamp(ts.micros() as i64 - EPOCH_UNIX_MICROS),
    }
}

/// A timestamp as exactly as the hybrid clock has it: two commits of one microsecond differ in it.
fn hlc(ts: Timestamp) -> Datum {
    if ts.is_zero() { Datum::Null } else { Datum::text(ts.to_string()) }
}

/// Table, index and columns of a key; no columns: all of the table.
fn place(named: &Named) -> [Datum; 3] {
    let key = Some(&*named.key).filter(|key| !key.is_empty());
    [text(named.table.as_deref()), text(named.index.as_deref()), text(key)]
}

fn text(value: Option<&str>) -> Datum {
    value.map_or(Datum::Null, Datum::text)
}

fn number(value: u64) -> Datum {
    Datum::Int8(i64::try_from(value).unwrap_or(i64::MAX))
}
