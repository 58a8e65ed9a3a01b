//! Signatures of the built-in window functions other than aggregates. The executor's window
//! operator implements them.

use cairn_sql_types::TypeKind;
use cairn_sql_types::builtin::{AnyCompatible, AnyElement, Float8, Int4, Int8};

/// The value that a window function computes for the current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKind {
    /// Number of the row within its partition, from 1.
    RowNumber,
    /// 1 plus the number of rows before the row's first peer.
    Rank,
    /// Rank without gaps, counting peer groups.
    DenseRank,
    /// `(rank - 1) / (partition rows - 1)`
    PercentRank,
    /// Fraction of the partition's rows that precede the row or are its peers.
    CumeDist,
    /// Bucket number, when the partition is divided as equally as possible.
    NTile,
    /// Value at a given offset before the row.
    Lag,
    /// Value at a given offset after the row.
    Lead,
    /// Value at the first row of the frame.
    FirstValue,
    /// Value at the last row of the frame.
    LastValue,
    /// Value at the nth row of the frame.
    NthValue,
}

/// One overload of a window function.
#[derive(Debug)]
pub struct WindowFunction {
    pub name: &'static str,
    pub args: &'static [TypeKind],
    pub result: TypeKind,
    pub kind: WindowKind,
}

macro_rules! functions {
    ($($name:literal ($($arg:ident),*) -> $result:ident $kind:ident;)*) => {
        pub(super) static FUNCTIONS: &[WindowFunction] = &[$(WindowFunction {
            name: $name, args: &[$($arg),*], result: $result, kind: WindowKind::$kind,
        }),*];
    };
}

functions! {
    "row_number"() -> Int8 RowNumber;
    "rank"() -> Int8 Rank;
    "dense_rank"() -> Int8 DenseRank;
    "percent_rank"() -> Float8 PercentRank;
    "cume_dist"() -> Float8 CumeDist;
    "ntile"(Int4) -> Int4 NTile;
    "lag"(AnyElement) -> AnyElement Lag;
    "lag"(AnyElement, Int4) -> AnyElement Lag;
    "lag"(AnyCompatible, Int4, AnyCompatible) -> AnyCompatible Lag;
    "lead"(AnyElement) -> AnyElement Lead;
    "lead"(AnyElement, Int4) -> AnyElement Lead;
    "lead"(AnyCompatible, Int4, AnyCompatible) -> AnyCompatible Lead;
    "first_value"(AnyElement) -> AnyElement FirstValue;
    "last_value"(AnyElement) -> AnyElement LastValue;
    "nth_value"(AnyElement, Int4) -> AnyElement NthValue;
}
