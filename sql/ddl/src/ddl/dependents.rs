//! DROP of anything: what goes with it, what stands in its way, and the removal of all that.
//!
//! What goes is found from what objects need (`catalog/dependency.rs`), as PostgreSQL finds it: from the roots to what
//! needs them, the newest first, so that the order of messages is PostgreSQL's. Whatever is found is locked, and then
//! searched for again, until nothing new comes: nobody can refer to it any more by then.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_txn::LockStrength;

use super::column::remove_column;
use super::rewrite::NewValues;
use super::{Ddl, Temporary, not_a};
use crate::ast::{Drop, ObjectName};
use crate::catalog::dependency::{Dependency, ObjectRef, Part, Strength};
use crate::catalog::{
    Catalog, DroppedColumn, FIRST_USER_OID, IndexDesc, RelationKind, TableDesc, TypeDesc, TypeForm, oids,
};
use crate::storage::object_lock;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// How many dependents are named.
const MOST_NAMED: usize = 100;

/// Something that goes.
#[derive(Debug)]
struct Doomed {
    object: ObjectRef,
    /// What it needs, by which it was found first.
    needs: ObjectRef,
    /// DROP names it.
    is_root: bool,
    /// It would go with something else in any case.
    is_silent: bool,
}

/// Everything in a catalog that goes with some objects, what needs others before these.
fn doomed(catalog: &Catalog, roots: &[ObjectRef]) -> Vec<Doomed> {
    // What those need that were met.
    let mut known: BTreeMap<Oid, Vec<(ObjectRef, Dependency)>> = BTreeMap::new();
    // What needs an object or a part of it; the last one is looked at first.
    let mut users_of = |object: ObjectRef| {
        let is_needed = |on: ObjectRef| {
            on.object == object.object
                && (on.part == object.part
                    || object.part == Part::Whole && matches!(on.part, Part::Column(_)))
        };
        let users =
            catalog.get(object.object).map_or_else(BTreeSet::new, |object| catalog.possible_users(object));
        let mut found = Vec::new();
        for user in users.into_iter().filter_map(|user| catalog.get(user)) {
            let needs = known.entry(user.id).or_insert_with(|| catalog.dependencies_of(user));
            let needs = needs.iter().filter(|(user, need)| is_needed(need.on) && !covers(object, *user));
            found.extend(needs.map(|(user, need)| (*user, need.strength)));
        }
        if let Some(extension) =
            catalog.get(object.object).filter(|found| found.kind == RelationKind::Extension)
        {
            found.extend(
                catalog.users_of_extension(&extension.name).into_iter().map(|user| (user, Strength::Normal)),
            );
        }
        // Its own parts are the oldest, though TRUNCATE gives new numbers to indexes.
        found.sort_by_key(|(user, _)| (user.object == object.object, Reverse(age(*user))));
        found.reverse();
        found
    };
    let (mut all, mut places): (Vec<Doomed>, BTreeMap<ObjectRef, usize>) = (Vec::new(), BTreeMap::new());
    let mut order = Vec::new();
    for root in roots.iter().filter(|root| catalog.get(root.object).is_some()) {
        let mut open = Vec::new();
        let mut next = Some((*root, *root, None));
        loop {
            if let Some((object, needs, strength)) = next.take() {
                let whole = ObjectRef::whole(object.object);
                let (is_root, is_silent) = (strength.is_none(), strength == Some(Strength::Auto));
                if let Some(at) = places.get(&object) {
                    all[*at].is_root |= is_root;
                    all[*at].is_silent |= is_silent;
                } else if !(matches!(object.part, Part::Column(_)) && places.contains_key(&whole)) {
                    if object.part == Part::Whole {
                        // Columns that were to go by themselves are not told of any more.
                        let own =
                            places.range(object..).take_while(|(place, _)| place.object == object.object);
                        let columns = own.filter(|(place, _)| covers(object, **place));
                        columns.for_each(|(_, at)| all[*at].is_silent = true);
                    }
                    places.insert(object, all.len());
                    open.push((all.len(), users_of(object)));
                    all.push(Doomed { object, needs, is_root, is_silent });
                }
            }
            let Some((at, users)) = open.last_mut() else { break };
            match users.pop() {
                Some((user, strength)) => next = Some((user, all[*at].object, Some(strength))),
                None => {
                    order.push(*at);
                    open.pop();
                }
            }
        }
    }
    let mut all: Vec<Option<Doomed>> = all.into_iter().map(Some).collect();
    order.into_iter().map(|at| all[at].take().expect("each is left once")).collect()
}

