//! Schemas and databases.
//!
//! Both are descriptors like those of tables: a schema lies in its database as a table lies in its schema, so that
//! whatever is in a database is found through the schemas. Those that every store has from its beginning are there
//! without a row, until somebody changes them; one that was dropped has a row without a name.

use std::sync::Arc;

use super::dependency::Part;
use super::privilege::{Granted, Rights, default_list};
use super::{Catalog, RelationKind, TableDesc, oids};
use crate::types::Oid;

/// What makes a descriptor one of a database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseDesc {
    /// Who may create databases may copy it.
    pub is_template: bool,
    /// Sessions may be in it.
    pub allows_connections: bool,
    /// Sessions that may be in it on a node; negative: any number.
    pub connection_limit: i32,
    /// Settings with which sessions begin, for one role or all (0): role, name, value.
    pub settings: Vec<(Oid, String, String)>,
    /// The comment on extension `plpgsql`, which has no descriptor. `None` means the default
    /// comment; an empty string means no comment.
    pub plpgsql_comment: Option<String>,
}

impl Default for DatabaseDesc {
    fn default() -> DatabaseDesc {
        DatabaseDesc {
            is_template: false,
            allows_connections: true,
            connection_limit: -1,
            settings: Vec::new(),
            plpgsql_comment: None,
        }
    }
}

/// Schemas that are there in every database.
const BUILT_IN: [(Oid, &str); 2] =
    [(oids::PG_CATALOG, "pg_catalog"), (oids::INFORMATION_SCHEMA, "information_schema")];

/// Whether users have no say in a schema.
pub fn is_built_in(schema: Oid) -> bool {
    BUILT_IN.iter().any(|(id, _)| *id == schema)
}

/// Their descriptors.
pub fn built_in() -> impl Iterator<Item = TableDesc> {
    BUILT_IN.iter().map(|(id, name)| TableDesc {
        id: *id,
        name: (*name).to_owned(),
        kind: RelationKind::Schema,
        owner: oids::POSTGRES_ROLE,
        grants: [(Part::Whole, used_by_all(oids::POSTGRES_ROLE))].into(),
        ..TableDesc::default()
    })
}

/// The rights on a schema in which everybody finds things.
fn used_by_all(owner: Oid) -> Vec<Granted> {
    let mut grants = default_list(RelationKind::Schema, owner);
    grants.push(Granted { to: 0, by: owner, rights: Rights::USAGE, grantable: Rights::NONE });
    grants
}

/// The schema in which everybody finds things and the owner of the database makes some.
pub fn public(id: Oid, database: Oid) -> TableDesc {
    let owner = oids::DATABASE_OWNER;
    TableDesc {
        id,
        schema: database,
        name: "public".into(),
        kind: RelationKind::Schema,
        owner,
        grants: [(Part::Whole, used_by_all(owner))].into(),
        comments: [(Part::Whole, "standard public schema".into())].into(),
        ..TableDesc::default()
    }
}

/// What every store has from its beginning.
pub(super) fn initial() -> impl Iterator<Item = TableDesc> {
    // Nobody else makes anything in what new databases are copies of.
    let mut of_templates = default_list(RelationKind::Database, oids::POSTGRES_ROLE);
    of_templates[0].rights = Rights::CONNECT;
    let database = |id, name: &str, is_template, allows_connections| TableDesc {
        id,
        name: name.to_owned(),
        kind: RelationKind::Database,
        owner: oids::POSTGRES_ROLE,
        database: Some(DatabaseDesc { is_template, allows_connections, ..DatabaseDesc::default() }),
        grants: if is_template { [(Part::Whole, of_templates.clone())].into() } else { Default::default() },
        ..TableDesc::default()
    };
    [
        database(oids::POSTGRES_DATABASE, "postgres", false, true),
        database(oids::TEMPLATE1, "template1", true, true),
        database(oids::TEMPLATE0, "template0", true, false),
        public(oids::PUBLIC, oids::POSTGRES_DATABASE),
        public(oids::PUBLIC_OF_TEMPLATE1, oids::TEMPLATE1),
    ]
    .into_iter()
}

impl Catalog {
    /// The OID of a schema.
    pub fn schema_named(&self, name: &str) -> Option<Oid> {
        let built_in = BUILT_IN.iter().find(|(_, other)| *other == name).map(|(id, _)| *id);
        built_in.or_else(|| self.find(self.database, name).map(|schema| schema.id))
    }

    /// The name of a schema; empty: it is gone.
    pub fn schema_name(&self, id: Oid) -> &str {
        let built_in = BUILT_IN.iter().find(|(other, _)| *other == id).map(|(_, name)| *name);
        built_in.unwrap_or_else(|| self.get(id).map_or("", |schema| &schema.name))
    }

