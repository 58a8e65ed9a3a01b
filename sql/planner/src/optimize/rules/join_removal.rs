//! Removes a left join whose right side nobody reads, if it cannot duplicate left rows.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::columns::{ColumnSet, Context, IdPlan};
use crate::optimize::properties::Properties;
use crate::optimize::walk::has_effects;
use crate::plan::logical::Op;
use crate::plan::physical::JoinKind;

/// Returns true if `plan` is a join whose left input has the same rows in the `needed` columns.
pub fn is_removable(cx: &Context<'_>, plan: &IdPlan, needed: &ColumnSet) -> bool {
    let (Op::Join { kind: JoinKind::Left, right, on, .. }
    | Op::LateralJoin { kind: JoinKind::Left, right, on, .. }) = &plan.op
    else {
        return false;
    };
    cx.is_enabled(OptimizerRule::JoinRemoval)
        && !right.schema.iter().any(|id| needed.contains(id))
        && Properties::of(cx, right).is_unique_for(cx, &right.schema, on)
        && !has_effects(right)
        && !on.iter().any(Scalar::is_volatile)
}
