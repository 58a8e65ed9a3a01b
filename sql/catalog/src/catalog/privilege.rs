//! Who may do what with an object: PostgreSQL's access control lists.
//!
//! An object without a list has the one that its kind has by default. Owners have all rights by it, and grant them; who is
//! a member of a role that inherits has the rights of the role.

use std::fmt::Write as _;

use super::dependency::Part;
use super::{Catalog, RelationKind, TableDesc, oids};
use crate::role::Roles;
use crate::types::Oid;
use crate::types::keyword::quote_identifier;

/// Some rights.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rights(pub u16);

/// All rights, in the order in which lists show them: letter and name.
const NAMED: [(char, &str, Rights); 12] = [
    ('a', "INSERT", Rights::INSERT),
    ('r', "SELECT", Rights::SELECT),
    ('w', "UPDATE", Rights::UPDATE),
    ('d', "DELETE", Rights::DELETE),
    ('D', "TRUNCATE", Rights::TRUNCATE),
    ('x', "REFERENCES", Rights::REFERENCES),
    ('t', "TRIGGER", Rights::TRIGGER),
    ('X', "EXECUTE", Rights::EXECUTE),
    ('U', "USAGE", Rights::USAGE),
    ('C', "CREATE", Rights::CREATE),
    ('T', "TEMPORARY", Rights::TEMPORARY),
    ('c', "CONNECT", Rights::CONNECT),
];

#[allow(missing_docs)]
impl Rights {
    pub const NONE: Rights = Rights(0);
    pub const INSERT: Rights = Rights(1);
    pub const SELECT: Rights = Rights(1 << 1);
    pub const UPDATE: Rights = Rights(1 << 2);
    pub const DELETE: Rights = Rights(1 << 3);
    pub const TRUNCATE: Rights = Rights(1 << 4);
    pub const REFERENCES: Rights = Rights(1 << 5);
    pub const TRIGGER: Rights = Rights(1 << 6);
    pub const EXECUTE: Rights = Rights(1 << 7);
    pub const USAGE: Rights = Rights(1 << 8);
    pub const CREATE: Rights = Rights(1 << 9);
    pub const TEMPORARY: Rights = Rights(1 << 10);
    pub const CONNECT: Rights = Rights(1 << 11);

    /// Those of a column.
    pub const OF_COLUMN: Rights =
        Rights::INSERT.and(Rights::SELECT).and(Rights::UPDATE).and(Rights::REFERENCES);

    /// These and others.
    #[must_use]
    pub const fn and(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }

    /// Those that others are, too.
    #[must_use]
    pub const fn within(self, other: Rights) -> Rights {
        Rights(self.0 & other.0)
    }

    /// These but not others.
    #[must_use]
    pub const fn without(self, other: Rights) -> Rights {
        Rights(self.0 & !other.0)
    }

    /// One after the other.
    pub fn each(self) -> impl Iterator<Item = Rights> {
        self.each_named().map(|(_, right)| right)
    }

    /// The same with their names.
    pub fn each_named(self) -> impl Iterator<Item = (&'static str, Rights)> {
        let all = NAMED.iter().map(|(_, name, right)| (*name, *right));
        all.filter(move |(_, right)| !self.within(*right).is_none())
    }

    /// Whether there are none.
    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// A right by its name.
    pub fn named(name: &str) -> Option<Rights> {
        let name = if name.eq_ignore_ascii_case("temp") { "TEMPORARY" } else { name };
        NAMED.iter().find(|(_, other, _)| other.eq_ignore_ascii_case(name)).map(|(.., right)| *right)
    }

    /// All that there are on objects of a kind.
    pub fn of(kind: RelationKind) -> Rights {
        let of_table = Rights::OF_COLUMN.and(Rights::DELETE).and(Rights::TRUNCATE).and(Rights::TRIGGER);
        match kind {
            RelationKind::Table | RelationKind::View | RelationKind::MaterializedView => of_table,
            RelationKind::Sequence => Rights::SELECT.and(Rights::UPDATE).and(Rights::USAGE),
            RelationKind::Type => Rights::USAGE,
            RelationKind::Routine => Rights::EXECUTE,
            RelationKind::Schema => Rights::USAGE.and(Rights::CREATE),
            RelationKind::Database => Rights::CREATE.and(Rights::TEMPORARY).and(Rights::CONNECT),
            RelationKind::Extension | RelationKind::Operator | RelationKind::Cast => Rights::NONE,
        }
    }

