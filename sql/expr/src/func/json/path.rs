//! The SQL/JSON path evaluator (PostgreSQL's `jsonpath_exec.c`).
//!
//! In lax mode, arrays are unwrapped and non-arrays are wrapped as a step requires, and structural
//! errors such as a missing key yield no items. An error inside a predicate makes the predicate
//! unknown.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::ops::ControlFlow;

use cairn_sql_types::jsonb::{Jsonb, JsonbBuilder, JsonbRef, JsonbValue, compare_scalars};
use cairn_sql_types::jsonpath::{PathExpr, PathHead, PathMethod, PathOperator, PathStep, parse_cached};
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::text::check_length;
use cairn_sql_types::{Result, SqlError, SqlState, TextContext};

use super::conversion::{to_boolean, to_number, to_string};
use super::datetime::JsonDateTime;
use crate::EvalContext;
use crate::func::string::matches_regex;

const ARRAY_NOT_FOUND: SqlState = SqlState(*b"22039");
const OBJECT_NOT_FOUND: SqlState = SqlState(*b"2203C");
const MEMBER_NOT_FOUND: SqlState = SqlState(*b"2203A");
const INVALID_SUBSCRIPT: SqlState = SqlState(*b"22033");
pub(super) const NON_NUMERIC: SqlState = SqlState(*b"22036");
const SINGLETON_REQUIRED: SqlState = SqlState(*b"22038");
const NUMBER_NOT_FOUND: SqlState = SqlState(*b"2203B");

/// Number of steps between checks for cancellation. The running time of a path with several `.**`
/// steps is practically unbounded.
const CANCEL_CHECK_INTERVAL: u64 = 1 << 14;
/// Maximum number of items in a result sequence.
const MAX_RESULT_ITEMS: usize = 20_000_000;

/// Key in the variables object under which a PASSING clause lists the names of its date/time
/// variables, whose values are ISO 8601 strings. No key from a user can contain a zero byte.
pub(super) const DATETIME_VARIABLES: &str = "\0";

/// An item as JSON, and its original value if it is a date/time item.
type TypedItem = (Jsonb, Option<JsonDateTime>);

fn too_complex(problem: &str) -> PathError {
    let message = format!("jsonpath {problem} in this document");
    PathError::Error(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, message))
}

/// A path and the options for evaluating it.
pub struct PathQuery<'a> {
    /// The path in text form.
    pub path: &'a str,
    /// The `vars` argument: an object with the values of the path's variables.
    pub variables: Option<&'a Jsonb>,
    /// The `silent` argument: suppresses structural, numeric and date/time errors.
    pub is_silent: bool,
    /// Comparisons may use the session's time zone (the `_tz` functions).
    pub use_tz: bool,
}

