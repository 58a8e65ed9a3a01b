//! Client connections: the PostgreSQL wire protocol between a socket and a SQL session.
//!
//! Each connection is one task on its own [`thread`], which also executes its statements. A message
//! is read, decoded ([`frontend`]) and passed to the session ([`backend`]). The session's output is
//! encoded directly into the write buffer ([`output`]), and one write responds to the whole
//! pipeline. A round trip therefore costs one read and one write, with no hand-off between threads.
//! While a statement is waiting, [`watch`] reads ahead ([`reader`]) and checks for a disconnect, a
//! timeout or a shutdown.
//!
//! [`listener`] accepts connections and [`registry`] tracks them. Before a session starts,
//! [`handshake`] negotiates TLS, reads the startup message ([`startup`]) and authenticates the
//! client ([`auth`]). [`readiness`] rejects clients until the database is open.
//!
//! We use our own message loop because pgwire's does not read while its handler runs, and flushes
//! after every message. pgwire decodes the startup packets and encodes the infrequent backend
//! messages; see `frontend` and `output`.

pub(crate) mod admission;
pub(crate) mod auth;
pub mod backend;
mod copy_both;
mod frontend;
pub mod handshake;
mod idle;
pub mod in_process;
pub mod listener;
mod notice_relay;
mod output;
mod reader;
pub mod readiness;
pub mod registry;
mod startup;
mod tcp;
pub mod thread;
mod thread_memory;
pub(crate) mod unauthenticated;
mod watch;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_sql::session::{Outcome, ResultSink, TimeoutKind, TransactionStatus};
use cairn_sql::{SqlError, SqlState};
use cairn_txn::CancelToken;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use backend::Backend;
use frontend::{Bind, Call, Frame, Message, Target};
use idle::IdleDetector;
use output::Output;
pub use reader::MessageBudget;
use reader::{EndOfInput, Incoming, MAX_BLOCKING_WAIT, Reader};
use registry::{ConnectionHandle, ShutdownPhase};
use watch::{InterruptCause, InterruptConditions, StatementTimer};

/// How long a draining node keeps a session after the end of its transaction, unless the client
/// resets it earlier. A pool resets a connection before it returns to the application, and some
/// report a failure of that as the result of the transaction, although it has committed.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for closing a connection.
#[derive(Debug)]
enum CloseReason {
    /// The client sent Terminate or disconnected, so there is nothing to report.
    ClientGone,
    /// The error is sent to the client with severity FATAL.
    Fatal(SqlError),
}

#[derive(Debug)]
enum StatementFailure {
    /// The error is reported and the connection continues.
    Error(SqlError),
    /// The connection must be closed.
    Close(CloseReason),
}

impl From<CloseReason> for StatementFailure {
    fn from(close_reason: CloseReason) -> StatementFailure {
        StatementFailure::Close(close_reason)
    }
}

/// The protocol state in which the connection waits for the next message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitState {
    /// Between pipelines. Idle timeouts apply, and a drain closes the connection unless it is in a
    /// transaction; see [`RESET_TIMEOUT`].
    Ready,
    /// Inside an extended-protocol pipeline, before Sync.
    Pipeline,
    /// Waiting for COPY data. A cancel request ends the wait.
    Copy,
}

/// The message loop of an authenticated connection.
struct Connection<B, R, W> {
    session: B,
    reader: Reader<R>,
    output: Output<W>,
    handle: Arc<ConnectionHandle>,
    cancel: CancelToken,
    pace: Arc<StatementTimer>,
    idle_detector: IdleDetector,
    /// When a drain closes the connection. Later transactions move it only if the client is known
    /// to reset its session. Other busy clients would hold up the drain for nothing.
    drain_deadline: Option<Instant>,
    /// Set after an error in the extended protocol: messages are ignored until Sync.
    skip_until_sync: bool,
    /// True if extended-protocol messages have arrived since the last Sync.
    in_pipeline: bool,
    /// Text of the pipeline's latest statement, for computing error positions; see
    /// [`statement_text`].
    statement: Bytes,
}

