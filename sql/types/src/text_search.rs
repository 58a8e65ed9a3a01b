//! The full-text search types: `tsvector`, a sorted list of lexemes with their positions, and
//! `tsquery`, a search expression. Covers parsing, output and matching (PostgreSQL manual, "Text
//! Search Types").
//!
//! A `tsvector` is held in a [binary form](crate::tsvector). A `tsquery` is held in its canonical
//! text form, and each thread caches the queries that it has parsed. The SQL sort order of both
//! types differs from the order of their index keys; see [`crate::search_order`].

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use crate::json::too_deep;
use crate::search_order::compare_queries;
use crate::text_type::{BinaryStrings, TextType, unfolded};
use crate::tsvector::BinaryTsVector;
use crate::{Datum, Result, SqlError, SqlState, interrupt};

/// The functions of `tsquery`.
pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| Ok(query_datum(TsQueryExpr::parse(text)?)),
    receive: |input, _| read_whole(input, read_query).map(query_datum),
    send: |text, _, out| write_query(text, out),
    binary_strings: BinaryStrings::Unsupported,
    compare: |a, b, _| compare_queries(a, b),
    fold: unfolded,
};

/// Maximum length of a lexeme in bytes.
pub const MAX_LEXEME_BYTES: usize = 2046;
/// Largest position in a document. Higher positions are clamped to it.
pub const MAX_POSITION: u16 = 16383;
/// Maximum number of positions kept per lexeme.
const MAX_POSITIONS_PER_LEXEME: usize = 256;
/// Total bytes of query text beyond which a thread's cache is emptied.
const MAX_CACHED_BYTES: usize = 2048;
/// Maximum height of a query tree. All operations on a query recurse.
const MAX_HEIGHT: usize = 500;
/// Maximum nesting of parentheses and negations in query text.
const MAX_NESTING: usize = 250;

/// An occurrence of a lexeme in a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LexemePosition {
    /// 1-based word position.
    pub position: u16,
    /// From 3 for weight A down to 0 for weight D.
    pub weight: u8,
}

/// An entry of a `tsvector`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lexeme {
    pub word: String,
    /// In ascending order. Empty if the lexeme has no position information.
    pub positions: Vec<LexemePosition>,
}

/// A `tsvector` that is being built or changed: sorted, distinct lexemes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TsVectorData(pub Vec<Lexeme>);

/// A set of lexemes against which a query can be matched.
pub trait Document {
    /// Returns the positions of each lexeme that equals `word`, or that starts with it if
    /// `is_prefix` is set.
    fn occurrences(
        &self,
        word: &str,
        is_prefix: bool,
    ) -> impl Iterator<Item = impl ExactSizeIterator<Item = LexemePosition>>;
}

/// A `tsquery` expression tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TsQueryExpr {
    /// A lexeme to search for.
    Word {
        /// The lexeme, or a prefix of it.
        word: String,
        /// Bit mask of the weights that match. 0 matches any weight.
        weights: u8,
        /// True for a prefix match (`:*`).
        is_prefix: bool,
    },
    /// `!`
    Not(Box<TsQueryExpr>),
    /// `&`
    And(Box<TsQueryExpr>, Box<TsQueryExpr>),
    /// `|`
    Or(Box<TsQueryExpr>, Box<TsQueryExpr>),
    /// `<N>`: the right operand must occur N positions after the left one.
    Phrase(Box<TsQueryExpr>, Box<TsQueryExpr>, u16),
}

fn parse_weight_char(letter: char) -> Option<u8> {
    match letter {
        'a' | 'A' | '*' => Some(3),
        'b' | 'B' => Some(2),
        'c' | 'C' => Some(1),
        'd' | 'D' => Some(0),
        _ => None,
    }
}

pub fn weight_letter(weight: u8) -> char {
    char::from(b'D' - weight)
}

/// Parses a weight letter from A to D.
pub fn weight(letter: u8) -> Result<u8> {
    parse_weight_char(letter.into()).filter(|_| letter != b'*').ok_or_else(|| {
        let message = format!("unrecognized weight: \"{}\"", char::from(letter));
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
    })
}

pub(crate) fn push_word(out: &mut String, word: &str) {
    interrupt::checkpoint();
    out.push('\'');
    for c in word.chars() {
        if matches!(c, '\'' | '\\') {
            out.push(c);
        }
        out.push(c);
    }
    out.push('\'');
}

fn query_datum(query: Option<TsQueryExpr>) -> Datum {
    Datum::text(query.map_or(String::new(), |query| query.to_string()))
}

