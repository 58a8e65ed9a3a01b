//! Rule: whether conditions that hold for a row say that another one does. A partial index has all rows that a query wants
//! where the query's conditions imply its predicate.
//!
//! "Holds" means that it is true, neither false nor NULL. What is not found here is only an index that is not used.

use super::access::is_same;
use crate::expr::{EvalContext, Scalar};
use crate::func::Comparison;
use crate::types::{Datum, TypeKind, compare};

/// Whether `wanted` holds wherever all of `conditions` do. Parameters count as unknown.
pub fn implies(conditions: &[Scalar], wanted: &Scalar) -> bool {
    Known { values: None }.implies(conditions, wanted)
}

/// The same with known values of parameters: then the answer is good for these alone.
pub fn implies_with(values: Option<&EvalContext>, conditions: &[Scalar], wanted: &Scalar) -> bool {
    Known { values }.implies(conditions, wanted)
}

struct Known<'a> {
    values: Option<&'a EvalContext>,
}

/// An expression compared with a constant.
struct Compared<'s> {
    left: &'s Scalar,
    comparison: Comparison,
    value: Datum,
    kind: TypeKind,
}

impl Known<'_> {
    fn implies(&self, conditions: &[Scalar], wanted: &Scalar) -> bool {
        match wanted {
            Scalar::Const { value: Datum::Bool(true), .. } => true,
            Scalar::And(items) => items.iter().all(|item| self.implies(conditions, item)),
            Scalar::Or(items) if items.iter().any(|item| self.implies(conditions, item)) => true,
            _ => conditions.iter().any(|condition| self.one_implies(condition, wanted)),
        }
    }

    fn one_implies(&self, condition: &Scalar, wanted: &Scalar) -> bool {
        match (condition, wanted) {
            (_, Scalar::And(items)) => items.iter().all(|item| self.one_implies(condition, item)),
            (Scalar::Or(items), _) => items.iter().all(|item| self.one_implies(item, wanted)),
            (Scalar::And(items), _) => items.iter().any(|item| self.one_implies(item, wanted)),
            (_, Scalar::Or(items)) => items.iter().any(|item| self.one_implies(condition, item)),
            _ => condition.same(wanted) || self.simple_implies(condition, wanted),
        }
    }

    fn simple_implies(&self, condition: &Scalar, wanted: &Scalar) -> bool {
        if let Scalar::Not(inner) = wanted
            && let Scalar::IsNull(value) = &**inner
        {
            return has_value(condition, value);
        }
        if let (Some((known, is_true)), Some((asked, should_be))) = (truth(condition), truth(wanted)) {
            return is_true == should_be && known.same(asked);
        }
        let Some(wanted) = self.compared(wanted) else { return false };
        // Each of a list's values has to do.
        let one = |value: Datum, kind| wanted.holds_for(Comparison::Eq, &value, kind);
        match condition {
            Scalar::InList { left, items, .. } if left.same(wanted.left) => items.iter().all(|item| {
                self.value(item).is_some_and(|value| value.is_null() || one(value, item.ty().kind))
            }),
            Scalar::AnyArray { left, operator, array, all: false }
                if operator.comparison() == Some(Comparison::Eq) && left.same(wanted.left) =>
            {
                let Some(Datum::Array(array)) = self.value(array) else { return false };
                array.items.iter().all(|item| item.is_null() || one(item.clone(), array.element))
            }
            condition => self.compared(condition).is_some_and(|known| {
                known.left.same(wanted.left) && wanted.holds_for(known.comparison, &known.value, known.kind)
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

    fn compared<'s>(&self, scalar: &'s Scalar) -> Option<Compared<'s>> {
        match scalar {
            // Operators are strict: one is false where its negation is true.
            Scalar::Not(inner) => {
                let compared = self.compared(inner)?;
                Some(Compared { comparison: compared.comparison.negated(), ..compared })
            }
            Scalar::Call { function, args, .. } => {
                let (comparison, [a, b]) = (function.comparison()?, args.as_slice()) else { return None };
                let (left, comparison, value) = match (self.value(a), self.value(b)) {
                    (None, Some(value)) => (a, comparison, (value, b)),
                    (Some(value), None) => (b, comparison.commuted(), (value, a)),
                    _ => return None,
                };
                let (value, of) = value;
                (!value.is_null()).then(|| Compared { left, comparison, value, kind: of.ty().kind })
            }
            _ => None,
        }
    }
}

impl Compared<'_> {
    /// Whether this holds for every value of the left side that compares so with another constant.
    fn holds_for(&self, known: Comparison, value: &Datum, kind: TypeKind) -> bool {
        use Comparison::{Eq, Ge, Gt, Le, Lt, Ne};
        let order = match (value.as_i64(), self.value.as_i64()) {
            (Some(a), Some(b)) => a.cmp(&b),
            _ if kind == self.kind => compare(value, &self.value, kind),
            _ => return false,
        };
        match (known, self.comparison) {
            (Eq, wanted) => wanted.holds(order),
            (Ne, Ne) => order.is_eq(),
            (Lt, Lt | Le | Ne) | (Le, Le) => order.is_le(),
            (Le, Lt | Ne) => order.is_lt(),
            (Gt, Gt | Ge | Ne) | (Ge, Ge) => order.is_ge(),
            (Ge, Gt | Ne) => order.is_gt(),
            _ => false,
        }
    }
}

