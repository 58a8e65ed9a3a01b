//! Full text search functions and operators (PostgreSQL manual, "Full Text Search").
//!
//! The parser splits a text into tokens, and a configuration passes them through dictionaries
//! that normalize them to lexemes. Matching and ranking search a `tsvector` in its binary form.
//! Functions that return a changed one decode it first.

mod from_json;
mod headline;
mod order;
mod parser;
mod rank;
mod set_returning;
mod snowball;
mod stem;

use std::borrow::Cow;
use std::collections::BTreeSet;

use cairn_sql_types::builtin::{
    Bool, CharArray, Float4, Float4Array, Int4, InternalChar, Json, Jsonb, Regconfig, Regdictionary, Text,
    TextArray, TsQuery, TsVector,
};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::json::too_deep;
use cairn_sql_types::text_search::{
    Lexeme, LexemePosition, MAX_LEXEME_BYTES, MAX_POSITION, PrunedQuery, TsQueryExpr, TsQueryParser,
    TsVectorData, join_balanced, parse_query_cached, phrase, weight,
};
use cairn_sql_types::tsvector::BinaryTsVector;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, Type, TypeKind, parse_text, regconfig};

use super::args::*;
use super::{Body, Builtin};
use crate::EvalContext;
use parser::tokenize;
use stem::Lexized;

pub use order::SEARCH_SORT_KEY;
pub(super) use set_returning::{SETS, STATISTICS};

/// Maximum number of consecutive `-` signs in a `websearch_to_tsquery` input.
const MAX_NEGATIONS: usize = 100;

/// A text search configuration, which determines how tokens are normalized.
struct SearchConfig(regconfig::Configuration);

/// Returns the number of the token type with this alias, or fails with 22023.
pub fn search_token_type(alias: &str) -> Result<u8> {
    let found = parser::TOKEN_TYPES.iter().find(|(_, other, _)| *other == alias);
    found.map(|(kind, ..)| *kind as u8).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("token type \"{alias}\" does not exist"))
    })
}

/// Converts a name to a `regconfig` or `regdictionary`.
fn resolve_name(context: &EvalContext, name: &str, kind: TypeKind) -> Result<Oid> {
    Ok(oid(&parse_text(name, Type::new(kind), &context.text)?))
}

fn default_config(context: &EvalContext) -> Result<Oid> {
    resolve_name(
        context,
        &context.session.setting("default_text_search_config").unwrap_or_default(),
        Regconfig,
    )
}

fn ts_lexize(context: &EvalContext, dictionary: Oid, token: &Datum) -> Result<Datum> {
    Ok(match stem::lexize(regconfig::dictionary(dictionary, &context.text)?, text(token)) {
        Lexized::Lexeme(word) | Lexized::Filtered(word) => Datum::array(Text, vec![Datum::text(word)]),
        Lexized::StopWord => Datum::array(Text, Vec::new()),
        Lexized::Unrecognized => Datum::Null,
    })
}

/// Returns the configuration and the remaining arguments. The configuration is the first argument
/// if that is a `regconfig`, and otherwise `default_text_search_config`.
fn split_config<'a>(context: &EvalContext, args: &'a [Datum]) -> Result<(SearchConfig, &'a [Datum])> {
    let (oid, rest) = match args {
        [Datum::Oid(oid), rest @ ..] => (*oid, rest),
        _ => (default_config(context)?, args),
    };
    Ok((SearchConfig(regconfig::configuration(oid, &context.text)?), rest))
}

impl SearchConfig {
    /// Passes a token through its dictionaries. Returns `None` if none recognizes it, in which case
    /// it has no position, and `Some(None)` for a stop word or an overlong lexeme.
    fn lexize(&self, token: &parser::Token<'_>) -> Option<Option<String>> {
        let mut input = Cow::Borrowed(token.text);
        for (_, dictionary) in self.0.iter().filter(|(kind, _)| *kind == token.kind as u8) {
            interrupt::checkpoint();
            match stem::lexize(*dictionary, &input) {
                Lexized::Lexeme(word) => {
                    return Some((1..=MAX_LEXEME_BYTES).contains(&word.len()).then_some(word));
                }
                Lexized::StopWord => return Some(None),
                Lexized::Filtered(word) => input = Cow::Owned(word),
                Lexized::Unrecognized => {}
            }
        }
        None
    }

