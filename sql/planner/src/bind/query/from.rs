//! Binds the FROM clause: tables, views, CTE references, subqueries, table functions and joins.
//!
//! Each item yields a node and a [`Scope`] that maps names to its columns. The right side of a join
//! is bound while the left side is an enclosing query level, which LATERAL makes visible.

use std::sync::Arc;

use cairn_sql_catalog::cache::RELATIONS_BY_OID;
use cairn_sql_catalog::inheritance_tree::TABLE_OID_ATTNUM;
use cairn_sql_catalog::system::{self, SystemView, descriptor};
use cairn_sql_catalog::tree::{
    COMMIT_TIMESTAMP_ATTNUM, CTID_ATTNUM, Column, Expr, Form, FromItem, Id, Join, Node, Relation, Sample,
    Source, XMIN_ATTNUM,
};
use cairn_sql_catalog::{DescriptorKind, TableDesc};
use cairn_sql_parser::ast::{
    self, Alias, CallForm, Ident, JoinClause, JoinCondition, JoinType, ObjectName, TableRef,
};
use cairn_sql_types::collation::{self, Derivation};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Oid, Result, Type, TypeKind};

use crate::bind::Binder;
use crate::bind::scope::{Clause, QueryLevel, Scope, ScopeColumn, ScopeItem};

/// The columns that `SELECT * FROM sequence` returns.
pub(crate) const SEQUENCE_COLUMNS: [(&str, TypeKind); 3] =
    [("last_value", TypeKind::Int8), ("log_cnt", TypeKind::Int8), ("is_called", TypeKind::Bool)];

