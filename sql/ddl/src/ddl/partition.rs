//! Partitions: which rows they may have, and their parts of the partitioned table's indexes, foreign keys and triggers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_txn::LockStrength;

use super::Ddl;
use super::constraint::Rows;
use super::inheritance::{adopt, disown, wrong_type};
use super::table::choose_name;
use crate::ast::{ForValues, ObjectName};
use crate::catalog::family::spans_of;
use crate::catalog::row_expression::with_columns;
use crate::catalog::{Catalog, ForeignKeyDesc, IndexDesc, PartitionBound, TableDesc, TriggerDesc};
use crate::system::partition::shown_edges;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// What to do about a DETACH CONCURRENTLY that was given up.
pub(super) const FINALIZE: &str =
    "Use ALTER TABLE ... DETACH PARTITION ... FINALIZE to complete the pending detach operation.";

fn invalid(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message.into())
}

fn not_in_state(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message.into())
}

/// Fails where remainders of hashes would overlap, or cannot be told apart by one division. `others`: those there are, by modulus
/// and remainder; `position`: of the bound.
fn check_hash(
    (modulus, remainder): (u32, u32),
    name: &str,
    others: &[(u32, u32, &str)],
    position: usize,
) -> Result<()> {
    let unfit = |how: &str, (other, _, name): &(u32, u32, &str)| {
        let detail = format!(
            "The new modulus {modulus} is not {how} {other}, the modulus of existing partition \"{name}\"."
        );
        Err(invalid("every hash partition modulus must be a factor of the next larger modulus")
            .detail(detail))
    };
    let behind = others.partition_point(|(m, r, _)| (*m, *r) <= (modulus, remainder));
    if let Some(before) =
        behind.checked_sub(1).map(|at| &others[at]).filter(|before| !modulus.is_multiple_of(before.0))
    {
        return unfit("divisible by", before);
    }
    if let Some(next) = others.get(behind).filter(|next| !next.0.is_multiple_of(modulus)) {
        return unfit("a factor of", next);
    }
    let overlaps = |(m, r, _): &&(u32, u32, &str)| {
        let least = modulus.min(*m);
        remainder % least == r % least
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
    /// Fails where a partition, said to have some values, would have rows that others of its parent have.
    pub(super) fn check_bound(&self, new: &TableDesc, given: &ForValues) -> Result<()> {
        let catalog = self.catalog();
        let parent = new.partition_of().and_then(|parent| catalog.get(parent));
        let (Some(parent), Some(bound)) = (parent, &new.bound) else { return Ok(()) };
        let key = parent.key_of_partitions();
        let mut others: Vec<(&str, &PartitionBound)> = catalog
            .children(parent.id)
            .filter(|other| other.id != new.id)
            .filter_map(|other| Some((other.name.as_str(), other.bound.as_ref()?)))
            .collect();
        others.sort_by_cached_key(|(_, bound)| bound.place(&key));
        let (name, places) = (&new.name, given.places());
        let at = |n: usize| places.get(n).or(places.first()).copied().unwrap_or(given.position);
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
                return check_hash((*modulus, *remainder), name, &others, given.position);
            }
            PartitionBound::List(_) | PartitionBound::Range { .. } => spans_of(bound, &key),
        };
        if let PartitionBound::Range { from, to } = bound
            && spans[0].0 >= spans[0].1
        {
            let [from, to] = [from, to].map(|edges| shown_edges(edges, &self.eval.text));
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

    /// Fails where the default partition beside a new one has rows that belong there.
    pub(super) async fn check_default(&mut self, new: &TableDesc) -> Result<()> {
        let is_default = |other: &&Arc<TableDesc>| {
            other.id != new.id && matches!(other.bound, Some(PartitionBound::Default))
        };
        let catalog = self.catalog();
        let parent = new.partition_of();
        let default =
            parent.and_then(|parent| catalog.children(parent).find(is_default).map(|other| other.id));
        match default {
            Some(default) => {
                self.check_place(default, |name| {
                    format!("updated partition constraint for default partition \"{name}\" would be violated by some row")
                })
                .await
            }
            None => Ok(()),
        }
    }

    /// Fails where rows of a partition, or of those below, are not such as it may have.
    async fn check_place(&mut self, partition: Oid, message: fn(&str) -> String) -> Result<()> {
        let catalog = self.catalog();
        let below = catalog.descendants(partition).into_iter().chain([partition]);
        for table in below.filter_map(|id| catalog.get(id)).filter(|table| !table.is_partitioned()) {
            let Some((family, place)) = self.bind(|binder| binder.home_of(table))? else { continue };
            let mut rows = Rows::of(table, self.txn).await?;
            while let Some(chunk) = rows.next(self.txn).await? {
                if chunk.iter().all(|row| family.holds(place, row, self.eval)) {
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

    /// Fails where a key of a partitioned table could be in several partitions.
    pub(super) fn check_unique(&self, table: &TableDesc, index: &IndexDesc) -> Result<()> {
        let Some(key) = &table.partitioned else { return Ok(()) };
        let refused = |message: String| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        if index.late.is_some_and(|late| late.exclusion) {
            return Err(refused("exclusion constraints are not supported on partitioned tables".to_owned()));
        }
        if !index.is_called_unique() {
            return Ok(());
        }
        let word = if index.primary_key { "PRIMARY KEY" } else { "UNIQUE" };
        for part in &key.columns {
            let Some(column) = part.column() else {
                let detail =
                    format!("{word} constraints cannot be used when partition keys include expressions.");
                let message = format!("unsupported {word} constraint with partition key definition");
                return Err(refused(message).detail(detail));
            };
            if !index.positions().any(|position| position == column) {
                let message = "unique constraint on partitioned table must include all partitioning columns";
                return Err(refused(message.to_owned()).detail(format!(
                    "{word} constraint on table \"{}\" lacks column \"{}\" which is part of the partition key.",
                    table.name, table.columns[column].name
                )));
            }
        }
        Ok(())
    }

    /// Gives the partitions of a table their part of what it has got: an index, a foreign key or a trigger.
    pub(super) async fn spread(&mut self, table: Oid, new: Oid) -> Result<()> {
        let catalog = self.catalog();
        let partitions = catalog.children(table).filter(|child| child.is_partition());
        for partition in partitions.map(|child| child.id) {
            self.lock(partition).await?;
            self.follow(partition, Some(new)).await?;
        }
        Ok(())
    }

    /// Gives a partition its part of what its parent has, or only of `new`.
    pub(super) async fn follow(&mut self, partition: Oid, new: Option<Oid>) -> Result<()> {
        let Some(parent) = self.locked(partition).partition_of() else { return Ok(()) };
        let parent = self.locked(parent);
        let is_meant = |id: Oid| new.is_none_or(|new| new == id);
        for index in parent.indexes.iter().filter(|index| !index.name.is_empty() && is_meant(index.id)) {
            Box::pin(self.follow_index(&parent, index, partition)).await?;
        }
        for key in parent.foreign_keys.iter().filter(|key| is_meant(key.id)) {
            Box::pin(self.follow_key(&parent, key, partition)).await?;
        }
        for trigger in parent.triggers.iter().filter(|trigger| trigger.for_each_row && is_meant(trigger.id)) {
            Box::pin(self.follow_trigger(&parent, trigger, partition)).await?;
        }
        Ok(())
    }

    async fn follow_index(&mut self, parent: &TableDesc, index: &IndexDesc, partition: Oid) -> Result<()> {
        let own = self.locked(partition);
        if own.indexes.iter().any(|other| other.parent == Some(index.id)) {
            return Ok(());
        }
        if place_of_part(&own, parent, index).is_none() {
            let (constraints, indexes) = self.bind(|binder| binder.index_like(parent, index))?;
            for constraint in &constraints {
                Box::pin(self.add_constraint(&own, constraint, false)).await?;
            }
            for mut new in indexes {
                new.table.schema = Some(self.catalog().schema_name(own.schema).to_owned());
                new.table.name.clone_from(&own.name);
                Box::pin(self.create_index(&new)).await?;
            }
        }
        let mut changed = (*self.locked(partition)).clone();
        let place = place_of_part(&changed, parent, index).ok_or_else(|| {
            let message = format!("the part of index \"{}\" in \"{}\" is not like it", index.name, own.name);
            SqlError::new(SqlState::INTERNAL, message)
        })?;
        changed.indexes[place].parent = Some(index.id);
        self.put(changed).await?;
        Ok(())
    }

    async fn follow_key(&mut self, parent: &TableDesc, key: &ForeignKeyDesc, partition: Oid) -> Result<()> {
        let own = self.locked(partition);
        if own.foreign_keys.iter().any(|other| other.parent == Some(key.id)) {
            return Ok(());
        }
        let numbers = |numbers: &[i16]| -> Vec<i16> {
            numbers.iter().filter_map(|attnum| own.number_like(parent, *attnum)).collect()
        };
        let mut new = ForeignKeyDesc {
            columns: numbers(&key.columns),
            set_columns: numbers(&key.set_columns),
            parent: Some(key.id),
            ..key.clone()
        };
        let mut changed = (*own).clone();
        // One that says the same becomes the copy.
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
                new.name = self.free_constraint_name(&own, &names, "fkey");
            }
            let (id, validated) = (new.id, new.validated);
            changed.foreign_keys.push(new.clone());
            let changed = self.put(changed).await?;
            if validated {
                self.check_references(&changed, id).await?;
            }
        }
        self.spread(partition, new.id).await
    }

    async fn follow_trigger(
        &mut self,
        parent: &TableDesc,
        trigger: &TriggerDesc,
        partition: Oid,
    ) -> Result<()> {
        let own = self.locked(partition);
        let place = own.triggers.iter().position(|other| other.parent == Some(trigger.id));
        if place.is_none() && own.triggers.iter().any(|other| other.name == trigger.name) {
            let message =
                format!("trigger \"{}\" for relation \"{}\" already exists", trigger.name, own.name);
            return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
        }
        let number = |attnum: i16| own.number_like(parent, attnum);
        let condition = trigger
            .condition
            .as_ref()
            .map(|condition| with_columns(condition, |attnum| Some(format!("\"${}\"", number(attnum)?))));
        let id = match place {
            Some(place) => own.triggers[place].id,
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
        self.spread(partition, id).await
    }

    /// ALTER TABLE … ATTACH PARTITION.
    pub(super) async fn attach_partition(
        &mut self,
        parent: &Arc<TableDesc>,
        name: &ObjectName,
        values: &ForValues,
    ) -> Result<()> {
        check_partitioned(parent)?;
        let child = self.lock_table(name).await?;
        self.lock_below(child.id).await?;
        let (of, name, is_temporary) = (&parent.name, &child.name, child.is_temporary());
        if child.is_partition() {
            return Err(wrong_type(format!("\"{name}\" is already a partition")));
        }
        self.check_circle(parent, &child)?;
        let has_children = self.catalog().children(child.id).next().is_some();
        let refused = match parent.is_temporary() {
            _ if child.of.is_some() => Some("cannot attach a typed table as partition".to_owned()),
            _ if !child.parents.is_empty() => Some("cannot attach inheritance child as partition".to_owned()),
            _ if has_children && !child.is_partitioned() => {
                Some("cannot attach inheritance parent as partition".to_owned())
            }
            true if !is_temporary => Some(format!(
                "cannot attach a permanent relation as partition of temporary relation \"{of}\""
            )),
            false if is_temporary => Some(format!(
                "cannot attach a temporary relation as partition of permanent relation \"{of}\""
            )),
            _ => None,
        };
        if let Some(message) = refused {
            return Err(wrong_type(message));
        }
        let is_unknown =
            |own: &usize| parent.place_like(&child, *own).is_none() && !child.columns[*own].hidden;
        if let Some(unknown) = (0..child.columns.len()).find(is_unknown) {
            let column = &child.columns[unknown].name;
            let message =
                format!("table \"{name}\" contains column \"{column}\" not found in parent \"{of}\"");
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                .detail("The new partition may contain only the columns present in parent."));
        }
        if let Some(trigger) = child.triggers.iter().find(|t| t.for_each_row && t.has_tables()) {
            let message =
                format!("trigger \"{}\" prevents table \"{name}\" from becoming a partition", trigger.name);
            return Err(not_in_state(message)
                .detail("ROW triggers with transition tables are not supported on partitions."));
        }
        let mut changed = (*child).clone();
        changed.bound = Some(self.bind(|binder| binder.partition_bound(values, parent))?);
        adopt(&mut changed, parent)?;
        self.check_bound(&changed, values)?;
        let changed = self.put(changed).await?;
        self.check_place(changed.id, |name| {
            format!("partition constraint of relation \"{name}\" is violated by some row")
        })
        .await?;
        self.check_default(&changed).await?;
        Box::pin(self.follow(changed.id, None)).await
    }

    /// ALTER TABLE … DETACH PARTITION. `concurrently`: it only begins to leave; `finalize`: it has begun to.
    pub(super) async fn detach_partition(
        &mut self,
        parent: &Arc<TableDesc>,
        name: &ObjectName,
        concurrently: bool,
        finalize: bool,
    ) -> Result<()> {
        check_partitioned(parent)?;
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
        if finalize && !child.is_leaving {
            return Err(not_in_state(format!("cannot complete detaching partition \"{name}\""))
                .detail("There's no pending concurrent detach."));
        }
        if !concurrently {
            return self.take_out(parent, &child).await;
        }
        self.check_none_leaves(parent)?;
        self.put(TableDesc { is_leaving: true, ..(*child).clone() }).await?;
        self.changes.detaching = Some(child.id);
        // Whoever may be about to refer to it is waited for.
        self.check_detached(&catalog, parent, &child, LockStrength::Share).await
    }

    /// The end of DETACH CONCURRENTLY, unless somebody else has seen to it.
    pub async fn complete_detach(&mut self, partition: Oid) -> Result<()> {
        let Some(child) = self.lock(partition).await?.filter(|child| child.is_leaving) else { return Ok(()) };
        let Some(parent) = child.partition_of() else { return Ok(()) };
        self.take_out(&self.locked(parent), &child).await
    }

    /// Fails where DETACH CONCURRENTLY of one of a table's partitions is not through.
    pub(super) fn check_none_leaves(&self, table: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        let Some(leaving) = catalog.children(table.id).find(|child| child.is_leaving) else { return Ok(()) };
        let (name, schema, of) = (&leaving.name, catalog.schema_name(table.schema), &table.name);
        Err(not_in_state(format!(
            "partition \"{name}\" already pending detach in partitioned table \"{schema}.{of}\""
        ))
        .hint(FINALIZE))
    }

    /// A partition becomes a table by itself. Both are locked.
    async fn take_out(&mut self, parent: &TableDesc, child: &TableDesc) -> Result<()> {
        let below = self.lock_below(child.id).await?;
        let catalog = self.catalog();
        let mut changed = child.clone();
        disown(&mut changed, parent);
        (changed.bound, changed.is_leaving) = (None, false);
        changed.indexes.iter_mut().for_each(|index| index.parent = None);
        // Foreign keys stay, as its own.
        let copies = changed.foreign_keys.iter_mut().filter_map(|key| key.parent.take().map(|_| key.table));
        let referenced: Vec<Oid> = copies.collect();
        let copies = changed.triggers.iter().filter(|trigger| trigger.parent.is_some());
        let mut gone: Vec<Oid> = copies.map(|trigger| trigger.id).collect();
        changed.triggers.retain(|trigger| trigger.parent.is_none());
        self.put(changed).await?;
        for table in below {
            let mut changed = (*self.locked(table)).clone();
            let is_copy = |t: &TriggerDesc| t.parent.is_some_and(|parent| gone.contains(&parent));
            let copies: Vec<Oid> = changed.triggers.iter().filter(|t| is_copy(t)).map(|t| t.id).collect();
            if !copies.is_empty() {
                changed.triggers.retain(|trigger| !copies.contains(&trigger.id));
                gone.extend(copies);
                self.put(changed).await?;
            }
        }
        // Who writes references needs the parent, which is locked. Keeping them out of their own tables, too, would make deadlocks
        // of what is to disturb nobody.
        let strength = if child.is_leaving { LockStrength::AccessShare } else { self.strength };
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

    /// What the foreign keys to a partitioned table are called in its partitions. As in PostgreSQL each gets the next free name, and
    /// keeps it.
    pub(super) fn key_names(&self, table: &TableDesc) -> BTreeMap<(Oid, Oid), String> {
        let mut names = BTreeMap::new();
        if table.referenced_by.is_empty() {
            return names;
        }
        let (catalog, mut partitions) = (self.catalog(), Vec::new());
        in_order(&catalog, table, &mut partitions);
        let mut taken: BTreeSet<String> = table.key_names.values().cloned().collect();
        for id in &table.referenced_by {
            let child = if *id == table.id { Some(table) } else { catalog.get(*id).map(|child| &**child) };
            let Some(child) = child else { continue };
            let is_used = |name: &str| {
                let mut others = catalog.tables().filter(|other| other.schema == child.schema);
                child.has_constraint(name) || others.any(|other| other.has_constraint(name))
            };
            for key in child.foreign_keys.iter().filter(|key| key.table == table.id && key.parent.is_none()) {
                let columns = key.columns.iter().filter_map(|attnum| child.position_of(*attnum));
                let columns: Vec<String> = columns.map(|at| child.columns[at].name.clone()).collect();
                for partition in &partitions {
                    let name = table.key_names.get(&(key.id, *partition)).cloned().unwrap_or_else(|| {
                        choose_name(child, &columns, "fkey", |name| taken.contains(name) || is_used(name))
                    });
                    taken.insert(name.clone());
                    names.insert((key.id, *partition), name);
                }
            }
        }
        names
    }

    /// Fails where rows refer to some of what was a partition in `catalog`. Their tables are locked with `strength`.
    async fn check_detached(
        &mut self,
        catalog: &Catalog,
        parent: &TableDesc,
        partition: &TableDesc,
        strength: LockStrength,
    ) -> Result<()> {
        let above = catalog.ancestors(parent).into_iter().chain([parent.id]).filter_map(|id| catalog.get(id));
        let keys: Vec<(Oid, Oid, String)> = above
            .flat_map(|above| above.referenced_by.iter().map(move |child| (above, *child)))
            .filter_map(|(above, child)| Some((above, catalog.get(child)?)))
            .flat_map(|(above, child)| {
                let keys = child.foreign_keys.iter().filter(|key| key.table == above.id && key.validated);
                keys.map(move |key| (child.id, key.id, above.name_of_key(key, partition.id).to_owned()))
            })
            .collect();
        for (child, key, name) in keys {
            let own = std::mem::replace(&mut self.strength, strength);
            let below = match self.lock(child).await {
                Ok(_) => self.lock_below(child).await,
                Err(error) => Err(error),
            };
            self.strength = own;
            let (below, mut copies) = (below?, vec![key]);
            for table in [child].into_iter().chain(below) {
                let table = self.locked(table);
                let is_meant = |key: &&ForeignKeyDesc| {
                    copies.contains(&key.id) || key.parent.is_some_and(|whole| copies.contains(&whole))
                };
                let Some(own) = table.foreign_keys.iter().find(is_meant) else { continue };
                copies.push(own.id);
                let Err(error) = self.check_references(&table, own.id).await else { continue };
                if error.state() != SqlState::FOREIGN_KEY_VIOLATION {
                    return Err(error);
                }
                let partition = &partition.name;
                let message =
                    format!("removing partition \"{partition}\" violates foreign key constraint \"{name}\"");
                let detail = error.fields().detail.as_deref().unwrap_or_default();
                let described = detail.split(" is not present").next().unwrap_or_default();
                let detail = format!("{described} is still referenced from table \"{}\".", table.name);
                let mut refused = SqlError::new(SqlState::FOREIGN_KEY_VIOLATION, message).detail(detail);
                let fields = refused.fields_mut();
                fields.schema = self.eval.text.schema_name(table.schema);
                (fields.table, fields.constraint) = (Some(table.name.clone()), Some(name));
                return Err(refused);
            }
        }
        Ok(())
    }

    /// ALTER INDEX … ATTACH PARTITION.
    pub(super) async fn attach_index(&mut self, table: Oid, index: Oid, name: &ObjectName) -> Result<()> {
        let parent = self.locked(table);
        let Some(whole) = parent.indexes.iter().find(|other| other.id == index) else { return Ok(()) };
        if !parent.is_partitioned() {
            let message =
                format!("ALTER action ATTACH PARTITION cannot be performed on relation \"{}\"", whole.name);
            return Err(wrong_type(message).detail("This operation is not supported for indexes."));
        }
        let Some((child, part)) = self.lock_index(name).await? else { return Err(self.undefined(name)) };
        let child = self.locked(child);
        let place = child.indexes.iter().position(|other| other.id == part).expect("it is locked");
        let own = &child.indexes[place];
        if own.parent == Some(index) {
            return Ok(());
        }
        let refused = |state: SqlState, detail: String| {
            let message =
                format!("cannot attach index \"{}\" as a partition of index \"{}\"", own.name, whole.name);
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
        let is_like = whole.over(&parent, &child).is_some_and(|wanted| is_alike(own, &wanted));
        if !is_like {
            return refused(
                SqlState::INVALID_OBJECT_DEFINITION,
                "The index definitions do not match.".to_owned(),
            );
        }
        let mut changed = (*child).clone();
        changed.indexes[place].parent = Some(index);
        self.put(changed).await?;
        self.complete_index(table, index).await
    }

    /// An index of a partitioned table is whole once all partitions have their part, and with it perhaps the one above.
    async fn complete_index(&mut self, table: Oid, index: Oid) -> Result<()> {
        let mut next = Some((table, index));
        while let Some((table, index)) = next.take() {
            let catalog = self.catalog();
            let has_part = |child: &Arc<TableDesc>| {
                child.indexes.iter().any(|part| part.parent == Some(index) && !part.is_incomplete)
            };
            let mut changed = (*self.locked(table)).clone();
            let whole = changed.indexes.iter_mut().find(|other| other.id == index && other.is_incomplete);
            let Some(whole) = whole.filter(|_| catalog.children(table).all(has_part)) else { return Ok(()) };
            whole.is_incomplete = false;
            next = whole.parent.and_then(|above| Some((changed.partition_of()?, above)));
            self.put(changed).await?;
        }
        Ok(())
    }
}

/// The partitions of a table by their bounds, each followed by its own.
fn in_order(catalog: &Catalog, table: &TableDesc, out: &mut Vec<Oid>) {
    let key = table.key_of_partitions();
    let mut children: Vec<&Arc<TableDesc>> = catalog.children(table.id).collect();
    children.sort_by_cached_key(|child| child.bound.as_ref().map(|bound| bound.place(&key)));
    for child in children {
        out.push(child.id);
        in_order(catalog, child, out);
    }
}

fn check_partitioned(table: &TableDesc) -> Result<()> {
    match table.is_partitioned() {
        true => Ok(()),
        false => Err(invalid(format!("table \"{}\" is not partitioned", table.name))),
    }
}

/// Which index of a partition can be its part of one of its parent's.
fn place_of_part(partition: &TableDesc, parent: &TableDesc, index: &IndexDesc) -> Option<usize> {
    let wanted = index.over(parent, partition)?;
    let is_valid = |own: &IndexDesc| !own.is_incomplete || partition.is_partitioned();
    partition.indexes.iter().position(|own| own.parent.is_none() && is_valid(own) && is_alike(own, &wanted))
}

/// Whether two indexes of a table do the same.
fn is_alike(a: &IndexDesc, b: &IndexDesc) -> bool {
    // A constraint must be one there, too.
    let is_constraint = |index: &IndexDesc| index.constraint || index.primary_key;
    (&a.columns, &a.included, &a.predicate) == (&b.columns, &b.included, &b.predicate)
        && (a.unique, a.late, a.method) == (b.unique, b.late, b.method)
        && (a.nulls_not_distinct, a.primary_key) == (b.nulls_not_distinct, b.primary_key)
        && (is_constraint(a) || !is_constraint(b))
}
