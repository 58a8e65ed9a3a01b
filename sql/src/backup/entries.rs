//! The encoding of a segment's entries, and of the differences between two versions of them.
//!
//! Both are sequences of records in key order. A record is the key's length and the value's length,
//! each in 4 little-endian bytes, followed by the key and the value. In a delta, a value length of
//! [`DELETED`] marks a key that was removed.

use std::cmp::Ordering;

use crate::{Result, SqlError, SqlState};

const DELETED: u32 = u32::MAX;

/// A key and its value, or `None` for a deletion.
type Record<'a> = (&'a [u8], Option<&'a [u8]>);

pub fn push(out: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) {
    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
    out.extend_from_slice(&value.map_or(DELETED, |value| value.len() as u32).to_le_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(value.unwrap_or_default());
}

/// Calls `visit` with each entry. Fails with XX001 unless the keys ascend within `[start, end)`,
/// because a replica that applies an unsorted load stops. An empty `end` means no bound.
pub fn for_each(
    mut entries: &[u8],
    (start, end): (&[u8], &[u8]),
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let mut previous = None;
    while let Some((key, value)) = take(&mut entries)? {
        let is_in_order = previous.replace(key).map_or(start <= key, |previous| previous < key);
        visit(key, value.filter(|_| is_in_order && (end.is_empty() || key < end)).ok_or_else(malformed)?)?;
    }
    Ok(())
}

/// Returns the delta that turns `base` into `entries`.
pub fn diff(base: &[u8], entries: &[u8]) -> Result<Vec<u8>> {
    let mut delta = Vec::new();
    join(base, entries, |old, new| match (old, new) {
        (_, Some((key, value))) if old != new => push(&mut delta, key, value),
        (Some((key, _)), None) => push(&mut delta, key, None),
        _ => {}
    })?;
    Ok(delta)
}

/// Returns `base` with the changes of `delta`.
pub fn apply(base: &[u8], delta: &[u8]) -> Result<Vec<u8>> {
    let mut entries = Vec::with_capacity(base.len() + delta.len());
    join(base, delta, |old, change| {
        if let Some((key, value @ Some(_))) = change.or(old) {
            push(&mut entries, key, value);
        }
    })?;
    Ok(entries)
}

/// Returns one delta with the effect of `first` and then `second`.
pub fn combine(first: &[u8], second: &[u8]) -> Result<Vec<u8>> {
    let mut delta = Vec::with_capacity(first.len() + second.len());
    join(first, second, |old, new| {
        if let Some((key, value)) = new.or(old) {
            push(&mut delta, key, value);
        }
    })?;
    Ok(delta)
}

/// Performs a full outer merge join on the key.
fn join<'a>(
    mut left: &'a [u8],
    mut right: &'a [u8],
    mut visit: impl FnMut(Option<Record<'a>>, Option<Record<'a>>),
) -> Result<()> {
    let (mut next_left, mut next_right) = (take(&mut left)?, take(&mut right)?);
    loop {
        let order = match (next_left, next_right) {
            (Some((a, _)), Some((b, _))) => a.cmp(b),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return Ok(()),
        };
        visit(next_left.filter(|_| order.is_le()), next_right.filter(|_| order.is_ge()));
        if order.is_le() {
            next_left = take(&mut left)?;
        }
        if order.is_ge() {
            next_right = take(&mut right)?;
        }
    }
}

/// Removes the first record from `input`.
fn take<'a>(input: &mut &'a [u8]) -> Result<Option<Record<'a>>> {
    if input.is_empty() {
        return Ok(None);
    }
    let (key_len, rest) = input.split_first_chunk().ok_or_else(malformed)?;
    let (value_len, rest) = rest.split_first_chunk().ok_or_else(malformed)?;
    let value_len = Some(u32::from_le_bytes(*value_len)).filter(|len| *len != DELETED);
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key_len) as usize).ok_or_else(malformed)?;
    let (value, rest) = rest.split_at_checked(value_len.unwrap_or(0) as usize).ok_or_else(malformed)?;
    *input = rest;
    Ok(Some((key, value_len.map(|_| value))))
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "the entries of a backup segment are malformed")
}
