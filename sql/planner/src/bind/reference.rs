//! Foreign keys: how rows are found along them, and what is done with those found.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Binder;
use super::coerce::NOWHERE;
use crate::ast::{CastContext, Delete, ObjectName, RuleEvent, TriggerTiming};
use crate::catalog::cache::RELATIONS_BY_OID;
use crate::catalog::{ColumnDesc, ForeignKeyDesc, ReferentialAction, RowExpression, TableDesc, TriggerDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::optimize::optimize;
use crate::parse::parse_expression;
use crate::plan::logical::Op;
use crate::plan::physical::{Access, Assignment, Node};
use crate::plan::{PlanSettings, Reference, Referrer, Rules, TableRules};
use crate::types::keyword::quote_identifier;
use crate::types::{Datum, Repr, Type};

/// What a statement may do to a table's rows.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// New rows come.
    pub inserts: bool,
    /// Columns with new values, by position.
    pub updates: Vec<usize>,
    /// Rows go.
    pub deletes: bool,
}

impl Changes {
    /// Anything.
    pub fn all(table: &TableDesc) -> Changes {
        Changes { inserts: true, updates: (0..table.columns.len()).collect(), deletes: true }
    }

    /// What foreign keys may do to the rows of the table that has them.
    fn by_keys(table: &TableDesc) -> Changes {
        use ReferentialAction::{Cascade, NoAction, Restrict, SetDefault, SetNull};
        let mut all = Changes::default();
        for key in &table.foreign_keys {
            all.deletes |= key.on_delete == Cascade;
            if matches!(key.on_delete, SetNull | SetDefault) || !matches!(key.on_update, NoAction | Restrict)
            {
                all.updates.extend(key.columns.iter().filter_map(|attnum| table.position_of(*attnum)));
            }
        }
        all.with_generated(table)
    }

    /// Together with others.
    pub fn add(&mut self, other: Changes) {
        self.inserts |= other.inserts;
        self.updates.extend(other.updates);
        self.deletes |= other.deletes;
    }

    /// With what is generated from changed columns.
    pub fn with_generated(&self, table: &TableDesc) -> Changes {
        let mut all = self.clone();
        for (position, column) in table.columns.iter().enumerate() {
            let is_changed = |generated: &RowExpression| self.touches(table, &generated.columns);
            if column.generated.as_ref().is_some_and(is_changed) {
                all.updates.push(position);
            }
        }
        all
    }

