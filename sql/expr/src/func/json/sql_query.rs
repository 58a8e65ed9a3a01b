//! The builtins behind JSON_EXISTS, JSON_VALUE and JSON_QUERY. Only the binder calls them.
//!
//! A query that selects nothing or fails returns NULL, unless its options demand an error. For any
//! other ON EMPTY or ON ERROR behavior, the binder adds a second call that tests for the reason of
//! the NULL. A DEFAULT expression is therefore evaluated only if it is needed.

use cairn_sql_types::builtin::{Any, AnyElement, Bytea, Int4, Json, JsonPath, Jsonb, Text};
use cairn_sql_types::jsonb::{JsonbBuilder, JsonbValue};
use cairn_sql_types::{
    Category, Datum, Repr, Result, SqlError, SqlState, TextContext, Type, TypeKind, parse_text,
};

use super::build::append_jsonb;
use super::document::JsonView;
use super::path::{DATETIME_VARIABLES, PathQuery};
use super::query::jsonb_arg;
use super::record::convert;
use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::{int4, text};

/// The bits of the options argument of [`JSON_QUERY`].
pub mod option {
    /// The function is JSON_EXISTS.
    pub const EXISTS: i32 = 1;
    /// The function is JSON_VALUE.
    pub const SCALAR: i32 = 1 << 1;
    /// A single item is wrapped in an array.
    pub const WRAP_ONE: i32 = 1 << 2;
    /// Several items are wrapped in an array.
    pub const WRAP_MANY: i32 = 1 << 3;
    /// OMIT QUOTES.
    pub const OMIT_QUOTES: i32 = 1 << 4;
    /// ERROR ON EMPTY.
    pub const RAISE_EMPTY: i32 = 1 << 5;
    /// ERROR ON ERROR.
    pub const RAISE_ERROR: i32 = 1 << 6;
    /// The call returns whether the path selects nothing.
    pub const TEST_EMPTY: i32 = 1 << 7;
    /// The call returns whether the query fails.
    pub const TEST_ERROR: i32 = 1 << 8;
}

const QUERY_ARGS: &[TypeKind] = &[Jsonb, JsonPath, Jsonb, Int4, Any, Text];

/// Runs a query. The arguments are the document, the path, the variables, the [`option`] bits, a
/// NULL of the result type, and the name of the JSON_TABLE column. The variables and the name are
/// NULL if there are none.
pub static JSON_QUERY: Builtin = Builtin::new(
    "json_query",
    QUERY_ARGS,
    AnyElement,
    Body::Typed(|c, types, a| run(c, &c.text, types[4], a)),
)
.stable()
.non_strict();

/// Like [`JSON_QUERY`], but converts the result with default settings and without the catalog.
pub static JSON_QUERY_IMMUTABLE: Builtin = Builtin::new(
    "json_query",
    QUERY_ARGS,
    AnyElement,
    Body::Typed(|c, types, a| run(c, &TextContext::default(), types[4], a)),
)
.non_strict();

/// Builds the variables of a PASSING clause from alternating distinct names and values.
pub static JSON_PASSING: Builtin =
    Builtin::new("json_passing", &[Any], Jsonb, Body::Typed(passing)).stable().non_strict().variadic();

/// Returns true if a conversion to `kind` failed in the input function of a vector type. ON ERROR
/// does not handle that, because pgvector's input functions do not report soft errors.
fn is_vector_input_error(kind: TypeKind, error: &SqlError) -> bool {
    match kind.element() {
        // A syntax error may come from the array itself.
        Some(element) => element.repr() == Repr::Vector && error.state() != SqlState::INVALID_TEXT,
        None => kind.repr() == Repr::Vector,
    }
}

pub(super) fn path_query<'a>(path: &'a Datum, variables: &'a Datum) -> PathQuery<'a> {
    let variables = (!variables.is_null()).then(|| jsonb_arg(variables));
    PathQuery { path: text(path), variables, is_silent: false, use_tz: true }
}

fn passing(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let variables =
        || args.chunks(2).zip(types.chunks(2)).map(|(pair, types)| (text(&pair[0]), &pair[1], types[1]));
    let mut builder = JsonbBuilder::default();
    builder.begin_object();
    for (name, value, ty) in variables() {
        builder.put_key(name);
        append_jsonb(value, ty, context, &mut builder)?;
    }
    builder.put_key(DATETIME_VARIABLES);
    builder.begin_array();
    for (name, ..) in variables().filter(|(.., ty)| ty.kind.category() == Category::DateTime) {
        builder.put_string(name);
    }
    builder.close()?;
    builder.close()?;
    Ok(Datum::Jsonb(builder.finish()))
}

