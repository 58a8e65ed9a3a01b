//! Extracts the conditions that all branches of an OR share: `(a AND b) OR (a AND c)` becomes
//! `a AND (b OR c)`. The common conditions can then be join keys or index conditions.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::access::index_union::equality_expr;
use crate::optimize::access::{conjunction, conjuncts};
use crate::optimize::columns::Context;
use crate::optimize::properties::equality_operands;

/// Limits the comparisons of parameters, which the plan cache repeats for each execution.
const MAX_COMPARED_BRANCHES: usize = 16;

/// Returns conjuncts that together are equivalent to `predicate`.
pub fn factor(cx: &Context<'_>, predicate: Scalar) -> Vec<Scalar> {
    let Scalar::Or(branches) = &predicate else { return vec![predicate] };
    let has_conjunction = branches.iter().any(|branch| matches!(branch, Scalar::And(_)));
    if !has_conjunction || !cx.is_enabled(OptimizerRule::OrFactoring) || predicate.is_volatile() {
        return vec![predicate];
    }
    let branches: Vec<Vec<Scalar>> = branches.iter().map(|branch| conjuncts(vec![branch.clone()])).collect();
    let compares_values = branches.len() <= MAX_COMPARED_BRANCHES;
    let contains = |terms: &[Scalar], wanted: &Scalar| {
        terms.iter().any(|term| is_same_term(term, wanted))
            || compares_values && terms.iter().any(|term| has_equal_parameter(cx, term, wanted))
    };
    let is_common = |term: &&Scalar| branches[1..].iter().all(|branch| contains(branch, term));
    let mut common: Vec<Scalar> = branches[0].iter().filter(is_common).cloned().collect();
    if common.is_empty() {
        return vec![predicate];
    }
    // If nothing remains of a branch, the common conditions imply the whole OR.
    let rest = |branch: Vec<Scalar>| {
        conjunction(branch.into_iter().filter(|term| !contains(&common, term)).collect())
    };
    let rest: Option<Vec<Scalar>> = branches.into_iter().map(rest).collect();
    common.extend(rest.map(Scalar::Or));
    common
}

fn is_same_term(term: &Scalar, other: &Scalar) -> bool {
    let operands = equality_operands(term).zip(equality_operands(other));
    term.is_same(other) || operands.is_some_and(|((a, b), (c, d))| a.is_same(d) && b.is_same(c))
}

/// Returns true for `x = $1` and `x = $2` if the values are equal. Drivers and the plan cache give
/// each occurrence of a value its own parameter.
fn has_equal_parameter(cx: &Context<'_>, term: &Scalar, other: &Scalar) -> bool {
    let Some(((a, first), (b, second))) = equality_operands(term).zip(equality_operands(other)) else {
        return false;
    };
    a.is_same(b)
        && matches!((first, second), (Scalar::Param { ty: s, .. }, Scalar::Param { ty: t, .. }) if s == t)
        && equality_expr(first.clone(), second.clone())
            .is_some_and(|equal| cx.settings.assume_condition(&equal) == Some(Some(true)))
}
