//! Hash partitioning of spilled rows.

use std::sync::Arc;

use cairn_sql_types::batch::Column;
use cairn_sql_types::{Result, TypeKind};

use super::file::TempFile;
use super::run::SpillRun;
use crate::Context;

/// Number of partitions per level. Must be a power of two.
const FANOUT: usize = 32;

/// Maximum partitioning depth. Each level consumes different bits of the hash. Rows that still do
/// not fit in memory after this many levels are assumed to have equal keys.
pub const MAX_SPILL_DEPTH: u32 = 5;

/// Rows partitioned by hash into runs. Rows with equal keys are in the same partition.
pub struct SpillPartitions {
    runs: Vec<SpillRun>,
    level: u32,
}

impl SpillPartitions {
    /// Creates empty partitions for rows that have already been partitioned `level` times.
    pub fn new(kinds: &[TypeKind], level: u32, cx: &Context<'_>) -> Result<SpillPartitions> {
        let file = TempFile::create(cx)?;
        let kinds: Arc<[TypeKind]> = kinds.into();
        let block_bytes = cx.memory.buffer_size(FANOUT);
        let runs = (0..FANOUT).map(|_| SpillRun::new(file.clone(), kinds.clone(), block_bytes)).collect();
        Ok(SpillPartitions { runs, level })
    }

    /// Adds the given rows of `columns`. `hashes` has one entry for every row of the columns.
    pub fn add(
        &mut self,
        columns: &[&Column],
        hashes: &[u64],
        rows: impl Iterator<Item = u32>,
    ) -> Result<()> {
        let mut partitions: [Vec<u32>; FANOUT] = Default::default();
        // Use high bits. A partition's hash table is indexed by the low bits, which must still vary
        // within it.
        let shift = u64::BITS - 7 - (self.level + 1) * FANOUT.ilog2();
        for row in rows {
            partitions[(hashes[row as usize] >> shift) as usize % FANOUT].push(row);
        }
        for (run, rows) in self.runs.iter_mut().zip(&partitions) {
            run.append(columns, rows)?;
        }
        Ok(())
    }

    /// Flushes and returns the partitions.
    pub fn finish(self) -> Result<Vec<Arc<SpillRun>>> {
        self.runs.into_iter().map(SpillRun::finish).collect()
    }
}
