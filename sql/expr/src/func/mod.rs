//! Built-in functions, operators, casts, aggregates, window functions and set-returning functions.
//! `registry.rs` finds them by name or OID, and explains how to add one.
//!
//! An operator is a [`Builtin`] with a symbol, and a cast is a builtin found through [`cast()`].
//! The binder resolves each call to one builtin, and the compiled expression calls its body. Names
//! and signatures match PostgreSQL's, so overload resolution picks the same function.

pub mod aggregate;
pub mod args;
mod array;
mod array_order;
mod bits;
mod buckets;
pub mod cast;
pub mod collation;
mod comparison;
pub mod contrib;
mod datetime;
mod domain;
mod enums;
mod event;
mod geometry;
mod hash;
pub mod index_support;
mod json;
mod large_object;
mod math;
mod misc_types;
mod network;
mod number;
mod oids;
mod parameters;
mod random;
mod range;
mod record;
mod registry;
mod sample;
mod search;
mod sequence;
pub(crate) mod string;
mod subscript;
pub mod support;
mod system_columns;
pub mod table;
mod transition;
mod trigger;
mod trigonometry;
mod type_io;
mod uuid;
mod waiting;
pub mod window;
pub mod xml;
pub mod xml_query;

use cairn_sql_types::{Datum, Repr, Result, SqlError, Type, TypeKind, interrupt};

use self::index_support::IndexSupport;
use crate::EvalContext;

pub use aggregate::Aggregate;
pub use cast::{
    Cast, CastMethod, FROM_TEXT, TO_TEXT, cast, depends_on_result_type, is_immutable_io_cast, length_coercion,
};
pub use contrib::hstore::ASSIGN_HSTORE_KEY;
pub use datetime::reads_clock;
pub use domain::DOMAIN_CHECK;
pub use event::EventTriggerData;
pub use json::{
    ASSIGN_JSONB_PATH, JSON_FIELD, JSON_FIELD_OR, JSON_RECORD_FUNCTIONS, JSONB_SUBSCRIPT, constructor,
    sql_query, sql_table,
};
pub use large_object::LargeObjectOp;
pub use parameters::{CALL_VARIADIC, parameters};
pub use range::{MAKE_MULTIRANGE, MAKE_RANGE};
pub use record::{FIELD_SELECT, NAMED_ROW, ROW, ROW_IS_NOT_NULL, ROW_IS_NULL, ROWS_EQUAL};
pub use registry::{
    BuiltinRoutine, FUNCTION_SIGNATURES, OPERATOR_SIGNATURES, RoutineList, all_aggregates, all_functions,
    all_routines, cairn_operators, first_cluster_version, function_by_oid, lookup_aggregate, lookup_function,
    lookup_operator, lookup_table_function, lookup_window_function, operator_between, operator_oid, proc_oid,
    reads_catalog, register, routine_by_oid, uses_text_search,
};
pub use sample::TABLESAMPLE;
pub use search::{SEARCH_SORT_KEY, search_token_type, tsvector_update_trigger};
pub use sequence::IDENTITY_NEXTVAL;
pub use string::{like_prefix, quote_literal, size_pretty};
pub use subscript::{ASSIGN_ELEMENT, ASSIGN_FIELD, ASSIGN_GEOMETRY, ASSIGN_SLICE, GEOMETRY_SUBSCRIPT};
pub use system_columns::{CATALOG_XID, COMMIT_TIMESTAMP, CURRENT_XID, commit_timestamp_key};
pub use table::TableFunction;
pub use trigger::{BuiltinTrigger, suppress_redundant_update};
pub use waiting::{AsyncOp, ReplicationOp};
pub use window::{WindowFunction, WindowKind};

/// Volatility category of a function, as in `pg_proc.provolatile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volatility {
    /// Depends on the arguments only.
    Immutable,
    /// Fixed within a statement.
    Stable,
    /// May change at every call.
    Volatile,
}

