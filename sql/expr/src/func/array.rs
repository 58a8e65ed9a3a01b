//! Array functions and operators, including subscripting and slicing (PostgreSQL manual, "Array
//! Functions and Operators").
//!
//! An array is a flat vector of elements in row-major order, plus its dimensions.

use crate::func::CollationDependence;
use cairn_sql_types::array::{Dimension, check_dimensions};
use cairn_sql_types::builtin::{
    AnyArray, AnyCompatible, AnyCompatibleArray, AnyElement, Bool, Int4, Int4Array, Text, TextArray,
};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::text::{MAX_TEXT_BYTES, check_length};
use cairn_sql_types::{
    Array, Datum, Result, SqlError, SqlState, Type, TypeKind, hash, is_equal_in_query, text_of,
};
use hashbrown::HashTable;

use super::args::*;
use super::{Body, Builtin};
use crate::EvalContext;

const DATA_EXCEPTION: SqlState = SqlState(*b"22000");

/// Maximum number of elements in an array.
pub(super) const MAX_ITEMS: usize = MAX_TEXT_BYTES / size_of::<Datum>();

pub(super) fn make_array(element: TypeKind, items: Vec<Datum>, shape: &[Dimension]) -> Datum {
    Datum::Array(Array::with_shape(element, items, shape).into()).within_budget()
}

fn int4_or_null(value: Option<i32>) -> Result<Datum> {
    Ok(value.map_or(Datum::Null, Datum::Int4))
}

pub(super) fn is_vector(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Int2Vector | TypeKind::OidVector)
}

/// Returns the dimensions of an array of type `kind`. `int2vector` and `oidvector` have a lower
/// bound of 0.
pub(super) fn dimensions(value: &Datum, kind: TypeKind) -> Vec<Dimension> {
    let mut dimensions = array(value).dimensions();
    if is_vector(kind) {
        dimensions.iter_mut().for_each(|dimension| dimension.lower = 0);
    }
    dimensions
}

/// Returns the dimension of `args[0]` whose 1-based number is `args[1]`, if it exists.
fn nth_dimension(types: &[Type], args: &[Datum]) -> Option<Dimension> {
    let number = usize::try_from(int4(&args[1])).ok()?.checked_sub(1)?;
    dimensions(&args[0], types[0].kind).get(number).copied()
}

fn array_to_string(
    context: &EvalContext,
    list: &Array,
    separator: &str,
    null: Option<&str>,
) -> Result<Datum> {
    let mut out = String::new();
    let mut first = true;
    for item in &list.items {
        interrupt::checkpoint();
        let formatted = text_of(item, Type::new(list.element), &context.text);
        let Some(formatted) = formatted.as_deref().or(null) else { continue };
        if !first {
            out.push_str(separator);
        }
        first = false;
        out.push_str(formatted);
        check_length(out.len())?;
    }
    Ok(Datum::text(out))
}

pub(super) fn string_to_array(args: &[Datum]) -> Result<Datum> {
    let Datum::Text(source) = &args[0] else { return Ok(Datum::Null) };
    let null = args.get(2).and_then(Datum::as_str);
    let item = |part: &str| if Some(part) == null { Datum::Null } else { Datum::text(part) };
    let items = match args[1].as_str() {
        _ if source.is_empty() => Vec::new(),
        None => source.chars().interruptible().map(|c| item(c.encode_utf8(&mut [0; 4]))).collect(),
        Some("") => vec![item(source)],
        Some(separator) => source.split(separator).interruptible().map(item).collect(),
    };
    Ok(Datum::array(Text, items))
}

/// Evaluates `array[i][j]...`. Returns NULL unless there is one in-range subscript per dimension.
fn get_element(value: &Datum, kind: TypeKind, subscripts: &[Datum]) -> Datum {
    let list = array(value);
    if list.shape.is_none()
        && let [Datum::Int4(at)] = subscripts
    {
        let at = i64::from(*at) - i64::from(!is_vector(kind));
        let found = usize::try_from(at).ok().and_then(|at| list.items.get(at));
        return found.cloned().unwrap_or(Datum::Null);
    }
    let offset = element_offset(&dimensions(value, kind), subscripts);
    offset.map_or(Datum::Null, |offset| list.items[offset].clone())
}

