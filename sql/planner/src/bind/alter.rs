//! ALTER COLUMN … TYPE: what becomes of the table, and of the column's values.

use super::Binder;
use super::coerce::NOWHERE;
use super::row_expression::{Purpose, own_name};
use super::utility::{check_identity_type, check_key_type, check_operator_class, default_class};
use super::view::unplaced;
use crate::ast::{CastContext, Expr, Ident, TypeName};
use crate::catalog::{ColumnDesc, IndexColumn, IndexKey, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::types::domain::split;
use crate::types::keyword::quote_identifier;
use crate::types::{Category, Oid, Type, modifier};

/// A column that gets another type.
pub struct Retype<'a> {
    /// Its position.
    pub column: usize,
    /// The type.
    pub ty: &'a TypeName,
    /// COLLATE.
    pub collation: Option<&'a str>,
    /// USING.
    pub using: Option<&'a Expr>,
}

/// What comes of that.
pub struct Retyped {
    /// The table, with all that depends on the columns converted.
    pub table: TableDesc,
    /// The columns' values over a row as it was, by position; none if all stay as they are.
    pub values: Vec<(usize, Scalar)>,
}

fn uncastable(message: String) -> SqlError {
    SqlError::new(SqlState::DATATYPE_MISMATCH, message)
}

