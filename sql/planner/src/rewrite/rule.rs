//! The rule system (CREATE RULE): actions that run in addition to, or instead of, an INSERT, UPDATE
//! or DELETE.
//!
//! As in PostgreSQL, the statement is rewritten into several, which run in order and see the
//! effects of the earlier ones. Each action joins the relations of the original statement and takes
//! its condition. OLD becomes the original target, and NEW the values that it assigns.

use std::sync::Arc;

use cairn_sql_catalog::tree::{
    Action, Body, Expr, Form, FromItem, Modify, NEW_ROW, Node, NodeMut, ROW, Relation, Select, Source,
    Statement,
};
use cairn_sql_catalog::{RuleDesc, TableDesc};
use cairn_sql_parser::ast::RuleEvent;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Result, StoredDefinition};

use super::assignments::{AssignmentList, assignment_lists};
use super::target::{as_node, event_of, scan_commands};
use super::{Rewriter, infinite_recursion, substitute};

/// The rows that a statement affects, as its rules see them.
struct AffectedRows {
    /// The statement's relation as an item of FROM. An INSERT has none.
    old: Option<Relation>,
    from: Vec<FromItem>,
    conditions: Vec<Expr>,
    /// The attribute number and the value of each column of NEW.
    new: Vec<(i16, Expr)>,
}

