//! `jsonpath`: the language in which documents are asked (SQL/JSON). Values are kept as the text that PostgreSQL prints,
//! and read again where they are used; [`crate::func`] evaluates them.

mod lex;
mod parse;

use std::cell::RefCell;
use std::rc::Rc;

use super::json::write_string;
use super::jsonb::{Jsonb, Value};
use crate::Result;
use crate::interrupt;

pub use parse::parse;

/// A path.
#[derive(Debug)]
pub struct JsonPath {
    /// Whether what is not there is an error.
    pub is_strict: bool,
    /// What it finds.
    pub root: Expression,
}

/// An expression: a value, and the steps from there.
#[derive(Debug)]
pub struct Expression {
    /// Where it begins.
    pub head: Head,
    /// The steps from there.
    pub steps: Vec<Step>,
    /// How deep it is, which bounds recursions.
    height: usize,
}

/// What an expression begins with.
#[derive(Debug)]
pub enum Head {
    /// `$`
    Root,
    /// `@`
    Current,
    /// `last`
    Last,
    /// `$name`
    Variable(String),
    /// A scalar.
    Literal(Jsonb),
    /// An operator between two operands.
    Binary(Operator, Box<Expression>, Box<Expression>),
    /// `+x` or (true) `-x`
    Signed(bool, Box<Expression>),
    /// `!(x)`
    Not(Box<Expression>),
    /// `(x) is unknown`
    IsUnknown(Box<Expression>),
    /// `exists (x)`
    Exists(Box<Expression>),
    /// `x like_regex "pattern" flag "flags"`
    LikeRegex(Box<Expression>, Regex),
}

/// The right side of `like_regex`.
#[derive(Debug)]
pub struct Regex {
    /// As it is written.
    pub pattern: String,
    /// Of `ismq`, in this order.
    pub flags: String,
}

impl Regex {
    /// The flags as PostgreSQL's functions of regular expressions take them.
    pub fn options(&self) -> String {
        let has = |flag| self.flags.contains(flag);
        let mut options = String::new();
        options.push(match (has('s'), has('m')) {
            (true, true) => 'w',
            (true, false) => 's',
            (false, true) => 'n',
            (false, false) => 'p',
        });
        if has('i') {
            options.push('i');
        }
        if has('q') {
            options.push('q');
        }
        options
    }
}

/// An operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "they are named for what they do")]
pub enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    Greater,
    LessOrEqual,
    GreaterOrEqual,
    StartsWith,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
}

impl Operator {
    /// As it is written.
    pub fn symbol(self) -> &'static str {
        match self {
            Operator::Or => "||",
            Operator::And => "&&",
            Operator::Equal => "==",
            Operator::NotEqual => "!=",
            Operator::Less => "<",
            Operator::Greater => ">",
            Operator::LessOrEqual => "<=",
            Operator::GreaterOrEqual => ">=",
            Operator::StartsWith => "starts with",
            Operator::Add => "+",
            Operator::Subtract => "-",
            Operator::Multiply => "*",
            Operator::Divide => "/",
            Operator::Modulo => "%",
        }
    }

    fn priority(self) -> u8 {
        match self {
            Operator::Or => 0,
            Operator::And => 1,
            Operator::Add | Operator::Subtract => 3,
            Operator::Multiply | Operator::Divide | Operator::Modulo => 4,
            _ => 2,
        }
    }

    /// Whether it makes a number of two.
    pub fn is_arithmetic(self) -> bool {
        self.priority() > 2
    }
}

/// A step from a value to others.
#[derive(Debug)]
pub enum Step {
    /// `.key`
    Key(String),
    /// `.*`
    AnyKey,
    /// `[*]`
    AnyElement,
    /// `[from to to, …]`
    Elements(Vec<(Expression, Option<Expression>)>),
    /// `.**{first to last}`
    Any {
        /// Least level.
        first: u32,
        /// Greatest level.
        last: u32,
    },
    /// `?(condition)`
    Filter(Expression),
    /// `.method()`
    Method(Method),
    /// `.datetime(template)`
    DateTime(Option<String>),
}

/// A method without arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "named as in PostgreSQL's documentation")]
pub enum Method {
    Type,
    Size,
    Double,
    Ceiling,
    Floor,
    Abs,
    KeyValue,
}

impl Method {
    const ALL: [Method; 7] = [
        Method::Type,
        Method::Size,
        Method::Double,
        Method::Ceiling,
        Method::Floor,
        Method::Abs,
        Method::KeyValue,
    ];

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Method::Type => "type",
            Method::Size => "size",
            Method::Double => "double",
            Method::Ceiling => "ceiling",
            Method::Floor => "floor",
            Method::Abs => "abs",
            Method::KeyValue => "keyvalue",
        }
    }
}

thread_local! {
    /// The path used last on this thread: an expression usually repeats one.
    static LAST: RefCell<Option<(String, Rc<JsonPath>)>> = const { RefCell::new(None) };
}

