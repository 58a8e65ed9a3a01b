//! Binary wire format of all types: the equivalent of PostgreSQL's `typsend` and `typreceive`
//! functions.

use std::sync::Arc;

use crate::array::{self, Dimension};
use crate::bits::Bits;
use crate::jsonb::Jsonb;
use crate::network::Inet;
use crate::text::{parse_label, write_label};
use crate::{
    Array, Datum, Interval, Record, Repr, Result, SqlError, SqlState, TextContext, Type, TypeKind, datetime,
    geometry, interrupt, json, jsonpath, modifier, numeric, packed64, range,
};

/// Version byte that precedes the text in the binary form of jsonb and jsonpath.
const JSON_VERSION: u8 = 1;

/// Checks the version byte and returns the text after it.
fn strip_version<'a>(input: &'a [u8], name: &str) -> Result<&'a str> {
    match input.split_first() {
        Some((&JSON_VERSION, text)) => validate_utf8(text),
        Some((version, _)) => {
            Err(SqlError::new(SqlState::INTERNAL, format!("unsupported {name} version number {version}")))
        }
        None => Err(insufficient_data()),
    }
}

/// Appends the binary form of a value. Appends nothing for NULL.
pub fn write_binary(value: &Datum, ty: Type, context: &TextContext, out: &mut Vec<u8>) {
    interrupt::checkpoint();
    match value {
        Datum::Null => {}
        Datum::Bool(v) => out.push((*v).into()),
        Datum::Int2(v) => out.extend_from_slice(&v.to_be_bytes()),
        Datum::Int4(v) | Datum::Date(v) => out.extend_from_slice(&v.to_be_bytes()),
        Datum::Int8(v) if ty.kind.repr() == Repr::Packed64 => packed64::write_binary(*v, ty.kind, out),
        Datum::TimeTz(time, west) => {
            out.extend_from_slice(&time.to_be_bytes());
            out.extend_from_slice(&west.to_be_bytes());
        }
        Datum::Geometry(v) => geometry::write_binary(v, ty.kind, out),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) => out.extend_from_slice(&v.to_be_bytes()),
        Datum::Float4(v) => out.extend_from_slice(&v.to_be_bytes()),
        Datum::Float8(v) => out.extend_from_slice(&v.to_be_bytes()),
        Datum::Numeric(v) => numeric::write_binary(v, out),
        Datum::Text(v) => {
            match ty.kind.repr() {
                Repr::FoldedText | Repr::CanonicalText => return (ty.kind.text_type().send)(v, ty.kind, out),
                Repr::JsonPath => out.push(JSON_VERSION),
                _ => {}
            }
            out.extend_from_slice(v.as_bytes());
        }
        Datum::Jsonb(v) => {
            out.push(JSON_VERSION);
            v.root().write(out);
        }
        Datum::Bytea(v) => out.extend_from_slice(v),
        Datum::Inet(v) => v.write_binary(ty.kind == TypeKind::Cidr, out),
        Datum::MacAddr(v) => out.extend_from_slice(v),
        Datum::Bits(v) => v.write_binary(out),
        Datum::Vector(v) => v.write_binary(out),
        Datum::TsVector(v) => v.write_binary(out),
        Datum::Range(v) => {
            let Ok(()) = range::encode(v, out, |value, kind, out| write_bound(value, kind, context, out));
        }
        Datum::Multirange(v) => {
            let Ok(()) = range::encode_multirange(&v.ranges, out, |value, kind, out| {
                write_bound(value, kind, context, out)
            });
        }
        Datum::Char(v) => out.push(*v),
        Datum::Interval(v) => {
            out.extend_from_slice(&v.micros.to_be_bytes());
            out.extend_from_slice(&v.days.to_be_bytes());
            out.extend_from_slice(&v.months.to_be_bytes());
        }
        Datum::Uuid(v) => out.extend_from_slice(v),
        Datum::Oid(v) => out.extend_from_slice(&v.to_be_bytes()),
        Datum::Enum(v) => write_label(*v, ty.kind, context, out),
        Datum::Array(a) => write_array(a, ty.kind, context, out),
        Datum::Record(v) => write_record(v, context, out),
    }
}

/// Adapts [`write_binary`] to the fallible callback that the range encoders expect.
fn write_bound(
    value: &Datum,
    kind: TypeKind,
    context: &TextContext,
    out: &mut Vec<u8>,
) -> std::result::Result<(), std::convert::Infallible> {
    write_binary(value, Type::new(kind), context, out);
    Ok(())
}

