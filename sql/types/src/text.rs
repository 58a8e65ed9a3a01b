//! Text input and output of all types: the equivalent of PostgreSQL's `typinput` and `typoutput`
//! functions. Simple types are handled here, and the others are dispatched to their modules.

use std::borrow::Cow;
use std::sync::Arc;

use crate::context::TextContext;
use crate::interrupt::{self, Interruptible};
use crate::regconfig::SearchKind;
use crate::{
    Datum, Multirange, Repr, Result, SqlError, SqlState, Type, TypeKind, array, bits, datetime, float,
    geometry, interval, modifier, network, numeric, packed64, range, record, regproc,
};

/// Appends the text form of a value. Appends nothing for NULL.
pub fn write_text(value: &Datum, ty: Type, context: &TextContext, out: &mut Vec<u8>) {
    interrupt::checkpoint();
    match value {
        Datum::Null => {}
        Datum::Bool(v) => out.push(if *v { b't' } else { b'f' }),
        Datum::Int2(v) => write_i64((*v).into(), out),
        Datum::Int4(v) => write_i64((*v).into(), out),
        Datum::Int8(v) if ty.kind.repr() == Repr::Packed64 => packed64::write(*v, ty.kind, out),
        Datum::Int8(v) => write_i64(*v, out),
        Datum::Float4(v) => float::write_f32(*v, context.extra_float_digits, out),
        Datum::Float8(v) => float::write_f64(*v, context.extra_float_digits, out),
        Datum::Numeric(v) => numeric::write_text(v, out),
        Datum::Text(v) => out.extend_from_slice(v.as_bytes()),
        Datum::Bytea(v) => write_bytea(v, context.bytea_escape, out),
        Datum::Char(0) => {}
        Datum::Char(v) if v.is_ascii() => out.push(*v),
        Datum::Char(v) => out.extend_from_slice(format!("\\{v:03o}").as_bytes()),
        Datum::Date(v) => datetime::format_date(*v, context, out),
        Datum::Time(v) => datetime::write_time(*v, out),
        Datum::TimeTz(time, west) => {
            datetime::write_time(*time, out);
            datetime::write_offset(-west, out);
        }
        Datum::Timestamp(v) => {
            let zone = (ty.kind.repr() == Repr::TimestampTz).then_some(&context.time_zone);
            datetime::format_timestamp(*v, zone, context, out);
        }
        Datum::Interval(v) => interval::write(v, context, out),
        Datum::Geometry(v) => geometry::write(v, ty.kind, context.extra_float_digits, out),
        Datum::Uuid(v) => write_uuid(v, out),
        Datum::Oid(v) => write_oid(*v, ty.kind, context, out),
        Datum::Enum(v) => write_label(*v, ty.kind, context, out),
        Datum::Record(v) => record::write(v, context, out),
        Datum::Jsonb(v) => v.root().write(out),
        Datum::TsVector(v) => out.extend_from_slice(v.to_text().as_bytes()),
        Datum::Inet(v) => out.extend_from_slice(v.to_text(ty.kind == TypeKind::Cidr).as_bytes()),
        Datum::MacAddr(v) => out.extend_from_slice(network::MacAddr(v).to_string().as_bytes()),
        Datum::Bits(v) => out.extend_from_slice(v.to_string().as_bytes()),
        Datum::Vector(v) => v.write_text(out),
        Datum::Range(v) => range::write(v, context, out),
        Datum::Multirange(v) => range::write_multirange(&v.ranges, context, out),
        Datum::Array(v) => array::write(v, ty.kind, context, out),
    }
}

/// Returns the text form of a value, or `None` for NULL.
pub fn text_of(value: &Datum, ty: Type, context: &TextContext) -> Option<Arc<str>> {
    match value {
        Datum::Null => None,
        Datum::Text(v) => Some(v.clone()),
        _ => {
            let mut out = Vec::with_capacity(24);
            write_text(value, ty, context, &mut out);
            Some(String::from_utf8(out).expect("text forms are UTF-8").into())
        }
    }
}

