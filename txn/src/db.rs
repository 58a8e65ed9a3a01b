//! A node's database handle: begins transactions.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::effects::Load;
use cairn_kv::seam::BoxFuture;
use cairn_kv::{Timestamp, injected};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Boundary, RangeId, Store};
use futures_util::future::{join_all, try_join_all};
use parking_lot::{Mutex, RwLock};
use prost::Message;
use tokio::sync::mpsc;

use crate::crews::{Crew, parts_of};
use crate::errands::Errands;
use crate::gateway::catalog::Covered;
use crate::gateway::progress::Onlooker;
use crate::gateway::remote::{Hints, RemoteLeaseholder, RemoteSession, refusal};
use crate::gateway::turns::Turns;
use crate::leaseholder::commit::changed_leaseholder;
use crate::leaseholder::lock_table::LockEntry;
use crate::leaseholder::propose::no_timestamp;
use crate::leaseholder::resume::ToldSession;
use crate::leaseholder::watched::Watch;
use crate::leaseholder::{Leaseholder, tenure};
use crate::survey::Sizes;
use crate::wire::calls::Calls;
use crate::wire::convert::malformed;
use crate::wire::{
    Answer, Body, Clear, CollectGarbage, Draw, Gateway, NodeId, Outcome, Queues, Remote, Request, Span,
    SplitAt, WIRE_VERSION,
};
use crate::{CancelToken, Sizing, Txn, TxnError, TxnOptions};

/// Settings of the transaction layer.
#[derive(Clone, Debug)]
pub struct DbConfig {
    /// History is kept this long, microseconds (default 10 min).
    pub gc_ttl_micros: u64,
    /// Tombstones stay in `data` this long, microseconds (default 10 s).
    pub tombstone_lag_micros: u64,
    /// Commit markers are kept this long, microseconds (default 60 s).
    pub marker_lag_micros: u64,
    /// Timestamps are closed so far behind now, microseconds (default 3 s): reads at or below them are served by
    /// all replicas. Commits of transactions that are older have to look at what they read again.
    pub closed_lag_micros: u64,
    /// Buffered writes above it go out as intents (default: what fits one command).
    pub max_buffer_bytes: usize,
    /// Locks of rows that a transaction holds in memory; more go out as intents (default 65,536, some 30 MB).
    pub max_locks: usize,
    /// Keys from this one on are only locked, and stand for objects rather than rows: whoever wants one waits also for those
    /// who have asked for it before.
    pub objects: Bytes,
    /// A span of those that stand for objects of the catalog: where there are several crews, each has their locks
    /// ([`crate::gateway::catalog`]).
    pub catalog_locks: Option<(Bytes, Bytes)>,
    /// A span of keys of which gateways want to know whether others have changed it ([`Watch`]); an empty end: no
    /// bound.
    pub watched: Option<(Bytes, Bytes)>,
    /// A span of keys of which gateways want to hear when something was committed there ([`Db::follow`]).
    pub followed: Option<(Bytes, Bytes)>,
    /// So many rows of a scan come from a leaseholder on another node at first (default 64). The rest is read from this node's own
    /// replicas, once these have all that the scan sees.
    pub far_rows: u32,
    /// What is committed begins to be resolved so much later, microseconds (default 0): tests have readers meet it so.
    pub resolve_lag_micros: u64,
    /// So many deleted keys in a row are remembered, so that scans need not pass them again (default 64).
    pub gap_keys: u32,
    /// What was deleted in the last so many microseconds is not among them (default 50 ms).
    pub gap_lag_micros: u64,
    /// Who has read a row that it is going to write keeps others who want to do the same waiting for so long, microseconds
    /// (default 0: they do not wait, [`crate::gateway::turns`]).
    pub turn_micros: u64,
    /// When ranges split and merge by themselves (default: never).
    pub sizing: Option<Sizing>,
    /// Whether a commit over crews sends its record together with its intents (default true, [`crate::leaseholder::staging`]);
    /// else behind them, as those do that write many keys.
    pub parallel_commit: bool,
    /// Mistakes to make, so that tests can show that they are noticed. For tests only.
    pub faults: Faults,
}

