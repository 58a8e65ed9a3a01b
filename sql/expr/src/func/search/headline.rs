//! `ts_headline`: selects an excerpt of a text and highlights the query's lexemes in it.
//!
//! The selection follows PostgreSQL's default parser (`prsd_headline`). It starts from *covers*:
//! minimal runs of tokens that satisfy the query.

use std::ops::Range;

use cairn_sql_types::jsonb::Jsonb;
use cairn_sql_types::text::BLANKS;
use cairn_sql_types::text_search::{Lexeme, LexemePosition, MAX_POSITION, TsQueryExpr, TsVectorData};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt, json};

use super::parser::{Token, TokenType, tokenize};
use super::{SearchConfig, parse_tsquery, split_config};
use crate::EvalContext;
use crate::func::args::*;
use crate::func::json::JsonView;

/// Maximum length of `StartSel`, `StopSel` and `FragmentDelimiter`.
const MAX_OPTION_BYTES: usize = 32767;

struct HeadlineOptions {
    start_sel: String,
    stop_sel: String,
    fragment_delimiter: String,
    max_words: usize,
    min_words: usize,
    /// Words of this length or less are avoided at the start and end of a headline.
    short_word: usize,
    /// If 0, the headline is a single excerpt.
    max_fragments: usize,
    highlight_all: bool,
}

/// Splits an option value from the start of `list`. The value is a bare word, or is in single or
/// double quotes, where a doubled quote or backslash stands for one.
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

fn parse_options(input: Option<&Datum>) -> Result<HeadlineOptions> {
    let mut options = HeadlineOptions {
        start_sel: "<b>".into(),
        stop_sel: "</b>".into(),
        fragment_delimiter: " ... ".into(),
        max_words: 35,
        min_words: 15,
        short_word: 3,
        max_fragments: 0,
        highlight_all: false,
    };
    let input = input.map_or("", text);
    let malformed =
        || SqlError::new(SqlState::SYNTAX_ERROR, format!("invalid parameter list format: \"{input}\""));
    let invalid = |what: &str| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, what.to_owned());
    let mut rest = input.trim_matches(BLANKS);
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
            "startsel" => options.start_sel = value,
            "stopsel" => options.stop_sel = value,
            "maxwords" => options.max_words = number()?,
            "minwords" => options.min_words = number()?,
            "highlightall" => {
                options.highlight_all =
                    matches!(value.to_ascii_lowercase().as_str(), "1" | "on" | "true" | "t" | "y" | "yes");
            }
            "shortword" => options.short_word = number()?,
            "maxfragments" => options.max_fragments = number()?,
            "fragmentdelimiter" => options.fragment_delimiter = value,
            other => return Err(invalid(&format!("unrecognized headline parameter: \"{other}\""))),
        }
    }
    let invalid_option = |message: String| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    if !options.highlight_all && options.min_words >= options.max_words {
        return invalid_option("MinWords must be less than MaxWords".into());
    }
    if !options.highlight_all && options.min_words == 0 {
        return invalid_option("MinWords must be positive".into());
    }
    let texts = [
        ("StartSel", &options.start_sel),
        ("StopSel", &options.stop_sel),
        ("FragmentDelimiter", &options.fragment_delimiter),
    ];
    if let Some((name, _)) = texts.iter().find(|(_, text)| text.len() > MAX_OPTION_BYTES) {
        return invalid_option(format!("value for \"{name}\" is too long"));
    }
    Ok(options)
}

/// `ts_headline`
pub fn headline(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let (query, options) = (parse_tsquery(&rest[1])?, parse_options(rest.get(2))?);
    Ok(Datum::text(build_headline(&config, text(&rest[0]), query.as_ref(), &options)))
}

/// `ts_headline` for JSON, which is applied to every string value.
pub fn json_headline(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let (query, options) = (parse_tsquery(&rest[1])?, parse_options(rest.get(2))?);
    let change = |text: &str| build_headline(&config, text, query.as_ref(), &options);
    let mut out = Vec::new();
    transform_strings(JsonView::from_datum(&rest[0]), &change, &mut out)?;
    let text = String::from_utf8(out).expect("JSON is UTF-8");
    Ok(match &rest[0] {
        Datum::Jsonb(_) => Datum::Jsonb(Jsonb::parse(&text)?),
        _ => Datum::text(text),
    })
}

