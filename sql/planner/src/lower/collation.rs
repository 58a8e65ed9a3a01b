//! Applies the collations that the binder has derived.
//!
//! Where a result depends on the collation, the operands are converted to a collated type. The
//! optimizer and the executor then need only that type. No conversion is needed for a bytewise
//! collation, or for equality under a deterministic one.

use cairn_sql_catalog::tree::NO_POSITION;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::Builtin;
use cairn_sql_expr::func::CollationDependence as Dependence;
use cairn_sql_expr::func::TableFunction;
use cairn_sql_expr::func::aggregate::AggregateKind;
use cairn_sql_expr::func::collation::COLLATE_FIELDS;
use cairn_sql_types::collation::{C_UTF8, Collator, Derivation};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Repr, Result, Type, TypeKind, interrupt};

use super::Planner;
use super::collation::CollationUse::{Equality, Order};
use crate::plan::OutputColumn;
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::AggregateCall;

pub(crate) const INDETERMINATE_COLLATION: SqlState = SqlState(*b"42P22");

pub(crate) const SET_EXPLICITLY: &str = "Use the COLLATE clause to set the collation explicitly.";

/// What an operation needs from a collation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CollationUse {
    Equality,
    Order,
}

impl CollationUse {
    /// Returns the type in which to compare values of type `kind`.
    fn compared_type(self, kind: TypeKind, collator: Collator) -> TypeKind {
        let differs_from_bytewise = match self {
            CollationUse::Equality => !collator.is_deterministic(),
            CollationUse::Order => !collator.is_bytewise(),
        };
        if differs_from_bytewise && kind.is_collatable() && !kind.is_collated() {
            collator.collated_type(kind)
        } else {
            kind
        }
    }
}

/// Sets the collation of an expression, if its type is collatable.
pub(crate) fn with_collation(value: Scalar, collation: Derivation) -> Scalar {
    let ty = value.ty().with_collation(collation);
    value.retyped(ty)
}

