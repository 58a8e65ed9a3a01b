//! The row type of a table: a composite type with the table's columns as fields and the table's
//! OID.

use std::sync::OnceLock;

use cairn_sql_types::{Field, TypeKind};

use crate::TableDesc;

/// The lazily built fields of a row type. A clone starts empty, because the cloned descriptor may
/// get different columns.
#[derive(Debug, Default)]
pub struct RowFields(OnceLock<Box<[Field]>>);

impl Clone for RowFields {
    fn clone(&self) -> RowFields {
        RowFields::default()
    }
}

impl TableDesc {
    pub fn row_type(&self) -> TypeKind {
        TypeKind::row_type(self.id)
    }

    /// Returns the fields of the row type: all columns except the hidden row id.
    pub fn row_fields(&self) -> &[Field] {
        let columns = self.columns.iter().filter(|column| !column.hidden);
        let fields = || columns.map(|column| Field::new(&column.name, column.ty)).collect();
        self.row_fields.0.get_or_init(fields)
    }
}
