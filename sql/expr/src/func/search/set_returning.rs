//! Set-returning text search functions: `unnest(tsvector)`, `ts_token_type` and `ts_parse`.

use cairn_sql_types::builtin::{Int2, Int2Array, Int4, Oid, Text, TextArray, TsVector};
use cairn_sql_types::regconfig::DEFAULT_PARSER;
use cairn_sql_types::text_search::weight_letter;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::decode_tsvector;
use super::parser::{TOKEN_TYPES, tokenize};
use crate::func::args::*;
use crate::func::table::{Rows, TableFunction};

fn check_parser(name: &Datum) -> Result<()> {
    let message = match name {
        Datum::Oid(DEFAULT_PARSER) => return Ok(()),
        Datum::Oid(other) => format!("text search parser with OID {other} does not exist"),
        _ if text(name) == "default" => return Ok(()),
        _ => format!("text search parser \"{}\" does not exist", text(name)),
    };
    Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message))
}

fn token_types(parser: &Datum) -> Result<Rows> {
    check_parser(parser)?;
    Ok(Box::new(TOKEN_TYPES.iter().map(|(kind, name, description)| {
        Ok(vec![Datum::Int4(*kind as i32), Datum::text(*name), Datum::text(*description)])
    })))
}

fn unnest_tsvector(args: &[Datum]) -> Result<Rows> {
    Ok(Box::new(decode_tsvector(&args[0]).0.into_iter().map(|lexeme| {
        let places = lexeme.positions.iter();
        let positions = places.clone().map(|place| Datum::Int2(place.position as i16)).collect();
        let weights = places.map(|place| Datum::text(weight_letter(place.weight).to_string())).collect();
        let lists = match lexeme.positions.is_empty() {
            true => [Datum::Null, Datum::Null],
            false => [Datum::array(Int2, positions), Datum::array(Text, weights)],
        };
        Ok(std::iter::once(Datum::text(lexeme.word)).chain(lists).collect())
    })))
}

pub(in crate::func) static SETS: &[TableFunction] = &[
    TableFunction::new(
        "unnest",
        &[TsVector],
        &[("lexeme", Text), ("positions", Int2Array), ("weights", TextArray)],
        |_, a| unnest_tsvector(a),
    ),
    TableFunction::new(
        "ts_token_type",
        &[Text],
        &[("tokid", Int4), ("alias", Text), ("description", Text)],
        |_, a| token_types(&a[0]),
    ),
    TableFunction::new(
        "ts_token_type",
        &[Oid],
        &[("tokid", Int4), ("alias", Text), ("description", Text)],
        |_, a| token_types(&a[0]),
    ),
    TableFunction::new("ts_parse", &[Text, Text], &[("tokid", Int4), ("token", Text)], |_, a| {
        check_parser(&a[0])?;
        let found = tokenize(text(&a[1])).into_iter();
        let rows: Vec<_> =
            found.map(|token| Ok(vec![Datum::Int4(token.kind as i32), Datum::text(token.text)])).collect();
        Ok(Box::new(rows.into_iter()))
    }),
];

/// `ts_stat`, whose calls the planner replaces.
pub(in crate::func) static STATISTICS: &[TableFunction] = &[ts_stat(&[Text]), ts_stat(&[Text, Text])];

const fn ts_stat(args: &'static [cairn_sql_types::TypeKind]) -> TableFunction {
    TableFunction::new("ts_stat", args, &[("word", Text), ("ndoc", Int4), ("nentry", Int4)], |_, _| {
        Err(SqlError::unsupported("ts_stat in this context"))
    })
}
