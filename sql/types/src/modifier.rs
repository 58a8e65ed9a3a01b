//! Type modifiers (typmods), as in `varchar(n)`, `numeric(p,s)` and `timestamp(p)`: their encoding,
//! which matches PostgreSQL's `atttypmod`, and their application to values.

use std::borrow::Cow;
use std::sync::Arc;

use crate::datetime::MICROS_PER_SECOND;
use crate::interval::field;
use crate::{
    Datum, Interval, Repr, Result, SqlError, SqlState, Type, TypeKind, bits, format_type, interrupt, numeric,
    spatial, vector,
};

/// Offset that PostgreSQL adds to character and numeric typmods.
const VARHDRSZ: i32 = 4;
/// Precision value of an interval typmod that restricts only the fields.
pub const FULL_PRECISION: i32 = 0xffff;
/// The fields of an interval, from largest to smallest.
pub const FIELDS: &[(&str, i32)] = &[
    ("year", field::YEAR),
    ("month", field::MONTH),
    ("day", field::DAY),
    ("hour", field::HOUR),
    ("minute", field::MINUTE),
    ("second", field::SECOND),
];

/// Maximum n in `varchar(n)` and `char(n)`.
pub const MAX_CHARACTERS: i32 = 10_485_760;

/// Maximum n in `bit(n)` and `varbit(n)`.
const MAX_BITS: i32 = 83_886_080;

/// Validates the arguments of a type name and encodes them as a typmod, like PostgreSQL's
/// `typmodin` functions.
pub fn parse(kind: TypeKind, arguments: &[i32]) -> Result<i32> {
    let invalid = |m: String| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, m));
    let kind = kind.element().unwrap_or(kind);
    match kind {
        TypeKind::Varchar | TypeKind::Bpchar => {
            let name = if kind == TypeKind::Varchar { "varchar" } else { "char" };
            match *arguments {
                [n] if n < 1 => invalid(format!("length for type {name} must be at least 1")),
                [n] if n > MAX_CHARACTERS => {
                    invalid(format!("length for type {name} cannot exceed {MAX_CHARACTERS}"))
                }
                [n] => Ok(n + VARHDRSZ),
                _ => invalid("invalid type modifier".into()),
            }
        }
        TypeKind::Bit | TypeKind::VarBit => match *arguments {
            [n] if n < 1 => invalid(format!("length for type {} must be at least 1", kind.name())),
            [n] if n > MAX_BITS => {
                invalid(format!("length for type {} cannot exceed {MAX_BITS}", kind.name()))
            }
            [n] => Ok(n),
            _ => invalid("invalid type modifier".into()),
        },
        _ if kind.repr() == Repr::Vector => vector::parse_modifier(kind, arguments),
        TypeKind::Geometry | TypeKind::Geography => spatial::parse_modifier(kind, arguments),
        TypeKind::Numeric => {
            let (precision, scale) = match *arguments {
                [p] => (p, 0),
                [p, s] => (p, s),
                _ => return invalid("invalid NUMERIC type modifier".into()),
            };
            if !(1..=1000).contains(&precision) {
                return invalid(format!("NUMERIC precision {precision} must be between 1 and 1000"));
            }
            if !(-1000..=1000).contains(&scale) {
                return invalid(format!("NUMERIC scale {scale} must be between -1000 and 1000"));
            }
            Ok(((precision << 16) | (scale & 0x7ff)) + VARHDRSZ)
        }
        TypeKind::Time | TypeKind::TimeTz | TypeKind::Timestamp | TypeKind::TimestampTz => match *arguments {
            [p] if p < 0 => invalid(format!(
                "{}({p}){} precision must not be negative",
                if matches!(kind, TypeKind::Time | TypeKind::TimeTz) { "TIME" } else { "TIMESTAMP" },
                if matches!(kind, TypeKind::TimeTz | TypeKind::TimestampTz) { " WITH TIME ZONE" } else { "" },
            )),
            [p] => Ok(p.min(6)),
            _ => invalid("invalid type modifier".into()),
        },
        TypeKind::Interval => match *arguments {
            [p] if p < 0 => invalid(format!("INTERVAL({p}) precision must not be negative")),
            [p] => Ok((field::ALL << 16) | p.min(6)),
            [range, FULL_PRECISION] => Ok((range << 16) | FULL_PRECISION),
            [_, p] if p < 0 => invalid(format!("INTERVAL({p}) precision must not be negative")),
            [range, p] => Ok((range << 16) | p.min(6)),
            _ => invalid("invalid type modifier".into()),
        },
        _ => Err(SqlError::new(
            SqlState::SYNTAX_ERROR,
            format!("type modifier is not allowed for type \"{}\"", kind.name()),
        )),
    }
}

