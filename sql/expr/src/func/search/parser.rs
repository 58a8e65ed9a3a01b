//! The text search parser, which splits a text into words, numbers, URLs, file names and other
//! tokens like PostgreSQL's default parser (`wparser_def.c`).
//!
//! Each `match_*` function returns the length in bytes of a token at the start of the text, or
//! `None`.

use cairn_sql_types::interrupt;

/// Token type. The discriminants are PostgreSQL's token IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenType {
    AsciiWord = 1,
    Word,
    NumWord,
    Email,
    Url,
    Host,
    Exponential,
    Version,
    /// Parts of a hyphenated word.
    NumPart,
    Part,
    AsciiPart,
    Blank,
    Tag,
    Protocol,
    /// Whole hyphenated words.
    NumCompound,
    AsciiCompound,
    Compound,
    UrlPath,
    File,
    Decimal,
    Signed,
    Unsigned,
    Entity,
}

/// The rows of `ts_token_type`: each type with its alias and description.
pub static TOKEN_TYPES: [(TokenType, &str, &str); 23] = [
    (TokenType::AsciiWord, "asciiword", "Word, all ASCII"),
    (TokenType::Word, "word", "Word, all letters"),
    (TokenType::NumWord, "numword", "Word, letters and digits"),
    (TokenType::Email, "email", "Email address"),
    (TokenType::Url, "url", "URL"),
    (TokenType::Host, "host", "Host"),
    (TokenType::Exponential, "sfloat", "Scientific notation"),
    (TokenType::Version, "version", "Version number"),
    (TokenType::NumPart, "hword_numpart", "Hyphenated word part, letters and digits"),
    (TokenType::Part, "hword_part", "Hyphenated word part, all letters"),
    (TokenType::AsciiPart, "hword_asciipart", "Hyphenated word part, all ASCII"),
    (TokenType::Blank, "blank", "Space symbols"),
    (TokenType::Tag, "tag", "XML tag"),
    (TokenType::Protocol, "protocol", "Protocol head"),
    (TokenType::NumCompound, "numhword", "Hyphenated word, letters and digits"),
    (TokenType::AsciiCompound, "asciihword", "Hyphenated word, all ASCII"),
    (TokenType::Compound, "hword", "Hyphenated word, all letters"),
    (TokenType::UrlPath, "url_path", "URL path"),
    (TokenType::File, "file", "File or path name"),
    (TokenType::Decimal, "float", "Decimal notation"),
    (TokenType::Signed, "int", "Signed integer"),
    (TokenType::Unsigned, "uint", "Unsigned integer"),
    (TokenType::Entity, "entity", "XML entity"),
];

impl TokenType {
    /// Returns whether tokens of this type are not indexed.
    pub fn is_skipped(self) -> bool {
        matches!(self, TokenType::Blank | TokenType::Tag | TokenType::Protocol | TokenType::Entity)
    }

    /// Selects one of three types, for a word with digits, with non-ASCII letters, or with only
    /// ASCII letters.
    fn classify(word: &str, [numbered, lettered, ascii]: [TokenType; 3]) -> TokenType {
        if word.contains(char::is_numeric) {
            numbered
        } else if word.is_ascii() {
            ascii
        } else {
            lettered
        }
    }
}

/// A token. A URL or hyphenated word overlaps the tokens of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    /// Byte offset in the text.
    pub start: usize,
    pub text: &'a str,
    pub kind: TokenType,
}

/// Limit on the lookahead for a tag or a file name, in bytes.
const MAX_LOOKAHEAD: usize = 8192;
/// Limit on the lookahead for a host name or email address. It is smaller because any word may
/// start one.
const MAX_HOST_LOOKAHEAD: usize = 512;

fn truncate(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

fn prefix_len(text: &str, belongs: impl Fn(char) -> bool) -> usize {
    text.find(|c| !belongs(c)).unwrap_or(text.len())
}

fn is_ascii_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn is_url_char(c: char) -> bool {
    c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c)
}

