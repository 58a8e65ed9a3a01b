//! Functions, operators and casts for `money`, `pg_lsn`, `xid8`, transaction snapshots and
//! `macaddr8`.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{
    Bool, Float4, Float8, Int2, Int4, Int8, MacAddr, MacAddr8, Money, PgLsn, PgSnapshot, Text, TxidSnapshot,
    Xid, Xid8,
};
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::packed64::{from_unsigned, to_unsigned};
use cairn_sql_types::snapshot::XidSnapshot;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};
use num_bigint::BigInt;
use num_traits::ToPrimitive;

use super::args::*;
use super::math::{division_by_zero, out_of_range};
use super::table::TableFunction;
use super::{Body, Builtin};

const NUMERIC: TypeKind = TypeKind::Numeric;

fn money_or_overflow(amount: Option<i64>) -> Result<Datum> {
    amount.map(Datum::Int8).ok_or_else(|| out_of_range("money"))
}

/// Rounds a number of cents to `money`, with ties to even.
fn round_money(amount: f64) -> Result<Datum> {
    let amount = amount.round_ties_even();
    let in_range = amount >= i64::MIN as f64 && amount < i64::MAX as f64;
    money_or_overflow(in_range.then_some(amount as i64))
}

fn money_mul_float(cents: i64, factor: f64) -> Result<Datum> {
    round_money(cents as f64 * factor)
}

fn money_div_float(cents: i64, by: f64) -> Result<Datum> {
    if by == 0.0 { Err(division_by_zero()) } else { round_money(cents as f64 / by) }
}

fn money_div_int(cents: i64, by: i64) -> Result<Datum> {
    if by == 0 { Err(division_by_zero()) } else { Ok(Datum::Int8(cents.wrapping_div(by))) }
}

fn money_mul_int(amount: i64, by: i64) -> Result<Datum> {
    money_or_overflow(amount.checked_mul(by))
}

/// Defines `money * n`, `n * money` and `money / n` for each number type.
macro_rules! amounts {
    ($($kind:ident $get:ident $name:literal |$cents:ident, $number:ident| $product:expr, $quotient:expr;)*) => {
        static AMOUNTS: &[Builtin] = &[$(
            Builtin::new(concat!("cash_mul_", $name), &[Money, $kind], Money, Body::Plain(|a| {
                let ($cents, $number) = (int8(&a[0]), $get(&a[1]));
                $product
            })).operator("*"),
            Builtin::new(concat!($name, "_mul_cash"), &[$kind, Money], Money, Body::Plain(|a| {
                let ($cents, $number) = (int8(&a[1]), $get(&a[0]));
                $product
            })).operator("*"),
            Builtin::new(concat!("cash_div_", $name), &[Money, $kind], Money, Body::Plain(|a| {
                let ($cents, $number) = (int8(&a[0]), $get(&a[1]));
                $quotient
            })).operator("/"),
        )*];
    };
}

amounts! {
    Float8 float8 "flt8" |cents, by| money_mul_float(cents, by), money_div_float(cents, by);
    Float4 float4 "flt4" |cents, by| money_mul_float(cents, by.into()), money_div_float(cents, by.into());
    Int8 int8 "int8" |cents, by| money_mul_int(cents, by), money_div_int(cents, by);
    Int4 int4 "int4" |cents, by| money_mul_int(cents, by.into()), money_div_int(cents, by.into());
    Int2 int2 "int2" |cents, by| money_mul_int(cents, by.into()), money_div_int(cents, by.into());
}

/// Converts a `numeric` amount to `money`, rounding to whole cents.
fn numeric_to_money(amount: &Num) -> Result<Datum> {
    let cents = amount.mul(&Num::from(100i64))?.round(0)?;
    cents.to_i64("bigint").map(Datum::Int8)
}

fn int_to_money(amount: i64) -> Result<Datum> {
    amount.checked_mul(100).map(Datum::Int8).ok_or_else(|| out_of_range("bigint"))
}

