//! The call frame of a routine, and the synchronous fast path of the interpreter.
//!
//! [`Frame::run`] executes the steps that need no waiting, such as jumps and simple assignments, in
//! a tight loop. It returns to the asynchronous interpreter in `run.rs` for all other steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::Catalog;
use cairn_sql_exec::dml::triggers::TransitionTables;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_planner::plpgsql::{AssignTarget, LoopState, Slot, Step};
use cairn_sql_types::{Datum, Field, Repr, TextContext, Type, TypeKind};

use super::CompiledRoutine;
use super::prepare::PreparedFragment;
use super::row_types::Conversion;
use super::rows::{NestedRows, ResultBuffer};
use super::value::field_values;
use crate::{Result, SqlError};

/// Number of backward jumps before the interpreter yields to other tasks.
const JUMPS_PER_YIELD: u32 = 4096;

/// The run-time type of a variable.
#[derive(Clone, Debug, PartialEq)]
pub struct RuntimeType {
    pub ty: Type,
    /// The fields, if it is a row type.
    pub fields: Option<Arc<[Field]>>,
}

impl RuntimeType {
    /// Returns the run-time type of `value`, which has the declared type `ty`.
    pub fn of(ty: Type, value: &Datum, context: &TextContext) -> RuntimeType {
        let fields = match value {
            _ if ty.kind.repr() != Repr::Record => None,
            Datum::Record(record) => Some(record.describe(ty.kind, context)),
            _ => context.fields(ty.kind).map(Arc::from),
        };
        RuntimeType { ty, fields }
    }
}

/// An active block with an EXCEPTION clause.
pub struct ExceptionBlock {
    pub handlers: usize,
    /// Position of the savepoint taken on entry to the block.
    pub savepoint: usize,
}

/// The state of one routine call.
pub struct Frame {
    pub routine: Arc<CompiledRoutine>,
    /// The routine's variables are stored as the parameters of this context.
    pub eval: EvalContext,
    pub runtime_types: Vec<Option<RuntimeType>>,
    /// The catalog whose row types give the layout of the rows in the variables.
    pub catalog: Arc<Catalog>,
    /// The catalog at the start of the call, if it has changed since. Results have its layout.
    pub caller_catalog: Option<Arc<Catalog>>,
    /// The variables whose type has been altered, by slot. If there are any, the routine's own
    /// fragments and declarations are out of date.
    pub conversions: BTreeMap<usize, Vec<Conversion>>,
    /// Index of the next step.
    pub pc: usize,
    pub loops: Vec<LoopState>,
    pub rows: Vec<Option<Box<NestedRows>>>,
    pub blocks: Vec<ExceptionBlock>,
    /// The stack of errors being handled.
    pub errors: Vec<SqlError>,
    /// Fragments prepared for this call only, because their variable types differ from those cached
    /// in the routine.
    pub local_fragments: BTreeMap<usize, Arc<PreparedFragment>>,
    /// Programs that assign to a field or element of a variable, keyed by fragment, variable type
    /// and value type.
    pub part_assignments: BTreeMap<(usize, Type, Type), Arc<Program>>,
    /// Transition tables with their rows.
    pub tables: TransitionTables,
    pub output: Option<Box<ResultBuffer>>,
    /// The number of result rows after which a set-returning SQL function may be suspended.
    pub demand: usize,
    /// The last statement of such a function, while it is suspended.
    pub suspended_result: Option<Box<NestedRows>>,
    pub returned: Datum,
    /// The type of `returned`, if RETURN supplied one.
    pub returned_as: Option<RuntimeType>,
    pub row_count: u64,
    /// If true, the routine may not commit or roll back.
    pub is_atomic: bool,
    /// The planning environment, and the settings generation that it was computed for.
    pub environment: Arc<str>,
    pub generation: u64,
    jumps: u32,
}

/// Why [`Frame::run`] returned.
#[derive(Debug, PartialEq, Eq)]
pub enum FrameExit {
    /// The next step needs the asynchronous interpreter.
    Wait,
    /// The routine should yield to other tasks.
    Yield,
    /// The routine has returned.
    Done,
}

