//! Connections: PostgreSQL's protocol between a socket and a session.
//!
//! A connection is one task on a [`thread`] of its own, and a statement runs on it: a message is read, decoded ([`frontend`]),
//! handed to the session ([`backend`]) whose output is encoded straight into the write buffer
//! ([`output`]), and one write answers the pipeline. So a round trip costs one read and one write
//! and crosses no thread. While a statement waits, [`watch`] reads ahead ([`reader`]) and looks for
//! what should end it. [`listener`] accepts, [`registry`] knows all connections. Before a session come [`door`], [`startup`]
//! (what the client wants), [`authentication`] (who it is), and [`gate`], which opens with the database.
//!
//! The loop is our own because pgwire's awaits its handler before it reads again and flushes after
//! every message (DESIGN §6); pgwire encodes and decodes the messages of the startup.

mod authentication;
pub mod backend;
pub mod door;
mod frontend;
pub mod gate;
pub mod listener;
mod notice_relay;
mod output;
mod pause;
mod reader;
pub mod registry;
mod scram;
mod startup;
pub mod thread;
mod watch;

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use cairn_sql::session::{Outcome, ResultSink, TransactionStatus};
use cairn_sql::{SqlError, SqlState};
use cairn_txn::CancelToken;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, timeout_at};

use backend::Backend;
use frontend::{Bind, Call, Frame, Message, Target};
use output::Output;
use pause::Pauses;
pub use reader::Budget;
use reader::{End, Incoming, Reader};
use registry::{Handle, Phase};
use watch::{Cause, Pace, Watch};

/// Why a connection ends.
#[derive(Debug)]
enum Ending {
    /// The client said goodbye or is gone.
    Quiet,
    /// The client is told.
    Fatal(SqlError),
}

/// How a statement failed.
#[derive(Debug)]
enum Failure {
    /// The client is told and goes on.
    Error(SqlError),
    /// The connection ends.
    Ending(Ending),
}

impl From<Ending> for Failure {
    fn from(ending: Ending) -> Failure {
        Failure::Ending(ending)
    }
}

/// What a wait for the client is part of.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiting {
    /// Between pipelines: idle timeouts run, and the node's end comes at once outside a
    /// transaction.
    Ready,
    /// Within a pipeline.
    Pipeline,
    /// For COPY data: a cancel request ends the wait.
    Copy,
}

/// A connection with a session.
struct Connection<B, R, W> {
    session: B,
    reader: Reader<R>,
    output: Output<W>,
    handle: Arc<Handle>,
    cancel: CancelToken,
    pace: Arc<Pace>,
    pauses: Pauses,
    /// After an error in the extended protocol everything is skipped up to Sync.
    skipping: bool,
    /// Extended messages since the last Sync.
    pipeline: bool,
    /// The pipeline's newest statement, to which an error's position refers; see [`text_of`].
    statement: Bytes,
}

