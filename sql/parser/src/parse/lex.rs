//! The SQL lexer, which follows the rules of PostgreSQL's `scan.l`.
//!
//! Scanning does not allocate, and its only state is the byte offset. A token therefore costs on
//! the order of 10 ns, which matters because every simple-protocol statement is scanned for its
//! fingerprint. The parser backtracks by resetting the offset.

use std::borrow::Cow;

use cairn_sql_types::error::{Result, SqlError, SqlState};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Identifier or keyword.
    Word,
    /// `"quoted identifier"`.
    Quoted,
    /// A number without a decimal point or an exponent. See [`decimal_text`].
    Integer,
    /// A number with a decimal point or an exponent.
    Numeric,
    /// `'string'`.
    String,
    /// `E'string'`.
    EscapeString,
    /// `U&'string'`.
    UnicodeString,
    /// `U&"identifier"`.
    UnicodeIdent,
    /// `B'0101'` or `X'1F'`.
    BitString,
    /// `$tag$string$tag$`.
    DollarString,
    /// `$1`.
    Param,
    Operator,
    /// One of `( ) [ ] , ; : .`, or `::`, `:=`, `=>`, `..`.
    Punctuation,
    /// End of input.
    End,
}

/// A token, as a byte range of the source text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub kind: TokenKind,
    pub start: usize,
    /// Exclusive.
    pub end: usize,
}

/// Scans the first token at or after byte offset `pos`.
pub fn scan(sql: &str, pos: usize) -> Result<Token> {
    let bytes = sql.as_bytes();
    let start = skip_blank(sql, pos)?;
    let token = |kind, end| Ok(Token { kind, start, end });
    let Some(&byte) = bytes.get(start) else { return token(TokenKind::End, start) };
    let next = bytes.get(start + 1).copied().unwrap_or(0);
    match byte {
        b'\'' => token(TokenKind::String, quoted_end(sql, start, start, b'\'', false)?),
        b'"' => {
            let end = quoted_end(sql, start, start, b'"', false)?;
            if end == start + 2 {
                return Err(error_at(sql, start, end, "zero-length delimited identifier"));
            }
            token(TokenKind::Quoted, end)
        }
        b'e' | b'E' if next == b'\'' => {
            token(TokenKind::EscapeString, quoted_end(sql, start, start + 1, b'\'', true)?)
        }
        b'b' | b'B' | b'x' | b'X' if next == b'\'' => {
            token(TokenKind::BitString, quoted_end(sql, start, start + 1, b'\'', false)?)
        }
        b'n' | b'N' if next == b'\'' => {
            token(TokenKind::String, quoted_end(sql, start, start + 1, b'\'', false)?)
        }
        b'u' | b'U' if next == b'&' && matches!(bytes.get(start + 2), Some(b'\'' | b'"')) => {
            let quote = bytes[start + 2];
            let kind = if quote == b'"' { TokenKind::UnicodeIdent } else { TokenKind::UnicodeString };
            token(kind, escape_end(sql, quoted_end(sql, start, start + 2, quote, false)?))
        }
        b'a'..=b'z' | b'A'..=b'Z' | b'_' | 0x80.. => {
            token(TokenKind::Word, start + count_while(&bytes[start..], is_word_byte))
        }
        b'0'..=b'9' => number(sql, start),
        b'.' if next.is_ascii_digit() => number(sql, start),
        b'.' if next == b'.' => token(TokenKind::Punctuation, start + 2),
        b'$' if next.is_ascii_digit() => {
            let end = start + 1 + count_while(&bytes[start + 1..], |b| b.is_ascii_digit());
            if bytes.get(end).is_some_and(|&b| is_word_start(b)) {
                return Err(error_at(sql, start, end + 1, "trailing junk after parameter"));
            }
            token(TokenKind::Param, end)
        }
        b'$' => dollar_string(sql, start),
        b':' if next == b':' || next == b'=' => token(TokenKind::Punctuation, start + 2),
        b'=' if next == b'>' && !bytes.get(start + 2).is_some_and(|&b| is_operator_byte(b)) => {
            token(TokenKind::Punctuation, start + 2)
        }
        b'(' | b')' | b'[' | b']' | b',' | b';' | b':' | b'.' => token(TokenKind::Punctuation, start + 1),
        _ if is_operator_byte(byte) => token(TokenKind::Operator, start + operator_len(&bytes[start..])),
        _ => {
            let len = sql[start..].chars().next().map_or(1, char::len_utf8);
            Err(error_at(sql, start, start + len, "syntax error"))
        }
    }
}

