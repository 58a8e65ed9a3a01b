//! Temporary relations.
//!
//! Nobody but their session knows of them, so their descriptors are not stored: the session lays them over the node's catalog. That costs
//! the cluster nothing, makes nobody's plans stale, and takes names from nobody. Their rows lie in the store like others; what holds
//! them is listed as garbage from the beginning, under the session's own lock. Whoever gets that lock may clear them away: the
//! session has ended, or its node has. What needs something that another session has dropped is left out when they are laid over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::dependents::{remove_orphans, roles_in};
use super::{Ddl, SchemaChanges, garbage, name_lock};
use crate::ast::ObjectName;
use crate::catalog::dependency::{ObjectRef, Part};
use crate::catalog::privilege::Rights;
use crate::catalog::{Catalog, OnCommit, RelationKind, TableDesc, oids};
use crate::role::denied;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// The temporary relations of a session, outside of a transaction.
#[derive(Debug, Default)]
pub struct Temporary {
    /// Under whose lock their rows are.
    pub owner: Oid,
    /// By OID.
    pub relations: BTreeMap<Oid, Arc<TableDesc>>,
}

impl Temporary {
    /// Returns the lock that sessions share while their temporary objects refer to `role`.
    pub fn role_lock(role: Oid) -> Bytes {
        name_lock(role, "temporary objects")
    }

    /// Returns the droppable roles that the relations refer to.
    pub fn roles(&self) -> BTreeSet<Oid> {
        self.relations.values().flat_map(|table| roles_in(table)).collect()
    }

    /// What is listed as garbage of them, as long as nobody has collected it.
    pub fn listed(&self) -> Vec<Oid> {
        self.relations.values().flat_map(|table| listed_ids(table)).collect()
    }
}

/// What holds the rows of a temporary relation, or the state of a sequence.
fn listed_ids(table: &TableDesc) -> Vec<Oid> {
    let state = table.sequence.as_ref().map(|sequence| sequence.state);
    table.indexes.iter().map(|index| index.id).chain(state).collect()
}

impl SchemaChanges {
    /// Whether the catalog is as the node has it.
    pub fn is_plain(&self) -> bool {
        self.is_empty() && self.temporary.relations.is_empty()
    }

    /// Whether something changed that others know of.
    pub fn is_shared(&self) -> bool {
        let is_temporary = |(id, table): (&Oid, &Option<Arc<TableDesc>>)| match table {
            Some(table) => table.is_temporary(),
            None => self.temporary.relations.contains_key(id),
        };
        !self.roles.is_empty() || !self.touched.iter().all(is_temporary)
    }

    /// What the session begins its next transaction with, when this one has committed.
    pub fn settled(&self) -> SchemaChanges {
        let mut relations = self.temporary.relations.clone();
        for (id, table) in self.touched.iter() {
            match table {
                Some(table) if table.is_temporary() => drop(relations.insert(*id, table.clone())),
                Some(_) => {}
                None => drop(relations.remove(id)),
            }
        }
        let temporary = Arc::new(Temporary { owner: self.temporary.owner, relations });
        SchemaChanges { temporary, count: self.count + 1, ..SchemaChanges::default() }
    }

    /// Lays temporary relations over a catalog.
    pub(super) fn overlay(&self, catalog: &mut Catalog) {
        if self.temporary.owner != 0 {
            let (id, name) = (oids::TEMPORARY, "pg_temp".to_owned());
            let (kind, schema, owner) = (RelationKind::Schema, catalog.database, oids::POSTGRES_ROLE);
            catalog.put(Arc::new(TableDesc { id, name, kind, schema, owner, ..TableDesc::default() }));
        }
        self.temporary.relations.values().for_each(|table| catalog.put(table.clone()));
        remove_orphans(catalog, &self.temporary);
    }

    /// Temporary tables of which something is to be done at the commit.
    pub fn ending(&self, catalog: &Catalog) -> Vec<Arc<TableDesc>> {
        let touched = self.touched.values().flatten().map(|table| table.id);
        let ids = self.temporary.relations.keys().copied().chain(touched);
        let mut tables: BTreeMap<Oid, Arc<TableDesc>> = BTreeMap::new();
        for table in ids.filter_map(|id| catalog.get(id)) {
            if table.is_temporary() && table.on_commit != OnCommit::PreserveRows {
                tables.insert(table.id, table.clone());
            }
        }
        tables.into_values().collect()
    }
}

/// Fails where rows that go at each commit would be some of a permanent table `above` this one: each commit would change that,
/// and so wait for all who use it, and keep them waiting.
pub(super) fn check_heirs(catalog: &Catalog, table: &TableDesc, above: &[Oid]) -> Result<()> {
    let is_permanent = |id: &Oid| catalog.get(*id).is_some_and(|parent| !parent.is_temporary());
    if !table.is_temporary() || !above.iter().any(is_permanent) {
        return Ok(());
    }
    let is_emptied = |table: &TableDesc| table.on_commit == OnCommit::DeleteRows;
    let below = catalog.descendants(table.id);
    if is_emptied(table) || below.iter().filter_map(|id| catalog.get(*id)).any(|child| is_emptied(child)) {
        return Err(SqlError::unsupported(
            "ON COMMIT DELETE ROWS of a table that inherits from a permanent one",
        ));
    }
    Ok(())
}

impl Ddl<'_> {
    /// The schema in which something is created that may be temporary.
    pub(super) fn schema_of_new(&self, name: &ObjectName, temporary: bool) -> Result<Oid> {
        if !temporary && name.schema.as_deref() != Some("pg_temp") {
            return self.creation_schema(name);
        }
        match name.schema.as_deref() {
            None | Some("pg_temp") => {
                let catalog = self.catalog();
                let database = catalog.get(self.database);
                let may = |database: &Arc<TableDesc>| {
                    let rights = catalog.rights(self.acting.current.id, database, Part::Whole);
                    !rights.within(Rights::TEMPORARY).is_none()
                };
                if let Some(database) = database.filter(|database| !may(database)) {
                    let message = format!(
                        "permission denied to create temporary tables in database \"{}\"",
                        database.name
                    );
                    return Err(denied(message));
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

    /// Lists what holds the rows of a temporary relation as garbage, as far as it is new.
    pub(super) async fn list_temporary(&mut self, table: &TableDesc) -> Result<()> {
        let catalog = self.catalog();
        let known: Vec<Oid> = catalog.get(table.id).map_or_else(Vec::new, |old| listed_ids(old));
        let reason = garbage::Reason::Temporary(self.changes.temporary.owner);
        for id in listed_ids(table) {
            if !known.contains(&id) {
                garbage::list(self.txn, id, reason).await?;
            }
        }
        Ok(())
    }

    /// What is done at a commit with temporary tables whose rows do not outlive it.
    pub async fn end_temporary(&mut self, tables: &[Arc<TableDesc>]) -> Result<()> {
        let (dropped, emptied): (Vec<_>, Vec<_>) =
            tables.iter().partition(|table| table.on_commit == OnCommit::Drop);
        let dropped: Vec<ObjectRef> = dropped.iter().map(|table| ObjectRef::whole(table.id)).collect();
        self.drop_objects(&dropped, true).await?;
        self.empty(emptied.iter().map(|table| table.id).collect(), false).await
    }

    /// Drops all temporary relations of the session.
    pub async fn drop_temporary(&mut self) -> Result<()> {
        let catalog = self.catalog();
        let all = catalog.all().filter(|table| table.is_temporary());
        let all: Vec<ObjectRef> = all.map(|table| ObjectRef::whole(table.id)).collect();
        self.drop_objects(&all, true).await
    }
}
