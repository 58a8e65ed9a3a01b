//! Deterministic simulation of a cluster. Nodes that start as in the server run on simulated
//! machines joined by a simulated network. Clients move between nodes while faults are injected,
//! all derived from one seed.
//!
//! These invariants are checked continuously:
//! - No two nodes serve the same keys at once.
//! - Lease sequence numbers never decrease.
//! - No node has a key in two ranges.
//! - Replicas of a range that have applied the same entry have the same content.
//!
//! At the end, the network is healed and all nodes are restarted. Every client must get its last
//! response and all replicas must converge; then the workloads check the final state and their
//! histories.
//!
//! In multi-shard runs, faults also target multi-shard commits between their steps ([`targeted`]).
//! Before the end, one coordinator is killed and stays down, and the other nodes must clean up its
//! transactions within seconds.

mod client;
pub mod fault_points;
pub mod focus;
mod log;
pub mod model;
mod operator;
pub mod past_bugs;
mod probe;
mod process;
pub mod random_sql;
mod replicas;
pub mod schedule;
mod swarm;
pub mod targeted;
pub mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::Cf;
use cairn_kv::env::{Clock, Runtime};
use cairn_kv::sim::{Digest, Link, SimRng, Timeline};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, SnapshotConfig, Store, StoreConfig};
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;
use cairn_server::node::layers;
use cairn_txn::cluster_version::BINARY_VERSIONS;
use cairn_txn::{CancelToken, DbConfig, ShippingMode, SplitPolicy};
use futures_util::future::OptionFuture;

use self::client::SimConnection;
use self::fault_points::FaultPointStats;
use self::focus::FaultFocus;
pub use self::probe::TriggerCounts;
use self::probe::{ClusterProbe, ReplayProbe};
use self::process::volume::RESERVE_BYTES;
use self::random_sql::{Concurrency, Consumers, Feature, RandomSql, Scenario};
use self::schedule::{ClusterFault, FaultEvent};
use self::targeted::{CrossShardStats, TargetedFault};
use self::world::{PlacementView, SimCluster};
use crate::client::{Client, Op, OpError};
use crate::history::{RealTimeOrder, Recorder};
use crate::sim::on_own_thread;
use crate::sim::traced_client::TracedClient;
use crate::sql_text;
use crate::workload::{self, ClientContext, SplitPoint, Workload};

/// A deliberate bug in all nodes, injected to verify that the checkers detect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ClusterInjectedBug {
    /// A leader serves reads for as long as it believes that it leads, even after its liveness
    /// support expired.
    ServeBeyondSupport,
    /// Liveness support is promised before it is durable.
    NoSupportSync,
    /// A restarted store votes immediately, ignoring the support that it promised before the
    /// restart.
    ForgetPromises,
    /// Log writes are acknowledged without a sync.
    NoSync,
    /// A commit is acknowledged before a quorum has it.
    AckBeforeQuorum,
    /// A Raft snapshot omits the history column family.
    SnapshotWithoutHistory,
    /// A Raft snapshot is ingested without the marker that makes recovery redo the ingestion.
    NoRedoMarker,
    /// A follower serves historical reads before it has all commits up to their timestamp.
    CloseEarly,
    /// The log is truncated before the applied state is flushed.
    TruncateEarly,
    /// After a restart, the hybrid logical clock starts from the wall clock alone.
    HlcBack,
    /// A transaction takes its snapshot timestamp from its gateway's clock.
    GatewaySnapshots,
    /// Reads are not recorded in the timestamp cache.
    NoTimestampCache,
    /// Proposals are forwarded to the leader and applied under any lease.
    ForwardProposals,
    /// Commands are reproposed, and applied each time.
    ProposeTwice,
    /// A Raft snapshot is installed even if other replicas of the store overlap its keys.
    OverlappingSnapshots,
    /// Only part of a multi-range commit becomes visible.
    PartialCommits,
    /// A range created by a split forgets earlier reads of its keys.
    ForgottenReads,
    /// A long scan continues on the gateway's replica before that has caught up.
    ReadLaggingReplica,
    /// A foreign key check reads the referenced key at its snapshot, without a lock.
    UnlockedReferences,
    /// A transaction whose timestamp is pushed does not refresh its reads.
    NoRefresh,
    /// A commit does not validate that the versions that it locked or overwrites are still the
    /// latest.
    NoValidation,
    /// A snapshot timestamp acquired at one shard's leaseholder is used at any other, regardless of
    /// that node's clock.
    IgnoreClockSkew,
    /// Intents whose coordinator is lost are assumed to be aborted.
    PresumeAbort,
    /// Intents whose coordinator is lost are assumed to be committed.
    PresumeCommit,
    /// An anchor reports an undecided transaction as aborted, yet commits it later.
    UnrecordedAbort,
    /// Readers skip prepared intents as if they had pushed them.
    PushPrepared,
    /// A leaseholder serves keys that were split off into another shard.
    ServeUnownedKeys,
    /// Slot versions obtained under an earlier lease are accepted.
    StaleSlotVersions,
    /// A leaseholder never cleans up the transactions of a dead gateway.
    KeepDeadGateways,
    /// A participant that reported its vote as missing still logs it later.
    LateVotes,
    /// A participant removes its prepare record before the anchor has stored the outcome.
    ForgetVote,
    /// A read misses a multi-shard commit whose outcome is known but not yet resolved.
    IgnoreCommittedLatches,
    /// Values read under a lock that a savepoint rollback releases are not added to the read set.
    ForgetReleased,
    /// A retried transaction is not checked against the results that its client has received.
    UncheckedRetry,
}

/// The configuration of one cluster simulation.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Determines all random choices.
    pub seed: u64,
    /// Initial number of nodes. In a multi-shard run, 3 bootstrap the cluster and the others join
    /// immediately.
    pub nodes: usize,
    /// Nodes that join later. If nonzero, nodes also leave or die, and are replaced.
    pub spares: usize,
    /// Split ranges into several shards, which different nodes lead.
    pub multi_shard: bool,
    /// Distribute most tables by hash. Requires `multi_shard`.
    pub distributed: bool,
    /// Move some tables into tablespaces, unless the run distributes tables or upgrades its nodes.
    pub tablespaces: bool,
    /// Give the workloads' indexes their own shards from the start, and make the queue and bank
    /// workloads use them.
    pub by_index: bool,
    /// Let ranges split and merge automatically at tiny sizes, and also merge them manually.
    pub resizes: bool,
    /// Delay some frames by seconds, so that they arrive under later leases.
    pub stragglers: bool,
    /// Also inject full, stalled and corrupt disks, drains and upgrades. The nodes rebalance their
    /// leases and check their consistency at short intervals.
    pub operations: bool,
    /// Run a continuous backup, a slot and a subscription; see [`ClusterConfig::with_consumers`].
    pub consumers: bool,
    /// Draw the rate of each kind of fault and the limits of transactions from the seed.
    pub swarm: bool,
    /// The subsystem that gets most faults. Requires `swarm`.
    pub focus: Option<FaultFocus>,
    /// While faults are injected, no leaseholder hands its open transactions over.
    pub loses_handovers: bool,
    /// While faults are injected, gateways miss the ranges that new leaseholders announce, and
    /// their own replicas lag in turn. They thus learn of splits and merges late.
    pub has_stale_routes: bool,
    /// Let gateways propose the timestamps of multi-shard commits, where possible.
    pub propose_commit_ts: bool,
    /// Duration of fault injection in virtual milliseconds.
    pub fault_ms: u64,
    /// The fault schedule. `None` generates one from the seed.
    pub events: Option<Vec<FaultEvent>>,
    /// One client is started for each entry.
    pub clients: Vec<Workload>,
    /// Whether these clients slow down between faults.
    pub paces_clients: bool,
    /// Also run the sessions of the [`random_sql`] workload. Requires `swarm`.
    pub random_sql: Option<Scenario>,
    pub injected_bug: Option<ClusterInjectedBug>,
    /// The names of the safeguards to disable ([`cairn_kv::safeguard!`]).
    pub disabled_safeguards: Vec<String>,
    /// Whether a violation of the model fails the run. Tests of the other checkers turn it off.
    pub checks_model: bool,
    /// Whether to print the timeline or keep its tail.
    pub timeline: Option<Timeline>,
}

