//! The columns by which a system view finds rows without enumerating the catalog. They take the
//! place of the indexes on PostgreSQL's system tables.

use super::{PG_CATALOG, SystemView};

/// What a column says about the object that its row describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupKind {
    /// Its OID, or the OID of one of its parts.
    Oid,
    /// Its name, or the name of one of its indexes.
    Name,
    /// The OID or the name of its schema.
    Schema,
}

/// How far equality conditions narrow the scan of a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupScope {
    /// The scan enumerates the catalog.
    Catalog,
    /// It enumerates a schema.
    Schema,
    /// It enumerates the objects of one name in all schemas.
    Namesakes,
    /// It examines one object.
    Object,
}

impl SystemView {
    /// Returns the columns that this view's function can look up.
    pub fn lookup_columns(&self) -> &'static [(&'static str, LookupKind)] {
        use LookupKind::{Name, Oid, Schema};
        if self.schema != PG_CATALOG {
            return match self.name {
                "tables" | "columns" | "views" | "table_constraints" | "key_column_usage" => {
                    &[("table_name", Name), ("table_schema", Schema)]
                }
                "triggers" => &[("event_object_table", Name), ("event_object_schema", Schema)],
                "sequences" => &[("sequence_name", Name), ("sequence_schema", Schema)],
                _ => &[],
            };
        }
        match self.name {
            "pg_namespace" => &[("oid", Oid), ("nspname", Name)],
            "pg_class" => &[("oid", Oid), ("relname", Name), ("relnamespace", Schema)],
            "pg_type" => &[("oid", Oid), ("typname", Name), ("typnamespace", Schema)],
            "pg_attribute" => &[("attrelid", Oid)],
            "pg_attrdef" => &[("oid", Oid), ("adrelid", Oid)],
            "pg_depend" => &[("objid", Oid), ("refobjid", Oid)],
            "pg_index" => &[("indrelid", Oid), ("indexrelid", Oid)],
            "pg_constraint" => &[("conrelid", Oid), ("connamespace", Schema)],
            "pg_trigger" => &[("tgrelid", Oid)],
            "pg_rewrite" => &[("ev_class", Oid)],
            "pg_policy" => &[("polrelid", Oid)],
            "pg_sequence" => &[("seqrelid", Oid)],
            "pg_inherits" => &[("inhrelid", Oid), ("inhparent", Oid)],
            "pg_partitioned_table" => &[("partrelid", Oid)],
            "pg_statistic_ext" => &[("stxrelid", Oid)],
            "pg_description" => &[("objoid", Oid)],
            "pg_tables" | "pg_policies" | "pg_stats" => &[("tablename", Name), ("schemaname", Schema)],
            "pg_indexes" => &[("tablename", Name), ("indexname", Name), ("schemaname", Schema)],
            "pg_views" => &[("viewname", Name), ("schemaname", Schema)],
            "pg_matviews" => &[("matviewname", Name), ("schemaname", Schema)],
            _ => &[],
        }
    }

    /// Returns the kind of the column at `position`, if it is a lookup column.
    pub fn lookup_kind(&self, position: usize) -> Option<LookupKind> {
        let mut columns = self.lookup_columns().iter();
        columns.find(|(name, _)| *name == self.columns[position].0).map(|(_, kind)| *kind)
    }

    /// Returns the scope of a scan that requires one value in each column at `positions`.
    pub fn lookup_scope(&self, positions: &[usize]) -> LookupScope {
        let has = |kind| positions.iter().any(|position| self.lookup_kind(*position) == Some(kind));
        match (has(LookupKind::Oid), has(LookupKind::Name), has(LookupKind::Schema)) {
            (true, ..) | (_, true, true) => LookupScope::Object,
            (_, true, _) if self.name == "pg_namespace" => LookupScope::Object,
            (_, true, _) => LookupScope::Namesakes,
            (_, _, true) => LookupScope::Schema,
            _ => LookupScope::Catalog,
        }
    }

    /// Returns whether one value of the column at `position` usually selects few rows.
    pub fn is_selective(&self, position: usize) -> bool {
        match self.lookup_kind(position) {
            Some(kind) => kind != LookupKind::Schema,
            None => matches!(self.columns[position].0, "oid" | "reltype" | "typrelid" | "confrelid"),
        }
    }
}
