//! Starts the trace of a statement. The lower layers add their spans; see [`cairn_raft::trace`].

use cairn_raft::trace;
use tracing::Span;
use tracing::field::Empty;

use crate::SqlError;
use crate::redact;
use crate::session::Session;

impl Session {
    /// Returns the span of a statement, or `None` if it is not sampled. A statement that carries
    /// the application's trace context follows the application's sampling decision.
    pub(super) fn start_trace(&self, sql: &str) -> Option<Span> {
        let propagator = trace::propagator()?;
        let rate: f64 = self.settings.text("cairn.trace_sample_rate").parse().ok()?;
        let parent = traceparent(sql);
        let is_sampled = match parent {
            Some((_, is_sampled)) => is_sampled,
            None => self.node.db().store().env().rng.next_u64() as f64 <= rate * u64::MAX as f64,
        };
        if rate == 0.0 || !is_sampled {
            return None;
        }
        let span = tracing::info_span!(
            target: trace::TARGET,
            "sql.statement",
            otel.kind = "server",
            otel.status_code = Empty,
            db.namespace = self.database.name.as_str(),
            db.query.text = redact::unparsed(sql),
            db.response.status_code = Empty,
            user = self.login.name.as_str(),
            pid = self.id,
            node = self.node.db().node(),
        );
        if let Some((header, _)) = parent {
            propagator.set_parent(&span, header);
        }
        Some(span)
    }

    /// Counts a deadlock, and marks the statement's span as failed.
    pub(crate) fn record_failure(&self, error: &SqlError) {
        if error.fields().cycle.is_some() {
            self.monitoring.stats.deadlocks.add(1);
            self.node.metrics().deadlocks.inc();
        }
        if trace::is_active() {
            let span = Span::current();
            span.record("otel.status_code", "error");
            span.record("db.response.status_code", error.state().as_str());
        }
    }
}

/// Returns the W3C header in a trailing comment such as `/*traceparent='00-…-01'*/`, which is the
/// format of sqlcommenter, and whether its sampled flag is set.
fn traceparent(sql: &str) -> Option<(&str, bool)> {
    let (_, comment) = sql.trim_end().trim_end_matches(';').strip_suffix("*/")?.rsplit_once("/*")?;
    let (header, _) = comment.split_once("traceparent='")?.1.split_once('\'')?;
    let flags = u8::from_str_radix(header.rsplit_once('-')?.1, 16).ok()?;
    Some((header, flags & 1 == 1))
}
