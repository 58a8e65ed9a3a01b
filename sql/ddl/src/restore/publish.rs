//! Writes the descriptors, roles and sequence positions of a restore in one transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::privilege::AclItem;
use cairn_sql_catalog::role::{Membership, Role};
use cairn_sql_catalog::rowenc::{ids, object_lock};
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, FIRST_USER_OID, ObjectHeader, store};
use cairn_sql_exec::ExecEnv;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::{LockStrength, Txn, TxnError};

use super::{ReservedOids, RestorePlan, RestoreScope, is_name_taken};
use crate::dependents::roles_in;
use crate::table::distribution::require_bucket_layouts;
use crate::{SchemaChanges, name_lock};

/// Maximum length of an identifier in bytes.
const MAX_NAME_BYTES: usize = 63;

impl RestorePlan {
    /// Writes the restored objects in `txn`, which must be READ COMMITTED. Returns the changes to
    /// publish at its commit, and warnings for the user.
    ///
    /// `positions` has the stored state of each sequence, by its OID in the backup. `owners` has
    /// the roles of the backup that restored large objects and values name. Fails with a retryable
    /// error if the plan is out of date, and with 0A000 if the function of a key has changed.
    #[boxed]
    pub async fn write(
        &self,
        node: &ExecEnv,
        txn: &mut Txn,
        reserved: &ReservedOids,
        positions: &BTreeMap<Oid, Bytes>,
        owners: BTreeSet<Oid>,
        is_same_cluster: bool,
    ) -> Result<(SchemaChanges, Vec<String>)> {
        let selection = &self.selection;
        let is_cluster = matches!(selection.scope, RestoreScope::Cluster);
        let mut warnings = selection.warnings.clone();
        let objects = self.copy_objects(&node.catalog(), &mut warnings)?;
        if objects.values().any(Descriptor::needs_bucket_layouts) {
            require_bucket_layouts(node, "restoring these distributed tables")?;
        }
        objects.values().try_for_each(|object| crate::version_gate::check_object(node, object))?;
        let target = self.lock(node, txn, &objects).await?;
        if RestorePlan::new(selection, reserved, &target)?.renumbering.0 != self.renumbering.0 {
            return Err(TxnError::StaleCatalog.into());
        }
        // Take a snapshot that includes the changes for which the locks have waited.
        txn.begin_statement().await?;
        let mut changes = SchemaChanges::default();
        let roles = self.roles_to_write(&target, owners, &mut warnings);
        if !roles.is_empty() {
            ExecEnv::require_roles_format(txn).await?;
        }
        for role in roles {
            store::write_role(txn, &role).await?;
            changes.roles.insert(role.id, Some(Arc::new(role)));
        }
        let is_dropped = |object: &&Descriptor| {
            is_cluster && object.as_tablespace().is_none() && !selection.objects.contains_key(&object.id)
        };
        let dropped: Vec<Descriptor> = target.all().filter(is_dropped).cloned().collect();
        for object in dropped {
            store::remove(txn, &object).await?;
            changes.descriptors.insert(object.id, None);
        }
        // The owners and grantees of the tablespaces exist only now.
        for old in if is_cluster { selection.tablespaces() } else { Vec::new() } {
            let mut new = Descriptor::from(target.tablespace_named(&old.name)?);
            let (id, version) = (new.id, new.version + 1);
            *new.header_mut() = ObjectHeader { id, version, ..old.header.clone() };
            self.map_roles(&mut new);
            store::write(txn, &new).await?;
            changes.descriptors.insert(id, Some(new));
        }
        for (old, mut object) in objects {
            if let Some(sequence) = object.as_table().and_then(|table| table.sequence.as_ref()) {
                let Some(position) = positions.get(&old) else {
                    let message = format!("the backup has no position for sequence \"{}\"", object.name);
                    return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
                };
                txn.put(sequence.counter().key, position.clone()).await?;
            }
            if let Descriptor::Database(database) = &mut object {
                // The level follows from the target's slots, and a backup has none.
                let log_level = target.log_level(database.id);
                Arc::make_mut(database).log_level = log_level;
                Arc::make_mut(database).log_scope = Default::default();
            }
            object.header_mut().version = target.get(object.id).map_or(0, |replaced| replaced.version) + 1;
            store::write(txn, &object).await?;
            changes.descriptors.insert(object.id, Some(object));
        }
        if let RestoreScope::Table { database, .. } = selection.scope {
            let mut restored = Catalog::clone(&target);
            changes.apply_to(&mut restored, None);
            let restored = restored.for_database(database).unwrap_or(restored);
            // Only now do locks keep the functions from changing again.
            let changed_code = self.oid_rewriter(&target, is_same_cluster).changed_code;
            for table in changes.descriptors.iter().filter_map(|(id, _)| restored.table(*id)) {
                changed_code.iter().try_for_each(|code| code.check_keys(&restored, table))?;
                if !table.is_partitioned() && restored.log_topic(table).is_some() {
                    let name = &table.name;
                    warnings.push(format!("replication slots do not get the rows of table \"{name}\""));
                }
            }
        }
        Ok((changes, warnings))
    }

