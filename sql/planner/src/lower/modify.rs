//! Lowers INSERT, UPDATE and DELETE, whose target the rewriter has prepared.
//!
//! For WHERE CURRENT OF, a cursor's query returns the primary key of each table's row in hidden
//! trailing columns ([`RowLocator`]). Before the statement runs, the session follows the changes of
//! that key and stores the result in slots ([`CurrentOf`]). The members of an inheritance tree can
//! have different primary keys, so there the storage key is used, which no index covers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::TABLE_OID_ATTNUM;
use cairn_sql_catalog::tree::{
    Action, Assignment, ConflictTarget, Expr, Form, Id, Modify, NO_POSITION, OnConflict, PRESENT_ATTNUM,
    RowCheck, Target, XMAX_ATTNUM, XMIN_ATTNUM,
};
use cairn_sql_catalog::{IndexColumn, IndexDesc, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::CURRENT_XID;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Oid, Result, Type, TypeKind};

use super::hoist::{append_value, suspends};
use super::row::RowBinding;
use super::scalar::{flag, is_not_null, only_if};
use super::{Level, output_column, stack};
use crate::bind::Binder;
use crate::bind::dml::constraint_index;
use crate::bind::expr::equality_operator;
use crate::lower::Planner;
use crate::optimize::implies;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{self, JoinKind};
use crate::plan::{CurrentOf, OutputColumn, PolicyCheck, RowLocator};

