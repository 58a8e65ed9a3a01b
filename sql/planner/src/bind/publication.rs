//! Row filters of publications, and the check that subscribers can identify the rows that a
//! statement updates or deletes.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_catalog::tree::objects_in;
use cairn_sql_catalog::{
    Catalog, FIRST_USER_OID, ReferentialAction, ReplicaIdentity, RowExpression, TableDesc,
};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::Expr;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use super::Binder;
use super::ddl::row_expression::RowExprKind;
use crate::lower::{Planner, TableChanges};
use crate::plan::WriteConstraints;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RowAction {
    Update,
    Delete,
}

impl Binder<'_> {
    /// Binds a row filter into its stored form. The sender evaluates it later and under another
    /// role, so anything mutable or user-defined fails with 0A000.
    pub fn bind_new_row_filter(&mut self, table: &TableDesc, expr: &Expr) -> Result<RowExpression> {
        let filter = self.new_row_expression(expr, &table.name, &table.columns, RowExprKind::RowFilter)?;
        let bound = self.bind_row_filter(table, &filter)?;
        let mut used = table.columns.iter().filter(|column| filter.columns.contains(&column.attnum));
        let has_user_type = used.any(|column| column.ty.domain().is_some())
            || bound.any(&mut |scalar| scalar.ty().kind.oid() >= FIRST_USER_OID);
        let detail = if has_user_type {
            "User-defined types are not allowed."
        } else if !bound.is_immutable() || bound.calls_routines() || !objects_in(&filter.text).is_empty() {
            "User-defined or built-in mutable functions are not allowed."
        } else {
            return Ok(filter);
        };
        let error = SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, "invalid publication WHERE expression");
        Err(error.detail(detail).at(expr.position))
    }

    /// Binds a stored row filter over the columns of `table`.
    pub fn bind_row_filter(&self, table: &TableDesc, filter: &RowExpression) -> Result<Scalar> {
        let filter = self.lower_over_row(&filter.text, &table.columns, RowExprKind::RowFilter)?;
        self.expand_virtual(filter, &table.columns)
    }
}

impl Planner<'_> {
    /// Fails if a statement, or a referential action that it causes, updates or deletes rows of a
    /// published table whose replica identity is missing (55000) or does not suit the publication's
    /// row filter or column list (42P10).
    pub(crate) fn check_replica_identities<'c>(
        &self,
        changed: impl Iterator<Item = &'c (Arc<TableDesc>, TableChanges)>,
        constraints: &WriteConstraints,
    ) -> Result<()> {
        let Some(catalog) = self.binder.catalog.full_catalog() else { return Ok(()) };
        let mut pending: Vec<(Oid, RowAction)> = Vec::new();
        for (table, changes) in changed {
            let tree = self.inheritance_trees.iter().find(|tree| tree.table.id == table.id);
            let members = tree.into_iter().flat_map(|tree| tree.members.iter()).map(|member| member.table.id);
            for id in members.chain([table.id]) {
                pending.extend(changes.deletes.then_some((id, RowAction::Delete)));
                pending.extend((!changes.updates.is_empty()).then_some((id, RowAction::Update)));
            }
        }
        if pending.is_empty() || catalog.publications().next().is_none() {
            return Ok(());
        }
        let mut checked = BTreeSet::new();
        while let Some((id, action)) = pending.pop() {
            let Some(table) = catalog.table(id).filter(|_| checked.insert((id, action))) else { continue };
            if table.is_partitioned() {
                pending.extend(catalog.children(id).map(|partition| (partition.id, action)));
                continue;
            }
            check_replica_identity(catalog, table, action)?;
            for incoming in constraints.tables.get(&id).into_iter().flat_map(|own| &own.incoming_keys) {
                let key = &incoming.key;
                match if action == RowAction::Delete { key.on_delete } else { key.on_update } {
                    ReferentialAction::NoAction | ReferentialAction::Restrict => {}
                    ReferentialAction::Cascade => pending.push((incoming.child.id, action)),
                    _ => pending.push((incoming.child.id, RowAction::Update)),
                }
            }
        }
        Ok(())
    }
}

fn check_replica_identity(catalog: &Catalog, table: &Arc<TableDesc>, action: RowAction) -> Result<()> {
    let (verb, noun, gerund) = match action {
        RowAction::Update => ("update", "updates", "updating"),
        RowAction::Delete => ("delete from", "deletes", "deleting from"),
    };
    let is_full = table.replica_identity == ReplicaIdentity::Full;
    let publications = catalog.publications().filter(|publication| match action {
        RowAction::Update => publication.actions.update,
        RowAction::Delete => publication.actions.delete,
    });
    for inclusion in publications.filter_map(|publication| publication.inclusion(catalog, table)) {
        let key = table.replica_identity_index().into_iter().flat_map(|index| index.positions());
        let in_target = |position: usize| {
            let found =
                inclusion.target.columns.iter().find(|column| column.name == table.columns[position].name);
            found.map(|column| column.attnum)
        };
        let key: Vec<i16> = key.filter_map(in_target).collect();
        let message = format!("cannot {verb} table \"{}\"", table.name);
        let mut filtered = inclusion.filter.into_iter().flat_map(|filter| &filter.columns);
        let detail = if !is_full && filtered.any(|attnum| !key.contains(attnum)) {
            "Column used in the publication WHERE expression is not part of the replica identity."
        } else if !inclusion.columns.is_empty()
            && (is_full || key.iter().any(|attnum| !inclusion.columns.contains(attnum)))
        {
            "Column list used by the publication does not cover the replica identity."
        } else if !is_full && key.is_empty() {
            let message =
                format!("{message} because it does not have a replica identity and publishes {noun}");
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .hint(format!("To enable {gerund} the table, set REPLICA IDENTITY using ALTER TABLE.")));
        } else {
            continue;
        };
        return Err(SqlError::new(SqlState::INVALID_COLUMN_REFERENCE, message).detail(detail));
    }
    Ok(())
}
