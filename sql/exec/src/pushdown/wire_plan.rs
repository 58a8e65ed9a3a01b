//! The encoding of fragments. An operator that has none keeps its subtree on the gateway.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::{TableDesc, codec};
use cairn_sql_expr::func::{Comparison, lookup_aggregate};
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_planner::plan::physical::{AccessPath, JoinKind, KeyCondition, Node, Op, SortKey, children};
use cairn_txn::fragment::MAX_FRAGMENT_BYTES;
use prost::Message;

use super::aggregate::{FirstStage, PartialAggregate};
use super::fragment::{Fragment, new_node};
use crate::proto::{
    KeyOp, NodeOp, WireAggregate, WireExpr, WireFragment, WireFunction, WireKeyCondition, WireNode,
    WireSortKey, WireTableAccess, WireType,
};

/// Maximum height of a fragment. It bounds the stack that a shared thread needs.
const MAX_HEIGHT: usize = 16;

/// A value is sent as its position in these lists.
const JOIN_KINDS: [JoinKind; 6] =
    [JoinKind::Inner, JoinKind::Left, JoinKind::Right, JoinKind::Full, JoinKind::Semi, JoinKind::Anti];
const COMPARISONS: [Comparison; 6] =
    [Comparison::Eq, Comparison::Ne, Comparison::Lt, Comparison::Le, Comparison::Gt, Comparison::Ge];

impl Fragment {
    /// Returns `None` if the fragment needs the session or is too large.
    pub(super) fn encode(&self, eval: &EvalContext) -> Option<Bytes> {
        let aggregate = |call: &PartialAggregate| {
            Some(WireAggregate {
                function: WireFunction::new(call.function.name, call.function.args),
                args: WireExpr::from_all(&call.args, eval)?,
                filter: WireExpr::from_all(call.filter.as_slice(), eval)?.pop(),
                ty: WireType::new(call.ty)?,
            })
        };
        self.kinds().into_iter().try_for_each(|kind| WireType::new(kind.into()).map(drop))?;
        let (keys, calls) =
            self.first_stage.as_ref().map_or((&[][..], &[][..]), |stage| (&stage.keys, &stage.calls));
        let fragment = WireFragment {
            root: WireNode::new(&self.root, eval, true, MAX_HEIGHT)?,
            colocated: self.colocated.iter().map(|number| *number as u32).collect(),
            is_grouped: self.first_stage.is_some(),
            keys: WireExpr::from_all(keys, eval)?,
            aggregates: calls.iter().map(aggregate).collect::<Option<_>>()?,
            buckets_per_pass: self.buckets_per_pass as u32,
            loads_values: self.loads_values,
            is_instrumented: self.is_instrumented,
        };
        (fragment.encoded_len() <= MAX_FRAGMENT_BYTES).then(|| fragment.encode_to_vec().into())
    }

    /// Returns `None` if the fragment is malformed, or uses something that this binary lacks.
    pub(super) fn decode(bytes: &[u8]) -> Option<Fragment> {
        let fragment = WireFragment::decode(bytes).ok()?;
        let aggregate = |call: &WireAggregate| {
            let mut overloads = lookup_aggregate(&call.function.name).iter().copied();
            Some(PartialAggregate {
                function: overloads.find(|function| call.function.has_args(function.args))?,
                args: WireExpr::to_scalars(&call.args)?,
                filter: WireExpr::to_scalars(call.filter.as_slice())?.pop(),
                ty: call.ty.to_type()?,
            })
        };
        let calls = fragment.aggregates.iter().map(aggregate).collect::<Option<_>>()?;
        let first_stage = FirstStage { keys: WireExpr::to_scalars(&fragment.keys)?, calls };
        Some(Fragment {
            root: fragment.root.to_node()?,
            colocated: fragment.colocated.iter().map(|number| *number as usize).collect(),
            first_stage: fragment.is_grouped.then_some(first_stage),
            buckets_per_pass: fragment.buckets_per_pass as usize,
            loads_values: fragment.loads_values,
            is_instrumented: fragment.is_instrumented,
        })
    }
}