impl Planner<'_> {
    pub(super) fn modify(&mut self, modify: &Modify) -> Result<Plan> {
        let target = modify.target.as_ref().expect("the rewriter has prepared the target");
        let table = target.table.0.clone();
        self.binder.bind_table_expressions(&table)?;
        let checks = self.row_checks(modify.relation.id, target)?;
        let (mut input, rows) = match &modify.action {
            Action::Insert(..) => self.from(&modify.from)?,
            Action::Merge(clauses) => return self.merge(modify, target, clauses, checks),
            _ if modify.from.is_empty() => self.target_rows(modify, target)?,
            _ => self.target_rows(modify, target).and_then(|left| {
                self.join(JoinKind::Inner, left, |planner| planner.from(&modify.from), None)
            })?,
        };
        let assignments = match &modify.action {
            Action::Insert(insert, _) => &insert.assignments[..],
            Action::Update(assignments) => assignments,
            _ => &[],
        };
        let (values, Level { mut rows, .. }) = self.in_level(Level::of(rows), |planner| {
            input = planner.filter(std::mem::replace(&mut input, Plan::single_row()), &modify.filter)?;
            if let Some(cursor) = &modify.current_of {
                let predicates = planner.current_of(&table, cursor)?;
                stack(&mut input, |input| input.filter(predicates));
            }
            let exprs: Vec<&Expr> = assignments.iter().map(|one| &one.value).collect();
            planner.compute_sets(&mut input, &exprs)?;
            // The operator itself calls the routines in defaults, as it writes each row.
            let mut values = planner.scalars(exprs)?;
            let given = values.iter_mut().zip(assignments).filter(|(_, one)| !one.is_default);
            planner.hoist(&mut input, given.map(|(value, _)| value))?;
            Ok(values)
        })?;
        let (id, width) = (modify.relation.id, table.columns.len());
        let own_xid = Scalar::Call {
            function: &CURRENT_XID,
            args: Vec::new(),
            ty: TypeKind::Xid.into(),
            position: NO_POSITION,
        };
        match &modify.action {
            Action::Insert(_, conflict) => {
                let mut new = RowBinding::of_table(id, &table, 0);
                // The executor appends to the new row its table's OID and `xmax`, and then the row
                // that ON CONFLICT has updated and its `xmin`.
                let column = |index, kind: TypeKind| Scalar::Column { index, ty: kind.into() };
                if table.is_partitioned() {
                    self.use_inheritance_tree(&table)?;
                    new.set(TABLE_OID_ATTNUM, column(width, TypeKind::Oid));
                }
                // Applications use `xmax = 0` to tell an inserted row from an updated one.
                new.set(
                    XMAX_ATTNUM,
                    if conflict.is_some() {
                        column(width + 1, TypeKind::Xid)
                    } else {
                        Scalar::constant(Datum::Oid(0), TypeKind::Xid)
                    },
                );
                new.set(XMIN_ATTNUM, own_xid);
                let old = (conflict.is_some() && !table.is_view()).then(|| {
                    let (mut old, xmin) = (new.clone(), column(2 * width + 2, TypeKind::Xid));
                    old.map_columns(|index| if index < width { index + width + 2 } else { index });
                    old.set(XMIN_ATTNUM, xmin.clone());
                    old.columns.iter_mut().for_each(|column| {
                        column.value = only_if(is_not_null(xmin.clone()), column.value.clone())
                    });
                    old.set(PRESENT_ATTNUM, xmin);
                    old
                });
                let on_conflict =
                    conflict.as_ref().map(|conflict| self.on_conflict(id, &table, conflict)).transpose()?;
                self.returning(modify, vec![new.clone()], [old, Some(new)], |returning| Op::Insert {
                    table,
                    input: Box::new(input),
                    values,
                    on_conflict,
                    returning,
                    checks,
                })
            }
            Action::Update(list) => {
                // The executor replaces the target's columns with the new row.
                let (mut old, copied) = (rows[0].clone(), input.schema.len());
                old.map_columns(|index| index + copied);
                rows[0].set(XMIN_ATTNUM, own_xid);
                rows[0].remove_unknown_columns(&old);
                let (versions, assignments) =
                    ([Some(old), Some(rows[0].clone())], assign(&table, list, values));
                self.returning(modify, rows, versions, |returning| {
                    let input = Box::new(keep_old_row(input, returning.as_deref().unwrap_or_default()));
                    Op::Update { table, input, assignments, returning, checks }
                })
            }
            _ => {
                let versions = [Some(rows[0].clone()), None];
                self.returning(modify, rows, versions, |returning| Op::Delete {
                    table,
                    input: Box::new(input),
                    returning,
                })
            }
        }
    }

    /// Scans the rows that a statement can modify: those that the policies and views show.
    pub(super) fn target_rows(
        &mut self,
        modify: &Modify,
        target: &Target,
    ) -> Result<(Plan, Vec<RowBinding>)> {
        let (mut plan, row) = self.relation(&modify.relation)?;
        if target.table.0.is_view() {
            // The rows that triggers modify have an empty key.
            append_value(&mut plan, Scalar::constant(Datum::Bytea([].into()), TypeKind::Bytea));
        }
        for filter in &target.filters {
            plan = self.restrict(plan, &row, filter.condition.as_slice())?;
            if filter.is_barrier {
                plan = plan.behind_barrier();
            }
        }
        Ok((plan, vec![row]))
    }

    /// Adds the checks of a target's rows to those of the statement, and returns their indexes.
    fn row_checks(&mut self, id: Id, target: &Target) -> Result<Range<usize>> {
        let (table, mut checks) = (&target.table.0, Vec::new());
        for RowCheck { event, name, condition } in &target.checks {
            let ((condition, subqueries), _) =
                self.in_level(Level::of(vec![RowBinding::of_table(id, table, 0)]), |planner| {
                    let mut condition = planner.scalar(condition)?;
                    let subqueries = planner.take_subqueries([&mut condition]);
                    Ok((condition, subqueries))
                })?;
            checks.push(PolicyCheck {
                table: table.id,
                event: *event,
                policy: name.clone(),
                condition,
                subqueries,
            });
        }
        let first = self.row_checks.len();
        self.row_checks.append(&mut checks);
        Ok(first..self.row_checks.len())
    }

    /// Lowers RETURNING over `rows` and passes it to `change`, which builds the modifying operator.
    /// `versions` are the old and the new row, where they exist.
    pub(super) fn returning(
        &mut self,
        modify: &Modify,
        mut rows: Vec<RowBinding>,
        versions: [Option<RowBinding>; 2],
        change: impl FnOnce(Option<Vec<Scalar>>) -> Op,
    ) -> Result<Plan> {
        if modify.returning.is_empty() {
            return Ok(Plan { op: change(None), schema: Vec::new() });
        }
        for (alias, version) in modify.versions.iter().zip(versions) {
            let Some(alias) = alias else { continue };
            let absent = || {
                let mut row = rows[0].clone();
                row.set(PRESENT_ATTNUM, flag(true));
                row.columns.iter_mut().for_each(|column| {
                    column.value = Scalar::Const { value: Datum::Null, ty: column.value.ty() }
                });
                row
            };
            rows.push(RowBinding { id: alias.id, ..version.unwrap_or_else(absent) });
        }
        let (plan, _) = self.in_level(Level::of(rows), |planner| {
            let mut items = planner.scalars(&modify.returning)?;
            let schema =
                modify.columns.iter().zip(&modify.returning).zip(&items).map(|((column, item), value)| {
                    let source = match item.form {
                        Form::Column(id, attnum @ 1..) if id == modify.relation.id => (modify.oid(), attnum),
                        _ => (0, 0),
                    };
                    OutputColumn { source, ..output_column(&column.name, value.ty()) }
                });
            let schema = schema.collect();
            if !items.iter().any(suspends) {
                return Ok(Plan { op: change(Some(items)), schema });
            }
            // These run above the modifying operator, which returns the columns that they use.
            let slots =
                planner.level().subqueries.iter_mut().flatten().flat_map(|subquery| &mut subquery.slots);
            let values: Vec<&mut Scalar> = slots.map(|(_, value)| value).chain(&mut items).collect();
            let mut used = BTreeMap::new();
            for value in &values {
                value.any(&mut |part| {
                    if let Scalar::Column { index, .. } = part {
                        used.insert(*index, part.clone());
                    }
                    false
                });
            }
            values.into_iter().for_each(|value| value.map_columns(&mut |index| used.range(..index).count()));
            let columns = used.values().map(|value| output_column("?column?", value.ty())).collect();
            let mut plan = Plan { op: change(Some(used.into_values().collect())), schema: columns };
            planner.hoist(&mut plan, &mut items)?;
            Ok(Plan { op: Op::Project { input: Box::new(plan), exprs: items }, schema })
        })?;
        Ok(plan)
    }

    fn on_conflict(
        &mut self,
        id: Id,
        table: &Arc<TableDesc>,
        conflict: &OnConflict,
    ) -> Result<physical::OnConflict<Plan>> {
        let arbiters = match &conflict.target {
            ConflictTarget::Any => None,
            ConflictTarget::Key { keys, filter } => {
                Some(self.infer_arbiters(id, table, keys, filter.as_ref())?)
            }
            ConflictTarget::Constraint(name) => Some(
                Some(constraint_index(table, name)?)
                    .filter(|index| !table.indexes[*index].is_incomplete)
                    .into_iter()
                    .collect(),
            ),
        };
        if arbiters.as_ref().is_some_and(Vec::is_empty) {
            let message = "there is no unique or exclusion constraint matching the ON CONFLICT specification";
            return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message));
        }
        check_arbiters(table, arbiters.as_deref(), !conflict.assignments.is_empty())?;
        // The input has the existing row, the proposed one, and the `xmin` of the former.
        let width = table.columns.len();
        let mut existing = RowBinding::of_table(id, table, 0);
        existing.set(XMIN_ATTNUM, Scalar::Column { index: 2 * width, ty: TypeKind::Xid.into() });
        let (lowered, _) = self.in_level(
            Level::of(vec![existing, RowBinding::of_table(conflict.excluded, table, width)]),
            |planner| {
                let mut values = planner.scalars(conflict.assignments.iter().map(|one| &one.value))?;
                let mut filter = planner.scalars(&conflict.filter)?.pop();
                let subqueries = planner.take_subqueries(values.iter_mut().chain(&mut filter));
                Ok(physical::OnConflict {
                    arbiters: arbiters.map(Vec::into),
                    assignments: assign(table, &conflict.assignments, values),
                    filter,
                    subqueries,
                })
            },
        )?;
        Ok(lowered)
    }

    /// Returns the unique indexes with exactly these keys whose predicate `filter` implies.
    fn infer_arbiters(
        &self,
        id: Id,
        table: &Arc<TableDesc>,
        keys: &[Expr],
        filter: Option<&Expr>,
    ) -> Result<Vec<usize>> {
        // The index expressions were lowered in the same way.
        let settings = self.binder.stored_settings();
        let mut planner =
            Planner { is_persisted_expr: true, ..Planner::new(Binder::new(self.catalog, &settings, &[])) };
        let mut lower =
            |expr| planner.standalone_over(expr, vec![RowBinding::of_columns(id, &table.columns, 0)]);
        let (mut columns, mut expressions, mut collations) = (Vec::new(), Vec::new(), Vec::new());
        for mut key in keys {
            while let Form::Collate(oid) = key.form {
                collations.push(oid);
                key = &key.args[0];
            }
            match key.form {
                Form::Column(_, attnum) => columns.extend(table.position_of(attnum)),
                _ => expressions.push(lower(key)?),
            }
        }
        let conditions = filter.map(lower).into_iter().collect::<Result<Vec<_>>>()?;
        let is_arbiter = |index: &IndexDesc| {
            let own: Vec<_> = index
                .columns
                .iter()
                .filter_map(IndexColumn::expression)
                .map(|expression| expression.to_scalar(table))
                .collect();
            let is_same =
                |own: &Option<Scalar>, key: &Scalar| own.as_ref().is_some_and(|own| own.is_same(key));
            let has_collation = |oid: &Oid| {
                index.columns.iter().any(|part| part.declared_type(table).collation_oid() == *oid)
            };
            index.is_declared_unique()
                && !index.name.is_empty()
                && index.period_column().is_none()
                && !index.is_incomplete
                && collations.iter().all(has_collation)
                && index.positions().all(|position| columns.contains(&position))
                && columns.iter().all(|column| index.positions().any(|position| position == *column))
                && own.iter().all(|own| expressions.iter().any(|key| is_same(own, key)))
                && expressions.iter().all(|key| own.iter().any(|own| is_same(own, key)))
                && index.predicate.as_ref().is_none_or(|predicate| {
                    predicate.to_scalar(table).is_some_and(|predicate| implies(&conditions, &predicate))
                })
        };
        Ok((0..table.indexes.len()).filter(|at| is_arbiter(&table.indexes[*at])).collect())
    }

    /// Returns the hidden columns that a cursor's query appends to identify its current row.
    pub(super) fn row_locator_values(&mut self) -> Vec<Scalar> {
        let (mut values, mut locators) = (Vec::new(), Vec::new());
        for row in &self.levels.last().expect("a query level is open").rows {
            let Some((table, key)) = &row.table else { continue };
            let (index, columns) = self.row_locator_columns(table);
            locators.push(RowLocator { table: table.id, index, columns: columns.len() });
            let start = key - table.columns.len();
            values.extend(
                columns.into_iter().map(|(position, ty)| Scalar::Column { index: start + position, ty }),
            );
        }
        self.row_locators = locators;
        values
    }

    /// Returns the index that identifies a row of `table`, and the scan columns that form its key.
    /// The index is 0 if the storage key is used instead.
    fn row_locator_columns(&self, table: &TableDesc) -> (Oid, Vec<(usize, Type)>) {
        if table.is_partitioned() || !self.catalog.children(table.id).is_empty() {
            return (0, vec![(table.columns.len(), TypeKind::Bytea.into())]);
        }
        let index = &table.indexes[0];
        (index.id, index.positions().map(|position| (position, table.columns[position].ty)).collect())
    }

    /// Returns the conditions that select the current row of a cursor.
    fn current_of(&mut self, table: &Arc<TableDesc>, cursor: &Expr) -> Result<Vec<Scalar>> {
        let ((index, _), cursor) = (self.row_locator_columns(table), self.scalar(cursor)?);
        let tree = if table.is_partitioned() { self.load_inheritance_tree(table)? } else { None };
        let mut columns: Vec<usize> = table.identity_index().positions().collect();
        if index == 0 {
            // The columns that all partitions have allow an index scan.
            columns.retain(|at| {
                tree.as_ref()
                    .is_some_and(|tree| tree.members.iter().all(|member| member.columns[*at].is_some()))
            });
            columns.push(table.columns.len());
        }
        self.cursor_rows.push(CurrentOf {
            cursor,
            table: table.clone(),
            tree,
            index,
            columns: columns.clone(),
            slot: self.slots,
        });
        let mut predicates = Vec::new();
        for index in columns {
            let ty = table.columns.get(index).map_or(Type::new(TypeKind::Bytea), |column| column.ty);
            let args = vec![Scalar::Column { index, ty }, Scalar::Outer { slot: self.slots, ty }];
            let function = equality_operator(ty.kind)
                .ok_or_else(|| SqlError::unsupported(format!("WHERE CURRENT OF with a key of type {ty}")))?;
            predicates.push(Scalar::Call {
                function,
                args,
                ty: TypeKind::Bool.into(),
                position: NO_POSITION,
            });
            self.slots += 1;
        }
        Ok(predicates)
    }
}

