//! Answers an EXISTS from a hash table, once probing has cost as much as building one.
//!
//! Under a limit, the planner expects few probes. If the wanted rows come late or not at all, the
//! subplan would run for every outer row. Changing the method then bounds the cost at a small
//! multiple of the better one, as in the ski rental problem.

use std::sync::Arc;

use cairn_kv::{boxed, tunable};
use cairn_sql_expr::Program;
use cairn_sql_planner::plan::physical::HashedKeys;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, TypeKind};

use crate::compile::compile_omitting;
use crate::row_hash::{RowHashTable, hash_rows};
use crate::{Context, ExecState};

/// The estimates for small tables are too rough to justify a change after fewer probes.
const MIN_PROBES: usize = 500;

pub(super) struct HashedExists {
    plan: Arc<HashedKeys>,
    state: State,
}

enum State {
    /// With the number of outer rows so far.
    Probing(usize),
    Hashed(RowHashTable),
    /// The keys do not fit into `work_mem`.
    Abandoned,
}

impl HashedExists {
    pub(super) fn new(plan: Arc<HashedKeys>) -> HashedExists {
        HashedExists { plan, state: State::Probing(0) }
    }

    /// Returns the result for each row of a dense batch, or `None` if the caller must run the
    /// subplan. `key` computes the value of its slot.
    #[boxed]
    pub(super) async fn search(
        &mut self,
        key: &Program,
        batch: &Batch,
        cx: &mut Context<'_>,
    ) -> Result<Option<Column>> {
        if let State::Probing(rows) = &mut self.state {
            *rows += batch.rows;
            // Under SERIALIZABLE, reading all keys would add conflicts.
            if *rows > self.plan.after_rows.max(tunable!(MIN_PROBES)) && !cx.txn.options.tracks_reads() {
                self.state = self.read_keys(key.ty().kind, cx).await?.map_or(State::Abandoned, State::Hashed);
            }
        }
        let State::Hashed(table) = &self.state else { return Ok(None) };
        let keys = Program::eval_all(std::slice::from_ref(key), cx.eval, batch)?;
        let (keys, mut result) = ([&*keys[0]], Column::new(TypeKind::Bool, batch.rows));
        for (row, found) in table.find_rows(&keys, &hash_rows(&keys, batch.rows)?)?.into_iter().enumerate() {
            result.push(&Datum::Bool(found.is_some() && !keys[0].is_null(row)));
        }
        Ok(Some(result))
    }

    async fn read_keys(&self, kind: TypeKind, cx: &mut Context<'_>) -> Result<Option<RowHashTable>> {
        let mut source = compile_omitting(&self.plan.keys, &[])?.open(&ExecState::default());
        let mut table = RowHashTable::new(&[kind]);
        while let Some(batch) = source.next(cx).await? {
            cx.check_cancel()?;
            let batch = batch.compact();
            let keys = [&*batch.columns[0]];
            table.add_rows(&keys, &hash_rows(&keys, batch.rows)?)?;
            if cx.memory.should_spill(table.memory()) {
                return Ok(None);
            }
        }
        Ok(Some(table))
    }
}
