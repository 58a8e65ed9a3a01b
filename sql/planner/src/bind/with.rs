//! WITH: tables that a query defines for itself.
//!
//! As with PostgreSQL, a table that is referred to once and calls nothing volatile is part of what refers
//! to it; any other is computed once for all who read it, and none of their conditions go into it.
//! MATERIALIZED and NOT MATERIALIZED say otherwise. What changes rows always stands by itself.

use std::sync::Arc;

use super::Binder;
use super::search::no_select;
use super::select::item_position;
use crate::ast::{self, Ident, QueryBody, SetOperator, Statement};
use crate::error::{Result, SqlError, SqlState};
use crate::optimize::walk;
use crate::plan::logical::{CommonTable, Op, Plan};
use crate::plan::physical::Turn;
use crate::plan::{OutputColumn, returns_rows};
use crate::types::Type;

/// Operators that references may copy into a plan, beyond which NOT MATERIALIZED is not heeded: a chain of
/// tables, each of which reads the one before twice, grows without bound.
const MAX_COPIED: usize = 200;

/// A table of WITH that names may refer to.
pub(super) struct Visible {
    pub name: Arc<str>,
    number: usize,
    schema: Vec<OutputColumn>,
    /// How many of the last columns `*` does not show.
    pub hidden: usize,
    /// Why nothing may refer to it after all.
    refused: Option<SqlError>,
    /// It is being defined, and may refer to itself once.
    is_recursive: bool,
    pub references: usize,
    /// Depth of the level of the query whose WITH clause defines it.
    pub depth: usize,
}

impl Visible {
    fn new(name: &str, number: usize, schema: Vec<OutputColumn>) -> Visible {
        let (hidden, refused, is_recursive, references) = (0, None, false, 0);
        Visible { name: name.into(), number, schema, hidden, refused, is_recursive, references, depth: 0 }
    }

    fn refused(name: &str, error: SqlError) -> Visible {
        Visible { refused: Some(error), ..Visible::new(name, 0, Vec::new()) }
    }

    /// What reads the table, from a reference at `position`, which stands in what a recursive one must not.
    pub fn scan(&mut self, position: usize, within: Option<&str>) -> Result<Plan> {
        self.references += 1;
        if let Some(error) = &self.refused {
            return Err(error.clone().at(position));
        }
        let refused = match within {
            Some(within) => Some(format!("within {within}")),
            None => (self.references > 1).then(|| "more than once".to_owned()),
        };
        if let Some(rest) = refused.filter(|_| self.is_recursive) {
            let message = format!("recursive reference to query \"{}\" must not appear {rest}", self.name);
            return Err(SqlError::new(SqlState::INVALID_RECURSION, message).at(position));
        }
        let columns = (0..self.schema.len()).collect();
        let op = Op::TableOfWith { number: self.number, name: self.name.clone(), columns, rows: 0.0 };
        Ok(Plan { op, schema: self.schema.clone() })
    }
}

/// A table of WITH with its definition, which [`share`] finds a place for.
pub(super) struct Defined {
    table: CommonTable,
    materialized: Option<bool>,
}

