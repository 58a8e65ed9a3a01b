//! The entry points that a connection calls.
//!
//! The code of a future is generated in the crate that awaits it, along with everything that it
//! awaits. With plain `async fn`s, the server would compile half of this crate a second time. These
//! functions therefore return boxed futures and are not `async` themselves. Entry points that need
//! no wrapper are `#[boxed]` methods in the other modules.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::system::inspect::InspectedStore;
use cairn_sql_exec::copy::Format;
use cairn_txn::Db;

use super::monitoring::Execution;
use super::{Outcome, ResultSink, Session, SqlNode};
use crate::{Result, SqlError};

impl SqlNode {
    /// Opens the SQL layer on a database. Writes the initial catalog if there is none.
    pub fn open(db: Arc<Db>) -> BoxFuture<'static, Result<Arc<SqlNode>>> {
        let inspected = InspectedStore::live(&db);
        SqlNode::open_with(db, inspected, None)
    }

    /// Opens the SQL layer read-only on a stopped store, which `db` overlays in memory. Each
    /// session sends `notice` at startup.
    pub fn open_stopped(
        db: Arc<Db>,
        inspected: InspectedStore,
        notice: SqlError,
    ) -> BoxFuture<'static, Result<Arc<SqlNode>>> {
        SqlNode::open_with(db, inspected, Some(notice))
    }
}

impl Session {
    /// Handles a Query message: runs all statements of `sql` and ends the implicit transaction. An
    /// error skips the remaining statements.
    pub fn simple_query<'a>(
        &'a mut self,
        sql: &'a str,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<Outcome>> {
        if self.reload_settings() {
            sink.set_statement_timeout(self.statement_timeout());
        }
        self.observer(Execution::Query(sql)).observe(self.on_query(sql, sink))
    }

    /// Handles a Parse message.
    pub fn parse<'a>(
        &'a mut self,
        name: &'a str,
        sql: &'a str,
        parameter_types: &'a [u32],
    ) -> BoxFuture<'a, Result<()>> {
        self.reload_settings();
        Box::pin(self.on_parse(name, sql, parameter_types))
    }

    /// Handles a Bind message. As in the protocol, each format list is empty, has one entry for all
    /// values, or has one per value.
    pub fn bind<'a>(
        &'a mut self,
        portal: &'a str,
        statement: &'a str,
        parameter_formats: &'a [Format],
        parameters: &'a [Option<Bytes>],
        result_formats: &'a [Format],
    ) -> BoxFuture<'a, Result<()>> {
        self.reload_settings();
        Box::pin(self.on_bind(portal, statement, parameter_formats, parameters, result_formats))
    }

    /// Handles Describe for a portal.
    pub fn describe_portal<'a>(
        &'a mut self,
        name: &'a str,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_describe_portal(name, sink))
    }

    /// Handles an Execute message. `max_rows` of 0 means no limit.
    pub fn execute<'a>(
        &'a mut self,
        portal: &'a str,
        max_rows: u32,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<Outcome>> {
        self.observer(Execution::Portal(portal)).observe(Box::pin(self.on_execute(portal, max_rows, sink)))
    }

    /// Handles a Sync message: commits the implicit transaction, or rolls it back if `failed`. A
    /// conflict at commit is retried transparently if no response has been sent yet.
    pub fn sync<'a>(&'a mut self, failed: bool, sink: &'a mut dyn ResultSink) -> BoxFuture<'a, Result<()>> {
        self.observer(Execution::Continuation).observe(Box::pin(self.on_sync(failed, sink)))
    }

    /// Handles a CopyData message. Chunks need not end at row boundaries.
    pub fn copy_data<'a>(&'a mut self, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        self.observer(Execution::Continuation).observe(self.on_copy_data(data))
    }

    /// Handles a CopyDone message. In the simple protocol, continues with the rest of the query
    /// string.
    pub fn copy_done<'a>(&'a mut self, sink: &'a mut dyn ResultSink) -> BoxFuture<'a, Result<Outcome>> {
        self.observer(Execution::Continuation).observe(self.on_copy_done(sink))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Sink = &'static mut dyn ResultSink;

    /// Returns the size in bytes of the future that a function returns.
    fn future_size<A, F: Future>(_: impl FnOnce(A) -> F) -> usize {
        size_of::<F>()
    }

    /// These futures are created and moved for every message, so rare paths inside them must be
    /// boxed.
    #[test]
    fn message_futures_are_small() {
        let sizes = [
            ("bind", future_size(|s: &'static mut Session| s.on_bind("", "", &[], &[], &[])), 1_000),
            (
                "describe",
                future_size(|(s, sink): (&'static mut Session, Sink)| s.on_describe_portal("", sink)),
                1_000,
            ),
            (
                "execute",
                future_size(|(s, sink): (&'static mut Session, Sink)| s.on_execute("", 0, sink)),
                3_000,
            ),
            ("sync", future_size(|(s, sink): (&'static mut Session, Sink)| s.on_sync(false, sink)), 1_000),
        ];
        let large: Vec<_> = sizes.iter().filter(|(_, bytes, limit)| bytes > limit).collect();
        assert!(large.is_empty(), "{large:?} of {sizes:?}");
    }
}
