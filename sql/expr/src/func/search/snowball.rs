//! The Snowball stemmers, in the revision that PostgreSQL 18 contains.
//!
//! `rust-stemmers` has an older revision of each algorithm, and the other crates a newer one. The
//! functions here apply the rules that were added in between, by editing a word before and after
//! the crate stems it. The algorithms are described at <https://snowballstem.org/algorithms/>. The
//! region R1 of a word starts after the first consonant that follows a vowel.

use cairn_sql_types::regconfig::Language;
use rust_stemmers::{Algorithm, Stemmer};

/// Returns the stem of a lower-case word. As in PostgreSQL, a word whose stem is empty is kept.
pub(super) fn stem(language: &Language, word: String) -> String {
    let stem = match language.name {
        "arabic" => base(Algorithm::Arabic, &word),
        "danish" => danish(&word),
        "dutch" => base(Algorithm::Dutch, &word),
        "english" => english(&word),
        "finnish" => finnish(&word),
        "french" => french(&word),
        "german" => german(&word),
        "greek" if matches!(word.as_str(), "ίσα" | "ισα") => "ισ".to_owned(),
        "greek" => base(Algorithm::Greek, &word),
        "hungarian" => base(Algorithm::Hungarian, &word),
        "italian" => base(Algorithm::Italian, &word),
        "norwegian" => base(Algorithm::Norwegian, &word),
        "portuguese" => base(Algorithm::Portuguese, &word),
        "romanian" => romanian(&word),
        "russian" => base(Algorithm::Russian, &word.replace('ё', "е")),
        "spanish" => base(Algorithm::Spanish, &word),
        "swedish" => swedish(&word),
        "turkish" => turkish(&word),
        other => unreachable!("language {other} has no stemmer"),
    };
    if stem.is_empty() { word } else { stem }
}

fn base(algorithm: Algorithm, word: &str) -> String {
    Stemmer::create(algorithm).stem(word).into_owned()
}

/// Keeps a doubled digit or foreign letter, which the crate takes for a consonant.
fn danish(word: &str) -> String {
    match word.rmatch_indices(|letter| !matches!(letter, 'a'..='z' | 'æ' | 'å' | 'ø')).next() {
        Some((at, foreign)) => with_placeholder(Algorithm::Danish, word, at, foreign, "H"),
        None => base(Algorithm::Danish, word),
    }
}

/// Keeps the double consonant of *added*, *ebbing* and *erred*.
fn english(word: &str) -> String {
    let mut stem = base(Algorithm::English, word);
    if let [vowel @ (b'a' | b'e' | b'o'), first, second, ..] = *word.as_bytes()
        && first == second
        && b"bdfgmnprt".contains(&first)
        && stem.as_bytes() == [vowel, first]
    {
        stem.push(char::from(second));
    }
    stem
}

/// Like [`danish`], and also keeps the vowel after such a character, as in *garcía*.
fn finnish(word: &str) -> String {
    let Some((at, foreign)) = word.rmatch_indices(|letter| !matches!(letter, 'a'..='z' | 'ä' | 'ö')).next()
    else {
        return base(Algorithm::Finnish, word);
    };
    // The rules look for a consonant up to 2 letters before a vowel. No suffix contains a y, and a
    // longer run of vowels does not move the regions.
    let precedes_vowel = word[at + foreign.len()..].starts_with(|next| "aeiouyäö".contains(next));
    with_placeholder(Algorithm::Finnish, word, at, foreign, if precedes_vowel { "Hyy" } else { "H" })
}

/// Treats ë and ï as a silent consonant, written H, that is followed by e or i.
fn french(word: &str) -> String {
    const VOWELS: &str = "aeiouyâàëéêèïîôûù";
    const NOUN_SUFFIXES: [&str; 9] = ["ic", "ism", "ist", "iq", "ité", "if", "iv", "ion", "issem"];
    if !word.contains(['ë', 'ï']) {
        return base(Algorithm::French, word);
    }
    let mut marked = String::new();
    let mut letters = word.chars().peekable();
    while let Some(letter) = letters.next() {
        let is_consonant = matches!(letters.peek(), Some('ë' | 'ï'))
            && (letter == 'y' || marked.ends_with(|previous: char| VOWELS.contains(previous)));
        match letter {
            'ë' => marked.push_str("He"),
            'ï' => marked.push_str("Hi"),
            'i' | 'u' | 'y' if is_consonant => marked.push(letter.to_ascii_uppercase()),
            _ => marked.push(letter),
        }
    }
    let mut stem = base(Algorithm::French, &marked);
    // The ï of a verb such as haïr belongs to the stem. No suffix matches a capital I.
    let at = stem.len() - usize::from(stem.ends_with("His")) * 2;
    if stem[..at].ends_with('H')
        && let Some(suffix) = marked.get(at..).filter(|suffix| suffix.starts_with('i'))
        && !NOUN_SUFFIXES.iter().any(|start| suffix.starts_with(start))
    {
        marked.replace_range(at..=at, "I");
        stem = base(Algorithm::French, &marked);
    }
    stem.replace("He", "ë").replace("Hi", "ï").replace('H', "")
}

