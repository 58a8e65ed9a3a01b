//! Chooses the postings that a search examines, and orders them by the lower bound of their score.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;

use cairn_sql_types::Result;

use super::quantize::Estimator;
use super::segment::Segment;
use crate::Context;

pub(super) struct Candidates {
    estimator: Estimator,
    segments: Vec<SegmentProgress>,
    /// For each probed block: the number of postings probed before it, its segment and its number.
    probed: Vec<(u32, usize, u32)>,
    postings: u32,
    /// The bound and ordinal of each probed posting that has not been taken, from [`pack`].
    queue: BinaryHeap<Reverse<u64>>,
}

struct SegmentProgress {
    segment: Arc<Segment>,
    /// The centroid score and number of each block that has not been probed, from [`pack`].
    blocks: BinaryHeap<Reverse<u64>>,
    probed_rows: usize,
}

impl Candidates {
    pub fn new(estimator: Estimator, segments: Vec<Arc<Segment>>) -> Candidates {
        let start = |segment: Arc<Segment>| {
            let score = |block| {
                segment.centroid(block).map_or(f32::INFINITY, |centroid| estimator.centroid_score(centroid))
            };
            let blocks = (0..segment.header.blocks).map(|block| pack(score(block), block)).collect();
            SegmentProgress { segment, blocks, probed_rows: 0 }
        };
        let segments = segments.into_iter().map(start).collect();
        Candidates { estimator, segments, probed: Vec::new(), postings: 0, queue: BinaryHeap::new() }
    }

    /// Probes the nearest blocks of each segment until they hold `effort` × √n of its n postings.
    /// Probes more if that leaves no candidate with a point.
    pub async fn probe(&mut self, cx: &mut Context<'_>, mut effort: usize) -> Result<()> {
        loop {
            for position in 0..self.segments.len() {
                cx.check_cancel()?;
                let progress = &mut self.segments[position];
                let target = effort.saturating_mul(progress.segment.header.rows.isqrt().max(1) as usize);
                let mut blocks = Vec::new();
                while progress.probed_rows < target
                    && let Some(Reverse(packed)) = progress.blocks.pop()
                {
                    blocks.push(packed as u32);
                    progress.probed_rows += progress.segment.block_rows(packed as u32);
                }
                progress.segment.load(cx.txn, &blocks).await?;
                blocks.into_iter().for_each(|block| self.add_block(position, block));
            }
            if self.may_beat(f32::INFINITY) || self.segments.iter().all(|progress| progress.blocks.is_empty())
            {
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
        Some(self.segments[segment].segment.block(block).primary_key((ordinal - first) as usize))
    }

    fn add_block(&mut self, position: usize, block: u32) {
        let segment = &self.segments[position].segment;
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
