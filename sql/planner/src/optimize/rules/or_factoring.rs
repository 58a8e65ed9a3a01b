//! Extracts the conditions that all branches of an OR share: `(a AND b) OR (a AND c)` becomes
//! `a AND (b OR c)`. The common conditions can then be join keys or index conditions.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::access::{conjunction, conjuncts};
use crate::optimize::columns::Context;
use crate::optimize::properties::equality_operands;

/// Returns conjuncts that together are equivalent to `predicate`.
pub fn factor(cx: &Context<'_>, predicate: Scalar) -> Vec<Scalar> {
    let Scalar::Or(branches) = &predicate else { return vec![predicate] };
    let has_conjunction = branches.iter().any(|branch| matches!(branch, Scalar::And(_)));
    if !has_conjunction || !cx.is_enabled(OptimizerRule::OrFactoring) || predicate.is_volatile() {
        return vec![predicate];
    }
    let branches: Vec<Vec<Scalar>> = branches.iter().map(|branch| conjuncts(vec![branch.clone()])).collect();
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

fn contains(terms: &[Scalar], wanted: &Scalar) -> bool {
    terms.iter().any(|term| {
        let operands = equality_operands(term).zip(equality_operands(wanted));
        term.is_same(wanted) || operands.is_some_and(|((a, b), (c, d))| a.is_same(d) && b.is_same(c))
    })
}
