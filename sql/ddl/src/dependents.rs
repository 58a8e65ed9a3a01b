//! The common implementation of DROP: finds the dependent objects, applies RESTRICT or CASCADE, and
//! removes everything.
//!
//! The search follows the dependencies (`sql/catalog/src/dependency.rs`) depth-first from the named
//! objects, newest dependent first. PostgreSQL's `findDependentObjects` does the same, so messages
//! come in the same order.
//!
//! Everything found is locked, and the search is repeated until it finds nothing new. At that point
//! no other transaction can add a reference to any of these objects.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{Dependency, DependencyType, ObjectRef, Part};
use cairn_sql_catalog::rowenc::object_lock;
use cairn_sql_catalog::{
    Catalog, Descriptor, DescriptorKind, DroppedColumn, FIRST_USER_OID, IndexDesc, ObjectHeader, TableDesc,
    TypeDesc, TypeForm, oids,
};
use cairn_sql_parser::ast::{Drop, ObjectName};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use crate::consistency::has_part;
use crate::table::column::remove_column;
use crate::table::inheritance::is_in_partition_key;
use crate::table::rewrite::RewriteValues;
use crate::{Ddl, TempRelations, wrong_object_type};

/// Maximum number of dependent objects listed in a message.
const MAX_REPORTED_DEPS: usize = 100;

/// An object or part that is to be dropped.
#[derive(Debug)]
struct DropTarget {
    object: ObjectRef,
    /// The object through whose dependency it was first found.
    depends_on: ObjectRef,
    /// True if the DROP statement names it.
    is_root: bool,
    /// True if it is dropped automatically with another object, so that it is not reported.
    is_auto: bool,
}

/// Returns everything that must be dropped with `roots`. Each object comes before the objects that
/// it depends on. `updated` is the extension whose script is running, and may drop its members.
fn find_drop_targets(catalog: &Catalog, roots: &[ObjectRef], updated: Option<Oid>) -> Vec<DropTarget> {
    // Caches the dependencies of the objects visited so far.
    let mut dep_cache: BTreeMap<Oid, Vec<(ObjectRef, Dependency)>> = BTreeMap::new();
    // Returns the dependents of an object or part. The last element is visited first.
    let mut dependents_of = |object: ObjectRef| {
        let is_needed = |on: ObjectRef| {
            on.object == object.object
                && (on.part == object.part
                    || object.part == Part::Whole && matches!(on.part, Part::Column(_)))
        };
        let dependents = catalog
            .get(object.object)
            .map_or_else(BTreeSet::new, |object| catalog.candidate_dependents(object));
        let mut found = Vec::new();
        for dependent in dependents.into_iter().filter_map(|dependent| catalog.get(dependent)) {
            let depends_on =
                dep_cache.entry(dependent.id).or_insert_with(|| catalog.dependencies_of(dependent));
            let depends_on = depends_on
                .iter()
                .filter(|(dependent, dep)| is_needed(dep.referenced) && !covers(object, *dependent));
            found
                .extend(depends_on.map(|(dependent, dep)| (droppable_object(catalog, *dependent), dep.kind)));
        }
        if let Some(extension) = catalog.get(object.object).and_then(Descriptor::as_extension) {
            found.extend(
                catalog
                    .extension_dependents(&extension.name)
                    .into_iter()
                    .map(|dependent| (dependent, DependencyType::Normal)),
            );
            let domain = catalog.extension_domain(&extension.name).map(|domain| domain.id);
            let members = catalog.extension_members(extension.id).map(|member| member.id).chain(domain);
            found.extend(members.map(|id| (ObjectRef::whole(id), DependencyType::Auto)));
        }
        // A member can be dropped only with its whole extension.
        for entry in found.iter_mut().filter(|(dependent, _)| dependent.part == Part::Whole) {
            let extension = catalog.get(entry.0.object).and_then(|dependent| dependent.member_of());
            if let Some(id) = extension.filter(|id| *id != object.object && Some(*id) != updated) {
                *entry = (ObjectRef::whole(id), DependencyType::Normal);
            }
        }
        // A column can depend on a column or a routine only through its generation expression.
        let is_used_in_expression = matches!(object.part, Part::Column(_))
            || catalog.get(object.object).is_some_and(|found| found.as_routine().is_some());
        // The object's own parts count as the oldest, even though TRUNCATE gives its indexes new
        // OIDs.
        found.sort_by_key(|(dependent, _)| {
            (dependent.object == object.object, Reverse(creation_order(*dependent, is_used_in_expression)))
        });
        found.reverse();
        found
    };
    let (mut all, mut positions): (Vec<DropTarget>, BTreeMap<ObjectRef, usize>) =
        (Vec::new(), BTreeMap::new());
    let mut order = Vec::new();
    for root in roots.iter().filter(|root| catalog.get(root.object).is_some()) {
        let mut stack = Vec::new();
        let mut next = Some((*root, *root, None));
        loop {
            if let Some((object, depends_on, strength)) = next.take() {
                let whole = ObjectRef::whole(object.object);
                let (is_root, is_auto) = (strength.is_none(), strength == Some(DependencyType::Auto));
                if let Some(index) = positions.get(&object) {
                    all[*index].is_root |= is_root;
                    all[*index].is_auto |= is_auto;
                } else if !(matches!(object.part, Part::Column(_)) && positions.contains_key(&whole)) {
                    if object.part == Part::Whole {
                        // The whole object is dropped, so its columns are no longer reported
                        // individually.
                        let own =
                            positions.range(object..).take_while(|(key, _)| key.object == object.object);
                        let columns = own.filter(|(key, _)| covers(object, **key));
                        columns.for_each(|(_, index)| all[*index].is_auto = true);
                    }
                    positions.insert(object, all.len());
                    stack.push((all.len(), dependents_of(object)));
                    all.push(DropTarget { object, depends_on, is_root, is_auto });
                }
            }
            let Some((index, dependents)) = stack.last_mut() else { break };
            match dependents.pop() {
                Some((dependent, strength)) => next = Some((dependent, all[*index].object, Some(strength))),
                None => {
                    order.push(*index);
                    stack.pop();
                }
            }
        }
    }
    let mut all: Vec<Option<DropTarget>> = all.into_iter().map(Some).collect();
    order.into_iter().map(|index| all[index].take().expect("each target is visited once")).collect()
}