    /// With what triggers may do besides: those that come before a row is updated may give any of its columns another value.
    fn with_triggers(&self, table: &TableDesc, is_replica: bool) -> Changes {
        let may_change = |trigger: &TriggerDesc| {
            let is_before = trigger.timing == TriggerTiming::Before && trigger.for_each_row;
            is_before && trigger.on_update && trigger.enabled.runs(is_replica)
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

/// A column that a foreign key names.
fn position(table: &TableDesc, attnum: i16) -> Result<usize> {
    let missing = || {
        let message = format!("a foreign key names a column that \"{}\" does not have", table.name);
        SqlError::new(SqlState::DATA_CORRUPTED, message)
    };
    table.position_of(attnum).ok_or_else(missing)
}

impl Binder<'_> {
    /// What changes to tables have to heed.
    pub fn rules(&mut self, changed: impl IntoIterator<Item = (Arc<TableDesc>, Changes)>) -> Result<Rules> {
        let mut rules = Rules { detached: self.settings.detached.clone(), ..Rules::default() };
        let (mut reached, mut done) = (Vec::new(), Vec::new());
        let mut direct: BTreeMap<_, Changes> = BTreeMap::new();
        for (table, changes) in changed {
            for (table, changes) in self.changed_with(&mut rules, table, changes, false)? {
                self.bind_expressions(&table)?;
                // A statement can change a table both by name and through its parent.
                let merged = direct.entry(table.id).or_default();
                merged.add(changes.with_generated(&table));
                let keys = self.keys_to(&table);
                let has_none = table.checks.is_empty() && table.foreign_keys.is_empty() && keys.is_empty();
                let has_late = table.late_keys().next().is_some();
                if has_none && !has_late && table.triggers.is_empty() {
                    continue;
                }
                let own = self.table_rules(&table, merged)?;
                reached.append(&mut changed_by(&own));
                rules.tables.insert(table.id, own);
            }
        }
        while let Some(child) = reached.pop() {
            let changes = Changes::by_keys(&child);
            for (child, mut changes) in self.changed_with(&mut rules, child, changes, true)? {
                if !done.contains(&child.id) {
                    done.push(child.id);
                    self.bind_expressions(&child)?;
                    let mut own = self.table_rules(&child, &Changes::all(&child))?;
                    changes.add(direct.remove(&child.id).unwrap_or_default());
                    own.triggers = self.triggers(&child, &changes)?;
                    reached.append(&mut changed_by(&own));
                    rules.tables.insert(child.id, own);
                }
            }
        }
        Ok(rules)
    }

    /// A table that is changed, with those whose rows may be changed with its own. `by_key`: foreign keys do that, which concern
    /// partitioned tables only.
    fn changed_with(
        &mut self,
        rules: &mut Rules,
        table: Arc<TableDesc>,
        changes: Changes,
        by_key: bool,
    ) -> Result<Vec<(Arc<TableDesc>, Changes)>> {
        if let Some((family, place)) = self.home_of(&table)? {
            rules.homes.push((table.id, family, place));
        }
        let family = match by_key && table.is_partitioned() {
            true => self.family(&table)?,
            false => self.families.iter().find(|family| family.table.id == table.id).cloned(),
        };
        let Some(family) = family else { return Ok(vec![(table, changes)]) };
        // A row that gets another key may leave one partition for another.
        let moves = table.is_partitioned() && !changes.updates.is_empty();
        let mut all = vec![(table.clone(), changes.clone())];
        for member in family.members.iter().filter(|member| member.table.id != table.id) {
            let own = |position: &usize| member.columns[*position];
            let changes = Changes {
                inserts: (changes.inserts && table.is_partitioned()) || moves,
                updates: changes.updates.iter().filter_map(own).collect(),
                deletes: changes.deletes || moves,
            };
            // A partition of one that is a partition must have what that may have.
            if table.is_partition()
                && let Some((home, place)) = self.home_of(&member.table)?
            {
                rules.homes.push((member.table.id, home, place));
            }
            all.push((member.table.clone(), changes));
        }
        if !rules.families.iter().any(|known| known.table.id == table.id) {
            rules.families.push(family);
        }
        Ok(all)
    }

    /// Foreign keys that refer to rows of a table, with the tables that have them: those to a partitioned table refer to its
    /// partitions' rows.
    fn keys_to(&self, table: &TableDesc) -> Vec<(Arc<TableDesc>, ForeignKeyDesc)> {
        let mut keys = Vec::new();
        let (mut above, mut names) = (None::<Arc<TableDesc>>, table.partition_of());
        loop {
            let named = above.as_deref().unwrap_or(table);
            for child in named.referenced_by.iter().filter_map(|child| self.catalog.relation(*child)) {
                let own =
                    child.foreign_keys.iter().filter(|key| key.table == named.id && key.parent.is_none());
                for key in own {
                    let referenced = key
                        .referenced
                        .iter()
                        .filter_map(|attnum| table.number_like(named, *attnum))
                        .collect();
                    let name = named.name_of_key(key, table.id).to_owned();
                    keys.push((child.clone(), ForeignKeyDesc { name, referenced, ..key.clone() }));
                }
            }
            let Some(next) = names.and_then(|next| self.catalog.relation(next)) else { return keys };
            names = next.partition_of();
            above = Some(next);
        }
    }

    fn table_rules(&mut self, table: &Arc<TableDesc>, changes: &Changes) -> Result<TableRules> {
        let triggers = self.triggers(table, changes)?;
        let is_replica = self.settings.is_replica;
        let changes = changes.with_triggers(table, is_replica);
        let mut references = Vec::new();
        // References wait for the commit under their rows' keys.
        let moves = table.indexes[0].positions().any(|position| changes.updates.contains(&position));
        for key in table.foreign_keys.iter().filter(|key| table.enforces(key.id, is_replica)) {
            if changes.inserts || key.deferrable && moves || changes.touches(table, &key.columns) {
                references.push(self.reference(table, key)?);
            }
        }
        let mut referrers = Vec::new();
        for (child, key) in self.keys_to(table) {
            // The rows of a partitioned table are those of its partitions.
            let is_looked_at = !table.is_partitioned() && table.enforces(key.id, is_replica);
            if is_looked_at && (changes.deletes || changes.touches(table, &key.referenced)) {
                let deletes = changes.deletes && key.on_delete == ReferentialAction::Cascade;
                if deletes && child.rules.iter().any(|rule| rule.event == RuleEvent::Delete) {
                    let what = format!("ON DELETE CASCADE to \"{}\", which has rules for that,", child.name);
                    return Err(SqlError::unsupported(what));
                }
                referrers.push(self.referrer(table, &child, &key)?);
            }
        }
        // As PostgreSQL's triggers: in the order in which they were made.
        referrers.sort_by_key(|referrer| referrer.key.id);
        let checks = self.checks(table)?;
        Ok(TableRules { table: table.clone(), checks, references, referrers, triggers })
    }

    fn reference(&mut self, table: &TableDesc, key: &ForeignKeyDesc) -> Result<Reference> {
        let parent = if key.table == table.id {
            Some(Arc::new(table.clone()))
        } else {
            self.catalog.relation(key.table)
        };
        let found = parent.and_then(|parent| Some((key.index_of(&parent)?, parent)));
        let Some((index, parent)) = found else {
            let message = format!("what foreign key \"{}\" refers to is missing", key.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        };
        let mut prefix = Vec::with_capacity(key.columns.len());
        for column in parent.indexes[index].positions() {
            let referenced = &parent.columns[column];
            let number = key.referenced.iter().position(|attnum| *attnum == referenced.attnum);
            let own = position(table, key.columns[number.expect("the index is over just these")])?;
            let value = self.reference_value(own, &table.columns[own], referenced)?;
            prefix.push(value.ok_or_else(|| SqlError::unsupported("a foreign key between these types"))?);
        }
        let access =
            Access { index, prefix, conditions: Vec::new(), may_widen: false, reverse: false, unique: true };
        let family = if parent.is_partitioned() { self.known_family(&parent)? } else { None };
        Ok(Reference { key: key.clone(), parent, access, family })
    }

    /// A column's value as one of the column that it refers to; `None`: their types do not go together.
    pub fn reference_value(
        &mut self,
        index: usize,
        column: &ColumnDesc,
        referenced: &ColumnDesc,
    ) -> Result<Option<Scalar>> {
        use Repr::{Date, Float4, Float8, Int2, Int4, Int8, Timestamp};
        let value = Scalar::Column { index, ty: column.ty };
        let (from, to) = (column.ty.kind, referenced.ty.kind);
        if from == to {
            return Ok(Some(value));
        }
        let coerced = self.try_coerce(value.clone(), Type::new(to), CastContext::Implicit, NOWHERE)?;
        // Where a value has no like among the column's, the look-up finds nothing.
        let is_wider = matches!(
            (from.repr(), to.repr()),
            (Int8 | Int4, Int2) | (Int8, Int4) | (Float8, Float4) | (Timestamp, Date)
        );
        Ok(coerced.ok().or(is_wider.then_some(value)))
    }

    fn referrer(
        &mut self,
        table: &TableDesc,
        child: &Arc<TableDesc>,
        key: &ForeignKeyDesc,
    ) -> Result<Referrer> {
        let Some(index) = key.index_of(table) else {
            let message = format!("what foreign key \"{}\" refers to is missing", key.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        };
        let rows = self.referring_rows(table, child, key)?;
        let (mut on_update, mut on_delete) = (Vec::new(), Vec::new());
        for (attnum, referenced) in key.columns.iter().zip(&key.referenced) {
            let column = position(child, *attnum)?;
            let is_set = key.set_columns.is_empty() || key.set_columns.contains(attnum);
            let value = match key.on_update {
                ReferentialAction::Cascade => {
                    let index = position(table, *referenced)?;
                    let value = Scalar::Column { index, ty: table.columns[index].ty };
                    Some(self.assign(child, column, value, NOWHERE)?)
                }
                action => self.set_value(child, column, action)?,
            };
            on_update.extend(value.map(|value| Assignment { column, value }));
            let value = if is_set { self.set_value(child, column, key.on_delete)? } else { None };
            on_delete.extend(value.map(|value| Assignment { column, value }));
        }
        Ok(Referrer { key: key.clone(), child: child.clone(), index, rows, on_update, on_delete })
    }

    /// What SET NULL and SET DEFAULT give a column.
    fn set_value(
        &mut self,
        table: &TableDesc,
        column: usize,
        action: ReferentialAction,
    ) -> Result<Option<Scalar>> {
        Ok(match action {
            ReferentialAction::SetNull => {
                let ColumnDesc { ty, domain, .. } = table.columns[column];
                Some(self.belonging(Scalar::Const { value: Datum::Null, ty }, domain)?)
            }
            ReferentialAction::SetDefault => Some(self.default_value(table, column)?),
            _ => None,
        })
    }

    /// The rows of `child` that refer to `$1`, …, as those that a DELETE finds.
    fn referring_rows(&self, table: &TableDesc, child: &TableDesc, key: &ForeignKeyDesc) -> Result<Node> {
        let (mut types, mut conditions) = (Vec::new(), Vec::new());
        for (number, (attnum, referenced)) in key.columns.iter().zip(&key.referenced).enumerate() {
            types.push(Some(table.columns[position(table, *referenced)?].ty));
            let name = quote_identifier(&child.columns[position(child, *attnum)?].name);
            conditions.push(format!("{name} = ${}", number + 1));
        }
        let delete = Delete {
            with: Vec::new(),
            table: ObjectName {
                schema: Some(RELATIONS_BY_OID.to_owned()),
                name: child.id.to_string(),
                position: NOWHERE,
                // A foreign key is not inherited, but by partitions.
                only: !child.is_partitioned(),
            },
            alias: None,
            using: Vec::new(),
            filter: Some(parse_expression(&conditions.join(" AND "))?),
            current_of: None,
            returning: Vec::new(),
        };
        // Those of the statement are not of this one. The rows of a partition that is leaving refer to something all the same.
        let settings = PlanSettings {
            values: None,
            variables: None,
            detached: Vec::new(),
            ..self.settings.without_policies()
        };
        // It is the catalog that names the table: who changes the other one need not be able to.
        let plan =
            Binder::new(self.catalog, &settings, &types).stored(|binder| binder.plain_delete(&delete))?;
        let Op::Delete { input, .. } = plan.op else { unreachable!("it is a DELETE") };
        Ok(optimize(*input, &settings, 0))
    }
}

/// Tables that are changed because one is.
fn changed_by(rules: &TableRules) -> Vec<Arc<TableDesc>> {
    let changes = |referrer: &&Referrer| {
        let is_active = |action| !matches!(action, ReferentialAction::NoAction | ReferentialAction::Restrict);
        is_active(referrer.key.on_update) || is_active(referrer.key.on_delete)
    };
    rules.referrers.iter().filter(changes).map(|referrer| referrer.child.clone()).collect()
}
