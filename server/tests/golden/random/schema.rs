//! Reads the current tables and columns from PostgreSQL's catalog for the statement generator.

use super::query::{Operand, ValueKind};
use crate::session::Session;

/// A table or view.
#[derive(Clone, Debug)]
pub struct Table {
    pub name: String,
    pub columns: Vec<Column>,
    pub is_view: bool,
    /// The first parent, by partitioning or inheritance.
    pub parent: Option<String>,
    /// The bound of a partition, such as `FOR VALUES IN (1)` or `DEFAULT`.
    pub bound: Option<String>,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub kind: ValueKind,
    /// Whether values have trailing blanks (`char(n)`), which some expressions preserve.
    is_padded: bool,
    /// Whether the column accepts explicit values, that is, it is not GENERATED ALWAYS.
    pub is_writable: bool,
    /// Whether the column is part of a unique index.
    pub is_key: bool,
}

/// A column of a domain is listed with the base type.
const COLUMNS_QUERY: &str = "SELECT c.relname, c.relkind,
    (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno LIMIT 1),
    pg_get_expr(c.relpartbound, c.oid), a.attname,
    coalesce((SELECT typname FROM pg_type WHERE oid = t.typbasetype), t.typname),
    a.attgenerated = '' AND a.attidentity <> 'a',
    EXISTS (SELECT 1 FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND a.attnum = ANY (i.indkey))
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = a.atttypid
WHERE c.relnamespace = 'public'::regnamespace AND c.relkind IN ('r', 'p', 'v', 'm') AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY c.relname, a.attnum";

/// Returns the tables and views, or `None` in an aborted transaction.
pub fn read(session: &mut Session) -> Option<Vec<Table>> {
    let response = session.query(COLUMNS_QUERY);
    if response.starts_with("ERROR") {
        return None;
    }
    let mut tables: Vec<Table> = Vec::new();
    for line in response.lines() {
        let fields: Vec<&str> = line.split(" | ").collect();
        let [table, relkind, parent, bound, name, type_name, is_writable, is_key] = fields[..] else {
            continue;
        };
        let Some(kind) = ValueKind::from_type_name(type_name) else { continue };
        if tables.last().is_none_or(|last| last.name != table) {
            tables.push(Table {
                name: table.to_owned(),
                columns: Vec::new(),
                is_view: matches!(relkind, "v" | "m"),
                parent: (parent != "NULL").then(|| parent.to_owned()),
                bound: (bound != "NULL").then(|| bound.replace('\'', "")),
            });
        }
        tables.last_mut().expect("just pushed").columns.push(Column {
            name: name.to_owned(),
            kind,
            is_padded: type_name == "bpchar",
            is_writable: is_writable == "t",
            is_key: is_key == "t",
        });
    }
    Some(tables)
}

impl Table {
    /// Returns the columns as operands qualified with `alias`.
    pub fn operands(&self, alias: &str) -> Vec<Operand> {
        let operand = |column: &Column| {
            let Column { name, kind, is_padded, .. } = column;
            let sql = if *is_padded { format!("{alias}.{name}::text") } else { format!("{alias}.{name}") };
            Operand { sql, kind: *kind, is_column: !is_padded }
        };
        self.columns.iter().map(operand).collect()
    }

    /// Returns the writable columns that are not part of a unique index.
    pub fn non_key_columns(&self) -> Vec<&Column> {
        self.columns.iter().filter(|column| column.is_writable && !column.is_key).collect()
    }

    /// Returns an integer column that is part of a unique index.
    pub fn integer_key(&self) -> Option<&Column> {
        self.columns.iter().find(|column| column.is_key && column.kind == ValueKind::Int)
    }
}
