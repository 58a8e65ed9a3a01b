//! A call at work: its variables, and the steps that need no waiting.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::prepare::Ready;
use super::rows::{Output, Rows};
use super::{Routine, Type2};
use crate::exec::triggers::TransitionTables;
use crate::expr::{EvalContext, Program};
use crate::plpgsql::{Loop, Slot, Step, Target};
use crate::types::{Datum, Field, Type, TypeKind};
use crate::{Result, SqlError};

/// Jumps backward before others get a turn.
const TURNS: u32 = 4096;

/// The type that a variable has now.
#[derive(Clone, Debug, PartialEq)]
pub struct Shape {
    pub ty: Type,
    /// Its fields, where it is a row.
    pub fields: Option<Arc<[Field]>>,
}

/// A block with handlers.
pub struct Block {
    pub handlers: usize,
    /// The transaction's savepoint that stands for its beginning, by place.
    pub savepoint: usize,
}

/// A call.
pub struct Frame {
    pub routine: Arc<Routine>,
    /// Its variables are the parameters.
    pub eval: EvalContext,
    pub shapes: Vec<Option<Shape>>,
    /// The next step.
    pub at: usize,
    pub loops: Vec<Loop>,
    pub rows: Vec<Option<Box<Rows>>>,
    pub blocks: Vec<Block>,
    /// Errors that are being handled.
    pub errors: Vec<SqlError>,
    /// Fragments whose variables have other types than those that the routine keeps ready.
    pub own: BTreeMap<usize, Arc<Ready>>,
    /// What puts values into parts of variables: by fragment, and by the types of the whole and of the value.
    pub parts: BTreeMap<(usize, Type2, Type2), Arc<Program>>,
    /// Transition tables with their rows.
    pub tables: TransitionTables,
    pub output: Option<Box<Output>>,
    pub returned: Datum,
    /// What `returned` is, where RETURN has told.
    pub returned_as: Option<Shape>,
    pub row_count: u64,
    /// It may end transactions.
    pub is_atomic: bool,
    /// What plans depend on beside the catalog, and the generation of settings that it is from.
    pub environment: Arc<str>,
    pub generation: u64,
    turns: u32,
}

/// Why the steps at hand stop.
#[derive(Debug, PartialEq, Eq)]
pub enum Pause {
    /// The next one has to wait.
    Wait,
    /// Others want a turn.
    Turn,
    /// The call is over.
    Done,
}

impl Frame {
    pub fn new(
        routine: Arc<Routine>,
        eval: EvalContext,
        is_atomic: bool,
        (environment, generation): (Arc<str>, u64),
    ) -> Frame {
        let code = &routine.code;
        let shape =
            |slot: &Slot| (!slot.is_record).then(|| Shape { ty: slot.ty, fields: slot.fields.clone() });
        Frame {
            shapes: code.slots.iter().map(shape).collect(),
            loops: (0..code.loops).map(|_| Loop::default()).collect(),
            rows: (0..code.loops).map(|_| None).collect(),
            eval,
            at: 0,
            blocks: Vec::new(),
            errors: Vec::new(),
            own: BTreeMap::new(),
            parts: BTreeMap::new(),
            tables: Vec::new(),
            output: None,
            returned: Datum::Null,
            returned_as: None,
            row_count: 0,
            is_atomic,
            environment,
            generation,
            turns: 0,
            routine,
        }
    }

    pub fn get(&self, slot: usize) -> &Datum {
        &self.eval.params[slot]
    }

    /// Gives a variable a value of its type.
    #[inline(always)]
    pub fn put(&mut self, slot: usize, value: Datum) {
        // Rows being read may hold the variables as they were when their query began.
        Arc::make_mut(&mut self.eval.params)[slot] = value;
    }

    /// The same of one that may refuse it.
    pub fn assign(&mut self, slot: usize, value: Datum) -> Result<()> {
        let variable = &self.routine.code.slots[slot];
        variable.check_null(&value)?;
        // Others were brought to the domain with their type.
        let domain = variable.domain.filter(|_| value.is_null() || variable.fields.is_some());
        let value = if domain.is_some() { self.eval.text.belonging(value, domain)? } else { value };
        self.put(slot, value);
        Ok(())
    }

    /// A record gets rows of a shape.
    pub fn reshape(&mut self, slot: usize, shape: Shape) {
        if self.shapes[slot].as_ref() != Some(&shape) {
            self.shapes[slot] = Some(shape);
            // Subscripts may have fields of it.
            self.parts.clear();
        }
    }

    pub fn set_found(&mut self, found: bool) {
        if !self.routine.code.is_sql {
            self.put(self.routine.code.found, Datum::Bool(found));
        }
    }

