//! Converts JSON objects to rows: `json[b]_populate_record[set]` and `json[b]_to_record[set]`. Each
//! member is converted to the type of the column with the same name.

use std::sync::Arc;

use cairn_sql_types::array::{Dimension, check_dimensions};
use cairn_sql_types::builtin::{Any, AnyElement, Json, Jsonb, Text};
use cairn_sql_types::{
    Array, Datum, Field, Repr, Result, SqlError, SqlState, TextContext, Type, TypeKind, interrupt, parse_text,
};

use super::access::invalid_parameter;
use super::document::JsonView;
use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::text;
use crate::func::table::TableFunction;

/// Converts a JSON value to the SQL type `ty`. `key` is used in error messages.
pub(super) fn convert(document: JsonView<'_>, ty: Type, key: &str, context: &TextContext) -> Result<Datum> {
    if document.is_null() {
        return Ok(Datum::Null);
    }
    let is_string = document.type_name() == "string";
    match ty.kind.repr() {
        Repr::Json => return Ok(Datum::text(&*document.to_text())),
        Repr::Jsonb => return document.to_jsonb().map(Datum::Jsonb),
        Repr::Array if !is_string => {
            let kind = ty.kind.element().expect("an array type has an element type");
            let element = ty.with_kind(kind);
            let mut items =
                ArrayCollector { element, key, context, items: Vec::new(), lengths: Vec::new(), depth: None };
            if !document.is_array() {
                return Err(items.expected_array());
            }
            items.collect_level(document, 1)?;
            let lengths = items.lengths.iter().map(|length| Dimension::new(length.unwrap_or(0)));
            let shape: Vec<Dimension> = lengths.collect();
            return Ok(Datum::Array(Arc::new(Array::with_shape(kind, items.items, &shape))));
        }
        Repr::Record if !is_string => return populate_composite(document, ty.kind, None, context),
        _ => {}
    }
    match document.to_unquoted()? {
        Datum::Text(text) => parse_text(&text, ty, context),
        _ => Ok(Datum::Null),
    }
}

/// Collects a SQL array from nested JSON arrays. The depth of the first non-array element
/// determines the number of dimensions.
struct ArrayCollector<'c> {
    element: Type,
    key: &'c str,
    context: &'c TextContext,
    items: Vec<Datum>,
    /// Length of each dimension, taken from the first sub-array at that depth.
    lengths: Vec<Option<usize>>,
    /// Number of dimensions, known once the first non-array element is seen.
    depth: Option<usize>,
}

