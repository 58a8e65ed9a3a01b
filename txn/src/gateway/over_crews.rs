//! The gateway's part in commits over several crews: it has the leaseholders prepare, settle and decide. What each of this means, and why it is right,
//! [`crate::leaseholder::prepared`] tells.
//!
//! A transaction that has to do with one leaseholder only when it commits never comes here.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::RangeId;
use futures_util::future::join_all;

use super::buffer::Entry;
use super::catalog::Warning;
use super::circles::unless_in_circle;
use super::held_locks::HeldLock;
use super::participant::{Asking, Preparing, Settling, Writes};
use super::progress::Progress;
use super::sides::{AnySide, Side};
use crate::leaseholder::admit::behind;
use crate::leaseholder::commit::{KeyWrite, TxnIdentity};
use crate::leaseholder::propose::{given_up, with_grace};
use crate::leaseholder::staging::listed;
use crate::leaseholder::watched::touches;
use crate::txn::new_txn_id;
use crate::wire::{Span, Staging};
use crate::{CancelToken, Txn, TxnError};

/// A commit that is refused in one round has laid intents in vain, which costs several times what the round saves. So where keys are read
/// all the time while they are written, it is tried seldom: after each refusal so many take two rounds.
const UNTRIED: u64 = 32;

/// What a transaction commits, by the captains of the crews that have the keys.
type WritesByCrew = BTreeMap<RangeId, Vec<KeyWrite>>;

/// A commit over several crews.
struct Crossing {
    identity: TxnIdentity,
    read_ts: Timestamp,
    /// The captain of the crew that has the anchor.
    anchor: RangeId,
    /// What is committed at each, and the span that it lies in.
    parts: BTreeMap<RangeId, (Preparing, (Bytes, Bytes))>,
    warning: Warning,
}

impl Txn {
    /// Commits what is buffered, whosever the keys are.
    pub(crate) async fn commit_apart(&mut self) -> Result<Timestamp, TxnError> {
        let mut entries: BTreeMap<RangeId, Vec<(Bytes, Entry)>> = BTreeMap::new();
        for (key, entry) in self.buffer.take() {
            entries.entry(self.db.captain_of(&key)).or_default().push((key, entry));
        }
        if entries.is_empty() {
            return self.end_apart().await;
        }
        let mut writes = WritesByCrew::new();
        for (captain, entries) in entries {
            self.turn(captain)?;
            writes.insert(captain, self.writes_of(entries));
        }
        self.commit_by_crew(writes).await
    }

    /// Ends a transaction that has written nothing.
    async fn end_apart(&mut self) -> Result<Timestamp, TxnError> {
        let (read_ts, highest) = (self.read_ts, self.highest_read_ts());
        let (asking, sides) = self.sides();
        let has_others = sides.len() > 1;
        let mut far = Vec::new();
        for side in sides {
            // What it has read at others may rest on a table's lock here. One on another node answers reads without its session, too.
            let is_unsure = has_others || side.participant.is_there();
            let matters =
                |lock: &HeldLock| lock.seen.is_some() || is_unsure && asking.db.is_of_catalog(&lock.key);
            let has_seen = side.locks.iter().any(matters);
            let confirm_at = if has_seen { highest } else { Timestamp::ZERO };
            let is_far = side.participant.is_there() && side.participant.has_begun();
            let end = side.participant.end(&asking, side.locks, confirm_at);
            if is_far {
                far.push(end);
            } else {
                end.await?;
            }
        }
        // All at once: no locks stay at one while another one is waited for.
        join_all(far).await.into_iter().collect::<Result<(), TxnError>>()?;
        Ok(read_ts)
    }

