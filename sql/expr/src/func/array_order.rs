//! Functions that reorder an array along its first dimension: `array_sort`, `array_reverse`,
//! `array_shuffle` and `array_sample`. Their items are elements, or subarrays.

use std::cmp::Ordering;

use cairn_sql_types::array::Dimension;
use cairn_sql_types::builtin::{AnyArray, Bool, Int4};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::{Array, Datum, Result, SqlError, SqlState, compare};

use super::args::{array, boolean, int4};
use super::array::make_array;
use super::comparison::checked_compare;
use super::random::up_to;
use super::{Body, Builtin, CollationDependence, Comparison};
use crate::EvalContext;

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("array_sort", &[AnyArray], AnyArray, Body::Context(sort))
        .collated(CollationDependence::Order),
    Builtin::new("array_sort", &[AnyArray, Bool], AnyArray, Body::Context(sort))
        .collated(CollationDependence::Order),
    Builtin::new("array_sort", &[AnyArray, Bool, Bool], AnyArray, Body::Context(sort))
        .collated(CollationDependence::Order),
    Builtin::new(
        "array_reverse",
        &[AnyArray],
        AnyArray,
        Body::Plain(|a| {
            let mut items = split(array(&a[0]));
            items.reverse();
            Ok(join(array(&a[0]), &items, None))
        }),
    ),
    Builtin::new("array_shuffle", &[AnyArray], AnyArray, Body::Context(sample)).volatile(),
    Builtin::new("array_sample", &[AnyArray, Int4], AnyArray, Body::Context(sample)).volatile(),
]];

fn split(list: &Array) -> Vec<&[Datum]> {
    let count = list.dimensions().first().map_or(1, |first| first.length as usize);
    list.items.chunks((list.items.len() / count).max(1)).collect()
}

/// Builds an array like `list` from items. `first` replaces its first dimension.
fn join(list: &Array, items: &[&[Datum]], first: Option<Dimension>) -> Datum {
    let mut shape = list.dimensions();
    shape.iter_mut().zip(first).for_each(|(own, new)| *own = new);
    make_array(list.element, items.iter().copied().flatten().interruptible().cloned().collect(), &shape)
}

/// The optional arguments are `descending` and `nulls_first`.
fn sort(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let (list, descending) = (array(&args[0]), args.get(1).is_some_and(boolean));
    let (nulls_first, mut items) = (args.get(2).map_or(descending, boolean), split(list));
    if items.len() > 1 {
        Comparison::Lt.require_support(list.element, SqlState::FEATURE_NOT_SUPPORTED, &context.text)?;
    }
    let (is_flat, mut failure) = (list.dimensions().len() == 1, None);
    items.sort_by(|a, b| {
        interrupt::checkpoint();
        let mut orders = a.iter().zip(*b).map(|(a, b)| match (a.is_null(), b.is_null()) {
            (false, false) => checked_compare(Comparison::Lt, a, b, list.element, &context.text)
                .unwrap_or_else(|error| {
                    // A sort may panic unless the order stays total.
                    failure.get_or_insert(error);
                    compare(a, b, list.element)
                }),
            (a, b) => a.cmp(&b),
        });
        let order = orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal);
        // Within a subarray, NULL is always the greatest value.
        let is_reversed =
            if is_flat && (a[0].is_null() || b[0].is_null()) { nulls_first } else { descending };
        if is_reversed { order.reverse() } else { order }
    });
    failure.map_or_else(|| Ok(join(list, &items, None)), Err)
}

/// Draws the given number of items, or all, with a Fisher-Yates shuffle.
fn sample(context: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let list = array(&args[0]);
    let mut items = split(list);
    let total = items.len();
    let count = args.get(1).map_or(Some(total), |count| usize::try_from(int4(count)).ok());
    let Some(count) = count.filter(|count| *count <= total) else {
        let message = format!("sample size must be between 0 and {total}");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    };
    for next in (0..count).interruptible() {
        items.swap(next, next + up_to(context, (total - next - 1) as u64) as usize);
    }
    Ok(join(list, &items[..count], args.get(1).map(|_| Dimension::new(count))))
}
