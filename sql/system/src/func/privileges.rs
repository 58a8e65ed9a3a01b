//! Access privilege inquiry functions (`has_*_privilege`, `pg_has_role`) and ACL functions
//! (`acldefault`, `aclexplode`).

use cairn_sql_catalog::DescriptorKind;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::{AclItem, Privileges, default_acl};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::func::args::*;
use cairn_sql_expr::func::table::{Rows, TableFunction};
use cairn_sql_expr::func::{Body, Builtin};
use cairn_sql_types::builtin::{Bool, Int2, Name, Text};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, interrupt};

use super::catalog::{
    catalog_source, resolve_database, resolve_function, resolve_relation, resolve_schema, resolve_type,
};
use super::tablespace::resolve_tablespace;

const OID: TypeKind = TypeKind::Oid;

/// Returns the default ACL of a new object of the given kind, owned by `owner`.
fn acldefault(c: &EvalContext, kind: &Datum, owner: u32) -> Result<Datum> {
    let Datum::Char(letter) = kind else { return Ok(Datum::Null) };
    let owner_only = |privileges| {
        vec![AclItem { grantee: owner, grantor: owner, privileges, grantable: Privileges::NONE }]
    };
    let list = match letter {
        b'c' => Vec::new(),
        b'r' => default_acl(DescriptorKind::Table, owner),
        b's' => default_acl(DescriptorKind::Sequence, owner),
        b'd' => default_acl(DescriptorKind::Database, owner),
        b'f' => default_acl(DescriptorKind::Routine, owner),
        b'n' => default_acl(DescriptorKind::Schema, owner),
        // Languages have the same default as types: `USAGE` for `PUBLIC`.
        b'T' | b'l' => default_acl(DescriptorKind::Type, owner),
        b'L' => owner_only(Privileges::SELECT.union(Privileges::UPDATE)),
        b't' => owner_only(Privileges::CREATE),
        b'F' | b'S' => owner_only(Privileges::USAGE),
        other => {
            let message = format!("unrecognized object type abbreviation: {}", char::from(*other));
            return Err(SqlError::new(SqlState::INTERNAL, message));
        }
    };
    Ok(crate::acl_to_datum(&catalog_source(c)?.roles(), &list))
}

/// `pg_has_role`: returns whether `member` holds any of the privileges in the list `requested` on
/// `role`. `None` stands for the current role.
fn has_role(c: &EvalContext, member: Option<&Datum>, role: &Datum, requested: &str) -> Result<Datum> {
    let roles = catalog_source(c)?.current_roles();
    let find = |role: &Datum| match role {
        Datum::Oid(id) => Ok(*id),
        name => roles.find(text(name)).map(|role| role.id).ok_or_else(|| {
            let message = format!("role \"{}\" does not exist", text(name));
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        }),
    };
    let current = Datum::text(c.session.current_user());
    let (member, role) = (find(member.unwrap_or(&current))?, find(role)?);
    let is_superuser = roles.get(member).is_some_and(|member| member.is_superuser);
    let mut is_granted = is_superuser;
    for privilege in requested.split(',').map(str::trim) {
        interrupt::checkpoint();
        is_granted |= match privilege.to_ascii_uppercase().as_str() {
            "MEMBER" => roles.is_member(member, role),
            "USAGE" => roles.inherits(member, role),
            "SET" => roles.can_set(member, role),
            "SET WITH ADMIN OPTION"
            | "SET WITH GRANT OPTION"
            | "MEMBER WITH ADMIN OPTION"
            | "MEMBER WITH GRANT OPTION"
            | "USAGE WITH ADMIN OPTION"
            | "USAGE WITH GRANT OPTION" => roles.is_admin(member, role),
            _ => return Err(unrecognized_privilege(privilege)),
        };
    }
    Ok(Datum::Bool(is_granted))
}

fn unrecognized_privilege(privilege: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("unrecognized privilege type: \"{privilege}\""))
}

/// Implements `has_parameter_privilege` for `role`, or for the current role.
///
/// As in PostgreSQL, the result reflects grants only and ignores whether every role may set the
/// parameter. GRANT ON PARAMETER is not supported, so only superusers have these privileges.
fn has_parameter_privilege(c: &EvalContext, role: Option<&Datum>, requested: &Datum) -> Result<Datum> {
    for privilege in text(requested).split(',').map(str::trim) {
        let upper = privilege.to_uppercase();
        if !matches!(upper.strip_suffix(" WITH GRANT OPTION").unwrap_or(&upper), "SET" | "ALTER SYSTEM") {
            return Err(unrecognized_privilege(privilege));
        }
    }
    if role.and_then(Datum::as_str) == Some("public") {
        return Ok(Datum::Bool(false));
    }
    let current = Datum::text(c.session.current_user());
    let role = resolve_role(c, role.unwrap_or(&current))?;
    Ok(Datum::Bool(catalog_source(c)?.roles().get(role).is_some_and(|role| role.is_superuser)))
}

