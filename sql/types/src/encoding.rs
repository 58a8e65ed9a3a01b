//! Client encoding conversion (`set_client_encoding`). The server uses UTF-8 internally and
//! converts text as it is received and sent.
//!
//! All other supported encodings are single-byte supersets of ASCII. Text in them can therefore be
//! converted in arbitrary chunks, including any delimiters and terminators.

use std::borrow::Cow;

use crate::binary::{insufficient_data, validate_utf8};
use crate::text_type::BinaryStrings;
use crate::{Repr, Result, SqlError, SqlState, TextContext, TypeKind, interrupt, range};

/// A client encoding. The discriminant is PostgreSQL's encoding ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// No conversion, so the text is effectively UTF-8.
    SqlAscii = 0,
    /// UTF-8.
    #[default]
    Utf8 = 6,
    /// ISO 8859-1.
    Latin1 = 8,
    /// ISO 8859-15.
    Latin9 = 16,
    /// Windows code page 1252.
    Win1252 = 24,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConversionDirection {
    FromClient,
    ToClient,
}

/// Each encoding with its canonical name and its normalized aliases.
const NAMES: [(Encoding, &str, &[&str]); 5] = [
    (Encoding::Utf8, "UTF8", &["utf8", "unicode"]),
    (Encoding::SqlAscii, "SQL_ASCII", &["sqlascii"]),
    (Encoding::Latin1, "LATIN1", &["latin1", "iso88591"]),
    (Encoding::Latin9, "LATIN9", &["latin9", "iso885915"]),
    (Encoding::Win1252, "WIN1252", &["win1252", "windows1252"]),
];

/// The bytes at which LATIN9 differs from LATIN1.
const LATIN9: [(u8, char); 8] =
    [(0xa4, '€'), (0xa6, 'Š'), (0xa8, 'š'), (0xb4, 'Ž'), (0xb8, 'ž'), (0xbc, 'Œ'), (0xbd, 'œ'), (0xbe, 'Ÿ')];

/// The WIN1252 characters for bytes 0x80 to 0x9f, where it differs from LATIN1. `?` marks an
/// undefined byte.
const WIN1252: &str = "€?‚ƒ„…†‡ˆ‰Š‹Œ?Ž??‘’“”•–—˜™š›œ?žŸ";

