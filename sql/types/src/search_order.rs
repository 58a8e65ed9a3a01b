//! Sort keys that order `tsvector` and `tsquery` values as PostgreSQL does.

use std::cmp::Ordering;

use crate::text_search::TsQueryExpr;
use crate::tsvector::BinaryTsVector;
use crate::{Datum, Result};

/// Compares two `tsvector` values. Only identical ones are equal.
pub(crate) fn compare_vectors(a: &BinaryTsVector, b: &BinaryTsVector) -> Ordering {
    if a == b { Ordering::Equal } else { tsvector_key(a).cmp(&tsvector_key(b)) }
}

/// Compares two `tsquery` values. Only identical texts are equal.
pub(crate) fn compare_queries(a: &str, b: &str) -> Ordering {
    if a == b {
        return Ordering::Equal;
    }
    // Values were validated on input. Comparing the texts keeps the order total even if one fails
    // to parse.
    (query_text_key(a).ok(), a).cmp(&(query_text_key(b).ok(), b))
}

/// Returns bytes that sort like `value`, which must be a `tsvector` or a `tsquery`.
pub fn sort_key(value: &Datum) -> Result<Vec<u8>> {
    match value {
        Datum::TsVector(document) => Ok(tsvector_key(document)),
        query => query_text_key(query.as_str().expect("a tsquery is held as text")),
    }
}

fn query_text_key(source: &str) -> Result<Vec<u8>> {
    let mut key = TsQueryExpr::parse(source)?.as_ref().map_or_else(Vec::new, tsquery_key);
    // Append the text, so that queries that differ only in weights are not equal.
    key.extend(source.bytes());
    Ok(key)
}

/// Builds the sort key of a `tsvector`. Fields that sort in descending order are bitwise inverted.
fn tsvector_key(document: &BinaryTsVector) -> Vec<u8> {
    let (mut size, mut words) = (0_usize, Vec::new());
    for lexeme in document.lexemes() {
        let (word, position_count) = (lexeme.word(), lexeme.positions().len());
        size += word.len();
        if position_count > 0 {
            size = size.next_multiple_of(2) + 2 * (position_count + 1);
        }
        words.push(u8::from(position_count == 0));
        words.extend(word.bytes().chain([0]));
        words.extend((!position_count).to_be_bytes());
        for position in lexeme.positions() {
            words.extend((!position.position).to_be_bytes().into_iter().chain([!position.weight]));
        }
    }
    let count = document.len();
    [&(size + 4 * count).to_be_bytes()[..], &count.to_be_bytes()[..], &words[..]].concat()
}

fn tsquery_key(query: &TsQueryExpr) -> Vec<u8> {
    let (mut count, mut size, mut parts) = (0_usize, 0_usize, Vec::new());
    query.visit(&mut |part| {
        count += 1;
        if let TsQueryExpr::Word { word, .. } = part {
            size += word.len() + 1;
        }
    });
    encode_nodes(query, &mut parts);
    [&count.to_be_bytes()[..], &size.to_be_bytes()[..], &parts[..]].concat()
}

/// Appends the nodes in prefix order. Operators sort before lexemes, and the right operand is
/// compared before the left.
fn encode_nodes(query: &TsQueryExpr, out: &mut Vec<u8>) {
    let (rank, sides) = match query {
        TsQueryExpr::Phrase(left, right, _) => (0, [Some(right), Some(left)]),
        TsQueryExpr::Or(left, right) => (1, [Some(right), Some(left)]),
        TsQueryExpr::And(left, right) => (2, [Some(right), Some(left)]),
        TsQueryExpr::Not(inner) => (3, [Some(inner), None]),
        TsQueryExpr::Word { .. } => (4, [None, None]),
    };
    out.push(rank);
    sides.into_iter().flatten().for_each(|side| encode_nodes(side, out));
    match query {
        TsQueryExpr::Phrase(.., distance) => out.extend((!*distance).to_be_bytes()),
        TsQueryExpr::Word { word, .. } => {
            // The checksum sorts as a signed integer, in descending order.
            out.extend((legacy_crc32(word) ^ 0x7fff_ffff).to_be_bytes());
            out.extend(word.bytes().chain([0]));
        }
        _ => {}
    }
}

/// Computes PostgreSQL's legacy CRC-32 of a lexeme. It uses the standard CRC-32 table but shifts in
/// the opposite direction.
fn legacy_crc32(word: &str) -> u32 {
    let step = |byte: u32| (0..8).fold(byte, |sum, _| (sum >> 1) ^ ((sum & 1) * 0xedb8_8320));
    !word.bytes().fold(u32::MAX, |sum, byte| step((sum >> 24) ^ u32::from(byte)) ^ (sum << 8))
}
