//! Text search: documents and queries from texts, and what is asked of them.

mod document;
mod headline;
mod order;
mod rank;
mod sets;
mod stem;
mod words;

use std::collections::BTreeSet;

pub use order::SEARCH_ORDER;
pub(super) use sets::SETS;
use words::tokens;

use super::args::*;
use super::{Body, Builtin};
use crate::expr::EvalContext;
use crate::interrupt::{self, Interruptible};
use crate::types::builtin::{
    Bool, CharArray, Float4, Float4Array, Int4, InternalChar, Json, Jsonb, Regconfig, Text, TextArray,
    TsQuery, TsVector,
};
use crate::types::json::too_deep;
use crate::types::search::{
    LAST_PLACE, LONGEST_WORD, Lexeme, Place, Pruned, Query, Reader, Vector, in_pairs, phrase, weight,
};
use crate::types::{Datum, Oid, configuration};
use crate::{Result, SqlError, SqlState};

/// Signs before a part of a search engine's query that deny it.
const MOST_NEGATIONS: usize = 100;

/// How words are made comparable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Language {
    /// As they are, in lower case.
    Simple,
    English,
}

/// The configuration that a first argument or else the session names, and the other arguments.
fn configured<'a>(context: &EvalContext, args: &'a [Datum]) -> Result<(Language, &'a [Datum])> {
    let (oid, rest) = match args {
        [Datum::Oid(oid), rest @ ..] => (*oid, rest),
        _ => {
            let name = context.session.setting("default_text_search_config").unwrap_or_default();
            (configuration::oid(&name)?, args)
        }
    };
    Ok((Language::of(oid)?, rest))
}

impl Language {
    fn of(configuration: Oid) -> Result<Language> {
        match configuration::name(configuration) {
            Some("simple") => Ok(Language::Simple),
            Some(_) => Ok(Language::English),
            None => {
                let message = format!("cache lookup failed for text search configuration {configuration}");
                Err(SqlError::new(SqlState::INTERNAL, message))
            }
        }
    }

    /// What a token is looked for by; nothing: it is left out.
    fn word(self, token: &words::Token<'_>) -> Option<String> {
        interrupt::checkpoint();
        let word = token.text.to_lowercase();
        if word.len() > LONGEST_WORD {
            return None;
        }
        match self {
            Language::English if token.kind.is_language() => {
                (!stem::is_stop_word(&word)).then(|| stem::stem(&word))
            }
            _ => Some(word),
        }
    }

    /// The words of a text with their places, those left out too.
    fn words(self, text: &str) -> impl Iterator<Item = Option<String>> {
        let indexed = tokens(text).into_iter().filter(|token| !token.kind.is_skipped());
        indexed.map(move |token| self.word(&token))
    }

    /// Adds a text's words behind `last`.
    fn add(self, text: &str, last: &mut u16, lexemes: &mut Vec<Lexeme>) {
        for word in self.words(text) {
            *last = (*last + 1).min(LAST_PLACE);
            let places = vec![Place { at: *last, weight: 0 }];
            lexemes.extend(word.map(|word| Lexeme { word, places }));
        }
    }

    /// What a word in a query stands for: the words in it, each behind the one before.
    fn operand(self, text: &str, weights: u8, is_prefix: bool) -> Result<Pruned> {
        let part = |word: Option<String>| match word {
            Some(word) => Pruned::Query(Query::Word { word, weights, is_prefix }, 0, 0),
            None => Pruned::Gone(0),
        };
        Ok(phrase(self.words(text).map(part))?.unwrap_or(Pruned::Gone(0)))
    }
}

fn vector(value: &Datum) -> Result<Vector> {
    Vector::parse(text(value))
}

fn query(value: &Datum) -> Result<Option<Query>> {
    Query::parse(text(value))
}

fn shown(value: impl ToString) -> Result<Datum> {
    Ok(Datum::text(value.to_string()))
}

