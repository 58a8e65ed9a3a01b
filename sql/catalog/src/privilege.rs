//! Privileges and access control lists (ACLs), as in PostgreSQL's `acl.c`.
//!
//! An object without an ACL has the default ACL for its kind. The owner has all privileges by
//! default and may always grant them. A role with INHERIT also has the privileges of the roles of
//! which it is a member.

use std::fmt::Write as _;

use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Oid, Result};

use crate::dependency::Part;
use crate::role::{Roles, permission_denied};
use crate::{Catalog, Descriptor, DescriptorKind, ObjectHeader, oids};

/// A set of privileges, as a bit mask.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Privileges(pub u16);

/// All privileges with their `aclitem` letter and keyword, in display order.
const PRIVILEGE_NAMES: [(char, &str, Privileges); 13] = [
    ('a', "INSERT", Privileges::INSERT),
    ('r', "SELECT", Privileges::SELECT),
    ('w', "UPDATE", Privileges::UPDATE),
    ('d', "DELETE", Privileges::DELETE),
    ('D', "TRUNCATE", Privileges::TRUNCATE),
    ('x', "REFERENCES", Privileges::REFERENCES),
    ('t', "TRIGGER", Privileges::TRIGGER),
    ('X', "EXECUTE", Privileges::EXECUTE),
    ('U', "USAGE", Privileges::USAGE),
    ('C', "CREATE", Privileges::CREATE),
    ('T', "TEMPORARY", Privileges::TEMPORARY),
    ('c', "CONNECT", Privileges::CONNECT),
    ('m', "MAINTAIN", Privileges::MAINTAIN),
];

#[allow(missing_docs)]
impl Privileges {
    pub const NONE: Privileges = Privileges(0);
    pub const INSERT: Privileges = Privileges(1);
    pub const SELECT: Privileges = Privileges(1 << 1);
    pub const UPDATE: Privileges = Privileges(1 << 2);
    pub const DELETE: Privileges = Privileges(1 << 3);
    pub const TRUNCATE: Privileges = Privileges(1 << 4);
    pub const REFERENCES: Privileges = Privileges(1 << 5);
    pub const TRIGGER: Privileges = Privileges(1 << 6);
    pub const EXECUTE: Privileges = Privileges(1 << 7);
    pub const USAGE: Privileges = Privileges(1 << 8);
    pub const CREATE: Privileges = Privileges(1 << 9);
    pub const TEMPORARY: Privileges = Privileges(1 << 10);
    pub const CONNECT: Privileges = Privileges(1 << 11);
    pub const MAINTAIN: Privileges = Privileges(1 << 12);

    /// The privileges that can be granted on a column.
    pub const ALL_ON_COLUMN: Privileges =
        Privileges::INSERT.union(Privileges::SELECT).union(Privileges::UPDATE).union(Privileges::REFERENCES);

    #[must_use]
    pub const fn union(self, other: Privileges) -> Privileges {
        Privileges(self.0 | other.0)
    }

    #[must_use]
    pub const fn intersection(self, other: Privileges) -> Privileges {
        Privileges(self.0 & other.0)
    }

    #[must_use]
    pub const fn without(self, other: Privileges) -> Privileges {
        Privileges(self.0 & !other.0)
    }

    /// Iterates over the individual privileges in the set.
    pub fn iter(self) -> impl Iterator<Item = Privileges> {
        self.iter_named().map(|(_, privilege)| privilege)
    }

