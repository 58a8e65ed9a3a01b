//! Tables that a statement sees as one: a table with all that inherit from it, or the partitions of a partitioned one.
//!
//! A partition's key is like an index whose entries are partitions: values are encoded as in keys, so that a bound is a span of
//! them, a row's place is found by halving, and the conditions that would choose spans of an index choose partitions
//! ([`crate::exec::access`]). All is said over the columns of the table that the statement names.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::encoding::prefix_end;

use crate::catalog::key_text::part_of_key;
use crate::catalog::{BoundValue, Edge, IndexColumn, IndexDesc, PartitionBound, Strategy, TableDesc};
use crate::expr::readable::readable;
use crate::expr::{EvalContext, Program, Scalar};
use crate::storage::key::{put_datum, take_datum};
use crate::storage::row::KeyColumn;
use crate::types::partition_hash::partition_hash;
use crate::types::{Datum, Oid, TypeKind, text_for_message};
use crate::{Result, SqlError, SqlState};

/// See the module.
#[derive(Debug)]
pub struct Family {
    /// The table that the statement names.
    pub table: Arc<TableDesc>,
    /// Those with rows: the table itself, if it has any, and then the others.
    pub members: Vec<Member>,
    /// How the rows of a partitioned table are told apart.
    pub partitions: Option<Partitions>,
}

/// A table of a [`Family`].
#[derive(Debug)]
pub struct Member {
    /// The table.
    pub table: Arc<TableDesc>,
    /// Where it has the columns of the named table, by position. It may lack a hidden one.
    pub columns: Vec<Option<usize>>,
    /// Of a partition: its parts of the named table's indexes, by position.
    pub indexes: Vec<Option<usize>>,
}

/// The partitions of a table.
#[derive(Debug)]
pub struct Partitions {
    /// The table, which may be a partition itself.
    pub table: Arc<TableDesc>,
    strategy: Strategy,
    /// The key as one of an index over the named table.
    pub key: IndexDesc,
    /// The same, to be computed and encoded.
    values: Vec<Program>,
    encoded: Vec<KeyColumn>,
    /// Spans of encoded keys, in order, with the partitions that have them.
    spans: Vec<(Vec<u8>, Vec<u8>, usize)>,
    /// Of hashes, by modulus and remainder. Each modulus is a factor of the next one, so they are few.
    remainders: BTreeMap<u32, BTreeMap<u32, usize>>,
    /// The one for all others.
    default: Option<usize>,
    /// In their order.
    pub parts: Vec<Part>,
}

/// A partition.
#[derive(Debug)]
pub enum Part {
    /// One with rows, by its place among the members.
    Member(usize),
    /// One that has partitions.
    Partitions(Box<Partitions>),
}

impl Member {
    /// Finds the named table's columns by name. `indexes`: see there.
    pub fn new(named: &TableDesc, table: Arc<TableDesc>, indexes: Vec<Option<usize>>) -> Member {
        let columns = (0..named.columns.len()).map(|at| table.place_like(named, at)).collect();
        Member { table, columns, indexes }
    }

    /// Whether its rows are as those of the named table.
    pub fn is_alike(&self) -> bool {
        self.table.columns.len() == self.columns.len()
            && self.columns.iter().enumerate().all(|(at, own)| *own == Some(at))
    }

    /// Where the named table has a column of this one.
    pub fn seen_at(&self, own: usize) -> Option<usize> {
        self.columns.iter().position(|place| *place == Some(own))
    }

    /// A row of the named table as one of this.
    pub fn own_row(&self, row: Vec<Datum>) -> Vec<Datum> {
        if self.is_alike() {
            return row;
        }
        let mut own = vec![Datum::Null; self.table.columns.len()];
        for (place, value) in self.columns.iter().zip(row) {
            if let Some(place) = place {
                own[*place] = value;
            }
        }
        own
    }

    /// A row of this table after one of the named table, as which it was seen, got other values.
    pub fn changed_row(&self, own: &[Datum], seen: Vec<Datum>) -> Vec<Datum> {
        let mut changed = own.to_vec();
        for (place, value) in self.columns.iter().zip(seen) {
            if let Some(place) = place {
                changed[*place] = value;
            }
        }
        changed
    }

