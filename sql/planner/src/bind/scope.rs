//! What names mean at a place of a statement.

use std::sync::Arc;

use super::coerce::NOWHERE;
use super::{Binder, system_column};
use crate::ast::{Expr, ExprKind, FunctionCall, Ident, Window};
use crate::catalog::TableDesc;
use crate::catalog::privilege::Rights;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::OutputColumn;
use crate::plan::logical::{Plan, Subquery};
use crate::plan::physical::{Branch, RowSource, SortKey, WindowCall};
use crate::types::{Repr, TypeKind};

/// First virtual position of values that subqueries append to the row (see [`Level`]).
pub const APPLIED: usize = 1 << 40;
/// First virtual position of aggregates.
pub const AGGREGATED: usize = 1 << 41;
/// First virtual position of calls of GROUPING.
pub const GROUPING: usize = 1 << 42;

/// A column that a relation in FROM offers.
#[derive(Clone, Debug)]
pub struct ScopeColumn {
    /// Name.
    pub name: String,
    /// The column over the row of the FROM clause (a COALESCE for FULL JOIN … USING).
    pub value: Scalar,
    /// As in [`OutputColumn`].
    pub source: (u32, i16),
    /// Not shown by `*`.
    pub hidden: bool,
    /// Found by its name though it is hidden.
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
    /// Its alias or name.
    pub alias: String,
    /// Its schema, when it has no alias.
    pub schema: Option<String>,
    /// Columns.
    pub columns: Vec<ScopeColumn>,
    /// The table it is, with the position of its encoded key.
    pub table: Option<(Arc<TableDesc>, usize)>,
    /// The type of its rows, where that has a name.
    pub row: Option<TypeKind>,
    /// Where it stands in the text.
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
    /// The scope of one relation.
    pub fn of(relation: Relation) -> Scope {
        Scope { columns: relation.columns.clone(), relations: vec![relation] }
    }

    /// The scope with its row moved by `offset`.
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

    /// Adds another scope's relations.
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

/// A column that is appended to the row because an expression of the level uses it: the value of a
/// subquery, or of an expression that holds some.
#[derive(Debug)]
pub struct Applied {
    /// Its virtual position is [`APPLIED`] and this.
    pub number: usize,
    /// Name and type.
    pub column: OutputColumn,
    /// What appends it.
    pub by: AppliedBy,
    /// A group key or an aggregate reads it: it is appended before the rows are grouped.
    pub before_grouping: bool,
}

/// See [`Applied`].
#[derive(Debug)]
pub enum AppliedBy {
    /// `Apply`.
    Subquery { subplan: Plan, slots: Vec<(usize, Scalar)>, kind: Subquery },
    /// `Conditional`.
    Conditional { subqueries: Vec<Branch<Plan>>, value: Scalar },
    /// `Project`.
    Value(Scalar),
    /// A join with what a set-returning function returns.
    Set(RowSource),
    /// `Window`, over rows sorted by the partition and this order.
    Window { partition: Vec<Scalar>, order: Vec<SortKey>, call: WindowCall },
}

impl Applied {
    /// The expressions over the level's row.
    pub fn scalars_mut(&mut self) -> Vec<&mut Scalar> {
        match &mut self.by {
            AppliedBy::Subquery { slots, kind, .. } => {
                let left = match kind {
                    Subquery::Quantified { left, .. } => Some(left),
                    _ => None,
                };
                slots.iter_mut().map(|(_, s)| s).chain(left).collect()
            }
            AppliedBy::Conditional { subqueries, value } => {
                let slots = subqueries.iter_mut().flat_map(|b| &mut b.slots);
                slots.map(|(_, s)| s).chain([value]).collect()
            }
            AppliedBy::Value(value) => vec![value],
            AppliedBy::Set(source) => source.scalars_mut().iter_mut().collect(),
            AppliedBy::Window { partition, order, call } => {
                let order = order.iter_mut().map(|key| &mut key.expr);
                partition.iter_mut().chain(order).chain(call.scalars_mut()).collect()
            }
        }
    }

