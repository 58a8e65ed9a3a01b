//! The SEARCH and CYCLE clauses of recursive CTEs, which add columns that record how each row was
//! reached.
//!
//! The columns are appended to both terms. The recursive term computes them from the same columns
//! of the previous row, which are hidden from `*`. Compare PostgreSQL's `rewriteSearchCycle.c`.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::ROW;
use cairn_sql_parser::ast::{self, CastContext, Expr, ExprKind, Ident, QueryBody, SelectItem, TableRef};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Field, Type, TypeKind};

use crate::bind::Binder;
use crate::plan::OutputColumn;
use crate::plan::logical::Plan;

/// The SEARCH and CYCLE clauses of a CTE, with column names resolved to positions.
pub(crate) struct SearchCycle<'a> {
    clause: Option<(&'a ast::SearchClause, Vec<usize>)>,
    cycle: Option<BoundCycle<'a>>,
    /// Number of the CTE's own columns.
    width: usize,
}

struct BoundCycle<'a> {
    clause: &'a ast::CycleClause,
    columns: Vec<usize>,
    /// The mark values for a cycle and for no cycle.
    values: [Scalar; 2],
}

fn syntax_error(message: String, position: usize) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message).at(position)
}

/// Resolves the column names of a clause to positions.
fn resolve_columns(
    names: &[Ident],
    schema: &[OutputColumn],
    clause: &str,
    position: usize,
) -> Result<Vec<usize>> {
    let mut indexes = Vec::with_capacity(names.len());
    for Ident { name, .. } in names {
        let Some(index) = schema.iter().position(|column| column.name == *name) else {
            return Err(syntax_error(
                format!("{clause} column \"{name}\" not in WITH query column list"),
                position,
            ));
        };
        if indexes.contains(&index) {
            let message = format!("{clause} column \"{name}\" specified more than once");
            return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message).at(position));
        }
        indexes.push(index);
    }
    Ok(indexes)
}

impl SearchCycle<'_> {
    /// Returns the name of each added column, its description for error messages, and the clause's
    /// text position.
    fn added_columns(&self) -> Vec<(&Ident, &'static str, usize)> {
        let sequence =
            self.clause.iter().map(|(clause, _)| (&clause.sequence, "search sequence", clause.position));
        let of_cycle = self.cycle.iter().flat_map(|BoundCycle { clause, .. }| {
            [(&clause.mark, "cycle mark", clause.position), (&clause.path, "cycle path", clause.position)]
        });
        sequence.chain(of_cycle).collect()
    }

    /// Returns the number of added columns.
    pub fn count(&self) -> usize {
        self.added_columns().len()
    }

    /// Returns the recursive term with the previous row's added columns appended to its select
    /// list.
    pub fn extend_recursive_term(&self, body: &QueryBody, table: &Ident) -> Result<QueryBody> {
        let QueryBody::Select(select) = body else {
            return Err(not_a_select("right", SqlState::SYNTAX_ERROR));
        };
        let Some(alias) = find_reference(&select.from, &table.name) else {
            let message = format!(
                "with a SEARCH or CYCLE clause, the recursive reference to WITH query \"{}\" must be at the top level of its right-hand SELECT",
                table.name
            );
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        };
        let mut select = select.clone();
        for (name, _, position) in self.added_columns() {
            let parts = vec![Ident { name: alias.to_owned(), position }, name.clone()];
            let expr = Expr { kind: ExprKind::Column(parts), position };
            select.items.push(SelectItem::Expr { expr, alias: None });
        }
        Ok(QueryBody::Select(select))
    }
}

/// Builds the error for a side of the UNION that is not a SELECT. PostgreSQL uses a different
/// SQLSTATE for each side.
pub(crate) fn not_a_select(side: &str, state: SqlState) -> SqlError {
    SqlError::new(
        state,
        format!("with a SEARCH or CYCLE clause, the {side} side of the UNION must be a SELECT"),
    )
}

/// Returns the name or alias under which a FROM clause references `table`.
fn find_reference<'a>(from: &'a [TableRef], table: &str) -> Option<&'a str> {
    from.iter().find_map(|item| match item {
        TableRef::Table { name, alias } if name.schema.is_none() && name.name == table => {
            Some(alias.as_ref().map_or(&name.name, |alias| &alias.name.name).as_str())
        }
        TableRef::Joined { first, joins } => {
            let right =
                || joins.iter().find_map(|join| find_reference(std::slice::from_ref(&join.right), table));
            find_reference(std::slice::from_ref(first), table).or_else(right)
        }
        _ => None,
    })
}

