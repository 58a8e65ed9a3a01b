//! Name resolution: scopes, query levels and column references.
//!
//! A [`Scope`] lists the relations and columns of one FROM clause. The binder keeps a stack of
//! [`QueryLevel`]s, one per nested query or clause.

use std::sync::Arc;

use cairn_sql_catalog::tree::{Column, Expr, Form, Id, NodeMut, ROW, Window};
use cairn_sql_catalog::{ColumnDesc, RoutineDesc, TableDesc};
use cairn_sql_parser::ast::{self, Ident};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Repr, Result, Type, TypeKind};

use super::Binder;
use crate::plan::variables::VariableConflict;

/// A column that is visible through a FROM item.
#[derive(Clone, Debug)]
pub struct ScopeColumn {
    pub name: String,
    /// The expression that a reference to it becomes.
    pub value: Expr,
    /// Excluded from `*`.
    pub hidden: bool,
}

impl ScopeColumn {
    pub fn new(name: &str, relation: Id, number: i16, ty: Type) -> ScopeColumn {
        let value = Expr::leaf(Form::Column(relation, number), ty.referenced());
        ScopeColumn { name: name.to_owned(), value, hidden: number < 0 }
    }
}

/// A FROM item as names see it.
#[derive(Clone, Debug)]
pub struct ScopeItem {
    pub id: Id,
    /// The alias, or the name if there is none.
    pub alias: String,
    /// The schema, if the relation has no alias.
    pub schema: Option<String>,
    pub columns: Vec<ScopeColumn>,
    /// The descriptor, if it is a table.
    pub table: Option<Arc<TableDesc>>,
    /// The named row type, if there is one.
    pub row: Option<TypeKind>,
    pub is_join: bool,
    /// True for a function of a scalar type, whose whole row is its only column.
    pub is_scalar: bool,
}

impl ScopeItem {
    /// Creates an item whose columns are numbered by position.
    pub fn new<'c>(id: Id, alias: &str, columns: impl IntoIterator<Item = &'c Column>) -> ScopeItem {
        let columns =
            columns.into_iter().zip(1..).map(|(column, n)| ScopeColumn::new(&column.name, id, n, column.ty));
        let (alias, columns) = (alias.to_owned(), columns.collect());
        ScopeItem {
            id,
            alias,
            schema: None,
            columns,
            table: None,
            row: None,
            is_join: false,
            is_scalar: false,
        }
    }

    /// Creates an item for a row with these columns.
    pub fn of_row(id: Id, alias: &str, columns: &[ColumnDesc]) -> ScopeItem {
        let columns = columns.iter().filter(|column| !column.hidden);
        let columns = columns.map(|column| ScopeColumn::new(&column.name, id, column.attnum, column.ty));
        ScopeItem { columns: columns.collect(), ..ScopeItem::new(id, alias, []) }
    }

    /// Returns the columns that `*` stands for.
    pub fn visible(&self) -> impl Iterator<Item = &ScopeColumn> {
        self.columns.iter().filter(|column| !column.hidden)
    }
}

/// The relations of a FROM clause.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// Relations, for qualified names.
    pub relations: Vec<ScopeItem>,
    /// Columns for unqualified names and `*`, in order.
    pub columns: Vec<ScopeColumn>,
    /// The relations that the alias of a join hides.
    pub aliased: Vec<ScopeItem>,
}

impl Scope {
    /// Creates a scope with one relation.
    pub fn of(relation: ScopeItem) -> Scope {
        Scope { columns: relation.columns.clone(), relations: vec![relation], aliased: Vec::new() }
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
        self.aliased.extend(other.aliased);
        Ok(())
    }

    /// Finds a relation by its id, even if it has no visible name.
    pub fn by_id(&self, id: Id) -> Option<&ScopeItem> {
        self.relations.iter().chain(&self.aliased).find(|relation| relation.id == id)
    }
}

/// The clause that contains an expression. Determines whether aggregates are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clause {
    /// A clause that allows aggregates.
    Grouped,

    /// A clause that does not allow aggregates, with its name for error messages.
    Other(&'static str),
}

