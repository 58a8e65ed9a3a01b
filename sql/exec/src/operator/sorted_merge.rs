//! K-way merge of sorted inputs with a binary heap. Used by external sort and MergeAppend.

use std::sync::Arc;

use cairn_sql_types::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Result, TypeKind, interrupt};

use super::sort::{SortColumn, compare_sort_keys};
use crate::spill::{RunScan, SpillRun, TempFile};
use crate::{Context, Operator};

/// Returns the number of runs to merge at once. One batch of each run is held in memory.
pub fn fan_in(cx: &Context<'_>) -> usize {
    (cx.memory.limit() / (8 << 10)).clamp(4, 64)
}

/// Merges sorted inputs. The merge is stable: equal rows are returned in the order of their inputs.
pub struct SortedMerge {
    kinds: Arc<[TypeKind]>,
    keys: Arc<[SortColumn]>,
    sources: Vec<MergeSource>,
    /// A min-heap of the indexes of the sources that still have rows, ordered by their current row.
    heap: Vec<usize>,
    /// Size of the next batch. It starts small and doubles, because a LIMIT may need only a few
    /// rows.
    batch_rows: usize,
}

struct MergeSource {
    input: Box<dyn Operator>,
    batch: Batch,
    row: usize,
}

/// The rows selected for the next output batch.
struct MergeSelection {
    /// The input batches that the rows come from.
    batches: Vec<Batch>,
    /// For each source, the index of its current batch in `batches`, or `usize::MAX`.
    batch_of_source: Vec<usize>,
    /// The batch index and row index of each selected row.
    rows: Vec<(usize, usize)>,
    bytes: usize,
}

impl MergeSource {
    /// Reads the next non-empty batch. Returns false at the end of the input.
    async fn read(&mut self, cx: &mut Context<'_>) -> Result<bool> {
        while let Some(batch) = self.input.next(cx).await? {
            let batch = batch.compact();
            if batch.rows > 0 {
                (self.batch, self.row) = (batch, 0);
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl SortedMerge {
    /// Starts merging inputs that are sorted by `keys`.
    pub async fn new(
        inputs: Vec<Box<dyn Operator>>,
        kinds: &Arc<[TypeKind]>,
        keys: &Arc<[SortColumn]>,
        cx: &mut Context<'_>,
    ) -> Result<SortedMerge> {
        let mut sources = Vec::with_capacity(inputs.len());
        for input in inputs {
            let mut source = MergeSource { input, batch: Batch::default(), row: 0 };
            if source.read(cx).await? {
                sources.push(source);
            }
        }
        let heap = (0..sources.len()).collect();
        let mut merge =
            SortedMerge { kinds: kinds.clone(), keys: keys.clone(), sources, heap, batch_rows: 16 };
        (0..merge.heap.len() / 2).rev().try_for_each(|position| merge.try_sift_down(position))?;
        Ok(merge)
    }

    /// Starts merging sorted runs. If there are too many to merge at once, it first merges groups
    /// of them into longer runs.
    pub async fn from_runs(
        mut runs: Vec<Arc<SpillRun>>,
        kinds: &Arc<[TypeKind]>,
        keys: &Arc<[SortColumn]>,
        cx: &mut Context<'_>,
    ) -> Result<SortedMerge> {
        let scan = |run: &Arc<SpillRun>| -> Box<dyn Operator> { Box::new(RunScan::new(run.clone())) };
        let max_runs = fan_in(cx);
        while runs.len() > max_runs {
            let file = TempFile::create(cx)?;
            let mut merged = Vec::new();
            for group in runs.chunks(max_runs) {
                let mut merge = SortedMerge::new(group.iter().map(scan).collect(), kinds, keys, cx).await?;
                let mut run = SpillRun::new(file.clone(), kinds.clone(), cx.memory.buffer_size(max_runs));
                while let Some(batch) = merge.next(cx).await? {
                    run.append_batch(&batch)?;
                }
                merged.push(run.finish()?);
            }
            runs = merged;
        }
        SortedMerge::new(runs.iter().map(scan).collect(), kinds, keys, cx).await
    }

    /// Like [`SortedMerge::sift_down`], but returns the error of a failed comparison.
    fn try_sift_down(&mut self, position: usize) -> Result<()> {
        interrupt::catch(|| {
            self.sift_down(position);
            Ok(())
        })
    }

    /// Restores the heap order below position `position`.
    fn sift_down(&mut self, mut position: usize) {
        let (sources, keys, heap) = (&self.sources, &self.keys, &mut self.heap);
        let before = |a: usize, b: usize| {
            let (x, y) = (&sources[a], &sources[b]);
            compare_sort_keys(keys, &x.batch, x.row, &y.batch, y.row).then(a.cmp(&b)).is_lt()
        };
        loop {
            let mut least = position;
            for child in [2 * position + 1, 2 * position + 2] {
                if child < heap.len() && before(heap[child], heap[least]) {
                    least = child;
                }
            }
            if least == position {
                return;
            }
            heap.swap(position, least);
            position = least;
        }
    }

    /// Selects rows for the next batch. Returns false if the source at the top of the heap must
    /// read another batch first.
    fn select_rows(&mut self, selection: &mut MergeSelection) -> bool {
        while selection.rows.len() < self.batch_rows && selection.bytes < BATCH_BYTES {
            let Some(&first) = self.heap.first() else { break };
            let source = &mut self.sources[first];
            if selection.batch_of_source[first] == usize::MAX {
                selection.batch_of_source[first] = selection.batches.len();
                selection.batches.push(source.batch.clone());
            }
            selection.rows.push((selection.batch_of_source[first], source.row));
            selection.bytes += source.batch.columns.iter().map(|c| c.heap_size(source.row)).sum::<usize>();
            source.row += 1;
            if source.row == source.batch.rows {
                selection.batch_of_source[first] = usize::MAX;
                return false;
            }
            self.sift_down(0);
        }
        true
    }

    /// Returns the next batch, or `None` at the end.
    pub async fn next(&mut self, cx: &mut Context<'_>) -> Result<Option<Batch>> {
        let mut selection = MergeSelection {
            batches: Vec::new(),
            batch_of_source: vec![usize::MAX; self.sources.len()],
            rows: Vec::with_capacity(self.batch_rows),
            bytes: 0,
        };
        while !interrupt::catch(|| Ok(self.select_rows(&mut selection)))? {
            let first = self.heap[0];
            if !self.sources[first].read(cx).await? {
                self.heap.swap_remove(0);
            }
            self.try_sift_down(0)?;
        }
        self.batch_rows = (self.batch_rows * 2).min(BATCH_ROWS);
        let MergeSelection { batches, rows, .. } = selection;
        if rows.is_empty() {
            return Ok(None);
        }
        let columns = self.kinds.iter().enumerate().map(|(n, kind)| {
            let mut column = Column::new(*kind, rows.len());
            rows.iter()
                .for_each(|(batch_index, row)| column.push_from(&batches[*batch_index].columns[n], *row));
            Arc::new(column)
        });
        Ok(Some(Batch::new(columns.collect(), rows.len())))
    }
}
