//! Prints the statements of routine bodies and rules: INSERT, UPDATE, DELETE and MERGE.

use cairn_sql_catalog::tree::{
    Action, Assignment, Body, Call, CallStyle, ConflictTarget, Expr, Form, FromItem, Id, Insert, MergeAction,
    MergeClause, Modify, OnConflict, Source, Statement, SubqueryKind,
};
use cairn_sql_parser::ast::{MergeMatch, Overriding};
use cairn_sql_types::Datum;
use cairn_sql_types::keyword::quote_identifier;

use super::{INDENT_STEP, Printer};

/// Returns the subquery whose row supplies an assigned value, with its number.
fn assigned_row(value: &Expr) -> Option<(u32, &Expr)> {
    let Expr { form: Form::Field(..), args, .. } = value.without_implicit_casts() else { return None };
    match &args[0].form {
        Form::Subquery(subquery) if let SubqueryKind::Assigned(number) = subquery.kind => {
            Some((number, &args[0]))
        }
        _ => None,
    }
}

impl<'a> Printer<'a> {
    /// Prints the routine argument with index `slot`: by name for users, unless that is ambiguous.
    pub(crate) fn parameter(&mut self, slot: usize) {
        let named = self.routine.and_then(|desc| {
            let routine = &desc.definition;
            let name = &routine.inputs().nth(slot)?.name;
            let is_shadowed = self.relations.iter().any(|names| names.name == desc.name)
                || routine.inputs().any(|arg| arg.name == desc.name);
            (!name.is_empty() && !is_shadowed).then_some((&desc.name, name))
        });
        let Some((routine, name)) = named else { return self.push(&format!("${}", slot + 1)) };
        if !self.relations.is_empty() {
            self.name(routine);
            self.push(".");
        }
        self.name(name);
    }

    /// Prints a query or a data-modifying statement. `visible`: its output column names matter.
    pub(super) fn statement(&mut self, statement: &'a Statement, visible: bool) {
        match statement {
            Statement::Query(query) => self.query(query, None, visible),
            Statement::Modify(modify) => self.in_scope(|printer| printer.modify(modify, visible)),
            Statement::Sequence { .. } => unreachable!("a stored tree has not been rewritten"),
        }
    }

    fn modify(&mut self, modify: &'a Modify, visible: bool) {
        self.ctes.extend(&modify.with);
        self.declare(&modify.relation);
        if !matches!(modify.action, Action::Insert(..)) {
            self.assign_names(&modify.from);
        }
        self.with(&modify.with);
        self.indent += INDENT_STEP;
        self.push(match modify.action {
            Action::Insert(..) => " INSERT INTO ",
            Action::Update(_) => " UPDATE ",
            Action::Delete => " DELETE FROM ",
            Action::Merge(_) => " MERGE INTO ",
        });
        self.table_name(&modify.relation);
        let word = if matches!(modify.action, Action::Insert(..)) { " AS " } else { " " };
        self.out += &self.alias(&modify.relation).map_or_else(String::new, |alias| format!("{word}{alias}"));
        let columns =
            self.catalog.relation(modify.oid()).map(|table| table.columns.clone()).unwrap_or_default();
        match &modify.action {
            Action::Insert(insert, conflict) => {
                self.insert(insert, modify.from.first());
                if let Some(conflict) = conflict {
                    self.declare_row(conflict.excluded, "excluded", &columns);
                    self.on_conflict(modify.relation.id, conflict);
                }
            }
            Action::Update(assignments) => {
                self.assignments(assignments);
                self.from(" FROM ", &modify.from);
            }
            Action::Delete => self.from(" USING ", &modify.from),
            Action::Merge(clauses) => self.merge(modify, clauses),
        }
        self.where_clause(modify.filter.as_ref().filter(|_| !matches!(modify.action, Action::Merge(_))));
        if let Some(cursor) = &modify.current_of {
            self.line(" WHERE CURRENT OF ", -INDENT_STEP, INDENT_STEP, 1);
            let argument = |index: usize| Some(self.routine?.definition.inputs().nth(index)?.name.clone());
            let name = match (&cursor.form, cursor.value()) {
                (Form::Param(index), _) => argument(*index),
                (_, Some(Datum::Text(name))) => Some(name.to_string()),
                _ => None,
            };
            self.name(&name.unwrap_or_default());
        }
        if modify.returning.is_empty() {
            return;
        }
        self.line(" RETURNING", -INDENT_STEP, INDENT_STEP, 1);
        let versions = || {
            ["old", "new"]
                .into_iter()
                .zip(&modify.versions)
                .filter_map(|(word, version)| Some((word, version.as_ref()?)))
        };
        versions().for_each(|(_, version)| self.declare_row(version.id, &version.name, &columns));
        let renamed = versions().filter(|(word, version)| version.name != *word);
        let renamed: Vec<_> = renamed
            .map(|(word, version)| format!("{} AS {}", word.to_uppercase(), quote_identifier(&version.name)))
            .collect();
        if !renamed.is_empty() {
            self.out += &format!(" WITH ({})", renamed.join(", "));
        }
        self.output_list(&modify.returning, &modify.columns, None, visible);
    }

