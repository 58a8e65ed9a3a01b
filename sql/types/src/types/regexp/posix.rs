//! Regular expressions: PostgreSQL's, on the regex crate's engines.
//!
//! The crate finds the leftmost match that the pattern's order prefers, POSIX wants the longest of the
//! leftmost ones. Both begin at the same place; where the longest ends is asked of an automaton that
//! goes on as long as any way through the pattern is open. With that known, the groups are those of
//! the way that the crate prefers among those that end there: PostgreSQL makes earlier groups the
//! longer ones where a pattern leaves a choice. Patterns with non-greedy quantifiers, references to groups
//! or look-around go to `exact`. Letters, their cases and words are Unicode's, as under C.UTF-8; digits are
//! ASCII's.

use std::cell::{OnceCell, RefCell};
use std::iter::Peekable;
use std::ops::Range;
use std::rc::Rc;
use std::str::Chars;

use regex::{Regex, RegexBuilder};
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::{Anchored, Input, MatchKind};

use super::exact::Exact;
use super::stepwise::{Stepwise, match_end};
use super::tree::{Node, Reader};
use crate::interrupt::{self, CancelCheck};
use crate::types::letters;
use crate::types::text::check_length;
use crate::{Result, SqlError, SqlState};

/// Limit of a compiled pattern.
const MOST_BYTES: usize = 1 << 22;

/// Limits on a pattern in the regex crate's syntax. The crate parses a pattern, and expands each Unicode
/// class to about 6 KiB, before it applies its own limit, and cannot be interrupted meanwhile.
const MAX_PATTERN_BYTES: usize = 512 << 10;
const MAX_UNICODE_CLASSES: usize = 2000;

/// Limit on pattern size × groups: the regex crate keeps the offsets of every group in every NFA state.
const MAX_CAPTURE_SLOTS: usize = 1 << 22;

/// Largest worst case, in NFA steps, of a search that is left to the regex crate: about 0.2 s.
const MAX_UNINTERRUPTED_STEPS: usize = 1 << 23;

/// Searches with the regex crate if that is certain to be quick, and interruptibly otherwise.
struct Matcher {
    regex: Regex,
    /// Bytes of text above which `stepwise` searches.
    max_text: usize,
    stepwise: OnceCell<Option<Stepwise>>,
}

impl Matcher {
    /// Compiles a pattern in the crate's syntax. `size` is its [`Node::expanded_size`].
    fn new(pattern: &str, size: usize, groups: usize) -> Result<Matcher> {
        let classes = pattern.matches("\\p{").count();
        if pattern.len() > MAX_PATTERN_BYTES
            || classes > MAX_UNICODE_CLASSES
            || size.saturating_mul(groups) > MAX_CAPTURE_SLOTS
        {
            return Err(too_complex());
        }
        // Roughly the crate's syntax trees and its capture slots.
        interrupt::reserve(256 * pattern.len() + 64 * size.saturating_mul(groups));
        let regex = RegexBuilder::new(pattern).size_limit(MOST_BYTES).build().map_err(|_| too_complex())?;
        let max_text = MAX_UNINTERRUPTED_STEPS / size.max(1) / (1 + groups / 8);
        Ok(Matcher { regex, max_text, stepwise: OnceCell::new() })
    }

    fn stepwise_for(&self, text_bytes: usize) -> Option<&Stepwise> {
        interrupt::checkpoint();
        if text_bytes <= self.max_text {
            return None;
        }
        self.stepwise.get_or_init(|| Stepwise::new(self.regex.as_str())).as_ref()
    }

    fn is_match(&self, text: &str) -> bool {
        match self.stepwise_for(text.len()) {
            Some(stepwise) => stepwise.find(text, 0).is_some(),
            None => self.regex.is_match(text),
        }
    }

    fn find_at(&self, text: &str, at: usize) -> Option<Range<usize>> {
        match self.stepwise_for(text.len() - at) {
            Some(stepwise) => stepwise.find(text, at),
            None => self.regex.find_at(text, at).map(|found| found.range()),
        }
    }

    fn captures_at(&self, text: &str, at: usize) -> Option<Groups> {
        match self.stepwise_for(text.len() - at) {
            Some(stepwise) => stepwise.captures(text, at),
            None => {
                Some(self.regex.captures_at(text, at)?.iter().map(|group| Some(group?.range())).collect())
            }
        }
    }
}

fn too_complex() -> SqlError {
    invalid("regular expression is too complex")
}

