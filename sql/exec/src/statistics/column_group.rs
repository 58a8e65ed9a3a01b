//! Computes the multi-column statistics that a table's statistics objects ask for.

use std::cmp::Reverse;

use cairn_sql_catalog::statistics::ColumnGroupStats;
use cairn_sql_catalog::{ColumnDesc, StatisticsDesc, TableDesc};
use cairn_sql_types::batch::Column;
use cairn_sql_types::{Datum, TextContext, interrupt, text_of};

use super::sample::estimate_distinct;

/// Limit on the common combinations of a table, which are stored in one row with its other
/// statistics.
const MAX_COMMON_BYTES: usize = 512 << 10;

/// Returns the statistics for all enabled objects. `sample` holds rows without hidden columns, of a
/// table with `rows` rows. Returns none if the computation is interrupted.
pub(super) fn compute_all(
    table: &TableDesc,
    sample: &[Vec<Datum>],
    rows: f64,
    target: usize,
) -> Vec<ColumnGroupStats> {
    let enabled =
        table.statistics_objects.iter().filter(|object| object.target != Some(0) && !sample.is_empty());
    let compute = |object: &StatisticsDesc| {
        compute(table, object, sample, rows, object.target.map_or(target, |own| own as usize))
    };
    interrupt::catch(|| Ok(enabled.filter_map(compute).collect())).unwrap_or_default()
}

/// Returns `None` if a column's type has been changed to one without an order.
fn compute(
    table: &TableDesc,
    object: &StatisticsDesc,
    sample: &[Vec<Datum>],
    rows: f64,
    target: usize,
) -> Option<ColumnGroupStats> {
    let find = |attnum: &i16| {
        let mut visible = table.columns.iter().filter(|column| !column.hidden).enumerate();
        visible.find(|(_, column)| column.attnum == *attnum && column.ty.kind.is_ordered())
    };
    let described: Vec<(usize, &ColumnDesc)> = object.columns.iter().map(find).collect::<Option<_>>()?;
    let columns: Vec<Column> = described
        .iter()
        .map(|(position, column)| {
            Column::from_datums(column.ty.kind, sample.iter().map(|row| &row[*position]))
        })
        .collect();
    let (sampled, all_columns) = (sample.len() as f64, (1 << columns.len()) - 1);
    let (mut distinct, mut common) = (Vec::new(), Vec::new());
    // The planner derives functional dependencies from the distinct counts.
    if object.kinds != b"m" {
        distinct.extend((0..=all_columns).map(|subset| {
            let counts = count_combinations(&columns, subset, sample.len());
            let singletons = counts.iter().filter(|(_, count)| *count == 1).count();
            estimate_distinct(sampled, counts.len() as f64, singletons as f64, rows)
        }));
    }
    if object.kinds.contains(&b'm') {
        let mut counts = count_combinations(&columns, all_columns, sample.len());
        counts.sort_unstable_by_key(|(row, count)| (Reverse(*count), *row));
        let (context, mut bytes) = (TextContext::default(), 0);
        for (row, count) in counts.into_iter().take(target).filter(|(_, count)| *count > 1) {
            let text = |(position, column): &(usize, &ColumnDesc)| {
                text_of(&sample[row][*position], column.ty, &context).map(|text| text.to_string())
            };
            let Some(texts) = described.iter().map(text).collect::<Option<Vec<String>>>() else { continue };
            bytes += texts.iter().map(|text| text.len() + size_of::<f64>()).sum::<usize>();
            if bytes > MAX_COMMON_BYTES / table.statistics_objects.len() {
                break;
            }
            common.push((texts, count as f64 / sampled));
        }
    }
    Some(ColumnGroupStats::new(object.columns.clone(), distinct, common))
}

/// Returns the first row and the count of each combination of the columns whose bits are set in
/// `subset`. Rows with equal hashes count as equal, which is accurate enough for estimates.
fn count_combinations(columns: &[Column], subset: usize, rows: usize) -> Vec<(usize, usize)> {
    interrupt::checkpoint();
    let chosen: Vec<&Column> =
        (0..columns.len()).filter(|i| subset & (1 << i) != 0).map(|i| &columns[i]).collect();
    let mut hashes = vec![0; rows];
    chosen.iter().for_each(|column| column.hash_rows(&mut hashes));
    let mut hashed: Vec<(u64, usize)> = hashes.into_iter().zip(0..).collect();
    hashed.sort_unstable();
    hashed.chunk_by(|a, b| a.0 == b.0).map(|run| (run[0].1, run.len())).collect()
}
