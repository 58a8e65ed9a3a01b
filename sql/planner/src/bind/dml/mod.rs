//! Binds INSERT (including ON CONFLICT), UPDATE, DELETE and MERGE, and their RETURNING lists.
//!
//! The tree refers to the relation that the statement names. The rewriter follows it through views
//! and supplies defaults ([`crate::rewrite`]).

pub(crate) mod rule;
pub(crate) mod trigger;

use std::sync::Arc;

use cairn_sql_catalog::tree::{
    Action, Assignment, Body, Column, ConflictTarget, Expr, Form, Id, Insert, MergeAction, MergeClause,
    Modify, NEW_ROW, NodeMut, OnConflict, Query, ROW, Relation, RowAlias, Source, Statement, SubqueryKind,
    XMAX_ATTNUM,
};
use cairn_sql_catalog::{DescriptorKind, TableDesc};
use cairn_sql_parser::ast::{
    self, CastContext, ExprKind, Ident, IndexItem, MergeMatch, ObjectName, QueryBody, ReturningRows,
    SelectItem, TableRef,
};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Field, Result, Type, TypeKind};

use super::ddl::row_expression::RowExprKind;
use super::expr::composite::select_field;
use super::expr::subquery::subquery_node;
use super::query::has_clauses;
use super::scope::{Clause, QueryLevel, Scope, ScopeColumn, ScopeItem};
use super::{AtPosition, Binder};

/// The offsets from a statement's relation id of the ids of its other rows: EXCLUDED, OLD and NEW.
const EXCLUDED: Id = 1;
const VERSIONS: [Id; 2] = [2, 3];

/// The relation that a statement names.
struct Named {
    table: Arc<TableDesc>,
    item: ScopeItem,
}

/// A column, or a part of one, that receives a value.
struct Destination<'w> {
    target: Expr,
    name: String,
    /// The fields and subscripts, as written.
    part: Option<&'w ast::Expr>,
}

