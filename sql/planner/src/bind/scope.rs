//! Name resolution: scopes, query levels and column references.
//!
//! A [`Scope`] lists the relations and columns of one FROM clause. The binder keeps a stack of
//! [`QueryLevel`]s, one per nested query. A reference to a column of an outer level is captured: it
//! gets a slot, through which the outer query passes the value to the subquery.

use std::sync::Arc;

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{RoutineDesc, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{Expr, ExprKind, FunctionCall, Ident, Window};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Repr, TypeKind};

use super::Binder;
use super::expr::coerce::NO_POSITION;
use super::expr::system_column;
use crate::plan::OutputColumn;
use crate::plan::logical::{Plan, Subquery};
use crate::plan::physical::{LazySubquery, RowSource, SortKey, WindowCall};

/// First virtual position of pending columns (see [`QueryLevel`]).
pub const PENDING_BASE: usize = 1 << 40;
/// First virtual position of aggregates.
pub const AGGREGATE_BASE: usize = 1 << 41;
/// First virtual position of `GROUPING_BASE(...)` calls.
pub const GROUPING_BASE: usize = 1 << 42;

/// A column that is visible through a FROM item.
#[derive(Clone, Debug)]
pub struct ScopeColumn {
    pub name: String,
    /// The column's value over the row of the FROM clause. For FULL JOIN ... USING it is a
    /// COALESCE.
    pub value: Scalar,
    /// Table OID and attribute number, as in [`OutputColumn`].
    pub source: (u32, i16),
    /// Excluded from `*`.
    pub hidden: bool,
    /// Can be referenced by name even though it is hidden.
    pub is_system: bool,
}

impl ScopeColumn {
    /// Hides a column from stored text that predates it, under a name that no identifier can have.
    pub fn hide_as_added(&mut self) {
        self.name.insert(0, '\0');
        (self.hidden, self.is_system) = (true, true);
    }

    /// Returns true if whole-row values contain the column. They follow the current row type, so
    /// they include columns that [`ScopeColumn::hide_as_added`] hides.
    pub fn is_in_row(&self) -> bool {
        !self.hidden || self.name.starts_with('\0')
    }
}

/// A relation in FROM.
#[derive(Clone, Debug)]
pub struct Relation {
    /// The alias, or the name if there is none.
    pub alias: String,
    /// The schema, if the relation has no alias.
    pub schema: Option<String>,
    pub columns: Vec<ScopeColumn>,
    /// For a table: its descriptor and the position of its encoded key in the row.
    pub table: Option<(Arc<TableDesc>, usize)>,
    /// The named row type, if there is one.
    pub row: Option<TypeKind>,
    /// Position in the statement text.
    pub position: usize,
}

/// The relations of a FROM clause.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// Relations, for qualified names.
    pub relations: Vec<Relation>,
    /// Columns for unqualified names and `*`, in order.
    pub columns: Vec<ScopeColumn>,
}

impl Scope {
    /// Creates a scope with one relation.
    pub fn of(relation: Relation) -> Scope {
        Scope { columns: relation.columns.clone(), relations: vec![relation] }
    }

    /// Adds `offset` to all column positions.
    pub fn shifted(mut self, offset: usize) -> Scope {
        for column in self.columns.iter_mut().chain(self.relations.iter_mut().flat_map(|r| &mut r.columns)) {
            column.value.map_columns(&mut |i| i + offset);
        }
        for relation in &mut self.relations {
            if let Some((_, key)) = &mut relation.table {
                *key += offset;
            }
        }
        self
    }

    /// Adds the relations of another scope. Fails if a name is used twice.
    pub fn join(&mut self, other: Scope) -> Result<()> {
        for relation in &other.relations {
            if self.relations.iter().any(|r| r.alias == relation.alias && r.schema == relation.schema) {
                return Err(SqlError::new(
                    SqlState::DUPLICATE_ALIAS,
                    format!("table name \"{}\" specified more than once", relation.alias),
                ));
            }
        }
        self.relations.extend(other.relations);
        self.columns.extend(other.columns);
        Ok(())
    }
}

