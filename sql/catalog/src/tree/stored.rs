//! The definitions in descriptors: where they are, and what they use.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_types::Oid;

use super::{Definition, Form, NEW_ROW, ROW, is_tree};
use crate::dependency::{ObjectRef, Part, objects_in_text};
use crate::descriptor::row_expression::{RowExpression, replace_columns};
use crate::{Descriptor, IndexKey, RoutineDefinition, RuleDesc, TableDesc, TypeForm, ViewDesc};

/// A place in a descriptor that holds a definition.
pub enum DefinitionSlot<'d> {
    /// The default of a column, domain or argument.
    Default(&'d mut String),
    /// An expression over the row of its own table.
    OverRow(&'d mut String),
    /// A publication's condition on the table with this OID.
    RowFilter(Oid, &'d mut String),
    DomainCheck(&'d mut String),
    TriggerCondition(&'d mut String),
    View(&'d mut ViewDesc),
    Policy(&'d mut ViewDesc),
    Rule(&'d mut RuleDesc),
    /// A routine with a SQL-standard body.
    Body(&'d mut RoutineDefinition),
}

impl<'d> DefinitionSlot<'d> {
    /// Returns its stored definitions.
    pub fn into_stored(self) -> Vec<&'d mut String> {
        match self {
            DefinitionSlot::Default(stored)
            | DefinitionSlot::OverRow(stored)
            | DefinitionSlot::RowFilter(_, stored)
            | DefinitionSlot::DomainCheck(stored)
            | DefinitionSlot::TriggerCondition(stored) => vec![stored],
            DefinitionSlot::View(view) | DefinitionSlot::Policy(view) => vec![&mut view.query],
            DefinitionSlot::Rule(rule) => rule.condition.iter_mut().chain(&mut rule.actions).collect(),
            DefinitionSlot::Body(routine) => routine.sql_body.iter_mut().collect(),
        }
    }
}

impl Descriptor {
    /// Calls `visit` with each place that holds a definition.
    pub fn for_each_definition(&mut self, visit: &mut dyn FnMut(DefinitionSlot<'_>)) {
        match self {
            Descriptor::Relation(table) => Arc::make_mut(table).for_each_definition(visit),
            Descriptor::Type(ty) => {
                if let TypeForm::Domain(domain) = &mut Arc::make_mut(ty).form {
                    domain.default.iter_mut().map(DefinitionSlot::Default).for_each(&mut *visit);
                    domain
                        .checks
                        .iter_mut()
                        .for_each(|check| visit(DefinitionSlot::DomainCheck(&mut check.condition)));
                }
            }
            Descriptor::Routine(routine) => {
                let routine = &mut Arc::make_mut(routine).definition;
                routine
                    .args
                    .iter_mut()
                    .flat_map(|arg| &mut arg.default)
                    .map(DefinitionSlot::Default)
                    .for_each(&mut *visit);
                if routine.sql_body.is_some() {
                    visit(DefinitionSlot::Body(routine));
                }
            }
            Descriptor::Publication(publication) => {
                for member in &mut Arc::make_mut(publication).members {
                    member
                        .filter
                        .iter_mut()
                        .for_each(|filter| visit(DefinitionSlot::RowFilter(member.object, &mut filter.text)));
                }
            }
            _ => {}
        }
    }

    /// Returns all its stored definitions.
    pub fn definitions(&self) -> Vec<String> {
        let mut all = Vec::new();
        self.clone()
            .for_each_definition(&mut |slot| all.extend(slot.into_stored().into_iter().map(std::mem::take)));
        all
    }

    /// Returns a copy in which `change` has edited every tree, or `None` if it has changed none.
    pub fn edit_definitions(&self, change: &dyn Fn(&mut Definition)) -> Option<Descriptor> {
        let (mut edited, mut is_changed) = (self.clone(), false);
        edited.for_each_definition(&mut |slot| {
            for stored in slot.into_stored() {
                let new = Definition::edit(stored, change);
                is_changed |= new != *stored;
                *stored = new;
            }
        });
        edited.as_table_mut().into_iter().for_each(TableDesc::unbind_expressions);
        is_changed.then_some(edited)
    }

    /// Returns the trees that can hold queries: those of a view, its rules and policies, or a
    /// routine's body. Each comes with its owning part.
    pub(crate) fn queries(&self) -> Vec<(Part, &String)> {
        let mut all: Vec<_> = self
            .as_routine()
            .iter()
            .flat_map(|routine| &routine.definition.sql_body)
            .map(|body| (Part::Whole, body))
            .collect();
        if let Some(table) = self.as_table() {
            all.extend(table.view.iter().map(|view| (Part::Whole, &view.query)));
            for rule in &table.rules {
                all.extend(rule.definitions().map(|stored| (Part::Rule(rule.id), stored)));
            }
            for policy in &table.policies {
                all.extend(policy.conditions().map(|condition| (Part::Policy(policy.id), &condition.query)));
            }
        }
        all.retain(|(_, stored)| is_tree(stored));
        all
    }
}

impl TableDesc {
    fn for_each_definition(&mut self, visit: &mut dyn FnMut(DefinitionSlot<'_>)) {
        self.expressions_mut().for_each(|expression| visit(DefinitionSlot::OverRow(&mut expression.text)));
        self.columns
            .iter_mut()
            .flat_map(|column| &mut column.default)
            .map(DefinitionSlot::Default)
            .for_each(&mut *visit);
        self.checks.iter_mut().for_each(|check| visit(DefinitionSlot::OverRow(&mut check.condition)));
        self.triggers
            .iter_mut()
            .flat_map(|trigger| &mut trigger.condition)
            .map(DefinitionSlot::TriggerCondition)
            .for_each(&mut *visit);
        self.view.iter_mut().map(DefinitionSlot::View).for_each(&mut *visit);
        let conditions =
            self.policies.iter_mut().flat_map(|policy| policy.using.iter_mut().chain(&mut policy.check));
        conditions.map(DefinitionSlot::Policy).for_each(&mut *visit);
        self.rules.iter_mut().map(DefinitionSlot::Rule).for_each(visit);
    }

    fn expressions_mut(&mut self) -> impl Iterator<Item = &mut RowExpression> {
        let (mut all, mut keys) = (Vec::new(), Vec::new());
        all.extend(self.columns.iter_mut().flat_map(|column| &mut column.generated));
        keys.extend(self.partition_key.iter_mut().flat_map(|key| &mut key.columns));
        for index in &mut self.indexes {
            all.extend(&mut index.predicate);
            keys.extend(&mut index.columns);
        }
        all.into_iter().chain(keys.into_iter().filter_map(|part| match &mut part.key {
            IndexKey::Expression(_, expression) => Some(expression),
            IndexKey::Column(_) => None,
        }))
    }

    /// Clears [`RowExpression::body_facts`].
    pub fn forget_body_facts(&mut self) {
        self.expressions_mut().for_each(|expression| expression.body_facts = Default::default());
    }

    fn unbind_expressions(&mut self) {
        self.expressions_mut().for_each(|expression| *expression = expression.remap(&Some));
    }
}

/// Returns the objects, and the columns and fields of other objects, that a stored definition uses.
pub fn objects_in(stored: &str) -> Vec<ObjectRef> {
    match is_tree(stored) {
        true => Definition::read(stored, |definition| definition.references(None).into_iter().collect())
            .unwrap_or_default(),
        false => objects_in_text(stored),
    }
}

/// Returns the attribute numbers of the columns of its own row, or rows, that an expression uses.
pub fn columns_in(stored: &str) -> BTreeSet<i16> {
    let used = std::cell::RefCell::new(BTreeSet::new());
    remap_columns(stored, &|attnum| used.borrow_mut().insert(attnum).then_some(attnum));
    used.into_inner()
}

/// Returns a stored expression over a row with its attribute numbers mapped by `number`. Unmapped
/// numbers are unchanged.
pub fn remap_columns(stored: &str, number: &dyn Fn(i16) -> Option<i16>) -> String {
    if !is_tree(stored) {
        return replace_columns(stored, |attnum| Some(format!("\"${}\"", number(attnum)?)));
    }
    Definition::edit(stored, |definition| {
        definition.for_each_expr(&mut |expr| {
            if let Form::Column(ROW | NEW_ROW, attnum) = &mut expr.form {
                *attnum = number(*attnum).unwrap_or(*attnum);
            }
        });
    })
}
