//! Binds ALTER COLUMN ... TYPE: builds the new table descriptor and the expressions that convert
//! the stored values.

use cairn_sql_catalog::tree::{self, Form, NO_POSITION, ROW};
use cairn_sql_catalog::{ColumnDesc, IndexKey, TableDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{CastContext, Expr, Ident, ObjectName, TypeName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Type, modifier};

use super::row_expression::RowExprKind;
use crate::bind::statement::{
    check_identity_type, check_key_type, check_operator_class, default_operator_class,
};
use crate::bind::{Binder, without_position};

/// One ALTER COLUMN ... TYPE action.
pub struct ColumnTypeChange<'a> {
    /// Position of the column in the table.
    pub column: usize,
    /// Text position of the column's name.
    pub position: usize,
    /// The new type.
    pub ty: &'a TypeName,
    /// The COLLATE clause.
    pub collation: Option<&'a ObjectName>,
    /// The USING expression.
    pub using: Option<&'a Expr>,
}

/// The result of binding column type changes.
pub struct BoundTypeChanges {
    /// The new descriptor, with the indexes and expressions that depend on the columns updated.
    pub table: TableDesc,
    /// Position and new value of each changed column, over the old row. Empty if the table needs no
    /// rewrite.
    pub values: Vec<(usize, Scalar)>,
}

fn datatype_mismatch(message: String) -> SqlError {
    SqlError::new(SqlState::DATATYPE_MISMATCH, message)
}