thread_local! {
    /// The recently parsed queries on this thread. A statement usually applies the same queries to
    /// every row.
    static RECENT: RefCell<Vec<(String, Rc<TsQueryExpr>)>> = const { RefCell::new(Vec::new()) };
}

/// Like [`TsQueryExpr::parse`], using a small cache per thread.
pub fn parse_query_cached(text: &str) -> Result<Option<Rc<TsQueryExpr>>> {
    RECENT.with_borrow_mut(|recent| {
        if let Some((_, query)) = recent.iter().rev().find(|(cached, _)| cached == text) {
            return Ok(Some(query.clone()));
        }
        if recent.iter().map(|(cached, _)| cached.len()).sum::<usize>() > MAX_CACHED_BYTES {
            recent.clear();
        }
        let query = TsQueryExpr::parse(text)?.map(Rc::new);
        recent.extend(
            query.clone().filter(|_| text.len() <= MAX_CACHED_BYTES).map(|query| (text.into(), query)),
        );
        Ok(query)
    })
}

/// Consumes a word that is either quoted or terminated by a character for which `ends` is true.
/// Returns `None` if the word is empty or unterminated.
fn take_word(text: &str, ends: impl Fn(char) -> bool) -> Option<(String, &str)> {
    let mut word = String::new();
    let quoted = text.strip_prefix('\'');
    let mut rest = quoted.unwrap_or(text);
    while let Some(c) = rest.chars().next() {
        interrupt::checkpoint();
        if quoted.is_none() && ends(c) {
            break;
        }
        rest = &rest[c.len_utf8()..];
        match c {
            '\\' => {
                let c = rest.chars().next()?;
                word.push(c);
                rest = &rest[c.len_utf8()..];
            }
            '\'' if quoted.is_some() => match rest.strip_prefix('\'') {
                Some(after) => {
                    word.push('\'');
                    rest = after;
                }
                None => return (!word.is_empty()).then_some((word, rest)),
            },
            c => word.push(c),
        }
    }
    (quoted.is_none() && !word.is_empty()).then_some((word, rest))
}

fn too_long(word: &str) -> SqlError {
    let message = format!("word is too long ({} bytes, max {MAX_LEXEME_BYTES} bytes)", word.len());
    SqlError::new(SqlState::PROGRAM_LIMIT, message)
}

impl TsVectorData {
    /// Builds a tsvector from unsorted lexemes, merging duplicates.
    pub fn new(mut lexemes: Vec<Lexeme>) -> TsVectorData {
        lexemes.sort_by(|a, b| {
            interrupt::checkpoint();
            a.word.cmp(&b.word)
        });
        let mut all: Vec<Lexeme> = Vec::with_capacity(lexemes.len());
        for lexeme in lexemes {
            interrupt::checkpoint();
            match all.last_mut() {
                Some(last) if last.word == lexeme.word => last.positions.extend(lexeme.positions),
                _ => all.push(lexeme),
            }
        }
        for lexeme in &mut all {
            // If a position occurs twice, keep the higher weight.
            lexeme.positions.sort_by_key(|pos| (pos.position, std::cmp::Reverse(pos.weight)));
            lexeme.positions.dedup_by_key(|pos| pos.position);
            lexeme.positions.truncate(MAX_POSITIONS_PER_LEXEME);
        }
        TsVectorData(all)
    }

    /// Like [`TsVectorData::new`], for the lexemes of a document. PostgreSQL keeps one position
    /// less for those.
    pub fn of_document(lexemes: Vec<Lexeme>) -> TsVectorData {
        let mut document = TsVectorData::new(lexemes);
        document.0.iter_mut().for_each(|lexeme| lexeme.positions.truncate(MAX_POSITIONS_PER_LEXEME - 1));
        document
    }

    /// Parses a tsvector literal.
    pub fn parse(input: &str) -> Result<TsVectorData> {
        TsVectorData::parse_with_limit(input, MAX_LEXEME_BYTES)
    }

