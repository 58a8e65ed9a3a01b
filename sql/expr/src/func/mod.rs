//! Builtin functions, operators, casts, aggregates and table functions: a static registry.
//!
//! An operator is a builtin with a symbol, a cast a builtin found by [`cast`]. The binder resolves a
//! call to one [`Builtin`]; the compiled program calls its body. Names and signatures are
//! PostgreSQL's, so that overload resolution finds what PostgreSQL finds.

pub mod aggregate;
pub mod args;
mod array;
mod bits;
mod buckets;
pub mod cast;
mod comparison;
mod crypto;
mod datetime;
mod domain;
mod enums;
mod event;
mod fuzzy;
mod hash;
mod hstore;
mod json;
mod large_object;
mod math;
mod network;
mod number;
mod parameters;
mod part;
mod place;
mod range;
mod record;
mod registry;
mod sample;
mod search;
mod send;
mod sequence;
mod string;
pub mod support;
pub mod table;
mod transition;
mod trigonometry;
pub mod trigram;
mod unaccent;
mod uuid;
mod waiting;
pub mod window;
mod word;

use crate::expr::EvalContext;
use crate::interrupt;
use crate::types::{Datum, Repr, Type, TypeKind};
use crate::{Result, SqlError};

pub use aggregate::{Aggregate, lookup_aggregate};
pub use cast::{Cast, CastMethod, FROM_TEXT, TO_TEXT, cast, goes_by_result, is_fixed, length_coercion};
pub use datetime::reads_clock;
pub use domain::BELONGS;
pub use event::Told;
pub use hstore::ASSIGN_TEXT;
pub use json::{ASSIGN, FIELD_OF, FIELD_OR, OBJECTS, SUBSCRIPT};
pub use large_object::ObjectCall;
pub use parameters::{SPREAD, parameters};
pub use part::{ASSIGN_ELEMENT, ASSIGN_FIELD, ASSIGN_ITEM, ASSIGN_SLICE, ITEM};
pub use place::{NUMBER_OF_PLACE, NUMBERS_OF_PLACES, OWN_XID, PLACE, number_of};
pub use range::{MULTIRANGE, RANGE};
pub use record::{FIELD, NAMED_ROW, ROW, ROW_IS_NOT_NULL, ROW_IS_NULL, ROWS_EQUAL};
pub use registry::{
    OF_FUNCTIONS, OF_OPERATORS, SystemFunctions, all_functions, lookup_function, lookup_operator, oid_of,
    operator_between, operator_oid, own_oid, own_operators, proc_oid, register, support_functions,
};
pub use sample::SAMPLE;
pub use search::{SEARCH_ORDER, UPDATE_TRIGGER, updated};
pub use sequence::IDENTITY_NEXTVAL;
pub use string::{like_prefix, quote_literal};
pub use table::{TableFunction, lookup_table_function};
pub use waiting::Wait;
pub use window::{WindowFunction, WindowKind, lookup_window_function};

/// How a builtin's result may vary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volatility {
    /// Depends on the arguments only.
    Immutable,
    /// Fixed within a statement.
    Stable,
    /// May change at every call.
    Volatile,
}

/// An order comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `=`
    Eq,
    /// `<>`
    Ne,
    /// `<`
    Lt,
    /// `<=`
    Le,
    /// `>`
    Gt,
    /// `>=`
    Ge,
}

impl Comparison {
    /// Whether an order satisfies the comparison.
    pub fn holds(self, order: std::cmp::Ordering) -> bool {
        match self {
            Comparison::Eq => order.is_eq(),
            Comparison::Ne => order.is_ne(),
            Comparison::Lt => order.is_lt(),
            Comparison::Le => order.is_le(),
            Comparison::Gt => order.is_gt(),
            Comparison::Ge => order.is_ge(),
        }
    }

    /// The comparison with its sides exchanged.
    pub fn commuted(self) -> Comparison {
        match self {
            Comparison::Lt => Comparison::Gt,
            Comparison::Le => Comparison::Ge,
            Comparison::Gt => Comparison::Lt,
            Comparison::Ge => Comparison::Le,
            same => same,
        }
    }

    /// The comparison that holds when this one does not.
    pub fn negated(self) -> Comparison {
        match self {
            Comparison::Eq => Comparison::Ne,
            Comparison::Ne => Comparison::Eq,
            Comparison::Lt => Comparison::Ge,
            Comparison::Le => Comparison::Gt,
            Comparison::Gt => Comparison::Le,
            Comparison::Ge => Comparison::Lt,
        }
    }

    /// The comparison that holds for equal values, too.
    pub fn or_equal(self) -> Comparison {
        match self {
            Comparison::Lt => Comparison::Le,
            Comparison::Gt => Comparison::Ge,
            same => same,
        }
    }

    /// The operator's symbol.
    pub fn symbol(self) -> &'static str {
        match self {
            Comparison::Eq => "=",
            Comparison::Ne => "<>",
            Comparison::Lt => "<",
            Comparison::Le => "<=",
            Comparison::Gt => ">",
            Comparison::Ge => ">=",
        }
    }
}

