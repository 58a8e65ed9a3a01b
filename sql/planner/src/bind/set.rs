//! Functions that return sets: in select lists, and in FROM.

use std::sync::Arc;

use super::coerce::{NOWHERE, choose};
use super::document::objects_of;
use super::function::with_shape;
use super::open::{concrete, element_of};
use super::scope::{Applied, AppliedBy, Clause, Level, Relation, Scope, ScopeColumn, relation_of};
use super::{Binder, Placed};
use crate::ast::{Alias, CastContext, FunctionCall, TypeName};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::{Called, Scalar};
use crate::func::{Builtin, ROW, lookup_table_function};
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::{JoinKind, RowSource};
use crate::types::{Datum, Field, Type, TypeKind};

const INTO_FROM: &str = "You might be able to move the set-returning function into a LATERAL FROM item.";

impl Binder<'_> {
    /// A call of a set-returning function, and its columns.
    fn set_call(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<(RowSource, Vec<OutputColumn>)> {
        let given: Vec<TypeKind> = args.iter().map(|(a, _)| a.ty().kind).collect();
        let candidates: Vec<_> =
            lookup_table_function(name).into_iter().filter(|f| f.args.len() == given.len()).collect();
        let signatures: Vec<Vec<TypeKind>> = candidates.iter().map(|f| f.args.to_vec()).collect();
        let Ok(Some(i)) = choose(&signatures, &given, self.casts()) else {
            return Err(self.no_function(name, &args, position));
        };
        let function = candidates[i];
        let element = element_of(function.args, &given);
        let args = args.into_iter().zip(function.args).map(|((arg, at), to)| {
            self.coerce(arg, Type::new(concrete(*to, element)), CastContext::Implicit, at)
        });
        let args = args.collect::<Result<Vec<_>>>()?;
        let columns = function.columns.iter().map(|(column, kind)| OutputColumn {
            name: (*column).to_owned(),
            ty: with_shape(Type::new(concrete(*kind, element)), &args),
            source: (0, 0),
        });
        let columns: Vec<OutputColumn> = columns.collect();
        Ok((RowSource::Call { function, args }, columns))
    }

    /// A call in an expression: its rows are joined to the row that the expression is over.
    pub(super) fn set_in_expression(
        &mut self,
        name: &str,
        args: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        self.check_place_of_set(position)?;
        let (source, mut columns) = self.set_call(name, args, position)?;
        let column = if columns.len() == 1 {
            columns.remove(0)
        } else {
            let fields: Vec<Field> = columns.into_iter().map(|c| Field::new(c.name, c.ty)).collect();
            OutputColumn { name: name.to_owned(), ty: Type::record_of(&fields), source: (0, 0) }
        };
        self.joined_set(source, column.name, column.ty, position)
    }

    fn check_place_of_set(&self, position: usize) -> Result<()> {
        let level = self.levels.last().expect("an expression is bound within a level");
        if level.takes_sets { Ok(()) } else { Err(misplaced(level.clause).at(position)) }
    }

    /// What returns a set of single values, in an expression.
    pub(super) fn joined_set(
        &mut self,
        source: RowSource,
        name: String,
        ty: Type,
        position: usize,
    ) -> Result<Scalar> {
        self.check_place_of_set(position)?;
        self.sets += 1;
        self.last_set = position;
        // What is written twice is one set, as with PostgreSQL.
        let known = self.level().applies.iter().find_map(|applied| match &applied.by {
            AppliedBy::Set(other) if is_same(other, &source) => Some(applied.value()),
            _ => None,
        });
        Ok(known.unwrap_or_else(|| self.applied(AppliedBy::Set(source), name, ty)))
    }

    /// A call of a function that waits: a subquery, which runs for each row.
    pub(super) fn waiting_call(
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
            // What has no slots would run once for all rows.
            slots.push((self.slots, Scalar::constant(Datum::Null, TypeKind::Bool)));
        }
        self.slots += slots.len();
        let schema = vec![OutputColumn { name: function.name.to_owned(), ty, source: (0, 0) }];
        let sources = vec![RowSource::Waits { function, args }];
        let subplan = Plan { op: Op::FunctionScan { sources, ordinality: false }, schema };
        self.apply_subquery(subplan, slots, Subquery::Scalar, ty)
    }

    /// Refuses what is bound by `bind` where it calls a set-returning function.
    pub(super) fn without_sets<T>(
        &mut self,
        construct: &str,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let before = self.sets;
        let bound = bind(self)?;
        if self.sets == before {
            return Ok(bound);
        }
        let message = format!("set-returning functions are not allowed in {construct}");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint(INTO_FROM).at(self.last_set))
    }

    /// Joins the rows of functions to each row of a plan, over which their arguments are. `columns` are theirs.
    fn join_sources(
        &mut self,
        plan: Plan,
        mut sources: Vec<RowSource>,
        ordinality: bool,
        columns: Vec<OutputColumn>,
    ) -> Plan {
        let slots = self.slots_for(sources.iter_mut().flat_map(|source| source.scalars_mut()));
        let schema: Vec<OutputColumn> = plan.schema.iter().chain(&columns).cloned().collect();
        let right = Plan { op: Op::FunctionScan { sources, ordinality }, schema: columns };
        if plan.schema.is_empty() && matches!(&plan.op, Op::Values { rows } if rows.len() == 1) {
            return right;
        }
        let (left, right) = (Box::new(plan), Box::new(right));
        Plan { op: Op::LateralJoin { kind: JoinKind::Inner, left, right, slots, on: Vec::new() }, schema }
    }

    /// Joins the sets of a select list, which go on in step.
    pub(super) fn attach_sets(
        &mut self,
        plan: Plan,
        sets: Vec<Applied>,
        placed: &mut Placed,
    ) -> Result<Plan> {
        let (mut sources, mut columns, mut rows) = (Vec::new(), Vec::new(), Vec::new());
        for mut applied in sets {
            let begin = plan.schema.len() + columns.len();
            let row = Scalar::constant(Datum::Null, TypeKind::Record);
            let by = std::mem::replace(&mut applied.by, AppliedBy::Value(row));
            let AppliedBy::Set(source) = by else { unreachable!("the others are attached by themselves") };
            // Several columns are one value here.
            let has_several =
                matches!(&source, RowSource::Call { function, .. } if function.columns.len() > 1);
            match applied.column.ty.record_fields().filter(|_| has_several) {
                Some(fields) => {
                    let own = fields.iter().map(|f| OutputColumn {
                        name: f.name.clone(),
                        ty: f.ty,
                        source: (0, 0),
                    });
                    columns.extend(own);
                    rows.push((applied, begin..begin + fields.len()));
                }
                None => {
                    placed.0.push((applied.number, begin));
                    columns.push(applied.column);
                }
            }
            sources.push(source);
        }
        let mut plan = self.join_sources(plan, sources, false, columns);
        for (mut applied, fields) in rows {
            let args = fields.map(|index| Scalar::Column { index, ty: plan.schema[index].ty }).collect();
            let (ty, position) = (applied.column.ty, NOWHERE);
            applied.by = AppliedBy::Value(Scalar::Call { function: &ROW, args, ty, position });
            placed.0.push((applied.number, plan.schema.len()));
            plan = super::within_height(Binder::append(plan, applied))?;
        }
        super::within_height(plan)
    }

    /// Functions in FROM.
    pub(super) fn functions_in_from(
        &mut self,
        calls: &[FunctionCall],
        ordinality: bool,
        alias: Option<&Alias>,
        types: &[TypeName],
    ) -> Result<(Plan, Scope)> {
        self.levels.push(Level::new(Scope::default(), Clause::Other("functions in FROM")));
        let bound = calls.iter().map(|call| self.sources_of(call)).collect::<Result<Vec<_>>>();
        let level = self.levels.pop().expect("it was pushed");
        let (mut sources, mut columns): (Vec<_>, Vec<_>) = bound?.into_iter().flatten().unzip();
        self.define_columns(&mut sources, &mut columns, alias, types, calls[0].name.position)?;
        let (plan, placed) = self.attach(Plan::single_row(), level.applies)?;
        sources.iter_mut().flat_map(RowSource::scalars_mut).for_each(|arg| placed.place(arg));
        let name = alias.map_or(&calls[0].name.name, |alias| &alias.name.name).clone();
        // A single value without a name of its own goes by that of the whole.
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
        let below = plan.schema.len();
        let plan = if let [RowSource::Value(value)] = sources.as_slice()
            && !ordinality
        {
            let exprs = vec![value.clone()];
            Plan { op: Op::Project { input: Box::new(plan), exprs }, schema: columns }
        } else {
            let joined = self.join_sources(plan, sources, ordinality, columns.clone());
            let own = columns.iter().zip(below..).map(|(c, index)| Scalar::Column { index, ty: c.ty });
            let op = Op::Project { exprs: own.collect(), input: Box::new(joined) };
            Plan { op, schema: columns }
        };
        let plan = self.expanded(plan, calls[0].name.position)?;
        let mut relation = Relation { row, ..relation_of(&name, &plan.schema) };
        if let Some(alias) = alias {
            super::from::rename(&mut relation, alias, "table")?;
        }
        if let [column] = relation.columns.as_slice()
            && row.is_none()
            && types.is_empty()
            && column.name != name
            && self.settings.text.fields(column.value.ty().kind).is_none()
        {
            // The row of a function that returns a single value is that value.
            let whole = ScopeColumn { name: name.clone(), hidden: true, is_system: true, ..column.clone() };
            relation.columns.push(whole);
        }
        relation.position = calls[0].name.position;
        self.note_relation(&relation, None);
        Ok((plan, Scope::of(relation)))
    }

    /// Gives the rows of a function that returns `record` the columns that its alias defines.
    fn define_columns(
        &mut self,
        sources: &mut [RowSource],
        columns: &mut [Vec<OutputColumn>],
        alias: Option<&Alias>,
        types: &[TypeName],
        position: usize,
    ) -> Result<()> {
        let syntax = |message: &'static str| Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(position));
        let is_open = |source: &RowSource| matches!(source, RowSource::Routine { called, .. } if called.columns.is_empty());
        let Some(open) = sources.iter().position(is_open) else {
            return match types {
                [] => Ok(()),
                _ => syntax("a column definition list is only allowed for functions returning \"record\""),
            };
        };
        let (Some(alias), [_, ..]) = (alias, types) else {
            return syntax("a column definition list is required for functions returning \"record\"");
        };
        let RowSource::Routine { called, .. } = &mut sources[open] else { unreachable!("it is one") };
        let mut fields = Vec::with_capacity(types.len());
        for (name, ty) in alias.columns.iter().zip(types) {
            fields.push(Field::new(name.name.clone(), self.resolve_type(ty)?));
        }
        let column = |field: &Field| OutputColumn { name: field.name.clone(), ty: field.ty, source: (0, 0) };
        columns[open] = fields.iter().map(column).collect();
        *called = Arc::new(Called { columns: fields.into(), ..(**called).clone() });
        Ok(())
    }

    /// A plan whose first column, where it is of a composite type, is replaced by its fields.
    fn expanded(&mut self, plan: Plan, position: usize) -> Result<Plan> {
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

    /// What a call in FROM makes rows of, with the columns of each.
    fn sources_of(&mut self, call: &FunctionCall) -> Result<Vec<(RowSource, Vec<OutputColumn>)>> {
        let (name, position) = (call.name.name.as_str(), call.name.position);
        let is_sorted = call.distinct || !call.order_by.is_empty();
        if call.star || is_sorted || call.filter.is_some() || call.over.is_some() {
            let feature = "*, DISTINCT, ORDER BY, FILTER or OVER in a function's call in FROM";
            return Err(SqlError::unsupported(feature).at(position));
        }
        let mut args = self.call_arguments(call)?;
        if let Some(found) = self.find_routine(call, &mut args, position)? {
            return Ok(vec![self.routine_in_from(found)]);
        }
        if call.variadic {
            let value = self.spread_call(name, args, position)?;
            let column = OutputColumn { name: name.to_owned(), ty: value.ty(), source: (0, 0) };
            return Ok(vec![(RowSource::Value(value), vec![column])]);
        }
        let args = self.by_position(call, args)?;
        if name == "unnest" && args.len() > 1 {
            return args.into_iter().map(|arg| self.set_call(name, vec![arg], position)).collect();
        }
        if let Some((function, _)) = objects_of(name) {
            let Ok([(document, at)]) = <[_; 1]>::try_from(args) else {
                return Err(self.no_function(name, &[], position));
            };
            let ty = Type::new(function.args[0]);
            let document = self.coerce(document, ty, CastContext::Implicit, at)?;
            let column = OutputColumn { name: name.to_owned(), ty, source: (0, 0) };
            return Ok(vec![(RowSource::Call { function, args: vec![document] }, vec![column])]);
        }
        if !lookup_table_function(name).is_empty() {
            return Ok(vec![self.set_call(name, args, position)?]);
        }
        let schema = call.name.schema.as_deref().filter(|schema| *schema != "pg_catalog");
        let value = match schema
            .and_then(|_| self.called_type(schema, name, &args))
            .filter(|kind| !kind.is_extension())
        {
            Some(kind) => {
                self.settings.text.check_schema(schema)?;
                self.type_call(kind, name, args, position)?
            }
            None => self.function_by_name(name, args, position)?,
        };
        let value = self.known(value, position)?;
        let column = OutputColumn { name: name.to_owned(), ty: value.ty(), source: (0, 0) };
        Ok(vec![(RowSource::Value(value), vec![column])])
    }
}

fn is_same(a: &RowSource, b: &RowSource) -> bool {
    let same = |(a, b): (&Scalar, &Scalar)| a.same(b) && !a.is_volatile();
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

/// The error for a set-returning function in a clause that has no place for its rows.
fn misplaced(clause: Clause) -> SqlError {
    let refused = |message: String| SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message);
    match clause {
        Clause::AggregateArgument => {
            refused("aggregate function calls cannot contain set-returning function calls".into())
                .hint(INTO_FROM)
        }
        Clause::Other("functions in FROM") => {
            refused("set-returning functions must appear at top level of FROM".into())
        }
        Clause::Grouped => refused("set-returning functions are not allowed in HAVING".into()),
        Clause::Other(clause) => refused(format!("set-returning functions are not allowed in {clause}")),
    }
}
