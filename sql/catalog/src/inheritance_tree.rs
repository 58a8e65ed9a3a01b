//! Inheritance trees: a table with all its descendants, or a partitioned table with its partitions.
//! A statement treats a tree as one table.
//!
//! A partition key is handled like an index whose entries are partitions. Values use the index key
//! encoding, so a bound is a span of encoded keys and a row is routed by binary search. Partition
//! pruning reuses the conditions that select index spans (`sql/planner/src/plan/access.rs`). All
//! column positions refer to the root, which is the table that the statement names.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::encoding::prefix_end;
use cairn_sql_expr::readable::readable;
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_types::partition_hash::partition_hash;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TypeKind, text_for_message};

use crate::key_text::format_key_column;
use crate::rowenc::key::{put_datum, take_datum, try_put_datum};
use crate::rowenc::row::KeyColumn;
use crate::{
    BoundValue, IndexColumn, IndexDesc, PartitionBound, PartitionStrategy, RangeBoundDatum, TableDesc,
};

/// A table together with its inheritance children or partitions.
#[derive(Debug)]
pub struct InheritanceTree {
    /// The root: the table that the statement names.
    pub table: Arc<TableDesc>,
    /// The tables that store rows. The root comes first, unless it is partitioned.
    pub members: Vec<TreeMember>,
    /// The partition hierarchy, if the root is partitioned.
    pub partitions: Option<Partitions>,
}

/// A table of a [`InheritanceTree`] that stores rows.
#[derive(Debug)]
pub struct TreeMember {
    pub table: Arc<TableDesc>,
    /// For each column of the root, its position in this table. `None` for a hidden column that
    /// this table lacks.
    pub columns: Vec<Option<usize>>,
    /// For a partition: the position of its matching index for each index of the root.
    pub indexes: Vec<Option<usize>>,
}

/// The direct partitions of one partitioned table.
#[derive(Debug)]
pub struct Partitions {
    /// The partitioned table, which may itself be a partition.
    pub table: Arc<TableDesc>,
    strategy: PartitionStrategy,
    /// The partition key, described as an index on the root.
    pub key: IndexDesc,
    /// Programs that compute the key's values from a row of the root.
    values: Vec<Program>,
    encoded: Vec<KeyColumn>,
    /// Sorted spans of encoded keys, each with the index of its partition.
    spans: Vec<(Vec<u8>, Vec<u8>, usize)>,
    /// Hash partitions by modulus and remainder. Each modulus divides the next, so there are few
    /// moduli.
    remainders: BTreeMap<u32, BTreeMap<u32, usize>>,
    /// The default partition.
    default: Option<usize>,
    /// The partitions, ordered by bound.
    pub parts: Vec<PartitionNode>,
}

/// A node of the partition hierarchy.
#[derive(Debug)]
pub enum PartitionNode {
    /// A leaf partition, by its index among the members.
    Member(usize),
    /// A partition that is itself partitioned.
    Partitions(Box<Partitions>),
}

impl TreeMember {
    /// Maps the columns of the root `root` to those of `table` by name.
    pub fn new(root: &TableDesc, table: Arc<TableDesc>, indexes: Vec<Option<usize>>) -> TreeMember {
        let columns = (0..root.columns.len()).map(|at| table.matching_position(root, at)).collect();
        TreeMember { table, columns, indexes }
    }

    /// Returns true if the member has the same column layout as the root.
    pub fn has_root_layout(&self) -> bool {
        self.table.columns.len() == self.columns.len()
            && self.columns.iter().enumerate().all(|(at, own)| *own == Some(at))
    }

    /// Returns the root's position of this table's column `own`.
    pub fn root_position(&self, own: usize) -> Option<usize> {
        self.columns.iter().position(|index| *index == Some(own))
    }

    /// Converts a row from the root's layout to this table's.
    pub fn to_member_row(&self, row: Vec<Datum>) -> Vec<Datum> {
        if self.has_root_layout() {
            return row;
        }
        let mut own = vec![Datum::Null; self.table.columns.len()];
        for (index, value) in self.columns.iter().zip(row) {
            if let Some(index) = index {
                own[*index] = value;
            }
        }
        own
    }

