//! Parses PostgreSQL's regular expression syntax (manual, "Regular Expression Details") into a
//! tree. The tree is either printed in the `regex` crate's syntax or compiled for the backtracking
//! matcher.

use std::iter::Peekable;
use std::str::Chars;

use super::regex_engine::{Escaped, RegexOptions, Translator, invalid_regex};
use crate::Result;

/// A node in the syntax tree of a regular expression.
#[derive(Clone, Debug)]
pub(super) enum RegexNode {
    /// Matches one character. Holds a literal or a class in the `regex` crate's syntax.
    CharSet(String),
    /// A zero-width assertion such as `^` or `\b`, in the `regex` crate's syntax.
    Assertion(String),
    /// Concatenation.
    Sequence(Vec<RegexNode>),
    Alternation(Vec<RegexNode>),
    /// A group with its 1-based number, or `None` if it is non-capturing.
    Group(Option<usize>, Box<RegexNode>),
    /// A quantified atom.
    Repeat {
        node: Box<RegexNode>,
        min: u32,
        /// `None` means unbounded.
        max: Option<u32>,
        /// Whether the quantifier is greedy. `None` means no preference.
        greedy: Option<bool>,
    },
    /// A back reference to the group with this number.
    BackReference(usize),
    /// A lookahead or lookbehind constraint.
    Lookaround {
        node: Box<RegexNode>,
        is_behind: bool,
        is_negative: bool,
    },
}

/// Maximum bound in a `{m,n}` quantifier.
const MAX_REPEAT_COUNT: u32 = 255;

/// Maximum nesting depth of parentheses. All code that handles a [`RegexNode`] recurses, including
/// its destructor.
const MAX_DEPTH: usize = 250;

impl RegexNode {
    /// Returns whether `test` holds for this node or any descendant.
    pub fn any(&self, test: &dyn Fn(&RegexNode) -> bool) -> bool {
        test(self)
            || match self {
                RegexNode::Sequence(parts) | RegexNode::Alternation(parts) => {
                    parts.iter().any(|part| part.any(test))
                }
                RegexNode::Group(_, node)
                | RegexNode::Repeat { node, .. }
                | RegexNode::Lookaround { node, .. } => node.any(test),
                RegexNode::CharSet(_) | RegexNode::Assertion(_) | RegexNode::BackReference(_) => false,
            }
    }

    /// Returns whether this node is an assertion that depends on the character after its position.
    pub fn tests_next_char(&self) -> bool {
        matches!(self, RegexNode::Assertion(text) if !matches!(text.as_str(), "\\A" | "(?m:^)"))
    }

    /// Returns the number of nodes with counted repetitions written out. A search takes about that
    /// many steps per byte in the worst case.
    pub fn expanded_size(&self) -> usize {
        let inner = match self {
            RegexNode::Sequence(parts) | RegexNode::Alternation(parts) => {
                parts.iter().map(RegexNode::expanded_size).fold(0, usize::saturating_add)
            }
            RegexNode::Group(_, node) | RegexNode::Lookaround { node, .. } => node.expanded_size(),
            RegexNode::Repeat { node, min, max, .. } => {
                node.expanded_size().saturating_mul(max.unwrap_or(min + 1) as usize)
            }
            RegexNode::CharSet(_) | RegexNode::Assertion(_) | RegexNode::BackReference(_) => 0,
        };
        inner.saturating_add(1)
    }

    /// Returns whether the node prefers the longest or the shortest match, or `None` if it has no
    /// preference.
    pub fn is_greedy(&self) -> Option<bool> {
        match self {
            RegexNode::Sequence(parts) => parts.iter().find_map(RegexNode::is_greedy),
            RegexNode::Alternation(_) => Some(true),
            RegexNode::Group(_, node) => node.is_greedy(),
            RegexNode::Repeat { greedy, .. } => *greedy,
            RegexNode::CharSet(_)
            | RegexNode::Assertion(_)
            | RegexNode::BackReference(_)
            | RegexNode::Lookaround { .. } => None,
        }
    }

