//! The write half of a connection. Backend messages are encoded into one buffer, which is flushed
//! when a pipeline ends or fails, or when the buffer is full. [`NoticeRelay`] sends notices sooner.
//!
//! The messages that every statement produces are written straight into the buffer. pgwire encodes
//! the others; its message types own their fields, which costs allocations.

use std::borrow::Cow;
use std::future::{poll_fn, ready};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, BytesMut};
use cairn_kv::env::BoxFuture;
use cairn_sql::session::{ResultSink, Severity, Timeout, TransactionStatus};
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_catalog::settings::TcpOptions;
use cairn_sql_exec::copy::Format;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::encoding::{ConversionDirection, Encoding};
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, write_binary, write_text};
use pgwire::messages::Message;
use pgwire::messages::copy::{CopyDone, CopyInResponse, CopyOutResponse};
use pgwire::messages::data::ParameterDescription;
use pgwire::messages::response::{ErrorResponse, NoticeResponse, NotificationResponse};
use pgwire::messages::startup::ParameterStatus;
use tokio::io::AsyncWrite;

use super::notice_relay::NoticeRelay;
use super::registry::ConnectionHandle;
use super::tcp::ClientSocket;
use super::watch::StatementTimer;

/// Buffer size at which the output should be flushed before more is produced.
const FLUSH_THRESHOLD: usize = 64 << 10;

/// Capacity to which an oversized buffer shrinks after a flush.
const RETAINED_CAPACITY: usize = 16 << 10;

/// Largest message that PostgreSQL sends. Only replication streams exceed it.
const MAX_MESSAGE: usize = 0x3fff_fffe;

/// Encodes and buffers the messages to one client.
pub struct Output<W> {
    relay: Arc<NoticeRelay<W>>,
    buffer: Vec<u8>,
    /// Bytes of `buffer` that have already been written.
    written: usize,
    /// Bytes sent before those in `buffer`.
    sent: usize,
    /// Tracks `statement_timeout`, which restarts for each statement of a query string. Statements
    /// re-executed during a retry count against the current statement.
    statement_timer: Arc<StatementTimer>,
    /// Set if a row could not be encoded. The statement then fails with this error.
    encode_error: Option<SqlError>,
    /// Set while the session re-executes statements for a retry. Their output must not be sent.
    is_held: bool,
    /// True if a command has completed, and the latest one was not a reset of the session.
    pub(super) awaits_reset: bool,
    /// True if the session has ever been reset, as by a pool.
    pub(super) was_reset: bool,
    /// See [`ResultSink::set_repeating`].
    is_repeating: bool,
    /// Set while the output ends in an incomplete CopyData message.
    pub(super) is_within_message: bool,
    /// The error that broke the stream. Once set, all output is discarded.
    io_error: Option<io::Error>,
    handle: Arc<ConnectionHandle>,
    /// Settings that affect the text representation of values.
    context: Arc<TextContext>,
    /// The client encoding.
    encoding: Encoding,
    /// `None` if the client is not connected through TCP.
    pub(super) socket: Option<ClientSocket>,
}

impl<W: AsyncWrite + Unpin + Send> Output<W> {
    pub fn new(relay: Arc<NoticeRelay<W>>, handle: Arc<ConnectionHandle>) -> Output<W> {
        Output {
            relay,
            buffer: Vec::with_capacity(RETAINED_CAPACITY / 4),
            written: 0,
            sent: 0,
            statement_timer: Arc::default(),
            encode_error: None,
            is_held: false,
            awaits_reset: false,
            was_reset: false,
            is_repeating: false,
            is_within_message: false,
            io_error: None,
            handle,
            context: Arc::default(),
            encoding: Encoding::default(),
            socket: None,
        }
    }

