//! DDL for partitions: ATTACH and DETACH PARTITION, validation of bounds, and cloning of the
//! partitioned table's indexes, foreign keys and row triggers to its partitions.
//!
//! See `sql/catalog/src/descriptor/inheritance.rs` for how DETACH CONCURRENTLY works.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::inheritance_tree::spans_of;
use cairn_sql_catalog::tree::remap_columns;
use cairn_sql_catalog::{
    Catalog, ForeignKeyDesc, IndexColumn, IndexDesc, PartitionBound, TableDesc, TriggerDesc, choose_name,
};
use cairn_sql_parser::ast::{Constraint, ObjectName, PartitionBoundSpec};
use cairn_sql_system::deparse::partition::format_range_bound;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::LockStrength;

use super::constraint::LatestRowScan;
use super::inheritance::{add_parent, remove_parent, wrong_type};
use crate::Ddl;

/// The hint for an interrupted DETACH CONCURRENTLY.
pub(crate) const FINALIZE_HINT: &str =
    "Use ALTER TABLE ... DETACH PARTITION ... FINALIZE to complete the pending detach operation.";

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message.into())
}

fn not_in_state(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message.into())
}

/// Checks a new hash bound: each modulus must divide the next larger one, and remainders must not
/// overlap.
///
/// `others` holds the existing bounds, sorted by modulus and remainder. `position` is the bound's
/// offset in the statement, for errors.
fn check_hash_bound(
    (modulus, remainder): (u32, u32),
    name: &str,
    others: &[(u32, u32, &str)],
    position: usize,
) -> Result<()> {
    let modulus_error = |relation: &str, (other, _, name): &(u32, u32, &str)| {
        let detail = format!(
            "The new modulus {modulus} is not {relation} {other}, the modulus of existing partition \"{name}\"."
        );
        Err(invalid("every hash partition modulus must be a factor of the next larger modulus")
            .detail(detail))
    };
    let insert_at = others.partition_point(|(m, r, _)| (*m, *r) <= (modulus, remainder));
    if let Some(before) =
        insert_at.checked_sub(1).map(|at| &others[at]).filter(|before| !modulus.is_multiple_of(before.0))
    {
        return modulus_error("divisible by", before);
    }
    if let Some(next) = others.get(insert_at).filter(|next| !next.0.is_multiple_of(modulus)) {
        return modulus_error("a factor of", next);
    }
    let overlaps = |(m, r, _): &&(u32, u32, &str)| {
        let smaller = modulus.min(*m);
        remainder % smaller == r % smaller
    };
    match others.iter().find(overlaps) {
        Some((_, _, other)) => {
            let message = format!("partition \"{name}\" would overlap partition \"{other}\"");
            Err(invalid(message).at(position))
        }
        None => Ok(()),
    }
}

