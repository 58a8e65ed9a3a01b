//! Divides rows that exceed memory into regions of space, by hierarchical k-means on temporary
//! files. Each level reads and writes its rows once.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use cairn_sql_types::Result;

use super::build::{MAX_KEY_BYTES, SegmentRows};
use super::kmeans;
use crate::spill::TempFile;

/// A chunk, the unit of reading, ends at this size.
const CHUNK_BYTES: usize = 128 << 10;

const MAX_FANOUT: usize = 64;

/// The centroids of a split come from about this many rows per child, in this many chunks.
const SAMPLE_PER_CHILD: usize = 128;
const SAMPLE_CHUNKS: usize = 512;

/// The dimensions of a point, and the number of rows that fit in memory.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub width: usize,
    pub max_rows: usize,
}

/// Rows in temporary files.
#[derive(Default)]
pub(super) struct Partition {
    chunks: Vec<Chunk>,
    /// Whether clustering has failed to separate the rows, as it does for equal vectors.
    is_indivisible: bool,
}

struct Chunk {
    file: Arc<TempFile>,
    offset: u64,
    len: usize,
    rows: usize,
    key_bytes: usize,
}

/// The distribution of a partition's rows among its children.
pub(super) struct Split {
    file: Arc<TempFile>,
    centroids: Vec<f32>,
    /// One for each centroid, and a last one for the rows without a point.
    children: Vec<Partition>,
}

impl Partition {
    pub fn rows(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.rows).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub fn should_split(&self, shape: Shape) -> bool {
        !self.is_indivisible && self.min_segments(shape) > 1
    }

    /// Writes the rows with these numbers. Rows without a point are numbered after the others.
    pub fn append(
        &mut self,
        file: &Arc<TempFile>,
        shape: Shape,
        from: &SegmentRows,
        members: &[usize],
    ) -> Result<()> {
        let (mut bytes, mut rows, mut key_bytes) = (Vec::<u8>::new(), 0, 0);
        for row in members {
            let ((fingerprint, key), point) = from.get(*row, shape.width);
            bytes.put_u32_le(*fingerprint);
            bytes.put_u32_le(key.len() as u32);
            bytes.put_u32_le(4 * point.len() as u32);
            bytes.extend_from_slice(key);
            bytes.extend(point.iter().flat_map(|element| element.to_le_bytes()));
            (rows, key_bytes) = (rows + 1, key_bytes + key.len());
            if bytes.len() >= CHUNK_BYTES || rows >= shape.max_rows / 4 || members.last() == Some(row) {
                let (offset, len) = (file.append(&bytes)?, bytes.len());
                self.chunks.push(Chunk { file: file.clone(), offset, len, rows, key_bytes });
                bytes.clear();
                (rows, key_bytes) = (0, 0);
            }
        }
        Ok(())
    }

    /// Removes as many rows as fit in a segment.
    pub fn take(&mut self, shape: Shape) -> Result<SegmentRows> {
        let (mut rows, mut key_bytes) = (SegmentRows::default(), 0);
        rows.points.reserve_exact(self.rows().min(shape.max_rows) * shape.width);
        while let Some(chunk) = self.chunks.pop_if(|chunk| {
            rows.count() + chunk.rows <= shape.max_rows && key_bytes + chunk.key_bytes <= MAX_KEY_BYTES
        }) {
            key_bytes += chunk.key_bytes;
            chunk.read(usize::MAX, &mut rows)?;
        }
        assert!(rows.count() > 0, "a chunk fits in a segment");
        Ok(rows)
    }

    fn min_segments(&self, shape: Shape) -> usize {
        let key_bytes: usize = self.chunks.iter().map(|chunk| chunk.key_bytes).sum();
        self.rows().div_ceil(shape.max_rows).max(key_bytes.div_ceil(MAX_KEY_BYTES))
    }
}

impl Chunk {
    /// Adds up to `max` rows to `into`.
    fn read(&self, max: usize, into: &mut SegmentRows) -> Result<()> {
        let mut bytes = vec![0_u8; self.len];
        self.file.read(self.offset, &mut bytes)?;
        let mut rest = &bytes[..];
        for _ in 0..self.rows.min(max) {
            let (fingerprint, key_len, point_len) = (rest.get_u32_le(), rest.get_u32_le(), rest.get_u32_le());
            let (key, tail) = rest.split_at(key_len as usize);
            let (point, tail) = tail.split_at(point_len as usize);
            let postings = if point.is_empty() { &mut into.without_point } else { &mut into.postings };
            postings.push((fingerprint, key.into()));
            into.points.extend(point.as_chunks::<4>().0.iter().map(|bytes| f32::from_le_bytes(*bytes)));
            rest = tail;
        }
        Ok(())
    }
}

impl Split {
    /// Chooses centroids, so that the average child fills half a segment. The children go to `file`.
    pub fn start(parent: &Partition, shape: Shape, file: Arc<TempFile>) -> Result<Split> {
        let count = (2 * parent.min_segments(shape)).min(MAX_FANOUT);
        let chunks = parent.chunks.iter().step_by(parent.chunks.len().div_ceil(SAMPLE_CHUNKS));
        let per_chunk = (count * SAMPLE_PER_CHILD).min(shape.max_rows).div_ceil(chunks.len());
        let mut sample = SegmentRows::default();
        for chunk in chunks {
            chunk.read(per_chunk, &mut sample)?;
        }
        let mut centroids = kmeans::cluster(&sample.points, shape.width, count).0;
        if centroids.is_empty() {
            // The sample has no points, but other rows may.
            centroids.resize(shape.width, 0.0);
        }
        let children = (0..=centroids.len() / shape.width).map(|_| Partition::default()).collect();
        Ok(Split { file, centroids, children })
    }

    pub fn distribute(&mut self, rows: &SegmentRows, shape: Shape) -> Result<()> {
        let mut groups = kmeans::assign(&rows.points, shape.width, &self.centroids);
        groups.push((rows.postings.len()..rows.count()).collect());
        for (child, members) in self.children.iter_mut().zip(groups) {
            child.append(&self.file, shape, rows, &members)?;
        }
        Ok(())
    }

    /// Returns the children that have rows.
    pub fn finish(mut self) -> Vec<Partition> {
        let total: usize = self.children.iter().map(Partition::rows).sum();
        self.children.retain(|child| !child.is_empty());
        for child in &mut self.children {
            // This bounds the depth.
            child.is_indivisible = child.rows() >= total - total / 16;
        }
        self.children
    }
}
