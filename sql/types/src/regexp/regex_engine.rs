//! PostgreSQL's regular expressions, implemented on the engines of the `regex` crate.
//!
//! The crate returns the leftmost match that comes first in pattern order, whereas POSIX requires
//! the longest leftmost match. Both start at the same position, so the crate finds the start, and a
//! DFA that reports all matches finds the longest end. The groups are then those of the crate's
//! preferred match with that end. This approximates PostgreSQL's rule that earlier groups take
//! priority.
//!
//! Patterns with non-greedy quantifiers, back references or lookaround use [`BacktrackMatcher`]
//! instead. Letters, case and words follow Unicode, as in the C.UTF-8 locale. Digits are ASCII
//! only.

use std::cell::{OnceCell, RefCell};
use std::iter::Peekable;
use std::ops::Range;
use std::rc::Rc;
use std::str::Chars;

use regex::{Regex, RegexBuilder};
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::{Anchored, Input, MatchKind};

use super::backtrack::BacktrackMatcher;
use super::interruptible::{GaveUp, InterruptibleRegex, match_end};
use super::regex_parser::{RegexNode, RegexParser};
use crate::interrupt::{self, CancelCheck};
use crate::text::check_length;
use crate::{Result, SqlError, SqlState, case_mapping};

/// Maximum size of a compiled pattern, in bytes.
const MAX_COMPILED_BYTES: usize = 1 << 22;

/// Limits on a pattern in the regex crate's syntax. The crate parses a pattern, and expands each
/// Unicode class to about 6 KiB, before it applies its own limit, and cannot be interrupted
/// meanwhile.
const MAX_PATTERN_BYTES: usize = 512 << 10;
const MAX_UNICODE_CLASSES: usize = 2000;

/// Limit on pattern size × groups: the regex crate keeps the offsets of every group in every NFA
/// state.
const MAX_CAPTURE_SLOTS: usize = 1 << 22;

/// Largest worst case, in NFA steps, of a search that is left to the regex crate: about 0.2 s.
const MAX_UNINTERRUPTED_STEPS: usize = 1 << 23;

/// Searches with the regex crate if that is certain to be quick, and interruptibly otherwise.
struct Matcher {
    regex: Regex,
    /// Texts longer than this many bytes are searched with the interruptible matcher.
    max_text: usize,
    interruptible: OnceCell<Option<InterruptibleRegex>>,
}

impl Matcher {
    /// Compiles a pattern in the crate's syntax. `size` is its [`RegexNode::expanded_size`].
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
        let regex =
            RegexBuilder::new(pattern).size_limit(MAX_COMPILED_BYTES).build().map_err(|_| too_complex())?;
        let max_text = MAX_UNINTERRUPTED_STEPS / size.max(1) / (1 + groups / 8);
        Ok(Matcher { regex, max_text, interruptible: OnceCell::new() })
    }

    fn interruptible_for(&self, text_bytes: usize) -> Option<&InterruptibleRegex> {
        interrupt::checkpoint();
        if text_bytes <= self.max_text {
            return None;
        }
        self.interruptible()
    }

    fn interruptible(&self) -> Option<&InterruptibleRegex> {
        self.interruptible.get_or_init(|| InterruptibleRegex::new(self.regex.as_str())).as_ref()
    }

    fn is_match(&self, text: &str) -> bool {
        match self.interruptible_for(text.len()) {
            Some(searcher) => searcher.find(text, 0).is_some(),
            None => self.regex.is_match(text),
        }
    }

    fn find_at(&self, text: &str, at: usize) -> Option<Range<usize>> {
        match self.interruptible_for(text.len() - at) {
            Some(searcher) => searcher.find(text, at),
            None => self.regex.find_at(text, at).map(|found| found.range()),
        }
    }

    fn captures_at(&self, text: &str, at: usize) -> Option<CaptureGroups> {
        match self.interruptible_for(text.len() - at) {
            Some(searcher) => searcher.captures(text, at),
            None => {
                Some(self.regex.captures_at(text, at)?.iter().map(|group| Some(group?.range())).collect())
            }
        }
    }
}

