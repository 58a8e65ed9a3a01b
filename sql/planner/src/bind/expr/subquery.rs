//! Subqueries in expressions.

use cairn_sql_catalog::tree::{Column, Expr, Form, Query, Subquery, SubqueryKind};
use cairn_sql_parser::ast::{self, ExprKind};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, Type, TypeKind};

use super::polymorphic::array_of;
use crate::bind::{AtPosition, Binder};

/// Fails unless a subquery returns exactly `needed` columns.
fn check_width(query: &Query, needed: usize, position: usize) -> Result<()> {
    let many = match query.columns.len().cmp(&needed) {
        std::cmp::Ordering::Equal => return Ok(()),
        std::cmp::Ordering::Less => "few",
        std::cmp::Ordering::Greater => "many",
    };
    Err(SqlError::new(SqlState::SYNTAX_ERROR, format!("subquery has too {many} columns")).at(position))
}

/// Builds the expression for a subquery.
pub(crate) fn subquery_node(
    kind: SubqueryKind,
    query: Query,
    test: Option<Expr>,
    ty: impl Into<Type>,
) -> Expr {
    Expr::new(Form::Subquery(Box::new(Subquery { kind, query })), test.into_iter().collect(), ty)
}

impl Binder<'_> {
    /// Binds the comparison of a value or a row constructor with the rows of a subquery.
    pub(crate) fn bind_compared_subquery(
        &mut self,
        left: &ast::Expr,
        operator: &ast::OperatorName,
        kind: SubqueryKind,
        query: &ast::Query,
        position: usize,
    ) -> Result<Expr> {
        let left = match &left.kind {
            ExprKind::Row(items) => self.bind_row_fields(items)?,
            _ => vec![self.bind_expr(left)?],
        };
        let query = self.bind_subquery(query)?;
        check_width(&query, left.len(), position)?;
        let column =
            |(n, column): (usize, &Column)| Expr::leaf(Form::Operand(n), column.ty.referenced()).at(position);
        let right = query.columns.iter().enumerate().map(column).collect();
        let test = self.row_comparison(left, operator, right, position)?;
        Ok(subquery_node(kind, query, Some(test), TypeKind::Bool))
    }

    /// Binds a subquery that must have one column.
    pub(crate) fn bind_scalar_subquery(
        &mut self,
        query: &ast::Query,
        kind: SubqueryKind,
        position: usize,
    ) -> Result<Expr> {
        let query = self.bind_subquery(query)?;
        let [column] = query.columns.as_slice() else {
            return Err(
                SqlError::new(SqlState::SYNTAX_ERROR, "subquery must return only one column").at(position)
            );
        };
        let ty = column.ty.referenced();
        let ty = if kind == SubqueryKind::Array {
            array_of(ty, position)?.with_collation(ty.collation)
        } else {
            ty
        };
        Ok(subquery_node(kind, query, None, ty))
    }

    /// Binds a subquery in an expression.
    pub(crate) fn bind_subquery(&mut self, query: &ast::Query) -> Result<Query> {
        self.count_operator(query.position)?;
        let (chain, sets) = (std::mem::take(&mut self.chain_depth), self.srf_count);
        let bound = self.without_recursion("a subquery", |binder| binder.bind_query(query));
        (self.chain_depth, self.srf_count) = (chain, sets);
        bound
    }
}

/// Fails with 0A000 if an expression has a subquery. `place` names what it belongs to.
pub(crate) fn reject_subqueries(value: &Expr, place: &str) -> Result<()> {
    let Some(subquery) = value.find(&|part| matches!(part.form, Form::Subquery(_))) else { return Ok(()) };
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("cannot use subquery in {place}"))
        .at_position(subquery.position))
}
