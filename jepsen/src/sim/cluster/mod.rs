//! Simulation of a cluster: nodes of the production crates, each on a machine of its own, a network between them,
//! clients outside that go from node to node, and misfortunes, all from one seed.
//!
//! While it runs, never two nodes serve the same keys, leases follow on one another, no node has a key in two ranges, and replicas of a range
//! that have applied the same entry have the same content. Then the network is whole, all nodes run, every client gets its last answer, all replicas come to
//! the same state, and the workloads check it and their histories.
//!
//! Where ranges are led apart, commits over them are struck between their steps ([`ambush`]), and before the end the coordinator of one
//! stays dead: the others have to be rid of all that it has left within seconds.

pub mod ambush;
mod client;
pub mod schedule;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::Cf;
use cairn_kv::seam::{Clock, Runtime};
use cairn_kv::sim::{Digest, Link, SimRng, Timeline};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{RangeId, SnapshotConfig, Store, StoreConfig};
use cairn_server::cluster::placement::VOTERS;
use cairn_server::layers;
use cairn_txn::{CancelToken, DbConfig, Sizing};

use crate::client::{Client, Op};
use crate::history::{RealTime, Recorder};
use crate::sim::on_own_thread;
use crate::sim::told::Told;
use crate::workload::{self, Context, Workload};

use self::ambush::{Blow, Tally};
use self::client::Connection;
use self::schedule::{Event, Misfortune};
use self::world::World;

/// A bug built into all nodes on purpose, to see that it is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Plant {
    /// A leader serves reads for as long as it believes to lead.
    ServeBeyondSupport,
    /// Promises of support are made before they are durable.
    NoSupportSync,
    /// A restarted store votes at once, as if its earlier life had promised nothing.
    ForgetPromises,
    /// The log is not synced before it is answered for.
    NoSync,
    /// A commit is answered before a quorum has it.
    AnswerBeforeQuorum,
    /// A snapshot leaves a family out.
    SnapshotWithoutHistory,
    /// A snapshot is ingested without a marker that has recovery do it again.
    NoRedoMarker,
    /// A follower serves the past before it has all of it.
    CloseEarly,
    /// The log is truncated before the state made from it is flushed.
    TruncateEarly,
    /// After a restart the hybrid logical clock starts from the wall clock alone.
    HlcBack,
    /// A transaction's snapshot is drawn from its gateway's clock.
    OwnSnapshots,
    /// Reads are not recorded in the timestamp cache.
    NoTimestampCache,
    /// Proposals are forwarded to the leader, and apply under any lease.
    ForwardProposals,
    /// Commands are proposed again, and apply each time.
    ProposeTwice,
    /// A leader of the first range serves all others, too, whoever leads them.
    LeadApart,
    /// A snapshot is put in place whatever other replicas have some of its keys.
    OverlappingSnapshots,
    /// Commands go by ranges that are split since, and are accepted there.
    StaleRanges,
    /// A range takes commands on while it is merged with the one before. With `--resize`.
    MergeUnfrozen,
    /// Half of a commit over ranges is made visible.
    HalfCommits,
    /// A range made by a split does not know what was read before.
    ForgottenReads,
    /// A long scan goes on at its gateway before that has all of it.
    ReadBehind,
    /// A key that a row refers to is read like any other.
    BlindReferences,
    /// A transaction whose timestamp moves does not look at what it has read again.
    NoRefresh,
    /// A commit does not look whether what it has locked or overwrites is still the newest.
    NoValidation,
    /// A snapshot is read at any leaseholder, whatever its clock shows.
    OneClock,
    /// Intents whose coordinator is lost are taken for aborted.
    AbortUnasked,
    /// They are taken for committed.
    CommitUnasked,
    /// An anchor that has no record yet says that there will be none.
    AnswerUndecided,
    /// Readers pass prepared intents as if they had pushed them.
    PushPrepared,
    /// A leaseholder serves keys that were split apart from its own.
    AnyKeys,
    /// Stamps that were taken under another lease count.
    OldStamps,
    /// What a gateway that has died has at a leaseholder stays there.
    KeepTheDead,
    /// Who has said that a staging transaction lacks an intent lays it all the same.
    LateIntents,
    /// What was seen under a lock that a savepoint gives back is not remembered as read.
    ForgetReleased,
}

/// One simulation of a cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// What everything is drawn from.
    pub seed: u64,
    /// Nodes that found the cluster; where ranges are led apart three do, and the others join at once.
    pub nodes: usize,
    /// Nodes that join it. With some, nodes leave and die, and are replaced.
    pub spares: usize,
    /// Ranges are split apart from one another, and led by different nodes.
    pub apart: bool,
    /// So are the workloads' indexes from the beginning, and queue and bank go by them.
    pub by_index: bool,
    /// Ranges split and merge by themselves, at tiny sizes, and are merged on request.
    pub resizes: bool,
    /// Some frames come seconds late, under other leases.
    pub stragglers: bool,
    /// Records of commits go out together with the intents, where they can.
    pub parallel_commit: bool,
    /// Virtual milliseconds of misfortunes.
    pub ms: u64,
    /// The misfortunes; none: as the seed says.
    pub events: Option<Vec<Event>>,
    /// The clients' workloads, one client each.
    pub clients: Vec<Workload>,
    /// A planted bug.
    pub plant: Option<Plant>,
    /// What to do with the timeline.
    pub timeline: Option<Timeline>,
}

