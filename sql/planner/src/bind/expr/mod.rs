//! Binds scalar expressions: dispatches on the kind of syntax node, and rewrites constructs such as
//! BETWEEN, IN, LIKE and row comparisons into operator calls. Compare PostgreSQL's `parse_expr.c`.

pub(crate) mod aggregate;
pub(crate) mod call_syntax;
pub(crate) mod casts;
pub(crate) mod coerce;
pub(crate) mod composite;
pub(crate) mod extension_overload;
pub(crate) mod function;
mod input_function;
pub(crate) mod polymorphic;
pub(crate) mod routine;
pub(crate) mod subquery;
pub(crate) mod subscript;
pub(crate) mod support_function;
pub(crate) mod system_column;
pub(crate) mod user_operator;
pub(crate) mod whole_row;

use cairn_sql_catalog::tree::{CallStyle, Expr, Form, NO_POSITION, Node, SubqueryKind};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{BuiltinRoutine, Comparison, comparison_operator};
use cairn_sql_parser::ast::{self, CastContext, ExprKind, Ident, LikeKind, Literal, TypeName};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::json::too_deep;
use cairn_sql_types::name::TYPES_BY_OID;
use cairn_sql_types::{Datum, Result, Type, TypeKind, interrupt, parse_text};

use super::collation::collated;
use super::expr::coerce::can_coerce_implicitly;
use super::expr::polymorphic::array_of;
use super::expr::subquery::{reject_subqueries, subquery_node};
use super::query::set_function::returns_set;
use super::scope::QueryLevel;
use super::{AtPosition, Binder, MAX_SCALAR_DEPTH};

/// Maximum number of nodes that a statement may copy. Nested constructs that repeat an operand
/// grow exponentially.
const MAX_COPIED_NODES: usize = 1 << 20;

/// Fails if an expression uses a parameter or a variable of the enclosing routine. One that is
/// stored in the catalog cannot have any.
pub(crate) fn reject_parameters(node: Node<'_>) -> Result<()> {
    match node.find(&mut |part| matches!(part.form, Form::Param(_))) {
        Some(Expr { form: Form::Param(index), position, .. }) => {
            let message = format!("there is no parameter ${}", index + 1);
            Err(SqlError::new(SqlState::UNDEFINED_PARAMETER, message).at_position(*position))
        }
        _ => Ok(()),
    }
}

