//! Evaluates the expressions of a routine and assigns values to its variables.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_expr::memo::{EvalMemo, EvalRequest};
use cairn_sql_expr::{EvalContext, Program, SessionView};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_planner::plpgsql::{AssignTarget, RowTarget};
use cairn_sql_types::{Datum, Field, Record, Repr, Type, TypeKind};

use super::CompiledRoutine;
use super::frame::{Frame, RuntimeType};
use crate::session::Session;
use crate::{Result, SqlError, SqlState};

/// Maximum number of retries of an expression that ran out of sequence values.
const MAX_RETRIES: u32 = 10;

/// A value with its run-time type.
pub struct TypedValue {
    pub value: Datum,
    pub runtime_type: RuntimeType,
}

impl Session {
    /// Evaluates an expression fragment.
    pub(super) async fn eval_fragment(&mut self, frame: &mut Frame, fragment: usize) -> Result<TypedValue> {
        let prepared = self.prepare_fragment(frame, fragment).await?;
        if let Some(program) = &prepared.program {
            let value = self.run_program(&mut frame.eval, program, &[]).await?;
            frame.check_row(program.ty().kind, &value)?;
            let runtime_type = RuntimeType::of(program.ty(), &value, &frame.eval.text);
            return Ok(TypedValue { value, runtime_type });
        }
        let scope = frame.routine.code.fragments[fragment].scope;
        let params = frame.eval.params.clone();
        let (mut rows, _) = Box::pin(self.open_rows(frame, scope, &prepared, params, 2)).await?;
        let row = Box::pin(self.next_row(&mut rows)).await?;
        if row.is_some() && Box::pin(self.next_row(&mut rows)).await?.is_some() {
            let text = &frame.routine.code.fragments[fragment].text;
            let message = format!("query \"{text}\" returned more than one row");
            return Err(SqlError::new(SqlState::CARDINALITY_VIOLATION, message));
        }
        let Some(column) = rows.columns.first().filter(|_| rows.columns.len() == 1) else {
            let text = &frame.routine.code.fragments[fragment].text;
            let columns = rows.columns.len();
            let message = format!("query \"{text}\" returned {columns} columns");
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        };
        let value = row.and_then(|mut row| row.pop()).unwrap_or(Datum::Null);
        match frame.routine.code.fragments[fragment].target_type {
            Some(to) => {
                let value = self.cast_value(column.ty, to, value).await?;
                Ok(TypedValue { value, runtime_type: RuntimeType { ty: to, fields: None } })
            }
            None => {
                let runtime_type = RuntimeType::of(column.ty, &value, &frame.eval.text);
                Ok(TypedValue { value, runtime_type })
            }
        }
    }

    /// Evaluates a fragment whose result type was fixed at compile time.
    pub(super) async fn eval_fragment_datum(&mut self, frame: &mut Frame, fragment: usize) -> Result<Datum> {
        Ok(self.eval_fragment(frame, fragment).await?.value)
    }

    /// Evaluates a compiled expression that reads no tables.
    pub(super) async fn run_program(
        &mut self,
        eval: &mut EvalContext,
        program: &Program,
        row: &[Datum],
    ) -> Result<Datum> {
        let mut tries = 0;
        let memo = program.calls_routines().then(|| Arc::new(EvalMemo::default()));
        if memo.is_some() {
            // Start a new statement, so that even STABLE functions see the writes of earlier
            // statements.
            let txn = self.txn.as_deref_mut().expect("routines run in transactions");
            txn.txn.begin_statement().await?;
        }
        loop {
            eval.reserve_sequences(program.sequences(), 1).await?;
            if let Some(memo) = &memo {
                memo.rewind();
            }
            eval.memo = memo.clone();
            let value = program.eval_row(eval, row);
            eval.memo = None;
            if let Some(memo) = &memo
                && let Some(wanted) = memo.take_request()
            {
                let EvalRequest::Routine(called, args) = wanted else {
                    unreachable!("a simple expression has no subqueries")
                };
                memo.save(self.call_function(called, args).await?);
                continue;
            }
            match value {
                Err(error) if error.fields().retryable && tries < MAX_RETRIES => {
                    tries += 1;
                    if !self.reserve_missing_values(tries).await? {
                        return Err(error);
                    }
                }
                value => return value,
            }
        }
    }

    /// Reserves the sequence values that an expression lacked. Returns false if it lacked none.
    #[boxed]
    async fn reserve_missing_values(&mut self, tries: u32) -> Result<bool> {
        let wanted = std::mem::take(&mut self.effects.lock().missing_sequences);
        let view = self.derived().view.clone();
        for sequence in &wanted {
            view.reserve_sequence(*sequence, 1 << (tries - 1)).await?;
        }
        Ok(!wanted.is_empty())
    }

