//! The collation of a column or expression. Follows "Collation Support" in the PostgreSQL manual.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use super::{C, DEFAULT};
use crate::{Category, Oid, Type, TypeKind};

/// A collation, and how an expression got it.
///
/// All derivations compare equal, because a collation is not part of a type's identity. To compare
/// collations, use [`Type::collation_oid`].
#[derive(Clone, Copy, Debug)]
pub struct Derivation {
    /// 0 for the collation of the type.
    oid: Oid,
    /// 0 if implicit, `EXPLICIT`, or the second of two implicit collations that conflict.
    other: Oid,
}

const EXPLICIT: Oid = Oid::MAX;

impl Derivation {
    /// The collation of the type: "C" for `name`, and the database's for other strings.
    pub const OF_TYPE: Derivation = Derivation::implicit(0);

    /// The collation of a column, domain or variable.
    pub const fn implicit(oid: Oid) -> Derivation {
        Derivation { oid, other: 0 }
    }

    /// The collation of a COLLATE clause in an expression.
    pub const fn explicit(oid: Oid) -> Derivation {
        Derivation { oid, other: EXPLICIT }
    }

    /// Returns the numbers that a stored expression keeps: the OID of the collation, and that of a
    /// conflicting one or `Oid::MAX` if it is explicit.
    pub const fn to_stored(self) -> [Oid; 2] {
        [self.oid, self.other]
    }

    /// Reverses [`Derivation::to_stored`].
    pub const fn from_stored([oid, other]: [Oid; 2]) -> Derivation {
        Derivation { oid, other }
    }

    /// Returns the collation, unless it is that of the type.
    pub fn declared(self) -> Option<Oid> {
        (self.oid != 0).then_some(self.oid)
    }

    /// Returns the two implicit collations that make this one indeterminate, if it is.
    pub fn conflict(self) -> Option<[Oid; 2]> {
        (self.other != 0 && self.other != EXPLICIT).then_some([self.oid, self.other])
    }

    /// Returns the derivation that a reference to the expression has in an enclosing query.
    #[must_use]
    pub fn referenced(self) -> Derivation {
        if self.other == EXPLICIT { Derivation::implicit(self.oid) } else { self }
    }

    /// Combines the collations of two inputs. Fails with both if they are explicit and differ.
    pub fn merge(self, next: Derivation) -> Result<Derivation, [Oid; 2]> {
        let strength = |of: Derivation| match (of.oid, of.other) {
            (_, EXPLICIT) => 3,
            (0 | DEFAULT, 0) => 0,
            (_, 0) => 1,
            _ => 2,
        };
        match (strength(self), strength(next)) {
            (3, 3) if self.oid != next.oid => Err([self.oid, next.oid]),
            (1, 1) if self.oid != next.oid => Ok(Derivation { oid: self.oid, other: next.oid }),
            (first, second) => Ok(if second > first { next } else { self }),
        }
    }
}

impl TypeKind {
    /// Returns true for string types and their arrays.
    pub fn is_collatable(self) -> bool {
        self.element().unwrap_or(self).category() == Category::String
    }
}

impl Type {
    /// Returns the collation that a value of this type contributes to an enclosing expression.
    pub fn derivation(self) -> Derivation {
        match (self.collation.oid, self.kind) {
            (0, TypeKind::Name | TypeKind::NameArray) => Derivation::implicit(C),
            _ => self.collation,
        }
    }

    /// Returns the OID of the collation, or 0 if the type is not collatable.
    pub fn collation_oid(self) -> Oid {
        if self.kind.is_collatable() { self.derivation().declared().unwrap_or(DEFAULT) } else { 0 }
    }

    /// Returns the type with another collation, or with none if it is not collatable. An unknown
    /// literal keeps the collation until its type is resolved.
    #[must_use]
    pub fn with_collation(self, collation: Derivation) -> Type {
        let applies = collation.oid != 0 && (self.kind.is_collatable() || self.kind == TypeKind::Unknown);
        Type { collation: if applies { collation } else { Derivation::OF_TYPE }, ..self }
    }

    /// Returns the type of a reference to a column of this type. See [`Derivation::referenced`].
    #[must_use]
    pub fn referenced(self) -> Type {
        Type { collation: self.collation.referenced(), ..self }
    }
}

impl PartialEq for Derivation {
    fn eq(&self, _: &Derivation) -> bool {
        true
    }
}

impl Eq for Derivation {}

impl PartialOrd for Derivation {
    fn partial_cmp(&self, other: &Derivation) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Derivation {
    fn cmp(&self, _: &Derivation) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for Derivation {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
