//! CREATE, ALTER and DROP of operators.

use std::sync::Arc;

use super::Ddl;
use super::routine::DUPLICATE_FUNCTION;
use crate::ast::{
    AlterOperator, CreateOperator, DropOperator, ObjectName, OperatorChange, OperatorName, OperatorSignature,
};
use crate::bind::{INVALID_DEFINITION, warnings_of_operator};
use crate::catalog::dependency::ObjectRef;
use crate::catalog::operator::with_operands;
use crate::catalog::{RelationKind, TableDesc, oids};
use crate::func::lookup_operator;
use crate::role::denied;
use crate::types::{Oid, TypeKind};
use crate::{Result, SqlError, SqlState};

/// What a statement means by an operator's name.
enum Found {
    BuiltIn,
    Defined(Arc<TableDesc>),
}

impl Ddl<'_> {
    /// CREATE OPERATOR.
    pub async fn create_operator(&mut self, create: &CreateOperator) -> Result<()> {
        self.notices.extend(warnings_of_operator(create));
        let new = self.bind(|binder| binder.new_operator(create))?;
        let OperatorName { schema, symbol } = create.name.clone();
        let place = ObjectName { schema, name: symbol.clone(), position: 0, only: false };
        let schema = self.creation_schema(&place).map_err(|mut error| {
            error.fields_mut().position = None;
            error
        })?;
        let mut operator = new.operator;
        let operands = operator.operands();
        let reversed: Vec<TypeKind> = operands.iter().rev().copied().collect();
        if let Some(name) = &new.commutator {
            operator.commutator = Some((self.schema_of_other(name, &reversed, schema)?, name.symbol.clone()));
        }
        if let Some(name) = &new.negator {
            let other = (self.schema_of_other(name, &operands, schema)?, name.symbol.clone());
            if other == (schema, symbol.clone()) {
                let message = "operator cannot be its own negator or sort operator";
                return Err(SqlError::new(INVALID_DEFINITION, message));
            }
            operator.negator = Some(other);
        }
        self.free_operator(schema, &symbol, &operands).await?;
        let desc = TableDesc {
            id: self.node.new_oid().await?,
            schema,
            name: symbol,
            kind: RelationKind::Operator,
            next_attnum: 1,
            operator: Some(operator),
            ..TableDesc::default()
        };
        self.may_use(&desc)?;
        self.put(desc).await?;
        Ok(())
    }

    /// Locks a symbol for an operator, which no other one of these operands may have.
    async fn free_operator(&mut self, schema: Oid, symbol: &str, operands: &[TypeKind]) -> Result<()> {
        self.lock_name(schema, symbol).await?;
        let catalog = self.catalog();
        match with_operands(catalog.find_operators(schema, symbol), operands) {
            None => Ok(()),
            Some(_) => Err(SqlError::new(DUPLICATE_FUNCTION, format!("operator {symbol} already exists"))),
        }
    }

    /// Where an operator lies that another one is to name, or would lie: it may be made later.
    fn schema_of_other(&self, name: &OperatorName, operands: &[TypeKind], own: Oid) -> Result<Oid> {
        match (self.find_operator(name, operands), &name.schema) {
            (Some(Found::BuiltIn), _) => Ok(oids::PG_CATALOG),
            (Some(Found::Defined(other)), _) => Ok(other.schema),
            (None, Some(schema)) => self.schema_for(schema),
            (None, None) => Ok(own),
        }
    }

    fn find_operator(&self, name: &OperatorName, operands: &[TypeKind]) -> Option<Found> {
        let is_builtin = name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        if is_builtin && lookup_operator(&name.symbol).iter().any(|operator| operator.args == operands) {
            return Some(Found::BuiltIn);
        }
        let catalog = self.catalog();
        let in_schema =
            |schema| with_operands(catalog.find_operators(schema, &name.symbol), operands).cloned();
        self.names().search(name.schema.as_deref(), in_schema).map(Found::Defined)
    }

    /// The user's operator that a statement names; `verb`: what it would do to it.
    pub(super) fn named_operator(&self, signature: &OperatorSignature, verb: &str) -> Result<Arc<TableDesc>> {
        let operands = self.bind(|binder| binder.operands(signature))?;
        let OperatorName { schema, symbol } = &signature.name;
        self.may_look_in(signature.name.schema.as_deref())?;
        match self.find_operator(&signature.name, &operands) {
            Some(Found::Defined(found)) => Ok(found),
            Some(Found::BuiltIn) if verb == "drop" => {
                let mut types: Vec<String> =
                    operands.iter().map(|kind| self.eval.text.type_name(*kind)).collect();
                if types.len() == 1 {
                    types.insert(0, "NONE".into());
                }
                let message = format!(
                    "cannot drop operator {symbol}({}) because it is required by the database system",
                    types.join(",")
                );
                Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message))
            }
            Some(Found::BuiltIn) if !self.acting.current.is_superuser => {
                Err(denied(format!("must be owner of operator {symbol}")))
            }
            Some(Found::BuiltIn) => Err(SqlError::unsupported(format!("{verb} of a built-in operator"))),
            None => {
                let name =
                    schema.as_ref().map_or_else(|| symbol.clone(), |schema| format!("{schema}.{symbol}"));
                let types: Vec<String> =
                    operands.iter().map(|kind| self.eval.text.type_name(*kind)).collect();
                let shown = match types.as_slice() {
                    [left, right] => format!("{left} {name} {right}"),
                    _ => format!("{name} {}", types.join(" ")),
                };
                Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("operator does not exist: {shown}")))
            }
        }
    }

    /// ALTER OPERATOR.
    pub async fn alter_operator(&mut self, alter: &AlterOperator) -> Result<()> {
        let found = self.named_operator(&alter.operator, "ALTER")?;
        let Some(found) = self.lock_own(found.id).await? else {
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, "operator does not exist"));
        };
        let mut changed = (*found).clone();
        let operator = changed.operator.as_mut().expect("it is one");
        match &alter.change {
            OperatorChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            OperatorChange::SetSchema(to) => {
                let schema = self.schema_to(found.schema, to)?;
                if schema == found.schema {
                    return Ok(());
                }
                let operands = operator.operands();
                self.free_operator(schema, &found.name, &operands).await?;
                changed.schema = schema;
            }
            OperatorChange::Set(attributes) => {
                self.bind(|binder| binder.change_operator(operator, attributes))?;
            }
        }
        self.put(changed).await?;
        Ok(())
    }

    /// DROP OPERATOR.
    pub async fn drop_operators(&mut self, drop: &DropOperator) -> Result<()> {
        let mut roots = Vec::new();
        for signature in &drop.operators {
            self.may_look_in(signature.name.schema.as_deref())?;
            let found = match self.named_operator(signature, "drop") {
                Err(error) if drop.if_exists && error.state() != SqlState::DEPENDENT_OBJECTS => {
                    let symbol = &signature.name.symbol;
                    let message = match error.state() {
                        SqlState::UNDEFINED_FUNCTION => format!("operator {symbol} does not exist, skipping"),
                        _ => format!("{}, skipping", error.message()),
                    };
                    self.notice(SqlState::SUCCESS, message);
                    continue;
                }
                found => found?,
            };
            self.may_drop(&found)?;
            roots.push(ObjectRef::whole(found.id));
        }
        self.drop_objects(&roots, drop.cascade).await
    }
}
