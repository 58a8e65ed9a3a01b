//! Lowers common table expressions (WITH).
//!
//! As in PostgreSQL, a CTE that is referenced once and calls no volatile function is inlined. Any
//! other CTE is computed once for all references, and no conditions are pushed into it.
//! MATERIALIZED and NOT MATERIALIZED override this choice. A data-modifying CTE is never inlined.
//!
//! SEARCH and CYCLE add columns to both terms of a recursive CTE. The recursive term computes them
//! from the same columns of the previous row. Compare PostgreSQL's `rewriteSearchCycle.c`.

use std::borrow::Cow;

use cairn_sql_catalog::tree::{Body, Cte, Expr, Form, Id, NO_POSITION, Query, Source, Statement, relations};
use cairn_sql_expr::Scalar;
use cairn_sql_types::error::SqlError;
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::{Planner, columns_of, output_column, project};
use crate::bind::query::cte::added_columns;
use crate::optimize::walk;
use crate::plan::OutputColumn;
use crate::plan::logical::{LogicalCte, Op, Plan};
use crate::plan::physical::CteTiming;

/// Maximum number of operators that inlining one CTE may copy. Beyond it, NOT MATERIALIZED is
/// ignored: a chain of CTEs that each read the previous one twice would grow exponentially.
const MAX_INLINED_OPERATORS: usize = 200;

/// A bound CTE definition, which [`attach_ctes`] inlines or materializes.
pub(crate) struct BoundCte {
    table: LogicalCte,
    materialized: Option<bool>,
}

/// A CTE that is in scope.
pub(super) struct CteBinding {
    id: Id,
    /// The plan of a reference.
    scan: Plan,
}

