//! Proves that some conditions imply another (PostgreSQL's `predtest.c`). A query can use a partial
//! index if its conditions imply the index predicate.
//!
//! A condition "holds" if it is true, that is, neither false nor NULL. The prover is incomplete,
//! which is safe: a missed proof only means that an index is not used.

use cairn_sql_expr::func::Comparison;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::{Datum, TypeKind, compare};

use super::is_same_sort_key;

/// Returns true if `goal` holds whenever all `conditions` hold. Parameter values are treated as
/// unknown.
pub fn implies(conditions: &[Scalar], goal: &Scalar) -> bool {
    ImplicationProver { values: None }.implies(conditions, goal)
}

/// Like [`implies`], with known parameter values. The result is valid only for those values.
pub fn implies_with(values: Option<&EvalContext>, conditions: &[Scalar], goal: &Scalar) -> bool {
    ImplicationProver { values }.implies(conditions, goal)
}

struct ImplicationProver<'a> {
    values: Option<&'a EvalContext>,
}

/// A comparison between an expression and a constant.
struct ConstComparison<'s> {
    left: &'s Scalar,
    comparison: Comparison,
    value: Datum,
    kind: TypeKind,
}

impl ImplicationProver<'_> {
    fn implies(&self, conditions: &[Scalar], goal: &Scalar) -> bool {
        match goal {
            Scalar::Const { value: Datum::Bool(true), .. } => true,
            Scalar::And(items) => items.iter().all(|item| self.implies(conditions, item)),
            Scalar::Or(items) if items.iter().any(|item| self.implies(conditions, item)) => true,
            _ => conditions.iter().any(|condition| self.one_implies(condition, goal)),
        }
    }

    fn one_implies(&self, condition: &Scalar, goal: &Scalar) -> bool {
        match (condition, goal) {
            (_, Scalar::And(items)) => items.iter().all(|item| self.one_implies(condition, item)),
            (Scalar::Or(items), _) => items.iter().all(|item| self.one_implies(item, goal)),
            (Scalar::And(items), _) => items.iter().any(|item| self.one_implies(item, goal)),
            (_, Scalar::Or(items)) => items.iter().any(|item| self.one_implies(condition, item)),
            _ => condition.is_same(goal) || self.simple_implies(condition, goal),
        }
    }

    fn simple_implies(&self, condition: &Scalar, goal: &Scalar) -> bool {
        if let Scalar::Not(inner) = goal
            && let Scalar::IsNull(value) = &**inner
        {
            return implies_not_null(condition, value);
        }
        if let (Some((premise, is_true)), Some((goal_expr, should_be))) =
            (boolean_test(condition), boolean_test(goal))
        {
            return is_true == should_be && premise.is_same(goal_expr);
        }
        let Some(goal) = self.as_comparison(goal) else { return false };
        // Every value of the list must satisfy the goal.
        let one = |value: Datum, kind| goal.is_implied_by(Comparison::Eq, &value, kind);
        match condition {
            Scalar::InList { left, items, .. } if left.is_same(goal.left) => items.iter().all(|item| {
                self.value(item).is_some_and(|value| value.is_null() || one(value, item.ty().kind))
            }),
            Scalar::AnyArray { left, operator, array, all: false }
                if operator.comparison() == Some(Comparison::Eq) && left.is_same(goal.left) =>
            {
                let Some(Datum::Array(array)) = self.value(array) else { return false };
                array.items.iter().all(|item| item.is_null() || one(item.clone(), array.element))
            }
            condition => self.as_comparison(condition).is_some_and(|premise| {
                premise.left.is_same(goal.left)
                    && goal.is_implied_by(premise.comparison, &premise.value, premise.kind)
            }),
        }
    }

    fn value(&self, scalar: &Scalar) -> Option<Datum> {
        match scalar {
            Scalar::Const { value, .. } => Some(value.clone()),
            Scalar::Param { index, .. } => self.values?.params.get(*index).cloned(),
            _ => None,
        }
    }

    fn as_comparison<'s>(&self, scalar: &'s Scalar) -> Option<ConstComparison<'s>> {
        match scalar {
            // Comparison operators are strict, so NOT can be replaced with the negated operator.
            Scalar::Not(inner) => {
                let compared = self.as_comparison(inner)?;
                Some(ConstComparison { comparison: compared.comparison.negated(), ..compared })
            }
            Scalar::Call { function, args, .. } => {
                let (comparison, [a, b]) = (function.comparison()?, args.as_slice()) else { return None };
                let (left, comparison, value) = match (self.value(a), self.value(b)) {
                    (None, Some(value)) => (a, comparison, (value, b)),
                    (Some(value), None) => (b, comparison.commuted(), (value, a)),
                    _ => return None,
                };
                let (value, of) = value;
                (!value.is_null()).then(|| ConstComparison { left, comparison, value, kind: of.ty().kind })
            }
            _ => None,
        }
    }
}

