//! Evaluates XPath 1.0 (W3C Recommendation, 16 November 1999), without the namespace axis and the
//! functions `id` and `lang`.

mod node;
mod parse;

use roxmltree::{Document, ParsingOptions};

use self::node::Item;
use self::parse::{Expr, parse};
use crate::interrupt::{self, Interruptible};
use crate::text::check_length;
use crate::{Datum, Result, SqlError, SqlState, TextContext, TypeKind, text_of, xml};

enum Value<'a> {
    /// In document order.
    Nodes(Vec<Item<'a>>),
    Bool(bool),
    Number(f64),
    Text(String),
}

/// The context node, its position from 1, and the size of its set.
#[derive(Clone, Copy)]
struct Focus<'a>(Item<'a>, usize, usize);

/// Returns each selected node as `xml`, or one value if the result is not a node set. `namespaces`
/// has pairs of a prefix and a URI. Fails with 10608 for a bad path and 2200M for a bad document.
pub fn select(path: &str, document: &str, namespaces: &[(&str, &str)]) -> Result<Vec<Datum>> {
    let expr = parse(path, namespaces)?;
    let malformed = || SqlError::new(SqlState(*b"2200M"), "could not parse XML document");
    // This enforces the limits on depth and entity expansion.
    xml::parse(document, true).map_err(|_| malformed())?;
    let options = ParsingOptions { allow_dtd: true, ..ParsingOptions::default() };
    let document = Document::parse_with_options(document, options).map_err(|_| malformed())?;
    let text = match evaluate(&expr, Focus(Item::new(document.root()), 1, 1))? {
        Value::Nodes(items) => {
            let (mut values, mut bytes) = (Vec::new(), 0);
            for item in items {
                let mut out = String::new();
                item.write(true, &mut out)?;
                bytes += out.len();
                check_length(bytes)?;
                values.push(Datum::text(out));
            }
            return Ok(values);
        }
        Value::Number(number) => {
            text_of(&Datum::Float8(number), TypeKind::Float8.into(), &TextContext::default())
                .unwrap_or_default()
                .to_string()
        }
        other => other.text(),
    };
    let mut out = String::new();
    escape(&text, &mut out);
    Ok(vec![Datum::text(out)])
}

/// Appends text as XML character data.
pub fn escape(text: &str, out: &mut String) {
    for c in text.chars().interruptible() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '\r' => out.push_str("&#x0d;"),
            c => out.push(c),
        }
    }
}

fn evaluate<'a>(expr: &Expr<'_>, focus: Focus<'a>) -> Result<Value<'a>> {
    interrupt::checkpoint();
    Ok(match expr {
        Expr::Root => Value::Nodes(vec![Item::new(focus.0.node.document().root())]),
        Expr::ContextNode => Value::Nodes(vec![focus.0]),
        Expr::Text(text) => Value::Text((*text).to_owned()),
        Expr::Number(number) => Value::Number(*number),
        Expr::Negate(operand) => Value::Number(-evaluate(operand, focus)?.number()),
        Expr::Binary(first, rest) => {
            let mut left = evaluate(first, focus)?;
            for (operator, right) in rest {
                let right = || evaluate(right, focus);
                left = match *operator {
                    "or" => Value::Bool(left.truth() || right()?.truth()),
                    "and" => Value::Bool(left.truth() && right()?.truth()),
                    "+" => Value::Number(left.number() + right()?.number()),
                    "-" => Value::Number(left.number() - right()?.number()),
                    "*" => Value::Number(left.number() * right()?.number()),
                    "div" => Value::Number(left.number() / right()?.number()),
                    "mod" => Value::Number(left.number() % right()?.number()),
                    "|" => {
                        Value::Nodes(in_document_order([left.into_nodes()?, right()?.into_nodes()?].concat()))
                    }
                    _ => Value::Bool(compare(operator, &left, &right()?)),
                };
            }
            left
        }
        Expr::Call(name, args) => {
            let args: Vec<_> = args.iter().map(|arg| evaluate(arg, focus)).collect::<Result<_>>()?;
            call(name, &args, focus)?
        }
        Expr::Path(start, predicates, steps) => {
            let mut items = filter(evaluate(start, focus)?.into_nodes()?, predicates)?;
            for step in steps {
                let mut next = Vec::new();
                for item in items.into_iter().interruptible() {
                    let mut found = item.axis(step.axis)?;
                    found.retain(|item| item.passes(&step.test, step.axis));
                    next.extend(filter(found, &step.predicates)?);
                }
                items = in_document_order(next);
            }
            Value::Nodes(items)
        }
    })
}

