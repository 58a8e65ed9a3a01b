//! What a `jsonpath` finds in a document.
//!
//! In lax mode arrays are taken apart, and what is not an array is taken for one of a single element, where a step needs
//! that; and what is not there is not looked for. A fault within a condition makes it unknown.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use super::moment::Moment;
use crate::expr::EvalContext;
use crate::func::string::matches_regex;
use crate::types::jsonb::{Builder, Jsonb, Node, Value, compare_scalars};
use crate::types::jsonpath::{Expression, Head, Method, Operator, Step, known};
use crate::types::numeric::Numeric;
use crate::types::text::check_length;
use crate::types::{TextContext, float};
use crate::{Result, SqlError, SqlState};

const ARRAY_NOT_FOUND: SqlState = SqlState(*b"22039");
const OBJECT_NOT_FOUND: SqlState = SqlState(*b"2203C");
const MEMBER_NOT_FOUND: SqlState = SqlState(*b"2203A");
const INVALID_SUBSCRIPT: SqlState = SqlState(*b"22033");
const NON_NUMERIC: SqlState = SqlState(*b"22036");
const SINGLETON_REQUIRED: SqlState = SqlState(*b"22038");
const NUMBER_NOT_FOUND: SqlState = SqlState(*b"2203B");

/// Steps between looks whether the statement goes on: `.**` behind `.**` takes more than a life.
const LOOK: u64 = 1 << 14;
/// Values that it may find.
const MOST_VALUES: usize = 20_000_000;

fn too_much(what: &str) -> Fault {
    let message = format!("jsonpath {what} in this document");
    Fault::Error(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message))
}

/// How a path is asked.
pub struct Question<'a> {
    /// The path's text.
    pub path: &'a str,
    /// Values of its variables.
    pub variables: Option<&'a Jsonb>,
    /// An operator asks, which has no variables to give: they are null.
    pub is_operator: bool,
    /// Faults that the mode allows for give nothing.
    pub is_silent: bool,
    /// The session's zone may matter.
    pub is_zoned: bool,
}

impl Question<'_> {
    /// Everything that is found.
    pub fn all(&self, context: &EvalContext, document: &Jsonb) -> Result<Vec<Jsonb>> {
        self.ask(context, document, false).map(|(found, _)| found)
    }

    /// Whether anything is found; nothing after a fault.
    pub fn any(&self, context: &EvalContext, document: &Jsonb) -> Result<Option<bool>> {
        let (found, is_whole) = self.ask(context, document, true)?;
        Ok(is_whole.then_some(!found.is_empty()))
    }

    /// The single truth that is found.
    pub fn truth(&self, context: &EvalContext, document: &Jsonb) -> Result<Option<bool>> {
        if let [found] = self.all(context, document)?.as_slice() {
            match found.root().value() {
                Value::Bool(value) => return Ok(Some(value)),
                Value::Null => return Ok(None),
                _ => {}
            }
        }
        if self.is_silent {
            return Ok(None);
        }
        Err(SqlError::new(SINGLETON_REQUIRED, "single boolean result is expected"))
    }

    /// What is found, and whether there was no fault.
    fn ask(&self, context: &EvalContext, document: &Jsonb, first_only: bool) -> Result<(Vec<Jsonb>, bool)> {
        let path = known(self.path)?;
        let variables = self.variables.map(Jsonb::root);
        if variables.is_some_and(|variables| variables.as_object().is_none()) {
            return Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                "\"vars\" argument is not an object",
            )
            .detail("Jsonpath parameters should be encoded as key-value pairs of \"vars\" object."));
        }
        let made = Made::default();
        let root = document.root();
        let mut search = Search {
            is_lax: !path.is_strict,
            ignores: !path.is_strict,
            root,
            variables,
            is_operator: self.is_operator,
            current: Item::Json(root),
            base: (root, 0),
            objects: 1 + i64::from(variables.is_some()),
            array_size: 0,
            is_quiet: self.is_silent,
            zone: self.is_zoned.then_some(&*context.text),
            end: &made.0,
            steps: 0,
            context,
        };
        let mut found = Found { items: Vec::new(), first_only: first_only && search.is_lax };
        let is_whole = match search.evaluate(&path.root, Item::Json(root), &mut found) {
            Ok(_) => true,
            Err(Fault::Quiet) => false,
            Err(Fault::Error(error)) => return Err(error),
        };
        // Each becomes a document of its own, with all that is within.
        check_length(found.items.iter().filter_map(|item| item.node()).map(Node::size).sum())?;
        Ok((found.items.iter().map(|item| item.to_jsonb()).collect(), is_whole))
    }
}