/// Appends `document` as JSON text, with `change` applied to every string value.
fn transform_strings(
    document: JsonView<'_>,
    change: &dyn Fn(&str) -> String,
    out: &mut Vec<u8>,
) -> Result<()> {
    if document.is_object() {
        out.push(b'{');
        for (i, (key, value)) in document.members()?.into_iter().enumerate() {
            out.extend_from_slice(if i > 0 { b"," } else { b"" });
            json::write_string(&key, out);
            out.push(b':');
            transform_strings(value, change, out)?;
        }
        out.push(b'}');
    } else if document.is_array() {
        out.push(b'[');
        for (i, element) in document.elements().into_iter().enumerate() {
            out.extend_from_slice(if i > 0 { b"," } else { b"" });
            transform_strings(element, change, out)?;
        }
        out.push(b']');
    } else if document.type_name() == "string" {
        json::write_string(&change(text(&document.to_unquoted()?)), out);
    } else {
        out.extend_from_slice(document.to_text().as_bytes());
    }
    Ok(())
}

/// The tokens of a text, and those among them that match a query lexeme.
struct HeadlineText<'a> {
    tokens: Vec<Token<'a>>,
    /// The matching tokens: each one's index in `tokens`, and its lexeme and position.
    matches: Vec<(usize, Lexeme)>,
    /// The `ShortWord` option.
    short_word: usize,
}

impl<'a> HeadlineText<'a> {
    fn new(
        config: &SearchConfig,
        source: &'a str,
        query: Option<&TsQueryExpr>,
        short_word: usize,
    ) -> HeadlineText<'a> {
        let tokens = tokenize(source);
        let mut words = Vec::new();
        if let Some(query) = query {
            query.visit(&mut |part| {
                if let TsQueryExpr::Word { word, is_prefix, .. } = part {
                    words.push((word.as_str(), *is_prefix));
                }
            });
        }
        let (mut matches, mut position) = (Vec::new(), 0);
        for (n, token) in tokens.iter().enumerate() {
            interrupt::checkpoint();
            let Some(lexeme) = config.lexize(token) else { continue };
            position = (position + 1).min(MAX_POSITION);
            let Some(word) = lexeme else { continue };
            if words.iter().any(|(query_word, is_prefix)| {
                *query_word == word || *is_prefix && word.starts_with(query_word)
            }) {
                matches.push((n, Lexeme { word, positions: vec![LexemePosition { position, weight: 0 }] }));
            }
        }
        HeadlineText { tokens, matches, short_word }
    }

    /// Returns the index of the first matching token at or after `from`.
    fn next_match(&self, from: usize) -> Option<usize> {
        let next = self.matches.partition_point(|(n, _)| *n < from);
        self.matches.get(next).map(|(n, _)| *n)
    }

    fn is_match(&self, n: usize) -> bool {
        self.next_match(n) == Some(n)
    }

    /// Returns whether token `n` counts toward the headline length. For a compound, only its parts
    /// count.
    fn is_word(&self, n: usize) -> bool {
        !matches!(self.tokens[n].kind, TokenType::Blank | TokenType::Tag) && !self.is_compound(n)
    }

    /// Returns whether token `n` is a URL or hyphenated word, which is followed by tokens for its
    /// parts.
    fn is_compound(&self, n: usize) -> bool {
        matches!(
            self.tokens[n].kind,
            TokenType::Url | TokenType::NumCompound | TokenType::AsciiCompound | TokenType::Compound
        )
    }

    /// Returns whether token `n` is a poor start or end of a headline: a non-word, a number or a
    /// short word.
    fn is_weak(&self, n: usize) -> bool {
        use TokenType as K;
        let Token { text, kind, .. } = self.tokens[n];
        let is_number = matches!(kind, K::Exponential | K::Version | K::Decimal | K::Signed | K::Unsigned);
        !self.is_word(n) || is_number || kind.is_skipped() || text.len() <= self.short_word
    }

    fn is_bad_end(&self, n: usize) -> bool {
        self.is_weak(n) && !self.is_match(n)
    }

    /// Returns the first and last token of the cover that ends first among those that start at or
    /// after `from`.
    fn next_cover(&self, query: &TsQueryExpr, from: usize) -> Option<(usize, usize)> {
        let rest = &self.matches[self.matches.partition_point(|(n, _)| *n < from)..];
        let end = shortest_run(query, rest.len(), |len| &rest[..len])?;
        let len = shortest_run(query, end, |len| &rest[end - len..end])?;
        Some((rest[end - len].0, rest[end - 1].0))
    }
}