impl PathQuery<'_> {
    /// Returns all items that the path selects.
    pub fn items(&self, context: &EvalContext, document: &Jsonb) -> Result<Vec<Jsonb>> {
        self.execute(context, document, false, |item| item.to_jsonb()).map(|(results, _)| results)
    }

    /// Like [`PathQuery::items`], but distinguishes date/time items from strings.
    pub fn typed_items(&self, context: &EvalContext, document: &Jsonb) -> Result<Vec<TypedItem>> {
        let found = self.execute(context, document, false, |item| match item {
            PathItem::Json(_) => (item.to_jsonb(), None),
            PathItem::DateTime(datetime) => (item.to_jsonb(), Some(datetime)),
        });
        found.map(|(results, _)| results)
    }

    /// Returns whether the path selects any item, or `None` if an error was suppressed.
    pub fn exists(&self, context: &EvalContext, document: &Jsonb) -> Result<Option<bool>> {
        let (results, is_complete) = self.execute(context, document, true, |_| ())?;
        Ok(is_complete.then_some(!results.is_empty()))
    }

    /// Returns the result of a predicate path, which must be a single boolean. `None` means
    /// unknown.
    pub fn matches(&self, context: &EvalContext, document: &Jsonb) -> Result<Option<bool>> {
        if let [results] = self.items(context, document)?.as_slice() {
            match results.root().value() {
                JsonbValue::Bool(value) => return Ok(Some(value)),
                JsonbValue::Null => return Ok(None),
                _ => {}
            }
        }
        if self.is_silent {
            return Ok(None);
        }
        Err(SqlError::new(SINGLETON_REQUIRED, "single boolean result is expected"))
    }

    /// Evaluates the path. Returns the items, and `false` if a suppressed error ended the
    /// evaluation.
    fn execute<T>(
        &self,
        context: &EvalContext,
        document: &Jsonb,
        first_only: bool,
        copy: fn(PathItem<'_>) -> T,
    ) -> Result<(Vec<T>, bool)> {
        let path = parse_cached(self.path)?;
        let variables = self.variables.map(Jsonb::root);
        if variables.is_some_and(|variables| variables.as_object().is_none()) {
            return Err(SqlError::new(
                SqlState::INVALID_PARAMETER_VALUE,
                "\"vars\" argument is not an object",
            )
            .detail("Jsonpath parameters should be encoded as key-value pairs of \"vars\" object."));
        }
        let arena = ValueArena::default();
        let root = document.root();
        let mut evaluator = PathEvaluator {
            is_lax: !path.is_strict,
            ignore_structural: !path.is_strict,
            root,
            variables,
            current: PathItem::Json(root),
            base: (root, 0),
            next_document_id: 1 + i64::from(variables.is_some()),
            array_size: 0,
            suppress_errors: self.is_silent,
            zone: self.use_tz.then_some(&*context.text),
            arena_tail: &arena.0,
            step_count: 0,
            context,
        };
        let mut results = ResultSequence { items: Vec::new(), first_only: first_only && evaluator.is_lax };
        let is_complete = match evaluator.evaluate(&path.root, PathItem::Json(root), &mut results) {
            Ok(_) => true,
            Err(PathError::Suppressed) => false,
            Err(PathError::Error(error)) => return Err(error),
        };
        // Each item is copied with all its descendants, so check the total size first.
        check_length(results.items.iter().filter_map(|item| item.node()).map(JsonbRef::size).sum())?;
        Ok((results.items.iter().copied().map(copy).collect(), is_complete))
    }
}

/// An item of an SQL/JSON sequence.
#[derive(Clone, Copy)]
enum PathItem<'a> {
    Json(JsonbRef<'a>),
    DateTime(JsonDateTime),
}

impl<'a> PathItem<'a> {
    fn node(self) -> Option<JsonbRef<'a>> {
        match self {
            PathItem::Json(node) => Some(node),
            PathItem::DateTime(_) => None,
        }
    }

    fn to_jsonb(self) -> Jsonb {
        match self {
            PathItem::Json(node) => node.to_jsonb(),
            PathItem::DateTime(datetime) => {
                let mut builder = JsonbBuilder::default();
                builder.put_string(&datetime.to_string());
                builder.finish()
            }
        }
    }

    fn number(self) -> Option<Numeric> {
        match self.node()?.value() {
            JsonbValue::Number(number) => Some(number.to_numeric()),
            _ => None,
        }
    }

    fn is_array(self) -> bool {
        self.node().is_some_and(|node| node.as_array().is_some())
    }
}

/// The result sequence being collected.
struct ResultSequence<'a> {
    items: Vec<PathItem<'a>>,
    /// Stop after the first item.
    first_only: bool,
}

/// `Break` stops the evaluation early.
type Flow = ControlFlow<()>;

const CONTINUE: Flow = ControlFlow::Continue(());

enum PathError {
    /// An error that is suppressed, in silent mode or inside a predicate.
    Suppressed,
    Error(SqlError),
}

impl From<SqlError> for PathError {
    fn from(error: SqlError) -> PathError {
        PathError::Error(error)
    }
}

/// Owns the values computed during an evaluation. It is an append-only linked list, so references
/// to them remain valid until the evaluation ends.
#[derive(Default)]
struct ValueArena(OnceCell<Box<ArenaNode>>);

