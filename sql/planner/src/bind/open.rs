//! Polymorphic types: what `anyelement` and its like stand for in a call.

use super::casts::Casts;
use super::coerce::{at, converts};
use crate::error::{Result, SqlError, SqlState};
use crate::types::{Repr, Type, TypeKind, range};

/// What the polymorphic types of a signature stand for.
#[derive(Clone, Copy, Debug)]
pub struct Open {
    element: TypeKind,
    /// The types of its ranges, where an argument has one: several may be over a type.
    ranges: Option<[TypeKind; 3]>,
}

impl From<TypeKind> for Open {
    fn from(element: TypeKind) -> Open {
        Open { element, ranges: None }
    }
}

impl Open {
    fn ranges(self) -> Option<[TypeKind; 3]> {
        self.ranges.or_else(|| range::over(self.element))
    }
}

/// What a polymorphic type has to do with the one that its signature is open for.
enum Form {
    /// It is that one.
    Itself,
    Array,
    Range,
    Multirange,
}

/// The form of a polymorphic type; `is_common`: arguments need not be of one type, but to have a common one.
fn form(kind: TypeKind, is_common: bool) -> Option<Form> {
    Some(match (kind, is_common) {
        (TypeKind::AnyElement | TypeKind::AnyNonArray | TypeKind::AnyEnum, false) => Form::Itself,
        (TypeKind::AnyCompatible | TypeKind::AnyCompatibleNonArray, true) => Form::Itself,
        (TypeKind::AnyArray, false) | (TypeKind::AnyCompatibleArray, true) => Form::Array,
        (TypeKind::AnyRange, false) | (TypeKind::AnyCompatibleRange, true) => Form::Range,
        (TypeKind::AnyMultirange, false) | (TypeKind::AnyCompatibleMultirange, true) => Form::Multirange,
        _ => return None,
    })
}

/// What the arguments for polymorphic types of a signature say of the type that it is open for.
fn elements<'a>(
    candidate: &'a [TypeKind],
    given: &'a [TypeKind],
    is_common: bool,
) -> impl Iterator<Item = Option<TypeKind>> + 'a {
    let known = candidate.iter().zip(given).filter(|(_, from)| **from != TypeKind::Unknown);
    known.filter_map(move |(to, from)| {
        Some(match form(*to, is_common)? {
            Form::Itself => Some(*from),
            Form::Array => from.element(),
            Form::Range => (from.repr() == Repr::Range).then(|| range::values_of(*from)),
            Form::Multirange => (from.repr() == Repr::Multirange).then(|| range::values_of(*from)),
        })
    })
}

/// Whether polymorphic arguments agree on one element type, or have a common one.
pub fn polymorphic_ok(candidate: &[TypeKind], given: &[TypeKind], casts: Casts<'_>) -> bool {
    let same: Vec<_> = elements(candidate, given, false).collect();
    let mut compatible = elements(candidate, given, true).peekable();
    // What an enum is, only an argument can say.
    (!same.is_empty() || !candidate.contains(&TypeKind::AnyEnum))
        && same.iter().all(|element| element.is_some() && *element == same[0])
        && ranges_of(candidate, given).all(|types| Some(types) == ranges_of(candidate, given).next())
        && (compatible.peek().is_none() || common_kind(compatible, casts).is_some())
}

/// The type that all others convert to, where they are of one category.
fn common_kind(kinds: impl Iterator<Item = Option<TypeKind>>, casts: Casts<'_>) -> Option<TypeKind> {
    let kinds = kinds.collect::<Option<Vec<TypeKind>>>()?;
    let mut best = *kinds.first()?;
    for kind in &kinds[1..] {
        if kind.category() != best.category() {
            return None;
        }
        if is_wider(*kind, best, casts) {
            best = *kind;
        }
    }
    kinds.iter().all(|kind| converts(*kind, best, casts)).then_some(best)
}

/// Whether a type takes the place of another as the common one.
pub(super) fn is_wider(kind: TypeKind, than: TypeKind, casts: Casts<'_>) -> bool {
    let converts_back = kind != TypeKind::Record && converts(kind, than, casts);
    !than.is_preferred() && converts(than, kind, casts) && !converts_back
}

/// The type that a signature is open for, as far as the arguments say.
pub fn element_of(candidate: &[TypeKind], given: &[TypeKind]) -> Option<Open> {
    let same = elements(candidate, given, false).flatten().next();
    let element = same.or_else(|| common_kind(elements(candidate, given, true), Casts::default()))?;
    Some(Open { element, ranges: ranges_of(candidate, given).next() })
}

/// The types of ranges that arguments have, with their multiranges'.
fn ranges_of(candidate: &[TypeKind], given: &[TypeKind]) -> impl Iterator<Item = [TypeKind; 3]> {
    let over_ranges = candidate.iter().zip(given).filter(|(to, _)| is_over_ranges(**to));
    over_ranges.filter_map(|(_, from)| range::types_of(*from))
}

/// Whether a polymorphic type is one of ranges.
pub fn is_over_ranges(kind: TypeKind) -> bool {
    matches!(form(kind, false).or_else(|| form(kind, true)), Some(Form::Range | Form::Multirange))
}

/// A type with the polymorphic ones replaced.
pub fn concrete(kind: TypeKind, open: Option<Open>) -> TypeKind {
    let Some(form) = form(kind, false).or_else(|| form(kind, true)) else {
        return if kind == TypeKind::Any && open.is_none() { TypeKind::Text } else { kind };
    };
    match (form, open) {
        (Form::Itself, Some(open)) => open.element,
        (Form::Array, Some(open)) => open.element.array().unwrap_or(kind),
        (Form::Range, Some(open)) => open.ranges().map_or(kind, |[_, range, _]| range),
        (Form::Multirange, Some(open)) => open.ranges().map_or(kind, |[.., many]| many),
        (Form::Itself, None) if kind == TypeKind::AnyEnum => kind,
        (Form::Itself, None) => TypeKind::Text,
        (Form::Array, None) => TypeKind::TextArray,
        (_, None) => kind,
    }
}

/// The array type over an element type, which is its own where arrays get a dimension more.
pub fn array_of(element: TypeKind, position: usize) -> Result<Type> {
    if matches!(element, TypeKind::Int2Vector | TypeKind::OidVector) {
        return Err(at(SqlError::unsupported(format_args!("an array of {}", element.name())), position));
    }
    element.array().or(element.is_array().then_some(element)).map(Type::new).ok_or_else(|| {
        let message = format!("could not find array type for data type {}", Type::new(element));
        at(SqlError::new(SqlState::UNDEFINED_OBJECT, message), position)
    })
}

/// A function's result type, a polymorphic one by the element type of its arguments.
pub fn result_type(declared: TypeKind, open: Option<Open>, position: usize) -> Result<Type> {
    match (declared, open) {
        (TypeKind::AnyArray | TypeKind::AnyCompatibleArray, Some(open)) => array_of(open.element, position),
        _ => Ok(Type::new(concrete(declared, open))),
    }
}