/// The state of one query level while its expressions are bound.
#[derive(Debug)]
pub struct QueryLevel {
    pub scope: Scope,
    /// The id of the query, if this is the level of a SELECT.
    pub query: Id,
    /// True once it has an aggregate or a call of GROUPING.
    pub is_aggregated: bool,
    pub windows: Vec<Window>,
    /// Set while binding a window function call: the error message for a nested window function.
    pub in_window: Option<&'static str>,
    /// True if FROM references the recursive CTE that is being defined.
    pub has_self_reference: bool,
    /// The clause being bound.
    pub clause: Clause,
    /// True while binding the arguments of an aggregate of this or an enclosing level.
    pub in_aggregate: bool,
    /// True if set-returning functions are allowed.
    pub allows_srfs: bool,
    /// True in the RETURNING list of MERGE, where `MERGE_ACTION()` is allowed.
    pub has_merge_action: bool,
    /// True if nested queries can reference this level. FROM items see preceding items only under
    /// LATERAL.
    pub visible: bool,
    /// For the left side of a join: the depth of the first level of the same FROM clause. Nested
    /// joins add a level each, but share one namespace.
    pub from_start: Option<usize>,
}

impl QueryLevel {
    pub fn new(scope: Scope, clause: Clause) -> QueryLevel {
        QueryLevel {
            scope,
            query: ROW,
            is_aggregated: false,
            windows: Vec::new(),
            in_window: None,
            has_self_reference: false,
            clause,
            in_aggregate: false,
            allows_srfs: false,
            has_merge_action: false,
            visible: true,
            from_start: None,
        }
    }

    /// Creates the level of a clause that has no columns of its own and allows no aggregates.
    pub fn of_clause(clause: &'static str) -> QueryLevel {
        QueryLevel::new(Scope::default(), Clause::Other(clause))
    }
}

