//! The variables, arguments and transition tables that a statement inside a routine can reference.

use std::sync::Arc;

use cairn_sql_types::{Field, Type};

use super::OutputColumn;
use super::logical::{Op, Plan};

/// The variables and arguments in scope for a statement. Its plan sees them as parameters, numbered
/// by slot.
#[derive(Debug, Default)]
pub struct Variables {
    /// Ordered with the innermost scope last.
    pub all: Vec<Variable>,
    /// Types of all slots.
    pub types: Vec<Option<Type>>,
    /// Transition tables of a trigger.
    pub tables: Vec<TransitionTableRef>,
    pub conflict: VariableConflict,
    /// Slot of the array whose first subscript is 0 (`TG_ARGV`).
    pub zero_based_slot: Option<usize>,
}

/// The meaning of a name that matches both a variable and a column (`#variable_conflict`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VariableConflict {
    #[default]
    Error,
    UseVariable,
    UseColumn,
}

#[derive(Clone, Debug)]
pub struct Variable {
    /// The label of the block or the name of the function, which can qualify the variable's name.
    pub label: Option<Arc<str>>,
    pub name: Arc<str>,
    pub slot: usize,
    pub ty: Type,
    /// The fields, for a row variable or an assigned record.
    pub fields: Option<Arc<[Field]>>,
}

/// A transition table of a trigger. Its rows are supplied when the statement runs.
#[derive(Clone, Debug)]
pub struct TransitionTableRef {
    pub name: Arc<str>,
    /// The CTE id under which the plan reads it. No real CTE has this id.
    pub number: usize,
    pub schema: Vec<OutputColumn>,
}

impl TransitionTableRef {
    /// Builds the plan that scans the table.
    pub fn scan(&self) -> Plan {
        let columns = (0..self.schema.len()).collect();
        let op = Op::CteScan { number: self.number, name: self.name.clone(), columns };
        Plan { op, schema: self.schema.clone() }
    }
}

impl Variables {
    /// Resolves the leading parts of a name to a variable. Also returns how many parts were used;
    /// the rest name fields.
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

    /// Returns the fields of the variable in `slot`.
    pub fn fields_of(&self, slot: usize) -> Option<&Arc<[Field]>> {
        self.all.iter().rev().find(|variable| variable.slot == slot)?.fields.as_ref()
    }
}
