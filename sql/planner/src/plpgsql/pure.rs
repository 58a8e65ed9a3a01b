//! A synchronous interpreter for pure routine bodies, used for functions in index expressions and
//! generated columns.
//!
//! The code that writes index entries cannot wait and may have no session. Such a body therefore
//! may not read tables, call other user-defined functions or send notices. It may use variables,
//! conditionals, loops and exception handlers, because an error has no effects to roll back.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::descriptor::routine::CalledRoutine;
use cairn_sql_expr::routine::{ComputedBody, EvaluateFn};
use cairn_sql_expr::{EvalContext, ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::Statement;
use cairn_sql_types::{Datum, Repr, Result, SqlError, SqlState, TextContext, Type, TypeKind, text_of};

use super::{
    AssignTarget, LoopState, RaiseLevel, RoutineCode, RowTarget, Slot, Step, case_not_found,
    foreach_null_error, no_return, reraise,
};
use crate::plan::variables::Variables;

/// Maximum number of steps per call. There may be no session through which an endless loop could be
/// canceled.
const MAX_STEPS: usize = 1 << 24;

/// Assigning this many bytes to a variable counts as one step.
const BYTES_PER_STEP: usize = 64;

/// A pure body with its expressions bound.
#[derive(Debug)]
pub struct PureBody {
    code: RoutineCode,
    /// The function's name for the CONTEXT of errors.
    context_name: String,
    /// The bound expressions, by fragment. Their parameters are the variables.
    pub values: BTreeMap<usize, Scalar>,
}

/// Binds an expression over the given variables and casts it to the target type.
pub type BindFn<'a> = &'a dyn Fn(&Statement, Variables, Option<Type>) -> Option<Scalar>;

/// The state of one call.
struct PureCall<'a> {
    body: &'a PureBody,
    evaluate: EvaluateFn<'a>,
    eval: EvalContext,
    /// Index of the next step.
    pc: usize,
    steps: usize,
    loops: Vec<LoopState>,
    /// The handlers of the enclosing blocks.
    blocks: Vec<usize>,
    /// The stack of errors being handled.
    errors: Vec<SqlError>,
}

/// Returns the slot if the target is a single scalar variable.
fn single_slot(into: &RowTarget) -> Option<usize> {
    match into {
        RowTarget::List(targets) => match targets[..] {
            [AssignTarget::Slot(slot)] => Some(slot),
            _ => None,
        },
        RowTarget::Row(_) => None,
    }
}

/// Returns whether the source may contain `%TYPE`.
fn may_use_percent_type(source: &str) -> bool {
    let is_type =
        |rest: &str| rest.trim_start().get(..4).is_some_and(|word| word.eq_ignore_ascii_case("type"));
    source.split('%').skip(1).any(is_type)
}

impl ComputedBody for PureBody {
    fn expressions(&self) -> &BTreeMap<usize, Scalar> {
        &self.values
    }

    fn execute(&self, args: Vec<Datum>, eval: EvalContext, evaluate: EvaluateFn<'_>) -> Result<Datum> {
        self.call(args, eval, evaluate)
    }
}

impl PureBody {
    /// Binds a function's code. Returns `None` if the body is not pure.
    pub fn new(
        code: RoutineCode,
        called: &ResolvedRoutine,
        text: &TextContext,
        bind: BindFn<'_>,
    ) -> Option<PureBody> {
        let (source, result) = (&called.routine().source, called.result);
        // Reject declarations that use a user-defined type or `%TYPE`: no dependency prevents the
        // type or the table from changing.
        let is_plain = |slot: &Slot| {
            slot.ty.kind.repr() != Repr::Record
                && slot.ty.domain().is_none()
                && slot.ty.oid() < FIRST_USER_OID
        };
        let may_change = |step: &Step| matches!(step, Step::Initialize(slot, _) if !is_plain(&code.slots[*slot]) || may_use_percent_type(source));
        if code.steps.iter().any(may_change) {
            return None;
        }
        let mut body =
            PureBody { context_name: code.context_name(called, text), code, values: BTreeMap::new() };
        for step_index in 0..body.code.steps.len() {
            for (fragment, to) in body.step_fragments(step_index, result)? {
                let (code, of) = (&body.code, &body.code.fragments[fragment]);

                let shape = |slot: usize| (code.slots[slot].ty, code.slots[slot].fields.clone());
                let value = bind(&of.statement().ok()?, code.variables(of.scope, shape), to)?;
                body.values.insert(fragment, value);
            }
            // The operand variable of CASE takes the type of its value.
            if let Step::Assign(AssignTarget::Slot(slot), value) = body.code.steps[step_index]
                && body.code.slots[slot].is_record
            {
                let name = body.code.slots[slot].name.clone();
                body.code.slots[slot] = Slot::new(&name, body.values[&value].ty());
            }
        }
        Some(body)
    }

