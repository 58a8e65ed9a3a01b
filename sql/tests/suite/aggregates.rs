//! Property test of vectorized `sum` and `avg` over `numeric`. The result must equal a
//! value-by-value computation, regardless of how the rows are batched, grouped or merged from
//! partial states.

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::lookup_aggregate;
use cairn_sql_types::batch::Column;
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::{Datum, Type, TypeKind, text_of};
use proptest::prelude::*;

/// Generates values that either share one scale, as in a column with a type modifier, or have mixed
/// scales and include special values.
fn values() -> impl Strategy<Value = Vec<Option<Numeric>>> {
    let digits = || prop_oneof![4 => -1000..1000i64, 1 => Just(i64::MAX), 1 => Just(i64::MIN)];
    let declared = (0..19u32).prop_flat_map(move |scale| {
        let value = digits().prop_map(move |digits| Numeric::from_scaled(digits, scale));
        proptest::collection::vec(proptest::option::weighted(0.8, value), 0..30)
    });
    let irregular = prop_oneof![
        8 => (digits(), 0..19u32).prop_map(|(digits, scale)| Numeric::from_scaled(digits, scale)),
        1 => (any::<i128>(), 0..30u32).prop_map(|(digits, scale)| Numeric::from_scaled_wide(digits, scale)),
        1 => prop_oneof![Just(Numeric::NaN), Just(Numeric::Infinity), Just(Numeric::NegInfinity)],
    ];
    let any = proptest::collection::vec(proptest::option::weighted(0.8, irregular), 0..30);
    prop_oneof![declared, any]
}

fn format_value(value: &Datum) -> Option<String> {
    let text = text_of(value, Type::new(TypeKind::Numeric), &EvalContext::constant().text);
    text.map(|s| s.to_string())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn sums_of_numerics_are_exact(values in values(), groups in 1..4usize, batch in 1..12usize) {
        cairn_sql_system::install();
        let context = EvalContext::constant();
        for name in ["sum", "avg"] {
            let types = [Type::new(TypeKind::Numeric)];
            let aggregate = lookup_aggregate(name).iter().find(|a| a.args == [TypeKind::Numeric]).unwrap();
            let (mut ungrouped, mut grouped) = (aggregate.accumulator(&types, &[]), aggregate.accumulator(&types, &[]));
            ungrouped.resize(1);
            grouped.resize(groups);
            let data: Vec<Datum> = values.iter().map(|v| v.clone().map_or(Datum::Null, Datum::numeric)).collect();
            for (number, chunk) in data.chunks(batch).enumerate() {
                let column = Column::from_datums(TypeKind::Numeric, chunk);
                let group_ids: Vec<u32> = (0..chunk.len()).map(|i| ((number * batch + i) % groups) as u32).collect();
                ungrouped.update_group(&context, &[&column], chunk.len(), 0).unwrap();
                grouped.update(&context, &[&column], &group_ids).unwrap();
            }
            let expected = |group: usize, group_count: usize| {
                let members: Vec<&Numeric> = values.iter().skip(group).step_by(group_count).flatten().collect();
                let sum = members.iter().try_fold(Numeric::zero(), |sum, v| sum.add(v)).unwrap();
                match (members.len(), name) {
                    (0, _) => None,
                    (_, "sum") => format_value(&Datum::numeric(sum)),
                    (n, _) => format_value(&Datum::numeric(sum.div(&Numeric::from(n as i64)).unwrap())),
                }
            };
            prop_assert_eq!(format_value(&ungrouped.finish(0).unwrap()), expected(0, 1));
            let mut merged = aggregate.accumulator(&types, &[]);
            merged.resize(1);
            for group in 0..groups {
                prop_assert_eq!(format_value(&grouped.finish(group).unwrap()), expected(group, groups));
                merged.merge(0, &grouped.partial_state(group)).unwrap();
            }
            prop_assert_eq!(format_value(&merged.finish(0).unwrap()), expected(0, 1));
        }
    }
}