cairn_kv::bug_switches! {
    /// Parts of the transaction protocol that a test can switch off, to see that its checks notice.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Faults {
        /// A transaction whose timestamp moves does not look at what it has read again.
        pub no_refresh: bool,
        /// Where was written last is not remembered.
        pub forget_writes: bool,
        /// Reads are not recorded: writes can take effect below them.
        pub no_timestamp_cache: bool,
        /// A commit does not look whether what it locked or read and overwrites is still the newest.
        pub no_validation: bool,
        /// What was seen under locks that go before the transaction ends is not remembered as read.
        pub forget_released: bool,
        /// A READ COMMITTED transaction keeps its first snapshot for all of its statements.
        pub one_snapshot: bool,
        /// Reads do not look for what is committed and not resolved yet.
        pub blind_to_unresolved: bool,
        /// What is written where all was deleted is not told to those who remember that.
        pub deaf_gaps: bool,
        /// A key that a row refers to is read as any other: at the snapshot, once, without a lock.
        pub blind_references: bool,
        /// Bulk does not look whether the keys that it inserts are taken.
        pub blind_bulk: bool,
        /// A leaseholder does not ask whether its lease lasts before it tells what it has read.
        pub serve_after_tenure: bool,
        /// A gateway draws the snapshots of remote transactions from its own clock.
        pub own_snapshots: bool,
        /// A gateway tells a new leaseholder of sessions that others may have had the locks of meanwhile.
        pub resume_unsure: bool,
        /// Of a commit over several ranges only the first key is made visible.
        pub half_commits: bool,
        /// A range that a split has made knows nothing of what was read before.
        pub forget_reads_at_split: bool,
        /// Some commands go to the first range, whatever was split ([`cairn_raft::Faults::cross_splits`]).
        pub stale_ranges: bool,
        /// A leaseholder does not look whether a commit took effect under an earlier lease whose session goes on.
        pub resume_unasked: bool,
        /// The rest of a scan is read from a node's own replicas whether or not they have all of it yet.
        pub read_behind: bool,
        /// A SQL transaction that is run again after a conflict does not look whether it answers as before.
        pub blind_replay: bool,
        /// A leaseholder serves other nodes' gateways whatever keys they ask for, also those that were split apart from its own.
        pub any_keys: bool,
        /// Stamps of reads count under whatever lease they were taken.
        pub old_stamps: bool,
        /// What gateways that have fallen silent have at a leaseholder stays there.
        pub keep_the_dead: bool,
        /// Readers pass the intents of a commit over crews as if they had pushed it, of which the anchor knows nothing.
        pub push_prepared: bool,
        /// An anchor that has no record of a transaction yet says that it has failed, and goes on with it.
        pub answer_undecided: bool,
        /// A snapshot that was drawn at one crew's leaseholder is read at any other, whatever its clock shows.
        pub one_clock: bool,
        /// Other crews than the first one are not told of a commit into the watched span.
        pub unwarned_crews: bool,
        /// Of a commit over several crews, whoever has lost its coordinator takes it for aborted, without having asked.
        pub abort_unasked: bool,
        /// The same for committed.
        pub commit_unasked: bool,
        /// Who has said that a staging transaction lacks an intent, or its record, lays it all the same.
        pub late_intents: bool,
    }
}

impl Default for DbConfig {
    fn default() -> DbConfig {
        DbConfig {
            gc_ttl_micros: 600_000_000,
            tombstone_lag_micros: 10_000_000,
            marker_lag_micros: 60_000_000,
            closed_lag_micros: 3_000_000,
            max_buffer_bytes: (4 << 20) - (64 << 10),
            max_locks: 65_536,
            objects: Bytes::new(),
            catalog_locks: None,
            watched: None,
            followed: None,
            far_rows: 64,
            resolve_lag_micros: 0,
            gap_keys: 64,
            gap_lag_micros: 50_000,
            turn_micros: 0,
            sizing: None,
            parallel_commit: true,
            faults: Faults::default(),
        }
    }
}

