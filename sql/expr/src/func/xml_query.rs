//! `xpath`, `xpath_exists`, and the mapping of rows to XML for `query_to_xml`.

use cairn_sql_types::builtin::{Bool, Bytea, Record, Text, TextArray, Xml, XmlArray};
use cairn_sql_types::text::check_length;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, TypeKind, interrupt, text_of, xpath};

use super::args::{array, boolean, text};
use super::{Body, Builtin, lookup_function};
use crate::EvalContext;

/// Takes the arguments of `query_to_xml`, with the result in place of the query: a record whose
/// only field is an array of the rows, or NULL if there are none.
pub static ROWS_TO_XML: Builtin =
    Builtin::new("rows_to_xml", &[Record, Bool, Bool, Text], Xml, Body::Context(rows_to_xml)).stable();

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("xpath", &[Text, Xml], XmlArray, NODES),
    Builtin::new("xpath", &[Text, Xml, TextArray], XmlArray, NODES),
    Builtin::new("xpath_exists", &[Text, Xml], Bool, EXISTS),
    Builtin::new("xpath_exists", &[Text, Xml, TextArray], Bool, EXISTS),
    // The planner replaces the calls.
    Builtin::new(
        "query_to_xml",
        &[Text, Bool, Bool, Text],
        Xml,
        Body::Plain(|_| Err(SqlError::unsupported("query_to_xml in this context"))),
    )
    .volatile(),
]];

const NODES: Body = Body::Plain(|a| Ok(Datum::array(Xml, select(a)?)));
const EXISTS: Body = Body::Plain(|a| Ok(Datum::Bool(!select(a)?.is_empty())));

fn select(args: &[Datum]) -> Result<Vec<Datum>> {
    let mut namespaces = Vec::new();
    if let Some(list) = args.get(2).map(array).filter(|list| !list.items.is_empty()) {
        if !matches!(list.shape.as_deref(), Some([_, pair]) if pair.length == 2) {
            return Err(SqlError::new(SqlState(*b"22000"), "invalid array for XML namespace mapping"));
        }
        for pair in list.items.chunks(2) {
            let null =
                || SqlError::new(SqlState::NULL_NOT_ALLOWED, "neither namespace name nor URI may be null");
            namespaces.push(pair[0].as_str().zip(pair[1].as_str()).ok_or_else(null)?);
        }
    }
    xpath::select(text(&args[0]), text(&args[1]), &namespaces)
}

fn rows_to_xml(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let Datum::Record(result) = &args[0] else { unreachable!("the result is a record") };
    // A query with unbalanced parentheses can change the statement that encloses it.
    let malformed = || SqlError::new(SqlState::SYNTAX_ERROR, "query_to_xml requires a single query");
    let rows: &[Datum] = match &result.fields[..] {
        [(_, Datum::Array(rows))] => &rows.items,
        [(_, Datum::Null)] => &[],
        _ => return Err(malformed()),
    };
    let (shows_nulls, is_forest) = (boolean(&args[1]), boolean(&args[2]));
    let mut namespaces = " xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\"".to_owned();
    if !text(&args[3]).is_empty() {
        namespaces.extend([" xmlns=\"", text(&args[3]), "\""]);
    }
    let mut out = if is_forest { String::new() } else { format!("<table{namespaces}>\n\n") };
    for row in rows {
        let Datum::Record(row) = row else { return Err(malformed()) };
        out.extend(["<row", if is_forest { namespaces.as_str() } else { "" }, ">\n"]);
        for (name, (kind, value)) in row.field_names(Record, &context.text).zip(&row.fields) {
            let name = xml_name(&name);
            if !value.is_null() {
                out.extend(["  <", name.as_str(), ">"]);
                write_value(context, value, *kind, &mut out)?;
                out.extend(["</", name.as_str(), ">\n"]);
            } else if shows_nulls {
                out.extend(["  <", name.as_str(), " xsi:nil=\"true\"/>\n"]);
            }
        }
        out.push_str("</row>\n\n");
        interrupt::checkpoint();
        check_length(out.len())?;
    }
    Ok(Datum::text(out + if is_forest { "" } else { "</table>\n" }))
}

/// Maps an SQL identifier to an XML name, in the fully escaped form of SQL/XML.
fn xml_name(name: &str) -> String {
    let is_reserved = name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case("xml"));
    let escape = |(offset, c): (usize, char)| {
        let is_valid = c.is_alphabetic() || c == '_' || offset > 0 && matches!(c, '0'..='9' | '-' | '.');
        if !is_valid || offset == 0 && is_reserved || name[offset..].starts_with("_x") {
            format!("_x{:04X}_", u32::from(c))
        } else {
            c.to_string()
        }
    };
    name.char_indices().map(escape).collect()
}

fn write_value(context: &EvalContext, value: &Datum, kind: TypeKind, out: &mut String) -> Result<()> {
    match value {
        Datum::Array(list) => {
            for item in list.items.iter().filter(|item| !item.is_null()) {
                out.push_str("<element>");
                write_value(context, item, list.element, out)?;
                out.push_str("</element>");
            }
        }
        // XML Schema and JSON have the same forms for these.
        Datum::Bool(_) | Datum::Date(_) | Datum::Timestamp(_) => {
            let json = lookup_function("to_json")[0].call(
                context,
                &[kind, TypeKind::Json].map(Type::new),
                std::slice::from_ref(value),
            )?;
            out.push_str(text(&json).trim_matches('"'));
        }
        Datum::Bytea(_) if kind == Bytea => {
            let format = context.session.setting("xmlbinary").unwrap_or_else(|| "base64".into());
            let types = [Bytea, Text, Text].map(Type::new);
            out.push_str(text(&lookup_function("encode")[0].call(
                context,
                &types,
                &[value.clone(), Datum::text(format)],
            )?));
        }
        _ if kind == Xml => out.push_str(text(value)),
        _ => xpath::escape(&text_of(value, kind.into(), &context.text).unwrap_or_default(), out),
    }
    Ok(())
}