/// Converts subscripts to an offset into the flat element vector. Returns `None` if their number is
/// wrong, or if one is NULL or out of range.
pub(super) fn element_offset(shape: &[Dimension], subscripts: &[Datum]) -> Option<usize> {
    if shape.is_empty() || shape.len() != subscripts.len() {
        return None;
    }
    shape.iter().zip(subscripts).try_fold(0, |offset, (dimension, subscript)| {
        let Datum::Int4(at) = subscript else { return None };
        let at = usize::try_from(i64::from(*at) - i64::from(dimension.lower)).ok()?;
        (at < dimension.length as usize).then_some(offset * dimension.length as usize + at)
    })
}

/// Evaluates `array[lower:upper]...`. Bounds are clamped to those of the array, and dimensions
/// without bounds are taken in full.
fn get_slice(kind: TypeKind, args: &[Datum]) -> Datum {
    let (list, lower, upper) = (array(&args[0]), array(&args[1]), array(&args[2]));
    if lower.items.iter().chain(&upper.items).any(Datum::is_null) {
        return Datum::Null;
    }
    let shape = dimensions(&args[0], kind);
    let empty = || Datum::array(list.element, Vec::new());
    if shape.len() < lower.items.len() {
        return empty();
    }
    // Start offset and length of the slice in each dimension.
    let mut extents = Vec::with_capacity(shape.len());
    for (n, dimension) in shape.iter().enumerate() {
        let bound = |bounds: &Array, other: i32| bounds.items.get(n).map_or(other, int4);
        let first = bound(lower, dimension.lower).max(dimension.lower);
        let last = bound(upper, dimension.upper()).min(dimension.upper());
        if first > last {
            return empty();
        }
        extents.push(((first - dimension.lower) as usize, (last - first) as usize + 1));
    }
    let mut offsets = vec![0];
    for (dimension, (from, count)) in shape.iter().zip(&extents) {
        let inside = |offset: &usize| {
            let start = offset * dimension.length as usize + from;
            start..start + count
        };
        offsets = offsets.iter().flat_map(inside).collect();
    }
    let items = offsets.into_iter().map(|offset| list.items[offset].clone()).collect();
    let shape: Vec<Dimension> = extents.iter().map(|(_, count)| Dimension::new(*count)).collect();
    make_array(list.element, items, &shape)
}

fn trim_array(list: &Array, count: i32) -> Result<Datum> {
    let shape = list.dimensions();
    let length = shape.first().map_or(0, |dimension| dimension.length);
    if !(0..=length).contains(&count) {
        let message = format!("number of elements to trim must be between 0 and {length}");
        return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, message));
    }
    let Some((first, inner)) = shape.split_first() else { return Ok(Datum::array(list.element, Vec::new())) };
    let remaining = (first.length - count) as usize;
    let stride = list.items.len() / first.length as usize;
    let mut shape = vec![Dimension::new(remaining)];
    shape.extend(inner.iter().map(|dimension| Dimension::new(dimension.length as usize)));
    Ok(make_array(list.element, list.items[..remaining * stride].to_vec(), &shape))
}

/// Prepends (`is_first`) or appends an element. A NULL array is treated as empty.
fn push_element(list: &Datum, ty: Type, item: &Datum, is_first: bool) -> Result<Datum> {
    let Datum::Array(list) = list else { return Ok(Datum::array(ty.kind, vec![item.clone()])) };
    let lower = match list.dimensions()[..] {
        [] => 1,
        [only] => only.lower,
        _ => {
            let message = "argument must be empty or one-dimensional array";
            return Err(SqlError::new(DATA_EXCEPTION, message));
        }
    };
    let mut items = list.items.clone();
    items.insert(if is_first { 0 } else { items.len() }, item.clone());
    let dimension = Dimension { length: items.len() as i32, lower };
    Ok(make_array(list.element, items, &[dimension]))
}

