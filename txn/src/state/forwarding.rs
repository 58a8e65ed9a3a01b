//! The keys of the entries that [`crate::Txn::forward_row`] writes.

use cairn_kv::encoding::prefix_end;
use cairn_kv::mvcc::TxnId;
use cairn_kv::version::LOG_KEY_MARKER;

const LOG_ID: TxnId = [0; 16];

/// Returns whether `[start, end)` holds just the forwarding entries of one key.
pub(crate) fn is_forwarding_span(start: &[u8], end: &[u8]) -> bool {
    start.ends_with(&entry_prefix(&[])) && end == &prefix_end(start)[..]
}

/// Returns the common prefix of the forwarding entries of `key`.
pub(crate) fn entry_prefix(key: &[u8]) -> Vec<u8> {
    [key, &LOG_KEY_MARKER, &LOG_ID].concat()
}
