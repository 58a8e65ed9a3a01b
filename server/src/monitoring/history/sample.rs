//! Derives the recorded series from two scrapes of `/metrics`, so that the console and Prometheus
//! show the same quantities.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::Source::{Gauge, Largest, LargestRates, Quantile, Rate};
use crate::cluster::NodeState;
use crate::cluster::allocator::reconciler::leased_shards;

/// Maximum number of shards, of slots and of replicas in a sample. This bounds its size.
const MAX_LABELS: usize = 4;

/// The name and the source of each series. Metric names lack the prefix `cairn_`.
const SERIES: &[(&str, Source)] = &[
    ("statements", Rate(&["sql_execution_seconds_count"])),
    ("errors", Rate(&["sql_errors_total"])),
    ("retries", Rate(&["sql_txn_retries_total", "sql_statement_retries_total"])),
    ("p50", Quantile("sql_execution_seconds_bucket", 0.5)),
    ("p99", Quantile("sql_execution_seconds_bucket", 0.99)),
    ("sessions", Gauge("sessions")),
    ("lock_waiters", Gauge("lock_waiters")),
    ("cpu", Rate(&["cpu_seconds_total"])),
    ("cores", Gauge("cpu_cores")),
    ("memory", Gauge("memory_resident_bytes")),
    ("memory_limit", Gauge("memory_limit_bytes")),
    ("sql_memory", Gauge("sql_memory_bytes")),
    ("disk_used", Gauge("disk_used_bytes")),
    ("disk_capacity", Gauge("disk_capacity_bytes")),
    ("table_bytes", Gauge("table_bytes")),
    ("log_bytes", Rate(&["log_bytes_total"])),
    ("sync_p99", Quantile("log_sync_seconds_bucket", 0.99)),
    ("leases", Gauge("leases")),
    ("archive_lag", Gauge("backup_archive_lag_seconds")),
    ("slot_lag", Largest("replication_slot_lag_seconds")),
    ("replica_lag", Largest("replica_lag_entries")),
    ("shard_load", Largest("shard_load")),
    ("shard_scans", LargestRates("scanned_rows")),
];

/// The values of a node's series at one time. The history files store the field names.
#[derive(Clone, Serialize, Deserialize)]
pub struct Sample {
    /// Seconds since the Unix epoch.
    pub time: u32,
    pub values: BTreeMap<String, f32>,
}

/// A node's metrics at one time. The default stands for its start, when all counters are 0.
#[derive(Default)]
pub struct Scrape {
    uptime_seconds: f64,
    /// Each metric's values, in the order of the text, with the value of their label or "".
    metrics: BTreeMap<String, Vec<(String, f64)>>,
}

