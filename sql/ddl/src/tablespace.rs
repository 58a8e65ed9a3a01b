//! CREATE, ALTER and DROP TABLESPACE, and the choice of a tablespace for tables and databases.
//!
//! These commands change only the catalog and the keys of tables. The allocator moves the replicas
//! afterwards. Unlike in PostgreSQL, an index is always in the tablespace of its table, so that no
//! indexed value is stored outside the regions of its row.

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::tablespace::{PG_DEFAULT, TablespaceDesc};
use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{DatabaseDesc, Descriptor, TableDesc};
use cairn_sql_parser::ast::{NamespaceChange, TablespaceAction, TablespaceStatement};
use cairn_sql_types::{Result, SqlError, SqlState};
use cairn_txn::LockStrength;
use cairn_txn::cluster_version::TABLESPACES;

use crate::table::rewrite::RewriteValues;
use crate::version_gate::require_version;
use crate::{Ddl, name_lock};

impl Ddl<'_> {
    /// Executes CREATE, ALTER or DROP TABLESPACE.
    #[boxed]
    pub async fn change_tablespace(&mut self, statement: &TablespaceStatement) -> Result<()> {
        let name = &statement.name;
        let mut tablespace = match &statement.action {
            TablespaceAction::Create { .. } => self.new_tablespace(name).await?,
            TablespaceAction::Drop { if_exists } => return self.drop_tablespace(name, *if_exists).await,
            _ => self.lock_owned_tablespace(name).await?,
        };
        require_version(self.node, TABLESPACES, self.command)?;
        if let TablespaceAction::Create { owner: Some(owner), .. } = &statement.action {
            tablespace.owner = self.resolve_role(owner)?.id;
        }
        match &statement.action {
            TablespaceAction::Create { options, .. } | TablespaceAction::SetOptions(options) => {
                tablespace
                    .placement
                    .change(options.iter().map(|(name, value)| (name, Some(value.as_str()))))?;
                let localities = self.sessions.live_localities();
                let localities: Vec<&str> = localities.iter().map(String::as_str).collect();
                if let Some(shortage) = tablespace.placement.shortage(&localities, "live nodes") {
                    let message =
                        format!("placement of tablespace \"{name}\" cannot be satisfied: {shortage}");
                    self.notice(SqlState(*b"01000"), message);
                }
            }
            TablespaceAction::ResetOptions(names) => {
                tablespace.placement.change(names.iter().map(|name| (name, None)))?
            }
            TablespaceAction::Namespace(_) if tablespace.id == PG_DEFAULT => {
                return Err(SqlError::unsupported("changing the name or owner of tablespace pg_default"));
            }
            TablespaceAction::Namespace(NamespaceChange::RenameTo(to)) => {
                self.claim_tablespace_name(&to.name).await?;
                tablespace.name.clone_from(&to.name);
            }
            TablespaceAction::Namespace(NamespaceChange::OwnerTo(role)) => {
                let changed = self.with_new_owner(&Descriptor::from(tablespace), role)?;
                return self.put_object(changed).await;
            }
            TablespaceAction::Drop { .. } => unreachable!("DROP has returned above"),
        }
        self.node.db().isolate_tablespace(tablespace.number, &self.txn.options.cancel.clone()).await?;
        self.put_object(tablespace).await
    }

    /// Returns the number of the tablespace for a new table, whose clause names `declared`.
    pub(crate) async fn choose_tablespace(
        &mut self,
        table: &TableDesc,
        declared: Option<&str>,
    ) -> Result<u8> {
        let catalog = self.catalog();
        if table.is_temporary() {
            return match declared {
                Some(name) if catalog.tablespace_named(name)?.number != 0 => Err(temporary_in_tablespace()),
                _ => Ok(0),
            };
        }
        let of_database = catalog.database_tablespace();
        let of_parent =
            table.partition_of().and_then(|parent| catalog.table(parent)).map(|parent| parent.tablespace);
        let inherited = of_parent
            .filter(|number| *number != of_database)
            .and_then(|number| catalog.tablespace_numbered(number));
        // As in PostgreSQL, the setting has no effect once its tablespace has been dropped.
        let setting = self.eval.session.setting("default_tablespace");
        let setting =
            setting.as_deref().filter(|name| *name == "pg_global" || catalog.tablespace_named(name).is_ok());
        let name = declared.or(inherited.as_ref().map(|found| found.name.as_str())).or(setting);
        match name {
            Some(name) => self.use_tablespace(name, of_database).await,
            None => self.lock_tablespace(of_database).await.map(|()| of_database),
        }
    }

    /// Executes SET TABLESPACE on a locked table. The partitions of a table stay where they are.
    #[boxed]
    pub(crate) async fn set_tablespace(&mut self, table: &TableDesc, name: &str) -> Result<()> {
        let tablespace = self.use_tablespace(name, self.catalog().database_tablespace()).await?;
        if tablespace == table.tablespace {
            return Ok(());
        }
        if table.is_temporary() {
            return Err(temporary_in_tablespace());
        }
        self.check_can_move(table)?;
        self.rewrite(table, TableDesc { tablespace, ..table.clone() }, &RewriteValues::default()).await?;
        let sequences: Vec<_> =
            self.catalog().tables_with(ObjectKey::OwnedBy(table.id)).map(|found| found.id).collect();
        for sequence in sequences {
            self.lock(sequence).await?;
            self.follow_schema(sequence).await?;
        }
        Ok(())
    }

    /// Returns the number of the new tablespace of a locked database. Fails with 0A000 if tables
    /// would have to move with it.
    pub(crate) async fn move_database(&mut self, database: &DatabaseDesc, name: &str) -> Result<u8> {
        let (number, catalog) =
            (self.use_tablespace(name, database.tablespace).await?, self.cluster_catalog());
        let has_tables = catalog.tables().any(|table| {
            table.has_rows()
                && !table.is_temporary()
                && table.tablespace == database.tablespace
                && catalog.database_of(table) == database.id
        });
        if has_tables && number != database.tablespace {
            return Err(SqlError::unsupported("moving a database together with its tables")
                .hint("Move the tables first, with ALTER TABLE ... SET TABLESPACE."));
        }
        Ok(number)
    }

    /// Fails with 0A000 if an index of `table` is declared to be in another tablespace.
    pub(crate) fn check_index_tablespace(&self, table: &TableDesc, declared: Option<&str>) -> Result<()> {
        match declared {
            Some(name) if self.catalog().tablespace_named(name)?.number != table.tablespace => {
                Err(SqlError::unsupported("an index outside the tablespace of its table"))
            }
            _ => Ok(()),
        }
    }

    /// Locks a tablespace against DROP, and returns its number. Requires the CREATE privilege,
    /// except on `pg_default` and the tablespace with the number `default`.
    pub(crate) async fn use_tablespace(&mut self, name: &str, default: u8) -> Result<u8> {
        let found = self.catalog().tablespace_named(name)?;
        if found.number != 0 {
            if found.number != default {
                self.check_privilege(found.id, Privileges::CREATE)?;
            }
            self.lock_referenced(found.id).await?;
        }
        Ok(found.number)
    }

    /// Locks the tablespace with this number against DROP.
    pub(crate) async fn lock_tablespace(&mut self, number: u8) -> Result<()> {
        if number == 0 {
            return Ok(());
        }
        let dropped = || SqlError::new(SqlState::UNDEFINED_OBJECT, "tablespace was concurrently dropped");
        let id = self.catalog().tablespace_numbered(number).ok_or_else(dropped)?.id;
        self.lock_referenced(id).await
    }

    async fn new_tablespace(&mut self, name: &str) -> Result<TablespaceDesc> {
        if !self.acting.current.is_superuser {
            return Err(permission_denied(format!("permission denied to create tablespace \"{name}\""))
                .hint("Must be superuser to create a tablespace."));
        }
        self.claim_tablespace_name(name).await?;
        let number = self.catalog().free_tablespace_number()?;
        let mut tablespace = TablespaceDesc::new(self.node.new_oid().await?, name, number);
        tablespace.owner = self.acting.current.id;
        Ok(tablespace)
    }

    async fn drop_tablespace(&mut self, name: &str, if_exists: bool) -> Result<()> {
        if matches!(name, "pg_default" | "pg_global") {
            return Err(permission_denied(format!("permission denied for tablespace {name}")));
        }
        if if_exists && let Err(error) = self.catalog().tablespace_named(name) {
            self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
            return Ok(());
        }
        let tablespace = self.lock_owned_tablespace(name).await?;
        if self.cluster_catalog().all().any(|object| object.tablespace() == tablespace.number) {
            return Err(SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                format!("tablespace \"{name}\" is not empty"),
            ));
        }
        self.remove(&tablespace).await
    }

    async fn lock_owned_tablespace(&mut self, name: &str) -> Result<TablespaceDesc> {
        loop {
            let found = self.catalog().tablespace_named(name)?;
            self.check_owner(&found)?;
            self.lock_object(found.id).await?;
            let locked = self.catalog().tablespace_named(name)?;
            if (locked.id, locked.owner) == (found.id, found.owner) {
                return Ok(TablespaceDesc::clone(&locked));
            }
        }
    }

    async fn claim_tablespace_name(&mut self, name: &str) -> Result<()> {
        if name.starts_with("pg_") {
            return Err(SqlError::new(
                SqlState(*b"42939"),
                format!("unacceptable tablespace name \"{name}\""),
            )
            .detail("The prefix \"pg_\" is reserved for system tablespaces."));
        }
        self.txn.lock(&tablespace_names_lock(), LockStrength::Exclusive).await?;
        self.node.refresh_catalog(&self.txn.options.cancel).await?;
        if self.catalog().tablespace_named(name).is_ok() {
            return Err(SqlError::new(
                SqlState::DUPLICATE_OBJECT,
                format!("tablespace \"{name}\" already exists"),
            ));
        }
        Ok(())
    }
}

/// Returns the lock under which the names and numbers of all tablespaces are assigned.
pub(crate) fn tablespace_names_lock() -> Bytes {
    name_lock(PG_DEFAULT, "")
}

fn temporary_in_tablespace() -> SqlError {
    SqlError::unsupported("a temporary table in a tablespace")
}
