//! Prints queries: SELECT, VALUES, set operations and their clauses.

use cairn_sql_catalog::tree::{
    Body, CallStyle, Column, Constant, Cte, Cycle, Expr, Form, FromItem, GroupItem, Query, Search, Select,
    SetLink,
};
use cairn_sql_parser::ast::{LockWait, SetOperator};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, TypeKind};

use super::expr::is_function_cast;
use super::from::cte_columns;
use super::{INDENT_STEP, Printer};

impl<'a> Printer<'a> {
    /// Prints a query. `names` overrides its column names. `visible` is true if the output column
    /// names matter.
    pub(super) fn query(&mut self, query: &'a Query, names: Option<&[String]>, visible: bool) {
        self.in_scope(|printer| {
            printer.declare_names(query);
            printer.clauses(query, names, visible);
        });
    }

    /// Prints the query of a view. If it has a single FROM item, that item's columns are not
    /// qualified.
    pub(super) fn view_query(&mut self, query: &'a Query, names: &[String]) {
        self.declare_names(query);
        if let Some(select) = query.select()
            && let [FromItem::Relation(relation)] = select.from.as_slice()
        {
            self.unqualified = Some(relation.id);
            let is_other = |(item, name): &(&Expr, &String)| {
                self.column_name(item).is_none_or(|(_, own)| own != name.as_str())
            };
            self.shadowing =
                select.items.iter().zip(names).filter(is_other).map(|(_, name)| name.clone()).collect();
        }
        self.clauses(query, Some(names), true);
    }

    fn declare_names(&mut self, query: &'a Query) {
        self.ctes.extend(&query.with);
        self.assign_names(query.select().map_or(&[], |select| &select.from));
    }

    fn clauses(&mut self, query: &'a Query, names: Option<&[String]>, visible: bool) {
        let select = query.select();
        self.with(&query.with);
        match &query.body {
            Body::Select(select) => self.select(select, &query.columns, names, visible),
            Body::Values(rows) => self.values_body(rows, names),
            Body::Set(first, links) => self.set_operation(first, links, names, visible),
            Body::Nested(inner) => {
                self.parenthesized(query.has_clauses(), |printer| printer.query(inner, names, visible))
            }
        }
        if !query.order.is_empty() {
            self.line(" ORDER BY ", -INDENT_STEP, INDENT_STEP, 1);
            self.list(&query.order, ", ", |printer, key| {
                printer.sort_key(key, select.map_or(&[], |select| &select.items))
            });
        }
        self.limit(query);
        for clause in &query.locking {
            for id in &clause.relations {
                let name = quote_identifier(self.names_of(*id).map_or("", |names| &names.name));
                self.line(&format!(" {} OF {name}", clause.keywords()), -INDENT_STEP, INDENT_STEP, 0);
                self.push(match clause.wait {
                    LockWait::Block => "",
                    LockWait::NoWait => " NOWAIT",
                    LockWait::SkipLocked => " SKIP LOCKED",
                });
            }
        }
    }

    fn limit(&mut self, query: &'a Query) {
        if let Some(offset) = &query.offset {
            self.line(" OFFSET ", -INDENT_STEP, INDENT_STEP, 0);
            self.expr_uncast(offset);
        }
        let Some(limit) = &query.limit else { return };
        self.line(if query.with_ties { " FETCH FIRST (" } else { " LIMIT " }, -INDENT_STEP, INDENT_STEP, 0);
        if limit.form == Form::Const(Constant::Null) {
            self.push("ALL")
        } else {
            self.expr_uncast(limit)
        }
        self.push(if query.with_ties { ") ROWS WITH TIES" } else { "" });
    }

    pub(super) fn with(&mut self, ctes: &'a [Cte]) {
        if ctes.is_empty() {
            return;
        }
        self.indent += INDENT_STEP;
        self.push(if ctes.iter().any(|cte| cte.allows_recursion) { " WITH RECURSIVE " } else { " WITH " });
        self.list(ctes, ", ", |printer, cte| {
            printer.name(&cte.name);
            if !cte.column_aliases.is_empty() {
                printer.names(&cte.column_aliases);
            }
            printer.push(match cte.materialized {
                None => " AS (",
                Some(true) => " AS MATERIALIZED (",
                Some(false) => " AS NOT MATERIALIZED (",
            });
            printer.line("", 0, 0, 0);
            printer.statement(&cte.statement, true);
            printer.line(")", 0, 0, 0);
            let names = cte_columns(cte);
            let list = |columns: &[usize]| {
                columns.iter().map(|index| quote_identifier(&names[*index])).collect::<Vec<_>>().join(", ")
            };
            if let Some(Search { breadth_first, columns, sequence }) = &cte.search {
                let order = if *breadth_first { "BREADTH" } else { "DEPTH" };
                printer.out +=
                    &format!(" SEARCH {order} FIRST BY {} SET {}", list(columns), quote_identifier(sequence));
            }
            if let Some(Cycle { columns, mark, path, values }) = &cte.cycle {
                printer.out += &format!(" CYCLE {} SET {}", list(columns), quote_identifier(mark));
                if *values != [true, false].map(|value| Expr::constant(Datum::Bool(value), TypeKind::Bool)) {
                    for (word, value) in [" TO ", " DEFAULT "].into_iter().zip(values) {
                        printer.push(word);
                        printer.expr_uncast(value);
                    }
                }
                printer.out += &format!(" USING {}", quote_identifier(path));
            }
        });
        self.line("", -INDENT_STEP, 0, 0);
    }

