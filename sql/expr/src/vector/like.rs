//! The kernel for `LIKE` with a pattern that is the same for all rows.

use cairn_sql_types::batch::Strings;
use cairn_sql_types::interrupt;
use memchr::memmem::Finder;

/// Patterns with more bytes are left to the builtin, because each part needs a searcher.
const MAX_PATTERN_BYTES: usize = 1024;

/// Matches each string against a pattern. Returns `None` unless `%` is the pattern's only special
/// character, and occurs in it.
///
/// The leftmost occurrence of each part leaves the most text for the following parts. Bytes can be
/// compared, because in UTF-8 a match cannot start or end within a character.
pub(super) fn match_all(strings: &Strings, pattern: &[u8], is_negated: bool) -> Option<Vec<bool>> {
    if pattern.len() > MAX_PATTERN_BYTES || pattern.iter().any(|byte| matches!(byte, b'_' | b'\\')) {
        return None;
    }
    let mut parts = pattern.split(|byte| *byte == b'%');
    let (prefix, suffix) = (parts.next()?, parts.next_back()?);
    let finders: Vec<Finder<'_>> = parts.map(Finder::new).collect();
    let is_match = |text: &[u8]| {
        interrupt::checkpoint();
        let Some(mut rest) = text.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)) else {
            return false;
        };
        for finder in &finders {
            let Some(start) = finder.find(rest) else { return false };
            rest = &rest[start + finder.needle().len()..];
        }
        true
    };
    Some((0..strings.len()).map(|i| is_match(strings.get(i)) != is_negated).collect())
}
