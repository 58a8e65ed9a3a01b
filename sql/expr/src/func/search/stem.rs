//! English stop words, and the Snowball English (Porter2) stemmer
//! (<https://snowballstem.org/algorithms/english/stemmer.html>).

use cairn_sql_types::interrupt;

/// Words that are too common to be indexed.
const STOP_WORDS: &str = "a about above after again against all am an and any are as at be because been before being below \
    between both but by can did do does doing don down during each few for from further had has have having he her here hers \
    herself him himself his how i if in into is it its itself just me more most my myself no nor not now of off on once only \
    or other our ours ourselves out over own s same she should so some such t than that the their theirs them themselves then \
    there these they this those through to too under until up very was we were what when where which while who whom why will \
    with you your yours yourself yourselves";

/// Exceptional forms, each with its stem.
const IRREGULAR: [(&str, &str); 18] = [
    ("skis", "ski"),
    ("skies", "sky"),
    ("dying", "die"),
    ("lying", "lie"),
    ("tying", "tie"),
    ("idly", "idl"),
    ("gently", "gentl"),
    ("ugly", "ugli"),
    ("early", "earli"),
    ("only", "onli"),
    ("singly", "singl"),
    ("sky", "sky"),
    ("news", "news"),
    ("howe", "howe"),
    ("atlas", "atlas"),
    ("cosmos", "cosmos"),
    ("bias", "bias"),
    ("andes", "andes"),
];

/// Words that are left unchanged after step 1a.
const INVARIANT_AFTER_1A: [&str; 8] =
    ["inning", "outing", "canning", "herring", "earring", "proceed", "exceed", "succeed"];

const STEP_2: [(&str, &str); 24] = [
    ("tional", "tion"),
    ("enci", "ence"),
    ("anci", "ance"),
    ("abli", "able"),
    ("entli", "ent"),
    ("izer", "ize"),
    ("ization", "ize"),
    ("ational", "ate"),
    ("ation", "ate"),
    ("ator", "ate"),
    ("alism", "al"),
    ("aliti", "al"),
    ("alli", "al"),
    ("fulness", "ful"),
    ("ousli", "ous"),
    ("ousness", "ous"),
    ("iveness", "ive"),
    ("iviti", "ive"),
    ("biliti", "ble"),
    ("bli", "ble"),
    ("ogi", "og"),
    ("fulli", "ful"),
    ("lessli", "less"),
    ("li", ""),
];

const STEP_3: [(&str, &str); 9] = [
    ("tional", "tion"),
    ("ational", "ate"),
    ("alize", "al"),
    ("icate", "ic"),
    ("iciti", "ic"),
    ("ical", "ic"),
    ("ful", ""),
    ("ness", ""),
    ("ative", ""),
];

const STEP_4: [&str; 18] = [
    "al", "ance", "ence", "er", "ic", "able", "ible", "ant", "ement", "ment", "ent", "ism", "ate", "iti",
    "ous", "ive", "ize", "ion",
];

pub fn is_stop_word(word: &str) -> bool {
    STOP_WORDS.split_ascii_whitespace().any(|stop| stop == word)
}

/// A word that is being stemmed.
struct Stemmer {
    letters: Vec<char>,
    /// Start offsets of the regions R1 and R2, in which suffixes may be removed.
    regions: [usize; 2],
}

fn is_vowel(letter: char) -> bool {
    matches!(letter, 'a' | 'e' | 'i' | 'o' | 'u' | 'y')
}

impl Stemmer {
    fn ends_with(&self, ending: &str) -> bool {
        let count = ending.len();
        self.letters.len() >= count
            && self.letters[self.letters.len() - count..].iter().copied().eq(ending.chars())
    }

    /// Returns the length of the word without the suffix `ending`.
    fn len_without(&self, ending: &str) -> usize {
        self.letters.len() - ending.len()
    }

    fn replace(&mut self, ending: &str, replacement: &str) {
        self.letters.truncate(self.len_without(ending));
        self.letters.extend(replacement.chars());
    }

    fn last(&self, back: usize) -> Option<char> {
        self.letters.len().checked_sub(back).map(|at| self.letters[at])
    }

    /// Returns whether the letters before `end` end in a short syllable.
    fn is_short(&self, end: usize) -> bool {
        match self.letters[..end] {
            [first, second] => is_vowel(first) && !is_vowel(second),
            [.., a, b, c] => !is_vowel(a) && is_vowel(b) && !is_vowel(c) && !matches!(c, 'w' | 'x' | 'Y'),
            _ => false,
        }
    }

