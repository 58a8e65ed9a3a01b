//! What a statement does with objects, as far as somebody needs rights for it.

use std::collections::BTreeMap;

use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::catalog::{Catalog, RelationKind, TableDesc, oids};
use crate::expr::Scalar;
use crate::role::denied;
use crate::types::Oid;
use crate::{Result, SqlError};

/// What is needed of each object, by whose rights count and by its OID. Role 0 is the one that runs the statement; others own
/// views that it reads or changes.
#[derive(Clone, Debug, Default)]
pub struct Needs(BTreeMap<(Oid, Oid), Need>);

#[derive(Clone, Debug, Default)]
struct Need {
    rights: Rights,
    /// The columns for which they are needed.
    columns: BTreeMap<i16, Rights>,
    /// Where the statement names a schema.
    position: Option<usize>,
}

impl Needs {
    /// Something is done with an object.
    pub fn add(&mut self, by: Oid, object: Oid, rights: Rights) {
        let need = self.0.entry((by, object)).or_default();
        need.rights = need.rights.and(rights);
    }

    /// A name is looked for in a schema; `position`: where it stands in the statement.
    pub fn add_schema(&mut self, by: Oid, schema: Oid, position: Option<usize>) {
        self.add(by, schema, Rights::USAGE);
        let need = self.0.entry((by, schema)).or_default();
        need.position = need.position.or(position);
    }

    /// An expression is evaluated, with the users' functions that it calls.
    pub fn add_functions(&mut self, by: Oid, value: &Scalar) {
        value.any(&mut |scalar| {
            if let Scalar::Routine { called, .. } = scalar {
                self.add(by, called.desc.id(), Rights::EXECUTE);
            }
            false
        });
    }

    /// Something is done with a column, whose table is 0 where it is none of a table.
    pub fn add_column(&mut self, by: Oid, (table, attnum): (Oid, i16), rights: Rights) {
        if table != 0 {
            self.add(by, table, rights);
            let columns = &mut self.0.entry((by, table)).or_default().columns;
            let needed = columns.entry(attnum).or_default();
            *needed = needed.and(rights);
        }
    }

    /// Whether users' routines are needed, also those whose bodies have become part of the plan.
    pub fn has_routines(&self) -> bool {
        self.0.values().any(|need| !need.rights.within(Rights::EXECUTE).is_none())
    }

    /// Returns the OIDs of all objects that the statement uses, possibly with duplicates.
    pub fn objects(&self) -> impl Iterator<Item = Oid> + '_ {
        self.0.keys().map(|(_, object)| *object)
    }

    /// Fails where a role lacks a right; `current` runs the statement.
    pub fn check(&self, catalog: &Catalog, current: Oid) -> Result<()> {
        self.check_bound(catalog, catalog, current)
    }

    /// The same of a statement that was bound by the catalog of another time: what is gone since has the rights that it had.
    pub fn check_bound(&self, catalog: &Catalog, bound: &Catalog, current: Oid) -> Result<()> {
        let is_superuser = |role: Oid| catalog.roles.get(role).is_some_and(|role| role.is_superuser);
        for ((by, id), need) in &self.0 {
            let role = if *by == 0 { current } else { *by };
            if is_superuser(role) {
                continue;
            }
            let Some(object) = catalog.get(*id).or_else(|| bound.get(*id)) else { continue };
            let missing = need.rights.without(catalog.rights(role, object, Part::Whole));
            let has = |attnum: i16, right| {
                !catalog.rights(role, object, Part::Column(attnum)).within(right).is_none()
            };
            for right in missing.each() {
                let wanted = need.columns.iter().filter(|(_, rights)| !rights.within(right).is_none());
                let wanted: Vec<i16> = wanted.map(|(attnum, _)| *attnum).collect();
                // Where no column is named, one will do.
                let may = match wanted.is_empty() {
                    true => object.columns.iter().any(|column| has(column.attnum, right)),
                    false => wanted.into_iter().all(|attnum| has(attnum, right)),
                };
                if !may {
                    let error = no_right(object.word(), &object.name);
                    return Err(match need.position {
                        Some(position) => error.at(position),
                        None => error,
                    });
                }
            }
        }
        Ok(())
    }
}

impl Needs {
    /// Fails where a role may not call the users' functions that are needed.
    pub fn check_functions(&self, catalog: &Catalog, current: Oid) -> Result<()> {
        let is_function =
            |id: Oid| catalog.get(id).is_some_and(|object| object.kind == RelationKind::Routine);
        let needed = self.0.iter().filter(|((_, id), _)| is_function(*id));
        Needs(needed.map(|(key, need)| (*key, need.clone())).collect()).check(catalog, current)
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
        let reads_history = catalog.acts_for(reader, oids::READ_HISTORY);
        let owns = |object: &TableDesc| catalog.acts_for(reader, object.owner);
        for ((_, id), need) in &self.0 {
            let Some(then) = past.get(*id) else { continue };
            let now = catalog.get(*id);
            // An old view or routine may run with the privileges of its owner at that time.
            let is_allowed = match (&then.routine, now) {
                (Some(_), Some(now)) if (&now.routine, now.owner) == (&then.routine, then.owner) => true,
                (Some(routine), _) => {
                    owns(then) && now.is_none_or(|now| owns(now)) || reads_history && !routine.is_definer
                }
                _ if !then.kind.is_relation() => true,
                // Its grants at that time may have been revoked before it was dropped.
                (None, None) => owns(then) || reads_history && catalog.acts_for(reader, oids::READ_ALL_DATA),
                (None, Some(now)) => {
                    let is_dropped = |attnum: i16| now.columns.iter().all(|column| column.attnum != attnum);
                    let mut used =
                        then.columns.iter().filter(|column| need.columns.contains_key(&column.attnum));
                    let is_current = !used.any(|column| is_dropped(column.attnum))
                        && (!then.is_view() || (&now.view, now.owner) == (&then.view, then.owner));
                    reads_history || owns(now) && (!then.is_view() || owns(then)) || is_recent && is_current
                }
            };
            if !is_allowed {
                let message = format!("permission denied for history of {} {}", then.word(), then.name);
                return Err(denied(message).hint(
                    "Reading an older version requires ownership or the privileges of pg_read_history.",
                ));
            }
        }
        Ok(())
    }

    /// Fails where policies hold rows back now that did not in the past by whose catalog the statement was bound.
    pub fn check_policies(&self, catalog: &Catalog, past: &Catalog, current: Oid) -> Result<()> {
        for (by, id) in self.0.keys() {
            let role = if *by == 0 { current } else { *by };
            let (Some(now), Some(then)) = (catalog.get(*id), past.get(*id)) else { continue };
            if !catalog.has_held_in(past, role, now, then) {
                let what = format!("reading table \"{}\" as of before its present policies", now.name);
                return Err(SqlError::unsupported(what));
            }
        }
        Ok(())
    }
}

/// `permission denied for table t`
pub fn no_right(kind: &str, name: &str) -> SqlError {
    denied(format!("permission denied for {kind} {name}"))
}
