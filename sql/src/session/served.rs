//! What a connection calls.
//!
//! Code of a future is made where it is awaited, with all that it awaits in turn: for whoever calls a session that would be half
//! of this crate once more. So what leaves the crate is boxed here, behind functions that are no futures themselves.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;
use cairn_txn::Db;

use super::{Credentials, Outcome, ResultSink, Session, SqlNode};
use crate::catalog::system::inspect::Inspected;
use crate::copy::Format;
use crate::{Result, SqlError};

impl SqlNode {
    /// Opens SQL over a database; writes the initial catalog where there is none.
    pub fn open(db: Arc<Db>) -> BoxFuture<'static, Result<Arc<SqlNode>>> {
        let inspected = Inspected::live(&db);
        Box::pin(SqlNode::open_with(db, inspected, None))
    }

    /// Opens SQL over what a stopped store holds, which `db` has in memory: sessions only read. `notice` is what they
    /// are told at their beginning.
    pub fn open_stopped(
        db: Arc<Db>,
        inspected: Inspected,
        notice: SqlError,
    ) -> BoxFuture<'static, Result<Arc<SqlNode>>> {
        Box::pin(SqlNode::open_with(db, inspected, Some(notice)))
    }

    /// What it takes to log in as `user`, as of now in the whole cluster.
    pub fn credentials<'a>(&'a self, user: &'a str) -> BoxFuture<'a, Result<Credentials>> {
        Box::pin(self.find_credentials(user))
    }
}

impl Session {
    /// Simple protocol: runs all statements of `sql`, the implicit transaction included. An error
    /// ends the string.
    pub fn simple_query<'a>(
        &'a mut self,
        sql: &'a str,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.on_query(sql, sink))
    }

    /// Parse.
    pub fn parse<'a>(
        &'a mut self,
        name: &'a str,
        sql: &'a str,
        parameter_types: &'a [u32],
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_parse(name, sql, parameter_types))
    }

    /// Bind: `formats` of parameters and results as in the message (none, one for all, or each).
    pub fn bind<'a>(
        &'a mut self,
        portal: &'a str,
        statement: &'a str,
        parameter_formats: &'a [Format],
        parameters: &'a [Option<Bytes>],
        result_formats: &'a [Format],
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_bind(portal, statement, parameter_formats, parameters, result_formats))
    }

    /// Describe of a statement: parameter types, then columns or no data.
    pub fn describe_statement<'a>(
        &'a mut self,
        name: &'a str,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_describe_statement(name, sink))
    }

    /// Describe of a portal.
    pub fn describe_portal<'a>(
        &'a mut self,
        name: &'a str,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_describe_portal(name, sink))
    }

    /// Execute up to `max_rows` (0: all).
    pub fn execute<'a>(
        &'a mut self,
        portal: &'a str,
        max_rows: u32,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.on_execute(portal, max_rows, sink))
    }

    /// FunctionCall: the value of a function, encoded, by a statement of its own; `None`: NULL.
    pub fn call<'a>(
        &'a mut self,
        function: u32,
        formats: &'a [Format],
        args: &'a [Option<Bytes>],
        format: Format,
        sink: &'a mut dyn ResultSink,
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>>> {
        Box::pin(self.on_call(function, formats, args, format, sink))
    }

    /// Sync: ends the implicit transaction: commits, or rolls back after `failed`. A conflict that
    /// shows only now is not for the client to see while no answer has been sent.
    pub fn sync<'a>(&'a mut self, failed: bool, sink: &'a mut dyn ResultSink) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_sync(failed, sink))
    }

    /// COPY FROM STDIN: a chunk, cut anywhere.
    pub fn copy_data<'a>(&'a mut self, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.on_copy_data(data))
    }

    /// COPY FROM STDIN ends well. In the simple protocol, goes on with the string's further
    /// statements.
    pub fn copy_done<'a>(&'a mut self, sink: &'a mut dyn ResultSink) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.on_copy_done(sink))
    }

    /// The client gave up COPY.
    pub fn copy_fail<'a>(&'a mut self, message: &'a str) -> BoxFuture<'a, SqlError> {
        Box::pin(self.on_copy_fail(message))
    }

    /// The connection ended: rolls back.
    pub fn close(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.on_close())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Sink = &'static mut dyn ResultSink;

    /// Bytes of the future that a function returns.
    fn returned<A, F: Future>(_: impl FnOnce(A) -> F) -> usize {
        size_of::<F>()
    }

    /// They are made and moved for each message: what hardly ever happens is boxed within.
    #[test]
    fn futures_of_messages_are_small() {
        let sizes = [
            ("bind", returned(|s: &'static mut Session| s.on_bind("", "", &[], &[], &[])), 1_000),
            (
                "describe",
                returned(|(s, sink): (&'static mut Session, Sink)| s.on_describe_portal("", sink)),
                1_000,
            ),
            ("execute", returned(|(s, sink): (&'static mut Session, Sink)| s.on_execute("", 0, sink)), 3_000),
            ("sync", returned(|(s, sink): (&'static mut Session, Sink)| s.on_sync(false, sink)), 1_000),
        ];
        let large: Vec<_> = sizes.iter().filter(|(_, bytes, most)| bytes > most).collect();
        assert!(large.is_empty(), "{large:?} of {sizes:?}");
    }
}
