//! Expressions.

use super::{Ident, ObjectName, OrderItem, Query, TypeName};

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Expr {
    /// What it is.
    pub kind: ExprKind,
    /// Where errors about it point: the operator of an operation, the first token of the rest.
    pub position: usize,
}

/// Kinds of expressions.
#[derive(Clone, Debug, PartialEq)]
pub enum ExprKind {
    /// A column, possibly qualified: `a`, `t.a`, `s.t.a`.
    Column(Vec<Ident>),
    /// A whole row of a relation: `t.*` (valid in few places).
    Wildcard(Vec<Ident>),
    /// A constant.
    Literal(Literal),
    /// `$n`, from 0.
    Param(usize),
    /// A prefix operator.
    Unary {
        /// Operator.
        operator: OperatorName,
        /// Operand.
        operand: Box<Expr>,
    },
    /// Left-associative binary operators of one precedence: `a + b - c`.
    Chain {
        /// Leftmost operand.
        first: Box<Expr>,
        /// Operators with their right operands.
        rest: Vec<ChainLink>,
    },
    /// Conjunction of two or more.
    And(Vec<Expr>),
    /// Disjunction of two or more.
    Or(Vec<Expr>),
    /// `NOT`.
    Not(Box<Expr>),
    /// `IS [NOT] NULL`.
    IsNull {
        /// Operand.
        operand: Box<Expr>,
        /// `IS NOT NULL`.
        negated: bool,
    },
    /// `IS [NOT] TRUE | FALSE | UNKNOWN`.
    IsBool {
        /// Operand.
        operand: Box<Expr>,
        /// The truth value asked for; `None`: UNKNOWN.
        value: Option<bool>,
        /// `IS NOT`.
        negated: bool,
    },
    /// `IS [NOT] DISTINCT FROM`.
    IsDistinct {
        /// Left.
        left: Box<Expr>,
        /// Right.
        right: Box<Expr>,
        /// `IS NOT DISTINCT FROM`.
        negated: bool,
    },
    /// `[NOT] BETWEEN [SYMMETRIC] low AND high`.
    Between {
        /// Operand.
        operand: Box<Expr>,
        /// Low.
        low: Box<Expr>,
        /// High.
        high: Box<Expr>,
        /// NOT.
        negated: bool,
        /// SYMMETRIC.
        symmetric: bool,
    },
    /// `[NOT] IN (list)`.
    InList {
        /// Left.
        left: Box<Expr>,
        /// Items.
        items: Vec<Expr>,
        /// NOT.
        negated: bool,
    },
    /// `[NOT] IN (subquery)`.
    InSubquery {
        /// Left.
        left: Box<Expr>,
        /// Subquery.
        query: Box<Query>,
        /// NOT.
        negated: bool,
    },
    /// `[NOT] LIKE | ILIKE | SIMILAR TO pattern [ESCAPE escape]`.
    Like {
        /// Left.
        left: Box<Expr>,
        /// Pattern.
        pattern: Box<Expr>,
        /// ESCAPE.
        escape: Option<Box<Expr>>,
        /// Which.
        kind: LikeKind,
        /// NOT.
        negated: bool,
    },
    /// `left op ANY|ALL (array)`.
    QuantifiedArray {
        /// Left.
        left: Box<Expr>,
        /// Operator.
        operator: OperatorName,
        /// ALL.
        all: bool,
        /// Array.
        array: Box<Expr>,
    },
    /// `left op ANY|ALL (subquery)`.
    QuantifiedSubquery {
        /// Left.
        left: Box<Expr>,
        /// Operator.
        operator: OperatorName,
        /// ALL.
        all: bool,
        /// Subquery.
        query: Box<Query>,
    },
    /// A function call.
    Function(Box<FunctionCall>),
    /// `CAST(x AS type)`, `x::type`, `type 'literal'`.
    Cast {
        /// Operand.
        operand: Box<Expr>,
        /// Type.
        ty: TypeName,
    },
    /// `x COLLATE name`.
    Collate {
        /// Operand.
        operand: Box<Expr>,
        /// Collation.
        collation: ObjectName,
    },
    /// `CASE`.
    Case {
        /// The simple form's operand.
        operand: Option<Box<Expr>>,
        /// WHEN … THEN ….
        whens: Vec<(Expr, Expr)>,
        /// ELSE.
        otherwise: Option<Box<Expr>>,
    },
    /// `COALESCE`.
    Coalesce(Vec<Expr>),
    /// `NULLIF`.
    NullIf(Box<Expr>, Box<Expr>),
    /// `GREATEST` or `LEAST`.
    MinMax {
        /// GREATEST.
        greatest: bool,
        /// Arguments.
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
        /// Name.
        name: Ident,
    },
    /// `(x).*` (valid in few places).
    Fields(Box<Expr>),
    /// `(x[…])` in front of brackets: these are of its value.
    Grouped(Box<Expr>),
    /// `x[index]`.
    Subscript {
        /// Array.
        array: Box<Expr>,
        /// Index.
        index: Box<Expr>,
    },
    /// `x[low:high]`.
    Slice {
        /// Array.
        array: Box<Expr>,
        /// Lower bound.
        low: Option<Box<Expr>>,
        /// Upper bound.
        high: Option<Box<Expr>>,
    },
    /// `DEFAULT`, in VALUES of INSERT and in SET of UPDATE.
    Default,
}

