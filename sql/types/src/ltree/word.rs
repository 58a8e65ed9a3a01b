//! The pattern for one label, in an `lquery` or `ltxtquery`.

use std::fmt;

use crate::case_mapping::to_lower;
use crate::interrupt::{self, Interruptible};

/// A label followed by any of the modifiers `%`, `@` and `*`.
#[derive(Debug)]
pub(super) struct Word<'a> {
    pub text: &'a str,
    /// `%`: each of its parts between underscores must match some part of the label.
    by_parts: bool,
    /// `@`
    ignores_case: bool,
    /// `*`
    is_prefix: bool,
}

impl<'a> Word<'a> {
    /// Creates the pattern for `text`, and consumes its modifiers from `rest`.
    pub fn with_modifiers(text: &'a str, rest: &mut &str) -> Word<'a> {
        let modifiers = take_while(rest, |c| matches!(c, '%' | '@' | '*'));
        let [by_parts, ignores_case, is_prefix] = ['%', '@', '*'].map(|c| modifiers.contains(c));
        Word { text, by_parts, ignores_case, is_prefix }
    }

    /// Returns whether it matches only the label that equals its text.
    pub fn is_literal(&self) -> bool {
        !(self.by_parts || self.ignores_case || self.is_prefix)
    }

    pub fn matches(&self, label: &str) -> bool {
        interrupt::checkpoint();
        match self.ignores_case {
            true => self.matches_as(&to_lower(self.text), &to_lower(label)),
            false => self.matches_as(self.text, label),
        }
    }

    fn matches_as(&self, pattern: &str, label: &str) -> bool {
        let is_match =
            |wanted: &str, found: &str| found == wanted || self.is_prefix && found.starts_with(wanted);
        if !self.by_parts {
            return is_match(pattern, label);
        }
        let mut parts = pattern.split('_').interruptible();
        parts.all(|wanted| wanted.is_empty() || label.split('_').any(|found| is_match(wanted, found)))
    }
}

impl fmt::Display for Word<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text)?;
        let modifiers = [(self.by_parts, "%"), (self.ignores_case, "@"), (self.is_prefix, "*")];
        modifiers.into_iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, sign)| f.write_str(sign))
    }
}

/// Consumes and returns the leading characters that satisfy `accepts`.
pub(super) fn take_while<'a>(rest: &mut &'a str, accepts: fn(char) -> bool) -> &'a str {
    interrupt::checkpoint();
    let text = *rest;
    *rest = text.trim_start_matches(accepts);
    &text[..text.len() - rest.len()]
}