impl Binder<'_> {
    /// Binds a FROM list.
    pub(crate) fn bind_from(&mut self, written: &[TableRef]) -> Result<(Vec<FromItem>, Scope)> {
        let outer = std::mem::replace(&mut self.from_start, self.levels.len());
        let bound =
            written.iter().try_fold((Vec::new(), Scope::default()), |(mut items, mut scope), item| {
                let (item, own) = self.beside(&mut scope, |binder| binder.bind_table_ref(item))?;
                scope.join(own)?;
                items.push(item);
                Ok((items, scope))
            });
        self.from_start = outer;
        bound
    }

    /// Runs `bind` for an item that follows those in `left`, which it sees if it is LATERAL.
    fn beside<T>(&mut self, left: &mut Scope, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let level = QueryLevel::new(std::mem::take(left), Clause::Other("FROM"));
        self.levels.push(QueryLevel { visible: false, from_start: Some(self.from_start), ..level });
        let bound = bind(self);
        *left = self.levels.pop().expect("the level was pushed above").scope;
        bound
    }

    fn bind_table_ref(&mut self, item: &TableRef) -> Result<(FromItem, Scope)> {
        match item {
            TableRef::AliasedJoin { table, alias } => {
                let (mut item, scope) = self.bind_table_ref(table)?;
                let FromItem::Join(join) = &mut item else {
                    unreachable!("the parser puts only a join in parentheses")
                };
                let visible = scope.columns.into_iter().filter(|column| !column.hidden);
                let mut relation = join_item(join.id, &alias.name.name, visible, 1);
                apply_alias(&mut relation, alias, "join expression")?;
                join.alias = Some(alias.name.name.clone());
                join.column_aliases = alias.columns.iter().map(|name| name.name.clone()).collect();
                Ok((
                    item,
                    Scope { aliased: [scope.relations, scope.aliased].concat(), ..Scope::of(relation) },
                ))
            }
            TableRef::Joined { first, joins } => {
                // A recursive CTE must not reference itself on the nullable side of an outer join.
                let nulls_left_side =
                    |join: &JoinClause| matches!(join.kind, JoinType::Right | JoinType::Full);
                let first = match joins.iter().any(nulls_left_side) {
                    true => self.without_recursion("an outer join", |binder| binder.bind_table_ref(first))?,
                    false => self.bind_table_ref(first)?,
                };
                joins.iter().try_fold(first, |(left, scope), join| self.bind_join(left, scope, join))
            }
            _ => self.bind_relation(item).map(|(relation, item)| (relation.into(), Scope::of(item))),
        }
    }

    fn bind_relation(&mut self, written: &TableRef) -> Result<(Relation, ScopeItem)> {
        let id = self.new_id();
        let (position, alias, (source, mut item)) = match written {
            TableRef::Table { name, alias } => {
                (name.position, alias.as_ref(), self.bind_named_relation(id, name)?)
            }
            TableRef::Subquery { query, alias, lateral, position } => {
                let query = self.with_lateral(*lateral, |binder| binder.bind_query(query))?;
                let item = ScopeItem::new(id, "", &query.columns);
                (
                    *position,
                    Some(alias),
                    (Source::Subquery { query: Box::new(query), lateral: *lateral }, item),
                )
            }
            // Functions in FROM are implicitly LATERAL.
            TableRef::Functions { calls, ordinality, alias, column_types, definitions } => {
                let bound = self.with_lateral(true, |binder| {
                    if let ([call], false, []) = (calls.as_slice(), *ordinality, column_types.as_slice())
                        && let Some(syntax) = &call.syntax
                        && let CallForm::JsonTable { root, raises_errors } = &syntax.form
                    {
                        let level = QueryLevel::of_clause("functions in FROM");
                        let (table, columns) = binder.in_level(level, |binder| {
                            binder.bind_json_table(call, syntax, root, *raises_errors)
                        })?;
                        return Ok((
                            Source::JsonTable(Box::new(table)),
                            ScopeItem::new(id, &call.name.name, &columns),
                        ));
                    }
                    binder.bind_from_functions(
                        id,
                        (calls, definitions),
                        *ordinality,
                        alias.as_ref(),
                        column_types,
                    )
                })?;
                (calls[0].name.position, alias.as_ref(), bound)
            }
            TableRef::Sampled { table, method, args, seed } => {
                return self.bind_tablesample(table, method, args, seed.as_ref());
            }
            TableRef::AliasedJoin { .. } | TableRef::Joined { .. } => unreachable!("the caller binds joins"),
        };
        self.count_operator(position)?;
        let mut relation = Relation::new(id, source);
        if let Some(alias) = alias {
            relation.column_aliases = apply_alias(&mut item, alias, "table")?;
            relation.alias = Some(item.alias.clone());
        }
        if let Source::Functions { calls, .. } = &relation.source {
            // The function may be renamed.
            relation.alias = Some(item.alias.clone());
            if let [column] = item.columns.as_slice()
                && item.row.is_none()
                && !calls[0].has_definitions
                && column.name != item.alias
            {
                // For a scalar function, a whole-row reference yields the scalar itself.
                item.columns.push(ScopeColumn { name: item.alias.clone(), hidden: true, ..column.clone() });
            }
        }
        Ok((relation, item))
    }

    /// Runs `bind` with the preceding FROM items visible if `lateral` is true, and hidden
    /// otherwise.
    fn with_lateral<T>(&mut self, lateral: bool, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        // LATERAL applies to its own FROM clause only. Enclosing clauses keep their visibility.
        let depth = self.from_start;
        let saved: Vec<bool> = self.levels[depth..].iter().map(|l| l.visible).collect();
        for level in &mut self.levels[depth..] {
            level.visible = lateral;
        }
        let result = bind(self);
        for (level, visible) in self.levels[depth..].iter_mut().zip(saved) {
            level.visible = visible;
        }
        result
    }

    /// Binds TABLESAMPLE. PostgreSQL's SYSTEM method samples whole pages for speed; here it behaves
    /// like BERNOULLI.
    fn bind_tablesample(
        &mut self,
        table: &TableRef,
        method: &ObjectName,
        args: &[ast::Expr],
        seed: Option<&ast::Expr>,
    ) -> Result<(Relation, ScopeItem)> {
        let message = "TABLESAMPLE clause can only be applied to tables and materialized views";
        let misplaced = SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        let TableRef::Table { name, .. } = table else { return Err(misplaced) };
        let (mut relation, item) = self.bind_relation(table)?;
        let (Source::Table { sample, .. }, Some(_)) = (&mut relation.source, &item.table) else {
            return Err(misplaced.at(name.position));
        };
        if !matches!(method.name.as_str(), "bernoulli" | "system") {
            let message = format!("tablesample method {method} does not exist");
            return Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message).at(method.position));
        }
        let [percentage] = args else {
            let message = format!("tablesample method {method} requires 1 argument, not {}", args.len());
            return Err(SqlError::new(SqlState(*b"2202H"), message).at(method.position));
        };
        let mut argument = |expr, kind, clause| {
            let value = self.bind_standalone_expr(expr, clause)?;
            self.coerce_clause_argument(value, kind, clause)
        };
        let percentage = argument(percentage, TypeKind::Float4, "TABLESAMPLE")?;
        let seed = seed.map(|seed| argument(seed, TypeKind::Float8, "REPEATABLE")).transpose()?;
        *sample = Some(Box::new(Sample { method: method.name.clone(), percentage, seed }));
        Ok((relation, item))
    }

    /// Binds a relation name in FROM: a CTE, a transition table, or a relation of the catalog.
    fn bind_named_relation(&mut self, id: Id, name: &ObjectName) -> Result<(Source, ScopeItem)> {
        if name.schema.is_none() {
            if let Some(cte) = self.ctes.iter_mut().rev().find(|cte| cte.name == name.name) {
                cte.reference(name.position, self.recursion_forbidden_in)?;
                let mut item = ScopeItem::new(id, &name.name, &cte.columns);
                item.columns.iter_mut().rev().take(cte.hidden).for_each(|column| column.hidden = true);
                return Ok((Source::Cte(cte.id), item));
            }
            if let Some(table) = self
                .variables()
                .and_then(|variables| variables.tables.iter().find(|table| *table.name == *name.name))
            {
                let columns: Vec<_> = table
                    .schema
                    .iter()
                    .map(|column| Column { name: column.name.clone(), ty: column.ty })
                    .collect();
                return Ok((Source::Transition(name.name.clone()), ScopeItem::new(id, &name.name, &columns)));
            }
        }
        let by_oid =
            name.name.parse::<Oid>().ok().filter(|_| name.schema.as_deref() == Some(RELATIONS_BY_OID));
        let system = match by_oid {
            Some(oid) => system::by_oid(oid),
            None => self.catalog.system_view(name.schema.as_deref(), &name.name),
        };
        let (oid, item) = match system {
            Some(view) => {
                let columns = view
                    .columns
                    .iter()
                    .map(|column| Column { name: column.0.to_owned(), ty: system_column_type(view, column) });
                let mut item = ScopeItem::new(id, view.name, &columns.collect::<Vec<_>>());
                (item.schema, item.row) =
                    (Some(view.schema.to_owned()), descriptor(view.oid).map(TableDesc::row_type));
                item.add_system_column(TABLE_OID_ATTNUM);
                if view.is_table() {
                    item.add_system_column(XMIN_ATTNUM);
                }
                (view.oid, item)
            }
            None => {
                let table = self
                    .catalog
                    .table(name.schema.as_deref(), &name.name)
                    .ok_or_else(|| self.undefined_relation(name))?;
                self.require_schema_usage(name, table.schema)?;
                (table.id, self.table_item(id, &table))
            }
        };
        Ok((Source::Table { oid, only: name.only, sample: None }, item))
    }

    /// Builds the scope entry for a table, view or sequence.
    pub(crate) fn table_item(&self, id: Id, table: &Arc<TableDesc>) -> ScopeItem {
        let mut item = if table.kind == DescriptorKind::Sequence {
            ScopeItem::new(
                id,
                &table.name,
                &SEQUENCE_COLUMNS.map(|(name, kind)| Column { name: name.to_owned(), ty: kind.into() }),
            )
        } else {
            ScopeItem { row: Some(table.row_type()), ..ScopeItem::of_row(id, &table.name, &table.columns) }
        };
        item.schema = Some(self.catalog.schema_name(table.schema));
        if table.has_rows() {
            item.table = Some(table.clone());
            for attnum in [TABLE_OID_ATTNUM, XMIN_ATTNUM, CTID_ATTNUM, COMMIT_TIMESTAMP_ATTNUM] {
                item.add_system_column(attnum);
            }
        }
        item
    }

    fn bind_join(
        &mut self,
        left: FromItem,
        mut scope: Scope,
        written: &JoinClause,
    ) -> Result<(FromItem, Scope)> {
        let (right, right_scope) = self.beside(&mut scope, |binder| match written.kind {
            JoinType::Left | JoinType::Full => {
                binder.without_recursion("an outer join", |binder| binder.bind_table_ref(&written.right))
            }
            _ => binder.bind_table_ref(&written.right),
        })?;
        if matches!(written.kind, JoinType::Right | JoinType::Full)
            && scope
                .relations
                .iter()
                .chain(&scope.aliased)
                .any(|relation| Node::From(&right).reads(relation.id))
        {
            let message = "The combining JOIN type must be INNER or LEFT for a LATERAL reference.";
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(written.position));
        }
        let left_columns = scope.columns.len();
        scope.join(right_scope)?;
        let mut join = Join {
            id: self.new_id(),
            kind: written.kind,
            left,
            right,
            on: None,
            using: Vec::new(),
            using_alias: None,
            alias: None,
            column_aliases: Vec::new(),
        };
        match &written.condition {
            JoinCondition::None => {}
            JoinCondition::On(condition) => {
                self.levels.push(QueryLevel::new(scope, Clause::Other("JOIN conditions")));
                let on = self.bind_condition(condition, "JOIN/ON");
                scope = self.levels.pop().expect("the level was pushed above").scope;
                join.on = Some(on?);
            }
            JoinCondition::Using(names, alias) => {
                self.merge_using_columns(&mut join, &mut scope, left_columns, names)?;
                if let Some(alias) = alias {
                    let item =
                        join_item(join.id, &alias.name, scope.columns[..names.len()].iter().cloned(), -1);
                    scope
                        .join(Scope { relations: vec![item], ..Scope::default() })
                        .map_err(|error| error.at(alias.position))?;
                    join.using_alias = Some(alias.name.clone());
                }
            }
            JoinCondition::Natural => {
                let (left, right) = scope.columns.split_at(left_columns);
                let common =
                    left.iter().filter(|l| !l.hidden && right.iter().any(|r| !r.hidden && r.name == l.name));
                let names: Vec<_> = common
                    .map(|column| Ident { name: column.name.clone(), position: written.position })
                    .collect();
                self.merge_using_columns(&mut join, &mut scope, left_columns, &names)?;
            }
        }
        Ok((FromItem::Join(Box::new(join)), scope))
    }

    /// Builds the condition of USING, and merges each pair of its columns into one column at the
    /// front of the scope. The first `left` columns of the scope are those of the left side.
    fn merge_using_columns(
        &mut self,
        join: &mut Join,
        scope: &mut Scope,
        left: usize,
        names: &[Ident],
    ) -> Result<()> {
        let (mut tests, mut merged) = (Vec::new(), Vec::new());
        for (name, number) in names.iter().zip(1..) {
            let (left, right) = using_columns(scope, left, name)?;
            let mut sides = vec![left.value.clone(), right.value.clone()];
            let operands = sides.clone();
            let ty = self.unify(sides.iter_mut().collect(), "JOIN/USING")?;
            tests.push(self.bind_operator(None, "=", operands, name.position)?);
            let value = match join.kind {
                JoinType::Full => Expr::new(Form::Coalesce, sides, ty),
                kind => sides.swap_remove(usize::from(kind == JoinType::Right)),
            };
            let value = if matches!(value.form, Form::Column(..)) {
                value
            } else {
                value.wrap(Form::JoinColumn(join.id, number))
            };
            merged.push(ScopeColumn { name: name.name.clone(), value, hidden: false });
            join.using.push(name.name.clone());
        }
        scope.columns.retain(|column| !join.using.contains(&column.name));
        scope.columns.splice(0..0, merged);
        join.on = (!tests.is_empty()).then(|| Expr::combine(Form::And, tests));
        Ok(())
    }
}

