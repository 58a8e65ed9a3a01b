//! Plans the constraints that a write must enforce, mainly foreign keys.
//!
//! For each modified table, it collects the CHECK constraints and triggers, the index lookups that
//! find referenced rows, and the scans and assignments for referential actions. Actions can modify
//! further tables, so the set is closed transitively.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::tree::{Expr, Form, ROW};
use cairn_sql_catalog::{
    ColumnDesc, ForeignKeyDesc, ReferentialAction, RowExpression, TableDesc, TriggerDesc,
};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{CastContext, RuleEvent, TriggerTiming};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Result, StoredCode, Type};

use super::Planner;
use crate::bind::Binder;
use crate::optimize::optimize;
use crate::plan::physical::{AccessPath, Assignment, Node};
use crate::plan::privileges::RequiredPrivileges;
use crate::plan::{IncomingForeignKey, OutgoingForeignKey, PlanSettings, TableConstraints, WriteConstraints};

/// The kinds of modification that a statement may make to a table.
#[derive(Clone, Debug, Default)]
pub struct TableChanges {
    pub inserts: bool,
    /// Positions of the columns that may be updated.
    pub updates: Vec<usize>,
    pub deletes: bool,
}

impl TableChanges {
    /// Returns the set of all possible modifications.
    pub fn all(table: &TableDesc) -> TableChanges {
        TableChanges { inserts: true, updates: (0..table.columns.len()).collect(), deletes: true }
    }

    /// Returns the modifications that the referential actions of a table's foreign keys may make to
    /// it.
    fn from_referential_actions(table: &TableDesc) -> TableChanges {
        use ReferentialAction::{Cascade, NoAction, Restrict, SetDefault, SetNull};
        let mut all = TableChanges::default();
        for key in &table.foreign_keys {
            all.deletes |= key.on_delete == Cascade;
            if matches!(key.on_delete, SetNull | SetDefault) || !matches!(key.on_update, NoAction | Restrict)
            {
                all.updates.extend(key.columns.iter().filter_map(|attnum| table.position_of(*attnum)));
            }
        }
        all.with_generated(table)
    }

    /// Merges `other` into this set.
    pub fn add(&mut self, other: TableChanges) {
        self.inserts |= other.inserts;
        self.updates.extend(other.updates);
        self.deletes |= other.deletes;
    }

    /// Adds the generated columns that depend on updated columns.
    pub fn with_generated(&self, table: &TableDesc) -> TableChanges {
        let mut all = self.clone();
        for (position, column) in table.columns.iter().enumerate() {
            let is_changed = |generated: &RowExpression| self.touches(table, &generated.columns);
            if column.generated.as_ref().is_some_and(is_changed) {
                all.updates.push(position);
            }
        }
        all
    }

    /// Adds the effect of BEFORE UPDATE row triggers, which may change any column.
    fn with_triggers(&self, table: &TableDesc, is_replica: bool) -> TableChanges {
        let may_change = |trigger: &TriggerDesc| {
            let is_before = trigger.timing == TriggerTiming::Before && trigger.for_each_row;
            is_before && trigger.on_update && trigger.enabled.fires(is_replica)
        };
        let mut all = self.clone();
        if !self.updates.is_empty() && table.triggers.iter().any(may_change) {
            all.updates = (0..table.columns.len()).collect();
        }
        all
    }

    pub fn touches(&self, table: &TableDesc, columns: &[i16]) -> bool {
        self.updates.iter().any(|position| columns.contains(&table.columns[*position].attnum))
    }
}

/// Returns the position of a foreign key column.
fn key_column_position(table: &TableDesc, attnum: i16) -> Result<usize> {
    let missing = || {
        let message = format!("foreign key refers to a column that \"{}\" does not have", table.name);
        SqlError::new(SqlState::DATA_CORRUPTED, message)
    };
    table.position_of(attnum).ok_or_else(missing)
}

