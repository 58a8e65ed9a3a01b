//! Columns of tables that are there: new ones, other types, and what ALTER COLUMN changes besides.

use std::sync::Arc;

use super::Ddl;
use super::rewrite::NewValues;
use super::table::check_count;
use crate::ast::{self, ColumnDef, Constraint, Expr, Ident, TypeName};
use crate::bind::{Retype, Retyped, check_column_name};
use crate::catalog::dependency::{ObjectRef, Part};
use crate::catalog::storage_option::{Storage, changed, without};
use crate::catalog::{ForeignKeyDesc, IndexKey, TableDesc};
use crate::expr::Program;
use crate::system::natural_storage;
use crate::types::{Oid, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

/// Most of what SET STATISTICS takes.
const MAX_STATISTICS: i64 = 10_000;

impl Ddl<'_> {
    /// ADD COLUMN, of one or more at once, so that rows are written anew once at most. Returns their constraints, which are
    /// still to be added.
    pub(super) async fn add_columns<'a>(
        &mut self,
        table: Oid,
        added: &[(&'a ColumnDef, bool)],
    ) -> Result<Vec<&'a Constraint>> {
        let old = self.locked(table);
        if old.of.is_some() {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "cannot add column to typed table"));
        }
        let (mut defined, mut constraints) = (Vec::<ColumnDef>::new(), Vec::new());
        for (column, if_not_exists) in added {
            let name = &column.name.name;
            let is_there = old.columns.iter().any(|other| other.name == *name);
            if is_there && *if_not_exists {
                let message =
                    format!("column \"{name}\" of relation \"{}\" already exists, skipping", old.name);
                self.notice(SqlState::DUPLICATE_COLUMN, message);
                continue;
            }
            if is_there || defined.iter().any(|other| other.name.name == *name) {
                return Err(duplicate_column(name, &old.name));
            }
            check_column_name(name)?;
            defined.push((*column).clone());
            constraints.extend(&column.constraints);
        }
        if defined.is_empty() {
            return Ok(constraints);
        }
        check_count(old.columns.len() + defined.len())?;
        let columns =
            self.bind(|binder| binder.new_columns(&old.name, &old.columns, &defined, old.next_attnum))?;
        let (mut new, mut drawn) = ((*old).clone(), Vec::new());
        for column in &columns {
            let kind = column.ty.kind;
            if kind.element().unwrap_or(kind).oid() == table {
                let message = format!("composite type {} cannot be made a member of itself", old.name);
                return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
            }
            let sequence = self.push_column(&mut new, column).await?;
            drawn.extend(sequence.map(|sequence| (column.name.clone(), sequence)));
        }
        self.put_columns(&old, new, &drawn).await?;
        let names: Vec<String> = columns.into_iter().map(|column| column.name).collect();
        self.spread_columns(table, &names, &drawn).await?;
        Ok(constraints)
    }

    /// Stores a table with new columns, the last ones, which every row gets. `drawn`: those that get values of sequences that
    /// expressions do not know yet.
    pub(super) async fn put_columns(
        &mut self,
        old: &TableDesc,
        mut new: TableDesc,
        drawn: &[(String, Arc<TableDesc>)],
    ) -> Result<()> {
        if new.columns.len() > old.columns.len() {
            self.check_copies(old)?;
        }
        let mut values = NewValues::default();
        for (position, column) in new.columns.iter().enumerate().skip(old.columns.len()) {
            if let Some((_, sequence)) = drawn.iter().find(|(name, _)| *name == column.name) {
                values.draw(position, column.ty.kind, sequence.clone());
            }
        }
        // What is generated comes behind what it is generated from.
        let (generated, plain): (Vec<usize>, Vec<usize>) =
            (old.columns.len()..new.columns.len()).partition(|at| new.columns[*at].generated.is_some());
        for position in plain {
            if !drawn.iter().any(|(name, _)| *name == new.columns[position].name) {
                self.fill_column(&mut new, position, &mut values).await?;
            }
        }
        if !generated.is_empty() {
            self.bind(|binder| binder.bind_expressions(&new))?;
        }
        for position in generated {
            let expression = new.columns[position].generated.as_ref().and_then(|g| g.over(&new));
            values.compute(position, &expression.expect("it was bound"))?;
        }
        if !values.is_empty() {
            self.rewrite(old, new, &values).await?;
            return Ok(());
        }
        if new.columns[old.columns.len()..].iter().any(|column| column.not_null && column.missing.is_none()) {
            // There must be no rows.
            self.build(old, &new, &[], &values).await?;
        }
        self.put(new).await?;
        Ok(())
    }

    /// What rows get in a new column by its default: the same value all, if that is one for all.
    async fn fill_column(
        &mut self,
        table: &mut TableDesc,
        position: usize,
        values: &mut NewValues,
    ) -> Result<()> {
        let value = self.bind(|binder| binder.default_value(table, position))?;
        if !value.is_volatile() {
            match self.evaluate(&Program::compile(&value)?, &[]).await {
                Ok(value) => {
                    table.columns[position].missing = Some(value).filter(|value| !value.is_null());
                    return Ok(());
                }
                // Its domain may refuse it, which matters where there are rows.
                Err(_) if table.columns[position].domain.is_some() => {}
                Err(error) => return Err(error),
            }
        }
        values.compute(position, &value)
    }

    /// ALTER COLUMN … TYPE, of one or more at once.
    pub(super) async fn change_types(
        &mut self,
        table: Oid,
        changes: &[(&Ident, &TypeName, Option<&str>, Option<&Expr>)],
    ) -> Result<()> {
        let old = self.locked(table);
        let mut retypes = Vec::with_capacity(changes.len());
        for &(column, ty, collation, using) in changes {
            retypes.push(Retype { column: column_position(&old, &column.name)?, ty, collation, using });
        }
        let Retyped { table: mut new, values } = self.bind(|binder| binder.retyped(&old, &retypes))?;
        let attnums: Vec<i16> = retypes.iter().map(|change| old.columns[change.column].attnum).collect();
        self.check_users(&old, &attnums)?;
        let is_over = |columns: &[i16]| columns.iter().any(|attnum| attnums.contains(attnum));
        // Foreign keys from and to the columns, with their tables.
        let mut keys: Vec<(Oid, ForeignKeyDesc)> = Vec::new();
        for child in new.referenced_by.iter().chain([&new.id]) {
            let Some(child) = self.lock(*child).await? else { continue };
            let is_own = child.id == new.id;
            for key in &child.foreign_keys {
                let is_touched =
                    is_own && is_over(&key.columns) || key.table == new.id && is_over(&key.referenced);
                if !is_touched || keys.iter().any(|(_, other)| other.id == key.id) {
                    continue;
                }
                let parent = if key.table == new.id { None } else { self.lock(key.table).await? };
                let parent = parent.as_deref().unwrap_or(&new);
                let columns = (if is_own { &new } else { &*child }, key.columns.as_slice());
                self.check_key_types(&key.name, columns, (parent, &key.referenced))?;
                keys.push((child.id, key.clone()));
            }
        }
        if values.is_empty() {
            self.put(new).await?;
            return Ok(());
        }
        new.stats = None;
        let mut converted = NewValues::default();
        for (column, value) in &values {
            converted.convert(*column, value)?;
        }
        let new = self.rewrite(&old, new, &converted).await?;
        for check in new.checks.iter().filter(|check| check.validated && is_over(&check.columns)) {
            self.check_rows(&new, &check.name).await?;
        }
        for (child, key) in keys.into_iter().filter(|(_, key)| key.validated) {
            self.check_references(&self.locked(child), key.id).await?;
        }
        for Retype { column, .. } in &retypes {
            if let Some(sequence) = self.identity_sequence(&new, *column).await? {
                let ty = Some(new.columns[*column].ty.kind);
                self.change_sequence(&sequence, ty, &ast::SequenceOptions::default()).await?;
            }
        }
        Ok(())
    }

    /// Fails where what cannot follow uses columns that are to get another type.
    fn check_users(&self, table: &TableDesc, columns: &[i16]) -> Result<()> {
        let names = self.names();
        for (user, needed) in names.catalog.dependencies() {
            let Part::Column(attnum) = needed.on.part else { continue };
            if needed.on.object != table.id || !columns.contains(&attnum) {
                continue;
            }
            let is_view = names.catalog.get(user.object).is_some_and(|user| user.view.is_some());
            let is_routine = names.catalog.get(user.object).is_some_and(|user| user.routine.is_some());
            let (used, what) = match user.part {
                Part::Trigger(_) => ("in a trigger definition", names.describe(&user)),
                Part::Policy(_) => ("in a policy definition", names.describe(&user)),
                Part::Rule(_) => ("by a view or rule", names.describe(&user)),
                Part::Whole if is_routine => ("by a function or procedure", names.describe(&user)),
                Part::Whole if is_view => {
                    ("by a view or rule", format!("rule _RETURN on {}", names.describe(&user)))
                }
                _ => continue,
            };
            let column = table.position_of(attnum).map_or("", |at| &table.columns[at].name);
            let message = format!("cannot alter type of a column used {used}");
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                .detail(format!("{what} depends on column \"{column}\"")));
        }
        Ok(())
    }

    /// DROP COLUMN.
    pub(super) async fn drop_column(
        &mut self,
        table: &TableDesc,
        name: &str,
        if_exists: bool,
        (cascade, only): (bool, bool),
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
        let found = |child: &TableDesc| {
            let inherited = child.columns[column_position(child, name).ok()?].inherited;
            Some(inherited).filter(|inherited| inherited.is_inherited())
        };
        let (losing, kept) = self.heirs(table.id, only, &found);
        for (child, inherited) in kept {
            let mut child = (*self.locked(child)).clone();
            let position = column_position(&child, name)?;
            child.columns[position].inherited = inherited;
            self.put(child).await?;
        }
        let mut gone =
            vec![ObjectRef { object: table.id, part: Part::Column(table.columns[position].attnum) }];
        for object in losing {
            let child = self.locked(object);
            let attnum = child.columns[column_position(&child, name)?].attnum;
            gone.push(ObjectRef { object, part: Part::Column(attnum) });
        }
        self.drop_objects(&gone, cascade).await
    }

    /// SET and DROP DEFAULT.
    pub(super) async fn set_default(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        default: Option<&Expr>,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let found = &table.columns[position];
        let special = [
            (found.identity.is_some(), "an identity", "IDENTITY"),
            (found.generated.is_some(), "a generated", "EXPRESSION"),
        ];
        if let Some((_, what, drop)) = special.into_iter().find(|(is_it, ..)| *is_it) {
            let message =
                format!("column \"{}\" of relation \"{}\" is {what} column", column.name, table.name);
            let error = SqlError::new(SqlState::SYNTAX_ERROR, message);
            let hint = format!("Use ALTER TABLE ... ALTER COLUMN ... DROP {drop} instead.");
            return Err(if default.is_none() { error.hint(hint) } else { error });
        }
        let default = match default {
            Some(expr) => self.bind(|binder| binder.default_text(column, found.ty, expr))?,
            None => None,
        };
        let mut changed = table.clone();
        changed.columns[position].default = default;
        self.put(changed).await?;
        Ok(())
    }

    /// SET and DROP NOT NULL.
    pub(super) async fn set_not_null(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        not_null: bool,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        if !not_null && table.columns[position].identity.is_some() {
            let message =
                format!("column \"{}\" of relation \"{}\" is an identity column", column.name, table.name);
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
        let mut keys = table.indexes.iter().filter(|index| index.primary_key);
        if !not_null && keys.any(|key| key.positions().any(|column| column == position)) {
            let message = format!("column \"{}\" is in a primary key", column.name);
            return Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message));
        }
        let mut changed = table.clone();
        changed.columns[position].not_null = not_null;
        if not_null && !table.columns[position].not_null {
            // Looks at every row without building anything.
            self.build(table, &changed, &[], &NewValues::default()).await?;
        }
        self.put(changed).await?;
        Ok(())
    }

    /// DROP EXPRESSION.
    pub(super) async fn drop_expression(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        if_exists: bool,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let mut changed = table.clone();
        if changed.columns[position].generated.take().is_none() {
            let (name, table) = (&column.name, &table.name);
            let message =
                format!("column \"{name}\" of relation \"{table}\" is not a stored generated column");
            if !if_exists {
                return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
            }
            self.notice(SqlState::SUCCESS, format!("{message}, skipping"));
            return Ok(());
        }
        self.put(changed).await?;
        Ok(())
    }

    /// SET STATISTICS, STORAGE, COMPRESSION and (…).
    pub(super) async fn set_column_storage(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        storage: &ast::ColumnStorage,
    ) -> Result<()> {
        let mut new = table.clone();
        let column = &mut new.columns[column_position(table, &column.name)?];
        let kept = &mut column.storage;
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
                kept.statistics =
                    u32::try_from(*target).ok().map(|target| target.min(MAX_STATISTICS as u32) as i32);
            }
            ast::ColumnStorage::Storage(name) => kept.storage = Some(storage_named(name, column.ty)?),
            ast::ColumnStorage::Compression(name) => {
                kept.compression = compression_named(name, column.ty)?;
            }
            ast::ColumnStorage::Set(options) => {
                kept.options = changed(Storage::Column, &kept.options, options)?
            }
            ast::ColumnStorage::Reset(names) => kept.options = without(&kept.options, names),
        }
        self.put(new).await?;
        Ok(())
    }
}

