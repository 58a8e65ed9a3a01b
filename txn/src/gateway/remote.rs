//! The way to a leaseholder on another node: requests are sent until they are answered, or for as long
//! as there is hope ([`crate::wire`]).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::Load;
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{LeaseChanges, RangeId, Store};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{Notify, oneshot};

use super::follower::{self, Near};
use super::held_locks::HeldLocks;
use super::open_sessions::{OpenSessions, SentStep, leaves_session};
use crate::crews::Duty;
use crate::errands::Errands;
use crate::leaseholder::admit::unless_canceled;
use crate::leaseholder::commit::{TxnIdentity, changed_leaseholder};
use crate::leaseholder::live::{LiveTxns, Pin};
use crate::leaseholder::propose::{GRACE, given_up, no_timestamp};
use crate::leaseholder::watched::Watch;
use crate::wire::convert::malformed;
use crate::wire::{
    Announce, Answer, Body, CallError, Cancel, Chunk, Draw, End, FindCommit, Gateway, Identity, LoadEntries,
    MAX_MESSAGE_BYTES, NodeId, NotLeaseholder, Objects, Outcome, Remote, Request, Rows, Span, Tell, Told,
    TxnRef, WIRE_VERSION, WatchRef,
};
use crate::{CancelToken, TxnError};

/// A request that fails is sent again for so long.
const PATIENCE: Duration = Duration::from_secs(10);

/// Pauses between sending a request again.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// A cancellation is sent again until what it cancels is answered, or nobody waits for that any more: longer than the
/// leaseholder waits for what it has under way, as it can tell more.
const CANCEL_EVERY: Duration = Duration::from_millis(100);
const CANCEL_FOR: Duration = GRACE.saturating_mul(2);

/// How often the background announces. Who says nothing for longer is taken for dead
/// ([`crate::leaseholder::tenure`]).
const ANNOUNCE_EVERY: Duration = Duration::from_millis(500);

/// In the place of an announcement that may not have arrived: it differs from any, so that one is made again.
const UNHEARD: (u64, u64) = (u64::MAX, u64::MAX);

/// Maximum age of the confirmation that [`crate::Txn::keep_locks`] relies on.
pub const LOCK_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// For so long a node is waited for that has left the last question unanswered: as a rule enough for one that is back.
const BRIEFLY: Duration = Duration::from_millis(20);

/// A crew's leaseholder on another node, and what all transactions of this node's gateway share towards it.
pub struct RemoteLeaseholder {
    /// This node's.
    pub store: Arc<Store>,
    /// The range whose lease it has.
    captain: RangeId,
    remote: Arc<dyn Remote>,
    /// This node's.
    pub(crate) errands: Errands,
    /// This node.
    node: NodeId,
    incarnation: AtomicU64,
    hints: Hints,
    /// The node that has the lease, as far as known.
    leaseholder: AtomicU64,
    /// A new one has asked for the sessions.
    gathered: Notify,
    /// Nodes that may have it.
    contacts: Mutex<Vec<NodeId>>,
    /// Those that have not answered when they were [asked](RemoteLeaseholder::ask_node) last.
    mute: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The newest that answers have told.
    watch: Mutex<Watch>,
    announcements: AtomicU64,
    /// What was announced last: oldest read and oldest transaction.
    announced: Mutex<(u64, u64)>,
    announcing: Duty,
    /// The next announcement is due at once.
    is_due: Arc<Notify>,
    /// Monotonic time until which the lease need not be [confirmed](RemoteLeaseholder::confirm).
    believed_until: AtomicU64,
    sessions: Mutex<OpenSessions>,
    gc_threshold: AtomicU64,
    follower_reads: AtomicU64,
    /// Commits that were given up, and may yet arrive.
    strays: AtomicU64,
    stray_ended: Notify,
    /// Read timestamps in use here.
    pub live: LiveTxns,
    /// Among them, the oldest that is in use in any crew.
    lasting: Mutex<Option<Pin>>,
}

/// How a gateway finds the leaseholder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hints {
    /// This node's store knows who leads the range, by its replica or by what it has heard.
    OfStore,
    /// Presumably it is this one; another one that is asked tells more.
    Only(NodeId),
}

/// An answer.
pub struct Reply {
    /// Sequence of the lease under which it was given.
    pub lease: u64,
    /// What others have committed into the watched span.
    pub watch: Watch,
    /// [`Answer::lacks_keys`].
    pub lacks_keys: bool,
    /// [`Answer::since`].
    pub since: Timestamp,
    /// How it went; never a failure, nor a request that was not executed.
    pub outcome: Outcome,
}

/// Why there is none.
enum Failed {
    /// The leaseholder says that it failed in this way.
    With(TxnError),
    /// It refuses the request before it looks at it: the session is as it was.
    Unheard(TxnError),
    /// Not sent, because it is too large.
    TooLarge(TxnError),
    /// It was refused: not executed.
    NoSession,
    /// The same, as the keys are another crew's by now. A commit may have taken effect before.
    Elsewhere,
    /// Certainly not executed.
    NotSent(String),
    /// Perhaps executed.
    Unknown(String),
    /// The same: it was canceled, and not answered in time.
    GivenUp,
}

