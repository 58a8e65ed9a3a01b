//! The encoding of expressions and rows for pushdown.
//!
//! An expression can be sent if it calls only immutable built-in functions whose bodies take no
//! evaluation context, so they cannot depend on the session. The gateway replaces subexpressions
//! that are the same for all rows, such as parameters and `now()`, by their values.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::rowenc::value::{decode_datum, put_datum};
use cairn_sql_expr::func::{Body, Builtin, CastMethod, Volatility, cast, collation, lookup_function};
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Repr, Result, SqlError, SqlState, Type, TypeKind, interrupt};
use prost::Message;

use crate::proto::{ExprOp, WireBatch, WireExpr, WireFunction, WireType};

/// Maximum nesting of an expression. It bounds the stack that a shared thread needs.
const MAX_DEPTH: usize = 32;

impl WireExpr {
    /// Returns `None` if `scalar` cannot be sent.
    pub(super) fn new(scalar: &Scalar, eval: &EvalContext) -> Option<WireExpr> {
        WireExpr::nested(scalar, eval, MAX_DEPTH)
    }

    pub(super) fn from_all(scalars: &[Scalar], eval: &EvalContext) -> Option<Vec<WireExpr>> {
        scalars.iter().map(|scalar| WireExpr::new(scalar, eval)).collect()
    }

    fn nested(scalar: &Scalar, eval: &EvalContext, levels_left: usize) -> Option<WireExpr> {
        let mut expr = WireExpr { ty: WireType::new(scalar.ty())?, ..WireExpr::default() };
        if scalar.is_row_independent()
            && !scalar.is_volatile()
            && !scalar.any(&mut |part| matches!(part, Scalar::Local { .. } | Scalar::Routine { .. }))
        {
            // No row may reach this expression, so an error must not be reported here.
            let value = evaluate_constant(scalar, eval).ok()?;
            if !value.is_null() {
                put_datum(&value, scalar.ty().kind, expr.value.insert(Vec::new())).ok()?;
            }
            return Some(expr);
        }
        let (op, index, function) = match scalar {
            Scalar::Column { index, .. } => (ExprOp::Column, *index, None),
            Scalar::Local { index, .. } => (ExprOp::Local, *index, None),
            Scalar::Call { function, .. } => (ExprOp::Call, 0, Some(*function)),
            Scalar::InList { equals, .. } => (ExprOp::InList, 0, Some(*equals)),
            Scalar::AnyArray { operator, all: false, .. } => (ExprOp::Any, 0, Some(*operator)),
            Scalar::AnyArray { operator, all: true, .. } => (ExprOp::All, 0, Some(*operator)),
            Scalar::And(_) => (ExprOp::And, 0, None),
            Scalar::Or(_) => (ExprOp::Or, 0, None),
            Scalar::Not(_) => (ExprOp::Not, 0, None),
            Scalar::IsNull(_) => (ExprOp::IsNull, 0, None),
            Scalar::Case { .. } => (ExprOp::Case, 0, None),
            Scalar::Coalesce { .. } => (ExprOp::Coalesce, 0, None),
            Scalar::MinMax { greatest: true, .. } => (ExprOp::Greatest, 0, None),
            Scalar::MinMax { greatest: false, .. } => (ExprOp::Least, 0, None),
            Scalar::Let { .. } => (ExprOp::Let, 0, None),
            _ => return None,
        };
        (expr.op, expr.index) = (op.into(), index as u32);
        for child in scalar.children() {
            expr.args.push(WireExpr::nested(child, eval, levels_left.checked_sub(1)?)?);
        }
        let Some(function) = function else { return Some(expr) };
        for is_cast in [false, true] {
            expr.function = Some(WireFunction { is_cast, ..WireFunction::new(function.name, function.args) });
            if expr.builtin().is_some_and(|found| std::ptr::eq(found, function)) {
                return Some(expr);
            }
        }
        None
    }

    /// Returns `None` if the expression is malformed, or uses something that this binary lacks.
    pub(super) fn to_scalar(&self) -> Option<Scalar> {
        let (ty, index, mut args) =
            (self.ty.to_type()?, self.index as usize, WireExpr::to_scalars(&self.args)?);
        let mut last = || args.pop().map(Box::new);
        Some(match ExprOp::try_from(self.op).ok()? {
            ExprOp::Const => {
                let value = self.value.as_ref().map_or(Ok(Datum::Null), |bytes| decode_datum(bytes, ty.kind));
                Scalar::Const { value: value.ok()?, ty }
            }
            ExprOp::Column => Scalar::Column { index, ty },
            ExprOp::Local => Scalar::Local { index, ty },
            ExprOp::Call => Scalar::Call { function: self.builtin()?, args, ty, position: usize::MAX },
            ExprOp::InList => {
                let mut args = args.into_iter();
                Scalar::InList {
                    left: Box::new(args.next()?),
                    items: args.collect(),
                    equals: self.builtin()?,
                }
            }
            op @ (ExprOp::Any | ExprOp::All) => Scalar::AnyArray {
                array: last()?,
                left: last()?,
                operator: self.builtin()?,
                all: op == ExprOp::All,
            },
            ExprOp::And => Scalar::And(args),
            ExprOp::Or => Scalar::Or(args),
            ExprOp::Not => Scalar::Not(last()?),
            ExprOp::IsNull => Scalar::IsNull(last()?),
            ExprOp::Case => {
                let otherwise = if self.args.len() % 2 == 1 { last() } else { None };
                let mut args = args.into_iter();
                Scalar::Case {
                    whens: std::iter::from_fn(|| args.next().zip(args.next())).collect(),
                    otherwise,
                    ty,
                }
            }
            ExprOp::Coalesce => Scalar::Coalesce { args, ty },
            op @ (ExprOp::Greatest | ExprOp::Least) => {
                Scalar::MinMax { greatest: op == ExprOp::Greatest, args, ty }
            }
            ExprOp::Let => Scalar::Let { body: last()?, values: args },
        })
    }

