//! The `jsonpath` type: syntax tree and output of the SQL/JSON path language.
//!
//! A value is held as its canonical text, as PostgreSQL prints it, and is parsed again when used.
//! Evaluation is in `sql/expr/src/func/json/path.rs`.

mod lex;
mod parse;

use std::cell::RefCell;
use std::rc::Rc;

use crate::json::write_string;
use crate::jsonb::{Jsonb, JsonbValue};
use crate::{Result, interrupt};

pub use parse::parse;

/// A parsed path.
#[derive(Debug)]
pub struct JsonPath {
    /// In strict mode, structural errors such as a missing key are reported. Lax mode suppresses
    /// them.
    pub is_strict: bool,
    pub root: PathExpr,
}

/// A path expression: a primary or an operation, followed by accessors.
#[derive(Debug)]
pub struct PathExpr {
    pub head: PathHead,
    /// The accessors, applied in order.
    pub steps: Vec<PathStep>,
    /// Height of the expression tree, which bounds recursion.
    height: usize,
}

/// The part of an expression before its accessors.
#[derive(Debug)]
pub enum PathHead {
    /// `$`
    Root,
    /// `@`
    Current,
    /// `last`
    Last,
    /// `$name`
    Variable(String),
    /// A scalar literal.
    Literal(Jsonb),
    Binary(PathOperator, Box<PathExpr>, Box<PathExpr>),
    /// `-x` if the flag is true, otherwise `+x`.
    Signed(bool, Box<PathExpr>),
    /// `!(x)`
    Not(Box<PathExpr>),
    /// `(x) is unknown`
    IsUnknown(Box<PathExpr>),
    /// `exists (x)`
    Exists(Box<PathExpr>),
    /// `x like_regex "pattern" flag "flags"`
    LikeRegex(Box<PathExpr>, PathRegex),
}

/// The pattern and flags of `like_regex`.
#[derive(Debug)]
pub struct PathRegex {
    pub pattern: String,
    /// A subset of `ismxq`, in that order.
    pub flags: String,
}

impl PathRegex {
    /// Translates the XQuery flags to those of PostgreSQL's regular expression functions.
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

/// A binary operator of the path language.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "self-explanatory")]
pub enum PathOperator {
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

impl PathOperator {
    pub fn symbol(self) -> &'static str {
        match self {
            PathOperator::Or => "||",
            PathOperator::And => "&&",
            PathOperator::Equal => "==",
            PathOperator::NotEqual => "!=",
            PathOperator::Less => "<",
            PathOperator::Greater => ">",
            PathOperator::LessOrEqual => "<=",
            PathOperator::GreaterOrEqual => ">=",
            PathOperator::StartsWith => "starts with",
            PathOperator::Add => "+",
            PathOperator::Subtract => "-",
            PathOperator::Multiply => "*",
            PathOperator::Divide => "/",
            PathOperator::Modulo => "%",
        }
    }

    fn precedence(self) -> u8 {
        match self {
            PathOperator::Or => 0,
            PathOperator::And => 1,
            PathOperator::Add | PathOperator::Subtract => 3,
            PathOperator::Multiply | PathOperator::Divide | PathOperator::Modulo => 4,
            _ => 2,
        }
    }

    pub fn is_arithmetic(self) -> bool {
        self.precedence() > 2
    }
}

/// An accessor, filter or item method.
#[derive(Debug)]
pub enum PathStep {
    /// `.key`
    Key(String),
    /// `.*`
    AnyKey,
    /// `[*]`
    AnyElement,
    /// `[from to to, …]`
    Elements(Vec<(PathExpr, Option<PathExpr>)>),
    /// `.**{first to last}`
    Any {
        /// Minimum nesting level.
        first: u32,
        /// Maximum nesting level. `u32::MAX` stands for `last`.
        last: u32,
    },
    /// `?(condition)`
    Filter(PathExpr),
    /// `.method(arguments)`. The arguments are a precision and a scale, where the method has them.
    Method(PathMethod, Vec<i64>),
    /// `.datetime(template)`
    DateTime(Option<String>),
}

/// An item method other than `.datetime()`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "named as in PostgreSQL's documentation")]
pub enum PathMethod {
    Type,
    Size,
    Double,
    Ceiling,
    Floor,
    Abs,
    KeyValue,
    BigInt,
    Boolean,
    Date,
    Decimal,
    Integer,
    Number,
    String,
    Time,
    TimeTz,
    Timestamp,
    TimestampTz,
}

impl PathMethod {
    const ALL: [PathMethod; 18] = [
        PathMethod::Type,
        PathMethod::Size,
        PathMethod::Double,
        PathMethod::Ceiling,
        PathMethod::Floor,
        PathMethod::Abs,
        PathMethod::KeyValue,
        PathMethod::BigInt,
        PathMethod::Boolean,
        PathMethod::Date,
        PathMethod::Decimal,
        PathMethod::Integer,
        PathMethod::Number,
        PathMethod::String,
        PathMethod::Time,
        PathMethod::TimeTz,
        PathMethod::Timestamp,
        PathMethod::TimestampTz,
    ];

