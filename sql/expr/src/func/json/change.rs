//! Functions and operators that make a document of another one.

use std::fmt::Write as _;

use super::access::{node, refused};
use super::{Body, Builtin};
use crate::func::args::{array, boolean, int4, text};
use crate::interrupt;
use crate::types::builtin::{Bool, Int4, Json, Jsonb, Text, TextArray};
use crate::types::json::{self, write_string};
use crate::types::jsonb::{self, Builder, Node, Value};
use crate::types::text::check_length;
use crate::types::{self, Datum};
use crate::{Result, SqlError, SqlState};

fn built(build: impl FnOnce(&mut Builder) -> Result<()>) -> Result<Datum> {
    let mut builder = Builder::default();
    build(&mut builder)?;
    Ok(Datum::Jsonb(builder.finish()))
}

/// `||`: the members of both objects; else the elements of both, where what is no array is one.
fn concat(left: Node<'_>, right: Node<'_>) -> Result<Datum> {
    built(|builder| {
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

/// Without some members, or without some strings among the elements.
fn without(document: Node<'_>, is_gone: impl Fn(&str) -> bool) -> Result<Datum> {
    built(|builder| match document.value() {
        Value::Object(object) => {
            builder.begin_object();
            for (key, value) in object.iter().filter(|(key, _)| !is_gone(key)) {
                builder.put_key(key);
                builder.put_node(value);
            }
            builder.close()
        }
        Value::Array(elements) => {
            builder.begin_array();
            let kept = elements.iter().filter(|element| !element.as_str().is_some_and(&is_gone));
            kept.for_each(|element| builder.put_node(element));
            builder.close()
        }
        _ => Err(refused("cannot delete from scalar")),
    })
}

fn without_element(document: Node<'_>, at: i32) -> Result<Datum> {
    let elements = match document.value() {
        Value::Array(elements) => elements,
        Value::Object(_) => return Err(refused("cannot delete from object using integer index")),
        _ => return Err(refused("cannot delete from scalar")),
    };
    let gone = if at < 0 { i64::from(at) + elements.len() as i64 } else { at.into() };
    built(|builder| {
        builder.begin_array();
        let kept = elements.iter().zip(0i64..).filter(|(_, at)| *at != gone);
        kept.for_each(|(element, _)| builder.put_node(element));
        builder.close()
    })
}

/// What is done where a path ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum How {
    /// The value takes the place of what is there.
    Replace,
    /// The same, also where nothing is.
    Set,
    /// The same, and what is missing on the way is made: assignment to a part of a column.
    Assign,
    Delete,
    InsertBefore,
    InsertAfter,
}

struct Change<'a> {
    path: &'a [Datum],
    value: Option<Node<'a>>,
    how: How,
}

impl Change<'_> {
    fn put_value(&self, builder: &mut Builder) {
        if let Some(value) = self.value {
            builder.put_node(value);
        }
    }

    /// Whether the value comes to where nothing is.
    fn creates(&self) -> bool {
        !matches!(self.how, How::Replace | How::Delete)
    }

    fn put(&self, node: Node<'_>, level: usize, builder: &mut Builder) -> Result<()> {
        let Some(step) = self.path.get(level) else {
            builder.put_node(node);
            return Ok(());
        };
        let step = step.as_str().ok_or_else(|| {
            let message = format!("path element at position {} is null", level + 1);
            SqlError::new(SqlState::NULL_NOT_ALLOWED, message)
        })?;
        match node.value() {
            Value::Object(object) => self.put_object(object, step, level, builder),
            Value::Array(array) => self.put_array(array, step, level, builder),
            _ if self.how == How::Assign => Err(refused("cannot replace existing key")
                .detail("The path assumes key is a composite object, but it is a scalar value.")),
            _ => {
                builder.put_node(node);
                Ok(())
            }
        }
    }

    fn put_object(
        &self,
        object: jsonb::Object<'_>,
        step: &str,
        level: usize,
        builder: &mut Builder,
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
                self.put(value, level + 1, builder)?;
                continue;
            }
            match self.how {
                How::Delete => {}
                How::InsertBefore | How::InsertAfter => {
                    return Err(refused("cannot replace existing key")
                        .hint("Try using the function jsonb_set to replace key value."));
                }
                How::Replace | How::Set | How::Assign => {
                    builder.put_key(key);
                    self.put_value(builder);
                }
            }
        }
        if object.get(step).is_none() {
            if is_last && self.creates() {
                builder.put_key(step);
                self.put_value(builder);
            } else if self.how == How::Assign {
                builder.put_key(step);
                self.put_rest(level + 1, builder)?;
            }
        }
        builder.close()
    }

    fn put_array(
        &self,
        array: jsonb::Array<'_>,
        step: &str,
        level: usize,
        builder: &mut Builder,
    ) -> Result<()> {
        let is_last = level + 1 == self.path.len();
        let count = array.len() as i64;
        let Some(given) = jsonb::index_of(step) else {
            let message = format!("path element at position {} is not an integer: \"{step}\"", level + 1);
            return Err(SqlError::new(SqlState::INVALID_TEXT, message));
        };
        let mut at = if given < 0 { given + count } else { given };
        if at < 0 && self.how == How::Assign {
            let message = format!("path element at position {} is out of range: {given}", level + 1);
            return Err(refused(message));
        }
        if self.how != How::Assign {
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
                self.put(element, level + 1, builder)?;
                continue;
            }
            match self.how {
                How::Delete => {}
                How::Replace | How::Set | How::Assign => self.put_value(builder),
                How::InsertBefore => {
                    self.put_value(builder);
                    builder.put_node(element);
                }
                How::InsertAfter => {
                    builder.put_node(element);
                    self.put_value(builder);
                }
            }
        }
        if at >= count && (is_last && self.creates() || self.how == How::Assign) {
            put_nulls(at - count, builder)?;
            if is_last { self.put_value(builder) } else { self.put_rest(level + 1, builder)? }
        }
        builder.close()
    }

    /// The containers that a path names from a level on, around the value.
    fn put_rest(&self, level: usize, builder: &mut Builder) -> Result<()> {
        let mut open = 0;
        for step in self.path[level..].iter().map_while(Datum::as_str) {
            interrupt::checkpoint();
            match jsonb::index_of(step) {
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

/// Most elements without a value that an assignment makes. Each takes some thirty bytes until the document is ready.
const MOST_NULLS: i64 = 0x00ff_ffff;

/// Elements that an assignment leaves without a value.
fn put_nulls(count: i64, builder: &mut Builder) -> Result<()> {
    if count > 0 && count + builder.size() as i64 > MOST_NULLS {
        let message = format!("number of jsonb array elements exceeds the maximum allowed ({MOST_NULLS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    (0..count).for_each(|_| builder.put_null());
    Ok(())
}

fn change(document: &Datum, path: &Datum, value: Option<&Datum>, how: How) -> Result<Datum> {
    let root = node(document);
    let path = &array(path).items;
    if root.is_scalar() {
        let verb = if how == How::Delete { "delete" } else { "set" };
        return Err(refused(format!("cannot {verb} path in scalar")));
    }
    let is_empty = root.parts().next().is_none();
    if path.is_empty() || is_empty && matches!(how, How::Replace | How::Delete) {
        return Ok(document.clone());
    }
    built(|builder| Change { path, value: value.map(node), how }.put(root, 0, builder))
}

fn set_lax(args: &[Datum]) -> Result<Datum> {
    if args[..2].iter().any(Datum::is_null) || args.get(3).is_some_and(Datum::is_null) {
        return Ok(Datum::Null);
    }
    let treatment = match args.get(4) {
        Some(treatment) => treatment.as_str(),
        None => Some("use_json_null"),
    };
    let how = set_how(args);
    match treatment {
        Some(_) if !args[2].is_null() => change(&args[0], &args[1], Some(&args[2]), how),
        Some("raise_exception") => {
            let hint = "To avoid, either change the null_value_treatment argument or ensure that an SQL NULL is not passed.";
            Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "JSON value must not be null")
                .detail("Exception was raised because null_value_treatment is \"raise_exception\".")
                .hint(hint))
        }
        Some("use_json_null") => change(&args[0], &args[1], Some(&null()?), how),
        Some("delete_key") => change(&args[0], &args[1], None, How::Delete),
        Some("return_target") => Ok(args[0].clone()),
        _ => Err(refused(
            "null_value_treatment must be \"delete_key\", \"return_target\", \"use_json_null\", or \"raise_exception\"",
        )),
    }
}

fn null() -> Result<Datum> {
    built(|builder| {
        builder.put_null();
        Ok(())
    })
}

/// `column['key'][1] = value`: a column without a value begins as what the first subscript is for.
fn assign(args: &[Datum]) -> Result<Datum> {
    let (document, path) = (&args[0], array(&args[1]));
    let null = null()?;
    let value = if args[2].is_null() { &null } else { &args[2] };
    if path.items.iter().any(Datum::is_null) {
        let message = "jsonb subscript in assignment must not be null";
        return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
    }
    let change = Change { path: &path.items, value: Some(node(value)), how: How::Assign };
    match document {
        Datum::Null => built(|builder| change.put_rest(0, builder)),
        document => built(|builder| change.put(node(document), 0, builder)),
    }
}

fn strip_nulls(node: Node<'_>, builder: &mut Builder) -> Result<()> {
    match node.value() {
        Value::Object(object) => {
            builder.begin_object();
            for (key, value) in object.iter().filter(|(_, value)| !value.is_null()) {
                builder.put_key(key);
                strip_nulls(value, builder)?;
            }
            builder.close()
        }
        Value::Array(array) => {
            builder.begin_array();
            array.iter().try_for_each(|element| strip_nulls(element, builder))?;
            builder.close()
        }
        _ => {
            builder.put_node(node);
            Ok(())
        }
    }
}

/// Writes json anew without members that are null.
#[derive(Default)]
struct Stripped {
    out: Vec<u8>,
    /// The key of the value to come.
    key: Option<String>,
}

impl Stripped {
    fn before(&mut self) {
        if !matches!(self.out.last(), None | Some(b'{' | b'[')) {
            self.out.push(b',');
        }
        if let Some(key) = self.key.take() {
            write_string(&key, &mut self.out);
            self.out.push(b':');
        }
    }
}

impl json::Events for Stripped {
    const READS_STRINGS: bool = true;

    fn start(&mut self, is_object: bool) -> Result<()> {
        self.before();
        self.out.push(if is_object { b'{' } else { b'[' });
        Ok(())
    }

    fn end(&mut self, is_object: bool) -> Result<()> {
        self.out.push(if is_object { b'}' } else { b']' });
        Ok(())
    }

    fn key(&mut self, key: std::borrow::Cow<'_, str>) -> Result<()> {
        self.key = Some(key.into_owned());
        Ok(())
    }

    fn string(&mut self, text: std::borrow::Cow<'_, str>) -> Result<()> {
        self.before();
        write_string(&text, &mut self.out);
        Ok(())
    }

    fn number(&mut self, digits: &str) -> Result<()> {
        self.before();
        self.out.extend_from_slice(digits.as_bytes());
        Ok(())
    }

    fn word(&mut self, value: Option<bool>) -> Result<()> {
        if value.is_none() && self.key.take().is_some() {
            return Ok(());
        }
        self.before();
        self.out
            .extend_from_slice(value.map_or("null", |value| if value { "true" } else { "false" }).as_bytes());
        Ok(())
    }
}

fn json_strip_nulls(input: &str) -> Result<Datum> {
    let mut stripped = Stripped::default();
    json::read(input, &mut stripped)?;
    Ok(Datum::text(String::from_utf8(stripped.out).expect("JSON is UTF-8")))
}

/// `jsonb_pretty`: a line for each part.
fn pretty(node: Node<'_>, depth: usize, out: &mut String) -> Result<()> {
    // Each line begins with as many blanks as it is deep.
    check_length(out.len())?;
    let line = |depth: usize, out: &mut String| {
        let _ = write!(out, "\n{:width$}", "", width = depth * 4);
    };
    match node.value() {
        Value::Object(object) => {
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
        Value::Array(array) => {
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

/// Whether `jsonb_set` makes what is not there.
fn set_how(args: &[Datum]) -> How {
    if args.get(3).is_none_or(boolean) { How::Set } else { How::Replace }
}

fn insert_how(args: &[Datum]) -> How {
    if args.get(3).is_some_and(boolean) { How::InsertAfter } else { How::InsertBefore }
}

fn has_text(list: &types::Array, wanted: &str) -> bool {
    list.items.iter().any(|item| item.as_str() == Some(wanted))
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("jsonb_concat", &[Jsonb, Jsonb], Jsonb, Body::Plain(|a| concat(node(&a[0]), node(&a[1]))))
        .operator("||"),
    Builtin::new(
        "jsonb_delete",
        &[Jsonb, Text],
        Jsonb,
        Body::Plain(|a| without(node(&a[0]), |key| key == text(&a[1]))),
    )
    .operator("-"),
    Builtin::new(
        "jsonb_delete",
        &[Jsonb, Int4],
        Jsonb,
        Body::Plain(|a| without_element(node(&a[0]), int4(&a[1]))),
    )
    .operator("-"),
    Builtin::new(
        "jsonb_delete",
        &[Jsonb, TextArray],
        Jsonb,
        Body::Plain(|a| without(node(&a[0]), |key| has_text(array(&a[1]), key))),
    )
    .operator("-"),
    Builtin::new(
        "jsonb_delete_path",
        &[Jsonb, TextArray],
        Jsonb,
        Body::Plain(|a| change(&a[0], &a[1], None, How::Delete)),
    )
    .operator("#-"),
    Builtin::new(
        "jsonb_set",
        &[Jsonb, TextArray, Jsonb],
        Jsonb,
        Body::Plain(|a| change(&a[0], &a[1], Some(&a[2]), set_how(a))),
    ),
    Builtin::new(
        "jsonb_set",
        &[Jsonb, TextArray, Jsonb, Bool],
        Jsonb,
        Body::Plain(|a| change(&a[0], &a[1], Some(&a[2]), set_how(a))),
    ),
    Builtin::new("jsonb_set_lax", &[Jsonb, TextArray, Jsonb], Jsonb, Body::Plain(set_lax)).sees_null(),
    Builtin::new("jsonb_set_lax", &[Jsonb, TextArray, Jsonb, Bool], Jsonb, Body::Plain(set_lax)).sees_null(),
    Builtin::new("jsonb_set_lax", &[Jsonb, TextArray, Jsonb, Bool, Text], Jsonb, Body::Plain(set_lax))
        .sees_null(),
    Builtin::new(
        "jsonb_insert",
        &[Jsonb, TextArray, Jsonb],
        Jsonb,
        Body::Plain(|a| change(&a[0], &a[1], Some(&a[2]), insert_how(a))),
    ),
    Builtin::new(
        "jsonb_insert",
        &[Jsonb, TextArray, Jsonb, Bool],
        Jsonb,
        Body::Plain(|a| change(&a[0], &a[1], Some(&a[2]), insert_how(a))),
    ),
    Builtin::new(
        "jsonb_strip_nulls",
        &[Jsonb],
        Jsonb,
        Body::Plain(|a| built(|b| strip_nulls(node(&a[0]), b))),
    ),
    Builtin::new("json_strip_nulls", &[Json], Json, Body::Plain(|a| json_strip_nulls(text(&a[0])))),
    Builtin::new(
        "jsonb_pretty",
        &[Jsonb],
        Text,
        Body::Plain(|a| {
            let mut out = String::new();
            pretty(node(&a[0]), 0, &mut out)?;
            Ok(Datum::text(out))
        }),
    ),
];

/// What an assignment to a part of a column calls: the column's value, the path, the new value.
pub static ASSIGN: Builtin =
    Builtin::new("jsonb_assign", &[Jsonb, TextArray, Jsonb], Jsonb, Body::Plain(assign)).sees_null();
