//! The writing half of a connection: messages to the client are encoded into one buffer, which is
//! sent when a pipeline ends or fails, or the buffer is full. [`NoticeRelay`] sends notices sooner.

use std::borrow::Cow;
use std::future::{poll_fn, ready};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BufMut;
use cairn_kv::seam::BoxFuture;
use cairn_sql::copy::Format;
use cairn_sql::plan::OutputColumn;
use cairn_sql::session::{ResultSink, Severity, TransactionStatus};
use cairn_sql::types::encoding::{Encoding, Way};
use cairn_sql::types::{Datum, TextContext, Type, TypeKind, write_binary, write_text};
use cairn_sql::{Result, SqlError, SqlState};
use tokio::io::AsyncWrite;

use super::notice_relay::NoticeRelay;
use super::registry::Handle;
use super::watch::Pace;

/// When this much is buffered, it should be sent before more is produced.
const FULL: usize = 64 << 10;

/// What stays allocated for an idle connection.
const KEPT: usize = 16 << 10;

/// Largest message that PostgreSQL's clients take.
const MAX_MESSAGE: usize = 0x3fff_fffe;

/// The writing half.
pub struct Output<W> {
    relay: Arc<NoticeRelay<W>>,
    buffer: Vec<u8>,
    /// Bytes of `buffer` that are sent already.
    written: usize,
    /// Bytes sent before those in `buffer`.
    sent: usize,
    /// Counts completed statements: `statement_timeout` holds for each of a query string, and for what runs again
    /// for one of them.
    pace: Arc<Pace>,
    /// A row that the protocol cannot carry: the statement fails instead.
    refused: Option<SqlError>,
    /// Nothing is sent while a statement runs.
    is_held: bool,
    /// The error of the stream; from then on output goes nowhere.
    broken: Option<io::Error>,
    handle: Arc<Handle>,
    /// What the text form of values depends on.
    context: Arc<TextContext>,
    /// What the client speaks.
    encoding: Encoding,
}

impl<W: AsyncWrite + Unpin + Send> Output<W> {
    /// An empty buffer in front of the relay's stream.
    pub fn new(relay: Arc<NoticeRelay<W>>, handle: Arc<Handle>) -> Output<W> {
        Output {
            relay,
            buffer: Vec::with_capacity(KEPT / 4),
            written: 0,
            sent: 0,
            pace: Arc::default(),
            refused: None,
            is_held: false,
            broken: None,
            handle,
            context: Arc::default(),
            encoding: Encoding::default(),
        }
    }

    /// What the client speaks.
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// How far statements have come, to watch while one runs.
    pub fn pace(&self) -> Arc<Pace> {
        Arc::clone(&self.pace)
    }

    /// The error that broke the stream.
    pub fn broken(&self) -> Option<&io::Error> {
        self.broken.as_ref()
    }

    /// The error of a row that could not be sent.
    pub fn take_refused(&mut self) -> Option<SqlError> {
        self.refused.take()
    }

    /// Forgets everything unsent. After a panic the end may be half a message.
    pub fn clear(&mut self) {
        self.relay.rewind(self.sent);
        self.buffer.clear();
        self.written = 0;
        (self.refused, self.is_held) = (None, false);
    }

    /// A message that pgwire encodes.
    pub fn pgwire<M: pgwire::messages::Message>(&mut self, message: &M) {
        let mut encoded = bytes::BytesMut::new();
        message.encode(&mut encoded).expect("messages of the startup are small");
        self.buffer.put_slice(&encoded);
    }

    /// ParseComplete
    pub fn parse_complete(&mut self) {
        self.buffer.put_slice(b"1\0\0\0\x04");
    }

    /// BindComplete
    pub fn bind_complete(&mut self) {
        self.buffer.put_slice(b"2\0\0\0\x04");
    }

    /// CloseComplete
    pub fn close_complete(&mut self) {
        self.buffer.put_slice(b"3\0\0\0\x04");
    }