    /// Returns one entry per position in the text: its lexeme, or `None` if the token was dropped.
    fn lexemes(&self, text: &str) -> impl Iterator<Item = Option<String>> {
        tokenize(text).into_iter().filter_map(move |token| self.lexize(&token))
    }

    /// Appends the lexemes of a text, numbering their positions after `last`.
    fn append_lexemes(&self, text: &str, last: &mut u16, lexemes: &mut Vec<Lexeme>) {
        for word in self.lexemes(text) {
            *last = (*last + 1).min(MAX_POSITION);
            let positions = vec![LexemePosition { position: *last, weight: 0 }];
            lexemes.extend(word.map(|word| Lexeme { word, positions }));
        }
    }

    /// Converts a query operand to a phrase of its lexemes.
    fn operand(&self, text: &str, weights: u8, is_prefix: bool) -> Result<PrunedQuery> {
        let part = |word: Option<String>| match word {
            Some(word) => PrunedQuery::Query(TsQueryExpr::Word { word, weights, is_prefix }, 0, 0),
            None => PrunedQuery::Removed(0),
        };
        Ok(phrase(self.lexemes(text).map(part))?.unwrap_or(PrunedQuery::Removed(0)))
    }
}

fn tsvector(value: &Datum) -> &BinaryTsVector {
    let Datum::TsVector(document) = value else { unreachable!("the binder has checked types") };
    document
}

fn decode_tsvector(value: &Datum) -> TsVectorData {
    tsvector(value).to_data()
}

fn tsvector_datum(document: TsVectorData) -> Result<Datum> {
    Ok(document.into())
}

fn parse_tsquery(value: &Datum) -> Result<Option<TsQueryExpr>> {
    TsQueryExpr::parse(text(value))
}

fn display_datum(value: impl ToString) -> Result<Datum> {
    Ok(Datum::text(value.to_string()))
}

fn tsquery_datum(query: Option<TsQueryExpr>) -> Result<Datum> {
    display_datum(query.map_or(String::new(), |query| query.to_string()))
}

fn to_tsvector(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let (mut last, mut lexemes) = (0, Vec::new());
    config.append_lexemes(text(&rest[0]), &mut last, &mut lexemes);
    tsvector_datum(TsVectorData::of_document(lexemes))
}

fn to_tsquery(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let mut operand = |word: String, weights, is_prefix| config.operand(&word, weights, is_prefix);
    tsquery_datum(TsQueryParser::new(text(&rest[0]), &mut operand).parse()?.and_then(PrunedQuery::query))
}

/// Builds a query that requires all lexemes of a text.
fn plainto_tsquery(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let words = config.lexemes(text(&rest[0])).flatten();
    let words = words.map(|word| TsQueryExpr::Word { word, weights: 0, is_prefix: false });
    tsquery_datum(join_balanced(words.collect(), TsQueryExpr::and))
}

fn phraseto_tsquery(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    tsquery_datum(config.operand(text(&rest[0]), 0, false)?.query())
}