    /// Returns the client encoding.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    pub fn statement_timer(&self) -> Arc<StatementTimer> {
        Arc::clone(&self.statement_timer)
    }

    /// Returns the error that broke the stream, if any.
    pub fn io_error(&self) -> Option<&io::Error> {
        self.io_error.as_ref()
    }

    /// Takes the error of a row that could not be encoded.
    pub fn take_encode_error(&mut self) -> Option<SqlError> {
        self.encode_error.take()
    }

    /// Discards all unsent output. After a panic, it may end in a partial message.
    pub fn clear(&mut self) {
        self.relay.rewind(self.sent);
        self.buffer.clear();
        self.written = 0;
        (self.encode_error, self.is_held, self.is_repeating) = (None, false, false);
    }

    /// Appends a message without converting its text to the client encoding.
    pub fn put_message(&mut self, message: &impl Message) {
        encode_message(&mut self.buffer, message);
    }

    /// Appends ParseComplete.
    pub fn parse_complete(&mut self) {
        self.buffer.put_slice(b"1\0\0\0\x04");
    }

    /// Appends BindComplete.
    pub fn bind_complete(&mut self) {
        self.buffer.put_slice(b"2\0\0\0\x04");
    }

    /// Appends CloseComplete.
    pub fn close_complete(&mut self) {
        self.buffer.put_slice(b"3\0\0\0\x04");
    }

    /// Appends FunctionCallResponse, which pgwire does not implement.
    pub fn function_result(&mut self, value: Option<&[u8]>) {
        let start = self.begin_message(b'V');
        match value {
            Some(value) => {
                self.buffer.put_u32(value.len() as u32);
                self.buffer.put_slice(value);
            }
            None => self.buffer.put_i32(-1),
        }
        self.end_message(start);
    }

    /// Appends ReadyForQuery.
    pub fn ready_for_query(&mut self, status: TransactionStatus) {
        self.relay.end_request();
        let status = match status {
            TransactionStatus::Idle => b'I',
            TransactionStatus::Active => b'T',
            TransactionStatus::Failed => b'E',
        };
        self.buffer.put_slice(&[b'Z', 0, 0, 0, 5, status]);
    }

    /// Appends an ErrorResponse. `statement` is the text that the error's position refers to.
    pub fn error(&mut self, severity: &str, error: &SqlError, statement: &str) {
        if self.is_within_message {
            // The client would take the error for data, so the connection must close instead.
            tracing::info!(%error, "ended a replication stream within a message");
            self.io_error = Some(io::ErrorKind::ConnectionAborted.into());
        }
        let message = ErrorResponse::new(report_fields(severity, error, statement));
        encode_text_message(&mut self.buffer, &message, 0, self.encoding);
    }

    /// Writes the buffer to the stream.
    pub async fn send(&mut self) -> Result<()> {
        self.sent += self.relay.begin_write(&mut self.buffer, self.sent);
        poll_fn(|cx| self.poll_send(cx)).await
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.io_error.is_none() {
            let mut unsent = &self.buffer[self.written..];
            let progress = self.relay.poll_write_all(cx, &mut unsent);
            self.written = self.buffer.len() - unsent.len();
            match progress {
                Poll::Ready(result) => self.io_error = result.err(),
                // A client that does not read must not block a shutdown or the termination of its
                // session.
                Poll::Pending if self.is_killed(cx) => self.io_error = Some(io::ErrorKind::TimedOut.into()),
                Poll::Pending => return Poll::Pending,
            }
        }
        self.sent += self.buffer.len();
        self.written = 0;
        if self.buffer.capacity() > FLUSH_THRESHOLD + RETAINED_CAPACITY {
            self.buffer = Vec::with_capacity(RETAINED_CAPACITY);
        } else {
            self.buffer.clear();
        }
        Poll::Ready(match (&self.io_error, self.encode_error.take()) {
            (Some(error), _) => Err(connection_failure(error)),
            (None, Some(error)) => Err(error),
            (None, None) => Ok(()),
        })
    }

    /// Returns true if the connection must close now. Otherwise registers to be woken when it must.
    fn is_killed(&self, cx: &Context<'_>) -> bool {
        self.handle.register_waker(cx.waker());
        self.handle.is_killed()
    }

    /// Closes the stream.
    pub async fn shutdown(&mut self) {
        let _ = poll_fn(|cx| self.relay.poll_shutdown(cx)).await;
    }

    fn begin_message(&mut self, kind: u8) -> usize {
        self.buffer.put_u8(kind);
        self.buffer.put_u32(0);
        self.buffer.len() - 4
    }

    fn end_message(&mut self, start: usize) {
        let length = self.buffer.len() - start;
        if length > MAX_MESSAGE {
            self.buffer.truncate(start - 1);
            let message = format!("a message of {length} bytes exceeds the limit of {MAX_MESSAGE} bytes");
            self.encode_error = Some(SqlError::new(SqlState::PROGRAM_LIMIT, message));
            return;
        }
        self.buffer[start..start + 4].copy_from_slice(&(length as u32).to_be_bytes());
    }

    /// Appends the body of a DataRow.
    fn put_values(&mut self, row: &[Datum], columns: &[OutputColumn], formats: &[Format]) -> Result<()> {
        self.buffer.put_u16(row.len() as u16);
        for (i, (datum, column)) in row.iter().zip(columns).enumerate() {
            if matches!(datum, Datum::Null) {
                self.buffer.put_i32(-1);
                continue;
            }
            self.buffer.put_u32(0);
            let value = self.buffer.len();
            match format_of(formats, i) {
                Format::Text => write_text(datum, column.ty, &self.context, &mut self.buffer),
                Format::Binary => write_binary(datum, column.ty, &self.context, &mut self.buffer),
            }
            if self.encoding.needs_conversion() {
                self.convert(value, column.ty.kind, format_of(formats, i))?;
            }
            let length = (self.buffer.len() - value) as u32;
            self.buffer[value - 4..value].copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }

    /// Converts the last value in the buffer, which begins at `start`, to the client encoding.
    #[cold]
    fn convert(&mut self, start: usize, kind: TypeKind, format: Format) -> Result<()> {
        let value = &self.buffer[start..];
        let converted = match format {
            Format::Text => self.encoding.convert_text(value, ConversionDirection::ToClient)?,
            Format::Binary => {
                self.encoding.convert_binary(value, kind, ConversionDirection::ToClient, &self.context)?
            }
        };
        if let Cow::Owned(converted) = converted {
            self.buffer.truncate(start);
            self.buffer.extend(converted);
        }
        Ok(())
    }
}

