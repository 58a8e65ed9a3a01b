//! A Prometheus histogram that many sessions can update on a busy machine.
//!
//! The histogram of `prometheus_client` has the mutex of `parking_lot` 0.12, which hands itself to
//! a sleeping waiter. Once its holder is preempted, the sessions form a convoy in which each waits
//! for a CPU while it owns the mutex. Version 0.13 does not do that, so its mutex goes in front.
//! This module can go when `prometheus_client` uses that version.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// A histogram of durations, exported in seconds. Clones share their values.
#[derive(Clone, Debug)]
pub struct LatencyHistogram(Arc<Mutex<Histogram>>);

impl LatencyHistogram {
    /// Creates a histogram with this many upper bounds, which double from 16 µs.
    pub fn new(bounds: u16) -> LatencyHistogram {
        LatencyHistogram(Arc::new(Mutex::new(Histogram::new(exponential_buckets(16e-6, 2.0, bounds)))))
    }

    /// Records a duration in nanoseconds.
    pub fn observe(&self, nanos: u64) {
        self.0.lock().observe(nanos as f64 / 1e9);
    }
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, encoder: MetricEncoder) -> std::fmt::Result {
        self.0.lock().encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn exports_the_observations_of_a_clone_in_seconds() {
        let (histogram, mut registry) = (LatencyHistogram::new(2), Registry::default());
        registry.register("latency", "Latency", histogram.clone());
        for nanos in [16_000, 16_001, 2_000_000_000] {
            histogram.observe(nanos);
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let buckets = text.lines().filter_map(|line| line.strip_prefix("latency_bucket"));
        assert_eq!(
            Vec::from_iter(buckets),
            [r#"{le="0.000016"} 1"#, r#"{le="0.000032"} 2"#, r#"{le="+Inf"} 3"#]
        );
        assert!(text.contains("latency_sum 2.000032001\n"), "{text}");
    }
}