pub(super) static CASTS: &[(CastContext, Builtin)] = &[
    (
        CastContext::Assignment,
        Builtin::new(
            "money_to_numeric",
            &[Money],
            NUMERIC,
            Body::Plain(|a| Num::new(BigInt::from(int8(&a[0])), 2).map(Datum::numeric)),
        ),
    ),
    (
        CastContext::Assignment,
        Builtin::new(
            "numeric_to_money",
            &[NUMERIC],
            Money,
            Body::Plain(|a| numeric_to_money(numeric(&a[0]))),
        ),
    ),
    (
        CastContext::Assignment,
        Builtin::new("int4_to_money", &[Int4], Money, Body::Plain(|a| int_to_money(int4(&a[0]).into()))),
    ),
    (
        CastContext::Assignment,
        Builtin::new("int8_to_money", &[Int8], Money, Body::Plain(|a| int_to_money(int8(&a[0])))),
    ),
    (
        CastContext::Explicit,
        Builtin::new(
            "xid8_to_xid",
            &[Xid8],
            Xid,
            Body::Plain(|a| Ok(Datum::Oid(to_unsigned(int8(&a[0])) as u32))),
        ),
    ),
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

/// Adds a number of bytes to an LSN.
fn lsn_add(lsn: &Datum, distance: &Num) -> Result<Datum> {
    let fail = |message: &str| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.to_owned()));
    match distance {
        Num::NaN => return fail("cannot add NaN to pg_lsn"),
        Num::Finite(_) => {}
        _ => return fail("cannot add infinity to pg_lsn"),
    }
    numeric_to_lsn(&Num::from(i128::from(to_unsigned(int8(lsn)))).add(distance)?)
}

fn numeric_to_lsn(value: &Num) -> Result<Datum> {
    let unsupported =
        |what| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("cannot convert {what} to pg_lsn"));
    let exact = match value {
        Num::NaN => return Err(unsupported("NaN")),
        Num::Finite(_) => value.round(0)?,
        _ => return Err(unsupported("infinity")),
    };
    let Num::Finite(exact) = &exact else { return Err(unsupported("infinity")) };
    let lsn = exact.with_scale(0).as_bigint_and_exponent().0.to_u64();
    let out_of_range = || SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "pg_lsn out of range");
    lsn.map(|lsn| Datum::Int8(from_unsigned(lsn))).ok_or_else(out_of_range)
}

fn lsn_diff(a: &Datum, b: &Datum) -> Datum {
    let lsn = |value: &Datum| i128::from(to_unsigned(int8(value)));
    Datum::numeric(Num::from(lsn(a) - lsn(b)))
}

/// Parses a snapshot argument. The type's input function has already validated the text.
fn snapshot(value: &Datum) -> Result<XidSnapshot> {
    XidSnapshot::parse(text(value), PgSnapshot)
}

/// Defines the snapshot accessors in their `pg_*` (`xid8`) and `txid_*` (`bigint`) forms.
macro_rules! snapshots {
    ($($prefix:literal $kind:ident $id:ident $to:expr, $from:expr, $sees:literal;)*) => {
        static SNAPSHOTS: &[Builtin] = &[$(
            Builtin::new(concat!($prefix, "_snapshot_xmin"), &[$kind], $id,
                Body::Plain(|a| Ok(Datum::Int8($to(snapshot(&a[0])?.xmin))))),
            Builtin::new(concat!($prefix, "_snapshot_xmax"), &[$kind], $id,
                Body::Plain(|a| Ok(Datum::Int8($to(snapshot(&a[0])?.xmax))))),
            Builtin::new($sees, &[$id, $kind], Bool,
                Body::Plain(|a| Ok(Datum::Bool(snapshot(&a[1])?.is_visible($from(int8(&a[0]))))))),
        )*];

        pub(super) static SETS: &[TableFunction] = &[$(
            TableFunction::new(concat!($prefix, "_snapshot_xip"), &[$kind], &[(concat!($prefix, "_snapshot_xip"), $id)], |_, a| {
                let open = snapshot(&a[0])?.in_progress;
                Ok(Box::new(open.into_iter().map(|id| Ok(vec![Datum::Int8($to(id))]))))
            }),
        )*];
    };
}

fn signed(id: u64) -> i64 {
    id as i64
}

fn unsigned(id: i64) -> u64 {
    id as u64
}

snapshots! {
    "pg" PgSnapshot Xid8 from_unsigned, to_unsigned, "pg_visible_in_snapshot";
    "txid" TxidSnapshot Int8 signed, unsigned, "txid_visible_in_snapshot";
}