impl Binder<'_> {
    /// Binds an expression at the current level.
    pub(crate) fn bind_expr(&mut self, expr: &ast::Expr) -> Result<Expr> {
        interrupt::checkpoint();
        let value = self.bind_node(expr, expr.position)?;
        // A cast only gives a parameter its type.
        Ok(if matches!(value.form, Form::Param(_)) && value.position != NO_POSITION {
            value
        } else {
            value.at(expr.position)
        })
    }

    fn bind_node(&mut self, expr: &ast::Expr, position: usize) -> Result<Expr> {
        match &expr.kind {
            ExprKind::Column(parts) => self.bind_column_ref(parts, position),
            ExprKind::Wildcard(parts) => match self.bind_whole_row(parts, position)? {
                Some(row) => Ok(row),
                None => {
                    self.resolve_variable(parts, position)?.ok_or_else(|| missing_from_entry(parts, position))
                }
            },
            ExprKind::Stored(stored) => self.bind_copied_expr(stored),
            ExprKind::Literal(literal) => self.bind_literal(literal, position),
            ExprKind::Param(index) => self.bind_param(*index, position),
            ExprKind::Unary { operator, operand } => {
                let value = self.bind_expr(operand)?;
                self.bind_operator(operator.schema.as_deref(), &operator.symbol, vec![value], position)
            }
            ExprKind::Chain { first, rest } => self.bind_operator_chain(first, rest),
            ExprKind::And(items) => self.bind_conditions(Form::And, items, "AND"),
            ExprKind::Or(items) => self.bind_conditions(Form::Or, items, "OR"),
            ExprKind::Not(operand) => self.bind_conditions(Form::Not, std::slice::from_ref(operand), "NOT"),
            ExprKind::IsNull { operand, negated } => {
                let value = self.bind_expr(operand)?;
                Ok(Expr::test(Form::IsNull { negated: *negated }, vec![self.unknown_to_text(value)?]))
            }
            &ExprKind::IsBool { ref operand, value, negated } => {
                let word = value.map_or("UNKNOWN", |value| if value { "TRUE" } else { "FALSE" });
                let construct = format!("IS {}{word}", if negated { "NOT " } else { "" });
                self.bind_conditions(
                    Form::IsBool { value, negated },
                    std::slice::from_ref(operand),
                    &construct,
                )
            }
            ExprKind::IsDistinct { left, right, negated } => {
                Ok(negated_if(*negated, self.bind_distinct(left, right, position)?))
            }
            ExprKind::Between { operand, low, high, negated, symmetric } => {
                self.bind_between([operand, low, high], *negated, *symmetric, position)
            }
            ExprKind::InList { left, items, negated } => self.bind_in_list(left, items, *negated, position),
            ExprKind::InSubquery { left, query, negated } => {
                let test = self.bind_compared_subquery(
                    left,
                    &operator_name("="),
                    SubqueryKind::Any,
                    query,
                    position,
                )?;
                Ok(negated_if(*negated, test.at(position)))
            }
            ExprKind::Like { left, pattern, escape, kind, negated } => {
                self.bind_like(left, pattern, escape.as_deref(), *kind, *negated, position)
            }
            ExprKind::QuantifiedArray { left, operator, all, array } => {
                let (left, array) = (self.bind_expr(left)?, self.bind_expr(array)?);
                self.any_array(left, operator, *all, array, position)
            }
            ExprKind::QuantifiedSubquery { left, operator, all, query } => {
                let kind = if *all { SubqueryKind::All } else { SubqueryKind::Any };
                self.bind_compared_subquery(left, operator, kind, query, position)
            }
            ExprKind::Function(call) => self.bind_function_call(call, position),
            ExprKind::Cast { operand, ty } => self.bind_cast(operand, ty, position),
            ExprKind::Collate { operand, collation } => self.bind_collate(operand, collation, position),
            ExprKind::Case { operand, whens, otherwise } => self.forbid_srfs("CASE", |binder| {
                binder.bind_case(operand.as_deref(), whens, otherwise.as_deref())
            }),
            ExprKind::Coalesce(args) => {
                self.forbid_srfs("COALESCE", |binder| binder.bind_unified(Form::Coalesce, args, "COALESCE"))
            }
            ExprKind::NullIf(left, right) => self.bind_nullif(left, right, position),
            &ExprKind::MinMax { greatest, ref args } => self.bind_unified(
                Form::MinMax { greatest },
                args,
                if greatest { "GREATEST" } else { "LEAST" },
            ),
            ExprKind::Subquery(query) => self.bind_scalar_subquery(query, SubqueryKind::Scalar, position),
            ExprKind::ArraySubquery(query) => self.bind_scalar_subquery(query, SubqueryKind::Array, position),
            ExprKind::Exists(query) => {
                Ok(subquery_node(SubqueryKind::Exists, self.bind_subquery(query)?, None, TypeKind::Bool))
            }
            ExprKind::Array(items) => self.bind_array(items, position),
            ExprKind::Row(items) => self.bind_row_fields(items).map(|fields| self.make_row(fields)),
            ExprKind::Grouping(args) => self.bind_grouping_call(args, position),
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

    pub(crate) fn bind_exprs(&mut self, exprs: &[ast::Expr]) -> Result<Vec<Expr>> {
        exprs.iter().map(|expr| self.bind_expr(expr)).collect()
    }

    /// Copies an operand that a construct uses again. As in PostgreSQL, each copy is evaluated.
    pub(crate) fn copy(&mut self, value: &Expr) -> Result<Expr> {
        Node::Expr(value).walk(&mut |node| {
            self.copied_nodes += 1;
            self.operator_count += usize::from(matches!(node, Node::Query(_) | Node::Relation(_)));
            true
        });
        if self.copied_nodes > MAX_COPIED_NODES {
            return Err(too_deep().hint("The statement repeats too many operands."));
        }
        Ok(value.clone())
    }

    fn bind_literal(&mut self, literal: &Literal, position: usize) -> Result<Expr> {
        Ok(match literal {
            Literal::Null => Expr::constant(Datum::Null, TypeKind::Unknown),
            Literal::Bool(value) => Expr::constant(Datum::Bool(*value), TypeKind::Bool),
            Literal::String(text) => Expr::constant(Datum::text(text.as_str()), TypeKind::Unknown),
            Literal::Bits(text) => {
                let value = parse_text(text, Type::new(TypeKind::Bit), &self.settings.text);
                Expr::constant(value.map_err(|error| error.at(position))?, TypeKind::Bit)
            }
            Literal::Integer(digits) => match digits.parse::<i64>() {
                Ok(value) => match i32::try_from(value) {
                    Ok(value) => Expr::constant(Datum::Int4(value), TypeKind::Int4),
                    Err(_) => Expr::constant(Datum::Int8(value), TypeKind::Int8),
                },
                Err(_) => self.bind_numeric_literal(digits, position)?,
            },
            Literal::Numeric(digits) => self.bind_numeric_literal(digits, position)?,
        })
    }

    fn bind_numeric_literal(&self, digits: &str, position: usize) -> Result<Expr> {
        let value = parse_text(digits, Type::new(TypeKind::Numeric), &self.settings.text)
            .map_err(|e| e.at(position))?;
        Ok(Expr::constant(value, TypeKind::Numeric))
    }

    fn bind_param(&mut self, index: usize, position: usize) -> Result<Expr> {
        if index >= self.params.len() {
            self.params.resize(index + 1, None);
        }
        let ty = self.params[index].unwrap_or(Type::new(TypeKind::Unknown));
        if ty.kind == TypeKind::Unknown {
            self.param_positions.push((index, position));
        }
        let is_variable = || self.settings.variables.as_ref().is_some_and(|all| index < all.types.len());
        if ty.domain().is_none() || is_variable() {
            return Ok(Expr::leaf(Form::Param(index), ty).at(position));
        }
        // A client's value is only parsed as the base type. The plan checks the constraints,
        // because they may call user-defined functions.
        self.implicit(Expr::leaf(Form::Param(index), ty.base()).at(position), ty)
    }

    /// Coerces a value of unknown type to text. Other values are returned unchanged.
    pub(crate) fn unknown_to_text(&mut self, value: Expr) -> Result<Expr> {
        if value.ty.kind == TypeKind::Unknown { self.implicit(value, TypeKind::Text) } else { Ok(value) }
    }

    /// Binds a Boolean expression. `construct` names the enclosing clause in error messages.
    pub(crate) fn bind_condition(&mut self, expr: &ast::Expr, construct: &str) -> Result<Expr> {
        let srf_count = self.srf_count;
        let value = self.bind_expr(expr)?;
        if self.srf_count != srf_count {
            let message = format!("argument of {construct} must not return a set");
            return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(expr.position));
        }
        let bool = Type::new(TypeKind::Bool);
        match self.try_coerce(value, bool, CastContext::Implicit)? {
            Ok(value) => Ok(value),
            Err(from) => Err(SqlError::new(
                SqlState::DATATYPE_MISMATCH,
                format!("argument of {construct} must be type boolean, not type {}", self.format_type(from)),
            )
            .at(expr.position)),
        }
    }

    fn bind_conditions(&mut self, form: Form, items: &[ast::Expr], construct: &str) -> Result<Expr> {
        let items = items.iter().map(|item| self.bind_condition(item, construct));
        Ok(Expr::test(form, items.collect::<Result<_>>()?))
    }

    /// Binds expressions, casts them to their common type, and makes them the operands of `form`.
    fn bind_unified(&mut self, form: Form, args: &[ast::Expr], construct: &str) -> Result<Expr> {
        let mut args = self.bind_exprs(args)?;
        let ty = self.unify(args.iter_mut().collect(), construct)?;
        Ok(Expr::new(form, args, ty))
    }

    fn bind_array(&mut self, items: &[ast::Expr], position: usize) -> Result<Expr> {
        if items.is_empty() {
            return Err(SqlError::new(
                SqlState::INDETERMINATE_DATATYPE,
                "cannot determine type of empty array",
            )
            .hint("Explicitly cast to the desired type, for example ARRAY[]::integer[].")
            .at(position));
        }
        // Nested arrays become subarrays of an array with one more dimension.
        let array = self.bind_unified(Form::Array, items, "ARRAY")?;
        Ok(Expr { ty: array_of(array.ty, position)?.with_collation(array.ty.collation), ..array })
    }

    fn bind_operator_chain(&mut self, first: &ast::Expr, rest: &[ast::ChainLink]) -> Result<Expr> {
        if let (ExprKind::Row(_), [link]) = (&first.kind, rest)
            && let ExprKind::Subquery(query) = &link.operand.kind
        {
            return self.bind_compared_subquery(
                first,
                &link.operator,
                SubqueryKind::Compare,
                query,
                link.position,
            );
        }
        let depth = self.chain_depth;
        let mut value = self.bind_expr(first)?;
        for link in rest {
            self.chain_depth += 1;
            // Only operator chains build trees that are deeper than the syntactic nesting, which
            // the parser limits. A constant prefix need not stay a tree.
            if self.chain_depth > MAX_SCALAR_DEPTH {
                let Ok(Scalar::Const { value: folded, ty }) = self.planner().standalone(&value) else {
                    return Err(too_deep()
                        .hint("The expression has too many operators in a row.")
                        .at(link.position));
                };
                (value, self.chain_depth) = (Expr::constant(folded, ty), depth + 1);
            }
            let right = self.bind_expr(&link.operand)?;
            value = self.compare(value, &link.operator, right, link.position)?;
        }
        self.chain_depth = depth;
        Ok(value)
    }

    /// Applies a binary operator. Two row constructors are compared field by field.
    fn compare(
        &mut self,
        left: Expr,
        operator: &ast::OperatorName,
        right: Expr,
        position: usize,
    ) -> Result<Expr> {
        if is_row_constructor(&left) && is_row_constructor(&right) {
            return self.row_comparison(left.args, operator, right.args, position);
        }
        self.bind_operator(operator.schema.as_deref(), &operator.symbol, vec![left, right], position)
    }

    /// Compares two rows with the operators of their fields.
    pub(crate) fn row_comparison(
        &mut self,
        left: Vec<Expr>,
        operator: &ast::OperatorName,
        right: Vec<Expr>,
        position: usize,
    ) -> Result<Expr> {
        if left.len() != right.len() || left.is_empty() {
            return Err(unequal_rows(position));
        }
        let (symbol, mut tests) = (operator.symbol.as_str(), Vec::with_capacity(left.len()));
        for (left, right) in left.into_iter().zip(right) {
            let test = self.bind_operator(operator.schema.as_deref(), symbol, vec![left, right], position)?;
            if test.ty.kind != TypeKind::Bool {
                let message = format!(
                    "row comparison operator must yield type boolean, not type {}",
                    self.format_type(test.ty)
                );
                return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, message).at(position));
            }
            tests.push(test);
        }
        reject_sets(&tests, "row comparison operator")?;
        let is_builtin = |test: &Expr| test.form.call().is_some_and(|call| call.style == CallStyle::Operator);
        match symbol {
            _ if tests.len() == 1 => Ok(tests.remove(0)),
            "=" => Ok(Expr::test(Form::And, tests)),
            "<>" => Ok(Expr::test(Form::Or, tests)),
            "<" | "<=" | ">" | ">=" if tests.iter().all(is_builtin) => {
                // a < x OR (a = x AND (b < y OR ...)): each column adds two levels to the plan.
                const MAX_COLUMNS: usize = cairn_sql_expr::program::MAX_DEPTH / 2;
                if tests.len() > MAX_COLUMNS {
                    let detail = format!("Operator {symbol} compares rows of at most {MAX_COLUMNS} columns.");
                    return Err(too_deep().detail(detail).at(position));
                }
                Ok(Expr::test(Form::RowCompare, tests))
            }
            _ => Err(SqlError::unsupported(format!("operator {symbol} on rows")).at(position)),
        }
    }

    /// Builds the call of a built-in `=`.
    fn equality(&mut self, left: Expr, right: Expr, position: usize) -> Result<Expr> {
        self.find_operator(None, "=", &[left.ty, right.ty].map(Type::unmodified), position)?;
        self.bind_operator(None, "=", vec![left, right], position)
    }

    fn bind_distinct(&mut self, left: &ast::Expr, right: &ast::Expr, position: usize) -> Result<Expr> {
        let (left, right) = (self.bind_expr(left)?, self.bind_expr(right)?);
        let (left, right) = match is_row_constructor(&left) && is_row_constructor(&right) {
            true => (left.args, right.args),
            false => (vec![left], vec![right]),
        };
        if left.len() != right.len() {
            return Err(unequal_rows(position));
        }
        let tests = left
            .into_iter()
            .zip(right)
            .map(|(l, r)| Ok(self.equality(l, r, position)?.wrap(Form::IsDistinct)));
        Ok(Expr::combine(Form::Or, tests.collect::<Result<_>>()?))
    }

    fn bind_nullif(&mut self, left: &ast::Expr, right: &ast::Expr, position: usize) -> Result<Expr> {
        let (left, right) = (self.bind_expr(left)?, self.bind_expr(right)?);
        let equal = self.find_operator(None, "=", &[left.ty, right.ty].map(Type::unmodified), position)?;
        // The result has the type that the operator expects on its left: NULLIF(1, 1.5) is numeric.
        let ty = match equal.args[0] {
            kind if kind.is_polymorphic() || kind == left.ty.kind => left.ty.base(),
            // PostgreSQL compares a date with a timestamp without casting it, so the type is kept.
            TypeKind::Timestamp | TypeKind::TimestampTz if left.ty.kind != TypeKind::Unknown => {
                left.ty.base()
            }
            kind => Type::new(kind),
        };
        let ty = if left.ty.domain().is_some() { ty.unmodified() } else { ty };
        let value = self.implicit(left, ty)?;
        let value = self.unknown_to_text(value)?;
        let collation = self.common_collation([(value.ty, value.position), (right.ty, right.position)])?;
        let test = self.equality(Expr::leaf(Form::Operand(0), value.ty), right, position)?;
        let ty = value.ty.with_collation(collation);
        Ok(Expr::new(Form::NullIf, vec![value, test], ty))
    }

    /// Binds BETWEEN, given the operand and the bounds, as comparisons.
    fn bind_between(
        &mut self,
        parts: [&ast::Expr; 3],
        negated: bool,
        symmetric: bool,
        position: usize,
    ) -> Result<Expr> {
        let [value, low, high] =
            [self.bind_expr(parts[0])?, self.bind_expr(parts[1])?, self.bind_expr(parts[2])?];
        let (symbols, within, either) = match negated {
            false => ([">=", "<="], Form::And, Form::Or),
            true => (["<", ">"], Form::Or, Form::And),
        };
        let range = |binder: &mut Self, bounds: [Expr; 2]| -> Result<Expr> {
            let mut tests = Vec::with_capacity(2);
            for (symbol, bound) in symbols.into_iter().zip(bounds) {
                let left = binder.copy(&value)?;
                tests.push(binder.compare(
                    binder.with_inferred_type(left),
                    &operator_name(symbol),
                    bound,
                    position,
                )?);
            }
            reject_sets(&tests, if negated { "argument of OR" } else { "argument of AND" })?;
            Ok(Expr::test(within.clone(), tests))
        };
        if !symmetric {
            return range(self, [low, high]);
        }
        let swapped = [self.copy(&high)?, self.copy(&low)?];
        Ok(Expr::test(either, vec![range(self, [low, high])?, range(self, swapped)?]))
    }

    /// Gives a parameter the type that an earlier use has inferred.
    fn with_inferred_type(&self, mut value: Expr) -> Expr {
        if let (Form::Param(index), TypeKind::Unknown) = (&value.form, value.ty.kind) {
            value.ty = self.params[*index].unwrap_or(value.ty).base();
        }
        value
    }

    /// Binds an IN list. As in PostgreSQL, the items without columns form an array if they have a
    /// common type with the left operand, and the others are compared one by one.
    fn bind_in_list(
        &mut self,
        left: &ast::Expr,
        items: &[ast::Expr],
        negated: bool,
        position: usize,
    ) -> Result<Expr> {
        let operator = operator_name(if negated { "<>" } else { "=" });
        let (left, mut items) = (self.bind_expr(left)?, self.bind_exprs(items)?);
        let scope = &self.levels.last().expect("an expression is bound within a level").scope;
        let mut is_column = |part: &Expr| part.form.relation().is_some_and(|id| scope.by_id(id).is_some());
        let is_variable: Vec<bool> =
            items.iter().map(|item| Node::Expr(item).find(&mut is_column).is_some()).collect();
        let constants =
            items.iter().zip(&is_variable).filter(|(_, is_variable)| !**is_variable).map(|(item, _)| item);
        let types: Vec<_> =
            std::iter::once(&left).chain(constants).map(|item| (item.ty, item.position)).collect();
        let common = self.common_type(&types, "IN").ok().filter(|ty| {
            let has_array = ty.kind != TypeKind::Record && !ty.kind.is_array() && ty.array().is_some();
            types.len() > 2
                && has_array
                && types.iter().all(|(item, _)| can_coerce_implicitly(item.kind, ty.kind, self.user_casts()))
                && [left.ty, *ty].iter().all(|left| {
                    let given = [left.unmodified(), ty.unmodified()];
                    matches!(self.resolve_user_operator(None, &operator.symbol, &given, position), Ok(None))
                })
        });
        let mut tests = Vec::new();
        if let Some(common) = common {
            let (mut elements, mut rest) = (Vec::new(), Vec::new());
            for (item, is_variable) in items.into_iter().zip(is_variable) {
                if is_variable {
                    rest.push(item)
                } else {
                    elements.push(self.implicit(item, common.base().unmodified())?)
                }
            }
            let ty = array_of(common.base(), position)?.with_collation(self.input_collation(&elements)?);
            let value = if rest.is_empty() { left.clone() } else { self.copy(&left)? };
            tests.push(self.any_array(
                value,
                &operator,
                negated,
                Expr::new(Form::Array, elements, ty),
                position,
            )?);
            items = rest;
        }
        for item in items {
            let value = if tests.is_empty() { left.clone() } else { self.copy(&left)? };
            tests.push(self.compare(self.with_inferred_type(value), &operator, item, position)?);
        }
        if tests.len() > 1 {
            reject_sets(&tests, "argument of IN")?;
        }
        Ok(Expr::combine(Form::InList { negated }, tests))
    }

    fn bind_like(
        &mut self,
        left: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
        kind: LikeKind,
        negated: bool,
        position: usize,
    ) -> Result<Expr> {
        let (value, mut pattern) = (self.bind_expr(left)?, self.bind_expr(pattern)?);
        let (symbol, helper) = match kind {
            LikeKind::Like => ("~~", escape.map(|_| "like_escape")),
            LikeKind::ILike => ("~~*", escape.map(|_| "like_escape")),
            LikeKind::SimilarTo => ("~", Some("similar_to_escape")),
        };
        if let Some(helper) = helper {
            let mut args = vec![pattern];
            args.extend(escape.map(|escape| self.bind_expr(escape)).transpose()?);
            pattern = self.call_by_name(helper, args, position)?;
        }
        self.bind_operator(
            None,
            &format!("{}{symbol}", if negated { "!" } else { "" }),
            vec![value, pattern],
            position,
        )
    }

    /// Builds `left operator ANY (array)` or `left operator ALL (array)`.
    fn any_array(
        &mut self,
        left: Expr,
        operator: &ast::OperatorName,
        all: bool,
        mut array: Expr,
        position: usize,
    ) -> Result<Expr> {
        let find = |binder: &Self, right: Type| {
            binder.find_operator(
                operator.schema.as_deref(),
                &operator.symbol,
                &[left.ty.unmodified(), right],
                position,
            )
        };
        if array.ty.kind == TypeKind::Unknown {
            // Infer the element type from the operator.
            let element = match left.ty.kind {
                TypeKind::Unknown => TypeKind::Text,
                kind => Some(find(self, TypeKind::Unknown.into())?.args[1])
                    .filter(|right| !right.is_polymorphic())
                    .unwrap_or(kind),
            };
            array = self.implicit(array, array_of(element.into(), position)?)?;
        }
        let wrong = |message: &'static str| SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).at(position);
        let element = array
            .ty
            .unmodified()
            .element()
            .ok_or_else(|| wrong("op ANY/ALL (array) requires array on right side"))?;
        let builtin = find(self, element)?;
        if builtin.result != TypeKind::Bool {
            return Err(wrong("op ANY/ALL (array) requires operator to yield boolean"));
        }
        let [left_kind, right_kind] =
            [0, 1].map(|n| if builtin.args[n].is_polymorphic() { element.kind } else { builtin.args[n] });
        self.common_collation([(left.ty, left.position), (array.ty, array.position)])?;
        let left = self.implicit(left, left_kind)?;
        if right_kind != element.kind
            && let Some(to) = right_kind.array()
        {
            array = self.implicit(array, to)?;
        }
        let operator = BuiltinRoutine::Scalar(builtin).oid();
        Ok(Expr::test(Form::AnyArray { operator, all }, vec![left, array]).at(position))
    }

    fn bind_cast(&mut self, operand: &ast::Expr, ty: &TypeName, position: usize) -> Result<Expr> {
        let to = self.resolve_type(ty)?;
        let value = self.cast_to(operand, ty, to, position)?;
        if to.domain().is_none() {
            return Ok(value);
        }
        let collation = if to.collation.declared().is_some() { to.collation } else { value.ty.collation };
        Ok(collated(self.coerce(value, to, CastContext::Explicit)?, collation))
    }

    /// Binds the operand of a cast and converts it to `to` or, if that is a domain, possibly only
    /// to its base type.
    fn cast_to(&mut self, operand: &ast::Expr, ty: &TypeName, to: Type, position: usize) -> Result<Expr> {
        // ARRAY[] takes its type from the cast.
        if let ExprKind::Array(items) = &operand.kind
            && let Some(element) = to.base().element()
        {
            let mut args = Vec::with_capacity(items.len());
            for item in items {
                args.push(if let ExprKind::Array(_) = item.kind {
                    self.cast_to(item, ty, to.base(), position)?
                } else {
                    let value = self.bind_expr(item)?;
                    let element = if value.ty.kind.is_array() { to.base() } else { element };
                    self.coerce(value, element, CastContext::Explicit)?
                });
            }
            let collation = self.input_collation(&args)?;
            return Ok(Expr::new(Form::Array, args, to.base().with_collation(collation)).at(position));
        }
        if ty.schema.as_deref() == Some(TYPES_BY_OID)
            && let ExprKind::Literal(Literal::String(text)) = &operand.kind
        {
            // A constant in generated text refers to objects by OID, and ignores `xmloption`.
            let value = parse_text(text, to, &self.settings.text.stored())
                .map_err(|error| error.at(operand.position))?;
            return Ok(Expr::constant(value, to.base()).at(position));
        }
        let value = self.bind_expr(operand)?;
        let value = if value.ty.kind == TypeKind::Unknown { value } else { value.at(position) };
        self.coerce(value, to, CastContext::Explicit)
    }

    fn bind_case(
        &mut self,
        operand: Option<&ast::Expr>,
        whens: &[(ast::Expr, ast::Expr)],
        otherwise: Option<&ast::Expr>,
    ) -> Result<Expr> {
        let operand = operand
            .map(|operand| self.bind_expr(operand).and_then(|value| self.unknown_to_text(value)))
            .transpose()?;
        let mut branches = Vec::with_capacity(whens.len());
        for (condition, result) in whens {
            let condition = match &operand {
                None => self.bind_condition(condition, "CASE/WHEN")?,
                Some(value) => {
                    let operands = vec![
                        Expr::leaf(Form::Operand(0), value.ty).at(value.position),
                        self.bind_expr(condition)?,
                    ];
                    self.bind_operator(None, "=", operands, condition.position)?
                }
            };
            branches.push([condition, self.bind_expr(result)?]);
        }
        let mut otherwise = match otherwise {
            Some(result) => self.bind_expr(result)?,
            None => Expr::constant(Datum::Null, TypeKind::Unknown),
        };
        // The type of the ELSE branch is considered first.
        let results = std::iter::once(&mut otherwise).chain(branches.iter_mut().map(|[_, result]| result));
        let ty = self.unify(results.collect(), "CASE")?;
        let form = Form::Case { has_operand: operand.is_some() };
        Ok(Expr::new(
            form,
            operand.into_iter().chain(branches.into_iter().flatten()).chain([otherwise]).collect(),
            ty,
        ))
    }

    /// Binds an expression outside any query, such as a default or an argument. Subqueries are
    /// rejected.
    pub(crate) fn bind_standalone_expr(&mut self, expr: &ast::Expr, clause: &'static str) -> Result<Expr> {
        let value = self.in_level(QueryLevel::of_clause(clause), |binder| binder.bind_expr(expr))?;
        // PostgreSQL names the clause in the singular here, in the plural in its other messages.
        reject_subqueries(&value, clause.trim_end_matches('s'))?;
        Ok(value)
    }
}

