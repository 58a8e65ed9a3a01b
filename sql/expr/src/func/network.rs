//! Functions, operators and casts for `inet`, `cidr` and `macaddr` (PostgreSQL manual, "Network
//! Address Functions and Operators").

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{Bool, Cidr, Inet, Int4, Int8, MacAddr, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, network};

use super::args::*;
use super::{Body, Builtin};

fn inet(value: &Datum) -> network::Inet {
    match value {
        Datum::Inet(value) => *value,
        other => unreachable!("expected an inet argument, found {other:?}"),
    }
}

fn macaddr(value: &Datum) -> [u8; 6] {
    match value {
        Datum::MacAddr(value) => *value,
        other => unreachable!("expected a macaddr argument, found {other:?}"),
    }
}

fn invalid_parameter(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.into())
}

fn same_family(a: &Datum, b: &Datum, verb: &str) -> Result<(network::Inet, network::Inet)> {
    let (a, b) = (inet(a), inet(b));
    if a.is_v6 == b.is_v6 {
        return Ok((a, b));
    }
    Err(invalid_parameter(format!("cannot {verb} inet values of different sizes")))
}

fn add_offset(value: network::Inet, offset: i64) -> Result<Datum> {
    let address =
        value.address().checked_add_signed(offset.into()).filter(|address| *address <= value.full_mask());
    let out_of_range = || SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "result is out of range");
    Ok(Datum::Inet(value.with_address(address.ok_or_else(out_of_range)?)))
}

fn set_masklen(value: network::Inet, length: i32) -> Result<network::Inet> {
    let bits = match length {
        -1 => value.width(),
        length => u8::try_from(length)
            .ok()
            .filter(|bits| *bits <= value.width())
            .ok_or_else(|| invalid_parameter(format!("invalid mask length: {length}")))?,
    };
    Ok(network::Inet { bits, ..value })
}

/// Returns `address` as an `inet` with a full-length prefix, in the address family of `template`.
/// Used for `netmask` and `hostmask`.
fn mask_datum(template: network::Inet, address: u128) -> Datum {
    Datum::Inet(network::Inet { bits: template.width(), ..template.with_address(address) })
}

fn merge(a: network::Inet, b: network::Inet) -> Result<Datum> {
    if a.is_v6 != b.is_v6 {
        return Err(invalid_parameter("cannot merge addresses from different families"));
    }
    let differing = 128 - (a.address() ^ b.address()).leading_zeros() as u8;
    let bits = a.bits.min(b.bits).min(a.width() - differing);
    Ok(Datum::Inet(network::Inet { bits, ..a }.network()))
}

macro_rules! comparisons {
    ($($name:literal $symbol:literal |$a:ident, $b:ident| $test:expr;)*) => {
        static TESTS: &[Builtin] = &[$(
            Builtin::new($name, &[Inet, Inet], Bool, Body::Plain(|args| {
                let ($a, $b) = (inet(&args[0]), inet(&args[1]));
                Ok(Datum::Bool($test))
            }))
            .operator($symbol),
        )*];
    };
}