/// Returns all tokens of `text`, or `None` on a lexical error.
pub fn tokens(text: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    let mut pos = 0;
    loop {
        let token = scan(text, pos).ok()?;
        if token.kind == TokenKind::End {
            return Some(tokens);
        }
        pos = token.end;
        tokens.push(token);
    }
}

/// Returns the end of the `UESCAPE 'x'` clause that follows offset `end`, or `end` if there is
/// none.
fn escape_end(sql: &str, end: usize) -> usize {
    let rest = sql[end..].trim_start();
    let is_escape = rest.get(..7).is_some_and(|word| word.eq_ignore_ascii_case("uescape"));
    let quoted = rest.get(7..).map_or("", str::trim_start);
    let mut characters = quoted.chars();
    match (characters.next(), characters.next(), characters.next()) {
        (Some('\''), Some(_), Some('\'')) if is_escape => sql.len() - characters.as_str().len(),
        _ => end,
    }
}

/// Returns true if `byte` can continue an identifier.
fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'$' || byte >= 0x80
}

fn is_word_start(byte: u8) -> bool {
    byte.is_ascii_alphabetic() || byte == b'_' || byte >= 0x80
}

fn is_operator_byte(byte: u8) -> bool {
    b"~!@#^&|`?+-*/%<>=".contains(&byte)
}

fn count_while(bytes: &[u8], test: impl Fn(u8) -> bool) -> usize {
    bytes.iter().position(|&b| !test(b)).unwrap_or(bytes.len())
}

/// Builds the syntax error `message at or near "token"`, positioned at `start`.
pub fn error_at(sql: &str, start: usize, end: usize, message: &str) -> SqlError {
    let mut end = end.min(sql.len());
    while !sql.is_char_boundary(end) {
        end += 1;
    }
    let mut near = &sql[start..end];
    // For an unterminated string, PostgreSQL quotes all the remaining text. The beginning is
    // enough.
    if near.len() > 1000 {
        let cut = (0..=1000).rev().find(|&i| near.is_char_boundary(i)).unwrap_or(0);
        near = &near[..cut];
    }
    SqlError::new(SqlState::SYNTAX_ERROR, format!("{message} at or near \"{near}\"")).at(start)
}

/// Skips white space and comments.
fn skip_blank(sql: &str, mut pos: usize) -> Result<usize> {
    let bytes = sql.as_bytes();
    loop {
        pos += count_while(&bytes[pos..], |b| matches!(b, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c));
        match (bytes.get(pos), bytes.get(pos + 1)) {
            (Some(b'-'), Some(b'-')) => pos += count_while(&bytes[pos..], |b| b != b'\n' && b != b'\r'),
            (Some(b'/'), Some(b'*')) => {
                let start = pos;
                let mut depth = 1_usize;
                pos += 2;
                while depth > 0 {
                    match (bytes.get(pos), bytes.get(pos + 1)) {
                        (None, _) => return Err(error_at(sql, start, sql.len(), "unterminated /* comment")),
                        (Some(b'/'), Some(b'*')) => (depth, pos) = (depth + 1, pos + 2),
                        (Some(b'*'), Some(b'/')) => (depth, pos) = (depth - 1, pos + 2),
                        _ => pos += 1,
                    }
                }
            }
            _ => return Ok(pos),
        }
    }
}