/// A compiled pattern.
pub struct Pattern {
    /// Finds where a match begins; absent where the pattern has what the crate has not.
    regex: Option<Matcher>,
    /// Finds where the longest ends; absent where the crate's end is the one.
    longest: Option<(DFA, RefCell<Cache>)>,
    /// The pattern up to the end of the text, for groups of a match whose end is known.
    to_end: Option<Matcher>,
    /// Finds matches and their groups by PostgreSQL's rules, where the crate's are others.
    exact: Option<Exact>,
}

/// Places of a match's groups, of the whole match first.
pub type Groups = Vec<Option<Range<usize>>>;

thread_local! {
    /// The pattern used last on this thread, compiled: an expression usually repeats one.
    static LAST: RefCell<Option<(String, String, Rc<Pattern>)>> = const { RefCell::new(None) };
}

/// A pattern that is looked for, as long as its statement is to go on.
pub struct Search<'c> {
    pattern: Rc<Pattern>,
    context: &'c dyn CancelCheck,
}

/// A pattern with its flags. `g` says nothing here.
pub fn pattern<'c>(context: &'c dyn CancelCheck, text: &str, flags: &str) -> Result<Search<'c>> {
    Ok(Search { pattern: compiled(text, flags)?, context })
}

/// The same, compiled.
pub fn compiled(text: &str, flags: &str) -> Result<Rc<Pattern>> {
    LAST.with_borrow_mut(|last| {
        if let Some((pattern, with, compiled)) = last
            && pattern == text
            && with == flags
        {
            return Ok(compiled.clone());
        }
        let compiled = Rc::new(Pattern::compile(text, flags)?);
        *last = Some((text.to_owned(), flags.to_owned(), compiled.clone()));
        Ok(compiled)
    })
}

/// The text that everything matching a regular expression begins with, as far as that is easily seen:
/// what an index range can use.
pub fn regex_prefix(pattern: &str) -> String {
    let Some(rest) = pattern.strip_prefix('^') else { return String::new() };
    // What SIMILAR TO becomes.
    let rest = rest.strip_prefix("(?:").and_then(|rest| rest.strip_suffix(")$")).unwrap_or(rest);
    let mut prefix = String::new();
    if rest.contains(['|', '(', ')']) {
        return prefix;
    }
    let mut characters = rest.chars();
    while let Some(c) = characters.next() {
        interrupt::checkpoint();
        match c {
            // The character before it may be absent.
            '*' | '?' | '{' => {
                prefix.pop();
                break;
            }
            '\\' => match characters.next() {
                Some(c) if c.is_ascii_punctuation() => prefix.push(c),
                _ => break,
            },
            '.' | '[' | ']' | '+' | '}' | '^' | '$' => break,
            c => prefix.push(c),
        }
    }
    prefix
}

impl Pattern {
    fn compile(pattern: &str, flags: &str) -> Result<Pattern> {
        let mut options = Options::default();
        for flag in flags.chars().filter(|flag| *flag != 'g') {
            options.set(flag).ok_or_else(|| {
                SqlError::new(
                    SqlState::INVALID_PARAMETER_VALUE,
                    format!("invalid regular expression option: \"{flag}\""),
                )
            })?;
        }
        let (pattern, is_literal) = match (pattern.strip_prefix("***="), pattern.strip_prefix("***:")) {
            (Some(rest), _) => (rest, true),
            (None, Some(rest)) => (rest, false),
            (None, None) => (pattern, options.literal),
        };
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(too_complex());
        }
        if is_literal {
            let mut translation = Translation { options, out: String::new() };
            pattern.chars().for_each(|c| translation.literal(c));
            return Ok(Pattern {
                regex: Some(Matcher::new(&translation.out, pattern.len(), 0)?),
                longest: None,
                to_end: None,
                exact: None,
            });
        }
        let pattern = options.embedded(pattern)?;
        let mut reader = Reader::new(pattern, options);
        let tree = reader.read()?;
        let is_beyond = tree.any(&|node| matches!(node, Node::Again(_) | Node::Look { .. }));
        let is_lazy = tree.any(&|node| matches!(node, Node::Repeat { greed: Some(false), .. }));
        let mut out = String::new();
        tree.write(&mut out);
        let build = |text: &str| Matcher::new(text, tree.expanded_size(), reader.groups);
        let regex = if is_beyond { None } else { Some(build(&out)?) };
        if is_beyond || is_lazy {
            let exact = Exact::new(&tree, reader.groups).ok_or_else(too_complex)?;
            return Ok(Pattern { regex, longest: None, to_end: None, exact: Some(exact) });
        }
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .skip_cache_capacity_check(true)
            .unicode_word_boundary(true);
        let dfa = DFA::builder().configure(config).build(&out).map_err(|_| too_complex())?;
        let cache = RefCell::new(dfa.create_cache());
        let to_end = if reader.groups > 0 { Some(build(&format!("(?:{out})\\z"))?) } else { None };
        Ok(Pattern { regex, longest: Some((dfa, cache)), to_end, exact: None })
    }
}

