//! Scan fragments: computations that a leaseholder runs over the rows of a span, so that a gateway
//! without a replica receives only their results.
//!
//! The layer above defines what a fragment is. For isolation, the request is an ordinary scan: the
//! leaseholder admits the span, reads at the transaction's snapshot and confirms its lease, and the
//! gateway records the span as read, including the rows that the fragment has discarded.
//!
//! A request does a bounded amount of work and leaves no state, so it can be resent and needs no
//! cancellation. If the fragment fails for any reason, the leaseholder *declines* the remaining
//! rows and the gateway reads them itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use tokio::sync::Semaphore;

use crate::gateway::moves::following_moves;
use crate::gateway::participant::TxnParts;
use crate::leaseholder::commands::read::RowCallback;
use crate::leaseholder::serve::MAX_RESPONSE_BYTES;
use crate::leaseholder::{Leaseholder, OwnWrites};
pub use crate::proto::{ScanFragmentRequest, ScanFragmentResponse};
use crate::{CancelToken, Db, Scan, Txn, TxnError};

/// Maximum size of an encoded fragment.
pub const MAX_FRAGMENT_BYTES: usize = 256 << 10;

/// Maximum size of the result for one chunk. With the earlier results, it must fit in a message.
const MAX_RESULT_BYTES: usize = 2 << 20;

/// A request starts no further chunk after 100 ms.
const MAX_REQUEST_NANOS: u64 = 100_000_000;

/// A chunk that gets no worker permit within this time is declined.
const MAX_PERMIT_WAIT: Duration = Duration::from_millis(500);

/// Decodes a fragment, or returns `None` if this binary cannot run it.
pub type FragmentDecoder = fn(&[u8]) -> Option<Box<dyn Fragment>>;

/// What the layer above provides to run fragments.
#[derive(Clone)]
pub struct FragmentRunner {
    pub decode: FragmentDecoder,
    /// Each chunk takes a permit, so that queries cannot occupy all of the node's shared threads.
    pub permits: Arc<Semaphore>,
}

/// A decoded fragment.
pub trait Fragment: Send {
    /// Calls `scan` once to receive a chunk of rows, and returns the encoded result for them, or
    /// `None` on failure. Runs on a shared thread, so it must limit its own time and memory.
    fn evaluate(&self, scan: &mut dyn FnMut(&mut RowCallback<'_>)) -> Option<Bytes>;
}

impl Db {
    /// Lets this node run fragments. Until then, its leaseholders decline them.
    pub fn set_fragment_runner(&self, runner: FragmentRunner) {
        self.fragment_runner.get_or_init(|| runner);
    }
}

impl Txn {
    /// Returns whether [`Txn::scan_fragment`] may apply to some part of `[start, end)`.
    pub fn may_send_fragments(&self, start: &[u8], end: &[u8]) -> bool {
        (self.db.is_multi_shard() || self.participants.current().participant.is_remote())
            && !self.statement.validates_scans
            && !self.statement.reads_speculatively
            && !self.is_skip_locked_scan()
            && self.read_lease_for(start).is_none()
            && self.db.store().ranges().covering(start, end).is_none()
    }

    /// Runs `fragment` over a prefix of the forward `scan`, at its leaseholder.
    ///
    /// Returns `None` if the caller must read the next rows with [`Txn::scan`]: this node has a
    /// replica of them or has already fetched them, or the transaction may have written some.
    pub async fn scan_fragment(
        &mut self,
        scan: &Scan,
        fragment: &Bytes,
    ) -> Result<Option<ScanFragmentResponse>, TxnError> {
        following_moves!(self, self.scan_fragment_once(scan, fragment).await)
    }

    async fn scan_fragment_once(
        &mut self,
        scan: &Scan,
        fragment: &Bytes,
    ) -> Result<Option<ScanFragmentResponse>, TxnError> {
        assert!(!scan.reverse && fragment.len() <= MAX_FRAGMENT_BYTES);
        self.check_running()?;
        if !scan.end.is_empty() && scan.start >= scan.end || self.read_lease_for(&scan.start).is_some() {
            return Ok(None);
        }
        let part = self.route_scan(scan)?.unwrap_or_else(|| scan.clone());
        if !self.may_send_fragments(&part.start, &part.end)
            || self.buffer.range(&part.start, &part.end, self.statement.read_seq).next().is_some()
        {
            return Ok(None);
        }
        let at = self.read_ts_for(&part.start, Some(&part.end)).await?;
        let TxnParts { participant, ctx, .. } = self.parts();
        let Some(remote) = participant.as_remote() else { return Ok(None) };
        let Some(mut response) = remote.scan_fragment(&ctx, &part, at, fragment).await? else {
            return Ok(None);
        };
        if at.is_zero() {
            self.adopt_snapshot(Timestamp(response.read_ts))?;
        }
        if response.resume.is_none() && part != *scan {
            // Continue at the shard boundary.
            response.resume = Some(part.end);
        }
        self.statement.has_read = true;
        if self.tracks_reads() && response.resume.as_ref() != Some(&scan.start) {
            let end = response.resume.as_ref().unwrap_or(&scan.end);
            self.participants.current_mut().reads.add_span(&scan.start, end);
        }
        Ok(Some(response))
    }
}

impl Leaseholder {
    #[boxed]
    pub(crate) async fn handle_scan_fragment(
        self: &Arc<Leaseholder>,
        ScanFragmentRequest { span, read_ts, fragment }: ScanFragmentRequest,
        cancel: &CancelToken,
    ) -> Result<ScanFragmentResponse, TxnError> {
        let read_ts = self.read_ts_or_now(read_ts).await?;
        self.admit_scan(&span.start, &span.end, read_ts, OwnWrites::default(), cancel).await?;
        let env = self.store.env();
        let deadline = env.clock.monotonic_nanos() + MAX_REQUEST_NANOS;
        let runner = self.db.upgrade().and_then(|db| db.fragment_runner.get().cloned());
        let mut response =
            ScanFragmentResponse { resume: Some(span.start), read_ts: read_ts.0, ..Default::default() };
        let (mut bytes, mut decoded) = (0, None);
        while let Some(start) = response.resume.clone() {
            let mut chunk = None;
            let evaluation = async {
                let runner = runner.as_ref()?;
                let _permit = runner.permits.acquire().await.ok()?;
                decoded.get_or_insert_with(|| (runner.decode)(&fragment)).as_ref()?.evaluate(&mut |row| {
                    let rest = (&start, &span.end);
                    chunk = Some(self.scan_chunk(rest, false, read_ts, None, std::iter::empty(), row));
                })
            };
            let result = tokio::select! {
                biased;
                result = evaluation => result,
                () = env.runtime.sleep(MAX_PERMIT_WAIT) => None,
            };
            let result = result.filter(|result| result.len() <= MAX_RESULT_BYTES);
            let Some((chunk, result)) = chunk.transpose()?.zip(result) else {
                response.is_declined = true;
                break;
            };
            bytes += result.len();
            response.results.extend((!result.is_empty()).then_some(result));
            response.rows += chunk.rows as u64;
            response.resume = chunk.resume;
            if bytes >= MAX_RESPONSE_BYTES || env.clock.monotonic_nanos() >= deadline {
                break;
            }
            env.runtime.yield_now().await;
        }
        self.confirm_read(read_ts, cancel).await?;
        Ok(response)
    }
}