fn too_complex() -> SqlError {
    invalid_regex("regular expression is too complex")
}

/// A compiled pattern, with the matchers that its features require.
pub struct CompiledRegex {
    /// Finds the start of a match. `None` if the pattern has back references or lookaround.
    regex: Option<Matcher>,
    /// Finds the end of the longest match. `None` for literal patterns, and if the backtracking
    /// matcher is used.
    longest: Option<(DFA, RefCell<Cache>)>,
    /// The pattern anchored at the end of the text. It extracts the groups of a match whose end is
    /// known.
    end_anchored: Option<Matcher>,
    /// Like `end_anchored`, but anchored one character before the end of the text, so that
    /// assertions see the character after the match. `None` if no assertion needs it.
    before_last_char: Option<Matcher>,
    /// Finds matches and groups for patterns on which the crate's semantics differ from
    /// PostgreSQL's.
    backtracker: Option<BacktrackMatcher>,
}

/// Byte ranges of the groups of a match. Index 0 is the whole match.
pub type CaptureGroups = Vec<Option<Range<usize>>>;

thread_local! {
    /// The pattern last compiled on this thread. An expression usually applies the same pattern to
    /// every row.
    static LAST: RefCell<Option<(String, String, Rc<CompiledRegex>)>> = const { RefCell::new(None) };
}

/// A compiled pattern and the context through which a search can be canceled.
pub struct RegexSearch<'c> {
    pattern: Rc<CompiledRegex>,
    context: &'c dyn CancelCheck,
}

/// Prepares a search for the pattern `text` with `flags`. The flag `g` is ignored.
pub fn prepare_search<'c>(context: &'c dyn CancelCheck, text: &str, flags: &str) -> Result<RegexSearch<'c>> {
    Ok(RegexSearch { pattern: compile_cached(text, flags)?, context })
}

/// Compiles a pattern, or returns it from the per-thread cache.
pub fn compile_cached(text: &str, flags: &str) -> Result<Rc<CompiledRegex>> {
    LAST.with_borrow_mut(|last| {
        if let Some((pattern, with, compiled)) = last
            && pattern == text
            && with == flags
        {
            return Ok(compiled.clone());
        }
        let compiled = Rc::new(CompiledRegex::compile(text, flags)?);
        *last = Some((text.to_owned(), flags.to_owned(), compiled.clone()));
        Ok(compiled)
    })
}