impl Rewriter<'_, '_> {
    /// Applies the `rules` of `table` to a statement on it. `proceed` completes what they leave of
    /// the statement.
    pub(super) fn apply_rules(
        &mut self,
        mut modify: Box<Modify>,
        table: &Arc<TableDesc>,
        rules: &[&RuleDesc],
        reads: bool,
        proceed: impl FnOnce(&mut Self, Box<Modify>) -> Result<Statement>,
    ) -> Result<Statement> {
        let Some(event) = rules.first().map(|rule| rule.event) else { return proceed(self, modify) };
        if self.events.contains(&(table.id, event)) {
            return Err(infinite_recursion("rules", table));
        }
        check_rewritable(&modify)?;
        if self.is_in_with {
            check_in_with(table, event)?;
        }
        self.depend_on(table);
        let rows = self.affected_rows(&modify, table, reads)?;
        let (mut steps, mut result, mut returns) = (Vec::new(), None, false);
        self.events.push((table.id, event));
        for rule in rules {
            let condition = rule
                .condition
                .as_ref()
                .map(|stored| self.rule_condition(stored, table, &rows))
                .transpose()?;
            for stored in &rule.actions {
                let Statement::Modify(action) = self.binder.load_statement(stored)? else {
                    return Err(SqlError::unsupported("this command in a rule"));
                };
                let sets_result = rule.is_instead && event_of(&action.action) == Some(event);
                let supplies_rows = sets_result
                    && condition.is_none()
                    && !modify.returning.is_empty()
                    && !action.returning.is_empty();
                if supplies_rows || sets_result && !returns {
                    result = Some(steps.len());
                }
                returns |= supplies_rows;
                steps.push(self.rule_action(
                    action,
                    table,
                    &rows,
                    condition.clone(),
                    Some(&*modify).filter(|_| supplies_rows),
                )?);
            }
            if let Some(condition) = condition.filter(|_| rule.is_instead) {
                let unmatched = condition.wrap(Form::IsBool { value: Some(true), negated: true });
                modify.filter = Some(Expr::combine(
                    Form::And,
                    modify.filter.take().into_iter().chain([unmatched]).collect(),
                ));
            }
        }
        self.events.pop();
        if rules.iter().any(|rule| rule.is_instead) && !modify.returning.is_empty() && !returns {
            let word = event.keyword();
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("cannot perform {word} RETURNING on relation \"{}\"", table.name),
            )
            .hint(format!("You need an unconditional ON {word} DO INSTEAD rule with a RETURNING clause.")));
        }
        if !rules.iter().any(|rule| rule.is_instead && rule.condition.is_none()) {
            let at = if event == RuleEvent::Insert { 0 } else { steps.len() };
            steps.insert(at, proceed(self, modify)?);
            result = Some(at);
        }
        Ok(Statement::Sequence { steps, result })
    }

    fn affected_rows(
        &mut self,
        modify: &Modify,
        table: &Arc<TableDesc>,
        reads: bool,
    ) -> Result<AffectedRows> {
        let mut modify = as_node(Box::new(modify.clone()), |node| {
            // A view's column without a default is NULL.
            node.for_each_expr(&mut |expr| {
                if expr.form == Form::Default {
                    *expr = Expr::constant(Datum::Null, expr.ty);
                }
            });
            Ok(())
        })?;
        let mut old = Some(modify.relation.clone()).filter(|_| !matches!(modify.action, Action::Insert(..)));
        let mut conditions: Vec<Expr> = modify.filter.take().into_iter().collect();
        if let Some(old) = &mut old {
            self.expand(old, &scan_commands(&modify.action, reads), &[])?;
            // The conditions of views come first, so that the statement's own see no other rows.
            for filter in modify.target.take().into_iter().flat_map(|target| target.filters) {
                if filter.is_barrier {
                    old.policies.extend(filter.condition)
                } else {
                    conditions.extend(filter.condition)
                }
            }
        }
        let mut assigned = Vec::new();
        if let Some(list) = assignment_lists(&mut modify.action).pop() {
            self.merge_assignments(
                AssignmentList { assignments: &mut *list.assignments, insert: list.insert },
                table,
            )?;
            assigned = std::mem::take(list.assignments);
        }
        let new = table.columns.iter().filter(|column| !column.hidden).map(|column| {
            let value = match (assigned.iter().find(|one| one.attnum() == column.attnum), &old) {
                (Some(one), _) => one.value.clone(),
                (None, Some(old)) => Expr::leaf(Form::Column(old.id, column.attnum), column.ty),
                (None, None) => Expr::constant(Datum::Null, column.ty),
            };
            (column.attnum, value)
        });
        let mut new: Vec<_> = new.collect();
        for (n, column) in table.columns.iter().filter(|column| !column.hidden).enumerate() {
            let Some(generated) = &column.generated else { continue };
            let mut value = self.binder.load_expr(&generated.text)?;
            substitute(self.binder, NodeMut::Expr(&mut value), &|reference| row_value(&new, reference))?;
            new[n].1 = self.binder.coerce_to_column(value, &column.name, column.ty)?;
        }
        Ok(AffectedRows { new, old, from: modify.from, conditions })
    }

    fn rule_condition(
        &mut self,
        stored: &StoredDefinition,
        table: &TableDesc,
        rows: &AffectedRows,
    ) -> Result<Expr> {
        let mut condition = self.binder.load_expr(stored)?;
        let depth = self.adopt(NodeMut::Expr(&mut condition), ROW)?;
        self.in_definition(0, table.owner, depth, |rewriter| rewriter.node(NodeMut::Expr(&mut condition)))?;
        substitute(self.binder, NodeMut::Expr(&mut condition), &|reference| rows.value_of(reference))?;
        Ok(condition)
    }

    /// Rewrites an action, with the privileges of the table's owner. If `returning` is set, the
    /// action's RETURNING list supplies the row over which that statement's list is evaluated.
    fn rule_action(
        &mut self,
        action: Box<Modify>,
        table: &TableDesc,
        rows: &AffectedRows,
        condition: Option<Expr>,
        returning: Option<&Modify>,
    ) -> Result<Statement> {
        let mut depth = 0;
        let mut action = as_node(action, |node| self.adopt(node, ROW).map(|own| depth = own))?;
        if returning.is_none() {
            (action.returning, action.columns) = (Vec::new(), Vec::new());
        }
        let outer = std::mem::take(&mut self.expanding);
        let rewritten = self.in_definition(0, table.owner, depth, |rewriter| {
            let (action, reads) = rewriter.modify_expressions(action)?;
            let mut action = as_node(action, |node| {
                substitute(rewriter.binder, node, &|reference| rows.value_of(reference))
            })?;
            if let Some(original) = returning {
                rewriter.replace_returning(&mut action, original, table)?;
            }
            let mut conditions: Vec<Expr> = rows.conditions.iter().cloned().chain(condition).collect();
            let mut from = rows.from.clone();
            let action = as_node(action, |mut node| {
                // As in PostgreSQL, an action that does not depend on OLD runs once.
                let is_used = |old: &&Relation| {
                    node.as_node().reads(old.id)
                        || conditions.iter().any(|test| Node::Expr(test).reads(old.id))
                };
                from.splice(0..0, rows.old.as_ref().filter(is_used).cloned().map(FromItem::from));
                let NodeMut::Statement(Statement::Modify(action)) = &mut node else {
                    unreachable!("the node is the action")
                };
                let (items, filter) = joined_part(action);
                items.splice(0..0, from);
                conditions.splice(0..0, filter.take());
                *filter = (!conditions.is_empty()).then(|| Expr::combine(Form::And, conditions));
                Ok(())
            })?;
            rewriter.prepare_target(action, reads)
        });
        self.expanding = outer;
        rewritten
    }

    fn replace_returning(&mut self, action: &mut Modify, original: &Modify, table: &TableDesc) -> Result<()> {
        let columns: Vec<_> = table.columns.iter().filter(|column| !column.hidden).collect();
        if columns.len() != action.returning.len()
            || columns.iter().zip(&action.returning).any(|(column, value)| column.ty.kind != value.ty.kind)
        {
            let message =
                format!("RETURNING list of a rule does not match the columns of relation \"{}\"", table.name);
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message));
        }
        let returned = std::mem::replace(&mut action.returning, original.returning.clone());
        let row: Vec<_> = columns.iter().map(|column| column.attnum).zip(returned).collect();
        let value_of = |reference: &Expr| {
            row_value(&row, reference).filter(|_| reference.form.relation() == Some(original.relation.id))
        };
        action.columns.clone_from(&original.columns);
        action
            .returning
            .iter_mut()
            .try_for_each(|item| substitute(self.binder, NodeMut::Expr(item), &value_of))
    }
}

