//! Store liveness: which stores support which, and until when (invariant `liveness-support`).
//!
//! Every 100 ms, a store asks each peer to support it for an epoch, until a hybrid clock timestamp.
//! A supporter promises that none of its replicas will campaign or vote against a leader on the
//! supported store that the replica has followed in that epoch. A leader that a quorum follows and
//! supports thus knows that no other leader exists until that support expires
//! ([`crate::lease::fortification`]).
//!
//! Rules:
//! - Support is durable before it is granted ([`support_file`]). The persisted expiration is
//!   a few heartbeats later than the granted one, so most extensions need no write.
//! - Support is withdrawn only when the supporter's hybrid clock has passed the expiration *and* a
//!   full support duration of monotonic time has passed since the last grant or the supporter's
//!   restart.
//! - A withdrawn epoch is never supported again. The requester must start a new epoch with that
//!   supporter. It gets no support for the new epoch while an older one is still supported, because
//!   it may still be leading under the older one.
//! - Support is extended only while the requester shows that it receives the responses. A store
//!   that can send but not receive could otherwise neither lead nor be replaced.
//! - On a slow link, the requester asks for longer support. The supporter extends its monotonic
//!   wait by the same amount, also across a restart.
//! - Stores with different maximum clock offsets do not support each other.
//!
//! The design follows CockroachDB's leader leases (SIGMOD 2026). [`StoreLiveness`] is a state
//! machine without I/O, run by a task in [`crate::store::cluster`].

mod round_trip;
pub(crate) mod support_file;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_kv::env::{Clock, NodeId};
use cairn_kv::hlc::Hlc;
use cairn_kv::{Error, Result, Timestamp};
use cairn_kv::{safeguard, sim_assert};
use prost::Message as _;

use self::round_trip::{MAX_EXTENSION_MICROS, RoundTrips, support_extension_micros};
use crate::proto::{DiskStatus, PersistedLiveness, PersistedSupport};
pub use crate::proto::{LivenessMessage, Support};

/// Newest format of liveness messages and of the support file's content.
const FORMAT: u32 = 1;

/// Number of heartbeats by which the persisted expiration exceeds the granted one. After a restart,
/// the store honours the persisted value.
const PERSIST_AHEAD_HEARTBEATS: u32 = 4;

/// Maximum number of heartbeats by which support may extend past the last expiration that the
/// requester has acknowledged.
///
/// A store that cannot receive from its voters thus loses its leases within 1 s, while one with a
/// round trip of 2 heartbeats keeps them. A store that receives nothing at all detects this itself,
/// sooner ([`crate::store::cluster`]).
const MAX_UNACKED_HEARTBEATS: u32 = 3;

/// A request starts an epoch only if it leaves the time of this many heartbeats for the next one.
const MIN_FIRST_GRANT_HEARTBEATS: u32 = 2;

/// How long a clock offset measurement remains valid.
const OFFSET_TTL: Duration = Duration::from_secs(5);

/// Timing parameters of store liveness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessConfig {
    /// Interval between support requests.
    pub heartbeat: Duration,
    /// Duration of the requested support.
    pub support: Duration,
    /// Maximum clock offset between nodes.
    pub max_offset_micros: u64,
}

impl LivenessConfig {
    /// Sets the maximum clock offset. A leaseholder cannot use that much of its support, so a
    /// larger offset lengthens the support, and with it a failover.
    pub fn with_max_offset(self, max_offset: Duration) -> LivenessConfig {
        let increase = max_offset.saturating_sub(Duration::from_micros(self.max_offset_micros));
        LivenessConfig {
            support: self.support + increase,
            max_offset_micros: max_offset.as_micros() as u64,
            ..self
        }
    }

    /// Returns the measured clock offset above which a node stops itself (invariant `clock-bound`).
    pub fn tolerated_offset_micros(&self) -> u64 {
        self.max_offset_micros * 4 / 5
    }
}

impl Default for LivenessConfig {
    fn default() -> LivenessConfig {
        LivenessConfig {
            heartbeat: Duration::from_millis(100),
            support: Duration::from_millis(500),
            max_offset_micros: 100_000,
        }
    }
}

