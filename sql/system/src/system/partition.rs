//! Keys, bounds and conditions of partitions as text.

use std::sync::Arc;

use super::CatalogSource;
use super::cell::Datum;
use super::definition::{compared_part, defined_part};
use crate::catalog::{BoundValue, Edge, IndexColumn, PartitionBound, PartitionKey, TableDesc};
use crate::expr::Scalar;
use crate::expr::deparse::deparse;
use crate::func::quote_literal;
use crate::types::keyword::quote_identifier;
use crate::types::{Oid, TextContext, TypeKind, text_of};

/// A value as a bound has it.
fn shown_value(value: &BoundValue, context: &TextContext) -> String {
    let Some(shown) = text_of(&value.value, value.ty, context) else { return "NULL".to_owned() };
    match (value.ty.kind, &value.value) {
        (_, Datum::Bool(value)) => value.to_string(),
        (TypeKind::Int4, _) if !shown.starts_with('-') => shown.to_string(),
        (TypeKind::Numeric, _)
            if shown.starts_with(|c: char| c.is_ascii_digit()) && shown.contains(['.', 'e', 'E']) =>
        {
            shown.to_string()
        }
        _ => quote_literal(&shown),
    }
}

/// Where a range begins or ends: `(1, MINVALUE)`.
pub fn shown_edges(edges: &[Edge], context: &TextContext) -> String {
    let shown = edges.iter().map(|edge| match edge {
        Edge::Least => "MINVALUE".to_owned(),
        Edge::Greatest => "MAXVALUE".to_owned(),
        Edge::Value(value) => shown_value(value, context),
    });
    format!("({})", shown.collect::<Vec<_>>().join(", "))
}

/// `FOR VALUES IN (1, 2)`
pub fn shown_bound(bound: &PartitionBound, context: &TextContext) -> String {
    match bound {
        PartitionBound::Default => "DEFAULT".to_owned(),
        PartitionBound::List(values) => {
            let values: Vec<String> = values.iter().map(|value| shown_value(value, context)).collect();
            format!("FOR VALUES IN ({})", values.join(", "))
        }
        PartitionBound::Range { from, to } => {
            format!("FOR VALUES FROM {} TO {}", shown_edges(from, context), shown_edges(to, context))
        }
        PartitionBound::Hash { modulus, remainder } => {
            format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
        }
    }
}

/// `RANGE (a, b)`
pub fn shown_key(source: &dyn CatalogSource, table: &TableDesc) -> Option<String> {
    let key = table.partitioned.as_ref()?;
    let part = |part: &IndexColumn| {
        let mut text = defined_part(source, table, part, false);
        if let Some(collation) = &part.collation {
            text += &format!(" COLLATE {}", quote_identifier(collation));
        }
        if let Some(class) = &part.class {
            text += &format!(" {class}");
        }
        text
    };
    let parts: Vec<String> = key.columns.iter().map(part).collect();
    Some(format!("{} ({})", key.strategy.word(), parts.join(", ")))
}

fn joined(parts: &[String], word: &str) -> String {
    match parts {
        [one] => one.clone(),
        parts => format!("({})", parts.join(word)),
    }
}

fn constant(value: &BoundValue) -> String {
    deparse(&Scalar::Const { value: value.value.clone(), ty: value.ty }, &|_| String::new())
}

/// What a range asks at one of its ends of columns that are not equal at both.
fn beyond(columns: &[String], edges: &[Edge], is_lower: bool) -> Option<String> {
    let mut arms = Vec::new();
    for (n, edge) in edges.iter().enumerate() {
        let Edge::Value(value) = edge else { break };
        let next = edges.get(n + 1);
        let operator = match (is_lower, next) {
            (true, Some(Edge::Value(_) | Edge::Greatest)) => ">",
            (true, _) => ">=",
            (false, Some(Edge::Greatest)) => "<=",
            (false, _) => "<",
        };
        let equal = columns.iter().zip(edges).take(n).filter_map(|(column, edge)| match edge {
            Edge::Value(value) => Some(format!("({column} = {})", constant(value))),
            _ => None,
        });
        let last = format!("({} {operator} {})", columns[n], constant(value));
        arms.push(joined(&equal.chain([last]).collect::<Vec<_>>(), " AND "));
    }
    (!arms.is_empty()).then(|| joined(&arms, " OR "))
}

