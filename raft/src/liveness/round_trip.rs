//! Round-trip time estimation from liveness heartbeats.
//!
//! The estimate is the minimum of the recent samples. It follows the network's latency, but not
//! pauses or disk syncs of either store, which must not lengthen a failover.

use std::time::Duration;

/// Number of samples kept, which is about 2 s of heartbeats.
const SAMPLES: usize = 16;

/// Timeouts stop growing at this round-trip time.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(600);

/// The usual support duration allows for a round trip of this length. Extensions also grow in steps
/// of it, because each increase costs the supporter a sync.
const COVERED_MICROS: u64 = 100_000;

/// Upper bound of [`support_extension_micros`].
pub(super) const MAX_EXTENSION_MICROS: u64 = support_extension_micros(MAX_ROUND_TRIP);

/// The recent round trips to one store, in microseconds, newest first.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoundTrips([u32; SAMPLES]);

impl Default for RoundTrips {
    fn default() -> RoundTrips {
        RoundTrips([u32::MAX; SAMPLES])
    }
}

impl RoundTrips {
    pub(super) fn record(&mut self, round_trip: Duration) {
        self.0.rotate_right(1);
        self.0[0] = round_trip.min(MAX_ROUND_TRIP).as_micros() as u32;
    }

    /// Returns the estimate. There must be at least one sample.
    pub(super) fn estimate(&self) -> Duration {
        Duration::from_micros(self.0.into_iter().fold(u32::MAX, u32::min).into())
    }
}

/// Returns how much longer than usual support must last on a link with this round-trip time.
///
/// A grant must still be valid when the request that acknowledges it arrives, which is 1.5 round
/// trips and a heartbeat after the request for that grant.
pub(super) const fn support_extension_micros(round_trip: Duration) -> u64 {
    (2 * (round_trip.as_micros() as u64).saturating_sub(COVERED_MICROS)).next_multiple_of(COVERED_MICROS)
}
