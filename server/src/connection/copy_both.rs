//! The copy-both mode of the protocol, in which START_REPLICATION sends changes while the consumer
//! reports its progress.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use pgwire::messages::copy::CopyBothResponse;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;

use super::backend::Backend;
use super::frontend::protocol_violation;
use super::reader::Incoming;
use super::registry::ShutdownPhase;
use super::watch::{self, InterruptConditions};
use super::{CloseReason, Connection, StatementFailure, admin_shutdown, interrupt_conditions};

/// How long a write may delay the handling of status updates. A consumer that has stopped reading
/// still sends them, to show that it is alive.
const WRITE_SLICE: Duration = Duration::from_millis(100);

impl<B, R, W> Connection<B, R, W>
where
    B: Backend,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send,
{
    /// Streams changes until the consumer sends CopyDone, or the stream or the connection fails.
    pub(super) async fn copy_both(&mut self) -> Result<(), StatementFailure> {
        self.output.put_message(&CopyBothResponse::new(0, 0, Vec::new()));
        let mut is_done = false;
        loop {
            let sent = timeout(WRITE_SLICE, self.send()).await.unwrap_or(Ok(()));
            // The last confirmation counts even if the consumer has disconnected since.
            is_done = is_done || self.read_replies().await?;
            if is_done && !self.output.is_within_message {
                return self
                    .session
                    .copy_done(&mut self.output)
                    .await
                    .map(drop)
                    .map_err(StatementFailure::Error);
            }
            sent?;
            let (result, cause) = {
                let watch = interrupt_conditions(&self.session, &self.handle, &self.cancel, &self.pace);
                let step = pin!(self.session.stream_changes(&mut self.output));
                watch::run(step, &mut self.reader, InterruptConditions { timeout: None, ..watch }).await
            };
            self.resolve_result(result, cause)?;
        }
    }

    /// Handles the CopyData messages that have arrived. Returns true if CopyDone follows them.
    async fn read_replies(&mut self) -> Result<bool, CloseReason> {
        let _ = poll_fn(|cx| Poll::Ready(self.reader.poll_fill(cx))).await;
        while let Some(incoming) = self.reader.take().map_err(CloseReason::Fatal)? {
            let frame = match incoming {
                Incoming::Message(frame) => frame,
                Incoming::Rejected(_, error) => return Err(CloseReason::Fatal(error)),
            };
            match frame.kind {
                b'd' => self.session.copy_data(&frame.body).await.map_err(CloseReason::Fatal)?,
                b'c' => return Ok(true),
                b'X' => return Err(CloseReason::ClientGone),
                _ => return Err(CloseReason::Fatal(protocol_violation("invalid standby message type"))),
            }
        }
        match self.handle.phase() {
            _ if self.reader.end().is_some() => Err(CloseReason::ClientGone),
            ShutdownPhase::Serving => Ok(false),
            // A stream never finishes by itself, and can continue at another node.
            ShutdownPhase::Draining | ShutdownPhase::Killed => Err(CloseReason::Fatal(admin_shutdown())),
        }
    }
}
