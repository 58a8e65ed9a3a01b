//! Text search: documents as sorted words with their places (`tsvector`), and what they are searched for (`tsquery`).
//!
//! Both are kept as the text that PostgreSQL shows, so rows and keys take them as texts. Their order is another
//! (`func/search/order.rs`).

use std::fmt;

use super::TypeKind;
use super::json::too_deep;
use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// Most bytes of a word.
pub const LONGEST_WORD: usize = 2046;
/// Last place in a document that is told apart.
pub const LAST_PLACE: u16 = 16383;
/// Most places of a word.
const PLACES: usize = 255;
/// Greatest height of a query: whatever is done with one goes down into its parts.
const MAX_HEIGHT: usize = 500;
/// Brackets and negations within each other.
const MAX_NESTING: usize = 250;

/// Where a word stands, and how much that counts: 3 for A to 0 for D.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// From 1 on.
    pub at: u16,
    /// Its weight.
    pub weight: u8,
}

/// A word of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lexeme {
    /// The word.
    pub word: String,
    /// Its places, ascending; none: they were left out.
    pub places: Vec<Place>,
}

/// A document: its words in order, each once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vector(pub Vec<Lexeme>);

/// What a document is searched for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// A word.
    Word {
        /// The word, or its beginning.
        word: String,
        /// Bits of the weights that count; none: all do.
        weights: u8,
        /// Whether words may go on behind it.
        is_prefix: bool,
    },
    /// `!`
    Not(Box<Query>),
    /// `&`
    And(Box<Query>, Box<Query>),
    /// `|`
    Or(Box<Query>, Box<Query>),
    /// `<1>`: the right side is so many places behind the left one.
    Phrase(Box<Query>, Box<Query>, u16),
}

fn weight_of(letter: char) -> Option<u8> {
    match letter {
        'a' | 'A' | '*' => Some(3),
        'b' | 'B' => Some(2),
        'c' | 'C' => Some(1),
        'd' | 'D' => Some(0),
        _ => None,
    }
}

/// The letter of a weight.
pub fn letter_of(weight: u8) -> char {
    char::from(b'D' - weight)
}

/// A weight by its letter.
pub fn weight(letter: u8) -> Result<u8> {
    weight_of(letter.into())
        .filter(|_| letter != b'*')
        .ok_or_else(|| SqlError::new(SqlState::INTERNAL, format!("unrecognized weight: {letter}")))
}

fn write_word(f: &mut fmt::Formatter<'_>, word: &str) -> fmt::Result {
    f.write_str("'")?;
    for c in word.chars() {
        interrupt::checkpoint();
        if matches!(c, '\'' | '\\') {
            write!(f, "{c}")?;
        }
        write!(f, "{c}")?;
    }
    f.write_str("'")
}

/// Takes a word, quoted or up to a character that ends it. `None`: there is none.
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
    let message = format!("word is too long ({} bytes, max {LONGEST_WORD} bytes)", word.len());
    SqlError::new(SqlState::PROGRAM_LIMIT, message)
}

impl Vector {
    /// A document of words as they come.
    pub fn new(mut lexemes: Vec<Lexeme>) -> Vector {
        lexemes.sort_by(|a, b| {
            interrupt::checkpoint();
            a.word.cmp(&b.word)
        });
        let mut all: Vec<Lexeme> = Vec::with_capacity(lexemes.len());
        for lexeme in lexemes {
            interrupt::checkpoint();
            match all.last_mut() {
                Some(last) if last.word == lexeme.word => last.places.extend(lexeme.places),
                _ => all.push(lexeme),
            }
        }
        for lexeme in &mut all {
            // Of one place the greater weight counts.
            lexeme.places.sort_by_key(|place| (place.at, std::cmp::Reverse(place.weight)));
            lexeme.places.dedup_by_key(|place| place.at);
            lexeme.places.truncate(PLACES);
        }
        Vector(all)
    }