/// Checks a typmod that a client has encoded, as [`parse`] checks its arguments.
pub fn validate(kind: TypeKind, modifier: i32) -> Result<i32> {
    match kind {
        _ if modifier < 0 => Ok(-1),
        TypeKind::Varchar | TypeKind::Bpchar => length(modifier).map_or(Ok(-1), |n| parse(kind, &[n as i32])),
        TypeKind::Numeric => precision_scale(modifier).map_or(Ok(-1), |(p, s)| parse(kind, &[p, s])),
        TypeKind::Interval => parse(kind, &[interval_fields(modifier), modifier & FULL_PRECISION]),
        TypeKind::Geometry | TypeKind::Geography => parse(kind, &[modifier >> 2 & 63, modifier >> 8]),
        _ => parse(kind, &[modifier]),
    }
}

/// Decodes the precision and scale of a numeric typmod.
pub fn precision_scale(modifier: i32) -> Option<(i32, i32)> {
    if modifier < VARHDRSZ {
        return None;
    }
    let m = modifier - VARHDRSZ;
    Some(((m >> 16) & 0xffff, ((m & 0x7ff) ^ 1024) - 1024))
}

/// Decodes the length of a `varchar(n)` or `char(n)` typmod.
pub fn length(modifier: i32) -> Option<usize> {
    (modifier > VARHDRSZ).then(|| (modifier - VARHDRSZ) as usize)
}

/// Returns true if every stored value of `from` is also a valid value of `to` without conversion,
/// for example with a longer varchar or a higher numeric precision.
pub fn is_widening(from: Type, to: Type) -> bool {
    use TypeKind as T;
    let is_text = |ty: Type| matches!(ty.kind, T::Text | T::Varchar);
    if from == to {
        return true;
    }
    match to.kind {
        _ if from.kind != to.kind && !(is_text(from) && is_text(to)) => false,
        _ if to.modifier < 0 => true,
        T::Varchar => (0..=to.modifier).contains(&from.modifier),
        T::Numeric => match (precision_scale(from.modifier), precision_scale(to.modifier)) {
            (Some((precision, scale)), Some((new_precision, new_scale))) => {
                scale == new_scale && precision <= new_precision
            }
            _ => false,
        },
        T::Time | T::Timestamp | T::TimestampTz => {
            to.modifier == 6 || (0..=to.modifier).contains(&from.modifier)
        }
        _ => false,
    }
}

/// Formats the modifier as it appears after the type name. Returns `None` if there is none.
pub fn print(kind: TypeKind, modifier: i32) -> Option<String> {
    match kind {
        TypeKind::Varchar | TypeKind::Bpchar => length(modifier).map(|n| format!("({n})")),
        TypeKind::Bit | TypeKind::VarBit if modifier > 0 => Some(format!("({modifier})")),
        _ if kind.repr() == Repr::Vector && modifier > 0 => Some(format!("({modifier})")),
        TypeKind::Numeric => precision_scale(modifier).map(|(p, s)| format!("({p},{s})")),
        TypeKind::Geometry | TypeKind::Geography => spatial::print_modifier(modifier),
        TypeKind::Interval if modifier >= 0 => {
            let fields = match interval_fields(modifier) {
                field::ALL => String::new(),
                range => {
                    let field_names: Vec<&str> = FIELDS
                        .iter()
                        .filter(|(_, field)| range & field != 0)
                        .map(|(name, _)| *name)
                        .collect();
                    match field_names[..] {
                        [only] => format!(" {only}"),
                        [first, .., last] => format!(" {first} to {last}"),
                        [] => String::new(),
                    }
                }
            };
            let precision = modifier & FULL_PRECISION;
            Some(if precision == FULL_PRECISION { fields } else { format!("{fields}({precision})") })
        }
        _ => None,
    }
}

/// Returns true if a modifier can change the values of this type, or its elements if it is an array
/// type.
pub fn affects_values(kind: TypeKind) -> bool {
    matches!(
        kind.element().unwrap_or(kind),
        TypeKind::Varchar
            | TypeKind::Bpchar
            | TypeKind::Bit
            | TypeKind::VarBit
            | TypeKind::Vector
            | TypeKind::HalfVec
            | TypeKind::SparseVec
            | TypeKind::Geometry
            | TypeKind::Geography
            | TypeKind::Numeric
            | TypeKind::Time
            | TypeKind::TimeTz
            | TypeKind::Timestamp
            | TypeKind::TimestampTz
            | TypeKind::Interval
    )
}

