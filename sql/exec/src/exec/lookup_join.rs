//! Lookup join: for each left row the matching rows of a table, found by an index.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;

use super::cursor::Cursor;
use super::decode::{Decoder, kind_at};
use super::hash_join::{NONE, join_rows};
use super::scan::{dangling, fetch, read_row};
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{BATCH_BYTES, Batch, Column};
use crate::catalog::TableDesc;
use crate::expr::Program;
use crate::plan::access::AccessPlan;
use crate::plan::physical::JoinKind;
use crate::storage::entry::TableLayout;
use crate::storage::key::PREFIX_LEN;
use crate::types::{Datum, TypeKind};

/// Rows that are found before they are fetched.
const FIND_ROWS: usize = 4096;

/// A lookup join.
pub struct LookupJoinPlan {
    kind: JoinKind,
    left: PlanRef,
    layout: Arc<TableLayout>,
    access: AccessPlan,
    kinds: Vec<TypeKind>,
    /// Of entries that are the matches themselves, else of the rows that they lead to.
    decoder: Decoder,
    is_direct: bool,
    residual: Option<Program>,
}

impl LookupJoinPlan {
    /// Compiles a lookup join.
    pub fn new(
        kind: JoinKind,
        left: PlanRef,
        table: &TableDesc,
        access: AccessPlan,
        columns: &[usize],
        residual: Option<Program>,
    ) -> LookupJoinPlan {
        let layout = Arc::new(TableLayout::new(table));
        // The key of a single entry is looked up itself.
        let direct =
            if access.unique { None } else { Decoder::of_index(table, &layout, access.index, columns) };
        let is_direct = direct.is_some();
        let decoder = direct.unwrap_or_else(|| Decoder::of_rows(table, &layout, columns));
        let kinds = columns.iter().map(|c| kind_at(table, *c)).collect();
        LookupJoinPlan { kind, left, layout, access, kinds, decoder, is_direct, residual }
    }
}

struct LookupJoin {
    plan: Arc<LookupJoinPlan>,
    left: Box<dyn Operator>,
    probe: Option<Probe>,
}

/// A left batch at work. Its matches are fetched in pieces: one left row may have more of them, or
/// larger ones, than are wanted in memory at once.
struct Probe {
    batch: Batch,
    /// The left row whose matches are looked for next; those before it have theirs.
    row: usize,
    /// Where its index entries go on, if some have been found.
    rest: Option<Cursor>,
    /// Rows that were found: of which left row they are matches, and their keys.
    left: Vec<u32>,
    keys: Vec<Bytes>,
    /// Those before it are fetched.
    fetched: usize,
    /// The first left row of which the last piece may not have had all matches.
    unsettled: usize,
    /// Whether it has had one.
    matched: bool,
}

impl Plan for Arc<LookupJoinPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(LookupJoin { plan: self.clone(), left: self.left.open(meters), probe: None })
    }
}

impl Probe {
    fn new(batch: Batch) -> Probe {
        Probe {
            batch,
            row: 0,
            rest: None,
            left: Vec::new(),
            keys: Vec::new(),
            fetched: 0,
            unsettled: 0,
            matched: false,
        }
    }

    fn is_done(&self) -> bool {
        self.row == self.batch.rows && self.fetched == self.keys.len()
    }

    /// The entries that match the next left row, or what is left of them.
    fn cursor(
        &mut self,
        plan: &LookupJoinPlan,
        cx: &mut Context<'_>,
        row: &mut Vec<Datum>,
    ) -> Result<Cursor> {
        if let Some(rest) = self.rest.take() {
            return Ok(rest);
        }
        read_row(&self.batch, self.row, row);
        Cursor::open(&plan.access, &plan.layout, cx.eval, row)
    }

    /// Goes on to the next left row, unless `cursor` has more for this one.
    fn pass(&mut self, cursor: Cursor) {
        if cursor.is_done() {
            self.row += 1;
        } else {
            self.rest = Some(cursor);
        }
    }

