//! Row expressions: the expressions in a table's descriptor that are evaluated over one row, such
//! as CHECK constraints, index keys and generated columns.
//!
//! This module binds them for the catalog, and lowers what that has stored.

use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::TABLE_OID_ATTNUM;
use cairn_sql_catalog::tree::{CTID_ATTNUM, Expr, Form, Function, Node, ROW, XMAX_ATTNUM, XMIN_ATTNUM};
use cairn_sql_catalog::{ColumnDesc, FIRST_USER_OID, RowExpression, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{self, CastContext, ExprKind};
use cairn_sql_parser::parse::parse_expression;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{StoredDefinition, Type};

use crate::bind::Binder;
use crate::bind::expr::reject_parameters;
use crate::bind::expr::subquery::reject_subqueries;
use crate::bind::expr::system_column::system_column;
use crate::bind::scope::{Clause, QueryLevel, Scope, ScopeItem};
use crate::lower::Planner;
use crate::plan::PlanSettings;
use crate::plan::stored_call::{BodySummary, cannot_store, examine_stored_calls, looks_up_dictionary};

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

    /// Returns true if its results are stored, or it is evaluated without a session.
    fn is_persisted(self) -> bool {
        !matches!(self, RowExprKind::Check | RowExprKind::CopyWhere | RowExprKind::Transform)
    }

    /// Returns the error for a reference to a system column. PostgreSQL allows `tableoid` in CHECK
    /// constraints and generated columns.
    fn system_column_error(self, attnum: i16, position: usize) -> SqlError {
        let (name, _) = system_column(attnum);
        let invalid =
            |message: String| SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).at(position);
        match self {
            RowExprKind::Check if attnum != TABLE_OID_ATTNUM => {
                invalid(format!("system column \"{name}\" reference in check constraint is invalid"))
            }
            RowExprKind::Generation if attnum != TABLE_OID_ATTNUM => {
                invalid(format!("cannot use system column \"{name}\" in column generation expression"))
            }
            RowExprKind::IndexKey | RowExprKind::IndexPredicate => {
                SqlError::unsupported("index creation on system columns")
            }
            RowExprKind::PartitionKey => SqlError::new(
                INVALID_DEFINITION,
                "partition key expressions cannot contain system column references",
            ),
            _ => SqlError::unsupported(format!("the system column \"{name}\" in {}", self.clause()))
                .at(position),
        }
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

impl Binder<'_> {
    /// Binds an expression over the row [`ROW`], which has these columns.
    pub(crate) fn bind_over_row(
        &mut self,
        expr: &ast::Expr,
        alias: &str,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<Expr> {
        self.bind_over_item(expr, ScopeItem::of_row(ROW, alias, columns), purpose)
    }

    /// Binds an expression over the columns of `item`.
    pub(crate) fn bind_over_item(
        &mut self,
        expr: &ast::Expr,
        item: ScopeItem,
        purpose: RowExprKind,
    ) -> Result<Expr> {
        let value =
            self.in_level(QueryLevel::new(Scope::of(item), Clause::Other(purpose.clause())), |binder| {
                match purpose.boolean_clause() {
                    Some(construct) => binder.bind_condition(expr, construct),
                    // Leave an unknown literal as it is; the column's type determines its type.
                    None if matches!(purpose, RowExprKind::Generation | RowExprKind::Transform) => {
                        binder.bind_expr(expr)
                    }
                    None => binder.bind_expr(expr).and_then(|value| binder.unknown_to_text(value)),
                }
            })?;
        reject_subqueries(&value, purpose.name())?;
        reject_parameters(Node::Expr(&value))?;
        Ok(value)
    }

    /// Binds an expression that a definition will store.
    fn define_over_row(
        &mut self,
        expr: &ast::Expr,
        table: &str,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<(Expr, Scalar)> {
        let value = self.define(|binder| {
            let mut item = ScopeItem::of_row(ROW, table, columns);
            for attnum in [TABLE_OID_ATTNUM, CTID_ATTNUM, XMIN_ATTNUM, XMAX_ATTNUM] {
                item.add_system_column(attnum);
            }
            binder.bind_over_item(expr, item, purpose)
        })?;
        if let Some(&Expr { form: Form::Column(_, attnum), position, .. }) =
            value.find(&|part| matches!(part.form, Form::Column(ROW, ..0)))
        {
            return Err(purpose.system_column_error(attnum, position));
        }
        if let Some(row) = value.find(&|part| matches!(part.form, Form::WholeRow(_))) {
            if matches!(purpose, RowExprKind::Generation) {
                let message = "cannot use whole-row variable in column generation expression";
                return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message)
                    .detail("This would cause the generated column to depend on its own value.")
                    .at(row.position));
            }
            return Err(SqlError::unsupported(format!("a whole-row reference in {}", purpose.clause()))
                .at(expr.position));
        }
        if purpose.is_persisted()
            && !matches!(expr.kind, ExprKind::Stored(_))
            && let Some(call) = value.find(&looks_up_dictionary)
        {
            return Err(SqlError::unsupported(format!(
                "a dictionary that is named by text in {}",
                purpose.clause()
            ))
            .hint("Cast the name to regdictionary.")
            .at(call.position));
        }
        let mut lowered = self.with_planner(|planner| {
            planner.is_persisted_expr = purpose.is_persisted();
            planner.over_rows(&value, columns, 1)
        })?;
        // An expression that is not immutable is rejected by the caller, with a different error.
        if purpose.is_persisted()
            && let Some(obstacle) = examine_stored_calls(self, &mut lowered).obstacle
            && lowered.is_immutable()
            && !matches!(expr.kind, ExprKind::Stored(_))
        {
            return Err(cannot_store(&obstacle, purpose.clause()).at(expr.position));
        }
        Ok((value, lowered))
    }

    /// Returns the settings for lowering a stored expression, which does not depend on the session.
    pub(crate) fn stored_settings(&self) -> PlanSettings {
        PlanSettings {
            record_types: self.settings.record_types.clone(),
            text: Arc::new(self.settings.text.stored()),
            values: None,
            assumptions: None,
            variables: None,
            detached: Vec::new(),
            cursor_slots: Vec::new(),
            ..*self.settings
        }
    }

    /// Lowers a stored expression over a row with these columns.
    pub(crate) fn lower_over_row(
        &self,
        stored: &StoredDefinition,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<Scalar> {
        self.lower_stored(&self.load_expr(stored)?, columns, purpose)
    }

    fn lower_stored(&self, value: &Expr, columns: &[ColumnDesc], purpose: RowExprKind) -> Result<Scalar> {
        let settings = self.stored_settings();
        let mut planner = Planner::new(Binder::new(self.catalog, &settings, &[]));
        planner.is_persisted_expr = purpose.is_persisted();
        planner.over_rows(value, columns, 1)
    }

    /// Lowers the stored expression of the generated column at `position`, and adds the cast to the
    /// column's type.
    fn lower_generation(
        &self,
        stored: &StoredDefinition,
        columns: &[ColumnDesc],
        position: usize,
    ) -> Result<Scalar> {
        let value = self.planner().binder.coerce_default(self.load_expr(stored)?, &columns[position])?;
        self.lower_stored(&value, columns, RowExprKind::Generation)
    }

    /// Replaces the references to virtual generated columns with their expressions. `value` reads
    /// one row with these columns, or two.
    pub(crate) fn expand_virtual(&self, mut value: Scalar, columns: &[ColumnDesc]) -> Result<Scalar> {
        if !columns.iter().any(ColumnDesc::is_virtual) {
            return Ok(value);
        }
        let mut row = Vec::with_capacity(2 * columns.len());
        for (index, column) in columns.iter().enumerate() {
            row.push(match &column.generated {
                Some(generated) if generated.is_virtual => {
                    self.lower_generation(&generated.text, columns, index)?
                }
                _ => Scalar::Column { index, ty: column.ty },
            });
        }
        row.extend(row.clone().into_iter().map(|value| value.shifted(columns.len())));
        value.substitute(&row);
        Ok(value)
    }

    /// Resolves the operators and casts of a stored expression again, for changed column types.
    /// Like PostgreSQL, it goes through the text.
    pub(crate) fn retype_over_row(
        &self,
        stored: &StoredDefinition,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<StoredDefinition> {
        let written = parse_expression(&self.deparse_row_expression(stored, columns, false)?.text)?;
        let (value, _) = self.planner().binder.define_over_row(&written, "", columns, purpose)?;
        self.store_expr(value)
    }

    /// Binds a row expression from a definition and converts it to its stored form.
    pub(crate) fn new_row_expression(
        &mut self,
        expr: &ast::Expr,
        table: &str,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<RowExpression> {
        let (value, _) = self.define_over_row(expr, table, columns, purpose)?;
        self.stored_row_expression(self.store_expr(value)?, columns, purpose)
    }

    /// Builds a bound [`RowExpression`] from its stored form.
    pub(crate) fn stored_row_expression(
        &self,
        text: StoredDefinition,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<RowExpression> {
        let mut value = self.lower_over_row(&text, columns, purpose)?;
        let body = examine_stored_calls(self, &mut value);
        let mut expression = make_row_expression(text, value, columns);
        expression.body_objects = body.objects.into_iter().collect();
        expression.body_facts = body.facts.into_iter().collect();
        Ok(expression)
    }

    /// Binds an index expression again for changed column types.
    pub(crate) fn retype_row_expression(
        &self,
        old: &RowExpression,
        columns: &[ColumnDesc],
        purpose: RowExprKind,
    ) -> Result<RowExpression> {
        self.stored_row_expression(self.retype_over_row(&old.text, columns, purpose)?, columns, purpose)
    }

    /// Binds GENERATED ALWAYS AS for the column at `position`. `generated` lists the positions of
    /// all generated columns.
    pub fn bind_generation_expr(
        &mut self,
        ast::Generation { expr, is_virtual }: &ast::Generation,
        table: &str,
        columns: &[ColumnDesc],
        position: usize,
        generated: &[usize],
    ) -> Result<RowExpression> {
        let purpose = RowExprKind::Generation;
        let (tree, value) = self.define_over_row(expr, table, columns, purpose)?;
        let mut other = None;
        value.for_each_column(&mut |used| {
            other = other.or(Some(used).filter(|used| generated.contains(used)))
        });
        if let Some(other) = other {
            let name = &columns[other].name;
            let is_reference = |part: &Expr| part.form == Form::Column(ROW, columns[other].attnum);
            let message = format!("cannot use generated column \"{name}\" in column generation expression");
            return Err(SqlError::new(INVALID_DEFINITION, message)
                .detail("A generated column cannot reference another generated column.")
                .at(tree.find(&is_reference).unwrap_or(&tree).position));
        }
        if !value.is_immutable() {
            return Err(SqlError::new(INVALID_DEFINITION, "generation expression is not immutable"));
        }
        if *is_virtual {
            check_virtual_type(&columns[position])?;
            check_virtual_expression(&tree)?;
        }
        self.stored_generation(self.store_expr(tree)?, *is_virtual, columns, position)
    }

    /// Builds the expression of the generated column at `position` from its stored form.
    pub(crate) fn stored_generation(
        &mut self,
        text: StoredDefinition,
        is_virtual: bool,
        columns: &[ColumnDesc],
        position: usize,
    ) -> Result<RowExpression> {
        let value = self.lower_generation(&text, columns, position)?;
        let mut expression = make_row_expression(text, value, columns);
        expression.is_virtual = is_virtual;
        Ok(expression)
    }

    /// Coerces a default or generation expression to the column's type.
    pub(crate) fn coerce_default(&mut self, value: Expr, column: &ColumnDesc) -> Result<Expr> {
        match self.try_coerce(value, column.ty, CastContext::Assignment)? {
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
        self.check_private_keys(table)?;
        let is_unbound = |expression: &RowExpression| !expression.is_bound();
        for (position, column) in table.columns.iter().enumerate() {
            let Some(generated) = column.generated.as_ref().filter(|generated| is_unbound(generated)) else {
                continue;
            };
            generated.bind(&table.columns, self.lower_generation(&generated.text, &table.columns, position)?);
        }
        table.row_expressions().try_for_each(|expression| self.bind_row_expression(expression, table))
    }

    /// Fails if another session has altered the meaning of a key that it could not see, because the
    /// key is uncommitted (40001) or belongs to a temporary table (55000).
    pub fn check_private_keys(&self, table: &TableDesc) -> Result<()> {
        // A body that uses a table is refused anyway, and examining its keys might never end.
        let is_private =
            |key: &&RowExpression| !key.body_facts.is_empty() && !self.settings.is_examining_body;
        for key in table.row_expressions().filter(is_private) {
            if !self.examine_key(key, table)?.agrees_with(&key.body_objects, key.body_facts.iter().copied()) {
                let message = format!(
                    "another session has changed the meaning of a function in a key of table \"{}\"",
                    table.name
                );
                return Err(match table.is_temporary() {
                    true => SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                        .hint("Drop the index or the table, and create it again."),
                    false => SqlError::new(SqlState::SERIALIZATION_FAILURE, message),
                });
            }
        }
        Ok(())
    }

    /// Binds a table's row expressions again with the current catalog, ignoring cached results.
    pub fn rebind_table_expressions(&mut self, table: &TableDesc) -> Result<Vec<RowExpression>> {
        let columns = &table.columns;
        let mut all = Vec::new();
        for (position, column) in columns.iter().enumerate() {
            if let Some(generated) = &column.generated {
                all.push(self.stored_generation(
                    generated.text.clone(),
                    generated.is_virtual,
                    columns,
                    position,
                )?);
            }
        }
        for expression in table.row_expressions() {
            all.push(self.stored_row_expression(expression.text.clone(), columns, RowExprKind::IndexKey)?);
        }
        Ok(all)
    }

    /// Examines the functions of an index or partition key with the current catalog.
    pub fn examine_key(&self, expression: &RowExpression, table: &TableDesc) -> Result<BodySummary> {
        let mut value = self.lower_over_row(&expression.text, &table.columns, RowExprKind::IndexKey)?;
        Ok(examine_stored_calls(self, &mut value))
    }

    /// Binds one row expression, unless it is bound already. Not for generated columns.
    pub(crate) fn bind_row_expression(&self, expression: &RowExpression, table: &TableDesc) -> Result<()> {
        if !expression.is_bound() {
            let value = self.lower_over_row(&expression.text, &table.columns, RowExprKind::IndexKey)?;
            expression.bind(&table.columns, value);
        }
        Ok(())
    }
}

/// Fails unless a virtual generated column can have the type of `column`.
pub(super) fn check_virtual_type(column: &ColumnDesc) -> Result<()> {
    let cannot_have = |what: &str| format!("virtual generated column \"{}\" cannot have {what}", column.name);
    match column.ty {
        ty if ty.domain().is_some() => {
            Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, cannot_have("a domain type")))
        }
        ty if is_user_type(ty) => Err(uses_user_objects(cannot_have("a user-defined type"), "type")),
        _ => Ok(()),
    }
}

/// Fails if the expression of a virtual generated column uses a user-defined function or type,
/// whose code would run with the privileges of every reader.
fn check_virtual_expression(value: &Expr) -> Result<()> {
    let calls_routine =
        |part: &Expr| part.form.call().is_some_and(|call| matches!(call.function, Function::Routine(_)));
    let Some(part) = value.find(&|part| calls_routine(part) || is_user_type(part.ty)) else { return Ok(()) };
    let kind = if calls_routine(part) { "function" } else { "type" };
    Err(uses_user_objects(format!("generation expression uses user-defined {kind}"), kind).at(part.position))
}

fn is_user_type(ty: Type) -> bool {
    ty.domain().is_some() || ty.kind.oid() >= FIRST_USER_OID && !ty.kind.is_extension()
}

fn uses_user_objects(message: String, kind: &str) -> SqlError {
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(format!(
        "Virtual generated columns that make use of user-defined {kind}s are not yet supported."
    ))
}

/// Builds a [`RowExpression`] from its text and its bound form.
fn make_row_expression(text: StoredDefinition, value: Scalar, columns: &[ColumnDesc]) -> RowExpression {
    let mut used = Vec::new();
    value.for_each_column(&mut |position| used.push(columns[position].attnum));
    used.sort_unstable();
    used.dedup();
    let expression = RowExpression::new(text, value.ty().base(), used);
    expression.bind(columns, value);
    expression
}
