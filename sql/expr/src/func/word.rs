//! Functions and operators of money, of places in the log, of transactions' ids and snapshots, and of hardware addresses
//! of eight bytes.

use num_bigint::BigInt;
use num_traits::ToPrimitive;

use super::args::*;
use super::math::{division_by_zero, out_of_range};
use super::table::TableFunction;
use super::{Body, Builtin};
use crate::ast::CastContext;
use crate::types::builtin::{
    Bool, Float4, Float8, Int2, Int4, Int8, MacAddr, MacAddr8, Money, PgLsn, PgSnapshot, Text, TxidSnapshot,
    Xid, Xid8,
};
use crate::types::numeric::Numeric as Num;
use crate::types::snapshot::Snapshot;
use crate::types::word::{from_unsigned, to_unsigned};
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

const NUMERIC: TypeKind = TypeKind::Numeric;

fn cents(amount: Option<i64>) -> Result<Datum> {
    amount.map(Datum::Int8).ok_or_else(|| out_of_range("money"))
}

/// An amount that was computed, rounded.
fn rounded(amount: f64) -> Result<Datum> {
    let amount = amount.round_ties_even();
    let is_inside = amount >= i64::MIN as f64 && amount < i64::MAX as f64;
    cents(is_inside.then_some(amount as i64))
}

fn times(cents: i64, factor: f64) -> Result<Datum> {
    rounded(cents as f64 * factor)
}

fn divided(cents: i64, by: f64) -> Result<Datum> {
    if by == 0.0 { Err(division_by_zero()) } else { rounded(cents as f64 / by) }
}

fn divided_whole(cents: i64, by: i64) -> Result<Datum> {
    if by == 0 { Err(division_by_zero()) } else { Ok(Datum::Int8(cents.wrapping_div(by))) }
}

fn whole(amount: i64, by: i64) -> Result<Datum> {
    cents(amount.checked_mul(by))
}

/// Amounts times numbers of each type, from both sides, and divided by them.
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
    Float8 float8 "flt8" |cents, by| times(cents, by), divided(cents, by);
    Float4 float4 "flt4" |cents, by| times(cents, by.into()), divided(cents, by.into());
    Int8 int8 "int8" |cents, by| whole(cents, by), divided_whole(cents, by);
    Int4 int4 "int4" |cents, by| whole(cents, by.into()), divided_whole(cents, by.into());
    Int2 int2 "int2" |cents, by| whole(cents, by.into()), divided_whole(cents, by.into());
}

/// The cents of a number.
fn money_of(amount: &Num) -> Result<Datum> {
    let cents = amount.mul(&Num::from(100i64))?.round(0)?;
    cents.to_i64("bigint").map(Datum::Int8)
}

fn money_of_integer(amount: i64) -> Result<Datum> {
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
        Builtin::new("numeric_to_money", &[NUMERIC], Money, Body::Plain(|a| money_of(numeric(&a[0])))),
    ),
    (
        CastContext::Assignment,
        Builtin::new("int4_to_money", &[Int4], Money, Body::Plain(|a| money_of_integer(int4(&a[0]).into()))),
    ),
    (
        CastContext::Assignment,
        Builtin::new("int8_to_money", &[Int8], Money, Body::Plain(|a| money_of_integer(int8(&a[0])))),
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
                    unreachable!("it is declared over macaddr")
                };
                Ok(address([a, b, c, 0xff, 0xfe, d, e, f]))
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
                match bytes(&args[0]) {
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

fn bytes(value: &Datum) -> [u8; 8] {
    to_unsigned(int8(value)).to_be_bytes()
}

fn address(bytes: [u8; 8]) -> Datum {
    Datum::Int8(from_unsigned(u64::from_be_bytes(bytes)))
}

/// A place of the log moved by so many bytes.
fn moved(place: &Datum, distance: &Num) -> Result<Datum> {
    let fail = |message: &str| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.to_owned()));
    match distance {
        Num::NaN => return fail("cannot add NaN to pg_lsn"),
        Num::Finite(_) => {}
        _ => return fail("cannot add infinity to pg_lsn"),
    }
    lsn_of(&Num::from(i128::from(to_unsigned(int8(place)))).add(distance)?)
}

