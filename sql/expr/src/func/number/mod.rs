//! Numeric formatting with templates: `to_char` and `to_number` (PostgreSQL manual, "Data Type
//! Formatting Functions").

mod input;
mod output;
mod template;

use cairn_sql_types::builtin::{Float4, Float8, Int4, Int8, Text};
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::{Datum, TypeKind};

use super::args::*;
use super::{Body, Builtin};
use input::to_number;
use output::{float_to_char, integer_to_char, numeric_to_char};

const NUMERIC: TypeKind = TypeKind::Numeric;

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "to_char",
        &[Int4, Text],
        Text,
        Body::Plain(|a| integer_to_char(int4(&a[0]).into(), text(&a[1])).map(Datum::text)),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[Int8, Text],
        Text,
        Body::Plain(|a| integer_to_char(int8(&a[0]), text(&a[1])).map(Datum::text)),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[NUMERIC, Text],
        Text,
        Body::Plain(|a| numeric_to_char(numeric(&a[0]), text(&a[1])).map(Datum::text)),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[Float4, Text],
        Text,
        Body::Plain(|a| float_to_char(float4(&a[0]).into(), 6, text(&a[1])).map(Datum::text)),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[Float8, Text],
        Text,
        Body::Plain(|a| float_to_char(float8(&a[0]), 15, text(&a[1])).map(Datum::text)),
    )
    .stable(),
    Builtin::new(
        "to_number",
        &[Text, Text],
        NUMERIC,
        Body::Plain(|a| {
            let number: Option<Num> = to_number(text(&a[0]), text(&a[1]))?;
            Ok(number.map_or(Datum::Null, Datum::numeric))
        }),
    )
    .stable(),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
