//! Binds CREATE INDEX and exclusion constraints into index descriptors.

use cairn_sql_catalog::descriptor::storage_option::{OptionTarget, validate};
use cairn_sql_catalog::operator_class::{classes, default_opclass_name};
use cairn_sql_catalog::tree::NO_POSITION;
use cairn_sql_catalog::{
    DeferredKey, INVERTED_GIST_OPS, IndexColumn, IndexDesc, IndexKey, IndexMethod, RowExpression, TableDesc,
    conflict_operator,
};
use cairn_sql_parser::ast::{
    CreateIndex, ExclusionConstraint, ExclusionOp, Expr, ExprKind, Ident, IndexItem, Literal,
};
use cairn_sql_types::Type;
use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::row_expression::{INVALID_DEFINITION, RowExprKind};
use crate::bind::Binder;
use crate::bind::expr::system_column::SYSTEM_COLUMNS;
use crate::bind::query::figure_name;
use crate::bind::statement::{check_key_type, check_operator_class, default_operator_class};

/// Maximum number of columns in an index, including INCLUDE columns.
pub const MAX_INDEX_COLUMNS: usize = 32;

fn unsupported_by(method: IndexMethod, what: &str) -> SqlError {
    let message = format!("access method \"{}\" does not support {what}", method.name());
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
}

/// Returns the column name if an index item is a plain column, ignoring parentheses and COLLATE.
pub(crate) fn as_column_name<'a>(expr: &'a Expr, table: &str) -> Option<&'a Ident> {
    match &expr.kind {
        ExprKind::Column(parts) => match parts.as_slice() {
            [column] => Some(column),
            [qualifier, column] if qualifier.name == table => Some(column),
            _ => None,
        },
        ExprKind::Collate { operand, .. } => as_column_name(operand, table),
        _ => None,
    }
}

/// Removes the outer COLLATE clauses of a key expression. They apply to the key column instead.
pub(crate) fn without_collate(expr: &Expr) -> &Expr {
    match &expr.kind {
        ExprKind::Collate { operand, .. } => without_collate(operand),
        _ => expr,
    }
}

fn index_column_position(table: &TableDesc, name: &Ident) -> Result<usize> {
    let found = table.columns.iter().position(|column| column.name == name.name && !column.hidden);
    found.ok_or_else(|| match SYSTEM_COLUMNS.contains(&name.name.as_str()) {
        true => SqlError::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            "index creation on system columns is not supported",
        ),
        false => {
            SqlError::new(SqlState::UNDEFINED_COLUMN, format!("column \"{}\" does not exist", name.name))
        }
    })
}

