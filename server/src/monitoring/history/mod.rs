//! A day of a node's metrics, and its latest events.
//!
//! History matters most while the cluster is unavailable, so it bypasses Raft and the engine. Each
//! node keeps its own in memory, and appends it to files that only the next start reads. A full or
//! stalled disk leaves a gap in the files, but does not stop the recording.

pub mod events;
mod file;
mod sample;
mod statements;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tracing::Level;

use self::file::RotatingFile;
use self::sample::{Sample, Scrape};
use self::statements::StatementWindow;
use crate::cluster::NodeState;
use crate::http::StatusProvider;
use crate::proto::{EventQuery, HistoryQuery, NodeEvent, TimeSeries};

/// Time between two samples. Their times are multiples of this, so those of all nodes line up.
pub const SAMPLE_SECONDS: u32 = 10;

/// How long samples are kept.
pub const RETENTION_SECONDS: u32 = 86_400;

/// Maximum number of events that a query returns.
pub const MAX_RETURNED_EVENTS: usize = 200;

const MAX_EVENTS: usize = 2000;

/// Pause between two checks for new events and for a due sample.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of writes that wait for the disk. Further ones are dropped.
const MAX_QUEUED_WRITES: usize = 64;

/// One file has room for a day of the largest samples.
const SAMPLE_FILE: RotatingFile = RotatingFile { name: "samples", max_bytes: 12 << 20 };

const EVENT_FILE: RotatingFile = RotatingFile { name: "events", max_bytes: 1 << 20 };

/// The history of one node. Times are in seconds since the Unix epoch.
#[derive(Default)]
pub struct History {
    /// The times and values of each series, in ascending time.
    series: BTreeMap<String, VecDeque<(u32, f32)>>,
    latest_time: u32,
    /// Oldest first.
    events: VecDeque<NodeEvent>,
    pub(super) statements: StatementWindow,
}

impl History {
    /// Returns the series that have samples since the start of `query`. Each step has its largest
    /// sample, so that a short spike remains visible in the chart of a day.
    pub fn series(&self, query: &HistoryQuery) -> Vec<TimeSeries> {
        let step = query.step_seconds.max(SAMPLE_SECONDS);
        let all = self.series.iter().map(|(name, points)| {
            let mut steps: Vec<(u32, f32)> = Vec::new();
            for &(time, value) in points.range(points.partition_point(|point| point.0 < query.start)..) {
                let start = time - (time - query.start) % step;
                match steps.last_mut() {
                    Some(last) if last.0 == start => last.1 = last.1.max(value),
                    _ => steps.push((start, value)),
                }
            }
            let (times, values): (Vec<u32>, Vec<f32>) = steps.into_iter().unzip();
            let latest = points.back().filter(|point| point.0 == self.latest_time).map(|point| point.1);
            TimeSeries { name: name.clone(), times, values, latest }
        });
        all.filter(|series| !series.times.is_empty()).collect()
    }

    /// Returns up to [`MAX_RETURNED_EVENTS`] matching events, newest first.
    pub fn events(&self, query: &EventQuery) -> Vec<NodeEvent> {
        let search = query.search.to_lowercase();
        let at_level = self.events.iter().rev().filter(|event| !query.warnings || event.level != "INFO");
        let matching = at_level.filter(|event| event.text.to_lowercase().contains(&search));
        matching.take(MAX_RETURNED_EVENTS).cloned().collect()
    }

    fn add_sample(&mut self, Sample { time, values }: Sample) {
        self.series.retain(|_, points| {
            // The clock may have been set back.
            while points.back().is_some_and(|point| point.0 >= time) {
                points.pop_back();
            }
            while points.front().is_some_and(|point| time - point.0 >= RETENTION_SECONDS) {
                points.pop_front();
            }
            !points.is_empty()
        });
        for (name, value) in values {
            self.series.entry(name).or_default().push_back((time, value));
        }
        self.latest_time = time;
    }

