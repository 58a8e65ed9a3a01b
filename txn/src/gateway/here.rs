//! The leaseholder on this node, as a transaction of its own gateway asks it: calls of functions on plain arguments.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::mvcc::block::Row as BlockRow;
use cairn_kv::seam::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::buffer::{Entry, Points, WriteBuffer};
use super::held_locks::{HeldLocks, Released};
use super::participant::{
    Asking, LockedPoint, Point, Preparing, Settling, Shown, Terms, Writes, add_released, is_written_out,
};
use super::read_set::ReadSet;
use super::rest::Rest;
use crate::leaseholder::commit::{CommitRequest, KeyWrite, TxnIdentity, changed_leaseholder};
use crate::leaseholder::commit_intents::CommitIntents;
use crate::leaseholder::intent_holder::IntentHolder;
use crate::leaseholder::lock::Wanted;
use crate::leaseholder::lock_table::Requester;
use crate::leaseholder::prepared::{Manner, Preparation, Prepared, Settlement};
use crate::leaseholder::read::{Chunk, Row, SeenIntents};
use crate::leaseholder::record::RecordSpan;
use crate::leaseholder::slot::{KeyHash, Stamp};
use crate::leaseholder::write_blocks::BlockRequest;
use crate::leaseholder::write_intents::IntentRequest;
use crate::leaseholder::{Leaseholder, Own};
use crate::wire::NodeId;
use crate::{LockStrength, Scan, TxnError, TxnOptions};

/// The leaseholder on this node, and what it knows of the transaction.
pub(crate) struct Here {
    /// Of the tenure that the transaction belongs to.
    pub(crate) leaseholder: Arc<Leaseholder>,
    /// The transaction in the lock table.
    who: Requester,
    /// Its intents, if it has any.
    holder: Option<Arc<IntentHolder>>,
    /// The last span admitted, at which timestamp: further chunks of it need no admission.
    admitted: Option<(Bytes, Bytes, Timestamp)>,
    /// A commit over several crews that is under way.
    prepared: Option<Arc<Prepared>>,
    /// Its commit may leave some work for when its client has the answer.
    pub(crate) answers_first: bool,
    /// That work. Only ever touched by who may change it: the lock lets the transaction be shared.
    rest: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Here {
    pub(crate) fn new(leaseholder: Arc<Leaseholder>, node: NodeId, options: &TxnOptions) -> Here {
        let who = Requester { owner: leaseholder.new_owner(), session: options.session, node };
        Here {
            leaseholder,
            who,
            holder: None,
            admitted: None,
            prepared: None,
            answers_first: false,
            rest: Mutex::default(),
        }
    }

    /// The transaction in the lock table.
    pub(super) fn who(&self) -> Requester {
        self.who
    }

    /// The transaction's intents, if it has any.
    pub(crate) fn holder(&self) -> Option<&Arc<IntentHolder>> {
        self.holder.as_ref()
    }

    /// Whose requests these are.
    #[inline]
    fn own(&self) -> Own<'_> {
        Own { holder: self.holder.as_ref(), ..Own::default() }
    }

    /// The own intents as reads up to `seq` see them.
    #[inline]
    fn own_intents<'a>(&'a self, asking: &Asking<'a>, seq: SeqNum) -> Option<SeenIntents<'a>> {
        Some(SeenIntents { holder: self.holder.as_ref()?, ignored: &asking.intents?.ignored, seq })
    }