impl From<Failed> for TxnError {
    fn from(failed: Failed) -> TxnError {
        match failed {
            Failed::With(error) | Failed::Unheard(error) | Failed::TooLarge(error) => error,
            Failed::NoSession | Failed::Elsewhere => changed_leaseholder(),
            Failed::NotSent(reason) | Failed::Unknown(reason) => TxnError::Unavailable(reason),
            Failed::GivenUp => TxnError::Canceled,
        }
    }
}

impl RemoteLeaseholder {
    /// Towards the leaseholder, wherever it is.
    pub(crate) async fn new(
        store: Arc<Store>,
        remote: (Arc<dyn Remote>, Errands),
        node: NodeId,
        hints: Hints,
    ) -> Result<Arc<RemoteLeaseholder>, TxnError> {
        let incarnation = store.now().await.map_err(no_timestamp)?.0;
        let leaseholder = match hints {
            Hints::OfStore => store.leaseholder_hint(FIRST_RANGE).unwrap_or(node),
            Hints::Only(leaseholder) => leaseholder,
        };
        Ok(RemoteLeaseholder::begin(store, remote, (node, incarnation), (FIRST_RANGE, hints, leaseholder)))
    }

    /// Towards the leaseholder of another captain's crew.
    pub fn beside(&self, captain: RangeId) -> Arc<RemoteLeaseholder> {
        let (store, remote) = (Arc::clone(&self.store), (Arc::clone(&self.remote), self.errands.clone()));
        let leaseholder = store.leaseholder_hint(captain).unwrap_or(self.node);
        let gateway = (self.node, self.gateway().incarnation);
        let link = RemoteLeaseholder::begin(store, remote, gateway, (captain, self.hints, leaseholder));
        link.set_contacts(self.contacts());
        link
    }

    fn begin(
        store: Arc<Store>,
        (remote, errands): (Arc<dyn Remote>, Errands),
        (node, incarnation): (NodeId, u64),
        (captain, hints, leaseholder): (RangeId, Hints, NodeId),
    ) -> Arc<RemoteLeaseholder> {
        let link = Arc::new(RemoteLeaseholder {
            remote,
            errands,
            captain,
            node,
            hints,
            incarnation: AtomicU64::new(incarnation),
            leaseholder: AtomicU64::new(leaseholder),
            gathered: Notify::new(),
            contacts: Mutex::default(),
            mute: Arc::default(),
            watch: Mutex::default(),
            announcements: AtomicU64::new(0),
            // On a cluster it differs from all that can be. So a leaseholder hears of this life, and ends what the last one has left.
            announced: Mutex::new((0, u64::from(store.is_alone()))),
            announcing: Duty::default(),
            is_due: Arc::default(),
            believed_until: AtomicU64::new(0),
            sessions: Mutex::default(),
            gc_threshold: AtomicU64::new(0),
            follower_reads: AtomicU64::new(0),
            strays: AtomicU64::new(0),
            stray_ended: Notify::new(),
            live: LiveTxns::default(),
            lasting: Mutex::default(),
            store,
        });
        link.keep_announcing();
        link
    }

    /// Has the background announce until the crew has ended, unless it does.
    pub(crate) fn keep_announcing(self: &Arc<RemoteLeaseholder>) {
        if self.announcing.take() {
            let task = announce(Arc::downgrade(self), Arc::clone(&self.is_due));
            self.store.env().runtime.spawn("announcements", Box::pin(task));
        }
    }

    /// Has the leaseholder collect nothing that is read at `oldest` (zero: nothing is), until this is called again ([`super::snapshots`]).
    pub(super) fn keep_readable(&self, oldest: Timestamp) {
        let mut lasting = self.lasting.lock();
        *lasting = self.live.announce(lasting.take(), oldest);
        let (announced, _) = *self.announced.lock();
        if !oldest.is_zero() && (announced == 0 || announced > oldest.0) {
            self.is_due.notify_one();
        }
    }

    /// The range whose lease it has.
    pub fn captain(&self) -> RangeId {
        self.captain
    }

    /// Whether it is known here that the crew is no more.
    pub fn has_ended(&self) -> bool {
        self.captain != FIRST_RANGE && self.store.known().has_ended(self.captain)
    }

    /// The nodes that may have the lease.
    pub fn set_contacts(&self, nodes: Vec<NodeId>) {
        *self.contacts.lock() = nodes;
    }

    /// The nodes that may have the lease.
    pub fn contacts(&self) -> Vec<NodeId> {
        self.contacts.lock().clone()
    }

    /// The newest lease that is known here.
    pub fn newest_lease(&self) -> u64 {
        self.watch().lease.max(self.sessions.lock().fence())
    }

    /// Asks the gateway of `node` for its sessions, for the leaseholder of `lease`, which is on this node. `None`: it does
    /// not answer.
    pub async fn ask_for_sessions(&self, node: NodeId, lease: u64) -> Option<Bytes> {
        if node == self.node {
            return Some(self.tell(node, lease, false));
        }
        let (here, is_apart) = (self.store.ranges(), self.store.known().captains().len() > 1);
        let crew = here.iter().filter(|range| is_apart && range.captain() == self.captain);
        let ranges = crew.map(|range| (**range).clone()).collect();
        let mut request = request_of(None, Body::Tell(Tell { lease, ranges }));
        let encoded = self.encode(&mut request, self.gateway());
        self.remote.call(node, encoded).await.ok()
    }