    /// FunctionCallResponse
    pub fn function_result(&mut self, value: Option<&[u8]>) {
        let start = self.begin(b'V');
        match value {
            Some(value) => {
                self.buffer.put_u32(value.len() as u32);
                self.buffer.put_slice(value);
            }
            None => self.buffer.put_i32(-1),
        }
        self.end(start);
    }

    /// ReadyForQuery
    pub fn ready_for_query(&mut self, status: TransactionStatus) {
        self.relay.end_request();
        let status = match status {
            TransactionStatus::Idle => b'I',
            TransactionStatus::Active => b'T',
            TransactionStatus::Failed => b'E',
        };
        self.buffer.put_slice(&[b'Z', 0, 0, 0, 5, status]);
    }

    /// ErrorResponse. `statement` is the text that the error's position refers to.
    pub fn error(&mut self, severity: &str, error: &SqlError, statement: &str) {
        report(&mut self.buffer, b'E', severity, error, statement, self.encoding);
    }

    /// Sends what is buffered.
    pub async fn send(&mut self) -> Result<()> {
        self.sent += self.relay.begin_write(&mut self.buffer, self.sent);
        poll_fn(|cx| self.poll_send(cx)).await
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.broken.is_none() {
            let mut unsent = &self.buffer[self.written..];
            let progress = self.relay.poll_write_all(cx, &mut unsent);
            self.written = self.buffer.len() - unsent.len();
            match progress {
                Poll::Ready(result) => self.broken = result.err(),
                // A client that does not read must not hold up the end of the node, nor its own.
                Poll::Pending if self.is_killed(cx) => self.broken = Some(io::ErrorKind::TimedOut.into()),
                Poll::Pending => return Poll::Pending,
            }
        }
        self.sent += self.buffer.len();
        self.written = 0;
        if self.buffer.capacity() > FULL + KEPT {
            self.buffer = Vec::with_capacity(KEPT);
        } else {
            self.buffer.clear();
        }
        Poll::Ready(match (&self.broken, self.refused.take()) {
            (Some(error), _) => Err(connection_failure(error)),
            (None, Some(error)) => Err(error),
            (None, None) => Ok(()),
        })
    }

    /// Whether everything ends now; else whoever ends it wakes the connection.
    fn is_killed(&self, cx: &Context<'_>) -> bool {
        self.handle.watch(cx.waker());
        self.handle.is_killed()
    }

    /// Ends the stream.
    pub async fn shutdown(&mut self) {
        let _ = poll_fn(|cx| self.relay.poll_shutdown(cx)).await;
    }

    fn begin(&mut self, kind: u8) -> usize {
        self.buffer.put_u8(kind);
        self.buffer.put_u32(0);
        self.buffer.len() - 4
    }

