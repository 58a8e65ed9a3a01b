//! A text's words, numbers, hosts, files and the like, as PostgreSQL's default parser tells them apart.

use crate::interrupt;

/// What a token is; the numbers are PostgreSQL's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    AsciiWord = 1,
    Word,
    NumWord,
    Email,
    Url,
    Host,
    Exponential,
    Version,
    /// Parts of compounds with hyphens.
    NumPart,
    Part,
    AsciiPart,
    Blank,
    Tag,
    Protocol,
    /// Compounds with hyphens.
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

/// The kinds in order, with the names that SQL knows them by and what they are.
pub static KINDS: [(Kind, &str, &str); 23] = [
    (Kind::AsciiWord, "asciiword", "Word, all ASCII"),
    (Kind::Word, "word", "Word, all letters"),
    (Kind::NumWord, "numword", "Word, letters and digits"),
    (Kind::Email, "email", "Email address"),
    (Kind::Url, "url", "URL"),
    (Kind::Host, "host", "Host"),
    (Kind::Exponential, "sfloat", "Scientific notation"),
    (Kind::Version, "version", "Version number"),
    (Kind::NumPart, "hword_numpart", "Hyphenated word part, letters and digits"),
    (Kind::Part, "hword_part", "Hyphenated word part, all letters"),
    (Kind::AsciiPart, "hword_asciipart", "Hyphenated word part, all ASCII"),
    (Kind::Blank, "blank", "Space symbols"),
    (Kind::Tag, "tag", "XML tag"),
    (Kind::Protocol, "protocol", "Protocol head"),
    (Kind::NumCompound, "numhword", "Hyphenated word, letters and digits"),
    (Kind::AsciiCompound, "asciihword", "Hyphenated word, all ASCII"),
    (Kind::Compound, "hword", "Hyphenated word, all letters"),
    (Kind::UrlPath, "url_path", "URL path"),
    (Kind::File, "file", "File or path name"),
    (Kind::Decimal, "float", "Decimal notation"),
    (Kind::Signed, "int", "Signed integer"),
    (Kind::Unsigned, "uint", "Unsigned integer"),
    (Kind::Entity, "entity", "XML entity"),
];

impl Kind {
    /// Whether nobody looks for such.
    pub fn is_skipped(self) -> bool {
        matches!(self, Kind::Blank | Kind::Tag | Kind::Protocol | Kind::Entity)
    }

    /// Whether it is of a language, letters alone.
    pub fn is_language(self) -> bool {
        use Kind as K;
        matches!(self, K::AsciiWord | K::Word | K::Part | K::AsciiPart | K::AsciiCompound | K::Compound)
    }

    /// What a word is, by the kinds for letters and digits, for letters, and for ASCII's.
    fn of(word: &str, [numbered, lettered, ascii]: [Kind; 3]) -> Kind {
        if word.contains(char::is_numeric) {
            numbered
        } else if word.is_ascii() {
            ascii
        } else {
            lettered
        }
    }
}

/// A token; those of a compound overlap it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    /// Where it begins, in bytes.
    pub start: usize,
    /// As it stands there.
    pub text: &'a str,
    /// Its kind.
    pub kind: Kind,
}

/// Most bytes that are looked at for the end of a tag or a file.
const LONGEST: usize = 8192;
/// The same of a host or an address of mail, which any letter may begin.
const LONGEST_HOST: usize = 512;

fn head(text: &str, bytes: usize) -> &str {
    &text[..text.floor_char_boundary(bytes)]
}

fn count(text: &str, belongs: impl Fn(char) -> bool) -> usize {
    text.find(|c| !belongs(c)).unwrap_or(text.len())
}

fn is_ascii_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn is_url(c: char) -> bool {
    c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c)
}

