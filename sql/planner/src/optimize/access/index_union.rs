//! Plans that collect keys, deduplicate them, and then look up the rows.
//!
//! This covers an OR whose branches use different indexes (like PostgreSQL's BitmapOr), and a
//! semi-join that is driven by the keys of its subquery.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Type, TypeKind};

use super::{OrderedNode, RequiredProperties, conjuncts};
use crate::bind::equality_operator;
use crate::optimize::physical::PhysicalPlanner;
use crate::plan::OutputColumn;
use crate::plan::logical::{self, Plan};
use crate::plan::physical::{JoinKind, Node, Op};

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
pub(crate) fn avoids_full_scan(node: &Node) -> bool {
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
        let (n, branches) = predicates.iter().enumerate().find_map(|(n, p)| match p {
            Scalar::Or(branches) => Some((n, branches)),
            _ => None,
        })?;
        let key: Vec<usize> = table.indexes[0].positions().collect();
        let mut inputs = Vec::with_capacity(branches.len());
        for branch in branches {
            let branch_scan = self.primary_key_scan(table, columns, &key, branch)?;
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
        let scan = Plan { op: logical::Op::Scan { table: table.clone(), columns: all }, schema: row };
        let joined = self.lookup_join(JoinKind::Inner, &keys, &scan, &on)?;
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
        let scan = Plan { op: logical::Op::Scan { table: table.clone(), columns: read }, schema };
        let input = Box::new(scan.filter(predicates));
        let OrderedNode { node, .. } = self.build(
            Plan { op: logical::Op::Project { input, exprs }, schema: keys },
            &RequiredProperties::default(),
        );
        Some(node)
    }

    /// Plans a semi-join in reverse: looks up the left rows for each distinct key of the right
    /// side. The join must have only equality conditions.
    pub(crate) fn reversed_semi_join(
        &self,
        left: &Plan,
        right: &Node,
        left_keys: &[Scalar],
        right_keys: &[Scalar],
    ) -> Option<Node> {
        let name =
            |i: usize| OutputColumn { name: format!("key{i}"), ty: right_keys[i].ty(), source: (0, 0) };
        let schema: Vec<OutputColumn> = (0..right_keys.len()).map(name).collect();
        let (rows, cost) = (right.rows, right.cost + right.rows * 0.01);
        let op = Op::Project { input: Box::new(right.clone()), exprs: right_keys.to_vec() };
        let keys = Node { op, schema: schema.clone(), rows, cost };
        let op = Op::Distinct { input: Box::new(keys), on: Vec::new() };
        let keys = Node { op, schema, rows, cost: cost + rows * 0.01 };
        let width = right_keys.len();
        let on = left_keys
            .iter()
            .enumerate()
            .map(|(i, l)| equality_expr(column_ref(i, right_keys[i].ty()), l.clone().shifted(width)))
            .collect::<Option<Vec<_>>>()?;
        let joined = self.lookup_join(JoinKind::Inner, &keys, left, &on)?;
        Some(drop_leading_columns(joined, width, &left.schema))
    }
}

/// Adds a projection that drops the first `width` columns of a join.
pub(crate) fn drop_leading_columns(joined: Node, width: usize, schema: &[OutputColumn]) -> Node {
    let exprs = schema.iter().enumerate().map(|(i, c)| column_ref(width + i, c.ty)).collect();
    let (rows, cost) = (joined.rows, joined.cost + joined.rows * 0.0025);
    Node { op: Op::Project { input: Box::new(joined), exprs }, schema: schema.to_vec(), rows, cost }
}
