//! Common table expressions (WITH).
//!
//! As in PostgreSQL, a CTE that is referenced once and calls no volatile function is inlined. Any
//! other CTE is computed once for all references, and no conditions are pushed into it.
//! MATERIALIZED and NOT MATERIALIZED override this choice. A data-modifying CTE is never inlined.

use std::sync::Arc;

use cairn_sql_parser::ast::{self, Ident, QueryBody, SetOperator, Statement};
use cairn_sql_types::Type;
use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::item_position;
use super::search_cycle::not_a_select;
use crate::bind::Binder;
use crate::bind::collation::COLLATION_MISMATCH;
use crate::optimize::walk;
use crate::plan::logical::{LogicalCte, Op, Plan};
use crate::plan::physical::CteTiming;
use crate::plan::{OutputColumn, returns_rows};

/// Maximum number of operators that inlining one CTE may copy. Beyond it, NOT MATERIALIZED is
/// ignored: a chain of CTEs that each read the previous one twice would grow exponentially.
const MAX_INLINED_OPERATORS: usize = 200;

/// A CTE that is in scope.
pub(crate) struct CteEntry {
    pub name: Arc<str>,
    number: usize,
    schema: Vec<OutputColumn>,
    /// Number of trailing columns that `*` excludes.
    pub hidden: usize,
    /// If set, any reference to the CTE fails with this error.
    reference_error: Option<SqlError>,
    /// True while its recursive term is being bound, which may reference it once.
    is_recursive: bool,
    pub references: usize,
    /// Depth of the level of the query whose WITH clause defines it.
    pub depth: usize,
}

impl CteEntry {
    fn new(name: &str, number: usize, schema: Vec<OutputColumn>) -> CteEntry {
        let (hidden, reference_error, is_recursive, references) = (0, None, false, 0);
        CteEntry {
            name: name.into(),
            number,
            schema,
            hidden,
            reference_error,
            is_recursive,
            references,
            depth: 0,
        }
    }

    fn forbidden(name: &str, error: SqlError) -> CteEntry {
        CteEntry { reference_error: Some(error), ..CteEntry::new(name, 0, Vec::new()) }
    }

    /// Builds the scan for a reference at `position`. `within` names the enclosing construct if it
    /// does not allow recursive references.
    pub fn scan(&mut self, position: usize, within: Option<&str>) -> Result<Plan> {
        self.references += 1;
        if let Some(error) = &self.reference_error {
            return Err(error.clone().at(position));
        }
        let rejection = match within {
            Some(within) => Some(format!("within {within}")),
            None => (self.references > 1).then(|| "more than once".to_owned()),
        };
        if let Some(rest) = rejection.filter(|_| self.is_recursive) {
            let message = format!("recursive reference to query \"{}\" must not appear {rest}", self.name);
            return Err(SqlError::new(SqlState::INVALID_RECURSION, message).at(position));
        }
        let columns = (0..self.schema.len()).collect();
        let op = Op::CteScan { number: self.number, name: self.name.clone(), columns };
        Ok(Plan { op, schema: self.schema.clone() })
    }
}

/// A bound CTE definition, which [`attach_ctes`] inlines or materializes.
pub(crate) struct BoundCte {
    table: LogicalCte,
    materialized: Option<bool>,
}

