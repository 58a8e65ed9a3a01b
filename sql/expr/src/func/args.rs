//! Typed accessors for the arguments of builtins.
//!
//! The binder coerces arguments to the declared types, so any other representation is a bug and
//! causes a panic.

use std::sync::Arc;

use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::vector::Vector;
use cairn_sql_types::{Array, Datum, Interval};

#[cold]
fn mismatch(expected: &str, found: &Datum) -> ! {
    panic!("expected a {expected} argument, found: {found:?}")
}

macro_rules! accessors {
    ($($name:ident $variant:ident $ty:ty;)*) => {
        $(pub fn $name(d: &Datum) -> $ty {
            match d {
                Datum::$variant(v) => *v,
                _ => mismatch(stringify!($name), d),
            }
        })*
    };
}

accessors! {
    boolean Bool bool;
    int2 Int2 i16;
    int4 Int4 i32;
    int8 Int8 i64;
    float4 Float4 f32;
    float8 Float8 f64;
    date Date i32;
    time Time i64;
    timestamp Timestamp i64;
    interval Interval Interval;
    oid Oid u32;
}

pub fn text(d: &Datum) -> &str {
    match d {
        Datum::Text(v) => v,
        _ => mismatch("text", d),
    }
}

pub fn bytea(d: &Datum) -> &[u8] {
    match d {
        Datum::Bytea(v) => v,
        _ => mismatch("bytea", d),
    }
}

pub fn numeric(d: &Datum) -> &Numeric {
    match d {
        Datum::Numeric(v) => v,
        _ => mismatch("numeric", d),
    }
}

pub fn vector(d: &Datum) -> &Vector {
    match d {
        Datum::Vector(v) => v,
        _ => mismatch("vector", d),
    }
}

pub fn coordinates(d: &Datum) -> &[f64] {
    match d {
        Datum::Geometry(v) => v,
        _ => mismatch("geometric", d),
    }
}

pub fn array(d: &Datum) -> &Arc<Array> {
    match d {
        Datum::Array(v) => v,
        _ => mismatch("array", d),
    }
}