fn array_cat(a: &Datum, b: &Datum) -> Result<Datum> {
    let (x, y) = match (a, b) {
        (Datum::Null, other) | (other, Datum::Null) => return Ok(other.clone()),
        (x, y) => (array(x), array(y)),
    };
    let (left, right) = (x.dimensions(), y.dimensions());
    if left.is_empty() || right.is_empty() {
        return Ok(if left.is_empty() { b.clone() } else { a.clone() });
    }
    if x.items.len() + y.items.len() > MAX_ITEMS {
        let message = format!("array size exceeds the maximum allowed ({MAX_ITEMS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    let incompatible = |detail: String| {
        let message = "cannot concatenate incompatible arrays";
        Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, message).detail(detail))
    };
    let differ = |what: &str| {
        incompatible(format!("Arrays with differing {what}dimensions are not compatible for concatenation."))
    };
    let mut shape;
    if left.len() == right.len() {
        if left[1..] != right[1..] {
            return differ("element ");
        }
        shape = left;
        shape[0].length += right[0].length;
    } else if left.len() + 1 == right.len() || right.len() + 1 == left.len() {
        // The array with fewer dimensions becomes one element of the other.
        let (whole, part) = if left.len() < right.len() { (right, left) } else { (left, right) };
        if whole[1..] != part {
            return differ("");
        }
        shape = whole;
        shape[0].length += 1;
    } else {
        let (left, right) = (left.len(), right.len());
        return incompatible(format!(
            "Arrays of {left} and {right} dimensions are not compatible for concatenation."
        ));
    }
    interrupt::reserve((x.items.len() + y.items.len()) * size_of::<Datum>());
    Ok(make_array(x.element, x.items.iter().chain(&y.items).cloned().collect(), &shape))
}

/// Returns the subscripts of the elements of `args[0]` that equal `args[1]`.
fn array_positions(args: &[Datum]) -> Result<impl Iterator<Item = i32>> {
    let list = array(&args[0]);
    let shape = list.dimensions();
    if shape.len() > 1 {
        let message = "searching for elements in multidimensional arrays is not supported";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    let lower = shape.first().map_or(1, |dimension| dimension.lower);
    let numbered = (lower..=i32::MAX).zip(&list.items);
    Ok(numbered.filter(|(_, item)| is_equal_in_query(item, &args[1], list.element)).map(|(at, _)| at))
}

fn array_position(args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let start = match args.get(2) {
        Some(Datum::Null) => {
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "initial position must not be null"));
        }
        start => start.map_or(i32::MIN, int4),
    };
    int4_or_null(array_positions(args)?.find(|at| *at >= start))
}

fn array_remove(args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let list = array(&args[0]);
    let shape = list.dimensions();
    if shape.len() > 1 {
        let message = "removing elements from multidimensional arrays is not supported";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    let remaining = list.items.iter().filter(|item| !is_equal_in_query(item, &args[1], list.element));
    let items: Vec<Datum> = remaining.cloned().collect();
    let lower = shape.first().map_or(1, |dimension| dimension.lower);
    let dimension = Dimension { length: items.len() as i32, lower };
    Ok(make_array(list.element, items, &[dimension]))
}

fn array_replace(args: &[Datum]) -> Result<Datum> {
    if args[0].is_null() {
        return Ok(Datum::Null);
    }
    let list = array(&args[0]);
    let new =
        |item: &Datum| if is_equal_in_query(item, &args[1], list.element) { &args[2] } else { item }.clone();
    Ok(list.with_items(list.element, list.items.iter().map(new).collect()).within_budget())
}

fn array_fill(ty: Type, args: &[Datum]) -> Result<Datum> {
    let null_error = |message: &str| Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message.to_owned()));
    if args[1..].iter().any(Datum::is_null) {
        return null_error("dimension array or low bound array cannot be null");
    }
    let lengths = array(&args[1]);
    let lowers = args.get(2).map(array);
    if lengths.items.iter().chain(lowers.iter().flat_map(|lowers| &lowers.items)).any(Datum::is_null) {
        return null_error("dimension values cannot be null");
    }
    if lowers.is_some_and(|lowers| lowers.items.len() != lengths.items.len()) {
        return Err(SqlError::new(SqlState::ARRAY_SUBSCRIPT, "wrong number of array subscripts")
            .detail("Low bound array has different size than dimensions array."));
    }
    check_dimensions(lengths.items.len())?;
    let lower = |n: usize| lowers.map_or(1, |lowers| int4(&lowers.items[n]));
    let lengths = lengths.items.iter().map(int4).enumerate();
    let shape: Vec<Dimension> = lengths.map(|(n, length)| Dimension { length, lower: lower(n) }).collect();
    let count = shape.iter().try_fold(usize::from(!shape.is_empty()), |count, dimension| {
        count.checked_mul(usize::try_from(dimension.length).ok()?).filter(|count| *count <= MAX_ITEMS)
    });
    // The copies share one allocation, but each is written out in the text form, so limit the
    // expanded size.
    let count = count.filter(|count| count.saturating_mul(args[0].heap_size()) <= MAX_TEXT_BYTES);
    let Some(count) = count else {
        let message = format!("array size exceeds the maximum allowed ({MAX_ITEMS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    };
    interrupt::reserve(count * size_of::<Datum>());
    Ok(make_array(ty.kind, vec![args[0].clone(); count], &shape))
}

/// Membership test over the elements of an array. NULL is never a member.
struct ElementSet<'a> {
    list: &'a Array,
    /// Hash table of element offsets. `None` selects a linear search, for small inputs and for
    /// types without an ordering.
    index: Option<HashTable<usize>>,
}

