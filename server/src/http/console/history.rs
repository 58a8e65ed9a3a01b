//! The recorded metrics and events of all nodes. A response lists the nodes that are `missing`.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Console;
use super::login::Superuser;
use crate::monitoring::diagnostics::collect;
use crate::monitoring::history::{MAX_RETURNED_EVENTS, RETENTION_SECONDS, SAMPLE_SECONDS, unix_time};
use crate::proto::{DiagnosticsRequest, EventQuery, HistoryQuery, NodeEvent};

/// Maximum number of steps into which a period is divided.
const MAX_STEPS: u32 = 360;

#[derive(Deserialize)]
pub(super) struct Period {
    seconds: u32,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct EventFilter {
    search: String,
    warnings: bool,
}

/// Returns each node's series for the period that ends now. Their times lie `step` seconds apart,
/// from `start` to `end`.
pub(super) async fn get_history(
    State(console): State<Arc<Console>>,
    _: Superuser,
    Query(Period { seconds }): Query<Period>,
) -> Json<Value> {
    let seconds = seconds.clamp(SAMPLE_SECONDS, RETENTION_SECONDS);
    let step = seconds.div_ceil(MAX_STEPS).next_multiple_of(SAMPLE_SECONDS);
    let end = unix_time().as_secs() as u32;
    // With fixed boundaries, the shape of a line does not change between two refreshes.
    let start = end.saturating_sub(seconds) / step * step;
    let history = Some(HistoryQuery { start, step_seconds: step });
    let request = DiagnosticsRequest { history, ..DiagnosticsRequest::default() };
    let (responses, missing) = collect(&console.state, request).await;
    let nodes: Vec<Value> =
        responses.iter().map(|(node, response)| json!({ "id": node, "series": response.series })).collect();
    Json(json!({ "start": start, "end": end, "step": step, "nodes": nodes, "missing": missing }))
}

/// Returns the latest matching `events` as `[node, event]`, newest first.
pub(super) async fn get_events(
    State(console): State<Arc<Console>>,
    _: Superuser,
    Query(EventFilter { search, warnings }): Query<EventFilter>,
) -> Json<Value> {
    let events = Some(EventQuery { search, warnings });
    let request = DiagnosticsRequest { events, ..DiagnosticsRequest::default() };
    let (responses, missing) = collect(&console.state, request).await;
    let mut events: Vec<(u64, NodeEvent)> = Vec::new();
    for (node, response) in responses {
        events.extend(response.events.into_iter().map(|event| (node, event)));
    }
    events.sort_by_key(|(_, event)| Reverse(event.time_millis));
    events.truncate(MAX_RETURNED_EVENTS);
    Json(json!({ "events": events, "missing": missing }))
}