impl Search<'_> {
    /// Whether it matches anywhere in a text.
    pub fn is_match(&self, text: &str) -> Result<bool> {
        match (&self.pattern.regex, &self.pattern.exact) {
            (Some(regex), _) => Ok(regex.is_match(text)),
            (None, Some(exact)) => Ok(exact.groups(self.context, text, 0, None)?.is_some()),
            (None, None) => Ok(false),
        }
    }

    /// The first match from `at` on.
    fn find(&self, text: &str, at: usize) -> Result<Option<Range<usize>>> {
        if self.pattern.exact.is_some() {
            return Ok(self.groups(text, at)?.and_then(|mut groups| groups.swap_remove(0)));
        }
        let Some(first) = self.pattern.regex.as_ref().and_then(|regex| regex.find_at(text, at)) else {
            return Ok(None);
        };
        let Some((dfa, cache)) = &self.pattern.longest else { return Ok(Some(first)) };
        let input = Input::new(text).span(first.start..text.len()).anchored(Anchored::Yes);
        // It fails only where the pattern has edges of words and the text letters beyond ASCII's.
        let longest = match_end(dfa, &mut cache.borrow_mut(), &input).ok().flatten();
        Ok(Some(first.start..longest.unwrap_or(first.end)))
    }

    /// The first match from `at` on, and its groups.
    pub fn groups(&self, text: &str, at: usize) -> Result<Option<Groups>> {
        if let Some(exact) = &self.pattern.exact {
            // The crate finds the beginning faster, where it knows the pattern.
            let start = match &self.pattern.regex {
                Some(regex) => match regex.find_at(text, at) {
                    Some(found) => Some(found.start),
                    None => return Ok(None),
                },
                None => None,
            };
            return exact.groups(self.context, text, start.unwrap_or(at), start);
        }
        let Some(whole) = self.find(text, at)? else { return Ok(None) };
        let Some(to_end) = &self.pattern.to_end else { return Ok(Some(vec![Some(whole)])) };
        let groups = to_end.captures_at(&text[..whole.end], whole.start);
        // What follows the match may matter to it; then only the match itself is known.
        let unknown =
            || std::iter::once(Some(whole.clone())).chain((1..to_end.regex.captures_len()).map(|_| None));
        Ok(Some(groups.unwrap_or_else(|| unknown().collect())))
    }

    /// All matches from `at` on, one behind the other; an error is the last.
    pub fn matches<'a>(&'a self, text: &'a str, at: usize) -> impl Iterator<Item = Result<Groups>> + 'a {
        let mut next = Some(at);
        std::iter::from_fn(move || {
            let groups = self.groups(text, next.take()?).transpose()?;
            if let Ok(groups) = &groups {
                next = behind(text, groups[0].as_ref().expect("a match has a place"));
            }
            Some(groups)
        })
    }

    /// `regexp_replace` from `at` on, of the `n`th match or of all (0).
    pub fn replace(&self, text: &str, with: &str, at: usize, n: usize) -> Result<String> {
        let mut out = String::with_capacity(text.len());
        let mut from = 0;
        for (number, groups) in (1..).zip(self.matches(text, at)) {
            let groups = groups?;
            if number < n {
                continue;
            }
            let whole = groups[0].clone().expect("a match has a place");
            out.push_str(&text[from..whole.start]);
            append_replacement(&mut out, text, with, &groups)?;
            from = whole.end;
            if number == n {
                break;
            }
        }
        out.push_str(&text[from..]);
        Ok(out)
    }

    /// `regexp_split_to_array`: what stands between the matches. Empty ones at the ends and just
    /// behind another do not count.
    pub fn split<'a>(&self, text: &'a str) -> Result<Vec<&'a str>> {
        let mut pieces = Vec::new();
        let (mut from, mut at, mut last_end) = (0, 0, 0);
        while let Some(found) = self.find(text, at)? {
            if found.start < text.len() && found.end > last_end {
                pieces.push(&text[from..found.start]);
                from = found.end;
            }
            last_end = found.end;
            match behind(text, &found) {
                Some(next) => at = next,
                None => break,
            }
        }
        pieces.push(&text[from..]);
        Ok(pieces)
    }
}