/// Like [`text_of`], for a value in an error message. Returns "..." if an interrupt stops the
/// conversion: the text of a small nested record can be huge, because quoting doubles it at each
/// level.
pub fn text_for_message(value: &Datum, ty: Type, context: &TextContext) -> Option<Arc<str>> {
    interrupt::catch(|| Ok(text_of(value, ty, context))).unwrap_or_else(|_| Some("...".into()))
}

/// Appends a decimal integer.
pub fn write_i64(value: i64, out: &mut Vec<u8>) {
    let mut buffer = [0u8; 20];
    let mut at = buffer.len();
    let mut rest = value.unsigned_abs();
    loop {
        at -= 1;
        buffer[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if value < 0 {
        out.push(b'-');
    }
    out.extend_from_slice(&buffer[at..]);
}

const HEX: &[u8; 16] = b"0123456789abcdef";

fn write_bytea(value: &[u8], escape: bool, out: &mut Vec<u8>) {
    if !escape {
        interrupt::reserve(value.len() * 2);
        out.reserve(2 + value.len() * 2);
        out.extend_from_slice(b"\\x");
        for b in value.iter().interruptible() {
            out.extend_from_slice(&[HEX[usize::from(b >> 4)], HEX[usize::from(b & 15)]]);
        }
        return;
    }
    for b in value {
        interrupt::checkpoint();
        match b {
            b'\\' => out.extend_from_slice(b"\\\\"),
            0x20..=0x7e => out.push(*b),
            _ => out.extend_from_slice(format!("\\{b:03o}").as_bytes()),
        }
    }
}

fn write_uuid(value: &[u8; 16], out: &mut Vec<u8>) {
    for (i, b) in value.iter().enumerate() {
        if matches!(i, 4 | 6 | 8 | 10) {
            out.push(b'-');
        }
        out.extend_from_slice(&[HEX[usize::from(b >> 4)], HEX[usize::from(b & 15)]]);
    }
}

/// Appends the name of an enum label. If the labels are unavailable, as for stored text, appends
/// its position.
pub(crate) fn write_label(position: i64, kind: TypeKind, context: &TextContext, out: &mut Vec<u8>) {
    match context.labels(kind).and_then(|labels| labels.by_position(position)) {
        Some(label) => out.extend_from_slice(label.name.as_bytes()),
        None => write_i64(position, out),
    }
}

/// Parses the output of [`write_label`] and returns the label's position.
pub(crate) fn parse_label(input: &str, kind: TypeKind, context: &TextContext) -> Result<i64> {
    let position = match context.labels(kind) {
        Some(labels) => {
            labels.by_name(input).map(|label| label.usable_position(kind, context)).transpose()?
        }
        None => input.parse().ok(),
    };
    position.ok_or_else(|| {
        let name = context.type_name(kind);
        SqlError::new(SqlState::INVALID_TEXT, format!("invalid input value for enum {name}: \"{input}\""))
    })
}

fn write_oid(oid: u32, kind: TypeKind, context: &TextContext, out: &mut Vec<u8>) {
    let names = context.names.as_deref();
    let display_name = match kind {
        TypeKind::Oid | TypeKind::Xid | TypeKind::Cid => None,
        TypeKind::Regoper | TypeKind::Regoperator if oid == 0 => None,
        _ if oid == 0 => Some("-".to_owned()),
        TypeKind::Regclass => names.and_then(|n| n.relation_name(oid)),
        TypeKind::Regtype => context.type_of(oid).map(|ty| match ty.kind {
            // `regtype` has no modifier, so print the plain SQL name.
            TypeKind::Bpchar | TypeKind::BpcharArray | TypeKind::Bit | TypeKind::BitArray
                if ty.domain().is_none() =>
            {
                crate::bare_name(ty.kind)
            }
            _ => context.type_name(ty),
        }),
        TypeKind::Regproc | TypeKind::Regprocedure | TypeKind::Regoper | TypeKind::Regoperator => {
            regproc::format(oid, kind, context)
        }
        TypeKind::Regnamespace => names.and_then(|n| n.schema_name(oid)),
        TypeKind::Regrole => names.and_then(|n| n.role_name(oid)),
        TypeKind::Regconfig => SearchKind::Configuration.name(oid, context),
        TypeKind::Regdictionary => SearchKind::Dictionary.name(oid, context),
        _ => None,
    };
    match display_name {
        Some(display_name) => out.extend_from_slice(display_name.as_bytes()),
        None => write_i64(oid.into(), out),
    }
}

/// The whitespace that input functions skip around a value. Other Unicode whitespace is part of the
/// value.
pub const BLANKS: [char; 6] = [' ', '\t', '\n', '\x0b', '\x0c', '\r'];

/// Returns the error `invalid input syntax for type ...` (22P02).
pub fn invalid_syntax(type_name: &str, input: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_TEXT, format!("invalid input syntax for type {type_name}: \"{input}\""))
}

fn parse_int<T: TryFrom<i64>>(input: &str, type_name: &str) -> Result<T> {
    if let Some(value) = input.parse::<i64>().ok().and_then(|v| T::try_from(v).ok()) {
        return Ok(value);
    }
    let is_plain = |text: &str| {
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        !unsigned.is_empty() && unsigned.bytes().all(|b| b.is_ascii_digit())
    };
    let mut text = Cow::Borrowed(input.trim_matches(BLANKS));
    if !is_plain(&text) {
        let plain = numeric::literal::to_plain_decimal(&text)?.filter(|plain| is_plain(plain));
        text = plain.ok_or_else(|| invalid_syntax(type_name, input))?.into();
    }
    text.parse::<i64>().ok().and_then(|v| T::try_from(v).ok()).ok_or_else(|| {
        SqlError::new(
            SqlState::NUMERIC_OUT_OF_RANGE,
            format!("value \"{input}\" is out of range for type {type_name}"),
        )
    })
}

/// Parses the text form of a value and applies the type modifier with assignment semantics.
pub fn parse_text(input: &str, ty: Type, context: &TextContext) -> Result<Datum> {
    interrupt::checkpoint();
    let value = match ty.kind.repr() {
        Repr::Bool => Datum::Bool(parse_bool(input).ok_or_else(|| invalid_syntax("boolean", input))?),
        Repr::Int2 => Datum::Int2(parse_int(input, "smallint")?),
        Repr::Int4 => Datum::Int4(parse_int(input, "integer")?),
        Repr::Int8 => Datum::Int8(parse_int(input, "bigint")?),
        Repr::Float4 => Datum::Float4(float::parse_f32(input)?),
        Repr::Float8 => Datum::Float8(float::parse_f64(input)?),
        Repr::Numeric => {
            Datum::numeric(numeric::parse(input)?.ok_or_else(|| invalid_syntax("numeric", input))?)
        }
        Repr::CanonicalText if ty.kind == TypeKind::Xml => crate::xml::parse(input, context.xml_document)?,
        Repr::Text | Repr::Bpchar => Datum::text(input),
        Repr::Json => {
            crate::json::validate(input)?;
            Datum::text(input)
        }
        Repr::Jsonb => Datum::Jsonb(crate::jsonb::Jsonb::parse(input)?),
        Repr::JsonPath => Datum::text(crate::jsonpath::parse(input)?.to_string()),
        Repr::FoldedText | Repr::CanonicalText => (ty.kind.text_type().input)(input, ty.kind)?,
        Repr::Inet => Datum::Inet(network::parse_inet(input, ty.kind == TypeKind::Cidr)?),
        Repr::MacAddr => Datum::MacAddr(network::parse_macaddr(input)?),
        Repr::Bits => Datum::Bits(Arc::new(bits::parse(input)?)),
        Repr::TsVector => crate::text_search::TsVectorData::parse(input)?.into(),
        Repr::Vector => crate::vector::Vector::parse(input, ty.kind)?.into(),
        Repr::Range => Datum::Range(Arc::new(range::parse(input, range::subtype_of(ty.kind), context)?)),
        Repr::Multirange => {
            let subtype = range::subtype_of(ty.kind);
            let ranges = range::parse_multirange(input, subtype, context)?;
            Datum::Multirange(Arc::new(Multirange { subtype, ranges }))
        }
        Repr::Name => Datum::text(truncate_name(input)),
        Repr::Char => Datum::Char(parse_char(input)),
        Repr::Bytea => Datum::Bytea(parse_bytea(input)?.into()),
        Repr::Date => Datum::Date(datetime::parse_date(input, context)?),
        Repr::Time => Datum::Time(datetime::parse_time(input, context)?),
        Repr::Timestamp => Datum::Timestamp(datetime::parse_timestamp(input, context)?),
        Repr::TimestampTz => Datum::Timestamp(datetime::parse_timestamptz(input, context)?),
        Repr::TimeTz => {
            let (time, east) = datetime::parse_timetz(input, context)?;
            Datum::TimeTz(time, -east)
        }
        Repr::Interval => {
            Datum::Interval(interval::parse(input, modifier::interval_fields(ty.modifier), context)?)
        }
        Repr::Packed64 => Datum::Int8(packed64::parse(input, ty.kind)?),
        Repr::Geometry => geometry::parse(input, ty.kind)?,
        Repr::Uuid => Datum::Uuid(parse_uuid(input).ok_or_else(|| invalid_syntax("uuid", input))?),
        Repr::Oid => Datum::Oid(match ty.kind {
            TypeKind::Xid | TypeKind::Cid => packed64::xid8::parse(input, ty.kind)? as u32,
            TypeKind::Oid => parse_oid(input, ty.kind.name())?,
            kind => parse_oid_alias(input, kind, context)?,
        }),
        Repr::Enum => Datum::Enum(parse_label(input, ty.kind, context)?),
        Repr::Array => return array::parse(input, ty, context),
        Repr::Pseudo if ty.kind == TypeKind::Void => Datum::text(""),
        Repr::Record => return record::parse(input, ty.kind, context),
        Repr::Pseudo => {
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("cannot accept a value of type {}", ty.kind.name()),
            ));
        }
    };
    modifier::coerce(value, ty, false)
}