/// Parses web search syntax, such as `"a phrase" or -word`.
fn websearch_to_tsquery(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (config, rest) = split_config(context, args)?;
    let mut rest = text(&rest[0]);
    // A disjunction of conjunctions.
    let mut disjuncts: Vec<Vec<TsQueryExpr>> = vec![Vec::new()];
    let (mut negations, mut has_part) = (0, false);
    loop {
        interrupt::checkpoint();
        let separates = |c: char| c.is_whitespace() || "!&|():<".contains(c);
        rest = rest.trim_start_matches(separates);
        if rest.is_empty() {
            break;
        }
        let part;
        if let Some(after) = rest.strip_prefix('-') {
            negations += 1;
            if negations > MAX_NEGATIONS {
                return Err(too_deep());
            }
            rest = after;
            continue;
        } else if let Some(after) = rest.strip_prefix('"') {
            (part, rest) = after.split_once('"').unwrap_or((after, ""));
        } else {
            let or = rest.get(..2).filter(|word| word.eq_ignore_ascii_case("or")).map(|_| &rest[2..]);
            let is_word_char = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
            if let Some(after) = or
                && has_part
                && negations == 0
                && !after.starts_with(is_word_char)
                && after.contains(char::is_alphanumeric)
            {
                rest = after;
                disjuncts.push(Vec::new());
                has_part = false;
                continue;
            }
            let end = rest.find(|c: char| separates(c) || c == '"').unwrap_or(rest.len());
            (part, rest) = rest.split_at(end);
        }
        has_part = true;
        let mut found = config.operand(part, 0, false)?.query();
        for _ in 0..std::mem::take(&mut negations) {
            found = found.map(|query| TsQueryExpr::Not(Box::new(query)));
        }
        disjuncts.last_mut().expect("the list starts with one conjunction").extend(found);
    }
    let disjuncts: Vec<TsQueryExpr> =
        disjuncts.into_iter().filter_map(|parts| join_balanced(parts, TsQueryExpr::and)).collect();
    tsquery_datum(join_balanced(disjuncts, TsQueryExpr::or))
}

fn matches(document: &Datum, query: &Datum) -> Result<Datum> {
    let Some(query) = parse_query_cached(text(query))? else { return Ok(Datum::Bool(false)) };
    Ok(Datum::Bool(query.matches(tsvector(document))))
}

fn tsvector_concat(mut a: TsVectorData, b: TsVectorData) -> TsVectorData {
    let last = a.0.iter().flat_map(|lexeme| &lexeme.positions).map(|place| place.position).max().unwrap_or(0);
    a.0.extend(b.0.into_iter().map(|mut lexeme| {
        lexeme
            .positions
            .iter_mut()
            .for_each(|place| place.position = (place.position + last).min(MAX_POSITION));
        lexeme
    }));
    TsVectorData::new(a.0)
}

fn setweight(args: &[Datum]) -> Result<Datum> {
    let Datum::Char(letter) = &args[1] else { unreachable!("the binder has checked types") };
    let weight = weight(*letter)?;
    let only = args.get(2).map(|only| &array(only).items);
    let mut document = decode_tsvector(&args[0]);
    let is_selected = |word: &str| {
        only.is_none_or(|only| only.iter().interruptible().any(|item| item.as_str() == Some(word)))
    };
    for lexeme in document.0.iter_mut().filter(|lexeme| is_selected(&lexeme.word)) {
        lexeme.positions.iter_mut().for_each(|place| place.weight = weight);
    }
    tsvector_datum(document)
}

/// Removes the given lexemes from a `tsvector`.
fn ts_delete(value: &Datum, words: &[Datum]) -> Result<Datum> {
    let mut document = decode_tsvector(value);
    document.0.retain(|lexeme| !words.iter().interruptible().any(|word| word.as_str() == Some(&lexeme.word)));
    tsvector_datum(document)
}

/// Returns the part of a query that can be used to search an index, as `querytree` does.
fn indexable_part(query: TsQueryExpr) -> Option<TsQueryExpr> {
    match query {
        TsQueryExpr::Word { .. } => Some(query),
        TsQueryExpr::Not(_) => None,
        TsQueryExpr::Or(a, b) => Some(indexable_part(*a)?.or(indexable_part(*b)?)),
        TsQueryExpr::And(a, b) => match (indexable_part(*a), indexable_part(*b)) {
            (Some(a), Some(b)) => Some(a.and(b)),
            (one, other) => one.or(other),
        },
        TsQueryExpr::Phrase(a, b, distance) => match (indexable_part(*a), indexable_part(*b)) {
            (Some(a), Some(b)) => Some(a.followed_by(b, distance)),
            (one, other) => one.or(other),
        },
    }
}

