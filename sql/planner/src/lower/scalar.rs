//! Lowers expressions to [`Scalar`]s.

use std::sync::Arc;

use cairn_sql_catalog::tree::{Call, Expr, Form, Function, NO_POSITION, SubqueryKind};
use cairn_sql_expr::func::{
    self, Builtin, BuiltinRoutine, CALL_VARIADIC, FIELD_SELECT, IDENTITY_NEXTVAL, MAKE_MULTIRANGE,
    MAKE_RANGE, ROW as ROW_FUNCTION, ROW_IS_NOT_NULL, ROW_IS_NULL, Volatility, function_by_oid,
    lookup_operator,
};
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::range::{self, Multirange};
use cairn_sql_types::{Datum, Field, Oid, Repr, Result, Type, TypeKind, interrupt};

use super::Planner;
use super::collation::with_collation;
use super::hoist::suspends;
use super::merge::MERGE_ROW;
use super::system_columns::is_ctid;

/// Collects the values of a [`Scalar::Let`], which an expression uses more than once.
#[derive(Default)]
pub(super) struct LetBuilder {
    values: Vec<Scalar>,
}

impl LetBuilder {
    /// Adds a value and returns the reference to use in its place. Constants, parameters and plain
    /// columns are returned unchanged, so that the optimizer still recognizes conditions on
    /// columns.
    pub fn share(&mut self, value: Scalar) -> Scalar {
        if matches!(
            value,
            Scalar::Const { .. } | Scalar::Param { .. } | Scalar::Outer { .. } | Scalar::Column { .. }
        ) {
            return value;
        }
        let ty = value.ty();
        self.values.push(value);
        Scalar::Local { index: self.values.len() - 1, ty }
    }

    /// Wraps `body` in a `Let`, unless no value was added.
    pub fn finish(self, body: Scalar) -> Scalar {
        if self.values.is_empty() { body } else { Scalar::Let { values: self.values, body: Box::new(body) } }
    }
}

