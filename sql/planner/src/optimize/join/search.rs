//! Enumerates join orders.
//!
//! A greedy search finds left-deep plans first. Dynamic programming over all connected subsets,
//! which also finds bushy plans, follows if it takes less time than the best of those would run.

use cairn_sql_catalog::settings::OptimizerRule;

use super::JoinPlanner;
use super::graph::{InputSet, members};
use crate::plan::physical::JoinKind;

/// Dynamic programming takes 3^n steps for n inputs.
const MAX_EXHAUSTIVE_INPUTS: usize = 12;
/// Limit on the joins that it costs. Only densely connected graphs reach it.
const MAX_EXHAUSTIVE_JOINS: usize = 25_000;
/// The planning effort for each subset of the inputs, in cost units.
const SUBSET_COST: f64 = 2.0;
/// Limit on the first inputs that the greedy search tries for each reason.
const MAX_GREEDY_STARTS: usize = 3;

impl JoinPlanner<'_> {
    pub(super) fn search(&mut self) {
        if !self.planner.cx.is_enabled(OptimizerRule::JoinOrder) {
            // The graph has only the two sides of one join.
            return self.try_join(0b01, 0b10);
        }
        let count = self.inputs.len();
        if count == 2 {
            return self.try_both_orders(0b01, 0b10);
        }
        members(self.greedy_starts()).for_each(|first| self.extend_greedily(1 << first));
        let (winner, has_order) = self.winner();
        if count <= MAX_EXHAUSTIVE_INPUTS
            && self.final_cost(winner, has_order) > SUBSET_COST * self.graph.all() as f64
        {
            self.search_exhaustively();
        }
    }

    /// Returns the smallest inputs, those that provide the required order, and those that a
    /// semi-join restricts.
    fn greedy_starts(&self) -> InputSet {
        let inputs = &self.graph.inputs;
        let mut all: Vec<usize> = (0..inputs.len()).filter(|n| inputs[*n].kind == JoinKind::Inner).collect();
        all.sort_by(|a, b| self.inputs[*a].rows().total_cmp(&self.inputs[*b].rows()));
        let smallest = |test: &dyn Fn(InputSet) -> bool| -> InputSet {
            all.iter().map(|n| 1 << n).filter(|set| test(*set)).take(MAX_GREEDY_STARTS).sum()
        };
        smallest(&|_| true)
            | smallest(&|set| self.preferred.contains_key(&set))
            | smallest(&|set| {
                inputs.iter().any(|input| input.kind == JoinKind::Semi && input.requires == set)
            })
    }

    /// Repeatedly adds the input that gives the fewest rows, and avoids cross joins if possible.
    fn extend_greedily(&mut self, mut joined: InputSet) {
        let graph = self.graph;
        while joined != graph.all() {
            let rest =
                members(graph.all() & !joined).map(|n| 1 << n).filter(|next| graph.can_join(joined, *next));
            let (connected, others): (Vec<InputSet>, Vec<InputSet>) =
                rest.partition(|next| graph.are_connected(joined, *next));
            let choices = if connected.is_empty() { others } else { connected };
            let sized = choices.into_iter().map(|next| (next, self.rows(joined | next)));
            let (next, _) =
                sized.min_by(|a, b| a.1.total_cmp(&b.1)).expect("an input requires only earlier inputs");
            self.try_both_orders(joined, next);
            joined |= next;
        }
    }

    fn search_exhaustively(&mut self) {
        let graph = self.graph;
        let is_isolated =
            |set: InputSet| set.is_power_of_two() && !graph.are_connected(set, graph.all() & !set);
        let mut has_plan = vec![false; graph.all() as usize + 1];
        let mut joins = 0;
        // A set is numerically greater than its subsets, so these are complete by then.
        for set in 1..=graph.all() {
            let mut right = (set - 1) & set;
            while right != 0 {
                let left = set & !right;
                if has_plan[left as usize]
                    && has_plan[right as usize]
                    && (graph.are_connected(left, right)
                        || is_isolated(right)
                        || set.count_ones() == 2 && self.is_single_row(set))
                {
                    self.try_join(left, right);
                    joins += 1;
                }
                right = (right - 1) & set;
            }
            has_plan[set as usize] = self.cheapest.contains_key(&set);
            if joins > MAX_EXHAUSTIVE_JOINS {
                return;
            }
        }
    }

    /// Tries the order of the query text first, so that it wins a tie.
    fn try_both_orders(&mut self, a: InputSet, b: InputSet) {
        self.try_join(a.min(b), a.max(b));
        self.try_join(a.max(b), a.min(b));
    }
}
