//! Merges the columns and constraints of parent tables into a new table, for INHERITS and PARTITION
//! OF. Compare `MergeAttributes` in PostgreSQL's `tablecmds.c`.

use std::sync::Arc;

use cairn_sql_catalog::tree::{Definition, remap_columns};
use cairn_sql_catalog::{ColumnDesc, DescriptorKind, Inherited, RowExpression, TableDesc};
use cairn_sql_parser::ast::{ColumnDef, CreateTable, ObjectName};
use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::like::{CopiedDefs, copy_index, with_type};
use crate::bind::statement::to_column_desc;
use crate::bind::{Binder, without_position};
use crate::plan::{NewCheck, NewColumn};

/// PostgreSQL's invalid_column_definition.
const INVALID_COLUMN: SqlState = SqlState(*b"42611");

/// The columns and constraints that a new table inherits.
#[derive(Default)]
pub(crate) struct InheritedDefs {
    /// The parents, in declaration order.
    pub parents: Vec<Arc<TableDesc>>,
    /// Notices for the client.
    pub notices: Vec<SqlError>,
    columns: Vec<NewColumn>,
    checks: Vec<NewCheck>,
    /// Columns whose parents have conflicting defaults.
    conflicting_defaults: Vec<String>,
    is_partition: bool,
}

impl InheritedDefs {
    /// Creates an empty set. [`Binder::find_parents`] fills it.
    pub fn new(table: &CreateTable) -> InheritedDefs {
        InheritedDefs { is_partition: table.partition_of.is_some(), ..InheritedDefs::default() }
    }

    fn notice(&mut self, message: String) -> &mut SqlError {
        self.notices.push(SqlError::new(SqlState::SUCCESS, message));
        self.notices.last_mut().expect("just pushed")
    }

    /// Maps the attribute number of a parent's column to its number in the new table.
    fn child_attnum(&self, parent: &TableDesc, attnum: i16) -> Option<i16> {
        let name = &parent.columns[parent.position_of(attnum)?].name;
        let index = self.columns.iter().position(|column| column.name == *name)?;
        Some(index as i16 + 1)
    }

    /// Adds the parent's types to the column definitions of a partition, which list only options.
    pub fn with_parent_types(&self, written: &[ColumnDef]) -> Result<Vec<ColumnDef>> {
        let mut typed: Vec<ColumnDef> = Vec::with_capacity(written.len());
        for column in written {
            let name = &column.name.name;
            let Some(own) = self.columns.iter().find(|own| own.name == *name) else {
                let message = format!("column \"{name}\" does not exist");
                return Err(SqlError::new(SqlState::UNDEFINED_COLUMN, message));
            };
            if typed.iter().any(|other| other.name.name == *name) {
                let message = format!("column \"{name}\" specified more than once");
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
            }
            typed.push(with_type(column.clone(), own.ty));
        }
        Ok(typed)
    }

    /// Merges a locally defined column into the inherited column with the same name.
    fn merge_column(
        &mut self,
        inherited: &mut NewColumn,
        own: NewColumn,
        written: Option<&ColumnDef>,
    ) -> Result<()> {
        let name = &own.name;
        let is_generated = written.is_some_and(|written| written.generated.is_some());
        let has_default = own.default.is_some() || written.is_some_and(|written| written.default.is_some());
        if is_generated && inherited.generated.is_none() {
            let message = format!("child column \"{name}\" specifies generation expression");
            return Err(SqlError::new(INVALID_COLUMN, message)
                .hint("A child table column cannot be generated unless its parent column is."));
        }
        if let Some(parent) = &inherited.generated {
            let reject = |message: String| Err(SqlError::new(INVALID_COLUMN, message));
            let generation = written.and_then(|written| written.generated.as_ref());
            if generation.is_some_and(|own| own.is_virtual != parent.is_virtual) {
                return Err(different_generation_kind(INVALID_COLUMN, name, parent.is_virtual));
            }
            if own.identity.is_some() {
                return reject(format!(
                    "column \"{name}\" inherits from generated column but specifies identity"
                ));
            }
            if has_default || own.sequence.is_some() {
                return reject(format!(
                    "column \"{name}\" inherits from generated column but specifies default"
                ));
            }
        }
        if has_default || is_generated || own.sequence.is_some() {
            self.conflicting_defaults.retain(|other| other != name);
            inherited.default = own.default;
        }
        if own.sequence.is_some() {
            (inherited.sequence, inherited.identity) = (own.sequence, own.identity);
        }
        inherited.not_null = own.not_null;
        inherited.inherited.inherited_only = self.is_partition;
        Ok(())
    }

