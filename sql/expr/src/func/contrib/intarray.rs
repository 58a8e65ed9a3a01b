//! Functions and operators of the `intarray` extension, for integer arrays without NULLs.
//!
//! Its `@>`, `<@` and `&&` take precedence over the general array operators. They differ from those
//! only by rejecting NULL elements, so inverted indexes answer both in the same way.

use std::sync::Arc;

use cairn_sql_types::boolean_query::Step;
use cairn_sql_types::builtin::{Bool, Int4, Int4Array, QueryInt, Text};
use cairn_sql_types::{Array, Datum, Result, SqlError, SqlState, query_int};

use super::{extension_functions, null_element_error};
use crate::func::Builtin;
use crate::func::args::{array, int4, text};
use crate::func::index_support::{Candidates, IndexSupport};

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = extension_functions! { "intarray":
    "_int_contains"(Int4Array Int4Array) -> Bool |a| contains(&a[0], &a[1]), operator("@>");
    "_int_contained"(Int4Array Int4Array) -> Bool |a| contains(&a[1], &a[0]), operator("<@");
    "_int_overlap"(Int4Array Int4Array) -> Bool |a| Ok(Datum::Bool(!filter_set(a, true)?.is_empty())), operator("&&");
    "_int_same"(Int4Array Int4Array) -> Bool |a| Ok(Datum::Bool(sorted(&a[0])? == sorted(&a[1])?));
    "_int_different"(Int4Array Int4Array) -> Bool |a| Ok(Datum::Bool(sorted(&a[0])? != sorted(&a[1])?));
    "boolop"(Int4Array QueryInt) -> Bool |a| satisfies(&a[0], &a[1]), operator("@@"), indexed(Some(&SATISFIES), None);
    "rboolop"(QueryInt Int4Array) -> Bool |a| satisfies(&a[1], &a[0]), operator("~~"), indexed(None, Some(&SATISFIES));
    "icount"(Int4Array) -> Int4 |a| Ok(Datum::Int4(array(&a[0]).items.len() as i32)), operator("#");
    "idx"(Int4Array Int4) -> Int4 position, operator("#");
    "intset"(Int4) -> Int4Array |a| concat(a).map(list);
    "intarray_push_elem"(Int4Array Int4) -> Int4Array |a| concat(a).map(list), operator("+");
    "intarray_push_array"(Int4Array Int4Array) -> Int4Array |a| concat(a).map(list), operator("+");
    "intarray_del_elem"(Int4Array Int4) -> Int4Array remove, operator("-");
    "intset_subtract"(Int4Array Int4Array) -> Int4Array |a| filter_set(a, false).map(list), operator("-");
    "intset_union_elem"(Int4Array Int4) -> Int4Array |a| concat(a).map(into_set).map(list), operator("|");
    "_int_union"(Int4Array Int4Array) -> Int4Array |a| concat(a).map(into_set).map(list), operator("|");
    "_int_inter"(Int4Array Int4Array) -> Int4Array |a| filter_set(a, true).map(list), operator("&");
    "sort"(Int4Array) -> Int4Array |a| sort(&a[0], "asc");
    "sort"(Int4Array Text) -> Int4Array |a| sort(&a[0], text(&a[1]));
    "sort_asc"(Int4Array) -> Int4Array |a| sort(&a[0], "asc");
    "sort_desc"(Int4Array) -> Int4Array |a| sort(&a[0], "desc");
    "uniq"(Int4Array) -> Int4Array uniq;
    "subarray"(Int4Array Int4) -> Int4Array subarray;
    "subarray"(Int4Array Int4 Int4) -> Int4Array subarray;
};

static SATISFIES: IndexSupport = IndexSupport { symbol: "@@", candidates: required_elements };

/// Returns elements that an array must have to satisfy a `query_int`.
fn required_elements(query: &Datum) -> Candidates {
    use Candidates::{All, AllElements, AnyElement};
    let Ok(query) = query_int::parse(text(query)) else { return All };
    // Extending the longer list keeps the total work near linear for any shape of expression.
    let merge = |a: Vec<Datum>, b: Vec<Datum>| {
        let (mut longer, shorter) = if a.len() < b.len() { (b, a) } else { (a, b) };
        longer.extend(shorter);
        longer
    };
    let alternatives = |candidates: Candidates| match candidates {
        AllElements(mut all) => all.pop().map(|one| vec![one]),
        AnyElement(any) => Some(any),
        _ => None,
    };
    query.fold(|step: Step<'_, i32, Candidates>| match step {
        Step::Operand(number) => AllElements(vec![Datum::Int4(*number)]),
        Step::Not(_) => All,
        Step::And(AllElements(a), AllElements(b)) => AllElements(merge(a, b)),
        Step::And(All, best) | Step::And(_, best @ AllElements(_)) | Step::And(best, _) => best,
        Step::Or(a, b) => alternatives(a).zip(alternatives(b)).map_or(All, |(a, b)| AnyElement(merge(a, b))),
    })
}

