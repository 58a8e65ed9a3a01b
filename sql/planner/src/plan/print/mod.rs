//! Prints queries and expressions as SQL text, like PostgreSQL's `ruleutils.c`. There are two
//! forms:
//! - The stored form ([`stored_query`]) is kept in the catalog and does not depend on names.
//!   Relations and types are named by OID, constants have explicit types, and output columns have
//!   explicit names.
//! - The display form ([`display_query`]) uses current names and matches PostgreSQL's layout down
//!   to each parenthesis, because clients compare these texts.
//!
//! Both are printed from the syntax tree and the binder's [`Annotations`]. The same applies to
//! expressions that belong to a table, domain or argument: see [`stored_expression`] and
//! [`display_expression`].

mod call;
mod call_syntax;
mod expr;
mod extension_operator;
mod from;
mod query;
mod statement;

pub(crate) use expr::is_variable;
pub use statement::{RuleClause, display_body, display_rule_clause, stored_body, stored_rule_clause};

use std::collections::BTreeMap;

use cairn_sql_catalog::{CatalogReader, RoutineDesc};
use cairn_sql_parser::ast::{Expr, ExprKind, Query, Select, TypeName};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::name::stored_type_name;
use cairn_sql_types::{TextContext, Type};

use crate::bind::{Annotations, ColumnAnnotation};

/// Width of one indentation level, as in PostgreSQL.
const INDENT_STEP: i32 = 8;
/// Beyond this column, indentation grows more slowly and wraps around.
const MAX_INDENT: i32 = 40;

/// Formatting options for the display form.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout {
    /// Omits redundant parentheses.
    pub pretty: bool,
    /// List items continue on the same line up to this column.
    pub wrap: usize,
}

/// Prints a query in stored form.
pub fn stored_query(query: &Query, annotations: &Annotations) -> String {
    let context = TextContext::default();
    let mut printer = Printer::new(annotations, &context, None);
    printer.query(query, None, true);
    printer.out.trim_start().to_owned()
}

/// Prints a query in display form. `columns` overrides the names of its output columns.
pub fn display_query(
    query: &Query,
    annotations: &Annotations,
    columns: &[String],
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    let mut printer = Printer::new(annotations, context, Some((catalog, layout)));
    // In PostgreSQL, a view is a rule, whose range table also contains OLD and NEW.
    printer.used_names = vec!["old".into(), "new".into()];
    printer.query(query, Some(columns), true);
    printer.out + ";"
}

/// Returns the text for a column reference in an expression outside a query.
pub type ColumnNamer<'a> = &'a dyn Fn(&ColumnAnnotation) -> String;

/// Prints an expression in stored form.
pub fn stored_expression(expr: &Expr, annotations: &Annotations, columns: ColumnNamer<'_>) -> String {
    let context = TextContext::default();
    let mut printer = Printer { column_namer: Some(columns), ..Printer::new(annotations, &context, None) };
    printer.expr(expr);
    printer.out
}

/// An expression in display form.
pub struct DisplayedExpr {
    pub text: String,
    /// True for a function call, which needs no parentheses in an index definition.
    pub is_call: bool,
}

