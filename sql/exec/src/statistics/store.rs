//! Rows of the system tables for activity counters and automatic statistics.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::activity::{Activity, TableKey};
use cairn_sql_catalog::codec::StoredStats;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::store::{scan_all, system_key};
use cairn_sql_catalog::{TableDesc, TableStats};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::Txn;
use prost::Message;

use crate::proto::StoredAutoStats;

/// The result of an automatic ANALYZE.
pub(super) struct AutoStats {
    /// See [`layout`].
    layout: Vec<u32>,
    pub stats: Arc<TableStats>,
}

impl AutoStats {
    pub fn new(table: &TableDesc, stats: TableStats) -> AutoStats {
        AutoStats { layout: layout(table).collect(), stats: Arc::new(stats) }
    }

    /// Returns whether `table` still has the storage and columns that were analyzed.
    pub fn describes(&self, table: &TableDesc) -> bool {
        layout(table).eq(self.layout.iter().copied())
    }
}

/// Yields the OID of the primary index, then each column's number and type.
fn layout(table: &TableDesc) -> impl Iterator<Item = u32> {
    let columns = table.columns.iter().flat_map(|column| [column.attnum as u32, column.ty.kind.oid()]);
    std::iter::once(TableKey::of(table).storage).chain(columns)
}

pub(super) async fn read_all_activity(txn: &mut Txn) -> Result<BTreeMap<Oid, Activity>> {
    let rows = scan_all(txn, ids::TABLE_ACTIVITY).await?;
    rows.into_iter().map(|(table, value)| Ok((table as Oid, decode(&value)?))).collect()
}

/// Locks and reads a table's counters. The lock also protects its automatic statistics.
pub(super) async fn lock_activity(txn: &mut Txn, table: Oid) -> Result<Activity> {
    decode(&txn.get_for_update(&system_key(ids::TABLE_ACTIVITY, table.into())).await?.unwrap_or_default())
}

pub(super) async fn write_activity(txn: &mut Txn, table: Oid, activity: &Activity) -> Result<()> {
    Ok(txn.put(system_key(ids::TABLE_ACTIVITY, table.into()), activity.encode_to_vec().into()).await?)
}

pub(super) async fn read_stats(txn: &mut Txn, table: Oid) -> Result<Option<AutoStats>> {
    let Some(value) = txn.get(&system_key(ids::TABLE_STATISTICS, table.into())).await? else {
        return Ok(None);
    };
    let StoredAutoStats { layout, stats } = decode(&value)?;
    Ok(Some(AutoStats { layout, stats: Arc::new(stats.into()) }))
}

pub(super) async fn write_stats(txn: &mut Txn, table: Oid, new: &AutoStats) -> Result<()> {
    let stored = StoredAutoStats { layout: new.layout.clone(), stats: StoredStats::from(&*new.stats) };
    let key = system_key(ids::TABLE_STATISTICS, table.into());
    txn.get_for_update(&key).await?;
    Ok(txn.put(key, stored.encode_to_vec().into()).await?)
}

/// Deletes both rows of a dropped table.
pub(super) async fn remove(txn: &mut Txn, table: Oid) -> Result<()> {
    for system_table in [ids::TABLE_ACTIVITY, ids::TABLE_STATISTICS] {
        let key = system_key(system_table, table.into());
        if txn.get_for_update(&key).await?.is_some() {
            txn.delete(key).await?;
        }
    }
    Ok(())
}

fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T> {
    T::decode(bytes).map_err(|error| {
        SqlError::new(SqlState::DATA_CORRUPTED, format!("stored table statistics are malformed: {error}"))
    })
}
