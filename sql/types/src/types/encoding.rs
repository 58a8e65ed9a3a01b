//! Encodings of clients. All text is UTF-8 here; who speaks another has it converted as it comes and goes.
//!
//! The others have one byte for each character, and ASCII's for those of ASCII. So text can be converted in pieces that are
//! cut anywhere, with whatever delimiters and terminators it has.

use std::borrow::Cow;

use super::binary::{insufficient, utf8};
use super::{Repr, TextContext, TypeKind, range};
use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// An encoding, with PostgreSQL's number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// Texts are sent and taken as they are, which is as UTF-8.
    SqlAscii = 0,
    /// UTF-8.
    #[default]
    Utf8 = 6,
    /// ISO 8859-1.
    Latin1 = 8,
    /// ISO 8859-15.
    Latin9 = 16,
    /// Windows' code page 1252.
    Win1252 = 24,
}

/// Which way text goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// From the client.
    In,
    /// To the client.
    Out,
}

/// Each with its name, and how else it is called.
const NAMES: [(Encoding, &str, &[&str]); 5] = [
    (Encoding::Utf8, "UTF8", &["utf8", "unicode"]),
    (Encoding::SqlAscii, "SQL_ASCII", &["sqlascii"]),
    (Encoding::Latin1, "LATIN1", &["latin1", "iso88591"]),
    (Encoding::Latin9, "LATIN9", &["latin9", "iso885915"]),
    (Encoding::Win1252, "WIN1252", &["win1252", "windows1252"]),
];

/// Where LATIN9 differs from LATIN1.
const LATIN9: [(u8, char); 8] =
    [(0xa4, '€'), (0xa6, 'Š'), (0xa8, 'š'), (0xb4, 'Ž'), (0xb8, 'ž'), (0xbc, 'Œ'), (0xbd, 'œ'), (0xbe, 'Ÿ')];

/// Where WIN1252 does: from 0x80 on. `?`: that byte means nothing.
const WIN1252: &str = "€?‚ƒ„…†‡ˆ‰Š‹Œ?Ž??‘’“”•–—˜™š›œ?žŸ";

