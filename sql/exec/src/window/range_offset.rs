//! Frame bounds of the form `RANGE offset PRECEDING` or `RANGE offset FOLLOWING` (PostgreSQL's
//! `in_range` support functions).

use std::cmp::Ordering;

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::{Builtin, lookup_operator};
use cairn_sql_types::datetime::MICROS_PER_DAY;
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::order::compare_f64;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type, TypeKind, compare};

use crate::operator::sort::SortColumn;

/// A frame bound at a fixed offset from the current row's value in the ordering column.
pub struct RangeOffset {
    /// The type of the ordering column.
    kind: TypeKind,
    order: SortColumn,
    /// Whether the offset is subtracted: true for PRECEDING in ascending order and FOLLOWING in
    /// descending order.
    subtracts: bool,
    offset: Datum,
    /// The `+` or `-` operator, for types that are not plain integers or floats.
    function: Option<&'static Builtin>,
}

impl RangeOffset {
    /// Creates a bound. `precedes` is true for PRECEDING. Fails if the offset is negative.
    pub fn new(kind: TypeKind, order: SortColumn, precedes: bool, offset: Datum) -> Result<RangeOffset> {
        let is_negative = match &offset {
            Datum::Float8(offset) => offset.is_nan() || *offset < 0.0,
            Datum::Numeric(offset) => matches!(**offset, Numeric::NaN) || offset.signum() < 0,
            // For a time of day, only the time field of the interval counts.
            Datum::Interval(offset) if matches!(kind, TypeKind::Time | TypeKind::TimeTz) => offset.micros < 0,
            Datum::Interval(offset) => offset.span() < 0,
            offset => offset.as_i64().is_some_and(|offset| offset < 0),
        };
        if is_negative {
            let message = "invalid preceding or following size in window function";
            return Err(SqlError::new(SqlState(*b"22013"), message));
        }
        let subtracts = precedes != order.descending;
        let other = if kind == TypeKind::Numeric { TypeKind::Numeric } else { TypeKind::Interval };
        let operators = lookup_operator(if subtracts { "-" } else { "+" });
        let function = operators.iter().copied().find(|operator| operator.args == [kind, other]);
        Ok(RangeOffset { kind, order, subtracts, offset, function })
    }

    /// Compares `value`, in sort order, with the bound for a current row whose value is `base`.
    pub fn compare(&self, value: &Datum, base: &Datum, context: &EvalContext) -> Result<Ordering> {
        Ok(match (value.is_null(), base.is_null()) {
            (true, true) => Ordering::Equal,
            (false, false) => {
                let order = self.compare_to_bound(value, base, context)?;
                if self.order.descending { order.reverse() } else { order }
            }
            (value_is_null, _) if value_is_null == self.order.nulls_first => Ordering::Less,
            _ => Ordering::Greater,
        })
    }

    fn compare_to_bound(&self, value: &Datum, base: &Datum, context: &EvalContext) -> Result<Ordering> {
        // NaN has no distance from other values, so compare it directly.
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
        if let (Some(value), Some(base), Datum::Float8(offset)) = (float(value), float(base), &self.offset) {
            let offset = if self.subtracts { -offset } else { *offset };
            // Infinity minus infinity is undefined. As in PostgreSQL, every value then counts as
            // within the bound.
            let is_undefined = base.is_infinite() && offset == -base;
            return Ok(if is_undefined { Ordering::Equal } else { compare_f64(value, base + offset) });
        }
        if let (Datum::TimeTz(time, west), Datum::Interval(offset)) = (base, &self.offset) {
            // The bound does not wrap around at midnight. Three days reach beyond every value.
            let distance = offset.micros.min(3 * MICROS_PER_DAY);
            let bound = Datum::TimeTz(if self.subtracts { time - distance } else { time + distance }, *west);
            return Ok(compare(value, &bound, self.kind));
        }
        let number = |datum: &Datum| match datum {
            Datum::Time(micros) => Some(i128::from(*micros)),
            // Unlike `time` arithmetic, this does not wrap around at midnight.
            Datum::Interval(interval) if self.kind == TypeKind::Time => Some(i128::from(interval.micros)),
            datum => datum.as_i64().map(i128::from),
        };
        if let (Some(value), Some(base), Some(offset)) = (number(value), number(base), number(&self.offset)) {
            return Ok(value.cmp(&if self.subtracts { base - offset } else { base + offset }));
        }
        if let (Datum::Numeric(base), Datum::Numeric(offset)) = (base, &self.offset)
            && matches!(**offset, Numeric::Infinity)
            && matches!((&**base, self.subtracts), (Numeric::Infinity, true) | (Numeric::NegInfinity, false))
        {
            return Ok(Ordering::Equal);
        }
        let is_opposite = match (base, &self.offset) {
            (_, Datum::Interval(offset)) if offset.is_finite() => false,
            (Datum::Timestamp(base), _) => *base == if self.subtracts { i64::MAX } else { i64::MIN },
            (Datum::Date(base), _) => *base == if self.subtracts { i32::MAX } else { i32::MIN },
            (Datum::Interval(base), _) => !base.is_finite() && (base.months > 0) == self.subtracts,
            _ => false,
        };
        if is_opposite {
            return Ok(Ordering::Equal);
        }
        let function =
            self.function.expect("the binder allows RANGE offsets only for types with this operator");
        let types = [self.kind, function.args[1], function.result].map(Type::new);
        let bound = function.call(context, &types, &[base.clone(), self.offset.clone()])?;
        Ok(match value {
            Datum::Date(date) => compare(&midnight(*date), &bound, TypeKind::Timestamp),
            value => compare(value, &bound, self.kind),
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
