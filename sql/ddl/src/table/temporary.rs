//! Temporary relations.
//!
//! Only the creating session can see them, so their descriptors are not stored. The session
//! overlays them on the node's catalog. Creating one therefore needs no catalog update in the
//! cluster, invalidates no other session's plans and reserves no shared names.
//!
//! Their rows and sequence positions stay on the node, in a [`cairn_txn::TempStore`].
//!
//! The overlay omits anything that depends on an object that another session has dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{Catalog, Descriptor, OnCommit, SchemaDesc, TableDesc, oids};
use cairn_sql_parser::ast::ObjectName;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::dependents::{remove_orphans, roles_in};
use crate::user_type::with_committed_labels;
use crate::{Ddl, SchemaChanges, name_lock};

/// A session's committed temporary relations.
#[derive(Debug, Default)]
pub struct TempRelations {
    /// Whether the session has ever created a temporary object, and so has the schema.
    pub has_schema: bool,
    /// The temporary relations, and the temporary routines.
    pub relations: BTreeMap<Oid, Descriptor>,
}

impl TempRelations {
    /// Returns the lock that sessions share while their temporary objects refer to `role`.
    pub fn role_lock(role: Oid) -> Bytes {
        name_lock(role, "temporary objects")
    }

    /// Returns the droppable roles that the relations refer to.
    pub fn roles(&self) -> BTreeSet<Oid> {
        self.relations.values().flat_map(roles_in).collect()
    }

    /// Returns the ids that these objects have in the session's store.
    pub fn stored_ids(&self) -> BTreeSet<Oid> {
        let tables = self.relations.values().filter_map(Descriptor::as_table);
        self.relations.keys().copied().chain(tables.flat_map(|table| storage_ids(table))).collect()
    }
}

/// Returns the ids of a relation's indexes, or of a sequence's state.
fn storage_ids(table: &TableDesc) -> impl Iterator<Item = Oid> {
    let state = table.sequence.as_ref().map(|sequence| sequence.state_id);
    table.indexes.iter().map(|index| index.id).chain(state)
}

impl SchemaChanges {
    /// Returns whether the session's catalog equals the node's: there are no changes and no
    /// temporary relations.
    pub fn has_no_overlay(&self) -> bool {
        self.is_empty() && self.temporary.relations.is_empty() && self.indexes_after_snapshot.is_empty()
    }

    /// Returns whether any role or non-temporary object was changed.
    pub fn has_shared_changes(&self) -> bool {
        let is_temporary = |(id, table): (&Oid, &Option<Descriptor>)| match table {
            Some(table) => table.is_temporary(),
            None => self.temporary.relations.contains_key(id),
        };
        !self.roles.is_empty() || !self.descriptors.iter().all(is_temporary)
    }

    /// Returns the state with which the session starts its next transaction after this one has
    /// committed.
    pub fn after_commit(&self) -> SchemaChanges {
        let mut relations = self.temporary.relations.clone();
        for (id, table) in self.descriptors.iter() {
            match table {
                Some(table) if table.is_temporary() => {
                    drop(relations.insert(*id, with_committed_labels(table)))
                }
                Some(_) => {}
                None => drop(relations.remove(id)),
            }
        }
        let temporary = Arc::new(TempRelations { has_schema: self.temporary.has_schema, relations });
        SchemaChanges { temporary, count: self.count + 1, ..SchemaChanges::default() }
    }

    /// Adds the session's temporary schema and relations to a catalog.
    pub(crate) fn overlay(&self, catalog: &mut Catalog) {
        if self.temporary.has_schema {
            catalog.put(SchemaDesc::new(oids::TEMPORARY, catalog.database, "pg_temp", oids::POSTGRES_ROLE));
        }
        self.temporary.relations.values().for_each(|table| catalog.put(table.clone()));
        remove_orphans(catalog, &self.temporary);
    }

    /// Returns the temporary tables with ON COMMIT DROP or ON COMMIT DELETE ROWS.
    pub fn on_commit_tables(&self, catalog: &Catalog) -> Vec<Arc<TableDesc>> {
        let touched = self.descriptors.values().flatten().map(|table| table.id);
        let ids = self.temporary.relations.keys().copied().chain(touched);
        let mut tables: BTreeMap<Oid, Arc<TableDesc>> = BTreeMap::new();
        for table in ids.filter_map(|id| catalog.table(id)) {
            if table.is_temporary() && table.on_commit != OnCommit::PreserveRows {
                tables.insert(table.id, table.clone());
            }
        }
        tables.into_values().collect()
    }
}

