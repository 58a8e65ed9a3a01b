//! Set-returning functions, in select lists and in FROM.
//!
//! A call in an expression becomes a pending column: the function's rows are joined laterally with
//! the input row. Several calls in one select list advance in lockstep, as in PostgreSQL.

use std::sync::Arc;

use cairn_sql_expr::func::{Builtin, ROW, lookup_table_function};
use cairn_sql_expr::{ResolvedRoutine, Scalar};
use cairn_sql_parser::ast::{Alias, CastContext, FunctionCall, TypeName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Datum, Field, Type, TypeKind};

use crate::bind::expr::coerce::{NO_POSITION, arg_types, select_candidate};
use crate::bind::expr::function::with_record_typmod;
use crate::bind::expr::polymorphic::{infer_polymorphic, resolve_polymorphic};
use crate::bind::expr::whole_row::json_record_function;
use crate::bind::scope::{
    Clause, PendingColumn, PendingSource, QueryLevel, Relation, Scope, ScopeColumn, relation_of,
};
use crate::bind::{AttachedColumns, Binder};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::{JoinKind, RowSource};

const LATERAL_HINT: &str = "You might be able to move the set-returning function into a LATERAL FROM item.";

impl Binder<'_> {
    /// Resolves a call of a built-in set-returning function. Returns its row source and columns.
    fn resolve_srf(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<(RowSource, Vec<OutputColumn>)> {
        let given = arg_types(&args);
        let candidates: Vec<_> =
            lookup_table_function(name).iter().copied().filter(|f| f.args.len() == given.len()).collect();
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|f| f.args.to_vec()).collect();
        let Ok(Some(i)) = select_candidate(&signatures, &given, self.user_casts()) else {
            return Err(self.undefined_function(name, &args, position));
        };
        let function = candidates[i];
        self.annotate_overload(name, function.args, position);
        let element = infer_polymorphic(function.args, &given);
        let collation = self.input_collation(&args)?;
        let args = args.into_iter().zip(function.args).map(|((arg, at), to)| {
            self.coerce(arg, resolve_polymorphic(*to, element), CastContext::Implicit, at)
        });
        let args = args.collect::<Result<Vec<_>>>()?;
        self.check_srf_collation(name, &args, collation)?;
        let columns = function.columns.iter().map(|(column, kind)| OutputColumn {
            name: (*column).to_owned(),
            ty: with_record_typmod(resolve_polymorphic(*kind, element), &args).with_collation(collation),
            source: (0, 0),
        });
        let columns: Vec<OutputColumn> = columns.collect();
        Ok((RowSource::Call { function, args }, columns))
    }

    /// Binds a call of a built-in set-returning function in an expression.
    pub(crate) fn bind_srf_in_expr(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        self.check_srf_allowed(position)?;
        let (source, mut columns) = self.resolve_srf(name, args, position)?;
        let column = if columns.len() == 1 {
            columns.remove(0)
        } else {
            let fields: Vec<Field> = columns.into_iter().map(|c| Field::new(c.name, c.ty)).collect();
            OutputColumn {
                name: name.to_owned(),
                ty: self.settings.record_types.register(&fields),
                source: (0, 0),
            }
        };
        self.add_srf_column(source, column.name, column.ty, position)
    }

    fn check_srf_allowed(&self, position: usize) -> Result<()> {
        let level = self.levels.last().expect("an expression is bound within a level");
        if level.allows_srfs { Ok(()) } else { Err(srf_not_allowed(level.clause).at(position)) }
    }

    /// Registers a set-returning call as a pending column and returns a reference to it.
    pub(crate) fn add_srf_column(
        &mut self,
        source: RowSource,
        name: String,
        ty: Type,
        position: usize,
    ) -> Result<Scalar> {
        self.check_srf_allowed(position)?;
        self.srf_count += 1;
        self.last_srf_position = position;
        // Identical calls share one result set, as in PostgreSQL.
        let known = self.level().pending.iter().find_map(|pending| match &pending.source {
            PendingSource::SetFunction(other) if is_same_source(other, &source) => {
                Some(pending.value().retyped(ty))
            }
            _ => None,
        });
        Ok(known.unwrap_or_else(|| self.add_pending(PendingSource::SetFunction(source), name, ty)))
    }

    /// Binds a call of a function that may block. It becomes a subquery that runs once per row.
    pub(crate) fn bind_blocking_call(
        &mut self,
        function: &'static Builtin,
        mut args: Vec<Scalar>,
        ty: Type,
    ) -> Scalar {
        let mut slots = Vec::with_capacity(args.len());
        for arg in &mut args {
            let (slot, ty) = (self.slots + slots.len(), arg.ty());
            slots.push((slot, std::mem::replace(arg, Scalar::Outer { slot, ty })));
        }
        if slots.is_empty() {
            // Add a dummy slot: an uncorrelated subquery would run only once for all rows.
            slots.push((self.slots, Scalar::constant(Datum::Null, TypeKind::Bool)));
        }
        self.slots += slots.len();
        let schema = vec![OutputColumn { name: function.name.to_owned(), ty, source: (0, 0) }];
        let sources = vec![RowSource::Blocking { function, args }];
        let subplan = Plan { op: Op::FunctionScan { sources, ordinality: false }, schema };
        self.apply_subquery(subplan, slots, Subquery::Scalar, ty)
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

    /// Joins the rows of `sources` to each row of `plan`, over which their arguments are evaluated.
    /// `columns` are their output columns.
    pub(super) fn join_sources(
        &mut self,
        plan: Plan,
        mut sources: Vec<RowSource>,
        ordinality: bool,
        columns: Vec<OutputColumn>,
    ) -> Plan {
        let slots = self.move_to_slots(sources.iter_mut().flat_map(|source| source.scalars_mut()));
        let schema: Vec<OutputColumn> = plan.schema.iter().chain(&columns).cloned().collect();
        let right = Plan { op: Op::FunctionScan { sources, ordinality }, schema: columns };
        if plan.schema.is_empty() && matches!(&plan.op, Op::Values { rows } if rows.len() == 1) {
            return right;
        }
        let (left, right) = (Box::new(plan), Box::new(right));
        Plan { op: Op::LateralJoin { kind: JoinKind::Inner, left, right, slots, on: Vec::new() }, schema }
    }

    /// Attaches the set-returning functions of a select list, which advance in lockstep.
    pub(crate) fn attach_srfs(
        &mut self,
        plan: Plan,
        sets: Vec<PendingColumn>,
        attached: &mut AttachedColumns,
    ) -> Result<Plan> {
        let (mut sources, mut columns, mut rows) = (Vec::new(), Vec::new(), Vec::new());
        for mut pending in sets {
            let start = plan.schema.len() + columns.len();
            let row = Scalar::constant(Datum::Null, TypeKind::Record);
            let by = std::mem::replace(&mut pending.source, PendingSource::Value(row));
            let PendingSource::SetFunction(source) = by else {
                unreachable!("expected a set-returning function")
            };
            // In an expression, a function's several columns form one record value.
            let has_several =
                matches!(&source, RowSource::Call { function, .. } if function.columns.len() > 1);
            match self.settings.record_types.fields(pending.column.ty).filter(|_| has_several) {
                Some(fields) => {
                    let own = fields.iter().map(|f| OutputColumn {
                        name: f.name.clone(),
                        ty: f.ty,
                        source: (0, 0),
                    });
                    columns.extend(own);
                    rows.push((pending, start..start + fields.len()));
                }
                None => {
                    attached.0.push((pending.number, start));
                    columns.push(pending.column);
                }
            }
            sources.push(source);
        }
        let mut plan = self.join_sources(plan, sources, false, columns);
        for (mut pending, fields) in rows {
            let args = fields.map(|index| Scalar::Column { index, ty: plan.schema[index].ty }).collect();
            let (ty, position) = (pending.column.ty, NO_POSITION);
            pending.source = PendingSource::Value(Scalar::Call { function: &ROW, args, ty, position });
            attached.0.push((pending.number, plan.schema.len()));
            plan = crate::bind::check_plan_height(Binder::append_column(plan, pending))?;
        }
        crate::bind::check_plan_height(plan)
    }

    /// Binds function calls in FROM, including ROWS FROM and WITH ORDINALITY.
    pub(crate) fn bind_from_functions(
        &mut self,
        calls: &[FunctionCall],
        ordinality: bool,
        alias: Option<&Alias>,
        types: &[TypeName],
    ) -> Result<(Plan, Scope)> {
        self.levels.push(QueryLevel::new(Scope::default(), Clause::Other("functions in FROM")));
        let bound = calls.iter().map(|call| self.resolve_from_function(call)).collect::<Result<Vec<_>>>();
        let level = self.levels.pop().expect("the level was pushed above");
        let (mut sources, mut columns): (Vec<_>, Vec<_>) = bound?.into_iter().flatten().unzip();
        self.apply_column_definitions(&mut sources, &mut columns, alias, types, calls[0].name.position)?;
        let (plan, attached) = self.attach_pending(Plan::single_row(), level.pending)?;
        sources.iter_mut().flat_map(RowSource::scalars_mut).for_each(|arg| attached.resolve(arg));
        let name = alias.map_or(&calls[0].name.name, |alias| &alias.name.name).clone();
        // A single column that is named after the function takes the relation's alias.
        if let [one] = columns.as_mut_slice()
            && let [column] = one.as_mut_slice()
            && column.name == calls[0].name.name
        {
            column.name.clone_from(&name);
        }
        let row = match (sources.as_slice(), columns.as_slice()) {
            ([RowSource::Routine { called, .. }], _) => Some(called.result.kind),
            ([_], [one]) => one.first().map(|column| column.ty.kind),
            _ => None,
        };
        let row = row.filter(|kind| !ordinality && self.settings.text.fields(*kind).is_some());
        let mut columns: Vec<OutputColumn> = columns.into_iter().flatten().collect();
        if ordinality {
            let ty = Type::new(TypeKind::Int8);
            columns.push(OutputColumn { name: "ordinality".into(), ty, source: (0, 0) });
        }
        let input_width = plan.schema.len();
        let plan = if let [RowSource::Value(value)] = sources.as_slice()
            && !ordinality
        {
            let exprs = vec![value.clone()];
            Plan { op: Op::Project { input: Box::new(plan), exprs }, schema: columns }
        } else {
            let joined = self.join_sources(plan, sources, ordinality, columns.clone());
            let own = columns.iter().zip(input_width..).map(|(c, index)| Scalar::Column { index, ty: c.ty });
            let op = Op::Project { exprs: own.collect(), input: Box::new(joined) };
            Plan { op, schema: columns }
        };
        let plan = self.expand_composite_column(plan, calls[0].name.position)?;
        let mut relation = Relation { row, ..relation_of(&name, &plan.schema) };
        if let Some(alias) = alias {
            super::from::apply_alias(&mut relation, alias, "table")?;
        }
        if let [column] = relation.columns.as_slice()
            && row.is_none()
            && types.is_empty()
            && column.name != name
            && self.settings.text.fields(column.value.ty().kind).is_none()
        {
            // For a scalar function, a whole-row reference yields the scalar itself.
            let whole = ScopeColumn { name: name.clone(), hidden: true, is_system: true, ..column.clone() };
            relation.columns.push(whole);
        }
        relation.position = calls[0].name.position;
        self.annotate_relation(&relation, None);
        Ok((plan, Scope::of(relation)))
    }

    /// Applies a column definition list to a function that returns `record`.
    fn apply_column_definitions(
        &mut self,
        sources: &mut [RowSource],
        columns: &mut [Vec<OutputColumn>],
        alias: Option<&Alias>,
        types: &[TypeName],
        position: usize,
    ) -> Result<()> {
        let syntax = |message: &'static str| Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        let needs_column_list = |source: &RowSource| matches!(source, RowSource::Routine { called, .. } if called.columns.is_empty());
        let Some(record_index) = sources.iter().position(needs_column_list) else {
            return match types {
                [] => Ok(()),
                _ => syntax("a column definition list is only allowed for functions returning \"record\""),
            };
        };
        let (Some(alias), [_, ..]) = (alias, types) else {
            return syntax("a column definition list is required for functions returning \"record\"");
        };
        let RowSource::Routine { called, .. } = &mut sources[record_index] else {
            unreachable!("the source is a routine")
        };
        let mut fields = Vec::with_capacity(types.len());
        for (name, ty) in alias.columns.iter().zip(types) {
            fields.push(Field::new(name.name.clone(), self.resolve_type(ty)?));
        }
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        columns[record_index] = fields.iter().map(column).collect();
        *called = Arc::new(ResolvedRoutine { columns: fields.into(), ..(**called).clone() });
        Ok(())
    }

    /// If the first column of `plan` has a composite type, replaces it with its fields.
    fn expand_composite_column(&mut self, plan: Plan, position: usize) -> Result<Plan> {
        let ty = plan.schema[0].ty;
        let Some(fields) = self.settings.text.fields(ty.kind).map(<[_]>::to_vec) else { return Ok(plan) };
        let value = Scalar::Column { index: 0, ty };
        let (mut exprs, mut schema) = (Vec::new(), Vec::new());
        for (at, field) in fields.iter().enumerate() {
            exprs.push(self.field_at(value.clone(), &fields, at, position)?);
            schema.push(OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) });
        }
        for (index, column) in plan.schema.iter().enumerate().skip(1) {
            exprs.push(Scalar::Column { index, ty: column.ty });
            schema.push(column.clone());
        }
        Ok(Plan { op: Op::Project { input: Box::new(plan), exprs }, schema })
    }

    /// Resolves a function call in FROM to row sources, each with its columns. Only `unnest` with
    /// several arguments yields more than one.
    fn resolve_from_function(&mut self, call: &FunctionCall) -> Result<Vec<(RowSource, Vec<OutputColumn>)>> {
        let (name, position) = (call.name.name.as_str(), call.name.position);
        let is_sorted = call.distinct || !call.order_by.is_empty();
        if call.star || is_sorted || call.filter.is_some() || call.over.is_some() {
            let feature = "*, DISTINCT, ORDER BY, FILTER or OVER in a function call in FROM";
            return Err(SqlError::unsupported(feature).at(position));
        }
        if let Some(syntax) = &call.syntax {
            let value = self.bind_call_syntax(call, syntax)?;
            let column = OutputColumn { name: name.to_owned(), ty: value.ty(), source: (0, 0) };
            return Ok(vec![(RowSource::Value(value), vec![column])]);
        }
        let mut args = self.bind_call_arguments(call)?;
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            return Ok(vec![self.routine_in_from(found)]);
        }
        if call.variadic {
            let value = self.bind_variadic_call(name, args, position)?;
            let column = OutputColumn { name: name.to_owned(), ty: value.ty(), source: (0, 0) };
            return Ok(vec![(RowSource::Value(value), vec![column])]);
        }
        self.select_overload(call, &mut args)?;
        let args = self.to_positional_args(call, args)?;
        if name == "unnest" && args.len() > 1 {
            return args.into_iter().map(|arg| self.resolve_srf(name, vec![arg], position)).collect();
        }
        if let Some((function, _)) = json_record_function(name) {
            let Ok([(document, at)]) = <[_; 1]>::try_from(args) else {
                return Err(self.undefined_function(name, &[], position));
            };
            let ty = Type::new(function.args[0]);
            let document = self.coerce(document, ty, CastContext::Implicit, at)?;
            let column = OutputColumn { name: name.to_owned(), ty, source: (0, 0) };
            return Ok(vec![(RowSource::Call { function, args: vec![document] }, vec![column])]);
        }
        if !lookup_table_function(name).is_empty() {
            return Ok(vec![self.resolve_srf(name, args, position)?]);
        }
        let schema = call.name.schema.as_deref().filter(|schema| *schema != "pg_catalog");
        let value = match schema
            .and_then(|_| self.called_type(schema, name, &args))
            .filter(|ty| ty.domain().is_some() || !ty.kind.is_extension())
        {
            Some(ty) => {
                self.settings.text.check_schema(schema)?;
                self.type_call(ty, name, args, position)?
            }
            None => self.call_by_name(name, args, position)?,
        };
        let value = self.unknown_to_text(value, position)?;
        let column = OutputColumn { name: name.to_owned(), ty: value.ty(), source: (0, 0) };
        Ok(vec![(RowSource::Value(value), vec![column])])
    }
}

