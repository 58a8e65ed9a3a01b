//! A Prometheus histogram that takes no lock.
//!
//! The histogram of `prometheus_client` has a fair mutex. If its holder is preempted on a busy
//! machine, the sessions form a convoy in which each waits for a CPU while it owns the mutex.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

/// The upper bound of the first bucket. Each further bound is twice the previous one.
const FIRST_BOUND_NANOS: u64 = 16_000;

/// A histogram of durations, exported in seconds. Clones share their values. The exported sum and
/// counts may differ by the observations in progress.
#[derive(Clone, Debug)]
pub struct LatencyHistogram(Arc<Totals>);

#[derive(Debug)]
struct Totals {
    /// Microseconds, because 1,000 busy sessions would overflow a sum of nanoseconds in 7 months.
    sum_micros: AtomicU64,
    /// The observations in each bucket. The last bucket has no upper bound.
    counts: Box<[AtomicU64]>,
}

impl LatencyHistogram {
    /// Creates a histogram with this many upper bounds, which double from 16 µs.
    pub fn new(bounds: usize) -> LatencyHistogram {
        let counts = (0..=bounds).map(|_| AtomicU64::new(0)).collect();
        LatencyHistogram(Arc::new(Totals { sum_micros: AtomicU64::new(0), counts }))
    }

    /// Records a duration in nanoseconds.
    pub fn observe(&self, nanos: u64) {
        let Totals { sum_micros, counts } = &*self.0;
        let bucket = nanos.div_ceil(FIRST_BOUND_NANOS).next_power_of_two().ilog2() as usize;
        counts[bucket.min(counts.len() - 1)].fetch_add(1, Relaxed);
        sum_micros.fetch_add((nanos + 500) / 1000, Relaxed);
    }
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, mut encoder: MetricEncoder) -> std::fmt::Result {
        let Totals { sum_micros, counts } = &*self.0;
        let bounds = (0..counts.len() - 1).map(|bucket| (FIRST_BOUND_NANOS << bucket) as f64 / 1e9);
        let buckets: Vec<_> =
            bounds.chain([f64::INFINITY]).zip(counts.iter().map(|count| count.load(Relaxed))).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        encoder.encode_histogram::<NoLabelSet>(sum_micros.load(Relaxed) as f64 / 1e6, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
    use prometheus_client::registry::{Metric, Registry};

    use super::*;

    fn export(metric: impl Metric) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register("latency", "Latency", metric);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn exports_the_same_buckets_as_the_library() {
        let (ours, theirs) = (LatencyHistogram::new(22), Histogram::new(exponential_buckets(16e-6, 2.0, 22)));
        for nanos in [0, 16_000, 16_001, 32_000, 32_001, 64_001, 1_000_000_000, 60_000_000_000] {
            ours.observe(nanos);
            theirs.observe(nanos as f64 / 1e9);
        }
        let (ours, theirs) = (export(ours), export(theirs));
        let is_exact = |line: &&str| !line.starts_with("latency_sum");
        assert_eq!(
            Vec::from_iter(ours.lines().filter(is_exact)),
            Vec::from_iter(theirs.lines().filter(is_exact))
        );
        assert!(ours.contains("latency_sum 61.00016\n"), "{ours}");
    }
}
