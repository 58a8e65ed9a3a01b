//! Converts top-level EXISTS and IN predicates into semi-joins, and NOT EXISTS into anti-joins.
//!
//! NOT IN remains an `Apply`. A NULL among the subquery's rows makes its result NULL, which no join
//! type expresses.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Comparison, ROWS_EQUAL, comparison_operator};
use cairn_sql_types::{Datum, Type, TypeKind};

use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::JoinKind;

type Slots = Vec<(usize, Scalar)>;
type ApplyParts = (Plan, Plan, Slots, Subquery, Vec<Scalar>);

/// Converts an `Apply` into a join if one of `predicates` is its result or the negation of it.
/// Returns the new plan, which has the Apply's `schema`, and the remaining predicates. If the
/// conversion is not possible, returns the arguments unchanged as the error.
pub fn convert(
    input: Plan,
    subplan: Plan,
    slots: Slots,
    kind: Subquery,
    mut predicates: Vec<Scalar>,
    schema: &[OutputColumn],
) -> Result<(Plan, Vec<Scalar>), Box<ApplyParts>> {
    let result = input.schema.len();
    let is_result = |s: &Scalar| matches!(s, Scalar::Column { index, .. } if *index == result);
    let found = predicates.iter().position(|p| match p {
        Scalar::Not(inner) => is_result(inner),
        p => is_result(p),
    });
    let Some(n) = found else { return Err(Box::new((input, subplan, slots, kind, predicates))) };
    let negated = matches!(predicates[n], Scalar::Not(_));
    let join = match (&kind, negated) {
        (Subquery::Exists, false) | (Subquery::Quantified { all: false, .. }, false) => JoinKind::Semi,
        (Subquery::Exists, true) => JoinKind::Anti,
        _ => return Err(Box::new((input, subplan, slots, kind, predicates))),
    };
    let Some((right, on)) = decorrelate(&subplan, &slots, &kind, result) else {
        return Err(Box::new((input, subplan, slots, kind, predicates)));
    };
    predicates.remove(n);
    let input_schema = input.schema.clone();
    let mut exprs: Vec<Scalar> =
        input_schema.iter().enumerate().map(|(index, c)| Scalar::Column { index, ty: c.ty }).collect();
    exprs.push(Scalar::constant(Datum::Bool(!negated), TypeKind::Bool));
    let op = Op::Join { kind: join, left: Box::new(input), right: Box::new(right), on };
    let joined = Plan { op, schema: input_schema };
    let plan = Plan { op: Op::Project { input: Box::new(joined), exprs }, schema: schema.to_vec() };
    Ok((plan, predicates))
}

/// Removes the outer references from a subplan. Returns the uncorrelated plan and the join
/// conditions, which are evaluated on the outer row followed by the subplan's row.
fn decorrelate(subplan: &Plan, slots: &Slots, kind: &Subquery, width: usize) -> Option<(Plan, Vec<Scalar>)> {
    let (mut plan, value) = match &subplan.op {
        Op::Project { input, exprs } => (&**input, exprs.first().cloned()),
        _ => (subplan, subplan.schema.first().map(|c| Scalar::Column { index: 0, ty: c.ty })),
    };
    // The order of the subquery's rows does not matter.
    if let Op::Sort { input, .. } = &plan.op {
        plan = input;
    }
    let (source, predicates) = match &plan.op {
        Op::Filter { input, predicates } => (&**input, predicates.clone()),
        _ => (plan, Vec::new()),
    };
    let is_correlated = |s: &Scalar| {
        s.any(&mut |s| matches!(s, Scalar::Outer { slot, .. } if slots.iter().any(|(n, _)| n == slot)))
    };
    let volatile = |s: &Scalar| s.is_volatile();
    if uses_slots(source, slots) || predicates.iter().any(volatile) || value.as_ref().is_some_and(volatile) {
        return None;
    }
    let (correlated, plain): (Vec<Scalar>, Vec<Scalar>) =
        predicates.into_iter().partition(|p| is_correlated(p));
    let to_join_expr = |mut s: Scalar| {
        s.map_columns(&mut |i| i + width);
        replace_slots(&mut s, slots);
        s
    };
    let mut on: Vec<Scalar> = correlated.into_iter().map(to_join_expr).collect();
    if let Subquery::Quantified { left, operator, .. } = kind {
        let compared = |function, left: &Scalar, right: Scalar| Scalar::Call {
            function,
            args: vec![left.clone(), right],
            ty: Type::new(TypeKind::Bool),
            position: usize::MAX,
        };
        match (left, to_join_expr(value?)) {
            (Scalar::Call { args: left, .. }, Scalar::Call { args: right, .. })
                if std::ptr::eq(*operator, &ROWS_EQUAL) =>
            {
                for (left, right) in left.iter().zip(right) {
                    on.push(compared(comparison_operator(Comparison::Eq, right.ty().kind)?, left, right));
                }
            }
            (left, right) => on.push(compared(operator, left, right)),
        }
    }
    Some((source.clone().filter(plain), on))
}

fn replace_slots(scalar: &mut Scalar, slots: &Slots) {
    if let Scalar::Outer { slot, ty } = scalar
        && let Some((_, value)) = slots.iter().find(|(n, _)| n == slot)
    {
        *scalar = value.clone().retyped(*ty);
        return;
    }
    for child in scalar.children_mut() {
        replace_slots(child, slots);
    }
}

/// Returns true if a plan reads any of the slots.
pub fn uses_slots(plan: &Plan, slots: &[(usize, Scalar)]) -> bool {
    let mut found = false;
    crate::optimize::walk::for_each_scalar(plan, &mut |s| {
        found |=
            s.any(&mut |s| matches!(s, Scalar::Outer { slot, .. } if slots.iter().any(|(n, _)| n == slot)));
    });
    found
}
