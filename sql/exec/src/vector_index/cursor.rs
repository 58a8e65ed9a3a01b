//! Lets the cursor of a nearest-neighbor search follow changes of the role and the settings.
//!
//! A search sorts its result, so it filters all rows during the first fetch. If the session has
//! changed by a later fetch, the cursor drops the remaining rows and searches again, from the
//! distance that it has reached.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::{Program, Scalar, SessionView};
use cairn_sql_planner::plan::physical::{Node, Op, children};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Result, TypeKind, compare, is_equal};

use crate::operator::on_demand::{OnDemandPlan, reads_session};
use crate::{ALL_ROWS, Context, ExecState, Operator, Plan};

/// Wraps the sort of a search.
pub(crate) struct SearchCursorPlan {
    sort: OnDemandPlan,
    distance: Program,
    /// The columns that tell rows at one distance apart. They do not depend on the session.
    columns: Vec<(usize, TypeKind)>,
}

/// Wraps the input of the limit below that sort, and removes the rows that the cursor has passed.
pub(crate) struct RemainingRowsPlan(pub Arc<dyn Plan>);

/// The distance of a cursor's last row, and the rows at that distance that it has returned.
#[derive(Clone)]
pub(crate) struct SearchPosition {
    plan: Arc<SearchCursorPlan>,
    distance: Datum,
    rows: Vec<Vec<Datum>>,
}

struct SearchCursor {
    exec_state: ExecState,
    position: SearchPosition,
    /// The search, and the session in which it began.
    search: Option<(Box<dyn Operator>, Arc<dyn SessionView>)>,
    demand: usize,
}

struct RemainingRows {
    input: Box<dyn Operator>,
    position: SearchPosition,
}

/// If `node` is the input of the sort of a search, returns the input of its limit and the distance.
pub(crate) fn searched_rows(node: &Node) -> Option<(&Node, &Scalar)> {
    fn is_search(node: &Node) -> bool {
        match &node.op {
            Op::TableScan { access, .. } => access.is_by_distance(),
            Op::Limit { .. } => false,
            _ => children(node).into_iter().any(is_search),
        }
    }
    match &node.op {
        Op::Filter { input, .. } => searched_rows(input),
        Op::Limit { input, ties, .. } if is_search(input) => Some((&**input, ties.first()?)),
        _ => None,
    }
}

impl SearchCursorPlan {
    /// Takes the result of [`searched_rows`]. The values in `slots` depend on the session.
    pub(crate) fn new(
        sort: Arc<dyn Plan>,
        (rows, distance): (&Node, &Scalar),
        slots: &[usize],
    ) -> Result<SearchCursorPlan> {
        let mut columns: Vec<_> = rows.schema.iter().map(|column| column.ty.kind).enumerate().collect();
        if let Op::Project { exprs, .. } = &rows.op {
            columns.retain(|(position, _)| !reads_session(&exprs[*position], slots));
        }
        let sort = OnDemandPlan { input: sort, filter: None };
        Ok(SearchCursorPlan { sort, distance: Program::compile(distance)?, columns })
    }
}

impl Plan for Arc<SearchCursorPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let distance = Datum::Float8(f64::NEG_INFINITY);
        let position = SearchPosition { plan: self.clone(), distance, rows: Vec::new() };
        Box::new(SearchCursor { exec_state: exec_state.clone(), position, search: None, demand: ALL_ROWS })
    }
}

impl Operator for SearchCursor {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let SearchCursor { exec_state, position, search, demand } = self;
            if search.take_if(|(_, session)| !Arc::ptr_eq(session, &cx.eval.session)).is_some() {
                exec_state.search_position = Some(Arc::new(position.clone()));
            }
            let (input, _) =
                search.get_or_insert_with(|| (position.plan.sort.open(exec_state), cx.eval.session.clone()));
            input.set_demand(*demand);
            let Some(batch) = input.next(cx).await?.map(Batch::compact) else { return Ok(None) };
            for row in (0..batch.rows).map(|i| batch.row(i)) {
                let distance = position.plan.distance.eval_row(cx.eval, &row)?;
                if !is_equal(&distance, &position.distance, TypeKind::Float8) {
                    position.distance = distance;
                    position.rows.clear();
                }
                position.rows.push(row);
            }
            Ok(Some(batch))
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.demand = rows;
    }
}

impl Plan for RemainingRowsPlan {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let Some(position) = &exec_state.search_position else { return self.0.open(exec_state) };
        // The position does not apply to a search in a subquery.
        let input = self.0.open(&ExecState { search_position: None, ..exec_state.clone() });
        Box::new(RemainingRows { input, position: SearchPosition::clone(position) })
    }
}

impl Operator for RemainingRows {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let SearchPosition { plan, distance, rows } = &mut self.position;
            while let Some(batch) = self.input.next(cx).await? {
                let (batch, mut kept) = (batch.compact(), Vec::new());
                for i in 0..batch.rows {
                    let row = batch.row(i);
                    let order = compare(&plan.distance.eval_row(cx.eval, &row)?, distance, TypeKind::Float8);
                    let is_same = |other: &Vec<Datum>| {
                        order.is_eq()
                            && plan.columns.iter().all(|(at, kind)| is_equal(&row[*at], &other[*at], *kind))
                    };
                    if let Some(returned) = rows.iter().position(is_same) {
                        rows.swap_remove(returned);
                    } else if order.is_ge() {
                        kept.push(i as u32);
                    }
                }
                if !kept.is_empty() {
                    return Ok(Some(Batch { selection: Some(kept), ..batch }));
                }
            }
            Ok(None)
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}
