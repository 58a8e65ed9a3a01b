//! Partitions.

use super::{Expr, Ident, IndexItem};

/// PARTITION BY.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionBy {
    /// LIST, RANGE or HASH.
    pub strategy: Ident,
    /// What the key is made of.
    pub columns: Vec<IndexItem>,
}

/// FOR VALUES, or DEFAULT.
#[derive(Clone, Debug, PartialEq)]
pub struct ForValues {
    /// Which rows of its parent the partition has.
    pub values: PartitionValues,
    /// Byte position.
    pub position: usize,
}

/// Which rows of its parent a partition has.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum PartitionValues {
    Default,
    /// IN
    List(Vec<Expr>),
    /// MINVALUE and MAXVALUE are like names of columns.
    Range {
        from: Vec<Expr>,
        to: Vec<Expr>,
    },
    /// WITH
    Hash {
        modulus: i64,
        remainder: i64,
    },
}

impl ForValues {
    /// Byte positions of the values; of a range those where it begins.
    pub fn places(&self) -> Vec<usize> {
        match &self.values {
            PartitionValues::List(values) | PartitionValues::Range { from: values, .. } => {
                values.iter().map(|value| value.position).collect()
            }
            PartitionValues::Default | PartitionValues::Hash { .. } => Vec::new(),
        }
    }
}
