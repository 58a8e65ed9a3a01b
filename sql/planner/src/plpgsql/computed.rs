//! Bodies that only compute: those of functions whose values indexes and generated columns keep.
//!
//! Whoever writes a row's entries does not wait, and may have no session. So such a body reads no table, calls no other user's
//! function and tells no client anything. Variables, conditions, loops and handlers it may have: there is nothing that an error
//! would have to take back.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::sql::value_of;
use super::{
    Code, Destination, Level, Loop, Slot, Step, Target, Wanted, case_not_found, no_return,
    nothing_to_go_over, raised_again,
};
use crate::ast::Expr;
use crate::catalog::FIRST_USER_OID;
use crate::catalog::routine::CalledRoutine;
use crate::expr::routine::{ComputedBody, Evaluate};
use crate::expr::{Called, EvalContext, Scalar};
use crate::plan::variables::Variables;
use crate::types::{Datum, Repr, TextContext, Type, TypeKind, text_of};
use crate::{Result, SqlError, SqlState, parse};

/// Steps of one call at most. There may be nobody who could cancel one that goes on for ever.
const MOST_STEPS: usize = 1 << 24;

/// So many bytes that a variable is given count as a step.
const BYTES_OF_A_STEP: usize = 64;

/// A body with its expressions bound.
#[derive(Debug)]
pub struct Body {
    code: Code,
    /// What messages call the function.
    shown: String,
    /// By fragment; variables are their parameters.
    pub values: BTreeMap<usize, Scalar>,
}

/// Binds an expression over some variables, as it is wanted.
pub type Bind<'a> = &'a dyn Fn(&Expr, Variables, Option<Wanted>) -> Option<Scalar>;

/// A call at work.
struct Call<'a> {
    body: &'a Body,
    evaluate: Evaluate<'a>,
    eval: EvalContext,
    /// The next step.
    at: usize,
    steps: usize,
    loops: Vec<Loop>,
    /// The handlers of the blocks that it is in.
    blocks: Vec<usize>,
    /// Errors that are being handled.
    errors: Vec<SqlError>,
}

/// The variable that takes a single value.
fn lone(into: &Destination) -> Option<usize> {
    match into {
        Destination::List(targets) => match targets[..] {
            [Target::Slot(slot)] => Some(slot),
            _ => None,
        },
        Destination::Row(_) => None,
    }
}

/// Whether a body may have `%TYPE`.
fn takes_types(source: &str) -> bool {
    let is_type =
        |rest: &str| rest.trim_start().get(..4).is_some_and(|word| word.eq_ignore_ascii_case("type"));
    source.split('%').skip(1).any(is_type)
}

impl ComputedBody for Body {
    fn expressions(&self) -> &BTreeMap<usize, Scalar> {
        &self.values
    }

    fn execute(&self, args: Vec<Datum>, eval: EvalContext, evaluate: Evaluate<'_>) -> Result<Datum> {
        self.call(args, eval, evaluate)
    }
}

impl Body {
    /// Binds the code of a function; `None`: it does more than compute.
    pub fn new(code: Code, called: &Called, text: &TextContext, bind: Bind<'_>) -> Option<Body> {
        let (source, result) = (&called.routine().source, (called.result, called.routine().result.domain));
        // Nothing keeps a user's type as it was for a declaration, nor a table that it takes a type from.
        let is_plain = |slot: &Slot| {
            slot.ty.kind.repr() != Repr::Record && slot.domain.is_none() && slot.ty.oid() < FIRST_USER_OID
        };
        let may_change = |step: &Step| matches!(step, Step::Initialize(slot, _) if !is_plain(&code.slots[*slot]) || takes_types(source));
        if code.steps.iter().any(may_change) {
            return None;
        }
        let mut body = Body { shown: code.shown(called, text), code, values: BTreeMap::new() };
        for at in 0..body.code.steps.len() {
            for (fragment, to) in body.needs(at, result)? {
                let (code, of) = (&body.code, &body.code.fragments[fragment]);
                let expr = match of.is_statement {
                    true => value_of(&parse::parse_one(&of.text).ok()??.statement)?.clone(),
                    false => parse::parse_expression(&of.text).ok()?,
                };
                let shape = |slot: usize| (code.slots[slot].ty, code.slots[slot].fields.clone());
                let value = bind(&expr, code.variables(of.scope, shape), to)?;
                body.values.insert(fragment, value);
            }
            // The operand of CASE has the type of what it is given.
            if let Step::Assign(Target::Slot(slot), value) = body.code.steps[at]
                && body.code.slots[slot].is_record
            {
                let name = body.code.slots[slot].name.clone();
                body.code.slots[slot] = Slot::new(&name, body.values[&value].ty());
            }
        }
        Some(body)
    }

