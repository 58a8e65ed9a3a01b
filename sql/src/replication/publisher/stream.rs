//! A running START_REPLICATION: passes the decoder's output to the consumer, sends keepalives, and
//! saves the positions that the consumer confirms.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::replication_slot::{
    ReplicationSlot, SenderProgress, end_lsn, is_change_lsn, timestamp_before,
};
use cairn_sql_exec::MemoryAccount;
use cairn_sql_types::datetime::{EPOCH_UNIX_MICROS, check_timestamp};
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::{TextContext, interrupt, memory};
use cairn_txn::CancelToken;
use tokio::sync::mpsc;

use super::decoder::{Decoder, DecoderOptions, TableSelection};
use super::plugin::{self, OutputPlugin, PluginOptions};
use super::poll::PollSchedule;
use super::queue::{Batch, BatchItem, BatchWriter};
use super::slot::{self, SlotUser};
use crate::jobs::{env, job_env};
use crate::replication::pgoutput::{Frame, Lsn};
use crate::session::{ResultSink, Severity, SqlNode};
use crate::{Result, SqlError, SqlState};

/// The longest wait of a step. The connection reads the consumer's messages between steps.
const STEP_TIMEOUT: Duration = Duration::from_millis(50);

/// A PostgreSQL subscriber needs keepalives to finish the initial copy of an idle table.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);

/// The interval for the other plugins once a stream has had no output for half as long. Meltano's
/// tap ends a run only when its connection has been silent for 1 s.
const QUIET_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

const SAVE_INTERVAL: Duration = Duration::from_millis(500);

/// Limit on [`Stream::unconfirmed`]. Omitting entries only delays confirmations.
const MAX_UNCONFIRMED: usize = 1 << 16;

/// How far a start position may be ahead, because it can come from another node's clock.
const MAX_AHEAD_MICROS: u64 = 10_000_000;

/// What a reader of a slot takes from its session.
pub struct DecodingContext {
    pub node: Arc<SqlNode>,
    pub user: SlotUser,
    pub encoding: Encoding,
    /// Returns the session's output formats, with the names and types of a past catalog.
    pub text_context: Arc<dyn Fn(Arc<Catalog>) -> TextContext + Send + Sync>,
    /// Returns the limits for a decoder's sorts.
    pub memory: Box<dyn Fn() -> MemoryAccount + Send + Sync>,
    /// Stops the decoder.
    pub stop: CancelToken,
}

impl DecodingContext {
    pub(super) fn open_plugin(
        &self,
        slot: &ReplicationSlot,
        options: &PluginOptions,
    ) -> Result<Box<dyn OutputPlugin>> {
        let text = (self.text_context)(self.node.catalog_of(slot.database));
        let (name, plugin) = (&slot.name, slot.plugin_name());
        plugin::open(plugin, options, self.encoding, &text).map_err(|error| {
            error.context(format!("slot \"{name}\", output plugin \"{plugin}\", in the startup callback"))
        })
    }

    pub(super) fn decoder_options(&self, tables: TableSelection, wants_messages: bool) -> DecoderOptions {
        DecoderOptions {
            node: self.node.clone(),
            database: self.user.database,
            tables,
            wants_messages,
            text_context: self.text_context.clone(),
            memory: (self.memory)(),
            stop: self.stop.clone(),
        }
    }
}

pub struct Stream {
    cx: Arc<DecodingContext>,
    /// `wal_sender_timeout`.
    timeout: Option<Duration>,
    slot: ReplicationSlot,
    batches: mpsc::Receiver<Result<Batch>>,
    /// Whether a message has been sent only in part.
    is_within_message: bool,
    progress: SenderProgress,
    confirmed_lsn: u64,
    /// The end positions of the transactions that were sent after `confirmed_lsn`.
    unconfirmed: VecDeque<u64>,
    /// This and the following fields are readings of the monotonic clock.
    last_reply: Duration,
    last_output: Duration,
    next_keepalive: Duration,
    next_save: Duration,
}

