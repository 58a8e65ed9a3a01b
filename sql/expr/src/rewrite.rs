//! Helpers on [`Scalar`] for the binder and the optimizer: traversal, column remapping,
//! substitution, volatility checks and structural equality.

use cairn_sql_types::{Datum, Oid, Type, TypeKind, interrupt};

use crate::Scalar;
use crate::func::{Volatility, is_immutable_io_cast};

impl Scalar {
    pub fn constant(value: Datum, kind: TypeKind) -> Scalar {
        Scalar::Const { value, ty: Type::new(kind) }
    }

    /// Returns the direct subexpressions, mutably.
    pub fn children_mut(&mut self) -> Vec<&mut Scalar> {
        interrupt::checkpoint();
        match self {
            Scalar::Const { .. }
            | Scalar::Column { .. }
            | Scalar::Param { .. }
            | Scalar::Outer { .. }
            | Scalar::Local { .. } => Vec::new(),
            Scalar::Call { args, .. }
            | Scalar::Routine { args, .. }
            | Scalar::And(args)
            | Scalar::Or(args)
            | Scalar::Coalesce { args, .. }
            | Scalar::MinMax { args, .. }
            | Scalar::Array { items: args, .. } => args.iter_mut().collect(),
            Scalar::Not(a) | Scalar::IsNull(a) => vec![a],
            Scalar::Case { whens, otherwise, .. } => {
                whens.iter_mut().flat_map(|(c, r)| [c, r]).chain(otherwise.as_deref_mut()).collect()
            }
            Scalar::InList { left, items, .. } => std::iter::once(&mut **left).chain(items).collect(),
            Scalar::AnyArray { left, array, .. } => vec![left, array],
            Scalar::Let { values, body } => values.iter_mut().chain(std::iter::once(&mut **body)).collect(),
            Scalar::Subquery { left, .. } => left.as_deref_mut().into_iter().collect(),
        }
    }

    /// Returns whether `test` holds for this expression or any subexpression.
    pub fn any(&self, test: &mut impl FnMut(&Scalar) -> bool) -> bool {
        interrupt::checkpoint();
        test(self) || self.children().into_iter().any(|child| child.any(test))
    }

    /// Calls `visit` with the index of each column reference.
    pub fn for_each_column(&self, visit: &mut impl FnMut(usize)) {
        if let Scalar::Column { index, .. } = self {
            visit(*index);
        }
        for child in self.children() {
            child.for_each_column(visit);
        }
    }

    /// Returns whether the expression references a column with index `first` or higher.
    pub fn reads_columns_from(&self, first: usize) -> bool {
        self.any(&mut |s| matches!(s, Scalar::Column { index, .. } if *index >= first))
    }

    /// Replaces each column index with the result of `map`.
    pub fn map_columns(&mut self, map: &mut impl FnMut(usize) -> usize) {
        if let Scalar::Column { index, .. } = self {
            *index = map(*index);
        }
        for child in self.children_mut() {
            child.map_columns(map);
        }
    }

    /// Adds `offset` to every column index.
    #[must_use]
    pub fn shifted(mut self, offset: usize) -> Scalar {
        self.map_columns(&mut |index| index + offset);
        self
    }

    /// Replaces each reference to column `i` with `exprs[i]`.
    pub fn substitute(&mut self, exprs: &[Scalar]) {
        if let Scalar::Column { index, ty } = self {
            let ty = *ty;
            *self = exprs[*index].clone().retyped(ty);
            return;
        }
        for child in self.children_mut() {
            child.substitute(exprs);
        }
    }

