//! What statements may do with system columns whose values differ in kind from PostgreSQL's.
//!
//! `xmin` is unordered, so a statement that depends on its order is rejected.
//!
//! Clients divide a table by comparing `ctid` with page addresses, up to a number of pages that
//! they take from `relpages` or the table's size. Cairn's `ctid`s are spread far beyond that
//! number, so in a comparison with the start or end of a page, every row counts as being on page 0.
//! A bound inside a page selects particular rows, and a statement that also uses the values of
//! `ctid` could show the contradiction. Those comparisons fail if the two answers differ for a row.

use std::collections::BTreeSet;

use cairn_sql_catalog::ctid::{COMPARE_TIDS, CtidExpr, IS_PAGE_BOUND, IS_TABLE_BOUND, row_address};
use cairn_sql_catalog::system;
use cairn_sql_catalog::tree::{
    COMMIT_TIMESTAMP_ATTNUM, CTID_ATTNUM, Cte, Expr, Form, Function, Id, Node, Query, Source, Statement,
    XMIN_ATTNUM,
};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Builtin, Comparison, function_by_oid, routine_by_oid};
use cairn_sql_types::{Datum, Result, SqlError, TypeKind};

use super::hoist::suspends;
use super::scalar::{builtin_of, int4};
use super::{Level, Planner};
use crate::bind::expr::system_column::INCREMENTAL_READ_HINT;

/// The system columns that a statement reads.
#[derive(Default)]
pub(super) struct SystemColumnUse {
    /// The number of references to `ctid`, and of those that are an operand of an ordering.
    ctids: usize,
    ordered_ctids: usize,
    /// The FROM items whose commit timestamp is read, and any others with the same ids.
    pub commit_timestamps: BTreeSet<Id>,
}

impl Planner<'_> {
    /// Examines the rewritten tree before it is lowered. Fails with 0A000 if it depends on the
    /// order of `xmin` or on the page number in a `ctid`.
    pub(crate) fn find_system_columns(&mut self, root: Node<'_>) -> Result<()> {
        let (used, mut has_xmin) = (&mut self.system_columns, false);
        // The id of each OLD of RETURNING, with that of its table.
        let mut old_rows: Vec<(Id, Id)> = Vec::new();
        root.walk(&mut |node| {
            if let Node::Statement(Statement::Modify(modify)) = node {
                old_rows.extend(modify.versions[0].as_ref().map(|old| (old.id, modify.relation.id)));
            }
            let Node::Expr(expr) = node else { return true };
            match expr.form {
                Form::Column(_, CTID_ATTNUM) => used.ctids += 1,
                Form::Column(_, XMIN_ATTNUM) => has_xmin = true,
                Form::Column(id, COMMIT_TIMESTAMP_ATTNUM) => {
                    let tables = old_rows.iter().filter(|(old, _)| *old == id).map(|(_, table)| *table);
                    used.commit_timestamps.extend(tables.chain([id]));
                }
                Form::Call(_)
                    if expr.args.iter().any(is_ctid) && builtin_of(expr).is_some_and(is_ordering) =>
                {
                    used.ordered_ctids += 1;
                }
                _ => {}
            }
            true
        });
        if has_xmin || used.ctids > 0 {
            Origins::default().check(root)?;
        }
        Ok(())
    }

    /// Returns true if a call orders TIDs, and one of them may be a `ctid`.
    pub(super) fn orders_ctids(&self, function: &Builtin, call: &Expr) -> bool {
        function.args.first() == Some(&TypeKind::Tid)
            && is_ordering(function)
            && (self.system_columns.ctids > 0 || call.args.iter().any(is_ctid))
            && !call.args.iter().all(is_ctid)
    }

    /// Lowers a call for which [`Planner::orders_ctids`] holds.
    pub(super) fn ctid_ordering(&mut self, function: &'static Builtin, call: &Expr) -> Result<Scalar> {
        let operands = self.scalars(&call.args)?;
        let order = self.call_internal(&COMPARE_TIDS, operands.clone())?;
        let by_value = self.operator(order, function.symbol, int4(0))?;
        let Some(side) = (0..2).find(|side| self.is_present_ctid(&call.args[*side], &operands[*side])) else {
            return Ok(by_value);
        };
        let bound = operands[1 - side].clone();
        if bound.is_volatile() || suspends(&bound) {
            return Ok(by_value);
        }
        let SystemColumnUse { ctids, ordered_ctids, .. } = self.system_columns;
        let test = if ctids > 0 && ctids == ordered_ctids { &IS_PAGE_BOUND } else { &IS_TABLE_BOUND };
        let is_upper = matches!(function.comparison(), Some(Comparison::Ge | Comparison::Lt)) == (side == 0);
        let is_upper = Scalar::constant(Datum::Bool(is_upper), TypeKind::Bool);
        let (is_address, mut operands) = (self.call_internal(test, vec![bound, is_upper])?, operands);
        operands[side] = row_address();
        let by_address = self.call_internal(function, operands)?;
        Ok(match is_address {
            Scalar::Const { value: Datum::Bool(true), .. } => by_address,
            Scalar::Const { .. } => by_value,
            _ => Scalar::Case {
                whens: vec![(is_address, by_address)],
                otherwise: Some(Box::new(by_value)),
                ty: TypeKind::Bool.into(),
            },
        })
    }

    /// Returns true if `expr`, lowered as `value`, is the `ctid` of a row that always exists.
    fn is_present_ctid(&self, expr: &Expr, value: &Scalar) -> bool {
        let Form::Column(id, CTID_ATTNUM) = expr.plain().form else { return false };
        // Grouping replaces the key, and may set it to NULL.
        let is_scanned = |level: &Level| {
            level.computed.is_empty() && level.rows.iter().any(|row| row.id == id && !row.is_nullable())
        };
        (CtidExpr::of(value).is_some() || matches!(value, Scalar::Column { .. }))
            && self.levels.last().is_some_and(is_scanned)
    }
}