#[derive(Clone, Copy)]
enum Source {
    Gauge(&'static str),
    /// The combined growth of counters per second.
    Rate(&'static [&'static str]),
    /// A quantile of a histogram's new observations. Absent if there are none.
    Quantile(&'static str, f64),
    /// The [`MAX_LABELS`] largest values of a labeled gauge, each as the series `NAME:LABEL`.
    Largest(&'static str),
    /// Like [`Largest`], for the growth of a labeled counter per second.
    LargestRates(&'static str),
}

impl Scrape {
    /// Parses the node's OpenMetrics `text`, and adds `disk_used_bytes`, `shard_load` and
    /// `scanned_rows`.
    pub fn of_node(state: &NodeState, text: &str) -> Scrape {
        let mut scrape = Scrape::parse(state.uptime().as_secs_f64(), text);
        if let Some(capacity) = scrape.value("disk_capacity_bytes").filter(|bytes| *bytes > 0.0)
            && let Some(available) = scrape.value("disk_available_bytes")
        {
            scrape.add("disk_used_bytes", "", capacity - available);
        }
        for shard_id in state.storage().map(|opened| leased_shards(&opened.store)).unwrap_or_default() {
            let load = state.loads.lock().get(&shard_id).copied().unwrap_or(0);
            scrape.add("shard_load", &shard_id.to_string(), load as f64);
        }
        for (shard_id, rows) in state.storage().map(|opened| opened.db.scanned_rows()).unwrap_or_default() {
            if rows > 0 {
                scrape.add("scanned_rows", &shard_id.to_string(), rows as f64);
            }
        }
        scrape
    }

    /// Returns the value of each series for the interval since `earlier`, a scrape of the same
    /// process.
    pub fn values_since(&self, earlier: &Scrape) -> BTreeMap<String, f32> {
        let mut values = BTreeMap::new();
        let seconds = self.uptime_seconds - earlier.uptime_seconds;
        for &(name, source) in SERIES {
            let value = match source {
                Gauge(metric) => self.value(metric),
                Rate(counters) => {
                    let growth =
                        |metric: &str| Some(self.value(metric)? - earlier.value(metric).unwrap_or(0.0));
                    let total: Option<f64> = counters.iter().copied().map(growth).sum();
                    total.map(|total| total / seconds)
                }
                Quantile(metric, fraction) => {
                    quantile(earlier.labeled(metric), self.labeled(metric), fraction)
                }
                Largest(metric) | LargestRates(metric) => {
                    let mut all = self.labeled(metric).to_vec();
                    all.retain(|(label, _)| !label.is_empty());
                    if matches!(source, LargestRates(_)) {
                        let before: BTreeMap<String, f64> = earlier.labeled(metric).iter().cloned().collect();
                        for (label, value) in &mut all {
                            *value = (*value - before.get(label.as_str()).copied().unwrap_or(0.0)).max(0.0)
                                / seconds;
                        }
                    }
                    all.sort_by(|a, b| b.1.total_cmp(&a.1));
                    for (label, value) in all.into_iter().take(MAX_LABELS) {
                        values.insert(format!("{name}:{label}"), value as f32);
                    }
                    None
                }
            };
            if let Some(value) = value {
                values.insert(name.to_owned(), value as f32);
            }
        }
        values
    }

    fn parse(uptime_seconds: f64, text: &str) -> Scrape {
        let mut scrape = Scrape { uptime_seconds, metrics: BTreeMap::new() };
        for (series, value) in text.lines().filter_map(|line| line.strip_prefix("cairn_")?.rsplit_once(' ')) {
            let (metric, labels) = series.split_once('{').unwrap_or((series, ""));
            if let Ok(value) = value.parse::<f64>() {
                scrape.add(metric, labels.split('"').nth(1).unwrap_or(""), value);
            }
        }
        scrape
    }

    fn add(&mut self, metric: &str, label: &str, value: f64) {
        self.metrics.entry(metric.to_owned()).or_default().push((label.to_owned(), value));
    }

    fn value(&self, metric: &str) -> Option<f64> {
        self.labeled(metric).first().map(|(_, value)| *value)
    }

    fn labeled(&self, metric: &str) -> &[(String, f64)] {
        self.metrics.get(metric).map(Vec::as_slice).unwrap_or_default()
    }
}

/// Interpolates within the growth of cumulative buckets, which are labeled with ascending upper
/// bounds. Returns the last finite bound for a quantile beyond it.
fn quantile(before: &[(String, f64)], after: &[(String, f64)], fraction: f64) -> Option<f64> {
    let growth = |index: usize| after[index].1 - before.get(index).map_or(0.0, |bucket| bucket.1);
    let rank = fraction * growth(after.len().checked_sub(1)?);
    if rank <= 0.0 {
        return None;
    }
    let (mut low, mut below) = (0.0_f64, 0.0_f64);
    for (index, (label, _)) in after[..after.len() - 1].iter().enumerate() {
        let (high, count) = (label.parse::<f64>().ok()?, growth(index));
        if count >= rank {
            return Some(low + (high - low) * (rank - below) / (count - below));
        }
        (low, below) = (high, count);
    }
    Some(low)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrape(uptime_seconds: f64, [fast, medium, all]: [u32; 3]) -> Scrape {
        let text = format!(
            "cairn_sql_execution_seconds_count {all}\n\
             cairn_sql_execution_seconds_bucket{{le=\"1.0\"}} {fast}\n\
             cairn_sql_execution_seconds_bucket{{le=\"2.0\"}} {medium}\n\
             cairn_sql_execution_seconds_bucket{{le=\"+Inf\"}} {all}\n"
        );
        Scrape::parse(uptime_seconds, &text)
    }

    #[test]
    fn rates_and_quantiles_cover_only_the_interval() {
        let earlier = scrape(5.0, [1000; 3]);
        let values = scrape(15.0, [1010, 1090, 1100]).values_since(&earlier);
        assert_eq!((values["statements"], values["p50"], values["p99"]), (10.0, 1.5, 2.0));
        assert!(!scrape(15.0, [1000; 3]).values_since(&earlier).contains_key("p50"));
    }

    #[test]
    fn labeled_rates_cover_only_the_interval() {
        let earlier = Scrape::parse(5.0, "cairn_scanned_rows{shard=\"2\"} 900");
        let text = "cairn_scanned_rows{shard=\"1\"} 50\ncairn_scanned_rows{shard=\"2\"} 920";
        let values = Scrape::parse(15.0, text).values_since(&earlier);
        assert_eq!((values["shard_scans:1"], values["shard_scans:2"]), (5.0, 2.0));
    }

    #[test]
    fn only_the_busiest_shards_are_recorded() {
        let mut scrape = Scrape::default();
        for shard in 1..=9_u32 {
            scrape.add("shard_load", &shard.to_string(), f64::from(shard));
        }
        let names: Vec<String> = scrape.values_since(&Scrape::default()).into_keys().collect();
        assert_eq!(names, ["shard_load:6", "shard_load:7", "shard_load:8", "shard_load:9"]);
    }
}
