//! Binds the SQL/JSON constructors and predicate, and the SQL/XML conversions, to builtin calls.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::constructor::{
    FROM_UTF8, IS_JSON, JSON_CONTAINER, JSON_SCALAR, JSON_UNIQUE, TO_UTF8,
};
use cairn_sql_expr::func::xml::{IS_DOCUMENT, XML_PARSE, XML_SERIALIZE};
use cairn_sql_expr::func::{Builtin, lookup_aggregate};
use cairn_sql_parser::ast::{
    CallForm, CallSyntax, CastContext, Expr, ExprKind, FunctionCall, JsonContainer, OutputType,
};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Category, Datum, Type, TypeKind};

use super::coerce::NO_POSITION;
use crate::bind::Binder;
use crate::bind::collation::with_collation;
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::AggregateCall;

pub(crate) fn flag(value: bool) -> Scalar {
    Scalar::constant(Datum::Bool(value), TypeKind::Bool)
}

/// Returns true for the types that can hold the text of a JSON value.
fn holds_json(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Json | TypeKind::Jsonb | TypeKind::Bytea) || kind.category() == Category::String
}

impl Binder<'_> {
    /// Binds a call that has keyword clauses.
    pub(crate) fn bind_call_syntax(&mut self, call: &FunctionCall, syntax: &CallSyntax) -> Result<Scalar> {
        let position = call.name.position;
        let json = match &syntax.form {
            CallForm::JsonQuery(query) => return self.bind_json_query(call, syntax, query),
            CallForm::JsonTable { .. } => {
                let message = "JSON_TABLE must be a FROM item of its own";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            }
            CallForm::IsJson { item, unique_keys } => {
                return self.bind_is_json(&call.args[0], item, *unique_keys);
            }
            CallForm::IsDocument => return self.bind_xml_call(&IS_DOCUMENT, "IS DOCUMENT", call, None),
            CallForm::XmlParse { document } => {
                return self.bind_xml_call(&XML_PARSE, "XMLPARSE", call, Some(*document));
            }
            CallForm::XmlSerialize { document } => return self.bind_xml_serialize(call, syntax, *document),
            CallForm::JsonContainer(container) if container.is_aggregate => self.bind_json_aggregate(call)?,
            CallForm::JsonContainer(container) => return self.bind_json_container(call, syntax, *container),
            CallForm::JsonArrayQuery => self.bind_json_array_query(call, syntax)?,
            CallForm::JsonScalar => {
                let value = self.bind_json_argument(call, syntax, 0)?;
                self.call_internal(&JSON_SCALAR, vec![value])?
            }
            CallForm::JsonParse { unique_keys } => {
                let value = self.bind_json_document(&call.args[0], TypeKind::Json)?;
                if *unique_keys { self.call_internal(&JSON_UNIQUE, vec![value])? } else { value }
            }
            CallForm::JsonSerialize => self.bind_json_document(&call.args[0], TypeKind::Json)?,
        };
        self.coerce_json_output(json, syntax, position)
    }

    /// Calls a builtin whose arguments already have the declared types.
    pub(crate) fn call_internal(&mut self, function: &'static Builtin, args: Vec<Scalar>) -> Result<Scalar> {
        self.build_call(function, args, function.result.into(), NO_POSITION)
    }

    /// Binds an argument that becomes a JSON value. With FORMAT JSON, it is parsed, not quoted.
    pub(crate) fn bind_json_argument(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        index: usize,
    ) -> Result<Scalar> {
        let arg = &call.args[index];
        let value = self.bind_expr(arg)?;
        let value = self.unknown_to_text(value, arg.position)?;
        if syntax.formatted.binary_search(&index).is_ok() {
            self.apply_json_format(value, arg.position)
        } else {
            Ok(value)
        }
    }

    fn apply_json_format(&mut self, value: Scalar, position: usize) -> Result<Scalar> {
        if value.ty().kind == TypeKind::Jsonb {
            return Ok(value);
        }
        let value = self.decode_json_bytes(value)?;
        self.coerce(value, TypeKind::Json.into(), CastContext::Explicit, position)
    }

    /// Binds an expression that holds JSON text, and converts it to `json` or `jsonb`.
    pub(crate) fn bind_json_document(&mut self, expr: &Expr, kind: TypeKind) -> Result<Scalar> {
        let value = match self.bind_expr(expr)? {
            param @ Scalar::Param { .. } => self.unknown_to_text(param, expr.position)?,
            value => value,
        };
        let value = self.decode_json_bytes(value)?;
        self.coerce(value, kind.into(), CastContext::Explicit, expr.position)
    }

    fn decode_json_bytes(&mut self, value: Scalar) -> Result<Scalar> {
        if value.ty().kind == TypeKind::Bytea {
            self.call_internal(&FROM_UTF8, vec![value])
        } else {
            Ok(value)
        }
    }

    /// Resolves a RETURNING clause to a type.
    pub(crate) fn resolve_output(&self, output: Option<&OutputType>, default: TypeKind) -> Result<Type> {
        let Some(output) = output else { return Ok(default.into()) };
        let ty = self.resolve_type(&output.ty)?;
        let unsupported = |message| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
        if matches!(ty.kind.element().unwrap_or(ty.kind).category(), Category::Pseudo | Category::Unknown) {
            return Err(unsupported("returning pseudo-types is not supported in SQL/JSON functions"));
        }
        if let Some(position) = output.format.filter(|_| !holds_json(ty.kind)) {
            return Err(unsupported("cannot use JSON format with non-string output types").at(position));
        }
        Ok(ty)
    }

    fn coerce_json_output(&mut self, json: Scalar, syntax: &CallSyntax, position: usize) -> Result<Scalar> {
        let (from, serializes) = (json.ty().kind, matches!(syntax.form, CallForm::JsonSerialize));
        let ty =
            self.resolve_output(syntax.returning.as_ref(), if serializes { TypeKind::Text } else { from })?;
        self.annotate(|notes| notes.cases.insert(position, ty));
        let value = if ty.kind == TypeKind::Bytea {
            let text = self.coerce(json, TypeKind::Text.into(), CastContext::Explicit, NO_POSITION)?;
            self.call_internal(&TO_UTF8, vec![text])?
        } else if serializes && ty.kind.category() != Category::String {
            let message =
                format!("cannot use type {} in RETURNING clause of JSON_SERIALIZE()", self.format_type(ty));
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                .hint("Try returning a string type or bytea."));
        } else {
            let value = self.coerce(json, ty.kind.into(), CastContext::Explicit, NO_POSITION)?;
            self.apply_modifier(value, ty.base(), false, NO_POSITION)?
        };
        self.check_output_domain(value, ty)
    }

    pub(crate) fn check_output_domain(&mut self, value: Scalar, ty: Type) -> Result<Scalar> {
        if ty.domain().is_none() {
            return Ok(value);
        }
        self.coerce_in_query(value, ty, CastContext::Assignment, NO_POSITION)
    }

    /// Returns the type that a constructor builds: `jsonb` if that is its RETURNING type or,
    /// without that clause, the type of an argument. Otherwise it builds `json`.
    fn constructed_kind(&self, syntax: &CallSyntax, args: &[(Scalar, usize)]) -> Result<TypeKind> {
        let has_jsonb = args.iter().any(|(arg, _)| arg.ty().kind == TypeKind::Jsonb);
        let ty = self.resolve_output(
            syntax.returning.as_ref(),
            if has_jsonb { TypeKind::Jsonb } else { TypeKind::Json },
        )?;
        Ok(if ty.kind == TypeKind::Jsonb { ty.kind } else { TypeKind::Json })
    }

    fn bind_json_container(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        container: JsonContainer,
    ) -> Result<Scalar> {
        let contents = self.bind_call_arguments(call)?;
        let kind = self.constructed_kind(syntax, &contents)?;
        let output = self.resolve_output(syntax.returning.as_ref(), kind)?;
        let types = contents.iter().map(|(arg, position)| (arg.ty(), *position));
        let collation = self.common_collation(types.chain([(output, NO_POSITION)]))?;
        let flags =
            [container.is_object, kind == TypeKind::Jsonb, container.absent_on_null, container.unique_keys];
        let args = flags.into_iter().map(flag).chain(contents.into_iter().map(|(arg, _)| arg));
        let json = self.build_call(&JSON_CONTAINER, args.collect(), kind.into(), NO_POSITION)?;
        Ok(with_collation(self.coerce_json_output(json, syntax, call.name.position)?, collation))
    }

    fn bind_json_aggregate(&mut self, call: &FunctionCall) -> Result<Scalar> {
        let position = call.name.position;
        match &call.over {
            Some(window) => self.bind_window_call(call, window, position),
            None => {
                self.at_aggregate_level(call.exprs(), |binder| binder.bind_aggregate_call(call, position))
            }
        }
    }

    /// Returns the name of the aggregate that implements a constructor over these arguments.
    pub(crate) fn json_aggregate_name(
        &self,
        syntax: &CallSyntax,
        args: &[(Scalar, usize)],
    ) -> Result<String> {
        let kind = self.constructed_kind(syntax, args)?.name();
        let CallForm::JsonContainer(container) = syntax.form else { return Ok(format!("{kind}_agg_strict")) };
        let object = if container.is_object { "_object" } else { "" };
        let unique = if container.unique_keys { "_unique" } else { "" };
        let strict = if container.absent_on_null { "_strict" } else { "" };
        Ok(format!("{kind}{object}_agg{unique}{strict}"))
    }

    fn bind_json_array_query(&mut self, call: &FunctionCall, syntax: &CallSyntax) -> Result<Scalar> {
        let ExprKind::Subquery(query) = &call.args[0].kind else {
            unreachable!("the parser supplies a subquery")
        };
        let position = call.name.position;
        let (input, slots) = self.bind_subquery(query)?;
        let mut value = Scalar::Column { index: 0, ty: self.single_column(&input, position)? };
        if !syntax.formatted.is_empty() {
            if !holds_json(value.ty().kind) {
                let message = "cannot use non-string types with explicit FORMAT JSON clause";
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position));
            }
            value = self.apply_json_format(value, position)?;
        }
        let function = lookup_aggregate(&self.json_aggregate_name(syntax, &[(value.clone(), position)])?)[0];
        let (ty, function) = (Type::new(function.result), AggregateFunction::BuiltIn(function));
        let calls = vec![AggregateCall {
            function,
            args: vec![value],
            distinct: false,
            order: Vec::new(),
            filter: None,
            ty,
        }];
        let op = Op::Aggregate { input: Box::new(input), keys: Vec::new(), calls, empty_sets: Vec::new() };
        let schema = vec![OutputColumn { name: call.name.name.clone(), ty, source: (0, 0) }];
        Ok(self.apply_subquery(Plan { op, schema }, slots, Subquery::Scalar, ty))
    }

    fn bind_is_json(&mut self, operand: &Expr, item: &str, unique_keys: bool) -> Result<Scalar> {
        let value = self.bind_expr(operand)?;
        let value = self.unknown_to_text(value, operand.position)?;
        if !holds_json(value.ty().kind) {
            let message =
                format!("cannot use type {} in IS JSON predicate", self.format_type(value.ty().kind));
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
        }
        let args = vec![
            self.decode_json_bytes(value)?,
            Scalar::constant(Datum::text(item), TypeKind::Text),
            flag(unique_keys),
        ];
        self.call_internal(&IS_JSON, args)
    }

    fn bind_xml_call(
        &mut self,
        function: &'static Builtin,
        construct: &str,
        call: &FunctionCall,
        document: Option<bool>,
    ) -> Result<Scalar> {
        let (arg, kind) = (&call.args[0], function.args[0]);
        let value = self.bind_expr(arg)?;
        let value =
            self.try_coerce(value, kind.into(), CastContext::Assignment, arg.position)?.map_err(|from| {
                let message = format!(
                    "argument of {construct} must be type {}, not type {}",
                    kind.name(),
                    self.format_type(from.kind)
                );
                SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(arg.position)
            })?;
        self.call_internal(function, [value].into_iter().chain(document.map(flag)).collect())
    }

    fn bind_xml_serialize(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        document: bool,
    ) -> Result<Scalar> {
        let text = self.bind_xml_call(&XML_SERIALIZE, "XMLSERIALIZE", call, Some(document))?;
        let ty = self.resolve_output(syntax.returning.as_ref(), TypeKind::Text)?;
        let Ok(value) = self.try_coerce(text, ty.base(), CastContext::Implicit, NO_POSITION)? else {
            let message = format!("cannot cast XMLSERIALIZE result to {}", self.format_type(ty.kind));
            return Err(SqlError::new(SqlState::CANNOT_COERCE, message).at(call.name.position));
        };
        self.check_output_domain(value, ty)
    }
}