/// `attstorage` of a name.
fn storage_named(name: &str, ty: Type) -> Result<u8> {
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

/// `attcompression` of a name; `None`: the default.
fn compression_named(name: &str, ty: Type) -> Result<Option<u8>> {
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
    natural_storage(kind) == b'p'
}

/// Takes a column out of the list; indexes' positions behind it move.
pub(super) fn remove_column(table: &mut TableDesc, position: usize) {
    table.columns.remove(position);
    let moved = |other: usize| if other > position { other - 1 } else { other };
    table.indexes.iter_mut().for_each(|index| index.map_columns(moved));
    for part in table.partitioned.iter_mut().flat_map(|key| &mut key.columns) {
        if let IndexKey::Column(other) = &mut part.key {
            *other = moved(*other);
        }
    }
    // Statistics go by position.
    table.stats = None;
}

/// Where a table has the column of this name.
pub fn column_position(table: &TableDesc, name: &str) -> Result<usize> {
    table.columns.iter().position(|c| c.name == name && !c.hidden).ok_or_else(|| {
        SqlError::new(
            SqlState::UNDEFINED_COLUMN,
            format!("column \"{name}\" of relation \"{}\" does not exist", table.name),
        )
    })
}

pub(super) fn duplicate_column(name: &str, table: &str) -> SqlError {
    SqlError::new(
        SqlState::DUPLICATE_COLUMN,
        format!("column \"{name}\" of relation \"{table}\" already exists"),
    )
}
