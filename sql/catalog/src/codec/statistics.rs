//! Encoding of statistics objects, and of the statistics that ANALYZE collects for them.

use cairn_sql_types::{Result, SqlError};

use super::corrupt;
use crate::StatisticsDesc;
use crate::descriptor::statistics::MAX_STATISTICS_COLUMNS;
use crate::proto::{StoredColumnGroupStats, StoredCombination, StoredStatisticsObject};
use crate::statistics::ColumnGroupStats;

impl From<&StatisticsDesc> for StoredStatisticsObject {
    fn from(object: &StatisticsDesc) -> StoredStatisticsObject {
        let StatisticsDesc { id, schema, name, columns, kinds, target } = object.clone();
        let (columns, kinds) =
            (columns.into_iter().map(i32::from).collect(), kinds.into_iter().map(u32::from).collect());
        StoredStatisticsObject { id, schema, name, columns, kinds, target }
    }
}

impl TryFrom<StoredStatisticsObject> for StatisticsDesc {
    type Error = SqlError;

    fn try_from(stored: StoredStatisticsObject) -> Result<StatisticsDesc> {
        let StoredStatisticsObject { id, schema, name, columns, kinds, target } = stored;
        if columns.len() > MAX_STATISTICS_COLUMNS {
            return Err(corrupt("statistics object with too many columns"));
        }
        let kinds = kinds.into_iter().map(|kind| kind as u8).collect();
        Ok(StatisticsDesc { id, schema, name, columns: attnums(columns), kinds, target })
    }
}

impl From<&ColumnGroupStats> for StoredColumnGroupStats {
    fn from(stats: &ColumnGroupStats) -> StoredColumnGroupStats {
        let common =
            stats.common.iter().cloned().map(|(values, fraction)| StoredCombination { values, fraction });
        StoredColumnGroupStats {
            columns: stats.columns.iter().copied().map(i32::from).collect(),
            distinct: stats.distinct.clone(),
            common: common.collect(),
        }
    }
}

impl From<StoredColumnGroupStats> for ColumnGroupStats {
    fn from(stored: StoredColumnGroupStats) -> ColumnGroupStats {
        let common = stored.common.into_iter().map(|item| (item.values, item.fraction)).collect();
        ColumnGroupStats::new(attnums(stored.columns), stored.distinct, common)
    }
}

fn attnums(stored: Vec<i32>) -> Vec<i16> {
    stored.into_iter().map(|attnum| attnum as i16).collect()
}
