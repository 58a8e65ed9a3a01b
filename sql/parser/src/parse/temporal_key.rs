//! Translates a key with WITHOUT OVERLAPS into an exclusion constraint and checks.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{
    CheckConstraint, Constraint, CreateIndex, ExclusionConstraint, ExclusionOp, Expr, ExprKind, Ident,
    IndexItem, KeyConstraint, ObjectName, OrderItem,
};

impl Parser<'_> {
    /// Returns constraints that accept the same rows as `key`, whose last column is the period: an
    /// exclusion constraint, a CHECK against empty periods and, for a primary key, NOT NULL.
    pub(super) fn temporal_key(&mut self, key: KeyConstraint, table: &ObjectName) -> Result<Vec<Constraint>> {
        let KeyConstraint { position, deferrable, deferred, .. } = key;
        let [_, .., period] = key.columns.as_slice() else {
            let message = "constraint using WITHOUT OVERLAPS needs at least two columns";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        };
        if key.nulls_not_distinct {
            return Err(SqlError::unsupported("WITHOUT OVERLAPS with NULLS NOT DISTINCT").at(position));
        }
        let is_empty = self.builtin_call(position, "isempty", vec![column_reference(period)])?;
        let check = CheckConstraint {
            name: None,
            condition: Expr { kind: ExprKind::Not(Box::new(is_empty)), position },
            // Child tables do not inherit keys.
            no_inherit: true,
            not_enforced: false,
            not_valid: false,
            position,
        };
        let mut conflicts = vec![ExclusionOp::Equal; key.columns.len() - 1];
        conflicts.push(ExclusionOp::Overlapping);
        let index = CreateIndex {
            name: key.name,
            table: table.clone(),
            unique: false,
            if_not_exists: false,
            concurrently: false,
            method: Some(Ident { name: "gist".to_owned(), position }),
            columns: key.columns.iter().map(index_column).collect(),
            included: key.included.iter().map(index_column).collect(),
            nulls_not_distinct: false,
            options: key.options,
            filter: None,
        };
        let exclusion = ExclusionConstraint { index, conflicts, deferrable, deferred };
        let mut constraints = vec![Constraint::Exclusion(Box::new(exclusion)), Constraint::Check(check)];
        if key.primary_key {
            let not_null =
                |column| Constraint::NotNull { column, definition: Default::default(), not_valid: false };
            constraints.extend(key.columns.into_iter().map(not_null));
        }
        Ok(constraints)
    }
}

fn column_reference(column: &Ident) -> Expr {
    Expr { kind: ExprKind::Column(vec![column.clone()]), position: column.position }
}

fn index_column(column: &Ident) -> IndexItem {
    let order =
        OrderItem { expr: column_reference(column), descending: false, nulls_first: None, by_bytes: false };
    IndexItem { order, collation: None, class: None, class_options: Vec::new() }
}
