//! Deparses partition keys, bounds and constraints, and walks partition trees for
//! `pg_partition_tree` and `pg_partition_ancestors`.

use std::sync::Arc;

use cairn_sql_catalog::{BoundValue, IndexColumn, PartitionBound, PartitionKey, RangeBoundDatum, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::deparse::deparse;
use cairn_sql_expr::func::quote_literal;
use cairn_sql_types::{Oid, TextContext, TypeKind, text_of};

use super::{key_definition, key_operand};
use crate::CatalogSource;
use crate::cell::Datum;

/// Formats a value as it appears in FOR VALUES.
fn format_bound_value(value: &BoundValue, context: &TextContext) -> String {
    let Some(text) = text_of(&value.value, value.ty, context) else { return "NULL".to_owned() };
    match (value.ty.kind, &value.value) {
        (_, Datum::Bool(value)) => value.to_string(),
        (TypeKind::Int4, _) if !text.starts_with('-') => text.to_string(),
        (TypeKind::Numeric, _)
            if text.starts_with(|c: char| c.is_ascii_digit()) && text.contains(['.', 'e', 'E']) =>
        {
            text.to_string()
        }
        _ => quote_literal(&text),
    }
}

/// Formats the lower or upper bound of a range: `(1, MINVALUE)`.
pub fn format_range_bound(datums: &[RangeBoundDatum], context: &TextContext) -> String {
    let text = datums.iter().map(|datum| match datum {
        RangeBoundDatum::MinValue => "MINVALUE".to_owned(),
        RangeBoundDatum::MaxValue => "MAXVALUE".to_owned(),
        RangeBoundDatum::Value(value) => format_bound_value(value, context),
    });
    format!("({})", text.collect::<Vec<_>>().join(", "))
}

/// Formats a partition bound: `FOR VALUES IN (1, 2)`.
pub fn format_bound(bound: &PartitionBound, context: &TextContext) -> String {
    match bound {
        PartitionBound::Default => "DEFAULT".to_owned(),
        PartitionBound::List(values) => {
            let values: Vec<String> = values.iter().map(|value| format_bound_value(value, context)).collect();
            format!("FOR VALUES IN ({})", values.join(", "))
        }
        PartitionBound::Range { from, to } => {
            format!(
                "FOR VALUES FROM {} TO {}",
                format_range_bound(from, context),
                format_range_bound(to, context)
            )
        }
        PartitionBound::Hash { modulus, remainder } => {
            format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
        }
    }
}

/// Formats a table's partition key: `RANGE (a, b)`. Returns `None` if the table is not partitioned.
pub fn format_key(source: &dyn CatalogSource, table: &TableDesc) -> Option<String> {
    let key = table.partition_key.as_ref()?;
    let part = |part: &IndexColumn| {
        let mut text = key_definition(source, table, part, false);
        text += &super::collate_clause(source, part);
        if let Some(class) = &part.opclass {
            text += &format!(" {class}");
        }
        text
    };
    let parts: Vec<String> = key.columns.iter().map(part).collect();
    Some(format!("{} ({})", key.strategy.keyword(), parts.join(", ")))
}

fn join_conditions(parts: &[String], separator: &str) -> String {
    match parts {
        [one] => one.clone(),
        parts => format!("({})", parts.join(separator)),
    }
}

fn constant(value: &BoundValue) -> String {
    deparse(&Scalar::Const { value: value.value.clone(), ty: value.ty }, &|_| String::new())
}

/// Returns the condition for the lower or upper bound of a range. `columns` starts after the
/// leading key columns that are equal in both bounds.
fn range_bound_condition(columns: &[String], datums: &[RangeBoundDatum], is_lower: bool) -> Option<String> {
    let mut arms = Vec::new();
    for (n, datum) in datums.iter().enumerate() {
        let RangeBoundDatum::Value(value) = datum else { break };
        let next = datums.get(n + 1);
        let operator = match (is_lower, next) {
            (true, Some(RangeBoundDatum::Value(_) | RangeBoundDatum::MaxValue)) => ">",
            (true, _) => ">=",
            (false, Some(RangeBoundDatum::MaxValue)) => "<=",
            (false, _) => "<",
        };
        let equal = columns.iter().zip(datums).take(n).filter_map(|(column, datum)| match datum {
            RangeBoundDatum::Value(value) => Some(format!("({column} = {})", constant(value))),
            _ => None,
        });
        let last = format!("({} {operator} {})", columns[n], constant(value));
        arms.push(join_conditions(&equal.chain([last]).collect::<Vec<_>>(), " AND "));
    }
    (!arms.is_empty()).then(|| join_conditions(&arms, " OR "))
}

/// Returns the conditions that a bound implies, without the NULL tests.
fn value_conditions(bound: &PartitionBound, columns: &[String], parent: Oid) -> Vec<String> {
    match bound {
        PartitionBound::Default => Vec::new(),
        PartitionBound::List(values) => {
            let values: Vec<String> = values.iter().filter(|v| !v.value.is_null()).map(constant).collect();
            match values.as_slice() {
                [] => Vec::new(),
                [one] => vec![format!("({} = {one})", columns[0])],
                all => vec![format!("({} = ANY (ARRAY[{}]))", columns[0], all.join(", "))],
            }
        }
        PartitionBound::Range { from, to } => {
            let is_equal = |(from, to): &(&RangeBoundDatum, &RangeBoundDatum)| match (from, to) {
                (RangeBoundDatum::Value(from), RangeBoundDatum::Value(to)) => constant(from) == constant(to),
                _ => false,
            };
            let equal = from.iter().zip(to).take_while(is_equal).count();
            let mut all: Vec<String> = columns
                .iter()
                .zip(from)
                .take(equal)
                .filter_map(|(column, datum)| match datum {
                    RangeBoundDatum::Value(value) => Some(format!("({column} = {})", constant(value))),
                    _ => None,
                })
                .collect();
            all.extend(range_bound_condition(&columns[equal..], &from[equal..], true));
            all.extend(range_bound_condition(&columns[equal..], &to[equal..], false));
            all
        }
        PartitionBound::Hash { modulus, remainder } => {
            let columns = columns.join(", ");
            vec![format!("satisfies_hash_partition('{parent}'::oid, {modulus}, {remainder}, {columns})")]
        }
    }
}

/// Returns the conditions that a bound implies, including the NULL tests.
fn bound_conditions(bound: &PartitionBound, columns: &[String], parent: Oid) -> Vec<String> {
    let value_tests = value_conditions(bound, columns, parent);
    let has_null = matches!(bound, PartitionBound::List(values) if values.iter().any(|v| v.value.is_null()));
    match bound {
        PartitionBound::Hash { .. } | PartitionBound::Default => value_tests,
        _ if has_null => {
            let parts: Vec<String> =
                [format!("({} IS NULL)", columns[0])].into_iter().chain(value_tests).collect();
            vec![join_conditions(&parts, " OR ")]
        }
        _ => columns.iter().map(|column| format!("({column} IS NOT NULL)")).chain(value_tests).collect(),
    }
}

fn partition_conditions(
    source: &dyn CatalogSource,
    partition: &TableDesc,
    parent: &TableDesc,
    key: &PartitionKey,
) -> Vec<String> {
    let columns: Vec<String> = key.columns.iter().map(|part| key_operand(source, parent, part)).collect();
    let Some(bound) = &partition.bound else { return Vec::new() };
    if !matches!(bound, PartitionBound::Default) {
        return bound_conditions(bound, &columns, parent.id);
    }
    let catalog = source.objects();
    let others = catalog.children(parent.id).filter_map(|other| other.bound.as_ref());
    let all: Vec<String> = others
        .filter(|other| !matches!(other, PartitionBound::Default))
        .map(|other| join_conditions(&bound_conditions(other, &columns, parent.id), " AND "))
        .collect();
    if all.is_empty() { Vec::new() } else { vec![format!("(NOT {})", join_conditions(&all, " OR "))] }
}

/// Deparses the partition constraint of a table, including those of its ancestors. Returns `None`
/// if the table is not a partition or accepts all rows.
pub fn constraint(source: &dyn CatalogSource, table: Oid) -> Option<String> {
    let (mut all, mut next) = (Vec::new(), source.relation(table));
    while let Some(partition) = next.take() {
        let Some(parent) = partition.partition_of().and_then(|parent| source.relation(parent)) else { break };
        if let Some(key) = &parent.partition_key {
            all.splice(0..0, partition_conditions(source, &partition, &parent, key));
        }
        next = Some(parent);
    }
    (!all.is_empty()).then(|| join_conditions(&all, " AND "))
}

/// A table or index in a partition tree.
#[derive(Clone, Copy, Debug)]
pub struct PartitionTreeEntry {
    pub id: Oid,
    pub parent: Option<Oid>,
    /// False for a partitioned table or index, even if it has no partitions.
    pub is_leaf: bool,
}

/// Returns all partitioned tables and partitions, and their indexes.
pub fn nodes(source: &dyn CatalogSource) -> Vec<PartitionTreeEntry> {
    let is_part = |table: &&Arc<TableDesc>| table.is_partitioned() || table.is_partition();
    let mut nodes = Vec::new();
    for table in source.relations().iter().filter(is_part) {
        let is_leaf = !table.is_partitioned();
        nodes.push(PartitionTreeEntry { id: table.id, parent: table.partition_of(), is_leaf });
        let indexes = table.indexes.iter().filter(|index| table.is_partitioned() || index.parent.is_some());
        nodes.extend(indexes.map(|index| PartitionTreeEntry { id: index.id, parent: index.parent, is_leaf }));
    }
    nodes
}

/// Returns a node followed by its ancestors, nearest first.
pub fn ancestors(nodes: &[PartitionTreeEntry], id: Oid) -> Vec<PartitionTreeEntry> {
    let find = |id: Oid| nodes.iter().find(|node| node.id == id).copied();
    std::iter::successors(find(id), |node| find(node.parent?)).collect()
}

/// Returns a node and its descendants in breadth-first order, each with its depth.
pub fn tree(nodes: &[PartitionTreeEntry], id: Oid) -> Vec<(PartitionTreeEntry, i32)> {
    let mut found: Vec<(PartitionTreeEntry, i32)> =
        nodes.iter().filter(|node| node.id == id).map(|node| (*node, 0)).collect();
    let mut next = 0;
    while let Some((parent, level)) = found.get(next).copied() {
        next += 1;
        found.extend(
            nodes.iter().filter(|node| node.parent == Some(parent.id)).map(|node| (*node, level + 1)),
        );
    }
    found
}
