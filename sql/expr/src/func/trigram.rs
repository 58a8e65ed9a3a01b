//! Similarity of texts by the letters that stand together in them, as pg_trgm has it.

use std::collections::BTreeSet;

use super::args::*;
use super::{Body, Builtin};
use crate::Result;
use crate::expr::EvalContext;
use crate::interrupt::{self, Interruptible};
use crate::types::builtin::{Bool, Float4, Text, TextArray};
use crate::types::letters::lower;
use crate::types::{Datum, TypeKind};

/// From which similarity on an operator says yes: a setting, and what it is where nobody has set it.
type Threshold = (&'static str, f32);
const WHOLE: Threshold = ("pg_trgm.similarity_threshold", 0.3);
const PART: Threshold = ("pg_trgm.word_similarity_threshold", 0.6);
const WORDS: Threshold = ("pg_trgm.strict_word_similarity_threshold", 0.5);

/// Three letters, or blanks where a word begins and ends.
pub type Trigram = [char; 3];

/// The words of a text, in lower case.
fn words(text: &str) -> impl Iterator<Item = Vec<char>> {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(|word| word.chars().interruptible().map(lower).collect())
}

fn of_word(word: &[char], begins: bool, ends: bool, found: &mut Vec<Trigram>) {
    let mut letters = if begins { vec![' ', ' '] } else { Vec::new() };
    letters.extend_from_slice(word);
    letters.extend(ends.then_some(' '));
    interrupt::reserve(letters.len() * size_of::<Trigram>());
    found.extend(letters.windows(3).map(|three| [three[0], three[1], three[2]]));
}

/// The trigrams of a text as they come.
fn sequence(text: &str) -> Vec<Trigram> {
    let mut found = Vec::new();
    words(text).for_each(|word| of_word(&word, true, true, &mut found));
    found
}

/// The trigrams of a text.
pub fn trigrams(text: &str) -> BTreeSet<Trigram> {
    // `collect` would sort the whole sequence, which cannot be interrupted.
    let mut set = BTreeSet::new();
    set.extend(sequence(text).into_iter().interruptible());
    set
}

/// Trigrams that every text has which matches a pattern of LIKE.
pub fn of_pattern(pattern: &str) -> BTreeSet<Trigram> {
    let mut found = Vec::new();
    // A word, whether it begins where the text's does, and whether a blank or the like is before what comes next.
    let (mut word, mut begins) = (Vec::new(), true);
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
        of_word(&std::mem::take(&mut word), begins, !is_wild, &mut found);
        begins = !is_wild;
    }
    if !word.is_empty() {
        of_word(&word, begins, true, &mut found);
    }
    found.into_iter().filter(|trigram| trigram.iter().any(|c| *c != ' ')).collect()
}

fn share(common: usize, a: usize, b: usize) -> f32 {
    let all = a + b - common;
    if all == 0 { 0.0 } else { common as f32 / all as f32 }
}

fn similarity(args: &[Datum]) -> f32 {
    let (a, b) = (trigrams(text(&args[0])), trigrams(text(&args[1])));
    share(a.intersection(&b).count(), a.len(), b.len())
}

/// The greatest similarity of a text to what begins and ends with one of the pieces of another one.
fn greatest(c: &EvalContext, wanted: &BTreeSet<Trigram>, pieces: &[&[Trigram]]) -> Result<f32> {
    let mut best = 0.0f32;
    for (from, first) in pieces.iter().enumerate() {
        if !first.iter().any(|trigram| wanted.contains(trigram)) {
            continue;
        }
        c.check_cancel()?;
        let (mut part, mut common) = (BTreeSet::new(), 0);
        for piece in &pieces[from..] {
            for trigram in *piece {
                interrupt::checkpoint();
                common += usize::from(part.insert(*trigram) && wanted.contains(trigram));
            }
            best = best.max(share(common, wanted.len(), part.len()));
            // Whatever follows, a longer part has less in common.
            if wanted.len() as f32 <= best * part.len() as f32 {
                break;
            }
        }
    }
    Ok(best)
}

/// The greatest similarity of the first text to a part of the second one.
fn word_similarity(c: &EvalContext, wanted: &Datum, all: &Datum) -> Result<f32> {
    let all = sequence(text(all));
    greatest(c, &trigrams(text(wanted)), &all.chunks(1).collect::<Vec<_>>())
}

/// The same to whole words of it.
fn strict_word_similarity(c: &EvalContext, wanted: &Datum, all: &Datum) -> Result<f32> {
    let of_word = |word: Vec<char>| {
        let mut found = Vec::new();
        of_word(&word, true, true, &mut found);
        found
    };
    let all: Vec<Vec<Trigram>> = words(text(all)).map(of_word).collect();
    greatest(c, &trigrams(text(wanted)), &all.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn reaches(c: &EvalContext, similarity: f32, (setting, default): Threshold) -> Datum {
    let given = c.session.setting(setting).and_then(|value| value.parse().ok());
    Datum::Bool(similarity >= given.unwrap_or(default))
}

fn distance(similarity: f32) -> Datum {
    Datum::Float4(1.0 - similarity)
}

/// An operator between texts.
const fn operator(name: &'static str, symbol: &'static str, result: TypeKind, body: Body) -> Builtin {
    Builtin::new(name, &[Text, Text], result, body).operator(symbol).stable()
}

static OPERATORS: &[Builtin] = &[
    operator("similarity_op", "%", Bool, Body::Context(|c, a| Ok(reaches(c, similarity(a), WHOLE)))),
    operator("similarity_dist", "<->", Float4, Body::Plain(|a| Ok(distance(similarity(a))))),
    operator(
        "word_similarity_op",
        "<%",
        Bool,
        Body::Context(|c, a| Ok(reaches(c, word_similarity(c, &a[0], &a[1])?, PART))),
    ),
    operator(
        "word_similarity_commutator_op",
        "%>",
        Bool,
        Body::Context(|c, a| Ok(reaches(c, word_similarity(c, &a[1], &a[0])?, PART))),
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
        Body::Context(|c, a| Ok(reaches(c, strict_word_similarity(c, &a[0], &a[1])?, WORDS))),
    ),
    operator(
        "strict_word_similarity_commutator_op",
        "%>>",
        Bool,
        Body::Context(|c, a| Ok(reaches(c, strict_word_similarity(c, &a[1], &a[0])?, WORDS))),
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

pub(super) static LISTS: &[&[Builtin]] = &[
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
