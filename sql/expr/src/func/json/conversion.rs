//! The item methods of the SQL/JSON path language that convert an item to a number, a Boolean or a
//! string. An item is `None` if it is a date or a time.

use cairn_sql_types::jsonb::{JsonbRef, JsonbValue};
use cairn_sql_types::jsonpath::PathMethod;
use cairn_sql_types::numeric::{self, Numeric};
use cairn_sql_types::text::parse_bool;
use cairn_sql_types::{Result, SqlError, TextContext, TypeKind, float, modifier, parse_text};

use super::path::NON_NUMERIC;

/// Implements `.double()`, `.number()`, `.decimal()`, `.integer()` and `.bigint()`.
pub(super) fn to_number(method: PathMethod, args: &[i64], item: Option<JsonbRef<'_>>) -> Result<Numeric> {
    let (name, kind) = (
        method.name(),
        match method {
            PathMethod::Double => TypeKind::Float8,
            PathMethod::Integer => TypeKind::Int4,
            PathMethod::BigInt => TypeKind::Int8,
            _ => TypeKind::Numeric,
        },
    );
    let (Some(item), Some(value @ (JsonbValue::Number(_) | JsonbValue::String(_)))) =
        (item, item.map(JsonbRef::value))
    else {
        return Err(wrong_item(name, "a string or numeric"));
    };
    let invalid = || invalid_argument(item, name, kind);
    let number = match (value, kind) {
        (JsonbValue::Number(number), TypeKind::Float8) => {
            Some(number.to_numeric()).filter(|own| own.to_f64().is_finite())
        }
        (JsonbValue::Number(number), TypeKind::Numeric) => Some(number.to_numeric()),
        (JsonbValue::Number(number), _) => {
            let whole = number.to_numeric().to_i64("bigint").ok();
            whole.filter(|whole| kind == TypeKind::Int8 || i32::try_from(*whole).is_ok()).map(Numeric::from)
        }
        (JsonbValue::String(text), TypeKind::Float8) => float::parse_f64(text).ok().map(Numeric::from_f64),
        (JsonbValue::String(text), TypeKind::Numeric) => numeric::parse(text).ok().flatten(),
        (JsonbValue::String(text), _) => {
            let whole = parse_text(text, kind.into(), &TextContext::default()).ok();
            whole.and_then(|whole| whole.as_i64()).map(Numeric::from)
        }
        _ => None,
    };
    let number = number.ok_or_else(invalid)?;
    if !matches!(number, Numeric::Finite(_)) {
        let message = format!("NaN or Infinity is not allowed for jsonpath item method .{name}()");
        return Err(SqlError::new(NON_NUMERIC, message));
    }
    if args.is_empty() {
        return Ok(number);
    }
    let narrow = |(value, what): (&i64, &str)| {
        i32::try_from(*value).map_err(|_| {
            let message =
                format!("{what} of jsonpath item method .{name}() is out of range for type integer");
            SqlError::new(NON_NUMERIC, message)
        })
    };
    let args = args.iter().zip(["precision", "scale"]).map(narrow).collect::<Result<Vec<_>>>()?;
    modifier::parse(TypeKind::Numeric, &args)?;
    numeric::apply_typmod(&number, args[0], args.get(1).copied().unwrap_or(0)).map_err(|_| invalid())
}

/// Implements `.boolean()`.
pub(super) fn to_boolean(item: Option<JsonbRef<'_>>) -> Result<bool> {
    let wrong = || wrong_item("boolean", "a boolean, string, or numeric");
    let item = item.ok_or_else(wrong)?;
    let truth = match item.value() {
        JsonbValue::Bool(truth) => Some(truth),
        JsonbValue::Number(_) => to_string(item)?.parse::<i32>().ok().map(|number| number != 0),
        JsonbValue::String(text) => parse_bool(text),
        _ => return Err(wrong()),
    };
    truth.ok_or_else(|| invalid_argument(item, "boolean", TypeKind::Bool))
}

/// Implements `.string()`.
pub(super) fn to_string(item: JsonbRef<'_>) -> Result<String> {
    match item.value() {
        JsonbValue::String(text) => Ok(text.to_owned()),
        JsonbValue::Bool(_) | JsonbValue::Number(_) => {
            let mut out = Vec::new();
            item.write(&mut out);
            Ok(String::from_utf8(out).expect("JSON is UTF-8"))
        }
        _ => Err(wrong_item("string", "a boolean, string, numeric, or datetime")),
    }
}

fn wrong_item(method: &str, accepted: &str) -> SqlError {
    let message = format!("jsonpath item method .{method}() can only be applied to {accepted} value");
    SqlError::new(NON_NUMERIC, message)
}

fn invalid_argument(item: JsonbRef<'_>, method: &str, kind: TypeKind) -> SqlError {
    let (text, ty) = (to_string(item).unwrap_or_default(), cairn_sql_types::Type::new(kind));
    let message = format!("argument \"{text}\" of jsonpath item method .{method}() is invalid for type {ty}");
    SqlError::new(NON_NUMERIC, message)
}