fn filter<'a>(mut items: Vec<Item<'a>>, predicates: &[Expr<'_>]) -> Result<Vec<Item<'a>>> {
    for predicate in predicates {
        let size = items.len();
        for (item, position) in std::mem::take(&mut items).into_iter().zip(1usize..) {
            let passes = match evaluate(predicate, Focus(item, position, size))? {
                Value::Number(number) => number == position as f64,
                other => other.truth(),
            };
            items.extend(passes.then_some(item));
        }
    }
    Ok(items)
}

fn in_document_order(mut items: Vec<Item<'_>>) -> Vec<Item<'_>> {
    items.sort_by_key(Item::order);
    items.dedup_by_key(|item| item.order());
    items
}

fn compare(operator: &str, left: &Value<'_>, right: &Value<'_>) -> bool {
    interrupt::checkpoint();
    let is_equality = matches!(operator, "=" | "!=");
    match (left, right) {
        (Value::Nodes(_), Value::Bool(_)) | (Value::Bool(_), Value::Nodes(_)) => {
            compare(operator, &Value::Bool(left.truth()), &Value::Bool(right.truth()))
        }
        (Value::Nodes(items), _) => {
            items.iter().any(|item| compare(operator, &Value::Text(item.string_value()), right))
        }
        (_, Value::Nodes(items)) => {
            items.iter().any(|item| compare(operator, left, &Value::Text(item.string_value())))
        }
        (Value::Bool(_), _) | (_, Value::Bool(_)) if is_equality => {
            (left.truth() == right.truth()) == (operator == "=")
        }
        (Value::Text(a), Value::Text(b)) if is_equality => (a == b) == (operator == "="),
        _ => match (operator, left.number(), right.number()) {
            ("<", a, b) => a < b,
            ("<=", a, b) => a <= b,
            (">", a, b) => a > b,
            (">=", a, b) => a >= b,
            (_, a, b) => (a == b) == (operator == "="),
        },
    }
}

fn call<'a>(name: &str, args: &[Value<'a>], focus: Focus<'a>) -> Result<Value<'a>> {
    let round = |value: &Value<'_>| (value.number() + 0.5).floor();
    let text = |part: Option<&str>| Value::Text(part.unwrap_or_default().to_owned());
    Ok(match (name, args) {
        ("position", []) => Value::Number(focus.1 as f64),
        ("last", []) => Value::Number(focus.2 as f64),
        ("true" | "false", []) => Value::Bool(name == "true"),
        (
            "name" | "local-name" | "namespace-uri" | "string" | "string-length" | "normalize-space"
            | "number",
            [],
        ) => call(name, &[Value::Nodes(vec![focus.0])], focus)?,
        ("count", [Value::Nodes(items)]) => Value::Number(items.len() as f64),
        ("sum", [Value::Nodes(items)]) => {
            Value::Number(items.iter().fold(0.0, |sum, item| sum + Value::Text(item.string_value()).number()))
        }
        ("name", [Value::Nodes(items)]) => text(items.first().map(Item::name)),
        ("local-name", [Value::Nodes(items)]) => text(items.first().map(Item::local_name)),
        ("namespace-uri", [Value::Nodes(items)]) => text(items.first().and_then(Item::namespace)),
        ("string", [_]) | ("concat", [_, _, ..]) => {
            Value::Text(args.iter().interruptible().map(Value::text).collect())
        }
        ("starts-with", [a, b]) => Value::Bool(a.text().starts_with(&b.text())),
        ("contains", [a, b]) => Value::Bool(a.text().contains(&b.text())),
        ("substring-before", [a, b]) => text(a.text().split_once(&b.text()).map(|parts| parts.0)),
        ("substring-after", [a, b]) => text(a.text().split_once(&b.text()).map(|parts| parts.1)),
        ("substring", [a, start] | [a, start, _]) => {
            let range =
                round(start)..args.get(2).map_or(f64::INFINITY, |length| round(start) + round(length));
            let whole = a.text();
            Value::Text(
                whole
                    .chars()
                    .zip(1u32..)
                    .filter(|(_, n)| range.contains(&f64::from(*n)))
                    .map(|(c, _)| c)
                    .collect(),
            )
        }
        ("string-length", [a]) => Value::Number(a.text().chars().count() as f64),
        ("normalize-space", [a]) => {
            Value::Text(a.text().split_ascii_whitespace().collect::<Vec<_>>().join(" "))
        }
        ("translate", [a, from, to]) => {
            let (whole, from, to) = (a.text(), from.text(), to.text());
            let replace =
                |c: char| from.chars().position(|other| other == c).map_or(Some(c), |n| to.chars().nth(n));
            Value::Text(whole.chars().interruptible().filter_map(replace).collect())
        }
        ("boolean", [a]) => Value::Bool(a.truth()),
        ("not", [a]) => Value::Bool(!a.truth()),
        ("number", [a]) => Value::Number(a.number()),
        ("floor", [a]) => Value::Number(a.number().floor()),
        ("ceiling", [a]) => Value::Number(a.number().ceil()),
        ("round", [a]) => Value::Number(round(a)),
        ("id" | "lang", _) => return Err(SqlError::unsupported(format!("the XPath function {name}"))),
        _ => return Err(invalid()),
    })
}

impl<'a> Value<'a> {
    fn into_nodes(self) -> Result<Vec<Item<'a>>> {
        if let Value::Nodes(items) = self { Ok(items) } else { Err(invalid()) }
    }

    fn truth(&self) -> bool {
        match self {
            Value::Nodes(items) => !items.is_empty(),
            Value::Bool(truth) => *truth,
            Value::Number(number) => number.abs() > 0.0,
            Value::Text(text) => !text.is_empty(),
        }
    }

    fn number(&self) -> f64 {
        match self {
            Value::Bool(truth) => f64::from(*truth),
            Value::Number(number) => *number,
            // Rust would also accept a plus sign and the names of infinity.
            _ => match self.text().trim_ascii() {
                text if text.starts_with('+') || text.contains(['i', 'I']) => f64::NAN,
                text => text.parse().unwrap_or(f64::NAN),
            },
        }
    }

    fn text(&self) -> String {
        match self {
            Value::Nodes(items) => items.first().map(Item::string_value).unwrap_or_default(),
            Value::Bool(truth) => truth.to_string(),
            // Adding zero removes the sign of a negative zero.
            Value::Number(number) => (number + 0.0).to_string().replace("inf", "Infinity"),
            Value::Text(text) => text.clone(),
        }
    }
}

fn invalid() -> SqlError {
    SqlError::new(SqlState(*b"10608"), "invalid XPath expression")
}
