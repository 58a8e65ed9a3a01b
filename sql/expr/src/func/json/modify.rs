//! Functions and operators that return a modified copy of a JSON value: concatenation, deletion,
//! `jsonb_set`, `jsonb_insert`, subscripted assignment, `json[b]_strip_nulls` and `jsonb_pretty`.

use std::fmt::Write as _;

use cairn_sql_types::builtin::{Bool, Int4, Json, Jsonb, Text, TextArray};
use cairn_sql_types::json::{self, write_string};
use cairn_sql_types::jsonb::{self, JsonbBuilder, JsonbRef, JsonbValue};
use cairn_sql_types::text::check_length;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt};

use super::access::{invalid_parameter, jsonb_root};
use super::{Body, Builtin};
use crate::func::args::{array, boolean, int4, text};

fn build_jsonb(build: impl FnOnce(&mut JsonbBuilder) -> Result<()>) -> Result<Datum> {
    let mut builder = JsonbBuilder::default();
    build(&mut builder)?;
    Ok(Datum::Jsonb(builder.finish()))
}

/// `||`: merges two objects. Otherwise concatenates the operands as arrays, treating a non-array as
/// a one-element array.
fn concat(left: JsonbRef<'_>, right: JsonbRef<'_>) -> Result<Datum> {
    build_jsonb(|builder| {
        if let (Some(left), Some(right)) = (left.as_object(), right.as_object()) {
            builder.begin_object();
            for (key, value) in left.iter().chain(right.iter()) {
                builder.put_key(key);
                builder.put_node(value);
            }
        } else {
            builder.begin_array();
            for side in [left, right] {
                match side.as_array() {
                    Some(elements) => elements.iter().for_each(|element| builder.put_node(element)),
                    None => builder.put_node(side),
                }
            }
        }
        builder.close()
    })
}

/// Removes the object members whose key, or the string elements whose value, satisfies
/// `should_delete`.
fn delete_matching(document: JsonbRef<'_>, should_delete: impl Fn(&str) -> bool) -> Result<Datum> {
    build_jsonb(|builder| match document.value() {
        JsonbValue::Object(object) => {
            builder.begin_object();
            for (key, value) in object.iter().filter(|(key, _)| !should_delete(key)) {
                builder.put_key(key);
                builder.put_node(value);
            }
            builder.close()
        }
        JsonbValue::Array(elements) => {
            builder.begin_array();
            let remaining = elements.iter().filter(|element| !element.as_str().is_some_and(&should_delete));
            remaining.for_each(|element| builder.put_node(element));
            builder.close()
        }
        _ => Err(invalid_parameter("cannot delete from scalar")),
    })
}

fn delete_element(document: JsonbRef<'_>, at: i32) -> Result<Datum> {
    let elements = match document.value() {
        JsonbValue::Array(elements) => elements,
        JsonbValue::Object(_) => {
            return Err(invalid_parameter("cannot delete from object using integer index"));
        }
        _ => return Err(invalid_parameter("cannot delete from scalar")),
    };
    let deleted = if at < 0 { i64::from(at) + elements.len() as i64 } else { at.into() };
    build_jsonb(|builder| {
        builder.begin_array();
        let remaining = elements.iter().zip(0i64..).filter(|(_, at)| *at != deleted);
        remaining.for_each(|(element, _)| builder.put_node(element));
        builder.close()
    })
}

/// The operation to perform at the end of a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PathOp {
    /// Replaces an existing value.
    Replace,
    /// Replaces the value, or adds it if only the last path step is missing.
    Set,
    /// Like `Set`, but also creates missing intermediate containers. Used for subscripted
    /// assignment.
    Assign,
    Delete,
    InsertBefore,
    InsertAfter,
}

/// Copies a document into a builder and applies `op` at `path`, like PostgreSQL's `setPath`.
struct PathEdit<'a> {
    path: &'a [Datum],
    value: Option<JsonbRef<'a>>,
    op: PathOp,
}