    /// Iterates over the individual privileges with their keywords.
    pub fn iter_named(self) -> impl Iterator<Item = (&'static str, Privileges)> {
        let all = PRIVILEGE_NAMES.iter().map(|(_, name, privilege)| (*name, *privilege));
        all.filter(move |(_, privilege)| !self.intersection(*privilege).is_empty())
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Parses a privilege keyword.
    pub fn from_name(name: &str) -> Option<Privileges> {
        let name = if name.eq_ignore_ascii_case("temp") { "TEMPORARY" } else { name };
        PRIVILEGE_NAMES
            .iter()
            .find(|(_, other, _)| other.eq_ignore_ascii_case(name))
            .map(|(.., privilege)| *privilege)
    }

    /// Returns the privileges that exist for objects of this kind, which a new object's owner has.
    pub fn all_for(kind: DescriptorKind) -> Privileges {
        let table_privileges = Privileges::ALL_ON_COLUMN
            .union(Privileges::DELETE)
            .union(Privileges::TRUNCATE)
            .union(Privileges::TRIGGER)
            .union(Privileges::MAINTAIN);
        match kind {
            DescriptorKind::Table | DescriptorKind::View | DescriptorKind::MaterializedView => {
                table_privileges
            }
            DescriptorKind::Sequence => Privileges::SELECT.union(Privileges::UPDATE).union(Privileges::USAGE),
            DescriptorKind::Type => Privileges::USAGE,
            DescriptorKind::Collation | DescriptorKind::Publication | DescriptorKind::RoleSettings => {
                Privileges::NONE
            }
            DescriptorKind::Routine => Privileges::EXECUTE,
            DescriptorKind::Schema => Privileges::USAGE.union(Privileges::CREATE),
            DescriptorKind::Database => {
                Privileges::CREATE.union(Privileges::TEMPORARY).union(Privileges::CONNECT)
            }
            DescriptorKind::Tablespace => Privileges::CREATE,
            DescriptorKind::ExtensionFile | DescriptorKind::TextSearch(_) => Privileges::NONE,
            DescriptorKind::Extension | DescriptorKind::Operator | DescriptorKind::Cast => Privileges::NONE,
        }
    }

    /// Returns the privileges that PUBLIC has by default on objects of this kind.
    fn public_default(kind: DescriptorKind) -> Privileges {
        match kind {
            DescriptorKind::Type => Privileges::USAGE,
            DescriptorKind::Collation | DescriptorKind::Publication | DescriptorKind::RoleSettings => {
                Privileges::NONE
            }
            DescriptorKind::Routine => Privileges::EXECUTE,
            DescriptorKind::Database => Privileges::TEMPORARY.union(Privileges::CONNECT),
            DescriptorKind::Table
            | DescriptorKind::View
            | DescriptorKind::MaterializedView
            | DescriptorKind::Sequence
            | DescriptorKind::Schema
            | DescriptorKind::Tablespace
            | DescriptorKind::TextSearch(_)
            | DescriptorKind::Extension
            | DescriptorKind::ExtensionFile
            | DescriptorKind::Operator
            | DescriptorKind::Cast => Privileges::NONE,
        }
    }
}

/// An ACL entry: the privileges that one grantor has given to one grantee (PostgreSQL's `aclitem`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AclItem {
    /// A role, or 0 for PUBLIC.
    pub grantee: Oid,
    pub grantor: Oid,
    pub privileges: Privileges,
    /// The subset that was granted WITH GRANT OPTION.
    pub grantable: Privileges,
}

impl AclItem {
    /// Formats the entry like `aclitemout`, for example `ann=r*w/postgres`.
    pub fn format(&self, roles: &Roles) -> String {
        let name =
            |role: Oid| roles.get(role).map_or_else(|| role.to_string(), |role| quote_identifier(&role.name));
        let mut out = if self.grantee == 0 { String::new() } else { name(self.grantee) };
        out.push('=');
        for (letter, _, privilege) in PRIVILEGE_NAMES {
            if !self.privileges.intersection(privilege).is_empty() {
                out.push(letter);
                if !self.grantable.intersection(privilege).is_empty() {
                    out.push('*');
                }
            }
        }
        let _ = write!(out, "/{}", name(self.grantor));
        out
    }
}

impl AclItem {
    /// Parses the output of [`AclItem::format`]. Returns `None` if the text is invalid.
    pub fn parse(text: &str, roles: &Roles) -> Option<AclItem> {
        let (grantee, rest) = parse_role(text, roles)?;
        let (privileges, grantor) = rest.strip_prefix('=')?.split_once('/')?;
        let (grantor, end) = parse_role(grantor, roles)?;
        let mut granted = AclItem { grantee, grantor, ..AclItem::default() };
        let mut last = Privileges::NONE;
        for letter in privileges.chars() {
            if letter == '*' {
                granted.grantable = granted.grantable.union(last);
                continue;
            }
            last = PRIVILEGE_NAMES.iter().find(|(matching, ..)| *matching == letter)?.2;
            granted.privileges = granted.privileges.union(last);
        }
        end.is_empty().then_some(granted)
    }
}

/// Parses the role name at the start of `text`, and returns the role and the remaining text. An
/// empty name means PUBLIC.
fn parse_role<'t>(text: &'t str, roles: &Roles) -> Option<(Oid, &'t str)> {
    let (name, rest) = match text.strip_prefix('"') {
        None => {
            let (name, rest) = text.split_at(text.find(['=', '/']).unwrap_or(text.len()));
            (name.to_owned(), rest)
        }
        Some(mut quoted) => {
            let mut name = String::new();
            loop {
                let (part, rest) = quoted.split_once('"')?;
                name.push_str(part);
                match rest.strip_prefix('"') {
                    Some(more) => {
                        name.push('"');
                        quoted = more;
                    }
                    None => break (name, rest),
                }
            }
        }
    };
    let role = match roles.find(&name) {
        _ if name.is_empty() => 0,
        Some(role) => role.id,
        // A dropped role is written as its OID.
        None => name.parse().ok()?,
    };
    Some((role, rest))
}

