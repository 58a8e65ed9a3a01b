//! The `lquery` type: a pattern for whole paths, such as `top.*{1,2}.!a|b*.c{2,}`.
//!
//! Matching does not backtrack. For each item in turn, it computes all label positions at which the
//! pattern so far can end, so it tests each word against each label at most once.

use std::fmt;

use super::word::Word;
use super::{MAX_LABELS, Scanner, check_count, is_label_char, labels};
use crate::interrupt::{self, Interruptible};
use crate::{Result, SqlError, SqlState};

/// A parsed `lquery`.
#[derive(Debug)]
pub struct Lquery<'a> {
    items: Vec<Item<'a>>,
}

/// The part of a pattern between two dots.
#[derive(Debug)]
struct Item<'a> {
    /// The alternatives. Empty for `*`, which matches every label.
    words: Vec<Word<'a>>,
    /// `!`
    is_negated: bool,
    /// The least and greatest number of labels, if they are given in braces.
    quantifier: Option<(usize, usize)>,
}

impl<'a> Lquery<'a> {
    /// Parses the text form. Fails with 42601 for bad syntax, 42622 for a long label, and 54000 for
    /// too many items or too large a quantifier.
    pub fn parse(text: &'a str) -> Result<Lquery<'a>> {
        check_count(text, "lquery items")?;
        let (mut scanner, mut items) = (Scanner::new(text, "lquery"), Vec::new());
        loop {
            items.push(Item::parse(&mut scanner)?);
            if scanner.rest.is_empty() {
                return Ok(Lquery { items });
            }
            if !scanner.eat('.') {
                return Err(scanner.unexpected());
            }
        }
    }

    /// Returns whether the pattern matches all of `path`.
    pub fn matches(&self, path: &str) -> bool {
        let labels: Vec<&str> = labels(path).collect();
        // The numbers of labels that the items so far can consume, in ascending order.
        let (mut starts, mut ends) = (vec![0], Vec::new());
        for item in &self.items {
            let (min, max) = item.bounds();
            let (Some(&first), Some(&last)) = (starts.first(), starts.last()) else { return false };
            // The item matches all labels in `run_start..end`. Of the starts that leave it `min`
            // labels, `latest` is the last, which asks the least of the run and of `max`.
            let (mut run_start, mut latest, mut unused) = (first, None, starts.iter().copied().peekable());
            for end in first..=labels.len().min(last + max) {
                interrupt::checkpoint();
                if end > first && !item.matches(labels[end - 1]) {
                    run_start = end;
                }
                latest = unused.next_if(|start| start + min <= end).or(latest);
                if latest.is_some_and(|start| start >= run_start && end - start <= max) {
                    ends.push(end);
                }
            }
            std::mem::swap(&mut starts, &mut ends);
            ends.clear();
        }
        starts.last() == Some(&labels.len())
    }

    /// Returns the path that the leading literal labels form. It is an ancestor of every match.
    pub fn fixed_prefix(&self) -> String {
        let literals = self.items.iter().map_while(|item| match item.words.as_slice() {
            [word] if word.is_literal() && !item.is_negated && item.bounds() == (1, 1) => Some(word.text),
            _ => None,
        });
        literals.collect::<Vec<_>>().join(".")
    }
}

impl<'a> Item<'a> {
    fn parse(scanner: &mut Scanner<'a>) -> Result<Item<'a>> {
        let mut item = Item { words: Vec::new(), is_negated: false, quantifier: None };
        if !scanner.eat('*') {
            item.is_negated = scanner.eat('!');
            while item.words.is_empty() || scanner.eat('|') {
                let text = scanner.take_while(is_label_char);
                if text.is_empty() {
                    let ends_word = scanner.peek().is_none_or(|c| ".|{%@*".contains(c));
                    return Err(match item.is_negated && item.words.is_empty() && ends_word {
                        true => scanner.error_here().detail("Empty labels are not allowed."),
                        false => scanner.unexpected(),
                    });
                }
                scanner.check_label(text)?;
                item.words.push(Word::with_modifiers(text, &mut scanner.rest));
            }
        }
        if scanner.eat('{') {
            let low = take_limit(scanner, "Low", 0)?;
            let high = match scanner.eat(',') {
                true => take_limit(scanner, "High", low.unwrap_or(0))?.unwrap_or(MAX_LABELS),
                false => low.ok_or_else(|| scanner.unexpected())?,
            };
            if !scanner.eat('}') {
                return Err(scanner.unexpected());
            }
            item.quantifier = Some((low.unwrap_or(0), high));
        }
        Ok(item)
    }

    /// Returns the least and greatest number of labels that the item consumes.
    fn bounds(&self) -> (usize, usize) {
        self.quantifier.unwrap_or(if self.words.is_empty() { (0, MAX_LABELS) } else { (1, 1) })
    }

    fn matches(&self, label: &str) -> bool {
        self.words.is_empty() || self.words.iter().any(|word| word.matches(label)) != self.is_negated
    }
}

/// Consumes the number in a quantifier, if there is one. It must be at least `min`.
fn take_limit(scanner: &mut Scanner<'_>, which: &str, min: usize) -> Result<Option<usize>> {
    let digits = scanner.take_while(|c| c.is_ascii_digit());
    if digits.is_empty() {
        return Ok(None);
    }
    let limit = digits.parse().unwrap_or(usize::MAX);
    let (state, problem) = if limit > MAX_LABELS {
        (
            SqlState::PROGRAM_LIMIT,
            format!("{which} limit ({digits}) exceeds the maximum allowed ({MAX_LABELS})"),
        )
    } else if limit < min {
        (SqlState::SYNTAX_ERROR, format!("Low limit ({min}) is greater than high limit ({limit})"))
    } else {
        return Ok(Some(limit));
    };
    let position = scanner.position() - digits.len();
    Err(SqlError::new(state, "lquery syntax error").detail(format!("{problem}, at character {position}.")))
}

impl fmt::Display for Lquery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, item) in self.items.iter().enumerate() {
            f.write_str(if i > 0 { "." } else { "" })?;
            f.write_str(if item.is_negated { "!" } else { "" })?;
            f.write_str(if item.words.is_empty() { "*" } else { "" })?;
            for (n, word) in item.words.iter().enumerate().interruptible() {
                write!(f, "{}{word}", if n > 0 { "|" } else { "" })?;
            }
            match item.quantifier {
                None => {}
                Some((low, high)) if low == high => write!(f, "{{{low}}}")?,
                Some((0, MAX_LABELS)) => f.write_str(if item.words.is_empty() { "" } else { "{,}" })?,
                Some((0, high)) => write!(f, "{{,{high}}}")?,
                Some((low, MAX_LABELS)) => write!(f, "{{{low},}}")?,
                Some((low, high)) => write!(f, "{{{low},{high}}}")?,
            }
        }
        Ok(())
    }
}
