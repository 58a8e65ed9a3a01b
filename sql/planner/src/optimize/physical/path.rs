//! Physical plans under construction.

use cairn_sql_expr::Scalar;

use crate::optimize::access::{OrderedNode, RequiredProperties, SortOrder, satisfies_order};
use crate::optimize::columns::{ColumnId, Context, reads_only, substitute};
use crate::optimize::cost::operators::{cost_of_rows, sort_cost};
use crate::plan::physical::{Node, Op};

/// A physical plan with its physical properties. The node refers to columns by position, and the
/// other fields refer to them by id.
#[derive(Clone)]
pub struct Path {
    pub node: Node,
    /// The id of each output column.
    pub columns: Vec<ColumnId>,
    pub order: SortOrder,
    /// Columns that have the same value in every row, and that `order` therefore omits.
    pub constants: Vec<ColumnId>,
}

impl Path {
    /// Creates a path whose rows are in no known order.
    pub fn new(cx: &Context<'_>, op: Op, columns: &[ColumnId], rows: f64, cost: f64) -> Path {
        Path::unordered(Node { op, schema: cx.describe(columns), rows, cost }, columns)
    }

    pub fn unordered(node: Node, columns: &[ColumnId]) -> Path {
        Path { node, columns: columns.to_vec(), order: Vec::new(), constants: Vec::new() }
    }

    pub fn from_scan(scan: OrderedNode, columns: &[ColumnId]) -> Path {
        let OrderedNode { node, mut order, constant_columns } = scan;
        order.iter_mut().for_each(|part| part.key.map_columns(&mut |position| columns[position]));
        let constants = match &node.op {
            Op::TableScan { access, .. } if access.unique => columns.to_vec(),
            _ => constant_columns.into_iter().map(|position| columns[position]).collect(),
        };
        Path { node, columns: columns.to_vec(), order, constants }
    }

    /// Adds an operator that keeps the order and the columns of its input, and appends `appended`.
    /// `op` receives the input node and the ids of the output row. `cost` excludes the input.
    pub fn then(
        mut self,
        cx: &Context<'_>,
        appended: &[ColumnId],
        cost: f64,
        op: impl FnOnce(Box<Node>, &[ColumnId]) -> Op,
    ) -> Path {
        self.columns.extend(appended);
        let (rows, cost) = (self.node.rows, self.node.cost + cost);
        self.node = Node {
            op: op(Box::new(self.node), &self.columns),
            schema: cx.describe(&self.columns),
            rows,
            cost,
        };
        self
    }

    pub fn with_rows(mut self, rows: f64) -> Path {
        self.node.rows = rows;
        self
    }

    pub fn with_order(self, order: &SortOrder) -> Path {
        Path { order: order.clone(), constants: Vec::new(), ..self }
    }

    pub fn is_sorted_by(&self, order: &SortOrder) -> bool {
        satisfies_order(&self.order, &self.constants, order, false)
    }

    /// Returns the cost of the required rows, including a sort if the path lacks the order.
    pub fn cost_for(&self, required: &RequiredProperties) -> f64 {
        match self.is_sorted_by(&required.order) {
            true => cost_of_rows(&self.node, required.limit),
            false => self.node.cost + sort_cost(self.node.rows, required.limit),
        }
    }
}

impl RequiredProperties {
    pub fn first_rows(limit: Option<f64>) -> RequiredProperties {
        RequiredProperties::sorted(Vec::new(), limit)
    }

    pub fn sorted(order: SortOrder, limit: Option<f64>) -> RequiredProperties {
        RequiredProperties { order, limit, sorts_row_keys: false }
    }

    /// Returns the requirement for an input with these columns. If the input cannot provide the
    /// order, the parent sorts all rows, so the limit does not apply either.
    pub fn within(&self, columns: &[ColumnId]) -> RequiredProperties {
        match self.order.iter().all(|part| reads_only(&part.key, columns) && !part.key.is_volatile()) {
            true => self.clone(),
            false => RequiredProperties::default(),
        }
    }

    /// Replaces each reference to `columns[i]` with `values[i]`.
    pub fn substitute(&self, columns: &[ColumnId], values: &[Scalar]) -> RequiredProperties {
        let mut required = self.clone();
        required.order.iter_mut().for_each(|part| part.key = substitute(part.key.clone(), columns, values));
        required
    }
}
