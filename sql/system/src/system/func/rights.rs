//! Functions over rights: who has which, and what lists of them say.

use super::catalog::{database, function, relation, schema, source, type_of};
use crate::catalog::RelationKind;
use crate::catalog::dependency::Part;
use crate::catalog::privilege::{Granted, Rights, default_list};
use crate::expr::EvalContext;
use crate::func::args::*;
use crate::func::table::{Rows, TableFunction};
use crate::func::{Body, Builtin};
use crate::interrupt;
use crate::system;
use crate::types::builtin::{Bool, Int2, Name, Text};
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

const OID: TypeKind = TypeKind::Oid;

/// `acldefault`: who has which rights on a new object of a kind that a role has made.
fn default_rights(c: &EvalContext, kind: &Datum, owner: u32) -> Result<Datum> {
    let Datum::Char(letter) = kind else { return Ok(Datum::Null) };
    let own = |rights| vec![Granted { to: owner, by: owner, rights, grantable: Rights::NONE }];
    let list = match letter {
        b'c' => Vec::new(),
        b'r' => default_list(RelationKind::Table, owner),
        b's' => default_list(RelationKind::Sequence, owner),
        b'd' => default_list(RelationKind::Database, owner),
        b'f' => default_list(RelationKind::Routine, owner),
        b'n' => default_list(RelationKind::Schema, owner),
        // Languages are used by everybody, as types are.
        b'T' | b'l' => default_list(RelationKind::Type, owner),
        b'L' => own(Rights::SELECT.and(Rights::UPDATE)),
        b't' => own(Rights::CREATE),
        b'F' | b'S' => own(Rights::USAGE),
        other => {
            let message = format!("unrecognized object type abbreviation: {}", char::from(*other));
            return Err(SqlError::new(SqlState::INTERNAL, message));
        }
    };
    Ok(system::shown_grants(&source(c)?.roles(), &list))
}

/// `pg_has_role`: whether a role (`None`: the current one) is a member of another, or may do everything.
fn has_role(c: &EvalContext, member: Option<&Datum>, role: &Datum) -> Result<Datum> {
    let roles = source(c)?.current_roles();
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
    Ok(Datum::Bool(is_superuser || roles.is_member(member, role)))
}

/// Implements `has_parameter_privilege` for `role`, or for the current role.
///
/// As in PostgreSQL, the result reflects grants only and ignores whether every role may set the
/// parameter. GRANT ON PARAMETER is not supported, so only superusers have these privileges.
fn on_parameter(c: &EvalContext, role: Option<&Datum>, wanted: &Datum) -> Result<Datum> {
    for privilege in text(wanted).split(',').map(str::trim) {
        let upper = privilege.to_uppercase();
        if !matches!(upper.strip_suffix(" WITH GRANT OPTION").unwrap_or(&upper), "SET" | "ALTER SYSTEM") {
            let message = format!("unrecognized privilege type: \"{privilege}\"");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
    }
    if role.and_then(Datum::as_str) == Some("public") {
        return Ok(Datum::Bool(false));
    }
    let current = Datum::text(c.session.current_user());
    let role = role_of(c, role.unwrap_or(&current))?;
    Ok(Datum::Bool(source(c)?.roles().get(role).is_some_and(|role| role.is_superuser)))
}

/// A role by OID or name.
fn role_of(c: &EvalContext, role: &Datum) -> Result<u32> {
    match role {
        Datum::Oid(id) => Ok(*id),
        name => source(c)?.roles().find(text(name)).map(|role| role.id).ok_or_else(|| {
            let message = format!("role \"{}\" does not exist", text(name));
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        }),
    }
}

/// `aclexplode`: a row for each right in a list.
fn explode(c: &EvalContext, list: &Datum) -> Result<Rows> {
    let roles = source(c)?.roles();
    let mut rows = Vec::new();
    for item in &array(list).items {
        interrupt::checkpoint();
        if item.is_null() {
            let message = "ACL arrays must not contain null values";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        }
        let granted = Granted::read(text(item), &roles).ok_or_else(|| {
            SqlError::new(SqlState::INVALID_TEXT, format!("invalid aclitem: \"{}\"", text(item)))
        })?;
        rows.extend(granted.rights.each_named().map(|(right, bit)| {
            let is_grantable = !granted.grantable.within(bit).is_none();
            Ok(vec![
                Datum::Oid(granted.by),
                Datum::Oid(granted.to),
                Datum::text(right),
                Datum::Bool(is_grantable),
            ])
        }));
    }
    Ok(Box::new(rows.into_iter()))
}

/// Whether a role has one of several rights, as `SELECT, UPDATE WITH GRANT OPTION` names them; `known`: which there are.
fn has_rights(
    c: &EvalContext,
    role: Option<&Datum>,
    (object, part): (u32, Part),
    (wanted, known): (&str, Rights),
) -> Result<Datum> {
    let current = Datum::text(c.session.current_user());
    let role = role_of(c, role.unwrap_or(&current))?;
    let Some((rights, grantable)) = source(c)?.rights(role, object, part) else { return Ok(Datum::Null) };
    let mut has = false;
    for wanted in wanted.split(',') {
        interrupt::checkpoint();
        let upper = wanted.trim().to_uppercase();
        let (name, all) = match upper.strip_suffix(" WITH GRANT OPTION") {
            Some(name) => (name, grantable),
            None => (upper.as_str(), rights),
        };
        let right = Rights::named(name).filter(|right| known.within(*right) == *right).ok_or_else(|| {
            let message = format!("unrecognized privilege type: \"{}\"", wanted.trim());
            SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
        })?;
        has |= !all.within(right).is_none();
    }
    Ok(Datum::Bool(has))
}

/// The same of a column; a right on the whole table will do.
fn on_column(
    c: &EvalContext,
    role: Option<&Datum>,
    table: u32,
    column: &Datum,
    wanted: &str,
) -> Result<Datum> {
    let wanted = (wanted, Rights::OF_COLUMN);
    let Some(found) = source(c)?.relation(table) else {
        return has_rights(c, role, (table, Part::Whole), wanted);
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
    match has_rights(c, role, (table, Part::Whole), wanted)? {
        Datum::Bool(false) => has_rights(c, role, (table, Part::Column(attnum)), wanted),
        other => Ok(other),
    }
}

/// Whether a role has a right on one column at least.
fn on_any_column(c: &EvalContext, role: Option<&Datum>, table: u32, wanted: (&str, Rights)) -> Result<Datum> {
    let found = source(c)?.relation(table);
    for column in found.iter().flat_map(|table| &table.columns) {
        if let Datum::Bool(true) = has_rights(c, role, (table, Part::Column(column.attnum)), wanted)? {
            return Ok(Datum::Bool(true));
        }
    }
    on_whole(c, role, table, wanted)
}

fn on_whole(c: &EvalContext, role: Option<&Datum>, object: u32, wanted: (&str, Rights)) -> Result<Datum> {
    has_rights(c, role, (object, Part::Whole), wanted)
}

/// A function that tells whether a role, the current one unless it is given, has a right on an object.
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
                let (role, object, rights): (Option<&Datum>, &Datum, &Datum) = $given;
                $how(c, role, $object(c, object)?, (text(rights), $known))
            }),
        )
        .stable()
    };
}

