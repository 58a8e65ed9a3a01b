//! AST for the partitioning clauses of CREATE TABLE and ALTER TABLE.

use super::{Expr, Ident, IndexItem};

/// PARTITION BY.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionBy {
    /// LIST, RANGE or HASH.
    pub strategy: Ident,
    /// The columns and expressions of the partition key.
    pub columns: Vec<IndexItem>,
}

/// A partition bound: FOR VALUES or DEFAULT.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionBoundSpec {
    pub values: PartitionValues,
    pub position: usize,
}

/// The values of a partition bound.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum PartitionValues {
    Default,
    /// `FOR VALUES IN (...)`.
    List(Vec<Expr>),
    /// `FOR VALUES FROM (...) TO (...)`. MINVALUE and MAXVALUE are parsed as column references.
    Range {
        from: Vec<Expr>,
        to: Vec<Expr>,
    },
    /// `FOR VALUES WITH (MODULUS m, REMAINDER r)`.
    Hash {
        modulus: i64,
        remainder: i64,
    },
}

impl PartitionBoundSpec {
    /// Returns the byte offsets of the list values, or of the lower bound's values for a range.
    pub fn value_positions(&self) -> Vec<usize> {
        match &self.values {
            PartitionValues::List(values) | PartitionValues::Range { from: values, .. } => {
                values.iter().map(|value| value.position).collect()
            }
            PartitionValues::Default | PartitionValues::Hash { .. } => Vec::new(),
        }
    }
}
