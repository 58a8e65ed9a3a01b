//! CREATE OPERATOR, ALTER OPERATOR and DROP OPERATOR.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::dependency::ObjectRef;
use cairn_sql_catalog::descriptor::operator::find_by_operands;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::{Descriptor, DescriptorKind, ObjectHeader, OperatorDesc, oids};
use cairn_sql_expr::func::lookup_operator;
use cairn_sql_parser::ast::{
    AlterOperator, CreateOperator, DropOperator, ObjectName, OperatorChange, OperatorName, OperatorSignature,
};
use cairn_sql_planner::bind::{INVALID_DEFINITION, operator_warnings};
use cairn_sql_types::{Oid, Result, SqlError, SqlState, Type};

use crate::Ddl;
use crate::routine::DUPLICATE_FUNCTION;

/// The result of looking up an operator by name and operand types.
enum OperatorLookup {
    BuiltIn,
    Defined(Arc<OperatorDesc>),
}

impl Ddl<'_> {
    /// Executes CREATE OPERATOR.
    #[boxed]
    pub async fn create_operator(&mut self, create: &CreateOperator) -> Result<()> {
        self.notices.extend(operator_warnings(create));
        let new = self.bind(|binder| binder.bind_create_operator(create))?;
        let OperatorName { schema, symbol } = create.name.clone();
        let object_name = ObjectName { schema, name: symbol.clone(), position: 0, only: false };
        let schema = self.creation_schema(&object_name).map_err(|mut error| {
            error.fields_mut().position = None;
            error
        })?;
        let mut operator = new.operator;
        let operands = operator.operands();
        let reversed: Vec<Type> = operands.iter().rev().copied().collect();
        if let Some(name) = &new.commutator {
            operator.commutator =
                Some((self.linked_operator_schema(name, &reversed, schema)?, name.symbol.clone()));
        }
        if let Some(name) = &new.negator {
            let other = (self.linked_operator_schema(name, &operands, schema)?, name.symbol.clone());
            if other == (schema, symbol.clone()) {
                let message = "operator cannot be its own negator";
                return Err(SqlError::new(INVALID_DEFINITION, message));
            }
            operator.negator = Some(other);
        }
        self.claim_operator_name(schema, &symbol, &operands).await?;
        let header = ObjectHeader::new(DescriptorKind::Operator, self.node.new_oid().await?, schema, &symbol);
        let desc = Descriptor::from(OperatorDesc { header, definition: operator });
        self.check_dependency_privileges(&desc)?;
        self.put_object(desc).await
    }

    /// Locks an operator symbol in a schema. Fails if an operator with these operand types already
    /// has it.
    pub(crate) async fn claim_operator_name(
        &mut self,
        schema: Oid,
        symbol: &str,
        operands: &[Type],
    ) -> Result<()> {
        self.lock_name(schema, symbol).await?;
        let catalog = self.catalog();
        match find_by_operands(catalog.find_operators(schema, symbol), operands) {
            None => Ok(()),
            Some(_) => Err(SqlError::new(DUPLICATE_FUNCTION, format!("operator {symbol} already exists"))),
        }
    }

    /// Returns the schema of a commutator or negator. If it does not exist yet, returns the schema
    /// in which it is expected to be created.
    fn linked_operator_schema(
        &self,
        name: &OperatorName,
        operands: &[Type],
        default_schema: Oid,
    ) -> Result<Oid> {
        match (self.find_operator(name, operands), &name.schema) {
            (Some(OperatorLookup::BuiltIn), _) => Ok(oids::PG_CATALOG),
            (Some(OperatorLookup::Defined(other)), _) => Ok(other.schema),
            (None, Some(schema)) => self.resolve_target_schema(schema),
            (None, None) => Ok(default_schema),
        }
    }

    fn find_operator(&self, name: &OperatorName, operands: &[Type]) -> Option<OperatorLookup> {
        let is_builtin = name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog");
        let mut builtins = lookup_operator(&name.symbol)
            .iter()
            .filter(|operator| operator.extension.is_none())
            .map(|operator| operator.args.iter());
        if is_builtin && builtins.any(|args| args.map(|kind| Type::new(*kind)).eq(operands.iter().copied())) {
            return Some(OperatorLookup::BuiltIn);
        }
        let catalog = self.catalog();
        let in_schema =
            |schema| find_by_operands(catalog.find_operators(schema, &name.symbol), operands).cloned();
        self.catalog_view().search(name.schema.as_deref(), in_schema).map(OperatorLookup::Defined)
    }

    /// Resolves the user-defined operator that a statement names. `verb` selects the error for a
    /// built-in operator.
    pub(crate) fn resolve_operator(
        &self,
        signature: &OperatorSignature,
        verb: &str,
    ) -> Result<Arc<OperatorDesc>> {
        let operands = self.bind(|binder| binder.operand_types(signature))?;
        let OperatorName { schema, symbol } = &signature.name;
        self.check_schema_usage(signature.name.schema.as_deref())?;
        match self.find_operator(&signature.name, &operands) {
            Some(OperatorLookup::Defined(found)) => Ok(found),
            Some(OperatorLookup::BuiltIn) if verb == "drop" => {
                let mut types: Vec<String> =
                    operands.iter().map(|ty| self.eval.text.type_name(*ty)).collect();
                if types.len() == 1 {
                    types.insert(0, "NONE".into());
                }
                let message = format!(
                    "cannot drop operator {symbol}({}) because it is required by the database system",
                    types.join(",")
                );
                Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message))
            }
            Some(OperatorLookup::BuiltIn) if !self.acting.current.is_superuser => {
                Err(permission_denied(format!("must be owner of operator {symbol}")))
            }
            Some(OperatorLookup::BuiltIn) => {
                Err(SqlError::unsupported(format!("{verb} of a built-in operator")))
            }
            None => {
                let name =
                    schema.as_ref().map_or_else(|| symbol.clone(), |schema| format!("{schema}.{symbol}"));
                let types: Vec<String> = operands.iter().map(|ty| self.eval.text.type_name(*ty)).collect();
                let description = match types.as_slice() {
                    [left, right] => format!("{left} {name} {right}"),
                    _ => format!("{name} {}", types.join(" ")),
                };
                Err(SqlError::new(
                    SqlState::UNDEFINED_FUNCTION,
                    format!("operator does not exist: {description}"),
                ))
            }
        }
    }

    /// Executes ALTER OPERATOR.
    #[boxed]
    pub async fn alter_operator(&mut self, alter: &AlterOperator) -> Result<()> {
        let found = self.resolve_operator(&alter.operator, "ALTER")?;
        let Some(found) = self.lock_owned_as(found.id, Descriptor::as_operator).await? else {
            return Err(SqlError::new(SqlState::UNDEFINED_FUNCTION, "operator does not exist"));
        };
        let mut changed = (*found).clone();
        let operator = &mut changed.definition;
        match &alter.change {
            OperatorChange::OwnerTo(role) => return self.set_owner(&found, role).await,
            OperatorChange::SetSchema(to) => {
                let schema = self.resolve_new_schema(found.schema, to)?;
                if schema == found.schema {
                    return Ok(());
                }
                let operands = operator.operands();
                self.claim_operator_name(schema, &found.name, &operands).await?;
                changed.schema = schema;
            }
            OperatorChange::Set(attributes) => {
                self.bind(|binder| binder.alter_operator(operator, attributes))?;
            }
        }
        self.put_object(changed).await
    }

    /// Executes DROP OPERATOR.
    #[boxed]
    pub async fn drop_operators(&mut self, drop: &DropOperator) -> Result<()> {
        let mut roots = Vec::new();
        for signature in &drop.operators {
            self.check_schema_usage(signature.name.schema.as_deref())?;
            let found = match self.resolve_operator(signature, "drop") {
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
            self.check_drop_privilege(&found)?;
            roots.push(ObjectRef::whole(found.id));
        }
        self.drop_objects(&roots, drop.cascade).await
    }
}
