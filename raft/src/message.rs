//! What stores send one another for their Raft groups.
//!
//! A frame carries messages of several ranges, each as raft-rs's own bytes: its protocol buffers are those
//! of another version of `prost` than ours.

use bytes::Bytes;
use cairn_kv::{Error, Result};
use prost::Message as _;
use prost_011::Message as _;
use raft::eraftpb;

use crate::RangeId;

/// Newest format of frames.
const FORMAT: u32 = 1;

/// Bytes of messages that close a frame (R8): with one message more, which holds one command at least and
/// a MiB of them at most, it stays below twice the largest command.
pub const FRAME_BYTES: usize = 1 << 20;

/// Messages from one store to another.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RaftFrame {
    /// [`FORMAT`] of the sender.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// The life of the sender's store.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// Reading of the sender's hybrid clock.
    #[prost(uint64, tag = "3")]
    pub hlc: u64,
    /// The messages.
    #[prost(message, repeated, tag = "4")]
    pub messages: Vec<RangeMessage>,
}

/// A message of a range's group.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RangeMessage {
    // Tag 9 is not free: earlier builds send it.
    /// Which range.
    #[prost(uint64, tag = "1")]
    pub range: RangeId,
    /// The epoch in which the sender follows the receiver, supporting its store; zero: it does not.
    #[prost(uint64, tag = "2")]
    pub follows_in: u64,
    /// raft-rs's message.
    #[prost(bytes = "bytes", tag = "3")]
    pub raft: Bytes,
    /// From a leader: none of its followers needs the log up to here any more.
    #[prost(uint64, tag = "4")]
    pub passed: u64,
    /// The sender's replica, of this number, has not heard of a leader for long: is it one at all?
    #[prost(uint64, tag = "5")]
    pub asks: u64,
    /// The receiver's replica of this number was removed.
    #[prost(uint64, tag = "6")]
    pub removed: u64,
    /// With `removed`: it was not removed, but this range has taken its own in; zero: none has.
    #[prost(uint64, tag = "11")]
    pub taken_in_by: RangeId,
    /// The generation of that one from then on.
    #[prost(uint64, tag = "12")]
    pub taken_in_at: u64,
    /// From a leaseholder: where entry `closed_at` is applied, all is that commits at or below this timestamp;
    /// zero: nothing is said.
    #[prost(fixed64, tag = "7")]
    pub closed: u64,
    /// See `closed`.
    #[prost(uint64, tag = "8")]
    pub closed_at: u64,
    /// With `closed`: the range is in the lull of this number from now on ([`crate::closed`]); zero: in none. With `asks`, which earlier
    /// builds take no harm of: the sender lacks some ranges of that lull.
    #[prost(uint64, tag = "15")]
    pub lull: u64,
    /// With `closed`, of a captain: it is not in that lull, but so many of the receiver's ranges are, and closed alike.
    #[prost(uint64, tag = "16")]
    pub lulled: u64,
    /// To a replica that is not known to have anything yet, and from a candidate: the range's first key.
    #[prost(bytes = "bytes", tag = "10")]
    pub start: Bytes,
    /// From a candidate, for a store that lacks the range: its generation; zero: nothing is said.
    #[prost(uint64, tag = "13")]
    pub generation: u64,
    /// With `generation`: the store whose lease the candidate has applied last.
    #[prost(uint64, tag = "14")]
    pub holder: u64,
}

impl RaftFrame {
    /// An empty frame.
    pub fn new(incarnation: u64, hlc: u64) -> RaftFrame {
        RaftFrame { format: FORMAT, incarnation, hlc, messages: Vec::new() }
    }

    /// Decodes a frame.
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
    /// Encodes a message.
    pub fn new(range: RangeId, follows_in: u64, message: &eraftpb::Message) -> RangeMessage {
        RangeMessage { range, follows_in, ..RangeMessage::default() }.with(message)
    }

    /// Puts raft-rs's message into it.
    pub(crate) fn with(self, message: &eraftpb::Message) -> RangeMessage {
        RangeMessage { raft: Bytes::from(message.encode_to_vec()), ..self }
    }

    /// Asks whether a replica still is one.
    pub fn ask(range: RangeId, replica: u64) -> RangeMessage {
        RangeMessage { range, asks: replica, ..RangeMessage::default() }
    }

    /// Says that a replica was removed.
    pub fn removed(range: RangeId, replica: u64) -> RangeMessage {
        RangeMessage { range, removed: replica, ..RangeMessage::default() }
    }

    /// Says what is closed where entry `index` is applied.
    pub fn closed(range: RangeId, index: u64, upto: u64) -> RangeMessage {
        RangeMessage { range, closed: upto, closed_at: index, ..RangeMessage::default() }
    }

    /// raft-rs's message.
    pub fn message(&self) -> Result<eraftpb::Message> {
        // Out of a slice each entry would be copied twice.
        eraftpb::Message::decode(self.raft.clone())
            .map_err(|e| Error::Corruption(format!("undecodable Raft message of range {}: {e}", self.range)))
    }
}