    /// Returns a private copy of `target` that has the restored objects and their roles.
    pub fn preview(&self, target: &Catalog) -> Result<Catalog> {
        let (mut changes, mut warnings) = (SchemaChanges::default(), Vec::new());
        if matches!(self.selection.scope, RestoreScope::Cluster) {
            for replaced in target.all() {
                changes.descriptors.insert(replaced.id, None);
            }
        }
        for object in self.copy_objects(target, &mut warnings)?.into_values() {
            changes.descriptors.insert(object.id, Some(object));
        }
        for role in self.roles_to_write(target, BTreeSet::new(), &mut warnings) {
            changes.roles.insert(role.id, Some(Arc::new(role)));
        }
        let mut restored = target.clone();
        changes.apply_to(&mut restored, None);
        restored.version = changes.version(target.version);
        Ok(restored)
    }

    /// Locks the roles, the objects that are used or replaced, and the new names. Returns the
    /// target's catalog as of then.
    async fn lock(
        &self,
        node: &ExecEnv,
        txn: &mut Txn,
        objects: &BTreeMap<Oid, Descriptor>,
    ) -> Result<Arc<Catalog>> {
        let is_cluster = matches!(self.selection.scope, RestoreScope::Cluster);
        let mut locks = vec![(object_lock(ids::ROLES), LockStrength::SchemaChange)];
        locks.extend(self.matched.values().map(|id| (object_lock(*id), LockStrength::AccessShare)));
        if is_cluster {
            // Creating any object locks its schema, its database or a template database.
            let initial = Catalog::default();
            locks.extend(initial.all().map(|object| (object_lock(object.id), LockStrength::SchemaChange)));
        }
        let mut names: Vec<(Oid, &str)> = Vec::new();
        for object in objects.values() {
            if object.kind == DescriptorKind::Database {
                names.push((0, &object.name));
            } else if let (RestoreScope::Table { .. }, Some(table)) =
                (&self.selection.scope, object.as_table())
            {
                let own = table.indexes.iter().map(|index| &index.name).chain([&table.name]);
                names.extend(own.filter(|name| !name.is_empty()).map(|name| (table.schema, name.as_str())));
            }
        }
        locks.extend(names.iter().map(|(schema, name)| (name_lock(*schema, name), LockStrength::Exclusive)));
        for (key, strength) in locks {
            txn.lock(&key, strength).await?;
        }
        node.refresh_catalog(&txn.options.cancel).await?;
        let target = node.catalog();
        if !is_cluster && names.iter().any(|(schema, name)| is_name_taken(&target, *schema, name)) {
            return Err(TxnError::StaleCatalog.into());
        }
        Ok(target)
    }

    /// Returns the descriptors as they are to be stored, by their OIDs in the backup.
    fn copy_objects(
        &self,
        target: &Catalog,
        warnings: &mut Vec<String>,
    ) -> Result<BTreeMap<Oid, Descriptor>> {
        let mut copies = BTreeMap::new();
        for (id, object) in &self.selection.objects {
            let mut copy = self.placed_copy(object)?;
            self.map_roles(&mut copy);
            if self.selection.source.is_cron_job_table(object) {
                copy.as_table_mut().expect("it is a table").pause_cron();
                warnings.push("the jobs of pg_cron are paused".to_owned());
            }
            if let Some((bound, table)) = self.bounds.get(id).zip(copy.as_table_mut()) {
                table.bound = Some(bound.clone());
            }
            if let Descriptor::Database(database) = &mut copy {
                for subscription in &mut Arc::make_mut(database).subscriptions {
                    // The slot belongs to the original, so the copy must neither read nor drop it.
                    (subscription.owner, subscription.slot) = (self.new_role(subscription.owner), None);
                    warnings.push(format!("subscription \"{}\" is disabled", subscription.name));
                }
            }
            copies.insert(*id, copy);
        }
        match &self.selection.scope {
            RestoreScope::Cluster => {}
            RestoreScope::Database { source, name } => {
                copies.get_mut(source).expect("the database is selected").header_mut().name.clone_from(name);
            }
            RestoreScope::Table { source, name, .. } => rename_relations(&mut copies, *source, name, target),
        }
        for table in copies.values_mut().filter_map(Descriptor::as_table_mut) {
            // The rows may have been restored precisely because they had expired.
            if table.pause_row_ttl() {
                warnings.push(format!("row TTL of table \"{}\" is paused", table.name));
            }
        }
        Ok(copies)
    }

