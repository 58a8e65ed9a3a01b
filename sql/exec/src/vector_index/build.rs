//! Builds segments, for CREATE INDEX and for merges.
//!
//! Rows that fit in memory become one segment. More rows become a *run*: they are
//! [partitioned](super::partition) by position, and each partition becomes a segment. A search thus
//! finds all nearby rows in a few clusters, as if the run had been clustered as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{boxed, tunable};
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::IndexPrefix;
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout};
use cairn_sql_catalog::rowenc::vector::{VectorKey, fingerprint};
use cairn_sql_types::{Datum, Result, memory};
use cairn_txn::CancelToken;
use hashbrown::HashSet;
use prost::Message;

use super::partition::{Partition, Shape, Split};
use super::space::Space;
use super::{kmeans, quantize};
use crate::background::compute;
use crate::proto::{PostingBlock, SegmentDirectory, SegmentHeader};
use crate::spill::TempFile;
use crate::{ExecEnv, MemoryAccount};

/// Memory for the points of one segment. It also keeps the directory below 3 MiB.
const MAX_POINT_BYTES: usize = 96 << 20;
const MAX_SEGMENT_ROWS: usize = 1 << 17;
/// Memory for the primary keys of one segment.
pub(super) const MAX_KEY_BYTES: usize = 16 << 20;
/// A cluster continues in another block once its keys and codes have this size.
const MAX_BLOCK_BYTES: usize = 64 << 10;

/// The fingerprint and encoded primary key of a row.
pub(super) type Posting = (u32, Box<[u8]>);

/// Collects any number of rows, and holds at most one segment of them in memory. Rows of different
/// buckets get separate segments.
pub struct SegmentBuilder {
    index: IndexLayout,
    space: Space,
    shape: Shape,
    parts: BTreeMap<IndexPrefix, SegmentRows>,
    /// The totals of `parts`.
    rows: usize,
    key_bytes: usize,
    /// The rows that did not fit in `parts`, and their file.
    spilled: BTreeMap<IndexPrefix, Partition>,
    file: Option<Arc<TempFile>>,
    /// The partitions that remain to be split or encoded. The last is next.
    tasks: Vec<Task>,
    /// The existing run that the segments join, if any.
    pub(super) run: Option<Run>,
}

/// The default stands for a segment that belongs to no run.
#[derive(Clone, Copy, Default)]
pub(super) struct Run {
    pub id: u64,
    pub rows: usize,
}

#[derive(Default)]
pub(super) struct SegmentRows {
    pub postings: Vec<Posting>,
    /// The point of each of `postings`.
    pub points: Vec<f32>,
    pub without_point: Vec<Posting>,
}

struct Task {
    part: IndexPrefix,
    run: Run,
    rows: Partition,
    split: Option<Split>,
}

/// Returns the number of rows that fit in a segment.
pub(super) fn max_segment_rows(space: Space) -> usize {
    let fitting = (MAX_POINT_BYTES.min(memory::budget() / 8) / (4 * space.width)).max(256);
    fitting.min(tunable!(MAX_SEGMENT_ROWS))
}

impl SegmentBuilder {
    /// Panics unless the index at `position` is a vector index.
    pub fn new(table: &TableDesc, position: usize) -> SegmentBuilder {
        let (index, space) = (
            TableLayout::new(table).indexes.swap_remove(position),
            Space::new(table, &table.indexes[position]),
        );
        SegmentBuilder {
            index,
            space,
            shape: Shape { width: space.width, max_rows: max_segment_rows(space) },
            parts: BTreeMap::new(),
            rows: 0,
            key_bytes: 0,
            spilled: BTreeMap::new(),
            file: None,
            tasks: Vec::new(),
            run: None,
        }
    }

    /// Adds a row by its encoded primary key, without the index prefix, and its indexed value.
    /// Temporary files are charged to `account`.
    pub fn add(
        &mut self,
        node: &ExecEnv,
        account: &MemoryAccount,
        primary_key: &[u8],
        value: &Datum,
    ) -> Result<()> {
        if self.rows >= self.shape.max_rows || self.key_bytes >= MAX_KEY_BYTES {
            let file = self.file.take().map_or_else(|| TempFile::create_for(node, account), Ok)?;
            self.spill(&file)?;
            self.file = Some(file);
        }
        let posting = (fingerprint(value), primary_key.into());
        self.rows += 1;
        self.key_bytes += primary_key.len();
        let rows = self.parts.entry(self.index.prefix_for_row(primary_key)).or_default();
        match self.space.point(value) {
            Some(point) => {
                rows.postings.push(posting);
                rows.points.extend(point);
            }
            None => rows.without_point.push(posting),
        }
        Ok(())
    }