/// Returns the end of the quoted token that starts at `start` and has its opening quote at `open`.
/// Includes any continuation on later lines.
fn quoted_end(sql: &str, start: usize, open: usize, quote: u8, escapes: bool) -> Result<usize> {
    let bytes = sql.as_bytes();
    let mut pos = open + 1;
    loop {
        match bytes.get(pos) {
            None => {
                let what = if quote == b'"' {
                    "unterminated quoted identifier"
                } else {
                    "unterminated quoted string"
                };
                return Err(error_at(sql, start, sql.len(), what));
            }
            Some(b'\\') if escapes => pos += 2,
            Some(&b) if b == quote => {
                if bytes.get(pos + 1) == Some(&quote) {
                    pos += 2;
                } else if let Some(next) = (quote == b'\'').then(|| continuation(bytes, pos + 1)).flatten() {
                    pos = next + 1;
                } else {
                    return Ok(pos + 1);
                }
            }
            Some(_) => pos += 1,
        }
    }
}

/// Returns the offset of the quote that continues a string constant. It must follow whitespace that
/// contains a newline, and that may have `--` comments.
fn continuation(bytes: &[u8], mut pos: usize) -> Option<usize> {
    let mut has_newline = false;
    loop {
        match &bytes[pos..] {
            [b'\n' | b'\r', ..] => (pos, has_newline) = (pos + 1, true),
            [b' ' | b'\t' | 0x0b | 0x0c, ..] => pos += 1,
            [b'-', b'-', ..] => pos += count_while(&bytes[pos..], |b| b != b'\n' && b != b'\r'),
            [b'\'', ..] if has_newline => return Some(pos),
            _ => return None,
        }
    }
}

/// Returns the base that a leading `0x`, `0o` or `0b` selects.
fn prefix_radix(bytes: &[u8]) -> Option<u32> {
    match bytes {
        [b'0', b'x' | b'X', ..] => Some(16),
        [b'0', b'o' | b'O', ..] => Some(8),
        [b'0', b'b' | b'B', ..] => Some(2),
        _ => None,
    }
}

/// Returns the length of the leading digits, each of which may follow one underscore.
fn digits_len(bytes: &[u8], radix: u32) -> usize {
    let mut len = 0;
    loop {
        let digit = len + usize::from(bytes.get(len) == Some(&b'_'));
        match bytes.get(digit) {
            Some(&byte) if char::from(byte).is_digit(radix) => len = digit + 1,
            _ => return len,
        }
    }
}

/// Returns the text of a number token in base 10 and without underscores. Fails with 0A000 if a
/// number in another base exceeds 128 bits.
pub fn decimal_text(text: &str) -> Result<Cow<'_, str>> {
    let text: Cow<'_, str> = if text.contains('_') { text.replace('_', "").into() } else { text.into() };
    let Some(radix) = prefix_radix(text.as_bytes()) else { return Ok(text) };
    match u128::from_str_radix(&text[2..], radix) {
        Ok(value) => Ok(value.to_string().into()),
        Err(_) => Err(SqlError::unsupported("a non-decimal integer of more than 128 bits")),
    }
}

fn number(sql: &str, start: usize) -> Result<Token> {
    let bytes = sql.as_bytes();
    if let Some(radix) = prefix_radix(&bytes[start..]) {
        let end = start + 2 + digits_len(&bytes[start + 2..], radix);
        // A malformed number is reported below, as junk after the 0.
        if end > start + 2 && bytes.get(end).is_none_or(|&b| !is_word_byte(b)) {
            return Ok(Token { kind: TokenKind::Integer, start, end });
        }
    }
    let digits = |pos: usize| match bytes.get(pos) {
        Some(b'0'..=b'9') => digits_len(&bytes[pos..], 10),
        _ => 0,
    };
    let mut end = start + digits(start);
    let mut kind = TokenKind::Integer;
    // In `1..10`, the dots are the `..` token and not a decimal point.
    if bytes.get(end) == Some(&b'.') && bytes.get(end + 1) != Some(&b'.') {
        kind = TokenKind::Numeric;
        end += 1;
        end += digits(end);
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits(end + 1 + sign);
        if exponent > 0 {
            kind = TokenKind::Numeric;
            end += 1 + sign + exponent;
        }
    }
    if bytes.get(end).is_some_and(|&b| is_word_start(b)) {
        let junk = end + count_while(&bytes[end..], is_word_byte);
        return Err(error_at(sql, start, junk.min(end + 1), "trailing junk after numeric literal"));
    }
    Ok(Token { kind, start, end })
}