    /// Commits writes, ascending by key and not none.
    async fn commit_by_crew(&mut self, mut writes: WritesByCrew) -> Result<Timestamp, TxnError> {
        // The first crew decides where it has writes: schema changes are counted before their locks go.
        let (anchor, anchored) = writes.first_key_value().expect("there are writes");
        let (anchor, identity_key) = (*anchor, anchored[0].key.clone());
        self.turn(anchor)?;
        let warning = self.warning(writes.values().map(|keys| (&keys[0].key, &keys[keys.len() - 1].key)))?;
        if writes.len() == 1 && warning.is_none() && self.aside.iter().all(Side::has_no_part) {
            let (_, keys) = writes.pop_first().expect("there are some");
            return self.commit_keys_here(keys).await;
        }
        self.spare_last_snapshot().await?;
        if self.wants_snapshot {
            self.draw_apart().await?;
        }
        // With a snapshot each has a side from then on, also where there is nothing but writes.
        for captain in writes.keys().rev() {
            self.turn(*captain)?;
        }
        let (identity, read_ts) = (self.new_identity(identity_key), self.read_ts);
        let parts = writes.into_iter().map(|(captain, keys)| {
            let span = span_of(&keys[0].key, &keys[keys.len() - 1].key);
            let writes = Writes { identity: identity.clone(), read_ts, floor: self.commit_floor(), keys };
            (captain, (Preparing::Writes(writes), span))
        });
        let parts = parts.collect();
        self.cross(Crossing { identity, read_ts, anchor, parts, warning }).await
    }

    /// Commits a transaction all of whose writes are intents, where it has something at several leaseholders.
    pub(crate) async fn commit_laid(&mut self, warning: Warning) -> Result<Timestamp, TxnError> {
        let intents = self.intents.as_deref().expect("it has intents");
        let parts = intents
            .laid
            .iter()
            .map(|(captain, (first, last))| (*captain, (Preparing::Intents, span_of(first, last))));
        let (identity, anchor, parts) = (intents.identity.clone(), intents.anchored, parts.collect());
        self.cross(Crossing { identity, read_ts: self.read_ts, anchor, parts, warning }).await
    }

    async fn cross(&mut self, mut crossing: Crossing) -> Result<Timestamp, TxnError> {
        let (asking, mut sides) = self.sides();
        for side in &mut sides {
            side.earlier_reads.append(side.reads);
        }
        let staging = crossing.staging(&asking, &sides);
        let is_staged = staging.is_some();
        let outcome = crossing.commit(&asking, &mut sides, staging).await;
        match &outcome {
            Ok(commit_ts) => {
                crossing.has_come(&asking, Progress::Decided).await;
                // Until a staging record says committed, only the anchor may act on it: the others ask that one.
                let told = sides.iter_mut().filter(|side| (side.captain == crossing.anchor) == is_staged);
                join_all(told.map(|side| side.participant.has_committed(*commit_ts))).await;
            }
            // It may start over, with the locks that it has.
            Err(TxnError::Retry { .. }) => {
                crossing.give_up(&asking, &mut sides).await;
            }
            Err(_) => {}
        }
        outcome
    }
}

/// From one key to behind another one.
fn span_of(first: &Bytes, last: &Bytes) -> (Bytes, Bytes) {
    (first.clone(), behind(last).into())
}

impl Crossing {
    /// Whether a leaseholder has a say in it.
    fn has_part(&self, side: &AnySide<'_>) -> bool {
        let rests_on_it = side.locks.iter().next().is_some() || !side.earlier_reads.is_empty();
        rests_on_it || self.parts.contains_key(&side.captain)
    }

    /// Where others than the anchor's leaseholder have intents.
    fn elsewhere(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let others = self.parts.iter().filter(|(captain, _)| **captain != self.anchor);
        others.map(|(_, (_, span))| span.clone())
    }