/// Returns a fixed prefix of all strings that match an anchored pattern, from which the planner can
/// derive an index range. The analysis is conservative.
pub fn regex_prefix(pattern: &str) -> String {
    let Some(rest) = pattern.strip_prefix('^') else { return String::new() };
    // Strip the wrapper that the translation of `SIMILAR TO` adds.
    let rest = rest.strip_prefix("(?:").and_then(|rest| rest.strip_suffix(")$")).unwrap_or(rest);
    let mut prefix = String::new();
    if rest.contains(['|', '(', ')']) {
        return prefix;
    }
    let mut characters = rest.chars();
    while let Some(c) = characters.next() {
        interrupt::checkpoint();
        match c {
            // The quantifier makes the preceding character optional.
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

impl CompiledRegex {
    fn compile(pattern: &str, flags: &str) -> Result<CompiledRegex> {
        let mut options = RegexOptions::default();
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
            let mut translation = Translator { options, out: String::new() };
            pattern.chars().for_each(|c| translation.literal(c));
            return Ok(CompiledRegex {
                regex: Some(Matcher::new(&translation.out, pattern.len(), 0)?),
                longest: None,
                end_anchored: None,
                before_last_char: None,
                backtracker: None,
            });
        }
        let pattern = options.parse_embedded(pattern)?;
        let mut reader = RegexParser::new(pattern, options);
        let tree = reader.parse()?;
        let is_unsupported =
            tree.any(&|node| matches!(node, RegexNode::BackReference(_) | RegexNode::Lookaround { .. }));
        let is_lazy = tree.any(&|node| matches!(node, RegexNode::Repeat { greedy: Some(false), .. }));
        let mut out = String::new();
        tree.write(&mut out);
        let build = |text: &str| Matcher::new(text, tree.expanded_size(), reader.groups);
        let regex = if is_unsupported { None } else { Some(build(&out)?) };
        if is_unsupported || is_lazy {
            let backtracker = BacktrackMatcher::new(&tree, reader.groups).ok_or_else(too_complex)?;
            return Ok(CompiledRegex {
                regex,
                longest: None,
                end_anchored: None,
                before_last_char: None,
                backtracker: Some(backtracker),
            });
        }
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .skip_cache_capacity_check(true)
            .unicode_word_boundary(true);
        let dfa = DFA::builder().configure(config).build(&out).map_err(|_| too_complex())?;
        let cache = RefCell::new(dfa.create_cache());
        let end_anchored = if reader.groups > 0 { Some(build(&format!("(?:{out})\\z"))?) } else { None };
        let before_last_char = if reader.groups > 0 && tree.any(&RegexNode::tests_next_char) {
            Some(build(&format!("(?:{out})(?s:.)\\z"))?)
        } else {
            None
        };
        Ok(CompiledRegex {
            regex,
            longest: Some((dfa, cache)),
            end_anchored,
            before_last_char,
            backtracker: None,
        })
    }
}

impl RegexSearch<'_> {
    /// Returns whether the pattern matches anywhere in `text`.
    pub fn is_match(&self, text: &str) -> Result<bool> {
        match (&self.pattern.regex, &self.pattern.backtracker) {
            (Some(regex), _) => Ok(regex.is_match(text)),
            (None, Some(backtracker)) => Ok(backtracker.captures(self.context, text, 0, None)?.is_some()),
            (None, None) => Ok(false),
        }
    }

    /// Returns the first match at or after byte offset `at`.
    fn find(&self, text: &str, at: usize) -> Result<Option<Range<usize>>> {
        if self.pattern.backtracker.is_some() {
            return Ok(self.captures(text, at)?.and_then(|mut groups| groups.swap_remove(0)));
        }
        let Some(regex) = &self.pattern.regex else { return Ok(None) };
        let Some(first) = regex.find_at(text, at) else { return Ok(None) };
        let Some((dfa, cache)) = &self.pattern.longest else { return Ok(Some(first)) };
        let input = Input::new(text).span(first.start..text.len()).anchored(Anchored::Yes);
        // The DFA gives up only if the pattern has word boundaries and the text has non-ASCII
        // characters.
        let longest = match_end(dfa, &mut cache.borrow_mut(), &input)
            .unwrap_or_else(|GaveUp| regex.interruptible()?.longest_end(text, first.start));
        Ok(Some(first.start..longest.unwrap_or(first.end)))
    }

    /// Returns the groups of the first match at or after byte offset `at`.
    pub fn captures(&self, text: &str, at: usize) -> Result<Option<CaptureGroups>> {
        if let Some(backtracker) = &self.pattern.backtracker {
            // If the crate supports the pattern, it finds the start of the match faster.
            let start = match &self.pattern.regex {
                Some(regex) => match regex.find_at(text, at) {
                    Some(found) => Some(found.start),
                    None => return Ok(None),
                },
                None => None,
            };
            return backtracker.captures(self.context, text, start.unwrap_or(at), start);
        }
        let Some(whole) = self.find(text, at)? else { return Ok(None) };
        let Some(end_anchored) = &self.pattern.end_anchored else { return Ok(Some(vec![Some(whole)])) };
        let (matcher, end) = match (&self.pattern.before_last_char, text[whole.end..].chars().next()) {
            (Some(matcher), Some(next)) => (matcher, whole.end + next.len_utf8()),
            _ => (end_anchored, whole.end),
        };
        Ok(matcher.captures_at(&text[..end], whole.start).map(|mut groups| {
            groups[0] = Some(whole);
            groups
        }))
    }

    /// Returns the non-overlapping matches from `at` on. The iteration ends after an error.
    pub fn matches<'a>(
        &'a self,
        text: &'a str,
        at: usize,
    ) -> impl Iterator<Item = Result<CaptureGroups>> + 'a {
        let mut next = Some(at);
        std::iter::from_fn(move || {
            let groups = self.captures(text, next.take()?).transpose()?;
            if let Ok(groups) = &groups {
                next = next_search_start(text, groups[0].as_ref().expect("group 0 is always set"));
            }
            Some(groups)
        })
    }

    /// Replaces the `n`th match at or after `at`, or all matches if `n` is 0.
    pub fn replace(&self, text: &str, with: &str, at: usize, n: usize) -> Result<String> {
        let mut out = String::with_capacity(text.len());
        let mut from = 0;
        for (number, groups) in (1..).zip(self.matches(text, at)) {
            let groups = groups?;
            if number < n {
                continue;
            }
            let whole = groups[0].clone().expect("group 0 is always set");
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

    /// Splits `text` at the matches. Empty matches at the start, at the end or directly after
    /// another match are ignored.
    pub fn split<'a>(&self, text: &'a str) -> Result<Vec<&'a str>> {
        let mut pieces = Vec::new();
        let (mut from, mut at, mut last_end) = (0, 0, 0);
        while let Some(found) = self.find(text, at)? {
            if found.start < text.len() && found.end > last_end {
                pieces.push(&text[from..found.start]);
                from = found.end;
            }
            last_end = found.end;
            match next_search_start(text, &found) {
                Some(next) => at = next,
                None => break,
            }
        }
        pieces.push(&text[from..]);
        Ok(pieces)
    }
}