/// Whether something is an object as a whole, of which the other is a column.
fn covers(whole: ObjectRef, column: ObjectRef) -> bool {
    whole.part == Part::Whole && whole.object == column.object && matches!(column.part, Part::Column(_))
}

/// Greater for what was made later. Defaults are made right behind their table.
fn age(object: ObjectRef) -> (Oid, bool, Reverse<Part>) {
    let id = match object.part {
        Part::Constraint(id) | Part::Index(id) | Part::Trigger(id) | Part::Policy(id) | Part::Rule(id) => {
            id.max(object.object)
        }
        Part::Whole | Part::Column(_) | Part::Default(_) | Part::Array => object.object,
    };
    (id, matches!(object.part, Part::Default(_)), Reverse(object.part))
}

impl Ddl<'_> {
    /// DROP of relations of a kind.
    pub async fn drop_relations(&mut self, drop: &Drop, kind: RelationKind) -> Result<()> {
        // All are found before any is dropped, so that an error names what the statement named.
        let mut roots = Vec::new();
        for name in &drop.names {
            while let Some(found) = self.find_to_drop(name, kind, drop.if_exists)? {
                self.check_no_identity(&found)?;
                self.may_drop(&found)?;
                // Meanwhile another one may have its name.
                if let Some(now) = self.lock(found.id).await?.filter(|now| now.name == found.name) {
                    self.may_drop(&now)?;
                    roots.push(ObjectRef::whole(found.id));
                    break;
                }
            }
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// Fails unless the current role may do what the owner of an object, or of its schema, may.
    pub(super) fn may_drop(&self, object: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        if catalog.get(object.schema).is_some_and(|schema| self.owns(schema)) {
            return Ok(());
        }
        self.must_own(object)
    }

    /// Finds a relation of a kind that is to be dropped; `None`: absent, which was noticed.
    fn find_to_drop(
        &mut self,
        name: &ObjectName,
        kind: RelationKind,
        if_exists: bool,
    ) -> Result<Option<Arc<TableDesc>>> {
        self.may_look_in(name.schema.as_deref())?;
        let word = kind.word();
        if let Some(found) = self.find(name) {
            if found.kind == kind {
                return Ok(Some(found));
            }
            let other = found.kind.word();
            let hint = format!("Use DROP {} to remove {} {other}.", other.to_uppercase(), article(other));
            return Err(not_a(word, &found.name).hint(hint));
        }
        let missing = name.schema.as_ref().filter(|schema| self.catalog().schema_named(schema).is_none());
        let (state, message) = match missing {
            Some(schema) => (SqlState::INVALID_SCHEMA_NAME, format!("schema \"{schema}\" does not exist")),
            None if if_exists => {
                (SqlState::UNDEFINED_TABLE, format!("{word} \"{}\" does not exist", name.name))
            }
            None => (SqlState::UNDEFINED_TABLE, format!("{word} \"{name}\" does not exist")),
        };
        if if_exists {
            self.notice(SqlState::SUCCESS, message + ", skipping");
            return Ok(None);
        }
        Err(SqlError::new(state, message))
    }

    /// DROP of objects or parts of them, with what depends on them if `cascade`; else nothing may.
    pub async fn drop_objects(&mut self, roots: &[ObjectRef], cascade: bool) -> Result<()> {
        if roots.is_empty() {
            return Ok(());
        }
        let doomed = self.lock_doomed(roots).await?;
        self.tell(&doomed, cascade)?;
        let (before, parts) = (self.catalog(), by_object(&doomed));
        let is_cast = |id: &Oid| before.get(*id).is_some_and(|object| object.kind == RelationKind::Cast);
        let casts: Vec<Oid> = parts.keys().copied().filter(is_cast).collect();
        if !casts.is_empty() {
            let mut after = (*before).clone();
            casts.into_iter().for_each(|id| after.remove(id));
            self.check_kept_by_casts(after, &|table| !parts.contains_key(&table.id))?;
        }
        let parents: BTreeSet<Oid> = doomed.iter().flat_map(|found| parents(&before, found.object)).collect();
        for (id, parts) in &parts {
            let Some(table) = before.get(*id) else { continue };
            if parts.contains(&Part::Whole) {
                self.remove_object(table).await?;
            } else {
                self.remove_parts(table, parts).await?;
            }
        }
        self.update_parents(&parents).await
    }

    /// Finds what goes with objects, and locks it.
    async fn lock_doomed(&mut self, roots: &[ObjectRef]) -> Result<Vec<Doomed>> {
        let mut locked = BTreeSet::new();
        loop {
            let catalog = self.catalog();
            let doomed = doomed(&catalog, roots);
            let found = doomed.iter().flat_map(|found| {
                let parents = parents(&catalog, found.object);
                parents.into_iter().chain([found.object.object])
            });
            let new: BTreeSet<Oid> = found.filter(|id| !locked.contains(id)).collect();
            if new.is_empty() {
                return Ok(doomed);
            }
            for id in new {
                self.lock(id).await?;
                locked.insert(id);
            }
        }
    }

    /// Says what goes with the roots, or fails because it is there.
    fn tell(&mut self, doomed: &[Doomed], cascade: bool) -> Result<()> {
        let names = self.names();
        let told: Vec<&Doomed> =
            doomed.iter().rev().filter(|found| !found.is_root && !found.is_silent).collect();
        let describe = |found: &&Doomed| match cascade {
            true => format!("drop cascades to {}", names.describe(&found.object)),
            false => format!("{} depends on {}", names.describe(&found.object), names.describe(&found.needs)),
        };
        let mut lines: Vec<String> = told.iter().take(MOST_NAMED).map(describe).collect();
        let count = told.len();
        if count > MOST_NAMED {
            let others = if count == MOST_NAMED + 1 { "object" } else { "objects" };
            lines.push(format!("and {} other {others} (see server log for list)", count - MOST_NAMED));
        }
        if told.is_empty() {
            return Ok(());
        }
        if count > MOST_NAMED {
            let all: Vec<String> = told.iter().map(|found| names.describe(&found.object)).collect();
            tracing::info!(objects = all.join(", "), "dependent objects");
        }
        if cascade {
            self.notices.push(match lines.as_slice() {
                [one] => SqlError::new(SqlState::SUCCESS, one.clone()),
                _ => SqlError::new(SqlState::SUCCESS, format!("drop cascades to {count} other objects"))
                    .detail(lines.join("\n")),
            });
            return Ok(());
        }
        let mut roots = doomed.iter().filter(|found| found.is_root);
        let message = match (roots.next(), roots.next()) {
            (Some(root), None) => {
                format!("cannot drop {} because other objects depend on it", names.describe(&root.object))
            }
            _ => "cannot drop desired object(s) because other objects depend on them".to_owned(),
        };
        Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            .detail(lines.join("\n"))
            .hint("Use DROP ... CASCADE to drop the dependent objects too."))
    }

    /// Removes a locked object and its data.
    pub(super) async fn remove_object(&mut self, table: &TableDesc) -> Result<()> {
        self.check_idle(table)?;
        self.remove(table).await?;
        for index in &table.indexes {
            self.drop_index_data(index.id).await?;
        }
        Ok(())
    }

    /// Removes parts of a locked object that stays.
    async fn remove_parts(&mut self, old: &Arc<TableDesc>, parts: &[Part]) -> Result<()> {
        if parts.iter().any(|part| matches!(part, Part::Column(_))) {
            if old.kind == RelationKind::Type {
                return Err(SqlError::unsupported("dropping a field of a composite type"));
            }
            self.check_idle(old)?;
        }
        let (mut new, gone) = without(old, parts);
        if takes_rows(old, parts) {
            let index = self.hidden_index(&mut new).await?;
            new.indexes.insert(0, index);
            self.rewrite(old, new, &NewValues::default()).await?;
            return Ok(());
        }
        for index in &gone {
            self.drop_index_data(index.id).await?;
        }
        self.put(new).await?;
        Ok(())
    }

    /// Tables learn who refers to them no more. In any case they are stored anew: plans that heed what is gone must go, too.
    async fn update_parents(&mut self, parents: &BTreeSet<Oid>) -> Result<()> {
        for parent in parents {
            let catalog = self.catalog();
            let Some(parent) = catalog.get(*parent) else { continue };
            let mut parent = (**parent).clone();
            let refers = |child: &Arc<TableDesc>| child.foreign_keys.iter().any(|key| key.table == parent.id);
            parent.referenced_by.retain(|child| catalog.get(*child).is_some_and(refers));
            self.put(parent).await?;
        }
        Ok(())
    }

    /// Holds an object until the transaction ends, so that what is being made may refer to it.
    pub async fn hold(&mut self, object: Oid) -> Result<()> {
        if object == oids::TEMPORARY || object < FIRST_USER_OID && self.catalog().get(object).is_none() {
            // Nobody else knows of it, or it is always there.
            return Ok(());
        }
        self.txn.lock(&object_lock(object), LockStrength::AccessShare).await?;
        self.node.catch_up_with(self.txn).await?;
        if self.catalog().get(object).is_some() {
            return Ok(());
        }
        let message = format!("object with OID {object} does not exist");
        Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message))
    }

    /// Holds what a new version of an object refers to and its last one did not.
    pub(super) async fn hold_needed(&mut self, new: &TableDesc) -> Result<()> {
        let needs = |table: &TableDesc| -> BTreeSet<Oid> {
            // What something goes with was locked to say so.
            let needed =
                table.dependencies().into_iter().filter(|needed| needed.strength == Strength::Normal);
            // The session's own schema is always there.
            let of_others = |id: &Oid| *id != table.id && *id != oids::TEMPORARY;
            needed.map(|needed| needed.on.object).filter(of_others).collect()
        };
        let catalog = self.catalog();
        let old = catalog.get(new.id);
        let before = old.map_or_else(BTreeSet::new, |old| needs(old));
        for object in needs(new).difference(&before) {
            if !new.is_temporary() && catalog.get(*object).is_some_and(|needed| needed.is_temporary()) {
                let (word, name) = (new.word(), &new.name);
                return Err(SqlError::unsupported(format!("{word} \"{name}\" over something temporary")));
            }
            self.hold(*object).await?;
        }
        let before = old.map_or_else(BTreeSet::new, |old| roles_in(old));
        let named: Vec<Oid> = roles_in(new).difference(&before).copied().collect();
        if !named.is_empty() {
            self.hold_roles(&named).await?;
        }
        Ok(())
    }
}