    /// Replaces the backup's role OIDs in a descriptor by the target's.
    fn map_roles(&self, object: &mut Descriptor) {
        let map = |role: &mut Oid| *role = self.new_role(*role);
        let map_item = |item: &mut AclItem| {
            map(&mut item.grantee);
            map(&mut item.grantor);
        };
        let header = object.header_mut();
        map(&mut header.owner);
        header.acls_mut().flatten().for_each(map_item);
        for defaults in object.default_privileges_mut().into_iter().flatten() {
            map(&mut defaults.role);
            defaults.acl.iter_mut().for_each(map_item);
        }
        if let Some(table) = object.as_table_mut() {
            table.policies.iter_mut().flat_map(|policy| &mut policy.roles).for_each(map);
        }
        if let Descriptor::Database(database) = object {
            Arc::make_mut(database).event_triggers.iter_mut().for_each(|trigger| map(&mut trigger.owner));
        }
    }

    /// Returns all roles for a cluster restore, and otherwise the needed ones that `target` lacks.
    fn roles_to_write(
        &self,
        target: &Catalog,
        mut needed: BTreeSet<Oid>,
        warnings: &mut Vec<String>,
    ) -> Vec<Role> {
        let roles = &self.selection.source.roles;
        if matches!(self.selection.scope, RestoreScope::Cluster) {
            let copies = roles.iter().map(|role| {
                let member_of = role.member_of.iter().map(|membership| Membership {
                    role: self.new_role(membership.role),
                    grantor: self.new_role(membership.grantor),
                    ..*membership
                });
                Role { id: self.new_role(role.id), member_of: member_of.collect(), ..Role::clone(role) }
            });
            let changed = copies.filter(|role| target.roles.get(role.id).is_none_or(|old| **old != *role));
            return changed.chain([roles.cluster().clone()]).collect();
        }
        needed.extend(self.selection.objects.values().flat_map(roles_in));
        let mut created = Vec::new();
        for role in needed.range(FIRST_USER_OID..).filter_map(|id| roles.get(*id)) {
            // Giving its objects to the superuser instead would escalate SECURITY DEFINER routines.
            if target.roles.find(&role.name).is_none() {
                warnings.push(format!("role \"{}\" was created without LOGIN or memberships", role.name));
                created.push(Role::new(self.new_role(role.id), &role.name));
            }
        }
        created
    }
}

/// Names the table `root`, and gives its partitions, sequences and indexes names that are free in
/// `target`. A name that starts with the table's old name gets the new one instead.
fn rename_relations(copies: &mut BTreeMap<Oid, Descriptor>, root: Oid, new_name: &str, target: &Catalog) {
    let old_prefix = format!("{}_", copies[&root].name);
    let mut chosen = BTreeSet::from([(copies[&root].schema, new_name.to_owned())]);
    let mut choose = |schema: Oid, old: &str| {
        let stem = old.strip_prefix(&old_prefix).map_or(old.to_owned(), |rest| format!("{new_name}_{rest}"));
        let mut names = (0_u32..).map(|number| {
            let suffix = if number == 0 { String::new() } else { number.to_string() };
            format!("{}{suffix}", &stem[..stem.floor_char_boundary(MAX_NAME_BYTES - suffix.len())])
        });
        names
            .find(|name| {
                !is_name_taken(target, schema, name)
                    && target.find_statistics(schema, name).is_none()
                    && chosen.insert((schema, name.clone()))
            })
            .expect("some numeric suffix is unused")
    };
    for (id, copy) in copies {
        let table = copy.as_table_mut().expect("a table restore selects only relations");
        let schema = table.schema;
        table.name = if *id == root { new_name.to_owned() } else { choose(schema, &table.name) };
        for index in table.indexes.iter_mut().filter(|index| !index.name.is_empty()) {
            index.name = choose(schema, &index.name);
        }
        for object in &mut table.statistics_objects {
            object.name = choose(object.schema, &object.name);
        }
    }
}
