//! Requests of other nodes' gateways ([`crate::wire`]): decoded, carried out by the functions that the
//! local gateway calls, and answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, injected, local_keys};
use cairn_raft::Boundary;
use prost::Message;

use super::commit::{CommitRequest, TxnIdentity, changed_leaseholder};
use super::commit_intents::CommitIntents;
use super::intent_holder::{IntentHolder, Until};
use super::lock::{Patience, Wanted};
use super::lock_table::Requester;
use super::prepared::{Manner, Preparation, Settlement};
use super::propose::no_timestamp;
use super::read::SeenIntents;
use super::record::RecordSpan;
use super::search::Passed;
use super::session::{Begun, Kept, Lookup, Session};
use super::slot::KeyHash;
use super::watched::Watch;
use super::write_blocks::BlockRequest;
use super::write_intents::IntentRequest;
use super::{Leaseholder, Own};
use crate::gateway::buffer::Points;
use crate::gateway::held_locks::{HeldLocks, Released, Seen};
use crate::gateway::open_sessions::leaves_session;
use crate::gateway::read_set::ReadSet;
use crate::gateway::remote::clock_too_far_ahead;
use crate::sequence::SequenceResponses;
use crate::strength::Strengths;
use crate::wire::convert::{add_reads, block_rows, intervals, key_writes, malformed};
use crate::wire::{
    self, Answer, AppliedEntry, Body, Done, FoundPoint, FoundPoints, Gateway, Identity, Locked, LockedOne,
    LockedSome, NodeId, NotLeaseholder, Objects, Outcome, ReleasedLock, Request, Row, Rows, Stamps, TxnRef,
    WIRE_VERSION,
};
use crate::{CancelToken, LockStrength, TxnError, garbage};

/// An answer of rows or points takes no more once it has so many bytes.
pub const ANSWER_BYTES: usize = 1 << 20;

/// Bytes counted for a row or point beside key and value.
pub const ROW_OVERHEAD: usize = 16;

/// For so long another node's question for commits into the followed span waits for one.
const FOLLOW_FOR: Duration = Duration::from_secs(30);

/// The answer where all went well and nothing is to be told.
const DONE: Outcome = Outcome::Done(Done {});

/// An answer of rows that is being filled.
pub struct Filling {
    /// The rows so far.
    pub rows: Vec<Row>,
    bytes: usize,
    max_rows: usize,
}

impl Filling {
    /// No rows yet; at most `max_rows` are wanted.
    pub fn new(max_rows: u32) -> Filling {
        Filling { rows: Vec::new(), bytes: 0, max_rows: max_rows as usize }
    }

    /// Takes a row; says whether there is room for another one.
    pub fn take(&mut self, key: &[u8], value: &[u8]) -> bool {
        self.bytes += key.len() + value.len() + ROW_OVERHEAD;
        self.rows.push(Row { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
        self.bytes < ANSWER_BYTES && self.rows.len() < self.max_rows
    }
}

/// A transaction's step under way.
struct StepUnderWay<'a> {
    session: &'a Arc<Session>,
    kept: &'a mut Kept,
    patience: Patience<'a>,
    /// The node of its gateway.
    node: NodeId,
    expected: Option<Watch>,
}

impl Leaseholder {
    /// Carries out a request, if it is one, and returns the encoded answer. The caller drives it to its end,
    /// whether or not somebody still waits for the answer.
    pub async fn serve(self: &Arc<Leaseholder>, request: Option<Request>) -> Bytes {
        let mut is_heard = false;
        // Its keys are in use behind the answer: no later leaseholder may be at work on a copy of it then.
        let is_load = matches!(request, Some(Request { body: Some(Body::Load(_)), .. }));
        let (node, mut outcome) = match request {
            Some(request) => (request.gateway.node, self.answer(request, &mut is_heard).await),
            None => (0, Err(malformed())),
        };
        let is_refused = matches!(
            outcome,
            Ok(Outcome::NoSession(_) | Outcome::GatewayGone(_) | Outcome::Elsewhere(_) | Outcome::Failed(_))
                | Err(_)
        );
        // That something did not happen may be said by nobody but who has the lease, as what did: under a later one it
        // may have happened.
        if (is_refused || is_load)
            && (self.is_over() || self.confirm_newest(&CancelToken::default()).await.is_err())
        {
            outcome = Ok(self.not_leaseholder(true));
        }
        let answer = Answer {
            version: WIRE_VERSION,
            now: self.store.hlc().last().0,
            // Who was not heard must not believe that his sessions were there.
            lease: if is_heard { self.lease.sequence } else { 0 },
            gc_threshold: self.gc_threshold().0,
            watch_count: self.watched.watch(node).count,
            lacks_keys: self.keys.is_some(),
            since: self.since.0,
            outcome: Some(outcome.unwrap_or_else(|error| Outcome::Failed(error.into()))),
        };
        answer.encode_to_vec().into()
    }

    /// The refusal of keys that are not its own, with what is known of whose they are.
    fn elsewhere(&self) -> Outcome {
        Outcome::Elsewhere(wire::Descriptors::of(&self.store.known()))
    }

