//! AST for value expressions, function calls and window specifications.

use serde::{Deserialize, Serialize};

use cairn_sql_types::StoredDefinition;

use super::{CallSyntax, Ident, ObjectName, OrderItem, Query, TypeName};

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Expr {
    pub kind: ExprKind,
    /// Byte offset that errors point to: the operator of an operation, otherwise the first token.
    pub position: usize,
}

/// Kinds of expressions.
#[derive(Clone, Debug, PartialEq)]
pub enum ExprKind {
    /// An expression that is copied from the catalog. The parser never produces it.
    Stored(Box<StoredExpr>),
    /// A column, possibly qualified: `a`, `t.a`, `s.t.a`.
    Column(Vec<Ident>),
    /// A whole-row reference, `t.*`. Valid only in some contexts.
    Wildcard(Vec<Ident>),
    /// A constant.
    Literal(Literal),
    /// The parameter `$n`, as a 0-based index.
    Param(usize),
    /// A prefix operator.
    Unary {
        operator: OperatorName,
        operand: Box<Expr>,
    },
    /// Left-associative binary operators of one precedence: `a + b - c`.
    Chain {
        first: Box<Expr>,
        /// Each following operator with its right operand.
        rest: Vec<ChainLink>,
    },
    /// Conjunction of two or more operands.
    And(Vec<Expr>),
    /// Disjunction of two or more operands.
    Or(Vec<Expr>),
    Not(Box<Expr>),
    /// `IS [NOT] NULL`.
    IsNull {
        operand: Box<Expr>,
        /// `IS NOT NULL`.
        negated: bool,
    },
    /// `IS [NOT] TRUE | FALSE | UNKNOWN`.
    IsBool {
        operand: Box<Expr>,
        /// The truth value to test for. `None` is UNKNOWN.
        value: Option<bool>,
        /// `IS NOT`.
        negated: bool,
    },
    /// `IS [NOT] DISTINCT FROM`.
    IsDistinct {
        left: Box<Expr>,
        right: Box<Expr>,
        /// `IS NOT DISTINCT FROM`.
        negated: bool,
    },
    /// `[NOT] BETWEEN [SYMMETRIC] low AND high`.
    Between {
        operand: Box<Expr>,
        low: Box<Expr>,
        high: Box<Expr>,
        negated: bool,
        symmetric: bool,
    },
    /// `[NOT] IN (list)`.
    InList {
        left: Box<Expr>,
        items: Vec<Expr>,
        negated: bool,
    },
    /// `[NOT] IN (subquery)`.
    InSubquery {
        left: Box<Expr>,
        query: Box<Query>,
        negated: bool,
    },
    /// `[NOT] LIKE | ILIKE | SIMILAR TO pattern [ESCAPE escape]`.
    Like {
        left: Box<Expr>,
        pattern: Box<Expr>,
        escape: Option<Box<Expr>>,
        kind: LikeKind,
        negated: bool,
    },
    /// `left op ANY|ALL (array)`.
    QuantifiedArray {
        left: Box<Expr>,
        operator: OperatorName,
        /// True for ALL, false for ANY.
        all: bool,
        array: Box<Expr>,
    },
    /// `left op ANY|ALL (subquery)`.
    QuantifiedSubquery {
        left: Box<Expr>,
        operator: OperatorName,
        /// True for ALL, false for ANY.
        all: bool,
        query: Box<Query>,
    },
    /// A function call.
    Function(Box<FunctionCall>),
    /// `CAST(x AS type)`, `x::type`, `type 'literal'`.
    Cast {
        operand: Box<Expr>,
        ty: TypeName,
    },
    /// `x COLLATE name`.
    Collate {
        operand: Box<Expr>,
        collation: ObjectName,
    },
    Case {
        /// The operand of a simple CASE. `None` for a searched CASE.
        operand: Option<Box<Expr>>,
        /// WHEN … THEN ….
        whens: Vec<(Expr, Expr)>,
        /// ELSE.
        otherwise: Option<Box<Expr>>,
    },
    Coalesce(Vec<Expr>),
    NullIf(Box<Expr>, Box<Expr>),
    /// `GREATEST` or `LEAST`.
    MinMax {
        /// True for GREATEST, false for LEAST.
        greatest: bool,
        args: Vec<Expr>,
    },
    /// A scalar subquery.
    Subquery(Box<Query>),
    /// `EXISTS (subquery)`.
    Exists(Box<Query>),
    /// `ARRAY(subquery)`.
    ArraySubquery(Box<Query>),
    /// `ARRAY[…]`.
    Array(Vec<Expr>),
    /// `ROW(…)` or `(a, b)`.
    Row(Vec<Expr>),
    /// `GROUPING(…)`
    Grouping(Vec<Expr>),
    /// `(x).name`
    Field {
        /// Composite value.
        operand: Box<Expr>,
        name: Ident,
    },
    /// Expansion of all fields, `(x).*`. Valid only in some contexts.
    Fields(Box<Expr>),
    /// A parenthesized subscript that is subscripted again, as in `(x[1])[2]`. The outer subscript
    /// applies to the result instead of adding a dimension.
    Grouped(Box<Expr>),
    /// `x[index]`.
    Subscript {
        array: Box<Expr>,
        index: Box<Expr>,
    },
    /// `x[low:high]`.
    Slice {
        array: Box<Expr>,
        /// Lower bound.
        low: Option<Box<Expr>>,
        /// Upper bound.
        high: Option<Box<Expr>>,
    },
    /// `DEFAULT`, in the VALUES of an INSERT or the SET clause of an UPDATE.
    Default,
}