/// Encodes a FATAL ErrorResponse for a client that has no session.
pub fn encode_fatal(error: &SqlError) -> Vec<u8> {
    let mut buffer = Vec::new();
    encode_message(&mut buffer, &ErrorResponse::new(report_fields("FATAL", error, "")));
    buffer
}

/// Appends a NoticeResponse to `buffer`.
pub fn encode_notice(buffer: &mut Vec<u8>, severity: Severity, notice: &SqlError, encoding: Encoding) {
    let severity = match severity {
        Severity::Notice => "NOTICE",
        Severity::Warning => "WARNING",
        Severity::Info => "INFO",
    };
    encode_text_message(buffer, &NoticeResponse::new(report_fields(severity, notice, "")), 0, encoding);
}

/// Appends a message to `buffer`, with any text in UTF-8.
pub fn encode_message(buffer: &mut Vec<u8>, message: &impl Message) {
    encode_text_message(buffer, message, 0, Encoding::Utf8);
}

/// Appends a message whose body is text from the byte offset `text_start` on, and converts that
/// text to `encoding`.
///
/// pgwire encodes only the body. Its own framing would count the length in UTF-8, and would reject
/// some valid messages, such as a ParameterStatus of more than 30,000 bytes.
fn encode_text_message<M: Message>(buffer: &mut Vec<u8>, message: &M, text_start: usize, encoding: Encoding) {
    let mut body = BytesMut::with_capacity(message.message_length());
    message.encode_body(&mut body).expect("encoding a backend message cannot fail");
    let (binary, text) = body.split_at(text_start);
    let text = match encoding.needs_conversion() {
        true => encoding.encode_lossy(str::from_utf8(text).expect("the fields are strings")),
        false => Cow::Borrowed(text),
    };
    buffer.put_u8(M::message_type().expect("backend messages have a type byte"));
    buffer.put_u32((4 + binary.len() + text.len()) as u32);
    buffer.put_slice(binary);
    buffer.put_slice(&text);
}

/// Returns the fields of an ErrorResponse or a NoticeResponse.
fn report_fields(severity: &str, error: &SqlError, statement: &str) -> Vec<(u8, String)> {
    let fields = error.fields();
    let position = fields.position.map(|byte| character_position(statement, byte).to_string());
    let inner =
        fields.internal_query.as_ref().map(|(byte, text)| character_position(text, *byte).to_string());
    [
        (b'S', Some(severity)),
        (b'V', Some(severity)),
        (b'C', Some(fields.state.as_str())),
        (b'M', Some(&*fields.message)),
        (b'D', fields.detail.as_deref()),
        (b'H', fields.hint.as_deref()),
        (b'P', position.as_deref()),
        (b'p', inner.as_deref()),
        (b'q', fields.internal_query.as_ref().map(|(_, text)| text.as_str())),
        (b'W', fields.context.as_deref()),
        (b's', fields.schema.as_deref()),
        (b't', fields.table.as_deref()),
        (b'c', fields.column.as_deref()),
        (b'd', fields.datatype.as_deref()),
        (b'n', fields.constraint.as_deref()),
        (b'R', fields.routine),
    ]
    .into_iter()
    .filter_map(|(code, value)| Some((code, until_nul(value?).to_owned())))
    .collect()
}