/// Returns the lowest length from 1 to `max_len` at which `run` satisfies the query. Each run must
/// contain the shorter ones.
fn shortest_run<'a>(
    query: &TsQueryExpr,
    max_len: usize,
    run: impl Fn(usize) -> &'a [(usize, Lexeme)],
) -> Option<usize> {
    let mut has_negation = false;
    query.visit(&mut |part| has_negation |= matches!(part, TsQueryExpr::Not(_)));
    // Without a negation, every longer run satisfies the query too, so lengths can be skipped.
    let next = |len: usize| if has_negation || len == 0 { len + 1 } else { max_len.min(2 * len) };
    let mut too_short = 0;
    while too_short < max_len && !satisfies(run(next(too_short)), query) {
        too_short = next(too_short);
    }
    let mut enough = (too_short < max_len).then(|| next(too_short))?;
    while enough > too_short + 1 {
        let middle = too_short.midpoint(enough);
        if satisfies(run(middle), query) { enough = middle } else { too_short = middle }
    }
    Some(enough)
}

fn satisfies(matches: &[(usize, Lexeme)], query: &TsQueryExpr) -> bool {
    interrupt::checkpoint();
    query.matches(&TsVectorData::new(matches.iter().map(|(_, lexeme)| lexeme.clone()).collect()))
}

fn build_headline(
    config: &SearchConfig,
    source: &str,
    query: Option<&TsQueryExpr>,
    options: &HeadlineOptions,
) -> String {
    let words = HeadlineText::new(config, source, query, options.short_word);
    if words.tokens.is_empty() {
        return String::new();
    }
    // Weights in the query are ignored for highlighting.
    let query = query.map(without_weights);
    // A part of the text can satisfy a negation that the whole text does not.
    let query = query.filter(|query| satisfies(&words.matches, query));
    let all = 0..words.tokens.len();
    let parts = if options.highlight_all && options.max_fragments == 0 {
        vec![all]
    } else if options.max_fragments == 0 {
        vec![best_excerpt(&words, query.as_ref(), options)]
    } else {
        select_fragments(&words, query.as_ref(), options)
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
            out.push_str(&options.fragment_delimiter);
        }
        was_in = true;
        if token.kind == TokenType::Tag && !options.highlight_all {
            out.push(' ');
        } else if !words.is_compound(n) {
            match words.is_match(n) {
                true => out.extend([options.start_sel.as_str(), token.text, options.stop_sel.as_str()]),
                false => out.push_str(token.text),
            }
        }
    }
    out
}

fn without_weights(query: &TsQueryExpr) -> TsQueryExpr {
    let both =
        |a: &TsQueryExpr, b: &TsQueryExpr| (Box::new(without_weights(a)), Box::new(without_weights(b)));
    match query {
        TsQueryExpr::Word { word, is_prefix, .. } => {
            TsQueryExpr::Word { word: word.clone(), weights: 0, is_prefix: *is_prefix }
        }
        TsQueryExpr::Not(inner) => TsQueryExpr::Not(Box::new(without_weights(inner))),
        TsQueryExpr::And(a, b) => {
            let (a, b) = both(a, b);
            TsQueryExpr::And(a, b)
        }
        TsQueryExpr::Or(a, b) => {
            let (a, b) = both(a, b);
            TsQueryExpr::Or(a, b)
        }
        TsQueryExpr::Phrase(a, b, distance) => {
            let (a, b) = both(a, b);
            TsQueryExpr::Phrase(a, b, *distance)
        }
    }
}

/// Returns the tokens of the first `count` words. Used if the query does not match.
fn leading_words(words: &HeadlineText<'_>, count: usize) -> Range<usize> {
    let mut counted = (0..words.tokens.len()).filter(|n| words.is_word(*n));
    let end = counted.nth(count - 1).map_or(words.tokens.len(), |last| last + 1);
    0..end
}

/// Selects a single excerpt of `MinWords` to `MaxWords` words (PostgreSQL's `mark_hl_words`).
fn best_excerpt(
    words: &HeadlineText<'_>,
    query: Option<&TsQueryExpr>,
    options: &HeadlineOptions,
) -> Range<usize> {
    let (min_len, max_len) = (options.min_words, options.max_words);
    let total = words.tokens.len();
    // Candidates are ranked by whether they contain the whole cover, then by the number of matches,
    // then by whether they end well.
    let mut best: Option<((bool, usize, bool), Range<usize>)> = None;
    let mut from = 0;
    while let Some((p, q)) = query.and_then(|query| words.next_cover(query, from)) {
        interrupt::checkpoint();
        let (mut count, mut matched) = (0, 0);
        let (mut first, mut last) = (p, p);
        let mut at = p;
        while at <= q && count < max_len {
            count += usize::from(words.is_word(at));
            matched += usize::from(words.is_match(at));
            last = at;
            at += 1;
        }
        if count < max_len {
            // Extend the excerpt forward to a good end.
            at -= 1;
            while at < total && count < max_len {
                if at > q {
                    count += usize::from(words.is_word(at));
                    matched += usize::from(words.is_match(at));
                }
                last = at;
                if !words.is_bad_end(at) && count >= min_len {
                    break;
                }
                at += 1;
            }
            if count < min_len {
                // The text ended before `MinWords` was reached, so extend backward.
                first = 0;
                for at in (0..p).rev() {
                    count += usize::from(words.is_word(at));
                    matched += usize::from(words.is_match(at));
                    if count >= max_len || !words.is_bad_end(at) && count >= min_len {
                        first = at;
                        break;
                    }
                }
            }
        } else {
            let mut at = at.min(q);
            while count > min_len && words.is_bad_end(at) {
                count -= usize::from(words.is_word(at));
                matched -= usize::from(words.is_match(at));
                last = at - 1;
                at -= 1;
            }
        }
        let rank = (first <= p && last >= q, matched, !words.is_bad_end(last));
        if best.as_ref().is_none_or(|(best_rank, _)| rank > *best_rank) {
            best = Some((rank, first..last + 1));
        }
        from = p + 1;
    }
    best.map_or_else(|| leading_words(words, min_len), |(_, part)| part)
}