impl Plan {
    /// The usual simulation of a seed: a client of each usual workload, and some more whose transactions cross one
    /// another's. In every fourth most clients are about foreign keys.
    pub fn new(seed: u64, nodes: usize) -> Plan {
        let clients = if seed.is_multiple_of(4) {
            [&[Workload::References; 7][..], &[Workload::Bank, Workload::Set]].concat()
        } else {
            let usual = Workload::USUAL.into_iter().filter(|workload| *workload != Workload::Load);
            usual.chain([Workload::Cells; 2]).collect()
        };
        Plan {
            seed,
            nodes,
            spares: 0,
            apart: false,
            by_index: false,
            resizes: false,
            stragglers: false,
            parallel_commit: true,
            ms: 8_000,
            events: None,
            clients,
            plant: None,
            timeline: None,
        }
    }

    /// The same where ranges are led apart. As crews are few, so are workloads: three, with three clients each, that meet.
    pub fn apart(seed: u64, nodes: usize) -> Plan {
        let mut all = <Workload as clap::ValueEnum>::value_variants().to_vec();
        // What catches errors runs where it is asked for, so that seeds stay what they are.
        all.retain(|workload| !matches!(workload, Workload::Load | Workload::Catch));
        // One of them commits over crews all the time.
        let crossing = [
            Workload::Bank,
            Workload::Append,
            Workload::Set,
            Workload::Unique,
            Workload::Committed,
            Workload::Queue,
        ];
        let rng = SimRng::stream(seed, "workloads");
        let workloads = [*rng.choose(&crossing), all[seed as usize % all.len()], *rng.choose(&all)];
        let parallel_commit = !rng.one_in(3);
        Plan {
            apart: true,
            by_index: true,
            parallel_commit,
            clients: workloads.repeat(3),
            ..Plan::new(seed, nodes)
        }
    }
}

/// What a simulation did.
#[derive(Debug)]
pub struct Report {
    /// Acknowledged writing transactions.
    pub commits: u64,
    /// Conflicts shown to clients.
    pub conflicts: u64,
    /// Outcomes that stayed unknown.
    pub unknown: u64,
    /// Crashes.
    pub crashes: u64,
    /// Leases that were seen.
    pub leases: u64,
    /// Ranges that were seen, and are no more.
    pub merges: u64,
    /// Looks at the past that followers served.
    pub follower_reads: u64,
    /// Acknowledged writing transactions while some node that served SQL lacked the replicas of a crew.
    pub commits_while_spread: u64,
    /// Commits over crews, and what befell them.
    pub over_crews: Tally,
    /// From the last coordinator's death until nothing was left of any transaction, virtual milliseconds.
    pub cleared_ms: u64,
    /// Virtual time that passed.
    pub virtual_time: Duration,
    /// Hash of everything that happened, and how much that was.
    pub digest: (Digest, u64),
    /// The misfortunes.
    pub events: Vec<Event>,
    /// What was wrong.
    pub failure: Option<String>,
    /// The end of the timeline, where it was kept.
    pub tail: Vec<String>,
}

/// Runs a simulation on a thread of its own; a panic of a node is its failure.
pub fn run(plan: &Plan) -> Report {
    let events = plan.events.clone().unwrap_or_else(|| {
        let nodes = plan.nodes + plan.spares;
        let mut events = schedule::draw(plan.seed, nodes, plan.ms);
        if plan.spares > 0 {
            events.extend(schedule::draw_departures(plan.seed, nodes, plan.ms));
        }
        if plan.apart {
            events.extend(schedule::draw_crews(
                plan.seed,
                nodes,
                plan.ms,
                workload::places(&plan.clients, plan.by_index).0.len(),
            ));
        }
        if plan.resizes {
            events.extend(schedule::draw_merges(plan.seed, nodes, plan.ms));
        }
        if plan.stragglers {
            events.extend(schedule::draw_stragglers(plan.seed, nodes, plan.ms));
        }
        events.sort_by_key(|event| event.at_ms);
        events
    });
    let owned = Plan { events: Some(events.clone()), ..plan.clone() };
    on_own_thread(plan.seed, move || run_here(&owned)).unwrap_or_else(|panic| Report {
        commits: 0,
        conflicts: 0,
        unknown: 0,
        crashes: 0,
        leases: 0,
        merges: 0,
        follower_reads: 0,
        commits_while_spread: 0,
        over_crews: Tally::default(),
        cleared_ms: 0,
        virtual_time: Duration::ZERO,
        digest: Default::default(),
        events,
        failure: Some(panic),
        tail: Vec::new(),
    })
}