pub(super) fn is_ctid(expr: &Expr) -> bool {
    matches!(expr.plain().form, Form::Column(_, CTID_ATTNUM))
}

fn is_ordering(function: &Builtin) -> bool {
    function.comparison().is_some_and(|comparison| !matches!(comparison, Comparison::Eq | Comparison::Ne))
}

/// The system column from which a value is derived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Ctid,
    Xmin,
    CatalogXmin,
}

/// The origin of each column of a query or FROM item.
type Columns = Vec<Option<Origin>>;

/// Traces values back to system columns, through casts, arithmetic, subqueries, views and CTEs.
#[derive(Default)]
struct Origins {
    /// The FROM items and CTEs in scope, innermost last. `None` stands for a system catalog.
    scope: Vec<(Id, Option<Columns>)>,
}

impl Origins {
    /// Checks a node and all below it, and returns the origins of the columns that it produces.
    fn check(&mut self, node: Node<'_>) -> Result<Columns> {
        let ctes: &[Cte] = match node {
            Node::Query(query) => &query.with,
            Node::Statement(Statement::Modify(modify)) => &modify.with,
            _ => &[],
        };
        let (outer, mut ctes, mut children) = (self.scope.len(), ctes.iter(), Vec::new());
        node.for_each_child(&mut |child| children.push(child));
        // The columns of the queries directly below, such as the operands of a UNION.
        let mut columns = Columns::new();
        for child in children {
            let below = self.check(child)?;
            match child {
                Node::Statement(_) => self.scope.extend(ctes.next().map(|cte| (cte.id, Some(below)))),
                Node::Query(_) => {
                    columns.resize(columns.len().max(below.len()), None);
                    columns.iter_mut().zip(below).for_each(|(own, other)| *own = own.or(other));
                }
                _ => {}
            }
        }
        match node {
            Node::Relation(relation) => {
                let columns = match relation.source {
                    Source::Table { oid, .. } if system::by_oid(oid).is_some() => None,
                    Source::Cte(cte) => self.find(cte).cloned().unwrap_or(Some(columns)),
                    _ => Some(columns),
                };
                self.scope.push((relation.id, columns));
                return Ok(Columns::new());
            }
            Node::From(_) => return Ok(Columns::new()),
            Node::Expr(expr) => self.check_expr(expr)?,
            Node::Query(query) => {
                if let Some(select) = query.select() {
                    columns = select.items.iter().map(|item| self.origin(item)).collect();
                }
                self.check_order(query, &columns)?;
            }
            Node::Statement(Statement::Modify(modify)) => {
                columns = modify.returning.iter().map(|item| self.origin(item)).collect();
            }
            Node::Statement(_) => {}
        }
        self.scope.truncate(outer);
        Ok(columns)
    }