/// Returns whether the query `whole` contains all lexemes of the query `part`.
fn tsquery_contains(whole: &Datum, part: &Datum) -> Result<Datum> {
    let (whole, part) = (parse_tsquery(whole)?, parse_tsquery(part)?);
    let words = |query: &Option<TsQueryExpr>| {
        let mut words = BTreeSet::new();
        if let Some(query) = query {
            query.visit(&mut |part| {
                if let TsQueryExpr::Word { word, .. } = part {
                    words.insert(word.clone());
                }
            });
        }
        words
    };
    Ok(Datum::Bool(words(&part).is_subset(&words(&whole))))
}

/// Keeps only the positions that have one of the given weights.
fn ts_filter(document: &Datum, letters: &Datum) -> Result<Datum> {
    let mut weights = Vec::new();
    for letter in &array(letters).items {
        let Datum::Char(letter) = letter else {
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "weight array may not contain nulls"));
        };
        weights.push(weight(*letter).map_err(|_| {
            let message = format!("unrecognized weight: \"{}\"", char::from(*letter));
            SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
        })?);
    }
    let mut document = decode_tsvector(document);
    document
        .0
        .iter_mut()
        .interruptible()
        .for_each(|lexeme| lexeme.positions.retain(|place| weights.contains(&place.weight)));
    document.0.retain(|lexeme| !lexeme.positions.is_empty());
    tsvector_datum(document)
}

fn combine_queries(args: &[Datum], join: impl Fn(TsQueryExpr, TsQueryExpr) -> TsQueryExpr) -> Result<Datum> {
    tsquery_datum(match (parse_tsquery(&args[0])?, parse_tsquery(&args[1])?) {
        (Some(a), Some(b)) => Some(join(a, b)),
        (one, other) => one.or(other),
    })
}

/// Defines each function with and without a leading `regconfig` argument.
macro_rules! configured {
    ($($name:literal $($arg:ident)* => $result:ident $body:expr;)*) => {
        &[$(
            Builtin::new($name, &[Regconfig, $($arg),*], $result, Body::Context($body)),
            Builtin::new($name, &[$($arg),*], $result, Body::Context($body)).stable(),
        )*]
    };
}

static CONFIGURED: &[Builtin] = configured! {
    "to_tsvector" Text => TsVector to_tsvector;
    "to_tsvector" Json => TsVector from_json::strings_to_tsvector;
    "to_tsvector" Jsonb => TsVector from_json::strings_to_tsvector;
    "to_tsquery" Text => TsQuery to_tsquery;
    "plainto_tsquery" Text => TsQuery plainto_tsquery;
    "phraseto_tsquery" Text => TsQuery phraseto_tsquery;
    "websearch_to_tsquery" Text => TsQuery websearch_to_tsquery;
    "json_to_tsvector" Json Jsonb => TsVector from_json::filtered_to_tsvector;
    "jsonb_to_tsvector" Jsonb Jsonb => TsVector from_json::filtered_to_tsvector;
    "ts_headline" Json TsQuery => Json headline::json_headline;
    "ts_headline" Json TsQuery Text => Json headline::json_headline;
    "ts_headline" Jsonb TsQuery => Jsonb headline::json_headline;
    "ts_headline" Jsonb TsQuery Text => Jsonb headline::json_headline;
    "ts_headline" Text TsQuery => Text headline::headline;
    "ts_headline" Text TsQuery Text => Text headline::headline;
};

