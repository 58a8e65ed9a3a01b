//! The `cairn_internal` schema: debugging views over the raw contents of a node's store.
//!
//! They are available on a live node, and on a stopped store opened with `cairn debug open`. They
//! read the store directly, outside the transaction, so that they can show locked, deleted and
//! uncommitted rows. The result is not a snapshot: on a live node it may miss data that was garbage
//! collected during the query. Rows are read in batches, off the threads that serve other sessions.
//! Conditions on table, index and key restrict the scan.
//!
//! The views are not listed in `pg_class` or similar catalogs, because tools would take them for
//! user tables. `cairn_internal.tables` lists them.

use cairn_kv::Timestamp;
use cairn_sql_catalog::system::inspect::StoreRows;
use cairn_sql_catalog::system::{Row, SystemView};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Result};

use self::objects::KeyDescription;

/// Declares the view of a submodule. The submodule's `open` function produces its rows.
macro_rules! table {
    ($name:literal $oid:literal { $($column:literal $kind:ident),* $(,)? }) => {
        pub static VIEW: cairn_sql_catalog::system::SystemView = cairn_sql_catalog::system::SystemView {
            schema: cairn_sql_catalog::system::inspect::SCHEMA,
            name: $name,
            oid: $oid,
            columns: &[$(($column, cairn_sql_types::TypeKind::$kind)),*],
            rows: cairn_sql_catalog::system::Rows::Store(open),
        };
    };
}

mod commit_markers;
mod descriptors;
mod json;
mod live_nodes;
mod locks;
mod log_entries;
mod log_writes;
pub mod objects;
mod placement;
mod ranges;
mod replicas;
mod statements;
mod tables;
mod versions;

/// Target number of rows per batch. A batch may slightly exceed it.
const BATCH_ROWS: usize = 1024;

/// All views, with their descriptions.
static TABLES: &[(&SystemView, &str)] = &[
    (&versions::VIEW, "Current and retained past versions of rows and index entries."),
    (&log_writes::VIEW, "Rows and index entries written by the Raft log, with their transactions."),
    (&log_entries::VIEW, "Entries of the Raft log: commits and other changes to the store."),
    (&commit_markers::VIEW, "Transactions that committed in about the last minute."),
    (&locks::VIEW, "Held and awaited locks in memory, and intents and locks in the store."),
    (&descriptors::VIEW, "Current and past definitions of tables and sequences."),
    (&ranges::VIEW, "Ranges with a replica in this store, and the progress of that replica."),
    (&replicas::VIEW, "Replicas, on any node, of the shards in this store."),
    (
        &crate::pg_catalog::pg_subscription::STATUS,
        "Subscriptions of the cluster, with the error that stops each.",
    ),
    (
        &crate::pg_catalog::pg_replication_slots::LAGS,
        "Replication slots of the cluster, with their lag and the history that each retains.",
    ),
    (&live_nodes::VIEW, "Nodes that respond to this one, with their SQL addresses and localities."),
    (&placement::VIEW, "Shards of the tablespaces that have regions, and what each placement lacks."),
    (&statements::VIEW, "Statistics of this node's statements: where they ran, and their remote requests."),
    (&tables::VIEW, "The views in this schema."),
];

/// Returns the descriptors of the tables.
pub fn views() -> impl Iterator<Item = &'static SystemView> {
    TABLES.iter().map(|(view, _)| *view)
}

/// Rows that are already in memory.
struct InMemoryRows(Vec<Row>);

impl StoreRows for InMemoryRows {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        rows.append(&mut self.0);
        Ok(false)
    }
}

/// Converts a timestamp to a datum. Zero becomes NULL.
fn time(ts: Timestamp) -> Datum {
    match ts {
        Timestamp::ZERO => Datum::Null,
        Timestamp::MAX => Datum::Timestamp(i64::MAX),
        ts => Datum::Timestamp(ts.micros() as i64 - EPOCH_UNIX_MICROS),
    }
}

/// Formats a timestamp with full HLC precision, which distinguishes commits in the same
/// microsecond.
fn hlc(ts: Timestamp) -> Datum {
    if ts.is_zero() { Datum::Null } else { Datum::text(ts.to_string()) }
}

/// Returns the table, index and key columns of a row. The key is NULL if the whole table is meant.
fn key_columns(described: &KeyDescription) -> [Datum; 3] {
    let key = Some(&*described.key).filter(|key| !key.is_empty());
    [text(described.table.as_deref()), text(described.index.as_deref()), text(key)]
}

fn text(value: Option<&str>) -> Datum {
    value.map_or(Datum::Null, Datum::text)
}

fn number(value: u64) -> Datum {
    Datum::Int8(i64::try_from(value).unwrap_or(i64::MAX))
}