    /// Casts a value as an assignment does.
    pub(super) async fn cast_value(&mut self, mut from: Type, to: Type, mut value: Datum) -> Result<Datum> {
        let is_row = to.kind.repr() == Repr::Record && from.kind.repr() == Repr::Record;
        if is_row && from.kind != to.kind {
            if let Datum::Record(record) = &value {
                let (actual, row) = (record.describe(from.kind, &self.derived().text), field_values(record));
                value = match self.derived().text.fields(to.kind).map(Arc::from) {
                    Some(fields) => Box::pin(self.cast_row(to.kind, &fields, &actual, row)).await?,
                    None => Datum::row(to.kind, &actual, row)?,
                };
            }
            from = to.base();
        }
        if to.kind == TypeKind::Record && !matches!(value, Datum::Record(_) | Datum::Null) {
            let message = "input of anonymous composite types is not implemented";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        if is_row && to.domain().is_none() || to.kind == TypeKind::Record {
            return Ok(value);
        }
        let Some(program) = self.cast_program(from, to)? else { return Ok(value) };
        let mut eval = self.eval_context(Arc::new([]), 0);
        self.run_program(&mut eval, &program, &[value]).await
    }

    /// Assigns a value to a variable, a field or an element.
    pub(super) async fn assign(
        &mut self,
        frame: &mut Frame,
        target: &AssignTarget,
        typed: TypedValue,
    ) -> Result<()> {
        match target {
            AssignTarget::Slot(slot) => {
                let variable = frame.routine.code.slots[*slot].clone();
                if variable.rejects(&typed.value) {
                    let message = "cannot assign non-composite value to a record variable";
                    return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
                }
                if variable.is_record {
                    if typed.value.is_null()
                        && typed.runtime_type.ty.kind.repr() != Repr::Record
                        && !variable.takes_scalars
                    {
                        frame.runtime_types[*slot] = None;
                        return frame.assign(*slot, Datum::Null);
                    }
                    let runtime_type = match typed.runtime_type.fields {
                        Some(_) => typed.runtime_type,
                        None => RuntimeType::of(typed.runtime_type.ty, &typed.value, &frame.eval.text),
                    };
                    frame.set_runtime_type(*slot, runtime_type);
                    return frame.assign(*slot, typed.value);
                }
                let (mut from, mut value) = (typed.runtime_type.ty, typed.value);
                if let Some(fields) = &frame.declared_fields(*slot) {
                    if let Datum::Record(record) = &value {
                        let actual = typed
                            .runtime_type
                            .fields
                            .unwrap_or_else(|| record.describe(from.kind, &frame.eval.text));
                        value =
                            self.cast_row(variable.ty.kind, fields, &actual, field_values(record)).await?;
                    }
                    from = from.with_kind(variable.ty.kind);
                }
                let value = self.cast_value(from, variable.ty, value).await?;
                frame.assign(*slot, value)
            }
            AssignTarget::Field(slot, name) => {
                let variable = &frame.routine.code.slots[*slot].name.clone();
                let Some(RuntimeType { ty: actual, fields: Some(fields) }) =
                    frame.runtime_types[*slot].clone()
                else {
                    return Err(not_assigned(variable));
                };
                let Some(index) = fields.iter().position(|field| *field.name == **name) else {
                    let message = format!("record \"{variable}\" has no field \"{name}\"");
                    return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
                };
                let value = self.cast_value(typed.runtime_type.ty, fields[index].ty, typed.value).await?;
                let mut row = match frame.get(*slot) {
                    Datum::Record(record) => record.values_as(&fields, &frame.eval.text)?,
                    _ => vec![Datum::Null; fields.len()],
                };
                row[index] = value;
                let (ty, row) = (frame.routine.code.slots[*slot].ty, Datum::row(actual.kind, &fields, row)?);
                let row = self.cast_value(ty.base(), ty, row).await?;
                let before = (!frame.conversions.is_empty()).then(|| frame.get(*slot).clone());
                frame.assign(*slot, row)?;
                before.inspect(|before| frame.note_field_assignment(*slot, index, before));
                Ok(())
            }
            AssignTarget::Part(base, part) => {
                let (whole, ty) = match &**base {
                    AssignTarget::Field(slot, name) => {
                        let fields = frame.runtime_types[*slot]
                            .as_ref()
                            .and_then(|runtime_type| runtime_type.fields.as_ref());
                        let index = fields.and_then(|all| all.iter().position(|field| *field.name == **name));
                        let Some((fields, index)) = fields.zip(index) else {
                            // Let the plain field assignment report the error.
                            return Box::pin(self.assign(frame, base, typed)).await;
                        };
                        let whole = match frame.get(*slot) {
                            Datum::Record(record) => {
                                record.field(index, fields[index].ty.kind, &frame.eval.text)?
                            }
                            _ => Datum::Null,
                        };
                        (whole, fields[index].ty)
                    }
                    AssignTarget::Slot(slot) => {
                        let ty = frame.runtime_types[*slot].as_ref().map(|runtime_type| runtime_type.ty);
                        (frame.get(*slot).clone(), ty.unwrap_or(frame.routine.code.slots[*slot].ty))
                    }
                    AssignTarget::Part(..) => unreachable!("the base of a part is a variable or a field"),
                };
                let program = self.part_program(frame, *part, ty, typed.runtime_type.ty)?;
                let value = self.run_program(&mut frame.eval, &program, &[whole, typed.value]).await?;
                let runtime_type = RuntimeType { ty: program.ty(), fields: None };
                Box::pin(self.assign(frame, base, TypedValue { value, runtime_type })).await
            }
        }
    }

    /// Returns the program that assigns to an element or subfield. Its inputs are the containing
    /// value and the new value.
    fn part_program(
        &mut self,
        frame: &mut Frame,
        part: usize,
        whole: Type,
        value: Type,
    ) -> Result<Arc<Program>> {
        let key = (part, whole, value);
        if let Some(known) = frame.part_assignments.get(&key) {
            return Ok(known.clone());
        }
        let fragment = &frame.routine.code.fragments[part];
        let variables = Arc::new(self.variables(frame, fragment.scope));
        let view = self.catalog_view();
        let settings = PlanSettings { variables: Some(variables.clone()), ..self.plan_settings() };
        let target = cairn_sql_parser::parse::parse_assignment_target(&fragment.text)?;
        let mut binder = Binder::new(&view, &settings, &variables.types);
        let value = binder.bind_variable_indirection(&target, whole, value).map_err(|mut error| {
            // The position does not refer to the client's statement.
            error.fields_mut().position = None;
            error
        })?;
        self.check_privileges(&binder.required_privileges)?;
        let program = Arc::new(Program::compile(&value)?);
        frame.part_assignments.insert(key, program.clone());
        Ok(program)
    }

    /// Returns NULL, unless `ty` is a domain that does not allow it.
    pub(super) async fn null_of(&mut self, ty: Type) -> Result<Datum> {
        self.cast_value(ty.base(), ty, Datum::Null).await
    }

    /// Converts a row to the type `kind`, which has the fields `to`. Missing columns become NULL.
    pub(super) async fn cast_row(
        &mut self,
        kind: TypeKind,
        to: &Arc<[Field]>,
        actual: &[Field],
        mut row: Vec<Datum>,
    ) -> Result<Datum> {
        row.truncate(actual.len());
        for ((value, from), field) in row.iter_mut().zip(actual).zip(to.iter()) {
            *value = self.cast_value(from.ty, field.ty, std::mem::replace(value, Datum::Null)).await?;
        }
        for field in to.iter().skip(row.len()) {
            row.push(self.null_of(field.ty).await?);
        }
        Datum::row(kind, to, row)
    }

    /// Assigns a row to the targets of INTO or a loop. `None` assigns NULLs.
    pub(super) async fn assign_row(
        &mut self,
        frame: &mut Frame,
        into: &RowTarget,
        columns: &Arc<[Field]>,
        row: Option<Vec<Datum>>,
    ) -> Result<()> {
        for (value, column) in row.iter().flatten().zip(columns.iter()) {
            frame.check_row(column.ty.kind, value)?;
        }
        match into {
            RowTarget::Row(slot) => {
                let variable = frame.routine.code.slots[*slot].clone();
                let Some(fields) = &frame.declared_fields(*slot) else {
                    let ty = Type::new(TypeKind::Record);
                    frame.set_runtime_type(*slot, RuntimeType { ty, fields: Some(columns.clone()) });
                    frame.put(*slot, Datum::row(ty.kind, columns, row.unwrap_or_default())?);
                    return Ok(());
                };
                let value = match row {
                    Some(row) => self.cast_row(variable.ty.kind, fields, columns, row).await?,
                    None => Datum::row(variable.ty.kind, fields, [])?,
                };
                let value = self.cast_value(variable.ty.base(), variable.ty, value).await?;
                frame.assign(*slot, value)
            }
            RowTarget::List(targets) => {
                let mut row = row.unwrap_or_default().into_iter().zip(columns.iter());
                for target in targets {
                    let (value, ty) = match row.next() {
                        Some((value, column)) => (value, column.ty),
                        None => (Datum::Null, Type::new(TypeKind::Unknown)),
                    };
                    let typed = TypedValue { value, runtime_type: RuntimeType { ty, fields: None } };
                    if let AssignTarget::Slot(slot) = target
                        && typed.value.is_null()
                        && frame.routine.code.slots[*slot].ty.domain().is_none()
                    {
                        frame.assign(*slot, Datum::Null)?;
                        continue;
                    }
                    Box::pin(self.assign(frame, target, typed)).await?;
                }
                Ok(())
            }
        }
    }
}

pub fn not_assigned(name: &str) -> SqlError {
    let detail = "The tuple structure of a not-yet-assigned record is indeterminate.";
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, format!("record \"{name}\" is not assigned yet"))
        .detail(detail)
}

pub(super) fn field_values(record: &Record) -> Vec<Datum> {
    record.fields.iter().map(|(_, value)| value.clone()).collect()
}

impl CompiledRoutine {
    /// Returns the types of the result columns. If they are unknown, each row is one `record`.
    pub fn kinds(&self) -> Arc<[TypeKind]> {
        if self.columns.is_empty() {
            return [TypeKind::Record].into();
        }
        self.columns.iter().map(|field| field.ty.kind).collect()
    }
}