    /// Prints the target of an assignment.
    fn target(&mut self, target: &'a Expr) {
        let Some(container) = target.args.first() else {
            return self.out +=
                &quote_identifier(self.column_name(target).map_or("?column?", |(_, name)| name));
        };
        self.target(container);
        self.step(target);
    }

    /// Prints the column list and the OVERRIDING clause of an INSERT.
    fn insert_columns(&mut self, insert: &'a Insert) {
        if !insert.assignments.is_empty() {
            self.push(" ");
            self.parenthesized(true, |printer| {
                printer.list(&insert.assignments, ", ", |printer, one| printer.target(&one.target))
            });
        }
        self.push(match insert.overriding {
            Some(Overriding::System) => " OVERRIDING SYSTEM VALUE",
            Some(Overriding::User) => " OVERRIDING USER VALUE",
            None => "",
        });
    }

    /// Prints assigned values. Their implicit casts are left out, because an explicit cast would
    /// truncate a value that the assignment rejects.
    fn inserted_row(&mut self, insert: &'a Insert) {
        self.parenthesized(true, |printer| {
            printer.list(&insert.assignments, ", ", |printer, one| printer.expr_uncast(&one.value))
        });
    }

    fn insert(&mut self, insert: &'a Insert, source: Option<&'a FromItem>) {
        self.insert_columns(insert);
        self.push(" ");
        match source {
            Some(FromItem::Relation(relation)) if let Source::Subquery { query, .. } = &relation.source => {
                match &query.body {
                    Body::Values(rows) if !query.has_clauses() => self.values(rows, Printer::expr_uncast),
                    _ => self.query(query, None, false),
                }
            }
            _ if insert.assignments.is_empty() => self.push("DEFAULT VALUES"),
            _ => {
                self.line("VALUES ", -INDENT_STEP, INDENT_STEP, 2);
                self.inserted_row(insert);
            }
        }
    }

    fn on_conflict(&mut self, row: Id, conflict: &'a OnConflict) {
        self.push(" ON CONFLICT");
        match &conflict.target {
            ConflictTarget::Any => {}
            ConflictTarget::Constraint(name) => {
                self.out += &format!(" ON CONSTRAINT {}", quote_identifier(name))
            }
            ConflictTarget::Key { keys, filter } => {
                self.unqualified = Some(row);
                self.push("(");
                self.list(keys, ", ", |printer, key| {
                    let is_plain = matches!(
                        key.form,
                        Form::Column(..) | Form::Call(Call { style: CallStyle::Function, .. })
                    );
                    printer.parenthesized(!is_plain, |printer| printer.expr_uncast(key));
                });
                self.push(")");
                self.where_clause(filter.as_ref());
                self.unqualified = None;
            }
        }
        if conflict.assignments.is_empty() {
            return self.push(" DO NOTHING");
        }
        self.push(" DO UPDATE");
        self.assignments(&conflict.assignments);
        self.where_clause(conflict.filter.as_ref());
    }

    fn assignments(&mut self, assignments: &'a [Assignment]) {
        let number = |one: &Assignment| assigned_row(&one.value).map(|(number, _)| number);
        self.push(" SET ");
        self.list(
            assignments.chunk_by(|a, b| number(a).is_some() && number(a) == number(b)),
            ", ",
            |printer, group| {
                let row = assigned_row(&group[0].value).map(|(_, row)| row);
                printer.parenthesized(row.is_some(), |printer| {
                    printer.list(group, ", ", |printer, one| printer.target(&one.target))
                });
                printer.push(" = ");
                printer.expr_uncast(row.unwrap_or(&group[0].value));
            },
        );
    }

    fn merge(&mut self, modify: &'a Modify, clauses: &'a [MergeClause]) {
        self.from(" USING ", &modify.from);
        self.line(" ON ", -INDENT_STEP, INDENT_STEP, 2);
        modify.filter.iter().for_each(|condition| self.expr_uncast(condition));
        let has_by_source = clauses.iter().any(|clause| clause.rows == MergeMatch::NotMatchedBySource);
        for clause in clauses {
            self.line(" WHEN ", -INDENT_STEP, INDENT_STEP, 2);
            self.push(match clause.rows {
                MergeMatch::Matched => "MATCHED",
                MergeMatch::NotMatchedBySource => "NOT MATCHED BY SOURCE",
                MergeMatch::NotMatchedByTarget if has_by_source => "NOT MATCHED BY TARGET",
                MergeMatch::NotMatchedByTarget => "NOT MATCHED",
            });
            if let Some(condition) = &clause.condition {
                self.line(" AND ", -INDENT_STEP, INDENT_STEP, 3);
                self.expr_uncast(condition);
            }
            self.line(" THEN ", -INDENT_STEP, INDENT_STEP, 3);
            match &clause.action {
                MergeAction::Nothing => self.push("DO NOTHING"),
                MergeAction::Delete => self.push("DELETE"),
                MergeAction::Update(assignments) => {
                    self.push("UPDATE");
                    self.assignments(assignments);
                }
                MergeAction::Insert(insert) if insert.assignments.is_empty() => {
                    self.push("INSERT DEFAULT VALUES")
                }
                MergeAction::Insert(insert) => {
                    self.push("INSERT");
                    self.insert_columns(insert);
                    self.line(" VALUES ", -INDENT_STEP, INDENT_STEP, 4);
                    self.inserted_row(insert);
                }
            }
        }
    }
}
