//! The `pg_trgm` extension: text similarity based on shared trigrams.

use std::collections::BTreeSet;

use cairn_sql_types::builtin::{Bool, Float4, Text, TextArray};
use cairn_sql_types::case_mapping::lower;
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::{Datum, Result, TypeKind};

use crate::EvalContext;
use crate::func::args::*;
use crate::func::{Body, Builtin};

/// The name of the setting that holds an operator's similarity threshold, and its default value.
type Threshold = (&'static str, f32);
const SIMILARITY_THRESHOLD: Threshold = ("pg_trgm.similarity_threshold", 0.3);
const WORD_THRESHOLD: Threshold = ("pg_trgm.word_similarity_threshold", 0.6);
const STRICT_WORD_THRESHOLD: Threshold = ("pg_trgm.strict_word_similarity_threshold", 0.5);

/// Three consecutive characters of a word that is padded with two leading spaces and one trailing
/// space.
pub type Trigram = [char; 3];

/// Splits a text into lowercase alphanumeric words.
fn words(text: &str) -> impl Iterator<Item = Vec<char>> {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(|word| word.chars().interruptible().map(lower).collect())
}

fn push_word_trigrams(word: &[char], pad_start: bool, pad_end: bool, out: &mut Vec<Trigram>) {
    let mut letters = if pad_start { vec![' ', ' '] } else { Vec::new() };
    letters.extend_from_slice(word);
    letters.extend(pad_end.then_some(' '));
    interrupt::reserve(letters.len() * size_of::<Trigram>());
    out.extend(letters.windows(3).map(|window| [window[0], window[1], window[2]]));
}

/// Returns the trigrams of a text in order, including duplicates.
pub fn trigram_sequence(text: &str) -> Vec<Trigram> {
    let mut out = Vec::new();
    words(text).for_each(|word| push_word_trigrams(&word, true, true, &mut out));
    out
}

/// Returns the distinct trigrams of a text.
pub fn trigrams(text: &str) -> BTreeSet<Trigram> {
    // `collect` would sort the whole sequence, which cannot be interrupted.
    let mut set = BTreeSet::new();
    set.extend(trigram_sequence(text).into_iter().interruptible());
    set
}

/// Returns trigrams that every text matching a `LIKE` pattern must contain.
pub fn like_pattern_trigrams(pattern: &str) -> BTreeSet<Trigram> {
    let mut out = Vec::new();
    // The current word, and whether it is known to start at a word boundary. After a wildcard it is
    // not, so it gets no leading padding.
    let (mut word, mut pad_start) = (Vec::new(), true);
    let mut characters = pattern.chars();
    while let Some(c) = characters.next() {
        interrupt::checkpoint();
        let (c, is_wild) = match c {
            '%' | '_' => (c, true),
            '\\' => (characters.next().unwrap_or('\\'), false),
            c => (c, false),
        };
        if !is_wild && c.is_alphanumeric() {
            word.push(lower(c));
            continue;
        }
        push_word_trigrams(&std::mem::take(&mut word), pad_start, !is_wild, &mut out);
        pad_start = !is_wild;
    }
    if !word.is_empty() {
        push_word_trigrams(&word, pad_start, true, &mut out);
    }
    out.into_iter().filter(|trigram| trigram.iter().any(|c| *c != ' ')).collect()
}

fn jaccard(common: usize, a: usize, b: usize) -> f32 {
    let all = a + b - common;
    if all == 0 { 0.0 } else { common as f32 / all as f32 }
}

fn similarity(args: &[Datum]) -> f32 {
    let (a, b) = (trigrams(text(&args[0])), trigrams(text(&args[1])));
    jaccard(a.intersection(&b).count(), a.len(), b.len())
}

/// Returns the greatest similarity between `query` and any contiguous run of `pieces`.
fn best_extent_similarity(c: &EvalContext, query: &BTreeSet<Trigram>, pieces: &[&[Trigram]]) -> Result<f32> {
    let mut best = 0.0f32;
    for (from, first) in pieces.iter().enumerate() {
        if !first.iter().any(|trigram| query.contains(trigram)) {
            continue;
        }
        c.check_cancel()?;
        let (mut extent, mut common) = (BTreeSet::new(), 0);
        for piece in &pieces[from..] {
            for trigram in *piece {
                interrupt::checkpoint();
                common += usize::from(extent.insert(*trigram) && query.contains(trigram));
            }
            best = best.max(jaccard(common, query.len(), extent.len()));
            // Stop once the extent is so large that even a full match could not beat `best`.
            if query.len() as f32 <= best * extent.len() as f32 {
                break;
            }
        }
    }
    Ok(best)
}

/// Returns the greatest similarity between `query` and any contiguous extent of the trigrams of the
/// second text.
fn word_similarity(c: &EvalContext, query: &Datum, all: &Datum) -> Result<f32> {
    let all = trigram_sequence(text(all));
    best_extent_similarity(c, &trigrams(text(query)), &all.chunks(1).collect::<Vec<_>>())
}

/// Like `word_similarity`, but the extent must consist of whole words.
fn strict_word_similarity(c: &EvalContext, query: &Datum, all: &Datum) -> Result<f32> {
    let of_word = |word: Vec<char>| {
        let mut out = Vec::new();
        push_word_trigrams(&word, true, true, &mut out);
        out
    };
    let all: Vec<Vec<Trigram>> = words(text(all)).map(of_word).collect();
    best_extent_similarity(c, &trigrams(text(query)), &all.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn meets_threshold(c: &EvalContext, similarity: f32, (setting, default): Threshold) -> Datum {
    let configured = c.session.setting(setting).and_then(|value| value.parse().ok());
    Datum::Bool(similarity >= configured.unwrap_or(default))
}

fn distance(similarity: f32) -> Datum {
    Datum::Float4(1.0 - similarity)
}

/// Defines a stable operator on two `text` operands.
const fn operator(name: &'static str, symbol: &'static str, result: TypeKind, body: Body) -> Builtin {
    Builtin::new(name, &[Text, Text], result, body).operator(symbol).stable()
}

static OPERATORS: &[Builtin] = &[
    operator(
        "similarity_op",
        "%",
        Bool,
        Body::Context(|c, a| Ok(meets_threshold(c, similarity(a), SIMILARITY_THRESHOLD))),
    ),
    operator("similarity_dist", "<->", Float4, Body::Plain(|a| Ok(distance(similarity(a))))),
    operator(
        "word_similarity_op",
        "<%",
        Bool,
        Body::Context(|c, a| Ok(meets_threshold(c, word_similarity(c, &a[0], &a[1])?, WORD_THRESHOLD))),
    ),
    operator(
        "word_similarity_commutator_op",
        "%>",
        Bool,
        Body::Context(|c, a| Ok(meets_threshold(c, word_similarity(c, &a[1], &a[0])?, WORD_THRESHOLD))),
    ),
    operator(
        "word_similarity_dist_op",
        "<<->",
        Float4,
        Body::Context(|c, a| word_similarity(c, &a[0], &a[1]).map(distance)),
    ),
    operator(
        "word_similarity_dist_commutator_op",
        "<->>",
        Float4,
        Body::Context(|c, a| word_similarity(c, &a[1], &a[0]).map(distance)),
    ),
    operator(
        "strict_word_similarity_op",
        "<<%",
        Bool,
        Body::Context(|c, a| {
            Ok(meets_threshold(c, strict_word_similarity(c, &a[0], &a[1])?, STRICT_WORD_THRESHOLD))
        }),
    ),
    operator(
        "strict_word_similarity_commutator_op",
        "%>>",
        Bool,
        Body::Context(|c, a| {
            Ok(meets_threshold(c, strict_word_similarity(c, &a[1], &a[0])?, STRICT_WORD_THRESHOLD))
        }),
    ),
    operator(
        "strict_word_similarity_dist_op",
        "<<<->",
        Float4,
        Body::Context(|c, a| strict_word_similarity(c, &a[0], &a[1]).map(distance)),
    ),
    operator(
        "strict_word_similarity_dist_commutator_op",
        "<->>>",
        Float4,
        Body::Context(|c, a| strict_word_similarity(c, &a[1], &a[0]).map(distance)),
    ),
];

pub(crate) static LISTS: &[&[Builtin]] = &[
    OPERATORS,
    &[
        Builtin::new("similarity", &[Text, Text], Float4, Body::Plain(|a| Ok(Datum::Float4(similarity(a))))),
        Builtin::new(
            "word_similarity",
            &[Text, Text],
            Float4,
            Body::Context(|c, a| word_similarity(c, &a[0], &a[1]).map(Datum::Float4)),
        ),
        Builtin::new(
            "strict_word_similarity",
            &[Text, Text],
            Float4,
            Body::Context(|c, a| strict_word_similarity(c, &a[0], &a[1]).map(Datum::Float4)),
        ),
        Builtin::new(
            "show_trgm",
            &[Text],
            TextArray,
            Body::Plain(|a| {
                let shown =
                    trigrams(text(&a[0])).into_iter().map(|trigram| Datum::text(String::from_iter(trigram)));
                Ok(Datum::array(Text, shown.collect()))
            }),
        ),
    ],
];
