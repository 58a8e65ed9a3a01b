//! Expressions over a table's row that its descriptor holds: from a definition to the text that the catalog keeps, and
//! back.

use std::sync::Arc;

use super::coerce::NOWHERE;
use super::scope::{Clause, Level, Relation, Scope, ScopeColumn};
use super::view::unplaced;
use super::{Binder, NotedColumn, Notes};
use crate::ast::{CastContext, Expr, ExprKind};
use crate::catalog::{ColumnDesc, RowExpression, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::PlanSettings;
use crate::plan::print::{self, Layout, Shown};
use crate::types::keyword::quote_identifier;

/// PostgreSQL's invalid_object_definition.
pub const INVALID_DEFINITION: SqlState = SqlState(*b"42P17");

/// What an expression over a row is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// CHECK.
    Check,
    /// Part of an index's key.
    Key,
    /// WHERE of an index.
    Predicate,
    /// What a column is generated from.
    Generation,
    /// USING of ALTER COLUMN TYPE.
    Transform,
    /// Part of PARTITION BY.
    PartitionKey,
    /// WHERE of COPY FROM.
    Copied,
}

impl Purpose {
    /// In PostgreSQL's words, in the plural.
    fn clause(self) -> &'static str {
        match self {
            Purpose::Check => "check constraints",
            Purpose::Key => "index expressions",
            Purpose::Predicate => "index predicates",
            Purpose::Generation => "column generation expressions",
            Purpose::Transform => "transform expressions",
            Purpose::PartitionKey => "partition key expressions",
            Purpose::Copied => "COPY FROM WHERE conditions",
        }
    }

    /// The same in the singular.
    pub fn name(self) -> &'static str {
        self.clause().trim_end_matches('s')
    }

    /// Who wants a condition; `None`: any value will do.
    fn condition(self) -> Option<&'static str> {
        match self {
            Purpose::Check => Some("CHECK"),
            Purpose::Predicate | Purpose::Copied => Some("WHERE"),
            Purpose::Key | Purpose::Generation | Purpose::Transform | Purpose::PartitionKey => None,
        }
    }
}

/// A column as its table calls it.
pub fn own_name(column: &ColumnDesc) -> String {
    column.name.clone()
}

/// What a column is called in stored text.
pub(super) fn stored_name(column: &ColumnDesc) -> String {
    format!("${}", column.attnum)
}