    /// The schemas of the database by OID, without those that every database has.
    pub fn schemas(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter(|found| found.kind == RelationKind::Schema && found.schema == self.database)
    }

    /// All databases by OID.
    pub fn databases(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter(|found| found.kind == RelationKind::Database)
    }

    /// A database by name.
    pub fn database_named(&self, name: &str) -> Option<&Arc<TableDesc>> {
        self.find(0, name)
    }

    /// The database in which an object is.
    pub fn database_of(&self, object: &TableDesc) -> Oid {
        match object.kind {
            RelationKind::Database => object.id,
            RelationKind::Schema | RelationKind::Cast => object.schema,
            _ => self.get(object.schema).map_or(0, |schema| schema.schema),
        }
    }

    /// Whether an object is one of a database, or of all.
    fn is_seen(&self, found: &TableDesc, database: Oid) -> bool {
        found.kind == RelationKind::Database || self.database_of(found) == database
    }

    /// Whether nobody in a database notices an object. Schemas of others are found by their database.
    fn is_harmless(&self, found: &TableDesc, database: Oid) -> bool {
        found.kind == RelationKind::Schema || self.is_seen(found, database)
    }

    /// The catalog as it is seen in a database: without what others hold. `None`: there is nothing else in this one.
    pub fn within(&self, database: Oid) -> Option<Catalog> {
        if self.database == database && self.all().all(|found| self.is_harmless(found, database)) {
            return None;
        }
        let mut seen = Catalog::empty();
        (seen.version, seen.roles, seen.database) = (self.version, self.roles.clone(), database);
        self.all().filter(|found| self.is_seen(found, database)).for_each(|found| seen.put(found.clone()));
        Some(seen)
    }

    /// The same where it is known as what an earlier version was seen: that is changed where this one differs.
    pub fn within_since(
        self: &Arc<Catalog>,
        database: Oid,
        before: &Arc<Catalog>,
        seen: &Arc<Catalog>,
    ) -> Arc<Catalog> {
        let changed = self.changed_since(before);
        if Arc::ptr_eq(before, seen) {
            let mut now = changed.iter().filter_map(|id| self.get(*id));
            return match now.all(|found| self.is_harmless(found, database)) {
                true => self.clone(),
                false => self.within(database).map_or_else(|| self.clone(), Arc::new),
            };
        }
        let mut seen = (**seen).clone();
        for id in changed {
            seen.renew(id, self.get(id).filter(|found| self.is_seen(found, database)));
        }
        (seen.version, seen.roles) = (self.version, self.roles.clone());
        Arc::new(seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_do_not_see_what_others_hold() {
        let mut catalog = Catalog::default();
        let object = |id, schema, name: &str, kind| {
            Arc::new(TableDesc { id, schema, name: name.into(), kind, ..TableDesc::default() })
        };
        catalog.put(object(20_000, 0, "other", RelationKind::Database));
        catalog.put(object(20_001, 20_000, "public", RelationKind::Schema));
        catalog.put(object(20_002, 20_001, "t", RelationKind::Table));
        catalog.put(object(20_003, oids::PUBLIC, "t", RelationKind::Table));
        for (database, public, table) in
            [(oids::POSTGRES_DATABASE, oids::PUBLIC, 20_003), (20_000, 20_001, 20_002)]
        {
            let seen = catalog.within(database).expect("there is another one");
            assert_eq!(seen.schema_named("public"), Some(public));
            assert_eq!(seen.tables().map(|table| table.id).collect::<Vec<_>>(), [table]);
            assert_eq!((seen.schema_name(public), seen.databases().count()), ("public", 4));
            // The same comes of following the changes from when there was nothing.
            let (before, whole) = (Arc::new(Catalog::default()), Arc::new(catalog.clone()));
            let first = before.within(database).map_or_else(|| before.clone(), Arc::new);
            let followed = whole.within_since(database, &before, &first);
            let ids = |seen: &Catalog| seen.all().map(|found| found.id).collect::<Vec<_>>();
            assert_eq!(ids(&followed), ids(&seen));
        }
        assert_eq!(catalog.schema_named("pg_catalog"), Some(oids::PG_CATALOG));
    }

    #[test]
    fn a_name_passes_to_an_older_object() {
        let table = |id, name: &str| {
            Arc::new(TableDesc { id, schema: oids::PUBLIC, name: name.into(), ..TableDesc::default() })
        };
        let mut catalog = Catalog::default();
        // Renamed by one transaction, whose changes come by OID.
        for object in [(20_001, "old"), (20_002, "t"), (20_001, "t"), (20_002, "new")] {
            catalog.put(table(object.0, object.1));
        }
        let found = |name: &str| catalog.find(oids::PUBLIC, name).map(|found| found.id);
        assert_eq!((found("t"), found("new"), found("old")), (Some(20_001), Some(20_002), None));
    }
}