fn dollar_string(sql: &str, start: usize) -> Result<Token> {
    let bytes = sql.as_bytes();
    let tag = count_while(&bytes[start + 1..], |b| is_word_byte(b) && b != b'$');
    if bytes.get(start + 1 + tag) != Some(&b'$') {
        return Err(error_at(sql, start, start + 1, "syntax error"));
    }
    let delimiter = &sql[start..start + tag + 2];
    let body = start + delimiter.len();
    match sql[body..].find(delimiter) {
        Some(len) => Ok(Token { kind: TokenKind::DollarString, start, end: body + len + delimiter.len() }),
        None => Err(error_at(sql, start, sql.len(), "unterminated dollar-quoted string")),
    }
}

/// Returns the length of the operator at the front of `bytes`. This is the longest run of operator
/// characters before any comment start. Trailing `+` and `-` are excluded unless the run has a
/// character that no SQL standard operator uses.
fn operator_len(bytes: &[u8]) -> usize {
    let mut len = count_while(bytes, is_operator_byte);
    for i in 1..len {
        if matches!(&bytes[i..(i + 2).min(bytes.len())], b"--" | b"/*") {
            len = i;
            break;
        }
    }
    let special = bytes[..len].iter().any(|b| b"~!@#^&|`?%".contains(b));
    while len > 1 && !special && matches!(bytes[len - 1], b'+' | b'-') {
        len -= 1;
    }
    len
}

/// Returns the decoded value of a string token.
pub fn string_value(sql: &str, token: Token) -> Result<Cow<'_, str>> {
    let text = &sql[token.start..token.end];
    match token.kind {
        TokenKind::DollarString => {
            let delimiter = text[1..].find('$').expect("dollar-quoted string has a delimiter") + 2;
            Ok(Cow::Borrowed(&text[delimiter..text.len() - delimiter]))
        }
        TokenKind::String => {
            let open = text.find('\'').expect("string token has an opening quote");
            Ok(unquote(&text[open..], '\''))
        }
        TokenKind::EscapeString => escape_value(sql, token).map(Cow::Owned),
        TokenKind::UnicodeString => unicode_value(sql, token, '\'').map(Cow::Owned),
        _ => unreachable!("not a string token"),
    }
}

/// Returns the name of an identifier token, folded to lower case unless it is quoted.
pub fn identifier(sql: &str, token: Token) -> Result<String> {
    let text = &sql[token.start..token.end];
    let name = match token.kind {
        TokenKind::Quoted => unquote(text, '"').into_owned(),
        TokenKind::UnicodeIdent => unicode_value(sql, token, '"')?,
        // In multibyte encodings, PostgreSQL folds only ASCII letters.
        _ => text.to_ascii_lowercase(),
    };
    Ok(truncate_identifier(name))
}

/// Truncates an identifier to 63 bytes, as PostgreSQL does.
fn truncate_identifier(mut name: String) -> String {
    if name.len() > 63 {
        let cut = (0..=63).rev().find(|&i| name.is_char_boundary(i)).unwrap_or(0);
        name.truncate(cut);
    }
    name
}

