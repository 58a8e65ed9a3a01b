//! Indexes: what CREATE INDEX makes of a table, and which of its indexes ON CONFLICT means.

use super::Binder;
use super::row_expression::{INVALID_DEFINITION, Purpose, own_name};
use super::select::figure_name;
use super::system_column::SYSTEM_COLUMNS;
use super::utility::{check_key_type, check_operator_class, default_class};
use crate::ast::{Conflict, CreateIndex, ExclusionConstraint, Expr, ExprKind, Ident, IndexItem, Literal};
use crate::catalog::storage_option::{Storage, checked};
use crate::catalog::{
    ColumnDesc, GIST_TERMS, IndexColumn, IndexDesc, IndexKey, IndexMethod, LateKey, RowExpression, TableDesc,
    conflict_operator,
};
use crate::error::{Result, SqlError, SqlState};
use crate::optimize::implies;
use crate::types::Type;

/// Most parts of a key.
pub const MAX_PARTS: usize = 32;

fn unsupported_by(method: IndexMethod, what: &str) -> SqlError {
    let message = format!("access method \"{}\" does not support {what}", method.name());
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
}

/// The column that an item is, without regard to parentheses and COLLATE around it.
pub(super) fn column_of<'a>(expr: &'a Expr, table: &str) -> Option<&'a Ident> {
    match &expr.kind {
        ExprKind::Column(parts) => match parts.as_slice() {
            [column] => Some(column),
            [of, column] if of.name == table => Some(column),
            _ => None,
        },
        ExprKind::Collate { operand, .. } => column_of(operand, table),
        _ => None,
    }
}