struct ArenaNode {
    value: Jsonb,
    next: OnceCell<Box<ArenaNode>>,
}

impl Drop for ValueArena {
    /// Drops the list iteratively, because recursion could overflow the stack.
    fn drop(&mut self) {
        let mut next = self.0.take();
        while let Some(mut link) = next {
            next = link.next.take();
        }
    }
}

/// State of one path evaluation.
struct PathEvaluator<'a> {
    is_lax: bool,
    /// Structural errors yield no items. Set in lax mode and after `.**`.
    ignore_structural: bool,
    root: JsonbRef<'a>,
    variables: Option<JsonbRef<'a>>,
    /// The value of `@`.
    current: PathItem<'a>,
    /// The document that contains the current item, and its ID. `.keyvalue()` derives unique object
    /// IDs from them.
    base: (JsonbRef<'a>, i64),
    /// ID for the next document that `.keyvalue()` generates.
    next_document_id: i64,
    /// Length of the innermost array being subscripted. `last` evaluates to one less.
    array_size: usize,
    suppress_errors: bool,
    /// The session's time zone settings, for the `_tz` functions.
    zone: Option<&'a TextContext>,
    arena_tail: &'a OnceCell<Box<ArenaNode>>,
    step_count: u64,
    context: &'a EvalContext,
}