    /// Its staging record, if it can have one ([`crate::leaseholder::staging`]).
    fn staging(&self, asking: &Asking<'_>, sides: &[AnySide<'_>]) -> Option<Staging> {
        let config = &asking.db.config;
        let all_write = sides.iter().filter(|side| self.has_part(side)).count() == self.parts.len();
        // What is watched has to be counted before the client hears of it.
        let is_watched = |(first, behind): &(Bytes, Bytes)| {
            config
                .watched
                .as_ref()
                .is_some_and(|(start, end)| start < behind && (end.is_empty() || first < end))
        };
        if !config.parallel_commit || !all_write || self.parts.values().any(|(_, span)| is_watched(span)) {
            return None;
        }
        let writes = self.parts.values().map(|(what, _)| match what {
            Preparing::Writes(writes) => Some(&writes.keys),
            Preparing::Intents => None,
        });
        let keys = listed(writes.collect::<Option<Vec<_>>>()?.into_iter().flatten().map(|write| &write.key))?;
        Some(Staging { keys, elsewhere: self.elsewhere().map(|(start, end)| Span { start, end }).collect() })
    }

    async fn commit(
        &mut self,
        asking: &Asking<'_>,
        sides: &mut [AnySide<'_>],
        mut staging: Option<Staging>,
    ) -> Result<Timestamp, TxnError> {
        let has_side = |captain: &RangeId| sides.iter().any(|side| side.captain == *captain);
        assert!(self.parts.keys().all(has_side), "nothing that is written is left out");
        if let Some(staging) = staging.as_ref().filter(|_| self.is_tried(asking, sides)) {
            if let Some(commit_ts) = self.try_in_one_round(asking, sides, staging).await? {
                return Ok(commit_ts);
            }
            asking.db.untried.store(UNTRIED, Ordering::Relaxed);
            self.take_another_identity(asking);
        }
        // What foreign keys rest on may be newer than the snapshot, and who has only that chooses no timestamp.
        let refers = sides.iter().any(|side| !side.earlier_reads.has_no_references());
        let least = if refers { asking.db.now().await? } else { Timestamp::ZERO };
        let commit_ts = self.prepare(asking, sides).await?.max(least);
        let commit_ts = commit_ts.max(self.warning.give(asking).await?);
        let is_staged = staging.is_some();
        // All at once: each may wait for one that waits for this transaction elsewhere.
        let settled = join_all(sides.iter_mut().filter(|side| self.has_part(side)).map(|side| {
            let is_anchor = side.captain == self.anchor;
            let lays = if is_anchor { is_staged } else { self.parts.contains_key(&side.captain) };
            let staging = staging.take_if(|_| is_anchor);
            let settling = Settling { read_ts: self.read_ts, commit_ts, lays, staging };
            side.participant.settle(asking, side.locks, side.earlier_reads, settling)
        }));
        let settled = settled.await.into_iter().collect::<Result<(), TxnError>>();
        if settled.is_ok() {
            self.has_come(asking, Progress::Settled).await;
        }
        match settled {
            Ok(()) if is_staged => Ok(commit_ts),
            Err(error) if is_staged => self.verdict(asking, sides, error.to_string()).await?.ok_or(error),
            Ok(()) => {
                let decides =
                    sides.iter_mut().find(|side| side.captain == self.anchor).expect("it has turned there");
                decides.participant.decide(asking, &self.identity, self.elsewhere().collect()).await
            }
            Err(error) => Err(error),
        }
    }

    /// Whether a commit with a staging record is tried in one round. Not what others are warned or told of: that lies above their
    /// leaseholders' clocks. Nor what has read without locks, and may be serializable at the lowest timestamp that it can have and at no later one.
    fn is_tried(&self, asking: &Asking<'_>, sides: &[AnySide<'_>]) -> bool {
        let has_read = |side: &AnySide<'_>| {
            side.earlier_reads.point_count() > 0 || !side.earlier_reads.spans().is_empty()
        };
        let followed = asking.db.config.followed.as_ref();
        let is_followed = self.parts.values().any(|(_, (first, behind))| touches(followed, first, behind));
        let counts_down = |untried: u64| untried.checked_sub(1);
        self.warning.is_none()
            && !is_followed
            && !sides.iter().any(has_read)
            && asking.db.untried.fetch_update(Ordering::Relaxed, Ordering::Relaxed, counts_down).is_err()
    }

    /// Has all prepare and settle at once, at a timestamp of this node's. `None`: one has refused, and nothing comes of it.
    async fn try_in_one_round(
        &self,
        asking: &Asking<'_>,
        sides: &mut [AnySide<'_>],
        staging: &Staging,
    ) -> Result<Option<Timestamp>, TxnError> {
        // The clock has passed all that the transaction was told, and so its snapshot.
        let commit_ts = asking.db.now().await?;
        self.has_come(asking, Progress::Prepared).await;
        // Who is on this node begins last, as it keeps the others' requests from going out meanwhile.
        sides.sort_by_key(|side| !side.participant.is_there());
        let parts =
            sides.iter_mut().filter_map(|side| Some((self.parts.get(&side.captain)?.0.clone(), side)));
        let settled = join_all(parts.map(|(what, side)| {
            let staging = (side.captain == self.anchor).then(|| staging.clone());
            let settling = Settling { read_ts: self.read_ts, commit_ts, lays: true, staging };
            side.participant.try_to_settle(asking, side.locks, side.earlier_reads, what, settling)
        }));
        match settled.await.into_iter().collect::<Result<Vec<bool>, TxnError>>() {
            Ok(settled) if !settled.contains(&false) => {
                self.has_come(asking, Progress::Settled).await;
                Ok(Some(commit_ts))
            }
            // It may have been taken under an earlier lease.
            Ok(_) => self.verdict(asking, sides, "a leaseholder has refused its timestamp".into()).await,
            Err(error) => self.verdict(asking, sides, error.to_string()).await?.map(Some).ok_or(error),
        }
    }

    /// What is left of the last attempt has nothing to do with the next.
    fn take_another_identity(&mut self, asking: &Asking<'_>) {
        self.identity.txn_id = new_txn_id(asking.db);
        for (what, _) in self.parts.values_mut() {
            if let Preparing::Writes(writes) = what {
                writes.identity = self.identity.clone();
            }
        }
    }

    /// A leaseholder that has not settled, for some `reason`, may have laid its intents all the same, and so have committed the transaction:
    /// the anchor finds out. `None`: it has not, and never will.
    async fn verdict(
        &self,
        asking: &Asking<'_>,
        sides: &mut [AnySide<'_>],
        reason: String,
    ) -> Result<Option<Timestamp>, TxnError> {
        // The anchor waits for who writes its key, and that one may wait for what is latched elsewhere.
        self.give_up(asking, sides).await;
        let never = CancelToken::default();
        let found = asking.db.find_commit(&self.identity, None, reason, &never);
        match with_grace(asking.db.store(), &asking.options.cancel, found).await.ok_or_else(given_up)? {
            Err(TxnError::Retry { .. }) => Ok(None),
            Err(error) => Err(error),
            Ok(commit_ts) => {
                // No leaseholder takes it for settled any more: so its locks go before the answer, as far as they can.
                join_all(
                    sides.iter_mut().map(|side| side.participant.end(asking, side.locks, Timestamp::ZERO)),
                )
                .await;
                Ok(Some(commit_ts))
            }
        }
    }

    /// Has all writes latched; returns the lowest timestamp at which they can be committed.
    async fn prepare(&self, asking: &Asking<'_>, sides: &mut [AnySide<'_>]) -> Result<Timestamp, TxnError> {
        // Whoever is alone, or has been in the way, is waited for while nothing is latched elsewhere.
        let mut awaited = (self.parts.len() == 1).then_some(self.anchor);
        loop {
            let first = self.prepare_at(asking, sides, |side| Some(side) == awaited, true);
            let mut prepared = unless_in_circle(asking.db, asking.options, first).await?;
            prepared.extend(self.prepare_at(asking, sides, |side| Some(side) != awaited, false).await?);
            let busy = prepared.iter().find(|(_, ts)| ts.is_none()).map(|(captain, _)| *captain);
            if busy.is_none() {
                let chosen = prepared.into_iter().filter_map(|(_, ts)| ts);
                let commit_ts = chosen.fold(self.read_ts, Timestamp::max);
                self.has_come(asking, Progress::Prepared).await;
                return Ok(commit_ts);
            }
            self.give_up(asking, sides).await;
            awaited = busy;
        }
    }

    /// The same at some of the sides; `None`: others are in the way there.
    async fn prepare_at(
        &self,
        asking: &Asking<'_>,
        sides: &mut [AnySide<'_>],
        is_meant: impl Fn(RangeId) -> bool,
        waits: bool,
    ) -> Result<Vec<(RangeId, Option<Timestamp>)>, TxnError> {
        let meant = sides.iter_mut().filter(|side| is_meant(side.captain));
        let parts = meant.filter_map(|side| Some((self.parts.get(&side.captain)?.0.clone(), side)));
        let prepared = join_all(parts.map(|(what, side)| async move {
            let prepared = side.participant.prepare(asking, side.locks, side.earlier_reads, what, waits);
            prepared.await.map(|ts| (side.captain, ts))
        }));
        prepared.await.into_iter().collect()
    }

    /// Tells who looks on that it has taken a step.
    async fn has_come(&self, asking: &Asking<'_>, to: Progress) {
        if let Some(onlooker) = asking.db.onlooker.get() {
            let others = self.parts.keys().copied().filter(|captain| *captain != self.anchor);
            let captains = std::iter::once(self.anchor).chain(others).collect();
            onlooker(to, captains).await;
        }
    }

    /// Nothing of it is latched any more, or will be soon.
    async fn give_up(&self, asking: &Asking<'_>, sides: &mut [AnySide<'_>]) {
        join_all(sides.iter_mut().map(|side| side.participant.give_up_prepared(asking, side.locks))).await;
    }
}
