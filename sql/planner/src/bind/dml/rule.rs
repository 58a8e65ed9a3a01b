//! Binds CREATE RULE. [`crate::rewrite`] applies the rules.

use cairn_sql_catalog::tree::{Definition, NEW_ROW, Node, ROW};
use cairn_sql_catalog::{RuleDesc, TableDesc};
use cairn_sql_parser::ast::{self, CreateRule, RuleEvent};
use cairn_sql_parser::parse::{parse_expression, parse_one};
use cairn_sql_types::Result;
use cairn_sql_types::error::{SqlError, SqlState};

use crate::bind::expr::reject_parameters;
use crate::bind::scope::{Clause, QueryLevel, Scope, ScopeItem};
use crate::bind::{Binder, without_position};
use crate::plan::{NewRule, PlanSettings};

/// The clause of the query level that holds OLD and NEW around a rule action.
pub(crate) const RULE_ACTION: Clause = Clause::Other("rule actions");

impl Binder<'_> {
    pub(crate) fn bind_create_rule(&self, create: &CreateRule) -> Result<NewRule> {
        let table = self.lookup_target_relation(&create.table)?;
        let rule = self.bind_rule(&table, create).map_err(without_position)?;
        let uses = self.versions_used(rule.definitions(), Some(&table));
        Ok(NewRule { table: create.table.clone(), replace: create.replace, rule, uses })
    }

    fn bind_rule(&self, table: &TableDesc, written: &CreateRule) -> Result<RuleDesc> {
        let settings = PlanSettings { variables: None, ..self.settings.clone() };
        let mut binder = self.definition_binder(&settings);
        let rows = [(ROW, "old", RuleEvent::Insert), (NEW_ROW, "new", RuleEvent::Delete)];
        let mut scope = Scope::default();
        for (id, alias, _) in rows.into_iter().filter(|(.., absent)| *absent != written.event) {
            let item =
                ScopeItem { row: Some(table.row_type()), ..ScopeItem::of_row(id, alias, &table.columns) };
            scope.relations.push(item);
        }
        let mut rule = RuleDesc {
            id: 0,
            name: written.name.name.clone(),
            event: written.event,
            is_instead: written.is_instead,
            condition: None,
            actions: Vec::new(),
        };
        if let Some(text) = &written.condition {
            // Unlike an action, a condition may reference columns without OLD or NEW.
            let columns = scope.relations.iter().flat_map(|item| item.columns.iter().cloned()).collect();
            let level = QueryLevel::new(Scope { columns, ..scope.clone() }, Clause::Other("WHERE"));
            let condition = parse_expression(text)?;
            let condition = binder.in_level(level, |binder| binder.bind_condition(&condition, "WHERE"))?;
            rule.condition = Some(binder.store_expr(condition)?);
        }
        for text in &written.actions {
            let parsed = parse_one(text)?
                .ok_or_else(|| SqlError::new(SqlState::SYNTAX_ERROR, "rule action is empty"))?;
            if !matches!(
                parsed.statement,
                ast::Statement::Insert(_) | ast::Statement::Update(_) | ast::Statement::Delete(_)
            ) {
                return Err(SqlError::unsupported("this command in a rule"));
            }
            let level = QueryLevel::new(scope.clone(), RULE_ACTION);
            let action = binder.in_level(level, |binder| binder.bind_query_statement(&parsed.statement))?;
            reject_parameters(Node::Statement(&action))?;
            rule.actions.push(binder.store(Definition::of_statements(vec![action])));
        }
        Ok(rule)
    }
}