impl ArrayCollector<'_> {
    fn expected_array(&self) -> SqlError {
        let hint = format!("See the value of key \"{}\".", self.key);
        SqlError::new(SqlState::INVALID_TEXT, "expected JSON array").hint(hint)
    }

    fn collect_level(&mut self, document: JsonView<'_>, depth: usize) -> Result<()> {
        check_dimensions(depth)?;
        if self.lengths.len() < depth {
            self.lengths.push(None);
        }
        let elements = document.elements();
        let count = elements.len();
        for element in elements {
            interrupt::checkpoint();
            if element.is_array() && self.depth.is_none_or(|items| depth < items) {
                self.collect_level(element, depth + 1)?;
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

fn check_object(document: JsonView<'_>) -> Result<()> {
    match document.type_name() {
        "object" => Ok(()),
        "array" => Err(invalid_parameter("cannot call populate_composite on an array")),
        _ => Err(invalid_parameter("cannot call populate_composite on a scalar")),
    }
}

/// Converts an object to the composite type `kind`. Fields that the object lacks are taken from
/// `base`.
fn populate_composite(
    document: JsonView<'_>,
    kind: TypeKind,
    base: Option<&cairn_sql_types::Record>,
    context: &TextContext,
) -> Result<Datum> {
    check_object(document)?;
    let fields = match (context.fields(kind), base) {
        (_, Some(base)) => base.describe(kind, context),
        (Some(fields), None) => fields.into(),
        (None, None) => return Err(SqlError::unsupported("populating a record of unknown type from JSON")),
    };
    let mut values = Vec::with_capacity(fields.len());
    for (i, Field { name, ty }) in fields.iter().enumerate() {
        interrupt::checkpoint();
        let base = base.and_then(|base| base.fields.get(i)).map(|(_, value)| value);
        let value = match (document.member(name)?, base) {
            // A nested object takes its missing fields from the corresponding field of `base`.
            (Some(member), Some(Datum::Record(base))) if member.is_object() => {
                populate_composite(member, ty.kind, Some(base), context)?
            }
            (Some(member), _) => convert(member, *ty, name, context)?,
            (None, base) => base.cloned().unwrap_or(Datum::Null),
        };
        values.push(context.check_domain(value, *ty)?);
    }
    Datum::row(kind, &fields, values)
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
    let row = populate_composite(JsonView::from_datum(&args[1]), types[0].kind, base, &context.text)?;
    context.text.check_domain(row, types[0])
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("json_populate_record", &[AnyElement, Json], AnyElement, Body::Typed(populate))
        .stable()
        .non_strict(),
    Builtin::new("jsonb_populate_record", &[AnyElement, Jsonb], AnyElement, Body::Typed(populate))
        .stable()
        .non_strict(),
    Builtin::new(
        "jsonb_populate_record_valid",
        &[AnyElement, Jsonb],
        TypeKind::Bool,
        Body::Typed(|context, types, a| match populate(context, types, a) {
            Err(error) if !error.is_input_error() => Err(error),
            outcome => Ok(Datum::Bool(outcome.is_ok())),
        }),
    )
    .stable()
    .non_strict(),
];

/// Extracts one output column of `json_to_record` and similar functions: the member with the given
/// key, converted to the call's result type.
pub static JSON_FIELD: Builtin = Builtin::new(
    "json_field",
    &[Any, Text],
    AnyElement,
    Body::Typed(|context, types, a| {
        let document = JsonView::from_datum(&a[0]);
        check_object(document)?;
        let ty = *types.last().expect("a call has a result");
        let key = text(&a[1]);
        document.member(key)?.map_or(Ok(Datum::Null), |member| convert(member, ty, key, &context.text))
    }),
)
.stable();

/// Like [`JSON_FIELD`], but returns its third argument if the member is missing.
pub static JSON_FIELD_OR: Builtin = Builtin::new(
    "json_field_or",
    &[Any, Text, AnyElement],
    AnyElement,
    Body::Typed(|context, types, a| {
        let document = JsonView::from_datum(&a[0]);
        check_object(document)?;
        let ty = *types.last().expect("a call has a result");
        let key = text(&a[1]);
        document.member(key)?.map_or(Ok(a[2].clone()), |member| convert(member, ty, key, &context.text))
    }),
)
.stable()
.non_strict();

/// Returns the objects that become rows: the document itself, or its elements if `is_set`.
fn row_objects(document: &Datum, is_set: bool) -> Result<Vec<Datum>> {
    let document = JsonView::from_datum(document);
    if !is_set {
        check_object(document)?;
        return Ok(vec![document.to_datum()]);
    }
    let name = format!("{}_to_recordset", document.kind().name());
    match document.type_name() {
        "array" => {}
        "object" => return Err(invalid_parameter(format!("cannot call {name} on an object"))),
        _ => return Err(invalid_parameter(format!("cannot call {name} on a scalar"))),
    }
    let elements = document.elements();
    if elements.iter().any(|element| !element.is_object()) {
        return Err(invalid_parameter(format!("argument of {name} must be an array of objects")));
    }
    Ok(elements.into_iter().map(JsonView::to_datum).collect())
}

macro_rules! objects {
    ($kind:ident $is_many:literal) => {
        TableFunction::new("json_objects", &[$kind], &[("value", $kind)], |_, a| {
            Ok(Box::new(row_objects(&a[0], $is_many)?.into_iter().map(|object| Ok(vec![object]))))
        })
    };
}

/// The functions whose output columns come from a column definition list or from a composite type.
///
/// Each entry holds the name, the table function that yields the objects, and whether the first
/// argument is a value of the composite type.
pub static JSON_RECORD_FUNCTIONS: &[(&str, TableFunction, bool)] = &[
    ("json_to_record", objects!(Json false), false),
    ("jsonb_to_record", objects!(Jsonb false), false),
    ("json_to_recordset", objects!(Json true), false),
    ("jsonb_to_recordset", objects!(Jsonb true), false),
    ("json_populate_recordset", objects!(Json true), true),
    ("jsonb_populate_recordset", objects!(Jsonb true), true),
];