/// The roles that an object names, which could be dropped.
pub(super) fn roles_in(table: &TableDesc) -> BTreeSet<Oid> {
    let lists = table.grants.values().chain(table.future_rights.iter().map(|future| &future.list));
    let named = lists.flatten().flat_map(|granted| [granted.to, granted.by]);
    let named = named.chain(table.future_rights.iter().map(|future| future.role));
    let named = named.chain(table.policies.iter().flat_map(|policy| policy.roles.iter().copied()));
    let named = named.chain(table.event_triggers.iter().map(|trigger| trigger.owner));
    // Some are always there.
    named.chain([table.owner]).filter(|role| *role >= FIRST_USER_OID).collect()
}

/// An object without some parts, and the indexes among them.
fn without(old: &TableDesc, parts: &[Part]) -> (TableDesc, Vec<IndexDesc>) {
    let mut new = old.clone();
    new.comments.retain(|part, _| !parts.contains(part));
    new.grants.retain(|part, _| !parts.contains(part));
    let is_constraint = |id: Oid| parts.contains(&Part::Constraint(id));
    new.checks.retain(|check| !is_constraint(check.id));
    new.foreign_keys.retain(|key| !is_constraint(key.id));
    new.triggers.retain(|trigger| !parts.contains(&Part::Trigger(trigger.id)));
    new.event_triggers.retain(|trigger| !parts.contains(&Part::Trigger(trigger.id)));
    new.policies.retain(|policy| !parts.contains(&Part::Policy(policy.id)));
    new.rules.retain(|rule| !parts.contains(&Part::Rule(rule.id)));
    if let Some(TypeDesc { form: TypeForm::Domain(domain), .. }) = &mut new.definition {
        let places: Vec<Oid> = (1..).zip(&domain.checks).map(|(place, _)| place).collect();
        let kept: Vec<Oid> = places.into_iter().filter(|place| !is_constraint(*place)).collect();
        domain.checks = kept.iter().map(|place| domain.checks[*place as usize - 1].clone()).collect();
        // Those behind move up, with what is said of them.
        for (now, before) in (1..).zip(kept) {
            if let Some(comment) = new.comments.remove(&Part::Constraint(before)) {
                new.comments.insert(Part::Constraint(now), comment);
            }
        }
    }
    for column in &mut new.columns {
        column.default = column.default.take().filter(|_| !parts.contains(&Part::Default(column.attnum)));
    }
    let (gone, kept): (Vec<_>, Vec<_>) =
        new.indexes.into_iter().partition(|index| parts.contains(&Part::Index(index.id)));
    new.indexes = kept;
    for part in parts {
        let Part::Column(attnum) = *part else { continue };
        let position = new.position_of(attnum).expect("it was found in this version");
        new.dropped.push(DroppedColumn { attnum, ty: new.columns[position].ty });
        remove_column(&mut new, position);
    }
    (new, gone)
}