/// Parses a boolean: 1, 0, or an unambiguous prefix of true, false, yes, no, on or off.
pub fn parse_bool(input: &str) -> Option<bool> {
    let text = input.trim_matches(BLANKS);
    let is = |word: &str, min_len: usize| {
        text.len() >= min_len
            && text.len() <= word.len()
            && word.as_bytes()[..text.len()].eq_ignore_ascii_case(text.as_bytes())
    };
    if is("true", 1) || is("yes", 1) || is("on", 2) || text == "1" {
        Some(true)
    } else if is("false", 1) || is("no", 1) || is("off", 2) || text == "0" {
        Some(false)
    } else {
        None
    }
}

/// Truncates an identifier to at most 63 bytes, at a character boundary.
pub fn truncate_name(input: &str) -> &str {
    &input[..input.floor_char_boundary(63)]
}

/// Parses a `"char"`: the first byte of the input, or an octal escape such as `\377`.
pub fn parse_char(input: &str) -> u8 {
    match input.as_bytes() {
        [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7'] => {
            (high - b'0') << 6 | (middle - b'0') << 3 | (low - b'0')
        }
        bytes => bytes.first().copied().unwrap_or(0),
    }
}

fn parse_oid(input: &str, type_name: &str) -> Result<u32> {
    let text = input.trim_matches(BLANKS);
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned.is_empty() || !unsigned.bytes().all(|b| b.is_ascii_digit()) {
        return Err(invalid_syntax(type_name, input));
    }
    match text.parse::<i64>() {
        // A negative number wraps, as in PostgreSQL.
        Ok(v) if v >= i64::from(i32::MIN) && v <= i64::from(u32::MAX) => Ok(v as u32),
        _ => Err(SqlError::new(
            SqlState::NUMERIC_OUT_OF_RANGE,
            format!("value \"{input}\" is out of range for type {type_name}"),
        )),
    }
}