impl Binder<'_> {
    /// Binds a query or a data-modifying statement.
    pub(crate) fn bind_query_statement(&mut self, statement: &ast::Statement) -> Result<Statement> {
        let modify = match statement {
            ast::Statement::Query(query) => return Ok(Statement::Query(Box::new(self.bind_query(query)?))),
            ast::Statement::Stored(stored) => return self.load_statement(stored),
            ast::Statement::Insert(insert) => self.with_ids(|binder| binder.bind_insert(insert))?,
            ast::Statement::Update(update) => self.with_ids(|binder| binder.bind_update(update))?,
            ast::Statement::Delete(delete) => self.with_ids(|binder| binder.bind_delete(delete))?,
            ast::Statement::Merge(merge) => self.with_ids(|binder| binder.bind_merge(merge))?,
            _ => return Err(SqlError::unsupported("a utility statement here")),
        };
        Ok(Statement::Modify(Box::new(modify)))
    }

    /// Binds what all statements have: the WITH clause and the relation.
    fn begin_modify(
        &mut self,
        with: &[ast::CommonTableExpr],
        name: &ObjectName,
        alias: Option<&Ident>,
    ) -> Result<(Modify, Named)> {
        // No subquery may reuse these ids, because the rewriter substitutes their columns.
        let [id, ..] = [(); 4].map(|()| self.new_id());
        let with = self.bind_with_clause(with)?;
        let table = self.lookup_target_relation(name)?;
        self.require_schema_usage(name, table.schema)?;
        let mut item = self.table_item(id, &table);
        let mut relation = Relation::new(id, Source::Table { oid: table.id, only: name.only, sample: None });
        if let Some(alias) = alias {
            (item.alias, item.schema, relation.alias) = (alias.name.clone(), None, Some(alias.name.clone()));
        }
        let modify = Modify {
            with,
            relation,
            action: Action::Delete,
            from: Vec::new(),
            filter: None,
            current_of: None,
            returning: Vec::new(),
            columns: Vec::new(),
            versions: [None, None],
            target: None,
        };
        Ok((modify, Named { table, item }))
    }

    fn bind_insert(&mut self, written: &ast::Insert) -> Result<Modify> {
        let (mut modify, mut named) =
            self.begin_modify(&written.with, &written.table, written.alias.as_ref())?;
        let mut destinations = self.insert_destinations(&named, &written.columns, &written.indirections)?;
        let values = match written.source.as_deref().map(|query| (query, &query.body)) {
            None => Vec::new(),
            Some((query, QueryBody::Values(rows))) if !has_clauses(query) => {
                let id = self.new_id();
                let bind = |binder: &mut Self, row: &[ast::Expr]| {
                    binder.bind_insert_row(&destinations, &written.columns, row)
                };
                let mut rows = self.bind_value_rows(rows, rows.len() == 1, bind)?;
                if rows.len() == 1 {
                    rows.remove(0)
                } else {
                    let column = |destination: &Destination<'_>| Column {
                        name: destination.name.clone(),
                        ty: destination.target.ty,
                    };
                    let columns = destinations[..rows[0].len()].iter().map(column).collect();
                    add_source(&mut modify, id, Query::new(id, Body::Values(rows), columns))
                }
            }
            Some((query, _)) => {
                let id = self.new_id();
                let types: Vec<Type> =
                    destinations.iter().map(|destination| destination.target.ty.kind.into()).collect();
                let query = self.bind_query_with_targets(query, Some(&types))?;
                let positions: Vec<_> = (0..query.columns.len()).map(|n| query.item_position(n)).collect();
                check_insert_width(&destinations, &written.columns, &positions)?;
                let values = add_source(&mut modify, id, query).into_iter().zip(positions).zip(&destinations);
                let values = values.map(|((value, at), to)| self.coerce_assigned(value.at(at), to));
                values.collect::<Result<_>>()?
            }
        };
        destinations.truncate(values.len());
        let insert = Insert { assignments: assign(destinations, values), overriding: written.overriding };
        let conflict =
            written.on_conflict.as_ref().map(|clause| self.bind_on_conflict(&named, clause)).transpose()?;
        modify.action = Action::Insert(insert, conflict.map(Box::new));
        if named.table.has_rows() {
            named.item.add_system_column(XMAX_ATTNUM);
        }
        self.bind_returning(
            &mut modify,
            Scope::of(named.item),
            &written.returning,
            written.returning_rows.as_ref(),
        )?;
        Ok(modify)
    }

    /// Resolves the column list of an INSERT. An empty one stands for all columns. A column may
    /// repeat if every mention assigns a subscript or field.
    fn insert_destinations<'w>(
        &mut self,
        named: &Named,
        names: &[Ident],
        parts: &'w [Option<ast::Expr>],
    ) -> Result<Vec<Destination<'w>>> {
        if names.is_empty() {
            let whole = |column: &ScopeColumn| Destination {
                target: column.value.clone(),
                name: column.name.clone(),
                part: None,
            };
            return Ok(named.item.visible().map(whole).collect());
        }
        let mut destinations: Vec<Destination<'w>> = Vec::with_capacity(names.len());
        for (n, name) in names.iter().enumerate() {
            let part = parts.get(n).and_then(Option::as_ref);
            let destination = self
                .in_level(QueryLevel::of_clause("INSERT"), |binder| binder.destination(named, name, part))?;
            if destinations
                .iter()
                .any(|other| other.name == name.name && (part.is_none() || other.part.is_none()))
            {
                let message = format!("column \"{}\" specified more than once", name.name);
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message).at(name.position));
            }
            destinations.push(destination);
        }
        Ok(destinations)
    }

    fn destination<'w>(
        &mut self,
        named: &Named,
        name: &Ident,
        part: Option<&'w ast::Expr>,
    ) -> Result<Destination<'w>> {
        let column =
            named.item.visible().find(|column| column.name == name.name).ok_or_else(
                || match undefined_column(&named.table, name) {
                    error if part.is_some() && name.name == named.item.alias => {
                        error.hint("SET target columns cannot be qualified with the relation name.")
                    }
                    error => error,
                },
            )?;
        let whole = column.reference(name.position);
        let target = match part {
            Some(part) => self.bind_indirection(&whole, part)?,
            None => whole,
        };
        Ok(Destination { target, name: name.name.clone(), part })
    }

    /// Binds one row of VALUES. `names` is the column list as written.
    fn bind_insert_row(
        &mut self,
        destinations: &[Destination<'_>],
        names: &[Ident],
        row: &[ast::Expr],
    ) -> Result<Vec<Expr>> {
        let values = self.bind_assigned_row(row)?;
        check_insert_width(
            destinations,
            names,
            &values.iter().map(|value| value.position).collect::<Vec<_>>(),
        )?;
        values.into_iter().zip(destinations).map(|(value, to)| self.coerce_assigned(value, to)).collect()
    }

    /// Binds assigned values, which may be DEFAULT, and expands `*`.
    fn bind_assigned_row(&mut self, row: &[ast::Expr]) -> Result<Vec<Expr>> {
        let mut values = Vec::with_capacity(row.len());
        for item in row {
            match self.expand_row_item(item)? {
                Some(fields) => values.extend(fields.into_iter().map(|(_, value)| value)),
                None => values.push(self.bind_assigned_value(item)?),
            }
        }
        Ok(values)
    }

    fn bind_assigned_value(&mut self, value: &ast::Expr) -> Result<Expr> {
        match value.kind {
            ExprKind::Default => Ok(Expr::leaf(Form::Default, TypeKind::Unknown).at(value.position)),
            _ => self.bind_expr(value),
        }
    }

    fn coerce_assigned(&mut self, value: Expr, to: &Destination<'_>) -> Result<Expr> {
        match to.part {
            Some(part) => self.coerce_assigned_part(value, to.target.ty, part),
            None if value.form == Form::Default => Ok(Expr { ty: to.target.ty, ..value }),
            None => self.coerce_to_column(value, &to.name, to.target.ty),
        }
    }

    /// Applies the assignment cast to the type `ty` of the column `name`.
    pub(crate) fn coerce_to_column(&mut self, value: Expr, name: &str, ty: Type) -> Result<Expr> {
        let position = value.position;
        self.try_coerce(value, ty, CastContext::Assignment)?.map_err(|from| {
            let (to, from) = (self.format_type(ty.unmodified()), self.format_type(from.unmodified()));
            SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                format!("column \"{name}\" is of type {to} but expression is of type {from}"),
            )
            .hint("You will need to rewrite or cast the expression.")
            // postgres.js prepares the statement again if it sees this name.
            .routine("transformAssignedExpr")
            .at_position(position)
        })
    }

    fn bind_on_conflict(&mut self, named: &Named, written: &ast::OnConflict) -> Result<OnConflict> {
        let target = match &written.target {
            ast::ConflictTarget::Any => ConflictTarget::Any,
            ast::ConflictTarget::Key(items, filter) => {
                let mut over_row = |expr, purpose| self.bind_over_item(expr, named.item.clone(), purpose);
                let mut keys = Vec::with_capacity(items.len());
                for IndexItem { order, .. } in items {
                    let what = match (order.descending, order.nulls_first) {
                        (false, None) => {
                            keys.push(over_row(&order.expr, RowExprKind::IndexKey)?);
                            continue;
                        }
                        (true, _) => "ASC/DESC",
                        (false, Some(_)) => "NULLS FIRST/LAST",
                    };
                    let message = format!("{what} is not allowed in ON CONFLICT clause");
                    return Err(
                        SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(order.expr.position)
                    );
                }
                let filter = filter
                    .as_ref()
                    .map(|filter| over_row(filter, RowExprKind::IndexPredicate))
                    .transpose()?;
                for (key, item) in keys.iter_mut().zip(items) {
                    if let Some(name) = &item.collation {
                        *key = key
                            .take()
                            .wrap(Form::Collate(self.resolve_collation(name, item.order.expr.position)?));
                    }
                }
                ConflictTarget::Key { keys, filter }
            }
            ast::ConflictTarget::Constraint(name) => {
                // The planner looks up the constraint of a view's table.
                if !named.table.is_view() {
                    constraint_index(&named.table, &name.name).map_err(|error| error.at(name.position))?;
                }
                ConflictTarget::Constraint(name.name.clone())
            }
        };
        let mut conflict =
            OnConflict { target, excluded: named.item.id + EXCLUDED, assignments: Vec::new(), filter: None };
        let Some(assignments) = &written.update else { return Ok(conflict) };
        // The columns of `excluded` are visible only when qualified.
        let mut scope = Scope::of(named.item.clone());
        scope.relations.push(row_copy(&named.item, conflict.excluded, "excluded"));
        self.in_level(QueryLevel::new(scope, Clause::Other("ON CONFLICT DO UPDATE")), |binder| {
            conflict.assignments = binder.bind_assignments(named, assignments)?;
            conflict.filter =
                written.filter.as_ref().map(|filter| binder.bind_condition(filter, "WHERE")).transpose()?;
            Ok(conflict)
        })
    }

    /// Binds a SET list.
    fn bind_assignments(&mut self, named: &Named, list: &[ast::Assignment]) -> Result<Vec<Assignment>> {
        let (mut all, mut values): (Vec<Destination<'_>>, _) = (Vec::new(), Vec::new());
        for ast::Assignment { columns, indirection, value } in list {
            let start = all.len();
            for name in columns {
                let destination = self.destination(named, name, indirection.as_ref())?;
                // Several assignments may set subscripts or fields of one column.
                if all
                    .iter()
                    .any(|other| other.name == name.name && (indirection.is_none() || other.part.is_none()))
                {
                    return Err(multiple_assignments(&name.name).at(name.position));
                }
                all.push(destination);
            }
            let given = match &value.kind {
                _ if columns.len() == 1 => vec![self.bind_assigned_value(value)?],
                ExprKind::Row(items) => self.bind_assigned_row(items)?,
                ExprKind::Subquery(query) => {
                    let query = self.bind_subquery(query)?;
                    let fields: Vec<_> = (1..)
                        .zip(&query.columns)
                        .map(|(n, column)| (n, Field::new(column.name.clone(), column.ty)))
                        .collect();
                    self.assigned_rows += 1;
                    let row = subquery_node(
                        SubqueryKind::Assigned(self.assigned_rows),
                        query,
                        None,
                        TypeKind::Record,
                    )
                    .at(value.position);
                    fields.iter().map(|field| select_field(row.clone(), field)).collect()
                }
                _ => {
                    let message =
                        "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(value.position));
                }
            };
            if given.len() != columns.len() {
                return Err(SqlError::new(
                    SqlState::SYNTAX_ERROR,
                    "number of columns does not match number of values",
                )
                .at(value.position));
            }
            for (value, to) in given.into_iter().zip(&all[start..]) {
                values.push(self.coerce_assigned(value, to)?);
            }
        }
        Ok(assign(all, values))
    }

    /// Binds the FROM or USING list and the WHERE clause of an UPDATE or DELETE. Returns the scope.
    fn bind_modified_rows(
        &mut self,
        modify: &mut Modify,
        named: &Named,
        from: &[TableRef],
        filter: Option<&ast::Expr>,
        cursor: Option<&Ident>,
        position: usize,
    ) -> Result<Scope> {
        let (mut scope, other);
        (modify.from, other) = self.bind_from(from)?;
        scope = Scope::of(named.item.clone());
        scope.join(other).map_err(|error| error.at(position))?;
        if let Some(filter) = filter {
            let level = QueryLevel::new(scope.clone(), Clause::Other("WHERE"));
            modify.filter = Some(self.in_level(level, |binder| binder.bind_condition(filter, "WHERE"))?);
        }
        if let Some(cursor) = cursor {
            // Inside a function, the name may be a variable that holds the cursor's name.
            let variable = self.resolve_variable(std::slice::from_ref(cursor), cursor.position)?;
            modify.current_of =
                variable.or_else(|| Some(Expr::constant(Datum::text(cursor.name.as_str()), TypeKind::Text)));
        }
        Ok(scope)
    }

    fn bind_update(&mut self, written: &ast::Update) -> Result<Modify> {
        let ast::Update { with, table, alias, from, filter, current_of, .. } = written;
        let (mut modify, named) = self.begin_modify(with, table, alias.as_ref().map(|alias| &alias.name))?;
        let scope = self.bind_modified_rows(
            &mut modify,
            &named,
            from,
            filter.as_ref(),
            current_of.as_ref(),
            table.position,
        )?;
        let level = QueryLevel::new(scope.clone(), Clause::Other("UPDATE"));
        modify.action = Action::Update(
            self.in_level(level, |binder| binder.bind_assignments(&named, &written.assignments))?,
        );
        self.bind_returning(&mut modify, scope, &written.returning, written.returning_rows.as_ref())?;
        Ok(modify)
    }

    fn bind_delete(&mut self, written: &ast::Delete) -> Result<Modify> {
        let ast::Delete { with, table, alias, using, filter, current_of, .. } = written;
        let (mut modify, named) = self.begin_modify(with, table, alias.as_ref().map(|alias| &alias.name))?;
        let scope = self.bind_modified_rows(
            &mut modify,
            &named,
            using,
            filter.as_ref(),
            current_of.as_ref(),
            table.position,
        )?;
        self.bind_returning(&mut modify, scope, &written.returning, written.returning_rows.as_ref())?;
        Ok(modify)
    }

    fn bind_merge(&mut self, written: &ast::Merge) -> Result<Modify> {
        check_clauses(&written.clauses)?;
        if let Some(view) = self.catalog.table(written.table.schema.as_deref(), &written.table.name)
            && view.kind == DescriptorKind::MaterializedView
        {
            return Err(cannot_merge(&view, "This operation is not supported for materialized views."));
        }
        let (mut modify, named) = self.begin_modify(
            &written.with,
            &written.table,
            written.alias.as_ref().map(|alias| &alias.name),
        )?;
        let source;
        (modify.from, source) = self.bind_from(std::slice::from_ref(&written.source))?;
        if source.relations.iter().any(|relation| relation.alias == named.item.alias) {
            return Err(SqlError::new(
                SqlState::DUPLICATE_ALIAS,
                format!("name \"{}\" specified more than once", named.item.alias),
            )
            .detail("The name is used both as MERGE target table and data source."));
        }
        let mut both = Scope::of(named.item.clone());
        both.join(source.clone())?;
        let level = QueryLevel::new(both.clone(), Clause::Other("JOIN conditions"));
        modify.filter =
            Some(self.in_level(level, |binder| binder.bind_condition(&written.condition, "JOIN/ON"))?);
        // WHEN NOT MATCHED lacks one of the rows. Keep both in an invisible level, so that a
        // reference to that one gets the proper error.
        let hidden = QueryLevel { visible: false, ..QueryLevel::new(both.clone(), Clause::Other("FROM")) };
        let clauses = self.in_level(hidden, |binder| {
            let clauses = written.clauses.iter().map(|clause| {
                let scope = match clause.rows {
                    MergeMatch::Matched => both.clone(),
                    MergeMatch::NotMatchedBySource => Scope::of(named.item.clone()),
                    MergeMatch::NotMatchedByTarget => source.clone(),
                };
                let level = QueryLevel::new(scope, Clause::Other("MERGE WHEN conditions"));
                binder.in_level(level, |binder| binder.bind_merge_clause(&named, clause))
            });
            clauses.collect()
        })?;
        modify.action = Action::Merge(clauses);
        // `RETURNING *` lists the columns of the source first.
        both.columns.rotate_left(named.item.columns.len());
        self.bind_returning(&mut modify, both, &written.returning, written.returning_rows.as_ref())?;
        Ok(modify)
    }

    /// Binds `MERGE_ACTION()`.
    pub(crate) fn bind_merge_action(&self, position: usize) -> Result<Expr> {
        if !self.levels.iter().any(|level| level.has_merge_action) {
            let message = "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        }
        Ok(Expr::leaf(Form::MergeAction, TypeKind::Text).at(position))
    }

    fn bind_merge_clause(&mut self, named: &Named, written: &ast::MergeClause) -> Result<MergeClause> {
        let condition =
            written.condition.as_ref().map(|condition| self.bind_condition(condition, "WHEN")).transpose()?;
        let action = match &written.action {
            ast::MergeAction::Nothing => MergeAction::Nothing,
            ast::MergeAction::Delete => MergeAction::Delete,
            ast::MergeAction::Update(list) => {
                self.level().clause = Clause::Other("UPDATE");
                MergeAction::Update(self.bind_assignments(named, list)?)
            }
            ast::MergeAction::Insert { columns, overriding, values } => {
                self.level().clause = Clause::Other("VALUES");
                let destinations = self.insert_destinations(named, columns, &[])?;
                let values = values
                    .as_ref()
                    .map(|row| self.bind_insert_row(&destinations, columns, row))
                    .transpose()?;
                MergeAction::Insert(Insert {
                    assignments: assign(destinations, values.unwrap_or_default()),
                    overriding: *overriding,
                })
            }
        };
        Ok(MergeClause { rows: written.rows, condition, action })
    }

    /// Binds RETURNING. The first relation of `scope` is the statement's.
    fn bind_returning(
        &mut self,
        modify: &mut Modify,
        mut scope: Scope,
        items: &[SelectItem],
        rows: Option<&ReturningRows>,
    ) -> Result<()> {
        if items.is_empty() {
            return Ok(());
        }
        for (n, (name, alias)) in
            rows.iter().flat_map(|rows| rows.names().into_iter().zip(&rows.aliases)).enumerate()
        {
            let is_taken = scope.relations.iter().any(|relation| relation.alias == name.name);
            let parts = std::slice::from_ref(&name);
            // `old` or `new` may have another meaning, as in a trigger function or a rule.
            let has_other_meaning = || {
                rows.iter()
                    .flat_map(|rows| rows.aliases.iter().flatten())
                    .any(|alias| alias.name == name.name)
                    || self.relation_by_id(ROW).or(self.relation_by_id(NEW_ROW)).is_some()
                    || !matches!(self.visible_relation(parts), Ok(None))
                    || !matches!(self.resolve_variable(parts, name.position), Ok(None))
            };
            match alias {
                Some(alias) if is_taken => {
                    let message = format!("table name \"{}\" specified more than once", name.name);
                    return Err(SqlError::new(SqlState::DUPLICATE_ALIAS, message).at(alias.position));
                }
                None if is_taken || has_other_meaning() => continue,
                _ => {}
            }
            let id = modify.relation.id + VERSIONS[n];
            scope.relations.push(row_copy(&scope.relations[0], id, &name.name));
            modify.versions[n] = Some(RowAlias { id, name: name.name });
        }
        let has_merge_action = matches!(modify.action, Action::Merge(_));
        let level = QueryLevel { has_merge_action, ..QueryLevel::new(scope, Clause::Other("RETURNING")) };
        (modify.returning, modify.columns) =
            self.in_level(level, |binder| binder.bind_select_list(items, None))?;
        Ok(())
    }

    /// Looks up the table or view that a statement modifies.
    pub(crate) fn lookup_target_relation(&self, name: &ObjectName) -> Result<Arc<TableDesc>> {
        // Try user relations first. System catalogs cannot be modified.
        if let Some(table) = self.catalog.table(name.schema.as_deref(), &name.name) {
            if !matches!(table.kind, DescriptorKind::Table | DescriptorKind::View)
                && !self.settings.is_refreshing
            {
                let message = format!("cannot change {} \"{}\"", table.kind.noun(), table.name);
                return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message));
            }
            return Ok(table);
        }
        if let Some(view) = self.catalog.system_view(name.schema.as_deref(), &name.name) {
            let message = format!("permission denied: \"{}\" is a system catalog", view.name);
            return Err(SqlError::new(SqlState::INSUFFICIENT_PRIVILEGE, message).at(name.position));
        }
        Err(self.undefined_relation(name))
    }
}

