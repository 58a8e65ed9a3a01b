//! Selects the log entries that describe the node or the cluster, whatever the log level is.
//!
//! The log belongs to the process, and so does the queue of events that await recording.

use std::fmt::{Debug, Write};

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::Context;
use tracing_subscriber::{Layer, Registry};

use super::unix_time;
use crate::proto::NodeEvent;

/// Further events are dropped until the recorder has emptied the queue.
const MAX_QUEUED_EVENTS: usize = 200;

const MAX_TEXT_BYTES: usize = 400;

/// Any client can cause the `INFO` entries of these modules, and so could displace all others.
const CLIENT_MODULES: [&str; 3] = ["cairn_server::connection", "cairn_server::http", "cairn_sql_ddl"];

static QUEUE: Mutex<Vec<NodeEvent>> = Mutex::new(Vec::new());

/// Returns the layer that queues events.
pub fn layer() -> Box<dyn Layer<Registry> + Send + Sync> {
    Box::new(EventLayer.with_filter(filter_fn(is_recorded).with_max_level_hint(Level::INFO)))
}

/// Queues an event, unless it repeats the last one in the queue.
pub(super) fn push(level: Level, text: &str) {
    let text = text[..text.floor_char_boundary(MAX_TEXT_BYTES)].to_owned();
    let mut queue = QUEUE.lock();
    if queue.len() < MAX_QUEUED_EVENTS && queue.last().is_none_or(|last| last.text != text) {
        queue.push(NodeEvent { time_millis: unix_time().as_millis() as u64, level: level.to_string(), text });
    }
}

/// Empties the queue, and returns its events, oldest first.
pub(super) fn take() -> Vec<NodeEvent> {
    std::mem::take(&mut *QUEUE.lock())
}

struct EventLayer;

impl Layer<Registry> for EventLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, Registry>) {
        let (mut message, mut fields) = (String::new(), String::new());
        event.record(&mut |field: &Field, value: &dyn Debug| {
            let _ = match field.name() {
                "message" => write!(message, "{value:?}"),
                name => write!(fields, " {name}={value:?}"),
            };
        });
        push(*event.metadata().level(), &format!("{message}{fields}"));
    }
}

/// Accepts only entries whose target is one of our modules. That excludes the target `sql`, whose
/// entries contain statements and their values.
fn is_recorded(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    let is_from_client = CLIENT_MODULES.into_iter().any(|module| target.starts_with(module));
    let max_level = if is_from_client { Level::WARN } else { Level::INFO };
    metadata.is_event() && target.starts_with("cairn_") && *metadata.level() <= max_level
}
