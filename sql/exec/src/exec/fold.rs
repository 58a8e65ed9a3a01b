//! Users' aggregates: functions lead a state on from row to row.

use std::sync::Arc;

use super::Context;
use super::aggregate::Update;
use crate::batch::Column;
use crate::expr::{Program, Scalar};
use crate::func::Aggregate;
use crate::func::aggregate::{Accumulator, Direction};
use crate::interrupt;
use crate::plan::aggregate::{AggregateFunction, Course, DefinedAggregate};
use crate::types::{Datum, Type};
use crate::{Result, SqlError, SqlState};

/// A compiled [`Course`].
pub struct Fold {
    first: Datum,
    skips_nulls: bool,
    next: Program,
    back: Option<Program>,
    value: Option<Program>,
    /// What stands before WITHIN GROUP, as far as it is constant.
    direct: Vec<Datum>,
}

/// The state after some rows.
pub struct Folded {
    state: Datum,
    rows: u64,
    /// What stands before WITHIN GROUP.
    direct: Vec<Datum>,
}

impl Fold {
    /// Compiles a course of an aggregate whose arguments are `args`.
    pub fn new(function: &DefinedAggregate, course: &Course, args: &[Program]) -> Result<Fold> {
        let direct = args[..function.direct.unwrap_or(0)].iter();
        let program = |scalar: &Option<Scalar>| scalar.as_ref().map(Program::compile).transpose();
        Ok(Fold {
            first: course.first.clone(),
            skips_nulls: course.skips_nulls,
            next: Program::compile(&course.next)?,
            back: program(&course.back)?,
            value: program(&course.value)?,
            direct: direct.map(|arg| arg.as_const().cloned().unwrap_or(Datum::Null)).collect(),
        })
    }

    /// The state before the first row.
    pub fn begin(&self) -> Folded {
        Folded { state: self.first.clone(), rows: 0, direct: self.direct.clone() }
    }

    /// Whether a row is passed over. Its values stand behind a place for the state.
    fn skips(&self, row: &[Datum]) -> bool {
        self.skips_nulls && row[1..].iter().any(Datum::is_null)
    }

    /// Takes a row.
    pub async fn take(&self, folded: &mut Folded, row: &mut [Datum], cx: &mut Context<'_>) -> Result<()> {
        if self.skips(row) {
            return Ok(());
        }
        if self.skips_nulls && folded.state.is_null() {
            // The first value is the first state. One that became NULL stays so.
            if folded.rows == 0 && row.len() > 1 {
                folded.state = row[1].clone();
                folded.rows = 1;
            }
            return Ok(());
        }
        row[0] = std::mem::replace(&mut folded.state, Datum::Null);
        folded.state = cx.evaluate(&self.next, row).await?;
        folded.rows += 1;
        if folded.state.is_null() && self.back.is_some() {
            let message = "moving-aggregate transition function must not return null";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        }
        Ok(())
    }

    /// Takes a row out again, the first one that is in; false: it cannot be told what the state was without it.
    pub async fn leave(&self, folded: &mut Folded, row: &mut [Datum], cx: &mut Context<'_>) -> Result<bool> {
        let Some(back) = &self.back else { return Ok(false) };
        if self.skips(row) {
            return Ok(true);
        }
        if folded.rows <= 1 {
            *folded = self.begin();
            return Ok(true);
        }
        row[0] = folded.state.clone();
        folded.state = cx.evaluate(back, row).await?;
        folded.rows -= 1;
        Ok(!folded.state.is_null())
    }

    /// The value for a state.
    pub async fn value(&self, folded: &Folded, cx: &mut Context<'_>) -> Result<Datum> {
        let Some(value) = &self.value else { return Ok(folded.state.clone()) };
        let row = [std::slice::from_ref(&folded.state), &folded.direct].concat();
        cx.evaluate(value, &row).await
    }
}

impl Folded {
    /// Bytes of memory, roughly.
    pub fn memory(&self) -> usize {
        size_of::<Folded>() + self.state.heap_size()
    }
}

/// A compiled aggregate function.
pub enum Folding {
    BuiltIn(&'static Aggregate),
    Defined(Arc<Fold>),
}

impl Folding {
    /// Compiles an aggregate whose arguments are `args`.
    pub fn new(function: &AggregateFunction, args: &[Program]) -> Result<Folding> {
        Ok(match function {
            AggregateFunction::BuiltIn(function) => Folding::BuiltIn(function),
            AggregateFunction::Defined(function) => {
                Folding::Defined(Arc::new(Fold::new(function, &function.course, args)?))
            }
        })
    }

    /// Its states for no group yet, over arguments of some types.
    pub fn states(&self, types: &[Type], order: &[Direction]) -> States {
        match self {
            Folding::BuiltIn(function) => States::BuiltIn(function.accumulator(types, order)),
            Folding::Defined(fold) => States::Defined(fold.clone(), Vec::new()),
        }
    }
}

/// The states of all groups of a call.
pub enum States {
    BuiltIn(Box<dyn Accumulator>),
    Defined(Arc<Fold>, Vec<Folded>),
}

impl States {
    /// Makes room for groups below `groups`.
    pub fn resize(&mut self, groups: usize) {
        match self {
            States::BuiltIn(accumulator) => accumulator.resize(groups),
            States::Defined(fold, states) => states.resize_with(groups.max(states.len()), || fold.begin()),
        }
    }

    /// Goes on from the state of a group elsewhere, as the first one here.
    pub fn go_on(&mut self, from: &States, group: usize) -> Result<()> {
        match (self, from) {
            (States::BuiltIn(own), States::BuiltIn(from)) => own.merge(0, &from.partial(group)),
            _ => unreachable!("plans have built-in aggregates alone go on"),
        }
    }

    /// Rows come in their order from now on, so many for each group.
    pub fn expect(&mut self, sizes: &[u64]) {
        if let States::BuiltIn(accumulator) = self {
            accumulator.expect(sizes);
        }
    }

    /// Takes some rows.
    pub async fn take(&mut self, (owners, args, rows): &Update, cx: &mut Context<'_>) -> Result<()> {
        let (fold, states) = match self {
            States::BuiltIn(accumulator) => {
                let args: Vec<&Column> = args.iter().map(Arc::as_ref).collect();
                return interrupt::catch(|| match owners.is_empty() {
                    true => accumulator.update_one(cx.eval, &args, *rows, 0),
                    false => accumulator.update(cx.eval, &args, owners),
                });
            }
            States::Defined(fold, states) => (fold, states),
        };
        let (direct, args) = args.split_at(fold.direct.len());
        let mut row = vec![Datum::Null; args.len() + 1];
        for i in 0..*rows {
            let folded = &mut states[owners.get(i).map_or(0, |group| *group as usize)];
            if folded.rows == 0 {
                folded.direct = direct.iter().map(|column| column.get(i)).collect();
            }
            row[1..].iter_mut().zip(args).for_each(|(value, column)| *value = column.get(i));
            fold.take(folded, &mut row, cx).await?;
        }
        Ok(())
    }

    /// A group's value.
    pub async fn value(&mut self, group: usize, cx: &mut Context<'_>) -> Result<Datum> {
        match self {
            States::BuiltIn(accumulator) => interrupt::catch(|| accumulator.finish(group)),
            States::Defined(fold, states) => fold.value(&states[group], cx).await,
        }
    }

    /// Bytes of memory, roughly.
    pub fn memory(&self) -> usize {
        match self {
            States::BuiltIn(accumulator) => accumulator.memory(),
            States::Defined(_, states) => states.iter().map(Folded::memory).sum(),
        }
    }
}