/// Builtins for which the compiled program has loops of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kernel {
    /// None: the body is called row by row.
    None,
    /// A comparison by [`crate::types::compare`], of two values of one type or two integers.
    Compare(Comparison),
    /// Checked addition of two values of the result's type.
    Add,
    /// Checked subtraction likewise.
    Sub,
    /// Checked multiplication likewise.
    Mul,
    /// Remainder of two integers likewise.
    Rem,
    /// Conversion of an integer to a wider one, float8 or numeric, and of a date to a timestamp.
    Widen,
}

/// A builtin's implementation. Arguments have the declared representation; a strict builtin sees no
/// NULL.
#[derive(Clone, Copy, Debug)]
pub enum Body {
    /// Over its arguments alone.
    Plain(fn(&[Datum]) -> Result<Datum>),
    /// Also over the context.
    Context(fn(&EvalContext, &[Datum]) -> Result<Datum>),
    /// Also over the arguments' types, which the representation does not tell, and behind them the result's.
    Typed(fn(&EvalContext, &[Type], &[Datum]) -> Result<Datum>),
    /// It waits: only plans call it.
    Waits(Wait),
}

/// A builtin of one signature. Operators and casts are builtins too.
#[derive(Debug)]
pub struct Builtin {
    /// PostgreSQL's function name (for an operator, that of its function: `int4pl`).
    pub name: &'static str,
    /// Argument types.
    pub args: &'static [TypeKind],
    /// Result type.
    pub result: TypeKind,
    /// NULL for any NULL argument.
    pub strict: bool,
    /// How the result may vary.
    pub volatility: Volatility,
    /// The last argument type may repeat, once or more.
    pub variadic: bool,
    /// The operator's symbol, empty for others. One argument: a prefix operator.
    pub symbol: &'static str,
    /// The program's own loop for it.
    pub kernel: Kernel,
    /// The implementation.
    pub body: Body,
}

impl Builtin {
    /// A strict, immutable function.
    pub const fn new(name: &'static str, args: &'static [TypeKind], result: TypeKind, body: Body) -> Builtin {
        Builtin {
            name,
            args,
            result,
            strict: true,
            volatility: Volatility::Immutable,
            variadic: false,
            symbol: "",
            kernel: Kernel::None,
            body,
        }
    }

    pub const fn stable(self) -> Builtin {
        Builtin { volatility: Volatility::Stable, ..self }
    }

    pub const fn volatile(self) -> Builtin {
        Builtin { volatility: Volatility::Volatile, ..self }
    }

    /// Returns whether only the expansion of a sequence in FROM may call this function, because it
    /// checks no privileges.
    pub fn is_internal(&self) -> bool {
        self.name.starts_with("cairn_sequence_")
    }

    pub const fn sees_null(self) -> Builtin {
        Builtin { strict: false, ..self }
    }

    pub const fn variadic(self) -> Builtin {
        Builtin { variadic: true, ..self }
    }

    pub const fn operator(self, symbol: &'static str) -> Builtin {
        Builtin { symbol, ..self }
    }

    pub const fn kernel(self, kernel: Kernel) -> Builtin {
        Builtin { kernel, ..self }
    }

    /// Calls the builtin. NULL arguments of a strict one give NULL.
    pub fn call(&self, context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
        if self.strict && args.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }
        interrupt::checkpoint();
        match self.body {
            Body::Plain(f) => f(args),
            Body::Context(f) => f(context, args),
            Body::Typed(f) => f(context, types, args),
            Body::Waits(_) => Err(SqlError::unsupported(format_args!("{}() here", self.name))),
        }
    }

    /// Which order comparison this operator is, if it is one.
    pub fn comparison(&self) -> Option<Comparison> {
        match self.kernel {
            Kernel::Compare(c) => Some(c),
            _ => None,
        }
    }

    /// The operator with its arguments exchanged (`a < b` and `b > a`), for comparisons.
    pub fn commutator(&self) -> Option<&'static Builtin> {
        let symbol = self.comparison()?.commuted().symbol();
        let [left, right] = self.args else { return None };
        lookup_operator(symbol).iter().copied().find(|b| b.args == [*right, *left])
    }

    /// The operator that is true when this one is false, for comparisons.
    pub fn negator(&self) -> Option<&'static Builtin> {
        let symbol = self.comparison()?.negated().symbol();
        lookup_operator(symbol).iter().copied().find(|b| b.args == self.args)
    }
}

/// The operator of a comparison over one type: what sorting, grouping and IN need.
pub fn comparison_operator(comparison: Comparison, kind: TypeKind) -> Option<&'static Builtin> {
    let kind = match kind {
        TypeKind::Varchar | TypeKind::PgNodeTree => TypeKind::Text,
        TypeKind::Cidr => TypeKind::Inet,
        kind if kind.names_objects() => TypeKind::Oid,
        kind if kind.is_array() && kind != TypeKind::OidVector => TypeKind::AnyArray,
        kind if kind.repr() == Repr::Enum => TypeKind::AnyEnum,
        kind if kind.repr() == Repr::Record => TypeKind::Record,
        kind if kind.repr() == Repr::Range => TypeKind::AnyRange,
        kind if kind.repr() == Repr::Multirange => TypeKind::AnyMultirange,
        kind => kind,
    };
    lookup_operator(comparison.symbol()).iter().copied().find(|b| b.args == [kind, kind])
}