impl Encoding {
    /// The one of a name, in which whatever is neither letter nor digit does not count.
    pub fn named(name: &str) -> Option<Encoding> {
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "").to_ascii_lowercase();
        NAMES.iter().find(|(.., names)| names.contains(&name.as_str())).map(|(encoding, ..)| *encoding)
    }

    /// The one of a number.
    pub fn numbered(number: i64) -> Option<Encoding> {
        NAMES.iter().map(|(encoding, ..)| *encoding).find(|encoding| *encoding as i64 == number)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(encoding, ..)| *encoding == self).expect("all are listed").1
    }

    /// Whether text is converted at all.
    #[inline]
    pub fn converts(self) -> bool {
        !matches!(self, Encoding::Utf8 | Encoding::SqlAscii)
    }

    /// Text as it is on the other side.
    #[inline]
    pub fn text(self, text: &[u8], way: Way) -> Result<Cow<'_, [u8]>> {
        if !self.converts() || text.is_ascii() {
            return Ok(Cow::Borrowed(text));
        }
        self.converted(text, way).map(Cow::Owned)
    }

    /// Text for the client that has to get there: what it has no character for is `?`.
    pub fn lossy(self, text: &str) -> Cow<'_, [u8]> {
        match self.converts() {
            true => text.chars().map(|c| self.byte(c).unwrap_or(b'?')).collect(),
            false => Cow::Borrowed(text.as_bytes()),
        }
    }

    /// A value's binary form as it is on the other side.
    #[inline]
    pub fn binary<'a>(
        self,
        value: &'a [u8],
        kind: TypeKind,
        way: Way,
        context: &TextContext,
    ) -> Result<Cow<'a, [u8]>> {
        if !self.converts() || value.is_ascii() {
            return Ok(Cow::Borrowed(value));
        }
        self.converted_binary(value, kind, way, context).map(Cow::Owned)
    }

    fn converted(self, text: &[u8], way: Way) -> Result<Vec<u8>> {
        if way == Way::In {
            let read =
                |byte: &u8| self.character(*byte).ok_or_else(|| lacking(&[*byte], self, Encoding::Utf8));
            return text.iter().map(read).collect::<Result<String>>().map(String::into_bytes);
        }
        let write =
            |c: char| self.byte(c).ok_or_else(|| lacking(c.to_string().as_bytes(), Encoding::Utf8, self));
        utf8(text)?.chars().map(write).collect()
    }

    fn character(self, byte: u8) -> Option<char> {
        match (self, byte) {
            (Encoding::Win1252, 0x80..0xa0) => {
                WIN1252.chars().nth(usize::from(byte - 0x80)).filter(|c| *c != '?')
            }
            (Encoding::Latin9, 0xa4..=0xbe) => {
                Some(LATIN9.iter().find(|(own, _)| *own == byte).map_or(char::from(byte), |(_, c)| *c))
            }
            _ => Some(char::from(byte)),
        }
    }

    fn byte(self, c: char) -> Option<u8> {
        let means = |byte: &u8| self.character(*byte) == Some(c);
        u8::try_from(c).ok().filter(means).or_else(|| (0x80..0xc0).find(means))
    }

    fn converted_binary(
        self,
        value: &[u8],
        kind: TypeKind,
        way: Way,
        context: &TextContext,
    ) -> Result<Vec<u8>> {
        let refused = || {
            let name = context.type_name(kind);
            Err(SqlError::unsupported(format!(
                "the binary form of type {name} in encoding \"{}\"",
                self.name()
            )))
        };
        let mut rest = value;
        // What stands before the parts, each of which has its length.
        let head = match kind.repr() {
            _ if is_text(kind) => return self.converted(value, way),
            Repr::Array => usize::from(*value.get(3).ok_or_else(insufficient)?) * 8 + 12,
            // The types that a client gives to the fields of an anonymous one could nest without end, and it is not read anyway.
            Repr::Record if way == Way::Out || context.fields(kind).is_some() => 4,
            Repr::Search if kind == TypeKind::Hstore => 4,
            Repr::Search if matches!(kind, TypeKind::TsVector | TypeKind::TsQuery) => return refused(),
            Repr::Range | Repr::Multirange if may_have_text(range::values_of(kind)) => return refused(),
            _ => return Ok(value.to_vec()),
        };
        let mut out = rest.split_off(..head).ok_or_else(insufficient)?.to_vec();
        let mut fields = context.fields(kind).map(|fields| fields.iter());
        while !rest.is_empty() {
            interrupt::checkpoint();
            let mut part = Some(kind.element().unwrap_or(TypeKind::Text));
            if kind.repr() == Repr::Record {
                let oid = number(&mut rest)?;
                out.extend(oid.to_be_bytes());
                part = match &mut fields {
                    Some(fields) => fields.next().map(|field| field.ty.kind),
                    None => context.type_of(oid),
                };
            }
            let length = number(&mut rest)?;
            if length == u32::MAX {
                out.extend(length.to_be_bytes());
                continue;
            }
            let bytes = rest.split_off(..length as usize).ok_or_else(insufficient)?;
            let bytes = self.binary(bytes, part.unwrap_or(TypeKind::Bytea), way, context)?;
            out.extend((bytes.len() as u32).to_be_bytes());
            out.extend_from_slice(&bytes);
        }
        Ok(out)
    }
}

/// Whether a type's binary form is a text, behind a version at most.
fn is_text(kind: TypeKind) -> bool {
    use Repr::{Bpchar, Citext, Enum, Json, JsonPath, Jsonb, Name, Text};
    matches!(kind.repr(), Text | Bpchar | Citext | Name | Json | Jsonb | JsonPath | Enum)
}

fn may_have_text(kind: TypeKind) -> bool {
    is_text(kind)
        || matches!(kind.repr(), Repr::Array | Repr::Record | Repr::Search | Repr::Range | Repr::Multirange)
}

fn number(rest: &mut &[u8]) -> Result<u32> {
    let (bytes, behind) = rest.split_first_chunk().ok_or_else(insufficient)?;
    *rest = behind;
    Ok(u32::from_be_bytes(*bytes))
}

fn lacking(character: &[u8], from: Encoding, to: Encoding) -> SqlError {
    let bytes: Vec<String> = character.iter().map(|byte| format!("0x{byte:02x}")).collect();
    let message = format!(
        "character with byte sequence {} in encoding \"{}\" has no equivalent in encoding \"{}\"",
        bytes.join(" "),
        from.name(),
        to.name()
    );
    SqlError::new(SqlState(*b"22P05"), message)
}
