//! AST for GRANT and REVOKE on objects, default privileges, REASSIGN and DROP OWNED, and COMMENT.

use super::{Ident, ObjectName, OperatorSignature, RoleName, RoutineKind, RoutineName, TypeName};

/// The kind of object that a statement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ObjectKind {
    /// A table, or any other relation that the TABLE keyword accepts.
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
    Tablespace,
    Extension,
}

/// GRANT or REVOKE of privileges on objects.
#[derive(Clone, Debug, PartialEq)]
pub struct GrantPrivileges {
    /// True for GRANT, false for REVOKE.
    pub is_grant: bool,
    /// Upper-case privilege names, each with its optional column list. Empty means ALL.
    pub privileges: Vec<(String, Vec<Ident>)>,
    /// The column list of ALL.
    pub columns: Vec<Ident>,
    pub objects: GrantObjects,
    /// `None` stands for PUBLIC.
    pub grantees: Vec<Option<RoleName>>,
    /// WITH GRANT OPTION in a GRANT, or GRANT OPTION FOR in a REVOKE.
    pub grant_option: bool,
    pub cascade: bool,
    /// GRANTED BY.
    pub grantor: Option<RoleName>,
}

/// The objects of a GRANT or REVOKE.
#[derive(Clone, Debug, PartialEq)]
pub struct GrantObjects {
    pub kind: ObjectKind,
    pub names: Vec<ObjectName>,
    /// True for `ALL ... IN SCHEMA`, in which case `names` lists schemas.
    pub in_schemas: bool,
    /// Whether the statement says FUNCTION, PROCEDURE or ROUTINE.
    pub routine_kind: RoutineKind,
    /// The routines, which are identified by name and argument types.
    pub routines: Vec<RoutineName>,
}

impl GrantObjects {
    /// Creates a list of objects that are identified by name alone.
    pub fn named(kind: ObjectKind, names: Vec<ObjectName>) -> GrantObjects {
        let (routine_kind, routines) = (RoutineKind::Function, Vec::new());
        GrantObjects { kind, names, in_schemas: false, routine_kind, routines }
    }
}

/// ALTER DEFAULT PRIVILEGES.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterDefaultPrivileges {
    /// FOR ROLE: the roles whose future objects are affected. Empty means the current role.
    pub for_roles: Vec<RoleName>,
    /// IN SCHEMA. Empty means all schemas.
    pub schemas: Vec<Ident>,
    /// The GRANT or REVOKE, with an empty object list.
    pub grant: GrantPrivileges,
}

/// REASSIGN OWNED or DROP OWNED.
#[derive(Clone, Debug, PartialEq)]
pub struct ReassignOrDropOwned {
    /// The current owners.
    pub owners: Vec<RoleName>,
    /// The new owner, or `None` for DROP OWNED.
    pub new_owner: Option<RoleName>,
    pub cascade: bool,
}

/// COMMENT.
#[derive(Clone, Debug, PartialEq)]
pub struct Comment {
    pub target: CommentTarget,
    /// `None` for IS NULL, which removes the comment.
    pub text: Option<String>,
}

/// The object of COMMENT ON.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum CommentTarget {
    Collation(ObjectName),
    Statistics(ObjectName),
    TextSearch(cairn_sql_types::regconfig::SearchKind, ObjectName),
    Object(ObjectKind, ObjectName),
    Column(ObjectName, Ident),
    /// A table constraint or a domain constraint.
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
    /// The source type and the target type.
    Cast(Box<[TypeName; 2]>),
}
