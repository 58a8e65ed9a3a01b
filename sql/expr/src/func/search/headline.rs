//! The part of a text in which a query's words are, with these marked: chosen as PostgreSQL's default parser does.

use std::ops::Range;

use super::words::{Kind, Token, tokens};
use super::{Language, configured, query};
use crate::expr::EvalContext;
use crate::func::args::*;
use crate::func::json::Document;
use crate::interrupt;
use crate::types::jsonb::Jsonb;
use crate::types::search::{LAST_PLACE, Lexeme, Place, Query, Vector};
use crate::types::text::BLANKS;
use crate::types::{Datum, json};
use crate::{Result, SqlError, SqlState};

/// Longest text that a headline puts somewhere.
const MOST_BYTES: usize = 32767;

struct Options {
    start: String,
    stop: String,
    /// Between fragments.
    between: String,
    most: usize,
    least: usize,
    /// Longest word that is too short for an end.
    short: usize,
    /// How many; 0: the headline is one part of the text.
    fragments: usize,
    is_whole: bool,
}

/// Takes a value from before a list of options: a word, or what is in quotes of either kind. Two of them stand for one.
fn take_value(list: &str) -> Option<(String, &str)> {
    let mut characters = list.chars();
    let Some(quote @ ('\'' | '"')) = characters.next() else {
        let end = list.find(|c: char| c == ',' || BLANKS.contains(&c)).unwrap_or(list.len());
        return Some((list[..end].to_owned(), &list[end..]));
    };
    let mut value = String::new();
    loop {
        interrupt::checkpoint();
        let c = characters.next()?;
        if (c == '\\' || c == quote) && characters.clone().next() == Some(c) {
            characters.next();
        } else if c == quote {
            return Some((value, characters.as_str()));
        }
        value.push(c);
    }
}

fn options(given: Option<&Datum>) -> Result<Options> {
    let mut options = Options {
        start: "<b>".into(),
        stop: "</b>".into(),
        between: " ... ".into(),
        most: 35,
        least: 15,
        short: 3,
        fragments: 0,
        is_whole: false,
    };
    let given = given.map_or("", text);
    let malformed =
        || SqlError::new(SqlState::SYNTAX_ERROR, format!("invalid parameter list format: \"{given}\""));
    let invalid = |what: &str| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, what.to_owned());
    let mut rest = given.trim_matches(BLANKS);
    while !rest.is_empty() {
        interrupt::checkpoint();
        let (name, after) = rest.split_once('=').ok_or_else(malformed)?;
        let (value, after) = take_value(after.trim_start_matches(BLANKS)).ok_or_else(malformed)?;
        rest = after.trim_start_matches(BLANKS);
        if !rest.is_empty() {
            rest = rest.strip_prefix(',').ok_or_else(malformed)?.trim_start_matches(BLANKS);
        }
        let number = || {
            let message = format!("invalid input syntax for type integer: \"{value}\"");
            value.parse::<usize>().map_err(|_| SqlError::new(SqlState::INVALID_TEXT, message))
        };
        match name.trim_matches(BLANKS).to_ascii_lowercase().as_str() {
            "startsel" => options.start = value,
            "stopsel" => options.stop = value,
            "maxwords" => options.most = number()?,
            "minwords" => options.least = number()?,
            "highlightall" => {
                options.is_whole =
                    matches!(value.to_ascii_lowercase().as_str(), "1" | "on" | "true" | "t" | "y" | "yes");
            }
            "shortword" => options.short = number()?,
            "maxfragments" => options.fragments = number()?,
            "fragmentdelimiter" => options.between = value,
            other => return Err(invalid(&format!("unrecognized headline parameter: \"{other}\""))),
        }
    }
    let refused = |message: String| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    if !options.is_whole && options.least >= options.most {
        return refused("MinWords should be less than MaxWords".into());
    }
    if !options.is_whole && options.least == 0 {
        return refused("MinWords should be positive".into());
    }
    let texts =
        [("StartSel", &options.start), ("StopSel", &options.stop), ("FragmentDelimiter", &options.between)];
    if let Some((name, _)) = texts.iter().find(|(_, text)| text.len() > MOST_BYTES) {
        return refused(format!("value for \"{name}\" is too long"));
    }
    Ok(options)
}