/// The privileges for objects that a role creates in the future (ALTER DEFAULT PRIVILEGES). A
/// schema's entry adds to its database's entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefaultPrivileges {
    pub id: Oid,
    /// The role that creates the objects.
    pub role: Oid,
    /// The kind of object. As in GRANT, views count as tables.
    pub kind: DescriptorKind,
    /// In a database's entry, the complete ACL for new objects. In a schema's entry, the items to
    /// add.
    pub acl: Vec<AclItem>,
}

impl DefaultPrivileges {
    /// The object kinds, each with its `pg_default_acl.defaclobjtype` letter and its name in
    /// messages.
    pub const KINDS: [(DescriptorKind, u8, &str); 5] = [
        (DescriptorKind::Table, b'r', "relations"),
        (DescriptorKind::Sequence, b'S', "sequences"),
        (DescriptorKind::Routine, b'f', "functions"),
        (DescriptorKind::Type, b'T', "types"),
        (DescriptorKind::Schema, b'n', "schemas"),
    ];

    /// Returns the letter and name of this entry's kind, from [`DefaultPrivileges::KINDS`].
    pub fn kind_names(&self) -> (u8, &'static str) {
        let found = DefaultPrivileges::KINDS.iter().find(|(kind, ..)| *kind == self.kind);
        found.map_or((0, ""), |(_, letter, word)| (*letter, word))
    }
}

/// Returns the ACL of an object that has no explicit one, like PostgreSQL's `acldefault`.
pub fn default_acl(kind: DescriptorKind, owner: Oid) -> Vec<AclItem> {
    let granted =
        |grantee, privileges| AclItem { grantee, grantor: owner, privileges, grantable: Privileges::NONE };
    let public_privileges = Privileges::public_default(kind);
    let public = (!public_privileges.is_empty()).then(|| granted(0, public_privileges));
    public.into_iter().chain([granted(owner, Privileges::all_for(kind))]).collect()
}

/// Sorts an ACL into the order of [`default_acl`], as PostgreSQL does before it compares ACLs.
pub fn sort(acl: &mut [AclItem]) {
    acl.sort_by_key(|granted| (granted.grantee, granted.grantor));
}

/// Merges an item into an ACL.
pub fn grant(acl: &mut Vec<AclItem>, new: AclItem) {
    match acl.iter_mut().find(|old| (old.grantee, old.grantor) == (new.grantee, new.grantor)) {
        Some(old) => {
            old.privileges = old.privileges.union(new.privileges);
            old.grantable = old.grantable.union(new.grantable);
        }
        None => acl.push(new),
    }
}

/// Returns whether `new` would give a grant option back to a role from which the grantor received
/// it. The two roles would then keep the privilege even after it was revoked.
pub fn is_circular(acl: &[AclItem], new: AclItem, owner: Oid) -> bool {
    if new.grantor == owner || new.grantable.is_empty() {
        return false;
    }
    let options = |acl: &[AclItem]| {
        let matching = acl.iter().filter(|granted| granted.grantee == new.grantor);
        matching.fold(Privileges::NONE, |all, granted| all.union(granted.grantable))
    };
    // Compute the ACL that would remain if the grantee lost all its grant options.
    let mut remaining = acl.to_vec();
    while let Some(item) =
        remaining.iter().find(|item| item.grantee == new.grantee && !item.grantable.is_empty())
    {
        let revoked = AclItem { privileges: item.privileges.union(item.grantable), ..*item };
        if revoke(&mut remaining, revoked, false, owner, true).is_err() {
            break;
        }
    }
    !options(acl).without(options(&remaining)).intersection(new.grantable).is_empty()
}

/// REVOKE failed because other grants depend on the privileges.
#[derive(Debug, PartialEq, Eq)]
pub struct DependentGrantsExist;