fn write_array(array: &Array, kind: TypeKind, context: &TextContext, out: &mut Vec<u8>) {
    let int = |v: i32, out: &mut Vec<u8>| out.extend_from_slice(&v.to_be_bytes());
    let element = kind.element().unwrap_or(array.element);
    let mut shape = array.dimensions();
    if matches!(kind, TypeKind::Int2Vector | TypeKind::OidVector) {
        shape.iter_mut().for_each(|dimension| dimension.lower = 0);
    }
    int(shape.len() as i32, out);
    int(i32::from(array.items.iter().any(Datum::is_null)), out);
    out.extend_from_slice(&element.oid().to_be_bytes());
    for dimension in shape {
        int(dimension.length, out);
        int(dimension.lower, out);
    }
    for item in &array.items {
        interrupt::checkpoint();
        let at = out.len();
        int(-1, out);
        if !item.is_null() {
            write_binary(item, Type::new(element), context, out);
            let len = (out.len() - at - 4) as i32;
            out[at..at + 4].copy_from_slice(&len.to_be_bytes());
        }
    }
}

pub(crate) fn wrong_format() -> SqlError {
    SqlError::new(SqlState::INVALID_BINARY, "incorrect binary data format")
}

pub(crate) fn insufficient_data() -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, "insufficient data left in message")
}

fn fixed_bytes<const N: usize>(input: &[u8]) -> Result<[u8; N]> {
    input.try_into().map_err(|_| if input.len() < N { insufficient_data() } else { wrong_format() })
}

/// Validates `input` as UTF-8 text without NUL bytes.
pub fn validate_utf8(input: &[u8]) -> Result<&str> {
    let bad = |at: usize| {
        // PostgreSQL shows as many bytes as the first byte of the invalid character implies.
        let char_len = match input[at] {
            0xc0..=0xdf => 2,
            0xe0..=0xef => 3,
            0xf0..=0xf7 => 4,
            _ => 1,
        };
        let shown: Vec<String> = input[at..].iter().take(char_len).map(|b| format!("0x{b:02x}")).collect();
        SqlError::new(
            SqlState::CHARACTER_NOT_IN_REPERTOIRE,
            format!("invalid byte sequence for encoding \"UTF8\": {}", shown.join(" ")),
        )
    };
    let text = std::str::from_utf8(input).map_err(|e| bad(e.valid_up_to()))?;
    if input.contains(&0) { Err(bad(input.iter().take_while(|b| **b != 0).count())) } else { Ok(text) }
}

