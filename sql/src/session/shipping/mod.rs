//! Statement shipping: a statement runs at the leaseholder of its rows, while the session and the
//! transaction stay at the gateway. See `docs/design/statement-shipping.md`.
//!
//! The gateway sends the text, the parameters and a copy of the session state that statements can
//! observe. A *worker session* runs the statement with the ordinary code, and returns its output
//! and the new state. If it needs anything that was not copied, it *declines*, and the gateway runs
//! the statement itself. [`cairn_txn::shipping`] does the same for the transaction.
//!
//! - `policy`: which statements are shipped, and where
//! - `gateway`: sends a statement and applies its result
//! - `worker`: runs it
//! - `pool`: the threads of the workers
//! - `codec`: rows, errors and session state as messages

mod codec;
mod gateway;
mod policy;
mod pool;
mod worker;

use std::sync::Arc;

use bytes::Bytes;
use cairn_txn::shipping::{Attempt, DeclineReason};

use super::Session;
use super::prepared::compile::ResolvedSettings;
use crate::Result;
pub(super) use codec::malformed;
pub(super) use policy::History;
pub(super) use pool::start_workers;

/// Maximum number of sequence values that a shipped statement takes. The response lists them.
pub(super) const MAX_SEQUENCE_VALUES: usize = 1 << 17;

/// A session's part in statement shipping.
#[derive(Default)]
pub(super) struct ShippingState {
    /// Set in a worker session.
    pub attempt: Option<Arc<Attempt>>,
    /// What an earlier worker session has derived from the same settings, until its first use.
    pub resolved: Option<Arc<ResolvedSettings>>,
    /// The worker session runs at the gateway, and only until the statement needs a table.
    is_probe: bool,
    /// An exception handler has run. In a probe, it may be one that the statement would not reach.
    pub has_caught: bool,
    /// The key at which a probe has stopped.
    first_key: Option<Bytes>,
    /// In a worker, the number of plans with tables so far.
    table_plans: u64,
    /// The start time of the last transaction whose state was too large to be worth sending.
    costly_txn: Option<i64>,
    /// For the running statement. It counts the requests that preceded the statement.
    report: ShippingReport,
    /// The encoded settings, with their generation.
    settings: Option<(u64, Bytes)>,
    probe_cache: Option<Box<worker::WorkerCache>>,
}

/// Where a statement has run.
#[derive(Clone, Copy, Default)]
pub(crate) struct ShippingReport {
    pub is_shipped: bool,
    /// Whether its worker has accessed several shards.
    pub is_cross_shard: bool,
    /// `None` if it was shipped, or if its leaseholder is on this node.
    pub not_shipped: Option<DeclineReason>,
    pub remote_requests: u64,
}

impl ShippingState {
    /// In a worker, tells the gateway that the statement starts again.
    pub fn discard_notices(&self) {
        self.attempt.iter().for_each(|attempt| attempt.report_progress(Bytes::new()));
    }

    /// Records a key that a statement is about to access.
    #[inline]
    pub fn note_routing_key(&mut self, key: &Bytes) {
        if self.is_probe {
            self.first_key.get_or_insert_with(|| key.clone());
        }
    }
}

impl Session {
    #[inline]
    pub(super) fn is_worker(&self) -> bool {
        self.shipping.attempt.is_some()
    }

    /// Declines the statement if this is a worker session.
    pub(super) fn require_gateway(&self, reason: DeclineReason) -> Result<()> {
        self.shipping.attempt.as_ref().map_or(Ok(()), |attempt| Err(attempt.decline(reason).into()))
    }

    /// Returns the report for the outermost statement so far.
    pub(super) fn shipping_report(&self) -> ShippingReport {
        let report = self.shipping.report;
        // A worker also counts the request that it serves.
        let requests = self.cancel.remote_requests() + u64::from(self.is_worker());
        ShippingReport { remote_requests: requests.saturating_sub(report.remote_requests), ..report }
    }

    /// Starts the report of a client's statement. Returns false if the statement cannot have a
    /// remote leaseholder, or is not the outermost one.
    #[inline]
    pub(super) fn begin_shippable(&mut self) -> bool {
        if self.routines.is_nested() || self.is_worker() {
            return false;
        }
        self.shipping.report =
            ShippingReport { remote_requests: self.cancel.remote_requests(), ..ShippingReport::default() };
        self.node.db().may_ship_statements()
    }
}
