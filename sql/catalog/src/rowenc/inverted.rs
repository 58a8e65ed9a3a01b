//! Inverted (GIN) indexes. A row has one entry for each *term* extracted from its value, so that
//! rows can be found by the contents of their documents, arrays and texts.
//!
//! Terms are short; long ones are replaced by a hash. Matching terms often do not prove that a row
//! matches, and a scan then rechecks the value ([`TermSearch::is_exact`]). Every non-NULL value
//! also has the term [`ANY`], which is searched if the query yields no more specific term.

use std::collections::BTreeSet;

use cairn_kv::encoding::{self, Direction};
use cairn_sql_expr::func::contrib::pg_trgm::{Trigram, like_pattern_trigrams, trigram_sequence};
use cairn_sql_expr::func::index_support::{Candidates, IndexSupport};
use cairn_sql_spatial::index::Space;
use cairn_sql_types::hstore::{Hstore, Pair};
use cairn_sql_types::jsonb::{self, JsonbRef, JsonbValue};
use cairn_sql_types::key::put_key;
use cairn_sql_types::text_search::{self, TsQueryExpr};
use cairn_sql_types::{Datum, TypeKind, interrupt, jsonpath};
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
    /// The position and bounding box of a shape. This is its only term, and NULL has one too.
    Spatial(Space),
}

