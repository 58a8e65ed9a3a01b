//! The expressions of the query tree.

use cairn_sql_parser::ast::{JsonContainer, JsonQueryKind, JsonWrapper};
use cairn_sql_types::{Datum, Oid, Type, TypeKind};
use serde::{Deserialize, Serialize};

use super::definition::stored_type;
use super::{Id, NO_POSITION, Query, is_default, no_position};

/// A typed expression. Equality ignores positions, and how a call or cast was written.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Expr {
    pub form: Form,
    /// The operands. Each [`Form`] documents its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<Expr>,
    /// The result type, with its modifier, domain and collation.
    #[serde(with = "stored_type")]
    pub ty: Type,
    /// Byte offset in the statement, for error reports.
    #[serde(skip, default = "no_position")]
    pub position: usize,
}

/// What an expression computes from its operands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Form {
    Const(Constant),
    /// A parameter or a variable of a routine, counted from 0.
    Param(usize),
    /// A column of a FROM item: by attribute number in a catalog relation, and otherwise by
    /// position, counted from 1.
    Column(Id, i16),
    /// All columns of a FROM item, as one value.
    WholeRow(Id),
    /// A column of a join, by position; negative if it is named through the alias of USING. It has
    /// the value of its operand, and differs from that only in how it is printed.
    JoinColumn(Id, i16),
    /// The row of a join with an alias. The operands are its columns, which have these names.
    JoinRow(Id, Vec<String>),
    /// An output column of the query, counted from 0. Only for ORDER BY and DISTINCT ON.
    Output(usize),
    /// A value that the enclosing construct supplies, counted from 0.
    Operand(usize),
    /// DEFAULT, as an assigned value.
    Default,
    /// The next value of the sequence of an identity column. The rewriter supplies it.
    #[serde(skip)]
    NextIdentity(Oid),
    /// A function or operator. The operands are all its arguments, in the order of its parameters.
    Call(Call),
    /// A call of a set-returning function.
    SetFunction(Call),
    /// An aggregate of the query `query`. The arguments are followed by the [`Form::SortKey`]s and
    /// the [`Form::Filter`]. With WITHIN GROUP, the sort keys are the last arguments too.
    Aggregate {
        call: Call,
        query: Id,
        distinct: bool,
        within_group: bool,
    },
    /// A call over a window of the enclosing SELECT, possibly with a [`Form::Filter`].
    Window {
        call: Call,
        window: usize,
    },
    /// `GROUPING(...)` of a query.
    Grouping(Id),
    /// `MERGE_ACTION()`, in the RETURNING list of MERGE.
    MergeAction,
    /// An argument in named notation, with its place among the written arguments.
    Named(String, usize),
    /// An omitted argument. That of a built-in function has its value as the operand. That of a
    /// routine takes the default that the routine has when it is called.
    Omitted,
    /// An item of ORDER BY. `by_bytes` is true for `USING ~<~`.
    SortKey {
        descending: bool,
        nulls_first: bool,
        by_bytes: bool,
    },
    /// The FILTER clause of a call.
    Filter,
    /// A conversion to the expression's type, including its modifier and domain constraints.
    Cast(Cast),
    Collate(Oid),
    And,
    Or,
    Not,
    IsNull {
        negated: bool,
    },
    /// `IS [NOT] TRUE`, `FALSE` or, for `None`, `UNKNOWN`.
    IsBool {
        value: Option<bool>,
        negated: bool,
    },
    /// `IS DISTINCT FROM`. The operand is the call of `=`.
    IsDistinct,
    /// `ANY` or `ALL` over the array in the second operand, with the built-in operator whose
    /// function has this OID.
    AnyArray {
        operator: Oid,
        all: bool,
    },
    /// The tests of an IN list that has columns: their disjunction, or for NOT IN their
    /// conjunction.
    InList {
        negated: bool,
    },
    /// An ordering of two rows. The operands are the calls of the operator for each field.
    RowCompare,
    /// Pairs of a condition and a result, then the ELSE result. With `has_operand`, they follow a
    /// value to which the conditions refer as [`Form::Operand`] 0.
    Case {
        has_operand: bool,
    },
    Coalesce,
    /// The value, and the call of `=` that refers to it as [`Form::Operand`] 0.
    NullIf,
    MinMax {
        greatest: bool,
    },
    Subquery(Box<Subquery>),
    Array,
    /// A row constructor. For a named type, it holds the numbers of the fields that it sets.
    Row(Vec<i16>),
    /// A field of a row: by attribute number in a table's row type, and otherwise by position,
    /// counted from 1. Only a field of an anonymous record has its name here.
    Field(i16, Option<String>),
    /// The container, followed by the subscripts.
    Subscript(Vec<Bound>),
    /// A copy of a container with one part replaced by the second operand. The first operand
    /// selects that part, by this many fields and subscripts.
    Assign(usize),
    /// The constructor of a user-defined range or multirange type.
    MakeRange,
    /// A function of this name that turns JSON objects into rows. The document is its last
    /// operand, possibly after a row of defaults.
    JsonRecords(String),
    /// A SQL/JSON or SQL/XML construct. `has_format` is true if RETURNING has FORMAT JSON.
    Syntax {
        syntax: Box<Syntax>,
        has_format: bool,
    },
}