impl Binder<'_> {
    /// Brings the tables of WITH into reach.
    pub(super) fn with(&mut self, tables: &[ast::CommonTable]) -> Result<Vec<Defined>> {
        let is_outermost = std::mem::take(&mut self.is_outermost);
        let mut defined = Vec::with_capacity(tables.len());
        for (n, table) in tables.iter().enumerate() {
            let name = &table.alias.name;
            if tables[..n].iter().any(|earlier| earlier.alias.name.name == name.name) {
                return Err(SqlError::new(
                    SqlState::DUPLICATE_ALIAS,
                    format!("WITH query name \"{}\" specified more than once", name.name),
                )
                .at(name.position));
            }
            if !table.recursive {
                check_clauses(table)?;
            }
            let mut plan = match &*table.statement {
                Statement::Query(query) if table.recursive => self.recursive(table, query)?,
                Statement::Query(query) => self.query(query)?,
                Statement::Merge(_) => {
                    let message = "MERGE not supported in WITH query";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(name.position));
                }
                _ if !is_outermost => {
                    let message =
                        "WITH clause containing a data-modifying statement must be at the top level";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(name.position));
                }
                change => self.change_of_with(table, change)?,
            };
            let names = &table.alias.columns;
            if names.len() > plan.schema.len() {
                return Err(SqlError::new(
                    SqlState::INVALID_COLUMN_REFERENCE,
                    format!(
                        "WITH query \"{}\" has {} columns available but {} columns specified",
                        name.name,
                        plan.schema.len(),
                        names.len()
                    ),
                )
                .at(name.position));
            }
            for (column, name) in plan.schema.iter_mut().zip(names) {
                column.name = name.name.clone();
            }
            let number = self.cte_count;
            self.cte_count += 1;
            let mut visible = Visible::new(&name.name, number, plan.schema.clone());
            if !returns_rows(&plan.op) {
                let message = format!("WITH query \"{}\" does not have a RETURNING clause", name.name);
                visible.refused = Some(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let is_query = matches!(*table.statement, Statement::Query(_));
            let turn = if is_query { Turn::Read } else { Turn::Together };
            defined.push(Defined {
                table: CommonTable { number, name: visible.name.clone(), plan, turn },
                materialized: table.materialized,
            });
            self.ctes.push(Visible { depth: self.levels.len(), ..visible });
        }
        Ok(defined)
    }

    /// How often tables that are being defined refer to themselves.
    pub(super) fn self_references(&self) -> usize {
        self.ctes.iter().filter(|table| table.is_recursive).map(|table| table.references).sum()
    }

    /// Binds what stands in a place where recursive tables must not refer to themselves.
    pub(super) fn without_recursion<T>(
        &mut self,
        place: &'static str,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.no_recursion.replace(place);
        let bound = bind(self);
        self.no_recursion = before;
        bound
    }

    /// A statement of WITH that changes rows.
    fn change_of_with(&mut self, table: &ast::CommonTable, change: &Statement) -> Result<Plan> {
        let name = &table.alias.name;
        let message = format!("recursive query \"{}\" must not contain data-modifying statements", name.name);
        let refused = SqlError::new(SqlState::INVALID_RECURSION, message).at(name.position);
        let bind = |binder: &mut Self| match change {
            Statement::Insert(insert) => binder.insert(insert),
            Statement::Update(update) => binder.update(update),
            Statement::Delete(delete) => binder.delete(delete),
            _ => Err(SqlError::unsupported("this statement in WITH").at(name.position)),
        };
        let outer = std::mem::replace(&mut self.following.is_in_with, true);
        let bound = if table.recursive { self.with_refused(name, refused, bind) } else { bind(self) };
        self.following.is_in_with = outer;
        bound
    }

    /// Binds what must not refer to the table that it defines.
    fn with_refused<T>(
        &mut self,
        name: &Ident,
        error: SqlError,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let ctes = self.ctes.len();
        self.ctes.push(Visible::refused(&name.name, error));
        let bound = bind(self);
        self.ctes.truncate(ctes);
        bound
    }

    /// The query of a table that may refer to itself.
    fn recursive(&mut self, table: &ast::CommonTable, query: &ast::Query) -> Result<Plan> {
        let name = &table.alias.name;
        if let QueryBody::Set { first, rest } = &query.body
            && let Some((link, before)) = rest.split_last()
            && link.operator == SetOperator::Union
        {
            let ctes = self.ctes.len();
            let plan = self.union_with_itself(table, query, first, before, link);
            self.ctes.truncate(ctes);
            if let Some(plan) = plan? {
                return Ok(plan);
            }
        }
        let message = format!(
            "recursive query \"{}\" does not have the form non-recursive-term UNION [ALL] recursive-term",
            name.name
        );
        let refused = SqlError::new(SqlState::INVALID_RECURSION, message).at(name.position);
        let plan = self.with_refused(name, refused, |binder| binder.query(query))?;
        check_clauses(table)?;
        Ok(plan)
    }

    /// `first UNION next`, where `next` refers to the table; `None`: it does not.
    fn union_with_itself(
        &mut self,
        table: &ast::CommonTable,
        query: &ast::Query,
        first: &QueryBody,
        before: &[ast::SetLink],
        link: &ast::SetLink,
    ) -> Result<Option<Plan>> {
        let name = &table.alias.name;
        let tables = self.with(&query.with)?;
        let message = format!(
            "recursive reference to query \"{}\" must not appear within its non-recursive term",
            name.name
        );
        let refused = SqlError::new(SqlState::INVALID_RECURSION, message);
        let mut first = self.with_refused(name, refused, |binder| match before {
            [] => binder.body(first, None),
            _ => {
                let body = QueryBody::Set { first: Box::new(first.clone()), rest: before.to_vec() };
                binder.body(&body, None)
            }
        })?;
        for (column, name) in first.schema.iter_mut().zip(&table.alias.columns) {
            column.name.clone_from(&name.name);
        }
        let search = self.search(table, &first.schema)?;
        let (mut hidden, mut extended) = (0, None);
        if let Some(search) = &search {
            if !before.is_empty() {
                return Err(no_select("left", SqlState::FEATURE_NOT_SUPPORTED));
            }
            first = self.searched(first, search, true)?;
            (hidden, extended) = (search.count(), Some(search.extended(&link.body, name)?));
        }
        let number = self.cte_count;
        self.cte_count += 1;
        let visible = Visible::new(&name.name, number, first.schema.clone());
        self.ctes.push(Visible { is_recursive: true, hidden, ..visible });
        let within = self.no_recursion.take();
        let next = self.arm(extended.as_ref().unwrap_or(&link.body));
        self.no_recursion = within;
        let visible = self.ctes.pop().expect("it was pushed");
        let mut next = next?;
        if visible.references == 0 {
            return Ok(None);
        }
        let clauses = [
            ("ORDER BY", !query.order_by.is_empty()),
            ("OFFSET", query.offset.is_some()),
            ("LIMIT", query.limit.is_some()),
            ("FOR UPDATE/SHARE", !query.locking.is_empty()),
        ];
        if let Some((clause, _)) = clauses.iter().find(|(_, given)| *given) {
            let message = format!("{clause} in a recursive query is not implemented");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let types = self.types_of_recursion(&first, &next, &name.name, query, &link.body)?;
        self.resolve_unknown(&mut next, &types, &|_| link.position)?;
        let mut next = self.retype(next, &types, link.position)?;
        if let Some(search) = &search {
            next = self.searched(next, search, false)?;
        }
        self.count_operator(link.position)?;
        let schema = first.schema.iter().map(|c| OutputColumn { source: (0, 0), ..c.clone() }).collect();
        let (first, next) = (Box::new(first), Box::new(next));
        let plan = Plan { op: Op::Recursive { number, first, next, distinct: !link.all }, schema };
        Ok(Some(share(plan, tables)))
    }

    /// The types of the first part, in which what follows must go on.
    fn types_of_recursion(
        &self,
        first: &Plan,
        next: &Plan,
        name: &str,
        query: &ast::Query,
        link: &QueryBody,
    ) -> Result<Vec<Type>> {
        let item = |body: &QueryBody, n: usize| item_position(body, n).unwrap_or(query.position);
        if first.schema.len() != next.schema.len() {
            let message = "each UNION query must have the same number of columns";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(item(link, 0)));
        }
        for (n, (first, next)) in first.schema.iter().zip(&next.schema).enumerate() {
            let sides = [(first.ty, item(&query.body, n)), (next.ty, item(link, n))];
            let overall = self.common_type(&sides, "UNION")?;
            if overall != first.ty {
                let message = format!(
                    "recursive query \"{name}\" column {} has type {} in non-recursive term but type {} overall",
                    n + 1,
                    self.shown(first.ty),
                    self.shown(overall)
                );
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("Cast the output of the non-recursive term to the correct type.")
                    .at(sides[0].1));
            }
        }
        Ok(first.schema.iter().map(|column| column.ty).collect())
    }
}

