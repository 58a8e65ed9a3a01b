//! English stop words, and the Snowball English (Porter2) stemmer.
//!
//! Indexes store stems, so an upgrade of `rust-stemmers` must not change any result.

use rust_stemmers::{Algorithm, Stemmer};

use super::MAX_LEXEME_BYTES;

/// Words that are too common to be indexed.
const STOP_WORDS: &str = "a about above after again against all am an and any are as at be because been before being below \
    between both but by can did do does doing don down during each few for from further had has have having he her here hers \
    herself him himself his how i if in into is it its itself just me more most my myself no nor not now of off on once only \
    or other our ours ourselves out over own s same she should so some such t than that the their theirs them themselves then \
    there these they this those through to too under until up very was we were what when where which while who whom why will \
    with you your yours yourself yourselves";

pub fn is_stop_word(word: &str) -> bool {
    STOP_WORDS.split_ascii_whitespace().any(|stop| stop == word)
}

/// Returns the stem of a lowercase word. A word that is too long to be a lexeme is returned
/// unchanged, because the stemmer cannot be interrupted.
pub fn stem(word: &str) -> String {
    if word.len() > MAX_LEXEME_BYTES {
        return word.to_owned();
    }
    Stemmer::create(Algorithm::English).stem(word).into_owned()
}