    /// Appends the node in the `regex` crate's syntax. [`RegexNode::BackReference`] and
    /// [`RegexNode::Lookaround`] have no equivalent there and produce no output.
    pub fn write(&self, out: &mut String) {
        match self {
            RegexNode::CharSet(text) | RegexNode::Assertion(text) => out.push_str(text),
            RegexNode::Sequence(parts) => parts.iter().for_each(|part| part.write(out)),
            RegexNode::Alternation(parts) => {
                out.push_str("(?:");
                for (i, part) in parts.iter().enumerate() {
                    out.push_str(if i > 0 { "|" } else { "" });
                    part.write(out);
                }
                out.push(')');
            }
            RegexNode::Group(number, node) => {
                out.push_str(if number.is_some() { "(" } else { "(?:" });
                node.write(out);
                out.push(')');
            }
            RegexNode::Repeat { node, min, max, greedy } => {
                out.push_str("(?:");
                node.write(out);
                out.push(')');
                match (min, max) {
                    (0, None) => out.push('*'),
                    (1, None) => out.push('+'),
                    (0, Some(1)) => out.push('?'),
                    (min, None) => out.push_str(&format!("{{{min},}}")),
                    (min, Some(max)) => out.push_str(&format!("{{{min},{max}}}")),
                }
                out.push_str(if *greedy == Some(false) { "?" } else { "" });
            }
            RegexNode::BackReference(_) | RegexNode::Lookaround { .. } => {}
        }
    }
}

/// Recursive-descent parser for one pattern.
pub(super) struct RegexParser<'a> {
    options: RegexOptions,
    rest: Peekable<Chars<'a>>,
    /// Number of capturing groups opened so far.
    pub groups: usize,
    /// The groups that have been closed, and so may be the target of a back reference.
    closed: Vec<usize>,
    /// Nesting depth of lookaround constraints. Groups inside them do not capture.
    lookaround_depth: usize,
    /// Number of open parentheses.
    depth: usize,
}

