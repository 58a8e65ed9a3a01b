//! Resolves polymorphic types (`anyelement`, `anyarray`, `anycompatible` and so on) from the
//! argument types of a call. See "Polymorphic Types" in the PostgreSQL manual.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Repr, Type, TypeKind, range};

use super::casts::UserCasts;
use super::coerce::{can_coerce_implicitly, with_position};

/// The concrete types that a call substitutes for the polymorphic types of a signature.
#[derive(Clone, Copy, Debug)]
pub struct PolymorphicTypes {
    /// It is a domain if all arguments that determine it have that domain.
    element: Type,
    /// The element, range and multirange type, if an argument determines them. Several range types
    /// can share an element type.
    ranges: Option<[TypeKind; 3]>,
}

impl From<TypeKind> for PolymorphicTypes {
    fn from(element: TypeKind) -> PolymorphicTypes {
        PolymorphicTypes { element: element.into(), ranges: None }
    }
}

impl PolymorphicTypes {
    fn ranges(self) -> Option<[TypeKind; 3]> {
        self.ranges.or_else(|| range::builtin_for_subtype(self.element.kind))
    }
}

/// How a polymorphic type relates to the element type.
enum PolymorphicForm {
    Element,
    Array,
    Range,
    Multirange,
}

/// Returns the form of a polymorphic type, or `None` if it is not in the selected family.
/// `is_compatible` selects the `anycompatible` family, whose arguments need only a common type,
/// instead of the `anyelement` family.
fn form(kind: TypeKind, is_compatible: bool) -> Option<PolymorphicForm> {
    Some(match (kind, is_compatible) {
        (TypeKind::AnyElement | TypeKind::AnyNonArray | TypeKind::AnyEnum, false) => PolymorphicForm::Element,
        (TypeKind::AnyCompatible | TypeKind::AnyCompatibleNonArray, true) => PolymorphicForm::Element,
        (TypeKind::AnyArray, false) | (TypeKind::AnyCompatibleArray, true) => PolymorphicForm::Array,
        (TypeKind::AnyRange, false) | (TypeKind::AnyCompatibleRange, true) => PolymorphicForm::Range,
        (TypeKind::AnyMultirange, false) | (TypeKind::AnyCompatibleMultirange, true) => {
            PolymorphicForm::Multirange
        }
        _ => return None,
    })
}

/// Returns the element type that each polymorphic argument of one family implies. An item is `None`
/// if the argument has the wrong form.
fn implied_elements<'a, T: Copy + Into<Type>>(
    candidate: &'a [T],
    given: &'a [Type],
    is_compatible: bool,
) -> impl Iterator<Item = Option<Type>> + 'a {
    let known = kinds_of(candidate).zip(given).filter(|(_, from)| from.kind != TypeKind::Unknown);
    known.filter_map(move |(to, from)| {
        let subtype = |repr| (from.kind.repr() == repr).then(|| range::subtype_of(from.kind).into());
        Some(match form(to, is_compatible)? {
            PolymorphicForm::Element if to == TypeKind::AnyEnum => Some(from.base()),
            PolymorphicForm::Element => Some(*from),
            PolymorphicForm::Array => from.element(),
            PolymorphicForm::Range => subtype(Repr::Range),
            PolymorphicForm::Multirange => subtype(Repr::Multirange),
        })
    })
}

fn kinds_of<T: Copy + Into<Type>>(signature: &[T]) -> impl Iterator<Item = TypeKind> {
    signature.iter().map(|ty| (*ty).into().kind)
}

/// Returns true if the polymorphic arguments are consistent: one base element type for the
/// `anyelement` family, and a common type for the `anycompatible` family.
pub fn is_polymorphic_match<T: Copy + Into<Type>>(
    candidate: &[T],
    given: &[Type],
    casts: UserCasts<'_>,
) -> bool {
    let same: Vec<_> = implied_elements(candidate, given, false).map(|element| Some(element?.kind)).collect();
    let mut compatible = implied_elements(candidate, given, true).peekable();
    // `anyenum` has no default, so an argument must determine it.
    (!same.is_empty() || kinds_of(candidate).all(|kind| kind != TypeKind::AnyEnum))
        && same.iter().all(|element| element.is_some() && *element == same[0])
        && ranges_of(candidate, given).all(|types| Some(types) == ranges_of(candidate, given).next())
        && (compatible.peek().is_none() || common_kind(compatible, casts).is_some())
}

/// Returns the type that all `types` can be cast to implicitly, if they are in one category.
fn common_kind(types: impl Iterator<Item = Option<Type>>, casts: UserCasts<'_>) -> Option<TypeKind> {
    let kinds = types.map(|ty| Some(ty?.kind)).collect::<Option<Vec<TypeKind>>>()?;
    let mut best = *kinds.first()?;
    for kind in &kinds[1..] {
        if kind.category() != best.category() {
            return None;
        }
        if is_wider(*kind, best, casts) {
            best = *kind;
        }
    }
    kinds.iter().all(|kind| can_coerce_implicitly(*kind, best, casts)).then_some(best)
}

