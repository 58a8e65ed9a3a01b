//! What names stand for in the statements of a routine, besides tables and columns.

use std::sync::Arc;

use super::OutputColumn;
use super::logical::{Op, Plan};
use crate::catalog::Bindings;
use crate::types::{Field, Type};

/// The variables and parameters around a statement. Its plan has them as parameters, numbered like their slots.
#[derive(Debug, Default)]
pub struct Variables {
    /// The innermost last.
    pub all: Vec<Variable>,
    /// Types of all slots.
    pub types: Vec<Option<Type>>,
    /// Transition tables of a trigger.
    pub tables: Vec<RowsTable>,
    /// Where a name could also be a column, it is the column; else it is an error.
    pub columns_first: bool,
    /// Slot of an array whose first element has the subscript 0.
    pub from_zero: Option<usize>,
    /// Bindings of a SQL-standard body, whose statements are in stored form.
    pub bindings: Option<Arc<Bindings>>,
}

/// A variable.
#[derive(Clone, Debug)]
pub struct Variable {
    /// The block's or function's name, which may stand before its own.
    pub label: Option<Arc<str>>,
    /// Name.
    pub name: Arc<str>,
    /// Slot.
    pub slot: usize,
    /// Type.
    pub ty: Type,
    /// Its fields, where it is a row or a record that has been assigned.
    pub fields: Option<Arc<[Field]>>,
}

/// Rows that are at hand when the statement runs.
#[derive(Clone, Debug)]
pub struct RowsTable {
    /// Name.
    pub name: Arc<str>,
    /// Under which number the plan reads it, which no table of WITH has.
    pub number: usize,
    /// Columns.
    pub schema: Vec<OutputColumn>,
}

impl RowsTable {
    /// The plan that reads it.
    pub fn scan(&self) -> Plan {
        let columns = (0..self.schema.len()).collect();
        let op = Op::TableOfWith { number: self.number, name: self.name.clone(), columns, rows: 100.0 };
        Plan { op, schema: self.schema.clone() }
    }
}

impl Variables {
    /// The variable that the first parts of a name are, and how many of them; the rest names fields.
    pub fn find(&self, parts: &[&str]) -> Option<(&Variable, usize)> {
        let bare = |variable: &&Variable| parts.first().is_some_and(|name| *variable.name == **name);
        if let Some(found) = self.all.iter().rev().find(bare) {
            return Some((found, 1));
        }
        let [label, name, ..] = parts else { return None };
        let labeled =
            |variable: &&Variable| variable.label.as_deref() == Some(*label) && *variable.name == **name;
        self.all.iter().rev().find(labeled).map(|found| (found, 2))
    }

    /// The fields of what is in a slot.
    pub fn fields_of(&self, slot: usize) -> Option<&Arc<[Field]>> {
        self.all.iter().rev().find(|variable| variable.slot == slot)?.fields.as_ref()
    }
}