impl PathEdit<'_> {
    fn put_value(&self, builder: &mut JsonbBuilder) {
        if let Some(value) = self.value {
            builder.put_node(value);
        }
    }

    /// Returns whether the operation adds the value if the target does not exist.
    fn creates(&self) -> bool {
        !matches!(self.op, PathOp::Replace | PathOp::Delete)
    }

    fn apply(&self, node: JsonbRef<'_>, level: usize, builder: &mut JsonbBuilder) -> Result<()> {
        let Some(step) = self.path.get(level) else {
            builder.put_node(node);
            return Ok(());
        };
        let step = step.as_str().ok_or_else(|| {
            let message = format!("path element at position {} is null", level + 1);
            SqlError::new(SqlState::NULL_NOT_ALLOWED, message)
        })?;
        match node.value() {
            JsonbValue::Object(object) => self.apply_to_object(object, step, level, builder),
            JsonbValue::Array(array) => self.apply_to_array(array, step, level, builder),
            _ if self.op == PathOp::Assign => Err(invalid_parameter("cannot replace existing key")
                .detail("The path assumes key is a composite object, but it is a scalar value.")),
            _ => {
                builder.put_node(node);
                Ok(())
            }
        }
    }

    fn apply_to_object(
        &self,
        object: jsonb::JsonbObject<'_>,
        step: &str,
        level: usize,
        builder: &mut JsonbBuilder,
    ) -> Result<()> {
        let is_last = level + 1 == self.path.len();
        builder.begin_object();
        for (key, value) in object.iter() {
            if key != step {
                builder.put_key(key);
                builder.put_node(value);
                continue;
            }
            if !is_last {
                builder.put_key(key);
                self.apply(value, level + 1, builder)?;
                continue;
            }
            match self.op {
                PathOp::Delete => {}
                PathOp::InsertBefore | PathOp::InsertAfter => {
                    return Err(invalid_parameter("cannot replace existing key")
                        .hint("Try using the function jsonb_set to replace key value."));
                }
                PathOp::Replace | PathOp::Set | PathOp::Assign => {
                    builder.put_key(key);
                    self.put_value(builder);
                }
            }
        }
        if object.get(step).is_none() {
            if is_last && self.creates() {
                builder.put_key(step);
                self.put_value(builder);
            } else if self.op == PathOp::Assign {
                builder.put_key(step);
                self.create_path(level + 1, builder)?;
            }
        }
        builder.close()
    }

    fn apply_to_array(
        &self,
        array: jsonb::JsonbArray<'_>,
        step: &str,
        level: usize,
        builder: &mut JsonbBuilder,
    ) -> Result<()> {
        let is_last = level + 1 == self.path.len();
        let count = array.len() as i64;
        let Some(index) = jsonb::parse_path_index(step) else {
            let message = format!("path element at position {} is not an integer: \"{step}\"", level + 1);
            return Err(SqlError::new(SqlState::INVALID_TEXT, message));
        };
        let mut at = if index < 0 { index + count } else { index };
        if at < 0 && self.op == PathOp::Assign {
            let message = format!("path element at position {} is out of range: {index}", level + 1);
            return Err(invalid_parameter(message));
        }
        if self.op != PathOp::Assign {
            at = at.min(count);
        }
        builder.begin_array();
        if at < 0 && is_last && self.creates() {
            self.put_value(builder);
        }
        for (element, i) in array.iter().zip(0i64..) {
            if i != at {
                builder.put_node(element);
                continue;
            }
            if !is_last {
                self.apply(element, level + 1, builder)?;
                continue;
            }
            match self.op {
                PathOp::Delete => {}
                PathOp::Replace | PathOp::Set | PathOp::Assign => self.put_value(builder),
                PathOp::InsertBefore => {
                    self.put_value(builder);
                    builder.put_node(element);
                }
                PathOp::InsertAfter => {
                    builder.put_node(element);
                    self.put_value(builder);
                }
            }
        }
        if at >= count && (is_last && self.creates() || self.op == PathOp::Assign) {
            put_nulls(at - count, builder)?;
            if is_last { self.put_value(builder) } else { self.create_path(level + 1, builder)? }
        }
        builder.close()
    }

    /// Creates the containers for the path steps from `level` on, with the value innermost.
    fn create_path(&self, level: usize, builder: &mut JsonbBuilder) -> Result<()> {
        let mut open = 0;
        for step in self.path[level..].iter().map_while(Datum::as_str) {
            interrupt::checkpoint();
            match jsonb::parse_path_index(step) {
                Some(at) => {
                    builder.begin_array();
                    put_nulls(at, builder)?;
                }
                None => {
                    builder.begin_object();
                    builder.put_key(step);
                }
            }
            open += 1;
        }
        self.put_value(builder);
        (0..open).try_for_each(|_| builder.close())
    }
}

