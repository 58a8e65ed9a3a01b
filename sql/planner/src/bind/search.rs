//! SEARCH and CYCLE of recursive tables: columns that tell how a row was found.
//!
//! Both terms get them behind their own columns. In the second one they come from the row that it goes on from, which
//! has them, too, though `*` does not show them there.

use super::Binder;
use crate::ast::{self, CastContext, Expr, ExprKind, Ident, QueryBody, SelectItem, TableRef};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::ROW;
use crate::plan::OutputColumn;
use crate::plan::logical::Plan;
use crate::types::{Datum, Field, Type, TypeKind};

/// The clauses of a table with their columns by position.
pub(super) struct Search<'a> {
    clause: Option<(&'a ast::SearchClause, Vec<usize>)>,
    cycle: Option<Cycle<'a>>,
    /// Columns of the table itself.
    width: usize,
}

struct Cycle<'a> {
    clause: &'a ast::CycleClause,
    columns: Vec<usize>,
    /// What marks a cycle, and what says that there is none.
    values: [Scalar; 2],
}

fn syntax(message: String, position: usize) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, message).at(position)
}

/// The places of columns that a clause names.
fn places(names: &[Ident], schema: &[OutputColumn], clause: &str, position: usize) -> Result<Vec<usize>> {
    let mut places = Vec::with_capacity(names.len());
    for Ident { name, .. } in names {
        let Some(place) = schema.iter().position(|column| column.name == *name) else {
            return Err(syntax(
                format!("{clause} column \"{name}\" not in WITH query column list"),
                position,
            ));
        };
        if places.contains(&place) {
            let message = format!("{clause} column \"{name}\" specified more than once");
            return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message).at(position));
        }
        places.push(place);
    }
    Ok(places)
}

impl Search<'_> {
    /// Names of the new columns, with what they are called in messages.
    fn names(&self) -> Vec<(&Ident, &'static str, usize)> {
        let sequence =
            self.clause.iter().map(|(clause, _)| (&clause.sequence, "search sequence", clause.position));
        let of_cycle = self.cycle.iter().flat_map(|Cycle { clause, .. }| {
            [(&clause.mark, "cycle mark", clause.position), (&clause.path, "cycle path", clause.position)]
        });
        sequence.chain(of_cycle).collect()
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.names().len()
    }

    /// The second term with the new columns of the row that it goes on from.
    pub fn extended(&self, body: &QueryBody, table: &Ident) -> Result<QueryBody> {
        let QueryBody::Select(select) = body else {
            return Err(no_select("right", SqlState::SYNTAX_ERROR));
        };
        let Some(alias) = reference(&select.from, &table.name) else {
            let message = format!(
                "with a SEARCH or CYCLE clause, the recursive reference to WITH query \"{}\" must be at the top level of its right-hand SELECT",
                table.name
            );
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        };
        let mut select = select.clone();
        for (name, _, position) in self.names() {
            let parts = vec![Ident { name: alias.to_owned(), position }, name.clone()];
            let expr = Expr { kind: ExprKind::Column(parts), position };
            select.items.push(SelectItem::Expr { expr, alias: None });
        }
        Ok(QueryBody::Select(select))
    }
}

/// The error where a side of the UNION is something else, for which PostgreSQL has two states.
pub(super) fn no_select(side: &str, state: SqlState) -> SqlError {
    SqlError::new(
        state,
        format!("with a SEARCH or CYCLE clause, the {side} side of the UNION must be a SELECT"),
    )
}

/// The name under which a FROM clause has a table.
fn reference<'a>(from: &'a [TableRef], table: &str) -> Option<&'a str> {
    from.iter().find_map(|item| match item {
        TableRef::Table { name, alias } if name.schema.is_none() && name.name == table => {
            Some(alias.as_ref().map_or(&name.name, |alias| &alias.name.name).as_str())
        }
        TableRef::Joined { first, joins } => {
            let right = || joins.iter().find_map(|join| reference(std::slice::from_ref(&join.right), table));
            reference(std::slice::from_ref(first), table).or_else(right)
        }
        _ => None,
    })
}