/// A value on the way.
#[derive(Clone, Copy)]
enum Item<'a> {
    Json(Node<'a>),
    Moment(Moment),
}

impl<'a> Item<'a> {
    fn node(self) -> Option<Node<'a>> {
        match self {
            Item::Json(node) => Some(node),
            Item::Moment(_) => None,
        }
    }

    fn to_jsonb(self) -> Jsonb {
        match self {
            Item::Json(node) => node.to_jsonb(),
            Item::Moment(moment) => {
                let mut builder = Builder::default();
                builder.put_string(&moment.to_string());
                builder.finish()
            }
        }
    }

    fn number(self) -> Option<Numeric> {
        match self.node()?.value() {
            Value::Number(number) => Some(number.to_numeric()),
            _ => None,
        }
    }

    fn is_array(self) -> bool {
        self.node().is_some_and(|node| node.as_array().is_some())
    }
}

/// What was found so far.
struct Found<'a> {
    items: Vec<Item<'a>>,
    /// The first is enough.
    first_only: bool,
}

/// Whether to go on.
type Flow = ControlFlow<()>;

const GO_ON: Flow = ControlFlow::Continue(());

enum Fault {
    /// One that nobody is told.
    Quiet,
    Error(SqlError),
}

impl From<SqlError> for Fault {
    fn from(error: SqlError) -> Fault {
        Fault::Error(error)
    }
}

/// Values made on the way, which stay until the search is over.
#[derive(Default)]
struct Made(OnceCell<Box<Link>>);

struct Link {
    value: Jsonb,
    next: OnceCell<Box<Link>>,
}

impl Drop for Made {
    /// One by one: a long chain would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.0.take();
        while let Some(mut link) = next {
            next = link.next.take();
        }
    }
}

struct Search<'a> {
    is_lax: bool,
    /// What is not there is no fault.
    ignores: bool,
    root: Node<'a>,
    variables: Option<Node<'a>>,
    is_operator: bool,
    /// `@`
    current: Item<'a>,
    /// The document that the present value is in, and its number: the numbers of `keyvalue()` tell objects apart.
    base: (Node<'a>, i64),
    /// Number of the next document that is made.
    objects: i64,
    /// Of the array whose elements are chosen: `last` is one less.
    array_size: usize,
    is_quiet: bool,
    /// The session's zone, where it may matter.
    zone: Option<&'a TextContext>,
    end: &'a OnceCell<Box<Link>>,
    steps: u64,
    context: &'a EvalContext,
}

