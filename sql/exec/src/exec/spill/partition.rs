//! Splitting rows by the hash of their keys.

use std::sync::Arc;

use super::file::TempFile;
use super::run::Run;
use crate::Result;
use crate::batch::Column;
use crate::exec::Context;
use crate::types::TypeKind;

/// How many parts rows are split into at once: a power of two.
const PARTS: usize = 32;

/// How often rows may be split: the bits of their hash suffice for this many times. What does not fit into memory
/// after that has the same keys.
pub const MAX_LEVEL: u32 = 5;

/// Rows split by hash: equal keys are in the same part.
pub struct Partitions {
    runs: Vec<Run>,
    level: u32,
}

impl Partitions {
    /// Empty parts for rows of these types, which have been split `level` times before.
    pub fn new(kinds: &[TypeKind], level: u32, cx: &Context<'_>) -> Result<Partitions> {
        let file = TempFile::create(cx)?;
        let kinds: Arc<[TypeKind]> = kinds.into();
        let piece = cx.memory.piece(PARTS);
        let runs = (0..PARTS).map(|_| Run::new(file.clone(), kinds.clone(), piece)).collect();
        Ok(Partitions { runs, level })
    }

    /// Adds rows of columns; `hashes` are those of all rows of the columns.
    pub fn add(
        &mut self,
        columns: &[&Column],
        hashes: &[u64],
        rows: impl Iterator<Item = u32>,
    ) -> Result<()> {
        let mut parts: [Vec<u32>; PARTS] = Default::default();
        // A hash table within a part is indexed by the low bits, which must differ there.
        let shift = u64::BITS - 7 - (self.level + 1) * PARTS.ilog2();
        for row in rows {
            parts[(hashes[row as usize] >> shift) as usize % PARTS].push(row);
        }
        for (run, rows) in self.runs.iter_mut().zip(&parts) {
            run.append(columns, rows)?;
        }
        Ok(())
    }

    /// The parts.
    pub fn finish(self) -> Result<Vec<Arc<Run>>> {
        self.runs.into_iter().map(Run::finish).collect()
    }
}
