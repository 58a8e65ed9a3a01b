//! Encoding of partition keys and partition bounds.

use cairn_sql_types::{Datum, Result, SqlError};

use super::{Renumbering, corrupt, decode_index_column, decode_type, encode_index_column, encode_type};
use crate::proto::{StoredBound, StoredBoundValue, StoredColumn, StoredPartitionKey};
use crate::rowenc::value;
use crate::{BoundValue, PartitionBound, PartitionKey, PartitionStrategy, RangeBoundDatum, TableDesc};

pub(super) fn encode_key(key: &PartitionKey, table: &TableDesc) -> StoredPartitionKey {
    StoredPartitionKey {
        strategy: key.strategy.letter().into(),
        columns: key.columns.iter().map(|column| encode_index_column(column, table)).collect(),
    }
}

pub(super) fn decode_key(
    stored: StoredPartitionKey,
    position: &impl Fn(i32) -> Result<usize>,
) -> Result<PartitionKey> {
    let letter = u8::try_from(stored.strategy).ok();
    let strategy = letter
        .and_then(PartitionStrategy::from_letter)
        .ok_or_else(|| corrupt("unknown partition strategy"))?;
    let columns = stored.columns.into_iter().map(|column| decode_index_column(column, position));
    Ok(PartitionKey { strategy, columns: columns.collect::<Result<_>>()? })
}

fn encode_value(value: &BoundValue) -> Result<StoredBoundValue> {
    let missing = match &value.value {
        Datum::Null => None,
        datum => Some(value::encode_datum(datum, value.ty.kind)?),
    };
    Ok(StoredBoundValue { kind: 0, value: Some(StoredColumn { missing, ..encode_type(value.ty) }) })
}

fn decode_value(stored: StoredBoundValue) -> Result<BoundValue> {
    let stored = stored.value.ok_or_else(|| corrupt("a partition bound has no value"))?;
    let ty = decode_type(&stored)?;
    let value = match stored.missing {
        Some(bytes) => value::decode_datum(&bytes, ty.kind)?,
        None => Datum::Null,
    };
    Ok(BoundValue { value, ty })
}

fn encode_range_datum(bound_datum: &RangeBoundDatum) -> Result<StoredBoundValue> {
    match bound_datum {
        RangeBoundDatum::MinValue => Ok(StoredBoundValue { kind: 1, value: None }),
        RangeBoundDatum::MaxValue => Ok(StoredBoundValue { kind: 2, value: None }),
        RangeBoundDatum::Value(value) => encode_value(value),
    }
}

fn decode_range_datum(stored: StoredBoundValue) -> Result<RangeBoundDatum> {
    match stored.kind {
        0 => decode_value(stored).map(RangeBoundDatum::Value),
        1 => Ok(RangeBoundDatum::MinValue),
        2 => Ok(RangeBoundDatum::MaxValue),
        _ => Err(corrupt("unknown kind of range bound")),
    }
}

pub(super) fn encode_bound(bound: &PartitionBound) -> Result<StoredBound> {
    let edges = |edges: &[RangeBoundDatum]| edges.iter().map(encode_range_datum).collect::<Result<Vec<_>>>();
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
        let edges = |edges: Vec<StoredBoundValue>| {
            edges.into_iter().map(decode_range_datum).collect::<Result<Vec<RangeBoundDatum>>>()
        };
        match kind {
            0 => Ok(PartitionBound::Default),
            1 => Ok(PartitionBound::List(values.into_iter().map(decode_value).collect::<Result<_>>()?)),
            2 => Ok(PartitionBound::Range { from: edges(values)?, to: edges(to)? }),
            3 if modulus > 0 => Ok(PartitionBound::Hash { modulus, remainder }),
            _ => Err(corrupt("invalid partition bound")),
        }
    }
}

impl StoredPartitionKey {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        self.columns.iter_mut().for_each(|part| renumbering.map_index_column(part));
    }
}

impl StoredBound {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        let values = self.values.iter_mut().chain(&mut self.to);
        values.filter_map(|stored| stored.value.as_mut()).for_each(|value| renumbering.map_column(value));
    }
}
