//! Framing and decoding of frontend (client) messages.
//!
//! pgwire's decoders panic on a short body, can consume bytes of the next message, and replace
//! invalid UTF-8. A server that faces untrusted clients must delimit the frame first and check
//! every read. The messages of a running session are therefore decoded here, borrowing their text
//! from the frame. Only startup and cancel requests go through pgwire (see `startup`).

use bytes::Bytes;
use cairn_sql::{SqlError, SqlState};
use cairn_sql_exec::copy::Format;
use cairn_sql_types::encoding::{ConversionDirection, Encoding};
use smallvec::SmallVec;

/// Maximum size of a message that carries a statement. Parameters and COPY data can reach the
/// protocol's limit of 1 GiB.
pub const MAX_STATEMENT_BYTES: usize = 130 << 20;

/// Maximum size of a message without a statement, parameters or COPY data.
const MAX_SMALL_MESSAGE_BYTES: usize = 10_000;

/// One message: its type byte and its body, without the length.
#[derive(Debug)]
pub struct Frame {
    pub kind: u8,
    pub body: Bytes,
}

/// Returns the type and body length of the message at the start of `buffer`, or `None` if its
/// header is incomplete.
pub fn parse_header(buffer: &[u8]) -> Result<Option<(u8, usize)>, SqlError> {
    let Some(&kind) = buffer.first() else { return Ok(None) };
    let large = match kind {
        b'Q' | b'P' | b'B' | b'd' | b'F' => true,
        b'E' | b'D' | b'C' | b'S' | b'H' | b'X' | b'c' | b'f' | b'p' => false,
        _ => return Err(protocol_violation(format!("invalid frontend message type {kind}"))),
    };
    let Some(length) = buffer.get(1..5) else { return Ok(None) };
    let length = i32::from_be_bytes(length.try_into().expect("four bytes"));
    // A large message above our limit is rejected without closing the connection (see `Reader`).
    // But a length that PostgreSQL's protocol does not allow means that the stream is out of sync.
    let limit = if large { 0x3fff_fffe } else { MAX_SMALL_MESSAGE_BYTES as i32 };
    if !(4..=limit).contains(&length) {
        return Err(protocol_violation("invalid message length"));
    }
    Ok(Some((kind, length as usize - 4)))
}

/// Builds a protocol violation error. It is FATAL, because the client and the server no longer
/// agree on the meaning of the byte stream.
pub fn protocol_violation(message: impl Into<std::borrow::Cow<'static, str>>) -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, message)
}

/// The kind of object named by a Describe or Close message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Statement,
    Portal,
}