impl Frame {
    pub fn new(
        routine: Arc<CompiledRoutine>,
        eval: EvalContext,
        is_atomic: bool,
        catalog: Arc<Catalog>,
        (environment, generation): (Arc<str>, u64),
    ) -> Frame {
        let code = &routine.code;
        let runtime_type = |slot: &Slot| {
            (!slot.is_record || slot.fields.is_some())
                .then(|| RuntimeType { ty: slot.ty, fields: slot.fields.clone() })
        };
        Frame {
            runtime_types: code.slots.iter().map(runtime_type).collect(),
            loops: (0..code.loops).map(|_| LoopState::default()).collect(),
            rows: (0..code.loops).map(|_| None).collect(),
            eval,
            catalog,
            caller_catalog: None,
            conversions: BTreeMap::new(),
            pc: 0,
            blocks: Vec::new(),
            errors: Vec::new(),
            local_fragments: BTreeMap::new(),
            part_assignments: BTreeMap::new(),
            tables: Vec::new(),
            output: None,
            demand: cairn_sql_exec::ALL_ROWS,
            suspended_result: None,
            returned: Datum::Null,
            returned_as: None,
            row_count: 0,
            is_atomic,
            environment,
            generation,
            jumps: 0,
            routine,
        }
    }

    pub fn get(&self, slot: usize) -> &Datum {
        &self.eval.params[slot]
    }

    /// Stores a value that already has the variable's type.
    #[inline(always)]
    pub fn put(&mut self, slot: usize, value: Datum) {
        // Copy on write: an open query may hold the variables as they were when it started.
        Arc::make_mut(&mut self.eval.params)[slot] = value;
    }

    /// Like [`Frame::put`], but enforces NOT NULL.
    pub fn assign(&mut self, slot: usize, value: Datum) -> Result<()> {
        self.routine.code.slots[slot].check_null(&value)?;
        self.put(slot, value);
        Ok(())
    }

    /// Sets the run-time type of a record variable.
    pub fn set_runtime_type(&mut self, slot: usize, runtime_type: RuntimeType) {
        if self.runtime_types[slot].as_ref() != Some(&runtime_type) {
            self.runtime_types[slot] = Some(runtime_type);
            // Cached subscript expressions may reference its fields.
            self.part_assignments.clear();
        }
    }

    /// Returns the values of the output arguments, with their declared types.
    pub fn output_values(&self) -> Result<Vec<Datum>> {
        let output = |slot: &usize| match (self.get(*slot), &self.runtime_types[*slot]) {
            // The variable may hold a row of a named type, which the caller does not know.
            (Datum::Record(record), Some(RuntimeType { fields: Some(fields), .. }))
                if self.routine.code.slots[*slot].is_record =>
            {
                Datum::row(TypeKind::Record, fields, field_values(record))
            }
            (value, _) => Ok(value.clone()),
        };
        self.routine.outputs.iter().map(output).collect()
    }

    pub fn set_found(&mut self, found: bool) {
        if !self.routine.code.is_sql {
            self.put(self.routine.code.found, Datum::Bool(found));
        }
    }

    /// Returns the prepared form of a fragment, if it is still valid.
    #[inline(always)]
    pub fn prepared(&self, fragment: usize) -> Option<&Arc<PreparedFragment>> {
        let shared = || self.routine.prepared[fragment].get().filter(|_| self.conversions.is_empty());
        let prepared = self.local_fragments.get(&fragment).or_else(shared)?;
        // The search path and the settings that affect constants can change while a routine runs.
        let is_same = Arc::ptr_eq(&prepared.environment, &self.environment)
            || *prepared.environment == *self.environment;
        let has_types =
            || prepared.records.iter().all(|(slot, runtime_type)| self.runtime_types[*slot] == *runtime_type);
        (is_same && has_types()).then_some(prepared)
    }

    /// Returns the program of an expression that is already prepared and cannot wait.
    #[inline(always)]
    fn program(&self, fragment: usize) -> Option<&Program> {
        self.prepared(fragment)?
            .program
            .as_ref()
            .filter(|program| !program.calls_routines() && program.sequences().is_empty())
    }

    /// Evaluates an expression synchronously. Returns `None` if that is not possible.
    fn value(&self, fragment: usize) -> Result<Option<Datum>> {
        self.program(fragment).map_or(Ok(None), |program| unless_blocked(program.eval_row(&self.eval, &[])))
    }

