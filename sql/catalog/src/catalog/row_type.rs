//! The type of a table's rows: composite, as if CREATE TYPE had made it, with the table's OID.

use std::sync::OnceLock;

use super::TableDesc;
use crate::types::{Field, TypeKind};

/// The fields of a table's rows, made when they are first asked for. A copy makes its own, as it may get other columns.
#[derive(Debug, Default)]
pub struct RowFields(OnceLock<Box<[Field]>>);

impl Clone for RowFields {
    fn clone(&self) -> RowFields {
        RowFields::default()
    }
}

impl TableDesc {
    /// The type of the table's rows.
    pub fn row_type(&self) -> TypeKind {
        TypeKind::of_rows(self.id)
    }

    /// Its fields: the columns that are shown.
    pub fn row_fields(&self) -> &[Field] {
        let columns = self.columns.iter().filter(|column| !column.hidden);
        let fields = || {
            columns
                .map(|column| Field { domain: column.domain, ..Field::new(&column.name, column.ty) })
                .collect()
        };
        self.row_fields.0.get_or_init(fields)
    }
}
