//! Pushdown of a table scan's filter and column list.

use std::sync::Arc;

use cairn_kv::tunable;
use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_planner::plan::physical::{AccessPath, Op};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::client::{ClientStep, FragmentClient, RequestMode};
use super::fragment::{Fragment, new_node};
use crate::Context;
use crate::proto::WireExpr;
use crate::scan::decode::scan_column_kind;
use crate::scan::filter::ScanFilter;
use crate::scan::index_cursor::IndexCursor;
use crate::statistics::scans::ScanCounter;

/// A scan of all buckets sends fragments once it has read this many entries. Until then, request
/// batching needs no more round trips.
const MIN_ENTRIES_IN_BUCKETS: usize = 4_096;

/// What a table scan needs to build its fragment.
pub(crate) struct RowPushdownPlan {
    table: Arc<TableDesc>,
    index: usize,
    columns: Vec<usize>,
    filter: Option<Scalar>,
    /// The output columns that the parent does not read.
    unused_columns: Vec<usize>,
    /// Whether the parent will probably read all rows.
    reads_ahead: bool,
}

/// The pushdown state of one execution of a table scan.
pub(crate) enum RowPushdown {
    /// The scan has not yet proved to be worth it.
    Unstarted,
    /// A large scan of all buckets cannot use this node's replicas, if it has any.
    Wanted,
    Unsupported,
    Started(Box<RemoteRows>),
}

pub(crate) struct RemoteRows {
    client: FragmentClient,
    /// The type of each output column, and whether leaseholders send it.
    columns: Vec<(TypeKind, bool)>,
    /// The conditions that the gateway evaluates.
    residual: ScanFilter,
}

impl RowPushdownPlan {
    pub fn new(
        (table, index): (&Arc<TableDesc>, usize),
        (columns, unused_columns): (&[usize], &[usize]),
        filter: Option<&Scalar>,
        reads_ahead: bool,
    ) -> RowPushdownPlan {
        let (table, columns, unused_columns) = (table.clone(), columns.to_vec(), unused_columns.to_vec());
        RowPushdownPlan { table, index, columns, filter: filter.cloned(), unused_columns, reads_ahead }
    }

    fn remote_rows(
        &self,
        eval: &EvalContext,
        is_ordered: bool,
        prefers_local_copies: bool,
    ) -> Option<RemoteRows> {
        let mut conditions = match &self.filter {
            Some(Scalar::And(conditions)) => conditions.clone(),
            other => Vec::from_iter(other.clone()),
        };
        // Keep the order: a condition must not see rows that an earlier policy would reject.
        let sent = conditions.iter().map_while(|condition| WireExpr::new(condition, eval)).count();
        let residual = Scalar::And(conditions.split_off(sent));
        let mut columns = Vec::new();
        for (index, column) in self.columns.iter().enumerate() {
            columns.push((scan_column_kind(&self.table, *column), !self.unused_columns.contains(&index)));
        }
        residual.for_each_column(&mut |index| columns[index].1 = true);
        let outputs = columns.iter().enumerate().filter(|(_, (_, is_sent))| *is_sent);
        let exprs =
            outputs.map(|(index, (kind, _))| Scalar::Column { index, ty: Type::new(*kind) }).collect();
        let scan = new_node(Op::TableScan {
            table: self.table.clone(),
            access: AccessPath::whole_index(self.index),
            columns: self.columns.clone(),
            filter: (sent > 0).then_some(Scalar::And(conditions)),
            limit: None,
        });
        // The gateway may not need a large value that the plan lists, as in an UPDATE.
        let fragment = Fragment {
            loads_values: false,
            ..Fragment::new(new_node(Op::Project { input: Box::new(scan), exprs }))
        };
        let mode =
            RequestMode { is_shared: false, is_ordered, reads_ahead: self.reads_ahead, prefers_local_copies };
        let client = FragmentClient::new(&fragment, eval, mode)?;
        Some(RemoteRows { client, columns, residual: ScanFilter::new(Some(&residual)).ok()? })
    }

    /// Takes the spans of `cursor` if fragments pay off for them.
    async fn start(
        &self,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        is_wanted: bool,
    ) -> Result<RowPushdown> {
        let is_remote = |(scan, _): (cairn_txn::Scan, bool)| !cx.txn.has_local_copy(&scan.start, &scan.end);
        if !cursor.suits_fragments() || !(is_wanted || cursor.upcoming().any(is_remote)) {
            return Ok(RowPushdown::Unsupported);
        }
        let Some(mut remote) = self.remote_rows(cx.eval, cursor.entries_in_buckets().is_none(), !is_wanted)
        else {
            return Ok(RowPushdown::Unsupported);
        };
        remote.client.start(cx, cursor.take_for_fragments().expect("the cursor suits fragments")).await?;
        Ok(RowPushdown::Started(Box::new(remote)))
    }
}

impl RowPushdown {
    /// Returns the next filtered rows from another node. Returns `None` if the caller must read the
    /// spans of `cursor`, or if that is done and the scan has ended. The cursor's index must cover
    /// the scan.
    pub async fn next(
        &mut self,
        plan: &RowPushdownPlan,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        counter: &ScanCounter,
    ) -> Result<Option<Batch>> {
        let is_wanted = matches!(self, RowPushdown::Wanted);
        if is_wanted
            || matches!(self, RowPushdown::Unstarted)
                && cx.may_send_fragments()
                && cursor
                    .entries_in_buckets()
                    .is_none_or(|entries| entries >= tunable!(MIN_ENTRIES_IN_BUCKETS))
        {
            *self = Box::pin(plan.start(cx, cursor, is_wanted)).await?;
        }
        let RowPushdown::Started(remote) = self else { return Ok(None) };
        while cursor.is_done() {
            let Batch { columns, rows, .. } = match Box::pin(remote.client.next(cx, counter)).await? {
                ClientStep::Rows(batch) => batch,
                ClientStep::Local(spans) => {
                    cursor.set_spans(spans);
                    break;
                }
                ClientStep::End => break,
            };
            let mut received = columns.into_iter();
            let column = |(kind, is_sent): &(TypeKind, bool)| match is_sent {
                true => received.next().expect("the result has the fragment's columns"),
                false => Arc::new(Column::repeat(*kind, &Datum::Null, rows)),
            };
            let mut batch = Batch::new(remote.columns.iter().map(column).collect(), rows);
            remote.residual.filter(cx.eval, &mut batch)?;
            if !batch.is_empty() {
                return Ok(Some(batch));
            }
        }
        Ok(None)
    }
}
