//! Late materialization for top-N queries.
//!
//! The scan below a top-N sort reads only the columns that the sort and the filter need. The other
//! columns are fetched afterwards by primary key, for the N resulting rows only.

use cairn_sql_catalog::settings::OptimizerRule;

use crate::optimize::access::index_union::{column_ref, drop_leading_columns, equality_expr};
use crate::optimize::join::lookup::Lookup;
use crate::optimize::physical::PhysicalPlanner;
use crate::plan::OutputColumn;
use crate::plan::physical::{Node, Op};

/// Cost of decoding one column value.
const DECODE_COST: f64 = 0.001;
/// Cost of reading a row by its primary key.
const LOOKUP_COST: f64 = 0.1;

impl PhysicalPlanner<'_> {
    /// Rewrites a top-N sort over a scan to fetch columns late, if that is cheaper. The rows and
    /// their order do not change.
    pub(crate) fn late_columns(&self, node: Node) -> Node {
        match node.op {
            Op::Project { input, exprs } => {
                let input = Box::new(self.late_columns(*input));
                Node { op: Op::Project { input, exprs }, ..node }
            }
            Op::Sort { .. } if self.cx.is_enabled(OptimizerRule::LateColumns) => {
                self.rewrite_top_n(&node).unwrap_or(node)
            }
            _ => node,
        }
    }

    fn rewrite_top_n(&self, node: &Node) -> Option<Node> {
        let Op::Sort { input, keys, limit: Some(limit) } = &node.op else { return None };
        let Op::TableScan { table, access, columns, filter, limit: None } = &input.op else { return None };
        // The distinct scan output positions that the sort and the filter need. Primary key columns
        // are added below.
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
        if saved as f64 * input.rows * DECODE_COST <= *limit as f64 * LOOKUP_COST {
            return None;
        }
        let (mut lookup_columns, mut lookup_schema, mut pairs) =
            (columns.clone(), input.schema.clone(), Vec::new());
        for position in table.lookup_index().positions() {
            let column_desc = &table.columns[position];
            let output = OutputColumn { name: column_desc.name.clone(), ty: column_desc.ty, source: (0, 0) };
            let position_of = |read: &mut Vec<usize>, schema: &mut Vec<OutputColumn>| {
                read.iter().position(|c| *c == position).unwrap_or_else(|| {
                    read.push(position);
                    schema.push(output.clone());
                    read.len() - 1
                })
            };
            pairs.push((
                position_of(&mut read, &mut schema),
                position_of(&mut lookup_columns, &mut lookup_schema),
                column_desc.ty,
            ));
        }
        let width = read.len();
        let on = pairs
            .into_iter()
            .map(|(left, right, ty)| equality_expr(column_ref(left, ty), column_ref(width + right, ty)));
        let on = on.collect::<Option<Vec<_>>>()?;
        let position_of =
            |i: usize| needed.iter().position(|n| *n == i).expect("the column was collected above");
        let (mut keys, mut filter) = (keys.clone(), filter.clone());
        keys.iter_mut().for_each(|key| key.expr.map_columns(&mut |i| position_of(i)));
        if let Some(filter) = &mut filter {
            filter.map_columns(&mut |i| position_of(i));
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
        let joined = Lookup::new(self.cx.settings, (table, &lookup_columns), width, &[], &on)?
            .inner_join(sorted, &lookup_schema);
        Some(drop_leading_columns(joined, width, &node.schema))
    }
}
