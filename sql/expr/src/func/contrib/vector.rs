//! The functions, operators and casts of the `vector` extension. Follows pgvector 0.8.

use std::sync::Arc;

use cairn_sql_parser::ast::CastContext::{self, Assignment, Implicit};
use cairn_sql_types::bits::Bits;
use cairn_sql_types::builtin::*;
use cairn_sql_types::vector::distance::{Metric, l2_squared, with_aligned};
use cairn_sql_types::vector::{self, check_same_dimensions, data_exception};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};

use crate::func::args::{array, float4, int4, vector as operand};
use crate::func::cast::numeric_to_float4;
use crate::func::{Body, Builtin};

macro_rules! function {
    ($name:expr, [$($arg:ident),*] -> $result:ident, $body:expr) => {
        Builtin::new($name, &[$($arg),*], $result, Body::Plain($body))
    };
}

macro_rules! distance {
    ($name:expr, $kind:ident, $metric:ident) => {
        function!($name, [$kind, $kind] -> Float8, |a| Metric::$metric.distance(&a[0], &a[1]).map(Datum::Float8))
            .operator(Metric::$metric.symbol())
    };
}

/// The functions of all three types.
macro_rules! shared_functions {
    ($kind:ident, $prefix:literal, $norm:literal) => {
        &[
            distance!("l2_distance", $kind, L2),
            distance!(concat!($prefix, "negative_inner_product"), $kind, NegativeInnerProduct),
            distance!("cosine_distance", $kind, Cosine),
            distance!("l1_distance", $kind, L1),
            function!("inner_product", [$kind, $kind] -> Float8, inner_product),
            function!(concat!($prefix, "l2_squared_distance"), [$kind, $kind] -> Float8, squared_distance),
            function!(concat!($prefix, "cmp"), [$kind, $kind] -> Int4, compare),
            function!($norm, [$kind] -> Float8, |a| Ok(Datum::Float8(operand(&a[0]).norm()))),
            function!("l2_normalize", [$kind] -> $kind, |a| operand(&a[0]).normalized().map(Datum::from)),
        ]
    };
}

/// The functions that `sparsevec` lacks.
macro_rules! dense_functions {
    ($kind:ident, $prefix:literal) => {
        &[
            function!("vector_dims", [$kind] -> Int4, |a| Ok(Datum::Int4(operand(&a[0]).dimensions() as i32))),
            function!("binary_quantize", [$kind] -> Bit, binary_quantize),
            function!("subvector", [$kind, Int4, Int4] -> $kind, subvector),
            function!(concat!($prefix, "add"), [$kind, $kind] -> $kind, |a| add(&a[0], &a[1])).operator("+"),
            function!(concat!($prefix, "sub"), [$kind, $kind] -> $kind, subtract).operator("-"),
            function!(concat!($prefix, "mul"), [$kind, $kind] -> $kind, multiply).operator("*"),
            function!(concat!($prefix, "concat"), [$kind, $kind] -> $kind, concatenate).operator("||"),
        ]
    };
}

pub(crate) static LISTS: &[&[Builtin]] = &[
    shared_functions!(Vector, "vector_", "vector_norm"),
    shared_functions!(HalfVec, "halfvec_", "l2_norm"),
    shared_functions!(SparseVec, "sparsevec_", "l2_norm"),
    dense_functions!(Vector, "vector_"),
    dense_functions!(HalfVec, "halfvec_"),
    &[distance!("hamming_distance", Bit, Hamming), distance!("jaccard_distance", Bit, Jaccard)],
];

macro_rules! casts {
    ($($context:ident $($from:ident)|* => $to:ident;)*) => {
        pub(crate) static CASTS: &[(CastContext, Builtin)] = &[$($((
            $context,
            function!(concat!(stringify!($from), "_to_", stringify!($to)), [$from] -> $to, |a| cast(&a[0], $to)),
        ),)*)*];
    };
}

