//! Inverted indexes (GIN): an entry for each *term* of a row's value, so that rows are found by what their documents and
//! arrays contain.
//!
//! A term is short: what is longer is hashed. It may stand for more than what is looked for, so whoever finds a row by its
//! terms looks at the value itself again. Each row with a value has the term [`ANY`], too, by which it is found when
//! nothing more is known of it.

use std::collections::BTreeSet;

use cairn_kv::encoding::{self, Direction};
use ring::digest::{Context, Digest, SHA256};

use crate::catalog::{JSONB_PATH_OPS, TRIGRAM_OPS};
use crate::func::trigram::{Trigram, of_pattern, trigrams};
use crate::types::hstore::{Hstore, Pair};
use crate::types::jsonb::{self, Node, Value};
use crate::types::key::put_key;
use crate::types::search::{Query, Vector};
use crate::types::{Datum, TypeKind};

/// Longest term that is kept as it is.
const LONGEST: usize = 96;

/// The term of every value.
const ANY: u8 = 0;
/// A key of an object at the top, or a string of an array there: what `?` asks for.
const KEY: u8 = 1;
/// A scalar with the keys that lead to it. Arrays on the way do not count.
const LEAF: u8 = 2;
/// An element of an array.
const ELEMENT: u8 = 3;
/// Begins the hash of a long term.
const HASH: u8 = 4;
/// A word of a document for text search.
const WORD: u8 = 5;
/// Three letters of a text.
const TRIGRAM: u8 = 6;

/// What an index has of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// What it contains.
    Values,
    /// Keys of documents, too.
    ValuesAndKeys,
    /// Trigrams.
    Letters,
    /// Keys of hstores, and what they lead to.
    Pairs,
    /// The value itself, of this type: it contains nothing.
    Whole(TypeKind),
}

impl Kept {
    /// By the name of an operator class, and the type.
    pub fn of(class: Option<&str>, kind: TypeKind) -> Kept {
        match class {
            _ if kind == TypeKind::Hstore => Kept::Pairs,
            Some(JSONB_PATH_OPS) => Kept::Values,
            Some(TRIGRAM_OPS | "gist_trgm_ops") => Kept::Letters,
            _ if matches!(kind, TypeKind::Jsonb | TypeKind::TsVector) || kind.is_array() => {
                Kept::ValuesAndKeys
            }
            _ => Kept::Whole(kind),
        }
    }
}

/// Terms that a search looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Search {
    /// `@>`: the value contains another one.
    Contains,
    /// `&&`: it has an element of another array.
    Overlaps,
    /// `?`: it has a key.
    Key,
    /// `?|`: it has one of some keys.
    AnyKey,
    /// `?&`: it has all of some keys.
    AllKeys,
    /// `= ANY (…)`: it has an element; `=`: it is this one.
    Element,
    /// `@@`: it has the words of a query.
    Matches,
    /// `~~` and `~~*`: it matches a pattern.
    Like,
    /// See `Like`.
    ILike,
}

impl Search {
    /// The search that an operator behind an indexed column asks for.
    pub fn of_operator(symbol: &str, column: TypeKind) -> Option<Search> {
        Some(match (symbol, column.is_array()) {
            ("@@", false) if column == TypeKind::TsVector => Search::Matches,
            ("~~", false) => Search::Like,
            ("~~*", false) => Search::ILike,
            ("@>", _) | ("=", true) => Search::Contains,
            ("&&", true) => Search::Overlaps,
            ("?", false) => Search::Key,
            ("?|", false) => Search::AnyKey,
            ("?&", false) => Search::AllKeys,
            _ => return None,
        })
    }

    /// Whether a row must have all the terms, not just one.
    pub fn needs_all(self) -> bool {
        matches!(self, Search::Contains | Search::AllKeys | Search::Like | Search::ILike)
    }

    /// Whether it asks for keys, not for what they lead to.
    pub fn is_for_keys(self) -> bool {
        matches!(self, Search::Key | Search::AnyKey | Search::AllKeys)
    }

    /// Its operator.
    pub fn symbol(self) -> &'static str {
        match self {
            Search::Contains => "@>",
            Search::Overlaps => "&&",
            Search::Key => "?",
            Search::AnyKey => "?|",
            Search::AllKeys => "?&",
            Search::Element => "=",
            Search::Matches => "@@",
            Search::Like => "~~",
            Search::ILike => "~~*",
        }
    }
}

fn short(term: Vec<u8>) -> Vec<u8> {
    if term.len() <= LONGEST {
        return term;
    }
    hashed(&ring::digest::digest(&SHA256, &term))
}

fn hashed(digest: &Digest) -> Vec<u8> {
    [&[HASH], &digest.as_ref()[..16]].concat()
}

fn key_term(key: &str) -> Vec<u8> {
    short([&[KEY], key.as_bytes()].concat())
}

fn pair_term((key, text): &Pair) -> Vec<u8> {
    let mut term = vec![LEAF];
    encoding::put_bytes(&mut term, key.as_bytes(), Direction::Asc);
    term.push(text.is_some().into());
    term.extend(text.iter().flat_map(|text| text.bytes()));
    short(term)
}

fn word_term(word: &str) -> Vec<u8> {
    short([&[WORD], word.as_bytes()].concat())
}

fn element_term(element: &Datum, kind: TypeKind) -> Vec<u8> {
    let mut term = vec![ELEMENT];
    put_key(&mut term, element, kind, Direction::Asc, false);
    short(term)
}

