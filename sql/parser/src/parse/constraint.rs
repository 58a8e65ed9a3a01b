//! Parses table and column constraints.

use cairn_sql_types::error::{Result, SqlError, SqlState};

use super::Parser;
use crate::ast::{
    AlterAction, CheckConstraint, Constraint, CreateIndex, ExclusionConstraint, ExclusionOp, ForeignKey,
    ForeignKeyChange, Ident, KeyConstraint, NotNull, ObjectName, ReferentialAction,
};

/// The attributes that may follow a constraint (`ConstraintAttributeSpec` in PostgreSQL's grammar).
#[derive(Default)]
struct ConstraintAttributes {
    deferrable: Option<bool>,
    deferred: Option<bool>,
    not_valid: bool,
    no_inherit: bool,
    enforced: Option<bool>,
    /// The position of the first attribute.
    position: usize,
}

impl ConstraintAttributes {
    fn is_unenforced(&self) -> bool {
        self.enforced == Some(false)
    }

    fn is_deferrable(&self) -> bool {
        self.deferrable == Some(true) || self.deferred == Some(true)
    }

    /// Fails if an attribute that this kind of constraint does not allow is set.
    fn reject(&self, kind: &str, marks: &[(bool, &str)]) -> Result<()> {
        let Some((_, mark)) = marks.iter().find(|(is_marked, _)| *is_marked) else { return Ok(()) };
        let message = format!("{kind} constraints cannot be marked {mark}");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(self.position))
    }
}