/// The value of a constant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Constant {
    Null,
    /// The text form of a stored value, in which objects are OIDs. Loading a definition parses it.
    Text(String),
    /// Any value but NULL.
    #[serde(skip)]
    Value(Datum),
}

/// A function by OID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Function {
    BuiltIn(Oid),
    Routine(Oid),
}

/// The function of a call, and how the call is written.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Call {
    pub function: Function,
    #[serde(default, skip_serializing_if = "is_default")]
    pub style: CallStyle,
    /// True if the last argument is an array of the variadic arguments.
    #[serde(default, skip_serializing_if = "is_default")]
    pub variadic: bool,
}

/// How a call is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallStyle {
    #[default]
    Function,
    /// With the keywords of the SQL standard, if the function has any.
    Keywords,
    /// As the operator of a built-in function.
    Operator,
    /// As the user-defined operator with this OID.
    UserOperator(Oid),
}

/// A cast.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cast {
    #[serde(default, skip_serializing_if = "is_default")]
    pub by: CastBy,
    /// True if the statement has the cast. It then truncates a string that is too long.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_explicit: bool,
}

/// The method of a cast.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CastBy {
    /// The built-in cast between the two types.
    #[default]
    BuiltIn,
    /// A user-defined cast WITHOUT FUNCTION.
    Relabel,
    /// A user-defined cast WITH INOUT.
    InOut,
    /// A user-defined cast whose operand is the call of its function.
    Function,
}

/// One subscript. A slice has an operand for each bound that it gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Bound {
    Index,
    Slice { has_lower: bool, has_upper: bool },
}

/// A subquery in an expression.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Subquery {
    pub kind: SubqueryKind,
    pub query: Query,
}

/// How an expression uses a subquery. A comparison has its test as the operand, which refers to
/// the subquery's columns as [`Form::Operand`]s.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubqueryKind {
    Scalar,
    Exists,
    Array,
    /// A comparison with any of its rows.
    Any,
    /// A comparison with all its rows.
    All,
    /// A comparison with its only row.
    Compare,
    /// Its only row, for `SET (a, b) = (SELECT ...)`. The copies with one number run once.
    Assigned(u32),
}

/// A SQL/JSON or SQL/XML construct. Its result type is that of RETURNING.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Syntax {
    /// The operands are the document, the path, the PASSING values and the DEFAULT values.
    JsonQuery(JsonOptions),
    /// The operands are the contents, or the aggregate that collects them.
    JsonContainer(JsonContainer),
    /// The operand is the subquery.
    JsonArrayQuery {
        is_formatted: bool,
    },
    JsonParse {
        unique_keys: bool,
    },
    JsonScalar,
    JsonSerialize,
    IsJson {
        item: String,
        unique_keys: bool,
    },
    /// An argument with FORMAT JSON.
    Formatted,
    XmlParse {
        document: bool,
    },
    XmlSerialize {
        document: bool,
    },
    IsDocument,
}

/// The clauses of JSON_EXISTS, JSON_VALUE, JSON_QUERY or a column of JSON_TABLE.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JsonOptions {
    pub kind: JsonQueryKind,
    pub wrapper: JsonWrapper,
    pub omit_quotes: bool,
    /// The names of the PASSING values.
    pub passing: Vec<String>,
    /// ON EMPTY and ON ERROR.
    pub behaviors: [Option<Behavior>; 2],
    /// The name of the column of JSON_TABLE.
    pub column: Option<String>,
}

/// The result of ON EMPTY or ON ERROR.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    Error,
    Null,
    /// TRUE, FALSE or UNKNOWN.
    Truth(Option<bool>),
    EmptyArray,
    EmptyObject,
    /// The next DEFAULT value among the operands.
    Default,
}

impl Expr {
    /// Creates an expression at the position of its first operand.
    pub fn new(form: Form, args: Vec<Expr>, ty: impl Into<Type>) -> Expr {
        let position = args.first().map_or(NO_POSITION, |first| first.position);
        Expr { form, args, ty: ty.into(), position }
    }

    /// Creates an expression without operands.
    pub fn leaf(form: Form, ty: impl Into<Type>) -> Expr {
        Expr::new(form, Vec::new(), ty)
    }

    pub fn constant(value: Datum, ty: impl Into<Type>) -> Expr {
        let constant = if matches!(value, Datum::Null) { Constant::Null } else { Constant::Value(value) };
        Expr::leaf(Form::Const(constant), ty)
    }

    /// Creates a Boolean expression.
    pub fn test(form: Form, args: Vec<Expr>) -> Expr {
        Expr::new(form, args, TypeKind::Bool)
    }