fn trigram_terms(trigrams: BTreeSet<Trigram>) -> impl Iterator<Item = Vec<u8>> {
    trigrams.into_iter().map(|letters| [&[TRIGRAM], String::from_iter(letters).as_bytes()].concat())
}

/// The terms of a value that is not NULL.
pub fn terms(value: &Datum, kept: Kept) -> BTreeSet<Vec<u8>> {
    let mut terms = BTreeSet::from([vec![ANY]]);
    if let Kept::Whole(kind) = kept {
        terms.insert(element_term(value, kind));
        return terms;
    }
    match value {
        Datum::Jsonb(document) => {
            let root = document.root();
            if kept == Kept::ValuesAndKeys {
                terms.extend(keys(root).map(key_term));
            }
            leaves(root, &mut vec![LEAF], None, &mut |term| {
                terms.insert(term);
            });
        }
        Datum::Array(array) => {
            let elements = array.items.iter().filter(|element| !element.is_null());
            terms.extend(elements.map(|element| element_term(element, array.element)));
        }
        Datum::Text(text) if kept == Kept::Letters => terms.extend(trigram_terms(trigrams(text))),
        Datum::Text(pairs) if kept == Kept::Pairs => {
            let of = Hstore::parse(pairs).unwrap_or_default();
            terms.extend(of.pairs.iter().flat_map(|pair| [key_term(&pair.0), pair_term(pair)]));
        }
        Datum::Text(document) => {
            let words = Vector::parse(document).unwrap_or_default();
            terms.extend(words.0.iter().map(|lexeme| word_term(&lexeme.word)));
        }
        _ => {}
    }
    terms
}

/// The texts that `?` finds.
fn keys(root: Node<'_>) -> Box<dyn Iterator<Item = &str> + '_> {
    match root.value() {
        Value::Object(object) => Box::new(object.iter().map(|(key, _)| key)),
        Value::Array(array) => Box::new(array.iter().filter_map(Node::as_str)),
        Value::String(text) => Box::new(std::iter::once(text)),
        _ => Box::new(std::iter::empty()),
    }
}

/// `hash` is that of the path, where it is so long that every term with it is hashed: keys may be of megabytes, with as many
/// values below them.
fn leaves(node: Node<'_>, path: &mut Vec<u8>, hash: Option<&Context>, found: &mut dyn FnMut(Vec<u8>)) {
    match node.value() {
        Value::Object(object) => {
            for (key, value) in object.iter() {
                let length = path.len();
                encoding::put_bytes(path, key.as_bytes(), Direction::Asc);
                let longer = hash_of(path, length, hash);
                leaves(value, path, longer.as_deref(), found);
                path.truncate(length);
            }
        }
        Value::Array(array) => array.iter().for_each(|element| leaves(element, path, hash, found)),
        _ => found(leaf(node, path, hash)),
    }
}

fn leaf(node: Node<'_>, path: &[u8], hash: Option<&Context>) -> Vec<u8> {
    let mut value = Vec::new();
    jsonb::put_key(node, &mut value);
    match hash {
        None => short([path, value.as_slice()].concat()),
        Some(hash) => {
            let mut hash = hash.clone();
            hash.update(&value);
            hashed(&hash.finish())
        }
    }
}

/// The hash of a long path; `before` is that of its first `length` bytes.
fn hash_of(path: &[u8], length: usize, before: Option<&Context>) -> Option<Box<Context>> {
    if path.len() <= LONGEST {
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

/// Most terms of which rows must have all that are looked for: those left out are seen when rows are looked at.
const MOST: usize = 3;

/// The terms of what is looked for, a value of type `kind`; without any, nothing can be found.
pub fn wanted(value: &Datum, kind: TypeKind, search: Search) -> BTreeSet<Vec<u8>> {
    let mut found: BTreeSet<Vec<u8>> = match (search, value) {
        (_, Datum::Null) => return BTreeSet::new(),
        (Search::Contains | Search::Overlaps, value) => {
            let kept = if kind == TypeKind::Hstore { Kept::Pairs } else { Kept::Values };
            let mut found = terms(value, kept);
            found.remove(&[ANY][..]);
            found
        }
        (Search::Element, value) => BTreeSet::from([element_term(value, kind)]),
        (Search::Matches, Datum::Text(query)) => match Query::parse(query) {
            Ok(Some(query)) => match query.needed() {
                Some(words) => words.into_iter().map(word_term).collect(),
                None => BTreeSet::from([vec![ANY]]),
            },
            _ => BTreeSet::new(),
        },
        (Search::Like | Search::ILike, Datum::Text(pattern)) => trigram_terms(of_pattern(pattern)).collect(),
        (Search::Key, Datum::Text(key)) => BTreeSet::from([key_term(key)]),
        (_, Datum::Array(keys)) => keys.items.iter().filter_map(Datum::as_str).map(key_term).collect(),
        _ => BTreeSet::new(),
    };
    if search.needs_all() {
        if found.is_empty() {
            return BTreeSet::from([vec![ANY]]);
        }
        // The longest say most.
        if found.len() > MOST {
            let mut terms: Vec<Vec<u8>> = found.into_iter().collect();
            terms.sort_by_key(Vec::len);
            found = terms.split_off(terms.len() - MOST).into_iter().collect();
        }
    }
    found
}