/// What a condition says of a truth value.
fn truth(scalar: &Scalar) -> Option<(&Scalar, bool)> {
    match scalar {
        // IS TRUE. Its negation says nothing: that holds for NULL, too.
        Scalar::Coalesce { args, .. } => match args.as_slice() {
            [value, Scalar::Const { value: Datum::Bool(false), .. }] => truth(value),
            _ => None,
        },
        other => plain_truth(other),
    }
}

/// The same for what is NULL where the truth value is.
fn plain_truth(scalar: &Scalar) -> Option<(&Scalar, bool)> {
    match scalar {
        Scalar::Column { .. } => Some((scalar, true)),
        Scalar::Not(inner) => plain_truth(inner).map(|(value, is_true)| (value, !is_true)),
        Scalar::Call { function, args, .. } if function.comparison() == Some(Comparison::Eq) => {
            match args.as_slice() {
                [value, Scalar::Const { value: Datum::Bool(is_true), .. }]
                | [Scalar::Const { value: Datum::Bool(is_true), .. }, value] => {
                    plain_truth(value).map(|(value, same)| (value, same == *is_true))
                }
                _ => None,
            }
        }
        _ => None,
    }
}

/// Whether a condition does not hold where `value` is NULL.
fn has_value(condition: &Scalar, value: &Scalar) -> bool {
    match condition {
        Scalar::Not(inner) => match &**inner {
            Scalar::IsNull(operand) => needs(operand, value),
            other => needs(other, value),
        },
        Scalar::InList { left, .. } | Scalar::AnyArray { left, all: false, .. } => needs(left, value),
        other => needs(other, value),
    }
}

/// Whether an expression is NULL where `value` is.
fn needs(scalar: &Scalar, value: &Scalar) -> bool {
    match scalar {
        Scalar::Call { function, args, .. } if function.strict => {
            args.iter().any(|arg| needs(arg, value)) || scalar.same(value)
        }
        other => is_same(other, value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::func::comparison_operator;
    use crate::types::Type;

    fn column(kind: TypeKind) -> Scalar {
        Scalar::Column { index: 0, ty: Type::new(kind) }
    }

    fn compared(comparison: Comparison, value: i32) -> Scalar {
        let function = comparison_operator(comparison, TypeKind::Int4).unwrap();
        let args = vec![column(TypeKind::Int4), Scalar::constant(Datum::Int4(value), TypeKind::Int4)];
        Scalar::Call { function, args, ty: TypeKind::Bool.into(), position: 0 }
    }

    /// Every pair of comparisons with small constants: what is said to follow does for all small values, and what follows
    /// for all of them is found.
    #[test]
    fn comparisons_imply_what_follows_from_them() {
        use Comparison::{Eq, Ge, Gt, Le, Lt, Ne};
        let all = [Eq, Ne, Lt, Le, Gt, Ge];
        for (known, wanted) in all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b))) {
            for (a, b) in (0..4).flat_map(|a| (0..4).map(move |b| (a, b))) {
                // Beyond the constants, and between them: integers count as dense.
                let values = (-4..=20).map(|v| f64::from(v) / 4.0);
                let holds = |c: Comparison, v: f64, limit: i32| c.holds(v.total_cmp(&f64::from(limit)));
                let follows = values.filter(|v| holds(known, *v, a)).all(|v| holds(wanted, v, b));
                let found = implies(&[compared(known, a)], &compared(wanted, b));
                assert_eq!(found, follows, "x {} {a} implies x {} {b}", known.symbol(), wanted.symbol());
            }
        }
    }

    #[test]
    fn lists_and_truth_values_imply_too() {
        let equals = comparison_operator(Comparison::Eq, TypeKind::Int4).unwrap();
        let items = [2, 3].map(|v| Scalar::constant(Datum::Int4(v), TypeKind::Int4)).to_vec();
        let list = Scalar::InList { left: Box::new(column(TypeKind::Int4)), items, equals };
        assert!(implies(std::slice::from_ref(&list), &compared(Comparison::Gt, 1)));
        assert!(!implies(std::slice::from_ref(&list), &compared(Comparison::Gt, 2)));
        let not_null = Scalar::Not(Box::new(Scalar::IsNull(Box::new(column(TypeKind::Int4)))));
        assert!(implies(std::slice::from_ref(&list), &not_null));
        assert!(implies(&[compared(Comparison::Ne, 1)], &not_null));
        assert!(!implies(&[], &not_null));
        let flag = column(TypeKind::Bool);
        let equals = comparison_operator(Comparison::Eq, TypeKind::Bool).unwrap();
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
        assert!(!implies(&[not(is_true(not(flag.clone())))], &flag), "so may IS NOT FALSE");
        assert!(implies(&[Scalar::Or(vec![is(true), flag.clone()])], &flag));
        assert!(implies(&[Scalar::And(vec![compared(Comparison::Eq, 1), flag.clone()])], &is(true)));
    }
}
