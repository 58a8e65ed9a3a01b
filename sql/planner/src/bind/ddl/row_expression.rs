//! Row expressions: the expressions in a table's descriptor that are evaluated over one row, such
//! as CHECK constraints, index keys and generated columns.
//!
//! The catalog stores them as text in which a column is named `"$attnum"`, so that renaming a
//! column does not affect them. This module converts definitions to that text, binds it, and
//! formats it for display.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::row_expression::configurations_in;
use cairn_sql_catalog::{Catalog, ColumnDesc, RowExpression, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{CastContext, Expr, ExprKind};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword::quote_identifier;

use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::expr::reject_parameters;
use crate::bind::scope::{Clause, QueryLevel, Relation, Scope, ScopeColumn};
use crate::bind::view::without_position;
use crate::bind::{Annotations, Binder, ColumnAnnotation};
use crate::plan::PlanSettings;
use crate::plan::print::{self, DisplayedExpr, Layout};

/// PostgreSQL's invalid_object_definition.
pub const INVALID_DEFINITION: SqlState = SqlState(*b"42P17");

/// The kind of a row expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowExprKind {
    /// A CHECK constraint.
    Check,
    /// An expression in an index key.
    IndexKey,
    /// The WHERE clause of a partial index.
    IndexPredicate,
    /// The expression of a generated column.
    Generation,
    /// The USING clause of ALTER COLUMN TYPE.
    Transform,
    /// An expression in PARTITION BY.
    PartitionKey,
    /// The WHERE clause of COPY FROM.
    CopyWhere,
    /// The WHERE clause of a table in a publication.
    RowFilter,
}

impl RowExprKind {
    /// Returns PostgreSQL's name for the kind, in the plural.
    fn clause(self) -> &'static str {
        match self {
            RowExprKind::Check => "check constraints",
            RowExprKind::IndexKey => "index expressions",
            RowExprKind::IndexPredicate => "index predicates",
            RowExprKind::Generation => "column generation expressions",
            RowExprKind::Transform => "transform expressions",
            RowExprKind::PartitionKey => "partition key expressions",
            RowExprKind::CopyWhere => "COPY FROM WHERE conditions",
            RowExprKind::RowFilter => "publication WHERE expressions",
        }
    }

    /// Returns PostgreSQL's name for the kind, in the singular.
    pub fn name(self) -> &'static str {
        self.clause().trim_end_matches('s')
    }

    /// Returns the name of the clause if it requires a Boolean, or `None` if any type is allowed.
    fn boolean_clause(self) -> Option<&'static str> {
        match self {
            RowExprKind::Check => Some("CHECK"),
            RowExprKind::RowFilter => Some("PUBLICATION WHERE"),
            RowExprKind::IndexPredicate | RowExprKind::CopyWhere => Some("WHERE"),
            RowExprKind::IndexKey
            | RowExprKind::Generation
            | RowExprKind::Transform
            | RowExprKind::PartitionKey => None,
        }
    }
}

/// Returns the column's user-visible name.
pub fn visible_name(column: &ColumnDesc) -> String {
    column.name.clone()
}

/// Returns the column's name in stored text.
pub(crate) fn stored_name(column: &ColumnDesc) -> String {
    format!("${}", column.attnum)
}