/// Parses the binary form of a value and applies the type modifier with assignment semantics.
pub fn read_binary(input: &[u8], ty: Type, context: &TextContext) -> Result<Datum> {
    let value = match ty.kind.repr() {
        Repr::Bool => Datum::Bool(fixed_bytes::<1>(input)?[0] != 0),
        Repr::Int2 => Datum::Int2(i16::from_be_bytes(fixed_bytes(input)?)),
        Repr::Int4 => Datum::Int4(i32::from_be_bytes(fixed_bytes(input)?)),
        Repr::Int8 => Datum::Int8(i64::from_be_bytes(fixed_bytes(input)?)),
        Repr::Float4 => Datum::Float4(f32::from_be_bytes(fixed_bytes(input)?)),
        Repr::Float8 => Datum::Float8(f64::from_be_bytes(fixed_bytes(input)?)),
        Repr::Numeric => Datum::numeric(numeric::read_binary(input)?),
        Repr::Text | Repr::Bpchar => Datum::text(validate_utf8(input)?),
        Repr::Json => {
            let text = validate_utf8(input)?;
            json::validate(text)?;
            Datum::text(text)
        }
        Repr::Inet => Datum::Inet(Inet::read_binary(input, ty.kind == TypeKind::Cidr)?),
        Repr::MacAddr => Datum::MacAddr(fixed_bytes(input)?),
        Repr::Bits => Datum::Bits(Arc::new(Bits::read_binary(input)?)),
        Repr::TsVector => crate::text_search::TsVectorData::read_binary(input)?.into(),
        Repr::Vector => crate::vector::Vector::read_binary(input, ty.kind)?.into(),
        Repr::Range => {
            let take = |bytes: &[u8], kind| read_binary(bytes, Type::new(kind), context);
            let range = range::decode(input, range::subtype_of(ty.kind), take)?;
            Datum::Range(Arc::new(range.ok_or_else(wrong_format)?))
        }
        Repr::Multirange => {
            let take = |bytes: &[u8], kind| read_binary(bytes, Type::new(kind), context);
            let ranges = range::decode_multirange(input, range::subtype_of(ty.kind), take)?;
            Datum::Multirange(Arc::new(ranges.ok_or_else(wrong_format)?))
        }
        Repr::CanonicalText if ty.kind == TypeKind::Xml => {
            crate::xml::parse(validate_utf8(input)?, context.xml_document)?
        }
        Repr::FoldedText | Repr::CanonicalText => (ty.kind.text_type().receive)(input, ty.kind)?,
        Repr::Jsonb => Datum::Jsonb(Jsonb::parse(strip_version(input, "jsonb")?)?),
        Repr::JsonPath => Datum::text(jsonpath::parse(strip_version(input, "jsonpath")?)?.to_string()),
        Repr::Name => {
            let text = validate_utf8(input)?;
            if text.len() > 63 {
                return Err(SqlError::new(SqlState::NAME_TOO_LONG, "identifier too long")
                    .detail("Identifier must be less than 64 characters."));
            }
            Datum::text(text)
        }
        Repr::Bytea => Datum::Bytea(input.into()),
        Repr::Char => Datum::Char(fixed_bytes::<1>(input)?[0]),
        Repr::Date => {
            let days = i32::from_be_bytes(fixed_bytes(input)?);
            let finite = (datetime::MIN_DATE..datetime::END_DATE).contains(&days);
            if !finite && days != i32::MAX && days != i32::MIN {
                return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "date out of range"));
            }
            Datum::Date(days)
        }
        Repr::Time => {
            let micros = i64::from_be_bytes(fixed_bytes(input)?);
            if !(0..=datetime::MICROS_PER_DAY).contains(&micros) {
                return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "time out of range"));
            }
            Datum::Time(micros)
        }
        Repr::TimeTz => {
            let b: [u8; 12] = fixed_bytes(input)?;
            let time = i64::from_be_bytes(fixed_bytes(&b[..8])?);
            if !(0..=datetime::MICROS_PER_DAY).contains(&time) {
                return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "time out of range"));
            }
            let west = i32::from_be_bytes(fixed_bytes(&b[8..])?);
            if west.unsigned_abs() >= 16 * 3600 {
                let message = "time zone displacement out of range";
                return Err(SqlError::new(SqlState::INVALID_TIME_ZONE_DISPLACEMENT, message));
            }
            Datum::TimeTz(time, west)
        }
        Repr::Packed64 => Datum::Int8(packed64::read_binary(input, ty.kind).ok_or_else(insufficient_data)?),
        Repr::Geometry => geometry::read_binary(input, ty.kind).ok_or_else(wrong_format)?,
        Repr::Timestamp | Repr::TimestampTz => {
            let micros = i64::from_be_bytes(fixed_bytes(input)?);
            if micros != i64::MAX && micros != i64::MIN {
                datetime::check_timestamp(micros.into())?;
            }
            Datum::Timestamp(micros)
        }
        Repr::Interval => {
            let b: [u8; 16] = fixed_bytes(input)?;
            Datum::Interval(Interval {
                micros: i64::from_be_bytes(fixed_bytes(&b[..8])?),
                days: i32::from_be_bytes(fixed_bytes(&b[8..12])?),
                months: i32::from_be_bytes(fixed_bytes(&b[12..])?),
            })
        }
        Repr::Uuid => Datum::Uuid(
            input
                .try_into()
                .map_err(|_| if input.len() < 16 { insufficient_data() } else { wrong_format() })?,
        ),
        Repr::Oid => Datum::Oid(u32::from_be_bytes(fixed_bytes(input)?)),
        Repr::Enum => Datum::Enum(parse_label(validate_utf8(input)?, ty.kind, context)?),
        Repr::Array => {
            read_array(input, ty.kind, ty.element().expect("array type has an element type"), context)?
        }
        Repr::Pseudo if ty.kind == TypeKind::Void => Datum::text(""),
        Repr::Record => read_record(input, ty.kind, context)?,
        Repr::Pseudo => {
            return Err(SqlError::new(
                SqlState::UNDEFINED_FUNCTION,
                format!("no binary input function available for type {}", ty.kind.name()),
            ));
        }
    };
    modifier::coerce(value, ty, false)
}

