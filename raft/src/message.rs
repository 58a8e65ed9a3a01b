//! The wire format of Raft messages between stores.
//!
//! A frame carries messages for several ranges. Each raft-rs message is embedded as bytes, because
//! raft-rs uses a different version of `prost`.

use bytes::Bytes;
use cairn_kv::{Error, Result};
use prost::Message as _;
use prost_011::Message as _;
use raft::eraftpb;

use crate::RangeId;

/// Newest format of frames.
const FORMAT: u32 = 1;

/// Size at which a frame is closed (invariant `command-size-limit`). The last message holds up to 1
/// MiB of commands, or a single larger one, so a frame stays below twice the maximum command size.
pub const FRAME_BYTES: usize = 1 << 20;

/// Messages from one store to another.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RaftFrame {
    /// [`FORMAT`] of the sender.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Incarnation of the sender's store.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// Reading of the sender's hybrid clock.
    #[prost(uint64, tag = "3")]
    pub hlc: u64,
    #[prost(message, repeated, tag = "4")]
    pub messages: Vec<RangeMessage>,
}

/// A message for one range: a Raft message, membership query, removal notice or closed timestamp
/// update.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RangeMessage {
    // Tag 9 is reserved, because older binaries send it.
    #[prost(uint64, tag = "1")]
    pub range: RangeId,
    /// The support epoch in which the sender follows the receiver as leader, or zero if it does
    /// not.
    #[prost(uint64, tag = "2")]
    pub follow_epoch: u64,
    /// The encoded raft-rs message.
    #[prost(bytes = "bytes", tag = "3")]
    pub raft: Bytes,
    /// From a leader: no follower needs the log up to this index any more.
    #[prost(uint64, tag = "4")]
    pub min_follower_index: u64,
    /// If nonzero, the sender's replica with this id has not heard from a leader for a long time
    /// and asks whether it is still a member.
    #[prost(uint64, tag = "5")]
    pub query_replica: u64,
    /// If nonzero, the receiver's replica with this id has been removed.
    #[prost(uint64, tag = "6")]
    pub removed: u64,
    /// With `removed`: if nonzero, the range was instead merged into this range.
    #[prost(uint64, tag = "11")]
    pub merged_into: RangeId,
    /// Generation of `merged_into` after the merge.
    #[prost(uint64, tag = "12")]
    pub merge_generation: u64,
    /// From a leaseholder: if nonzero, a timestamp that is closed once the entry `closed_index` is
    /// applied.
    #[prost(fixed64, tag = "7")]
    pub closed: u64,
    /// The log index that `closed` depends on.
    #[prost(uint64, tag = "8")]
    pub closed_index: u64,
    /// With `closed`: if nonzero, the range joins the idle set with this number
    /// ([`crate::closed`]). With `query_replica`, which is harmless to older binaries: the sender
    /// lacks some ranges of that set.
    #[prost(uint64, tag = "15")]
    pub idle_set: u64,
    /// With `closed` for a lease range: the number of the receiver's ranges in the idle set, to
    /// which the timestamp also applies. The lease range itself is not a member.
    #[prost(uint64, tag = "16")]
    pub idle_set_size: u64,
    /// The range's start key. Sent by candidates, and to replicas that are not known to have any
    /// data.
    #[prost(bytes = "bytes", tag = "10")]
    pub start: Bytes,
    /// From a candidate, for stores without a replica: the range's generation. Zero if not set.
    #[prost(uint64, tag = "13")]
    pub generation: u64,
    /// With `generation`: the store that holds the last lease that the candidate has applied.
    #[prost(uint64, tag = "14")]
    pub holder: u64,
}

impl RaftFrame {
    pub fn new(incarnation: u64, hlc: u64) -> RaftFrame {
        RaftFrame { format: FORMAT, incarnation, hlc, messages: Vec::new() }
    }

    pub fn decode_frame(bytes: Bytes) -> Result<RaftFrame> {
        let frame = RaftFrame::decode(bytes)
            .map_err(|e| Error::Corruption(format!("undecodable frame of Raft messages: {e}")))?;
        if frame.format > FORMAT {
            return Err(Error::NewerFormat { found: frame.format, supported: FORMAT });
        }
        Ok(frame)
    }
}

impl RangeMessage {
    /// Wraps a raft-rs message.
    pub fn new(range: RangeId, follow_epoch: u64, message: &eraftpb::Message) -> RangeMessage {
        RangeMessage { range, follow_epoch, ..RangeMessage::default() }.with(message)
    }

    /// Sets the raft-rs message.
    pub(crate) fn with(self, message: &eraftpb::Message) -> RangeMessage {
        RangeMessage { raft: Bytes::from(message.encode_to_vec()), ..self }
    }

    /// Builds a query whether `replica` is still a member.
    pub fn membership_query(range: RangeId, replica: u64) -> RangeMessage {
        RangeMessage { range, query_replica: replica, ..RangeMessage::default() }
    }

    /// Builds a notice that `replica` has been removed.
    pub fn removed(range: RangeId, replica: u64) -> RangeMessage {
        RangeMessage { range, removed: replica, ..RangeMessage::default() }
    }

    /// Builds an update that closes `upto` once `index` is applied.
    pub fn closed(range: RangeId, index: u64, upto: u64) -> RangeMessage {
        RangeMessage { range, closed: upto, closed_index: index, ..RangeMessage::default() }
    }

    /// Decodes the raft-rs message.
    pub fn message(&self) -> Result<eraftpb::Message> {
        // Decode from `Bytes`. Decoding from a slice would copy each entry twice.
        eraftpb::Message::decode(self.raft.clone())
            .map_err(|e| Error::Corruption(format!("undecodable Raft message of range {}: {e}", self.range)))
    }
}