    /// Reads a document.
    pub fn parse(input: &str) -> Result<Vector> {
        let malformed = |what: &str| SqlError::new(SqlState::SYNTAX_ERROR, format!("{what}: \"{input}\""));
        let syntax = || malformed("syntax error in tsvector");
        let (mut lexemes, mut rest) = (Vec::new(), input.trim_start());
        while !rest.is_empty() {
            let (word, after) = take_word(rest, |c| c == ':' || c.is_whitespace()).ok_or_else(syntax)?;
            if word.len() > LONGEST_WORD {
                return Err(too_long(&word));
            }
            rest = after;
            let mut places = Vec::new();
            let mut next = rest.strip_prefix(':');
            while let Some(place) = next {
                interrupt::checkpoint();
                let digits = place.find(|c: char| !c.is_ascii_digit()).unwrap_or(place.len());
                if digits == 0 {
                    return Err(syntax());
                }
                let at = place[..digits].parse().unwrap_or(u64::MAX).min(LAST_PLACE.into()) as u16;
                if at == 0 {
                    return Err(malformed("wrong position info in tsvector"));
                }
                rest = &place[digits..];
                let mut weight = 0;
                // As PostgreSQL does, which passes digits and a D before the letter that counts.
                while let Some(c) =
                    rest.chars().next().filter(|c| c.is_ascii_digit() || weight_of(*c).is_some())
                {
                    let given = weight_of(c).unwrap_or(0);
                    if given > 0 && weight > 0 {
                        return Err(syntax());
                    }
                    weight = weight.max(given);
                    rest = &rest[1..];
                }
                places.push(Place { at, weight });
                next = rest.strip_prefix(',');
            }
            if next.is_none()
                && !places.is_empty()
                && !rest.is_empty()
                && !rest.starts_with(char::is_whitespace)
            {
                return Err(syntax());
            }
            lexemes.push(Lexeme { word, places });
            rest = rest.trim_start();
        }
        Ok(Vector::new(lexemes))
    }

    /// The words that a part of a query may mean.
    fn found(&self, word: &str, is_prefix: bool) -> &[Lexeme] {
        interrupt::checkpoint();
        let start = self.0.partition_point(|lexeme| lexeme.word.as_str() < word);
        let fits =
            |lexeme: &&Lexeme| if is_prefix { lexeme.word.starts_with(word) } else { lexeme.word == word };
        let count =
            self.0[start..].iter().take_while(fits).take(if is_prefix { usize::MAX } else { 1 }).count();
        &self.0[start..start + count]
    }

    /// The places of a word, with regard to weights.
    pub fn places(&self, word: &str, weights: u8, is_prefix: bool) -> Vec<Place> {
        let found = self.found(word, is_prefix).iter().flat_map(|lexeme| &lexeme.places);
        let mut places: Vec<Place> =
            found.filter(|place| weights == 0 || weights >> place.weight & 1 == 1).copied().collect();
        places.sort_unstable();
        places.dedup_by_key(|place| place.at);
        places
    }
}

impl fmt::Display for Vector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, lexeme) in self.0.iter().enumerate() {
            f.write_str(if n > 0 { " " } else { "" })?;
            write_word(f, &lexeme.word)?;
            for (n, place) in lexeme.places.iter().enumerate() {
                write!(f, "{}{}", if n > 0 { ',' } else { ':' }, place.at)?;
                if place.weight > 0 {
                    write!(f, "{}", letter_of(place.weight))?;
                }
            }
        }
        Ok(())
    }
}

/// Where a part of a phrase ends, or (`negated`) where it does not.
struct Ends {
    at: Vec<i32>,
    negated: bool,
    /// How many places it spans, less one.
    width: i32,
    /// It is there, but nobody knows where.
    is_lost: bool,
}

impl Ends {
    fn is_nowhere(&self) -> bool {
        self.at.is_empty() && !self.negated && !self.is_lost
    }
}

impl Query {
    /// Reads a query; `None`: it asks for nothing.
    pub fn parse(input: &str) -> Result<Option<Query>> {
        let mut word = |word: String, weights, is_prefix| {
            if word.len() > LONGEST_WORD {
                return Err(too_long(&word));
            }
            Ok(Pruned::Query(Query::Word { word, weights, is_prefix }, 0, 0))
        };
        Ok(Reader::new(input, &mut word).read()?.and_then(Pruned::query))
    }

    /// Both sides.
    pub fn and(self, other: Query) -> Query {
        Query::And(Box::new(self), Box::new(other))
    }

    /// Either side.
    pub fn or(self, other: Query) -> Query {
        Query::Or(Box::new(self), Box::new(other))
    }

    /// The other side behind this one.
    pub fn followed_by(self, other: Query, distance: u16) -> Query {
        Query::Phrase(Box::new(self), Box::new(other), distance)
    }

