//! Regular expressions as trees: PostgreSQL's syntax (its documentation, 9.7.3), read once for all who match.

use std::iter::Peekable;
use std::str::Chars;

use super::posix::{Escaped, Options, Translation, invalid};
use crate::Result;

/// A part of a regular expression.
#[derive(Clone, Debug)]
pub(super) enum Node {
    /// One character, as a class in the syntax of the regex crate.
    Set(String),
    /// A place that has a property, likewise: `^`, `\b`.
    Place(String),
    /// One after the other.
    Sequence(Vec<Node>),
    /// One of several.
    Choice(Vec<Node>),
    /// A group with its number from 1; `None`: it has none.
    Group(Option<usize>, Box<Node>),
    /// A part several times.
    Repeat {
        node: Box<Node>,
        least: u32,
        /// `None`: any number.
        most: Option<u32>,
        /// Whether it would rather match more; `None`: it does not care.
        greed: Option<bool>,
    },
    /// What a group has matched, again.
    Again(usize),
    /// What follows, or stands before, is such, or is not.
    Look { node: Box<Node>, is_behind: bool, is_negative: bool },
}

/// Most repetitions that a pattern may ask for.
const MOST_REPETITIONS: u32 = 255;

/// Deepest nesting of parentheses. Everything that handles a [`Node`] recurses, including its drop.
const MAX_DEPTH: usize = 250;

impl Node {
    /// Whether some part is such.
    pub fn any(&self, test: &dyn Fn(&Node) -> bool) -> bool {
        test(self)
            || match self {
                Node::Sequence(parts) | Node::Choice(parts) => parts.iter().any(|part| part.any(test)),
                Node::Group(_, node) | Node::Repeat { node, .. } | Node::Look { node, .. } => node.any(test),
                Node::Set(_) | Node::Place(_) | Node::Again(_) => false,
            }
    }

    /// Returns the number of nodes with counted repetitions written out. A search takes about that many
    /// steps per byte in the worst case.
    pub fn expanded_size(&self) -> usize {
        let inner = match self {
            Node::Sequence(parts) | Node::Choice(parts) => {
                parts.iter().map(Node::expanded_size).fold(0, usize::saturating_add)
            }
            Node::Group(_, node) | Node::Look { node, .. } => node.expanded_size(),
            Node::Repeat { node, least, most, .. } => {
                node.expanded_size().saturating_mul(most.unwrap_or(least + 1) as usize)
            }
            Node::Set(_) | Node::Place(_) | Node::Again(_) => 0,
        };
        inner.saturating_add(1)
    }

    /// Whether it would rather match more, or less; `None`: it does not care.
    pub fn is_greedy(&self) -> Option<bool> {
        match self {
            Node::Sequence(parts) => parts.iter().find_map(Node::is_greedy),
            Node::Choice(_) => Some(true),
            Node::Group(_, node) => node.is_greedy(),
            Node::Repeat { greed, .. } => *greed,
            Node::Set(_) | Node::Place(_) | Node::Again(_) | Node::Look { .. } => None,
        }
    }

    /// Appends it in the syntax of the regex crate. Neither [`Node::Again`] nor [`Node::Look`] have one there.
    pub fn write(&self, out: &mut String) {
        match self {
            Node::Set(text) | Node::Place(text) => out.push_str(text),
            Node::Sequence(parts) => parts.iter().for_each(|part| part.write(out)),
            Node::Choice(parts) => {
                out.push_str("(?:");
                for (i, part) in parts.iter().enumerate() {
                    out.push_str(if i > 0 { "|" } else { "" });
                    part.write(out);
                }
                out.push(')');
            }
            Node::Group(number, node) => {
                out.push_str(if number.is_some() { "(" } else { "(?:" });
                node.write(out);
                out.push(')');
            }
            Node::Repeat { node, least, most, greed } => {
                out.push_str("(?:");
                node.write(out);
                out.push(')');
                match (least, most) {
                    (0, None) => out.push('*'),
                    (1, None) => out.push('+'),
                    (0, Some(1)) => out.push('?'),
                    (least, None) => out.push_str(&format!("{{{least},}}")),
                    (least, Some(most)) => out.push_str(&format!("{{{least},{most}}}")),
                }
                out.push_str(if *greed == Some(false) { "?" } else { "" });
            }
            Node::Again(_) | Node::Look { .. } => {}
        }
    }
}

/// Reads patterns.
pub(super) struct Reader<'a> {
    options: Options,
    rest: Peekable<Chars<'a>>,
    /// Groups that have begun.
    pub groups: usize,
    /// Those that are through, which may be referred to.
    closed: Vec<usize>,
    /// How deep in look-around: groups have no numbers there.
    looks: usize,
    /// Number of open parentheses.
    depth: usize,
}