/// Prints an expression in display form.
pub fn display_expression(
    expr: &Expr,
    annotations: &Annotations,
    columns: ColumnNamer<'_>,
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> DisplayedExpr {
    let mut printer = Printer {
        column_namer: Some(columns),
        ..Printer::new(annotations, context, Some((catalog, layout)))
    };
    printer.expr(expr);
    let is_call = matches!(
        expr.kind,
        ExprKind::Function(_) | ExprKind::Coalesce(_) | ExprKind::MinMax { .. } | ExprKind::NullIf(..)
    ) && !matches!(&expr.kind, ExprKind::Function(call) if call.is_predicate());
    DisplayedExpr { is_call, text: printer.out }
}

/// Prints an expression over several rows in display form. `rows` holds each row's text position,
/// name and column names.
pub fn display_over_rows(
    expr: &Expr,
    annotations: &Annotations,
    rows: &[(usize, &str, Vec<String>)],
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    let mut printer = Printer::new(annotations, context, Some((catalog, layout)));
    for (position, name, columns) in rows {
        printer
            .relation_names
            .insert(*position, RelationNames { name: (*name).to_owned(), columns: columns.clone() });
    }
    printer.expr(expr);
    printer.out
}

/// Prints only the WHERE condition of a single-relation query, in display form.
pub fn display_condition(
    select: &Select,
    annotations: &Annotations,
    columns: ColumnNamer<'_>,
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    let mut printer = Printer {
        column_namer: Some(columns),
        ..Printer::new(annotations, context, Some((catalog, layout)))
    };
    // Subqueries qualify their references to the relation, so it needs a name.
    printer.assign_names(&select.from);
    select.filter.iter().for_each(|filter| printer.expr(filter));
    printer.out
}

/// The names under which a FROM item and its columns are printed.
#[derive(Default)]
struct RelationNames {
    name: String,
    columns: Vec<String>,
}

struct Printer<'a> {
    annotations: &'a Annotations,
    context: &'a TextContext,
    /// The catalog and layout for the display form. `None` for the stored form.
    display: Option<(&'a dyn CatalogReader, Layout)>,
    out: String,
    indent: i32,
    /// Printed names of FROM items, by text position.
    relation_names: BTreeMap<usize, RelationNames>,
    /// Text positions of the items in the current FROM clause.
    siblings: Vec<usize>,
    /// Relation names in use in this query and the enclosing ones.
    used_names: Vec<String>,
    /// Set if the expression is not inside a query. Supplies the column names.
    column_namer: Option<ColumnNamer<'a>>,
    /// The routine whose argument names replace `$n`.
    routine: Option<&'a RoutineDesc>,
    /// Within an ON CONFLICT inference clause: the text position of the INSERT's table.
    conflict_target: Option<usize>,
    /// Suppresses line breaks and indentation.
    is_one_line: bool,
}

impl<'a> Printer<'a> {
    fn new(
        annotations: &'a Annotations,
        context: &'a TextContext,
        display: Option<(&'a dyn CatalogReader, Layout)>,
    ) -> Printer<'a> {
        let (relation_names, used_names) = (BTreeMap::new(), Vec::new());
        let siblings = Vec::new();
        Printer {
            annotations,
            context,
            display,
            out: String::new(),
            indent: 0,
            relation_names,
            siblings,
            used_names,
            column_namer: None,
            routine: None,
            conflict_target: None,
            is_one_line: display.is_none(),
        }
    }

    fn is_stored(&self) -> bool {
        self.display.is_none()
    }

    fn is_pretty(&self) -> bool {
        self.display.is_some_and(|(_, layout)| layout.pretty)
    }

    fn push(&mut self, text: &str) {
        self.out.push_str(text);
    }

    fn name(&mut self, name: &str) {
        self.out += &quote_identifier(name);
    }

    /// Prints `items` with `separator` between them.
    fn list<T>(&mut self, items: &[T], separator: &str, mut item: impl FnMut(&mut Self, &T)) {
        for (n, each) in items.iter().enumerate() {
            if n > 0 {
                self.push(separator);
            }
            item(self, each);
        }
    }

    /// Prints `word` at the start of a new line. The indentation changes by `before` ahead of it
    /// and by `after` behind it. `plus` applies to this line only.
    fn line(&mut self, word: &str, before: i32, after: i32, plus: i32) {
        if self.is_one_line {
            self.push(word);
            return;
        }
        self.indent += before;
        self.end_line();
        let indent = if self.indent < MAX_INDENT {
            self.indent.max(0)
        } else {
            (MAX_INDENT + (self.indent - MAX_INDENT) / (INDENT_STEP / 2)) % MAX_INDENT
        };
        self.out.extend(std::iter::repeat_n(' ', (indent + plus) as usize));
        self.push(word);
        self.indent = (self.indent + after).max(0);
    }

    fn end_line(&mut self) {
        self.out.truncate(self.out.trim_end_matches(' ').len());
        self.out.push('\n');
    }

    /// Prints a list item, on a new line if it does not fit. `is_continuation` is true for all
    /// items but the first, and `force_break` forces the line break. Returns true if the item spans
    /// several lines.
    fn list_item(&mut self, is_continuation: bool, force_break: bool, print: impl FnOnce(&mut Self)) -> bool {
        let Some((_, layout)) = self.display.filter(|_| !self.is_one_line) else {
            print(self);
            return false;
        };
        let before = std::mem::take(&mut self.out);
        print(self);
        let text = std::mem::replace(&mut self.out, before);
        if text.starts_with('\n') {
            self.out.truncate(self.out.trim_end_matches(' ').len());
        } else {
            let line = self.out.len() - self.out.rfind('\n').map_or(0, |at| at + 1);
            if is_continuation && (force_break || line + text.len() > layout.wrap) {
                self.line("", -INDENT_STEP, INDENT_STEP, 4);
            }
        }
        self.push(&text);
        text.trim_start_matches('\n').contains('\n')
    }

    fn type_name(&self, ty: Type) -> String {
        if self.is_stored() { stored_type_name(ty) } else { self.context.type_name(ty) }
    }

    /// Returns the text for a type name that appears in the query.
    fn named_type(&self, name: &TypeName) -> Option<String> {
        self.annotations.types.get(&name.position).map(|ty| self.type_name(*ty))
    }

    /// Prints a column reference, qualified if its relation is known.
    fn column(&mut self, column: &ColumnAnnotation) {
        match column.relation.and_then(|position| self.relation_names.get(&position)) {
            Some(names) => {
                let shown = self
                    .annotations
                    .locate_column(column)
                    .and_then(|(_, location)| names.columns.get(location));
                let shown = quote_identifier(shown.unwrap_or(&column.name));
                self.out += &format!("{}.{shown}", quote_identifier(&names.name));
            }
            None => self.name(&column.name),
        }
    }

    /// Returns the unqualified name of a column.
    fn column_name(&self, column: &ColumnAnnotation) -> String {
        let names = column.relation.and_then(|position| self.relation_names.get(&position));
        let location = self.annotations.locate_column(column);
        let shown = names.zip(location).and_then(|(names, (_, location))| names.columns.get(location));
        shown.unwrap_or(&column.name).clone()
    }
}
