//! Sort keys that order `tsvector` and `tsquery` values as PostgreSQL does.

use std::cmp::Ordering;

use super::builtin::TsVector;
use super::search::{Query, Vector};
use super::{Datum, TypeKind};
use crate::{Result, interrupt};

fn text(value: &Datum) -> &str {
    value.as_str().expect("tsvector and tsquery values are stored as text")
}

/// Compares two `tsvector` or two `tsquery` values. Only identical texts are equal.
pub fn compare_search(a: &Datum, b: &Datum, kind: TypeKind) -> Ordering {
    if text(a) == text(b) {
        return Ordering::Equal;
    }
    // Values were validated on input. The texts keep the order total should one not parse.
    (key(a, kind).ok(), text(a)).cmp(&(key(b, kind).ok(), text(b)))
}

pub fn key(value: &Datum, kind: TypeKind) -> Result<Vec<u8>> {
    let shown = text(value);
    if kind == TsVector {
        return Ok(of_document(&Vector::parse(shown)?));
    }
    let mut key = Query::parse(shown)?.as_ref().map_or_else(Vec::new, of_query);
    // Those that differ in nothing but weights are not equal here.
    key.extend(shown.bytes());
    Ok(key)
}

/// Whatever is inverted comes the sooner the greater it is.
fn of_document(document: &Vector) -> Vec<u8> {
    let (mut room, mut words) = (0_usize, Vec::new());
    for lexeme in &document.0 {
        interrupt::checkpoint();
        let places = lexeme.places.len();
        room += lexeme.word.len();
        if places > 0 {
            room = room.next_multiple_of(2) + 2 * (places + 1);
        }
        words.push(u8::from(places == 0));
        words.extend(lexeme.word.bytes().chain([0]));
        words.extend((!places).to_be_bytes());
        for place in &lexeme.places {
            words.extend((!place.at).to_be_bytes().into_iter().chain([!place.weight]));
        }
    }
    let count = document.0.len();
    [&(room + 4 * count).to_be_bytes()[..], &count.to_be_bytes()[..], &words[..]].concat()
}

fn of_query(query: &Query) -> Vec<u8> {
    let (mut count, mut room, mut parts) = (0_usize, 0_usize, Vec::new());
    query.visit(&mut |part| {
        count += 1;
        if let Query::Word { word, .. } = part {
            room += word.len() + 1;
        }
    });
    put_parts(query, &mut parts);
    [&count.to_be_bytes()[..], &room.to_be_bytes()[..], &parts[..]].concat()
}

/// Operators come before words, and the right side counts before the left one.
fn put_parts(query: &Query, out: &mut Vec<u8>) {
    let (rank, sides) = match query {
        Query::Phrase(left, right, _) => (0, [Some(right), Some(left)]),
        Query::Or(left, right) => (1, [Some(right), Some(left)]),
        Query::And(left, right) => (2, [Some(right), Some(left)]),
        Query::Not(inner) => (3, [Some(inner), None]),
        Query::Word { .. } => (4, [None, None]),
    };
    out.push(rank);
    sides.into_iter().flatten().for_each(|side| put_parts(side, out));
    match query {
        Query::Phrase(.., distance) => out.extend((!*distance).to_be_bytes()),
        Query::Word { word, .. } => {
            // As a signed number, the greatest first.
            out.extend((checksum(word) ^ 0x7fff_ffff).to_be_bytes());
            out.extend(word.bytes().chain([0]));
        }
        _ => {}
    }
}

/// PostgreSQL's checksum of a word, which has the steps of CRC-32 but shifts the other way between them.
fn checksum(word: &str) -> u32 {
    let step = |byte: u32| (0..8).fold(byte, |sum, _| (sum >> 1) ^ ((sum & 1) * 0xedb8_8320));
    !word.bytes().fold(u32::MAX, |sum, byte| step((sum >> 24) ^ u32::from(byte)) ^ (sum << 8))
}