    /// Takes the next matches out of the entries themselves, up to about a batch's bytes of pairs; returns the left row of
    /// each, and them.
    async fn take(&mut self, plan: &LookupJoinPlan, cx: &mut Context<'_>) -> Result<(Vec<u32>, Vec<Column>)> {
        let (mut left, mut row) = (Vec::new(), Vec::new());
        let mut rows = plan.decoder.start((self.batch.rows - self.row).min(FIND_ROWS));
        let mut bytes = 0;
        while self.row < self.batch.rows && rows.rows() < FIND_ROWS && bytes < BATCH_BYTES {
            cx.check_cancel()?;
            let number = self.row as u32;
            let mut cursor = self.cursor(plan, cx, &mut row)?;
            let of_left = self.heap_size(self.row);
            let mut failure = None;
            let mut take = |key: &[u8], value: &[u8]| {
                bytes += value.len() + of_left;
                failure = rows.add(key, value).err();
                failure.is_none() && rows.rows() < FIND_ROWS && bytes < BATCH_BYTES
            };
            cursor.visit(cx, &mut take).await?;
            failure.map_or(Ok(()), Err)?;
            left.resize(rows.rows(), number);
            self.pass(cursor);
        }
        Ok((left, rows.finish()?))
    }

    /// Bytes that another pair takes for its left row.
    fn heap_size(&self, row: usize) -> usize {
        let varying = self.batch.columns.iter().filter(|column| column.varies());
        varying.map(|column| column.heap_size(row)).sum()
    }

    /// Finds the next rows that index entries lead to.
    async fn find(&mut self, plan: &LookupJoinPlan, cx: &mut Context<'_>) -> Result<()> {
        let index = &plan.layout.indexes[plan.access.index];
        let primary = plan.layout.primary().prefix;
        let (mut left, mut keys) = (std::mem::take(&mut self.left), std::mem::take(&mut self.keys));
        left.clear();
        keys.clear();
        self.fetched = 0;
        let mut row = Vec::new();
        // Points of a unique secondary index: entries first, all at once.
        let mut points: Vec<(u32, Bytes)> = Vec::new();
        while self.row < self.batch.rows && keys.len() + points.len() < FIND_ROWS {
            cx.check_cancel()?;
            let number = self.row as u32;
            if plan.access.unique {
                read_row(&self.batch, self.row, &mut row);
                self.row += 1;
                let mut key = Vec::with_capacity(32);
                if plan.access.point(&plan.layout, cx.eval, &row, &mut key)? {
                    match plan.access.index {
                        0 => {
                            left.push(number);
                            keys.push(key.into());
                        }
                        _ => points.push((number, key.into())),
                    }
                }
                continue;
            }
            let mut cursor = self.cursor(plan, cx, &mut row)?;
            let mut failure = None;
            let mut find = |key: &[u8], value: &[u8]| {
                match index.primary_key(&key[PREFIX_LEN..], value) {
                    Ok(primary_key) => keys.push([&primary, primary_key].concat().into()),
                    Err(error) => failure = Some(error),
                }
                failure.is_none() && keys.len() < FIND_ROWS
            };
            cursor.visit(cx, &mut find).await?;
            failure.map_or(Ok(()), Err)?;
            left.resize(keys.len(), number);
            self.pass(cursor);
        }
        if !points.is_empty() {
            let entries: Vec<Bytes> = points.iter().map(|(_, key)| key.clone()).collect();
            cx.txn
                .get_many(&entries, &mut |position, value| {
                    if let Some(primary_key) = value {
                        left.push(points[position].0);
                        keys.push([&primary, primary_key].concat().into());
                    }
                    true
                })
                .await?;
        }
        (self.left, self.keys) = (left, keys);
        Ok(())
    }

