//! Replaces an equality on `ctid` by equalities on the primary key that it stands for.
//!
//! Indexes, joins and partition pruning can use those like any others, and the rows that do not
//! match are assigned no `ctid` ([`cairn_sql_catalog::ctid`]).

use cairn_sql_catalog::ctid::CtidExpr;
use cairn_sql_catalog::tree::NO_POSITION;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Comparison, comparison_operator};
use cairn_sql_types::TypeKind;

/// Returns conjuncts that are true for the same rows as `predicates`.
pub fn expand(predicates: Vec<Scalar>) -> Vec<Scalar> {
    let has_ctid = |predicate: &Scalar| predicate.any(&mut |part| CtidExpr::of(part).is_some());
    if !predicates.iter().any(has_ctid) {
        return predicates;
    }
    predicates.into_iter().flat_map(conjuncts).collect()
}

fn conjuncts(predicate: Scalar) -> Vec<Scalar> {
    let expanded = match &predicate {
        Scalar::And(items) => Some(expand(items.clone())),
        Scalar::Or(items) => Some(any_of(items.iter().cloned().map(conjuncts).collect())),
        Scalar::InList { left, items, .. } => {
            items.iter().map(|item| key_equalities(left, item)).collect::<Option<_>>().map(any_of)
        }
        Scalar::Call { function, args, .. } if function.symbol == "=" && args.len() == 2 => {
            key_equalities(&args[0], &args[1]).or_else(|| key_equalities(&args[1], &args[0]))
        }
        _ => None,
    };
    expanded.unwrap_or_else(|| vec![predicate])
}

/// Returns the conjuncts of a disjunction, given those of each of its operands.
fn any_of(mut operands: Vec<Vec<Scalar>>) -> Vec<Scalar> {
    if operands.len() == 1 {
        return operands.remove(0);
    }
    let all_of = |mut items: Vec<Scalar>| if items.len() == 1 { items.remove(0) } else { Scalar::And(items) };
    vec![Scalar::Or(operands.into_iter().map(all_of).collect())]
}

/// Returns the conjuncts for `ctid = tid`, or `None` if the first operand is not a row's `ctid`.
fn key_equalities(ctid: &Scalar, tid: &Scalar) -> Option<Vec<Scalar>> {
    // On the nullable side of an outer join, `ctid` is wrapped in a CASE.
    if let Scalar::Case { whens, otherwise: None, .. } = ctid
        && let [(is_present, ctid)] = &whens[..]
    {
        let mut all = key_equalities(ctid, tid)?;
        all.push(is_present.clone());
        return Some(all);
    }
    let ctid = CtidExpr::of(ctid).filter(|_| !tid.is_volatile())?;
    let equality = |(index, value): (usize, &Scalar)| {
        Some(Scalar::Call {
            function: comparison_operator(Comparison::Eq, value.ty().kind)?,
            args: vec![value.clone(), ctid.key_value(tid, index)],
            ty: TypeKind::Bool.into(),
            position: NO_POSITION,
        })
    };
    ctid.key.iter().enumerate().map(equality).collect()
}
