//! The `ltxtquery` type: a Boolean expression over the labels of a path, such as `a & !b*`.

use std::fmt;

use super::word::{Word, take_while};
use super::{is_label_char, labels};
use crate::boolean_query::BooleanQuery;
use crate::{Result, SqlError, SqlState};

/// A parsed `ltxtquery`.
#[derive(Debug)]
pub struct Ltxtquery<'a>(BooleanQuery<Word<'a>>);

impl<'a> Ltxtquery<'a> {
    /// Parses the text form. Fails with 42601.
    pub fn parse(text: &'a str) -> Result<Ltxtquery<'a>> {
        BooleanQuery::parse(text, char::is_whitespace, take_word).map(Ltxtquery)
    }

    /// Evaluates the expression. A word is true if it matches any label of `path`.
    pub fn matches(&self, path: &str) -> bool {
        self.0.evaluate(|word| labels(path).any(|label| word.matches(label)))
    }
}

impl fmt::Display for Ltxtquery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

fn take_word<'a>(rest: &mut &'a str) -> Result<Word<'a>> {
    let text = take_while(rest, is_label_char);
    if text.is_empty() {
        return Err(SqlError::new(SqlState::SYNTAX_ERROR, "operand syntax error"));
    }
    let word = Word::with_modifiers(text, rest);
    if rest.starts_with(is_label_char) {
        return Err(SqlError::new(SqlState::SYNTAX_ERROR, "modifiers syntax error"));
    }
    Ok(word)
}
