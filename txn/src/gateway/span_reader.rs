//! Reads a large span outside its transaction, so that parallel workers can scan parts of it in any
//! order.
//!
//! The whole span is recorded as read up front, so no write can commit in it below the snapshot. If
//! the transaction's snapshot advances later, the refresh has proved the span unchanged, so results
//! read at the old snapshot remain correct. The transaction's own later writes are invisible to the
//! scanning statement anyway.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::engine::{Cf, ColumnCache, ColumnFill, ColumnLookup, ScannedRows};
use cairn_kv::mvcc::{ScanMode, Scanner};
use cairn_kv::probe::{Event, ObservedRead};
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, probe};
use cairn_raft::injected;
use futures_util::FutureExt;

use crate::client::LeaseholderClient;
use crate::client::follower::LocalScan;
use crate::leaseholder::commands::read::RowCallback;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::snapshot_registry::{SnapshotPin, SnapshotRegistry};
use crate::leaseholder::{Leaseholder, gc};
use crate::{CancelToken, Scan, TxnError};

/// Reads a span at a transaction's snapshot.
pub struct SpanReader {
    source: ReadSource,
    read_ts: Timestamp,
    mode: ScanMode,
    /// Protects the snapshot even if the transaction's own moves.
    pin: Option<SnapshotPin>,
    cancel: CancelToken,
    /// The client of the span's shard.
    client: Arc<LeaseholderClient>,
}

/// Where the rows are read.
pub(crate) enum ReadSource {
    /// The leaseholder on this node.
    Leaseholder(Arc<Leaseholder>),
    /// This node's replicas, which have caught up with a remote leaseholder.
    LocalReplicas(LocalScan),
}

impl SpanReader {
    /// `source` must have admitted `scan` at `read_ts`.
    pub(crate) fn new(
        source: ReadSource,
        scan: &Scan,
        read_ts: Timestamp,
        client: Arc<LeaseholderClient>,
        cancel: CancelToken,
    ) -> Result<SpanReader, TxnError> {
        let is_bulk = client.store.engine().is_bulk_span(&scan.start, &scan.end)?;
        let mode = if is_bulk { ScanMode::Bulk } else { ScanMode::Forward };
        let mut reader = SpanReader { source, read_ts, mode, pin: None, cancel, client };
        reader.pin = Some(reader.snapshot_registry().pin_at(read_ts)?);
        Ok(reader)
    }

    fn snapshot_registry(&self) -> &SnapshotRegistry {
        match &self.source {
            ReadSource::Leaseholder(leaseholder) => &leaseholder.snapshots,
            ReadSource::LocalReplicas(_) => &self.client.snapshots,
        }
    }

    /// Scans part of the span like [`crate::Txn::scan`], and returns the resume key. The caller
    /// must call [`SpanReader::confirm`] before using the rows.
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
        match &self.source {
            ReadSource::Leaseholder(at) => Ok(at
                .scan_chunk((start, end), self.mode, self.read_ts, None, std::iter::empty(), row)?
                .resume),
            ReadSource::LocalReplicas(scan) => scan.scan(&self.client.store, (start, end), self.mode, row),
        }
    }

    /// Adds `rows`, from the engine or the column cache, to [`crate::Db::scanned_rows`].
    pub fn count_rows(&self, rows: usize) {
        self.client.add_scanned_rows(rows);
    }

    /// Returns the column cache of the engine that this reads.
    pub fn column_cache(&self) -> Option<&ColumnCache> {
        self.client.store.engine().column_cache()
    }

    /// Like [`ColumnCache::lookup`] for part of the span. The caller must call
    /// [`SpanReader::confirm`] before using the columns.
    pub fn lookup_columns(&self, start: &Bytes, end: &Bytes, ids: &[Bytes]) -> (ColumnLookup, Bytes) {
        let mut found = match self.column_cache_for(start, end) {
            Some(cache) => cache.lookup((start, end), self.read_ts, ids),
            None => (ColumnLookup::Miss, end.clone()),
        };
        if let (ColumnLookup::Hit(hit), ReadSource::Leaseholder(leaseholder)) = (&mut found.0, &self.source)
            && injected!(leaseholder.faults, unmerged_row_groups, !hit.changed.is_empty())
        {
            hit.changed = Arc::default();
        }
        found
    }

    /// Returns whether the span is too large for the block cache.
    pub fn is_bulk(&self) -> bool {
        self.mode == ScanMode::Bulk
    }

    /// Like [`ColumnCache::begin_first_fill`] for part of the span.
    pub fn begin_first_fill(&self, start: &[u8], end: &[u8], columns: usize) -> Option<ColumnFill> {
        self.column_cache_for(start, end)?.begin_first_fill((start, end), self.read_ts, columns)
    }

    /// Returns the column cache unless `[start, end)` is empty or has committed intents. This must
    /// precede a lookup, because their resolution updates the row group before they disappear.
    fn column_cache_for(&self, start: &[u8], end: &[u8]) -> Option<&ColumnCache> {
        let has_intents = matches!(&self.source, ReadSource::Leaseholder(leaseholder)
            if !leaseholder.intent_holders.committed(start, end, self.read_ts).is_empty());
        self.column_cache().filter(|_| !has_intents && start < end)
    }

    /// Like [`ColumnCache::record_scan`].
    pub fn record_scan(&self, start: &[u8], end: &[u8], size: ScannedRows) {
        if let Some(cache) = self.column_cache().filter(|_| start < end) {
            cache.record_scan((start, end), size, self.read_ts);
        }
    }

    /// Like [`SpanReader::scan`], for a part for which the caller has a [`ColumnFill`].
    /// Returns the end of what it has read, and whether the rows may be cached.
    pub fn scan_for_fill(
        &self,
        start: &Bytes,
        end: &Bytes,
        row: &mut RowCallback<'_>,
    ) -> Result<(Bytes, bool), TxnError> {
        // The tombstone span cache is not used, because it can hide versions above the snapshot.
        let engine = &**self.client.store.engine();
        let mut scanner = Scanner::with_mode(engine, start, end, self.read_ts, self.mode)?;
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
        if let ReadSource::Leaseholder(leaseholder) = &self.source {
            gc::report_dead_entries(leaseholder, start, &end, scanner.skipped());
        }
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
            ReadSource::LocalReplicas(local_scan) => Ok(self.client.is_local_scan_valid(local_scan)),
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
        let mut iter = self.client.store.engine().iter(Cf::Data, start, end)?;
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
            self.snapshot_registry().unpin(pin);
        }
    }
}
