//! The payloads of Raft log entries, and the shard metadata stored in the `local` column family.
//!
//! A payload has a fixed header and a body:
//!
//! | bytes | contents |
//! |---|---|
//! | 0 | format version |
//! | 1 | kind: command, lease, descriptor, split, freeze, merge, descriptor update or checksum |
//! | 2–9 | sequence number of the lease under which it was evaluated |
//! | 10–17 | lease index, which increases with each command under a lease |
//! | 18– | protocol buffer; see [`Body`] |
//!
//! A descriptor payload is carried as the context of a Raft configuration change. An empty payload
//! is the entry that raft-rs appends at the start of a term.

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::{Error, Result};
use prost::Message;

use crate::ShardId;
pub(crate) use crate::proto::ReplicaTombstone;
use crate::proto::StoredIdentity;
pub use crate::proto::{
    AbsorbedShard, BoundaryChange, ChecksumPoint, DescriptorUpdate, Freeze, LeaseGrant, Merge, Predecessor,
    Range, RangeDescriptor, ReplicaDescriptor, ReplicaRole, ShardDescriptor, ShardState, Split, SplitReason,
};
use crate::wal::record::le64;
use crate::wal::segment::Identity;

/// Payload format of commands, leases and membership changes.
pub const PAYLOAD_FORMAT: u8 = 1;

/// Payload format of the other kinds. This is the newest format that this binary applies.
pub const SHARD_PAYLOAD_FORMAT: u8 = 6;

/// Newest format of this crate's values in `local`, other than descriptors.
pub const LOCAL_FORMAT: u32 = 1;

/// Descriptor format of a shard that has ever been divided. A binary that has one Raft group per
/// range must not open the store. This is the newest format that this binary reads.
pub const SHARD_FORMAT: u32 = 6;

const HEADER_BYTES: usize = 18;
const KIND_COMMAND: u8 = 1;
const KIND_LEASE: u8 = 2;
const KIND_DESCRIPTOR: u8 = 3;
/// See [`Body::Obsolete`].
const OBSOLETE_KINDS: [u8; 3] = [4, 5, 6];
const KIND_SPLIT: u8 = 7;
const KIND_FREEZE: u8 = 8;
const KIND_MERGE: u8 = 9;
const KIND_DESCRIPTOR_UPDATE: u8 = 10;
const KIND_CHECKSUM_POINT: u8 = 11;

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
    Descriptor(ShardDescriptor),
    Split(Split),
    Freeze(Freeze),
    Merge(Merge),
    DescriptorUpdate(DescriptorUpdate),
    ChecksumPoint(ChecksumPoint),
    /// A range change from a binary that had one Raft group per range. It cannot be applied.
    Obsolete,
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
pub fn encode_change(lease_sequence: u64, lease_index: u64, descriptor: &ShardDescriptor) -> Vec<u8> {
    let mut payload = encode(KIND_DESCRIPTOR, lease_sequence, descriptor);
    set_lease_position(&mut payload, lease_sequence, lease_index);
    payload
}

pub(crate) fn encode_split(split: &Split) -> Vec<u8> {
    encode(KIND_SPLIT, 0, split)
}

pub(crate) fn encode_freeze(freeze: &Freeze) -> Vec<u8> {
    encode(KIND_FREEZE, 0, freeze)
}

pub(crate) fn encode_merge(merge: &Merge) -> Vec<u8> {
    encode(KIND_MERGE, 0, merge)
}

pub(crate) fn encode_descriptor_update(update: &DescriptorUpdate) -> Vec<u8> {
    encode(KIND_DESCRIPTOR_UPDATE, 0, update)
}

pub(crate) fn encode_checksum_point(point: &ChecksumPoint) -> Vec<u8> {
    encode(KIND_CHECKSUM_POINT, 0, point)
}

pub(crate) fn is_obsolete(payload: &[u8]) -> bool {
    payload.get(1).is_some_and(|kind| OBSOLETE_KINDS.contains(kind))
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
    let format = if kind < KIND_SPLIT { PAYLOAD_FORMAT } else { SHARD_PAYLOAD_FORMAT };
    payload.extend_from_slice(&[format, kind]);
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
            KIND_FREEZE => Body::Freeze(Freeze::decode(body).map_err(undecodable)?),
            KIND_MERGE => Body::Merge(Merge::decode(body).map_err(undecodable)?),
            KIND_DESCRIPTOR_UPDATE => {
                Body::DescriptorUpdate(DescriptorUpdate::decode(body).map_err(undecodable)?)
            }
            KIND_CHECKSUM_POINT => Body::ChecksumPoint(ChecksumPoint::decode(body).map_err(undecodable)?),
            _ if is_obsolete(payload) => Body::Obsolete,
            kind => return Err(Error::Corruption(format!("log entry of unknown kind {kind}"))),
        };
        Ok(Payload { lease_sequence, lease_index, body })
    }
}

fn check_header(payload: &[u8]) -> Result<()> {
    match payload.first() {
        Some(&format) if format > SHARD_PAYLOAD_FORMAT => {
            Err(Error::NewerFormat { found: format.into(), supported: SHARD_PAYLOAD_FORMAT.into() })
        }
        Some(_) if payload.len() >= HEADER_BYTES => Ok(()),
        _ => Err(Error::Corruption("log entry shorter than its header".into())),
    }
}

fn undecodable(error: prost::DecodeError) -> Error {
    Error::Corruption(format!("log entry does not decode: {error}"))
}

impl ShardState {
    /// Returns the initial state of the shard that `split` creates. Its lease only names the first
    /// leader, and nothing is served under it.
    pub(crate) fn after_split(split: &Split) -> ShardState {
        ShardState {
            format: LOCAL_FORMAT,
            lease_sequence: 1,
            lease_holder: split.leader,
            lease_start: split.child.reassigned_at,
            ..ShardState::default()
        }
    }

    /// Returns the leader of the first term, if a split created this shard and it has applied
    /// nothing yet. That leader needs no election, because all replicas start with their vote cast
    /// for it.
    pub fn first_leader(&self) -> Option<u64> {
        (self.index == 0 && self.lease_sequence > 0).then_some(self.lease_holder)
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

/// Decodes a shard's applied state.
pub fn decode_shard_state(shard: ShardId, value: &[u8]) -> Result<ShardState> {
    let state = ShardState::decode(value)
        .map_err(|_| Error::Corruption(format!("local: undecodable state of shard {shard}")))?;
    check_local_format(state.format)?;
    Ok(state)
}

/// Decodes a shard's descriptor.
pub fn decode_descriptor(value: &[u8]) -> Result<ShardDescriptor> {
    let descriptor = ShardDescriptor::decode(value)
        .map_err(|_| Error::Corruption("local: undecodable shard descriptor".into()))?;
    match descriptor.format {
        0 => Err(Error::Corruption("local: a descriptor without format version".into())),
        found if found > SHARD_FORMAT => Err(Error::NewerFormat { found, supported: SHARD_FORMAT }),
        _ => Ok(descriptor.upgraded()),
    }
}

fn check_local_format(found: u32) -> Result<()> {
    match found {
        0 => Err(Error::Corruption("local: a value without format version".into())),
        found if found > LOCAL_FORMAT => Err(Error::NewerFormat { found, supported: LOCAL_FORMAT }),
        _ => Ok(()),
    }
}