/// Returns the scope entry for another row with the columns of `item`.
fn row_copy(item: &ScopeItem, id: Id, alias: &str) -> ScopeItem {
    let mut copy = ScopeItem { id, alias: alias.to_owned(), schema: None, table: None, ..item.clone() };
    copy.columns.iter_mut().for_each(|column| NodeMut::Expr(&mut column.value).map_ids(&mut |_| id));
    copy
}

/// Makes `query` the source of an INSERT, as the FROM item `id`. Returns its columns.
fn add_source(modify: &mut Modify, id: Id, query: Query) -> Vec<Expr> {
    let columns = query
        .columns
        .iter()
        .zip(1..)
        .map(|(column, n)| Expr::leaf(Form::Column(id, n), column.ty.referenced()))
        .collect();
    modify.from.push(Relation::new(id, Source::Subquery { query: Box::new(query), lateral: false }).into());
    columns
}

fn assign(destinations: Vec<Destination<'_>>, values: Vec<Expr>) -> Vec<Assignment> {
    destinations
        .into_iter()
        .zip(values)
        .map(|(destination, value)| Assignment::new(destination.target, value))
        .collect()
}

/// Fails unless an INSERT with the column list `names` can take values at these text positions.
fn check_insert_width(destinations: &[Destination<'_>], names: &[Ident], positions: &[usize]) -> Result<()> {
    let (message, position) = match (positions.get(destinations.len()), names.get(positions.len())) {
        (Some(position), _) => ("INSERT has more expressions than target columns", *position),
        (_, Some(name)) => ("INSERT has more target columns than expressions", name.position),
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at_position(position))
}

/// Builds the error for a relation that cannot be the target of MERGE.
pub(crate) fn cannot_merge(relation: &TableDesc, detail: &str) -> SqlError {
    let message = format!("cannot execute MERGE on relation \"{}\"", relation.name);
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(detail)
}

/// Builds the error for a column that receives two values.
pub(crate) fn multiple_assignments(column: &str) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, format!("multiple assignments to same column \"{column}\""))
}

