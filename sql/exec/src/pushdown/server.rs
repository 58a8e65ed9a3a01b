//! Runs the fragment of one request from another node.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_kv::tunable;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_planner::plan::physical::Op;
use cairn_sql_types::{Result, SqlError, SqlState, TypeKind, memory};
use cairn_txn::fragment::{FragmentResponse, FragmentRunner, FragmentWork, MAX_RESULT_BYTES};
use cairn_txn::{CancelToken, Isolation, Read, TxnOptions};

use super::fragment::{CompiledFragment, Fragment};
use super::wire::{encode_batch, encode_node_rows};
use crate::parallel::run_with_time_limit;
use crate::{Context, ExecEnv, MemoryAccount, RunningFragment};

/// A request starts no further work after 100 ms, or once it has this many bytes of results.
const TARGET_NANOS: u64 = 100_000_000;
const TARGET_BYTES: usize = 1 << 20;

/// The `work_mem` of a fragment, which cannot spill.
const WORK_MEM_BYTES: usize = 64 << 20;

/// Returns the runner through which the node's leaseholders run fragments.
pub(crate) fn runner(node: &Arc<ExecEnv>) -> FragmentRunner {
    let (permits, fragments) = (node.workers.permits.clone(), node.workers.fragments.clone());
    let (clock, node) = (node.db().store().env().clock.clone(), Arc::downgrade(node));
    let run = move |work: FragmentWork| -> BoxFuture<'static, _> {
        // The future is first polled when it has a permit, but is listed while it waits for one.
        let entry = RunningFragment { leader: work.session as u32, started: clock.wall_micros() };
        let (registration, node) = (fragments.register(entry), node.clone());
        Box::pin(async move {
            let _registration = registration?;
            run_on_shared_thread(node, work).await
        })
    };
    FragmentRunner { run: Arc::new(run), permits }
}

/// Each poll has a time limit, enforces the node's SQL memory budget, and contains panics.
async fn run_on_shared_thread(node: Weak<ExecEnv>, work: FragmentWork) -> Option<FragmentResponse> {
    let node = node.upgrade()?;
    let mut running = pin!(run(&node, work));
    std::future::poll_fn(|cx| {
        // A fragment gets no allowance above the budget. That is counted per thread, so what other
        // tasks free there would hide the fragment's growth.
        if memory::used() > memory::budget() {
            return Poll::Ready(None);
        }
        run_with_time_limit(|| Ok(running.as_mut().poll(cx))).unwrap_or(Poll::Ready(None))
    })
    .await
}

async fn run(node: &Arc<ExecEnv>, work: FragmentWork) -> Option<FragmentResponse> {
    let clock = &node.db().store().env().clock;
    let deadline = clock.monotonic_nanos() + tunable!(TARGET_NANOS);
    let fragment = Fragment::decode(&work.fragment)?;
    let (compiled, kinds) = (fragment.compile(Some(deadline)).ok()?, fragment.kinds());
    // The gateway's transaction holds back garbage collection.
    let (as_of, isolation) = (Some(work.read_ts), Isolation::RepeatableRead);
    let options =
        TxnOptions { as_of, isolation, read_only: true, is_unpinned: true, ..TxnOptions::default() };
    let (mut txn, mut eval) = (node.db().begin(options), EvalContext::constant());
    let (memory, cancel) = (MemoryAccount::new(WORK_MEM_BYTES), CancelToken::default());
    let mut cx = Context {
        txn: &mut txn,
        node,
        eval: &mut eval,
        memory: &memory,
        isolation,
        cancel: &cancel,
        read: Read::PLAIN,
        session: None,
    };
    let mut spans: Vec<Span> = work.spans.into_iter().map(|(start, end)| Span { start, end }).collect();
    let (mut response, mut bytes, mut node_rows) = (FragmentResponse::default(), 0, Vec::new());
    // The rows of a join can be wide or many, so its first bucket shows how many more will fit.
    let is_unbounded = fragment.first_stage.is_none() && !matches!(fragment.root.op, Op::Sort { .. });
    let mut buckets = if is_unbounded { fragment.buckets_per_pass.min(1) } else { fragment.buckets_per_pass };
    // A request that ended after that bucket would make the next one begin in the same way.
    let mut is_probe = buckets < fragment.buckets_per_pass;
    loop {
        let pass = spans[..pass_len(&spans, buckets)].to_vec();
        let (count, bytes_before) = (pass.len(), bytes);
        let Ok(results) = run_pass(&mut cx, (&compiled, &kinds), pass, &mut bytes).await else {
            response.is_declined = true;
            break;
        };
        response.results.extend(results);
        response.rows = compiled.slice.counter.rows();
        node_rows = compiled.state.node_stats().iter().map(|stats| stats.rows).collect();
        spans.splice(..count, std::mem::take(&mut *compiled.slice.unread.lock()));
        let is_late = !std::mem::take(&mut is_probe) && clock.monotonic_nanos() >= deadline;
        if spans.is_empty() || bytes >= tunable!(TARGET_BYTES) || is_late {
            break;
        }
        buckets = (buckets * tunable!(TARGET_BYTES) / (bytes - bytes_before).max(1))
            .max(1)
            .min(fragment.buckets_per_pass);
    }
    response.results.extend(fragment.is_instrumented.then(|| encode_node_rows(node_rows)));
    response.resume = spans.first().map(|span| span.start.clone());
    Some(response)
}

/// Returns the number of leading spans that are in the first `buckets` buckets. 0 means all.
pub(super) fn pass_len(spans: &[Span], buckets: usize) -> usize {
    let by_bucket = spans.chunk_by(|a, b| a.start[0] == b.start[0]);
    if buckets == 0 { spans.len() } else { by_bucket.take(buckets).map(<[Span]>::len).sum() }
}

/// Returns the encoded results of one pass. `bytes` is the size of the request's results.
async fn run_pass(
    cx: &mut Context<'_>,
    (compiled, kinds): (&CompiledFragment, &[TypeKind]),
    spans: Vec<Span>,
    bytes: &mut usize,
) -> Result<Vec<Bytes>> {
    let (mut operator, mut results) = (compiled.open(spans)?, Vec::new());
    while let Some(batch) = operator.next(cx).await? {
        let result = encode_batch(&batch.compact(), kinds)?;
        *bytes += result.len();
        if *bytes > MAX_RESULT_BYTES {
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, "the results of a fragment are too large"));
        }
        if *bytes >= tunable!(TARGET_BYTES) {
            compiled.slice.stop();
        }
        results.push(result);
        cx.yield_now().await?;
    }
    Ok(results)
}
