//! Queries as SQL text.
//!
//! The catalog keeps the query of a view in a form that means the same whatever happens to names ([`stored`]): relations and types go by
//! their OIDs, constants say of which types they are, output columns what they are called. People see it with the names of now,
//! as PostgreSQL lays it out ([`shown`]), down to each parenthesis: clients compare such texts.
//!
//! Both are printed from the syntax tree, with what binding it has found out ([`Notes`]). So are expressions that belong to a table, a
//! domain or an argument: [`stored_expression`], [`shown_expression`].

mod call;
mod expr;
mod from;
mod query;
mod statement;

pub use statement::{RuleClause, shown_body, shown_rule_clause, stored_body, stored_rule_clause};

use std::collections::BTreeMap;

use crate::ast::{Expr, ExprKind, Query, Select, TypeName};
use crate::bind::{NotedColumn, Notes};
use crate::catalog::{CatalogReader, TableDesc};
use crate::types::keyword::quote_identifier;
use crate::types::name::by_oid;
use crate::types::{TextContext, Type};

/// Columns by which PostgreSQL moves to the right, and back.
const STEP: i32 = 8;
/// Where indentation begins to be saved.
const MAX_INDENT: i32 = 40;

/// How a text is shown.
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout {
    /// Without parentheses that are not needed.
    pub pretty: bool,
    /// Items of a list go on in the same line up to this column.
    pub wrap: usize,
}

/// The text of a query for the catalog.
pub fn stored(query: &Query, notes: &Notes) -> String {
    let context = TextContext::default();
    let mut printer = Printer::new(notes, &context, None);
    printer.query(query, None, true);
    printer.out.trim_start().to_owned()
}

/// The text of a query for people. `columns`: names that its columns have instead of those in the query.
pub fn shown(
    query: &Query,
    notes: &Notes,
    columns: &[String],
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    let mut printer = Printer::new(notes, context, Some((catalog, layout)));
    // PostgreSQL's rules know these two besides.
    printer.taken = vec!["old".into(), "new".into()];
    printer.query(query, Some(columns), true);
    printer.out + ";"
}

/// How the text of an expression that stands outside of queries calls a column, by what binding knows of it.
pub type Columns<'a> = &'a dyn Fn(&NotedColumn) -> String;

/// The text of an expression for the catalog.
pub fn stored_expression(expr: &Expr, notes: &Notes, columns: Columns<'_>) -> String {
    let context = TextContext::default();
    let mut printer = Printer { row: Some(columns), ..Printer::new(notes, &context, None) };
    printer.expr(expr);
    printer.out
}

/// An expression as people see it.
pub struct Shown {
    /// The text.
    pub text: String,
    /// It is a function's call, which needs no parentheses in an index.
    pub is_call: bool,
}