impl<B, R, W> Connection<B, R, W>
where
    B: Backend,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    fn new(mut session: B, reader: Reader<R>, output: Output<W>, handle: Arc<ConnectionHandle>) -> Self {
        session.defer_post_commit();
        let cancel = session.cancel_token();
        handle.set_cancel(cancel.clone());
        let terminated = Arc::clone(&handle);
        session.on_terminate(Arc::new(move || terminated.terminate()));
        let notified = Arc::clone(&handle);
        session.on_notification(Arc::new(move || notified.notify()));
        let pace = output.statement_timer();
        cairn_sql_types::interrupt::set_source(watch::interrupt_source(
            handle.clone(),
            cancel.clone(),
            pace.clone(),
        ));
        Connection {
            session,
            reader,
            output,
            handle,
            cancel,
            pace,
            idle_detector: IdleDetector::default(),
            drain_deadline: None,
            skip_until_sync: false,
            in_pipeline: false,
            statement: Bytes::new(),
        }
    }

    /// Flushes the startup response and serves the client until the connection closes.
    async fn serve(&mut self) -> CloseReason {
        let mut result = self.send().await;
        let close_reason = loop {
            match result {
                Ok(()) => result = self.step().await,
                Err(close_reason) => break close_reason,
            }
        };
        if let CloseReason::Fatal(error) = &close_reason {
            self.session.log_error(error, true);
        }
        self.session.close().await;
        close_reason
    }

    /// Reads and handles one message.
    async fn step(&mut self) -> Result<(), CloseReason> {
        if self.output.io_error().is_some() {
            return Err(CloseReason::ClientGone);
        }
        let wait_state = if self.in_pipeline { WaitState::Pipeline } else { WaitState::Ready };
        let mut frame = match self.next_message(wait_state).await? {
            Some(Incoming::Message(frame)) => frame,
            Some(Incoming::Rejected(kind, error)) => return Box::pin(self.reject_message(kind, error)).await,
            None => {
                self.append_notifications();
                return self.send().await;
            }
        };
        let encoding = self.output.encoding();
        let converted = if encoding.needs_conversion() { frame.convert_to_utf8(encoding) } else { Ok(()) };
        let message = match converted.and_then(|()| frame.decode()) {
            Ok(message) => message,
            Err(error) if error.state() == SqlState::PROTOCOL_VIOLATION => {
                return Err(CloseReason::Fatal(error));
            }
            Err(error) => return Box::pin(self.reject_message(frame.kind, error)).await,
        };
        self.dispatch(&message, &frame).await?;
        drop(message);
        drop(frame);
        self.reader.finish_message();
        Ok(())
    }

    async fn dispatch(&mut self, message: &Message<'_>, frame: &Frame) -> Result<(), CloseReason> {
        match message {
            Message::Terminate => Err(CloseReason::ClientGone),
            Message::Password => {
                Err(CloseReason::Fatal(frontend::protocol_violation("invalid frontend message type 112")))
            }
            // Ignore the remaining messages of a failed COPY.
            Message::CopyData(_) | Message::CopyDone | Message::CopyFail { .. } => Ok(()),
            _ if self.skip_until_sync && !matches!(message, Message::Sync | Message::Flush) => Ok(()),
            Message::Query { sql } => {
                self.begin_request();
                self.statement = statement_text(frame, sql);
                let result = Box::pin(self.query(sql)).await;
                self.finish_simple(result).await
            }
            Message::FunctionCall(call) => {
                self.begin_request();
                let result = Box::pin(self.call(call)).await;
                self.finish_simple(result).await
            }
            Message::Sync => {
                if !self.in_pipeline {
                    self.begin_request();
                }
                self.sync().await
            }
            Message::Flush => self.send().await,
            message => {
                if !self.in_pipeline {
                    self.begin_request();
                    self.in_pipeline = true;
                }
                let result = self.handle_extended(message, frame).await;
                self.finish_extended(result).await
            }
        }
    }

    /// Starts a statement or pipeline. Discards any cancel request that arrived before it.
    fn begin_request(&mut self) {
        admission::begin_request();
        self.cancel.reset();
    }

    async fn query(&mut self, sql: &str) -> Result<(), StatementFailure> {
        let (result, cause) = {
            let watch = interrupt_conditions(&self.session, &self.handle, &self.cancel, &self.pace);
            let statement = pin!(self.session.simple_query(sql, &mut self.output));
            watch::run(statement, &mut self.reader, watch).await
        };
        match self.resolve_result(result, cause)? {
            Outcome::CopyBoth => Box::pin(self.copy_both()).await,
            outcome => self.copy_in(outcome).await,
        }
    }

    async fn call(&mut self, call: &Call) -> Result<(), StatementFailure> {
        let Call { function, formats, args, result_format } = call;
        let (result, cause) = {
            let watch = interrupt_conditions(&self.session, &self.handle, &self.cancel, &self.pace);
            let called = self.session.call(*function, formats, args, *result_format, &mut self.output);
            watch::run(pin!(called), &mut self.reader, watch).await
        };
        let value = self.resolve_result(result, cause)?;
        self.output.function_result(value.as_deref());
        Ok(())
    }

    async fn handle_extended(
        &mut self,
        message: &Message<'_>,
        frame: &Frame,
    ) -> Result<(), StatementFailure> {
        let watch = interrupt_conditions(&self.session, &self.handle, &self.cancel, &self.pace);
        match message {
            Message::Parse { name, sql, types } => {
                self.statement = statement_text(frame, sql);
                let (result, cause) = {
                    let statement = pin!(self.session.parse(name, sql, types));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.resolve_result(result, cause)?;
                self.output.parse_complete();
            }
            Message::Bind(Bind { portal, statement, parameter_formats, parameters, result_formats }) => {
                let (result, cause) = {
                    let statement = pin!(self.session.bind(
                        portal,
                        statement,
                        parameter_formats,
                        parameters,
                        result_formats
                    ));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.resolve_result(result, cause)?;
                self.output.bind_complete();
            }
            Message::Describe { target: Target::Statement, name } => {
                let (result, cause) = {
                    let statement = pin!(self.session.describe_statement(name, &mut self.output));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.resolve_result(result, cause)?;
            }
            Message::Describe { target: Target::Portal, name } => {
                let (result, cause) = {
                    let statement = pin!(self.session.describe_portal(name, &mut self.output));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.resolve_result(result, cause)?;
            }
            Message::Execute { portal, max_rows } => {
                self.session.set_sync_follows(self.reader.next_is_sync());
                let (result, cause) = {
                    let statement = pin!(self.session.execute(portal, *max_rows, &mut self.output));
                    watch::run(statement, &mut self.reader, watch).await
                };
                let outcome = self.resolve_result(result, cause)?;
                if outcome == Outcome::CopyIn {
                    Box::pin(self.copy_in(outcome)).await?;
                }
            }
            Message::Close { target, name } => {
                match target {
                    Target::Statement => self.session.close_statement(name),
                    Target::Portal => self.session.close_portal(name),
                }
                self.output.close_complete();
            }
            _ => unreachable!("the caller handles the other messages"),
        }
        Ok(())
    }

    /// Passes COPY FROM STDIN data to the session until the client ends the COPY or it fails.
    async fn copy_in(&mut self, mut outcome: Outcome) -> Result<(), StatementFailure> {
        // The statement timeout covers the whole COPY, including the time spent waiting for the
        // client.
        let deadline =
            self.session.statement_timeout().map(|limit| (Instant::now() + limit.duration, limit.kind));
        let mut joined = Vec::new();
        while outcome == Outcome::CopyIn {
            self.send().await?;
            outcome = loop {
                if let Some(delay) = admission::charge_request() {
                    tokio::time::sleep(delay).await;
                }
                let incoming = match deadline {
                    None => self.next_message(WaitState::Copy).await,
                    Some((deadline, kind)) => {
                        match timeout_at(deadline, self.next_message(WaitState::Copy)).await {
                            Ok(incoming) if Instant::now() < deadline => incoming,
                            _ => {
                                self.session.copy_fail(kind.error().message()).await;
                                return Err(timeout_failure(kind));
                            }
                        }
                    }
                };
                let mut frame = match incoming {
                    Ok(Some(Incoming::Message(frame))) => frame,
                    Ok(None) => continue,
                    Ok(Some(Incoming::Rejected(_, error))) => {
                        self.session.copy_fail(error.message()).await;
                        return Err(StatementFailure::Error(error));
                    }
                    Err(CloseReason::Fatal(error)) if error.state() == SqlState::QUERY_CANCELED => {
                        self.session.copy_fail(error.message()).await;
                        return Err(StatementFailure::Error(error));
                    }
                    Err(close_reason) => return Err(StatementFailure::Close(close_reason)),
                };
                let encoding = self.output.encoding();
                let converted =
                    if encoding.needs_conversion() { frame.convert_to_utf8(encoding) } else { Ok(()) };
                let message = converted
                    .and_then(|()| frame.decode())
                    .map_err(|error| StatementFailure::Close(CloseReason::Fatal(error)))?;
                let mut watch = interrupt_conditions(&self.session, &self.handle, &self.cancel, &self.pace);
                watch.timeout =
                    deadline.map(|(at, kind)| kind.after(at.saturating_duration_since(Instant::now())));
                match message {
                    Message::CopyData(data) => {
                        let is_joined = self.reader.join_copy_data(data, &mut joined);
                        let data = if is_joined { &joined[..] } else { data };
                        let (result, cause) = {
                            let statement = pin!(self.session.copy_data(data));
                            watch::run(statement, &mut self.reader, watch).await
                        };
                        drop(frame);
                        self.reader.finish_message();
                        self.resolve_result(result, cause)?;
                    }
                    Message::CopyDone => {
                        let (result, cause) = {
                            let statement = pin!(self.session.copy_done(&mut self.output));
                            watch::run(statement, &mut self.reader, watch).await
                        };
                        break self.resolve_result(result, cause)?;
                    }
                    Message::CopyFail { message } => {
                        return Err(StatementFailure::Error(self.session.copy_fail(message).await));
                    }
                    Message::Flush | Message::Sync => {}
                    Message::Terminate => return Err(StatementFailure::Close(CloseReason::ClientGone)),
                    _ => {
                        let message =
                            format!("unexpected message type 0x{:02X} during COPY from stdin", frame.kind);
                        self.session.copy_fail(&message).await;
                        return Err(StatementFailure::Error(SqlError::new(
                            SqlState::PROTOCOL_VIOLATION,
                            message,
                        )));
                    }
                }
            };
        }
        Ok(())
    }

    async fn sync(&mut self) -> Result<(), CloseReason> {
        let failed = std::mem::take(&mut self.skip_until_sync);
        self.in_pipeline = false;
        let (result, cause) = {
            let watch = interrupt_conditions(&self.session, &self.handle, &self.cancel, &self.pace);
            let statement = pin!(self.session.sync(failed, &mut self.output));
            watch::run(statement, &mut self.reader, watch).await
        };
        let result = self.resolve_result(result, cause);
        self.finish_simple(result).await
    }

    /// Reports an error for a message that was rejected before it reached the session.
    async fn reject_message(&mut self, kind: u8, error: SqlError) -> Result<(), CloseReason> {
        match kind {
            b'd' => Ok(()),
            _ if self.skip_until_sync => Ok(()),
            b'Q' | b'F' => {
                self.cancel.reset();
                // The session has not seen the error, but an open transaction must still be
                // aborted.
                let failed = self.session.sync(true, &mut self.output).await;
                self.finish_simple(failed.and(Err(error)).map_err(StatementFailure::Error)).await
            }
            _ => {
                self.in_pipeline = true;
                self.finish_extended(Err(StatementFailure::Error(error))).await
            }
        }
    }

    /// Completes a simple query or a pipeline: sends ReadyForQuery and flushes the output.
    async fn finish_simple(&mut self, result: Result<(), StatementFailure>) -> Result<(), CloseReason> {
        match result {
            Ok(()) => {}
            Err(StatementFailure::Error(error)) => self.report(&error),
            Err(StatementFailure::Close(close_reason)) => return Err(close_reason),
        }
        self.statement = Bytes::new();
        self.append_notifications();
        self.output.ready_for_query(self.session.status());
        let Connection { session, output, .. } = self;
        let mut sending = pin!(output.send());
        let sent = poll_fn(|cx| Poll::Ready(sending.as_mut().poll(cx))).await;
        // Other transactions may be waiting for the post-commit work, so run it after one attempt
        // to send. It must not wait for a client that is not reading.
        session.run_post_commit().await;
        let sent = match sent {
            Poll::Ready(sent) => sent,
            Poll::Pending => sending.await,
        };
        sent.map_err(|_| CloseReason::ClientGone)
    }

    /// Ends a message of the extended protocol. An error is sent at once, because the client may
    /// wait for it before it sends Sync; other responses wait for the end of the pipeline.
    async fn finish_extended(&mut self, result: Result<(), StatementFailure>) -> Result<(), CloseReason> {
        match result {
            Ok(()) => {}
            Err(StatementFailure::Error(error)) => {
                self.report(&error);
                self.skip_until_sync = true;
            }
            Err(StatementFailure::Close(close_reason)) => return Err(close_reason),
        }
        let must_send = self.skip_until_sync || self.output.is_full();
        // Other transactions and the log wait for a COMMIT's post-commit work. Defer it only if a
        // Sync is already buffered, in which case the response is about to be sent.
        if must_send || !self.reader.next_is_sync() {
            self.session.run_post_commit().await;
        }
        if must_send {
            return self.send().await;
        }
        Ok(())
    }

    fn report(&mut self, error: &SqlError) {
        self.session.log_error(error, false);
        let statement = std::str::from_utf8(&self.statement).unwrap_or_default();
        self.output.error("ERROR", error, statement);
    }

    /// Appends pending LISTEN notifications to the output. They are delivered only between
    /// transactions.
    fn append_notifications(&mut self) {
        if self.handle.is_notified() && self.session.status() == TransactionStatus::Idle {
            self.handle.clear_notified();
            // A blocking read would delay the next notification.
            self.reader.set_blocking(None);
            self.session.notifications(&mut self.output);
        }
    }

    /// Flushes the output. Fails if the client has disconnected.
    async fn send(&mut self) -> Result<(), CloseReason> {
        self.output.send().await.map_err(|_| CloseReason::ClientGone)
    }

    /// Combines a statement's result with the reason, if any, for which it was interrupted.
    fn resolve_result<T>(
        &mut self,
        result: Result<T, SqlError>,
        cause: Option<InterruptCause>,
    ) -> Result<T, StatementFailure> {
        let result = match self.output.take_encode_error() {
            Some(error) => Err(error),
            None => result,
        };
        let error = match result {
            Ok(value) => {
                if cause.is_some() {
                    // The statement finished before the interrupt took effect. Do not cancel the
                    // next one instead.
                    self.cancel.reset();
                }
                return Ok(value);
            }
            Err(error) => error,
        };
        if self.output.io_error().is_some() {
            return Err(StatementFailure::Close(CloseReason::ClientGone));
        }
        Err(match cause {
            Some(InterruptCause::ClientGone) => StatementFailure::Close(CloseReason::ClientGone),
            Some(InterruptCause::Shutdown) => StatementFailure::Close(CloseReason::Fatal(admin_shutdown())),
            Some(InterruptCause::Timeout(kind)) if error.state() == SqlState::QUERY_CANCELED => {
                timeout_failure(kind)
            }
            // A statement that computes without waiting notices the timeout itself.
            _ if self.pace.expired() == Some(TimeoutKind::Transaction) => {
                timeout_failure(TimeoutKind::Transaction)
            }
            // The session was terminated, so close the connection.
            _ if error.state() == SqlState::ADMIN_SHUTDOWN => {
                StatementFailure::Close(CloseReason::Fatal(error))
            }
            _ => StatementFailure::Error(error),
        })
    }

    /// Waits for the next message. Returns `None` if the client is idle and notifications must be
    /// delivered first.
    async fn next_message(&mut self, wait_state: WaitState) -> Result<Option<Incoming>, CloseReason> {
        let Connection { session, reader, output, handle, cancel, idle_detector, drain_deadline, .. } = self;
        let idle = match wait_state {
            WaitState::Ready => session.idle_timeout(),
            WaitState::Pipeline => session.transaction_timeout(),
            WaitState::Copy => None,
        };
        let mut idle_timer = pin!(idle.map(|limit| sleep(limit.duration)));
        let mut canceled = pin!((wait_state == WaitState::Copy).then(|| cancel.canceled()));
        let in_transaction = session.status() != TransactionStatus::Idle;
        let reports_idle = wait_state == WaitState::Ready && in_transaction && session.needs_idle_callback();
        let awaits_reset_since =
            (wait_state == WaitState::Ready && !in_transaction && output.awaits_reset).then(Instant::now);
        if output.was_reset {
            *drain_deadline = None;
        }
        let mut drain_timer = None;
        // No timer fires during a blocking read.
        let may_block = wait_state == WaitState::Ready
            && idle.is_none_or(|limit| limit.duration > 10 * MAX_BLOCKING_WAIT);
        let mut poll = |cx: &mut Context<'_>, idle_detector: &mut IdleDetector| {
            let phase = loop {
                // The session may have been terminated during a blocking read.
                let phase = handle.phase();
                match phase {
                    ShutdownPhase::Serving => {}
                    ShutdownPhase::Draining if wait_state != WaitState::Ready || in_transaction => {}
                    ShutdownPhase::Draining
                        if awaits_reset_since.is_some_and(|since| {
                            let deadline = *drain_deadline.get_or_insert(since + RESET_TIMEOUT);
                            let timer = drain_timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
                            Instant::now() < deadline && timer.as_mut().poll(cx).is_pending()
                        }) => {}
                    ShutdownPhase::Draining | ShutdownPhase::Killed => {
                        return Poll::Ready(Err(CloseReason::Fatal(admin_shutdown())));
                    }
                }
                match reader.take() {
                    Ok(Some(incoming)) => {
                        idle_detector.reset();
                        return Poll::Ready(Ok(Some(incoming)));
                    }
                    Ok(None) => {}
                    Err(violation) => return Poll::Ready(Err(CloseReason::Fatal(violation))),
                }
                match reader.end() {
                    None => {}
                    Some(EndOfInput::Closed) => return Poll::Ready(Err(CloseReason::ClientGone)),
                    Some(EndOfInput::Broken(error)) => {
                        tracing::debug!(session = handle.id(), %error, "connection broke");
                        return Poll::Ready(Err(CloseReason::ClientGone));
                    }
                }
                let filled = if may_block { reader.poll_request(cx) } else { reader.poll_fill(cx) };
                if filled.is_pending() {
                    break phase;
                }
            };
            handle.register_waker(cx.waker());
            if wait_state == WaitState::Ready && !in_transaction && handle.is_notified() {
                return Poll::Ready(Ok(None));
            }
            if let Some(canceled) = canceled.as_mut().as_pin_mut()
                && canceled.poll(cx).is_ready()
            {
                let message = "canceling statement due to user request";
                return Poll::Ready(Err(CloseReason::Fatal(SqlError::new(
                    SqlState::QUERY_CANCELED,
                    message,
                ))));
            }
            if let Some((limit, timer)) = idle.zip(idle_timer.as_mut().as_pin_mut())
                && timer.poll(cx).is_ready()
            {
                return Poll::Ready(Err(CloseReason::Fatal(limit.kind.error())));
            }
            if reports_idle && idle_detector.poll_idle(cx).is_ready() {
                return Poll::Ready(Ok(None));
            }
            // The phase may have changed between reading it and registering the waker.
            if handle.phase() != phase {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        };
        loop {
            match poll_fn(|cx| poll(cx, idle_detector)).await {
                Ok(None) if reports_idle => {}
                next => return next,
            }
            if !Box::pin(session.on_idle_in_transaction()).await {
                idle_detector.reset();
            }
        }
    }
}

/// Returns the conditions to monitor while `session` runs a statement.
fn interrupt_conditions<'a, B: Backend>(
    session: &B,
    handle: &'a ConnectionHandle,
    cancel: &'a CancelToken,
    timer: &'a StatementTimer,
) -> InterruptConditions<'a> {
    InterruptConditions { handle, cancel, timeout: session.statement_timeout(), timer }
}

/// Returns the slice of `frame` that holds `text`, for converting byte offsets to character
/// positions. Returns an empty slice for ASCII text, where the two are equal.
fn statement_text(frame: &Frame, text: &str) -> Bytes {
    if text.is_ascii() { Bytes::new() } else { frame.body.slice_ref(text.as_bytes()) }
}

fn admin_shutdown() -> SqlError {
    SqlError::new(SqlState::ADMIN_SHUTDOWN, "terminating connection due to administrator command")
}

/// Returns the consequence of a time limit that has expired during a statement.
fn timeout_failure(kind: TimeoutKind) -> StatementFailure {
    match kind {
        TimeoutKind::Statement => StatementFailure::Error(kind.error()),
        _ => StatementFailure::Close(CloseReason::Fatal(kind.error())),
    }
}

#[cfg(test)]
mod tests {
    use cairn_sql::session::Session;
    use tokio::io::{ReadHalf, WriteHalf};

    use super::*;
    use crate::tls::Stream;

    type TestConnection = Connection<Session, ReadHalf<Stream>, WriteHalf<Stream>>;

    /// Returns the size in bytes of the future that a function returns.
    fn future_size<A, F: Future>(_: impl FnOnce(A) -> F) -> usize {
        size_of::<F>()
    }

    /// A future is moved whole into its parent at every level of `await`. When rare paths were
    /// inline, that copied 100 kB per message and took an eighth of the CPU time. Such paths must
    /// be boxed.
    #[test]
    fn per_message_future_is_small() {
        let size = future_size(|connection: &'static mut TestConnection| connection.step());
        assert!(size <= 3_000, "{size}");
    }
}