impl Planner<'_> {
    /// Converts a value so that it sorts or groups under its own collation.
    pub(crate) fn collate_key(&self, key: Scalar, usage: CollationUse, position: usize) -> Result<Scalar> {
        let ty = key.ty();
        self.binder.check_key_collation(ty, position)?;
        Ok(self.collate(key, ty, usage))
    }

    /// Converts the columns of a plan so that hashing them follows the collations in `schema`.
    pub(crate) fn collate_columns(&self, plan: Plan, schema: &[OutputColumn]) -> Plan {
        convert_columns(plan, schema, |value, ty| self.collate(value, ty, CollationUse::Equality))
    }

    /// Converts the leading columns of a plan back to the types in `schema`.
    pub(crate) fn uncollate_columns(&self, plan: Plan, schema: &[OutputColumn]) -> Plan {
        convert_columns(plan, schema, |value, ty| self.uncollate(value, ty, CollationUse::Equality))
    }

    /// Removes the rows that are duplicates under the collations of their columns.
    pub(crate) fn distinct_rows(&self, plan: Plan) -> Plan {
        let original = plan.schema.clone();
        let input = Box::new(self.collate_columns(plan, &original));
        let schema = input.schema.clone();
        self.uncollate_columns(Plan { op: Op::Distinct { input, on: Vec::new() }, schema }, &original)
    }

    /// Returns true if values of a type can be equal although their strings are not identical.
    pub(crate) fn is_nondeterministic(&self, ty: Type) -> bool {
        !self.binder.collator(ty).is_deterministic()
            || self.field_types(ty, CollationUse::Equality, true).is_some()
    }

    /// Converts a value for comparison under the collation of `ty`, or under those of its fields.
    pub(crate) fn collate(&self, value: Scalar, ty: Type, usage: CollationUse) -> Scalar {
        let own = value.ty();
        match self.field_types(ty, usage, true) {
            Some(template) => convert_fields(value, template),
            None => value.collated_as(own.with_kind(usage.compared_type(own.kind, self.binder.collator(ty)))),
        }
    }

    /// Reverses [`Planner::collate`] for a value that had the type `ty`.
    pub(crate) fn uncollate(&self, value: Scalar, ty: Type, usage: CollationUse) -> Scalar {
        match self.field_types(ty, usage, false) {
            Some(template) => convert_fields(value, template),
            None if value.ty().kind.is_collated() => value.collated_as(ty),
            None => value,
        }
    }

    /// For a record or an array of records, returns the argument of [`COLLATE_FIELDS`] that
    /// converts the fields to collated types, or back. Returns `None` if no field needs that.
    fn field_types(&self, ty: Type, usage: CollationUse, to_collated: bool) -> Option<Datum> {
        let kind = Some(ty.kind.element().unwrap_or(ty.kind)).filter(|kind| kind.repr() == Repr::Record)?;
        interrupt::checkpoint();
        let anonymous = self.settings.record_types.fields(ty.with_kind(kind));
        let (mut fields, mut is_needed) = (Vec::new(), false);
        let Some(known) = anonymous.as_deref().or_else(|| self.settings.text.fields(kind)) else {
            // The fields are known only at run time, so all strings get the default collation.
            let collator = self.binder.collator(Type::new(TypeKind::Text));
            let bits = if to_collated { collator.to_stored() } else { 0 };
            return (usage == CollationUse::Order && !collator.is_bytewise()).then_some(Datum::Oid(bits));
        };
        for field in known {
            let compared = usage.compared_type(field.ty.kind, self.binder.collator(field.ty));
            let nested = self.field_types(field.ty, usage, to_collated);
            is_needed |= compared != field.ty.kind || nested.is_some();
            fields.push((if to_collated { compared } else { field.ty.kind }, nested.unwrap_or(Datum::Null)));
        }
        is_needed.then(|| Datum::record(fields))
    }

    /// Fails with 42P22 if the collation for `operation` is indeterminate.
    pub(crate) fn check_determinate(&self, collation: Derivation, operation: &str) -> Result<()> {
        if collation.conflict().is_none() {
            return Ok(());
        }
        let message = format!("could not determine which collation to use for {operation}");
        Err(SqlError::new(INDETERMINATE_COLLATION, message).hint(SET_EXPLICITLY))
    }

    /// Like [`Planner::build_call`], for arguments whose common collation is `collation`.
    pub(crate) fn build_collated_call(
        &mut self,
        function: &'static Builtin,
        mut args: Vec<Scalar>,
        ty: Type,
        collation: Derivation,
        position: usize,
    ) -> Result<Scalar> {
        let ty = ty.with_collation(collation);
        if function.name == "pg_collation_for" {
            // The optimizer does not preserve the collations of types, so pass it as a value.
            let oid = collation.conflict().map_or(Datum::Oid(args[0].ty().collation_oid()), |_| Datum::Null);
            args.push(Scalar::constant(oid, TypeKind::Oid));
        }
        let collator = |planner: &Self| planner.binder.collator(text_type(collation));
        match dependence(function.collation, function.symbol, args.first()) {
            None => return self.build_call(function, args, ty, position),
            Some(Dependence::ConvertsCase) => {
                self.check_determinate(collation, &format!("{}() function", function.name))?;
                // The provider `libc` cannot fold, and converts to lower case instead.
                let folds = function.name == "casefold" && text_type(collation).collation_oid() == C_UTF8;
                if folds || collator(self).has_full_case_mapping() {
                    return self.convert_case(function.name, args.remove(0), collation);
                }
            }
            // Other languages keep the plain operator, which a trigram index can answer.
            Some(Dependence::Searches("ILIKE")) if collator(self).has_language_case_rules() => {
                args = args
                    .into_iter()
                    .map(|arg| self.convert_case("lower", arg, collation))
                    .collect::<Result<_>>()?;
            }
            Some(_) => {}
        }
        let Some(usage) = self.collate_operands(function, collation, args.iter_mut().collect())? else {
            return self.build_call(function, args, ty, position);
        };
        let kind = if ty.kind.is_collatable() { args[0].ty().kind } else { ty.kind };
        let call = self.build_call(function, args, ty.with_kind(kind), position)?;
        Ok(self.uncollate(call, ty, usage))
    }

    /// Converts the operands of a function that compares them, and returns how it does. Fails with
    /// 42P22 if `collation` is indeterminate, and with 0A000 if the function cannot support it.
    pub(crate) fn collate_operands(
        &self,
        function: &Builtin,
        collation: Derivation,
        operands: Vec<&mut Scalar>,
    ) -> Result<Option<CollationUse>> {
        let first = operands.first().map(|first| &**first);
        match dependence(function.collation, function.symbol, first) {
            Some(Dependence::Equality) => {
                self.collate_compared(collation, Equality, operands).map(|()| Some(Equality))
            }
            Some(Dependence::Order) => {
                self.collate_compared(collation, Order, operands).map(|()| Some(Order))
            }
            Some(Dependence::Searches(operation)) => {
                self.check_searchable(collation, operation).map(|()| None)
            }
            Some(Dependence::ConvertsCase) | None => Ok(None),
        }
    }

    /// Fails with 0A000 if a set-returning function cannot support the collation.
    pub(crate) fn check_srf_collation(
        &self,
        function: &TableFunction,
        args: &[Scalar],
        collation: Derivation,
    ) -> Result<()> {
        match dependence(function.collation, "", args.first()) {
            Some(Dependence::Searches(operation)) => self.check_searchable(collation, operation),
            _ => Ok(()),
        }
    }

    /// Converts values that are compared with each other.
    pub(crate) fn collate_compared(
        &self,
        collation: Derivation,
        usage: CollationUse,
        values: Vec<&mut Scalar>,
    ) -> Result<()> {
        self.check_determinate(collation, "string comparison")?;
        // All records must get the same field types, also if the fields of some are unknown.
        let record =
            values.iter().map(|value| value.ty()).find(|ty| self.field_types(*ty, usage, true).is_some());
        for value in values {
            let taken = std::mem::replace(value, Scalar::And(Vec::new()));
            *value = self.collate(taken, record.unwrap_or(text_type(collation)), usage);
        }
        Ok(())
    }

    /// Builds GREATEST or LEAST of values of the type `ty`.
    pub(crate) fn build_min_max(&self, greatest: bool, mut args: Vec<Scalar>, ty: Type) -> Result<Scalar> {
        cairn_sql_expr::func::Comparison::Lt.require_support(
            ty.kind,
            SqlState::UNDEFINED_FUNCTION,
            &self.settings.text,
        )?;
        self.collate_compared(ty.collation, Order, args.iter_mut().collect())?;
        let kind = args.first().map(|arg| arg.ty().kind).filter(|kind| kind.is_collated()).unwrap_or(ty.kind);
        Ok(self.uncollate(Scalar::MinMax { greatest, args, ty: ty.with_kind(kind) }, ty, Order))
    }

    /// Converts the arguments of an aggregate that compares them. Its result type may then be
    /// collated. Returns what [`Planner::aggregate_result`] needs to convert it back.
    pub(crate) fn collate_aggregate(&self, call: &mut AggregateCall) -> Result<Option<(Type, CollationUse)>> {
        let (ty, count) = (call.ty, call.args.len());
        let builtin = match call.function {
            AggregateFunction::BuiltIn(function) => Some(function),
            AggregateFunction::UserDefined(_) => None,
        };
        if builtin.is_some_and(|function| function.is_hypothetical()) {
            let (direct, sorted) = call.args.split_at_mut(count / 2);
            for (a, b) in direct.iter_mut().zip(sorted) {
                let collation =
                    self.binder.common_collation([(a.ty(), NO_POSITION), (b.ty(), NO_POSITION)])?;
                self.collate_compared(collation, Order, vec![a, b])?;
            }
            return Ok(None);
        }
        let is_extreme = |kind| matches!(kind, AggregateKind::Min | AggregateKind::Max);
        let usage = match builtin {
            Some(function) if is_extreme(function.kind) || function.direct.is_some() => Order,
            _ if call.distinct => Equality,
            _ => return Ok(None),
        };
        for arg in &mut call.args {
            self.collate_compared(arg.ty().derivation(), usage, vec![arg])?;
        }
        // Unless the aggregate builds a new string, its result consists of input values.
        let input = call.args.iter().map(|arg| arg.ty().kind).find(|kind| kind.is_collated());
        if let Some(input) =
            input.filter(|_| ty.kind.is_collatable() && (usage == Order || ty.kind.is_array()))
        {
            call.ty.kind = input.array().filter(|_| ty.kind.is_array()).unwrap_or(input);
        }
        Ok(Some((ty, usage)))
    }

    /// Converts the result of an aggregate back to the type that it had before
    /// [`Planner::collate_aggregate`].
    pub(crate) fn aggregate_result(&self, value: Scalar, original: Option<(Type, CollationUse)>) -> Scalar {
        match original {
            Some((ty, usage)) => self.uncollate(value, ty, usage),
            None => value,
        }
    }

    fn convert_case(&mut self, name: &str, value: Scalar, collation: Derivation) -> Result<Scalar> {
        let function = cairn_sql_expr::func::collation::lookup(name).expect("the function converts case");
        let kind = self.binder.collator(text_type(collation)).collated_type(TypeKind::Text);
        self.build_call(function, vec![value.collated_as(kind.into())], text_type(collation), NO_POSITION)
    }

    fn check_searchable(&self, collation: Derivation, operation: &str) -> Result<()> {
        match operation {
            "LIKE" => {}
            "substring searches" => self.check_determinate(collation, "string comparison")?,
            _ => self.check_determinate(collation, operation.trim_end_matches('s'))?,
        }
        if self.binder.collator(text_type(collation)).is_deterministic() {
            return Ok(());
        }
        let message = format!("nondeterministic collations are not supported for {operation}");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
    }
}