/// Fails where a table that does not refer to itself has clauses of those that do.
fn check_clauses(table: &ast::CommonTable) -> Result<()> {
    if table.search.is_none() && table.cycle.is_none() {
        return Ok(());
    }
    let message = "WITH query is not recursive";
    Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(table.alias.name.position))
}

/// The plan of a query with the tables that its WITH defines: in place of what refers to them, or above.
pub(super) fn share(mut query: Plan, tables: Vec<Defined>) -> Plan {
    let mut shared: Vec<CommonTable> = Vec::new();
    // Only later tables refer to earlier ones.
    for Defined { table, materialized } in tables.into_iter().rev() {
        let mut readers: Vec<&mut Plan> = std::iter::once(&mut query).collect();
        readers.extend(shared.iter_mut().map(|later| &mut later.plan));
        let mut references = 0;
        for reader in &mut readers {
            walk::for_each_reference(reader, table.number, &mut |_| references += 1);
        }
        if references == 0 && table.turn == Turn::Read {
            continue;
        }
        let inline = match materialized {
            Some(wanted) => !wanted && walk::count(&table.plan) * references <= MAX_COPIED,
            None => references == 1,
        };
        if !inline || walk::has_effects(&table.plan) {
            shared.push(table);
            continue;
        }
        for reader in readers {
            walk::for_each_reference(reader, table.number, &mut |reference| {
                let plan = table.plan.clone();
                reference.op = plan.op;
            });
        }
    }
    if shared.is_empty() {
        return query;
    }
    shared.reverse();
    let schema = query.schema.clone();
    Plan { op: Op::With { tables: shared, input: Box::new(query) }, schema }
}
