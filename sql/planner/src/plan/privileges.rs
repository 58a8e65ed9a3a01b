//! The privileges that a plan requires. The binder collects them, and they are checked against the
//! catalog when the plan runs.

use std::collections::BTreeMap;

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{Catalog, Descriptor, ObjectHeader, oids};
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Oid, Result, SqlError};

/// Required privileges, keyed by role and object OID. Role 0 stands for the role that runs the
/// statement. Other roles are the owners of views that it uses.
#[derive(Clone, Debug, Default)]
pub struct RequiredPrivileges(BTreeMap<(Oid, Oid), ObjectRequirement>);

#[derive(Clone, Debug, Default)]
struct ObjectRequirement {
    privileges: Privileges,
    /// Those of `privileges` for which grants on columns do not suffice.
    on_whole: Privileges,
    /// The required privileges per column.
    columns: BTreeMap<i16, Privileges>,
    /// For a schema: the text position of the name that uses it.
    position: Option<usize>,
}

impl RequiredPrivileges {
    /// Requires privileges on an object as a whole. Grants on its columns do not count.
    pub fn add(&mut self, role_id: Oid, object: Oid, privileges: Privileges) {
        let requirement = self.0.entry((role_id, object)).or_default();
        requirement.privileges = requirement.privileges.union(privileges);
        requirement.on_whole = requirement.on_whole.union(privileges);
    }

    /// Requires privileges on a relation or on at least one of its columns.
    pub fn add_any_column(&mut self, role_id: Oid, object: Oid, privileges: Privileges) {
        let requirement = self.0.entry((role_id, object)).or_default();
        requirement.privileges = requirement.privileges.union(privileges);
    }

    /// Requires USAGE on a schema. `position` is the text position of the name that uses it.
    pub fn add_schema(&mut self, role_id: Oid, schema: Oid, position: Option<usize>) {
        self.add(role_id, schema, Privileges::USAGE);
        let requirement = self.0.entry((role_id, schema)).or_default();
        requirement.position = requirement.position.or(position);
    }

    /// Requires EXECUTE on the user-defined functions that an expression calls.
    pub fn add_functions(&mut self, role_id: Oid, value: &Scalar) {
        value.any(&mut |scalar| {
            if let Scalar::Routine { called, .. } = scalar {
                self.add(role_id, called.desc.id(), Privileges::EXECUTE);
            }
            false
        });
    }

    /// Requires privileges on a column. Does nothing if `table` is 0, which means that it is not a
    /// table column.
    pub fn add_column(&mut self, role_id: Oid, (table, attnum): (Oid, i16), privileges: Privileges) {
        if table != 0 {
            self.add_any_column(role_id, table, privileges);
            let columns = &mut self.0.entry((role_id, table)).or_default().columns;
            let needed = columns.entry(attnum).or_default();
            *needed = needed.union(privileges);
        }
    }

    /// Returns true if the plan uses user-defined routines, including inlined ones.
    pub fn has_routines(&self) -> bool {
        self.0
            .values()
            .any(|requirement| !requirement.privileges.intersection(Privileges::EXECUTE).is_empty())
    }

    /// Returns the OIDs of all objects that the statement uses, possibly with duplicates.
    pub fn objects(&self) -> impl Iterator<Item = Oid> + '_ {
        self.0.keys().map(|(_, object)| *object)
    }

    /// Returns the roles other than the current one that need privileges, such as view owners.
    pub fn other_roles(&self) -> impl Iterator<Item = Oid> + '_ {
        self.0.keys().map(|(role, _)| *role).filter(|role| *role != 0)
    }

    /// Fails with 42501 if a privilege is missing. `current` is the role that runs the statement.
    pub fn check(&self, catalog: &Catalog, current: Oid) -> Result<()> {
        self.check_bound(catalog, catalog, current)
    }

    /// Like [`RequiredPrivileges::check`], for a statement that was bound against the older catalog
    /// `bound`. An object that has since been dropped keeps the privileges that it had there.
    pub fn check_bound(&self, catalog: &Catalog, bound: &Catalog, current: Oid) -> Result<()> {
        let is_superuser = |role: Oid| catalog.roles.get(role).is_some_and(|role| role.is_superuser);
        for ((role_id, id), requirement) in &self.0 {
            let role = if *role_id == 0 { current } else { *role_id };
            if is_superuser(role) {
                continue;
            }
            let Some(object) = catalog.get(*id).or_else(|| bound.get(*id)) else { continue };
            let missing = requirement.privileges.without(catalog.privileges(role, object, Part::Whole));
            let has = |attnum: i16, privilege| {
                !catalog.privileges(role, object, Part::Column(attnum)).intersection(privilege).is_empty()
            };
            for privilege in missing.iter() {
                let columns = requirement
                    .columns
                    .iter()
                    .filter(|(_, privileges)| !privileges.intersection(privilege).is_empty());
                let columns: Vec<i16> = columns.map(|(attnum, _)| *attnum).collect();
                // If no column is named, the privilege on any one column suffices.
                let is_granted = match columns.is_empty() {
                    true => object.as_table().is_some_and(|table| {
                        table.columns.iter().any(|column| has(column.attnum, privilege))
                    }),
                    false => columns.into_iter().all(|attnum| has(attnum, privilege)),
                };
                if !is_granted || !requirement.on_whole.intersection(privilege).is_empty() {
                    let error = missing_privilege(object.kind_noun(), &object.name);
                    return Err(match requirement.position {
                        Some(position) => error.at(position),
                        None => error,
                    });
                }
            }
        }
        Ok(())
    }
}

