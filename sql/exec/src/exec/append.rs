//! Rows of several inputs: tables that are read as one, and UNION ALL.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::merge::Merge;
use super::sort::SortColumn;
use super::wanted::Wanted;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::Batch;
use crate::plan::choice::ChoicePlan;
use crate::types::TypeKind;

/// Inputs, one after the other or merged.
pub struct AppendPlan {
    /// Inputs.
    pub inputs: Vec<PlanRef>,
    /// They are merged by these columns, by which each is sorted. Empty: they come one after the other.
    pub order: Arc<[SortColumn]>,
    /// What tells those that need not be read.
    pub choice: Option<Arc<ChoicePlan>>,
    /// Types of the columns.
    pub kinds: Arc<[TypeKind]>,
}

/// Inputs that are yet to be opened.
struct Waiting {
    inputs: std::vec::IntoIter<PlanRef>,
    choice: Option<Arc<ChoicePlan>>,
    meters: Meters,
    /// What joins want of each.
    wanted: Vec<Wanted>,
}

struct Append {
    waiting: Waiting,
    current: Option<Box<dyn Operator>>,
}

/// The rows of sorted inputs in their order.
struct MergeAppend {
    waiting: Waiting,
    kinds: Arc<[TypeKind]>,
    order: Arc<[SortColumn]>,
    merge: Option<Merge>,
}

impl Plan for AppendPlan {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        let waiting = Waiting {
            inputs: self.inputs.clone().into_iter(),
            choice: self.choice.clone(),
            meters: meters.clone(),
            wanted: Vec::new(),
        };
        if self.order.is_empty() {
            return Box::new(Append { waiting, current: None });
        }
        Box::new(MergeAppend { waiting, kinds: self.kinds.clone(), order: self.order.clone(), merge: None })
    }
}

impl Waiting {
    /// Opens the next input that has to be read.
    fn open(&mut self, cx: &Context<'_>) -> Result<Option<Box<dyn Operator>>> {
        if let Some(choice) = self.choice.take() {
            let inputs = self.inputs.as_slice();
            let left: Vec<PlanRef> = choice.inputs(cx.eval)?.into_iter().map(|n| inputs[n].clone()).collect();
            self.inputs = left.into_iter();
        }
        let Some(input) = self.inputs.next() else { return Ok(None) };
        let mut input = input.open(&self.meters);
        self.wanted.iter().for_each(|wanted| input.narrow(wanted));
        Ok(Some(input))
    }
}

impl Operator for Append {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                if let Some(input) = &mut self.current
                    && let Some(batch) = input.next(cx).await?
                {
                    return Ok(Some(batch));
                }
                self.current = self.waiting.open(cx)?;
                if self.current.is_none() {
                    return Ok(None);
                }
            }
        })
    }

    fn narrow(&mut self, wanted: &Wanted) {
        self.waiting.wanted.push(wanted.clone());
    }
}

impl Operator for MergeAppend {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            if self.merge.is_none() {
                let mut inputs = Vec::new();
                while let Some(input) = self.waiting.open(cx)? {
                    inputs.push(input);
                }
                self.merge = Some(Merge::new(inputs, &self.kinds, &self.order, cx).await?);
            }
            self.merge.as_mut().expect("just begun").next(cx).await
        })
    }

    fn narrow(&mut self, wanted: &Wanted) {
        self.waiting.wanted.push(wanted.clone());
    }
}