casts! {
    Implicit Vector => Float4Array;
    Implicit Vector => HalfVec;
    Implicit Vector | HalfVec => SparseVec;
    Assignment HalfVec => Float4Array;
    Assignment Int4Array | Float4Array | Float8Array | NumericArray | HalfVec | SparseVec => Vector;
    Assignment Int4Array | Float4Array | Float8Array | NumericArray | SparseVec => HalfVec;
    Assignment Int4Array | Float4Array | Float8Array | NumericArray => SparseVec;
}

fn cast(value: &Datum, to: TypeKind) -> Result<Datum> {
    if let Datum::Vector(from) = value {
        if to == Float4Array {
            return Ok(Datum::array(Float4, from.values().iter().copied().map(Datum::Float4).collect()));
        }
        return from.cast(to).map(Datum::from);
    }
    let from = array(value);
    if from.shape.as_ref().is_some_and(|shape| shape.len() > 1) {
        return Err(data_exception("array must be 1-D"));
    }
    let element = |item: &Datum| match item {
        Datum::Null => Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "array must not contain nulls")),
        Datum::Int4(number) => Ok(*number as f32),
        Datum::Float8(number) => Ok(*number as f32),
        Datum::Numeric(number) => numeric_to_float4(number).map(|number| float4(&number)),
        _ => Ok(float4(item)),
    };
    make(to, from.items.iter().map(element).collect::<Result<_>>()?)
}

fn make(kind: TypeKind, values: Vec<f32>) -> Result<Datum> {
    vector::Vector::new(kind, values).map(Datum::from)
}

fn inner_product(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Float8(-Metric::NegativeInnerProduct.distance(&a[0], &a[1])?))
}

fn squared_distance(a: &[Datum]) -> Result<Datum> {
    with_aligned(operand(&a[0]), operand(&a[1]), |a, b| l2_squared(a, b).into()).map(Datum::Float8)
}

fn compare(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Int4(operand(&a[0]).compare(operand(&a[1])) as i32))
}

fn binary_quantize(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bits(Arc::new(Bits::from_bits(operand(&a[0]).values().iter().map(|value| *value > 0.0)))))
}

fn subvector(a: &[Datum]) -> Result<Datum> {
    let (whole, start) = (operand(&a[0]), i64::from(int4(&a[1])) - 1);
    let end = start + i64::from(int4(&a[2]).max(0));
    let [start, end] = [start, end].map(|bound| bound.clamp(0, whole.dimensions() as i64) as usize);
    make(whole.kind(), whole.values()[start..end].to_vec())
}

fn concatenate(a: &[Datum]) -> Result<Datum> {
    make(operand(&a[0]).kind(), [operand(&a[0]).values(), operand(&a[1]).values()].concat())
}

pub(crate) fn add(a: &Datum, b: &Datum) -> Result<Datum> {
    combine(a, b, |a, b| a + b)
}

fn subtract(a: &[Datum]) -> Result<Datum> {
    combine(&a[0], &a[1], |a, b| a - b)
}

fn multiply(a: &[Datum]) -> Result<Datum> {
    let product = combine(&a[0], &a[1], |a, b| a * b)?;
    let [left, right, result] = [&a[0], &a[1], &product].map(|value| operand(value).values());
    if (0..result.len()).any(|n| result[n] == 0.0 && left[n] != 0.0 && right[n] != 0.0) {
        return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: underflow"));
    }
    Ok(product)
}

/// Applies an operation to the corresponding elements of two dense vectors.
fn combine(a: &Datum, b: &Datum, operation: impl Fn(f32, f32) -> f32) -> Result<Datum> {
    let (kind, a, b) = (operand(a).kind(), operand(a).values(), operand(b).values());
    check_same_dimensions(kind, a.len(), b.len())?;
    let values: Vec<f32> = a.iter().zip(b).map(|(a, b)| vector::round(kind, operation(*a, *b))).collect();
    if values.iter().any(|value| value.is_infinite()) {
        return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "value out of range: overflow"));
    }
    make(kind, values)
}