impl ClusterConfig {
    /// Returns the default configuration for a seed: one client for each standard workload, plus
    /// extra clients with conflicting transactions. For every fourth seed, most clients test
    /// foreign keys.
    pub fn new(seed: u64, nodes: usize) -> ClusterConfig {
        let clients = if seed.is_multiple_of(4) {
            [&[Workload::References; 7][..], &[Workload::Bank, Workload::Set]].concat()
        } else {
            let standard = Workload::STANDARD.into_iter().filter(|workload| *workload != Workload::Load);
            standard.chain([Workload::Cells; 2]).collect()
        };
        ClusterConfig {
            seed,
            nodes,
            spares: 0,
            multi_shard: false,
            distributed: false,
            tablespaces: false,
            by_index: false,
            resizes: false,
            stragglers: false,
            operations: false,
            consumers: false,
            swarm: false,
            focus: None,
            loses_handovers: false,
            has_stale_routes: false,
            propose_commit_ts: true,
            fault_ms: 8_000,
            events: None,
            clients,
            paces_clients: false,
            random_sql: None,
            injected_bug: None,
            disabled_safeguards: Vec::new(),
            checks_model: true,
            timeline: None,
        }
    }

    /// Returns the default multi-shard configuration. Because there are few shards, it runs only 3
    /// workloads, with 3 conflicting clients each.
    pub fn multi_shard(seed: u64, nodes: usize) -> ClusterConfig {
        let mut all = <Workload as clap::ValueEnum>::value_variants().to_vec();
        // These run only on request, so that existing seeds keep their workloads.
        all.retain(|workload| !matches!(workload, Workload::Load | Workload::Catch | Workload::Statements));
        // One workload always makes multi-shard commits.
        let cross_shard_workloads = [
            Workload::Bank,
            Workload::Append,
            Workload::Set,
            Workload::Unique,
            Workload::Committed,
            Workload::Queue,
        ];
        let rng = SimRng::stream(seed, "workloads");
        let workloads =
            [*rng.choose(&cross_shard_workloads), all[seed as usize % all.len()], *rng.choose(&all)];
        let propose_commit_ts = !rng.one_in(3);
        ClusterConfig {
            multi_shard: true,
            by_index: true,
            propose_commit_ts,
            clients: workloads.repeat(3),
            ..ClusterConfig::new(seed, nodes)
        }
    }

    /// Returns a multi-shard configuration that runs only the [`random_sql`] workload.
    pub fn random_sql(seed: u64, nodes: usize) -> ClusterConfig {
        let scenario = Scenario::draw(seed);
        ClusterConfig {
            swarm: true,
            fault_ms: 2_000 * scenario.slowdown(),
            clients: Vec::new(),
            random_sql: Some(scenario),
            ..ClusterConfig::multi_shard(seed, nodes)
        }
    }

    /// Returns the configuration of the general search, which draws all options and workloads from
    /// the seed. Its runs are short: a lease change clears most state that a bug leaves behind, so
    /// only the last faults of a run can leave some for the final checks.
    pub fn mixed(seed: u64) -> ClusterConfig {
        let rng = SimRng::stream(seed, "general search");
        let mut base = if rng.one_in(8) {
            let all = <Workload as clap::ValueEnum>::value_variants();
            let clients = [*rng.choose(all), *rng.choose(all)].repeat(3);
            ClusterConfig { swarm: true, fault_ms: 2_000, clients, ..ClusterConfig::multi_shard(seed, 3) }
        } else if SimRng::stream(seed, "consumers").one_in(8) {
            ClusterConfig::random_sql(seed, 3).with_consumers()
        } else {
            ClusterConfig::random_sql(seed, 3)
        };
        let focus = FaultFocus::draw(seed);
        // Few transactions run during an outage, so these seeds can afford more time.
        let has_outages = matches!(focus, Some(FaultFocus::Outages | FaultFocus::Replicas));
        if has_outages
            && let Some(scenario) = base.random_sql.as_mut().filter(|scenario| scenario.sessions() > 1)
        {
            scenario.features.push(Feature::Readers);
        }
        if let Some(scenario) = &mut base.random_sql {
            scenario.add_search_features();
        }
        // With one shard, an outage hits either all leases or none.
        let multi_shard = !rng.one_in(if has_outages { 2 } else { 6 })
            || focus == Some(FaultFocus::Shards)
            || base.random_sql.as_ref().is_some_and(|scenario| scenario.has(Feature::Distribution));
        ClusterConfig {
            multi_shard,
            // Random SQL draws its own distributed tables, which its replay needs too.
            distributed: multi_shard && base.random_sql.is_none() && rng.one_in(4),
            tablespaces: multi_shard && SimRng::stream(seed, "tablespaces").one_in(10),
            focus,
            fault_ms: base.fault_ms + if has_outages { 1_500 } else { 0 },
            spares: if rng.one_in(12) || focus == Some(FaultFocus::Replicas) { 2 } else { 0 },
            resizes: rng.one_in(8),
            stragglers: rng.one_in(2),
            loses_handovers: rng.one_in(if focus == Some(FaultFocus::Leases) { 2 } else { 4 }),
            has_stale_routes: multi_shard
                && SimRng::stream(seed, "stale routes").below(8)
                    < if focus == Some(FaultFocus::Shards) { 5 } else { 1 },
            operations: SimRng::stream(seed, "operations").one_in(if focus.is_some() { 12 } else { 2 }),
            ..base
        }
    }

    /// Adds a continuous backup, a slot and a subscription if the run has random SQL. Their rows
    /// are compared with the serial replay, so all sessions become SERIALIZABLE and write receipts.
    pub fn with_consumers(mut self) -> ClusterConfig {
        if let Some(scenario) = &mut self.random_sql {
            scenario.concurrency = Concurrency::Serializable(scenario.sessions());
            scenario.features.push(Feature::Receipts);
            self.consumers = true;
        }
        self
    }

    fn favors_bulk_writes(&self) -> bool {
        self.random_sql.as_ref().is_some_and(|scenario| scenario.focus == Some(Feature::BulkWrites))
    }

    fn has_tablespaces(&self) -> bool {
        self.tablespaces
            && !self.distributed
            && self.random_sql.as_ref().is_none_or(|scenario| !scenario.has(Feature::Distribution))
            && self.events.iter().flatten().all(|event| event.fault != ClusterFault::Upgrade)
    }

    /// Sets the options of the nodes, and shortens their timeouts so that they expire within a run.
    fn configure_nodes(&self, mut world: SimCluster) -> SimCluster {
        let moves_replicas = self.operations || world.has_dynamic_membership();
        world.round_interval = moves_replicas.then_some(Duration::from_millis(100));
        for config in world.configs.get_mut() {
            // Other runs place their leases themselves.
            config.lease_rebalancing = self.operations;
            if self.has_tablespaces() {
                config.locality = "region=a".to_owned();
            }
            if moves_replicas {
                config.dead_node_timeout = Duration::from_millis(800);
            }
            if self.operations {
                config.consistency_check_interval = Duration::from_secs(3);
            }
            if self.events.iter().flatten().any(|event| event.fault == ClusterFault::Upgrade) {
                config.supported_versions.max = BINARY_VERSIONS.min;
            }
        }
        world
    }

    /// Returns the points at which a multi-shard run starts shards, and those at which it splits
    /// later.
    fn split_points(&self) -> (Vec<SplitPoint>, Vec<SplitPoint>) {
        let (firsts, others) = workload::split_points(&self.clients, self.by_index);
        let random = self.random_sql.as_ref().map(random_sql::split_points).unwrap_or_default();
        ([firsts, random.0].concat(), [others, random.1].concat())
    }

