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
pub use crate::proto::{RaftFrame, RangeMessage};

/// Newest format of frames.
const FORMAT: u32 = 1;

/// Size at which a frame is closed (invariant `command-size-limit`). The last message holds up to 1
/// MiB of commands, or a single larger one, so a frame stays below twice the maximum command size.
pub const FRAME_BYTES: usize = 1 << 20;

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
