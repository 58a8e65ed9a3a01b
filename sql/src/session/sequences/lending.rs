//! Lends a session's cached sequence values to the worker of a shipped statement.
//!
//! The gateway uses them again only if the response lists them, or the attempt has had no effect.
//! Each node counts their cache leases from the time at which it sent or received the request,
//! `start_nanos`. The gateway's time is the earlier one, so it never extends a lease.

use std::collections::{BTreeMap, VecDeque};

use cairn_sql_types::Oid;
use cairn_txn::sequence::{Block, Sequence};
use prost::Message;

use super::{Reservation, SessionSequences};
use crate::proto::CachedValues;

impl SessionSequences {
    /// Returns the values for a request, by ascending state.
    pub(in crate::session) fn lend(&mut self, start_nanos: u64) -> Vec<CachedValues> {
        // An earlier statement of the same query string may have left some.
        self.reserved.retain(|state, held| {
            if held.sequence.is_cached {
                self.cached.insert(*state, Reservation { is_exhausted: false, ..held.clone() });
            }
            !held.sequence.is_cached
        });
        changes(&[], &self.cached, start_nanos)
    }

    /// Gives a worker the values of its request.
    pub(in crate::session) fn borrow_values(&mut self, lent: &[CachedValues], start_nanos: u64) {
        self.replace_cached(lent, start_nanos);
        self.unspent = Some(self.cached.clone());
    }

    /// In a worker, returns the changes to `lent` for an accepted and for a declined attempt.
    pub(in crate::session) fn changes_to(
        &mut self,
        lent: &[CachedValues],
        start_nanos: u64,
    ) -> [Vec<CachedValues>; 2] {
        [&self.cached, &self.unspent.take().unwrap_or_default()].map(|held| changes(lent, held, start_nanos))
    }

    /// Replaces the values of the listed sequences. Malformed ones are skipped.
    pub(in crate::session) fn replace_cached(&mut self, listed: &[CachedValues], start_nanos: u64) {
        for CachedValues { state_id, sequence, blocks, valid_nanos } in listed {
            self.discard(*state_id);
            let blocks: VecDeque<Block> =
                blocks.iter().filter_map(|block| Block::decode(&block[..]).ok()).collect();
            if let Some(sequence) =
                <Sequence as Message>::decode(&sequence[..]).ok().filter(|_| !blocks.is_empty())
            {
                let expires_nanos = start_nanos.saturating_add(*valid_nanos);
                self.cached
                    .insert(*state_id, Reservation { sequence, blocks, is_exhausted: false, expires_nanos });
            }
        }
    }

    /// Records that `block` was added to `held`.
    pub(super) fn add_unspent(&mut self, state: Oid, held: &Reservation, block: Block) {
        if let Some(all) = self.unspent.as_mut().filter(|_| held.sequence.is_cached) {
            let blocks = all.remove(&state).map(|earlier| earlier.blocks).unwrap_or_default();
            all.entry(state).or_insert(Reservation { blocks, ..held.clone() }).push(block);
        }
    }
}

/// Returns the entries that turn `before` into `after`.
fn changes(
    before: &[CachedValues],
    after: &BTreeMap<Oid, Reservation>,
    start_nanos: u64,
) -> Vec<CachedValues> {
    let current = after.iter().map(|(state, held)| CachedValues {
        state_id: *state,
        sequence: held.sequence.encode_to_vec().into(),
        blocks: held.blocks.iter().map(|block| block.encode_to_vec().into()).collect(),
        valid_nanos: held.expires_nanos.saturating_sub(start_nanos),
    });
    let used_up = before.iter().filter(|old| !after.contains_key(&old.state_id));
    current
        .filter(|new| !before.contains(new))
        .chain(used_up.map(|old| CachedValues { state_id: old.state_id, ..CachedValues::default() }))
        .collect()
}