/// Builds the scope entry for the alias of a join. `sign` is that of its column numbers.
fn join_item(id: Id, alias: &str, columns: impl Iterator<Item = ScopeColumn>, sign: i16) -> ScopeItem {
    let columns = columns.zip(1..).map(|(column, n)| ScopeColumn {
        value: column.value.wrap(Form::JoinColumn(id, sign * n)),
        ..column
    });
    ScopeItem { columns: columns.collect(), is_join: true, ..ScopeItem::new(id, alias, []) }
}

fn using_columns<'s>(
    scope: &'s Scope,
    left: usize,
    name: &Ident,
) -> Result<(&'s ScopeColumn, &'s ScopeColumn)> {
    let (l, r) = scope.columns.split_at(left);
    let find = |columns: &'s [ScopeColumn], side: &str| {
        let mut found = columns.iter().filter(|c| !c.hidden && c.name == name.name);
        let first = found.next().ok_or_else(|| {
            SqlError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("column \"{}\" specified in USING clause does not exist in {side} table", name.name),
            )
        })?;
        if found.next().is_some() {
            return Err(SqlError::new(
                SqlState::AMBIGUOUS_COLUMN,
                format!("common column name \"{}\" appears more than once in {side} table", name.name),
            ));
        }
        Ok(first)
    };
    Ok((find(l, "left")?, find(r, "right")?))
}