/// The conditions that a bound stands for, but for those on NULL.
fn conditions(bound: &PartitionBound, columns: &[String], parent: Oid) -> Vec<String> {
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
            let is_equal = |(from, to): &(&Edge, &Edge)| match (from, to) {
                (Edge::Value(from), Edge::Value(to)) => constant(from) == constant(to),
                _ => false,
            };
            let equal = from.iter().zip(to).take_while(is_equal).count();
            let mut all: Vec<String> = columns
                .iter()
                .zip(from)
                .take(equal)
                .filter_map(|(column, edge)| match edge {
                    Edge::Value(value) => Some(format!("({column} = {})", constant(value))),
                    _ => None,
                })
                .collect();
            all.extend(beyond(&columns[equal..], &from[equal..], true));
            all.extend(beyond(&columns[equal..], &to[equal..], false));
            all
        }
        PartitionBound::Hash { modulus, remainder } => {
            let columns = columns.join(", ");
            vec![format!("satisfies_hash_partition('{parent}'::oid, {modulus}, {remainder}, {columns})")]
        }
    }
}

/// The same with what is asked of NULL.
fn with_nulls(bound: &PartitionBound, columns: &[String], parent: Oid) -> Vec<String> {
    let own = conditions(bound, columns, parent);
    let has_null = matches!(bound, PartitionBound::List(values) if values.iter().any(|v| v.value.is_null()));
    match bound {
        PartitionBound::Hash { .. } | PartitionBound::Default => own,
        _ if has_null => {
            let parts: Vec<String> = [format!("({} IS NULL)", columns[0])].into_iter().chain(own).collect();
            vec![joined(&parts, " OR ")]
        }
        _ => columns.iter().map(|column| format!("({column} IS NOT NULL)")).chain(own).collect(),
    }
}

fn own_conditions(
    source: &dyn CatalogSource,
    partition: &TableDesc,
    parent: &TableDesc,
    key: &PartitionKey,
) -> Vec<String> {
    let columns: Vec<String> = key.columns.iter().map(|part| compared_part(source, parent, part)).collect();
    let Some(bound) = &partition.bound else { return Vec::new() };
    if !matches!(bound, PartitionBound::Default) {
        return with_nulls(bound, &columns, parent.id);
    }
    let relations = source.relations();
    let others = relations.iter().filter(|other| other.partition_of() == Some(parent.id));
    let others = others.filter_map(|other| other.bound.as_ref());
    let all: Vec<String> = others
        .filter(|other| !matches!(other, PartitionBound::Default))
        .map(|other| joined(&with_nulls(other, &columns, parent.id), " AND "))
        .collect();
    if all.is_empty() { Vec::new() } else { vec![format!("(NOT {})", joined(&all, " OR "))] }
}

/// What the rows of a partition fulfil; `None`: it is none, or may have any.
pub fn constraint(source: &dyn CatalogSource, table: Oid) -> Option<String> {
    let (mut all, mut next) = (Vec::new(), source.relation(table));
    while let Some(partition) = next.take() {
        let Some(parent) = partition.partition_of().and_then(|parent| source.relation(parent)) else { break };
        if let Some(key) = &parent.partitioned {
            all.splice(0..0, own_conditions(source, &partition, &parent, key));
        }
        next = Some(parent);
    }
    (!all.is_empty()).then(|| joined(&all, " AND "))
}

/// A table or an index in a tree of partitions.
#[derive(Clone, Copy, Debug)]
pub struct Node {
    /// OID.
    pub id: Oid,
    /// What it is a partition of.
    pub parent: Option<Oid>,
    /// Whether it has no partitions of its own, nor could.
    pub is_leaf: bool,
}

/// All partitioned tables and partitions, and their indexes.
pub fn nodes(source: &dyn CatalogSource) -> Vec<Node> {
    let is_part = |table: &&Arc<TableDesc>| table.is_partitioned() || table.is_partition();
    let mut nodes = Vec::new();
    for table in source.relations().iter().filter(is_part) {
        let is_leaf = !table.is_partitioned();
        nodes.push(Node { id: table.id, parent: table.partition_of(), is_leaf });
        let indexes = table.indexes.iter().filter(|index| table.is_partitioned() || index.parent.is_some());
        nodes.extend(indexes.map(|index| Node { id: index.id, parent: index.parent, is_leaf }));
    }
    nodes
}

/// A table or an index with all above it, the nearest first.
pub fn ancestors(nodes: &[Node], id: Oid) -> Vec<Node> {
    let find = |id: Oid| nodes.iter().find(|node| node.id == id).copied();
    std::iter::successors(find(id), |node| find(node.parent?)).collect()
}

/// The same with all below it, and how deep they are there.
pub fn tree(nodes: &[Node], id: Oid) -> Vec<(Node, i32)> {
    let mut found: Vec<(Node, i32)> =
        nodes.iter().filter(|node| node.id == id).map(|node| (*node, 0)).collect();
    let mut at = 0;
    while let Some((parent, level)) = found.get(at).copied() {
        at += 1;
        found.extend(
            nodes.iter().filter(|node| node.parent == Some(parent.id)).map(|node| (*node, level + 1)),
        );
    }
    found
}