impl Binder<'_> {
    /// Binds the CTEs of a WITH clause and brings them into scope.
    pub(crate) fn bind_with_clause(&mut self, ctes: &[ast::CommonTableExpr]) -> Result<Vec<BoundCte>> {
        let is_outermost = std::mem::take(&mut self.is_outermost);
        let mut defined = Vec::with_capacity(ctes.len());
        for (n, table) in ctes.iter().enumerate() {
            let name = &table.alias.name;
            if ctes[..n].iter().any(|earlier| earlier.alias.name.name == name.name) {
                return Err(SqlError::new(
                    SqlState::DUPLICATE_ALIAS,
                    format!("WITH query name \"{}\" specified more than once", name.name),
                )
                .at(name.position));
            }
            if !table.recursive {
                reject_search_cycle(table)?;
            }
            let mut plan = match &*table.statement {
                Statement::Query(query) if table.recursive => self.bind_recursive_cte(table, query)?,
                Statement::Query(query) => self.bind_query(query)?,
                Statement::Merge(_) => {
                    let message = "MERGE not supported in WITH query";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(name.position));
                }
                _ if !is_outermost => {
                    let message =
                        "WITH clause containing a data-modifying statement must be at the top level";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(name.position));
                }
                change => self.bind_modifying_cte(table, change)?,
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
            let mut entry = CteEntry::new(&name.name, number, plan.schema.clone());
            if !returns_rows(&plan.op) {
                let message = format!("WITH query \"{}\" does not have a RETURNING clause", name.name);
                entry.reference_error = Some(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let is_query = matches!(*table.statement, Statement::Query(_));
            let timing = if is_query { CteTiming::OnDemand } else { CteTiming::WithStatement };
            defined.push(BoundCte {
                table: LogicalCte { number, name: entry.name.clone(), plan, timing },
                materialized: table.materialized,
            });
            self.ctes.push(CteEntry { depth: self.levels.len(), ..entry });
        }
        Ok(defined)
    }

    /// Returns the number of recursive references so far to the CTEs being defined.
    pub(crate) fn self_references(&self) -> usize {
        self.ctes.iter().filter(|table| table.is_recursive).map(|table| table.references).sum()
    }

    /// Runs `bind` for a construct, described by `construct`, in which recursive references are not
    /// allowed.
    pub(crate) fn without_recursion<T>(
        &mut self,
        construct: &'static str,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.recursion_forbidden_in.replace(construct);
        let bound = bind(self);
        self.recursion_forbidden_in = before;
        bound
    }

    /// Binds a data-modifying CTE.
    fn bind_modifying_cte(&mut self, table: &ast::CommonTableExpr, change: &Statement) -> Result<Plan> {
        let name = &table.alias.name;
        let message = format!("recursive query \"{}\" must not contain data-modifying statements", name.name);
        let rejection = SqlError::new(SqlState::INVALID_RECURSION, message).at(name.position);
        let bind = |binder: &mut Self| match change {
            Statement::Insert(insert) => binder.bind_insert(insert),
            Statement::Update(update) => binder.bind_update(update),
            Statement::Delete(delete) => binder.bind_delete(delete),
            _ => Err(SqlError::unsupported("this statement in WITH").at(name.position)),
        };
        let outer = std::mem::replace(&mut self.rule_state.is_in_with, true);
        let bound = if table.recursive { self.with_forbidden_cte(name, rejection, bind) } else { bind(self) };
        self.rule_state.is_in_with = outer;
        bound
    }

    /// Runs `bind` such that a reference to the CTE `name` fails with `error`.
    fn with_forbidden_cte<T>(
        &mut self,
        name: &Ident,
        error: SqlError,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let ctes = self.ctes.len();
        self.ctes.push(CteEntry::forbidden(&name.name, error));
        let bound = bind(self);
        self.ctes.truncate(ctes);
        bound
    }

    /// Binds a CTE of WITH RECURSIVE, which may reference itself.
    fn bind_recursive_cte(&mut self, table: &ast::CommonTableExpr, query: &ast::Query) -> Result<Plan> {
        let name = &table.alias.name;
        if let QueryBody::Set { first, rest } = &query.body
            && let Some((link, before)) = rest.split_last()
            && link.operator == SetOperator::Union
        {
            let ctes = self.ctes.len();
            let plan = self.bind_recursive_union(table, query, first, before, link);
            self.ctes.truncate(ctes);
            if let Some(plan) = plan? {
                return Ok(plan);
            }
        }
        let message = format!(
            "recursive query \"{}\" does not have the form non-recursive-term UNION [ALL] recursive-term",
            name.name
        );
        let rejection = SqlError::new(SqlState::INVALID_RECURSION, message).at(name.position);
        let plan = self.with_forbidden_cte(name, rejection, |binder| binder.bind_query(query))?;
        reject_search_cycle(table)?;
        Ok(plan)
    }

    /// Binds `first UNION next` as a recursive union. Returns `None` if `next` does not reference
    /// the CTE.
    fn bind_recursive_union(
        &mut self,
        table: &ast::CommonTableExpr,
        query: &ast::Query,
        first: &QueryBody,
        before: &[ast::SetLink],
        link: &ast::SetLink,
    ) -> Result<Option<Plan>> {
        let name = &table.alias.name;
        let ctes = self.bind_with_clause(&query.with)?;
        let message = format!(
            "recursive reference to query \"{}\" must not appear within its non-recursive term",
            name.name
        );
        let rejection = SqlError::new(SqlState::INVALID_RECURSION, message);
        let mut first = self.with_forbidden_cte(name, rejection, |binder| match before {
            [] => binder.bind_query_body(first, None),
            _ => {
                let body = QueryBody::Set { first: Box::new(first.clone()), rest: before.to_vec() };
                binder.bind_query_body(&body, None)
            }
        })?;
        for (column, name) in first.schema.iter_mut().zip(&table.alias.columns) {
            column.name.clone_from(&name.name);
        }
        let search = self.bind_search_cycle(table, &first.schema)?;
        let (mut hidden, mut extended) = (0, None);
        if let Some(search) = &search {
            if !before.is_empty() {
                return Err(not_a_select("left", SqlState::FEATURE_NOT_SUPPORTED));
            }
            first = self.add_search_cycle_columns(first, search, true)?;
            (hidden, extended) = (search.count(), Some(search.extend_recursive_term(&link.body, name)?));
        }
        let number = self.cte_count;
        self.cte_count += 1;
        let entry = CteEntry::new(&name.name, number, first.schema.clone());
        self.ctes.push(CteEntry { is_recursive: true, hidden, ..entry });
        let within = self.recursion_forbidden_in.take();
        let next = self.bind_set_operand(extended.as_ref().unwrap_or(&link.body));
        self.recursion_forbidden_in = within;
        let entry = self.ctes.pop().expect("the CTE was pushed above");
        let mut next = next?;
        if entry.references == 0 {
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
        let types = self.recursive_union_types(&first, &next, &name.name, query, &link.body)?;
        if !link.all && types.iter().any(|ty| self.is_nondeterministic(*ty)) {
            return Err(SqlError::unsupported("a recursive UNION with a nondeterministic collation")
                .at(link.position));
        }
        self.resolve_unknown(&mut next, &types, &|_| link.position)?;
        let mut next = self.coerce_plan_output(next, &types, link.position)?;
        if let Some(search) = &search {
            next = self.add_search_cycle_columns(next, search, false)?;
        }
        self.count_operator(link.position)?;
        let schema = first.schema.iter().map(|c| OutputColumn { source: (0, 0), ..c.clone() }).collect();
        let (first, next) = (Box::new(first), Box::new(next));
        let plan = Plan { op: Op::Recursive { number, first, next, distinct: !link.all }, schema };
        Ok(Some(attach_ctes(plan, ctes)))
    }

    /// Returns the column types of the non-recursive term. Fails if the recursive term would
    /// require wider ones.
    fn recursive_union_types(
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
            // Earlier versions accepted a domain in the non-recursive term only, and stored such
            // queries.
            let is_stored = self.is_stored || self.body_bindings().is_some();
            if overall != first.ty && !(is_stored && overall == first.ty.base()) {
                let message = format!(
                    "recursive query \"{name}\" column {} has type {} in non-recursive term but type {} overall",
                    n + 1,
                    self.format_type(first.ty),
                    self.format_type(overall)
                );
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("Cast the output of the non-recursive term to the correct type.")
                    .at(sides[0].1));
            }
            if self.collator(overall) != self.collator(first.ty) {
                let [own, overall] = [first.ty, overall].map(|ty| self.collation_name(ty.collation_oid()));
                let message = format!(
                    "recursive query \"{name}\" column {} has collation \"{own}\" in non-recursive term but collation \"{overall}\" overall",
                    n + 1
                );
                return Err(SqlError::new(COLLATION_MISMATCH, message)
                    .hint("Use the COLLATE clause to set the collation of the non-recursive term.")
                    .at(sides[0].1));
            }
        }
        Ok(first.schema.iter().map(|column| column.ty).collect())
    }
}

/// Fails if a non-recursive CTE has a SEARCH or CYCLE clause.
fn reject_search_cycle(table: &ast::CommonTableExpr) -> Result<()> {
    if table.search.is_none() && table.cycle.is_none() {
        return Ok(());
    }
    let message = "WITH query is not recursive";
    Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(table.alias.name.position))
}

/// Attaches CTEs to a query's plan: each is either inlined at its references or computed by a
/// `With` operator on top.
pub(crate) fn attach_ctes(mut query: Plan, ctes: Vec<BoundCte>) -> Plan {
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