/// Removes the outer quotes, collapses doubled quotes, and joins continued string segments.
pub(super) fn unquote(text: &str, quote: char) -> Cow<'_, str> {
    let inner = &text[1..text.len() - 1];
    if !inner.contains(quote) {
        return Cow::Borrowed(inner);
    }
    let mut out = String::with_capacity(inner.len());
    let mut rest = inner;
    while let Some(at) = rest.find(quote) {
        out.push_str(&rest[..at]);
        let after = &rest[at + 1..];
        if let Some(tail) = after.strip_prefix(quote) {
            out.push(quote);
            rest = tail;
        } else {
            let next_quote =
                continuation(after.as_bytes(), 0).expect("continued string has an opening quote");
            rest = &after[next_quote + 1..];
        }
    }
    out.push_str(rest);
    Cow::Owned(out)
}

fn escape_value(sql: &str, token: Token) -> Result<String> {
    let text = &sql[token.start + 2..token.end - 1];
    let bytes = text.as_bytes();
    let invalid = |state, message: &str| SqlError::new(state, message.to_owned()).at(token.start);
    let mut out: Vec<u8> = Vec::with_capacity(text.len());
    let mut i = 0;
    while i < bytes.len() {
        match bytes[i] {
            b'\'' if bytes.get(i + 1) == Some(&b'\'') => {
                out.push(b'\'');
                i += 2;
            }
            b'\'' => {
                let next_quote = continuation(&bytes[i + 1..], 0);
                i += 2 + next_quote.expect("continued string has an opening quote");
            }
            b'\\' => {
                let byte = bytes[i + 1];
                i += 2;
                match byte {
                    b'b' => out.push(8),
                    b'f' => out.push(12),
                    b'n' => out.push(b'\n'),
                    b'r' => out.push(b'\r'),
                    b't' => out.push(b'\t'),
                    b'v' => out.push(11),
                    b'0'..=b'7' => {
                        let len =
                            count_while(&bytes[i..(i + 2).min(bytes.len())], |b| matches!(b, b'0'..=b'7'));
                        let digits = &text[i - 1..i + len];
                        out.push(u32::from_str_radix(digits, 8).expect("octal digits") as u8);
                        i += len;
                    }
                    b'x' if bytes.get(i).is_some_and(u8::is_ascii_hexdigit) => {
                        let len = count_while(&bytes[i..(i + 2).min(bytes.len())], |b| b.is_ascii_hexdigit());
                        out.push(u8::from_str_radix(&text[i..i + len], 16).expect("hexadecimal digits"));
                        i += len;
                    }
                    b'u' | b'U' => {
                        let len = if byte == b'u' { 4 } else { 8 };
                        let code = unicode_digits(bytes, i, len).ok_or_else(|| {
                            invalid(SqlState::INVALID_ESCAPE, "invalid Unicode escape")
                                .hint("Unicode escapes must be \\uXXXX or \\UXXXXXXXX.")
                        })?;
                        i += len;
                        let c = surrogate_or_char(code, || {
                            if bytes.get(i) != Some(&b'\\') {
                                return None;
                            }
                            let len = if *bytes.get(i + 1)? == b'u' { 4 } else { 8 };
                            let low = unicode_digits(bytes, i + 2, len)?;
                            i += 2 + len;
                            Some(low)
                        })
                        .ok_or_else(|| match code {
                            0 | 0x11_0000.. => {
                                let end = token.start + 2 + i;
                                error_at(sql, end - len - 2, end, "invalid Unicode escape value")
                            }
                            _ => invalid(SqlState::SYNTAX_ERROR, "invalid Unicode surrogate pair"),
                        })?;
                        out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                    }
                    other => out.push(other),
                }
            }
            byte => {
                out.push(byte);
                i += 1;
            }
        }
    }
    if out.contains(&0) {
        return Err(not_utf8("0x00").at(token.start));
    }
    String::from_utf8(out).map_err(|e| {
        let at = e.utf8_error().valid_up_to();
        let bytes: Vec<String> = e.as_bytes()[at..].iter().take(4).map(|b| format!("0x{b:02x}")).collect();
        not_utf8(&bytes.join(" ")).at(token.start)
    })
}