/// The gateway of a node: its view of the database. Its leaseholder, too, while the node's store has the lease.
pub struct Db {
    pub(crate) config: DbConfig,
    store: Arc<Store>,
    /// This node.
    pub(crate) node: NodeId,
    /// The crew of the first range: mostly there is no other one.
    pub(crate) first: Arc<Crew>,
    /// The others, by their captains.
    pub(crate) others: RwLock<BTreeMap<RangeId, Arc<Crew>>>,
    /// Those of their leaseholders that are on this node: who looks at these passes no crews that have ended.
    pub(crate) others_here: RwLock<BTreeMap<RangeId, Arc<Leaseholder>>>,
    /// There are other crews. Set before a leaseholder without all keys is asked for anything.
    pub(crate) is_apart: AtomicBool,
    /// What is known of their watches.
    pub(crate) covered: Mutex<Covered>,
    pub(crate) sizes: Mutex<Sizes>,
    /// This node gives away whatever lease it gets.
    pub(crate) is_drained: AtomicBool,
    resumed: AtomicU64,
    /// The highest that [`Db::gc_threshold`] has said: the next leaseholder may know of less.
    gc_threshold: AtomicU64,
    /// So many commits over crews are not tried in one round, as one was refused.
    pub(crate) untried: AtomicU64,
    pub(crate) turns: Arc<Turns>,
    /// Answers questions of other nodes.
    answers: OnceLock<Answers>,
    pub(crate) onlooker: OnceLock<Onlooker>,
}

/// What answers a question of another node, at once.
pub type Answers = Box<dyn Fn(Bytes) -> Bytes + Send + Sync>;

/// Where a crew's leaseholder is.
#[derive(Clone)]
pub(crate) enum Target {
    /// On this node: a function call.
    Local(Arc<Leaseholder>),
    /// On another one ([`crate::wire`]), or nobody knows.
    Remote(Arc<RemoteLeaseholder>),
}

