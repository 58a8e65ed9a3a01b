//! Lowers the SQL/JSON and SQL/XML constructs to calls of built-in functions. See
//! [`cairn_sql_expr::func::sql_query`] for those of the query functions.

use std::collections::BTreeMap;

use cairn_sql_catalog::tree::{Behavior, Expr, Form, JsonOptions, JsonTable, NO_POSITION, Syntax};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::constructor::{
    FROM_UTF8, IS_JSON, JSON_CONTAINER, JSON_SCALAR, JSON_UNIQUE, TO_UTF8,
};
use cairn_sql_expr::func::sql_query::{JSON_PASSING, JSON_QUERY, JSON_QUERY_IMMUTABLE, option};
use cairn_sql_expr::func::sql_table::{JSON_TABLE, JSON_TABLE_ENTRY};
use cairn_sql_expr::func::xml::{IS_DOCUMENT, XML_PARSE, XML_SERIALIZE};
use cairn_sql_expr::func::{Builtin, lookup_aggregate};
use cairn_sql_parser::ast::{CastContext, JsonQueryKind, JsonWrapper};
use cairn_sql_types::jsonb::Jsonb;
use cairn_sql_types::{Category, Datum, Result, Type, TypeKind};

use super::collation::with_collation;
use super::scalar::{LetBuilder, flag, int4};
use super::{Planner, columns_of, output_column, project};
use crate::bind::expr::call_syntax::{JsonTarget, json_column_kind};
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{AggregateCall, ApplyKind, RowSource};

