//! Prints the definitions that the catalog stores.

use std::sync::Arc;

use cairn_sql_catalog::tree::{CallStyle, Expr, Form, NEW_ROW, ROW, Statement, Syntax};
use cairn_sql_catalog::{ColumnDesc, RoutineDesc, RuleDesc, TableDesc, ViewDesc};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Result, StoredDefinition};

use super::{DisplayedExpr, Layout, Printer};
use crate::bind::Binder;

impl Binder<'_> {
    /// Formats a view's query.
    pub fn deparse_view(&self, view: &TableDesc, layout: Layout) -> Result<String> {
        let query = self.load_view(
            view.view
                .as_ref()
                .ok_or_else(|| SqlError::new(SqlState::DATA_CORRUPTED, "view descriptor has no query"))?,
        )?;
        let columns: Vec<String> =
            view.columns.iter().filter(|column| !column.hidden).map(|column| column.name.clone()).collect();
        let mut printer = Printer::new(self, layout);
        printer.view_query(&query, &columns);
        Ok(printer.out + ";")
    }

    /// Formats an expression over a row with these columns, or a default.
    pub fn deparse_row_expression(
        &self,
        stored: &StoredDefinition,
        columns: &[ColumnDesc],
        pretty: bool,
    ) -> Result<DisplayedExpr> {
        let expr = self.load_expr(stored)?;
        let mut printer =
            Printer { unqualified: Some(ROW), ..Printer::new(self, Layout { pretty, wrap: 0 }) };
        printer.declare_row(ROW, "", columns);
        printer.expr_uncast(&expr);
        Ok(DisplayedExpr { is_call: looks_like_call(&expr), text: printer.out })
    }

    /// Formats the constraint of a domain.
    pub fn deparse_domain_check(&self, stored: &StoredDefinition, pretty: bool) -> Result<String> {
        let condition = self.load_expr(stored)?;
        let mut printer = Printer { is_domain_check: true, ..Printer::new(self, Layout { pretty, wrap: 0 }) };
        printer.expr_uncast(&condition);
        Ok(printer.out)
    }

    /// Formats a trigger's WHEN condition.
    pub fn deparse_trigger_condition(
        &self,
        table: &TableDesc,
        stored: &StoredDefinition,
        pretty: bool,
    ) -> Result<String> {
        let condition = self.load_expr(stored)?;
        let mut printer = Printer::new(self, Layout { pretty, wrap: 0 });
        printer.declare_rule_rows(&table.columns);
        printer.expr_uncast(&condition);
        Ok(printer.out)
    }

    /// Formats a policy's condition.
    pub fn deparse_policy(&self, table: &Arc<TableDesc>, stored: &ViewDesc) -> Result<String> {
        let condition = self.load_expr(&stored.query)?;
        let mut printer = Printer { unqualified: Some(ROW), ..Printer::new(self, Layout::default()) };
        printer.declare_row(ROW, &table.name, &table.columns);
        printer.expr_uncast(&condition);
        Ok(printer.out)
    }

    /// Formats the condition and the actions of a rule.
    pub fn deparse_rule(
        &self,
        table: &Arc<TableDesc>,
        rule: &RuleDesc,
        pretty: bool,
    ) -> Result<(Option<String>, Vec<String>)> {
        let condition = rule
            .condition
            .as_ref()
            .map(|stored| self.deparse_trigger_condition(table, stored, pretty))
            .transpose()?;
        let actions = rule.actions.iter().map(|stored| {
            let action = self.load_statement(stored)?;
            let mut printer = Printer::new(self, Layout { pretty, wrap: 0 });
            printer.declare_rule_rows(&table.columns);
            printer.statement(&action, true);
            Ok(printer.out)
        });
        Ok((condition, actions.collect::<Result<_>>()?))
    }

    /// Formats a routine's SQL-standard body, or returns `None` if its body is a string.
    pub fn deparse_body(&self, desc: &Arc<RoutineDesc>) -> Result<Option<String>> {
        let Some(stored) = &desc.definition.sql_body else { return Ok(None) };
        let (statements, is_return) = self.load_body(stored)?;
        let mut printer =
            Printer { routine: Some(desc), is_one_line: is_return, ..Printer::new(self, Layout::default()) };
        if let (true, [Statement::Query(query)]) = (is_return, &statements[..])
            && let Some(select) = query.select()
        {
            printer.windows = &select.windows;
            printer.push("RETURN ");
            printer.exprs(&select.items);
            return Ok(Some(printer.out));
        }
        printer.push("BEGIN ATOMIC\n");
        printer.indent = 1;
        for statement in &statements {
            printer.statement(statement, false);
            printer.push(";\n");
        }
        Ok(Some(printer.out + "END"))
    }
}

impl Printer<'_> {
    fn declare_rule_rows(&mut self, columns: &[ColumnDesc]) {
        self.declare_row(ROW, "old", columns);
        self.declare_row(NEW_ROW, "new", columns);
    }
}

/// Returns true if an expression needs no parentheses as the key of an index.
fn looks_like_call(expr: &Expr) -> bool {
    match &expr.form {
        Form::Call(call) => matches!(call.style, CallStyle::Function | CallStyle::Keywords),
        Form::Syntax { syntax, .. } => !matches!(**syntax, Syntax::IsJson { .. } | Syntax::IsDocument),
        Form::Coalesce | Form::MinMax { .. } | Form::NullIf | Form::MakeRange => true,
        _ => false,
    }
}
