//! Plans an OR whose branches use different indexes (like PostgreSQL's BitmapOr). The plan collects
//! primary keys, deduplicates them, and then looks up the rows.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Type, TypeKind};

use super::{RequiredProperties, best_scan, conjuncts};
use crate::bind::equality_operator;
use crate::optimize::join::lookup::Lookup;
use crate::optimize::physical::{PhysicalPlanner, project_node};
use crate::plan::OutputColumn;
use crate::plan::physical::{Node, Op};

pub(crate) fn column_ref(index: usize, ty: Type) -> Scalar {
    Scalar::Column { index, ty }
}

/// Builds `left = right` for operands of the same type.
pub(crate) fn equality_expr(left: Scalar, right: Scalar) -> Option<Scalar> {
    let function = equality_operator(left.ty().kind)?;
    let ty = Type::new(TypeKind::Bool);
    Some(Scalar::Call { function, args: vec![left, right], ty, position: usize::MAX })
}

/// Returns true if a plan reads its tables only through key conditions, without a full scan.
fn avoids_full_scan(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { access, .. } => access.is_keyed(),
        Op::LookupJoin { .. } => true,
        Op::Project { input, .. } | Op::Filter { input, .. } | Op::Distinct { input, .. } => {
            avoids_full_scan(input)
        }
        Op::Append { inputs, .. } => inputs.iter().all(avoids_full_scan),
        Op::Values { .. } => true,
        _ => false,
    }
}

impl PhysicalPlanner<'_> {
    /// Plans a scan with an OR predicate whose branches can each use an index. It collects the
    /// distinct primary keys from all branches and then fetches the rows.
    pub(crate) fn index_union(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        schema: &[OutputColumn],
        predicates: &[Scalar],
    ) -> Option<Node> {
        let plans = (0..predicates.len())
            .filter_map(|n| self.union_of_branches(table, columns, schema, predicates, n));
        plans.min_by(|a, b| a.cost.total_cmp(&b.cost))
    }

    /// Plans an index union for predicate `n`, with the other predicates as a filter.
    fn union_of_branches(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        schema: &[OutputColumn],
        predicates: &[Scalar],
        n: usize,
    ) -> Option<Node> {
        let Scalar::Or(branches) = &predicates[n] else { return None };
        let key: Vec<usize> = table.lookup_index().positions().collect();
        // Each branch needs the condition that selects the buckets.
        let (row, is_bound) = (super::TableColumns { table, columns, offset: 0 }, &super::is_scan_constant);
        let tenant = super::buckets::find_condition(&row, 0, predicates, is_bound, self.cx.settings)
            .map(|found| &predicates[found.predicate])
            .filter(|predicate| !matches!(predicate, Scalar::Or(_)));
        let mut inputs = Vec::with_capacity(branches.len());
        for branch in branches {
            let branch = Scalar::And(tenant.into_iter().chain([branch]).cloned().collect());
            let branch_scan = self.primary_key_scan(table, columns, &key, &branch)?;
            if !avoids_full_scan(&branch_scan) {
                return None;
            }
            inputs.push(branch_scan);
        }
        let rows: f64 = inputs.iter().map(|i| i.rows).sum();
        let cost = inputs.iter().map(|i| i.cost).sum::<f64>() + rows * 0.02;
        let keys = inputs[0].schema.clone();
        let append = Node {
            op: Op::Append { inputs, order: Vec::new(), pruning: None },
            schema: keys.clone(),
            rows,
            cost,
        };
        let op = Op::Distinct { input: Box::new(append), on: Vec::new() };
        let keys = Node { op, schema: keys, rows, cost };
        // The row lookup must also output the primary key columns.
        let (mut all, mut row) = (columns.to_vec(), schema.to_vec());
        let mut on = Vec::new();
        for (i, k) in key.iter().enumerate() {
            let ty = Type::new(table.columns[*k].ty.kind);
            let position = all.iter().position(|c| c == k).unwrap_or_else(|| {
                all.push(*k);
                row.push(OutputColumn { name: table.columns[*k].name.clone(), ty, source: (0, 0) });
                all.len() - 1
            });
            on.push(equality_expr(column_ref(i, ty), column_ref(key.len() + position, ty))?);
        }
        let others = predicates.iter().enumerate().filter(|(i, _)| *i != n);
        on.extend(others.map(|(_, p)| p.clone().shifted(key.len())));
        let joined =
            Lookup::new(self.cx.settings, (table, &all), key.len(), &[], &on)?.inner_join(keys, &row);
        Some(drop_leading_columns(joined, key.len(), schema))
    }

    /// Plans a scan that returns the primary keys of the rows that satisfy `predicate`, which
    /// refers to `columns`.
    fn primary_key_scan(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        key: &[usize],
        predicate: &Scalar,
    ) -> Option<Node> {
        // Read only the necessary columns, so that an index may cover them.
        let mut read = key.to_vec();
        let mut predicate = predicate.clone();
        predicate.map_columns(&mut |i| {
            read.iter().position(|c| *c == columns[i]).unwrap_or_else(|| {
                read.push(columns[i]);
                read.len() - 1
            })
        });
        let describe = |c: &usize| {
            let column = table.columns.get(*c)?;
            Some(OutputColumn { name: column.name.clone(), ty: column.ty, source: (0, 0) })
        };
        let schema: Vec<OutputColumn> = read.iter().map(describe).collect::<Option<_>>()?;
        let predicates = conjuncts(vec![predicate]);
        let keys = schema[..key.len()].to_vec();
        let exprs = keys.iter().enumerate().map(|(i, c)| column_ref(i, c.ty)).collect();
        let union = self.index_union(table, &read, &schema, &predicates);
        let scan =
            best_scan(table, &read, &schema, predicates, &RequiredProperties::default(), self.cx.settings)
                .node;
        Some(project_node(union.filter(|union| union.cost < scan.cost).unwrap_or(scan), exprs, keys))
    }
}

/// Adds a projection that drops the first `width` columns of a join.
pub(crate) fn drop_leading_columns(joined: Node, width: usize, schema: &[OutputColumn]) -> Node {
    let exprs = schema.iter().enumerate().map(|(i, c)| column_ref(width + i, c.ty)).collect();
    let (rows, cost) = (joined.rows, joined.cost + joined.rows * 0.0025);
    Node { op: Op::Project { input: Box::new(joined), exprs }, schema: schema.to_vec(), rows, cost }
}
