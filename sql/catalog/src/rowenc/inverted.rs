//! Inverted (GIN) indexes. A row has one entry for each *term* extracted from its value, so that
//! rows can be found by the contents of their documents, arrays and texts.
//!
//! Terms are short; long ones are replaced by a hash. Matching terms do not prove that a row
//! matches, so a scan always rechecks the value. Every non-NULL value also has the term [`ANY`],
//! which is searched if the query yields no more specific term.

use std::collections::BTreeSet;

use cairn_kv::encoding::{self, Direction};
use cairn_sql_expr::func::contrib::pg_trgm::{Trigram, like_pattern_trigrams, trigrams};
use cairn_sql_types::hstore::{Hstore, Pair};
use cairn_sql_types::jsonb::{self, JsonbRef, JsonbValue};
use cairn_sql_types::key::put_key;
use cairn_sql_types::text_search::{TsQueryExpr, TsVectorData};
use cairn_sql_types::{Datum, TypeKind, jsonpath};
use ring::digest::{Context, Digest, SHA256};

use super::jsonpath_terms::{existence_terms, predicate_terms};
use crate::{JSONB_PATH_OPS, TRIGRAM_OPS};

/// Maximum length of a term that is stored without hashing.
const MAX_TERM_BYTES: usize = 96;

/// The term that every non-NULL value has. This and the following constants are the first byte of a
/// term.
const ANY: u8 = 0;
/// A top-level object key or array string, as tested by `?`.
const KEY: u8 = 1;
/// A scalar with the path of object keys that leads to it. Arrays are not part of the path.
pub(super) const LEAF: u8 = 2;
/// An array element.
const ELEMENT: u8 = 3;
/// The hash of a long term.
const HASH: u8 = 4;
/// A `tsvector` lexeme.
const WORD: u8 = 5;
/// A trigram of a text.
const TRIGRAM: u8 = 6;

/// The kind of terms that an index extracts from a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TermKind {
    /// The contained values only (`jsonb_path_ops`).
    Values,
    /// The contained values and, for `jsonb`, the top-level keys.
    ValuesAndKeys,
    Trigrams,
    /// The keys and key-value pairs of an `hstore`.
    HstorePairs,
    /// The value itself, for a scalar of this type.
    Scalar(TypeKind),
}

impl TermKind {
    /// Returns the term kind for an operator class and column type.
    pub fn for_opclass(class: Option<&str>, kind: TypeKind) -> TermKind {
        match class {
            _ if kind == TypeKind::Hstore => TermKind::HstorePairs,
            Some(JSONB_PATH_OPS) => TermKind::Values,
            Some(TRIGRAM_OPS | "gist_trgm_ops") => TermKind::Trigrams,
            _ if matches!(kind, TypeKind::Jsonb | TypeKind::TsVector) || kind.is_array() => {
                TermKind::ValuesAndKeys
            }
            _ => TermKind::Scalar(kind),
        }
    }
}

/// The search strategy of an inverted index scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchStrategy {
    /// `@>`: contains another value.
    Contains,
    /// `&&`: has an element in common with another array.
    Overlaps,
    /// `?`: has a key.
    Key,
    /// `?|`: has any of the keys.
    AnyKey,
    /// `?&`: has all of the keys.
    AllKeys,
    /// `= ANY (...)` on an array, or `=` on a scalar.
    Element,
    /// `@@`: matches a text search query.
    Matches,
    /// `@?`: a JSON path returns an item.
    PathExists,
    /// `@@`: a JSON path predicate is true.
    PathMatches,
    /// `~~` (LIKE).
    Like,
    /// `~~*` (ILIKE).
    ILike,
}

impl SearchStrategy {
    /// Returns the strategy for an operator whose left operand is the indexed column.
    pub fn for_operator(symbol: &str, column: TypeKind) -> Option<SearchStrategy> {
        Some(match (symbol, column.is_array()) {
            ("@@", false) if column == TypeKind::TsVector => SearchStrategy::Matches,
            ("@?", false) if column == TypeKind::Jsonb => SearchStrategy::PathExists,
            ("@@", false) if column == TypeKind::Jsonb => SearchStrategy::PathMatches,
            ("~~", false) => SearchStrategy::Like,
            ("~~*", false) => SearchStrategy::ILike,
            ("@>", _) | ("=", true) => SearchStrategy::Contains,
            ("&&", true) => SearchStrategy::Overlaps,
            ("?", false) => SearchStrategy::Key,
            ("?|", false) => SearchStrategy::AnyKey,
            ("?&", false) => SearchStrategy::AllKeys,
            _ => return None,
        })
    }