    fn end(&mut self, start: usize) {
        let length = self.buffer.len() - start;
        if length > MAX_MESSAGE {
            self.buffer.truncate(start - 1);
            let message = format!("a message of {length} bytes exceeds the limit of {MAX_MESSAGE} bytes");
            self.refused = Some(SqlError::new(SqlState::PROGRAM_LIMIT, message));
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
            if self.encoding.converts() {
                self.convert(value, column.ty.kind, format_of(formats, i))?;
            }
            let length = (self.buffer.len() - value) as u32;
            self.buffer[value - 4..value].copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }

    /// Brings the value with which the buffer ends into the client's encoding.
    #[cold]
    fn convert(&mut self, start: usize, kind: TypeKind, format: Format) -> Result<()> {
        let value = &self.buffer[start..];
        let converted = match format {
            Format::Text => self.encoding.text(value, Way::Out)?,
            Format::Binary => self.encoding.binary(value, kind, Way::Out, &self.context)?,
        };
        if let Cow::Owned(converted) = converted {
            self.buffer.truncate(start);
            self.buffer.extend(converted);
        }
        Ok(())
    }

    fn copy_response(&mut self, kind: u8, columns: usize, format: Format) {
        let start = self.begin(kind);
        self.buffer.put_u8(format as u8);
        self.buffer.put_u16(columns as u16);
        for _ in 0..columns {
            self.buffer.put_u16(format as u16);
        }
        self.end(start);
    }
}

/// The bytes of a FATAL ErrorResponse, for a client without a session.
pub fn fatal(error: &SqlError) -> Vec<u8> {
    let mut buffer = Vec::new();
    report(&mut buffer, b'E', "FATAL", error, "", Encoding::default());
    buffer
}

/// Appends a NoticeResponse to `buffer`.
pub fn encode_notice(buffer: &mut Vec<u8>, severity: Severity, notice: &SqlError, encoding: Encoding) {
    let severity = match severity {
        Severity::Notice => "NOTICE",
        Severity::Warning => "WARNING",
        Severity::Info => "INFO",
    };
    report(buffer, b'N', severity, notice, "", encoding);
}

/// ErrorResponse or NoticeResponse.
fn report(
    buffer: &mut Vec<u8>,
    kind: u8,
    severity: &str,
    error: &SqlError,
    statement: &str,
    encoding: Encoding,
) {
    let fields = error.fields();
    let position = fields.position.map(|byte| characters_before(statement, byte).to_string());
    let inner = fields.inner.as_ref().map(|(byte, text)| characters_before(text, *byte).to_string());
    buffer.put_u8(kind);
    let start = buffer.len();
    buffer.put_u32(0);
    for (code, value) in [
        (b'S', Some(severity)),
        (b'V', Some(severity)),
        (b'C', Some(fields.state.as_str())),
        (b'M', Some(&*fields.message)),
        (b'D', fields.detail.as_deref()),
        (b'H', fields.hint.as_deref()),
        (b'P', position.as_deref()),
        (b'p', inner.as_deref()),
        (b'q', fields.inner.as_ref().map(|(_, text)| text.as_str())),
        (b'W', fields.context.as_deref()),
        (b's', fields.schema.as_deref()),
        (b't', fields.table.as_deref()),
        (b'c', fields.column.as_deref()),
        (b'd', fields.datatype.as_deref()),
        (b'n', fields.constraint.as_deref()),
        (b'R', fields.routine),
    ] {
        if let Some(value) = value {
            buffer.put_u8(code);
            put_text(buffer, value, encoding);
        }
    }
    buffer.put_u8(0);
    let length = (buffer.len() - start) as u32;
    buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

/// A zero-terminated string.
fn put_text(buffer: &mut Vec<u8>, text: &str, encoding: Encoding) {
    // A zero within would end the field early and leave the rest to be misread.
    let text = text.split('\0').next().unwrap_or_default();
    buffer.put_slice(&encoding.lossy(text));
    buffer.put_u8(0);
}

/// PostgreSQL counts an error's position in characters, from 1.
fn characters_before(statement: &str, byte: usize) -> usize {
    match statement.get(..byte) {
        Some(before) => before.chars().count() + 1,
        None => byte + 1,
    }
}

fn connection_failure(error: &io::Error) -> SqlError {
    SqlError::new(SqlState(*b"08006"), format!("connection to client lost: {error}"))
}

impl<W: AsyncWrite + Unpin + Send> ResultSink for Output<W> {
    fn text_context(&mut self, context: &Arc<TextContext>) {
        self.context = Arc::clone(context);
    }

    fn row_description(&mut self, columns: &[OutputColumn], formats: &[Format]) {
        let start = self.begin(b'T');
        self.buffer.put_u16(columns.len() as u16);
        for (i, column) in columns.iter().enumerate() {
            put_text(&mut self.buffer, &column.name, self.encoding);
            let (table, attribute) = column.source;
            self.buffer.put_u32(table);
            self.buffer.put_i16(attribute);
            self.buffer.put_u32(column.ty.oid());
            self.buffer.put_i16(column.ty.kind.info().length);
            // That of a record is our own affair.
            let is_record = matches!(column.ty.kind, TypeKind::Record | TypeKind::RecordArray);
            self.buffer.put_i32(if is_record { -1 } else { column.ty.modifier });
            self.buffer.put_u16(format_of(formats, i) as u16);
        }
        self.end(start);
    }

    fn no_data(&mut self) {
        self.buffer.put_slice(b"n\0\0\0\x04");
    }

    fn parameter_description(&mut self, types: &[Type]) {
        let start = self.begin(b't');
        self.buffer.put_u16(types.len() as u16);
        for ty in types {
            self.buffer.put_u32(ty.oid());
        }
        self.end(start);
    }

    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], formats: &[Format]) {
        self.relay.result_buffered();
        let start = self.begin(b'D');
        match cairn_sql::interrupt::catch(|| self.put_values(row, columns, formats)) {
            Ok(()) => self.end(start),
            Err(error) => {
                self.buffer.truncate(start - 1);
                self.refused = Some(error);
            }
        }
    }