impl Planner<'_> {
    pub(super) fn scalars<'e>(&mut self, exprs: impl IntoIterator<Item = &'e Expr>) -> Result<Vec<Scalar>> {
        exprs.into_iter().map(|expr| self.scalar(expr)).collect()
    }

    /// Lowers an expression over the current level's row. Its subqueries are added to the level.
    pub(super) fn scalar(&mut self, expr: &Expr) -> Result<Scalar> {
        interrupt::checkpoint();
        if let Some(value) = self.computed(expr) {
            return Ok(value);
        }
        let (args, ty) = (&expr.args, expr.ty);
        Ok(match &expr.form {
            Form::Const(_) => {
                Scalar::Const { value: expr.value().expect("a loaded constant has a value"), ty }
            }
            Form::Param(index) => Scalar::Param { index: *index, ty },
            Form::Column(id, number) => self.column(*id, *number)?,
            Form::MergeAction => self.column(MERGE_ROW, 1)?,
            Form::WholeRow(id) => self.whole_row(*id, ty)?,
            Form::JoinRow(id, _) => {
                let values = self.scalars(args)?;
                self.row_if_present(*id, values, ty)?
            }
            Form::Operand(index) => {
                self.operands.last().expect("a construct supplies its operands")[*index].clone()
            }
            Form::JoinColumn(..) | Form::Named(..) | Form::Omitted | Form::Filter | Form::SortKey { .. } => {
                self.scalar(&args[0])?
            }
            Form::Call(call) => self.call(call, expr)?,
            Form::NextIdentity(sequence) => {
                let args = vec![Scalar::constant(Datum::Oid(*sequence), TypeKind::Regclass)];
                Scalar::Call { function: &IDENTITY_NEXTVAL, args, ty, position: NO_POSITION }
            }
            Form::Cast(cast) => self.cast(*cast, expr)?,
            Form::Collate(oid) => with_collation(self.scalar(&args[0])?, Derivation::explicit(*oid)),
            Form::And => Scalar::And(self.scalars(args)?),
            Form::Or => Scalar::Or(self.scalars(args)?),
            Form::Not if args[0].form == Form::IsDistinct && self.computed(&args[0]).is_none() => {
                self.is_distinct(&args[0].args[0], true)?
            }
            Form::Not => negate(self.scalar(&args[0])?),
            Form::IsNull { negated } => self.is_null(&args[0], *negated)?,
            Form::IsBool { value, negated } => {
                let operand = self.scalar(&args[0])?;
                let test = match value {
                    None => Scalar::IsNull(Box::new(operand)),
                    Some(value) => Scalar::Coalesce {
                        args: vec![negated_if(!value, operand), flag(false)],
                        ty: TypeKind::Bool.into(),
                    },
                };
                negated_if(*negated, test)
            }
            Form::IsDistinct => self.is_distinct(&args[0], false)?,
            Form::AnyArray { operator, all } => self.any_array(builtin(*operator)?, *all, expr)?,
            Form::InList { negated } => self.in_list(args, *negated)?,
            Form::RowCompare => self.row_comparison(args)?,
            Form::Case { has_operand } => self.case(args, *has_operand, ty)?,
            Form::Coalesce => Scalar::Coalesce { args: self.scalars(args)?, ty },
            Form::NullIf => {
                let mut shared = LetBuilder::default();
                let value = shared.share(self.scalar(&args[0])?);
                let is_equal = self.with_operands(vec![value.clone()], |planner| planner.scalar(&args[1]))?;
                let whens = vec![(is_equal, Scalar::Const { value: Datum::Null, ty })];
                shared.finish(Scalar::Case { whens, otherwise: Some(Box::new(value)), ty })
            }
            Form::MinMax { greatest } => {
                self.scalars(args).and_then(|args| self.build_min_max(*greatest, args, ty))?
            }
            Form::Subquery(subquery) => self.subquery(subquery, expr)?,
            Form::Array if ty.kind == TypeKind::RecordArray => {
                let items = self.scalars(args)?.into_iter().map(|item| self.attach_field_names(item));
                Scalar::Array { items: items.collect::<Result<_>>()?, ty }
            }
            Form::Array => Scalar::Array { items: self.scalars(args)?, ty },
            Form::Row(numbers) => self.row(numbers, expr)?,
            Form::Field(..) => self.scalar(&args[0]).and_then(|row| self.field(row, expr))?,
            Form::Subscript(bounds) => self.subscript(bounds, expr)?,
            Form::Assign(steps) => self.assign(*steps, &args[0], &args[1])?,
            Form::MakeRange => self.make_range(expr)?,
            Form::Syntax { syntax, .. } => self.syntax(syntax, expr)?,
            // Only a rule can move one of these to a place where no operator computes it.
            Form::SetFunction(_)
            | Form::JsonRecords(_)
            | Form::Aggregate { .. }
            | Form::Window { .. }
            | Form::Grouping(_) => {
                return Err(SqlError::unsupported("an aggregate, window or set-returning function here"));
            }
            Form::Output(_) | Form::Default => {
                return Err(SqlError::new(SqlState::INTERNAL, "unexpected placeholder in a query tree"));
            }
        })
    }

    /// Returns the value of an expression that an operator has computed.
    fn computed(&mut self, expr: &Expr) -> Option<Scalar> {
        let can_be_outer =
            matches!(expr.form, Form::Aggregate { .. } | Form::Grouping(_) | Form::WholeRow(_));
        for (depth, level) in self.levels.iter().enumerate().rev() {
            if let Some(value) = level.find_computed(expr) {
                return Some(self.capture(depth, value.clone()));
            }
            if !level.is_transparent && !can_be_outer {
                break;
            }
        }
        None
    }

    fn call(&mut self, call: &Call, expr: &Expr) -> Result<Scalar> {
        let function = match call.function {
            Function::BuiltIn(oid) => match builtin(oid)? {
                function if function.name == "query_to_xml" => return self.query_to_xml(oid, expr),
                function => function,
            },
            Function::Routine(id) => return self.call_routine(id, expr),
        };
        if let func::Body::Async(_) = function.body {
            return self.blocking_call(function, expr);
        }
        if self.orders_ctids(function, expr) {
            return self.ctid_ordering(function, expr);
        }
        // `pg_typeof` does not read its argument, so a literal keeps the type `unknown`.
        let mut args = if function.name == "pg_typeof" {
            self.scalars(&expr.args)?
        } else {
            self.arguments(&expr.args)?
        };
        if call.variadic {
            args.insert(
                0,
                Scalar::constant(Datum::Oid(BuiltinRoutine::Scalar(function).oid()), TypeKind::Oid),
            );
            return self.build_call(&CALL_VARIADIC, args, expr.ty, expr.position);
        }
        let collation = self.binder.input_collation(&expr.args)?;
        self.build_collated_call(function, args, expr.ty, collation, expr.position)
    }

    /// Lowers the arguments of a built-in function. A literal that it accepts as `"any"` is text.
    pub(super) fn arguments<'e>(&mut self, args: impl IntoIterator<Item = &'e Expr>) -> Result<Vec<Scalar>> {
        let typed = |value: Scalar| match value.ty() {
            ty if ty.kind == TypeKind::Unknown => value.retyped(ty.with_kind(TypeKind::Text)),
            _ => value,
        };
        Ok(self.scalars(args)?.into_iter().map(typed).collect())
    }

    /// Builds a call of a built-in function. Folds it to a constant if the function is immutable
    /// and all arguments are constants.
    pub(crate) fn build_call(
        &mut self,
        function: &'static Builtin,
        args: Vec<Scalar>,
        ty: Type,
        position: usize,
    ) -> Result<Scalar> {
        let constant = function.volatility == Volatility::Immutable
            && args.iter().all(|arg| matches!(arg, Scalar::Const { .. }));
        if constant {
            let (mut types, values): (Vec<Type>, Vec<Datum>) = args
                .iter()
                .map(|arg| match arg {
                    Scalar::Const { value, ty } => (*ty, value.clone()),
                    _ => unreachable!("all arguments are constants"),
                })
                .unzip();
            types.push(ty);
            let mut context = EvalContext::planning();
            context.text = self.settings.text.clone();
            // Defer errors to execution, because the call may never be evaluated.
            if let Ok(value) = function.call(&context, &types, &values) {
                return Ok(Scalar::Const { value, ty });
            }
        }

        Ok(Scalar::Call { function, args, ty, position })
    }

    /// Calls a builtin whose arguments already have the declared types.
    pub(crate) fn call_internal(&mut self, function: &'static Builtin, args: Vec<Scalar>) -> Result<Scalar> {
        self.build_call(function, args, function.result.into(), NO_POSITION)
    }

    fn is_null(&mut self, operand: &Expr, negated: bool) -> Result<Scalar> {
        let test = |value| negated_if(negated, Scalar::IsNull(Box::new(value)));
        if matches!(operand.form, Form::Row(_))
            && operand.ty.kind == TypeKind::Record
            && self.computed(operand).is_none()
        {
            let mut tests: Vec<_> = self.arguments(&operand.args)?.into_iter().map(test).collect();
            return Ok(if tests.len() > 1 { Scalar::And(tests) } else { tests.pop().unwrap_or(flag(true)) });
        }
        let value = self.scalar(operand)?;
        match value.ty().kind.repr() {
            Repr::Record => {
                self.call_internal(if negated { &ROW_IS_NOT_NULL } else { &ROW_IS_NULL }, vec![value])
            }
            _ => Ok(test(value)),
        }
    }

    /// Lowers `IS [NOT] DISTINCT FROM`, given the call of `=`.
    pub(super) fn is_distinct(&mut self, equality: &Expr, negated: bool) -> Result<Scalar> {
        let function = lookup_operator(if negated { "IS NOT DISTINCT FROM" } else { "IS DISTINCT FROM" })[0];
        let (operands, collation) =
            (self.scalars(&equality.args)?, self.binder.input_collation(&equality.args)?);
        self.build_collated_call(function, operands, equality.ty, collation, equality.position)
    }

    fn any_array(&mut self, operator: &'static Builtin, all: bool, expr: &Expr) -> Result<Scalar> {
        // `ctid = ANY (ARRAY(query))` means `ctid IN (query)`, which can look up all columns of a
        // key. An array yields only the first, and each row found would have to search it again.
        if let Form::Subquery(rows) = &expr.args[1].form
            && (rows.kind, operator.symbol, all) == (SubqueryKind::Array, "=", false)
            && is_ctid(&expr.args[0])
            && matches!(&rows.query.columns[..], [column] if column.ty.kind == TypeKind::Tid)
            && self.computed(&expr.args[1]).is_none()
        {
            let left = self.scalar(&expr.args[0])?;
            let (plan, slots) = self.nested_plan(|planner| planner.query(&rows.query))?;
            return Ok(self.compare_with_rows(left, operator, false, plan, slots));
        }
        let (mut left, mut array) = (self.scalar(&expr.args[0])?, self.scalar(&expr.args[1])?);
        let collation = self.binder.input_collation(&expr.args)?;
        let equals = match (operator.symbol, all) {
            ("=", false) => Some(operator),
            ("<>", true) => sibling(operator, "="),
            _ => None,
        };
        if let (Some(equals), Scalar::Array { items, .. }) =
            (equals.filter(|equals| equals.args[0] == equals.args[1]), &mut array)
            && !items.is_empty()
            && items.iter().all(|item| !item.ty().kind.is_array())
        {
            self.collate_operands(
                equals,
                collation,
                std::iter::once(&mut left).chain(items.iter_mut()).collect(),
            )?;
            return Ok(negated_if(
                all,
                Scalar::InList { left: Box::new(left), items: std::mem::take(items), equals },
            ));
        }
        self.collate_operands(operator, collation, vec![&mut left, &mut array])?;
        Ok(Scalar::AnyArray { left: Box::new(left), operator, array: Box::new(array), all })
    }

    /// Lowers the tests of an IN list. Comparisons of one value in one type become one list, which
    /// an index can answer.
    fn in_list(&mut self, tests: &[Expr], negated: bool) -> Result<Scalar> {
        let tests = self.scalars(tests)?;
        let parts = |test: &Scalar| match test {
            Scalar::InList { left, items, equals } => Some(((**left).clone(), items.clone(), *equals)),
            Scalar::Call { function, args, .. }
                if function.symbol == "=" && function.args[0] == function.args[1] =>
            {
                Some((args[0].clone(), vec![args[1].clone()], *function))
            }
            _ => None,
        };
        let merged = tests.iter().map(parts).reduce(|all, next| {
            let ((left, mut items, equals), (other, more, function)) = (all?, next?);
            items.extend(more);
            (left.is_same(&other) && std::ptr::eq(equals, function)).then_some((left, items, equals))
        });
        Ok(
            match merged.flatten().filter(|_| tests.iter().all(|test| !test.is_volatile() && !suspends(test)))
            {
                _ if negated => Scalar::And(tests),
                Some((left, items, equals)) => Scalar::InList { left: Box::new(left), items, equals },
                None => Scalar::Or(tests),
            },
        )
    }

    /// Lowers an ordering of rows as `a < x OR (a = x AND (b < y OR ...))`.
    fn row_comparison(&mut self, fields: &[Expr]) -> Result<Scalar> {
        let (last, leading) = fields.split_last().expect("the rows are not empty");
        let mut test = self.scalar(last)?;
        for field in leading.iter().rev() {
            let operator = builtin_of(field).expect("the binder accepts only built-in operators");
            let (mut shared, collation) = (LetBuilder::default(), self.binder.input_collation(&field.args)?);
            let operands: Vec<_> =
                self.scalars(&field.args)?.into_iter().map(|value| shared.share(value)).collect();
            let mut compare = |symbol| {
                let function = sibling(operator, symbol).ok_or_else(|| {
                    SqlError::unsupported(format!("operator {} on these rows", operator.symbol))
                })?;
                self.build_collated_call(function, operands.clone(), field.ty, collation, field.position)
            };
            test = shared.finish(Scalar::Or(vec![
                compare(&operator.symbol[..1])?,
                Scalar::And(vec![compare("=")?, test]),
            ]));
        }
        Ok(test)
    }

    fn case(&mut self, args: &[Expr], has_operand: bool, ty: Type) -> Result<Scalar> {
        let (operand, args) = args.split_at(usize::from(has_operand));
        let (otherwise, branches) = args.split_last().expect("CASE has an ELSE result");
        let mut shared = LetBuilder::default();
        let operand: Vec<_> = self.scalars(operand)?.into_iter().map(|value| shared.share(value)).collect();
        let mut whens = Vec::with_capacity(branches.len() / 2);
        for branch in branches.chunks(2) {
            let condition = self.with_operands(operand.clone(), |planner| planner.scalar(&branch[0]))?;
            whens.push((condition, self.scalar(&branch[1])?));
        }
        let otherwise = Some(self.scalar(otherwise)?)
            .filter(|value| !matches!(value, Scalar::Const { value: Datum::Null, .. }));
        Ok(shared.finish(Scalar::Case { whens, otherwise: otherwise.map(Box::new), ty }))
    }

    /// Lowers a row constructor. Fields that its type has gained since are NULL.
    fn row(&mut self, numbers: &[i16], expr: &Expr) -> Result<Scalar> {
        let values = match self.binder.named_fields(expr.ty) {
            None => self.scalars(&expr.args)?,
            Some(fields) => {
                let value =
                    |(number, field): &(i16, Field)| match numbers.iter().position(|given| given == number) {
                        Some(index) => self.scalar(&expr.args[index]),
                        None => Ok(Scalar::Const { value: Datum::Null, ty: field.ty }),
                    };
                fields.iter().map(value).collect::<Result<_>>()?
            }
        };
        self.build_call(&ROW_FUNCTION, values, expr.ty, expr.position)
    }

    /// Returns the current index and the name of the field that `selection` selects.
    pub(super) fn locate_field(&self, selection: &Expr) -> Result<(usize, String)> {
        let number = match &selection.form {
            Form::Field(number, Some(name)) => return Ok((*number as usize - 1, name.clone())),
            Form::Field(number, None) => *number,
            _ => unreachable!("expected the selection of a field"),
        };
        let mut fields =
            self.binder.named_fields(selection.args[0].ty).unwrap_or_default().into_iter().enumerate();
        let found = fields.find(|(_, (other, field))| *other == number && field.ty.kind == selection.ty.kind);
        let missing = || {
            SqlError::new(
                SqlState::UNDEFINED_COLUMN,
                format!("attribute {number} of a row type has been dropped or changed"),
            )
        };
        found.map(|(index, (_, field))| (index, field.name)).ok_or_else(missing)
    }

    /// Selects from `row` the field of `selection`.
    pub(super) fn field(&mut self, row: Scalar, selection: &Expr) -> Result<Scalar> {
        let (index, name) = self.locate_field(selection)?;
        self.field_at(row, index, &name, selection.ty)
    }

    pub(super) fn field_at(&mut self, row: Scalar, index: usize, name: &str, ty: Type) -> Result<Scalar> {
        let args = vec![row, int4(index as i32), Scalar::constant(Datum::text(name), TypeKind::Text)];
        self.build_call(&FIELD_SELECT, args, ty, NO_POSITION)
    }

    fn make_range(&mut self, expr: &Expr) -> Result<Scalar> {
        let (args, ty) = (self.scalars(&expr.args)?, expr.ty);
        if args.is_empty() {
            let subtype = range::subtype_of(ty.kind);
            return Ok(Scalar::Const {
                value: Datum::Multirange(Arc::new(Multirange { subtype, ranges: Vec::new() })),
                ty,
            });
        }
        self.build_call(
            if ty.kind.repr() == Repr::Range { &MAKE_RANGE } else { &MAKE_MULTIRANGE },
            args,
            ty,
            expr.position,
        )
    }
}

