//! Reading a large span beside its transaction: other tasks may do it, in parts, in any order.
//!
//! The whole span counts as read by the transaction from the beginning, so no write below the snapshot comes in
//! between, and where the snapshot moves later, the span was found unchanged up to there: what is read at the old one
//! is right. What the transaction itself writes meanwhile is younger than the statement that reads, which does not see it.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::version::in_span;

use super::follower::Near;
use super::participant::{Participant, Parts};
use super::remote::RemoteLeaseholder;
use crate::leaseholder::live::{LiveTxns, Pin};
use crate::leaseholder::read::{Chunk, Row};
use crate::leaseholder::{Leaseholder, Own};
use crate::{CancelToken, Scan, Txn, TxnError};

/// Reads a span at a transaction's snapshot.
pub struct SpanReader {
    source: Source,
    read_ts: Timestamp,
    /// Keeps the snapshot readable, wherever that of the transaction moves. Absent only when dropped.
    pin: Option<Pin>,
    cancel: CancelToken,
}

/// Where it is read.
enum Source {
    /// At the leaseholder.
    Here(Arc<Leaseholder>),
    /// That one is elsewhere, but this node's replicas have all of it.
    Near(Arc<RemoteLeaseholder>, Near),
}

impl Source {
    fn engine(&self) -> &dyn Engine {
        match self {
            Source::Here(leaseholder) => leaseholder.engine(),
            Source::Near(link, _) => &**link.store.engine(),
        }
    }

    fn live(&self) -> &LiveTxns {
        match self {
            Source::Here(leaseholder) => &leaseholder.live,
            Source::Near(link, _) => &link.live,
        }
    }
}

impl Txn {
    /// What reads the rest of a scan apart. `None`: own writes have to be merged in, the leaseholder is elsewhere and has not
    /// let go of it, or a foreign key rests on what is found.
    pub async fn read_apart(&mut self, scan: &Scan) -> Result<Option<SpanReader>, TxnError> {
        self.check_running()?;
        let has_written = self.buffer.range(&scan.start, &scan.end, self.read_seq).next().is_some();
        if has_written || self.remembers_looks {
            return Ok(None);
        }
        if self.turn_to_scan(scan)?.is_some_and(|part| part != *scan) {
            return Ok(None);
        }
        let Some(source) = self.source_of(scan).await? else { return Ok(None) };
        let read_ts = self.read_ts;
        self.statement_has_read = true;
        if self.remembers_reads() {
            self.reads.add_span(&scan.start, &scan.end);
        }
        let pin = source.live().pin_at(read_ts);
        let pin = pin.map_err(|threshold| TxnError::SnapshotTooOld { read_ts, threshold })?;
        Ok(Some(SpanReader { source, read_ts, pin: Some(pin), cancel: self.options.cancel.clone() }))
    }

    /// Where the rest of a scan can be read apart, at the snapshot that is there then.
    async fn source_of(&mut self, scan: &Scan) -> Result<Option<Source>, TxnError> {
        if let Some(here) = self.participant.here() {
            if here.holder().is_some_and(|holder| holder.may_overlap(&scan.start, &scan.end)) {
                return Ok(None);
            }
            let leaseholder = Arc::clone(&here.leaseholder);
            let read_ts = self.snapshot().await?;
            let Parts { participant, asking, .. } = self.parts();
            if let Participant::Here(here) = participant {
                here.admit_scan(&asking, scan, read_ts).await?;
            }
            return Ok(Some(Source::Here(leaseholder)));
        }
        if let Some(leaseholder) = self.leaseholder_at_hand().map(Cow::into_owned)
            && !self.has_laid(self.captain)
        {
            let read_ts = self.snapshot().await?;
            // Its keys may have been elsewhere then, or be so now, which a request finds out.
            if read_ts <= leaseholder.since || leaseholder.check_span(&scan.start, &scan.end).is_err() {
                return Ok(None);
            }
            let cancel = &self.options.cancel;
            return match leaseholder.admit_scan(&scan.start, &scan.end, read_ts, Own::default(), cancel).await
            {
                Err(_) if self.outlives(&leaseholder) => Ok(None),
                admitted => admitted.map(|()| Some(Source::Here(leaseholder))),
            };
        }
        if self.intents.is_some() || self.wants_snapshot || self.options.as_of.is_some() {
            return Ok(None);
        }
        let read_ts = self.read_ts;
        let Some(there) = self.participant.there() else { return Ok(None) };
        let near = there.take_near(scan, read_ts)?;
        Ok(near.map(|near| Source::Near(Arc::clone(there.link()), near)))
    }
}

impl SpanReader {
    /// Shows rows of a part of the span, as [`Txn::scan`] does; returns where to go on. Before anybody is told of them
    /// they have to be confirmed.
    pub fn scan(&self, start: &Bytes, end: &Bytes, row: &mut Row<'_>) -> Result<Option<Bytes>, TxnError> {
        let leaseholder = match &self.source {
            Source::Here(leaseholder) => leaseholder,
            Source::Near(link, near) => return near.show(&link.store, (start, end), row),
        };
        let chunk = leaseholder.scan_chunk((start, end), false, self.read_ts, None, std::iter::empty(), row);
        chunk.map(|Chunk { resume, .. }| resume)
    }

    /// Whether what was read until now may be told, errors included. If not, the lease or the replicas that it was read from are gone: the
    /// transaction itself has to read what was not confirmed before. Fails, too, once its statement is canceled.
    pub async fn confirm(&self) -> Result<bool, TxnError> {
        if self.cancel.is_canceled() {
            return Err(TxnError::Canceled);
        }
        match &self.source {
            Source::Here(leaseholder) => match leaseholder.confirm_read(self.read_ts, &self.cancel).await {
                Err(_) if leaseholder.is_over() => Ok(false),
                confirmed => confirmed.map(|()| true),
            },
            Source::Near(link, near) => Ok(link.confirms_near(near)),
        }
    }

    /// A key of `[start, end)` near its start, deleted ones included: where a span may be cut.
    pub fn first_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>, TxnError> {
        // Of new rows there may be no versions yet.
        let unresolved = match &self.source {
            Source::Here(leaseholder) => leaseholder.holders.next_block(start),
            Source::Near(..) => None,
        };
        let unresolved = unresolved.filter(|first| in_span(first, start, end));
        let mut iter = self.source.engine().iter(Cf::Data, start, end)?;
        iter.seek_to_first();
        if iter.valid() {
            let found = Bytes::copy_from_slice(iter.key());
            return Ok(Some(unresolved.map_or(found.clone(), |first| first.min(found))));
        }
        iter.status()?;
        Ok(unresolved)
    }
}

impl Drop for SpanReader {
    fn drop(&mut self) {
        if let Some(pin) = self.pin.take() {
            self.source.live().unpin(pin);
        }
    }
}
