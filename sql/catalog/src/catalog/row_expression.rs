//! Expressions over a table's row that its descriptor holds: what an index has besides columns, which rows a partial one
//! has, what a generated column is.
//!
//! They are kept as text, in which columns are called `"$n"` by their attribute numbers, so that it survives new names. The
//! binder turns that into an expression once, before anybody who plans or writes needs it
//! ([`crate::bind::Binder::bind_expressions`]); all versions of the descriptor share it.

use std::sync::{Arc, OnceLock};

use super::{ColumnDesc, TableDesc};
use crate::expr::Scalar;
use crate::expr::deparse::deparse_typed;
use crate::types::Type;
use crate::types::keyword::quote_identifier;

/// An expression over a row.
#[derive(Clone, Debug)]
pub struct RowExpression {
    /// SQL text.
    pub text: String,
    /// Its type.
    pub ty: Type,
    /// Attribute numbers of the columns in it.
    pub columns: Vec<i16>,
    /// The same bound. Columns go by attribute numbers here, too.
    bound: Arc<OnceLock<Scalar>>,
}

impl PartialEq for RowExpression {
    fn eq(&self, other: &RowExpression) -> bool {
        let is_same = match (self.bound.get(), other.bound.get()) {
            (Some(own), Some(other)) => own.same(other),
            _ => self.text == other.text,
        };
        is_same && self.ty == other.ty
    }
}

impl RowExpression {
    /// An expression that is still to be bound.
    pub fn new(text: String, ty: Type, columns: Vec<i16>) -> RowExpression {
        RowExpression { text, ty, columns, bound: Arc::default() }
    }

    /// Whether [`RowExpression::over`] has it.
    pub fn is_bound(&self) -> bool {
        self.bound.get().is_some()
    }

    /// Takes what the text means, over columns by position.
    pub fn bind(&self, columns: &[ColumnDesc], mut scalar: Scalar) {
        scalar.map_columns(&mut |position| columns[position].attnum as usize);
        // Another one who did the same is as good.
        let _ = self.bound.set(scalar);
    }

    /// The expression over the table's columns by position, once it is bound.
    pub fn over(&self, table: &TableDesc) -> Option<Scalar> {
        let mut scalar = self.bound.get()?.clone();
        let mut is_whole = true;
        scalar.map_columns(&mut |attnum| {
            let position = table.position_of(attnum as i16);
            is_whole &= position.is_some();
            position.unwrap_or(0)
        });
        is_whole.then_some(scalar)
    }

    /// The same over a table whose columns have other numbers, still to be bound. A column that is not there keeps its own.
    pub fn renumbered(&self, number: &dyn Fn(i16) -> Option<i16>) -> RowExpression {
        let text = with_columns(&self.text, |attnum| Some(format!("\"${}\"", number(attnum)?)));
        let columns = self.columns.iter().map(|attnum| number(*attnum).unwrap_or(*attnum));
        RowExpression::new(text, self.ty, columns.collect())
    }

    /// The text with the names that columns have now.
    pub fn named(&self, table: &TableDesc) -> String {
        shown(&self.text, table)
    }

    /// What it comes to, for messages and plans.
    pub fn shown(&self, table: &TableDesc) -> String {
        let name = |position: usize, ty: Type| {
            let column = &table.columns[position];
            let name = quote_identifier(&column.name);
            if ty.kind == column.ty.kind { name } else { format!("({name})::{}", Type::new(ty.kind)) }
        };
        self.over(table).map_or_else(|| self.named(table), |value| deparse_typed(&value, &name))
    }
}

/// A stored text with the names that a table's columns have now.
pub fn shown(text: &str, table: &TableDesc) -> String {
    with_columns(text, |attnum| Some(quote_identifier(&table.columns[table.position_of(attnum)?].name)))
}

/// A stored text with something else for columns, by their attribute numbers.
pub fn with_columns(text: &str, column: impl Fn(i16) -> Option<String>) -> String {
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    // Literals hold anything; of quoted names there are none but those of columns.
    while let Some(at) = rest.find(['\'', '"']) {
        let quote = &rest[at..=at];
        let Some(len) = rest[at + 1..].find(quote) else { break };
        let (before, quoted) = (&rest[..at], &rest[at + 1..at + 1 + len]);
        shown.push_str(before);
        let number = quoted.strip_prefix('$').filter(|_| quote == "\"");
        match number.and_then(|number| column(number.parse().ok()?)) {
            Some(column) => shown += &column,
            None => shown.extend([quote, quoted, quote]),
        }
        rest = &rest[at + 2 + len..];
    }
    shown + rest
}