/// A pending column: a value that an expression uses but that a plan operator must compute, such as
/// a subquery or a window function. [`Binder::attach_pending`] later appends it to the row.
#[derive(Debug)]
pub struct PendingColumn {
    /// The column's virtual position is [`PENDING_BASE`] plus this number.
    pub number: usize,
    pub column: OutputColumn,
    pub source: PendingSource,
    /// True if a grouping key or an aggregate reads the column, so that it must be appended before
    /// grouping.
    pub before_grouping: bool,
}

/// How a pending column is computed.
#[derive(Debug)]
pub enum PendingSource {
    /// A subquery, run by an `Apply` operator.
    Subquery { subplan: Plan, slots: Vec<(usize, Scalar)>, kind: Subquery },
    /// An expression whose subqueries run only when it needs them, in a `Conditional` operator.
    Conditional { subqueries: Vec<LazySubquery<Plan>>, value: Scalar },
    /// An expression, evaluated by a `Project` operator.
    Value(Scalar),
    /// A set-returning function, whose rows are joined with the input.
    SetFunction(RowSource),
    /// A window function, computed by a `Window` operator over rows sorted by `partition` and
    /// `order`.
    Window { partition: Vec<Scalar>, order: Vec<SortKey>, call: WindowCall },
}

impl PendingColumn {
    /// Returns the expressions that are evaluated over the level's row.
    pub fn scalars_mut(&mut self) -> Vec<&mut Scalar> {
        match &mut self.source {
            PendingSource::Subquery { slots, kind, .. } => {
                let left = match kind {
                    Subquery::Quantified { left, .. } => Some(left),
                    _ => None,
                };
                slots.iter_mut().map(|(_, s)| s).chain(left).collect()
            }
            PendingSource::Conditional { subqueries, value } => {
                let slots = subqueries.iter_mut().flat_map(|b| &mut b.slots);
                slots.map(|(_, s)| s).chain([value]).collect()
            }
            PendingSource::Value(value) => vec![value],
            PendingSource::SetFunction(source) => source.scalars_mut().iter_mut().collect(),
            PendingSource::Window { partition, order, call } => {
                let order = order.iter_mut().map(|key| &mut key.expr);
                partition.iter_mut().chain(order).chain(call.scalars_mut()).collect()
            }
        }
    }

    /// Returns a reference to the column by its virtual position.
    pub fn value(&self) -> Scalar {
        Scalar::Column { index: PENDING_BASE + self.number, ty: self.column.ty }
    }
}

/// The clause that contains an expression. Determines whether aggregates are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clause {
    /// A clause that allows aggregates.
    Grouped,
    /// The arguments of an aggregate.
    AggregateArgument,
    /// A clause that does not allow aggregates, with its name for error messages.
    Other(&'static str),
}

/// The state of one query level while its expressions are bound.
///
/// Subqueries in expressions become `Apply` operators below the operator that uses them. Until that
/// operator is built, their values have virtual column positions starting at [`PENDING_BASE`].
/// Aggregates have virtual positions starting at [`AGGREGATE_BASE`].
#[derive(Debug)]
pub struct QueryLevel {
    pub scope: Scope,
    /// Values of this level that the subquery being bound references, as pairs of slot and value.
    pub captures: Vec<(usize, Scalar)>,
    /// Pending columns that are not attached to the plan yet.
    pub pending: Vec<PendingColumn>,
    /// Number of pending columns created so far.
    pub pending_count: usize,
    pub aggregates: Vec<crate::plan::physical::AggregateCall>,
    /// The arguments of each `GROUPING_BASE(...)` call, with their text positions.
    pub groupings: Vec<Vec<(Scalar, usize)>>,
    /// The WINDOW clause.
    pub windows: Vec<(String, Window)>,
    /// Set while binding a window function call: the error message for a nested window function.
    pub in_window: Option<&'static str>,
    /// True if FROM references the recursive CTE that is being defined.
    pub has_self_reference: bool,
    /// The clause being bound.
    pub clause: Clause,
    /// True if the expressions are evaluated on their own, outside a plan. Calls of user-defined
    /// routines then stay in the expression.
    pub is_standalone: bool,
    /// True if identical calls of a user-defined function share one column, because the query
    /// groups or sorts by them.
    pub shares_calls: bool,
    /// True if set-returning functions are allowed.
    pub allows_srfs: bool,
    /// True if nested queries can reference this level. FROM items see preceding items only under
    /// LATERAL.
    pub visible: bool,
    /// For the left side of a join: the depth of the first level of the same FROM clause. Nested
    /// joins add a level each, but share one namespace.
    pub from_start: Option<usize>,
    /// Column references so far, as column position, text position and qualified name. Used for
    /// grouping errors.
    pub column_refs: Vec<(usize, usize, String)>,
}

