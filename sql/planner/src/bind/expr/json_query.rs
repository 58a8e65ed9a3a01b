//! Binds JSON_EXISTS, JSON_VALUE and JSON_QUERY, which also compute the columns of JSON_TABLE. See
//! [`cairn_sql_expr::func::sql_query`] for the resulting calls.

use std::collections::BTreeMap;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Builtin;
use cairn_sql_expr::func::sql_query::{JSON_PASSING, JSON_QUERY, JSON_QUERY_IMMUTABLE, option};
use cairn_sql_parser::ast::{
    CallSyntax, CastContext, Expr, FunctionCall, JsonBehavior, JsonQuery, JsonQueryKind, JsonWrapper,
};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::jsonb::Jsonb;
use cairn_sql_types::{Category, Datum, Type, TypeKind};

use super::coerce::NO_POSITION;
use super::let_builder::LetBuilder;
use crate::bind::Binder;
use crate::bind::collation::with_collation;
use crate::bind::policy::reads_columns;

/// The result that a query function must produce.
#[derive(Clone, Copy)]
pub(crate) struct JsonTarget<'a> {
    pub kind: JsonQueryKind,
    pub ty: Type,
    /// The name of the JSON_TABLE column, for error messages.
    pub column: Option<&'a str>,
    pub position: usize,
}