/// `ts_headline`
pub fn headline(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let (query, options) = (query(&rest[1])?, options(rest.get(2))?);
    Ok(Datum::text(of_text(language, text(&rest[0]), query.as_ref(), &options)))
}

/// The same of all strings in a document.
pub fn in_document(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let (query, options) = (query(&rest[1])?, options(rest.get(2))?);
    let change = |text: &str| of_text(language, text, query.as_ref(), &options);
    let mut out = Vec::new();
    write(Document::of(&rest[0]), &change, &mut out)?;
    let text = String::from_utf8(out).expect("JSON is UTF-8");
    Ok(match &rest[0] {
        Datum::Jsonb(_) => Datum::Jsonb(Jsonb::parse(&text)?),
        _ => Datum::text(text),
    })
}

/// Appends a document of which all strings are changed.
fn write(document: Document<'_>, change: &dyn Fn(&str) -> String, out: &mut Vec<u8>) -> Result<()> {
    if document.is_object() {
        out.push(b'{');
        for (i, (key, value)) in document.members()?.into_iter().enumerate() {
            out.extend_from_slice(if i > 0 { b"," } else { b"" });
            json::write_string(&key, out);
            out.push(b':');
            write(value, change, out)?;
        }
        out.push(b'}');
    } else if document.is_array() {
        out.push(b'[');
        for (i, element) in document.elements().into_iter().enumerate() {
            out.extend_from_slice(if i > 0 { b"," } else { b"" });
            write(element, change, out)?;
        }
        out.push(b']');
    } else if document.type_name() == "string" {
        json::write_string(&change(text(&document.to_plain()?)), out);
    } else {
        out.extend_from_slice(document.to_text().as_bytes());
    }
    Ok(())
}

/// A text's tokens, and what the query has to do with them.
struct Words<'a> {
    tokens: Vec<Token<'a>>,
    /// Tokens that the query asks for, by their places among the tokens, with their places in the document.
    asked: Vec<(usize, Lexeme)>,
    /// Longest word that is too short for an end.
    short: usize,
}