/// Applies a type modifier to a value. An explicit cast silently truncates strings. Assignment and
/// input fail if anything other than spaces would be lost.
pub fn coerce(value: Datum, ty: Type, explicit: bool) -> Result<Datum> {
    if ty.modifier < 0 {
        return Ok(value);
    }
    Ok(match (ty.kind, value) {
        (_, Datum::Null) => Datum::Null,
        (TypeKind::Varchar, Datum::Text(s)) => match truncation_point(&s, ty, explicit)? {
            Some(end) => Datum::Text(s[..end].into()),
            None => Datum::Text(s),
        },
        (TypeKind::Bpchar, Datum::Text(s)) => match pad(&s, ty, explicit)? {
            Cow::Borrowed(cut) if cut.len() == s.len() => Datum::Text(s),
            padded => Datum::Text(padded.into()),
        },
        (TypeKind::Bit | TypeKind::VarBit, Datum::Bits(b)) if ty.modifier > 0 => {
            let is_varying = ty.kind == TypeKind::VarBit;
            Datum::Bits(Arc::new(bits::coerce_length(&b, ty.modifier as usize, is_varying, explicit)?))
        }
        (TypeKind::Geometry | TypeKind::Geography, value) => spatial::coerce(value, ty)?,
        (_, Datum::Vector(v)) => {
            vector::expect_dimensions(ty.modifier as usize, v.dimensions())?;
            Datum::Vector(v)
        }
        (TypeKind::Numeric, Datum::Numeric(n)) => {
            let (precision, scale) = precision_scale(ty.modifier).expect("typmod is set");
            let already_fits = n.to_scaled().is_some_and(|(digits, own_scale)| {
                own_scale as i32 == scale && (digits.unsigned_abs().max(1).ilog10() as i32) < precision
            });
            Datum::Numeric(if already_fits {
                n
            } else {
                Arc::new(numeric::apply_typmod(&n, precision, scale)?)
            })
        }
        (TypeKind::Time, Datum::Time(t)) => Datum::Time(round_micros(t, ty.modifier)),
        (TypeKind::Timestamp | TypeKind::TimestampTz, Datum::Timestamp(t))
            if t != i64::MAX && t != i64::MIN =>
        {
            Datum::Timestamp(round_micros(t, ty.modifier))
        }
        (TypeKind::TimeTz, Datum::TimeTz(t, west)) => Datum::TimeTz(round_micros(t, ty.modifier), west),
        (TypeKind::Interval, Datum::Interval(i)) if i.is_finite() => {
            Datum::Interval(adjust_interval(i, ty.modifier))
        }
        (kind, Datum::Array(a)) if kind.element().is_some() => {
            let element = Type { kind: kind.element().expect("checked by the match guard"), ..ty };
            let items =
                a.items.iter().map(|d| coerce(d.clone(), element, explicit)).collect::<Result<Vec<_>>>()?;
            a.with_items(a.element, items)
        }
        (_, value) => value,
    })
}

/// Returns the field mask of an interval typmod (see [`field`]).
pub fn interval_fields(modifier: i32) -> i32 {
    if modifier < 0 { field::ALL } else { modifier >> 16 & field::ALL }
}

/// Truncates an interval to the fields of its typmod and rounds it to the typmod's precision.
fn adjust_interval(value: Interval, modifier: i32) -> Interval {
    let fields = interval_fields(modifier);
    let has_field = |mask: i32| fields & mask != 0;
    if !has_field(field::DAY | field::HOUR | field::MINUTE | field::SECOND) {
        let months = if has_field(field::MONTH) { value.months } else { value.months / 12 * 12 };
        return Interval { months, days: 0, micros: 0 };
    }
    let unit = if has_field(field::SECOND) {
        1
    } else if has_field(field::MINUTE) {
        60 * MICROS_PER_SECOND
    } else if has_field(field::HOUR) {
        3600 * MICROS_PER_SECOND
    } else {
        return Interval { micros: 0, ..value };
    };
    Interval { micros: round_micros(value.micros / unit * unit, modifier & FULL_PRECISION), ..value }
}

fn round_micros(value: i64, precision: i32) -> i64 {
    if !(0..6).contains(&precision) {
        return value;
    }
    let unit = 10i64.pow(6 - precision as u32);
    let half = if value >= 0 { unit / 2 } else { -(unit / 2) };
    (value.saturating_add(half)) / unit * unit
}

fn too_long(ty: Type) -> SqlError {
    SqlError::new(SqlState::STRING_TRUNCATION, format!("value too long for type {}", format_type(ty)))
}

/// Returns the byte offset at which to truncate the string, or `None` if it fits.
fn truncation_point(s: &str, ty: Type, explicit: bool) -> Result<Option<usize>> {
    let Some(limit) = length(ty.modifier) else { return Ok(None) };
    if s.len() <= limit {
        return Ok(None);
    }
    match s.char_indices().nth(limit) {
        None => Ok(None),
        Some((end, _)) if explicit || s[end..].bytes().all(|b| b == b' ') => Ok(Some(end)),
        Some(_) => Err(too_long(ty)),
    }
}

/// Truncates or space-pads a `char(n)` value to its declared length.
pub fn pad(s: &str, ty: Type, explicit: bool) -> Result<Cow<'_, str>> {
    let Some(limit) = length(ty.modifier) else { return Ok(Cow::Borrowed(s)) };
    let characters = if s.is_ascii() { s.len() } else { s.chars().count() };
    if characters > limit {
        let end = truncation_point(s, ty, explicit)?.expect("longer than the limit");
        return Ok(Cow::Borrowed(&s[..end]));
    }
    if characters == limit {
        return Ok(Cow::Borrowed(s));
    }
    interrupt::reserve(2 * limit);
    let mut padded = String::with_capacity(s.len() + limit - characters);
    padded.push_str(s);
    padded.push_str(&" ".repeat(limit - characters));
    Ok(Cow::Owned(padded))
}
