//! Parses CREATE, ALTER and DROP of aggregates, operators and casts.

use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::keyword;

use super::Parser;
use super::lex::TokenKind;
use crate::ast::{
    AggregateArgs, AlterOperator, ArgMode, CastContext, CastMethodSpec, CreateAggregate, CreateCast,
    CreateOperator, DefElem, DefElemValue, DropCast, DropOperator, OperatorChange, OperatorName,
    OperatorSignature, RoutineName, RoutineType, Statement, TypeName,
};

impl Parser<'_> {
    /// Parses a definition list: `(name = value, ...)`.
    pub(super) fn definition(&mut self) -> Result<Vec<DefElem>> {
        self.parenthesized(|p| {
            let name = p.label()?;
            let value = if p.eat("=")? { Some(p.def_elem_value()?) } else { None };
            Ok(DefElem { name, value })
        })
    }

    fn def_elem_value(&mut self) -> Result<DefElemValue> {
        if self.at_string() {
            return self.string().map(DefElemValue::Text);
        }
        if self.is("-") || matches!(self.token.kind, TokenKind::Integer | TokenKind::Numeric) {
            let sign = if self.eat("-")? { "-" } else { "" };
            if !matches!(self.token.kind, TokenKind::Integer | TokenKind::Numeric) {
                return Err(self.unexpected());
            }
            let text = format!("{sign}{}", self.decimal_text()?);
            self.advance()?;
            return Ok(DefElemValue::Text(text));
        }
        if self.token.kind == TokenKind::Operator || self.is_word("operator") && self.peek_is(1, "(")? {
            return self.operator().map(DefElemValue::Operator);
        }
        if self.eat_word("setof")? {
            return self.type_name().map(DefElemValue::SetOf);
        }
        let (start, before) = (self.token, self.previous_end);
        if let Ok(name) = self.type_name() {
            return Ok(DefElemValue::Name(name));
        }
        // Not a type name, so it is a keyword or a function with argument types. The argument types
        // are redundant and are discarded.
        self.rewind(start, before);
        let name = self.label()?;
        let name = self.object_name_after(name)?;
        if self.is("(") {
            self.parenthesized(Parser::type_name)?;
        }
        let (schema, position) = (name.schema, name.position);
        let name = TypeName { schema, name: name.name, modifiers: Vec::new(), array: false, position };
        Ok(DefElemValue::Name(name))
    }

    /// Parses CREATE AGGREGATE, starting at AGGREGATE.
    pub(super) fn create_aggregate(&mut self, replace: bool) -> Result<Statement> {
        self.advance()?;
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        let is_old_syntax = self.is("(") && self.peek_is(2, "=")?;
        let args = if is_old_syntax { None } else { Some(self.aggregate_args()?) };
        let attributes = self.definition()?;
        Ok(Statement::CreateAggregate(Box::new(CreateAggregate { name, replace, args, attributes })))
    }

    /// Parses the argument list of an aggregate, or `(*)`.
    fn aggregate_args(&mut self) -> Result<AggregateArgs> {
        self.expect("(")?;
        let mut found = AggregateArgs::default();
        if self.eat("*")? {
            self.expect(")")?;
            return Ok(found);
        }
        if !self.is_word("order") {
            found.args = self.comma_separated(Parser::routine_arg)?;
        }
        let position = self.token.start;
        if self.eat_words(&["order", "by"])? {
            found.direct = Some(found.args.len());
            let aggregated = self.comma_separated(Parser::routine_arg)?;
            // A VARIADIC direct argument also covers the aggregated arguments, so it is listed only
            // once.
            match found.args.last().filter(|last| last.mode == ArgMode::Variadic) {
                None => found.args.extend(aggregated),
                Some(last) if is_matching_variadic(&aggregated, &last.ty) => {}
                Some(_) => {
                    let message = "an ordered-set aggregate with a VARIADIC direct argument must have one VARIADIC \
                                   aggregated argument of the same data type";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(position));
                }
            }
        }
        self.expect(")")?;
        Ok(found)
    }

    /// Parses an aggregate's signature in DROP and ALTER.
    pub(super) fn aggregate_name(&mut self) -> Result<RoutineName> {
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        let args = self.aggregate_args()?.args.into_iter().map(|arg| match arg.ty {
            RoutineType::Named(ty) => Ok((arg.mode, ty)),
            RoutineType::OfColumn(table, _) => {
                Err(SqlError::unsupported("%TYPE in an aggregate signature").at(table.position))
            }
        });
        Ok(RoutineName { name, args: Some(args.collect::<Result<_>>()?) })
    }

    /// Parses an optionally qualified operator, such as `schema.+`.
    fn operator_name(&mut self) -> Result<OperatorName> {
        let schema = if self.token.kind == TokenKind::Operator { None } else { Some(self.ident()?.name) };
        if schema.is_some() {
            self.expect(".")?;
        }
        if self.token.kind != TokenKind::Operator {
            return Err(self.unexpected());
        }
        let symbol = if self.is("!=") { "<>" } else { self.text() }.to_owned();
        self.advance()?;
        Ok(OperatorName { schema, symbol })
    }

    /// Rejects OPERATOR CLASS and OPERATOR FAMILY. If a dot follows, the word is a schema name
    /// instead.
    fn reject_operator_class(&mut self) -> Result<()> {
        if self.is_any(&["class", "family"]) && !self.peek_is(1, ".")? {
            let what = format!("an operator {}", self.text().to_ascii_lowercase());
            return Err(SqlError::unsupported(what).at(self.token.start));
        }
        Ok(())
    }

    /// Parses the rest of CREATE OPERATOR.
    pub(super) fn create_operator(&mut self) -> Result<Statement> {
        self.reject_operator_class()?;
        let name = self.operator_name()?;
        let attributes = self.definition()?;
        Ok(Statement::CreateOperator(Box::new(CreateOperator { name, attributes })))
    }

    /// Parses an operator signature, such as `+(integer, integer)`.
    pub(super) fn operator_signature(&mut self) -> Result<OperatorSignature> {
        let name = self.operator_name()?;
        self.expect("(")?;
        let operand = |p: &mut Self| if p.eat_word("none")? { Ok(None) } else { p.type_name().map(Some) };
        let left = operand(self)?;
        let position = self.token.start;
        if self.is(")") {
            let message = "missing argument";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message)
                .hint("Use NONE to denote the missing argument of a unary operator.")
                .at(position));
        }
        self.expect(",")?;
        let right = operand(self)?;
        self.expect(")")?;
        let Some(right) = right else {
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, "postfix operators are not supported"));
        };
        Ok(OperatorSignature { name, left, right })
    }

    /// Parses the rest of ALTER OPERATOR.
    pub(super) fn alter_operator(&mut self) -> Result<Statement> {
        self.reject_operator_class()?;
        let operator = self.operator_signature()?;
        let change = if self.eat_words(&["owner", "to"])? {
            OperatorChange::OwnerTo(self.role_name()?)
        } else if self.eat_words(&["set", "schema"])? {
            OperatorChange::SetSchema(self.ident()?)
        } else {
            self.expect_word("set")?;
            OperatorChange::Set(self.definition()?)
        };
        Ok(Statement::AlterOperator(Box::new(AlterOperator { operator, change })))
    }

    /// Parses the rest of DROP OPERATOR.
    pub(super) fn drop_operator(&mut self) -> Result<Statement> {
        self.reject_operator_class()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let operators = self.comma_separated(Parser::operator_signature)?;
        let cascade = self.cascade()?;
        Ok(Statement::DropOperator(Box::new(DropOperator { operators, if_exists, cascade })))
    }

    /// Parses `(source AS target)`.
    pub(super) fn cast_types(&mut self) -> Result<(TypeName, TypeName)> {
        self.expect("(")?;
        let from = self.type_name()?;
        self.expect_word("as")?;
        let to = self.type_name()?;
        self.expect(")")?;
        Ok((from, to))
    }

    /// Parses the rest of CREATE CAST.
    pub(super) fn create_cast(&mut self) -> Result<Statement> {
        let (from, to) = self.cast_types()?;
        let method = if self.eat_words(&["without", "function"])? {
            CastMethodSpec::Binary
        } else if self.eat_words(&["with", "inout"])? {
            CastMethodSpec::InOut
        } else {
            self.expect_words(&["with", "function"])?;
            CastMethodSpec::Function(self.routine_name()?)
        };
        let context = if self.eat_words(&["as", "implicit"])? {
            CastContext::Implicit
        } else if self.eat_words(&["as", "assignment"])? {
            CastContext::Assignment
        } else {
            CastContext::Explicit
        };
        Ok(Statement::CreateCast(Box::new(CreateCast { from, to, method, context })))
    }

    /// Parses the rest of DROP CAST.
    pub(super) fn drop_cast(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let (from, to) = self.cast_types()?;
        let cascade = self.cascade()?;
        Ok(Statement::DropCast(Box::new(DropCast { from, to, if_exists, cascade })))
    }
}

/// Returns true if the aggregated arguments are a single VARIADIC argument of type `ty`.
fn is_matching_variadic(aggregated: &[crate::ast::RoutineArg], ty: &RoutineType) -> bool {
    match (aggregated, ty) {
        ([arg], RoutineType::Named(other)) => {
            arg.mode == ArgMode::Variadic
                && matches!(&arg.ty, RoutineType::Named(ty) if (&ty.schema, &ty.name, ty.array) == (&other.schema, &other.name, other.array))
        }
        _ => false,
    }
}