    pub(crate) fn parse_with_limit(input: &str, max_word_bytes: usize) -> Result<TsVectorData> {
        let malformed = |what: &str| SqlError::new(SqlState::SYNTAX_ERROR, format!("{what}: \"{input}\""));
        let syntax = || malformed("syntax error in tsvector");
        let (mut lexemes, mut rest) = (Vec::new(), input.trim_start());
        while !rest.is_empty() {
            let (word, after) = take_word(rest, |c| c == ':' || c.is_whitespace()).ok_or_else(syntax)?;
            if word.len() > max_word_bytes {
                return Err(too_long(&word));
            }
            rest = after;
            let mut positions = Vec::new();
            let mut next = rest.strip_prefix(':');
            while let Some(pos) = next {
                interrupt::checkpoint();
                let digits = pos.find(|c: char| !c.is_ascii_digit()).unwrap_or(pos.len());
                if digits == 0 {
                    return Err(syntax());
                }
                let position = pos[..digits].parse().unwrap_or(u64::MAX).min(MAX_POSITION.into()) as u16;
                if position == 0 {
                    return Err(malformed("wrong position info in tsvector"));
                }
                rest = &pos[digits..];
                let mut weight = 0;
                // Like PostgreSQL, skip digits and the letter D around the weight letter.
                while let Some(c) =
                    rest.chars().next().filter(|c| c.is_ascii_digit() || parse_weight_char(*c).is_some())
                {
                    let given = parse_weight_char(c).unwrap_or(0);
                    if given > 0 && weight > 0 {
                        return Err(syntax());
                    }
                    weight = weight.max(given);
                    rest = &rest[1..];
                }
                positions.push(LexemePosition { position, weight });
                next = rest.strip_prefix(',');
            }
            if next.is_none()
                && !positions.is_empty()
                && !rest.is_empty()
                && !rest.starts_with(char::is_whitespace)
            {
                return Err(syntax());
            }
            lexemes.push(Lexeme { word, positions });
            rest = rest.trim_start();
        }
        Ok(TsVectorData::new(lexemes))
    }

    /// Parses the binary form of the wire protocol.
    pub fn read_binary(input: &[u8]) -> Result<TsVectorData> {
        read_whole(input, read_vector)
    }
}

impl From<TsVectorData> for Datum {
    fn from(document: TsVectorData) -> Datum {
        Datum::TsVector(BinaryTsVector::new(&document))
    }
}

impl Document for TsVectorData {
    fn occurrences(
        &self,
        word: &str,
        is_prefix: bool,
    ) -> impl Iterator<Item = impl ExactSizeIterator<Item = LexemePosition>> {
        interrupt::checkpoint();
        let start = self.0.partition_point(|lexeme| lexeme.word.as_str() < word);
        let fits =
            |lexeme: &&Lexeme| if is_prefix { lexeme.word.starts_with(word) } else { lexeme.word == word };
        let count = self.0[start..].iter().take_while(fits).count();
        self.0[start..start + count].iter().map(|lexeme| lexeme.positions.iter().copied())
    }
}

impl LexemePosition {
    /// Returns whether a query's mask of weights accepts this position.
    fn has_weight_in(self, weights: u8) -> bool {
        weights == 0 || weights >> self.weight & 1 == 1
    }
}

/// The result of matching a subquery within a phrase, like PostgreSQL's `ExecPhraseData`.
struct PhraseMatch {
    /// The positions at which a match ends or, if `negated`, at which no match ends.
    end_positions: Vec<i32>,
    negated: bool,
    /// Number of positions that a match spans, minus 1.
    width: i32,
    /// A lexeme matched but has no position information.
    lacks_positions: bool,
}

impl PhraseMatch {
    fn is_no_match(&self) -> bool {
        self.end_positions.is_empty() && !self.negated && !self.lacks_positions
    }
}

impl TsQueryExpr {
    /// Parses a tsquery literal. Returns `None` for an empty query.
    pub fn parse(input: &str) -> Result<Option<TsQueryExpr>> {
        let mut word = |word: String, weights, is_prefix| {
            if word.len() > MAX_LEXEME_BYTES {
                return Err(too_long(&word));
            }
            Ok(PrunedQuery::Query(TsQueryExpr::Word { word, weights, is_prefix }, 0, 0))
        };
        Ok(TsQueryParser::new(input, &mut word).parse()?.and_then(PrunedQuery::query))
    }

    pub fn and(self, other: TsQueryExpr) -> TsQueryExpr {
        TsQueryExpr::And(Box::new(self), Box::new(other))
    }

    pub fn or(self, other: TsQueryExpr) -> TsQueryExpr {
        TsQueryExpr::Or(Box::new(self), Box::new(other))
    }

    /// Builds `self <distance> other`.
    pub fn followed_by(self, other: TsQueryExpr, distance: u16) -> TsQueryExpr {
        TsQueryExpr::Phrase(Box::new(self), Box::new(other), distance)
    }

