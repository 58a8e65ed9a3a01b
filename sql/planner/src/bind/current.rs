//! WHERE CURRENT OF: the row on which a cursor stands.
//!
//! Behind the columns that it shows, a cursor's query has the primary keys of its tables' rows ([`Place`]). Who changes the
//! current row looks for it by that key, which the session puts into slots before the statement runs ([`CurrentRow`]).
//! The rows of a table from which others inherit have keys of several tables: there it is the whole key under which a row lies,
//! which no other row has, and no index is over.

use super::Binder;
use super::coerce::NOWHERE;
use super::scope::{Clause, Level, Scope};
use super::select::Item;
use super::target::Target;
use crate::ast::{Expr, ExprKind, Ident};
use crate::catalog::TableDesc;
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::logical::Plan;
use crate::plan::{CurrentRow, Place};
use crate::types::{Datum, Oid, Type, TypeKind};

impl Binder<'_> {
    /// What a cursor's query has behind its columns.
    pub(super) fn places(&mut self) -> Vec<Item> {
        let relations = &self.levels.last().expect("a level").scope.relations;
        let (mut items, mut places) = (Vec::new(), Vec::new());
        for relation in relations {
            let Some((table, key)) = &relation.table else { continue };
            let (index, columns) = self.parts_of_place(table);
            let value = |(position, ty): &(usize, Type)| match relation.columns.get(*position) {
                Some(column) if index != 0 => column.value.clone(),
                _ => Scalar::Column { index: *key, ty: *ty },
            };
            let item = |value| Item { value, name: String::new(), source: (0, 0), position: NOWHERE };
            items.extend(columns.iter().map(value).map(item));
            places.push(Place { table: table.id, index, columns: columns.len() });
        }
        self.places = places;
        items
    }

    /// By which of its scan's columns a table's row is told from all others, and the index that they are of; zero: none.
    fn parts_of_place(&self, table: &TableDesc) -> (Oid, Vec<(usize, Type)>) {
        if !table.is_partitioned() && !self.catalog.children(table.id).is_empty() {
            return (0, vec![(table.columns.len(), TypeKind::Bytea.into())]);
        }
        let index = &table.indexes[0];
        (index.id, index.positions().map(|position| (position, table.columns[position].ty)).collect())
    }

    /// Of the rows of a table that is changed, the one on which a cursor stands.
    pub(super) fn current_row(&mut self, plan: Plan, target: &Target, cursor: &Ident) -> Result<Plan> {
        if target.is_seen_through_views() {
            let message = "WHERE CURRENT OF on a view is not implemented";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let table = target.table.clone();
        // In a function the name may be that of a variable, which has the cursor's.
        let variable = Expr { kind: ExprKind::Column(vec![cursor.clone()]), position: cursor.position };
        self.levels.push(Level::new(Scope::default(), Clause::Other("CURRENT OF")));
        let variable = self.expr(&variable);
        self.levels.pop();
        let name = match variable {
            Ok(variable @ Scalar::Param { .. }) => variable,
            _ => Scalar::constant(Datum::text(cursor.name.as_str()), TypeKind::Text),
        };
        let mut predicates = Vec::new();
        let slot = self.slots;
        let (index, columns) = self.parts_of_place(&table);
        for (position, ty) in columns {
            let args = vec![Scalar::Column { index: position, ty }, Scalar::Outer { slot: self.slots, ty }];
            let Some(function) = super::expr::equality(ty.kind) else { continue };
            let ty = Type::new(TypeKind::Bool);
            predicates.push(Scalar::Call { function, args, ty, position: NOWHERE });
            self.slots += 1;
        }
        let table_name = table.name.clone();
        self.current.push(CurrentRow { cursor: name, table: table.id, table_name, index, slot });
        Ok(plan.filter(predicates))
    }
}