    /// Those that everybody has on such objects unless somebody has changed that.
    fn of_public(kind: RelationKind) -> Rights {
        match kind {
            RelationKind::Type => Rights::USAGE,
            RelationKind::Routine => Rights::EXECUTE,
            RelationKind::Database => Rights::TEMPORARY.and(Rights::CONNECT),
            RelationKind::Table
            | RelationKind::View
            | RelationKind::MaterializedView
            | RelationKind::Sequence
            | RelationKind::Schema
            | RelationKind::Extension
            | RelationKind::Operator
            | RelationKind::Cast => Rights::NONE,
        }
    }
}

/// What somebody has been granted by somebody.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Granted {
    /// A role; 0: everybody.
    pub to: Oid,
    /// A role.
    pub by: Oid,
    /// What.
    pub rights: Rights,
    /// What of that may be granted to others.
    pub grantable: Rights,
}

impl Granted {
    /// `ann=r*w/postgres`
    pub fn show(&self, roles: &Roles) -> String {
        let name =
            |role: Oid| roles.get(role).map_or_else(|| role.to_string(), |role| quote_identifier(&role.name));
        let mut out = if self.to == 0 { String::new() } else { name(self.to) };
        out.push('=');
        for (letter, _, right) in NAMED {
            if !self.rights.within(right).is_none() {
                out.push(letter);
                if !self.grantable.within(right).is_none() {
                    out.push('*');
                }
            }
        }
        let _ = write!(out, "/{}", name(self.by));
        out
    }
}

impl Granted {
    /// Reads what [`Granted::show`] has written.
    pub fn read(text: &str, roles: &Roles) -> Option<Granted> {
        let (to, rest) = role_in(text, roles)?;
        let (rights, by) = rest.strip_prefix('=')?.split_once('/')?;
        let (by, end) = role_in(by, roles)?;
        let mut granted = Granted { to, by, ..Granted::default() };
        let mut last = Rights::NONE;
        for letter in rights.chars() {
            if letter == '*' {
                granted.grantable = granted.grantable.and(last);
                continue;
            }
            last = NAMED.iter().find(|(own, ..)| *own == letter)?.2;
            granted.rights = granted.rights.and(last);
        }
        end.is_empty().then_some(granted)
    }
}

/// The role that a text begins with, and what is behind it. No name means everybody.
fn role_in<'t>(text: &'t str, roles: &Roles) -> Option<(Oid, &'t str)> {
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
        // One that is gone goes by its number.
        None => name.parse().ok()?,
    };
    Some((role, rest))
}

/// Who will have which rights on what a role makes from now on (ALTER DEFAULT PRIVILEGES). That of a schema comes on top of
/// that of its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FutureRights {
    /// OID.
    pub id: Oid,
    /// The role that makes objects.
    pub role: Oid,
    /// Their kind, as GRANT tells them apart: views are tables.
    pub kind: RelationKind,
    /// Of a database, the whole list of such an object; of a schema, what is added.
    pub list: Vec<Granted>,
}

impl FutureRights {
    /// The kinds that there are, as `pg_default_acl` calls them.
    pub const KINDS: [(RelationKind, u8, &str); 5] = [
        (RelationKind::Table, b'r', "relations"),
        (RelationKind::Sequence, b'S', "sequences"),
        (RelationKind::Routine, b'f', "functions"),
        (RelationKind::Type, b'T', "types"),
        (RelationKind::Schema, b'n', "schemas"),
    ];

    /// Letter and word of its kind.
    pub fn shown_kind(&self) -> (u8, &'static str) {
        let found = FutureRights::KINDS.iter().find(|(kind, ..)| *kind == self.kind);
        found.map_or((0, ""), |(_, letter, word)| (*letter, word))
    }
}

/// The list of an object without one.
pub fn default_list(kind: RelationKind, owner: Oid) -> Vec<Granted> {
    let granted = |to, rights| Granted { to, by: owner, rights, grantable: Rights::NONE };
    let of_public = Rights::of_public(kind);
    let public = (!of_public.is_none()).then(|| granted(0, of_public));
    public.into_iter().chain([granted(owner, Rights::of(kind))]).collect()
}

/// Brings a list into the order of [`default_list`], as PostgreSQL does where it compares some.
pub fn sort(list: &mut [Granted]) {
    list.sort_by_key(|granted| (granted.to, granted.by));
}

