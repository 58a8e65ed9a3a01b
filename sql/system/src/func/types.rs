//! Functions that look up a type by its name, and test whether it accepts some text.

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::text;
use cairn_sql_expr::func::table::Rows;
use cairn_sql_expr::func::{Body, Builtin, TableFunction};
use cairn_sql_types::builtin::{Bool, Int4, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, parse_text};

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new(
        "pg_input_is_valid",
        &[Text, Text],
        Bool,
        Body::Context(|c, a| Ok(Datum::Bool(input_error(c, a)?.is_none()))),
    )
    .stable(),
    Builtin::new(
        "to_regtypemod",
        &[Text],
        Int4,
        Body::Context(|c, a| match c.text.parse_type(text(&a[0])) {
            // A domain keeps its base type's modifier to itself.
            Ok(ty) => Ok(Datum::Int4(if ty.domain().is_some() { -1 } else { ty.modifier })),
            Err(error) if error.state() == SqlState::UNDEFINED_OBJECT => Ok(Datum::Null),
            Err(error) => Err(error),
        }),
    )
    .stable(),
]];

pub(super) static SETS: &[TableFunction] = &[TableFunction::new(
    "pg_input_error_info",
    &[Text, Text],
    &[("message", Text), ("detail", Text), ("hint", Text), ("sql_error_code", Text)],
    input_error_info,
)];

fn input_error_info(context: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let error = input_error(context, args)?;
    let state = error.as_ref().map(SqlError::state);
    let fields = [
        error.as_ref().map(SqlError::message),
        error.as_ref().and_then(|error| error.fields().detail.as_deref()),
        error.as_ref().and_then(|error| error.fields().hint.as_deref()),
        state.as_ref().map(|state| state.as_str()),
    ];
    let row = fields.map(|field| field.map_or(Datum::Null, Datum::text)).to_vec();
    Ok(Box::new(std::iter::once(Ok(row))))
}

/// Returns the error with which the type named by the second argument rejects the first.
fn input_error(context: &EvalContext, args: &[Datum]) -> Result<Option<SqlError>> {
    let settings = &context.text;
    let ty = settings.parse_type(text(&args[1]))?;
    match parse_text(text(&args[0]), ty, settings).and_then(|value| settings.check_domain(value, ty)) {
        Ok(_) => Ok(None),
        Err(error) if error.is_input_error_of(ty.kind) => Ok(Some(error)),
        Err(error) => Err(error),
    }
}