impl Encoding {
    /// Looks up an encoding by name, ignoring case and non-alphanumeric characters.
    pub fn from_name(name: &str) -> Option<Encoding> {
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "").to_ascii_lowercase();
        NAMES.iter().find(|(.., names)| names.contains(&name.as_str())).map(|(encoding, ..)| *encoding)
    }

    /// Looks up an encoding by PostgreSQL's encoding ID.
    pub fn from_id(number: i64) -> Option<Encoding> {
        NAMES.iter().map(|(encoding, ..)| *encoding).find(|encoding| *encoding as i64 == number)
    }

    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(encoding, ..)| *encoding == self).expect("NAMES lists every encoding").1
    }

    #[inline]
    pub fn needs_conversion(self) -> bool {
        !matches!(self, Encoding::Utf8 | Encoding::SqlAscii)
    }

    /// Converts text between this encoding and UTF-8.
    #[inline]
    pub fn convert_text(self, text: &[u8], direction: ConversionDirection) -> Result<Cow<'_, [u8]>> {
        if !self.needs_conversion() || text.is_ascii() {
            return Ok(Cow::Borrowed(text));
        }
        self.transcode_text(text, direction).map(Cow::Owned)
    }

    /// Converts text for the client without failing. Characters that the encoding lacks become `?`.
    pub fn encode_lossy(self, text: &str) -> Cow<'_, [u8]> {
        match self.needs_conversion() {
            true => text.chars().map(|c| self.encode_char(c).unwrap_or(b'?')).collect(),
            false => Cow::Borrowed(text.as_bytes()),
        }
    }

    /// Converts the text contained in a value's binary form.
    #[inline]
    pub fn convert_binary<'a>(
        self,
        value: &'a [u8],
        kind: TypeKind,
        direction: ConversionDirection,
        context: &TextContext,
    ) -> Result<Cow<'a, [u8]>> {
        if !self.needs_conversion() || value.is_ascii() {
            return Ok(Cow::Borrowed(value));
        }
        self.transcode_binary(value, kind, direction, context).map(Cow::Owned)
    }

    fn transcode_text(self, text: &[u8], direction: ConversionDirection) -> Result<Vec<u8>> {
        if direction == ConversionDirection::FromClient {
            let read = |byte: &u8| {
                self.decode_byte(*byte)
                    .ok_or_else(|| untranslatable_character(&[*byte], self, Encoding::Utf8))
            };
            return text.iter().map(read).collect::<Result<String>>().map(String::into_bytes);
        }
        let write = |c: char| {
            self.encode_char(c)
                .ok_or_else(|| untranslatable_character(c.to_string().as_bytes(), Encoding::Utf8, self))
        };
        validate_utf8(text)?.chars().map(write).collect()
    }

    fn decode_byte(self, byte: u8) -> Option<char> {
        match (self, byte) {
            (Encoding::Win1252, 0x80..0xa0) => {
                WIN1252.chars().nth(usize::from(byte - 0x80)).filter(|c| *c != '?')
            }
            (Encoding::Latin9, 0xa4..=0xbe) => Some(
                LATIN9.iter().find(|(candidate, _)| *candidate == byte).map_or(char::from(byte), |(_, c)| *c),
            ),
            _ => Some(char::from(byte)),
        }
    }

    fn encode_char(self, c: char) -> Option<u8> {
        let decodes_to_char = |byte: &u8| self.decode_byte(*byte) == Some(c);
        u8::try_from(c).ok().filter(decodes_to_char).or_else(|| (0x80..0xc0).find(decodes_to_char))
    }

    fn transcode_binary(
        self,
        value: &[u8],
        kind: TypeKind,
        direction: ConversionDirection,
        context: &TextContext,
    ) -> Result<Vec<u8>> {
        let unsupported = || {
            let name = context.type_name(kind);
            Err(SqlError::unsupported(format!(
                "the binary form of type {name} in encoding \"{}\"",
                self.name()
            )))
        };
        let mut rest = value;
        // Size of the header that precedes the length-prefixed parts.
        let header_len = match kind.repr() {
            _ if is_text(kind) => return self.transcode_text(value, direction),
            Repr::Array => usize::from(*value.get(3).ok_or_else(insufficient_data)?) * 8 + 12,
            // Skip anonymous records from the client. Their field types could nest without limit,
            // and reading them is unsupported anyway.
            Repr::Record if direction == ConversionDirection::ToClient || context.fields(kind).is_some() => 4,
            _ if binary_strings(kind) == Some(BinaryStrings::Counted) => 4,
            _ if binary_strings(kind) == Some(BinaryStrings::Unsupported) => return unsupported(),
            Repr::Range | Repr::Multirange if may_have_text(range::subtype_of(kind)) => return unsupported(),
            _ => return Ok(value.to_vec()),
        };
        let mut out = rest.split_off(..header_len).ok_or_else(insufficient_data)?.to_vec();
        let mut fields = context.fields(kind).map(|fields| fields.iter());
        while !rest.is_empty() {
            interrupt::checkpoint();
            let mut part = Some(kind.element().unwrap_or(TypeKind::Text));
            if kind.repr() == Repr::Record {
                let oid = take_u32(&mut rest)?;
                out.extend(oid.to_be_bytes());
                part = match &mut fields {
                    Some(fields) => fields.next().map(|field| field.ty.kind),
                    None => context.type_of(oid).map(|ty| ty.kind),
                };
            }
            let length = take_u32(&mut rest)?;
            if length == u32::MAX {
                out.extend(length.to_be_bytes());
                continue;
            }
            let bytes = rest.split_off(..length as usize).ok_or_else(insufficient_data)?;
            let bytes = self.convert_binary(bytes, part.unwrap_or(TypeKind::Bytea), direction, context)?;
            out.extend((bytes.len() as u32).to_be_bytes());
            out.extend_from_slice(&bytes);
        }
        Ok(out)
    }
}

/// Returns true if the binary form of the type is text, possibly after a version byte.
fn is_text(kind: TypeKind) -> bool {
    use Repr::{Bpchar, Enum, Json, JsonPath, Jsonb, Name, Text};
    matches!(kind.repr(), Text | Bpchar | Name | Json | Jsonb | JsonPath | Enum)
        || binary_strings(kind) == Some(BinaryStrings::Whole)
}

fn binary_strings(kind: TypeKind) -> Option<BinaryStrings> {
    match kind.repr() {
        Repr::TsVector => Some(BinaryStrings::Unsupported),
        _ => kind.info().text_type.map(|functions| functions.binary_strings),
    }
}

fn may_have_text(kind: TypeKind) -> bool {
    is_text(kind)
        || matches!(
            kind.repr(),
            Repr::Array
                | Repr::Record
                | Repr::CanonicalText
                | Repr::TsVector
                | Repr::Range
                | Repr::Multirange
        )
}

fn take_u32(rest: &mut &[u8]) -> Result<u32> {
    let (bytes, tail) = rest.split_first_chunk().ok_or_else(insufficient_data)?;
    *rest = tail;
    Ok(u32::from_be_bytes(*bytes))
}

fn untranslatable_character(character: &[u8], from: Encoding, to: Encoding) -> SqlError {
    let bytes: Vec<String> = character.iter().map(|byte| format!("0x{byte:02x}")).collect();
    let message = format!(
        "character with byte sequence {} in encoding \"{}\" has no equivalent in encoding \"{}\"",
        bytes.join(" "),
        from.name(),
        to.name()
    );
    SqlError::new(SqlState(*b"22P05"), message)
}