fn numbers(value: &Datum) -> Result<Vec<i32>> {
    let number = |item: &Datum| if item.is_null() { Err(null_element_error()) } else { Ok(int4(item)) };
    array(value).items.iter().map(number).collect()
}

fn sorted(value: &Datum) -> Result<Vec<i32>> {
    let mut numbers = numbers(value)?;
    numbers.sort_unstable();
    Ok(numbers)
}

fn into_set(mut numbers: Vec<i32>) -> Vec<i32> {
    numbers.sort_unstable();
    numbers.dedup();
    numbers
}

fn list(numbers: Vec<i32>) -> Datum {
    Datum::array(Int4, numbers.into_iter().map(Datum::Int4).collect())
}

/// Replaces the elements of an array, and keeps its lower bounds. If there are fewer elements, they
/// all lie along the first dimension.
fn with_numbers(original: &Datum, numbers: Vec<i32>) -> Datum {
    let mut shape = array(original).dimensions();
    if numbers.is_empty() {
        return list(numbers);
    }
    if numbers.len() != array(original).items.len() {
        shape.iter_mut().for_each(|dimension| dimension.length = 1);
        shape[0].length = numbers.len() as i32;
    }
    Datum::Array(Arc::new(Array::with_shape(Int4, numbers.into_iter().map(Datum::Int4).collect(), &shape)))
}

/// Concatenates arrays and single integers.
fn concat(values: &[Datum]) -> Result<Vec<i32>> {
    let mut all = Vec::new();
    for value in values {
        match value {
            Datum::Int4(number) => all.push(*number),
            _ => all.extend(numbers(value)?),
        }
    }
    Ok(all)
}

/// Returns, in order, the distinct elements of `a[0]` that are in `a[1]`, or those that are not.
fn filter_set(a: &[Datum], is_shared: bool) -> Result<Vec<i32>> {
    let (mut kept, other) = (numbers(&a[0])?, sorted(&a[1])?);
    kept.retain(|number| other.binary_search(number).is_ok() == is_shared);
    Ok(into_set(kept))
}

fn contains(whole: &Datum, part: &Datum) -> Result<Datum> {
    let whole = sorted(whole)?;
    Ok(Datum::Bool(numbers(part)?.iter().all(|number| whole.binary_search(number).is_ok())))
}

fn satisfies(value: &Datum, query: &Datum) -> Result<Datum> {
    let (numbers, query) = (sorted(value)?, query_int::parse(text(query))?);
    Ok(Datum::Bool(query.evaluate(|number| numbers.binary_search(number).is_ok())))
}

/// `idx`: returns the position of the first occurrence, counting from 1, or 0 if there is none.
fn position(a: &[Datum]) -> Result<Datum> {
    let found = numbers(&a[0])?.iter().position(|number| *number == int4(&a[1]));
    Ok(Datum::Int4(found.map_or(0, |at| at as i32 + 1)))
}

fn remove(a: &[Datum]) -> Result<Datum> {
    let mut kept = numbers(&a[0])?;
    kept.retain(|number| *number != int4(&a[1]));
    Ok(with_numbers(&a[0], kept))
}

fn uniq(a: &[Datum]) -> Result<Datum> {
    let mut kept = numbers(&a[0])?;
    kept.dedup();
    Ok(with_numbers(&a[0], kept))
}

fn sort(value: &Datum, direction: &str) -> Result<Datum> {
    let mut numbers = sorted(value)?;
    if direction.eq_ignore_ascii_case("desc") {
        numbers.reverse();
    } else if numbers.len() > 1 && !direction.eq_ignore_ascii_case("asc") {
        let message = "second parameter must be \"ASC\" or \"DESC\"";
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    }
    Ok(with_numbers(value, numbers))
}

/// A negative start or length counts from the end. A length of 0 extends to the end.
fn subarray(a: &[Datum]) -> Result<Datum> {
    let numbers = numbers(&a[0])?;
    let count = numbers.len() as i32;
    let start = match int4(&a[1]) {
        start @ ..0 => count + start,
        start => (start - 1).max(0),
    };
    let end = match a.get(2).map_or(0, int4) {
        length @ ..=0 => count + length,
        length => start.saturating_add(length),
    };
    let kept = numbers.into_iter().take(end.max(0) as usize).skip(start.max(0) as usize);
    Ok(list(kept.collect()))
}
