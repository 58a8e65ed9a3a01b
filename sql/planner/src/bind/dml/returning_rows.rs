//! The rows `old` and `new` in a RETURNING list.
//!
//! Both are copies of the target's scope entry with other values. Their columns keep their source,
//! so a reference requires the same privileges and policies as one to the target itself.

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{Ident, ReturningRows};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Oid, TypeKind};

use crate::bind::Binder;
use crate::bind::expr::call_syntax::flag;
use crate::bind::expr::system_column::XMIN;
use crate::bind::scope::{Relation, Scope, ScopeColumn};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, ROW_MARKER};

/// Where RETURNING finds one version of the modified row.
#[derive(Clone, Copy)]
pub(super) enum RowVersion<'a> {
    /// The version does not exist, so all its columns are NULL.
    Absent,
    /// It is the row to which the target's own name refers.
    Target,
    /// It is in the copy that [`keep_old_row`] appends to an input of this width.
    Copied(usize),
    /// It is the row that ON CONFLICT updated, if any. The executor appends it and its `xmin` to
    /// the new row, `tableoid` and `xmax`.
    Conflicting(&'a TableDesc),
}

impl Binder<'_> {
    /// Adds the old and the new row to `scope`, whose first relation is the target with OID `id`.
    pub(super) fn with_returning_rows(
        &self,
        mut scope: Scope,
        id: Oid,
        rows: Option<&ReturningRows>,
        versions: [RowVersion<'_>; 2],
    ) -> Result<Scope> {
        let Some(rows) = rows else { return Ok(scope) };
        for ((name, alias), version) in rows.names().into_iter().zip(&rows.aliases).zip(versions) {
            let is_taken = scope.relations.iter().any(|relation| relation.alias == name.name);
            match alias {
                Some(alias) if is_taken => {
                    let message = format!("table name \"{}\" specified more than once", name.name);
                    return Err(SqlError::new(SqlState::DUPLICATE_ALIAS, message).at(alias.position));
                }
                None if is_taken || self.hides_default_name(rows, &name) => continue,
                _ => {}
            }
            let target = &scope.relations[0];
            let columns = version_columns(target, version);
            let relation = Relation {
                alias: name.name,
                schema: None,
                columns,
                table: None,
                row: target.row,
                position: name.position,
            };
            self.annotate_relation(&relation, Some(id));
            scope.relations.push(relation);
        }
        Ok(scope)
    }

    /// Returns true if `old` or `new` has another meaning, as in a trigger function or a rule.
    fn hides_default_name(&self, rows: &ReturningRows, name: &Ident) -> bool {
        let parts = std::slice::from_ref(name);
        rows.aliases.iter().flatten().any(|alias| alias.name == name.name)
            || !self.rule_state.rows.is_empty()
            || !matches!(self.visible_relation(parts), Ok(None))
            || !matches!(self.resolve_variable(parts, name.position), Ok(None))
    }
}

/// Appends a copy of an UPDATE's input columns if `returning` reads the old row. The executor
/// replaces the originals with the new row, and the optimizer removes the unused copies.
pub(super) fn keep_old_row(input: Plan, returning: &[Scalar]) -> Plan {
    let width = input.schema.len();
    if !returning.iter().any(|value| value.reads_columns_from(width)) {
        return input;
    }
    let copies = input.schema.iter().map(|column| OutputColumn { source: (0, 0), ..column.clone() });
    let schema: Vec<_> = input.schema.iter().cloned().chain(copies).collect();
    let exprs = schema
        .iter()
        .enumerate()
        .map(|(n, column)| Scalar::Column { index: n % width, ty: column.ty })
        .collect();
    Plan { op: Op::Project { input: Box::new(input), exprs }, schema }
}

fn version_columns(target: &Relation, version: RowVersion<'_>) -> Vec<ScopeColumn> {
    let mut columns = target.columns.clone();
    let mut exists = flag(!matches!(version, RowVersion::Absent));
    match version {
        RowVersion::Absent | RowVersion::Target => {}
        RowVersion::Copied(width) => {
            columns.iter_mut().for_each(|column| column.value.map_columns(&mut |i| i + width))
        }
        RowVersion::Conflicting(table) => {
            let width = table.columns.len();
            let xmin = Scalar::Column { index: 2 * width + 2, ty: TypeKind::Xid.into() };
            for column in &mut columns {
                column.value.map_columns(&mut |i| if i < width { i + width + 2 } else { i });
                if column.hidden && column.name == XMIN {
                    column.value = xmin.clone();
                }
            }
            exists = Scalar::Not(Box::new(Scalar::IsNull(Box::new(xmin))));
        }
    }
    columns.push(ScopeColumn {
        name: ROW_MARKER.into(),
        value: flag(true),
        source: (0, 0),
        hidden: true,
        is_system: false,
    });
    // The CASE is needed even for a row that always exists: annotations identify a column by its
    // value, which must therefore differ from the target's.
    let guard = |column: ScopeColumn| {
        let ty = column.value.ty();
        ScopeColumn {
            value: Scalar::Case { whens: vec![(exists.clone(), column.value)], otherwise: None, ty },
            ..column
        }
    };
    columns.into_iter().map(guard).collect()
}