    /// Returns this table's row `own` with the columns that the root has replaced by those of
    /// `root_row`, a row in the root's layout.
    pub fn merge_root_row(&self, own: &[Datum], root_row: Vec<Datum>) -> Vec<Datum> {
        let mut changed = own.to_vec();
        for (index, value) in self.columns.iter().zip(root_row) {
            if let Some(index) = index {
                changed[*index] = value;
            }
        }
        changed
    }

    /// Converts a row from this table's layout to the root's.
    pub fn to_root_row(&self, row: &[Datum]) -> Vec<Datum> {
        let value = |index: &Option<usize>| index.map_or(Datum::Null, |index| row[index].clone());
        self.columns.iter().map(value).collect()
    }
}

impl InheritanceTree {
    /// Returns the index of a table among the members.
    pub fn member_index(&self, table: Oid) -> Option<usize> {
        self.members.iter().position(|member| member.table.id == table)
    }

    /// Routes a row of the root to its leaf partition and returns the member index. Partitions for
    /// which `is_detached` is true count as missing.
    pub fn route_row(
        &self,
        row: &[Datum],
        eval: &EvalContext,
        is_detached: &dyn Fn(&TableDesc) -> bool,
    ) -> Result<usize> {
        let mut partitions = self.partitions.as_ref().expect("only rows of partitioned tables are routed");
        loop {
            let key = partitions.key_of(row, eval)?;
            let part = partitions.find(&key)?.map(|part| &partitions.parts[part]);
            match part.filter(|part| !is_detached(self.table_of(part))) {
                Some(PartitionNode::Member(member)) => return Ok(*member),
                Some(PartitionNode::Partitions(children)) => partitions = children,
                None => return Err(partitions.no_partition_error(&key, eval)),
            }
        }
    }

    /// Returns the members that are among `tables` or are their descendants.
    pub fn members_in(&self, tables: &[Oid]) -> Vec<usize> {
        let mut found = Vec::new();
        let mut left: Vec<(&Partitions, bool)> = self.partitions.iter().map(|all| (all, false)).collect();
        while let Some((partitions, is_within)) = left.pop() {
            for part in &partitions.parts {
                let is_within = is_within || tables.contains(&self.table_of(part).id);
                match part {
                    PartitionNode::Member(member) => found.extend(is_within.then_some(*member)),
                    PartitionNode::Partitions(children) => left.push((&**children, is_within)),
                }
            }
        }
        found
    }

    fn table_of<'a>(&'a self, part: &'a PartitionNode) -> &'a TableDesc {
        match part {
            PartitionNode::Member(member) => &self.members[*member].table,
            PartitionNode::Partitions(children) => &children.table,
        }
    }
}

/// PostgreSQL's attribute number for `tableoid`. No other plan column has it as its source.
pub const TABLE_OID_ATTNUM: i16 = -6;

impl InheritanceTree {
    /// Returns true if a row of the member at index `index` satisfies its partition bounds. A row
    /// that fits no partition does not.
    pub fn row_fits_partition(&self, index: usize, row: &[Datum], eval: &EvalContext) -> bool {
        let found = self.route_row(&self.members[index].to_root_row(row), eval, &|_| false);
        found.is_ok_and(|found| found == index)
    }
}

/// A partition and its bound, as input to [`Partitions::new`].
pub struct BoundedPartition<'c> {
    /// The FOR VALUES clause.
    pub bound: &'c PartitionBound,
    pub part: PartitionNode,
}

impl Partitions {
    /// Returns the members of a table that is partitioned by range, in the order of their bounds.
    /// Omits the default partition, and those that have partitions of their own.
    pub fn members_by_range(&self) -> impl Iterator<Item = usize> {
        let ranges = self.spans.iter().filter(|_| self.strategy == PartitionStrategy::Range);
        ranges.filter_map(|(.., part)| match self.parts[*part] {
            PartitionNode::Member(member) => Some(member),
            PartitionNode::Partitions(_) => None,
        })
    }

