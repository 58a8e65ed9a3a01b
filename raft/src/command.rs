//! The payloads of Raft log entries, and the range metadata stored in the `local` column family.
//!
//! A payload has a fixed header and a body:
//!
//! | bytes | contents |
//! |---|---|
//! | 0 | format version |
//! | 1 | kind: command, lease, descriptor, split, merge or descriptor update |
//! | 2–9 | sequence number of the lease under which it was evaluated |
//! | 10–17 | lease index, which increases with each command under a lease |
//! | 18– | protocol buffer: [`Effects`], [`LeaseGrant`], [`RangeDescriptor`], [`Split`], [`Merge`] or [`DescriptorUpdate`] |
//!
//! A descriptor payload is carried as the context of a Raft configuration change. An empty payload
//! is the entry that raft-rs appends at the start of a term.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::version::in_span;
use cairn_kv::{Error, Result};
use prost::Message;

use crate::RangeId;
pub(crate) use crate::proto::ReplicaTombstone;
use crate::proto::StoredIdentity;
pub use crate::proto::{
    DescriptorUpdate, LeaseGrant, LeaseSpan, LeaseSpans, Merge, RangeDescriptor, RangeState,
    ReplicaDescriptor, ReplicaRole, Split, SplitReason,
};
use crate::store::FIRST_RANGE;
use crate::wal::record::le64;
use crate::wal::segment::Identity;

/// Base payload format, used unless one of the formats below applies.
pub const PAYLOAD_FORMAT: u8 = 1;

/// Format of a split that creates a shard. A binary without shards must not apply it.
pub const SHARD_PAYLOAD_FORMAT: u8 = 2;

/// Format of a merge.
pub const MERGE_PAYLOAD_FORMAT: u8 = 3;

/// Format of a descriptor update, and of an automatic split.
pub const SPLIT_REASON_PAYLOAD_FORMAT: u8 = 4;

/// Format of a descriptor update that changes the shard or lease spans. This is the newest format
/// that this binary applies.
pub const REASSIGN_PAYLOAD_FORMAT: u8 = 5;

/// Newest format of this crate's values in `local`, other than descriptors.
pub const LOCAL_FORMAT: u32 = 1;

/// Descriptor format for a range with bounds. A binary that assumes a single range must not open
/// the store.
pub const BOUNDED_FORMAT: u32 = 2;

/// Descriptor format with a split reason. A binary that dropped the field would decide merges
/// differently from the other replicas.
pub const SPLIT_REASON_FORMAT: u32 = 4;

/// Descriptor format for a range that has changed shards or has [`LeaseSpans`]. This is the newest
/// format that this binary reads.
pub const REASSIGN_FORMAT: u32 = 5;

const HEADER_BYTES: usize = 18;
const KIND_COMMAND: u8 = 1;
const KIND_LEASE: u8 = 2;
const KIND_DESCRIPTOR: u8 = 3;
const KIND_SPLIT: u8 = 4;
const KIND_MERGE: u8 = 5;
const KIND_DESCRIPTOR_UPDATE: u8 = 6;

/// A decoded entry payload.
#[derive(Clone, Debug, PartialEq)]
pub struct Payload {
    /// Sequence number of the lease under which the entry was proposed.
    pub lease_sequence: u64,
    /// Position among the commands of that lease (invariant `apply-at-most-once`).
    pub lease_index: u64,
    pub body: Body,
}

/// The body of a payload.
#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    /// An evaluated command.
    Command(Effects),
    /// A new lease that replaces the one named in the header.
    Lease(LeaseGrant),
    /// The descriptor that results from a membership change.
    Descriptor(RangeDescriptor),
    Split(Split),
    Merge(Merge),
    DescriptorUpdate(DescriptorUpdate),
}

/// Encodes a command. The caller fills in its lease index later with [`set_lease_position`].
pub fn encode_command(lease_sequence: u64, effects: &Effects) -> Vec<u8> {
    encode(KIND_COMMAND, lease_sequence, effects)
}

/// Encodes a lease that replaces the one with sequence number `previous`.
pub fn encode_lease(previous: u64, grant: &LeaseGrant) -> Vec<u8> {
    encode(KIND_LEASE, previous, grant)
}