    fn not_leaseholder(&self, was_begun: bool) -> Outcome {
        let leaseholder = self.store.leaseholder_hint(self.captain);
        Outcome::NotLeaseholder(NotLeaseholder { leaseholder, was_begun })
    }

    /// The node of `gateway` is dead, or its gateway was closed: ends its transactions. Locks are
    /// released and intents aborted, in the background.
    pub fn gateway_gone(self: &Arc<Leaseholder>, gateway: Gateway) {
        self.end_sessions(self.gateways.gone(gateway, &self.live));
    }

    /// Adds reads as they were sent to `set`.
    fn add_reads(&self, set: &mut ReadSet, reads: &wire::Reads) {
        let lease = if injected!(self.faults, old_stamps) { reads.lease } else { self.lease.sequence };
        add_reads(set, reads, lease, &self.slots);
    }

    /// Carries out a request; `is_heard`: its gateway was.
    async fn answer(
        self: &Arc<Leaseholder>,
        request: Request,
        is_heard: &mut bool,
    ) -> Result<Outcome, TxnError> {
        if request.version != WIRE_VERSION {
            let version = request.version;
            return Err(TxnError::Unavailable(format!("a request of version {version} is not understood")));
        }
        if request.range != self.captain || self.is_over() {
            return Ok(self.not_leaseholder(false));
        }
        self.pass(Timestamp(request.now)).await?;
        let leaves_something = match &request.body {
            Some(Body::WriteIntents(_) | Body::Load(_)) => true,
            // It names the lease under which it may begin.
            Some(Body::Commit(_)) => false,
            // A store that is alone has its next lease only by a restart, and its clock may be far ahead then.
            _ => self.lease.sequence > 1 && !self.store.is_alone(),
        };
        if leaves_something
            && request.txn.is_some_and(|txn| txn.step == 1)
            && Timestamp(request.now) < self.lease.start
        {
            // Perhaps a late copy, of a transaction that has ended and has nothing left here: nobody would end its session, and the next
            // leaseholder would commit its intents once more. Who still waits for it learns the time from the answer, and sends it again.
            self.pass(self.lease.start).await?;
            return Ok(self.not_leaseholder(false));
        }
        *is_heard = true;
        if !self.hear(&request) {
            return self.answer_to_gone(&request).await;
        }
        let Request { gateway, txn, expected, objects, body: Some(body), .. } = request else {
            return Err(malformed());
        };
        if self.keys.as_ref().is_some_and(|keys| !keys.are_asked_for(&body))
            && !injected!(self.faults, any_keys)
        {
            // A range was split apart, and the gateway does not know it yet.
            return Ok(self.elsewhere());
        }
        let expected = expected.map(Watch::from);
        let never = CancelToken::default();
        // Points are also read as a step, behind locks.
        let is_step = txn.is_some_and(|txn| txn.step > 0);
        let sees_own_intents = match &body {
            Body::Points(points) => !is_step && points.own.is_some(),
            Body::Chunk(chunk) => chunk.own.is_some(),
            Body::Refresh(refresh) => refresh.has_intents,
            _ => false,
        };
        let holder = if sees_own_intents { self.holder_of(gateway, txn) } else { None };
        if sees_own_intents && holder.is_none() {
            return Ok(Outcome::NoSession(Done {}));
        }
        let looked = match body {
            Body::Announce(_) => {
                return Ok(Outcome::TakenUp(wire::TakenUp { txns: self.gateways.taken_up(gateway) }));
            }
            Body::Points(points) if !is_step => self.serve_points(points, holder, &never).await,
            Body::Chunk(chunk) => self.serve_chunk(chunk, holder, &never).await,
            Body::Refresh(refresh) => self.serve_refresh(refresh, holder, &never).await,
            Body::Draw(_) | Body::DrawOver(_) => {
                let drawn = self.draw().await?;
                self.confirm_read(drawn, &never).await.map(|()| Outcome::Drawn(drawn.0))
            }
            Body::AskWatch(_) => return self.ask_watch(gateway.node).await.map(|_| DONE),
            Body::Warn(warn) => {
                return self.heed(gateway.node, &warn, &never).await.map(|drawn| Outcome::Drawn(drawn.0));
            }
            Body::Follow(known) => return self.serve_follow(known.into()).await.map(Outcome::Followed),
            Body::Sequences(batch) => {
                let responses = self.serve_sequences(&batch.requests, &never).await?;
                return Ok(Outcome::Sequences(SequenceResponses { responses }));
            }
            Body::AskLocks(_) => return Ok(Outcome::Locks(self.locks.list().into())),
            Body::Merge(merge) => return self.merge(&merge.key).await.map(|()| DONE),
            Body::FindCommit(find) if find.lease >= self.lease.sequence => {
                return Ok(self.not_leaseholder(false));
            }
            Body::FindCommit(find) => {
                // Who asks does not go on with it.
                self.bar_tries(&find.identity.anchor);
                self.stop_laying(&TxnIdentity::try_from(&find.identity)?.txn_id).await?;
                let found = self.find_commit(&find.identity).await?;
                return self.confirm_newest(&never).await.map(|()| found);
            }
            Body::AskOutcome(asked) => {
                let identity = TxnIdentity::try_from(&asked.identity)?;
                self.bar_tries(&identity.anchor);
                if asked.is_urgent && !injected!(self.faults, answer_undecided) {
                    self.stop_laying(&identity.txn_id).await?;
                }
                return self.outcome_of(&identity).await.map(Outcome::Ended);
            }
            Body::AskIntents(asked) => return self.answer_for_intents(&asked).await.map(Outcome::AreThere),
            Body::Conclude(told) => return self.take_conclusions(&told.words).await.map(|()| DONE),
            Body::Split(split) => return self.split(&split.key).await.map(|()| DONE),
            Body::SplitApart(split) => {
                return self.split_apart(&split.key, Boundary::Asked).await.map(|()| DONE);
            }
            Body::Regroup(regroup) => return self.regroup(&regroup).await.map(|()| DONE),
            Body::Cede(to) => return self.cede(to).await.map(|()| DONE),
            Body::Clear(wire::Clear { span, given_up }) => {
                return garbage::clear(self, &[(span.start, span.end)], Timestamp(given_up))
                    .await
                    .map(|()| DONE);
            }
            Body::DropBoundary(at) => return garbage::drop_boundary(self, &at.key).await.map(|()| DONE),
            Body::Cancel(cancel) => {
                let txn = TxnRef { number: cancel.number, ..TxnRef::default() };
                if let Lookup::Session(session) = self.gateways.session(gateway, txn, None) {
                    session.cancel(cancel.step);
                }
                return Ok(DONE);
            }
            step => {
                let txn = txn.ok_or_else(malformed)?;
                return self.serve_step(gateway, txn, step, objects.unwrap_or_default(), expected).await;
            }
        }?;
        self.expect(gateway.node, expected)?;
        Ok(looked)
    }