    /// Returns true if the document matches the query (`@@`).
    pub fn matches(&self, document: &impl Document) -> bool {
        match self {
            TsQueryExpr::Word { word, weights, is_prefix } => {
                // Weights are ignored for lexemes without positions.
                document.occurrences(word, *is_prefix).any(|mut positions| {
                    positions.len() == 0 || positions.any(|found| found.has_weight_in(*weights))
                })
            }
            TsQueryExpr::Not(inner) => !inner.matches(document),
            TsQueryExpr::And(left, right) => left.matches(document) && right.matches(document),
            TsQueryExpr::Or(left, right) => left.matches(document) || right.matches(document),
            TsQueryExpr::Phrase(..) => {
                let ends = self.match_phrase(document);
                !ends.lacks_positions && !ends.is_no_match()
            }
        }
    }

    /// Matches the query as part of a phrase, where positions matter.
    fn match_phrase(&self, document: &impl Document) -> PhraseMatch {
        let (left, right, distance) = match self {
            TsQueryExpr::Word { word, weights, is_prefix } => {
                let (mut end_positions, mut lacks_positions) = (Vec::new(), false);
                for positions in document.occurrences(word, *is_prefix) {
                    lacks_positions |= positions.len() == 0;
                    let accepted = positions.filter(|found| found.has_weight_in(*weights));
                    end_positions.extend(accepted.map(|found| i32::from(found.position)));
                }
                end_positions.sort_unstable();
                end_positions.dedup();
                return PhraseMatch { end_positions, negated: false, width: 0, lacks_positions };
            }
            TsQueryExpr::Not(inner) => {
                let ends = inner.match_phrase(document);
                return PhraseMatch { negated: !ends.negated, ..ends };
            }
            TsQueryExpr::And(left, right) | TsQueryExpr::Or(left, right) => (left, right, None),
            TsQueryExpr::Phrase(left, right, distance) => (left, right, Some(i32::from(*distance))),
        };
        let [left, right] = [left, right].map(|side| {
            let ends = side.match_phrase(document);
            // An operand without matches has zero width.
            let width = if ends.is_no_match() { 0 } else { ends.width };
            PhraseMatch { width, ..ends }
        });
        let width = match distance {
            Some(distance) => distance + left.width + right.width,
            None => left.width.max(right.width),
        };
        // Align both operands to the end position of the combined match.
        let (left_shift, right_shift) = match distance {
            Some(distance) => (distance + right.width, 0),
            None => (width - left.width, width - right.width),
        };
        let a: Vec<i32> = left.end_positions.iter().map(|end_positions| end_positions + left_shift).collect();
        let b: Vec<i32> =
            right.end_positions.iter().map(|end_positions| end_positions + right_shift).collect();
        let (only_a, only_b) = (difference(&a, &b), difference(&b, &a));
        let both = difference(&a, &only_a);
        let is_or = matches!(self, TsQueryExpr::Or(..));
        let is_no_match = !is_or && (left.is_no_match() || right.is_no_match());
        let lacks_positions = !is_no_match && (left.lacks_positions || right.lacks_positions);
        let (end_positions, negated) = match (is_or, left.negated, right.negated) {
            (false, false, false) => (both, false),
            (false, true, false) => (only_b, false),
            (false, false, true) => (only_a, false),
            (false, true, true) | (true, false, false) => (union(a, b), !is_or),
            (true, true, false) => (only_a, true),
            (true, false, true) => (only_b, true),
            (true, true, true) => (both, true),
        };
        PhraseMatch { end_positions, negated, width, lacks_positions }
    }

    fn height(&self) -> usize {
        match self {
            TsQueryExpr::Word { .. } => 0,
            TsQueryExpr::Not(inner) => inner.height() + 1,
            TsQueryExpr::And(left, right)
            | TsQueryExpr::Or(left, right)
            | TsQueryExpr::Phrase(left, right, _) => left.height().max(right.height()) + 1,
        }
    }

    fn precedence(&self) -> u8 {
        match self {
            TsQueryExpr::Or(..) => 1,
            TsQueryExpr::And(..) => 2,
            TsQueryExpr::Phrase(..) => 3,
            TsQueryExpr::Not(_) => 4,
            TsQueryExpr::Word { .. } => 5,
        }
    }