/// `<b c="d">`, `</b>`, `<!-- … -->`
fn match_tag(text: &str) -> Option<usize> {
    if let Some(comment) = text.strip_prefix("<!--") {
        return comment.find("-->").map(|end| end + 7);
    }
    let open = text.bytes().take(3).position(|b| !matches!(b, b'<' | b'/' | b'!' | b'?'))?;
    let name = prefix_len(&text[open..], |c| is_ascii_name(c) || matches!(c, '-' | '.'));
    if !text[open..].starts_with(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    let rest = &text[open + name..];
    if !rest.starts_with(|c: char| matches!(c, '>' | '/') || c.is_ascii_whitespace()) {
        return None;
    }
    let mut quote = None;
    for (at, c) in rest.char_indices().take(MAX_LOOKAHEAD) {
        match (quote, c) {
            (None, '>') => return Some(open + name + at + 1),
            (None, '"' | '\'') => quote = Some(c),
            (None, _)
                if c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || "=-_#/:.&?%~".contains(c) => {}
            (None, _) => return None,
            (Some(open), _) if open == c => quote = None,
            _ => {}
        }
    }
    None
}

/// `&amp;`, `&#12;`
fn match_entity(text: &str) -> Option<usize> {
    let name = text.strip_prefix('&')?;
    let (skipped, digits) = match name.strip_prefix('#') {
        Some(number) => match number.strip_prefix(['x', 'X']) {
            Some(hex) => (3, prefix_len(hex, |c| c.is_ascii_hexdigit())),
            None => (2, prefix_len(number, |c| c.is_ascii_digit())),
        },
        None if name.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            (1, prefix_len(name, |c| c.is_ascii_alphanumeric()))
        }
        None => return None,
    };
    (digits > 0 && text[skipped + digits..].starts_with(';')).then_some(skipped + digits + 1)
}

/// Matches a host such as `www.example.com:80`. The last label must consist of at least two
/// letters.
fn match_host(text: &str) -> Option<usize> {
    let text = truncate(text, MAX_HOST_LOOKAHEAD);
    let (mut end, mut found) = (0, None);
    loop {
        let name = prefix_len(&text[end..], |c| is_ascii_name(c) || c == '-');
        if name == 0 {
            break;
        }
        let letters = prefix_len(&text[end..], |c| c.is_ascii_alphabetic());
        let is_whole = !text[end + letters..].starts_with(char::is_alphanumeric);
        if end > 0 && letters >= 2 && is_whole {
            found = Some(end + letters);
        }
        end += name;
        if !text[end..].starts_with('.') {
            break;
        }
        end += 1;
    }
    let end = found?;
    let port = text[end..].strip_prefix(':').map_or(0, |port| prefix_len(port, |c| c.is_ascii_digit()));
    Some(if port > 0 { end + 1 + port } else { end })
}

fn match_email(text: &str) -> Option<usize> {
    let text = truncate(text, MAX_HOST_LOOKAHEAD);
    let name = prefix_len(text, |c| is_ascii_name(c) || matches!(c, '-' | '.'));
    let rest = text[name..].strip_prefix('@').filter(|_| text[..name].ends_with(is_ascii_name))?;
    match_host(rest).map(|end| name + 1 + end)
}

/// Matches a path such as `/a/b.c`, `a/b` or `a.b`. `is_first` is set at the start of the text.
fn match_file(text: &str, is_first: bool) -> Option<usize> {
    let relative = ["../", "~/", "./"].into_iter().find(|prefix| text.starts_with(prefix));
    let prefix = match relative {
        Some(prefix) if is_first => prefix.len() - 1,
        Some(_) => return None,
        None => usize::from(text.starts_with('~')),
    };
    let first = prefix_len(&text[prefix..], |c| c.is_ascii_alphanumeric());
    let (mut end, mut parts) = (prefix + first, usize::from(first > 0 && prefix > 0));
    let is_number = first > 0 && text[..first].bytes().all(|b| b.is_ascii_digit());
    if is_number && text[end..].starts_with('.') {
        return None;
    }
    while end < MAX_LOOKAHEAD {
        let rest = &text[end..];
        let Some(after) = rest.strip_prefix(['.', '/']) else { break };
        let is_folder = rest.starts_with('/');
        let dots = if is_folder { prefix_len(after, |c| c == '.') } else { 0 };
        let part = dots + prefix_len(&after[dots..], |c| is_ascii_name(c) || c == '-');
        if part == 0 || !is_folder && after.starts_with('-') {
            break;
        }
        end += 1 + part;
        parts += 1;
    }
    (parts > 0).then_some(end)
}