    /// The expressions of a step, and what each is wanted as; `None`: it does more than compute.
    fn needs(&self, at: usize, result: Wanted) -> Option<Vec<(usize, Option<Wanted>)>> {
        let code = &self.code;
        let of_slot = |slot: usize| {
            let slot = &code.slots[slot];
            (!slot.is_record).then_some((slot.ty, slot.domain))
        };
        let plain = |kind: TypeKind| Some((Type::new(kind), None));
        Some(match &code.steps[at] {
            Step::Assign(Target::Slot(slot), value) | Step::Initialize(slot, Some(value)) => {
                vec![(*value, of_slot(*slot))]
            }
            Step::Sql(value, Some((into, _))) => vec![(*value, of_slot(lone(into)?))],
            Step::Sql(value, None) if code.is_sql => vec![(*value, None)],
            Step::Unless(condition, _) => vec![(*condition, plain(TypeKind::Bool))],
            Step::Count { from, to, by, .. } => {
                [*from, *to].into_iter().chain(*by).map(|bound| (bound, plain(TypeKind::Int4))).collect()
            }
            Step::Each { array, slice: 0, .. } => vec![(*array, None)],
            Step::EachOn { into, .. } => {
                let Step::Each { array, .. } = &code.steps[at - 1] else { return None };
                let element = Type::new(self.values[array].ty().kind.element()?);
                return (of_slot(lone(into)?) == Some((element, None))).then(Vec::new);
            }
            Step::Return(Some(value)) | Step::Result(value) => vec![(*value, Some(result))],
            Step::Raise(raise) if raise.level == Level::Exception => {
                raise.fragments().into_iter().map(|value| (value, None)).collect()
            }
            Step::Initialize(_, None)
            | Step::Jump(_)
            | Step::CountOn { .. }
            | Step::LoopEnd { .. }
            | Step::Enter(_)
            | Step::Leave { .. }
            | Step::Handled
            | Step::CaseNotFound
            | Step::End => Vec::new(),
            _ => return None,
        })
    }

    /// What it returns for some arguments; `eval` is without parameters.
    pub fn call(&self, mut args: Vec<Datum>, eval: EvalContext, evaluate: Evaluate<'_>) -> Result<Datum> {
        let code = &self.code;
        args.resize(code.slots.len(), Datum::Null);
        if !code.is_sql {
            args[code.found] = Datum::Bool(false);
        }
        let mut call = Call {
            body: self,
            evaluate,
            eval: EvalContext { params: args.into(), ..eval },
            at: 0,
            steps: 0,
            loops: (0..code.loops).map(|_| Loop::default()).collect(),
            blocks: Vec::new(),
            errors: Vec::new(),
        };
        while call.steps < MOST_STEPS {
            call.steps += 1;
            let at = call.at;
            match call.step() {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => {}
                // As where it stands in the place of its call.
                Err(error) if code.is_sql => return Err(error),
                Err(error) => call.handle(code.placed(error, &self.shown, at))?,
            }
        }
        let message =
            "a function whose values are kept in an index or a generated column takes too many steps";
        Err(SqlError::new(SqlState::PROGRAM_LIMIT, message))
    }
}