    /// Relabels the expression with a type that has the same representation.
    #[must_use]
    pub fn retyped(mut self, to: Type) -> Scalar {
        match &mut self {
            Scalar::Const { ty, .. }
            | Scalar::Column { ty, .. }
            | Scalar::Param { ty, .. }
            | Scalar::Outer { ty, .. }
            | Scalar::Call { ty, .. }
            | Scalar::Routine { ty, .. }
            | Scalar::Case { ty, .. }
            | Scalar::Coalesce { ty, .. }
            | Scalar::MinMax { ty, .. }
            | Scalar::Local { ty, .. }
            | Scalar::Subquery { ty, .. }
            | Scalar::Array { ty, .. } => *ty = to,
            Scalar::Let { body, .. } => {
                let taken = std::mem::replace(&mut **body, Scalar::And(Vec::new()));
                **body = taken.retyped(to);
            }
            Scalar::And(_)
            | Scalar::Or(_)
            | Scalar::Not(_)
            | Scalar::IsNull(_)
            | Scalar::InList { .. }
            | Scalar::AnyArray { .. } => {}
        }
        self
    }

    /// Relabels the expression with a domain over its type, or with its base type for `None`. This
    /// checks no constraint.
    #[must_use]
    pub fn with_domain(self, domain: Option<Oid>) -> Scalar {
        let ty = self.ty().with_domain(domain);
        self.retyped(ty)
    }

    /// Returns the body of a `Let` with its values substituted. Returns `None` if this is not a
    /// `Let`, or if a value is volatile and so must not be evaluated twice.
    pub fn inline_let(&self) -> Option<Scalar> {
        let Scalar::Let { values, body } = self else { return None };
        let mut inlined = (**body).clone();
        inlined.substitute_locals(values);
        (!values.iter().any(Scalar::is_volatile)).then_some(inlined)
    }

    fn substitute_locals(&mut self, values: &[Scalar]) {
        match self {
            Scalar::Local { index, ty } => *self = values[*index].clone().retyped(*ty),
            // Skip the body of a nested `Let`: its locals refer to its own values.
            Scalar::Let { values: inner, .. } => {
                inner.iter_mut().for_each(|value| value.substitute_locals(values))
            }
            other => other.children_mut().into_iter().for_each(|child| child.substitute_locals(values)),
        }
    }

    /// Returns whether the expression contains no column reference and no subquery.
    pub fn is_row_independent(&self) -> bool {
        !self.any(&mut |s| matches!(s, Scalar::Column { .. } | Scalar::Subquery { .. }))
    }

    /// Returns whether two evaluations within a statement may give different results.
    pub fn is_volatile(&self) -> bool {
        self.any(&mut Scalar::is_volatile_call)
    }

    /// Returns whether the expression calls a volatile built-in function.
    pub fn calls_volatile_builtins(&self) -> bool {
        self.any(&mut |s| matches!(s, Scalar::Call { .. }) && s.is_volatile_call())
    }

    fn is_volatile_call(&self) -> bool {
        match self {
            Scalar::Call { function, .. } => function.volatility == Volatility::Volatile,
            Scalar::Routine { called, .. } => {
                called.mode != crate::CallMode::Stored && called.volatility() == Volatility::Volatile
            }
            _ => false,
        }
    }

    /// Returns whether the expression calls user-defined routines that suspend its evaluation.
    pub fn calls_routines(&self) -> bool {
        self.any(&mut |s| matches!(s, Scalar::Routine { called, .. } if called.suspends()))
    }

    /// Returns whether the result depends only on the input row.
    pub fn is_immutable(&self) -> bool {
        let is_variable =
            |s: &Scalar| matches!(s, Scalar::Param { .. } | Scalar::Outer { .. } | Scalar::Subquery { .. });
        !self.any(&mut |s| is_variable(s) || s.is_mutable_call())
    }

    /// Returns whether the root of the expression calls a function that is not immutable.
    pub fn is_mutable_call(&self) -> bool {
        match self {
            Scalar::Call { function, args, ty, .. } => {
                let types = args.iter().map(|arg| arg.ty().kind);
                function.volatility != Volatility::Immutable
                    && !is_immutable_io_cast(function, types, ty.kind)
            }
            Scalar::InList { equals: function, .. } | Scalar::AnyArray { operator: function, .. } => {
                function.volatility != Volatility::Immutable
            }
            Scalar::Routine { called, .. } => {
                called.mode != crate::CallMode::Stored && called.volatility() != Volatility::Immutable
            }
            _ => false,
        }
    }