impl Planner<'_> {
    /// Runs `lower` with `ctes` in scope, and attaches them to its plan.
    pub(super) fn with_ctes(
        &mut self,
        ctes: &[Cte],
        lower: impl FnOnce(&mut Self) -> Result<Plan>,
    ) -> Result<Plan> {
        let (outer, mut defined) = (self.ctes.len(), Vec::with_capacity(ctes.len()));
        for cte in ctes {
            let (mut plan, timing) = match &cte.statement {
                Statement::Query(query) if cte.is_recursive => {
                    (self.recursive_query(cte, query)?, CteTiming::OnDemand)
                }
                Statement::Query(query) => (self.query(query)?, CteTiming::OnDemand),
                change => (self.statement(change)?, CteTiming::WithStatement),
            };
            plan.schema
                .iter_mut()
                .zip(&cte.column_aliases)
                .for_each(|(column, alias)| column.name.clone_from(alias));
            let (number, scan) = self.new_cte(&cte.name, &plan.schema);
            self.ctes.push(CteBinding { id: cte.id, scan });
            defined.push(BoundCte {
                table: LogicalCte { number, name: cte.name.as_str().into(), plan, timing },
                materialized: cte.materialized,
            });
        }
        let plan = lower(self)?;
        self.ctes.truncate(outer);
        Ok(attach_ctes(plan, defined))
    }

    /// Returns a number for a CTE, and the plan of a reference to it.
    fn new_cte(&mut self, name: &str, schema: &[OutputColumn]) -> (usize, Plan) {
        let number = self.cte_count;
        self.cte_count += 1;
        (
            number,
            Plan {
                op: Op::CteScan { number, name: name.into(), columns: (0..schema.len()).collect() },
                schema: schema.to_vec(),
            },
        )
    }

    /// Turns a plan into a CTE that is computed once. Also returns the plan of a reference.
    pub(super) fn materialize(&mut self, plan: Plan) -> (LogicalCte, Plan) {
        let (number, scan) = self.new_cte("input", &plan.schema);
        (LogicalCte { number, name: "input".into(), plan, timing: CteTiming::OnDemand }, scan)
    }

    pub(super) fn cte_scan(&self, id: Id) -> Result<Plan> {
        let found = self.ctes.iter().rev().find(|cte| cte.id == id);
        found
            .map(|cte| cte.scan.clone())
            .ok_or_else(|| SqlError::unsupported("a reference to a WITH query in this part of a rule"))
    }

    fn recursive_query(&mut self, cte: &Cte, query: &Query) -> Result<Plan> {
        self.with_ctes(&query.with, |planner| planner.recursive_union(cte, query))
    }

    fn recursive_union(&mut self, cte: &Cte, query: &Query) -> Result<Plan> {
        let Body::Set(first, links) = &query.body else { unreachable!("a recursive query is a UNION") };
        let (link, added) = (&links[0], added_columns(cte));
        let mut first = self.query(first)?;
        let (width, mut next) = (first.schema.len(), Cow::Borrowed(&link.query));
        let names = first.schema.iter().map(|column| &column.name).skip(cte.column_aliases.len());
        let names: Vec<_> =
            cte.column_aliases.iter().chain(names).map(|name| Datum::text(name.as_str())).collect();
        if !link.all && first.schema.iter().any(|column| self.is_nondeterministic(column.ty)) {
            return Err(SqlError::unsupported("a recursive UNION with a nondeterministic collation"));
        }
        if !added.is_empty()
            && let Query { body: Body::Select(select), columns, .. } = next.to_mut()
        {
            first = self.add_search_cycle_columns(first, cte, &names)?;
            first.schema[width..]
                .iter_mut()
                .zip(&added)
                .for_each(|(column, added)| column.name.clone_from(&added.name));
            let previous =
                relations(&select.from).into_iter().find(|relation| relation.source == Source::Cte(cte.id));
            let previous = previous.expect("the binder has found the reference").id;
            select.items.extend(
                added
                    .iter()
                    .zip(width as i16 + 1..)
                    .map(|(column, number)| Expr::leaf(Form::Column(previous, number), column.ty)),
            );
            columns.extend(added.iter().cloned());
        }
        let schema: Vec<_> =
            first.schema.iter().map(|column| output_column(&column.name, column.ty)).collect();
        let (number, scan) = self.new_cte(&cte.name, &schema);
        self.ctes.push(CteBinding { id: cte.id, scan });
        let mut next = self.query(&next).and_then(|next| self.cast_columns(next, &schema))?;
        self.ctes.pop();
        if !added.is_empty() {
            next = self.add_search_cycle_columns(next, cte, &names)?;
        }
        self.binder.count_operator(NO_POSITION)?;
        Ok(Plan {
            op: Op::Recursive { number, first: Box::new(first), next: Box::new(next), distinct: !link.all },
            schema,
        })
    }

    /// Appends the SEARCH and CYCLE columns to a term whose own columns have `names`. The
    /// recursive term also has those of the previous row, which they replace.
    fn add_search_cycle_columns(&mut self, plan: Plan, cte: &Cte, names: &[Datum]) -> Result<Plan> {
        let mut exprs = columns_of(&plan.schema, 0);
        let (mut previous, mut predicates) = (exprs.split_off(names.len()).into_iter(), Vec::new());
        let (own, record) = (exprs.clone(), Type::new(TypeKind::Record));
        let values = |columns: &[usize]| -> (Vec<_>, Vec<_>) {
            columns.iter().map(|index| (names[*index].clone(), own[*index].clone())).unzip()
        };
        if let Some(search) = &cte.search {
            exprs.push(match (search.breadth_first, previous.next()) {
                (false, path) => self.extend_path(path, values(&search.columns))?.0,
                (true, row) => {
                    let int8 = |value| Scalar::constant(Datum::Int8(value), TypeKind::Int8);
                    let depth = match row {
                        None => int8(0),
                        Some(row) => self
                            .field_at(row, 0, "depth", TypeKind::Int8.into())
                            .and_then(|depth| self.operator(depth, "+", int8(1)))?,
                    };
                    let (mut names, mut values) = values(&search.columns);
                    names.insert(0, Datum::text("*DEPTH*"));
                    values.insert(0, depth);
                    self.row_with_names(names, values, record)?
                }
            });
        }
        if let Some(cycle) = &cte.cycle {
            let (mark, default) = (self.standalone(&cycle.values[0])?, self.standalone(&cycle.values[1])?);
            let (old_mark, old_path) = (previous.next(), previous.next());
            let (path, row) = self.extend_path(old_path.clone(), values(&cycle.columns))?;
            exprs.push(match old_mark.zip(old_path) {
                Some((old_mark, old_path)) => {
                    // Do not recurse from a row that closed a cycle.
                    predicates.push(self.operator(old_mark, "<>", mark.clone())?);
                    let operator =
                        self.binder.find_operator(Some("pg_catalog"), "=", &[record; 2], NO_POSITION)?;
                    let is_on_path = Scalar::AnyArray {
                        left: Box::new(row),
                        operator,
                        array: Box::new(old_path),
                        all: false,
                    };
                    Scalar::Case {
                        ty: mark.ty(),
                        whens: vec![(is_on_path, mark)],
                        otherwise: Some(Box::new(default)),
                    }
                }
                None => default,
            });
            exprs.push(path);
        }
        Ok(project(plan.filter(predicates), exprs))
    }

    /// Appends the current row to the path `previous`. Returns the new path and the row.
    fn extend_path(
        &mut self,
        previous: Option<Scalar>,
        (names, values): (Vec<Datum>, Vec<Scalar>),
    ) -> Result<(Scalar, Scalar)> {
        let row = self.row_with_names(names, values, TypeKind::Record.into())?;
        let last = Scalar::Array { items: vec![row.clone()], ty: TypeKind::RecordArray.into() };
        Ok((if let Some(previous) = previous { self.operator(previous, "||", last)? } else { last }, row))
    }
}

/// Attaches CTEs to a query's plan: each is either inlined at its references or computed by a
/// `With` operator on top.
fn attach_ctes(mut query: Plan, ctes: Vec<BoundCte>) -> Plan {
    let mut materialized_ctes: Vec<LogicalCte> = Vec::new();
    // A CTE can be referenced only by later ones, so process them in reverse.
    for BoundCte { table, materialized } in ctes.into_iter().rev() {
        let mut readers: Vec<&mut Plan> = std::iter::once(&mut query).collect();
        readers.extend(materialized_ctes.iter_mut().map(|later| &mut later.plan));
        let mut references = 0;
        for reader in &mut readers {
            walk::for_each_cte_scan(reader, table.number, &mut |_| references += 1);
        }
        if references == 0 && table.timing == CteTiming::OnDemand {
            continue;
        }
        let inline = match materialized {
            Some(materialize) => {
                !materialize && walk::count(&table.plan) * references <= MAX_INLINED_OPERATORS
            }
            None => references == 1,
        };
        if !inline || walk::has_effects(&table.plan) {
            materialized_ctes.push(table);
            continue;
        }
        for reader in readers {
            walk::for_each_cte_scan(reader, table.number, &mut |reference| {
                let plan = table.plan.clone();
                reference.op = plan.op;
            });
        }
    }
    if materialized_ctes.is_empty() {
        return query;
    }
    materialized_ctes.reverse();
    let schema = query.schema.clone();
    Plan { op: Op::With { tables: materialized_ctes, input: Box::new(query) }, schema }
}