fn shown_query(query: Option<Query>) -> Result<Datum> {
    shown(query.map_or(String::new(), |query| query.to_string()))
}

fn text_to_vector(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let (mut last, mut lexemes) = (0, Vec::new());
    language.add(text(&rest[0]), &mut last, &mut lexemes);
    shown(Vector::new(lexemes))
}

fn to_query(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let mut operand = |word: String, weights, is_prefix| language.operand(&word, weights, is_prefix);
    shown_query(Reader::new(text(&rest[0]), &mut operand).read()?.and_then(Pruned::query))
}

/// A query for all words of a text.
fn plain_to_query(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let words = language.words(text(&rest[0])).flatten();
    let words = words.map(|word| Query::Word { word, weights: 0, is_prefix: false });
    shown_query(in_pairs(words.collect(), Query::and))
}

fn phrase_to_query(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    shown_query(language.operand(text(&rest[0]), 0, false)?.query())
}

/// A query as search engines take it: `"a phrase" or -word`.
fn web_to_query(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (language, rest) = configured(context, args)?;
    let mut rest = text(&rest[0]);
    // Alternatives, each of parts that all must be there.
    let mut all: Vec<Vec<Query>> = vec![Vec::new()];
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
            if negations > MOST_NEGATIONS {
                return Err(too_deep());
            }
            rest = after;
            continue;
        } else if let Some(after) = rest.strip_prefix('"') {
            (part, rest) = after.split_once('"').unwrap_or((after, ""));
        } else {
            let or = rest.get(..2).filter(|word| word.eq_ignore_ascii_case("or")).map(|_| &rest[2..]);
            let goes_on = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
            if let Some(after) = or
                && has_part
                && negations == 0
                && !after.starts_with(goes_on)
                && after.contains(char::is_alphanumeric)
            {
                rest = after;
                all.push(Vec::new());
                has_part = false;
                continue;
            }
            let end = rest.find(|c: char| separates(c) || c == '"').unwrap_or(rest.len());
            (part, rest) = rest.split_at(end);
        }
        has_part = true;
        let mut found = language.operand(part, 0, false)?.query();
        for _ in 0..std::mem::take(&mut negations) {
            found = found.map(|query| Query::Not(Box::new(query)));
        }
        all.last_mut().expect("there is one at least").extend(found);
    }
    let all: Vec<Query> = all.into_iter().filter_map(|parts| in_pairs(parts, Query::and)).collect();
    shown_query(in_pairs(all, Query::or))
}

fn matches(document: &Vector, query: Option<Query>) -> Result<Datum> {
    Ok(Datum::Bool(query.is_some_and(|query| query.matches(document))))
}

fn concatenated(mut a: Vector, b: Vector) -> Vector {
    let last = a.0.iter().flat_map(|lexeme| &lexeme.places).map(|place| place.at).max().unwrap_or(0);
    a.0.extend(b.0.into_iter().map(|mut lexeme| {
        lexeme.places.iter_mut().for_each(|place| place.at = (place.at + last).min(LAST_PLACE));
        lexeme
    }));
    Vector::new(a.0)
}

fn with_weight(args: &[Datum]) -> Result<Datum> {
    let Datum::Char(letter) = &args[1] else { unreachable!("the binder has checked types") };
    let weight = weight(*letter)?;
    let only = args.get(2).map(|only| &array(only).items);
    let mut document = vector(&args[0])?;
    let is_meant = |word: &str| {
        only.is_none_or(|only| only.iter().interruptible().any(|item| item.as_str() == Some(word)))
    };
    for lexeme in document.0.iter_mut().filter(|lexeme| is_meant(&lexeme.word)) {
        lexeme.places.iter_mut().for_each(|place| place.weight = weight);
    }
    shown(document)
}

