//! Expressions of a routine, and what takes their values.

use std::sync::Arc;

use super::Routine;
use super::frame::{Frame, Shape};
use super::prepare::Ready;
use crate::bind::Binder;
use crate::expr::course::{Course, Wanted};
use crate::expr::{EvalContext, Program, SessionView};
use crate::plan::PlanSettings;
use crate::plpgsql::{Destination, Target};
use crate::session::Session;
use crate::types::{Datum, Field, Repr, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

/// How often an expression is tried that lacks sequence values.
const TRIES: u32 = 10;

/// A value with its type.
pub struct Typed {
    pub value: Datum,
    pub shape: Shape,
}

impl Session {
    /// The value of an expression.
    pub(super) async fn value(&mut self, frame: &mut Frame, fragment: usize) -> Result<Typed> {
        let ready = self.prepare_fragment(frame, fragment).await?;
        if let Some(program) = &ready.program {
            let value = self.run_program(&mut frame.eval, program, &[]).await?;
            let shape = self.shape_of(frame, &ready, program.ty(), &value);
            return Ok(Typed { value, shape });
        }
        let scope = frame.routine.code.fragments[fragment].scope;
        let params = frame.eval.params.clone();
        let (mut rows, _) = Box::pin(self.open_rows(frame, scope, &ready, params)).await?;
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
        match frame.routine.code.fragments[fragment].to {
            Some((to, domain)) => {
                let value = self.converted(column.ty, to, domain, value).await?;
                Ok(Typed { value, shape: Shape { ty: to, fields: None } })
            }
            None => {
                let shape = self.shape_of(frame, &ready, column.ty, &value);
                Ok(Typed { value, shape })
            }
        }
    }

    /// The same where the type is the one that the expression was given.
    pub(super) async fn plain_value(&mut self, frame: &mut Frame, fragment: usize) -> Result<Datum> {
        Ok(self.value(frame, fragment).await?.value)
    }

    /// The value of an expression without tables.
    pub(super) async fn run_program(
        &mut self,
        eval: &mut EvalContext,
        program: &Program,
        row: &[Datum],
    ) -> Result<Datum> {
        let mut tries = 0;
        let course = program.calls_routines().then(|| Arc::new(Course::default()));
        if course.is_some() {
            // Also what is STABLE sees what the statements before this one have done.
            let txn = self.txn.as_deref_mut().expect("routines run in transactions");
            txn.txn.begin_statement().await?;
        }
        loop {
            eval.reserve_sequences(program.sequences(), 1).await?;
            if let Some(course) = &course {
                course.begin();
            }
            eval.course = course.clone();
            let value = program.eval_row(eval, row);
            eval.course = None;
            if let Some(course) = &course
                && let Some(wanted) = course.wanted()
            {
                let Wanted::Routine(called, args) = wanted else { unreachable!("it has no subqueries") };
                course.meet(self.call_function(called, args).await?);
                continue;
            }
            match value {
                Err(error) if error.fields().retryable && tries < TRIES => {
                    tries += 1;
                    if !Box::pin(self.fetch_values(tries)).await? {
                        return Err(error);
                    }
                }
                value => return value,
            }
        }
    }

    /// Fetches the sequence values that an expression lacked; false: that was not it.
    async fn fetch_values(&mut self, tries: u32) -> Result<bool> {
        let wanted = std::mem::take(&mut self.effects.lock().wanted);
        let view = self.derived().view.clone();
        for sequence in &wanted {
            view.reserve_sequence(*sequence, 1 << (tries - 1)).await?;
        }
        Ok(!wanted.is_empty())
    }

    /// What a value is, with its fields if it is a row.
    fn shape_of(&mut self, frame: &Frame, ready: &Ready, ty: Type, value: &Datum) -> Shape {
        if ty.kind.repr() != Repr::Record {
            return Shape { ty, fields: None };
        }
        let named = self.derived().text.fields(ty.kind).map(Arc::from);
        let of_variable = || match ready.records.as_slice() {
            [(slot, Some(shape))] if shape.ty == ty => {
                let same = matches!((value, frame.get(*slot)), (Datum::Record(a), Datum::Record(b)) if a.fields.len() == b.fields.len());
                shape.fields.clone().filter(|_| same)
            }
            _ => None,
        };
        let by_number = || match value {
            Datum::Record(record) => {
                let field = |(n, (kind, _)): (usize, &(TypeKind, Datum))| {
                    Field::new(format!("f{}", n + 1), Type::new(*kind))
                };
                Some(record.fields.iter().enumerate().map(field).collect())
            }
            _ => None,
        };
        Shape { ty, fields: named.or_else(of_variable).or_else(by_number) }
    }

    /// A value brought to another type, as assignments do.
    pub(super) async fn converted(
        &mut self,
        from: Type,
        to: Type,
        domain: Option<u32>,
        value: Datum,
    ) -> Result<Datum> {
        if to.kind.repr() == Repr::Record || from.kind.repr() == Repr::Record && to.kind == from.kind {
            return Ok(value);
        }
        let Some(program) = self.cast(from, to, domain)? else { return Ok(value) };
        let mut eval = self.eval_context(Arc::new([]), 0);
        self.run_program(&mut eval, &program, &[value]).await
    }

    /// Gives something a value.
    pub(super) async fn assign(&mut self, frame: &mut Frame, target: &Target, typed: Typed) -> Result<()> {
        match target {
            Target::Slot(slot) => {
                let variable = frame.routine.code.slots[*slot].clone();
                if variable.is_record {
                    frame.reshape(*slot, typed.shape);
                    return frame.assign(*slot, typed.value);
                }
                if let Some(fields) = &variable.fields {
                    let value = match &typed.value {
                        Datum::Record(record) => {
                            let row: Vec<Datum> =
                                record.fields.iter().map(|(_, value)| value.clone()).collect();
                            let given = typed.shape.fields.unwrap_or_else(|| fields.clone());
                            self.row_as(fields, &given, row).await?
                        }
                        Datum::Null => Datum::Null,
                        _ => {
                            let message = "cannot assign non-composite value to a row variable";
                            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
                        }
                    };
                    return frame.assign(*slot, value);
                }
                let value = self.converted(typed.shape.ty, variable.ty, variable.domain, typed.value).await?;
                frame.assign(*slot, value)
            }
            Target::Field(slot, name) => {
                let variable = &frame.routine.code.slots[*slot].name.clone();
                let Some(fields) = frame.shapes[*slot].as_ref().and_then(|shape| shape.fields.clone()) else {
                    return Err(not_assigned(variable));
                };
                let Some(at) = fields.iter().position(|field| *field.name == **name) else {
                    let message = format!("record \"{variable}\" has no field \"{name}\"");
                    return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
                };
                let value = self.converted(typed.shape.ty, fields[at].ty, None, typed.value).await?;
                let mut row: Vec<(TypeKind, Datum)> = match frame.get(*slot) {
                    Datum::Record(record) => record.fields.clone(),
                    _ => Vec::new(),
                };
                // Its type may have got more since it was made.
                let known = row.len();
                row.extend(fields.iter().skip(known).map(|field| (field.ty.kind, Datum::Null)));
                row[at].1 = value;
                frame.assign(*slot, Datum::record(row).checked_nesting()?)
            }
            Target::Part(base, part) => {
                let (whole, ty) = match &**base {
                    Target::Field(slot, name) => {
                        let fields = frame.shapes[*slot].as_ref().and_then(|shape| shape.fields.as_ref());
                        let at = fields.and_then(|all| all.iter().position(|field| *field.name == **name));
                        let Some((fields, at)) = fields.zip(at) else {
                            // Setting the field says what is wrong.
                            return Box::pin(self.assign(frame, base, typed)).await;
                        };
                        let whole = match frame.get(*slot) {
                            Datum::Record(record) => {
                                record.fields.get(at).map_or(Datum::Null, |(_, value)| value.clone())
                            }
                            _ => Datum::Null,
                        };
                        (whole, fields[at].ty)
                    }
                    Target::Slot(slot) => {
                        let ty = frame.shapes[*slot].as_ref().map(|shape| shape.ty);
                        (frame.get(*slot).clone(), ty.unwrap_or(frame.routine.code.slots[*slot].ty))
                    }
                    Target::Part(..) => unreachable!("a part is one of a variable or field"),
                };
                let program = self.part_program(frame, *part, ty, typed.shape.ty)?;
                let value = self.run_program(&mut frame.eval, &program, &[whole, typed.value]).await?;
                let shape = Shape { ty, fields: None };
                Box::pin(self.assign(frame, base, Typed { value, shape })).await
            }
        }
    }

    /// The program that puts a value into a part of a variable or field, over both of them.
    fn part_program(
        &mut self,
        frame: &mut Frame,
        part: usize,
        whole: Type,
        value: Type,
    ) -> Result<Arc<Program>> {
        let key = (part, (whole.kind, whole.modifier), (value.kind, value.modifier));
        if let Some(known) = frame.parts.get(&key) {
            return Ok(known.clone());
        }
        let fragment = &frame.routine.code.fragments[part];
        let variables = Arc::new(self.variables(frame, fragment.scope));
        let view = self.catalog_view();
        let settings = PlanSettings { variables: Some(variables.clone()), ..self.plan_settings() };
        let target = crate::parse::parse_part(&fragment.text)?;
        let mut binder = Binder::new(&view, &settings, &variables.types);
        let value = binder.part_of_variable(&target, whole, value).map_err(|mut error| {
            // It is not the statement's.
            error.fields_mut().position = None;
            error
        })?;
        self.check_rights(&binder.needs)?;
        let program = Arc::new(Program::compile(&value)?);
        frame.parts.insert(key, program.clone());
        Ok(program)
    }

    /// The columns of a row as a row of another type.
    pub(super) async fn row_as(&mut self, to: &[Field], given: &[Field], row: Vec<Datum>) -> Result<Datum> {
        let mut fields = Vec::with_capacity(to.len());
        let mut values = row.into_iter().zip(given);
        for field in to {
            let value = match values.next() {
                Some((value, from)) => self.converted(from.ty, field.ty, None, value).await?,
                None => Datum::Null,
            };
            fields.push((field.ty.kind, value));
        }
        Datum::record(fields).checked_nesting()
    }

    /// Gives variables the columns of a row; no row: NULL.
    pub(super) async fn assign_row(
        &mut self,
        frame: &mut Frame,
        into: &Destination,
        columns: &Arc<[Field]>,
        row: Option<Vec<Datum>>,
    ) -> Result<()> {
        match into {
            Destination::Row(slot) => {
                let variable = frame.routine.code.slots[*slot].clone();
                let Some(fields) = &variable.fields else {
                    let ty = Type::new(TypeKind::Record);
                    frame.reshape(*slot, Shape { ty, fields: Some(columns.clone()) });
                    let row = row.unwrap_or_else(|| vec![Datum::Null; columns.len()]);
                    let values = columns.iter().map(|field| field.ty.kind).zip(row).collect();
                    frame.put(*slot, Datum::record(values).checked_nesting()?);
                    return Ok(());
                };
                let value = match row {
                    Some(row) => self.row_as(fields, columns, row).await?,
                    None => Datum::Null,
                };
                frame.assign(*slot, value)
            }
            Destination::List(targets) => {
                let mut row = row.unwrap_or_default().into_iter().zip(columns.iter());
                for target in targets {
                    let (value, ty) = match row.next() {
                        Some((value, column)) => (value, column.ty),
                        None => (Datum::Null, Type::new(TypeKind::Unknown)),
                    };
                    let typed = Typed { value, shape: Shape { ty, fields: None } };
                    if typed.value.is_null() && matches!(target, Target::Slot(_)) {
                        let Target::Slot(slot) = target else { unreachable!("it is one") };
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

impl Routine {
    /// Types of the columns of its rows.
    pub fn kinds(&self) -> Arc<[TypeKind]> {
        self.columns.iter().map(|field| field.ty.kind).collect()
    }
}
