//! Formats rows as JSON objects for the `cairn_internal` views.

use cairn_sql_types::json::write_string;
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, write_text};

/// Formats column names and values as a JSON object.
pub fn object<'a>(
    context: &TextContext,
    columns: impl Iterator<Item = (&'a str, &'a Datum, Type)>,
) -> String {
    let mut out = Vec::from(b"{");
    for (name, value, ty) in columns {
        if out.len() > 1 {
            out.extend_from_slice(b", ");
        }
        write_string(name, &mut out);
        out.extend_from_slice(b": ");
        write_value(value, ty, context, &mut out);
    }
    out.push(b'}');
    String::from_utf8(out).expect("text forms are UTF-8")
}

fn write_value(value: &Datum, ty: Type, context: &TextContext, out: &mut Vec<u8>) {
    match value {
        Datum::Null => out.extend_from_slice(b"null"),
        Datum::Bool(value) => out.extend_from_slice(if *value { b"true" } else { b"false" }),
        Datum::Int2(_) | Datum::Int4(_) | Datum::Int8(_) => write_text(value, ty, context, out),
        Datum::Text(_) if ty.kind == TypeKind::Json => write_text(value, ty, context, out),
        Datum::Jsonb(_) => write_text(value, ty, context, out),
        Datum::Array(array) => {
            out.push(b'[');
            for (position, item) in array.outer_items().iter().enumerate() {
                if position > 0 {
                    out.extend_from_slice(b", ");
                }
                write_value(item, Type::new(array.element), context, out);
            }
            out.push(b']');
        }
        _ => {
            let mut text = Vec::new();
            write_text(value, ty, context, &mut text);
            let text = String::from_utf8(text).expect("text forms are UTF-8");
            // JSON has no numbers for infinity and NaN.
            let is_number = matches!(value, Datum::Float4(_) | Datum::Float8(_) | Datum::Numeric(_))
                && text.ends_with(|last: char| last.is_ascii_digit());
            if is_number { out.extend_from_slice(text.as_bytes()) } else { write_string(&text, out) }
        }
    }
}
