//! Binds INSERT (including ON CONFLICT), UPDATE and DELETE, and their RETURNING lists.
//!
//! The `target` module resolves the target relation through updatable views. Rules are applied by
//! the `rule` module, which calls the functions here.

pub(crate) mod current_of;
pub(crate) mod foreign_key;
pub(crate) mod merge;
mod returning_rows;
pub(crate) mod rule;
pub(crate) mod target;
pub(crate) mod trigger;

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{ColumnDesc, Identity, NamedMember, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::IDENTITY_NEXTVAL;
use cairn_sql_parser::ast::{
    self, CastContext, ConflictTarget, Delete, Expr, ExprKind, Ident, Insert, Overriding, PolicyCommand,
    QueryBody, SelectItem, Update,
};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Type, TypeKind};

use super::Binder;
use super::expr::coerce::NO_POSITION;
use super::expr::subquery::inline_pending;
use super::expr::system_column::{TABLE_OID, ctid_column, new_xmax, new_xmin, renew_xmin, table_oid, xmin};
use super::policy::{reads_columns, returns_columns};
use super::query::cte::attach_ctes;
use super::query::project_items;
use super::scope::{Clause, PENDING_BASE, QueryLevel, Relation, Scope, ScopeColumn};
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{Assignment, JoinKind, OnConflict};
use crate::plan::{OutputColumn, PolicyEvent};
use returning_rows::{RowVersion, keep_old_row};
use target::{DmlCommand, ModifyTarget};

/// The target column list of an INSERT.
#[derive(Clone, Copy)]
pub(super) struct InsertColumns<'i> {
    /// The listed columns. Empty means all columns.
    pub columns: &'i [Ident],
    /// For each listed column, the subscript or field that is assigned, if any.
    pub indirections: &'i [Option<Expr>],
    /// The OVERRIDING clause.
    pub overriding: Option<Overriding>,
}

impl<'i> InsertColumns<'i> {
    /// Returns the subscript or field that is assigned in the `n`th listed column.
    fn indirection(self, n: usize) -> Option<&'i Expr> {
        self.indirections.get(n)?.as_ref()
    }

    /// Fails if a view exposes a table column twice and both copies receive a value. An explicit
    /// column list has already been checked by [`target_columns`].
    fn check_duplicates(self, table: &TableDesc, targets: &[usize]) -> Result<()> {
        let is_duplicate = |(n, column): &(usize, &usize)| targets[..*n].contains(column);
        match targets.iter().enumerate().find(is_duplicate).filter(|_| self.columns.is_empty()) {
            None => Ok(()),
            Some((_, column)) => {
                let name = &table.columns[*column].name;
                let message = format!("multiple assignments to same column \"{name}\"");
                Err(SqlError::new(SqlState::SYNTAX_ERROR, message))
            }
        }
    }
}

