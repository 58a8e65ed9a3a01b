//! Schemas and databases.
//!
//! Both use the same descriptor type as tables. A schema's `schema` field holds its database, so
//! the objects of a database are found through its schemas.
//!
//! The initial databases and schemas have no stored descriptor until they are first altered.
//! Dropping one stores a descriptor with an empty name as a tombstone.

use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::dependency::Part;
use crate::privilege::{AclItem, Privileges, default_acl};
use crate::{Catalog, RelationKind, TableDesc, oids};

/// The database-specific part of a descriptor, like a row of `pg_database`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseDesc {
    /// Any role with CREATEDB may copy the database.
    pub is_template: bool,
    pub allows_connections: bool,
    /// Maximum number of sessions per node. Negative means unlimited.
    pub connection_limit: i32,
    /// Session defaults as (role, name, value). Role 0 means all roles.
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

/// The system schemas, which exist in every database.
const BUILT_IN: [(Oid, &str); 2] =
    [(oids::PG_CATALOG, "pg_catalog"), (oids::INFORMATION_SCHEMA, "information_schema")];

/// Returns whether `schema` is a system schema, which users cannot modify.
pub fn is_built_in(schema: Oid) -> bool {
    BUILT_IN.iter().any(|(id, _)| *id == schema)
}

/// Returns descriptors for the system schemas.
pub fn built_in() -> impl Iterator<Item = TableDesc> {
    BUILT_IN.iter().map(|(id, name)| TableDesc {
        id: *id,
        name: (*name).to_owned(),
        kind: RelationKind::Schema,
        owner: oids::POSTGRES_ROLE,
        grants: [(Part::Whole, acl_with_public_usage(oids::POSTGRES_ROLE))].into(),
        ..TableDesc::default()
    })
}

/// Returns a schema ACL that grants USAGE to PUBLIC.
fn acl_with_public_usage(owner: Oid) -> Vec<AclItem> {
    let mut grants = default_acl(RelationKind::Schema, owner);
    grants.push(AclItem {
        grantee: 0,
        grantor: owner,
        privileges: Privileges::USAGE,
        grantable: Privileges::NONE,
    });
    grants
}

/// Builds the `public` schema of a database. All roles have USAGE on it, and the database owner
/// also has CREATE.
pub fn public(id: Oid, database: Oid) -> TableDesc {
    let owner = oids::DATABASE_OWNER;
    TableDesc {
        id,
        schema: database,
        name: "public".into(),
        kind: RelationKind::Schema,
        owner,
        grants: [(Part::Whole, acl_with_public_usage(owner))].into(),
        comments: [(Part::Whole, "standard public schema".into())].into(),
        ..TableDesc::default()
    }
}

/// Returns the databases and schemas of a newly bootstrapped cluster.
pub(crate) fn initial() -> impl Iterator<Item = TableDesc> {
    // PUBLIC may connect to a template database, but not create temporary objects in it.
    let mut template_acl = default_acl(RelationKind::Database, oids::POSTGRES_ROLE);
    template_acl[0].privileges = Privileges::CONNECT;
    let database = |id, name: &str, is_template, allows_connections| TableDesc {
        id,
        name: name.to_owned(),
        kind: RelationKind::Database,
        owner: oids::POSTGRES_ROLE,
        database: Some(DatabaseDesc { is_template, allows_connections, ..DatabaseDesc::default() }),
        grants: if is_template { [(Part::Whole, template_acl.clone())].into() } else { Default::default() },
        ..TableDesc::default()
    };
    [
        database(oids::POSTGRES_DATABASE, "postgres", false, true),
        database(oids::TEMPLATE1, "template1", true, true),
        database(oids::TEMPLATE0, "template0", true, false),
        public(oids::PUBLIC, oids::POSTGRES_DATABASE),
        public(oids::TEMPLATE1_PUBLIC, oids::TEMPLATE1),
    ]
    .into_iter()
}

impl Catalog {
    /// Finds a schema of the current database by name.
    pub fn schema_named(&self, name: &str) -> Option<Oid> {
        let built_in = BUILT_IN.iter().find(|(_, other)| *other == name).map(|(id, _)| *id);
        built_in.or_else(|| self.find(self.database, name).map(|schema| schema.id))
    }

    /// Returns the name of a schema, or an empty string if it no longer exists.
    pub fn schema_name(&self, id: Oid) -> &str {
        let built_in = BUILT_IN.iter().find(|(other, _)| *other == id).map(|(_, name)| *name);
        built_in.unwrap_or_else(|| self.get(id).map_or("", |schema| &schema.name))
    }

