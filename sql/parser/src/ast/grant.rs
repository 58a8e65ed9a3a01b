//! GRANT, REVOKE, COMMENT, and what belongs to roles.

use super::{Ident, ObjectName, OperatorSignature, RoleName, RoutineKind, RoutineName, TypeName};

/// Kinds of objects as statements name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ObjectKind {
    /// A table or whatever is used like one.
    Table,
    View,
    MaterializedView,
    Index,
    Sequence,
    /// See [`super::RoutineChange`].
    Routine,
    Type,
    Domain,
    Schema,
    Database,
    Extension,
}

/// GRANT or REVOKE of rights on objects.
#[derive(Clone, Debug, PartialEq)]
pub struct GrantRights {
    /// GRANT rather than REVOKE.
    pub grants: bool,
    /// The rights in upper case, each with its columns, where some are named; empty: ALL.
    pub rights: Vec<(String, Vec<Ident>)>,
    /// Of ALL: its columns.
    pub columns: Vec<Ident>,
    /// What they are rights on.
    pub objects: GrantObjects,
    /// Who gets or loses them; `None`: PUBLIC.
    pub grantees: Vec<Option<RoleName>>,
    /// WITH GRANT OPTION; of REVOKE: GRANT OPTION FOR.
    pub option: bool,
    /// CASCADE.
    pub cascade: bool,
    /// GRANTED BY.
    pub grantor: Option<RoleName>,
}

/// What GRANT is about.
#[derive(Clone, Debug, PartialEq)]
pub struct GrantObjects {
    /// Kind.
    pub kind: ObjectKind,
    /// Names.
    pub names: Vec<ObjectName>,
    /// ALL … IN SCHEMA: the names are those of schemas.
    pub in_schemas: bool,
    /// Of which kind routines are.
    pub routine_kind: RoutineKind,
    /// Routines, which are named with their arguments.
    pub routines: Vec<RoutineName>,
}

impl GrantObjects {
    /// Objects that names are enough for.
    pub fn named(kind: ObjectKind, names: Vec<ObjectName>) -> GrantObjects {
        let (routine_kind, routines) = (RoutineKind::Function, Vec::new());
        GrantObjects { kind, names, in_schemas: false, routine_kind, routines }
    }
}

/// ALTER DEFAULT PRIVILEGES.
#[derive(Clone, Debug, PartialEq)]
pub struct DefaultRights {
    /// Who makes the objects; empty: the current role.
    pub by: Vec<RoleName>,
    /// In which schemas; empty: in all.
    pub schemas: Vec<Ident>,
    /// The GRANT or REVOKE, which names no objects.
    pub grant: GrantRights,
}

/// REASSIGN OWNED, or DROP OWNED.
#[derive(Clone, Debug, PartialEq)]
pub struct Owned {
    /// Whose objects.
    pub by: Vec<RoleName>,
    /// To whom they go; `None`: they are dropped.
    pub to: Option<RoleName>,
    /// CASCADE.
    pub cascade: bool,
}

/// COMMENT.
#[derive(Clone, Debug, PartialEq)]
pub struct Comment {
    /// What it is on.
    pub on: Commented,
    /// `None`: NULL.
    pub text: Option<String>,
}

/// What COMMENT is on.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Commented {
    Object(ObjectKind, ObjectName),
    Column(ObjectName, Ident),
    /// Of a table, or of a domain.
    Constraint {
        name: Ident,
        on: ObjectName,
        is_domain: bool,
    },
    Trigger {
        name: Ident,
        on: ObjectName,
    },
    Policy {
        name: Ident,
        on: ObjectName,
    },
    Role(RoleName),
    Operator(Box<OperatorSignature>),
    /// From a type to another.
    Cast(Box<[TypeName; 2]>),
}