/// A B-tree comparison operator.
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
    /// Returns whether two values that compare as `order` satisfy this comparison.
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

    /// Returns the comparison with its operands swapped.
    pub fn commuted(self) -> Comparison {
        match self {
            Comparison::Lt => Comparison::Gt,
            Comparison::Le => Comparison::Ge,
            Comparison::Gt => Comparison::Lt,
            Comparison::Ge => Comparison::Le,
            same => same,
        }
    }

    /// Returns the logical negation of the comparison.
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

    /// Turns `<` into `<=` and `>` into `>=`. Other comparisons are unchanged.
    pub fn or_equal(self) -> Comparison {
        match self {
            Comparison::Lt => Comparison::Le,
            Comparison::Gt => Comparison::Ge,
            same => same,
        }
    }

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

/// Identifies builtins that have a specialized vectorized implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kernel {
    /// No kernel: the body is called row by row.
    None,
    /// Compares two values of the same type, or two integers, with [`cairn_sql_types::compare`].
    Compare(Comparison),
    /// Checked addition of two values of the result type.
    Add,
    /// Checked subtraction of two values of the result type.
    Sub,
    /// Checked multiplication of two values of the result type.
    Mul,
    /// Checked division of two integers or two `float8` values.
    Div,
    /// Remainder of two integers of the result type.
    Rem,
    /// Converts an integer to a wider integer, `float8` or `numeric`, or a date to a timestamp.
    Widen,
    /// Gives a string another type with the same values.
    Relabel,
    /// Converts a `numeric` to `float8`.
    ToFloat,
    /// Case-sensitive `LIKE`, or `NOT LIKE`.
    Like { is_negated: bool },
    /// The characters of a string from a position on, optionally up to a count.
    Substring,
}

/// The implementation of a builtin. Arguments have the representation of their declared type. A
/// strict builtin is never called with NULL.
#[derive(Clone, Copy, Debug)]
pub enum Body {
    /// Needs only the arguments.
    Plain(fn(&[Datum]) -> Result<Datum>),
    /// Also needs the evaluation context.
    Context(fn(&EvalContext, &[Datum]) -> Result<Datum>),
    /// Also needs the SQL types, which a datum does not carry: those of the arguments, followed by
    /// that of the result.
    Typed(fn(&EvalContext, &[Type], &[Datum]) -> Result<Datum>),
    /// May wait, so only the plan executor can run it. [`Builtin::call`] rejects it.
    Async(AsyncOp),
}

/// One overload of a built-in function. Operators and casts are builtins too.
#[derive(Debug)]
pub struct Builtin {
    /// PostgreSQL's function name (for an operator, that of its function: `int4pl`).
    pub name: &'static str,
    pub args: &'static [TypeKind],
    pub result: TypeKind,
    /// If true, the result is NULL whenever an argument is NULL, and the body is not called.
    pub strict: bool,
    pub volatility: Volatility,
    /// If true, the last argument may be given one or more times.
    pub variadic: bool,
    /// Operator symbol, or empty for a plain function. An operator with one argument is a prefix
    /// operator.
    pub symbol: &'static str,
    /// Vectorized implementation, if any.
    pub kernel: Kernel,
    /// If true, no argument makes it fail, so it can reveal nothing through an error. Comparisons
    /// need no such mark.
    pub is_infallible: bool,
    /// If true, it returns a setting or property of the session.
    pub reads_session: bool,
    /// How it depends on the collation of its arguments, if its operator does not tell.
    pub collation: Option<CollationDependence>,
    /// The extension that must be installed for SQL to find it.
    pub extension: Option<&'static str>,
    /// The positions in `args` whose type is the domain of `extension` over the declared type. The
    /// position after the last stands for the result, which must satisfy the domain.
    pub domain_positions: &'static [usize],
    /// How to search an index on the left and on the right operand.
    pub index_support: [Option<&'static IndexSupport>; 2],
    pub body: Body,
}

/// How a function depends on the collation of its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollationDependence {
    /// It compares them for equality.
    Equality,
    /// It orders them.
    Order,
    /// It looks for bytes, which is wrong under a nondeterministic collation. Holds the name of the
    /// operation in error messages.
    Searches(&'static str),
    ConvertsCase,
}

impl CollationDependence {
    pub const SUBSTRING: CollationDependence = CollationDependence::Searches("substring searches");
    pub const REGEXP: CollationDependence = CollationDependence::Searches("regular expressions");
}

impl Builtin {
    /// Creates a strict, immutable function.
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
            is_infallible: false,
            reads_session: false,
            collation: None,
            extension: None,
            domain_positions: &[],
            index_support: [None; 2],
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