/// Splits a qualified name into its parts and lower-cases the unquoted ones. Returns `None` for
/// invalid syntax.
pub fn split_name(input: &str) -> Option<Vec<String>> {
    let mut parts = Vec::new();
    let mut rest = input.trim_matches(BLANKS);
    loop {
        interrupt::checkpoint();
        rest = rest.trim_start();
        let mut part = String::new();
        if let Some(quoted) = rest.strip_prefix('"') {
            let mut from = quoted;
            loop {
                let at = from.find('"')?;
                part.push_str(&from[..at]);
                from = &from[at + 1..];
                match from.strip_prefix('"') {
                    Some(more) => {
                        part.push('"');
                        from = more;
                    }
                    None => break,
                }
            }
            rest = from;
        } else {
            let end = rest.find(|c: char| c == '.' || c.is_ascii_whitespace()).unwrap_or(rest.len());
            part = rest[..end].to_lowercase();
            rest = &rest[end..];
        }
        if part.is_empty() {
            return None;
        }
        parts.push(truncate_name(&part).to_owned());
        rest = rest.trim_start();
        if rest.is_empty() {
            return Some(parts);
        }
        rest = rest.strip_prefix('.')?;
    }
}

fn parse_oid_alias(input: &str, kind: TypeKind, context: &TextContext) -> Result<u32> {
    let text = input.trim_matches(BLANKS);
    if text == "-" && !matches!(kind, TypeKind::Regoper | TypeKind::Regoperator) {
        return Ok(0);
    }
    if !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit()) {
        return parse_oid(text, "oid");
    }
    let undefined = |state, message: String| Err(SqlError::new(state, message));
    if kind == TypeKind::Regtype {
        return context.parse_type(text).map(Type::oid);
    }
    if matches!(kind, TypeKind::Regprocedure | TypeKind::Regoper | TypeKind::Regoperator) {
        return regproc::parse(text, kind, context);
    }
    let parts =
        split_name(text).ok_or_else(|| SqlError::new(SqlState::INVALID_NAME, "invalid name syntax"))?;
    let (schema, object) = match parts.as_slice() {
        [object] => (None, object.as_str()),
        [schema, object] => (Some(schema.as_str()), object.as_str()),
        [_, schema, object] => (Some(schema.as_str()), object.as_str()),
        _ => return undefined(SqlState::SYNTAX_ERROR, format!("improper qualified name: {text}")),
    };
    context.check_schema(schema)?;
    let names = context.names.as_deref();
    match kind {
        TypeKind::Regclass => match names.and_then(|n| n.relation_oid(schema, object)) {
            Some(oid) => Ok(oid),
            None => undefined(
                SqlState::UNDEFINED_TABLE,
                format!("relation \"{}\" does not exist", parts.join(".")),
            ),
        },
        TypeKind::Regproc => {
            let user_defined = names.map_or(Vec::new(), |names| names.routines_by_name(schema, object));
            // Core functions are only in pg_catalog. Extension functions may be in any schema.
            let wrong_schema = schema.is_some_and(|schema| schema != "pg_catalog")
                && crate::bootstrap::FUNCTIONS.named(object).next().is_some();
            let builtins = crate::regproc::builtins().functions;
            match (
                builtins.oids_by_name(object).first().copied().filter(|_| !wrong_schema),
                user_defined.as_slice(),
            ) {
                (Some(oid), []) if !builtins.is_ambiguous(object) => Ok(oid),
                (None, [(oid, _)]) => Ok(*oid),
                (None, []) => {
                    undefined(SqlState::UNDEFINED_FUNCTION, format!("function \"{text}\" does not exist"))
                }
                _ => {
                    let message = format!("more than one function named \"{text}\"");
                    undefined(SqlState::AMBIGUOUS_FUNCTION, message)
                }
            }
        }
        TypeKind::Regconfig => SearchKind::Configuration.oid(schema, object, context),
        TypeKind::Regdictionary => SearchKind::Dictionary.oid(schema, object, context),
        TypeKind::Regnamespace => match names.and_then(|n| n.schema_oid(object)) {
            Some(oid) => Ok(oid),
            None => undefined(SqlState::INVALID_SCHEMA_NAME, format!("schema \"{object}\" does not exist")),
        },
        _ => match names.and_then(|n| n.role_oid(object)) {
            Some(oid) => Ok(oid),
            None => undefined(SqlState::UNDEFINED_OBJECT, format!("role \"{object}\" does not exist")),
        },
    }
}

