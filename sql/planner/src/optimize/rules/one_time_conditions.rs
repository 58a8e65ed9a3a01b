//! Makes the conditions that read no column protect the operands of other conditions.
//!
//! PostgreSQL tests such conditions first, as a one-time filter, so `a = 8 / $1 AND $1 <> 0` never
//! divides by zero. Here the operand may become a search key, or move to another side of a join. It
//! therefore takes the test along: `a = CASE WHEN $1 <> 0 THEN 8 / $1 END`.

use cairn_sql_expr::Scalar;

use crate::optimize::access::{conjunction, is_scan_constant};

/// Guards the constant operands that can fail in the comparisons of a conjunction.
pub fn guard_operands(predicates: &mut [Scalar]) {
    // An outer reference would make further conditions correlated, and so prevent decorrelation.
    let is_one_time = |test: &&Scalar| {
        is_scan_constant(test)
            && !test.any(&mut |part| matches!(part, Scalar::Routine { .. } | Scalar::Outer { .. }))
    };
    let Some(test) = conjunction(predicates.iter().filter(is_one_time).cloned().collect()) else { return };
    for predicate in predicates.iter_mut().filter(|predicate| !predicate.is_row_independent()) {
        guard_in(predicate, &test);
    }
}

fn guard_in(predicate: &mut Scalar, test: &Scalar) {
    let operands: &mut [Scalar] = match predicate {
        Scalar::And(items) | Scalar::Or(items) => {
            items.iter_mut().for_each(|item| guard_in(item, test));
            return;
        }
        Scalar::Call { function, args, .. } if function.comparison().is_some() => args.as_mut_slice(),
        Scalar::InList { items, .. } => items.as_mut_slice(),
        Scalar::AnyArray { array, .. } => std::slice::from_mut(&mut **array),
        _ => return,
    };
    let mut can_fail =
        |part: &Scalar| matches!(part, Scalar::Call { function, .. } if !function.is_infallible);
    for operand in operands {
        // Pushdown can visit a predicate several times.
        let is_guarded = matches!(&*operand, Scalar::Case { otherwise: None, .. });
        if !is_guarded && is_scan_constant(operand) && operand.any(&mut can_fail) {
            let whens = vec![(test.clone(), operand.clone())];
            *operand = Scalar::Case { whens, otherwise: None, ty: operand.ty() };
        }
    }
}