    pub const fn infallible(self) -> Builtin {
        Builtin { is_infallible: true, ..self }
    }

    /// Makes the function stable, and sets [`Builtin::reads_session`].
    pub const fn of_session(self) -> Builtin {
        Builtin { reads_session: true, ..self.stable() }
    }

    pub const fn collated(self, dependence: CollationDependence) -> Builtin {
        Builtin { collation: Some(dependence), ..self }
    }

    pub const fn of_extension(self, name: &'static str) -> Builtin {
        Builtin { extension: Some(name), ..self }
    }

    pub const fn with_domain_at(self, domain_positions: &'static [usize]) -> Builtin {
        Builtin { domain_positions, ..self }
    }

    pub const fn indexed(
        self,
        left: Option<&'static IndexSupport>,
        right: Option<&'static IndexSupport>,
    ) -> Builtin {
        Builtin { index_support: [left, right], ..self }
    }

    pub const fn non_strict(self) -> Builtin {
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

    /// Calls the builtin. A strict builtin returns NULL if any argument is NULL.
    pub fn call(&self, context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
        if self.strict && args.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }
        interrupt::checkpoint();
        if let (Kernel::Compare(comparison), [ty, ..], [a, b]) = (self.kernel, types, args)
            && (ty.kind.collator().is_some() || matches!(a, Datum::Record(_)))
        {
            let order = comparison::checked_compare(comparison, a, b, ty.kind, &context.text)?;
            return Ok(Datum::Bool(comparison.holds(order)));
        }
        match self.body {
            Body::Plain(f) => f(args),
            Body::Context(f) => f(context, args),
            Body::Typed(f) => f(context, types, args),
            Body::Async(_) => Err(SqlError::unsupported(format_args!("{}() in this context", self.name))),
        }
    }

    /// Returns the type in which this operator compares an operand of the type `actual`. The
    /// operators of the string types also serve the collated types.
    #[inline]
    pub fn compared_type(&self, actual: TypeKind) -> TypeKind {
        if actual.collator().is_some() { actual } else { self.args[0] }
    }

    /// Returns the comparison that this operator performs, if any.
    pub fn comparison(&self) -> Option<Comparison> {
        match self.kernel {
            Kernel::Compare(c) => Some(c),
            _ => None,
        }
    }

    /// Returns the commutator of a comparison operator: `b > a` for `a < b`.
    pub fn commutator(&self) -> Option<&'static Builtin> {
        let symbol = self.comparison()?.commuted().symbol();
        let [left, right] = self.args else { return None };
        lookup_operator(symbol).iter().copied().find(|b| b.args == [*right, *left])
    }

    /// Returns the negator of a comparison operator: `a >= b` for `a < b`.
    pub fn negator(&self) -> Option<&'static Builtin> {
        let symbol = self.comparison()?.negated().symbol();
        lookup_operator(symbol).iter().copied().find(|b| b.args == self.args)
    }
}

/// Returns the operator that compares two values of type `kind`, as needed for sorting, grouping
/// and `IN`.
pub fn comparison_operator(comparison: Comparison, kind: TypeKind) -> Option<&'static Builtin> {
    let kind = match kind {
        TypeKind::Varchar | TypeKind::PgNodeTree => TypeKind::Text,
        kind if kind.collator().is_some() => TypeKind::Text,
        TypeKind::Cidr => TypeKind::Inet,
        kind if kind.is_oid_alias() => TypeKind::Oid,
        kind if kind.is_array() && kind != TypeKind::OidVector => TypeKind::AnyArray,
        kind if kind.repr() == Repr::Enum => TypeKind::AnyEnum,
        kind if kind.repr() == Repr::Record => TypeKind::Record,
        kind if kind.repr() == Repr::Range => TypeKind::AnyRange,
        kind if kind.repr() == Repr::Multirange => TypeKind::AnyMultirange,
        kind => kind,
    };
    lookup_operator(comparison.symbol()).iter().copied().find(|b| b.args == [kind, kind])
}
