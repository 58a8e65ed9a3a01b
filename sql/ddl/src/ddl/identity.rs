//! Sequences that belong to columns: those of SERIAL, and of identity columns, which are nothing without them.

use std::sync::Arc;

use super::column::column_position;
use super::sequence::{described, type_of};
use super::{Ddl, exists};
use crate::ast::{Ident, IdentityDef, SequenceOptions};
use crate::bind::check_identity_type;
use crate::catalog::dependency::ObjectRef;
use crate::catalog::sequence::nextval;
use crate::catalog::{Identity, TableDesc};
use crate::types::TypeKind;
use crate::{Result, SqlError, SqlState};

fn refused(message: String) -> SqlError {
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
}

fn no_identity(table: &TableDesc, column: &Ident) -> String {
    format!("column \"{}\" of relation \"{}\" is not an identity column", column.name, table.name)
}

impl Ddl<'_> {
    /// Makes the sequence of a column, which the table may be about to get.
    pub(super) async fn create_owned_sequence(
        &mut self,
        table: &TableDesc,
        (column, attnum): (&str, i16),
        ty: TypeKind,
        options: &SequenceOptions,
    ) -> Result<Arc<TableDesc>> {
        let (schema, name) = match &options.name {
            Some(name) => (self.creation_schema(name)?, name.name.clone()),
            None => (table.schema, self.free_name(table, &[column.to_owned()], "seq")),
        };
        if !self.lock_name(schema, &name).await? {
            return Err(exists(&name));
        }
        let id = self.node.new_oid().await?;
        let mut sequence = described(None, Some(ty), options, id)?;
        sequence.owned_by = Some((table.id, attnum));
        self.put_sequence(id, schema, &name, sequence, table.unlogged).await
    }

    /// The table with an identity column that takes its values from a sequence, and the column's position.
    pub(super) fn identity_of(&self, sequence: &TableDesc) -> Option<(Arc<TableDesc>, usize)> {
        let (table, attnum) = sequence.sequence.as_ref()?.owned_by?;
        let table = self.catalog().get(table)?.clone();
        let position = table.position_of(attnum)?;
        let column = &table.columns[position];
        let is_its = column.identity.is_some() && column.default == Some(nextval(sequence.id));
        is_its.then_some((table, position))
    }

    /// The sequence of an identity column, locked.
    pub(super) async fn identity_sequence(
        &mut self,
        table: &TableDesc,
        position: usize,
    ) -> Result<Option<Arc<TableDesc>>> {
        let owner = Some((table.id, table.columns[position].attnum));
        let own = |table: &&Arc<TableDesc>| {
            table.sequence.as_ref().is_some_and(|s| s.owned_by == owner) && self.identity_of(table).is_some()
        };
        let found = self.catalog().tables().find(own).map(|sequence| sequence.id);
        match found {
            Some(id) => self.lock(id).await,
            None => Ok(None),
        }
    }

    /// ALTER COLUMN … ADD GENERATED … AS IDENTITY.
    pub(super) async fn add_identity(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        identity: &IdentityDef,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let found = &table.columns[position];
        check_identity_type(found.ty)?;
        let obstacles = [
            (!found.not_null, "must be declared NOT NULL before identity can be added"),
            (found.identity.is_some(), "is already an identity column"),
            (found.default.is_some() || found.generated.is_some(), "already has a default value"),
        ];
        if let Some((_, why)) = obstacles.into_iter().find(|(is_there, _)| *is_there) {
            let message = format!("column \"{}\" of relation \"{}\" {why}", column.name, table.name);
            return Err(refused(message));
        }
        let (owner, ty) = ((column.name.as_str(), found.attnum), found.ty.kind);
        let sequence = self.create_owned_sequence(table, owner, ty, &identity.options).await?;
        let mut changed = table.clone();
        let column = &mut changed.columns[position];
        column.identity = Some(Identity::from(identity));
        column.default = Some(nextval(sequence.id));
        self.put(changed).await?;
        Ok(())
    }

    /// ALTER COLUMN … SET GENERATED, and changes of the column's sequence.
    pub(super) async fn set_identity(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        always: Option<bool>,
        options: &SequenceOptions,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let Some(sequence) = self.identity_sequence(table, position).await? else {
            return Err(refused(no_identity(table, column)));
        };
        if options.owned_by.is_some() {
            return Err(linked(&sequence, table));
        }
        if let Some(always) = always {
            let mut changed = table.clone();
            changed.columns[position].identity =
                Some(if always { Identity::Always } else { Identity::ByDefault });
            self.put(changed).await?;
        }
        if *options == SequenceOptions::default() {
            return Ok(());
        }
        self.change_sequence(&sequence, type_of(options)?, options).await
    }

    /// ALTER COLUMN … DROP IDENTITY.
    pub(super) async fn drop_identity(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        if_exists: bool,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let Some(sequence) = self.identity_sequence(table, position).await? else {
            if if_exists {
                self.notice(SqlState::SUCCESS, format!("{}, skipping", no_identity(table, column)));
                return Ok(());
            }
            return Err(refused(no_identity(table, column)));
        };
        let mut changed = table.clone();
        (changed.columns[position].identity, changed.columns[position].default) = (None, None);
        self.put(changed).await?;
        self.drop_objects(&[ObjectRef::whole(sequence.id)], false).await
    }

    /// Fails where a sequence that is to be dropped is that of an identity column.
    pub(super) fn check_no_identity(&self, sequence: &TableDesc) -> Result<()> {
        let Some((table, position)) = self.identity_of(sequence) else { return Ok(()) };
        let column = format!("column {} of table {}", table.columns[position].name, table.name);
        let message = format!("cannot drop sequence {} because {column} requires it", sequence.name);
        Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            .hint(format!("You can drop {column} instead.")))
    }
}

/// The error for another owner of an identity column's sequence.
pub(super) fn linked(sequence: &TableDesc, table: &TableDesc) -> SqlError {
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "cannot change ownership of identity sequence")
        .detail(format!("Sequence \"{}\" is linked to table \"{}\".", sequence.name, table.name))
}