    /// A row of this table as the named one has it.
    pub fn seen_row(&self, row: &[Datum]) -> Vec<Datum> {
        let value = |place: &Option<usize>| place.map_or(Datum::Null, |place| row[place].clone());
        self.columns.iter().map(value).collect()
    }
}

impl Family {
    /// The place of a table among the members.
    pub fn place_of(&self, table: Oid) -> Option<usize> {
        self.members.iter().position(|member| member.table.id == table)
    }

    /// The member that a row of the partitioned table belongs to, of those partitions that are not gone.
    pub fn member_for(
        &self,
        row: &[Datum],
        eval: &EvalContext,
        is_gone: &dyn Fn(&TableDesc) -> bool,
    ) -> Result<usize> {
        let mut partitions = self.partitions.as_ref().expect("rows of other tables stay there");
        loop {
            let key = partitions.key_of(row, eval)?;
            let part = partitions.find(&key)?.map(|part| &partitions.parts[part]);
            match part.filter(|part| !is_gone(self.table_of(part))) {
                Some(Part::Member(member)) => return Ok(*member),
                Some(Part::Partitions(below)) => partitions = below,
                None => return Err(partitions.missing(&key, eval)),
            }
        }
    }

    /// The members that are some partitions, or lie below them.
    pub fn members_in(&self, tables: &[Oid]) -> Vec<usize> {
        let mut found = Vec::new();
        let mut left: Vec<(&Partitions, bool)> = self.partitions.iter().map(|all| (all, false)).collect();
        while let Some((partitions, is_within)) = left.pop() {
            for part in &partitions.parts {
                let is_within = is_within || tables.contains(&self.table_of(part).id);
                match part {
                    Part::Member(member) => found.extend(is_within.then_some(*member)),
                    Part::Partitions(below) => left.push((&**below, is_within)),
                }
            }
        }
        found
    }

    fn table_of<'a>(&'a self, part: &'a Part) -> &'a TableDesc {
        match part {
            Part::Member(member) => &self.members[*member].table,
            Part::Partitions(below) => &below.table,
        }
    }
}

/// The number that PostgreSQL gives `tableoid` among a table's columns. No other column of a plan says that it comes from there.
pub const TABLE_OID: i16 = -6;

impl Family {
    /// Whether a row of the partition at `place` belongs there. One that belongs nowhere does not.
    pub fn holds(&self, place: usize, row: &[Datum], eval: &EvalContext) -> bool {
        let found = self.member_for(&self.members[place].seen_row(row), eval, &|_| false);
        found.is_ok_and(|found| found == place)
    }
}

/// A partition as the catalog has it: its bound, what it is here, and its table's name.
pub struct Bounded<'c> {
    /// FOR VALUES.
    pub bound: &'c PartitionBound,
    /// What has its rows.
    pub part: Part,
}