/// Grants rights.
pub fn grant(list: &mut Vec<Granted>, new: Granted) {
    match list.iter_mut().find(|old| (old.to, old.by) == (new.to, new.by)) {
        Some(old) => {
            old.rights = old.rights.and(new.rights);
            old.grantable = old.grantable.and(new.grantable);
        }
        None => list.push(new),
    }
}

/// Whether somebody is about to pass the right to grant something on to a role from which it has that right: then the two
/// would keep it, whoever revokes it.
pub fn is_circular(list: &[Granted], new: Granted, owner: Oid) -> bool {
    if new.by == owner || new.grantable.is_none() {
        return false;
    }
    let options = |list: &[Granted]| {
        let own = list.iter().filter(|granted| granted.to == new.by);
        own.fold(Rights::NONE, |all, granted| all.and(granted.grantable))
    };
    // What is left when the other one has nothing to grant.
    let mut left = list.to_vec();
    while let Some(given) = left.iter().find(|given| given.to == new.to && !given.grantable.is_none()) {
        let what = Granted { rights: given.rights.and(given.grantable), ..*given };
        if revoke(&mut left, what, false, owner, true).is_err() {
            break;
        }
    }
    !options(list).without(options(&left)).within(new.grantable).is_none()
}

/// Why rights were not revoked: others depend on them.
#[derive(Debug, PartialEq, Eq)]
pub struct Dependent;

/// Revokes rights, or with `only_option` the right to grant them. What others were granted by virtue of them goes, too, if
/// `cascade`; else there may be nothing.
pub fn revoke(
    list: &mut Vec<Granted>,
    what: Granted,
    only_option: bool,
    owner: Oid,
    cascade: bool,
) -> Result<(), Dependent> {
    let mut open = vec![(what, only_option)];
    while let Some((what, only_option)) = open.pop() {
        let Some(at) = list.iter().position(|old| (old.to, old.by) == (what.to, what.by)) else { continue };
        let lost = list[at].grantable.within(what.rights);
        list[at].grantable = list[at].grantable.without(what.rights);
        if !only_option {
            list[at].rights = list[at].rights.without(what.rights);
        }
        if list[at].rights.is_none() {
            list.remove(at);
        }
        // Somebody else may have given the same option.
        let kept = list.iter().filter(|other| other.to == what.to);
        let kept = kept.fold(Rights::NONE, |all, other| all.and(other.grantable));
        let lost = lost.without(kept);
        if what.to == owner || lost.is_none() {
            continue;
        }
        for given in list.iter().filter(|given| given.by == what.to) {
            let rights = given.rights.within(lost);
            if !rights.is_none() {
                if !cascade {
                    return Err(Dependent);
                }
                open.push((Granted { rights, ..*given }, false));
            }
        }
    }
    Ok(())
}

impl TableDesc {
    /// What messages about rights call it.
    pub fn word(&self) -> &'static str {
        match &self.routine {
            Some(routine) if routine.is_procedure => "procedure",
            Some(routine) if routine.aggregate.is_some() => "aggregate",
            Some(_) => "function",
            None => self.kind.word(),
        }
    }

    /// Who has which rights on it, or on one of its columns.
    pub fn grants_of(&self, part: Part) -> Vec<Granted> {
        match (self.grants.get(&part), part) {
            (Some(list), _) => list.clone(),
            (None, Part::Whole) => default_list(self.kind, self.owner),
            (None, _) => Vec::new(),
        }
    }
}

impl Catalog {
    /// Whether `role` has the rights of another one: it is that, or a member of it by way of roles that inherit.
    pub fn acts_for(&self, role: Oid, other: Oid) -> bool {
        let owner = || self.get(self.database).map_or(0, |database| database.owner);
        let other = if other == oids::DATABASE_OWNER { owner() } else { other };
        self.roles.get(role).is_some_and(|role| role.is_superuser) || self.roles.inherits(role, other)
    }

    /// The rights that a role has on an object, or on one of its columns (besides those on the whole).
    pub fn rights(&self, role: Oid, object: &TableDesc, part: Part) -> Rights {
        if self.roles.get(role).is_some_and(|role| role.is_superuser) {
            return Rights(u16::MAX);
        }
        if object.id == oids::TEMPORARY {
            return Rights::of(object.kind);
        }
        let granted = object.grants_of(part);
        let own = granted.iter().filter(|granted| granted.to == 0 || self.acts_for(role, granted.to));
        let of_all = if part == Part::Whole { self.rights_on_all(role, object.kind) } else { Rights::NONE };
        own.fold(of_all, |all, granted| all.and(granted.rights))
    }

