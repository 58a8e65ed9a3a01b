//! Stems of English words, by Porter's second algorithm (<https://snowballstem.org/algorithms/english/stemmer.html>).

use crate::interrupt;

/// Words that say too little to be looked for.
const STOP_WORDS: &str = "a about above after again against all am an and any are as at be because been before being below \
    between both but by can did do does doing don down during each few for from further had has have having he her here hers \
    herself him himself his how i if in into is it its itself just me more most my myself no nor not now of off on once only \
    or other our ours ourselves out over own s same she should so some such t than that the their theirs them themselves then \
    there these they this those through to too under until up very was we were what when where which while who whom why will \
    with you your yours yourself yourselves";

/// Words whose stem follows no rule.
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

/// Words that are whole once they have lost their plural.
const WHOLE: [&str; 8] =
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

/// Whether a word is left out.
pub fn is_stop_word(word: &str) -> bool {
    STOP_WORDS.split_ascii_whitespace().any(|stop| stop == word)
}

/// A word without its endings.
struct Word {
    letters: Vec<char>,
    /// Where endings may be taken off: behind the first consonant that follows a vowel, and behind the next such place.
    regions: [usize; 2],
}

fn is_vowel(letter: char) -> bool {
    matches!(letter, 'a' | 'e' | 'i' | 'o' | 'u' | 'y')
}

impl Word {
    fn ends(&self, ending: &str) -> bool {
        let count = ending.len();
        self.letters.len() >= count
            && self.letters[self.letters.len() - count..].iter().copied().eq(ending.chars())
    }

    /// The length without an ending.
    fn before(&self, ending: &str) -> usize {
        self.letters.len() - ending.len()
    }

    fn replace(&mut self, ending: &str, by: &str) {
        self.letters.truncate(self.before(ending));
        self.letters.extend(by.chars());
    }

    fn last(&self, back: usize) -> Option<char> {
        self.letters.len().checked_sub(back).map(|at| self.letters[at])
    }

    /// Whether the letters before `end` are a syllable that is spoken short.
    fn is_short(&self, end: usize) -> bool {
        match self.letters[..end] {
            [first, second] => is_vowel(first) && !is_vowel(second),
            [.., a, b, c] => !is_vowel(a) && is_vowel(b) && !is_vowel(c) && !matches!(c, 'w' | 'x' | 'Y'),
            _ => false,
        }
    }

    /// The longest of some endings that the word has.
    fn longest<'a>(&self, endings: impl Iterator<Item = &'a str>) -> Option<&'a str> {
        endings.filter(|ending| self.ends(ending)).max_by_key(|ending| ending.len())
    }

    fn plural(&mut self) {
        if self.ends("sses") {
            self.replace("sses", "ss");
        } else if self.ends("ied") || self.ends("ies") {
            let stem = if self.letters.len() > 4 { "i" } else { "ie" };
            self.replace("ies", stem);
        } else if self.ends("s") && !self.ends("us") && !self.ends("ss") {
            let end = self.letters.len().saturating_sub(2);
            if self.letters[..end].iter().copied().any(is_vowel) {
                self.letters.pop();
            }
        }
    }

    fn tense(&mut self) {
        let endings = ["eed", "eedly", "ed", "edly", "ing", "ingly"];
        let Some(ending) = self.longest(endings.into_iter()) else { return };
        let before = self.before(ending);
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
        if ["at", "bl", "iz"].into_iter().any(|ending| self.ends(ending)) {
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

    fn derived(&mut self) {
        if let Some(ending) = self.longest(STEP_2.iter().map(|(ending, _)| *ending))
            && self.before(ending) >= self.regions[0]
        {
            let before = self.last(ending.len() + 1);
            let fits = match ending {
                "ogi" => before == Some('l'),
                "li" => before.is_some_and(|letter| "cdeghkmnrt".contains(letter)),
                _ => true,
            };
            if fits {
                let by = STEP_2.iter().find(|(other, _)| *other == ending).expect("it is one of them").1;
                self.replace(ending, by);
            }
        }
        if let Some(ending) = self.longest(STEP_3.iter().map(|(ending, _)| *ending))
            && self.before(ending) >= self.regions[0]
            && (ending != "ative" || self.before(ending) >= self.regions[1])
        {
            let by = STEP_3.iter().find(|(other, _)| *other == ending).expect("it is one of them").1;
            self.replace(ending, by);
        }
        if let Some(ending) = self.longest(STEP_4.into_iter())
            && self.before(ending) >= self.regions[1]
            && (ending != "ion" || matches!(self.last(4), Some('s' | 't')))
        {
            self.replace(ending, "");
        }
    }

    fn last_letter(&mut self) {
        let end = self.letters.len().saturating_sub(1);
        let is_in = |region: usize| end >= self.regions[region];
        let goes = match self.last(1) {
            Some('e') => is_in(1) || is_in(0) && !self.is_short(end),
            Some('l') => is_in(1) && self.last(2) == Some('l'),
            _ => false,
        };
        if goes {
            self.letters.pop();
        }
    }
}

/// Where the letters behind the first consonant that follows a vowel begin.
fn region(letters: &[char], from: usize) -> usize {
    let found = (from + 1..letters.len()).find(|at| is_vowel(letters[at - 1]) && !is_vowel(letters[*at]));
    found.map_or(letters.len(), |at| at + 1)
}

/// The stem of a word in lower case.
pub fn stem(word: &str) -> String {
    if let Some((_, stem)) = IRREGULAR.iter().find(|(known, _)| *known == word) {
        return (*stem).to_owned();
    }
    let mut letters: Vec<char> = word.chars().collect();
    if letters.len() <= 2 {
        return word.to_owned();
    }
    if letters[0] == '\'' {
        letters.remove(0);
    }
    // As a consonant it is written in upper case.
    for at in 0..letters.len() {
        interrupt::checkpoint();
        if letters[at] == 'y' && (at == 0 || is_vowel(letters[at - 1])) {
            letters[at] = 'Y';
        }
    }
    let known = ["gener", "commun", "arsen"].into_iter().find(|known| word.starts_with(known));
    let first = known.map_or_else(|| region(&letters, 0), str::len);
    let regions = [first, region(&letters, first)];
    let mut word = Word { letters, regions };
    if let Some(ending) = word.longest(["'", "'s", "'s'"].into_iter()) {
        word.replace(ending, "");
    }
    word.plural();
    if !WHOLE.iter().any(|whole| word.letters.len() == whole.len() && word.ends(whole)) {
        word.tense();
        if matches!(word.last(1), Some('y' | 'Y'))
            && word.letters.len() > 2
            && word.last(2).is_some_and(|letter| !is_vowel(letter))
        {
            word.replace("y", "i");
        }
        word.derived();
        word.last_letter();
    }
    word.letters.into_iter().map(|letter| if letter == 'Y' { 'y' } else { letter }).collect()
}