/// Encodes the new descriptor of a membership change.
pub fn encode_change(lease_sequence: u64, lease_index: u64, descriptor: &RangeDescriptor) -> Vec<u8> {
    let mut payload = encode(KIND_DESCRIPTOR, lease_sequence, descriptor);
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

pub fn encode_split(lease_sequence: u64, lease_index: u64, split: &Split) -> Vec<u8> {
    let mut payload = encode(KIND_SPLIT, lease_sequence, split);
    if split.right.is_lease_range() {
        payload[0] = SHARD_PAYLOAD_FORMAT;
    }
    if split.right.split_reason() != SplitReason::Manual {
        payload[0] = SPLIT_REASON_PAYLOAD_FORMAT;
    }
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

pub fn encode_merge(lease_sequence: u64, lease_index: u64, merge: &Merge) -> Vec<u8> {
    let mut payload = encode(KIND_MERGE, lease_sequence, merge);
    payload[0] = MERGE_PAYLOAD_FORMAT;
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

pub fn encode_descriptor_update(lease_sequence: u64, lease_index: u64, update: &DescriptorUpdate) -> Vec<u8> {
    let mut payload = encode(KIND_DESCRIPTOR_UPDATE, lease_sequence, update);
    let changes_shard = update.shard != 0 || update.lease_spans.is_some();
    payload[0] = if changes_shard { REASSIGN_PAYLOAD_FORMAT } else { SPLIT_REASON_PAYLOAD_FORMAT };
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

pub fn is_split(payload: &[u8]) -> bool {
    payload.get(1) == Some(&KIND_SPLIT)
}

pub fn is_merge(payload: &[u8]) -> bool {
    payload.get(1) == Some(&KIND_MERGE)
}

pub fn is_command(payload: &[u8]) -> bool {
    payload.get(1) == Some(&KIND_COMMAND)
}

fn encode(kind: u8, lease_sequence: u64, body: &impl Message) -> Vec<u8> {
    let mut payload = Vec::with_capacity(HEADER_BYTES + body.encoded_len());
    payload.extend_from_slice(&[PAYLOAD_FORMAT, kind]);
    payload.extend_from_slice(&lease_sequence.to_le_bytes());
    payload.extend_from_slice(&[0; 8]);
    body.encode(&mut payload).expect("encoding into a Vec cannot fail");
    payload
}

/// Sets the lease sequence number and lease index in an encoded payload.
pub fn set_lease_position(payload: &mut [u8], lease_sequence: u64, lease_index: u64) {
    payload[2..10].copy_from_slice(&lease_sequence.to_le_bytes());
    payload[10..HEADER_BYTES].copy_from_slice(&lease_index.to_le_bytes());
}

/// Returns the lease sequence number and lease index of a payload.
pub fn lease_position(payload: &[u8]) -> Result<(u64, u64)> {
    check_header(payload)?;
    Ok((le64(&payload[2..]), le64(&payload[10..])))
}

impl Payload {
    /// Decodes a non-empty payload.
    pub fn decode(payload: &[u8]) -> Result<Payload> {
        let (lease_sequence, lease_index) = lease_position(payload)?;
        let body = &payload[HEADER_BYTES..];
        let body = match payload[1] {
            KIND_COMMAND => Body::Command(Effects::decode(body).map_err(undecodable)?),
            KIND_LEASE => Body::Lease(LeaseGrant::decode(body).map_err(undecodable)?),
            KIND_DESCRIPTOR => Body::Descriptor(decode_descriptor(body)?),
            KIND_SPLIT => Body::Split(Split::decode(body).map_err(undecodable)?),
            KIND_MERGE => Body::Merge(Merge::decode(body).map_err(undecodable)?),
            KIND_DESCRIPTOR_UPDATE => {
                Body::DescriptorUpdate(DescriptorUpdate::decode(body).map_err(undecodable)?)
            }
            kind => return Err(Error::Corruption(format!("log entry of unknown kind {kind}"))),
        };
        Ok(Payload { lease_sequence, lease_index, body })
    }
}

fn check_header(payload: &[u8]) -> Result<()> {
    match payload.first() {
        Some(&format) if format > REASSIGN_PAYLOAD_FORMAT => {
            Err(Error::NewerFormat { found: format.into(), supported: REASSIGN_PAYLOAD_FORMAT.into() })
        }
        Some(_) if payload.len() >= HEADER_BYTES => Ok(()),
        _ => Err(Error::Corruption("log entry shorter than its header".into())),
    }
}

fn undecodable(error: prost::DecodeError) -> Error {
    Error::Corruption(format!("log entry does not decode: {error}"))
}

impl RangeState {
    /// Returns the initial state of a range created by a split.
    pub fn after_split(lease: Option<LeaseGrant>) -> RangeState {
        let LeaseGrant { sequence, holder, start } = lease.unwrap_or_default();
        RangeState {
            format: LOCAL_FORMAT,
            lease_sequence: sequence,
            lease_holder: holder,
            lease_start: start,
            ..RangeState::default()
        }
    }

    /// Returns the leader of the first term, if a split created this range and it has applied
    /// nothing yet. That leader needs no election, because all replicas start with their vote cast
    /// for it.
    pub fn first_leader(&self) -> Option<u64> {
        (self.index == 0 && self.lease_sequence > 0).then_some(self.lease_holder)
    }
}

impl RangeDescriptor {
    /// Returns the range whose lease covers this one, which also identifies the shard. See the
    /// `colocation` module.
    pub fn lease_range(&self) -> RangeId {
        if self.shard == 0 { FIRST_RANGE } else { self.shard }
    }

    /// Returns whether this range's lease covers its shard.
    pub fn is_lease_range(&self) -> bool {
        self.lease_range() == self.range
    }

    /// Returns whether this descriptor proves that `other` no longer exists.
    ///
    /// A key's generation increases with each range that owns it, and a range never gives up its
    /// start key. If this range is newer and contains that key, `other` was merged into it or into
    /// a range that it was split from.
    pub fn supersedes(&self, other: &RangeDescriptor) -> bool {
        self.range != other.range
            && self.generation > other.generation
            && in_span(&other.start, &self.start, &self.end)
    }

    /// Returns the role of each store that has a replica.
    pub fn members(&self) -> BTreeMap<u64, ReplicaRole> {
        self.replicas.iter().map(|replica| (replica.store, replica.role())).collect()
    }

    /// Returns whether the two ranges share any keys.
    pub fn overlaps(&self, other: &RangeDescriptor) -> bool {
        let begins_before_end =
            |a: &RangeDescriptor, b: &RangeDescriptor| b.end.is_empty() || a.start < b.end;
        begins_before_end(self, other) && begins_before_end(other, self)
    }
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
    if (BOUNDED_FORMAT..=REASSIGN_FORMAT).contains(&descriptor.format) {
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