impl Binder<'_> {
    pub(super) fn bind_json_query(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        query: &JsonQuery,
    ) -> Result<Scalar> {
        let (kind, position, returning) = (query.kind, call.name.position, syntax.returning.as_ref());
        let default = match (kind, returning.and_then(|output| output.format)) {
            (JsonQueryKind::Exists, _) => TypeKind::Bool,
            (JsonQueryKind::Query, _) => TypeKind::Jsonb,
            (JsonQueryKind::Value, None) => TypeKind::Text,
            (JsonQueryKind::Value, Some(position)) => {
                let message = "cannot specify FORMAT JSON in RETURNING clause of JSON_VALUE()";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            }
        };
        let ty = self.resolve_output(returning, default)?;
        self.annotate(|notes| notes.cases.insert(position, ty));
        let document = self.bind_json_document(&call.args[0], TypeKind::Jsonb)?;
        let path = self.bind_json_path(&call.args[1])?;
        let (variables, collation) = self.bind_json_passing(call, syntax)?;
        let target = JsonTarget { kind, ty, column: None, position };
        let value = self.build_json_query([document, path, variables], query, target)?;
        // The collation of the variables overrides that of a domain.
        Ok(if collation.declared().is_some() { with_collation(value, collation) } else { value })
    }

    pub(crate) fn bind_json_path(&mut self, path: &Expr) -> Result<Scalar> {
        let value = self.bind_expr(path)?;
        self.try_coerce(value, TypeKind::JsonPath.into(), CastContext::Explicit, path.position)?.map_err(
            |from| {
                let message = format!(
                    "JSON path expression must be of type jsonpath, not of type {}",
                    self.format_type(from.kind)
                );
                SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(path.position)
            },
        )
    }

    /// Binds a PASSING clause to one `jsonb` value, which is NULL if there is no such clause.
    /// Also returns the common collation of the variables.
    pub(crate) fn bind_json_passing(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
    ) -> Result<(Scalar, Derivation)> {
        if syntax.passing.is_empty() {
            return Ok((Scalar::constant(Datum::Null, TypeKind::Jsonb), Derivation::OF_TYPE));
        }
        let mut variables = BTreeMap::new();
        let mut types = Vec::new();
        for (name, index) in syntax.passing.iter().zip(call.args.len() - syntax.passing.len()..) {
            let value = self.bind_json_argument(call, syntax, index)?;
            types.push((value.ty(), call.args[index].position));
            variables.entry(name.name.as_str()).or_insert(value);
        }
        let args = variables
            .into_iter()
            .flat_map(|(name, value)| [Scalar::constant(Datum::text(name), TypeKind::Text), value]);
        Ok((self.call_internal(&JSON_PASSING, args.collect())?, self.common_collation(types)?))
    }

    /// Builds a query over `inputs`: the document, the path and the variables.
    pub(crate) fn build_json_query(
        &mut self,
        mut inputs: [Scalar; 3],
        query: &JsonQuery,
        target: JsonTarget<'_>,
    ) -> Result<Scalar> {
        let mut options = query_options(query, target)?;
        let mark = self.pending_mark();
        let events = [
            ("EMPTY", option::RAISE_EMPTY, option::TEST_EMPTY),
            ("ERROR", option::RAISE_ERROR, option::TEST_ERROR),
        ];
        let mut fallbacks = Vec::new();
        for (behavior, (event, raise, test)) in query.behaviors.iter().zip(events) {
            let behavior = match behavior {
                Some((behavior, position)) => {
                    check_behavior(behavior, event, target).map_err(|error| error.at(*position))?;
                    behavior
                }
                None if target.kind == JsonQueryKind::Exists && test == option::TEST_ERROR => {
                    &JsonBehavior::Truth(Some(false))
                }
                None => continue,
            };
            options |= if matches!(behavior, JsonBehavior::Error) { raise } else { 0 };
            fallbacks.extend(self.bind_json_fallback(behavior, target)?.map(|value| (test, value)));
        }
        let mut shared = LetBuilder::default();
        if !fallbacks.is_empty() {
            inputs = inputs.map(|input| shared.share(input));
        }
        let mut value = self.call_json_query(&inputs, options, target, target.ty.base())?;
        if !fallbacks.is_empty() {
            let mut whens = Vec::new();
            for (test, fallback) in fallbacks {
                whens.push((
                    self.call_json_query(&inputs, options | test, target, TypeKind::Bool.into())?,
                    fallback,
                ));
            }
            let args = vec![value, Scalar::Case { whens, otherwise: None, ty: target.ty.base() }];
            value =
                self.make_conditional(mark, shared.finish(Scalar::Coalesce { args, ty: target.ty.base() }));
        }
        self.check_output_domain(value, target.ty)
    }

    fn call_json_query(
        &mut self,
        inputs: &[Scalar; 3],
        options: i32,
        target: JsonTarget<'_>,
        result: Type,
    ) -> Result<Scalar> {
        let mut args = inputs.to_vec();
        args.extend([
            Scalar::constant(Datum::Int4(options), TypeKind::Int4),
            Scalar::Const { value: Datum::Null, ty: target.ty },
            Scalar::constant(target.column.map_or(Datum::Null, Datum::text), TypeKind::Text),
        ]);
        self.build_call(self.json_query_function(&inputs[1], target), args, result, NO_POSITION)
    }

    /// Chooses the immutable builtin unless the path or the conversion depends on the session.
    fn json_query_function(&self, path: &Scalar, target: JsonTarget<'_>) -> &'static Builtin {
        let is_fixed_path =
            matches!(path, Scalar::Const { value: Datum::Text(path), .. } if !path.contains(".datetime("));
        let kind = target.ty.kind.element().unwrap_or(target.ty.kind);
        let is_fixed_input = match kind.category() {
            // PostgreSQL allows these in indexes and generated columns, whose values must not
            // depend on the session that computes them.
            Category::DateTime | Category::Timespan => self.is_persisted_expr,
            _ => cairn_sql_expr::func::cast::has_immutable_input(kind),
        };
        if is_fixed_path && is_fixed_input && target.ty.domain().is_none() {
            &JSON_QUERY_IMMUTABLE
        } else {
            &JSON_QUERY
        }
    }

    /// Returns the value that a behavior supplies, or `None` for NULL and ERROR.
    fn bind_json_fallback(
        &mut self,
        behavior: &JsonBehavior,
        target: JsonTarget<'_>,
    ) -> Result<Option<Scalar>> {
        let document = match behavior {
            JsonBehavior::Error | JsonBehavior::Null | JsonBehavior::Truth(None) => return Ok(None),
            JsonBehavior::Default(expr) => return self.bind_json_default(expr, target.ty).map(Some),
            JsonBehavior::Truth(Some(truth)) if target.ty.kind == TypeKind::Int4 => {
                i32::from(*truth).to_string()
            }
            JsonBehavior::Truth(Some(truth)) => truth.to_string(),
            JsonBehavior::EmptyArray => "[]".into(),
            JsonBehavior::EmptyObject => "{}".into(),
        };
        // These constants are converted like a selected item.
        let inputs = [
            Scalar::constant(Datum::Jsonb(Jsonb::parse(&document)?), TypeKind::Jsonb),
            Scalar::constant(Datum::text("$"), TypeKind::JsonPath),
            Scalar::constant(Datum::Null, TypeKind::Jsonb),
        ];
        self.call_json_query(&inputs, option::RAISE_ERROR, target, target.ty.base()).map(Some)
    }

    fn bind_json_default(&mut self, expr: &Expr, ty: Type) -> Result<Scalar> {
        if reads_columns([expr]) {
            let message = "DEFAULT expression must not contain column references";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position));
        }
        let value = self.forbid_srfs("DEFAULT expressions", |binder| binder.bind_expr(expr))?;
        let value = self.try_coerce(value, ty.kind.into(), CastContext::Explicit, expr.position)?.map_err(
            |from| {
                let (from, to) = (self.format_type(from.kind), self.format_type(ty.kind));
                SqlError::new(
                    SqlState::CANNOT_COERCE,
                    format!("cannot cast behavior expression of type {from} to {to}"),
                )
                .hint(format!("You will need to explicitly cast the expression to type {to}."))
                .at(expr.position)
            },
        )?;
        self.apply_modifier(value, ty.base(), false, NO_POSITION)
    }
}