impl Binder<'_> {
    /// Builds the descriptor for CREATE INDEX. The caller assigns the OID, and a name if none was
    /// given.
    pub fn bind_create_index(&mut self, table: &TableDesc, new: &CreateIndex) -> Result<IndexDesc> {
        let method = self.resolve_index_method(new)?;
        self.build_index_desc(method, table, new)
    }

    /// Builds the index descriptor for an exclusion constraint, like [`Binder::bind_create_index`].
    pub fn bind_exclusion_constraint(
        &mut self,
        table: &TableDesc,
        new: &ExclusionConstraint,
    ) -> Result<IndexDesc> {
        let method = self.resolve_index_method(&new.index)?;
        if matches!(method, IndexMethod::Gin | IndexMethod::Brin) || method.is_vector() {
            return Err(unsupported_by(method, "exclusion constraints"));
        }
        let deferral = DeferredKey {
            exclusion: true,
            is_temporal: false,
            deferrable: new.deferrable,
            deferred: new.deferred,
        };
        let mut index = self.build_index_desc(method, table, &new.index)?;
        for (part, conflict) in index.columns.iter_mut().zip(&new.conflicts) {
            part.exclusion_op = *conflict;
            self.check_exclusion(part, part.ty(table), method)?;
        }
        Ok(IndexDesc { constraint: true, deferred_key: Some(deferral), ..index })
    }

    /// Fails if an index column of type `ty` cannot be used with its exclusion operator.
    pub(crate) fn check_exclusion(&self, part: &IndexColumn, ty: Type, method: IndexMethod) -> Result<()> {
        // Exclusion checks compare whole values, which an index of extracted terms does not store.
        if let Some(class) = part.opclass.as_deref().filter(|class| INVERTED_GIST_OPS.contains(class)) {
            let feature = format!("an exclusion constraint with operator class \"{class}\"");
            return Err(SqlError::unsupported(feature));
        }
        let (symbol, shown) = (part.exclusion_op.symbol(), self.format_type(ty.kind));
        if conflict_operator(part.exclusion_op, ty.kind).is_none() {
            let message = format!("operator does not exist: {shown} {symbol} {shown}");
            let hint = "No operator matches the given name and argument types. You might need to add explicit type casts.";
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message).hint(hint));
        }
        if part.exclusion_op != ExclusionOp::Equal
            && !matches!(method, IndexMethod::Gist | IndexMethod::SpGist)
        {
            return Err(unsupported_by(method, &format!("exclusion by operator {symbol}")));
        }
        Ok(())
    }

    fn build_index_desc(
        &mut self,
        method: IndexMethod,
        table: &TableDesc,
        new: &CreateIndex,
    ) -> Result<IndexDesc> {
        if new.columns.len() + new.included.len() > MAX_INDEX_COLUMNS {
            let message = format!("cannot use more than {MAX_INDEX_COLUMNS} columns in an index");
            return Err(SqlError::new(SqlState(*b"54011"), message));
        }
        let predicate = match &new.filter {
            // WHERE TRUE is not a partial index.
            Some(Expr { kind: ExprKind::Literal(Literal::Bool(true)), .. }) => None,
            Some(filter) => {
                let predicate = self.new_row_expression(
                    filter,
                    &table.name,
                    &table.columns,
                    RowExprKind::IndexPredicate,
                )?;
                check_immutable(&predicate, table, RowExprKind::IndexPredicate)?;
                Some(predicate)
            }
            None => None,
        };
        let columns = new.columns.iter().map(|item| self.bind_index_column(table, item, method));
        let columns = columns.collect::<Result<_>>()?;
        let included = new.included.iter().map(|item| included_column(table, item)).collect::<Result<_>>()?;
        let mut index = IndexDesc {
            name: new.name.as_ref().map_or_else(String::new, |name| name.name.clone()),
            unique: new.unique,
            columns,
            included,
            predicate,
            nulls_not_distinct: new.nulls_not_distinct,
            method,
            options: validate(OptionTarget::Index(method.name()), &new.options)?,
            ..IndexDesc::default()
        };
        index.record_collation_version(table);
        Ok(index)
    }

    fn resolve_index_method(&self, new: &CreateIndex) -> Result<IndexMethod> {
        let Some(name) = &new.method else { return Ok(IndexMethod::default()) };
        let exists = |method: &IndexMethod| !method.is_vector() || self.has_extension("vector");
        let method = IndexMethod::from_name(&name.name).filter(exists).ok_or_else(|| {
            let message = format!("access method \"{}\" does not exist", name.name);
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        })?;
        if method != IndexMethod::BTree {
            let supports_include = matches!(method, IndexMethod::Gist | IndexMethod::SpGist);
            let is_single_column =
                matches!(method, IndexMethod::Hash | IndexMethod::SpGist) || method.is_vector();
            let rejected = [
                (new.unique, "unique indexes"),
                (!new.included.is_empty() && !supports_include, "included columns"),
                (is_single_column && new.columns.len() > 1, "multicolumn indexes"),
                (new.columns.iter().any(|item| item.order.descending), "ASC/DESC options"),
                (new.columns.iter().any(|item| item.order.nulls_first.is_some()), "NULLS FIRST/LAST options"),
            ];
            if let Some((_, what)) = rejected.into_iter().find(|(is_used, _)| *is_used) {
                return Err(unsupported_by(method, what));
            }
        }
        Ok(method)
    }

    fn bind_index_column(
        &mut self,
        table: &TableDesc,
        item: &IndexItem,
        method: IndexMethod,
    ) -> Result<IndexColumn> {
        let expr = &item.order.expr;
        let key = match as_column_name(expr, &table.name) {
            Some(name) => IndexKey::Column(index_column_position(table, name)?),
            None => {
                let purpose = RowExprKind::IndexKey;
                let expression =
                    self.new_row_expression(without_collate(expr), &table.name, &table.columns, purpose)?;
                check_immutable(&expression, table, purpose)?;
                IndexKey::Expression(figure_name(expr).unwrap_or_else(|| "expr".into()), expression)
            }
        };
        self.build_index_column(table, key, item, method)
    }

    /// Returns true if the extension has been created in this database.
    pub(crate) fn has_extension(&self, name: &str) -> bool {
        self.catalog
            .full_catalog()
            .is_some_and(|catalog| catalog.extensions().any(|found| found.name == name))
    }

    /// Builds an index column from its key and the item's collation, operator class and sort order.
    pub(crate) fn build_index_column(
        &mut self,
        table: &TableDesc,
        key: IndexKey,
        item: &IndexItem,
        method: IndexMethod,
    ) -> Result<IndexColumn> {
        let expr = &item.order.expr;
        let mut column = IndexColumn { key, ..IndexColumn::new(0) };
        let ty = column.ty(table);
        let collation = match (&item.collation, &expr.kind) {
            (None, ExprKind::Collate { collation, .. }) => Some(collation),
            (collation, _) => collation.as_ref(),
        };
        column.collation = collation.map(|name| self.resolve_collation(name, NO_POSITION)).transpose()?;
        column.opclass = match &item.class {
            Some(class) => check_operator_class(class, ty, method)?,
            None => default_operator_class(ty, method, self.has_extension("btree_gin"))?,
        };
        if !item.class_options.is_empty() {
            let mut names = classes(method).iter().map(|class| class.1);
            let class = names.find(|name| column.opclass.as_deref() == Some(*name));
            let class = class.or_else(|| default_opclass_name(method, ty)).unwrap_or_default();
            column.class_options = validate(OptionTarget::Index(class), &item.class_options)?;
        }
        if method != IndexMethod::Gin {
            check_key_type(ty)?;
        }
        self.set_key_collator(&mut column, ty, method)?;
        column.descending = item.order.descending;
        column.nulls_first = item.order.nulls_first.unwrap_or(column.descending);
        Ok(column)
    }
}

