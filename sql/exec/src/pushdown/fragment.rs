//! The part of a plan that can run at a leaseholder, and its evaluation on one chunk of rows.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::{TableDesc, codec};
use cairn_sql_expr::func::{Aggregate, lookup_aggregate};
use cairn_sql_expr::{EvalContext, Program, Scalar};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Result, Type, TypeKind, interrupt};
use cairn_txn::fragment::{Fragment, MAX_FRAGMENT_BYTES};
use cairn_txn::leaseholder::commands::read::RowCallback;
use prost::Message;

use super::wire::encode_batch;
use crate::parallel::run_with_time_limit;
use crate::proto::{WireAggregate, WireExpr, WireFragment, WireFunction, WireType};
use crate::row_hash::{RowHashTable, hash_rows};
use crate::scan::ScanChunk;
use crate::scan::decode::BatchDecoder;
use crate::scan::filter::ScanFilter;

/// A filtered scan of one index, followed by a projection or by an aggregation of each chunk.
#[derive(Clone)]
pub(super) struct ScanFragment {
    pub table: Arc<TableDesc>,
    pub index: usize,
    /// The table columns to decode. Expressions refer to positions in this list.
    pub columns: Vec<usize>,
    pub conditions: Vec<Scalar>,
    /// The result columns. With `aggregates`, these are the grouping keys.
    pub outputs: Vec<Scalar>,
    pub aggregates: Option<Vec<PartialAggregate>>,
}

#[derive(Clone)]
pub(super) struct PartialAggregate {
    pub function: &'static Aggregate,
    pub args: Vec<Scalar>,
    pub filter: Option<Scalar>,
    pub ty: Type,
}

/// A compiled [`ScanFragment`].
pub(super) struct Evaluator {
    decoder: BatchDecoder,
    filter: ScanFilter,
    outputs: Vec<Program>,
    aggregates: Option<Vec<CompiledPartial>>,
    kinds: Vec<TypeKind>,
}

struct CompiledPartial {
    function: &'static Aggregate,
    args: Vec<Program>,
    filter: Option<Program>,
}

/// Decodes and compiles a fragment from another node.
pub(crate) fn decode(bytes: &[u8]) -> Option<Box<dyn Fragment>> {
    let compile = || Evaluator::new(&ScanFragment::decode(bytes)?, &EvalContext::constant());
    Some(Box::new(run_with_time_limit(|| Ok(compile())).ok()??))
}

impl ScanFragment {
    /// Creates a fragment without result columns.
    pub fn new(
        table: &Arc<TableDesc>,
        index: usize,
        columns: &[usize],
        filter: Option<&Scalar>,
    ) -> ScanFragment {
        let conditions = match filter {
            Some(Scalar::And(conditions)) => conditions.clone(),
            other => Vec::from_iter(other.cloned()),
        };
        let (table, columns) = (table.clone(), columns.to_vec());
        ScanFragment { table, index, columns, conditions, outputs: Vec::new(), aggregates: None }
    }

    /// Returns the types of the result columns.
    pub fn kinds(&self) -> Vec<TypeKind> {
        let aggregates = self.aggregates.iter().flatten().map(|call| call.ty.kind);
        self.outputs.iter().map(|output| output.ty().kind).chain(aggregates).collect()
    }

    /// Returns `None` if the fragment needs the session or is too large.
    pub fn encode(&self, eval: &EvalContext) -> Option<Bytes> {
        // The leaseholder's catalog may be older or newer than the plan, so send the layout.
        let indexes = std::iter::once(0).chain((self.index > 0).then_some(self.index));
        let table = TableDesc {
            header: self.table.header.clone(),
            columns: self.table.columns.clone(),
            dropped: self.table.dropped.clone(),
            next_attnum: self.table.next_attnum,
            indexes: indexes.map(|index| self.table.indexes[index].clone()).collect(),
            ..TableDesc::default()
        };
        let aggregate = |call: &PartialAggregate| {
            Some(WireAggregate {
                function: WireFunction::new(call.function.name, call.function.args),
                args: WireExpr::from_all(&call.args, eval)?,
                filter: WireExpr::from_all(call.filter.as_slice(), eval)?.pop(),
                ty: WireType::new(call.ty)?,
            })
        };
        let fragment = WireFragment {
            table: codec::encode(&table.into()).ok()?,
            columns: self.columns.iter().map(|column| *column as u32).collect(),
            conditions: WireExpr::from_all(&self.conditions, eval)?,
            outputs: WireExpr::from_all(&self.outputs, eval)?,
            is_grouped: self.aggregates.is_some(),
            aggregates: self.aggregates.iter().flatten().map(aggregate).collect::<Option<_>>()?,
        };
        (fragment.encoded_len() <= MAX_FRAGMENT_BYTES).then(|| fragment.encode_to_vec().into())
    }

