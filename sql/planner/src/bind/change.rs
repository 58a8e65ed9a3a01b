//! INSERT, UPDATE and DELETE.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Binder;
use super::coerce::NOWHERE;
use super::policy::{reads_columns, returns_columns};
use super::scope::{APPLIED, Clause, Level, Relation, Scope, ScopeColumn};
use super::select::project_items;
use super::subquery::run_within;
use super::system_column::{TABLE_OID, new_xmax, new_xmin, place, renew_xmin, table_oid, xmin};
use super::target::{Target, Verb};
use super::with::share;
use crate::ast::{
    self, CastContext, ConflictTarget, Delete, Expr, ExprKind, Ident, Insert, Overriding, PolicyCommand,
    QueryBody, SelectItem, Update,
};
use crate::catalog::privilege::Rights;
use crate::catalog::{ColumnDesc, Identity, NamedMember, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::IDENTITY_NEXTVAL;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{Assignment, JoinKind, OnConflict};
use crate::plan::{Moment, OutputColumn};
use crate::types::{Datum, Type, TypeKind};

/// How an INSERT names what it gives values.
#[derive(Clone, Copy)]
pub(super) struct Listed<'i> {
    /// Its list of columns; empty: all.
    pub columns: &'i [Ident],
    /// The parts of them that are set.
    pub parts: &'i [Option<Expr>],
    /// OVERRIDING.
    pub overriding: Option<Overriding>,
}