    /// Visits the nodes of the tree in pre-order.
    pub fn visit<'a>(&'a self, visit: &mut dyn FnMut(&'a TsQueryExpr)) {
        interrupt::checkpoint();
        visit(self);
        match self {
            TsQueryExpr::Word { .. } => {}
            TsQueryExpr::Not(inner) => inner.visit(visit),
            TsQueryExpr::And(left, right)
            | TsQueryExpr::Or(left, right)
            | TsQueryExpr::Phrase(left, right, _) => {
                left.visit(visit);
                right.visit(visit);
            }
        }
    }

    /// Returns words that every matching document contains.
    pub fn common_words(&self) -> Vec<&str> {
        match self {
            TsQueryExpr::Word { word, is_prefix: false, .. } => vec![word],
            TsQueryExpr::And(left, right) | TsQueryExpr::Phrase(left, right, _) => {
                [left.common_words(), right.common_words()].concat()
            }
            _ => Vec::new(),
        }
    }

    /// Returns words of which a matching document must contain at least one. Returns `None` if
    /// there is no such set.
    pub fn required_words(&self) -> Option<Vec<&str>> {
        match self {
            TsQueryExpr::Word { word, is_prefix: false, .. } => Some(vec![word]),
            TsQueryExpr::Word { .. } | TsQueryExpr::Not(_) => None,
            TsQueryExpr::And(left, right) | TsQueryExpr::Phrase(left, right, _) => {
                match (left.required_words(), right.required_words()) {
                    // Prefer the more selective side: fewer words first, then longer words.
                    (Some(left), Some(right)) => {
                        let length = |words: &[&str]| words.iter().map(|word| word.len()).min();
                        let is_left = (right.len(), length(&left)) > (left.len(), length(&right));
                        Some(if is_left { left } else { right })
                    }
                    (one, other) => one.or(other),
                }
            }
            TsQueryExpr::Or(left, right) => Some([left.required_words()?, right.required_words()?].concat()),
        }
    }
}

fn difference(a: &[i32], b: &[i32]) -> Vec<i32> {
    a.iter().filter(|at| b.binary_search(at).is_err()).copied().collect()
}

fn union(mut a: Vec<i32>, b: Vec<i32>) -> Vec<i32> {
    a.extend(b);
    a.sort_unstable();
    a.dedup();
    a
}

impl fmt::Display for TsQueryExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = |f: &mut fmt::Formatter<'_>, side: &TsQueryExpr, is_right: bool| {
            let is_phrase = matches!((self, side), (TsQueryExpr::Phrase(..), TsQueryExpr::Phrase(..)));
            if side.precedence() < self.precedence() || is_phrase && is_right {
                write!(f, "( {side} )")
            } else {
                write!(f, "{side}")
            }
        };
        let (left, right) = match self {
            TsQueryExpr::Word { word, weights, is_prefix } => {
                let mut quoted = String::new();
                push_word(&mut quoted, word);
                f.write_str(&quoted)?;
                if *weights > 0 || *is_prefix {
                    f.write_str(if *is_prefix { ":*" } else { ":" })?;
                }
                let letters = (0..4).rev().filter(|weight| weights >> weight & 1 == 1).map(weight_letter);
                return letters.into_iter().try_for_each(|letter| write!(f, "{letter}"));
            }
            TsQueryExpr::Not(inner) => {
                f.write_str("!")?;
                return side(f, inner, true);
            }
            TsQueryExpr::And(left, right)
            | TsQueryExpr::Or(left, right)
            | TsQueryExpr::Phrase(left, right, _) => (left, right),
        };
        side(f, left, false)?;
        match self {
            TsQueryExpr::And(..) => f.write_str(" & ")?,
            TsQueryExpr::Or(..) => f.write_str(" | ")?,
            TsQueryExpr::Phrase(.., 1) => f.write_str(" <-> ")?,
            TsQueryExpr::Phrase(.., distance) => write!(f, " <{distance}> ")?,
            _ => {}
        }
        side(f, right, true)
    }
}

/// A query from which stop words may have been removed. It tracks their positions so that phrase
/// distances stay correct, like PostgreSQL's `clean_stopword_intree`.
pub enum PrunedQuery {
    /// The remaining query, and the distances to add on its left and right for removed words.
    Query(TsQueryExpr, u16, u16),
    /// The whole subquery was removed. Holds the distance that it spanned.
    Removed(u16),
}

impl PrunedQuery {
    /// Returns the remaining query, if any.
    pub fn query(self) -> Option<TsQueryExpr> {
        match self {
            PrunedQuery::Query(query, ..) => Some(query),
            PrunedQuery::Removed(_) => None,
        }
    }