/// Whether the primary key's index is among some parts of a table: the rows lie in it.
fn takes_rows(table: &TableDesc, parts: &[Part]) -> bool {
    table.indexes.first().is_some_and(|rows| parts.contains(&Part::Index(rows.id)))
}

/// The parts that go, by their objects.
fn by_object(doomed: &[Doomed]) -> BTreeMap<Oid, Vec<Part>> {
    let mut parts = BTreeMap::<Oid, Vec<Part>>::new();
    for found in doomed {
        parts.entry(found.object.object).or_default().push(found.object.part);
    }
    parts
}

/// Takes out of a session's catalog what CASCADE would have taken of its `temporary` objects, had another session known of
/// them when it dropped what they need. A table whose primary key would go goes as a whole.
pub(super) fn remove_orphans(catalog: &mut Catalog, temporary: &Temporary) {
    let is_gone = |on: ObjectRef| match (catalog.get(on.object), on.part) {
        (None, _) => on.object >= FIRST_USER_OID,
        (Some(table), Part::Column(attnum @ 1..)) => table.position_of(attnum).is_none(),
        (Some(_), _) => false,
    };
    let mut roots = Vec::new();
    for object in temporary.relations.values() {
        let needs = object.dependencies().into_iter();
        let lacking = needs.filter(|need| need.on.object != object.id && is_gone(need.on));
        roots.extend(lacking.map(|need| ObjectRef { object: object.id, part: need.by }));
    }
    while !roots.is_empty() {
        let parts = by_object(&doomed(catalog, &std::mem::take(&mut roots)));
        for (id, parts) in parts {
            let Some(old) = catalog.get(id).cloned() else { continue };
            if parts.contains(&Part::Whole) {
                catalog.remove(id);
            } else if takes_rows(&old, &parts) {
                roots.push(ObjectRef::whole(id));
            } else {
                catalog.put(Arc::new(TableDesc { version: old.version + 1, ..without(&old, &parts).0 }));
            }
        }
    }
}

fn article(word: &str) -> &'static str {
    if word.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" }
}

/// Tables to which the foreign keys refer that go with an object or a part of one, and those from which an object inherits.
fn parents(catalog: &Catalog, object: ObjectRef) -> Vec<Oid> {
    let Some(table) = catalog.get(object.object) else { return Vec::new() };
    let goes = table.foreign_keys.iter().filter(|key| match object.part {
        Part::Whole => key.parent.is_none(),
        Part::Constraint(id) => key.id == id,
        _ => false,
    });
    let mut parents: Vec<Oid> = goes.map(|key| key.table).collect();
    if object.part == Part::Whole {
        parents.extend(catalog.ancestors(table));
    }
    parents
}
