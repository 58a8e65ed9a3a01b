//! CREATE, ALTER and DROP of aggregates, operators and casts.

use super::Parser;
use super::lex::Kind;
use crate::ast::{
    AggregateArgs, AlterOperator, ArgMode, Attribute, AttributeValue, CastBy, CastContext, CreateAggregate,
    CreateCast, CreateOperator, DropCast, DropOperator, OperatorChange, OperatorName, OperatorSignature,
    RoutineName, RoutineType, Statement, TypeName,
};
use crate::error::{Result, SqlError, SqlState};
use crate::types::keyword;

impl Parser<'_> {
    /// `(name = value, …)`
    fn definition(&mut self) -> Result<Vec<Attribute>> {
        self.parenthesized(|p| {
            let name = p.label()?;
            let value = if p.eat("=")? { Some(p.attribute_value()?) } else { None };
            Ok(Attribute { name, value })
        })
    }

    fn attribute_value(&mut self) -> Result<AttributeValue> {
        if self.at_string() {
            return self.string().map(AttributeValue::Text);
        }
        if self.is("-") || matches!(self.token.kind, Kind::Integer | Kind::Numeric) {
            let sign = if self.eat("-")? { "-" } else { "" };
            if !matches!(self.token.kind, Kind::Integer | Kind::Numeric) {
                return Err(self.unexpected());
            }
            let text = format!("{sign}{}", self.text());
            self.advance()?;
            return Ok(AttributeValue::Text(text));
        }
        if self.token.kind == Kind::Operator || self.is_word("operator") && self.peek_is(1, "(")? {
            return self.operator().map(AttributeValue::Operator);
        }
        if self.eat_word("setof")? {
            return self.type_name().map(AttributeValue::SetOf);
        }
        let (start, before) = (self.token, self.previous_end);
        if let Ok(name) = self.type_name() {
            return Ok(AttributeValue::Name(name));
        }
        // A word of the grammar, or a function with the types of its arguments, which are known without that.
        self.rewind(start, before);
        let name = self.label()?;
        let name = self.object_name_after(name)?;
        if self.is("(") {
            self.parenthesized(Parser::type_name)?;
        }
        let (schema, position) = (name.schema, name.position);
        let name = TypeName { schema, name: name.name, modifiers: Vec::new(), array: false, position };
        Ok(AttributeValue::Name(name))
    }

    /// CREATE AGGREGATE, from that word on.
    pub(super) fn create_aggregate(&mut self, replace: bool) -> Result<Statement> {
        self.advance()?;
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        let says_type = self.is("(") && self.peek_is(2, "=")?;
        let args = if says_type { None } else { Some(self.aggregate_args()?) };
        let attributes = self.definition()?;
        Ok(Statement::CreateAggregate(Box::new(CreateAggregate { name, replace, args, attributes })))
    }

    /// `(*)`, or the arguments of an aggregate.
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
            let sorted = self.comma_separated(Parser::routine_arg)?;
            // One that takes any number stands for those on both sides.
            match found.args.last().filter(|last| last.mode == ArgMode::Variadic) {
                None => found.args.extend(sorted),
                Some(last) if same_type(&sorted, &last.ty) => {}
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

    /// An aggregate as DROP and ALTER name it.
    pub(super) fn aggregate_name(&mut self) -> Result<RoutineName> {
        let name = self.ident_if(keyword::is_function_name)?;
        let name = self.object_name_after(name)?;
        let args = self.aggregate_args()?.args.into_iter().map(|arg| match arg.ty {
            RoutineType::Named(ty) => Ok((arg.mode, ty)),
            RoutineType::OfColumn(table, _) => Err(SqlError::unsupported("%TYPE here").at(table.position)),
        });
        Ok(RoutineName { name, args: Some(args.collect::<Result<_>>()?) })
    }

    /// `schema.+`
    fn operator_name(&mut self) -> Result<OperatorName> {
        let schema = if self.token.kind == Kind::Operator { None } else { Some(self.ident()?.name) };
        if schema.is_some() {
            self.expect(".")?;
        }
        if self.token.kind != Kind::Operator {
            return Err(self.unexpected());
        }
        let symbol = if self.is("!=") { "<>" } else { self.text() }.to_owned();
        self.advance()?;
        Ok(OperatorName { schema, symbol })
    }

    /// Whether CLASS or FAMILY follows OPERATOR, rather than an operator of a schema that is called so.
    fn refuse_classes(&mut self) -> Result<()> {
        if self.is_any(&["class", "family"]) && !self.peek_is(1, ".")? {
            let what = format!("an operator {}", self.text().to_ascii_lowercase());
            return Err(SqlError::unsupported(what).at(self.token.start));
        }
        Ok(())
    }

    /// CREATE OPERATOR, behind these words.
    pub(super) fn create_operator(&mut self) -> Result<Statement> {
        self.refuse_classes()?;
        let name = self.operator_name()?;
        let attributes = self.definition()?;
        Ok(Statement::CreateOperator(Box::new(CreateOperator { name, attributes })))
    }

    /// `+(integer, integer)`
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

    /// ALTER OPERATOR, behind these words.
    pub(super) fn alter_operator(&mut self) -> Result<Statement> {
        self.refuse_classes()?;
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

    /// DROP OPERATOR, behind these words.
    pub(super) fn drop_operator(&mut self) -> Result<Statement> {
        self.refuse_classes()?;
        let if_exists = self.eat_words(&["if", "exists"])?;
        let operators = self.comma_separated(Parser::operator_signature)?;
        let cascade = self.cascade()?;
        Ok(Statement::DropOperator(Box::new(DropOperator { operators, if_exists, cascade })))
    }

    /// `(integer AS text)`
    pub(super) fn cast_types(&mut self) -> Result<(TypeName, TypeName)> {
        self.expect("(")?;
        let from = self.type_name()?;
        self.expect_word("as")?;
        let to = self.type_name()?;
        self.expect(")")?;
        Ok((from, to))
    }

    /// CREATE CAST, behind these words.
    pub(super) fn create_cast(&mut self) -> Result<Statement> {
        let (from, to) = self.cast_types()?;
        let by = if self.eat_words(&["without", "function"])? {
            CastBy::Nothing
        } else if self.eat_words(&["with", "inout"])? {
            CastBy::Text
        } else {
            self.expect_words(&["with", "function"])?;
            CastBy::Function(self.routine_name()?)
        };
        let context = if self.eat_words(&["as", "implicit"])? {
            CastContext::Implicit
        } else if self.eat_words(&["as", "assignment"])? {
            CastContext::Assignment
        } else {
            CastContext::Explicit
        };
        Ok(Statement::CreateCast(Box::new(CreateCast { from, to, by, context })))
    }

    /// DROP CAST, behind these words.
    pub(super) fn drop_cast(&mut self) -> Result<Statement> {
        let if_exists = self.eat_words(&["if", "exists"])?;
        let (from, to) = self.cast_types()?;
        let cascade = self.cascade()?;
        Ok(Statement::DropCast(Box::new(DropCast { from, to, if_exists, cascade })))
    }
}

/// Whether the arguments behind ORDER BY are one that takes any number of values of a type.
fn same_type(sorted: &[crate::ast::RoutineArg], ty: &RoutineType) -> bool {
    match (sorted, ty) {
        ([one], RoutineType::Named(other)) => {
            one.mode == ArgMode::Variadic
                && matches!(&one.ty, RoutineType::Named(ty) if (&ty.schema, &ty.name, ty.array) == (&other.schema, &other.name, other.array))
        }
        _ => false,
    }
}
