//! Binds the SQL/JSON functions and predicate, JSON_TABLE, and the SQL/XML conversions.

use std::collections::BTreeSet;

use cairn_sql_catalog::tree::{
    Behavior, Column, Expr, Form, JsonOptions, JsonRowPath, JsonTable, NO_POSITION, SubqueryKind, Syntax,
};
use cairn_sql_parser::ast::{
    self, CallForm, CallSyntax, CastContext, FunctionCall, Ident, JsonBehavior, JsonQuery, JsonQueryKind,
    JsonTableColumn, JsonTablePath, JsonWrapper, OutputType,
};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Category, Repr, Result, Type, TypeKind};

use super::coerce::can_coerce_implicitly;
use crate::bind::Binder;

/// Maximum number of columns, as in PostgreSQL.
const MAX_COLUMNS: usize = 1664;

/// The row paths in preorder, each with the number of its parent.
type RowPaths<'a> = Vec<(&'a JsonTablePath, i32)>;

fn collect_paths<'a>(path: &'a JsonTablePath, parent: i32, paths: &mut RowPaths<'a>) {
    let number = paths.len() as i32;
    paths.push((path, parent));
    path.nested.iter().for_each(|nested| collect_paths(nested, number, paths));
}

/// Fails if there are too many columns, or if a name of a column or path is repeated.
fn check_names(paths: &RowPaths<'_>) -> Result<()> {
    if paths.iter().map(|(path, _)| path.columns.len()).sum::<usize>() > MAX_COLUMNS {
        let message = format!("functions in FROM can return at most {MAX_COLUMNS} columns");
        return Err(SqlError::new(SqlState(*b"54011"), message));
    }
    let mut seen = BTreeSet::new();
    let mut names =
        paths.iter().flat_map(|(path, _)| path.name.iter().chain(path.columns.iter().map(|(name, _)| name)));
    let Some(name) = names.find(|name| !seen.insert(name.name.as_str())) else { return Ok(()) };
    let message = format!("duplicate JSON_TABLE column or path name: {}", name.name);
    Err(SqlError::new(SqlState::DUPLICATE_ALIAS, message).at(name.position))
}

/// Returns true for the types that can hold the text of a JSON value.
fn holds_json(kind: TypeKind) -> bool {
    matches!(kind, TypeKind::Json | TypeKind::Jsonb | TypeKind::Bytea) || kind.category() == Category::String
}

fn syntax_node(syntax: Syntax, returning: Option<&OutputType>, args: Vec<Expr>, ty: impl Into<Type>) -> Expr {
    let has_format = returning.is_some_and(|output| output.format.is_some());
    Expr::new(Form::Syntax { syntax: Box::new(syntax), has_format }, args, ty)
}

/// Returns the kind of query that computes a column of JSON_TABLE with the type `ty`.
pub(crate) fn json_column_kind(written: JsonQueryKind, ty: Type) -> JsonQueryKind {
    match (written, ty.kind.repr()) {
        (JsonQueryKind::Value, Repr::Json | Repr::Jsonb | Repr::Array | Repr::Record) => JsonQueryKind::Query,
        (kind, _) => kind,
    }
}