    fn check_expr(&self, expr: &Expr) -> Result<()> {
        let has_ctid = |exprs: &[Expr]| exprs.iter().any(|expr| self.origin(expr) == Some(Origin::Ctid));
        if expr.ty.kind == TypeKind::Point && self.origin(expr) == Some(Origin::Ctid) {
            let error = SqlError::unsupported("the page number of a ctid");
            return Err(error.detail("Cairn does not store rows in pages.").at(expr.position));
        }
        let is_quantified_ordering = matches!(expr.form, Form::AnyArray { operator, .. } if function_by_oid(operator).is_some_and(is_ordering));
        // These comparisons are not lowered as calls, so they would not recognize a page address.
        let orders_ctid = match (&expr.form, expr.args.split_last()) {
            (Form::RowCompare, Some((_, leading))) => leading.iter().any(|field| has_ctid(&field.args)),
            _ => is_quantified_ordering && has_ctid(&expr.args),
        };
        if orders_ctid {
            return Err(SqlError::unsupported("this comparison of ctid").at(expr.position));
        }
        let has_xmin = |exprs: &[Expr]| exprs.iter().any(|expr| is_xmin(self.origin(expr)));
        let is_min_or_max =
            |oid| routine_by_oid(oid).is_some_and(|found| matches!(found.name(), "min" | "max"));
        let is_ordered = match &expr.form {
            Form::Call(_) => match builtin_of(expr) {
                // `age` returns 0, for which a client reads all rows of a catalog again.
                Some(function) if function.name == "age" => self.origin(&expr.args[0]) == Some(Origin::Xmin),
                Some(function) => is_ordering(function) && has_xmin(&expr.args),
                None => false,
            },
            Form::Aggregate { call, .. } | Form::Window { call, .. } => {
                matches!(call.function, Function::BuiltIn(oid) if is_min_or_max(oid))
                    && has_xmin(expr.call_parts().0)
            }
            Form::MinMax { .. } => has_xmin(&expr.args),
            Form::SortKey { .. } => expr.args[0].ty.kind != TypeKind::Text && has_xmin(&expr.args),
            _ => is_quantified_ordering && has_xmin(&expr.args),
        };
        if is_ordered { Err(unordered_xmin().at(expr.position)) } else { Ok(()) }
    }

    /// Checks ORDER BY. The text of a number is not in order in PostgreSQL either, so a client that
    /// sorts by it and reads all rows loses nothing.
    fn check_order(&self, query: &Query, columns: &[Option<Origin>]) -> Result<()> {
        for key in query.order.iter().filter_map(|key| key.args.first()) {
            let origin = match key.form {
                Form::Output(index) => columns.get(index).copied().flatten(),
                _ => self.origin(key),
            };
            if is_xmin(origin) && (key.ty.kind != TypeKind::Text || query.limit.is_some()) {
                return Err(unordered_xmin().at(key.position));
            }
        }
        Ok(())
    }

    fn origin(&self, expr: &Expr) -> Option<Origin> {
        let expr = expr.plain();
        let is_arithmetic = |function: &Builtin| matches!(function.symbol, "+" | "-" | "*" | "/" | "%" | "&");
        match expr.form {
            Form::Column(_, CTID_ATTNUM) => Some(Origin::Ctid),
            Form::Column(id, XMIN_ATTNUM) if self.find(id) == Some(&None) => Some(Origin::CatalogXmin),
            Form::Column(_, XMIN_ATTNUM) => Some(Origin::Xmin),
            Form::Column(id, number) => *self.find(id)?.as_ref()?.get(usize::try_from(number - 1).ok()?)?,
            Form::Cast(_) => self.origin(expr.cast_operand()?),
            // A walk that starts at the page of `min(ctid)` would skip page 0.
            Form::Aggregate { .. } | Form::Window { .. } if expr.ty.kind == TypeKind::Tid => {
                self.origin(expr.call_parts().0.first()?)
            }
            Form::Call(_) if !builtin_of(expr).is_some_and(is_arithmetic) => None,
            Form::Call(_) | Form::Collate(_) | Form::Coalesce => {
                expr.args.iter().find_map(|arg| self.origin(arg))
            }
            _ => None,
        }
    }

    fn find(&self, id: Id) -> Option<&Option<Columns>> {
        self.scope.iter().rev().find(|(other, _)| *other == id).map(|(_, columns)| columns)
    }
}

fn is_xmin(origin: Option<Origin>) -> bool {
    matches!(origin, Some(Origin::Xmin | Origin::CatalogXmin))
}

fn unordered_xmin() -> SqlError {
    SqlError::unsupported("ordering by xmin")
        .detail("Transaction IDs in Cairn are not in the order of their transactions.")
        .hint(INCREMENTAL_READ_HINT)
}