fn convert_fields(value: Scalar, template: Datum) -> Scalar {
    let ty = value.ty();
    let kind = if matches!(template, Datum::Oid(_)) { TypeKind::Oid } else { TypeKind::Record };
    let args = vec![value, Scalar::constant(template, kind)];
    Scalar::Call { function: &COLLATE_FIELDS, args, ty, position: NO_POSITION }
}

/// Projects each column through `convert`, which also receives its type in `types`. Adds no
/// projection if nothing changes.
fn convert_columns(plan: Plan, types: &[OutputColumn], convert: impl Fn(Scalar, Type) -> Scalar) -> Plan {
    let column = |(index, column): (usize, &OutputColumn)| {
        let value = Scalar::Column { index, ty: column.ty };
        match types.get(index) {
            Some(original) => convert(value, original.ty),
            None => value,
        }
    };
    let exprs: Vec<Scalar> = plan.schema.iter().enumerate().map(column).collect();
    if exprs.iter().all(|value| matches!(value, Scalar::Column { .. })) {
        return plan;
    }
    let schema = plan
        .schema
        .iter()
        .zip(&exprs)
        .map(|(column, value)| OutputColumn { ty: value.ty(), ..column.clone() })
        .collect();
    Plan { op: Op::Project { input: Box::new(plan), exprs }, schema }
}

fn text_type(collation: Derivation) -> Type {
    Type::new(TypeKind::Text).with_collation(collation)
}

/// Returns how a call depends on the collation. `declared` is what its function declares.
fn dependence(declared: Option<Dependence>, symbol: &str, first: Option<&Scalar>) -> Option<Dependence> {
    let kind = first?.ty().kind;
    if !kind.is_collatable() && kind.element().unwrap_or(kind).repr() != Repr::Record {
        return None;
    }
    Some(match symbol {
        "=" | "<>" | "IS DISTINCT FROM" | "IS NOT DISTINCT FROM" => Dependence::Equality,
        "<" | "<=" | ">" | ">=" => Dependence::Order,
        "@>" | "<@" | "&&" if kind.is_array() => Dependence::Equality,
        "~~" | "!~~" => Dependence::Searches("LIKE"),
        "~~*" | "!~~*" => Dependence::Searches("ILIKE"),
        "~" | "!~" | "~*" | "!~*" => Dependence::REGEXP,
        _ => return declared,
    })
}
