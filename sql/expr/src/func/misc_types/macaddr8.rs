//! Functions, operators and casts for `macaddr8`.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{MacAddr, MacAddr8};
use cairn_sql_types::packed64::{from_unsigned, to_unsigned};
use cairn_sql_types::{Datum, SqlError, SqlState};

use crate::func::args::*;
use crate::func::{Body, Builtin};

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "macaddr8_not",
        &[MacAddr8],
        MacAddr8,
        Body::Plain(|a| Ok(macaddr8_datum(macaddr8_bytes(&a[0]).map(|b| !b)))),
    )
    .operator("~"),
    Builtin::new(
        "macaddr8_and",
        &[MacAddr8, MacAddr8],
        MacAddr8,
        Body::Plain(|a| Ok(Datum::Int8(from_unsigned(to_unsigned(int8(&a[0])) & to_unsigned(int8(&a[1])))))),
    )
    .operator("&"),
    Builtin::new(
        "macaddr8_or",
        &[MacAddr8, MacAddr8],
        MacAddr8,
        Body::Plain(|a| Ok(Datum::Int8(from_unsigned(to_unsigned(int8(&a[0])) | to_unsigned(int8(&a[1])))))),
    )
    .operator("|"),
    Builtin::new(
        "trunc",
        &[MacAddr8],
        MacAddr8,
        Body::Plain(|args| {
            let [a, b, c, ..] = macaddr8_bytes(&args[0]);
            Ok(macaddr8_datum([a, b, c, 0, 0, 0, 0, 0]))
        }),
    ),
    Builtin::new(
        "macaddr8_set7bit",
        &[MacAddr8],
        MacAddr8,
        Body::Plain(|a| {
            let mut bytes = macaddr8_bytes(&a[0]);
            bytes[0] |= 2;
            Ok(macaddr8_datum(bytes))
        }),
    ),
];

pub(super) static CASTS: &[(CastContext, Builtin)] = &[
    (
        CastContext::Implicit,
        Builtin::new(
            "macaddr_to_macaddr8",
            &[MacAddr],
            MacAddr8,
            Body::Plain(|args| {
                let Datum::MacAddr([a, b, c, d, e, f]) = args[0] else {
                    unreachable!("the cast is declared over macaddr")
                };
                Ok(macaddr8_datum([a, b, c, 0xff, 0xfe, d, e, f]))
            }),
        ),
    ),
    (
        CastContext::Implicit,
        Builtin::new(
            "macaddr8_to_macaddr",
            &[MacAddr8],
            MacAddr,
            Body::Plain(|args| {
                match macaddr8_bytes(&args[0]) {
                [a, b, c, 0xff, 0xfe, d, e, f] => Ok(Datum::MacAddr([a, b, c, d, e, f])),
                _ => Err(SqlError::new(
                    SqlState::NUMERIC_OUT_OF_RANGE,
                    "macaddr8 data out of range to convert to macaddr",
                )
                .hint("Only addresses that have FF and FE as values in the 4th and 5th bytes from the left, for example xx:xx:xx:ff:fe:xx:xx:xx, are eligible to be converted from macaddr8 to macaddr.")),
            }
            }),
        ),
    ),
];

fn macaddr8_bytes(value: &Datum) -> [u8; 8] {
    to_unsigned(int8(value)).to_be_bytes()
}

fn macaddr8_datum(bytes: [u8; 8]) -> Datum {
    Datum::Int8(from_unsigned(u64::from_be_bytes(bytes)))
}
