//! What a scan keeps of the rows that it reads.
//!
//! Where few rows are kept, most columns of the others are of no use. So a column is decoded when something is asked of it, for
//! those rows that are left by then, and what nobody asks of is decoded for the rows that stay.

use std::sync::Arc;

use super::decode::{Decoder, Sifting};
use super::glance::{Compared, Glance, Glancing};
use super::wanted::{Wanted, What};
use crate::Result;
use crate::batch::Batch;
use crate::expr::{EvalContext, Program, Scalar};

/// Conditions that all rows fulfil which are kept.
#[derive(Clone, Default)]
pub struct Sieve {
    conditions: Arc<[Condition]>,
    /// What joins want.
    wanted: Vec<Wanted>,
    /// The first rows of an order: looked at before a row is taken, or not at all.
    first: Vec<Wanted>,
    /// What is looked at before a row is taken.
    glance: Glance,
}

struct Condition {
    program: Program,
    /// What it looks at.
    columns: Vec<usize>,
    compared: Option<Compared>,
}

impl Sieve {
    /// Compiles a filter.
    pub fn new(filter: Option<&Scalar>) -> Result<Sieve> {
        let conditions: &[Scalar] = match filter {
            None => &[],
            Some(Scalar::And(items)) => items,
            Some(one) => std::slice::from_ref(one),
        };
        let compile = |scalar: &Scalar| {
            let mut columns = Vec::new();
            scalar.for_each_column(&mut |column| columns.push(column));
            Ok(Condition { program: Program::compile(scalar)?, columns, compared: Compared::new(scalar)? })
        };
        let conditions = conditions.iter().map(compile).collect::<Result<_>>()?;
        Ok(Sieve { conditions, ..Sieve::default() })
    }

    /// Leaves out what a join or a sort does not want, too.
    pub fn narrow(&mut self, wanted: &Wanted) {
        let of_its_kind = match wanted.what {
            What::Keys(_) => &mut self.wanted,
            What::First(_) => &mut self.first,
        };
        of_its_kind.push(wanted.clone());
    }

    /// Many rows follow: from now on those are left out at the first look whose bytes show that they are not wanted.
    pub fn glance_first(&mut self, decoder: &Decoder, eval: &EvalContext) {
        let conditions = self.conditions.iter().map(|condition| condition.compared.as_ref());
        self.glance = Glance::new(conditions, &mut self.wanted, &self.first, decoder, eval);
    }

    /// The first look at some rows.
    pub fn glance<'a>(&'a self, decoder: &'a Decoder) -> Glancing<'a> {
        self.glance.begin(decoder.layout())
    }

    /// Whether all rows are kept that pass the first look.
    pub fn is_open(&self) -> bool {
        self.conditions.is_empty() && self.wanted.is_empty()
    }

    /// Whether it may keep others the next time.
    pub fn is_volatile(&self) -> bool {
        self.conditions.iter().any(|condition| condition.program.is_volatile())
    }

    /// Leaves out rows of a batch.
    pub fn filter(&self, eval: &EvalContext, batch: &mut Batch) -> Result<()> {
        for condition in self.conditions.iter() {
            if batch.is_empty() {
                return Ok(());
            }
            condition.program.filter(eval, batch)?;
        }
        self.wanted.iter().for_each(|wanted| wanted.narrow(batch));
        Ok(())
    }

    /// Leaves out rows that are being decoded.
    pub fn sift(&self, eval: &EvalContext, rows: &mut Sifting<'_>) -> Result<()> {
        for Condition { program, columns, .. } in self.conditions.iter() {
            rows.narrow(columns, |batch| program.filter(eval, batch))?;
        }
        for wanted in self.wanted.iter().filter(|wanted| !wanted.is_idle()) {
            rows.narrow(&wanted.columns, |batch| {
                wanted.narrow(batch);
                Ok(())
            })?;
        }
        Ok(())
    }
}
