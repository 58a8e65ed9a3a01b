//! Installs the process's `tracing` subscriber: events go to the log, and spans to the exporter.
//!
//! From then on, the standard streams are written through queues, so that a blocked pipe cannot
//! stop the node. Call [`flush`] before the process ends.

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::{Arc, OnceLock};

use cairn_sql::session::audit;
use clap::ValueEnum;
use tracing::{Level, Metadata};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::audit_file::AuditFile;
use super::log_queue::{Delivery, EntryWriter, LogQueue};
use super::trace::TraceExporter;
use crate::http::metrics::Metrics;

static AUDIT: OnceLock<Arc<LogQueue>> = OnceLock::new();

static STDERR: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// Standard output is often the same pipe as standard error.
static STDOUT: OnceLock<Arc<LogQueue>> = OnceLock::new();

/// The format of log entries. Both have one line per entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Sends events up to `level` to standard error, and audit events to `audit_file`. Panics if a
/// subscriber is already installed.
pub fn install(
    level: Level,
    format: LogFormat,
    exporter: Option<&TraceExporter>,
    audit_file: Option<AuditFile>,
) {
    STDOUT.get_or_init(|| LogQueue::start("stdout", Unlocked(io::stdout())));
    let stderr = STDERR.get_or_init(|| LogQueue::start("stderr", Unlocked(io::stderr())));
    let log = tracing_subscriber::fmt::layer()
        .with_writer(EventQueue(Arc::clone(stderr)))
        // Internal errors would bypass the queue.
        .log_internal_errors(false);
    let log = match format {
        LogFormat::Text => log.with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Json => {
            log.json().flatten_event(true).with_current_span(false).with_span_list(false).boxed()
        }
    };
    let is_logged = filter_fn(move |metadata| {
        !metadata.is_span() && *metadata.level() <= level && metadata.target() != audit::TARGET
    });
    let mut layers = vec![log.with_filter(is_logged.with_max_level_hint(level)).boxed()];
    layers.extend(exporter.map(TraceExporter::layer));
    if let Some(file) = audit_file {
        let queue = AUDIT.get_or_init(|| LogQueue::start("audit", file));
        let layer = tracing_subscriber::fmt::layer()
            .with_writer(EventQueue(Arc::clone(queue)))
            .log_internal_errors(false);
        let layer = layer.json().flatten_event(true).with_current_span(false).with_span_list(false);
        let is_audit = filter_fn(|metadata| metadata.target() == audit::TARGET);
        layers.push(layer.with_filter(is_audit.with_max_level_hint(Level::INFO)).boxed());
        audit::enable();
    }
    layers.push(super::history::events::layer());
    tracing_subscriber::registry().with(layers).init();
}

/// Waits until everything logged so far is written. Gives up on a destination after 5 s, or once it
/// has accepted nothing for 2 s.
pub fn flush() {
    for queue in [&AUDIT, &STDERR, &STDOUT].into_iter().filter_map(OnceLock::get) {
        queue.drain();
    }
}

/// Writes to standard output, waiting as [`flush`] does. Ignores errors.
pub(crate) fn print_stdout(text: &str) {
    print(&STDOUT, &mut io::stdout(), text);
}

/// Writes to standard error, waiting as [`flush`] does. Ignores errors.
pub(crate) fn print_stderr(text: &str) {
    print(&STDERR, &mut io::stderr(), text);
}

pub(super) fn register_metrics(metrics: &mut Metrics) {
    let dropped = |queue: &OnceLock<Arc<LogQueue>>| queue.get().map_or(0, |queue| queue.dropped());
    metrics.counter(
        "audit_entries_dropped",
        "Entries that could not be written to the audit log",
        dropped(&AUDIT),
    );
    metrics.counter(
        "log_entries_dropped",
        "Entries that could not be written to standard error",
        dropped(&STDERR),
    );
}

fn print(queue: &OnceLock<Arc<LogQueue>>, stream: &mut dyn Write, text: &str) {
    let Some(queue) = queue.get() else {
        let _ = stream.write_all(text.as_bytes()).and_then(|()| stream.flush());
        return;
    };
    // The first flush makes room, and keeps the order between the two streams.
    flush();
    queue.push(text.as_bytes(), Delivery::Asynchronous);
    flush();
}

/// Chooses the delivery of each event. An audited statement waits, so that a crash cannot leave a
/// change without an entry. Its login precedes it in the queue, and need not wait.
struct EventQueue(Arc<LogQueue>);

impl<'a> MakeWriter<'a> for EventQueue {
    type Writer = EntryWriter<'a>;

    fn make_writer(&'a self) -> EntryWriter<'a> {
        EntryWriter(&self.0, Delivery::Asynchronous)
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> EntryWriter<'a> {
        if metadata.target() != audit::TARGET {
            return self.make_writer();
        }
        let is_statement = metadata.fields().field("statement_id").is_some();
        EntryWriter(&self.0, if is_statement { Delivery::Synchronous } else { Delivery::Buffered })
    }
}

/// Writes to a standard stream without its lock, which a blocked write would never release.
struct Unlocked<S>(S);

impl<S: AsFd> Write for Unlocked<S> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        rustix::io::write(&self.0, data).map_err(io::Error::from)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
