//! An in-memory catalog for planner tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::system::{self, SystemView};
use cairn_sql_catalog::tree::{Constant, Definition, Expr, Form};
use cairn_sql_catalog::{
    CatalogReader, ColumnDesc, DescriptorKind, IndexColumn, IndexDesc, ObjectHeader, TableDesc, oids,
};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::{PlanSettings, Utility};
use cairn_sql_types::{StoredDefinition, TypeKind};

/// Tables by name, all in `public`.
pub struct TestCatalog {
    tables: BTreeMap<String, Arc<TableDesc>>,
    next: u32,
}

impl Default for TestCatalog {
    fn default() -> TestCatalog {
        cairn_sql_system::install();
        TestCatalog { tables: BTreeMap::new(), next: 0 }
    }
}

impl TestCatalog {
    /// Formats a stored default.
    pub fn deparse(&self, stored: &StoredDefinition) -> String {
        let settings = PlanSettings::default();
        Binder::new(self, &settings, &[])
            .deparse_row_expression(stored, &[], false)
            .expect("the default loads")
            .text
    }

    /// Applies CREATE TABLE or CREATE INDEX and returns the output for a golden script. Returns
    /// `None` for any other statement.
    pub fn apply(&mut self, utility: &Utility) -> Option<String> {
        match utility {
            Utility::CreateTable(new) => {
                self.next += 10;
                let id = 16384 + self.next;
                let mut columns: Vec<ColumnDesc> = new
                    .columns
                    .iter()
                    .enumerate()
                    .map(|(i, c)| ColumnDesc {
                        name: c.name.clone(),
                        ty: c.ty,
                        not_null: c.not_null.is_some(),
                        default: if c.sequence.is_some() { Some(stored_one()) } else { c.default.clone() },
                        attnum: i as i16 + 1,
                        ..ColumnDesc::default()
                    })
                    .collect();
                let position = |name: &str| {
                    new.columns.iter().position(|c| c.name == name).expect("binder checked the column")
                };
                let mut indexes = Vec::new();
                for constraint in &new.keys {
                    let keys: Vec<String> = constraint.columns.iter().map(|c| c.name.clone()).collect();
                    let index = IndexDesc {
                        id: id + 1 + indexes.len() as u32,
                        name: match (&constraint.name, constraint.primary_key) {
                            (Some(name), _) => name.name.clone(),
                            (None, true) => format!("{}_pkey", new.name.name),
                            (None, false) => format!("{}_{}_key", new.name.name, keys.join("_")),
                        },
                        unique: true,
                        columns: keys.iter().map(|k| IndexColumn::new(position(k))).collect(),
                        primary_key: constraint.primary_key,
                        constraint: true,
                        ..IndexDesc::default()
                    };
                    if constraint.primary_key { indexes.insert(0, index) } else { indexes.push(index) }
                }
                if !indexes.first().is_some_and(|i: &IndexDesc| i.primary_key) {
                    columns.push(ColumnDesc {
                        name: "rowid".into(),
                        ty: TypeKind::Int8.into(),
                        not_null: true,
                        attnum: columns.len() as i16 + 1,
                        hidden: true,
                        ..ColumnDesc::default()
                    });
                    let index = IndexDesc {
                        id: id + 9,
                        name: format!("{}_rowid", new.name.name),
                        unique: true,
                        columns: vec![IndexColumn::new(columns.len() - 1)],
                        ..IndexDesc::default()
                    };
                    indexes.insert(0, index);
                }
                let defaults: Vec<String> = columns
                    .iter()
                    .filter_map(|c| Some(format!("{} default {}", c.name, self.deparse(c.default.as_ref()?))))
                    .collect();
                let table = TableDesc {
                    header: ObjectHeader {
                        id,
                        schema: oids::PUBLIC,
                        name: new.name.name.clone(),
                        kind: DescriptorKind::Table,
                        version: 1,
                        ..ObjectHeader::default()
                    },
                    next_attnum: columns.len() as i16 + 1,
                    columns,
                    indexes,
                    ..TableDesc::default()
                };
                self.tables.insert(table.name.clone(), Arc::new(table));
                Some(["ok".to_owned()].into_iter().chain(defaults).collect::<Vec<_>>().join("\n"))
            }
            Utility::CreateIndex(new) => {
                let Some(table) = self.tables.get(&new.table.name).cloned() else {
                    return Some("no such table".into());
                };
                let settings = PlanSettings::default();
                let index = match Binder::new(self, &settings, &[]).bind_create_index(&table, new) {
                    Ok(index) => index,
                    Err(error) => return Some(format!("ERROR {}", error.message())),
                };
                let table = Arc::make_mut(self.tables.get_mut(&new.table.name).expect("just found"));
                let id = table.id + 1 + table.indexes.len() as u32;
                table.indexes.push(IndexDesc { id, ..index });
                Some("ok".into())
            }
            _ => None,
        }
    }
}

impl CatalogReader for TestCatalog {
    fn table(&self, schema: Option<&str>, name: &str) -> Option<Arc<TableDesc>> {
        schema.is_none_or(|s| s == "public").then(|| self.tables.get(name).cloned()).flatten()
    }

    fn relation(&self, id: u32) -> Option<Arc<TableDesc>> {
        self.tables.values().find(|table| table.id == id).cloned()
    }

    fn system_view(&self, schema: Option<&str>, name: &str) -> Option<&'static SystemView> {
        system::lookup(schema, name)
    }

    fn version(&self) -> u64 {
        1
    }
}

/// Builds a catalog from DDL statements.
#[allow(dead_code, reason = "not every test needs it")]
pub fn with_tables(statements: &[&str]) -> TestCatalog {
    let mut catalog = TestCatalog::default();
    for sql in statements {
        for parsed in cairn_sql_parser::parse::parse(sql).expect("test SQL parses") {
            let planned =
                cairn_sql_planner::plan::plan(&parsed.statement, &catalog, &[], &Default::default());
            if let Ok(cairn_sql_planner::plan::PlannedStatement::Utility(utility)) = planned {
                catalog.apply(&utility);
            }
        }
    }
    catalog
}

/// Returns the stored form of the constant 1, which stands for the next value of a sequence.
fn stored_one() -> StoredDefinition {
    Definition::of_expr(Expr::leaf(Form::Const(Constant::Text("1".into())), TypeKind::Int4)).encode()
}
