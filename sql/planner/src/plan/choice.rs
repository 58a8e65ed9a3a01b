//! Partition pruning, at plan time and at execution time.

use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::{InheritanceTree, PartitionNode, Partitions};
use cairn_sql_expr::EvalContext;
use cairn_sql_types::Result;

use super::access::AccessPlan;
use super::physical::{AccessPath, RuntimePruning};

/// A compiled [`RuntimePruning`], which prunes the inputs of an Append at execution time.
pub struct PruningPlan {
    tree: Arc<InheritanceTree>,
    accesses: Vec<Option<AccessPlan>>,
    members: Vec<usize>,
}

impl PruningPlan {
    pub fn new(choice: &RuntimePruning) -> Result<PruningPlan> {
        let RuntimePruning { tree, accesses, members } = choice;
        Ok(PruningPlan {
            tree: tree.clone(),
            accesses: compile_accesses(accesses)?,
            members: members.clone(),
        })
    }

    /// Returns the positions of the inputs that survive pruning.
    pub fn surviving_inputs(&self, eval: &EvalContext) -> Result<Vec<usize>> {
        let surviving = surviving_members(&self.tree, &self.accesses, eval)?;
        let survives = |input: &usize| surviving.contains(&self.members[*input]);
        Ok((0..self.members.len()).filter(survives).collect())
    }
}

fn compile_accesses(accesses: &[Option<AccessPath>]) -> Result<Vec<Option<AccessPlan>>> {
    accesses.iter().map(|access| access.as_ref().map(AccessPlan::new).transpose()).collect()
}

/// Returns the members of a partitioned table that may contain rows satisfying the conditions on
/// the partition keys.
pub fn prune_partitions(
    tree: &InheritanceTree,
    accesses: &[Option<AccessPath>],
    eval: &EvalContext,
) -> Result<Vec<usize>> {
    surviving_members(tree, &compile_accesses(accesses)?, eval)
}

fn surviving_members(
    tree: &InheritanceTree,
    accesses: &[Option<AccessPlan>],
    eval: &EvalContext,
) -> Result<Vec<usize>> {
    let mut members = Vec::new();
    if let Some(partitions) = &tree.partitions {
        prune_level(partitions, &mut accesses.iter(), true, eval, &mut members)?;
    }
    members.sort_unstable();
    Ok(members)
}

/// Visits a partitioning level and its subpartitions in preorder, consuming one element of
/// `accesses` per level. `is_selected` is false if an ancestor has been pruned.
fn prune_level<'p>(
    partitions: &Partitions,
    accesses: &mut impl Iterator<Item = &'p Option<AccessPlan>>,
    is_selected: bool,
    eval: &EvalContext,
    out: &mut Vec<usize>,
) -> Result<()> {
    let access = accesses.next().and_then(Option::as_ref);
    let touched = match access.filter(|_| is_selected) {
        Some(access) => {
            let spans = access.spans_with_prefix(&[], partitions.encoded(), eval, &[])?;
            Some(partitions.overlapping(&spans)?)
        }
        None => None,
    };
    for (partition, part) in partitions.parts.iter().enumerate() {
        let is_selected =
            is_selected && touched.as_ref().is_none_or(|touched| touched.binary_search(&partition).is_ok());
        match part {
            PartitionNode::Member(member) => out.extend(is_selected.then_some(*member)),
            PartitionNode::Partitions(subpartitions) => {
                prune_level(subpartitions, accesses, is_selected, eval, out)?
            }
        }
    }
    Ok(())
}
