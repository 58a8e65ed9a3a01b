//! Binds scalar expressions: dispatches on the kind of syntax node, and rewrites constructs such as
//! BETWEEN, IN, NULLIF and row comparisons into operator calls. Compare PostgreSQL's
//! `parse_expr.c`.

pub(crate) mod call_syntax;
pub(crate) mod casts;
pub(crate) mod coerce;
pub(crate) mod composite;
mod extension_operator;
mod extension_overload;
pub(crate) mod function;
pub(crate) mod json_query;
pub(crate) mod let_builder;
pub(crate) mod polymorphic;
pub(crate) mod routine;
pub(crate) mod subquery;
pub(crate) mod subscript;
pub(crate) mod support_function;
pub(crate) mod system_column;
pub(crate) mod user_aggregate;
pub(crate) mod user_operator;
pub(crate) mod whole_row;

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Comparison, ROW_IS_NOT_NULL, ROW_IS_NULL, comparison_operator};
use cairn_sql_parser::ast::{self, CastContext, Expr, ExprKind, LikeKind, Literal};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::name::TYPES_BY_OID;
use cairn_sql_types::{Category, Datum, Repr, Type, TypeKind, interrupt, parse_text};

use super::Binder;
use super::collation::with_collation;
use super::scope::{Clause, QueryLevel, Scope};
use crate::plan::logical::{Op, Subquery};
use crate::plan::print::is_variable;
use let_builder::LetBuilder;
use polymorphic::array_of;
use subquery::check_width;

/// Fails if `bound`, the result of binding `expr`, uses a parameter. An expression that is stored
/// in the catalog cannot have any.
pub(super) fn reject_parameters(expr: &Expr, bound: &Scalar) -> Result<()> {
    let mut first = None;
    bound.any(&mut |scalar| {
        if let Scalar::Param { index, .. } = scalar {
            first = Some(*index);
        }
        first.is_some()
    });
    let Some(index) = first else { return Ok(()) };
    // A variable of the enclosing routine is bound as a parameter too, but has no `$n` in the text.
    let reference = expr.find(&|node| node.kind == ExprKind::Param(index)).unwrap_or(expr);
    let message = format!("there is no parameter ${}", index + 1);
    Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at(reference.position))
}

