//! Receives the output of a scheduled command.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_exec::copy::Format;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::{Datum, TextContext, Type};
use parking_lot::Mutex;

use crate::jobs::env;
use crate::session::{ResultSink, Severity, SqlNode, Timeout, TimeoutKind};
use crate::{Result, SqlError};

/// The monotonic time in nanoseconds at which the running statement must end, and the reason.
pub(super) type Deadline = Arc<Mutex<Option<(u64, TimeoutKind)>>>;

/// Discards everything but the last command tag, so that a large result needs no memory.
pub(super) struct CommandSink {
    pub node: Arc<SqlNode>,
    pub deadline: Deadline,
    pub tag: String,
}

impl CommandSink {
    /// Returns the `return_message` of a successful run.
    pub fn into_message(self) -> String {
        match self.tag.strip_prefix("SELECT ") {
            Some("1") => "1 row".to_owned(),
            Some(count) => format!("{count} rows"),
            None => self.tag,
        }
    }
}

impl ResultSink for CommandSink {
    fn set_statement_timeout(&mut self, timeout: Option<Timeout>) {
        let now = env(&self.node).clock.monotonic_nanos();
        *self.deadline.lock() =
            timeout.map(|timeout| (now + timeout.duration.as_nanos() as u64, timeout.kind));
    }

    fn complete(&mut self, tag: &str) {
        tag.clone_into(&mut self.tag);
    }

    fn set_text_context(&mut self, _: &Arc<TextContext>) {}
    fn row_description(&mut self, _: &[OutputColumn], _: &[Format]) {}
    fn no_data(&mut self) {}
    fn parameter_description(&mut self, _: &[Type]) {}
    fn row(&mut self, _: &[Datum], _: &[OutputColumn], _: &[Format]) {}
    fn empty_query(&mut self) {}
    fn suspended(&mut self) {}
    fn notice(&mut self, _: Severity, _: &SqlError) {}
    fn notification(&mut self, _: i32, _: &str, _: &str) {}
    fn parameter_status(&mut self, _: &str, _: &str) {}
    fn copy_out(&mut self, _: usize, _: Format) {}
    fn copy_data(&mut self, _: &[u8]) {}
    fn copy_done(&mut self) {}
    fn copy_in(&mut self, _: usize, _: Format) {}

    fn mark(&self) -> usize {
        0
    }

    fn rewind(&mut self, _: usize) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