static ON_TABLES: [Builtin; 6] =
    has!("has_table_privilege" relation on_whole Rights::of(RelationKind::Table));
static ON_ANY_COLUMNS: [Builtin; 6] =
    has!("has_any_column_privilege" relation on_any_column Rights::OF_COLUMN);
static ON_SEQUENCES: [Builtin; 6] =
    has!("has_sequence_privilege" relation on_whole Rights::of(RelationKind::Sequence));
static ON_SCHEMAS: [Builtin; 6] =
    has!("has_schema_privilege" schema on_whole Rights::of(RelationKind::Schema));
static ON_DATABASES: [Builtin; 6] =
    has!("has_database_privilege" database on_whole Rights::of(RelationKind::Database));
static ON_TYPES: [Builtin; 6] = has!("has_type_privilege" type_of on_whole Rights::of(RelationKind::Type));
static ON_FUNCTIONS: [Builtin; 6] =
    has!("has_function_privilege" function on_whole Rights::of(RelationKind::Routine));

/// `has_column_privilege`, with and without a role.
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
                let (role, table, column, rights): (Option<&Datum>, &Datum, &Datum, &Datum) = $given;
                on_column(c, role, relation(c, table)?, column, text(rights))
            }),
        )
        .stable()
    };
}

of_columns! { [Text, Text] [OID, Text] [Text, Int2] [OID, Int2] }

/// Everybody may use these.
macro_rules! yes {
    ($name:literal ($($arg:expr),*)) => {
        Builtin::new($name, &[$($arg),*], Bool, Body::Plain(|_| Ok(Datum::Bool(true)))).stable()
    };
}

/// `pg_has_role`
macro_rules! of_roles {
    ([$($arg:expr),*] |$a:ident| $given:expr) => {
        Builtin::new(
            "pg_has_role",
            &[$($arg),*],
            Bool,
            Body::Context(|c, $a| {
                let (member, role): (Option<&Datum>, &Datum) = $given;
                has_role(c, member, role)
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
        Body::Context(|c, a| default_rights(c, &a[0], oid(&a[1]))),
    )
    .stable(),
    Builtin::new(
        "has_parameter_privilege",
        &[Text, Text],
        Bool,
        Body::Context(|c, a| on_parameter(c, None, &a[1])),
    )
    .stable(),
    Builtin::new(
        "has_parameter_privilege",
        &[Name, Text, Text],
        Bool,
        Body::Context(|c, a| on_parameter(c, Some(&a[0]), &a[2])),
    )
    .stable(),
    Builtin::new(
        "has_parameter_privilege",
        &[OID, Text, Text],
        Bool,
        Body::Context(|c, a| on_parameter(c, Some(&a[0]), &a[2])),
    )
    .stable(),
    yes!("has_tablespace_privilege"(OID, Text)),
    yes!("has_tablespace_privilege"(Text, Text)),
    yes!("has_language_privilege"(OID, Text)),
    yes!("has_language_privilege"(Text, Text)),
    of_roles!([Name, Text] | a | (None, &a[0])),
    of_roles!([OID, Text] | a | (None, &a[0])),
    of_roles!([Name, Name, Text] | a | (Some(&a[0]), &a[1])),
    of_roles!([Name, OID, Text] | a | (Some(&a[0]), &a[1])),
    of_roles!([OID, Name, Text] | a | (Some(&a[0]), &a[1])),
    of_roles!([OID, OID, Text] | a | (Some(&a[0]), &a[1])),
];

pub(super) static LISTS: &[&[Builtin]] = &[
    OTHERS,
    ON_COLUMNS,
    &ON_TABLES,
    &ON_ANY_COLUMNS,
    &ON_SEQUENCES,
    &ON_SCHEMAS,
    &ON_DATABASES,
    &ON_TYPES,
    &ON_FUNCTIONS,
];

pub(super) static SETS: &[TableFunction] = &[TableFunction::new(
    "aclexplode",
    &[TypeKind::AclitemArray],
    &[("grantor", OID), ("grantee", OID), ("privilege_type", Text), ("is_grantable", Bool)],
    |c, a| explode(c, &a[0]),
)];