/// `<b c="d">`, `</b>`, `<!-- … -->`
fn tag(text: &str) -> Option<usize> {
    if let Some(comment) = text.strip_prefix("<!--") {
        return comment.find("-->").map(|end| end + 7);
    }
    let open = text.bytes().take(3).position(|b| !matches!(b, b'<' | b'/' | b'!' | b'?'))?;
    let name = count(&text[open..], |c| is_ascii_name(c) || matches!(c, '-' | '.'));
    if !text[open..].starts_with(|c: char| c.is_ascii_alphabetic()) {
        return None;
    }
    let rest = &text[open + name..];
    if !rest.starts_with(|c: char| matches!(c, '>' | '/') || c.is_ascii_whitespace()) {
        return None;
    }
    let mut quote = None;
    for (at, c) in rest.char_indices().take(LONGEST) {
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
fn entity(text: &str) -> Option<usize> {
    let name = text.strip_prefix('&')?;
    let (skipped, digits) = match name.strip_prefix('#') {
        Some(number) => match number.strip_prefix(['x', 'X']) {
            Some(hex) => (3, count(hex, |c| c.is_ascii_hexdigit())),
            None => (2, count(number, |c| c.is_ascii_digit())),
        },
        None if name.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            (1, count(name, |c| c.is_ascii_alphanumeric()))
        }
        None => return None,
    };
    (digits > 0 && text[skipped + digits..].starts_with(';')).then_some(skipped + digits + 1)
}

/// `www.example.com:80`: the last name has two letters at least, and nothing else.
fn host(text: &str) -> Option<usize> {
    let text = head(text, LONGEST_HOST);
    if !text.contains('.') {
        return None;
    }
    let (mut end, mut found) = (0, None);
    loop {
        let name = count(&text[end..], |c| is_ascii_name(c) || c == '-');
        if name == 0 {
            break;
        }
        let letters = count(&text[end..], |c| c.is_ascii_alphabetic());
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
    let port = text[end..].strip_prefix(':').map_or(0, |port| count(port, |c| c.is_ascii_digit()));
    Some(if port > 0 { end + 1 + port } else { end })
}

fn email(text: &str) -> Option<usize> {
    let text = head(text, LONGEST_HOST);
    if !text.contains('@') {
        return None;
    }
    let name = count(text, |c| is_ascii_name(c) || matches!(c, '-' | '.'));
    let rest = text[name..].strip_prefix('@').filter(|_| text[..name].ends_with(is_ascii_name))?;
    host(rest).map(|end| name + 1 + end)
}

/// `/a/b.c`, `a/b`, `a.b`; `is_first`: nothing is before it.
fn file(text: &str, is_first: bool) -> Option<usize> {
    let relative = ["../", "~/", "./"].into_iter().find(|prefix| text.starts_with(prefix));
    let prefix = match relative {
        Some(prefix) if is_first => prefix.len() - 1,
        Some(_) => return None,
        None => usize::from(text.starts_with('~')),
    };
    let first = count(&text[prefix..], |c| c.is_ascii_alphanumeric());
    let (mut end, mut parts) = (prefix + first, usize::from(first > 0 && prefix > 0));
    let is_number = first > 0 && text[..first].bytes().all(|b| b.is_ascii_digit());
    if is_number && text[end..].starts_with('.') {
        return None;
    }
    while end < LONGEST {
        let rest = &text[end..];
        let Some(after) = rest.strip_prefix(['.', '/']) else { break };
        let is_folder = rest.starts_with('/');
        let dots = if is_folder { count(after, |c| c == '.') } else { 0 };
        let part = dots + count(&after[dots..], |c| is_ascii_name(c) || c == '-');
        if part == 0 || !is_folder && after.starts_with('-') {
            break;
        }
        end += 1 + part;
        parts += 1;
    }
    (parts > 0).then_some(end)
}

/// `-1`, `1.5`, `1e-3`, `1.2.3`
fn number(text: &str) -> Option<(usize, Kind)> {
    let digits = |at: usize| count(&text[at..], |c| c.is_ascii_digit());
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
            return Some((end + 1 + sign + exponent, Kind::Exponential));
        }
    }
    // Letters behind digits make a word of them.
    let is_word = sign == 0 && points == 0 && text[end..].starts_with(char::is_alphabetic);
    let kind = match points {
        0 if sign > 0 => Kind::Signed,
        0 => Kind::Unsigned,
        1 => Kind::Decimal,
        _ => Kind::Version,
    };
    (!is_word).then_some((end, kind))
}

/// Letters and digits, among them a letter.
fn word(text: &str) -> Option<usize> {
    let end = word_end(text);
    text[..end].contains(char::is_alphabetic).then_some(end)
}

fn word_end(text: &str) -> usize {
    count(text, |c| c.is_alphanumeric() || is_mark(c))
}

/// Marks above letters that have characters of their own.
fn is_mark(c: char) -> bool {
    ('\u{300}'..='\u{36f}').contains(&c)
}

/// What has been found.
struct Found<'a> {
    text: &'a str,
    tokens: Vec<Token<'a>>,
    /// Where what is neither word nor number begins, if the last was such.
    blank: Option<usize>,
}