impl ConstComparison<'_> {
    /// Returns true if `left premise value` implies this comparison.
    fn is_implied_by(&self, premise: Comparison, value: &Datum, kind: TypeKind) -> bool {
        use Comparison::{Eq, Ge, Gt, Le, Lt, Ne};
        let order = match (value.as_i64(), self.value.as_i64()) {
            (Some(a), Some(b)) => a.cmp(&b),
            _ if kind == self.kind => compare(value, &self.value, kind),
            _ => return false,
        };
        match (premise, self.comparison) {
            (Eq, goal) => goal.holds(order),
            (Ne, Ne) => order.is_eq(),
            (Lt, Lt | Le | Ne) | (Le, Le) => order.is_le(),
            (Le, Lt | Ne) => order.is_lt(),
            (Gt, Gt | Ge | Ne) | (Ge, Ge) => order.is_ge(),
            (Ge, Gt | Ne) => order.is_gt(),
            _ => false,
        }
    }
}

/// If a condition tests a boolean expression, returns that expression and the value that it must
/// have.
fn boolean_test(scalar: &Scalar) -> Option<(&Scalar, bool)> {
    match scalar {
        // This is IS TRUE. It must not appear under NOT, because its negation also holds for NULL.
        Scalar::Coalesce { args, .. } => match args.as_slice() {
            [value, Scalar::Const { value: Datum::Bool(false), .. }] => boolean_test(value),
            _ => None,
        },
        other => strict_boolean_test(other),
    }
}

/// Like [`boolean_test`], for conditions that are NULL whenever the boolean expression is NULL.
fn strict_boolean_test(scalar: &Scalar) -> Option<(&Scalar, bool)> {
    match scalar {
        Scalar::Column { .. } => Some((scalar, true)),
        Scalar::Not(inner) => strict_boolean_test(inner).map(|(value, is_true)| (value, !is_true)),
        Scalar::Call { function, args, .. } if function.comparison() == Some(Comparison::Eq) => {
            match args.as_slice() {
                [value, Scalar::Const { value: Datum::Bool(is_true), .. }]
                | [Scalar::Const { value: Datum::Bool(is_true), .. }, value] => {
                    strict_boolean_test(value).map(|(value, same)| (value, same == *is_true))
                }
                _ => None,
            }
        }
        _ => None,
    }
}

/// Returns true if a condition cannot hold when `value` is NULL.
fn implies_not_null(condition: &Scalar, value: &Scalar) -> bool {
    match condition {
        Scalar::Not(inner) => match &**inner {
            Scalar::IsNull(operand) => is_strict_in(operand, value),
            other => is_strict_in(other, value),
        },
        Scalar::InList { left, .. } | Scalar::AnyArray { left, all: false, .. } => is_strict_in(left, value),
        other => is_strict_in(other, value),
    }
}