/// Support that this store grants to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GrantedSupport {
    epoch: u64,
    /// The expiration, or zero if support was withdrawn.
    until: Timestamp,
    /// The persisted expiration. It is at least `until` once the state is durable.
    persisted_until: Timestamp,
    /// The highest expiration that this incarnation has sent, or zero if it has sent none.
    sent_until: Timestamp,
    /// Monotonic time of the last grant, or of this store's startup, plus the extension.
    promised_nanos: u64,
    /// The largest extension granted in this epoch.
    extension_micros: u64,
}

/// Support that another store grants to this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivedSupport {
    /// The supporter's incarnation.
    pub incarnation: u64,
    /// The supported epoch of this store.
    pub epoch: u64,
    /// The expiration.
    pub until: Timestamp,
}

/// A lower bound on the offset between another store's wall clock and this one's.
#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    micros: u64,
    measured_nanos: u64,
    /// Whether the other store is configured with another maximum offset.
    has_other_limit: bool,
}

/// Simultaneous readings of all clocks, as input to the state machines.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    pub hlc: Timestamp,
    pub wall_micros: u64,
    /// Monotonic time.
    pub nanos: u64,
}

impl ClockReading {
    pub fn read(hlc: &Hlc, clock: &dyn Clock) -> ClockReading {
        ClockReading { hlc: hlc.reading(), wall_micros: clock.wall_micros(), nanos: clock.monotonic_nanos() }
    }
}

/// The support that a store has granted and received.
#[derive(Clone, Debug)]
pub struct StoreLiveness {
    config: LivenessConfig,
    incarnation: u64,
    /// This incarnation's initial epoch.
    first_epoch: u64,
    /// The current epoch with each store that has withdrawn support for an earlier one.
    epochs: BTreeMap<NodeId, u64>,
    granted: BTreeMap<NodeId, GrantedSupport>,
    received: BTreeMap<NodeId, ReceivedSupport>,
    offsets: BTreeMap<NodeId, ClockOffset>,
    round_trips: BTreeMap<NodeId, RoundTrips>,
    /// The status that this store's messages report. It has no effect on support.
    pub(crate) own_disk: DiskStatus,
    /// The status that each other store last reported.
    pub(crate) peer_disks: BTreeMap<NodeId, DiskStatus>,
    /// Whether this store's messages report that it is drained.
    pub(crate) is_drained: bool,
    /// The other stores that last reported so.
    pub(crate) drained_peers: BTreeSet<NodeId>,
    /// Number of times that support for this store has started, with a new supporter incarnation or
    /// epoch.
    support_starts: u64,
    /// Monotonic time of the startup, plus the largest extension that was in force before it.
    started_nanos: u64,
    /// The latest expiration that earlier incarnations may have granted.
    promised_before: Timestamp,
    has_all_tombstones: bool,
}

impl StoreLiveness {
    /// Starts a new incarnation from the persisted state, if any. The caller must persist the
    /// result before using it, because the incarnation and epoch are new.
    pub fn recover(
        persisted: Option<&[u8]>,
        config: LivenessConfig,
        now: ClockReading,
    ) -> Result<StoreLiveness> {
        let persisted = match persisted {
            None => PersistedLiveness { has_all_tombstones: true, ..PersistedLiveness::default() },
            Some(bytes) => PersistedLiveness::decode(bytes)
                .map_err(|e| Error::Corruption(format!("support file: undecodable content: {e}")))?,
        };
        if persisted.format > FORMAT {
            return Err(Error::NewerFormat { found: persisted.format, supported: FORMAT });
        }
        let granted: BTreeMap<NodeId, GrantedSupport> = (persisted.granted.iter())
            .map(|g| {
                let until = Timestamp(g.until);
                (
                    g.store,
                    GrantedSupport {
                        epoch: g.epoch,
                        until,
                        persisted_until: until,
                        sent_until: Timestamp::ZERO,
                        promised_nanos: now.nanos + g.extension_micros * 1000,
                        extension_micros: g.extension_micros,
                    },
                )
            })
            .collect();
        Ok(StoreLiveness {
            config,
            incarnation: persisted.incarnation + 1,
            first_epoch: persisted.epoch + 1,
            epochs: BTreeMap::new(),
            started_nanos: granted.values().map(|g| g.promised_nanos).fold(now.nanos, u64::max),
            promised_before: granted.values().map(|g| g.until).max().unwrap_or_default(),
            granted,
            received: BTreeMap::new(),
            offsets: BTreeMap::new(),
            round_trips: BTreeMap::new(),
            own_disk: DiskStatus::default(),
            peer_disks: BTreeMap::new(),
            is_drained: false,
            drained_peers: BTreeSet::new(),
            support_starts: 0,
            has_all_tombstones: persisted.has_all_tombstones,
        })
    }

