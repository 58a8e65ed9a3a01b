//! Rule: of the first rows of a sort, columns that neither it nor its filter needs are read once it is known which rows
//! these are, by their primary key.

use super::physical::Builder;
use super::union::{behind, column, equal};
use crate::plan::OutputColumn;
use crate::plan::logical::{self, Plan};
use crate::plan::physical::{JoinKind, Node, Op};

/// Cost of decoding a column.
const DECODE: f64 = 0.001;
/// Cost of reading a row by its primary key.
const LOOKUP: f64 = 0.1;

impl Builder<'_> {
    /// The same rows in the same order as those of `node`, with fewer columns read where that is cheaper.
    pub(super) fn late_columns(&self, node: Node) -> Node {
        match node.op {
            Op::Project { input, exprs } => {
                let input = Box::new(self.late_columns(*input));
                Node { op: Op::Project { input, exprs }, ..node }
            }
            Op::Sort { .. } => self.sorted_late(&node).unwrap_or(node),
            _ => node,
        }
    }

    fn sorted_late(&self, node: &Node) -> Option<Node> {
        let Op::Sort { input, keys, limit: Some(limit) } = &node.op else { return None };
        let Op::TableScan { table, access, columns, filter, limit: None } = &input.op else { return None };
        // Positions in the scan's output that are needed, each once; columns of the primary key may not be among them.
        let mut needed: Vec<usize> = Vec::new();
        let mut need = |i: usize| {
            if !needed.contains(&i) {
                needed.push(i);
            }
        };
        keys.iter().for_each(|key| key.expr.for_each_column(&mut need));
        if let Some(filter) = filter {
            filter.for_each_column(&mut need);
        }
        let mut read: Vec<usize> = needed.iter().map(|i| columns[*i]).collect();
        let mut schema: Vec<OutputColumn> = needed.iter().map(|i| input.schema[*i].clone()).collect();
        let saved = columns.len().checked_sub(read.len())?;
        if saved as f64 * input.rows * DECODE <= *limit as f64 * LOOKUP {
            return None;
        }
        let (mut all, mut row, mut pairs) = (columns.clone(), input.schema.clone(), Vec::new());
        for position in table.indexes[0].positions() {
            let described = &table.columns[position];
            let output = OutputColumn { name: described.name.clone(), ty: described.ty, source: (0, 0) };
            let place = |read: &mut Vec<usize>, schema: &mut Vec<OutputColumn>| {
                read.iter().position(|c| *c == position).unwrap_or_else(|| {
                    read.push(position);
                    schema.push(output.clone());
                    read.len() - 1
                })
            };
            pairs.push((place(&mut read, &mut schema), place(&mut all, &mut row), described.ty));
        }
        let width = read.len();
        let on =
            pairs.into_iter().map(|(left, right, ty)| equal(column(left, ty), column(width + right, ty)));
        let on = on.collect::<Option<Vec<_>>>()?;
        let place = |i: usize| needed.iter().position(|n| *n == i).expect("it is needed");
        let (mut keys, mut filter) = (keys.clone(), filter.clone());
        keys.iter_mut().for_each(|key| key.expr.map_columns(&mut |i| place(i)));
        if let Some(filter) = &mut filter {
            filter.map_columns(&mut |i| place(i));
        }
        let op = Op::TableScan {
            table: table.clone(),
            access: access.clone(),
            columns: read,
            filter,
            limit: None,
        };
        let scan = Node { op, schema: schema.clone(), rows: input.rows, cost: input.cost };
        let op = Op::Sort { input: Box::new(scan), keys, limit: Some(*limit) };
        let sorted = Node { op, schema, rows: (*limit as f64).min(node.rows), cost: node.cost };
        let rows = Plan { op: logical::Op::Scan { table: table.clone(), columns: all }, schema: row };
        let joined = self.lookup(JoinKind::Inner, &sorted, &rows, &on)?;
        Some(behind(joined, width, &node.schema))
    }
}