    /// Fetches rows up to about a batch's bytes of pairs; returns the left row of each, and them.
    async fn fetch(
        &mut self,
        plan: &LookupJoinPlan,
        cx: &mut Context<'_>,
    ) -> Result<(Vec<u32>, Vec<Column>)> {
        let (left, keys) = (&self.left[self.fetched..], &self.keys[self.fetched..]);
        // Otherwise a key is not a guess but something that an entry led to.
        let guessed = plan.access.index == 0 && plan.access.unique;
        let mut rows = plan.decoder.start(keys.len());
        let mut found = Vec::with_capacity(keys.len());
        let fetched = fetch(cx, keys, |position, value| match value {
            Some(value) => {
                let row = left[position];
                found.push(row);
                rows.add(&keys[position], value)?;
                Ok(value.len() + self.heap_size(row as usize))
            }
            None if guessed => Ok(0),
            None => Err(dangling(&keys[position])),
        })
        .await?;
        self.fetched += fetched;
        Ok((found, rows.finish()?))
    }

    /// The next piece of the join; it may be empty.
    async fn piece(&mut self, plan: &LookupJoinPlan, cx: &mut Context<'_>) -> Result<Batch> {
        let (mut left, columns) = if plan.is_direct {
            self.take(plan, cx).await?
        } else {
            if self.fetched == self.keys.len() {
                self.find(plan, cx).await?;
            }
            self.fetch(plan, cx).await?
        };
        let mut right: Vec<u32> = (0..left.len() as u32).collect();
        if let Some(residual) = &plan.residual {
            let pairs = join_rows(&self.batch, &left, &columns, &plan.kinds, &right);
            let kept = residual.select(cx.eval, &pairs)?;
            left = kept.iter().map(|i| left[*i as usize]).collect();
            right = kept;
        }
        let (left, right) = self.settle(plan.kind, left, right);
        let only_left = matches!(plan.kind, JoinKind::Semi | JoinKind::Anti);
        let columns = if only_left { &[][..] } else { &columns[..] };
        Ok(join_rows(&self.batch, &left, columns, &plan.kinds, &right))
    }

    /// From matching pairs, in order of the left, to those that the kind of join returns.
    fn settle(&mut self, kind: JoinKind, left: Vec<u32>, right: Vec<u32>) -> (Vec<u32>, Vec<u32>) {
        // The first left row that further matches may be found for.
        let open = self.left.get(self.fetched).map_or(self.row, |row| *row as usize);
        let mut out = (Vec::with_capacity(left.len()), Vec::with_capacity(left.len()));
        let mut put = |left: u32, right: u32| {
            out.0.push(left);
            out.1.push(right);
        };
        let mut pairs = left.into_iter().zip(right).peekable();
        for row in self.unsettled..=open {
            while let Some((left, right)) = pairs.next_if(|(left, _)| *left as usize == row) {
                match kind {
                    JoinKind::Semi if !self.matched => put(left, NONE),
                    JoinKind::Semi | JoinKind::Anti => {}
                    JoinKind::Inner | JoinKind::Left | JoinKind::Right | JoinKind::Full => put(left, right),
                }
                self.matched = true;
            }
            if row < open {
                let outer = matches!(kind, JoinKind::Left | JoinKind::Full | JoinKind::Anti);
                if outer && !self.matched {
                    put(row as u32, NONE);
                }
                self.matched = false;
            }
        }
        self.unsettled = open;
        out
    }
}

impl Operator for LookupJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let plan = self.plan.clone();
            loop {
                let Some(probe) = &mut self.probe else {
                    let Some(batch) = self.left.next(cx).await? else { return Ok(None) };
                    self.probe = Some(Probe::new(batch.compact()));
                    continue;
                };
                cx.check_cancel()?;
                let joined = probe.piece(&plan, cx).await?;
                if probe.is_done() {
                    self.probe = None;
                }
                if joined.rows > 0 {
                    return Ok(Some(joined));
                }
            }
        })
    }
}