    /// Generates the fault schedule from the seed, in the order of time.
    fn generate_schedule(&self) -> Vec<FaultEvent> {
        let (seed, nodes, shards) = (self.seed, self.nodes + self.spares, self.split_points().0.len());
        let mut events;
        if self.swarm {
            let slowdown = self.random_sql.as_ref().map_or(1, Scenario::slowdown);
            events = swarm::draw_schedule(seed, self.fault_ms, slowdown, self.focus.is_some(), |ms| {
                [self.generate_events(ms, 0), schedule::generate_swarm_events(seed, nodes, ms)].concat()
            });
            events.extend(focus::generate_delays(seed, self.fault_ms, self.favors_bulk_writes()));
            events.extend(
                self.focus.iter().flat_map(|focus| focus.generate(seed, nodes, self.fault_ms, slowdown)),
            );
            if self.multi_shard {
                // The initial shards are created whatever the rate of splits is.
                events.extend(schedule::generate_shard_events(seed, nodes, 0, shards));
            }
        } else {
            events = self.generate_events(self.fault_ms, shards);
        }
        if self.has_stale_routes {
            events.extend(schedule::generate_stale_replicas(seed, nodes, self.fault_ms));
        }
        if self.operations {
            events.extend(schedule::generate_operations(seed, nodes, self.fault_ms));
            // A full disk ends slots and continuous backups on purpose, to free their history.
            events.retain(|event| !(self.consumers && matches!(event.fault, ClusterFault::FullDisk(_))));
        }
        if self.clients.contains(&Workload::Statements)
            || self.swarm && SimRng::stream(seed, "lags").one_in(4)
        {
            events.extend(schedule::generate_lags(seed, nodes, self.fault_ms));
        }
        // Without receipts, a crash during a commit ends the replay, so most such seeds have none.
        if self.random_sql.as_ref().is_some_and(|scenario| !scenario.has(Feature::Receipts))
            && self.focus != Some(FaultFocus::Outages)
            && !SimRng::stream(seed, "crashes").one_in(3)
        {
            events.retain(|event| !event.fault.is_crash());
        }
        events.sort_by_key(|event| event.at_ms);
        events
    }

    /// Generates the faults of the enabled options for `ms` milliseconds, at their usual rates.
    fn generate_events(&self, ms: u64, initial_shards: usize) -> Vec<FaultEvent> {
        let (seed, nodes) = (self.seed, self.nodes + self.spares);
        let mut events = schedule::generate(seed, nodes, ms);
        events.extend(fault_points::generate(seed, nodes, ms));
        if self.spares > 0 {
            events.extend(schedule::generate_departures(seed, nodes, ms));
        }
        if self.multi_shard {
            events.extend(schedule::generate_shard_events(seed, nodes, ms, initial_shards));
        }
        if self.resizes {
            events.extend(schedule::generate_merges(seed, nodes, ms));
        }
        if self.stragglers {
            events.extend(schedule::generate_stragglers(seed, nodes, ms));
        }
        events
    }
}

/// The result of a cluster simulation.
#[derive(Debug)]
pub struct ClusterReport {
    /// Acknowledged writing transactions.
    pub commits: u64,
    /// Conflicts reported to clients.
    pub conflicts: u64,
    /// Transactions with an unknown outcome.
    pub unknown: u64,
    pub crashes: u64,
    /// Number of distinct leases observed.
    pub leases: u64,
    /// Number of observed ranges that no longer exist.
    pub merges: u64,
    /// Historical reads served by followers.
    pub follower_reads: u64,
    /// Acknowledged writing transactions while some serving node had no replica of some shard.
    pub commits_while_sparse: u64,
    /// Multi-shard commits and the targeted faults that hit them.
    pub cross_shard: CrossShardStats,
    pub fault_points: FaultPointStats,
    pub triggers: TriggerCounts,
    /// Reads that were compared with the model.
    pub checked_reads: u64,
    /// Transactions of the [`random_sql`] workload that matched their serial replay.
    pub replayed: u64,
    /// Virtual milliseconds from the final coordinator crash until all transactions were cleaned
    /// up.
    pub cleanup_ms: u64,
    pub virtual_time: Duration,
    /// Hash and number of all trace events.
    pub digest: (Digest, u64),
    /// The fault schedule.
    pub events: Vec<FaultEvent>,
    /// The first violation, if any.
    pub failure: Option<String>,
    /// The end of the timeline, if it was kept.
    pub tail: Vec<String>,
}

/// Runs a simulation on its own thread. A panic in a node is reported as a failure.
pub fn run(config: &ClusterConfig) -> ClusterReport {
    let events = config.events.clone().unwrap_or_else(|| config.generate_schedule());
    let owned = ClusterConfig { events: Some(events.clone()), ..config.clone() };
    let probe = Arc::new(ClusterProbe::new(config));
    let shared = Arc::clone(&probe);
    let mut report =
        on_own_thread(config.seed, move || run_on_this_thread(&owned, &shared)).unwrap_or_else(|panic| {
            ClusterReport {
                commits: 0,
                conflicts: 0,
                unknown: 0,
                crashes: 0,
                leases: 0,
                merges: 0,
                follower_reads: 0,
                commits_while_sparse: 0,
                cross_shard: CrossShardStats::default(),
                fault_points: FaultPointStats::default(),
                triggers: TriggerCounts::new(),
                checked_reads: 0,
                replayed: 0,
                cleanup_ms: 0,
                virtual_time: Duration::ZERO,
                digest: Default::default(),
                events,
                failure: Some(panic),
                tail: Vec::new(),
            }
        });
    // The model's violations come first, because they are closer to the cause.
    let violations = probe.model.lock().verdict().err().filter(|_| config.checks_model);
    report.failure = violations.into_iter().chain(report.failure).reduce(|a, b| format!("{a}\n{b}"));
    report
}

/// Removes the faults that a failing simulation does not need in order to fail, in at most `tries`
/// runs.
pub fn shrink(config: &ClusterConfig, events: &[FaultEvent], tries: usize) -> Vec<FaultEvent> {
    let quiet = ClusterConfig { timeline: None, ..config.clone() };
    schedule::shrink(events, tries, |tried| {
        run(&ClusterConfig { events: Some(tried.to_vec()), ..quiet.clone() }).failure.is_some()
    })
}

fn run_on_this_thread(config: &ClusterConfig, probe: &Arc<ClusterProbe>) -> ClusterReport {
    cairn_kv::probe::install(Some(Arc::<ClusterProbe>::clone(probe)));
    let (mut store, mut db) = configs(config.injected_bug);
    // As in a real cluster of this size, each shard is on 3 of the nodes.
    let bootstrap_nodes =
        if config.multi_shard { config.nodes.min(REPLICATION_FACTOR) } else { config.nodes };
    let joining = config.nodes + config.spares - bootstrap_nodes;
    db.propose_commit_ts = config.propose_commit_ts;
    if config.swarm {
        swarm::draw_limits(config.seed, &mut store, &mut db);
        if config.favors_bulk_writes() {
            swarm::favor_bulk_writes(&mut db);
        }
    }
    let sizing = SplitPolicy {
        max_bytes: 2 << 10,
        check_interval: Duration::from_millis(50),
        ..SplitPolicy::default()
    };
    let sizing = if config.multi_shard { SplitPolicy { shard_bytes: 8 << 10, ..sizing } } else { sizing };
    // Only multi-shard runs allow for the weaker real-time order between shards.
    db.user_data_start = db.user_data_start.filter(|_| config.multi_shard);
    db.sizing = config.resizes.then_some(sizing);
    let world = SimCluster::new(config.seed, bootstrap_nodes, joining, store, db, config.timeline);
    let world = Arc::new(config.configure_nodes(world));
    let _log = config.timeline.map(|_| log::capture(world.harness.trace.clone()));
    probe.trace.get_or_init(|| world.harness.trace.clone());
    probe.cluster.get_or_init(|| Arc::downgrade(&world));
    let recorder = Arc::new(Recorder::new(|| true));
    let sessions = config.random_sql.as_ref().map_or(0, Scenario::sessions);
    let start = |scenario| Arc::new(RandomSql::new(scenario, Arc::clone(&world), Arc::clone(&recorder)));
    let run = ClusterRun {
        random_sql: config.random_sql.clone().map(start),
        recorder,
        stop: Arc::new(AtomicBool::new(false)),
        clients: Arc::new(AtomicU64::new(config.clients.len() as u64 + sessions)),
        statements: Arc::default(),
        follower_reads: AtomicU64::new(0),
        commits_while_sparse: AtomicU64::new(0),
        leases: AtomicU64::new(0),
        merges: AtomicU64::new(0),
        cleanup_ms: AtomicU64::new(0),
        world: Arc::clone(&world),
        plan: config,
        probe,
    };
    if config.multi_shard {
        run.recorder.invoke(|histories| histories.real_time = RealTimeOrder::SharedKeyOrGateway);
    }
    let outcome = world.run(run.run());
    let outcome = outcome.unwrap_or_else(|stopped| Err(format!("the simulation stopped: {stopped:?}")));
    // The replay runs on this thread too.
    cairn_kv::probe::install(Some(Arc::new(ReplayProbe)));
    let are_clocks_bounded =
        config.events.iter().flatten().all(|event| event.fault != ClusterFault::ExcessClockSkew);
    let checked_reads = probe.model.lock().check_transactions(are_clocks_bounded);
    probe.model.lock().check_tables();
    let replayed = outcome.and_then(|()| {
        run.random_sql.as_ref().map_or(Ok(0), |sql| random_sql::check(&sql.scenario, sql.take_history()))
    });
    let report = ClusterReport {
        commits: run.recorder.commits(),
        conflicts: run.recorder.conflicts(),
        unknown: run.recorder.unknowns(),
        crashes: world.crashes.load(Ordering::SeqCst),
        leases: run.leases.load(Ordering::SeqCst),
        merges: run.merges.load(Ordering::SeqCst),
        follower_reads: run.follower_reads.load(Ordering::SeqCst),
        commits_while_sparse: run.commits_while_sparse.load(Ordering::SeqCst),
        cross_shard: world.interceptor.stats(),
        fault_points: world.fault_points.stats(),
        triggers: probe.triggers.lock().clone(),
        checked_reads,
        replayed: *replayed.as_ref().unwrap_or(&0),
        cleanup_ms: run.cleanup_ms.load(Ordering::SeqCst),
        virtual_time: Duration::from_nanos(world.harness.clock.now_nanos()),
        digest: world.harness.trace.digest(),
        events: config.events.clone().unwrap_or_default(),
        failure: replayed.err(),
        tail: world.harness.trace.tail(),
    };
    world.shut_down();
    report
}