/// Returns the offset at which to search for the next match. After an empty match, it advances by
/// one character.
fn next_search_start(text: &str, found: &Range<usize>) -> Option<usize> {
    if found.is_empty() {
        text[found.end..].chars().next().map(|c| found.end + c.len_utf8())
    } else {
        Some(found.end)
    }
}

/// Appends the replacement, expanding `\1` to `\9`, `\&` and `\\`. Any other backslash is literal.
fn append_replacement(out: &mut String, text: &str, with: &str, groups: &CaptureGroups) -> Result<()> {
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
        if let Some(Some(span)) = groups.get(group as usize) {
            out.push_str(&text[span.clone()]);
            check_length(out.len())?;
        }
    }
    check_length(out.len())
}

#[derive(Clone, Copy, Default)]
pub(super) struct RegexOptions {
    ignore_case: bool,
    /// `^` and `$` also match at line breaks.
    pub multiline: bool,
    /// `.` and negated classes do not match a newline.
    pub excludes_newline: bool,
    /// Expanded syntax: white space and comments in the pattern are ignored.
    pub is_expanded: bool,
    /// The whole pattern is a literal string.
    literal: bool,
}

impl RegexOptions {
    /// Applies embedded options such as `(?i)` at the start of `pattern`, and returns the rest.
    fn parse_embedded<'a>(&mut self, pattern: &'a str) -> Result<&'a str> {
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
                    _ => invalid_regex("invalid embedded option"),
                });
            }
        }
        Ok(rest)
    }

    fn set(&mut self, flag: char) -> Option<()> {
        match flag {
            'i' => self.ignore_case = true,
            'c' => self.ignore_case = false,
            'n' | 'm' => (self.multiline, self.excludes_newline) = (true, true),
            's' => (self.multiline, self.excludes_newline) = (false, false),
            'p' => (self.multiline, self.excludes_newline) = (false, true),
            'w' => (self.multiline, self.excludes_newline) = (true, false),
            'q' => self.literal = true,
            'x' => self.is_expanded = true,
            't' => self.is_expanded = false,
            _ => return None,
        }
        Some(())
    }
}

pub(super) fn invalid_regex(what: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_REGULAR_EXPRESSION, format!("invalid regular expression: {what}"))
}

/// Translates literals, escapes and bracket expressions to the `regex` crate's syntax.
pub(super) struct Translator {
    pub options: RegexOptions,
    pub out: String,
}

/// The result of translating an escape.
pub(super) enum Escaped {
    /// The escape stands for this character, which the caller must emit.
    Literal(char),
    /// The escape was a class or an assertion, and has been appended to the output.
    Translated,
}

