//! Lets a view skip the rows that a lookup by OID or name would discard. The scan checks all rows
//! again, so a view may return more.

use std::sync::Arc;

use cairn_sql_catalog::object_index::ObjectKey;
use cairn_sql_catalog::system::lookup::LookupKind;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, TableDesc};
use cairn_sql_types::{Datum, Oid};

use crate::{CatalogSource, SystemView};

/// The values that a scan requires in the [lookup columns](SystemView::lookup_columns) of a view.
#[derive(Default)]
pub(crate) struct KeyFilter {
    pub oid: Option<Oid>,
    pub name: Option<String>,
    pub schema: Option<Oid>,
}

/// Stands for a schema that does not exist.
const NO_SCHEMA: Oid = Oid::MAX;

impl KeyFilter {
    /// Returns the filter of the view that is being built.
    pub fn of(source: &dyn CatalogSource, view: &SystemView) -> KeyFilter {
        let mut filter = KeyFilter::default();
        for (column, kind) in view.lookup_columns() {
            let Some(value) = source.required_value(column) else { continue };
            match (kind, &value, value.as_str()) {
                (LookupKind::Oid, Datum::Oid(oid), _) => filter.oid = Some(*oid),
                (LookupKind::Name, _, Some(name)) => filter.name = Some(name.to_owned()),
                (LookupKind::Schema, Datum::Oid(oid), _) => filter.schema = Some(*oid),
                (LookupKind::Schema, _, Some(name)) => {
                    filter.schema = Some(source.objects().schema_named(name).unwrap_or(NO_SCHEMA))
                }
                _ => {}
            }
        }
        filter
    }

    /// Returns the filter on two columns of a view that has no lookup columns.
    pub fn on(source: &dyn CatalogSource, oid: &str, name: &str) -> KeyFilter {
        KeyFilter {
            oid: if let Some(Datum::Oid(oid)) = source.required_value(oid) { Some(oid) } else { None },
            name: source.required_value(name).as_ref().and_then(Datum::as_str).map(str::to_owned),
            schema: None,
        }
    }

    pub fn accepts_oid(&self, oid: Oid) -> bool {
        self.oid.is_none_or(|required| required == oid)
    }

    pub fn accepts_name(&self, name: &str) -> bool {
        self.name.as_ref().is_none_or(|required| required == name)
    }

    pub fn accepts(&self, oid: Oid, name: &str, schema: Oid) -> bool {
        self.accepts_oid(oid)
            && self.accepts_name(name)
            && self.schema.is_none_or(|required| required == schema)
    }

    /// Returns, in OID order, a superset of the relations and types that match the filter or have
    /// a part that does.
    pub fn candidates<'a>(&self, catalog: &'a Catalog) -> Vec<&'a Descriptor> {
        let mut found: Vec<&Descriptor> = match (self.oid, &self.name, self.schema) {
            (Some(oid), ..) => catalog.objects_with(ObjectKey::Part(oid)).chain(catalog.get(oid)).collect(),
            (None, Some(name), Some(schema)) => {
                catalog.objects_with(ObjectKey::Name(name.as_str().into(), schema)).collect()
            }
            (None, Some(name), None) => catalog.namesakes(name).collect(),
            (None, None, Some(schema)) => catalog.objects_with(ObjectKey::Container(schema)).collect(),
            (None, None, None) => return catalog.all().collect(),
        };
        found.sort_unstable_by_key(|object| object.id);
        found.dedup_by_key(|object| object.id);
        found
    }

    /// Returns the relations among the [candidates](KeyFilter::candidates).
    pub fn relations(&self, source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
        self.candidates(&source.objects()).into_iter().filter_map(Descriptor::as_table).cloned().collect()
    }

    /// Like [`KeyFilter::relations`], without views and sequences.
    pub fn tables(&self, source: &dyn CatalogSource) -> Vec<Arc<TableDesc>> {
        let mut tables = self.relations(source);
        tables.retain(|table| table.kind == DescriptorKind::Table);
        tables
    }
}
