//! On-disk format of committed MVCC versions.
//!
//! | column family | key | value |
//! |---|---|---|
//! | `data` | user key | header, commit timestamp, payload |
//! | `history` | user key, complemented commit timestamp | header, `superseded_at`, payload |
//!
//! The header byte holds the format version in its upper 4 bits and flags in its lower 4 bits. One
//! flag marks a tombstone, which occurs only in `data` (invariant `tombstone-threshold`), and one
//! is reserved for an expiry time. Both value layouts have the same length, so moving a version to
//! `history` rewrites only 8 bytes.
//!
//! User keys are prefix-free, so `history` is ordered by user key and then newest first. A span
//! bound is a key, a key's successor (the key followed by a zero byte), or the end of a prefix
//! ([`crate::encoding::prefix_end`]). Entries in `lock` and `history` sort after their user key's
//! successor. Readers of these column families must therefore iterate up to [`physical_end`] and
//! compare the user key, not the stored key, with the span bounds.
//!
//! An entry of a transaction's change log is stored in `history` as a version that was superseded
//! at its own timestamp. No read sees it, and it is collected like any old version. Its key is the
//! only exception to prefix-freedom; see [`LOG_KEY_MARKER`].

use bytes::Bytes;

use crate::{Error, Result, Timestamp};

/// Newest format of version values that this binary reads.
const FORMAT: u8 = 1;
const TOMBSTONE: u8 = 0b0001;
/// Set if an 8-byte expiry time follows the timestamp. Format 1 never sets it.
const EXPIRES: u8 = 0b0010;

/// Bytes before the payload.
pub const HEADER_LEN: usize = 9;
/// Length of the timestamp suffix of a `history` key.
pub const SUFFIX_LEN: usize = 8;

/// The key of a change log entry starts with another user key and these bytes. They sort after
/// every suffix in `history` and `lock`, so both families stay ordered by user key.
pub const LOG_KEY_MARKER: [u8; SUFFIX_LEN + 1] = [0xff; SUFFIX_LEN + 1];

/// The header of a stored version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// In `data`, the commit timestamp. In `history`, the timestamp at which the version was
    /// superseded.
    pub ts: Timestamp,
    pub tombstone: bool,
}

/// Decodes the header of a stored version. `key` is used only in error messages.
#[inline]
pub fn header(key: &[u8], stored: &[u8]) -> Result<Header> {
    // Fast path: one comparison accepts a value or tombstone in the current format.
    match stored.first_chunk::<HEADER_LEN>() {
        Some([first, ts @ ..]) if *first & !TOMBSTONE == FORMAT << 4 => {
            Ok(Header { ts: Timestamp(u64::from_be_bytes(*ts)), tombstone: first & TOMBSTONE != 0 })
        }
        _ => Err(bad_header(key, stored)),
    }
}

#[cold]
fn bad_header(key: &[u8], stored: &[u8]) -> Error {
    match stored.first() {
        Some(first) if first >> 4 > FORMAT => {
            Error::NewerFormat { found: u32::from(first >> 4), supported: u32::from(FORMAT) }
        }
        Some(first) if first & EXPIRES != 0 && first >> 4 == FORMAT => Error::Corruption(format!(
            "version of key {} has an expiry, which its format does not support",
            escape(key)
        )),
        _ => Error::Corruption(format!("version of key {} has a bad header", escape(key))),
    }
}

/// Encodes a version for `data`. A `value` of `None` is a tombstone.
pub fn encode(ts: Timestamp, value: Option<&[u8]>) -> Bytes {
    let mut stored = Vec::with_capacity(HEADER_LEN + value.map_or(0, <[u8]>::len));
    put(&mut stored, ts, value);
    stored.into()
}

/// Like [`encode`], but appends to `out`.
pub fn put(out: &mut Vec<u8>, ts: Timestamp, value: Option<&[u8]>) {
    out.push(FORMAT << 4 | if value.is_none() { TOMBSTONE } else { 0 });
    out.extend_from_slice(&ts.0.to_be_bytes());
    out.extend_from_slice(value.unwrap_or_default());
}

/// Converts a `data` value in place to its `history` form.
pub fn supersede(stored: &mut [u8], superseded_at: Timestamp) {
    stored[1..HEADER_LEN].copy_from_slice(&superseded_at.0.to_be_bytes());
}

/// Returns the `history` key of a version.
pub fn history_key(key: &[u8], ts: Timestamp) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + SUFFIX_LEN);
    put_history_key(&mut out, key, ts);
    out
}

/// Like [`history_key`], but overwrites `out`.
pub fn put_history_key(out: &mut Vec<u8>, key: &[u8], ts: Timestamp) {
    out.clear();
    out.extend_from_slice(key);
    out.extend_from_slice(&(!ts.0).to_be_bytes());
}

/// Splits a key of `history` into user key and commit timestamp.
pub fn parse_history_key(stored: &[u8]) -> Result<(&[u8], Timestamp)> {
    let (key, suffix) = stored
        .split_last_chunk::<SUFFIX_LEN>()
        .ok_or_else(|| Error::Corruption(format!("history key {} is too short", escape(stored))))?;
    Ok((key, Timestamp(!u64::from_be_bytes(*suffix))))
}

/// Returns the iterator bound in `lock` and `history` that covers all user keys below `end`. A
/// key's entries sort after its successor, so a bound that may be a successor is extended to the
/// end of that key's entries.
pub fn physical_end(end: &[u8]) -> Vec<u8> {
    match end.split_last() {
        Some((0, key)) => crate::encoding::prefix_end(key),
        _ => end.to_vec(),
    }
}

/// Returns whether a user key lies in `[start, end)`. An empty `end` means unbounded.
#[inline]
pub fn in_span(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    is_at_or_after(key, start) && (end.is_empty() || key < end)
}

/// Returns whether `key >= start`, and is fast if `start` is the empty key.
///
/// An empty slice has an unmapped address. With AVX-512, glibc's `memcmp` loads from it under a
/// mask, and suppressing that fault takes about 90 ns instead of 2.
#[inline]
pub fn is_at_or_after(key: &[u8], start: &[u8]) -> bool {
    start.is_empty() || key >= start
}

/// Formats a key for messages, in quotes and with non-printable bytes in hexadecimal.
pub fn escape(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len() + 2);
    text.push('"');
    for byte in key {
        match byte {
            b'"' | b'\\' => {
                text.push('\\');
                text.push(char::from(*byte));
            }
            0x20..=0x7e => text.push(char::from(*byte)),
            _ => text.push_str(&format!("\\x{byte:02x}")),
        }
    }
    text.push('"');
    text
}
