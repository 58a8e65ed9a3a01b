//! The interface between a connection and the SQL layer. In production it is implemented by the
//! session of `cairn-sql`. Tests of the message loop use a mock that blocks, fails or panics on
//! demand.

use std::future::Future;
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql::session::{
    ClientInfo, Credentials, NoticeObserver, Outcome, ResultSink, Session, Timeout, TransactionStatus,
};
use cairn_sql::{Result, SqlError};
use cairn_sql_catalog::settings::TcpOptions;
use cairn_sql_exec::copy::Format;
use cairn_txn::CancelToken;

pub trait SessionFactory: Send + Sync + 'static {
    type Session: Backend;

    /// See [`SqlNode::credentials`](cairn_sql::session::SqlNode::credentials).
    fn credentials(&self, user: &str) -> impl Future<Output = Result<Credentials>> + Send;

    /// See [`Session::new`].
    fn connect(&self, id: u32, client: ClientInfo) -> Result<Self::Session>;
}

/// A SQL session. The methods are documented on [`Session`].
#[expect(missing_docs, reason = "the methods are those of `Session`")]
pub trait Backend: Send + 'static {
    fn reported_settings(&self) -> Vec<(String, String)>;
    fn notice(&self) -> Option<SqlError> {
        None
    }
    fn tcp_options(&self) -> TcpOptions {
        TcpOptions::DEFAULT
    }
    fn cancel_token(&self) -> CancelToken;
    fn on_terminate(&self, _terminate: Arc<dyn Fn() + Send + Sync>) {}
    fn on_notification(&self, _wake: Arc<dyn Fn() + Send + Sync>) {}
    fn notifications(&mut self, _sink: &mut dyn ResultSink) {}
    fn observe_notices(&mut self, _observer: Arc<dyn NoticeObserver>) {}
    fn defer_post_commit(&mut self) {}
    fn log_error(&mut self, _error: &SqlError, _is_fatal: bool) {}
    fn set_sync_follows(&mut self, _sync_follows: bool) {}
    fn run_post_commit(&mut self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    fn needs_idle_callback(&self) -> bool {
        false
    }
    fn on_idle_in_transaction(&mut self) -> impl Future<Output = bool> + Send {
        std::future::ready(true)
    }
    fn status(&self) -> TransactionStatus;
    fn idle_timeout(&self) -> Option<Timeout>;
    fn statement_timeout(&self) -> Option<Timeout>;
    fn transaction_timeout(&self) -> Option<Timeout> {
        None
    }
    fn simple_query(
        &mut self,
        sql: &str,
        sink: &mut dyn ResultSink,
    ) -> impl Future<Output = Result<Outcome>> + Send;
    fn parse(&mut self, name: &str, sql: &str, types: &[u32]) -> impl Future<Output = Result<()>> + Send;
    fn bind(
        &mut self,
        portal: &str,
        statement: &str,
        parameter_formats: &[Format],
        parameters: &[Option<Bytes>],
        result_formats: &[Format],
    ) -> impl Future<Output = Result<()>> + Send;
    fn describe_statement(
        &mut self,
        name: &str,
        sink: &mut dyn ResultSink,
    ) -> impl Future<Output = Result<()>> + Send;
    fn describe_portal(
        &mut self,
        name: &str,
        sink: &mut dyn ResultSink,
    ) -> impl Future<Output = Result<()>> + Send;
    fn execute(
        &mut self,
        portal: &str,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> impl Future<Output = Result<Outcome>> + Send;
    fn call(
        &mut self,
        function: u32,
        formats: &[Format],
        args: &[Option<Bytes>],
        format: Format,
        sink: &mut dyn ResultSink,
    ) -> impl Future<Output = Result<Option<Vec<u8>>>> + Send;
    fn close_statement(&mut self, name: &str);
    fn close_portal(&mut self, name: &str);
    fn sync(&mut self, failed: bool, sink: &mut dyn ResultSink) -> impl Future<Output = Result<()>> + Send;
    fn copy_data(&mut self, data: &[u8]) -> impl Future<Output = Result<()>> + Send;
    fn copy_done(&mut self, sink: &mut dyn ResultSink) -> impl Future<Output = Result<Outcome>> + Send;
    fn copy_fail(&mut self, message: &str) -> impl Future<Output = SqlError> + Send;
    fn stream_changes(&mut self, _sink: &mut dyn ResultSink) -> impl Future<Output = Result<()>> + Send {
        std::future::ready(Err(SqlError::unsupported("the replication protocol")))
    }
    fn close(&mut self) -> impl Future<Output = ()> + Send;
}

impl Backend for Session {
    fn reported_settings(&self) -> Vec<(String, String)> {
        Session::reported_settings(self)
    }

    fn notice(&self) -> Option<SqlError> {
        Session::startup_notice(self)
    }

    fn tcp_options(&self) -> TcpOptions {
        Session::tcp_options(self)
    }

    fn cancel_token(&self) -> CancelToken {
        Session::cancel_token(self)
    }

    fn on_terminate(&self, terminate: Arc<dyn Fn() + Send + Sync>) {
        Session::on_terminate(self, terminate);
    }

    fn on_notification(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        Session::on_notification(self, wake);
    }

    fn observe_notices(&mut self, observer: Arc<dyn NoticeObserver>) {
        Session::observe_notices(self, observer);
    }

    fn notifications(&mut self, sink: &mut dyn ResultSink) {
        Session::send_notifications(self, sink);
    }

    fn defer_post_commit(&mut self) {
        Session::defer_post_commit(self);
    }

    fn log_error(&mut self, error: &SqlError, is_fatal: bool) {
        Session::log_error(self, error, is_fatal);
    }

    fn set_sync_follows(&mut self, sync_follows: bool) {
        Session::set_sync_follows(self, sync_follows);
    }

    async fn run_post_commit(&mut self) {
        Session::run_post_commit(self).await;
    }

    fn needs_idle_callback(&self) -> bool {
        Session::needs_idle_callback(self)
    }

    async fn on_idle_in_transaction(&mut self) -> bool {
        Session::on_idle_in_transaction(self).await
    }

    fn status(&self) -> TransactionStatus {
        Session::status(self)
    }

    fn idle_timeout(&self) -> Option<Timeout> {
        Session::idle_timeout(self)
    }

    fn statement_timeout(&self) -> Option<Timeout> {
        Session::statement_timeout(self)
    }

    fn transaction_timeout(&self) -> Option<Timeout> {
        Session::transaction_timeout(self)
    }

    async fn simple_query(&mut self, sql: &str, sink: &mut dyn ResultSink) -> Result<Outcome> {
        Session::simple_query(self, sql, sink).await
    }

    async fn parse(&mut self, name: &str, sql: &str, types: &[u32]) -> Result<()> {
        Session::parse(self, name, sql, types).await
    }

    async fn bind(
        &mut self,
        portal: &str,
        statement: &str,
        parameter_formats: &[Format],
        parameters: &[Option<Bytes>],
        result_formats: &[Format],
    ) -> Result<()> {
        Session::bind(self, portal, statement, parameter_formats, parameters, result_formats).await
    }

    async fn describe_statement(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        Session::describe_statement(self, name, sink).await
    }

    async fn describe_portal(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        Session::describe_portal(self, name, sink).await
    }

    async fn execute(&mut self, portal: &str, max_rows: u32, sink: &mut dyn ResultSink) -> Result<Outcome> {
        Session::execute(self, portal, max_rows, sink).await
    }

    async fn call(
        &mut self,
        function: u32,
        formats: &[Format],
        args: &[Option<Bytes>],
        format: Format,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<Vec<u8>>> {
        Session::call(self, function, formats, args, format, sink).await
    }

    fn close_statement(&mut self, name: &str) {
        Session::close_statement(self, name);
    }

    fn close_portal(&mut self, name: &str) {
        Session::close_portal(self, name);
    }

    async fn sync(&mut self, failed: bool, sink: &mut dyn ResultSink) -> Result<()> {
        Session::sync(self, failed, sink).await
    }

    async fn copy_data(&mut self, data: &[u8]) -> Result<()> {
        Session::copy_data(self, data).await
    }

    async fn copy_done(&mut self, sink: &mut dyn ResultSink) -> Result<Outcome> {
        Session::copy_done(self, sink).await
    }

    async fn stream_changes(&mut self, sink: &mut dyn ResultSink) -> Result<()> {
        Session::stream_changes(self, sink).await
    }

    async fn copy_fail(&mut self, message: &str) -> SqlError {
        Session::copy_fail(self, message).await
    }

    async fn close(&mut self) {
        Session::close(self).await;
    }
}
