//! Verifies that the linked ICU4X computes the keys of [`VERSION`](super::VERSION).
//!
//! `cargo install` ignores the lock file unless it is given `--locked`, so a binary can have other
//! language data than the one that was tested.

use std::hash::Hasher;

use super::collator::{
    ALTERNATE, CASE_FIRST, CASE_LEVEL, Collator, FULL_CASE_MAPPING, NUMERIC, STRENGTH, TAILORING,
};
use super::locale::TAILORINGS;
use crate::order::StableHasher;

/// The result of [`fingerprint`] at the current collation version. A new tailoring changes it too,
/// but needs no new version.
pub const FINGERPRINT: u64 = 7_133_678_707_620_908_956;

/// Hashes the sort keys of a sample of characters in every tailoring, and the case mappings of a
/// larger one. Takes about 10 ms.
pub fn fingerprint() -> u64 {
    // Most alphabets lie below U+2000.
    let sample = |alphabet_step: usize, other_step: usize| -> String {
        let alphabets = ('\u{180}'..'\u{2000}').step_by(alphabet_step);
        let others = ('\u{2000}'..'\u{20000}').step_by(other_step);
        (' '..'\u{180}')
            .chain(alphabets)
            .chain(others)
            .chain("aa ch dzs ll nj a\u{308}\u{323}".chars())
            .collect()
    };
    let (small, large) = (sample(61, 2003), sample(1, 31));
    let root = Collator::default().with(TAILORING, 1).with(FULL_CASE_MAPPING, 1);
    let options = [(STRENGTH, 5), (ALTERNATE, 2), (CASE_FIRST, 1), (NUMERIC, 1), (CASE_LEVEL, 1)];
    let mut hasher = StableHasher::default();
    for (setting, value) in (1..=TAILORINGS.len()).map(|number| (TAILORING, number)).chain(options) {
        hasher.write(&root.with(setting, value).key(small.as_bytes()));
    }
    hasher.write(&root.key(large.as_bytes()));
    for mapped in [root.to_lower(&large), root.to_upper(&large), root.fold_case(&large)] {
        hasher.write(mapped.as_bytes());
    }
    hasher.finish()
}
