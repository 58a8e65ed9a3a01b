//! Costs the methods by which two sets of inputs can be joined.

use std::rc::Rc;

use cairn_sql_expr::Scalar;
use cairn_sql_types::batch::BATCH_ROWS;

use super::graph::{InputSet, is_subset, members};
use super::hash::{hash_join_cost, hash_key, nested_loop_cost};
use super::{Candidate, JoinPlanner, Method, Shape};
use crate::optimize::access::RequiredProperties;
use crate::optimize::access::index_union::equality_expr;
use crate::optimize::columns::{ColumnId, IdPlan};
use crate::optimize::cost::operators::{Cost, SPAN_REQUEST_COST, existence_cost};
use crate::optimize::cost::system_view::MAX_VIEW_LOOKUPS;
use crate::optimize::physical::Path;
use crate::optimize::rules::parameterized_join::Parameterized;
use crate::optimize::walk::any_operator;
use crate::plan::logical::Op as Logical;
use crate::plan::physical::JoinKind;
use crate::plan::physical::Op;

/// A lookup join with a residual condition reads all entries. Above this many, a semi-join may do
/// better to stop at the first match.
const MAX_SEMI_LOOKUP_ENTRIES: f64 = 10.0;
/// How many times cheaper its parameters must make an input. Otherwise little is gained, and much
/// is lost if the left side has more rows than estimated.
const MIN_PARAMETER_BENEFIT: f64 = 4.0;
/// Limit on the build side of a hash join that keeps the order. It cannot stop early if it spills.
const MAX_ORDERED_BUILD_ROWS: f64 = 50_000.0;
/// The part of its left rows that such a join must keep. Rarer matches may all come late.
const MIN_ORDERED_JOIN_FRACTION: f64 = 0.25;

