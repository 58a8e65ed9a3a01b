//! Completes the assignments of a statement: supplies defaults, enforces the rules of identity and
//! generated columns, and merges assignments to parts of one column. Compare PostgreSQL's
//! `rewriteTargetListIU`.

use std::collections::BTreeMap;

use cairn_sql_catalog::tree::{
    Action, Assignment, Body, Expr, Form, FromItem, Insert, MergeAction, Modify, Source,
};
use cairn_sql_catalog::{ColumnDesc, Identity, TableDesc};
use cairn_sql_parser::ast::Overriding;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Result};

use super::Rewriter;
use crate::bind::Binder;
use crate::bind::dml::multiple_assignments;

/// One list of assignments.
pub(super) struct AssignmentList<'m> {
    pub assignments: &'m mut Vec<Assignment>,
    /// For an INSERT, its OVERRIDING clause. `None` for an UPDATE.
    pub insert: Option<Option<Overriding>>,
}

/// Returns all lists of assignments in an action.
pub(super) fn assignment_lists(action: &mut Action) -> Vec<AssignmentList<'_>> {
    fn of_insert(insert: &mut Insert) -> AssignmentList<'_> {
        AssignmentList { assignments: &mut insert.assignments, insert: Some(insert.overriding) }
    }
    let of_update = |assignments| AssignmentList { assignments, insert: None };
    match action {
        Action::Insert(insert, conflict) => {
            let update =
                conflict.iter_mut().map(|conflict| &mut conflict.assignments).filter(|list| !list.is_empty());
            std::iter::once(of_insert(insert)).chain(update.map(of_update)).collect()
        }
        Action::Update(assignments) => vec![of_update(assignments)],
        Action::Delete => Vec::new(),
        Action::Merge(clauses) => {
            let lists = clauses.iter_mut().filter_map(|clause| match &mut clause.action {
                MergeAction::Insert(insert) => Some(of_insert(insert)),
                MergeAction::Update(assignments) => Some(of_update(assignments)),
                MergeAction::Nothing | MergeAction::Delete => None,
            });
            lists.collect()
        }
    }
}

/// Returns the values that an assignment gives: its own, or those of a column of VALUES.
fn given_values<'m>(value: &'m mut Expr, from: &'m mut [FromItem]) -> Vec<&'m mut Expr> {
    if let Form::Column(id, number) = value.form
        && let Some(FromItem::Relation(source)) = from.last_mut()
        && source.id == id
        && let Source::Subquery { query, .. } = &mut source.source
        && let Body::Values(rows) = &mut query.body
    {
        return rows.iter_mut().map(|row| &mut row[number as usize - 1]).collect();
    }
    vec![value]
}

impl Rewriter<'_, '_> {
    /// Supplies the defaults that `table` has. With `is_final`, the other columns get NULL;
    /// otherwise they are left to the relation below the view.
    pub(super) fn apply_defaults(
        &mut self,
        modify: &mut Modify,
        table: &TableDesc,
        is_final: bool,
    ) -> Result<()> {
        for AssignmentList { assignments, insert } in assignment_lists(&mut modify.action) {
            for (position, column) in table.columns.iter().enumerate() {
                let mut own = assignments.iter_mut().filter(|one| one.attnum() == column.attnum).peekable();
                let has_default = is_final || column.default.is_some();
                if own.peek().is_none() {
                    if insert.is_some() && has_default {
                        let target = Expr::leaf(Form::Column(modify.relation.id, column.attnum), column.ty);
                        assignments.push(Assignment {
                            target,
                            value: self.binder.default_expr(table, position)?,
                            is_default: true,
                        });
                    }
                    continue;
                }
                for one in own.filter(|one| !one.is_default) {
                    let is_replicated = self.binder.settings.is_applying && column.identity.is_some();
                    let is_given = given_values(&mut one.value, &mut modify.from)
                        .iter()
                        .any(|value| value.form != Form::Default);
                    if is_given && !is_replicated && !accepts_value(column, insert)? {
                        given_values(&mut one.value, &mut modify.from)
                            .into_iter()
                            .for_each(|value| *value = Expr::leaf(Form::Default, column.ty));
                    }
                    let mut default = None;
                    for value in given_values(&mut one.value, &mut modify.from) {
                        if has_default && value.form == Form::Default {
                            let known = default
                                .take()
                                .map_or_else(|| self.binder.default_expr(table, position), Ok)?;
                            *value = default.insert(known).clone();
                        }
                    }
                    // The executor computes a generated column.
                    one.is_default = column.generated.is_some() || !is_given && column.identity.is_some();
                }
            }
        }
        Ok(())
    }