    /// What stands for it in expressions of the level.
    pub fn value(&self) -> Scalar {
        Scalar::Column { index: APPLIED + self.number, ty: self.column.ty }
    }
}

/// Where in a query an expression stands, for errors about aggregates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clause {
    /// Aggregates are allowed.
    Grouped,
    /// Within an aggregate's arguments.
    AggregateArgument,
    /// Anywhere else: its name.
    Other(&'static str),
}

/// A level of query nesting while its expressions are bound.
///
/// Subqueries in expressions become `Apply` operators below the operator that uses them. Until that
/// one is made, their values have virtual positions from [`APPLIED`] on, aggregates such from
/// [`AGGREGATED`] on.
#[derive(Debug)]
pub struct Level {
    /// Names.
    pub scope: Scope,
    /// Columns that the subquery being bound has used: slot and column.
    pub captures: Vec<(usize, Scalar)>,
    /// Subqueries in expressions, not yet attached.
    pub applies: Vec<Applied>,
    /// How many there have been.
    pub applied: usize,
    /// Aggregates.
    pub aggregates: Vec<crate::plan::physical::AggregateCall>,
    /// Arguments of GROUPING, with where they stand.
    pub groupings: Vec<Vec<(Scalar, usize)>>,
    /// The WINDOW clause.
    pub windows: Vec<(String, Window)>,
    /// Within a window function's call: why there must be no other.
    pub in_window: Option<&'static str>,
    /// FROM has a recursive table that is being defined.
    pub reads_itself: bool,
    /// Clause.
    pub clause: Clause,
    /// Its expressions are evaluated by themselves, not by a plan: calls of users' routines stay in them.
    pub is_lone: bool,
    /// A call of a user's function that is written twice is one: rows are grouped or sorted by it.
    pub shares_calls: bool,
    /// Whether a set-returning function may stand there.
    pub takes_sets: bool,
    /// Whether subqueries may see it (FROM items see their left neighbours only under LATERAL).
    pub visible: bool,
    /// For the left side of a join: the depth of the first level of the same FROM clause. Nested
    /// joins add a level each, but share one namespace.
    pub from_start: Option<usize>,
    /// Where columns were last named, for errors about grouping.
    pub named: Vec<(usize, usize, String)>,
}

impl Level {
    /// A level over a scope.
    pub fn new(scope: Scope, clause: Clause) -> Level {
        Level {
            scope,
            captures: Vec::new(),
            applies: Vec::new(),
            applied: 0,
            aggregates: Vec::new(),
            groupings: Vec::new(),
            windows: Vec::new(),
            in_window: None,
            reads_itself: false,
            clause,
            is_lone: false,
            shares_calls: false,
            takes_sets: false,
            visible: true,
            from_start: None,
            named: Vec::new(),
        }
    }
}

impl Binder<'_> {
    /// Resolves the name of a column, or of a variable around the statement. `relation.f` may be a function's call.
    pub(super) fn column(&mut self, parts: &[Ident], position: usize) -> Result<Scalar> {
        match self.column_or_variable(parts, position) {
            Err(error) if parts.len() > 1 && error.state() == SqlState::UNDEFINED_COLUMN => {
                if !self.has_function_of_row(parts)? {
                    return Err(error);
                }
                self.function(&FunctionCall::of_row(parts, position), position)
            }
            found => found,
        }
    }

    /// Whether a user's function takes the rows of a relation, as a column that is not there is named.
    fn has_function_of_row(&self, parts: &[Ident]) -> Result<bool> {
        let Some((name, relation)) = parts.split_last().filter(|_| !self.ignores_search_path()) else {
            return Ok(false);
        };
        for depth in (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible) {
            let Some(found) = self.relation_at(depth, relation)? else { continue };
            let takes = |routine: &Arc<TableDesc>| {
                let signature = routine.routine.as_ref().map(|routine| routine.signature());
                let fits = |kind: TypeKind| found.row.map_or(kind.repr() == Repr::Record, |row| row == kind);
                signature.is_some_and(|kinds| matches!(kinds[..], [kind] if fits(kind)))
            };
            return Ok(self.catalog.routines(None, &name.name).iter().any(takes));
        }
        Ok(false)
    }

    fn column_or_variable(&mut self, parts: &[Ident], position: usize) -> Result<Scalar> {
        let Some(variables) = self.variables() else { return self.column_of_query(parts, position) };
        let columns_first = variables.columns_first;
        let variable = self.variable(parts, position);
        match (self.column_of_query(parts, position), variable) {
            (Ok(column), Err(_) | Ok(None)) => Ok(column),
            (Ok(column), _) if columns_first => Ok(column),
            (Ok(_), _) => {
                let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
                let message = format!("column reference \"{}\" is ambiguous", names.join("."));
                let detail = "It could refer to either a PL/pgSQL variable or a table column.";
                Err(SqlError::new(SqlState::AMBIGUOUS_COLUMN, message).detail(detail).at(position))
            }
            (Err(_), Ok(Some(variable))) => {
                self.note_parameter(parts, position);
                Ok(variable)
            }
            (Err(_), Err(error)) => Err(error),
            (Err(error), Ok(None)) => Err(error),
        }
    }

