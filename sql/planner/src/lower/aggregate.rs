//! Lowers GROUP BY and aggregates.
//!
//! Grouping sets use a single aggregation. Each input row is repeated once per set, the set's
//! number is an extra key, and keys that are not in the set are replaced with NULL.

use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::tree::{
    Expr, Form, Function, GroupItem, NO_POSITION, Node, PRESENT_ATTNUM, Query, Select,
};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{BuiltinRoutine, Volatility, function_by_oid, lookup_function, routine_by_oid};
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::collation::CollationUse;
use super::hoist::{evaluate_once, suspends};
use super::join::join_plans;
use super::query::to_sortable_key;
use super::row::RowBinding;
use super::scalar::{flag, int4, is_not_null, only_if, unknown_function};
use super::window::append_window_value;
use super::{Planner, columns_of, output_column, stack};
use crate::bind::expr::equality_operator;
use crate::bind::query::aggregate::grouping_sets;
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::{AggregateCall, JoinKind, SortKey};

/// The keys of an aggregation.
struct Keys {
    /// The expressions of GROUP BY, then the columns that depend on a grouped primary key.
    values: Vec<Scalar>,
    /// The rows of the FROM clause, with only the columns that are keys. The value of each is the
    /// column with the key's index.
    rows: Vec<RowBinding>,
}

