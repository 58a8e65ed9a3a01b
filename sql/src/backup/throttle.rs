//! Limits a backup or a restore to the cluster setting `max_backup_rate`, and subjects it to
//! admission control.

use std::time::Duration;

use cairn_sql_catalog::settings::Settings;
use cairn_txn::unless_canceled;

use crate::Result;
use crate::jobs::env;
use crate::jobs::owner::{CheckpointTimer, Claim};

pub struct Throttle<'a> {
    claim: &'a Claim,
    /// Monotonic time at which the last wait ended.
    resumed_nanos: u64,
    refresh: CheckpointTimer,
}

impl<'a> Throttle<'a> {
    pub async fn start(claim: &'a Claim) -> Result<Throttle<'a>> {
        let node = &claim.node;
        node.refresh_catalog(&claim.stop).await?;
        Ok(Throttle {
            claim,
            resumed_nanos: env(node).clock.monotonic_nanos(),
            refresh: CheckpointTimer::start(node),
        })
    }

    /// Waits until the `bytes` of entries processed since the last call are within the rate.
    pub async fn wait(&mut self, bytes: usize) -> Result<()> {
        let (node, stop) = (&self.claim.node, &self.claim.stop);
        env(node).runtime.admit().await;
        // A node without sessions would not learn of a new rate.
        if self.refresh.is_due(node) {
            node.refresh_catalog(stop).await?;
        }
        let rate =
            Settings::with_cluster_defaults("", &node.catalog().roles).number("max_backup_rate") as u64;
        let nanos = (bytes as u64 * 1_000_000_000).checked_div(rate << 10).unwrap_or(0);
        let remaining = (self.resumed_nanos + nanos).saturating_sub(env(node).clock.monotonic_nanos());
        if remaining > 0 {
            unless_canceled(stop, env(node).runtime.sleep(Duration::from_nanos(remaining))).await?;
        }
        self.resumed_nanos = env(node).clock.monotonic_nanos();
        Ok(())
    }
}