/// Leaves out of a failing simulation's misfortunes what it fails without, in at most `tries` runs.
pub fn shrink(plan: &Plan, events: &[Event], tries: usize) -> Vec<Event> {
    let quiet = Plan { timeline: None, ..plan.clone() };
    schedule::shrink(events, tries, |tried| {
        run(&Plan { events: Some(tried.to_vec()), ..quiet.clone() }).failure.is_some()
    })
}

fn run_here(plan: &Plan) -> Report {
    let (store, mut db) = configs(plan.plant);
    // As in a real cluster of so many, each crew is on three of them.
    let founders = if plan.apart { plan.nodes.min(VOTERS) } else { plan.nodes };
    let joining = plan.nodes + plan.spares - founders;
    db.parallel_commit = plan.parallel_commit;
    let sizing = Sizing { max_bytes: 2 << 10, look_every: Duration::from_millis(50), ..Sizing::default() };
    let sizing = if plan.apart { Sizing { crew_bytes: 8 << 10, ..sizing } } else { sizing };
    db.sizing = plan.resizes.then_some(sizing);
    let world = Arc::new(World::new(plan.seed, founders, joining, store, db, plan.timeline));
    let run = Run {
        recorder: Arc::new(Recorder::new(|| true)),
        stop: Arc::new(AtomicBool::new(false)),
        clients: Arc::new(AtomicU64::new(plan.clients.len() as u64)),
        follower_reads: AtomicU64::new(0),
        commits_while_spread: AtomicU64::new(0),
        leases: AtomicU64::new(0),
        merges: AtomicU64::new(0),
        cleared_ms: AtomicU64::new(0),
        world: Arc::clone(&world),
        plan,
    };
    if plan.apart {
        run.recorder.invoke(|histories| histories.real_time = RealTime::WhereShared);
    }
    let outcome = world.run(run.all());
    let failure = match outcome {
        Ok(outcome) => outcome.err(),
        Err(stopped) => Some(format!("the simulation stopped: {stopped:?}")),
    };
    let report = Report {
        commits: run.recorder.commits(),
        conflicts: run.recorder.conflicts(),
        unknown: run.recorder.unknowns(),
        crashes: world.crashes.load(Ordering::SeqCst),
        leases: run.leases.load(Ordering::SeqCst),
        merges: run.merges.load(Ordering::SeqCst),
        follower_reads: run.follower_reads.load(Ordering::SeqCst),
        commits_while_spread: run.commits_while_spread.load(Ordering::SeqCst),
        over_crews: world.ambush.tally(),
        cleared_ms: run.cleared_ms.load(Ordering::SeqCst),
        virtual_time: Duration::from_nanos(world.outside.clock.now_nanos()),
        digest: world.outside.trace.digest(),
        events: plan.events.clone().unwrap_or_default(),
        failure,
        tail: world.outside.trace.tail(),
    };
    // What is left of the nodes keeps itself alive.
    world.machines.iter().for_each(|machine| machine.env.crash());
    report
}

/// So small that segments roll, flushes happen, snapshots are needed and garbage is collected within a simulation.
fn configs(plant: Option<Plant>) -> (StoreConfig, DbConfig) {
    let mut store = StoreConfig {
        segment_bytes: 128 << 10,
        flush_log_bytes: 512 << 10,
        flush_keys: 500,
        log_bytes_for_followers: 128 << 10,
        snapshot: SnapshotConfig { piece_bytes: 4 << 10, table_bytes: 32 << 10, ..SnapshotConfig::default() },
        ..StoreConfig::default()
    };
    let mut db = DbConfig {
        gc_ttl_micros: 4_000_000,
        tombstone_lag_micros: 300_000,
        marker_lag_micros: 30_000_000,
        closed_lag_micros: 100_000,
        max_buffer_bytes: 400,
        far_rows: 2,
        // How often planted bugs are found was counted without turns.
        turn_micros: if plant.is_none() { 5_000 } else { 0 },
        ..layers::db_config()
    };
    match plant {
        None => {}
        Some(Plant::ServeBeyondSupport) => store.faults.serve_beyond_support = true,
        Some(Plant::NoSupportSync) => store.faults.skip_support_sync = true,
        Some(Plant::ForgetPromises) => store.faults.free_after_restart = true,
        Some(Plant::NoSync) => store.faults.skip_sync = true,
        Some(Plant::AnswerBeforeQuorum) => store.faults.answer_before_quorum = true,
        Some(Plant::SnapshotWithoutHistory) => store.faults.snapshot_without_history = true,
        Some(Plant::NoRedoMarker) => store.faults.no_redo_marker = true,
        Some(Plant::CloseEarly) => store.faults.close_early = true,
        Some(Plant::TruncateEarly) => store.faults.truncate_before_flush = true,
        Some(Plant::HlcBack) => store.faults.hlc_back_after_restart = true,
        Some(Plant::OwnSnapshots) => db.faults.own_snapshots = true,
        Some(Plant::NoTimestampCache) => db.faults.no_timestamp_cache = true,
        Some(Plant::ForwardProposals) => store.faults.forward_proposals = true,
        Some(Plant::ProposeTwice) => store.faults.propose_twice = true,
        Some(Plant::LeadApart) => store.faults.lead_apart = true,
        Some(Plant::OverlappingSnapshots) => store.faults.overlapping_snapshots = true,
        Some(Plant::StaleRanges) => (db.faults.stale_ranges, store.faults.cross_splits) = (true, true),
        Some(Plant::MergeUnfrozen) => store.faults.merge_unfrozen = true,
        Some(Plant::HalfCommits) => db.faults.half_commits = true,
        Some(Plant::ReadBehind) => db.faults.read_behind = true,
        Some(Plant::BlindReferences) => db.faults.blind_references = true,
        Some(Plant::ForgottenReads) => db.faults.forget_reads_at_split = true,
        Some(Plant::NoRefresh) => db.faults.no_refresh = true,
        Some(Plant::NoValidation) => db.faults.no_validation = true,
        Some(Plant::OneClock) => db.faults.one_clock = true,
        Some(Plant::AbortUnasked) => db.faults.abort_unasked = true,
        Some(Plant::CommitUnasked) => db.faults.commit_unasked = true,
        Some(Plant::AnswerUndecided) => db.faults.answer_undecided = true,
        Some(Plant::PushPrepared) => db.faults.push_prepared = true,
        Some(Plant::AnyKeys) => db.faults.any_keys = true,
        Some(Plant::OldStamps) => db.faults.old_stamps = true,
        Some(Plant::KeepTheDead) => db.faults.keep_the_dead = true,
        Some(Plant::LateIntents) => db.faults.late_intents = true,
        Some(Plant::ForgetReleased) => db.faults.forget_released = true,
    }
    (store, db)
}