fn is_same_source(a: &RowSource, b: &RowSource) -> bool {
    let same = |(a, b): (&Scalar, &Scalar)| a.is_same(b) && !a.is_volatile();
    match (a, b) {
        (RowSource::Call { function: f, args: a }, RowSource::Call { function: g, args: b }) => {
            std::ptr::eq(*f, *g) && a.iter().zip(b).all(same)
        }
        (RowSource::Routine { called: f, args: a, .. }, RowSource::Routine { called: g, args: b, .. }) => {
            f.desc.id() == g.desc.id() && a.iter().zip(b).all(same)
        }
        _ => false,
    }
}

/// Builds the error for a set-returning function in a clause that does not allow one.
fn srf_not_allowed(clause: Clause) -> SqlError {
    let unsupported = |message: String| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
    match clause {
        Clause::AggregateArgument => {
            unsupported("aggregate function calls cannot contain set-returning function calls".into())
                .hint(LATERAL_HINT)
        }
        Clause::Other("functions in FROM") => {
            unsupported("set-returning functions must appear at top level of FROM".into())
        }
        Clause::Grouped => unsupported("set-returning functions are not allowed in HAVING".into()),
        Clause::Other(clause) => unsupported(format!("set-returning functions are not allowed in {clause}")),
    }
}