/// Fails if a table with ON COMMIT DELETE ROWS would have a permanent ancestor. `ancestors` lists
/// the ancestors of `table`. Every commit would change the permanent table's descriptor, and so
/// would wait for, and block, all transactions that use it.
pub(crate) fn check_temp_inheritance(catalog: &Catalog, table: &TableDesc, ancestors: &[Oid]) -> Result<()> {
    let is_permanent = |id: &Oid| catalog.table(*id).is_some_and(|parent| !parent.is_temporary());
    if !table.is_temporary() || !ancestors.iter().any(is_permanent) {
        return Ok(());
    }
    let is_emptied = |table: &TableDesc| table.on_commit == OnCommit::DeleteRows;
    let descendants = catalog.descendants(table.id);
    if is_emptied(table)
        || descendants.iter().filter_map(|id| catalog.table(*id)).any(|child| is_emptied(child))
    {
        return Err(SqlError::unsupported(
            "ON COMMIT DELETE ROWS of a table that inherits from a permanent one",
        ));
    }
    Ok(())
}

impl Ddl<'_> {
    /// Returns the schema for a new object that may be temporary, and checks the privilege to
    /// create it there.
    pub(crate) fn schema_for_new_object(&self, name: &ObjectName, temporary: bool) -> Result<Oid> {
        if !temporary && name.schema.as_deref() != Some("pg_temp") {
            return self.creation_schema(name);
        }
        match name.schema.as_deref() {
            None | Some("pg_temp") => {
                let catalog = self.catalog();
                let database = catalog.get(self.database);
                let is_allowed = |database: &Descriptor| {
                    let privileges = catalog.privileges(self.acting.current.id, database, Part::Whole);
                    !privileges.intersection(Privileges::TEMPORARY).is_empty()
                };
                if let Some(database) = database.filter(|database| !is_allowed(database)) {
                    let message = format!(
                        "permission denied to create temporary tables in database \"{}\"",
                        database.name
                    );
                    return Err(permission_denied(message));
                }
                self.eval.session.check_unrestricted("create temporary table")?;
                Ok(oids::TEMPORARY)
            }
            Some(_) => {
                let message = "cannot create temporary relation in non-temporary schema";
                Err(SqlError::new(SqlState::INVALID_TABLE_DEFINITION, message).at(name.position))
            }
        }
    }

    /// Adds a temporary object to the session's store, with the storage of its `relation`.
    pub(crate) fn add_temporary(&self, id: Oid, relation: Option<&TableDesc>) -> Result<()> {
        let store = self
            .txn
            .options
            .temporary
            .as_ref()
            .ok_or_else(|| SqlError::unsupported("a temporary object of this kind"))?;
        relation.into_iter().flat_map(storage_ids).chain([id]).for_each(|id| store.add(id));
        if let Some(sequence) = relation.and_then(|relation| relation.sequence.as_ref()) {
            store.add_sequence(sequence.counter());
        }
        Ok(())
    }

    /// Executes the ON COMMIT actions of temporary tables.
    #[boxed]
    pub async fn run_on_commit_actions(&mut self, tables: &[Arc<TableDesc>]) -> Result<()> {
        let (dropped, emptied): (Vec<_>, Vec<_>) =
            tables.iter().partition(|table| table.on_commit == OnCommit::Drop);
        let dropped: Vec<ObjectRef> = dropped.iter().map(|table| ObjectRef::whole(table.id)).collect();
        self.drop_objects(&dropped, true).await?;
        self.empty_tables(emptied.iter().map(|table| table.id).collect(), false).await
    }

    /// Drops all temporary relations of the session.
    #[boxed]
    pub async fn drop_temporary(&mut self) -> Result<()> {
        let catalog = self.catalog();
        let all = catalog.all().filter(|table| table.is_temporary());
        let all: Vec<ObjectRef> = all.map(|table| ObjectRef::whole(table.id)).collect();
        self.drop_objects(&all, true).await
    }
}
