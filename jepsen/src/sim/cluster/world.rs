//! Several machines, their network, and the nodes that run on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::seam::{NodeId, Runtime};
use cairn_kv::sim::{Env, Machine, SimNetwork, Stopped, Timeline};
use cairn_kv::thresholds::{self, FilterThresholds, Thresholds};
use cairn_kv::version::{self, in_span};
use cairn_kv::{gc, local_keys, mvcc};
use cairn_raft::command::{RangeDescriptor, ReplicaRole, decode_descriptor, decode_range_state};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Founding, RangeId, Store, StoreConfig};
use cairn_server::cluster::message::{Member, Peer};
use cairn_server::cluster::replication::{Keeper, led};
use cairn_server::cluster::{placement, registry};
use cairn_server::layers::{self, Layers};
use cairn_txn::{Db, DbConfig};
use parking_lot::Mutex;

use super::ambush::Ambush;

/// A node that is away for so long is replaced.
const REPLACE_AFTER: Duration = Duration::from_millis(800);

/// How often nodes look who is there.
const LOOK_MS: u64 = 100;

/// The cluster in a simulation.
pub struct World {
    /// What is outside: clients, the nemesis. It does not crash.
    pub outside: Env,
    /// The nodes' machines.
    pub machines: Vec<Machine>,
    /// What connects them.
    pub network: SimNetwork,
    /// Numbers for sessions.
    pub sessions: AtomicU32,
    /// Crashes so far.
    pub crashes: AtomicU64,
    /// What waits for commits over crews.
    pub ambush: Arc<Ambush>,
    store: StoreConfig,
    db: DbConfig,
    /// The first nodes found the cluster, the others join it; where there are others, the dead are replaced.
    founders: usize,
    nodes: Mutex<Vec<Slot>>,
    /// Nodes that do not start before that time, virtual milliseconds; the greatest: never again.
    away: Mutex<BTreeMap<usize, u64>>,
    /// Nodes that are to be decommissioned.
    leaving: Mutex<BTreeSet<NodeId>>,
}

/// What runs on a machine.
#[derive(Clone, Default)]
struct Slot {
    store: Option<Arc<Store>>,
    layers: Option<Arc<Layers>>,
    /// It was started, and has not crashed since.
    is_started: bool,
    /// Why it did not open.
    refused: Option<String>,
}

impl World {
    /// Machines without a node yet, for `founders` nodes and so many `spares`.
    pub fn new(
        seed: u64,
        founders: usize,
        spares: usize,
        store: StoreConfig,
        db: DbConfig,
        timeline: Option<Timeline>,
    ) -> World {
        let outside = Env::new(seed);
        if let Some(timeline) = timeline {
            outside.trace.set_timeline(timeline);
        }
        let nodes = founders + spares;
        World {
            machines: (0..nodes).map(|_| Machine::beside(&outside)).collect(),
            network: SimNetwork::new(&outside),
            outside,
            sessions: AtomicU32::new(1),
            crashes: AtomicU64::new(0),
            ambush: Arc::default(),
            store,
            db,
            founders,
            nodes: Mutex::new(vec![Slot::default(); nodes]),
            away: Mutex::default(),
            leaving: Mutex::default(),
        }
    }

    /// Number of the node on a machine.
    pub fn id(&self, node: usize) -> NodeId {
        node as NodeId + 1
    }

