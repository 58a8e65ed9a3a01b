//! Publications: the sets of tables whose changes logical replication sends.
//!
//! Each member of a publication is a [`Part::Publication`], so dropping a table or a schema removes
//! its membership.

use std::sync::Arc;

use cairn_sql_types::{Oid, SqlError, SqlState};

use crate::dependency::{Dependency, ObjectRef, Part};
use crate::{Catalog, DescriptorKind, IndexDesc, ObjectHeader, ReplicaIdentity, RowExpression, TableDesc};

pub use crate::proto::PublishedActions;

/// A row of `pg_publication`, with its members.
#[derive(Clone, Debug)]
pub struct PublicationDesc {
    pub header: ObjectHeader,
    /// FOR ALL TABLES. There are no members then.
    pub all_tables: bool,
    pub actions: PublishedActions,
    /// `publish_via_partition_root`.
    pub via_root: bool,
    pub members: Vec<PublicationMember>,
}

/// A table or a schema that a publication names.
#[derive(Clone, Debug, Default)]
pub struct PublicationMember {
    pub id: Oid,
    /// The OID of the table or schema.
    pub object: Oid,
    /// The column list as ascending attribute numbers, or empty if there is none.
    pub columns: Vec<i16>,
    pub filter: Option<RowExpression>,
}

/// How one publication includes one table.
#[derive(Clone, Copy, Debug)]
pub struct Inclusion<'a> {
    pub publication: &'a PublicationDesc,
    /// The table under whose name the changes are sent: the table itself or a partitioned ancestor.
    pub target: &'a Arc<TableDesc>,
    /// The column list over `target`, or empty if there is none.
    pub columns: &'a [i16],
    /// The row filter over `target`.
    pub filter: Option<&'a RowExpression>,
}

impl PublicationDesc {
    /// Finds the member for a table or schema.
    pub fn member(&self, object: Oid) -> Option<&PublicationMember> {
        self.members.iter().find(|member| member.object == object)
    }

    /// Returns how the publication includes `table`, or `None` if it does not.
    pub fn inclusion<'a>(&'a self, catalog: &'a Catalog, table: &'a Arc<TableDesc>) -> Option<Inclusion<'a>> {
        if !table.is_publishable() {
            return None;
        }
        let covers_schema = |table: &TableDesc| self.all_tables || self.member(table.schema).is_some();
        let lineage = std::iter::successors(Some(table), |table| catalog.table(table.partition_of()?));
        let topmost =
            lineage.filter(|table| covers_schema(table) || self.member(table.id).is_some()).last()?;
        let target = if self.via_root { topmost } else { table };
        let member = self.member(target.id).filter(|_| !covers_schema(target));
        let columns = member.map_or(&[][..], |member| &member.columns);
        let filter = member.and_then(|member| member.filter.as_ref());
        Some(Inclusion { publication: self, target, columns, filter })
    }

    /// Returns the tables under whose names changes are sent, as in `pg_publication_tables`.
    pub fn targets<'a>(&'a self, catalog: &'a Catalog) -> impl Iterator<Item = Inclusion<'a>> {
        let tables = catalog.tables().filter(|table| self.via_root || !table.is_partitioned());
        tables.filter_map(|table| self.inclusion(catalog, table).filter(|found| found.target.id == table.id))
    }

    pub(crate) fn add_deps(&self, deps: &mut Vec<Dependency>) {
        for member in &self.members {
            let (dependent, object) = (Part::Publication(member.id), member.object);
            deps.push(Dependency::auto(dependent, ObjectRef::whole(object)));
            for attnum in member.columns.iter().chain(member.filter.iter().flat_map(|filter| &filter.columns))
            {
                deps.push(Dependency::normal(dependent, ObjectRef { object, part: Part::Column(*attnum) }));
            }
        }
    }
}

impl Catalog {
    /// Finds a publication of the current database. Fails with 42704 if there is none.
    pub fn publication(&self, name: &str) -> Result<&Arc<PublicationDesc>, SqlError> {
        self.publications().find(|publication| publication.name == name).ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("publication \"{name}\" does not exist"))
        })
    }
}

impl TableDesc {
    /// Returns whether PostgreSQL would write the changes of this relation to its log.
    pub fn is_logged(&self) -> bool {
        !self.is_temporary() && !self.unlogged
    }

    /// Returns whether a publication can include this relation.
    pub fn is_publishable(&self) -> bool {
        self.kind == DescriptorKind::Table && self.is_logged()
    }

    /// Returns the index whose key identifies a row to subscribers. A deferrable key cannot.
    pub fn replica_identity_index(&self) -> Option<&IndexDesc> {
        self.indexes.iter().find(|index| match self.replica_identity {
            ReplicaIdentity::Default => index.primary_key && index.is_immediate_key(),
            ReplicaIdentity::Index(id) => index.id == id,
            ReplicaIdentity::Full | ReplicaIdentity::Nothing => false,
        })
    }
}

impl ReplicaIdentity {
    /// Returns the value of `pg_class.relreplident`.
    pub fn letter(self) -> u8 {
        match self {
            ReplicaIdentity::Default => b'd',
            ReplicaIdentity::Full => b'f',
            ReplicaIdentity::Nothing => b'n',
            ReplicaIdentity::Index(_) => b'i',
        }
    }
}