impl TermKind {
    /// Returns the term kind for an operator class and column type.
    pub fn for_opclass(class: Option<&str>, kind: TypeKind) -> TermKind {
        match class {
            _ if kind == TypeKind::Hstore => TermKind::HstorePairs,
            Some("gist_geometry_ops_2d") => TermKind::Spatial(Space::Plane),
            Some("gist_geography_ops") => TermKind::Spatial(Space::Earth),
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
    /// An operator that describes its own search, in arrays with this element type.
    Supported(&'static IndexSupport, TypeKind),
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
            SearchStrategy::Supported(support, _) => support.symbol,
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

fn put_trigram(term: &mut Vec<u8>, trigram: Trigram) {
    term.push(TRIGRAM);
    for letter in trigram {
        term.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

/// Returns the distinct terms of a non-NULL value.
pub fn extract_terms(value: &Datum, term_kind: TermKind) -> BTreeSet<Vec<u8>> {
    let mut terms = BTreeSet::new();
    for_each_term(value, term_kind, &mut |term| {
        terms.insert(term.to_vec());
    });
    terms
}

/// Passes the terms of a non-NULL value to `found`, in any order and possibly more than once.
pub(super) fn for_each_term(value: &Datum, term_kind: TermKind, found: &mut dyn FnMut(&[u8])) {
    if let TermKind::Spatial(space) = term_kind {
        return found(&space.entry(&cairn_sql_types::spatial::decode(value).shape));
    }
    found(&[ANY]);
    if let TermKind::Scalar(kind) = term_kind {
        return found(&element_term(value, kind));
    }
    let mut term = Vec::with_capacity(MAX_TERM_BYTES);
    let mut found_string = |tag: u8, string: &str| {
        term.clear();
        term.push(tag);
        term.extend_from_slice(string.as_bytes());
        if term.len() <= MAX_TERM_BYTES { found(&term) } else { found(&hash_if_long(term.clone())) }
    };
    match value {
        Datum::Jsonb(document) => {
            let root = document.root();
            if term_kind == TermKind::ValuesAndKeys {
                top_level_keys(root).for_each(|key| found_string(KEY, key));
            }
            term.clear();
            term.push(LEAF);
            for_each_leaf_term(root, &mut term, None, found);
        }
        Datum::Array(array) => {
            let elements = array.items.iter().filter(|element| !element.is_null());
            elements.for_each(|element| found(&element_term(element, array.element)));
        }
        Datum::Text(text) if term_kind == TermKind::Trigrams => {
            for trigram in trigram_sequence(text) {
                interrupt::checkpoint();
                term.clear();
                put_trigram(&mut term, trigram);
                found(&term);
            }
        }
        Datum::Text(pairs) if term_kind == TermKind::HstorePairs => {
            for pair in &Hstore::parse(pairs).unwrap_or_default().pairs {
                found(&key_term(&pair.0));
                found(&pair_term(pair));
            }
        }
        Datum::TsVector(document) => document.lexemes().for_each(|lexeme| found_string(WORD, lexeme.word())),
        _ => {}
    }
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
    found: &mut dyn FnMut(&[u8]),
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
        _ => {
            // Most terms are short, and can be built at the end of the path.
            let length = path.len();
            jsonb::put_key(node, path);
            if path.len() <= MAX_TERM_BYTES {
                found(path);
            } else {
                found(&leaf_term(node, &path[..length], hash));
            }
            path.truncate(length);
        }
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

/// The terms that a scan reads for a query value.
#[derive(Debug, Default)]
pub struct TermSearch {
    /// Empty if nothing can match.
    pub terms: BTreeSet<Vec<u8>>,
    /// Whether a row must have all terms. Otherwise one is enough.
    pub needs_all: bool,
    /// Whether every row with these terms satisfies the operator of the search strategy, so that
    /// it needs no recheck.
    pub is_exact: bool,
}

impl TermSearch {
    /// Extracts the terms of a query value of type `kind`.
    pub fn new(value: &Datum, kind: TypeKind, strategy: SearchStrategy) -> TermSearch {
        let mut search = match (strategy, value) {
            (_, Datum::Null) => return TermSearch::default(),
            (SearchStrategy::Supported(support, element), _) => {
                let (items, needs_all) = match (support.candidates)(value) {
                    Candidates::AllElements(items) => (items, true),
                    Candidates::AnyElement(items) => (items, false),
                    Candidates::All | Candidates::Keys(_) => (Vec::new(), true),
                };
                let terms = items.iter().map(|item| element_term(item, element)).collect();
                TermSearch { terms, needs_all, is_exact: false }
            }
            (SearchStrategy::Matches, Datum::Text(query)) => match text_search::parse_query_cached(query) {
                Ok(Some(query)) => TermSearch::for_text_query(&query),
                _ => return TermSearch::default(),
            },
            _ => TermSearch {
                terms: query_terms(value, kind, strategy),
                needs_all: matches!(
                    strategy,
                    SearchStrategy::Contains
                        | SearchStrategy::AllKeys
                        | SearchStrategy::Like
                        | SearchStrategy::ILike
                ),
                is_exact: terms_decide(value, kind, strategy),
            },
        };
        if search.needs_all && search.terms.is_empty() {
            search.terms.insert(vec![ANY]);
        }
        // Keep the longest terms, which are probably the most selective.
        if search.needs_all && search.terms.len() > MAX_REQUIRED_TERMS {
            let mut terms: Vec<Vec<u8>> = search.terms.into_iter().collect();
            terms.sort_by_key(Vec::len);
            search.terms = terms.split_off(terms.len() - MAX_REQUIRED_TERMS).into_iter().collect();
            search.is_exact = false;
        }
        search.is_exact &= !search.terms.iter().any(|term| matches!(term[0], ANY | HASH));
        search
    }

    fn for_text_query(query: &TsQueryExpr) -> TermSearch {
        let common = query.common_words();
        let needs_all = !common.is_empty();
        let terms = match if needs_all { Some(common) } else { query.required_words() } {
            Some(words) => words.into_iter().map(word_term).collect(),
            None => BTreeSet::from([vec![ANY]]),
        };
        // The index has neither weights nor positions, and a scan applies a single operator.
        let mut is_exact = true;
        query.visit(&mut |part| {
            is_exact &= match part {
                TsQueryExpr::Word { weights, is_prefix, .. } => *weights == 0 && !is_prefix,
                TsQueryExpr::And(..) => needs_all,
                TsQueryExpr::Or(..) => !needs_all,
                TsQueryExpr::Not(_) | TsQueryExpr::Phrase(..) => false,
            }
        });
        TermSearch { terms, needs_all, is_exact }
    }

    /// Returns whether the query value has no specific terms, so that a scan visits every row.
    pub fn visits_all_rows(&self) -> bool {
        self.terms.contains(&[ANY][..])
    }
}

/// Returns all terms of a non-NULL query value other than a `tsquery`.
fn query_terms(value: &Datum, kind: TypeKind, strategy: SearchStrategy) -> BTreeSet<Vec<u8>> {
    match (strategy, value) {
        (SearchStrategy::Contains | SearchStrategy::Overlaps, value) => {
            let term_kind = if kind == TypeKind::Hstore { TermKind::HstorePairs } else { TermKind::Values };
            let mut found = extract_terms(value, term_kind);
            found.remove(&[ANY][..]);
            found
        }
        (SearchStrategy::Element, value) => BTreeSet::from([element_term(value, kind)]),
        (SearchStrategy::PathExists | SearchStrategy::PathMatches, path) => {
            let extract =
                if strategy == SearchStrategy::PathExists { existence_terms } else { predicate_terms };
            let path = path.as_str().and_then(|path| jsonpath::parse_cached(path).ok());
            let terms = path.and_then(|path| extract(&path.root, None));
            terms.unwrap_or_else(|| vec![vec![ANY]]).into_iter().collect()
        }
        (SearchStrategy::Like | SearchStrategy::ILike, Datum::Text(pattern)) => {
            let term = |trigram| {
                let mut term = Vec::new();
                put_trigram(&mut term, trigram);
                term
            };
            like_pattern_trigrams(pattern).into_iter().map(term).collect()
        }
        (SearchStrategy::Key, Datum::Text(key)) => BTreeSet::from([key_term(key)]),
        (_, Datum::Array(keys)) => keys.items.iter().filter_map(Datum::as_str).map(key_term).collect(),
        _ => BTreeSet::new(),
    }
}

/// Returns whether the result of [`query_terms`] says everything about the value that the operator
/// tests. That excludes the structure of a document, the order of trigrams, and NULL elements.
fn terms_decide(value: &Datum, kind: TypeKind, strategy: SearchStrategy) -> bool {
    use TypeKind as Kind;
    // Values of these types are equal exactly if their keys are.
    let is_simple =
        |kind| matches!(kind, Kind::Int2 | Kind::Int4 | Kind::Int8 | Kind::Uuid | Kind::Text | Kind::Varchar);
    match (strategy, value) {
        (SearchStrategy::Key, _) => true,
        (SearchStrategy::Element, _) => is_simple(kind),
        (_, Datum::Array(array)) => is_simple(array.element) && !array.items.iter().any(Datum::is_null),
        _ => false,
    }
}