impl Binder<'_> {
    /// Binds a call that has keyword clauses.
    pub(crate) fn bind_call_syntax(&mut self, call: &FunctionCall, clauses: &CallSyntax) -> Result<Expr> {
        let (position, returning) = (call.name.position, clauses.returning.as_ref());
        let (syntax, args, kind) = match clauses.form {
            CallForm::JsonQuery(ref query) => return self.bind_json_query(call, clauses, query),
            CallForm::Expression => return self.bind_expr(&call.args[0]),
            CallForm::JsonTable { .. } => {
                return Err(SqlError::new(
                    SqlState::SYNTAX_ERROR,
                    "JSON_TABLE must be a FROM item of its own",
                )
                .at(position));
            }
            CallForm::IsJson { item, unique_keys } => {
                let value = self.bind_json_argument(call, clauses, 0)?;
                if !holds_json(value.ty.kind) {
                    let message =
                        format!("cannot use type {} in IS JSON predicate", self.format_type(value.ty.kind));
                    return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message));
                }
                (Syntax::IsJson { item: item.to_owned(), unique_keys }, vec![value], TypeKind::Bool)
            }
            CallForm::IsDocument => (
                Syntax::IsDocument,
                self.bind_xml_argument(call, TypeKind::Xml, "IS DOCUMENT")?,
                TypeKind::Bool,
            ),
            CallForm::XmlParse { document } => (
                Syntax::XmlParse { document },
                self.bind_xml_argument(call, TypeKind::Text, "XMLPARSE")?,
                TypeKind::Xml,
            ),
            CallForm::XmlSerialize { document } => (
                Syntax::XmlSerialize { document },
                self.bind_xml_argument(call, TypeKind::Xml, "XMLSERIALIZE")?,
                TypeKind::Text,
            ),
            CallForm::JsonContainer(container) if container.is_aggregate => {
                let value = match &call.over {
                    Some(window) => self.bind_window_call(call, window, position)?,
                    None => self.bind_aggregate_call(call, position)?,
                };
                let kind = value.ty.kind;
                (Syntax::JsonContainer(container), vec![value.at(position)], kind)
            }
            CallForm::JsonContainer(container) => {
                let contents = self.bind_call_arguments(call)?;
                let kind = self.constructed_kind(clauses, &contents)?;
                (Syntax::JsonContainer(container), contents, kind)
            }
            CallForm::JsonArrayQuery => {
                let ast::ExprKind::Subquery(query) = &call.args[0].kind else {
                    unreachable!("the argument is a subquery")
                };
                let (rows, is_formatted) = (
                    vec![self.bind_scalar_subquery(query, SubqueryKind::Scalar, position)?],
                    !clauses.formatted.is_empty(),
                );
                if is_formatted && !holds_json(rows[0].ty.kind) {
                    let message = "cannot use non-string types with explicit FORMAT JSON clause";
                    return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position));
                }
                let kind = self.constructed_kind(clauses, &rows)?;
                (Syntax::JsonArrayQuery { is_formatted }, rows, kind)
            }
            CallForm::JsonScalar => (Syntax::JsonScalar, self.bind_call_arguments(call)?, TypeKind::Json),
            CallForm::JsonParse { unique_keys } => (
                Syntax::JsonParse { unique_keys },
                vec![self.bind_json_document(call, clauses, TypeKind::Json)?],
                TypeKind::Json,
            ),
            CallForm::JsonSerialize => (
                Syntax::JsonSerialize,
                vec![self.bind_json_document(call, clauses, TypeKind::Json)?],
                TypeKind::Text,
            ),
        };
        let mut ty = self.resolve_output(returning, kind)?;
        match syntax {
            Syntax::JsonSerialize if ty.kind != TypeKind::Bytea && ty.kind.category() != Category::String => {
                let message = format!(
                    "cannot use type {} in RETURNING clause of JSON_SERIALIZE()",
                    self.format_type(ty)
                );
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message)
                    .hint("Try returning a string type or bytea."));
            }
            Syntax::XmlSerialize { .. } if !can_coerce_implicitly(kind, ty.kind, self.user_casts()) => {
                let message = format!("cannot cast XMLSERIALIZE result to {}", self.format_type(ty.kind));
                return Err(SqlError::new(SqlState::CANNOT_COERCE, message).at(position));
            }
            Syntax::JsonContainer(container) if !container.is_aggregate => {
                let types = args.iter().map(|arg| (arg.ty, arg.position));
                ty = ty.with_collation(self.common_collation(types.chain([(ty, NO_POSITION)]))?);
            }
            _ => {}
        }
        Ok(syntax_node(syntax, returning, args, ty))
    }

    /// Binds an argument that becomes a JSON value. With FORMAT JSON, it is parsed, not quoted.
    pub(crate) fn bind_json_argument(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        index: usize,
    ) -> Result<Expr> {
        let value = self.bind_expr(&call.args[index])?;
        let value = self.unknown_to_text(value)?;
        let kind = if value.ty.kind == TypeKind::Jsonb { TypeKind::Jsonb } else { TypeKind::Json };
        Ok(if syntax.formatted.contains(&index) {
            syntax_node(Syntax::Formatted, None, vec![value], kind)
        } else {
            value
        })
    }

    /// Binds the first argument, which holds JSON text. A literal gets the type `kind`.
    fn bind_json_document(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        kind: TypeKind,
    ) -> Result<Expr> {
        let value = self.bind_expr(&call.args[0])?;
        let value = match (&value.form, value.ty.kind) {
            (Form::Const(_), TypeKind::Unknown) => self.implicit(value, kind)?,
            _ => self.unknown_to_text(value)?,
        };
        Ok(if syntax.formatted.contains(&0) {
            syntax_node(Syntax::Formatted, None, vec![value], kind)
        } else {
            value
        })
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

    /// Returns the type that a constructor builds: `jsonb` if that is its RETURNING type or,
    /// without that clause, the type of an argument. Otherwise it builds `json`.
    fn constructed_kind(&self, syntax: &CallSyntax, args: &[Expr]) -> Result<TypeKind> {
        let has_jsonb = args.iter().any(|arg| arg.ty.kind == TypeKind::Jsonb);
        let ty = self.resolve_output(
            syntax.returning.as_ref(),
            if has_jsonb { TypeKind::Jsonb } else { TypeKind::Json },
        )?;
        Ok(if ty.kind == TypeKind::Jsonb { ty.kind } else { TypeKind::Json })
    }

    /// Returns the name of the aggregate that implements a constructor over these arguments.
    pub(crate) fn json_aggregate_name(&self, syntax: &CallSyntax, args: &[Expr]) -> Result<String> {
        let kind = self.constructed_kind(syntax, args)?.name();
        let CallForm::JsonContainer(container) = syntax.form else { return Ok(format!("{kind}_agg_strict")) };
        let object = if container.is_object { "_object" } else { "" };
        let unique = if container.unique_keys { "_unique" } else { "" };
        let strict = if container.absent_on_null { "_strict" } else { "" };
        Ok(format!("{kind}{object}_agg{unique}{strict}"))
    }

    fn bind_xml_argument(
        &mut self,
        call: &FunctionCall,
        kind: TypeKind,
        construct: &str,
    ) -> Result<Vec<Expr>> {
        let value = self.bind_expr(&call.args[0])?;
        Ok(vec![self.coerce_clause_argument(value, kind, construct)?])
    }

    fn bind_json_query(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        query: &JsonQuery,
    ) -> Result<Expr> {
        let returning = syntax.returning.as_ref();
        let default = match (query.kind, returning.and_then(|output| output.format)) {
            (JsonQueryKind::Exists, _) => TypeKind::Bool,
            (JsonQueryKind::Query, _) => TypeKind::Jsonb,
            (JsonQueryKind::Value, None) => TypeKind::Text,
            (JsonQueryKind::Value, Some(position)) => {
                let message = "cannot specify FORMAT JSON in RETURNING clause of JSON_VALUE()";
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
            }
        };
        let mut ty = self.resolve_output(returning, default)?;
        let mut args = vec![
            self.bind_json_document(call, syntax, TypeKind::Jsonb)?,
            self.bind_json_path(&call.args[1])?,
        ];
        let passing = self.bind_json_passing(call, syntax, &mut args)?;
        // The collation of the variables overrides that of a domain.
        let collation = self.input_collation(&args[2..])?;
        if collation.declared().is_some() {
            ty = ty.with_collation(collation);
        }
        let target = JsonTarget { kind: query.kind, ty, column: None, position: call.name.position };
        let options = JsonOptions { passing, ..self.bind_json_options(query, target, &mut args)? };
        Ok(syntax_node(Syntax::JsonQuery(options), returning, args, ty))
    }

    pub(crate) fn bind_json_path(&mut self, path: &ast::Expr) -> Result<Expr> {
        let value = self.bind_expr(path)?;
        self.try_coerce(value, TypeKind::JsonPath.into(), CastContext::Explicit)?.map_err(|from| {
            let message = format!(
                "JSON path expression must be of type jsonpath, not of type {}",
                self.format_type(from.kind)
            );
            SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(path.position)
        })
    }

    /// Appends the values of a PASSING clause to `args`, and returns their names.
    fn bind_json_passing(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        args: &mut Vec<Expr>,
    ) -> Result<Vec<String>> {
        for index in call.args.len() - syntax.passing.len()..call.args.len() {
            args.push(self.bind_json_argument(call, syntax, index)?);
        }
        Ok(syntax.passing.iter().map(|name| name.name.clone()).collect())
    }

    /// Checks the clauses of a query, and appends its DEFAULT values to `args`.
    fn bind_json_options(
        &mut self,
        query: &JsonQuery,
        target: JsonTarget<'_>,
        args: &mut Vec<Expr>,
    ) -> Result<JsonOptions> {
        if target.kind == JsonQueryKind::Query && query.omit_quotes && query.wrapper != JsonWrapper::Without {
            let message = "SQL/JSON QUOTES behavior must not be specified when WITH WRAPPER is used";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(target.position));
        }
        let mut behaviors = [None; 2];
        for ((written, event), bound) in query.behaviors.iter().zip(["EMPTY", "ERROR"]).zip(&mut behaviors) {
            let Some((behavior, position)) = written else { continue };
            check_behavior(behavior, event, target).map_err(|error| error.at(*position))?;
            *bound = Some(match behavior {
                JsonBehavior::Error => Behavior::Error,
                JsonBehavior::Null => Behavior::Null,
                JsonBehavior::Truth(truth) => Behavior::Truth(*truth),
                JsonBehavior::EmptyArray => Behavior::EmptyArray,
                JsonBehavior::EmptyObject => Behavior::EmptyObject,
                JsonBehavior::Default(value) => {
                    args.push(self.bind_json_default(value, target.ty)?);
                    Behavior::Default
                }
            });
        }
        let (&JsonQuery { kind, wrapper, omit_quotes, .. }, column) =
            (query, target.column.map(str::to_owned));
        Ok(JsonOptions { kind, wrapper, omit_quotes, passing: Vec::new(), behaviors, column })
    }

    fn bind_json_default(&mut self, expr: &ast::Expr, ty: Type) -> Result<Expr> {
        let value = self.forbid_srfs("DEFAULT expressions", |binder| binder.bind_expr(expr))?;
        if value
            .find(&|part| part.form.relation().is_some() || matches!(part.form, Form::Subquery(_)))
            .is_some()
        {
            let message = "DEFAULT expression must not contain column references";
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position));
        }
        match self.try_coerce(value.clone(), ty.kind.into(), CastContext::Explicit)? {
            // The planner casts other values, so that the cast is not printed.
            Ok(converted) => Ok(if value.ty.kind == TypeKind::Unknown { converted } else { value }),
            Err(from) => {
                let (from, to) = (self.format_type(from.kind), self.format_type(ty.kind));
                Err(SqlError::new(
                    SqlState::CANNOT_COERCE,
                    format!("cannot cast behavior expression of type {from} to {to}"),
                )
                .hint(format!("You will need to explicitly cast the expression to type {to}."))
                .at(expr.position))
            }
        }
    }

    /// Binds JSON_TABLE, and returns it with its columns.
    pub(crate) fn bind_json_table(
        &mut self,
        call: &FunctionCall,
        syntax: &CallSyntax,
        root: &JsonTablePath,
        raises_errors: bool,
    ) -> Result<(JsonTable, Vec<Column>)> {
        let mut written = Vec::new();
        collect_paths(root, -1, &mut written);
        check_names(&written)?;
        let mut args = vec![self.bind_json_document(call, syntax, TypeKind::Jsonb)?];
        let passing = self.bind_json_passing(call, syntax, &mut args)?;
        let (mut paths, mut all) = (Vec::new(), Vec::new());
        for (path, parent) in written {
            let mut columns = Vec::new();
            for (name, column) in &path.columns {
                let value = column.as_ref().map(|column| self.bind_json_column(name, column)).transpose()?;
                all.push(Column {
                    name: name.name.clone(),
                    ty: value.as_ref().map_or(TypeKind::Int4.into(), |value| value.ty),
                });
                columns.push((name.name.clone(), value));
            }
            let (parent, name) =
                (usize::try_from(parent).ok(), path.name.as_ref().map(|name| name.name.clone()));
            paths.push(JsonRowPath { parent, path: self.bind_json_path(&path.path)?, name, columns });
        }
        Ok((JsonTable { args, passing, paths, raises_errors }, all))
    }

    fn bind_json_column(&mut self, name: &Ident, column: &JsonTableColumn) -> Result<Expr> {
        let ty = self.resolve_output(Some(&column.output), TypeKind::Text)?;
        let mut args =
            vec![Expr::leaf(Form::Operand(0), TypeKind::Jsonb), self.bind_json_path(&column.path)?];
        let kind = json_column_kind(column.query.kind, ty);
        let target = JsonTarget { kind, ty, column: Some(&name.name), position: name.position };
        let options = self.bind_json_options(&column.query, target, &mut args)?;
        Ok(syntax_node(Syntax::JsonQuery(options), Some(&column.output), args, ty))
    }
}

/// The result that a query function must produce.
#[derive(Clone, Copy)]
pub(crate) struct JsonTarget<'a> {
    pub kind: JsonQueryKind,
    pub ty: Type,
    /// The name of the JSON_TABLE column, for error messages.
    pub column: Option<&'a str>,
    pub position: usize,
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