impl AffectedRows {
    /// Returns what a reference to OLD or NEW stands for.
    fn value_of(&self, reference: &Expr) -> Option<Expr> {
        match (reference.form.relation()?, &self.old) {
            (NEW_ROW, _) => row_value(&self.new, reference),
            (ROW, Some(old)) => {
                let mut value = reference.clone();
                NodeMut::Expr(&mut value).map_ids(&mut |_| old.id);
                Some(value)
            }
            _ => None,
        }
    }
}

/// Returns the value of a column or whole-row reference to a row with these columns.
fn row_value(row: &[(i16, Expr)], reference: &Expr) -> Option<Expr> {
    match reference.form {
        Form::Column(_, attnum) => {
            row.iter().find(|(other, _)| *other == attnum).map(|(_, value)| value.clone())
        }
        Form::WholeRow(_) => {
            let (numbers, values) = row.iter().cloned().unzip();
            Some(Expr::new(Form::Row(numbers), values, reference.ty))
        }
        _ => None,
    }
}

/// Returns the FROM list and the condition that the affected rows join. For INSERT ... SELECT they
/// are those of the SELECT, so that its aggregates see all rows.
fn joined_part(action: &mut Modify) -> (&mut Vec<FromItem>, &mut Option<Expr>) {
    fn source(from: &mut [FromItem]) -> Option<&mut Select> {
        let [FromItem::Relation(relation)] = from else { return None };
        let Source::Subquery { query, .. } = &mut relation.source else { return None };
        if let Body::Select(select) = &mut query.body { Some(select) } else { None }
    }
    if matches!(action.action, Action::Insert(..)) && source(&mut action.from).is_some() {
        let select = source(&mut action.from).expect("the source is a SELECT");
        return (&mut select.from, &mut select.filter);
    }
    (&mut action.from, &mut action.filter)
}

/// Fails if a statement uses a feature that cannot be combined with rules.
fn check_rewritable(modify: &Modify) -> Result<()> {
    let message = match modify.action {
        _ if !modify.with.is_empty() => {
            "WITH cannot be used in a query that is rewritten by rules into multiple queries"
        }
        Action::Insert(_, Some(_)) => {
            "INSERT with ON CONFLICT clause cannot be used with table that has INSERT or UPDATE rules"
        }
        _ if modify.current_of.is_some() => "WHERE CURRENT OF on a relation with rules is not supported",
        _ => return Ok(()),
    };
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
}

/// Fails unless the relation's rules rewrite the statement into exactly one statement.
fn check_in_with(table: &TableDesc, event: RuleEvent) -> Result<()> {
    let rules = || table.rules.iter().filter(|rule| rule.event == event);
    let what = match rules().map(|rule| rule.actions.len()).sum::<usize>() {
        _ if rules().any(|rule| !rule.is_instead) => "DO ALSO",
        _ if rules().any(|rule| rule.condition.is_some()) => "conditional DO INSTEAD",
        0 => "DO INSTEAD NOTHING",
        1 => return Ok(()),
        _ => "multi-statement DO INSTEAD",
    };
    let message = format!("{what} rules are not supported for data-modifying statements in WITH");
    Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
}