/// Resolves a role given by OID or by name.
fn resolve_role(c: &EvalContext, role: &Datum) -> Result<u32> {
    match role {
        Datum::Oid(id) => Ok(*id),
        name => catalog_source(c)?.roles().find(text(name)).map(|role| role.id).ok_or_else(|| {
            let message = format!("role \"{}\" does not exist", text(name));
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        }),
    }
}

/// Returns one row for each privilege in an ACL.
fn aclexplode(c: &EvalContext, list: &Datum) -> Result<Rows> {
    let roles = catalog_source(c)?.roles();
    let mut rows = Vec::new();
    for item in &array(list).items {
        interrupt::checkpoint();
        if item.is_null() {
            let message = "ACL arrays must not contain null values";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        }
        let granted = AclItem::parse(text(item), &roles).ok_or_else(|| {
            SqlError::new(SqlState::INVALID_TEXT, format!("invalid aclitem: \"{}\"", text(item)))
        })?;
        rows.extend(granted.privileges.iter_named().map(|(privilege, bit)| {
            let is_grantable = !granted.grantable.intersection(bit).is_empty();
            Ok(vec![
                Datum::Oid(granted.grantor),
                Datum::Oid(granted.grantee),
                Datum::text(privilege),
                Datum::Bool(is_grantable),
            ])
        }));
    }
    Ok(Box::new(rows.into_iter()))
}

/// Returns whether `role` holds any of the privileges in a list such as
/// `SELECT, UPDATE WITH GRANT OPTION`, or NULL if the object does not exist. `valid` is the set of
/// privileges that apply to this kind of object.
fn has_any_privilege(
    c: &EvalContext,
    role: Option<&Datum>,
    (object, part): (u32, Part),
    (requested, valid): (&str, Privileges),
) -> Result<Datum> {
    let current = Datum::text(c.session.current_user());
    let role = resolve_role(c, role.unwrap_or(&current))?;
    let Some((privileges, grantable)) = catalog_source(c)?.privileges(role, object, part) else {
        return Ok(Datum::Null);
    };
    let mut is_granted = false;
    for requested in requested.split(',') {
        interrupt::checkpoint();
        let upper = requested.trim().to_uppercase();
        let (name, held) = match upper.strip_suffix(" WITH GRANT OPTION") {
            Some(name) => (name, grantable),
            None => (upper.as_str(), privileges),
        };
        let privilege = Privileges::from_name(name)
            .filter(|privilege| valid.intersection(*privilege) == *privilege)
            .ok_or_else(|| unrecognized_privilege(requested.trim()))?;
        is_granted |= !held.intersection(privilege).is_empty();
    }
    Ok(Datum::Bool(is_granted))
}

/// Checks privileges on a column. A privilege on the whole table is sufficient.
fn check_column(
    c: &EvalContext,
    role: Option<&Datum>,
    table: u32,
    column: &Datum,
    requested: &str,
) -> Result<Datum> {
    let requested = (requested, Privileges::ALL_ON_COLUMN);
    let Some(found) = catalog_source(c)?.relation(table) else {
        return has_any_privilege(c, role, (table, Part::Whole), requested);
    };
    let attnum = match column {
        Datum::Int2(number) if *number < 0 || found.columns.is_empty() => Some(*number),
        Datum::Int2(number) => match found.column_by_client_attnum(*number) {
            Some(column) => Some(column.attnum),
            None => return Ok(Datum::Null),
        },
        name => found.columns.iter().find(|c| c.name == text(name)).map(|c| c.attnum),
    };
    let attnum = attnum.ok_or_else(|| {
        let message = format!("column \"{}\" of relation \"{}\" does not exist", text(column), found.name);
        SqlError::new(SqlState::UNDEFINED_COLUMN, message)
    })?;
    match has_any_privilege(c, role, (table, Part::Whole), requested)? {
        Datum::Bool(false) => has_any_privilege(c, role, (table, Part::Column(attnum)), requested),
        other => Ok(other),
    }
}

