//! Decides when a stream polls the change feed.
//!
//! A poll costs requests to several shards, so a stream polls often only while it
//! expects changes: when it has recently output some, or when this node has applied a commit that
//! the stream has not read. The second test reads the store's change buffer, so writers wake no
//! one. It misses shards without a local replica, which the slower polls of an idle stream cover.

use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_txn::{CancelToken, unless_canceled};

use crate::Result;
use crate::jobs::env;
use crate::session::SqlNode;

/// The longest interval. A consumer that is far behind costs one scan of the old versions per
/// interval, and temporary files for the changes of one interval.
pub const MAX_INTERVAL_MICROS: u64 = 600_000_000;

/// How far the end of an interval trails the clock. A poll waits for the commits in flight below
/// it, and moves the later ones above it, which may then have to refresh their reads.
const RESOLVE_LAG_MICROS: u64 = 15_000;

const BUSY_INTERVAL_MICROS: u64 = 30_000;
const IDLE_INTERVAL_MICROS: u64 = 200_000;

/// How long a stream stays busy after its last output.
const BUSY_MICROS: u64 = 5_000_000;

/// How often a stream asks all nodes to keep their change buffers recording.
const RENEWAL_MICROS: u64 = 1_000_000;

/// All fields are readings of the hybrid clock, in microseconds.
#[derive(Default)]
pub struct PollSchedule {
    last_poll: Option<u64>,
    busy_until: u64,
    next_renewal: u64,
}

impl PollSchedule {
    /// Notes that the interval up to `upto` had changes.
    pub fn note_output(&mut self, upto: Timestamp) {
        self.busy_until = upto.micros() + BUSY_MICROS;
    }

    /// Waits until the interval after `after` is due, and returns its end. Both are the last
    /// timestamps of their microseconds.
    pub async fn next(&mut self, node: &SqlNode, after: Timestamp, stop: &CancelToken) -> Result<Timestamp> {
        let (db, runtime) = (node.db(), &env(node).runtime);
        let mut now = db.now().await?.micros();
        // Slow polls, as with many or distant shards, take at most half of the time.
        let duration = self.last_poll.map_or(0, |start| now.saturating_sub(start));
        let busy_interval = (2 * duration).clamp(BUSY_INTERVAL_MICROS, IDLE_INTERVAL_MICROS);
        loop {
            if now >= self.next_renewal {
                self.next_renewal = now + RENEWAL_MICROS;
                runtime.spawn("change buffers", db.buffer_changes());
            }
            let available = now.saturating_sub(RESOLVE_LAG_MICROS + after.micros() + 1);
            let is_busy = now < self.busy_until || db.store().change_buffer().newest() > after;
            if available >= if is_busy { busy_interval } else { IDLE_INTERVAL_MICROS } {
                self.last_poll = Some(now);
                return Ok(after.add_micros(available.min(MAX_INTERVAL_MICROS)));
            }
            let pause =
                if available < busy_interval { busy_interval - available } else { BUSY_INTERVAL_MICROS };
            unless_canceled(stop, runtime.sleep(Duration::from_micros(pause))).await?;
            now = db.now().await?.micros();
        }
    }
}