/// `-1`, `1.5`, `1e-3`, `1.2.3`
fn match_number(text: &str) -> Option<(usize, TokenType)> {
    let digits = |at: usize| prefix_len(&text[at..], |c| c.is_ascii_digit());
    let sign = usize::from(text.starts_with(['+', '-']));
    let mut end = sign + digits(sign);
    if end == sign {
        return None;
    }
    let mut points = 0;
    while text[end..].starts_with('.') && digits(end + 1) > 0 {
        end += 1 + digits(end + 1);
        points += 1;
    }
    if points > 1 && sign > 0 {
        return None;
    }
    if points < 2 && text[end..].starts_with(['e', 'E']) {
        let sign = usize::from(text[end + 1..].starts_with(['+', '-']));
        let exponent = digits(end + 1 + sign);
        if exponent > 0 {
            return Some((end + 1 + sign + exponent, TokenType::Exponential));
        }
    }
    // Digits followed by a letter form a word, not a number.
    let is_word = sign == 0 && points == 0 && text[end..].starts_with(char::is_alphabetic);
    let kind = match points {
        0 if sign > 0 => TokenType::Signed,
        0 => TokenType::Unsigned,
        1 => TokenType::Decimal,
        _ => TokenType::Version,
    };
    (!is_word).then_some((end, kind))
}

/// Matches a run of letters and digits that contains at least one letter.
fn match_word(text: &str) -> Option<usize> {
    let end = word_end(text);
    text[..end].contains(char::is_alphabetic).then_some(end)
}

fn word_end(text: &str) -> usize {
    prefix_len(text, |c| c.is_alphanumeric() || is_mark(c))
}

/// Returns whether `c` is a combining diacritical mark.
fn is_mark(c: char) -> bool {
    ('\u{300}'..='\u{36f}').contains(&c)
}

/// Collects tokens, merging runs of separator characters into blank tokens.
struct TokenSink<'a> {
    text: &'a str,
    tokens: Vec<Token<'a>>,
    /// Start of the pending blank token, if any.
    blank: Option<usize>,
}

impl TokenSink<'_> {
    fn push(&mut self, start: usize, end: usize, kind: TokenType) {
        if let Some(blank) = self.blank.take() {
            self.push(blank, start, TokenType::Blank);
        }
        self.tokens.push(Token { start, text: &self.text[start..end], kind });
    }

    /// Adds a separator character to the pending blank token. The characters `<-+&/` start a new
    /// one.
    fn push_separator(&mut self, at: usize, c: char) {
        if let Some(blank) = self.blank.take_if(|_| "<-+&/".contains(c)) {
            self.push(blank, at, TokenType::Blank);
        }
        self.blank.get_or_insert(at);
    }
}