    fn height(&self) -> usize {
        match self {
            PrunedQuery::Query(query, ..) => query.height(),
            PrunedQuery::Removed(_) => 0,
        }
    }

    fn not(self) -> PrunedQuery {
        match self {
            PrunedQuery::Query(query, before, after) => {
                PrunedQuery::Query(TsQueryExpr::Not(Box::new(query)), before, after)
            }
            removed => removed,
        }
    }

    /// Combines two operands with a phrase operator if `distance` is given, and with `join`
    /// otherwise. In a phrase, removed words increase the distance.
    fn join(
        self,
        other: PrunedQuery,
        distance: Option<u16>,
        join: fn(TsQueryExpr, TsQueryExpr) -> TsQueryExpr,
    ) -> PrunedQuery {
        let is_phrase = distance.is_some();
        let distance = distance.unwrap_or(0);
        let sum = |a: u16, b: u16| a.saturating_add(distance).saturating_add(b);
        match (self, other) {
            (PrunedQuery::Removed(a), PrunedQuery::Removed(b)) => {
                PrunedQuery::Removed(if is_phrase { sum(a, b) } else { a.max(b) })
            }
            (PrunedQuery::Removed(removed), PrunedQuery::Query(query, before, after)) => {
                PrunedQuery::Query(query, if is_phrase { sum(removed, before) } else { before }, after)
            }
            (PrunedQuery::Query(query, before, after), PrunedQuery::Removed(removed)) => {
                PrunedQuery::Query(query, before, if is_phrase { sum(after, removed) } else { after })
            }
            (PrunedQuery::Query(a, before, inner), PrunedQuery::Query(b, other, after)) if is_phrase => {
                PrunedQuery::Query(a.followed_by(b, sum(inner, other)), before, after)
            }
            (PrunedQuery::Query(a, ..), PrunedQuery::Query(b, ..)) => PrunedQuery::Query(join(a, b), 0, 0),
        }
    }
}

/// Joins words into a phrase in which each word directly follows the previous one.
pub fn phrase(words: impl IntoIterator<Item = PrunedQuery>) -> Result<Option<PrunedQuery>> {
    let (mut all, mut count) = (None::<PrunedQuery>, 0);
    for word in words {
        count += usize::from(matches!(word, PrunedQuery::Query(..)));
        if count > MAX_HEIGHT {
            return Err(too_deep());
        }
        all = Some(match all {
            Some(all) => all.join(word, Some(1), TsQueryExpr::and),
            None => word,
        });
    }
    Ok(all)
}

/// Combines `parts` into a balanced tree, so that the height grows only logarithmically.
pub fn join_balanced<T>(mut parts: Vec<T>, join: impl Fn(T, T) -> T) -> Option<T> {
    while parts.len() > 1 {
        let mut joined = Vec::with_capacity(parts.len().div_ceil(2));
        let mut rest = parts.into_iter();
        while let Some(left) = rest.next() {
            interrupt::checkpoint();
            joined.push(match rest.next() {
                Some(right) => join(left, right),
                None => left,
            });
        }
        parts = joined;
    }
    parts.pop()
}

/// Callback that converts a query operand, given its word, weight mask and prefix flag.
type OperandFn<'a> = dyn FnMut(String, u8, bool) -> Result<PrunedQuery> + 'a;

/// Recursive-descent parser for tsquery syntax.
pub struct TsQueryParser<'a> {
    input: &'a str,
    rest: &'a str,
    operand: &'a mut OperandFn<'a>,
    depth: usize,
    /// Tree height of the most recently parsed subquery.
    height: usize,
}