/// A document without some words.
fn without(value: &Datum, words: &[Datum]) -> Result<Datum> {
    let mut document = vector(value)?;
    document.0.retain(|lexeme| !words.iter().interruptible().any(|word| word.as_str() == Some(&lexeme.word)));
    shown(document)
}

/// The part of a query that an index can answer.
fn positive(query: Query) -> Option<Query> {
    match query {
        Query::Word { .. } => Some(query),
        Query::Not(_) => None,
        Query::Or(a, b) => Some(positive(*a)?.or(positive(*b)?)),
        Query::And(a, b) => match (positive(*a), positive(*b)) {
            (Some(a), Some(b)) => Some(a.and(b)),
            (one, other) => one.or(other),
        },
        Query::Phrase(a, b, distance) => match (positive(*a), positive(*b)) {
            (Some(a), Some(b)) => Some(a.followed_by(b, distance)),
            (one, other) => one.or(other),
        },
    }
}

/// Whether all words of one query are in another.
fn has_words(whole: &Datum, part: &Datum) -> Result<Datum> {
    let (whole, part) = (query(whole)?, query(part)?);
    let words = |query: &Option<Query>| {
        let mut words = BTreeSet::new();
        if let Some(query) = query {
            query.visit(&mut |part| {
                if let Query::Word { word, .. } = part {
                    words.insert(word.clone());
                }
            });
        }
        words
    };
    Ok(Datum::Bool(words(&part).is_subset(&words(&whole))))
}

/// A document with the places of some weights only.
fn filtered(document: &Datum, letters: &Datum) -> Result<Datum> {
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
    let mut document = vector(document)?;
    document
        .0
        .iter_mut()
        .interruptible()
        .for_each(|lexeme| lexeme.places.retain(|place| weights.contains(&place.weight)));
    document.0.retain(|lexeme| !lexeme.places.is_empty());
    shown(document)
}

fn joined(args: &[Datum], join: impl Fn(Query, Query) -> Query) -> Result<Datum> {
    shown_query(match (query(&args[0])?, query(&args[1])?) {
        (Some(a), Some(b)) => Some(join(a, b)),
        (one, other) => one.or(other),
    })
}

/// A function with the configuration before its other arguments, and one without.
macro_rules! configured {
    ($($name:literal $($arg:ident)* => $result:ident $body:expr;)*) => {
        &[$(
            Builtin::new($name, &[Regconfig, $($arg),*], $result, Body::Context($body)),
            Builtin::new($name, &[$($arg),*], $result, Body::Context($body)).stable(),
        )*]
    };
}

