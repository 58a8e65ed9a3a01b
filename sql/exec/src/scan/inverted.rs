//! Scans an inverted (GIN) index for the rows that contain any or all of several terms.
//!
//! The entries of each term are ordered by primary key, so the lists are combined with a merge: a
//! union for "any" and an intersection for "all".

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::layout::IndexLayout;
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use super::decode::BatchDecoder;
use super::index_cursor::IndexCursor;
use super::{LOOKUP_ROWS, ScanPlan, fetch_rows};
use crate::{Context, Operator};

pub struct InvertedIndexScan {
    plan: Arc<ScanPlan>,
    decoder: Arc<BatchDecoder>,
    /// `None` until the first call.
    terms: Option<Vec<PostingCursor>>,
    /// Keys of matching rows that have not been fetched yet.
    matches: Vec<Bytes>,
}

/// A cursor over the entries of one term.
struct PostingCursor {
    cursor: IndexCursor,
    /// Primary keys that have been read but not yet merged.
    buffered: VecDeque<Bytes>,
}

impl InvertedIndexScan {
    /// Opens a scan. `decoder` decodes rows of the primary index.
    pub fn new(plan: Arc<ScanPlan>, decoder: Arc<BatchDecoder>) -> InvertedIndexScan {
        InvertedIndexScan { plan, decoder, terms: None, matches: Vec::new() }
    }

    /// Collects the keys of the next matching rows. Finding none marks the end.
    async fn find_matches(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let plan = &self.plan;
        if self.terms.is_none() {
            plan.counter.add(cx.node, 1, 0);
            let cursor = IndexCursor::open(&plan.access, &plan.layout, cx.eval, &[])?;
            let term = |cursor| PostingCursor { cursor, buffered: VecDeque::new() };
            self.terms = Some(cursor.split().into_iter().map(term).collect());
        }
        let terms = self.terms.as_mut().expect("the cursors were opened above");
        let needs_all = plan.access.search().is_some_and(|search| search.needs_all());
        let index = &plan.layout.indexes[plan.access.index];
        while self.matches.len() < LOOKUP_ROWS {
            for term in terms.iter_mut() {
                term.read_ahead(cx, index).await?;
            }
            if needs_all && terms.iter().any(|term| term.buffered.is_empty()) {
                terms.clear();
            }
            let next = terms.iter().filter_map(|term| term.buffered.front());
            let next = if needs_all { next.max() } else { next.min() };
            let Some(next) = next.cloned() else { break };
            let mut matching_terms = 0;
            for term in terms.iter_mut() {
                while term.buffered.front().is_some_and(|key| *key < next) {
                    term.buffered.pop_front();
                }
                matching_terms += usize::from(term.buffered.front() == Some(&next));
            }
            if needs_all && matching_terms < terms.len() {
                continue;
            }
            for term in terms.iter_mut().filter(|term| term.buffered.front() == Some(&next)) {
                term.buffered.pop_front();
            }
            self.matches.push(plan.layout.key_of_row(&next));
        }
        Ok(())
    }
}

impl PostingCursor {
    /// Buffers at least one key, unless the term has no more entries.
    async fn read_ahead(&mut self, cx: &mut Context<'_>, index: &IndexLayout) -> Result<()> {
        while self.buffered.is_empty() && !self.cursor.is_done() {
            let (ahead, mut failure) = (&mut self.buffered, None);
            let mut take = |key: &[u8], value: &[u8]| match index.primary_key(&key[PREFIX_LEN..], value) {
                Ok(primary_key) => {
                    ahead.push_back(Bytes::copy_from_slice(primary_key));
                    ahead.len() < LOOKUP_ROWS
                }
                Err(error) => {
                    failure = Some(error);
                    false
                }
            };
            self.cursor.visit(cx, &mut take).await?;
            failure.map_or(Ok(()), Err)?;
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
                let (mut batch, fetched) =
                    fetch_rows(cx, &self.matches, &self.decoder, &self.plan.filter, LOOKUP_ROWS).await?;
                self.matches.drain(..fetched);
                self.plan.counter.add(cx.node, 0, batch.len());
                self.plan.filter.filter(cx.eval, &mut batch)?;
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
        })
    }
}