/// A stored path, read.
pub fn known(text: &str) -> Result<Rc<JsonPath>> {
    LAST.with_borrow_mut(|last| {
        if let Some((known, path)) = last
            && known == text
        {
            return Ok(path.clone());
        }
        let path = Rc::new(parse(text)?);
        *last = Some((text.to_owned(), path.clone()));
        Ok(path)
    })
}

impl Expression {
    /// Whether it is a condition rather than a path to values.
    pub fn is_condition(&self) -> bool {
        self.steps.is_empty()
            && match &self.head {
                Head::Binary(operator, ..) => !operator.is_arithmetic(),
                Head::Not(_) | Head::IsUnknown(_) | Head::Exists(_) | Head::LikeRegex(..) => true,
                _ => false,
            }
    }

    fn priority(&self) -> u8 {
        match &self.head {
            Head::Binary(operator, ..) => operator.priority(),
            Head::Signed(..) => 5,
            _ => 6,
        }
    }

    fn write(&self, bracketed: bool, out: &mut Vec<u8>) {
        let open = |out: &mut Vec<u8>| out.extend(bracketed.then_some(b'('));
        let close = |out: &mut Vec<u8>| out.extend(bracketed.then_some(b')'));
        let within = |before: &str, inner: &Expression, after: &str, out: &mut Vec<u8>| {
            out.extend_from_slice(before.as_bytes());
            inner.write(false, out);
            out.extend_from_slice(after.as_bytes());
        };
        match &self.head {
            Head::Root => out.push(b'$'),
            Head::Current => out.push(b'@'),
            Head::Last => out.extend_from_slice(b"last"),
            Head::Variable(name) => {
                out.push(b'$');
                write_string(name, out);
            }
            Head::Literal(value) => {
                let is_apart = !self.steps.is_empty() && matches!(value.root().value(), Value::Number(_));
                out.extend(is_apart.then_some(b'('));
                value.root().write(out);
                out.extend(is_apart.then_some(b')'));
            }
            Head::Binary(operator, left, right) => {
                open(out);
                left.write(left.priority() <= operator.priority(), out);
                out.extend_from_slice(format!(" {} ", operator.symbol()).as_bytes());
                right.write(right.priority() <= operator.priority(), out);
                close(out);
            }
            Head::Signed(is_negative, operand) => {
                open(out);
                out.push(if *is_negative { b'-' } else { b'+' });
                operand.write(operand.priority() <= 5, out);
                close(out);
            }
            Head::Not(operand) => within("!(", operand, ")", out),
            Head::IsUnknown(operand) => within("(", operand, ") is unknown", out),
            Head::Exists(operand) => within("exists (", operand, ")", out),
            Head::LikeRegex(operand, regex) => {
                open(out);
                operand.write(operand.priority() <= 6, out);
                out.extend_from_slice(b" like_regex ");
                write_string(&regex.pattern, out);
                if !regex.flags.is_empty() {
                    out.extend_from_slice(format!(" flag \"{}\"", regex.flags).as_bytes());
                }
                close(out);
            }
        }
        self.steps.iter().for_each(|step| step.write(out));
    }
}

impl Step {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Step::Key(key) => {
                out.push(b'.');
                write_string(key, out);
            }
            Step::AnyKey => out.extend_from_slice(b".*"),
            Step::AnyElement => out.extend_from_slice(b"[*]"),
            Step::Elements(elements) => {
                out.push(b'[');
                for (i, (from, to)) in elements.iter().enumerate() {
                    interrupt::checkpoint();
                    out.extend((i > 0).then_some(b','));
                    from.write(false, out);
                    if let Some(to) = to {
                        out.extend_from_slice(b" to ");
                        to.write(false, out);
                    }
                }
                out.push(b']');
            }
            Step::Any { first, last } => {
                let level =
                    |level: u32| if level == u32::MAX { "last".to_owned() } else { level.to_string() };
                out.extend_from_slice(b".**");
                if (*first, *last) != (0, u32::MAX) {
                    out.extend_from_slice(format!("{{{}", level(*first)).as_bytes());
                    if first != last {
                        out.extend_from_slice(format!(" to {}", level(*last)).as_bytes());
                    }
                    out.push(b'}');
                }
            }
            Step::Filter(condition) => {
                out.extend_from_slice(b"?(");
                condition.write(false, out);
                out.push(b')');
            }
            Step::Method(method) => out.extend_from_slice(format!(".{}()", method.name()).as_bytes()),
            Step::DateTime(template) => {
                out.extend_from_slice(b".datetime(");
                if let Some(template) = template {
                    write_string(template, out);
                }
                out.push(b')');
            }
        }
    }
}

impl std::fmt::Display for JsonPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = if self.is_strict { b"strict ".to_vec() } else { Vec::new() };
        self.root.write(true, &mut out);
        f.write_str(&String::from_utf8(out).expect("it was made of text"))
    }
}