    /// Returns the schemas of the current database in OID order, excluding the system schemas.
    pub fn schemas(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter(|found| found.kind == RelationKind::Schema && found.schema == self.database)
    }

    /// Returns all databases in OID order.
    pub fn databases(&self) -> impl Iterator<Item = &Arc<TableDesc>> {
        self.all().filter(|found| found.kind == RelationKind::Database)
    }

    pub fn database_named(&self, name: &str) -> Option<&Arc<TableDesc>> {
        self.find(0, name)
    }

    /// Returns the OID of the database that contains an object.
    pub fn database_of(&self, object: &TableDesc) -> Oid {
        match object.kind {
            RelationKind::Database => object.id,
            RelationKind::Schema | RelationKind::Cast => object.schema,
            _ => self.get(object.schema).map_or(0, |schema| schema.schema),
        }
    }

    /// Returns whether an object belongs to `database` or is shared by all databases.
    fn is_visible_in(&self, found: &TableDesc, database: Oid) -> bool {
        found.kind == RelationKind::Database || self.database_of(found) == database
    }

    /// Returns whether an object can stay in the catalog of `database` without affecting it.
    /// Schemas of other databases can, because schemas are looked up by database.
    fn can_remain_in(&self, found: &TableDesc, database: Oid) -> bool {
        found.kind == RelationKind::Schema || self.is_visible_in(found, database)
    }

    /// Returns the catalog restricted to one database. Returns `None` if this catalog can be used
    /// as it is.
    pub fn for_database(&self, database: Oid) -> Option<Catalog> {
        if self.database == database && self.all().all(|found| self.can_remain_in(found, database)) {
            return None;
        }
        let mut restricted = Catalog::empty();
        (restricted.version, restricted.roles, restricted.database) =
            (self.version, self.roles.clone(), database);
        self.all()
            .filter(|found| self.is_visible_in(found, database))
            .for_each(|found| restricted.put(found.clone()));
        Some(restricted)
    }

    /// Incremental form of [`Catalog::for_database`]. Given an earlier version and its restriction
    /// to `database`, applies only the changes made since.
    pub fn for_database_since(
        self: &Arc<Catalog>,
        database: Oid,
        before: &Arc<Catalog>,
        restricted: &Arc<Catalog>,
    ) -> Arc<Catalog> {
        let changed = self.changed_since(before);
        if Arc::ptr_eq(before, restricted) {
            let mut current = changed.iter().filter_map(|id| self.get(*id));
            return match current.all(|found| self.can_remain_in(found, database)) {
                true => self.clone(),
                false => self.for_database(database).map_or_else(|| self.clone(), Arc::new),
            };
        }
        let mut restricted = (**restricted).clone();
        for id in changed {
            restricted.update(id, self.get(id).filter(|found| self.is_visible_in(found, database)));
        }
        (restricted.version, restricted.roles) = (self.version, self.roles.clone());
        Arc::new(restricted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_isolated() {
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
            let restricted = catalog.for_database(database).expect("the catalog has several databases");
            assert_eq!(restricted.schema_named("public"), Some(public));
            assert_eq!(restricted.tables().map(|table| table.id).collect::<Vec<_>>(), [table]);
            assert_eq!((restricted.schema_name(public), restricted.databases().count()), ("public", 4));
            // Applying the changes incrementally to the initial catalog gives the same result.
            let (before, full) = (Arc::new(Catalog::default()), Arc::new(catalog.clone()));
            let first = before.for_database(database).map_or_else(|| before.clone(), Arc::new);
            let incremental = full.for_database_since(database, &before, &first);
            let ids = |restricted: &Catalog| restricted.all().map(|found| found.id).collect::<Vec<_>>();
            assert_eq!(ids(&incremental), ids(&restricted));
        }
        assert_eq!(catalog.schema_named("pg_catalog"), Some(oids::PG_CATALOG));
    }

    #[test]
    fn older_object_takes_over_a_name() {
        let table = |id, name: &str| {
            Arc::new(TableDesc { id, schema: oids::PUBLIC, name: name.into(), ..TableDesc::default() })
        };
        let mut catalog = Catalog::default();
        // One transaction renames both tables. Its changes are applied in OID order.
        for object in [(20_001, "old"), (20_002, "t"), (20_001, "t"), (20_002, "new")] {
            catalog.put(table(object.0, object.1));
        }
        let found = |name: &str| catalog.find(oids::PUBLIC, name).map(|found| found.id);
        assert_eq!((found("t"), found("new"), found("old")), (Some(20_001), Some(20_002), None));
    }
}