    /// Returns true if a row must have all search terms of the query `value`, and false if one is
    /// enough.
    pub fn needs_all(self, value: &Datum) -> bool {
        match self {
            SearchStrategy::Contains
            | SearchStrategy::AllKeys
            | SearchStrategy::Like
            | SearchStrategy::ILike => true,
            SearchStrategy::Matches => {
                let query = value.as_str().and_then(|query| TsQueryExpr::parse(query).ok()?);
                query.is_some_and(|query| !query.common_words().is_empty())
            }
            _ => false,
        }
    }

    /// Returns true if the search is for keys and not for values.
    pub fn is_for_keys(self) -> bool {
        matches!(self, SearchStrategy::Key | SearchStrategy::AnyKey | SearchStrategy::AllKeys)
    }

    /// Returns the operator symbol.
    pub fn symbol(self) -> &'static str {
        match self {
            SearchStrategy::Contains => "@>",
            SearchStrategy::Overlaps => "&&",
            SearchStrategy::Key => "?",
            SearchStrategy::AnyKey => "?|",
            SearchStrategy::AllKeys => "?&",
            SearchStrategy::Element => "=",
            SearchStrategy::Matches | SearchStrategy::PathMatches => "@@",
            SearchStrategy::PathExists => "@?",
            SearchStrategy::Like => "~~",
            SearchStrategy::ILike => "~~*",
        }
    }
}

fn hash_if_long(term: Vec<u8>) -> Vec<u8> {
    if term.len() <= MAX_TERM_BYTES {
        return term;
    }
    hashed(&ring::digest::digest(&SHA256, &term))
}

fn hashed(digest: &Digest) -> Vec<u8> {
    [&[HASH], &digest.as_ref()[..16]].concat()
}

fn key_term(key: &str) -> Vec<u8> {
    hash_if_long([&[KEY], key.as_bytes()].concat())
}

fn pair_term((key, text): &Pair) -> Vec<u8> {
    let mut term = vec![LEAF];
    encoding::put_bytes(&mut term, key.as_bytes(), Direction::Asc);
    term.push(text.is_some().into());
    term.extend(text.iter().flat_map(|text| text.bytes()));
    hash_if_long(term)
}

fn word_term(word: &str) -> Vec<u8> {
    hash_if_long([&[WORD], word.as_bytes()].concat())
}

fn element_term(element: &Datum, kind: TypeKind) -> Vec<u8> {
    let mut term = vec![ELEMENT];
    put_key(&mut term, element, kind, Direction::Asc, false);
    hash_if_long(term)
}

fn trigram_terms(trigrams: BTreeSet<Trigram>) -> impl Iterator<Item = Vec<u8>> {
    trigrams.into_iter().map(|trigram| [&[TRIGRAM], String::from_iter(trigram).as_bytes()].concat())
}

/// Extracts the terms of a non-NULL value.
pub fn extract_terms(value: &Datum, term_kind: TermKind) -> BTreeSet<Vec<u8>> {
    let mut terms = BTreeSet::from([vec![ANY]]);
    if let TermKind::Scalar(kind) = term_kind {
        terms.insert(element_term(value, kind));
        return terms;
    }
    match value {
        Datum::Jsonb(document) => {
            let root = document.root();
            if term_kind == TermKind::ValuesAndKeys {
                terms.extend(top_level_keys(root).map(key_term));
            }
            for_each_leaf_term(root, &mut vec![LEAF], None, &mut |term| {
                terms.insert(term);
            });
        }
        Datum::Array(array) => {
            let elements = array.items.iter().filter(|element| !element.is_null());
            terms.extend(elements.map(|element| element_term(element, array.element)));
        }
        Datum::Text(text) if term_kind == TermKind::Trigrams => terms.extend(trigram_terms(trigrams(text))),
        Datum::Text(pairs) if term_kind == TermKind::HstorePairs => {
            let hstore = Hstore::parse(pairs).unwrap_or_default();
            terms.extend(hstore.pairs.iter().flat_map(|pair| [key_term(&pair.0), pair_term(pair)]));
        }
        Datum::Text(document) => {
            let words = TsVectorData::parse(document).unwrap_or_default();
            terms.extend(words.0.iter().map(|lexeme| word_term(&lexeme.word)));
        }
        _ => {}
    }
    terms
}

