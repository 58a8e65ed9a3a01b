//! Regular expression engine, used by the string functions and by `like_regex` in `jsonpath`.

mod exact;
pub mod posix;
mod stepwise;
mod tree;

use crate::Result;

/// Fails where a pattern is no regular expression.
pub fn check_regex(pattern: &str, flags: &str) -> Result<()> {
    posix::compiled(pattern, flags).map(|_| ())
}