impl Planner<'_> {
    pub(super) fn syntax(&mut self, syntax: &Syntax, expr: &Expr) -> Result<Scalar> {
        let (args, ty) = (&expr.args, expr.ty);
        let json = match *syntax {
            Syntax::JsonQuery(ref options) => {
                let document = self.json_document(&args[0], TypeKind::Jsonb)?;
                let inputs =
                    [document, self.scalar(&args[1])?, self.json_variables(&options.passing, &args[2..])?];
                return self.json_query(inputs, options, expr);
            }
            Syntax::JsonContainer(container) if container.is_aggregate => self.scalar(&args[0])?,
            Syntax::JsonContainer(container) => {
                let kind = if ty.kind == TypeKind::Jsonb { ty.kind } else { TypeKind::Json };
                let flags = [
                    container.is_object,
                    kind == TypeKind::Jsonb,
                    container.absent_on_null,
                    container.unique_keys,
                ];
                let args = flags.into_iter().map(flag).chain(self.scalars(args)?).collect();
                self.build_call(&JSON_CONTAINER, args, kind.into(), NO_POSITION)?
            }
            Syntax::JsonArrayQuery { is_formatted } => self.json_array_query(&args[0], is_formatted, ty)?,
            Syntax::JsonParse { unique_keys: true } => self
                .json_document(&args[0], TypeKind::Json)
                .and_then(|json| self.call_internal(&JSON_UNIQUE, vec![json]))?,
            Syntax::JsonParse { .. } | Syntax::JsonSerialize => {
                self.json_document(&args[0], TypeKind::Json)?
            }
            Syntax::JsonScalar => {
                self.scalars(args).and_then(|args| self.call_internal(&JSON_SCALAR, args))?
            }
            Syntax::Formatted => return self.json_document(&args[0], ty.kind),
            Syntax::IsJson { ref item, unique_keys } => {
                let value = self.scalar(&args[0]).and_then(|value| self.decode_json_bytes(value))?;
                return self.call_internal(
                    &IS_JSON,
                    vec![
                        value,
                        Scalar::constant(Datum::text(item.as_str()), TypeKind::Text),
                        flag(unique_keys),
                    ],
                );
            }
            Syntax::IsDocument => {
                return self.scalars(args).and_then(|args| self.call_internal(&IS_DOCUMENT, args));
            }
            Syntax::XmlParse { document } => {
                return self
                    .scalar(&args[0])
                    .and_then(|text| self.call_internal(&XML_PARSE, vec![text, flag(document)]));
            }
            Syntax::XmlSerialize { document } => self
                .scalar(&args[0])
                .and_then(|xml| self.call_internal(&XML_SERIALIZE, vec![xml, flag(document)]))?,
        };
        let value = if ty.kind == TypeKind::Bytea {
            self.coerce(json, TypeKind::Text, CastContext::Explicit)
                .and_then(|text| self.call_internal(&TO_UTF8, vec![text]))?
        } else {
            self.cast_output(json, ty)?
        };
        Ok(with_collation(self.constrain(value, ty)?, ty.collation))
    }

    /// Casts a result to the base type of RETURNING. Unlike an explicit cast, it does not truncate.
    fn cast_output(&mut self, value: Scalar, ty: Type) -> Result<Scalar> {
        let value = self.coerce(value, ty.kind, CastContext::Explicit)?;
        self.apply_modifier(value, ty.base(), false, NO_POSITION)
    }

    /// Lowers an expression that holds JSON text, and converts it to `json` or `jsonb`.
    pub(super) fn json_document(&mut self, expr: &Expr, kind: TypeKind) -> Result<Scalar> {
        let value = self.scalar(expr).and_then(|value| self.decode_json_bytes(value))?;
        self.resolve([value], |binder, [value]| {
            binder.coerce(value.at(expr.position), kind.into(), CastContext::Explicit)
        })
    }

    fn decode_json_bytes(&mut self, value: Scalar) -> Result<Scalar> {
        if value.ty().kind == TypeKind::Bytea {
            self.call_internal(&FROM_UTF8, vec![value])
        } else {
            Ok(value)
        }
    }

    fn json_array_query(&mut self, rows: &Expr, is_formatted: bool, ty: Type) -> Result<Scalar> {
        let Form::Subquery(subquery) = &rows.form else { unreachable!("the operand is a subquery") };
        let (input, slots) = self.nested_plan(|planner| planner.query(&subquery.query))?;
        let mut value = Scalar::Column { index: 0, ty: rows.ty };
        if is_formatted && rows.ty.kind != TypeKind::Jsonb {
            value = self
                .decode_json_bytes(value)
                .and_then(|text| self.coerce(text, TypeKind::Json, CastContext::Explicit))?;
        }
        let function =
            lookup_aggregate(if ty.kind == TypeKind::Jsonb { "jsonb_agg_strict" } else { "json_agg_strict" })
                [0];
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
        Ok(self.add_subquery(
            Plan { op, schema: vec![output_column("json_array", ty)] },
            slots,
            ApplyKind::Scalar,
            None,
            ty,
        ))
    }

    /// Lowers a PASSING clause to one `jsonb` value, which is NULL if there is no such clause.
    pub(super) fn json_variables(&mut self, names: &[String], values: &[Expr]) -> Result<Scalar> {
        if names.is_empty() {
            return Ok(Scalar::constant(Datum::Null, TypeKind::Jsonb));
        }
        let mut variables = BTreeMap::new();
        for (name, value) in names.iter().zip(values) {
            variables.entry(name.as_str()).or_insert(self.scalar(value)?);
        }
        let args = variables
            .into_iter()
            .flat_map(|(name, value)| [Scalar::constant(Datum::text(name), TypeKind::Text), value]);
        self.call_internal(&JSON_PASSING, args.collect())
    }

    /// Builds the query `expr` over `inputs`: the document, the path and the variables.
    pub(super) fn json_query(
        &mut self,
        mut inputs: [Scalar; 3],
        query: &JsonOptions,
        expr: &Expr,
    ) -> Result<Scalar> {
        let (ty, column) = (expr.ty, query.column.as_deref());
        let kind = if column.is_some() { json_column_kind(query.kind, ty) } else { query.kind };
        let target = JsonTarget { kind, ty, column, position: expr.position };
        let mut options = match (kind, query.wrapper) {
            (JsonQueryKind::Exists, _) => option::EXISTS,
            (JsonQueryKind::Value, _) => option::SCALAR,
            (_, JsonWrapper::Without) => {
                if query.omit_quotes {
                    option::OMIT_QUOTES
                } else {
                    0
                }
            }
            (_, JsonWrapper::Conditional) => option::WRAP_MANY,
            (_, JsonWrapper::Unconditional) => option::WRAP_ONE | option::WRAP_MANY,
        };
        let (mut defaults, mut fallbacks) = (expr.args[2 + query.passing.len()..].iter(), Vec::new());
        let events = [(option::RAISE_EMPTY, option::TEST_EMPTY), (option::RAISE_ERROR, option::TEST_ERROR)];
        for (behavior, (raise, test)) in query.behaviors.into_iter().zip(events) {
            let implied = (kind == JsonQueryKind::Exists && test == option::TEST_ERROR)
                .then_some(Behavior::Truth(Some(false)));
            let document = match behavior.or(implied) {
                None | Some(Behavior::Null | Behavior::Truth(None)) => continue,
                Some(Behavior::Error) => {
                    options |= raise;
                    continue;
                }
                Some(Behavior::Default) => {
                    let value = self.scalar(defaults.next().expect("each DEFAULT has an operand"))?;
                    fallbacks.push((test, self.cast_output(value, ty)?));
                    continue;
                }
                Some(Behavior::Truth(Some(truth))) if ty.kind == TypeKind::Int4 => {
                    i32::from(truth).to_string()
                }
                Some(Behavior::Truth(Some(truth))) => truth.to_string(),
                Some(Behavior::EmptyArray) => "[]".into(),
                Some(Behavior::EmptyObject) => "{}".into(),
            };
            // These constants are converted like a selected item.
            let constant = [
                Scalar::constant(Datum::Jsonb(Jsonb::parse(&document)?), TypeKind::Jsonb),
                Scalar::constant(Datum::text("$"), TypeKind::JsonPath),
                Scalar::constant(Datum::Null, TypeKind::Jsonb),
            ];
            fallbacks.push((test, self.call_json_query(&constant, option::RAISE_ERROR, target, ty.base())?));
        }
        if fallbacks.is_empty() {
            let value = self.call_json_query(&inputs, options, target, ty.base())?;
            return self.constrain(value, ty);
        }
        let (mut shared, mut whens) = (LetBuilder::default(), Vec::new());
        inputs = inputs.map(|input| shared.share(input));
        for (test, fallback) in fallbacks {
            whens.push((
                self.call_json_query(&inputs, options | test, target, TypeKind::Bool.into())?,
                fallback,
            ));
        }
        let args = vec![
            self.call_json_query(&inputs, options, target, ty.base())?,
            Scalar::Case { whens, otherwise: None, ty: ty.base() },
        ];
        self.constrain(shared.finish(Scalar::Coalesce { args, ty: ty.base() }), ty)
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
        // A path is held in its canonical form, which has no space before a parenthesis.
        let methods = [".date(", ".datetime(", ".time(", ".time_tz(", ".timestamp(", ".timestamp_tz("];
        let is_fixed = |path: &str| !methods.iter().any(|method| path.contains(method));
        let is_fixed_path = matches!(path, Scalar::Const { value: Datum::Text(path), .. } if is_fixed(path));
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

    /// Lowers JSON_TABLE as a scan of [`JSON_TABLE`], and a projection that applies one query
    /// function for each column.
    pub(super) fn json_table(&mut self, table: &JsonTable) -> Result<Plan> {
        let items = self.scalars(table.paths.iter().map(|path| &path.path))?;
        let parents = table
            .paths
            .iter()
            .map(|path| Datum::Int4(path.parent.map_or(-1, |parent| parent as i32)))
            .collect();
        let mut args = vec![
            self.json_document(&table.args[0], TypeKind::Jsonb)?,
            self.json_variables(&table.passing, &table.args[1..])?,
            Scalar::Array { items, ty: TypeKind::JsonPathArray.into() },
            Scalar::constant(Datum::array(TypeKind::Int4, parents), TypeKind::Int4Array),
            flag(table.raises_errors),
        ];
        let mut plan = Plan::single_row();
        self.hoist(&mut plan, &mut args)?;
        let scanned: Vec<_> =
            JSON_TABLE.columns.iter().map(|(name, kind)| output_column(name, *kind)).collect();
        let row = columns_of(&scanned, plan.schema.len());
        let mut plan =
            self.join_sources(plan, vec![RowSource::Call { function: &JSON_TABLE, args }], false, scanned);
        let mut values = Vec::new();
        for (path, number) in table.paths.iter().zip(0..) {
            for (_, query) in &path.columns {
                let (array, kind) =
                    if query.is_some() { (&row[0], TypeKind::Jsonb) } else { (&row[1], TypeKind::Int4) };
                let entry = self.build_call(
                    &JSON_TABLE_ENTRY,
                    vec![array.clone(), int4(number)],
                    kind.into(),
                    NO_POSITION,
                )?;
                values.push(match query {
                    Some(query @ Expr { form: Form::Syntax { syntax, .. }, .. })
                        if let Syntax::JsonQuery(options) = &**syntax =>
                    {
                        let inputs = [entry, self.scalar(&query.args[1])?, row[2].clone()];
                        self.json_query(inputs, options, query)?
                    }
                    _ => entry,
                });
            }
        }
        self.hoist(&mut plan, &mut values)?;
        Ok(project(plan, values))
    }
}
