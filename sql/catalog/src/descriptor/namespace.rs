//! Schemas and databases.
//!
//! A schema's `schema` field holds its database, so the objects of a database are found through its
//! schemas.
//!
//! The initial databases and schemas have no stored descriptor until they are first altered.
//! Dropping one stores a descriptor with an empty name as a tombstone.

use std::sync::Arc;

use cairn_sql_types::Oid;
use cairn_sql_types::collation::Locale;

use crate::dependency::Part;
use crate::object_index::ObjectKey;
use crate::privilege::{AclItem, DefaultPrivileges, Privileges, default_acl};
use crate::{Catalog, Descriptor, DescriptorKind, EventTriggerDesc, ObjectHeader, oids};

/// The descriptor of a schema.
#[derive(Clone, Debug)]
pub struct SchemaDesc {
    pub header: ObjectHeader,
    /// ALTER DEFAULT PRIVILEGES for objects that will be created in the schema.
    pub default_privileges: Vec<DefaultPrivileges>,
    /// True for the `public` schema of an initial database, and for its copies in other databases.
    /// It affects only the stored form.
    pub is_initial: bool,
    /// The bucket in which a distributed schema stores its tables.
    pub bucket: Option<u8>,
}

/// The descriptor of a database, like a row of `pg_database`.
#[derive(Clone, Debug)]
pub struct DatabaseDesc {
    pub header: ObjectHeader,
    /// The locale of the collation `default`. It never changes.
    pub locale: Locale,
    /// The number of the tablespace for new tables.
    pub tablespace: u8,
    /// Any role with CREATEDB may copy the database.
    pub is_template: bool,
    pub allows_connections: bool,
    /// Maximum number of sessions per node. Negative means unlimited.
    pub connection_limit: i32,
    /// Subscriptions, in OID order.
    pub subscriptions: Vec<super::subscription::SubscriptionDesc>,
    /// Session defaults for all roles, as names and values.
    pub settings: Vec<(String, String)>,
    /// The comment on extension `plpgsql`, which has no descriptor. `None` means the default
    /// comment; an empty string means no comment.
    pub plpgsql_comment: Option<String>,
    /// Maintained by the replication slots.
    pub log_level: crate::change_log::LogLevel,
    pub log_scope: crate::change_log::LogScope,
    /// Event triggers, sorted by name.
    pub event_triggers: Vec<EventTriggerDesc>,
    /// ALTER DEFAULT PRIVILEGES for objects that will be created in the database.
    pub default_privileges: Vec<DefaultPrivileges>,
}

impl SchemaDesc {
    /// Creates the descriptor of a schema in `database`.
    pub fn new(id: Oid, database: Oid, name: &str, owner: Oid) -> SchemaDesc {
        let header = ObjectHeader::new(DescriptorKind::Schema, id, database, name).owned_by(owner);
        SchemaDesc { header, default_privileges: Vec::new(), is_initial: false, bucket: None }
    }
}