impl Binder<'_> {
    /// Binds the column type changes of one ALTER TABLE statement.
    pub fn bind_type_changes(
        &mut self,
        old: &TableDesc,
        changes: &[ColumnTypeChange<'_>],
    ) -> Result<BoundTypeChanges> {
        self.bind_table_expressions(old)?;
        let mut table = old.clone();
        let (mut values, mut skip_rewrite) = (Vec::new(), true);
        for (n, change) in changes.iter().enumerate() {
            let column = &old.columns[change.column];
            if changes[..n].iter().any(|other| other.column == change.column) {
                let message = format!("cannot alter type of column \"{}\" twice", column.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let ty = self.resolve_type(change.ty)?;
            self.check_column_type(&column.name, ty)?;
            let ty = self.declare_collation(ty, change.collation)?;
            if column.identity.is_some() {
                check_identity_type(ty)?;
            }
            let value = self.conversion_expr(old, change, ty)?;
            let is_same = match &value {
                Scalar::Column { index, .. } => {
                    *index == change.column && column.ty.kind.repr() == ty.kind.repr()
                }
                _ => change.using.is_none() && modifier::is_widening(column.ty.base(), ty.base()),
            };
            // Keys and constraints may depend on the collation.
            skip_rewrite &= self.collator(ty) == self.collator(column.ty);
            skip_rewrite &= is_same && (ty.domain().is_none() || ty.domain() == column.ty.domain());
            values.push((change.column, value));
            self.check_default(column, ty)?;
            table.columns[change.column].ty = ty;
        }
        let is_changed = |attnum: &i16| changes.iter().any(|c| old.columns[c.column].attnum == *attnum);
        self.rebind_dependents(old, &mut table, is_changed).map_err(without_position)?;
        if skip_rewrite {
            values.clear();
        } else {
            let mut indexes = std::mem::take(&mut table.indexes);
            indexes.iter_mut().for_each(|index| index.record_collation_version(&table));
            table.indexes = indexes;
        }
        Ok(BoundTypeChanges { table, values })
    }

    /// Builds the expression that converts a column's old value to the type `ty`.
    fn conversion_expr(
        &mut self,
        table: &TableDesc,
        change: &ColumnTypeChange<'_>,
        ty: Type,
    ) -> Result<Scalar> {
        let column = &table.columns[change.column];
        if change.using.is_some() && column.generated.is_some() {
            let message = "cannot specify USING when altering type of generated column";
            return Err(SqlError::new(SqlState(*b"42611"), message)
                .detail(format!("Column \"{}\" is a generated column.", column.name))
                .at(change.position));
        }
        let value = match change.using {
            None => tree::Expr::leaf(Form::Column(ROW, column.attnum), column.ty),
            Some(using) => self.bind_over_row(using, &table.name, &table.columns, RowExprKind::Transform)?,
        };
        if let Ok(value) = self.try_coerce(value, ty, CastContext::Assignment)? {
            let value = self.with_planner(|planner| planner.over_rows(&value, &table.columns, 1))?;
            // A virtual column itself stays NULL in the stored rows.
            return if column.is_virtual() { Ok(value) } else { self.expand_virtual(value, &table.columns) };
        }
        let (name, to) = (&column.name, self.format_type(ty.unmodified()));
        Err(match change.using {
            None => datatype_mismatch(format!("column \"{name}\" cannot be cast automatically to type {to}"))
                .hint(format!(
                    "You might need to specify \"USING {}::{}\".",
                    quote_identifier(name),
                    self.format_type(ty)
                )),
            Some(_) => datatype_mismatch(format!(
                "result of USING clause for column \"{name}\" cannot be cast automatically to type {to}"
            ))
            .hint("You might need to add an explicit cast."),
        })
    }

    /// Checks that the column's default can be cast to the new type. The cast itself is applied
    /// each time the default is used.
    fn check_default(&mut self, column: &ColumnDesc, ty: Type) -> Result<()> {
        let Some(text) = &column.default else { return Ok(()) };
        let value = self.load_expr(text)?;
        match self.try_coerce(value, ty, CastContext::Assignment)? {
            Ok(_) => Ok(()),
            Err(_) => Err(datatype_mismatch(format!(
                "default for column \"{}\" cannot be cast automatically to type {}",
                column.name,
                self.format_type(ty.unmodified())
            ))),
        }
    }

    /// Rebinds the generated columns, indexes and CHECK constraints that use a changed column.
    fn rebind_dependents(
        &mut self,
        old: &TableDesc,
        new: &mut TableDesc,
        is_changed: impl Fn(&i16) -> bool,
    ) -> Result<()> {
        for position in 0..new.columns.len() {
            let column = &new.columns[position];
            let Some(generated) = &column.generated else { continue };
            if let Some(used) = generated.columns.iter().find(|attnum| is_changed(attnum)) {
                let used = &old.columns[old.position_of(*used).expect("a referenced column exists")].name;
                let message = "cannot alter type of a column used by a generated column";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .detail(format!("Column \"{used}\" is used by generated column \"{}\".", column.name)));
            }
            if !is_changed(&column.attnum) {
                continue;
            }
            let (name, ty, text) = (column.name.clone(), column.ty, generated.text.clone());
            let is_virtual = generated.is_virtual;
            if is_virtual {
                super::row_expression::check_virtual_type(column)?;
            }
            let value = self.load_expr(&text)?;
            if self.try_coerce(value, ty, CastContext::Assignment)?.is_err() {
                let to = self.format_type(ty.unmodified());
                return Err(datatype_mismatch(format!(
                    "generation expression for column \"{name}\" cannot be cast automatically to type {to}"
                )));
            }
            new.columns[position].generated =
                Some(self.stored_generation(text, is_virtual, &new.columns, position)?);
        }
        let TableDesc { columns, indexes, checks, .. } = new;
        for index in indexes {
            let (method, is_exclusion) =
                (index.method, index.deferred_key.is_some_and(|late| late.exclusion));
            for part in &mut index.columns {
                let ty = match &mut part.key {
                    IndexKey::Column(position) if is_changed(&columns[*position].attnum) => {
                        columns[*position].ty
                    }
                    IndexKey::Expression(_, expression) if expression.columns.iter().any(&is_changed) => {
                        *expression =
                            self.retype_row_expression(expression, columns, RowExprKind::IndexKey)?;
                        expression.ty
                    }
                    _ => continue,
                };
                check_key_type(ty)?;
                let named = part
                    .explicit_opclass()
                    .map(|class| Ident { name: class.to_owned(), position: NO_POSITION });
                if named.is_none() {
                    part.class_options.clear();
                }
                part.opclass = match named {
                    Some(class) => check_operator_class(&class, ty, method)?,
                    None => default_operator_class(ty, method, self.has_extension("btree_gin"))?,
                };
                self.set_key_collator(part, ty, method)?;
                if is_exclusion {
                    self.check_exclusion(part, ty, method)?;
                }
            }
            if let Some(predicate) = &mut index.predicate
                && predicate.columns.iter().any(&is_changed)
            {
                *predicate = self.retype_row_expression(predicate, columns, RowExprKind::IndexPredicate)?;
            }
        }
        for check in checks.iter_mut().filter(|check| check.columns.iter().any(&is_changed)) {
            check.condition = self.retype_over_row(&check.condition, columns, RowExprKind::Check)?;
        }
        Ok(())
    }
}
