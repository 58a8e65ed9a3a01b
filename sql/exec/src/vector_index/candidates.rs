//! Chooses the postings that a search examines, and orders them by the lower bound of their score.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_sql_types::Result;

use super::quantize::Estimator;
use super::segment::{Segment, share_run};
use crate::Context;

pub(super) struct Candidates {
    estimator: Estimator,
    segments: Vec<Arc<Segment>>,
    runs: Vec<RunProgress>,
    /// For each probed block: the number of postings probed before it, its segment and its number.
    probed: Vec<(u32, usize, u32)>,
    postings: u32,
    /// The bound and ordinal of each probed posting that has not been taken, from [`pack`].
    queue: BinaryHeap<Reverse<u64>>,
}

/// The search of a run, or of a segment that belongs to none.
#[derive(Default)]
struct RunProgress {
    /// The position of each block's segment, and the block's number.
    blocks: Vec<(usize, u32)>,
    /// The centroid score and position of each block that has not been probed, from [`pack`].
    remaining: BinaryHeap<Reverse<u64>>,
    rows: usize,
    probed_rows: usize,
}

impl Candidates {
    pub fn new(estimator: Estimator, mut segments: Vec<Arc<Segment>>) -> Candidates {
        segments.sort_by_key(|segment| segment.header.run);
        let (mut runs, mut position) = (Vec::new(), 0);
        for members in segments.chunk_by(|a, b| share_run(a.header, b.header)) {
            let (mut run, mut scores) = (RunProgress::default(), Vec::new());
            for segment in members {
                for block in 0..segment.header.blocks {
                    let score = segment.centroid(block).map(|centroid| estimator.centroid_score(centroid));
                    scores.push(pack(score.unwrap_or(f32::INFINITY), run.blocks.len() as u32));
                    run.blocks.push((position, block));
                }
                run.rows += segment.header.rows as usize;
                position += 1;
            }
            runs.push(RunProgress { remaining: scores.into(), ..run });
        }
        Candidates { estimator, segments, runs, probed: Vec::new(), postings: 0, queue: BinaryHeap::new() }
    }

    /// Probes the nearest blocks of each run until they hold `effort` × √n of its n postings.
    /// Probes more if that leaves no candidate with a point.
    pub async fn probe(&mut self, cx: &mut Context<'_>, mut effort: usize) -> Result<()> {
        loop {
            let (mut chosen, mut compared) = (BTreeMap::<usize, Vec<u32>>::new(), 0);
            for run in &mut self.runs {
                compared += if run.probed_rows == 0 { run.blocks.len() } else { 0 };
                let target = effort.saturating_mul(run.rows.isqrt().max(1));
                while run.probed_rows < target
                    && let Some(Reverse(packed)) = run.remaining.pop()
                {
                    let (position, block) = run.blocks[packed as u32 as usize];
                    let rows = self.segments[position].block_rows(block);
                    chosen.entry(position).or_default().push(block);
                    run.probed_rows += rows;
                    compared += rows;
                }
            }
            cx.node.vector_comparisons.fetch_add(compared as u64, Ordering::Relaxed);
            for (position, blocks) in chosen {
                cx.check_cancel()?;
                self.segments[position].load(cx.txn, &blocks).await?;
                blocks.into_iter().for_each(|block| self.add_block(position, block));
            }
            if self.may_beat(f32::INFINITY) || self.runs.iter().all(|run| run.remaining.is_empty()) {
                return Ok(());
            }
            effort *= 2;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether the bound of some candidate is below `score`.
    pub fn may_beat(&self, score: f32) -> bool {
        self.queue.peek().is_some_and(|next| next.0 < pack(score, 0).0)
    }

    /// Removes the candidate with the lowest bound, and returns its primary key.
    pub fn pop(&mut self) -> Option<&[u8]> {
        let ordinal = self.queue.pop()?.0 as u32;
        let (first, segment, block) =
            self.probed[self.probed.partition_point(|probed| probed.0 <= ordinal) - 1];
        Some(self.segments[segment].block(block).primary_key((ordinal - first) as usize))
    }

    fn add_block(&mut self, position: usize, block: u32) {
        let segment = &self.segments[position];
        let ordinals = self.postings..self.postings + segment.block_rows(block) as u32;
        self.probed.push((ordinals.start, position, block));
        self.postings = ordinals.end;
        match segment.centroid(block) {
            Some(centroid) => {
                let bounds = self.estimator.lower_bounds(centroid, segment.block(block));
                self.queue.extend(bounds.zip(ordinals).map(|(bound, ordinal)| pack(bound, ordinal)));
            }
            None => self.queue.extend(ordinals.map(|ordinal| pack(f32::INFINITY, ordinal))),
        }
    }
}

/// Returns a heap entry that sorts by `score` and has `number` in its low half.
fn pack(score: f32, number: u32) -> Reverse<u64> {
    let ordered = if score.is_sign_negative() { !score.to_bits() } else { score.to_bits() | (1 << 31) };
    Reverse((u64::from(ordered) << 32) | u64::from(number))
}
