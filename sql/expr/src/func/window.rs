//! Window functions that are no aggregates.

use crate::types::TypeKind;
use crate::types::builtin::{AnyCompatible, AnyElement, Float8, Int4, Int8};

/// What a window function tells of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKind {
    /// Its number in the partition.
    RowNumber,
    /// How many are before it and not equal, and one.
    Rank,
    /// The same without gaps.
    DenseRank,
    /// The part of the others that is before it.
    PercentRank,
    /// The part of the partition that is not behind it.
    CumeDist,
    /// Which of some equal parts it is in.
    NTile,
    /// A value of a row before it.
    Lag,
    /// A value of a row behind it.
    Lead,
    /// A value of the frame's first row.
    FirstValue,
    /// A value of the frame's last row.
    LastValue,
    /// A value of one of the frame's rows.
    NthValue,
}

/// A window function of one signature.
#[derive(Debug)]
pub struct WindowFunction {
    /// Name.
    pub name: &'static str,
    /// Argument types.
    pub args: &'static [TypeKind],
    /// Result type.
    pub result: TypeKind,
    /// What it tells.
    pub kind: WindowKind,
}

macro_rules! functions {
    ($($name:literal ($($arg:ident),*) -> $result:ident $kind:ident;)*) => {
        static FUNCTIONS: &[WindowFunction] = &[$(WindowFunction {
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

/// All window functions of a name.
pub fn lookup_window_function(name: &str) -> Vec<&'static WindowFunction> {
    FUNCTIONS.iter().filter(|function| function.name == name).collect()
}

/// All window functions.
pub fn all_window_functions() -> impl Iterator<Item = &'static WindowFunction> {
    FUNCTIONS.iter()
}