/// Parses bytea in hex or escape format.
pub fn parse_bytea(input: &str) -> Result<Vec<u8>> {
    if let Some(hex) = input.strip_prefix("\\x") {
        let mut bytes = Vec::with_capacity(hex.len() / 2);
        let mut high: Option<u8> = None;
        for c in hex.chars() {
            interrupt::checkpoint();
            if c.is_ascii_whitespace() && high.is_none() {
                continue;
            }
            let Some(digit) = c.to_digit(16) else {
                return Err(SqlError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("invalid hexadecimal digit: \"{c}\""),
                ));
            };
            match high.take() {
                None => high = Some(digit as u8),
                Some(h) => bytes.push(h << 4 | digit as u8),
            }
        }
        if high.is_some() {
            return Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                "invalid hexadecimal data: odd number of digits",
            ));
        }
        return Ok(bytes);
    }
    let source = input.as_bytes();
    let mut bytes = Vec::with_capacity(source.len());
    let mut at = 0;
    while at < source.len() {
        interrupt::checkpoint();
        match source[at..] {
            [b'\\', b'\\', ..] => {
                bytes.push(b'\\');
                at += 2;
            }
            [b'\\', a @ b'0'..=b'3', b @ b'0'..=b'7', c @ b'0'..=b'7', ..] => {
                bytes.push((a - b'0') << 6 | (b - b'0') << 3 | (c - b'0'));
                at += 4;
            }
            [b'\\', ..] => {
                return Err(SqlError::new(SqlState::INVALID_TEXT, "invalid input syntax for type bytea"));
            }
            [b, ..] => {
                bytes.push(b);
                at += 1;
            }
            [] => break,
        }
    }
    Ok(bytes)
}