/// Splits a text into tokens.
pub fn tokenize(text: &str) -> Vec<Token<'_>> {
    let mut found = TokenSink { text, tokens: Vec::new(), blank: None };
    let mut at = 0;
    // Both values avoid quadratic rescanning: no comment ends after `last_comment`, and no word
    // starts before `wordless`.
    let last_comment = if text.contains("<!--") { text.rfind("-->") } else { None };
    let mut wordless = 0;
    while let Some(c) = text[at..].chars().next() {
        interrupt::checkpoint();
        let rest = &text[at..];
        let can_begin = c.is_ascii_alphanumeric();
        // Most tokens are plain words before a space, which no other rule can match.
        if c.is_ascii_alphabetic() {
            let length = rest.bytes().take_while(u8::is_ascii_alphanumeric).count();
            if rest.as_bytes().get(length).is_none_or(u8::is_ascii_whitespace) {
                let has_digits = rest[..length].bytes().any(|byte| byte.is_ascii_digit());
                found.push(
                    at,
                    at + length,
                    if has_digits { TokenType::NumWord } else { TokenType::AsciiWord },
                );
                at += length;
                continue;
            }
        }
        let single = match c {
            '<' if rest.starts_with("<!--") && last_comment.is_none_or(|end| end < at) => None,
            '<' => match_tag(rest).map(|length| (length, TokenType::Tag)),
            '&' => match_entity(rest).map(|length| (length, TokenType::Entity)),
            _ if c.is_ascii_alphabetic() => {
                let name = prefix_len(rest, |c| c.is_ascii_alphanumeric());
                rest[name..].starts_with("://").then_some((name + 3, TokenType::Protocol))
            }
            _ => None,
        };
        let single = single.or_else(|| Some((can_begin.then(|| match_email(rest))??, TokenType::Email)));
        if let Some((length, kind)) = single {
            found.push(at, at + length, kind);
            at += length;
            continue;
        }
        if can_begin && let Some(length) = match_host(rest) {
            let (end, path) = (at + length, prefix_len(&rest[length..], is_url_char));
            if path > 1 && rest[length..].starts_with('/') {
                found.push(at, end + path, TokenType::Url);
                found.push(at, end, TokenType::Host);
                found.push(end, end + path, TokenType::UrlPath);
                at = end + path;
            } else {
                found.push(at, end, TokenType::Host);
                at = end;
            }
            continue;
        }
        let is_path =
            can_begin || matches!(c, '/' | '~') || rest.starts_with("./") || rest.starts_with("../");
        let path = if is_path { match_file(rest, at == 0) } else { None };
        if let Some((length, kind)) =
            path.map(|length| (length, TokenType::File)).or_else(|| match_number(rest))
        {
            found.push(at, at + length, kind);
            at += length;
            continue;
        }
        let Some(first) = (at >= wordless).then(|| match_word(rest)).flatten() else {
            if at >= wordless {
                wordless = at + word_end(rest);
            }
            let digits = prefix_len(rest, char::is_numeric);
            if digits > 0 {
                found.push(at, at + digits, TokenType::Unsigned);
                at += digits;
            } else {
                found.push_separator(at, c);
                at += c.len_utf8();
            }
            continue;
        };
        // A hyphenated word yields a token for the whole and one for each part.
        let mut parts = vec![(at, at + first)];
        let mut end = at + first;
        while let Some(next) = text[end..].strip_prefix('-').and_then(match_word) {
            interrupt::checkpoint();
            parts.push((end + 1, end + 1 + next));
            end += 1 + next;
        }
        if parts.len() == 1 {
            let kind = TokenType::classify(
                &text[at..end],
                [TokenType::NumWord, TokenType::Word, TokenType::AsciiWord],
            );
            found.push(at, end, kind);
        } else {
            let kinds = [TokenType::NumCompound, TokenType::Compound, TokenType::AsciiCompound];
            found.push(at, end, TokenType::classify(&text[at..end], kinds));
            for (start, end) in parts {
                interrupt::checkpoint();
                if start > at {
                    found.push_separator(start - 1, '-');
                }
                let kinds = [TokenType::NumPart, TokenType::Part, TokenType::AsciiPart];
                found.push(start, end, TokenType::classify(&text[start..end], kinds));
            }
            // A trailing hyphen is a separator, not the sign of a following number.
            if text[end..].starts_with('-') {
                found.push_separator(end, '-');
                end += 1;
            }
        }
        at = end;
    }
    if let Some(blank) = found.blank.take() {
        found.push(blank, text.len(), TokenType::Blank);
    }
    found.tokens
}