    /// Encodes the state that must survive a restart. The result stays the same while the persisted
    /// expirations cover all grants.
    pub fn encode_durable_state(&mut self) -> Vec<u8> {
        if self.granted.values().any(|g| g.until > g.persisted_until) {
            let ahead = (self.config.heartbeat * PERSIST_AHEAD_HEARTBEATS).as_micros() as u64;
            for g in self.granted.values_mut().filter(|g| !g.until.is_zero()) {
                g.persisted_until = g.until.add_micros(ahead);
            }
        }
        let granted = (self.granted.iter()).map(|(store, g)| PersistedSupport {
            store: *store,
            epoch: g.epoch,
            until: g.persisted_until.0,
            extension_micros: g.extension_micros,
        });
        let epoch = self.epochs.values().copied().max().unwrap_or(0).max(self.first_epoch);
        let StoreLiveness { incarnation, has_all_tombstones, .. } = *self;
        PersistedLiveness {
            format: FORMAT,
            incarnation,
            epoch,
            granted: granted.collect(),
            has_all_tombstones,
        }
        .encode_to_vec()
    }

    /// Returns whether the store has a tombstone for every removed replica of a shard that it still
    /// lacks; see the `replica_tombstone` module.
    pub fn has_all_tombstones(&self) -> bool {
        self.has_all_tombstones
    }

    /// Records that the store has replicas of all keys, so earlier removals without tombstones no
    /// longer matter.
    pub fn mark_has_all_keys(&mut self) {
        self.has_all_tombstones = true;
    }

    /// Returns the epoch to request from `store`.
    fn epoch(&self, store: NodeId) -> u64 {
        self.epochs.get(&store).copied().unwrap_or(self.first_epoch)
    }

    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Adds a support request to a response for `store`.
    pub fn piggyback_request(
        &self,
        store: NodeId,
        response: LivenessMessage,
        now: ClockReading,
    ) -> LivenessMessage {
        let (grant, echo_nanos) = (response.grant, response.echo_nanos);
        LivenessMessage { grant, echo_nanos, ..self.request(store, now) }
    }

    /// Builds a support request for `store`.
    pub fn request(&self, store: NodeId, now: ClockReading) -> LivenessMessage {
        let extension_micros = support_extension_micros(self.round_trip(store));
        let until = now.hlc.add_micros(self.config.support.as_micros() as u64 + extension_micros).0;
        let epoch = self.epoch(store);
        let acked = self.support_from(store).filter(|received| received.epoch == epoch);
        LivenessMessage {
            request: Some(Support { epoch, until }),
            request_nanos: now.nanos,
            extension_micros,
            acked_until: acked.map_or(0, |received| received.until.0),
            ..self.message(now)
        }
    }

    fn message(&self, now: ClockReading) -> LivenessMessage {
        LivenessMessage {
            format: FORMAT,
            incarnation: self.incarnation,
            max_offset_micros: self.config.max_offset_micros,
            wall_micros: now.wall_micros,
            disk: self.own_disk,
            is_drained: self.is_drained,
            ..LivenessMessage::default()
        }
    }