impl Binder<'_> {
    /// Binds an INSERT without applying rules.
    pub(super) fn plain_insert(&mut self, insert: &Insert) -> Result<Plan> {
        let ctes = self.bind_with_clause(&insert.with)?;
        let target = self.resolve_target(&insert.table, DmlCommand::Insert)?;
        let table = target.table.clone();
        if table.is_partitioned() {
            self.use_inheritance_tree(&table)?;
        }
        let alias = insert.alias.as_ref().map_or(target.name(), |alias| alias.name.as_str());
        let mut visible = self.visible_target_row(&target, alias, 0, DmlCommand::Insert)?;
        self.declare_row(
            target.named(),
            &mut visible,
            insert.alias.as_ref().map(|_| alias),
            insert.table.position,
        );
        let given = match insert.source.as_ref().map(|query| &query.body) {
            Some(QueryBody::Values(rows)) => rows[0].len(),
            _ => 0,
        };
        let targets = match insert.columns.as_slice() {
            [] => target.all_columns(&visible, given)?,
            names => target_columns(&target, &visible, names, &insert.indirections)?,
        };
        let insert_columns = InsertColumns {
            columns: &insert.columns,
            indirections: &insert.indirections,
            overriding: insert.overriding,
        };
        insert_columns.check_duplicates(&table, &targets[..given.min(targets.len())])?;
        let (input, given) = match &insert.source {
            None => (Plan::single_row(), Vec::new()),
            Some(query) => match &query.body {
                QueryBody::Values(rows) if is_plain_values(query) => {
                    self.bind_insert_values(&table, &targets, insert_columns, rows)?
                }
                _ => self.bind_insert_query(&table, &targets, insert_columns, query)?,
            },
        };
        self.annotate(|notes| notes.insert_widths.insert(insert.table.position, given.len()));
        let columns = distinct(&targets);
        self.require_target_privileges(&target, &columns[..given.len()], Privileges::INSERT);
        let values = self.fill_defaults(&table, &columns, given)?;
        let on_conflict =
            insert.on_conflict.as_ref().map(|c| self.bind_on_conflict(&target, &visible, c)).transpose()?;
        let view_checks = self.bind_view_checks(&target, DmlCommand::Insert)?.into();
        self.add_insert_policy_checks(&target, insert)?;
        if table.is_partitioned() {
            // The OID of the partition follows the columns of the new row.
            let oid = Scalar::Column { index: table.columns.len(), ty: TypeKind::Oid.into() };
            let is_oid = |column: &&mut ScopeColumn| column.is_system && column.name == TABLE_OID;
            visible.columns.iter_mut().filter(is_oid).for_each(|c| c.value = oid.clone());
        }
        if !target.is_through_view() {
            visible.columns.push(new_xmin(&table));
            if !table.is_view() {
                visible.columns.push(new_xmax(&table, on_conflict.is_some()));
            }
        }
        let old = if on_conflict.is_some() && !table.is_view() {
            RowVersion::Conflicting(&table)
        } else {
            RowVersion::Absent
        };
        let scope = self.with_returning_rows(
            Scope::of(visible),
            target.named().id,
            insert.returning_rows.as_ref(),
            [old, RowVersion::Target],
        )?;
        let plan = self.bind_returning(&insert.returning, scope, |returning| Op::Insert {
            table,
            input: Box::new(input),
            values,
            on_conflict,
            returning,
            view_checks,
        })?;
        Ok(attach_ctes(plan, ctes))
    }

    /// Registers the row-level security checks of an INSERT. Rows that the statement reads, through
    /// RETURNING or a conflict target, must also pass the SELECT policies.
    fn add_insert_policy_checks(&mut self, target: &ModifyTarget, insert: &Insert) -> Result<()> {
        use PolicyEvent::{Conflict, Insert, Update};
        let has_target =
            insert.on_conflict.as_ref().is_some_and(|clause| !matches!(clause.target, ConflictTarget::Any));
        let reads = has_target || returns_columns(&insert.returning);
        let updates = insert.on_conflict.as_ref().is_some_and(|clause| clause.update.is_some());
        let checks = [
            (true, (Insert, PolicyCommand::Insert, true)),
            (reads, (Insert, PolicyCommand::Select, false)),
            (updates, (Conflict, PolicyCommand::Update, false)),
            (updates && reads, (Conflict, PolicyCommand::Select, false)),
            (updates, (Update, PolicyCommand::Update, true)),
            (updates && reads, (Update, PolicyCommand::Select, false)),
        ];
        let checks: Vec<_> =
            checks.into_iter().filter(|(applies_here, _)| *applies_here).map(|(_, checks)| checks).collect();
        self.add_policy_checks(target, &checks)
    }

    /// Returns a value for every column of the table: `given` for `targets`, and defaults for the
    /// others.
    pub(super) fn fill_defaults(
        &mut self,
        table: &TableDesc,
        targets: &[usize],
        mut given: Vec<Scalar>,
    ) -> Result<Vec<Scalar>> {
        let mut values = Vec::with_capacity(table.columns.len());
        for position in 0..table.columns.len() {
            let value = match targets.iter().position(|t| *t == position).filter(|n| *n < given.len()) {
                Some(n) => std::mem::replace(&mut given[n], Scalar::And(Vec::new())),
                None => self.default_value(table, position)?,
            };
            values.push(value);
        }
        Ok(values)
    }

    /// Binds the VALUES list of an INSERT, casting each expression to its column's type.
    fn bind_insert_values(
        &mut self,
        table: &Arc<TableDesc>,
        targets: &[usize],
        insert_columns: InsertColumns<'_>,
        rows: &[Vec<Expr>],
    ) -> Result<(Plan, Vec<Scalar>)> {
        let width = rows[0].len();
        let level = QueryLevel::new(Scope::default(), Clause::Other("VALUES"));
        self.levels.push(QueryLevel { is_standalone: rows.len() > 1, allows_srfs: rows.len() == 1, ..level });
        let bound: Result<_> = (|| {
            let mut bound = Vec::with_capacity(rows.len());
            for row in rows {
                if row.len() != width {
                    return Err(SqlError::new(
                        SqlState::SYNTAX_ERROR,
                        "VALUES lists must all be the same length",
                    )
                    .at(row[0].position));
                }
                bound.push(self.bind_insert_row(table, targets, insert_columns, row)?);
            }
            Ok(bound)
        })();
        let level = self.levels.pop().expect("the level was pushed above");
        let mut bound: Vec<Vec<Scalar>> = bound?;
        if bound.len() == 1 {
            // A single row needs no `Values` operator: its expressions are evaluated over an input
            // with no columns.
            let (input, attached) = self.attach_pending(Plan::single_row(), level.pending)?;
            let mut values = bound.pop().expect("one row");
            values.iter_mut().for_each(|v| attached.resolve(v));
            return Ok((input, values));
        }
        let schema: Vec<OutputColumn> = distinct(&targets[..width])
            .iter()
            .map(|i| OutputColumn {
                name: table.columns[*i].name.clone(),
                ty: table.columns[*i].ty,
                source: (0, 0),
            })
            .collect();
        let values = schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
        Ok((self.build_values_plan(bound, level, schema)?, values))
    }

    /// Binds one row of VALUES. Returns one value per distinct target column.
    pub(super) fn bind_insert_row(
        &mut self,
        table: &Arc<TableDesc>,
        targets: &[usize],
        insert_columns: InsertColumns<'_>,
        row: &[Expr],
    ) -> Result<Vec<Scalar>> {
        if row.len() > targets.len() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more expressions than target columns",
            )
            .at(row[targets.len()].position));
        }
        if let Some(column) = insert_columns.columns.get(row.len()) {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more target columns than expressions",
            )
            .at(column.position));
        }
        let mut given = Vec::with_capacity(row.len());
        for (n, (expr, position)) in row.iter().zip(targets).enumerate() {
            given.push(match insert_columns.indirection(n) {
                None => self.bind_assigned_expr(table, *position, expr, Some(insert_columns))?,
                Some(part) => {
                    accepts_value(&table.columns[*position], Some(insert_columns))?;
                    self.bind_indirection_value(part, expr)?
                }
            });
        }
        let positions: Vec<usize> = row.iter().map(|expr| expr.position).collect();
        self.merge_indirections(table, targets, insert_columns, given, &positions)
    }

    /// Merges the assignments to subscripts or fields of a column into one value. They are applied
    /// in order, and the result takes the place of the column's first mention.
    ///
    /// `positions` holds the text position of each value. Its last entry is used for any further
    /// values.
    fn merge_indirections(
        &mut self,
        table: &TableDesc,
        targets: &[usize],
        insert_columns: InsertColumns<'_>,
        given: Vec<Scalar>,
        positions: &[usize],
    ) -> Result<Vec<Scalar>> {
        if insert_columns.indirections.iter().all(Option::is_none) {
            return Ok(given);
        }
        let mut columns: Vec<(usize, Scalar)> = Vec::with_capacity(given.len());
        let mut partly_assigned = Vec::new();
        for (n, (value, column)) in given.into_iter().zip(targets).enumerate() {
            let Some(part) = insert_columns.indirection(n) else {
                columns.push((*column, value));
                continue;
            };
            let at = positions.get(n).or(positions.last()).copied().unwrap_or(NO_POSITION);
            let before = columns.iter().position(|(other, _)| other == column);
            let place = before.unwrap_or_else(|| {
                let ty = table.columns[*column].ty;
                columns.push((*column, Scalar::Const { value: Datum::Null, ty }));
                partly_assigned.push(columns.len() - 1);
                columns.len() - 1
            });
            let whole = std::mem::replace(&mut columns[place].1, Scalar::And(Vec::new()));
            columns[place].1 = self.assign_indirection(whole, part, value, at)?;
        }
        for place in partly_assigned {
            let (column, value) = &mut columns[place];
            let whole = std::mem::replace(value, Scalar::And(Vec::new()));
            *value = self.constrain(whole, table.columns[*column].ty)?;
        }
        Ok(columns.into_iter().map(|(_, value)| value).collect())
    }

    fn bind_insert_query(
        &mut self,
        table: &Arc<TableDesc>,
        targets: &[usize],
        insert_columns: InsertColumns<'_>,
        query: &ast::Query,
    ) -> Result<(Plan, Vec<Scalar>)> {
        let target_type = |(n, column): (usize, &usize)| {
            let ty = Type::new(table.columns[*column].ty.kind);
            insert_columns.indirection(n).map_or(ty, |part| self.indirection_type(ty, part))
        };
        let types: Vec<Type> = targets.iter().enumerate().map(target_type).collect();
        let input = self.bind_query_with_targets(query, Some(&types))?;
        if input.schema.len() > targets.len() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more expressions than target columns",
            )
            .at(query.position));
        }
        if let Some(column) = insert_columns.columns.get(input.schema.len()) {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more target columns than expressions",
            )
            .at(column.position));
        }
        insert_columns.check_duplicates(table, &targets[..input.schema.len()])?;
        let mut values = Vec::with_capacity(input.schema.len());
        for (index, (column, position)) in input.schema.iter().zip(targets).enumerate() {
            let value = Scalar::Column { index, ty: column.ty };
            values.push(
                match (
                    accepts_value(&table.columns[*position], Some(insert_columns))?,
                    insert_columns.indirection(index),
                ) {
                    (true, None) => self.coerce_to_column(table, *position, value, query.position)?,
                    (true, Some(_)) => value,
                    (false, _) => self.default_value(table, *position)?,
                },
            );
        }
        let values = self.merge_indirections(table, targets, insert_columns, values, &[query.position])?;
        Ok((input, values))
    }

    /// Binds the expression, possibly DEFAULT, that is assigned to a column. `insert` is `None` for
    /// an UPDATE.
    fn bind_assigned_expr(
        &mut self,
        table: &Arc<TableDesc>,
        position: usize,
        expr: &Expr,
        insert: Option<InsertColumns<'_>>,
    ) -> Result<Scalar> {
        let is_replicated = self.settings.is_applying && table.columns[position].identity.is_some();
        if matches!(expr.kind, ExprKind::Default)
            || !is_replicated && !accepts_value(&table.columns[position], insert)?
        {
            let value = self.default_value(table, position)?;
            return self.hoist_routine_calls(value, String::new());
        }
        let value = self.bind_expr(expr)?;
        let value = self.coerce_to_column(table, position, value, expr.position)?;
        self.hoist_routine_calls(value, String::new())
    }

    /// Applies the assignment cast to a column's type and checks its domain constraints.
    pub(super) fn coerce_to_column(
        &mut self,
        table: &TableDesc,
        position: usize,
        value: Scalar,
        at: usize,
    ) -> Result<Scalar> {
        let column = &table.columns[position];
        match self.try_coerce(value, column.ty, CastContext::Assignment, at)? {
            Ok(value) => Ok(value),
            Err(from) => Err(SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                format!(
                    "column \"{}\" is of type {} but expression is of type {}",
                    column.name,
                    self.format_type(column.ty.unmodified()),
                    self.format_type(from.unmodified())
                ),
            )
            .hint("You will need to rewrite or cast the expression.")
            // postgres.js prepares the statement again if it sees this name.
            .routine("transformAssignedExpr")
            .at(at)),
        }
    }

    /// Returns a column's default, or NULL if it has none. The executor fills in the hidden row id
    /// and generated columns.
    pub fn default_value(&mut self, table: &TableDesc, position: usize) -> Result<Scalar> {
        let column = &table.columns[position];
        if column.generated.is_some() {
            return Ok(Scalar::Const { value: Datum::Null, ty: column.ty });
        }
        let of_domain = column.ty.domain().and_then(|oid| self.domain(oid)?.default);
        let Some(text) = column.default.as_ref().or(of_domain.as_ref()) else {
            return self.constrain(Scalar::Const { value: Datum::Null, ty: column.ty }, column.ty);
        };
        // Error positions would refer to the default's text, not to the client's statement, so they
        // are removed.
        let bind = |binder: &mut Self| {
            let mut value = binder.bind_stored_expr(text, "DEFAULT expressions")?;
            // Check that the sequence belongs to the column: a view's default can replace the
            // column's and may name any sequence.
            if column.identity.is_some()
                && let Scalar::Call { function, args, .. } = &mut value
                && function.name == "nextval"
                && let [Scalar::Const { value: Datum::Oid(id), .. }] = args.as_slice()
                && let Some(sequence) = binder.catalog.relation(*id)
                && sequence.sequence.as_ref().and_then(|sequence| sequence.owned_by)
                    == Some((table.id, column.attnum))
            {
                *function = &IDENTITY_NEXTVAL;
            }
            binder.coerce_to_column(table, position, value, NO_POSITION)
        };
        bind(self).map_err(|mut error| {
            error.fields_mut().position = None;
            error
        })
    }

    /// Builds the scope entry for a row of `table` that is never NULL-extended. Its columns start
    /// at `offset`.
    pub(super) fn target_relation(&self, table: &Arc<TableDesc>, alias: &str, offset: usize) -> Relation {
        let columns = table.columns.iter().enumerate().map(|(i, c)| ScopeColumn {
            name: c.name.clone(),
            value: Scalar::Column { index: i + offset, ty: c.ty },
            source: (table.id, c.attnum),
            hidden: c.hidden,
            is_system: false,
        });
        let is_present = Scalar::constant(Datum::Bool(true), TypeKind::Bool);
        let system =
            [table_oid(&is_present, table.id)].into_iter().chain(ctid_column(&is_present, table, offset));
        let columns = columns.chain(system).collect();
        let row = Some(table.row_type());
        Relation { alias: alias.to_owned(), schema: None, columns, table: None, row, position: NO_POSITION }
    }

    fn bind_on_conflict(
        &mut self,
        target: &ModifyTarget,
        visible: &Relation,
        clause: &ast::OnConflict,
    ) -> Result<OnConflict<Plan>> {
        let table = &target.table;
        let arbiters: Option<Box<[usize]>> = match &clause.target {
            ConflictTarget::Any => {
                let all: Vec<usize> = (0..table.indexes.len()).collect();
                self.check_arbiters(table, &all, clause)?;
                None
            }
            ConflictTarget::Key(items, filter) => {
                let columns = target.visible_columns(visible);
                let found = self.infer_arbiter_indexes(table, &columns, items, filter.as_ref())?;
                // A stored statement needs its index only when it runs: pg_dump restores
                // routines before indexes.
                if found.is_empty() && self.annotations.is_none() {
                    return Err(no_arbiter_error());
                }
                self.check_arbiters(table, &found, clause)?;
                Some(found.into())
            }
            ConflictTarget::Constraint(name) => {
                let found =
                    table.indexes.iter().position(|i| i.name == name.name && (i.primary_key || i.constraint));
                let found = found.ok_or_else(|| {
                    SqlError::new(
                        SqlState::UNDEFINED_OBJECT,
                        format!("constraint \"{}\" for table \"{}\" does not exist", name.name, table.name),
                    )
                    .at(name.position)
                })?;
                if table.indexes[found].is_incomplete {
                    return Err(no_arbiter_error());
                }
                self.check_arbiters(table, &[found], clause)?;
                self.annotate(|notes| {
                    notes.members.insert(NamedMember {
                        object: table.id,
                        name: name.name.clone(),
                        is_constraint: true,
                    })
                });
                Some([found].into())
            }
        };
        // A conflict reveals the values of the arbiter's columns, so they require the SELECT
        // privilege.
        for index in arbiters.iter().flat_map(|found| found.iter()).map(|at| &table.indexes[*at]) {
            let within = index.expressions().flat_map(|expression| &expression.columns);
            let within = within.filter_map(|attnum| table.position_of(*attnum));
            let read: Vec<usize> = index.positions().chain(within).collect();
            self.require_target_privileges(target, &read, Privileges::SELECT);
        }
        let Some(update) = &clause.update else {
            return Ok(OnConflict {
                arbiters,
                assignments: Vec::new(),
                filter: None,
                subqueries: Vec::new(),
            });
        };
        let mut existing = visible.clone();
        if !target.is_through_view() {
            existing.columns.push(xmin(table, 2 * table.columns.len()));
        }
        let mut scope = Scope::of(existing);
        // The columns of `excluded` are visible only when qualified.
        let mut excluded =
            self.visible_target_row(target, "excluded", table.columns.len(), DmlCommand::Insert)?;
        self.declare_row(target.named(), &mut excluded, Some("excluded"), clause.position);
        scope.relations.push(excluded);
        self.levels.push(QueryLevel::new(scope, Clause::Other("ON CONFLICT DO UPDATE")));
        let bound: Result<_> = (|| {
            let assignments = self.bind_assignments(target, visible, update)?;
            let filter = clause.filter.as_ref().map(|f| self.bind_condition(f, "WHERE")).transpose()?;
            Ok((assignments, filter))
        })();
        let level = self.levels.pop().expect("the level was pushed above");
        let (mut assignments, mut filter): (Vec<Assignment>, Option<Scalar>) = bound?;
        let values = assignments.iter_mut().map(|assignment| &mut assignment.value);
        let subqueries = inline_pending(level.pending, values.chain(&mut filter));
        Ok(OnConflict { arbiters, assignments, filter, subqueries })
    }

    /// Fails if an arbiter is a deferrable constraint or an exclusion constraint.
    fn check_arbiters(&self, table: &TableDesc, indexes: &[usize], clause: &ast::OnConflict) -> Result<()> {
        let Some((position, late)) = table.deferred_keys().find(|(position, _)| indexes.contains(position))
        else {
            return Ok(());
        };
        Err(match late {
            _ if late.deferrable => {
                let message = "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters";
                let mut error = SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message);
                let fields = error.fields_mut();
                fields.table = Some(table.name.clone());
                fields.constraint = Some(table.indexes[position].name.clone());
                error
            }
            _ if clause.update.is_some() => SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                "ON CONFLICT DO UPDATE not supported with exclusion constraints",
            ),
            _ => SqlError::unsupported("ON CONFLICT with an exclusion constraint").at(clause.position),
        })
    }

    /// Binds a SET list. `visible` holds the target's columns as the statement sees them, possibly
    /// through views.
    pub(super) fn bind_assignments(
        &mut self,
        target: &ModifyTarget,
        visible: &Relation,
        list: &[ast::Assignment],
    ) -> Result<Vec<Assignment>> {
        let table = &target.table;
        let (mut out, mut partly_assigned): (Vec<Assignment>, Vec<usize>) = (Vec::new(), Vec::new());
        for ast::Assignment { columns, indirection, value } in list {
            let position = value.position;
            if let ([name], Some(indirection)) = (columns.as_slice(), indirection) {
                // Several assignments may set subscripts or fields of the same column. They are
                // applied in order.
                let column = target.column(visible, name, DmlCommand::Update)?;
                self.require_target_privileges(target, &[column], Privileges::UPDATE);
                let whole = match out.iter().position(|a| a.column == column) {
                    Some(before) => out.remove(before).value,
                    None => Scalar::Column { index: column, ty: table.columns[column].ty },
                };
                accepts_value(&table.columns[column], None)?;
                let bound = self.bind_indirection_value(indirection, value)?;
                let value = self.assign_indirection(whole, indirection, bound, position)?;
                out.push(Assignment { column, value });
                partly_assigned.push(column);
                continue;
            }
            let mut targets = Vec::with_capacity(columns.len());
            for name in columns {
                let column = target.column(visible, name, DmlCommand::Update)?;
                self.require_target_privileges(target, &[column], Privileges::UPDATE);
                if targets.contains(&column) || out.iter().any(|a| a.column == column) {
                    let message = format!("multiple assignments to same column \"{}\"", name.name);
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(name.position));
                }
                targets.push(column);
            }
            let mismatch = || {
                let message = "number of columns does not match number of values";
                SqlError::new(SqlState::SYNTAX_ERROR, message).at(position)
            };
            let values = match (targets.as_slice(), &value.kind) {
                ([column], _) => vec![self.bind_assigned_expr(table, *column, value, None)?],
                (_, ExprKind::Row(items)) if items.iter().any(is_star_expansion) => {
                    let mut given = Vec::with_capacity(targets.len());
                    for item in items {
                        match self.expand_row_item(item)? {
                            Some(fields) => given.extend(fields.into_iter().map(|(_, value)| value)),
                            None => given.push(self.bind_expr(item)?),
                        }
                    }
                    if given.len() != targets.len() {
                        return Err(mismatch());
                    }
                    let mut values = Vec::with_capacity(given.len());
                    for (column, value) in targets.iter().zip(given) {
                        accepts_value(&table.columns[*column], None)?;
                        let value = self.coerce_to_column(table, *column, value, position)?;
                        values.push(self.hoist_routine_calls(value, String::new())?);
                    }
                    values
                }
                (_, ExprKind::Row(items)) => {
                    if items.len() != targets.len() {
                        return Err(mismatch());
                    }
                    let items = targets.iter().zip(items);
                    items
                        .map(|(column, item)| self.bind_assigned_expr(table, *column, item, None))
                        .collect::<Result<_>>()?
                }
                (_, ExprKind::Subquery(query)) => {
                    let (plan, slots) = self.bind_subquery(query)?;
                    if plan.schema.len() != targets.len() {
                        return Err(mismatch());
                    }
                    let mut values = self.subquery_row_values(plan, slots, position)?;
                    for (column, value) in targets.iter().zip(&mut values) {
                        accepts_value(&table.columns[*column], None)?;
                        let given = std::mem::replace(value, Scalar::And(Vec::new()));
                        *value = self.coerce_to_column(table, *column, given, position)?;
                    }
                    values
                }
                _ => {
                    let message =
                        "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
                }
            };
            out.extend(targets.into_iter().zip(values).map(|(column, value)| Assignment { column, value }));
        }
        // Domain constraints are checked once, after all subscripts and fields have been assigned.
        for assignment in out.iter_mut().filter(|assignment| partly_assigned.contains(&assignment.column)) {
            let whole = std::mem::replace(&mut assignment.value, Scalar::And(Vec::new()));
            assignment.value = self.constrain(whole, table.columns[assignment.column].ty)?;
        }
        Ok(out)
    }

    /// Builds the input of an UPDATE or DELETE: the target rows that pass the policies for
    /// `commands`, joined with FROM or USING.
    fn bind_modify_input(
        &mut self,
        name: &ast::ObjectName,
        alias: Option<&ast::Alias>,
        from: &[ast::TableRef],
        verb: DmlCommand,
        commands: &[PolicyCommand],
    ) -> Result<(ModifyTarget, Plan, Scope)> {
        let target = self.resolve_target(name, verb)?;
        let (mut plan, mut relation) = self.scan_target(&target, verb, commands)?;
        self.declare_row(target.named(), &mut relation, None, name.position);
        match alias {
            Some(alias) => relation.alias = alias.name.name.clone(),
            None => relation.schema = Some(self.catalog.schema_name(target.schema())),
        }
        let mut scope = Scope::of(relation);
        if !from.is_empty() {
            let (other, other_scope) = self.bind_from(from)?;
            let offset = plan.schema.len();
            scope.join(other_scope.shifted(offset)).map_err(|e| e.at(name.position))?;
            let mut schema = plan.schema.clone();
            schema.extend(other.schema.iter().cloned());
            let op = Op::Join {
                kind: JoinKind::Inner,
                left: Box::new(plan),
                right: Box::new(other),
                on: Vec::new(),
            };
            plan = Plan { op, schema };
        }
        Ok((target, plan, scope))
    }

    /// Binds an UPDATE without applying rules.
    pub(super) fn plain_update(&mut self, update: &Update) -> Result<Plan> {
        let ctes = self.bind_with_clause(&update.with)?;
        // If the statement reads columns, both the old and the new row must pass the SELECT
        // policies.
        let given = update.assignments.iter().flat_map(|one| one.indirection.iter().chain([&one.value]));
        let reads = returns_columns(&update.returning) || reads_columns(given.chain(&update.filter));
        let commands = [PolicyCommand::Update, PolicyCommand::Select];
        let commands = if reads { &commands[..] } else { &commands[..1] };
        let (target, plan, scope) = self.bind_modify_input(
            &update.table,
            update.alias.as_ref(),
            &update.from,
            DmlCommand::Update,
            commands,
        )?;
        self.levels.push(QueryLevel::new(scope.clone(), Clause::Other("WHERE")));
        let bound: Result<_> = (|| {
            let plan = match (&update.filter, &update.current_of) {
                (Some(filter), _) => self.bind_where(plan, filter)?,
                (None, Some(cursor)) => self.filter_current_of(plan, &target, cursor)?,
                (None, None) => plan,
            };
            self.level().clause = Clause::Other("UPDATE");
            let mut assignments = self.bind_assignments(&target, &scope.relations[0], &update.assignments)?;
            let applies = std::mem::take(&mut self.level().pending);
            let (plan, attached) = self.attach_pending(plan, applies)?;
            assignments.iter_mut().for_each(|a| attached.resolve(&mut a.value));
            Ok((plan, assignments))
        })();
        self.levels.pop();
        let (plan, assignments) = bound?;
        let view_checks = self.bind_view_checks(&target, DmlCommand::Update)?.into();
        let checks =
            commands.iter().map(|command| (PolicyEvent::Update, *command, *command == PolicyCommand::Update));
        self.add_policy_checks(&target, &checks.collect::<Vec<_>>())?;
        let versions = [RowVersion::Copied(plan.schema.len()), RowVersion::Target];
        let scope =
            self.with_returning_rows(scope, target.named().id, update.returning_rows.as_ref(), versions)?;
        let table = target.table;
        let plan = self.bind_returning(&update.returning, scope, |mut returning| {
            returning.iter_mut().for_each(|exprs| renew_xmin(exprs, &table, &plan));
            let plan = keep_old_row(plan, returning.as_deref().unwrap_or_default());
            Op::Update { table, input: Box::new(plan), assignments, returning, view_checks }
        })?;
        Ok(attach_ctes(plan, ctes))
    }

    /// Binds a DELETE without applying rules.
    pub(super) fn plain_delete(&mut self, delete: &Delete) -> Result<Plan> {
        let ctes = self.bind_with_clause(&delete.with)?;
        let reads = returns_columns(&delete.returning) || reads_columns(&delete.filter);
        let commands = [PolicyCommand::Delete, PolicyCommand::Select];
        let commands = if reads { &commands[..] } else { &commands[..1] };
        let (target, mut plan, scope) = self.bind_modify_input(
            &delete.table,
            delete.alias.as_ref(),
            &delete.using,
            DmlCommand::Delete,
            commands,
        )?;
        self.require_target_privileges(&target, &[], Privileges::DELETE);
        if let Some(filter) = &delete.filter {
            self.levels.push(QueryLevel::new(scope.clone(), Clause::Other("WHERE")));
            let filtered = self.bind_where(plan, filter);
            self.levels.pop();
            plan = filtered?;
        }
        if let Some(cursor) = &delete.current_of {
            plan = self.filter_current_of(plan, &target, cursor)?;
        }
        let versions = [RowVersion::Target, RowVersion::Absent];
        let scope =
            self.with_returning_rows(scope, target.named().id, delete.returning_rows.as_ref(), versions)?;
        let table = target.table;
        let plan = self.bind_returning(&delete.returning, scope, |returning| Op::Delete {
            table,
            input: Box::new(plan),
            returning,
        })?;
        Ok(attach_ctes(plan, ctes))
    }

    /// Binds RETURNING over the modified row and passes it to `change`, which builds the modifying
    /// operator.
    fn bind_returning(
        &mut self,
        items: &[SelectItem],
        scope: Scope,
        change: impl FnOnce(Option<Vec<Scalar>>) -> Op,
    ) -> Result<Plan> {
        if items.is_empty() {
            return Ok(Plan { op: change(None), schema: Vec::new() });
        }
        self.levels.push(QueryLevel::new(scope, Clause::Other("RETURNING")));
        let bound = self.bind_select_list(items, None);
        let mut applies = self.levels.pop().expect("the level was pushed above").pending;
        let mut items = bound?;
        if applies.is_empty() {
            let Plan { op, schema } = project_items(Plan::single_row(), items);
            let Op::Project { exprs, .. } = op else { unreachable!("expected a projection") };
            return Ok(Plan { op: change(Some(exprs)), schema });
        }
        // Subqueries run above the modifying operator, which returns the columns that they and the
        // RETURNING items use.
        let mut scalars: Vec<&mut Scalar> = items.iter_mut().map(|item| &mut item.value).collect();
        scalars.extend(applies.iter_mut().flat_map(|applied| applied.scalars_mut()));
        let mut used: BTreeMap<usize, Type> = BTreeMap::new();
        for scalar in &scalars {
            scalar.any(&mut |s| {
                if let Scalar::Column { index, ty } = s
                    && *index < PENDING_BASE
                {
                    used.insert(*index, *ty);
                }
                false
            });
        }
        for scalar in scalars {
            scalar.map_columns(&mut |i| if i < PENDING_BASE { used.range(..i).count() } else { i });
        }
        let row = used.iter().map(|(index, ty)| Scalar::Column { index: *index, ty: *ty }).collect();
        let column = |ty: &Type| OutputColumn { name: "?column?".into(), ty: *ty, source: (0, 0) };
        let plan = Plan { op: change(Some(row)), schema: used.values().map(column).collect() };
        let (plan, attached) = self.attach_pending(plan, applies)?;
        items.iter_mut().for_each(|item| attached.resolve(&mut item.value));
        Ok(project_items(plan, items))
    }
}