/// Ranges that a cluster is split into at most, and those of them that are led by themselves.
const MOST_RANGES: usize = 12;
const MOST_CREWS: usize = 7;

/// One of the first keys that a store has.
fn nth_key(store: &Store, number: u64) -> Option<Bytes> {
    let mut iter = store.engine().iter(Cf::Data, b"", b"").ok()?;
    iter.seek_to_first();
    for _ in 0..number {
        if iter.valid() {
            iter.next();
        } else {
            iter.seek_to_first();
        }
    }
    iter.entry().map(|(key, _)| Bytes::copy_from_slice(key))
}

/// Virtual milliseconds within which a whole and healthy cluster must have come to rest.
const PEACE_MS: u64 = 40_000;

/// Within so many after a coordinator's death nothing must be left of it.
const CLEARED_MS: u64 = 5_000;

/// Now and then a simulated disk takes so many times as long for a sync.
const SLOWEST_SYNC: u64 = 20;

/// For so many milliseconds the commit is waited for whose coordinator dies last.
const LAST_AMBUSH_MS: u64 = 300;

struct Run<'a> {
    plan: &'a Plan,
    world: Arc<World>,
    recorder: Arc<Recorder>,
    stop: Arc<AtomicBool>,
    /// Clients at work.
    clients: Arc<AtomicU64>,
    follower_reads: AtomicU64,
    commits_while_spread: AtomicU64,
    leases: AtomicU64,
    merges: AtomicU64,
    cleared_ms: AtomicU64,
}

