//! The join graph: a tree of joins, flattened into inputs and conditions.
//!
//! Inner joins can be reordered freely. The right side of a left, semi or anti join is a
//! *dependent* input: it is joined as a whole, on the right, to any set of inputs that includes
//! those that its conditions read. A security barrier, like any other operator, ends the graph.

use std::borrow::Cow;
use std::collections::BTreeMap;

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::columns::{ColumnId, Context, IdPlan};
use crate::optimize::properties::{equality_operands, plain_column};
use crate::plan::logical::Op;
use crate::plan::physical::JoinKind;

/// A set of inputs, with one bit for each.
pub type InputSet = u64;

pub struct JoinGraph<'p> {
    /// In the order of the query text.
    pub inputs: Vec<Input<'p>>,
    pub conditions: Vec<Condition>,
    input_of: BTreeMap<ColumnId, usize>,
}

pub struct Input<'p> {
    pub plan: Cow<'p, IdPlan>,
    /// `Inner`, or the kind of join of a dependent input. Never `Right`.
    pub kind: JoinKind,
    /// The inputs that must be joined before a dependent input.
    pub requires: InputSet,
}

pub struct Condition {
    pub predicate: Scalar,
    /// The inputs that must have been joined to evaluate it.
    pub inputs: InputSet,
    /// The dependent input to whose ON clause it belongs. `None` if it filters the joined rows.
    pub owner: Option<usize>,
    /// For an equality between different inputs, the inputs of each operand.
    pub operands: Option<(InputSet, InputSet)>,
    /// The operands, if they are columns of independent inputs. Such equalities are transitive.
    pub equivalence: Option<(ColumnId, ColumnId)>,
    /// The part of its selectivity that implied conditions on single inputs already account for.
    pub implied_selectivity: f64,
}

/// Returns true if the root of a plan is a join, possibly filtered, that can be part of a graph
/// with other joins.
pub fn is_reorderable(plan: &IdPlan) -> bool {
    match &plan.skip_plain_projections().op {
        Op::Join { kind, on, .. } => *kind != JoinKind::Full && !on.iter().any(Scalar::is_volatile),
        Op::Filter { input, predicates } => {
            is_reorderable(input) && !predicates.iter().any(Scalar::is_volatile)
        }
        _ => false,
    }
}

/// Returns the numbers of the inputs in a set.
pub fn members(mut set: InputSet) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let first = (set != 0).then(|| set.trailing_zeros() as usize)?;
        set &= set - 1;
        Some(first)
    })
}

pub fn is_subset(part: InputSet, whole: InputSet) -> bool {
    part & !whole == 0
}