impl Ddl<'_> {
    /// Checks that a new partition's bound is not empty and does not overlap those of its siblings.
    /// `given` supplies the error positions.
    pub(crate) fn check_bound(&self, new: &TableDesc, given: &PartitionBoundSpec) -> Result<()> {
        let catalog = self.catalog();
        let parent = new.partition_of().and_then(|parent| catalog.table(parent));
        let (Some(parent), Some(bound)) = (parent, &new.bound) else { return Ok(()) };
        let key = parent.partition_key_columns();
        let mut others: Vec<(&str, &PartitionBound)> = catalog
            .children(parent.id)
            .filter(|other| other.id != new.id)
            .filter_map(|other| Some((other.name.as_str(), other.bound.as_ref()?)))
            .collect();
        others.sort_by_cached_key(|(_, bound)| bound.sort_key(&key));
        let (name, positions) = (&new.name, given.value_positions());
        let at = |n: usize| positions.get(n).or(positions.first()).copied().unwrap_or(given.position);
        let spans = match bound {
            PartitionBound::Default => {
                let other = others.iter().find(|(_, bound)| matches!(bound, PartitionBound::Default));
                let Some((other, _)) = other else { return Ok(()) };
                let message =
                    format!("partition \"{name}\" conflicts with existing default partition \"{other}\"");
                return Err(invalid(message).at(at(0)));
            }
            PartitionBound::Hash { modulus, remainder } => {
                let others: Vec<_> = others
                    .into_iter()
                    .filter_map(|(name, bound)| match bound {
                        PartitionBound::Hash { modulus, remainder } => Some((*modulus, *remainder, name)),
                        _ => None,
                    })
                    .collect();
                return check_hash_bound((*modulus, *remainder), name, &others, given.position);
            }
            PartitionBound::List(_) | PartitionBound::Range { .. } => spans_of(bound, &key),
        };
        if let PartitionBound::Range { from, to } = bound
            && spans[0].0 >= spans[0].1
        {
            let [from, to] = [from, to].map(|datums| format_range_bound(datums, &self.eval.text));
            let detail =
                format!("Specified lower bound {from} is greater than or equal to upper bound {to}.");
            let message = format!("empty range bound specified for partition \"{name}\"");
            return Err(invalid(message).detail(detail).at(at(0)));
        }
        let others: Vec<_> = others.iter().map(|(name, bound)| (name, spans_of(bound, &key))).collect();
        for (n, (start, end)) in spans.iter().enumerate() {
            let overlaps = |(own_start, own_end): &(Vec<u8>, Vec<u8>)| own_start < end && start < own_end;
            if let Some((other, _)) = others.iter().find(|(_, spans)| spans.iter().any(overlaps)) {
                let message = format!("partition \"{name}\" would overlap partition \"{other}\"");
                return Err(invalid(message).at(at(n)));
            }
        }
        Ok(())
    }

    /// Checks that the default partition has no rows that belong in the new partition.
    pub(crate) async fn check_default_partition(&mut self, new: &TableDesc) -> Result<()> {
        let is_default = |other: &&Arc<TableDesc>| {
            other.id != new.id && matches!(other.bound, Some(PartitionBound::Default))
        };
        let catalog = self.catalog();
        let parent = new.partition_of();
        let default =
            parent.and_then(|parent| catalog.children(parent).find(is_default).map(|other| other.id));
        match default {
            Some(default) => {
                self.check_partition_rows(default, |name| {
                    format!("updated partition constraint for default partition \"{name}\" would be violated by some row")
                })
                .await
            }
            None => Ok(()),
        }
    }

    /// Checks that all rows of a partition and of its sub-partitions satisfy their partition
    /// constraints.
    async fn check_partition_rows(&mut self, partition: Oid, message: fn(&str) -> String) -> Result<()> {
        let catalog = self.catalog();
        let descendants = catalog.descendants(partition).into_iter().chain([partition]);
        for table in descendants.filter_map(|id| catalog.table(id)).filter(|table| !table.is_partitioned()) {
            let Some((tree, position)) = self.bind(|binder| binder.planner().root_tree_of(table))? else {
                continue;
            };
            let mut rows = LatestRowScan::new(table, self.txn).await?;
            while let Some(chunk) = rows.next(self.txn).await? {
                if chunk.iter().all(|row| tree.row_fits_partition(position, row, self.eval)) {
                    continue;
                }
                let mut error = SqlError::new(SqlState::CHECK_VIOLATION, message(&table.name));
                let fields = error.fields_mut();
                fields.schema = self.eval.text.schema_name(table.schema);
                fields.table = Some(table.name.clone());
                return Err(error);
            }
        }
        Ok(())
    }

    /// Checks that a unique index on a partitioned table includes all partition key columns.
    /// Otherwise equal keys could be in different partitions.
    pub(crate) fn check_partitioned_unique(&self, table: &TableDesc, index: &IndexDesc) -> Result<()> {
        let Some(key) = &table.partition_key else { return Ok(()) };
        let refused = |message: String| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        if index.deferred_key.is_some_and(|deferred_key| deferred_key.exclusion && !deferred_key.is_temporal)
        {
            return Err(refused("exclusion constraints are not supported on partitioned tables".to_owned()));
        }
        if !index.is_declared_unique() {
            return Ok(());
        }
        let keyword = if index.primary_key { "PRIMARY KEY" } else { "UNIQUE" };
        for part in &key.columns {
            let Some(column) = part.column() else {
                let detail =
                    format!("{keyword} constraints cannot be used when partition keys include expressions.");
                let message = format!("unsupported {keyword} constraint with partition key definition");
                return Err(refused(message).detail(detail));
            };
            if index.period_column() == Some(column) {
                let name = &table.columns[column].name;
                return Err(refused(format!(
                    "cannot match partition key to index on column \"{name}\" using non-equal operator \"&&\""
                )));
            }
            let has_same_equality = |own: &IndexColumn| {
                own.collator == part.collator
                    || own.collator.is_deterministic() && part.collator.is_deterministic()
            };
            if !index.columns.iter().any(|own| own.column() == Some(column) && has_same_equality(own)) {
                let message = "unique constraint on partitioned table must include all partitioning columns";
                return Err(refused(message.to_owned()).detail(format!(
                    "{keyword} constraint on table \"{}\" lacks column \"{}\" which is part of the partition key.",
                    table.name, table.columns[column].name
                )));
            }
        }
        Ok(())
    }

    /// Clones the new index, foreign key or trigger `new` to each partition of a table.
    #[boxed]
    pub(crate) async fn clone_to_partitions(&mut self, table: Oid, new: Oid) -> Result<()> {
        let catalog = self.catalog();
        let partitions = catalog.children(table).filter(|child| child.is_partition());
        for partition in partitions.map(|child| child.id) {
            self.lock(partition).await?;
            self.clone_from_parent(partition, Some(new)).await?;
        }
        Ok(())
    }

    /// Clones the parent's indexes, foreign keys and row triggers to a partition. If `new` is
    /// given, clones only that one.
    #[boxed]
    pub(crate) async fn clone_from_parent(&mut self, partition: Oid, new: Option<Oid>) -> Result<()> {
        let Some(parent) = self.locked(partition).partition_of() else { return Ok(()) };
        let parent = self.locked(parent);
        let is_target = |id: Oid| new.is_none_or(|new| new == id);
        for index in parent.indexes.iter().filter(|index| !index.name.is_empty() && is_target(index.id)) {
            self.clone_index(&parent, index, partition).await?;
        }
        for key in parent.foreign_keys.iter().filter(|key| is_target(key.id)) {
            self.clone_foreign_key(&parent, key, partition).await?;
        }
        for trigger in parent.triggers.iter().filter(|trigger| trigger.for_each_row && is_target(trigger.id))
        {
            self.clone_trigger(&parent, trigger, partition).await?;
        }
        Ok(())
    }

    #[boxed]
    async fn clone_index(&mut self, parent: &TableDesc, index: &IndexDesc, partition: Oid) -> Result<()> {
        let own = self.locked(partition);
        if own.indexes.iter().any(|other| other.parent == Some(index.id)) {
            return Ok(());
        }
        if find_attachable_index(&own, parent, index).is_none() {
            let (constraints, indexes) = self.bind(|binder| binder.clone_index_definition(parent, index))?;
            for constraint in &constraints {
                let Constraint::Key(key) = constraint else {
                    unreachable!("a partitioned table has no exclusion constraints")
                };
                self.add_key_constraint(&own, key, false).await?;
            }
            for mut new in indexes {
                new.table.schema = Some(self.catalog().schema_name(own.schema).to_owned());
                new.table.name.clone_from(&own.name);
                self.create_index(&new).await?;
            }
        }
        let mut changed = (*self.locked(partition)).clone();
        let position = find_attachable_index(&changed, parent, index).ok_or_else(|| {
            let message = format!(
                "the clone of index \"{}\" on partition \"{}\" does not match its definition",
                index.name, own.name
            );
            SqlError::new(SqlState::INTERNAL, message)
        })?;
        changed.indexes[position].parent = Some(index.id);
        self.put(changed).await?;
        Ok(())
    }

    #[boxed]
    async fn clone_foreign_key(
        &mut self,
        parent: &TableDesc,
        key: &ForeignKeyDesc,
        partition: Oid,
    ) -> Result<()> {
        let own = self.locked(partition);
        if own.foreign_keys.iter().any(|other| other.parent == Some(key.id)) {
            return Ok(());
        }
        let numbers = |numbers: &[i16]| -> Vec<i16> {
            numbers.iter().filter_map(|attnum| own.matching_attnum(parent, *attnum)).collect()
        };
        let mut new = ForeignKeyDesc {
            columns: numbers(&key.columns),
            set_columns: numbers(&key.set_columns),
            parent: Some(key.id),
            ..key.clone()
        };
        let mut changed = (*own).clone();
        // An equivalent foreign key that the partition already has is attached instead of cloned.
        let is_same = |other: &ForeignKeyDesc| {
            let as_new =
                ForeignKeyDesc { id: new.id, name: new.name.clone(), parent: new.parent, ..other.clone() };
            other.parent.is_none() && as_new == new
        };
        if let Some(same) = changed.foreign_keys.iter().position(is_same) {
            changed.foreign_keys[same].parent = new.parent;
            new.id = changed.foreign_keys[same].id;
            self.put(changed).await?;
        } else {
            new.id = self.node.new_oid().await?;
            if own.has_constraint(&new.name) {
                let names = new.columns.iter().filter_map(|attnum| own.position_of(*attnum));
                let names: Vec<String> = names.map(|at| own.columns[at].name.clone()).collect();
                new.name = self.choose_constraint_name(&own, &names, "fkey");
            }
            let (id, validated) = (new.id, new.validated);
            changed.foreign_keys.push(new.clone());
            let changed = self.put(changed).await?;
            if validated {
                self.check_references(&changed, id, None).await?;
            }
        }
        self.clone_to_partitions(partition, new.id).await
    }

    #[boxed]
    async fn clone_trigger(
        &mut self,
        parent: &TableDesc,
        trigger: &TriggerDesc,
        partition: Oid,
    ) -> Result<()> {
        let own = self.locked(partition);
        let position = own.triggers.iter().position(|other| other.parent == Some(trigger.id));
        if position.is_none() && own.triggers.iter().any(|other| other.name == trigger.name) {
            let message =
                format!("trigger \"{}\" for relation \"{}\" already exists", trigger.name, own.name);
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        let number = |attnum: i16| own.matching_attnum(parent, attnum);
        let condition = trigger.condition.as_ref().map(|condition| remap_columns(condition, &number));
        let id = match position {
            Some(position) => own.triggers[position].id,
            None => self.node.new_oid().await?,
        };
        let copy = TriggerDesc {
            id,
            columns: trigger.columns.iter().filter_map(|attnum| number(*attnum)).collect(),
            condition,
            parent: Some(trigger.id),
            ..trigger.clone()
        };
        let mut changed = (*own).clone();
        changed.triggers.retain(|other| other.id != id);
        changed.triggers.push(copy);
        changed.triggers.sort_by(|a, b| a.name.cmp(&b.name));
        self.put(changed).await?;
        self.clone_to_partitions(partition, id).await
    }

    /// Executes ALTER TABLE … ATTACH PARTITION.
    #[boxed]
    pub(crate) async fn attach_partition(
        &mut self,
        parent: &Arc<TableDesc>,
        name: &ObjectName,
        values: &PartitionBoundSpec,
    ) -> Result<()> {
        check_partitioned(parent, "ATTACH")?;
        let child = self.lock_table(name).await?;
        self.lock_descendants(child.id).await?;
        let (parent_name, name, is_temporary) = (&parent.name, &child.name, child.is_temporary());
        if child.is_partition() {
            return Err(wrong_type(format!("\"{name}\" is already a partition")));
        }
        self.check_inheritance_cycle(parent, &child)?;
        let has_children = self.catalog().children(child.id).next().is_some();
        let refused = match parent.is_temporary() {
            _ if child.of_type.is_some() => Some("cannot attach a typed table as partition".to_owned()),
            _ if !child.parents.is_empty() => Some("cannot attach inheritance child as partition".to_owned()),
            _ if has_children && !child.is_partitioned() => {
                Some("cannot attach inheritance parent as partition".to_owned())
            }
            true if !is_temporary => Some(format!(
                "cannot attach a permanent relation as partition of temporary relation \"{parent_name}\""
            )),
            false if is_temporary => Some(format!(
                "cannot attach a temporary relation as partition of permanent relation \"{parent_name}\""
            )),
            _ => None,
        };
        if let Some(message) = refused {
            return Err(wrong_type(message));
        }
        let is_unknown =
            |own: &usize| parent.matching_position(&child, *own).is_none() && !child.columns[*own].hidden;
        if let Some(unknown) = (0..child.columns.len()).find(is_unknown) {
            let column = &child.columns[unknown].name;
            let message = format!(
                "table \"{name}\" contains column \"{column}\" not found in parent \"{parent_name}\""
            );
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                .detail("The new partition may contain only the columns present in parent."));
        }
        if let Some(column) = child.columns.iter().find(|column| column.identity.is_some()) {
            let message =
                format!("table \"{name}\" being attached contains an identity column \"{}\"", column.name);
            return Err(not_in_state(message).detail("The new partition may not contain an identity column."));
        }
        if let Some(trigger) = child.triggers.iter().find(|t| t.for_each_row && t.has_transition_tables()) {
            let message =
                format!("trigger \"{}\" prevents table \"{name}\" from becoming a partition", trigger.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .detail("ROW triggers with transition tables are not supported on partitions."));
        }
        let mut changed = (*self.adopt_distribution(child.clone(), parent).await?).clone();
        changed.bound = Some(self.bind(|binder| binder.bind_partition_bound(values, parent))?);
        add_parent(&mut changed, parent)?;
        self.check_bound(&changed, values)?;
        let changed = self.put(changed).await?;
        self.check_partition_rows(changed.id, |name| {
            format!("partition constraint of relation \"{name}\" is violated by some row")
        })
        .await?;
        self.check_default_partition(&changed).await?;
        self.share_identity(changed.id).await?;
        self.clone_from_parent(changed.id, None).await
    }

    /// Executes ALTER TABLE … DETACH PARTITION. With `concurrently`, only marks the partition as
    /// detach pending. `finalize` completes a pending detach.
    #[boxed]
    pub(crate) async fn detach_partition(
        &mut self,
        parent: &Arc<TableDesc>,
        name: &ObjectName,
        concurrently: bool,
        finalize: bool,
    ) -> Result<()> {
        check_partitioned(parent, "DETACH")?;
        let catalog = self.catalog();
        let mut partitions = catalog.children(parent.id);
        if concurrently && partitions.any(|other| matches!(other.bound, Some(PartitionBound::Default))) {
            return Err(not_in_state(
                "cannot detach partitions concurrently when a default partition exists",
            ));
        }
        let child = self.lock_table(name).await?;
        let name = &child.name;
        if child.partition_of() != Some(parent.id) {
            let message = format!("relation \"{name}\" is not a partition of relation \"{}\"", parent.name);
            return Err(SqlError::new(SqlState::UNDEFINED_TABLE, message));
        }
        if finalize && !child.detach_pending {
            return Err(not_in_state(format!("cannot complete detaching partition \"{name}\""))
                .detail("There's no pending concurrent detach."));
        }
        if !concurrently {
            return self.make_standalone(parent, &child).await;
        }
        self.check_no_pending_detach(parent)?;
        self.put(TableDesc { detach_pending: true, ..(*child).clone() }).await?;
        self.changes.detaching = Some(child.id);
        // Wait for transactions that may be adding foreign key references to the partition's rows.
        self.check_detached(&catalog, parent, &child, LockStrength::Share).await
    }

    /// Runs the second phase of DETACH CONCURRENTLY, unless another session has already completed
    /// it.
    #[boxed]
    pub async fn complete_detach(&mut self, partition: Oid) -> Result<()> {
        let Some(child) = self.lock(partition).await?.filter(|child| child.detach_pending) else {
            return Ok(());
        };
        let Some(parent) = child.partition_of() else { return Ok(()) };
        self.make_standalone(&self.locked(parent), &child).await
    }

    /// Fails if a partition of the table is pending detach.
    pub(crate) fn check_no_pending_detach(&self, table: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        let Some(pending) = catalog.children(table.id).find(|child| child.detach_pending) else {
            return Ok(());
        };
        let (name, schema, parent_name) = (&pending.name, catalog.schema_name(table.schema), &table.name);
        Err(not_in_state(format!(
            "partition \"{name}\" already pending detach in partitioned table \"{schema}.{parent_name}\""
        ))
        .hint(FINALIZE_HINT))
    }

    /// Turns a partition into a standalone table. It and its parent must be locked.
    async fn make_standalone(&mut self, parent: &TableDesc, child: &TableDesc) -> Result<()> {
        let descendants = self.lock_descendants(child.id).await?;
        let catalog = self.catalog();
        let mut changed = child.clone();
        remove_parent(&mut changed, parent);
        (changed.bound, changed.detach_pending) = (None, false);
        changed.indexes.iter_mut().for_each(|index| index.parent = None);
        // Cloned foreign keys are kept, and become the table's own.
        let copies = changed.foreign_keys.iter_mut().filter_map(|key| key.parent.take().map(|_| key.table));
        let referenced: Vec<Oid> = copies.collect();
        let copies = changed.triggers.iter().filter(|trigger| trigger.parent.is_some());
        let mut dropped_triggers: Vec<Oid> = copies.map(|trigger| trigger.id).collect();
        changed.triggers.retain(|trigger| trigger.parent.is_none());
        self.put(changed).await?;
        for table in descendants {
            let mut changed = (*self.locked(table)).clone();
            let is_copy = |t: &TriggerDesc| t.parent.is_some_and(|parent| dropped_triggers.contains(&parent));
            let copies: Vec<Oid> = changed.triggers.iter().filter(|t| is_copy(t)).map(|t| t.id).collect();
            if !copies.is_empty() {
                changed.triggers.retain(|trigger| !copies.contains(&trigger.id));
                dropped_triggers.extend(copies);
                self.put(changed).await?;
            }
        }
        self.share_identity(child.id).await?;
        // A transaction that writes references needs a lock on the parent, which this one holds.
        // Blocking writes to the referencing tables as well would make a concurrent detach prone to
        // deadlocks.
        let strength = if child.detach_pending { LockStrength::AccessShare } else { self.strength };
        self.check_detached(&catalog, parent, child, strength).await?;
        for table in referenced {
            let Some(table) = self.lock(table).await? else { continue };
            let mut table = (*table).clone();
            if !table.referenced_by.contains(&child.id) {
                table.referenced_by.push(child.id);
            }
            self.put(table).await?;
        }
        Ok(())
    }

    /// Returns the per-partition constraint names for the foreign keys that reference a partitioned
    /// table. As in PostgreSQL, each gets the next free name and then keeps it.
    pub(crate) fn assign_partition_fk_names(&self, table: &TableDesc) -> BTreeMap<(Oid, Oid), String> {
        let mut names = BTreeMap::new();
        if table.referenced_by.is_empty() {
            return names;
        }
        let (catalog, mut partitions) = (self.catalog(), Vec::new());
        partitions_in_order(&catalog, table, &mut partitions);
        let mut taken: BTreeSet<String> = table.partition_fk_names.values().cloned().collect();
        for id in &table.referenced_by {
            let child = if *id == table.id { Some(table) } else { catalog.table(*id).map(|child| &**child) };
            let Some(child) = child else { continue };
            let is_used =
                |name: &str| child.has_constraint(name) || catalog.has_constraint(child.schema, name);
            for key in child.foreign_keys.iter().filter(|key| key.table == table.id && key.parent.is_none()) {
                for partition in &partitions {
                    let name =
                        table.partition_fk_names.get(&(key.id, *partition)).cloned().unwrap_or_else(|| {
                            choose_name(&key.name, &[], "", |name| {
                                name.ends_with('_') || taken.contains(name) || is_used(name)
                            })
                        });
                    taken.insert(name.clone());
                    names.insert((key.id, *partition), name);
                }
            }
        }
        names
    }

    /// Checks that no enforced foreign key references rows of a partition that is being detached.
    /// `catalog` is the version in which it is still attached. The referencing tables are locked
    /// with `strength`.
    async fn check_detached(
        &mut self,
        catalog: &Arc<Catalog>,
        parent: &TableDesc,
        partition: &TableDesc,
        strength: LockStrength,
    ) -> Result<()> {
        let ancestor =
            catalog.ancestors(parent).into_iter().chain([parent.id]).filter_map(|id| catalog.table(id));
        let keys: Vec<(Oid, Oid, String)> = ancestor
            .flat_map(|ancestor| ancestor.referenced_by.iter().map(move |child| (ancestor, *child)))
            .filter_map(|(ancestor, child)| Some((ancestor, catalog.table(child)?)))
            .flat_map(|(ancestor, child)| {
                let keys =
                    child.foreign_keys.iter().filter(|key| key.table == ancestor.id && !key.not_enforced);
                keys.map(move |key| {
                    (child.id, key.id, ancestor.foreign_key_name(key, partition.id).to_owned())
                })
            })
            .collect();
        for (child, key, name) in keys {
            let own = std::mem::replace(&mut self.strength, strength);
            let descendants = match self.lock(child).await {
                Ok(_) => self.lock_descendants(child).await,
                Err(error) => Err(error),
            };
            self.strength = own;
            let (descendants, mut copies) = (descendants?, vec![key]);
            for table in [child].into_iter().chain(descendants) {
                let table = self.locked(table);
                let is_target = |key: &&ForeignKeyDesc| {
                    copies.contains(&key.id)
                        || key.parent.is_some_and(|parent_key| copies.contains(&parent_key))
                };
                let Some(own) = table.foreign_keys.iter().find(is_target) else { continue };
                copies.push(own.id);
                // A NOT VALID key may have violations that the detach does not cause.
                let earlier = (!own.validated).then_some(catalog);
                let Err(error) = self.check_references(&table, own.id, earlier).await else { continue };
                if error.state() != SqlState::FOREIGN_KEY_VIOLATION {
                    return Err(error);
                }
                let partition = &partition.name;
                let message =
                    format!("removing partition \"{partition}\" violates foreign key constraint \"{name}\"");
                let detail = error.fields().detail.as_deref().unwrap_or_default();
                let key_text = detail.split(" is not present").next().unwrap_or_default();
                let detail = format!("{key_text} is still referenced from table \"{}\".", table.name);
                let mut refused = SqlError::new(SqlState::FOREIGN_KEY_VIOLATION, message).detail(detail);
                let fields = refused.fields_mut();
                fields.schema = self.eval.text.schema_name(table.schema);
                (fields.table, fields.constraint) = (Some(table.name.clone()), Some(name));
                return Err(refused);
            }
        }
        Ok(())
    }

    /// Executes ALTER INDEX … ATTACH PARTITION.
    pub(crate) async fn attach_index(&mut self, table: Oid, index: Oid, name: &ObjectName) -> Result<()> {
        let parent = self.locked(table);
        let Some(parent_index) = parent.indexes.iter().find(|other| other.id == index) else { return Ok(()) };
        if !parent.is_partitioned() {
            let message = format!(
                "ALTER action ATTACH PARTITION cannot be performed on relation \"{}\"",
                parent_index.name
            );
            return Err(wrong_type(message).detail("This operation is not supported for indexes."));
        }
        let Some((child, part)) = self.lock_index(name).await? else {
            return Err(self.undefined_relation(name));
        };
        let child = self.locked(child);
        let position = child
            .indexes
            .iter()
            .position(|other| other.id == part)
            .expect("the index of a locked table exists");
        let own = &child.indexes[position];
        if own.parent == Some(index) {
            return Ok(());
        }
        let refused = |state: SqlState, detail: String| {
            let message = format!(
                "cannot attach index \"{}\" as a partition of index \"{}\"",
                own.name, parent_index.name
            );
            Err(SqlError::new(state, message).detail(detail))
        };
        if child.indexes.iter().any(|other| other.parent == Some(index)) {
            let detail = format!("Another index is already attached for partition \"{}\".", child.name);
            return refused(SqlState::OBJECT_NOT_IN_STATE, detail);
        }
        if own.parent.is_some() {
            let detail = format!("Index \"{}\" is already attached to another index.", own.name);
            return refused(SqlState::OBJECT_NOT_IN_STATE, detail);
        }
        if child.partition_of() != Some(table) {
            let (own, table) = (&own.name, &parent.name);
            let detail = format!("Index \"{own}\" is not an index on any partition of table \"{table}\".");
            return refused(SqlState::OBJECT_NOT_IN_STATE, detail);
        }
        let matches_parent =
            parent_index.remap(&parent, &child).is_some_and(|expected| is_equivalent(own, &expected));
        if !matches_parent {
            return refused(
                SqlState::INVALID_OBJECT_DEFINITION,
                "The index definitions do not match.".to_owned(),
            );
        }
        let mut changed = (*child).clone();
        changed.indexes[position].parent = Some(index);
        self.put(changed).await?;
        self.complete_index(table, index).await
    }

    /// Marks a partitioned index as valid once every partition has a valid attached index, and
    /// repeats this for its parent indexes.
    async fn complete_index(&mut self, table: Oid, index: Oid) -> Result<()> {
        let mut next = Some((table, index));
        while let Some((table, index)) = next.take() {
            let catalog = self.catalog();
            let has_part = |child: &Arc<TableDesc>| {
                child.indexes.iter().any(|part| part.parent == Some(index) && !part.is_incomplete)
            };
            let mut changed = (*self.locked(table)).clone();
            let parent_index =
                changed.indexes.iter_mut().find(|other| other.id == index && other.is_incomplete);
            let Some(parent_index) = parent_index.filter(|_| catalog.children(table).all(has_part)) else {
                return Ok(());
            };
            parent_index.is_incomplete = false;
            next = parent_index.parent.and_then(|ancestor| Some((changed.partition_of()?, ancestor)));
            self.put(changed).await?;
        }
        Ok(())
    }
}

