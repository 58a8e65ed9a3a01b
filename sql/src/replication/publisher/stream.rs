//! A running START_REPLICATION: passes the decoder's output to the consumer, sends keepalives, and
//! saves the positions that the consumer confirms.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::replication_slot::{ReplicationSlot, SenderProgress, is_change_lsn, timestamp_before};
use cairn_sql_exec::MemoryAccount;
use cairn_sql_types::TextContext;
use cairn_sql_types::datetime::{EPOCH_UNIX_MICROS, check_timestamp};
use cairn_sql_types::encoding::Encoding;
use cairn_txn::CancelToken;
use tokio::sync::mpsc;

use super::command::OutputOptions;
use super::decoder;
use super::slot::{self, SlotUser};
use crate::jobs::{env, job_env};
use crate::replication::pgoutput::{Frame, Lsn};
use crate::session::{ResultSink, SqlNode};
use crate::{Result, SqlError, SqlState};

/// The longest wait of a step. The connection reads the consumer's messages between steps.
const STEP_TIMEOUT: Duration = Duration::from_millis(50);

/// A PostgreSQL subscriber needs keepalives to finish the initial copy of an idle table.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// Limit on [`Stream::unconfirmed`]. Omitting entries only delays confirmations.
const MAX_UNCONFIRMED: usize = 1 << 16;

/// How far a start position may be ahead, because it can come from another node's clock.
const MAX_AHEAD_MICROS: u64 = 10_000_000;

/// What a stream takes from its session.
pub struct StreamContext {
    pub node: Arc<SqlNode>,
    pub user: SlotUser,
    pub options: OutputOptions,
    pub encoding: Encoding,
    /// Returns the session's output formats, with the names and types of a past catalog.
    pub text_context: Box<dyn Fn(Arc<Catalog>) -> TextContext + Send + Sync>,
    /// The limits for each sort.
    pub memory: MemoryAccount,
    /// `wal_sender_timeout`.
    pub timeout: Option<Duration>,
    /// Stops the decoder.
    pub stop: CancelToken,
}

/// An element of the decoder's output.
pub(super) enum Event {
    /// An encoded `pgoutput` message and its position.
    Message(u64, Bytes),
    /// All transactions below this position have been output.
    Resolved(u64),
}

pub struct Stream {
    cx: Arc<StreamContext>,
    slot: ReplicationSlot,
    events: mpsc::Receiver<Result<Vec<Event>>>,
    progress: SenderProgress,
    confirmed_lsn: u64,
    /// The end positions of the transactions that were sent after `confirmed_lsn`.
    unconfirmed: VecDeque<u64>,
    /// This and the following fields are readings of the monotonic clock.
    last_reply: Duration,
    next_keepalive: Duration,
    next_save: Duration,
}

