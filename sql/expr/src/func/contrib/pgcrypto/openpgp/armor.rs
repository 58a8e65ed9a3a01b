//! ASCII armor (RFC 4880, section 6).

use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};
use pgp::armor::{BlockType, Dearmor, DearmorOptions};
use pgp::ser::Serialize;

use super::super::invalid_parameter;
use super::{corrupt, failure, packet};
use crate::func::args::{array, bytea, text};

const LINE_BYTES: usize = 76;

struct Payload<'a>(&'a [u8]);

impl Serialize for Payload<'_> {
    fn to_writer<W: std::io::Write>(&self, writer: &mut W) -> pgp::errors::Result<()> {
        Ok(interrupt::chunks(self.0).try_for_each(|chunk| writer.write_all(chunk))?)
    }

    fn write_len(&self) -> usize {
        self.0.len()
    }
}

/// Takes the data, and optionally the keys and values of headers.
pub(super) fn armor(args: &[Datum]) -> Result<Datum> {
    let mut output = "-----BEGIN PGP MESSAGE-----\n".to_owned();
    if let [_, keys, values] = args {
        let is_nested = |list: &Datum| array(list).shape.as_ref().is_some_and(|shape| shape.len() > 1);
        if is_nested(keys)
            || is_nested(values)
            || array(keys).items.is_empty() != array(values).items.is_empty()
        {
            return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, "wrong number of array subscripts"));
        }
        let (keys, values) = (&array(keys).items, &array(values).items);
        if keys.len() != values.len() {
            return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, "mismatched array dimensions"));
        }
        for (key, value) in keys.iter().zip(values.iter()) {
            interrupt::reserve(output.len());
            output += &format!("{}: {}\n", header_part(key, "key")?, header_part(value, "value")?);
        }
    }
    // The library would sort the headers, and writes shorter lines than pgcrypto.
    let (data, mut encoded) = (bytea(&args[0]), Vec::<u8>::new());
    interrupt::reserve(3 * data.len());
    pgp::armor::write(&Payload(data), BlockType::Message, &mut encoded, None, true).map_err(corrupt)?;
    let encoded = String::from_utf8(encoded).map_err(corrupt)?;
    let start = encoded.find('\n').expect("the armor has a first line");
    let end = encoded.rfind("\n=").expect("the armor has a checksum");
    for (position, digit) in encoded[start..end].chars().filter(|c| *c != '\n').enumerate() {
        if position.is_multiple_of(LINE_BYTES) {
            interrupt::checkpoint();
            output.push('\n');
        }
        output.push(digit);
    }
    output.push_str(&encoded[end..]);
    Ok(Datum::text(output))
}

pub(super) fn dearmor(args: &[Datum]) -> Result<Datum> {
    // The buffer bounds the memory for headers.
    let input = std::io::BufReader::with_capacity(packet::CHUNK_BYTES, text(&args[0]).as_bytes());
    let mut reader = Dearmor::with_options(input, DearmorOptions::new().enable_crc24_check());
    Ok(Datum::Bytea(packet::read_to_end(&mut reader).map_err(|_| corrupt_armor())?.into()))
}

/// Returns the key and value of each header, in order.
pub(super) fn headers(armor: &str) -> Result<Vec<Vec<Datum>>> {
    let mut lines = armor.lines().skip_while(|line| !line.starts_with("-----BEGIN")).skip(1);
    let mut rows = Vec::new();
    for line in lines.by_ref().take_while(|line| !line.is_empty()) {
        interrupt::checkpoint();
        let (key, value) = line.split_once(": ").ok_or_else(corrupt_armor)?;
        rows.push(vec![Datum::text(key), Datum::text(value)]);
    }
    if lines.any(|line| line.starts_with("-----END")) { Ok(rows) } else { Err(corrupt_armor()) }
}

fn header_part<'a>(value: &'a Datum, noun: &str) -> Result<&'a str> {
    if value.is_null() {
        return Err(SqlError::new(
            SqlState::NULL_NOT_ALLOWED,
            format!("null value not allowed for header {noun}"),
        ));
    }
    let forbidden = match text(value) {
        part if !part.is_ascii() => "non-ASCII characters",
        part if noun == "key" && part.contains(": ") => "\": \"",
        part if part.contains('\n') => "newlines",
        part => return Ok(part),
    };
    Err(invalid_parameter(format!("header {noun} must not contain {forbidden}")))
}

fn corrupt_armor() -> SqlError {
    failure("Corrupt ascii-armor")
}
