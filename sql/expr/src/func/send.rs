//! Binary output functions such as `float8send`, which return a value in the wire protocol's binary
//! format.

use cairn_sql_types::builtin::*;
use cairn_sql_types::{Datum, write_binary};

use super::{Body, Builtin};

macro_rules! sends {
    ($($kind:ident $name:literal;)*) => {
        static FUNCTIONS: &[Builtin] = &[$(
            Builtin::new($name, &[$kind], Bytea, Body::Typed(|context, types, a| {
                let mut out = Vec::new();
                write_binary(&a[0], types[0], &context.text, &mut out);
                Ok(Datum::Bytea(out.into()))
            })),
        )*];
    };
}

sends! {
    Bool "boolsend";
    Int2 "int2send";
    Int4 "int4send";
    Int8 "int8send";
    Float4 "float4send";
    Float8 "float8send";
    Numeric "numeric_send";
    Text "textsend";
    Varchar "varcharsend";
    Bpchar "bpcharsend";
    Citext "citextsend";
    Hstore "hstore_send";
    Ltree "ltree_send";
    Lquery "lquery_send";
    Ltxtquery "ltxtq_send";
    Cube "cube_send";
    Vector "vector_send";
    HalfVec "halfvec_send";
    SparseVec "sparsevec_send";
    Name "namesend";
    Bytea "byteasend";
    Uuid "uuid_send";
    Date "date_send";
    Time "time_send";
    TimeTz "timetz_send";
    Timestamp "timestamp_send";
    TimestampTz "timestamptz_send";
    Interval "interval_send";
    Json "json_send";
    Xml "xml_send";
    Jsonb "jsonb_send";
    TsVector "tsvectorsend";
    TsQuery "tsquerysend";
    AnyArray "array_send";
    Record "record_send";
}

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
