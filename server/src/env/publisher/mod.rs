//! The connection from a subscriber to its publisher: the client side of the PostgreSQL protocol.
//!
//! `tokio-postgres` has no replication mode, so this uses only its message codec. The socket is
//! read on demand, so TCP slows down a publisher that is faster than the subscriber.

pub mod conninfo;
mod startup;

use std::fmt::Display;

use bytes::{Buf, Bytes, BytesMut};
use cairn_kv::env::BoxFuture;
use cairn_sql::replication::subscriber::{CONNECTION_FAILURE, PublisherConnection, TextRow};
use cairn_sql::{Result, SqlError, SqlState};
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{COPY_DATA_TAG, COPY_OUT_RESPONSE_TAG, ErrorFields, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const READ_BYTES: usize = 128 << 10;

/// The limit of the protocol, with the message's tag.
const MAX_MESSAGE_BYTES: usize = 2 << 30;

const COPY_BOTH_RESPONSE_TAG: u8 = b'W';

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

struct Connection {
    socket: Box<dyn Socket>,
    input: BytesMut,
    output: BytesMut,
}

impl PublisherConnection for Connection {
    fn query<'a>(&'a mut self, sql: &'a str) -> BoxFuture<'a, Result<Vec<TextRow>>> {
        Box::pin(async move {
            frontend::query(sql, &mut self.output).map_err(lost)?;
            self.flush().await?;
            let mut rows = Vec::new();
            loop {
                if let (COPY_OUT_RESPONSE_TAG | COPY_BOTH_RESPONSE_TAG, len) = self.fill().await? {
                    self.input.advance(len);
                    return Ok(rows);
                }
                match self.read().await? {
                    Message::DataRow(row) => {
                        let text = |range: std::ops::Range<usize>| {
                            String::from_utf8_lossy(&row.buffer()[range]).into_owned()
                        };
                        rows.push(
                            row.ranges()
                                .map(|range| Ok(range.map(text)))
                                .collect::<TextRow>()
                                .map_err(lost)?,
                        );
                    }
                    Message::ReadyForQuery(_) => return Ok(rows),
                    Message::ErrorResponse(body) => {
                        // The connection remains usable unless the error is fatal.
                        while !matches!(self.read().await, Ok(Message::ReadyForQuery(_)) | Err(_)) {}
                        return Err(remote_error(body.fields()));
                    }
                    _ => {}
                }
            }
        })
    }

    fn receive(&mut self) -> BoxFuture<'_, Result<Vec<Bytes>>> {
        Box::pin(async move {
            while self.fill().await?.0 != COPY_DATA_TAG {
                match self.read().await? {
                    Message::ReadyForQuery(_) => return Ok(Vec::new()),
                    Message::ErrorResponse(body) => return Err(remote_error(body.fields())),
                    _ => {}
                }
            }
            let mut batch = Vec::new();
            while let Some((COPY_DATA_TAG, len)) = self.buffered()? {
                self.input.advance(5);
                batch.push(self.input.split_to(len - 5).freeze());
            }
            Ok(batch)
        })
    }

    fn send<'a>(&'a mut self, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            frontend::CopyData::new(data).map_err(lost)?.write(&mut self.output);
            self.flush().await
        })
    }
}

impl Connection {
    /// Reads a message, and logs it if it is a notice.
    async fn read(&mut self) -> Result<Message> {
        self.fill().await?;
        let message = Message::parse(&mut self.input).map_err(lost)?.expect("the message is complete");
        if let Message::NoticeResponse(body) = &message {
            // PostgreSQL 18 only warns when it skips the changes of a missing publication.
            tracing::warn!(notice = remote_error(body.fields()).message(), "a publisher sent a notice");
        }
        Ok(message)
    }

    /// Waits until [`Connection::buffered`] has a result.
    async fn fill(&mut self) -> Result<(u8, usize)> {
        loop {
            if let Some(header) = self.buffered()? {
                return Ok(header);
            }
            cairn_sql_types::memory::raise_allowance(cairn_sql::replication::memory_for_changes(
                self.input.len(),
            ));
            self.input.reserve(READ_BYTES);
            let mut limited = (&mut self.socket).take(READ_BYTES as u64);
            if limited.read_buf(&mut self.input).await.map_err(lost)? == 0 {
                return Err(lost("closed unexpectedly"));
            }
        }
    }

    /// Returns the tag and total size of the next message, if all of it has arrived.
    fn buffered(&self) -> Result<Option<(u8, usize)>> {
        let Some(&[tag, a, b, c, d]) = self.input.first_chunk::<5>() else { return Ok(None) };
        match u32::from_be_bytes([a, b, c, d]) as usize + 1 {
            len @ 5..=MAX_MESSAGE_BYTES => Ok((len <= self.input.len()).then_some((tag, len))),
            _ => Err(lost("invalid message length")),
        }
    }

    async fn flush(&mut self) -> Result<()> {
        self.socket.write_all_buf(&mut self.output).await.map_err(lost)?;
        self.socket.flush().await.map_err(lost)
    }
}

fn remote_error(mut fields: ErrorFields<'_>) -> SqlError {
    let mut error = SqlError::new(SqlState::PROTOCOL_VIOLATION, "the publisher sent an invalid error");
    while let Ok(Some(field)) = fields.next() {
        let (own, text) = (error.fields_mut(), String::from_utf8_lossy(field.value_bytes()));
        match field.type_() {
            b'C' if text.is_ascii() => own.state = field.value_bytes().try_into().map_or(own.state, SqlState),
            b'M' => own.message = format!("the publisher reported: {text}").into(),
            b'D' => own.detail = Some(text.into_owned()),
            b'H' => own.hint = Some(text.into_owned()),
            _ => {}
        }
    }
    error
}

fn lost(cause: impl Display) -> SqlError {
    SqlError::new(CONNECTION_FAILURE, format!("lost the connection to the publisher: {cause}"))
}