/// Returns the built-in scalar function with this OID.
fn builtin(oid: Oid) -> Result<&'static Builtin> {
    function_by_oid(oid).ok_or_else(|| unknown_function(oid))
}

pub(super) fn unknown_function(oid: Oid) -> SqlError {
    SqlError::new(SqlState::UNDEFINED_FUNCTION, format!("function with OID {oid} does not exist"))
}

/// Returns the function if an expression is the call of a built-in one.
pub(crate) fn builtin_of(expr: &Expr) -> Option<&'static Builtin> {
    match expr.form {
        Form::Call(Call { function: Function::BuiltIn(oid), .. }) => function_by_oid(oid),
        _ => None,
    }
}

/// Returns the operator `symbol` for the operand types of `operator`.
fn sibling(operator: &Builtin, symbol: &str) -> Option<&'static Builtin> {
    lookup_operator(symbol).iter().copied().find(|other| other.args == operator.args)
}

/// Builds `NOT scalar`, folding double negation and Boolean constants.
pub(super) fn negate(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::Not(inner) => *inner,
        Scalar::Const { value: Datum::Bool(value), ty } => Scalar::Const { value: Datum::Bool(!value), ty },
        other => Scalar::Not(Box::new(other)),
    }
}

pub(super) fn negated_if(negated: bool, test: Scalar) -> Scalar {
    if negated { negate(test) } else { test }
}

pub(super) fn is_not_null(value: Scalar) -> Scalar {
    Scalar::Not(Box::new(Scalar::IsNull(Box::new(value))))
}

/// Returns `value` where `condition` holds, and NULL elsewhere without evaluating it.
pub(super) fn only_if(condition: Scalar, value: Scalar) -> Scalar {
    Scalar::Case { ty: value.ty(), whens: vec![(condition, value)], otherwise: None }
}

pub(super) fn flag(value: bool) -> Scalar {
    Scalar::constant(Datum::Bool(value), TypeKind::Bool)
}

pub(super) fn int4(value: i32) -> Scalar {
    Scalar::constant(Datum::Int4(value), TypeKind::Int4)
}
