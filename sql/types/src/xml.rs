//! The `xml` type: text that is a well-formed XML document or content fragment.
//!
//! A value is held as PostgreSQL's `xml_out` prints it: unchanged, except for the XML declaration.
//! The `roxmltree` crate checks well-formedness. It does no I/O, and external entities resolve to
//! empty text. It cannot be interrupted, so input on which it would need far more than linear time
//! or memory is rejected first.

use std::sync::LazyLock;

use regex::Regex;
use roxmltree::{Document, Error, ParsingOptions};

use crate::binary::validate_utf8;
use crate::interrupt::{self, Interruptible};
use crate::text_type::{BinaryStrings, TextType, compare_bytes, unfolded};
use crate::{Datum, Result, SqlError, SqlState};

const MAX_DEPTH: u16 = 2048;
/// Maximum number of attributes of one element. The check for duplicates takes quadratic time.
const MAX_ATTRIBUTES: usize = 1000;
/// Maximum number of bytes to which the entity references of one value may expand.
const MAX_EXPANSION: usize = 8 << 20;
/// Number of references that `roxmltree` follows, at most, for one reference in the document.
const MAX_NESTED_REFERENCES: usize = 256;
/// Approximate bytes that `roxmltree` allocates for a tag and the following text, or an attribute.
const NODE_BYTES: usize = 160;

/// A rare letter that replaces colons for the check. PostgreSQL accepts undeclared namespace
/// prefixes, and `roxmltree` does not.
const COLON: &str = "\u{2C2F}";

/// Matches the XML declaration, and captures `version` and `standalone`.
static DECLARATION: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?x-u) ^<\?xml \s+ version \s*=\s* ("1\.\d+"|'1\.\d+')
        (?: \s+ encoding \s*=\s* (?:"[\w.-]+"|'[\w.-]+') )?
        (?: \s+ standalone \s*=\s* ("yes"|"no"|'yes'|'no') )? \s* \?>"#;
    Regex::new(pattern).expect("the pattern is valid")
});
static EXTERNAL_DTD: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"<!DOCTYPE\s+[^\s>\[]+\s+(SYSTEM|PUBLIC)").expect("the pattern is valid"));
static REFERENCE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?-u)&[A-Za-z_][\w.-]*;").expect("the pattern is valid"));

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| parse(text, false),
    receive: |input, _| parse(validate_utf8(input)?, false),
    send: |text, _, out| out.extend_from_slice(text.as_bytes()),
    binary_strings: BinaryStrings::Whole,
    compare: compare_bytes,
    fold: unfolded,
};

/// Converts text to `xml`. With `is_document`, it must have a single root element. Fails with 2200M
/// for a document and 2200N for content, if the text is malformed or exceeds a limit.
pub fn parse(text: &str, is_document: bool) -> Result<Datum> {
    let declaration = text.starts_with("<?xml").then(|| DECLARATION.captures(text)).flatten();
    let body = &text[declaration.as_ref().map_or(0, |found| found[0].len())..];
    check(body, is_document).map_err(|problem| {
        let (state, form) = if is_document { (b"2200M", "document") } else { (b"2200N", "content") };
        SqlError::new(SqlState(*state), format!("invalid XML {form}")).detail(problem.replace(COLON, ":"))
    })?;
    let Some(declaration) = declaration else { return Ok(Datum::text(text)) };
    // The declared encoding is dropped, because the text has been converted.
    let value = |group| declaration.get(group).map_or("", |found| found.as_str().trim_matches(['"', '\'']));
    Ok(match (value(1), value(2)) {
        ("1.0", "") => Datum::text(body.strip_prefix('\n').unwrap_or(body)),
        (version, "") => Datum::text(format!("<?xml version=\"{version}\"?>{body}")),
        (version, alone) => {
            Datum::text(format!("<?xml version=\"{version}\" standalone=\"{alone}\"?>{body}"))
        }
    })
}

