//! Exports the spans of [`cairn_raft::trace`] to an OpenTelemetry collector, with OTLP over gRPC.
//!
//! Spans go through a bounded queue to a thread that sends them in batches. If the collector is
//! slow or down, spans are dropped and no statement waits.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_raft::trace::{self, Propagator};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::WithExportConfig;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use tracing::{Level, Span};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::{Layer, Registry};

use crate::error::{Error, Result};

/// How long a node that is stopping waits for the collector.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

const HEADER: &str = "traceparent";

/// The connection to a collector.
pub struct TraceExporter(SdkTracerProvider);

impl TraceExporter {
    /// Enables tracing. `endpoint` is an `http://` URL, which need not be reachable yet. Must be
    /// called within a tokio runtime that outlives the exporter.
    pub fn start(endpoint: &str) -> Result<TraceExporter> {
        if !endpoint.starts_with("http://") {
            return Err(Error::new("--otlp-endpoint must start with http://"));
        }
        let exporter =
            opentelemetry_otlp::SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
        let exporter =
            exporter.map_err(|error| Error::new(format!("cannot use --otlp-endpoint: {error}")))?;
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(LoggingExporter { exporter, is_failing: AtomicBool::new(false) })
            // Sessions sample their statements before they create any span.
            .with_sampler(Sampler::AlwaysOn)
            .with_resource(Resource::builder().with_service_name("cairn").build())
            .build();
        trace::enable(&TraceContext);
        Ok(TraceExporter(provider))
    }

    /// Sends the remaining spans, which blocks for up to 2 s.
    pub fn stop(self) {
        if let Err(error) = self.0.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::warn!(%error, "could not export the last spans");
        }
    }

    pub(super) fn layer(&self) -> Box<dyn Layer<Registry> + Send + Sync> {
        let is_exported = filter_fn(|metadata| metadata.target() == trace::TARGET);
        tracing_opentelemetry::layer()
            .with_tracer(self.0.tracer("cairn"))
            .with_location(false)
            .with_threads(false)
            .with_target(false)
            .with_tracked_inactivity(false)
            .with_filter(is_exported.with_max_level_hint(Level::INFO))
            .boxed()
    }
}

/// Logs the first of consecutive failures, which the SDK would discard silently.
#[derive(Debug)]
struct LoggingExporter {
    exporter: opentelemetry_otlp::SpanExporter,
    is_failing: AtomicBool,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.exporter.export(batch).await;
        if let (false, Err(error)) = (self.is_failing.swap(result.is_err(), Ordering::Relaxed), &result) {
            tracing::warn!(%error, "could not export spans; dropping them until the collector responds");
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.exporter.set_resource(resource);
    }
}

struct TraceContext;

impl Propagator for TraceContext {
    fn traceparent(&self, span: &Span) -> String {
        let mut headers: HashMap<String, String> = HashMap::new();
        TraceContextPropagator::new().inject_context(&span.context(), &mut headers);
        headers.remove(HEADER).unwrap_or_default()
    }

    fn set_parent(&self, span: &Span, traceparent: &str) {
        let headers = HashMap::from([(HEADER.to_owned(), traceparent.to_owned())]);
        // This fails only for a span that has already been entered.
        let _ = span.set_parent(TraceContextPropagator::new().extract(&headers));
    }
}