impl Expr {
    /// Returns the first node in preorder that satisfies `test`, without descending into
    /// subqueries.
    pub fn find(&self, test: &impl Fn(&Expr) -> bool) -> Option<&Expr> {
        if test(self) { Some(self) } else { self.children().into_iter().find_map(|child| child.find(test)) }
    }

    /// Returns the direct subexpressions, without descending into subqueries.
    pub fn children(&self) -> Vec<&Expr> {
        use ExprKind as K;
        match &self.kind {
            K::Stored(_)
            | K::Column(_)
            | K::Wildcard(_)
            | K::Literal(_)
            | K::Param(_)
            | K::Subquery(_)
            | K::Exists(_)
            | K::ArraySubquery(_)
            | K::Default => Vec::new(),
            K::Unary { operand, .. }
            | K::Not(operand)
            | K::IsNull { operand, .. }
            | K::IsBool { operand, .. }
            | K::Cast { operand, .. }
            | K::Collate { operand, .. }
            | K::Field { operand, .. }
            | K::Fields(operand)
            | K::Grouped(operand)
            | K::InSubquery { left: operand, .. }
            | K::QuantifiedSubquery { left: operand, .. } => vec![operand],
            K::Chain { first, rest } => {
                std::iter::once(&**first).chain(rest.iter().map(|link| &link.operand)).collect()
            }
            K::And(items)
            | K::Or(items)
            | K::Coalesce(items)
            | K::Array(items)
            | K::Row(items)
            | K::Grouping(items)
            | K::MinMax { args: items, .. } => items.iter().collect(),
            K::IsDistinct { left, right, .. }
            | K::NullIf(left, right)
            | K::QuantifiedArray { left, array: right, .. }
            | K::Subscript { array: left, index: right } => vec![left, right],
            K::Between { operand, low, high, .. } => vec![operand, low, high],
            K::InList { left, items, .. } => std::iter::once(&**left).chain(items).collect(),
            K::Like { left, pattern, escape, .. } => {
                [&**left, &**pattern].into_iter().chain(escape.as_deref()).collect()
            }
            K::Function(call) => call.exprs().collect(),
            K::Case { operand, whens, otherwise } => {
                let whens = whens.iter().flat_map(|(condition, value)| [condition, value]);
                operand.as_deref().into_iter().chain(whens).chain(otherwise.as_deref()).collect()
            }
            K::Slice { array, low, high } => {
                std::iter::once(&**array).chain(low.as_deref()).chain(high.as_deref()).collect()
            }
        }
    }
}

/// An operator and its right operand in an [`ExprKind::Chain`].
#[derive(Clone, Debug, PartialEq)]
pub struct ChainLink {
    pub operator: OperatorName,
    pub operand: Expr,
    /// Byte position of the operator.
    pub position: usize,
}

/// An unresolved operator name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorName {
    /// The schema in `OPERATOR(pg_catalog.~)`.
    pub schema: Option<String>,
    /// The symbol. `!=` is normalized to `<>`.
    pub symbol: String,
}

/// A literal constant.
#[derive(Clone, Debug, PartialEq)]
pub enum Literal {
    Null,
    /// TRUE or FALSE
    Bool(bool),
    /// An integer, which becomes int4, int8 or numeric depending on its magnitude.
    Integer(String),
    /// A number with a decimal point or an exponent.
    Numeric(String),
    /// A string, of unknown type.
    String(String),
    /// `B'…'` or `X'…'`, without the quotes.
    Bits(String),
}

/// Pattern matching constructs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LikeKind {
    Like,
    ILike,
    SimilarTo,
}

/// A function call.
#[derive(Clone, Debug, PartialEq)]
pub struct FunctionCall {
    pub name: ObjectName,
    pub args: Vec<Expr>,
    /// Names of the trailing arguments that use named notation, as in `f(1, b => 2)`.
    pub names: Vec<Ident>,
    /// `f(*)`.
    pub star: bool,
    /// `f(DISTINCT …)`.
    pub distinct: bool,
    /// The ORDER BY inside the call, or the one in WITHIN GROUP.
    pub order_by: Vec<OrderItem>,
    /// True if `order_by` comes from `WITHIN GROUP (...)`.
    pub within_group: bool,
    /// `FILTER (WHERE …)`.
    pub filter: Option<Expr>,
    /// The last argument is `VARIADIC`.
    pub variadic: bool,
    /// `OVER (…)`.
    pub over: Option<Box<Window>>,
    /// The clauses of an SQL/JSON or SQL/XML construct.
    pub syntax: Option<Box<CallSyntax>>,
}

