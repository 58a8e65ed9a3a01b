//! What stands in a range's log entries and in the `local` family.
//!
//! An entry's payload is a fixed header and a body:
//!
//! | bytes | what |
//! |---|---|
//! | 0 | format version |
//! | 1 | kind: command, lease, descriptor, split, merge or mark |
//! | 2–9 | sequence of the lease under which it was evaluated |
//! | 10–17 | lease index: rises from command to command of a lease |
//! | 18– | body: [`Effects`], [`LeaseGrant`], [`RangeDescriptor`], [`Split`], [`Merge`] or [`Mark`], protocol buffers |
//!
//! A descriptor is the context of a change of Raft's configuration, which is what stands in the entry.
//! The empty payload is raft-rs's own, at the start of a term.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::version::in_span;
use cairn_kv::{Error, Result};
use prost::Message;

use crate::RangeId;
use crate::record::le64;
use crate::segment::Identity;
use crate::store::FIRST_RANGE;

/// Payload format of all entries but those that the following ones are for.
pub const PAYLOAD_FORMAT: u8 = 1;

/// Format of a split that makes a crew: a binary that knows of no crews must not apply it.
pub const CREW_PAYLOAD_FORMAT: u8 = 2;

/// Format of a merge.
pub const MERGE_PAYLOAD_FORMAT: u8 = 3;

/// Format of a mark, and of a split that nobody has asked for.
pub const BOUNDARY_PAYLOAD_FORMAT: u8 = 4;

/// Format of a mark that speaks of crews: the newest that this binary applies.
pub const REGROUP_PAYLOAD_FORMAT: u8 = 5;

/// Newest format of the values this crate keeps in `local`, save descriptors.
pub const LOCAL_FORMAT: u32 = 1;

/// Format of the descriptor of a range with bounds: a binary that takes each range for all of the keys must not open the store.
pub const BOUNDED_FORMAT: u32 = 2;

/// Format of the descriptor of a range that says why it begins where it does. A binary that left that out
/// would judge merges otherwise than the other replicas.
pub const BOUNDARY_FORMAT: u32 = 4;

/// Format of the descriptor of a range that has changed its crew, or has a [`Roll`]: the newest that this binary reads.
pub const REGROUP_FORMAT: u32 = 5;

const HEADER_BYTES: usize = 18;
const KIND_COMMAND: u8 = 1;
const KIND_LEASE: u8 = 2;
const KIND_DESCRIPTOR: u8 = 3;
const KIND_SPLIT: u8 = 4;
const KIND_MERGE: u8 = 5;
const KIND_MARK: u8 = 6;

/// An entry's payload, decoded.
#[derive(Clone, Debug, PartialEq)]
pub struct Payload {
    /// Sequence of the lease it was proposed under.
    pub lease_sequence: u64,
    /// Its place among that lease's commands (R7).
    pub lease_index: u64,
    /// What it does.
    pub body: Body,
}

/// The body of a payload.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// An evaluated command.
    Command(Effects),
    /// A new lease, in place of the one with the header's sequence.
    Lease(LeaseGrant),
    /// The descriptor that a change of replicas leads to.
    Descriptor(RangeDescriptor),
    /// The range becomes two.
    Split(Split),
    /// The range takes in the one behind it.
    Merge(Merge),
    /// Something else of its descriptor changes.
    Mark(Mark),
}

/// What a range is split into.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Split {
    /// The range itself, which keeps the keys before.
    #[prost(message, required, tag = "1")]
    pub left: RangeDescriptor,
    /// The new one.
    #[prost(message, required, tag = "2")]
    pub right: RangeDescriptor,
    /// The lease that the new one begins under: whoever splits it off goes on there. Earlier builds did not say one.
    #[prost(message, optional, tag = "3")]
    pub lease: Option<LeaseGrant>,
    /// No block of intents that goes beyond the left part begins before this key; empty: any may.
    #[prost(bytes = "bytes", tag = "4")]
    pub blocks_from: Bytes,
}