/// Returns whether a role holds a privilege on the table or on at least one of its columns.
fn check_any_column(
    c: &EvalContext,
    role: Option<&Datum>,
    table: u32,
    requested: (&str, Privileges),
) -> Result<Datum> {
    let found = catalog_source(c)?.relation(table);
    for column in found.iter().flat_map(|table| &table.columns) {
        if let Datum::Bool(true) =
            has_any_privilege(c, role, (table, Part::Column(column.attnum)), requested)?
        {
            return Ok(Datum::Bool(true));
        }
    }
    check_object(c, role, table, requested)
}

fn check_object(
    c: &EvalContext,
    role: Option<&Datum>,
    object: u32,
    requested: (&str, Privileges),
) -> Result<Datum> {
    has_any_privilege(c, role, (object, Part::Whole), requested)
}

/// Defines the six overloads of a `has_*_privilege` function. The object is given by name or OID,
/// and the role by name, by OID or not at all (the current role).
macro_rules! has {
    ($name:literal $object:ident $how:ident $known:expr) => {
        [
            has!($name $object $how $known; [Text, Text] |a| (None, &a[0], &a[1])),
            has!($name $object $how $known; [OID, Text] |a| (None, &a[0], &a[1])),
            has!($name $object $how $known; [Name, Text, Text] |a| (Some(&a[0]), &a[1], &a[2])),
            has!($name $object $how $known; [Name, OID, Text] |a| (Some(&a[0]), &a[1], &a[2])),
            has!($name $object $how $known; [OID, Text, Text] |a| (Some(&a[0]), &a[1], &a[2])),
            has!($name $object $how $known; [OID, OID, Text] |a| (Some(&a[0]), &a[1], &a[2])),
        ]
    };
    ($name:literal $object:ident $how:ident $known:expr; [$($arg:expr),*] |$a:ident| $given:expr) => {
        Builtin::new(
            $name,
            &[$($arg),*],
            Bool,
            Body::Context(|c, $a| {
                let (role, object, privileges): (Option<&Datum>, &Datum, &Datum) = $given;
                $how(c, role, $object(c, object)?, (text(privileges), $known))
            }),
        )
        .stable()
    };
}

static ON_TABLES: [Builtin; 6] =
    has!("has_table_privilege" resolve_relation check_object Privileges::all_for(DescriptorKind::Table));
static ON_ANY_COLUMNS: [Builtin; 6] =
    has!("has_any_column_privilege" resolve_relation check_any_column Privileges::ALL_ON_COLUMN);
static ON_SEQUENCES: [Builtin; 6] = has!("has_sequence_privilege" resolve_relation check_object Privileges::all_for(DescriptorKind::Sequence));
static ON_SCHEMAS: [Builtin; 6] =
    has!("has_schema_privilege" resolve_schema check_object Privileges::all_for(DescriptorKind::Schema));
static ON_TABLESPACES: [Builtin; 6] =
    has!("has_tablespace_privilege" resolve_tablespace check_object Privileges::CREATE);
static ON_DATABASES: [Builtin; 6] = has!("has_database_privilege" resolve_database check_object Privileges::all_for(DescriptorKind::Database));
static ON_TYPES: [Builtin; 6] =
    has!("has_type_privilege" resolve_type check_object Privileges::all_for(DescriptorKind::Type));
static ON_FUNCTIONS: [Builtin; 6] =
    has!("has_function_privilege" resolve_function check_object Privileges::all_for(DescriptorKind::Routine));

pub(super) static ON_SERVERS: [Builtin; 6] =
    has!("has_server_privilege" resolve_server check_object Privileges::USAGE);
pub(super) static ON_WRAPPERS: [Builtin; 6] =
    has!("has_foreign_data_wrapper_privilege" resolve_wrapper check_object Privileges::USAGE);

fn resolve_server(_: &EvalContext, object: &Datum) -> Result<u32> {
    resolve_absent("server", object)
}

fn resolve_wrapper(_: &EvalContext, object: &Datum) -> Result<u32> {
    resolve_absent("foreign-data wrapper", object)
}

/// Resolves an object of a kind that cannot be created.
fn resolve_absent(kind: &str, object: &Datum) -> Result<u32> {
    let Some(name) = object.as_str() else { return Ok(0) };
    Err(SqlError::new(SqlState::UNDEFINED_OBJECT, format!("{kind} \"{name}\" does not exist")))
}

pub(super) static MAKE_ITEM: &[Builtin] =
    &[Builtin::new("makeaclitem", &[OID, OID, Text, Bool], TypeKind::Aclitem, Body::Context(make_item))
        .stable()];