    /// The rights that a role has on all objects of a kind.
    fn rights_on_all(&self, role: Oid, kind: RelationKind) -> Rights {
        let (reading, writing) = match kind {
            RelationKind::Schema => (Rights::USAGE, Rights::USAGE),
            kind if kind.is_relation() => {
                (Rights::SELECT, Rights::INSERT.and(Rights::UPDATE).and(Rights::DELETE))
            }
            _ => return Rights::NONE,
        };
        let all = [(oids::READ_ALL_DATA, reading), (oids::WRITE_ALL_DATA, writing)];
        let own = all.into_iter().filter(|(by, _)| self.roles.inherits(role, *by));
        own.fold(Rights::NONE, |all, (_, rights)| all.and(rights))
    }

    /// The rights on an object that is about to be made, where they are not those of its kind.
    pub fn rights_on_new(&self, object: &TableDesc) -> Option<Vec<Granted>> {
        let kind = match object.kind {
            RelationKind::View | RelationKind::MaterializedView => RelationKind::Table,
            kind => kind,
        };
        let said = |holder: Oid| {
            let all = self.get(holder).map_or(&[][..], |holder| &holder.future_rights);
            all.iter().find(|future| (future.role, future.kind) == (object.owner, kind))
        };
        let of_kind = default_list(object.kind, object.owner);
        let mut list = said(self.database).map_or_else(|| of_kind.clone(), |future| future.list.clone());
        if object.schema != self.database {
            let added = said(object.schema).into_iter().flat_map(|future| &future.list);
            added.for_each(|granted| grant(&mut list, *granted));
            sort(&mut list);
        }
        (list != of_kind).then_some(list)
    }

    /// The rights on an object that a role may grant.
    pub fn grantable(&self, role: Oid, object: &TableDesc, part: Part) -> Rights {
        if self.acts_for(role, object.owner) {
            return Rights(u16::MAX);
        }
        let granted = object.grants_of(part);
        let own = granted.iter().filter(|granted| granted.to != 0 && self.acts_for(role, granted.to));
        own.fold(Rights::NONE, |all, granted| all.and(granted.grantable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(to: Oid, by: Oid, rights: Rights, grantable: Rights) -> Granted {
        Granted { to, by, rights, grantable }
    }

    #[test]
    fn what_was_passed_on_goes_with_the_right_to_do_so() {
        let read = Rights::SELECT;
        let mut list = default_list(RelationKind::Table, 10);
        grant(&mut list, granted(100, 10, read, read));
        grant(&mut list, granted(101, 100, read, read));
        grant(&mut list, granted(102, 101, read, Rights::NONE));
        let all = list.clone();
        let what = granted(100, 10, read, Rights::NONE);
        assert_eq!(revoke(&mut list.clone(), what, false, 10, false), Err(Dependent));
        revoke(&mut list, what, true, 10, true).unwrap();
        assert_eq!(
            list,
            [default_list(RelationKind::Table, 10), vec![granted(100, 10, read, Rights::NONE)]].concat()
        );
        let back = granted(100, 101, read, read);
        assert!(is_circular(&all, back, 10) && !is_circular(&all, granted(102, 101, read, read), 10));
        assert!(!is_circular(&all, granted(100, 10, read, read), 10));
        // Another one has given the same.
        let mut list = all;
        grant(&mut list, granted(101, 10, read, read));
        revoke(&mut list, granted(101, 100, read, Rights::NONE), false, 10, false).unwrap();
        assert_eq!(list.len(), 4);
    }

    #[test]
    fn lists_are_shown_as_in_postgresql() {
        let roles = Roles::default();
        let list = default_list(RelationKind::Database, 10);
        let shown: Vec<String> = list.iter().map(|granted| granted.show(&roles)).collect();
        assert_eq!(shown, ["=Tc/postgres", "postgres=CTc/postgres"]);
        let read = granted(99, 10, Rights::SELECT.and(Rights::INSERT), Rights::SELECT);
        assert_eq!(read.show(&roles), "99=ar*/postgres");
        for granted in list.into_iter().chain([read]) {
            assert_eq!(Granted::read(&granted.show(&roles), &roles), Some(granted));
        }
        assert_eq!(Granted::read("postgres=q/postgres", &roles), None);
    }
}