fn no_arbiter_error() -> SqlError {
    let message = "there is no unique or exclusion constraint matching the ON CONFLICT specification";
    SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message)
}

/// Returns true if the column takes the supplied value, and false if its default is used instead
/// (OVERRIDING USER VALUE). Fails if the column accepts only DEFAULT. `insert` is `None` for an
/// UPDATE.
fn accepts_value(column: &ColumnDesc, insert: Option<InsertColumns<'_>>) -> Result<bool> {
    let overriding = insert.and_then(|insert| insert.overriding);
    let is_always = match (column.identity, overriding) {
        (Some(_), Some(Overriding::User)) => return Ok(false),
        (Some(Identity::Always), None) => true,
        _ if column.generated.is_some() => false,
        _ => return Ok(true),
    };
    let name = &column.name;
    let message = match insert {
        Some(_) => format!("cannot insert a non-DEFAULT value into column \"{name}\""),
        None => format!("column \"{name}\" can only be updated to DEFAULT"),
    };
    let error = SqlError::new(SqlState(*b"428C9"), message);
    Err(match (is_always, insert) {
        (false, _) => error.detail(format!("Column \"{name}\" is a generated column.")),
        (true, insert) => {
            let detail = format!("Column \"{name}\" is an identity column defined as GENERATED ALWAYS.");
            let error = error.detail(detail);
            if insert.is_some() { error.hint("Use OVERRIDING SYSTEM VALUE to override.") } else { error }
        }
    })
}

