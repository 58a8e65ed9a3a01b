//! `avg` of `vector` and `halfvec`.

use cairn_sql_types::batch::Column;
use cairn_sql_types::vector::{Vector, expect_dimensions};
use cairn_sql_types::{Datum, Result, TypeKind};

use super::Accumulator;
use crate::EvalContext;
use crate::func::args::{array, float8};

pub(super) struct VectorAvg {
    kind: TypeKind,
    /// For each group, the number of rows followed by the sum of each dimension. Empty if the group
    /// has no rows.
    states: Vec<Vec<f64>>,
    state_bytes: usize,
}

impl VectorAvg {
    pub(super) fn new(kind: TypeKind) -> VectorAvg {
        VectorAvg { kind, states: Vec::new(), state_bytes: 0 }
    }

    fn add(&mut self, group: usize, rows: f64, sums: impl ExactSizeIterator<Item = f64>) -> Result<()> {
        let state = &mut self.states[group];
        if state.is_empty() {
            state.resize(1 + sums.len(), 0.0);
            self.state_bytes += size_of_val(state.as_slice());
        }
        expect_dimensions(state.len() - 1, sums.len())?;
        state[0] += rows;
        state[1..].iter_mut().zip(sums).for_each(|(total, sum)| *total += sum);
        Ok(())
    }
}

impl Accumulator for VectorAvg {
    fn resize(&mut self, groups: usize) {
        self.states.resize(groups.max(self.states.len()), Vec::new());
    }

    fn update(&mut self, _: &EvalContext, args: &[&Column], groups: &[u32]) -> Result<()> {
        for (row, group) in groups.iter().enumerate() {
            if let Datum::Vector(vector) = args[0].get(row) {
                self.add(*group as usize, 1.0, vector.values().iter().copied().map(f64::from))?;
            }
        }
        Ok(())
    }

    fn partial_state(&self, group: usize) -> Datum {
        Datum::array(TypeKind::Float8, self.states[group].iter().copied().map(Datum::Float8).collect())
    }

    fn merge(&mut self, group: usize, partial: &Datum) -> Result<()> {
        let Some((rows, sums)) = array(partial).items.split_first() else { return Ok(()) };
        self.add(group, float8(rows), sums.iter().map(float8))
    }

    fn finish(&self, group: usize) -> Result<Datum> {
        let Some((rows, sums)) = self.states[group].split_first() else { return Ok(Datum::Null) };
        Vector::new(self.kind, sums.iter().map(|sum| (sum / rows) as f32).collect()).map(Datum::from)
    }

    fn memory(&self) -> usize {
        size_of_val(self.states.as_slice()) + self.state_bytes
    }
}