    /// What the transaction has written to a key as an intent, into `out`; `None`: nothing that it sees. Otherwise whether
    /// that is a value.
    #[inline]
    fn own_intent(
        &self,
        asking: &Asking<'_>,
        key: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<bool>, TxnError> {
        let Some(own) = self.own_intents(asking, asking.seq) else { return Ok(None) };
        let Some(written) = self.leaseholder.seen_intent(own, key)? else { return Ok(None) };
        out.clear();
        out.extend_from_slice(written.value().map_or(&[], |value| &value[..]));
        Ok(Some(written.value().is_some()))
    }

    #[inline]
    pub(super) async fn read(
        &self,
        asking: &Asking<'_>,
        key: &[u8],
        hash: KeyHash,
        at: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<Point, TxnError> {
        self.leaseholder.check_key(key)?;
        if let Some(exists) = self.own_intent(asking, key, out)? {
            return Ok(Point { exists, stamp: Stamp(0), is_own: true, read_ts: at });
        }
        if asking.searches && self.leaseholder.is_passed(key, hash, at) {
            return Ok(Point { exists: false, stamp: Stamp(0), is_own: false, read_ts: at });
        }
        let cancel = &asking.options.cancel;
        let found = self.leaseholder.read_point(key, hash, at, self.own(), cancel, out).await?;
        Ok(Point { exists: found.exists, stamp: found.stamp, is_own: false, read_ts: at })
    }

    /// Records the whole span as read in the timestamp cache, though less of it may be: writers are
    /// pushed, which costs them a refresh and fails none. So further chunks are admitted already.
    pub(super) async fn admit_scan(
        &mut self,
        asking: &Asking<'_>,
        scan: &Scan,
        read_ts: Timestamp,
    ) -> Result<(), TxnError> {
        if let Some((start, end, at)) = &self.admitted
            && *at == read_ts
            && *start <= scan.start
            && (end.is_empty() || (!scan.end.is_empty() && scan.end <= *end))
        {
            return Ok(());
        }
        self.leaseholder.check_span(&scan.start, &scan.end)?;
        let cancel = &asking.options.cancel;
        self.leaseholder.admit_scan(&scan.start, &scan.end, read_ts, self.own(), cancel).await?;
        self.admitted = Some((scan.start.clone(), scan.end.clone(), read_ts));
        Ok(())
    }

    pub(super) async fn scan(
        &mut self,
        asking: &Asking<'_>,
        scan: &Scan,
        read_ts: Timestamp,
        buffer: &WriteBuffer,
        row: &mut Row<'_>,
    ) -> Result<Shown, TxnError> {
        let cancel = &asking.options.cancel;
        let Chunk { rows, resume } = if asking.searches {
            self.leaseholder.check_span(&scan.start, &scan.end)?;
            let (span, own) = ((&scan.start[..], &scan.end[..]), self.holder.as_ref());
            let passed = Box::pin(self.leaseholder.admit_search(span, read_ts, own, cancel)).await?;
            let mut row = |key: &[u8], value: &[u8]| passed.has(key) || row(key, value);
            self.show(asking, scan, read_ts, buffer, &mut row)?
        } else {
            self.admit_scan(asking, scan, read_ts).await?;
            self.show(asking, scan, read_ts, buffer, row)?
        };
        self.leaseholder.confirm_read(read_ts, cancel).await?;
        Ok(Shown { rows, resume, read_ts })
    }

    /// Shows rows of a span that was admitted.
    fn show(
        &self,
        asking: &Asking<'_>,
        scan: &Scan,
        read_ts: Timestamp,
        buffer: &WriteBuffer,
        row: &mut Row<'_>,
    ) -> Result<Chunk, TxnError> {
        let (span, own) = ((&scan.start, &scan.end), self.own_intents(asking, asking.seq));
        let buffered = buffer.range(&scan.start, &scan.end, asking.seq);
        if scan.reverse {
            self.leaseholder.scan_chunk(span, true, read_ts, own, buffered.rev(), row)
        } else {
            self.leaseholder.scan_chunk(span, false, read_ts, own, buffered, row)
        }
    }

    pub(super) async fn lock(
        &self,
        asking: &Asking<'_>,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Result<(), TxnError> {
        self.leaseholder.check_key(key)?;
        let (own, patience) = (self.holder.as_ref(), asking.patience());
        if let Some(taken) = self.leaseholder.lock(self.who, own, key, hash, strength, patience).await? {
            taken.keep();
        }
        Ok(())
    }

    pub(super) async fn lock_some(
        &self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        wanted: Wanted,
    ) -> Result<Vec<u32>, TxnError> {
        keys.iter().try_for_each(|key| self.leaseholder.check_key(key))?;
        let (own, cancel) = (self.own_intents(asking, asking.seq), &asking.options.cancel);
        let locked = self.leaseholder.lock_some(self.who, own, locks, keys, wanted, cancel).await?;
        Ok(locked.into_iter().map(|(position, _)| position).collect())
    }

    pub(super) async fn read_locked(
        &self,
        asking: &Asking<'_>,
        key: &[u8],
        hash: KeyHash,
        read_ts: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<LockedPoint, TxnError> {
        self.leaseholder.check_key(key)?;
        if let Some(exists) = self.own_intent(asking, key, out)? {
            let (ts, stamp) = (Timestamp::ZERO, Stamp(0));
            return Ok(LockedPoint {
                ts,
                exists,
                stamp,
                newer: false,
                writer: None,
                is_own: true,
                read_ts,
                is_noted: true,
            });
        }
        let found = self.leaseholder.read_locked(key, hash, read_ts, out)?;
        self.leaseholder.confirm_newest(&asking.options.cancel).await?;
        Ok(LockedPoint {
            ts: found.ts,
            exists: found.exists,
            stamp: found.stamp,
            newer: found.newer,
            writer: if found.newer { self.leaseholder.committers.find(found.ts) } else { None },
            is_own: false,
            read_ts,
            is_noted: true,
        })
    }

    pub(super) async fn let_go(
        &self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        released: &[Released],
        read_ts: Timestamp,
        reads: &mut ReadSet,
    ) -> Result<(), TxnError> {
        let (owner, cancel) = (self.who.owner, &asking.options.cancel);
        let stamps = self.leaseholder.let_go(owner, locks, released, read_ts, cancel).await?;
        if !read_ts.is_zero() {
            add_released(reads, released, stamps);
        }
        Ok(())
    }

    pub(super) async fn refresh<const N: usize>(
        &self,
        asking: &Asking<'_>,
        reads: [&mut ReadSet; N],
        span: (Timestamp, Timestamp),
    ) -> Result<(), TxnError> {
        for reads in reads {
            self.leaseholder.refresh(reads, span, self.own(), &asking.options.cancel, |_| false).await?;
        }
        self.leaseholder.expect(self.who.node, asking.expected)
    }

    pub(super) fn enter_intents(&mut self, identity: &TxnIdentity) {
        let enter = || self.leaseholder.holders.enter(identity.clone(), self.who);
        self.holder.get_or_insert_with(enter);
    }

    fn entered(&self) -> &Arc<IntentHolder> {
        self.holder.as_ref().expect("entered before the first part")
    }

    pub(super) async fn write_intents(
        &self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        part: &[(Bytes, Entry)],
        points: &Points,
        terms: Terms,
    ) -> Result<(), TxnError> {
        let writes = part.iter().map(|(key, entry)| {
            let lock = locks.find(key, entry.hash);
            KeyWrite {
                key: key.clone(),
                hash: entry.hash,
                values: entry.values.clone(),
                locked: lock.is_some_and(|lock| lock.allows(&entry.values)),
                seen: lock.and_then(|lock| lock.seen.clone()),
            }
        });
        let writes = writes.collect();
        let own = self.own_intents(asking, terms.earlier()).expect("entered before the first part");
        let request = IntentRequest {
            holder: own.holder,
            ignored: own.ignored,
            points,
            isolation: terms.isolation,
            read_ts: terms.read_ts,
            writes,
            absent: terms.absent.then_some(own),
            patience: asking.patience(),
        };
        self.leaseholder.write_intents(request).await?;
        self.leaseholder.release_flushed(self.who.owner, locks, |key| is_written_out(part, key));
        Ok(())
    }

    pub(super) async fn write_blocks(
        &self,
        asking: &Asking<'_>,
        rows: &[BlockRow],
        terms: Terms,
    ) -> Result<bool, TxnError> {
        let request = BlockRequest {
            holder: self.entered(),
            isolation: terms.isolation,
            read_ts: terms.read_ts,
            rows,
            seq: terms.write_seq,
            absent: terms.absent,
            patience: asking.patience(),
        };
        self.leaseholder.write_blocks(request).await
    }

    pub(super) async fn commit(
        &mut self,
        asking: &Asking<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        writes: Writes,
    ) -> Result<Timestamp, TxnError> {
        let Writes { identity, read_ts, floor, keys } = writes;
        let request = CommitRequest {
            who: self.who,
            node: self.who.node,
            identity: identity.clone(),
            isolation: asking.options.isolation,
            read_ts,
            floor,
            writes: keys,
            locks: locks.iter(),
            reads,
            patience: asking.patience(),
            answers_first: self.answers_first,
        };
        let outcome = self.leaseholder.commit(request).await.map(|committed| {
            *self.rest.get_mut() = committed.rest;
            committed.ts
        });
        self.settled(asking, &identity, outcome).await
    }

    pub(super) async fn commit_intents(
        &self,
        asking: &Asking<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        read_ts: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        let intents = asking.intents.expect("it has intents");
        let request = CommitIntents {
            holder: self.entered(),
            node: self.who.node,
            ignored: &intents.ignored,
            isolation: asking.options.isolation,
            read_ts,
            locks: locks.iter(),
            reads,
            patience: asking.patience(),
        };
        let outcome = self.leaseholder.commit_intents(request).await;
        self.settled(asking, &intents.identity, outcome).await
    }

    pub(super) async fn prepare(
        &mut self,
        asking: &Asking<'_>,
        reads: &ReadSet,
        what: Preparing,
        manner: Manner,
    ) -> Result<Option<Timestamp>, TxnError> {
        let Preparing::Writes(Writes { identity, read_ts, floor, keys }) = what else {
            let ignored = asking.intents.expect("it has intents").ignored.clone();
            let prepared = self.leaseholder.prepare_intents(self.entered(), self.who.node, ignored).await?;
            self.prepared = Some(prepared.0);
            return Ok(Some(prepared.1));
        };
        let request = Preparation {
            who: self.who,
            node: self.who.node,
            identity,
            isolation: asking.options.isolation,
            read_ts,
            floor,
            writes: keys,
            reads,
            manner,
            patience: asking.patience(),
        };
        let Some((prepared, ts)) = self.leaseholder.prepare(request).await? else { return Ok(None) };
        self.prepared = Some(prepared);
        Ok(Some(ts))
    }

    pub(super) async fn settle(
        &self,
        asking: &Asking<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        settling: Settling,
    ) -> Result<(), TxnError> {
        let Settling { read_ts, commit_ts, lays, staging } = settling;
        let request = Settlement {
            isolation: asking.options.isolation,
            read_ts,
            commit_ts,
            locks: locks.iter(),
            reads,
            lays,
            staging,
            patience: asking.patience(),
        };
        self.leaseholder.settle(self.prepared.as_ref(), request).await
    }

    pub(super) async fn decide(
        &self,
        asking: &Asking<'_>,
        identity: &TxnIdentity,
        elsewhere: Vec<(Bytes, Bytes)>,
    ) -> Result<Timestamp, TxnError> {
        let prepared = self.prepared.as_ref().ok_or_else(changed_leaseholder)?;
        let elsewhere = elsewhere.into_iter().map(|(start, end)| RecordSpan { start, end }).collect();
        let outcome = self.leaseholder.decide(prepared, elsewhere, &asking.options.cancel).await;
        self.settled(asking, identity, outcome).await
    }

    pub(super) fn give_up_prepared(&mut self) {
        if let Some(prepared) = self.prepared.take() {
            self.leaseholder.leave_prepared(&prepared, Timestamp::ZERO);
        }
    }

    pub(super) async fn has_committed(&mut self, at: Timestamp) {
        if let Some(prepared) = self.prepared.take() {
            self.leaseholder.conclude_prepared(&prepared, at).await;
        }
    }

    /// The outcome of a commit. Where the leaseholder cannot say, because the store lost the lease and the place where it
    /// would have seen the commit take effect, the next one can.
    async fn settled(
        &self,
        asking: &Asking<'_>,
        identity: &TxnIdentity,
        outcome: Result<Timestamp, TxnError>,
    ) -> Result<Timestamp, TxnError> {
        match outcome {
            Err(TxnError::Ambiguous(reason)) if !asking.db.store().is_closed() => {
                let under = (self.leaseholder.captain, self.leaseholder.lease.sequence);
                Box::pin(asking.db.find_commit(identity, Some(under), reason, &asking.options.cancel)).await
            }
            outcome => outcome,
        }
    }

    pub(super) async fn abort(&mut self, asking: &Asking<'_>) {
        if let Some(done) = self.begin_abort() {
            // A closed channel: the node is stopping, and recovery aborts.
            let _ = self.leaseholder.with_grace(&asking.options.cancel, done).await;
        }
    }

    fn begin_abort(&mut self) -> Option<oneshot::Receiver<()>> {
        let holder = self.holder.take()?;
        self.leaseholder.abort_intents(&holder)
    }

    /// What no commit has decided about is aborted; locks go. Who gets them waits for the latches, which go with the rest of the
    /// commit: whoever asks without waiting once it is answered must not find them held.
    pub(super) fn leave(&mut self, locks: &HeldLocks) -> Option<Rest> {
        drop(self.begin_abort());
        self.give_up_prepared();
        let locks = locks.iter().map(|lock| (&lock.key, lock.hash));
        self.leaseholder.locks.release_all(self.who.owner, locks);
        let rest = self.rest.get_mut().take()?;
        Some(Rest::new(&self.leaseholder.store.env().runtime, rest))
    }
}
