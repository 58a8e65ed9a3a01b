//! Canonical text for people.
//!
//! The texts of expressions ([`super::deparse`]) are stored and name the users' types by their OIDs, labels of enum types by
//! their places: `'17592186044416'::pg_type."16390"`; sequences go by their OIDs, too: `nextval('16391'::regclass)`. So they
//! mean the same when a type, a label or a sequence is renamed.

use crate::func::quote_literal;
use crate::parse::lex::{Kind, Token, identifier, string_value, tokens};
use crate::types::name::{ROUTINES_BY_OID, TYPES_BY_OID};
use crate::types::{TextContext, Type, TypeKind, parse_text, text_of};

/// The text with the names that types, labels and relations have now.
pub fn readable(text: &str, context: &TextContext) -> String {
    if [TYPES_BY_OID, ROUTINES_BY_OID, REGCLASS, OPERATOR].iter().any(|word| text.contains(word)) {
        replaced(text, context).unwrap_or_else(|| text.to_owned())
    } else {
        text.to_owned()
    }
}

/// Behind a constant that is a relation.
const REGCLASS: &str = "::regclass";

/// Before an operator that is not any one of its symbol.
const OPERATOR: &str = "OPERATOR(";

/// `None`: the text is no sequence of tokens.
fn replaced(text: &str, context: &TextContext) -> Option<String> {
    let tokens = tokens(text)?;
    let is = |i: usize, symbol: &str| tokens.get(i).is_some_and(|t| &text[t.start..t.end] == symbol);
    let mut out = String::with_capacity(text.len());
    // Up to where the text is in `out`.
    let mut copied = 0;
    for (i, token) in tokens.iter().enumerate() {
        let is_routine = i >= 2 && is(i - 2, ROUTINES_BY_OID) && is(i - 1, ".") && token.kind == Kind::Quoted;
        let routine =
            is_routine.then(|| context.names.as_ref()?.routine(identifier(text, *token).ok()?.parse().ok()?));
        if let Some((name, _)) = routine.flatten() {
            out.push_str(&text[copied..tokens[i - 2].start]);
            out.push_str(&name);
            copied = token.end;
            continue;
        }
        if token.kind == Kind::Quoted && i >= 2 && is(i - 2, "OPERATOR") && is(i + 3, ")") {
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
            && is(i + 2, "regclass")
            && let Some(name) = shown(text, *token, Type::new(TypeKind::Regclass), context)
        {
            out.push_str(&text[copied..token.start]);
            out.push_str(&quote_literal(&name));
            copied = token.end;
            continue;
        }
        let named = i >= 2 && is(i - 2, TYPES_BY_OID) && is(i - 1, ".") && token.kind == Kind::Quoted;
        let oid = named.then(|| identifier(text, *token).ok()?.parse().ok()).flatten();
        let Some(kind) = oid.and_then(|oid| context.type_of(oid)) else { continue };
        let is_array = is(i + 1, "[") && is(i + 2, "]");
        let ty = Type::new(if is_array { kind.array()? } else { kind });
        let literal = i.checked_sub(4).filter(|at| is(at + 1, "::")).map(|at| tokens[at]);
        match literal.and_then(|literal| Some((literal, shown(text, literal, ty, context)?))) {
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

/// A constant as it is read now; `None`: the token is none.
fn shown(text: &str, literal: Token, ty: Type, context: &TextContext) -> Option<String> {
    if !matches!(literal.kind, Kind::String | Kind::EscapeString) {
        return None;
    }
    let value = parse_text(&string_value(text, literal).ok()?, ty, &context.stored()).ok()?;
    text_of(&value, ty, context).map(|shown| shown.to_string())
}