comparisons! {
    "network_sub" "<<" |a, b| b.contains(a) && a.bits > b.bits;
    "network_subeq" "<<=" |a, b| b.contains(a);
    "network_sup" ">>" |a, b| a.contains(b) && a.bits < b.bits;
    "network_supeq" ">>=" |a, b| a.contains(b);
    "network_overlap" "&&" |a, b| a.contains(b) || b.contains(a);
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "inetnot",
        &[Inet],
        Inet,
        Body::Plain(|a| {
            let a = inet(&a[0]);
            Ok(Datum::Inet(a.with_address(!a.address() & a.full_mask())))
        }),
    )
    .operator("~"),
    Builtin::new(
        "inetand",
        &[Inet, Inet],
        Inet,
        Body::Plain(|a| {
            let (a, b) = same_family(&a[0], &a[1], "AND")?;
            Ok(Datum::Inet(network::Inet {
                bits: a.bits.max(b.bits),
                ..a.with_address(a.address() & b.address())
            }))
        }),
    )
    .operator("&"),
    Builtin::new(
        "inetor",
        &[Inet, Inet],
        Inet,
        Body::Plain(|a| {
            let (a, b) = same_family(&a[0], &a[1], "OR")?;
            Ok(Datum::Inet(network::Inet {
                bits: a.bits.max(b.bits),
                ..a.with_address(a.address() | b.address())
            }))
        }),
    )
    .operator("|"),
    Builtin::new("inetpl", &[Inet, Int8], Inet, Body::Plain(|a| add_offset(inet(&a[0]), int8(&a[1]))))
        .operator("+"),
    Builtin::new("int8pl_inet", &[Int8, Inet], Inet, Body::Plain(|a| add_offset(inet(&a[1]), int8(&a[0]))))
        .operator("+"),
    Builtin::new(
        "inetmi_int8",
        &[Inet, Int8],
        Inet,
        Body::Plain(|a| add_offset(inet(&a[0]), int8(&a[1]).checked_neg().unwrap_or(i64::MAX))),
    )
    .operator("-"),
    Builtin::new(
        "inetmi",
        &[Inet, Inet],
        Int8,
        Body::Plain(|a| {
            let (a, b) = same_family(&a[0], &a[1], "subtract")?;
            let offset = (a.address() as i128).wrapping_sub(b.address() as i128);
            let fits = (a.address() >= b.address()) == (offset >= 0);
            i64::try_from(offset)
                .ok()
                .filter(|_| fits)
                .map(Datum::Int8)
                .ok_or_else(|| SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "result is out of range"))
        }),
    )
    .operator("-"),
    Builtin::new("abbrev", &[Inet], Text, Body::Plain(|a| Ok(Datum::text(inet(&a[0]).to_text(false))))),
    Builtin::new("abbrev", &[Cidr], Text, Body::Plain(|a| Ok(Datum::text(inet(&a[0]).abbreviated())))),
    Builtin::new(
        "broadcast",
        &[Inet],
        Inet,
        Body::Plain(|a| {
            let a = inet(&a[0]);
            Ok(Datum::Inet(a.with_address(a.address() | a.host_mask())))
        }),
    ),
    Builtin::new(
        "family",
        &[Inet],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(if inet(&a[0]).is_v6 { 6 } else { 4 }))),
    ),
    Builtin::new("host", &[Inet], Text, Body::Plain(|a| Ok(Datum::text(inet(&a[0]).host())))),
    Builtin::new(
        "hostmask",
        &[Inet],
        Inet,
        Body::Plain(|a| Ok(mask_datum(inet(&a[0]), inet(&a[0]).host_mask()))),
    ),
    Builtin::new("masklen", &[Inet], Int4, Body::Plain(|a| Ok(Datum::Int4(inet(&a[0]).bits.into())))),
    Builtin::new(
        "netmask",
        &[Inet],
        Inet,
        Body::Plain(|a| {
            let a = inet(&a[0]);
            Ok(mask_datum(a, a.full_mask() & !a.host_mask()))
        }),
    ),
    Builtin::new("network", &[Inet], Cidr, Body::Plain(|a| Ok(Datum::Inet(inet(&a[0]).network())))),
    Builtin::new(
        "set_masklen",
        &[Inet, Int4],
        Inet,
        Body::Plain(|a| set_masklen(inet(&a[0]), int4(&a[1])).map(Datum::Inet)),
    ),
    Builtin::new(
        "set_masklen",
        &[Cidr, Int4],
        Cidr,
        Body::Plain(|a| Ok(Datum::Inet(set_masklen(inet(&a[0]), int4(&a[1]))?.network()))),
    ),
    Builtin::new("text", &[Inet], Text, Body::Plain(|a| Ok(Datum::text(inet(&a[0]).to_text_with_prefix())))),
    Builtin::new("inet_merge", &[Inet, Inet], Cidr, Body::Plain(|a| merge(inet(&a[0]), inet(&a[1])))),
    Builtin::new(
        "inet_same_family",
        &[Inet, Inet],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(inet(&a[0]).is_v6 == inet(&a[1]).is_v6))),
    ),
    Builtin::new(
        "macaddr_not",
        &[MacAddr],
        MacAddr,
        Body::Plain(|a| Ok(Datum::MacAddr(macaddr(&a[0]).map(|b| !b)))),
    )
    .operator("~"),
    Builtin::new(
        "macaddr_and",
        &[MacAddr, MacAddr],
        MacAddr,
        Body::Plain(|a| {
            let (a, b) = (macaddr(&a[0]), macaddr(&a[1]));
            Ok(Datum::MacAddr(std::array::from_fn(|i| a[i] & b[i])))
        }),
    )
    .operator("&"),
    Builtin::new(
        "macaddr_or",
        &[MacAddr, MacAddr],
        MacAddr,
        Body::Plain(|a| {
            let (a, b) = (macaddr(&a[0]), macaddr(&a[1]));
            Ok(Datum::MacAddr(std::array::from_fn(|i| a[i] | b[i])))
        }),
    )
    .operator("|"),
    Builtin::new(
        "trunc",
        &[MacAddr],
        MacAddr,
        Body::Plain(|a| {
            let [x, y, z, ..] = macaddr(&a[0]);
            Ok(Datum::MacAddr([x, y, z, 0, 0, 0]))
        }),
    ),
];

pub(super) static LISTS: &[&[Builtin]] = &[TESTS, FUNCTIONS];

/// Defines the casts to string types, which always include the prefix length, and the cast from
/// `inet` to `cidr`.
macro_rules! casts {
    ($($name:literal $from:ident => $to:ident;)*) => {
        pub(super) static CASTS: &[(CastContext, Builtin)] = &[
            $((
                CastContext::Assignment,
                Builtin::new($name, &[$from], TypeKind::$to, Body::Plain(|a| Ok(Datum::text(inet(&a[0]).to_text_with_prefix())))),
            ),)*
            (
                CastContext::Assignment,
                Builtin::new("cidr", &[Inet], Cidr, Body::Plain(|a| Ok(Datum::Inet(inet(&a[0]).network())))),
            ),
        ];
    };
}

casts! {
    "text" Inet => Text;
    "text" Cidr => Text;
    "varchar" Inet => Varchar;
    "varchar" Cidr => Varchar;
    "bpchar" Inet => Bpchar;
    "bpchar" Cidr => Bpchar;
}