    pub fn name(self) -> &'static str {
        match self {
            PathMethod::Type => "type",
            PathMethod::Size => "size",
            PathMethod::Double => "double",
            PathMethod::Ceiling => "ceiling",
            PathMethod::Floor => "floor",
            PathMethod::Abs => "abs",
            PathMethod::KeyValue => "keyvalue",
            PathMethod::BigInt => "bigint",
            PathMethod::Boolean => "boolean",
            PathMethod::Date => "date",
            PathMethod::Decimal => "decimal",
            PathMethod::Integer => "integer",
            PathMethod::Number => "number",
            PathMethod::String => "string",
            PathMethod::Time => "time",
            PathMethod::TimeTz => "time_tz",
            PathMethod::Timestamp => "timestamp",
            PathMethod::TimestampTz => "timestamp_tz",
        }
    }

    /// Returns true if the method parses a string as a date or a time.
    pub fn is_datetime(self) -> bool {
        use PathMethod::{Date, Time, TimeTz, Timestamp, TimestampTz};
        matches!(self, Date | Time | TimeTz | Timestamp | TimestampTz)
    }
}

/// Total bytes of path text beyond which a thread's cache is emptied.
const MAX_CACHED_BYTES: usize = 2048;

thread_local! {
    /// The recently parsed paths on this thread. A query usually applies the same paths to every
    /// row.
    static RECENT: RefCell<Vec<(String, Rc<JsonPath>)>> = const { RefCell::new(Vec::new()) };
}

/// Parses a stored path, using a small cache per thread.
pub fn parse_cached(text: &str) -> Result<Rc<JsonPath>> {
    RECENT.with_borrow_mut(|recent| {
        if let Some((_, path)) = recent.iter().rev().find(|(cached, _)| cached == text) {
            return Ok(path.clone());
        }
        if recent.iter().map(|(cached, _)| cached.len()).sum::<usize>() > MAX_CACHED_BYTES {
            recent.clear();
        }
        let path = Rc::new(parse(text)?);
        recent.push((text.to_owned(), path.clone()));
        Ok(path)
    })
}

impl PathExpr {
    /// Returns true if the expression is a predicate, as opposed to a sequence of values.
    pub fn is_predicate(&self) -> bool {
        self.steps.is_empty()
            && match &self.head {
                PathHead::Binary(operator, ..) => !operator.is_arithmetic(),
                PathHead::Not(_) | PathHead::IsUnknown(_) | PathHead::Exists(_) | PathHead::LikeRegex(..) => {
                    true
                }
                _ => false,
            }
    }

    fn precedence(&self) -> u8 {
        match &self.head {
            PathHead::Binary(operator, ..) => operator.precedence(),
            PathHead::Signed(..) => 5,
            _ => 6,
        }
    }

    fn write(&self, parenthesize: bool, out: &mut Vec<u8>) {
        let open = |out: &mut Vec<u8>| out.extend(parenthesize.then_some(b'('));
        let close = |out: &mut Vec<u8>| out.extend(parenthesize.then_some(b')'));
        let write_wrapped = |before: &str, inner: &PathExpr, after: &str, out: &mut Vec<u8>| {
            out.extend_from_slice(before.as_bytes());
            inner.write(false, out);
            out.extend_from_slice(after.as_bytes());
        };
        match &self.head {
            PathHead::Root => out.push(b'$'),
            PathHead::Current => out.push(b'@'),
            PathHead::Last => out.extend_from_slice(b"last"),
            PathHead::Variable(name) => {
                out.push(b'$');
                write_string(name, out);
            }
            PathHead::Literal(value) => {
                let needs_parens =
                    !self.steps.is_empty() && matches!(value.root().value(), JsonbValue::Number(_));
                out.extend(needs_parens.then_some(b'('));
                value.root().write(out);
                out.extend(needs_parens.then_some(b')'));
            }
            PathHead::Binary(operator, left, right) => {
                open(out);
                left.write(left.precedence() <= operator.precedence(), out);
                out.extend_from_slice(format!(" {} ", operator.symbol()).as_bytes());
                right.write(right.precedence() <= operator.precedence(), out);
                close(out);
            }
            PathHead::Signed(is_negative, operand) => {
                open(out);
                out.push(if *is_negative { b'-' } else { b'+' });
                operand.write(operand.precedence() <= 5, out);
                close(out);
            }
            PathHead::Not(operand) => write_wrapped("!(", operand, ")", out),
            PathHead::IsUnknown(operand) => write_wrapped("(", operand, ") is unknown", out),
            PathHead::Exists(operand) => write_wrapped("exists (", operand, ")", out),
            PathHead::LikeRegex(operand, regex) => {
                open(out);
                operand.write(operand.precedence() <= 6, out);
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

impl PathStep {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            PathStep::Key(key) => {
                out.push(b'.');
                write_string(key, out);
            }
            PathStep::AnyKey => out.extend_from_slice(b".*"),
            PathStep::AnyElement => out.extend_from_slice(b"[*]"),
            PathStep::Elements(elements) => {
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
            PathStep::Any { first, last } => {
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
            PathStep::Filter(condition) => {
                out.extend_from_slice(b"?(");
                condition.write(false, out);
                out.push(b')');
            }
            PathStep::Method(method, args) => {
                let args: Vec<String> = args.iter().map(i64::to_string).collect();
                out.extend_from_slice(format!(".{}({})", method.name(), args.join(",")).as_bytes());
            }
            PathStep::DateTime(template) => {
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
        f.write_str(&String::from_utf8(out).expect("jsonpath output is UTF-8"))
    }
}