    /// Handles a message from `from` and returns the response, if any. The caller must persist the
    /// result of [`StoreLiveness::encode_durable_state`] before sending it.
    pub fn receive(
        &mut self,
        from: NodeId,
        message: &LivenessMessage,
        now: ClockReading,
    ) -> Option<LivenessMessage> {
        if message.format > FORMAT {
            return None;
        }
        self.peer_disks.insert(from, message.disk);
        if message.is_drained {
            self.drained_peers.insert(from);
        } else {
            self.drained_peers.remove(&from);
        }
        if message.echo_nanos != 0 {
            self.measure_offset(from, message, now);
        }
        if let Some(grant) = message.grant {
            self.handle_grant(from, message.incarnation, grant);
        }
        let request = message.request?;
        let response = LivenessMessage { echo_nanos: message.request_nanos, ..self.message(now) };
        let extension_micros = message.extension_micros.min(MAX_EXTENSION_MICROS);
        if self.is_too_far_ahead(request, extension_micros, now) || self.has_other_limit(message) {
            // Grant nothing, but respond with our clock reading so that the requester can detect
            // its faulty clock.
            return Some(response);
        }
        if safeguard!(stale_support_request, self.is_too_late_to_start(from, request, now)) {
            // The response measures the round trip, so a distant requester asks for more next time.
            return Some(response);
        }
        let grant =
            self.handle_request(from, request, Timestamp(message.acked_until), extension_micros, now)?;
        Some(LivenessMessage { grant: Some(grant), ..response })
    }

    /// Returns whether a request for a new epoch has waited so long, as in the queue of a
    /// starting store, that its grant would expire unacknowledged. Such an epoch is never extended,
    /// and its end would make a healthy store appear to have failed.
    fn is_too_late_to_start(&self, from: NodeId, request: Support, now: ClockReading) -> bool {
        let needed = (self.config.heartbeat * MIN_FIRST_GRANT_HEARTBEATS).as_micros() as u64;
        Timestamp(request.until) < now.hlc.add_micros(needed)
            && self.granted.get(&from).is_none_or(|granted| granted.epoch < request.epoch)
    }

    /// Returns whether a request implies a clock beyond the maximum offset. Granting it would block
    /// this store's votes for too long. Compares with the wall clock, because the hybrid clock may
    /// have been advanced by the faulty one.
    fn is_too_far_ahead(&self, request: Support, extension_micros: u64, now: ClockReading) -> bool {
        let limit = self.config.support.as_micros() as u64 + self.config.max_offset_micros;
        request.until > Timestamp::from_micros(now.wall_micros + limit + extension_micros).0
    }

    /// Returns whether the sender is configured with another maximum clock offset.
    fn has_other_limit(&self, message: &LivenessMessage) -> bool {
        ![0, self.config.max_offset_micros].contains(&message.max_offset_micros)
    }

    /// Measures the clock offset from a response. The peer read its wall clock at some point during
    /// the round trip, so the distance from that interval is a lower bound on the offset.
    fn measure_offset(&mut self, from: NodeId, response: &LivenessMessage, now: ClockReading) {
        let Some(round_trip) = now.nanos.checked_sub(response.echo_nanos) else { return };
        let (theirs, latest) = (response.wall_micros, now.wall_micros);
        let earliest = latest.saturating_sub(round_trip / 1000);
        let micros = if theirs > latest { theirs - latest } else { earliest.saturating_sub(theirs) };
        let has_other_limit = self.has_other_limit(response);
        self.offsets.insert(from, ClockOffset { micros, measured_nanos: now.nanos, has_other_limit });
        self.round_trips.entry(from).or_default().record(Duration::from_nanos(round_trip));
    }

    /// Returns the monotonic time at which `store` last responded to a request.
    pub(crate) fn last_response_nanos(&self, store: NodeId) -> Option<u64> {
        self.offsets.get(&store).map(|offset| offset.measured_nanos)
    }

    /// Returns the estimated round-trip time to `store`, or zero if it has never responded.
    pub fn round_trip(&self, store: NodeId) -> Duration {
        self.round_trips.get(&store).map_or(Duration::ZERO, RoundTrips::estimate)
    }

    /// Returns whether a majority of the `stores` stores has another maximum clock offset.
    pub fn has_minority_max_offset(&self, stores: usize) -> bool {
        self.offsets.values().filter(|offset| offset.has_other_limit).count()
            > stores.max(self.offsets.len() + 1) / 2
    }

