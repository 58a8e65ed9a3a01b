//! UNLOGGED tables and sequences.
//!
//! Cairn logs and replicates them like all others. It records the attribute and enforces
//! PostgreSQL's restrictions, so that schema tools see what they declared and dumps load there.

use cairn_sql_catalog::{ForeignKeyDesc, TableDesc};
use cairn_sql_types::{Result, SqlError, SqlState};

use crate::Ddl;

/// Fails with 42P16 if the persistence of `table` forbids a foreign key to `parent`.
pub(crate) fn check_reference(table: &TableDesc, parent: &TableDesc) -> Result<()> {
    let (is_allowed, kind, allowed) = match (table.is_temporary(), table.unlogged) {
        (true, _) => (parent.is_temporary(), "temporary", "temporary"),
        (false, true) => (!parent.is_temporary(), "unlogged", "permanent or unlogged"),
        (false, false) => (!parent.is_temporary() && !parent.unlogged, "permanent", "permanent"),
    };
    if is_allowed {
        return Ok(());
    }
    let message = format!("constraints on {kind} tables may reference only {allowed} tables");
    Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message))
}

impl Ddl<'_> {
    /// Applies SET UNLOGGED or SET LOGGED to a locked relation and the sequences that it owns.
    /// Fails with 42P16 if it is temporary, or if a logged table would reference an unlogged one.
    pub(crate) async fn set_unlogged(&mut self, table: &TableDesc, unlogged: bool) -> Result<()> {
        let name = &table.name;
        if table.is_partitioned() {
            let action = if unlogged { "UNLOGGED" } else { "LOGGED" };
            let message = format!("ALTER action SET {action} cannot be performed on relation \"{name}\"");
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .detail("This operation is not supported for partitioned tables."));
        }
        if table.is_temporary() {
            let message = format!("cannot change logged status of table \"{name}\" because it is temporary");
            return Err(self.persistence_error(table, None, message));
        }
        if table.unlogged == unlogged {
            return Ok(());
        }
        if self.catalog().publications().any(|publication| publication.member(table.id).is_some()) {
            let message =
                format!("cannot change table \"{name}\" to unlogged because it is part of a publication");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .detail("Unlogged relations cannot be replicated."));
        }
        self.check_linked_tables(table, unlogged)?;
        self.put(TableDesc { unlogged, ..table.clone() }).await?;
        for id in self.owned_sequences(table.id) {
            if let Some(sequence) = self.lock(id).await? {
                self.put(TableDesc { unlogged, ..(*sequence).clone() }).await?;
            }
        }
        Ok(())
    }

    fn check_linked_tables(&self, table: &TableDesc, unlogged: bool) -> Result<()> {
        let catalog = self.catalog();
        let (old, new) = if unlogged { ("logged", "unlogged") } else { ("unlogged", "logged") };
        for other in catalog.tables().filter(|other| other.id != table.id && other.unlogged != unlogged) {
            let (child, parent) = if unlogged { (&**other, table) } else { (table, &**other) };
            if let Some(key) = child.foreign_keys.iter().find(|key| key.table == parent.id) {
                let message = format!(
                    "could not change table \"{}\" to {new} because it references {old} table \"{}\"",
                    table.name, other.name
                );
                return Err(self.persistence_error(table, Some(key), message));
            }
        }
        Ok(())
    }

    fn persistence_error(
        &self,
        table: &TableDesc,
        key: Option<&ForeignKeyDesc>,
        message: String,
    ) -> SqlError {
        let mut error = SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message);
        let fields = error.fields_mut();
        fields.schema = self.eval.text.schema_name(table.schema);
        fields.table = Some(table.name.clone());
        fields.constraint = key.map(|key| key.name.clone());
        error
    }
}