impl Binder<'_> {
    /// An expression over a row with these columns, which are called so.
    pub(super) fn over_row(
        &mut self,
        expr: &Expr,
        alias: &str,
        columns: &[ColumnDesc],
        name: fn(&ColumnDesc) -> String,
        purpose: Purpose,
    ) -> Result<Scalar> {
        let column = |(index, column): (usize, &ColumnDesc)| ScopeColumn {
            name: name(column),
            value: Scalar::Column { index, ty: column.ty },
            source: (0, column.attnum),
            hidden: column.hidden,
            is_system: false,
        };
        let columns = columns.iter().enumerate().map(column).collect();
        let relation = Relation {
            alias: alias.to_owned(),
            schema: None,
            columns,
            table: None,
            row: None,
            position: NOWHERE,
        };
        let level = Level::new(Scope::of(relation), Clause::Other(purpose.clause()));
        self.levels.push(Level { is_lone: true, ..level });
        let is_kept = !matches!(purpose, Purpose::Check | Purpose::Copied | Purpose::Transform);
        let computes = std::mem::replace(&mut self.computes, is_kept);
        let bound = match purpose.condition() {
            Some(construct) => self.condition(expr, construct),
            // A column's type decides what it is.
            None if matches!(purpose, Purpose::Generation | Purpose::Transform) => self.expr(expr),
            None => self.expr(expr).and_then(|value| self.known(value, expr.position)),
        };
        self.computes = computes;
        let level = self.levels.pop().expect("it was pushed");
        let value = bound?;
        if !level.applies.is_empty() {
            let message = format!("cannot use subquery in {}", purpose.name());
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        // That one must be immutable is said elsewhere.
        if is_kept && value.is_immutable() && !self.is_stored && value.calls_routines() {
            let message = format!("a user's function that does more than compute in {}", purpose.clause());
            return Err(SqlError::unsupported(message).at(expr.position));
        }
        if value.any(&mut |s| matches!(s, Scalar::Param { .. })) {
            let message = "there is no parameter $1";
            return Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(expr.position));
        }
        Ok(value)
    }

    /// As the catalog's texts are read, which depends on no setting.
    pub(super) fn stored_settings(&self) -> PlanSettings {
        PlanSettings {
            text: Arc::new(self.settings.text.stored()),
            values: None,
            variables: None,
            detached: Vec::new(),
            ..*self.settings
        }
    }

    /// What the stored text of such an expression means.
    pub(super) fn stored_over_row(
        &self,
        text: &str,
        columns: &[ColumnDesc],
        purpose: Purpose,
    ) -> Result<Scalar> {
        let settings = self.stored_settings();
        let expr = crate::parse::parse_expression(text)?;
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder.stored(|binder| binder.over_row(&expr, "", columns, stored_name, purpose)).map_err(unplaced)
    }

    /// An expression of a definition as the catalog keeps it.
    pub(super) fn new_row_expression(
        &mut self,
        expr: &Expr,
        table: &str,
        columns: &[ColumnDesc],
        purpose: Purpose,
    ) -> Result<RowExpression> {
        let bound = self.with_notes(|binder| binder.over_row(expr, table, columns, own_name, purpose));
        let text = text_over_row(expr, &bound?.1, columns, purpose)?;
        self.row_expression(text, columns, purpose)
    }

    /// A stored text over these columns.
    pub(super) fn row_expression(
        &self,
        text: String,
        columns: &[ColumnDesc],
        purpose: Purpose,
    ) -> Result<RowExpression> {
        let value = self.stored_over_row(&text, columns, purpose)?;
        Ok(described(text, value, columns))
    }

    /// GENERATED ALWAYS AS of the column at `position`; `generated` are all those that are.
    pub(super) fn generation(
        &mut self,
        expr: &Expr,
        table: &str,
        columns: &[ColumnDesc],
        position: usize,
        generated: &[usize],
    ) -> Result<RowExpression> {
        let purpose = Purpose::Generation;
        let (value, notes) =
            self.with_notes(|binder| binder.over_row(expr, table, columns, own_name, purpose))?;
        let mut other = None;
        value.for_each_column(&mut |used| {
            other = other.or(Some(used).filter(|used| generated.contains(used)))
        });
        if let Some(other) = other {
            let name = &columns[other].name;
            let message = format!("cannot use generated column \"{name}\" in column generation expression");
            return Err(SqlError::new(INVALID_DEFINITION, message)
                .detail("A generated column cannot reference another generated column.")
                .at(expr.position));
        }
        if !value.is_immutable() {
            return Err(SqlError::new(INVALID_DEFINITION, "generation expression is not immutable"));
        }
        let text = text_over_row(expr, &notes, columns, purpose)?;
        self.generated_from(text, columns, position)
    }

    /// What the column at `position` is generated from, by a stored text. The text does not say that it becomes one of the
    /// column's type.
    pub(super) fn generated_from(
        &mut self,
        text: String,
        columns: &[ColumnDesc],
        position: usize,
    ) -> Result<RowExpression> {
        let value = self.stored_over_row(&text, columns, Purpose::Generation)?;
        let value = self.as_default(value, &columns[position], NOWHERE)?;
        Ok(described(text, value, columns))
    }

    /// A value as one of a column, whose default or definition it is.
    pub(super) fn as_default(&mut self, value: Scalar, column: &ColumnDesc, at: usize) -> Result<Scalar> {
        match self.try_coerce(value, column.ty, CastContext::Assignment, at)? {
            Ok(value) => self.belonging(value, column.domain),
            Err(from) => {
                let message = format!(
                    "column \"{}\" is of type {} but default expression is of type {}",
                    column.name,
                    self.shown(column.ty.kind),
                    self.shown(from.kind)
                );
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("You will need to rewrite or cast the expression."))
            }
        }
    }

    /// Binds the expressions that a table's descriptor holds. Who plans for the table, or writes its rows, needs them.
    pub fn bind_expressions(&self, table: &TableDesc) -> Result<()> {
        let is_new = |expression: &RowExpression| !expression.is_bound();
        for (position, column) in table.columns.iter().enumerate() {
            let Some(generated) = column.generated.as_ref().filter(|generated| is_new(generated)) else {
                continue;
            };
            let mut binder = Binder::new(self.catalog, self.settings, &[]);
            let value = binder.stored_over_row(&generated.text, &table.columns, Purpose::Generation)?;
            let value = binder.as_default(value, &table.columns[position], NOWHERE)?;
            generated.bind(&table.columns, value);
        }
        table.row_expressions().try_for_each(|expression| self.bind_row_expression(expression, table))
    }

    /// The same expressions as this catalog has them, whatever they were bound to before.
    pub fn expressions_anew(&mut self, table: &TableDesc) -> Result<Vec<RowExpression>> {
        let columns = &table.columns;
        let mut all = Vec::new();
        for (position, column) in columns.iter().enumerate() {
            if let Some(generated) = &column.generated {
                all.push(self.generated_from(generated.text.clone(), columns, position)?);
            }
        }
        for expression in table.row_expressions() {
            all.push(self.row_expression(expression.text.clone(), columns, Purpose::Key)?);
        }
        Ok(all)
    }

    /// Binds one of them that is no definition of a column.
    pub(super) fn bind_row_expression(&self, expression: &RowExpression, table: &TableDesc) -> Result<()> {
        if !expression.is_bound() {
            // What is a condition has a text that is one.
            let value = self.stored_over_row(&expression.text, &table.columns, Purpose::Key)?;
            expression.bind(&table.columns, value);
        }
        Ok(())
    }

    /// Stored expressions over a row as people see them: commas separate several.
    pub fn shown_over_row(&self, text: &str, columns: &[ColumnDesc], pretty: bool) -> Result<Shown> {
        let expr = crate::parse::parse_expression(&format!("({text})"))?;
        let items = match &expr.kind {
            ExprKind::Row(items) => items.as_slice(),
            _ => std::slice::from_ref(&expr),
        };
        let name = |NotedColumn { name, .. }: &NotedColumn| {
            let attnum = name.strip_prefix('$').and_then(|number| number.parse::<i16>().ok());
            let column = columns.iter().find(|column| Some(column.attnum) == attnum);
            quote_identifier(column.map_or(name, |column| &column.name))
        };
        let item = |item: &Expr| {
            self.shown_stored(item, &name, pretty, |binder| {
                binder.over_row(item, "", columns, stored_name, Purpose::Key)
            })
        };
        let mut shown = items.iter().map(item).collect::<Result<Vec<_>>>()?;
        if let [_] = shown[..] {
            return Ok(shown.remove(0));
        }
        let texts: Vec<String> = shown.into_iter().map(|shown| shown.text).collect();
        Ok(Shown { text: texts.join(", "), is_call: false })
    }

    /// A stored expression as people see it; `bind` binds it, and `columns` says what it calls its columns.
    pub(super) fn shown_stored(
        &self,
        expr: &Expr,
        columns: print::Columns<'_>,
        pretty: bool,
        bind: impl FnOnce(&mut Binder<'_>) -> Result<Scalar>,
    ) -> Result<Shown> {
        let settings = self.stored_settings();
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        let (_, notes) = binder.stored(|binder| binder.with_notes(bind))?;
        let layout = Layout { pretty, wrap: 0 };
        Ok(print::shown_expression(expr, &notes, columns, self.catalog, &self.settings.text, layout))
    }
}

/// The text of an expression that was bound over a row with these columns.
fn text_over_row(expr: &Expr, notes: &Notes, columns: &[ColumnDesc], purpose: Purpose) -> Result<String> {
    if !notes.rows.is_empty() {
        let message = format!("a whole row in {}", purpose.clause());
        return Err(SqlError::unsupported(message).at(expr.position));
    }
    let name = |NotedColumn { name, .. }: &NotedColumn| {
        let column = columns.iter().find(|column| column.name == *name && !column.hidden);
        column.map_or_else(|| quote_identifier(name), |column| format!("\"{}\"", stored_name(column)))
    };
    Ok(print::stored_expression(expr, notes, &name))
}

/// An expression by its text and by what that means.
fn described(text: String, value: Scalar, columns: &[ColumnDesc]) -> RowExpression {
    let mut used = Vec::new();
    value.for_each_column(&mut |position| used.push(columns[position].attnum));
    used.sort_unstable();
    used.dedup();
    let expression = RowExpression::new(text, value.ty(), used);
    expression.bind(columns, value);
    expression
}