    /// Virtual time, milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.outside.clock.now_nanos() / 1_000_000
    }

    /// Lets virtual time pass.
    pub async fn sleep(&self, ms: u64) {
        self.outside.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    /// Drives the world until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> Result<T, Stopped> {
        let envs: Vec<&Env> = self.machines.iter().map(|machine| &machine.env).collect();
        self.outside.run_beside(&envs, |node| self.forget(node), future)
    }

    /// Starts the node on a machine, if it does not run.
    pub fn start(self: &Arc<World>, node: usize) {
        if self.is_away(node) || std::mem::replace(&mut self.nodes.lock()[node].is_started, true) {
            return;
        }
        let (world, env) = (Arc::clone(self), &self.machines[node].env);
        let task = async move {
            let opened = world.open(node).await;
            let keeps =
                opened.as_ref().ok().filter(|_| world.replaces()).map(|layers| Arc::clone(&layers.db));
            let slot = &mut world.nodes.lock()[node];
            match opened {
                Ok(layers) => slot.layers = Some(Arc::new(layers)),
                Err(reason) => slot.refused = Some(reason),
            }
            if let Some(db) = keeps {
                world.machines[node]
                    .env
                    .executor
                    .runtime()
                    .spawn("replication", Box::pin(keep(Arc::downgrade(&world), db)));
            }
        };
        env.executor.runtime().spawn("node", Box::pin(task));
    }

    async fn open(&self, node: usize) -> Result<Layers, String> {
        let machine = &self.machines[node];
        let env = machine.env.seams_with(self.network.endpoint(self.id(node), &machine.env));
        let founders = (0..self.founders).filter(|_| node < self.founders);
        let voters = founders.map(|node| self.id(node)).collect();
        let founding = Founding { cluster: Some([7; 16]), store: self.id(node), voters };
        let store = Store::open_or_found(env, machine.traced_engine(), self.store.clone(), founding).await;
        let store = store.map_err(|error| format!("the store does not open: {error}"))?;
        self.nodes.lock()[node].store = Some(Arc::clone(&store));
        let db = Db::open(Arc::clone(&store), self.db.clone()).await.map_err(|error| error.to_string())?;
        self.ambush.watch(node, &db);
        db.set_contacts(
            (0..self.machines.len()).filter(|other| *other != node).map(|n| self.id(n)).collect(),
        );
        let sql = layers::open_sql(&db).await.map_err(|error| error.to_string())?;
        if self.replaces() {
            let peer = Peer { node: self.id(node), ..Peer::default() };
            let member = Member { peer, token: vec![node as u8].into() };
            let announced = layers::once_available(&db, || registry::announce(&db, &member)).await;
            announced.map_err(|error| error.to_string())?.ok_or("its number is another's")?;
        }
        Ok(Layers { store, db, sql })
    }

    /// The node's power fails.
    pub fn crash(&self, node: usize) {
        self.machines[node].env.crash();
        self.forget(node);
    }

    fn forget(&self, node: usize) {
        self.crashes.fetch_add(1, Ordering::SeqCst);
        let slot = std::mem::take(&mut self.nodes.lock()[node]);
        drop(slot);
    }

    /// Whether nodes come, go and are replaced.
    pub fn replaces(&self) -> bool {
        self.machines.len() > self.founders
    }

    /// How many voters there should be.
    fn voters(&self) -> usize {
        self.founders.max(placement::VOTERS)
    }

    /// The node's power fails, and it does not start again before `until_ms`.
    pub fn send_away(&self, node: usize, until_ms: u64) {
        self.away.lock().insert(node, until_ms);
        self.crash(node);
    }

    /// Whether the node must not start now.
    pub fn is_away(&self, node: usize) -> bool {
        self.away.lock().get(&node).is_some_and(|until| self.now_ms() < *until)
    }

    /// Whether the node never comes back.
    pub fn is_dead(&self, node: usize) -> bool {
        self.away.lock().get(&node) == Some(&u64::MAX)
    }

    /// Has a node decommissioned as far as that is allowed, or recommissioned.
    pub fn set_leaving(&self, node: usize, is_leaving: bool) {
        let mut leaving = self.leaving.lock();
        if is_leaving {
            leaving.insert(self.id(node))
        } else {
            leaving.remove(&self.id(node))
        };
    }

    /// Whoever is not dead may start, and stays.
    pub fn call_back(&self) {
        self.away.lock().retain(|_, until| *until == u64::MAX);
        self.leaving.lock().clear();
    }

    /// A captain's replicas, as the node that serves has them.
    fn descriptor(&self, captain: RangeId) -> Option<Arc<RangeDescriptor>> {
        self.store(self.leaseholder(captain)?)?.descriptor(captain)
    }

    /// Whether the cluster can do without the node, and without those that are dead, whatever change is under way; and
    /// has enough others for all voters.
    pub fn can_spare(&self, node: usize) -> bool {
        let captains = self.captains();
        !captains.is_empty() && captains.into_iter().all(|captain| self.crew_can_spare(captain, node))
    }

    fn crew_can_spare(&self, captain: RangeId, node: usize) -> bool {
        let Some(descriptor) = self.descriptor(captain) else { return false };
        let stays = |id: &NodeId| *id != self.id(node) && !self.is_dead(*id as usize - 1);
        let quorum = |voters: Vec<NodeId>| voters.iter().filter(|id| stays(id)).count() > voters.len() / 2;
        let of = |roles: &[ReplicaRole]| {
            let voters = descriptor.replicas.iter().filter(|replica| roles.contains(&replica.role()));
            voters.map(|replica| replica.store).collect::<Vec<_>>()
        };
        use ReplicaRole::{LearnerNext, Voter, VoterIncoming, VoterOutgoing};
        let others = (0..self.machines.len()).filter(|other| stays(&self.id(*other))).count();
        quorum(of(&[Voter, VoterIncoming]))
            && quorum(of(&[Voter, VoterOutgoing, LearnerNext]))
            && others >= self.voters()
    }

    /// What is still to be done until replicas are where they belong; none: nothing.
    pub fn to_mend(&self) -> Option<String> {
        if !self.replaces() {
            return None;
        }
        let living = (0..self.machines.len()).filter(|node| !self.is_dead(*node)).count();
        let is_mended = |range: &RangeDescriptor| {
            let voters = range.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count();
            let dead = range.replicas.iter().any(|replica| self.is_dead(replica.store as usize - 1));
            let replicas = if range.captain() == FIRST_RANGE { living } else { self.voters() };
            voters == self.voters() && range.replicas.len() == replicas && !dead
        };
        self.captains().into_iter().find_map(|captain| {
            let Some(store) = self.leaseholder(captain).and_then(|node| self.store(node)) else {
                return Some(format!("nobody serves for range {captain}{}", self.who_leads()));
            };
            let ranges = store.ranges();
            let unmended = ranges.iter().find(|range| range.captain() == captain && !is_mended(range))?;
            Some(format!("range {} with {living} nodes alive{}", unmended.range, self.who_leads()))
        })
    }

    /// How many replicas a range is to have, as the node that serves it knows; none: nobody does.
    pub fn replicas_of(&self, range: RangeId) -> Option<usize> {
        self.captains().into_iter().find_map(|captain| {
            let found = self.store(self.leaseholder(captain)?)?.descriptor(range)?;
            (found.captain() == captain).then_some(found.replicas.len())
        })
    }

    /// Whether the node serves SQL, and lacks the replicas of some crew beside those of the first one.
    pub fn lacks_crews(&self, node: usize) -> bool {
        let ranges = self.layers(node).map(|layers| layers.store.ranges());
        ranges.is_some_and(|ranges| {
            ranges.get(FIRST_RANGE).is_some() && self.captains().len() > ranges.captains().len()
        })
    }

    /// Who leads which ranges and who has replicas of them, as each node knows.
    fn who_leads(&self) -> String {
        let mut told = String::new();
        for store in (0..self.machines.len()).filter_map(|node| self.store(node)) {
            told += &format!("\nnode {}:", store.identity().store);
            for range in store.ranges().iter() {
                let replicas =
                    range.replicas.iter().map(|replica| format!("{} {:?}", replica.store, replica.role()));
                let replicas = replicas.collect::<Vec<_>>().join(", ");
                told += &format!(
                    " range {} of {replicas}, led by {:?};",
                    range.range,
                    store.leaseholder_hint(range.range)
                );
            }
        }
        told
    }

    /// The node's store, from when it is open.
    pub fn store(&self, node: usize) -> Option<Arc<Store>> {
        self.nodes.lock()[node].store.clone()
    }

    /// The node, from when it serves SQL.
    pub fn layers(&self, node: usize) -> Option<Arc<Layers>> {
        self.nodes.lock()[node].layers.clone()
    }

    /// Whether the node was started and has not crashed since.
    pub fn is_started(&self, node: usize) -> bool {
        self.nodes.lock()[node].is_started
    }

    /// A node that did not open, and why.
    pub fn refused(&self) -> Option<(usize, String)> {
        let nodes = self.nodes.lock();
        nodes.iter().enumerate().find_map(|(node, slot)| Some((node, slot.refused.clone()?)))
    }

    /// The nodes that may serve a read of the first range's crew at the present reading of their clocks, with the leases they do it
    /// under.
    pub fn serving(&self) -> Vec<(usize, u64)> {
        self.serving_for(FIRST_RANGE)
    }

    /// The same of a captain's crew.
    pub fn serving_for(&self, captain: RangeId) -> Vec<(usize, u64)> {
        let serves = |node: usize| {
            let store = self.store(node)?;
            let lease = store.crew_lease(captain)?;
            store.serves(captain, lease, store.hlc().reading()).then_some((node, lease.sequence))
        };
        (0..self.machines.len()).filter_map(serves).collect()
    }

    /// The node that serves a captain's crew.
    pub fn leaseholder(&self, captain: RangeId) -> Option<usize> {
        self.serving_for(captain).first().map(|(node, _)| *node)
    }

    /// Whoever serves a captain's crew gives it to node `to`, `then` that is done; or not.
    pub fn give_away(&self, captain: RangeId, to: usize, then: impl FnOnce() + Send + 'static) {
        let Some(store) = self.leaseholder(captain).and_then(|node| self.store(node)) else { return };
        let (runtime, to) = (Arc::clone(&store.env().runtime), self.id(to));
        let cede = async move {
            if store.cede(captain, to).await.is_ok() {
                then();
            }
        };
        runtime.spawn("cede", Box::pin(cede));
    }

    /// Something that a node which runs has of a transaction, in its memory or in its engine.
    pub fn unfinished(&self) -> cairn_kv::Result<Option<String>> {
        let records = local_keys::txn_records();
        let places = [
            ("an intent", Cf::Lock, Vec::new(), Vec::new()),
            ("a record", Cf::Local, records.to_vec(), prefix_end(&records)),
        ];
        for (node, machine) in self.machines.iter().enumerate() {
            let Some(layers) = self.layers(node) else { continue };
            let in_memory = layers.db.describe_unfinished();
            if !in_memory.is_empty() {
                return Ok(Some(format!("node {} has {in_memory}", self.id(node))));
            }
            for (what, cf, start, end) in &places {
                let mut iter = machine.engine.iter(*cf, start, end)?;
                iter.seek_to_first();
                if let Some((key, _)) = iter.entry() {
                    return Ok(Some(format!("node {} has {what} at {}", self.id(node), key.escape_ascii())));
                }
                iter.status()?;
            }
        }
        Ok(None)
    }

    /// The ranges whose leases stand for others, as far as any node knows of them.
    pub fn captains(&self) -> BTreeSet<RangeId> {
        let stores = (0..self.machines.len()).filter_map(|node| self.store(node));
        stores.flat_map(|store| store.ranges().captains().to_vec()).collect()
    }

    /// Two captains whose crews are served with some of the same keys, by whatever nodes.
    pub fn served_twice(&self) -> Option<[RangeId; 2]> {
        let mut served: Vec<(Bytes, Bytes, RangeId)> = Vec::new();
        for captain in self.captains() {
            for (node, _) in self.serving_for(captain) {
                let spans = self.store(node)?.ranges().of_crew(captain);
                served.extend(spans.into_iter().map(|(start, end)| (start, end, captain)));
            }
        }
        served.sort();
        let meets = |pair: &&[(Bytes, Bytes, RangeId)]| pair[0].1.is_empty() || pair[0].1 > pair[1].0;
        served.windows(2).find(meets).map(|pair| [pair[0].2, pair[1].2])
    }

    /// A node that has replicas of two ranges with some of the same keys, and which ranges these are.
    pub fn overlapping(&self) -> Option<(usize, [RangeId; 2])> {
        (0..self.machines.len()).find_map(|node| {
            let ranges = self.store(node)?.ranges();
            let mut neighbors = ranges.iter().zip(ranges.iter().skip(1));
            let (a, b) = neighbors.find(|(a, b)| a.overlaps(b))?;
            Some((node, [a.range, b.range]))
        })
    }

    /// What the replicas on a machine have.
    pub fn content(&self, node: usize) -> cairn_kv::Result<BTreeMap<RangeId, Content>> {
        let engine = &*self.machines[node].engine;
        let mut content = BTreeMap::new();
        let mut ranges = Vec::new();
        let prefix = local_keys::range_descriptors();
        let mut iter = engine.iter(Cf::Local, &prefix, &prefix_end(&prefix))?;
        iter.seek_to_first();
        while let Some((_, value)) = iter.entry() {
            let range = decode_descriptor(value)?;
            let mut state = Vec::new();
            engine.get(Cf::Local, &local_keys::range_state(range.range), &mut state)?;
            let index = decode_range_state(range.range, &state)?.index;
            let thresholds = thresholds::of_range(engine, &range.start)?;
            content.insert(range.range, Content { index, thresholds, entries: Vec::new() });
            ranges.push(range);
            iter.next();
        }
        let of_key = |key: &[u8]| {
            ranges.iter().find(|range| in_span(key, &range.start, &range.end)).map(|range| range.range)
        };
        for cf in [Cf::Lock, Cf::Data, Cf::History, Cf::Local] {
            let mut iter = engine.iter(cf, &[], &[])?;
            iter.seek_to_first();
            while let Some((key, value)) = iter.entry() {
                let range = match cf {
                    Cf::Lock => of_key(mvcc::parse_lock_key(key)?.0),
                    Cf::Data => of_key(key),
                    Cf::History => of_key(version::parse_history_key(key)?.0),
                    Cf::Local if [local_keys::STORE_FORMAT_KEY, &local_keys::ident()].contains(&key) => None,
                    Cf::Local if key.starts_with(&local_keys::removed_replicas()) => None,
                    Cf::Local if key.starts_with(&prefix) => Some(decode_descriptor(value)?.range),
                    Cf::Local if key.starts_with(&local_keys::range_states()) => {
                        Some(local_keys::parse_range_state(key)?)
                    }
                    Cf::Local if key.starts_with(&local_keys::all_thresholds()) => {
                        of_key(&local_keys::parse_thresholds(key)?)
                    }
                    Cf::Local => of_key(&local_keys::anchor(key)?),
                };
                if let Some(content) = range.and_then(|range| content.get_mut(&range)) {
                    content.entries.push((cf, key.to_vec(), value.to_vec()));
                }
                iter.next();
            }
            iter.status()?;
        }
        Ok(content)
    }
}

