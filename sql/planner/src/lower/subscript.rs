//! Lowers subscripts, and assignments to parts of a value. An assignment becomes an expression that
//! returns the whole value with one part replaced.

use cairn_sql_catalog::tree::{Bound, Expr, Form, NO_POSITION};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{
    ASSIGN_ELEMENT, ASSIGN_FIELD, ASSIGN_GEOMETRY, ASSIGN_HSTORE_KEY, ASSIGN_JSONB_PATH, ASSIGN_SLICE,
    GEOMETRY_SUBSCRIPT, JSONB_SUBSCRIPT, lookup_function,
};
use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::{Datum, Result, Type, TypeKind};

use super::Planner;
use super::scalar::{LetBuilder, int4};

fn int4_array(items: Vec<Scalar>) -> Scalar {
    Scalar::Array { items, ty: Type::new(TypeKind::Int4Array) }
}

impl Planner<'_> {
    pub(super) fn subscript(&mut self, bounds: &[Bound], expr: &Expr) -> Result<Scalar> {
        let (container, indexes) = (self.scalar(&expr.args[0])?, self.scalars(&expr.args[1..])?);
        self.read_part(container, bounds, indexes, expr.ty)
    }

    fn read_part(
        &mut self,
        container: Scalar,
        bounds: &[Bound],
        mut indexes: Vec<Scalar>,
        ty: Type,
    ) -> Result<Scalar> {
        let (function, args) = match container.ty().kind {
            TypeKind::Jsonb => {
                return indexes.into_iter().try_fold(container, |document, step| {
                    let function = lookup_function(JSONB_SUBSCRIPT)
                        .iter()
                        .find(|function| function.args[1] == step.ty().kind);
                    self.call_internal(
                        function.expect("the binder has cast the subscript"),
                        vec![document, step],
                    )
                });
            }
            TypeKind::Hstore => return self.operator(container, "->", indexes.remove(0)),
            TypeKind::Name => {
                let start = self.operator(indexes.remove(0), "+", int4(1))?;
                return self.resolve([container, start, int4(1)], |binder, [name, start, count]| {
                    let text = binder.implicit(name, TypeKind::Text)?;
                    let letter = binder.call_by_name("substr", vec![text, start, count], NO_POSITION)?;
                    binder.coerce(letter, ty, CastContext::Explicit)
                });
            }
            kind if !kind.is_array() => (&GEOMETRY_SUBSCRIPT, vec![container, indexes.remove(0)]),
            _ if bounds == [Bound::Index] => {
                let mut index = indexes.remove(0);
                // The first subscript of `TG_ARGV` is 0.
                let zero_based = self.binder.variables().and_then(|all| all.zero_based_slot);
                if matches!(container, Scalar::Param { index, .. } if Some(index) == zero_based) {
                    index = self.operator(index, "+", int4(1))?;
                }
                (lookup_function("array_subscript")[0], vec![container, index])
            }
            _ => match array_bounds(bounds, indexes) {
                (None, upper) => (lookup_function("array_subscripts")[0], vec![container, upper]),
                (Some(lower), upper) => (lookup_function("array_slice")[0], vec![container, lower, upper]),
            },
        };
        self.build_call(function, args, ty, NO_POSITION)
    }

    /// Lowers the assignment of `value` to the part that the last `steps` nodes of `target` select.
    pub(super) fn assign(&mut self, steps: usize, target: &Expr, value: &Expr) -> Result<Scalar> {
        let mut path: Vec<&Expr> =
            std::iter::successors(Some(target), |step| step.args.first()).take(steps).collect();
        path.reverse();
        let (whole, value) = (self.scalar(&path[0].args[0])?, self.scalar(value)?);
        self.replace_part(whole, &path, value)
    }

    /// Returns `whole` with the part that `path` selects replaced by `value`. The result has the
    /// base type, so that a domain is checked only after all assignments.
    fn replace_part(&mut self, whole: Scalar, path: &[&Expr], mut value: Scalar) -> Result<Scalar> {
        let (step, rest) = path.split_first().expect("the path is not empty");
        let (mut whole, mut indexes, mut shared) =
            (whole.with_domain(None), self.scalars(&step.args[1..])?, LetBuilder::default());
        let ty = whole.ty();
        if !rest.is_empty() {
            (whole, value) = (shared.share(whole), shared.share(value));
            indexes = indexes.into_iter().map(|index| shared.share(index)).collect();
            let old = match &step.form {
                Form::Subscript(bounds) => self.read_part(whole.clone(), bounds, indexes.clone(), step.ty)?,
                _ => self.field(whole.clone(), step)?,
            };
            value = self.replace_part(old, rest, value).and_then(|new| self.constrain(new, step.ty))?;
        }
        let (function, selector) = match (&step.form, ty.kind) {
            (Form::Subscript(_), TypeKind::Jsonb) => {
                let items = indexes
                    .into_iter()
                    .map(|key| self.coerce(key, TypeKind::Text, CastContext::Assignment))
                    .collect::<Result<_>>()?;
                (&ASSIGN_JSONB_PATH, vec![Scalar::Array { items, ty: TypeKind::TextArray.into() }])
            }
            (Form::Subscript(_), TypeKind::Hstore) => (&ASSIGN_HSTORE_KEY, indexes),
            (Form::Subscript(_), kind) if !kind.is_array() => (&ASSIGN_GEOMETRY, indexes),
            (Form::Subscript(bounds), _) => match array_bounds(bounds, indexes) {
                (None, upper) => (&ASSIGN_ELEMENT, vec![upper]),
                (Some(lower), upper) => (&ASSIGN_SLICE, vec![lower, upper]),
            },
            _ => {
                // A row of NULLs, used if the old value is NULL.
                let fields = self.settings.text.fields(ty.kind).unwrap_or_default();
                let blank = Datum::record(fields.iter().map(|field| (field.ty.kind, Datum::Null)).collect());
                (
                    &ASSIGN_FIELD,
                    vec![Scalar::Const { value: blank, ty }, int4(self.locate_field(step)?.0 as i32)],
                )
            }
        };
        let args = std::iter::once(whole).chain(selector).chain([value]).collect();
        Ok(shared.finish(self.build_call(function, args, ty, NO_POSITION)?))
    }
}

/// Returns the arrays of the lower bounds, if any subscript is a slice, and of the upper bounds. An
/// omitted bound means the end of the array. Among slices, a plain subscript `n` means `1:n`.
fn array_bounds(bounds: &[Bound], indexes: Vec<Scalar>) -> (Option<Scalar>, Scalar) {
    let mut indexes = indexes.into_iter();
    let mut next =
        |is_given: bool, default| is_given.then(|| indexes.next()).flatten().unwrap_or(int4(default));
    let pairs = bounds.iter().map(|bound| match *bound {
        Bound::Index => (int4(1), next(true, 0)),
        Bound::Slice { has_lower, has_upper } => (next(has_lower, i32::MIN), next(has_upper, i32::MAX)),
    });
    let (lower, upper) = pairs.unzip();
    (bounds.iter().any(|bound| *bound != Bound::Index).then(|| int4_array(lower)), int4_array(upper))
}