impl Planner<'_> {
    /// Adds the `Aggregate` operator of a grouped query. The current level then has its row.
    pub(super) fn group(&mut self, mut plan: Plan, query: &Query, select: &Select) -> Result<Plan> {
        let mut keys = self.grouping_keys(&mut plan, query, select)?;
        let mut sets = Some(grouping_sets(select)?).filter(|sets| sets.len() > 1).unwrap_or_default();
        sets.iter_mut().for_each(|set| set.extend(select.keys.len()..keys.values.len()));
        let (mut aggregates, mut groupings) = (Vec::new(), Vec::new());
        for output in query.outputs() {
            Node::Expr(output).walk(&mut |node| match node {
                Node::Expr(expr @ Expr { form: Form::Aggregate { query: id, .. }, .. })
                    if *id == query.id =>
                {
                    aggregates.push(expr);
                    false
                }
                Node::Expr(expr) if expr.form == Form::Grouping(query.id) => {
                    groupings.push(expr);
                    false
                }
                _ => true,
            });
        }
        // For each call, the index of the first one that computes the same.
        let (mut calls, mut indexes): (Vec<(&Expr, AggregateCall)>, _) = (Vec::new(), Vec::new());
        for expr in &aggregates {
            let known = calls.iter().position(|(known, _)| known == expr && !self.has_volatile_calls(expr));
            indexes.push(known.unwrap_or(calls.len()));
            if known.is_none() {
                calls.push((expr, self.aggregate_inputs(expr)?));
            }
        }
        self.hoist_inputs(&mut plan, calls.iter_mut().map(|(_, call)| call))?;
        let describe = |key: &Scalar| match key {
            Scalar::Column { index, ty } => OutputColumn { ty: *ty, ..plan.schema[*index].clone() },
            _ => output_column("?column?", key.ty()),
        };
        let mut schema: Vec<_> = keys.values.iter().map(describe).collect();
        let empty_sets = repeat_for_sets(&mut plan, &mut keys.values, &sets);
        schema.extend(keys.values[schema.len()..].iter().map(|key| output_column("set", key.ty())));
        let key_columns = schema.clone();
        // The direct arguments of an ordered-set aggregate are evaluated over the keys.
        self.install_keys(select, &keys.rows, &keys.values);
        let mut results = Vec::with_capacity(calls.len());
        for (expr, call) in &mut calls {
            let original = self.finish_aggregate(&mut plan, &keys.values, expr, call)?;
            results
                .push(self.aggregate_result(Scalar::Column { index: schema.len(), ty: call.ty }, original));
            schema.push(output_column(call.function.name(), call.ty));
        }
        let collated = keys.values.into_iter().zip(&mut schema).map(|(key, column)| {
            let key = self.collate(key, column.ty, CollationUse::Equality);
            column.ty = key.ty();
            key
        });
        let calls = calls.into_iter().map(|(_, call)| call).collect();
        let op = Op::Aggregate { input: Box::new(plan), keys: collated.collect(), calls, empty_sets };
        let columns = columns_of(&key_columns, 0);
        self.install_keys(select, &keys.rows, &columns);
        for (expr, index) in aggregates.into_iter().zip(indexes) {
            self.level().set_computed(expr, false, results[index].clone());
        }
        for expr in groupings {
            self.level().set_computed(expr, false, grouping_mask(expr, select, &sets, columns.last()));
        }
        Ok(self.uncollate_columns(Plan { op, schema }, &key_columns))
    }

    fn grouping_keys(&mut self, plan: &mut Plan, query: &Query, select: &Select) -> Result<Keys> {
        self.compute_sets(plan, &select.keys.iter().collect::<Vec<_>>())?;
        let mut values = self.values_over(plan, &select.keys)?;
        // Spilled rows are grouped later and must keep the key value that they first had.
        values.iter_mut().for_each(|value| evaluate_once(plan, value));
        let ungrouped = query.ungrouped(&[]);
        let mut rows = self.level().rows.clone();
        for row in &mut rows {
            let needs = |form: Form| ungrouped.iter().any(|(reference, _)| reference.form == form);
            let (id, needs_all) = (row.id, needs(Form::WholeRow(row.id)));
            row.columns.retain_mut(|column| {
                let reference = Form::Column(id, column.number);
                let mut index = select.keys.iter().position(|key| key.plain().form == reference);
                if index.is_none()
                    && (needs(reference)
                        || needs_all && (column.is_in_row || column.number == PRESENT_ATTNUM))
                {
                    index = Some(values.len());
                    values.push(column.value.clone());
                }
                index.map(|index| column.value = Scalar::Column { index, ty: column.value.ty() }).is_some()
            });
        }
        Ok(Keys { values, rows })
    }

    /// Makes the current level evaluate the grouping keys as `values`.
    fn install_keys(&mut self, select: &Select, rows: &[RowBinding], values: &[Scalar]) {
        let level = self.level();
        (level.rows, level.computed) = (rows.to_vec(), Vec::new());
        level
            .rows
            .iter_mut()
            .flat_map(|row| &mut row.columns)
            .for_each(|column| column.value.substitute(values));
        for (key, value) in select.keys.iter().zip(values) {
            if !matches!(key.form, Form::Const(_)) {
                level.set_computed(key, true, value.clone());
            } else if select.group_by.iter().any(|item| !matches!(item, GroupItem::Keys(_))) {
                // An equal constant is the key, and NULL in sets without it, only as an output.
                select
                    .items
                    .iter()
                    .filter(|item| *item == key)
                    .for_each(|item| level.set_computed(item, false, value.clone()));
            }
        }
    }

    /// Returns true if two evaluations of an expression may differ, or have effects.
    pub(super) fn has_volatile_calls(&self, expr: &Expr) -> bool {
        let mut is_volatile = |part: &Expr| match part.form.call().map(|call| call.function) {
            Some(Function::BuiltIn(oid)) => {
                function_by_oid(oid).is_some_and(|function| function.volatility == Volatility::Volatile)
            }
            Some(Function::Routine(id)) => self.catalog.routine(id).is_some_and(|desc| {
                desc.definition.aggregate.is_none() && desc.definition.volatility == Volatility::Volatile
            }),
            None => false,
        };
        Node::Expr(expr).find(&mut is_volatile).is_some()
    }

    /// Lowers the function of an aggregate or window call, and what it evaluates for each input
    /// row. The direct arguments are missing, and the sort keys have no collation yet.
    pub(super) fn aggregate_inputs(&mut self, expr: &Expr) -> Result<AggregateCall> {
        let (written, keys, filter) = expr.call_parts();
        let (distinct, within_group) = match expr.form {
            Form::Aggregate { distinct, within_group, .. } => (distinct, within_group),
            _ => (false, false),
        };
        let keys: Vec<&Expr> = keys.iter().map(|key| &key.args[0]).collect();
        let (function, args) = match expr.form.call().expect("an aggregate is a call").function {
            Function::BuiltIn(oid) => {
                let Some(BuiltinRoutine::Aggregate(function)) = routine_by_oid(oid) else {
                    return Err(unknown_function(oid));
                };
                let args = if let (TypeKind::Record, [row]) = (function.result, written) {
                    // The result of `min` and `max` does not have the argument's named type.
                    let row = self.scalar(row)?;
                    vec![self.attach_field_names(row)?]
                } else if within_group {
                    self.arguments(keys.iter().copied())?
                } else {
                    self.arguments(written)?
                };
                (AggregateFunction::BuiltIn(function), args)
            }
            Function::Routine(id) => {
                let all: Vec<Expr> =
                    written.iter().chain(keys.iter().copied().filter(|_| within_group)).cloned().collect();
                let called = self.binder.resolve_routine(&self.binder.routine(id)?, &all, expr.position)?;
                self.binder.required_privileges.add(0, id, Privileges::EXECUTE);
                let function =
                    self.user_aggregate(&called, &all, matches!(expr.form, Form::Window { .. }))?;
                let args = if within_group {
                    self.scalars(keys.iter().copied())?
                } else {
                    self.routine_arguments(id, written, expr.position)?.1
                };
                (AggregateFunction::UserDefined(function), args)
            }
        };
        let mut order = Vec::new();
        // A key that is an argument is taken from there once that has been evaluated.
        for key in
            keys.into_iter().filter(|key| !within_group && function.is_ordered() && !written.contains(key))
        {
            order.push(SortKey { expr: self.scalar(key)?, descending: false, nulls_first: false });
        }
        Ok(AggregateCall {
            function,
            args,
            distinct,
            order,
            filter: filter.map(|filter| self.scalar(filter)).transpose()?,
            ty: expr.ty,
        })
    }

    /// Adds the operators for what the inputs of calls cannot evaluate in place.
    pub(super) fn hoist_inputs<'c>(
        &mut self,
        plan: &mut Plan,
        calls: impl Iterator<Item = &'c mut AggregateCall>,
    ) -> Result<()> {
        let mut inputs = Vec::new();
        for call in calls {
            let values = call.args.iter_mut().chain(call.order.iter_mut().map(|key| &mut key.expr));
            let values: Vec<_> = values.filter(|value| suspends(value) || value.calls_nextval()).collect();
            inputs.push((values, &mut call.filter));
        }
        self.hoist(plan, inputs.iter_mut().flat_map(|(_, filter)| &mut **filter))?;
        for (values, filter) in &mut inputs {
            if let Some(filter) = filter
                && (!values.is_empty() || filter.calls_nextval())
            {
                // An argument is evaluated only for the rows that pass FILTER.
                evaluate_once(plan, filter);
                values.iter_mut().for_each(|value| **value = only_if(filter.clone(), value.clone()));
            }
        }
        let mut values: Vec<_> = inputs.into_iter().flat_map(|(values, _)| values).collect();
        self.hoist(plan, values.iter_mut().map(|value| &mut **value))?;
        values.into_iter().filter(|value| value.calls_nextval()).for_each(|value| evaluate_once(plan, value));
        Ok(())
    }

    /// Lowers a direct argument of an ordered-set aggregate. A volatile one is evaluated once for
    /// each value of the keys `group`.
    fn direct_argument(&mut self, plan: &mut Plan, group: &[Scalar], arg: &Expr) -> Result<Scalar> {
        if !self.has_volatile_calls(arg) {
            return Ok(self.values_over(plan, [arg])?.remove(0));
        }
        if group.is_empty() {
            let mut value = self.evaluated_once(arg)?;
            self.hoist(plan, [&mut value])?;
            return Ok(value);
        }
        let partition =
            group.iter().map(|key| self.collate_key(key.clone(), CollationUse::Order, arg.position));
        let partition = partition.collect::<Result<Vec<_>>>()?;
        let has_previous = append_window_value(plan, &partition, "lag", flag(true));
        let mut value = only_if(Scalar::Not(Box::new(is_not_null(has_previous))), self.scalar(arg)?);
        self.hoist(plan, [&mut value])?;
        evaluate_once(plan, &mut value);
        Ok(append_window_value(plan, &partition, "first_value", value))
    }

    /// Adds the direct arguments, the collations and the input order to a call. Returns what
    /// [`Planner::aggregate_result`] needs.
    fn finish_aggregate(
        &mut self,
        plan: &mut Plan,
        group: &[Scalar],
        expr: &Expr,
        call: &mut AggregateCall,
    ) -> Result<Option<(Type, CollationUse)>> {
        let (written, keys, _) = expr.call_parts();
        let mut others = std::mem::take(&mut call.order).into_iter().map(|key| key.expr);
        if let Form::Aggregate { within_group: true, .. } = expr.form {
            let direct = written.iter().map(|arg| self.direct_argument(plan, group, arg));
            call.args.splice(0..0, direct.collect::<Result<Vec<_>>>()?);
            let original = self.collate_aggregate(call)?;
            // PostgreSQL does not sort the input of a user-defined ordered-set aggregate either.
            // Only support functions written in C can access its sort order.
            let AggregateFunction::BuiltIn(function) = call.function else { return Ok(original) };
            for (key, value) in keys.iter().zip(&call.args[written.len()..]) {
                let Form::SortKey { descending, nulls_first, .. } = key.form else {
                    unreachable!("expected a sort key")
                };
                call.order.push(SortKey { expr: value.clone(), descending, nulls_first });
            }
            // Ordered-set aggregates, other than hypothetical-set ones, ignore NULL inputs.
            if let Some(sorted) = call.args.last().filter(|_| !function.is_hypothetical()) {
                let has_value = is_not_null(sorted.clone());
                call.filter = Some(
                    call.filter
                        .take()
                        .map_or(has_value.clone(), |filter| Scalar::And(vec![filter, has_value])),
                );
            }
            return Ok(original);
        }
        if call.function.is_ordered() {
            let sources: Vec<_> =
                keys.iter().map(|key| written.iter().position(|arg| *arg == key.args[0])).collect();
            for (key, source) in keys.iter().zip(&sources) {
                let value = source
                    .map(|index| call.args[index].clone())
                    .or_else(|| others.next())
                    .expect("each key was lowered");
                call.order.push(to_sortable_key(self.sort_key(key, value)?));
            }
            // PostgreSQL implements DISTINCT by sorting, so match its order.
            for (index, arg) in call.args.iter().enumerate().filter(|_| call.distinct) {
                if !matches!(arg, Scalar::Const { .. }) && !sources.contains(&Some(index)) {
                    let expr = self.collate_key(arg.clone(), CollationUse::Order, expr.position)?;
                    call.order.push(to_sortable_key(SortKey { expr, descending: false, nulls_first: false }));
                }
            }
        }
        self.collate_aggregate(call)
    }
}

