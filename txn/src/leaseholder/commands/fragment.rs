//! Plan fragments: computations that a leaseholder's node runs over the rows of some spans, so that
//! the gateway receives only their results.
//!
//! The layer above defines what a fragment is, and runs it in a read-only transaction at the
//! gateway's snapshot. Its reads are thus admitted and confirmed like any others. The gateway
//! records them as its own ([`crate::txn::read::fragment`]).
//!
//! A request leaves no state, so it can be resent, and the RPC endpoint drops it as soon as its
//! gateway stops waiting. If the fragment fails for any reason, the leaseholder *declines* the
//! remaining rows and the gateway reads them itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::{Timestamp, boxed};
use tokio::sync::Semaphore;

use crate::TxnError;
use crate::leaseholder::Leaseholder;
pub use crate::proto::{FragmentRequest, FragmentResponse};
use crate::rpc::convert::malformed;

/// Maximum size of an encoded fragment.
pub const MAX_FRAGMENT_BYTES: usize = 256 << 10;

/// Maximum size of the results in one response, which must fit in a message.
pub const MAX_RESULT_BYTES: usize = 3 << 20;

/// A request is declined if it takes longer, including the wait for a worker permit.
const MAX_REQUEST_TIME: Duration = Duration::from_secs(10);

/// A request queues again for its permit after this long, so that it cannot hold up short ones.
const TIME_SLICE: Duration = Duration::from_millis(120);

/// A fragment to run.
pub struct FragmentWork {
    pub fragment: Bytes,
    /// Ascending, disjoint and not empty.
    pub spans: Vec<(Bytes, Bytes)>,
    pub read_ts: Timestamp,
    /// The session of the statement, or 0 if it is unknown.
    pub session: u64,
}

/// Runs a fragment over a prefix of its spans. `None` declines all of them. It is polled on a
/// shared thread, so it must yield often and limit its own memory. It can be dropped at any time.
pub type RunFragment = dyn Fn(FragmentWork) -> BoxFuture<'static, Option<FragmentResponse>> + Send + Sync;

/// What the layer above provides to run fragments.
#[derive(Clone)]
pub struct FragmentRunner {
    pub run: Arc<RunFragment>,
    /// Each request takes a permit, so that queries cannot occupy all of the node's shared threads.
    pub permits: Arc<Semaphore>,
}

impl Leaseholder {
    #[boxed]
    pub(crate) async fn handle_fragment(
        self: &Arc<Leaseholder>,
        FragmentRequest { spans, read_ts, fragment, session, .. }: FragmentRequest,
    ) -> Result<FragmentResponse, TxnError> {
        let first = spans.first().ok_or_else(malformed)?.start.clone();
        let (is_new, read_ts) = (read_ts == 0, self.read_ts_or_now(read_ts).await?);
        self.advance_clock(read_ts, None).await?;
        let spans = spans.into_iter().map(|span| (span.start, span.end)).collect();
        let run = async {
            let runner = self.node.fragment_runner.get()?;
            let mut running = (runner.run)(FragmentWork { fragment, spans, read_ts, session });
            loop {
                let _permit = runner.permits.acquire().await.ok()?;
                tokio::select! {
                    biased;
                    response = &mut running => return response,
                    () = self.store.env().runtime.sleep(TIME_SLICE) => {}
                }
            }
        };
        let response = tokio::select! {
            biased;
            response = run => response,
            () = self.store.env().runtime.sleep(MAX_REQUEST_TIME) => None,
        };
        if response.as_ref().is_some_and(|response| response.resume.is_some() && !response.is_declined) {
            // A fragment that needs several requests is bulk work. It waits without its permit.
            self.store.env().runtime.admit().await;
        }
        if is_new {
            // The fragment may have read at a later leaseholder, whose commits are above this
            // clock.
            self.confirm_read(read_ts, &crate::CancelToken::default()).await?;
        }
        let declined = || FragmentResponse { resume: Some(first), is_declined: true, ..Default::default() };
        Ok(FragmentResponse { read_ts: read_ts.0, ..response.unwrap_or_else(declined) })
    }
}