impl Found<'_> {
    fn push(&mut self, start: usize, end: usize, kind: Kind) {
        if let Some(blank) = self.blank.take() {
            self.push(blank, start, Kind::Blank);
        }
        self.tokens.push(Token { start, text: &self.text[start..end], kind });
    }

    /// Passes a character between words.
    fn pass(&mut self, at: usize, c: char) {
        if let Some(blank) = self.blank.take_if(|_| "<-+&/".contains(c)) {
            self.push(blank, at, Kind::Blank);
        }
        self.blank.get_or_insert(at);
    }
}

/// The tokens of a text in order.
pub fn tokens(text: &str) -> Vec<Token<'_>> {
    let mut found = Found { text, tokens: Vec::new(), blank: None };
    let mut at = 0;
    // Behind the last comment none ends; and up to where there is certainly no word.
    let last_comment = if text.contains("<!--") { text.rfind("-->") } else { None };
    let mut wordless = 0;
    while let Some(c) = text[at..].chars().next() {
        interrupt::checkpoint();
        let rest = &text[at..];
        let can_begin = c.is_ascii_alphanumeric();
        let single = match c {
            '<' if rest.starts_with("<!--") && last_comment.is_none_or(|end| end < at) => None,
            '<' => tag(rest).map(|length| (length, Kind::Tag)),
            '&' => entity(rest).map(|length| (length, Kind::Entity)),
            _ if c.is_ascii_alphabetic() => {
                let name = count(rest, |c| c.is_ascii_alphanumeric());
                rest[name..].starts_with("://").then_some((name + 3, Kind::Protocol))
            }
            _ => None,
        };
        let single = single.or_else(|| email(rest).filter(|_| can_begin).map(|length| (length, Kind::Email)));
        if let Some((length, kind)) = single {
            found.push(at, at + length, kind);
            at += length;
            continue;
        }
        if can_begin && let Some(length) = host(rest) {
            let (end, path) = (at + length, count(&rest[length..], is_url));
            if path > 1 && rest[length..].starts_with('/') {
                found.push(at, end + path, Kind::Url);
                found.push(at, end, Kind::Host);
                found.push(end, end + path, Kind::UrlPath);
                at = end + path;
            } else {
                found.push(at, end, Kind::Host);
                at = end;
            }
            continue;
        }
        let is_path =
            can_begin || matches!(c, '/' | '~') || rest.starts_with("./") || rest.starts_with("../");
        let path = if is_path { file(rest, at == 0) } else { None };
        if let Some((length, kind)) = path.map(|length| (length, Kind::File)).or_else(|| number(rest)) {
            found.push(at, at + length, kind);
            at += length;
            continue;
        }
        let Some(first) = (at >= wordless).then(|| word(rest)).flatten() else {
            if at >= wordless {
                wordless = at + word_end(rest);
            }
            let digits = count(rest, char::is_numeric);
            if digits > 0 {
                found.push(at, at + digits, Kind::Unsigned);
                at += digits;
            } else {
                found.pass(at, c);
                at += c.len_utf8();
            }
            continue;
        };
        // Words joined by hyphens are one, and each by itself.
        let mut parts = vec![(at, at + first)];
        let mut end = at + first;
        while let Some(next) = text[end..].strip_prefix('-').and_then(word) {
            interrupt::checkpoint();
            parts.push((end + 1, end + 1 + next));
            end += 1 + next;
        }
        if parts.len() == 1 {
            let kind = Kind::of(&text[at..end], [Kind::NumWord, Kind::Word, Kind::AsciiWord]);
            found.push(at, end, kind);
        } else {
            let kinds = [Kind::NumCompound, Kind::Compound, Kind::AsciiCompound];
            found.push(at, end, Kind::of(&text[at..end], kinds));
            for (start, end) in parts {
                interrupt::checkpoint();
                if start > at {
                    found.pass(start - 1, '-');
                }
                let kinds = [Kind::NumPart, Kind::Part, Kind::AsciiPart];
                found.push(start, end, Kind::of(&text[start..end], kinds));
            }
            // What follows the hyphen is no negative number.
            if text[end..].starts_with('-') {
                found.pass(end, '-');
                end += 1;
            }
        }
        at = end;
    }
    if let Some(blank) = found.blank.take() {
        found.push(blank, text.len(), Kind::Blank);
    }
    found.tokens
}