impl Parser<'_> {
    /// Returns true if a table constraint starts here. EXCLUDE needs lookahead because, unlike the
    /// other keywords, it is a valid column name.
    pub(super) fn at_table_constraint(&mut self) -> Result<bool> {
        let is_exclusion =
            self.is_word("exclude") && (self.peek_is_word(1, "using")? || self.peek_is(1, "(")?);
        let is_not_null = self.is_word("not") && self.peek_is_word(1, "null")?;
        Ok(is_exclusion
            || is_not_null
            || self.is_any(&["constraint", "primary", "unique", "check", "foreign"]))
    }

    /// Parses a column constraint. The caller has consumed any `CONSTRAINT name` prefix.
    pub(super) fn column_constraint(
        &mut self,
        column: &Ident,
        name: Option<Ident>,
        position: usize,
    ) -> Result<Constraint> {
        if self.is_word("references") {
            return self.references(name, (vec![column.clone()], false), true, position);
        }
        self.constraint(name, Some(column), position)
    }

    /// Parses a table constraint, including any `CONSTRAINT name` prefix.
    pub(super) fn table_constraint(&mut self, table: &ObjectName) -> Result<Constraint> {
        let position = self.token.start;
        let name = if self.eat_word("constraint")? { Some(self.ident()?) } else { None };
        if self.eat_words(&["not", "null"])? {
            let column = self.ident()?;
            let attributes = self.constraint_attributes(false)?;
            attributes.reject(
                "NOT NULL",
                &[(attributes.is_deferrable(), "DEFERRABLE"), (attributes.is_unenforced(), "NOT ENFORCED")],
            )?;
            let definition = NotNull { name: name.map(|name| name.name), no_inherit: attributes.no_inherit };
            return Ok(Constraint::NotNull { column, definition, not_valid: attributes.not_valid });
        }
        if self.eat_word("exclude")? {
            return self.exclusion(name, table);
        }
        if self.eat_words(&["foreign", "key"])? {
            let columns = self.foreign_key_columns()?;
            return self.references(name, columns, false, position);
        }
        self.constraint(name, None, position)
    }

    /// Parses PRIMARY KEY, UNIQUE or CHECK. `column` is set for a column constraint.
    fn constraint(
        &mut self,
        name: Option<Ident>,
        column: Option<&Ident>,
        position: usize,
    ) -> Result<Constraint> {
        if self.eat_word("check")? {
            self.expect("(")?;
            let condition = self.expr()?;
            self.expect(")")?;
            let attributes = self.constraint_attributes(column.is_some())?;
            attributes.reject("CHECK", &[(attributes.is_deferrable(), "DEFERRABLE")])?;
            let ConstraintAttributes { no_inherit, not_valid, .. } = attributes;
            let check = CheckConstraint {
                name,
                condition,
                no_inherit,
                not_enforced: attributes.is_unenforced(),
                not_valid,
                position,
            };
            return Ok(Constraint::Check(check));
        }
        let primary_key = if self.eat_words(&["primary", "key"])? {
            true
        } else if self.eat_word("unique")? {
            false
        } else {
            return Err(self.unexpected());
        };
        let mut key = KeyConstraint {
            name,
            primary_key,
            columns: Vec::new(),
            is_temporal: false,
            included: Vec::new(),
            nulls_not_distinct: !primary_key && self.nulls_not_distinct()?,
            options: Vec::new(),
            using_index: None,
            tablespace: None,
            deferrable: false,
            deferred: false,
            position,
        };
        match column {
            Some(column) => key.columns.push(column.clone()),
            None if self.eat_words(&["using", "index"])? => key.using_index = Some(self.ident()?),
            None => {
                self.expect("(")?;
                key.columns = self.comma_separated(Parser::ident)?;
                key.is_temporal = self.eat_words(&["without", "overlaps"])?;
                self.expect(")")?;
            }
        }
        if column.is_none() && key.using_index.is_none() && self.eat_word("include")? {
            key.included = self.parenthesized(Parser::ident)?;
        }
        key.options = self.storage_options()?;
        key.tablespace = self.index_tablespace()?;
        let attributes = self.constraint_attributes(column.is_some())?;
        let kind = if primary_key { "PRIMARY KEY" } else { "UNIQUE" };
        attributes.reject(
            kind,
            &[
                (attributes.not_valid, "NOT VALID"),
                (attributes.no_inherit, "NO INHERIT"),
                (attributes.is_unenforced(), "NOT ENFORCED"),
            ],
        )?;
        (key.deferrable, key.deferred) = (attributes.is_deferrable(), attributes.deferred == Some(true));
        Ok(Constraint::Key(key))
    }

    /// Parses a column list of a foreign key. Also returns whether its last column has PERIOD.
    fn foreign_key_columns(&mut self) -> Result<(Vec<Ident>, bool)> {
        self.expect("(")?;
        let mut columns = self.comma_separated(Parser::ident)?;
        let has_period = matches!(&columns[..], [_, .., last] if last.name == "period") && self.at_ident();
        if has_period {
            columns.pop();
            columns.push(self.ident()?);
        }
        self.expect(")")?;
        Ok((columns, has_period))
    }

    /// Parses an exclusion constraint after EXCLUDE.
    fn exclusion(&mut self, name: Option<Ident>, table: &ObjectName) -> Result<Constraint> {
        let method = if self.eat_word("using")? { Some(self.ident_if(|_| true)?) } else { None };
        let parts = self.parenthesized(|p| {
            let item = p.index_item()?;
            p.expect_word("with")?;
            let (position, symbol) = (p.token.start, p.operator()?.symbol);
            let Some(conflict) = ExclusionOp::from_symbol(&symbol) else {
                let what = format!("operator {symbol} in an exclusion constraint");
                return Err(SqlError::unsupported(what).at(position));
            };
            Ok((item, conflict))
        })?;
        let (columns, conflicts) = parts.into_iter().unzip();
        let included =
            if self.eat_word("include")? { self.parenthesized(Parser::index_item)? } else { Vec::new() };
        let options = self.storage_options()?;
        let tablespace = self.index_tablespace()?;
        let mut filter = None;
        if self.eat_word("where")? {
            self.expect("(")?;
            filter = Some(self.expr()?);
            self.expect(")")?;
        }
        let attributes = self.constraint_attributes(false)?;
        let marks = [
            (attributes.not_valid, "NOT VALID"),
            (attributes.no_inherit, "NO INHERIT"),
            (attributes.is_unenforced(), "NOT ENFORCED"),
        ];
        attributes.reject("EXCLUDE", &marks)?;
        let index = CreateIndex {
            tablespace,
            name,
            table: table.clone(),
            unique: false,
            if_not_exists: false,
            concurrently: false,
            method,
            columns,
            included,
            nulls_not_distinct: false,
            options,
            filter,
        };
        let (deferrable, deferred) = (attributes.is_deferrable(), attributes.deferred == Some(true));
        Ok(Constraint::Exclusion(Box::new(ExclusionConstraint { index, conflicts, deferrable, deferred })))
    }

    /// Parses a REFERENCES clause.
    fn references(
        &mut self,
        name: Option<Ident>,
        (columns, is_temporal): (Vec<Ident>, bool),
        is_column_constraint: bool,
        position: usize,
    ) -> Result<Constraint> {
        self.expect_word("references")?;
        let table = self.object_name()?;
        let (referenced, has_period) =
            if self.is("(") { self.foreign_key_columns()? } else { (Vec::new(), is_temporal) };
        if has_period != is_temporal {
            let (with, without) =
                if is_temporal { ("referencing", "referenced") } else { ("referenced", "referencing") };
            let message = format!("foreign key uses PERIOD on the {with} table but not the {without} table");
            return Err(SqlError::new(SqlState(*b"42830"), message));
        }
        let mut full = false;
        let at = self.token.start;
        if self.eat_word("match")? {
            full = self.eat_word("full")?;
            if self.is_word("partial") {
                let message = "MATCH PARTIAL not yet implemented";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(at));
            }
            if !full {
                self.expect_word("simple")?;
            }
        }
        let (mut on_update, mut on_delete, mut set_columns) = (None, None, Vec::new());
        loop {
            let at = self.token.start;
            if on_update.is_none() && self.eat_words(&["on", "update"])? {
                let (action, columns) = self.referential_action()?;
                if !columns.is_empty() {
                    let action = if action == ReferentialAction::SetNull { "NULL" } else { "DEFAULT" };
                    let message =
                        format!("a column list with SET {action} is only supported for ON DELETE actions");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(at));
                }
                on_update = Some(action);
            } else if on_delete.is_none() && self.eat_words(&["on", "delete"])? {
                let (action, columns) = self.referential_action()?;
                (on_delete, set_columns) = (Some(action), columns);
            } else {
                break;
            }
        }
        let attributes = self.constraint_attributes(is_column_constraint)?;
        attributes.reject("FOREIGN KEY", &[(attributes.no_inherit, "NO INHERIT")])?;
        Ok(Constraint::ForeignKey(ForeignKey {
            name,
            columns,
            table,
            referenced,
            is_temporal,
            full,
            on_update: on_update.unwrap_or_default(),
            on_delete: on_delete.unwrap_or_default(),
            set_columns,
            deferrable: attributes.is_deferrable(),
            deferred: attributes.deferred == Some(true),
            not_valid: attributes.not_valid,
            not_enforced: attributes.is_unenforced(),
            position,
        }))
    }

    fn referential_action(&mut self) -> Result<(ReferentialAction, Vec<Ident>)> {
        let action = if self.eat_words(&["no", "action"])? {
            ReferentialAction::NoAction
        } else if self.eat_word("restrict")? {
            ReferentialAction::Restrict
        } else if self.eat_word("cascade")? {
            ReferentialAction::Cascade
        } else {
            self.expect_word("set")?;
            let action = if self.eat_word("null")? {
                ReferentialAction::SetNull
            } else {
                self.expect_word("default")?;
                ReferentialAction::SetDefault
            };
            let columns = if self.is("(") { self.parenthesized(Parser::ident)? } else { Vec::new() };
            return Ok((action, columns));
        };
        Ok((action, Vec::new()))
    }

    /// Parses the rest of ALTER CONSTRAINT.
    pub(super) fn alter_constraint(&mut self) -> Result<AlterAction> {
        let name = self.ident()?;
        let attributes = self.constraint_attributes(false)?;
        if attributes.no_inherit || self.eat_word("inherit")? {
            if attributes.deferrable.or(attributes.deferred).or(attributes.enforced).is_none()
                && !attributes.not_valid
            {
                return Ok(AlterAction::SetConstraintInheritance { name, no_inherit: attributes.no_inherit });
            }
            return Err(
                SqlError::unsupported("INHERIT together with other constraint attributes").at(name.position)
            );
        }
        if attributes.not_valid {
            let message = "constraints cannot be altered to be NOT VALID";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(attributes.position));
        }
        let deferral = (attributes.deferrable.is_some() || attributes.deferred.is_some())
            .then(|| (attributes.is_deferrable(), attributes.deferred == Some(true)));
        Ok(AlterAction::AlterConstraint {
            name,
            change: ForeignKeyChange { deferral, enforced: attributes.enforced },
        })
    }

    fn constraint_attributes(&mut self, is_column_constraint: bool) -> Result<ConstraintAttributes> {
        let mut found = ConstraintAttributes { position: self.token.start, ..Default::default() };
        loop {
            let position = self.token.start;
            let syntax_error =
                |message: &'static str| Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            let previous = if self.eat_word("deferrable")? {
                found.deferrable.replace(true)
            } else if self.eat_words(&["not", "deferrable"])? {
                found.deferrable.replace(false)
            } else if self.eat_word("enforced")? {
                found.enforced.replace(true)
            } else if self.eat_words(&["not", "enforced"])? {
                found.enforced.replace(false)
            } else if self.eat_words(&["initially", "deferred"])? {
                found.deferred.replace(true)
            } else if self.eat_words(&["initially", "immediate"])? {
                found.deferred.replace(false)
            } else if self.is_word("not") && self.peek_is_word(1, "valid")? {
                self.advance()?;
                if is_column_constraint {
                    return Err(self.unexpected());
                }
                self.advance()?;
                found.not_valid = true;
                None
            } else if self.eat_words(&["no", "inherit"])? {
                found.no_inherit = true;
                None
            } else {
                return Ok(found);
            };
            if previous.is_some() {
                return syntax_error("conflicting constraint properties");
            }
            if found.deferrable == Some(false) && found.deferred == Some(true) {
                return syntax_error("constraint declared INITIALLY DEFERRED must be DEFERRABLE");
            }
        }
    }
}