/// Resolves the column list of an INSERT to table positions. A column may repeat if every mention
/// assigns a subscript or field.
pub(super) fn target_columns(
    target: &ModifyTarget,
    visible: &Relation,
    names: &[Ident],
    parts: &[Option<Expr>],
) -> Result<Vec<usize>> {
    let is_part = |n: usize| parts.get(n).is_some_and(Option::is_some);
    let mut targets = Vec::with_capacity(names.len());
    for (n, name) in names.iter().enumerate() {
        let position = target.column(visible, name, DmlCommand::Insert)?;
        let is_same =
            |(before, other): (usize, &usize)| *other == position && !(is_part(n) && is_part(before));
        if let Some((before, _)) = targets.iter().enumerate().find(|(n, other)| is_same((*n, *other))) {
            if names[before].name != name.name {
                // The view exposes this table column under two names.
                let message = format!(
                    "multiple assignments to same column \"{}\"",
                    target.table.columns[position].name
                );
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
            }
            return Err(SqlError::new(
                SqlState::DUPLICATE_COLUMN,
                format!("column \"{}\" specified more than once", name.name),
            )
            .at(name.position));
        }
        targets.push(position);
    }
    Ok(targets)
}

/// Removes duplicates, keeping the first occurrence of each column.
fn distinct(columns: &[usize]) -> Vec<usize> {
    let is_first = |(n, column): &(usize, &usize)| !columns[..*n].contains(column);
    columns.iter().enumerate().filter(is_first).map(|(_, column)| *column).collect()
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
pub(super) fn undefined_column(table: &TableDesc, name: &Ident) -> SqlError {
    let message = format!("column \"{}\" of relation \"{}\" does not exist", name.name, table.name);
    SqlError::new(SqlState::UNDEFINED_COLUMN, message).at(name.position)
}

fn is_plain_values(query: &ast::Query) -> bool {
    query.with.is_empty()
        && query.order_by.is_empty()
        && query.limit.is_none()
        && !query.with_ties
        && query.offset.is_none()
        && query.locking.is_empty()
        && query.as_of.is_none()
}

/// Returns true if a ROW item expands to several values (`t.*` or `(x).*`).
fn is_star_expansion(item: &Expr) -> bool {
    matches!(item.kind, ExprKind::Wildcard(_) | ExprKind::Fields(_))
}
