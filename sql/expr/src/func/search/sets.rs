//! What text search shows as rows: the words of a document, and how texts are taken apart.

use super::vector;
use super::words::{KINDS, tokens};
use crate::func::args::*;
use crate::func::table::{Rows, TableFunction};
use crate::types::Datum;
use crate::types::builtin::{Int2, Int2Array, Int4, Text, TextArray, TsVector};
use crate::types::search::letter_of;
use crate::{Result, SqlError, SqlState};

fn check_parser(name: &Datum) -> Result<()> {
    if text(name) == "default" {
        return Ok(());
    }
    let message = format!("text search parser \"{}\" does not exist", text(name));
    Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message))
}

fn lexemes(args: &[Datum]) -> Result<Rows> {
    Ok(Box::new(vector(&args[0])?.0.into_iter().map(|lexeme| {
        let places = lexeme.places.iter();
        let positions = places.clone().map(|place| Datum::Int2(place.at as i16)).collect();
        let weights = places.map(|place| Datum::text(letter_of(place.weight).to_string())).collect();
        let lists = match lexeme.places.is_empty() {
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
        |_, a| lexemes(a),
    ),
    TableFunction::new(
        "ts_token_type",
        &[Text],
        &[("tokid", Int4), ("alias", Text), ("description", Text)],
        |_, a| {
            check_parser(&a[0])?;
            Ok(Box::new(KINDS.iter().map(|(kind, name, description)| {
                Ok(vec![Datum::Int4(*kind as i32), Datum::text(*name), Datum::text(*description)])
            })))
        },
    ),
    TableFunction::new("ts_parse", &[Text, Text], &[("tokid", Int4), ("token", Text)], |_, a| {
        check_parser(&a[0])?;
        let found = tokens(text(&a[1])).into_iter();
        let rows: Vec<_> =
            found.map(|token| Ok(vec![Datum::Int4(token.kind as i32), Datum::text(token.text)])).collect();
        Ok(Box::new(rows.into_iter()))
    }),
];