impl FunctionCall {
    /// Creates a call with only positional arguments.
    pub fn plain(name: ObjectName, args: Vec<Expr>) -> FunctionCall {
        FunctionCall {
            name,
            args,
            star: false,
            distinct: false,
            order_by: Vec::new(),
            within_group: false,
            filter: None,
            names: Vec::new(),
            variadic: false,
            over: None,
            syntax: None,
        }
    }

    /// Builds the call `f(relation)` from its attribute notation, `relation.f`.
    pub fn from_attribute_notation(parts: &[Ident], position: usize) -> FunctionCall {
        let (last, relation) = parts.split_last().expect("name has at least one part");
        let name = ObjectName { name: last.name.clone(), position, ..ObjectName::default() };
        // The binder identifies expressions by position, so the argument needs a different one than
        // the call.
        let row = Expr { kind: ExprKind::Column(relation.to_vec()), position: last.position };
        FunctionCall::plain(name, vec![row])
    }

    /// Iterates over the arguments, the ORDER BY expressions and the FILTER condition.
    pub fn exprs(&self) -> impl Iterator<Item = &Expr> {
        self.args.iter().chain(self.order_by.iter().map(|item| &item.expr)).chain(&self.filter)
    }
}

/// A window specification.
#[derive(Clone, Debug, PartialEq)]
pub struct Window {
    /// The window from the WINDOW clause that this one refines.
    pub base: Option<Ident>,
    /// True for `OVER w` without parentheses, which uses `base` unchanged.
    pub is_base: bool,
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<OrderItem>,
    /// The frame clause (ROWS, RANGE or GROUPS).
    pub frame: Option<Frame>,
    pub position: usize,
}

/// A window frame. `T` is the representation of the PRECEDING and FOLLOWING offsets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Frame<T = Box<Expr>> {
    pub unit: FrameUnit,
    pub start: FrameBound<T>,
    pub end: FrameBound<T>,
    pub exclusion: FrameExclusion,
    /// True if the end bound was given explicitly with BETWEEN.
    pub is_between: bool,
    pub position: usize,
}

impl<T> Frame<T> {
    /// Iterates over the PRECEDING and FOLLOWING offsets.
    pub fn offsets(&self) -> impl Iterator<Item = &T> {
        [&self.start, &self.end].into_iter().filter_map(|bound| match bound {
            FrameBound::Preceding(offset) | FrameBound::Following(offset) => Some(offset),
            FrameBound::Unbounded | FrameBound::CurrentRow => None,
        })
    }

    pub fn offsets_mut(&mut self) -> impl Iterator<Item = &mut T> {
        [&mut self.start, &mut self.end].into_iter().filter_map(|bound| match bound {
            FrameBound::Preceding(offset) | FrameBound::Following(offset) => Some(offset),
            FrameBound::Unbounded | FrameBound::CurrentRow => None,
        })
    }

    /// Converts the offsets to another representation.
    pub fn try_map<U, E>(&self, mut map: impl FnMut(&T) -> Result<U, E>) -> Result<Frame<U>, E> {
        let mut bound = |bound: &FrameBound<T>| {
            Ok(match bound {
                FrameBound::Unbounded => FrameBound::Unbounded,
                FrameBound::Preceding(offset) => FrameBound::Preceding(map(offset)?),
                FrameBound::CurrentRow => FrameBound::CurrentRow,
                FrameBound::Following(offset) => FrameBound::Following(map(offset)?),
            })
        };
        let Frame { unit, exclusion, is_between, position, .. } = *self;
        let (start, end) = (bound(&self.start)?, bound(&self.end)?);
        Ok(Frame { unit, start, end, exclusion, is_between, position })
    }
}

/// The frame mode, which defines the unit of the offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrameUnit {
    /// Offsets count rows.
    Rows,
    /// Offsets are differences in the ORDER BY value.
    Range,
    /// Offsets count peer groups.
    Groups,
}

impl FrameUnit {
    pub fn keyword(self) -> &'static str {
        match self {
            FrameUnit::Rows => "ROWS",
            FrameUnit::Range => "RANGE",
            FrameUnit::Groups => "GROUPS",
        }
    }
}

/// The start or end of a window frame.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum FrameBound<T = Box<Expr>> {
    /// UNBOUNDED PRECEDING as the start, or UNBOUNDED FOLLOWING as the end.
    Unbounded,
    /// `offset PRECEDING`.
    Preceding(T),
    CurrentRow,
    /// `offset FOLLOWING`.
    Following(T),
}

/// The EXCLUDE option of a window frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FrameExclusion {
    /// Excludes nothing.
    NoOthers,
    /// Excludes the current row.
    CurrentRow,
    /// Excludes the current row and its peers.
    Group,
    /// Excludes the peers of the current row, but not the row itself.
    Ties,
}

/// The stored tree of an expression over the row of another table.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredExpr {
    pub tree: StoredDefinition,
    /// The attribute number and name of each of its columns.
    pub columns: Vec<(i16, String)>,
    /// The name that it gives to a column of an index.
    pub name: String,
}