impl Binder<'_> {
    /// The clauses of a table, whose columns `schema` are; `None`: it has none.
    pub(super) fn search<'a>(
        &mut self,
        table: &'a ast::CommonTable,
        schema: &[OutputColumn],
    ) -> Result<Option<Search<'a>>> {
        if table.search.is_none() && table.cycle.is_none() {
            return Ok(None);
        }
        let mut search = Search { clause: None, cycle: None, width: schema.len() };
        if let Some(clause) = &table.search {
            search.clause = Some((clause, places(&clause.columns, schema, "search", clause.position)?));
        }
        if let Some(clause) = &table.cycle {
            let columns = places(&clause.columns, schema, "cycle", clause.position)?;
            let values = match &clause.values {
                None => [true, false].map(|value| Scalar::constant(Datum::Bool(value), TypeKind::Bool)),
                Some((value, default)) => {
                    let own =
                        [value, default].map(|expr| Ok((self.lone_expr(expr, "CYCLE")?, expr.position)));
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
            search.cycle = Some(Cycle { clause, columns, values });
        }
        let names = search.names();
        for (n, (Ident { name, .. }, what, position)) in names.iter().enumerate() {
            if schema.iter().any(|column| column.name == *name) {
                let message = format!("{what} column name \"{name}\" already used in WITH query column list");
                return Err(syntax(message, *position));
            }
            if let Some((_, other, _)) = names[..n].iter().find(|(other, ..)| other.name == *name) {
                let message = format!("{other} column name and {what} column name are the same");
                return Err(syntax(message, *position));
            }
        }
        Ok(Some(search))
    }

    /// A term with the new columns: of the first one as it begins, of the other one from what [`Search::extended`]
    /// added.
    pub(super) fn searched(&mut self, plan: Plan, search: &Search<'_>, is_first: bool) -> Result<Plan> {
        let column = |index: usize| Scalar::Column { index, ty: plan.schema[index].ty };
        let mut exprs: Vec<Scalar> = (0..search.width).map(column).collect();
        let mut names: Vec<String> = plan.schema[..search.width].iter().map(|c| c.name.clone()).collect();
        names.extend(search.names().into_iter().map(|(name, ..)| name.name.clone()));
        let mut before = (search.width..plan.schema.len()).map(column);
        let mut predicates = Vec::new();
        if let Some((clause, columns)) = &search.clause {
            let position = clause.position;
            let own = columns.iter().map(|index| column(*index));
            let before = before.next().filter(|_| !is_first);
            exprs.push(if clause.breadth_first {
                let depth = match before {
                    None => Scalar::constant(Datum::Int8(0), TypeKind::Int8),
                    Some(before) => {
                        let field = Field::new("depth", Type::new(TypeKind::Int8));
                        let depth = self.field_at(before, &[field], 0, position)?;
                        let one = Scalar::constant(Datum::Int8(1), TypeKind::Int8);
                        self.operator(None, "+", vec![(depth, position), (one, position)], position)?
                    }
                };
                let row = std::iter::once(depth).chain(own).collect();
                self.call(&ROW, row, Type::new(TypeKind::Record), position)?
            } else {
                self.way(before, own.collect(), position)?.0
            });
        }
        if let Some(Cycle { clause, columns, values: [value, default] }) = &search.cycle {
            let position = clause.position;
            let own = columns.iter().map(|index| column(*index)).collect();
            let (mark, path) = (before.next().filter(|_| !is_first), before.next().filter(|_| !is_first));
            let (way, row) = self.way(path.clone(), own, position)?;
            exprs.push(match (mark, path) {
                (Some(mark), Some(path)) => {
                    // Nothing goes on from a row that closed a cycle.
                    let operands = vec![(mark, position), (value.clone(), position)];
                    predicates.push(self.operator(None, "<>", operands, position)?);
                    let record = [TypeKind::Record, TypeKind::Record];
                    let operator = self.find_operator(None, "=", &record, position)?;
                    let (left, array) = (Box::new(row), Box::new(path));
                    let is_known = Scalar::AnyArray { left, operator, array, all: false };
                    let (whens, otherwise) =
                        (vec![(is_known, value.clone())], Some(Box::new(default.clone())));
                    Scalar::Case { whens, otherwise, ty: value.ty() }
                }
                _ => default.clone(),
            });
            exprs.push(way);
        }
        Ok(self.project(plan.filter(predicates), exprs, Some(names)))
    }

    /// The rows on the way to one, and that one itself.
    fn way(
        &mut self,
        before: Option<Scalar>,
        columns: Vec<Scalar>,
        position: usize,
    ) -> Result<(Scalar, Scalar)> {
        let row = self.call(&ROW, columns, Type::new(TypeKind::Record), position)?;
        let last = Scalar::Array { items: vec![row.clone()], ty: Type::new(TypeKind::RecordArray) };
        let way = match before {
            None => last,
            Some(before) => {
                self.operator(None, "||", vec![(before, position), (last, position)], position)?
            }
        };
        Ok((way, row))
    }
}