    /// Leaves one assignment for each column, to the whole column, in the order of the columns.
    pub(super) fn merge_assignments(&mut self, list: AssignmentList<'_>, table: &TableDesc) -> Result<()> {
        let mut merged: BTreeMap<usize, (Assignment, bool)> = BTreeMap::new();
        for mut one in std::mem::take(list.assignments) {
            let position = table
                .position_of(one.attnum())
                .ok_or_else(|| SqlError::new(SqlState::INTERNAL, "assigned column does not exist"))?;
            let (root, steps) = one.target.path_root();
            let whole = root.clone();
            match merged.remove(&position) {
                Some((before, true)) if steps > 0 => *root = before.value,
                Some(_) => return Err(multiple_assignments(&table.columns[position].name)),
                None if steps > 0 && list.insert.is_some() => {
                    *root = Expr::constant(Datum::Null, whole.ty.base())
                }
                None => {}
            }
            if steps > 0 {
                one.value = Expr::new(Form::Assign(steps), vec![one.target, one.value], whole.ty.base());
                one.target = whole;
            }
            merged.insert(position, (one, steps > 0));
        }
        for (position, (mut one, _)) in merged {
            // Domain constraints are checked once, after all parts have been assigned.
            let column = &table.columns[position];
            if !one.is_default {
                one.value = self.binder.coerce_to_column(one.value, &column.name, column.ty)?;
            }
            list.assignments.push(one);
        }
        Ok(())
    }
}

impl Binder<'_> {
    /// Returns a column's default, or NULL if it has none. The executor fills in the hidden row id
    /// and generated columns.
    pub(crate) fn default_expr(&mut self, table: &TableDesc, position: usize) -> Result<Expr> {
        let column = &table.columns[position];
        if column.generated.is_some() {
            return Ok(Expr::constant(Datum::Null, column.ty));
        }
        let of_domain = column.ty.domain().and_then(|oid| self.domain(oid)?.default);
        let mut value = match column.default.as_ref().or(of_domain.as_ref()) {
            Some(stored) => self.load_expr(stored)?,
            None => Expr::constant(Datum::Null, column.ty.base()),
        };
        // The sequence of an identity column needs no privilege.
        if column.identity.is_some()
            && let Some(Datum::Oid(sequence)) = value.args.first().and_then(Expr::value)
        {
            value = Expr::leaf(Form::NextIdentity(sequence), value.ty);
        }
        self.coerce_to_column(value, &column.name, column.ty)
    }
}

/// Returns true if the column takes the supplied value, and false if its default is used instead
/// (OVERRIDING USER VALUE). Fails if the column accepts only DEFAULT. `insert` is `None` for an
/// UPDATE.
fn accepts_value(column: &ColumnDesc, insert: Option<Option<Overriding>>) -> Result<bool> {
    let overriding = insert.flatten();
    let is_always = match (column.identity, overriding) {
        (Some(_), Some(Overriding::User)) => return Ok(false),
        (Some(Identity::Always), None) => true,
        _ if column.generated.is_some() => false,
        _ => return Ok(true),
    };
    let name = &column.name;
    let message = match insert {
        Some(_) => format!("cannot insert a non-DEFAULT value into column \"{name}\""),
        None => format!("column \"{name}\" can only be updated to DEFAULT"),
    };
    let error = SqlError::new(SqlState(*b"428C9"), message);
    Err(match (is_always, insert) {
        (false, _) => error.detail(format!("Column \"{name}\" is a generated column.")),
        (true, insert) => {
            let detail = format!("Column \"{name}\" is an identity column defined as GENERATED ALWAYS.");
            let error = error.detail(detail);
            if insert.is_some() { error.hint("Use OVERRIDING SYSTEM VALUE to override.") } else { error }
        }
    })
}