impl Partitions {
    /// Puts partitions in order. `key` is over the columns of the named table, and bound.
    pub fn new(
        named: &TableDesc,
        table: Arc<TableDesc>,
        strategy: Strategy,
        key: Vec<IndexColumn>,
        parts: Vec<Bounded<'_>>,
    ) -> Result<Partitions> {
        let mut values = Vec::with_capacity(key.len());
        for column in &key {
            values.push(match column.expression() {
                None => {
                    let index = column.column().expect("it is a column or an expression");
                    Program::compile(&Scalar::Column { index, ty: named.columns[index].ty })?
                }
                Some(expression) => {
                    let value = expression.over(named).ok_or_else(|| {
                        SqlError::new(SqlState::INTERNAL, "the key of partitions is not bound")
                    })?;
                    Program::compile(&value)?
                }
            });
        }
        let encoded: Vec<KeyColumn> = key.iter().map(|column| KeyColumn::new(column, named)).collect();
        let (mut spans, mut default, mut all) = (Vec::new(), None, Vec::new());
        let mut remainders: BTreeMap<u32, BTreeMap<u32, usize>> = BTreeMap::new();
        for (place, Bounded { bound, part }) in parts.into_iter().enumerate() {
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

    /// How its key is encoded.
    pub fn encoded(&self) -> &[KeyColumn] {
        &self.encoded
    }

    /// The key of a row: its values.
    pub fn key_of(&self, row: &[Datum], eval: &EvalContext) -> Result<Vec<Datum>> {
        self.values.iter().map(|value| value.eval_row(eval, row)).collect()
    }

    /// The partition for a key.
    pub fn find(&self, key: &[Datum]) -> Result<Option<usize>> {
        if self.strategy == Strategy::Hash {
            let kinds = self.encoded.iter().map(|column| column.kind);
            return self.by_hash(key.iter().zip(kinds));
        }
        // Ranges have no NULLs.
        if self.strategy == Strategy::Range && key.iter().any(Datum::is_null) {
            return Ok(self.default);
        }
        let mut bytes = Vec::with_capacity(24);
        for (value, column) in key.iter().zip(&self.encoded) {
            put_datum(&mut bytes, value, column.kind, column.descending, column.nulls_first);
        }
        let behind = self.spans.partition_point(|(start, ..)| *start <= bytes);
        let found = behind.checked_sub(1).map(|at| &self.spans[at]).filter(|(_, end, _)| bytes < *end);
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

    /// The partitions among which all rows are whose keys lie in some spans, which are in order: ascending.
    pub fn touched(&self, spans: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<usize>> {
        let mut found = Vec::new();
        if self.strategy == Strategy::Hash {
            for (start, end) in spans {
                match self.point(start, end) {
                    Some(key) => {
                        found.extend(self.by_hash(key.iter().zip(self.encoded.iter().map(|c| c.kind)))?)
                    }
                    None => return Ok((0..self.parts.len()).collect()),
                }
            }
        } else {
            let mut others = false;
            for (start, end) in spans {
                let first = self.spans.partition_point(|(_, own_end, _)| own_end <= start);
                let mut covered = start;
                for (own_start, own_end, part) in self.spans[first..].iter().take_while(|own| own.0 < *end) {
                    found.push(*part);
                    others |= own_start > covered;
                    covered = own_end;
                }
                others |= covered < end;
                // Nor does a range have keys with a NULL behind the first column.
                if self.strategy == Strategy::Range && self.encoded.len() > 1 {
                    others |= self.point(start, end).is_none_or(|key| key.iter().any(Datum::is_null));
                }
            }
            found.extend(self.default.filter(|_| others));
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// The only key in a span, if there is only one.
    fn point(&self, start: &[u8], end: &[u8]) -> Option<Vec<Datum>> {
        let mut rest = start;
        let mut key = Vec::with_capacity(self.encoded.len());
        for column in &self.encoded {
            // What is right behind a text, or what one begins with, is no text's key.
            key.push(take_datum(&mut rest, column.kind).ok()?);
        }
        (rest.is_empty() && prefix_end(start) == end).then_some(key)
    }

    /// The error for a row that has no partition.
    fn missing(&self, key: &[Datum], eval: &EvalContext) -> SqlError {
        let message = format!("no partition of relation \"{}\" found for row", self.table.name);
        let parts = self.table.partitioned.iter().flat_map(|key| &key.columns);
        let names: Vec<String> =
            parts.map(|part| readable(&part_of_key(&self.table, part, true), &eval.text)).collect();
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
    /// By which partitions are in order: the default one is the last, hashes go by modulus.
    pub fn place(&self, key: &[KeyColumn]) -> (bool, Vec<u8>) {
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
    /// How the key of its partitions is encoded.
    pub fn key_of_partitions(&self) -> Vec<KeyColumn> {
        let parts = self.partitioned.iter().flat_map(|key| &key.columns);
        parts.map(|column| KeyColumn::new(column, self)).collect()
    }
}

/// The spans of encoded keys that a bound stands for.
pub fn spans_of(bound: &PartitionBound, key: &[KeyColumn]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let put = |out: &mut Vec<u8>, value: &Datum, column: &KeyColumn| {
        put_datum(out, value, column.kind, column.descending, column.nulls_first);
    };
    let edge = |edges: &[Edge]| {
        let mut out = Vec::new();
        for (edge, column) in edges.iter().zip(key) {
            match edge {
                Edge::Value(value) => put(&mut out, &value.value, column),
                Edge::Least => return out,
                // Behind all values there is NULL.
                Edge::Greatest if out.is_empty() => put(&mut out, &Datum::Null, column),
                Edge::Greatest => return prefix_end(&out),
            }
            if let Edge::Greatest = edge {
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