/// Appends a NUL-terminated string.
fn put_text(buffer: &mut Vec<u8>, text: &str, encoding: Encoding) {
    buffer.put_slice(&encoding.encode_lossy(until_nul(text)));
    buffer.put_u8(0);
}

/// Truncates `text` at its first NUL. An embedded NUL would end the field early, and the client
/// would misparse the rest of the message.
fn until_nul(text: &str) -> &str {
    text.split('\0').next().unwrap_or_default()
}

/// Converts a byte offset to PostgreSQL's error position, which counts characters from 1.
fn character_position(statement: &str, byte: usize) -> usize {
    match statement.get(..byte) {
        Some(before) => before.chars().count() + 1,
        None => byte + 1,
    }
}

fn connection_failure(error: &io::Error) -> SqlError {
    SqlError::new(SqlState(*b"08006"), format!("connection to client lost: {error}"))
}

impl<W: AsyncWrite + Unpin + Send> ResultSink for Output<W> {
    fn set_text_context(&mut self, context: &Arc<TextContext>) {
        self.context = Arc::clone(context);
    }

    fn set_tcp_options(&mut self, options: TcpOptions) {
        if let Some(socket) = &mut self.socket {
            socket.update(options);
        }
    }

    fn row_description(&mut self, columns: &[OutputColumn], formats: &[Format]) {
        let start = self.begin_message(b'T');
        self.buffer.put_u16(columns.len() as u16);
        for (i, column) in columns.iter().enumerate() {
            put_text(&mut self.buffer, &column.name, self.encoding);
            let (table, attribute) = column.source;
            self.buffer.put_u32(table);
            self.buffer.put_i16(attribute);
            // As in PostgreSQL, clients see the base type of a domain.
            self.buffer.put_u32(column.ty.base().oid());
            self.buffer.put_i16(column.ty.kind.info().length);
            // A record's typmod is internal to Cairn.
            let is_record = matches!(column.ty.kind, TypeKind::Record | TypeKind::RecordArray);
            self.buffer.put_i32(if is_record { -1 } else { column.ty.modifier });
            self.buffer.put_u16(format_of(formats, i) as u16);
        }
        self.end_message(start);
    }

    fn no_data(&mut self) {
        self.buffer.put_slice(b"n\0\0\0\x04");
    }