    /// Does the next step of turning the added rows into segments, which takes up to about 1 s on a
    /// blocking thread. Returns the keys and values of any finished segments in ascending order, or
    /// `None` at the end. No rows may be added afterwards.
    #[boxed]
    pub async fn step(
        &mut self,
        node: &ExecEnv,
        account: &MemoryAccount,
    ) -> Result<Option<Vec<(Bytes, Bytes)>>> {
        let (env, space, shape) = (node.db().store().env(), self.space, self.shape);
        if let Some(file) = self.file.take() {
            self.spill(&file)?;
            for (part, rows) in std::mem::take(&mut self.spilled) {
                let new =
                    rows.should_split(shape).then(|| Run { id: env.rng.next_u64() | 1, rows: rows.rows() });
                self.tasks.push(Task { part, run: self.run.or(new).unwrap_or_default(), rows, split: None });
            }
        }
        let (parts, task, run) =
            (std::mem::take(&mut self.parts), self.tasks.pop(), self.run.unwrap_or_default());
        if parts.is_empty() && task.is_none() {
            return Ok(None);
        }
        // Caches identify a segment by its ID, so not even an aborted transaction may share one.
        let segment = env.rng.next_u64();
        let starts_split =
            task.as_ref().is_some_and(|task| task.split.is_none() && task.rows.should_split(shape));
        let file = starts_split.then(|| TempFile::create_for(node, account)).transpose()?;
        // The size of a segment bounds this work.
        let work = move || {
            let (mut entries, mut tasks) = (Vec::new(), Vec::new());
            for (part, rows) in parts {
                entries.extend(rows.encode(space, part, segment, run));
            }
            if let Some(Task { part, run, mut rows, mut split }) = task {
                if let Some(file) = file {
                    split = Some(Split::start(&rows, shape, file)?);
                }
                match &mut split {
                    Some(split) => split.distribute(&rows.take(shape)?, shape)?,
                    None => entries = rows.take(shape)?.encode(space, part, segment, run),
                }
                if !rows.is_empty() {
                    tasks.push(Task { part, run, rows, split });
                } else if let Some(split) = split {
                    tasks.extend(split.finish().into_iter().map(|rows| Task {
                        part,
                        run,
                        rows,
                        split: None,
                    }));
                }
            }
            Ok((entries, tasks))
        };
        let (entries, tasks) = compute(&*env.runtime, "vector index", CancelToken::default(), work).await?;
        self.tasks.extend(tasks);
        Ok(Some(entries))
    }

    /// Moves the rows in memory to their file, if they have one.
    pub(super) fn release_memory(&mut self) -> Result<()> {
        self.file.clone().map_or(Ok(()), |file| self.spill(&file))
    }

    fn spill(&mut self, file: &Arc<TempFile>) -> Result<()> {
        (self.rows, self.key_bytes) = (0, 0);
        for (part, rows) in std::mem::take(&mut self.parts) {
            let all: Vec<usize> = (0..rows.count()).collect();
            self.spilled.entry(part).or_default().append(file, self.shape, &rows, &all)?;
        }
        Ok(())
    }
}

impl SegmentRows {
    pub fn count(&self) -> usize {
        self.postings.len() + self.without_point.len()
    }

    /// Returns a row with its point. The rows without one come last, and have an empty point.
    pub fn get(&self, row: usize, width: usize) -> (&Posting, &[f32]) {
        match self.postings.get(row) {
            Some(posting) => (posting, &self.points[row * width..][..width]),
            None => (&self.without_point[row - self.postings.len()], &[]),
        }
    }

    fn encode(mut self, space: Space, part: IndexPrefix, segment: u64, run: Run) -> Vec<(Bytes, Bytes)> {
        // A search compares the query with every centroid, so a run of n rows gets at most 4√n.
        let points = self.postings.len();
        let share = (4 * points).div_ceil(run.rows.isqrt().max(1));
        let count = (2 * points.isqrt()).min(points.div_ceil(32)).min(share);
        let (centroids, mut clusters) = kmeans::cluster(&self.points, space.width, count);
        clusters.push((points..self.count()).collect());
        self.postings.append(&mut self.without_point);
        for members in &mut clusters {
            // Several merged segments can have the same posting.
            let mut seen = HashSet::with_capacity(members.len());
            members.retain(|row| seen.insert(&self.postings[*row]));
        }
        let mut directory = SegmentDirectory { centroids, ..SegmentDirectory::default() };
        let (mut values, mut block) = (Vec::new(), PostingBlock::default());
        for (number, members) in clusters.iter().enumerate() {
            let centroid = directory.centroids.chunks(space.width).nth(number);
            for row in members {
                let (fingerprint, primary_key) = &self.postings[*row];
                block.fingerprints.push(*fingerprint);
                block.keys.extend_from_slice(primary_key);
                block.key_ends.push(block.keys.len() as u32);
                if let Some(centroid) = centroid {
                    quantize::encode(
                        space,
                        &self.points[row * space.width..][..space.width],
                        centroid,
                        &mut block,
                    );
                }
                if members.last() == Some(row) || block.keys.len() + block.codes.len() >= MAX_BLOCK_BYTES {
                    directory.block_centroids.push(number as u32);
                    directory.block_rows.push(block.key_ends.len() as u32);
                    values.push(std::mem::take(&mut block).encode_to_vec());
                }
            }
        }
        let blocks = values.len() as u32;
        values.push(directory.encode_to_vec());
        let bytes = values.iter().map(|value| value.len() as u64).sum();
        let header = SegmentHeader { rows: directory.block_rows.iter().sum(), blocks, bytes, run: run.id };
        let blocks = (0..).map(|number| VectorKey::Block { segment, number }).zip(values);
        let all = std::iter::once((VectorKey::Header { segment }, header.encode_to_vec())).chain(blocks);
        all.map(|(key, value)| (key.encode(part), value.into())).collect()
    }
}