    fn add_event(&mut self, event: NodeEvent) {
        if self.events.len() == MAX_EVENTS {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }
}

/// Loads `state.history` from `directory`, and then keeps both current. Never returns.
pub async fn record(state: Arc<NodeState>, status: Arc<dyn StatusProvider>, directory: PathBuf) {
    events::push(Level::INFO, &format!("started the node version={}", crate::VERSION));
    let source = directory.clone();
    let load = spawn_blocking(move || {
        let mut history = History::default();
        SAMPLE_FILE.read(&source, |sample: Sample| history.add_sample(sample));
        EVENT_FILE.read(&source, |event: NodeEvent| history.add_event(event));
        history
    });
    let loaded = load.await.unwrap_or_default();
    *state.history.lock() = loaded;
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_WRITES);
    tokio::join!(observe(state, status, sender), save(directory, receiver));
}

/// Returns the time since the Unix epoch.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// What one poll has added to the history.
type Records = (Option<Sample>, Vec<NodeEvent>);

async fn observe(state: Arc<NodeState>, status: Arc<dyn StatusProvider>, writes: mpsc::Sender<Records>) {
    let (mut previous, mut previous_time) = (Scrape::default(), 0);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let time = unix_time().as_secs() as u32 / SAMPLE_SECONDS * SAMPLE_SECONDS;
        let mut sample = None;
        if time != previous_time {
            let scrape = Scrape::of_node(&state, &status.metrics());
            sample = Some(Sample { time, values: scrape.values_since(&previous) });
            (previous, previous_time) = (scrape, time);
            if let Some(sql) = state.job_node.get().and_then(Weak::upgrade) {
                let recorded = sql.statement_stats.snapshot().into_iter();
                let snapshot = recorded.map(|(entry, counters)| (entry.key, counters)).collect();
                state.history.lock().statements.advance(snapshot);
            }
        }
        let events = events::take();
        if let Some(sample) = &sample {
            state.history.lock().add_sample(sample.clone());
        }
        for event in &events {
            state.history.lock().add_event(event.clone());
        }
        if sample.is_some() || !events.is_empty() {
            let _ = writes.try_send((sample, events));
        }
    }
}

async fn save(directory: PathBuf, mut writes: mpsc::Receiver<Records>) {
    let mut has_warned = false;
    while let Some((sample, events)) = writes.recv().await {
        let directory = directory.clone();
        let write = spawn_blocking(move || {
            SAMPLE_FILE.append(&directory, sample.as_slice())?;
            EVENT_FILE.append(&directory, events.as_slice())
        });
        // The warning is itself an event, so repeating it would cause a write for every failure.
        if let Ok(Err(error)) = write.await
            && !has_warned
        {
            tracing::warn!(%error, "could not save the history of metrics and events");
            has_warned = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(time: u32, name: &str, value: f32) -> Sample {
        Sample { time, values: BTreeMap::from([(name.to_owned(), value)]) }
    }

    #[test]
    fn one_day_is_kept_and_spikes_survive_downsampling() {
        let mut history = History::default();
        history.add_sample(sample(0, "expired", 1.0));
        for time in (10..2 * RETENTION_SECONDS).step_by(10) {
            history.add_sample(sample(time, "cpu", if time == 150_000 { 9.0 } else { 1.0 }));
        }
        assert_eq!(history.series.len(), 1);
        let query = HistoryQuery { start: 0, step_seconds: 43_200 };
        let cpu = history.series(&query).remove(0);
        assert_eq!((cpu.times, cpu.values, cpu.latest), (vec![86_400, 129_600], vec![1.0, 9.0], Some(1.0)));

        // Set the clock back.
        history.add_sample(sample(100_000, "other", 2.0));
        let cpu = history.series(&query).remove(0);
        assert_eq!((cpu.times, cpu.latest), (vec![86_400], None));
    }

    #[test]
    fn events_are_bounded_and_searchable() {
        let mut history = History::default();
        for number in 0..=MAX_EVENTS as u64 {
            let level = if number < 3 { "WARN" } else { "INFO" }.to_owned();
            history.add_event(NodeEvent { time_millis: number, level, text: format!("Shard={number};") });
        }
        let times = |search: &str, warnings: bool| -> Vec<u64> {
            let query = EventQuery { search: search.to_owned(), warnings };
            history.events(&query).iter().map(|event| event.time_millis).collect()
        };
        assert_eq!(times("", true), [2, 1]);
        assert_eq!(times("sHARD=7;", false), [7]);
        assert_eq!(times("", false).len(), MAX_RETURNED_EVENTS);
    }
}