static CONFIGURED: &[Builtin] = configured! {
    "to_tsvector" Text => TsVector text_to_vector;
    "to_tsvector" Json => TsVector document::strings;
    "to_tsvector" Jsonb => TsVector document::strings;
    "to_tsquery" Text => TsQuery to_query;
    "plainto_tsquery" Text => TsQuery plain_to_query;
    "phraseto_tsquery" Text => TsQuery phrase_to_query;
    "websearch_to_tsquery" Text => TsQuery web_to_query;
    "json_to_tsvector" Json Jsonb => TsVector document::parts;
    "jsonb_to_tsvector" Jsonb Jsonb => TsVector document::parts;
    "ts_headline" Json TsQuery => Json headline::in_document;
    "ts_headline" Json TsQuery Text => Json headline::in_document;
    "ts_headline" Jsonb TsQuery => Jsonb headline::in_document;
    "ts_headline" Jsonb TsQuery Text => Jsonb headline::in_document;
    "ts_headline" Text TsQuery => Text headline::headline;
    "ts_headline" Text TsQuery Text => Text headline::headline;
};

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "ts_match_vq",
        &[TsVector, TsQuery],
        Bool,
        Body::Plain(|a| matches(&vector(&a[0])?, query(&a[1])?)),
    )
    .operator("@@"),
    Builtin::new(
        "ts_match_qv",
        &[TsQuery, TsVector],
        Bool,
        Body::Plain(|a| matches(&vector(&a[1])?, query(&a[0])?)),
    )
    .operator("@@"),
    Builtin::new(
        "ts_match_tq",
        &[Text, TsQuery],
        Bool,
        Body::Context(|c, a| matches(&vector(&text_to_vector(c, &a[..1])?)?, query(&a[1])?)),
    )
    .stable()
    .operator("@@"),
    Builtin::new(
        "ts_match_tt",
        &[Text, Text],
        Bool,
        Body::Context(|c, a| {
            matches(&vector(&text_to_vector(c, &a[..1])?)?, query(&plain_to_query(c, &a[1..])?)?)
        }),
    )
    .stable()
    .operator("@@"),
    Builtin::new(
        "tsvector_concat",
        &[TsVector, TsVector],
        TsVector,
        Body::Plain(|a| shown(concatenated(vector(&a[0])?, vector(&a[1])?))),
    )
    .operator("||"),
    Builtin::new("setweight", &[TsVector, InternalChar], TsVector, Body::Plain(with_weight)),
    Builtin::new("setweight", &[TsVector, InternalChar, TextArray], TsVector, Body::Plain(with_weight)),
    Builtin::new(
        "strip",
        &[TsVector],
        TsVector,
        Body::Plain(|a| {
            let mut document = vector(&a[0])?;
            document.0.iter_mut().for_each(|lexeme| lexeme.places.clear());
            shown(document)
        }),
    ),
    Builtin::new(
        "length",
        &[TsVector],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(vector(&a[0])?.0.len() as i32))),
    ),
    Builtin::new(
        "ts_delete",
        &[TsVector, Text],
        TsVector,
        Body::Plain(|a| without(&a[0], std::slice::from_ref(&a[1]))),
    ),
    Builtin::new(
        "ts_delete",
        &[TsVector, TextArray],
        TsVector,
        Body::Plain(|a| without(&a[0], &array(&a[1]).items)),
    ),
    Builtin::new(
        "tsvector_to_array",
        &[TsVector],
        TextArray,
        Body::Plain(|a| {
            let words = vector(&a[0])?.0.into_iter().map(|lexeme| Datum::text(lexeme.word));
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
                Some(word) => Ok(Lexeme { word: word.to_owned(), places: Vec::new() }),
            };
            shown(Vector::new(array(&a[0]).items.iter().interruptible().map(word).collect::<Result<_>>()?))
        }),
    ),
    Builtin::new(
        "numnode",
        &[TsQuery],
        Int4,
        Body::Plain(|a| {
            let mut count = 0;
            if let Some(query) = query(&a[0])? {
                query.visit(&mut |_| count += 1);
            }
            Ok(Datum::Int4(count))
        }),
    ),
    Builtin::new(
        "querytree",
        &[TsQuery],
        Text,
        Body::Plain(|a| match query(&a[0])? {
            None => shown(""),
            Some(query) => positive(query).map_or_else(|| shown("T"), shown),
        }),
    ),
    Builtin::new("ts_filter", &[TsVector, CharArray], TsVector, Body::Plain(|a| filtered(&a[0], &a[1]))),
    Builtin::new("tsq_mcontains", &[TsQuery, TsQuery], Bool, Body::Plain(|a| has_words(&a[0], &a[1])))
        .operator("@>"),
    Builtin::new("tsq_mcontained", &[TsQuery, TsQuery], Bool, Body::Plain(|a| has_words(&a[1], &a[0])))
        .operator("<@"),
    Builtin::new("tsquery_and", &[TsQuery, TsQuery], TsQuery, Body::Plain(|a| joined(a, Query::and)))
        .operator("&&"),
    Builtin::new("tsquery_or", &[TsQuery, TsQuery], TsQuery, Body::Plain(|a| joined(a, Query::or)))
        .operator("||"),
    Builtin::new(
        "tsquery_phrase",
        &[TsQuery, TsQuery],
        TsQuery,
        Body::Plain(|a| joined(a, |a, b| a.followed_by(b, 1))),
    )
    .operator("<->"),
    Builtin::new(
        "tsquery_phrase",
        &[TsQuery, TsQuery, Int4],
        TsQuery,
        Body::Plain(|a| {
            let distance = u16::try_from(int4(&a[2])).ok().filter(|distance| *distance <= LAST_PLACE + 1);
            let distance = distance.ok_or_else(|| {
                let most = LAST_PLACE + 1;
                let message = format!(
                    "distance in phrase operator must be an integer value between zero and {most} inclusive"
                );
                SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
            })?;
            joined(a, |a, b| a.followed_by(b, distance))
        }),
    ),
    Builtin::new(
        "tsquery_not",
        &[TsQuery],
        TsQuery,
        Body::Plain(|a| shown_query(query(&a[0])?.map(|query| Query::Not(Box::new(query))))),
    )
    .operator("!!"),
    Builtin::new(
        "ts_lexize",
        &[Text, Text],
        TextArray,
        Body::Plain(|a| {
            let word = text(&a[1]).to_lowercase();
            let word = match text(&a[0]) {
                "simple" => Some(word),
                "english_stem" => (!stem::is_stop_word(&word)).then(|| stem::stem(&word)),
                other => {
                    let message = format!("text search dictionary \"{other}\" does not exist");
                    return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message));
                }
            };
            Ok(Datum::array(Text, word.into_iter().map(Datum::text).collect()))
        }),
    ),
    Builtin::new(
        "get_current_ts_config",
        &[],
        Regconfig,
        Body::Context(|c, _| {
            let name = c.session.setting("default_text_search_config").unwrap_or_default();
            Ok(Datum::Oid(configuration::oid(&name)?))
        }),
    )
    .stable(),
];

