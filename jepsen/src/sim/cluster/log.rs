//! Copies the nodes' log messages into the timeline of a simulation.

use std::io::{self, Write};

use cairn_kv::sim::Trace;
use tracing::Level;
use tracing::subscriber::DefaultGuard;

struct TimelineWriter(Trace);

/// Sends this thread's log messages to `trace` until the result is dropped.
pub(super) fn capture(trace: Trace) -> DefaultGuard {
    let format = tracing_subscriber::fmt().without_time().with_ansi(false).with_max_level(Level::DEBUG);
    tracing::subscriber::set_default(format.with_writer(move || TimelineWriter(trace.clone())).finish())
}

impl Write for TimelineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.note("log", || String::from_utf8_lossy(line).trim().to_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