    /// Builds the lookup structures for `parts`. `key` must be bound, over the columns of the root
    /// `root`.
    pub fn new(
        root: &TableDesc,
        table: Arc<TableDesc>,
        strategy: PartitionStrategy,
        key: Vec<IndexColumn>,
        parts: Vec<BoundedPartition<'_>>,
    ) -> Result<Partitions> {
        let mut values = Vec::with_capacity(key.len());
        for column in &key {
            values.push(match column.expression() {
                None => {
                    let index = column.column().expect("a key column is a column or an expression");
                    Program::compile(&Scalar::Column { index, ty: root.columns[index].ty })?
                }
                Some(expression) => {
                    let value = expression.to_scalar(root).ok_or_else(|| {
                        SqlError::new(SqlState::INTERNAL, "partition key expression is not bound")
                    })?;
                    Program::compile(&value)?
                }
            });
        }
        let encoded: Vec<KeyColumn> = key.iter().map(|column| KeyColumn::new(column, root)).collect();
        let (mut spans, mut default, mut all) = (Vec::new(), None, Vec::new());
        let mut remainders: BTreeMap<u32, BTreeMap<u32, usize>> = BTreeMap::new();
        for (place, BoundedPartition { bound, part }) in parts.into_iter().enumerate() {
            match bound {
                PartitionBound::Default => default = Some(place),
                PartitionBound::Hash { modulus, remainder } => {
                    remainders.entry(*modulus).or_default().insert(*remainder, place);
                }
                bound => spans.extend(spans_of(bound, &encoded).into_iter().map(|(a, b)| (a, b, place))),
            }
            all.push(part);
        }
        spans.sort();
        let key = IndexDesc { columns: key, ..IndexDesc::default() };
        Ok(Partitions { table, strategy, key, values, encoded, spans, remainders, default, parts: all })
    }

    /// Returns the encoding of each key column.
    pub fn encoded(&self) -> &[KeyColumn] {
        &self.encoded
    }

    /// Computes the partition key of a row.
    pub fn key_of(&self, row: &[Datum], eval: &EvalContext) -> Result<Vec<Datum>> {
        self.values.iter().map(|value| value.eval_row(eval, row)).collect()
    }

    /// Returns the index of the partition for a key, or `None` if there is none.
    pub fn find(&self, key: &[Datum]) -> Result<Option<usize>> {
        if self.strategy == PartitionStrategy::Hash {
            let kinds = self.encoded.iter().map(|column| column.kind);
            return self.by_hash(key.iter().zip(kinds));
        }
        // Range partitions do not contain NULL keys.
        if self.strategy == PartitionStrategy::Range && key.iter().any(Datum::is_null) {
            return Ok(self.default);
        }
        let mut bytes = Vec::with_capacity(24);
        for (value, column) in key.iter().zip(&self.encoded) {
            try_put_datum(&mut bytes, value, column.kind, column.descending, column.nulls_first)?;
        }
        let after = self.spans.partition_point(|(start, ..)| *start <= bytes);
        let found = after.checked_sub(1).map(|at| &self.spans[at]).filter(|(_, end, _)| bytes < *end);
        Ok(found.map(|(.., part)| *part).or(self.default))
    }