impl Stream {
    /// Acquires a slot, and starts decoding at `lsn` or at the confirmed position if that is
    /// higher. The caller must end the stream with [`Stream::finish`].
    pub async fn start(
        cx: DecodingContext,
        slot: &str,
        lsn: Lsn,
        options: &PluginOptions,
        timeout: Option<Duration>,
    ) -> Result<Stream> {
        let (node, cx) = (cx.node.clone(), Arc::new(cx));
        if timestamp_before(lsn.0) > node.db().now().await?.add_micros(MAX_AHEAD_MICROS) {
            let message = format!("requested starting point {lsn} is ahead of the current position");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
        let (job_env, slot) = (job_env(&node)?, slot::find_usable(&node, cx.user, slot).await?);
        let plugin = cx.open_plugin(&slot, options)?;
        let slot = slot::acquire(&node, cx.user, &slot).await?;
        let (sent_lsn, (sender, batches)) = (lsn.0.max(slot.start_lsn()), mpsc::channel(2));
        let decoding = run_decoder(cx.clone(), plugin, timestamp_before(sent_lsn), sender.clone());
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
            timeout,
            batches,
            is_within_message: false,
            progress: SenderProgress { sent_lsn, ..SenderProgress::default() },
            unconfirmed: VecDeque::new(),
            last_reply: now,
            last_output: now,
            next_keepalive: now,
            next_save: now,
        })
    }

    /// Does the periodic work, and then waits briefly for output unless `sink` is full.
    pub async fn step(&mut self, sink: &mut dyn ResultSink) -> Result<()> {
        let node = self.cx.node.clone();
        let now = monotonic_now(&node);
        let (silence, timeout) = (now - self.last_reply, self.timeout.unwrap_or(Duration::MAX));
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
        let batch = tokio::select! {
            biased;
            batch = self.batches.recv() => {
                batch.ok_or_else(|| SqlError::new(SqlState::INTERNAL, "logical decoding stopped"))??
            }
            () = env(&node).runtime.sleep(STEP_TIMEOUT) => Batch::default(),
        };
        let (time, mut buffer) = (env(&node).clock.wall_micros() as i64 - EPOCH_UNIX_MICROS, Vec::new());
        let mut send = |sink: &mut dyn ResultSink, frame: Frame, remaining: usize| {
            buffer.clear();
            frame.encode(&mut buffer);
            sink.copy_data_part(&buffer, remaining);
        };
        if !batch.items.is_empty() {
            self.last_output = now;
            self.next_keepalive = self.next_keepalive.min(now + KEEPALIVE_INTERVAL);
        }
        for item in batch.items {
            let (lsn, data, remaining) = match item {
                BatchItem::Data { lsn, data, remaining } => (lsn, data, remaining),
                BatchItem::Warning(warning) => {
                    sink.notice(Severity::Warning, &warning);
                    continue;
                }
            };
            let is_continued = std::mem::replace(&mut self.is_within_message, remaining > 0);
            if is_continued {
                sink.copy_data_part(&data, remaining);
            } else {
                send(
                    sink,
                    Frame::XLogData { start: Lsn(lsn), end: Lsn(lsn), time, data: data.into() },
                    remaining,
                );
            }
            if remaining == 0 && !is_change_lsn(lsn) {
                // The consumer can confirm this transaction before the next batch arrives.
                self.progress.sent_lsn = self.progress.sent_lsn.max(lsn);
                if self.unconfirmed.len() < MAX_UNCONFIRMED {
                    self.unconfirmed.push_back(lsn);
                }
            }
        }
        self.progress.sent_lsn = self.progress.sent_lsn.max(batch.resolved_lsn);
        if now >= self.next_keepalive && !self.is_within_message {
            let is_quiet = now - self.last_output > QUIET_KEEPALIVE_INTERVAL / 2
                && timeout > QUIET_KEEPALIVE_INTERVAL * 4
                && self.slot.plugin_name() != "pgoutput";
            self.next_keepalive = now + if is_quiet { QUIET_KEEPALIVE_INTERVAL } else { KEEPALIVE_INTERVAL };
            let (end, reply_requested) = (Lsn(self.progress.sent_lsn), silence > timeout / 2);
            send(sink, Frame::Keepalive { end, time, reply_requested }, 0);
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
        // not resume from a slot that has passed its last commit. The consumers of other plugins
        // may receive no commits, and confirm the last change of their previous stream.
        let count = self.unconfirmed.partition_point(|end| *end <= flushed_lsn);
        let last_end = self.unconfirmed.drain(..count).next_back().unwrap_or(0);
        let needs_commit = is_change_lsn(flushed_lsn) && self.slot.plugin_name() == "pgoutput";
        let lsn = if needs_commit { last_end } else { flushed_lsn.min(self.progress.sent_lsn) };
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

/// Sends the output for the commits after `after`, until an error or the end of the stream.
#[boxed]
async fn run_decoder(
    cx: Arc<DecodingContext>,
    plugin: Box<dyn OutputPlugin>,
    after: Timestamp,
    sender: mpsc::Sender<Result<Batch>>,
) {
    if let Err(error) = decode(&cx, plugin, after, &sender).await {
        // The stream may have ended.
        let _ = sender.send(Err(error)).await;
    }
}

async fn decode(
    cx: &DecodingContext,
    mut plugin: Box<dyn OutputPlugin>,
    after: Timestamp,
    sender: &mpsc::Sender<Result<Batch>>,
) -> Result<()> {
    let (_exemption, mut writer) = (memory::exempt(), BatchWriter::new(cx, sender));
    let (mut schedule, mut outputs) = (PollSchedule::default(), Vec::new());
    // The start can be ahead of this node's clock until the first interval is due.
    let mut upto = schedule.next(&cx.node, after, &cx.stop).await?;
    let mut decoder =
        Decoder::open(cx.decoder_options(plugin.tables(), plugin.wants_messages()), after).await?;
    loop {
        decoder.read_until(upto).await?;
        while let Some(event) = decoder.next().await? {
            schedule.note_output(upto);
            let lsn = event.lsn;
            interrupt::catch(|| plugin.format(&event, &mut outputs))?;
            drop(event);
            for output in outputs.drain(..) {
                writer.push(lsn, output).await?;
            }
            writer.end_event(lsn).await?;
        }
        writer.end_interval(end_lsn(upto)).await?;
        upto = schedule.next(&cx.node, upto, &cx.stop).await?;
    }
}

fn monotonic_now(node: &SqlNode) -> Duration {
    Duration::from_nanos(env(node).clock.monotonic_nanos())
}