impl<'a> PathEvaluator<'a> {
    fn allocate(&mut self, value: Jsonb) -> JsonbRef<'a> {
        let link = self.arena_tail.get_or_init(|| Box::new(ArenaNode { value, next: OnceCell::new() }));
        self.arena_tail = &link.next;
        link.value.root()
    }

    fn build_item(&mut self, put: impl FnOnce(&mut JsonbBuilder)) -> PathItem<'a> {
        let mut builder = JsonbBuilder::default();
        put(&mut builder);
        PathItem::Json(self.allocate(builder.finish()))
    }

    fn number(&mut self, value: &Numeric) -> PathItem<'a> {
        self.build_item(|builder| builder.put_number(value))
    }

    #[cold]
    fn path_error(&self, state: SqlState, message: impl FnOnce() -> String) -> PathError {
        if self.suppress_errors {
            PathError::Suppressed
        } else {
            PathError::Error(SqlError::new(state, message()))
        }
    }

    /// Converts the error of a numeric or date/time operation into a suppressible one.
    fn suppressible<T>(&self, result: Result<T>) -> Result<T, PathError> {
        result.map_err(
            |error| if self.suppress_errors { PathError::Suppressed } else { PathError::Error(error) },
        )
    }

    fn evaluate(
        &mut self,
        expr: &'a PathExpr,
        item: PathItem<'a>,
        results: &mut ResultSequence<'a>,
    ) -> Result<Flow, PathError> {
        let base = self.base;
        let begin = match &expr.head {
            PathHead::Root => {
                self.base = (self.root, 0);
                PathItem::Json(self.root)
            }
            PathHead::Current => self.current,
            PathHead::Last => self.number(&Numeric::from(self.array_size as i64 - 1)),
            PathHead::Literal(value) => PathItem::Json(value.root()),
            PathHead::Variable(name) => {
                let variable = self.variables.and_then(|variables| variables.as_object()?.get(name));
                let Some(value) = variable else {
                    let message = format!("could not find jsonpath variable \"{name}\"");
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message).into());
                };
                self.base = (self.variables.expect("the variable was found in `vars`"), 1);
                let datetimes =
                    self.base.0.as_object().and_then(|variables| variables.get(DATETIME_VARIABLES));
                let is_datetime = datetimes
                    .is_some_and(|names| names.children().any(|other| other.as_str() == Some(&**name)));
                match value.as_str().filter(|_| is_datetime) {
                    Some(text) => PathItem::DateTime(self.suppressible(JsonDateTime::parse(text, None))?),
                    None => PathItem::Json(value),
                }
            }
            PathHead::Binary(operator, left, right) if operator.is_arithmetic() => {
                self.eval_arithmetic(*operator, left, right, item)?
            }
            PathHead::Signed(is_negative, operand) => {
                return self.eval_unary(*is_negative, operand, &expr.steps, item, results);
            }
            _ => {
                let truth = self.eval_predicate(expr, item)?;
                self.build_item(|builder| match truth {
                    Some(truth) => builder.put_bool(truth),
                    None => builder.put_null(),
                })
            }
        };
        let flow = self.apply_steps(&expr.steps, begin, self.is_lax, results);
        self.base = base;
        flow
    }

    /// Applies `steps` to `item`. With `unwrap_arrays`, a step that does not operate on arrays is
    /// applied to each element of an array.
    fn apply_steps(
        &mut self,
        steps: &'a [PathStep],
        item: PathItem<'a>,
        unwrap_arrays: bool,
        results: &mut ResultSequence<'a>,
    ) -> Result<Flow, PathError> {
        self.step_count += 1;
        if self.step_count.is_multiple_of(CANCEL_CHECK_INTERVAL) {
            self.context.check_cancel()?;
        }
        let Some((step, rest)) = steps.split_first() else {
            if results.items.len() == MAX_RESULT_ITEMS {
                return Err(too_complex("selects too many items"));
            }
            results.items.push(item);
            return Ok(if results.first_only { ControlFlow::Break(()) } else { CONTINUE });
        };
        let is_for_arrays = match step {
            PathStep::AnyElement | PathStep::Elements(_) | PathStep::Any { .. } => true,
            PathStep::Method(method, _) => matches!(method, PathMethod::Type | PathMethod::Size),
            _ => false,
        };
        if unwrap_arrays && !is_for_arrays && item.is_array() {
            return self.for_each_child(item, |evaluator, element| {
                evaluator.apply_steps(steps, element, false, results)
            });
        }
        let next = match step {
            PathStep::Key(key) => {
                let Some(object) = item.node().and_then(JsonbRef::as_object) else {
                    return self.structural_error(
                        MEMBER_NOT_FOUND,
                        "jsonpath member accessor can only be applied to an object",
                    );
                };
                match object.get(key) {
                    Some(value) => PathItem::Json(value),
                    None if self.ignore_structural => return Ok(CONTINUE),
                    None => {
                        let message = || format!("JSON object does not contain key \"{key}\"");
                        return Err(self.path_error(MEMBER_NOT_FOUND, message));
                    }
                }
            }
            PathStep::AnyKey => {
                if item.node().and_then(JsonbRef::as_object).is_none() {
                    let message = "jsonpath wildcard member accessor can only be applied to an object";
                    return self.structural_error(OBJECT_NOT_FOUND, message);
                }
                return self.for_each_child(item, |evaluator, value| {
                    evaluator.apply_steps(rest, value, evaluator.is_lax, results)
                });
            }
            PathStep::AnyElement => {
                if item.is_array() {
                    return self.for_each_child(item, |evaluator, element| {
                        evaluator.apply_steps(rest, element, evaluator.is_lax, results)
                    });
                }
                if !self.is_lax {
                    let message = "jsonpath wildcard array accessor can only be applied to an array";
                    return self.structural_error(ARRAY_NOT_FOUND, message);
                }
                item
            }
            PathStep::Elements(elements) => return self.apply_subscripts(elements, rest, item, results),
            PathStep::Any { first, last } => return self.apply_recursive(*first, *last, rest, item, results),
            PathStep::Filter(condition) => {
                let current = std::mem::replace(&mut self.current, item);
                let truth = self.eval_predicate(condition, item);
                self.current = current;
                if truth? != Some(true) {
                    return Ok(CONTINUE);
                }
                item
            }
            PathStep::Method(PathMethod::KeyValue, _) => return self.key_value(rest, item, results),
            PathStep::Method(method, args) if method.is_datetime() => {
                let Some(text) = item.node().and_then(JsonbRef::as_str) else {
                    let message = || {
                        format!("jsonpath item method .{}() can only be applied to a string", method.name())
                    };
                    return Err(self.path_error(super::datetime::INVALID_DATETIME_ARG, message));
                };
                let converted = JsonDateTime::convert(
                    text,
                    *method,
                    args.first().copied(),
                    self.context,
                    self.zone.is_some(),
                );
                PathItem::DateTime(self.suppressible(converted?)?)
            }
            PathStep::Method(method, args) => self.apply_method(*method, args, item)?,
            PathStep::DateTime(template) => {
                let Some(text) = item.node().and_then(JsonbRef::as_str) else {
                    let message = "jsonpath item method .datetime() can only be applied to a string";
                    return Err(self.path_error(super::datetime::INVALID_DATETIME_ARG, || message.into()));
                };
                PathItem::DateTime(self.suppressible(JsonDateTime::parse(text, template.as_deref()))?)
            }
        };
        self.apply_steps(rest, next, self.is_lax, results)
    }

    /// Handles a step applied to the wrong kind of item: yields nothing, or an error unless
    /// structural errors are ignored.
    fn structural_error(&self, state: SqlState, message: &str) -> Result<Flow, PathError> {
        if self.ignore_structural { Ok(CONTINUE) } else { Err(self.path_error(state, || message.to_owned())) }
    }

    /// Calls `visit` for each element or member value of a container.
    fn for_each_child(
        &mut self,
        item: PathItem<'a>,
        mut visit: impl FnMut(&mut Self, PathItem<'a>) -> Result<Flow, PathError>,
    ) -> Result<Flow, PathError> {
        for part in item.node().into_iter().flat_map(JsonbRef::children) {
            if visit(self, PathItem::Json(part))?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(CONTINUE)
    }

    fn apply_subscripts(
        &mut self,
        elements: &'a [(PathExpr, Option<PathExpr>)],
        rest: &'a [PathStep],
        item: PathItem<'a>,
        results: &mut ResultSequence<'a>,
    ) -> Result<Flow, PathError> {
        let array = item.node().and_then(JsonbRef::as_array);
        if array.is_none() && !self.is_lax {
            return self.structural_error(
                ARRAY_NOT_FOUND,
                "jsonpath array accessor can only be applied to an array",
            );
        }
        let size = array.map_or(1, |array| array.len());
        let outer_size = std::mem::replace(&mut self.array_size, size);
        for (from, to) in elements {
            let first = self.eval_subscript(from, item)?;
            let last = match to {
                Some(to) => self.eval_subscript(to, item)?,
                None => first,
            };
            if !self.ignore_structural && (first < 0 || first > last || last >= size as i64) {
                let message = || "jsonpath array subscript is out of bounds".into();
                return Err(self.path_error(INVALID_SUBSCRIPT, message));
            }
            for at in first.max(0)..=last.min(size as i64 - 1) {
                let element = array.and_then(|array| array.at(at)).map_or(item, PathItem::Json);
                if self.apply_steps(rest, element, self.is_lax, results)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        self.array_size = outer_size;
        Ok(CONTINUE)
    }

    fn eval_subscript(&mut self, expr: &'a PathExpr, item: PathItem<'a>) -> Result<i64, PathError> {
        let mut results = ResultSequence { items: Vec::new(), first_only: false };
        let _ = self.evaluate(expr, item, &mut results)?;
        let number = match results.items.as_slice() {
            [one] => one.number(),
            _ => None,
        };
        let Some(number) = number else {
            let message = || "jsonpath array subscript is not a single numeric value".into();
            return Err(self.path_error(INVALID_SUBSCRIPT, message));
        };
        let whole = number.trunc(0).and_then(|whole| whole.to_i64("integer"));
        let index = whole.ok().filter(|index| i32::try_from(*index).is_ok());
        index.ok_or_else(|| {
            self.path_error(INVALID_SUBSCRIPT, || "jsonpath array subscript is out of integer range".into())
        })
    }

    /// `.**{first to last}`: visits the descendants at those depths, in pre-order.
    fn apply_recursive(
        &mut self,
        first: u32,
        last: u32,
        rest: &'a [PathStep],
        item: PathItem<'a>,
        results: &mut ResultSequence<'a>,
    ) -> Result<Flow, PathError> {
        let saved_ignore = std::mem::replace(&mut self.ignore_structural, true);
        let mut flow = CONTINUE;
        if first == 0 {
            flow = self.apply_steps(rest, item, self.is_lax, results)?;
        }
        let mut open: Vec<Box<dyn Iterator<Item = JsonbRef<'a>> + 'a>> = Vec::new();
        if let Some(node) = item.node().filter(|_| last > 0) {
            open.push(Box::new(node.children()));
        }
        while flow.is_continue()
            && let Some(parts) = open.last_mut()
        {
            let Some(part) = parts.next() else {
                open.pop();
                continue;
            };
            let level = open.len() as u32;
            let is_selected_leaf = first == u32::MAX && last == u32::MAX && part.is_scalar();
            if level >= first || is_selected_leaf {
                flow = self.apply_steps(rest, PathItem::Json(part), self.is_lax, results)?;
            }
            if level < last && !part.is_scalar() {
                open.push(Box::new(part.children()));
            }
        }
        self.ignore_structural = saved_ignore;
        Ok(flow)
    }

    fn apply_method(
        &mut self,
        method: PathMethod,
        args: &[i64],
        item: PathItem<'a>,
    ) -> Result<PathItem<'a>, PathError> {
        let name = method.name();
        match method {
            PathMethod::Type => {
                let name = match item {
                    PathItem::Json(node) => node.type_name(),
                    PathItem::DateTime(datetime) => datetime.type_name(),
                };
                return Ok(self.build_item(|builder| builder.put_string(name)));
            }
            PathMethod::Size => {
                let size = item.node().and_then(JsonbRef::as_array).map(|array| array.len());
                if size.is_none() && !self.is_lax {
                    let message = || "jsonpath item method .size() can only be applied to an array".into();
                    return Err(self.path_error(ARRAY_NOT_FOUND, message));
                }
                return Ok(self.number(&Numeric::from(size.unwrap_or(1) as i64)));
            }
            PathMethod::Double
            | PathMethod::Number
            | PathMethod::Decimal
            | PathMethod::Integer
            | PathMethod::BigInt => {
                let number = self.suppressible(to_number(method, args, item.node()))?;
                return Ok(self.number(&number));
            }
            PathMethod::Boolean => {
                let truth = self.suppressible(to_boolean(item.node()))?;
                return Ok(self.build_item(|builder| builder.put_bool(truth)));
            }
            PathMethod::String => {
                let text = match item {
                    PathItem::Json(node) => self.suppressible(to_string(node))?,
                    PathItem::DateTime(datetime) => datetime.to_string(),
                };
                return Ok(self.build_item(|builder| builder.put_string(&text)));
            }
            _ => {}
        }
        let Some(number) = item.number() else {
            let message = || format!("jsonpath item method .{name}() can only be applied to a numeric value");
            return Err(self.path_error(NON_NUMERIC, message));
        };
        let value = match method {
            PathMethod::Ceiling => number.ceil()?,
            PathMethod::Floor => number.floor()?,
            _ => number.abs(),
        };
        Ok(self.number(&value))
    }

    /// `.keyvalue()`: generates a `{key, value, id}` object for each member.
    fn key_value(
        &mut self,
        rest: &'a [PathStep],
        item: PathItem<'a>,
        results: &mut ResultSequence<'a>,
    ) -> Result<Flow, PathError> {
        let Some((node, object)) = item.node().and_then(|node| Some((node, node.as_object()?))) else {
            let message = || "jsonpath item method .keyvalue() can only be applied to an object".into();
            return Err(self.path_error(OBJECT_NOT_FOUND, message));
        };
        let id = Numeric::from(self.base.1 * 10_000_000_000 + node.offset_in(self.base.0) as i64);
        for (key, value) in object.iter() {
            let mut builder = JsonbBuilder::default();
            builder.begin_object();
            builder.put_key("key");
            builder.put_string(key);
            builder.put_key("value");
            builder.put_node(value);
            builder.put_key("id");
            builder.put_number(&id);
            builder.close()?;
            let member = self.allocate(builder.finish());
            let base = std::mem::replace(&mut self.base, (member, self.next_document_id));
            self.next_document_id += 1;
            let flow = self.apply_steps(rest, PathItem::Json(member), self.is_lax, results)?;
            self.base = base;
            if flow.is_break() {
                return Ok(flow);
            }
        }
        Ok(CONTINUE)
    }

    /// Evaluates an operand to a sequence. In lax mode, `unwrap_arrays` replaces arrays with their
    /// elements.
    fn eval_operand(
        &mut self,
        expr: &'a PathExpr,
        item: PathItem<'a>,
        unwrap_arrays: bool,
    ) -> Result<Vec<PathItem<'a>>, PathError> {
        let mut results = ResultSequence { items: Vec::new(), first_only: false };
        let _ = self.evaluate(expr, item, &mut results)?;
        if !(unwrap_arrays && self.is_lax && results.items.iter().any(|item| item.is_array())) {
            return Ok(results.items);
        }
        let mut items = Vec::new();
        for item in results.items {
            match item.node() {
                Some(node) if item.is_array() => items.extend(node.children().map(PathItem::Json)),
                _ => items.push(item),
            }
        }
        Ok(items)
    }

    fn eval_arithmetic(
        &mut self,
        operator: PathOperator,
        left: &'a PathExpr,
        right: &'a PathExpr,
        item: PathItem<'a>,
    ) -> Result<PathItem<'a>, PathError> {
        let left = self.eval_operand(left, item, true)?;
        let right = self.eval_operand(right, item, true)?;
        let single = |items: &[PathItem<'a>], side: &str| {
            match items {
                [one] => one.number(),
                _ => None,
            }
            .ok_or_else(|| {
                let symbol = operator.symbol();
                let message =
                    || format!("{side} operand of jsonpath operator {symbol} is not a single numeric value");
                self.path_error(SINGLETON_REQUIRED, message)
            })
        };
        let (left, right) = (single(&left, "left")?, single(&right, "right")?);
        let value = self.suppressible(match operator {
            PathOperator::Add => left.add(&right),
            PathOperator::Subtract => left.sub(&right),
            PathOperator::Multiply => left.mul(&right),
            PathOperator::Divide => left.div(&right),
            _ => left.rem(&right),
        })?;
        Ok(self.number(&value))
    }

    fn eval_unary(
        &mut self,
        is_negative: bool,
        operand: &'a PathExpr,
        rest: &'a [PathStep],
        item: PathItem<'a>,
        results: &mut ResultSequence<'a>,
    ) -> Result<Flow, PathError> {
        for value in self.eval_operand(operand, item, true)? {
            let Some(number) = value.number() else {
                if results.first_only && rest.is_empty() {
                    continue;
                }
                let sign = if is_negative { '-' } else { '+' };
                let message = || format!("operand of unary jsonpath operator {sign} is not a numeric value");
                return Err(self.path_error(NUMBER_NOT_FOUND, message));
            };
            let value = if is_negative { self.number(&number.neg()) } else { value };
            if self.apply_steps(rest, value, self.is_lax, results)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(CONTINUE)
    }

    /// Evaluates a predicate. `None` means unknown.
    fn eval_predicate(&mut self, expr: &'a PathExpr, item: PathItem<'a>) -> Result<Option<bool>, PathError> {
        Ok(match &expr.head {
            PathHead::Binary(PathOperator::And, left, right) => match self.eval_predicate(left, item)? {
                Some(false) => Some(false),
                left => match self.eval_predicate(right, item)? {
                    Some(true) => left,
                    right => right,
                },
            },
            PathHead::Binary(PathOperator::Or, left, right) => match self.eval_predicate(left, item)? {
                Some(true) => Some(true),
                left => match self.eval_predicate(right, item)? {
                    Some(false) => left,
                    right => right,
                },
            },
            PathHead::Not(operand) => self.eval_predicate(operand, item)?.map(|truth| !truth),
            PathHead::IsUnknown(operand) => Some(self.eval_predicate(operand, item)?.is_none()),
            PathHead::Exists(operand) => {
                let mut results = ResultSequence { items: Vec::new(), first_only: self.is_lax };
                self.with_errors_suppressed(|evaluator| evaluator.evaluate(operand, item, &mut results))?
                    .map(|_| !results.items.is_empty())
            }
            PathHead::Binary(operator, left, right) => {
                let unwrap_arrays = *operator != PathOperator::StartsWith;
                let Some(left) =
                    self.with_errors_suppressed(|evaluator| evaluator.eval_operand(left, item, true))?
                else {
                    return Ok(None);
                };
                let Some(right) = self
                    .with_errors_suppressed(|evaluator| evaluator.eval_operand(right, item, unwrap_arrays))?
                else {
                    return Ok(None);
                };
                let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (*left, *right)));
                self.any_holds(pairs, |evaluator, (left, right)| evaluator.compare(*operator, left, right))?
            }
            PathHead::LikeRegex(operand, regex) => {
                let Some(items) =
                    self.with_errors_suppressed(|evaluator| evaluator.eval_operand(operand, item, true))?
                else {
                    return Ok(None);
                };
                let options = regex.options();
                self.any_holds(items.into_iter(), |evaluator, item| {
                    match item.node().and_then(JsonbRef::as_str) {
                        Some(text) => {
                            matches_regex(evaluator.context, text, &regex.pattern, &options).map(Some)
                        }
                        None => Ok(None),
                    }
                })?
            }
            _ => unreachable!("the parser accepts only predicates here"),
        })
    }

    /// Runs an operand of a predicate with errors suppressed. Returns `None` if one occurred.
    fn with_errors_suppressed<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<T, PathError>,
    ) -> Result<Option<T>, PathError> {
        let before = (self.suppress_errors, self.ignore_structural, self.array_size, self.current, self.base);
        self.suppress_errors = true;
        let results = run(self);
        (self.suppress_errors, self.ignore_structural, self.array_size, self.current, self.base) = before;
        match results {
            Ok(results) => Ok(Some(results)),
            Err(PathError::Suppressed) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the predicate is true for any of the items. In strict mode, one unknown
    /// result makes the whole result unknown.
    fn any_holds<T>(
        &self,
        items: impl Iterator<Item = T>,
        holds: impl Fn(&Self, T) -> Result<Option<bool>>,
    ) -> Result<Option<bool>, PathError> {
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

    fn compare(
        &self,
        operator: PathOperator,
        left: PathItem<'a>,
        right: PathItem<'a>,
    ) -> Result<Option<bool>> {
        let order = match (left, right) {
            (PathItem::DateTime(left), PathItem::DateTime(right)) => left.compare(right, self.zone)?,
            (PathItem::Json(left), PathItem::Json(right)) => {
                if operator == PathOperator::StartsWith {
                    return Ok(left
                        .as_str()
                        .zip(right.as_str())
                        .map(|(left, right)| left.starts_with(right)));
                }
                if left.is_null() != right.is_null() {
                    return Ok(Some(operator == PathOperator::NotEqual));
                }
                compare_scalars(left, right)
            }
            (PathItem::Json(null), _) | (_, PathItem::Json(null)) if null.is_null() => {
                return Ok(Some(operator == PathOperator::NotEqual));
            }
            _ => None,
        };
        Ok(order.map(|order| match operator {
            PathOperator::Equal => order == Ordering::Equal,
            PathOperator::NotEqual => order != Ordering::Equal,
            PathOperator::Less => order == Ordering::Less,
            PathOperator::Greater => order == Ordering::Greater,
            PathOperator::LessOrEqual => order != Ordering::Greater,
            _ => order != Ordering::Less,
        }))
    }
}