impl WireNode {
    /// `has_driving_scan` is true if the first scan of the subtree is the driving one.
    fn new(node: &Node, eval: &EvalContext, has_driving_scan: bool, height: usize) -> Option<WireNode> {
        let mut wire = WireNode { rows: node.rows, cost: node.cost, ..WireNode::default() };
        let join_kind = |kind: &JoinKind| Some(JOIN_KINDS.iter().position(|other| other == kind)? as u32);
        let (op, condition) = match &node.op {
            Op::TableScan { table, access, columns, filter, .. } => {
                // The request has the spans of the driving scan.
                let access = if has_driving_scan { &AccessPath::whole_index(access.index) } else { access };
                wire.access = Some(WireTableAccess::new(table, access, columns, eval)?);
                (NodeOp::Scan, filter.as_ref())
            }
            Op::Filter { predicate, .. } => (NodeOp::Filter, Some(predicate)),
            Op::Project { exprs, .. } => {
                wire.exprs = WireExpr::from_all(exprs, eval)?;
                (NodeOp::Project, None)
            }
            Op::HashJoin { kind, left_keys, right_keys, residual, keeps_order: false, .. } => {
                wire.join_kind = join_kind(kind)?;
                wire.exprs = WireExpr::from_all(&[&left_keys[..], right_keys].concat(), eval)?;
                (NodeOp::HashJoin, residual.as_ref())
            }
            Op::LookupJoin { kind, table, access, columns, residual, .. } => {
                wire.join_kind = join_kind(kind)?;
                wire.access = Some(WireTableAccess::new(table, access, columns, eval)?);
                (NodeOp::LookupJoin, residual.as_ref())
            }
            // Only the root may sort, because the gateway sorts again.
            Op::Sort { keys, limit: Some(limit), .. } if height == MAX_HEIGHT => {
                for SortKey { expr, descending, nulls_first } in keys {
                    let value = WireExpr::new(expr, eval)?;
                    wire.sort_keys.push(WireSortKey {
                        value,
                        descending: *descending,
                        nulls_first: *nulls_first,
                    });
                }
                wire.limit = *limit;
                (NodeOp::TopN, None)
            }
            _ => return None,
        };
        wire.op = op.into();
        wire.condition =
            condition.map_or(Some(None), |condition| WireExpr::new(condition, eval).map(Some))?;
        for (position, input) in children(node).into_iter().enumerate() {
            wire.inputs.push(WireNode::new(
                input,
                eval,
                has_driving_scan && position == 0,
                height.checked_sub(1)?,
            )?);
        }
        Some(wire)
    }

    fn to_node(&self) -> Option<Node> {
        let input = |position: usize| Some(Box::new(self.inputs.get(position)?.to_node()?));
        let condition = WireExpr::to_scalars(self.condition.as_slice())?.pop();
        let (mut exprs, kind) =
            (WireExpr::to_scalars(&self.exprs)?, *JOIN_KINDS.get(self.join_kind as usize)?);
        let op = match NodeOp::try_from(self.op).ok()? {
            NodeOp::Scan => {
                let (table, access, columns) = self.access.as_ref()?.to_access()?;
                Op::TableScan { table, access, columns, filter: condition, limit: None }
            }
            NodeOp::Filter => Op::Filter { input: input(0)?, predicate: condition? },
            NodeOp::Project => Op::Project { input: input(0)?, exprs },
            NodeOp::HashJoin => {
                let right_keys = exprs.split_off(exprs.len() / 2);
                Op::HashJoin {
                    kind,
                    left: input(0)?,
                    right: input(1)?,
                    left_keys: exprs,
                    right_keys,
                    keeps_order: false,
                    residual: condition,
                }
            }
            NodeOp::LookupJoin => {
                let (table, access, columns) = self.access.as_ref()?.to_access()?;
                Op::LookupJoin { kind, left: input(0)?, table, access, columns, residual: condition }
            }
            NodeOp::TopN => {
                let key = |key: &WireSortKey| {
                    Some(SortKey {
                        expr: key.value.to_scalar()?,
                        descending: key.descending,
                        nulls_first: key.nulls_first,
                    })
                };
                let keys = self.sort_keys.iter().map(key).collect::<Option<_>>()?;
                Op::Sort { input: input(0)?, keys, limit: Some(self.limit) }
            }
        };
        Some(Node { rows: self.rows, cost: self.cost, ..new_node(op) })
    }
}

