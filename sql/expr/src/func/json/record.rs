//! Documents as rows: each member becomes a value of its column's type.

use std::sync::Arc;

use super::access::refused;
use super::document::Document;
use super::{Body, Builtin};
use crate::expr::EvalContext;
use crate::func::args::text;
use crate::func::table::TableFunction;
use crate::interrupt;
use crate::types::array::{Dimension, check_dimensions};
use crate::types::builtin::{Any, AnyElement, Json, Jsonb, Text};
use crate::types::{self, Array, Datum, Field, Repr, TextContext, Type, TypeKind, parse_text};
use crate::{Result, SqlError, SqlState};

/// A value of a type, made of a part of a document; `key` names the part.
fn convert(document: Document<'_>, ty: Type, key: &str, context: &TextContext) -> Result<Datum> {
    if document.is_null() {
        return Ok(Datum::Null);
    }
    let is_string = document.type_name() == "string";
    match ty.kind.repr() {
        Repr::Json => return Ok(Datum::text(&*document.to_text())),
        Repr::Jsonb => return document.to_jsonb().map(Datum::Jsonb),
        Repr::Array if !is_string => {
            let kind = ty.kind.element().expect("an array type has one");
            let element = Type { kind, modifier: ty.modifier };
            let mut items =
                Items { element, key, context, items: Vec::new(), lengths: Vec::new(), depth: None };
            if !document.is_array() {
                return Err(items.expected_array());
            }
            items.level(document, 1)?;
            let lengths = items.lengths.iter().map(|length| Dimension::new(length.unwrap_or(0)));
            let shape: Vec<Dimension> = lengths.collect();
            return Ok(Datum::Array(Arc::new(Array::shaped(kind, items.items, &shape))));
        }
        Repr::Record if !is_string => return record(document, ty.kind, None, context),
        _ => {}
    }
    match document.to_plain()? {
        Datum::Text(text) => parse_text(&text, ty, context),
        _ => Ok(Datum::Null),
    }
}

/// The items of an array, which is one of arrays down to the first item that is none.
struct Items<'c> {
    element: Type,
    key: &'c str,
    context: &'c TextContext,
    items: Vec<Datum>,
    /// By dimension, as the first part there has it.
    lengths: Vec<Option<usize>>,
    /// How many dimensions there are, once an item was found.
    depth: Option<usize>,
}

impl Items<'_> {
    fn expected_array(&self) -> SqlError {
        let hint = format!("See the value of key \"{}\".", self.key);
        SqlError::new(SqlState::INVALID_TEXT, "expected JSON array").hint(hint)
    }

    fn level(&mut self, document: Document<'_>, depth: usize) -> Result<()> {
        check_dimensions(depth)?;
        if self.lengths.len() < depth {
            self.lengths.push(None);
        }
        let elements = document.elements();
        let count = elements.len();
        for element in elements {
            interrupt::checkpoint();
            if element.is_array() && self.depth.is_none_or(|items| depth < items) {
                self.level(element, depth + 1)?;
            } else if *self.depth.get_or_insert(depth) == depth {
                self.items.push(convert(element, self.element, self.key, self.context)?);
            } else {
                return Err(self.expected_array());
            }
        }
        if *self.lengths[depth - 1].get_or_insert(count) != count {
            return Err(SqlError::new(SqlState::INVALID_TEXT, "malformed JSON array")
                .detail("Multidimensional arrays must have sub-arrays with matching dimensions."));
        }
        Ok(())
    }
}

fn check_object(document: Document<'_>) -> Result<()> {
    match document.type_name() {
        "object" => Ok(()),
        "array" => Err(refused("cannot call populate_composite on an array")),
        _ => Err(refused("cannot call populate_composite on a scalar")),
    }
}