impl Call<'_> {
    fn value(&self, fragment: usize) -> Result<Datum> {
        (self.evaluate)(fragment, &self.eval)
    }

    fn put(&mut self, slot: usize, value: Datum) -> Result<()> {
        self.body.code.slots[slot].check_null(&value)?;
        self.steps += value.heap_size() / BYTES_OF_A_STEP;
        Arc::make_mut(&mut self.eval.params)[slot] = value;
        Ok(())
    }

    /// Takes a step; a value is what the call returns.
    fn step(&mut self) -> Result<Option<Datum>> {
        let Body { code, values, .. } = self.body;
        let step = &code.steps[self.at];
        self.at += 1;
        match step {
            Step::Assign(Target::Slot(slot), value) | Step::Initialize(slot, Some(value)) => {
                self.put(*slot, self.value(*value)?)?;
            }
            Step::Initialize(slot, None) => self.put(*slot, Datum::Null)?,
            Step::Sql(value, into) => {
                let value = self.value(*value)?;
                if let Some(slot) = into.as_ref().and_then(|(into, _)| lone(into)) {
                    self.put(slot, value)?;
                    self.put(code.found, Datum::Bool(true))?;
                }
            }
            Step::Jump(to) => {
                if *to < self.at {
                    self.eval.check_cancel()?;
                }
                self.at = *to;
            }
            Step::Unless(condition, otherwise) => {
                if !matches!(self.value(*condition)?, Datum::Bool(true)) {
                    self.at = *otherwise;
                }
            }
            Step::Count { number, slot, from, to, by, reverse, end } => {
                let (from, to) = (self.value(*from)?, self.value(*to)?);
                let by = by.map_or(Ok(Datum::Int4(1)), |by| self.value(by))?;
                let (counting, first) = Loop::count([from, to, by], *reverse)?;
                self.loops[*number] = counting;
                match first {
                    Some(first) => self.put(*slot, Datum::Int4(first as i32))?,
                    None => self.at = *end,
                }
            }
            Step::CountOn { number, slot, body } => {
                if let Some(next) = self.loops[*number].advance() {
                    self.eval.check_cancel()?;
                    self.put(*slot, Datum::Int4(next as i32))?;
                    self.at = *body;
                }
            }
            Step::Each { number, array, .. } => {
                let Datum::Array(all) = self.value(*array)? else { return Err(nothing_to_go_over()) };
                let element = values[array].ty().kind.element().expect("it was bound as an array");
                self.loops[*number] = Loop::over(all.items.clone(), Type::new(element));
            }
            Step::EachOn { number, into, end } => {
                match self.loops[*number].items.as_mut().and_then(|(items, _)| items.next()) {
                    Some(item) => {
                        self.loops[*number].has_run = true;
                        self.put(lone(into).expect("it was bound as one variable"), item)?;
                    }
                    None => self.at = *end,
                }
            }
            Step::LoopEnd { number, tells: true } => {
                self.put(code.found, Datum::Bool(self.loops[*number].has_run))?;
            }
            Step::LoopEnd { .. } => {}
            Step::Return(Some(value)) | Step::Result(value) => return self.value(*value).map(Some),
            Step::Raise(raise) if raise.is_again => return Err(raised_again(&self.errors)),
            Step::Raise(raise) => {
                let text = |value: usize| -> Result<_> {
                    Ok(text_of(&self.value(value)?, values[&value].ty(), &self.eval.text))
                };
                return Err(raise.raised(raise.fragments().into_iter().map(text).collect::<Result<_>>()?)?);
            }
            Step::Enter(handlers) => self.blocks.push(*handlers),
            Step::Leave { blocks, handled } => {
                self.blocks.truncate(self.blocks.len().saturating_sub(*blocks));
                self.errors.truncate(self.errors.len().saturating_sub(*handled));
            }
            Step::Handled => {
                self.errors.pop();
            }
            Step::CaseNotFound => return Err(case_not_found()),
            Step::End => return Err(no_return("function")),
            _ => unreachable!("a body with other steps is not bound"),
        }
        Ok(None)
    }

    /// Goes on with the handler of an error, or fails with it.
    fn handle(&mut self, error: SqlError) -> Result<()> {
        // What comes of the node's resources or of its operator would not come again when the entry is looked for.
        if error.fields().retryable || matches!(&error.state().0[..2], b"53" | b"57") {
            return Err(error);
        }
        let code = &self.body.code;
        while let Some(block) = self.blocks.pop() {
            let handlers = &code.handlers[block];
            let found =
                handlers.all.iter().find(|(conditions, _)| conditions.iter().any(|c| c.takes(error.state())));
            let Some((_, at)) = found else { continue };
            self.put(handlers.state, Datum::text(error.state().as_str()))?;
            self.put(handlers.message, Datum::text(error.message()))?;
            self.errors.push(error);
            self.at = *at;
            return Ok(());
        }
        Err(error)
    }
}
