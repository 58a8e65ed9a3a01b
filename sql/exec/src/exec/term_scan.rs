//! Scans of inverted indexes: rows that have one of several terms, or all of them. The entries of a term come by primary
//! key, so those of several terms are merged.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;

use super::cursor::Cursor;
use super::decode::Decoder;
use super::scan::{LOOKUP_ROWS, ScanPlan, fetch_rows};
use super::{Context, Operator};
use crate::Result;
use crate::batch::Batch;
use crate::storage::entry::IndexLayout;
use crate::storage::key::PREFIX_LEN;

/// A running scan.
pub struct TermScan {
    plan: Arc<ScanPlan>,
    decoder: Arc<Decoder>,
    /// Absent until the first call.
    terms: Option<Vec<Term>>,
    /// Keys of rows that were found and not read yet.
    found: Vec<Bytes>,
}

/// The entries of a term.
struct Term {
    cursor: Cursor,
    /// Primary keys that were read ahead.
    ahead: VecDeque<Bytes>,
}

impl TermScan {
    /// Opens a scan; `decoder` takes rows.
    pub fn new(plan: Arc<ScanPlan>, decoder: Arc<Decoder>) -> TermScan {
        TermScan { plan, decoder, terms: None, found: Vec::new() }
    }

    /// Finds the next rows; none: there are no more.
    async fn find(&mut self, cx: &mut Context<'_>) -> Result<()> {
        let plan = &self.plan;
        if self.terms.is_none() {
            let cursor = Cursor::open(&plan.access, &plan.layout, cx.eval, &[])?;
            let term = |cursor| Term { cursor, ahead: VecDeque::new() };
            self.terms = Some(cursor.split().into_iter().map(term).collect());
        }
        let terms = self.terms.as_mut().expect("just opened");
        let needs_all = plan.access.search().is_some_and(|search| search.needs_all());
        let index = &plan.layout.indexes[plan.access.index];
        let prefix = plan.layout.primary().prefix;
        while self.found.len() < LOOKUP_ROWS {
            for term in terms.iter_mut() {
                term.read_ahead(cx, index).await?;
            }
            if needs_all && terms.iter().any(|term| term.ahead.is_empty()) {
                terms.clear();
            }
            let next = terms.iter().filter_map(|term| term.ahead.front());
            let next = if needs_all { next.max() } else { next.min() };
            let Some(next) = next.cloned() else { break };
            let mut having = 0;
            for term in terms.iter_mut() {
                while term.ahead.front().is_some_and(|key| *key < next) {
                    term.ahead.pop_front();
                }
                having += usize::from(term.ahead.front() == Some(&next));
            }
            if needs_all && having < terms.len() {
                continue;
            }
            for term in terms.iter_mut().filter(|term| term.ahead.front() == Some(&next)) {
                term.ahead.pop_front();
            }
            self.found.push([&prefix, &next[..]].concat().into());
        }
        Ok(())
    }
}

impl Term {
    /// Has at least one key ahead, where there are more.
    async fn read_ahead(&mut self, cx: &mut Context<'_>, index: &IndexLayout) -> Result<()> {
        while self.ahead.is_empty() && !self.cursor.is_done() {
            let (ahead, mut failure) = (&mut self.ahead, None);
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

impl Operator for TermScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.check_cancel()?;
                if self.found.is_empty() {
                    self.find(cx).await?;
                }
                if self.found.is_empty() {
                    return Ok(None);
                }
                let (mut batch, fetched) = fetch_rows(cx, &self.found, &self.decoder, LOOKUP_ROWS).await?;
                self.found.drain(..fetched);
                self.plan.sieve.filter(cx.eval, &mut batch)?;
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
        })
    }
}
