//! Walking and rewriting of expressions.

use super::Scalar;
use crate::func::{Volatility, is_fixed};
use crate::interrupt;
use crate::types::{Datum, Type, TypeKind};

impl Scalar {
    /// A constant.
    pub fn constant(value: Datum, kind: TypeKind) -> Scalar {
        Scalar::Const { value, ty: Type::new(kind) }
    }

    /// The expressions directly below, to change.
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
            | Scalar::Extreme { args, .. }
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

    /// Whether `test` holds for this expression or one below it.
    pub fn any(&self, test: &mut impl FnMut(&Scalar) -> bool) -> bool {
        interrupt::checkpoint();
        test(self) || self.children().into_iter().any(|child| child.any(test))
    }

    /// Calls `visit` for each column.
    pub fn for_each_column(&self, visit: &mut impl FnMut(usize)) {
        if let Scalar::Column { index, .. } = self {
            visit(*index);
        }
        for child in self.children() {
            child.for_each_column(visit);
        }
    }

    /// Gives each column another position.
    pub fn map_columns(&mut self, map: &mut impl FnMut(usize) -> usize) {
        if let Scalar::Column { index, .. } = self {
            *index = map(*index);
        }
        for child in self.children_mut() {
            child.map_columns(map);
        }
    }

    /// The expression with its columns moved by `offset`.
    #[must_use]
    pub fn shifted(mut self, offset: usize) -> Scalar {
        self.map_columns(&mut |index| index + offset);
        self
    }

    /// Replaces each column by an expression.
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

    /// The same value under another type of the same representation.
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
            | Scalar::Extreme { ty, .. }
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

    /// An expression that uses values more than once, with them in all their places; `None`: it is none, or they may vary.
    pub fn spread(&self) -> Option<Scalar> {
        let Scalar::Let { values, body } = self else { return None };
        let mut spread = (**body).clone();
        spread.put_locals(values);
        (!values.iter().any(Scalar::is_volatile)).then_some(spread)
    }

    fn put_locals(&mut self, values: &[Scalar]) {
        match self {
            Scalar::Local { index, ty } => *self = values[*index].clone().retyped(*ty),
            // The body has locals of its own.
            Scalar::Let { values: own, .. } => own.iter_mut().for_each(|value| value.put_locals(values)),
            other => other.children_mut().into_iter().for_each(|child| child.put_locals(values)),
        }
    }

    /// Whether the expression reads no column of its row.
    pub fn is_row_independent(&self) -> bool {
        !self.any(&mut |s| matches!(s, Scalar::Column { .. } | Scalar::Subquery { .. }))
    }

    /// Whether two evaluations may differ within a statement.
    pub fn is_volatile(&self) -> bool {
        self.any(&mut Scalar::is_volatile_call)
    }

    fn is_volatile_call(&self) -> bool {
        match self {
            Scalar::Call { function, .. } => function.volatility == Volatility::Volatile,
            Scalar::Routine { called, .. } => {
                called.body.is_none() && called.volatility() == Volatility::Volatile
            }
            _ => false,
        }
    }

    /// Whether it calls users' routines for which evaluation waits.
    pub fn calls_routines(&self) -> bool {
        self.any(&mut |s| matches!(s, Scalar::Routine { called, .. } if called.body.is_none()))
    }

    /// Whether it comes to the same for the same row, always.
    pub fn is_immutable(&self) -> bool {
        !self.any(&mut |s| match s {
            Scalar::Call { function, args, ty, .. } => {
                let types = args.iter().map(|arg| arg.ty().kind);
                function.volatility != Volatility::Immutable && !is_fixed(function, types, ty.kind)
            }
            Scalar::InList { equals: function, .. } | Scalar::AnyArray { operator: function, .. } => {
                function.volatility != Volatility::Immutable
            }
            Scalar::Routine { called, .. } => {
                called.body.is_none() && called.volatility() != Volatility::Immutable
            }
            Scalar::Param { .. } | Scalar::Outer { .. } | Scalar::Subquery { .. } => true,
            _ => false,
        })
    }

    /// Whether it draws from a sequence.
    pub fn draws(&self) -> bool {
        self.any(&mut |s| matches!(s, Scalar::Call { function, .. } if function.name == "nextval"))
    }

    /// How often it calls volatile functions.
    pub fn volatile_calls(&self) -> usize {
        let mut calls = 0;
        self.any(&mut |s| {
            calls += usize::from(s.is_volatile_call());
            false
        });
        calls
    }

    /// Whether two expressions are the same, positions aside.
    pub fn same(&self, other: &Scalar) -> bool {
        let shapes = match (self, other) {
            (Scalar::Const { value: a, ty: s }, Scalar::Const { value: b, ty: t }) => {
                return s == t && format!("{a:?}") == format!("{b:?}");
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
                std::ptr::eq(*f, *g) && s == t
            }
            (Scalar::Routine { called: f, ty: s, .. }, Scalar::Routine { called: g, ty: t, .. }) => {
                f.desc.id() == g.desc.id() && s == t
            }
            (Scalar::InList { equals: f, .. }, Scalar::InList { equals: g, .. }) => std::ptr::eq(*f, *g),
            (Scalar::AnyArray { operator: f, all: a, .. }, Scalar::AnyArray { operator: g, all: b, .. }) => {
                std::ptr::eq(*f, *g) && a == b
            }
            (Scalar::Extreme { greatest: a, .. }, Scalar::Extreme { greatest: b, .. }) => a == b,
            (Scalar::Case { whens: a, otherwise: s, .. }, Scalar::Case { whens: b, otherwise: t, .. }) => {
                a.len() == b.len() && s.is_some() == t.is_some()
            }
            (a, b) => std::mem::discriminant(a) == std::mem::discriminant(b),
        };
        let (left, right) = (self.children(), other.children());
        shapes && left.len() == right.len() && left.iter().zip(right).all(|(a, b)| a.same(b))
    }
}