    fn check_rows(&mut self) -> Result<()> {
        self.refused.take().map_or(Ok(()), Err)
    }

    fn client_encoding(&mut self, encoding: Encoding) {
        if self.encoding != encoding {
            self.encoding = encoding;
            self.relay.set_encoding(encoding);
        }
    }

    fn time_limit(&mut self, timeout: Option<Duration>) {
        self.pace.limit(timeout);
    }

    fn complete(&mut self, tag: &str) {
        if !self.is_held {
            self.pace.complete();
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
        let start = self.begin(b'S');
        put_text(&mut self.buffer, name, self.encoding);
        put_text(&mut self.buffer, value, self.encoding);
        self.end(start);
    }

    fn notification(&mut self, pid: i32, channel: &str, payload: &str) {
        let start = self.begin(b'A');
        self.buffer.put_i32(pid);
        put_text(&mut self.buffer, channel, self.encoding);
        put_text(&mut self.buffer, payload, self.encoding);
        self.end(start);
    }

    fn copy_out(&mut self, columns: usize, format: Format) {
        self.copy_response(b'H', columns, format);
    }

    fn copy_data(&mut self, data: &[u8]) {
        self.relay.result_buffered();
        let start = self.begin(b'd');
        self.buffer.put_slice(data);
        self.end(start);
    }

    fn copy_done(&mut self) {
        self.buffer.put_slice(b"c\0\0\0\x04");
    }

    fn copy_in(&mut self, columns: usize, format: Format) {
        self.copy_response(b'G', columns, format);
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
        self.refused = None;
        true
    }

    fn cut(&mut self, mark: usize) -> Option<Vec<u8>> {
        let whole = self.written == 0 && mark >= self.sent;
        whole.then(|| {
            self.relay.rewind(mark);
            self.buffer.split_off(mark - self.sent)
        })
    }

    fn put(&mut self, encoded: &[u8]) {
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

    fn answered(&self, mark: usize) -> Option<Cow<'_, [u8]>> {
        let is_whole = self.written == 0 && mark >= self.sent;
        is_whole.then(|| Cow::Borrowed(&self.buffer[mark - self.sent..]))
    }

    fn hold(&mut self, holds: bool) {
        self.is_held = holds;
        self.relay.set_muted(holds);
    }

    fn is_full(&self) -> bool {
        self.buffer.len() >= FULL || self.refused.is_some()
    }

    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        if self.is_held {
            let error = SqlError::new(SqlState::INTERNAL, "an answer that is held grows too long");
            return Box::pin(ready(Err(error)));
        }
        Box::pin(self.send())
    }
}

/// One format code stands for all columns; none means text.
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
    fn drivers_are_told_what_they_know_an_error_by() {
        let error =
            SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "changed").routine("RevalidateCachedQuery");
        assert!(fatal(&error).ends_with(b"Mchanged\0RRevalidateCachedQuery\0\0"));
    }
}
