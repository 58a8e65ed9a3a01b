//! Set-returning functions, in select lists and in FROM.

use cairn_sql_catalog::tree::{Column, Expr, Form, Function, Id, Source, TableCall};
use cairn_sql_expr::func::{Builtin, BuiltinRoutine, TableFunction, lookup_table_function, routine_by_oid};
use cairn_sql_parser::ast::{Alias, CallForm, FunctionCall, Ident, TypeName};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Field, Repr, Result, TypeKind};

use crate::bind::expr::coerce::{arg_types, builtin_call, select_candidate};
use crate::bind::expr::function::{json_record_function, with_record_typmod};
use crate::bind::expr::polymorphic::{infer_polymorphic, resolve_polymorphic};
use crate::bind::scope::{Clause, QueryLevel, ScopeItem};
use crate::bind::{AtPosition, Binder, figure_name};

pub(crate) const LATERAL_HINT: &str =
    "You might be able to move the set-returning function into a LATERAL FROM item.";

/// Returns true for a call of a set-returning function.
pub(crate) fn returns_set(value: &Expr) -> bool {
    matches!(value.form, Form::SetFunction(_) | Form::JsonRecords(_))
}

/// The column definition list of one call in ROWS FROM. Empty if it has none.
type ColumnDefinitions = Vec<(Ident, TypeName)>;