    /// Asks another node something, whatever it leads. `None`: it does not answer.
    pub async fn ask_node(&self, node: NodeId, body: Body) -> Option<Outcome> {
        let request = request_of(None, body);
        let request = Request { version: WIRE_VERSION, gateway: self.gateway(), ..request };
        let (remote, mute) = (Arc::clone(&self.remote), Arc::clone(&self.mute));
        let call = async move {
            let Ok(answer) = remote.call(node, request.encode_to_vec().into()).await else {
                mute.lock().insert(node);
                return None;
            };
            mute.lock().remove(&node);
            Answer::decode(answer).ok()?.outcome
        };
        // Of a node that shares no range with this one, as one that was replaced, the store does not know whether it lives.
        let is_mute = self.mute.lock().contains(&node);
        if !is_mute || self.store.supports(node) {
            return call.await;
        }
        // An answer that comes too late still shows that it is back.
        let (runtime, (sender, outcome)) = (&self.store.env().runtime, oneshot::channel());
        let task = async move {
            // Nobody may wait any more.
            let _ = sender.send(call.await);
        };
        runtime.spawn("question to a mute node", Box::pin(task));
        tokio::select! {
            biased;
            outcome = outcome => outcome.ok().flatten(),
            () = runtime.sleep(BRIEFLY) => None,
        }
    }

    /// What sessions there are, for the leaseholder of a new lease, on `node`.
    pub fn tell(&self, node: NodeId, lease: u64, unsure: bool) -> Bytes {
        let nanos = self.store.env().clock.monotonic_nanos();
        let (gateway, sessions, oldest_txn) = {
            let mut open = self.sessions.lock();
            if lease >= open.fence() {
                self.leaseholder.store(node, Ordering::SeqCst);
            }
            let gateway = self.gateway();
            (gateway, open.tell(gateway, lease, nanos, unsure), open.oldest())
        };
        self.gathered.notify_waiters();
        if !sessions.is_empty() {
            // They outlive this lease, too, only if it is heard by then that they were taken up.
            self.is_due.notify_one();
        }
        let announcement = 1 + self.announcements.fetch_add(1, Ordering::SeqCst);
        let oldest_read = self.live.oldest().0;
        *self.announced.lock() = (oldest_read, oldest_txn);
        let told = Told { gateway, announcement, oldest_read, oldest_txn, sessions };
        let answer = Answer {
            version: WIRE_VERSION,
            now: self.store.hlc().last().0,
            outcome: Some(Outcome::Told(told)),
            ..Answer::default()
        };
        answer.encode_to_vec().into()
    }

    /// The newest watch that was told.
    pub fn watch(&self) -> Watch {
        *self.watch.lock()
    }

    /// Waits until no commit that was given up here can arrive any more. A gateway is not told of its own commits: what it reads
    /// before that may be changed behind its back.
    pub async fn await_strays(&self) -> Result<(), TxnError> {
        let mut patience = None;
        loop {
            let ended = self.stray_ended.notified();
            if self.strays.load(Ordering::SeqCst) == 0 {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = ended => {}
                () = patience.get_or_insert_with(|| self.store.env().runtime.sleep(PATIENCE)) => {
                    return Err(TxnError::Unavailable("a commit of this node is still on its way".into()));
                }
            }
        }
    }

    /// Who leads the range, as far as this node's store knows. Not one that is silent: a replica that lags, or was removed, believes in
    /// that one long after the next has made itself known here.
    fn hint(&self) -> Option<NodeId> {
        match self.hints {
            Hints::OfStore => {
                self.store.leaseholder_hint(self.captain).filter(|node| !self.store.is_silent(*node))
            }
            Hints::Only(_) => None,
        }
    }

    /// The node that requests go to, unless this node's store doubts that it leads the range.
    pub(crate) fn undoubted(&self) -> Option<NodeId> {
        self.hint().filter(|node| *node == self.leaseholder.load(Ordering::SeqCst))
    }

    /// Whether this node's store leads the captain, with its lease or not yet.
    pub(crate) fn is_led_here(&self) -> bool {
        self.hint() == Some(self.node)
            && self.store.descriptor(self.captain).is_some_and(|range| range.is_captain())
            && !self.store.is_closed()
    }

    /// `node` did not answer, or does not have the lease; it says that `told` does.
    fn turn_from(&self, node: NodeId, told: Option<NodeId>) {
        let after = |nodes: &[NodeId]| {
            let at = nodes.iter().position(|other| *other == node).map_or(0, |at| at + 1);
            nodes.get(at % nodes.len().max(1)).copied()
        };
        let next = told.or_else(|| match self.store.descriptor(self.captain) {
            Some(_) => self.hint(),
            // What was heard may be old: those who have replicas know better.
            None => after(&self.others_with_replicas()),
        });
        let next =
            next.filter(|next| told.is_some() || *next != node).or_else(|| after(&self.contacts.lock()));
        if let Some(next) = next {
            // Unless another request has found out more.
            let order = Ordering::SeqCst;
            let _ = self.leaseholder.compare_exchange(node, next, order, order);
        }
    }