    /// Returns a lower bound, in microseconds, on this store's clock offset from a majority of the
    /// `stores` stores, which include itself. Uses only recent measurements (invariant
    /// `clock-bound`).
    pub fn majority_offset_micros(&self, stores: usize, now: ClockReading) -> u64 {
        let is_recent =
            |offset: &&ClockOffset| now.nanos < offset.measured_nanos + OFFSET_TTL.as_nanos() as u64;
        let mut off: Vec<u64> = self.offsets.values().filter(is_recent).map(|offset| offset.micros).collect();
        off.sort_unstable_by(|a, b| b.cmp(a));
        // Stores that share no shard with this one count only if they respond.
        off.get(stores.max(off.len() + 1) / 2).copied().unwrap_or(0)
    }

    fn handle_request(
        &mut self,
        to: NodeId,
        request: Support,
        acked_until: Timestamp,
        extension_micros: u64,
        now: ClockReading,
    ) -> Option<Support> {
        let mut granted = Timestamp(request.until);
        let (mut until, mut persisted_until, mut sent_until) = (granted, Timestamp::ZERO, granted);
        let existing = self.granted.get(&to).copied();
        match existing {
            Some(existing) if request.epoch < existing.epoch => {
                // A late request for an old epoch. Reject it without ending the current epoch.
                let ended_epoch = if existing.until.is_zero() { existing.epoch } else { existing.epoch - 1 };
                return Some(Support { epoch: ended_epoch, until: 0 });
            }
            Some(existing) if request.epoch == existing.epoch && existing.until.is_zero() => {
                return Some(Support { epoch: existing.epoch, until: 0 });
            }
            Some(existing) if request.epoch == existing.epoch => {
                let max_unacked = (self.config.heartbeat * MAX_UNACKED_HEARTBEATS).as_micros() as u64;
                let limit = acked_until.add_micros(max_unacked + extension_micros);
                if acked_until <= now.hlc || limit <= existing.sent_until {
                    // Repeat the last grant without extending it. What an earlier incarnation sent
                    // is unknown, because the persisted value is higher.
                    let until = existing.sent_until.0.min(request.until);
                    return (until != 0).then_some(Support { epoch: existing.epoch, until });
                }
                granted = granted.min(limit);
                // Support is never shortened.
                (until, persisted_until, sent_until) =
                    (granted.max(existing.until), existing.persisted_until, granted.max(existing.sent_until));
            }
            Some(existing) if !existing.until.is_zero() => return None,
            // Only an acknowledged grant that has not expired is extended.
            _ => sim_assert!(granted > now.hlc, "a new epoch of support can be extended"),
        }
        let (promised_before, extended_before) =
            existing.map_or((0, 0), |existing| (existing.promised_nanos, existing.extension_micros));
        self.granted.insert(
            to,
            GrantedSupport {
                epoch: request.epoch,
                until,
                persisted_until,
                sent_until,
                promised_nanos: promised_before.max(now.nanos + extension_micros * 1000),
                extension_micros: extended_before.max(extension_micros),
            },
        );
        Some(Support { until: granted.0, ..request })
    }

    fn handle_grant(&mut self, from: NodeId, incarnation: u64, grant: Support) {
        let epoch = self.epoch(from);
        if grant.until == 0 {
            // The supporter has withdrawn this epoch, so move to the next one.
            if grant.epoch >= epoch {
                self.epochs.insert(from, grant.epoch + 1);
            }
            return;
        }
        if grant.epoch != epoch {
            return;
        }
        let received = ReceivedSupport { incarnation, epoch: grant.epoch, until: Timestamp(grant.until) };
        match self.received.get_mut(&from) {
            // Responses may be reordered.
            Some(existing)
                if (existing.incarnation, existing.epoch) == (received.incarnation, received.epoch) =>
            {
                existing.until = existing.until.max(received.until);
            }
            Some(existing)
                if (existing.incarnation, existing.epoch) > (received.incarnation, received.epoch) => {}
            _ => {
                self.support_starts += 1;
                self.received.insert(from, received);
            }
        }
    }

    /// Withdraws expired support. Returns whether there was any.
    pub fn withdraw(&mut self, now: ClockReading) -> bool {
        let duration = self.config.support.as_nanos() as u64;
        let mut withdrawn = false;
        for (store, granted) in self.granted.iter_mut().filter(|(_, granted)| !granted.until.is_zero()) {
            if now.hlc > granted.until && now.nanos >= granted.promised_nanos + duration {
                tracing::info!(store, epoch = granted.epoch, "withdrew liveness support: heartbeat expired");
                (granted.until, granted.persisted_until) = (Timestamp::ZERO, Timestamp::ZERO);
                granted.extension_micros = 0;
                withdrawn = true;
            }
        }
        withdrawn
    }

