//! WHERE CURRENT OF.
//!
//! A cursor's query returns the primary key of each table's row in hidden trailing columns
//! ([`RowLocator`]). An UPDATE or DELETE finds the current row by that key, which the session
//! stores in slots before the statement runs ([`CurrentOf`]).
//!
//! In a table with inheritance children, rows come from several tables with different primary keys.
//! There the row is identified by its full storage key, which is unique but not covered by any
//! index.

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{Expr, ExprKind, Ident};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use super::target::ModifyTarget;
use crate::bind::Binder;
use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::query::TargetEntry;
use crate::bind::scope::{Clause, QueryLevel, Scope};
use crate::plan::logical::Plan;
use crate::plan::{CurrentOf, RowLocator};

impl Binder<'_> {
    /// Returns the hidden columns that a cursor's query appends to identify its current row.
    pub(crate) fn row_locator_items(&mut self) -> Vec<TargetEntry> {
        let relations = &self.levels.last().expect("a query level is open").scope.relations;
        let (mut items, mut locators) = (Vec::new(), Vec::new());
        for relation in relations {
            let Some((table, key)) = &relation.table else { continue };
            let (index, columns) = self.row_locator_columns(table);
            let value = |(position, ty): &(usize, Type)| match relation.columns.get(*position) {
                Some(column) if index != 0 => column.value.clone(),
                _ => Scalar::Column { index: *key, ty: *ty },
            };
            let item =
                |value| TargetEntry { value, name: String::new(), source: (0, 0), position: NO_POSITION };
            items.extend(columns.iter().map(value).map(item));
            locators.push(RowLocator { table: table.id, index, columns: columns.len() });
        }
        self.row_locators = locators;
        items
    }

    /// Returns the index that identifies a row of `table`, and the scan columns that form its key.
    /// The index is 0 if the storage key is used instead.
    fn row_locator_columns(&self, table: &TableDesc) -> (Oid, Vec<(usize, Type)>) {
        if !table.is_partitioned() && !self.catalog.children(table.id).is_empty() {
            return (0, vec![(table.columns.len(), TypeKind::Bytea.into())]);
        }
        let index = &table.indexes[0];
        (index.id, index.positions().map(|position| (position, table.columns[position].ty)).collect())
    }

    /// Filters the target rows of an UPDATE or DELETE down to the cursor's current row.
    pub(crate) fn filter_current_of(
        &mut self,
        plan: Plan,
        target: &ModifyTarget,
        cursor: &Ident,
    ) -> Result<Plan> {
        if target.is_through_view() {
            let message = "WHERE CURRENT OF on a view is not implemented";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let table = target.table.clone();
        // Inside a function, the name may be a variable that holds the cursor's name.
        let variable = Expr { kind: ExprKind::Column(vec![cursor.clone()]), position: cursor.position };
        self.levels.push(QueryLevel::new(Scope::default(), Clause::Other("CURRENT OF")));
        let variable = self.bind_expr(&variable);
        self.levels.pop();
        let name = match variable {
            Ok(variable @ Scalar::Param { .. }) => variable,
            _ => Scalar::constant(Datum::text(cursor.name.as_str()), TypeKind::Text),
        };
        let mut predicates = Vec::new();
        let slot = self.slots;
        let (index, columns) = self.row_locator_columns(&table);
        for (position, ty) in columns {
            let args = vec![Scalar::Column { index: position, ty }, Scalar::Outer { slot: self.slots, ty }];
            let Some(function) = crate::bind::expr::equality_operator(ty.kind) else { continue };
            let ty = Type::new(TypeKind::Bool);
            predicates.push(Scalar::Call { function, args, ty, position: NO_POSITION });
            self.slots += 1;
        }
        let table_name = table.name.clone();
        self.cursor_rows.push(CurrentOf { cursor: name, table: table.id, table_name, index, slot });
        Ok(plan.filter(predicates))
    }
}
