//! Expressions.

use super::Binder;
use super::open::array_of;
use super::scope::{Clause, Level, Scope};
use super::shared::Shared;
use super::subquery::check_width;
use crate::ast::{self, CastContext, Expr, ExprKind, LikeKind, Literal};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::{Comparison, ROW_IS_NOT_NULL, ROW_IS_NULL, comparison_operator};
use crate::interrupt;
use crate::plan::logical::{Op, Subquery};
use crate::types::name::TYPES_BY_OID;
use crate::types::{Category, Datum, Repr, Type, TypeKind, collation, parse_text};

impl Binder<'_> {
    /// Binds an expression at the current level.
    pub(super) fn expr(&mut self, expr: &Expr) -> Result<Scalar> {
        interrupt::checkpoint();
        let position = expr.position;
        match &expr.kind {
            ExprKind::Column(parts) => self.column(parts, position),
            ExprKind::Wildcard(parts) => match self.whole_row(parts, position)? {
                Some(row) => Ok(row),
                None => {
                    if let Some(row) = self.variable(parts, position)? {
                        return Ok(row);
                    }
                    let name = &parts.last().expect("a name has parts").name;
                    let message = format!("missing FROM-clause entry for table \"{name}\"");
                    Err(SqlError::new(SqlState::UNDEFINED_TABLE, message).at(position))
                }
            },
            ExprKind::Literal(literal) => self.literal(literal, position),
            ExprKind::Param(index) => Ok(self.param(*index, position)),
            ExprKind::Unary { operator, operand } => {
                let value = self.expr(operand)?;
                // PostgreSQL has no unary plus of unknown; it means the number.
                self.operator(
                    operator.schema.as_deref(),
                    &operator.symbol,
                    vec![(value, operand.position)],
                    position,
                )
            }
            ExprKind::Chain { first, rest } => self.chain(first, rest),
            ExprKind::And(items) => {
                let (items, mark) = self.conditions(items, "AND")?;
                Ok(self.conditional(mark, Scalar::And(items)))
            }
            ExprKind::Or(items) => {
                let (items, mark) = self.conditions(items, "OR")?;
                Ok(self.conditional(mark, Scalar::Or(items)))
            }
            ExprKind::Not(operand) => Ok(negate(self.condition(operand, "NOT")?)),
            ExprKind::IsNull { operand, negated } => {
                if let ExprKind::Row(items) = &operand.kind {
                    return self.row_is_null(items, *negated);
                }
                let value = self.expr(operand)?;
                let value = self.known(value, operand.position)?;
                if value.ty().kind.repr() == Repr::Record {
                    let function = if *negated { &ROW_IS_NOT_NULL } else { &ROW_IS_NULL };
                    return self.call(function, vec![value], Type::new(TypeKind::Bool), position);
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
                let operand = self.condition(operand, construct)?;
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
                let operands = vec![(self.expr(left)?, left.position), (self.expr(right)?, right.position)];
                let given: Vec<TypeKind> = operands.iter().map(|(s, _)| s.ty().kind).collect();
                let equal = self.find_operator(None, "=", &given, position)?;
                let (operands, ty) = self.converted(equal, operands, position)?;
                let symbol = if *negated { "IS NOT DISTINCT FROM" } else { "IS DISTINCT FROM" };
                let function = crate::func::lookup_operator(symbol).first().expect("it is in the registry");
                self.call(function, operands, ty, position)
            }
            ExprKind::Between { operand, low, high, negated, symmetric } => {
                let within = self.between(operand, low, high, *symmetric, position)?;
                Ok(if *negated { negate(within) } else { within })
            }
            ExprKind::InList { left, items, negated } => {
                let test = self.in_list(left, items, position)?;
                Ok(if *negated { negate(test) } else { test })
            }
            ExprKind::InSubquery { left, query, negated } => {
                let operator = ast::OperatorName { schema: None, symbol: "=".into() };
                let test = self.quantified(left, &operator, false, query, position)?;
                Ok(if *negated { negate(test) } else { test })
            }
            ExprKind::Like { left, pattern, escape, kind, negated } => {
                self.like(left, pattern, escape.as_deref(), *kind, *negated, position)
            }
            ExprKind::QuantifiedArray { left, operator, all, array } => {
                self.any_array(left, operator, *all, array, position)
            }
            ExprKind::QuantifiedSubquery { left, operator, all, query } => {
                self.quantified(left, operator, *all, query, position)
            }
            ExprKind::Function(call) => self.function(call, position),
            ExprKind::Cast { operand, ty } => self.cast(operand, ty, position),
            ExprKind::Collate { operand, collation } => {
                if collation::named(&collation.name).is_none() {
                    return Err(SqlError::new(
                        SqlState::UNDEFINED_OBJECT,
                        format!("collation \"{collation}\" for encoding \"UTF8\" does not exist"),
                    )
                    .at(position));
                }
                let value = self.expr(operand)?;
                let value = self.known(value, operand.position)?;
                let kind = value.ty().kind;
                if kind.category() != Category::String {
                    return Err(SqlError::new(
                        SqlState::DATATYPE_MISMATCH,
                        format!("collations are not supported by type {}", self.shown(value.ty())),
                    )
                    .at(position));
                }
                Ok(value)
            }
            ExprKind::Case { operand, whens, otherwise } => self.without_sets("CASE", |binder| {
                binder.case(operand.as_deref(), whens, otherwise.as_deref(), position)
            }),
            ExprKind::Coalesce(args) => {
                let (args, ty, mark) =
                    self.without_sets("COALESCE", |binder| binder.common(args, "COALESCE"))?;
                Ok(self.conditional(mark, Scalar::Coalesce { args, ty }))
            }
            ExprKind::NullIf(left, right) => {
                let l = self.expr(left)?;
                let r = self.expr(right)?;
                let equal = self.find_operator(None, "=", &[l.ty().kind, r.ty().kind], position)?;
                // The result is the left side as the operator takes it: NULLIF(1, 1.5) is numeric.
                let taken = match equal.args[0] {
                    kind if kind.is_polymorphic() => l.ty(),
                    // PostgreSQL compares a date with a timestamp as it is.
                    TypeKind::Timestamp | TypeKind::TimestampTz if l.ty().kind != TypeKind::Unknown => l.ty(),
                    kind if kind == l.ty().kind => l.ty(),
                    kind => Type::new(kind),
                };
                let mut shared = Shared::default();
                let l = shared.take(self.coerce(l, taken, CastContext::Implicit, left.position)?);
                let value = self.known(l.clone(), left.position)?;
                let equal = self.apply(equal, vec![(l, left.position), (r, right.position)], position)?;
                let ty = value.ty();
                let null = Scalar::Const { value: Datum::Null, ty };
                let whens = vec![(equal, null)];
                Ok(shared.around(Scalar::Case { whens, otherwise: Some(Box::new(value)), ty }))
            }
            ExprKind::MinMax { greatest, args } => {
                let construct = if *greatest { "GREATEST" } else { "LEAST" };
                let (args, ty, _) = self.common(args, construct)?;
                Ok(Scalar::Extreme { greatest: *greatest, args, ty })
            }
            ExprKind::Subquery(query) => {
                let (plan, slots) = self.subquery(query)?;
                let ty = self.single_column(&plan, position)?;
                Ok(self.apply_subquery(plan, slots, Subquery::Scalar, ty))
            }
            ExprKind::Exists(query) => {
                let (mut plan, slots) = self.subquery(query)?;
                if let Op::Project { exprs, .. } = &mut plan.op {
                    // Nobody asks for its columns, not even for what their computation does.
                    exprs.clear();
                    plan.schema.clear();
                }
                Ok(self.apply_subquery(plan, slots, Subquery::Exists, Type::new(TypeKind::Bool)))
            }
            ExprKind::ArraySubquery(query) => {
                let (plan, slots) = self.subquery(query)?;
                let ty = self.single_column(&plan, position)?;
                let array = array_of(ty.kind, position)?;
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
                let (items, ty, _) = self.common(items, "ARRAY")?;
                // Arrays in it are parts of one that has a dimension more.
                let ty = array_of(ty.kind, position)?;
                Ok(Scalar::Array { items, ty })
            }
            ExprKind::Row(items) => self.row(items, position),
            ExprKind::Grouping(args) => self.at_home(args.iter(), |binder| binder.grouping(args, position)),
            ExprKind::Field { operand, name } => self.field(operand, name, position),
            ExprKind::Fields(_) => Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                "row expansion via \"*\" is not supported here",
            )
            .at(position)),
            ExprKind::Grouped(operand) => self.expr(operand),
            ExprKind::Subscript { .. } | ExprKind::Slice { .. } => self.part(expr),
            ExprKind::Default => {
                Err(SqlError::new(SqlState::SYNTAX_ERROR, "DEFAULT is not allowed in this context")
                    .at(position))
            }
        }
    }

    /// A function that syntax stands for.
    pub(super) fn internal(&self, name: &str, position: usize) -> Result<&'static crate::func::Builtin> {
        crate::func::lookup_function(name)
            .first()
            .copied()
            .ok_or_else(|| SqlError::unsupported(format!("{name}()")).at(position))
    }

    fn literal(&mut self, literal: &Literal, position: usize) -> Result<Scalar> {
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
                Err(_) => self.numeric(digits, position)?,
            },
            Literal::Numeric(digits) => self.numeric(digits, position)?,
        })
    }

    fn numeric(&self, digits: &str, position: usize) -> Result<Scalar> {
        let value = parse_text(digits, Type::new(TypeKind::Numeric), &self.settings.text)
            .map_err(|e| e.at(position))?;
        Ok(Scalar::constant(value, TypeKind::Numeric))
    }

    fn param(&mut self, index: usize, position: usize) -> Scalar {
        if index >= self.params.len() {
            self.params.resize(index + 1, None);
        }
        let ty = self.params[index].unwrap_or(Type::new(TypeKind::Unknown));
        if ty.kind == TypeKind::Unknown {
            self.param_positions.push((index, position));
        }
        Scalar::Param { index, ty }
    }

    /// A value whose unknown type becomes text.
    pub(super) fn known(&mut self, scalar: Scalar, position: usize) -> Result<Scalar> {
        if scalar.ty().kind == TypeKind::Unknown {
            return self.coerce(scalar, Type::new(TypeKind::Text), CastContext::Implicit, position);
        }
        Ok(scalar)
    }

    /// A condition: `construct` names who wants one.
    pub(super) fn condition(&mut self, expr: &Expr, construct: &str) -> Result<Scalar> {
        let sets = self.sets;
        let value = self.expr(expr)?;
        if self.sets != sets {
            let message = format!("argument of {construct} must not return a set");
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position));
        }
        let bool = Type::new(TypeKind::Bool);
        match self.try_coerce(value, bool, CastContext::Implicit, expr.position)? {
            Ok(value) => Ok(value),
            Err(from) => Err(SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                format!("argument of {construct} must be type boolean, not type {}", self.shown(from)),
            )
            .at(expr.position)),
        }
    }

    /// Conditions, of which those behind the first ([`Binder::conditional`]'s mark) may not be asked.
    fn conditions(&mut self, items: &[Expr], construct: &str) -> Result<(Vec<Scalar>, usize)> {
        let mut mark = None;
        let mut conditions = Vec::with_capacity(items.len());
        for item in items {
            conditions.push(self.condition(item, construct)?);
            mark.get_or_insert(self.mark());
        }
        Ok((conditions, mark.unwrap_or_default()))
    }

    /// A condition as the parts that must all be true.
    pub(super) fn predicates(&mut self, expr: &Expr, construct: &str) -> Result<Vec<Scalar>> {
        fn conjuncts(condition: Scalar) -> Vec<Scalar> {
            match condition {
                Scalar::And(items) => items.into_iter().flat_map(conjuncts).collect(),
                other => vec![other],
            }
        }
        let ExprKind::And(items) = &expr.kind else {
            return self.condition(expr, construct).map(conjuncts);
        };
        let mut predicates = Vec::with_capacity(items.len());
        for item in items {
            predicates.extend(self.predicates(item, "AND")?);
        }
        Ok(predicates)
    }

    /// Predicates, of which those that draw from a sequence are computed by a projection below: only those
    /// see to it that there are values at hand.
    pub(super) fn drawn_below(&mut self, expr: &Expr, construct: &str) -> Result<Vec<Scalar>> {
        let predicates = self.predicates(expr, construct)?;
        Ok(predicates.into_iter().map(|p| if p.draws() { self.once(p) } else { p }).collect())
    }

    fn chain(&mut self, first: &Expr, rest: &[ast::ChainLink]) -> Result<Scalar> {
        if let [link] = rest
            && let (ExprKind::Row(left), ExprKind::Row(right)) = (&first.kind, &link.operand.kind)
        {
            let (left, right) = (self.parts(left)?, self.parts(right)?);
            return self.row_comparison(left, &link.operator.symbol, right, link.position);
        }
        if let [link] = rest
            && let (ExprKind::Row(left), ExprKind::Subquery(query)) = (&first.kind, &link.operand.kind)
        {
            let left = self.parts(left)?;
            let (plan, slots) = self.subquery(query)?;
            check_width(&plan, left.len(), link.position)?;
            let right = self.values_of(plan, slots, link.position)?;
            let right = right.into_iter().map(|value| (value, link.operand.position)).collect();
            return self.row_comparison(left, &link.operator.symbol, right, link.position);
        }
        let depth = self.chain_depth;
        let mut value = self.expr(first)?;
        let mut left_position = first.position;
        for link in rest {
            self.chain_depth += 1;
            let right = self.expr(&link.operand)?;
            value = self.operator(
                link.operator.schema.as_deref(),
                &link.operator.symbol,
                vec![(value, left_position), (right, link.operand.position)],
                link.position,
            )?;
            left_position = link.position;
            // Folded so far: the tree has no depth.
            if matches!(value, Scalar::Const { .. }) {
                self.chain_depth = depth;
            }
        }
        self.chain_depth = depth;
        Ok(value)
    }

    /// Expressions with their positions.
    pub(super) fn parts(&mut self, exprs: &[Expr]) -> Result<Vec<(Scalar, usize)>> {
        exprs.iter().map(|e| Ok((self.expr(e)?, e.position))).collect()
    }

    fn row_comparison(
        &mut self,
        left: Vec<(Scalar, usize)>,
        symbol: &str,
        right: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        if left.len() != right.len() || left.is_empty() {
            return Err(SqlError::new(
                SqlState::SYNTAX_ERROR,
                "unequal number of entries in row expressions",
            )
            .at(position));
        }
        let mut pairs = left.into_iter().zip(right);
        match symbol {
            "=" | "<>" => {
                let mut items = pairs
                    .map(|(l, r)| self.operator(None, symbol, vec![l, r], position))
                    .collect::<Result<Vec<_>>>()?;
                Ok(match (items.len(), symbol) {
                    (1, _) => items.remove(0),
                    (_, "=") => Scalar::And(items),
                    _ => Scalar::Or(items),
                })
            }
            "<" | "<=" | ">" | ">=" => {
                // a < x OR (a = x AND (b < y OR …)): each column adds two levels.
                const MAX_COLUMNS: usize = crate::expr::program::MAX_DEPTH / 2;
                if pairs.len() > MAX_COLUMNS {
                    let detail = format!("Operator {symbol} compares rows of at most {MAX_COLUMNS} columns.");
                    return Err(crate::types::json::too_deep().detail(detail).at(position));
                }
                let (l, r) = pairs.next_back().expect("there is a pair");
                let mut test = self.operator(None, symbol, vec![l, r], position)?;
                for ((l, l_at), (r, r_at)) in pairs.rev() {
                    let mut shared = Shared::default();
                    let (l, r) = (shared.take(l), shared.take(r));
                    let operands = |binder: &Self| vec![(binder.again(&l), l_at), (binder.again(&r), r_at)];
                    let first = self.operator(None, &symbol[..1], operands(self), position)?;
                    let equal = self.operator(None, "=", operands(self), position)?;
                    test = shared.around(Scalar::Or(vec![first, Scalar::And(vec![equal, test])]));
                }
                Ok(test)
            }
            _ => Err(SqlError::unsupported(format!("operator {symbol} of rows")).at(position)),
        }
    }

    fn row_is_null(&mut self, items: &[Expr], negated: bool) -> Result<Scalar> {
        let tests = items
            .iter()
            .map(|item| {
                let value = self.expr(item)?;
                let value = self.known(value, item.position)?;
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

    fn between(
        &mut self,
        operand: &Expr,
        low: &Expr,
        high: &Expr,
        symmetric: bool,
        position: usize,
    ) -> Result<Scalar> {
        let mut shared = Shared::default();
        let value = shared.take(self.expr(operand)?);
        let mut low_value = self.expr(low)?;
        // Where the lower bound decides, the upper one is not asked for.
        let mark = self.mark();
        let mut high_value = self.expr(high)?;
        if symmetric {
            (low_value, high_value) = (shared.take(low_value), shared.take(high_value));
        }
        let mut test = |symbol: &str, limit: &Scalar, at: usize| {
            let operands = vec![(self.again(&value), operand.position), (self.again(limit), at)];
            self.operator(None, symbol, operands, position)
        };
        let mut within =
            Scalar::And(vec![test(">=", &low_value, low.position)?, test("<=", &high_value, high.position)?]);
        if symmetric {
            let swapped =
                vec![test(">=", &high_value, high.position)?, test("<=", &low_value, low.position)?];
            within = Scalar::Or(vec![within, Scalar::And(swapped)]);
            return Ok(shared.around(within));
        }
        Ok(self.conditional(mark, shared.around(within)))
    }

    fn in_list(&mut self, left: &Expr, items: &[Expr], position: usize) -> Result<Scalar> {
        if let ExprKind::Row(parts) = &left.kind {
            let mut shared = Shared::default();
            let parts: Vec<(Scalar, usize)> =
                self.parts(parts)?.into_iter().map(|(part, at)| (shared.take(part), at)).collect();
            let mut tests = Vec::with_capacity(items.len());
            for item in items {
                let ExprKind::Row(right) = &item.kind else {
                    return Err(SqlError::new(
                        SqlState::SYNTAX_ERROR,
                        "unequal number of entries in row expressions",
                    )
                    .at(item.position));
                };
                let left = parts.iter().map(|(part, at)| (self.again(part), *at)).collect();
                let right = self.parts(right)?;
                tests.push(self.row_comparison(left, "=", right, position)?);
            }
            return Ok(shared.around(if tests.len() == 1 { tests.remove(0) } else { Scalar::Or(tests) }));
        }
        let value = self.expr(left)?;
        let bound = items.iter().map(|item| self.expr(item)).collect::<Result<Vec<_>>>()?;
        if let [item] = items {
            let right = bound.into_iter().next().expect("one item");
            return self.operator(None, "=", vec![(value, left.position), (right, item.position)], position);
        }
        // All items of one type with the left side: a list. Else: one comparison each.
        let mut types = vec![(value.ty(), left.position)];
        types.extend(bound.iter().zip(items).map(|(b, item)| (b.ty(), item.position)));
        let common = self.common_type(&types, "IN").ok();
        let equals = common.and_then(|ty| {
            let known = self.find_operator(None, "=", &[ty.kind, ty.kind], position).ok()?;
            (known.args[0] == known.args[1]).then_some((ty, known))
        });
        if let Some((common, equals)) = equals {
            // The items become reals, but not the left side: other numbers are compared with those in double precision.
            let is_finer = common.kind == TypeKind::Float4
                && !matches!(value.ty().kind, TypeKind::Float4 | TypeKind::Unknown);
            let equals = equality(TypeKind::Float8).filter(|_| is_finer).unwrap_or(equals);
            let to = if equals.args[0].is_polymorphic() { common } else { Type::new(equals.args[0]) };
            let left_value = self.coerce(value, to, CastContext::Implicit, left.position)?;
            // What a text is read as is not always what is compared: names of tables are, as OIDs.
            let read_as = Some(Type::new(common.kind)).filter(|ty| ty.kind.category() != Category::String);
            let mut item_of = |item: Scalar, at: usize| {
                let item = match read_as.filter(|_| is_finer || item.ty().kind == TypeKind::Unknown) {
                    Some(ty) => self.coerce(item, ty, CastContext::Implicit, at)?,
                    None => item,
                };
                self.coerce(item, to, CastContext::Implicit, at)
            };
            let items = bound.into_iter().zip(items).map(|(b, item)| item_of(b, item.position));
            let items = items.collect::<Result<Vec<_>>>()?;
            return Ok(Scalar::InList { left: Box::new(left_value), items, equals });
        }
        let mut shared = Shared::default();
        let value = shared.take(value);
        let tests = bound
            .into_iter()
            .zip(items)
            .map(|(b, item)| {
                let operands = vec![(self.again(&value), left.position), (b, item.position)];
                self.operator(None, "=", operands, position)
            })
            .collect::<Result<Vec<_>>>()?;
        Ok(shared.around(Scalar::Or(tests)))
    }

    fn like(
        &mut self,
        left: &Expr,
        pattern: &Expr,
        escape: Option<&Expr>,
        kind: LikeKind,
        negated: bool,
        position: usize,
    ) -> Result<Scalar> {
        let value = self.expr(left)?;
        let mut pattern_value = self.expr(pattern)?;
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
                args.push((self.expr(escape)?, escape.position));
            }
            pattern_value = self.function_by_name(helper, args, position)?;
        }
        if negated {
            symbol.insert(0, '!');
        }
        self.operator(
            None,
            &symbol,
            vec![(value, left.position), (pattern_value, pattern.position)],
            position,
        )
    }

    fn any_array(
        &mut self,
        left: &Expr,
        operator: &ast::OperatorName,
        all: bool,
        array: &Expr,
        position: usize,
    ) -> Result<Scalar> {
        let value = self.expr(left)?;
        let mut array_value = self.expr(array)?;
        if array_value.ty().kind == TypeKind::Unknown {
            // The operator says what the items are.
            let element = match value.ty().kind {
                TypeKind::Unknown => TypeKind::Text,
                kind => {
                    let (schema, types) = (operator.schema.as_deref(), [kind, TypeKind::Unknown]);
                    let right = self.find_operator(schema, &operator.symbol, &types, position)?.args[1];
                    if right.is_polymorphic() { kind } else { right }
                }
            };
            let to = array_of(element, position)?;
            array_value = self.coerce(array_value, to, CastContext::Implicit, array.position)?;
        }
        let Some(element) = array_value.ty().kind.element() else {
            return Err(SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires array on right side",
            )
            .at(position));
        };
        let builtin = self.find_operator(
            operator.schema.as_deref(),
            &operator.symbol,
            &[value.ty().kind, element],
            position,
        )?;
        if builtin.result != TypeKind::Bool {
            return Err(SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                "op ANY/ALL (array) requires operator to yield boolean",
            )
            .at(position));
        }
        let concrete = |kind: TypeKind| if kind.is_polymorphic() { element } else { kind };
        let [left_kind, right_kind] = [concrete(builtin.args[0]), concrete(builtin.args[1])];
        let value = self.coerce(value, Type::new(left_kind), CastContext::Implicit, left.position)?;
        if right_kind != element
            && let Some(to) = right_kind.array()
        {
            array_value = self.coerce(array_value, Type::new(to), CastContext::Implicit, array.position)?;
        }
        Ok(Scalar::AnyArray { left: Box::new(value), operator: builtin, array: Box::new(array_value), all })
    }

    fn cast(&mut self, operand: &Expr, ty: &ast::TypeName, position: usize) -> Result<Scalar> {
        let (to, domain) = self.resolve_domain(ty)?;
        let value = self.cast_to(operand, ty, to, position)?;
        if domain.is_none() {
            return Ok(value);
        }
        // Its conditions may call functions.
        let value = self.belonging(value, domain)?;
        self.calling(value, String::new())
    }

    fn cast_to(&mut self, operand: &Expr, ty: &ast::TypeName, to: Type, position: usize) -> Result<Scalar> {
        // ARRAY[] takes its type from the cast.
        if let ExprKind::Array(items) = &operand.kind
            && let Some(element) = to.kind.element()
        {
            let items = items
                .iter()
                .map(|item| {
                    if matches!(item.kind, ExprKind::Array(_)) {
                        return self.cast_to(item, ty, to, position);
                    }
                    let value = self.expr(item)?;
                    let element = Type { kind: element, modifier: to.modifier };
                    let element = if value.ty().kind.is_array() { to } else { element };
                    self.coerce(value, element, CastContext::Explicit, item.position)
                })
                .collect::<Result<Vec<_>>>()?;
            return Ok(Scalar::Array { items, ty: to });
        }
        if ty.schema.as_deref() == Some(TYPES_BY_OID)
            && let ExprKind::Literal(Literal::String(text)) = &operand.kind
        {
            // Stored text, which goes without names.
            let value =
                parse_text(text, to, &self.settings.text.stored()).map_err(|e| e.at(operand.position))?;
            self.note_constant(operand.position, &value, to);
            return Ok(Scalar::Const { value, ty: to });
        }
        let value = self.expr(operand)?;
        let at = if value.ty().kind == TypeKind::Unknown { operand.position } else { position };
        if value.ty() == to {
            self.note(|notes| notes.idle_casts.insert(position));
        }
        // Names of objects are looked up when the statement runs, unless the names are at hand.
        if to.kind.names_objects()
            && self.settings.text.names.is_none()
            && let Scalar::Const { value: Datum::Text(_), ty } = &value
            && ty.kind == TypeKind::Unknown
        {
            let text = self.coerce(value, Type::new(TypeKind::Text), CastContext::Implicit, at)?;
            return self.coerce(text, to, CastContext::Explicit, at);
        }
        self.coerce(value, to, CastContext::Explicit, at)
    }

    fn case(
        &mut self,
        operand: Option<&Expr>,
        whens: &[(Expr, Expr)],
        otherwise: Option<&Expr>,
        position: usize,
    ) -> Result<Scalar> {
        let mut shared = Shared::default();
        let operand = match operand {
            None => None,
            Some(operand) => {
                let value = self.expr(operand)?;
                Some((shared.take(self.known(value, operand.position)?), operand.position))
            }
        };
        let mut mark = None;
        let mut conditions = Vec::with_capacity(whens.len());
        for (condition, _) in whens {
            conditions.push(match &operand {
                None => self.condition(condition, "CASE/WHEN")?,
                Some((value, at)) => {
                    let item = self.expr(condition)?;
                    let operands = vec![(self.again(value), *at), (item, condition.position)];
                    self.operator(None, "=", operands, condition.position)?
                }
            });
            mark.get_or_insert(self.mark());
        }
        let mut bound = Vec::new();
        for (_, result) in whens {
            bound.push((self.expr(result)?, result.position));
        }
        if let Some(result) = otherwise {
            bound.push((self.expr(result)?, result.position));
        }
        let mut types: Vec<(Type, usize)> = bound.iter().map(|(b, at)| (b.ty(), *at)).collect();
        if otherwise.is_some() {
            // That of ELSE counts first.
            types.rotate_right(1);
        }
        let ty = self.common_type(&types, "CASE")?;
        self.note(|notes| notes.cases.insert(position, ty));
        let mut values = bound
            .into_iter()
            .map(|(value, at)| self.coerce(value, ty, CastContext::Implicit, at))
            .collect::<Result<Vec<_>>>()?;
        let otherwise = otherwise.and_then(|_| values.pop()).map(Box::new);
        let case = Scalar::Case { whens: conditions.into_iter().zip(values).collect(), otherwise, ty };
        Ok(self.conditional(mark.unwrap_or_default(), shared.around(case)))
    }

    /// Expressions brought to one type, and the mark behind the first.
    fn common(&mut self, args: &[Expr], construct: &str) -> Result<(Vec<Scalar>, Type, usize)> {
        let mut mark = None;
        let mut bound = Vec::with_capacity(args.len());
        for arg in args {
            bound.push(self.expr(arg)?);
            mark.get_or_insert(self.mark());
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

    /// Binds an expression that stands outside of any query: a default, LIMIT, an argument.
    pub(super) fn lone_expr(&mut self, expr: &Expr, clause: &'static str) -> Result<Scalar> {
        self.levels.push(Level { is_lone: true, ..Level::new(Scope::default(), Clause::Other(clause)) });
        let value = self.expr(expr);
        let level = self.levels.pop().expect("it was pushed");
        let value = value?;
        if !level.applies.is_empty() {
            // PostgreSQL names the clause in the singular here, in the plural in its other messages.
            return Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("cannot use subquery in {}", clause.trim_end_matches('s')),
            )
            .at(expr.position));
        }
        Ok(value)
    }

    /// An expression from the text that the catalog holds ([`crate::expr::deparse`]).
    pub(super) fn stored_expression(&mut self, text: &str, clause: &'static str) -> Result<Scalar> {
        let expr = crate::parse::parse_expression(text)?;
        self.stored(|binder| binder.lone_expr(&expr, clause))
    }

    /// Binds what comes from the catalog: the variables around the statement are not there for it, and what is noted of the
    /// statement's text is not about this one.
    pub(super) fn stored<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outer = std::mem::replace(&mut self.is_stored, true);
        let notes = self.notes.take();
        let bound = bind(self);
        (self.is_stored, self.notes) = (outer, notes);
        bound
    }
}

/// `NOT`, with double negations and comparisons simplified where that keeps NULLs.
pub fn negate(scalar: Scalar) -> Scalar {
    match scalar {
        Scalar::Not(inner) => *inner,
        Scalar::Const { value: Datum::Bool(value), ty } => Scalar::Const { value: Datum::Bool(!value), ty },
        other => Scalar::Not(Box::new(other)),
    }
}

/// `=` over a type, for grouping and joins.
pub fn equality(kind: TypeKind) -> Option<&'static crate::func::Builtin> {
    comparison_operator(Comparison::Eq, kind)
}