/// The text of an expression for people.
pub fn shown_expression(
    expr: &Expr,
    notes: &Notes,
    columns: Columns<'_>,
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> Shown {
    let mut printer = Printer { row: Some(columns), ..Printer::new(notes, context, Some((catalog, layout))) };
    printer.expr(expr);
    let is_call = matches!(
        expr.kind,
        ExprKind::Function(_) | ExprKind::Coalesce(_) | ExprKind::MinMax { .. } | ExprKind::NullIf(..)
    );
    Shown { is_call, text: printer.out }
}

/// The text for people of an expression over several rows: each with its position, its name, and those of its columns.
pub fn shown_over_rows(
    expr: &Expr,
    notes: &Notes,
    rows: &[(usize, &str, Vec<String>)],
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    let mut printer = Printer::new(notes, context, Some((catalog, layout)));
    for (position, name, columns) in rows {
        printer.called.insert(*position, Called { name: (*name).to_owned(), columns: columns.clone() });
    }
    printer.expr(expr);
    printer.out
}

/// The condition of a query from one relation, by itself, as people see it.
pub fn shown_condition(
    select: &Select,
    notes: &Notes,
    columns: Columns<'_>,
    catalog: &dyn CatalogReader,
    context: &TextContext,
    layout: Layout,
) -> String {
    let mut printer = Printer { row: Some(columns), ..Printer::new(notes, context, Some((catalog, layout))) };
    // Its subqueries say whose columns they name.
    printer.call_relations(&select.from);
    select.filter.iter().for_each(|filter| printer.expr(filter));
    printer.out
}

/// What an item of FROM and its columns are called in the text.
#[derive(Default)]
struct Called {
    name: String,
    columns: Vec<String>,
}

struct Printer<'a> {
    notes: &'a Notes,
    context: &'a TextContext,
    /// `None`: the text is for the catalog.
    people: Option<(&'a dyn CatalogReader, Layout)>,
    out: String,
    indent: i32,
    /// By position.
    called: BTreeMap<usize, Called>,
    /// Positions of the items of the present FROM.
    siblings: Vec<usize>,
    /// Names of relations in this query and those around it.
    taken: Vec<String>,
    /// There is no query around what is printed.
    row: Option<Columns<'a>>,
    /// The routine whose argument names replace `$n`.
    routine: Option<&'a TableDesc>,
    /// Within an ON CONFLICT inference clause: the text position of the INSERT's table.
    conflict_target: Option<usize>,
    /// Suppresses line breaks and indentation.
    is_one_line: bool,
}

impl<'a> Printer<'a> {
    fn new(
        notes: &'a Notes,
        context: &'a TextContext,
        people: Option<(&'a dyn CatalogReader, Layout)>,
    ) -> Printer<'a> {
        let (called, taken) = (BTreeMap::new(), Vec::new());
        let siblings = Vec::new();
        Printer {
            notes,
            context,
            people,
            out: String::new(),
            indent: 0,
            called,
            siblings,
            taken,
            row: None,
            routine: None,
            conflict_target: None,
            is_one_line: people.is_none(),
        }
    }

    fn is_stored(&self) -> bool {
        self.people.is_none()
    }

    fn is_pretty(&self) -> bool {
        self.people.is_some_and(|(_, layout)| layout.pretty)
    }

    fn push(&mut self, text: &str) {
        self.out.push_str(text);
    }

    fn name(&mut self, name: &str) {
        self.out += &quote_identifier(name);
    }

    /// Items with `separator` between them.
    fn list<T>(&mut self, items: &[T], separator: &str, mut item: impl FnMut(&mut Self, &T)) {
        for (n, each) in items.iter().enumerate() {
            if n > 0 {
                self.push(separator);
            }
            item(self, each);
        }
    }

    /// A word that begins a line. The indentation moves by `before`, then by `after`; `plus` counts for this line.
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
            (MAX_INDENT + (self.indent - MAX_INDENT) / (STEP / 2)) % MAX_INDENT
        };
        self.out.extend(std::iter::repeat_n(' ', (indent + plus) as usize));
        self.push(word);
        self.indent = (self.indent + after).max(0);
    }

    fn end_line(&mut self) {
        self.out.truncate(self.out.trim_end_matches(' ').len());
        self.out.push('\n');
    }

    /// An item of a list, which goes into a line of its own unless there is room. `goes_on`: it is not the first;
    /// `is_alone`: it does so in any case. Returns whether it took several lines.
    fn item(&mut self, goes_on: bool, is_alone: bool, print: impl FnOnce(&mut Self)) -> bool {
        let Some((_, layout)) = self.people.filter(|_| !self.is_one_line) else {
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
            if goes_on && (is_alone || line + text.len() > layout.wrap) {
                self.line("", -STEP, STEP, 4);
            }
        }
        self.push(&text);
        text.trim_start_matches('\n').contains('\n')
    }

    /// A type's name.
    fn type_name(&self, ty: Type) -> String {
        if self.is_stored() { ty.to_string() } else { self.context.type_name(ty) }
    }

    /// What the text calls a type that the query names.
    fn named_type(&self, name: &TypeName) -> Option<String> {
        let (ty, domain) = *self.notes.types.get(&name.position)?;
        Some(domain.map_or_else(|| self.type_name(ty), |domain| self.domain_name(domain)))
    }

    fn domain_name(&self, oid: u32) -> String {
        let shown = if self.is_stored() { None } else { self.context.domain_name(oid) };
        let (oid, is_array) = crate::types::domain::split(oid);
        shown.unwrap_or_else(|| by_oid(oid) + if is_array { "[]" } else { "" })
    }

    /// A column as expressions name it.
    fn column(&mut self, column: &NotedColumn) {
        match column.relation.and_then(|position| self.called.get(&position)) {
            Some(called) => {
                let shown = self.notes.place_of(column).and_then(|(_, place)| called.columns.get(place));
                let shown = quote_identifier(shown.unwrap_or(&column.name));
                self.out += &format!("{}.{shown}", quote_identifier(&called.name));
            }
            None => self.name(&column.name),
        }
    }

    /// What a column is called by itself.
    fn column_name(&self, column: &NotedColumn) -> String {
        let called = column.relation.and_then(|position| self.called.get(&position));
        let place = self.notes.place_of(column);
        let shown = called.zip(place).and_then(|(called, (_, place))| called.columns.get(place));
        shown.unwrap_or(&column.name).clone()
    }
}
