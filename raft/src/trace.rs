//! Spans for distributed tracing, shared by this crate and those above it.
//!
//! The SQL layer starts a trace for a sampled statement. The other layers only add spans to a trace
//! that exists, so background work produces none. Until the server installs an exporter, each
//! function here costs one atomic load.

use std::sync::OnceLock;

use cairn_kv::env::BoxFuture;
use tracing::{Instrument, Span};

/// The `tracing` target of the spans that are exported.
pub const TARGET: &str = "cairn::trace";

/// Converts between spans and the `traceparent` header of W3C Trace Context.
pub trait Propagator: Send + Sync {
    /// Returns the header that identifies `span`.
    fn traceparent(&self, span: &Span) -> String;
    /// Makes a new span the child of a span in another process. Ignores a malformed header.
    fn set_parent(&self, span: &Span, traceparent: &str);
}

static PROPAGATOR: OnceLock<&'static dyn Propagator> = OnceLock::new();

/// Like `tracing::info_span!`, but creates the span only within a trace. Dropping it ends it.
#[macro_export]
macro_rules! child_span {
    ($($arguments:tt)*) => {
        if $crate::trace::is_active() {
            tracing::info_span!(target: $crate::trace::TARGET, $($arguments)*)
        } else {
            tracing::Span::none()
        }
    };
}

/// Enables tracing for the process. Later calls have no effect.
pub fn enable(propagator: &'static dyn Propagator) {
    let _ = PROPAGATOR.set(propagator);
}

/// Returns `None` if the process does not export traces.
#[inline]
pub fn propagator() -> Option<&'static dyn Propagator> {
    PROPAGATOR.get().copied()
}

/// Returns whether the running task is part of a trace.
#[inline]
pub fn is_active() -> bool {
    propagator().is_some() && !Span::current().is_none()
}

/// Returns the header that continues the current trace on another node; empty outside a trace.
#[inline]
pub fn current_traceparent() -> String {
    match propagator() {
        Some(propagator) if is_active() => propagator.traceparent(&Span::current()),
        _ => String::new(),
    }
}

/// Runs `future` within `span`. Does not allocate if the span is disabled.
#[inline]
pub fn within<'a, T: 'a>(span: Span, future: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
    if span.is_none() { future } else { Box::pin(future.instrument(span)) }
}

/// Makes a task that is about to be spawned part of the current trace.
#[inline]
pub fn inherit(task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
    if is_active() { within(Span::current(), task) } else { task }
}
