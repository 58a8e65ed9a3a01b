//! Converts stored expression text to the form that users see.
//!
//! Stored text (see [`crate::deparse`]) names user-defined types by OID and enum labels by sort
//! position, as in `'17592186044416'::pg_type."16390"`. Sequences are named by OID too, as in
//! `nextval('16391'::regclass)`. The text therefore keeps its meaning when a type, label or
//! sequence is renamed.

use cairn_sql_parser::parse::lex::{Token, TokenKind, identifier, string_value, tokens};
use cairn_sql_types::name::{ROUTINES_BY_OID, TYPES_BY_OID};
use cairn_sql_types::{TextContext, Type, TypeKind, parse_text, text_of};

use crate::func::quote_literal;

/// Replaces the OIDs in stored text with the current names of types, enum labels, routines,
/// operators and relations.
pub fn readable(text: &str, context: &TextContext) -> String {
    if [TYPES_BY_OID, ROUTINES_BY_OID, OID_ALIAS, OPERATOR].iter().any(|word| text.contains(word)) {
        replace_oids(text, context).unwrap_or_else(|| text.to_owned())
    } else {
        text.to_owned()
    }
}

/// The start of the cast of a constant that names a relation or a text search object.
const OID_ALIAS: &str = "::reg";

/// The prefix of an operator that is identified by more than its symbol.
const OPERATOR: &str = "OPERATOR(";

/// Returns `None` if the text cannot be tokenized.
fn replace_oids(text: &str, context: &TextContext) -> Option<String> {
    let tokens = tokens(text)?;
    let is = |i: usize, symbol: &str| tokens.get(i).is_some_and(|t| &text[t.start..t.end] == symbol);
    let mut out = String::with_capacity(text.len());
    // Offset up to which `text` has been copied to `out`.
    let mut copied = 0;
    for (i, token) in tokens.iter().enumerate() {
        let is_routine =
            i >= 2 && is(i - 2, ROUTINES_BY_OID) && is(i - 1, ".") && token.kind == TokenKind::Quoted;
        let routine =
            is_routine.then(|| context.names.as_ref()?.routine(identifier(text, *token).ok()?.parse().ok()?));
        if let Some((name, _)) = routine.flatten() {
            out.push_str(&text[copied..tokens[i - 2].start]);
            out.push_str(&name);
            copied = token.end;
            continue;
        }
        if token.kind == TokenKind::Quoted && i >= 2 && is(i - 2, "OPERATOR") && is(i + 3, ")") {
            let operator =
                identifier(text, *token).ok().and_then(|oid| context.operator_name(oid.parse().ok()?));
            if let Some(name) = operator {
                out.push_str(&text[copied..tokens[i - 2].start]);
                out.push_str(&name);
                copied = tokens[i + 3].end;
            }
            continue;
        }
        if is(i + 1, "::")
            && let Some(kind) = [TypeKind::Regclass, TypeKind::Regconfig, TypeKind::Regdictionary]
                .into_iter()
                .find(|kind| is(i + 2, kind.name()))
            && let Some(name) = format_constant(text, *token, Type::new(kind), context)
        {
            out.push_str(&text[copied..token.start]);
            out.push_str(&quote_literal(&name));
            copied = token.end;
            continue;
        }
        let named = i >= 2 && is(i - 2, TYPES_BY_OID) && is(i - 1, ".") && token.kind == TokenKind::Quoted;
        let oid = named.then(|| identifier(text, *token).ok()?.parse().ok()).flatten();
        let Some(ty) = oid.and_then(|oid| context.type_of(oid)) else { continue };
        let is_array = is(i + 1, "[") && is(i + 2, "]");
        let ty = if is_array { ty.array()? } else { ty };
        let literal = i.checked_sub(4).filter(|at| is(at + 1, "::")).map(|at| tokens[at]);
        match literal.and_then(|literal| Some((literal, format_constant(text, literal, ty, context)?))) {
            Some((literal, value)) => {
                out.push_str(&text[copied..literal.start]);
                out.push_str(&quote_literal(&value));
                out.push_str("::");
            }
            None => out.push_str(&text[copied..tokens[i - 2].start]),
        }
        out.push_str(&context.type_name(ty));
        copied = if is_array { tokens[i + 2].end } else { token.end };
    }
    out.push_str(&text[copied..]);
    Some(out)
}

/// Formats a stored constant with current names. Returns `None` if the token is not a valid string
/// constant.
fn format_constant(text: &str, literal: Token, ty: Type, context: &TextContext) -> Option<String> {
    if !matches!(literal.kind, TokenKind::String | TokenKind::EscapeString) {
        return None;
    }
    let value = parse_text(&string_value(text, literal).ok()?, ty, &context.stored()).ok()?;
    text_of(&value, ty, context).map(|shown| shown.to_string())
}