/// Returns configurations with limits so small that log segments roll over, flushes run, Raft
/// snapshots are needed and garbage is collected within one simulation.
fn configs(injected_bug: Option<ClusterInjectedBug>) -> (StoreConfig, DbConfig) {
    let mut store = StoreConfig {
        segment_bytes: 128 << 10,
        flush_log_bytes: 512 << 10,
        flush_keys: 500,
        log_bytes_for_followers: 128 << 10,
        snapshot: SnapshotConfig { chunk_bytes: 4 << 10, table_bytes: 32 << 10, ..SnapshotConfig::default() },
        ..StoreConfig::default()
    };
    let mut db = DbConfig {
        locks_per_intent: 0,
        gc_ttl_micros: 4_000_000,
        tombstone_lag_micros: 300_000,
        marker_lag_micros: 30_000_000,
        closed_lag_micros: 100_000,
        max_buffer_bytes: 400,
        remote_scan_rows: 2,
        // The detection rates of the injected bugs were measured without the contention queue.
        contention_wait_micros: if injected_bug.is_none() { 5_000 } else { 0 },
        // Shipped statements would bypass the bugs in a gateway's own requests.
        shipping: if injected_bug.is_none() { ShippingMode::Auto } else { ShippingMode::Off },
        ..layers::db_config()
    };
    store.faults.fault_points = true;
    match injected_bug {
        None => {}
        Some(ClusterInjectedBug::ServeBeyondSupport) => store.faults.serve_beyond_support = true,
        Some(ClusterInjectedBug::NoSupportSync) => store.faults.skip_support_sync = true,
        Some(ClusterInjectedBug::ForgetPromises) => store.faults.vote_after_restart = true,
        Some(ClusterInjectedBug::NoSync) => store.faults.skip_sync = true,
        Some(ClusterInjectedBug::AckBeforeQuorum) => store.faults.ack_before_quorum = true,
        Some(ClusterInjectedBug::SnapshotWithoutHistory) => store.faults.snapshot_without_history = true,
        Some(ClusterInjectedBug::NoRedoMarker) => store.faults.no_redo_marker = true,
        Some(ClusterInjectedBug::CloseEarly) => store.faults.close_early = true,
        Some(ClusterInjectedBug::TruncateEarly) => store.faults.truncate_before_flush = true,
        Some(ClusterInjectedBug::HlcBack) => store.faults.hlc_back_after_restart = true,
        Some(ClusterInjectedBug::GatewaySnapshots) => db.faults.gateway_snapshots = true,
        Some(ClusterInjectedBug::NoTimestampCache) => db.faults.no_timestamp_cache = true,
        Some(ClusterInjectedBug::ForwardProposals) => store.faults.forward_proposals = true,
        Some(ClusterInjectedBug::ProposeTwice) => store.faults.propose_twice = true,
        Some(ClusterInjectedBug::OverlappingSnapshots) => store.faults.overlapping_snapshots = true,
        Some(ClusterInjectedBug::PartialCommits) => db.faults.partial_commits = true,
        Some(ClusterInjectedBug::ReadLaggingReplica) => db.faults.read_lagging_replica = true,
        Some(ClusterInjectedBug::UnlockedReferences) => db.faults.unlocked_references = true,
        Some(ClusterInjectedBug::ForgottenReads) => db.faults.forget_reads_at_split = true,
        Some(ClusterInjectedBug::NoRefresh) => db.faults.no_refresh = true,
        Some(ClusterInjectedBug::NoValidation) => db.faults.no_validation = true,
        Some(ClusterInjectedBug::IgnoreClockSkew) => db.faults.ignore_clock_skew = true,
        Some(ClusterInjectedBug::PresumeAbort) => db.faults.presume_abort = true,
        Some(ClusterInjectedBug::PresumeCommit) => db.faults.presume_commit = true,
        Some(ClusterInjectedBug::UnrecordedAbort) => db.faults.unrecorded_abort = true,
        Some(ClusterInjectedBug::PushPrepared) => db.faults.push_prepared = true,
        Some(ClusterInjectedBug::ServeUnownedKeys) => db.faults.serve_unowned_keys = true,
        Some(ClusterInjectedBug::StaleSlotVersions) => db.faults.stale_slot_versions = true,
        Some(ClusterInjectedBug::KeepDeadGateways) => db.faults.keep_dead_gateways = true,
        Some(ClusterInjectedBug::LateVotes) => db.faults.late_votes = true,
        Some(ClusterInjectedBug::ForgetVote) => db.faults.forget_vote = true,
        Some(ClusterInjectedBug::IgnoreCommittedLatches) => db.faults.ignore_committed_latches = true,
        Some(ClusterInjectedBug::ForgetReleased) => db.faults.forget_released = true,
        Some(ClusterInjectedBug::UncheckedRetry) => db.faults.unchecked_retry = true,
    }
    (store, db)
}

/// Limits on the numbers of ranges and shards that splits may create.
const MAX_RANGES: usize = 12;
const MAX_SHARDS: usize = 7;

/// Returns the store's key at this index, wrapping around at the end.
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

/// Virtual milliseconds within which a healed cluster must converge.
const CONVERGENCE_TIMEOUT_MS: u64 = 40_000;

/// Virtual milliseconds within which a dead coordinator's transactions must be cleaned up.
const CLEANUP_TIMEOUT_MS: u64 = 5_000;

/// A simulated disk occasionally takes this many times longer for a sync.
const SLOWEST_SYNC_FACTOR: u64 = 20;

/// How long the final coordinator crash waits for a multi-shard commit to target.
const FINAL_CRASH_WAIT_MS: u64 = 300;

/// Paced clients wake this long before a fault, so that it meets their transactions.
const CLIENT_LEAD_MS: u64 = 2;