fn make_item(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let mut privileges = Privileges::NONE;
    for name in text(&args[2]).split(',').map(str::trim) {
        interrupt::checkpoint();
        let found = Privileges::from_name(name);
        privileges = privileges.union(found.ok_or_else(|| unrecognized_privilege(name))?);
    }
    let grantable = if boolean(&args[3]) { privileges } else { Privileges::NONE };
    let item = AclItem { grantee: oid(&args[0]), grantor: oid(&args[1]), privileges, grantable };
    Ok(Datum::text(item.format(&catalog_source(c)?.roles())))
}

/// Defines the overloads of `has_column_privilege`, with and without a role argument.
macro_rules! of_columns {
    ($([$table:expr, $column:expr])*) => {
        static ON_COLUMNS: &[Builtin] = &[$(
            of_columns!([$table, $column, Text] |a| (None, &a[0], &a[1], &a[2])),
            of_columns!([Name, $table, $column, Text] |a| (Some(&a[0]), &a[1], &a[2], &a[3])),
            of_columns!([OID, $table, $column, Text] |a| (Some(&a[0]), &a[1], &a[2], &a[3])),
        )*];
    };
    ([$($arg:expr),*] |$a:ident| $given:expr) => {
        Builtin::new(
            "has_column_privilege",
            &[$($arg),*],
            Bool,
            Body::Context(|c, $a| {
                let (role, table, column, privileges): (Option<&Datum>, &Datum, &Datum, &Datum) = $given;
                check_column(c, role, resolve_relation(c, table)?, column, text(privileges))
            }),
        )
        .stable()
    };
}

of_columns! { [Text, Text] [OID, Text] [Text, Int2] [OID, Int2] }

/// Defines a privilege check that always succeeds, for objects that every role may use.
macro_rules! yes {
    ($name:literal ($($arg:expr),*)) => {
        Builtin::new($name, &[$($arg),*], Bool, Body::Plain(|_| Ok(Datum::Bool(true)))).stable()
    };
}

/// Defines an overload of `pg_has_role`.
macro_rules! of_roles {
    ([$($arg:expr),*] |$a:ident| $given:expr) => {
        Builtin::new(
            "pg_has_role",
            &[$($arg),*],
            Bool,
            Body::Context(|c, $a| {
                let (member, role, requested): (Option<&Datum>, &Datum, &Datum) = $given;
                has_role(c, member, role, text(requested))
            }),
        )
        .stable()
    };
}

static OTHERS: &[Builtin] = &[
    Builtin::new(
        "acldefault",
        &[TypeKind::InternalChar, OID],
        TypeKind::AclitemArray,
        Body::Context(|c, a| acldefault(c, &a[0], oid(&a[1]))),
    )
    .stable(),
    Builtin::new(
        "has_parameter_privilege",
        &[Text, Text],
        Bool,
        Body::Context(|c, a| has_parameter_privilege(c, None, &a[1])),
    )
    .stable(),
    Builtin::new(
        "has_parameter_privilege",
        &[Name, Text, Text],
        Bool,
        Body::Context(|c, a| has_parameter_privilege(c, Some(&a[0]), &a[2])),
    )
    .stable(),
    Builtin::new(
        "has_parameter_privilege",
        &[OID, Text, Text],
        Bool,
        Body::Context(|c, a| has_parameter_privilege(c, Some(&a[0]), &a[2])),
    )
    .stable(),
    yes!("has_language_privilege"(OID, Text)),
    yes!("has_language_privilege"(Text, Text)),
    of_roles!([Name, Text] | a | (None, &a[0], &a[1])),
    of_roles!([OID, Text] | a | (None, &a[0], &a[1])),
    of_roles!([Name, Name, Text] | a | (Some(&a[0]), &a[1], &a[2])),
    of_roles!([Name, OID, Text] | a | (Some(&a[0]), &a[1], &a[2])),
    of_roles!([OID, Name, Text] | a | (Some(&a[0]), &a[1], &a[2])),
    of_roles!([OID, OID, Text] | a | (Some(&a[0]), &a[1], &a[2])),
];

pub(super) static LISTS: &[&[Builtin]] = &[
    OTHERS,
    ON_COLUMNS,
    &ON_TABLES,
    &ON_ANY_COLUMNS,
    &ON_SEQUENCES,
    &ON_SCHEMAS,
    &ON_DATABASES,
    &ON_TABLESPACES,
    &ON_TYPES,
    &ON_FUNCTIONS,
];

pub(super) static SETS: &[TableFunction] = &[TableFunction::new(
    "aclexplode",
    &[TypeKind::AclitemArray],
    &[("grantor", OID), ("grantee", OID), ("privilege_type", Text), ("is_grantable", Bool)],
    |c, a| aclexplode(c, &a[0]),
)];
