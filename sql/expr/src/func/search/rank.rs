//! `ts_rank` and `ts_rank_cd`, using the formulas of PostgreSQL's `tsrank.c`.

use cairn_sql_types::interrupt;
use cairn_sql_types::text_search::{
    Lexeme, LexemePosition, MAX_POSITION, TsQueryExpr, TsVectorData, parse_query_cached,
};
use cairn_sql_types::tsvector::{BinaryTsVector, LexemeRef};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::tsvector;
use crate::func::args::*;

/// The numeric weight of each label, in the order D, C, B, A.
type Weights = [f32; 4];

const DEFAULT_WEIGHTS: Weights = [0.1, 0.2, 0.4, 1.0];

/// Bits of the `normalization` argument. Each divides the rank by some measure of the document.
const NORM_LOG_LENGTH: i32 = 1;
const NORM_LENGTH: i32 = 2;
const NORM_COVER_DISTANCE: i32 = 4;
const NORM_UNIQUE: i32 = 8;
const NORM_LOG_UNIQUE: i32 = 16;
const NORM_RANK_PLUS_ONE: i32 = 32;

type RankFn = fn(&Weights, &BinaryTsVector, &TsQueryExpr, i32) -> f32;

/// Validates the weights and calls `rank`. `args` holds the document, the query and, optionally,
/// the normalization.
pub fn compute_rank(weights: Option<&Datum>, args: &[Datum], rank: RankFn) -> Result<Datum> {
    let error = |state, message: &str| Err(SqlError::new(state, message.to_owned()));
    let mut effective = DEFAULT_WEIGHTS;
    if let Some(given) = weights {
        let given = array(given);
        if given.dimensions().len() != 1 {
            return error(SqlState::ARRAY_SUBSCRIPT, "array of weight must be one-dimensional");
        }
        if given.items.len() < effective.len() {
            return error(SqlState::ARRAY_SUBSCRIPT, "array of weight is too short");
        }
        for (effective, given) in effective.iter_mut().zip(&given.items) {
            *effective = match given {
                Datum::Null => {
                    return error(SqlState::NULL_NOT_ALLOWED, "array of weight must not contain nulls");
                }
                given if float4(given) >= 0.0 => float4(given),
                _ => *effective,
            };
            if *effective > 1.0 {
                return error(SqlState::INVALID_PARAMETER_VALUE, "weight out of range");
            }
        }
    }
    let document = tsvector(&args[0]);
    let query = parse_query_cached(text(&args[1]))?.filter(|_| !document.is_empty());
    let Some(query) = query else { return Ok(Datum::Float4(0.0)) };
    let normalization = args.get(2).map_or(0, int4);
    Ok(Datum::Float4(rank(&effective, document, &query, normalization)))
}

/// Returns the number of lexeme occurrences. A lexeme without positions counts once.
fn document_length(document: &BinaryTsVector) -> usize {
    document.lexemes().map(|lexeme| lexeme.positions().len().max(1)).sum()
}

/// Returns the distinct lexemes of a query, each with the weights and prefix flag of its last
/// occurrence.
fn query_terms(query: &TsQueryExpr) -> Vec<(&str, u8, bool)> {
    let mut terms: Vec<(&str, u8, bool)> = Vec::new();
    query.visit(&mut |part| {
        if let TsQueryExpr::Word { word, weights, is_prefix } = part {
            terms.push((word, *weights, *is_prefix));
        }
    });
    terms.reverse();
    terms.sort_by_key(|(word, ..)| *word);
    terms.dedup_by_key(|(word, ..)| *word);
    terms
}

/// Returns the positions of a lexeme, or only `position` with weight D if it has none.
fn positions_or(lexeme: LexemeRef<'_>, position: u16) -> impl Iterator<Item = LexemePosition> {
    let substitute = (lexeme.positions().len() == 0).then_some(LexemePosition { position, weight: 0 });
    lexeme.positions().chain(substitute)
}

/// Returns the weight of a pair of lexemes that are `distance` positions apart.
fn distance_weight(distance: i32) -> f32 {
    if distance > 100 {
        1e-30
    } else {
        (1.0 / (1.005 + 0.05 * (f64::from(distance as f32 / 1.5) - 2.0).exp())) as f32
    }
}

fn rank_and(weights: &Weights, document: &BinaryTsVector, terms: &[(&str, u8, bool)]) -> f32 {
    let mut term_lexemes: Vec<Option<LexemeRef<'_>>> = vec![None; terms.len()];
    let mut rank = -1.0f32;
    for (i, (word, _, is_prefix)) in terms.iter().enumerate() {
        for lexeme in document.find(word, *is_prefix) {
            term_lexemes[i] = Some(lexeme);
            for other in term_lexemes[..i].iter().flatten() {
                let lacks_position = lexeme.positions().len() == 0 || other.positions().len() == 0;
                for a in positions_or(lexeme, MAX_POSITION) {
                    interrupt::checkpoint();
                    for b in positions_or(*other, MAX_POSITION) {
                        let mut distance = i32::from(a.position).abs_diff(b.position.into()) as i32;
                        if distance == 0 && !lacks_position {
                            continue;
                        }
                        if distance == 0 {
                            distance = i32::from(MAX_POSITION) + 1;
                        }
                        let both = weights[usize::from(a.weight)] * weights[usize::from(b.weight)];
                        let contribution = f64::from(both * distance_weight(distance)).sqrt() as f32;
                        rank = if rank < 0.0 {
                            contribution
                        } else {
                            (1.0 - (1.0 - f64::from(rank)) * (1.0 - f64::from(contribution))) as f32
                        };
                    }
                }
            }
        }
    }
    rank
}