impl<'a> TsQueryParser<'a> {
    pub fn new(input: &'a str, operand: &'a mut OperandFn<'a>) -> TsQueryParser<'a> {
        TsQueryParser { input, rest: input, operand, depth: 0, height: 0 }
    }

    /// Parses the whole input. Returns `None` if it is blank.
    pub fn parse(mut self) -> Result<Option<PrunedQuery>> {
        self.rest = self.rest.trim_start();
        if self.rest.is_empty() {
            return Ok(None);
        }
        let query = self.disjunction()?;
        if self.rest.is_empty() { Ok(Some(query)) } else { Err(self.malformed("syntax error")) }
    }

    fn malformed(&self, what: &str) -> SqlError {
        SqlError::new(SqlState::SYNTAX_ERROR, format!("{what} in tsquery: \"{}\"", self.input))
    }

    fn eat(&mut self, symbol: char) -> bool {
        let after = self.rest.strip_prefix(symbol);
        self.rest = after.map_or(self.rest, str::trim_start);
        after.is_some()
    }

    fn set_height(&mut self, height: usize) -> Result<()> {
        self.height = height;
        if height > MAX_HEIGHT { Err(too_deep()) } else { Ok(()) }
    }

    fn disjunction(&mut self) -> Result<PrunedQuery> {
        self.operand_list('|', TsQueryParser::conjunction, TsQueryExpr::or)
    }

    fn conjunction(&mut self) -> Result<PrunedQuery> {
        self.operand_list('&', TsQueryParser::phrase, TsQueryExpr::and)
    }

    /// Parses one or more operands separated by `sign`.
    fn operand_list(
        &mut self,
        sign: char,
        part: fn(&mut Self) -> Result<PrunedQuery>,
        join: fn(TsQueryExpr, TsQueryExpr) -> TsQueryExpr,
    ) -> Result<PrunedQuery> {
        let first = part(self)?;
        if !self.rest.starts_with(sign) {
            return Ok(first);
        }
        let (mut parts, mut height) = (vec![first], self.height);
        while self.eat(sign) {
            parts.push(part(self)?);
            height = height.max(self.height);
        }
        self.set_height(height + parts.len().next_power_of_two().ilog2() as usize)?;
        let both = |left: PrunedQuery, right: PrunedQuery| left.join(right, None, join);
        Ok(join_balanced(parts, both).expect("list is not empty"))
    }

    fn phrase(&mut self) -> Result<PrunedQuery> {
        let mut query = self.nested_unary()?;
        let mut height = self.height;
        while let Some(distance) = self.distance()? {
            let next = self.nested_unary()?;
            height = height.max(self.height) + 1;
            self.set_height(height)?;
            query = query.join(next, Some(distance), TsQueryExpr::and);
        }
        Ok(query)
    }

    /// Parses a phrase operator (`<->` or `<N>`), if one follows.
    fn distance(&mut self) -> Result<Option<u16>> {
        let Some(after) = self.rest.strip_prefix('<') else { return Ok(None) };
        let Some((distance, after)) = after.split_once('>') else {
            return Err(self.malformed("syntax error"));
        };
        let distance = match distance {
            "-" => 1,
            number if !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()) => {
                let distance = number.parse().ok().filter(|distance| *distance <= MAX_POSITION + 1);
                distance.ok_or_else(|| {
                    let message = format!(
                        "distance in phrase operator must be an integer value between zero and {} inclusive",
                        MAX_POSITION + 1
                    );
                    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                })?
            }
            _ => return Err(self.malformed("syntax error")),
        };
        self.rest = after.trim_start();
        Ok(Some(distance))
    }

    fn nested_unary(&mut self) -> Result<PrunedQuery> {
        self.depth += 1;
        if self.depth > MAX_NESTING {
            return Err(too_deep());
        }
        let part = self.unary();
        self.depth -= 1;
        part
    }

    fn unary(&mut self) -> Result<PrunedQuery> {
        if self.eat('!') {
            let operand = self.nested_unary()?;
            self.set_height(self.height + 1)?;
            return Ok(operand.not());
        }
        if self.eat('(') {
            let inner = self.disjunction()?;
            return if self.eat(')') { Ok(inner) } else { Err(self.malformed("syntax error")) };
        }
        if self.rest.is_empty() {
            return Err(self.malformed("no operand"));
        }
        let ends = |c: char| c.is_whitespace() || matches!(c, '!' | '&' | '|' | '(' | ')' | ':' | '<');
        let (word, mut rest) = take_word(self.rest, ends).ok_or_else(|| self.malformed("syntax error"))?;
        let (mut weights, mut is_prefix) = (0, false);
        if let Some(flags) = rest.strip_prefix(':') {
            rest = flags;
            while let Some(flag) = rest.chars().next() {
                match parse_weight_char(flag) {
                    _ if flag == '*' => is_prefix = true,
                    Some(weight) => weights |= 1 << weight,
                    None => break,
                }
                rest = &rest[1..];
            }
        }
        self.rest = rest.trim_start();
        let found = (self.operand)(word, weights, is_prefix)?;
        self.height = found.height();
        Ok(found)
    }
}