    /// What a fragment became, if that still holds.
    #[inline(always)]
    pub fn ready(&self, fragment: usize) -> Option<&Arc<Ready>> {
        let known = self.own.get(&fragment).or_else(|| self.routine.ready[fragment].get())?;
        // Where names are looked for, and what constants mean, may be set anew while a routine runs.
        let is_same =
            Arc::ptr_eq(&known.environment, &self.environment) || *known.environment == *self.environment;
        let has_types = || known.records.iter().all(|(slot, shape)| self.shapes[*slot] == *shape);
        (is_same && has_types()).then_some(known)
    }

    /// The program of an expression, if it is one that does not wait and needs no preparation.
    #[inline(always)]
    fn program(&self, fragment: usize) -> Option<&Program> {
        self.ready(fragment)?
            .program
            .as_ref()
            .filter(|program| !program.calls_routines() && program.sequences().is_empty())
    }

    /// The value of such an expression.
    fn value(&self, fragment: usize) -> Result<Option<Datum>> {
        self.program(fragment).map_or(Ok(None), |program| at_hand(program.eval_row(&self.eval, &[])))
    }

    /// Gives a variable the value of such an expression; false: it is none.
    #[inline(always)]
    fn assign_value(&mut self, slot: usize, fragment: usize) -> Result<bool> {
        let Some(program) = self.program(fragment) else { return Ok(false) };
        // Nothing refuses what is neither NULL nor a row.
        if let Some(value) = program.of_integers(&self.eval.params) {
            self.put(slot, value);
            return Ok(true);
        }
        let Some(value) = at_hand(program.eval_row(&self.eval, &[]))? else { return Ok(false) };
        self.assign(slot, value).map(|()| true)
    }

    /// Whether a condition is true, likewise.
    #[inline(always)]
    fn holds(&self, fragment: usize) -> Result<Option<bool>> {
        let program = self.program(fragment).filter(|program| program.ty().kind == TypeKind::Bool);
        let Some(program) = program else { return Ok(None) };
        match program.of_integers(&self.eval.params) {
            Some(Datum::Bool(holds)) => Ok(Some(holds)),
            _ => at_hand(program.is_true(&self.eval, &[])),
        }
    }

    /// Goes on as far as nothing has to be waited for.
    pub fn run(&mut self) -> Result<Pause> {
        let routine = self.routine.clone();
        loop {
            let step = &routine.code.steps[self.at];
            match step {
                Step::Assign(Target::Slot(slot), value) if !routine.code.slots[*slot].is_row() => {
                    let is_done = self.assign_value(*slot, *value)?;
                    if !is_done {
                        return Ok(Pause::Wait);
                    }
                }
                Step::Jump(to) => {
                    if *to <= self.at {
                        self.turns += 1;
                        if self.turns == TURNS {
                            self.turns = 0;
                            self.at = *to;
                            return Ok(Pause::Turn);
                        }
                    }
                    self.at = *to;
                    continue;
                }
                Step::Unless(condition, otherwise) => {
                    let Some(holds) = self.holds(*condition)? else { return Ok(Pause::Wait) };
                    if !holds {
                        self.at = *otherwise;
                        continue;
                    }
                }
                Step::CountOn { number, slot, body } => {
                    if let Some(next) = self.loops[*number].advance() {
                        self.put(*slot, Datum::Int4(next as i32));
                        self.at = *body;
                        self.turns += 1;
                        if self.turns == TURNS {
                            self.turns = 0;
                            return Ok(Pause::Turn);
                        }
                        continue;
                    }
                }
                Step::LoopEnd { number, tells } => {
                    self.rows[*number] = None;
                    self.loops[*number].items = None;
                    if *tells {
                        self.set_found(self.loops[*number].has_run);
                    }
                }
                Step::Return(Some(value)) if !routine.returns_row() && self.output.is_none() => {
                    let Some(value) = self.value(*value)? else { return Ok(Pause::Wait) };
                    self.returned = value;
                    return Ok(Pause::Done);
                }
                Step::Result(value) if !routine.returns_row() && !routine.is_set => {
                    let Some(value) = self.value(*value)? else { return Ok(Pause::Wait) };
                    self.returned = value;
                    return Ok(Pause::Done);
                }
                _ => return Ok(Pause::Wait),
            }
            self.at += 1;
        }
    }
}

/// What evaluation came to; `None`: it has to wait after all, as for a sequence that has no value at hand.
fn at_hand<T>(outcome: Result<T>) -> Result<Option<T>> {
    match outcome {
        Err(error) if error.fields().retryable => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Routine {
    /// Whether it returns rows of several columns.
    pub fn returns_row(&self) -> bool {
        self.result.kind.repr() == crate::types::Repr::Record
    }
}
