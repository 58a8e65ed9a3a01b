//! The entries of an index in several spans, one after the other.

use std::collections::VecDeque;

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_txn::Scan;

use super::Context;
use crate::Result;
use crate::expr::EvalContext;
use crate::plan::access::{AccessPlan, Span};
use crate::storage::entry::TableLayout;
use crate::storage::key::{self, PREFIX_LEN};
use crate::types::{Datum, TypeKind};

/// Most keys that are looked up at once.
const KEYS: usize = 512;

/// Goes through the entries that an access visits.
pub struct Cursor {
    spans: VecDeque<Span>,
    reverse: bool,
    /// Number of the columns whose values are the whole key of an entry; 0: there is always more to it.
    key_columns: usize,
}

impl Cursor {
    /// The entries of an access for one set of values.
    pub fn open(
        access: &AccessPlan,
        layout: &TableLayout,
        eval: &EvalContext,
        row: &[Datum],
    ) -> Result<Cursor> {
        let index = &layout.indexes[access.index];
        Ok(Cursor {
            spans: access.spans(layout, eval, row)?.into(),
            reverse: access.reverse,
            key_columns: if index.unique { index.columns.len() } else { 0 },
        })
    }

    /// A cursor for each span.
    pub fn split(self) -> Vec<Cursor> {
        let Cursor { spans, reverse, key_columns } = self;
        spans.into_iter().map(|span| Cursor { spans: [span].into(), reverse, key_columns }).collect()
    }

    /// Whether all entries were visited.
    pub fn is_done(&self) -> bool {
        self.spans.is_empty()
    }

    /// Calls `row` with key and value of the next entries until it returns false; it may stop before.
    /// Only those are remembered as read, and where there are none.
    pub async fn visit(
        &mut self,
        cx: &mut Context<'_>,
        row: &mut (dyn FnMut(&[u8], &[u8]) -> bool + Send),
    ) -> Result<()> {
        let mut go_on = true;
        while go_on {
            cx.check_cancel()?;
            let keys = self.keys();
            if !keys.is_empty() {
                let read = cx
                    .txn
                    .get_many(&keys, &mut |position, value| {
                        go_on = value.is_none_or(|value| row(&keys[position], value));
                        go_on
                    })
                    .await?;
                for _ in 0..read {
                    self.take();
                }
                continue;
            }
            let Some(Span { start, end }) = self.take() else { break };
            let scan = Scan { start, end, reverse: self.reverse };
            let next = cx
                .txn
                .scan(&scan, &mut |key, value| {
                    go_on = row(key, value);
                    go_on
                })
                .await?;
            match next {
                Some(next) if self.reverse => self.spans.push_back(Span { start: scan.start, end: next }),
                Some(next) => self.spans.push_front(Span { start: next, end: scan.end }),
                None => continue,
            }
            // What fits one piece of a scan is enough at a time.
            break;
        }
        Ok(())
    }

    /// What is left of the span that is visited, or the next one, of an ascending access.
    pub fn rest(&self) -> Option<&Span> {
        self.spans.front()
    }

    /// Somebody else visits [`Cursor::rest`].
    pub fn pass_rest(&mut self) {
        self.spans.pop_front();
    }

    /// That one has left this of it.
    pub fn take_back(&mut self, rest: Span) {
        self.spans.push_front(rest);
    }

    fn take(&mut self) -> Option<Span> {
        if self.reverse { self.spans.pop_back() } else { self.spans.pop_front() }
    }

    /// The next spans that are one key each, as keys.
    fn keys(&self) -> Vec<Bytes> {
        let key = |span: &Span| is_key(span, self.key_columns).then(|| span.start.clone());
        if self.key_columns == 0 {
            Vec::new()
        } else if self.reverse {
            self.spans.iter().rev().map_while(key).take(KEYS).collect()
        } else {
            self.spans.iter().map_while(key).take(KEYS).collect()
        }
    }
}

/// Whether a span of a unique index can hold one entry only, that of its first key: all columns have a
/// value, none is NULL.
fn is_key(span: &Span, columns: usize) -> bool {
    let mut rest = &span.start[PREFIX_LEN..];
    for _ in 0..columns {
        if is_null(rest) || encoding::skip(&mut rest).is_err() {
            return false;
        }
    }
    rest.is_empty() && encoding::prefix_end(&span.start) == span.end
}

fn is_null(element: &[u8]) -> bool {
    [false, true].into_iter().any(|first| {
        let mut null = Vec::with_capacity(1);
        key::put_datum(&mut null, &Datum::Null, TypeKind::Int8, false, first);
        element.starts_with(&null)
    })
}
