//! How well documents fit a query, by PostgreSQL's formulas.

use super::{query, vector};
use crate::func::args::*;
use crate::interrupt::{self, Interruptible};
use crate::types::Datum;
use crate::types::search::{LAST_PLACE, Lexeme, Place, Query, Vector};
use crate::{Result, SqlError, SqlState};

/// What places count by their weights, from D to A.
type Weights = [f32; 4];

const USUAL: Weights = [0.1, 0.2, 0.4, 1.0];

/// How a rank is related to the document's size.
const BY_LOG_LENGTH: i32 = 1;
const BY_LENGTH: i32 = 2;
const BY_DISTANCE: i32 = 4;
const BY_WORDS: i32 = 8;
const BY_LOG_WORDS: i32 = 16;
const BELOW_ONE: i32 = 32;

type Rank = fn(&Weights, &Vector, &Query, i32) -> f32;

/// The rank of a document; `args` are it, the query and perhaps the method.
pub fn ranked(weights: Option<&Datum>, args: &[Datum], rank: Rank) -> Result<Datum> {
    let refused = |state, message: &str| Err(SqlError::new(state, message.to_owned()));
    let mut used = USUAL;
    if let Some(given) = weights {
        let given = array(given);
        if given.dimensions().len() != 1 {
            return refused(SqlState::ARRAY_SUBSCRIPT, "array of weight must be one-dimensional");
        }
        if given.items.len() < used.len() {
            return refused(SqlState::ARRAY_SUBSCRIPT, "array of weight is too short");
        }
        for (used, given) in used.iter_mut().zip(&given.items) {
            *used = match given {
                Datum::Null => {
                    return refused(SqlState::NULL_NOT_ALLOWED, "array of weight must not contain nulls");
                }
                given if float4(given) >= 0.0 => float4(given),
                _ => *used,
            };
            if *used > 1.0 {
                return refused(SqlState::INVALID_PARAMETER_VALUE, "weight out of range");
            }
        }
    }
    let document = vector(&args[0])?;
    let query = query(&args[1])?.filter(|_| !document.0.is_empty());
    let method = args.get(2).map_or(0, int4);
    Ok(Datum::Float4(query.map_or(0.0, |query| rank(&used, &document, &query, method))))
}

/// Words of a document, each as often as it is there.
fn length(document: &Vector) -> usize {
    document.0.iter().map(|lexeme| lexeme.places.len().max(1)).sum()
}

/// What a query asks for, each word once, as it is asked for last.
fn asked(query: &Query) -> Vec<(&str, u8, bool)> {
    let mut asked: Vec<(&str, u8, bool)> = Vec::new();
    query.visit(&mut |part| {
        if let Query::Word { word, weights, is_prefix } = part {
            asked.push((word, *weights, *is_prefix));
        }
    });
    asked.reverse();
    asked.sort_by_key(|(word, ..)| *word);
    asked.dedup_by_key(|(word, ..)| *word);
    asked
}

fn found<'a>(document: &'a Vector, word: &'a str, is_prefix: bool) -> impl Iterator<Item = &'a Lexeme> {
    let fits =
        move |lexeme: &&Lexeme| if is_prefix { lexeme.word.starts_with(word) } else { lexeme.word == word };
    document.0.iter().interruptible().filter(fits)
}

/// What words that are so far apart count together.
fn nearness(distance: i32) -> f32 {
    if distance > 100 {
        1e-30
    } else {
        (1.0 / (1.005 + 0.05 * (f64::from(distance as f32 / 1.5) - 2.0).exp())) as f32
    }
}

fn together(weights: &Weights, document: &Vector, asked: &[(&str, u8, bool)]) -> f32 {
    const NOWHERE: [Place; 1] = [Place { at: LAST_PLACE, weight: 0 }];
    let mut known: Vec<Option<&[Place]>> = vec![None; asked.len()];
    let mut rank = -1.0f32;
    for (i, (word, _, is_prefix)) in asked.iter().enumerate() {
        for lexeme in found(document, word, *is_prefix) {
            let own: &[Place] = if lexeme.places.is_empty() { &NOWHERE } else { &lexeme.places };
            known[i] = Some(own);
            for other in known[..i].iter().flatten() {
                for a in own {
                    interrupt::checkpoint();
                    for b in *other {
                        let mut distance = i32::from(a.at).abs_diff(b.at.into()) as i32;
                        let is_nowhere = lexeme.places.is_empty() || std::ptr::eq(*other, &NOWHERE[..]);
                        if distance == 0 && !is_nowhere {
                            continue;
                        }
                        if distance == 0 {
                            distance = i32::from(LAST_PLACE) + 1;
                        }
                        let both = weights[usize::from(a.weight)] * weights[usize::from(b.weight)];
                        let each = f64::from(both * nearness(distance)).sqrt() as f32;
                        rank = if rank < 0.0 {
                            each
                        } else {
                            (1.0 - (1.0 - f64::from(rank)) * (1.0 - f64::from(each))) as f32
                        };
                    }
                }
            }
        }
    }
    rank
}

