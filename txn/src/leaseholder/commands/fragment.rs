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
use cairn_kv::boxed;
use tokio::sync::Semaphore;

use crate::leaseholder::commands::read::RowCallback;
use crate::leaseholder::serve::MAX_RESPONSE_BYTES;
use crate::leaseholder::{Leaseholder, OwnWrites};
pub use crate::proto::{ScanFragmentRequest, ScanFragmentResponse};
use crate::{CancelToken, TxnError};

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
        let runner = self.node.fragment_runner.get();
        let mut response =
            ScanFragmentResponse { resume: Some(span.start), read_ts: read_ts.0, ..Default::default() };
        let (mut bytes, mut decoded) = (0, None);
        while let Some(start) = response.resume.clone() {
            let mut chunk = None;
            let evaluation = async {
                let runner = runner?;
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