    /// Returns the time until the next support expires, unless it is extended.
    pub fn next_expiration(&self, now: ClockReading) -> Option<Duration> {
        let duration = self.config.support.as_nanos() as u64;
        let left = |granted: &GrantedSupport| {
            let by_clock = granted.until.micros().saturating_sub(now.hlc.micros()) + 1;
            let since_promise = (granted.promised_nanos + duration).saturating_sub(now.nanos);
            Duration::from_micros(by_clock).max(Duration::from_nanos(since_promise))
        };
        self.granted.values().filter(|granted| !granted.until.is_zero()).map(left).min()
    }

    /// Returns the epoch in which this store supports `store`, if it does.
    pub fn supports(&self, store: NodeId) -> Option<u64> {
        self.granted.get(&store).filter(|granted| !granted.until.is_zero()).map(|granted| granted.epoch)
    }

    /// Returns the disk status of another store, or `None` if this store does not support it.
    pub(crate) fn disk_of(&self, store: NodeId) -> Option<DiskStatus> {
        self.supports(store).and(self.peer_disks.get(&store).copied())
    }

    /// Returns whether this incarnation has granted support to `store`.
    pub fn has_promised(&self, store: NodeId) -> bool {
        self.granted.get(&store).is_some_and(|granted| !granted.sent_until.is_zero())
    }

    /// Returns how many times support for this store has started, across all supporters.
    pub fn support_starts(&self) -> u64 {
        self.support_starts
    }

    /// Returns the support that `store` grants to this store.
    pub fn support_from(&self, store: NodeId) -> Option<ReceivedSupport> {
        self.received.get(&store).copied()
    }

    /// Returns whether all support granted by earlier incarnations has expired. Until then the
    /// store must not campaign or vote, because it has forgotten which leaders it followed.
    pub fn may_vote_after_restart(&self, now: ClockReading) -> bool {
        let duration = self.config.support.as_nanos() as u64;
        self.persisted_support_expired(now) && now.nanos >= self.started_nanos + duration
    }

    /// The hybrid clock condition of [`StoreLiveness::may_vote_after_restart`], without the
    /// monotonic wait.
    pub fn persisted_support_expired(&self, now: ClockReading) -> bool {
        now.hlc > self.promised_before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> ClockReading {
        ClockReading { hlc: Timestamp::from_micros(ms * 1000), wall_micros: ms * 1000, nanos: ms * 1_000_000 }
    }

    fn begin(persisted: Option<&[u8]>, ms: u64) -> StoreLiveness {
        StoreLiveness::recover(persisted, LivenessConfig::default(), at(ms)).expect("decodes")
    }

    #[test]
    fn support_is_granted_extended_and_withdrawn_permanently() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        let response = b.receive(1, &a.request(2, at(0)), at(1)).expect("an answer");
        assert_eq!(b.supports(1), Some(1));
        a.receive(2, &response, at(2));
        assert_eq!(
            a.support_from(2),
            Some(ReceivedSupport { incarnation: 1, epoch: 1, until: Timestamp::from_micros(500_000) })
        );
        // After an extension, an old request is answered but does not shorten the support.
        let late = a.request(2, at(50));
        b.receive(1, &a.request(2, at(100)), at(101));
        let response = b.receive(1, &late, at(102)).expect("an answer");
        assert_eq!(response.grant.map(|g| g.until), Some(Timestamp::from_micros(550_000).0));
        assert_eq!(b.next_expiration(at(101)), Some(Duration::from_millis(501)));
        // Neither the hybrid nor the monotonic clock alone ends support.
        b.withdraw(ClockReading { nanos: 601_000_000, ..at(10_000) });
        assert_eq!(b.supports(1), Some(1));
        b.withdraw(ClockReading { nanos: 10_000_000_000, ..at(599) });
        assert_eq!(b.supports(1), Some(1));
        b.withdraw(at(603));
        assert_eq!(b.supports(1), None);
        // The epoch has ended, and the next one gets support.
        let response = b.receive(1, &a.request(2, at(700)), at(701)).expect("an answer");
        assert_eq!(response.grant, Some(Support { epoch: 1, until: 0 }));
        a.receive(2, &response, at(702));
        let response = b.receive(1, &a.request(2, at(703)), at(704)).expect("an answer");
        a.receive(2, &response, at(705));
        assert_eq!((b.supports(1), a.support_from(2).map(|g| g.epoch)), (Some(2), Some(2)));
    }