/// Pairs assignments with their lowered values.
pub(super) fn assign(
    table: &TableDesc,
    list: &[Assignment],
    values: Vec<Scalar>,
) -> Vec<physical::Assignment> {
    let columns =
        list.iter().map(|one| table.position_of(one.attnum()).expect("the rewriter has found the column"));
    columns.zip(values).map(|(column, value)| physical::Assignment { column, value }).collect()
}

/// Fails if an arbiter is a deferrable constraint, or an exclusion constraint for DO UPDATE.
/// Without `arbiters`, all indexes are.
fn check_arbiters(table: &TableDesc, arbiters: Option<&[usize]>, updates: bool) -> Result<()> {
    let Some((position, late)) = table
        .deferred_keys()
        .filter(|(_, late)| updates || late.deferrable)
        .find(|(position, _)| arbiters.is_none_or(|all| all.contains(position)))
    else {
        return Ok(());
    };
    if late.deferrable {
        let message =
            "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters";
        let mut error = SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message);
        let fields = error.fields_mut();
        (fields.table, fields.constraint) =
            (Some(table.name.clone()), Some(table.indexes[position].name.clone()));
        return Err(error);
    }
    Err(SqlError::new(
        SqlState::WRONG_OBJECT_TYPE,
        "ON CONFLICT DO UPDATE not supported with exclusion constraints",
    ))
}

/// Appends a copy of an UPDATE's input columns if `returning` reads the old row. The executor
/// replaces the originals with the new row, and the optimizer removes the unused copies.
fn keep_old_row(input: Plan, returning: &[Scalar]) -> Plan {
    let width = input.schema.len();
    if !returning.iter().any(|value| value.reads_columns_from(width)) {
        return input;
    }
    let copies = input.schema.iter().map(|column| OutputColumn { source: (0, 0), ..column.clone() });
    let schema: Vec<_> = input.schema.iter().cloned().chain(copies).collect();
    let exprs = schema
        .iter()
        .enumerate()
        .map(|(n, column)| Scalar::Column { index: n % width, ty: column.ty })
        .collect();
    Plan { op: Op::Project { input: Box::new(input), exprs }, schema }
}