/// Maximum number of nulls with which an assignment pads an array. Each takes about 30 bytes while
/// the document is built.
const MAX_NULL_PADDING: i64 = 0x00ff_ffff;

/// Appends `count` nulls, to pad an array up to the assigned index.
fn put_nulls(count: i64, builder: &mut JsonbBuilder) -> Result<()> {
    if count > 0 && count + builder.size() as i64 > MAX_NULL_PADDING {
        let message =
            format!("number of jsonb array elements exceeds the maximum allowed ({MAX_NULL_PADDING})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    (0..count).for_each(|_| builder.put_null());
    Ok(())
}

fn edit_path(document: &Datum, path: &Datum, value: Option<&Datum>, op: PathOp) -> Result<Datum> {
    let root = jsonb_root(document);
    let path = &array(path).items;
    if root.is_scalar() {
        let verb = if op == PathOp::Delete { "delete" } else { "set" };
        return Err(invalid_parameter(format!("cannot {verb} path in scalar")));
    }
    let is_empty = root.children().next().is_none();
    if path.is_empty() || is_empty && matches!(op, PathOp::Replace | PathOp::Delete) {
        return Ok(document.clone());
    }
    build_jsonb(|builder| PathEdit { path, value: value.map(jsonb_root), op }.apply(root, 0, builder))
}

fn set_lax(args: &[Datum]) -> Result<Datum> {
    if args[..2].iter().any(Datum::is_null) || args.get(3).is_some_and(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let treatment = match args.get(4) {
        Some(treatment) => treatment.as_str(),
        None => Some("use_json_null"),
    };
    let op = set_op(args);
    match treatment {
        Some(_) if !args[2].is_null() => edit_path(&args[0], &args[1], Some(&args[2]), op),
        Some("raise_exception") => {
            let hint = "To avoid, either change the null_value_treatment argument or ensure that an SQL NULL is not passed.";
            Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "JSON value must not be null")
                .detail("Exception was raised because null_value_treatment is \"raise_exception\".")
                .hint(hint))
        }
        Some("use_json_null") => edit_path(&args[0], &args[1], Some(&json_null()?), op),
        Some("delete_key") => edit_path(&args[0], &args[1], None, PathOp::Delete),
        Some("return_target") => Ok(args[0].clone()),
        _ => Err(invalid_parameter(
            "null_value_treatment must be \"delete_key\", \"return_target\", \"use_json_null\", or \"raise_exception\"",
        )),
    }
}

fn json_null() -> Result<Datum> {
    build_jsonb(|builder| {
        builder.put_null();
        Ok(())
    })
}

/// Implements `column['key'][1] = value`. If the column is NULL, the first subscript determines
/// whether it becomes an object or an array.
fn assign(args: &[Datum]) -> Result<Datum> {
    let (document, path) = (&args[0], array(&args[1]));
    let null = json_null()?;
    let value = if args[2].is_null() { &null } else { &args[2] };
    if path.items.iter().any(Datum::is_null) {
        let message = "jsonb subscript in assignment must not be null";
        return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
    }
    let edit = PathEdit { path: &path.items, value: Some(jsonb_root(value)), op: PathOp::Assign };
    match document {
        Datum::Null => build_jsonb(|builder| edit.create_path(0, builder)),
        document => build_jsonb(|builder| edit.apply(jsonb_root(document), 0, builder)),
    }
}

fn strip_nulls(node: JsonbRef<'_>, in_arrays: bool, builder: &mut JsonbBuilder) -> Result<()> {
    match node.value() {
        JsonbValue::Object(object) => {
            builder.begin_object();
            for (key, value) in object.iter().filter(|(_, value)| !value.is_null()) {
                builder.put_key(key);
                strip_nulls(value, in_arrays, builder)?;
            }
            builder.close()
        }
        JsonbValue::Array(array) => {
            builder.begin_array();
            for element in array.iter().filter(|element| !(in_arrays && element.is_null())) {
                strip_nulls(element, in_arrays, builder)?;
            }
            builder.close()
        }
        _ => {
            builder.put_node(node);
            Ok(())
        }
    }
}

/// Parser event handler that copies `json` text without the object members whose value is null.
#[derive(Default)]
struct NullStripper {
    out: Vec<u8>,
    /// The key of the next value. It is written only if that value is not null.
    pending_key: Option<String>,
    /// Whether null elements of arrays are dropped too.
    in_arrays: bool,
}

impl NullStripper {
    fn begin_value(&mut self) {
        if !matches!(self.out.last(), None | Some(b'{' | b'[')) {
            self.out.push(b',');
        }
        if let Some(key) = self.pending_key.take() {
            write_string(&key, &mut self.out);
            self.out.push(b':');
        }
    }
}

impl json::JsonVisitor for NullStripper {
    const UNESCAPES_STRINGS: bool = true;

    fn start(&mut self, is_object: bool) -> Result<()> {
        self.begin_value();
        self.out.push(if is_object { b'{' } else { b'[' });
        Ok(())
    }

    fn end(&mut self, is_object: bool) -> Result<()> {
        self.out.push(if is_object { b'}' } else { b']' });
        Ok(())
    }

    fn key(&mut self, key: std::borrow::Cow<'_, str>) -> Result<()> {
        self.pending_key = Some(key.into_owned());
        Ok(())
    }

    fn string(&mut self, text: std::borrow::Cow<'_, str>) -> Result<()> {
        self.begin_value();
        write_string(&text, &mut self.out);
        Ok(())
    }

    fn number(&mut self, digits: &str) -> Result<()> {
        self.begin_value();
        self.out.extend_from_slice(digits.as_bytes());
        Ok(())
    }

    fn literal(&mut self, value: Option<bool>) -> Result<()> {
        if value.is_none() && (self.pending_key.take().is_some() || self.in_arrays && !self.out.is_empty()) {
            return Ok(());
        }
        self.begin_value();
        self.out
            .extend_from_slice(value.map_or("null", |value| if value { "true" } else { "false" }).as_bytes());
        Ok(())
    }
}

/// Returns the argument `strip_in_arrays`, which the definitions of older stores lack.
fn strips_in_arrays(args: &[Datum]) -> bool {
    args.get(1).is_some_and(boolean)
}

fn json_strip_nulls(input: &str, in_arrays: bool) -> Result<Datum> {
    let mut stripped = NullStripper { in_arrays, ..NullStripper::default() };
    json::parse(input, &mut stripped)?;
    Ok(Datum::text(String::from_utf8(stripped.out).expect("JSON is UTF-8")))
}

/// `jsonb_pretty`: writes each member or element on its own indented line.
fn pretty(node: JsonbRef<'_>, depth: usize, out: &mut String) -> Result<()> {
    // Indentation grows with the depth, so the output can be much larger than the input.
    check_length(out.len())?;
    let line = |depth: usize, out: &mut String| {
        let _ = write!(out, "\n{:width$}", "", width = depth * 4);
    };
    match node.value() {
        JsonbValue::Object(object) => {
            out.push('{');
            for (i, (key, value)) in object.iter().enumerate() {
                out.push_str(if i > 0 { "," } else { "" });
                line(depth + 1, out);
                let mut quoted = Vec::new();
                write_string(key, &mut quoted);
                let _ = write!(out, "{}: ", String::from_utf8_lossy(&quoted));
                pretty(value, depth + 1, out)?;
            }
            line(depth, out);
            out.push('}');
        }
        JsonbValue::Array(array) => {
            out.push('[');
            for (i, element) in array.iter().enumerate() {
                out.push_str(if i > 0 { "," } else { "" });
                line(depth + 1, out);
                pretty(element, depth + 1, out)?;
            }
            line(depth, out);
            out.push(']');
        }
        _ => out.push_str(&node.to_text()),
    }
    Ok(())
}

/// Returns the operation that the `create_if_missing` argument of `jsonb_set` selects.
fn set_op(args: &[Datum]) -> PathOp {
    if args.get(3).is_none_or(boolean) { PathOp::Set } else { PathOp::Replace }
}

fn insert_op(args: &[Datum]) -> PathOp {
    if args.get(3).is_some_and(boolean) { PathOp::InsertAfter } else { PathOp::InsertBefore }
}

fn has_text(list: &cairn_sql_types::Array, key: &str) -> bool {
    list.items.iter().any(|item| item.as_str() == Some(key))
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "jsonb_concat",
        &[Jsonb, Jsonb],
        Jsonb,
        Body::Plain(|a| concat(jsonb_root(&a[0]), jsonb_root(&a[1]))),
    )
    .operator("||"),
    Builtin::new(
        "jsonb_delete",
        &[Jsonb, Text],
        Jsonb,
        Body::Plain(|a| delete_matching(jsonb_root(&a[0]), |key| key == text(&a[1]))),
    )
    .operator("-"),
    Builtin::new(
        "jsonb_delete",
        &[Jsonb, Int4],
        Jsonb,
        Body::Plain(|a| delete_element(jsonb_root(&a[0]), int4(&a[1]))),
    )
    .operator("-"),
    Builtin::new(
        "jsonb_delete",
        &[Jsonb, TextArray],
        Jsonb,
        Body::Plain(|a| delete_matching(jsonb_root(&a[0]), |key| has_text(array(&a[1]), key))),
    )
    .operator("-"),
    Builtin::new(
        "jsonb_delete_path",
        &[Jsonb, TextArray],
        Jsonb,
        Body::Plain(|a| edit_path(&a[0], &a[1], None, PathOp::Delete)),
    )
    .operator("#-"),
    Builtin::new(
        "jsonb_set",
        &[Jsonb, TextArray, Jsonb],
        Jsonb,
        Body::Plain(|a| edit_path(&a[0], &a[1], Some(&a[2]), set_op(a))),
    ),
    Builtin::new(
        "jsonb_set",
        &[Jsonb, TextArray, Jsonb, Bool],
        Jsonb,
        Body::Plain(|a| edit_path(&a[0], &a[1], Some(&a[2]), set_op(a))),
    ),
    Builtin::new("jsonb_set_lax", &[Jsonb, TextArray, Jsonb], Jsonb, Body::Plain(set_lax)).non_strict(),
    Builtin::new("jsonb_set_lax", &[Jsonb, TextArray, Jsonb, Bool], Jsonb, Body::Plain(set_lax)).non_strict(),
    Builtin::new("jsonb_set_lax", &[Jsonb, TextArray, Jsonb, Bool, Text], Jsonb, Body::Plain(set_lax))
        .non_strict(),
    Builtin::new(
        "jsonb_insert",
        &[Jsonb, TextArray, Jsonb],
        Jsonb,
        Body::Plain(|a| edit_path(&a[0], &a[1], Some(&a[2]), insert_op(a))),
    ),
    Builtin::new(
        "jsonb_insert",
        &[Jsonb, TextArray, Jsonb, Bool],
        Jsonb,
        Body::Plain(|a| edit_path(&a[0], &a[1], Some(&a[2]), insert_op(a))),
    ),
    Builtin::new(
        "jsonb_strip_nulls",
        &[Jsonb, Bool],
        Jsonb,
        Body::Plain(|a| build_jsonb(|b| strip_nulls(jsonb_root(&a[0]), strips_in_arrays(a), b))),
    ),
    Builtin::new(
        "json_strip_nulls",
        &[Json, Bool],
        Json,
        Body::Plain(|a| json_strip_nulls(text(&a[0]), strips_in_arrays(a))),
    ),
    Builtin::new(
        "jsonb_pretty",
        &[Jsonb],
        Text,
        Body::Plain(|a| {
            let mut out = String::new();
            pretty(jsonb_root(&a[0]), 0, &mut out)?;
            Ok(Datum::text(out))
        }),
    ),
];

/// Implements subscripted assignment to `jsonb`. The arguments are the old value, the path and the
/// new value.
pub static ASSIGN_JSONB_PATH: Builtin =
    Builtin::new("jsonb_assign", &[Jsonb, TextArray, Jsonb], Jsonb, Body::Plain(assign)).non_strict();