impl<'a> Reader<'a> {
    pub fn new(pattern: &'a str, options: Options) -> Reader<'a> {
        Reader {
            options,
            rest: pattern.chars().peekable(),
            groups: 0,
            closed: Vec::new(),
            looks: 0,
            depth: 0,
        }
    }

    /// Reads all of a pattern.
    pub fn read(&mut self) -> Result<Node> {
        let node = self.choice()?;
        if self.rest.peek().is_some() { Err(invalid("parentheses () not balanced")) } else { Ok(node) }
    }

    /// Passes blanks and comments where they do not count.
    fn skip(&mut self) {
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

    fn choice(&mut self) -> Result<Node> {
        let mut parts = vec![self.sequence()?];
        while self.rest.next_if_eq(&'|').is_some() {
            parts.push(self.sequence()?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Node::Choice(parts) })
    }

    fn sequence(&mut self) -> Result<Node> {
        let mut parts = Vec::new();
        loop {
            self.skip();
            match self.rest.peek() {
                None | Some('|' | ')') => break,
                _ => {}
            }
            if let Some(atom) = self.atom()? {
                let node = self.repeated(atom)?;
                parts.push(node);
            }
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Node::Sequence(parts) })
    }

    /// One atom; `None`: a comment.
    fn atom(&mut self) -> Result<Option<Node>> {
        let Some(c) = self.rest.next() else { return Err(invalid("invalid escape \\ sequence")) };
        let mut translation = Translation { options: self.options, out: String::new() };
        Ok(Some(match c {
            '(' if self.depth == MAX_DEPTH => {
                let detail = format!("Parentheses can be nested at most {MAX_DEPTH} levels deep.");
                return Err(invalid("regular expression is too complex").detail(detail));
            }
            '(' => {
                self.depth += 1;
                let group = self.group();
                self.depth -= 1;
                return group;
            }
            '*' | '+' | '?' => return Err(invalid("quantifier operand invalid")),
            '{' if self.rest.peek().is_some_and(char::is_ascii_digit) => {
                return Err(invalid("quantifier operand invalid"));
            }
            '[' => {
                translation.class(&mut self.rest)?;
                match translation.out.as_str() {
                    "[[:<:]]" => Node::Place("\\b{start}".into()),
                    "[[:>:]]" => Node::Place("\\b{end}".into()),
                    _ => Node::Set(translation.out),
                }
            }
            '.' => Node::Set(if self.options.stops { "[^\\n]" } else { "(?s:.)" }.into()),
            '^' => Node::Place(if self.options.anchors { "(?m:^)" } else { "\\A" }.into()),
            '$' => Node::Place(if self.options.anchors { "(?m:$)" } else { "\\z" }.into()),
            '\\' => match self.rest.peek().copied() {
                Some(digit @ '1'..='9') => return self.again(digit).map(Some),
                Some('y' | 'Y' | 'm' | 'M' | 'A' | 'Z') => {
                    translation.escape(&mut self.rest, false)?;
                    Node::Place(translation.out)
                }
                _ => {
                    if let Escaped::Literal(c) = translation.escape(&mut self.rest, false)? {
                        translation.literal(c);
                    }
                    Node::Set(translation.out)
                }
            },
            c => {
                translation.literal(c);
                Node::Set(translation.out)
            }
        }))
    }

    fn group(&mut self) -> Result<Option<Node>> {
        let unclosed = || invalid("parentheses () not balanced");
        if self.rest.next_if_eq(&'?').is_none() {
            let number = (self.looks == 0).then(|| {
                self.groups += 1;
                self.groups
            });
            let node = Box::new(self.choice()?);
            self.rest.next_if_eq(&')').ok_or_else(unclosed)?;
            self.closed.extend(number);
            return Ok(Some(Node::Group(number, node)));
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
                _ => return Err(invalid("quantifier operand invalid")),
            },
            _ => return Err(invalid("quantifier operand invalid")),
        };
        self.looks += usize::from(look.is_some());
        let node = Box::new(self.choice()?);
        self.looks -= usize::from(look.is_some());
        self.rest.next_if_eq(&')').ok_or_else(unclosed)?;
        Ok(Some(match look {
            None => Node::Group(None, node),
            Some((is_behind, is_negative)) => Node::Look { node, is_behind, is_negative },
        }))
    }

    /// A reference to a group: of several digits, if there are so many groups.
    fn again(&mut self, first: char) -> Result<Node> {
        self.rest.next();
        let mut number = first.to_digit(10).expect("a digit") as usize;
        while let Some(digit) = self.rest.peek().and_then(|c| c.to_digit(10)) {
            if number * 10 + digit as usize > self.groups {
                break;
            }
            number = number * 10 + digit as usize;
            self.rest.next();
        }
        if self.looks > 0 || !self.closed.contains(&number) {
            return Err(invalid("invalid backreference number"));
        }
        Ok(Node::Again(number))
    }

    fn number(&mut self) -> Result<Option<u32>> {
        let mut number = None;
        while let Some(digit) = self.rest.next_if(char::is_ascii_digit).and_then(|c| c.to_digit(10)) {
            number = Some(number.unwrap_or(0u32).saturating_mul(10).saturating_add(digit));
        }
        if number > Some(MOST_REPETITIONS) { Err(invalid("invalid repetition count(s)")) } else { Ok(number) }
    }

    /// An atom with the quantifier behind it.
    fn repeated(&mut self, atom: Node) -> Result<Node> {
        self.skip();
        let mut is_fixed = false;
        let (least, most) = match self.rest.peek() {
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
                let least = self.number()?.unwrap_or(0);
                let most = if self.rest.next_if_eq(&',').is_some() {
                    self.number()?
                } else {
                    is_fixed = true;
                    Some(least)
                };
                if self.rest.peek() != Some(&'}') || most.is_some_and(|most| most < least) {
                    return Err(invalid("invalid repetition count(s)"));
                }
                (least, most)
            }
            _ => return Ok(atom),
        };
        self.rest.next();
        let is_lazy = self.rest.next_if_eq(&'?').is_some();
        if matches!(self.rest.peek(), Some('*' | '+' | '?'))
            || matches!(atom, Node::Look { .. } | Node::Place(_))
        {
            return Err(invalid("quantifier operand invalid"));
        }
        // A fixed count has its atom's greediness.
        let greed = if is_fixed { atom.is_greedy() } else { Some(!is_lazy) };
        Ok(Node::Repeat { node: Box::new(atom), least, most, greed })
    }
}
