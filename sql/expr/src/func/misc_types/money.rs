//! Functions, operators and casts for `money`.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{Float4, Float8, Int2, Int4, Int8, Money, Text};
use cairn_sql_types::numeric::Numeric as Num;
use cairn_sql_types::{Datum, Result, TypeKind};
use num_bigint::BigInt;

use crate::func::args::*;
use crate::func::math::{division_by_zero, out_of_range};
use crate::func::{Body, Builtin};

const NUMERIC: TypeKind = TypeKind::Numeric;

pub(super) static FUNCTIONS: &[Builtin] = &[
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
    Builtin::new("cash_words", &[Money], Text, Body::Plain(|a| Ok(Datum::text(cash_words(int8(&a[0])))))),
];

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
];

/// Defines `money * n`, `n * money` and `money / n` for each number type.
macro_rules! scaling {
    ($($kind:ident $get:ident $name:literal |$cents:ident, $number:ident| $product:expr, $quotient:expr;)*) => {
        pub(super) static SCALING: &[Builtin] = &[$(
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

scaling! {
    Float8 float8 "flt8" |cents, by| money_mul_float(cents, by), money_div_float(cents, by);
    Float4 float4 "flt4" |cents, by| money_mul_float(cents, by.into()), money_div_float(cents, by.into());
    Int8 int8 "int8" |cents, by| money_mul_int(cents, by), money_div_int(cents, by);
    Int4 int4 "int4" |cents, by| money_mul_int(cents, by.into()), money_div_int(cents, by.into());
    Int2 int2 "int2" |cents, by| money_mul_int(cents, by.into()), money_div_int(cents, by.into());
}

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
    if by == 0 { Err(division_by_zero()) } else { money_or_overflow(cents.checked_div(by)) }
}

fn money_mul_int(amount: i64, by: i64) -> Result<Datum> {
    money_or_overflow(amount.checked_mul(by))
}

/// Converts a `numeric` amount to `money`, rounding to whole cents.
fn numeric_to_money(amount: &Num) -> Result<Datum> {
    let cents = amount.mul(&Num::from(100i64))?.round(0)?;
    cents.to_i64("bigint").map(Datum::Int8)
}

fn int_to_money(amount: i64) -> Result<Datum> {
    amount.checked_mul(100).map(Datum::Int8).ok_or_else(|| out_of_range("bigint"))
}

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