/// Returns `object`, or its table if it is a column of the partition key.
fn droppable_object(catalog: &Catalog, object: ObjectRef) -> ObjectRef {
    if let Part::Column(attnum) = object.part
        && let Some(table) = catalog.table(object.object)
        && let Some(position) = table.position_of(attnum)
        && is_in_partition_key(table, &table.columns[position].name)
    {
        return ObjectRef::whole(table.id);
    }
    object
}

/// Returns whether `whole` is an entire object and `column` is one of its columns.
fn covers(whole: ObjectRef, column: ObjectRef) -> bool {
    whole.part == Part::Whole && whole.object == column.object && matches!(column.part, Part::Column(_))
}

/// Returns a key that sorts objects by creation time. A default sorts directly after its table.
///
/// PostgreSQL lists a table's columns in descending order, but generation expressions, which are
/// objects of their own there, in ascending order. `is_expression` says that a column stands for
/// its generation expression.
fn creation_order(object: ObjectRef, is_expression: bool) -> (Oid, bool, Option<i16>, Reverse<Part>) {
    let id = match object.part {
        Part::Constraint(id)
        | Part::Index(id)
        | Part::Trigger(id)
        | Part::Policy(id)
        | Part::Publication(id)
        | Part::Statistics(id)
        | Part::Rule(id) => id.max(object.object),
        Part::Whole | Part::Column(_) | Part::Default(_) | Part::Array => object.object,
    };
    let generated = match object.part {
        Part::Column(attnum) if is_expression => Some(attnum),
        _ => None,
    };
    (id, matches!(object.part, Part::Default(_)), generated, Reverse(object.part))
}