/// A value of a composite type; fields that the object lacks are those of `base`.
fn record(
    document: Document<'_>,
    kind: TypeKind,
    base: Option<&types::Record>,
    context: &TextContext,
) -> Result<Datum> {
    check_object(document)?;
    let fields = match (context.fields(kind), base) {
        (Some(fields), _) => fields.to_vec(),
        (None, Some(base)) => {
            let kinds = base.fields.iter().enumerate();
            kinds.map(|(i, (kind, _))| Field::new(format!("f{}", i + 1), Type::new(*kind))).collect()
        }
        (None, None) => return Err(SqlError::unsupported("a record of unknown type made of JSON")),
    };
    let mut values = Vec::with_capacity(fields.len());
    for (i, Field { name, ty, domain }) in fields.iter().enumerate() {
        interrupt::checkpoint();
        let base = base.map(|base| &base.fields[i].1);
        let value = match (document.member(name)?, base) {
            // What is missing there, the base's own field may have.
            (Some(member), Some(Datum::Record(base))) if member.is_object() => {
                record(member, ty.kind, Some(base), context)?
            }
            (Some(member), _) => convert(member, *ty, name, context)?,
            (None, base) => base.cloned().unwrap_or(Datum::Null),
        };
        values.push((ty.kind, context.belonging(value, *domain)?));
    }
    Ok(Datum::record(values))
}

/// `json_populate_record`
fn populate(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    if types[0].kind.repr() != Repr::Record {
        let message = "first argument of json_populate_record must be a row type";
        return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
    }
    let base = match &args[0] {
        Datum::Record(base) => Some(&**base),
        _ => None,
    };
    if args[1].is_null() {
        return Ok(args[0].clone());
    }
    record(Document::of(&args[1]), types[0].kind, base, &context.text)
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("json_populate_record", &[AnyElement, Json], AnyElement, Body::Typed(populate))
        .stable()
        .sees_null(),
    Builtin::new("jsonb_populate_record", &[AnyElement, Jsonb], AnyElement, Body::Typed(populate))
        .stable()
        .sees_null(),
];

/// The column of a document's row: the member of a key, as a value of the result's type.
pub static FIELD_OF: Builtin = Builtin::new(
    "json_field",
    &[Any, Text],
    AnyElement,
    Body::Typed(|context, types, a| {
        let document = Document::of(&a[0]);
        check_object(document)?;
        let ty = *types.last().expect("a call has a result");
        let key = text(&a[1]);
        document.member(key)?.map_or(Ok(Datum::Null), |member| convert(member, ty, key, &context.text))
    }),
)
.stable();

/// The same, or another value where the document has no such member.
pub static FIELD_OR: Builtin = Builtin::new(
    "json_field_or",
    &[Any, Text, AnyElement],
    AnyElement,
    Body::Typed(|context, types, a| {
        let document = Document::of(&a[0]);
        check_object(document)?;
        let ty = *types.last().expect("a call has a result");
        let key = text(&a[1]);
        document.member(key)?.map_or(Ok(a[2].clone()), |member| convert(member, ty, key, &context.text))
    }),
)
.stable()
.sees_null();

/// The objects that rows are made of: of a function's document, and whether it has many of them.
fn objects(document: &Datum, is_many: bool) -> Result<Vec<Datum>> {
    let document = Document::of(document);
    if !is_many {
        check_object(document)?;
        return Ok(vec![document.to_datum()]);
    }
    let name = format!("{}_to_recordset", document.kind().name());
    match document.type_name() {
        "array" => {}
        "object" => return Err(refused(format!("cannot call {name} on an object"))),
        _ => return Err(refused(format!("cannot call {name} on a scalar"))),
    }
    let elements = document.elements();
    if elements.iter().any(|element| !element.is_object()) {
        return Err(refused(format!("argument of {name} must be an array of objects")));
    }
    Ok(elements.into_iter().map(Document::to_datum).collect())
}

macro_rules! objects {
    ($kind:ident $is_many:literal) => {
        TableFunction::new("json_objects", &[$kind], &[("value", $kind)], |_, a| {
            Ok(Box::new(objects(&a[0], $is_many)?.into_iter().map(|object| Ok(vec![object]))))
        })
    };
}

/// Functions in FROM whose rows have the columns that a column definition list says, or a composite type: name, what
/// gives the objects, and whether the first argument is a value of the composite type.
pub static OBJECTS: &[(&str, TableFunction, bool)] = &[
    ("json_to_record", objects!(Json false), false),
    ("jsonb_to_record", objects!(Jsonb false), false),
    ("json_to_recordset", objects!(Json true), false),
    ("jsonb_to_recordset", objects!(Jsonb true), false),
    ("json_populate_recordset", objects!(Json true), true),
    ("jsonb_populate_recordset", objects!(Jsonb true), true),
];