    /// The nodes that have replicas of the range and are not silent, as far as is known.
    fn others_with_replicas(&self) -> Vec<NodeId> {
        let known = self.store.known();
        let stores = known.get(self.captain).into_iter().flat_map(|range| &range.replicas).map(|of| of.store);
        stores.filter(|node| *node != self.node && !self.store.is_silent(*node)).collect()
    }

    /// This gateway.
    pub fn gateway(&self) -> Gateway {
        Gateway { node: self.node, incarnation: self.incarnation.load(Ordering::SeqCst) }
    }

    /// Reads below it fail, as far as known.
    pub fn gc_threshold(&self) -> Timestamp {
        Timestamp(self.gc_threshold.load(Ordering::SeqCst))
    }

    /// Answers a look at the past from this node's own replica, if that has it.
    pub fn read_here(&self, look: &Body) -> Result<Option<Outcome>, TxnError> {
        let found = follower::read_here(&self.store, look)?;
        if found.is_some() {
            self.follower_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }

    /// What this node has of a span that is about to be scanned.
    pub fn look_near(&self, span: &Span) -> Option<Near> {
        Near::look(&self.store, span)
    }

    /// Reads a part of a scan from this node's own replicas. `None`: they do not have all of it yet; `near` goes where they never
    /// will.
    pub fn read_near(&self, near: &mut Option<Near>, chunk: &Chunk) -> Result<Option<Rows>, TxnError> {
        let Span { start, end } = &chunk.span;
        if near.as_ref().is_some_and(|near| !near.is_for(&self.store, (start, end), chunk.read_ts)) {
            *near = None;
        }
        let Some(near) = near else { return Ok(None) };
        let found = near.read(&self.store, chunk)?.filter(|_| self.confirms_near(near));
        if found.is_some() {
            self.follower_reads.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found)
    }

    /// Whether what was shown of this node's own replicas may be told. If not, the leaseholder has to be asked.
    pub fn confirms_near(&self, near: &Near) -> bool {
        near.is_unchanged(&self.store) && self.is_heard() && near.read_ts() >= self.gc_threshold()
    }

    /// Whether what is read here is certainly not collected: a threshold that rises behind a silent gateway's back may be applied
    /// here only after what it lets go has gone from another range.
    fn is_heard(&self) -> bool {
        let nanos = self.store.env().clock.monotonic_nanos();
        self.sessions.lock().is_heard(nanos)
    }

    /// Has the leaseholder show that it has the lease, unless it has lately: then this gateway knows of a new one, and whether it was
    /// given up. Not any answer shows that: one that is cut off from its quorum takes announcements and steps, but draws no snapshot.
    /// With `is_forced` an earlier confirmation does not count.
    pub async fn confirm(&self, is_forced: bool, cancel: &CancelToken) -> Result<(), TxnError> {
        let nanos = self.store.env().clock.monotonic_nanos();
        if is_forced || nanos >= self.believed_until.load(Ordering::SeqCst) {
            self.look(None, Body::Draw(Draw {}), None, cancel).await?;
            self.believed_until.fetch_max(nanos + LOCK_CHECK_INTERVAL.as_nanos() as u64, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Looks that this node's own replica has answered.
    pub fn follower_reads(&self) -> u64 {
        self.follower_reads.load(Ordering::Relaxed)
    }

    /// Asks for something that may be done twice. `txn`: the transaction whose intents are to be seen.
    pub async fn look(
        &self,
        txn: Option<TxnRef>,
        body: Body,
        expected: Option<Watch>,
        cancel: &CancelToken,
    ) -> Result<Reply, TxnError> {
        let request = Request { expected: expected.map(WatchRef::from), ..request_of(txn, body) };
        Ok(unless_canceled(cancel, self.call(None, request)).await??)
    }

    /// Has a load taken, under one lease after the other: until this returns it does no harm to take it twice.
    pub async fn load(
        self: &Arc<RemoteLeaseholder>,
        load: Load,
        others_upto: Timestamp,
    ) -> Result<(), TxnError> {
        loop {
            let lease = self.newest_lease();
            let body = Body::Load(LoadEntries { load: load.clone(), others_upto: others_upto.0, lease });
            let mut session = RemoteSession::new(Arc::clone(self), 0, None);
            match session.last_step(body, &CancelToken::default()).await {
                // With the answer the lease became known.
                Err(_) if self.newest_lease() > lease => {}
                taken => return taken.map(|_| ()),
            }
        }
    }

    /// What has become of a commit that was proposed under the lease `lease`, which is over.
    pub async fn find_commit(&self, identity: &TxnIdentity, lease: u64, cancel: &CancelToken) -> Asked {
        let body = Body::FindCommit(FindCommit { identity: identity.into(), lease });
        match unless_canceled(cancel, self.call(None, request_of(None, body))).await {
            Ok(Ok(Reply { outcome: Outcome::Committed(ts), .. })) => Asked::Committed(Timestamp(ts)),
            Ok(Err(Failed::NoSession)) => Asked::Refused,
            Ok(Err(Failed::Elsewhere)) => Asked::Elsewhere,
            _ => Asked::Unknown,
        }
    }

    /// The answer to requests that came here, where there is no leaseholder.
    pub fn refuse(&self) -> Bytes {
        let leaseholder = match self.hints {
            Hints::OfStore => self.hint(),
            Hints::Only(_) => Some(self.leaseholder.load(Ordering::SeqCst)),
        };
        refusal(&self.store, leaseholder)
    }

    /// Sends a request until it is answered, or in vain for too long. `step`: which step it is. It stays one of its gateway,
    /// even if this one goes on as a new one: there nobody knows what was taken of it before.
    async fn call(&self, step: Option<&SentStep>, mut request: Request) -> Result<Reply, Failed> {
        let env = self.store.env();
        let mut changes = self.store.lease_changes();
        let (mut failing_since, mut pause) = (None, FIRST_PAUSE);
        let (mut unknown, mut known) = (None, None);
        loop {
            let gateway = step.map_or_else(|| self.gateway(), |step| step.gateway);
            let node = self.leaseholder.load(Ordering::SeqCst);
            let encoded = self.encode(&mut request, gateway);
            if encoded.len() > MAX_MESSAGE_BYTES {
                let text = format!("a request of {} bytes exceeds the limit", encoded.len());
                return Err(Failed::TooLarge(TxnError::TooLarge(text)));
            }
            let sent_nanos = env.clock.monotonic_nanos();
            let reason = match self.ask(node, encoded, &mut changes).await {
                Ok(answer) => match self.take(node, &answer) {
                    Ok(Reply { outcome: Outcome::NotLeaseholder(not), .. }) => {
                        self.turn_from(node, not.leaseholder);
                        let reason = format!("node {node} does not hold the lease");
                        if not.was_begun {
                            unknown = Some(reason.clone());
                        }
                        reason
                    }
                    Ok(Reply { outcome: Outcome::Failed(failure), lease: 0, .. }) => {
                        return Err(unknown.map_or(Failed::Unheard(failure.into()), Failed::Unknown));
                    }
                    Ok(reply) if !self.settle(step, &reply, sent_nanos) => {
                        self.turn_from(node, None);
                        let reason = format!("node {node} has answered under an earlier lease");
                        unknown = Some(reason.clone());
                        reason
                    }
                    Ok(Reply { outcome: Outcome::GatewayGone(_), .. }) => {
                        let renewed = self.renew(gateway).await;
                        match step {
                            // It was looked for there, so it did not take effect, nor will it.
                            Some(step) if step.commits => return Err(Failed::NoSession),
                            // Whatever it did has gone with its session.
                            Some(step) if !step.binds => return Err(Failed::NoSession),
                            Some(_) => return Err(unknown.map_or(Failed::NoSession, Failed::Unknown)),
                            None => {}
                        }
                        match renewed {
                            Ok(()) => continue,
                            Err(error) => return Err(Failed::With(error)),
                        }
                    }
                    Ok(Reply { outcome: Outcome::NoSession(_), .. }) => return Err(Failed::NoSession),
                    Ok(Reply { outcome: Outcome::Elsewhere(known), .. }) => {
                        self.store.hear_of_ranges(known.ranges);
                        return Err(Failed::Elsewhere);
                    }
                    Ok(Reply { outcome: Outcome::Failed(failure), .. }) => {
                        return Err(Failed::With(failure.into()));
                    }
                    Ok(reply) => return Ok(reply),
                    Err(malformed) => {
                        unknown = Some(malformed.to_string());
                        malformed.to_string()
                    }
                },
                Err(CallError::NotSent(reason)) => {
                    self.turn_from(node, None);
                    reason
                }
                Err(CallError::Unknown(reason)) => {
                    self.turn_from(node, None);
                    unknown = Some(reason.clone());
                    reason
                }
            };
            if self.has_ended() {
                return Err(Failed::Elsewhere);
            }
            let now = env.clock.monotonic_nanos();
            let since = *failing_since.get_or_insert(now);
            if now - since > PATIENCE.as_nanos() as u64 {
                *self.announced.lock() = UNHEARD;
                return Err(unknown.map_or(Failed::NotSent(reason), Failed::Unknown));
            }
            // Who is elected, or has gathered, is about to serve, and nothing tells when it does.
            let fence = self.sessions.lock().fence();
            let news = Some((self.hint(), fence));
            if known != news {
                (known, pause) = (news, FIRST_PAUSE);
            }
            tokio::select! {
                biased;
                true = changes.changed() => {
                    if let Some(leaseholder) = self.hint() {
                        self.leaseholder.store(leaseholder, Ordering::SeqCst);
                    }
                }
                () = env.runtime.sleep(pause) => {}
            }
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }

    /// Sends a request once. Where the lease is heard to have moved, its answer is not awaited any more.
    async fn ask(
        &self,
        node: NodeId,
        request: Bytes,
        changes: &mut LeaseChanges,
    ) -> Result<Bytes, CallError> {
        let mut call = self.remote.call(node, request);
        loop {
            let next = tokio::select! {
                biased;
                answer = &mut call => return answer,
                true = changes.changed() => self.hint(),
                // The store may have heard of the election before the request began.
                () = self.gathered.notified() => Some(self.leaseholder.load(Ordering::SeqCst)),
            };
            if next.is_some_and(|next| next != node) {
                return Err(CallError::Unknown("the lease has moved".into()));
            }
        }
    }

    /// Takes note of an answer; false: it counts for nothing.
    fn settle(&self, step: Option<&SentStep>, reply: &Reply, sent_nanos: u64) -> bool {
        let mut sessions = self.sessions.lock();
        // What has become of a commit is also told to who was taken for dead.
        if !matches!(reply.outcome, Outcome::GatewayGone(_)) && !step.is_some_and(|step| step.commits) {
            sessions.heard(reply.lease, sent_nanos);
        }
        sessions.settle(step, reply.lease, &reply.outcome)
    }

    /// What this gateway announces now, for a leaseholder on its own node.
    pub(super) fn announcement(&self) -> Request {
        let mut request = request_of(None, Body::Announce(Announce {}));
        self.announce_with(&mut request, self.gateway());
        request
    }

    fn encode(&self, request: &mut Request, gateway: Gateway) -> Bytes {
        self.announce_with(request, gateway);
        request.encode_to_vec().into()
    }

    /// Fills in what each request says of its gateway.
    fn announce_with(&self, request: &mut Request, gateway: Gateway) {
        request.version = WIRE_VERSION;
        request.range = self.captain;
        request.gateway = gateway;
        // In this order: what is announced later is newer.
        request.announcement = 1 + self.announcements.fetch_add(1, Ordering::SeqCst);
        request.oldest_read = self.live.oldest().0;
        request.oldest_txn = self.oldest_txn();
        request.now = self.store.hlc().last().0;
        if !matches!(request.body, Some(Body::Tell(_))) {
            *self.announced.lock() = (request.oldest_read, request.oldest_txn);
        }
    }

    fn take(&self, node: NodeId, answer: &Bytes) -> Result<Reply, TxnError> {
        let answer = Answer::decode(answer.clone()).map_err(|_| malformed())?;
        if answer.version != WIRE_VERSION {
            return Err(malformed());
        }
        if !self.store.observe(Timestamp(answer.now)) {
            return Err(clock_too_far_ahead());
        }
        self.gc_threshold.fetch_max(answer.gc_threshold, Ordering::SeqCst);
        let watch = Watch { lease: answer.lease, count: answer.watch_count };
        let before = {
            // Answers may overtake one another.
            let mut newest = self.watch.lock();
            let before = *newest;
            *newest = watch.max(before);
            before
        };
        if watch.lease > before.lease {
            self.store.hear_of_lease(self.captain, watch.lease, node);
        }
        let (lacks_keys, since) = (answer.lacks_keys, Timestamp(answer.since));
        Ok(Reply {
            lease: answer.lease,
            watch,
            lacks_keys,
            since,
            outcome: answer.outcome.ok_or_else(malformed)?,
        })
    }

    /// This gateway was taken for dead: it goes on as a new one.
    async fn renew(&self, gone: Gateway) -> Result<(), TxnError> {
        let incarnation = self.store.now().await.map_err(no_timestamp)?.0;
        let order = Ordering::SeqCst;
        // Somebody else may have renewed it.
        let _ = self.incarnation.compare_exchange(gone.incarnation, incarnation, order, order);
        Ok(())
    }

    fn oldest_txn(&self) -> u64 {
        self.sessions.lock().oldest()
    }
}

fn request_of(txn: Option<TxnRef>, body: Body) -> Request {
    Request { txn, body: Some(body), ..Request::default() }
}

/// The answer where there is no leaseholder; `leaseholder`: who has the lease, as far as is known.
pub fn refusal(store: &Store, leaseholder: Option<NodeId>) -> Bytes {
    let answer = Answer {
        version: WIRE_VERSION,
        now: store.hlc().last().0,
        outcome: Some(Outcome::NotLeaseholder(NotLeaseholder { leaseholder, was_begun: false })),
        ..Answer::default()
    };
    answer.encode_to_vec().into()
}

/// A node's clock shows what no clock within its limits can.
pub fn clock_too_far_ahead() -> TxnError {
    TxnError::Unavailable("the clock of another node is further ahead than clocks may be".into())
}

/// Tells the leaseholder, while this gateway has nothing to ask, that it lives and what it reads: a leaseholder that
/// has changed does not know. That nothing is read any more is told once, and again where a request was given up ([`UNHEARD`]).
/// The answer says which sessions it has taken up.
async fn announce(link: Weak<RemoteLeaseholder>, is_due: Arc<Notify>) {
    loop {
        let Some(env) = link.upgrade().map(|link| link.store.env().clone()) else { return };
        tokio::select! {
            biased;
            () = is_due.notified() => {}
            () = env.runtime.sleep(ANNOUNCE_EVERY) => {}
        }
        let Some(link) = link.upgrade() else { return };
        if link.announcing.is_over(|| link.has_ended()) {
            return;
        }
        let announced = *link.announced.lock();
        let oldest_read = link.live.oldest().0;
        let has_something = oldest_read != 0 || !link.sessions.lock().is_empty();
        if has_something || announced != (oldest_read, link.oldest_txn()) {
            let reply = link.look(None, Body::Announce(Announce {}), None, &CancelToken::default()).await;
            if let Ok(Reply { lease, outcome: Outcome::TakenUp(taken), .. }) = reply {
                link.sessions.lock().taken_up(lease, &taken.txns);
            }
        }
    }
}

/// What a leaseholder says of a commit.
pub enum Asked {
    /// It has taken effect.
    Committed(Timestamp),
    /// It has not, and will not.
    Refused,
    /// Its keys are another crew's by now, whose leaseholder knows.
    Elsewhere,
    /// It does not say.
    Unknown,
}

/// A transaction's session at the leaseholder, as its gateway sees it.
pub struct RemoteSession {
    /// The leaseholder.
    pub link: Arc<RemoteLeaseholder>,
    /// Whose transaction it is, from the first step on.
    gateway: Gateway,
    txn: TxnRef,
    is_over: bool,
    /// The leaseholder does not know it any more.
    is_lost: bool,
    /// A commit was sent, and not answered.
    is_stray: bool,
    /// The transaction has committed elsewhere then.
    committed: Timestamp,
}

impl RemoteSession {
    /// A session that the first step will begin.
    pub fn new(link: Arc<RemoteLeaseholder>, session: u64, lock_timeout: Option<Duration>) -> RemoteSession {
        let txn = TxnRef { number: 0, step: 0, session, lock_timeout: None, lease: 0 };
        let gateway = Gateway::default();
        let committed = Timestamp::ZERO;
        let mut session =
            RemoteSession { link, gateway, txn, is_over: false, is_lost: false, is_stray: false, committed };
        session.set_lock_timeout(lock_timeout);
        session
    }

    /// It has these locks and intents without having taken a step ([`OpenSessions::has_already`]). Returns what it is known by.
    pub(super) fn has_already(
        &mut self,
        lease: u64,
        locks: &HeldLocks,
        laid: Option<Identity>,
    ) -> Option<(Gateway, TxnRef)> {
        self.gateway = self.link.gateway();
        self.txn = self.link.sessions.lock().has_already((self.gateway, self.txn), lease, locks, laid)?;
        Some((self.gateway, self.txn))
    }

    /// Each step carries it.
    pub fn set_lock_timeout(&mut self, timeout: Option<Duration>) {
        let micros = timeout.map(|timeout| u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX));
        self.txn.lock_timeout = micros;
    }

    /// Whether there is something to end.
    pub fn is_open(&self) -> bool {
        self.txn.number > 0 && !self.is_over
    }

    /// Whether the leaseholder has said that it does not know it any more.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether there is a lease under which it has taken no step, and which may not have it; or its gateway was given up since.
    pub fn is_behind(&self) -> bool {
        let link = &self.link;
        let newest = link.newest_lease();
        let is_given_up = self.gateway != link.gateway();
        self.is_open() && (is_given_up || link.sessions.lock().lease(self.txn.number) < newest)
    }

    /// Whether no step can follow.
    pub fn has_ended(&self) -> bool {
        self.is_over || self.is_lost
    }

    /// For looks that are to see the transaction's intents.
    pub fn reference(&self) -> TxnRef {
        TxnRef { step: 0, ..self.txn }
    }

    /// Takes a step, behind locks on `objects`.
    pub async fn step(
        &mut self,
        body: Body,
        objects: Option<Objects>,
        expected: Option<Watch>,
        cancel: &CancelToken,
    ) -> Result<Reply, TxnError> {
        let has_objects = objects.is_some();
        let taken = self.take_step(body, objects, expected, cancel).await;
        self.is_lost |= match &taken {
            Err(Failed::NoSession) => true,
            // The transaction counts on these locks, and would ask a crew that is no more for them again and again.
            Err(Failed::Elsewhere) => has_objects && self.link.has_ended(),
            _ => false,
        };
        Ok(taken?)
    }

    /// Takes the last step, a commit. Where the leaseholder refused to begin the session with it, because it was made for an
    /// earlier lease, it may be tried again under this one.
    pub async fn commit(&mut self, body: Body, cancel: &CancelToken) -> Result<Asked, TxnError> {
        let is_commit = matches!(body, Body::Commit(_));
        self.is_stray = true;
        let reply = self.take_step(body, None, None, cancel).await;
        self.is_stray = matches!(reply, Err(Failed::Unknown(_) | Failed::GivenUp));
        let is_over = match &reply {
            Ok(_) | Err(Failed::NoSession) => true,
            Err(Failed::With(_)) => !leaves_session(self.txn, is_commit),
            // It was not taken, and has ended nothing of what steps before it have left.
            Err(Failed::Elsewhere) => self.txn.step == 1,
            Err(_) => false,
        };
        if is_over {
            self.over();
        }
        match reply {
            Ok(Reply { outcome: Outcome::Committed(ts), .. }) => Ok(Asked::Committed(Timestamp(ts))),
            Err(Failed::NoSession) if self.txn.step == 1 => {
                self.txn = TxnRef { number: 0, step: 0, ..self.txn };
                self.is_over = false;
                Ok(Asked::Refused)
            }
            Err(Failed::Elsewhere) => Ok(Asked::Elsewhere),
            Ok(_) => Err(TxnError::Ambiguous("the answer is malformed".into())),
            Err(Failed::Unknown(reason)) => Err(TxnError::Ambiguous(reason)),
            Err(Failed::GivenUp) => Err(given_up()),
            Err(failed) => Err(failed.into()),
        }
    }

    /// Takes the last step, whatever it is.
    pub async fn last_step(&mut self, body: Body, cancel: &CancelToken) -> Result<Reply, TxnError> {
        let reply = self.take_step(body, None, None, cancel).await;
        if matches!(reply, Ok(_) | Err(Failed::With(_) | Failed::NoSession | Failed::Elsewhere)) {
            self.over();
        }
        reply.map_err(TxnError::from)
    }

    /// Takes the last step, without a commit; what was seen under locks is confirmed at `confirm_at`,
    /// unless that is zero.
    pub async fn end(&mut self, confirm_at: Timestamp, cancel: &CancelToken) -> Result<(), TxnError> {
        let end = End { confirm_at: confirm_at.0, committed: 0, is_unawaited: false };
        self.last_step(Body::End(end), cancel).await.map(|_| ())
    }

    /// The transaction has committed elsewhere: what was settled here takes effect when the session ends.
    pub fn has_committed(&mut self, at: Timestamp) {
        self.committed = at;
    }

    async fn take_step(
        &mut self,
        body: Body,
        objects: Option<Objects>,
        expected: Option<Watch>,
        cancel: &CancelToken,
    ) -> Result<Reply, Failed> {
        if self.txn.number == 0 {
            self.gateway = self.link.gateway();
            self.txn.number = self.link.sessions.lock().begin(self.gateway, self.txn);
        }
        self.txn.step += 1;
        self.txn.lease = self.link.sessions.lock().next_step(self.txn);
        let link = &self.link;
        let Cancel { number, step } = Cancel { number: self.txn.number, step: self.txn.step };
        let expected = expected.map(WatchRef::from);
        // There is nothing in it that could be canceled.
        let is_end = matches!(body, Body::End(End { confirm_at: 0, .. }));
        let request = Request { expected, objects, ..request_of(Some(self.txn), body) };
        let taken = SentStep::of(self.gateway, self.txn, &request);
        if taken.binds || taken.laid.is_some() {
            link.sessions.lock().sends(&taken);
        }
        let mut call = std::pin::pin!(link.call(Some(&taken), request));
        tokio::select! {
            biased;
            result = &mut call => return match result {
                // Not from here: the leaseholder has ended the session under it.
                Err(Failed::With(TxnError::Canceled)) => Err(Failed::With(changed_leaseholder())),
                result => result,
            },
            () = cancel.canceled() => {}
        }
        let mut runs_out = link.store.env().runtime.sleep(CANCEL_FOR);
        loop {
            // What it comes to is known when it is answered.
            let tell = async {
                if !is_end {
                    let mut request = request_of(None, Body::Cancel(Cancel { number, step }));
                    let encoded = link.encode(&mut request, self.gateway);
                    let _ = link.remote.call(link.leaseholder.load(Ordering::SeqCst), encoded).await;
                }
                link.store.env().runtime.sleep(CANCEL_EVERY).await;
            };
            tokio::select! {
                biased;
                result = &mut call => return result,
                () = &mut runs_out => return Err(Failed::GivenUp),
                () = tell => {}
            }
        }
    }

    /// Ends it behind its transaction's back, if there is something to end.
    pub fn leave(&mut self) {
        if !self.is_open() {
            return;
        }
        let link = Arc::clone(&self.link);
        let (gateway, committed) = (self.gateway, self.committed.0);
        let lease = link.sessions.lock().lease(self.txn.number);
        let txn = TxnRef { step: self.txn.step + 1, lease, ..self.txn };
        self.is_over = true;
        // From then on each request announces it as ended, this one too, which would end it without the word that it has committed.
        if committed == 0 {
            self.over();
        }
        let strays = u64::from(self.is_stray);
        link.strays.fetch_add(strays, Ordering::SeqCst);
        let task = async move {
            let end =
                request_of(Some(txn), Body::End(End { confirm_at: 0, committed, is_unawaited: strays == 0 }));
            let step = SentStep::of(gateway, txn, &end);
            while let Err(Failed::Unheard(_) | Failed::NotSent(_) | Failed::Unknown(_)) =
                link.call(Some(&step), end.clone()).await
            {
                link.store.env().runtime.sleep(LONGEST_PAUSE).await;
            }
            link.sessions.lock().over(txn.number);
            link.strays.fetch_sub(strays, Ordering::SeqCst);
            link.stray_ended.notify_waiters();
        };
        self.link.errands.spawn("end of a session", Box::pin(task));
    }

    fn over(&mut self) {
        self.is_over = true;
        self.link.sessions.lock().over(self.txn.number);
    }
}

impl Drop for RemoteSession {
    fn drop(&mut self) {
        self.leave();
    }
}
