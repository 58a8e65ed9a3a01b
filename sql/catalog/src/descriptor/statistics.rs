//! Statistics objects (CREATE STATISTICS), which make ANALYZE examine several columns together.

use cairn_sql_types::Oid;

use crate::cache::CatalogView;
use crate::{Catalog, TableDesc};

/// The kinds of statistics: their letters in `pg_statistic_ext.stxkind`, and their names.
pub const STATISTICS_KINDS: [(u8, &str); 3] = [(b'd', "ndistinct"), (b'f', "dependencies"), (b'm', "mcv")];

/// Maximum number of columns of a statistics object, as in PostgreSQL.
pub const MAX_STATISTICS_COLUMNS: usize = 8;

/// A statistics object. It is part of its table's descriptor, and has the table's owner.
#[derive(Clone, Debug)]
pub struct StatisticsDesc {
    pub id: Oid,
    /// It may differ from the table's schema.
    pub schema: Oid,
    pub name: String,
    /// At least 2 attribute numbers, in ascending order.
    pub columns: Vec<i16>,
    /// Letters from [`STATISTICS_KINDS`], in that order.
    pub kinds: Vec<u8>,
    /// Limit on the common combinations. `None` means `default_statistics_target`, and 0 disables
    /// the object.
    pub target: Option<u32>,
}

impl Catalog {
    /// Finds a statistics object and its table. Takes time linear in the number of tables.
    pub fn find_statistics(&self, schema: Oid, name: &str) -> Option<(&TableDesc, &StatisticsDesc)> {
        self.tables().find_map(|table| {
            let mut objects = table.statistics_objects.iter();
            Some((&**table, objects.find(|object| object.schema == schema && object.name == name)?))
        })
    }
}

impl CatalogView {
    /// Finds a statistics object and its table, in `schema` or along the search path.
    pub fn find_statistics(&self, schema: Option<&str>, name: &str) -> Option<(&TableDesc, &StatisticsDesc)> {
        self.search(schema, |schema| self.catalog.find_statistics(schema, name))
    }
}
