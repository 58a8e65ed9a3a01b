//! Pushdown of a table scan's filter and column list.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::fragment::ScanFragment;
use super::{FragmentClient, remote_span};
use crate::Context;
use crate::proto::WireExpr;
use crate::scan::decode::scan_column_kind;
use crate::scan::filter::ScanFilter;
use crate::scan::index_cursor::IndexCursor;
use crate::statistics::scans::ScanCounter;

/// What a table scan needs to build its fragment.
pub(crate) struct RowPushdownPlan {
    scan: ScanFragment,
    /// The output columns that the parent does not read.
    unused_columns: Vec<usize>,
}

/// The pushdown state of one execution of a table scan.
pub(crate) enum RowPushdown {
    /// The scan has not yet needed a shard without a local replica.
    Unstarted,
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
        table: &Arc<TableDesc>,
        index: usize,
        (columns, unused_columns): (&[usize], &[usize]),
        filter: Option<&Scalar>,
    ) -> RowPushdownPlan {
        RowPushdownPlan {
            scan: ScanFragment::new(table, index, columns, filter),
            unused_columns: unused_columns.to_vec(),
        }
    }

    fn start(&self, eval: &EvalContext) -> Option<RemoteRows> {
        let mut fragment = self.scan.clone();
        // Keep the order: a condition must not see rows that an earlier policy would reject.
        let sent = fragment.conditions.iter().map_while(|condition| WireExpr::new(condition, eval)).count();
        let residual = Scalar::And(fragment.conditions.split_off(sent));
        let mut columns = Vec::new();
        for (index, column) in fragment.columns.iter().enumerate() {
            columns.push((scan_column_kind(&fragment.table, *column), !self.unused_columns.contains(&index)));
        }
        residual.for_each_column(&mut |index| columns[index].1 = true);
        for (index, (kind, _)) in columns.iter().enumerate().filter(|(_, (_, is_sent))| *is_sent) {
            fragment.outputs.push(Scalar::Column { index, ty: Type::new(*kind) });
        }
        let client = FragmentClient::new(&fragment, eval)?;
        Some(RemoteRows { client, columns, residual: ScanFilter::new(Some(&residual)).ok()? })
    }
}

impl RowPushdown {
    /// Returns the next filtered rows from another node. Returns `None` if `cursor` is done, or the
    /// caller must read its next rows. The cursor's index must cover the scan.
    pub async fn next(
        &mut self,
        plan: &RowPushdownPlan,
        cx: &mut Context<'_>,
        cursor: &mut IndexCursor,
        counter: &ScanCounter,
    ) -> Result<Option<Batch>> {
        if matches!(self, RowPushdown::Unstarted) && remote_span(cursor, cx.txn).is_some() {
            *self = plan
                .start(cx.eval)
                .map_or(RowPushdown::Unsupported, |rows| RowPushdown::Started(Box::new(rows)));
        }
        let RowPushdown::Started(remote) = self else { return Ok(None) };
        while let Some(Batch { columns, rows, .. }) =
            Box::pin(remote.client.next(cx, cursor, counter)).await?
        {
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