impl<B, R, W> Connection<B, R, W>
where
    B: Backend,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    fn new(mut session: B, reader: Reader<R>, output: Output<W>, handle: Arc<Handle>) -> Self {
        session.will_settle();
        let cancel = session.cancel_token();
        handle.set_cancel(cancel.clone());
        let terminated = Arc::clone(&handle);
        session.on_terminate(Arc::new(move || terminated.terminate()));
        let notified = Arc::clone(&handle);
        session.on_notification(Arc::new(move || notified.notify()));
        let pace = output.pace();
        cairn_sql::interrupt::set_source(watch::interrupt_source(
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
            pauses: Pauses::default(),
            skipping: false,
            pipeline: false,
            statement: Bytes::new(),
        }
    }

    /// Sends the welcome and serves the client until it leaves.
    async fn serve(&mut self) -> Ending {
        let mut served = self.send().await;
        let ending = loop {
            match served {
                Ok(()) => served = self.step().await,
                Err(ending) => break ending,
            }
        };
        self.session.close().await;
        ending
    }

    /// Takes one message and answers it.
    async fn step(&mut self) -> Result<(), Ending> {
        if self.output.broken().is_some() {
            return Err(Ending::Quiet);
        }
        let waiting = if self.pipeline { Waiting::Pipeline } else { Waiting::Ready };
        let mut frame = match self.next(waiting).await? {
            Some(Incoming::Message(frame)) => frame,
            Some(Incoming::Refused(kind, error)) => return Box::pin(self.refuse(kind, error)).await,
            None => {
                self.tell_notifications();
                return self.send().await;
            }
        };
        let encoding = self.output.encoding();
        let converted = if encoding.converts() { frame.convert(encoding) } else { Ok(()) };
        let message = match converted.and_then(|()| frame.decode()) {
            Ok(message) => message,
            Err(error) if error.state() == SqlState::PROTOCOL_VIOLATION => return Err(Ending::Fatal(error)),
            Err(error) => return Box::pin(self.refuse(frame.kind, error)).await,
        };
        self.answer(&message, &frame).await?;
        drop(message);
        drop(frame);
        self.reader.done();
        Ok(())
    }

    async fn answer(&mut self, message: &Message<'_>, frame: &Frame) -> Result<(), Ending> {
        match message {
            Message::Terminate => Err(Ending::Quiet),
            Message::Password => Err(Ending::Fatal(frontend::violation("invalid frontend message type 112"))),
            // What is left of a COPY that failed.
            Message::CopyData(_) | Message::CopyDone | Message::CopyFail { .. } => Ok(()),
            _ if self.skipping && !matches!(message, Message::Sync | Message::Flush) => Ok(()),
            Message::Query { sql } => {
                self.begin();
                self.statement = text_of(frame, sql);
                let result = Box::pin(self.query(sql)).await;
                self.finish_simple(result).await
            }
            Message::FunctionCall(call) => {
                self.begin();
                let result = Box::pin(self.call(call)).await;
                self.finish_simple(result).await
            }
            Message::Sync => {
                if !self.pipeline {
                    self.begin();
                }
                self.sync().await
            }
            Message::Flush => self.send().await,
            message => {
                if !self.pipeline {
                    self.begin();
                    self.pipeline = true;
                }
                let result = self.extended(message, frame).await;
                self.finish_extended(result).await
            }
        }
    }

    /// A new statement or pipeline begins: a cancel request that came before it is late.
    fn begin(&mut self) {
        self.cancel.reset();
    }

    async fn query(&mut self, sql: &str) -> Result<(), Failure> {
        let (result, cause) = {
            let watch = watching(&self.session, &self.handle, &self.cancel, &self.pace);
            let statement = pin!(self.session.simple_query(sql, &mut self.output));
            watch::run(statement, &mut self.reader, watch).await
        };
        let outcome = self.settle(result, cause)?;
        self.copy_in(outcome).await
    }

    async fn call(&mut self, call: &Call) -> Result<(), Failure> {
        let Call { function, formats, args, result_format } = call;
        let (result, cause) = {
            let watch = watching(&self.session, &self.handle, &self.cancel, &self.pace);
            let called = self.session.call(*function, formats, args, *result_format, &mut self.output);
            watch::run(pin!(called), &mut self.reader, watch).await
        };
        let value = self.settle(result, cause)?;
        self.output.function_result(value.as_deref());
        Ok(())
    }

    async fn extended(&mut self, message: &Message<'_>, frame: &Frame) -> Result<(), Failure> {
        let watch = watching(&self.session, &self.handle, &self.cancel, &self.pace);
        match message {
            Message::Parse { name, sql, types } => {
                self.statement = text_of(frame, sql);
                let (result, cause) = {
                    let statement = pin!(self.session.parse(name, sql, types));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.settle(result, cause)?;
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
                self.settle(result, cause)?;
                self.output.bind_complete();
            }
            Message::Describe { target: Target::Statement, name } => {
                let (result, cause) = {
                    let statement = pin!(self.session.describe_statement(name, &mut self.output));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.settle(result, cause)?;
            }
            Message::Describe { target: Target::Portal, name } => {
                let (result, cause) = {
                    let statement = pin!(self.session.describe_portal(name, &mut self.output));
                    watch::run(statement, &mut self.reader, watch).await
                };
                self.settle(result, cause)?;
            }
            Message::Execute { portal, max_rows } => {
                let (result, cause) = {
                    let statement = pin!(self.session.execute(portal, *max_rows, &mut self.output));
                    watch::run(statement, &mut self.reader, watch).await
                };
                let outcome = self.settle(result, cause)?;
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
            _ => unreachable!("the other messages are answered by the caller"),
        }
        Ok(())
    }

    /// Feeds COPY FROM STDIN until the client ends it or it fails.
    async fn copy_in(&mut self, mut outcome: Outcome) -> Result<(), Failure> {
        // One statement, however many messages it takes and however long the client lets it wait.
        let deadline = self.session.statement_timeout().map(|timeout| Instant::now() + timeout);
        let mut joined = Vec::new();
        while outcome == Outcome::CopyIn {
            self.send().await?;
            outcome = loop {
                let incoming = match deadline {
                    None => self.next(Waiting::Copy).await,
                    Some(deadline) => match timeout_at(deadline, self.next(Waiting::Copy)).await {
                        Ok(incoming) if Instant::now() < deadline => incoming,
                        _ => {
                            let error = SqlError::statement_timeout();
                            self.session.copy_fail(error.message()).await;
                            return Err(Failure::Error(error));
                        }
                    },
                };
                let mut frame = match incoming {
                    Ok(Some(Incoming::Message(frame))) => frame,
                    Ok(None) => continue,
                    Ok(Some(Incoming::Refused(_, error))) => {
                        self.session.copy_fail(error.message()).await;
                        return Err(Failure::Error(error));
                    }
                    Err(Ending::Fatal(error)) if error.state() == SqlState::QUERY_CANCELED => {
                        self.session.copy_fail(error.message()).await;
                        return Err(Failure::Error(error));
                    }
                    Err(ending) => return Err(Failure::Ending(ending)),
                };
                let encoding = self.output.encoding();
                let converted = if encoding.converts() { frame.convert(encoding) } else { Ok(()) };
                let message = converted
                    .and_then(|()| frame.decode())
                    .map_err(|error| Failure::Ending(Ending::Fatal(error)))?;
                let mut watch = watching(&self.session, &self.handle, &self.cancel, &self.pace);
                watch.timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
                match message {
                    Message::CopyData(data) => {
                        let is_joined = self.reader.join_copy_data(data, &mut joined);
                        let data = if is_joined { &joined[..] } else { data };
                        let (result, cause) = {
                            let statement = pin!(self.session.copy_data(data));
                            watch::run(statement, &mut self.reader, watch).await
                        };
                        drop(frame);
                        self.reader.done();
                        self.settle(result, cause)?;
                    }
                    Message::CopyDone => {
                        let (result, cause) = {
                            let statement = pin!(self.session.copy_done(&mut self.output));
                            watch::run(statement, &mut self.reader, watch).await
                        };
                        break self.settle(result, cause)?;
                    }
                    Message::CopyFail { message } => {
                        return Err(Failure::Error(self.session.copy_fail(message).await));
                    }
                    Message::Flush | Message::Sync => {}
                    Message::Terminate => return Err(Failure::Ending(Ending::Quiet)),
                    _ => {
                        let message =
                            format!("unexpected message type 0x{:02X} during COPY from stdin", frame.kind);
                        self.session.copy_fail(&message).await;
                        return Err(Failure::Error(SqlError::new(SqlState::PROTOCOL_VIOLATION, message)));
                    }
                }
            };
        }
        Ok(())
    }

    async fn sync(&mut self) -> Result<(), Ending> {
        let failed = std::mem::take(&mut self.skipping);
        self.pipeline = false;
        let (result, cause) = {
            let watch = watching(&self.session, &self.handle, &self.cancel, &self.pace);
            let statement = pin!(self.session.sync(failed, &mut self.output));
            watch::run(statement, &mut self.reader, watch).await
        };
        let result = self.settle(result, cause);
        self.finish_simple(result).await
    }

    /// Answers a message that was not even tried.
    async fn refuse(&mut self, kind: u8, error: SqlError) -> Result<(), Ending> {
        match kind {
            b'd' => Ok(()),
            _ if self.skipping => Ok(()),
            b'Q' | b'F' => {
                self.begin();
                // The session has not seen the error: an open transaction fails all the same.
                let failed = self.session.sync(true, &mut self.output).await;
                self.finish_simple(failed.and(Err(error)).map_err(Failure::Error)).await
            }
            _ => {
                self.pipeline = true;
                self.finish_extended(Err(Failure::Error(error))).await
            }
        }
    }

    /// Ends a simple query or a pipeline: ReadyForQuery, all sent.
    async fn finish_simple(&mut self, result: Result<(), Failure>) -> Result<(), Ending> {
        match result {
            Ok(()) => {}
            Err(Failure::Error(error)) => self.report(&error),
            Err(Failure::Ending(ending)) => return Err(ending),
        }
        self.statement = Bytes::new();
        self.tell_notifications();
        self.output.ready_for_query(self.session.status());
        let Connection { session, output, .. } = self;
        let mut sending = pin!(output.send());
        let sent = poll_fn(|cx| Poll::Ready(sending.as_mut().poll(cx))).await;
        // Others may wait for it: it does not wait for a client who does not read.
        session.settle().await;
        let sent = match sent {
            Poll::Ready(sent) => sent,
            Poll::Pending => sending.await,
        };
        sent.map_err(|_| Ending::Quiet)
    }

    /// Ends a message of the extended protocol. An error is sent at once, because the client may
    /// wait for it before it sends Sync; other responses wait for the end of the pipeline.
    async fn finish_extended(&mut self, result: Result<(), Failure>) -> Result<(), Ending> {
        match result {
            Ok(()) => {}
            Err(Failure::Error(error)) => {
                self.report(&error);
                self.skipping = true;
            }
            Err(Failure::Ending(ending)) => return Err(ending),
        }
        let must_send = self.skipping || self.output.is_full();
        // Others wait for what a COMMIT has left, the log among them: only for an answer that is sent at once is it put off.
        if must_send || !self.reader.sees_sync() {
            self.session.settle().await;
        }
        if must_send {
            return self.send().await;
        }
        Ok(())
    }

    fn report(&mut self, error: &SqlError) {
        let statement = std::str::from_utf8(&self.statement).unwrap_or_default();
        self.output.error("ERROR", error, statement);
    }

    /// Adds what there is of notifications, which a client gets between transactions.
    fn tell_notifications(&mut self) {
        if self.handle.is_notified() && self.session.status() == TransactionStatus::Idle {
            self.handle.heed_notification();
            self.session.notifications(&mut self.output);
        }
    }

    /// Sends what is buffered, unless the client is gone.
    async fn send(&mut self) -> Result<(), Ending> {
        self.output.send().await.map_err(|_| Ending::Quiet)
    }

    /// Puts together what a statement returned and why it was told to end.
    fn settle<T>(&mut self, result: Result<T, SqlError>, cause: Option<Cause>) -> Result<T, Failure> {
        let result = match self.output.take_refused() {
            Some(error) => Err(error),
            None => result,
        };
        let error = match result {
            Ok(value) => {
                if cause.is_some() {
                    // It was done first; the next one is not to be hit instead.
                    self.cancel.reset();
                }
                return Ok(value);
            }
            Err(error) => error,
        };
        if self.output.broken().is_some() {
            return Err(Failure::Ending(Ending::Quiet));
        }
        Err(match cause {
            Some(Cause::Gone) => Failure::Ending(Ending::Quiet),
            Some(Cause::Shutdown) => Failure::Ending(Ending::Fatal(admin_shutdown())),
            Some(Cause::Timeout) if error.state() == SqlState::QUERY_CANCELED => {
                Failure::Error(SqlError::statement_timeout())
            }
            // The session must not go on.
            _ if error.state() == SqlState::ADMIN_SHUTDOWN => Failure::Ending(Ending::Fatal(error)),
            _ => Failure::Error(error),
        })
    }

    /// The next message. `None`: the client, which is idle, is to be told of notifications first.
    async fn next(&mut self, waiting: Waiting) -> Result<Option<Incoming>, Ending> {
        let Connection { session, reader, handle, cancel, pauses, .. } = self;
        let idle = match waiting {
            Waiting::Ready => session.idle_timeout(),
            Waiting::Pipeline | Waiting::Copy => None,
        };
        let mut idle = pin!(idle.map(sleep));
        let mut canceled = pin!((waiting == Waiting::Copy).then(|| cancel.canceled()));
        let in_transaction = session.status() != TransactionStatus::Idle;
        let heeds_pauses = waiting == Waiting::Ready && in_transaction && session.heeds_pauses();
        let mut poll = |cx: &mut Context<'_>, pauses: &mut Pauses| {
            let phase = handle.phase();
            loop {
                match phase {
                    Phase::Serving => {}
                    Phase::Draining if waiting != Waiting::Ready || in_transaction => {}
                    Phase::Draining | Phase::Killed => {
                        return Poll::Ready(Err(Ending::Fatal(admin_shutdown())));
                    }
                }
                match reader.take() {
                    Ok(Some(incoming)) => {
                        pauses.begin_anew();
                        return Poll::Ready(Ok(Some(incoming)));
                    }
                    Ok(None) => {}
                    Err(violation) => return Poll::Ready(Err(Ending::Fatal(violation))),
                }
                match reader.end() {
                    None => {}
                    Some(End::Closed) => return Poll::Ready(Err(Ending::Quiet)),
                    Some(End::Broken(error)) => {
                        tracing::debug!(session = handle.id(), %error, "connection broke");
                        return Poll::Ready(Err(Ending::Quiet));
                    }
                }
                if reader.poll_fill(cx).is_pending() {
                    break;
                }
            }
            handle.watch(cx.waker());
            if waiting == Waiting::Ready && !in_transaction && handle.is_notified() {
                return Poll::Ready(Ok(None));
            }
            if let Some(canceled) = canceled.as_mut().as_pin_mut()
                && canceled.poll(cx).is_ready()
            {
                let message = "canceling statement due to user request";
                return Poll::Ready(Err(Ending::Fatal(SqlError::new(SqlState::QUERY_CANCELED, message))));
            }
            if let Some(idle) = idle.as_mut().as_pin_mut()
                && idle.poll(cx).is_ready()
            {
                return Poll::Ready(Err(Ending::Fatal(idle_timeout(in_transaction))));
            }
            if heeds_pauses && pauses.poll_pause(cx).is_ready() {
                return Poll::Ready(Ok(None));
            }
            // The phase may have changed between the look at it and the registration.
            if handle.phase() != phase {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        };
        loop {
            match poll_fn(|cx| poll(cx, pauses)).await {
                Ok(None) if heeds_pauses => {}
                next => return next,
            }
            if !Box::pin(session.heed_pause()).await {
                pauses.begin_anew();
            }
        }
    }
}

/// What to watch while `session` runs a statement.
fn watching<'a, B: Backend>(
    session: &B,
    handle: &'a Handle,
    cancel: &'a CancelToken,
    pace: &'a Pace,
) -> Watch<'a> {
    Watch { handle, cancel, timeout: session.statement_timeout(), pace }
}

/// The part of a frame that holds `text`, to find positions in it. In ASCII a position is known
/// without it.
fn text_of(frame: &Frame, text: &str) -> Bytes {
    if text.is_ascii() { Bytes::new() } else { frame.body.slice_ref(text.as_bytes()) }
}

fn admin_shutdown() -> SqlError {
    SqlError::new(SqlState::ADMIN_SHUTDOWN, "terminating connection due to administrator command")
}

fn idle_timeout(in_transaction: bool) -> SqlError {
    if in_transaction {
        let message = "terminating connection due to idle-in-transaction timeout";
        SqlError::new(SqlState::IDLE_IN_TRANSACTION_TIMEOUT, message)
    } else {
        SqlError::new(SqlState::IDLE_SESSION_TIMEOUT, "terminating connection due to idle-session timeout")
    }
}

#[cfg(test)]
mod tests {
    use cairn_sql::session::Session;
    use tokio::io::{ReadHalf, WriteHalf};

    use super::*;
    use crate::tls::Stream;

    type Served = Connection<Session, ReadHalf<Stream>, WriteHalf<Stream>>;

    /// Bytes of the future that a function returns.
    fn returned<A, F: Future>(_: impl FnOnce(A) -> F) -> usize {
        size_of::<F>()
    }

    /// A future is moved as a whole into the one that awaits it, at every level. With room in it for what hardly ever
    /// happens that was 100 KB for each message, and an eighth of the processor's time. Such things are boxed.
    #[test]
    fn what_each_message_moves_is_small() {
        let size = returned(|connection: &'static mut Served| connection.step());
        assert!(size <= 3_000, "{size}");
    }
}
