//! The syntax of XPath 1.0 (sections 2 and 3 of the recommendation).

use super::invalid;
use crate::json::too_deep;
use crate::{Result, SqlError, interrupt};

const MAX_DEPTH: usize = 64;

/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 7] =
    [&["or"], &["and"], &["=", "!="], &["<=", ">=", "<", ">"], &["+", "-"], &["*", "div", "mod"], &["|"]];

const NODE_TYPES: [&str; 4] = ["node", "text", "comment", "processing-instruction"];

pub(super) enum Expr<'a> {
    Root,
    ContextNode,
    Text(&'a str),
    Number(f64),
    Negate(Box<Expr<'a>>),
    /// Operators of one precedence, which apply from left to right.
    Binary(Box<Expr<'a>>, Vec<(&'static str, Expr<'a>)>),
    Call(&'a str, Vec<Expr<'a>>),
    /// A node set, its predicates, and the steps from it.
    Path(Box<Expr<'a>>, Vec<Expr<'a>>, Vec<Step<'a>>),
}

pub(super) struct Step<'a> {
    pub axis: &'a str,
    pub test: NodeTest<'a>,
    pub predicates: Vec<Expr<'a>>,
}

pub(super) enum NodeTest<'a> {
    /// One of [`NODE_TYPES`], and the target of a processing instruction.
    Type(&'a str, Option<&'a str>),
    /// A namespace URI, and a local name or `*`.
    Name(Option<&'a str>, &'a str),
}

struct Parser<'a> {
    rest: &'a str,
    namespaces: &'a [(&'a str, &'a str)],
    depth: usize,
}

/// Parses an expression, and resolves its prefixes with pairs of a prefix and a URI.
pub(super) fn parse<'a>(text: &'a str, namespaces: &'a [(&'a str, &'a str)]) -> Result<Expr<'a>> {
    let mut parser = Parser { rest: text.trim_ascii_start(), namespaces, depth: 0 };
    let expr = parser.nested(0)?;
    if parser.rest.is_empty() { Ok(expr) } else { Err(invalid()) }
}

impl<'a> Parser<'a> {
    fn nested(&mut self, level: usize) -> Result<Expr<'a>> {
        if self.depth == MAX_DEPTH {
            return Err(too_deep());
        }
        self.depth += 1;
        let expr = self.binary(level);
        self.depth -= 1;
        expr
    }

    fn binary(&mut self, level: usize) -> Result<Expr<'a>> {
        let Some(operators) = OPERATORS.get(level) else { return self.path() };
        if level == OPERATORS.len() - 1 && self.eat("-") {
            return Ok(Expr::Negate(Box::new(self.nested(level)?)));
        }
        let (first, mut rest) = (self.binary(level + 1)?, Vec::new());
        while let Some(operator) = operators.iter().copied().find(|operator| self.eat(operator)) {
            rest.push((operator, self.binary(level + 1)?));
        }
        Ok(if rest.is_empty() { first } else { Expr::Binary(Box::new(first), rest) })
    }

    fn path(&mut self) -> Result<Expr<'a>> {
        let (start, predicates, mut steps) = match self.primary()? {
            Some(start) if !self.rest.starts_with(['/', '[']) => return Ok(start),
            Some(start) => (start, self.predicates()?, Vec::new()),
            None if !self.rest.starts_with('/') => (Expr::ContextNode, Vec::new(), vec![self.step()?]),
            None if self.rest[1..]
                .trim_ascii_start()
                .starts_with(|c: char| c.is_alphabetic() || "/_.@*".contains(c)) =>
            {
                (Expr::Root, Vec::new(), Vec::new())
            }
            None => return self.require("/").map(|()| Expr::Root),
        };
        loop {
            if self.eat("//") {
                steps.push(any_node("descendant-or-self"));
            } else if !self.eat("/") {
                return Ok(Expr::Path(Box::new(start), predicates, steps));
            }
            steps.push(self.step()?);
        }
    }

    /// Returns `None` at the start of a location path.
    fn primary(&mut self) -> Result<Option<Expr<'a>>> {
        if self.eat("(") {
            let inner = self.nested(0)?;
            return self.require(")").map(|()| Some(inner));
        }
        if let Some(text) = self.literal() {
            return Ok(Some(Expr::Text(text)));
        }
        let start = self.rest;
        if let Ok(number) = self.take_while(|c| c.is_ascii_digit() || c == '.').parse() {
            return Ok(Some(Expr::Number(number)));
        }
        self.rest = start;
        let Some(name) = self.name().filter(|name| !NODE_TYPES.contains(name) && self.eat("(")) else {
            self.rest = start;
            return Ok(None);
        };
        let mut args = Vec::new();
        while !self.eat(")") {
            if !args.is_empty() {
                self.require(",")?;
            }
            args.push(self.nested(0)?);
        }
        Ok(Some(Expr::Call(name, args)))
    }

    fn step(&mut self) -> Result<Step<'a>> {
        if self.eat(".") {
            return Ok(any_node(if self.eat(".") { "parent" } else { "self" }));
        }
        let mut axis = if self.eat("@") { "attribute" } else { "child" };
        let mut name = self.name_or_star()?;
        if self.eat("::") {
            (axis, name) = (name, self.name_or_star()?);
        }
        if axis == "namespace" {
            return Err(SqlError::unsupported("the namespace axis of XPath"));
        }
        let test = if self.eat(":") {
            let known = self.namespaces.iter().rev().find(|entry| entry.0 == name).map(|entry| entry.1);
            let uri = known.or((name == "xml").then_some(roxmltree::NS_XML_URI)).ok_or_else(invalid)?;
            NodeTest::Name(Some(uri), self.name_or_star()?)
        } else if NODE_TYPES.contains(&name) && self.eat("(") {
            let target = self.literal();
            self.require(")")?;
            NodeTest::Type(name, target)
        } else {
            NodeTest::Name(None, name)
        };
        Ok(Step { axis, test, predicates: self.predicates()? })
    }

    fn predicates(&mut self) -> Result<Vec<Expr<'a>>> {
        let mut all = Vec::new();
        while self.eat("[") {
            all.push(self.nested(0)?);
            self.require("]")?;
        }
        Ok(all)
    }

    fn literal(&mut self) -> Option<&'a str> {
        let all = self.rest;
        let quote = all.chars().next().filter(|c| matches!(c, '"' | '\''))?;
        let (text, rest) = all[1..].split_once(quote)?;
        self.rest = rest.trim_ascii_start();
        Some(text)
    }

    fn name_or_star(&mut self) -> Result<&'a str> {
        if self.eat("*") { Ok("*") } else { self.name().ok_or_else(invalid) }
    }

    fn name(&mut self) -> Option<&'a str> {
        let is_name = self.rest.starts_with(|c: char| c.is_alphabetic() || c == '_');
        is_name.then(|| self.take_while(|c| c.is_alphanumeric() || !c.is_ascii() || "_-.".contains(c)))
    }

    fn take_while(&mut self, accepts: fn(char) -> bool) -> &'a str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|c| !accepts(c)).unwrap_or(self.rest.len()));
        self.rest = rest.trim_ascii_start();
        taken
    }

    fn require(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(invalid()) }
    }

    fn eat(&mut self, token: &str) -> bool {
        interrupt::checkpoint();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest.trim_ascii_start();
        true
    }
}

fn any_node(axis: &str) -> Step<'_> {
    Step { axis, test: NodeTest::Type("node", None), predicates: Vec::new() }
}