    /// Returns the table's CHECK constraints: the inherited ones merged with `own`.
    pub fn merge_checks(&mut self, table: &str, own: Vec<NewCheck>) -> Result<Vec<NewCheck>> {
        let mut checks = std::mem::take(&mut self.checks);
        let inherited = checks.len();
        for check in own {
            let same = checks[..inherited].iter_mut().find(|other| other.name == check.name);
            let Some(other) = same else {
                checks.push(check);
                continue;
            };
            let name = check.name.unwrap_or_default();
            if !Definition::is_same(&other.condition, &check.condition) {
                let message = format!("constraint \"{name}\" for relation \"{table}\" already exists");
                return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
            }
            if check.no_inherit {
                let message = format!(
                    "constraint \"{name}\" conflicts with inherited constraint on relation \"{table}\""
                );
                return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
            }
            if check.not_enforced && !other.not_enforced {
                let message = format!(
                    "constraint \"{name}\" conflicts with NOT ENFORCED constraint on relation \"{table}\""
                );
                return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
            }
            (other.not_enforced, other.validated) = (check.not_enforced, check.validated);
            other.inherited.inherited_only = self.is_partition;
            self.notice(format!("merging constraint \"{name}\" with inherited definition"));
        }
        Ok(checks)
    }
}

impl Binder<'_> {
    /// Resolves the parents of a new table and collects their columns and constraints.
    pub(crate) fn find_parents(&self, table: &CreateTable, defs: &mut InheritedDefs) -> Result<()> {
        if table.partitioned.is_some() && !table.inherits.is_empty() {
            let message = "cannot create partitioned table as inheritance child";
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        }
        for name in table.inherits.iter().chain(table.partition_of.iter().map(|(name, _)| name)) {
            let parent = self.resolve_parent(table, name)?;
            if defs.parents.iter().any(|other| other.id == parent.id) {
                let message = format!("relation \"{}\" would be inherited from more than once", parent.name);
                return Err(SqlError::new(SqlState::DUPLICATE_TABLE, message));
            }
            self.inherit_from(defs, &parent)?;
            defs.parents.push(parent);
        }
        Ok(())
    }

    /// Looks up a parent and checks that the new table may inherit from it.
    fn resolve_parent(&self, table: &CreateTable, name: &ObjectName) -> Result<Arc<TableDesc>> {
        let Some(parent) = self.find_usable_table(name)? else {
            return Err(without_position(self.undefined_relation(name)));
        };
        let (name, is_partition) = (&parent.name, table.partition_of.is_some());
        if is_partition && !parent.is_partitioned() {
            return Err(not_partitioned(name));
        }
        let is_temporary = table.temporary || table.name.schema.as_deref() == Some("pg_temp");
        let message = match (parent.is_temporary(), is_temporary) {
            _ if parent.kind != DescriptorKind::Table => {
                format!("inherited relation \"{name}\" is not a table or foreign table")
            }
            _ if !is_partition && parent.is_partitioned() => {
                format!("cannot inherit from partitioned table \"{name}\"")
            }
            _ if !is_partition && parent.is_partition() => {
                format!("cannot inherit from partition \"{name}\"")
            }
            (true, false) if is_partition => {
                format!("cannot create a permanent relation as partition of temporary relation \"{name}\"")
            }
            (true, false) => format!("cannot inherit from temporary relation \"{name}\""),
            (false, true) if is_partition => {
                format!("cannot create a temporary relation as partition of permanent relation \"{name}\"")
            }
            _ => return Ok(parent),
        };
        Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message))
    }

    /// Adds the columns and constraints of one parent.
    fn inherit_from(&self, defs: &mut InheritedDefs, parent: &TableDesc) -> Result<()> {
        let shown = || parent.columns.iter().filter(|column| !column.hidden);
        for column in shown() {
            let name = &column.name;
            let not_null = column.inheritable_not_null().map(|constraint| constraint.name.clone());
            // The default of an identity column is not inherited, because the sequence belongs to
            // that column.
            let default = column.default.clone().filter(|_| column.identity.is_none());
            let Some(index) = defs.columns.iter().position(|own| own.name == *name) else {
                defs.columns.push(NewColumn {
                    inherited_not_null: not_null,
                    default,
                    inherited: Inherited::ONCE,
                    ..NewColumn::new(name.clone(), column.ty)
                });
                continue;
            };
            defs.notice(format!("merging multiple inherited definitions of column \"{name}\""));
            let own = &mut defs.columns[index];
            let mismatch = |message: String| SqlError::new(SqlState::DATATYPE_MISMATCH, message);
            if own.ty != column.ty {
                let detail = format!("{} versus {}", self.format_type(own.ty), self.format_type(column.ty));
                return Err(
                    mismatch(format!("inherited column \"{name}\" has a type conflict")).detail(detail)
                );
            }
            self.check_same_collation(&format!("inherited column \"{name}\""), [own.ty, column.ty])?;
            let kind = |generated: &Option<RowExpression>| generated.as_ref().map(|own| own.is_virtual);
            if kind(&own.generated) != kind(&column.generated) {
                return Err(mismatch(format!("inherited column \"{name}\" has a generation conflict")));
            }
            own.inherited_not_null = own.inherited_not_null.take().or(not_null);
            own.inherited.parents += 1;
            match (&own.default, default) {
                (None, default) => own.default = default,
                (Some(own), Some(other)) if !Definition::is_same(own, &other) => {
                    defs.conflicting_defaults.push(name.clone())
                }
                _ => {}
            }
        }
        // All of this parent's columns have positions now, so expressions can be renumbered.
        for column in shown() {
            let Some(generated) = &column.generated else { continue };
            let generated = generated.remap(&|attnum| defs.child_attnum(parent, attnum));
            let own = defs.columns.iter_mut().find(|own| own.name == column.name);
            let own = &mut own.expect("the column was added above").generated;
            let conflicts = own.as_ref().is_some_and(|own| *own != generated);
            *own = Some(generated);
            defs.conflicting_defaults.extend(conflicts.then(|| column.name.clone()));
        }
        for check in parent.checks.iter().filter(|check| !check.no_inherit) {
            let new = NewCheck::inherited(check, parent, &|attnum| defs.child_attnum(parent, attnum));
            match defs.checks.iter_mut().find(|other| other.name == new.name) {
                None => defs.checks.push(new),
                Some(other) if Definition::is_same(&other.condition, &new.condition) => {
                    other.inherited.parents += 1;
                    other.not_enforced &= new.not_enforced;
                    other.validated |= new.validated;
                }
                Some(_) => {
                    let message = format!(
                        "check constraint name \"{}\" appears multiple times but with different expressions",
                        check.name
                    );
                    return Err(SqlError::new(SqlState::DUPLICATE_OBJECT, message));
                }
            }
        }
        Ok(())
    }

    /// Returns the columns of a table with parents: the inherited columns, followed by its own.
    /// `written` holds the column definitions from the statement, which carry the generation
    /// expressions.
    pub(crate) fn merge_inherited_columns(
        &mut self,
        defs: &mut InheritedDefs,
        table: &CreateTable,
        own: Vec<NewColumn>,
        written: &[ColumnDef],
        copied: &mut CopiedDefs,
    ) -> Result<Vec<NewColumn>> {
        let mut columns = std::mem::take(&mut defs.columns);
        let inherited = columns.len();
        let mut indexes = Vec::with_capacity(own.len());
        for (n, column) in own.into_iter().enumerate() {
            let name = column.name.clone();
            let Some(place) = columns[..inherited].iter().position(|other| other.name == name) else {
                indexes.push(columns.len());
                columns.push(column);
                continue;
            };
            indexes.push(place);
            if !defs.is_partition {
                let same_position = place == n;
                let verb = if same_position { "merging" } else { "moving and merging" };
                let notice = defs.notice(format!("{verb} column \"{name}\" with inherited definition"));
                if !same_position {
                    let detail = "User-specified column moved to the position of the inherited column.";
                    notice.fields_mut().detail = Some(detail.to_owned());
                }
                let other = &columns[place];
                if column.ty != other.ty {
                    let message = format!("column \"{name}\" has a type conflict");
                    let detail =
                        format!("{} versus {}", self.format_type(other.ty), self.format_type(column.ty));
                    return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).detail(detail));
                }
                self.check_same_collation(&format!("column \"{name}\""), [other.ty, column.ty])?;
            }
            let definition = written.iter().find(|definition| definition.name.name == name);
            defs.merge_column(&mut columns[place], column, definition)?;
        }
        if let Some(name) = defs.conflicting_defaults.first() {
            let is_generated =
                columns.iter().any(|column| column.name == *name && column.generated.is_some());
            let (plural, singular) = match is_generated {
                true => ("generation expressions", "generation expression"),
                false => ("default values", "default"),
            };
            return Err(SqlError::new(
                INVALID_COLUMN,
                format!("column \"{name}\" inherits conflicting {plural}"),
            )
            .hint(format!("To resolve the conflict, specify a {singular} explicitly.")));
        }
        // Expressions copied by LIKE use attribute numbers that count only the table's own columns.
        let number = |attnum: i16| {
            let place = usize::try_from(attnum).ok()?.checked_sub(1)?;
            indexes.get(place).map(|place| *place as i16 + 1)
        };
        for column in &mut columns[inherited..] {
            column.generated = column.generated.as_ref().map(|generated| generated.remap(&number));
        }
        for check in &mut copied.checks {
            check.condition = remap_columns(&check.condition, &number);
            check.columns.iter_mut().for_each(|(attnum, _)| *attnum = number(*attnum).unwrap_or(*attnum));
        }
        self.bind_generated_columns(&mut columns, &table.name.name, written)?;
        if let [parent] = defs.parents.as_slice()
            && defs.is_partition
        {
            for index in &parent.indexes {
                copy_index(parent, index, table.name.position, copied);
            }
        }
        Ok(columns)
    }

    /// Binds the generation expressions, once all columns are known.
    fn bind_generated_columns(
        &mut self,
        columns: &mut [NewColumn],
        table: &str,
        written: &[ColumnDef],
    ) -> Result<()> {
        let all: Vec<ColumnDesc> =
            columns.iter().zip(1..).map(|(column, n)| to_column_desc(column, n)).collect();
        let definition = |column: &ColumnDesc| {
            written
                .iter()
                .find(|other| other.name.name == column.name)
                .and_then(|other| other.generated.as_ref())
        };
        let is_generated = |at: &usize| all[*at].generated.is_some() || definition(&all[*at]).is_some();
        let generated: Vec<usize> = (0..all.len()).filter(is_generated).collect();
        for (position, column) in columns.iter_mut().enumerate() {
            if let Some(expr) = definition(&all[position]) {
                column.generated = Some(self.bind_generation_expr(expr, table, &all, position, &generated)?);
            }
        }
        Ok(())
    }
}

/// Builds the error for a table that must be partitioned but is not.
pub fn not_partitioned(table: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, format!("\"{table}\" is not partitioned"))
}

/// Builds the error for a generated column that is virtual in only one of a parent and its child.
pub fn different_generation_kind(state: SqlState, column: &str, is_virtual_in_parent: bool) -> SqlError {
    let (parent, child) = if is_virtual_in_parent { ("VIRTUAL", "STORED") } else { ("STORED", "VIRTUAL") };
    SqlError::new(state, format!("column \"{column}\" inherits from generated column of different kind"))
        .detail(format!("Parent column is {parent}, child column is {child}."))
}