/// Where the search for the next match begins: an empty one is passed by a character.
fn behind(text: &str, found: &Range<usize>) -> Option<usize> {
    if found.is_empty() {
        text[found.end..].chars().next().map(|c| found.end + c.len_utf8())
    } else {
        Some(found.end)
    }
}

/// A replacement with `\1`, `\&` and `\\` filled in; a backslash before anything else is itself.
fn append_replacement(out: &mut String, text: &str, with: &str, groups: &Groups) -> Result<()> {
    let mut characters = with.chars().peekable();
    while let Some(c) = characters.next() {
        interrupt::checkpoint();
        let group = match (c, characters.peek()) {
            ('\\', Some('&')) => Some(0),
            ('\\', Some(digit @ '1'..='9')) => digit.to_digit(10),
            ('\\', Some('\\')) => {
                characters.next();
                None
            }
            _ => None,
        };
        let Some(group) = group else {
            out.push(c);
            continue;
        };
        characters.next();
        if let Some(Some(place)) = groups.get(group as usize) {
            out.push_str(&text[place.clone()]);
            check_length(out.len())?;
        }
    }
    check_length(out.len())
}

#[derive(Clone, Copy, Default)]
pub(super) struct Options {
    /// Letters match in both cases.
    fold: bool,
    /// `^` and `$` match at lines.
    pub anchors: bool,
    /// What matches any character does not match a line's end.
    pub stops: bool,
    /// Blanks and comments do not count.
    pub is_expanded: bool,
    /// All characters stand for themselves.
    literal: bool,
}

impl Options {
    /// Takes `(?i)` and its like from a pattern's beginning.
    fn embedded<'a>(&mut self, pattern: &'a str) -> Result<&'a str> {
        let Some((letters, rest)) = pattern.strip_prefix("(?").and_then(|rest| rest.split_once(')')) else {
            return Ok(pattern);
        };
        if letters.is_empty() || !letters.chars().all(|c| c.is_ascii_alphabetic()) {
            return Ok(pattern);
        }
        for letter in letters.chars() {
            if letter == 'q' || self.set(letter).is_none() {
                return Err(match letter {
                    'b' | 'e' | 'q' => {
                        SqlError::unsupported(format_args!("the option \"{letter}\" in a regular expression"))
                    }
                    _ => invalid("invalid embedded option"),
                });
            }
        }
        Ok(rest)
    }

    fn set(&mut self, flag: char) -> Option<()> {
        match flag {
            'i' => self.fold = true,
            'c' => self.fold = false,
            'n' | 'm' => (self.anchors, self.stops) = (true, true),
            's' => (self.anchors, self.stops) = (false, false),
            'p' => (self.anchors, self.stops) = (false, true),
            'w' => (self.anchors, self.stops) = (true, false),
            'q' => self.literal = true,
            'x' => self.is_expanded = true,
            't' => self.is_expanded = false,
            _ => return None,
        }
        Some(())
    }
}

pub(super) fn invalid(what: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_REGULAR_EXPRESSION, format!("invalid regular expression: {what}"))
}

/// Characters on their way to the regex crate's syntax.
pub(super) struct Translation {
    pub options: Options,
    pub out: String,
}

/// What follows a backslash.
pub(super) enum Escaped {
    /// This character.
    Literal(char),
    /// Something that has been translated.
    Done,
}

impl Translation {
    pub fn literal(&mut self, c: char) {
        if self.options.fold && c.is_alphabetic() {
            self.out.extend(['[', c, letters::lower(c), letters::upper(c), ']']);
        } else {
            self.out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
        }
    }

