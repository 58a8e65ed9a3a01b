//! Resolves polymorphic types (`anyelement`, `anyarray`, `anycompatible` and so on) from the
//! argument types of a call. See "Polymorphic Types" in the PostgreSQL manual.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Repr, Type, TypeKind, range};

use super::casts::UserCasts;
use super::coerce::{can_coerce_implicitly, with_position};

/// The concrete types that a call substitutes for the polymorphic types of a signature.
#[derive(Clone, Copy, Debug)]
pub struct PolymorphicTypes {
    /// Those of the `anyelement` family.
    same: FamilyTypes,
    /// Those of the `anycompatible` family, which is independent of the other.
    compatible: FamilyTypes,
}

/// The concrete types for one family of polymorphic types.
#[derive(Clone, Copy, Debug)]
struct FamilyTypes {
    /// It is a domain if all arguments that determine it have that domain.
    element: Type,
    /// The element, range and multirange type, if an argument determines them. Several range types
    /// can share an element type.
    ranges: Option<[TypeKind; 3]>,
}

impl From<TypeKind> for PolymorphicTypes {
    fn from(element: TypeKind) -> PolymorphicTypes {
        let types = FamilyTypes { element: element.into(), ranges: None };
        PolymorphicTypes { same: types, compatible: types }
    }
}

impl PolymorphicTypes {
    fn family_of(self, kind: TypeKind) -> FamilyTypes {
        if form(kind, true).is_some() { self.compatible } else { self.same }
    }
}

impl FamilyTypes {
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
    let has_compatible = implied_elements(candidate, given, true).next().is_some();
    let has_one_range = |is_compatible| {
        let first = ranges_of(candidate, given, is_compatible).next();
        ranges_of(candidate, given, is_compatible).all(|types| Some(types) == first)
    };
    // A range cannot be cast, so its element type must be the common type.
    let fits_range = |common| ranges_of(candidate, given, true).all(|[element, ..]| element == common);
    // `anyenum` has no default, so an argument must determine it.
    (!same.is_empty() || kinds_of(candidate).all(|kind| kind != TypeKind::AnyEnum))
        && same.iter().all(|element| element.is_some() && *element == same[0])
        && has_one_range(false)
        && has_one_range(true)
        && (!has_compatible
            || common_kind(implied_elements(candidate, given, true), casts).is_some_and(fits_range))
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
    let [same, compatible] = [false, true].map(|is_compatible| {
        let implied = || implied_elements(candidate, given, is_compatible);
        let kind = match is_compatible {
            true => common_kind(implied(), UserCasts::default())?,
            false => implied().flatten().next()?.kind,
        };
        let mut domains = implied().flatten().map(Type::domain);
        let domain = domains.next().flatten().filter(|first| domains.all(|other| other == Some(*first)));
        let ranges = ranges_of(candidate, given, is_compatible).next();
        Some(FamilyTypes { element: Type::new(kind).with_domain(domain), ranges })
    });
    Some(PolymorphicTypes { same: same.or(compatible)?, compatible: compatible.or(same)? })
}

/// Returns the element, range and multirange type of each range or multirange argument of a family.
fn ranges_of<T: Copy + Into<Type>>(
    candidate: &[T],
    given: &[Type],
    is_compatible: bool,
) -> impl Iterator<Item = [TypeKind; 3]> {
    let is_wanted = move |to| is_polymorphic_range(to) && form(to, is_compatible).is_some();
    let over_ranges = kinds_of(candidate).zip(given).filter(move |(to, _)| is_wanted(*to));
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
    Type::new(match (form, resolved.map(|resolved| resolved.family_of(kind))) {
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
            array_of(resolved.family_of(declared).element, position)
        }
        _ => Ok(resolve_polymorphic(declared, resolved)),
    }
}