    /// Takes note of what a request announces; false: its gateway was taken for dead.
    pub(crate) fn hear(self: &Arc<Leaseholder>, request: &Request) -> bool {
        let nanos = self.store.env().clock.monotonic_nanos();
        let Some(over) = self.gateways.announce(request, &self.live, nanos) else { return false };
        self.end_sessions(over);
        true
    }

    /// To a gateway that was taken for dead, and lives. Its transactions were ended, but a commit may have taken effect
    /// before, and its answer have been lost: so that is looked for. Where it is not found it never takes effect.
    async fn answer_to_gone(&self, request: &Request) -> Result<Outcome, TxnError> {
        let identity = match &request.body {
            Some(Body::Commit(commit)) => &commit.identity,
            Some(Body::CommitIntents(commit)) => &commit.identity,
            Some(Body::Decide(decide)) => &decide.identity,
            _ => return Ok(Outcome::GatewayGone(Done {})),
        };
        self.gateways.closed(request.gateway, request.txn.ok_or_else(malformed)?.number).await;
        match self.find_commit(identity).await? {
            Outcome::NoSession(_) => Ok(Outcome::GatewayGone(Done {})),
            found => Ok(found),
        }
    }

    /// Fails where a plan for the snapshot that was just drawn or moved was made under another watch.
    pub fn expect(&self, node: NodeId, expected: Option<Watch>) -> Result<(), TxnError> {
        let is_so = expected.is_none_or(|expected| self.watched.is(node, expected));
        if is_so { Ok(()) } else { Err(TxnError::Stale) }
    }

    /// What others than the gateway of `node` have committed into the watched span by now.
    pub async fn ask_watch(&self, node: NodeId) -> Result<Watch, TxnError> {
        let never = CancelToken::default();
        let watch = self.unless_over(&never, self.watched.settled(node)).await?;
        self.confirm_newest(&never).await?;
        Ok(watch)
    }

    /// What was committed into the followed span, once it is not what is known somewhere.
    pub async fn follow(&self, known: Watch) -> Result<u64, TxnError> {
        let known = (known.lease == self.lease.sequence).then_some(known.count);
        self.unless_over(&CancelToken::default(), self.followed.beyond(known)).await
    }

    /// The same, or after a while what is known: its asker may be gone, and a node carries out only so many calls at a time.
    async fn serve_follow(&self, known: Watch) -> Result<u64, TxnError> {
        tokio::select! {
            biased;
            count = self.follow(known) => count,
            () = self.store.env().runtime.sleep(FOLLOW_FOR) => Ok(known.count),
        }
    }

    /// Draws a snapshot: above all that was acknowledged before, if the lease lasts.
    pub(crate) async fn draw(&self) -> Result<Timestamp, TxnError> {
        self.store.now().await.map_err(no_timestamp)
    }

    async fn drawn_unless_given(&self, read_ts: u64) -> Result<Timestamp, TxnError> {
        if read_ts == 0 { self.draw().await } else { Ok(Timestamp(read_ts)) }
    }

    /// The node's clock passes `seen`, and its durable bound does: a later lease begins above it.
    pub(super) async fn pass(&self, seen: Timestamp) -> Result<(), TxnError> {
        if !self.store.observe(seen) {
            return Err(clock_too_far_ahead());
        }
        let hlc = self.store.hlc();
        while hlc.bound() <= seen {
            self.store.now().await.map_err(no_timestamp)?;
        }
        Ok(())
    }

    /// The intents of a transaction that looks at something.
    fn holder_of(&self, gateway: Gateway, txn: Option<TxnRef>) -> Option<Arc<IntentHolder>> {
        match self.gateways.session(gateway, txn?, None) {
            Lookup::Session(session) => session.holder(),
            _ => None,
        }
    }