    /// Whether a document has what is looked for.
    pub fn matches(&self, document: &Vector) -> bool {
        match self {
            Query::Word { word, weights, is_prefix } => {
                // Without places, the weights do not count.
                let is_there = |lexeme: &Lexeme| {
                    *weights == 0 || lexeme.places.is_empty() || lexeme.has_weight(*weights)
                };
                document.found(word, *is_prefix).iter().any(is_there)
            }
            Query::Not(inner) => !inner.matches(document),
            Query::And(left, right) => left.matches(document) && right.matches(document),
            Query::Or(left, right) => left.matches(document) || right.matches(document),
            Query::Phrase(..) => {
                let ends = self.ends(document);
                !ends.is_lost && !ends.is_nowhere()
            }
        }
    }

    /// Where it is in a phrase.
    fn ends(&self, document: &Vector) -> Ends {
        let (left, right, distance) = match self {
            Query::Word { word, weights, is_prefix } => {
                let is_lost = document.found(word, *is_prefix).iter().any(|lexeme| lexeme.places.is_empty());
                let places = document.places(word, *weights, *is_prefix);
                let at = places.iter().map(|place| place.at.into()).collect();
                return Ends { at, negated: false, width: 0, is_lost };
            }
            Query::Not(inner) => {
                let ends = inner.ends(document);
                return Ends { negated: !ends.negated, ..ends };
            }
            Query::And(left, right) | Query::Or(left, right) => (left, right, None),
            Query::Phrase(left, right, distance) => (left, right, Some(i32::from(*distance))),
        };
        let [left, right] = [left, right].map(|side| {
            let ends = side.ends(document);
            // What is nowhere has no width.
            let width = if ends.is_nowhere() { 0 } else { ends.width };
            Ends { width, ..ends }
        });
        let width = match distance {
            Some(distance) => distance + left.width + right.width,
            None => left.width.max(right.width),
        };
        // Both by where the whole ends.
        let (left_shift, right_shift) = match distance {
            Some(distance) => (distance + right.width, 0),
            None => (width - left.width, width - right.width),
        };
        let a: Vec<i32> = left.at.iter().map(|at| at + left_shift).collect();
        let b: Vec<i32> = right.at.iter().map(|at| at + right_shift).collect();
        let (only_a, only_b) = (without(&a, &b), without(&b, &a));
        let both = without(&a, &only_a);
        let is_or = matches!(self, Query::Or(..));
        let is_nowhere = !is_or && (left.is_nowhere() || right.is_nowhere());
        let is_lost = !is_nowhere && (left.is_lost || right.is_lost);
        let (at, negated) = match (is_or, left.negated, right.negated) {
            (false, false, false) => (both, false),
            (false, true, false) => (only_b, false),
            (false, false, true) => (only_a, false),
            (false, true, true) | (true, false, false) => (union(a, b), !is_or),
            (true, true, false) => (only_a, true),
            (true, false, true) => (only_b, true),
            (true, true, true) => (both, true),
        };
        Ends { at, negated, width, is_lost }
    }

    fn height(&self) -> usize {
        match self {
            Query::Word { .. } => 0,
            Query::Not(inner) => inner.height() + 1,
            Query::And(left, right) | Query::Or(left, right) | Query::Phrase(left, right, _) => {
                left.height().max(right.height()) + 1
            }
        }
    }

    fn strength(&self) -> u8 {
        match self {
            Query::Or(..) => 1,
            Query::And(..) => 2,
            Query::Phrase(..) => 3,
            Query::Not(_) => 4,
            Query::Word { .. } => 5,
        }
    }

    /// Visits it and its parts.
    pub fn visit<'a>(&'a self, visit: &mut dyn FnMut(&'a Query)) {
        interrupt::checkpoint();
        visit(self);
        match self {
            Query::Word { .. } => {}
            Query::Not(inner) => inner.visit(visit),
            Query::And(left, right) | Query::Or(left, right) | Query::Phrase(left, right, _) => {
                left.visit(visit);
                right.visit(visit);
            }
        }
    }

    /// Words of which a document must have one; `None`: it may do without.
    pub fn needed(&self) -> Option<Vec<&str>> {
        match self {
            Query::Word { word, is_prefix: false, .. } => Some(vec![word]),
            Query::Word { .. } | Query::Not(_) => None,
            Query::And(left, right) | Query::Phrase(left, right, _) => {
                match (left.needed(), right.needed()) {
                    // One word, and a long one, says most.
                    (Some(left), Some(right)) => {
                        let length = |words: &[&str]| words.iter().map(|word| word.len()).min();
                        let is_left = (right.len(), length(&left)) > (left.len(), length(&right));
                        Some(if is_left { left } else { right })
                    }
                    (one, other) => one.or(other),
                }
            }
            Query::Or(left, right) => Some([left.needed()?, right.needed()?].concat()),
        }
    }
}

