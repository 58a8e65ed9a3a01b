//! Merging sorted inputs.

use std::sync::Arc;

use super::sort::{SortColumn, compare};
use super::spill::{Run, RunScan, TempFile};
use super::{Context, Operator};
use crate::Result;
use crate::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Column};
use crate::types::TypeKind;

/// How many runs are merged at once: a piece of each is in memory.
pub fn fan_in(cx: &Context<'_>) -> usize {
    (cx.memory.limit() / (8 << 10)).clamp(4, 64)
}

/// The rows of sorted inputs in their order; equal ones in that of the inputs.
pub struct Merge {
    kinds: Arc<[TypeKind]>,
    keys: Arc<[SortColumn]>,
    sources: Vec<Source>,
    /// Numbers of the sources that have rows, as a heap: the least row is first.
    heap: Vec<usize>,
}

struct Source {
    input: Box<dyn Operator>,
    piece: Batch,
    row: usize,
}

/// Rows that make the next batch.
struct Picked {
    /// What they are taken from, and where each source's piece is among that.
    pieces: Vec<Batch>,
    places: Vec<usize>,
    /// Piece and row.
    rows: Vec<(usize, usize)>,
    bytes: usize,
}

impl Source {
    /// Gets the next rows; false: there are none.
    async fn read(&mut self, cx: &mut Context<'_>) -> Result<bool> {
        while let Some(batch) = self.input.next(cx).await? {
            let batch = batch.compact();
            if batch.rows > 0 {
                (self.piece, self.row) = (batch, 0);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Merge {
    /// Begins to merge inputs of rows of these types, sorted by `keys`.
    pub async fn new(
        inputs: Vec<Box<dyn Operator>>,
        kinds: &Arc<[TypeKind]>,
        keys: &Arc<[SortColumn]>,
        cx: &mut Context<'_>,
    ) -> Result<Merge> {
        let mut sources = Vec::with_capacity(inputs.len());
        for input in inputs {
            let mut source = Source { input, piece: Batch::default(), row: 0 };
            if source.read(cx).await? {
                sources.push(source);
            }
        }
        let heap = (0..sources.len()).collect();
        let mut merge = Merge { kinds: kinds.clone(), keys: keys.clone(), sources, heap };
        (0..merge.heap.len() / 2).rev().for_each(|at| merge.sink(at));
        Ok(merge)
    }

    /// The same with runs. Where there are too many to be merged at once, they are merged to fewer before.
    pub async fn of_runs(
        mut runs: Vec<Arc<Run>>,
        kinds: &Arc<[TypeKind]>,
        keys: &Arc<[SortColumn]>,
        cx: &mut Context<'_>,
    ) -> Result<Merge> {
        let scan = |run: &Arc<Run>| -> Box<dyn Operator> { Box::new(RunScan::new(run.clone())) };
        let at_once = fan_in(cx);
        while runs.len() > at_once {
            let file = TempFile::create(cx)?;
            let mut fewer = Vec::new();
            for some in runs.chunks(at_once) {
                let mut merge = Merge::new(some.iter().map(scan).collect(), kinds, keys, cx).await?;
                let mut run = Run::new(file.clone(), kinds.clone(), cx.memory.piece(at_once));
                while let Some(batch) = merge.next(cx).await? {
                    run.append_batch(&batch)?;
                }
                fewer.push(run.finish()?);
            }
            runs = fewer;
        }
        Merge::new(runs.iter().map(scan).collect(), kinds, keys, cx).await
    }

    /// Moves the source at a place of the heap down to where it belongs.
    fn sink(&mut self, mut at: usize) {
        let (sources, keys, heap) = (&self.sources, &self.keys, &mut self.heap);
        let before = |a: usize, b: usize| {
            let (x, y) = (&sources[a], &sources[b]);
            compare(keys, &x.piece, x.row, &y.piece, y.row).then(a.cmp(&b)).is_lt()
        };
        loop {
            let mut least = at;
            for child in [2 * at + 1, 2 * at + 2] {
                if child < heap.len() && before(heap[child], heap[least]) {
                    least = child;
                }
            }
            if least == at {
                return;
            }
            heap.swap(at, least);
            at = least;
        }
    }

    /// Picks rows for a batch; false: first the source that was the least has to read on.
    fn pick(&mut self, picked: &mut Picked) -> bool {
        while picked.rows.len() < BATCH_ROWS && picked.bytes < BATCH_BYTES {
            let Some(&first) = self.heap.first() else { break };
            let source = &mut self.sources[first];
            if picked.places[first] == usize::MAX {
                picked.places[first] = picked.pieces.len();
                picked.pieces.push(source.piece.clone());
            }
            picked.rows.push((picked.places[first], source.row));
            picked.bytes += source.piece.columns.iter().map(|c| c.heap_size(source.row)).sum::<usize>();
            source.row += 1;
            if source.row == source.piece.rows {
                picked.places[first] = usize::MAX;
                return false;
            }
            self.sink(0);
        }
        true
    }

    /// The next rows.
    pub async fn next(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let mut picked = Picked {
            pieces: Vec::new(),
            places: vec![usize::MAX; self.sources.len()],
            rows: Vec::with_capacity(BATCH_ROWS),
            bytes: 0,
        };
        while !self.pick(&mut picked) {
            let first = self.heap[0];
            if !self.sources[first].read(cx).await? {
                self.heap.swap_remove(0);
            }
            self.sink(0);
        }
        let Picked { pieces, rows, .. } = picked;
        if rows.is_empty() {
            return Ok(None);
        }
        let columns = self.kinds.iter().enumerate().map(|(n, kind)| {
            let mut column = Column::new(*kind, rows.len());
            rows.iter().for_each(|(piece, row)| column.push_from(&pieces[*piece].columns[n], *row));
            Arc::new(column)
        });
        Ok(Some(Batch::new(columns.collect(), rows.len())))
    }
}