fn rank_or(weights: &Weights, document: &BinaryTsVector, terms: &[(&str, u8, bool)]) -> f32 {
    let mut rank = 0.0f32;
    for (word, _, is_prefix) in terms {
        for lexeme in document.find(word, *is_prefix) {
            let (mut sum, mut max_weight, mut at) = (0.0f32, -1.0f32, 0);
            for (n, position) in positions_or(lexeme, 0).enumerate() {
                let weight = weights[usize::from(position.weight)];
                sum += weight / ((n + 1) * (n + 1)) as f32;
                if weight > max_weight {
                    (max_weight, at) = (weight, n);
                }
            }
            let contribution = max_weight + sum - max_weight / ((at + 1) * (at + 1)) as f32;
            // The constant is π²/6, the sum of 1/n² over all n.
            rank = (f64::from(rank) + f64::from(contribution) / 1.644_934_066_85) as f32;
        }
    }
    rank / terms.len().max(1) as f32
}

/// Ranks by the frequency of the matching lexemes, or by their proximity for an AND or phrase
/// query.
pub fn ts_rank(weights: &Weights, document: &BinaryTsVector, query: &TsQueryExpr, normalization: i32) -> f32 {
    let terms = query_terms(query);
    let mut rank = match query {
        TsQueryExpr::And(..) | TsQueryExpr::Phrase(..) if terms.len() > 1 => {
            rank_and(weights, document, &terms)
        }
        _ => rank_or(weights, document, &terms),
    };
    if rank < 0.0 {
        rank = 1e-20;
    }
    let logarithm = |count: usize| ((count + 1) as f64).ln() / 2f64.ln();
    let (length, words) = (|| document_length(document), document.len());
    let divided = |rank: f32, by: f64| (f64::from(rank) / by) as f32;
    if normalization & NORM_LOG_LENGTH != 0 {
        rank = divided(rank, logarithm(length()));
    }
    if normalization & NORM_LENGTH != 0 {
        rank /= length() as f32;
    }
    if normalization & NORM_UNIQUE != 0 {
        rank /= words as f32;
    }
    if normalization & NORM_LOG_UNIQUE != 0 {
        rank = divided(rank, logarithm(words));
    }
    if normalization & NORM_RANK_PLUS_ONE != 0 {
        rank /= rank + 1.0;
    }
    rank
}

/// Ranks by cover density: the shortest extents of the document that satisfy the query.
pub fn ts_rank_cd(
    weights: &Weights,
    document: &BinaryTsVector,
    query: &TsQueryExpr,
    normalization: i32,
) -> f32 {
    let terms = query_terms(query);
    let mut positions: Vec<(LexemePosition, &str)> = Vec::new();
    for (word, _, is_prefix) in &terms {
        for lexeme in document.find(word, *is_prefix) {
            positions.extend(lexeme.positions().map(|position| (position, lexeme.word())));
        }
    }
    positions.sort_by_key(|(position, word)| (position.position, *word));
    positions.dedup();
    let add_and_test = |part: &mut TsVectorData, (position, word): &(LexemePosition, &str)| {
        let lexeme = match part.0.binary_search_by(|lexeme| lexeme.word.as_str().cmp(word)) {
            Ok(at) => &mut part.0[at],
            Err(at) => {
                part.0.insert(at, Lexeme { word: (*word).to_owned(), positions: Vec::new() });
                &mut part.0[at]
            }
        };
        let at = lexeme.positions.partition_point(|other| other.position < position.position);
        lexeme.positions.insert(at, *position);
        query.matches(&*part)
    };
    let (mut rank, mut from) = (0.0f64, 0);
    let (mut distances, mut last, mut count) = (0.0, 0.0, 0);
    while from < positions.len() {
        let mut part = TsVectorData::default();
        let Some(end) = (from..positions.len()).find(|at| add_and_test(&mut part, &positions[*at])) else {
            break;
        };
        let mut part = TsVectorData::default();
        let Some(begin) = (from..=end).rev().find(|at| add_and_test(&mut part, &positions[*at])) else {
            from += 1;
            continue;
        };
        let inverse: f64 = positions[begin..=end]
            .iter()
            .map(|(position, _)| 1.0 / f64::from(weights[usize::from(position.weight)]))
            .sum();
        let (first, end_position) =
            (i32::from(positions[begin].0.position), i32::from(positions[end].0.position));
        let within = (end - begin) as i32;
        let noise = match end_position - first - within {
            noise if noise < 0 => within / 2,
            noise => noise,
        };
        rank += f64::from(within + 1) / inverse / f64::from(1 + noise);
        let middle = f64::from(first + end_position) / 2.0;
        if count > 0 && middle > last {
            distances += 1.0 / (middle - last);
        }
        last = middle;
        count += 1;
        from = begin + 1;
    }
    let (length, words) = (|| document_length(document), document.len());
    if normalization & NORM_LOG_LENGTH != 0 {
        rank /= ((length() + 1) as f64).ln();
    }
    if normalization & NORM_LENGTH != 0 {
        rank /= length() as f64;
    }
    if normalization & NORM_COVER_DISTANCE != 0 && count > 0 && distances > 0.0 {
        rank /= f64::from(count) / distances;
    }
    if normalization & NORM_UNIQUE != 0 {
        rank /= words as f64;
    }
    if normalization & NORM_LOG_UNIQUE != 0 {
        rank /= ((words + 1) as f64).ln() / 2f64.ln();
    }
    if normalization & NORM_RANK_PLUS_ONE != 0 {
        rank /= rank + 1.0;
    }
    rank as f32
}