    /// Evaluates an expression synchronously and assigns it to a variable. Returns false if that is
    /// not possible.
    #[inline(always)]
    fn assign_value(&mut self, slot: usize, fragment: usize) -> Result<bool> {
        let Some(program) = self.program(fragment) else { return Ok(false) };
        // No constraint check is needed for a value that is not NULL.
        if let Some(value) = program.try_eval_integer(&self.eval.params) {
            self.put(slot, value);
            return Ok(true);
        }
        let Some(value) = unless_blocked(program.eval_row(&self.eval, &[]))? else { return Ok(false) };
        self.assign(slot, value).map(|()| true)
    }

    /// Evaluates a condition synchronously. Returns `None` if that is not possible.
    #[inline(always)]
    fn eval_condition(&self, fragment: usize) -> Result<Option<bool>> {
        let program = self.program(fragment).filter(|program| program.ty().kind == TypeKind::Bool);
        let Some(program) = program else { return Ok(None) };
        match program.try_eval_integer(&self.eval.params) {
            Some(Datum::Bool(is_true)) => Ok(Some(is_true)),
            _ => unless_blocked(program.is_true(&self.eval, &[])),
        }
    }

    /// Closes the queries of the loops that an exception or a jump to an outer label has left.
    pub fn close_abandoned_loops(&mut self) {
        let pc = self.pc;
        for rows in &mut self.rows {
            rows.take_if(|rows| rows.open_loop.as_ref().is_some_and(|open| !open.steps.contains(&pc)));
        }
    }

    /// Runs steps until one has to wait, the routine should yield, or it returns.
    pub fn run(&mut self) -> Result<FrameExit> {
        let routine = self.routine.clone();
        loop {
            let step = &routine.code.steps[self.pc];
            match step {
                Step::Assign(AssignTarget::Slot(slot), value) if !routine.code.slots[*slot].is_row() => {
                    let is_done = self.assign_value(*slot, *value)?;
                    if !is_done {
                        return Ok(FrameExit::Wait);
                    }
                }
                Step::Jump(to) => {
                    if *to <= self.pc {
                        self.jumps += 1;
                        if self.jumps == JUMPS_PER_YIELD {
                            self.jumps = 0;
                            self.pc = *to;
                            return Ok(FrameExit::Yield);
                        }
                    }
                    self.pc = *to;
                    continue;
                }
                Step::JumpUnless(condition, otherwise) => {
                    let Some(is_true) = self.eval_condition(*condition)? else { return Ok(FrameExit::Wait) };
                    if !is_true {
                        self.pc = *otherwise;
                        continue;
                    }
                }
                Step::ForIntNext { number, slot, body } => {
                    if let Some(next) = self.loops[*number].advance() {
                        self.put(*slot, Datum::Int4(next as i32));
                        self.pc = *body;
                        self.jumps += 1;
                        if self.jumps == JUMPS_PER_YIELD {
                            self.jumps = 0;
                            return Ok(FrameExit::Yield);
                        }
                        continue;
                    }
                }
                Step::LoopEnd { number, sets_found } => {
                    self.rows[*number] = None;
                    self.loops[*number].items = None;
                    if *sets_found {
                        self.set_found(self.loops[*number].has_run);
                    }
                }
                Step::Return(Some(value)) if !routine.returns_row() && self.output.is_none() => {
                    let Some(value) = self.value(*value)? else { return Ok(FrameExit::Wait) };
                    self.returned = value;
                    return Ok(FrameExit::Done);
                }
                Step::Result(value) if !routine.returns_row() && !routine.is_set => {
                    let Some(value) = self.value(*value)? else { return Ok(FrameExit::Wait) };
                    self.returned = value;
                    return Ok(FrameExit::Done);
                }
                _ => return Ok(FrameExit::Wait),
            }
            self.pc += 1;
        }
    }
}

/// Maps a retryable error to `None`. It means that evaluation has to wait after all, for example
/// for a sequence value.
fn unless_blocked<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if error.fields().retryable => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl CompiledRoutine {
    /// Returns whether the only output argument is itself the result.
    pub fn has_single_output(&self) -> bool {
        self.desc.as_ref().is_some_and(|desc| desc.definition.has_single_output())
    }

    /// Returns whether the result is a row type.
    pub fn returns_row(&self) -> bool {
        self.result.kind.repr() == Repr::Record
    }
}
