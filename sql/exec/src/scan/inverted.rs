//! Scans an inverted (GIN) index for the rows that contain any or all of several terms.
//!
//! The entries of each term are ordered by primary key, so the lists are combined with a merge: a
//! union for "any" and an intersection for "all". Rows are rechecked against the whole
//! condition unless the terms decide it. An intersection drops a term whose entries cost more to
//! read than the rows that they would exclude, and rechecks from then on.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::layout::{IndexLayout, TableLayout};
use cairn_sql_expr::Scalar;
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use super::decode::BatchDecoder;
use super::filter::ScanFilter;
use super::index_cursor::IndexCursor;
use super::{LOOKUP_ROWS, SCAN_ROWS, ScanPlan, fetch_rows};
use crate::{Context, Operator};

/// About this many index entries can be read for the cost of fetching and checking one row.
const ENTRIES_PER_ROW: usize = 16;

pub struct InvertedIndexScan {
    plan: Arc<ScanPlan>,
    decoder: Arc<BatchDecoder>,
    /// `None` until the first call.
    terms: Option<Vec<PostingCursor>>,
    needs_all: bool,
    /// Whether the terms decide the searched condition for all of `matches`.
    is_exact: bool,
    /// Keys of matching rows that have not been fetched yet.
    matches: Vec<Bytes>,
}

/// Replaces the decoder and the filter of a scan while it needs no recheck.
pub(crate) struct ExactSearch {
    /// Skips the columns that only the recheck reads.
    decoder: BatchDecoder,
    filter: ScanFilter,
}

impl ExactSearch {
    /// `conditions` is the scan's filter without the recheck. `unused_columns` lists the outputs
    /// that the parent does not read. See [`ScanPlan::new`] for the other arguments.
    pub(crate) fn new(
        table: &TableDesc,
        (columns, unused_columns, omitted): (&[usize], &[usize], &[usize]),
        conditions: Vec<Scalar>,
    ) -> Result<ExactSearch> {
        let (filter, mut unused_columns) = (Scalar::And(conditions), unused_columns.to_vec());
        filter.for_each_column(&mut |column| unused_columns.retain(|unused| *unused != column));
        let decoder = BatchDecoder::for_rows(table, &Arc::new(TableLayout::new(table)), columns);
        Ok(ExactSearch {
            decoder: decoder.without_columns(&unused_columns).omitting(omitted),
            filter: ScanFilter::new(Some(&filter))?,
        })
    }
}

/// A cursor over the entries of one term.
struct PostingCursor {
    cursor: IndexCursor,
    /// The primary keys of the last chunk, concatenated.
    keys: Vec<u8>,
    /// The offsets between which they lie.
    bounds: Vec<usize>,
    /// The number of those keys that have been merged.
    merged: usize,
    /// The number of entries in all chunks so far.
    entries_read: usize,
}

impl InvertedIndexScan {
    /// Opens a scan. `decoder` decodes rows of the primary index.
    pub fn new(plan: Arc<ScanPlan>, decoder: Arc<BatchDecoder>) -> InvertedIndexScan {
        InvertedIndexScan {
            plan,
            decoder,
            terms: None,
            needs_all: false,
            is_exact: false,
            matches: Vec::new(),
        }
    }

