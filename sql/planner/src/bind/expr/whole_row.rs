//! Whole-row references, and the JSON functions that expand documents into rows (`json_to_record`,
//! `json_populate_recordset` and their variants).

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{
    FIELD_SELECT, JSON_FIELD, JSON_FIELD_OR, JSON_RECORD_FUNCTIONS, NAMED_ROW, ROW, TableFunction,
};
use cairn_sql_parser::ast::{Alias, Expr, ExprKind, FunctionCall, Ident, Literal, TypeName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Field, Type, TypeKind};

use super::coerce::NO_POSITION;
use super::system_column::TABLE_OID;
use crate::bind::Binder;
use crate::bind::annotations::ColumnAnnotation;
use crate::bind::query::from::apply_alias;
use crate::bind::scope::{Scope, relation_of};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, ROW_MARKER};

/// Looks up a JSON-to-record function by name. Returns the table function that yields the JSON
/// objects, and whether the first argument supplies the row type.
pub(crate) fn json_record_function(name: &str) -> Option<(&'static TableFunction, bool)> {
    let (_, function, is_typed) = JSON_RECORD_FUNCTIONS.iter().find(|(known, ..)| *known == name)?;
    Some((function, *is_typed))
}

/// Returns the field types of an anonymous row constructor or constant, or `None` for other
/// expressions.
fn row_field_types(row: &Scalar) -> Option<Vec<TypeKind>> {
    match row {
        _ if row.ty().kind != TypeKind::Record => None,
        Scalar::Const { value: Datum::Record(row), .. } => {
            Some(row.fields.iter().map(|(kind, _)| *kind).collect())
        }
        Scalar::Call { function, args, .. } if std::ptr::eq(*function, &ROW) => {
            Some(args.iter().map(|arg| arg.ty().kind).collect())
        }
        _ => None,
    }
}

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
        &mut self,
        parts: &[Ident],
        position: usize,
    ) -> Result<Option<Vec<(String, Scalar)>>> {
        for depth in (0..self.levels.len()).rev().filter(|depth| self.levels[*depth].visible) {
            let Some(relation) = self.relation_at(depth, parts)? else { continue };
            let visible_columns = relation.columns.iter().filter(|column| !column.hidden);
            let names: Vec<String> = visible_columns.map(|column| column.name.clone()).collect();
            let mut expanded: Vec<ColumnAnnotation> = Vec::new();
            let value_of = |name: String| -> Result<(String, Scalar)> {
                let mut path = parts.to_vec();
                path.push(Ident { name: name.clone(), position });
                let value = self.bind_column_ref(&path, position)?;
                self.annotate(|notes| expanded.extend(notes.columns.get(&position).cloned()));
                Ok((name, value))
            };
            let columns = names.into_iter().map(value_of).collect::<Result<Vec<_>>>()?;
            self.annotate(|notes| notes.stars.insert(position, expanded));
            return Ok(Some(columns));
        }
        Ok(None)
    }

    /// Binds a whole-row reference. Returns `None` if no relation in scope has this name.
    pub(crate) fn bind_whole_row(&mut self, parts: &[Ident], position: usize) -> Result<Option<Scalar>> {
        let Some((depth, relation)) = self.visible_relation(parts)? else { return Ok(None) };
        let (columns, row, relation_position) = (relation.columns.clone(), relation.row, relation.position);
        let visible_columns = columns.iter().filter(|column| column.is_in_row());
        // A named row type keeps its own field names, regardless of column aliases.
        let fields = row.and_then(|row| self.settings.text.fields(row));
        let names = match fields.filter(|fields| fields.len() == visible_columns.clone().count()) {
            Some(fields) => fields.iter().map(|field| Datum::text(field.name.as_str())).collect(),
            None => visible_columns.clone().map(|column| Datum::text(column.name.as_str())).collect(),
        };
        let mut args = vec![Scalar::constant(Datum::array(TypeKind::Text, names), TypeKind::TextArray)];
        let value_of = |binder: &mut Self, name: &str| {
            let mut path = parts.to_vec();
            path.push(Ident { name: name.to_owned(), position });
            binder.bind_column_ref(&path, position)
        };
        let mut fields = Vec::new();
        for column in visible_columns {
            let value = value_of(self, &column.name)?;
            fields.push(Field::new(column.name.clone(), value.ty()));
            args.push(value);
        }
        // On the nullable side of an outer join, a missing row is NULL, not a row of NULLs.
        let table = columns.iter().find(|column| column.is_system && column.name == TABLE_OID);
        // This use of `tableoid` does not reveal its value, so it needs no privilege.
        let required = std::mem::take(&mut self.required_privileges);
        let table = table.map(|column| value_of(self, &column.name)).transpose();
        self.required_privileges = required;
        let table = table?;
        let marker = columns.iter().find(|column| column.hidden && column.name == ROW_MARKER);
        let is_outer = depth + 1 < self.levels.len();
        let marker = marker
            .map(|c| if is_outer { self.capture_outer(depth, c.value.clone()) } else { c.value.clone() });
        let ty = row.map_or_else(|| self.settings.record_types.register(&fields), Type::new);
        self.annotate(|notes| notes.rows.insert(position, (relation_position, ty)));
        let row = self.build_call(&NAMED_ROW, args, ty, position)?;
        Ok(Some(match table.or(marker) {
            None => row,
            Some(marker) => {
                let is_present = Scalar::Not(Box::new(Scalar::IsNull(Box::new(marker))));
                Scalar::Case { whens: vec![(is_present, row)], otherwise: None, ty }
            }
        }))
    }

    /// Returns the table if `expr` has the form `NULL::table`.
    fn table_of_null_cast(&self, expr: &Expr) -> Option<Arc<TableDesc>> {
        let ExprKind::Cast { operand, ty } = &expr.kind else { return None };
        let is_null = matches!(operand.kind, ExprKind::Literal(Literal::Null)) && !ty.array;
        // Text that is being stored binds the cast instead, which records the type.
        let table = (is_null && self.annotations.is_none())
            .then(|| self.catalog.table(ty.schema.as_deref(), &ty.name))??;
        (table.has_rows() || table.is_view()).then_some(table)
    }

    /// Binds `json_to_recordset(...) AS t(a int, ...)` and related functions in FROM. Each JSON
    /// object becomes a row.
    pub(crate) fn bind_json_record_function(
        &mut self,
        call: &FunctionCall,
        ordinality: bool,
        alias: Option<&Alias>,
        column_types: &[TypeName],
    ) -> Result<(Plan, Scope)> {
        let (name, position) = (call.name.name.as_str(), call.name.position);
        let (_, is_typed) = json_record_function(name).expect("the caller checked the function name");
        let mut call = call.clone();
        let base = if is_typed && call.args.len() == 2 { Some(call.args.remove(0)) } else { None };
        let of_table = base.as_ref().and_then(|base| self.table_of_null_cast(base));
        let base = base.filter(|_| of_table.is_none());
        let base = base.map(|base| self.bind_standalone_expr(&base, "functions in FROM")).transpose()?;
        let base_fields =
            base.as_ref().and_then(|base| self.settings.text.fields(base.ty().kind)).map(<[_]>::to_vec);
        let mut columns: Vec<(String, Type)> = Vec::new();
        match (of_table, base_fields, alias) {
            (Some(table), ..) => {
                let visible_columns = table.columns.iter().filter(|column| !column.hidden);
                columns.extend(visible_columns.map(|column| (column.name.clone(), column.ty)));
            }
            (None, Some(fields), _) => columns.extend(fields.into_iter().map(|field| (field.name, field.ty))),
            (None, None, Some(alias))
                if column_types.len() == alias.columns.len() && !column_types.is_empty() =>
            {
                if ordinality {
                    let message = "WITH ORDINALITY cannot be used with a column definition list";
                    return Err(SqlError::new(SqlState::SYNTAX_ERROR, message)
                        .hint("Put the column definition list inside ROWS FROM().")
                        .at(alias.columns[0].position));
                }
                for (name, ty) in alias.columns.iter().zip(column_types) {
                    columns.push((name.name.clone(), self.resolve_type(ty)?));
                }
            }
            _ => {
                let message = "a column definition list is required for functions returning \"record\"";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            }
        }
        let base = base.filter(|base| !matches!(base, Scalar::Const { value: Datum::Null, .. }));
        let given = base.as_ref().and_then(row_field_types);
        if given.is_some_and(|kinds| !columns.iter().map(|(_, ty)| ty.kind).eq(kinds)) {
            let message = "function return row and query-specified return row do not match";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
        }
        let (plan, _) = self.bind_from_functions(&[call], ordinality, None, &[])?;
        let document = Scalar::Column { index: 0, ty: plan.schema[0].ty };
        let (mut exprs, mut schema) = (Vec::new(), Vec::new());
        for (at, (name, ty)) in (0i32..).zip(columns) {
            let key = Scalar::constant(Datum::text(name.as_str()), TypeKind::Text);
            let value = match &base {
                None => self.build_call(&JSON_FIELD, vec![document.clone(), key], ty, position)?,
                Some(base) => {
                    let at = Scalar::constant(Datum::Int4(at), TypeKind::Int4);
                    let default =
                        self.build_call(&FIELD_SELECT, vec![base.clone(), at, key.clone()], ty, position)?;
                    self.build_call(&JSON_FIELD_OR, vec![document.clone(), key, default], ty, position)?
                }
            };
            exprs.push(self.constrain(value, ty)?);
            schema.push(OutputColumn { name, ty, source: (0, 0) });
        }
        for (index, column) in plan.schema.iter().enumerate().skip(1) {
            exprs.push(Scalar::Column { index, ty: column.ty });
            schema.push(column.clone());
        }
        let plan = Plan { op: Op::Project { input: Box::new(plan), exprs }, schema };
        let mut relation = relation_of(alias.map_or(name, |alias| &alias.name.name), &plan.schema);
        if let Some(alias) = alias.filter(|_| column_types.is_empty()) {
            apply_alias(&mut relation, alias, "function")?;
        }
        relation.position = position;
        self.annotate_relation(&relation, None);
        Ok((plan, Scope::of(relation)))
    }
}