static FUNCTIONS: &[Builtin] = &[
    Builtin::new("ts_match_vq", &[TsVector, TsQuery], Bool, Body::Plain(|a| matches(&a[0], &a[1])))
        .operator("@@"),
    Builtin::new("ts_match_qv", &[TsQuery, TsVector], Bool, Body::Plain(|a| matches(&a[1], &a[0])))
        .operator("@@"),
    Builtin::new(
        "ts_match_tq",
        &[Text, TsQuery],
        Bool,
        Body::Context(|c, a| matches(&to_tsvector(c, &a[..1])?, &a[1])),
    )
    .stable()
    .operator("@@"),
    Builtin::new(
        "ts_match_tt",
        &[Text, Text],
        Bool,
        Body::Context(|c, a| matches(&to_tsvector(c, &a[..1])?, &plainto_tsquery(c, &a[1..])?)),
    )
    .stable()
    .operator("@@"),
    Builtin::new(
        "tsvector_concat",
        &[TsVector, TsVector],
        TsVector,
        Body::Plain(|a| tsvector_datum(tsvector_concat(decode_tsvector(&a[0]), decode_tsvector(&a[1])))),
    )
    .operator("||"),
    Builtin::new("setweight", &[TsVector, InternalChar], TsVector, Body::Plain(setweight)),
    Builtin::new("setweight", &[TsVector, InternalChar, TextArray], TsVector, Body::Plain(setweight)),
    Builtin::new(
        "strip",
        &[TsVector],
        TsVector,
        Body::Plain(|a| {
            let mut document = decode_tsvector(&a[0]);
            document.0.iter_mut().for_each(|lexeme| lexeme.positions.clear());
            tsvector_datum(document)
        }),
    ),
    Builtin::new("length", &[TsVector], Int4, Body::Plain(|a| Ok(Datum::Int4(tsvector(&a[0]).len() as i32)))),
    Builtin::new(
        "ts_delete",
        &[TsVector, Text],
        TsVector,
        Body::Plain(|a| ts_delete(&a[0], std::slice::from_ref(&a[1]))),
    ),
    Builtin::new(
        "ts_delete",
        &[TsVector, TextArray],
        TsVector,
        Body::Plain(|a| ts_delete(&a[0], &array(&a[1]).items)),
    ),
    Builtin::new(
        "tsvector_to_array",
        &[TsVector],
        TextArray,
        Body::Plain(|a| {
            let words = tsvector(&a[0]).lexemes().map(|lexeme| Datum::text(lexeme.word()));
            Ok(Datum::array(Text, words.collect()))
        }),
    ),
    Builtin::new(
        "array_to_tsvector",
        &[TextArray],
        TsVector,
        Body::Plain(|a| {
            let word = |item: &Datum| match item.as_str() {
                None => Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "lexeme array may not contain nulls")),
                Some("") => {
                    let message = "lexeme array may not contain empty strings";
                    Err(SqlError::new(SqlState(*b"2200F"), message))
                }
                Some(word) => Ok(Lexeme { word: word.to_owned(), positions: Vec::new() }),
            };
            tsvector_datum(TsVectorData::new(
                array(&a[0]).items.iter().interruptible().map(word).collect::<Result<_>>()?,
            ))
        }),
    ),
    Builtin::new(
        "numnode",
        &[TsQuery],
        Int4,
        Body::Plain(|a| {
            let mut count = 0;
            if let Some(query) = parse_tsquery(&a[0])? {
                query.visit(&mut |_| count += 1);
            }
            Ok(Datum::Int4(count))
        }),
    ),
    Builtin::new(
        "querytree",
        &[TsQuery],
        Text,
        Body::Plain(|a| match parse_tsquery(&a[0])? {
            None => display_datum(""),
            Some(query) => indexable_part(query).map_or_else(|| display_datum("T"), display_datum),
        }),
    ),
    Builtin::new("ts_filter", &[TsVector, CharArray], TsVector, Body::Plain(|a| ts_filter(&a[0], &a[1]))),
    Builtin::new("tsq_mcontains", &[TsQuery, TsQuery], Bool, Body::Plain(|a| tsquery_contains(&a[0], &a[1])))
        .operator("@>"),
    Builtin::new(
        "tsq_mcontained",
        &[TsQuery, TsQuery],
        Bool,
        Body::Plain(|a| tsquery_contains(&a[1], &a[0])),
    )
    .operator("<@"),
    Builtin::new(
        "tsquery_and",
        &[TsQuery, TsQuery],
        TsQuery,
        Body::Plain(|a| combine_queries(a, TsQueryExpr::and)),
    )
    .operator("&&"),
    Builtin::new(
        "tsquery_or",
        &[TsQuery, TsQuery],
        TsQuery,
        Body::Plain(|a| combine_queries(a, TsQueryExpr::or)),
    )
    .operator("||"),
    Builtin::new(
        "tsquery_phrase",
        &[TsQuery, TsQuery],
        TsQuery,
        Body::Plain(|a| combine_queries(a, |a, b| a.followed_by(b, 1))),
    )
    .operator("<->"),
    Builtin::new(
        "tsquery_phrase",
        &[TsQuery, TsQuery, Int4],
        TsQuery,
        Body::Plain(|a| {
            let distance = u16::try_from(int4(&a[2])).ok().filter(|distance| *distance <= MAX_POSITION + 1);
            let distance = distance.ok_or_else(|| {
                let max_distance = MAX_POSITION + 1;
                let message = format!(
                    "distance in phrase operator must be an integer value between zero and {max_distance} inclusive"
                );
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            })?;
            combine_queries(a, |a, b| a.followed_by(b, distance))
        }),
    ),
    Builtin::new(
        "tsquery_not",
        &[TsQuery],
        TsQuery,
        Body::Plain(|a| tsquery_datum(parse_tsquery(&a[0])?.map(|query| TsQueryExpr::Not(Box::new(query))))),
    )
    .operator("!!"),
    Builtin::new(
        "ts_lexize",
        &[Regdictionary, Text],
        TextArray,
        Body::Context(|c, a| ts_lexize(c, oid(&a[0]), &a[1])),
    ),
    // Stored definitions may call this form.
    Builtin::new(
        "ts_lexize",
        &[Text, Text],
        TextArray,
        Body::Context(|c, a| ts_lexize(c, resolve_name(c, text(&a[0]), Regdictionary)?, &a[1])),
    ),
    Builtin::new(
        "get_current_ts_config",
        &[],
        Regconfig,
        Body::Context(|c, _| default_config(c).map(Datum::Oid)),
    )
    .stable(),
];