impl Expr {
    /// The expressions directly below, but none of subqueries.
    pub fn children(&self) -> Vec<&Expr> {
        use ExprKind as K;
        match &self.kind {
            K::Column(_)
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

/// An operator with its right operand.
#[derive(Clone, Debug, PartialEq)]
pub struct ChainLink {
    /// Operator.
    pub operator: OperatorName,
    /// Right operand.
    pub operand: Expr,
    /// Byte position of the operator.
    pub position: usize,
}

/// An operator as written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorName {
    /// Schema, of `OPERATOR(pg_catalog.~)`.
    pub schema: Option<String>,
    /// Symbol; `!=` is `<>`.
    pub symbol: String,
}

/// A constant as written.
#[derive(Clone, Debug, PartialEq)]
pub enum Literal {
    /// NULL
    Null,
    /// TRUE or FALSE
    Bool(bool),
    /// Digits only: int4, int8 or numeric by size.
    Integer(String),
    /// A number with a point or exponent.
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
    /// Name.
    pub name: ObjectName,
    /// Arguments.
    pub args: Vec<Expr>,
    /// Names of the last ones, where given: `f(1, b => 2)`.
    pub names: Vec<Ident>,
    /// `f(*)`.
    pub star: bool,
    /// `f(DISTINCT …)`.
    pub distinct: bool,
    /// `f(… ORDER BY …)`, or of WITHIN GROUP.
    pub order_by: Vec<OrderItem>,
    /// The order stands in `WITHIN GROUP (…)`.
    pub within_group: bool,
    /// `FILTER (WHERE …)`.
    pub filter: Option<Expr>,
    /// The last argument is `VARIADIC`.
    pub variadic: bool,
    /// `OVER (…)`.
    pub over: Option<Box<Window>>,
}

impl FunctionCall {
    /// A call with nothing but arguments.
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
        }
    }

    /// `f(relation)`, which may be written like a column: `relation.f`.
    pub fn of_row(parts: &[Ident], position: usize) -> FunctionCall {
        let (last, relation) = parts.split_last().expect("a name has parts");
        let name = ObjectName { name: last.name.clone(), position, ..ObjectName::default() };
        // Notes know expressions by their places.
        let row = Expr { kind: ExprKind::Column(relation.to_vec()), position: last.position };
        FunctionCall::plain(name, vec![row])
    }

    /// Arguments, what they are sorted by, and FILTER.
    pub fn exprs(&self) -> impl Iterator<Item = &Expr> {
        self.args.iter().chain(self.order_by.iter().map(|item| &item.expr)).chain(&self.filter)
    }
}

/// The rows that a window function sees.
#[derive(Clone, Debug, PartialEq)]
pub struct Window {
    /// A window of the WINDOW clause that this one goes on from.
    pub base: Option<Ident>,
    /// It is just that one: `OVER w` without parentheses.
    pub is_base: bool,
    /// PARTITION BY.
    pub partition_by: Vec<Expr>,
    /// ORDER BY.
    pub order_by: Vec<OrderItem>,
    /// ROWS, RANGE or GROUPS.
    pub frame: Option<Frame>,
    /// Byte position.
    pub position: usize,
}

/// The rows of a partition that a window function sees from a row; `T`: how distances are given.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame<T = Box<Expr>> {
    /// What is counted.
    pub unit: FrameUnit,
    /// Where it begins.
    pub start: FrameBound<T>,
    /// Where it ends.
    pub end: FrameBound<T>,
    /// What is left out.
    pub exclusion: Exclusion,
    /// Its end was said, by BETWEEN.
    pub is_between: bool,
    /// Byte position.
    pub position: usize,
}

impl<T> Frame<T> {
    /// The distances.
    pub fn distances(&self) -> impl Iterator<Item = &T> {
        [&self.start, &self.end].into_iter().filter_map(|bound| match bound {
            FrameBound::Preceding(distance) | FrameBound::Following(distance) => Some(distance),
            FrameBound::Unbounded | FrameBound::CurrentRow => None,
        })
    }

    /// The same, to change them.
    pub fn distances_mut(&mut self) -> impl Iterator<Item = &mut T> {
        [&mut self.start, &mut self.end].into_iter().filter_map(|bound| match bound {
            FrameBound::Preceding(distance) | FrameBound::Following(distance) => Some(distance),
            FrameBound::Unbounded | FrameBound::CurrentRow => None,
        })
    }

    /// The frame with its distances in another form.
    pub fn try_map<U, E>(&self, mut map: impl FnMut(&T) -> Result<U, E>) -> Result<Frame<U>, E> {
        let mut bound = |bound: &FrameBound<T>| {
            Ok(match bound {
                FrameBound::Unbounded => FrameBound::Unbounded,
                FrameBound::Preceding(distance) => FrameBound::Preceding(map(distance)?),
                FrameBound::CurrentRow => FrameBound::CurrentRow,
                FrameBound::Following(distance) => FrameBound::Following(map(distance)?),
            })
        };
        let Frame { unit, exclusion, is_between, position, .. } = *self;
        let (start, end) = (bound(&self.start)?, bound(&self.end)?);
        Ok(Frame { unit, start, end, exclusion, is_between, position })
    }
}

/// What a frame's bounds count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnit {
    /// Rows.
    Rows,
    /// Differences of the value that the rows are sorted by.
    Range,
    /// Groups of rows that are equal in the order.
    Groups,
}

impl FrameUnit {
    /// The keyword.
    pub fn word(self) -> &'static str {
        match self {
            FrameUnit::Rows => "ROWS",
            FrameUnit::Range => "RANGE",
            FrameUnit::Groups => "GROUPS",
        }
    }
}

/// A bound of a frame.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameBound<T = Box<Expr>> {
    /// The partition's beginning, or of an end bound its end.
    Unbounded,
    /// So far before the current row.
    Preceding(T),
    /// The current row.
    CurrentRow,
    /// So far behind it.
    Following(T),
}

/// What a frame leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// Nothing.
    NoOthers,
    /// The current row.
    CurrentRow,
    /// The current row and those equal to it.
    Group,
    /// Those equal to the current row.
    Ties,
}
