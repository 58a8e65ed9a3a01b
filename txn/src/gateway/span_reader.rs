//! Reads a large span outside its transaction, so that parallel workers can scan parts of it in any
//! order.
//!
//! The whole span is recorded as read up front, so no write can commit in it below the snapshot. If
//! the transaction's snapshot advances later, the refresh has proved the span unchanged, so results
//! read at the old snapshot remain correct. The transaction's own later writes are invisible to the
//! scanning statement anyway.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, ColumnCache, ColumnLookup, Engine, ScannedRows};
use cairn_kv::mvcc::{ScanMode, Scanner};
use cairn_kv::probe::{Event, ObservedRead};
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, probe};
use futures_util::FutureExt;

use super::participant::set::ParticipantHandle;
use super::participant::{Participant, TxnParts};
use crate::client::LeaseholderClient;
use crate::client::follower::LocalScan;
use crate::leaseholder::commands::read::{RowCallback, ScanChunk};
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::snapshot_registry::{SnapshotPin, SnapshotRegistry};
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::txn::moves::following_moves;
use crate::{CancelToken, Scan, Txn, TxnError};

/// Reads a span at a transaction's snapshot.
pub struct SpanReader {
    source: ReadSource,
    read_ts: Timestamp,
    mode: ScanMode,
    /// Protects the snapshot even if the transaction's own moves. `None` only during drop.
    pin: Option<SnapshotPin>,
    cancel: CancelToken,
    /// The client of the span's shard, for [`SpanReader::count_rows`].
    client: Arc<LeaseholderClient>,
}

/// Where the rows are read.
enum ReadSource {
    /// The leaseholder on this node.
    Leaseholder(Arc<Leaseholder>),
    /// This node's replicas, which have caught up with a remote leaseholder.
    LocalReplicas(Arc<LeaseholderClient>, LocalScan),
}

impl ReadSource {
    fn engine(&self) -> &dyn Engine {
        match self {
            ReadSource::Leaseholder(leaseholder) => leaseholder.engine(),
            ReadSource::LocalReplicas(client, _) => &**client.store.engine(),
        }
    }

    fn snapshot_registry(&self) -> &SnapshotRegistry {
        match self {
            ReadSource::Leaseholder(leaseholder) => &leaseholder.snapshots,
            ReadSource::LocalReplicas(client, _) => &client.snapshots,
        }
    }
}

impl Txn {
    /// Creates a reader for the remainder of a scan. Returns `None` if the transaction must scan by
    /// itself: its own writes must be merged in, the span crosses shards, local replicas cannot
    /// serve it, or a foreign key check depends on the result.
    pub async fn span_reader(&mut self, scan: &Scan) -> Result<Option<SpanReader>, TxnError> {
        following_moves!(self, self.span_reader_once(scan).await)
    }

    async fn span_reader_once(&mut self, scan: &Scan) -> Result<Option<SpanReader>, TxnError> {
        self.check_running()?;
        let has_written = self.buffer.range(&scan.start, &scan.end, self.statement.read_seq).next().is_some();
        if has_written || self.statement.validates_scans || self.read_lease_for(&scan.start).is_some() {
            return Ok(None);
        }
        let (handle, part) = self.route_scan(scan)?;
        if part.is_some_and(|part| part != *scan) {
            return Ok(None);
        }
        let Some(source) = self.choose_read_source(handle, scan).await? else { return Ok(None) };
        let read_ts = self.snapshot.read_ts;
        self.statement.has_read = true;
        if self.tracks_reads() {
            self.participants[handle].reads.add_span(&scan.start, &scan.end);
        }
        let is_bulk = source.engine().is_bulk_span(&scan.start, &scan.end)?;
        let mode = if is_bulk { ScanMode::Bulk } else { ScanMode::Forward };
        let pin = source.snapshot_registry().pin_at(read_ts);
        let pin = pin.map_err(|threshold| TxnError::SnapshotTooOld { read_ts, threshold })?;
        let (client, cancel) =
            (Arc::clone(&self.db.shard(handle.shard_id()).client), self.options.cancel.clone());
        Ok(Some(SpanReader { source, read_ts, mode, pin: Some(pin), cancel, client }))
    }

    /// Chooses where a [`SpanReader`] can read `scan`, acquiring the snapshot if necessary.
    async fn choose_read_source(
        &mut self,
        handle: ParticipantHandle,
        scan: &Scan,
    ) -> Result<Option<ReadSource>, TxnError> {
        if let Some(local) = self.participants[handle].participant.as_local() {
            if local.holder().is_some_and(|holder| holder.may_overlap(&scan.start, &scan.end)) {
                return Ok(None);
            }
            let leaseholder = Arc::clone(&local.leaseholder);
            let read_ts = self.snapshot_for(handle, &scan.start, &scan.end).await?;
            let TxnParts { participant, ctx, .. } = self.parts(handle);
            if let Participant::Local(local) = participant {
                local.admit_scan(&ctx, scan, read_ts).await?;
            }
            return Ok(Some(ReadSource::Leaseholder(leaseholder)));
        }
        if let Some(leaseholder) = self.direct_leaseholder(handle).map(Cow::into_owned)
            && !self.has_intents_at(handle.shard_id())
        {
            let read_ts = self.snapshot_for(handle, &scan.start, &scan.end).await?;
            // The keys may have belonged to another shard at the snapshot, or may now. Leave that
            // to a normal request.
            if read_ts <= leaseholder.keys_gained_at
                || leaseholder.check_span(&scan.start, &scan.end).is_err()
            {
                return Ok(None);
            }
            let cancel = &self.options.cancel;
            return match leaseholder
                .admit_scan(&scan.start, &scan.end, read_ts, OwnWrites::default(), cancel)
                .await
            {
                Err(_) if self.can_continue_without(handle, &leaseholder) => Ok(None),
                admitted => admitted.map(|()| Some(ReadSource::Leaseholder(leaseholder))),
            };
        }
        if self.intents.is_some() || self.snapshot.is_pending || self.options.as_of.is_some() {
            return Ok(None);
        }
        let read_ts = self.snapshot_for(handle, &scan.start, &scan.end).await?;
        let Some(remote) = self.participants[handle].participant.as_remote() else { return Ok(None) };
        let local_scan = remote.take_local_scan(scan, read_ts)?;
        Ok(local_scan.map(|local_scan| ReadSource::LocalReplicas(Arc::clone(remote.client()), local_scan)))
    }
}