/// Computes `GROUPING(...)` from the number of a row's grouping set.
fn grouping_mask(call: &Expr, select: &Select, sets: &[Vec<usize>], set: Option<&Scalar>) -> Scalar {
    let Some(set) = set.filter(|_| !sets.is_empty()) else { return int4(0) };
    let mask = |set: &Vec<usize>| {
        let is_grouped = |arg: &Expr| set.iter().any(|key| select.keys.get(*key) == Some(arg));
        Datum::Int4(call.args.iter().fold(0, |mask, arg| mask << 1 | i32::from(!is_grouped(arg))))
    };
    let masks =
        Scalar::constant(Datum::array(TypeKind::Int4, sets.iter().map(mask).collect()), TypeKind::Int4Array);
    Scalar::Call {
        function: lookup_function("array_subscript")[0],
        args: vec![masks, set.clone()],
        ty: call.ty,
        position: NO_POSITION,
    }
}

/// Repeats each input row once per grouping set, and makes `keys` NULL in the sets that omit them.
/// Does nothing for a plain GROUP BY.
///
/// Returns the numbers of the empty grouping sets, each of which produces a group even if there are
/// no input rows.
fn repeat_for_sets(plan: &mut Plan, keys: &mut Vec<Scalar>, sets: &[Vec<usize>]) -> Vec<i32> {
    if sets.is_empty() {
        return Vec::new();
    }
    let (numbered, column) = (|| sets.iter().zip(1..), output_column("set", TypeKind::Int4));
    let set = Scalar::Column { index: plan.schema.len(), ty: column.ty };
    let equals = equality_operator(TypeKind::Int4).expect("int4 has an equality operator");
    for (index, key) in keys.iter_mut().enumerate() {
        let items: Vec<_> =
            numbered().filter(|(set, _)| set.contains(&index)).map(|(_, number)| int4(number)).collect();
        if items.len() < sets.len() {
            *key = only_if(Scalar::InList { left: Box::new(set.clone()), items, equals }, key.clone());
        }
    }
    keys.push(set);
    let numbers = Plan {
        op: Op::Values { rows: numbered().map(|(_, number)| vec![int4(number)]).collect() },
        schema: vec![column],
    };
    // Every row matches, so this is a cross join. A left join keeps the input on the left side,
    // regardless of row estimates.
    stack(plan, |input| join_plans(JoinKind::Left, input, numbers, Vec::new(), Vec::new()));
    numbered().filter(|(set, _)| set.is_empty()).map(|(_, number)| number).collect()
}