impl JoinPlanner<'_> {
    /// Offers all ways to join two sets that already have candidates.
    pub(super) fn try_join(&mut self, left: InputSet, right: InputSet) {
        cairn_sql_types::interrupt::checkpoint();
        if !self.graph.can_join(left, right) {
            return;
        }
        let (on, filters) = self.graph.conditions_between(left, right);
        let (cheapest, inner) = (self.cheapest[&left].clone(), self.cheapest[&right].clone());
        self.try_methods(&cheapest, &inner, &on, false);
        if let Some(preferred) = self.preferred.get(&left).cloned() {
            self.try_methods(&preferred, &inner, &on, true);
        }
        if !right.is_power_of_two() {
            return;
        }
        let (set, n, rows) = (left | right, right.ilog2() as usize, self.rows(left | right));
        // With a single left row, the result has the order of the right side.
        if self.is_single_row(left)
            && let Some(required) = self.required_of(n, rows)
            && let Some(plan) = self.parameterized(n, &on, Some(&required))
            && plan.path.is_sorted_by(&required.order)
        {
            let cost = Cost::of(&plan.path.node).plus(cheapest.cost.total + SPAN_REQUEST_COST, 0.0);
            let shape = Shape::Join(Method::Parameterized(plan), cheapest, inner);
            self.offer(Candidate { set, rows, cost, shape }, true);
        }
        if self.graph.kind_of(right) == JoinKind::Semi
            && left.is_power_of_two()
            && filters.is_empty()
            && let Some(path) = self.reversed_semi_join(left.ilog2() as usize, n, &on)
        {
            self.offer(Candidate::built(set, rows, Rc::new(path.with_rows(rows))), false);
        }
    }

    pub(super) fn rows(&self, set: InputSet) -> f64 {
        self.cheapest.get(&set).map_or_else(|| self.cardinality.rows(set), |known| known.rows)
    }

    /// Returns true if a set of inputs certainly has at most one row.
    pub(super) fn is_single_row(&self, set: InputSet) -> bool {
        members(set).all(|n| self.inputs[n].properties.is_single_row())
    }

    fn try_methods(&mut self, left: &Rc<Candidate>, right: &Rc<Candidate>, on: &[usize], is_preferred: bool) {
        let (settings, kind, set) =
            (self.planner.cx.settings, self.graph.kind_of(right.set), left.set | right.set);
        let (rows, outer, inner) = (self.rows(set), (left.rows, left.cost), (right.rows, right.cost));
        let keeps_order = is_preferred && !self.required.order.is_empty();
        if keeps_order && kind == JoinKind::Full {
            return;
        }
        let offer = |joins: &mut Self, method, cost| {
            joins.offer(
                Candidate { set, rows, cost, shape: Shape::Join(method, left.clone(), right.clone()) },
                is_preferred,
            );
        };
        let separates = |a, b| is_subset(a, left.set) && is_subset(b, right.set);
        let has_key = on
            .iter()
            .filter_map(|n| self.graph.conditions[*n].operands)
            .any(|(a, b)| separates(a, b) || separates(b, a));
        if has_key && !keeps_order {
            offer(self, Method::Hash, hash_join_cost(settings, kind, outer, inner, rows));
            if matches!(kind, JoinKind::Left | JoinKind::Full) && !is_preferred {
                offer(self, Method::SwappedHash, hash_join_cost(settings, kind, inner, outer, rows));
            }
        }
        if has_key
            && keeps_order
            && self.fraction < 1.0
            && let Some(input) = self.hashable_input(right.set, on)
        {
            let cost = hash_join_cost(settings, kind, outer, inner, rows);
            if kind != JoinKind::Semi {
                if right.rows <= MAX_ORDERED_BUILD_ROWS
                    && rows >= MIN_ORDERED_JOIN_FRACTION * left.rows
                    && self.required.approximate_key().is_none()
                {
                    offer(self, Method::OrderedHash, cost);
                }
            // A sort above the join would make it lock rows that the limit does not need.
            } else if any_operator::<ColumnId>(input, |op| matches!(op, Logical::LockRows { .. })) {
                let startup = left.cost.startup + right.cost.startup;
                offer(self, Method::OrderedHash, Cost { startup, ..cost });
            }
        }
        // An estimate of few rows is no reason to compare all pairs. It saves little if it is
        // right, and takes quadratic time if it is wrong.
        // With many left rows, even one right row is worth hashing, for the runtime filter.
        let is_small = self.is_single_row(right.set) && (keeps_order || left.rows <= BATCH_ROWS as f64);
        if !has_key || !settings.enable_hashjoin || is_small {
            offer(self, Method::NestedLoop, nested_loop_cost(settings, outer, inner, on.len()));
        }
        if right.set.is_power_of_two() && kind != JoinKind::Full && !on.is_empty() {
            let fraction = if is_preferred { self.costed_fraction } else { 1.0 };
            if let Some((method, cost)) = self.best_probe(left, right.set.ilog2() as usize, on, fraction) {
                // Even the first row needs one complete probe.
                let each = cost / left.rows;
                offer(self, method, left.cost.plus(each, cost - each));
            }
        }
    }

    /// Returns the plan of `set` if that is one input, and all conditions `on` are hash keys.
    fn hashable_input(&self, set: InputSet, on: &[usize]) -> Option<&IdPlan> {
        let (cx, plan) = (self.planner.cx, &self.graph.inputs[set.ilog2() as usize].plan);
        let is_key = |n: &usize| hash_key(cx, &self.graph.conditions[*n].predicate, &plan.schema).is_some();
        (set.is_power_of_two() && on.iter().all(is_key)).then_some(plan)
    }

    /// Returns the cheapest method that reads only the matches of each left row from input `n`, and
    /// its cost for all left rows. The parent needs `fraction` of these.
    fn best_probe(
        &mut self,
        left: &Candidate,
        n: usize,
        on: &[usize],
        fraction: f64,
    ) -> Option<(Method, f64)> {
        let (planner, graph) = (self.planner, self.graph);
        let (input, full_cost) = (&graph.inputs[n], self.inputs[n].path.node.cost);
        let matches = if input.kind == JoinKind::Inner { self.rows(left.set | (1 << n)) } else { 0.0 };
        let tests_existence = matches!(input.kind, JoinKind::Semi | JoinKind::Anti);
        let lookup = self.lookups.entry((n, on.to_vec())).or_insert_with(|| {
            Some(planner.estimate_lookup(&input.plan, &graph.predicates(on))?.for_join(input.kind))
        });
        let is_enough =
            lookup.as_ref().is_some_and(|l| !tests_existence || l.entries <= MAX_SEMI_LOOKUP_ENTRIES);
        let lookup = lookup.as_ref().map(|lookup| (Method::Lookup, lookup.cost(left.rows, matches)));
        if is_enough {
            return lookup;
        }
        // A system view is in memory, so its lookups need no requests.
        if left.rows <= MAX_VIEW_LOOKUPS
            && matches!(self.inputs[n].path.node.op, Op::SystemScan { .. })
            && let Some(plan) = self.parameterized(n, on, None)
            && plan.path.node.cost < full_cost
        {
            let cost = left.rows * plan.path.node.cost;
            return Some((Method::Parameterized(plan), cost));
        }
        // Do not plan the input again if the requests alone cost more than the best plan so far.
        let best = self.cheapest.get(&(left.set | (1 << n))).map_or(f64::MAX, |best| best.cost.total);
        if left.rows * fraction * SPAN_REQUEST_COST > best
            || SPAN_REQUEST_COST * MIN_PARAMETER_BENEFIT > full_cost
        {
            return lookup;
        }
        let parameterized = self.parameterized(n, on, None).and_then(|plan| {
            let each = if tests_existence { existence_cost(&plan.path.node) } else { plan.path.node.cost };
            let is_safe =
                each * MIN_PARAMETER_BENEFIT < full_cost || self.is_single_row(left.set) && each < full_cost;
            is_safe.then_some((Method::Parameterized(plan), left.rows * (each + SPAN_REQUEST_COST)))
        });
        lookup.into_iter().chain(parameterized).min_by(|a, b| a.1.total_cmp(&b.1))
    }

    fn parameterized(
        &mut self,
        n: usize,
        on: &[usize],
        required: Option<&RequiredProperties>,
    ) -> Option<Rc<Parameterized>> {
        let (planner, graph, input) = (self.planner, self.graph, &self.graph.inputs[n]);
        let plan = || {
            let tests_existence = matches!(input.kind, JoinKind::Semi | JoinKind::Anti);
            let default = RequiredProperties::first_rows(tests_existence.then_some(1.0));
            planner
                .parameterize(&input.plan, &graph.predicates(on), required.unwrap_or(&default))
                .map(Rc::new)
        };
        self.parameterized.entry(((n, on.to_vec()), required.is_some())).or_insert_with(plan).clone()
    }

    /// Plans a semi-join of two inputs in reverse: finds the left rows for each distinct key of the
    /// right side. All conditions must be equalities.
    fn reversed_semi_join(&self, left: usize, right: usize, on: &[usize]) -> Option<Path> {
        let (planner, cx) = (self.planner, self.planner.cx);
        let (plan, source) = (&self.graph.inputs[left].plan, &self.inputs[right].path);
        let pairs = on.iter().map(|n| hash_key(cx, &self.graph.conditions[*n].predicate, &source.columns));
        let (left_keys, right_keys): (Vec<Scalar>, Vec<Scalar>) = pairs.collect::<Option<_>>()?;
        let groups = cx.group_count(&right_keys, source.node.rows);
        if on.is_empty() || groups > self.inputs[left].rows() {
            return None;
        }
        let name = |(n, key): (usize, &Scalar)| cx.new_column(&format!("key{n}"), key.ty());
        let ids: Vec<ColumnId> = right_keys.iter().enumerate().map(name).collect();
        let on = ids.iter().zip(left_keys).map(|(id, key)| equality_expr(cx.reference(*id), key));
        let on = on.collect::<Option<Vec<_>>>()?;
        let keys = || {
            planner
                .add_distinct(planner.project(Path::clone(source), &right_keys, &ids), &[])
                .with_rows(groups)
        };
        if planner.estimate_lookup(plan, &on).is_some() {
            return Some(planner.lookup_join(JoinKind::Inner, keys(), plan, &on));
        }
        let full_cost = self.inputs[left].path.node.cost;
        if groups * SPAN_REQUEST_COST > full_cost {
            return None;
        }
        let matches = planner.parameterize(plan, &on, &RequiredProperties::default())?;
        (matches.path.node.cost * MIN_PARAMETER_BENEFIT < full_cost)
            .then(|| planner.parameterized_join(JoinKind::Inner, keys(), &matches, None))
    }
}