impl Binder<'_> {
    /// Gives columns other types.
    pub fn retyped(&mut self, old: &TableDesc, changes: &[Retype<'_>]) -> Result<Retyped> {
        self.bind_expressions(old)?;
        let mut table = old.clone();
        let (mut values, mut stays) = (Vec::new(), true);
        for (n, change) in changes.iter().enumerate() {
            let column = &old.columns[change.column];
            if changes[..n].iter().any(|other| other.column == change.column) {
                let message = format!("cannot alter type of column \"{}\" twice", column.name);
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let (ty, domain) = self.resolve_domain(change.ty).map_err(unplaced)?;
            self.check_column_type(&column.name, ty)?;
            self.check_collation(change.collation, ty)?;
            if column.identity.is_some() {
                check_identity_type(ty)?;
            }
            let value = self.changed_value(old, change, ty)?;
            let is_same = match &value {
                Scalar::Column { index, .. } => {
                    *index == change.column && column.ty.kind.repr() == ty.kind.repr()
                }
                _ => change.using.is_none() && modifier::widens(column.ty, ty),
            };
            stays &= is_same && (domain.is_none() || domain == column.domain);
            values.push((change.column, self.belonging(value, domain)?));
            self.check_default(column, ty)?;
            let new = &mut table.columns[change.column];
            (new.ty, new.domain) = (ty, domain);
            new.storage.collation = self.collation_of(change.collation, domain);
        }
        let is_changed = |attnum: &i16| changes.iter().any(|c| old.columns[c.column].attnum == *attnum);
        self.retype_dependents(old, &mut table, is_changed).map_err(unplaced)?;
        if stays {
            values.clear();
        }
        Ok(Retyped { table, values })
    }

    /// A column's value as one of another type.
    fn changed_value(&mut self, table: &TableDesc, change: &Retype<'_>, ty: Type) -> Result<Scalar> {
        let column = &table.columns[change.column];
        if change.using.is_some() && column.generated.is_some() {
            let message = "cannot specify USING when altering type of generated column";
            return Err(SqlError::new(SqlState(*b"42611"), message)
                .detail(format!("Column \"{}\" is a generated column.", column.name)));
        }
        let value = match change.using {
            None => Scalar::Column { index: change.column, ty: column.ty },
            Some(using) => self.over_row(using, &table.name, &table.columns, own_name, Purpose::Transform)?,
        };
        if let Ok(value) = self.try_coerce(value, ty, CastContext::Assignment, NOWHERE)? {
            return Ok(value);
        }
        let (name, to) = (&column.name, self.shown(ty.kind));
        Err(match change.using {
            None => uncastable(format!("column \"{name}\" cannot be cast automatically to type {to}")).hint(
                format!(
                    "You might need to specify \"USING {}::{}\".",
                    quote_identifier(name),
                    self.shown(ty)
                ),
            ),
            Some(_) => uncastable(format!(
                "result of USING clause for column \"{name}\" cannot be cast automatically to type {to}"
            ))
            .hint("You might need to add an explicit cast."),
        })
    }

    /// A default is converted whenever it is used; that must be possible.
    fn check_default(&mut self, column: &ColumnDesc, ty: Type) -> Result<()> {
        let Some(text) = &column.default else { return Ok(()) };
        let value = self.stored_expression(text, "DEFAULT expressions").map_err(unplaced)?;
        match self.try_coerce(value, ty, CastContext::Assignment, NOWHERE)? {
            Ok(_) => Ok(()),
            Err(_) => Err(uncastable(format!(
                "default for column \"{}\" cannot be cast automatically to type {}",
                column.name,
                self.shown(ty.kind)
            ))),
        }
    }

    /// Expressions and keys over columns that have other types now.
    fn retype_dependents(
        &mut self,
        old: &TableDesc,
        new: &mut TableDesc,
        is_changed: impl Fn(&i16) -> bool,
    ) -> Result<()> {
        for position in 0..new.columns.len() {
            let column = &new.columns[position];
            let Some(generated) = &column.generated else { continue };
            if let Some(used) = generated.columns.iter().find(|attnum| is_changed(attnum)) {
                let used = &old.columns[old.position_of(*used).expect("it is used")].name;
                let message = "cannot alter type of a column used by a generated column";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .detail(format!("Column \"{used}\" is used by generated column \"{}\".", column.name)));
            }
            if !is_changed(&column.attnum) {
                continue;
            }
            let (name, ty, text) = (column.name.clone(), column.ty, generated.text.clone());
            let value = self.stored_over_row(&text, &old.columns, Purpose::Generation)?;
            if self.try_coerce(value, ty, CastContext::Assignment, NOWHERE)?.is_err() {
                let to = self.shown(ty.kind);
                return Err(uncastable(format!(
                    "generation expression for column \"{name}\" cannot be cast automatically to type {to}"
                )));
            }
            new.columns[position].generated = Some(self.generated_from(text, &new.columns, position)?);
        }
        let TableDesc { columns, indexes, checks, .. } = new;
        for index in indexes {
            let (method, is_exclusion) = (index.method, index.late.is_some_and(|late| late.exclusion));
            for part in &mut index.columns {
                let ty = match &mut part.key {
                    IndexKey::Column(position) if is_changed(&columns[*position].attnum) => {
                        columns[*position].ty
                    }
                    IndexKey::Expression(_, expression) if expression.columns.iter().any(&is_changed) => {
                        *expression = self.row_expression(expression.text.clone(), columns, Purpose::Key)?;
                        expression.ty
                    }
                    _ => continue,
                };
                self.check_part(part, ty)?;
                let named =
                    part.shown_class().map(|class| Ident { name: class.to_owned(), position: NOWHERE });
                part.class = match named {
                    Some(class) => check_operator_class(&class, ty, method)?,
                    None => default_class(ty, method, self.has_extension("btree_gin"))?,
                };
                if is_exclusion {
                    self.check_exclusion(part, ty, method)?;
                }
            }
            if let Some(predicate) = &mut index.predicate
                && predicate.columns.iter().any(&is_changed)
            {
                *predicate = self.row_expression(predicate.text.clone(), columns, Purpose::Predicate)?;
            }
        }
        for check in checks.iter().filter(|check| check.columns.iter().any(&is_changed)) {
            // It has to be one for them, too.
            self.stored_over_row(&check.condition, columns, Purpose::Check)?;
        }
        Ok(())
    }

    fn check_part(&self, part: &IndexColumn, ty: Type) -> Result<()> {
        self.check_collation(part.collation.as_deref(), ty)?;
        check_key_type(ty)
    }

    /// The collation of a column: the one that is said, or that of its domain.
    pub(super) fn collation_of(&self, said: Option<&str>, domain: Option<Oid>) -> Option<String> {
        said.map(str::to_owned).or_else(|| self.domain(split(domain?).0)?.collation)
    }

    /// Fails where a collation is named for what is no text.
    pub(super) fn check_collation(&self, collation: Option<&str>, ty: Type) -> Result<()> {
        let of = ty.kind.element().unwrap_or(ty.kind);
        match collation {
            Some(_) if of.category() != Category::String => {
                Err(uncastable(format!("collations are not supported by type {}", self.shown(ty.kind))))
            }
            _ => Ok(()),
        }
    }
}
