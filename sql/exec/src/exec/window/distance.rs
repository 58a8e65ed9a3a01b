//! How far values are from each other, for RANGE with a distance.

use std::cmp::Ordering;

use crate::exec::sort::SortColumn;
use crate::expr::EvalContext;
use crate::func::{Builtin, lookup_operator};
use crate::types::datetime::MICROS_PER_DAY;
use crate::types::numeric::Numeric;
use crate::types::order::compare_f64;
use crate::types::{Datum, Type, TypeKind, compare};
use crate::{Result, SqlError, SqlState};

/// The value that lies so far before or behind another one in a sorted column.
pub struct Limit {
    /// The column's type.
    kind: TypeKind,
    order: SortColumn,
    /// What comes before is greater in a descending order.
    subtracts: bool,
    distance: Datum,
    /// What adds or subtracts the distance, where that is no plain number.
    function: Option<&'static Builtin>,
}

impl Limit {
    /// `precedes`: it lies before the other one. Fails where the distance is negative.
    pub fn new(kind: TypeKind, order: SortColumn, precedes: bool, distance: Datum) -> Result<Limit> {
        let is_negative = match &distance {
            Datum::Float8(distance) => distance.is_nan() || *distance < 0.0,
            Datum::Numeric(distance) => matches!(**distance, Numeric::NaN) || distance.signum() < 0,
            // Of a time of day only the time counts.
            Datum::Interval(distance) if kind == TypeKind::Time => distance.micros < 0,
            Datum::Interval(distance) => distance.span() < 0,
            distance => distance.as_i64().is_some_and(|distance| distance < 0),
        };
        if is_negative {
            let message = "invalid preceding or following size in window function";
            return Err(SqlError::new(SqlState(*b"22013"), message));
        }
        let subtracts = precedes != order.descending;
        let other = if kind == TypeKind::Numeric { TypeKind::Numeric } else { TypeKind::Interval };
        let operators = lookup_operator(if subtracts { "-" } else { "+" });
        let function = operators.iter().copied().find(|operator| operator.args == [kind, other]);
        Ok(Limit { kind, order, subtracts, distance, function })
    }

    /// How a value stands in the order to the limit that belongs to `base`.
    pub fn compare(&self, value: &Datum, base: &Datum, context: &EvalContext) -> Result<Ordering> {
        Ok(match (value.is_null(), base.is_null()) {
            (true, true) => Ordering::Equal,
            (false, false) => {
                let order = self.to_limit(value, base, context)?;
                if self.order.descending { order.reverse() } else { order }
            }
            (value_is_null, _) if value_is_null == self.order.nulls_first => Ordering::Less,
            _ => Ordering::Greater,
        })
    }

    fn to_limit(&self, value: &Datum, base: &Datum, context: &EvalContext) -> Result<Ordering> {
        // What is no number has no distance from others.
        let is_nan = |datum: &Datum| match datum {
            Datum::Float4(v) => v.is_nan(),
            Datum::Float8(v) => v.is_nan(),
            Datum::Numeric(v) => matches!(**v, Numeric::NaN),
            _ => false,
        };
        if is_nan(value) || is_nan(base) {
            return Ok(compare(value, base, self.kind));
        }
        let float = |datum: &Datum| match datum {
            Datum::Float4(v) => Some(f64::from(*v)),
            Datum::Float8(v) => Some(*v),
            _ => None,
        };
        if let (Some(value), Some(base), Datum::Float8(distance)) =
            (float(value), float(base), &self.distance)
        {
            let distance = if self.subtracts { -distance } else { *distance };
            // Anything may be infinitely far from infinity.
            let is_lost = base.is_infinite() && distance == -base;
            return Ok(if is_lost { Ordering::Equal } else { compare_f64(value, base + distance) });
        }
        let number = |datum: &Datum| match datum {
            Datum::Time(micros) => Some(i128::from(*micros)),
            // Here the day does not begin anew.
            Datum::Interval(interval) if self.kind == TypeKind::Time => Some(i128::from(interval.micros)),
            datum => datum.as_i64().map(i128::from),
        };
        if let (Some(value), Some(base), Some(distance)) =
            (number(value), number(base), number(&self.distance))
        {
            return Ok(value.cmp(&if self.subtracts { base - distance } else { base + distance }));
        }
        if let (Datum::Numeric(base), Datum::Numeric(distance)) = (base, &self.distance)
            && matches!(**distance, Numeric::Infinity)
            && matches!((&**base, self.subtracts), (Numeric::Infinity, true) | (Numeric::NegInfinity, false))
        {
            return Ok(Ordering::Equal);
        }
        let function = self.function.expect("only such types have distances");
        let types = [self.kind, function.args[1], function.result].map(Type::new);
        let limit = function.call(context, &types, &[base.clone(), self.distance.clone()])?;
        Ok(match value {
            Datum::Date(date) => compare(&midnight(*date), &limit, TypeKind::Timestamp),
            value => compare(value, &limit, self.kind),
        })
    }
}

fn midnight(date: i32) -> Datum {
    Datum::Timestamp(match date {
        i32::MAX => i64::MAX,
        i32::MIN => i64::MIN,
        date => i64::from(date).saturating_mul(MICROS_PER_DAY),
    })
}