/// What two ranges become.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Merge {
    /// The left one, with the keys of both.
    #[prost(message, required, tag = "1")]
    pub whole: RangeDescriptor,
    /// The right one, as it ends.
    #[prost(message, required, tag = "2")]
    pub right: RangeDescriptor,
    /// The last entry of the right one's log that does anything. All of its replicas have it.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// Its term.
    #[prost(uint64, tag = "4")]
    pub term: u64,
}

/// A change of a descriptor that leaves bounds and replicas as they are.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Mark {
    /// The reason for the range's first key.
    #[prost(enumeration = "Boundary", tag = "1")]
    pub boundary: i32,
    /// The captain that it has from now on; zero: the same.
    #[prost(uint64, tag = "2")]
    pub crew: RangeId,
    /// With that, [`RangeDescriptor::since`].
    #[prost(uint64, tag = "3")]
    pub since: u64,
    /// Another roll.
    #[prost(message, optional, tag = "4")]
    pub roll: Option<Roll>,
}

/// The keys that a captain's last lease stands for.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Roll {
    /// Ascending; none where the crew has all keys, and no range of it has ever changed it. Earlier builds asked only for the latter.
    #[prost(message, repeated, tag = "1")]
    pub spans: Vec<RollSpan>,
    /// The sequence of the last lease that stood for keys which the one before did not.
    #[prost(uint64, tag = "2")]
    pub grown_in: u64,
}

/// Keys of a [`Roll`].
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RollSpan {
    /// The first one.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The first one behind them; empty: no bound.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// [`RangeDescriptor::since`] of their ranges.
    #[prost(uint64, tag = "3")]
    pub since: u64,
}

/// Why a range begins where it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum Boundary {
    /// Somebody has asked for it: it stays until somebody asks otherwise. All others go when they are of no use any more.
    Asked = 0,
    /// A range had grown too large.
    Size = 1,
    /// A range had too much to do.
    Load = 2,
    /// It was asked for in a span that has been cleared for good since.
    Dropped = 3,
}

/// A new lease.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct LeaseGrant {
    /// Its sequence.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// Replica that holds it.
    #[prost(uint64, tag = "2")]
    pub holder: u64,
    /// Nothing was served under it below.
    #[prost(uint64, tag = "3")]
    pub start: u64,
}

/// Encodes a command. [`set_lease_position`] completes it when its order is known.
pub fn encode_command(lease_sequence: u64, effects: &Effects) -> Vec<u8> {
    encode(KIND_COMMAND, lease_sequence, effects)
}

/// Encodes a lease that follows the one with `previous` as its sequence.
pub fn encode_lease(previous: u64, grant: &LeaseGrant) -> Vec<u8> {
    encode(KIND_LEASE, previous, grant)
}