    /// What follows `[`.
    pub fn class(&mut self, characters: &mut Peekable<Chars<'_>>) -> Result<()> {
        self.out.push('[');
        if characters.next_if_eq(&'^').is_some() {
            self.out.push('^');
            if self.options.stops {
                self.out.push_str("\\n");
            }
        }
        // Letters among the members, as ranges, for the other case; and where a range may begin.
        let mut letters: Vec<(char, char)> = Vec::new();
        let mut first = true;
        let mut begins = None;
        let mut in_range = false;
        while let Some(c) = characters.next() {
            interrupt::checkpoint();
            let member = match c {
                ']' if !first => {
                    if self.options.fold {
                        letters.into_iter().for_each(|(from, to)| self.other_case(from, to));
                    }
                    self.out.push(']');
                    return Ok(());
                }
                '[' if characters.peek() == Some(&':') => {
                    self.named_class(characters);
                    None
                }
                '-' if begins.is_some() && characters.peek() != Some(&']') => {
                    self.out.push('-');
                    in_range = true;
                    continue;
                }
                '\\' => match self.escape(characters, true)? {
                    Escaped::Literal(c) => Some(c),
                    Escaped::Done => None,
                },
                c => Some(c),
            };
            first = false;
            if let Some(c) = member {
                if c.is_alphanumeric() {
                    self.out.push(c);
                } else {
                    self.out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
                }
                letters.push((begins.filter(|_| in_range).unwrap_or(c), c));
            }
            begins = member.filter(|_| !in_range);
            in_range = false;
        }
        Err(invalid("brackets [] not balanced"))
    }

    /// `[:alpha:]` and its like are the same in both.
    fn named_class(&mut self, characters: &mut Peekable<Chars<'_>>) {
        let mut name = String::from("[");
        for c in characters.by_ref() {
            name.push(c);
            if c == ']' {
                break;
            }
        }
        let fold = self.options.fold;
        self.out.push_str(match name.as_str() {
            "[:alpha:]" => "\\p{Alphabetic}",
            "[:alnum:]" => "\\p{Alphabetic}\\p{Nd}",
            "[:upper:]" | "[:lower:]" if fold => "\\p{Alphabetic}",
            "[:upper:]" => "\\p{Uppercase}",
            "[:lower:]" => "\\p{Lowercase}",
            other => other,
        });
    }

    /// The letters between two characters, in the other case.
    fn other_case(&mut self, from: char, to: char) {
        /// No letter above has two cases.
        const LAST: char = '\u{1ffff}';
        for c in from..=to.min(LAST) {
            interrupt::checkpoint();
            let (lower, upper) = (letters::lower(c), letters::upper(c));
            self.out.extend([lower, upper].into_iter().filter(|other| *other != c));
        }
    }

    /// What follows a backslash. Letters mean other things than in the regex crate (`\b` is a
    /// backspace, `\y` the edge of a word).
    pub fn escape(&mut self, characters: &mut Peekable<Chars<'_>>, in_class: bool) -> Result<Escaped> {
        let invalid = || invalid("invalid escape \\ sequence");
        let Some(c) = characters.next() else { return Err(invalid()) };
        let mut hexadecimal = |least: usize, most: usize| {
            let mut digits = String::new();
            while digits.len() < most
                && let Some(digit) = characters.next_if(char::is_ascii_hexdigit)
            {
                digits.push(digit);
            }
            if digits.len() < least {
                return Err(invalid());
            }
            u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32).ok_or_else(invalid)
        };
        let (digit, space, word) = ("0-9", " \\t-\\r", "_\\p{Alphabetic}\\p{Nd}");
        Ok(Escaped::Literal(match c {
            'd' | 's' | 'w' => {
                let members = match c {
                    'd' => digit,
                    's' => space,
                    _ => word,
                };
                self.out.push_str(&if in_class { members.to_owned() } else { format!("[{members}]") });
                return Ok(Escaped::Done);
            }
            'D' | 'S' | 'W' if !in_class => {
                let members = match c {
                    'D' => digit,
                    'S' => space,
                    _ => word,
                };
                self.out.push_str(&format!("[^{members}]"));
                return Ok(Escaped::Done);
            }
            'y' | 'Y' | 'm' | 'M' | 'A' | 'Z' if !in_class => {
                self.out.push_str(match c {
                    'y' => "\\b",
                    'Y' => "\\B",
                    'm' => "\\b{start}",
                    'M' => "\\b{end}",
                    'A' => "\\A",
                    _ => "\\z",
                });
                return Ok(Escaped::Done);
            }
            'a' => '\u{7}',
            'b' => '\u{8}',
            'B' => '\\',
            'e' => '\u{1b}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\u{b}',
            '0' => '\0',
            'c' => match characters.next() {
                Some(control) => char::from((u32::from(control) & 31) as u8),
                None => return Err(invalid()),
            },
            'x' => hexadecimal(1, 255)?,
            'u' => hexadecimal(4, 4)?,
            'U' => hexadecimal(8, 8)?,
            c if c.is_ascii_alphanumeric() => return Err(invalid()),
            c => c,
        }))
    }
}