impl<'i> Listed<'i> {
    /// The part of the `n`th column that is set.
    fn part(self, n: usize) -> Option<&'i Expr> {
        self.parts.get(n)?.as_ref()
    }

    /// Fails where a view has the same column twice and both get values. Those of a list have been looked at.
    fn check_once(self, table: &TableDesc, targets: &[usize]) -> Result<()> {
        let is_again = |(n, column): &(usize, &usize)| targets[..*n].contains(column);
        match targets.iter().enumerate().find(is_again).filter(|_| self.columns.is_empty()) {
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
    /// INSERT, whatever rules there are.
    pub(super) fn plain_insert(&mut self, insert: &Insert) -> Result<Plan> {
        let tables = self.with(&insert.with)?;
        let target = self.target(&insert.table, Verb::Insert)?;
        let table = target.table.clone();
        if table.is_partitioned() {
            self.family(&table)?;
        }
        let alias = insert.alias.as_ref().map_or(target.name(), |alias| alias.name.as_str());
        let mut seen = self.seen(&target, alias, 0, Verb::Insert)?;
        self.declare_row(
            target.named(),
            &mut seen,
            insert.alias.as_ref().map(|_| alias),
            insert.table.position,
        );
        let given = match insert.source.as_ref().map(|query| &query.body) {
            Some(QueryBody::Values(rows)) => rows[0].len(),
            _ => 0,
        };
        let targets = match insert.columns.as_slice() {
            [] => target.all_columns(&seen, given)?,
            names => target_columns(&target, &seen, names, &insert.parts)?,
        };
        let listed = Listed { columns: &insert.columns, parts: &insert.parts, overriding: insert.overriding };
        listed.check_once(&table, &targets[..given.min(targets.len())])?;
        let (input, given) = match &insert.source {
            None => (Plan::single_row(), Vec::new()),
            Some(query) => match &query.body {
                QueryBody::Values(rows) if is_plain_values(query) => {
                    self.inserted_rows(&table, &targets, listed, rows)?
                }
                _ => self.inserted_query(&table, &targets, listed, query)?,
            },
        };
        self.note(|notes| notes.insert_widths.insert(insert.table.position, given.len()));
        let columns = distinct(&targets);
        self.need_target(&target, &columns[..given.len()], Rights::INSERT);
        let values = self.inserted_values(&table, &columns, given)?;
        let on_conflict =
            insert.on_conflict.as_ref().map(|c| self.on_conflict(&target, &seen, c)).transpose()?;
        let view_checks = self.checks_through(&target, Verb::Insert)?.into();
        self.hold_inserted(&target, insert)?;
        if table.is_partitioned() {
            // Behind the new row there is the OID of its partition.
            let oid = Scalar::Column { index: table.columns.len(), ty: TypeKind::Oid.into() };
            let is_oid = |column: &&mut ScopeColumn| column.is_system && column.name == TABLE_OID;
            seen.columns.iter_mut().filter(is_oid).for_each(|c| c.value = oid.clone());
        }
        if !target.is_seen_through_views() {
            seen.columns.push(new_xmin());
            if !table.is_view() {
                seen.columns.push(new_xmax(&table, on_conflict.is_some()));
            }
        }
        let plan = self.returning(&insert.returning, Scope::of(seen), |returning| Op::Insert {
            table,
            input: Box::new(input),
            values,
            on_conflict,
            returning,
            view_checks,
        })?;
        Ok(share(plan, tables))
    }

    /// Has the rows of an INSERT held against policies. Rows must be visible that it reads.
    fn hold_inserted(&mut self, target: &Target, insert: &Insert) -> Result<()> {
        use Moment::{Conflict, Insert, Update};
        let has_target =
            insert.on_conflict.as_ref().is_some_and(|clause| !matches!(clause.target, ConflictTarget::Any));
        let reads = has_target || returns_columns(&insert.returning);
        let updates = insert.on_conflict.as_ref().is_some_and(|clause| clause.update.is_some());
        let asked = [
            (true, (Insert, PolicyCommand::Insert, true)),
            (reads, (Insert, PolicyCommand::Select, false)),
            (updates, (Conflict, PolicyCommand::Update, false)),
            (updates && reads, (Conflict, PolicyCommand::Select, false)),
            (updates, (Update, PolicyCommand::Update, true)),
            (updates && reads, (Update, PolicyCommand::Select, false)),
        ];
        let asked: Vec<_> =
            asked.into_iter().filter(|(is_asked, _)| *is_asked).map(|(_, asked)| asked).collect();
        self.hold_written(target, &asked)
    }

    /// The values of all columns: those given for `targets`, defaults for the others.
    pub(super) fn inserted_values(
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

    /// VALUES of an INSERT: each expression is converted to its column's type.
    fn inserted_rows(
        &mut self,
        table: &Arc<TableDesc>,
        targets: &[usize],
        listed: Listed<'_>,
        rows: &[Vec<Expr>],
    ) -> Result<(Plan, Vec<Scalar>)> {
        let width = rows[0].len();
        let level = Level::new(Scope::default(), Clause::Other("VALUES"));
        self.levels.push(Level { is_lone: rows.len() > 1, takes_sets: rows.len() == 1, ..level });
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
                bound.push(self.inserted_row(table, targets, listed, row)?);
            }
            Ok(bound)
        })();
        let level = self.levels.pop().expect("it was pushed");
        let mut bound: Vec<Vec<Scalar>> = bound?;
        if bound.len() == 1 {
            // One row: its expressions are the values, over an input of no columns.
            let (input, placed) = self.attach(Plan::single_row(), level.applies)?;
            let mut values = bound.pop().expect("one row");
            values.iter_mut().for_each(|v| placed.place(v));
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
        Ok((self.rows(bound, level, schema)?, values))
    }

    /// A row of VALUES: a value for each column.
    pub(super) fn inserted_row(
        &mut self,
        table: &Arc<TableDesc>,
        targets: &[usize],
        listed: Listed<'_>,
        row: &[Expr],
    ) -> Result<Vec<Scalar>> {
        if row.len() > targets.len() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more expressions than target columns",
            )
            .at(row[targets.len()].position));
        }
        if let Some(column) = listed.columns.get(row.len()) {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more target columns than expressions",
            )
            .at(column.position));
        }
        let mut given = Vec::with_capacity(row.len());
        for (n, (expr, position)) in row.iter().zip(targets).enumerate() {
            given.push(match listed.part(n) {
                None => self.assigned(table, *position, expr, Some(listed))?,
                Some(part) => {
                    takes_values(&table.columns[*position], Some(listed))?;
                    self.part_value(part, expr)?
                }
            });
        }
        let places: Vec<usize> = row.iter().map(|expr| expr.position).collect();
        self.put_together(table, targets, listed, given, &places)
    }

    /// Makes one value of those for parts of a column, which are set one after the other where it is first named. `places`: where
    /// the values stand in the text; the last one is that of all others.
    fn put_together(
        &mut self,
        table: &TableDesc,
        targets: &[usize],
        listed: Listed<'_>,
        given: Vec<Scalar>,
        places: &[usize],
    ) -> Result<Vec<Scalar>> {
        if listed.parts.iter().all(Option::is_none) {
            return Ok(given);
        }
        let mut columns: Vec<(usize, Scalar)> = Vec::with_capacity(given.len());
        let mut in_parts = Vec::new();
        for (n, (value, column)) in given.into_iter().zip(targets).enumerate() {
            let Some(part) = listed.part(n) else {
                columns.push((*column, value));
                continue;
            };
            let at = places.get(n).or(places.last()).copied().unwrap_or(NOWHERE);
            let before = columns.iter().position(|(other, _)| other == column);
            let place = before.unwrap_or_else(|| {
                let ty = table.columns[*column].ty;
                columns.push((*column, Scalar::Const { value: Datum::Null, ty }));
                in_parts.push(columns.len() - 1);
                columns.len() - 1
            });
            let whole = std::mem::replace(&mut columns[place].1, Scalar::And(Vec::new()));
            columns[place].1 = self.with_part(whole, part, value, at)?;
        }
        for place in in_parts {
            let (column, value) = &mut columns[place];
            let whole = std::mem::replace(value, Scalar::And(Vec::new()));
            *value = self.belonging(whole, table.columns[*column].domain)?;
        }
        Ok(columns.into_iter().map(|(_, value)| value).collect())
    }

    fn inserted_query(
        &mut self,
        table: &Arc<TableDesc>,
        targets: &[usize],
        listed: Listed<'_>,
        query: &ast::Query,
    ) -> Result<(Plan, Vec<Scalar>)> {
        let wanted = |(n, column): (usize, &usize)| {
            let ty = Type::new(table.columns[*column].ty.kind);
            listed.part(n).map_or(ty, |part| self.type_of_part(ty, part))
        };
        let types: Vec<Type> = targets.iter().enumerate().map(wanted).collect();
        let input = self.query_into(query, Some(&types))?;
        if input.schema.len() > targets.len() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more expressions than target columns",
            )
            .at(query.position));
        }
        if let Some(column) = listed.columns.get(input.schema.len()) {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "INSERT has more target columns than expressions",
            )
            .at(column.position));
        }
        listed.check_once(table, &targets[..input.schema.len()])?;
        let mut values = Vec::with_capacity(input.schema.len());
        for (index, (column, position)) in input.schema.iter().zip(targets).enumerate() {
            let value = Scalar::Column { index, ty: column.ty };
            values.push(match (takes_values(&table.columns[*position], Some(listed))?, listed.part(index)) {
                (true, None) => self.assign(table, *position, value, query.position)?,
                (true, Some(_)) => value,
                (false, _) => self.default_value(table, *position)?,
            });
        }
        let values = self.put_together(table, targets, listed, values, &[query.position])?;
        Ok((input, values))
    }

    /// An expression for a column, which may be DEFAULT, in an INSERT or else in an UPDATE.
    fn assigned(
        &mut self,
        table: &Arc<TableDesc>,
        position: usize,
        expr: &Expr,
        insert: Option<Listed<'_>>,
    ) -> Result<Scalar> {
        if matches!(expr.kind, ExprKind::Default) || !takes_values(&table.columns[position], insert)? {
            let value = self.default_value(table, position)?;
            return self.calling(value, String::new());
        }
        let value = self.expr(expr)?;
        let value = self.assign(table, position, value, expr.position)?;
        self.calling(value, String::new())
    }

    /// Converts a value to a column's type.
    pub(super) fn assign(
        &mut self,
        table: &TableDesc,
        position: usize,
        value: Scalar,
        at: usize,
    ) -> Result<Scalar> {
        let column = &table.columns[position];
        match self.try_coerce(value, column.ty, CastContext::Assignment, at)? {
            Ok(value) => self.belonging(value, column.domain),
            Err(from) => Err(SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                format!(
                    "column \"{}\" is of type {} but expression is of type {}",
                    column.name,
                    self.shown(column.ty.kind),
                    self.shown(from.kind)
                ),
            )
            .hint("You will need to rewrite or cast the expression.")
            .at(at)),
        }
    }

    /// A column's default; NULL where there is none (the executor fills in the hidden row id and what is generated).
    pub fn default_value(&mut self, table: &TableDesc, position: usize) -> Result<Scalar> {
        let column = &table.columns[position];
        if column.generated.is_some() {
            return Ok(Scalar::Const { value: Datum::Null, ty: column.ty });
        }
        let of_domain = column.domain.and_then(|oid| self.domain(oid)?.default);
        let Some(text) = column.default.as_ref().or(of_domain.as_ref()) else {
            return self.belonging(Scalar::Const { value: Datum::Null, ty: column.ty }, column.domain);
        };
        // Positions within the default's text would point into the wrong statement.
        let bind = |binder: &mut Self| {
            let mut value = binder.stored_expression(text, "DEFAULT expressions")?;
            // The default of a view can replace that of the column, and may name any sequence.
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
            binder.assign(table, position, value, NOWHERE)
        };
        bind(self).map_err(|mut error| {
            error.fields_mut().position = None;
            error
        })
    }

    /// A row of a table that is there, whose columns begin at `offset`.
    pub(super) fn target_relation(&self, table: &Arc<TableDesc>, alias: &str, offset: usize) -> Relation {
        let columns = table.columns.iter().enumerate().map(|(i, c)| ScopeColumn {
            name: c.name.clone(),
            value: Scalar::Column { index: i + offset, ty: c.ty },
            source: (table.id, c.attnum),
            hidden: c.hidden,
            is_system: false,
        });
        let is_there = Scalar::constant(Datum::Bool(true), TypeKind::Bool);
        let system = [table_oid(&is_there, table.id)].into_iter().chain(place(&is_there, table, offset));
        let columns = columns.chain(system).collect();
        let row = Some(table.row_type());
        Relation { alias: alias.to_owned(), schema: None, columns, table: None, row, position: NOWHERE }
    }

    fn on_conflict(
        &mut self,
        target: &Target,
        seen: &Relation,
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
                let columns = target.columns_as_seen(seen);
                let found = self.inferred_indexes(table, &columns, items, filter.as_ref())?;
                // A stored statement needs its index only when it runs: pg_dump restores
                // routines before indexes.
                if found.is_empty() && self.notes.is_none() {
                    return Err(no_arbiter());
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
                    return Err(no_arbiter());
                }
                self.check_arbiters(table, &[found], clause)?;
                self.note(|notes| {
                    notes.members.insert(NamedMember {
                        object: table.id,
                        name: name.name.clone(),
                        is_constraint: true,
                    })
                });
                Some([found].into())
            }
        };
        // That a row conflicts tells of its values.
        for index in arbiters.iter().flat_map(|found| found.iter()).map(|at| &table.indexes[*at]) {
            let within = index.expressions().flat_map(|expression| &expression.columns);
            let within = within.filter_map(|attnum| table.position_of(*attnum));
            let read: Vec<usize> = index.positions().chain(within).collect();
            self.need_target(target, &read, Rights::SELECT);
        }
        let Some(update) = &clause.update else {
            return Ok(OnConflict {
                arbiters,
                assignments: Vec::new(),
                filter: None,
                subqueries: Vec::new(),
            });
        };
        let mut existing = seen.clone();
        if !target.is_seen_through_views() {
            existing.columns.push(xmin(2 * table.columns.len()));
        }
        let mut scope = Scope::of(existing);
        // `excluded` is reached by its name only.
        let mut excluded = self.seen(target, "excluded", table.columns.len(), Verb::Insert)?;
        self.declare_row(target.named(), &mut excluded, Some("excluded"), clause.position);
        scope.relations.push(excluded);
        self.levels.push(Level::new(scope, Clause::Other("ON CONFLICT DO UPDATE")));
        let bound: Result<_> = (|| {
            let assignments = self.assignments(target, seen, update)?;
            let filter = clause.filter.as_ref().map(|f| self.condition(f, "WHERE")).transpose()?;
            Ok((assignments, filter))
        })();
        let level = self.levels.pop().expect("it was pushed");
        let (mut assignments, mut filter): (Vec<Assignment>, Option<Scalar>) = bound?;
        let values = assignments.iter_mut().map(|assignment| &mut assignment.value);
        let subqueries = run_within(level.applies, values.chain(&mut filter));
        Ok(OnConflict { arbiters, assignments, filter, subqueries })
    }

    /// Fails where ON CONFLICT is about keys that are looked at late.
    fn check_arbiters(&self, table: &TableDesc, indexes: &[usize], clause: &ast::OnConflict) -> Result<()> {
        let Some((position, late)) = table.late_keys().find(|(position, _)| indexes.contains(position))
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

    /// SET, for a target whose rows are `seen`.
    pub(super) fn assignments(
        &mut self,
        target: &Target,
        seen: &Relation,
        list: &[ast::Assignment],
    ) -> Result<Vec<Assignment>> {
        let table = &target.table;
        let (mut out, mut in_parts): (Vec<Assignment>, Vec<usize>) = (Vec::new(), Vec::new());
        for ast::Assignment { columns, part, value } in list {
            let position = value.position;
            if let ([name], Some(part)) = (columns.as_slice(), part) {
                // Several may set parts of one column, one after the other.
                let column = target.column(seen, name, Verb::Update)?;
                self.need_target(target, &[column], Rights::UPDATE);
                let whole = match out.iter().position(|a| a.column == column) {
                    Some(before) => out.remove(before).value,
                    None => Scalar::Column { index: column, ty: table.columns[column].ty },
                };
                takes_values(&table.columns[column], None)?;
                let bound = self.part_value(part, value)?;
                let value = self.with_part(whole, part, bound, position)?;
                out.push(Assignment { column, value });
                in_parts.push(column);
                continue;
            }
            let mut targets = Vec::with_capacity(columns.len());
            for name in columns {
                let column = target.column(seen, name, Verb::Update)?;
                self.need_target(target, &[column], Rights::UPDATE);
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
                ([column], _) => vec![self.assigned(table, *column, value, None)?],
                (_, ExprKind::Row(items)) if items.iter().any(is_spread) => {
                    let mut given = Vec::with_capacity(targets.len());
                    for item in items {
                        match self.spread(item)? {
                            Some(fields) => given.extend(fields.into_iter().map(|(_, value)| value)),
                            None => given.push(self.expr(item)?),
                        }
                    }
                    if given.len() != targets.len() {
                        return Err(mismatch());
                    }
                    let mut values = Vec::with_capacity(given.len());
                    for (column, value) in targets.iter().zip(given) {
                        takes_values(&table.columns[*column], None)?;
                        let value = self.assign(table, *column, value, position)?;
                        values.push(self.calling(value, String::new())?);
                    }
                    values
                }
                (_, ExprKind::Row(items)) => {
                    if items.len() != targets.len() {
                        return Err(mismatch());
                    }
                    let items = targets.iter().zip(items);
                    items
                        .map(|(column, item)| self.assigned(table, *column, item, None))
                        .collect::<Result<_>>()?
                }
                (_, ExprKind::Subquery(query)) => {
                    let (plan, slots) = self.subquery(query)?;
                    if plan.schema.len() != targets.len() {
                        return Err(mismatch());
                    }
                    let mut values = self.values_of(plan, slots, position)?;
                    for (column, value) in targets.iter().zip(&mut values) {
                        takes_values(&table.columns[*column], None)?;
                        let given = std::mem::replace(value, Scalar::And(Vec::new()));
                        *value = self.assign(table, *column, given, position)?;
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
        // Domains are for whole values.
        for assignment in out.iter_mut().filter(|assignment| in_parts.contains(&assignment.column)) {
            let whole = std::mem::replace(&mut assignment.value, Scalar::And(Vec::new()));
            assignment.value = self.belonging(whole, table.columns[assignment.column].domain)?;
        }
        Ok(out)
    }

    /// The rows of what is changed, joined with FROM or USING: those that policies for `commands` let through.
    fn changed_rows(
        &mut self,
        name: &ast::ObjectName,
        alias: Option<&ast::Alias>,
        from: &[ast::TableRef],
        verb: Verb,
        commands: &[PolicyCommand],
    ) -> Result<(Target, Plan, Scope)> {
        let target = self.target(name, verb)?;
        let (mut plan, mut relation) = self.rows_of(&target, verb, commands)?;
        self.declare_row(target.named(), &mut relation, None, name.position);
        match alias {
            Some(alias) => relation.alias = alias.name.name.clone(),
            None => relation.schema = Some(self.catalog.schema_name(target.schema())),
        }
        let mut scope = Scope::of(relation);
        if !from.is_empty() {
            let (other, other_scope) = self.from(from)?;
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

    /// UPDATE, likewise.
    pub(super) fn plain_update(&mut self, update: &Update) -> Result<Plan> {
        let tables = self.with(&update.with)?;
        // Rows must be visible that it reads, before and after.
        let given = update.assignments.iter().flat_map(|one| one.part.iter().chain([&one.value]));
        let reads = returns_columns(&update.returning) || reads_columns(given.chain(&update.filter));
        let commands = [PolicyCommand::Update, PolicyCommand::Select];
        let commands = if reads { &commands[..] } else { &commands[..1] };
        let (target, plan, scope) =
            self.changed_rows(&update.table, update.alias.as_ref(), &update.from, Verb::Update, commands)?;
        self.levels.push(Level::new(scope.clone(), Clause::Other("WHERE")));
        let bound: Result<_> = (|| {
            let plan = match (&update.filter, &update.current_of) {
                (Some(filter), _) => self.filter(plan, filter)?,
                (None, Some(cursor)) => self.current_row(plan, &target, cursor)?,
                (None, None) => plan,
            };
            self.level().clause = Clause::Other("UPDATE");
            let mut assignments = self.assignments(&target, &scope.relations[0], &update.assignments)?;
            let applies = std::mem::take(&mut self.level().applies);
            let (plan, placed) = self.attach(plan, applies)?;
            assignments.iter_mut().for_each(|a| placed.place(&mut a.value));
            Ok((plan, assignments))
        })();
        self.levels.pop();
        let (plan, assignments) = bound?;
        let view_checks = self.checks_through(&target, Verb::Update)?.into();
        let asked =
            commands.iter().map(|command| (Moment::Update, *command, *command == PolicyCommand::Update));
        self.hold_written(&target, &asked.collect::<Vec<_>>())?;
        let table = target.table;
        let plan = self.returning(&update.returning, scope, |mut returning| {
            returning.iter_mut().for_each(|exprs| renew_xmin(exprs, &table, &plan));
            Op::Update { table, input: Box::new(plan), assignments, returning, view_checks }
        })?;
        Ok(share(plan, tables))
    }

    /// DELETE, likewise.
    pub(super) fn plain_delete(&mut self, delete: &Delete) -> Result<Plan> {
        let tables = self.with(&delete.with)?;
        let reads = returns_columns(&delete.returning) || reads_columns(&delete.filter);
        let commands = [PolicyCommand::Delete, PolicyCommand::Select];
        let commands = if reads { &commands[..] } else { &commands[..1] };
        let (target, mut plan, scope) =
            self.changed_rows(&delete.table, delete.alias.as_ref(), &delete.using, Verb::Delete, commands)?;
        self.need_target(&target, &[], Rights::DELETE);
        if let Some(filter) = &delete.filter {
            self.levels.push(Level::new(scope.clone(), Clause::Other("WHERE")));
            let filtered = self.filter(plan, filter);
            self.levels.pop();
            plan = filtered?;
        }
        if let Some(cursor) = &delete.current_of {
            plan = self.current_row(plan, &target, cursor)?;
        }
        let table = target.table;
        let plan = self.returning(&delete.returning, scope, |returning| Op::Delete {
            table,
            input: Box::new(plan),
            returning,
        })?;
        Ok(share(plan, tables))
    }

    /// What `change` makes, with RETURNING over the changed row.
    fn returning(
        &mut self,
        items: &[SelectItem],
        scope: Scope,
        change: impl FnOnce(Option<Vec<Scalar>>) -> Op,
    ) -> Result<Plan> {
        if items.is_empty() {
            return Ok(Plan { op: change(None), schema: Vec::new() });
        }
        self.levels.push(Level::new(scope, Clause::Other("RETURNING")));
        let bound = self.items(items, None);
        let mut applies = self.levels.pop().expect("it was pushed").applies;
        let mut items = bound?;
        if applies.is_empty() {
            let Plan { op, schema } = project_items(Plan::single_row(), items);
            let Op::Project { exprs, .. } = op else { unreachable!("it is a projection") };
            return Ok(Plan { op: change(Some(exprs)), schema });
        }
        // Subqueries are asked above it: what of the row they and the items use is returned as it is.
        let mut scalars: Vec<&mut Scalar> = items.iter_mut().map(|item| &mut item.value).collect();
        scalars.extend(applies.iter_mut().flat_map(|applied| applied.scalars_mut()));
        let mut used: BTreeMap<usize, Type> = BTreeMap::new();
        for scalar in &scalars {
            scalar.any(&mut |s| {
                if let Scalar::Column { index, ty } = s
                    && *index < APPLIED
                {
                    used.insert(*index, *ty);
                }
                false
            });
        }
        for scalar in scalars {
            scalar.map_columns(&mut |i| if i < APPLIED { used.range(..i).count() } else { i });
        }
        let row = used.iter().map(|(index, ty)| Scalar::Column { index: *index, ty: *ty }).collect();
        let column = |ty: &Type| OutputColumn { name: "?column?".into(), ty: *ty, source: (0, 0) };
        let plan = Plan { op: change(Some(row)), schema: used.values().map(column).collect() };
        let (plan, placed) = self.attach(plan, applies)?;
        items.iter_mut().for_each(|item| placed.place(&mut item.value));
        Ok(project_items(plan, items))
    }
}

fn no_arbiter() -> SqlError {
    let message = "there is no unique or exclusion constraint matching the ON CONFLICT specification";
    SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message)
}

/// Whether a column gets the value that an INSERT, or else an UPDATE, has for it; false: its default instead. Fails where
/// it may have no value but that.
fn takes_values(column: &ColumnDesc, insert: Option<Listed<'_>>) -> Result<bool> {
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

/// The columns that an INSERT names, with those again of which it sets several `parts`.
pub(super) fn target_columns(
    target: &Target,
    seen: &Relation,
    names: &[Ident],
    parts: &[Option<Expr>],
) -> Result<Vec<usize>> {
    let is_part = |n: usize| parts.get(n).is_some_and(Option::is_some);
    let mut targets = Vec::with_capacity(names.len());
    for (n, name) in names.iter().enumerate() {
        let position = target.column(seen, name, Verb::Insert)?;
        let is_same =
            |(before, other): (usize, &usize)| *other == position && !(is_part(n) && is_part(before));
        if let Some((before, _)) = targets.iter().enumerate().find(|(n, other)| is_same((*n, *other))) {
            if names[before].name != name.name {
                // A view has one of its table's columns twice.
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

/// Each of some columns once, in the order in which they come first.
fn distinct(columns: &[usize]) -> Vec<usize> {
    let is_first = |(n, column): &(usize, &usize)| !columns[..*n].contains(column);
    columns.iter().enumerate().filter(is_first).map(|(_, column)| *column).collect()
}

/// A column's position in its table.
pub fn column_position(table: &TableDesc, name: &Ident) -> Result<usize> {
    table.columns.iter().position(|c| c.name == name.name && !c.hidden).ok_or_else(|| no_column(table, name))
}

/// Returns the 42703 error for a column that `table` lacks.
pub(super) fn no_column(table: &TableDesc, name: &Ident) -> SqlError {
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

/// Whether an item of a row stands for several values.
fn is_spread(item: &Expr) -> bool {
    matches!(item.kind, ExprKind::Wildcard(_) | ExprKind::Fields(_))
}