impl<'a> Search<'a> {
    fn keep(&mut self, value: Jsonb) -> Node<'a> {
        let link = self.end.get_or_init(|| Box::new(Link { value, next: OnceCell::new() }));
        self.end = &link.next;
        link.value.root()
    }

    fn made(&mut self, put: impl FnOnce(&mut Builder)) -> Item<'a> {
        let mut builder = Builder::default();
        put(&mut builder);
        Item::Json(self.keep(builder.finish()))
    }

    fn number(&mut self, value: &Numeric) -> Item<'a> {
        self.made(|builder| builder.put_number(value))
    }

    #[cold]
    fn fault(&self, state: SqlState, message: impl FnOnce() -> String) -> Fault {
        if self.is_quiet { Fault::Quiet } else { Fault::Error(SqlError::new(state, message())) }
    }

    /// An error of a computation, which is one of the search's faults.
    fn computed<T>(&self, result: Result<T>) -> Result<T, Fault> {
        result.map_err(|error| if self.is_quiet { Fault::Quiet } else { Fault::Error(error) })
    }

    fn evaluate(
        &mut self,
        expr: &'a Expression,
        item: Item<'a>,
        found: &mut Found<'a>,
    ) -> Result<Flow, Fault> {
        let base = self.base;
        let begin = match &expr.head {
            Head::Root => {
                self.base = (self.root, 0);
                Item::Json(self.root)
            }
            Head::Current => self.current,
            Head::Last => self.number(&Numeric::from(self.array_size as i64 - 1)),
            Head::Literal(value) => Item::Json(value.root()),
            Head::Variable(_) if self.is_operator => self.made(Builder::put_null),
            Head::Variable(name) => {
                let known = self.variables.and_then(|variables| variables.as_object()?.get(name));
                let Some(value) = known else {
                    let message = format!("could not find jsonpath variable \"{name}\"");
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message).into());
                };
                self.base = (self.variables.expect("the value is from there"), 1);
                Item::Json(value)
            }
            Head::Binary(operator, left, right) if operator.is_arithmetic() => {
                self.arithmetic(*operator, left, right, item)?
            }
            Head::Signed(is_negative, operand) => {
                return self.signed(*is_negative, operand, &expr.steps, item, found);
            }
            _ => {
                let truth = self.condition(expr, item)?;
                self.made(|builder| match truth {
                    Some(truth) => builder.put_bool(truth),
                    None => builder.put_null(),
                })
            }
        };
        let flow = self.steps(&expr.steps, begin, self.is_lax, found);
        self.base = base;
        flow
    }

    /// Goes on from a value. `unwraps`: an array is taken apart where the step is for other values.
    fn steps(
        &mut self,
        steps: &'a [Step],
        item: Item<'a>,
        unwraps: bool,
        found: &mut Found<'a>,
    ) -> Result<Flow, Fault> {
        self.steps += 1;
        if self.steps.is_multiple_of(LOOK) {
            self.context.check_cancel()?;
        }
        let Some((step, rest)) = steps.split_first() else {
            if found.items.len() == MOST_VALUES {
                return Err(too_much("finds too many values"));
            }
            found.items.push(item);
            return Ok(if found.first_only { ControlFlow::Break(()) } else { GO_ON });
        };
        let is_for_arrays = match step {
            Step::AnyElement | Step::Elements(_) | Step::Any { .. } => true,
            Step::Method(method) => matches!(method, Method::Type | Method::Size),
            _ => false,
        };
        if unwraps && !is_for_arrays && item.is_array() {
            return self.each(item, |search, element| search.steps(steps, element, false, found));
        }
        let next = match step {
            Step::Key(key) => {
                let Some(object) = item.node().and_then(Node::as_object) else {
                    return self.missing(
                        MEMBER_NOT_FOUND,
                        "jsonpath member accessor can only be applied to an object",
                    );
                };
                match object.get(key) {
                    Some(value) => Item::Json(value),
                    None if self.ignores => return Ok(GO_ON),
                    None => {
                        let message = || format!("JSON object does not contain key \"{key}\"");
                        return Err(self.fault(MEMBER_NOT_FOUND, message));
                    }
                }
            }
            Step::AnyKey => {
                if item.node().and_then(Node::as_object).is_none() {
                    let message = "jsonpath wildcard member accessor can only be applied to an object";
                    return self.missing(OBJECT_NOT_FOUND, message);
                }
                return self.each(item, |search, value| search.steps(rest, value, search.is_lax, found));
            }
            Step::AnyElement => {
                if item.is_array() {
                    return self
                        .each(item, |search, element| search.steps(rest, element, search.is_lax, found));
                }
                if !self.is_lax {
                    let message = "jsonpath wildcard array accessor can only be applied to an array";
                    return self.missing(ARRAY_NOT_FOUND, message);
                }
                item
            }
            Step::Elements(elements) => return self.elements(elements, rest, item, found),
            Step::Any { first, last } => return self.levels(*first, *last, rest, item, found),
            Step::Filter(condition) => {
                let current = std::mem::replace(&mut self.current, item);
                let truth = self.condition(condition, item);
                self.current = current;
                if truth? != Some(true) {
                    return Ok(GO_ON);
                }
                item
            }
            Step::Method(Method::KeyValue) => return self.key_value(rest, item, found),
            Step::Method(method) => self.method(*method, item)?,
            Step::DateTime(template) => {
                let Some(text) = item.node().and_then(Node::as_str) else {
                    let message = "jsonpath item method .datetime() can only be applied to a string";
                    return Err(self.fault(super::moment::INVALID, || message.into()));
                };
                Item::Moment(self.computed(Moment::parse(text, template.as_deref()))?)
            }
        };
        self.steps(rest, next, self.is_lax, found)
    }

    /// What a step finds in a value that it is not for.
    fn missing(&self, state: SqlState, message: &str) -> Result<Flow, Fault> {
        if self.ignores { Ok(GO_ON) } else { Err(self.fault(state, || message.to_owned())) }
    }

    /// Goes on from each part of a container.
    fn each(
        &mut self,
        item: Item<'a>,
        mut go_on: impl FnMut(&mut Self, Item<'a>) -> Result<Flow, Fault>,
    ) -> Result<Flow, Fault> {
        for part in item.node().into_iter().flat_map(Node::parts) {
            if go_on(self, Item::Json(part))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(GO_ON)
    }

    fn elements(
        &mut self,
        elements: &'a [(Expression, Option<Expression>)],
        rest: &'a [Step],
        item: Item<'a>,
        found: &mut Found<'a>,
    ) -> Result<Flow, Fault> {
        let array = item.node().and_then(Node::as_array);
        if array.is_none() && !self.is_lax {
            return self.missing(ARRAY_NOT_FOUND, "jsonpath array accessor can only be applied to an array");
        }
        let size = array.map_or(1, |array| array.len());
        let around = std::mem::replace(&mut self.array_size, size);
        for (from, to) in elements {
            let first = self.index(from, item)?;
            let last = match to {
                Some(to) => self.index(to, item)?,
                None => first,
            };
            if !self.ignores && (first < 0 || first > last || last >= size as i64) {
                let message = || "jsonpath array subscript is out of bounds".into();
                return Err(self.fault(INVALID_SUBSCRIPT, message));
            }
            for at in first.max(0)..=last.min(size as i64 - 1) {
                let element = array.and_then(|array| array.at(at)).map_or(item, Item::Json);
                if self.steps(rest, element, self.is_lax, found)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        self.array_size = around;
        Ok(GO_ON)
    }

    fn index(&mut self, expr: &'a Expression, item: Item<'a>) -> Result<i64, Fault> {
        let mut found = Found { items: Vec::new(), first_only: false };
        let _ = self.evaluate(expr, item, &mut found)?;
        let number = match found.items.as_slice() {
            [one] => one.number(),
            _ => None,
        };
        let Some(number) = number else {
            let message = || "jsonpath array subscript is not a single numeric value".into();
            return Err(self.fault(INVALID_SUBSCRIPT, message));
        };
        let whole = number.trunc(0).and_then(|whole| whole.to_i64("integer"));
        let index = whole.ok().filter(|index| i32::try_from(*index).is_ok());
        index.ok_or_else(|| {
            self.fault(INVALID_SUBSCRIPT, || "jsonpath array subscript is out of integer range".into())
        })
    }

    /// `**`: what is at some levels below a value, each before what is within it.
    fn levels(
        &mut self,
        first: u32,
        last: u32,
        rest: &'a [Step],
        item: Item<'a>,
        found: &mut Found<'a>,
    ) -> Result<Flow, Fault> {
        let ignores = std::mem::replace(&mut self.ignores, true);
        let mut flow = GO_ON;
        if first == 0 {
            flow = self.steps(rest, item, self.is_lax, found)?;
        }
        let mut open: Vec<Box<dyn Iterator<Item = Node<'a>> + 'a>> = Vec::new();
        if let Some(node) = item.node().filter(|_| last > 0) {
            open.push(Box::new(node.parts()));
        }
        while flow.is_continue()
            && let Some(parts) = open.last_mut()
        {
            let Some(part) = parts.next() else {
                open.pop();
                continue;
            };
            let level = open.len() as u32;
            let is_leaf_wanted = first == u32::MAX && last == u32::MAX && part.is_scalar();
            if level >= first || is_leaf_wanted {
                flow = self.steps(rest, Item::Json(part), self.is_lax, found)?;
            }
            if level < last && !part.is_scalar() {
                open.push(Box::new(part.parts()));
            }
        }
        self.ignores = ignores;
        Ok(flow)
    }

    fn method(&mut self, method: Method, item: Item<'a>) -> Result<Item<'a>, Fault> {
        let name = method.name();
        match method {
            Method::Type => {
                let name = match item {
                    Item::Json(node) => node.type_name(),
                    Item::Moment(moment) => moment.type_name(),
                };
                return Ok(self.made(|builder| builder.put_string(name)));
            }
            Method::Size => {
                let size = item.node().and_then(Node::as_array).map(|array| array.len());
                if size.is_none() && !self.is_lax {
                    let message = || "jsonpath item method .size() can only be applied to an array".into();
                    return Err(self.fault(ARRAY_NOT_FOUND, message));
                }
                return Ok(self.number(&Numeric::from(size.unwrap_or(1) as i64)));
            }
            Method::Double => {
                return match item.node().map(Node::value) {
                    Some(Value::Number(number)) if number.to_numeric().to_f64().is_finite() => Ok(item),
                    Some(Value::Number(_)) => Err(self.fault(NON_NUMERIC, || {
                        "numeric argument of jsonpath item method .double() is out of range for type double precision"
                            .into()
                    })),
                    Some(Value::String(text)) => match float::parse_f64(text) {
                        Ok(value) if value.is_finite() => Ok(self.number(&Numeric::from_f64(value))),
                        _ => Err(self.fault(NON_NUMERIC, || {
                            "string argument of jsonpath item method .double() is not a valid representation of a double precision number".into()
                        })),
                    },
                    _ => Err(self.fault(NON_NUMERIC, || {
                        "jsonpath item method .double() can only be applied to a string or numeric value".into()
                    })),
                };
            }
            _ => {}
        }
        let Some(number) = item.number() else {
            let message = || format!("jsonpath item method .{name}() can only be applied to a numeric value");
            return Err(self.fault(NON_NUMERIC, message));
        };
        let value = match method {
            Method::Ceiling => number.ceil()?,
            Method::Floor => number.floor()?,
            _ => number.abs(),
        };
        Ok(self.number(&value))
    }

    /// An object for each member.
    fn key_value(&mut self, rest: &'a [Step], item: Item<'a>, found: &mut Found<'a>) -> Result<Flow, Fault> {
        let Some((node, object)) = item.node().and_then(|node| Some((node, node.as_object()?))) else {
            let message = || "jsonpath item method .keyvalue() can only be applied to an object".into();
            return Err(self.fault(OBJECT_NOT_FOUND, message));
        };
        let id = Numeric::from(self.base.1 * 10_000_000_000 + node.offset_in(self.base.0) as i64);
        for (key, value) in object.iter() {
            let mut builder = Builder::default();
            builder.begin_object();
            builder.put_key("key");
            builder.put_string(key);
            builder.put_key("value");
            builder.put_node(value);
            builder.put_key("id");
            builder.put_number(&id);
            builder.close()?;
            let member = self.keep(builder.finish());
            let base = std::mem::replace(&mut self.base, (member, self.objects));
            self.objects += 1;
            let flow = self.steps(rest, Item::Json(member), self.is_lax, found)?;
            self.base = base;
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(GO_ON)
    }

    /// What an operand stands for; arrays are taken apart where `unwraps`, in lax mode.
    fn sequence(
        &mut self,
        expr: &'a Expression,
        item: Item<'a>,
        unwraps: bool,
    ) -> Result<Vec<Item<'a>>, Fault> {
        let mut found = Found { items: Vec::new(), first_only: false };
        let _ = self.evaluate(expr, item, &mut found)?;
        if !(unwraps && self.is_lax && found.items.iter().any(|item| item.is_array())) {
            return Ok(found.items);
        }
        let mut items = Vec::new();
        for item in found.items {
            match item.node() {
                Some(node) if item.is_array() => items.extend(node.parts().map(Item::Json)),
                _ => items.push(item),
            }
        }
        Ok(items)
    }

    fn arithmetic(
        &mut self,
        operator: Operator,
        left: &'a Expression,
        right: &'a Expression,
        item: Item<'a>,
    ) -> Result<Item<'a>, Fault> {
        let left = self.sequence(left, item, true)?;
        let right = self.sequence(right, item, true)?;
        let single = |items: &[Item<'a>], side: &str| {
            match items {
                [one] => one.number(),
                _ => None,
            }
            .ok_or_else(|| {
                let symbol = operator.symbol();
                let message =
                    || format!("{side} operand of jsonpath operator {symbol} is not a single numeric value");
                self.fault(SINGLETON_REQUIRED, message)
            })
        };
        let (left, right) = (single(&left, "left")?, single(&right, "right")?);
        let value = self.computed(match operator {
            Operator::Add => left.add(&right),
            Operator::Subtract => left.sub(&right),
            Operator::Multiply => left.mul(&right),
            Operator::Divide => left.div(&right),
            _ => left.rem(&right),
        })?;
        Ok(self.number(&value))
    }

    fn signed(
        &mut self,
        is_negative: bool,
        operand: &'a Expression,
        rest: &'a [Step],
        item: Item<'a>,
        found: &mut Found<'a>,
    ) -> Result<Flow, Fault> {
        for value in self.sequence(operand, item, true)? {
            let Some(number) = value.number() else {
                if found.first_only && rest.is_empty() {
                    continue;
                }
                let sign = if is_negative { '-' } else { '+' };
                let message = || format!("operand of unary jsonpath operator {sign} is not a numeric value");
                return Err(self.fault(NUMBER_NOT_FOUND, message));
            };
            let value = if is_negative { self.number(&number.neg()) } else { value };
            if self.steps(rest, value, self.is_lax, found)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(GO_ON)
    }

    /// Whether a condition holds; nothing: that is unknown.
    fn condition(&mut self, expr: &'a Expression, item: Item<'a>) -> Result<Option<bool>, Fault> {
        Ok(match &expr.head {
            Head::Binary(Operator::And, left, right) => match self.condition(left, item)? {
                Some(false) => Some(false),
                left => match self.condition(right, item)? {
                    Some(true) => left,
                    right => right,
                },
            },
            Head::Binary(Operator::Or, left, right) => match self.condition(left, item)? {
                Some(true) => Some(true),
                left => match self.condition(right, item)? {
                    Some(false) => left,
                    right => right,
                },
            },
            Head::Not(operand) => self.condition(operand, item)?.map(|truth| !truth),
            Head::IsUnknown(operand) => Some(self.condition(operand, item)?.is_none()),
            Head::Exists(operand) => {
                let mut found = Found { items: Vec::new(), first_only: self.is_lax };
                self.quietly(|search| search.evaluate(operand, item, &mut found))?
                    .map(|_| !found.items.is_empty())
            }
            Head::Binary(operator, left, right) => {
                let unwraps = *operator != Operator::StartsWith;
                let Some(left) = self.quietly(|search| search.sequence(left, item, true))? else {
                    return Ok(None);
                };
                let Some(right) = self.quietly(|search| search.sequence(right, item, unwraps))? else {
                    return Ok(None);
                };
                let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right)));
                self.any_holds(pairs, |search, (left, right)| search.compare(*operator, left, right))?
            }
            Head::LikeRegex(operand, regex) => {
                let Some(items) = self.quietly(|search| search.sequence(operand, item, true))? else {
                    return Ok(None);
                };
                let options = regex.options();
                self.any_holds(items.into_iter(), |search, item| match item.node().and_then(Node::as_str) {
                    Some(text) => matches_regex(search.context, text, &regex.pattern, &options).map(Some),
                    None => Ok(None),
                })?
            }
            _ => unreachable!("the parser has conditions only where they are asked for"),
        })
    }

    /// What a part of a condition finds; nothing after a fault.
    fn quietly<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, Fault>) -> Result<Option<T>, Fault> {
        let before = (self.is_quiet, self.ignores, self.array_size, self.current, self.base);
        self.is_quiet = true;
        let found = run(self);
        (self.is_quiet, self.ignores, self.array_size, self.current, self.base) = before;
        match found {
            Ok(found) => Ok(Some(found)),
            Err(Fault::Quiet) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Whether a condition holds for any of several; in strict mode all must be comparable.
    fn any_holds<T>(
        &self,
        items: impl Iterator<Item = T>,
        holds: impl Fn(&Self, T) -> Result<Option<bool>>,
    ) -> Result<Option<bool>, Fault> {
        let (mut is_unknown, mut is_true) = (false, false);
        for item in items {
            match holds(self, item)? {
                None if !self.is_lax => return Ok(None),
                None => is_unknown = true,
                Some(true) if self.is_lax => return Ok(Some(true)),
                Some(truth) => is_true |= truth,
            }
        }
        Ok(if is_true { Some(true) } else { (!is_unknown).then_some(false) })
    }

    fn compare(&self, operator: Operator, left: Item<'a>, right: Item<'a>) -> Result<Option<bool>> {
        let order = match (left, right) {
            (Item::Moment(left), Item::Moment(right)) => left.compare(right, self.zone)?,
            (Item::Json(left), Item::Json(right)) => {
                if operator == Operator::StartsWith {
                    return Ok(left
                        .as_str()
                        .zip(right.as_str())
                        .map(|(left, right)| left.starts_with(right)));
                }
                if left.is_null() != right.is_null() {
                    return Ok(Some(operator == Operator::NotEqual));
                }
                compare_scalars(left, right)
            }
            (Item::Json(null), _) | (_, Item::Json(null)) if null.is_null() => {
                return Ok(Some(operator == Operator::NotEqual));
            }
            _ => None,
        };
        Ok(order.map(|order| match operator {
            Operator::Equal => order == Ordering::Equal,
            Operator::NotEqual => order != Ordering::Equal,
            Operator::Less => order == Ordering::Less,
            Operator::Greater => order == Ordering::Greater,
            Operator::LessOrEqual => order != Ordering::Greater,
            _ => order != Ordering::Less,
        }))
    }
}