impl DatabaseDesc {
    /// Creates the descriptor of a database with the default options.
    pub fn new(id: Oid, name: &str, owner: Oid) -> DatabaseDesc {
        DatabaseDesc {
            header: ObjectHeader::new(DescriptorKind::Database, id, 0, name).owned_by(owner),
            locale: Locale::default(),
            tablespace: 0,
            is_template: false,
            allows_connections: true,
            connection_limit: -1,
            subscriptions: Vec::new(),
            settings: Vec::new(),
            plpgsql_comment: None,
            log_level: Default::default(),
            log_scope: Default::default(),
            event_triggers: Vec::new(),
            default_privileges: Vec::new(),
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
pub fn built_in() -> impl Iterator<Item = SchemaDesc> {
    BUILT_IN.iter().map(|(id, name)| {
        let mut schema = SchemaDesc::new(*id, 0, name, oids::POSTGRES_ROLE);
        schema.grants.insert(Part::Whole, acl_with_public_usage(oids::POSTGRES_ROLE));
        schema
    })
}

/// Returns a schema ACL that grants USAGE to PUBLIC.
fn acl_with_public_usage(owner: Oid) -> Vec<AclItem> {
    let mut grants = default_acl(DescriptorKind::Schema, owner);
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
pub fn public(id: Oid, database: Oid) -> SchemaDesc {
    let mut schema = SchemaDesc::new(id, database, "public", oids::DATABASE_OWNER);
    schema.grants.insert(Part::Whole, acl_with_public_usage(oids::DATABASE_OWNER));
    schema.comments.insert(Part::Whole, "standard public schema".into());
    schema
}

/// Returns the databases and schemas of a newly bootstrapped cluster.
pub(crate) fn initial() -> impl Iterator<Item = Descriptor> {
    // PUBLIC may connect to a template database, but not create temporary objects in it.
    let mut template_acl = default_acl(DescriptorKind::Database, oids::POSTGRES_ROLE);
    template_acl[0].privileges = Privileges::CONNECT;
    let database = |id, name: &str, is_template, allows_connections| {
        let mut database = DatabaseDesc {
            is_template,
            allows_connections,
            ..DatabaseDesc::new(id, name, oids::POSTGRES_ROLE)
        };
        if is_template {
            database.grants.insert(Part::Whole, template_acl.clone());
        }
        Descriptor::from(database)
    };
    let schema = |id, database| Descriptor::from(SchemaDesc { is_initial: true, ..public(id, database) });
    [
        database(oids::POSTGRES_DATABASE, "postgres", false, true),
        database(oids::TEMPLATE1, "template1", true, true),
        database(oids::TEMPLATE0, "template0", true, false),
        schema(oids::PUBLIC, oids::POSTGRES_DATABASE),
        schema(oids::TEMPLATE1_PUBLIC, oids::TEMPLATE1),
    ]
    .into_iter()
}

impl Catalog {
    /// Finds a schema of the current database by name.
    pub fn schema_named(&self, name: &str) -> Option<Oid> {
        let built_in = BUILT_IN.iter().find(|(_, other)| *other == name).map(|(id, _)| *id);
        built_in.or_else(|| self.find_object(self.database, name).map(|schema| schema.id))
    }

    /// Returns the name of a schema, or an empty string if it no longer exists.
    pub fn schema_name(&self, id: Oid) -> &str {
        let built_in = BUILT_IN.iter().find(|(other, _)| *other == id).map(|(_, name)| *name);
        built_in.unwrap_or_else(|| self.get(id).map_or("", |schema| &schema.name))
    }

    /// Returns the schemas of the current database in OID order, excluding the system schemas.
    pub fn schemas(&self) -> impl Iterator<Item = &Arc<SchemaDesc>> {
        self.objects_with(ObjectKey::Container(self.database)).filter_map(Descriptor::as_schema)
    }

    /// Returns all databases in OID order.
    pub fn databases(&self) -> impl Iterator<Item = &Arc<DatabaseDesc>> {
        self.objects_with(ObjectKey::Container(0)).filter_map(Descriptor::as_database)
    }

    /// Finds a database by OID.
    pub fn database_by_id(&self, id: Oid) -> Option<&Arc<DatabaseDesc>> {
        self.get(id)?.as_database()
    }

    pub fn database_named(&self, name: &str) -> Option<&Arc<DatabaseDesc>> {
        self.find_object(0, name)?.as_database()
    }

    /// Returns the OID of the database that contains an object.
    pub fn database_of(&self, object: &ObjectHeader) -> Oid {
        match object.kind {
            DescriptorKind::Database => object.id,
            DescriptorKind::Schema
            | DescriptorKind::Cast
            | DescriptorKind::Publication
            | DescriptorKind::RoleSettings => object.schema,
            DescriptorKind::Extension if self.database_by_id(object.schema).is_some() => object.schema,
            _ => self.get(object.schema).map_or(0, |schema| schema.schema),
        }
    }

    /// Returns whether an object belongs to `database` or is shared by all databases.
    fn is_visible_in(&self, found: &ObjectHeader, database: Oid) -> bool {
        found.kind.is_shared()
            || found.kind == DescriptorKind::RoleSettings
            || self.database_of(found) == database
    }

    /// Returns whether an object can stay in the catalog of `database` without affecting it.
    /// Schemas of other databases can, because schemas are looked up by database.
    fn can_remain_in(&self, found: &ObjectHeader, database: Oid) -> bool {
        found.kind == DescriptorKind::Schema || self.is_visible_in(found, database)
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
    use crate::TableDesc;

    fn table(id: Oid, schema: Oid, name: &str) -> TableDesc {
        TableDesc {
            header: ObjectHeader::new(DescriptorKind::Table, id, schema, name),
            ..TableDesc::default()
        }
    }

    #[test]
    fn databases_are_isolated() {
        let mut catalog = Catalog::default();
        catalog.put(DatabaseDesc::new(20_000, "other", oids::POSTGRES_ROLE));
        catalog.put(SchemaDesc::new(20_001, 20_000, "public", oids::POSTGRES_ROLE));
        catalog.put(table(20_002, 20_001, "t"));
        catalog.put(table(20_003, oids::PUBLIC, "t"));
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
        let mut catalog = Catalog::default();
        // One transaction renames both tables. Its changes are applied in OID order.
        for object in [(20_001, "old"), (20_002, "t"), (20_001, "t"), (20_002, "new")] {
            catalog.put(table(object.0, oids::PUBLIC, object.1));
        }
        let found = |name: &str| catalog.find(oids::PUBLIC, name).map(|found| found.id);
        assert_eq!((found("t"), found("new"), found("old")), (Some(20_001), Some(20_002), None));
    }
}