fn read_array(input: &[u8], array_kind: TypeKind, element: Type, context: &TextContext) -> Result<Datum> {
    let mut rest = input;
    let mut take = |n: usize| -> Result<&[u8]> {
        let (head, tail) = rest.split_at_checked(n).ok_or_else(insufficient_data)?;
        rest = tail;
        Ok(head)
    };
    let dimensions = i32::from_be_bytes(fixed_bytes(take(4)?)?);
    let flags = i32::from_be_bytes(fixed_bytes(take(4)?)?);
    if flags != 0 && flags != 1 {
        return Err(SqlError::new(SqlState::INVALID_BINARY, "invalid array flags"));
    }
    let oid = u32::from_be_bytes(fixed_bytes(take(4)?)?);
    if is_type_mismatch(oid, element.oid()) {
        return Err(SqlError::new(
            SqlState::DATATYPE_MISMATCH,
            format!(
                "binary data has array element type {oid} ({}) instead of expected {} ({})",
                context.type_of(oid).map_or("???".to_owned(), |ty| context.type_name(ty)),
                element.oid(),
                context.type_name(element.kind)
            ),
        ));
    }
    let dimensions = usize::try_from(dimensions).map_err(|_| {
        SqlError::new(SqlState::INVALID_BINARY, format!("invalid number of dimensions: {dimensions}"))
    })?;
    array::check_dimensions(dimensions)?;
    let mut shape = Vec::with_capacity(dimensions);
    let mut count = usize::from(dimensions > 0);
    for _ in 0..dimensions {
        let length = i32::from_be_bytes(fixed_bytes(take(4)?)?);
        let lower = i32::from_be_bytes(fixed_bytes(take(4)?)?);
        shape.push(Dimension { length, lower });
        let all = usize::try_from(length).ok().and_then(|length| count.checked_mul(length));
        count = all.ok_or_else(|| {
            SqlError::new(SqlState::PROGRAM_LIMIT, "array size exceeds the maximum allowed")
        })?;
    }
    // Each element takes at least 4 bytes. The cap keeps a forged count from causing a large
    // allocation.
    let mut items = Vec::with_capacity(count.min(max_element_count(input)));
    for _ in 0..count {
        interrupt::checkpoint();
        let len = i32::from_be_bytes(fixed_bytes(take(4)?)?);
        items.push(match len {
            -1 => Datum::Null,
            _ => {
                let len = usize::try_from(len).map_err(|_| insufficient_data())?;
                read_binary(take(len)?, element, context)?
            }
        });
    }
    if !take(0)?.is_empty() || !rest.is_empty() {
        return Err(wrong_format());
    }
    let is_vector = matches!(array_kind, TypeKind::Int2Vector | TypeKind::OidVector);
    let shape = if is_vector { &[][..] } else { &shape };
    Ok(Datum::Array(Arc::new(Array::with_shape(element.kind, items, shape))))
}

/// Appends the field count, then the type OID, length and bytes of each field.
fn write_record(record: &Record, context: &TextContext, out: &mut Vec<u8>) {
    out.extend_from_slice(&(record.fields.len() as i32).to_be_bytes());
    for (kind, value) in &record.fields {
        interrupt::checkpoint();
        out.extend_from_slice(&kind.oid().to_be_bytes());
        let at = out.len();
        out.extend_from_slice(&(-1i32).to_be_bytes());
        if !value.is_null() {
            write_binary(value, Type::new(*kind), context, out);
            let len = (out.len() - at - 4) as i32;
            out[at..at + 4].copy_from_slice(&len.to_be_bytes());
        }
    }
}

fn read_record(input: &[u8], kind: TypeKind, context: &TextContext) -> Result<Datum> {
    let Some(fields) = context.fields(kind) else {
        return Err(SqlError::unsupported("input of anonymous composite types"));
    };
    let mut rest = input;
    let mut take = |n: usize| -> Result<&[u8]> {
        let (head, tail) = rest.split_at_checked(n).ok_or_else(insufficient_data)?;
        rest = tail;
        Ok(head)
    };
    let count = i32::from_be_bytes(fixed_bytes(take(4)?)?);
    let mismatch = |message| Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
    if usize::try_from(count).ok() != Some(fields.len()) {
        return mismatch(format!("wrong number of columns: {count}, expected {}", fields.len()));
    }
    let mut values = Vec::with_capacity(fields.len());
    for (i, field) in fields.iter().enumerate() {
        let oid = u32::from_be_bytes(fixed_bytes(take(4)?)?);
        if is_type_mismatch(oid, field.ty.oid()) {
            return mismatch(format!(
                "binary data has type {oid} ({}) instead of expected {} ({}) in record column {}",
                context.type_of(oid).map_or("???".to_owned(), |ty| context.type_name(ty)),
                field.ty.oid(),
                context.type_name(field.ty.kind),
                i + 1
            ));
        }
        let len = i32::from_be_bytes(fixed_bytes(take(4)?)?);
        let value = match len {
            -1 => Datum::Null,
            _ => {
                let len = usize::try_from(len).map_err(|_| insufficient_data())?;
                read_binary(take(len)?, field.ty, context)?
            }
        };
        values.push((field.ty.kind, context.check_domain(value, field.ty)?));
    }
    if !rest.is_empty() {
        return Err(wrong_format());
    }
    Ok(Datum::record(values))
}

fn max_element_count(input: &[u8]) -> usize {
    input.len() / 4
}

/// Returns whether the type OID within an array or a record is wrong. As in PostgreSQL, only the
/// OIDs of core types are compared, because the others differ between servers.
fn is_type_mismatch(found: u32, expected: u32) -> bool {
    const FIRST_GENERATED_OID: u32 = 10_000;
    found != expected && found.max(expected) < FIRST_GENERATED_OID
}
