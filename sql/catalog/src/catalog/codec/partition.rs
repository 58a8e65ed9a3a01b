//! Keys and bounds of partitions as stored bytes.

use prost::Message;

use super::{
    Renumbering, StoredColumn, StoredIndexColumn, corrupt, decode_index_column, decode_type,
    encode_index_column, encode_type,
};
use crate::catalog::{BoundValue, Edge, PartitionBound, PartitionKey, Strategy, TableDesc};
use crate::storage::value;
use crate::types::Datum;
use crate::{Result, SqlError};

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredKey {
    /// Letter of `pg_partitioned_table.partstrat`.
    #[prost(uint32, tag = "1")]
    strategy: u32,
    #[prost(message, repeated, tag = "2")]
    columns: Vec<StoredIndexColumn>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredBound {
    /// 0: default, 1: list, 2: range, 3: hash.
    #[prost(uint32, tag = "1")]
    kind: u32,
    /// Of a list, or of where a range begins.
    #[prost(message, repeated, tag = "2")]
    values: Vec<StoredValue>,
    /// Of where a range ends.
    #[prost(message, repeated, tag = "3")]
    to: Vec<StoredValue>,
    #[prost(uint32, tag = "4")]
    modulus: u32,
    #[prost(uint32, tag = "5")]
    remainder: u32,
}

#[derive(Clone, PartialEq, Message)]
struct StoredValue {
    /// 0: a value, 1: below all, 2: above all.
    #[prost(uint32, tag = "1")]
    edge: u32,
    /// A column with nothing but its type, and the value as what is `missing` there.
    #[prost(message, optional, tag = "2")]
    value: Option<StoredColumn>,
}

pub(super) fn encode_key(key: &PartitionKey, table: &TableDesc) -> StoredKey {
    StoredKey {
        strategy: key.strategy.letter().into(),
        columns: key.columns.iter().map(|column| encode_index_column(column, table)).collect(),
    }
}

pub(super) fn decode_key(
    stored: StoredKey,
    position: &impl Fn(i32) -> Result<usize>,
) -> Result<PartitionKey> {
    let letter = u8::try_from(stored.strategy).ok();
    let strategy =
        letter.and_then(Strategy::of_letter).ok_or_else(|| corrupt("unknown kind of partitions"))?;
    let columns = stored.columns.into_iter().map(|column| decode_index_column(column, position));
    Ok(PartitionKey { strategy, columns: columns.collect::<Result<_>>()? })
}

fn encode_value(value: &BoundValue) -> Result<StoredValue> {
    let missing = match &value.value {
        Datum::Null => None,
        datum => Some(value::bytes_of(datum, value.ty.kind)?),
    };
    Ok(StoredValue { edge: 0, value: Some(StoredColumn { missing, ..encode_type(value.ty) }) })
}

fn decode_value(stored: StoredValue) -> Result<BoundValue> {
    let stored = stored.value.ok_or_else(|| corrupt("a bound lacks a value"))?;
    let ty = decode_type(&stored)?;
    let value = match stored.missing {
        Some(bytes) => value::datum_of(&bytes, ty.kind)?,
        None => Datum::Null,
    };
    Ok(BoundValue { value, ty })
}

fn encode_edge(edge: &Edge) -> Result<StoredValue> {
    match edge {
        Edge::Least => Ok(StoredValue { edge: 1, value: None }),
        Edge::Greatest => Ok(StoredValue { edge: 2, value: None }),
        Edge::Value(value) => encode_value(value),
    }
}

fn decode_edge(stored: StoredValue) -> Result<Edge> {
    match stored.edge {
        0 => decode_value(stored).map(Edge::Value),
        1 => Ok(Edge::Least),
        2 => Ok(Edge::Greatest),
        _ => Err(corrupt("unknown edge of a range")),
    }
}

pub(super) fn encode_bound(bound: &PartitionBound) -> Result<StoredBound> {
    let edges = |edges: &[Edge]| edges.iter().map(encode_edge).collect::<Result<Vec<_>>>();
    Ok(match bound {
        PartitionBound::Default => StoredBound::default(),
        PartitionBound::List(values) => StoredBound {
            kind: 1,
            values: values.iter().map(encode_value).collect::<Result<_>>()?,
            ..StoredBound::default()
        },
        PartitionBound::Range { from, to } => {
            StoredBound { kind: 2, values: edges(from)?, to: edges(to)?, ..StoredBound::default() }
        }
        PartitionBound::Hash { modulus, remainder } => {
            StoredBound { kind: 3, modulus: *modulus, remainder: *remainder, ..StoredBound::default() }
        }
    })
}

impl TryFrom<StoredBound> for PartitionBound {
    type Error = SqlError;

    fn try_from(stored: StoredBound) -> Result<PartitionBound> {
        let StoredBound { kind, values, to, modulus, remainder } = stored;
        let edges =
            |edges: Vec<StoredValue>| edges.into_iter().map(decode_edge).collect::<Result<Vec<Edge>>>();
        match kind {
            0 => Ok(PartitionBound::Default),
            1 => Ok(PartitionBound::List(values.into_iter().map(decode_value).collect::<Result<_>>()?)),
            2 => Ok(PartitionBound::Range { from: edges(values)?, to: edges(to)? }),
            3 if modulus > 0 => Ok(PartitionBound::Hash { modulus, remainder }),
            _ => Err(corrupt("unknown bound of a partition")),
        }
    }
}

impl StoredKey {
    pub(super) fn renumber(&mut self, new: &Renumbering) {
        self.columns.iter_mut().for_each(|part| new.key(part));
    }
}

impl StoredBound {
    pub(super) fn renumber(&mut self, new: &Renumbering) {
        let values = self.values.iter_mut().chain(&mut self.to);
        values.filter_map(|stored| stored.value.as_mut()).for_each(|value| new.column(value));
    }
}