fn run(context: &EvalContext, settings: &TextContext, ty: Type, args: &[Datum]) -> Result<Datum> {
    let [document, path, variables, options, _, column] = args else {
        unreachable!("the binder passes 6 arguments")
    };
    if document.is_null() || path.is_null() {
        return Ok(Datum::Null);
    }
    let query = Query {
        path: path_query(path, variables),
        options: int4(options),
        ty,
        settings,
        column: column.as_str(),
    };
    let found = match query.evaluate(context, jsonb_arg(document)) {
        Ok(Some(Err(error))) if is_vector_input_error(ty.kind, &error) => return Err(error),
        found => found.and_then(Option::transpose),
    };
    match found.and_then(|found| found.map(|value| settings.check_domain(value, ty)).transpose()) {
        Err(error) if query.has(option::RAISE_ERROR) || !error.is_input_error_of(ty.kind) => Err(error),
        Ok(None) if query.has(option::RAISE_EMPTY) => {
            let column = query.column.map(|name| format!(" of column \"{name}\"")).unwrap_or_default();
            Err(SqlError::new(
                SqlState(*b"22035"),
                format!("no SQL/JSON item found for specified path{column}"),
            ))
        }
        found if query.has(option::TEST_EMPTY) => Ok(Datum::Bool(matches!(found, Ok(None)))),
        found if query.has(option::TEST_ERROR) => Ok(Datum::Bool(found.is_err())),
        found => Ok(found.ok().flatten().unwrap_or(Datum::Null)),
    }
}

/// The decoded arguments of [`JSON_QUERY`].
struct Query<'a> {
    path: PathQuery<'a>,
    options: i32,
    ty: Type,
    settings: &'a TextContext,
    column: Option<&'a str>,
}

impl Query<'_> {
    fn has(&self, option: i32) -> bool {
        self.options & option != 0
    }

    /// Returns the result, or `None` if the path selects nothing. The inner error is that of the
    /// conversion to the result type.
    fn evaluate(
        &self,
        context: &EvalContext,
        document: &cairn_sql_types::jsonb::Jsonb,
    ) -> Result<Option<Result<Datum>>> {
        if self.has(option::EXISTS) {
            let exists = self.path.exists(context, document)? == Some(true);
            return match self.ty.kind {
                TypeKind::Int4 => Ok(Some(Ok(Datum::Int4(exists.into())))),
                _ => Ok(Some(self.parse(if exists { "true" } else { "false" }))),
            };
        }
        let mut items = self.path.typed_items(context, document)?;
        if items.is_empty() {
            return Ok(None);
        }
        if self.has(if items.len() == 1 { option::WRAP_ONE } else { option::WRAP_MANY }) {
            let mut builder = JsonbBuilder::default();
            builder.begin_array();
            items.iter().for_each(|(item, _)| builder.put_node(item.root()));
            builder.close()?;
            items = vec![(builder.finish(), None)];
        }
        let [(item, datetime)] = items.as_slice() else { return Err(self.not_single(*b"22034")) };
        let (item, is_scalar) = (item.root(), self.has(option::SCALAR));
        let is_json = self.ty.kind == Json || self.ty.kind == Jsonb;
        Ok(Some(match (item.value(), datetime) {
            _ if is_scalar && !item.is_scalar() => return Err(self.not_single(*b"2203F")),
            (JsonbValue::Null, _) if is_scalar => Ok(Datum::Null),
            (_, Some(datetime)) if is_scalar && !is_json => self.parse(&datetime.to_sql_text(self.settings)),
            (JsonbValue::Bool(value), _) if is_scalar && !is_json => {
                self.parse(if value { "t" } else { "f" })
            }
            (JsonbValue::String(text), _) if is_scalar && !is_json || self.has(option::OMIT_QUOTES) => {
                self.parse(text)
            }
            _ if self.ty.kind == Jsonb => Ok(Datum::Jsonb(item.to_jsonb())),
            _ if self.ty.kind == Bytea => Ok(Datum::Bytea(item.to_text().as_bytes().into())),
            _ if item.is_scalar() || self.has(option::OMIT_QUOTES) => self.parse(&item.to_text()),
            _ => convert(JsonView::Jsonb(item), self.ty, self.column.unwrap_or_default(), self.settings),
        }))
    }

    fn parse(&self, text: &str) -> Result<Datum> {
        parse_text(text, self.ty, self.settings)
    }

    fn not_single(&self, state: [u8; 5]) -> SqlError {
        let error = |function: &str, expected: &str| {
            let place =
                self.column.map_or_else(|| format!("in {function}"), |name| format!("for column \"{name}\""));
            SqlError::new(
                SqlState(state),
                format!("JSON path expression {place} must return single {expected}"),
            )
        };
        if self.has(option::SCALAR) {
            return error("JSON_VALUE", "scalar item");
        }
        error("JSON_QUERY", "item when no wrapper is requested")
            .hint("Use the WITH WRAPPER clause to wrap SQL/JSON items into an array.")
    }
}
