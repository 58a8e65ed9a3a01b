//! The search path of a function whose results an index or a generated column stores.

use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::dependency::Part;
use crate::descriptor::extension::Extension;
use crate::privilege::Privileges;
use crate::{Catalog, Descriptor, oids};

impl Catalog {
    /// Returns the `search_path` with which a stored call of a routine starts: its own schema,
    /// `public`, and the schemas of the built-in extensions. Any role may be able to create others.
    pub fn default_stored_search_path(&self, routine: &crate::RoutineDesc) -> Vec<String> {
        let extensions = self.extensions().filter(|extension| {
            extension.schema != self.database && Extension::named(&extension.name).is_some()
        });
        let extensions = extensions.map(|extension| self.schema_name(extension.schema));
        let mut path = Vec::new();
        for schema in [self.schema_name(routine.schema), "public"].into_iter().chain(extensions) {
            // If `pg_catalog` is not listed, it comes first.
            if schema != "pg_catalog" && !path.iter().any(|listed| listed == schema) {
                path.push(schema.to_owned());
            }
        }
        path
    }

    /// Returns the schemas that a stored call searches if its `search_path` lists `path`. They are
    /// the same for every caller: those that the `owner` of its function may use, then `pg_temp`.
    pub fn stored_search_path(&self, mut path: Vec<String>, owner: Oid) -> Arc<[String]> {
        self.retain_usable_schemas(&mut path, owner);
        path.into_iter().chain(["pg_temp".to_owned()]).collect()
    }

    /// Removes `pg_temp` from a search path, and the schemas that do not exist or on which `role`
    /// lacks USAGE.
    pub fn retain_usable_schemas(&self, path: &mut Vec<String>, role: Oid) {
        let may_use = |schema: &Descriptor| {
            !self.privileges(role, schema, Part::Whole).intersection(Privileges::USAGE).is_empty()
        };
        path.retain(|name| {
            self.schema_named(name)
                .is_some_and(|id| id != oids::TEMPORARY && self.get(id).is_none_or(may_use))
        });
    }
}
