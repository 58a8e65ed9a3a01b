//! Conversions between `xml` and text, and tests for well-formedness.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{Bool, Bpchar, Text, Varchar, Xml};
use cairn_sql_types::text::check_length;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, interrupt, xml};

use super::args::{boolean, text};
use super::{Body, Builtin};

/// XMLPARSE. The second argument is true for DOCUMENT.
pub static XML_PARSE: Builtin =
    Builtin::new("xmlparse", &[Text, Bool], Xml, Body::Plain(|a| xml::parse(text(&a[0]), boolean(&a[1]))));

/// XMLSERIALIZE. The second argument is true for DOCUMENT.
pub static XML_SERIALIZE: Builtin = Builtin::new("xmlserialize", &[Xml, Bool], Text, Body::Plain(serialize));

/// IS DOCUMENT.
pub static IS_DOCUMENT: Builtin =
    Builtin::new("is_document", &[Xml], Bool, Body::Plain(|a| Ok(is_well_formed(a, true))));

const FROM_STRING: Body = Body::Context(|c, a| xml::parse(text(&a[0]), c.text.xml_document));

pub(super) static CASTS: &[(CastContext, Builtin)] = &[
    (CastContext::Explicit, Builtin::new("xml", &[Text], Xml, FROM_STRING).stable()),
    (CastContext::Explicit, Builtin::new("xml", &[Varchar], Xml, FROM_STRING).stable()),
    (CastContext::Explicit, Builtin::new("xml", &[Bpchar], Xml, FROM_STRING).stable()),
];

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("xml", &[Text], Xml, FROM_STRING).stable(),
    Builtin::new(
        "xml_is_well_formed",
        &[Text],
        Bool,
        Body::Context(|c, a| Ok(is_well_formed(a, c.text.xml_document))),
    )
    .stable(),
    Builtin::new("xmltext", &[Text], Xml, Body::Plain(escape)),
    Builtin::new("xml_is_well_formed_document", &[Text], Bool, Body::Plain(|a| Ok(is_well_formed(a, true)))),
    Builtin::new("xml_is_well_formed_content", &[Text], Bool, Body::Plain(|a| Ok(is_well_formed(a, false)))),
]];

fn is_well_formed(args: &[Datum], is_document: bool) -> Datum {
    Datum::Bool(xml::parse(text(&args[0]), is_document).is_ok())
}

/// Builds a text node.
fn escape(args: &[Datum]) -> Result<Datum> {
    let mut out = String::new();
    for c in text(&args[0]).chars() {
        match c {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            '"' => out.push_str("&quot;"),
            '\r' => out.push_str("&#13;"),
            c => out.push(c),
        }
        interrupt::checkpoint();
        check_length(out.len())?;
    }
    Ok(Datum::text(out))
}

fn serialize(args: &[Datum]) -> Result<Datum> {
    if boolean(&args[1]) && xml::parse(text(&args[0]), true).is_err() {
        return Err(SqlError::new(SqlState(*b"2200L"), "not an XML document"));
    }
    Ok(args[0].clone())
}