/// A decoded message. It is moved several times, so parameter values are not stored inline.
#[derive(Debug)]
pub enum Message<'a> {
    Query { sql: &'a str },
    Parse { name: &'a str, sql: &'a str, types: SmallVec<[u32; 8]> },
    Bind(Bind<'a>),
    Describe { target: Target, name: &'a str },
    Execute { portal: &'a str, max_rows: u32 },
    Close { target: Target, name: &'a str },
    Sync,
    Flush,
    Terminate,
    CopyData(&'a [u8]),
    CopyDone,
    CopyFail { message: &'a str },
    FunctionCall(Call),
    Password,
}

/// Body of a Bind message.
#[derive(Debug)]
pub struct Bind<'a> {
    pub portal: &'a str,
    pub statement: &'a str,
    pub parameter_formats: SmallVec<[Format; 8]>,
    pub parameters: Vec<Option<Bytes>>,
    pub result_formats: SmallVec<[Format; 8]>,
}

/// Body of a FunctionCall message.
#[derive(Debug)]
pub struct Call {
    pub function: u32,
    pub formats: SmallVec<[Format; 8]>,
    pub args: Vec<Option<Bytes>>,
    pub result_format: Format,
}

impl Frame {
    /// Converts the leading strings of the body from the client encoding to UTF-8. Parameter values
    /// and COPY data are left to the session, which knows their formats.
    #[cold]
    pub fn convert_to_utf8(&mut self, from: Encoding) -> Result<(), SqlError> {
        let strings = match self.kind {
            b'P' | b'B' => 2,
            b'Q' | b'D' | b'E' | b'C' | b'f' => 1,
            _ => 0,
        };
        let end = self.body.split_inclusive(|byte| *byte == 0).take(strings).map(<[u8]>::len).sum();
        let (texts, rest) = self.body.split_at(end);
        if !texts.is_ascii() {
            self.body =
                [&from.convert_text(texts, ConversionDirection::FromClient)?[..], rest].concat().into();
        }
        Ok(())
    }

    /// Decodes the body. An error is either a protocol violation (08P01, FATAL) or invalid content
    /// that fails only the statement.
    pub fn decode(&self) -> Result<Message<'_>, SqlError> {
        let mut body = BodyReader { rest: &self.body };
        let message = match self.kind {
            b'Q' => Message::Query { sql: body.text()? },
            b'P' => {
                let (name, sql) = (body.text()?, body.text()?);
                let count = body.u16()?;
                let mut types = SmallVec::new();
                for _ in 0..count {
                    types.push(body.u32()?);
                }
                Message::Parse { name, sql, types }
            }
            b'B' => Message::Bind(body.bind(&self.body)?),
            b'D' => Message::Describe { target: body.target("DESCRIBE")?, name: body.text()? },
            b'E' => {
                let portal = body.text()?;
                // PostgreSQL treats a negative limit as no limit.
                let max_rows = (body.u32()? as i32).max(0) as u32;
                Message::Execute { portal, max_rows }
            }
            b'C' => Message::Close { target: body.target("CLOSE")?, name: body.text()? },
            b'S' => Message::Sync,
            b'H' => Message::Flush,
            b'X' => Message::Terminate,
            b'd' => return Ok(Message::CopyData(&self.body)),
            b'c' => Message::CopyDone,
            b'f' => Message::CopyFail { message: body.text()? },
            b'F' => Message::FunctionCall(body.call(&self.body)?),
            b'p' => return Ok(Message::Password),
            kind => return Err(protocol_violation(format!("invalid frontend message type {kind}"))),
        };
        if !body.rest.is_empty() {
            return Err(protocol_violation("invalid message format"));
        }
        Ok(message)
    }
}

/// A bounds-checked cursor over a message body.
struct BodyReader<'a> {
    rest: &'a [u8],
}

impl<'a> BodyReader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], SqlError> {
        let (head, tail) = self
            .rest
            .split_at_checked(length)
            .ok_or_else(|| protocol_violation("insufficient data left in message"))?;
        self.rest = tail;
        Ok(head)
    }

    fn u16(&mut self) -> Result<u16, SqlError> {
        Ok(u16::from_be_bytes(self.take(2)?.try_into().expect("two bytes")))
    }

    fn u32(&mut self) -> Result<u32, SqlError> {
        Ok(u32::from_be_bytes(self.take(4)?.try_into().expect("four bytes")))
    }

    /// Reads a NUL-terminated UTF-8 string.
    fn text(&mut self) -> Result<&'a str, SqlError> {
        let end = self
            .rest
            .iter()
            .position(|&byte| byte == 0)
            .ok_or_else(|| protocol_violation("invalid string in message"))?;
        let text = self.take(end + 1)?;
        std::str::from_utf8(&text[..end]).map_err(|error| {
            let bad = &text[error.valid_up_to()..end];
            let shown: Vec<String> = bad[..error.error_len().unwrap_or(bad.len()).min(4)]
                .iter()
                .map(|b| format!("0x{b:02x}"))
                .collect();
            SqlError::new(
                SqlState::CHARACTER_NOT_IN_REPERTOIRE,
                format!("invalid byte sequence for encoding \"UTF8\": {}", shown.join(" ")),
            )
        })
    }

    fn target(&mut self, message: &str) -> Result<Target, SqlError> {
        match self.take(1)?[0] {
            b'S' => Ok(Target::Statement),
            b'P' => Ok(Target::Portal),
            kind => Err(protocol_violation(format!("invalid {message} message subtype {kind}"))),
        }
    }

    fn formats(&mut self) -> Result<SmallVec<[Format; 8]>, SqlError> {
        let count = self.u16()?;
        (0..count).map(|_| self.format()).collect()
    }

    fn format(&mut self) -> Result<Format, SqlError> {
        match self.u16()? {
            0 => Ok(Format::Text),
            1 => Ok(Format::Binary),
            code => {
                let message = format!("unsupported format code: {code}");
                Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
            }
        }
    }

    /// Reads a list of values as zero-copy slices of `whole`, the entire body.
    fn values(&mut self, whole: &Bytes) -> Result<Vec<Option<Bytes>>, SqlError> {
        let count = self.u16()?;
        // Each value takes at least 4 bytes, which bounds the allocation.
        let mut values = Vec::with_capacity(usize::from(count).min(self.rest.len() / 4));
        for _ in 0..count {
            values.push(match self.u32()? as i32 {
                -1 => None,
                length => {
                    let length = usize::try_from(length)
                        .map_err(|_| protocol_violation("insufficient data left in message"))?;
                    Some(whole.slice_ref(self.take(length)?))
                }
            });
        }
        Ok(values)
    }

    fn call(&mut self, whole: &Bytes) -> Result<Call, SqlError> {
        let (function, formats, args) = (self.u32()?, self.formats()?, self.values(whole)?);
        if formats.len() > 1 && formats.len() != args.len() {
            return Err(protocol_violation(format!(
                "function call message contains {} argument formats but {} arguments",
                formats.len(),
                args.len()
            )));
        }
        Ok(Call { function, formats, args, result_format: self.format()? })
    }

    fn bind(&mut self, whole: &Bytes) -> Result<Bind<'a>, SqlError> {
        let (portal, statement) = (self.text()?, self.text()?);
        let parameter_formats = self.formats()?;
        let parameters = self.values(whole)?;
        let result_formats = self.formats()?;
        let formats = parameter_formats.len();
        if formats > 1 && formats != parameters.len() {
            return Err(protocol_violation(format!(
                "bind message has {formats} parameter formats but {} parameters",
                parameters.len()
            )));
        }
        Ok(Bind { portal, statement, parameter_formats, parameters, result_formats })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(kind: u8, body: &[u8]) -> Frame {
        Frame { kind, body: Bytes::copy_from_slice(body) }
    }

    #[test]
    fn bind_distinguishes_null_from_empty() {
        let body = b"p\0s\0\0\x01\0\x01\0\x03\0\0\0\x02ab\xff\xff\xff\xff\0\0\0\0\0\x01\0\0";
        let frame = frame(b'B', body);
        let Message::Bind(bind) = frame.decode().unwrap() else { panic!("not a Bind") };
        assert_eq!((bind.portal, bind.statement), ("p", "s"));
        assert_eq!(bind.parameter_formats.as_slice(), [Format::Binary]);
        assert_eq!(bind.parameters.as_slice(), [Some(Bytes::from_static(b"ab")), None, Some(Bytes::new())]);
        assert_eq!(bind.result_formats.as_slice(), [Format::Text]);
    }

    #[test]
    fn short_long_and_unterminated_bodies_are_violations() {
        for (kind, body) in [
            (b'Q', &b"select"[..]),
            (b'Q', b"a\0b"),
            (b'S', b"x"),
            (b'P', b"\0\0\0\x02\0\0\0\0"),
            (b'B', b"\0\0\0\0\0\x01\0\0\0\x09a"),
            (b'B', b"\0\0\0\0\0\x01\xff\xff\xff\xfe\0\0"),
            (b'D', b"Z\0"),
            (b'E', b"\0\0\0"),
        ] {
            let error = frame(kind, body).decode().unwrap_err();
            assert_eq!(error.state(), SqlState::PROTOCOL_VIOLATION, "{} {body:?}", kind as char);
        }
    }

    #[test]
    fn invalid_utf8_fails_only_the_statement() {
        let error = frame(b'Q', b"select '\xc3\x28'\0").decode().unwrap_err();
        assert_eq!(error.to_string(), "22021: invalid byte sequence for encoding \"UTF8\": 0xc3");
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoder_panic(kind in any::<u8>(), body in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = frame(kind, &body).decode();
            let mut framed = vec![kind];
            framed.extend(&body);
            let _ = parse_header(&framed);
        }

        #[test]
        fn cut_or_flipped_binds_never_panic(cut in 0usize..30, at in 0usize..30, flip in any::<u8>()) {
            let mut body = b"p\0s\0\0\x01\0\x01\0\x03\0\0\0\x02ab\xff\xff\xff\xff\0\0\0\0\0\x01\0\0".to_vec();
            let at = at % body.len();
            body[at] ^= flip;
            body.truncate(cut);
            let _ = frame(b'B', &body).decode();
        }
    }
}
