//! Estimates for correlated columns, from the statistics that CREATE STATISTICS asks for.

use cairn_sql_catalog::statistics::ColumnGroupStats;
use cairn_sql_catalog::{TableDesc, TableStats};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Comparison;
use cairn_sql_types::Datum;

use super::{Estimator, compare_approx, table_rows};

/// A predicate `column = value`.
struct Equality {
    attnum: i16,
    /// `None` if the value is unknown.
    value: Option<Datum>,
    selectivity: f64,
}

impl Estimator<'_> {
    /// Returns the factor by which the equalities among `predicates` hold together more often than
    /// they would for independent columns.
    pub fn correlation<'s>(&self, predicates: impl IntoIterator<Item = &'s Scalar>) -> f64 {
        let table = self.row.map(|row| row.table).filter(|table| !table.statistics_objects.is_empty());
        let Some((table, stats)) = table.and_then(|table| Some((table, table.statistics()?))) else {
            return 1.0;
        };
        let mut equalities: Vec<Equality> =
            predicates.into_iter().filter_map(|p| self.as_equality(p)).collect();
        let mut factor = 1.0;
        // Use the group that covers the most columns first, and each column only once.
        while let Some(group) =
            current_groups(table, &stats).max_by_key(|group| covered(group, &equalities).len())
        {
            let covered = covered(group, &equalities);
            let independent: f64 = covered.iter().map(|(_, equality)| equality.selectivity).product();
            if covered.len() < 2 || independent == 0.0 {
                break;
            }
            factor *= joint_selectivity(table, group, &covered, independent) / independent;
            equalities.retain(|equality| !group.columns.contains(&equality.attnum));
        }
        factor
    }

    fn as_equality(&self, predicate: &Scalar) -> Option<Equality> {
        let (column, value) = match predicate {
            Scalar::Call { function, args, .. } if function.comparison() == Some(Comparison::Eq) => {
                let [left, right] = args.as_slice() else { return None };
                match (self.column_estimator(left), self.column_estimator(right)) {
                    (Some(column), None) => (column, self.value(right)),
                    (None, Some(column)) => (column, self.value(left)),
                    _ => return None,
                }
            }
            Scalar::Not(inner) => (self.column_estimator(inner)?, Some(Datum::Bool(false))),
            _ => (self.column_estimator(predicate)?, Some(Datum::Bool(true))),
        };
        let attnum = column.table.columns[column.column].attnum;
        Some(Equality { attnum, value, selectivity: self.selectivity(predicate) })
    }
}

/// Returns the statistics of the objects that have not been dropped since ANALYZE.
fn current_groups<'a>(
    table: &'a TableDesc,
    stats: &'a TableStats,
) -> impl Iterator<Item = &'a ColumnGroupStats> {
    stats
        .groups
        .iter()
        .filter(|group| table.statistics_objects.iter().any(|object| object.columns == group.columns))
}

/// Returns the equalities on a group's columns, each with its column's position in the group.
fn covered<'e>(group: &ColumnGroupStats, equalities: &'e [Equality]) -> Vec<(usize, &'e Equality)> {
    let on_column = |(i, attnum): (usize, &i16)| Some((i, equalities.iter().find(|e| e.attnum == *attnum)?));
    group.columns.iter().enumerate().filter_map(on_column).collect()
}

/// Returns the selectivity of the covered equalities. `independent` is the product of their own.
fn joint_selectivity(
    table: &TableDesc,
    group: &ColumnGroupStats,
    covered: &[(usize, &Equality)],
    independent: f64,
) -> f64 {
    let max = covered.iter().map(|(_, equality)| equality.selectivity).fold(1.0, f64::min);
    // The fewer of the possible combinations exist, the more rows each of them has.
    let distinct = |subset: usize| group.distinct.get(subset).copied().unwrap_or(1.0);
    let possible: f64 = covered.iter().map(|(i, _)| distinct(1 << i)).product();
    let average =
        (independent * possible / distinct(covered.iter().map(|(i, _)| 1_usize << i).sum())).min(max);
    if covered.iter().any(|(_, equality)| equality.value.is_none()) {
        return average;
    }
    let (mut matching, mut others) = (0.0_f64, 1.0_f64);
    for (values, fraction) in group.values(table) {
        let holds = |(i, equality): &(usize, &Equality)| {
            equality.value.as_ref().is_some_and(|value| compare_approx(&values[*i], value).is_eq())
        };
        matching += if covered.iter().all(holds) { *fraction } else { 0.0 };
        others -= fraction;
    }
    if matching > 0.0 && covered.len() == group.columns.len() {
        return matching;
    }
    (matching + average * others).max(table_rows(table).recip()).min(max)
}
