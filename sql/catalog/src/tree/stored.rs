//! The definitions in descriptors: where they are, and what they use.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_types::StoredDefinition;

use super::{Definition, Expr, Form, NEW_ROW, Node, ROW};
use crate::dependency::{ObjectRef, Part};
use crate::descriptor::row_expression::RowExpression;
use crate::{Descriptor, IndexKey, TableDesc, TypeForm};

impl Descriptor {
    /// Calls `visit` with each stored definition.
    pub fn for_each_definition(&mut self, visit: &mut dyn FnMut(&mut StoredDefinition)) {
        match self {
            Descriptor::Relation(table) => Arc::make_mut(table).for_each_definition(visit),
            Descriptor::Type(ty) => {
                if let TypeForm::Domain(domain) = &mut Arc::make_mut(ty).form {
                    let checks = domain.checks.iter_mut().map(|check| &mut check.condition);
                    checks.chain(&mut domain.default).for_each(visit);
                }
            }
            Descriptor::Routine(routine) => {
                let routine = &mut Arc::make_mut(routine).definition;
                let defaults = routine.args.iter_mut().flat_map(|arg| &mut arg.default);
                defaults.chain(&mut routine.sql_body).for_each(visit);
            }
            Descriptor::Publication(publication) => {
                let members = Arc::make_mut(publication).members.iter_mut();
                members.flat_map(|member| &mut member.filter).for_each(|filter| visit(&mut filter.text));
            }
            _ => {}
        }
    }

    /// Returns a copy in which `change` has edited every tree, or `None` if it has changed none.
    pub fn edit_definitions(&self, change: &dyn Fn(&mut Definition)) -> Option<Descriptor> {
        let (mut edited, mut is_changed) = (self.clone(), false);
        edited.for_each_definition(&mut |stored| {
            let new = Definition::edit(stored, change);
            is_changed |= new != *stored;
            *stored = new;
        });
        edited.as_table_mut().into_iter().for_each(TableDesc::unbind_expressions);
        is_changed.then_some(edited)
    }

    /// Returns the trees that can hold queries: those of a view, its rules and policies, or a
    /// routine's body. Each comes with its owning part.
    pub(crate) fn queries(&self) -> Vec<(Part, &StoredDefinition)> {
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
        all
    }
}

impl TableDesc {
    fn for_each_definition(&mut self, visit: &mut dyn FnMut(&mut StoredDefinition)) {
        self.expressions_mut().for_each(|expression| visit(&mut expression.text));
        self.columns.iter_mut().flat_map(|column| &mut column.default).for_each(&mut *visit);
        self.checks.iter_mut().for_each(|check| visit(&mut check.condition));
        self.triggers.iter_mut().flat_map(|trigger| &mut trigger.condition).for_each(&mut *visit);
        let conditions =
            self.policies.iter_mut().flat_map(|policy| policy.using.iter_mut().chain(&mut policy.check));
        conditions.chain(&mut self.view).for_each(|stored| visit(&mut stored.query));
        for rule in &mut self.rules {
            rule.condition.iter_mut().chain(&mut rule.actions).for_each(&mut *visit);
        }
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
/// A malformed one, which only the inspection of a store can meet, has none.
pub fn objects_in(stored: &StoredDefinition) -> Vec<ObjectRef> {
    Definition::read(stored, |definition| definition.references(None).into_iter().collect())
        .unwrap_or_default()
}

/// Returns the attribute numbers of the columns of its own row, or rows, that an expression uses.
pub fn columns_in(stored: &StoredDefinition) -> BTreeSet<i16> {
    let mut used = BTreeSet::new();
    let mut visit = |node: Node<'_>| {
        if let Node::Expr(Expr { form: Form::Column(ROW | NEW_ROW, attnum), .. }) = node {
            used.insert(*attnum);
        }
        true
    };
    let _ = Definition::read(stored, |tree| tree.roots().for_each(|root| root.walk(&mut visit)));
    used
}

/// Returns a stored expression over a row with its attribute numbers mapped by `number`. Unmapped
/// numbers are unchanged.
pub fn remap_columns(stored: &StoredDefinition, number: &dyn Fn(i16) -> Option<i16>) -> StoredDefinition {
    Definition::edit(stored, |definition| {
        definition.for_each_expr(&mut |expr| {
            if let Form::Column(ROW | NEW_ROW, attnum) = &mut expr.form {
                *attnum = number(*attnum).unwrap_or(*attnum);
            }
        });
    })
}