impl Binder<'_> {
    /// Binds an expression over a row with these columns. `name` gives the name by which the
    /// expression refers to each.
    pub(crate) fn bind_over_row(
        &mut self,
        expr: &Expr,
        alias: &str,
        columns: &[ColumnDesc],
        name: fn(&ColumnDesc) -> String,
        purpose: RowExprKind,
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
            position: NO_POSITION,
        };
        let level = QueryLevel::new(Scope::of(relation), Clause::Other(purpose.clause()));
        self.levels.push(QueryLevel { is_standalone: true, ..level });
        let is_persisted =
            !matches!(purpose, RowExprKind::Check | RowExprKind::CopyWhere | RowExprKind::Transform);
        let was_persisted = std::mem::replace(&mut self.is_persisted_expr, is_persisted);
        let bound = match purpose.boolean_clause() {
            Some(construct) => self.bind_condition(expr, construct),
            // Leave an unknown literal as it is; the column's type determines its type.
            None if matches!(purpose, RowExprKind::Generation | RowExprKind::Transform) => {
                self.bind_expr(expr)
            }
            None => self.bind_expr(expr).and_then(|value| self.unknown_to_text(value, expr.position)),
        };
        self.is_persisted_expr = was_persisted;
        let level = self.levels.pop().expect("the level was pushed above");
        let value = bound?;
        if !level.pending.is_empty() {
            let message = format!("cannot use subquery in {}", purpose.name());
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        // An expression that is not immutable is rejected by the caller, with a different error.
        if is_persisted && value.is_immutable() && !self.is_stored && value.calls_routines() {
            let message =
                format!("a user-defined function that is not a pure computation in {}", purpose.clause());
            return Err(SqlError::unsupported(message).at(expr.position));
        }
        reject_parameters(expr, &value)?;
        Ok(value)
    }

    /// Returns the settings for binding stored text, which does not depend on the session.
    pub(crate) fn stored_settings(&self) -> PlanSettings {
        PlanSettings {
            record_types: self.settings.record_types.clone(),
            text: Arc::new(self.settings.text.stored()),
            values: None,
            assumptions: None,
            variables: None,
            detached: Vec::new(),
            ..*self.settings
        }
    }

    /// Parses and binds the stored text of a row expression.
    pub(crate) fn bind_stored_over_row(
        &self,
        text: &str,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<Scalar> {
        let settings = self.stored_settings();
        let expr = cairn_sql_parser::parse::parse_expression(text)?;
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        binder
            .in_stored_text(|binder| binder.bind_over_row(&expr, "", columns, stored_name, purpose))
            .map_err(without_position)
    }

    /// Binds a row expression from a definition and converts it to its stored form.
    pub(crate) fn new_row_expression(
        &mut self,
        expr: &Expr,
        table: &str,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<RowExpression> {
        let bound =
            self.with_annotations(|binder| binder.bind_over_row(expr, table, columns, visible_name, purpose));
        let text = text_over_row(expr, &bound?.1, columns, purpose)?;
        self.row_expression_from_text(text, columns, purpose)
    }

    /// Builds a bound [`RowExpression`] from stored text.
    pub(crate) fn row_expression_from_text(
        &self,
        text: String,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<RowExpression> {
        let value = self.bind_stored_over_row(&text, columns, purpose)?;
        let configurations = (!value.calls_routines()).then(|| configurations_in(&value));
        let mut expression = make_row_expression(text, value, columns, self.catalog.full_catalog());
        expression.recorded_configurations = configurations.map(Arc::from);
        Ok(expression)
    }

    /// Binds an index expression again for changed column types. Fails with 0A000 if that would
    /// lose or change its recorded text search configurations.
    pub(crate) fn retype_row_expression(
        &self,
        old: &RowExpression,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<RowExpression> {
        let new = self.row_expression_from_text(old.text.clone(), columns, purpose)?;
        if old.recorded_configurations.is_some() && old.recorded_configurations != new.recorded_configurations
        {
            let feature = "changing the type of a column that an invalid index expression uses";
            return Err(SqlError::unsupported(feature).hint("Drop the index first."));
        }
        Ok(new)
    }

    /// Binds GENERATED ALWAYS AS for the column at `position`. `generated` lists the positions of
    /// all generated columns.
    pub(crate) fn bind_generation_expr(
        &mut self,
        expr: &Expr,
        table: &str,
        columns: &[ColumnDesc],
        position: usize,
        generated: &[usize],
    ) -> Result<RowExpression> {
        let purpose = RowExprKind::Generation;
        let (value, notes) = self
            .with_annotations(|binder| binder.bind_over_row(expr, table, columns, visible_name, purpose))?;
        let mut other = None;
        value.for_each_column(&mut |used| {
            other = other.or(Some(used).filter(|used| generated.contains(used)))
        });
        if let Some(other) = other {
            let name = &columns[other].name;
            let is_reference = |node: &Expr| match &node.kind {
                ExprKind::Column(parts) => parts.last().is_some_and(|last| last.name == *name),
                _ => false,
            };
            let message = format!("cannot use generated column \"{name}\" in column generation expression");
            return Err(SqlError::new(INVALID_DEFINITION, message)
                .detail("A generated column cannot reference another generated column.")
                .at(expr.find(&is_reference).unwrap_or(expr).position));
        }
        if !value.is_immutable() {
            return Err(SqlError::new(INVALID_DEFINITION, "generation expression is not immutable"));
        }
        let text = text_over_row(expr, &notes, columns, purpose)?;
        self.generation_from_text(text, columns, position)
    }

    /// Builds the expression of the generated column at `position` from stored text, adding the
    /// cast to the column's type, which the text omits.
    pub(crate) fn generation_from_text(
        &mut self,
        text: String,
        columns: &[ColumnDesc],
        position: usize,
    ) -> Result<RowExpression> {
        let value = self.bind_stored_over_row(&text, columns, RowExprKind::Generation)?;
        let value = self.coerce_default(value, &columns[position], NO_POSITION)?;
        Ok(make_row_expression(text, value, columns, self.catalog.full_catalog()))
    }

    /// Coerces a default or generation expression to the column's type.
    pub(crate) fn coerce_default(&mut self, value: Scalar, column: &ColumnDesc, at: usize) -> Result<Scalar> {
        match self.try_coerce(value, column.ty, CastContext::Assignment, at)? {
            Ok(value) => Ok(value),
            Err(from) => {
                let message = format!(
                    "column \"{}\" is of type {} but default expression is of type {}",
                    column.name,
                    self.format_type(column.ty.kind),
                    self.format_type(from.kind)
                );
                Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("You will need to rewrite or cast the expression."))
            }
        }
    }

    /// Binds the row expressions of a table that are not bound yet. Must be called before planning
    /// for the table or writing its rows.
    pub fn bind_table_expressions(&self, table: &TableDesc) -> Result<()> {
        let is_unbound = |expression: &RowExpression| !expression.is_bound();
        for (position, column) in table.columns.iter().enumerate() {
            let Some(generated) = column.generated.as_ref().filter(|generated| is_unbound(generated)) else {
                continue;
            };
            let mut binder = Binder::new(self.catalog, self.settings, &[]);
            let value =
                binder.bind_stored_over_row(&generated.text, &table.columns, RowExprKind::Generation)?;
            let lacks_body = value.calls_routines();
            let value = binder.coerce_default(value, &table.columns[position], NO_POSITION)?;
            if lacks_body {
                generated.bind_provisionally(&table.columns, value);
            } else {
                generated.bind(&table.columns, value, self.catalog.full_catalog());
            }
        }
        table.row_expressions().try_for_each(|expression| self.bind_row_expression(expression, table))
    }

    /// Binds a table's row expressions again with the current catalog, ignoring cached results.
    pub fn rebind_table_expressions(&mut self, table: &TableDesc) -> Result<Vec<RowExpression>> {
        let columns = &table.columns;
        let mut all = Vec::new();
        for (position, column) in columns.iter().enumerate() {
            if let Some(generated) = &column.generated {
                all.push(self.generation_from_text(generated.text.clone(), columns, position)?);
            }
        }
        for expression in table.row_expressions() {
            all.push(self.row_expression_from_text(
                expression.text.clone(),
                columns,
                RowExprKind::IndexKey,
            )?);
        }
        Ok(all)
    }

    /// Binds one row expression, unless it is bound already. Not for generated columns.
    pub(crate) fn bind_row_expression(&self, expression: &RowExpression, table: &TableDesc) -> Result<()> {
        if !expression.is_bound() {
            // The text of a predicate is already Boolean, so it can be bound like a key.
            let mut value =
                self.bind_stored_over_row(&expression.text, &table.columns, RowExprKind::IndexKey)?;
            let recorded = expression.recorded_configurations.as_deref();
            if recorded.is_some_and(|ids| ids != configurations_in(&value).as_slice()) {
                // A name in a function's body now refers to another configuration, with which a
                // write would not find the existing index entries.
                remove_bodies(&mut value);
            }
            if value.calls_routines() {
                expression.bind_provisionally(&table.columns, value);
            } else {
                expression.bind(&table.columns, value, self.catalog.full_catalog());
            }
        }
        Ok(())
    }

    /// Formats a comma-separated list of stored row expressions for display.
    pub fn deparse_row_expressions(
        &self,
        text: &str,
        columns: &[ColumnDesc],
        pretty: bool,
    ) -> Result<DisplayedExpr> {
        let expr = cairn_sql_parser::parse::parse_expression(&format!("({text})"))?;
        let items = match &expr.kind {
            ExprKind::Row(items) => items.as_slice(),
            _ => std::slice::from_ref(&expr),
        };
        let name = |ColumnAnnotation { name, .. }: &ColumnAnnotation| {
            let attnum = name.strip_prefix('$').and_then(|number| number.parse::<i16>().ok());
            let column = columns.iter().find(|column| Some(column.attnum) == attnum);
            quote_identifier(column.map_or(name, |column| &column.name))
        };
        let item = |item: &Expr| {
            self.deparse_stored(item, &name, pretty, |binder| {
                binder.bind_over_row(item, "", columns, stored_name, RowExprKind::IndexKey)
            })
        };
        let mut shown = items.iter().map(item).collect::<Result<Vec<_>>>()?;
        if let [_] = shown[..] {
            return Ok(shown.remove(0));
        }
        let texts: Vec<String> = shown.into_iter().map(|shown| shown.text).collect();
        Ok(DisplayedExpr { text: texts.join(", "), is_call: false })
    }

    /// Formats a stored expression for display. `bind` binds it, and `columns` supplies the column
    /// names.
    pub(crate) fn deparse_stored(
        &self,
        expr: &Expr,
        columns: print::ColumnNamer<'_>,
        pretty: bool,
        bind: impl FnOnce(&mut Binder<'_>) -> Result<Scalar>,
    ) -> Result<DisplayedExpr> {
        let settings = self.stored_settings();
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        let (_, notes) = binder.in_stored_text(|binder| binder.with_annotations(bind))?;
        let layout = Layout { pretty, wrap: 0 };
        Ok(print::display_expression(expr, &notes, columns, self.catalog, &self.settings.text, layout))
    }
}

/// Removes the bound bodies of the functions in an expression, as if they had failed to bind.
fn remove_bodies(value: &mut Scalar) {
    if let Scalar::Routine { called, .. } = value {
        Arc::make_mut(called).body = None;
    }
    value.children_mut().into_iter().for_each(remove_bodies);
}

/// Returns the stored text of an expression that was bound over a row with these columns.
fn text_over_row(
    expr: &Expr,
    notes: &Annotations,
    columns: &[ColumnDesc],
    purpose: RowExprKind,
) -> Result<String> {
    if !notes.rows.is_empty() {
        let message = format!("a whole-row reference in {}", purpose.clause());
        return Err(SqlError::unsupported(message).at(expr.position));
    }
    let name = |ColumnAnnotation { name, .. }: &ColumnAnnotation| {
        let column = columns.iter().find(|column| column.name == *name && !column.hidden);
        column.map_or_else(|| quote_identifier(name), |column| format!("\"{}\"", stored_name(column)))
    };
    Ok(print::stored_expression(expr, notes, &name))
}

/// Builds a [`RowExpression`] from its text and its bound form.
fn make_row_expression(
    text: String,
    value: Scalar,
    columns: &[ColumnDesc],
    catalog: Option<&Catalog>,
) -> RowExpression {
    let mut used = Vec::new();
    value.for_each_column(&mut |position| used.push(columns[position].attnum));
    used.sort_unstable();
    used.dedup();
    let expression = RowExpression::new(text, value.ty().base(), used);
    expression.bind(columns, value, catalog);
    expression
}