    pub(super) fn to_scalars(exprs: &[WireExpr]) -> Option<Vec<Scalar>> {
        exprs.iter().map(WireExpr::to_scalar).collect()
    }

    /// Returns the function that the expression calls, if it needs no session.
    fn builtin(&self) -> Option<&'static Builtin> {
        let wanted = self.function.as_ref()?;
        if let Some(function) =
            collation::lookup(&wanted.name).filter(|function| wanted.has_args(function.args))
        {
            return Some(function);
        }
        let function = if wanted.is_cast {
            match cast(self.args.first()?.ty.to_type()?.kind, self.ty.to_type()?.kind)?.method {
                CastMethod::Call(function) => function,
                CastMethod::Relabel => return None,
            }
        } else {
            *lookup_function(&wanted.name).iter().find(|function| wanted.has_args(function.args))?
        };
        (function.volatility == Volatility::Immutable && matches!(function.body, Body::Plain(_)))
            .then_some(function)
    }
}

impl WireFunction {
    pub(super) fn new(name: &str, args: &[TypeKind]) -> WireFunction {
        WireFunction { name: name.into(), args: args.iter().map(|kind| kind.oid()).collect(), is_cast: false }
    }

    pub(super) fn has_args(&self, args: &[TypeKind]) -> bool {
        args.iter().map(|kind| kind.oid()).eq(self.args.iter().copied())
    }
}

impl WireType {
    /// Returns `None` for a type whose values may depend on the receiver's catalog.
    pub(super) fn new(Type { kind, modifier, .. }: Type) -> Option<WireType> {
        let (oid, (related_oid, representation)) = (kind.oid(), kind.to_stored());
        let repr = kind.element().unwrap_or(kind).repr();
        let is_portable =
            oid < FIRST_USER_OID && repr != Repr::Record || repr == Repr::Enum || kind.is_collated();
        is_portable.then_some(WireType { oid, related_oid, representation, modifier })
    }

    pub(super) fn to_type(self) -> Option<Type> {
        let kind = TypeKind::from_stored(self.oid, self.related_oid, self.representation)?;
        Some(Type::with_modifier(kind, self.modifier))
    }
}

/// Encodes a dense batch.
pub(super) fn encode_batch(batch: &Batch, kinds: &[TypeKind]) -> Result<Bytes> {
    let (mut lengths, mut values) = (Vec::new(), Vec::new());
    for (column, kind) in batch.columns.iter().zip(kinds) {
        for row in 0..batch.rows {
            interrupt::checkpoint();
            if column.is_null(row) {
                lengths.push(0);
                continue;
            }
            let start = values.len();
            put_datum(&column.get(row), *kind, &mut values)?;
            lengths.push((values.len() - start + 1) as u32);
        }
    }
    Ok(WireBatch { rows: batch.rows as u32, lengths, values, node_rows: Vec::new() }.encode_to_vec().into())
}

/// Encodes the number of rows that each node of a fragment has returned, as a result without rows.
pub(super) fn encode_node_rows(node_rows: Vec<u64>) -> Bytes {
    WireBatch { node_rows, ..WireBatch::default() }.encode_to_vec().into()
}

/// Decodes a result, and adds its counts to `node_rows`.
pub(super) fn decode_batch(bytes: &[u8], kinds: &[TypeKind], node_rows: &mut Vec<u64>) -> Result<Batch> {
    let malformed = || SqlError::new(SqlState::INTERNAL, "another node sent a malformed scan result");
    let batch = WireBatch::decode(bytes).map_err(|_| malformed())?;
    let (rows, mut values) = (batch.rows as usize, &batch.values[..]);
    node_rows.resize(node_rows.len().max(batch.node_rows.len()), 0);
    node_rows.iter_mut().zip(&batch.node_rows).for_each(|(total, rows)| *total += rows);
    if rows == 0 {
        return Ok(Batch::default());
    }
    if batch.lengths.len() != rows * kinds.len() {
        return Err(malformed());
    }
    let mut columns = Vec::with_capacity(kinds.len());
    for (lengths, kind) in batch.lengths.chunks(rows).zip(kinds) {
        let mut column = Column::new(*kind, rows);
        for length in lengths {
            match (*length as usize).checked_sub(1) {
                None => column.push_null(),
                Some(length) => {
                    column.push(&decode_datum(values.split_off(..length).ok_or_else(malformed)?, *kind)?)
                }
            }
        }
        columns.push(Arc::new(column));
    }
    Ok(Batch::new(columns, rows))
}
