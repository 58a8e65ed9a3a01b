//! Identity columns, and the creation of the sequences that identity and SERIAL columns own. An
//! identity column's sequence cannot be dropped or reassigned on its own. The partitions of a table
//! share its identity columns, whose defaults name the table's sequences.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::ObjectRef;
use cairn_sql_catalog::descriptor::sequence::nextval;
use cairn_sql_catalog::descriptor::tablespace::key_byte;
use cairn_sql_catalog::{Identity, TableDesc};
use cairn_sql_parser::ast::{Ident, IdentityDef, SequenceOptions};
use cairn_sql_planner::bind::check_identity_type;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, TypeKind};

use super::column::column_position;
use super::inheritance;
use crate::sequence::{build_sequence_desc, declared_sequence_type};
use crate::{Ddl, duplicate_relation};

fn not_in_state(message: String) -> SqlError {
    SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
}

fn not_identity_message(table: &TableDesc, column: &Ident) -> String {
    format!("column \"{}\" of relation \"{}\" is not an identity column", column.name, table.name)
}

impl Ddl<'_> {
    /// Creates the sequence for a column, which need not be in the descriptor yet.
    pub(crate) async fn create_owned_sequence(
        &mut self,
        table: &TableDesc,
        (column, attnum): (&str, i16),
        ty: TypeKind,
        options: &SequenceOptions,
    ) -> Result<Arc<TableDesc>> {
        let (schema, name) = match &options.name {
            Some(name) => (self.creation_schema(name)?, name.name.clone()),
            None => (table.schema, self.choose_relation_name(table, &[column.to_owned()], "seq")),
        };
        if !self.lock_name(schema, &name).await? {
            return Err(duplicate_relation(&name));
        }
        let id = self.node.new_oid().await?;
        let mut sequence = build_sequence_desc(None, Some(ty), options, id)?;
        sequence.owned_by = Some((table.id, attnum));
        sequence.key_byte = key_byte(table.tablespace);
        self.put_sequence(id, schema, &name, sequence, table.unlogged).await
    }

    /// If `sequence` belongs to an identity column, returns the table and the column's position.
    pub(crate) fn identity_column_of(&self, sequence: &TableDesc) -> Option<(Arc<TableDesc>, usize)> {
        let (table, attnum) = sequence.sequence.as_ref()?.owned_by?;
        let table = self.catalog().table(table)?.clone();
        let position = table.position_of(attnum)?;
        let column = &table.columns[position];
        let is_linked = column.identity.is_some() && column.default == Some(nextval(sequence.id));
        is_linked.then_some((table, position))
    }

    /// Finds and locks the sequence of an identity column.
    pub(crate) async fn identity_sequence(
        &mut self,
        table: &TableDesc,
        position: usize,
    ) -> Result<Option<Arc<TableDesc>>> {
        let is_linked = |sequence: &&Arc<TableDesc>| self.identity_column_of(sequence).is_some();
        let attnum = table.columns[position].attnum;
        let found =
            self.catalog().sequences_of_column(table.id, attnum).find(is_linked).map(|found| found.id);
        match found {
            Some(id) => self.lock(id).await,
            None => Ok(None),
        }
    }

    /// Executes ALTER COLUMN … ADD GENERATED … AS IDENTITY.
    pub(crate) async fn add_identity(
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
        if let Some((_, reason)) = obstacles.into_iter().find(|(applies, _)| *applies) {
            let message = format!("column \"{}\" of relation \"{}\" {reason}", column.name, table.name);
            return Err(not_in_state(message));
        }
        let (owner, ty) = ((column.name.as_str(), found.attnum), found.ty.kind);
        let sequence = self.create_owned_sequence(table, owner, ty, &identity.options).await?;
        let mut changed = table.clone();
        let column = &mut changed.columns[position];
        column.identity = Some(Identity::from(identity));
        column.default = Some(nextval(sequence.id));
        self.put(changed).await?;
        self.share_identity(table.id).await
    }

    /// Gives `root` and its descendants the identity columns of their partitioned tables, and
    /// removes those that they no longer share. All of them must be locked.
    #[boxed]
    pub(crate) async fn share_identity(&mut self, root: Oid) -> Result<()> {
        for id in [root].into_iter().chain(self.catalog().descendants(root)) {
            let (catalog, table) = (self.catalog(), self.locked(id));
            let parent = table.partition_of().and_then(|parent| catalog.table(parent));
            let mut changed = None;
            for (position, own) in table.columns.iter().enumerate() {
                let in_parent = parent.and_then(|parent| inheritance::column(parent, &own.name));
                let wanted = match in_parent.filter(|column| column.identity.is_some()) {
                    Some(column) => (column.identity, column.default.clone()),
                    None => (None, None),
                };
                let is_linked = |sequence: &Arc<TableDesc>| self.identity_column_of(sequence).is_some();
                if own.identity != wanted.0 && !catalog.sequences_of_column(id, own.attnum).any(is_linked) {
                    let column = &mut changed.get_or_insert_with(|| (*table).clone()).columns[position];
                    (column.identity, column.default) = wanted;
                }
            }
            if let Some(changed) = changed {
                self.put(changed).await?;
            }
        }
        Ok(())
    }

    /// Executes ALTER COLUMN … SET GENERATED and changes to the column's sequence options.
    pub(crate) async fn set_identity(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        always: Option<bool>,
        options: &SequenceOptions,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let Some(sequence) = self.identity_sequence(table, position).await? else {
            return Err(not_in_state(not_identity_message(table, column)));
        };
        if options.owned_by.is_some() {
            return Err(linked_sequence_error(&sequence, table));
        }
        if let Some(always) = always {
            let mut changed = table.clone();
            changed.columns[position].identity =
                Some(if always { Identity::Always } else { Identity::ByDefault });
            self.put(changed).await?;
            self.share_identity(table.id).await?;
        }
        if *options == SequenceOptions::default() {
            return Ok(());
        }
        self.change_sequence(&sequence, declared_sequence_type(options)?, options).await
    }

    /// Executes ALTER COLUMN … DROP IDENTITY.
    pub(crate) async fn drop_identity(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        if_exists: bool,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        let Some(sequence) = self.identity_sequence(table, position).await? else {
            if if_exists {
                self.notice(SqlState::SUCCESS, format!("{}, skipping", not_identity_message(table, column)));
                return Ok(());
            }
            return Err(not_in_state(not_identity_message(table, column)));
        };
        let mut changed = table.clone();
        (changed.columns[position].identity, changed.columns[position].default) = (None, None);
        self.put(changed).await?;
        self.share_identity(table.id).await?;
        self.drop_objects(&[ObjectRef::whole(sequence.id)], false).await
    }

    /// Fails if a sequence that is to be dropped belongs to an identity column.
    pub(crate) fn check_no_identity(&self, sequence: &TableDesc) -> Result<()> {
        let Some((table, position)) = self.identity_column_of(sequence) else { return Ok(()) };
        let column = format!("column {} of table {}", table.columns[position].name, table.name);
        let message = format!("cannot drop sequence {} because {column} requires it", sequence.name);
        Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message)
            .hint(format!("You can drop {column} instead.")))
    }
}

/// Returns the error for an attempt to change the ownership of an identity sequence.
pub(crate) fn linked_sequence_error(sequence: &TableDesc, table: &TableDesc) -> SqlError {
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "cannot change ownership of identity sequence")
        .detail(format!("Sequence \"{}\" is linked to table \"{}\".", sequence.name, table.name))
}