/// A part of a cover that may become a fragment.
struct FragmentCandidate {
    range: Range<usize>,
    word_count: usize,
    match_count: usize,
}

/// Returns the next candidate between `start` and `end`. It has at most `max_len` words, and starts
/// and ends with a match.
fn next_candidate(words: &HeadlineText<'_>, start: usize, end: usize, max_len: usize) -> FragmentCandidate {
    let start = words.next_match(start).filter(|next| *next <= end).unwrap_or(end);
    let (mut word_count, mut match_count, mut last) = (0, 0, end);
    let mut at = start;
    while at <= end && word_count < max_len {
        word_count += usize::from(words.is_word(at));
        match_count += usize::from(words.is_match(at));
        at += 1;
    }
    if end > at {
        last = start;
        for at in (start..=at).rev() {
            last = at;
            if words.is_match(at) {
                break;
            }
            word_count -= usize::from(words.is_word(at)).min(word_count);
        }
    }
    FragmentCandidate { range: start..last + 1, word_count, match_count }
}

fn select_fragments(
    words: &HeadlineText<'_>,
    query: Option<&TsQueryExpr>,
    options: &HeadlineOptions,
) -> Vec<Range<usize>> {
    let max_len = options.max_words;
    let mut candidates = Vec::new();
    let mut from = 0;
    while let Some((p, q)) = query.and_then(|query| words.next_cover(query, from)) {
        let mut start = p;
        while start <= q {
            interrupt::checkpoint();
            let candidate = next_candidate(words, start, q, max_len);
            start = candidate.range.end;
            candidates.push(candidate);
        }
        from = p + 1;
    }
    let mut chosen: Vec<Range<usize>> = Vec::new();
    while chosen.len() < options.max_fragments {
        interrupt::checkpoint();
        let rank =
            |candidate: &FragmentCandidate| (candidate.match_count, std::cmp::Reverse(candidate.word_count));
        // Iterate in reverse, so that the first of several equal candidates wins.
        let Some(best) = (0..candidates.len()).rev().max_by_key(|n| rank(&candidates[*n])) else { break };
        let FragmentCandidate { range, word_count, match_count } = candidates.remove(best);
        if match_count == 0 {
            break;
        }
        let range = extend_fragment(words, range, word_count, max_len, &chosen);
        candidates
            .retain(|candidate| candidate.range.end <= range.start || candidate.range.start >= range.end);
        chosen.push(range);
    }
    if chosen.is_empty() { vec![leading_words(words, options.min_words)] } else { chosen }
}

/// Extends a fragment on both sides to at most `max_len` words, without overlapping the fragments
/// already chosen.
fn extend_fragment(
    words: &HeadlineText<'_>,
    range: Range<usize>,
    mut count: usize,
    max_len: usize,
    chosen: &[Range<usize>],
) -> Range<usize> {
    let Range { mut start, end } = range;
    let mut last = end - 1;
    if count >= max_len {
        return start..end;
    }
    let is_free = |n: &usize| !chosen.iter().any(|range| range.contains(n));
    let (first, room) = (start, (max_len - count) / 2);
    let mut taken = 0;
    for at in (0..first).rev().take_while(is_free) {
        if taken >= room {
            break;
        }
        taken += usize::from(words.is_word(at));
        start = at;
    }
    count += taken;
    while start < first && words.is_weak(start) {
        count -= usize::from(words.is_word(start));
        start += 1;
    }
    let cover = last;
    for at in (cover + 1..words.tokens.len()).take_while(is_free) {
        if count >= max_len {
            break;
        }
        count += usize::from(words.is_word(at));
        last = at;
    }
    while last > cover && words.is_weak(last) {
        last -= 1;
    }
    start..last + 1
}