    #[test]
    fn upgraded_store_trusts_tombstones_once_it_has_all_keys() {
        assert!(begin(Some(&begin(None, 0).encode_durable_state()), 0).has_all_tombstones());
        let earlier = PersistedLiveness { format: FORMAT, incarnation: 3, ..PersistedLiveness::default() }
            .encode_to_vec();
        let mut later = begin(Some(&begin(Some(&earlier), 0).encode_durable_state()), 0);
        assert!(!later.has_all_tombstones());
        later.mark_has_all_keys();
        assert!(begin(Some(&later.encode_durable_state()), 0).has_all_tombstones());
    }

    #[test]
    fn response_can_carry_a_request() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        let response = b.receive(1, &a.request(2, at(10)), at(15)).expect("an answer");
        let back = a.receive(2, &b.piggyback_request(1, response, at(15)), at(20)).expect("an answer");
        assert_eq!(b.receive(1, &back, at(25)), None);
        assert_eq!((a.supports(2), b.supports(1)), (Some(1), Some(1)));
        let until = |ms: u64| Some(Timestamp::from_micros(ms * 1_000));
        assert_eq!(
            (a.support_from(2).map(|g| g.until), b.support_from(1).map(|g| g.until)),
            (until(510), until(515))
        );
        // Each has measured its own round trip.
        assert_eq!((a.offsets[&2].micros, b.offsets[&1].micros), (0, 0));
    }

    #[test]
    fn new_epoch_waits_for_the_old_one_to_expire() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        b.receive(1, &a.request(2, at(0)), at(1));
        let a = begin(Some(&a.encode_durable_state()), 100);
        assert_eq!(b.receive(1, &a.request(2, at(100)), at(101)), None);
        assert_eq!(b.supports(1), Some(1));
        b.withdraw(at(502));
        b.receive(1, &a.request(2, at(510)), at(511)).expect("an answer");
        assert_eq!(b.supports(1), Some(2));
    }

    #[test]
    fn support_expires_if_the_requester_cannot_receive() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        let response = b.receive(1, &a.request(2, at(0)), at(1)).expect("an answer");
        a.receive(2, &response, at(2));
        for ms in (100..2_000).step_by(100) {
            b.withdraw(at(ms));
            b.receive(1, &a.request(2, at(ms)), at(ms));
            assert_eq!(b.supports(1).is_some(), ms <= 800, "at {ms}");
        }
    }

    #[test]
    fn requests_queued_before_startup_do_not_cost_an_epoch() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 1_000));
        let queued: Vec<_> = (0..1_000).step_by(100).map(|ms| a.request(2, at(ms))).collect();
        for request in queued {
            a.receive(2, &b.receive(1, &request, at(1_000)).expect("an answer"), at(1_001));
        }
        for ms in (1_100..3_000).step_by(100) {
            assert!(!b.withdraw(at(ms)), "at {ms}");
            let response = b.receive(1, &a.request(2, at(ms)), at(ms)).expect("an answer");
            a.receive(2, &response, at(ms + 1));
        }
        assert_eq!(b.supports(1), Some(1));
    }

    #[test]
    fn late_request_does_not_end_the_current_epoch() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        let late = a.request(2, at(0));
        b.receive(1, &late, at(1));
        b.withdraw(at(600));
        let response = b.receive(1, &a.request(2, at(610)), at(610)).expect("an answer");
        a.receive(2, &response, at(611));
        let response = b.receive(1, &a.request(2, at(612)), at(612)).expect("an answer");
        a.receive(2, &response, at(613));
        assert_eq!(a.epoch(2), 2);
        let response = b.receive(1, &late, at(614)).expect("an answer");
        a.receive(2, &response, at(615));
        assert_eq!((a.epoch(2), b.supports(1)), (2, Some(2)));
    }

    #[test]
    fn restart_honours_granted_support_and_starts_an_epoch() {
        let mut b = begin(None, 0);
        let a = begin(None, 0);
        b.receive(1, &a.request(2, at(900)), at(901));
        let mut b = begin(Some(&b.encode_durable_state()), 1000);
        assert_eq!((b.incarnation(), b.epoch(1), b.supports(1)), (2, 2, Some(1)));
        // The persisted expiration is 1800 ms. Withdrawal needs both that time and a full support
        // duration since the restart.
        b.withdraw(ClockReading { nanos: at(1450).nanos, ..at(1850) });
        assert!(
            b.supports(1).is_some()
                && !b.may_vote_after_restart(ClockReading { nanos: at(1450).nanos, ..at(1850) })
        );
        b.withdraw(at(1800));
        assert!(b.supports(1).is_some() && !b.may_vote_after_restart(at(1800)));
        b.withdraw(at(1801));
        assert!(b.supports(1).is_none() && b.may_vote_after_restart(at(1801)));
        // Until then, the store does not repeat a grant that it cannot be sure it sent.
        let mut again = begin(Some(&b.encode_durable_state()), 2000);
        again
            .granted
            .insert(1, GrantedSupport { until: Timestamp::from_micros(2_400_000), ..again.granted[&1] });
        assert_eq!(again.receive(1, &a.request(2, at(2010)), at(2011)), None);
        // If the wall clock steps back, the store waits longer.
        assert!(!b.may_vote_after_restart(ClockReading { nanos: at(1900).nanos, ..at(1700) }));
    }

    #[test]
    fn persisted_state_covers_grants_and_rarely_changes() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        let (mut persisted, mut writes) = (b.encode_durable_state(), 0);
        for ms in (0..10_000).step_by(100) {
            let response = b.receive(1, &a.request(2, at(ms)), at(ms)).expect("an answer");
            let promised = Timestamp(response.grant.expect("support").until);
            a.receive(2, &response, at(ms));
            let now = b.encode_durable_state();
            writes += u32::from(now != persisted);
            persisted = now;
            assert!(begin(Some(&persisted), ms).promised_before >= promised, "at {ms}");
        }
        assert_eq!(writes, 20);
    }

    #[test]
    fn offset_excludes_network_delay() {
        let mut a = begin(None, 0);
        let off = |ms: u64, by: i64| {
            let now = at(ms);
            ClockReading {
                wall_micros: now.wall_micros.checked_add_signed(by * 1000).expect("after the epoch"),
                ..now
            }
        };
        let mut response = |from: NodeId, by: i64, delays: (u64, u64)| {
            let mut other = begin(None, 0);
            let response =
                other.receive(1, &a.request(2, at(1000)), off(1000 + delays.0, by)).expect("an answer");
            a.receive(from, &response, at(1000 + delays.0 + delays.1));
            a.majority_offset_micros(3, at(1100))
        };
        // One peer is not a majority.
        assert_eq!(response(2, 90, (0, 0)), 0);
        // A slow response can hide an offset but cannot create one.
        assert_eq!(response(3, 90, (10, 50)), 40_000);
        assert_eq!(response(3, -90, (10, 50)), 80_000);
        assert_eq!(response(3, 0, (50, 50)), 0);
        assert_eq!(response(3, -70, (0, 0)), 70_000);
        assert_eq!(a.majority_offset_micros(3, at(6_500)), 0, "old measurements have expired");
    }

    #[test]
    fn fast_clock_gets_a_response_but_no_support() {
        let (mut a, mut b) = (begin(None, 0), begin(None, 0));
        let ahead = |ms: u64| ClockReading { nanos: at(ms).nanos, ..at(ms + 101) };
        for store in [2, 3] {
            let response = b.receive(1, &a.request(store, ahead(1000)), at(1000)).expect("an answer");
            assert_eq!((response.grant, b.supports(1)), (None, None));
            a.receive(store, &response, ahead(1001));
        }
        assert_eq!((a.support_from(2), a.majority_offset_micros(3, ahead(1001))), (None, 101_000));
        let response = b.receive(1, &a.request(2, at(1099)), at(1000)).expect("an answer");
        assert!(response.grant.is_some());
    }
}