impl Ddl<'_> {
    /// Executes DROP for relations of one kind.
    #[boxed]
    pub async fn drop_relations(&mut self, drop: &Drop, kind: DescriptorKind) -> Result<()> {
        // Resolve all names before dropping anything, so that errors refer to the objects that the
        // statement named.
        let mut roots = Vec::new();
        for name in &drop.names {
            while let Some(found) = self.find_to_drop(name, kind, drop.if_exists)? {
                self.check_no_identity(&found)?;
                self.check_drop_privilege(&found)?;
                // During the lock wait, another relation may have taken the name.
                if let Some(current) = self.lock(found.id).await?.filter(|current| current.name == found.name)
                {
                    self.check_drop_privilege(&current)?;
                    roots.push(ObjectRef::whole(found.id));
                    break;
                }
            }
        }
        self.drop_objects(&roots, drop.cascade).await
    }

    /// Checks that the current role has the privileges of the object's owner or of its schema's
    /// owner.
    pub(crate) fn check_drop_privilege(&self, object: impl Into<Descriptor>) -> Result<()> {
        let (object, catalog): (Descriptor, _) = (object.into(), self.catalog());
        if catalog.get(object.schema).is_some_and(|schema| self.owns(schema)) {
            return Ok(());
        }
        self.check_owner(object)
    }

    /// Finds a relation of this kind for DROP. Returns `None`, after a notice, if it does not exist
    /// and IF EXISTS was specified.
    fn find_to_drop(
        &mut self,
        name: &ObjectName,
        kind: DescriptorKind,
        if_exists: bool,
    ) -> Result<Option<Arc<TableDesc>>> {
        self.check_schema_usage(name.schema.as_deref())?;
        let word = kind.noun();
        if let Some(found) = self.find(name) {
            if found.kind == kind {
                return Ok(Some(found));
            }
            let other = found.kind.noun();
            let hint = format!("Use DROP {} to remove {} {other}.", other.to_uppercase(), article(other));
            return Err(wrong_object_type(word, &found.name).hint(hint));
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

    /// Drops objects or parts of objects. Dependent objects are dropped too if `cascade` is set,
    /// and are an error otherwise.
    #[boxed]
    pub async fn drop_objects(&mut self, roots: &[ObjectRef], cascade: bool) -> Result<()> {
        if roots.is_empty() {
            return Ok(());
        }
        let targets = self.lock_drop_targets(roots).await?;
        self.report_dependents(&targets, cascade)?;
        let (before, parts) = (self.catalog(), by_object(&targets));
        let is_cast = |id: &Oid| before.get(*id).is_some_and(|object| object.kind == DescriptorKind::Cast);
        let casts: Vec<Oid> = parts.keys().copied().filter(is_cast).collect();
        if !casts.is_empty() {
            let mut after = (*before).clone();
            casts.into_iter().for_each(|id| after.remove(id));
            self.check_cast_change(after, &|table| !parts.contains_key(&table.id))?;
        }
        let parents: BTreeSet<Oid> =
            targets.iter().flat_map(|found| affected_tables(&before, found.object)).collect();
        for (id, parts) in &parts {
            let Some(object) = before.get(*id) else { continue };
            if parts.contains(&Part::Whole) {
                self.remove_object(object).await?;
            } else {
                self.remove_parts(object, parts).await?;
            }
        }
        for (id, parts) in &parts {
            let mut checks = before.table(*id).into_iter().flat_map(|table| &table.checks);
            if checks.any(|check| parts.contains(&Part::Constraint(check.id))) {
                self.recount_inherited_checks(*id).await?;
            }
        }
        // This comes last because the same statement may drop the tables that store the row type.
        for (id, parts) in &parts {
            if parts.iter().any(|part| matches!(part, Part::Column(_)))
                && let Some(table) = self.catalog().table(*id)
            {
                self.check_row_type_unused(table)?;
            }
        }
        self.update_parents(&parents).await
    }

    /// Finds and locks everything that must be dropped with `roots`.
    async fn lock_drop_targets(&mut self, roots: &[ObjectRef]) -> Result<Vec<DropTarget>> {
        let mut locked = BTreeSet::new();
        loop {
            let catalog = self.catalog();
            self.check_no_members(roots)?;
            let targets = find_drop_targets(&catalog, roots, self.extension);
            let found = targets.iter().flat_map(|found| {
                let parents = affected_tables(&catalog, found.object);
                parents.into_iter().chain([found.object.object])
            });
            let new: BTreeSet<Oid> = found.filter(|id| !locked.contains(id)).collect();
            if new.is_empty() {
                return Ok(targets);
            }
            for id in new {
                self.lock_object(id).await?;
                locked.insert(id);
            }
        }
    }

    /// Reports the dependent objects: as a notice with `cascade`, and as an error without.
    fn report_dependents(&mut self, targets: &[DropTarget], cascade: bool) -> Result<()> {
        let names = self.catalog_view();
        let reported: Vec<&DropTarget> =
            targets.iter().rev().filter(|found| !found.is_root && !found.is_auto).collect();
        let describe = |found: &&DropTarget| match cascade {
            true => format!("drop cascades to {}", names.describe(&found.object)),
            false => {
                format!("{} depends on {}", names.describe(&found.object), names.describe(&found.depends_on))
            }
        };
        let mut lines: Vec<String> = reported.iter().take(MAX_REPORTED_DEPS).map(describe).collect();
        let count = reported.len();
        if count > MAX_REPORTED_DEPS {
            let others = if count == MAX_REPORTED_DEPS + 1 { "object" } else { "objects" };
            lines.push(format!("and {} other {others} (see server log for list)", count - MAX_REPORTED_DEPS));
        }
        if reported.is_empty() {
            return Ok(());
        }
        if count > MAX_REPORTED_DEPS {
            let all: Vec<String> = reported.iter().map(|found| names.describe(&found.object)).collect();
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
        let mut roots = targets.iter().filter(|found| found.is_root);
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
    pub(crate) async fn remove_object(&mut self, object: &Descriptor) -> Result<()> {
        if self.extension == Some(object.id) {
            let message = format!("cannot drop extension \"{}\" because it is being modified", object.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        self.check_not_in_use(object)?;
        self.remove(object).await?;
        let Some(table) = object.as_table() else { return Ok(()) };
        for index in table.index_storage() {
            self.drop_index_data(index).await?;
        }
        Ok(())
    }

    /// Removes some parts of a locked object.
    async fn remove_parts(&mut self, old: &Descriptor, parts: &[Part]) -> Result<()> {
        if parts.iter().any(|part| matches!(part, Part::Column(_))) {
            if old.kind == DescriptorKind::Type {
                return Err(SqlError::unsupported("dropping a field of a composite type"));
            }
            self.check_not_in_use(old)?;
        }
        let Some(old) = old.as_table() else { return self.put_object(without_parts(old, parts)).await };
        if let Some(column) = old.distribution_column().map(|position| &old.columns[position])
            && parts.contains(&Part::Column(column.attnum))
        {
            let message =
                format!("cannot drop distribution column \"{}\" of table \"{}\"", column.name, old.name);
            return Err(
                SqlError::new(SqlState::DEPENDENT_OBJECTS, message).hint("Call undistribute_table first.")
            );
        }
        let (mut new, dropped) = relation_without_parts(old, parts);
        if drops_primary_index(old, parts) {
            let index = self.hidden_index(&mut new).await?;
            new.indexes.insert(0, index);
            self.rewrite(old, new, &RewriteValues::default()).await?;
            return Ok(());
        }
        if new.has_prefixed_key() && new.immediate_primary_key().is_none() {
            return self.rewrite(old, new, &RewriteValues::default()).await.map(drop);
        }
        for index in &dropped {
            self.drop_index_data(old.storage_of(index)).await?;
        }
        self.put(new).await?;
        Ok(())
    }

    /// Removes dropped foreign keys from `referenced_by` in the referenced tables. Always writes
    /// new versions of these tables, to invalidate plans that still use the dropped objects.
    async fn update_parents(&mut self, parents: &BTreeSet<Oid>) -> Result<()> {
        for parent in parents {
            let catalog = self.catalog();
            let Some(parent) = catalog.table(*parent) else { continue };
            let mut parent = (**parent).clone();
            let id = parent.id;
            let refers = |child: &Arc<TableDesc>| child.foreign_keys.iter().any(|key| key.table == id);
            parent.referenced_by.retain(|child| catalog.table(*child).is_some_and(refers));
            self.put(parent).await?;
        }
        Ok(())
    }

    /// Locks an object against DROP until the transaction ends, so that a new object can refer to
    /// it. Fails if it no longer exists.
    #[boxed]
    pub async fn lock_referenced(&mut self, object: Oid) -> Result<()> {
        if object == oids::TEMPORARY || object < FIRST_USER_OID && self.catalog().get(object).is_none() {
            // No lock is needed for the session's temporary schema or for a built-in object.
            return Ok(());
        }
        self.txn.lock(&object_lock(object), LockStrength::AccessShare).await?;
        self.node.refresh_catalog_for(self.txn).await?;
        if self.catalog().get(object).is_some() {
            return Ok(());
        }
        let message = format!("object with OID {object} does not exist");
        Err(SqlError::new(SqlState::UNDEFINED_OBJECT, message))
    }

    /// Locks the objects and roles that a new descriptor refers to and that its previous version
    /// did not.
    pub(crate) async fn lock_new_references(&mut self, new: &Descriptor) -> Result<()> {
        let needs = |object: &Descriptor| -> BTreeSet<Oid> {
            // The target of an automatic dependency was already locked by the command that added
            // it.
            let needed =
                object.dependencies().into_iter().filter(|needed| needed.kind == DependencyType::Normal);
            // The session's temporary schema always exists.
            let is_external = |id: &Oid| *id != object.id && *id != oids::TEMPORARY;
            needed.map(|needed| needed.referenced.object).filter(is_external).collect()
        };
        let catalog = self.catalog();
        let old = catalog.get(new.id);
        let before = old.map_or_else(BTreeSet::new, needs);
        for object in needs(new).difference(&before) {
            if !new.is_temporary() && catalog.get(*object).is_some_and(|needed| needed.is_temporary()) {
                let (word, name) = (new.kind_noun(), &new.name);
                return Err(SqlError::unsupported(format!(
                    "permanent {word} \"{name}\" that depends on a temporary object"
                )));
            }
            self.lock_referenced(*object).await?;
        }
        let before = old.map_or_else(BTreeSet::new, roles_in);
        let named: Vec<Oid> = roles_in(new).difference(&before).copied().collect();
        if !named.is_empty() {
            self.lock_referenced_roles(&named).await?;
        }
        Ok(())
    }
}

/// Returns the droppable roles to which an object refers.
pub(crate) fn roles_in(object: &Descriptor) -> BTreeSet<Oid> {
    let defaults = object.default_privileges();
    let lists = object.grants.values().chain(defaults.iter().map(|defaults| &defaults.acl));
    let named = lists.flatten().flat_map(|item| [item.grantee, item.grantor]);
    let named = named.chain(defaults.iter().map(|defaults| defaults.role));
    let named = named.chain(object.subscriptions().iter().map(|subscription| subscription.owner));
    let policies = object.as_table().into_iter().flat_map(|table| &table.policies);
    let named = named.chain(policies.flat_map(|policy| policy.roles.iter().copied()));
    let named = named.chain(object.event_triggers().iter().map(|trigger| trigger.owner));
    // Built-in roles cannot be dropped.
    named.chain([object.owner]).filter(|role| *role >= FIRST_USER_OID).collect()
}

/// Returns the descriptor with some parts removed.
fn without_parts(old: &Descriptor, parts: &[Part]) -> Descriptor {
    if let Some(table) = old.as_table() {
        return relation_without_parts(table, parts).0.into();
    }
    let mut new = old.clone();
    remove_comments_and_acls(new.header_mut(), parts);
    match &mut new {
        Descriptor::Type(ty) => remove_domain_constraints(Arc::make_mut(ty), parts),
        Descriptor::Publication(publication) => {
            let members = &mut Arc::make_mut(publication).members;
            members.retain(|member| !parts.contains(&Part::Publication(member.id)));
        }
        Descriptor::Database(database) => {
            let triggers = &mut Arc::make_mut(database).event_triggers;
            triggers.retain(|trigger| !parts.contains(&Part::Trigger(trigger.id)));
        }
        _ => {}
    }
    new
}

fn remove_comments_and_acls(header: &mut ObjectHeader, parts: &[Part]) {
    header.comments.retain(|part, _| !parts.contains(part));
    header.grants.retain(|part, _| !parts.contains(part));
}

fn remove_domain_constraints(ty: &mut TypeDesc, parts: &[Part]) {
    let TypeForm::Domain(domain) = &mut ty.form else { return };
    domain.not_null.take_if(|_| parts.contains(&Part::Constraint(cairn_sql_types::domain::NOT_NULL_NUMBER)));
    let positions = (1..).zip(&domain.checks).map(|(place, _)| place);
    let retained: Vec<Oid> = positions.filter(|place| !parts.contains(&Part::Constraint(*place))).collect();
    domain.checks = retained.iter().map(|place| domain.checks[*place as usize - 1].clone()).collect();
    // Later constraints get lower positions, so move their comments too.
    for (current, before) in (1..).zip(retained) {
        if let Some(comment) = ty.comments.remove(&Part::Constraint(before)) {
            ty.comments.insert(Part::Constraint(current), comment);
        }
    }
}

/// Returns the relation with some parts removed, and the indexes that were removed.
fn relation_without_parts(old: &TableDesc, parts: &[Part]) -> (TableDesc, Vec<IndexDesc>) {
    let mut new = old.clone();
    remove_comments_and_acls(&mut new, parts);
    let is_constraint = |id: Oid| parts.contains(&Part::Constraint(id));
    new.checks.retain(|check| !is_constraint(check.id));
    new.foreign_keys.retain(|key| !is_constraint(key.id));
    new.triggers.retain(|trigger| !parts.contains(&Part::Trigger(trigger.id)));
    new.policies.retain(|policy| !parts.contains(&Part::Policy(policy.id)));
    new.statistics_objects.retain(|object| !parts.contains(&Part::Statistics(object.id)));
    new.rules.retain(|rule| !parts.contains(&Part::Rule(rule.id)));
    for column in &mut new.columns {
        column.default = column.default.take().filter(|_| !parts.contains(&Part::Default(column.attnum)));
    }
    let (dropped, retained): (Vec<_>, Vec<_>) =
        new.indexes.into_iter().partition(|index| parts.contains(&Part::Index(index.id)));
    new.indexes = retained;
    for part in parts {
        let Part::Column(attnum) = *part else { continue };
        let position = new.position_of(attnum).expect("the column was found in this descriptor");
        if let Some(constraint) = new.columns[position].not_null_constraint.take() {
            new.comments.remove(&Part::Constraint(constraint.id));
        }
        new.dropped.push(DroppedColumn { attnum, ty: new.columns[position].ty });
        remove_column(&mut new, position);
    }
    (new, dropped)
}

/// Returns whether `parts` includes the table's primary index, which holds its rows.
fn drops_primary_index(table: &TableDesc, parts: &[Part]) -> bool {
    table.indexes.first().is_some_and(|rows| parts.contains(&Part::Index(rows.id)))
}

/// Groups the parts to drop by object.
fn by_object(targets: &[DropTarget]) -> BTreeMap<Oid, Vec<Part>> {
    let mut parts = BTreeMap::<Oid, Vec<Part>>::new();
    for found in targets {
        parts.entry(found.object.object).or_default().push(found.object.part);
    }
    parts
}

/// Removes from a session's catalog the temporary objects, or parts of them, whose dependencies
/// another session has dropped. That session could not see them, so its CASCADE missed them. A
/// table that would lose its primary key is removed entirely.
pub(crate) fn remove_orphans(catalog: &mut Catalog, temporary: &TempRelations) {
    let is_dropped = |on: ObjectRef| match (catalog.get(on.object), on.part) {
        (None, _) => on.object >= FIRST_USER_OID,
        (Some(object), Part::Column(_)) => !has_part(object, on.part),
        (Some(_), _) => false,
    };
    let mut roots = Vec::new();
    for object in temporary.relations.values() {
        let needs = object.dependencies().into_iter();
        let broken = needs.filter(|dep| dep.referenced.object != object.id && is_dropped(dep.referenced));
        roots.extend(broken.map(|dep| ObjectRef { object: object.id, part: dep.dependent }));
    }
    while !roots.is_empty() {
        let parts = by_object(&find_drop_targets(catalog, &std::mem::take(&mut roots), None));
        for (id, parts) in parts {
            let Some(old) = catalog.get(id).cloned() else { continue };
            if parts.contains(&Part::Whole) {
                catalog.remove(id);
            } else if old.as_table().is_some_and(|table| drops_primary_index(table, &parts)) {
                roots.push(ObjectRef::whole(id));
            } else {
                let mut new = without_parts(&old, &parts);
                new.header_mut().version += 1;
                catalog.put(new);
            }
        }
    }
}

fn article(word: &str) -> &'static str {
    if word.starts_with(['a', 'e', 'i', 'o', 'u']) { "an" } else { "a" }
}

/// Returns the tables that need a new version when `object` is dropped: those that its foreign keys
/// reference, and its ancestors.
fn affected_tables(catalog: &Catalog, object: ObjectRef) -> Vec<Oid> {
    let Some(table) = catalog.table(object.object) else { return Vec::new() };
    // A partition is also listed if ATTACH PARTITION turned its own foreign key into a clone.
    let is_listed = |id: Oid| catalog.table(id).is_some_and(|other| other.referenced_by.contains(&table.id));
    let dropped_keys = table.foreign_keys.iter().filter(|key| match object.part {
        Part::Whole => is_listed(key.table),
        Part::Constraint(id) => key.id == id,
        _ => false,
    });
    let mut parents: Vec<Oid> = dropped_keys.map(|key| key.table).collect();
    if object.part == Part::Whole {
        parents.extend(catalog.ancestors(table));
    }
    parents
}