    /// Returns the fragments of a step with their target types, or `None` if the step is not pure.
    fn step_fragments(&self, step_index: usize, result: Type) -> Option<Vec<(usize, Option<Type>)>> {
        let code = &self.code;
        let of_slot = |slot: usize| {
            let slot = &code.slots[slot];
            (!slot.is_record).then_some(slot.ty)
        };
        let plain = |kind: TypeKind| Some(Type::new(kind));
        Some(match &code.steps[step_index] {
            Step::Assign(AssignTarget::Slot(slot), value) | Step::Initialize(slot, Some(value)) => {
                vec![(*value, of_slot(*slot))]
            }
            Step::Sql(value, Some((into, _))) => vec![(*value, of_slot(single_slot(into)?))],
            Step::Sql(value, None) if code.is_sql => vec![(*value, None)],
            Step::JumpUnless(condition, _) => vec![(*condition, plain(TypeKind::Bool))],
            Step::ForIntStart { from, to, by, .. } => {
                [*from, *to].into_iter().chain(*by).map(|bound| (bound, plain(TypeKind::Int4))).collect()
            }
            Step::ForeachStart { array, slice: 0, .. } => vec![(*array, None)],
            Step::ForeachNext { into, .. } => {
                let Step::ForeachStart { array, .. } = &code.steps[step_index - 1] else { return None };
                let element = Type::new(self.values[array].ty().kind.element()?);
                return (of_slot(single_slot(into)?) == Some(element)).then(Vec::new);
            }
            Step::Return(Some(value)) | Step::Result(value) => vec![(*value, Some(result))],
            Step::Raise(raise) if raise.level == RaiseLevel::Exception => {
                raise.fragments().into_iter().map(|value| (value, None)).collect()
            }
            Step::Initialize(_, None)
            | Step::Jump(_)
            | Step::ForIntNext { .. }
            | Step::LoopEnd { .. }
            | Step::EnterBlock(_)
            | Step::LeaveBlocks { .. }
            | Step::EndHandler
            | Step::CaseNotFound
            | Step::End => Vec::new(),
            _ => return None,
        })
    }

    /// Calls the function. `eval` must have no parameters.
    pub fn call(&self, mut args: Vec<Datum>, eval: EvalContext, evaluate: EvaluateFn<'_>) -> Result<Datum> {
        let code = &self.code;
        args.resize(code.slots.len(), Datum::Null);
        if !code.is_sql {
            args[code.found] = Datum::Bool(false);
        }
        let mut call = PureCall {
            body: self,
            evaluate,
            eval: EvalContext { params: args.into(), ..eval },
            pc: 0,
            steps: 0,
            loops: (0..code.loops).map(|_| LoopState::default()).collect(),
            blocks: Vec::new(),
            errors: Vec::new(),
        };
        while call.steps < MAX_STEPS {
            call.steps += 1;
            let step_index = call.pc;
            match call.step() {
                Ok(Some(value)) => return Ok(value),
                Ok(None) => {}
                // Add no context, so that the error is the same as if the function had been
                // inlined.
                Err(error) if code.is_sql => return Err(error),
                Err(error) => {
                    call.handle_exception(code.add_error_context(error, &self.context_name, step_index))?
                }
            }
        }
        let message =
            "a function whose values are kept in an index or a generated column takes too many steps";
        Err(SqlError::new(SqlState::PROGRAM_LIMIT, message))
    }
}

