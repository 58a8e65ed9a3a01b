//! Partition pruning, at plan time and at execution time.

use std::sync::Arc;

use super::access::AccessPlan;
use super::physical::{Access, Choice};
use crate::Result;
use crate::catalog::family::{Family, Part, Partitions};
use crate::expr::EvalContext;

/// A compiled [`Choice`].
pub struct ChoicePlan {
    family: Arc<Family>,
    accesses: Vec<Option<AccessPlan>>,
    members: Vec<usize>,
}

impl ChoicePlan {
    /// Compiles a choice.
    pub fn new(choice: &Choice) -> Result<ChoicePlan> {
        let Choice { family, accesses, members } = choice;
        Ok(ChoicePlan { family: family.clone(), accesses: compiled(accesses)?, members: members.clone() })
    }

    /// The inputs that have to be read.
    pub fn inputs(&self, eval: &EvalContext) -> Result<Vec<usize>> {
        let left = members_left(&self.family, &self.accesses, eval)?;
        let is_left = |input: &usize| left.contains(&self.members[*input]);
        Ok((0..self.members.len()).filter(is_left).collect())
    }
}

fn compiled(accesses: &[Option<Access>]) -> Result<Vec<Option<AccessPlan>>> {
    accesses.iter().map(|access| access.as_ref().map(AccessPlan::new).transpose()).collect()
}

/// The members of a partitioned table among which all rows are that fulfil what is asked of the keys.
pub fn chosen(family: &Family, accesses: &[Option<Access>], eval: &EvalContext) -> Result<Vec<usize>> {
    members_left(family, &compiled(accesses)?, eval)
}

fn members_left(family: &Family, accesses: &[Option<AccessPlan>], eval: &EvalContext) -> Result<Vec<usize>> {
    let mut found = Vec::new();
    if let Some(partitions) = &family.partitions {
        choose(partitions, &mut accesses.iter(), true, eval, &mut found)?;
    }
    found.sort_unstable();
    Ok(found)
}

/// Goes through partitions and those below in the order of `accesses`; `is_wanted`: those around them are.
fn choose<'p>(
    partitions: &Partitions,
    accesses: &mut impl Iterator<Item = &'p Option<AccessPlan>>,
    is_wanted: bool,
    eval: &EvalContext,
    out: &mut Vec<usize>,
) -> Result<()> {
    let access = accesses.next().and_then(Option::as_ref);
    let touched = match access.filter(|_| is_wanted) {
        Some(access) => {
            let spans = access.spans_behind(&[], partitions.encoded(), eval, &[])?;
            Some(partitions.touched(&spans)?)
        }
        None => None,
    };
    for (place, part) in partitions.parts.iter().enumerate() {
        let is_wanted =
            is_wanted && touched.as_ref().is_none_or(|touched| touched.binary_search(&place).is_ok());
        match part {
            Part::Member(member) => out.extend(is_wanted.then_some(*member)),
            Part::Partitions(below) => choose(below, accesses, is_wanted, eval, out)?,
        }
    }
    Ok(())
}
