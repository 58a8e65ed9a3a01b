//! LISTEN and NOTIFY across nodes. This file describes the design and defines the message type.
//!
//! # Ordering
//!
//! Notifications are rows that commit with their transaction ([`queue`]), so they are atomic with
//! it under any failure. As in PostgreSQL, the transaction takes a cluster-wide lock before it
//! commits. Under that lock it reads the clock, and that timestamp is the key of its rows. The next
//! transaction gets the lock only after this one has finished, with a clock that is ahead of it.
//! Keys are therefore in commit order. So are the commit timestamps, because each commit uses a
//! current timestamp ([`cairn_txn::Db::wait_for_span_commit`]). Hence a reader that sees a row sees
//! all earlier rows, and one queue position describes everything that it has read.
//!
//! # Delivery
//!
//! A node with listeners reads past its position whenever the leaseholder reports new commits
//! (`sql/src/session/node/listeners.rs`). That report only affects latency: a new leaseholder
//! responds at once, and a lost request is repeated. A lease transfer or a node failure between
//! commit and delivery therefore loses nothing. Nothing is delivered twice, because the position
//! advances in the same step as the delivery.
//!
//! # When LISTEN takes effect
//!
//! Before a transaction with LISTEN commits, its node reads the queue up to that moment. The new
//! listener receives everything that commits later, including its own transaction. Sessions send
//! pending notifications to their clients between transactions
//! (`sql/src/session/commands/notify.rs`).
//!
//! # Retention
//!
//! Rows are removed in order after 1 minute, except for the newest expired one. If a node finds
//! that the last row it read is gone, it was disconnected long enough to miss others. It then
//! terminates its listening sessions, so that the clients reconnect and resynchronize instead of
//! waiting for lost notifications.

pub mod queue;

use cairn_sql_types::{Result, SqlError, SqlState};

/// Maximum length of a channel name, as in PostgreSQL.
const MAX_CHANNEL_BYTES: usize = 63;

/// Maximum length of a payload, as in PostgreSQL.
const MAX_PAYLOAD_BYTES: usize = 7999;

/// The content of a notification.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NotifyMessage {
    pub channel: String,
    pub payload: String,
}

impl NotifyMessage {
    /// Fails if the channel name is empty, or if it or the payload is too long.
    pub fn new(channel: &str, payload: &str) -> Result<NotifyMessage> {
        let problem = match () {
            () if channel.is_empty() => "channel name cannot be empty",
            () if channel.len() > MAX_CHANNEL_BYTES => "channel name too long",
            () if payload.len() > MAX_PAYLOAD_BYTES => "payload string too long",
            () => return Ok(NotifyMessage { channel: channel.to_owned(), payload: payload.to_owned() }),
        };
        Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, problem))
    }
}