    fn parameter_description(&mut self, types: &[Type]) {
        self.put_message(&ParameterDescription::new(types.iter().map(|ty| ty.oid()).collect()));
    }

    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], formats: &[Format]) {
        self.relay.result_buffered();
        let start = self.begin_message(b'D');
        match cairn_sql_types::interrupt::catch(|| self.put_values(row, columns, formats)) {
            Ok(()) => self.end_message(start),
            Err(error) => {
                self.buffer.truncate(start - 1);
                self.encode_error = Some(error);
            }
        }
    }

    fn check_rows(&mut self) -> Result<()> {
        self.encode_error.take().map_or(Ok(()), Err)
    }

    fn set_client_encoding(&mut self, encoding: Encoding) {
        if self.encoding != encoding {
            self.encoding = encoding;
            self.relay.set_encoding(encoding);
        }
    }

    fn set_statement_timeout(&mut self, timeout: Option<Timeout>) {
        self.statement_timer.set_timeout(timeout);
    }

    fn complete(&mut self, tag: &str) {
        self.awaits_reset = !matches!(tag, "RESET" | "DISCARD ALL");
        self.was_reset |= !self.awaits_reset;
        if !self.is_repeating {
            self.statement_timer.complete();
        }
        self.relay.result_buffered();
        self.buffer.put_u8(b'C');
        self.buffer.put_u32(tag.len() as u32 + 5);
        self.buffer.put_slice(tag.as_bytes());
        self.buffer.put_u8(0);
    }

    fn empty_query(&mut self) {
        self.buffer.put_slice(b"I\0\0\0\x04");
    }

    fn suspended(&mut self) {
        self.buffer.put_slice(b"s\0\0\0\x04");
    }

    fn notice(&mut self, severity: Severity, notice: &SqlError) {
        let start = self.buffer.len();
        encode_notice(&mut self.buffer, severity, notice, self.encoding);
        self.relay.notice_buffered(self.sent + start, &self.buffer[start..]);
    }

    fn parameter_status(&mut self, name: &str, value: &str) {
        let message = ParameterStatus::new(until_nul(name).to_owned(), until_nul(value).to_owned());
        encode_text_message(&mut self.buffer, &message, 0, self.encoding);
    }

    fn notification(&mut self, pid: i32, channel: &str, payload: &str) {
        let message =
            NotificationResponse::new(pid, until_nul(channel).to_owned(), until_nul(payload).to_owned());
        encode_text_message(&mut self.buffer, &message, size_of_val(&pid), self.encoding);
    }

    fn copy_out(&mut self, columns: usize, format: Format) {
        self.put_message(&CopyOutResponse::new(format as i8, columns as i16, vec![format as i16; columns]));
    }

    fn copy_data(&mut self, data: &[u8]) {
        self.relay.result_buffered();
        let start = self.begin_message(b'd');
        self.buffer.put_slice(data);
        self.end_message(start);
    }

    fn copy_data_part(&mut self, data: &[u8], remaining: usize) {
        self.relay.result_buffered();
        if !std::mem::replace(&mut self.is_within_message, remaining > 0) {
            let length =
                i32::try_from(4 + data.len() + remaining).expect("the caller has checked the length");
            self.buffer.put_u8(b'd');
            self.buffer.put_i32(length);
        }
        self.buffer.put_slice(data);
    }

    fn copy_done(&mut self) {
        self.put_message(&CopyDone::new());
    }

    fn copy_in(&mut self, columns: usize, format: Format) {
        self.put_message(&CopyInResponse::new(format as i8, columns as i16, vec![format as i16; columns]));
    }

    fn mark(&self) -> usize {
        self.sent + self.buffer.len()
    }

    fn rewind(&mut self, mark: usize) -> bool {
        if self.written > 0 || mark < self.sent {
            return false;
        }
        self.relay.rewind(mark);
        self.buffer.truncate(mark - self.sent);
        self.encode_error = None;
        true
    }

    fn take_since(&mut self, mark: usize) -> Option<Vec<u8>> {
        let whole = self.written == 0 && mark >= self.sent;
        whole.then(|| {
            self.relay.rewind(mark);
            self.buffer.split_off(mark - self.sent)
        })
    }

    fn put_encoded(&mut self, encoded: &[u8]) {
        let mut rest = encoded;
        while let Some(&[kind, length @ ..]) = rest.first_chunk::<5>() {
            let (message, after) = rest.split_at(1 + u32::from_be_bytes(length) as usize);
            if kind == b'N' {
                self.relay.notice_buffered(self.mark(), message);
            }
            self.buffer.put_slice(message);
            rest = after;
        }
    }

    fn output_since(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        let is_whole = self.written == 0 && mark >= self.sent;
        is_whole.then(|| Cow::Borrowed(&self.buffer[mark - self.sent..]))
    }

    fn set_repeating(&mut self, is_repeating: bool) {
        self.is_repeating = is_repeating;
    }

    fn set_flush_blocked(&mut self, holds: bool) {
        self.is_held = holds;
        self.relay.set_muted(holds);
    }

    fn is_full(&self) -> bool {
        self.buffer.len() >= FLUSH_THRESHOLD || self.encode_error.is_some()
    }

    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        if self.is_held {
            let error =
                SqlError::new(SqlState::INTERNAL, "output held back during a retry exceeded the buffer size");
            return Box::pin(ready(Err(error)));
        }
        Box::pin(self.send())
    }
}

/// Returns a column's format. A single format code applies to all columns, and none means text.
fn format_of(formats: &[Format], column: usize) -> Format {
    match formats {
        [] => Format::Text,
        [all] => *all,
        each => each.get(column).copied().unwrap_or(Format::Text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_includes_routine_field() {
        let error =
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "changed").routine("RevalidateCachedQuery");
        assert!(encode_fatal(&error).ends_with(b"Mchanged\0RRevalidateCachedQuery\0\0"));
    }

    #[test]
    fn only_the_text_of_a_message_is_converted() {
        let mut buffer = Vec::new();
        let message = NotificationResponse::new(0xc3a9, "é".to_owned(), "€".to_owned());
        encode_text_message(&mut buffer, &message, 4, Encoding::Latin1);
        assert_eq!(buffer, b"A\0\0\0\x0c\0\0\xc3\xa9\xe9\0?\0");
    }

    #[test]
    fn parameter_status_may_exceed_the_limit_of_pgwire() {
        let mut buffer = Vec::new();
        encode_message(&mut buffer, &ParameterStatus::new("a".to_owned(), "b".repeat(40_000)));
        assert_eq!(buffer.len(), 40_008);
    }
}