    fn decode(bytes: &[u8]) -> Option<ScanFragment> {
        let fragment = WireFragment::decode(bytes).ok()?;
        let table = codec::decode_unregistered(&fragment.table).ok()?.as_table()?.clone();
        let aggregate = |call: &WireAggregate| {
            let mut overloads = lookup_aggregate(&call.function.name).iter().copied();
            Some(PartialAggregate {
                function: overloads.find(|function| call.function.has_args(function.args))?,
                args: WireExpr::to_scalars(&call.args)?,
                filter: WireExpr::to_scalars(call.filter.as_slice())?.pop(),
                ty: call.ty.to_type()?,
            })
        };
        let aggregates = fragment.aggregates.iter().map(aggregate).collect::<Option<_>>()?;
        Some(ScanFragment {
            index: table.indexes.len().checked_sub(1)?,
            table,
            columns: fragment.columns.iter().map(|column| *column as usize).collect(),
            conditions: WireExpr::to_scalars(&fragment.conditions)?,
            outputs: WireExpr::to_scalars(&fragment.outputs)?,
            aggregates: fragment.is_grouped.then_some(aggregates),
        })
    }
}

impl Evaluator {
    /// Returns `None` if the index lacks a column, or an expression does not compile.
    pub fn new(fragment: &ScanFragment, eval: &EvalContext) -> Option<Evaluator> {
        let layout = Arc::new(TableLayout::new(&fragment.table));
        let decoder = BatchDecoder::for_index(&fragment.table, &layout, fragment.index, &fragment.columns)?;
        let mut filter = ScanFilter::new(Some(&Scalar::And(fragment.conditions.clone()))).ok()?;
        filter.enable_prefilter(&decoder, eval);
        let compile = |call: &PartialAggregate| -> Result<CompiledPartial> {
            let filter = call.filter.as_ref().map(Program::compile).transpose()?;
            Ok(CompiledPartial { function: call.function, args: Program::compile_all(&call.args)?, filter })
        };
        let aggregates =
            fragment.aggregates.as_ref().map(|calls| calls.iter().map(compile).collect::<Result<_>>());
        let outputs = Program::compile_all(&fragment.outputs).ok()?;
        Some(Evaluator {
            decoder,
            filter,
            outputs,
            aggregates: aggregates.transpose().ok()?,
            kinds: fragment.kinds(),
        })
    }

    pub fn start_chunk(&self) -> ScanChunk<'_> {
        ScanChunk::new(&self.decoder, &self.filter, usize::MAX)
    }

    /// Returns the dense result for the rows of `chunk`.
    pub fn finish_chunk(&self, chunk: ScanChunk<'_>, eval: &EvalContext) -> Result<Batch> {
        let rows = chunk.finish(eval)?.compact();
        if rows.is_empty() {
            return Ok(Batch::default());
        }
        let outputs = Program::eval_all(&self.outputs, eval, &rows)?;
        let Some(aggregates) = &self.aggregates else { return Ok(Batch::new(outputs, rows.rows)) };
        let (key_kinds, result_kinds) = self.kinds.split_at(outputs.len());
        let (mut groups, mut group_of) = (RowHashTable::new(key_kinds), vec![0; rows.rows]);
        if !outputs.is_empty() {
            let keys: Vec<&Column> = outputs.iter().map(Arc::as_ref).collect();
            group_of = groups.number_rows(&keys, &hash_rows(&keys, rows.rows)?)?;
        }
        let count = groups.len().max(1);
        let mut columns: Vec<Arc<Column>> = groups.columns.into_iter().map(Arc::new).collect();
        for (call, kind) in aggregates.iter().zip(result_kinds) {
            columns
                .push(Arc::new(interrupt::catch(|| call.aggregate(&rows, &group_of, count, *kind, eval))?));
        }
        Ok(Batch::new(columns, count))
    }
}

impl CompiledPartial {
    /// Returns the results for `groups` groups. `group_of` has the group of each of the dense `rows`.
    fn aggregate(
        &self,
        rows: &Batch,
        group_of: &[u32],
        groups: usize,
        kind: TypeKind,
        eval: &EvalContext,
    ) -> Result<Column> {
        let mut rows = rows.clone();
        if let Some(filter) = &self.filter {
            filter.filter(eval, &mut rows)?;
        }
        let group_of: Vec<u32> = (0..rows.len()).map(|row| group_of[rows.physical(row)]).collect();
        let types: Vec<Type> = self.args.iter().map(Program::ty).collect();
        let mut states = self.function.accumulator(&types, &[]);
        states.resize(groups);
        if !rows.is_empty() {
            let args = Program::eval_all(&self.args, eval, &rows.compact())?;
            states.update(eval, &args.iter().map(Arc::as_ref).collect::<Vec<_>>(), &group_of)?;
        }
        let mut results = Column::new(kind, groups);
        for group in 0..groups {
            results.push(&states.finish(group)?);
        }
        Ok(results)
    }
}

impl Fragment for Evaluator {
    fn evaluate(&self, scan: &mut dyn FnMut(&mut RowCallback<'_>)) -> Option<Bytes> {
        let mut chunk = self.start_chunk();
        // A panic while decoding must neither stop the node nor unwind through the storage scan.
        let mut has_panicked = false;
        scan(&mut |key, value| {
            let added = catch_unwind(AssertUnwindSafe(|| chunk.add(key, value)));
            has_panicked |= added.is_err();
            added.unwrap_or(false)
        });
        if has_panicked {
            return None;
        }
        // This also enforces the node's SQL memory budget.
        run_with_time_limit(|| {
            encode_batch(&self.finish_chunk(chunk, &EvalContext::constant())?, &self.kinds)
        })
        .ok()
    }
}