/// Encodes a descriptor, for a change at this place in a lease.
pub fn encode_change(lease_sequence: u64, lease_index: u64, descriptor: &RangeDescriptor) -> Vec<u8> {
    let mut payload = encode(KIND_DESCRIPTOR, lease_sequence, descriptor);
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

/// Encodes a split, at this place in a lease.
pub fn encode_split(lease_sequence: u64, lease_index: u64, split: &Split) -> Vec<u8> {
    let mut payload = encode(KIND_SPLIT, lease_sequence, split);
    if split.right.is_captain() {
        payload[0] = CREW_PAYLOAD_FORMAT;
    }
    if split.right.boundary() != Boundary::Asked {
        payload[0] = BOUNDARY_PAYLOAD_FORMAT;
    }
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

/// Encodes a merge, at this place in a lease.
pub fn encode_merge(lease_sequence: u64, lease_index: u64, merge: &Merge) -> Vec<u8> {
    let mut payload = encode(KIND_MERGE, lease_sequence, merge);
    payload[0] = MERGE_PAYLOAD_FORMAT;
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

/// Encodes a mark, at this place in a lease.
pub fn encode_mark(lease_sequence: u64, lease_index: u64, mark: &Mark) -> Vec<u8> {
    let mut payload = encode(KIND_MARK, lease_sequence, mark);
    let is_of_crews = mark.crew != 0 || mark.roll.is_some();
    payload[0] = if is_of_crews { REGROUP_PAYLOAD_FORMAT } else { BOUNDARY_PAYLOAD_FORMAT };
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

/// Whether a payload is a split's.
pub fn is_split(payload: &[u8]) -> bool {
    payload.get(1) == Some(&KIND_SPLIT)
}

/// Whether a payload is a merge's.
pub fn is_merge(payload: &[u8]) -> bool {
    payload.get(1) == Some(&KIND_MERGE)
}

/// Whether a payload that is not empty is a command's.
pub fn is_command(payload: &[u8]) -> bool {
    payload.get(1) == Some(&KIND_COMMAND)
}

fn encode(kind: u8, lease_sequence: u64, body: &impl Message) -> Vec<u8> {
    let mut payload = Vec::with_capacity(HEADER_BYTES + body.encoded_len());
    payload.extend_from_slice(&[PAYLOAD_FORMAT, kind]);
    payload.extend_from_slice(&lease_sequence.to_le_bytes());
    payload.extend_from_slice(&[0; 8]);
    body.encode(&mut payload).expect("a Vec grows");
    payload
}

/// Gives a command its place in a lease.
pub fn set_lease_position(payload: &mut [u8], lease_sequence: u64, lease_index: u64) {
    payload[2..10].copy_from_slice(&lease_sequence.to_le_bytes());
    payload[10..HEADER_BYTES].copy_from_slice(&lease_index.to_le_bytes());
}

/// The lease sequence and lease index of a payload.
pub fn lease_position(payload: &[u8]) -> Result<(u64, u64)> {
    check_header(payload)?;
    Ok((le64(&payload[2..]), le64(&payload[10..])))
}

impl Payload {
    /// Decodes a payload that is not empty.
    pub fn decode(payload: &[u8]) -> Result<Payload> {
        let (lease_sequence, lease_index) = lease_position(payload)?;
        let body = &payload[HEADER_BYTES..];
        let body = match payload[1] {
            KIND_COMMAND => Body::Command(Effects::decode(body).map_err(undecodable)?),
            KIND_LEASE => Body::Lease(LeaseGrant::decode(body).map_err(undecodable)?),
            KIND_DESCRIPTOR => Body::Descriptor(decode_descriptor(body)?),
            KIND_SPLIT => Body::Split(Split::decode(body).map_err(undecodable)?),
            KIND_MERGE => Body::Merge(Merge::decode(body).map_err(undecodable)?),
            KIND_MARK => Body::Mark(Mark::decode(body).map_err(undecodable)?),
            kind => return Err(Error::Corruption(format!("log entry of unknown kind {kind}"))),
        };
        Ok(Payload { lease_sequence, lease_index, body })
    }
}

fn check_header(payload: &[u8]) -> Result<()> {
    match payload.first() {
        Some(&format) if format > REGROUP_PAYLOAD_FORMAT => {
            Err(Error::NewerFormat { found: format.into(), supported: REGROUP_PAYLOAD_FORMAT.into() })
        }
        Some(_) if payload.len() >= HEADER_BYTES => Ok(()),
        _ => Err(Error::Corruption("log entry shorter than its header".into())),
    }
}

fn undecodable(error: prost::DecodeError) -> Error {
    Error::Corruption(format!("log entry does not decode: {error}"))
}

/// How far a range's state machine has come; written to `local` in the batch of each entry.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct RangeState {
    /// [`LOCAL_FORMAT`] of the writer.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Index of the last entry applied.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Its term.
    #[prost(uint64, tag = "3")]
    pub term: u64,
    /// Sequence of the lease in force; zero: none yet.
    #[prost(uint64, tag = "4")]
    pub lease_sequence: u64,
    /// Lease index of the last command applied under it.
    #[prost(uint64, tag = "5")]
    pub lease_index: u64,
    /// Replica that holds it.
    #[prost(uint64, tag = "6")]
    pub lease_holder: u64,
    /// Its start.
    #[prost(uint64, tag = "7")]
    pub lease_start: u64,
    /// The range that has taken this one in; zero: none has. Such a state stays, so that nothing that is late brings the range back.
    #[prost(uint64, tag = "8")]
    pub taken_in_by: RangeId,
    /// The generation of that one from then on.
    #[prost(uint64, tag = "9")]
    pub taken_in_at: u64,
}

impl RangeState {
    /// That of a range which a split has just made.
    pub fn of_new_range(lease: Option<LeaseGrant>) -> RangeState {
        let LeaseGrant { sequence, holder, start } = lease.unwrap_or_default();
        RangeState {
            format: LOCAL_FORMAT,
            lease_sequence: sequence,
            lease_holder: holder,
            lease_start: start,
            ..RangeState::default()
        }
    }

    /// Of a range that a split has made, and that has applied nothing yet: the replica that leads its first term. It needs
    /// no election, as everybody's vote in that term is its.
    pub fn first_leader(&self) -> Option<u64> {
        (self.index == 0 && self.lease_sequence > 0).then_some(self.lease_holder)
    }
}

/// A range: its bounds and replicas. Kept in `local` under its start key.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RangeDescriptor {
    /// [`LOCAL_FORMAT`] of the writer.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Identity.
    #[prost(uint64, tag = "2")]
    pub range: RangeId,
    /// First key.
    #[prost(bytes = "bytes", tag = "3")]
    pub start: Bytes,
    /// First key behind it; empty: no bound.
    #[prost(bytes = "bytes", tag = "4")]
    pub end: Bytes,
    /// Rises with every change of bounds or replicas.
    #[prost(uint64, tag = "5")]
    pub generation: u64,
    /// Its replicas.
    #[prost(message, repeated, tag = "6")]
    pub replicas: Vec<ReplicaDescriptor>,
    /// No replica has had this number or a higher one. Zero: not said, the highest there is counts.
    #[prost(uint64, tag = "7")]
    pub next_replica: u64,
    /// [`RangeDescriptor::captain`]; zero: the first range.
    #[prost(uint64, tag = "8")]
    pub crew: RangeId,
    /// Why it begins where it does.
    #[prost(enumeration = "Boundary", tag = "9")]
    pub boundary: i32,
    /// When it, or a range that had some of its keys, last went to another crew: the earlier one has served nothing above. Zero: never.
    /// For no key does it ever fall.
    #[prost(uint64, tag = "12")]
    pub since: u64,
    /// Of a captain, the keys of its crew.
    #[prost(message, optional, tag = "13")]
    pub roll: Option<Roll>,
}

impl RangeDescriptor {
    /// The range whose lease stands for this one: `together`.
    pub fn captain(&self) -> RangeId {
        if self.crew == 0 { FIRST_RANGE } else { self.crew }
    }

    /// Whether its lease stands for others, too.
    pub fn is_captain(&self) -> bool {
        self.captain() == self.range
    }

    /// Whether the other range is no more. Generations rise with each range that has a key, and a range keeps its first one: so it is a
    /// part of this one by now, or of one that this was split from.
    pub fn succeeds(&self, other: &RangeDescriptor) -> bool {
        self.range != other.range
            && self.generation > other.generation
            && in_span(&other.start, &self.start, &self.end)
    }

    /// The stores that have replicas, and what these do there.
    pub fn members(&self) -> BTreeMap<u64, ReplicaRole> {
        self.replicas.iter().map(|replica| (replica.store, replica.role())).collect()
    }

    /// Whether two ranges have keys in common.
    pub fn overlaps(&self, other: &RangeDescriptor) -> bool {
        let begins_before_end =
            |a: &RangeDescriptor, b: &RangeDescriptor| b.end.is_empty() || a.start < b.end;
        begins_before_end(self, other) && begins_before_end(other, self)
    }
}

/// A replica that was removed from this store. Kept in `local` for ever, or until a later one of its range is removed.
#[derive(Clone, PartialEq, ::prost::Message)]
pub(crate) struct RemovedReplica {
    /// Its identity within the range.
    #[prost(uint64, tag = "1")]
    pub(crate) replica: u64,
    /// The range, as far as it had applied.
    #[prost(message, required, tag = "2")]
    pub(crate) descriptor: RangeDescriptor,
}

/// A copy of a range.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct ReplicaDescriptor {
    /// Identity within the range; never reused. It is the Raft id.
    #[prost(uint64, tag = "1")]
    pub replica: u64,
    /// Store that has it.
    #[prost(uint64, tag = "2")]
    pub store: u64,
    /// Part in Raft's configuration.
    #[prost(enumeration = "ReplicaRole", tag = "3")]
    pub role: i32,
}

/// A replica's part in Raft's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ::prost::Enumeration)]
#[repr(i32)]
pub enum ReplicaRole {
    /// Votes.
    Voter = 0,
    /// Follows.
    Learner = 1,
    /// Votes in the old configuration only, while a change is under way.
    VoterOutgoing = 2,
    /// Becomes a learner when the change is complete.
    LearnerNext = 3,
    /// Votes in the new configuration only, while a change is under way.
    VoterIncoming = 4,
}

/// The engine's record of whose it is, against the log's [`Identity`].
#[derive(Clone, PartialEq, ::prost::Message)]
struct StoredIdentity {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(bytes = "bytes", tag = "2")]
    cluster: Bytes,
    #[prost(uint64, tag = "3")]
    store: u64,
}