impl QueryLevel {
    pub fn new(scope: Scope, clause: Clause) -> QueryLevel {
        QueryLevel {
            scope,
            captures: Vec::new(),
            pending: Vec::new(),
            pending_count: 0,
            aggregates: Vec::new(),
            groupings: Vec::new(),
            windows: Vec::new(),
            in_window: None,
            has_self_reference: false,
            clause,
            is_standalone: false,
            shares_calls: false,
            allows_srfs: false,
            visible: true,
            from_start: None,
            column_refs: Vec::new(),
        }
    }
}

impl Binder<'_> {
    /// Resolves a reference to a column or to a variable of the enclosing routine. `relation.f` may
    /// also be the function call `f(relation)`.
    pub(super) fn bind_column_ref(&mut self, parts: &[Ident], position: usize) -> Result<Scalar> {
        match self.column_or_variable(parts, position) {
            Err(error) if parts.len() > 1 && error.state() == SqlState::UNDEFINED_COLUMN => {
                if !self.has_function_of_row(parts)? {
                    return Err(error);
                }
                self.bind_function_call(&FunctionCall::from_attribute_notation(parts, position), position)
            }
            found => found,
        }
    }

    /// Returns true if `relation.name` can be read as a call of a user-defined function on the
    /// relation's row.
    fn has_function_of_row(&self, parts: &[Ident]) -> Result<bool> {
        let Some((name, relation)) = parts.split_last().filter(|_| !self.ignores_search_path()) else {
            return Ok(false);
        };
        for depth in (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible) {
            let Some(found) = self.relation_at(depth, relation)? else { continue };
            let takes = |routine: &Arc<RoutineDesc>| {
                let signature = routine.definition.signature();
                let fits = |kind: TypeKind| found.row.map_or(kind.repr() == Repr::Record, |row| row == kind);
                matches!(signature[..], [ty] if fits(ty.kind))
            };
            return Ok(self.catalog.routines(None, &name.name).iter().any(takes));
        }
        Ok(false)
    }

    fn column_or_variable(&mut self, parts: &[Ident], position: usize) -> Result<Scalar> {
        let Some(variables) = self.variables() else { return self.resolve_query_column(parts, position) };
        let columns_first = variables.columns_first;
        let variable = self.resolve_variable(parts, position);
        match (self.resolve_query_column(parts, position), variable) {
            (Ok(column), Err(_) | Ok(None)) => Ok(column),
            (Ok(column), _) if columns_first => Ok(column),
            (Ok(_), _) => {
                let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
                let message = format!("column reference \"{}\" is ambiguous", names.join("."));
                let detail = "It could refer to either a PL/pgSQL variable or a table column.";
                Err(SqlError::new(SqlState::AMBIGUOUS_COLUMN, message).detail(detail).at(position))
            }
            (Err(_), Ok(Some(variable))) => {
                self.annotate_parameter(parts, position);
                Ok(variable)
            }
            (Err(_), Err(error)) => Err(error),
            (Err(error), Ok(None)) => Err(error),
        }
    }

    fn resolve_query_column(&mut self, parts: &[Ident], position: usize) -> Result<Scalar> {
        let top = self.levels.len();
        for depth in (0..top).rev() {
            if !self.levels[depth].visible {
                continue;
            }
            let Some(column) = self.column_at(depth, parts, position)? else { continue };
            if let ([name], Some(start)) = (parts, self.levels[depth].from_start) {
                for sibling in start..depth {
                    if self.column_at(sibling, parts, position)?.is_some() {
                        return Err(ambiguous_column(&name.name, position));
                    }
                }
            }
            self.annotate_column(depth, &column, position);
            self.require_column_privileges(column.source, Privileges::SELECT);
            if depth + 1 == top {
                if let Scalar::Column { index, .. } = column.value {
                    let display_name = match parts {
                        [.., table, column] => format!("{}.{}", table.name, column.name),
                        _ => self.qualified_column_name(depth, index, &column.name),
                    };
                    self.levels[depth].column_refs.push((index, position, display_name));
                }
                return Ok(column.value);
            }
            if let Scalar::Column { index, .. } = column.value {
                let display_name = self.qualified_column_name(depth, index, &column.name);
                self.levels[depth].column_refs.push((index, position, display_name));
            }
            return Ok(self.capture_outer(depth, column.value));
        }
        match self.bind_whole_row(parts, position)? {
            Some(row) => Ok(row),
            None => Err(self.unknown_column(parts, position)),
        }
    }

    /// Captures a value from the outer level `depth` and returns the slot reference that stands for
    /// it.
    pub(super) fn capture_outer(&mut self, depth: usize, value: Scalar) -> Scalar {
        let ty = value.ty();
        let captures = &mut self.levels[depth].captures;
        if let Scalar::Column { index, .. } = value
            && let Some((slot, _)) =
                captures.iter().find(|(_, c)| matches!(c, Scalar::Column { index: i, .. } if *i == index))
        {
            return Scalar::Outer { slot: *slot, ty };
        }
        let slot = self.slots;
        self.slots += 1;
        captures.push((slot, value));
        Scalar::Outer { slot, ty }
    }

    /// Runs `bind` for an aggregate or `GROUPING_BASE` call at the level that it belongs to: the
    /// innermost level whose columns `exprs` reference. That may be an enclosing query.
    pub(super) fn at_aggregate_level<'e>(
        &mut self,
        exprs: impl Iterator<Item = &'e Expr>,
        bind: impl FnOnce(&mut Self) -> Result<Scalar>,
    ) -> Result<Scalar> {
        let target_depth = self.innermost_level_used(exprs.collect())?;
        let Some(target_depth) = target_depth.filter(|target_depth| target_depth + 1 < self.levels.len())
        else {
            return bind(self);
        };
        // The outer query evaluates the arguments, where the CTEs of inner queries do not exist.
        let nested_references = |binder: &Self| -> usize {
            binder.ctes.iter().filter(|cte| cte.depth > target_depth).map(|cte| cte.references).sum()
        };
        let before = nested_references(self);
        let inner = self.levels.split_off(target_depth + 1);
        let value = bind(self);
        self.levels.extend(inner);
        if nested_references(self) != before {
            let message = "outer-level aggregate cannot use a nested CTE";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok(self.capture_outer(target_depth, value?))
    }

    /// Returns the depth of the innermost level whose columns or whole rows the expressions use,
    /// directly or in subqueries.
    fn innermost_level_used(&mut self, mut exprs: Vec<&Expr>) -> Result<Option<usize>> {
        let (mut used, mut subqueries) = (None, Vec::new());
        let visible = || (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible);
        let of_row =
            |parts: &[Ident]| visible().find(|depth| !matches!(self.relation_at(*depth, parts), Ok(None)));
        while let Some(expr) = exprs.pop() {
            match &expr.kind {
                ExprKind::Column(parts) => {
                    let has =
                        |depth: &usize| !matches!(self.column_at(*depth, parts, expr.position), Ok(None));
                    used = used.max(visible().find(has).or_else(|| of_row(parts)));
                }
                ExprKind::Wildcard(parts) => used = used.max(of_row(parts)),
                ExprKind::Subquery(query)
                | ExprKind::Exists(query)
                | ExprKind::ArraySubquery(query)
                | ExprKind::InSubquery { query, .. }
                | ExprKind::QuantifiedSubquery { query, .. } => subqueries.push(query),
                _ => {}
            }
            exprs.extend(expr.children());
        }
        if subqueries.is_empty() || visible().count() < 2 || used == Some(self.levels.len() - 1) {
            return Ok(used);
        }
        // Only binding reveals which levels a subquery references, so do a dry run against copies
        // of the levels. Dry runs do not nest, because that would take exponential time.
        if std::mem::replace(&mut self.is_dry_run, true) {
            return Ok(None);
        }
        let counters = (self.operator_count, self.routine_call_count);
        let copy = |level: &QueryLevel| QueryLevel {
            visible: level.visible,
            ..QueryLevel::new(level.scope.clone(), level.clause)
        };
        let own = QueryLevel::new(Scope::default(), Clause::AggregateArgument);
        let copies = self.levels.iter().map(copy).chain([own]).collect();
        let levels = std::mem::replace(&mut self.levels, copies);
        let bound = subqueries.into_iter().try_for_each(|query| self.bind_subquery(query).map(drop));
        let copies = std::mem::replace(&mut self.levels, levels);
        (self.operator_count, self.routine_call_count) = counters;
        self.is_dry_run = false;
        bound?;
        Ok(used.max(copies.iter().rposition(|level| !level.captures.is_empty())))
    }

    fn qualified_column_name(&self, depth: usize, index: usize, name: &str) -> String {
        for relation in &self.levels[depth].scope.relations {
            for column in &relation.columns {
                if matches!(column.value, Scalar::Column { index: i, .. } if i == index) {
                    return format!("{}.{}", relation.alias, column.name);
                }
            }
        }
        name.to_owned()
    }

    pub(super) fn column_at(
        &self,
        depth: usize,
        parts: &[Ident],
        position: usize,
    ) -> Result<Option<ScopeColumn>> {
        let scope = &self.levels[depth].scope;
        let (columns, name): (&[ScopeColumn], &str) = match parts {
            [name] => (&scope.columns, &name.name),
            [.., name] => match self.relation_at(depth, &parts[..parts.len() - 1])? {
                Some(relation) => (&relation.columns, &name.name),
                None => return Ok(None),
            },
            [] => unreachable!("a name has parts"),
        };
        let mut found = columns.iter().filter(|c| c.name == name && (!c.hidden || c.is_system));
        let first = found.next();
        if found.next().is_some() {
            return Err(ambiguous_column(name, position));
        }
        if first.is_none() && parts.len() > 1 {
            return Err(SqlError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column {}.{name} does not exist", parts[parts.len() - 2].name),
            )
            .at(position));
        }
        Ok(first.cloned())
    }

    /// Finds the innermost visible relation of this name, and the depth of its level.
    pub(super) fn visible_relation(&self, parts: &[Ident]) -> Result<Option<(usize, &Relation)>> {
        for depth in (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible) {
            if let Some(relation) = self.relation_at(depth, parts)? {
                return Ok(Some((depth, relation)));
            }
        }
        Ok(None)
    }

    /// Finds a relation of a level by its qualified name.
    pub(super) fn relation_at(&self, depth: usize, parts: &[Ident]) -> Result<Option<&Relation>> {
        let (schema, name) = match parts {
            [name] => (None, name),
            [.., schema, name] => (Some(schema.name.as_str()), name),
            [] => unreachable!("a name has parts"),
        };
        let relations = &self.levels[depth].scope.relations;
        let mut found = relations.iter().filter(|r| {
            r.alias == name.name
                && schema.is_none_or(|s| match &r.schema {
                    Some(schema) => schema == s,
                    None => false,
                })
        });
        let first = found.next();
        if found.next().is_some() {
            return Err(SqlError::new(
                SqlState(*b"42P09"),
                format!("table reference \"{}\" is ambiguous", name.name),
            )
            .at(name.position));
        }
        Ok(first)
    }

    fn unknown_column(&self, parts: &[Ident], position: usize) -> SqlError {
        let in_table = self.levels.iter().any(|l| l.scope.relations.iter().any(|r| r.table.is_some()));
        if let Some(missing) = parts.last().and_then(|name| system_column::unavailable_error(&name.name))
            && in_table
        {
            return missing.at(position);
        }
        if let [.., table, _] = parts {
            let hidden = self.levels.iter().any(|l| {
                (!l.visible || parts.len() > 2) && l.scope.relations.iter().any(|r| r.alias == table.name)
            });
            if hidden {
                return SqlError::new(
                    SqlState::UNDEFINED_TABLE,
                    format!("invalid reference to FROM-clause entry for table \"{}\"", table.name),
                )
                .hint(format!(
                    "There is an entry for table \"{}\", but it cannot be referenced from this part of the query.",
                    table.name
                ))
                .at(position);
            }
            let renamed = self.levels.iter().rev().flat_map(|l| &l.scope.relations).find(|r| {
                r.table.as_ref().is_some_and(|(desc, _)| desc.name == table.name && r.alias != table.name)
            });
            if let Some(relation) = renamed {
                return SqlError::new(
                    SqlState::UNDEFINED_TABLE,
                    format!("invalid reference to FROM-clause entry for table \"{}\"", table.name),
                )
                .hint(format!("Perhaps you meant to reference the table alias \"{}\".", relation.alias))
                .at(position);
            }
            return SqlError::new(
                SqlState::UNDEFINED_TABLE,
                format!("missing FROM-clause entry for table \"{}\"", table.name),
            )
            .at(position);
        }
        let name = &parts[0].name;
        // Not a keyword in PostgreSQL 15, so a column with this name takes precedence.
        if name == "system_user" {
            return SqlError::unsupported("SYSTEM_USER").at(position);
        }
        let error = SqlError::new(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"))
            .at(position);
        match self.similar_column_hint(name) {
            Some(hint) => error.hint(hint),
            None => error,
        }
    }

    /// Returns the hint `Perhaps you meant to reference the column
    /// "t.a".` if a column name is within a small edit distance.
    fn similar_column_hint(&self, name: &str) -> Option<String> {
        let level = self.levels.last()?;
        let limit = (name.chars().count() / 2).min(3);
        let mut best: Option<(usize, String)> = None;
        for relation in &level.scope.relations {
            for column in relation.columns.iter().filter(|c| !c.hidden) {
                let distance = edit_distance(name, &column.name);
                if distance <= limit && best.as_ref().is_none_or(|(d, _)| distance < *d) {
                    best = Some((distance, format!("{}.{}", relation.alias, column.name)));
                }
            }
        }
        best.map(|(_, column)| format!("Perhaps you meant to reference the column \"{column}\"."))
    }
}

fn ambiguous_column(name: &str, position: usize) -> SqlError {
    SqlError::new(SqlState::AMBIGUOUS_COLUMN, format!("column reference \"{name}\" is ambiguous"))
        .at(position)
}

fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.iter().enumerate() {
            let above = row[j + 1];
            row[j + 1] = (above + 1).min(row[j] + 1).min(diagonal + usize::from(x != *y));
            diagonal = above;
        }
    }
    row[b.len()]
}

/// Builds a scope entry named `alias` that exposes the output columns of a plan.
pub fn relation_of(alias: &str, schema: &[OutputColumn]) -> Relation {
    let columns = schema
        .iter()
        .enumerate()
        .map(|(index, column)| ScopeColumn {
            name: column.name.clone(),
            value: Scalar::Column { index, ty: column.ty.referenced() },
            source: column.source,
            hidden: false,
            is_system: false,
        })
        .collect();
    Relation { alias: alias.to_owned(), schema: None, columns, table: None, row: None, position: NO_POSITION }
}