impl WireTableAccess {
    fn new(
        table: &TableDesc,
        access: &AccessPath,
        columns: &[usize],
        eval: &EvalContext,
    ) -> Option<WireTableAccess> {
        // The leaseholder's catalog may be older or newer than the plan, so send the layout.
        let indexes = std::iter::once(0).chain((access.index > 0).then_some(access.index));
        let mut layout = TableDesc {
            header: table.header.clone(),
            columns: table.columns.clone(),
            dropped: table.dropped.clone(),
            next_attnum: table.next_attnum,
            options: table.options.clone(),
            buckets_inverted_indexes: table.buckets_inverted_indexes,
            indexes: indexes.map(|index| table.indexes[index].clone()).collect(),
            ..TableDesc::default()
        };
        // Decoding rows needs none of these.
        layout.header.grants.clear();
        layout.header.comments.clear();
        layout.columns.iter_mut().for_each(|column| column.not_null_constraint = None);
        let condition = |condition: &KeyCondition| {
            let one = std::slice::from_ref;
            let (op, column, values, comparison): (_, _, &[Scalar], _) = match condition {
                KeyCondition::Compare { column, comparison, value } => {
                    (KeyOp::Compare, column, one(value), *comparison)
                }
                KeyCondition::OneOf { column, values } => (KeyOp::OneOf, column, values, Comparison::Eq),
                KeyCondition::OneOfArray { column, array } => {
                    (KeyOp::OneOfArray, column, one(array), Comparison::Eq)
                }
                KeyCondition::Null { column, negated: false } => (KeyOp::IsNull, column, &[], Comparison::Eq),
                KeyCondition::Null { column, negated: true } => {
                    (KeyOp::IsNotNull, column, &[], Comparison::Eq)
                }
                _ => return None,
            };
            Some(WireKeyCondition {
                op: op.into(),
                column: *column as u32,
                values: WireExpr::from_all(values, eval)?,
                comparison: COMPARISONS.iter().position(|other| *other == comparison)? as u32,
            })
        };
        Some(WireTableAccess {
            table: codec::encode(&layout.into()).ok()?,
            columns: columns.iter().map(|column| *column as u32).collect(),
            prefix: WireExpr::from_all(&access.prefix, eval)?,
            conditions: access.conditions.iter().map(condition).collect::<Option<_>>()?,
            may_widen: access.may_widen,
            is_unique: access.unique,
            buckets: access.buckets.as_deref().and_then(condition),
        })
    }

    fn to_access(&self) -> Option<(Arc<TableDesc>, AccessPath, Vec<usize>)> {
        let table = codec::decode_unregistered(&self.table).ok()?.as_table()?.clone();
        let condition = |wire: &WireKeyCondition| {
            let (column, mut values) = (wire.column as usize, WireExpr::to_scalars(&wire.values)?);
            let comparison = *COMPARISONS.get(wire.comparison as usize)?;
            Some(match KeyOp::try_from(wire.op).ok()? {
                KeyOp::Compare => KeyCondition::Compare { column, comparison, value: values.pop()? },
                KeyOp::OneOf => KeyCondition::OneOf { column, values },
                KeyOp::OneOfArray => KeyCondition::OneOfArray { column, array: values.pop()? },
                op @ (KeyOp::IsNull | KeyOp::IsNotNull) => {
                    KeyCondition::Null { column, negated: op == KeyOp::IsNotNull }
                }
            })
        };
        let access = AccessPath {
            prefix: WireExpr::to_scalars(&self.prefix)?,
            conditions: self.conditions.iter().map(condition).collect::<Option<_>>()?,
            may_widen: self.may_widen,
            unique: self.is_unique,
            buckets: self.buckets.as_ref().and_then(condition).map(Box::new),
            ..AccessPath::whole_index(table.indexes.len().checked_sub(1)?)
        };
        Some((table, access, self.columns.iter().map(|column| *column as usize).collect()))
    }
}
