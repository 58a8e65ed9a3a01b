//! Lowers set-returning functions, in select lists and in FROM.
//!
//! The rows of a call in an expression are joined laterally with the input row. Several calls in
//! one select list advance in lockstep, as in PostgreSQL.

use std::sync::Arc;

use cairn_sql_catalog::tree::{Expr, Form, Function, Id, NO_POSITION, TableCall};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{BuiltinRoutine, JSON_FIELD, JSON_FIELD_OR, routine_by_oid};
use cairn_sql_types::{Datum, Field, Result, TypeKind};

use super::hoist::{append_value, check_height, evaluate_once};
use super::row::RowBinding;
use super::scalar::unknown_function;
use super::{Planner, columns_of, output_column, project, stack};
use crate::bind::expr::function::json_record_function;
use crate::bind::query::set_function::returns_set;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{JoinKind, RowSource};

impl Planner<'_> {
    /// Returns the outermost parts of `exprs` that pass `test` and that no operator has computed.
    pub(super) fn uncomputed<'e>(&self, exprs: &[&'e Expr], test: &dyn Fn(&Expr) -> bool) -> Vec<&'e Expr> {
        let level = self.levels.last().expect("an expression is lowered within a level");
        let (mut found, mut rest): (_, Vec<&Expr>) = (Vec::new(), exprs.iter().rev().copied().collect());
        while let Some(expr) = rest.pop() {
            match expr {
                _ if level.find_computed(expr).is_some() => {}
                _ if test(expr) => found.push(expr),
                _ => rest.extend(expr.args.iter().rev()),
            }
        }
        found
    }

    /// Adds the operators for the set-returning functions in `exprs`. Returns true if there are
    /// any.
    pub(super) fn compute_sets(&mut self, plan: &mut Plan, exprs: &[&Expr]) -> Result<bool> {
        let mut has_sets = false;
        loop {
            // Each round joins the calls whose arguments are available.
            let is_ready = |part: &Expr| {
                returns_set(part)
                    && self.uncomputed(&part.args.iter().collect::<Vec<_>>(), &returns_set).is_empty()
            };
            let mut calls: Vec<&Expr> = Vec::new();
            for call in self.uncomputed(exprs, &is_ready) {
                // Identical calls share one result set, as in PostgreSQL.
                calls.extend(Some(call).filter(|call| !calls.contains(call)));
            }
            if calls.is_empty() {
                return Ok(has_sets);
            }
            let sources = calls.iter().map(|call| self.row_source(call, None)).collect::<Result<_>>()?;
            for (call, mut columns) in calls.into_iter().zip(self.scan_sources(plan, sources, false)?) {
                let value = match &call.form {
                    // The function for a single record is applied to each object.
                    Form::JsonRecords(name) => {
                        let mut operands = [self.scalar(&call.args[0])?, columns.remove(0)];
                        self.hoist(plan, &mut operands)?;
                        self.resolve(operands, |binder, args| {
                            binder.call_by_name(name.trim_end_matches("set"), args.into(), call.position)
                        })?
                    }
                    // In an expression, a function's several columns form one record value.
                    _ if columns.len() > 1 => self.named_row(columns, call.ty)?,
                    _ => columns.remove(0),
                };
                self.level().set_computed(call, true, value);
            }
            has_sets = true;
        }
    }

    /// Lowers a call to a source of rows with its columns. `in_from` is set for a call in FROM.
    fn row_source(
        &mut self,
        call: &Expr,
        in_from: Option<&TableCall>,
    ) -> Result<(RowSource, Vec<OutputColumn>)> {
        let describe =
            |fields: &[Field]| fields.iter().map(|field| output_column(&field.name, field.ty)).collect();
        Ok(match (&call.form, call.form.call().map(|call| call.function)) {
            (Form::JsonRecords(name), _) => {
                let (function, _) = json_record_function(name).ok_or_else(|| unknown_function(0))?;
                (
                    RowSource::Call { function, args: self.scalars(call.args.last())? },
                    vec![output_column(name, function.args[0])],
                )
            }
            (_, Some(Function::Routine(id))) => {
                let (mut called, args) = self.routine_arguments(id, &call.args, call.position)?;
                if let Some(defined) = in_from.filter(|call| call.has_definitions) {
                    Arc::make_mut(&mut called).columns = defined
                        .columns
                        .iter()
                        .map(|column| Field::new(column.name.clone(), column.ty))
                        .collect();
                }
                let columns = if in_from.is_some() {
                    describe(&called.columns)
                } else {
                    vec![output_column(called.desc.name(), call.ty)]
                };
                (RowSource::Routine { called, args, expands: in_from.is_some() }, columns)
            }
            (Form::SetFunction(_), Some(Function::BuiltIn(oid))) => {
                let Some(BuiltinRoutine::Table(function)) = routine_by_oid(oid) else {
                    return Err(unknown_function(oid));
                };
                let args = self.arguments(&call.args)?;
                self.check_srf_collation(function, &args, self.binder.input_collation(&call.args)?)?;
                let columns = match function.columns {
                    [(name, _)] => {
                        let named = in_from.and_then(|call| call.columns.first());
                        vec![output_column(named.map_or(*name, |column| &column.name), call.ty)]
                    }
                    _ => describe(&self.settings.record_types.fields(call.ty).unwrap_or_default()),
                };
                if function.name == "ts_stat" {
                    return Ok((self.ts_stat((oid, function), call, args)?, columns));
                }
                (RowSource::Call { function, args }, columns)
            }
            _ => (RowSource::Value(self.scalar(call)?), vec![output_column("?column?", call.ty)]),
        })
    }

    /// Joins the rows of `sources` to each row of `plan`. Returns the columns of each source, and
    /// with `ordinality` the row number as one more.
    fn scan_sources(
        &mut self,
        plan: &mut Plan,
        sources: Vec<(RowSource, Vec<OutputColumn>)>,
        ordinality: bool,
    ) -> Result<Vec<Vec<Scalar>>> {
        let (mut sources, mut columns): (Vec<_>, Vec<_>) = sources.into_iter().unzip();
        self.hoist(plan, sources.iter_mut().flat_map(RowSource::scalars_mut))?;
        if let ([RowSource::Value(value)], false) = (&sources[..], ordinality) {
            return Ok(vec![vec![append_value(plan, value.clone())]]);
        }
        columns.extend(ordinality.then(|| vec![output_column("ordinality", TypeKind::Int8)]));
        let mut offset = plan.schema.len();
        let values = columns
            .iter()
            .map(|own| {
                offset += own.len();
                columns_of(own, offset - own.len())
            })
            .collect();
        stack(plan, |input| self.join_sources(input, sources, ordinality, columns.concat()));
        check_height(plan).map(|()| values)
    }

    /// Joins the rows of `sources` to each row of `plan`, over which their arguments are evaluated.
    /// `columns` are their output columns.
    pub(crate) fn join_sources(
        &mut self,
        plan: Plan,
        mut sources: Vec<RowSource>,
        ordinality: bool,
        columns: Vec<OutputColumn>,
    ) -> Plan {
        let slots = self.move_to_slots(sources.iter_mut().flat_map(|source| source.scalars_mut()));
        let schema: Vec<OutputColumn> = plan.schema.iter().chain(&columns).cloned().collect();
        let right = Plan { op: Op::FunctionScan { sources, ordinality }, schema: columns };
        if plan.schema.is_empty() && matches!(&plan.op, Op::Values { rows } if rows.len() == 1) {
            return right;
        }
        let (left, right) = (Box::new(plan), Box::new(right));
        Plan { op: Op::LateralJoin { kind: JoinKind::Inner, left, right, slots, on: Vec::new() }, schema }
    }

    /// Lowers functions in FROM as the item `id`.
    pub(super) fn functions(
        &mut self,
        id: Id,
        calls: &[TableCall],
        ordinality: bool,
    ) -> Result<(Plan, RowBinding)> {
        let mut plan = Plan::single_row();
        // A row of defaults is evaluated once, before the function.
        let mut defaults = Vec::with_capacity(calls.len());
        for call in calls {
            let row = call
                .value
                .args
                .first()
                .filter(|_| matches!(call.value.form, Form::JsonRecords(_)) && call.value.args.len() > 1);
            let mut row = self
                .values_over(&mut plan, row)?
                .pop()
                .filter(|row| !matches!(row, Scalar::Const { value: Datum::Null, .. }));
            row.iter_mut().for_each(|row| evaluate_once(&mut plan, row));
            defaults.push(row);
        }
        let sources =
            calls.iter().map(|call| self.row_source(&call.value, Some(call))).collect::<Result<_>>()?;
        let mut scanned = self.scan_sources(&mut plan, sources, ordinality)?;
        // The plan has the current fields of a row type. The tree numbers those that it had.
        let (mut values, mut names, mut numbers, mut next) = (Vec::new(), Vec::new(), Vec::new(), 1);
        for ((call, own), defaults) in calls.iter().zip(&mut scanned).zip(defaults) {
            let fields = self.binder.named_fields(call.value.ty);
            let is_row = fields.is_some() || call.columns.len() > 1;
            let is_expanded = own.len() != 1 || !is_row || own[0].ty().kind != call.value.ty.kind;
            let listed = || {
                (1..)
                    .zip(&call.columns)
                    .map(|(n, column)| (n, Field::new(column.name.clone(), column.ty)))
                    .collect()
            };
            for (index, (number, field)) in fields.unwrap_or_else(listed).into_iter().enumerate() {
                values.push(match call.value.form {
                    Form::JsonRecords(_) => {
                        self.json_field(own[0].clone(), defaults.clone(), index, &field)?
                    }
                    _ if is_expanded => own[index].clone(),
                    _ => self.field_at(own[0].clone(), index, &field.name, field.ty)?,
                });
                let place = if call.fields.is_empty() {
                    Some(index)
                } else {
                    call.fields.iter().position(|other| *other == number)
                };
                numbers.push(place.map_or(0, |place| next + place as i16));
                names.push(field.name);
            }
            next += call.columns.len() as i16;
        }
        if ordinality {
            values.extend(scanned.pop().into_iter().flatten());
            names.push("ordinality".to_owned());
            numbers.push(next);
        }
        self.hoist(&mut plan, &mut values)?;
        let mut plan = project(plan, values);
        plan.schema.iter_mut().zip(names).for_each(|(column, name)| column.name = name);
        let mut row = RowBinding::new(id, columns_of(&plan.schema, 0));
        row.columns.iter_mut().zip(numbers).for_each(|(column, number)| column.number = number);
        Ok((plan, row))
    }

    /// Extracts a field from a JSON object. If the object lacks it, it comes from `defaults`.
    fn json_field(
        &mut self,
        object: Scalar,
        defaults: Option<Scalar>,
        index: usize,
        field: &Field,
    ) -> Result<Scalar> {
        let mut args = vec![object, Scalar::constant(Datum::text(field.name.as_str()), TypeKind::Text)];
        args.extend(defaults.map(|row| self.field_at(row, index, &field.name, field.ty)).transpose()?);
        let value = self.build_call(
            if args.len() == 2 { &JSON_FIELD } else { &JSON_FIELD_OR },
            args,
            field.ty,
            NO_POSITION,
        )?;
        self.constrain(value, field.ty)
    }
}
