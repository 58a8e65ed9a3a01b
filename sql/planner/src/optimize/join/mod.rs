//! Join planning: chooses the order and the methods of a tree of joins together, by cost.
//!
//! The tree is flattened into a [`graph`], and each input is planned. The [`search`] then combines
//! sets of inputs, and [`methods`] costs each combination. Candidates hold only estimates;
//! operators are built for the winner alone.
//!
//! Each set keeps two candidates: the cheapest for all rows, and the cheapest for what the parent
//! requires, which is an order, a few first rows, or both.

mod cardinality;
pub(crate) mod graph;
pub(crate) mod hash;
pub(crate) mod lookup;
mod methods;
mod search;

use std::collections::BTreeMap;
use std::rc::Rc;

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_types::batch::BATCH_ROWS;
use cardinality::JoinCardinality;
use graph::{InputSet, JoinGraph};
use lookup::Lookup;

use super::access::RequiredProperties;
use super::columns::{ColumnId, IdPlan, columns_of, reads_only};
use super::cost::operators::{Cost, hedged_cost, limit_fraction, sort_cost};
use super::physical::{Path, PhysicalPlanner};
use super::properties::{Properties, plain_column};
use super::rules::implied_conditions;
use super::rules::parameterized_join::Parameterized;
use crate::plan::logical::Op;
use crate::plan::physical::JoinKind;

/// How many times more rows than estimated a plan is assumed to read before it reaches a limit, if
/// its joins discard rows. The matches may be rarer than estimated, or come late in the order.
const EARLY_STOP_MARGIN: f64 = 2.0;

/// An input number, and the numbers of the conditions by which it is joined.
type ProbeKey = (usize, Vec<usize>);

struct JoinPlanner<'a> {
    planner: &'a PhysicalPlanner<'a>,
    graph: &'a JoinGraph<'a>,
    required: &'a RequiredProperties,
    inputs: Vec<PlannedInput>,
    cardinality: JoinCardinality,
    /// The fraction of the result that the parent is expected to read.
    fraction: f64,
    /// `fraction` with a margin for wrong estimates, by which candidates are compared.
    costed_fraction: f64,
    /// The cheapest candidate for all rows of each set.
    cheapest: BTreeMap<InputSet, Rc<Candidate>>,
    /// The candidate for each set that has the required order and is cheapest up to the limit.
    preferred: BTreeMap<InputSet, Rc<Candidate>>,
    lookups: BTreeMap<ProbeKey, Option<Lookup>>,
    /// The flag is set for a plan in the required order.
    parameterized: BTreeMap<(ProbeKey, bool), Option<Rc<Parameterized>>>,
}

struct PlannedInput {
    /// The cheapest plan for all rows.
    path: Rc<Path>,
    properties: Properties,
}

impl PlannedInput {
    fn rows(&self) -> f64 {
        self.path.node.rows.max(1.0)
    }
}

/// A way to join a set of inputs.
struct Candidate {
    set: InputSet,
    rows: f64,
    cost: Cost,
    shape: Shape,
}

enum Shape {
    Built(Rc<Path>),
    Join(Method, Rc<Candidate>, Rc<Candidate>),
}

enum Method {
    Hash,
    /// An outer hash join that hashes its left side.
    SwappedHash,
    /// A hash join that keeps the order of its left side.
    OrderedHash,
    NestedLoop,
    Lookup,
    Parameterized(Rc<Parameterized>),
}

impl Candidate {
    fn built(set: InputSet, rows: f64, path: Rc<Path>) -> Candidate {
        Candidate { set, rows, cost: Cost::of(&path.node), shape: Shape::Built(path) }
    }
}

impl PhysicalPlanner<'_> {
    /// Plans a join together with the joins below it.
    pub fn join(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        let mut graph = JoinGraph::new(self.cx, plan);
        implied_conditions::add(self.cx, &mut graph);
        let mut joins = JoinPlanner::new(self, &graph, required);
        joins.search();
        let (winner, has_order) = joins.winner();
        let path = joins.build(winner, &plan.schema);
        if has_order && !required.order.is_empty() { path.with_order(&required.order) } else { path }
    }

    /// Drops the columns that are not `needed`, if there are enough rows for that to pay off.
    pub fn narrow(&self, path: Path, needed: &[ColumnId]) -> Path {
        let kept: Vec<ColumnId> = path.columns.iter().copied().filter(|id| needed.contains(id)).collect();
        if path.node.rows > BATCH_ROWS as f64 { self.select(path, &kept) } else { path }
    }
}