impl RequiredPrivileges {
    /// Checks only the privileges on user-defined functions.
    pub fn check_functions(&self, catalog: &Catalog, current: Oid) -> Result<()> {
        let is_function = |id: Oid| catalog.routine(id).is_some();
        let needed = self.0.iter().filter(|((_, id), _)| is_function(*id));
        RequiredPrivileges(needed.map(|(key, requirement)| (*key, requirement.clone())).collect())
            .check(catalog, current)
    }

    /// Fails with 42501 unless `reader` may use the versions of the objects in the catalog `past`.
    /// This is in addition to current privileges and policies.
    ///
    /// `is_recent` marks a follower read or an imported snapshot. It shows no more than an open
    /// REPEATABLE READ transaction could, provided that the definitions it uses are still current.
    pub fn check_history(
        &self,
        catalog: &Catalog,
        past: &Catalog,
        reader: Oid,
        is_recent: bool,
    ) -> Result<()> {
        let reads_history = catalog.has_privs_of_role(reader, oids::READ_HISTORY);
        let owns = |object: &ObjectHeader| catalog.has_privs_of_role(reader, object.owner);
        for ((_, id), requirement) in &self.0 {
            let Some(then) = past.get(*id) else { continue };
            // An old view or routine may run with the privileges of its owner at that time.
            let is_allowed = match (then, catalog.table(*id)) {
                (Descriptor::Routine(then), _) => {
                    let now = catalog.routine(*id);
                    now.is_some_and(|now| (&now.definition, now.owner) == (&then.definition, then.owner))
                        || owns(then) && now.is_none_or(|now| owns(now))
                        || reads_history && !then.definition.is_definer
                }
                // The grants that it had at that time may have been revoked before it was dropped.
                (Descriptor::Relation(then), None) => {
                    owns(then) || reads_history && catalog.has_privs_of_role(reader, oids::READ_ALL_DATA)
                }
                (Descriptor::Relation(then), Some(now)) => {
                    let is_dropped = |attnum: i16| now.columns.iter().all(|column| column.attnum != attnum);
                    let mut used =
                        then.columns.iter().filter(|column| requirement.columns.contains_key(&column.attnum));
                    let is_current = !used.any(|column| is_dropped(column.attnum))
                        && (!then.is_view() || (&now.view, now.owner) == (&then.view, then.owner));
                    reads_history || owns(now) && (!then.is_view() || owns(then)) || is_recent && is_current
                }
                _ => true,
            };
            if !is_allowed {
                let message = format!("permission denied for history of {} {}", then.kind_noun(), then.name);
                return Err(permission_denied(message).hint(
                    "Reading an older version requires ownership or the privileges of pg_read_history.",
                ));
            }
        }
        Ok(())
    }

    /// Fails if current policies restrict rows that were not restricted in the catalog `past`,
    /// against which the statement was bound.
    pub fn check_policies(&self, catalog: &Catalog, past: &Catalog, current: Oid) -> Result<()> {
        for (role_id, id) in self.0.keys() {
            let role = if *role_id == 0 { current } else { *role_id };
            let (Some(now), Some(then)) = (catalog.table(*id), past.table(*id)) else { continue };
            if !catalog.same_policies_applied_in(past, role, now, then) {
                let what = format!("reading table \"{}\" as of before its present policies", now.name);
                return Err(SqlError::unsupported(what));
            }
        }
        Ok(())
    }
}

/// Builds an error such as `permission permission_denied for table t`.
pub fn missing_privilege(kind: &str, name: &str) -> SqlError {
    permission_denied(format!("permission denied for {kind} {name}"))
}

impl RequiredPrivileges {
    /// Adds all requirements of `other`, without their text positions.
    pub fn extend(&mut self, other: RequiredPrivileges) {
        for ((role, object), requirement) in other.0 {
            self.add(role, object, requirement.on_whole);
            self.add_any_column(role, object, requirement.privileges);
            requirement
                .columns
                .into_iter()
                .for_each(|(attnum, needed)| self.add_column(role, (object, attnum), needed));
        }
    }
}