/// `ts_rank` and its like: with weights, with a method, with both.
macro_rules! ranks {
    ($($name:literal $rank:path;)*) => {
        &[$(
            Builtin::new($name, &[TsVector, TsQuery], Float4, Body::Plain(|a| rank::ranked(None, a, $rank))),
            Builtin::new($name, &[TsVector, TsQuery, Int4], Float4, Body::Plain(|a| rank::ranked(None, a, $rank))),
            Builtin::new(
                $name,
                &[Float4Array, TsVector, TsQuery],
                Float4,
                Body::Plain(|a| rank::ranked(Some(&a[0]), &a[1..], $rank)),
            ),
            Builtin::new(
                $name,
                &[Float4Array, TsVector, TsQuery, Int4],
                Float4,
                Body::Plain(|a| rank::ranked(Some(&a[0]), &a[1..], $rank)),
            ),
        )*]
    };
}

static RANKS: &[Builtin] = ranks! {
    "ts_rank" rank::by_words;
    "ts_rank_cd" rank::by_covers;
};

pub(super) static LISTS: &[&[Builtin]] = &[CONFIGURED, FUNCTIONS, RANKS, order::OPERATORS];

/// The trigger function that there is without anybody having made it, by name and OID.
pub const UPDATE_TRIGGER: (&str, Oid) = ("tsvector_update_trigger", 3752);

/// What [`UPDATE_TRIGGER`] makes of a row: the first column named has the words of the others. A configuration is named
/// between them.
pub fn updated(columns: &[&str], arguments: &[String], row: &Datum) -> Result<Datum> {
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
    let language = Language::of(configuration::oid(configuration)?)?;
    let (mut last, mut lexemes) = (0, Vec::new());
    for source in sources {
        language.add(row.fields[place(source)?].1.as_str().unwrap_or_default(), &mut last, &mut lexemes);
    }
    let mut fields = row.fields.clone();
    fields[place(column)?].1 = shown(Vector::new(lexemes))?;
    Ok(Datum::record(fields))
}