impl<'a> JoinPlanner<'a> {
    fn new(
        planner: &'a PhysicalPlanner<'a>,
        graph: &'a JoinGraph<'a>,
        required: &'a RequiredProperties,
    ) -> JoinPlanner<'a> {
        let plan_input = |input: &graph::Input<'_>| PlannedInput {
            path: Rc::new(planner.build(&input.plan, &RequiredProperties::default())),
            properties: Properties::of(planner.cx, &input.plan),
        };
        let inputs: Vec<PlannedInput> = graph.inputs.iter().map(plan_input).collect();
        let cardinality = JoinCardinality::new(planner.cx, graph, &inputs);
        let fraction = limit_fraction(required.limit, cardinality.rows(graph.all()));
        let discards_rows =
            graph.conditions.iter().any(|c| c.owner.is_none_or(|n| graph.inputs[n].kind != JoinKind::Left));
        let mut joins = JoinPlanner {
            fraction,
            costed_fraction: if discards_rows { (fraction * EARLY_STOP_MARGIN).min(1.0) } else { fraction },
            planner,
            graph,
            required,
            inputs,
            cardinality,
            cheapest: BTreeMap::new(),
            preferred: BTreeMap::new(),
            lookups: BTreeMap::new(),
            parameterized: BTreeMap::new(),
        };
        (0..graph.inputs.len()).for_each(|n| joins.add_input(n));
        joins
    }

    fn add_input(&mut self, n: usize) {
        let rows = self.inputs[n].rows();
        self.offer(Candidate::built(1 << n, rows, self.inputs[n].path.clone()), false);
        let Some(required) = self.required_of(n, rows) else { return };
        let plan = &self.graph.inputs[n].plan;
        let path = if is_fence(plan) {
            Path::clone(&self.inputs[n].path)
        } else {
            self.planner.build(plan, &required)
        };
        // Sorting before the joins pays off if a limit then stops them early.
        if path.is_sorted_by(&required.order) || self.fraction < 1.0 {
            self.offer(
                Candidate::built(1 << n, rows, Rc::new(self.planner.enforce_order(path, &required))),
                true,
            );
        }
    }

    /// Returns what input `n`, with `rows` rows, must provide to determine the order of the result.
    /// Returns `None` if it cannot, or if the parent needs all rows in any order.
    fn required_of(&self, n: usize, rows: f64) -> Option<RequiredProperties> {
        let (cx, input) = (self.planner.cx, &self.graph.inputs[n]);
        let is_useful = self.fraction < 1.0 || !self.required.order.is_empty();
        if !is_useful || input.kind != JoinKind::Inner || !self.planner.may_try(OptimizerRule::JoinOrder) {
            return None;
        }
        let mut order = self.required.order.clone();
        for part in order.iter_mut().filter(|part| !reads_only(&part.key, &input.plan.schema)) {
            let equivalences = self.graph.equivalences();
            let mut equal = equivalences.equal_to(plain_column(cx, &part.key)?);
            part.key = cx.reference(equal.find(|id| self.graph.input_of(*id) == n)?);
        }
        Some(RequiredProperties::sorted(order, self.required.limit.map(|_| (rows * self.fraction).max(1.0))))
    }

    /// Records a candidate, unless its set has one that is at least as cheap.
    fn offer(&mut self, candidate: Candidate, is_preferred: bool) {
        let (best, fraction) = if is_preferred {
            (&mut self.preferred, self.costed_fraction)
        } else {
            (&mut self.cheapest, 1.0)
        };
        // The margin keeps rounding errors from deciding between equivalent plans.
        let cost = candidate.cost.for_fraction(fraction) + 1e-6;
        if best.get(&candidate.set).is_none_or(|best| cost < best.cost.for_fraction(fraction)) {
            best.insert(candidate.set, Rc::new(candidate));
        }
    }

    /// Returns the best candidate for all inputs, and whether it has the required order.
    fn winner(&self) -> (&Candidate, bool) {
        let cheapest = &self.cheapest[&self.graph.all()];
        match self.preferred.get(&self.graph.all()) {
            Some(preferred)
                if self.final_cost(preferred, true) <= self.final_cost(cheapest, false)
                    && !self.is_too_risky(preferred, cheapest) =>
            {
                (preferred, true)
            }
            _ => (cheapest, false),
        }
    }

    /// Returns whether a plan that relies on stopping early can lose a greater factor against
    /// `safe`, if no row passes the conditions, than it can gain if its first rows pass.
    fn is_too_risky(&self, early: &Candidate, safe: &Candidate) -> bool {
        let safe = self.final_cost(safe, false);
        self.is_gamble() && early.cost.total * early.cost.startup > safe * safe
    }

    /// Returns true if stopping early relies on where the matches are in the order. Users of a
    /// vector index expect it to be used, and accept a long search for rare matches.
    fn is_gamble(&self) -> bool {
        self.costed_fraction > self.fraction && self.required.approximate_key().is_none()
    }

    fn final_cost(&self, candidate: &Candidate, has_order: bool) -> f64 {
        match has_order || self.required.order.is_empty() {
            true if self.is_gamble() => {
                hedged_cost(candidate.cost.for_fraction(self.costed_fraction), candidate.cost.total)
            }
            true => candidate.cost.for_fraction(self.costed_fraction),
            false => candidate.cost.total + sort_cost(candidate.rows, self.required.limit),
        }
    }

    /// Builds the operators of a candidate. `output` lists the columns that the parent reads.
    fn build(&self, candidate: &Candidate, output: &[ColumnId]) -> Path {
        let (method, left, right) = match &candidate.shape {
            Shape::Built(path) => return Path::clone(path),
            Shape::Join(method, left, right) => (method, left, right),
        };
        let (planner, graph, rows) = (self.planner, self.graph, candidate.rows);
        let side = |side: &Candidate| {
            let pending = graph.conditions.iter().filter(|c| !c.is_applied_within(side.set));
            let mut needed = output.to_vec();
            needed.extend(columns_of(pending.map(|c| &c.predicate)));
            planner.narrow(self.build(side, output), &needed)
        };
        let (on, filters) = graph.conditions_between(left.set, right.set);
        let (kind, on, left) = (graph.kind_of(right.set), graph.predicates(&on), side(left));
        let mut path = match method {
            Method::Hash => planner.hash_join(kind, left, side(right), &on, rows),
            Method::SwappedHash => {
                let kind = if kind == JoinKind::Left { JoinKind::Right } else { kind };
                planner.hash_join(kind, side(right), left, &on, rows)
            }
            Method::OrderedHash => planner.ordered_hash_join(kind, left, side(right), &on, rows),
            Method::NestedLoop => planner.nested_loop_join(kind, left, side(right), &on),
            Method::Lookup => {
                planner.lookup_join(kind, left, &graph.inputs[right.set.ilog2() as usize].plan, &on)
            }
            Method::Parameterized(probe) => {
                let all = &*self.inputs[right.set.ilog2() as usize].path;
                let hashed = matches!(kind, JoinKind::Semi | JoinKind::Anti)
                    .then(|| planner.hashed_keys(left.node.rows, (probe, all), &on));
                planner.parameterized_join(kind, left, probe, hashed.flatten())
            }
        };
        (path.node.rows, path.node.cost) = (rows, candidate.cost.total);
        planner.add_filter(path, &graph.predicates(&filters)).with_rows(rows)
    }
}

/// Returns true if neither predicates nor a required order can enter a plan, so that planning it
/// again gains nothing.
pub fn is_fence(plan: &IdPlan) -> bool {
    match &plan.op {
        Op::Project { input, .. } | Op::Filter { input, .. } | Op::Barrier { input } => is_fence(input),
        op => matches!(
            op,
            Op::Limit { .. }
                | Op::Recursive { .. }
                | Op::CteScan { .. }
                | Op::FunctionScan { .. }
                | Op::Values { .. }
        ),
    }
}

/// Returns the columns of the right side that a join outputs.
fn appended_columns(kind: JoinKind, right: &[ColumnId]) -> &[ColumnId] {
    if matches!(kind, JoinKind::Semi | JoinKind::Anti) { &[] } else { right }
}