impl Binder<'_> {
    /// Binds an expression at the current level.
    pub(super) fn bind_expr(&mut self, expr: &Expr) -> Result<Scalar> {
        interrupt::checkpoint();
        let position = expr.position;
        match &expr.kind {
            ExprKind::Column(parts) => self.bind_column_ref(parts, position),
            ExprKind::Wildcard(parts) => match self.bind_whole_row(parts, position)? {
                Some(row) => Ok(row),
                None => {
                    if let Some(row) = self.resolve_variable(parts, position)? {
                        return Ok(row);
                    }
                    let name = &parts.last().expect("a name has parts").name;
                    let message = format!("missing FROM-clause entry for table \"{name}\"");
                    Err(SqlError::new(SqlState::UNDEFINED_TABLE, message).at(position))
                }
            },
            ExprKind::Literal(literal) => self.bind_literal(literal, position),
            ExprKind::Param(index) => self.bind_param(*index, position),
            ExprKind::Unary { operator, operand } => {
                let value = self.bind_expr(operand)?;
                // PostgreSQL has no unary plus for `unknown`; the operand resolves to a number.
                self.bind_operator(
                    operator.schema.as_deref(),
                    &operator.symbol,
                    vec![(value, operand.position)],
                    position,
                )
            }
            ExprKind::Chain { first, rest } => self.bind_operator_chain(first, rest),
            ExprKind::And(items) => {
                let (items, mark) = self.bind_conditions(items, "AND")?;
                Ok(self.make_conditional(mark, Scalar::And(items)))
            }
            ExprKind::Or(items) => {
                let (items, mark) = self.bind_conditions(items, "OR")?;
                Ok(self.make_conditional(mark, Scalar::Or(items)))
            }
            ExprKind::Not(operand) => Ok(negate(self.bind_condition(operand, "NOT")?)),
            ExprKind::IsNull { operand, negated } => {
                if let ExprKind::Row(items) = &operand.kind {
                    return self.row_is_null(items, *negated);
                }
                let value = self.bind_expr(operand)?;
                let value = self.unknown_to_text(value, operand.position)?;
                if value.ty().kind.repr() == Repr::Record {
                    let function = if *negated { &ROW_IS_NOT_NULL } else { &ROW_IS_NULL };
                    return self.build_call(function, vec![value], Type::new(TypeKind::Bool), position);
                }
                let test = Scalar::IsNull(Box::new(value));
                Ok(if *negated { negate(test) } else { test })
            }
            ExprKind::IsBool { operand, value, negated } => {
                let construct = match (value, negated) {
                    (Some(true), false) => "IS TRUE",
                    (Some(true), true) => "IS NOT TRUE",
                    (Some(false), false) => "IS FALSE",
                    (Some(false), true) => "IS NOT FALSE",
                    (None, false) => "IS UNKNOWN",
                    (None, true) => "IS NOT UNKNOWN",
                };
                let operand = self.bind_condition(operand, construct)?;
                let test = match value {
                    None => Scalar::IsNull(Box::new(operand)),
                    Some(value) => Scalar::Coalesce {
                        args: vec![
                            if *value { operand } else { negate(operand) },
                            Scalar::constant(Datum::Bool(false), TypeKind::Bool),
                        ],
                        ty: Type::new(TypeKind::Bool),
                    },
                };
                Ok(if *negated { negate(test) } else { test })
            }
            ExprKind::IsDistinct { left, right, negated } => {
                if let (ExprKind::Row(left), ExprKind::Row(right)) = (&left.kind, &right.kind) {
                    return self.row_is_distinct(left, right, *negated, position);
                }
                let operands =
                    vec![(self.bind_expr(left)?, left.position), (self.bind_expr(right)?, right.position)];
                self.distinct_test(operands, *negated, position)
            }
            ExprKind::Between { operand, low, high, negated, symmetric } => {
                let within = self.bind_between(operand, low, high, *symmetric, position)?;
                Ok(if *negated { negate(within) } else { within })
            }
            ExprKind::InList { left, items, negated } => {
                let test = self.bind_in_list(left, items, position)?;
                Ok(if *negated { negate(test) } else { test })
            }
            ExprKind::InSubquery { left, query, negated } => {
                let operator = ast::OperatorName { schema: None, symbol: "=".into() };
                let test = self.bind_quantified_subquery(left, &operator, false, query, position)?;
                Ok(if *negated { negate(test) } else { test })
            }
            ExprKind::Like { left, pattern, escape, kind, negated } => {
                self.bind_like(left, pattern, escape.as_deref(), *kind, *negated, position)
            }
            ExprKind::QuantifiedArray { left, operator, all, array } => {
                self.bind_any_array(left, operator, *all, array, position)
            }
            ExprKind::QuantifiedSubquery { left, operator, all, query } => {
                self.bind_quantified_subquery(left, operator, *all, query, position)
            }
            ExprKind::Function(call) => self.bind_function_call(call, position),
            ExprKind::Cast { operand, ty } => self.bind_cast(operand, ty, position),
            ExprKind::Collate { operand, collation } => self.bind_collate(operand, collation, position),
            ExprKind::Case { operand, whens, otherwise } => self.forbid_srfs("CASE", |binder| {
                binder.bind_case(operand.as_deref(), whens, otherwise.as_deref(), position)
            }),
            ExprKind::Coalesce(args) => {
                let (args, ty, mark) =
                    self.forbid_srfs("COALESCE", |binder| binder.bind_to_common_type(args, "COALESCE"))?;
                Ok(self.make_conditional(mark, Scalar::Coalesce { args, ty }))
            }
            ExprKind::NullIf(left, right) => {
                let l = self.bind_expr(left)?;
                let r = self.bind_expr(right)?;
                let equal =
                    self.find_operator(None, "=", &[l.ty(), r.ty()].map(Type::unmodified), position)?;
                // The result has the type that the operator expects on its left: NULLIF(1, 1.5) is
                // numeric.
                let left_type = match equal.args[0] {
                    kind if kind.is_polymorphic() => l.ty().base(),
                    // PostgreSQL compares a date with a timestamp without casting it, so the type
                    // is kept.
                    TypeKind::Timestamp | TypeKind::TimestampTz if l.ty().kind != TypeKind::Unknown => {
                        l.ty().base()
                    }
                    kind if kind == l.ty().kind => l.ty().base(),
                    kind => Type::new(kind),
                };
                let mut shared = LetBuilder::default();
                let l = shared.share(self.coerce(l, left_type, CastContext::Implicit, left.position)?);
                let value = self.unknown_to_text(l.clone(), left.position)?;
                let collation = self.common_collation([(l.ty(), left.position), (r.ty(), right.position)])?;
                let equal =
                    self.call_builtin(equal, vec![(l, left.position), (r, right.position)], position)?;
                let ty = value.ty().with_collation(collation);
                let null = Scalar::Const { value: Datum::Null, ty };
                let whens = vec![(equal, null)];
                Ok(shared.finish(Scalar::Case { whens, otherwise: Some(Box::new(value)), ty }))
            }
            ExprKind::MinMax { greatest, args } => {
                let construct = if *greatest { "GREATEST" } else { "LEAST" };
                let (args, ty, _) = self.bind_to_common_type(args, construct)?;
                self.build_min_max(*greatest, args, ty)
            }
            ExprKind::Subquery(query) => {
                let (plan, slots) = self.bind_subquery(query)?;
                let ty = self.single_column(&plan, position)?;
                Ok(self.apply_subquery(plan, slots, Subquery::Scalar, ty))
            }
            ExprKind::Exists(query) => {
                let (mut plan, slots) = self.bind_subquery(query)?;
                if let Op::Project { exprs, .. } = &mut plan.op {
                    // EXISTS does not evaluate the select list, not even for its side effects.
                    exprs.clear();
                    plan.schema.clear();
                }
                Ok(self.apply_subquery(plan, slots, Subquery::Exists, Type::new(TypeKind::Bool)))
            }
            ExprKind::ArraySubquery(query) => {
                let (plan, slots) = self.bind_subquery(query)?;
                let ty = self.single_column(&plan, position)?;
                let array = array_of(ty, position)?.with_collation(ty.collation);
                Ok(self.apply_subquery(plan, slots, Subquery::Array, array))
            }
            ExprKind::Array(items) => {
                if items.is_empty() {
                    return Err(SqlError::new(
                        SqlState::INDETERMINATE_DATATYPE,
                        "cannot determine type of empty array",
                    )
                    .hint("Explicitly cast to the desired type, for example ARRAY[]::integer[].")
                    .at(position));
                }
                let (items, ty, _) = self.bind_to_common_type(items, "ARRAY")?;
                // Nested arrays become subarrays of an array with one more dimension.
                let ty = array_of(ty, position)?.with_collation(ty.collation);
                Ok(Scalar::Array { items, ty })
            }
            ExprKind::Row(items) => self.bind_row_constructor(items, position),
            ExprKind::Grouping(args) => {
                self.at_aggregate_level(args.iter(), |binder| binder.bind_grouping_call(args, position))
            }
            ExprKind::Field { operand, name } => self.bind_field_select(operand, name, position),
            ExprKind::Fields(_) => Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "row expansion via \"*\" is not supported here",
            )
            .at(position)),
            ExprKind::Grouped(operand) => self.bind_expr(operand),
            ExprKind::Subscript { .. } | ExprKind::Slice { .. } => self.bind_subscripts(expr),
            ExprKind::Default => {
                Err(SqlError::new(SqlState::SYNTAX_ERROR, "DEFAULT is not allowed in this context")
                    .at(position))
            }
        }
    }

    /// Looks up the built-in function that implements a piece of SQL syntax.
    pub(super) fn syntax_function(
        &self,
        name: &str,
        position: usize,
    ) -> Result<&'static cairn_sql_expr::func::Builtin> {
        cairn_sql_expr::func::lookup_function(name)
            .first()
            .copied()
            .ok_or_else(|| SqlError::unsupported(format!("{name}()")).at(position))
    }

    fn bind_literal(&mut self, literal: &Literal, position: usize) -> Result<Scalar> {
        Ok(match literal {
            Literal::Null => Scalar::constant(Datum::Null, TypeKind::Unknown),
            Literal::Bool(value) => Scalar::constant(Datum::Bool(*value), TypeKind::Bool),
            Literal::String(text) => Scalar::constant(Datum::text(text.as_str()), TypeKind::Unknown),
            Literal::Bits(text) => {
                let value = parse_text(text, Type::new(TypeKind::Bit), &self.settings.text);
                Scalar::constant(value.map_err(|error| error.at(position))?, TypeKind::Bit)
            }
            Literal::Integer(digits) => match digits.parse::<i64>() {
                Ok(value) => match i32::try_from(value) {
                    Ok(value) => Scalar::constant(Datum::Int4(value), TypeKind::Int4),
                    Err(_) => Scalar::constant(Datum::Int8(value), TypeKind::Int8),
                },
                Err(_) => self.bind_numeric_literal(digits, position)?,
            },
            Literal::Numeric(digits) => self.bind_numeric_literal(digits, position)?,
        })
    }

    fn bind_numeric_literal(&self, digits: &str, position: usize) -> Result<Scalar> {
        let value = parse_text(digits, Type::new(TypeKind::Numeric), &self.settings.text)
            .map_err(|e| e.at(position))?;
        Ok(Scalar::constant(value, TypeKind::Numeric))
    }

    fn bind_param(&mut self, index: usize, position: usize) -> Result<Scalar> {
        if index >= self.params.len() {
            self.params.resize(index + 1, None);
        }
        let ty = self.params[index].unwrap_or(Type::new(TypeKind::Unknown));
        if ty.kind == TypeKind::Unknown {
            self.param_positions.push((index, position));
        }
        let is_variable = || self.settings.variables.as_ref().is_some_and(|all| index < all.types.len());
        if ty.domain().is_none() || is_variable() {
            return Ok(Scalar::Param { index, ty });
        }
        // A client's value is only parsed as the base type. The plan checks the constraints,
        // because they may call user-defined functions.
        self.coerce_in_query(
            Scalar::Param { index, ty: ty.base() },
            ty,
            CastContext::Assignment,
            coerce::NO_POSITION,
        )
    }

    /// Coerces a value of unknown type to text. Other values are returned unchanged.
    pub(super) fn unknown_to_text(&mut self, scalar: Scalar, position: usize) -> Result<Scalar> {
        if scalar.ty().kind == TypeKind::Unknown {
            return self.coerce(scalar, Type::new(TypeKind::Text), CastContext::Implicit, position);
        }
        Ok(scalar)
    }

    /// Binds a Boolean expression. `construct` names the enclosing clause in error messages.
    pub(super) fn bind_condition(&mut self, expr: &Expr, construct: &str) -> Result<Scalar> {
        let srf_count = self.srf_count;
        let value = self.bind_expr(expr)?;
        if self.srf_count != srf_count {
            let message = format!("argument of {construct} must not return a set");
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position));
        }
        let bool = Type::new(TypeKind::Bool);
        match self.try_coerce(value, bool, CastContext::Implicit, expr.position)? {
            Ok(value) => Ok(value),
            Err(from) => Err(SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                format!("argument of {construct} must be type boolean, not type {}", self.format_type(from)),
            )
            .at(expr.position)),
        }
    }

    /// Binds the operands of AND or OR. Also returns the mark for [`Binder::make_conditional`],
    /// taken after the first operand, because the others may not be evaluated.
    fn bind_conditions(&mut self, items: &[Expr], construct: &str) -> Result<(Vec<Scalar>, usize)> {
        let mut mark = None;
        let mut conditions = Vec::with_capacity(items.len());
        for item in items {
            conditions.push(self.bind_condition(item, construct)?);
            mark.get_or_insert(self.pending_mark());
        }
        Ok((conditions, mark.unwrap_or_default()))
    }

    /// Binds a condition and splits it into conjuncts.
    pub(super) fn bind_conjuncts(&mut self, expr: &Expr, construct: &str) -> Result<Vec<Scalar>> {
        fn conjuncts(condition: Scalar) -> Vec<Scalar> {
            match condition {
                Scalar::And(items) => items.into_iter().flat_map(conjuncts).collect(),
                other => vec![other],
            }
        }
        let ExprKind::And(items) = &expr.kind else {
            return self.bind_condition(expr, construct).map(conjuncts);
        };
        let mut predicates = Vec::with_capacity(items.len());
        for item in items {
            predicates.extend(self.bind_conjuncts(item, "AND")?);
        }
        Ok(predicates)
    }

    /// Like [`Binder::bind_conjuncts`], but moves conjuncts that take sequence values into a
    /// projection below the filter. Only projections make sure that sequence values have been
    /// allocated.
    pub(super) fn bind_filter_conjuncts(&mut self, expr: &Expr, construct: &str) -> Result<Vec<Scalar>> {
        let predicates = self.bind_conjuncts(expr, construct)?;
        Ok(predicates
            .into_iter()
            .map(|p| if p.calls_nextval() { self.evaluate_once(p) } else { p })
            .collect())
    }

    fn bind_operator_chain(&mut self, first: &Expr, rest: &[ast::ChainLink]) -> Result<Scalar> {
        if let [link] = rest
            && let (ExprKind::Row(left), ExprKind::Row(right)) = (&first.kind, &link.operand.kind)
        {
            let (left, right) = (self.bind_row_fields(left)?, self.bind_row_fields(right)?);
            return self.row_comparison(left, &link.operator.symbol, right, link.position);
        }
        if let [link] = rest
            && let (ExprKind::Row(left), ExprKind::Subquery(query)) = (&first.kind, &link.operand.kind)
        {
            let left = self.bind_row_fields(left)?;
            let (plan, slots) = self.bind_subquery(query)?;
            check_width(&plan, left.len(), link.position)?;
            let right = self.subquery_row_values(plan, slots, link.position)?;
            let right = right.into_iter().map(|value| (value, link.operand.position)).collect();
            return self.row_comparison(left, &link.operator.symbol, right, link.position);
        }
        let depth = self.chain_depth;
        let mut value = self.bind_expr(first)?;
        let mut left_position = first.position;
        for link in rest {
            self.chain_depth += 1;
            let right = self.bind_expr(&link.operand)?;
            value = self.bind_operator(
                link.operator.schema.as_deref(),
                &link.operator.symbol,
                vec![(value, left_position), (right, link.operand.position)],
                link.position,
            )?;
            left_position = link.position;
            // The prefix was folded to a constant, so it adds no depth.
            if matches!(value, Scalar::Const { .. }) {
                self.chain_depth = depth;
            }
        }
        self.chain_depth = depth;
        Ok(value)
    }

    /// Binds the fields of a row constructor and pairs each with its text position. Fields that are
    /// expanded from a `*` have none.
    pub(super) fn bind_row_fields(&mut self, exprs: &[Expr]) -> Result<Vec<(Scalar, usize)>> {
        let mut fields = Vec::with_capacity(exprs.len());
        for expr in exprs {
            match self.expand_row_item(expr)? {
                Some(expanded) => {
                    fields.extend(expanded.into_iter().map(|(_, value)| (value, coerce::NO_POSITION)))
                }
                None => fields.push((self.bind_expr(expr)?, expr.position)),
            }
        }
        Ok(fields)
    }

    fn row_comparison(
        &mut self,
        left: Vec<(Scalar, usize)>,
        symbol: &str,
        right: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        if left.len() != right.len() || left.is_empty() {
            return Err(unequal_rows(position));
        }
        for ((l, _), (r, field)) in left.iter().zip(&right) {
            self.annotate_field_operator(symbol, [l.ty().kind, r.ty().kind], position, *field);
        }
        let mut pairs = left.into_iter().zip(right);
        match symbol {
            "=" | "<>" => {
                let mut items = pairs
                    .map(|(l, r)| self.bind_operator(None, symbol, vec![l, r], position))
                    .collect::<Result<Vec<_>>>()?;
                Ok(match (items.len(), symbol) {
                    (1, _) => items.remove(0),
                    (_, "=") => Scalar::And(items),
                    _ => Scalar::Or(items),
                })
            }
            "<" | "<=" | ">" | ">=" => {
                // a < x OR (a = x AND (b < y OR …)): each column adds two levels.
                const MAX_COLUMNS: usize = cairn_sql_expr::program::MAX_DEPTH / 2;
                if pairs.len() > MAX_COLUMNS {
                    let detail = format!("Operator {symbol} compares rows of at most {MAX_COLUMNS} columns.");
                    return Err(cairn_sql_types::json::too_deep().detail(detail).at(position));
                }
                let (l, r) = pairs.next_back().expect("the rows are not empty");
                let mut test = self.bind_operator(None, symbol, vec![l, r], position)?;
                for ((l, l_at), (r, r_at)) in pairs.rev() {
                    let mut shared = LetBuilder::default();
                    let (l, r) = (shared.share(l), shared.share(r));
                    let operands =
                        |binder: &Self| vec![(binder.reuse_value(&l), l_at), (binder.reuse_value(&r), r_at)];
                    let first = self.bind_operator(None, &symbol[..1], operands(self), position)?;
                    let equal = self.bind_operator(None, "=", operands(self), position)?;
                    test = shared.finish(Scalar::Or(vec![first, Scalar::And(vec![equal, test])]));
                }
                Ok(test)
            }
            _ => Err(SqlError::unsupported(format!("operator {symbol} on rows")).at(position)),
        }
    }

    /// Builds `IS [NOT] DISTINCT FROM` for two operands.
    fn distinct_test(
        &mut self,
        operands: Vec<(Scalar, usize)>,
        negated: bool,
        position: usize,
    ) -> Result<Scalar> {
        let given = coerce::arg_types(&operands);
        let equal = self.find_operator(None, "=", &given, position)?;
        let collation = self.input_collation(&operands)?;
        let (operands, ty) = self.coerce_arguments(equal, operands, position)?;
        let symbol = if negated { "IS NOT DISTINCT FROM" } else { "IS DISTINCT FROM" };
        let function =
            cairn_sql_expr::func::lookup_operator(symbol).first().expect("the operator is built in");
        self.build_collated_call(function, operands, ty, collation, position)
    }

    fn row_is_distinct(
        &mut self,
        left: &[Expr],
        right: &[Expr],
        negated: bool,
        position: usize,
    ) -> Result<Scalar> {
        let (left, right) = (self.bind_row_fields(left)?, self.bind_row_fields(right)?);
        if left.len() != right.len() {
            return Err(unequal_rows(position));
        }
        let tests =
            left.into_iter().zip(right).map(|(l, r)| self.distinct_test(vec![l, r], negated, position));
        let mut tests = tests.collect::<Result<Vec<_>>>()?;
        Ok(match tests.len() {
            0 => Scalar::constant(Datum::Bool(negated), TypeKind::Bool),
            1 => tests.remove(0),
            _ if negated => Scalar::And(tests),
            _ => Scalar::Or(tests),
        })
    }

    fn row_is_null(&mut self, items: &[Expr], negated: bool) -> Result<Scalar> {
        let tests = self
            .bind_row_fields(items)?
            .into_iter()
            .map(|(value, at)| {
                let value = self.unknown_to_text(value, at)?;
                let test = Scalar::IsNull(Box::new(value));
                Ok(if negated { negate(test) } else { test })
            })
            .collect::<Result<Vec<_>>>()?;
        Ok(match tests.len() {
            0 => Scalar::constant(Datum::Bool(true), TypeKind::Bool),
            1 => tests.into_iter().next().expect("one item"),
            _ => Scalar::And(tests),
        })
    }

    fn bind_between(
        &mut self,
        operand: &Expr,
        low: &Expr,
        high: &Expr,
        symmetric: bool,
        position: usize,
    ) -> Result<Scalar> {
        if let (ExprKind::Row(row), ExprKind::Row(low), ExprKind::Row(high)) =
            (&operand.kind, &low.kind, &high.kind)
        {
            return self.bind_row_between([row, low, high].map(Vec::as_slice), symmetric, position);
        }
        let mut shared = LetBuilder::default();
        let value = self.bind_expr(operand)?;
        self.annotate_reuse(&value, position);
        let value = shared.share(value);
        let mut low_value = self.bind_expr(low)?;
        // The upper bound is not evaluated if the lower bound decides the result.
        let mark = self.pending_mark();
        let mut high_value = self.bind_expr(high)?;
        if symmetric {
            self.annotate_reuse(&low_value, position);
            self.annotate_reuse(&high_value, position);
            (low_value, high_value) = (shared.share(low_value), shared.share(high_value));
        }
        let mut test = |symbol: &str, limit: &Scalar, at: usize| {
            let operands = vec![(self.reuse_value(&value), operand.position), (self.reuse_value(limit), at)];
            self.bind_operator(None, symbol, operands, position)
        };
        let mut within =
            Scalar::And(vec![test(">=", &low_value, low.position)?, test("<=", &high_value, high.position)?]);
        if symmetric {
            let swapped =
                vec![test(">=", &high_value, high.position)?, test("<=", &low_value, low.position)?];
            within = Scalar::Or(vec![within, Scalar::And(swapped)]);
            return Ok(shared.finish(within));
        }
        Ok(self.make_conditional(mark, shared.finish(within)))
    }

    /// Binds BETWEEN on row constructors: the operand, the lower bound and the upper bound. Unlike
    /// composite values, they are compared with the operators of their fields.
    fn bind_row_between(&mut self, rows: [&[Expr]; 3], symmetric: bool, position: usize) -> Result<Scalar> {
        let mut shared = LetBuilder::default();
        let mut values: Vec<Vec<(Scalar, usize)>> = Vec::new();
        for row in rows {
            let fields = self.bind_row_fields(row)?;
            if symmetric || values.is_empty() {
                fields.iter().for_each(|(field, _)| self.annotate_reuse(field, position));
            }
            values.push(fields.into_iter().map(|(field, at)| (shared.share(field), at)).collect());
        }
        let mut test = |symbol: &str, limit: usize| {
            let left = values[0].iter().map(|(field, at)| (self.reuse_value(field), *at)).collect();
            let right = values[limit].iter().map(|(field, at)| (self.reuse_value(field), *at)).collect();
            self.row_comparison(left, symbol, right, position)
        };
        let mut within = Scalar::And(vec![test(">=", 1)?, test("<=", 2)?]);
        if symmetric {
            within = Scalar::Or(vec![within, Scalar::And(vec![test(">=", 2)?, test("<=", 1)?])]);
        }
        Ok(shared.finish(within))
    }

    fn bind_in_list(&mut self, left: &Expr, items: &[Expr], position: usize) -> Result<Scalar> {
        if let ExprKind::Row(parts) = &left.kind {
            let mut shared = LetBuilder::default();
            let parts = self.bind_row_fields(parts)?;
            parts.iter().for_each(|(part, _)| self.annotate_reuse(part, position));
            let parts: Vec<(Scalar, usize)> =
                parts.into_iter().map(|(part, at)| (shared.share(part), at)).collect();
            let mut tests = Vec::with_capacity(items.len());
            for item in items {
                let ExprKind::Row(right) = &item.kind else {
                    return Err(unequal_rows(item.position));
                };
                let left = parts.iter().map(|(part, at)| (self.reuse_value(part), *at)).collect();
                let right = self.bind_row_fields(right)?;
                tests.push(self.row_comparison(left, "=", right, position)?);
            }
            return Ok(shared.finish(if tests.len() == 1 { tests.remove(0) } else { Scalar::Or(tests) }));
        }
        // PostgreSQL finds a common type only for the items without columns, and compares the
        // others one by one. A definition must show the casts that result from that.
        if self.annotations.is_some() && items.len() > 1 && items.iter().any(is_variable) {
            let (variable, constant): (Vec<_>, Vec<_>) = items.iter().cloned().partition(is_variable);
            let lists =
                std::iter::once(&constant[..]).chain(variable.chunks(1)).filter(|list| !list.is_empty());
            return lists
                .map(|list| self.bind_in_list(left, list, position))
                .collect::<Result<_>>()
                .map(Scalar::Or);
        }
        let value = self.bind_expr(left)?;
        self.annotate_reuse(&value, position);
        let mut bound = items.iter().map(|item| self.bind_expr(item)).collect::<Result<Vec<_>>>()?;
        if let [item] = items {
            let right = bound.into_iter().next().expect("one item");
            return self.bind_operator(
                None,
                "=",
                vec![(value, left.position), (right, item.position)],
                position,
            );
        }
        // If the items and the left side have a common type, build an `InList`. Otherwise compare
        // with each item separately.
        let mut types = vec![(value.ty(), left.position)];
        types.extend(bound.iter().zip(items).map(|(b, item)| (b.ty(), item.position)));
        let mut common = self.common_type(&types, "IN").ok();
        // The common type would replace the equality of a type such as `citext`, so it must apply
        // only to the items without columns.
        let kind = value.ty().kind;
        if kind.extension().is_some()
            && common.is_some_and(|ty| ty.kind != kind)
            && items.iter().any(is_variable)
        {
            common = None;
            let constants: Vec<usize> = (0..items.len()).filter(|n| !is_variable(&items[*n])).collect();
            types.truncate(1);
            types.extend(constants.iter().map(|n| (bound[*n].ty(), items[*n].position)));
            let ty = Type::new(self.common_type(&types, "IN")?.kind);
            for n in constants {
                bound[n] = self.coerce(bound[n].clone(), ty, CastContext::Implicit, items[n].position)?;
            }
        }
        let equals = common.and_then(|ty| {
            let known = self.find_operator(None, "=", &[ty.unmodified(); 2], position).ok()?;
            (known.args[0] == known.args[1]).then_some((ty, known))
        });
        if let Some((common, equals)) = equals {
            self.annotate_uncast_operator(equals, value.ty().kind, position, items[0].position);
            // The items are cast to `real`, but the left side is not: other numeric types are
            // compared with `real` in double precision.
            let needs_float8 = common.kind == TypeKind::Float4
                && !matches!(value.ty().kind, TypeKind::Float4 | TypeKind::Unknown);
            let equals = equality_operator(TypeKind::Float8).filter(|_| needs_float8).unwrap_or(equals);
            let to = if equals.args[0].is_polymorphic() { common } else { Type::new(equals.args[0]) };
            let mut left_value = self.coerce(value, to, CastContext::Implicit, left.position)?;
            // A literal may be parsed as one type and compared as another. For example, a
            // `regclass` name is compared as an OID.
            let read_as = Some(Type::new(common.kind)).filter(|ty| ty.kind.category() != Category::String);
            let mut item_of = |item: Scalar, at: usize| {
                let item = match read_as.filter(|_| needs_float8 || item.ty().kind == TypeKind::Unknown) {
                    Some(ty) => self.coerce(item, ty, CastContext::Implicit, at)?,
                    None => item,
                };
                self.coerce(item, to, CastContext::Implicit, at)
            };
            let items = bound.into_iter().zip(items).map(|(b, item)| item_of(b, item.position));
            let mut items = items.collect::<Result<Vec<_>>>()?;
            let operands = std::iter::once(&mut left_value).chain(&mut items);
            self.collate_operands(equals, common.collation, operands.collect())?;
            return Ok(Scalar::InList { left: Box::new(left_value), items, equals });
        }
        let mut shared = LetBuilder::default();
        let value = shared.share(value);
        let tests = bound
            .into_iter()
            .zip(items)
            .map(|(b, item)| {
                let operands = vec![(self.reuse_value(&value), left.position), (b, item.position)];
                self.bind_operator(None, "=", operands, position)
            })
            .collect::<Result<Vec<_>>>()?;
        Ok(shared.finish(Scalar::Or(tests)))
    }

    fn bind_like(
        &mut self,
        left: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        kind: LikeKind,
        negated: bool,
        position: usize,
    ) -> Result<Scalar> {
        let value = self.bind_expr(left)?;
        let mut pattern_value = self.bind_expr(pattern)?;
        let mut symbol = match kind {
            LikeKind::Like => "~~",
            LikeKind::ILike => "~~*",
            LikeKind::SimilarTo => "~",
        }
        .to_owned();
        let helper = match (kind, escape) {
            (LikeKind::SimilarTo, _) => Some("similar_to_escape"),
            (_, Some(_)) => Some("like_escape"),
            _ => None,
        };
        if let Some(helper) = helper {
            let mut args = vec![(pattern_value, pattern.position)];
            if let Some(escape) = escape {
                args.push((self.bind_expr(escape)?, escape.position));
            }
            pattern_value = self.call_by_name(helper, args, position)?;
        }
        if negated {
            symbol.insert(0, '!');
        }
        self.bind_operator(
            None,
            &symbol,
            vec![(value, left.position), (pattern_value, pattern.position)],
            position,
        )
    }

    fn bind_any_array(
        &mut self,
        left: &Expr,
        operator: &ast::OperatorName,
        all: bool,
        array: &Expr,
        position: usize,
    ) -> Result<Scalar> {
        let value = self.bind_expr(left)?;
        let mut array_value = self.bind_expr(array)?;
        if array_value.ty().kind == TypeKind::Unknown {
            // Infer the element type from the operator.
            let element = match value.ty().kind {
                TypeKind::Unknown => TypeKind::Text,
                kind => {
                    let (schema, types) =
                        (operator.schema.as_deref(), [value.ty().unmodified(), TypeKind::Unknown.into()]);
                    let right = self.find_operator(schema, &operator.symbol, &types, position)?.args[1];
                    if right.is_polymorphic() { kind } else { right }
                }
            };
            let to = array_of(element.into(), position)?;
            array_value = self.coerce(array_value, to, CastContext::Implicit, array.position)?;
        }
        let Some(element) = array_value.ty().unmodified().element() else {
            return Err(SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires array on right side",
            )
            .at(position));
        };
        let builtin = self.find_operator(
            operator.schema.as_deref(),
            &operator.symbol,
            &[value.ty().unmodified(), element],
            position,
        )?;
        if builtin.result != TypeKind::Bool {
            return Err(SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires operator to yield boolean",
            )
            .at(position));
        }
        let concrete = |kind: TypeKind| if kind.is_polymorphic() { element.kind } else { kind };
        let [left_kind, right_kind] = [concrete(builtin.args[0]), concrete(builtin.args[1])];
        let collation =
            self.common_collation([(value.ty(), left.position), (array_value.ty(), array.position)])?;
        let mut value = self.coerce(value, Type::new(left_kind), CastContext::Implicit, left.position)?;
        if right_kind != element.kind
            && let Some(to) = right_kind.array()
        {
            array_value = self.coerce(array_value, Type::new(to), CastContext::Implicit, array.position)?;
        }
        self.collate_operands(builtin, collation, vec![&mut value, &mut array_value])?;
        Ok(Scalar::AnyArray { left: Box::new(value), operator: builtin, array: Box::new(array_value), all })
    }

    fn bind_cast(&mut self, operand: &Expr, ty: &ast::TypeName, position: usize) -> Result<Scalar> {
        let to = self.resolve_type(ty)?;
        let mut value = self.cast_to(operand, ty, to, position)?;
        if to.domain().is_some() {
            let collation =
                if to.collation.declared().is_some() { to.collation } else { value.ty().collation };
            value = with_collation(self.coerce(value, to, CastContext::Explicit, position)?, collation);
        } else if to.kind.repr() != Repr::Record {
            return Ok(value);
        }
        // The constraints of the domain, or of those of the fields, may call user-defined
        // functions.
        self.hoist_routine_calls(value, String::new())
    }

    /// Binds the operand of a cast and converts it to `to` or, if that is a domain, possibly only
    /// to its base type.
    fn cast_to(&mut self, operand: &Expr, ty: &ast::TypeName, to: Type, position: usize) -> Result<Scalar> {
        // ARRAY[] takes its type from the cast.
        if let ExprKind::Array(items) = &operand.kind
            && let Some(element) = to.base().element()
        {
            let to = to.base();
            let items = items
                .iter()
                .map(|item| {
                    if matches!(item.kind, ExprKind::Array(_)) {
                        return self.cast_to(item, ty, to, position);
                    }
                    let value = self.bind_expr(item)?;
                    let element = if value.ty().kind.is_array() { to } else { element };
                    self.coerce(value, element, CastContext::Explicit, item.position)
                })
                .collect::<Result<Vec<_>>>()?;
            let collation = self.common_collation(items.iter().map(|item| (item.ty(), position)))?;
            return Ok(Scalar::Array { items, ty: to.with_collation(collation) });
        }
        let is_stored_xml = self.is_stored && matches!(to.kind, TypeKind::Xml | TypeKind::XmlArray);
        if (ty.schema.as_deref() == Some(TYPES_BY_OID) || is_stored_xml)
            && let ExprKind::Literal(Literal::String(text)) = &operand.kind
        {
            // A constant in stored text refers to objects by OID, and ignores `xmloption`.
            let value =
                parse_text(text, to, &self.settings.text.stored()).map_err(|e| e.at(operand.position))?;
            self.annotate_constant(operand.position, &value, to.base());
            return Ok(Scalar::Const { value, ty: to.base() });
        }
        let value = self.bind_expr(operand)?;
        let at = if value.ty().kind == TypeKind::Unknown { operand.position } else { position };
        if value.ty() == to {
            self.annotate(|notes| notes.redundant_casts.insert(position));
        }
        // If no name resolver is available now, object names are looked up when the statement runs.
        if to.kind.is_oid_alias()
            && self.settings.text.names.is_none()
            && let Scalar::Const { value: Datum::Text(_), ty } = &value
            && ty.kind == TypeKind::Unknown
        {
            let text = self.coerce(value, Type::new(TypeKind::Text), CastContext::Implicit, at)?;
            return self.coerce(text, to, CastContext::Explicit, at);
        }
        self.coerce(value, to, CastContext::Explicit, at)
    }

    fn bind_case(
        &mut self,
        operand: Option<&Expr>,
        whens: &[(Expr, Expr)],
        otherwise: Option<&Expr>,
        position: usize,
    ) -> Result<Scalar> {
        let mut shared = LetBuilder::default();
        let operand = match operand {
            None => None,
            Some(operand) => {
                let value = self.bind_expr(operand)?;
                Some((shared.share(self.unknown_to_text(value, operand.position)?), operand.position))
            }
        };
        let mut mark = None;
        let mut conditions = Vec::with_capacity(whens.len());
        for (condition, _) in whens {
            conditions.push(match &operand {
                None => self.bind_condition(condition, "CASE/WHEN")?,
                Some((value, at)) => {
                    let item = self.bind_expr(condition)?;
                    let operands = vec![(self.reuse_value(value), *at), (item, condition.position)];
                    self.bind_operator(None, "=", operands, condition.position)?
                }
            });
            mark.get_or_insert(self.pending_mark());
        }
        let mut bound = Vec::new();
        for (_, result) in whens {
            bound.push((self.bind_expr(result)?, result.position));
        }
        if let Some(result) = otherwise {
            bound.push((self.bind_expr(result)?, result.position));
        }
        let mut types: Vec<(Type, usize)> = bound.iter().map(|(b, at)| (b.ty(), *at)).collect();
        if otherwise.is_some() {
            // The type of the ELSE branch is considered first.
            types.rotate_right(1);
        } else {
            // The implicit NULL need not satisfy a domain.
            types.iter_mut().for_each(|(ty, _)| *ty = ty.base());
        }
        let ty = self.common_type(&types, "CASE")?;
        self.annotate(|notes| notes.cases.insert(position, ty));
        let mut values = bound
            .into_iter()
            .map(|(value, at)| self.coerce(value, ty, CastContext::Implicit, at))
            .collect::<Result<Vec<_>>>()?;
        let otherwise = otherwise.and_then(|_| values.pop()).map(Box::new);
        let case = Scalar::Case { whens: conditions.into_iter().zip(values).collect(), otherwise, ty };
        Ok(self.make_conditional(mark.unwrap_or_default(), shared.finish(case)))
    }

    /// Binds expressions and coerces them to their common type. Also returns the type, and the mark
    /// for [`Binder::make_conditional`] taken after the first expression.
    fn bind_to_common_type(&mut self, args: &[Expr], construct: &str) -> Result<(Vec<Scalar>, Type, usize)> {
        let mut mark = None;
        let mut bound = Vec::with_capacity(args.len());
        for arg in args {
            bound.push(self.bind_expr(arg)?);
            mark.get_or_insert(self.pending_mark());
        }
        let types: Vec<(Type, usize)> = bound.iter().zip(args).map(|(b, a)| (b.ty(), a.position)).collect();
        let ty = self.common_type(&types, construct)?;
        let args = bound
            .into_iter()
            .zip(args)
            .map(|(b, a)| self.coerce(b, ty, CastContext::Implicit, a.position))
            .collect::<Result<Vec<_>>>()?;
        Ok((args, ty, mark.unwrap_or_default()))
    }

    /// Binds an expression outside any query, such as a default, LIMIT or an argument. Subqueries
    /// are rejected.
    pub(super) fn bind_standalone_expr(&mut self, expr: &Expr, clause: &'static str) -> Result<Scalar> {
        self.levels.push(QueryLevel {
            is_standalone: true,
            ..QueryLevel::new(Scope::default(), Clause::Other(clause))
        });
        let value = self.bind_expr(expr);
        let level = self.levels.pop().expect("the level was pushed above");
        let value = value?;
        if !level.pending.is_empty() {
            // PostgreSQL names the clause in the singular here, in the plural in its other
            // messages.
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("cannot use subquery in {}", clause.trim_end_matches('s')),
            )
            .at(expr.position));
        }
        Ok(value)
    }

    /// An expression from the text that the catalog holds ([`cairn_sql_expr::deparse`]).
    pub(super) fn bind_stored_expr(&mut self, text: &str, clause: &'static str) -> Result<Scalar> {
        let expr = cairn_sql_parser::parse::parse_expression(text)?;
        self.in_stored_text(|binder| binder.bind_standalone_expr(&expr, clause))
    }

    /// Runs `bind` for text from the catalog. The enclosing routine's variables are hidden, and
    /// annotations are suspended because their positions refer to the statement's text.
    pub(super) fn in_stored_text<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outer = std::mem::replace(&mut self.is_stored, true);
        let notes = self.annotations.take();
        let bound = bind(self);
        (self.is_stored, self.annotations) = (outer, notes);
        bound
    }
}

/// Builds `NOT scalar`, folding double negation and Boolean constants.
pub fn negate(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::Not(inner) => *inner,
        Scalar::Const { value: Datum::Bool(value), ty } => Scalar::Const { value: Datum::Bool(!value), ty },
        other => Scalar::Not(Box::new(other)),
    }
}

/// Returns the `=` operator of a type, for grouping and joins.
pub fn equality_operator(kind: TypeKind) -> Option<&'static cairn_sql_expr::func::Builtin> {
    comparison_operator(Comparison::Eq, kind)
}

fn unequal_rows(position: usize) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, "unequal number of entries in row expressions").at(position)
}