/// Revokes privileges or, if `only_option` is set, only the grant option for them. Grants that were
/// made through a lost grant option are revoked too if `cascade` is set, and are an error
/// otherwise.
pub fn revoke(
    acl: &mut Vec<AclItem>,
    revoked: AclItem,
    only_option: bool,
    owner: Oid,
    cascade: bool,
) -> Result<(), DependentGrantsExist> {
    let mut pending = vec![(revoked, only_option)];
    while let Some((revoked, only_option)) = pending.pop() {
        let Some(index) =
            acl.iter().position(|old| (old.grantee, old.grantor) == (revoked.grantee, revoked.grantor))
        else {
            continue;
        };
        let lost = acl[index].grantable.intersection(revoked.privileges);
        acl[index].grantable = acl[index].grantable.without(revoked.privileges);
        if !only_option {
            acl[index].privileges = acl[index].privileges.without(revoked.privileges);
        }
        if acl[index].privileges.is_empty() {
            acl.remove(index);
        }
        // The grantee may still hold the same grant option from another grantor.
        let retained = acl.iter().filter(|other| other.grantee == revoked.grantee);
        let retained = retained.fold(Privileges::NONE, |all, other| all.union(other.grantable));
        let lost = lost.without(retained);
        if revoked.grantee == owner || lost.is_empty() {
            continue;
        }
        for item in acl.iter().filter(|item| item.grantor == revoked.grantee) {
            let privileges = item.privileges.intersection(lost);
            if !privileges.is_empty() {
                if !cascade {
                    return Err(DependentGrantsExist);
                }
                pending.push((AclItem { privileges, ..*item }, false));
            }
        }
    }
    Ok(())
}

impl ObjectHeader {
    /// Returns the ACL of the object or of one of its columns.
    pub fn acl(&self, part: Part) -> Vec<AclItem> {
        match (self.grants.get(&part), part) {
            (Some(acl), _) => acl.clone(),
            (None, Part::Whole) => default_acl(self.kind, self.owner),
            (None, _) => Vec::new(),
        }
    }
}

impl Catalog {
    /// Returns whether `role` has the privileges of `other`: it is a superuser, is that role, or
    /// inherits from it. Like PostgreSQL's function of the same name.
    pub fn has_privs_of_role(&self, role: Oid, other: Oid) -> bool {
        let owner = || self.get(self.database).map_or(0, |database| database.owner);
        let other = if other == oids::DATABASE_OWNER { owner() } else { other };
        self.roles.get(role).is_some_and(|role| role.is_superuser) || self.roles.inherits(role, other)
    }

    /// Fails with 42501 unless `role` may SET ROLE to `other`, which it needs to make `other` an
    /// owner.
    pub fn check_can_set_role(&self, role: Oid, other: Oid) -> Result<()> {
        let owner = || self.get(self.database).map_or(0, |database| database.owner);
        let through = if other == oids::DATABASE_OWNER { owner() } else { other };
        if self.roles.get(role).is_some_and(|role| role.is_superuser) || self.roles.can_set(role, through) {
            return Ok(());
        }
        let name = self.roles.get(other).map_or("", |other| &other.name);
        Err(permission_denied(format!("must be able to SET ROLE \"{name}\"")))
    }

    /// Returns whether a role owns a relation or has the MAINTAIN privilege on it.
    pub fn can_maintain(&self, role: Oid, object: &ObjectHeader) -> bool {
        self.has_privs_of_role(role, object.owner)
            || !self.privileges(role, object, Part::Whole).intersection(Privileges::MAINTAIN).is_empty()
    }

    /// Returns the privileges that a role has on an object or column. For a column, privileges on
    /// the whole table are not included.
    pub fn privileges(&self, role: Oid, object: &ObjectHeader, part: Part) -> Privileges {
        if self.roles.get(role).is_some_and(|role| role.is_superuser) {
            return Privileges(u16::MAX);
        }
        if object.id == oids::TEMPORARY {
            return Privileges::all_for(object.kind);
        }
        let granted = object.acl(part);
        let matching = granted
            .iter()
            .filter(|granted| granted.grantee == 0 || self.has_privs_of_role(role, granted.grantee));
        let predefined = if part == Part::Whole {
            self.predefined_role_privileges(role, object.kind)
        } else {
            Privileges::NONE
        };
        matching.fold(predefined, |all, granted| all.union(granted.privileges))
    }