impl Stream {
    /// Acquires a slot, and starts decoding at `lsn` or at the confirmed position if that is
    /// higher. The caller must end the stream with [`Stream::finish`].
    pub async fn start(cx: StreamContext, slot: &str, lsn: Lsn) -> Result<Stream> {
        let (node, cx) = (cx.node.clone(), Arc::new(cx));
        if timestamp_before(lsn.0) > node.db().now().await?.add_micros(MAX_AHEAD_MICROS) {
            let message = format!("requested starting point {lsn} is ahead of the current position");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        let (job_env, slot) = (job_env(&node)?, slot::acquire(&node, cx.user, slot).await?);
        let (sent_lsn, (sender, events)) = (lsn.0.max(slot.confirmed_lsn), mpsc::channel(2));
        let decoding = decoder::run(cx.clone(), timestamp_before(sent_lsn), sender.clone());
        let decoding = job_env.run_session(cx.stop.clone(), decoding);
        let supervisor = async move {
            if let Err(error) = decoding.await {
                // The stream may have ended.
                let _ = sender.send(Err(error)).await;
            }
        };
        env(&node).runtime.spawn("logical decoding", Box::pin(supervisor));
        let now = monotonic_now(&node);
        Ok(Stream {
            cx,
            confirmed_lsn: slot.confirmed_lsn,
            slot,
            events,
            progress: SenderProgress { sent_lsn, ..SenderProgress::default() },
            unconfirmed: VecDeque::new(),
            last_reply: now,
            next_keepalive: now,
            next_save: now,
        })
    }

    /// Does the periodic work, and then waits briefly for output unless `sink` is full.
    pub async fn step(&mut self, sink: &mut dyn ResultSink) -> Result<()> {
        let node = self.cx.node.clone();
        let now = monotonic_now(&node);
        let (silence, timeout) = (now - self.last_reply, self.cx.timeout.unwrap_or(Duration::MAX));
        if silence > timeout {
            let message = "terminating walsender process due to replication timeout";
            return Err(SqlError::new(SqlState::ADMIN_SHUTDOWN, message));
        }
        if now >= self.next_save {
            match slot::save(&node, &self.slot, self.confirmed_lsn, Some(self.progress)).await {
                Err(error) if error.state() != SqlState::COMPLETION_UNKNOWN => return Err(error),
                _ => self.next_save = monotonic_now(&node) + SAVE_INTERVAL,
            }
        }
        if sink.is_full() {
            return Ok(());
        }
        let events = tokio::select! {
            biased;
            events = self.events.recv() => {
                events.ok_or_else(|| SqlError::new(SqlState::INTERNAL, "logical decoding stopped"))??
            }
            () = env(&node).runtime.sleep(STEP_TIMEOUT) => Vec::new(),
        };
        let (time, mut buffer) = (env(&node).clock.wall_micros() as i64 - EPOCH_UNIX_MICROS, Vec::new());
        let mut send = |frame: Frame| {
            buffer.clear();
            frame.encode(&mut buffer);
            sink.copy_data(&buffer);
            sink.check_rows()
        };
        for event in events {
            match event {
                Event::Message(lsn, data) => {
                    send(Frame::XLogData { start: Lsn(lsn), end: Lsn(lsn), time, data })?;
                    if !is_change_lsn(lsn) && self.unconfirmed.len() < MAX_UNCONFIRMED {
                        self.unconfirmed.push_back(lsn);
                    }
                }
                Event::Resolved(lsn) => self.progress.sent_lsn = lsn,
            }
        }
        if now >= self.next_keepalive {
            self.next_keepalive = now + KEEPALIVE_INTERVAL;
            send(Frame::Keepalive {
                end: Lsn(self.progress.sent_lsn),
                time,
                reply_requested: silence > timeout / 2,
            })?;
        }
        Ok(())
    }

    /// Handles the body of a CopyData message from the consumer.
    pub fn receive(&mut self, data: &[u8]) -> Result<()> {
        let frame = Frame::decode(Bytes::copy_from_slice(data))?;
        let Frame::StatusUpdate { written, flushed, applied, time, reply_requested } = frame else {
            return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, "unexpected message from the consumer"));
        };
        self.last_reply = monotonic_now(&self.cx.node);
        if reply_requested {
            self.next_keepalive = self.last_reply;
        }
        let (written_lsn, flushed_lsn, applied_lsn) = (written.0, flushed.0, applied.0);
        // An invalid or infinite time would fail queries on `pg_stat_replication`. 0 shows as NULL.
        let reply_time = check_timestamp(i128::from(time)).unwrap_or(0);
        self.progress = SenderProgress { written_lsn, flushed_lsn, applied_lsn, reply_time, ..self.progress };
        // A position inside a transaction confirms only the transactions before it. Debezium does
        // not resume from a slot that has passed its last commit.
        let count = self.unconfirmed.partition_point(|end| *end <= flushed_lsn);
        let last_end = self.unconfirmed.drain(..count).next_back().unwrap_or(0);
        let lsn = if is_change_lsn(flushed_lsn) { last_end } else { flushed_lsn.min(self.progress.sent_lsn) };
        self.confirmed_lsn = self.confirmed_lsn.max(lsn);
        Ok(())
    }

    /// Saves the confirmed position and releases the slot.
    pub async fn finish(&mut self) -> Result<()> {
        self.cx.stop.cancel();
        slot::save(&self.cx.node, &self.slot, self.confirmed_lsn, None).await
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.cx.stop.cancel();
    }
}

fn monotonic_now(node: &SqlNode) -> Duration {
    Duration::from_nanos(env(node).clock.monotonic_nanos())
}