/// Appends all partitions of a table in bound order, each followed by its sub-partitions.
fn partitions_in_order(catalog: &Catalog, table: &TableDesc, out: &mut Vec<Oid>) {
    let key = table.partition_key_columns();
    let mut children: Vec<&Arc<TableDesc>> = catalog.children(table.id).collect();
    children.sort_by_cached_key(|child| child.bound.as_ref().map(|bound| bound.sort_key(&key)));
    for child in children {
        out.push(child.id);
        partitions_in_order(catalog, child, out);
    }
}

fn check_partitioned(table: &TableDesc, action: &str) -> Result<()> {
    if table.is_partitioned() {
        return Ok(());
    }
    let message =
        format!("ALTER action {action} PARTITION cannot be performed on relation \"{}\"", table.name);
    Err(wrong_type(message).detail("This operation is not supported for tables."))
}

/// Returns the position of an index of `partition` that can be attached to the parent's `index`.
fn find_attachable_index(partition: &TableDesc, parent: &TableDesc, index: &IndexDesc) -> Option<usize> {
    let expected = index.remap(parent, partition)?;
    let is_valid = |own: &IndexDesc| !own.is_incomplete || partition.is_partitioned();
    partition
        .indexes
        .iter()
        .position(|own| own.parent.is_none() && is_valid(own) && is_equivalent(own, &expected))
}

/// Returns whether index `a` is equivalent to index `b` of the same table.
fn is_equivalent(a: &IndexDesc, b: &IndexDesc) -> bool {
    // If `b` backs a constraint, `a` must too.
    let is_constraint = |index: &IndexDesc| index.constraint || index.primary_key;
    (&a.columns, &a.included, &a.predicate) == (&b.columns, &b.included, &b.predicate)
        && (a.unique, a.deferred_key, a.method) == (b.unique, b.deferred_key, b.method)
        && (a.nulls_not_distinct, a.primary_key) == (b.nulls_not_distinct, b.primary_key)
        && (is_constraint(a) || !is_constraint(b))
}
