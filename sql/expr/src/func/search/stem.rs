//! Applies dictionaries: stop words and Snowball stemmers.
//!
//! Indexes store the results, so the versions of `rust-stemmers` and `stop-words` are pinned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use cairn_sql_types::regconfig::{Dictionary, Language};

use super::{MAX_LEXEME_BYTES, snowball};
use crate::func::contrib::unaccent::unaccent;

/// The result of a dictionary for one token.
pub enum Lexized {
    Lexeme(String),
    StopWord,
    /// The next dictionary gets this text in place of the token.
    Filtered(String),
    Unrecognized,
}

/// Each language's name, its code in `stop-words`, and the words to remove from and add to that
/// crate's list to obtain PostgreSQL's.
const STOP_LISTS: [(&str, &str, &str, &str); 14] = [
    ("danish", "da", "", ""),
    ("dutch", "nl", "", ""),
    (
        "english",
        "en",
        "ain aren couldn d didn doesn hadn hasn haven isn ll m ma mightn mustn needn o re shan shouldn ve \
         wasn weren won wouldn y",
        "",
    ),
    ("finnish", "fi", "", ""),
    ("french", "fr", "ils les", ""),
    ("german", "de", "dass unsere unserem unseren unseres", "unse unsem unsen unses"),
    ("hungarian", "hu", "elsõ elõ elõször elõtt õ õk õket", "első elő először előtt ő ők őket"),
    ("italian", "it", "", ""),
    ("norwegian", "no", "", ""),
    ("portuguese", "pt", "estar haver ser é", ""),
    ("russian", "ru", "", ""),
    ("spanish", "es", "vosotras vosotros", "vosostras vosostros"),
    ("swedish", "sv", "", ""),
    ("turkish", "tr", "", ""),
];

static STOP_WORDS: LazyLock<BTreeMap<&str, BTreeSet<&str>>> = LazyLock::new(|| {
    BTreeMap::from(STOP_LISTS.map(|(name, code, removed, added)| {
        // PostgreSQL's lists have no contractions.
        let is_kept = |word: &&str| !word.contains('\'') && !removed.split(' ').any(|other| other == *word);
        let kept = stop_words::get(code).iter().copied().filter(is_kept);
        (name, kept.chain(added.split_whitespace()).collect())
    }))
});

pub fn lexize(dictionary: Dictionary, token: &str) -> Lexized {
    match dictionary {
        Dictionary::Simple { stop_words, accept } => match token.to_lowercase() {
            word if is_stop_word(stop_words, &word) => Lexized::StopWord,
            word if accept => Lexized::Lexeme(word),
            _ => Lexized::Unrecognized,
        },
        Dictionary::Snowball { language, stop_words } => {
            let word: String = match language.name {
                // Existing indexes depend on the full Unicode mapping.
                "english" => token.to_lowercase(),
                // PostgreSQL maps each character to one character, which matters for İ and Σ.
                _ => token.chars().filter_map(|c| c.to_lowercase().next()).collect(),
            };
            if is_stop_word(stop_words, &word) {
                Lexized::StopWord
            } else if word.len() > MAX_LEXEME_BYTES {
                // The stemmer cannot be interrupted.
                Lexized::Lexeme(word)
            } else {
                Lexized::Lexeme(snowball::stem(language, word))
            }
        }
        Dictionary::Unaccent => match unaccent(token).as_str() {
            Some(plain) if plain != token => Lexized::Filtered(plain.to_owned()),
            _ => Lexized::Unrecognized,
        },
    }
}

fn is_stop_word(list: Option<&Language>, word: &str) -> bool {
    word.is_empty() || list.is_some_and(|language| STOP_WORDS[language.name].contains(word))
}