/// What a replica has.
pub struct Content {
    /// The entry that it has applied last.
    pub index: u64,
    entries: Vec<Entry>,
    /// What garbage collection may have passed.
    thresholds: Thresholds,
}

impl Content {
    /// The first difference between two replicas that have applied the same. What may be collected as garbage on either
    /// machine is left out, as each collects for itself.
    pub fn difference(&self, other: &Content) -> Option<String> {
        let thresholds = FilterThresholds::from(self.thresholds.max(other.thresholds));
        let kept = |content: &Content| {
            let entries = content.entries.iter();
            let entries = entries.filter(|(cf, key, value)| !gc::is_garbage(*cf, key, value, &thresholds));
            entries.cloned().collect::<Vec<_>>()
        };
        let (a, b) = (kept(self), kept(other));
        if a == b {
            return None;
        }
        let first = a.iter().zip(&b).find(|(a, b)| a != b);
        Some(format!("{} and {} entries, {first:?}", a.len(), b.len()))
    }
}

/// What the binary does about replicas, and an operator who decommissions nodes where the lease is.
async fn keep(world: Weak<World>, db: Arc<Db>) {
    let store = Arc::clone(db.store());
    let mut keeper = Keeper::new(Arc::clone(&db), REPLACE_AFTER);
    let mut members = Vec::new();
    loop {
        store.env().runtime.sleep(Duration::from_millis(LOOK_MS)).await;
        let leads = !led(&store).is_empty();
        if (leads || members.is_empty())
            && let Ok(known) = registry::members(&db).await
        {
            members = known.into_iter().map(|member| member.peer).collect();
        }
        let Some((reached, leaving)) = world.upgrade().map(|world| {
            let started = (0..world.machines.len()).filter(|node| world.is_started(*node));
            (started.map(|node| world.id(node)).collect::<Vec<_>>(), world.leaving.lock().clone())
        }) else {
            return;
        };
        keeper.look(&members, &reached);
        if !leads {
            continue;
        }
        let is_due = |peer: &&Peer| db.has_lease() && peer.is_leaving != leaving.contains(&peer.node);
        for peer in members.iter().filter(is_due) {
            let (live, voters) = (reached.iter().copied().collect(), placement::VOTERS);
            let check = |members: &[Peer]| match peer.is_leaving {
                true => Ok(()),
                false => placement::may_leave(&[peer.node], members, &live, voters),
            };
            // Refused, or to be tried again.
            let _ = registry::set_leaving(&db, &[peer.node], !peer.is_leaving, check).await;
        }
        // What cannot be done now is done later.
        let _ = keeper.mend(&members).await;
    }
}

/// A family's key and value.
pub type Entry = (Cf, Vec<u8>, Vec<u8>);