fn lsn_of(value: &Num) -> Result<Datum> {
    let refused =
        |what| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("cannot convert {what} to pg_lsn"));
    let exact = match value {
        Num::NaN => return Err(refused("NaN")),
        Num::Finite(_) => value.round(0)?,
        _ => return Err(refused("infinity")),
    };
    let Num::Finite(exact) = &exact else { return Err(refused("infinity")) };
    let place = exact.with_scale(0).as_bigint_and_exponent().0.to_u64();
    let out_of_range = || SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "pg_lsn out of range");
    place.map(|place| Datum::Int8(from_unsigned(place))).ok_or_else(out_of_range)
}

fn distance(a: &Datum, b: &Datum) -> Datum {
    let place = |value: &Datum| i128::from(to_unsigned(int8(value)));
    Datum::numeric(Num::from(place(a) - place(b)))
}

/// A text that the type has checked.
fn snapshot(value: &Datum) -> Result<Snapshot> {
    Snapshot::parse(text(value), PgSnapshot)
}

/// What is asked of snapshots, by either name, with ids of either type.
macro_rules! snapshots {
    ($($prefix:literal $kind:ident $id:ident $to:expr, $from:expr, $sees:literal;)*) => {
        static SNAPSHOTS: &[Builtin] = &[$(
            Builtin::new(concat!($prefix, "_snapshot_xmin"), &[$kind], $id,
                Body::Plain(|a| Ok(Datum::Int8($to(snapshot(&a[0])?.least))))),
            Builtin::new(concat!($prefix, "_snapshot_xmax"), &[$kind], $id,
                Body::Plain(|a| Ok(Datum::Int8($to(snapshot(&a[0])?.end))))),
            Builtin::new($sees, &[$id, $kind], Bool,
                Body::Plain(|a| Ok(Datum::Bool(snapshot(&a[1])?.sees($from(int8(&a[0]))))))),
        )*];

        pub(super) static SETS: &[TableFunction] = &[$(
            TableFunction::new(concat!($prefix, "_snapshot_xip"), &[$kind], &[(concat!($prefix, "_snapshot_xip"), $id)], |_, a| {
                let open = snapshot(&a[0])?.open;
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
        Body::Plain(|a| cents(int8(&a[0]).checked_add(int8(&a[1])))),
    )
    .operator("+"),
    Builtin::new(
        "cash_mi",
        &[Money, Money],
        Money,
        Body::Plain(|a| cents(int8(&a[0]).checked_sub(int8(&a[1])))),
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
    Builtin::new("cash_words", &[Money], Text, Body::Plain(|a| Ok(Datum::text(in_words(int8(&a[0])))))),
    Builtin::new("pg_lsn_mi", &[PgLsn, PgLsn], NUMERIC, Body::Plain(|a| Ok(distance(&a[0], &a[1]))))
        .operator("-"),
    Builtin::new("pg_wal_lsn_diff", &[PgLsn, PgLsn], NUMERIC, Body::Plain(|a| Ok(distance(&a[0], &a[1])))),
    Builtin::new("pg_lsn_pli", &[PgLsn, NUMERIC], PgLsn, Body::Plain(|a| moved(&a[0], numeric(&a[1]))))
        .operator("+"),
    Builtin::new(
        "numeric_pl_pg_lsn",
        &[NUMERIC, PgLsn],
        PgLsn,
        Body::Plain(|a| moved(&a[1], numeric(&a[0]))),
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
            distance => moved(&a[0], &distance.neg()),
        }),
    )
    .operator("-"),
    Builtin::new("pg_lsn", &[NUMERIC], PgLsn, Body::Plain(|a| lsn_of(numeric(&a[0])))),
    Builtin::new(
        "macaddr8_not",
        &[MacAddr8],
        MacAddr8,
        Body::Plain(|a| Ok(address(bytes(&a[0]).map(|b| !b)))),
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
            let [a, b, c, ..] = bytes(&args[0]);
            Ok(address([a, b, c, 0, 0, 0, 0, 0]))
        }),
    ),
    Builtin::new(
        "macaddr8_set7bit",
        &[MacAddr8],
        MacAddr8,
        Body::Plain(|a| {
            let mut bytes = bytes(&a[0]);
            bytes[0] |= 2;
            Ok(address(bytes))
        }),
    ),
];

pub(super) static LISTS: &[&[Builtin]] = &[AMOUNTS, SNAPSHOTS, OTHERS];

/// An amount as on a cheque.
fn in_words(cents: i64) -> String {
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
    // As PostgreSQL does, with a blank for what is not there.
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
