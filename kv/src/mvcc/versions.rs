//! Lists all versions of the keys in a span, newest first, for debugging tools.

use bytes::Bytes;

use crate::engine::{Cf, Engine};
use crate::version::{self, HEADER_LEN, in_span, physical_end};
use crate::{Result, Timestamp};

/// A committed version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// User key.
    pub key: Bytes,
    /// Commit timestamp.
    pub ts: Timestamp,
    /// Commit timestamp of the next version or deletion, if any.
    pub superseded_at: Option<Timestamp>,
    /// The value, or `None` for a tombstone. Only a key's newest version can be a tombstone
    /// (invariant `tombstone-threshold`), and tombstones become garbage within seconds.
    pub value: Option<Bytes>,
}

/// Passes the versions in `[start, end)` to `visit`, key by key. Stops if `visit` returns false for
/// a key's last version, and returns the key to resume from. Compaction may drop old versions at
/// any time.
pub fn versions(
    engine: &dyn Engine,
    start: &[u8],
    end: &[u8],
    visit: &mut dyn FnMut(Version) -> bool,
) -> Result<Option<Bytes>> {
    // Open `data` first, because versions move from `data` to `history` (invariant `gc-threshold`).
    let mut data = engine.iter(Cf::Data, start, end)?;
    let mut history = engine.iter(Cf::History, start, &physical_end(end))?;
    data.seek_to_first();
    history.seek_to_first();
    loop {
        data.status()?;
        history.status()?;
        let history_key = match history.entry() {
            Some((stored, _)) => Some(version::parse_history_key(stored)?.0),
            None => None,
        };
        if history_key.is_some_and(|key| !in_span(key, start, end)) {
            history.next();
            continue;
        }
        let newest = data.entry().map(|(key, _)| key);
        let key = match (newest, history_key) {
            (None, None) => return Ok(None),
            (Some(newest), Some(history_key)) => newest.min(history_key),
            (one, other) => one.or(other).expect("one iterator is valid"),
        };
        let key = Bytes::copy_from_slice(key);
        let mut proceed = true;
        if let Some((_, stored)) = data.entry().filter(|(newest, _)| *newest == key) {
            let header = version::header(&key, stored)?;
            let value = (!header.tombstone).then(|| Bytes::copy_from_slice(&stored[HEADER_LEN..]));
            proceed = visit(Version { key: key.clone(), ts: header.ts, superseded_at: None, value });
            data.next();
        }
        while let Some((stored, value)) = history.entry() {
            let (user_key, ts) = version::parse_history_key(stored)?;
            if user_key != key {
                break;
            }
            let superseded_at = Some(version::header(user_key, value)?.ts);
            // An entry of a change log is not a version.
            if superseded_at != Some(ts) {
                let value = Some(Bytes::copy_from_slice(&value[HEADER_LEN..]));
                proceed = visit(Version { key: key.clone(), ts, superseded_at, value });
            }
            history.next();
        }
        if !proceed {
            return Ok(Some([&key[..], &[0]].concat().into()));
        }
    }
}
