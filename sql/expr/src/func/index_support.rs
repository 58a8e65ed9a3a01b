//! The interface through which an operator tells the planner how an index can answer it, like a
//! planner support function of PostgreSQL.
//!
//! The operator names an [`IndexSupport`] for each operand that may be indexed. Once the other
//! operand is known, that yields the index entries to read. They may include rows that do not
//! match, because the scan always applies the operator again.

use std::ops::RangeInclusive;

use cairn_sql_types::Datum;

/// How to search an index on one operand of a strict binary operator.
#[derive(Debug)]
pub struct IndexSupport {
    /// The operator as EXPLAIN shows it, with the indexed operand on the left.
    pub symbol: &'static str,
    /// Returns the candidates for a non-NULL value of the other operand.
    pub candidates: fn(&Datum) -> Candidates,
}

/// A superset of the indexed values for which an operator is true.
#[derive(Debug)]
pub enum Candidates {
    /// All values except NULL.
    All,
    /// In an ordered index on a type that is held as text: the values whose keys
    /// ([`cairn_sql_types::order::comparison_text`]) are in any of these ranges.
    Keys(Vec<RangeInclusive<String>>),
    /// In an inverted index on an array: the arrays that have all of these elements.
    AllElements(Vec<Datum>),
    /// In an inverted index on an array: the arrays that have any of these elements.
    AnyElement(Vec<Datum>),
}

/// Each instance is a `static`, so its address identifies it.
impl PartialEq for IndexSupport {
    fn eq(&self, other: &IndexSupport) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for IndexSupport {}