fn position(table: &TableDesc, name: &Ident) -> Result<usize> {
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
    /// The index that CREATE INDEX makes, but for its OID and, where none was given, its name.
    pub fn new_index(&mut self, table: &TableDesc, new: &CreateIndex) -> Result<IndexDesc> {
        let method = self.method(new)?;
        self.index_by(method, table, new)
    }

    /// The index of an exclusion constraint, likewise.
    pub fn new_exclusion(&mut self, table: &TableDesc, new: &ExclusionConstraint) -> Result<IndexDesc> {
        let method = self.method(&new.index)?;
        if matches!(method, IndexMethod::Gin | IndexMethod::Brin) {
            return Err(unsupported_by(method, "exclusion constraints"));
        }
        let late = LateKey { exclusion: true, deferrable: new.deferrable, deferred: new.deferred };
        let mut index = self.index_by(method, table, &new.index)?;
        for (part, conflict) in index.columns.iter_mut().zip(&new.conflicts) {
            part.conflict = *conflict;
            self.check_exclusion(part, part.ty(table), method)?;
        }
        Ok(IndexDesc { constraint: true, late: Some(late), ..index })
    }

    /// Fails where a part of a key, which is of this type, cannot exclude rows.
    pub(super) fn check_exclusion(&self, part: &IndexColumn, ty: Type, method: IndexMethod) -> Result<()> {
        // Rows are held against each other by whole values, which such an index does not have.
        if let Some(class) = part.class.as_deref().filter(|class| GIST_TERMS.contains(class)) {
            let feature = format!("an exclusion constraint with operator class \"{class}\"");
            return Err(SqlError::unsupported(feature));
        }
        let (symbol, shown) = (part.conflict.symbol(), self.shown(ty.kind));
        if conflict_operator(part.conflict, ty.kind).is_none() {
            let message = format!("operator does not exist: {shown} {symbol} {shown}");
            let hint = "No operator matches the given name and argument types. You might need to add explicit type casts.";
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, message).hint(hint));
        }
        if part.conflict != Conflict::Equal && !matches!(method, IndexMethod::Gist | IndexMethod::SpGist) {
            return Err(unsupported_by(method, &format!("exclusion by operator {symbol}")));
        }
        Ok(())
    }

    fn index_by(&mut self, method: IndexMethod, table: &TableDesc, new: &CreateIndex) -> Result<IndexDesc> {
        // What a copy names was looked for when the first one was made.
        if new.is_copy && !self.is_stored {
            return self.stored(|binder| binder.index_by(method, table, new));
        }
        if new.columns.len() + new.included.len() > MAX_PARTS {
            let message = format!("cannot use more than {MAX_PARTS} columns in an index");
            return Err(SqlError::new(SqlState(*b"54011"), message));
        }
        let predicate = match &new.filter {
            // It leaves nothing out.
            Some(Expr { kind: ExprKind::Literal(Literal::Bool(true)), .. }) => None,
            Some(filter) => {
                let predicate =
                    self.new_row_expression(filter, &table.name, &table.columns, Purpose::Predicate)?;
                check_immutable(&predicate, table, Purpose::Predicate)?;
                Some(predicate)
            }
            None => None,
        };
        let columns = new.columns.iter().map(|item| self.index_column(table, item, method));
        let columns = columns.collect::<Result<_>>()?;
        let included = new.included.iter().map(|item| included_column(table, item)).collect::<Result<_>>()?;
        Ok(IndexDesc {
            name: new.name.as_ref().map_or_else(String::new, |name| name.name.clone()),
            unique: new.unique,
            columns,
            included,
            predicate,
            nulls_not_distinct: new.nulls_not_distinct,
            method,
            options: checked(Storage::Index(method.name()), &new.options)?,
            ..IndexDesc::default()
        })
    }

    fn method(&self, new: &CreateIndex) -> Result<IndexMethod> {
        let Some(name) = &new.method else { return Ok(IndexMethod::default()) };
        let method = IndexMethod::named(&name.name).ok_or_else(|| {
            let message = format!("access method \"{}\" does not exist", name.name);
            SqlError::new(SqlState::UNDEFINED_OBJECT, message)
        })?;
        if method != IndexMethod::BTree {
            let is_general = matches!(method, IndexMethod::Gist | IndexMethod::SpGist);
            let has_one = matches!(method, IndexMethod::Hash | IndexMethod::SpGist);
            let refused = [
                (new.unique, "unique indexes"),
                (!new.included.is_empty() && !is_general, "included columns"),
                (has_one && new.columns.len() > 1, "multicolumn indexes"),
                (new.columns.iter().any(|item| item.order.descending), "ASC/DESC options"),
                (new.columns.iter().any(|item| item.order.nulls_first.is_some()), "NULLS FIRST/LAST options"),
            ];
            if let Some((_, what)) = refused.into_iter().find(|(is_asked, _)| *is_asked) {
                return Err(unsupported_by(method, what));
            }
        }
        Ok(method)
    }

    fn index_column(
        &mut self,
        table: &TableDesc,
        item: &IndexItem,
        method: IndexMethod,
    ) -> Result<IndexColumn> {
        let expr = &item.order.expr;
        let key = match column_of(expr, &table.name) {
            Some(name) => IndexKey::Column(position(table, name)?),
            None => {
                let purpose = Purpose::Key;
                let expression = self.new_row_expression(expr, &table.name, &table.columns, purpose)?;
                check_immutable(&expression, table, purpose)?;
                let name = figure_name(expr).unwrap_or_else(|| "expr".into());
                // A copy names users' functions and types by their OIDs.
                let named =
                    name.parse().ok().filter(|_| self.is_stored).and_then(|oid| self.catalog.relation(oid));
                IndexKey::Expression(named.map_or(name, |named| named.name.clone()), expression)
            }
        };
        self.index_part(table, key, item, method)
    }

    /// Whether somebody has created an extension.
    pub(super) fn has_extension(&self, name: &str) -> bool {
        self.catalog.whole().is_some_and(|catalog| catalog.extensions().any(|found| found.name == name))
    }

    /// A part of a key with what is said of it besides.
    pub(super) fn index_part(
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
        if let Some(collation) = collation {
            if crate::types::collation::named(&collation.name).is_none() {
                let what = format!("collation \"{}\"", collation.name);
                return Err(SqlError::unsupported(what).at(collation.position));
            }
            self.check_collation(Some(&collation.name), ty)?;
            column.collation = Some(collation.name.clone()).filter(|name| name != "default");
        }
        column.class = match &item.class {
            Some(class) => check_operator_class(class, ty, method)?,
            None => default_class(ty, method, self.has_extension("btree_gin"))?,
        };
        if method != IndexMethod::Gin {
            check_key_type(ty)?;
        }
        column.descending = item.order.descending;
        column.nulls_first = item.order.nulls_first.unwrap_or(column.descending);
        Ok(column)
    }

    /// The unique indexes that ON CONFLICT means by what they are over and, of partial ones, by a condition under which
    /// they have every row. `named`: the table's, by the names that the statement knows.
    pub(super) fn inferred_indexes(
        &mut self,
        table: &TableDesc,
        named: &[ColumnDesc],
        items: &[IndexItem],
        filter: Option<&Expr>,
    ) -> Result<Vec<usize>> {
        let (mut columns, mut expressions) = (Vec::new(), Vec::new());
        for item in items {
            let refused = match (item.order.descending, item.order.nulls_first) {
                (true, _) => Some("ASC/DESC"),
                (_, Some(_)) => Some("NULLS FIRST/LAST"),
                _ => None,
            };
            if let Some(what) = refused {
                let message = format!("{what} is not allowed in ON CONFLICT clause");
                let error = SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message);
                return Err(error.at(item.order.expr.position));
            }
            let expr = &item.order.expr;
            if self.notes.is_some() {
                // `new_row_expression` keeps its own notes, but a stored statement needs them too.
                self.over_row(expr, &table.name, named, own_name, Purpose::Key)?;
            }
            let bound = self.new_row_expression(expr, &table.name, named, Purpose::Key)?;
            match column_of(expr, &table.name) {
                Some(_) => columns.extend(table.position_of(bound.columns[0])),
                None => expressions.push(bound),
            }
        }
        let conditions = match filter {
            Some(filter) => {
                let purpose = Purpose::Predicate;
                vec![self.over_row(filter, &table.name, named, own_name, purpose)?]
            }
            None => Vec::new(),
        };
        let is_meant = |index: &IndexDesc| {
            let own = || index.columns.iter().filter_map(IndexColumn::expression);
            index.is_called_unique()
                && !index.is_incomplete
                && index.positions().all(|position| columns.contains(&position))
                && columns.iter().all(|column| index.positions().any(|position| position == *column))
                && own().all(|expression| expressions.contains(expression))
                && expressions.iter().all(|expression| own().any(|other| other == expression))
                && index.predicate.as_ref().is_none_or(|predicate| {
                    predicate.over(table).is_some_and(|predicate| implies(&conditions, &predicate))
                })
        };
        let all = (0..table.indexes.len()).filter(|at| is_meant(&table.indexes[*at]));
        Ok(all.collect())
    }
}