fn not_utf8(bytes: &str) -> SqlError {
    SqlError::new(
        SqlState::CHARACTER_NOT_IN_REPERTOIRE,
        format!("invalid byte sequence for encoding \"UTF8\": {bytes}"),
    )
}

fn unicode_digits(bytes: &[u8], at: usize, len: usize) -> Option<u32> {
    let digits = bytes.get(at..at + len)?;
    u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Converts a code point to a character. For a high surrogate, calls `low` to get the second half.
fn surrogate_or_char(code: u32, low: impl FnOnce() -> Option<u32>) -> Option<char> {
    let code = match code {
        0xd800..=0xdbff => {
            let low = low().filter(|low| (0xdc00..=0xdfff).contains(low))?;
            0x10000 + ((code - 0xd800) << 10) + (low - 0xdc00)
        }
        0 => return None,
        code => code,
    };
    char::from_u32(code)
}

/// Decodes a `U&` string or identifier. The escape character is a backslash unless UESCAPE
/// specifies another.
fn unicode_value(sql: &str, token: Token, quote: char) -> Result<String> {
    let fail = |message: &str| SqlError::new(SqlState::SYNTAX_ERROR, message.to_owned()).at(token.start);
    let text = &sql[token.start..token.end];
    let end = quoted_end(text, 0, 2, quote as u8, false)?;
    let escape = text[end..].chars().nth_back(1).unwrap_or('\\');
    if escape.is_ascii_hexdigit() || escape.is_whitespace() || matches!(escape, '+' | '\'' | '"') {
        return Err(fail("invalid Unicode escape character"));
    }
    decode_unicode_escapes(&unquote(&text[2..end], quote), escape, false).map_err(|error| match error {
        UnicodeEscapeError::Malformed => {
            fail("invalid Unicode escape").hint("Unicode escapes must be \\XXXX or \\+XXXXXX.")
        }
        UnicodeEscapeError::InvalidSurrogate => fail("invalid Unicode surrogate pair"),
        UnicodeEscapeError::InvalidCodePoint(_) => fail("invalid Unicode escape value"),
    })
}

/// The reason why a Unicode escape is invalid.
#[derive(Debug)]
pub enum UnicodeEscapeError {
    /// The escape does not have the required hex digits.
    Malformed,
    /// A surrogate pair is incomplete, or the code point is 0.
    InvalidSurrogate,
    /// The code point is beyond the Unicode range.
    InvalidCodePoint(u32),
}

/// Decodes the Unicode escapes `\0041` and `\+000041`. If `letters` is set, also decodes `\u0041`
/// and `\U00000041`.
pub fn decode_unicode_escapes(
    text: &str,
    escape: char,
    letters: bool,
) -> std::result::Result<String, UnicodeEscapeError> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    let take = |rest: &mut &str| {
        let (skip, digits) = match rest.as_bytes().first() {
            Some(b'+') => (1, 6),
            Some(b'u') if letters => (1, 4),
            Some(b'U') if letters => (1, 8),
            _ => (0, 4),
        };
        let code = unicode_digits(rest.as_bytes(), skip, digits)?;
        *rest = &rest[skip + digits..];
        Some(code)
    };
    while let Some(at) = rest.find(escape) {
        out.push_str(&rest[..at]);
        rest = &rest[at + escape.len_utf8()..];
        if let Some(tail) = rest.strip_prefix(escape) {
            out.push(escape);
            rest = tail;
            continue;
        }
        let code = take(&mut rest).ok_or(UnicodeEscapeError::Malformed)?;
        let c = surrogate_or_char(code, || {
            rest = rest.strip_prefix(escape)?;
            take(&mut rest)
        });
        out.push(c.ok_or(if code > 0x10_ffff {
            UnicodeEscapeError::InvalidCodePoint(code)
        } else {
            UnicodeEscapeError::InvalidSurrogate
        })?);
    }
    out.push_str(rest);
    Ok(out)
}
