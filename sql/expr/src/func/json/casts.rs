//! Casts from `jsonb` to boolean and numeric types, and between `json` and `jsonb`.

use CastContext::{Assignment, Explicit};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{Bool, Float4, Float8, Int2, Int4, Int8, Json, Jsonb, Numeric};
use cairn_sql_types::jsonb::JsonbValue;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, TypeKind};

use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::text;
use crate::func::{CastMethod, cast};

fn cast_scalar(context: &EvalContext, value: &Datum, to: TypeKind) -> Result<Datum> {
    let Datum::Jsonb(value) = value else { unreachable!("the argument is jsonb") };
    let kind = match (value.root().value(), to) {
        (JsonbValue::Null, _) => return Ok(Datum::Null),
        (JsonbValue::Bool(value), TypeKind::Bool) => return Ok(Datum::Bool(value)),
        (JsonbValue::Number(number), TypeKind::Numeric) => return Ok(Datum::numeric(number.to_numeric())),
        (JsonbValue::Number(number), to) if to != Bool => {
            let Some(CastMethod::Call(method)) = cast(Numeric, to).map(|cast| cast.method) else {
                unreachable!("numeric has a cast to every number type")
            };
            let types = [Type::new(Numeric), Type::new(to)];
            return method.call(context, &types, &[Datum::numeric(number.to_numeric())]);
        }
        (JsonbValue::Number(_), _) => "numeric",
        _ => value.root().type_name(),
    };
    let message = format!("cannot cast jsonb {kind} to type {}", to.info().display);
    Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
}

macro_rules! casts {
    ($($name:literal $to:ident;)*) => {
        pub static CASTS: &[(CastContext, Builtin)] = &[
            $((Explicit, Builtin::new($name, &[Jsonb], $to, Body::Context(|c, a| cast_scalar(c, &a[0], $to)))),)*
            (Assignment, Builtin::new("json_to_jsonb", &[Json], Jsonb, Body::Plain(|a| {
                cairn_sql_types::jsonb::Jsonb::parse(text(&a[0])).map(Datum::Jsonb)
            }))),
            (Assignment, Builtin::new("jsonb_to_json", &[Jsonb], Json, Body::Plain(|a| {
                let Datum::Jsonb(value) = &a[0] else { unreachable!("the argument is jsonb") };
                Ok(Datum::text(value.root().to_text()))
            }))),
        ];
    };
}

casts! {
    "bool" Bool;
    "int2" Int2;
    "int4" Int4;
    "int8" Int8;
    "numeric" Numeric;
    "float4" Float4;
    "float8" Float8;
}
