//! NOTIFY and LISTEN, across nodes.
//!
//! **What a transaction announces are rows that commit with it** ([`queue`]): so all of it is announced, or, with the
//! transaction, nothing, whatever dies when. Before it commits the transaction takes a lock that there is once in the cluster,
//! as PostgreSQL does, and under that it draws a time, which is its rows' key. The next one gets the lock when this one is
//! through, and its clock has passed what this one had seen. So keys are in the order of the commits. The commits' timestamps
//! are, too, as each chooses one of its own time ([`cairn_txn::Db::follow`]): **who finds a row finds all that come before
//! it**, and a place in the queue says all there is to say of what somebody knows.
//!
//! **A node with listeners reads on** behind the place that it knows when the leaseholder says that there is more
//! ([`listeners`]). It is only a matter of speed that it is told: a new leaseholder tells at once, whatever there is, and a
//! request that is lost is repeated. So a lease that moves and a node that dies between commit and delivery lose nothing; who
//! was read for first is told again by nobody, as the place has moved with the delivery, in one step.
//!
//! **Who listens since when.** Before the transaction of LISTEN commits, its node reads the queue up to that moment; whatever
//! commits later is for the new listener, its own transaction included. Sessions take what waits for them between transactions
//! (`session/notify.rs`).
//!
//! **Rows go after a minute**, in their order, but the newest that is so old stays. So a node that finds the last row that it
//! knows gone knows that it has missed others, as it has reached nobody for so long. It ends the sessions that listen: they
//! connect again and look for themselves, rather than waiting for what they will never be told.

pub mod queue;

use crate::{Result, SqlError, SqlState};

/// Longer names of channels are refused, as PostgreSQL has no room for them.
const MAX_CHANNEL_BYTES: usize = 63;

/// Likewise of payloads.
const MAX_PAYLOAD_BYTES: usize = 7999;

/// What is announced.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    /// To those who listen to this.
    pub channel: String,
    /// Whatever is to be said.
    pub payload: String,
}

impl Message {
    /// Fails for what cannot be announced.
    pub fn new(channel: &str, payload: &str) -> Result<Message> {
        let problem = match () {
            () if channel.is_empty() => "channel name cannot be empty",
            () if channel.len() > MAX_CHANNEL_BYTES => "channel name too long",
            () if payload.len() > MAX_PAYLOAD_BYTES => "payload string too long",
            () => return Ok(Message { channel: channel.to_owned(), payload: payload.to_owned() }),
        };
        Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, problem))
    }
}
