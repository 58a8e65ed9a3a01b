//! Prints queries: SELECT, VALUES, set operations and their clauses.

use cairn_sql_parser::ast::{
    CommonTableExpr, CycleClause, Distinct, Expr, ExprKind, GroupItem, Ident, Literal, LockWait, OrderItem,
    Query, QueryBody, SearchClause, Select, SelectItem, SetLink, SetOperator,
};
use cairn_sql_types::keyword::quote_identifier;

use super::{INDENT_STEP, Printer};
use crate::bind::{ColumnAnnotation, figure_name};

/// A select-list column, after expanding `*`.
pub(super) struct SelectColumn<'q> {
    value: SelectValue<'q>,
    name: String,
}

enum SelectValue<'q> {
    Expr(&'q Expr),
    Column(ColumnAnnotation),
    Field(&'q Expr, String),
    /// A field of the routine argument with this index.
    ParameterField(usize, String),
}

/// An operand of a set operation, with redundant parentheses removed.
enum SetOperand<'q> {
    Query(&'q Query),
    Body(&'q QueryBody),
    Set(&'q QueryBody, &'q [SetLink]),
}

impl<'q> SetOperand<'q> {
    fn of(body: &'q QueryBody) -> SetOperand<'q> {
        match body {
            QueryBody::Set { first, rest } => SetOperand::Set(first, rest),
            QueryBody::Nested(query) if has_clauses(query) => SetOperand::Query(query),
            QueryBody::Nested(query) => SetOperand::of(&query.body),
            _ => SetOperand::Body(body),
        }
    }

    /// Returns the operator and ALL flag if the operand is itself a set operation.
    fn operation(&self) -> Option<(SetOperator, bool)> {
        match self {
            SetOperand::Set(_, links) => links.last().map(|link| (link.operator, link.all)),
            _ => None,
        }
    }
}

pub(super) fn has_clauses(query: &Query) -> bool {
    !query.with.is_empty()
        || !query.order_by.is_empty()
        || query.limit.is_some()
        || query.offset.is_some()
        || !query.locking.is_empty()
}

impl Printer<'_> {
    /// Prints a query. `names` overrides its column names. `visible` is true if the output column
    /// names matter.
    pub(super) fn query(&mut self, query: &Query, names: Option<&[String]>, visible: bool) {
        if let QueryBody::Nested(inner) = &query.body
            && !self.is_stored()
            && !has_clauses(inner)
        {
            // The clauses after the parentheses apply to the inner query.
            let query = Query { body: inner.body.clone(), ..query.clone() };
            return self.query(&query, names, visible);
        }
        let (indent, used_count, row) = (self.indent, self.used_names.len(), self.column_namer.take());
        if let QueryBody::Select(select) = &query.body {
            self.assign_names(&select.from);
        }
        self.with(&query.with);
        let outputs = match &query.body {
            QueryBody::Set { first, rest } => {
                self.set_operation(first, rest, names, visible);
                None
            }
            QueryBody::Nested(inner) if has_clauses(query) => {
                self.push("(");
                self.query(inner, names, visible);
                self.push(")");
                None
            }
            QueryBody::Nested(inner) => {
                self.query(inner, names, visible);
                None
            }
            body => self.body(body, names, visible),
        };
        if !query.order_by.is_empty() {
            self.line(" ORDER BY ", -INDENT_STEP, INDENT_STEP, 1);
            match &outputs {
                Some(outputs) => self.order(&query.order_by, outputs),
                None => self.order_of_set(&query.order_by, &query.body, names),
            }
        }
        if let Some(offset) = &query.offset {
            self.line(" OFFSET ", -INDENT_STEP, INDENT_STEP, 0);
            self.expr_uncast(offset);
        }
        match &query.limit {
            Some(limit) if query.with_ties => {
                self.line(" FETCH FIRST (", -INDENT_STEP, INDENT_STEP, 0);
                self.expr_uncast(limit);
                self.push(") ROWS WITH TIES");
            }
            Some(limit) => {
                self.line(" LIMIT ", -INDENT_STEP, INDENT_STEP, 0);
                match limit.kind {
                    ExprKind::Literal(Literal::Null) => self.push("ALL"),
                    _ => self.expr_uncast(limit),
                }
            }
            None => {}
        }
        for clause in &query.locking {
            let tables: Vec<String> = match (&query.body, clause.tables.as_slice()) {
                (QueryBody::Select(select), []) if !self.is_stored() => self.lockable(&select.from),
                (_, tables) => tables.iter().map(|table| table.name.clone()).collect(),
            };
            let each = if tables.is_empty() { vec![None] } else { tables.into_iter().map(Some).collect() };
            for table in each {
                self.line(&format!(" {}", clause.keywords), -INDENT_STEP, INDENT_STEP, 0);
                if let Some(table) = table {
                    self.out += &format!(" OF {}", quote_identifier(&table));
                }
                self.push(match clause.wait {
                    LockWait::Block => "",
                    LockWait::NoWait => " NOWAIT",
                    LockWait::SkipLocked => " SKIP LOCKED",
                });
            }
        }
        (self.indent, self.column_namer) = (indent, row);
        self.used_names.truncate(used_count);
    }

    pub(super) fn with(&mut self, tables: &[CommonTableExpr]) {
        if tables.is_empty() {
            return;
        }
        self.indent += INDENT_STEP;
        self.push(if tables.iter().any(|table| table.recursive) { " WITH RECURSIVE " } else { " WITH " });
        self.list(tables, ", ", |printer, table| {
            printer.name(&table.alias.name.name);
            if !table.alias.columns.is_empty() {
                printer.push("(");
                printer.names(&table.alias.columns);
                printer.push(")");
            }
            printer.push(match table.materialized {
                None => " AS (",
                Some(true) => " AS MATERIALIZED (",
                Some(false) => " AS NOT MATERIALIZED (",
            });
            printer.line("", 0, 0, 0);
            printer.statement(&table.statement, true);
            printer.line("", 0, 0, 0);
            printer.push(")");
            table.search.iter().for_each(|clause| printer.search(clause));
            table.cycle.iter().for_each(|clause| printer.cycle(clause));
        });
        self.line("", -INDENT_STEP, 0, 0);
    }

    fn names(&mut self, names: &[Ident]) {
        self.list(names, ", ", |printer, name| printer.name(&name.name));
    }

    fn search(&mut self, clause: &SearchClause) {
        self.push(if clause.breadth_first { " SEARCH BREADTH FIRST BY " } else { " SEARCH DEPTH FIRST BY " });
        self.names(&clause.columns);
        self.out += &format!(" SET {}", quote_identifier(&clause.sequence.name));
    }

    fn cycle(&mut self, clause: &CycleClause) {
        self.push(" CYCLE ");
        self.names(&clause.columns);
        self.out += &format!(" SET {}", quote_identifier(&clause.mark.name));
        if let Some((value, other)) = &clause.values {
            self.push(" TO ");
            self.expr_uncast(value);
            self.push(" DEFAULT ");
            self.expr_uncast(other);
        }
        self.out += &format!(" USING {}", quote_identifier(&clause.path.name));
    }

    /// Prints a SELECT or VALUES body. Returns the output columns of a SELECT.
    fn body<'q>(
        &mut self,
        body: &'q QueryBody,
        names: Option<&[String]>,
        visible: bool,
    ) -> Option<Vec<SelectColumn<'q>>> {
        self.indent += INDENT_STEP;
        if self.is_stored() || !self.is_one_line || !self.out.ends_with(['(', ' ']) {
            self.push(" ");
        }
        match body {
            QueryBody::Select(select) => Some(self.select(select, names, visible)),
            QueryBody::Values(rows) => {
                let is_own = |(n, name): (usize, &String)| *name == format!("column{}", n + 1);
                if let Some(names) = names.filter(|names| !names.iter().enumerate().all(is_own)) {
                    // VALUES cannot name its columns, so wrap it in a SELECT.
                    let columns = names.iter().enumerate();
                    let columns = columns.map(|(n, name)| {
                        format!("\"*VALUES*\".column{} AS {}", n + 1, quote_identifier(name))
                    });
                    let columns: Vec<String> = columns.collect();
                    self.push("SELECT ");
                    for (n, column) in columns.iter().enumerate() {
                        self.push(if n == 0 { "" } else { ", " });
                        self.list_item(n > 0, false, |printer| printer.push(column));
                    }
                    self.line(" FROM ", -INDENT_STEP, INDENT_STEP, 2);
                    self.push("(");
                    self.values(rows);
                    self.push(") \"*VALUES*\"");
                } else {
                    self.values(rows);
                }
                None
            }
            QueryBody::Set { .. } | QueryBody::Nested(_) => {
                unreachable!("the caller handles set operations and nested queries")
            }
        }
    }

    fn values(&mut self, rows: &[Vec<Expr>]) {
        self.push("VALUES ");
        self.list(rows, ", ", |printer, row| {
            printer.push("(");
            printer.list(row, ",", |printer, value| printer.expr(value));
            printer.push(")");
        });
    }

    /// Prints the last link of a chain of set operations, with the preceding links as its left
    /// operand.
    fn set_operation(
        &mut self,
        first: &QueryBody,
        links: &[SetLink],
        names: Option<&[String]>,
        visible: bool,
    ) {
        let Some((link, before)) = links.split_last() else { return self.set_operand(first, names, visible) };
        let left = if before.is_empty() { SetOperand::of(first) } else { SetOperand::Set(first, before) };
        let is_other = left.operation().is_some_and(|operation| operation != (link.operator, link.all));
        let step = if is_other { INDENT_STEP } else { 0 };
        if is_other {
            self.push("(");
            self.line("", step, 0, 0);
        }
        match left {
            SetOperand::Set(first, links) => self.set_operation(first, links, names, visible),
            _ => self.set_operand(first, names, visible),
        }
        if is_other {
            self.line(") ", -step, 0, 0);
        } else {
            self.line("", 0, 0, 0);
        }
        if self.is_one_line {
            self.push(" ");
        }
        self.push(match link.operator {
            SetOperator::Union => "UNION ",
            SetOperator::Intersect => "INTERSECT ",
            SetOperator::Except => "EXCEPT ",
        });
        self.push(if link.all { "ALL " } else { "" });
        let right = SetOperand::of(&link.body);
        let is_set = right.operation().is_some();
        let step = if is_set { INDENT_STEP } else { 0 };
        self.push(if is_set { "(" } else { "" });
        self.line("", step, 0, 0);
        self.set_operand(&link.body, names, false);
        if !self.is_stored() {
            self.indent -= step;
        }
        if is_set {
            self.line(")", 0, 0, 0);
        }
    }

    fn set_operand(&mut self, body: &QueryBody, names: Option<&[String]>, visible: bool) {
        match SetOperand::of(body) {
            SetOperand::Set(first, links) => self.set_operation(first, links, names, visible),
            SetOperand::Query(query) => {
                self.push("(");
                self.query(query, names, visible);
                self.push(")");
            }
            SetOperand::Body(body) => {
                let (indent, used_count) = (self.indent, self.used_names.len());
                if let QueryBody::Select(select) = body {
                    self.assign_names(&select.from);
                }
                self.body(body, names, visible);
                self.indent = indent;
                self.used_names.truncate(used_count);
            }
        }
    }

    fn select<'q>(
        &mut self,
        select: &'q Select,
        names: Option<&[String]>,
        visible: bool,
    ) -> Vec<SelectColumn<'q>> {
        let outputs = self.outputs(&select.items);
        self.push("SELECT");
        match &select.distinct {
            Distinct::All => {}
            Distinct::Distinct => self.push(" DISTINCT"),
            Distinct::On(exprs) => {
                self.push(" DISTINCT ON (");
                self.list(exprs, ", ", |printer, expr| printer.sort_expr(expr, &outputs));
                self.push(")");
            }
        }
        self.output_list(&outputs, names, visible);
        self.from(" FROM ", &select.from);
        if let Some(filter) = &select.filter {
            self.line(" WHERE ", -INDENT_STEP, INDENT_STEP, 1);
            self.expr(filter);
        }
        if !select.group_by.is_empty() {
            self.line(" GROUP BY ", -INDENT_STEP, INDENT_STEP, 1);
            self.push(if select.group_distinct { "DISTINCT " } else { "" });
            self.list(&select.group_by, ", ", |printer, item| printer.group_item(item, &outputs, false));
        }
        if let Some(having) = &select.having {
            self.line(" HAVING ", -INDENT_STEP, INDENT_STEP, 0);
            self.expr(having);
        }
        if !select.windows.is_empty() {
            self.line(" WINDOW ", -INDENT_STEP, INDENT_STEP, 1);
            self.list(&select.windows, ", ", |printer, (name, window)| {
                printer.out += &format!("{} AS ", quote_identifier(&name.name));
                printer.window(window);
            });
        }
        outputs
    }

    /// Prints a select list or a RETURNING list.
    pub(super) fn output_list(
        &mut self,
        outputs: &[SelectColumn<'_>],
        names: Option<&[String]>,
        visible: bool,
    ) {
        let mut is_long = false;
        for (n, output) in outputs.iter().enumerate() {
            self.push(if n == 0 { " " } else { ", " });
            let name = names.and_then(|names| names.get(n)).unwrap_or(&output.name);
            is_long = self.list_item(n > 0, is_long, |printer| printer.output(output, name, visible));
        }
    }

    /// Prints a GROUP BY item. `within` is true inside GROUPING SETS.
    fn group_item(&mut self, item: &GroupItem, outputs: &[SelectColumn<'_>], within: bool) {
        let word = match item {
            GroupItem::Exprs(exprs) => return self.grouped(exprs, outputs, within || exprs.is_empty()),
            GroupItem::Rollup(_) => "ROLLUP(",
            GroupItem::Cube(_) => "CUBE(",
            GroupItem::Sets(_) => "GROUPING SETS (",
        };
        self.push(word);
        match item {
            GroupItem::Exprs(_) => {}
            GroupItem::Rollup(parts) | GroupItem::Cube(parts) => {
                self.list(parts, ", ", |printer, part| printer.grouped(part, outputs, part.len() != 1));
            }
            GroupItem::Sets(items) => {
                self.list(items, ", ", |printer, item| printer.group_item(item, outputs, true));
            }
        }
        self.push(")");
    }

    /// Prints a list of grouping expressions, in parentheses if `delimited`.
    fn grouped(&mut self, exprs: &[Expr], outputs: &[SelectColumn<'_>], delimited: bool) {
        self.push(if delimited { "(" } else { "" });
        self.list(exprs, ", ", |printer, expr| printer.sort_expr(expr, outputs));
        self.push(if delimited { ")" } else { "" });
    }

    /// Strips the casts that do not change the type, which are not displayed.
    fn strip_redundant_casts<'q>(&self, mut expr: &'q Expr) -> &'q Expr {
        while let ExprKind::Cast { operand, .. } = &expr.kind
            && self.annotations.redundant_casts.contains(&expr.position)
        {
            expr = operand;
        }
        expr
    }

    /// Prints a select-list column, with an alias if it needs one.
    fn output(&mut self, output: &SelectColumn<'_>, name: &str, visible: bool) {
        self.value(&output.value);
        if let SelectValue::Expr(expr) = &output.value
            && let Expr { kind: ExprKind::Column(_) | ExprKind::Wildcard(_), position } =
                self.strip_redundant_casts(expr)
            && let Some((_, ty)) = self.annotations.rows.get(position).filter(|_| !self.is_stored())
        {
            // Without the cast, `t.*` would expand to all columns.
            self.out += &format!("::{}", self.type_name(*ty));
        }
        let own = match &output.value {
            SelectValue::Column(column) => Some(self.column_name(column)),
            SelectValue::Expr(expr) => match (&expr.kind, self.annotations.columns.get(&expr.position)) {
                (ExprKind::Column(_), Some(column)) if !self.has_implicit_cast(expr) => {
                    Some(self.column_name(column))
                }
                _ => None,
            },
            SelectValue::Field(..) | SelectValue::ParameterField(..) => None,
        };
        let own = own.or_else(|| (!visible).then(|| "?column?".to_owned()));
        if self.is_stored() || own.as_deref() != Some(name) {
            self.out += &format!(" AS {}", quote_identifier(name));
        }
    }

    fn value(&mut self, value: &SelectValue<'_>) {
        match value {
            SelectValue::Expr(expr) => self.expr(expr),
            SelectValue::Column(column) => self.column(column),
            SelectValue::ParameterField(slot, field) => self.parameter_field(*slot, Some(field.as_str())),
            SelectValue::Field(operand, field) => {
                self.push("(");
                self.expr(operand);
                self.out += &format!(").{}", quote_identifier(field));
            }
        }
    }

    pub(super) fn outputs<'q>(&self, items: &'q [SelectItem]) -> Vec<SelectColumn<'q>> {
        let mut outputs = Vec::with_capacity(items.len());
        let star = |position: &usize| {
            let columns = self.annotations.stars.get(position).into_iter().flatten().cloned();
            columns
                .map(|column| SelectColumn { name: column.name.clone(), value: SelectValue::Column(column) })
        };
        for item in items {
            match item {
                SelectItem::Star(position) => outputs.extend(star(position)),
                SelectItem::Expr { expr, alias } => match &expr.kind {
                    ExprKind::Wildcard(_) => match self.annotations.parameters.get(&expr.position) {
                        None => outputs.extend(star(&expr.position)),
                        Some((slot, _)) => {
                            let fields = self.annotations.fields.get(&expr.position).into_iter().flatten();
                            outputs.extend(fields.map(|name| SelectColumn {
                                name: name.clone(),
                                value: SelectValue::ParameterField(*slot, name.clone()),
                            }));
                        }
                    },
                    ExprKind::Fields(operand) => {
                        let fields = self.annotations.fields.get(&expr.position).into_iter().flatten();
                        outputs.extend(fields.map(|name| SelectColumn {
                            name: name.clone(),
                            value: SelectValue::Field(operand, name.clone()),
                        }));
                    }
                    _ => {
                        let name = match alias {
                            Some(alias) => alias.name.clone(),
                            None => figure_name(expr).unwrap_or_else(|| "?column?".into()),
                        };
                        outputs.push(SelectColumn { value: SelectValue::Expr(expr), name });
                    }
                },
            }
        }
        outputs
    }

    /// Prints the ORDER BY items of a SELECT.
    pub(super) fn order(&mut self, items: &[OrderItem], outputs: &[SelectColumn<'_>]) {
        self.list(items, ", ", |printer, item| {
            printer.sort_expr(&item.expr, outputs);
            printer.direction(item);
        });
    }

    /// Prints the ORDER BY items of a set operation. The display form refers to columns by number.
    fn order_of_set(&mut self, items: &[OrderItem], body: &QueryBody, names: Option<&[String]>) {
        let own: Vec<String> = match names {
            Some(names) => names.to_vec(),
            None => self.names_of(body),
        };
        let named = self.names_of(body);
        self.list(items, ", ", |printer, item| {
            let index = match &item.expr.kind {
                ExprKind::Column(parts) => {
                    let name = parts.last().map(|part| &part.name);
                    let index = named.iter().position(|other| Some(other) == name);
                    index.or_else(|| own.iter().position(|other| Some(other) == name))
                }
                _ => None,
            };
            match index.filter(|_| !printer.is_stored()) {
                Some(index) => printer.out += &(index + 1).to_string(),
                None => printer.expr(&item.expr),
            }
            printer.direction(item);
        });
    }

    /// Returns the names of a body's output columns.
    fn names_of(&self, body: &QueryBody) -> Vec<String> {
        match body {
            QueryBody::Select(select) => {
                self.outputs(&select.items).into_iter().map(|output| output.name).collect()
            }
            QueryBody::Values(rows) => (1..=rows[0].len()).map(|n| format!("column{n}")).collect(),
            QueryBody::Set { first, .. } => self.names_of(first),
            QueryBody::Nested(query) => self.names_of(&query.body),
        }
    }

    fn direction(&mut self, item: &OrderItem) {
        if item.by_bytes {
            self.push(if item.descending { " USING ~>~" } else { " USING ~<~" });
            let nulls_first = item.nulls_first.unwrap_or(item.descending);
            return self.push(if nulls_first { " NULLS FIRST" } else { " NULLS LAST" });
        }
        self.push(match (item.descending, item.nulls_first) {
            (false, Some(true)) => " NULLS FIRST",
            (true, Some(false)) => " DESC NULLS LAST",
            (true, _) => " DESC",
            (false, _) => "",
        });
    }

    /// Prints a sort or grouping key. A reference to a select-list column, by name or number, is
    /// displayed as that column's expression.
    pub(super) fn sort_expr(&mut self, expr: &Expr, outputs: &[SelectColumn<'_>]) {
        if self.is_stored() {
            return self.expr(expr);
        }
        let output = match &expr.kind {
            ExprKind::Literal(Literal::Integer(digits)) => {
                digits.parse::<usize>().ok().and_then(|n| outputs.get(n.checked_sub(1)?))
            }
            ExprKind::Column(parts) if !self.annotations.columns.contains_key(&expr.position) => {
                parts.last().and_then(|name| outputs.iter().find(|output| output.name == name.name))
            }
            _ => None,
        };
        let own = SelectValue::Expr(expr);
        let value = output.map_or(&own, |output| &output.value);
        let needs_parens = match value {
            SelectValue::Expr(expr) => !self.is_atom(expr) && (self.is_pretty() || self.is_call(expr)),
            SelectValue::Column(_) | SelectValue::Field(..) | SelectValue::ParameterField(..) => false,
        };
        self.push(if needs_parens { "(" } else { "" });
        self.value(value);
        self.push(if needs_parens { ")" } else { "" });
    }
}
