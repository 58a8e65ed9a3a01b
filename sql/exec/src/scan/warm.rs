//! Lets a worker load rows into the row cache ahead of a fetch by key.
//!
//! A row that is not cached takes about seven times as long to fetch, or far longer if its block is
//! on disk. The worker only fills the cache, so it needs no snapshot and cannot change a result.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::tunable;

use crate::Context;

/// With fewer keys, the fetch would be over before a worker has started.
const MIN_WARMED_KEYS: usize = 128;

/// Limits the wasted work if the fetch stops early.
const MAX_KEYS: usize = 1024;

/// The number of keys from which the session's thread estimates how many rows are cached.
const SAMPLE_KEYS: usize = 8;

/// The number of keys that the worker reads together.
const GROUP_KEYS: usize = 32;

/// Starts a worker for `keys`, which the caller is about to fetch in order, unless most of their
/// rows are cached or absent, or may be in unresolved intents.
pub(crate) fn warm_row_cache(cx: &Context<'_>, keys: &[Bytes]) {
    // A remote leaseholder reads its own engine.
    if keys.len() < tunable!(MIN_WARMED_KEYS) || cx.txn.should_prefetch() {
        return;
    }
    // After a bulk change, the fetch finds the rows in its intents. The worker would read the old
    // versions for nothing, and compete with their resolution for the CPUs.
    if cx.txn.db.has_unresolved_commit(&keys[0], &prefix_end(&keys[0])) {
        return;
    }
    let engine = Arc::clone(cx.node.db().store().engine());
    // The fetch itself reports an error.
    let was_mostly_uncached =
        move |keys: &[Bytes]| engine.warm(keys).is_ok_and(|added| 2 * added >= keys.len());
    if !was_mostly_uncached(&keys[..SAMPLE_KEYS]) {
        return;
    }
    // The caller reads the first 40% by itself, and should then follow the worker closely.
    let keys = &keys[..keys.len().min(MAX_KEYS)];
    let later = keys[keys.len() * 2 / 5..].to_vec();
    crate::parallel::try_spawn(cx, move || {
        for group in later.chunks(GROUP_KEYS) {
            // This also ends a worker that the caller has overtaken.
            if !was_mostly_uncached(group) {
                break;
            }
        }
    });
}