    fn begin_body(&mut self) {
        self.indent += INDENT_STEP;
        if !self.is_one_line || !self.out.ends_with(['(', ' ']) {
            self.push(" ");
        }
    }

    fn values_body(&mut self, rows: &'a [Vec<Expr>], names: Option<&[String]>) {
        self.begin_body();
        let is_own = |(n, name): (usize, &String)| *name == format!("column{}", n + 1);
        let Some(names) = names.filter(|names| !names.iter().enumerate().all(is_own)) else {
            return self.values(rows, Printer::expr);
        };
        // VALUES cannot name its columns, so wrap it in a SELECT.
        self.push("SELECT ");
        self.list(names.iter().enumerate(), ", ", |printer, (n, name)| {
            printer.list_item(n > 0, false, |printer| {
                printer.out += &format!("\"*VALUES*\".column{} AS {}", n + 1, quote_identifier(name))
            });
        });
        self.line(" FROM (", -INDENT_STEP, INDENT_STEP, 2);
        self.values(rows, Printer::expr);
        self.push(") \"*VALUES*\"");
    }

    pub(super) fn values(&mut self, rows: &'a [Vec<Expr>], value: fn(&mut Self, &'a Expr)) {
        self.push("VALUES ");
        self.list(rows, ", ", |printer, row| {
            printer.parenthesized(true, |printer| printer.list(row, ",", value))
        });
    }

    /// Prints the last link of a chain of set operations, with the preceding links as its left
    /// operand.
    fn set_operation(
        &mut self,
        first: &'a Query,
        links: &'a [SetLink],
        names: Option<&[String]>,
        visible: bool,
    ) {
        let Some((link, before)) = links.split_last() else { return self.set_operand(first, names, visible) };
        let operation = |link: &SetLink| (link.operator, link.all);
        let last_link = |query: &'a Query| {
            if let (Body::Set(_, links), false) = (&query.body, query.has_clauses()) {
                links.last()
            } else {
                None
            }
        };
        let is_other =
            before.last().or(last_link(first)).is_some_and(|left| operation(left) != operation(link));
        if is_other {
            self.push("(");
            self.line("", INDENT_STEP, 0, 0);
        }
        self.set_operation(first, before, names, visible);
        if is_other {
            self.line(") ", -INDENT_STEP, 0, 0)
        } else {
            self.line("", 0, 0, 0)
        }
        self.push(if self.is_one_line { " " } else { "" });
        self.push(match link.operator {
            SetOperator::Union => "UNION ",
            SetOperator::Intersect => "INTERSECT ",
            SetOperator::Except => "EXCEPT ",
        });
        self.push(if link.all { "ALL " } else { "" });
        let is_set = last_link(&link.query).is_some();
        let step = if is_set { INDENT_STEP } else { 0 };
        self.push(if is_set { "(" } else { "" });
        self.line("", step, 0, 0);
        self.set_operand(&link.query, names, false);
        self.indent -= step;
        if is_set {
            self.line(")", 0, 0, 0);
        }
    }

    fn set_operand(&mut self, query: &'a Query, names: Option<&[String]>, visible: bool) {
        self.parenthesized(query.has_clauses(), |printer| printer.query(query, names, visible));
    }

    fn select(&mut self, select: &'a Select, columns: &[Column], names: Option<&[String]>, visible: bool) {
        self.begin_body();
        self.windows = &select.windows;
        self.push(if select.distinct { "SELECT DISTINCT" } else { "SELECT" });
        if !select.distinct_on.is_empty() {
            self.push(" DISTINCT ON ");
            self.parenthesized(true, |printer| {
                printer.list(&select.distinct_on, ", ", |printer, key| printer.sort_expr(key, &select.items))
            });
        }
        self.output_list(&select.items, columns, names, visible);
        self.from(" FROM ", &select.from);
        self.where_clause(select.filter.as_ref());
        if !select.group_by.is_empty() {
            self.line(" GROUP BY ", -INDENT_STEP, INDENT_STEP, 1);
            self.push(if select.group_distinct { "DISTINCT " } else { "" });
            // GROUP BY prefers input columns.
            let shadowing = std::mem::take(&mut self.shadowing);
            self.list(&select.group_by, ", ", |printer, item| printer.group_item(item, &select.keys, false));
            self.shadowing = shadowing;
        }
        if let Some(having) = &select.having {
            self.line(" HAVING ", -INDENT_STEP, INDENT_STEP, 0);
            self.expr_uncast(having);
        }
        for (n, (name, window)) in
            select.windows.iter().filter_map(|window| Some((window.name.as_ref()?, window))).enumerate()
        {
            if n == 0 {
                self.line(" WINDOW ", -INDENT_STEP, INDENT_STEP, 1)
            } else {
                self.push(", ")
            }
            self.out += &format!("{} AS ", quote_identifier(name));
            self.window(window);
        }
    }

    pub(super) fn where_clause(&mut self, filter: Option<&'a Expr>) {
        if let Some(filter) = filter {
            self.line(" WHERE ", -INDENT_STEP, INDENT_STEP, 1);
            self.expr_uncast(filter);
        }
    }

    /// Prints a select list or a RETURNING list.
    pub(super) fn output_list(
        &mut self,
        items: &'a [Expr],
        columns: &[Column],
        names: Option<&[String]>,
        visible: bool,
    ) {
        let mut is_long = false;
        for (n, (item, column)) in items.iter().zip(columns).enumerate() {
            self.push(if n == 0 { " " } else { ", " });
            let name = names.and_then(|names| names.get(n)).unwrap_or(&column.name);
            is_long = self.list_item(n > 0, is_long, |printer| {
                printer.expr(item);
                if matches!(item.form, Form::WholeRow(_) | Form::JoinRow(..)) {
                    // Without the cast, `t.*` would expand to all columns.
                    printer.out += &format!("::{}", printer.context.type_name(item.ty));
                }
                if printer.column_name(item).map(|(_, own)| own).or((!visible).then_some("?column?"))
                    != Some(name)
                {
                    printer.out += &format!(" AS {}", quote_identifier(name));
                }
            });
        }
    }

    /// Prints a GROUP BY item. `within` is true inside GROUPING SETS.
    fn group_item(&mut self, item: &GroupItem, keys: &'a [Expr], within: bool) {
        let grouped = |printer: &mut Self, list: &[usize], is_delimited: bool| {
            printer.parenthesized(is_delimited, |printer| {
                printer.list(list, ", ", |printer, key| printer.sort_expr(&keys[*key], &[]))
            });
        };
        match item {
            GroupItem::Keys(list) => return grouped(self, list, within || list.is_empty()),
            GroupItem::Rollup(parts) | GroupItem::Cube(parts) => {
                self.push(if matches!(item, GroupItem::Cube(_)) { "CUBE(" } else { "ROLLUP(" });
                self.list(parts, ", ", |printer, part| grouped(printer, part, part.len() != 1));
            }
            GroupItem::Sets(items) => {
                self.push("GROUPING SETS (");
                self.list(items, ", ", |printer, item| printer.group_item(item, keys, true));
            }
        }
        self.push(")");
    }

    /// Prints a [`Form::SortKey`] with its direction.
    pub(super) fn sort_key(&mut self, key: &'a Expr, items: &'a [Expr]) {
        let Form::SortKey { descending, nulls_first, by_bytes } = key.form else { return };
        self.sort_expr(&key.args[0], items);
        if by_bytes {
            self.push(if descending { " USING ~>~" } else { " USING ~<~" });
            return self.push(if nulls_first { " NULLS FIRST" } else { " NULLS LAST" });
        }
        self.push(match (descending, nulls_first) {
            (false, true) => " NULLS FIRST",
            (true, false) => " DESC NULLS LAST",
            (true, true) => " DESC",
            (false, false) => "",
        });
    }

    /// Prints a sort or grouping key. An output column is printed as its expression in `items`, or
    /// for a set operation as its number.
    pub(super) fn sort_expr(&mut self, key: &'a Expr, items: &'a [Expr]) {
        let key = match key.form {
            Form::Output(index) if items.is_empty() => return self.out += &(index + 1).to_string(),
            Form::Output(index) => &items[index],
            _ => key,
        };
        let is_call = match &key.form {
            // A bare number would be read as the number of an output column.
            Form::Const(_) => return self.constant(key, true),
            Form::Column(..) | Form::JoinColumn(..) | Form::WholeRow(_) => {
                let is_shadowed = self
                    .column_name(key)
                    .is_some_and(|(_, own)| self.shadowing.iter().any(|name| name == own));
                let unqualified = self.unqualified;
                self.unqualified = unqualified.filter(|_| !is_shadowed);
                self.expr(key);
                self.unqualified = unqualified;
                return;
            }
            form => {
                form.call()
                    .is_some_and(|call| matches!(call.style, CallStyle::Function | CallStyle::Keywords))
                    || is_function_cast(key)
            }
        };
        self.parenthesized(self.is_pretty() || is_call, |printer| printer.expr(key));
    }
}
