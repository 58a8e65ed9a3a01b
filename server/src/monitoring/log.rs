//! Installs the process's `tracing` subscriber: events go to the log, and spans to the exporter.

use std::io::{self, IsTerminal};

use clap::ValueEnum;
use tracing::Level;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::trace::TraceExporter;

/// The format of log entries. Both have one line per entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Sends events up to `level` to standard error. Panics if a subscriber is already installed.
pub fn install(level: Level, format: LogFormat, exporter: Option<&TraceExporter>) {
    let log = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        // Otherwise a failed log write is reported on standard error, which fails too and panics.
        .log_internal_errors(false);
    let log = match format {
        LogFormat::Text => log.with_ansi(io::stderr().is_terminal()).boxed(),
        LogFormat::Json => {
            log.json().flatten_event(true).with_current_span(false).with_span_list(false).boxed()
        }
    };
    let is_logged = filter_fn(move |metadata| !metadata.is_span() && *metadata.level() <= level);
    let mut layers = vec![log.with_filter(is_logged.with_max_level_hint(level)).boxed()];
    layers.extend(exporter.map(TraceExporter::layer));
    tracing_subscriber::registry().with(layers).init();
}
