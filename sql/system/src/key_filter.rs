//! Lets a view skip the rows that a lookup by OID or name would discard.

use cairn_sql_types::{Datum, Oid};

use crate::CatalogSource;

/// The value that the scan requires in one column, if any. The scan checks all rows again.
pub(crate) struct KeyFilter(Option<Datum>);

impl KeyFilter {
    /// Returns the filter on a column of the view that is being built.
    pub fn on(source: &dyn CatalogSource, column: &str) -> KeyFilter {
        KeyFilter(source.required_value(column))
    }

    pub fn accepts_oid(&self, oid: Oid) -> bool {
        !matches!(self.0, Some(Datum::Oid(required)) if required != oid)
    }

    pub fn accepts_name(&self, name: &str) -> bool {
        self.0.as_ref().and_then(Datum::as_str).is_none_or(|required| required == name)
    }
}