impl Binder<'_> {
    /// Binds the SEARCH and CYCLE clauses of a CTE with the columns `schema`. Returns `None` if it
    /// has neither.
    pub(crate) fn bind_search_cycle<'a>(
        &mut self,
        table: &'a ast::CommonTableExpr,
        schema: &[OutputColumn],
    ) -> Result<Option<SearchCycle<'a>>> {
        if table.search.is_none() && table.cycle.is_none() {
            return Ok(None);
        }
        let mut search = SearchCycle { clause: None, cycle: None, width: schema.len() };
        if let Some(clause) = &table.search {
            search.clause =
                Some((clause, resolve_columns(&clause.columns, schema, "search", clause.position)?));
        }
        if let Some(clause) = &table.cycle {
            let columns = resolve_columns(&clause.columns, schema, "cycle", clause.position)?;
            let values = match &clause.values {
                None => [true, false].map(|value| Scalar::constant(Datum::Bool(value), TypeKind::Bool)),
                Some((value, default)) => {
                    let own = [value, default]
                        .map(|expr| Ok((self.bind_standalone_expr(expr, "CYCLE")?, expr.position)));
                    let [value, default]: [Result<(Scalar, usize)>; 2] = own;
                    let (value, default) = (value?, default?);
                    let ty =
                        self.common_type(&[(value.0.ty(), value.1), (default.0.ty(), default.1)], "CYCLE")?;
                    [
                        self.coerce(value.0, ty, CastContext::Implicit, value.1)?,
                        self.coerce(default.0, ty, CastContext::Implicit, default.1)?,
                    ]
                }
            };
            search.cycle = Some(BoundCycle { clause, columns, values });
        }
        let names = search.added_columns();
        for (n, (Ident { name, .. }, what, position)) in names.iter().enumerate() {
            if schema.iter().any(|column| column.name == *name) {
                let message = format!("{what} column name \"{name}\" already used in WITH query column list");
                return Err(syntax_error(message, *position));
            }
            if let Some((_, other, _)) = names[..n].iter().find(|(other, ..)| other.name == *name) {
                let message = format!("{other} column name and {what} column name are the same");
                return Err(syntax_error(message, *position));
            }
        }
        Ok(Some(search))
    }

    /// Appends the SEARCH and CYCLE columns to a term. The non-recursive term (`is_first`) gets
    /// initial values. The recursive term computes them from the columns that
    /// [`SearchCycle::extend_recursive_term`] added.
    pub(crate) fn add_search_cycle_columns(
        &mut self,
        plan: Plan,
        search: &SearchCycle<'_>,
        is_first: bool,
    ) -> Result<Plan> {
        let column = |index: usize| Scalar::Column { index, ty: plan.schema[index].ty };
        let mut exprs: Vec<Scalar> = (0..search.width).map(column).collect();
        let mut names: Vec<String> = plan.schema[..search.width].iter().map(|c| c.name.clone()).collect();
        names.extend(search.added_columns().into_iter().map(|(name, ..)| name.name.clone()));
        let mut previous = (search.width..plan.schema.len()).map(column);
        let mut predicates = Vec::new();
        if let Some((clause, columns)) = &search.clause {
            let position = clause.position;
            let own = columns.iter().map(|index| column(*index));
            let previous = previous.next().filter(|_| !is_first);
            exprs.push(if clause.breadth_first {
                let depth = match previous {
                    None => Scalar::constant(Datum::Int8(0), TypeKind::Int8),
                    Some(previous) => {
                        let field = Field::new("depth", Type::new(TypeKind::Int8));
                        let depth = self.field_at(previous, &[field], 0, position)?;
                        let one = Scalar::constant(Datum::Int8(1), TypeKind::Int8);
                        self.bind_operator(None, "+", vec![(depth, position), (one, position)], position)?
                    }
                };
                let row = std::iter::once(depth).chain(own).collect();
                self.build_call(&ROW, row, Type::new(TypeKind::Record), position)?
            } else {
                self.extend_path(previous, own.collect(), position)?.0
            });
        }
        if let Some(BoundCycle { clause, columns, values: [value, default] }) = &search.cycle {
            let position = clause.position;
            let own = columns.iter().map(|index| column(*index)).collect();
            let (mark, path) = (previous.next().filter(|_| !is_first), previous.next().filter(|_| !is_first));
            let (new_path, row) = self.extend_path(path.clone(), own, position)?;
            exprs.push(match (mark, path) {
                (Some(mark), Some(path)) => {
                    // Do not recurse from a row that closed a cycle.
                    let operands = vec![(mark, position), (value.clone(), position)];
                    predicates.push(self.bind_operator(None, "<>", operands, position)?);
                    let record = [TypeKind::Record, TypeKind::Record];
                    let operator = self.find_operator(None, "=", &record.map(Type::new), position)?;
                    let (left, array) = (Box::new(row), Box::new(path));
                    let is_on_path = Scalar::AnyArray { left, operator, array, all: false };
                    let (whens, otherwise) =
                        (vec![(is_on_path, value.clone())], Some(Box::new(default.clone())));
                    Scalar::Case { whens, otherwise, ty: value.ty() }
                }
                _ => default.clone(),
            });
            exprs.push(new_path);
        }
        Ok(self.project(plan.filter(predicates), exprs, Some(names)))
    }

    /// Appends the current row to the path `previous`. Returns the new path and the row.
    fn extend_path(
        &mut self,
        previous: Option<Scalar>,
        columns: Vec<Scalar>,
        position: usize,
    ) -> Result<(Scalar, Scalar)> {
        let row = self.build_call(&ROW, columns, Type::new(TypeKind::Record), position)?;
        let last = Scalar::Array { items: vec![row.clone()], ty: Type::new(TypeKind::RecordArray) };
        let new_path = match previous {
            None => last,
            Some(previous) => {
                self.bind_operator(None, "||", vec![(previous, position), (last, position)], position)?
            }
        };
        Ok((new_path, row))
    }
}
