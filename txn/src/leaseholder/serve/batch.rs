//! The handlers for batch requests ([`crate::txn::batch`]). Each item runs through the handler
//! of the corresponding single request, except that short spans of buckets share one iterator.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use prost::Message;

use super::{MAX_RESPONSE_BYTES, SequencedContext};
use crate::leaseholder::commands::read_batch::{MAX_SHORT_SPAN_KEYS, SharedScan};
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::convert::malformed;
use crate::rpc::{
    BatchedLock, LockBatchRequest, LockBatchResponse, LockRequest, LockResponse, ObjectLocks, ReadLocked,
    RequestBody, ResponseBody, ScanBatchRequest, ScanBatchResponse, ScanRequest, ScanResponse,
};
use crate::state::key_hash::KeyHash;
use crate::{CancelToken, LockStrength, TxnError};

impl Leaseholder {
    /// Returns whether the shard owns the keys of a batch request, and those that must be absent.
    pub(super) fn owns_batch(&self, body: &RequestBody, objects: Option<&ObjectLocks>) -> bool {
        let mut locks = objects.iter().flat_map(|objects| &objects.locks);
        locks.all(|lock| !lock.must_be_absent || self.owns_key(&lock.key))
            && match body {
                RequestBody::LockBatch(batch) => batch.locks.iter().all(|lock| self.owns_key(&lock.key)),
                RequestBody::ScanBatch(batch) => {
                    batch.scans.iter().all(|scan| self.owns_span(&scan.span.start, &scan.span.end))
                }
                _ => true,
            }
    }

    #[boxed]
    pub(super) async fn handle_scan_batch(
        self: &Arc<Leaseholder>,
        batch: ScanBatchRequest,
        holder: Option<Arc<IntentHolder>>,
        cancel: &CancelToken,
    ) -> Result<ResponseBody, TxnError> {
        let (mut scans, mut rows_left, mut bytes) = (Vec::<ScanResponse>::new(), batch.max_rows, 0);
        let read_ts = self.read_ts_or_now(batch.scans.first().ok_or_else(malformed)?.read_ts).await?;
        let mut short = vec![None; batch.scans.len()];
        if holder.is_none() {
            short = self.read_short_spans(&batch.scans, read_ts)?;
            self.confirm_read(read_ts, cancel).await?;
        }
        for (scan, known) in batch.scans.into_iter().zip(short) {
            let scan = ScanRequest {
                read_ts: read_ts.0,
                max_rows: scan.max_rows.min(rows_left),
                own: batch.own.clone(),
                ..scan
            };
            let chunk = match known {
                Some(chunk) => chunk,
                None => match self.handle_scan(scan, holder.clone(), cancel).await? {
                    ResponseBody::Scan(chunk) => chunk,
                    _ => unreachable!("a scan returns rows"),
                },
            };
            bytes += chunk.encoded_len();
            if bytes > MAX_RESPONSE_BYTES && !scans.is_empty() {
                break;
            }
            rows_left = rows_left.saturating_sub(chunk.rows.len() as u32);
            scans.push(chunk);
            if rows_left == 0 {
                break;
            }
        }
        Ok(ResponseBody::ScanBatch(ScanBatchResponse { scans }))
    }

    /// Answers those of `scans` that find few keys in a bucket. The reader must have no intents,
    /// and the caller must confirm the read.
    fn read_short_spans(
        &self,
        scans: &[ScanRequest],
        read_ts: Timestamp,
    ) -> Result<Vec<Option<ScanResponse>>, TxnError> {
        let shared = Vec::from_iter(scans.iter().map(|scan| {
            let (start, end) = (&scan.span.start, &scan.span.end);
            let max_rows = scan.max_rows.min(MAX_SHORT_SPAN_KEYS as u32);
            (!scan.is_skip_locked_scan && self.is_in_bucket(start)).then_some(SharedScan {
                start,
                end,
                reverse: scan.reverse,
                max_rows,
            })
        }));
        let found = self.scan_together(&shared, read_ts, OwnWrites::default())?;
        let answers = scans.iter().zip(found).map(|(scan, prefix)| {
            let chunk = prefix?.into_response(read_ts);
            (chunk.resume.is_none() || chunk.rows.len() >= scan.max_rows.max(1) as usize).then_some(chunk)
        });
        Ok(answers.collect())
    }

    #[boxed]
    pub(super) async fn handle_lock_batch(
        &self,
        mut ctx: SequencedContext<'_>,
        batch: LockBatchRequest,
    ) -> Result<ResponseBody, TxnError> {
        let LockBatchRequest { mut locks, mut read } = batch;
        ctx.wait_policy.timeout = Some(Duration::ZERO);
        let mut granted = 0;
        for BatchedLock { key, strength, .. } in &locks {
            let strength = LockStrength::from_wire(*strength).ok_or_else(malformed)?;
            // The gateway requests this lock again by itself, and then waits or gets the error.
            if self.lock_for_txn(&mut ctx, key.clone(), KeyHash::of(key), strength).await.is_err() {
                break;
            }
            granted += 1;
        }
        self.check_lease()?;
        locks.truncate(granted as usize);
        locks.retain(|lock| lock.reads);
        // Read after all locks are granted, so that a new snapshot is above all their versions.
        let (mut values, mut bytes) = (Vec::with_capacity(locks.len()), 0);
        for BatchedLock { key, strength, .. } in locks {
            let value = self.lock_and_read(&mut ctx, key, strength, read.clone()).await?;
            read.read_ts = value.read_ts;
            bytes += value.encoded_len();
            if bytes > MAX_RESPONSE_BYTES && !values.is_empty() {
                break;
            }
            values.push(value);
        }
        Ok(ResponseBody::LockBatch(LockBatchResponse { granted, values }))
    }

    /// Locks a key, waiting if necessary, and fails with [`TxnError::Exists`] if it has a value.
    #[boxed]
    pub(super) async fn lock_absent_key(
        &self,
        ctx: &mut SequencedContext<'_>,
        key: Bytes,
        strength: u32,
    ) -> Result<(), TxnError> {
        let newest = ReadLocked { read_ts: Timestamp::MAX.0, own: None, may_move: false };
        match self.lock_and_read(ctx, key.clone(), strength, newest).await?.value {
            Some(_) => Err(TxnError::Exists { key }),
            None => Ok(()),
        }
    }

    async fn lock_and_read(
        &self,
        ctx: &mut SequencedContext<'_>,
        key: Bytes,
        strength: u32,
        read: ReadLocked,
    ) -> Result<LockResponse, TxnError> {
        let ctx = SequencedContext { state: &mut *ctx.state, ..*ctx };
        match self.handle_lock(ctx, LockRequest { key, strength, read: Some(read) }).await? {
            ResponseBody::Locked(value) => Ok(value),
            _ => unreachable!("a locking read returns a value"),
        }
    }
}