fn parse_uuid(input: &str) -> Option<[u8; 16]> {
    let text = match input.strip_prefix('{') {
        Some(inner) => inner.strip_suffix('}')?,
        None => input,
    };
    let mut value = [0u8; 16];
    let mut bytes = text.bytes().peekable();
    for (i, byte) in value.iter_mut().enumerate() {
        let high = char::from(bytes.next()?).to_digit(16)?;
        let low = char::from(bytes.next()?).to_digit(16)?;
        *byte = (high << 4 | low) as u8;
        // A hyphen is allowed after any group of four digits.
        if i % 2 == 1 && i < 15 && bytes.peek() == Some(&b'-') {
            bytes.next();
        }
    }
    bytes.next().is_none().then_some(value)
}

/// Maximum size of a result string in bytes: 1 GiB minus 1, as in PostgreSQL.
pub const MAX_TEXT_BYTES: usize = 0x3fff_ffff;

pub fn too_large() -> SqlError {
    SqlError::new(SqlState::PROGRAM_LIMIT, "requested length too large")
}

/// Returns an error if `bytes` exceeds the maximum size of a string.
pub fn check_length(bytes: usize) -> Result<()> {
    if bytes > MAX_TEXT_BYTES { Err(too_large()) } else { Ok(()) }
}
