//! A hash join that keeps the order of its left input, so that a limit can stop it early.
//!
//! A hash join has that order unless it spills. The left rows are therefore numbered, and the
//! output of a join that has spilled is sorted by those numbers.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Result, TypeKind};

use super::hash::{HashJoin, HashJoinPlan};
use crate::scan::runtime_filter::RuntimeFilter;
use crate::{Context, ExecState, Operator, Plan, PlanRef, SortColumn, sort_operator};

/// Wraps an inner, left or anti-join whose left input is [`numbered`], and removes the numbers.
pub struct OrderedHashJoinPlan(pub Arc<HashJoinPlan>);

struct OrderedHashJoin {
    plan: Arc<HashJoinPlan>,
    /// The join, unless it has spilled and moved into `sorted`.
    join: Option<HashJoin>,
    sorted: Option<Box<dyn Operator>>,
}

struct NumberedPlan(Arc<dyn Plan>);

struct Numbered {
    input: Box<dyn Operator>,
    rows: i64,
}

/// Appends a column with ascending numbers to the rows of `input`.
pub fn numbered(input: PlanRef) -> PlanRef {
    let kinds = input.kinds.iter().copied().chain([TypeKind::Int8]).collect();
    PlanRef { plan: Arc::new(NumberedPlan(input.plan)), kinds, ..input }
}

impl Plan for OrderedHashJoinPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let plan = self.0.clone();
        let join = HashJoin::new(&plan, plan.left.open(exec_state), plan.right.open(exec_state));
        Box::new(OrderedHashJoin { plan, join: Some(join), sorted: None })
    }
}

impl OrderedHashJoin {
    fn number_column(&self) -> usize {
        self.plan.left.kinds().len() - 1
    }

    fn output(&mut self) -> &mut dyn Operator {
        match &mut self.sorted {
            Some(sorted) => &mut **sorted,
            None => self.join.as_mut().expect("only the sort takes the join"),
        }
    }
}

impl Operator for OrderedHashJoin {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let index = self.number_column();
            if let Some(join) = &mut self.join {
                join.ensure_built(cx).await?;
            }
            if let Some(join) = self.join.take_if(|join| join.has_spilled()) {
                let right = if self.plan.is_semi_or_anti() { &[] } else { &self.plan.right.kinds()[..] };
                let kinds = [self.plan.left.kinds(), right].concat().into();
                let order = Arc::new([SortColumn { index, descending: false, nulls_first: false }]);
                self.sorted = Some(sort_operator(Box::new(join), kinds, order));
            }
            let Some(mut batch) = self.output().next(cx).await? else { return Ok(None) };
            batch.columns.remove(index);
            Ok(Some(batch))
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        let number_column = self.number_column();
        if let Some(filter) = filter.remap(|column| Some(column + usize::from(column >= number_column))) {
            self.output().push_runtime_filter(&filter);
        }
    }

    fn set_demand(&mut self, rows: usize) {
        self.output().set_demand(rows);
    }
}

impl Plan for NumberedPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Numbered { input: self.0.open(exec_state), rows: 0 })
    }
}

impl Operator for Numbered {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(mut batch) = self.input.next(cx).await? else { return Ok(None) };
            let (mut numbers, first) = (Column::new(TypeKind::Int8, batch.rows), self.rows);
            self.rows += batch.rows as i64;
            (first..self.rows).for_each(|number| numbers.push_i64(number));
            batch.columns.push(Arc::new(numbers));
            Ok(Some(batch))
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        self.input.push_runtime_filter(filter);
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}
