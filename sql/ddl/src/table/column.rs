//! ALTER TABLE actions on columns: ADD COLUMN, DROP COLUMN and ALTER COLUMN.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::descriptor::storage_option::{OptionTarget, apply_reset, apply_set};
use cairn_sql_catalog::{ForeignKeyDesc, IndexKey, TableDesc};
use cairn_sql_expr::Program;
use cairn_sql_parser::ast::{self, ColumnDef, Constraint, Expr, Ident, TypeName};
use cairn_sql_planner::bind::{BoundTypeChanges, ColumnTypeChange, check_column_name};
use cairn_sql_system::default_storage;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, Type, TypeKind};

use super::check_column_count;
use super::inheritance::{invalid, set_inherited, wrong_type};
use super::recursion::{Effect, Step, foreign_key_clones};
use super::rewrite::RewriteValues;
use super::validation::ValidationQueue;
use crate::Ddl;

/// Maximum target for SET STATISTICS.
const MAX_STATISTICS: i64 = 10_000;

impl Ddl<'_> {
    /// Executes all ADD COLUMN actions of a statement together, so that each table is rewritten at
    /// most once. `added` holds each column with its IF NOT EXISTS flag and its steps. Returns the
    /// columns' constraints, which the caller must add.
    pub(super) async fn add_columns<'a>(
        &mut self,
        table: Oid,
        added: &[(&'a ColumnDef, bool, Vec<Step>)],
        queue: &mut ValidationQueue,
    ) -> Result<Vec<&'a Constraint>> {
        let old = self.locked(table);
        if old.is_partition() {
            return Err(wrong_type("cannot add column to a partition"));
        }
        let (mut defined, mut constraints, mut inherited) = (Vec::<ColumnDef>::new(), Vec::new(), Vec::new());
        for (column, if_not_exists, steps) in added {
            let name = &column.name.name;
            let exists = old.columns.iter().any(|other| other.name == *name && !other.hidden);
            if exists && *if_not_exists {
                let message =
                    format!("column \"{name}\" of relation \"{}\" already exists, skipping", old.name);
                self.notice(SqlState::DUPLICATE_COLUMN, message);
                continue;
            }
            if exists || defined.iter().any(|other| other.name.name == *name) {
                return Err(duplicate_column(name, &old.name));
            }
            check_column_name(name)?;
            if column.identity.is_some() && steps.len() > 1 && !old.is_partitioned() {
                return Err(invalid("cannot recursively add identity column to table that has child tables"));
            }
            inherited.extend(steps[1..].iter().map(|step| (old.columns.len() + defined.len(), *step)));
            defined.push((*column).clone());
            constraints.extend(&column.constraints);
        }
        if defined.is_empty() {
            return Ok(constraints);
        }
        check_column_count(old.columns.len() + defined.len())?;
        let columns =
            self.bind(|binder| binder.bind_column_defs(&old.name, &old.columns, &defined, old.next_attnum))?;
        let (mut new, mut sequences) = ((*old).clone(), Vec::new());
        for column in &columns {
            let kind = column.ty.kind;
            if kind.element().unwrap_or(kind).oid() == table {
                let message = format!("composite type {} cannot be made a member of itself", old.name);
                return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
            }
            let sequence = self.push_column(&mut new, column).await?;
            sequences.extend(sequence.map(|sequence| (column.name.clone(), sequence)));
            let position = new.columns.len() - 1;
            self.push_declared_not_null(&mut new, position, column).await?;
        }
        let children = self.inherit_columns(&new, &inherited).await?;
        self.put_columns(&old, new, &sequences).await?;
        for child in children {
            self.put_columns(&self.locked(child.id), child, &sequences).await?;
        }
        // A child that had the column already may still lack the constraint.
        let new = self.locked(table);
        for (position, step) in inherited.iter().filter(|(_, step)| step.effect == Effect::Merge) {
            for child in [step.table].into_iter().chain(self.catalog().descendants(step.table)) {
                self.inherit_not_null(&new.columns[*position], child, queue).await?;
            }
        }
        Ok(constraints)
    }

    /// Returns the new descriptors of the descendants of `parent`. Each step comes with the
    /// position of its column in `parent`.
    async fn inherit_columns(
        &mut self,
        parent: &TableDesc,
        steps: &[(usize, Step)],
    ) -> Result<Vec<TableDesc>> {
        let (mut children, mut positions) = (Vec::new(), BTreeMap::new());
        for (column, step) in steps {
            let position = *positions.entry(step.table).or_insert_with(|| {
                children.push((*self.locked(step.table)).clone());
                children.len() - 1
            });
            let (child, column) = (&mut children[position], &parent.columns[*column]);
            self.inherit_column(child, column, step.effect)?;
            if step.effect != Effect::Merge {
                let position = child.columns.len() - 1;
                self.push_inherited_not_null(child, position, column).await?;
            }
        }
        for child in &mut children {
            check_column_count(child.columns.len())?;
            for position in self.locked(child.id).columns.len()..child.columns.len() {
                let number = |attnum: i16| child.matching_attnum(parent, attnum);
                let generated =
                    child.columns[position].generated.as_ref().map(|generated| generated.remap(&number));
                child.columns[position].generated = generated;
            }
        }
        Ok(children)
    }

    /// Stores a descriptor that has new columns at the end, and gives existing rows their values.
    ///
    /// `sequences` maps column names to newly created sequences that supply their values.
    /// Expressions cannot use those sequences yet.
    async fn put_columns(
        &mut self,
        old: &TableDesc,
        mut new: TableDesc,
        sequences: &[(String, Arc<TableDesc>)],
    ) -> Result<()> {
        if new.columns.len() > old.columns.len() {
            self.check_row_type_unused(old)?;
        }
        let mut values = RewriteValues::default();
        for (position, column) in new.columns.iter().enumerate().skip(old.columns.len()) {
            if let Some((_, sequence)) = sequences.iter().find(|(name, _)| *name == column.name) {
                values.fill_from_sequence(position, column.ty.kind, sequence.clone());
            }
        }
        // Compute generated columns after the columns that they use.
        let (generated, plain): (Vec<usize>, Vec<usize>) =
            (old.columns.len()..new.columns.len()).partition(|index| new.columns[*index].generated.is_some());
        for position in plain {
            if !sequences.iter().any(|(name, _)| *name == new.columns[position].name) {
                self.fill_column(&mut new, position, &mut values).await?;
            }
        }
        if !generated.is_empty() {
            self.bind(|binder| binder.bind_table_expressions(&new))?;
        }
        for position in generated.into_iter().filter(|position| !new.columns[*position].is_virtual()) {
            let expression = new.columns[position].generated.as_ref().and_then(|g| g.to_scalar(&new));
            values.compute(position, &expression.expect("the expression was bound above"))?;
        }
        if !values.is_empty() {
            self.rewrite(old, new, &values).await?;
            return Ok(());
        }
        if new.columns[old.columns.len()..].iter().any(|column| column.not_null && column.missing.is_none()) {
            // A NOT NULL column without a value is allowed only if the table is empty.
            self.build_indexes(old, &new, &[], &values).await?;
        }
        self.put(new).await?;
        Ok(())
    }

    /// Determines a new column's value in existing rows from its default. A non-volatile default is
    /// evaluated once and stored in the descriptor, which avoids a rewrite.
    async fn fill_column(
        &mut self,
        table: &mut TableDesc,
        position: usize,
        values: &mut RewriteValues,
    ) -> Result<()> {
        let value =
            self.bind(|binder| binder.with_planner(|planner| planner.default_value(table, position)))?;
        if !value.is_volatile() {
            match self.evaluate(&Program::compile(&value)?, &[]).await {
                Ok(value) => {
                    table.columns[position].missing = Some(value).filter(|value| !value.is_null());
                    return Ok(());
                }
                // The value may violate the column's domain, which is an error only if the table
                // has rows.
                Err(_) if table.columns[position].ty.domain().is_some() => {}
                Err(error) => return Err(error),
            }
        }
        values.compute(position, &value)
    }

    /// Executes all ALTER COLUMN … TYPE actions of a statement on one table, and queues the
    /// constraints on the columns for validation.
    pub(super) async fn change_types(
        &mut self,
        table: Oid,
        changes: &[(&Ident, &TypeName, Option<&ast::ObjectName>, Option<&Expr>)],
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let old = self.locked(table);
        let mut retypes = Vec::with_capacity(changes.len());
        for &(column, ty, collation, using) in changes {
            retypes.push(ColumnTypeChange {
                column: column_position(&old, &column.name)?,
                position: column.position,
                ty,
                collation,
                using,
            });
        }
        let BoundTypeChanges { table: mut new, values } =
            self.bind(|binder| binder.bind_type_changes(&old, &retypes))?;
        let attnums: Vec<i16> = retypes.iter().map(|change| old.columns[change.column].attnum).collect();
        self.check_retype_dependents(&old, &attnums)?;
        let keys = self.foreign_keys_on(&new, &attnums).await?;
        if values.is_empty() {
            self.put(new).await?;
            return Ok(());
        }
        new.stats = None;
        let mut converted = RewriteValues::default();
        for (column, value) in &values {
            converted.convert(*column, value)?;
        }
        let new = self.rewrite(&old, new, &converted).await?;
        for ColumnTypeChange { column, .. } in &retypes {
            if let Some(sequence) = self.identity_sequence(&new, *column).await? {
                let ty = Some(new.columns[*column].ty.kind);
                self.change_sequence(&sequence, ty, &ast::SequenceOptions::default()).await?;
            }
        }
        self.queue_constraints_on(&new, &attnums, &keys, queue).await
    }

    /// Returns the foreign keys from and to changed columns, each with its referencing table, and
    /// locks their tables. Fails if the types of a key no longer match.
    pub(super) async fn foreign_keys_on(
        &mut self,
        new: &TableDesc,
        attnums: &[i16],
    ) -> Result<Vec<(Oid, ForeignKeyDesc)>> {
        let uses_changed = |columns: &[i16]| columns.iter().any(|attnum| attnums.contains(attnum));
        let mut keys: Vec<(Oid, ForeignKeyDesc)> = Vec::new();
        for child in new.referenced_by.iter().chain([&new.id]) {
            let Some(child) = self.lock(*child).await? else { continue };
            let is_same_table = child.id == new.id;
            for key in &child.foreign_keys {
                let is_affected = is_same_table && uses_changed(&key.columns)
                    || key.table == new.id && uses_changed(&key.referenced);
                if !is_affected || keys.iter().any(|(_, other)| other.id == key.id) {
                    continue;
                }
                let parent = if key.table == new.id { None } else { self.lock(key.table).await? };
                let parent = parent.as_deref().unwrap_or(new);
                let columns = (if is_same_table { new } else { &*child }, key.columns.as_slice());
                self.check_key_types(&key.name, columns, (parent, &key.referenced))?;
                keys.push((child.id, key.clone()));
            }
        }
        Ok(keys)
    }

    /// Queues the validation of the CHECK constraints on changed columns, and of their `keys`.
    pub(super) async fn queue_constraints_on(
        &mut self,
        new: &TableDesc,
        attnums: &[i16],
        keys: &[(Oid, ForeignKeyDesc)],
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let uses_changed = |columns: &[i16]| columns.iter().any(|attnum| attnums.contains(attnum));
        for check in new.checks.iter().filter(|check| check.validated && uses_changed(&check.columns)) {
            queue.add_check(new.id, &check.name);
        }
        for (child, key) in keys.iter().filter(|(_, key)| key.parent.is_none()) {
            let clones = foreign_key_clones(&self.catalog(), *child, key.id);
            for (child, id) in [(*child, key.id)].into_iter().chain(clones) {
                let Some(child) = self.lock(child).await? else { continue };
                if child.foreign_keys.iter().any(|key| key.id == id && key.validated) {
                    queue.add_foreign_key(child.id, id);
                }
            }
        }
        Ok(())
    }

    /// Fails if a view, rule, trigger, policy or routine uses a column whose type is to change.
    fn check_retype_dependents(&self, table: &TableDesc, columns: &[i16]) -> Result<()> {
        let names = self.catalog_view();
        for (dependent, dependency) in names.catalog.dependencies() {
            let Part::Column(attnum) = dependency.referenced.part else { continue };
            if dependency.referenced.object != table.id || !columns.contains(&attnum) {
                continue;
            }
            let is_view =
                names.catalog.table(dependent.object).is_some_and(|dependent| dependent.view.is_some());
            let is_routine = names.catalog.routine(dependent.object).is_some();
            let (used, description) = match dependent.part {
                Part::Trigger(_) => ("in a trigger definition", names.describe(&dependent)),
                Part::Policy(_) => ("in a policy definition", names.describe(&dependent)),
                Part::Publication(_) => ("by a publication WHERE clause", names.describe(&dependent)),
                Part::Rule(_) => ("by a view or rule", names.describe(&dependent)),
                Part::Whole if is_routine => ("by a function or procedure", names.describe(&dependent)),
                Part::Whole if is_view => {
                    ("by a view or rule", format!("rule _RETURN on {}", names.describe(&dependent)))
                }
                _ => continue,
            };
            let column = table.position_of(attnum).map_or("", |index| &table.columns[index].name);
            let message = format!("cannot alter type of a column used {used}");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .detail(format!("{description} depends on column \"{column}\"")));
        }
        Ok(())
    }

    /// Executes DROP COLUMN. `children` holds the steps for the descendants.
    pub(super) async fn drop_column(
        &mut self,
        table: &TableDesc,
        name: &str,
        if_exists: bool,
        cascade: bool,
        children: &[Step],
    ) -> Result<()> {
        let position = match column_position(table, name) {
            Ok(position) => position,
            Err(_) if if_exists => {
                let message =
                    format!("column \"{name}\" of relation \"{}\" does not exist, skipping", table.name);
                self.notice(SqlState::SUCCESS, message);
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let mut dropped =
            vec![ObjectRef { object: table.id, part: Part::Column(table.columns[position].attnum) }];
        for step in children {
            let child = self.locked(step.table);
            let position = column_position(&child, name)?;
            if let Effect::Keep(inherited) = step.effect {
                let mut child = (*child).clone();
                set_inherited(&mut child.columns[position], inherited);
                self.put(child).await?;
            } else {
                dropped
                    .push(ObjectRef { object: child.id, part: Part::Column(child.columns[position].attnum) });
            }
        }
        self.drop_objects(&dropped, cascade).await
    }

    /// Executes SET DEFAULT or DROP DEFAULT.
    pub(crate) async fn set_default(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        default: Option<&Expr>,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let found = &table.columns[position];
        let special = [
            (found.identity.is_some(), "an identity", default.is_none().then_some("DROP IDENTITY")),
            (found.is_virtual() && default.is_none(), "a generated", None),
            (
                found.generated.is_some(),
                "a generated",
                Some(if default.is_none() { "DROP EXPRESSION" } else { "SET EXPRESSION" }),
            ),
        ];
        if let Some((_, description, other)) = special.into_iter().find(|(is_it, ..)| *is_it) {
            let message =
                format!("column \"{}\" of relation \"{}\" is {description} column", column.name, table.name);
            let error = SqlError::new(SqlState::SYNTAX_ERROR, message);
            return Err(match other {
                Some(other) => error.hint(format!("Use ALTER TABLE ... ALTER COLUMN ... {other} instead.")),
                None => error,
            });
        }
        let default = match default {
            Some(expr) => self.bind(|binder| binder.define_default(column, found.ty, expr))?,
            None => None,
        };
        let mut changed = table.clone();
        changed.columns[position].default = default;
        self.put(changed).await?;
        Ok(())
    }

    /// Executes SET STATISTICS, SET STORAGE, SET COMPRESSION, SET (…) or RESET (…).
    pub(crate) async fn set_column_storage(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        storage: &ast::ColumnStorage,
    ) -> Result<()> {
        let mut new = table.clone();
        let column = &mut new.columns[column_position(table, &column.name)?];
        let retained = &mut column.storage;
        match storage {
            ast::ColumnStorage::Statistics(target) => {
                if *target < -1 {
                    let message = format!("statistics target {target} is too low");
                    return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
                }
                if *target > MAX_STATISTICS {
                    let message = format!("lowering statistics target to {MAX_STATISTICS}");
                    self.notice(SqlState(*b"01000"), message);
                }
                retained.statistics =
                    u32::try_from(*target).ok().map(|target| target.min(MAX_STATISTICS as u32) as i32);
            }
            ast::ColumnStorage::Storage(name) if name.eq_ignore_ascii_case("default") => {
                retained.storage = None
            }
            ast::ColumnStorage::Storage(name) => retained.storage = Some(parse_storage(name, column.ty)?),
            ast::ColumnStorage::Compression(name) => {
                retained.compression = parse_compression(name, column.ty)?;
            }
            ast::ColumnStorage::Set(options) => {
                retained.options = apply_set(OptionTarget::Column, &retained.options, options)?
            }
            ast::ColumnStorage::Reset(names) => retained.options = apply_reset(&retained.options, names),
        }
        self.put(new).await?;
        Ok(())
    }
}

/// Parses a storage mode into its `attstorage` letter.
fn parse_storage(name: &str, ty: Type) -> Result<u8> {
    let storage = match name.to_ascii_lowercase().as_str() {
        "plain" => b'p',
        "external" => b'e',
        "extended" => b'x',
        "main" => b'm',
        _ => {
            let message = format!("invalid storage type \"{name}\"");
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        }
    };
    if storage != b'p' && is_always_plain(ty.kind) {
        let message = format!("column data type {} can only have storage PLAIN", Type::new(ty.kind));
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    Ok(storage)
}

/// Parses a compression method into its `attcompression` letter. `None` means the default.
fn parse_compression(name: &str, ty: Type) -> Result<Option<u8>> {
    if name == "default" {
        return Ok(None);
    }
    if is_always_plain(ty.kind) {
        let message = format!("column data type {} does not support compression", Type::new(ty.kind));
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    match name {
        "pglz" => Ok(Some(b'p')),
        "lz4" => Ok(Some(b'l')),
        _ => {
            let message = format!("invalid compression method \"{name}\"");
            Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
        }
    }
}

fn is_always_plain(kind: TypeKind) -> bool {
    default_storage(kind) == b'p'
}

/// Removes a column from the descriptor, and adjusts the column positions in indexes and in the
/// partition key.
pub(crate) fn remove_column(table: &mut TableDesc, position: usize) {
    table.columns.remove(position);
    let moved = |other: usize| if other > position { other - 1 } else { other };
    table.indexes.iter_mut().for_each(|index| index.map_columns(moved));
    for part in table.partition_key.iter_mut().flat_map(|key| &mut key.columns) {
        if let IndexKey::Column(other) = &mut part.key {
            *other = moved(*other);
        }
    }
    // Statistics are indexed by column position.
    table.stats = None;
}

/// Returns the position of the column with this name. Fails if there is none.
pub fn column_position(table: &TableDesc, name: &str) -> Result<usize> {
    table
        .columns
        .iter()
        .position(|c| c.name == name && !c.hidden)
        .ok_or_else(|| undefined_column(name, &table.name))
}

pub(crate) fn undefined_column(name: &str, table: &str) -> SqlError {
    SqlError::new(
        SqlState::UNDEFINED_COLUMN,
        format!("column \"{name}\" of relation \"{table}\" does not exist"),
    )
}

pub(crate) fn duplicate_column(name: &str, table: &str) -> SqlError {
    SqlError::new(
        SqlState::DUPLICATE_COLUMN,
        format!("column \"{name}\" of relation \"{table}\" already exists"),
    )
}
