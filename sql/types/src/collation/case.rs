//! Full Unicode case mapping, which can change the length of a string and depends on the language.

use icu_casemap::CaseMapper;
use icu_casemap::options::TitlecaseOptions;
use icu_locale_core::{LanguageIdentifier, langid};

use super::collator::{Collator, FULL_CASE_MAPPING};
use super::interruptible;
use crate::interrupt::{self, Interruptible};

impl Collator {
    /// Returns false if the functions of [`crate::case_mapping`] apply instead of these.
    pub fn has_full_case_mapping(self) -> bool {
        self.get(FULL_CASE_MAPPING) != 0
    }

    /// Returns true if the language has its own case rules, such as Turkish with its dotless i.
    pub fn has_language_case_rules(self) -> bool {
        self.has_full_case_mapping() && self.language() != LanguageIdentifier::UNKNOWN
    }

    pub fn to_lower(self, text: &str) -> String {
        if text.is_ascii() && !self.has_language_case_rules() {
            return text.to_ascii_lowercase();
        }
        interrupt::reserve(3 * text.len());
        interruptible::to_string(CaseMapper::new().lowercase(text, &self.language()))
    }

    pub fn to_upper(self, text: &str) -> String {
        if text.is_ascii() && !self.has_language_case_rules() {
            return text.to_ascii_uppercase();
        }
        interrupt::reserve(3 * text.len());
        interruptible::to_string(CaseMapper::new().uppercase(text, &self.language()))
    }

    /// Applies case folding, for caseless matching. Without full case mapping, each character folds
    /// to one character.
    pub fn fold_case(self, text: &str) -> String {
        interrupt::reserve(3 * text.len());
        if !self.has_full_case_mapping() {
            return text.chars().interruptible().map(|c| CaseMapper::new().simple_fold(c)).collect();
        }
        match self.language() == langid!("tr") {
            true => interruptible::to_string(CaseMapper::new().fold_turkic(text)),
            false => interruptible::to_string(CaseMapper::new().fold(text)),
        }
    }

    /// Converts each word to title case.
    pub fn initcap(self, text: &str) -> String {
        interrupt::reserve(3 * text.len());
        let (mapper, language, options) = (CaseMapper::new(), self.language(), TitlecaseOptions::default());
        let title = |word: &str| match word.starts_with(char::is_numeric) {
            true => self.to_lower(word),
            false => interruptible::to_string(
                mapper.titlecase_segment_with_only_case_data(word, &language, options),
            ),
        };
        let (mut out, mut start, mut previous) = (String::with_capacity(text.len()), 0, ' ');
        for (at, c) in text.char_indices().interruptible() {
            let end = at + c.len_utf8();
            if !self.is_in_word(previous, c, text[end..].chars().next().unwrap_or(' ')) {
                out += &title(&text[start..at]);
                out.push(c);
                start = end;
            }
            previous = c;
        }
        out + &title(&text[start..])
    }

    /// ICU's words follow Unicode Standard Annex 29, of which these are the rules for alphabetic
    /// scripts. The words of `pg_unicode_fast` are runs of alphanumeric characters.
    fn is_in_word(self, previous: char, c: char, next: char) -> bool {
        let joins = match c {
            '_' | '\u{300}'..='\u{36f}' => previous.is_alphanumeric(),
            '\'' | '’' | '.' | '·' => previous.is_alphabetic() && next.is_alphabetic(),
            _ => false,
        };
        c.is_alphanumeric() || joins && !self.is_bytewise()
    }

    fn language(self) -> LanguageIdentifier {
        match self.tailoring() {
            "az" | "tr" => langid!("tr"),
            "el" => langid!("el"),
            "hy" => langid!("hy"),
            "lt" => langid!("lt"),
            "nl" => langid!("nl"),
            _ => LanguageIdentifier::UNKNOWN,
        }
    }
}
