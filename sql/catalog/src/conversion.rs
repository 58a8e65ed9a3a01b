//! Reads catalogs that predate cluster version 3.
//!
//! In those, the row of a database also holds its publications and the settings of roles, and
//! definitions are SQL text instead of query trees. A node
//! converts its store before it serves clients, but old rows remain in backups and in the history
//! that replication slots and continuous backups have yet to read.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::descriptor::publication::PublicationDesc;
use crate::descriptor::role_settings::RoleSettingsDesc;
use crate::{Catalog, DatabaseDesc, Descriptor};

/// The objects in an old row of a database. They are encoded with it until it is converted.
#[derive(Clone, Debug, Default)]
pub struct EmbeddedObjects {
    pub publications: Vec<Arc<PublicationDesc>>,
    /// Names and values by role.
    pub role_settings: BTreeMap<Oid, Vec<(String, String)>>,
}

impl Catalog {
    /// Like [`Catalog::update`], for a row that may be old. Its embedded publications replace those
    /// of its predecessor.
    pub fn update_from_row(&mut self, id: Oid, row: Option<&Descriptor>) {
        let embedded = |row: Option<&Descriptor>| Some(row?.as_database()?.embedded.clone()?.publications);
        embedded(self.get(id)).into_iter().flatten().for_each(|old| self.remove(old.id));
        self.update(id, row);
        embedded(row).into_iter().flatten().for_each(|new| self.put(new));
    }

    /// Returns whether an object is stored in the old row of its database.
    pub fn is_embedded(&self, object: &Descriptor) -> bool {
        let embedded = self.database_by_id(object.schema).and_then(|database| database.embedded.as_ref());
        embedded.is_some_and(|embedded| embedded.publications.iter().any(|found| found.id == object.id))
    }

    /// Returns the number of OIDs that [`Catalog::converted_rows`] needs at most.
    pub fn oids_to_convert(&self) -> usize {
        let embedded = self.databases().filter_map(|database| database.embedded.as_ref());
        embedded.map(|embedded| embedded.role_settings.len()).sum()
    }

    /// Returns the descriptors to write in place of all old rows.
    pub fn converted_rows(&self, mut new_oid: impl FnMut() -> Oid) -> Vec<Descriptor> {
        let mut rows: Vec<Descriptor> = Vec::new();
        for database in self.databases() {
            let Some(embedded) = &database.embedded else { continue };
            rows.push(DatabaseDesc { embedded: None, ..DatabaseDesc::clone(database) }.into());
            rows.extend(embedded.publications.iter().map(Descriptor::from));
            for (role, settings) in embedded.role_settings.clone() {
                let Some(role) = self.roles.get(role) else { continue };
                rows.push(
                    RoleSettingsDesc { settings, ..RoleSettingsDesc::new(new_oid(), database.id, role) }
                        .into(),
                );
            }
        }
        rows.iter_mut().for_each(|row| row.header_mut().version += 1);
        rows
    }
}