/// Appends the binary form of a tsquery.
fn write_query(text: &str, out: &mut Vec<u8>) {
    let query = TsQueryExpr::parse(text).unwrap_or_default();
    let mut count = 0i32;
    if let Some(query) = &query {
        query.visit(&mut |_| count += 1);
    }
    out.extend_from_slice(&count.to_be_bytes());
    // Prefix order: the operator, then its right operand, then its left operand.
    let mut rest: Vec<&TsQueryExpr> = query.iter().collect();
    while let Some(part) = rest.pop() {
        match part {
            TsQueryExpr::Word { word, weights, is_prefix } => {
                out.extend([1, *weights, u8::from(*is_prefix)]);
                out.extend(word.bytes().chain([0]));
            }
            TsQueryExpr::Not(inner) => {
                out.extend([2, 1]);
                rest.push(inner);
            }
            TsQueryExpr::And(left, right)
            | TsQueryExpr::Or(left, right)
            | TsQueryExpr::Phrase(left, right, _) => {
                match part {
                    TsQueryExpr::And(..) => out.extend([2, 2]),
                    TsQueryExpr::Or(..) => out.extend([2, 3]),
                    _ => out.extend([2, 4]),
                }
                if let TsQueryExpr::Phrase(.., distance) = part {
                    out.extend_from_slice(&distance.to_be_bytes());
                }
                rest.extend([&**left, &**right]);
            }
        }
    }
}

/// Parses a binary form with `read`, which must consume all of it. Fails with 22P03 otherwise.
fn read_whole<T>(mut input: &[u8], read: fn(&mut &[u8]) -> Option<T>) -> Result<T> {
    let value = read(&mut input).filter(|_| input.is_empty());
    value.ok_or_else(|| SqlError::new(SqlState::INVALID_BINARY, "incorrect binary data format"))
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*taken)
}

fn take_count(input: &mut &[u8]) -> Option<u32> {
    i32::from_be_bytes(take(input)?).try_into().ok()
}

fn take_text(input: &mut &[u8]) -> Option<String> {
    interrupt::checkpoint();
    let end = input.iter().position(|b| *b == 0).filter(|end| (1..=MAX_LEXEME_BYTES).contains(end))?;
    let word = std::str::from_utf8(&input[..end]).ok()?.to_owned();
    *input = &input[end + 1..];
    Some(word)
}

fn read_vector(input: &mut &[u8]) -> Option<TsVectorData> {
    let mut lexemes = Vec::new();
    for _ in 0..take_count(input)? {
        let word = take_text(input)?;
        let mut positions = Vec::new();
        for _ in 0..u16::from_be_bytes(take(input)?) {
            let pos = u16::from_be_bytes(take(input)?);
            positions
                .push(LexemePosition { position: (pos & MAX_POSITION).max(1), weight: (pos >> 14) as u8 });
        }
        if positions.len() > MAX_POSITIONS_PER_LEXEME
            || !positions.is_sorted_by(|a, b| a.position < b.position)
        {
            return None;
        }
        lexemes.push(Lexeme { word, positions });
    }
    Some(TsVectorData::new(lexemes))
}

fn read_query(input: &mut &[u8]) -> Option<Option<TsQueryExpr>> {
    let count = take_count(input)?;
    // Operators precede their operands, so processing the items in reverse yields the operands
    // first.
    let mut items = Vec::new();
    for _ in 0..count {
        items.push(match take(input)? {
            [1] => {
                let [weights, is_prefix] = take(input)?;
                let word = take_text(input)?;
                (0, 0, Some(TsQueryExpr::Word { word, weights: weights & 15, is_prefix: is_prefix != 0 }))
            }
            [2] => {
                let [operator] = take(input)?;
                let distance = if operator == 4 { u16::from_be_bytes(take(input)?) } else { 0 };
                (operator, distance, None)
            }
            _ => return None,
        });
    }
    let mut stack: Vec<(TsQueryExpr, usize)> = Vec::new();
    for (operator, distance, word) in items.into_iter().rev() {
        let (query, height) = match (operator, word) {
            (_, Some(word)) => (word, 0),
            (1, _) => {
                let (operand, height) = stack.pop()?;
                (TsQueryExpr::Not(Box::new(operand)), height + 1)
            }
            (operator, _) => {
                let (right, one) = stack.pop()?;
                let (left, other) = stack.pop()?;
                let query = match operator {
                    2 => left.and(right),
                    3 => left.or(right),
                    4 => left.followed_by(right, distance),
                    _ => return None,
                };
                (query, one.max(other) + 1)
            }
        };
        if height > MAX_HEIGHT {
            return None;
        }
        stack.push((query, height));
    }
    let query = stack.pop().map(|(query, _)| query);
    stack.is_empty().then_some(query)
}
