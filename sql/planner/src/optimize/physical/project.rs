//! Plans projections, and merges them into the operator below where possible.

use cairn_sql_expr::Scalar;

use super::{Path, PhysicalPlanner};
use crate::optimize::access::{OrderedColumn, is_same_sort_key};
use crate::optimize::columns::{ColumnId, all_to_positions, as_column, reads_only, to_positions};
use crate::optimize::cost::operators::{CPU_OPERATOR_COST, CPU_TUPLE_COST};
use crate::plan::OutputColumn;
use crate::plan::physical::{Node, Op};

impl PhysicalPlanner<'_> {
    /// Returns a path with exactly these columns, in this order.
    pub fn select(&self, input: Path, columns: &[ColumnId]) -> Path {
        if input.columns == columns {
            input
        } else {
            self.project(input, &self.cx.references(columns), columns)
        }
    }

    /// Computes each of `columns` with the corresponding expression.
    pub fn project(&self, input: Path, exprs: &[Scalar], columns: &[ColumnId]) -> Path {
        let Path { node, columns: row, order, constants } = input;
        let rename = |part: OrderedColumn| match exprs.iter().position(|e| is_same_sort_key(e, &part.key)) {
            Some(n) => OrderedColumn { key: self.cx.reference(columns[n]), ..part },
            None => part,
        };
        let node = project_node(node, all_to_positions(exprs, &row), self.cx.describe(columns));
        Path { node, columns: columns.to_vec(), order: order.into_iter().map(rename).collect(), constants }
    }
}

/// Adds a projection to a node. The expressions refer to its columns by position.
pub fn project_node(mut node: Node, mut exprs: Vec<Scalar>, schema: Vec<OutputColumn>) -> Node {
    let wanted = plain_columns(&exprs);
    if wanted.as_ref().is_some_and(|wanted| wanted.iter().copied().eq(0..node.schema.len())) {
        return Node { schema, ..node };
    }
    let wanted = wanted.filter(|wanted| wanted.iter().enumerate().all(|(n, i)| !wanted[..n].contains(i)));
    match (&mut node.op, wanted) {
        (Op::TableScan { columns, filter, .. }, Some(wanted))
            if filter.iter().all(|f| reads_only(f, &wanted)) =>
        {
            *filter = filter.as_ref().map(|filter| to_positions(filter, &wanted));
            *columns = wanted.iter().map(|i| columns[*i]).collect();
            return Node { schema, ..node };
        }
        (Op::Project { exprs: inner, .. }, Some(wanted))
            if plain_columns(inner).is_none() && !inner.iter().any(Scalar::is_volatile) =>
        {
            *inner = wanted.iter().map(|i| inner[*i].clone()).collect();
            return Node { schema, ..node };
        }
        (Op::Values { rows }, _) if matches!(rows.as_slice(), [row] if row.is_empty()) => {
            return Node { op: Op::Values { rows: vec![exprs] }, schema, rows: 1.0, cost: CPU_TUPLE_COST };
        }
        _ => {}
    }
    match node.op {
        Op::Project { input, exprs: inner } if plain_columns(&inner).is_some() => {
            exprs.iter_mut().for_each(|expr| expr.substitute(&inner));
            project_node(*input, exprs, schema)
        }
        _ => {
            let computed = exprs.iter().filter(|expr| as_column(expr).is_none()).count();
            let (rows, cost) = (node.rows, node.cost + node.rows * CPU_OPERATOR_COST * computed as f64);
            Node { op: Op::Project { input: Box::new(node), exprs }, schema, rows, cost }
        }
    }
}

fn plain_columns(exprs: &[Scalar]) -> Option<Vec<usize>> {
    exprs.iter().map(as_column).collect()
}
