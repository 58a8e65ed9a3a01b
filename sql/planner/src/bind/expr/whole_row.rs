//! Whole-row references.

use cairn_sql_catalog::tree::{Expr, Form, NO_POSITION};
use cairn_sql_parser::ast::Ident;
use cairn_sql_types::{Field, Result, Type};

use crate::bind::Binder;

impl Binder<'_> {
    /// Returns true if a name refers to a relation, and not to a column or variable.
    pub(crate) fn is_whole_row(&self, parts: &[Ident]) -> bool {
        let visible = || (0..self.levels.len()).filter(|depth| self.levels[*depth].visible);
        matches!(self.resolve_variable(parts, NO_POSITION), Ok(None))
            && visible().all(|depth| matches!(self.column_at(depth, parts, NO_POSITION), Ok(None)))
            && visible().any(|depth| matches!(self.relation_at(depth, parts), Ok(Some(_))))
    }

    /// Expands a relation into its named columns. Returns `None` if no relation in scope has this
    /// name.
    pub(crate) fn expand_relation_columns(
        &self,
        parts: &[Ident],
        position: usize,
    ) -> Result<Option<Vec<(String, Expr)>>> {
        let Some((_, relation)) = self.visible_relation(parts)? else { return Ok(None) };
        Ok(Some(relation.visible().map(|column| (column.name.clone(), column.reference(position))).collect()))
    }

    /// Binds a whole-row reference. Returns `None` if no relation in scope has this name.
    pub(crate) fn bind_whole_row(&self, parts: &[Ident], position: usize) -> Result<Option<Expr>> {
        let Some((_, relation)) = self.visible_relation(parts)? else { return Ok(None) };
        if relation.is_scalar {
            return Ok(Some(relation.columns[0].reference(position)));
        }
        let fields: Vec<_> =
            relation.visible().map(|column| Field::new(column.name.clone(), column.value.ty)).collect();
        let ty = relation.row.map_or_else(|| self.settings.record_types.register(&fields), Type::new);
        if !relation.is_join {
            return Ok(Some(Expr::leaf(Form::WholeRow(relation.id), ty).at(position)));
        }
        let form = Form::JoinRow(relation.id, fields.into_iter().map(|field| field.name).collect());
        Ok(Some(Expr::new(form, relation.visible().map(|column| column.reference(position)).collect(), ty)))
    }
}