impl Planner<'_> {
    /// Plans the constraints and triggers for the modified tables, and for all tables that their
    /// referential actions can reach.
    pub fn write_constraints(
        &mut self,
        changed: impl IntoIterator<Item = (Arc<TableDesc>, TableChanges)>,
    ) -> Result<WriteConstraints> {
        let mut constraints =
            WriteConstraints { detached: self.settings.detached.clone(), ..WriteConstraints::default() };
        let (mut reached, mut done) = (Vec::new(), Vec::new());
        let mut direct: BTreeMap<_, TableChanges> = BTreeMap::new();
        for (table, changes) in changed {
            for (table, changes) in self.expand_modified_table(&mut constraints, table, changes, false)? {
                self.binder.bind_table_expressions(&table)?;
                // A statement can change a table both by name and through its parent.
                let merged = direct.entry(table.id).or_default();
                merged.add(changes.with_generated(&table));
                let keys = self.referencing_keys(&table);
                let has_none = table.checks.is_empty() && table.foreign_keys.is_empty() && keys.is_empty();
                let has_deferred_keys = table.deferred_keys().next().is_some();
                if has_none && !has_deferred_keys && table.triggers.is_empty() {
                    continue;
                }
                let own = self.table_constraints(&table, merged)?;
                reached.append(&mut cascade_targets(&own));
                constraints.tables.insert(table.id, own);
            }
        }
        while let Some(child) = reached.pop() {
            let changes = TableChanges::from_referential_actions(&child);
            for (child, mut changes) in self.expand_modified_table(&mut constraints, child, changes, true)? {
                if !done.contains(&child.id) {
                    done.push(child.id);
                    self.binder.bind_table_expressions(&child)?;
                    let mut own = self.table_constraints(&child, &TableChanges::all(&child))?;
                    changes.add(direct.remove(&child.id).unwrap_or_default());
                    own.triggers = self.triggers(&child, &changes)?;
                    reached.append(&mut cascade_targets(&own));
                    constraints.tables.insert(child.id, own);
                }
            }
        }
        if let Some(catalog) = self.catalog.full_catalog() {
            let modified = direct.into_keys().chain(done).filter_map(|id| catalog.table(id));
            constraints.log_topics = modified.map(|table| (table.id, catalog.log_topic(table))).collect();
            constraints.log_level = catalog.log_level(catalog.database);
        }
        let triggers = constraints.tables.values().flat_map(|table| &table.triggers);
        let functions =
            triggers.filter(|(trigger, _)| trigger.for_each_row).map(|(trigger, _)| trigger.function);
        constraints.trigger_functions =
            functions.filter_map(|id| Some((id, self.catalog.routine(id)?))).collect();
        Ok(constraints)
    }

    /// Returns a modified table together with the partitions or children that may be modified
    /// through it. `is_referential_action` is true for a referential action, which reaches
    /// partitions but not inheritance children.
    fn expand_modified_table(
        &mut self,
        constraints: &mut WriteConstraints,
        table: Arc<TableDesc>,
        changes: TableChanges,
        is_referential_action: bool,
    ) -> Result<Vec<(Arc<TableDesc>, TableChanges)>> {
        if let Some((tree, member_index)) = self.root_tree_of(&table)? {
            constraints.partition_roots.push((table.id, tree, member_index));
        }
        let tree = match is_referential_action && table.is_partitioned() {
            true => self.use_inheritance_tree(&table)?,
            false => self.inheritance_trees.iter().find(|tree| tree.table.id == table.id).cloned(),
        };
        let Some(tree) = tree else { return Ok(vec![(table, changes)]) };
        // An update may move a row to another partition.
        let moves = table.is_partitioned() && !changes.updates.is_empty();
        let mut all = vec![(table.clone(), changes.clone())];
        for member in tree.members.iter().filter(|member| member.table.id != table.id) {
            let own = |position: &usize| member.columns[*position];
            let changes = TableChanges {
                inserts: (changes.inserts && table.is_partitioned()) || moves,
                updates: changes.updates.iter().filter_map(own).collect(),
                deletes: changes.deletes || moves,
            };
            // If the table is itself a partition, rows in its subpartitions must also satisfy its
            // bound.
            if table.is_partition()
                && let Some((root, member_index)) = self.root_tree_of(&member.table)?
            {
                constraints.partition_roots.push((member.table.id, root, member_index));
            }
            all.push((member.table.clone(), changes));
        }
        if !constraints.inheritance_trees.iter().any(|known| known.table.id == table.id) {
            constraints.inheritance_trees.push(tree);
        }
        Ok(all)
    }

    /// Returns the foreign keys that reference rows of `table`, each with its referencing table.
    /// This includes keys that reference a partitioned ancestor.
    fn referencing_keys(&self, table: &TableDesc) -> Vec<(Arc<TableDesc>, ForeignKeyDesc)> {
        let mut keys = Vec::new();
        let (mut ancestor, mut next_parent) = (None::<Arc<TableDesc>>, table.partition_of());
        loop {
            let named = ancestor.as_deref().unwrap_or(table);
            for child in named.referenced_by.iter().filter_map(|child| self.catalog.relation(*child)) {
                let own =
                    child.foreign_keys.iter().filter(|key| key.table == named.id && key.parent.is_none());
                for key in own.filter(|key| !key.not_enforced) {
                    let referenced = key
                        .referenced
                        .iter()
                        .filter_map(|attnum| table.matching_attnum(named, *attnum))
                        .collect();
                    let name = named.foreign_key_name(key, table.id).to_owned();
                    keys.push((child.clone(), ForeignKeyDesc { name, referenced, ..key.clone() }));
                }
            }
            let Some(next) = next_parent.and_then(|next| self.catalog.relation(next)) else { return keys };
            next_parent = next.partition_of();
            ancestor = Some(next);
        }
    }

    fn table_constraints(
        &mut self,
        table: &Arc<TableDesc>,
        changes: &TableChanges,
    ) -> Result<TableConstraints> {
        let triggers = self.triggers(table, changes)?;
        let is_replica = self.settings.is_replica;
        let changes = changes.with_triggers(table, is_replica);
        let mut outgoing_keys = Vec::new();
        // Deferred checks are queued by row key, so a primary key change must queue them again.
        let moves = (0..table.columns.len())
            .any(|at| changes.updates.contains(&at) && table.indexes[0].uses(table, at));
        for key in table
            .foreign_keys
            .iter()
            .filter(|key| !key.not_enforced && table.enforces_foreign_key(key.id, is_replica))
        {
            if changes.inserts || key.deferrable && moves || changes.touches(table, &key.columns) {
                outgoing_keys.push(self.outgoing_key(table, key)?);
            }
        }
        let mut incoming_keys = Vec::new();
        for (child, key) in self.referencing_keys(table) {
            // A partitioned table has no rows of its own; its partitions are checked.
            let is_enforced = !table.is_partitioned() && table.enforces_foreign_key(key.id, is_replica);
            if is_enforced && (changes.deletes || changes.touches(table, &key.referenced)) {
                let deletes = changes.deletes && key.on_delete == ReferentialAction::Cascade;
                if deletes && child.rules.iter().any(|rule| rule.event == RuleEvent::Delete) {
                    let what = format!("ON DELETE CASCADE to \"{}\", which has DELETE rules,", child.name);
                    return Err(SqlError::unsupported(what));
                }
                incoming_keys.push(self.incoming_key(table, &child, &key)?);
            }
        }
        // Use creation order, as PostgreSQL's foreign key triggers do.
        incoming_keys.sort_by_key(|referrer| referrer.key.id);
        let checks = self.table_checks(table)?;
        Ok(TableConstraints { table: table.clone(), checks, outgoing_keys, incoming_keys, triggers })
    }

    /// Plans the lookup of the row that a foreign key references.
    fn outgoing_key(&mut self, table: &TableDesc, key: &ForeignKeyDesc) -> Result<OutgoingForeignKey> {
        let parent = if key.table == table.id {
            Some(Arc::new(table.clone()))
        } else {
            self.catalog.relation(key.table)
        };
        let found = parent.and_then(|parent| Some((key.referenced_index(&parent)?, parent)));
        let Some((index, parent)) = found else {
            let message = format!("table or index referenced by foreign key \"{}\" is missing", key.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        };
        parent.indexes[index].check_collation_version(&parent)?;
        let mut prefix = Vec::with_capacity(key.columns.len());
        for column in parent.indexes[index].positions() {
            let referenced = &parent.columns[column];
            let number = key.referenced.iter().position(|attnum| *attnum == referenced.attnum);
            let own = key_column_position(
                table,
                key.columns[number.expect("the index has exactly the referenced columns")],
            )?;
            let value = self.reference_value(own, &table.columns[own], referenced)?;
            prefix.push(value.ok_or_else(|| SqlError::unsupported("a foreign key between these types"))?);
        }
        let access = AccessPath { prefix, unique: true, ..AccessPath::whole_index(index) };
        let tree = if parent.is_partitioned() { self.load_inheritance_tree(&parent)? } else { None };
        Ok(OutgoingForeignKey { key: key.clone(), parent, access, tree })
    }

    /// Returns a referencing column's value, cast for a lookup in the referenced column. Returns
    /// `None` if the types are incompatible.
    pub fn reference_value(
        &mut self,
        index: usize,
        column: &ColumnDesc,
        referenced: &ColumnDesc,
    ) -> Result<Option<Scalar>> {
        use cairn_sql_types::Repr::{Date, Float4, Float8, Int2, Int4, Int8, Timestamp};
        let value = Scalar::Column { index, ty: column.ty };
        let (from, to) = (column.ty.kind, referenced.ty.kind);
        if from == to {
            return Ok(Some(value));
        }
        let coerced = self
            .binder
            .try_coerce(Expr::leaf(Form::Operand(0), column.ty), Type::new(to), CastContext::Implicit)?
            .ok();
        let coerced = coerced
            .map(|cast| self.with_operands(vec![value.clone()], |planner| planner.standalone(&cast)))
            .transpose()?;
        // A wider type needs no cast: if the value does not fit the referenced column, the lookup
        // finds nothing.
        let is_wider = matches!(
            (from.repr(), to.repr()),
            (Int8 | Int4, Int2) | (Int8, Int4) | (Float8, Float4) | (Timestamp, Date)
        );
        Ok(coerced.or(is_wider.then_some(value)))
    }

    /// Plans the search for rows of `child` that reference `table`, and the referential actions on
    /// them.
    fn incoming_key(
        &mut self,
        table: &TableDesc,
        child: &Arc<TableDesc>,
        key: &ForeignKeyDesc,
    ) -> Result<IncomingForeignKey> {
        let Some(index) = key.referenced_index(table) else {
            let message = format!("index referenced by foreign key \"{}\" is missing", key.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        };
        let rows = self.plan_referencing_rows(table, child, key)?;
        let (mut on_update, mut on_delete) = (Vec::new(), Vec::new());
        for (attnum, referenced) in key.columns.iter().zip(&key.referenced) {
            let column = key_column_position(child, *attnum)?;
            let is_set = key.set_columns.is_empty() || key.set_columns.contains(attnum);
            let value = match key.on_update {
                ReferentialAction::Cascade => {
                    let index = key_column_position(table, *referenced)?;
                    let value = Scalar::Column { index, ty: table.columns[index].ty };
                    let to = &child.columns[column];
                    Some(self.resolve([value], |binder, [value]| {
                        binder.coerce_to_column(value, &to.name, to.ty)
                    })?)
                }
                action => self.referential_action_value(child, column, action)?,
            };
            on_update.extend(value.map(|value| Assignment { column, value }));
            let value =
                if is_set { self.referential_action_value(child, column, key.on_delete)? } else { None };
            on_delete.extend(value.map(|value| Assignment { column, value }));
        }
        Ok(IncomingForeignKey { key: key.clone(), child: child.clone(), index, rows, on_update, on_delete })
    }

    /// Returns the value that SET NULL or SET DEFAULT assigns to a column, or `None` for other
    /// actions.
    fn referential_action_value(
        &mut self,
        table: &TableDesc,
        column: usize,
        action: ReferentialAction,
    ) -> Result<Option<Scalar>> {
        Ok(match action {
            ReferentialAction::SetNull => {
                let ty = table.columns[column].ty;
                Some(self.constrain(Scalar::Const { value: Datum::Null, ty }, ty)?)
            }
            ReferentialAction::SetDefault => Some(self.default_value(table, column)?),
            _ => None,
        })
    }

    /// Returns a column's default, or NULL if it has none.
    pub fn default_value(&mut self, table: &TableDesc, position: usize) -> Result<Scalar> {
        let value = self.binder.default_expr(table, position)?;
        self.standalone(&value)
    }

    /// Returns the enforced CHECK constraints of a table with their names, in evaluation order.
    pub fn table_checks(&self, table: &TableDesc) -> Result<Vec<(String, Scalar)>> {
        let checks = table.checks.iter().filter(|check| !check.not_enforced).map(|check| {
            Ok((check.name.clone(), self.binder.lower_check(&check.condition, &table.columns)?))
        });
        let mut checks = checks.collect::<Result<Vec<_>>>()?;
        checks.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(checks)
    }

    /// Returns the triggers that `changes` may fire, with their bound conditions, sorted by name.
    pub(crate) fn triggers(
        &mut self,
        table: &Arc<TableDesc>,
        changes: &TableChanges,
    ) -> Result<Vec<(TriggerDesc, Option<Scalar>)>> {
        let mut triggers = Vec::new();
        let is_replica = self.settings.is_replica;
        for trigger in table.triggers.iter().filter(|trigger| trigger.enabled.fires(is_replica)) {
            if self.settings.is_applying && !trigger.for_each_row {
                continue;
            }
            let mut trigger = trigger.clone();
            trigger.on_insert &= changes.inserts;
            trigger.on_delete &= changes.deletes;
            trigger.on_update &= match trigger.columns.as_slice() {
                [] => !changes.updates.is_empty(),
                columns => changes.touches(table, columns),
            };
            if !trigger.on_insert && !trigger.on_update && !trigger.on_delete {
                continue;
            }
            let condition = match &trigger.condition {
                Some(text) => {
                    self.settings.text.check_code(StoredCode::TriggerConditions(table.id))?;
                    let condition = self.binder.load_expr(text)?;
                    let condition = self.binder.planner().over_rows(&condition, &table.columns, 2)?;
                    Some(self.binder.expand_virtual(condition, &table.columns)?)
                }
                None => None,
            };
            triggers.push((trigger, condition));
        }
        triggers.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        Ok(triggers)
    }

    /// Plans a scan for the rows of `child` whose key equals `$1`, `$2` and so on. The user who
    /// modifies the referenced table needs no access to this one.
    fn plan_referencing_rows(
        &self,
        table: &TableDesc,
        child: &Arc<TableDesc>,
        key: &ForeignKeyDesc,
    ) -> Result<Node> {
        // The outer statement's parameters and variables do not apply. Partitions that are being
        // detached are included, because their rows still hold references.
        let settings = PlanSettings {
            values: None,
            variables: None,
            detached: Vec::new(),
            ..self.settings.without_policies()
        };
        let mut planner = Planner::new(Binder::new(self.catalog, &settings, &[]));
        // A foreign key applies to partitions, but not to inheritance children.
        let (plan, row) = planner.table_scan(ROW, child, !child.is_partitioned())?;
        let mut conditions = Vec::new();
        for (index, (attnum, referenced)) in key.columns.iter().zip(&key.referenced).enumerate() {
            // The collation of the referenced column decides which keys are equal.
            let ty = table.columns[key_column_position(table, *referenced)?].ty.base();
            let value =
                Scalar::Param { index, ty: ty.with_collation(Derivation::explicit(ty.collation_oid())) };
            conditions.push(planner.operator(
                row.columns[key_column_position(child, *attnum)?].value.clone(),
                if key.is_temporal && index + 1 == key.columns.len() { "&&" } else { "=" },
                value,
            )?);
        }
        Ok(optimize(plan.filter(conditions), &settings, 0))
    }

    /// Checks the views, rules and policies of the relations that a statement uses, and the
    /// defaults and constraints of the `changed` tables. Tables that only referential actions
    /// change need no check, because those run as the table's owner.
    pub(crate) fn check_relation_code(
        &self,
        used: &RequiredPrivileges,
        changed: &[Arc<TableDesc>],
        constraints: &WriteConstraints,
    ) -> Result<()> {
        for relation in used.objects().filter_map(|id| self.catalog.relation(id)) {
            if relation.is_view() || !relation.rules.is_empty() || !relation.policies.is_empty() {
                self.binder.check_code_of(relation.id)?;
            }
        }
        let trees = constraints.inheritance_trees.iter();
        let trees = trees.filter(|tree| changed.iter().any(|table| table.id == tree.table.id));
        for table in trees.flat_map(|tree| &tree.members).map(|member| &member.table).chain(changed) {
            if !table.checks.is_empty() || table.columns.iter().any(|column| column.default.is_some()) {
                self.binder.check_code_of(table.id)?;
            }
        }
        Ok(())
    }
}

/// Returns the tables that the referential actions in `constraints` may modify.
fn cascade_targets(constraints: &TableConstraints) -> Vec<Arc<TableDesc>> {
    let changes = |referrer: &&IncomingForeignKey| {
        let is_active = |action| !matches!(action, ReferentialAction::NoAction | ReferentialAction::Restrict);
        is_active(referrer.key.on_update) || is_active(referrer.key.on_delete)
    };
    constraints.incoming_keys.iter().filter(changes).map(|referrer| referrer.child.clone()).collect()
}