/// Returns the strings that the `?` operator tests.
fn top_level_keys(root: JsonbRef<'_>) -> Box<dyn Iterator<Item = &str> + '_> {
    match root.value() {
        JsonbValue::Object(object) => Box::new(object.iter().map(|(key, _)| key)),
        JsonbValue::Array(array) => Box::new(array.iter().filter_map(JsonbRef::as_str)),
        JsonbValue::String(text) => Box::new(std::iter::once(text)),
        _ => Box::new(std::iter::empty()),
    }
}

/// Passes the term of each scalar under `node` to `found`. `hash` is the running hash of `path`,
/// set once the path is so long that every term under it is hashed. This avoids rehashing the path
/// for each scalar: a key can be megabytes long and have as many values under it.
fn for_each_leaf_term(
    node: JsonbRef<'_>,
    path: &mut Vec<u8>,
    hash: Option<&Context>,
    found: &mut dyn FnMut(Vec<u8>),
) {
    match node.value() {
        JsonbValue::Object(object) => {
            for (key, value) in object.iter() {
                let length = path.len();
                encoding::put_bytes(path, key.as_bytes(), Direction::Asc);
                let longer = path_hash(path, length, hash);
                for_each_leaf_term(value, path, longer.as_deref(), found);
                path.truncate(length);
            }
        }
        JsonbValue::Array(array) => {
            array.iter().for_each(|element| for_each_leaf_term(element, path, hash, found))
        }
        _ => found(leaf_term(node, path, hash)),
    }
}

pub(super) fn leaf_term(node: JsonbRef<'_>, path: &[u8], hash: Option<&Context>) -> Vec<u8> {
    let mut value = Vec::new();
    jsonb::put_key(node, &mut value);
    match hash {
        None => hash_if_long([path, value.as_slice()].concat()),
        Some(hash) => {
            let mut hash = hash.clone();
            hash.update(&value);
            hashed(&hash.finish())
        }
    }
}

/// Returns the running hash of `path` if it is too long for a term. `before` is the hash of its
/// first `length` bytes, if known.
fn path_hash(path: &[u8], length: usize, before: Option<&Context>) -> Option<Box<Context>> {
    if path.len() <= MAX_TERM_BYTES {
        return None;
    }
    let mut hash = match before {
        Some(before) => before.clone(),
        None => {
            let mut hash = Context::new(&SHA256);
            hash.update(&path[..length]);
            hash
        }
    };
    hash.update(&path[length..]);
    Some(Box::new(hash))
}

/// Maximum number of terms in a search that requires all terms. The recheck enforces the omitted
/// ones.
const MAX_REQUIRED_TERMS: usize = 3;

/// Returns the terms to search for, given a query value of type `kind`. An empty set means that
/// nothing can match.
pub fn extract_query_terms(value: &Datum, kind: TypeKind, search: SearchStrategy) -> BTreeSet<Vec<u8>> {
    let mut found: BTreeSet<Vec<u8>> = match (search, value) {
        (_, Datum::Null) => return BTreeSet::new(),
        (SearchStrategy::Contains | SearchStrategy::Overlaps, value) => {
            let term_kind = if kind == TypeKind::Hstore { TermKind::HstorePairs } else { TermKind::Values };
            let mut found = extract_terms(value, term_kind);
            found.remove(&[ANY][..]);
            found
        }
        (SearchStrategy::Element, value) => BTreeSet::from([element_term(value, kind)]),
        (SearchStrategy::Matches, Datum::Text(query)) => match TsQueryExpr::parse(query) {
            Ok(Some(query)) if search.needs_all(value) => {
                query.common_words().into_iter().map(word_term).collect()
            }
            Ok(Some(query)) => match query.required_words() {
                Some(words) => words.into_iter().map(word_term).collect(),
                None => BTreeSet::from([vec![ANY]]),
            },
            _ => BTreeSet::new(),
        },
        (SearchStrategy::PathExists | SearchStrategy::PathMatches, path) => {
            let extract =
                if search == SearchStrategy::PathExists { existence_terms } else { predicate_terms };
            let path = path.as_str().and_then(|path| jsonpath::parse_cached(path).ok());
            let terms = path.and_then(|path| extract(&path.root, None));
            terms.unwrap_or_else(|| vec![vec![ANY]]).into_iter().collect()
        }
        (SearchStrategy::Like | SearchStrategy::ILike, Datum::Text(pattern)) => {
            trigram_terms(like_pattern_trigrams(pattern)).collect()
        }
        (SearchStrategy::Key, Datum::Text(key)) => BTreeSet::from([key_term(key)]),
        (_, Datum::Array(keys)) => keys.items.iter().filter_map(Datum::as_str).map(key_term).collect(),
        _ => BTreeSet::new(),
    };
    if search.needs_all(value) {
        if found.is_empty() {
            return BTreeSet::from([vec![ANY]]);
        }
        // Keep the longest terms, which are probably the most selective.
        if found.len() > MAX_REQUIRED_TERMS {
            let mut terms: Vec<Vec<u8>> = found.into_iter().collect();
            terms.sort_by_key(Vec::len);
            found = terms.split_off(terms.len() - MAX_REQUIRED_TERMS).into_iter().collect();
        }
    }
    found
}

/// Returns whether a query value has no specific terms, so that a search visits every row.
pub fn searches_all_rows(value: &Datum, kind: TypeKind, search: SearchStrategy) -> bool {
    extract_query_terms(value, kind, search).contains(&[ANY][..])
}
