//! The bounds and direction of a scan.

use bytes::Bytes;

/// A scan of `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Scan {
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive; empty means no upper bound.
    pub end: Bytes,
    pub reverse: bool,
}

impl Scan {
    /// Returns the part that has been read if the scan continues at `resume`.
    pub(crate) fn part_before<'a>(&'a self, resume: Option<&'a Bytes>) -> (&'a Bytes, &'a Bytes) {
        match resume {
            Some(at) if self.reverse => (at, &self.end),
            Some(at) => (&self.start, at),
            None => (&self.start, &self.end),
        }
    }
}
