//! Extracts search terms for an inverted index from a `jsonpath`.
//!
//! The index has a term for each scalar in a document, together with the object keys that lead to
//! it. A comparison `accessors == constant` can be true only if the document has the corresponding
//! term. Terms ignore arrays, so array accessors and the unwrapping of lax mode do not affect them.
//! Negations and all other conditions yield no terms.

use cairn_kv::encoding::{self, Direction};
use cairn_sql_types::interrupt;
use cairn_sql_types::jsonpath::{PathExpr, PathHead, PathOperator, PathStep};

use super::inverted::{LEAF, leaf_term};

/// Terms of which every matching document has at least one. `None` if any document may match.
type Terms = Option<Vec<Vec<u8>>>;

/// Returns the terms for a predicate that must be true. `current` is the encoded key path of `@`,
/// if it is known.
pub(super) fn predicate_terms(predicate: &PathExpr, current: Option<&[u8]>) -> Terms {
    interrupt::checkpoint();
    match &predicate.head {
        _ if !predicate.steps.is_empty() => None,
        PathHead::Exists(path) => existence_terms(path, current),
        PathHead::Binary(PathOperator::And, a, b) => {
            more_selective(predicate_terms(a, current), predicate_terms(b, current))
        }
        PathHead::Binary(PathOperator::Or, a, b) => {
            Some([predicate_terms(a, current)?, predicate_terms(b, current)?].concat())
        }
        PathHead::Binary(PathOperator::Equal, a, b) => {
            let (path, constant) = match (&a.head, &b.head) {
                (_, PathHead::Literal(constant)) if b.steps.is_empty() => (a, constant),
                (PathHead::Literal(constant), _) if a.steps.is_empty() => (b, constant),
                _ => return None,
            };
            let (keys, filters) = follow(path, current);
            more_selective(keys.map(|keys| vec![leaf_term(constant.root(), &keys, None)]), filters)
        }
        _ => None,
    }
}

/// Returns the terms for a path that must return at least one item.
pub(super) fn existence_terms(path: &PathExpr, current: Option<&[u8]>) -> Terms {
    follow(path, current).1
}

/// Returns the encoded key path of a path's items, if it is known, and the terms of its filters.
fn follow(path: &PathExpr, current: Option<&[u8]>) -> (Option<Vec<u8>>, Terms) {
    let mut keys = match path.head {
        PathHead::Root => Some(vec![LEAF]),
        PathHead::Current => current.map(<[u8]>::to_vec),
        _ => None,
    };
    let mut terms = None;
    for step in &path.steps {
        match step {
            PathStep::Key(key) => {
                if let Some(keys) = &mut keys {
                    encoding::put_bytes(keys, key.as_bytes(), Direction::Asc);
                }
            }
            PathStep::AnyElement | PathStep::Elements(_) => {}
            PathStep::Filter(filter) => {
                terms = more_selective(terms, predicate_terms(filter, keys.as_deref()))
            }
            _ => keys = None,
        }
    }
    (keys, terms)
}

/// Chooses between two necessary conditions. Longer terms are probably rarer.
fn more_selective(a: Terms, b: Terms) -> Terms {
    a.into_iter().chain(b).max_by_key(|terms| terms.iter().map(Vec::len).min())
}