fn apart(weights: &Weights, document: &Vector, asked: &[(&str, u8, bool)]) -> f32 {
    const NOWHERE: [Place; 1] = [Place { at: 0, weight: 0 }];
    let mut rank = 0.0f32;
    for (word, _, is_prefix) in asked {
        for lexeme in found(document, word, *is_prefix) {
            let places = if lexeme.places.is_empty() { &NOWHERE[..] } else { &lexeme.places };
            let (mut sum, mut most, mut at) = (0.0f32, -1.0f32, 0);
            for (n, place) in places.iter().enumerate() {
                let weight = weights[usize::from(place.weight)];
                sum += weight / ((n + 1) * (n + 1)) as f32;
                if weight > most {
                    (most, at) = (weight, n);
                }
            }
            let each = most + sum - most / ((at + 1) * (at + 1)) as f32;
            // The sum of all 1/n².
            rank = (f64::from(rank) + f64::from(each) / 1.644_934_066_85) as f32;
        }
    }
    rank / asked.len().max(1) as f32
}

/// `ts_rank`: by how often and how near to each other its words are.
pub fn by_words(weights: &Weights, document: &Vector, query: &Query, method: i32) -> f32 {
    let asked = asked(query);
    let mut rank = match query {
        Query::And(..) | Query::Phrase(..) if asked.len() > 1 => together(weights, document, &asked),
        _ => apart(weights, document, &asked),
    };
    if rank < 0.0 {
        rank = 1e-20;
    }
    let logarithm = |count: usize| ((count + 1) as f64).ln() / 2f64.ln();
    let (length, words) = (length(document), document.0.len());
    let divided = |rank: f32, by: f64| (f64::from(rank) / by) as f32;
    if method & BY_LOG_LENGTH != 0 {
        rank = divided(rank, logarithm(length));
    }
    if method & BY_LENGTH != 0 {
        rank /= length as f32;
    }
    if method & BY_WORDS != 0 {
        rank /= words as f32;
    }
    if method & BY_LOG_WORDS != 0 {
        rank = divided(rank, logarithm(words));
    }
    if method & BELOW_ONE != 0 {
        rank /= rank + 1.0;
    }
    rank
}

/// `ts_rank_cd`: by the shortest parts of the document that fulfil the query.
pub fn by_covers(weights: &Weights, document: &Vector, query: &Query, method: i32) -> f32 {
    let asked = asked(query);
    let mut places: Vec<(Place, &str)> = Vec::new();
    for (word, _, is_prefix) in &asked {
        for lexeme in found(document, word, *is_prefix) {
            places.extend(lexeme.places.iter().map(|place| (*place, lexeme.word.as_str())));
        }
    }
    places.sort_by_key(|(place, word)| (place.at, *word));
    places.dedup();
    let fulfils = |part: &mut Vector, (place, word): &(Place, &str)| {
        let lexeme = match part.0.binary_search_by(|lexeme| lexeme.word.as_str().cmp(word)) {
            Ok(at) => &mut part.0[at],
            Err(at) => {
                part.0.insert(at, Lexeme { word: (*word).to_owned(), places: Vec::new() });
                &mut part.0[at]
            }
        };
        let at = lexeme.places.partition_point(|other| other.at < place.at);
        lexeme.places.insert(at, *place);
        query.matches(part)
    };
    let (mut rank, mut from) = (0.0f64, 0);
    let (mut distances, mut last, mut count) = (0.0, 0.0, 0);
    while from < places.len() {
        let mut part = Vector::default();
        let Some(end) = (from..places.len()).find(|at| fulfils(&mut part, &places[*at])) else { break };
        let mut part = Vector::default();
        let Some(begin) = (from..=end).rev().find(|at| fulfils(&mut part, &places[*at])) else {
            from += 1;
            continue;
        };
        let inverse: f64 = places[begin..=end]
            .iter()
            .map(|(place, _)| 1.0 / f64::from(weights[usize::from(place.weight)]))
            .sum();
        let (first, behind) = (i32::from(places[begin].0.at), i32::from(places[end].0.at));
        let within = (end - begin) as i32;
        let noise = match behind - first - within {
            noise if noise < 0 => within / 2,
            noise => noise,
        };
        rank += f64::from(within + 1) / inverse / f64::from(1 + noise);
        let middle = f64::from(first + behind) / 2.0;
        if count > 0 && middle > last {
            distances += 1.0 / (middle - last);
        }
        last = middle;
        count += 1;
        from = begin + 1;
    }
    let (length, words) = (length(document), document.0.len());
    if method & BY_LOG_LENGTH != 0 {
        rank /= ((length + 1) as f64).ln();
    }
    if method & BY_LENGTH != 0 {
        rank /= length as f64;
    }
    if method & BY_DISTANCE != 0 && count > 0 && distances > 0.0 {
        rank /= f64::from(count) / distances;
    }
    if method & BY_WORDS != 0 {
        rank /= words as f64;
    }
    if method & BY_LOG_WORDS != 0 {
        rank /= ((words + 1) as f64).ln() / 2f64.ln();
    }
    if method & BELOW_ONE != 0 {
        rank /= rank + 1.0;
    }
    rank as f32
}