impl Binder<'_> {
    /// Binds a call of a built-in set-returning function. Several columns form one record.
    pub(crate) fn bind_builtin_srf(
        &mut self,
        name: &str,
        mut args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        self.count_srf(position)?;
        let given = arg_types(&args);
        let mut candidates: Vec<_> =
            lookup_table_function(name).iter().copied().filter(|f| f.args.len() == given.len()).collect();
        candidates.retain(|f| !f.args.contains(&TypeKind::Geometry) || self.has_extension("postgis"));
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|f| f.args.to_vec()).collect();
        let Ok(Some(chosen)) = select_candidate(&signatures, &given, self.user_casts()) else {
            return Err(self.undefined_function(name, &args, position));
        };
        let (function, collation) = (candidates[chosen], self.input_collation(&args)?);
        let element = infer_polymorphic(function.args, &given);
        for (arg, to) in args.iter_mut().zip(function.args) {
            *arg = self.implicit(arg.take(), resolve_polymorphic(*to, element))?;
        }
        let ty =
            |kind| with_record_typmod(resolve_polymorphic(kind, element), &args).with_collation(collation);
        let fields: Vec<Field> =
            function.columns.iter().map(|(name, kind)| Field::new(*name, ty(*kind))).collect();
        let ty =
            if let [only] = &fields[..] { only.ty } else { self.settings.record_types.register(&fields) };
        Ok(Expr::new(Form::SetFunction(builtin_call(BuiltinRoutine::Table(function))), args, ty).at(position))
    }

    /// Binds `json_to_recordset(document)`, `json_populate_recordset(row, document)` and their
    /// variants.
    pub(crate) fn bind_json_records(
        &mut self,
        name: &str,
        mut args: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        self.count_srf(position)?;
        let (function, is_typed) = json_record_function(name).expect("the caller checked the name");
        if args.is_empty() || args.len() > 1 + usize::from(is_typed) {
            return Err(self.undefined_function(name, &args, position));
        }
        let document = args.pop().expect("there is an argument");
        let ty = args.first().map(|row| row.ty.base()).filter(|ty| self.named_fields(*ty).is_some());
        args.push(self.implicit(document, function.args[0])?);
        Ok(Expr::new(Form::JsonRecords(name.to_owned()), args, ty.unwrap_or(TypeKind::Record.into()))
            .at(position))
    }

    /// Counts a call of a set-returning function. Fails if the current clause allows none.
    pub(crate) fn count_srf(&mut self, position: usize) -> Result<()> {
        let fail =
            |message: String| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at_position(position);
        match self.levels.last() {
            Some(level) if level.in_aggregate => return Err(srf_in_aggregate().at_position(position)),
            Some(level) if level.allows_srfs => {}
            Some(QueryLevel { clause: Clause::Other(clause), .. }) => {
                return Err(fail(format!("set-returning functions are not allowed in {clause}")));
            }
            _ => return Err(fail("set-returning functions are not allowed in HAVING".into())),
        }
        (self.srf_count, self.last_srf_position) = (self.srf_count + 1, position);
        Ok(())
    }

    /// Runs `bind` and fails if it calls a set-returning function.
    pub(crate) fn forbid_srfs<T>(
        &mut self,
        construct: &str,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let before = self.srf_count;
        let bound = bind(self)?;
        if self.srf_count == before {
            return Ok(bound);
        }
        let message = format!("set-returning functions are not allowed in {construct}");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
            .hint(LATERAL_HINT)
            .at(self.last_srf_position))
    }

    /// Binds function calls in FROM, including ROWS FROM and WITH ORDINALITY, as the item `id`.
    pub(crate) fn bind_from_functions(
        &mut self,
        id: Id,
        (written, definitions): (&[FunctionCall], &[ColumnDefinitions]),
        ordinality: bool,
        alias: Option<&Alias>,
        types: &[TypeName],
    ) -> Result<(Source, ScopeItem)> {
        let (first, sets) = (&call_name(&written[0]), self.srf_count);
        let level = QueryLevel { allows_srfs: true, ..QueryLevel::of_clause("functions in FROM") };
        let values = self.in_level(level, |binder| {
            written.iter().map(|call| binder.bind_from_call(call)).collect::<Result<Vec<_>>>()
        })?;
        self.srf_count = sets;
        let mut calls = Vec::with_capacity(written.len());
        for (number, (values, written)) in values.into_iter().zip(written).enumerate() {
            for value in values {
                let mut call = self.table_call(value, &call_name(written))?;
                if let Some(own) = definitions.get(number).filter(|own| !own.is_empty()) {
                    let (columns, types): (Vec<_>, Vec<_>) = own.iter().cloned().unzip();
                    let alias = Alias { name: columns[0].clone(), columns };
                    let call = std::slice::from_mut(&mut call);
                    self.define_columns(call, Some(&alias), &types, false, written.name.position)?;
                }
                calls.push(call);
            }
        }
        self.define_columns(&mut calls, alias, types, ordinality, written[0].name.position)?;
        let name = alias.map_or(first, |alias| &alias.name.name);
        // A single column that is named after the function takes the relation's alias.
        if let [TableCall { columns, fields, has_definitions: false, .. }] = &mut calls[..]
            && let ([column], []) = (&mut columns[..], &fields[..])
            && column.name == *first
        {
            column.name.clone_from(name);
        }
        let number = ordinality.then(|| Column { name: "ordinality".into(), ty: TypeKind::Int8.into() });
        let mut item = ScopeItem::new(id, name, calls.iter().flat_map(|call| &call.columns).chain(&number));
        if let ([call], false) = (&calls[..], ordinality)
            && self.named_fields(call.value.ty).is_some()
        {
            item.row = Some(call.value.ty.kind);
        }
        item.is_scalar = item.columns.len() == 1 && calls[0].value.ty.kind.repr() != Repr::Record;
        Ok((Source::Functions { calls, ordinality }, item))
    }

    /// Binds a call in FROM. Only `unnest` with several arguments yields more than one.
    fn bind_from_call(&mut self, call: &FunctionCall) -> Result<Vec<Expr>> {
        let (name, position) = (call.name.name.as_str(), call.name.position);
        let is_builtin =
            call.syntax.is_none() && call.names.is_empty() && self.routines_named(call).is_empty();
        let values = if is_builtin && name == "unnest" && call.args.len() > 1 && !call.variadic {
            let args = self.bind_call_arguments(call)?;
            args.into_iter()
                .map(|arg| self.bind_builtin_srf(name, vec![arg], position))
                .collect::<Result<_>>()?
        } else if is_builtin && json_record_function(name).is_some() {
            let args = self.bind_call_arguments(call)?;
            vec![self.bind_json_records(name, args, position)?]
        } else {
            let value = self.bind_function_call(call, position)?;
            vec![self.unknown_to_text(value)?]
        };
        if let Some(nested) =
            values.iter().flat_map(|value| &value.args).find_map(|arg| arg.find(&returns_set))
        {
            let message = "set-returning functions must appear at top level of FROM";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at_position(nested.position));
        }
        Ok(values)
    }

    /// Determines the columns of the call of the function `name` in FROM. It has none if it needs a
    /// column definition list.
    fn table_call(&self, value: Expr, name: &str) -> Result<TableCall> {
        let (mut fields, single) = (Vec::new(), |name: &str| vec![Field::new(name, value.ty)]);
        let columns = match (self.named_fields(value.ty), value.form.call().map(|call| call.function)) {
            (Some(named), _) => {
                fields = named.iter().map(|(number, _)| *number).collect();
                named.into_iter().map(|(_, field)| field).collect()
            }
            (_, Some(Function::Routine(id))) => {
                self.resolve_routine(&self.routine(id)?, &value.args, value.position)?.columns.to_vec()
            }
            (_, Some(Function::BuiltIn(oid))) => match routine_by_oid(oid) {
                Some(BuiltinRoutine::Table(TableFunction { columns: [(name, _)], .. })) => single(name),
                // Several OUT parameters.
                Some(
                    BuiltinRoutine::Table(_)
                    | BuiltinRoutine::Scalar(Builtin { result: TypeKind::Record, .. }),
                ) => self
                    .settings
                    .record_types
                    .fields(value.ty)
                    .map_or_else(|| single(name), |all| all.to_vec()),
                _ => single(name),
            },
            (_, None) if returns_set(&value) => Vec::new(),
            (_, None) => single(name),
        };
        let columns = columns.into_iter().map(|Field { name, ty }| Column { name, ty }).collect();
        Ok(TableCall { value, columns, fields, has_definitions: false })
    }

    /// Applies a column definition list to the function that returns `record`.
    fn define_columns(
        &mut self,
        calls: &mut [TableCall],
        alias: Option<&Alias>,
        types: &[TypeName],
        ordinality: bool,
        position: usize,
    ) -> Result<()> {
        let syntax = |message: &'static str| SqlError::new(SqlState::SYNTAX_ERROR, message);
        let is_unexpanded =
            |call: &TableCall| call.value.ty.kind == TypeKind::Record && call.columns.len() == 1;
        if !types.is_empty() && calls.iter().all(is_unexpanded) {
            return Err(SqlError::unsupported("a column definition list for this function").at(position));
        }
        let call =
            calls.iter_mut().find(|call| call.columns.is_empty() && call.value.ty.kind == TypeKind::Record);
        let (call, alias) = match (call, alias.filter(|_| !types.is_empty())) {
            (None, None) => return Ok(()),
            (None, Some(_)) => {
                return Err(syntax(
                    "a column definition list is only allowed for functions returning \"record\"",
                )
                .at(position));
            }
            (Some(call), None) => {
                return Err(syntax(
                    "a column definition list is required for functions returning \"record\"",
                )
                .at_position(call.value.position));
            }
            (Some(call), Some(alias)) => (call, alias),
        };
        if ordinality {
            return Err(syntax("WITH ORDINALITY cannot be used with a column definition list")
                .hint("Put the column definition list inside ROWS FROM().")
                .at(alias.columns[0].position));
        }
        for (name, ty) in alias.columns.iter().zip(types) {
            call.columns.push(Column { name: name.name.clone(), ty: self.resolve_type(ty)? });
        }
        call.has_definitions = true;
        if let (Form::JsonRecords(_), [Expr { form: Form::Row(_), args, .. }, _]) =
            (&call.value.form, &call.value.args[..])
            && !args.iter().map(|arg| arg.ty.kind).eq(call.columns.iter().map(|column| column.ty.kind))
        {
            return Err(SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                "function return row and query-specified return row do not match",
            ));
        }
        Ok(())
    }
}

/// Returns the default name of a call in FROM, and of its column.
fn call_name(call: &FunctionCall) -> String {
    let construct = call.syntax.as_ref().filter(|syntax| syntax.form == CallForm::Expression);
    construct.and_then(|_| figure_name(&call.args[0])).unwrap_or_else(|| call.name.name.clone())
}

pub(crate) fn srf_in_aggregate() -> SqlError {
    let message = "aggregate function calls cannot contain set-returning function calls";
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(LATERAL_HINT)
}
