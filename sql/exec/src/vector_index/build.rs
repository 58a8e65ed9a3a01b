//! Builds a segment in memory, for CREATE INDEX and for merges.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::env::Env;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::IndexPrefix;
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout};
use cairn_sql_catalog::rowenc::vector::{VectorKey, fingerprint};
use cairn_sql_types::{Datum, Result, memory};
use cairn_txn::CancelToken;
use prost::Message;

use super::space::Space;
use super::{kmeans, quantize};
use crate::background::compute;
use crate::proto::{PostingBlock, SegmentDirectory, SegmentHeader};

/// Memory for the points of one segment. It also keeps the directory below 3 MiB.
const MAX_POINT_BYTES: usize = 96 << 20;
const MAX_ROWS: usize = 1 << 17;
/// Memory for the primary keys of one segment.
pub(super) const MAX_KEY_BYTES: usize = 16 << 20;
/// A cluster continues in another block once its keys and codes have this size.
const MAX_BLOCK_BYTES: usize = 64 << 10;

/// The fingerprint and encoded primary key of a row.
type Posting = (u32, Box<[u8]>);

/// Collects the rows of one segment after another. Rows of different buckets get separate segments.
pub struct SegmentBuilder {
    index: IndexLayout,
    space: Space,
    parts: BTreeMap<IndexPrefix, SegmentRows>,
    /// The totals of `parts`.
    rows: usize,
    key_bytes: usize,
}

#[derive(Default)]
struct SegmentRows {
    postings: Vec<Posting>,
    /// The point of each of `postings`.
    points: Vec<f32>,
    without_point: Vec<Posting>,
}

impl SegmentBuilder {
    /// Panics unless the index at `position` is a vector index.
    pub fn new(table: &TableDesc, position: usize) -> SegmentBuilder {
        let (index, space) = (
            TableLayout::new(table).indexes.swap_remove(position),
            Space::new(table, &table.indexes[position]),
        );
        SegmentBuilder { index, space, parts: BTreeMap::new(), rows: 0, key_bytes: 0 }
    }

    /// Adds a row by its encoded primary key, without the index prefix, and its indexed value.
    pub fn add(&mut self, primary_key: &[u8], value: &Datum) {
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
    }

    pub(super) fn max_rows(&self) -> usize {
        (MAX_POINT_BYTES.min(memory::budget() / 8) / (4 * self.space.width)).clamp(256, MAX_ROWS)
    }

    /// Returns true if the caller must call [`SegmentBuilder::finish`] before it adds more rows.
    pub fn is_full(&self) -> bool {
        self.rows >= self.max_rows() || self.key_bytes >= MAX_KEY_BYTES
    }

    /// Turns the added rows into segments, and returns their keys and values in ascending order.
    /// Returns nothing if there are no rows. Takes up to about 1 s on a blocking thread.
    pub async fn finish(&mut self, env: &Env) -> Result<Vec<(Bytes, Bytes)>> {
        let (parts, space) = (std::mem::take(&mut self.parts), self.space);
        (self.rows, self.key_bytes) = (0, 0);
        if parts.is_empty() {
            return Ok(Vec::new());
        }
        // Caches identify a segment by its ID, so not even an aborted transaction may share one.
        let segment = env.rng.next_u64();
        // The size of a segment bounds this work.
        let encode = move || {
            Ok(parts
                .into_iter()
                .flat_map(|(part, rows)| rows.encode(space, part, segment))
                .collect::<Vec<_>>())
        };
        compute(&*env.runtime, "vector index", CancelToken::default(), encode).await
    }
}

impl SegmentRows {
    fn count(&self) -> usize {
        self.postings.len() + self.without_point.len()
    }

    fn encode(mut self, space: Space, part: IndexPrefix, segment: u64) -> Vec<(Bytes, Bytes)> {
        let (centroids, mut clusters) = kmeans::cluster(&self.points, space.width);
        clusters.push((self.postings.len()..self.count()).collect());
        self.postings.append(&mut self.without_point);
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
        let header = SegmentHeader { rows: self.count() as u32, blocks, bytes };
        let blocks = (0..).map(|number| VectorKey::Block { segment, number }).zip(values);
        let all = std::iter::once((VectorKey::Header { segment }, header.encode_to_vec())).chain(blocks);
        all.map(|(key, value)| (key.encode(part), value.into())).collect()
    }
}