    async fn serve_points(
        &self,
        points: wire::Points,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<Outcome, TxnError> {
        let view = points.own.unwrap_or_default();
        let ignored = view.ignored();
        let intents = holder.as_ref().map(|holder| SeenIntents { holder, ignored: &ignored, seq: view.seq });
        let own = Own { holder: holder.as_ref(), ..Own::default() };
        let read_ts = self.drawn_unless_given(points.read_ts).await?;
        let (mut found, mut bytes, mut value) = (Vec::with_capacity(points.keys.len()), 0, Vec::new());
        for key in &points.keys {
            let written = intents.map(|intents| self.seen_intent(intents, key)).transpose()?.flatten();
            let hash = KeyHash::of(key);
            let point = if let Some(written) = written {
                FoundPoint { value: written.value().cloned(), stamp: 0, is_own: true }
            } else if points.searches && self.is_passed(key, hash, read_ts) {
                FoundPoint::default()
            } else {
                let read = self.read_point(key, hash, read_ts, own, cancel, &mut value).await?;
                let value = read.exists.then(|| Bytes::copy_from_slice(&value));
                FoundPoint { value, stamp: read.stamp.0, is_own: false }
            };
            bytes += point.value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD;
            if bytes > ANSWER_BYTES && !found.is_empty() {
                break;
            }
            found.push(point);
        }
        self.confirm_read(read_ts, cancel).await?;
        Ok(Outcome::Points(FoundPoints { points: found, read_ts: read_ts.0 }))
    }

    async fn serve_chunk(
        self: &Arc<Leaseholder>,
        chunk: wire::Chunk,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<Outcome, TxnError> {
        let wire::Chunk { span, reverse, read_ts, own: view, max_rows, goes_on_alone, searches } = chunk;
        let view = view.unwrap_or_default();
        let ignored = view.ignored();
        let intents = holder.as_ref().map(|holder| SeenIntents { holder, ignored: &ignored, seq: view.seq });
        let read_ts = self.drawn_unless_given(read_ts).await?;
        let passed = if searches {
            self.admit_search((&span.start, &span.end), read_ts, holder.as_ref(), cancel).await?
        } else {
            let own = Own { holder: holder.as_ref(), ..Own::default() };
            self.admit_scan(&span.start, &span.end, read_ts, own, cancel).await?;
            Passed::default()
        };
        let mut filling = Filling::new(max_rows);
        let mut row = |key: &[u8], value: &[u8]| passed.has(key) || filling.take(key, value);
        let nothing = std::iter::empty();
        let read = self.scan_chunk((&span.start, &span.end), reverse, read_ts, intents, nothing, &mut row)?;
        let has_more = goes_on_alone && read.resume.is_some();
        let applied = if has_more { self.applied_for(&span, read_ts)? } else { Vec::new() };
        self.confirm_read(read_ts, cancel).await?;
        Ok(Outcome::Rows(Rows { rows: filling.rows, resume: read.resume, read_ts: read_ts.0, applied }))
    }

    /// With which entries a replica has all that a scan at `read_ts` sees of a span, which was admitted. None: some of it is not
    /// where versions stand yet.
    fn applied_for(&self, span: &wire::Span, read_ts: Timestamp) -> Result<Vec<AppliedEntry>, TxnError> {
        if !self.holders.committed(&span.start, &span.end, read_ts).is_empty() {
            return Ok(Vec::new());
        }
        let ranges = self.store.ranges();
        let over = ranges.over(&span.start, &span.end).unwrap_or_default();
        let applied = over.iter().map(|range| {
            let index = self.store.applied(range.range)?.unwrap_or(u64::MAX);
            Ok(AppliedEntry { range: range.range, index })
        });
        applied.collect()
    }

    async fn serve_refresh(
        &self,
        refresh: wire::Refresh,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<Outcome, TxnError> {
        let mut reads = ReadSet::default();
        self.add_reads(&mut reads, &refresh.reads);
        let own = Own { holder: holder.as_ref(), ..Own::default() };
        let span = (Timestamp(refresh.after), Timestamp(refresh.upto));
        self.refresh(&mut reads, span, own, cancel, |_| false).await?;
        let stamps = (0..reads.point_count()).map(|index| reads.point(index).stamp.0);
        Ok(Outcome::Stamps(Stamps { stamps: stamps.collect() }))
    }

    /// A step of a transaction, in its turn.
    async fn serve_step(
        self: &Arc<Leaseholder>,
        gateway: Gateway,
        txn: TxnRef,
        body: Body,
        objects: Objects,
        expected: Option<Watch>,
    ) -> Result<Outcome, TxnError> {
        // A commit or a load that may have been carried out under an earlier lease begins nothing.
        let begins = match &body {
            Body::Commit(commit) => commit.lease == self.lease.sequence,
            Body::Load(load) => load.lease == self.lease.sequence,
            Body::CommitIntents(_) | Body::Decide(_) | Body::End(_) => false,
            _ => true,
        };
        let begin = || Requester { owner: self.new_owner(), session: txn.session, node: gateway.node };
        let session = match self.gateways.session(gateway, txn, if begins { Some(&begin) } else { None }) {
            Lookup::Session(session) => session,
            Lookup::Answered(answer) => return Ok(answer),
            Lookup::Nothing => return self.without_session(gateway, txn, &body).await,
        };
        let (mut kept, cancel) = match session.begin(txn.step, txn.lease == self.lease.sequence).await {
            Begun::Step(kept, cancel) => (kept, cancel),
            Begun::Answered(answer) => return Ok(answer),
            Begun::Refused => return self.without_session(gateway, txn, &body).await,
            Begun::Missing => {
                self.end_sessions(self.gateways.lost(gateway, txn.number).into_iter().collect());
                return self.without_session(gateway, txn, &body).await;
            }
        };
        let is_last = body.is_last();
        if !matches!(body, Body::Settle(_) | Body::Decide(_) | Body::End(_)) {
            // The transaction goes on otherwise.
            self.give_up_prepared(&mut kept);
            if std::mem::take(&mut kept.is_settled) {
                self.locks.set_settled(session.who.owner, false);
            }
        }
        let is_commit = matches!(body, Body::Commit(_));
        let patience = Patience { cancel: &cancel, timeout: txn.lock_timeout.map(Duration::from_micros) };
        let mut step =
            StepUnderWay { session: &session, kept: &mut kept, patience, node: gateway.node, expected };
        let prepared = self.take_objects(&mut step, objects).await;
        let taken = match body {
            _ if prepared.is_err() => prepared.map(|()| DONE),
            Body::Lock(lock) => self.take_lock(step, lock).await,
            Body::Points(points) => {
                self.serve_points(points, step.session.holder(), step.patience.cancel).await
            }
            Body::LockSome(some) => self.take_some(step, some).await,
            Body::Release(release) => self.take_release(step, release).await,
            Body::Stage(stage) => {
                self.add_reads(&mut step.kept.reads, &stage.reads);
                Ok(DONE)
            }
            Body::WriteIntents(request) => self.take_intents(step, request).await,
            Body::Commit(commit) => self.take_commit(step, commit).await,
            Body::CommitIntents(commit) => self.take_commit_of_intents(step, commit).await,
            Body::Prepare(prepare) => self.take_preparation(step, prepare).await,
            Body::Settle(settle) => self.take_settlement(step, settle).await,
            Body::Decide(decide) => self.take_decision(step, decide).await,
            Body::End(end) => self.take_end(step, end).await,
            Body::CollectGarbage(collect) => {
                let spans = collect.spans.into_iter().map(|span| (span.start, span.end));
                garbage::collect(self, &spans.collect::<Vec<_>>(), collect.retention_micros, &cancel)
                    .await
                    .map(|()| DONE)
            }
            Body::Load(wire::LoadEntries { load, others_upto, .. }) => {
                let at = (load.ts != 0).then_some(Timestamp(load.ts));
                Box::pin(self.load(load, Timestamp(others_upto), at)).await.map(|()| DONE)
            }
            _ => Err(malformed()),
        };
        if taken.is_err() && self.is_over() {
            // Its session is void, and the next leaseholder will say what has become of it.
            self.end_session(&session, kept).await;
            session.over(None);
            return taken;
        }
        let leaves_session = taken.is_err() && leaves_session(txn, is_commit);
        let answer = taken.unwrap_or_else(|error| Outcome::Failed(error.into()));
        if is_last && !leaves_session {
            self.end_session(&session, kept).await;
            session.over(Some(answer.clone()));
            self.gateways.ended(gateway, txn, answer.clone());
        } else {
            session.done(kept, answer.clone());
        }
        Ok(answer)
    }

    /// What can be said of a step whose session is not there (any more).
    async fn without_session(&self, gateway: Gateway, txn: TxnRef, body: &Body) -> Result<Outcome, TxnError> {
        match body {
            Body::Commit(commit) => self.find_commit(&commit.identity).await,
            Body::CommitIntents(commit) => self.find_commit(&commit.identity).await,
            Body::Decide(decide) => self.find_commit(&decide.identity).await,
            Body::End(end) if end.confirm_at == 0 => {
                // Whatever of it is still under way will find that it has ended.
                self.gateways.ended(gateway, txn, DONE);
                Ok(DONE)
            }
            _ => Ok(Outcome::NoSession(Done {})),
        }
    }

    /// What became of a commit that is not under way here as a step (R7). Its command may be, where whoever waited for it
    /// was canceled: that one has latched the anchor, or is of a transaction with intents that somebody ends.
    async fn find_commit(&self, identity: &Identity) -> Result<Outcome, TxnError> {
        let TxnIdentity { txn_id, anchor, start_ts } = TxnIdentity::try_from(identity)?;
        if !self.has_key(&anchor) {
            return Ok(self.elsewhere());
        }
        let ambiguous = |error: TxnError| TxnError::Ambiguous(error.to_string());
        if let Some(holder) = self.holders.find(&txn_id).filter(|holder| holder.is_ending()) {
            holder.has_come(Until::Decided).await;
            if holder.is_lost() {
                return Err(ambiguous(self.outcome_unknown()));
            }
        }
        let (hash, never) = (KeyHash::of(&anchor), CancelToken::default());
        self.wait_for_writer_of(&anchor, hash, &never).await.map_err(ambiguous)?;
        let mut marker = Vec::new();
        if self.engine().get(
            Cf::Local,
            &local_keys::commit_marker(&anchor, start_ts, &txn_id),
            &mut marker,
        )? {
            return Ok(Outcome::Committed(local_keys::parse_commit_marker_value(&marker)?.0));
        }
        // Asked after the look: a filter drops markers at or below a threshold that is known here.
        if start_ts <= self.store.thresholds().marker {
            let reason = "it was asked for again too late";
            return Err(TxnError::Ambiguous(reason.into()));
        }
        Ok(Outcome::NoSession(Done {}))
    }

    /// Locks objects. They stay locked, also where what was planned with them is not to be done.
    async fn take_objects(&self, step: &mut StepUnderWay<'_>, objects: Objects) -> Result<(), TxnError> {
        for lock in objects.locks {
            let (hash, strength) = (KeyHash::of(&lock.key), lock.strength()?);
            self.take_key(step, lock.key, hash, strength).await?;
        }
        self.expect(step.node, objects.expected.map(Watch::from))
    }

    async fn take_key(
        &self,
        step: &mut StepUnderWay<'_>,
        key: Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Result<(), TxnError> {
        if step.kept.locks.are_enough(&key, hash, strength) {
            return Ok(());
        }
        let (who, holder) = (step.session.who, step.session.holder());
        let taken = self.lock(who, holder.as_ref(), &key, hash, strength, step.patience).await?;
        if let Some(taken) = taken {
            taken.keep();
        }
        step.kept.locks.took(key, hash, strength, 0);
        Ok(())
    }

    async fn take_lock(&self, mut step: StepUnderWay<'_>, lock: wire::Lock) -> Result<Outcome, TxnError> {
        let wire::Lock { key, strength, read } = lock;
        let hash = KeyHash::of(&key);
        let strength = LockStrength::from_number(strength).ok_or_else(malformed)?;
        self.take_key(&mut step, key.clone(), hash, strength).await?;
        let holder = step.session.holder();
        let locks = &mut step.kept.locks;
        let Some(read) = read else { return Ok(DONE) };
        let draws = read.read_ts == 0;
        let mut read_ts = self.drawn_unless_given(read.read_ts).await?;
        if let (Some(holder), Some(view)) = (&holder, &read.own) {
            let own = SeenIntents { holder, ignored: &view.ignored(), seq: view.seq };
            if let Some(written) = self.seen_intent(own, &key)? {
                let value = written.value().cloned();
                self.confirm_read(read_ts, step.patience.cancel).await?;
                self.expect(step.node, step.expected.filter(|_| draws))?;
                let own = Locked { value, is_own: true, read_ts: read_ts.0, ..Locked::default() };
                return Ok(Outcome::Locked(own));
            }
        }
        // Above every version that is there, and below every one that could come if the lock were lost.
        let upto = self.store.hlc().last();
        let mut value = Vec::new();
        let mut found = self.read_locked(&key, hash, read_ts, &mut value)?;
        if found.newer && read.may_move {
            (read_ts, found.newer) = (self.draw().await?, false);
        }
        self.confirm_newest(step.patience.cancel).await?;
        self.expect(step.node, step.expected.filter(|_| draws))?;
        let value = found.exists.then(|| Bytes::from(value));
        // As the gateway does ([`crate::Txn::get_locked`]).
        if !found.newer && strength != LockStrength::KEY_SHARE {
            let seen = Seen { ts: found.ts, upto, stamp: found.stamp, version: None };
            locks.saw(&key, hash, seen, value.as_ref());
        }
        let (ts, read_ts) = (found.ts.0, read_ts.0);
        let writer = if found.newer { self.committers.find(found.ts) } else { None };
        Ok(Outcome::Locked(Locked { value, ts, newer: found.newer, is_own: false, read_ts, writer }))
    }

    async fn take_some(&self, step: StepUnderWay<'_>, some: wire::LockSome) -> Result<Outcome, TxnError> {
        let wire::LockSome { keys, strength, read_ts, most, own } = some;
        let strength = LockStrength::from_number(strength).ok_or_else(malformed)?;
        let (holder, view) = (step.session.holder(), own.unwrap_or_default());
        let ignored = view.ignored();
        let own = holder.as_ref().map(|holder| SeenIntents { holder, ignored: &ignored, seq: view.seq });
        let wanted = Wanted { strength, read_ts: Timestamp(read_ts), most, seq: 0 };
        let (who, locks, cancel) = (step.session.who, &mut step.kept.locks, step.patience.cancel);
        let locked = self.lock_some(who, own, locks, &keys, wanted, cancel).await?;
        let locked =
            locked.into_iter().map(|(position, seen)| LockedOne { position, seen: seen.map(|ts| ts.0) });
        Ok(Outcome::LockedSome(LockedSome { locked: locked.collect() }))
    }

    async fn take_release(
        &self,
        step: StepUnderWay<'_>,
        release: wire::Release,
    ) -> Result<Outcome, TxnError> {
        let released = release.locks.into_iter().map(|ReleasedLock { key, was_seen, kept }| Released {
            hash: KeyHash::of(&key),
            key,
            was_seen,
            kept: Strengths::from_bits(kept),
        });
        let (released, read_ts) = (released.collect::<Vec<_>>(), Timestamp(release.read_ts));
        let (owner, locks, cancel) = (step.session.who.owner, &mut step.kept.locks, step.patience.cancel);
        let stamps = self.let_go(owner, locks, &released, read_ts, cancel).await?;
        Ok(Outcome::Stamps(Stamps { stamps: stamps.into_iter().map(|stamp| stamp.0).collect() }))
    }

    async fn take_intents(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        request: wire::WriteIntents,
    ) -> Result<Outcome, TxnError> {
        let identity = TxnIdentity::try_from(&request.identity)?;
        let (isolation, read_ts) = (request.level().into(), Timestamp(request.read_ts));
        let who = step.session.who;
        if step.session.holder().is_none() && self.has_something_of(&identity)? {
            // A late copy of a first step: its transaction has committed under an earlier lease, and is being resolved, here or at
            // other crews. Whoever ended this session would abort what is left of it. Or the answer to that step was lost with the
            // lease, and what it has laid is still to be ended, by its span: new intents would go with it.
            return Err(changed_leaseholder());
        }
        let holder = step.session.enter(|| self.holders.enter(identity, who));
        if request.in_blocks {
            let ((rows, seq), absent, patience) =
                (block_rows(request.writes)?, request.absent, step.patience);
            let request =
                BlockRequest { holder: &holder, isolation, read_ts, rows: &rows, seq, absent, patience };
            return Ok(if self.write_blocks(request).await? { DONE } else { Outcome::KeyByKey(Done {}) });
        }
        let writes = key_writes(request.writes, &step.kept.locks, true)?;
        let keys: Vec<Bytes> = writes.iter().map(|write| write.key.clone()).collect();
        let view = request.own.unwrap_or_default();
        let (ignored, points) = (view.ignored(), Points(request.points.into()));
        let own = SeenIntents { holder: &holder, ignored: &ignored, seq: view.seq };
        let request = IntentRequest {
            holder: &holder,
            ignored: &ignored,
            points: &points,
            isolation,
            read_ts,
            writes,
            absent: request.absent.then_some(own),
            patience: step.patience,
        };
        self.write_intents(request).await?;
        self.release_flushed(who.owner, &mut step.kept.locks, |key| keys.binary_search(key).is_ok());
        Ok(DONE)
    }

    /// Whether a large transaction has intents here, or its record.
    fn has_something_of(&self, identity: &TxnIdentity) -> Result<bool, TxnError> {
        Ok(self.holders.find(&identity.txn_id).is_some()
            || self.prepared.find(&identity.txn_id).is_some()
            || self.has_key(&identity.anchor) && self.record_of(identity)?.is_some())
    }

    async fn take_commit(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        commit: wire::Commit,
    ) -> Result<Outcome, TxnError> {
        let (isolation, read_ts) = (commit.level().into(), Timestamp(commit.read_ts));
        let identity = TxnIdentity::try_from(&commit.identity)?;
        let Kept { locks, reads, is_resumed, .. } = step.kept;
        if commit.lease != self.lease.sequence && !injected!(self.faults, resume_unasked) {
            // It may have been sent under an earlier lease, and have taken effect.
            let found = self.find_commit(&commit.identity).await?;
            if !*is_resumed || matches!(found, Outcome::Committed(_)) {
                return Ok(found);
            }
        }
        let written = commit.writes.first().zip(commit.writes.last());
        self.check_unwarned(locks, written.map(|(first, last)| (&first.key, &last.key)))?;
        self.add_reads(reads, &commit.reads);
        let request = CommitRequest {
            who: step.session.who,
            node: step.node,
            identity,
            isolation,
            read_ts,
            floor: Timestamp(commit.floor),
            writes: key_writes(commit.writes, locks, false)?,
            locks: locks.iter(),
            reads: &mut *reads,
            patience: step.patience,
            answers_first: false,
        };
        let outcome = self.commit(request).await;
        if outcome.is_err() {
            // Where it begins anew with its locks, it has read nothing.
            reads.clear();
        }
        Ok(Outcome::Committed(outcome?.ts.0))
    }

    async fn take_commit_of_intents(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        commit: wire::CommitIntents,
    ) -> Result<Outcome, TxnError> {
        let (isolation, read_ts) = (commit.level().into(), Timestamp(commit.read_ts));
        // All its intents may have been refused.
        let holder = step.session.holder().ok_or_else(changed_leaseholder)?;
        let Kept { locks, reads, .. } = step.kept;
        self.check_unwarned(locks, holder.written_bounds().as_ref().map(|(first, last)| (first, last)))?;
        self.add_reads(reads, &commit.reads);
        let request = CommitIntents {
            holder: &holder,
            node: step.node,
            ignored: &intervals(&commit.ignored),
            isolation,
            read_ts,
            locks: locks.iter(),
            reads,
            patience: step.patience,
        };
        Ok(Outcome::Committed(self.commit_intents(request).await?.0))
    }

    async fn take_preparation(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        prepare: wire::Prepare,
    ) -> Result<Outcome, TxnError> {
        let wire::Prepare { commit, waits, are_laid, ignored, settle } = prepare;
        let Kept { locks, reads, prepared, .. } = step.kept;
        self.add_reads(reads, &commit.reads);
        if are_laid {
            let holder = step.session.holder().ok_or_else(changed_leaseholder)?;
            let (made, ts) = self.prepare_intents(&holder, step.node, intervals(&ignored)).await?;
            *prepared = Some(made);
            return Ok(Outcome::Prepared(ts.0));
        }
        let request = Preparation {
            who: step.session.who,
            node: step.node,
            identity: TxnIdentity::try_from(&commit.identity)?,
            isolation: commit.level().into(),
            read_ts: Timestamp(commit.read_ts),
            floor: Timestamp(commit.floor),
            writes: key_writes(commit.writes, locks, false)?,
            reads: &*reads,
            manner: match &settle {
                Some(settle) => Manner::At(Timestamp(settle.commit_ts)),
                None if waits => Manner::Waiting,
                None => Manner::AtOnce,
            },
            patience: step.patience,
        };
        let outcome = self.prepare(request).await;
        if !matches!(outcome, Ok(Some(_))) {
            // They come again with the next attempt.
            reads.clear();
        }
        let Some((made, ts)) = outcome? else { return Ok(Outcome::Prepared(0)) };
        *prepared = Some(made);
        if let Some(settle) = settle {
            self.take_settlement(step, *settle).await?;
        }
        Ok(Outcome::Prepared(ts.0))
    }

    async fn take_settlement(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        settle: wire::Settle,
    ) -> Result<Outcome, TxnError> {
        let isolation = settle.level().into();
        let Kept { locks, reads, prepared, is_settled, .. } = step.kept;
        if settle.lays && prepared.is_none() {
            return Err(changed_leaseholder());
        }
        *is_settled = true;
        self.locks.set_settled(step.session.who.owner, true);
        self.add_reads(reads, &settle.reads);
        let request = Settlement {
            isolation,
            read_ts: Timestamp(settle.read_ts),
            commit_ts: Timestamp(settle.commit_ts),
            locks: locks.iter(),
            reads: &mut *reads,
            lays: settle.lays,
            staging: settle.staging,
            patience: step.patience,
        };
        let settled = self.settle(prepared.as_ref(), request).await;
        // Another attempt brings its own.
        reads.clear();
        settled.map(|()| DONE)
    }

    async fn take_decision(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        decide: wire::Decide,
    ) -> Result<Outcome, TxnError> {
        let prepared = step.kept.prepared.as_ref().ok_or_else(changed_leaseholder)?;
        let elsewhere =
            decide.elsewhere.into_iter().map(|wire::Span { start, end }| RecordSpan { start, end });
        let committed = self.decide(prepared, elsewhere.collect(), step.patience.cancel).await?;
        Ok(Outcome::Committed(committed.0))
    }

    /// What was prepared is of no use any more.
    fn give_up_prepared(self: &Arc<Leaseholder>, kept: &mut Kept) {
        if let Some(prepared) = kept.prepared.take() {
            self.leave_prepared(&prepared, Timestamp::ZERO);
            kept.reads.clear();
        }
    }

    async fn take_end(
        self: &Arc<Leaseholder>,
        step: StepUnderWay<'_>,
        end: wire::End,
    ) -> Result<Outcome, TxnError> {
        if let Some(prepared) = &step.kept.prepared {
            self.leave_prepared(prepared, Timestamp(end.committed));
        }
        if end.confirm_at != 0 {
            let (locks, cancel) = (step.kept.locks.iter(), step.patience.cancel);
            self.confirm_locks(locks, Timestamp(end.confirm_at), cancel).await?;
        }
        Ok(DONE)
    }

    pub(super) fn end_sessions(self: &Arc<Leaseholder>, sessions: Vec<Arc<Session>>) {
        for session in sessions {
            let leaseholder = Arc::clone(self);
            let task = async move {
                if let Some(kept) = session.close().await {
                    leaseholder.end_session(&session, kept).await;
                }
            };
            self.errands.spawn("end of a session", Box::pin(task));
        }
    }

    /// Nothing of a session is left: intents that no commit has decided about are aborted, locks go.
    async fn end_session(self: &Arc<Leaseholder>, session: &Session, kept: Kept) {
        if let Some(prepared) = &kept.prepared {
            self.conclude_prepared(prepared, Timestamp::ZERO).await;
        }
        if let Some(holder) = session.holder()
            && let Some(done) = self.abort_intents(&holder)
        {
            // A closed channel: the node is stopping, and recovery aborts.
            let _ = done.await;
        }
        let locks = kept.locks.iter().map(|lock| (&lock.key, lock.hash));
        self.locks.release_all(session.who.owner, locks);
    }

    /// Keys that `is_flushed` says were written as intents: the transaction's exclusive locks on them go,
    /// save those that others wait for.
    pub fn release_flushed(
        &self,
        owner: super::lock_table::Owner,
        locks: &mut HeldLocks,
        is_flushed: impl Fn(&Bytes) -> bool,
    ) {
        locks.retain(|lock| {
            let flushed = lock.strengths().allow_writing() && is_flushed(&lock.key);
            !flushed || !self.locks.release_unless_awaited(owner, &lock.key, lock.hash)
        });
    }
}