fn without(a: &[i32], b: &[i32]) -> Vec<i32> {
    a.iter().filter(|at| b.binary_search(at).is_err()).copied().collect()
}

fn union(mut a: Vec<i32>, b: Vec<i32>) -> Vec<i32> {
    a.extend(b);
    a.sort_unstable();
    a.dedup();
    a
}

impl Lexeme {
    fn has_weight(&self, weights: u8) -> bool {
        self.places.iter().any(|place| weights >> place.weight & 1 == 1)
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = |f: &mut fmt::Formatter<'_>, side: &Query, is_right: bool| {
            let is_phrase = matches!((self, side), (Query::Phrase(..), Query::Phrase(..)));
            if side.strength() < self.strength() || is_phrase && is_right {
                write!(f, "( {side} )")
            } else {
                write!(f, "{side}")
            }
        };
        let (left, right) = match self {
            Query::Word { word, weights, is_prefix } => {
                write_word(f, word)?;
                if *weights > 0 || *is_prefix {
                    f.write_str(if *is_prefix { ":*" } else { ":" })?;
                }
                let letters = (0..4).rev().filter(|weight| weights >> weight & 1 == 1).map(letter_of);
                return letters.into_iter().try_for_each(|letter| write!(f, "{letter}"));
            }
            Query::Not(inner) => {
                f.write_str("!")?;
                return side(f, inner, true);
            }
            Query::And(left, right) | Query::Or(left, right) | Query::Phrase(left, right, _) => (left, right),
        };
        side(f, left, false)?;
        match self {
            Query::And(..) => f.write_str(" & ")?,
            Query::Or(..) => f.write_str(" | ")?,
            Query::Phrase(.., 1) => f.write_str(" <-> ")?,
            Query::Phrase(.., distance) => write!(f, " <{distance}> ")?,
            _ => {}
        }
        side(f, right, true)
    }
}

/// A query from which words may have been left out.
pub enum Pruned {
    /// What is left, and how many places went before and behind it.
    Query(Query, u16, u16),
    /// Nothing, in so many places.
    Gone(u16),
}

impl Pruned {
    /// What is left.
    pub fn query(self) -> Option<Query> {
        match self {
            Pruned::Query(query, ..) => Some(query),
            Pruned::Gone(_) => None,
        }
    }

    fn height(&self) -> usize {
        match self {
            Pruned::Query(query, ..) => query.height(),
            Pruned::Gone(_) => 0,
        }
    }

    fn not(self) -> Pruned {
        match self {
            Pruned::Query(query, before, behind) => {
                Pruned::Query(Query::Not(Box::new(query)), before, behind)
            }
            gone => gone,
        }
    }

    /// Two parts: a phrase, where there is a distance. What is left out of it adds to that.
    fn join(self, other: Pruned, distance: Option<u16>, join: fn(Query, Query) -> Query) -> Pruned {
        let is_phrase = distance.is_some();
        let distance = distance.unwrap_or(0);
        let sum = |a: u16, b: u16| a.saturating_add(distance).saturating_add(b);
        match (self, other) {
            (Pruned::Gone(a), Pruned::Gone(b)) => Pruned::Gone(if is_phrase { sum(a, b) } else { a.max(b) }),
            (Pruned::Gone(gone), Pruned::Query(query, before, behind)) => {
                Pruned::Query(query, if is_phrase { sum(gone, before) } else { before }, behind)
            }
            (Pruned::Query(query, before, behind), Pruned::Gone(gone)) => {
                Pruned::Query(query, before, if is_phrase { sum(behind, gone) } else { behind })
            }
            (Pruned::Query(a, before, inner), Pruned::Query(b, other, behind)) if is_phrase => {
                Pruned::Query(a.followed_by(b, sum(inner, other)), before, behind)
            }
            (Pruned::Query(a, ..), Pruned::Query(b, ..)) => Pruned::Query(join(a, b), 0, 0),
        }
    }
}

/// Joins the words of a phrase, each so many places behind the one before it.
pub fn phrase(words: impl IntoIterator<Item = Pruned>) -> Result<Option<Pruned>> {
    let (mut all, mut count) = (None::<Pruned>, 0);
    for word in words {
        count += usize::from(matches!(word, Pruned::Query(..)));
        if count > MAX_HEIGHT {
            return Err(too_deep());
        }
        all = Some(match all {
            Some(all) => all.join(word, Some(1), Query::and),
            None => word,
        });
    }
    Ok(all)
}

