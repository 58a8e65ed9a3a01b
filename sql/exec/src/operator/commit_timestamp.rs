//! The operator that computes the system column `cairn_commit_timestamp`.
//!
//! Scans do not return the timestamps of their rows, which few statements need. This operator reads
//! the rows of each batch again, at the same snapshot.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, TypeKind};

use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// Appends the commit timestamp to each row, or NULL if the transaction itself has written the row.
pub struct CommitTimestampPlan {
    pub input: PlanRef,
    /// Computes the row's encoded key.
    pub key: Arc<Program>,
}

struct CommitTimestamp {
    input: Box<dyn Operator>,
    key: Arc<Program>,
}

impl Plan for CommitTimestampPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(CommitTimestamp { input: self.input.open(exec_state), key: self.key.clone() })
    }
}

impl Operator for CommitTimestamp {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(batch) = self.input.next(cx).await? else { return Ok(None) };
            let mut batch = batch.compact();
            let mut keys = Vec::with_capacity(batch.rows);
            for row in 0..batch.rows {
                let Datum::Bytea(key) = self.key.eval_row(cx.eval, &batch.row(row))? else {
                    unreachable!("a scanned row has a key")
                };
                keys.push(Bytes::copy_from_slice(&key));
            }
            let mut column = Column::new(TypeKind::Int8, keys.len());
            for commit_ts in cx.txn.commit_timestamps(&keys).await? {
                column.push(&commit_ts.map_or(Datum::Null, |ts| Datum::Int8(ts.0.cast_signed())));
            }
            batch.columns.push(Arc::new(column));
            Ok(Some(batch))
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}