impl<'a> Words<'a> {
    fn new(language: Language, source: &'a str, query: Option<&Query>, short: usize) -> Words<'a> {
        let tokens = tokens(source);
        let mut words = Vec::new();
        if let Some(query) = query {
            query.visit(&mut |part| {
                if let Query::Word { word, is_prefix, .. } = part {
                    words.push((word.as_str(), *is_prefix));
                }
            });
        }
        let (mut asked, mut place) = (Vec::new(), 0);
        for (n, token) in tokens.iter().enumerate().filter(|(_, token)| !token.kind.is_skipped()) {
            interrupt::checkpoint();
            place = (place + 1).min(LAST_PLACE);
            let Some(word) = language.word(token) else { continue };
            if words.iter().any(|(own, is_prefix)| *own == word || *is_prefix && word.starts_with(own)) {
                asked.push((n, Lexeme { word, places: vec![Place { at: place, weight: 0 }] }));
            }
        }
        Words { tokens, asked, short }
    }

    /// The first word from a place on that the query asks for.
    fn next_asked(&self, from: usize) -> Option<usize> {
        let next = self.asked.partition_point(|(n, _)| *n < from);
        self.asked.get(next).map(|(n, _)| *n)
    }

    fn is_asked(&self, n: usize) -> bool {
        self.next_asked(n) == Some(n)
    }

    /// Whether it counts as a word: of compounds the parts do.
    fn counts(&self, n: usize) -> bool {
        !matches!(self.tokens[n].kind, Kind::Blank | Kind::Tag) && !self.is_doubled(n)
    }

    /// Whether its parts follow it.
    fn is_doubled(&self, n: usize) -> bool {
        matches!(self.tokens[n].kind, Kind::Url | Kind::NumCompound | Kind::AsciiCompound | Kind::Compound)
    }

    /// Whether a headline had better not end there, whatever the query asks for.
    fn is_weak(&self, n: usize) -> bool {
        use Kind as K;
        let Token { text, kind, .. } = self.tokens[n];
        let is_number = matches!(kind, K::Exponential | K::Version | K::Decimal | K::Signed | K::Unsigned);
        !self.counts(n) || is_number || kind.is_skipped() || text.len() <= self.short
    }

    fn is_bad_end(&self, n: usize) -> bool {
        self.is_weak(n) && !self.is_asked(n)
    }

    /// The first part from a place on in which all is that the query wants, as its first and last word.
    fn cover(&self, query: &Query, most: usize, from: usize) -> Option<(usize, usize)> {
        let first = self.asked.partition_point(|(n, _)| *n < from);
        (first..self.asked.len()).find_map(|first| {
            let start = self.asked[first].0;
            let ends = (first..self.asked.len()).take_while(|last| {
                let end = self.asked[*last].0;
                end == start || end - start < most
            });
            let mut ends = ends.map(|last| (last, self.asked[last].0));
            ends.find_map(|(last, end)| {
                let words = self.asked[first..=last].iter().map(|(_, lexeme)| lexeme.clone());
                query.matches(&Vector::new(words.collect())).then_some((start, end))
            })
        })
    }
}

fn of_text(language: Language, source: &str, query: Option<&Query>, options: &Options) -> String {
    let words = Words::new(language, source, query, options.short);
    if words.tokens.is_empty() {
        return String::new();
    }
    // A word's weight does not count here.
    let query = query.map(without_weights);
    let most = (options.most * 10).max(100) * options.fragments.max(1);
    let all = 0..words.tokens.len();
    let parts = if options.is_whole && options.fragments == 0 {
        vec![all]
    } else if options.fragments == 0 {
        vec![best_part(&words, query.as_ref(), most, options)]
    } else {
        fragments(&words, query.as_ref(), most, options)
    };
    let mut out = String::new();
    let mut was_in = false;
    let is_in = |n: usize| parts.iter().any(|part| part.contains(&n));
    for (n, token) in words.tokens.iter().enumerate() {
        interrupt::checkpoint();
        if !is_in(n) {
            was_in = false;
            continue;
        }
        if !was_in && !out.is_empty() {
            out.push_str(&options.between);
        }
        was_in = true;
        if token.kind == Kind::Tag && !options.is_whole {
            out.push(' ');
        } else if !words.is_doubled(n) {
            match words.is_asked(n) {
                true => out.extend([options.start.as_str(), token.text, options.stop.as_str()]),
                false => out.push_str(token.text),
            }
        }
    }
    out
}

fn without_weights(query: &Query) -> Query {
    let both = |a: &Query, b: &Query| (Box::new(without_weights(a)), Box::new(without_weights(b)));
    match query {
        Query::Word { word, is_prefix, .. } => {
            Query::Word { word: word.clone(), weights: 0, is_prefix: *is_prefix }
        }
        Query::Not(inner) => Query::Not(Box::new(without_weights(inner))),
        Query::And(a, b) => {
            let (a, b) = both(a, b);
            Query::And(a, b)
        }
        Query::Or(a, b) => {
            let (a, b) = both(a, b);
            Query::Or(a, b)
        }
        Query::Phrase(a, b, distance) => {
            let (a, b) = both(a, b);
            Query::Phrase(a, b, *distance)
        }
    }
}

/// So many words from the text's beginning on.
fn beginning(words: &Words<'_>, count: usize) -> Range<usize> {
    let mut counted = (0..words.tokens.len()).filter(|n| words.counts(*n));
    let end = counted.nth(count - 1).map_or(words.tokens.len(), |last| last + 1);
    0..end
}

/// The part with most of what is asked for, between the least and the most words long, that ends well.
fn best_part(words: &Words<'_>, query: Option<&Query>, cover: usize, options: &Options) -> Range<usize> {
    let (least, most) = (options.least, options.most);
    let total = words.tokens.len();
    // Whether all of the cover is in it, how many words are asked for, whether it ends well.
    let mut best: Option<((bool, usize, bool), Range<usize>)> = None;
    let mut from = 0;
    while let Some((p, q)) = query.and_then(|query| words.cover(query, cover, from)) {
        interrupt::checkpoint();
        let (mut count, mut asked) = (0, 0);
        let (mut first, mut last) = (p, p);
        let mut at = p;
        while at <= q && count < most {
            count += usize::from(words.counts(at));
            asked += usize::from(words.is_asked(at));
            last = at;
            at += 1;
        }
        if count < most {
            // It goes on to where it may end.
            at -= 1;
            while at < total && count < most {
                if at > q {
                    count += usize::from(words.counts(at));
                    asked += usize::from(words.is_asked(at));
                }
                last = at;
                if !words.is_bad_end(at) && count >= least {
                    break;
                }
                at += 1;
            }
            if count < least {
                // There was not enough behind it.
                first = 0;
                for at in (0..p).rev() {
                    count += usize::from(words.counts(at));
                    asked += usize::from(words.is_asked(at));
                    if count >= most || !words.is_bad_end(at) && count >= least {
                        first = at;
                        break;
                    }
                }
            }
        } else {
            let mut at = at.min(q);
            while count > least && words.is_bad_end(at) {
                count -= usize::from(words.counts(at));
                asked -= usize::from(words.is_asked(at));
                last = at - 1;
                at -= 1;
            }
        }
        let rank = (first <= p && last >= q, asked, !words.is_bad_end(last));
        if best.as_ref().is_none_or(|(known, _)| rank > *known) {
            best = Some((rank, first..last + 1));
        }
        from = p + 1;
    }
    best.map_or_else(|| beginning(words, least), |(_, part)| part)
}

/// A piece of a cover that may become a fragment.
struct Piece {
    range: Range<usize>,
    count: usize,
    asked: usize,
}

/// The next piece from `start` to `end`, of no more than `most` words, with a word that is asked for at both ends.
fn piece(words: &Words<'_>, start: usize, end: usize, most: usize) -> Piece {
    let start = words.next_asked(start).filter(|next| *next <= end).unwrap_or(end);
    let (mut count, mut asked, mut last) = (0, 0, end);
    let mut at = start;
    while at <= end && count < most {
        count += usize::from(words.counts(at));
        asked += usize::from(words.is_asked(at));
        at += 1;
    }
    if end > at {
        last = start;
        for at in (start..=at).rev() {
            last = at;
            if words.is_asked(at) {
                break;
            }
            count -= usize::from(words.counts(at)).min(count);
        }
    }
    Piece { range: start..last + 1, count, asked }
}

fn fragments(words: &Words<'_>, query: Option<&Query>, cover: usize, options: &Options) -> Vec<Range<usize>> {
    let most = options.most;
    let mut pieces = Vec::new();
    let mut from = 0;
    while let Some((p, q)) = query.and_then(|query| words.cover(query, cover, from)) {
        let mut start = p;
        while start <= q {
            interrupt::checkpoint();
            let piece = piece(words, start, q, most);
            start = piece.range.end;
            pieces.push(piece);
        }
        from = p + 1;
    }
    let mut chosen: Vec<Range<usize>> = Vec::new();
    while chosen.len() < options.fragments {
        interrupt::checkpoint();
        let rank = |piece: &Piece| (piece.asked, std::cmp::Reverse(piece.count));
        // Of equal ones the first.
        let Some(best) = (0..pieces.len()).rev().max_by_key(|n| rank(&pieces[*n])) else { break };
        let Piece { range, count, asked } = pieces.swap_remove(best);
        if asked == 0 {
            break;
        }
        let range = stretched(words, range, count, most, &chosen);
        pieces.retain(|piece| piece.range.end <= range.start || piece.range.start >= range.end);
        chosen.push(range);
    }
    if chosen.is_empty() { vec![beginning(words, options.least)] } else { chosen }
}

/// A fragment with words before and behind it, up to most and to what was chosen before.
fn stretched(
    words: &Words<'_>,
    range: Range<usize>,
    mut count: usize,
    most: usize,
    chosen: &[Range<usize>],
) -> Range<usize> {
    let Range { mut start, end } = range;
    let mut last = end - 1;
    if count >= most {
        return start..end;
    }
    let is_free = |n: &usize| !chosen.iter().any(|range| range.contains(n));
    let (first, room) = (start, (most - count) / 2);
    let mut taken = 0;
    for at in (0..first).rev().take_while(is_free) {
        if taken >= room {
            break;
        }
        taken += usize::from(words.counts(at));
        start = at;
    }
    count += taken;
    while start < first && words.is_weak(start) {
        count -= usize::from(words.counts(start));
        start += 1;
    }
    let cover = last;
    for at in (cover + 1..words.tokens.len()).take_while(is_free) {
        if count >= most {
            break;
        }
        count += usize::from(words.counts(at));
        last = at;
    }
    while last > cover && words.is_weak(last) {
        last -= 1;
    }
    start..last + 1
}