impl Db {
    /// Opens the transaction layer over a store. While that has the lease, requests are served here, those of other
    /// nodes, too; else they are sent to whoever has it, over the store's transport. A store that has never had to do
    /// with others has its lease for good: what it finds unfinished is taken up before this returns.
    pub fn open(store: Arc<Store>, config: DbConfig) -> BoxFuture<'static, Result<Arc<Db>, TxnError>> {
        // The code of a future is made wherever it is awaited, with all that it awaits.
        Box::pin(Db::open_here(store, config))
    }

    async fn open_here(store: Arc<Store>, config: DbConfig) -> Result<Arc<Db>, TxnError> {
        let (env, node, changes) = (store.env().clone(), store.identity().store, store.lease_changes());
        let (errands, inbox) = Errands::new(Arc::clone(&env.runtime));
        let calls = Calls::new(env.clone(), node, errands.clone());
        let remote = Arc::clone(&calls) as Arc<dyn Remote>;
        let db = Db::over(store, (remote, errands), node, Hints::OfStore, config).await?;
        calls.serve(Arc::downgrade(&db), inbox);
        if let Some(lease) = db.store.lease(FIRST_RANGE).filter(|_| db.store.is_alone()) {
            tenure::begin(&db, &db.first, lease).await?;
        }
        env.runtime.spawn("crews", Box::pin(tenure::follow_all(Arc::downgrade(&db), changes)));
        Ok(db)
    }

    /// Opens the transaction layer on `node`, where another one (presumably `leaseholder`) has the lease, for good. Of
    /// the store it uses clock and seams.
    pub async fn open_remote(
        store: Arc<Store>,
        remote: Arc<dyn Remote>,
        node: NodeId,
        leaseholder: NodeId,
        config: DbConfig,
    ) -> Result<Arc<Db>, TxnError> {
        let (errands, _) = Errands::new(Arc::clone(&store.env().runtime));
        Db::over(store, (remote, errands), node, Hints::Only(leaseholder), config).await
    }

    async fn over(
        store: Arc<Store>,
        (remote, errands): (Arc<dyn Remote>, Errands),
        node: NodeId,
        hints: Hints,
        config: DbConfig,
    ) -> Result<Arc<Db>, TxnError> {
        let link = RemoteLeaseholder::new(Arc::clone(&store), (remote, errands), node, hints).await?;
        Ok(Arc::new(Db {
            config,
            store,
            node,
            first: Crew::new(link),
            others: RwLock::default(),
            others_here: RwLock::default(),
            is_apart: AtomicBool::new(false),
            covered: Mutex::default(),
            sizes: Mutex::default(),
            is_drained: AtomicBool::new(false),
            resumed: AtomicU64::new(0),
            gc_threshold: AtomicU64::new(0),
            untried: AtomicU64::new(0),
            turns: Arc::default(),
            answers: OnceLock::new(),
            onlooker: OnceLock::new(),
        }))
    }

    /// Mistakes that a test has planted.
    pub fn faults(&self) -> Faults {
        self.config.faults
    }

    /// The nodes that may have the lease: all live ones but this one.
    pub fn set_contacts(&self, nodes: Vec<NodeId>) {
        for crew in self.others.read().values() {
            crew.link.set_contacts(nodes.clone());
        }
        self.first.link.set_contacts(nodes);
    }

    /// Says what answers questions of other nodes ([`Db::ask_others`]).
    pub fn on_question(&self, answers: Answers) {
        let _ = self.answers.set(answers);
    }

    /// Asks all other nodes something that the layer above understands. One that does not answer soon is left out.
    pub async fn ask_others(&self, question: Bytes) -> Vec<Bytes> {
        let (sender, mut answers) = mpsc::unbounded_channel();
        let link = &self.first.link;
        let others = link.contacts().into_iter().filter(|node| !self.store.is_silent(*node));
        for node in others {
            let (link, sender, question) = (Arc::clone(link), sender.clone(), question.clone());
            let ask = async move {
                if let Some(Outcome::Answered(answer)) = link.ask_node(node, Body::Question(question)).await {
                    // Nobody may wait any more.
                    let _ = sender.send(answer);
                }
            };
            self.store.env().runtime.spawn("question to a node", Box::pin(ask));
        }
        drop(sender);
        let mut all = Vec::new();
        while let Some(answer) = answers.recv().await {
            all.push(answer);
        }
        all
    }

    /// Whether this node serves under the first range's lease.
    pub fn has_lease(&self) -> bool {
        self.first
            .with_target(|target| matches!(target, Target::Local(leaseholder) if !leaseholder.is_over()))
    }

    /// Whether this node serves the keys of `[start, end)` under the first range's lease.
    pub fn has_lease_of(&self, start: &[u8], end: &[u8]) -> bool {
        self.first.leaseholder().is_some_and(|first| !first.is_over() && first.has_span(start, end))
    }

    /// Whether the keys of `[start, end)` go by the first range's lease, wherever that is.
    pub fn is_of_first_crew(&self, start: &[u8], end: &[u8]) -> bool {
        let ranges = self.store().known();
        ranges.over(start, end).is_some_and(|over| over.iter().all(|range| range.captain() == FIRST_RANGE))
    }

    /// Whether this node serves a key.
    pub fn serves(&self, key: &[u8]) -> bool {
        let leaseholder = self.crew(self.captain_of(key)).leaseholder();
        leaseholder.is_some_and(|leaseholder| !leaseholder.is_over())
    }

    /// Where requests to the first crew go now.
    #[inline]
    pub(crate) fn target(&self) -> Target {
        self.first.target()
    }

    /// Carries out an encoded request of another node and returns the encoded answer. The caller
    /// drives it to its end, whether or not somebody still waits for the answer.
    pub async fn serve(&self, request: Bytes) -> Bytes {
        self.serve_decoded(Request::decode(request).ok()).await
    }

    /// The same of one that is decoded, if it is one.
    pub(crate) async fn serve_decoded(&self, request: Option<Request>) -> Bytes {
        let answer =
            |outcome| Answer { version: WIRE_VERSION, outcome, ..Answer::default() }.encode_to_vec().into();
        match &request {
            Some(Request { body: Some(Body::Question(question)), .. }) => {
                return answer(
                    self.answers.get().map(|answers| Outcome::Answered(answers(question.clone()))),
                );
            }
            Some(Request { gateway, body: Some(Body::Survey(digest)), .. }) => {
                return answer(Some(Outcome::Surveyed(self.surveyed(gateway.node, *digest))));
            }
            Some(Request { body: Some(Body::AskQueues(_)), .. }) => {
                return answer(Some(Outcome::Queues(Queues::from(self.queues()))));
            }
            Some(Request { range, gateway, body: Some(Body::Tell(tell)), .. }) => {
                self.store.hear_of_ranges(tell.ranges.clone());
                self.store.hear_of_lease(*range, tell.lease, gateway.node);
            }
            _ => {}
        }
        let named = request.as_ref().map_or(FIRST_RANGE, |request| request.range);
        let Some(crew) = self.named_crew(named) else {
            return refusal(&self.store, None);
        };
        if let Some(Request { gateway, body: Some(Body::Tell(tell)), .. }) = &request {
            return crew.link.tell(gateway.node, tell.lease, injected!(self.config.faults, resume_unsure));
        }
        let leaseholder = match crew.leaseholder() {
            None => crew.due_leaseholder().await,
            serving => serving,
        };
        match leaseholder {
            Some(leaseholder) => leaseholder.serve(request).await,
            None => crew.link.refuse(),
        }
    }

    /// The sessions of all gateways for a crew's `leaseholder` to go on with.
    pub(crate) async fn gather(&self, crew: &Crew, leaseholder: &Leaseholder) -> Vec<ToldSession> {
        let others = crew.link.contacts().into_iter();
        leaseholder.gather(&crew.link, others.chain([self.node]).collect()).await
    }

    /// So many transactions go on here.
    pub(crate) fn went_on(&self, sessions: u64) {
        self.resumed.fetch_add(sessions, Ordering::Relaxed);
    }

    /// Transactions of any gateway that have gone on here when this node took the lease over.
    pub fn resumed_sessions(&self) -> u64 {
        self.resumed.load(Ordering::Relaxed)
    }

    /// Large transactions that have intents under this node's leases: open ones, and those that are being resolved.
    pub fn intent_holders(&self) -> u64 {
        self.leaseholders().iter().map(|leaseholder| leaseholder.holders.count() as u64).sum()
    }

    /// The gateway of `node` still waits for an answer.
    pub(crate) fn heard(&self, node: NodeId) {
        for leaseholder in self.leaseholders() {
            leaseholder.gateways.heard(node, self.store.env().clock.monotonic_nanos());
        }
    }

    /// Another node is dead, or has closed its gateway: its transactions are ended here.
    pub fn gateway_gone(&self, gateway: Gateway) {
        for leaseholder in self.leaseholders() {
            leaseholder.gateway_gone(gateway);
        }
    }

    /// How this node's gateway names itself to the leaseholder of another.
    pub fn gateway(&self) -> Option<Gateway> {
        match &self.target() {
            Target::Local(_) => None,
            Target::Remote(link) => Some(link.gateway()),
        }
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The store.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Begins a transaction. Its read timestamp is chosen by the first operation, not here.
    pub fn begin(self: &Arc<Db>, options: TxnOptions) -> Txn {
        Txn::new(Arc::clone(self), options)
    }

    /// Writes many new keys, ascending and distinct, of a span that nobody reads yet and into which only this writes, as
    /// that of an index being built; they must fit a command. `entries` are as [`Load::pack`] makes them. `others` of them may
    /// have been loaded before this is called: then [`TxnError::Exists`] names a key that is taken. `at`: where a transaction reads that is to see them,
    /// which [expects them](Txn::expect_loads); with `others` only at the leaseholder's node. After an error any of them may be there, or come yet: the span is of no use any more.
    pub async fn load(
        self: &Arc<Db>,
        entries: Bytes,
        others: bool,
        at: Option<Timestamp>,
    ) -> Result<(), TxnError> {
        let others_upto = if others { self.now().await? } else { Timestamp::ZERO };
        for (captain, load) in self.load_by_crew(Load { ts: 0, entries })? {
            let crew = self.crew(captain);
            if let Some(leaseholder) = crew.leaseholder() {
                leaseholder.check_load(&load)?;
                match leaseholder.load(load.clone(), others_upto, at).await {
                    Ok(()) => continue,
                    // Whoever is next takes it.
                    Err(_) if leaseholder.is_over() && !self.store.is_closed() => {}
                    Err(error) => return Err(error),
                }
            }
            // Were it taken again, it could not tell by their time its own keys from the others.
            if others && at.is_some() {
                return Err(changed_leaseholder());
            }
            let load = Load { ts: at.map_or(0, |at| at.0), entries: load.entries };
            crew.link.load(load, others_upto).await?;
        }
        Ok(())
    }

    /// A load by the captains of the crews that have its keys.
    fn load_by_crew(&self, load: Load) -> Result<Vec<(RangeId, Load)>, TxnError> {
        if !self.is_apart() {
            return Ok(vec![(FIRST_RANGE, load)]);
        }
        let (mut captain, mut is_of_one) = (None, true);
        load.for_each(|key, _| {
            let own = self.captain_of(key);
            is_of_one &= *captain.get_or_insert(own) == own;
            Ok(())
        })?;
        if let Some(captain) = captain.filter(|_| is_of_one) {
            return Ok(vec![(captain, load)]);
        }
        let mut by_crew: BTreeMap<RangeId, Vec<u8>> = BTreeMap::new();
        load.for_each(|key, value| {
            Load::pack(by_crew.entry(self.captain_of(key)).or_default(), key, value);
            Ok(())
        })?;
        let part =
            |(captain, entries): (RangeId, Vec<u8>)| (captain, Load { ts: 0, entries: entries.into() });
        Ok(by_crew.into_iter().map(part).collect())
    }

    /// A new timestamp.
    pub async fn now(&self) -> Result<Timestamp, TxnError> {
        self.store().now().await.map_err(no_timestamp)
    }

    /// What other gateways have committed into the watched span, as far as this one has heard. It has heard of all
    /// that lies below a snapshot it has drawn.
    pub fn watch(&self) -> Watch {
        self.first.with_target(|target| match target {
            Target::Local(leaseholder) => leaseholder.watched.watch(self.node),
            Target::Remote(link) => link.watch(),
        })
    }

    /// The first crew's watch, once nothing is in flight there.
    pub(crate) async fn ask_first_for_watch(&self) -> Result<Watch, TxnError> {
        self.first.link.await_strays().await?;
        if let Target::Local(leaseholder) = self.target() {
            match leaseholder.ask_watch(self.node).await {
                // Whoever is next tells.
                Err(TxnError::Retry { .. }) => {}
                outcome => return outcome,
            }
        }
        let link = &self.first.link;
        Ok(link.look(None, Body::AskWatch(Draw {}), None, &CancelToken::default()).await?.watch)
    }

    /// What was committed into the followed span, once it is not what is `known`; under a new lease at once. It can be read
    /// then. A leaseholder on another node also answers when there has long been nothing new.
    pub async fn follow(&self, known: Watch) -> Result<Watch, TxnError> {
        if let Target::Local(leaseholder) = self.target() {
            match leaseholder.follow(known).await {
                Ok(count) => return Ok(Watch { lease: leaseholder.lease.sequence, count }),
                // Whoever is next tells.
                Err(TxnError::Retry { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let link = &self.first.link;
        let reply = link.look(None, Body::Follow(known.into()), None, &CancelToken::default()).await?;
        match reply.outcome {
            Outcome::Followed(count) => Ok(Watch { lease: reply.lease, count }),
            _ => Err(malformed()),
        }
    }

    /// Returns how long old row versions stay readable ([`DbConfig::gc_ttl_micros`]).
    pub fn history_retention(&self) -> std::time::Duration {
        std::time::Duration::from_micros(self.config.gc_ttl_micros)
    }

    /// Removes the versions in `spans` that neither open transactions nor reads within
    /// [`Db::history_retention`] need: raises the thresholds, flushes, and compacts if worthwhile.
    /// An empty end key means no upper bound.
    pub async fn vacuum(&self, spans: &[(Bytes, Bytes)], cancel: &CancelToken) -> Result<(), TxnError> {
        self.collect_older_than(self.config.gc_ttl_micros, spans, cancel).await
    }

    /// Like [`Db::vacuum`], but ignores the retention period, which ends historical reads of the
    /// whole store. Tests and the simulator use it to stress garbage collection.
    pub async fn collect_garbage(
        &self,
        spans: &[(Bytes, Bytes)],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.collect_older_than(0, spans, cancel).await
    }

    async fn collect_older_than(
        &self,
        retention_micros: u64,
        spans: &[(Bytes, Bytes)],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for (captain, spans) in self.by_crew(spans)? {
            match &self.crew(captain).target() {
                Target::Local(leaseholder) => {
                    let collected =
                        crate::garbage::collect(leaseholder, &spans, retention_micros, cancel).await;
                    collected.map_err(|error| match error {
                        // So the end of a tenure is met, and the next leaseholder can be asked. A store that has failed says why.
                        TxnError::Unavailable(_) | TxnError::Ambiguous(_)
                            if self.store.failure().is_none() =>
                        {
                            leaseholder.lease().err().unwrap_or(error)
                        }
                        _ => error,
                    })?;
                }
                Target::Remote(_) if cancel.is_canceled() => return Err(TxnError::Canceled),
                Target::Remote(link) => {
                    let spans = spans.into_iter().map(|(start, end)| Span { start, end });
                    let body =
                        Body::CollectGarbage(CollectGarbage { spans: spans.collect(), retention_micros });
                    RemoteSession::new(Arc::clone(link), 0, None).last_step(body, cancel).await?;
                }
            }
        }
        Ok(())
    }

    /// Spans by the captains of the crews that have them.
    fn by_crew(&self, spans: &[(Bytes, Bytes)]) -> Result<BTreeMap<RangeId, Vec<(Bytes, Bytes)>>, TxnError> {
        if !self.is_apart() {
            return Ok(BTreeMap::from([(FIRST_RANGE, spans.to_vec())]));
        }
        let mut by_crew: BTreeMap<RangeId, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for (start, end) in spans {
            let unknown = || TxnError::Unavailable("not all ranges are known here".into());
            for (captain, start, end) in parts_of(&self.store.known(), start, end).ok_or_else(unknown)? {
                by_crew.entry(captain).or_default().push((start, end));
            }
        }
        Ok(by_crew)
    }

    /// [`Db::collect_garbage`] of everything.
    pub async fn collect_all_garbage(&self, cancel: &CancelToken) -> Result<(), TxnError> {
        self.collect_garbage(&[(Bytes::new(), Bytes::new())], cancel).await
    }

    /// Has a range begin with the key `at`.
    pub async fn split(&self, at: &Bytes) -> Result<(), TxnError> {
        match &self.crew(self.captain_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.split(at).await,
            Target::Remote(link) => {
                let body = Body::Split(SplitAt { key: at.clone() });
                link.look(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Removes everything in some spans, in all its versions, at once and for good. Each belonged to
    /// something that a transaction gave up at or below [`Db::gc_threshold`], so no read can want it,
    /// and nothing will be written there again. Nor is a range wanted to begin in one any more, or at its end.
    pub async fn clear_spans(&self, spans: &[(Bytes, Bytes)]) -> Result<(), TxnError> {
        let given_up = self.gc_threshold();
        for (captain, spans) in self.by_crew(spans)? {
            match &self.crew(captain).target() {
                Target::Local(leaseholder) => crate::garbage::clear(leaseholder, &spans, given_up).await?,
                Target::Remote(link) => {
                    for (start, end) in spans {
                        let body = Body::Clear(Clear { span: Span { start, end }, given_up: given_up.0 });
                        link.look(None, body, None, &CancelToken::default()).await?;
                    }
                }
            }
        }
        for (_, end) in spans {
            self.drop_boundary(end).await?;
        }
        Ok(())
    }

    /// Lets a range be merged that was asked to begin with the key `at`, as one is behind what is led apart ([`Db::lead_apart`]).
    async fn drop_boundary(&self, at: &Bytes) -> Result<(), TxnError> {
        let known = self.store.known();
        let is_asked =
            known.find(at).is_some_and(|range| range.start == *at && range.boundary() == Boundary::Asked);
        if at.is_empty() || !is_asked {
            return Ok(());
        }
        match &self.crew(self.captain_of(at)).target() {
            Target::Local(leaseholder) => crate::garbage::drop_boundary(leaseholder, at).await,
            Target::Remote(link) => {
                let body = Body::DropBoundary(SplitAt { key: at.clone() });
                link.look(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Reads below it fail, as far as this node knows; zero while nothing was collected. It only rises.
    pub fn gc_threshold(&self) -> Timestamp {
        let of_first = match &self.target() {
            Target::Local(leaseholder) => leaseholder.gc_threshold(),
            Target::Remote(link) => link.gc_threshold(),
        };
        // Another crew's may be ahead, and a store holds all reads against it.
        let known = of_first.max(self.store.thresholds().gc).0;
        Timestamp(self.gc_threshold.fetch_max(known, Ordering::SeqCst).max(known))
    }

    /// Reads of the past that this node has served from its own replica, without having the lease.
    pub fn follower_reads(&self) -> u64 {
        self.crews().iter().map(|crew| crew.link.follower_reads()).sum()
    }

    /// All locks in memory, held or waited for, wherever the leaseholder is.
    pub async fn all_locks(&self, cancel: &CancelToken) -> Result<Vec<LockEntry>, TxnError> {
        let crews = self.crews();
        let tables = try_join_all(crews.iter().map(|crew| self.lock_table(crew, cancel))).await?;
        Ok(self.as_one(tables))
    }

    /// The same without those of crews whose leaseholders are not reached, and the captains of these. The first crew is needed.
    pub async fn reached_locks(
        &self,
        cancel: &CancelToken,
    ) -> Result<(Vec<LockEntry>, Vec<RangeId>), TxnError> {
        let crews = self.crews();
        let answers = join_all(crews.iter().map(|crew| self.lock_table(crew, cancel))).await;
        let (mut tables, mut unreached) = (Vec::new(), Vec::new());
        for (crew, answer) in crews.iter().zip(answers) {
            match answer {
                Err(TxnError::Unavailable(_)) if crew.captain != FIRST_RANGE => unreached.push(crew.captain),
                table => tables.push(table?),
            }
        }
        Ok((self.as_one(tables), unreached))
    }

    /// The locks of crews, of which the first crew is the first.
    fn as_one(&self, tables: Vec<Vec<LockEntry>>) -> Vec<LockEntry> {
        let mut tables = tables.into_iter();
        let mut all = tables.next().unwrap_or_default();
        if self.is_apart() {
            // Who has a strong lock anywhere has it at the first crew.
            all.extend(
                tables.flatten().filter(|lock| !lock.granted || !self.is_strong(&lock.key, lock.strength)),
            );
            all.sort_by(|a, b| (&a.key, !a.granted).cmp(&(&b.key, !b.granted)));
        }
        all
    }

    /// The locks of one crew.
    pub(crate) async fn lock_table(
        &self,
        crew: &Crew,
        cancel: &CancelToken,
    ) -> Result<Vec<LockEntry>, TxnError> {
        match crew.target() {
            Target::Local(leaseholder) => Ok(leaseholder.locks.list()),
            Target::Remote(link) => {
                match link.look(None, Body::AskLocks(Draw {}), None, cancel).await?.outcome {
                    Outcome::Locks(locks) => Ok(locks.into()),
                    _ => Err(malformed()),
                }
            }
        }
    }

    /// Whether somebody has locked an object against all others, so that a read must not go without a lock. Only this
    /// node's leaseholders know.
    #[inline]
    pub fn has_closed(&self) -> bool {
        let has_closed = |leaseholder: &Arc<Leaseholder>| leaseholder.locks.has_closed();
        self.first.with_target(|target| matches!(target, Target::Local(first) if has_closed(first)))
            || self.is_apart() && self.others_here.read().values().any(has_closed)
    }

    /// The locks in this node's memory, held or waited for: those of all nodes' transactions while it has the lease.
    pub fn locks(&self) -> Vec<LockEntry> {
        self.leaseholders().iter().flat_map(|leaseholder| leaseholder.locks.list()).collect()
    }

    /// Those of them whose keys are waited for, by the captains of the crews that it still leads.
    fn queues(&self) -> Vec<(RangeId, Vec<LockEntry>)> {
        let serving = self.leaseholders().into_iter().filter(|one| !one.is_over());
        serving.map(|one| (one.captain, one.locks.queues())).collect()
    }

    /// Holders and queues of this node's lock table, a line per key, and commits over several crews that are under way: for tests and
    /// debugging.
    pub fn describe_locks(&self) -> String {
        let describe = |one: &Arc<Leaseholder>| one.locks.describe() + &one.prepared.describe();
        self.leaseholders().iter().map(describe).collect()
    }

    /// The same, and whether there are latches or transactions with intents: empty where nothing is under way.
    pub fn describe_unfinished(&self) -> String {
        let mut text = self.describe_locks();
        for one in self.leaseholders() {
            let kinds = [(one.latches.is_empty(), "latches"), (one.holders.is_empty(), "holders of intents")];
            for (_, kind) in kinds.into_iter().filter(|(is_empty, _)| !is_empty) {
                text += &format!("{kind} in the crew of {}\n", one.captain);
            }
        }
        text
    }
}