    /// Returns the privileges that a role has on all objects of a kind through `pg_read_all_data`,
    /// `pg_write_all_data` and `pg_maintain`.
    fn predefined_role_privileges(&self, role: Oid, kind: DescriptorKind) -> Privileges {
        let (reading, writing) = match kind {
            DescriptorKind::Schema => (Privileges::USAGE, Privileges::USAGE),
            kind if kind.is_relation() => {
                (Privileges::SELECT, Privileges::INSERT.union(Privileges::UPDATE).union(Privileges::DELETE))
            }
            _ => return Privileges::NONE,
        };
        let maintaining = Privileges::all_for(kind).intersection(Privileges::MAINTAIN);
        let all =
            [(oids::READ_ALL_DATA, reading), (oids::WRITE_ALL_DATA, writing), (oids::MAINTAIN, maintaining)];
        let matching = all.into_iter().filter(|(by, _)| self.roles.inherits(role, *by));
        matching.fold(Privileges::NONE, |all, (_, privileges)| all.union(privileges))
    }

    /// Returns the ACL that ALTER DEFAULT PRIVILEGES gives a new object, or `None` if it equals the
    /// default for its kind.
    pub fn initial_acl(&self, object: &ObjectHeader) -> Option<Vec<AclItem>> {
        let kind = match object.kind {
            DescriptorKind::View | DescriptorKind::MaterializedView => DescriptorKind::Table,
            kind => kind,
        };
        let defaults_in = |holder: Oid| {
            let all = self.get(holder).map_or(&[][..], Descriptor::default_privileges);
            all.iter().find(|defaults| (defaults.role, defaults.kind) == (object.owner, kind))
        };
        let kind_default = default_acl(object.kind, object.owner);
        let mut acl =
            defaults_in(self.database).map_or_else(|| kind_default.clone(), |defaults| defaults.acl.clone());
        if object.schema != self.database {
            let added = defaults_in(object.schema).into_iter().flat_map(|defaults| &defaults.acl);
            added.for_each(|granted| grant(&mut acl, *granted));
            sort(&mut acl);
        }
        (acl != kind_default).then_some(acl)
    }

    /// Returns the privileges on an object or column that a role may grant.
    pub fn grantable(&self, role: Oid, object: &ObjectHeader, part: Part) -> Privileges {
        if self.has_privs_of_role(role, object.owner) {
            return Privileges(u16::MAX);
        }
        let granted = object.acl(part);
        let matching = granted
            .iter()
            .filter(|granted| granted.grantee != 0 && self.has_privs_of_role(role, granted.grantee));
        matching.fold(Privileges::NONE, |all, granted| all.union(granted.grantable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acl_item(grantee: Oid, grantor: Oid, privileges: Privileges, grantable: Privileges) -> AclItem {
        AclItem { grantee, grantor, privileges, grantable }
    }

    #[test]
    fn revoking_grant_option_cascades() {
        let read = Privileges::SELECT;
        let mut acl = default_acl(DescriptorKind::Table, 10);
        grant(&mut acl, acl_item(100, 10, read, read));
        grant(&mut acl, acl_item(101, 100, read, read));
        grant(&mut acl, acl_item(102, 101, read, Privileges::NONE));
        let all = acl.clone();
        let revoked = acl_item(100, 10, read, Privileges::NONE);
        assert_eq!(revoke(&mut acl.clone(), revoked, false, 10, false), Err(DependentGrantsExist));
        revoke(&mut acl, revoked, true, 10, true).unwrap();
        assert_eq!(
            acl,
            [default_acl(DescriptorKind::Table, 10), vec![acl_item(100, 10, read, Privileges::NONE)]]
                .concat()
        );
        let back = acl_item(100, 101, read, read);
        assert!(is_circular(&all, back, 10) && !is_circular(&all, acl_item(102, 101, read, read), 10));
        assert!(!is_circular(&all, acl_item(100, 10, read, read), 10));
        // The privilege survives if another grantor has also granted it.
        let mut acl = all;
        grant(&mut acl, acl_item(101, 10, read, read));
        revoke(&mut acl, acl_item(101, 100, read, Privileges::NONE), false, 10, false).unwrap();
        assert_eq!(acl.len(), 4);
    }

    #[test]
    fn acl_text_matches_postgresql() {
        let roles = Roles::default();
        let acl = default_acl(DescriptorKind::Database, 10);
        let formatted: Vec<String> = acl.iter().map(|granted| granted.format(&roles)).collect();
        assert_eq!(formatted, ["=Tc/postgres", "postgres=CTc/postgres"]);
        let read = acl_item(99, 10, Privileges::SELECT.union(Privileges::INSERT), Privileges::SELECT);
        assert_eq!(read.format(&roles), "99=ar*/postgres");
        for granted in acl.into_iter().chain([read]) {
            assert_eq!(AclItem::parse(&granted.format(&roles), &roles), Some(granted));
        }
        assert_eq!(AclItem::parse("postgres=q/postgres", &roles), None);
    }
}