impl<'a> RegexParser<'a> {
    pub fn new(pattern: &'a str, options: RegexOptions) -> RegexParser<'a> {
        RegexParser {
            options,
            rest: pattern.chars().peekable(),
            groups: 0,
            closed: Vec::new(),
            lookaround_depth: 0,
            depth: 0,
        }
    }

    /// Parses the whole pattern.
    pub fn parse(&mut self) -> Result<RegexNode> {
        let node = self.alternation()?;
        if self.rest.peek().is_some() { Err(invalid_regex("parentheses () not balanced")) } else { Ok(node) }
    }

    /// Skips white space and comments, if the expanded syntax is in effect.
    fn skip_ignored(&mut self) {
        while self.options.is_expanded {
            if self.rest.next_if(|c| c.is_whitespace()).is_some() {
                continue;
            }
            if self.rest.next_if_eq(&'#').is_none() {
                break;
            }
            while self.rest.next_if(|c| *c != '\n').is_some() {}
        }
    }

    fn alternation(&mut self) -> Result<RegexNode> {
        let mut parts = vec![self.sequence()?];
        while self.rest.next_if_eq(&'|').is_some() {
            parts.push(self.sequence()?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { RegexNode::Alternation(parts) })
    }

    fn sequence(&mut self) -> Result<RegexNode> {
        let mut parts = Vec::new();
        loop {
            self.skip_ignored();
            match self.rest.peek() {
                None | Some('|' | ')') => break,
                _ => {}
            }
            if let Some(atom) = self.atom()? {
                let node = self.quantifier(atom)?;
                parts.push(node);
            }
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { RegexNode::Sequence(parts) })
    }

    /// Parses one atom. Returns `None` for a `(?#...)` comment.
    fn atom(&mut self) -> Result<Option<RegexNode>> {
        let Some(c) = self.rest.next() else { return Err(invalid_regex("invalid escape \\ sequence")) };
        let mut translator = Translator { options: self.options, out: String::new() };
        Ok(Some(match c {
            '(' if self.depth == MAX_DEPTH => {
                let detail = format!("Parentheses can be nested at most {MAX_DEPTH} levels deep.");
                return Err(invalid_regex("regular expression is too complex").detail(detail));
            }
            '(' => {
                self.depth += 1;
                let group = self.group();
                self.depth -= 1;
                return group;
            }
            '*' | '+' | '?' => return Err(invalid_regex("quantifier operand invalid")),
            '{' if self.rest.peek().is_some_and(char::is_ascii_digit) => {
                return Err(invalid_regex("quantifier operand invalid"));
            }
            '[' => {
                translator.class(&mut self.rest)?;
                match translator.out.as_str() {
                    "[[:<:]]" => RegexNode::Assertion("\\b{start}".into()),
                    "[[:>:]]" => RegexNode::Assertion("\\b{end}".into()),
                    _ => RegexNode::CharSet(translator.out),
                }
            }
            '.' => RegexNode::CharSet(if self.options.excludes_newline { "[^\\n]" } else { "(?s:.)" }.into()),
            '^' => RegexNode::Assertion(if self.options.multiline { "(?m:^)" } else { "\\A" }.into()),
            '$' => RegexNode::Assertion(if self.options.multiline { "(?m:$)" } else { "\\z" }.into()),
            '\\' => match self.rest.peek().copied() {
                Some(digit @ '1'..='9') => return self.back_reference(digit).map(Some),
                Some('y' | 'Y' | 'm' | 'M' | 'A' | 'Z') => {
                    translator.escape(&mut self.rest, false)?;
                    RegexNode::Assertion(translator.out)
                }
                _ => {
                    if let Escaped::Literal(c) = translator.escape(&mut self.rest, false)? {
                        translator.literal(c);
                    }
                    RegexNode::CharSet(translator.out)
                }
            },
            c => {
                translator.literal(c);
                RegexNode::CharSet(translator.out)
            }
        }))
    }

    fn group(&mut self) -> Result<Option<RegexNode>> {
        let unclosed = || invalid_regex("parentheses () not balanced");
        if self.rest.next_if_eq(&'?').is_none() {
            let number = (self.lookaround_depth == 0).then(|| {
                self.groups += 1;
                self.groups
            });
            let node = Box::new(self.alternation()?);
            self.rest.next_if_eq(&')').ok_or_else(unclosed)?;
            self.closed.extend(number);
            return Ok(Some(RegexNode::Group(number, node)));
        }
        let look = match self.rest.next() {
            Some(':') => None,
            Some('#') => {
                while self.rest.next_if(|c| *c != ')').is_some() {}
                self.rest.next();
                return Ok(None);
            }
            Some(sign @ ('=' | '!')) => Some((false, sign == '!')),
            Some('<') => match self.rest.next() {
                Some(sign @ ('=' | '!')) => Some((true, sign == '!')),
                _ => return Err(invalid_regex("quantifier operand invalid")),
            },
            _ => return Err(invalid_regex("quantifier operand invalid")),
        };
        self.lookaround_depth += usize::from(look.is_some());
        let node = Box::new(self.alternation()?);
        self.lookaround_depth -= usize::from(look.is_some());
        self.rest.next_if_eq(&')').ok_or_else(unclosed)?;
        Ok(Some(match look {
            None => RegexNode::Group(None, node),
            Some((is_behind, is_negative)) => RegexNode::Lookaround { node, is_behind, is_negative },
        }))
    }

    /// Parses a back reference. Further digits belong to it as long as a group with that number
    /// exists.
    fn back_reference(&mut self, first: char) -> Result<RegexNode> {
        self.rest.next();
        let mut number = first.to_digit(10).expect("a digit") as usize;
        while let Some(digit) = self.rest.peek().and_then(|c| c.to_digit(10)) {
            if number * 10 + digit as usize > self.groups {
                break;
            }
            number = number * 10 + digit as usize;
            self.rest.next();
        }
        if self.lookaround_depth > 0 || !self.closed.contains(&number) {
            return Err(invalid_regex("invalid backreference number"));
        }
        Ok(RegexNode::BackReference(number))
    }

    fn number(&mut self) -> Result<Option<u32>> {
        let mut number = None;
        while let Some(digit) = self.rest.next_if(char::is_ascii_digit).and_then(|c| c.to_digit(10)) {
            number = Some(number.unwrap_or(0u32).saturating_mul(10).saturating_add(digit));
        }
        if number > Some(MAX_REPEAT_COUNT) {
            Err(invalid_regex("invalid repetition count(s)"))
        } else {
            Ok(number)
        }
    }

    /// Parses the quantifier after `atom`, if there is one.
    fn quantifier(&mut self, atom: RegexNode) -> Result<RegexNode> {
        self.skip_ignored();
        let mut is_fixed = false;
        let (min, max) = match self.rest.peek() {
            Some('*') => (0, None),
            Some('+') => (1, None),
            Some('?') => (0, Some(1)),
            Some('{') => {
                let mut ahead = self.rest.clone();
                ahead.next();
                if !ahead.peek().is_some_and(char::is_ascii_digit) {
                    return Ok(atom);
                }
                self.rest.next();
                let min = self.number()?.unwrap_or(0);
                let max = if self.rest.next_if_eq(&',').is_some() {
                    self.number()?
                } else {
                    is_fixed = true;
                    Some(min)
                };
                if self.rest.peek() != Some(&'}') || max.is_some_and(|max| max < min) {
                    return Err(invalid_regex("invalid repetition count(s)"));
                }
                (min, max)
            }
            _ => return Ok(atom),
        };
        self.rest.next();
        let is_lazy = self.rest.next_if_eq(&'?').is_some();
        if matches!(self.rest.peek(), Some('*' | '+' | '?'))
            || matches!(atom, RegexNode::Lookaround { .. } | RegexNode::Assertion(_))
        {
            return Err(invalid_regex("quantifier operand invalid"));
        }
        // A fixed count has its atom's greediness.
        let greedy = if is_fixed { atom.is_greedy() } else { Some(!is_lazy) };
        Ok(RegexNode::Repeat { node: Box::new(atom), min, max, greedy })
    }
}