/// Checks the text after the declaration, and describes the first problem.
fn check(body: &str, is_document: bool) -> std::result::Result<(), String> {
    let mut nodes = 0;
    for tag in body.split('<').skip(1).interruptible() {
        let attributes = count_attributes(tag);
        if attributes > MAX_ATTRIBUTES {
            return Err(format!("An element has more than {MAX_ATTRIBUTES} attributes."));
        }
        nodes += 1 + attributes;
    }
    interrupt::reserve(4 * body.len() + nodes * NODE_BYTES);
    let body = body.replace(':', COLON);
    if !is_document {
        let checked = check_document(&format!("<content>{body}</content>"));
        // Every document is also content, but one with a DTD cannot be wrapped.
        if checked.is_ok() || !body.contains("<!DOCTYPE") {
            return checked;
        }
    }
    if body.strip_prefix("<?xml").is_some_and(|rest| rest.starts_with(char::is_whitespace)) {
        return Err("The XML declaration is invalid.".into());
    }
    let expansion = expansion_bound(&body);
    if expansion > MAX_EXPANSION {
        return Err(format!("Entity references may expand to more than {MAX_EXPANSION} bytes."));
    }
    // The shortest element has 4 bytes.
    interrupt::reserve(expansion / 4 * NODE_BYTES);
    check_document(&body)
}

fn check_document(text: &str) -> std::result::Result<(), String> {
    let options = ParsingOptions {
        allow_dtd: true,
        entity_resolver: Some(&|_, _| Ok(Some(""))),
        ..ParsingOptions::default()
    };
    let document = match Document::parse_with_options(text, options) {
        // The external DTD, which is not read, may declare the entity.
        Err(Error::UnknownEntityReference(..))
            if !text.starts_with("<content>") && EXTERNAL_DTD.is_match(text) && REFERENCE.is_match(text) =>
        {
            return check_document(&REFERENCE.replace_all(text, "?"));
        }
        parsed => parsed.map_err(|error| error.to_string())?,
    };
    // Nodes are numbered in document order.
    let mut depths: Vec<u16> = Vec::new();
    for node in document.descendants().interruptible() {
        let depth = node.parent().map_or(0, |parent| depths[parent.id().get_usize()] + 1);
        if depth > MAX_DEPTH {
            return Err(format!("Nodes are nested more than {MAX_DEPTH} levels deep."));
        }
        if node.pi().is_some_and(|instruction| instruction.target.eq_ignore_ascii_case("xml")) {
            return Err("The XML declaration is invalid.".into());
        }
        depths.push(depth);
    }
    Ok(())
}

/// Counts the quoted values in the tag at the start of `rest`, which follows a `<`.
fn count_attributes(mut rest: &str) -> usize {
    if rest.starts_with(['!', '?']) {
        return 0;
    }
    let mut count = 0;
    while let Some((_, after)) = next_quoted(rest) {
        (count, rest) = (count + 1, after);
    }
    count
}

/// Returns the next quoted value before the end of a tag, and the text after it.
fn next_quoted(text: &str) -> Option<(&str, &str)> {
    let (quote, rest) = text[text.find(['"', '\'', '>'])?..].split_at(1);
    if quote == ">" { None } else { rest.split_once(quote) }
}

/// Returns an upper bound for the bytes that expanding all entity references produces or compares.
fn expansion_bound(text: &str) -> usize {
    let (mut entities, mut longest, mut per_reference) = (0, 0, 1);
    for (start, _) in text.match_indices("<!ENTITY") {
        interrupt::checkpoint();
        let Some((value, _)) = next_quoted(&text[start..]) else { continue };
        (entities, longest) = (entities + 1, longest.max(value.len()));
        if count_references(value) > 0 {
            per_reference = MAX_NESTED_REFERENCES;
        }
    }
    count_references(text).saturating_mul(per_reference * (longest + entities))
}

/// Counts the references to entities that are not predefined.
fn count_references(text: &str) -> usize {
    let is_predefined = |name: &str| {
        ["#", "amp;", "lt;", "gt;", "quot;", "apos;"].iter().any(|known| name.starts_with(known))
    };
    text.split('&').skip(1).filter(|name| !is_predefined(name)).count()
}