/// Encodes the engine's identity.
pub fn encode_identity(identity: &Identity) -> Vec<u8> {
    let Identity { cluster, store } = *identity;
    StoredIdentity { format: LOCAL_FORMAT, cluster: Bytes::copy_from_slice(&cluster), store }.encode_to_vec()
}

/// Decodes the engine's identity.
pub fn decode_identity(value: &[u8]) -> Result<Identity> {
    let bad = || Error::Corruption("local: undecodable store identity".into());
    let stored = StoredIdentity::decode(value).map_err(|_| bad())?;
    check_local_format(stored.format)?;
    Ok(Identity { cluster: stored.cluster[..].try_into().map_err(|_| bad())?, store: stored.store })
}

/// Decodes a range's applied state.
pub fn decode_range_state(range: RangeId, value: &[u8]) -> Result<RangeState> {
    let state = RangeState::decode(value)
        .map_err(|_| Error::Corruption(format!("local: undecodable state of range {range}")))?;
    check_local_format(state.format)?;
    Ok(state)
}

/// Decodes a range's descriptor.
pub fn decode_descriptor(value: &[u8]) -> Result<RangeDescriptor> {
    let descriptor = RangeDescriptor::decode(value)
        .map_err(|_| Error::Corruption("local: undecodable range descriptor".into()))?;
    if (BOUNDED_FORMAT..=REGROUP_FORMAT).contains(&descriptor.format) {
        return Ok(descriptor);
    }
    check_local_format(descriptor.format)?;
    Ok(descriptor)
}

fn check_local_format(found: u32) -> Result<()> {
    match found {
        0 => Err(Error::Corruption("local: a value without format version".into())),
        found if found > LOCAL_FORMAT => Err(Error::NewerFormat { found, supported: LOCAL_FORMAT }),
        _ => Ok(()),
    }
}