struct ClusterRun<'a> {
    plan: &'a ClusterConfig,
    probe: &'a ClusterProbe,
    world: Arc<SimCluster>,
    recorder: Arc<Recorder>,
    random_sql: Option<Arc<RandomSql>>,
    stop: Arc<AtomicBool>,
    /// Number of clients that are still running.
    clients: Arc<AtomicU64>,
    /// Number of split and merge statements that are still running.
    statements: Arc<AtomicU64>,
    follower_reads: AtomicU64,
    commits_while_sparse: AtomicU64,
    leases: AtomicU64,
    merges: AtomicU64,
    cleanup_ms: AtomicU64,
}

impl ClusterRun<'_> {
    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.world.machines.len()
    }

    /// Returns the sender and the receiver of each link.
    fn links(&self) -> impl Iterator<Item = (usize, usize)> {
        self.nodes().flat_map(|from| self.nodes().filter(move |to| *to != from).map(move |to| (from, to)))
    }

    async fn run(&self) -> Result<(), String> {
        let world = &self.world;
        for node in self.nodes() {
            let skew_micros = SimRng::stream(self.plan.seed, &format!("clock {node}")).below(70_000);
            world.machines[node].env.clock.jump(skew_micros as i64);
        }
        world.bootstrap().await?;
        // A store does not vote for this long after its start. The lease transfers with which a
        // schedule begins would fail, and leave all shards on the first node.
        world.sleep(world.store.liveness.support.as_millis() as u64).await;
        world.start_spares().await?;
        let mut client = self.connect_within(0, 10_000).await?;
        if !self.plan.clients.is_empty() {
            workload::set_up(&mut client, &self.plan.clients, self.plan.by_index)
                .await
                .map_err(|failure| format!("set-up: {failure}"))?;
        }
        if let Some(random_sql) = &self.random_sql {
            random_sql.set_up(&mut client).await?;
        }
        if self.plan.distributed {
            let distributed = client.execute(&Op::Sql(sql_text::DISTRIBUTE_TABLES.into())).await;
            distributed.map_err(|failure| format!("distributing the tables: {failure}"))?;
        }
        if self.plan.has_tablespaces() {
            for statement in sql_text::PLACE_TABLES {
                let placed = client.execute(&Op::Sql(statement.into())).await;
                placed.map_err(|failure| format!("placing the tables: {failure}"))?;
            }
        }
        let mut consumers = None;
        if let Some(random_sql) = &self.random_sql {
            if self.plan.consumers {
                consumers = Some(Consumers::start(random_sql, &mut client).await?);
            }
            self.start_sessions(random_sql);
        }
        drop(client);
        for (number, workload) in self.plan.clients.iter().enumerate() {
            self.start_client(number, *workload);
        }
        let start_ms = world.now_ms();
        let violation = self.monitor_invariants();
        let targeted_faults = world.interceptor.run(world, SimRng::stream(self.plan.seed, "blows"));
        let faults_done = async {
            self.probe.follows_clocks.store(self.plan.swarm, Ordering::SeqCst);
            self.probe.start_faults();
            self.run_fault_schedule(start_ms).await?;
            self.probe.stop_faults();
            self.heal();
            // The crash also moves leases, which can clear what a bug has left behind.
            let is_spared = self.plan.swarm && !SimRng::stream(self.plan.seed, "spared").one_in(2);
            if self.plan.multi_shard && !is_spared { self.crash_final_coordinator().await } else { Ok(()) }
        };
        let samples = OptionFuture::from(consumers.as_ref().map(Consumers::sample_periodically));
        tokio::select! {
            biased;
            _ = samples, if self.plan.consumers => unreachable!("the samples never end"),
            never = targeted_faults => match never {},
            failure = violation => return Err(failure),
            faults_done = faults_done => faults_done?,
        }
        self.converge_and_check(consumers.as_ref()).await
    }

    /// Gives the links the round-trip time of the scenario, and starts its sessions.
    fn start_sessions(&self, random_sql: &Arc<RandomSql>) {
        self.links().for_each(|(from, to)| self.restore_link(from, to));
        let (readers, stop, clients) =
            (Arc::clone(random_sql), Arc::clone(&self.stop), Arc::clone(&self.clients));
        clients.fetch_add(1, Ordering::SeqCst);
        let task = async move {
            readers.run_readers(&stop).await;
            clients.fetch_sub(1, Ordering::SeqCst);
        };
        self.world.harness.executor.runtime().spawn("readers", Box::pin(task));
        for session in 1..=random_sql.scenario.sessions() {
            let random_sql = Arc::clone(random_sql);
            let (stop, clients) = (Arc::clone(&self.stop), Arc::clone(&self.clients));
            let task = async move {
                random_sql.run_session(session, &stop).await;
                clients.fetch_sub(1, Ordering::SeqCst);
            };
            self.world.harness.executor.runtime().spawn("client", Box::pin(task));
        }
    }

    fn start_client(&self, number: usize, workload: Workload) {
        let world = Arc::clone(&self.world);
        let rng = Arc::new(SimRng::stream(self.plan.seed, &format!("client {number}")));
        let runtime: Arc<dyn Runtime> = Arc::new(world.harness.executor.runtime());
        let context = ClientContext {
            recorder: Arc::clone(&self.recorder),
            rng: Arc::clone(&rng),
            runtime: Arc::clone(&runtime),
            stop: Arc::clone(&self.stop),
            by_index: self.plan.by_index,
        };
        let (clients, nodes) = (Arc::clone(&self.clients), self.nodes().len());
        let is_paced = self.plan.paces_clients;
        let task = async move {
            let mut connection: Option<TracedClient<SimConnection>> = None;
            while !context.is_stopped() {
                if connection.as_ref().is_none_or(|traced| traced.inner().is_lost()) || rng.one_in(50) {
                    let node = rng.below(nodes as u64) as usize;
                    let trace = &world.harness.trace;
                    trace.note("client", || format!("{number} connects to node {}", world.id(node)));
                    let traced = |connection| TracedClient::new(connection, trace.clone(), number as u32);
                    connection = SimConnection::open(&world, node).map(traced);
                }
                let Some(client) = &mut connection else {
                    context.pause(Duration::from_millis(40)).await;
                    continue;
                };
                let step = cairn_kv::outlined(workload::step(workload, client, &context)).await;
                if let Err(failure) = workload::handle_step_result(step, client, &context.recorder).await {
                    context.recorder.report_violation(format!("{workload:?}: {failure}"));
                    break;
                }
                context.pause(Duration::from_millis(20)).await;
                if is_paced {
                    world.pause_while_calm(&rng).await;
                }
            }
            drop(connection);
            clients.fetch_sub(1, Ordering::SeqCst);
        };
        runtime.spawn("client", Box::pin(task));
    }

    /// Checks the invariants continuously. Completes with the first violation.
    async fn monitor_invariants(&self) -> String {
        let world = &self.world;
        let mut leases: BTreeMap<ShardId, u64> = BTreeMap::new();
        let (mut compared, mut ranges) = (0, BTreeSet::new());
        let (mut view, mut is_sparse) = (PlacementView::default(), false);
        let (mut crashes, mut before_crash) = (0, BTreeMap::new());
        loop {
            let commits = self.recorder.commits();
            world.sleep(3).await;
            if is_sparse {
                self.commits_while_sparse.fetch_add(self.recorder.commits() - commits, Ordering::SeqCst);
            }
            if let Some(failure) = self.recorder.with(|histories| histories.violations.first().cloned()) {
                return failure;
            }
            if let Some((node, reason)) = world.find_open_error() {
                return format!("node {node} does not open: {reason}");
            }
            if crashes != world.crashes.load(Ordering::SeqCst) {
                crashes = world.crashes.load(Ordering::SeqCst);
                before_crash = self.probe.model.lock().applied_indexes();
            }
            if world.now_ms() >= compared + 500 {
                compared = world.now_ms();
                if let Err(difference) = world.compare_replicas(&before_crash) {
                    return difference;
                }
            }
            if !world.has_changed(&mut view) {
                continue;
            }
            is_sparse = world.has_dynamic_membership() && self.nodes().any(|node| world.lacks_shards(node));
            if let Some(store) = world.serving().first().and_then(|(node, _)| world.store(*node)) {
                let now = store.cached_ranges();
                ranges.extend(now.iter().map(|range| range.range));
                self.merges.store(ranges.len().saturating_sub(now.iter().len()) as u64, Ordering::SeqCst);
            }
            for shard_id in world.shard_ids() {
                let serving = world.serving_for(shard_id);
                if serving.len() > 1 {
                    return format!("nodes serve for range {shard_id} at once: {serving:?} (node, lease)");
                }
                let Some(&(node, sequence)) = serving.first() else { continue };
                let lease = leases.entry(shard_id).or_default();
                if sequence < *lease {
                    return format!(
                        "node {node} serves for range {shard_id} under lease {sequence} after {lease}"
                    );
                }
                if sequence > *lease {
                    *lease = sequence;
                    world.disturb();
                    self.leases.fetch_add(1, Ordering::SeqCst);
                }
            }
            if let Some(shard_ids) = world.find_overlapping_shards() {
                return format!("some keys are served by two shards: {shard_ids:?}");
            }
            if let Some((node, ranges)) = world.find_overlapping_replicas() {
                return format!("node {node} has some keys twice: in ranges {ranges:?}");
            }
        }
    }

    /// Returns true if all replicas of each range exist and have applied the same index.
    fn has_converged(&self, applied: &BTreeMap<ShardId, Vec<u64>>) -> bool {
        let is_converged = |(range, item): (&ShardId, &Vec<u64>)| {
            self.world.replicas_of(*range) == Some(item.len()) && item.iter().all(|index| *index == item[0])
        };
        applied.contains_key(&FIRST_SHARD) && applied.iter().all(is_converged)
    }

    /// Injects the scheduled faults, reverts each when it expires, and restarts crashed nodes.
    async fn run_fault_schedule(&self, start_ms: u64) -> Result<(), String> {
        let world = &self.world;
        let mut events = self.plan.events.iter().flatten();
        let mut next = events.next();
        let mut active: Vec<(u64, FaultEvent)> = Vec::new();
        let mut starts_at: BTreeMap<usize, u64> = BTreeMap::new();
        let end = start_ms + self.plan.fault_ms;
        while world.now_ms() < end {
            let due = active.iter().map(|(until, _)| *until).chain(starts_at.values().copied());
            let due = due.chain(next.map(|event| start_ms + event.at_ms)).fold(end, u64::min);
            let mut wait_ms = due.saturating_sub(world.now_ms()).max(1);
            if self.plan.paces_clients && wait_ms > CLIENT_LEAD_MS {
                wait_ms -= CLIENT_LEAD_MS;
            }
            tokio::select! {
                biased;
                () = world.wake_nemesis.notified() => {}
                () = world.sleep(wait_ms) => world.disturb(),
            }
            let now = world.now_ms();
            let requested = std::mem::take(&mut *world.fault_points.requested.lock());
            for event in requested {
                self.inject(&FaultEvent { at_ms: now - start_ms, ..event });
                active.push((now + event.duration_ms, event));
            }
            while let Some(event) = next.filter(|event| start_ms + event.at_ms <= now) {
                world.harness.trace.note("nemesis", || event.to_string());
                self.inject(event);
                active.push((now + event.duration_ms, *event));
                next = events.next();
            }
            for (_, event) in active.extract_if(.., |(until, _)| *until <= now) {
                self.revert(&event);
            }
            for node in self.nodes() {
                if world.is_started(node) {
                    starts_at.remove(&node);
                } else if now >= *starts_at.entry(node).or_insert(now + 100 + node as u64 * 150) {
                    starts_at.insert(node, now + 100);
                    world.start(node);
                }
            }
        }
        for (_, event) in active {
            self.revert(&event);
        }
        Ok(())
    }

    fn inject(&self, event: &FaultEvent) {
        let (world, node) = (&self.world, event.node);
        let machine = &world.machines[node];
        let runtime = machine.env.executor.runtime();
        let others = self.nodes().filter(|other| *other != node);
        // For the faults that cannot be reverted early.
        let duration_ms = event.duration_ms.min(self.plan.fault_ms.saturating_sub(event.at_ms));
        let until_nanos = (world.now_ms() + duration_ms) * 1_000_000;
        match event.fault {
            ClusterFault::Crash if world.is_started(node) => world.crash(node),
            ClusterFault::CrashSoon { after, at_operation: false } => machine.env.crash_after_polls(after),
            ClusterFault::CrashSoon { after, at_operation: true } => {
                machine.env.crash_after_operations(after as u32);
            }
            ClusterFault::Isolate => {
                for other in others {
                    self.cut(node, other);
                    self.cut(other, node);
                }
            }
            ClusterFault::Deafen => others.for_each(|other| self.cut(other, node)),
            ClusterFault::Mute => others.for_each(|other| self.cut(node, other)),
            ClusterFault::Suspend => machine.env.executor.pause_until(until_nanos),
            ClusterFault::Stall(channel) => world.network.stall_until(world.id(node), channel, until_nanos),
            ClusterFault::SlowChannel(channel, delay_ms) => {
                world.network.delay_channel(world.id(node), channel, delay_ms * 1_000_000)
            }
            ClusterFault::LateCopies { per_mille, delay_ms } => {
                world.network.set_late_copies(per_mille, delay_ms * 1_000_000)
            }
            ClusterFault::Blackout => self.links().for_each(|(from, to)| self.cut(from, to)),
            ClusterFault::Lag(delay_ms) => {
                let link =
                    Link { delay_nanos: (delay_ms * 1_000_000, delay_ms * 1_100_000), ..Link::default() };
                others.for_each(|other| world.network.set_link(world.id(other), world.id(node), link));
            }
            ClusterFault::CutTo(other) => self.cut(node, other),
            ClusterFault::Flaky { to, lost, repeated, delay_ms } => {
                let base_nanos = self.delay_nanos().map_or(0, |(min, _)| min);
                let link = Link {
                    lost_per_mille: lost,
                    repeated_per_mille: repeated,
                    delay_nanos: (base_nanos + 10_000, base_nanos + delay_ms * 1_000_000),
                    ..Link::default()
                };
                world.network.set_link(world.id(node), world.id(to), link);
            }
            ClusterFault::SlowDisk { sync_ms } => {
                machine.env.disk.set_sync_nanos(20_000, sync_ms * 1_000_000);
            }
            ClusterFault::ClockSkew(ahead) => self.world.set_clock(node, ahead),
            ClusterFault::ExcessClockSkew => machine.env.clock.jump(400_000),
            ClusterFault::TransferLease(to) => {
                if let Some(store) = world.store(node) {
                    let to = world.id(to);
                    let shard_ids = store.ranges().shard_ids().to_vec();
                    let shard_id = shard_ids.get(event.at_ms as usize % shard_ids.len().max(1)).copied();
                    // Fails harmlessly if the node does not hold the lease.
                    let transfer = async move {
                        drop(store.transfer_leadership(shard_id.unwrap_or(FIRST_SHARD), to).await)
                    };
                    runtime.spawn("leadership transfer", Box::pin(transfer));
                }
            }
            ClusterFault::TransferRangeLeader { range, to } => {
                if let Some(store) = world.store(node) {
                    let to = world.id(to);
                    let others: Vec<ShardId> = store
                        .ranges()
                        .iter()
                        .map(|range| range.shard)
                        .filter(|id| *id != FIRST_SHARD)
                        .collect();
                    if let Some(&range) = others.get(range as usize % others.len().max(1)) {
                        // Fails harmlessly if the node does not lead the range.
                        runtime.spawn(
                            "stray",
                            Box::pin(async move { drop(store.transfer_leadership(range, to).await) }),
                        );
                    }
                }
            }
            ClusterFault::Split(key) => {
                if let Some(layers) =
                    world.layers(node).filter(|item| item.store.cached_ranges().iter().len() < MAX_RANGES)
                    && let Some(at) = nth_key(&layers.store, key)
                {
                    // May fail if the leaseholder is unreachable.
                    world.harness.trace.note("nemesis", || format!("split before {}", at.escape_ascii()));
                    runtime.spawn("split", Box::pin(async move { drop(layers.db.split(&at).await) }));
                }
            }
            ClusterFault::SplitShard(key) => {
                if let Some(at) = world.store(node).and_then(|store| nth_key(&store, key)) {
                    self.split_shard(node, at);
                }
            }
            ClusterFault::SplitAtWrite => self.split_shard(node, self.probe.last_written.lock().clone()),
            ClusterFault::Merge(range) => {
                if let Some(layers) = world.layers(node) {
                    let ranges = layers.store.ranges();
                    let at = ranges.start_keys().get(range as usize % ranges.start_keys().len().max(1));
                    let at = at.cloned().unwrap_or_default();
                    world.harness.trace.note("nemesis", || format!("merge at {}", at.escape_ascii()));
                    // May fail if a replica lags.
                    runtime.spawn("merge", Box::pin(async move { drop(layers.db.merge(&at).await) }));
                }
            }
            ClusterFault::MergeShard(shard) => {
                if let Some(layers) = world.layers(node) {
                    let ranges = layers.store.ranges();
                    let shard_ids: Vec<_> =
                        ranges.iter().skip(1).filter(|range| range.starts_shard()).collect();
                    if let Some(shard_id) = shard_ids.get(shard as usize % shard_ids.len().max(1)) {
                        let at = shard_id.start.clone();
                        world
                            .harness
                            .trace
                            .note("nemesis", || format!("merge shard at {}", at.escape_ascii()));
                        // May fail if a leaseholder is unreachable.
                        runtime.spawn("merge", Box::pin(async move { drop(layers.db.merge(&at).await) }));
                    }
                }
            }
            ClusterFault::SplitAt { point, new_shard } => {
                let new_shard = new_shard && self.plan.multi_shard && world.shard_ids().len() < MAX_SHARDS;
                self.spawn_statement(node, self.split_point(point).to_split_sql(new_shard));
            }
            ClusterFault::MergeAt(point) => {
                self.spawn_statement(node, self.split_point(point).to_merge_sql())
            }
            ClusterFault::RelocateLease(shard) => {
                if let Some(shard_id) = self.nth_shard(shard)
                    && let Some(layers) = world.layers(node)
                {
                    let to = world.id(node);
                    // May fail if the node has no voting replica.
                    let relocate = async move {
                        drop(layers.db.relocate_lease(shard_id, to, &CancelToken::default()).await)
                    };
                    runtime.spawn("relocate", Box::pin(relocate));
                }
            }
            ClusterFault::TakeLease(shard) => {
                if let Some(shard_id) = self.nth_shard(shard) {
                    world.transfer_lease(shard_id, node);
                }
            }
            ClusterFault::SwapVoter(shard) => {
                self.nth_shard(shard).into_iter().for_each(|shard_id| world.swap_voter(shard_id))
            }
            ClusterFault::SlowPoint(point, ratio) => {
                world.fault_points.slow_down(point, ratio, event.duration_ms)
            }
            ClusterFault::Targeted(blow, step) => world.interceptor.arm(Some((blow, step))),
            ClusterFault::AtPoint(point, fault) => world.fault_points.arm(point, fault, *event),
            ClusterFault::Flush => {
                if let Some(store) = world.store(node) {
                    // Fails only if the store does, which is detected elsewhere.
                    runtime.spawn("flush", Box::pin(async move { drop(store.flush().await) }));
                }
            }
            ClusterFault::CollectGarbage => {
                if let Some(layers) = world.layers(node) {
                    let collect = async move {
                        // May fail if the leaseholder is unreachable.
                        drop(layers.db.collect_all_garbage(&CancelToken::default()).await);
                    };
                    runtime.spawn("collect", Box::pin(collect));
                }
            }
            ClusterFault::Cancel => {
                if let Some(layers) = world.layers(node) {
                    layers.sql.sessions().into_iter().for_each(|(_, session)| session.cancel.cancel());
                }
            }
            ClusterFault::Outage if world.is_started(node) => {
                world.crash_until(node, world.now_ms() + event.duration_ms);
            }
            ClusterFault::Die if world.is_started(node) && world.can_spare(node) => {
                world.crash_until(node, u64::MAX);
            }
            ClusterFault::Die if world.is_started(node) => world.crash(node),
            ClusterFault::Decommission => world.set_leaving(node, true),
            ClusterFault::FullDisk(percent) => {
                world.set_free_space(node, Some(RESERVE_BYTES / 100 * percent))
            }
            ClusterFault::StalledDisk => machine.env.disk.stall_until(until_nanos),
            ClusterFault::CorruptDisk { blocks, is_log_hit } if world.can_repair() => {
                world.corrupt(node, blocks, is_log_hit)
            }
            ClusterFault::Drain => world.drain(node),
            ClusterFault::Upgrade => world.begin_upgrade(),
            ClusterFault::Crash
            | ClusterFault::Outage
            | ClusterFault::Die
            | ClusterFault::CorruptDisk { .. } => {}
        }
    }

    /// Returns the shard with this index, wrapping around at the end.
    fn nth_shard(&self, index: u64) -> Option<ShardId> {
        self.world.shard_ids().iter().copied().cycle().nth(index as usize)
    }

    /// Starts a new shard at a key, if the run may have one more.
    fn split_shard(&self, node: usize, at: Bytes) {
        let Some(layers) = self.world.layers(node).filter(|_| self.plan.multi_shard) else { return };
        if layers.store.cached_ranges().shard_ids().len() < MAX_SHARDS {
            self.world
                .harness
                .trace
                .note("nemesis", || format!("split with new shard at {}", at.escape_ascii()));
            // May fail inside the catalog's span, or during a lease transfer.
            let split = async move { drop(layers.db.split_with_new_shard(&at).await) };
            self.world.machines[node].env.executor.runtime().spawn("split", Box::pin(split));
        }
    }

    /// Returns the split point with this index, wrapping around at the end.
    fn split_point(&self, index: u64) -> SplitPoint {
        let (firsts, others) = self.plan.split_points();
        let all = [firsts, others].concat();
        all[index as usize % all.len()]
    }

    /// Runs a split or a merge in the background. It may fail in any way but an internal error, for
    /// example if a range already starts there, or if the node fails.
    fn spawn_statement(&self, node: usize, sql: String) {
        let Some(connection) = SimConnection::open(&self.world, node) else { return };
        let mut client = TracedClient::new(connection, self.world.harness.trace.clone(), u32::MAX);
        let (recorder, statements) = (Arc::clone(&self.recorder), Arc::clone(&self.statements));
        statements.fetch_add(1, Ordering::SeqCst);
        let task = async move {
            if let Err(OpError::Unexpected(error)) = client.execute(&Op::Sql(sql)).await
                && (error.starts_with("XX") || error.starts_with("42601"))
            {
                recorder.report_violation(error);
            }
            statements.fetch_sub(1, Ordering::SeqCst);
        };
        self.world.harness.executor.runtime().spawn("split", Box::pin(task));
    }

    /// Returns the bounds of a healthy link's delay, unless they are the default: half of the
    /// round-trip time, with 20 % of jitter.
    fn delay_nanos(&self) -> Option<(u64, u64)> {
        self.plan.random_sql.as_ref().map(|scenario| (scenario.rtt_micros * 400, scenario.rtt_micros * 600))
    }

    fn cut(&self, from: usize, to: usize) {
        let link = Link { cut: true, ..Link::default() };
        self.world.network.set_link(self.world.id(from), self.world.id(to), link);
    }

    fn restore_link(&self, from: usize, to: usize) {
        let link =
            self.delay_nanos().map_or(Link::default(), |delay_nanos| Link { delay_nanos, ..Link::default() });
        self.world.network.set_link(self.world.id(from), self.world.id(to), link);
    }

    fn revert(&self, event: &FaultEvent) {
        let node = event.node;
        match event.fault {
            ClusterFault::SlowChannel(channel, _) => {
                self.world.network.delay_channel(self.world.id(node), channel, 0)
            }
            ClusterFault::LateCopies { .. } => self.world.network.set_late_copies(0, 0),
            ClusterFault::Isolate | ClusterFault::Deafen | ClusterFault::Mute | ClusterFault::Lag(_) => {
                for other in self.nodes().filter(|other| *other != node) {
                    self.restore_link(node, other);
                    self.restore_link(other, node);
                }
            }
            ClusterFault::Blackout => self.links().for_each(|(from, to)| self.restore_link(from, to)),
            ClusterFault::CutTo(other) | ClusterFault::Flaky { to: other, .. } => {
                self.restore_link(node, other)
            }
            ClusterFault::SlowDisk { .. } => {
                self.world.machines[node].env.disk.set_sync_nanos(20_000, 400_000)
            }
            ClusterFault::ExcessClockSkew => self.world.set_clock(node, 0),
            ClusterFault::Decommission => self.world.set_leaving(node, false),
            ClusterFault::FullDisk(_) => self.world.set_free_space(node, None),
            ClusterFault::Drain => self.world.stop(node),
            _ => {}
        }
    }

    /// Heals the network and cancels all pending faults.
    fn heal(&self) {
        let world = &self.world;
        world.network.heal();
        world.end_outages();
        world.interceptor.arm(None);
        world.fault_points.disarm();
        for machine in &world.machines {
            machine.env.crash_after_polls(u64::from(u32::MAX));
            machine.env.crash_after_operations(u32::MAX);
        }
    }

    /// Advances time by 20 ms and restarts the nodes that are down and allowed to start.
    async fn step_and_restart(&self) {
        self.world.sleep(20).await;
        for node in self.nodes() {
            self.world.start(node);
        }
    }

    /// Returns true if all live nodes serve SQL, every shard has one leaseholder, and no replica
    /// needs to move.
    fn is_healthy(&self) -> bool {
        let world = &self.world;
        world.find_pending_operation().is_none()
            && world.shard_ids().into_iter().all(|shard_id| world.serving_for(shard_id).len() == 1)
            && world.find_misplaced_range().is_none()
    }

    /// Returns true once real time has caught up with the timestamps from a skewed clock. An HLC
    /// never moves backwards, and its node's requests are rejected until then.
    fn clocks_agree(&self) -> bool {
        let now = Timestamp::from_micros(self.world.harness.clock.wall_micros());
        let mut stores = self.nodes().filter_map(|node| self.world.store(node));
        stores.all(|store| store.hlc().last() <= now.add_micros(store.max_offset().as_micros() as u64))
    }

    /// Once the cluster is healthy again, kills a node during a commit and keeps it down. Clients
    /// start no new transactions, and the other nodes must clean up in time.
    async fn crash_final_coordinator(&self) -> Result<(), String> {
        let (world, rng) = (&self.world, SimRng::stream(self.plan.seed, "last death"));
        // A disk that was slow may still be stuck in a sync, which makes its node effectively dead.
        // Restart the node.
        for event in self.plan.events.iter().flatten() {
            if let ClusterFault::SlowDisk { sync_ms } = event.fault
                && event.at_ms + event.duration_ms + sync_ms * SLOWEST_SYNC_FACTOR > self.plan.fault_ms
                && world.is_started(event.node)
            {
                world.crash(event.node);
            }
        }
        let start_ms = world.now_ms();
        // While a replica is down, a merge keeps its locks and retries for longer than the cleanup
        // may take. Only swarm runs have such statements.
        while !self.is_healthy() || self.plan.swarm && self.statements.load(Ordering::SeqCst) > 0 {
            if world.now_ms() > start_ms + CONVERGENCE_TIMEOUT_MS {
                // The convergence check will report the cause.
                return Ok(());
            }
            self.step_and_restart().await;
        }
        let living = world.living();
        let dead = || living.iter().copied().find(|node| !world.is_started(*node));
        world.interceptor.arm(Some((TargetedFault::CoordinatorDies, *rng.choose(&targeted::COMMIT_STEPS))));
        let armed_ms = world.now_ms();
        while dead().is_none() && world.now_ms() < armed_ms + FINAL_CRASH_WAIT_MS {
            world.sleep(1).await;
        }
        world.interceptor.arm(None);
        let (victim, died) = (dead().unwrap_or_else(|| *rng.choose(&living)), world.now_ms());
        world.harness.trace.note("nemesis", || format!("node {} stays dead", victim + 1));
        world.crash_until(victim, died + CLEANUP_TIMEOUT_MS + CONVERGENCE_TIMEOUT_MS);
        self.stop.store(true, Ordering::SeqCst);
        // A session that is idle in a transaction rightly keeps its locks, and its pauses can add
        // up to more than the time for the cleanup.
        if let Some(random_sql) = &self.random_sql {
            random_sql.end_pauses();
        }
        loop {
            self.step_and_restart().await;
            let (clients, elapsed_ms) = (self.clients.load(Ordering::SeqCst), world.now_ms() - died);
            let left = world.find_unfinished_txn().map_err(|error| error.to_string())?;
            let is_led = |shard_id: &ShardId| world.leaseholder(*shard_id).is_some();
            let find_leaderless = || world.shard_ids().into_iter().find(|shard_id| !is_led(shard_id));
            let left = left
                .or_else(|| find_leaderless().map(|shard_id| format!("shard {shard_id} has no leaseholder")))
                .or_else(|| (clients > 0).then(|| format!("{clients} clients wait")));
            match left {
                Some(left) if elapsed_ms > CLEANUP_TIMEOUT_MS => {
                    return Err(format!(
                        "{elapsed_ms} ms after the death of node {}, left behind: {left}",
                        victim + 1
                    ));
                }
                Some(_) => {}
                None => {
                    self.cleanup_ms.store(elapsed_ms, Ordering::SeqCst);
                    world.end_outages();
                    return Ok(());
                }
            }
        }
    }

    /// Waits until all clients have finished and all replicas have converged, then runs the
    /// workloads' checks. A swarm run also waits until no transaction has left anything behind.
    async fn converge_and_check(&self, consumers: Option<&Consumers<'_>>) -> Result<(), String> {
        let world = &self.world;
        self.stop.store(true, Ordering::SeqCst);
        let start_ms = world.now_ms();
        let mut indexes = BTreeMap::new();
        let find_unfinished = || world.find_unfinished_txn().map_err(|error| error.to_string());
        loop {
            self.step_and_restart().await;
            if let Some((node, reason)) = world.find_open_error() {
                return Err(format!("node {node} does not open: {reason}"));
            }
            let clients = self.clients.load(Ordering::SeqCst);
            if clients == 0 && self.is_healthy() && self.clocks_agree() {
                // Replicas that have converged are not behind, so the last round compares them all.
                let highest = self.probe.model.lock().applied_indexes();
                indexes = world.compare_replicas(&highest)?;
                if self.has_converged(&indexes) && !(self.plan.swarm && find_unfinished()?.is_some()) {
                    break;
                }
            }
            if world.now_ms() > start_ms + CONVERGENCE_TIMEOUT_MS {
                return Err(format!(
                    "no convergence: {clients} clients wait, {:?} serve, replicas have applied {indexes:?}, misplaced replicas: \
                     {}, left behind: {}, pending: {}",
                    world.serving(),
                    world.find_misplaced_range().unwrap_or_default(),
                    find_unfinished()?.unwrap_or_default(),
                    world.find_pending_operation().unwrap_or_default(),
                ));
            }
        }
        for node in self.nodes() {
            let reads = world.layers(node).map_or(0, |layers| layers.db.follower_reads());
            self.follower_reads.fetch_add(reads, Ordering::SeqCst);
        }
        let living = world.living();
        let node = *SimRng::stream(self.plan.seed, "checker").choose(&living);
        let mut client = self.connect_within(node, 1_000).await?;
        if let Some(random_sql) = &self.random_sql {
            random_sql.finish(&mut client).await?;
        }
        if let Some(consumers) = consumers {
            consumers.finish(&mut client).await?;
        }
        if self.plan.clients.is_empty() {
            return workload::check_histories(&self.recorder);
        }
        workload::check(&mut client, &self.recorder, &self.plan.clients).await
    }

    async fn connect_within(&self, node: usize, ms: u64) -> Result<SimConnection, String> {
        let start_ms = self.world.now_ms();
        loop {
            if let Some(connection) = SimConnection::open(&self.world, node) {
                return Ok(connection);
            }
            if let Some((node, reason)) = self.world.find_open_error() {
                return Err(format!("node {node} does not open: {reason}"));
            }
            if self.world.now_ms() > start_ms + ms {
                return Err(format!("node {node} does not serve SQL within {ms} ms"));
            }
            self.world.sleep(1).await;
        }
    }
}