/// Returns the option bits for the kind of function, the wrapper and the quotes.
fn query_options(query: &JsonQuery, target: JsonTarget<'_>) -> Result<i32> {
    Ok(match (target.kind, query.wrapper, query.omit_quotes) {
        (JsonQueryKind::Exists, ..) => option::EXISTS,
        (JsonQueryKind::Value, ..) => option::SCALAR,
        (_, JsonWrapper::Without, false) => 0,
        (_, JsonWrapper::Without, true) => option::OMIT_QUOTES,
        (_, JsonWrapper::Conditional, false) => option::WRAP_MANY,
        (_, JsonWrapper::Unconditional, false) => option::WRAP_ONE | option::WRAP_MANY,
        (_, _, true) => {
            let message = "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(target.position));
        }
    })
}

/// Fails if this kind of function does not allow the behavior.
fn check_behavior(behavior: &JsonBehavior, event: &str, target: JsonTarget<'_>) -> Result<()> {
    let is_allowed = match behavior {
        JsonBehavior::Error => true,
        JsonBehavior::Truth(_) => target.kind == JsonQueryKind::Exists,
        JsonBehavior::Null | JsonBehavior::Default(_) => target.kind != JsonQueryKind::Exists,
        JsonBehavior::EmptyArray | JsonBehavior::EmptyObject => target.kind == JsonQueryKind::Query,
    };
    let (allowed, function, columns) = match target.kind {
        _ if is_allowed => return Ok(()),
        JsonQueryKind::Exists => ("TRUE, FALSE, or UNKNOWN", "JSON_EXISTS()", "EXISTS columns"),
        JsonQueryKind::Value => ("NULL, or DEFAULT expression", "JSON_VALUE()", "scalar columns"),
        JsonQueryKind::Query => {
            ("NULL, EMPTY ARRAY, EMPTY OBJECT, or DEFAULT expression", "JSON_QUERY()", "formatted columns")
        }
    };
    let (column, place) =
        target.column.map_or((String::new(), function), |name| (format!(" for column \"{name}\""), columns));
    Err(SqlError::new(SqlState::SYNTAX_ERROR, format!("invalid ON {event} behavior{column}"))
        .detail(format!("Only ERROR, {allowed} is allowed in ON {event} for {place}.")))
}