fn included_column(table: &TableDesc, item: &IndexItem) -> Result<usize> {
    let rejected = |state, what: &str| Err(SqlError::new(state, what.to_owned()));
    let ExprKind::Column(parts) = &item.order.expr.kind else {
        let message = "expressions are not supported in included columns";
        return rejected(SqlState::FEATURE_NOT_SUPPORTED, message);
    };
    if item.collation.is_some() {
        return rejected(INVALID_DEFINITION, "including column does not support a collation");
    }
    if item.class.is_some() {
        return rejected(INVALID_DEFINITION, "including column does not support an operator class");
    }
    if item.order.descending {
        return rejected(INVALID_DEFINITION, "including column does not support ASC/DESC options");
    }
    if item.order.nulls_first.is_some() {
        return rejected(INVALID_DEFINITION, "including column does not support NULLS FIRST/LAST options");
    }
    index_column_position(table, &parts[0])
}

/// Fails unless the expression is immutable.
pub(crate) fn check_immutable(
    expression: &RowExpression,
    table: &TableDesc,
    purpose: RowExprKind,
) -> Result<()> {
    if expression.to_scalar(table).is_some_and(|value| value.is_immutable()) {
        return Ok(());
    }
    let message = format!("functions in {} must be marked IMMUTABLE", purpose.name());
    Err(SqlError::new(INVALID_DEFINITION, message))
}