    fn column_of_query(&mut self, parts: &[Ident], position: usize) -> Result<Scalar> {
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
            self.note_column(depth, &column, position);
            self.need_column(column.source, Rights::SELECT);
            if depth + 1 == top {
                if let Scalar::Column { index, .. } = column.value {
                    let shown = match parts {
                        [.., table, column] => format!("{}.{}", table.name, column.name),
                        _ => self.qualified(depth, index, &column.name),
                    };
                    self.levels[depth].named.push((index, position, shown));
                }
                return Ok(column.value);
            }
            if let Scalar::Column { index, .. } = column.value {
                let shown = self.qualified(depth, index, &column.name);
                self.levels[depth].named.push((index, position, shown));
            }
            return Ok(self.captured(depth, column.value));
        }
        match self.whole_row(parts, position)? {
            Some(row) => Ok(row),
            None => Err(self.unknown_column(parts, position)),
        }
    }

    /// What stands for a value of an outer query's row.
    pub(super) fn captured(&mut self, depth: usize, value: Scalar) -> Scalar {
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

    /// Binds what belongs to the innermost query of which it names a column: an aggregate, or GROUPING. That may be
    /// one around the present query.
    pub(super) fn at_home<'e>(
        &mut self,
        exprs: impl Iterator<Item = &'e Expr>,
        bind: impl FnOnce(&mut Self) -> Result<Scalar>,
    ) -> Result<Scalar> {
        let home = self.innermost_level_used(exprs.collect())?;
        let Some(home) = home.filter(|home| home + 1 < self.levels.len()) else { return bind(self) };
        // The outer query evaluates the arguments, where the CTEs of inner queries do not exist.
        let nested_references = |binder: &Self| -> usize {
            binder.ctes.iter().filter(|cte| cte.depth > home).map(|cte| cte.references).sum()
        };
        let before = nested_references(self);
        let inner = self.levels.split_off(home + 1);
        let value = bind(self);
        self.levels.extend(inner);
        if nested_references(self) != before {
            let message = "outer-level aggregate cannot use a nested CTE";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok(self.captured(home, value?))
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
        // Only binding shows what a subquery uses, so bind it on trial against copies of the levels.
        // Trials do not nest, as that would take exponential time.
        if std::mem::replace(&mut self.is_trial, true) {
            return Ok(None);
        }
        let counters = (self.operators, self.calls);
        let copy =
            |level: &Level| Level { visible: level.visible, ..Level::new(level.scope.clone(), level.clause) };
        let own = Level::new(Scope::default(), Clause::AggregateArgument);
        let copies = self.levels.iter().map(copy).chain([own]).collect();
        let levels = std::mem::replace(&mut self.levels, copies);
        let bound = subqueries.into_iter().try_for_each(|query| self.subquery(query).map(drop));
        let copies = std::mem::replace(&mut self.levels, levels);
        (self.operators, self.calls) = counters;
        self.is_trial = false;
        bound?;
        Ok(used.max(copies.iter().rposition(|level| !level.captures.is_empty())))
    }

    fn qualified(&self, depth: usize, index: usize, name: &str) -> String {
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
        if let Some(missing) = parts.last().and_then(|name| system_column::missing(&name.name))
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
        let error = SqlError::new(SqlState::UNDEFINED_COLUMN, format!("column \"{name}\" does not exist"))
            .at(position);
        match self.similar_column(name) {
            Some(hint) => error.hint(hint),
            None => error,
        }
    }

    /// `Perhaps you meant to reference the column "t.a".`, for a name at a small distance.
    fn similar_column(&self, name: &str) -> Option<String> {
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

/// The columns of a plan as a relation of a given name offers them.
pub fn relation_of(alias: &str, schema: &[OutputColumn]) -> Relation {
    let columns = schema
        .iter()
        .enumerate()
        .map(|(index, column)| ScopeColumn {
            name: column.name.clone(),
            value: Scalar::Column { index, ty: column.ty },
            source: column.source,
            hidden: false,
            is_system: false,
        })
        .collect();
    Relation { alias: alias.to_owned(), schema: None, columns, table: None, row: None, position: NOWHERE }
}