impl Binder<'_> {
    /// Resolves a reference to a column or to a variable of the enclosing routine. `relation.f` may
    /// also be the function call `f(relation)`.
    pub(crate) fn bind_column_ref(&mut self, parts: &[Ident], position: usize) -> Result<Expr> {
        match self.column_or_variable(parts, position) {
            Err(error)
                if error.state() == SqlState::UNDEFINED_COLUMN
                    && matches!(parts, [only] if only.name == "$0") =>
            {
                Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, "there is no parameter $0").at(position))
            }
            Err(error) if parts.len() > 1 && error.state() == SqlState::UNDEFINED_COLUMN => {
                if !self.has_function_of_row(parts)? {
                    return Err(error);
                }
                self.bind_function_call(
                    &ast::FunctionCall::from_attribute_notation(parts, position),
                    position,
                )
            }
            found => found,
        }
    }

    /// Returns true if `relation.name` can be read as a call of a user-defined function on the
    /// relation's row.
    fn has_function_of_row(&self, parts: &[Ident]) -> Result<bool> {
        let Some((name, relation)) = parts.split_last() else {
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

    fn column_or_variable(&mut self, parts: &[Ident], position: usize) -> Result<Expr> {
        let Some(variables) = self.variables() else { return self.resolve_query_column(parts, position) };
        let conflict = variables.conflict;
        let variable = self.resolve_variable(parts, position);
        match (self.resolve_query_column(parts, position), variable) {
            (Ok(column), Err(_) | Ok(None)) => Ok(column),
            (Ok(column), _) if conflict == VariableConflict::UseColumn => Ok(column),
            (_, Ok(Some(variable))) if conflict == VariableConflict::UseVariable => Ok(variable),
            (Ok(_), _) => {
                let names: Vec<&str> = parts.iter().map(|part| part.name.as_str()).collect();
                let message = format!("column reference \"{}\" is ambiguous", names.join("."));
                let detail = "It could refer to either a PL/pgSQL variable or a table column.";
                Err(SqlError::new(SqlState::AMBIGUOUS_COLUMN, message).detail(detail).at(position))
            }
            (Err(_), Ok(Some(variable))) => Ok(variable),
            (Err(_), Err(error)) => Err(error),
            (Err(error), Ok(None)) => Err(error),
        }
    }

    fn resolve_query_column(&self, parts: &[Ident], position: usize) -> Result<Expr> {
        for depth in (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible) {
            let Some(column) = self.column_at(depth, parts, position)? else { continue };
            if let ([name], Some(start)) = (parts, self.levels[depth].from_start) {
                for sibling in start..depth {
                    if self.column_at(sibling, parts, position)?.is_some() {
                        return Err(ambiguous_column(&name.name, position));
                    }
                }
            }
            return Ok(column.reference(position));
        }
        self.bind_whole_row(parts, position)?.ok_or_else(|| self.unknown_column(parts, position))
    }

    /// Returns the depth of the innermost level that declares a relation, and the relation.
    pub(crate) fn relation_by_id(&self, id: Id) -> Option<(usize, &ScopeItem)> {
        self.levels.iter().enumerate().rev().find_map(|(depth, level)| Some((depth, level.scope.by_id(id)?)))
    }

    pub(crate) fn column_at(
        &self,
        depth: usize,
        parts: &[Ident],
        position: usize,
    ) -> Result<Option<&ScopeColumn>> {
        let scope = &self.levels[depth].scope;
        let (columns, name): (&[ScopeColumn], &str) = match parts {
            [name] => (&scope.columns, &name.name),
            [.., name] => match self.relation_at(depth, &parts[..parts.len() - 1])? {
                Some(relation) => (&relation.columns, &name.name),
                None => return Ok(None),
            },
            [] => unreachable!("a name has parts"),
        };
        // In a join, a system column gives way to the column of another relation.
        let is_system = |column: &ScopeColumn| matches!(column.value.form, Form::Column(_, ..0));
        let mut found = columns.iter().filter(|c| c.name == name && !is_system(c));
        let mut system = columns.iter().filter(|c| c.name == name && is_system(c));
        let (first, second) = match found.next() {
            None => (system.next(), system.next()),
            first => (first, found.next()),
        };
        if second.is_some() {
            return Err(ambiguous_column(name, position));
        }
        if first.is_none() && parts.len() > 1 {
            return Err(SqlError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column {}.{name} does not exist", parts[parts.len() - 2].name),
            )
            .at(position));
        }
        Ok(first)
    }

    /// Finds the innermost visible relation of this name, and the depth of its level.
    pub(crate) fn visible_relation(&self, parts: &[Ident]) -> Result<Option<(usize, &ScopeItem)>> {
        for depth in (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible) {
            if let Some(relation) = self.relation_at(depth, parts)? {
                return Ok(Some((depth, relation)));
            }
        }
        Ok(None)
    }

    /// Finds a relation of a level by its qualified name.
    pub(crate) fn relation_at(&self, depth: usize, parts: &[Ident]) -> Result<Option<&ScopeItem>> {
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
        if let Some(missing) =
            parts.last().and_then(|name| super::expr::system_column::unavailable_error(&name.name))
            && in_table
        {
            return missing.at(position);
        }
        if let [.., table, _] = parts {
            let hidden = self.levels.iter().rposition(|l| {
                (!l.visible || parts.len() > 2) && l.scope.relations.iter().any(|r| r.alias == table.name)
            });
            if let Some(depth) = hidden {
                let name = &table.name;
                let message = format!("invalid reference to FROM-clause entry for table \"{name}\"");
                let error = SqlError::new(SqlState::UNDEFINED_TABLE, message).at(position).detail(format!(
                    "There is an entry for table \"{name}\", but it cannot be referenced from this part of the query."
                ));
                // As in PostgreSQL, a reference from within another lateral item gets no hint.
                let (own, inner) = (&self.levels[depth], &self.levels[depth + 1..]);
                let lacks_lateral = own.from_start.is_some()
                    && !own.visible
                    && !inner.iter().any(|level| level.from_start.is_some() && level.visible);
                return match lacks_lateral {
                    true => error.hint("To reference that table, you must mark this subquery with LATERAL."),
                    false => error,
                };
            }
            let renamed = self.levels.iter().rev().flat_map(|l| &l.scope.relations).find(|r| {
                r.table.as_ref().is_some_and(|desc| desc.name == table.name && r.alias != table.name)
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

impl ScopeColumn {
    /// Returns a reference to the column at a text position.
    pub fn reference(&self, position: usize) -> Expr {
        let mut value = self.value.clone();
        NodeMut::Expr(&mut value).for_each_expr(&mut |part| part.position = position);
        value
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
