//! Statements of routine bodies and rules: INSERT, UPDATE, DELETE, MERGE and RETURN.

use cairn_sql_catalog::{CatalogReader, RoutineDesc};
use cairn_sql_parser::ast::{
    Alias, Assignment, ConflictTarget, Delete, Expr, ExprKind, Ident, Insert, Merge, MergeAction, ObjectName,
    OnConflict, Overriding, QueryBody, ReturningRows, SelectItem, Statement, TableRef, Update,
};
use cairn_sql_types::TextContext;

use super::{INDENT_STEP, Layout, Printer};
use crate::bind::{Annotations, ColumnAnnotation, RULE_ROWS};
use crate::plpgsql::sql::as_simple_expression;

/// The condition or one action of a rule.
pub enum RuleClause {
    /// The WHERE condition.
    Condition(Box<Expr>),
    /// A command after DO.
    Action(Box<Statement>),
}

/// Prints a routine body for the catalog. With `is_return`, it consists of one `SELECT expression`.
pub fn stored_body(statements: &[Statement], is_return: bool, notes: &Annotations) -> String {
    Printer::new(notes, &TextContext::default(), None).routine_body(statements, is_return)
}

/// Prints the body of `routine` with current object names, in PostgreSQL's layout.
pub fn display_body(
    routine: &RoutineDesc,
    statements: &[Statement],
    is_return: bool,
    notes: &Annotations,
    catalog: &dyn CatalogReader,
    context: &TextContext,
) -> String {
    let printer = Printer::new(notes, context, Some((catalog, Layout::default())));
    Printer { routine: Some(routine), is_one_line: is_return, ..printer }.routine_body(statements, is_return)
}

/// Prints a clause of a rule for the catalog.
pub fn stored_rule_clause(clause: &RuleClause, notes: &Annotations) -> String {
    Printer::new(notes, &TextContext::default(), None).rule_clause(clause)
}

/// Prints a clause of a rule with current object names, in PostgreSQL's layout.
pub fn display_rule_clause(
    clause: &RuleClause,
    notes: &Annotations,
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    Printer::new(notes, context, Some((catalog, layout))).rule_clause(clause)
}