static OTHERS: &[Builtin] = &[
    Builtin::new(
        "cash_pl",
        &[Money, Money],
        Money,
        Body::Plain(|a| money_or_overflow(int8(&a[0]).checked_add(int8(&a[1])))),
    )
    .operator("+"),
    Builtin::new(
        "cash_mi",
        &[Money, Money],
        Money,
        Body::Plain(|a| money_or_overflow(int8(&a[0]).checked_sub(int8(&a[1])))),
    )
    .operator("-"),
    Builtin::new(
        "cash_div_cash",
        &[Money, Money],
        Float8,
        Body::Plain(|a| match int8(&a[1]) {
            0 => Err(division_by_zero()),
            by => Ok(Datum::Float8(int8(&a[0]) as f64 / by as f64)),
        }),
    )
    .operator("/"),
    Builtin::new(
        "cashlarger",
        &[Money, Money],
        Money,
        Body::Plain(|a| Ok(Datum::Int8(int8(&a[0]).max(int8(&a[1]))))),
    ),
    Builtin::new(
        "cashsmaller",
        &[Money, Money],
        Money,
        Body::Plain(|a| Ok(Datum::Int8(int8(&a[0]).min(int8(&a[1]))))),
    ),
    Builtin::new(
        "xid8cmp",
        &[Xid8, Xid8],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(int8(&a[0]).cmp(&int8(&a[1])) as i32))),
    ),
    Builtin::new("cash_words", &[Money], Text, Body::Plain(|a| Ok(Datum::text(cash_words(int8(&a[0])))))),
    Builtin::new("pg_lsn_mi", &[PgLsn, PgLsn], NUMERIC, Body::Plain(|a| Ok(lsn_diff(&a[0], &a[1]))))
        .operator("-"),
    Builtin::new("pg_wal_lsn_diff", &[PgLsn, PgLsn], NUMERIC, Body::Plain(|a| Ok(lsn_diff(&a[0], &a[1])))),
    Builtin::new("pg_lsn_pli", &[PgLsn, NUMERIC], PgLsn, Body::Plain(|a| lsn_add(&a[0], numeric(&a[1]))))
        .operator("+"),
    Builtin::new(
        "numeric_pl_pg_lsn",
        &[NUMERIC, PgLsn],
        PgLsn,
        Body::Plain(|a| lsn_add(&a[1], numeric(&a[0]))),
    )
    .operator("+"),
    Builtin::new(
        "pg_lsn_mii",
        &[PgLsn, NUMERIC],
        PgLsn,
        Body::Plain(|a| match numeric(&a[1]) {
            Num::NaN => {
                Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "cannot subtract NaN from pg_lsn"))
            }
            distance => lsn_add(&a[0], &distance.neg()),
        }),
    )
    .operator("-"),
    Builtin::new("pg_lsn", &[NUMERIC], PgLsn, Body::Plain(|a| numeric_to_lsn(numeric(&a[0])))),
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

pub(super) static LISTS: &[&[Builtin]] = &[AMOUNTS, SNAPSHOTS, OTHERS];

/// Spells out an amount of money in English words.
fn cash_words(cents: i64) -> String {
    const SMALL: [&str; 28] = [
        "zero",
        "one",
        "two",
        "three",
        "four",
        "five",
        "six",
        "seven",
        "eight",
        "nine",
        "ten",
        "eleven",
        "twelve",
        "thirteen",
        "fourteen",
        "fifteen",
        "sixteen",
        "seventeen",
        "eighteen",
        "nineteen",
        "twenty",
        "thirty",
        "forty",
        "fifty",
        "sixty",
        "seventy",
        "eighty",
        "ninety",
    ];
    fn below_thousand(n: u64) -> String {
        let (hundreds, rest) = (n / 100, n % 100);
        let rest = match rest {
            0 if hundreds > 0 => String::new(),
            0..=20 => SMALL[rest as usize].to_owned(),
            _ if rest % 10 == 0 => SMALL[rest as usize / 10 + 18].to_owned(),
            _ => format!("{} {}", SMALL[rest as usize / 10 + 18], SMALL[rest as usize % 10]),
        };
        match (hundreds, rest.is_empty()) {
            (0, _) => rest,
            (_, true) => format!("{} hundred", SMALL[hundreds as usize]),
            _ => format!("{} hundred {rest}", SMALL[hundreds as usize]),
        }
    }
    let (dollars, rest) = (cents.unsigned_abs() / 100, cents.unsigned_abs() % 100);
    let mut parts = Vec::new();
    if cents < 0 {
        parts.push("minus".to_owned());
    }
    let scales =
        [(1_000_000_000_000_000, "quadrillion"), (1_000_000_000_000, "trillion"), (1_000_000_000, "billion")];
    for (scale, name) in scales.into_iter().chain([(1_000_000, "million"), (1000, "thousand")]) {
        let count = dollars / scale % 1000;
        if count > 0 {
            parts.push(format!("{} {name}", below_thousand(count)));
        }
    }
    // If the last three digits are zero, PostgreSQL emits an extra space here.
    parts.push(if dollars.is_multiple_of(1000) && dollars > 0 {
        String::new()
    } else {
        below_thousand(dollars % 1000)
    });
    parts.push(if dollars == 1 { "dollar and" } else { "dollars and" }.to_owned());
    parts.push(below_thousand(rest));
    parts.push(if rest == 1 { "cent" } else { "cents" }.to_owned());
    let text = parts.join(" ");
    text[..1].to_uppercase() + &text[1..]
}