    /// Combines conditions with [`Form::And`] or [`Form::Or`]. A single one is returned as it is.
    pub fn combine(form: Form, mut conditions: Vec<Expr>) -> Expr {
        match conditions.len() {
            0 => Expr::constant(Datum::Bool(form == Form::And), TypeKind::Bool),
            1 => conditions.remove(0),
            _ => Expr::test(form, conditions),
        }
    }

    /// Makes this the operand of a node of the same type.
    #[must_use]
    pub fn wrap(self, form: Form) -> Expr {
        let ty = self.ty;
        Expr::new(form, vec![self], ty)
    }

    #[must_use]
    pub fn at(self, position: usize) -> Expr {
        Expr { position, ..self }
    }

    /// Moves the expression out, leaving a placeholder.
    #[must_use]
    pub fn take(&mut self) -> Expr {
        std::mem::replace(self, Expr::leaf(Form::Default, self.ty))
    }

    /// Returns the expression without the nodes around it that only affect printing.
    pub fn plain(&self) -> &Expr {
        match (&self.form, self.args.as_slice()) {
            (Form::JoinColumn(..) | Form::Named(..) | Form::Omitted, [value]) => value.plain(),
            _ => self,
        }
    }

    /// Returns the operand of a cast, or `None` for other expressions.
    pub fn cast_operand(&self) -> Option<&Expr> {
        match self.form {
            Form::Cast(Cast { by: CastBy::Function, .. }) => self.args[0].args.first(),
            Form::Cast(_) => self.args.first(),
            _ => None,
        }
    }

    /// Returns the expression without its outer implicit casts.
    pub fn without_implicit_casts(&self) -> &Expr {
        match (&self.form, self.cast_operand()) {
            (Form::Cast(Cast { is_explicit: false, .. }), Some(operand)) => operand.without_implicit_casts(),
            _ => self,
        }
    }

    /// Returns the value of a constant.
    pub fn value(&self) -> Option<Datum> {
        match &self.form {
            Form::Const(Constant::Null) => Some(Datum::Null),
            Form::Const(Constant::Value(value)) => Some(value.clone()),
            _ => None,
        }
    }

    /// Splits the operands of an aggregate or window call into arguments, sort keys and FILTER.
    pub fn call_parts(&self) -> (&[Expr], &[Expr], Option<&Expr>) {
        let (rest, filter) = match self.args.split_last() {
            Some((last, rest)) if last.form == Form::Filter => (rest, last.args.first()),
            _ => (self.args.as_slice(), None),
        };
        let count = rest.iter().take_while(|arg| !matches!(arg.form, Form::SortKey { .. })).count();
        (&rest[..count], &rest[count..], filter)
    }

    /// Returns the container at the start of a chain of fields and subscripts, and their number.
    pub fn path_root(&mut self) -> (&mut Expr, usize) {
        if !matches!(self.form, Form::Field(..) | Form::Subscript(_)) {
            return (self, 0);
        }
        let (root, steps) = self.args[0].path_root();
        (root, steps + 1)
    }
}

impl PartialEq for Expr {
    fn eq(&self, other: &Expr) -> bool {
        let (a, b) = (self.plain(), other.plain());
        let has_same_type = match (&a.form, &b.form) {
            // An early use of a parameter may precede the inference of its type.
            (Form::Param(_), _) => true,
            (Form::Cast(x), Form::Cast(y)) if a.ty.modifier >= 0 && x.is_explicit != y.is_explicit => false,
            _ => a.ty == b.ty,
        };
        has_same_type && a.form == b.form && a.args == b.args
    }
}

impl PartialEq for Constant {
    fn eq(&self, other: &Constant) -> bool {
        match (self, other) {
            (Constant::Null, Constant::Null) => true,
            (Constant::Text(a), Constant::Text(b)) => a == b,
            (Constant::Value(a), Constant::Value(b)) => cairn_sql_expr::is_same_datum(a, b),
            _ => false,
        }
    }
}

impl PartialEq for Call {
    fn eq(&self, other: &Call) -> bool {
        (self.function, self.variadic) == (other.function, other.variadic)
    }
}

impl PartialEq for Cast {
    fn eq(&self, other: &Cast) -> bool {
        self.by == other.by
    }
}

impl Call {
    pub fn new(function: Function) -> Call {
        Call { function, style: CallStyle::Function, variadic: false }
    }
}

impl Form {
    /// Returns the call of a function, aggregate or window function.
    pub fn call(&self) -> Option<&Call> {
        match self {
            Form::Call(call) | Form::SetFunction(call) => Some(call),
            Form::Aggregate { call, .. } | Form::Window { call, .. } => Some(call),
            _ => None,
        }
    }

    /// Returns the FROM item that a column or whole-row reference reads.
    pub fn relation(&self) -> Option<Id> {
        match self {
            Form::Column(relation, _) | Form::WholeRow(relation) => Some(*relation),
            _ => None,
        }
    }
}
