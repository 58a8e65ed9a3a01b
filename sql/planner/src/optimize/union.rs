//! Rule: rows that several accesses find, each once: OR over several indexes, and a table searched for
//! the keys that a subquery returns.

use std::sync::Arc;

use super::access::{Ordered, Wish, conjuncts};
use super::physical::Builder;
use crate::bind::equality;
use crate::catalog::TableDesc;
use crate::expr::Scalar;
use crate::plan::OutputColumn;
use crate::plan::logical::{self, Plan};
use crate::plan::physical::{JoinKind, Node, Op};
use crate::types::{Type, TypeKind};

pub(super) fn column(index: usize, ty: Type) -> Scalar {
    Scalar::Column { index, ty }
}

/// `left = right`, of one type.
pub(super) fn equal(left: Scalar, right: Scalar) -> Option<Scalar> {
    let function = equality(left.ty().kind)?;
    let ty = Type::new(TypeKind::Bool);
    Some(Scalar::Call { function, args: vec![left, right], ty, position: usize::MAX })
}

/// Whether a table is searched, not read through.
pub(super) fn is_search(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { access, .. } => access.is_keyed(),
        Op::LookupJoin { .. } => true,
        Op::Project { input, .. } | Op::Filter { input, .. } | Op::Distinct { input, .. } => is_search(input),
        Op::Append { inputs, .. } => inputs.iter().all(is_search),
        Op::Values { .. } => true,
        _ => false,
    }
}

impl Builder<'_> {
    /// A scan under an OR of which each part has an index of its own: the primary keys that they lead to, each once, and
    /// then the rows.
    pub(super) fn union(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        schema: &[OutputColumn],
        predicates: &[Scalar],
    ) -> Option<Node> {
        let (n, parts) = predicates.iter().enumerate().find_map(|(n, p)| match p {
            Scalar::Or(parts) => Some((n, parts)),
            _ => None,
        })?;
        let key: Vec<usize> = table.indexes[0].positions().collect();
        let mut inputs = Vec::with_capacity(parts.len());
        for part in parts {
            let found = self.keys_of(table, columns, &key, part)?;
            if !is_search(&found) {
                return None;
            }
            inputs.push(found);
        }
        let rows: f64 = inputs.iter().map(|i| i.rows).sum();
        let cost = inputs.iter().map(|i| i.cost).sum::<f64>() + rows * 0.02;
        let keys = inputs[0].schema.clone();
        let append = Node {
            op: Op::Append { inputs, order: Vec::new(), choice: None },
            schema: keys.clone(),
            rows,
            cost,
        };
        let op = Op::Distinct { input: Box::new(append), on: Vec::new() };
        let keys = Node { op, schema: keys, rows, cost };
        // The rows, with their key.
        let (mut all, mut row) = (columns.to_vec(), schema.to_vec());
        let mut on = Vec::new();
        for (i, k) in key.iter().enumerate() {
            let ty = Type::new(table.columns[*k].ty.kind);
            let position = all.iter().position(|c| c == k).unwrap_or_else(|| {
                all.push(*k);
                row.push(OutputColumn { name: table.columns[*k].name.clone(), ty, source: (0, 0) });
                all.len() - 1
            });
            on.push(equal(column(i, ty), column(key.len() + position, ty))?);
        }
        let others = predicates.iter().enumerate().filter(|(i, _)| *i != n);
        on.extend(others.map(|(_, p)| p.clone().shifted(key.len())));
        let scan = Plan { op: logical::Op::Scan { table: table.clone(), columns: all }, schema: row };
        let joined = self.lookup(JoinKind::Inner, &keys, &scan, &on)?;
        Some(behind(joined, key.len(), schema))
    }

    /// The primary keys of rows that fulfil a predicate over a scan's output.
    fn keys_of(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        key: &[usize],
        predicate: &Scalar,
    ) -> Option<Node> {
        // Only what is read: an index may have it all.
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
        let exprs = keys.iter().enumerate().map(|(i, c)| column(i, c.ty)).collect();
        let scan = Plan { op: logical::Op::Scan { table: table.clone(), columns: read }, schema };
        let input = Box::new(scan.filter(predicates));
        let Ordered { node, .. } =
            self.build(Plan { op: logical::Op::Project { input, exprs }, schema: keys }, &Wish::default());
        Some(node)
    }

    /// A semi-join by looking up the rows of the left side for each distinct key of the right one. The keys are equal in
    /// pairs, and nothing else is asked.
    pub(super) fn semi_by_keys(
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
            .map(|(i, l)| equal(column(i, right_keys[i].ty()), l.clone().shifted(width)))
            .collect::<Option<Vec<_>>>()?;
        let joined = self.lookup(JoinKind::Inner, &keys, left, &on)?;
        Some(behind(joined, width, &left.schema))
    }
}

/// The columns of a join behind the first `width`.
pub(super) fn behind(joined: Node, width: usize, schema: &[OutputColumn]) -> Node {
    let exprs = schema.iter().enumerate().map(|(i, c)| column(width + i, c.ty)).collect();
    let (rows, cost) = (joined.rows, joined.cost + joined.rows * 0.0025);
    Node { op: Op::Project { input: Box::new(joined), exprs }, schema: schema.to_vec(), rows, cost }
}
