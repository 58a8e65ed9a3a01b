//! Prints query trees as SQL text, like PostgreSQL's `ruleutils.c`.
//!
//! The text uses current names, and matches PostgreSQL's layout down to each parenthesis, because
//! clients compare these texts. Binding it again gives an equivalent tree, which dumps rely on.

mod call;
mod definition;
mod expr;
mod from;
mod query;
mod statement;

use cairn_sql_catalog::tree::{Cte, Expr, Form, Id, Join, Window};
use cairn_sql_catalog::{CatalogReader, ColumnDesc, RoutineDesc};
use cairn_sql_types::TextContext;
use cairn_sql_types::keyword::quote_identifier;

use crate::bind::Binder;
use crate::bind::expr::system_column::system_column;

/// Width of one indentation level, as in PostgreSQL.
const INDENT_STEP: i32 = 8;

/// Beyond this column, indentation grows more slowly and wraps around.
const MAX_INDENT: i32 = 40;

/// Formatting options .
#[derive(Clone, Copy, Debug, Default)]
pub struct Layout {
    /// Omits redundant parentheses.
    pub pretty: bool,
    /// List items continue on the same line up to this column.
    pub wrap: usize,
}

/// A printed expression.
pub struct DisplayedExpr {
    pub text: String,
    /// True for a function call, which needs no parentheses in an index definition.
    pub is_call: bool,
}

/// The names under which a FROM item and its columns are printed.
struct RelationNames<'a> {
    id: Id,
    name: String,
    /// Each column's number and name. A column that the tree does not know has the number 0.
    columns: Vec<(i16, String)>,
    /// True if a column is printed under a name other than its own.
    has_aliases: bool,
    join: Option<&'a Join>,
}

struct Printer<'a> {
    catalog: &'a dyn CatalogReader,
    context: &'a TextContext,
    layout: Layout,
    out: String,
    indent: i32,
    /// The FROM items in scope, innermost last.
    relations: Vec<RelationNames<'a>>,
    /// The CTEs in scope, innermost last.
    ctes: Vec<&'a Cte>,
    /// The windows of the current SELECT.
    windows: &'a [Window],
    /// The row whose columns are printed without its name. Subqueries qualify all columns.
    unqualified: Option<Id>,
    /// Names of output columns that differ from the column of `unqualified` with the same name. A
    /// sort key must qualify such a column.
    shadowing: Vec<String>,
    /// True for the constraint of a domain, whose only column is the keyword VALUE.
    is_domain_check: bool,
    /// The routine whose argument names replace `$n`.
    routine: Option<&'a RoutineDesc>,
    /// Suppresses line breaks and indentation.
    is_one_line: bool,
}

impl<'a> Printer<'a> {
    fn new(binder: &Binder<'a>, layout: Layout) -> Printer<'a> {
        Printer {
            catalog: binder.catalog,
            context: &binder.settings.text,
            layout,
            out: String::new(),
            indent: 0,
            relations: Vec::new(),
            ctes: Vec::new(),
            windows: &[],
            unqualified: None,
            shadowing: Vec::new(),
            is_domain_check: false,
            routine: None,
            is_one_line: false,
        }
    }

    fn is_pretty(&self) -> bool {
        self.layout.pretty
    }

    /// Brings a row with a table's columns into scope.
    fn declare_row(&mut self, id: Id, name: &str, columns: &[ColumnDesc]) {
        let columns = columns.iter().map(|column| (column.attnum, column.name.clone())).collect();
        self.relations.push(RelationNames {
            id,
            name: name.to_owned(),
            columns,
            has_aliases: false,
            join: None,
        });
    }

    /// Runs `print` for a query or statement, and then forgets the names that it has declared.
    fn in_scope(&mut self, print: impl FnOnce(&mut Self)) {
        let (relations, ctes) = (self.relations.len(), self.ctes.len());
        let outer = (self.indent, self.windows, self.unqualified.take());
        print(self);
        (self.indent, self.windows, self.unqualified) = outer;
        self.relations.truncate(relations);
        self.ctes.truncate(ctes);
    }

    fn push(&mut self, text: &str) {
        self.out.push_str(text);
    }

    fn name(&mut self, name: &str) {
        self.out += &quote_identifier(name);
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
        if self.is_one_line {
            print(self);
            return false;
        }
        let before = std::mem::take(&mut self.out);
        print(self);
        let text = std::mem::replace(&mut self.out, before);
        if text.starts_with('\n') {
            self.out.truncate(self.out.trim_end_matches(' ').len());
        } else {
            let line = self.out.len() - self.out.rfind('\n').map_or(0, |at| at + 1);
            if is_continuation && (force_break || line + text.len() > self.layout.wrap) {
                self.line("", -INDENT_STEP, INDENT_STEP, 4);
            }
        }
        self.push(&text);
        text.trim_start_matches('\n').contains('\n')
    }

    /// Prints `items` with `separator` between them.
    fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        separator: &str,
        mut item: impl FnMut(&mut Self, T),
    ) {
        for (n, each) in items.into_iter().enumerate() {
            self.push(if n > 0 { separator } else { "" });
            item(self, each);
        }
    }

    /// Runs `print`, in parentheses if `is_needed`.
    fn parenthesized(&mut self, is_needed: bool, print: impl FnOnce(&mut Self)) {
        self.push(if is_needed { "(" } else { "" });
        print(self);
        self.push(if is_needed { ")" } else { "" });
    }

    /// Prints a list of names in parentheses.
    fn names<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        self.parenthesized(true, |printer| printer.list(names, ", ", |printer, name| printer.name(name)));
    }

    fn names_of(&self, id: Id) -> Option<&RelationNames<'a>> {
        self.relations.iter().rev().find(|names| names.id == id)
    }

    /// Returns the name of a column's FROM item, if that has one, and its own. Returns `None` for
    /// other expressions.
    fn column_name(&self, expr: &Expr) -> Option<(&str, &str)> {
        match expr.form {
            Form::Column(id, number) => {
                let names = self.names_of(id)?;
                let own =
                    names.columns.iter().find(|(other, _)| *other == number).map(|(_, name)| name.as_str());
                Some((
                    &names.name,
                    own.unwrap_or(if number < 0 { system_column(number).0 } else { "?column?" }),
                ))
            }
            Form::JoinColumn(id, number) => {
                let (names, index) = (self.names_of(id)?, usize::from(number.unsigned_abs()) - 1);
                let join = names.join?;
                if number < 0 {
                    return Some((join.using_alias.as_deref()?, &join.using[index]));
                }
                let own = join.column_aliases.get(index).or(join.using.get(index)).map(String::as_str);
                Some((&names.name, own.or_else(|| Some(self.column_name(&expr.args[0])?.1))?))
            }
            _ => None,
        }
    }
}