impl<'a> ElementSet<'a> {
    /// Builds the set for an expected number of `lookups`.
    fn new(list: &'a Array, lookups: usize) -> ElementSet<'a> {
        let kind = list.element;
        let use_hash = list.items.len().saturating_mul(lookups) > 1 << 12 && kind.is_ordered();
        let index = use_hash.then(|| {
            let mut index = HashTable::with_capacity(list.items.len());
            for (offset, item) in list.items.iter().enumerate().filter(|(_, item)| !item.is_null()) {
                interrupt::checkpoint();
                // Inserting duplicates would make the probe sequences quadratic.
                let is_same = |other: &usize| is_equal_in_query(&list.items[*other], item, kind);
                index
                    .entry(hash(item, kind), is_same, |offset| hash(&list.items[*offset], kind))
                    .or_insert(offset);
            }
            index
        });
        ElementSet { list, index }
    }

    fn contains(&self, item: &Datum) -> bool {
        interrupt::checkpoint();
        let Array { items, element, .. } = self.list;
        match &self.index {
            _ if item.is_null() => false,
            None => items.iter().any(|other| !other.is_null() && is_equal_in_query(other, item, *element)),
            Some(offsets) => offsets
                .find(hash(item, *element), |offset| is_equal_in_query(&items[*offset], item, *element))
                .is_some(),
        }
    }
}

/// Returns whether `list` contains every element of `items` (`@>`).
fn contains(list: &Array, items: &Array) -> bool {
    let members = ElementSet::new(list, items.items.len());
    items.items.iter().all(|item| members.contains(item))
}

static ARRAYS: &[Builtin] = &[
    Builtin::new(
        "array_to_string",
        &[AnyArray, Text],
        Text,
        Body::Context(|c, a| array_to_string(c, array(&a[0]), text(&a[1]), None)),
    )
    .stable(),
    Builtin::new(
        "array_to_string",
        &[AnyArray, Text, Text],
        Text,
        Body::Context(|c, a| {
            if a[0].is_null() || a[1].is_null() {
                return Ok(Datum::Null);
            }
            array_to_string(c, array(&a[0]), text(&a[1]), a[2].as_str())
        }),
    )
    .stable()
    .non_strict(),
    Builtin::new("string_to_array", &[Text, Text], TextArray, Body::Plain(string_to_array))
        .collated(CollationDependence::SUBSTRING)
        .non_strict(),
    Builtin::new("string_to_array", &[Text, Text, Text], TextArray, Body::Plain(string_to_array))
        .collated(CollationDependence::SUBSTRING)
        .non_strict(),
    Builtin::new(
        "array_length",
        &[AnyArray, Int4],
        Int4,
        Body::Typed(|_, types, a| int4_or_null(nth_dimension(types, a).map(|dimension| dimension.length))),
    ),
    Builtin::new(
        "array_upper",
        &[AnyArray, Int4],
        Int4,
        Body::Typed(|_, types, a| int4_or_null(nth_dimension(types, a).map(Dimension::upper))),
    ),
    Builtin::new(
        "array_lower",
        &[AnyArray, Int4],
        Int4,
        Body::Typed(|_, types, a| int4_or_null(nth_dimension(types, a).map(|dimension| dimension.lower))),
    ),
    Builtin::new(
        "array_ndims",
        &[AnyArray],
        Int4,
        Body::Plain(|a| {
            int4_or_null(Some(array(&a[0]).dimensions().len() as i32).filter(|count| *count > 0))
        }),
    ),
    Builtin::new(
        "array_dims",
        &[AnyArray],
        Text,
        Body::Typed(|_, types, a| {
            let shape = dimensions(&a[0], types[0].kind);
            let formatted = shape.iter().map(|d| format!("[{}:{}]", d.lower, d.upper())).collect::<String>();
            Ok(if shape.is_empty() { Datum::Null } else { Datum::text(formatted) })
        }),
    ),
    Builtin::new(
        "cardinality",
        &[AnyArray],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(array(&a[0]).items.len() as i32))),
    ),
    Builtin::new(
        "array_subscript",
        &[AnyArray, Int4],
        AnyElement,
        Body::Typed(|_, types, a| Ok(get_element(&a[0], types[0].kind, &a[1..]))),
    )
    .operator("[]"),
    Builtin::new(
        "array_subscripts",
        &[AnyArray, Int4Array],
        AnyElement,
        Body::Typed(|_, types, a| Ok(get_element(&a[0], types[0].kind, &array(&a[1]).items))),
    ),
    Builtin::new(
        "array_slice",
        &[AnyArray, Int4Array, Int4Array],
        AnyArray,
        Body::Typed(|_, types, a| Ok(get_slice(types[0].kind, a))),
    ),
    Builtin::new(
        "trim_array",
        &[AnyArray, Int4],
        AnyArray,
        Body::Plain(|a| trim_array(array(&a[0]), int4(&a[1]))),
    ),
    Builtin::new(
        "array_fill",
        &[AnyElement, Int4Array],
        AnyArray,
        Body::Typed(|_, types, a| array_fill(types[0], a)),
    )
    .non_strict(),
    Builtin::new(
        "array_fill",
        &[AnyElement, Int4Array, Int4Array],
        AnyArray,
        Body::Typed(|_, types, a| array_fill(types[0], a)),
    )
    .non_strict(),
    Builtin::new(
        "array_append",
        &[AnyCompatibleArray, AnyCompatible],
        AnyCompatibleArray,
        Body::Typed(|_, types, a| push_element(&a[0], types[1], &a[1], false)),
    )
    .non_strict()
    .operator("||"),
    Builtin::new(
        "array_prepend",
        &[AnyCompatible, AnyCompatibleArray],
        AnyCompatibleArray,
        Body::Typed(|_, types, a| push_element(&a[1], types[0], &a[0], true)),
    )
    .non_strict()
    .operator("||"),
    Builtin::new(
        "array_cat",
        &[AnyCompatibleArray, AnyCompatibleArray],
        AnyCompatibleArray,
        Body::Plain(|a| array_cat(&a[0], &a[1])),
    )
    .non_strict()
    .operator("||"),
    Builtin::new("array_position", &[AnyCompatibleArray, AnyCompatible], Int4, Body::Plain(array_position))
        .collated(CollationDependence::Equality)
        .non_strict(),
    Builtin::new(
        "array_position",
        &[AnyCompatibleArray, AnyCompatible, Int4],
        Int4,
        Body::Plain(array_position),
    )
    .collated(CollationDependence::Equality)
    .non_strict(),
    Builtin::new(
        "array_positions",
        &[AnyCompatibleArray, AnyCompatible],
        Int4Array,
        Body::Plain(|a| {
            if a[0].is_null() {
                return Ok(Datum::Null);
            }
            Ok(Datum::array(Int4, array_positions(a)?.map(Datum::Int4).collect()))
        }),
    )
    .collated(CollationDependence::Equality)
    .non_strict(),
    Builtin::new(
        "array_remove",
        &[AnyCompatibleArray, AnyCompatible],
        AnyCompatibleArray,
        Body::Plain(array_remove),
    )
    .collated(CollationDependence::Equality)
    .non_strict(),
    Builtin::new(
        "array_replace",
        &[AnyCompatibleArray, AnyCompatible, AnyCompatible],
        AnyCompatibleArray,
        Body::Plain(array_replace),
    )
    .collated(CollationDependence::Equality)
    .non_strict(),
    Builtin::new(
        "arraycontains",
        &[AnyArray, AnyArray],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(contains(array(&a[0]), array(&a[1]))))),
    )
    .operator("@>"),
    Builtin::new(
        "arraycontained",
        &[AnyArray, AnyArray],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(contains(array(&a[1]), array(&a[0]))))),
    )
    .operator("<@"),
    Builtin::new(
        "arrayoverlap",
        &[AnyArray, AnyArray],
        Bool,
        Body::Plain(|a| {
            let (x, y) = (array(&a[0]), array(&a[1]));
            let members = ElementSet::new(y, x.items.len());
            Ok(Datum::Bool(x.items.iter().any(|item| members.contains(item))))
        }),
    )
    .operator("&&"),
];

pub(super) static LISTS: &[&[Builtin]] = &[ARRAYS];