/// Defines the overloads of a ranking function, with and without the weights and the normalization
/// arguments.
macro_rules! ranks {
    ($($name:literal $rank:path;)*) => {
        &[$(
            Builtin::new($name, &[TsVector, TsQuery], Float4, Body::Plain(|a| rank::compute_rank(None, a, $rank))),
            Builtin::new($name, &[TsVector, TsQuery, Int4], Float4, Body::Plain(|a| rank::compute_rank(None, a, $rank))),
            Builtin::new(
                $name,
                &[Float4Array, TsVector, TsQuery],
                Float4,
                Body::Plain(|a| rank::compute_rank(Some(&a[0]), &a[1..], $rank)),
            ),
            Builtin::new(
                $name,
                &[Float4Array, TsVector, TsQuery, Int4],
                Float4,
                Body::Plain(|a| rank::compute_rank(Some(&a[0]), &a[1..], $rank)),
            ),
        )*]
    };
}

static RANKS: &[Builtin] = ranks! {
    "ts_rank" rank::ts_rank;
    "ts_rank_cd" rank::ts_rank_cd;
};

pub(super) static LISTS: &[&[Builtin]] = &[CONFIGURED, FUNCTIONS, RANKS, order::OPERATORS];

/// Applies `tsvector_update_trigger` to a row and returns the new row. `arguments` names the
/// `tsvector` column, the configuration, and the text columns to index.
pub fn tsvector_update_trigger(
    context: &EvalContext,
    columns: &[&str],
    arguments: &[String],
    row: &Datum,
) -> Result<Datum> {
    let (Datum::Record(row), [column, configuration, sources @ ..]) = (row, arguments) else {
        let message =
            "tsvector_update_trigger: arguments must be tsvector_field, ts_config, text_field1, ...)";
        return Err(SqlError::new(SqlState::INTERNAL, message));
    };
    let place = |name: &String| {
        columns.iter().position(|column| column == name).ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"))
        })
    };
    let config = resolve_name(context, configuration, Regconfig)?;
    let config = SearchConfig(regconfig::configuration(config, &context.text)?);
    let (mut last, mut lexemes) = (0, Vec::new());
    for source in sources {
        config.append_lexemes(
            row.fields[place(source)?].1.as_str().unwrap_or_default(),
            &mut last,
            &mut lexemes,
        );
    }
    let mut fields = row.fields.clone();
    fields[place(column)?].1 = tsvector_datum(TsVectorData::of_document(lexemes))?;
    Ok(Datum::record(fields))
}