/// Applies a table alias and its column aliases, and returns those with their column numbers.
/// `what` names the kind of relation in the error message.
pub(crate) fn apply_alias(item: &mut ScopeItem, alias: &Alias, what: &str) -> Result<Vec<(i16, String)>> {
    let (available, specified) = (item.visible().count(), alias.columns.len());
    if specified > available {
        let message = format!(
            "{what} \"{}\" has {available} columns available but {specified} columns specified",
            alias.name.name
        );
        return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message));
    }
    (item.alias, item.schema) = (alias.name.name.clone(), None);
    let mut renamed = Vec::new();
    for (column, name) in item.columns.iter_mut().filter(|column| !column.hidden).zip(&alias.columns) {
        column.name.clone_from(&name.name);
        if let Form::Column(_, number) = column.value.form {
            renamed.push((number, name.name.clone()));
        }
    }
    Ok(renamed)
}

/// Returns the type of a system view's column. YES/NO columns of `information_schema` are
/// `varchar(3)`.
pub(crate) fn system_column_type(view: &SystemView, (name, kind): &(&str, TypeKind)) -> Type {
    const OTHER_YES_NO_COLUMNS: [&str; 4] =
        ["identity_cycle", "initially_deferred", "with_hierarchy", "cycle_option"];
    let is_yes_no = name.starts_with("is_") && *name != "is_generated" || OTHER_YES_NO_COLUMNS.contains(name);
    let modifier = if view.schema == "information_schema" && is_yes_no { 7 } else { -1 };
    // In PostgreSQL, catalogs have the collation "C", but most text in the views over them does
    // not.
    const FIRST_VIEW_OID: u32 = 12_000;
    let is_bytewise = view.oid < FIRST_VIEW_OID || view.schema == "information_schema";
    let derivation = if is_bytewise { Derivation::implicit(collation::C) } else { Derivation::OF_TYPE };
    Type::with_modifier(*kind, modifier).with_collation(derivation)
}