impl SpanReader {
    /// Scans part of the span like [`Txn::scan`], and returns the resume key. The caller must call
    /// [`SpanReader::confirm`] before using the rows.
    pub fn scan(
        &self,
        start: &Bytes,
        end: &Bytes,
        row: &mut RowCallback<'_>,
    ) -> Result<Option<Bytes>, TxnError> {
        if !probe::is_active() {
            return self.scan_source(start, end, row);
        }
        let mut seen = Vec::new();
        let resume = self.scan_source(start, end, &mut |key, value| {
            seen.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            row(key, value)
        })?;
        if matches!(self.confirm().now_or_never(), Some(Ok(true))) {
            let span = (start, resume.as_ref().unwrap_or(end));
            probe::observe(|| Event::Read(ObservedRead::span(span, self.read_ts, seen)));
        }
        Ok(resume)
    }

    fn scan_source(
        &self,
        start: &Bytes,
        end: &Bytes,
        row: &mut RowCallback<'_>,
    ) -> Result<Option<Bytes>, TxnError> {
        let leaseholder = match &self.source {
            ReadSource::Leaseholder(leaseholder) => leaseholder,
            ReadSource::LocalReplicas(client, local_scan) => {
                return local_scan.scan(&client.store, (start, end), self.mode, row);
            }
        };
        let chunk =
            leaseholder.scan_chunk((start, end), self.mode, self.read_ts, None, std::iter::empty(), row);
        chunk.map(|ScanChunk { resume, .. }| resume)
    }

    /// Adds `rows`, from the engine or the column cache, to [`crate::Db::scanned_rows`].
    pub fn count_rows(&self, rows: usize) {
        self.client.add_scanned_rows(rows);
    }

    /// Returns the column cache of the engine that this reads.
    pub fn column_cache(&self) -> Option<&ColumnCache> {
        self.source.engine().column_cache()
    }

    /// Like [`ColumnCache::lookup`] for part of the span. The caller must call
    /// [`SpanReader::confirm`] before using the columns.
    pub fn lookup_columns(&self, start: &Bytes, end: &Bytes, ids: &[Bytes]) -> (ColumnLookup, Bytes) {
        // Check intents first: their resolution removes the row group before they disappear.
        let has_intents = matches!(&self.source, ReadSource::Leaseholder(leaseholder)
            if !leaseholder.intent_holders.committed(start, end, self.read_ts).is_empty());
        match self.column_cache() {
            Some(cache) if !has_intents && start < end => cache.lookup((start, end), self.read_ts, ids),
            _ => (ColumnLookup::Miss, end.clone()),
        }
    }

    /// Like [`ColumnCache::record_scan`].
    pub fn record_scan(&self, start: &[u8], end: &[u8], size: ScannedRows) {
        if let Some(cache) = self.column_cache().filter(|_| start < end) {
            cache.record_scan((start, end), size, self.read_ts);
        }
    }

    /// Like [`SpanReader::scan`], for a part whose lookup has returned [`ColumnLookup::Fill`].
    /// Returns the end of what it has read, and whether the rows may be cached.
    pub fn scan_for_fill(
        &self,
        start: &Bytes,
        end: &Bytes,
        row: &mut RowCallback<'_>,
    ) -> Result<(Bytes, bool), TxnError> {
        // The tombstone span cache is not used, because it can hide versions above the snapshot.
        let mut scanner = Scanner::with_mode(self.source.engine(), start, end, self.read_ts, self.mode)?;
        if let ReadSource::Leaseholder(leaseholder) = &self.source {
            leaseholder.check_not_collected(self.read_ts)?;
        }
        let mut end = end.clone();
        scanner.for_each(&mut |key, value, _| {
            let continues = row(key, value);
            if !continues {
                end = next_key(key).into();
            }
            continues
        })?;
        Ok((end, scanner.has_read_only_newest()))
    }

    /// Returns whether the results so far, including errors, are valid. If not, the lease or the
    /// replicas are gone, and the transaction itself must reread everything since the last
    /// confirmation. Fails if the statement is canceled.
    pub async fn confirm(&self) -> Result<bool, TxnError> {
        if self.cancel.is_canceled() {
            return Err(TxnError::Canceled);
        }
        match &self.source {
            ReadSource::Leaseholder(leaseholder) => {
                match leaseholder.confirm_read(self.read_ts, &self.cancel).await {
                    Err(_) if leaseholder.has_lost_lease() => Ok(false),
                    confirmed => confirmed.map(|()| true),
                }
            }
            ReadSource::LocalReplicas(client, local_scan) => Ok(client.is_local_scan_valid(local_scan)),
        }
    }

    /// Returns a key near the start of `[start, end)`, possibly a deleted one. Used to choose where
    /// to split a span.
    pub fn first_key(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>, TxnError> {
        // New rows may exist only as unresolved intents so far.
        let unresolved = match &self.source {
            ReadSource::Leaseholder(leaseholder) => leaseholder.intent_holders.next_block(start),
            ReadSource::LocalReplicas(..) => None,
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
            self.source.snapshot_registry().unpin(pin);
        }
    }
}
