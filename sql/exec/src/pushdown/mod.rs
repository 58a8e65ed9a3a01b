//! Pushdown: filters, projects and aggregates rows at the leaseholder of a shard of which this node
//! has no replica.
//!
//! Replicas move and plans are cached, so the executor decides this for each request. A
//! [`fragment::ScanFragment`] describes the work, and [`cairn_txn::fragment`] runs it with the
//! isolation of an ordinary scan. Privileges were checked for the plan, and row security is part of
//! its filter, so the leaseholder needs no session. It reports no SQL errors either: it declines the
//! rows, and the gateway meets the error when it evaluates them itself.
//!
//! - [`rows`]: the filter and the columns of a table scan
//! - [`aggregate`]: an aggregation directly above a table scan
//! - [`wire`]: which expressions can be sent, and their encoding

pub(crate) mod aggregate;
pub(crate) mod fragment;
pub(crate) mod rows;
mod wire;

use bytes::Bytes;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, TypeKind};
use cairn_txn::{Scan, Txn};

use self::fragment::ScanFragment;
use crate::Context;
use crate::scan::index_cursor::IndexCursor;
use crate::statistics::scans::ScanCounter;

/// A scan of all buckets sends a fragment for each once it has read this many entries.
const MIN_ENTRIES_IN_BUCKETS: usize = 4_096;

/// Sends one fragment for consecutive parts of a span, and decodes the results.
struct FragmentClient {
    /// `None` once a leaseholder has declined it.
    encoded: Option<Bytes>,
    kinds: Vec<TypeKind>,
    /// The rest of the last response.
    results: std::vec::IntoIter<Bytes>,
}

impl FragmentClient {
    /// Returns `None` if the fragment cannot be sent.
    fn new(fragment: &ScanFragment, eval: &EvalContext) -> Option<FragmentClient> {
        let encoded = Some(fragment.encode(eval)?);
        Some(FragmentClient { encoded, kinds: fragment.kinds(), results: Default::default() })
    }

    /// Returns the next result, and advances `cursor` past the rows that leaseholders have read.
    /// Returns `None` if the cursor is done, or the caller must read its next rows.
    async fn next(
        &mut self,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        counter: &ScanCounter,
    ) -> Result<Option<Batch>> {
        loop {
            if let Some(result) = self.results.next() {
                return wire::decode_batch(&result, &self.kinds).map(Some);
            }
            cx.check_cancel()?;
            let Some((encoded, scan)) = self.encoded.as_ref().zip(remote_span(cursor, cx.txn)) else {
                return Ok(None);
            };
            let Some(response) = cx.txn.scan_fragment(&scan, encoded).await? else { return Ok(None) };
            counter.add(cx.node, 0, response.rows as usize);
            cursor.skip_current_span();
            if let Some(start) = response.resume {
                cursor.restore_span(Span { start, end: scan.end });
            }
            if response.is_declined {
                self.encoded = None;
            }
            self.results = response.results.into_iter();
        }
    }
}

/// Returns the rest of a scan if pushdown may apply to it. Single keys and lists of spans are left
/// to request batching, which needs fewer round trips for them. So are the parts of a span in all
/// buckets, until the scan has proved to be large.
fn remote_span(cursor: &IndexCursor, txn: &Txn) -> Option<Scan> {
    cursor.current_span().filter(|span| txn.may_send_fragments(&span.start, &span.end))?;
    let mut spans = cursor.upcoming();
    let (scan, is_point) = spans.next()?;
    let is_worth_a_request = match cursor.entries_in_buckets() {
        Some(entries) => entries >= MIN_ENTRIES_IN_BUCKETS,
        None => spans.next().is_none(),
    };
    (!is_point && !scan.reverse && is_worth_a_request).then_some(scan)
}