    /// Collects the keys of the next matching rows. Finding none marks the end.
    async fn find_matches(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let plan = &self.plan;
        if self.terms.is_none() {
            plan.counter.add(cx.node, 1, 0);
            let (search, spans) = plan.access.term_spans(&plan.layout, cx.eval)?;
            let (source, eval) = ((&plan.access, &plan.layout.indexes[plan.access.index]), &*cx.eval);
            let open = |span| IndexCursor::open_spans(vec![span], source, eval, &[]).map(PostingCursor::new);
            self.terms = Some(spans.into_iter().map(open).collect::<Result<_>>()?);
            (self.needs_all, self.is_exact) = (search.needs_all, search.is_exact);
        }
        let terms = self.terms.as_mut().expect("the cursors were opened above");
        let (index, mut next) = (&plan.layout.indexes[plan.access.index], Vec::new());
        while self.matches.len() < LOOKUP_ROWS {
            if terms.iter().any(|term| term.peek().is_none()) {
                if self.needs_all {
                    let fewest = terms.iter().map(|term| term.entries_read).min().unwrap_or(0);
                    let count = terms.len();
                    terms.retain(|term| {
                        term.peek().is_some()
                            || term.cursor.is_done()
                            || term.entries_read <= ENTRIES_PER_ROW * fewest
                    });
                    self.is_exact &= terms.len() == count;
                }
                for term in terms.iter_mut() {
                    term.read_ahead(cx, index).await?;
                }
                if self.needs_all && terms.iter().any(|term| term.peek().is_none()) {
                    terms.clear();
                }
                terms.retain(|term| term.peek().is_some());
            }
            let keys = terms.iter().filter_map(PostingCursor::peek);
            let Some(key) = (if self.needs_all { keys.max() } else { keys.min() }) else { break };
            key.clone_into(&mut next);
            for term in terms.iter_mut() {
                while term.peek().is_some_and(|key| key < &next[..]) {
                    term.merged += 1;
                }
            }
            let has_next = |term: &PostingCursor| term.peek() == Some(&next[..]);
            if !self.needs_all || terms.iter().all(has_next) {
                terms.iter_mut().for_each(|term| term.merged += usize::from(has_next(term)));
                self.matches.push(plan.layout.key_of_row(&next));
            }
        }
        Ok(())
    }
}

impl PostingCursor {
    fn new(cursor: IndexCursor) -> PostingCursor {
        PostingCursor { cursor, keys: Vec::new(), bounds: vec![0], merged: 0, entries_read: 0 }
    }

    /// Returns the next primary key, unless the chunk has ended.
    fn peek(&self) -> Option<&[u8]> {
        let end = *self.bounds.get(self.merged + 1)?;
        Some(&self.keys[self.bounds[self.merged]..end])
    }

    /// Reads the next chunk if this one has ended and the term has more entries.
    async fn read_ahead(&mut self, cx: &mut Context<'_>, index: &IndexLayout) -> Result<()> {
        while self.peek().is_none() && !self.cursor.is_done() {
            self.keys.clear();
            self.bounds.truncate(1);
            self.merged = 0;
            // Chunks grow, because each opens new storage iterators.
            let chunk_entries = self.entries_read.clamp(LOOKUP_ROWS, SCAN_ROWS);
            // All entries start with the same term, so only the first is decoded.
            let (mut term_len, mut failure) = (None, None);
            let mut take = |key: &[u8], value: &[u8]| {
                let start = match term_len {
                    Some(len) => len,
                    None => match index.primary_key(&key[PREFIX_LEN..], value) {
                        Ok(primary_key) => *term_len.insert(key.len() - primary_key.len()),
                        Err(error) => {
                            failure = Some(error);
                            return false;
                        }
                    },
                };
                self.keys.extend_from_slice(key.get(start..).unwrap_or_default());
                self.bounds.push(self.keys.len());
                self.bounds.len() <= chunk_entries
            };
            self.cursor.visit(cx, &mut take).await?;
            failure.map_or(Ok(()), Err)?;
            self.entries_read += self.bounds.len() - 1;
        }
        Ok(())
    }
}

impl Operator for InvertedIndexScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.check_cancel()?;
                if self.matches.is_empty() {
                    self.find_matches(cx).await?;
                }
                if self.matches.is_empty() {
                    return Ok(None);
                }
                let (decoder, filter) = match self.plan.exact_search.as_ref().filter(|_| self.is_exact) {
                    Some(exact) => (&exact.decoder, &exact.filter),
                    None => (&*self.decoder, &self.plan.filter),
                };
                // Under SKIP LOCKED, it is the fetch that leaves out the locked rows.
                let (mut batch, fetched) = if decoder.reads_values() || cx.read.skips_locked {
                    fetch_rows(cx, &self.matches, decoder, filter, LOOKUP_ROWS).await?
                } else {
                    let mut rows = decoder.start(self.matches.len());
                    self.matches.iter().try_for_each(|key| rows.add(key, &[]).map(drop))?;
                    (rows.into_batch()?, self.matches.len())
                };
                self.matches.drain(..fetched);
                self.plan.counter.add(cx.node, 0, batch.len());
                filter.filter(cx.eval, &mut batch)?;
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
        })
    }
}