impl PureCall<'_> {
    fn value(&self, fragment: usize) -> Result<Datum> {
        (self.evaluate)(fragment, &self.eval)
    }

    fn put(&mut self, slot: usize, value: Datum) -> Result<()> {
        self.body.code.slots[slot].check_null(&value)?;
        self.steps += value.heap_size() / BYTES_PER_STEP;
        Arc::make_mut(&mut self.eval.params)[slot] = value;
        Ok(())
    }

    /// Executes one step. Returns the result if the function has returned.
    fn step(&mut self) -> Result<Option<Datum>> {
        let PureBody { code, values, .. } = self.body;
        let step = &code.steps[self.pc];
        self.pc += 1;
        match step {
            Step::Assign(AssignTarget::Slot(slot), value) | Step::Initialize(slot, Some(value)) => {
                self.put(*slot, self.value(*value)?)?;
            }
            Step::Initialize(slot, None) => self.put(*slot, Datum::Null)?,
            Step::Sql(value, into) => {
                let value = self.value(*value)?;
                if let Some(slot) = into.as_ref().and_then(|(into, _)| single_slot(into)) {
                    self.put(slot, value)?;
                    self.put(code.found, Datum::Bool(true))?;
                }
            }
            Step::Jump(to) => {
                if *to < self.pc {
                    self.eval.check_cancel()?;
                }
                self.pc = *to;
            }
            Step::JumpUnless(condition, otherwise) => {
                if !matches!(self.value(*condition)?, Datum::Bool(true)) {
                    self.pc = *otherwise;
                }
            }
            Step::ForIntStart { number, slot, from, to, by, reverse, end } => {
                let (from, to) = (self.value(*from)?, self.value(*to)?);
                let by = by.map_or(Ok(Datum::Int4(1)), |by| self.value(by))?;
                let (counting, first) = LoopState::for_integers([from, to, by], *reverse)?;
                self.loops[*number] = counting;
                match first {
                    Some(first) => self.put(*slot, Datum::Int4(first as i32))?,
                    None => self.pc = *end,
                }
            }
            Step::ForIntNext { number, slot, body } => {
                if let Some(next) = self.loops[*number].advance() {
                    self.eval.check_cancel()?;
                    self.put(*slot, Datum::Int4(next as i32))?;
                    self.pc = *body;
                }
            }
            Step::ForeachStart { number, array, .. } => {
                let Datum::Array(all) = self.value(*array)? else { return Err(foreach_null_error()) };
                let element = values[array].ty().kind.element().expect("it was bound as an array");
                self.loops[*number] = LoopState::for_elements(all.items.clone(), Type::new(element));
            }
            Step::ForeachNext { number, into, end } => {
                match self.loops[*number].items.as_mut().and_then(|(items, _)| items.next()) {
                    Some(item) => {
                        self.loops[*number].has_run = true;
                        self.put(single_slot(into).expect("it was bound as one variable"), item)?;
                    }
                    None => self.pc = *end,
                }
            }
            Step::LoopEnd { number, sets_found: true } => {
                self.put(code.found, Datum::Bool(self.loops[*number].has_run))?;
            }
            Step::LoopEnd { .. } => {}
            Step::Return(Some(value)) | Step::Result(value) => return self.value(*value).map(Some),
            Step::Raise(raise) if raise.is_reraise => return Err(reraise(&self.errors)),
            Step::Raise(raise) => {
                let text = |value: usize| -> Result<_> {
                    Ok(text_of(&self.value(value)?, values[&value].ty(), &self.eval.text))
                };
                return Err(
                    raise.build_report(raise.fragments().into_iter().map(text).collect::<Result<_>>()?)?
                );
            }
            Step::EnterBlock(handlers) => self.blocks.push(*handlers),
            Step::LeaveBlocks { blocks, handled } => {
                self.blocks.truncate(self.blocks.len().saturating_sub(*blocks));
                self.errors.truncate(self.errors.len().saturating_sub(*handled));
            }
            Step::EndHandler => {
                self.errors.pop();
            }
            Step::CaseNotFound => return Err(case_not_found()),
            Step::End => return Err(no_return("function")),
            _ => unreachable!("a pure body has no other steps"),
        }
        Ok(None)
    }

    /// Jumps to the innermost matching exception handler. Returns the error if there is none.
    fn handle_exception(&mut self, error: SqlError) -> Result<()> {
        // Resource errors and operator intervention cannot be caught. They are not deterministic,
        // so a later lookup could compute a different index entry.
        if error.fields().retryable || matches!(&error.state().0[..2], b"53" | b"57") {
            return Err(error);
        }
        let code = &self.body.code;
        while let Some(block) = self.blocks.pop() {
            let handlers = &code.handlers[block];
            let found = handlers
                .clauses
                .iter()
                .find(|(conditions, _)| conditions.iter().any(|c| c.matches(error.state())));
            let Some((_, step_index)) = found else { continue };
            self.put(handlers.state, Datum::text(error.state().as_str()))?;
            self.put(handlers.message, Datum::text(error.message()))?;
            self.errors.push(error);
            self.pc = *step_index;
            return Ok(());
        }
        Err(error)
    }
}
