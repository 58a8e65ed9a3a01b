//! The requests for one execution of a fragment: one for each shard, many at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_kv::tunable;
use cairn_sql_expr::EvalContext;
use cairn_sql_planner::plan::access::Span;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, TypeKind};
use cairn_txn::FragmentCall;

use super::fragment::Fragment;
use super::wire::decode_batch;
use crate::Context;
use crate::statistics::scans::ScanCounter;

/// Maximum number of outstanding requests. Each can return a few MiB.
const MAX_IN_FLIGHT: usize = 48;

/// How the requests of an execution are made.
#[derive(Clone, Copy)]
pub(super) struct RequestMode {
    /// The fragment reads more than the spans of its request. Their buckets are then never divided.
    pub is_shared: bool,
    /// The results must be returned in the order of their spans.
    pub is_ordered: bool,
    /// The caller will probably need all results.
    pub reads_ahead: bool,
    /// The gateway reads the spans of which it has a replica.
    pub prefers_local_copies: bool,
}

pub(super) struct FragmentClient {
    /// `None` once a leaseholder has declined it.
    encoded: Option<Bytes>,
    kinds: Vec<TypeKind>,
    mode: RequestMode,
    tasks: VecDeque<Task>,
    /// The rest of the last response.
    results: std::vec::IntoIter<Bytes>,
    /// The rows that each node of the fragment has returned, if the fragment asks for them.
    pub node_rows: Vec<u64>,
    /// Number of responses so far.
    pub responses: u64,
}

/// The unread spans in one shard.
struct Task {
    spans: Vec<(Bytes, Bytes)>,
    state: TaskState,
}

enum TaskState {
    Unsent,
    Sent(FragmentCall),
    Local,
}

/// The result of [`FragmentClient::next`].
pub(super) enum ClientStep {
    Rows(Batch),
    /// The caller must read these spans itself.
    Local(Vec<Span>),
    End,
}

impl FragmentClient {
    /// Returns `None` if the fragment cannot be sent.
    pub fn new(fragment: &Fragment, eval: &EvalContext, mode: RequestMode) -> Option<FragmentClient> {
        Some(FragmentClient {
            encoded: Some(fragment.encode(eval)?),
            kinds: fragment.kinds(),
            mode,
            tasks: VecDeque::new(),
            results: Default::default(),
            node_rows: Vec::new(),
            responses: 0,
        })
    }

    /// Divides the ascending spans of the driving scan among their shards.
    pub async fn start(&mut self, cx: &mut Context<'_>, spans: Vec<Span>) -> Result<()> {
        let (mut last_shard, mut last_bucket) = (None, None);
        for Span { start, end } in spans {
            let mut parts = cx.txn.shard_parts(&start, &end);
            if self.mode.is_shared {
                let same_bucket = last_shard.filter(|_| last_bucket == Some(start[0]));
                last_bucket = Some(start[0]);
                parts = vec![(same_bucket.unwrap_or(parts[0].0), start, end)];
            }
            for (shard, start, end) in parts {
                if last_shard.replace(shard) != Some(shard) {
                    let is_local = self.mode.prefers_local_copies && cx.txn.has_local_copy(&start, &end);
                    let state = if is_local { TaskState::Local } else { TaskState::Unsent };
                    self.tasks.push_back(Task { spans: Vec::new(), state });
                }
                self.tasks.back_mut().expect("a task was added").spans.push((start, end));
            }
        }
        if self.mode.reads_ahead {
            let keys: Vec<Bytes> = self.tasks.iter().map(|task| task.spans[0].0.clone()).collect();
            cx.txn.prepare_fragments(&keys).await?;
        }
        Ok(())
    }

    /// Returns the next result. `counter` counts the entries that leaseholders have read.
    pub async fn next(&mut self, cx: &mut Context<'_>, counter: &ScanCounter) -> Result<ClientStep> {
        loop {
            cx.check_cancel()?;
            if self.mode.reads_ahead || self.results.len() == 0 {
                self.send(cx).await?;
            }
            if let Some(result) = self.results.next() {
                match decode_batch(&result, &self.kinds, &mut self.node_rows)? {
                    batch if batch.is_empty() => continue,
                    batch => return Ok(ClientStep::Rows(batch)),
                }
            }
            let Some(Task { mut spans, state }) = self.tasks.pop_front() else { return Ok(ClientStep::End) };
            let response = match state {
                TaskState::Sent(call) => cx.txn.receive_fragment(call).await?,
                TaskState::Unsent | TaskState::Local => None,
            };
            let Some(response) = response else {
                return Ok(ClientStep::Local(
                    spans.into_iter().map(|(start, end)| Span { start, end }).collect(),
                ));
            };
            counter.add(cx.node, 0, response.rows as usize);
            self.encoded.take_if(|_| response.is_declined);
            self.responses += u64::from(!response.is_declined);
            self.results = response.results.into_iter();
            let Some(resume) = response.resume else { continue };
            spans.retain(|(_, end)| *end > resume);
            let Some((start, _)) = spans.first_mut() else { continue };
            *start = resume.max(start.clone());
            let rest = Task { spans, state: TaskState::Unsent };
            // Taking turns keeps all shards busy. Declined rows go first, because they may hold an
            // error that ends the other requests.
            if self.mode.is_ordered || response.is_declined {
                self.tasks.push_front(rest)
            } else {
                self.tasks.push_back(rest)
            }
        }
    }

    /// Sends the requests that are due.
    async fn send(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let Some(encoded) = &self.encoded else { return Ok(()) };
        let window = if self.mode.reads_ahead { tunable!(MAX_IN_FLIGHT) } else { 1 };
        for task in self.tasks.iter_mut().take(window).filter(|task| matches!(task.state, TaskState::Unsent))
        {
            let call = cx.txn.send_fragment(&task.spans, encoded, self.mode.is_shared).await?;
            task.state = call.map_or(TaskState::Local, TaskState::Sent);
        }
        Ok(())
    }
}