/// Returns true if an expression is NULL whenever `value` is NULL.
fn is_strict_in(scalar: &Scalar, value: &Scalar) -> bool {
    match scalar {
        Scalar::Call { function, args, .. } if function.strict => {
            args.iter().any(|arg| is_strict_in(arg, value)) || scalar.is_same(value)
        }
        other => is_same_sort_key(other, value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_expr::func::{self, Builtin};
    use cairn_sql_types::Type;

    fn operator(comparison: Comparison, kind: TypeKind) -> &'static Builtin {
        func::register(&[]);
        func::comparison_operator(comparison, kind).unwrap()
    }

    fn column(kind: TypeKind) -> Scalar {
        Scalar::Column { index: 0, ty: Type::new(kind) }
    }

    fn compared(comparison: Comparison, value: i32) -> Scalar {
        let function = operator(comparison, TypeKind::Int4);
        let args = vec![column(TypeKind::Int4), Scalar::constant(Datum::Int4(value), TypeKind::Int4)];
        Scalar::Call { function, args, ty: TypeKind::Bool.into(), position: 0 }
    }

    /// For every pair of comparisons with small constants, the prover must agree with a brute-force
    /// check.
    #[test]
    fn comparison_implication_is_exact() {
        use Comparison::{Eq, Ge, Gt, Le, Lt, Ne};
        let all = [Eq, Ne, Lt, Le, Gt, Ge];
        for (premise, goal) in all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b))) {
            for (a, b) in (0..4).flat_map(|a| (0..4).map(move |b| (a, b))) {
                // Include values between the constants, because the prover does not assume that
                // integers are discrete.
                let values = (-4..=20).map(|v| f64::from(v) / 4.0);
                let holds = |c: Comparison, v: f64, limit: i32| c.holds(v.total_cmp(&f64::from(limit)));
                let follows = values.filter(|v| holds(premise, *v, a)).all(|v| holds(goal, v, b));
                let found = implies(&[compared(premise, a)], &compared(goal, b));
                assert_eq!(found, follows, "x {} {a} implies x {} {b}", premise.symbol(), goal.symbol());
            }
        }
    }

    #[test]
    fn in_lists_and_boolean_tests_imply() {
        let equals = operator(Comparison::Eq, TypeKind::Int4);
        let items = [2, 3].map(|v| Scalar::constant(Datum::Int4(v), TypeKind::Int4)).to_vec();
        let list = Scalar::InList { left: Box::new(column(TypeKind::Int4)), items, equals };
        assert!(implies(std::slice::from_ref(&list), &compared(Comparison::Gt, 1)));
        assert!(!implies(std::slice::from_ref(&list), &compared(Comparison::Gt, 2)));
        let not_null = Scalar::Not(Box::new(Scalar::IsNull(Box::new(column(TypeKind::Int4)))));
        assert!(implies(std::slice::from_ref(&list), &not_null));
        assert!(implies(&[compared(Comparison::Ne, 1)], &not_null));
        assert!(!implies(&[], &not_null));
        let flag = column(TypeKind::Bool);
        let equals = operator(Comparison::Eq, TypeKind::Bool);
        let is = |value: bool| Scalar::Call {
            function: equals,
            args: vec![flag.clone(), Scalar::constant(Datum::Bool(value), TypeKind::Bool)],
            ty: TypeKind::Bool.into(),
            position: 0,
        };
        assert!(implies(&[is(true)], &flag));
        assert!(implies(&[is(false)], &Scalar::Not(Box::new(flag.clone()))));
        assert!(!implies(&[is(false)], &flag));
        let is_true = |value: Scalar| Scalar::Coalesce {
            args: vec![value, Scalar::constant(Datum::Bool(false), TypeKind::Bool)],
            ty: TypeKind::Bool.into(),
        };
        let not = |value: Scalar| Scalar::Not(Box::new(value));
        assert!(implies(&[is_true(flag.clone())], &flag));
        assert!(implies(&[is_true(not(flag.clone()))], &not(flag.clone())));
        assert!(!implies(&[not(is_true(flag.clone()))], &not(flag.clone())), "IS NOT TRUE may be NULL");
        assert!(!implies(&[not(is_true(not(flag.clone())))], &flag), "IS NOT FALSE may be NULL");
        assert!(implies(&[Scalar::Or(vec![is(true), flag.clone()])], &flag));
        assert!(implies(&[Scalar::And(vec![compared(Comparison::Eq, 1), flag.clone()])], &is(true)));
    }
}