    fn by_hash<'d>(&self, key: impl Iterator<Item = (&'d Datum, TypeKind)>) -> Result<Option<usize>> {
        let hash = partition_hash(key)?;
        let mut found = self.remainders.iter().filter_map(|(modulus, parts)| {
            let remainder = hash % u64::from(*modulus);
            parts.get(&(remainder as u32)).copied()
        });
        Ok(found.next())
    }

    /// Returns the partitions that may contain keys in the given sorted spans, in ascending order.
    pub fn overlapping(&self, spans: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<usize>> {
        let mut found = Vec::new();
        if self.strategy == PartitionStrategy::Hash {
            for (start, end) in spans {
                match self.single_key(start, end) {
                    Some(key) => {
                        found.extend(self.by_hash(key.iter().zip(self.encoded.iter().map(|c| c.kind)))?)
                    }
                    None => return Ok((0..self.parts.len()).collect()),
                }
            }
        } else {
            let mut needs_default = false;
            for (start, end) in spans {
                let first = self.spans.partition_point(|(_, own_end, _)| own_end <= start);
                let mut covered = start;
                for (own_start, own_end, part) in self.spans[first..].iter().take_while(|own| own.0 < *end) {
                    found.push(*part);
                    needs_default |= own_start > covered;
                    covered = own_end;
                }
                needs_default |= covered < end;
                // Keys with a NULL in a later column also go to the default partition.
                if self.strategy == PartitionStrategy::Range && self.encoded.len() > 1 {
                    needs_default |=
                        self.single_key(start, end).is_none_or(|key| key.iter().any(Datum::is_null));
                }
            }
            found.extend(self.default.filter(|_| needs_default));
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// Returns the key if the span contains exactly one.
    fn single_key(&self, start: &[u8], end: &[u8]) -> Option<Vec<Datum>> {
        let mut rest = start;
        let mut key = Vec::with_capacity(self.encoded.len());
        for column in &self.encoded {
            // A prefix of a text value, or the successor of one, does not decode as a key.
            key.push(take_datum(&mut rest, column.kind).ok()?);
        }
        (rest.is_empty() && prefix_end(start) == end).then_some(key)
    }

    /// Builds the error for a row that fits no partition.
    fn no_partition_error(&self, key: &[Datum], eval: &EvalContext) -> SqlError {
        let message = format!("no partition of relation \"{}\" found for row", self.table.name);
        let parts = self.table.partition_key.iter().flat_map(|key| &key.columns);
        let names: Vec<String> =
            parts.map(|part| readable(&format_key_column(&self.table, part, true), &eval.text)).collect();
        let shown = |(value, program): (&Datum, &Program)| {
            text_for_message(value, program.ty(), &eval.text)
                .map_or_else(|| "null".to_owned(), |text| text.to_string())
        };
        let values: Vec<String> = key.iter().zip(&self.values).map(shown).collect();
        let detail = format!(
            "Partition key of the failing row contains ({}) = ({}).",
            names.join(", "),
            values.join(", ")
        );
        let mut error = SqlError::new(SqlState::CHECK_VIOLATION, message).detail(detail);
        let fields = error.fields_mut();
        fields.schema = eval.text.schema_name(self.table.schema);
        fields.table = Some(self.table.name.clone());
        error
    }
}

impl PartitionBound {
    /// Returns the sort key of a partition. The default partition sorts last, and hash partitions
    /// sort by modulus.
    pub fn sort_key(&self, key: &[KeyColumn]) -> (bool, Vec<u8>) {
        let first = match self {
            PartitionBound::Hash { modulus, remainder } => {
                [modulus.to_be_bytes(), remainder.to_be_bytes()].concat()
            }
            bound => spans_of(bound, key).into_iter().map(|(start, _)| start).min().unwrap_or_default(),
        };
        (matches!(self, PartitionBound::Default), first)
    }
}

impl TableDesc {
    /// Returns the encoding of each column of the table's partition key.
    pub fn partition_key_columns(&self) -> Vec<KeyColumn> {
        let parts = self.partition_key.iter().flat_map(|key| &key.columns);
        parts.map(|column| KeyColumn::new(column, self)).collect()
    }
}

/// Returns the spans of encoded keys that a range or list bound covers.
pub fn spans_of(bound: &PartitionBound, key: &[KeyColumn]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let put = |out: &mut Vec<u8>, value: &Datum, column: &KeyColumn| {
        put_datum(out, value, column.kind, column.descending, column.nulls_first);
    };
    let edge = |edges: &[RangeBoundDatum]| {
        let mut out = Vec::new();
        for (edge, column) in edges.iter().zip(key) {
            match edge {
                RangeBoundDatum::Value(value) => put(&mut out, &value.value, column),
                RangeBoundDatum::MinValue => return out,
                // NULL sorts after all values.
                RangeBoundDatum::MaxValue if out.is_empty() => put(&mut out, &Datum::Null, column),
                RangeBoundDatum::MaxValue => return prefix_end(&out),
            }
            if let RangeBoundDatum::MaxValue = edge {
                break;
            }
        }
        out
    };
    match bound {
        PartitionBound::Range { from, to } => vec![(edge(from), edge(to))],
        PartitionBound::List(values) => {
            let span = |value: &BoundValue| {
                let mut start = Vec::new();
                put(&mut start, &value.value, &key[0]);
                let end = prefix_end(&start);
                (start, end)
            };
            values.iter().map(span).collect()
        }
        PartitionBound::Default | PartitionBound::Hash { .. } => Vec::new(),
    }
}