/// Returns true if `kind` should replace `than` as the candidate for a common type.
pub(crate) fn is_wider(kind: TypeKind, than: TypeKind, casts: UserCasts<'_>) -> bool {
    let converts_back = kind != TypeKind::Record && can_coerce_implicitly(kind, than, casts);
    !than.is_preferred() && can_coerce_implicitly(than, kind, casts) && !converts_back
}

/// Infers the polymorphic types of a signature from the argument types. Returns `None` if they do
/// not determine them.
pub fn infer_polymorphic<T: Copy + Into<Type>>(candidate: &[T], given: &[Type]) -> Option<PolymorphicTypes> {
    let implied = |is_compatible| implied_elements(candidate, given, is_compatible);
    let same = implied(false).flatten().next().map(|element| element.kind);
    let kind = same.or_else(|| common_kind(implied(true), UserCasts::default()))?;
    let mut domains = implied(false).chain(implied(true)).flatten().map(Type::domain);
    let domain = domains.next().flatten().filter(|first| domains.all(|other| other == Some(*first)));
    Some(PolymorphicTypes {
        element: Type::new(kind).with_domain(domain),
        ranges: ranges_of(candidate, given).next(),
    })
}

/// Returns the element, range and multirange type of each polymorphic range or multirange argument.
fn ranges_of<T: Copy + Into<Type>>(candidate: &[T], given: &[Type]) -> impl Iterator<Item = [TypeKind; 3]> {
    let over_ranges = kinds_of(candidate).zip(given).filter(|(to, _)| is_polymorphic_range(*to));
    over_ranges.filter_map(|(_, from)| range::related_types(from.kind))
}

/// Returns true for the polymorphic range and multirange types.
pub fn is_polymorphic_range(kind: TypeKind) -> bool {
    matches!(
        form(kind, false).or_else(|| form(kind, true)),
        Some(PolymorphicForm::Range | PolymorphicForm::Multirange)
    )
}

/// Replaces a polymorphic type with its concrete type. An undetermined element type defaults to
/// `text`.
pub fn resolve_polymorphic(declared: impl Into<Type>, resolved: Option<PolymorphicTypes>) -> Type {
    let declared = declared.into();
    let kind = declared.kind;
    let Some(form) = form(kind, false).or_else(|| form(kind, true)) else {
        return if kind == TypeKind::Any && resolved.is_none() { TypeKind::Text.into() } else { declared };
    };
    Type::new(match (form, resolved) {
        (PolymorphicForm::Element, Some(resolved)) => return resolved.element,
        (PolymorphicForm::Array, Some(resolved)) => return resolved.element.array().unwrap_or(declared),
        (PolymorphicForm::Range, Some(resolved)) => resolved.ranges().map_or(kind, |[_, range, _]| range),
        (PolymorphicForm::Multirange, Some(resolved)) => {
            resolved.ranges().map_or(kind, |[.., multirange]| multirange)
        }
        (PolymorphicForm::Element, None) if kind == TypeKind::AnyEnum => kind,
        (PolymorphicForm::Element, None) => TypeKind::Text,
        (PolymorphicForm::Array, None) => TypeKind::TextArray,
        (_, None) => kind,
    })
}

/// Returns the array type for an element type. An array type maps to itself, because nesting only
/// adds a dimension. Fails with 0A000 for a domain over an array, which would remain an element.
pub fn array_of(element: Type, position: usize) -> Result<Type> {
    let element = element.unmodified();
    if element.kind.is_array() && element.domain().is_some() && !element.named_oid().1 {
        return Err(with_position(SqlError::unsupported("an array of a domain over an array"), position));
    }
    if matches!(element.kind, TypeKind::Int2Vector | TypeKind::OidVector) {
        return Err(with_position(
            SqlError::unsupported(format_args!("an array of {}", element.kind.name())),
            position,
        ));
    }
    element.array().or_else(|| element.element()?.array()).ok_or_else(|| {
        let message = format!("could not find array type for data type {}", element);
        with_position(SqlError::new(SqlState::UNDEFINED_OBJECT, message), position)
    })
}

/// Returns a function's result type, resolving it if it is polymorphic.
pub fn result_type(declared: TypeKind, resolved: Option<PolymorphicTypes>, position: usize) -> Result<Type> {
    match (declared, resolved) {
        (TypeKind::AnyArray | TypeKind::AnyCompatibleArray, Some(resolved)) => {
            array_of(resolved.element, position)
        }
        _ => Ok(resolve_polymorphic(declared, resolved)),
    }
}