/// Returns the position of the index of a table's constraint.
pub(crate) fn constraint_index(table: &TableDesc, name: &str) -> Result<usize> {
    table
        .indexes
        .iter()
        .position(|index| index.name == name && (index.primary_key || index.constraint))
        .ok_or_else(|| {
            SqlError::new(
                SqlState::UNDEFINED_OBJECT,
                format!("constraint \"{name}\" for table \"{}\" does not exist", table.name),
            )
        })
}

/// Returns the position of a visible column in `table`.
pub fn column_position(table: &TableDesc, name: &Ident) -> Result<usize> {
    table
        .columns
        .iter()
        .position(|c| c.name == name.name && !c.hidden)
        .ok_or_else(|| undefined_column(table, name))
}

/// Returns the 42703 error for a column that `table` lacks.
pub(crate) fn undefined_column(table: &TableDesc, name: &Ident) -> SqlError {
    let message = format!("column \"{}\" of relation \"{}\" does not exist", name.name, table.name);
    SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(name.position)
}

/// Fails if a WHEN clause is unreachable because an earlier one has no condition.
fn check_clauses(clauses: &[ast::MergeClause]) -> Result<()> {
    for (n, clause) in clauses.iter().enumerate() {
        if clauses[..n].iter().any(|c| c.rows == clause.rows && c.condition.is_none()) {
            let message = "unreachable WHEN clause specified after unconditional WHEN clause";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
    }
    Ok(())
}