impl Printer<'_> {
    fn routine_body(mut self, statements: &[Statement], is_return: bool) -> String {
        if let Some(value) = statements.first().and_then(as_simple_expression).filter(|_| is_return) {
            self.push("RETURN ");
            self.expr(value);
            return self.out;
        }
        self.push("BEGIN ATOMIC\n");
        self.indent = 1;
        for statement in statements {
            self.statement(statement, false);
            self.push(";\n");
        }
        self.out + "END"
    }

    fn rule_clause(mut self, clause: &RuleClause) -> String {
        RULE_ROWS.into_iter().for_each(|(name, position)| self.declare_row(name, position));
        match clause {
            RuleClause::Condition(condition) => self.expr(condition),
            RuleClause::Action(action) => self.statement(action, true),
        }
        self.out
    }

    /// Prints the routine argument with index `slot`: by name for users, unless that is ambiguous.
    pub(super) fn parameter(&mut self, slot: usize) {
        let named = self.routine.and_then(|desc| {
            let routine = &desc.definition;
            let name = &routine.inputs().nth(slot)?.name;
            let is_shadowed =
                self.used_names.contains(&desc.name) || routine.inputs().any(|arg| arg.name == desc.name);
            (!name.is_empty() && !is_shadowed).then_some((&desc.name, name))
        });
        let Some((routine, name)) = named else { return self.push(&format!("${}", slot + 1)) };
        if !self.used_names.is_empty() {
            self.name(routine);
            self.push(".");
        }
        self.name(name);
    }

    /// Prints a routine argument, or one field of it.
    pub(super) fn parameter_field(&mut self, slot: usize, field: Option<&str>) {
        let Some(field) = field else { return self.parameter(slot) };
        self.push("(");
        self.parameter(slot);
        self.push(").");
        self.name(field);
    }

    /// Prints a query or a data-modifying statement. `visible`: its output column names matter.
    pub(super) fn statement(&mut self, statement: &Statement, visible: bool) {
        let (indent, taken) = (self.indent, self.used_names.len());
        match statement {
            Statement::Query(query) => self.query(query, None, visible),
            Statement::Insert(insert) => self.insert(insert, visible),
            Statement::Update(update) => self.update(update, visible),
            Statement::Delete(delete) => self.delete(delete, visible),
            Statement::Merge(merge) => self.merge(merge),
            _ => unreachable!("the binder rejects utility statements in stored text"),
        }
        self.indent = indent;
        self.used_names.truncate(taken);
    }

    /// Declares OLD, NEW or EXCLUDED, which keep their names whatever else is in scope.
    fn declare_row(&mut self, name: &str, position: usize) {
        let taken = std::mem::take(&mut self.used_names);
        let alias = Alias { name: Ident { name: name.to_owned(), position }, columns: Vec::new() };
        self.declare_target(&ObjectName { position, ..ObjectName::default() }, Some(alias));
        self.used_names = taken;
        self.used_names.push(name.to_owned());
    }

    fn declare_target(&mut self, table: &ObjectName, alias: Option<Alias>) -> TableRef {
        let target = TableRef::Table { name: table.clone(), alias };
        self.assign_names(std::slice::from_ref(&target));
        target
    }

    fn begin_change(&mut self, verb: &str) {
        self.indent += INDENT_STEP;
        self.push(verb);
    }

    /// Prints an unqualified column of the target table at text position `target`.
    pub(super) fn target_column(&mut self, target: usize, name: &str) {
        let name = self.column_name(&ColumnAnnotation { relation: Some(target), name: name.to_owned() });
        self.name(&name);
    }

    /// Prints the subscripts and fields that follow the column name in an assignment target.
    fn indirection(&mut self, part: &Expr) {
        match &part.kind {
            ExprKind::Field { operand, name } => {
                self.indirection(operand);
                self.push(".");
                self.name(&name.name);
            }
            ExprKind::Subscript { array, index } => {
                self.indirection(array);
                self.push("[");
                self.expr_uncast(index);
                self.push("]");
            }
            ExprKind::Slice { array, low, high } => {
                self.indirection(array);
                self.push("[");
                low.iter().for_each(|low| self.expr_uncast(low));
                self.push(":");
                high.iter().for_each(|high| self.expr_uncast(high));
                self.push("]");
            }
            _ => {}
        }
    }

    /// Prints an INSERT's column list. An omitted list stands for the first `width` columns.
    fn insert_columns(&mut self, target: usize, columns: &[Ident], parts: &[Option<Expr>], width: usize) {
        let mut names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();
        if let Some(relation) = self.annotations.relations.get(&target).filter(|_| columns.is_empty()) {
            names.extend(relation.columns.iter().take(width).map(|(name, _)| name.clone()));
        }
        for (n, name) in names.iter().enumerate() {
            self.push(if n == 0 { " (" } else { ", " });
            self.target_column(target, name);
            if let Some(Some(part)) = parts.get(n) {
                self.indirection(part);
            }
        }
        self.push(if names.is_empty() { "" } else { ")" });
    }

    fn overriding(&mut self, overriding: Option<Overriding>) {
        self.push(match overriding {
            Some(Overriding::System) => " OVERRIDING SYSTEM VALUE",
            Some(Overriding::User) => " OVERRIDING USER VALUE",
            None => "",
        });
    }

    /// Prints assigned values. Their implicit casts are left out, because an explicit cast would
    /// truncate a value that the assignment rejects.
    fn assigned_row(&mut self, row: &[Expr], separator: &str) {
        self.push("(");
        self.list(row, separator, |printer, value| printer.expr_uncast(value));
        self.push(")");
    }

    fn insert(&mut self, insert: &Insert, visible: bool) {
        let target = insert.table.position;
        self.declare_target(
            &insert.table,
            insert.alias.clone().map(|name| Alias { name, columns: Vec::new() }),
        );
        self.with(&insert.with);
        self.begin_change(" INSERT INTO ");
        let own = self.table_name(&insert.table);
        let alias = self.relation_names.get(&target).map(|called| called.name.clone());
        if let Some(alias) = alias.filter(|alias| insert.alias.is_some() || *alias != own) {
            self.push(" AS ");
            self.name(&alias);
        }
        let width = self.annotations.insert_widths.get(&target).copied().unwrap_or(0);
        self.insert_columns(target, &insert.columns, &insert.indirections, width);
        self.overriding(insert.overriding);
        self.push(" ");
        match insert.source.as_deref().map(|query| (query, &query.body)) {
            None => self.push("DEFAULT VALUES"),
            Some((query, QueryBody::Values(rows))) if !super::query::has_clauses(query) => match &rows[..] {
                [row] => {
                    self.line("VALUES ", -INDENT_STEP, INDENT_STEP, 2);
                    self.assigned_row(row, ", ");
                }
                rows => {
                    self.push("VALUES ");
                    self.list(rows, ", ", |printer, row| printer.assigned_row(row, ","));
                }
            },
            Some((query, _)) => self.query(query, None, false),
        }
        insert.on_conflict.iter().for_each(|clause| self.on_conflict(target, clause));
        self.returning(&insert.returning, insert.returning_rows.as_ref(), visible);
    }

    fn on_conflict(&mut self, target: usize, clause: &OnConflict) {
        self.push(" ON CONFLICT");
        match &clause.target {
            ConflictTarget::Any => {}
            ConflictTarget::Constraint(name) => {
                self.push(" ON CONSTRAINT ");
                self.name(&name.name);
            }
            ConflictTarget::Key(items, filter) => {
                self.conflict_target = Some(target);
                self.push("(");
                self.list(items, ", ", |printer, item| match item.order.expr.kind {
                    ExprKind::Column(_) | ExprKind::Function(_) => printer.expr_uncast(&item.order.expr),
                    _ => printer.assigned_row(std::slice::from_ref(&item.order.expr), ""),
                });
                self.push(")");
                self.where_clause(filter.as_ref(), None);
                self.conflict_target = None;
            }
        }
        let Some(assignments) = &clause.update else { return self.push(" DO NOTHING") };
        self.declare_row("excluded", clause.position);
        self.push(" DO UPDATE");
        self.assignments(target, assignments);
        self.where_clause(clause.filter.as_ref(), None);
    }

    fn assignments(&mut self, target: usize, assignments: &[Assignment]) {
        self.push(" SET ");
        self.list(assignments, ", ", |printer, Assignment { columns, indirection, value }| {
            let is_multiple = columns.len() > 1;
            printer.push(if is_multiple { "(" } else { "" });
            printer.list(columns, ", ", |printer, column| printer.target_column(target, &column.name));
            indirection.iter().for_each(|indirection| printer.indirection(indirection));
            printer.push(if is_multiple { ") = " } else { " = " });
            match &value.kind {
                ExprKind::Row(items) if is_multiple => {
                    printer.push("ROW");
                    printer.assigned_row(items, ", ");
                }
                _ => printer.expr_uncast(value),
            }
        });
    }

    fn where_clause(&mut self, filter: Option<&Expr>, cursor: Option<&Ident>) {
        if let Some(filter) = filter {
            self.line(" WHERE ", -INDENT_STEP, INDENT_STEP, 1);
            self.expr(filter);
        } else if let Some(cursor) = cursor {
            self.line(" WHERE CURRENT OF ", -INDENT_STEP, INDENT_STEP, 1);
            self.name(&cursor.name);
        }
    }

    fn returning(&mut self, items: &[SelectItem], rows: Option<&ReturningRows>, visible: bool) {
        if !items.is_empty() {
            self.line(" RETURNING", -INDENT_STEP, INDENT_STEP, 1);
            if let Some(rows) = rows {
                self.returning_rows(rows);
            }
            let outputs = self.outputs(items);
            self.output_list(&outputs, None, visible);
        }
    }

    fn returning_rows(&mut self, rows: &ReturningRows) {
        for name in rows.names() {
            self.declare_row(&name.name, name.position);
        }
        let aliases = ["OLD AS ", "NEW AS "].into_iter().zip(&rows.aliases);
        let aliases: Vec<_> = aliases.filter_map(|(row, alias)| Some((row, alias.as_ref()?))).collect();
        if !aliases.is_empty() {
            self.push(" WITH (");
            self.list(&aliases, ", ", |printer, (row, alias)| {
                printer.push(row);
                printer.name(&alias.name);
            });
            self.push(")");
        }
    }

    fn update(&mut self, update: &Update, visible: bool) {
        let target = self.declare_target(&update.table, update.alias.clone());
        self.assign_names(&update.from);
        self.with(&update.with);
        self.begin_change(" UPDATE ");
        self.table_ref(&target);
        self.assignments(update.table.position, &update.assignments);
        self.from(" FROM ", &update.from);
        self.where_clause(update.filter.as_ref(), update.current_of.as_ref());
        self.returning(&update.returning, update.returning_rows.as_ref(), visible);
    }

    fn delete(&mut self, delete: &Delete, visible: bool) {
        let target = self.declare_target(&delete.table, delete.alias.clone());
        self.assign_names(&delete.using);
        self.with(&delete.with);
        self.begin_change(" DELETE FROM ");
        self.table_ref(&target);
        self.from(" USING ", &delete.using);
        self.where_clause(delete.filter.as_ref(), delete.current_of.as_ref());
        self.returning(&delete.returning, delete.returning_rows.as_ref(), visible);
    }

    fn merge(&mut self, merge: &Merge) {
        let target = self.declare_target(&merge.table, merge.alias.clone());
        let source = std::slice::from_ref(&merge.source);
        self.assign_names(source);
        self.with(&merge.with);
        self.begin_change(" MERGE INTO ");
        self.table_ref(&target);
        self.from(" USING ", source);
        self.line(" ON ", -INDENT_STEP, INDENT_STEP, 2);
        self.expr(&merge.condition);
        for clause in &merge.clauses {
            self.line(
                if clause.matched { " WHEN MATCHED" } else { " WHEN NOT MATCHED" },
                -INDENT_STEP,
                INDENT_STEP,
                2,
            );
            if let Some(condition) = &clause.condition {
                self.line(" AND ", -INDENT_STEP, INDENT_STEP, 3);
                self.expr(condition);
            }
            self.line(" THEN ", -INDENT_STEP, INDENT_STEP, 3);
            self.merge_action(merge.table.position, &clause.action);
        }
    }

    fn merge_action(&mut self, target: usize, action: &MergeAction) {
        match action {
            MergeAction::Nothing => self.push("DO NOTHING"),
            MergeAction::Delete => self.push("DELETE"),
            MergeAction::Update(assignments) => {
                self.push("UPDATE");
                self.assignments(target, assignments);
            }
            MergeAction::Insert { values: None, .. } => self.push("INSERT DEFAULT VALUES"),
            MergeAction::Insert { columns, overriding, values: Some(row) } => {
                self.push("INSERT");
                self.insert_columns(target, columns, &[], row.len());
                self.overriding(*overriding);
                self.line(" VALUES ", -INDENT_STEP, INDENT_STEP, 4);
                self.assigned_row(row, ", ");
            }
        }
    }
}