impl Run<'_> {
    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.world.machines.len()
    }

    async fn all(&self) -> Result<(), String> {
        let world = &self.world;
        for node in self.nodes() {
            let off = SimRng::stream(self.plan.seed, &format!("clock {node}")).below(70_000);
            world.machines[node].env.clock.jump(off as i64);
            world.start(node);
        }
        let mut client = self.connect_within(0, 10_000).await?;
        workload::set_up(&mut client, &self.plan.clients, self.plan.by_index)
            .await
            .map_err(|failure| format!("set-up: {failure}"))?;
        drop(client);
        for (number, workload) in self.plan.clients.iter().enumerate() {
            self.start_client(number, *workload);
        }
        let begun = world.now_ms();
        let watched = self.watch();
        let struck = world.ambush.strike_all(world, SimRng::stream(self.plan.seed, "blows"));
        let troubled = async {
            self.trouble(begun).await?;
            self.heal();
            if self.plan.apart { self.last_death().await } else { Ok(()) }
        };
        tokio::select! {
            biased;
            never = struck => match never {},
            failure = watched => return Err(failure),
            troubled = troubled => troubled?,
        }
        self.peace().await
    }

    fn start_client(&self, number: usize, workload: Workload) {
        let world = Arc::clone(&self.world);
        let rng = Arc::new(SimRng::stream(self.plan.seed, &format!("client {number}")));
        let runtime: Arc<dyn Runtime> = Arc::new(world.outside.executor.runtime());
        let context = Context {
            recorder: Arc::clone(&self.recorder),
            rng: Arc::clone(&rng),
            runtime: Arc::clone(&runtime),
            stop: Arc::clone(&self.stop),
            by_index: self.plan.by_index,
        };
        let (clients, nodes) = (Arc::clone(&self.clients), self.nodes().len());
        let task = async move {
            let mut connection: Option<Told<Connection>> = None;
            while !context.is_stopped() {
                if connection.as_ref().is_none_or(|told| told.inner().is_lost()) || rng.one_in(50) {
                    let node = rng.below(nodes as u64) as usize;
                    let trace = &world.outside.trace;
                    trace.note("client", || format!("{number} connects to node {}", world.id(node)));
                    let told = |connection| Told::new(connection, trace.clone(), number as u32);
                    connection = Connection::open(&world, node).map(told);
                }
                let Some(client) = &mut connection else {
                    context.pause(Duration::from_millis(40)).await;
                    continue;
                };
                let step = workload::step(workload, client, &context).await;
                if let Err(failure) = workload::settle(step, client, &context.recorder).await {
                    context.recorder.violation(format!("{workload:?}: {failure}"));
                    break;
                }
                context.pause(Duration::from_millis(20)).await;
            }
            drop(connection);
            clients.fetch_sub(1, Ordering::SeqCst);
        };
        runtime.spawn("client", Box::pin(task));
    }

    /// Completes with what must not be.
    async fn watch(&self) -> String {
        let world = &self.world;
        let mut leases: BTreeMap<RangeId, u64> = BTreeMap::new();
        let (mut compared, mut ranges) = (0, BTreeSet::new());
        loop {
            let commits = self.recorder.commits();
            world.sleep(3).await;
            if self.plan.apart && world.replaces() && self.nodes().any(|node| world.lacks_crews(node)) {
                self.commits_while_spread.fetch_add(self.recorder.commits() - commits, Ordering::SeqCst);
            }
            if let Some(store) = world.serving().first().and_then(|(node, _)| world.store(*node)) {
                let now = store.known();
                ranges.extend(now.iter().map(|range| range.range));
                self.merges.store(ranges.len().saturating_sub(now.iter().len()) as u64, Ordering::SeqCst);
            }
            for captain in world.captains() {
                let serving = world.serving_for(captain);
                if serving.len() > 1 {
                    return format!("nodes serve for range {captain} at once: {serving:?} (node, lease)");
                }
                let Some(&(node, sequence)) = serving.first() else { continue };
                let lease = leases.entry(captain).or_default();
                if sequence < *lease {
                    return format!(
                        "node {node} serves for range {captain} under lease {sequence} after {lease}"
                    );
                }
                if sequence > *lease {
                    *lease = sequence;
                    self.leases.fetch_add(1, Ordering::SeqCst);
                }
            }
            if let Some(captains) = world.served_twice() {
                return format!("some keys are served for two captains: {captains:?}");
            }
            if let Some(failure) = self.recorder.with(|histories| histories.violations.first().cloned()) {
                return failure;
            }
            if let Some((node, reason)) = world.refused() {
                return format!("node {node} does not open: {reason}");
            }
            if let Some((node, ranges)) = world.overlapping() {
                return format!("node {node} has some keys twice: in ranges {ranges:?}");
            }
            if world.now_ms() >= compared + 500 {
                compared = world.now_ms();
                if let Err(differ) = self.compare() {
                    return differ;
                }
            }
        }
    }

    /// Replicas that have applied the same entry are the same. Returns what they have applied of each range.
    fn compare(&self) -> Result<BTreeMap<RangeId, Vec<u64>>, String> {
        let mut seen: BTreeMap<(RangeId, u64), (usize, world::Content)> = BTreeMap::new();
        let mut applied: BTreeMap<RangeId, Vec<u64>> = BTreeMap::new();
        let has_replica = |node: &usize| {
            let store = self.world.store(*node);
            store.is_some_and(|store| !self.world.replaces() || store.descriptor(FIRST_RANGE).is_some())
        };
        for node in self.nodes().filter(has_replica) {
            let content = self.world.content(node);
            for (range, content) in content.map_err(|error| format!("node {node}: {error}"))? {
                let index = content.index;
                applied.entry(range).or_default().push(index);
                let Some((other, expected)) = seen.get(&(range, index)) else {
                    seen.insert((range, index), (node, content));
                    continue;
                };
                if let Some(difference) = expected.difference(&content) {
                    return Err(format!(
                        "range {range}, entry {index}: the replica on {node} differs from that on {other}: {difference}"
                    ));
                }
            }
        }
        Ok(applied)
    }

    /// Whether all replicas have come to the same end, given what each has applied.
    fn is_at_rest(&self, applied: &BTreeMap<RangeId, Vec<u64>>) -> bool {
        let has_ended = |(range, of): (&RangeId, &Vec<u64>)| {
            self.world.replicas_of(*range) == Some(of.len()) && of.iter().all(|index| *index == of[0])
        };
        applied.contains_key(&FIRST_RANGE) && applied.iter().all(has_ended)
    }

    /// Brings the misfortunes, and takes them back when their time is over.
    async fn trouble(&self, begun: u64) -> Result<(), String> {
        let world = &self.world;
        let mut events = self.plan.events.iter().flatten();
        let mut next = events.next();
        let mut passing: Vec<(u64, Event)> = Vec::new();
        let mut starts_at: BTreeMap<usize, u64> = BTreeMap::new();
        let end = begun + self.plan.ms;
        while world.now_ms() < end {
            world.sleep(1).await;
            let now = world.now_ms();
            while let Some(event) = next.filter(|event| begun + event.at_ms <= now) {
                world.outside.trace.note("nemesis", || event.to_string());
                self.befall(event);
                passing.push((now + event.for_ms, *event));
                next = events.next();
            }
            for (_, event) in passing.extract_if(.., |(until, _)| *until <= now) {
                self.undo(&event);
            }
            for node in self.nodes() {
                self.end_failed(node);
                if world.is_started(node) {
                    starts_at.remove(&node);
                } else if now >= *starts_at.entry(node).or_insert(now + 100 + node as u64 * 150) {
                    world.start(node);
                }
            }
        }
        for (_, event) in passing {
            self.undo(&event);
        }
        Ok(())
    }

    /// A node whose store has stopped ends, as its process would.
    fn end_failed(&self, node: usize) {
        let Some(reason) = self.world.store(node).and_then(|store| store.failure()) else { return };
        self.world.outside.trace.note("nemesis", || format!("node {} has ended: {reason}", node + 1));
        self.set_clock(node, 0);
        self.world.crash(node);
    }

    fn set_clock(&self, node: usize, ahead_micros: u64) {
        let clock = &self.world.machines[node].env.clock;
        let ahead = clock.wall_micros() as i64 - self.world.outside.clock.wall_micros() as i64;
        clock.jump(ahead_micros as i64 - ahead);
    }

    fn befall(&self, event: &Event) {
        let (world, node) = (&self.world, event.node);
        let machine = &world.machines[node];
        let runtime = machine.env.executor.runtime();
        let others = self.nodes().filter(|other| *other != node);
        match event.what {
            Misfortune::Crash if world.is_started(node) => world.crash(node),
            Misfortune::CrashSoon { after, at_operation: false } => machine.env.crash_after_polls(after),
            Misfortune::CrashSoon { after, at_operation: true } => {
                machine.env.crash_after_operations(after as u32);
            }
            Misfortune::Isolate => {
                for other in others {
                    self.cut(node, other);
                    self.cut(other, node);
                }
            }
            Misfortune::CutTo(other) => self.cut(node, other),
            Misfortune::Flaky { to, lost, repeated, delay_ms } => {
                let link = Link {
                    lost_per_mille: lost,
                    repeated_per_mille: repeated,
                    delay_nanos: (10_000, delay_ms * 1_000_000),
                    ..Link::default()
                };
                world.network.set_link(world.id(node), world.id(to), link);
            }
            Misfortune::SlowDisk { sync_ms } => {
                machine.env.disk.set_sync_nanos(20_000, sync_ms * 1_000_000);
            }
            Misfortune::Clock(ahead) => self.set_clock(node, ahead),
            Misfortune::WrongClock => machine.env.clock.jump(400_000),
            Misfortune::Cede(to) => {
                if let Some(store) = world.store(node) {
                    let to = world.id(to);
                    let captains = store.ranges().captains().to_vec();
                    let captain = captains.get(event.at_ms as usize % captains.len().max(1)).copied();
                    // It has the lease or not.
                    let cede = async move { drop(store.cede(captain.unwrap_or(FIRST_RANGE), to).await) };
                    runtime.spawn("cede", Box::pin(cede));
                }
            }
            Misfortune::Stray { range, to } => {
                if let Some(store) = world.store(node) {
                    let to = world.id(to);
                    let others: Vec<RangeId> = store
                        .ranges()
                        .iter()
                        .map(|range| range.range)
                        .filter(|id| *id != FIRST_RANGE)
                        .collect();
                    if let Some(&range) = others.get(range as usize % others.len().max(1)) {
                        // It leads it or not.
                        runtime.spawn("stray", Box::pin(async move { drop(store.cede(range, to).await) }));
                    }
                }
            }
            Misfortune::Split(key) => {
                if let Some(layers) =
                    world.layers(node).filter(|of| of.store.known().iter().len() < MOST_RANGES)
                    && let Some(at) = nth_key(&layers.store, key)
                {
                    // It fails where the leaseholder is not reached.
                    world.outside.trace.note("nemesis", || format!("split before {}", at.escape_ascii()));
                    runtime.spawn("split", Box::pin(async move { drop(layers.db.split(&at).await) }));
                }
            }
            Misfortune::SplitApart(key) => {
                if let Some(layers) =
                    world.layers(node).filter(|of| of.store.known().captains().len() < MOST_CREWS)
                    && let Some(at) = nth_key(&layers.store, key)
                {
                    world.outside.trace.note("nemesis", || format!("split apart {}", at.escape_ascii()));
                    // It fails in the catalog, and while the lease moves.
                    runtime.spawn("split", Box::pin(async move { drop(layers.db.split_apart(&at).await) }));
                }
            }
            Misfortune::Merge(range) => {
                if let Some(layers) = world.layers(node) {
                    let ranges = layers.store.ranges();
                    let at = ranges.firsts().get(range as usize % ranges.firsts().len().max(1));
                    let at = at.cloned().unwrap_or_default();
                    world.outside.trace.note("nemesis", || format!("merge at {}", at.escape_ascii()));
                    // It fails where a replica is behind.
                    runtime.spawn("merge", Box::pin(async move { drop(layers.db.merge(&at).await) }));
                }
            }
            Misfortune::EndCrew(crew) => {
                if let Some(layers) = world.layers(node) {
                    let ranges = layers.store.ranges();
                    let captains: Vec<_> = ranges.iter().skip(1).filter(|range| range.is_captain()).collect();
                    if let Some(captain) = captains.get(crew as usize % captains.len().max(1)) {
                        let at = captain.start.clone();
                        world.outside.trace.note("nemesis", || format!("end crew at {}", at.escape_ascii()));
                        // It fails where a leaseholder is not reached.
                        runtime.spawn("merge", Box::pin(async move { drop(layers.db.merge(&at).await) }));
                    }
                }
            }
            Misfortune::SplitAt { place, apart } => {
                let (firsts, others) = workload::places(&self.plan.clients, self.plan.by_index);
                let places = [firsts, others].concat();
                let apart = apart && world.captains().len() < MOST_CREWS;
                let sql = places[place as usize % places.len()].split(apart);
                if let Some(connection) = Connection::open(world, node) {
                    let mut client = Told::new(connection, world.outside.trace.clone(), u32::MAX);
                    // It fails where a range begins there already, or the node does.
                    let split = async move { drop(client.execute(&Op::Sql(sql)).await) };
                    world.outside.executor.runtime().spawn("split", Box::pin(split));
                }
            }
            Misfortune::Lead(crew) => {
                let captains: Vec<RangeId> = world.captains().into_iter().collect();
                if let Some(captain) = captains.get(crew as usize % captains.len().max(1)) {
                    world.give_away(*captain, node, || {});
                }
            }
            Misfortune::Ambush(blow, step) => world.ambush.lay(Some((blow, step))),
            Misfortune::Flush => {
                if let Some(store) = world.store(node) {
                    // It fails where the store does, which is seen elsewhere.
                    runtime.spawn("flush", Box::pin(async move { drop(store.flush().await) }));
                }
            }
            Misfortune::Collect => {
                if let Some(layers) = world.layers(node) {
                    let collect = async move {
                        // It fails where the leaseholder is not reached.
                        drop(layers.db.collect_all_garbage(&CancelToken::default()).await);
                    };
                    runtime.spawn("collect", Box::pin(collect));
                }
            }
            Misfortune::Cancel => {
                if let Some(layers) = world.layers(node) {
                    layers.sql.sessions().into_iter().for_each(|(_, session)| session.cancel.cancel());
                }
            }
            Misfortune::Leave if world.is_started(node) => {
                world.send_away(node, world.now_ms() + event.for_ms);
            }
            Misfortune::Die if world.is_started(node) && world.can_spare(node) => {
                world.send_away(node, u64::MAX);
            }
            Misfortune::Die if world.is_started(node) => world.crash(node),
            Misfortune::Decommission => world.set_leaving(node, true),
            Misfortune::Crash | Misfortune::Leave | Misfortune::Die => {}
        }
    }

    fn cut(&self, from: usize, to: usize) {
        let link = Link { cut: true, ..Link::default() };
        self.world.network.set_link(self.world.id(from), self.world.id(to), link);
    }

    fn mend(&self, from: usize, to: usize) {
        self.world.network.set_link(self.world.id(from), self.world.id(to), Link::default());
    }

    fn undo(&self, event: &Event) {
        let node = event.node;
        match event.what {
            Misfortune::Isolate => {
                for other in self.nodes().filter(|other| *other != node) {
                    self.mend(node, other);
                    self.mend(other, node);
                }
            }
            Misfortune::CutTo(other) | Misfortune::Flaky { to: other, .. } => self.mend(node, other),
            Misfortune::SlowDisk { .. } => self.world.machines[node].env.disk.set_sync_nanos(20_000, 400_000),
            Misfortune::WrongClock => self.set_clock(node, 0),
            Misfortune::Decommission => self.world.set_leaving(node, false),
            _ => {}
        }
    }

    /// No more misfortunes come.
    fn heal(&self) {
        let world = &self.world;
        world.network.heal();
        world.call_back();
        world.ambush.lay(None);
        for machine in &world.machines {
            machine.env.crash_after_polls(u64::from(u32::MAX));
            machine.env.crash_after_operations(u32::MAX);
        }
    }

    /// Lets a moment pass, and starts the nodes that have ended and may.
    async fn tend(&self) {
        self.world.sleep(20).await;
        for node in self.nodes() {
            self.end_failed(node);
            self.world.start(node);
        }
    }

    /// Whether all that live serve SQL, all crews are led, and replicas are where they belong.
    fn is_whole(&self) -> bool {
        let world = &self.world;
        self.nodes().all(|node| world.layers(node).is_some() || world.is_dead(node))
            && world.captains().into_iter().all(|captain| world.serving_for(captain).len() == 1)
            && world.to_mend().is_none()
    }

    /// Whether time has caught up with what a wrong clock has shown: a hybrid clock does not go back, and until then its requests are refused.
    fn clocks_agree(&self) -> bool {
        let now = Timestamp::from_micros(self.world.outside.clock.wall_micros());
        let mut stores = self.nodes().filter_map(|node| self.world.store(node));
        stores.all(|store| store.hlc().last() <= now.add_micros(store.max_offset().as_micros() as u64))
    }

    /// In a cluster that is whole again, a node dies while it commits, and does not come back to clear up. No new transactions begin.
    async fn last_death(&self) -> Result<(), String> {
        let (world, rng) = (&self.world, SimRng::stream(self.plan.seed, "last death"));
        // A disk that was slow may hang in a sync still, and its node be as good as dead: a restart ends that.
        for event in self.plan.events.iter().flatten() {
            if let Misfortune::SlowDisk { sync_ms } = event.what
                && event.at_ms + event.for_ms + sync_ms * SLOWEST_SYNC > self.plan.ms
                && world.is_started(event.node)
            {
                world.crash(event.node);
            }
        }
        let begun = world.now_ms();
        while !self.is_whole() {
            if world.now_ms() > begun + PEACE_MS {
                // Peace will say why.
                return Ok(());
            }
            self.tend().await;
        }
        let living: Vec<usize> = self.nodes().filter(|node| !world.is_dead(*node)).collect();
        let dead = || living.iter().copied().find(|node| !world.is_started(*node));
        world.ambush.lay(Some((Blow::CoordinatorDies, *rng.choose(&ambush::STEPS))));
        let laid = world.now_ms();
        while dead().is_none() && world.now_ms() < laid + LAST_AMBUSH_MS {
            world.sleep(1).await;
        }
        world.ambush.lay(None);
        let (victim, died) = (dead().unwrap_or_else(|| *rng.choose(&living)), world.now_ms());
        world.outside.trace.note("nemesis", || format!("node {} stays dead", victim + 1));
        world.send_away(victim, died + CLEARED_MS + PEACE_MS);
        self.stop.store(true, Ordering::SeqCst);
        loop {
            self.tend().await;
            let (clients, passed) = (self.clients.load(Ordering::SeqCst), world.now_ms() - died);
            let left = world.unfinished().map_err(|error| error.to_string())?;
            let is_led = |captain: &RangeId| world.leaseholder(*captain).is_some();
            let unled = || world.captains().into_iter().find(|captain| !is_led(captain));
            let left = left
                .or_else(|| unled().map(|captain| format!("nobody leads the crew of {captain}")))
                .or_else(|| (clients > 0).then(|| format!("{clients} clients wait")));
            match left {
                Some(left) if passed > CLEARED_MS => {
                    return Err(format!(
                        "{passed} ms after the death of node {}, left behind: {left}",
                        victim + 1
                    ));
                }
                Some(_) => {}
                None => {
                    self.cleared_ms.store(passed, Ordering::SeqCst);
                    world.call_back();
                    return Ok(());
                }
            }
        }
    }

    /// All is well: everything comes to an end, and to the same end everywhere.
    async fn peace(&self) -> Result<(), String> {
        let world = &self.world;
        self.stop.store(true, Ordering::SeqCst);
        let begun = world.now_ms();
        let mut indexes = BTreeMap::new();
        loop {
            self.tend().await;
            if let Some((node, reason)) = world.refused() {
                return Err(format!("node {node} does not open: {reason}"));
            }
            let clients = self.clients.load(Ordering::SeqCst);
            if clients == 0 && self.is_whole() && self.clocks_agree() {
                indexes = self.compare()?;
                if self.is_at_rest(&indexes) {
                    break;
                }
            }
            if world.now_ms() > begun + PEACE_MS {
                return Err(format!(
                    "no peace: {clients} clients wait, {:?} serve, replicas have applied {indexes:?}, to be mended: \
                     {}",
                    world.serving(),
                    world.to_mend().unwrap_or_default()
                ));
            }
        }
        for node in self.nodes() {
            let reads = world.layers(node).map_or(0, |layers| layers.db.follower_reads());
            self.follower_reads.fetch_add(reads, Ordering::SeqCst);
        }
        let living: Vec<usize> = self.nodes().filter(|node| !world.is_dead(*node)).collect();
        let node = *SimRng::stream(self.plan.seed, "checker").choose(&living);
        let mut client = self.connect_within(node, 1_000).await?;
        workload::check(&mut client, &self.recorder, &self.plan.clients).await
    }

    async fn connect_within(&self, node: usize, ms: u64) -> Result<Connection, String> {
        let begun = self.world.now_ms();
        loop {
            if let Some(connection) = Connection::open(&self.world, node) {
                return Ok(connection);
            }
            if let Some((node, reason)) = self.world.refused() {
                return Err(format!("node {node} does not open: {reason}"));
            }
            if self.world.now_ms() > begun + ms {
                return Err(format!("node {node} does not serve SQL within {ms} ms"));
            }
            self.world.sleep(1).await;
        }
    }
}