impl<'p> JoinGraph<'p> {
    /// Flattens a join, or a filter for which [`is_reorderable`] holds.
    pub fn new(cx: &Context<'_>, plan: &'p IdPlan) -> JoinGraph<'p> {
        let mut graph = JoinGraph { inputs: Vec::new(), conditions: Vec::new(), input_of: BTreeMap::new() };
        let reorders = is_reorderable(plan) && cx.is_enabled(OptimizerRule::JoinOrder);
        graph.flatten(cx, plan, &mut if reorders { InputSet::BITS - 2 } else { 0 });
        graph
    }

    pub fn all(&self) -> InputSet {
        InputSet::MAX >> (InputSet::BITS as usize - self.inputs.len())
    }

    /// Returns the input that provides a column.
    pub fn input_of(&self, column: ColumnId) -> usize {
        self.input_of[&column]
    }

    /// Returns the inputs that an expression reads.
    pub fn inputs_of(&self, scalar: &Scalar) -> InputSet {
        let mut set = 0;
        scalar.for_each_column(&mut |id| set |= 1 << self.input_of(id));
        set
    }

    /// Returns the kind of join that has a set of inputs as its right side.
    pub fn kind_of(&self, set: InputSet) -> JoinKind {
        if set.is_power_of_two() { self.inputs[set.trailing_zeros() as usize].kind } else { JoinKind::Inner }
    }

    /// Returns true if two disjoint sets may be joined in this order.
    pub fn can_join(&self, left: InputSet, right: InputSet) -> bool {
        self.kind_of(left) == JoinKind::Inner
            && members(right).all(|n| is_subset(self.inputs[n].requires, left | right))
    }

    /// Returns true if a join of two sets has a condition that involves both.
    pub fn are_connected(&self, left: InputSet, right: InputSet) -> bool {
        self.conditions
            .iter()
            .any(|c| is_subset(c.inputs, left | right) && c.inputs & left != 0 && c.inputs & right != 0)
    }

    /// Returns the numbers of the conditions that a join of two sets evaluates: first its join
    /// conditions, and then those that filter its result. Omits equalities that the others imply.
    pub fn conditions_between(&self, left: InputSet, right: InputSet) -> (Vec<usize>, Vec<usize>) {
        let is_applied = |c: &Condition| c.is_applied_within(left) || c.is_applied_within(right);
        let mut equal = Equivalences::default();
        for (a, b) in self.conditions.iter().filter(|c| is_applied(c)).filter_map(|c| c.equivalence) {
            equal.add(a, b);
        }
        let is_new = |n: &usize| {
            let c = &self.conditions[*n];
            is_subset(c.inputs, left | right)
                && !is_applied(c)
                && c.equivalence.is_none_or(|(a, b)| equal.add(a, b))
        };
        let is_inner = self.kind_of(right) == JoinKind::Inner;
        (0..self.conditions.len())
            .filter(is_new)
            .partition(|n| is_inner || self.conditions[*n].owner.is_some())
    }

    pub fn predicates(&self, conditions: &[usize]) -> Vec<Scalar> {
        conditions.iter().map(|n| self.conditions[*n].predicate.clone()).collect()
    }

    /// Returns the classes of columns that are equal in the result of all joins.
    pub fn equivalences(&self) -> Equivalences {
        let mut equal = Equivalences::default();
        for (a, b) in self.conditions.iter().filter_map(|c| c.equivalence) {
            equal.add(a, b);
        }
        equal
    }

    /// Adds a condition that is evaluated once `inputs`, and the inputs that it reads, are joined.
    pub fn add_condition(
        &mut self,
        cx: &Context<'_>,
        predicate: Scalar,
        inputs: InputSet,
        owner: Option<usize>,
    ) {
        let inputs = inputs | self.inputs_of(&predicate);
        let sides = equality_operands(&predicate);
        let operands = sides.map(|(a, b)| (self.inputs_of(a), self.inputs_of(b)));
        let operands = operands.filter(|(a, b)| *a != 0 && *b != 0 && a & b == 0);
        let is_transitive =
            operands.is_some() && members(inputs).all(|n| self.inputs[n].kind == JoinKind::Inner);
        let equivalence =
            sides.filter(|_| is_transitive).and_then(|(a, b)| plain_column(cx, a).zip(plain_column(cx, b)));
        self.conditions.push(Condition {
            predicate,
            inputs,
            owner,
            operands,
            equivalence,
            implied_selectivity: 1.0,
        });
    }

    /// Adds the root join of a plan, and up to `budget` joins below it. Returns their inputs.
    fn flatten(&mut self, cx: &Context<'_>, plan: &'p IdPlan, budget: &mut u32) -> InputSet {
        let (set, predicates) = match &plan.skip_plain_projections().op {
            Op::Filter { input, predicates } => (self.flatten(cx, input, budget), predicates),
            Op::Join { kind: JoinKind::Inner, left, right, on } => {
                (self.add_side(cx, left, budget) | self.add_side(cx, right, budget), on)
            }
            Op::Join { kind, left, right, on } => {
                let left = self.add_side(cx, left, budget);
                let owner = self.add_input(right, *kind);
                let read = on.iter().fold(0, |set, predicate| set | self.inputs_of(predicate)) & left;
                let requires = if read == 0 { left } else { read };
                self.inputs[owner].requires = requires;
                on.iter()
                    .for_each(|p| self.add_condition(cx, p.clone(), requires | (1 << owner), Some(owner)));
                return left | (1 << owner);
            }
            _ => unreachable!("the plan is a join or a filter"),
        };
        for predicate in predicates {
            self.add_condition(
                cx,
                predicate.clone(),
                if predicate.is_row_independent() { set } else { 0 },
                None,
            );
        }
        set
    }

    fn add_side(&mut self, cx: &Context<'_>, plan: &'p IdPlan, budget: &mut u32) -> InputSet {
        if *budget == 0 || !is_reorderable(plan) {
            return 1 << self.add_input(plan, JoinKind::Inner);
        }
        *budget -= 1;
        self.flatten(cx, plan, budget)
    }

    fn add_input(&mut self, plan: &'p IdPlan, kind: JoinKind) -> usize {
        let number = self.inputs.len();
        self.input_of.extend(plan.schema.iter().map(|id| (*id, number)));
        self.inputs.push(Input { plan: Cow::Borrowed(plan), kind, requires: 0 });
        number
    }
}

impl Condition {
    /// Returns true if every plan for a set of inputs enforces the condition.
    pub fn is_applied_within(&self, set: InputSet) -> bool {
        is_subset(self.inputs, set) && !set.is_power_of_two()
    }
}

/// Classes of equal columns, as pairs of a column and the representative of its class.
#[derive(Default)]
pub struct Equivalences(Vec<(ColumnId, ColumnId)>);

impl Equivalences {
    /// Records that two columns are equal. Returns false if that was already known.
    pub fn add(&mut self, a: ColumnId, b: ColumnId) -> bool {
        let [kept, merged] = [a, b].map(|id| {
            self.representative(id).unwrap_or_else(|| {
                self.0.push((id, id));
                id
            })
        });
        self.0.iter_mut().filter(|(_, class)| *class == merged).for_each(|(_, class)| *class = kept);
        kept != merged
    }

    /// Returns all columns that are equal to some other column.
    pub fn columns(&self) -> impl Iterator<Item = ColumnId> {
        self.0.iter().map(|(id, _)| *id)
    }

    /// Returns the other columns in a column's class.
    pub fn equal_to(&self, id: ColumnId) -> impl Iterator<Item = ColumnId> {
        let wanted = self.representative(id);
        self.0
            .iter()
            .filter(move |(other, class)| Some(*class) == wanted && *other != id)
            .map(|(other, _)| *other)
    }

    fn representative(&self, id: ColumnId) -> Option<ColumnId> {
        self.0.iter().find(|(column, _)| *column == id).map(|(_, class)| *class)
    }
}