    /// Returns whether the expression calls `nextval`.
    pub fn calls_nextval(&self) -> bool {
        self.any(&mut |s| matches!(s, Scalar::Call { function, .. } if function.name == "nextval"))
    }

    /// Returns the number of calls of volatile functions.
    pub fn volatile_calls(&self) -> usize {
        let mut calls = 0;
        self.any(&mut |s| {
            calls += usize::from(s.is_volatile_call());
            false
        });
        calls
    }

    /// Returns whether two expressions are structurally equal, ignoring source positions and
    /// relabeling between a domain and its base type. Subqueries never compare equal.
    pub fn is_same(&self, other: &Scalar) -> bool {
        let same_node = match (self, other) {
            (Scalar::Const { value: a, ty: s }, Scalar::Const { value: b, ty: t }) => {
                return s.base() == t.base() && is_same_datum(a, b);
            }
            (Scalar::Column { index: a, ty: s }, Scalar::Column { index: b, ty: t })
            | (Scalar::Param { index: a, ty: s }, Scalar::Param { index: b, ty: t })
            | (Scalar::Outer { slot: a, ty: s }, Scalar::Outer { slot: b, ty: t }) => {
                a == b && s.kind == t.kind
            }
            (Scalar::Local { index: a, .. }, Scalar::Local { index: b, .. }) => a == b,
            (Scalar::Let { values: a, .. }, Scalar::Let { values: b, .. }) => a.len() == b.len(),
            (Scalar::Subquery { .. }, _) => false,
            (Scalar::Call { function: f, ty: s, .. }, Scalar::Call { function: g, ty: t, .. }) => {
                std::ptr::eq(*f, *g) && s.base() == t.base()
            }
            (Scalar::Routine { called: f, ty: s, .. }, Scalar::Routine { called: g, ty: t, .. }) => {
                let is_alike = |(a, b): (&Type, &Type)| {
                    a.collation_oid() == b.collation_oid() && a.domain() == b.domain()
                };
                f.desc.id() == g.desc.id() && s.base() == t.base() && f.args.iter().zip(&g.args).all(is_alike)
            }
            (Scalar::InList { equals: f, .. }, Scalar::InList { equals: g, .. }) => std::ptr::eq(*f, *g),
            (Scalar::AnyArray { operator: f, all: a, .. }, Scalar::AnyArray { operator: g, all: b, .. }) => {
                std::ptr::eq(*f, *g) && a == b
            }
            (Scalar::MinMax { greatest: a, .. }, Scalar::MinMax { greatest: b, .. }) => a == b,
            (Scalar::Case { whens: a, otherwise: s, .. }, Scalar::Case { whens: b, otherwise: t, .. }) => {
                a.len() == b.len() && s.is_some() == t.is_some()
            }
            (a, b) => std::mem::discriminant(a) == std::mem::discriminant(b),
        };
        let (left, right) = (self.children(), other.children());
        same_node && left.len() == right.len() && left.iter().zip(right).all(|(a, b)| a.is_same(b))
    }
}

/// Returns whether two values are identical. Unlike `=`, this tells 1.0 from 1.00.
pub fn is_same_datum(a: &Datum, b: &Datum) -> bool {
    match (a, b) {
        (Datum::Int4(a), Datum::Int4(b)) => a == b,
        (Datum::Text(a), Datum::Text(b)) => a == b,
        // Formatting hundreds of floats would dominate the planning of a vector search.
        (Datum::Vector(a), Datum::Vector(b)) => {
            let bits = |(index, value): (usize, f32)| (index, value.to_bits());
            a.dimensions() == b.dimensions() && a.elements().map(bits).eq(b.elements().map(bits))
        }
        _ => format!("{a:?}") == format!("{b:?}"),
    }
}
