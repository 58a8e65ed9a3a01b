//! The wire format of Raft messages between stores.
//!
//! A frame carries messages for several shards. Each raft-rs message is embedded as bytes, because
//! raft-rs uses a different version of `prost`.

use bytes::Bytes;
use cairn_kv::{Error, Result};
use prost::Message as _;
use prost_011::Message as _;
use raft::eraftpb;

use crate::ShardId;
pub use crate::proto::{RaftFrame, ShardMessage};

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

impl ShardMessage {
    /// Wraps a raft-rs message.
    pub fn new(shard: ShardId, follow_epoch: u64, message: &eraftpb::Message) -> ShardMessage {
        ShardMessage { shard, follow_epoch, ..ShardMessage::default() }.with(message)
    }

    /// Sets the raft-rs message.
    pub(crate) fn with(self, message: &eraftpb::Message) -> ShardMessage {
        ShardMessage { raft: Bytes::from(message.encode_to_vec()), ..self }
    }

    /// Builds a query whether `replica` is still a member.
    pub fn membership_query(shard: ShardId, replica: u64) -> ShardMessage {
        ShardMessage { shard, query_replica: replica, ..ShardMessage::default() }
    }

    /// Builds a notice that `replica` has been removed.
    pub fn removed(shard: ShardId, replica: u64) -> ShardMessage {
        ShardMessage { shard, removed: replica, ..ShardMessage::default() }
    }

    /// Builds an update that closes `upto` once `index` is applied.
    pub fn closed(shard: ShardId, index: u64, upto: u64) -> ShardMessage {
        ShardMessage { shard, closed: upto, closed_index: index, ..ShardMessage::default() }
    }

    /// Decodes the raft-rs message.
    pub fn message(&self) -> Result<eraftpb::Message> {
        // Decode from `Bytes`. Decoding from a slice would copy each entry twice.
        eraftpb::Message::decode(self.raft.clone())
            .map_err(|e| Error::Corruption(format!("undecodable Raft message of shard {}: {e}", self.shard)))
    }
}