/// Reads ae, oe and ue as umlauts, removes -erin, -erinnen and the n of -ln, and keeps -system.
fn german(word: &str) -> String {
    const VOWELS: &str = "aeiouyäöü";
    let mut marked = String::new();
    let mut letters = word.chars().peekable();
    let mut follows_vowel = false;
    while let Some(letter) = letters.next() {
        let is_consonant = matches!(letter, 'u' | 'y')
            && follows_vowel
            && letters.peek().is_some_and(|next| VOWELS.contains(*next));
        follows_vowel = !is_consonant && VOWELS.contains(letter);
        marked.push(if is_consonant { letter.to_ascii_uppercase() } else { letter });
    }
    let umlauts =
        marked.split("qu").map(|part| part.replace("ae", "ä").replace("oe", "ö").replace("ue", "ü"));
    let mut word = umlauts.collect::<Vec<_>>().join("qu").replace('ß', "ss");
    let region = region_1(&word, VOWELS);
    let suffix =
        [("erinnen", 2), ("erin", 2), ("lns", 1), ("ln", 1)].into_iter().find(|s| word.ends_with(s.0));
    match (suffix, region) {
        (Some((suffix, kept)), Some(region)) if word.len() - suffix.len() >= region => {
            word.truncate(word.len() - suffix.len() + kept);
        }
        // The first step removes this e, and therefore nothing else.
        (Some(("lns", _)), Some(_)) => word.push('e'),
        _ if word.ends_with("system") => word.push('e'),
        _ => {}
    }
    base(Algorithm::German, &word)
}

/// Returns ș and ț with a comma. The crate knows only the older forms with a cedilla.
fn romanian(word: &str) -> String {
    let stem = base(Algorithm::Romanian, &word.replace('ș', "ş").replace('ț', "ţ"));
    stem.replace('ş', "ș").replace('ţ', "ț")
}

/// Removes the t of -öst after more consonants than l.
fn swedish(word: &str) -> String {
    let mut stem = base(Algorithm::Swedish, word);
    if let Some(start) = stem.strip_suffix("öst")
        && start.ends_with(['i', 'k', 'l', 'n', 'p', 'r', 't', 'u', 'v'])
        && region_1(word, "aeiouyäåö").is_some_and(|region| start.len() >= region)
        // One step removes either the t or one of these suffixes.
        && !["ig", "lig", "els"].iter().any(|other| word[stem.len()..].starts_with(other))
    {
        stem.pop();
    }
    stem
}

/// Removes the suffixes of a proper noun, which follow an apostrophe.
fn turkish(word: &str) -> String {
    let word = word.trim_start_matches('\'');
    let end =
        word.char_indices().skip(1).find(|(_, letter)| *letter == '\'').map_or(word.len(), |(at, _)| at);
    base(Algorithm::Turkish, &word[..end])
}

/// Stems a word with `placeholder` instead of `part`, which starts at byte `at`. The placeholder
/// must contain a capital letter, so that it differs from the rest of the word.
fn with_placeholder(algorithm: Algorithm, word: &str, at: usize, part: &str, placeholder: &str) -> String {
    base(algorithm, &[&word[..at], placeholder, &word[at + part.len()..]].concat()).replace(placeholder, part)
}

/// Returns the byte offset of R1, which in German and Swedish starts after at least 3 letters.
fn region_1(word: &str, vowels: &str) -> Option<usize> {
    let ends = || word.char_indices().map(|(at, letter)| (at + letter.len_utf8(), vowels.contains(letter)));
    let (consonant, _) = ends().skip_while(|(_, is_vowel)| !is_vowel).find(|(_, is_vowel)| !is_vowel)?;
    Some(consonant.max(ends().nth(2)?.0))
}