/// Fails if there are several tests to combine, and one of them calls a set-returning function.
fn reject_sets(tests: &[Expr], what: &str) -> Result<()> {
    let Some(call) = tests.iter().find_map(|test| test.find(&returns_set)) else {
        return Ok(());
    };
    Err(SqlError::new(SqlState::DATATYPE_MISMATCH, format!("{what} must not return a set"))
        .at_position(call.position))
}

fn negated_if(negated: bool, test: Expr) -> Expr {
    if negated { test.wrap(Form::Not) } else { test }
}

fn is_row_constructor(value: &Expr) -> bool {
    matches!(value.form, Form::Row(_)) && value.ty.kind == TypeKind::Record
}

fn operator_name(symbol: &str) -> ast::OperatorName {
    ast::OperatorName { schema: None, symbol: symbol.to_owned() }
}

/// Builds the error for `name.*` if no relation has that name.
pub(crate) fn missing_from_entry(parts: &[Ident], position: usize) -> SqlError {
    let name = &parts.last().expect("a name has parts").name;
    SqlError::new(SqlState::UNDEFINED_TABLE, format!("missing FROM-clause entry for table \"{name}\""))
        .at(position)
}

/// Returns the `=` operator of a type, for grouping and joins.
pub fn equality_operator(kind: TypeKind) -> Option<&'static cairn_sql_expr::func::Builtin> {
    comparison_operator(Comparison::Eq, kind)
}

fn unequal_rows(position: usize) -> SqlError {
    SqlError::new(SqlState::SYNTAX_ERROR, "unequal number of entries in row expressions").at(position)
}
