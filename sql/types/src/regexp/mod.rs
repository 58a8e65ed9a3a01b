//! Regular expression engine, used by the string functions and by `like_regex` in `jsonpath`.

mod backtrack;
mod interruptible;
pub mod regex_engine;
mod regex_parser;

use crate::Result;

/// Fails where a pattern is no regular expression.
pub fn check_regex(pattern: &str, flags: &str) -> Result<()> {
    regex_engine::compile_cached(pattern, flags).map(|_| ())
}