    /// Returns the longest of `endings` that is a suffix of the word.
    fn longest_suffix<'a>(&self, endings: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        endings.filter(|ending| self.ends_with(ending)).max_by_key(|ending| ending.len())
    }

    fn step_1a(&mut self) {
        if self.ends_with("sses") {
            self.replace("sses", "ss");
        } else if self.ends_with("ied") || self.ends_with("ies") {
            let stem = if self.letters.len() > 4 { "i" } else { "ie" };
            self.replace("ies", stem);
        } else if self.ends_with("s") && !self.ends_with("us") && !self.ends_with("ss") {
            let end = self.letters.len().saturating_sub(2);
            if self.letters[..end].iter().copied().any(is_vowel) {
                self.letters.pop();
            }
        }
    }

    fn step_1b(&mut self) {
        let endings = ["eed", "eedly", "ed", "edly", "ing", "ingly"];
        let Some(ending) = self.longest_suffix(endings.into_iter()) else { return };
        let before = self.len_without(ending);
        if ending.starts_with("eed") {
            if before >= self.regions[0] {
                self.replace(ending, "ee");
            }
            return;
        }
        if !self.letters[..before].iter().copied().any(is_vowel) {
            return;
        }
        self.letters.truncate(before);
        if ["at", "bl", "iz"].into_iter().any(|ending| self.ends_with(ending)) {
            self.letters.push('e');
        } else if self.last(1) == self.last(2)
            && self
                .last(1)
                .is_some_and(|last| matches!(last, 'b' | 'd' | 'f' | 'g' | 'm' | 'n' | 'p' | 'r' | 't'))
        {
            self.letters.pop();
        } else if self.regions[0] >= self.letters.len() && self.is_short(self.letters.len()) {
            self.letters.push('e');
        }
    }

    fn steps_2_to_4(&mut self) {
        if let Some(ending) = self.longest_suffix(STEP_2.iter().map(|(ending, _)| *ending))
            && self.len_without(ending) >= self.regions[0]
        {
            let before = self.last(ending.len() + 1);
            let fits = match ending {
                "ogi" => before == Some('l'),
                "li" => before.is_some_and(|letter| "cdeghkmnrt".contains(letter)),
                _ => true,
            };
            if fits {
                let replacement = STEP_2
                    .iter()
                    .find(|(other, _)| *other == ending)
                    .expect("the suffix comes from this table")
                    .1;
                self.replace(ending, replacement);
            }
        }
        if let Some(ending) = self.longest_suffix(STEP_3.iter().map(|(ending, _)| *ending))
            && self.len_without(ending) >= self.regions[0]
            && (ending != "ative" || self.len_without(ending) >= self.regions[1])
        {
            let replacement = STEP_3
                .iter()
                .find(|(other, _)| *other == ending)
                .expect("the suffix comes from this table")
                .1;
            self.replace(ending, replacement);
        }
        if let Some(ending) = self.longest_suffix(STEP_4.into_iter())
            && self.len_without(ending) >= self.regions[1]
            && (ending != "ion" || matches!(self.last(4), Some('s' | 't')))
        {
            self.replace(ending, "");
        }
    }

    fn step_5(&mut self) {
        let end = self.letters.len().saturating_sub(1);
        let is_in = |region: usize| end >= self.regions[region];
        let should_remove = match self.last(1) {
            Some('e') => is_in(1) || is_in(0) && !self.is_short(end),
            Some('l') => is_in(1) && self.last(2) == Some('l'),
            _ => false,
        };
        if should_remove {
            self.letters.pop();
        }
    }
}

/// Returns the offset after the first non-vowel that follows a vowel, searching from `from`.
fn region_start(letters: &[char], from: usize) -> usize {
    let found = (from + 1..letters.len()).find(|at| is_vowel(letters[at - 1]) && !is_vowel(letters[*at]));
    found.map_or(letters.len(), |at| at + 1)
}

/// Returns the stem of a lowercase word.
pub fn stem(word: &str) -> String {
    if let Some((_, stem)) = IRREGULAR.iter().find(|(special, _)| *special == word) {
        return (*stem).to_owned();
    }
    let mut letters: Vec<char> = word.chars().collect();
    if letters.len() <= 2 {
        return word.to_owned();
    }
    if letters[0] == '\'' {
        letters.remove(0);
    }
    // Mark a `y` that acts as a consonant by writing it as `Y`.
    for at in 0..letters.len() {
        interrupt::checkpoint();
        if letters[at] == 'y' && (at == 0 || is_vowel(letters[at - 1])) {
            letters[at] = 'Y';
        }
    }
    let special = ["gener", "commun", "arsen"].into_iter().find(|special| word.starts_with(special));
    let first = special.map_or_else(|| region_start(&letters, 0), str::len);
    let regions = [first, region_start(&letters, first)];
    let mut word = Stemmer { letters, regions };
    if let Some(ending) = word.longest_suffix(["'", "'s", "'s'"].into_iter()) {
        word.replace(ending, "");
    }
    word.step_1a();
    if !INVARIANT_AFTER_1A.iter().any(|whole| word.letters.len() == whole.len() && word.ends_with(whole)) {
        word.step_1b();
        if matches!(word.last(1), Some('y' | 'Y'))
            && word.letters.len() > 2
            && word.last(2).is_some_and(|letter| !is_vowel(letter))
        {
            word.replace("y", "i");
        }
        word.steps_2_to_4();
        word.step_5();
    }
    word.letters.into_iter().map(|letter| if letter == 'Y' { 'y' } else { letter }).collect()
}