impl Translator {
    pub fn literal(&mut self, c: char) {
        if self.options.ignore_case && c.is_alphabetic() {
            self.out.extend(['[', c, case_mapping::lower(c), case_mapping::upper(c), ']']);
        } else {
            self.out.push_str(&regex::escape(c.encode_utf8(&mut [0; 4])));
        }
    }

    /// Translates a bracket expression, after its `[`.
    pub fn class(&mut self, characters: &mut Peekable<Chars<'_>>) -> Result<()> {
        self.out.push('[');
        if characters.next_if_eq(&'^').is_some() {
            self.out.push('^');
            if self.options.excludes_newline {
                self.out.push_str("\\n");
            }
        }
        // `letters` collects the members as ranges, to add their other case later. `range_start` is
        // the last member, if a range may start there.
        let mut letters: Vec<(char, char)> = Vec::new();
        let mut first = true;
        let mut range_start = None;
        let mut in_range = false;
        while let Some(c) = characters.next() {
            interrupt::checkpoint();
            let member = match c {
                ']' if !first => {
                    if self.options.ignore_case {
                        letters.into_iter().for_each(|(from, to)| self.add_other_case(from, to));
                    }
                    self.out.push(']');
                    return Ok(());
                }
                '[' if characters.peek() == Some(&':') => {
                    self.named_class(characters);
                    None
                }
                '-' if range_start.is_some() && characters.peek() != Some(&']') => {
                    self.out.push('-');
                    in_range = true;
                    continue;
                }
                '\\' => match self.escape(characters, true)? {
                    Escaped::Literal(c) => Some(c),
                    Escaped::Translated => None,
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
                letters.push((range_start.filter(|_| in_range).unwrap_or(c), c));
            }
            range_start = member.filter(|_| !in_range);
            in_range = false;
        }
        Err(invalid_regex("brackets [] not balanced"))
    }

    /// Translates a named class such as `[:alpha:]`. Letter classes become Unicode properties.
    fn named_class(&mut self, characters: &mut Peekable<Chars<'_>>) {
        let mut name = String::from("[");
        for c in characters.by_ref() {
            name.push(c);
            if c == ']' {
                break;
            }
        }
        let fold = self.options.ignore_case;
        self.out.push_str(match name.as_str() {
            "[:alpha:]" => "\\p{Alphabetic}",
            "[:alnum:]" => "\\p{Alphabetic}\\p{Nd}",
            "[:upper:]" | "[:lower:]" if fold => "\\p{Alphabetic}",
            "[:upper:]" => "\\p{Uppercase}",
            "[:lower:]" => "\\p{Lowercase}",
            other => other,
        });
    }

    /// Appends the other case of every letter from `from` to `to`.
    fn add_other_case(&mut self, from: char, to: char) {
        /// No code point above this one has a case mapping.
        const LAST: char = '\u{1ffff}';
        for c in from..=to.min(LAST) {
            interrupt::checkpoint();
            let (lower, upper) = (case_mapping::lower(c), case_mapping::upper(c));
            self.out.extend([lower, upper].into_iter().filter(|other| *other != c));
        }
    }

    /// Translates an escape, after its backslash. Some letters differ from the `regex` crate: `\b`
    /// is a backspace, and `\y` a word boundary.
    pub fn escape(&mut self, characters: &mut Peekable<Chars<'_>>, in_class: bool) -> Result<Escaped> {
        let invalid = || invalid_regex("invalid escape \\ sequence");
        let Some(c) = characters.next() else { return Err(invalid()) };
        let mut hexadecimal = |min: usize, max: usize| {
            let mut digits = String::new();
            while digits.len() < max
                && let Some(digit) = characters.next_if(char::is_ascii_hexdigit)
            {
                digits.push(digit);
            }
            if digits.len() < min {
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
                return Ok(Escaped::Translated);
            }
            'D' | 'S' | 'W' if !in_class => {
                let members = match c {
                    'D' => digit,
                    'S' => space,
                    _ => word,
                };
                self.out.push_str(&format!("[^{members}]"));
                return Ok(Escaped::Translated);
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
                return Ok(Escaped::Translated);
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
