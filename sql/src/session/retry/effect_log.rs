//! The effect log: records what a statement has done outside its transaction, such as creating a
//! replication slot, sending a non-transactional message or signaling a session.
//!
//! A rollback does not undo such an effect, so it rules out a retry of the transaction. The
//! statement itself must remain retryable, or else READ COMMITTED would report conflicts. Its next
//! attempt therefore gets the recorded result for each call that an abandoned attempt has made with
//! the same arguments. Calls are matched by their arguments and not by their position, because the
//! new snapshot can have other rows.
//!
//! The changes of a slot can be too many to record. The log has the slot's positions instead, and a
//! retry decodes the changes again.

use std::collections::BTreeMap;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::replication_slot::ReplicationSlot;
use cairn_sql_expr::func::AsyncOp;
use cairn_sql_types::{Datum, Oid, memory};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

use crate::Result;
use crate::replication::publisher::slot::SlotMoves;
use crate::session::context::SessionContext;

/// The SHA-256 of a function, its arguments and the calling role.
type CallId = [u8; SHA256_OUTPUT_LEN];

/// The effects of the outermost statement, in all its attempts.
#[derive(Debug, Default)]
pub struct EffectLog {
    /// The calls of the current attempt, with their results.
    current: Vec<(CallId, Datum)>,
    /// The results that the current attempt has not used again. The earliest is last.
    abandoned: BTreeMap<CallId, Vec<Datum>>,
    /// The slots that any attempt has dropped, by the call that did so.
    dropped_slots: BTreeMap<CallId, ReplicationSlot>,
    pub slot_moves: SlotMoves,
}

/// A point from which a statement can be retried. The default is the start of the outermost one.
#[derive(Default)]
pub struct EffectMark {
    calls: usize,
    slot_moves: SlotMoves,
}

impl EffectLog {
    /// Returns the current point, for a nested statement that starts there.
    pub fn mark(&self) -> EffectMark {
        EffectMark { calls: self.current.len(), slot_moves: self.slot_moves.clone() }
    }

    /// Abandons the effects since `mark`, for a retry from there.
    pub fn rewind(&mut self, mark: &EffectMark) {
        for (id, result) in self.current.drain(mark.calls.min(self.current.len())..).rev() {
            self.abandoned.entry(id).or_default().push(result);
        }
        self.slot_moves.rewind(&mark.slot_moves);
    }

    /// Adds to `slots` those that only an abandoned attempt has dropped. A statement that takes the
    /// names to drop from `pg_replication_slots` would otherwise lose those rows in a retry.
    pub fn add_dropped_slots(&self, slots: &mut Vec<ReplicationSlot>) {
        for (id, dropped) in &self.dropped_slots {
            let is_abandoned = self.abandoned.get(id).is_some_and(|results| !results.is_empty());
            if is_abandoned && slots.iter().all(|slot| slot.name != dropped.name) {
                slots.push(dropped.clone());
            }
        }
        // A LIMIT must select the same slots in each attempt.
        slots.sort_by_key(|slot| slot.id);
    }

    /// Forgets all effects, once no retry can repeat them.
    #[inline]
    pub fn clear(&mut self) {
        if !self.current.is_empty() || !self.abandoned.is_empty() {
            (self.current, self.abandoned, self.dropped_slots) = Default::default();
        }
        self.slot_moves.clear();
    }
}

impl SessionContext {
    /// Runs `call`, which executes the function `op` with `args` and has an effect outside the
    /// transaction, unless an abandoned attempt of the statement has done so. Fails with 53200 if
    /// the log cannot grow.
    #[boxed]
    pub(in crate::session) async fn call_once(
        &self,
        op: AsyncOp,
        args: &[Datum],
        call: BoxFuture<'_, Result<Datum>>,
    ) -> Result<Datum> {
        let id = call_id(op, self.acting.current.id, args);
        let recorded = {
            let mut effects = self.effects.lock();
            effects.volatile_log.mark_unrepeatable();
            let EffectLog { current, abandoned, .. } = &mut effects.effect_log;
            if current.len() == current.capacity() {
                memory::check_copy(2 * size_of_val(&current[..]))?;
            }
            abandoned.get_mut(&id).and_then(Vec::pop)
        };
        let result = match recorded {
            Some(result) => result,
            None => call.await?,
        };
        self.effects.lock().effect_log.current.push((id, result.clone()));
        Ok(result)
    }

    /// Records that the function `op` with `args`, run by [`Self::call_once`], has dropped `slot`.
    pub(in crate::session) fn record_dropped_slot(&self, op: AsyncOp, args: &[Datum], slot: ReplicationSlot) {
        let id = call_id(op, self.acting.current.id, args);
        self.effects.lock().effect_log.dropped_slots.insert(id, slot);
    }
}

fn call_id(op: AsyncOp, role: Oid, args: &[Datum]) -> CallId {
    let mut hash = Context::new(&SHA256);
    let mut add = |bytes: &[u8]| {
        hash.update(&bytes.len().to_le_bytes());
        hash.update(bytes);
    };
    add(format!("{op:?} {role}").as_bytes());
    for arg in args {
        match (arg, arg.as_str()) {
            (Datum::Bytea(bytes), _) => add(bytes),
            (_, Some(text)) => add(text.as_bytes()),
            _ => add(format!("{arg:?}").as_bytes()),
        }
    }
    *hash.finish().as_ref().first_chunk().expect("the digest has this length")
}