fn included_column(table: &TableDesc, item: &IndexItem) -> Result<usize> {
    let refused = |state, what: &str| Err(SqlError::new(state, what.to_owned()));
    let ExprKind::Column(parts) = &item.order.expr.kind else {
        let message = "expressions are not supported in included columns";
        return refused(SqlState::FEATURE_NOT_SUPPORTED, message);
    };
    if item.collation.is_some() {
        return refused(INVALID_DEFINITION, "including column does not support a collation");
    }
    if item.class.is_some() {
        return refused(INVALID_DEFINITION, "including column does not support an operator class");
    }
    if item.order.descending {
        return refused(INVALID_DEFINITION, "including column does not support ASC/DESC options");
    }
    if item.order.nulls_first.is_some() {
        return refused(INVALID_DEFINITION, "including column does not support NULLS FIRST/LAST options");
    }
    position(table, &parts[0])
}

/// Fails where an expression may come to something else for the same row.
pub(super) fn check_immutable(expression: &RowExpression, table: &TableDesc, purpose: Purpose) -> Result<()> {
    if expression.over(table).is_some_and(|value| value.is_immutable()) {
        return Ok(());
    }
    let message = format!("functions in {} must be marked IMMUTABLE", purpose.name());
    Err(SqlError::new(INVALID_DEFINITION, message))
}