/// Joins parts in pairs, and those again: however many there are, they make no deep query.
pub fn in_pairs<T>(mut parts: Vec<T>, join: impl Fn(T, T) -> T) -> Option<T> {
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

/// What a word in a query becomes, given with its weights and whether it is a beginning.
type Operand<'a> = dyn FnMut(String, u8, bool) -> Result<Pruned> + 'a;

/// Reads a query.
pub struct Reader<'a> {
    input: &'a str,
    rest: &'a str,
    operand: &'a mut Operand<'a>,
    depth: usize,
    /// That of what was read last.
    height: usize,
}

impl<'a> Reader<'a> {
    /// A reader of some text.
    pub fn new(input: &'a str, operand: &'a mut Operand<'a>) -> Reader<'a> {
        Reader { input, rest: input, operand, depth: 0, height: 0 }
    }

    /// Reads all; nothing: there was no word.
    pub fn read(mut self) -> Result<Option<Pruned>> {
        self.rest = self.rest.trim_start();
        if self.rest.is_empty() {
            return Ok(None);
        }
        let query = self.alternatives()?;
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

    fn grow(&mut self, height: usize) -> Result<()> {
        self.height = height;
        if height > MAX_HEIGHT { Err(too_deep()) } else { Ok(()) }
    }

    fn alternatives(&mut self) -> Result<Pruned> {
        self.joined('|', Reader::conjunction, Query::or)
    }

    fn conjunction(&mut self) -> Result<Pruned> {
        self.joined('&', Reader::phrase, Query::and)
    }

    /// One part, or several with a sign between them.
    fn joined(
        &mut self,
        sign: char,
        part: fn(&mut Self) -> Result<Pruned>,
        join: fn(Query, Query) -> Query,
    ) -> Result<Pruned> {
        let first = part(self)?;
        if !self.rest.starts_with(sign) {
            return Ok(first);
        }
        let (mut parts, mut height) = (vec![first], self.height);
        while self.eat(sign) {
            parts.push(part(self)?);
            height = height.max(self.height);
        }
        self.grow(height + parts.len().next_power_of_two().ilog2() as usize)?;
        let both = |left: Pruned, right: Pruned| left.join(right, None, join);
        Ok(in_pairs(parts, both).expect("there are several"))
    }

    fn phrase(&mut self) -> Result<Pruned> {
        let mut query = self.part()?;
        let mut height = self.height;
        while let Some(distance) = self.distance()? {
            let next = self.part()?;
            height = height.max(self.height) + 1;
            self.grow(height)?;
            query = query.join(next, Some(distance), Query::and);
        }
        Ok(query)
    }

    /// `<->`, `<2>`
    fn distance(&mut self) -> Result<Option<u16>> {
        let Some(after) = self.rest.strip_prefix('<') else { return Ok(None) };
        let Some((distance, after)) = after.split_once('>') else {
            return Err(self.malformed("syntax error"));
        };
        let distance = match distance {
            "-" => 1,
            number if !number.is_empty() && number.bytes().all(|b| b.is_ascii_digit()) => {
                let distance = number.parse().ok().filter(|distance| *distance <= LAST_PLACE + 1);
                distance.ok_or_else(|| {
                    let message = format!(
                        "distance in phrase operator must be an integer value between zero and {} inclusive",
                        LAST_PLACE + 1
                    );
                    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
                })?
            }
            _ => return Err(self.malformed("syntax error")),
        };
        self.rest = after.trim_start();
        Ok(Some(distance))
    }

    fn part(&mut self) -> Result<Pruned> {
        self.depth += 1;
        if self.depth > MAX_NESTING {
            return Err(too_deep());
        }
        let part = self.negated();
        self.depth -= 1;
        part
    }

    fn negated(&mut self) -> Result<Pruned> {
        if self.eat('!') {
            let denied = self.part()?;
            self.grow(self.height + 1)?;
            return Ok(denied.not());
        }
        if self.eat('(') {
            let inner = self.alternatives()?;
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
                match weight_of(flag) {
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

/// Appends the binary form of a document or a query.
pub fn write_binary(text: &str, kind: TypeKind, out: &mut Vec<u8>) {
    let put_word = |word: &str, out: &mut Vec<u8>| {
        out.extend_from_slice(word.as_bytes());
        out.push(0);
    };
    if kind == TypeKind::TsVector {
        let document = Vector::parse(text).unwrap_or_default();
        out.extend_from_slice(&(document.0.len() as i32).to_be_bytes());
        for lexeme in &document.0 {
            put_word(&lexeme.word, out);
            out.extend_from_slice(&(lexeme.places.len() as u16).to_be_bytes());
            for place in &lexeme.places {
                out.extend_from_slice(&(u16::from(place.weight) << 14 | place.at).to_be_bytes());
            }
        }
        return;
    }
    let query = Query::parse(text).unwrap_or_default();
    let mut count = 0i32;
    if let Some(query) = &query {
        query.visit(&mut |_| count += 1);
    }
    out.extend_from_slice(&count.to_be_bytes());
    // Each operator before its right side, and that before the left one.
    let mut rest: Vec<&Query> = query.iter().collect();
    while let Some(part) = rest.pop() {
        match part {
            Query::Word { word, weights, is_prefix } => {
                out.extend([1, *weights, u8::from(*is_prefix)]);
                put_word(word, out);
            }
            Query::Not(inner) => {
                out.extend([2, 1]);
                rest.push(inner);
            }
            Query::And(left, right) | Query::Or(left, right) | Query::Phrase(left, right, _) => {
                match part {
                    Query::And(..) => out.extend([2, 2]),
                    Query::Or(..) => out.extend([2, 3]),
                    _ => out.extend([2, 4]),
                }
                if let Query::Phrase(.., distance) = part {
                    out.extend_from_slice(&distance.to_be_bytes());
                }
                rest.extend([&**left, &**right]);
            }
        }
    }
}

/// Reads what [`write_binary`] writes, as text.
pub fn read_binary(input: &[u8], kind: TypeKind) -> Result<String> {
    let wrong = || SqlError::new(SqlState::INVALID_BINARY, "incorrect binary data format");
    let mut rest = input;
    let read = if kind == TypeKind::TsVector {
        read_vector(&mut rest).map(|document| document.to_string())
    } else {
        read_query(&mut rest).map(|query| query.map_or(String::new(), |query| query.to_string()))
    };
    read.filter(|_| rest.is_empty()).ok_or_else(wrong)
}

fn take<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, rest) = input.split_first_chunk()?;
    *input = rest;
    Some(*taken)
}

fn take_text(input: &mut &[u8]) -> Option<String> {
    interrupt::checkpoint();
    let end = input.iter().position(|b| *b == 0).filter(|end| (1..=LONGEST_WORD).contains(end))?;
    let word = std::str::from_utf8(&input[..end]).ok()?.to_owned();
    *input = &input[end + 1..];
    Some(word)
}

fn read_vector(input: &mut &[u8]) -> Option<Vector> {
    let mut lexemes = Vec::new();
    for _ in 0..i32::from_be_bytes(take(input)?) {
        let word = take_text(input)?;
        let mut places = Vec::new();
        for _ in 0..u16::from_be_bytes(take(input)?) {
            let place = u16::from_be_bytes(take(input)?);
            places.push(Place { at: (place & LAST_PLACE).max(1), weight: (place >> 14) as u8 });
        }
        lexemes.push(Lexeme { word, places });
    }
    Some(Vector::new(lexemes))
}

fn read_query(input: &mut &[u8]) -> Option<Option<Query>> {
    let count = i32::from_be_bytes(take(input)?);
    // Operators come before their sides, so these are known where they are read backwards.
    let mut items = Vec::new();
    for _ in 0..count {
        items.push(match take(input)? {
            [1] => {
                let [weights, is_prefix] = take(input)?;
                let word = take_text(input)?;
                (0, 0, Some(Query::Word { word, weights: weights & 15, is_prefix: is_prefix != 0 }))
            }
            [2] => {
                let [operator] = take(input)?;
                let distance = if operator == 4 { u16::from_be_bytes(take(input)?) } else { 0 };
                (operator, distance, None)
            }
            _ => return None,
        });
    }
    let mut sides: Vec<(Query, usize)> = Vec::new();
    for (operator, distance, word) in items.into_iter().rev() {
        let (query, height) = match (operator, word) {
            (_, Some(word)) => (word, 0),
            (1, _) => {
                let (denied, height) = sides.pop()?;
                (Query::Not(Box::new(denied)), height + 1)
            }
            (operator, _) => {
                let (right, one) = sides.pop()?;
                let (left, other) = sides.pop()?;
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
        sides.push((query, height));
    }
    let query = sides.pop().map(|(query, _)| query);
    sides.is_empty().then_some(query)
}
