//! The queue through which the decoding thread of a stream passes its output to the connection.
//!
//! Its size in bytes is bounded, because a long message passes in parts. The protocol puts the
//! length of a message first, so a message that the plugin outputs in parts is collected first,
//! in a temporary file if it is long.

use std::sync::Arc;

use cairn_sql_catalog::replication_slot::is_change_lsn;
use cairn_sql_exec::spill::TempFile;
use cairn_sql_types::interrupt;
use cairn_txn::TxnError;
use tokio::sync::mpsc;

use super::plugin::{Output, check_length};
use super::stream::DecodingContext;
use crate::{Result, SqlError};

/// Size at which a batch is sent.
const BATCH_BYTES: usize = 64 << 10;

/// Maximum size of a part of a message.
const MAX_PART_BYTES: usize = 1 << 20;

/// Size above which a message is collected in a temporary file.
const MAX_COLLECTED_BYTES: usize = 8 << 20;

/// An element of the queue. A part of a divided message is the last item of its batch.
#[derive(Default)]
pub struct Batch {
    pub items: Vec<BatchItem>,
    /// All transactions below this position are in this batch or an earlier one. It may be 0.
    pub resolved_lsn: u64,
}

pub enum BatchItem {
    /// The message at `lsn`, or a part of it. The next items have its `remaining` bytes.
    Data {
        lsn: u64,
        data: Vec<u8>,
        remaining: usize,
    },
    Warning(SqlError),
}

/// The sending end. Its methods fail with 57014 if the stream has ended.
pub struct BatchWriter<'a> {
    cx: &'a DecodingContext,
    sender: &'a mpsc::Sender<Result<Batch>>,
    batch: Batch,
    bytes: usize,
    /// The start of the next message, and its length.
    spilled: Option<(Arc<TempFile>, usize)>,
    /// The bytes of the next message that follow `spilled`.
    collected: Vec<u8>,
}

impl<'a> BatchWriter<'a> {
    pub fn new(cx: &'a DecodingContext, sender: &'a mpsc::Sender<Result<Batch>>) -> BatchWriter<'a> {
        BatchWriter { cx, sender, batch: Batch::default(), bytes: 0, spilled: None, collected: Vec::new() }
    }

    /// Adds an output for the event at `lsn`. Fails with 54000 if its message is too long.
    pub async fn push(&mut self, lsn: u64, output: Output) -> Result<()> {
        match output {
            Output::Warning(warning) => self.batch.items.push(BatchItem::Warning(warning)),
            Output::Description(data) => self.add_data(0, data, 0),
            Output::Partial(print) => interrupt::catch(|| print(&mut |data: &[u8]| self.collect(data)))?,
            Output::Data(mut data) => {
                if !self.collected.is_empty() {
                    self.collect(&data)?;
                    data = std::mem::take(&mut self.collected);
                }
                if self.spilled.is_none() && data.len() <= MAX_PART_BYTES {
                    self.add_data(lsn, data, 0);
                } else {
                    self.send_in_parts(lsn, &data).await?;
                }
            }
        }
        Ok(())
    }

    /// Notes that all output for the event at `lsn` has been added, and sends a full batch.
    pub async fn end_event(&mut self, lsn: u64) -> Result<()> {
        if !is_change_lsn(lsn) {
            self.batch.resolved_lsn = lsn;
        }
        if self.bytes >= BATCH_BYTES { self.flush().await } else { Ok(()) }
    }

    /// Sends the batch, after all transactions below `lsn` have been added.
    pub async fn end_interval(&mut self, lsn: u64) -> Result<()> {
        self.batch.resolved_lsn = lsn;
        self.flush().await
    }

    /// Sends the batch, once the queue has room.
    async fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        Ok(self.sender.send(Ok(std::mem::take(&mut self.batch))).await.map_err(|_| TxnError::Canceled)?)
    }

    fn add_data(&mut self, lsn: u64, data: Vec<u8>, remaining: usize) {
        self.bytes += data.len();
        self.batch.items.push(BatchItem::Data { lsn, data, remaining });
    }

    fn collect(&mut self, data: &[u8]) -> Result<()> {
        if self.collected.len() + data.len() <= MAX_COLLECTED_BYTES {
            self.collected.extend_from_slice(data);
            return Ok(());
        }
        if self.sender.is_closed() {
            return Err(TxnError::Canceled.into());
        }
        let (file, len) = match &mut self.spilled {
            Some(spilled) => spilled,
            none => none.insert((TempFile::create_for(self.cx.node.env(), &(self.cx.memory)())?, 0)),
        };
        *len += self.collected.len() + data.len();
        check_length(*len)?;
        file.append(&self.collected)?;
        self.collected.clear();
        file.append(data).map(drop)
    }

    /// Sends the message that consists of the spilled data and `tail`.
    async fn send_in_parts(&mut self, lsn: u64, tail: &[u8]) -> Result<()> {
        let mut remaining = self.spilled.as_ref().map_or(0, |(_, len)| *len) + tail.len();
        check_length(remaining)?;
        if let Some((file, len)) = self.spilled.take() {
            for offset in (0..len).step_by(MAX_PART_BYTES) {
                let mut part = vec![0; MAX_PART_BYTES.min(len - offset)];
                file.read(offset as u64, &mut part)?;
                remaining -= part.len();
                self.add_data(lsn, part, remaining);
                self.flush().await?;
            }
        }
        for part in tail.chunks(MAX_PART_BYTES) {
            remaining -= part.len();
            self.add_data(lsn, part.to_vec(), remaining);
            self.flush().await?;
        }
        Ok(())
    }
}
