//! Applies collations to the operators, functions and aggregates that depend on them.

use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::aggregate::AggregateKind;
use cairn_sql_expr::func::{Builtin, collation};
use cairn_sql_types::collation::Derivation;
use cairn_sql_types::{Datum, Repr, Result, SqlError, SqlState, Type, TypeKind};

use super::CollationUse::{self, Equality, Order};
use crate::bind::Binder;
use crate::bind::expr::coerce::NO_POSITION;
use crate::bind::expr::function::ResolvedAggregate;
use crate::plan::aggregate::AggregateFunction;

/// How a built-in function depends on the collation of its arguments.
enum Dependence {
    Compares(CollationUse),
    /// It looks for bytes, which is wrong under a nondeterministic collation. Holds the name of
    /// the operation in error messages.
    Searches(&'static str),
    ConvertsCase,
}

impl Binder<'_> {
    /// Like [`Binder::build_call`], for arguments whose common collation is `collation`.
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
        let collator = |binder: &Self| binder.collator(text_type(collation));
        match dependence(function.name, function.symbol, args.first()) {
            None if function.name == "substring" && function.args.get(1) == Some(&TypeKind::Text) => {
                self.check_searchable(collation, "regular expressions")?;
            }
            None => return self.build_call(function, args, ty, position),
            Some(Dependence::ConvertsCase) => {
                self.check_determinate(collation, &format!("{}() function", function.name))?;
                if collator(self).has_full_case_mapping() {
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
        match dependence(function.name, function.symbol, first) {
            Some(Dependence::Compares(usage)) => {
                self.collate_compared(collation, usage, operands).map(|()| Some(usage))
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
        name: &str,
        args: &[Scalar],
        collation: Derivation,
    ) -> Result<()> {
        match dependence(name, "", args.first()) {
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
        self.collate_compared(ty.collation, Order, args.iter_mut().collect())?;
        let kind = args.first().map(|arg| arg.ty().kind).filter(|kind| kind.is_collated()).unwrap_or(ty.kind);
        Ok(self.uncollate(Scalar::MinMax { greatest, args, ty: ty.with_kind(kind) }, ty, Order))
    }

    /// Converts the arguments of an aggregate that compares them. Its result type may then be
    /// collated. Returns what [`Binder::aggregate_result`] needs to convert it back.
    pub(crate) fn collate_aggregate(
        &self,
        call: &mut ResolvedAggregate,
        distinct: bool,
    ) -> Result<Option<(Type, CollationUse)>> {
        let (ty, count) = (call.ty, call.args.len());
        let builtin = match call.function {
            AggregateFunction::BuiltIn(function) => Some(function),
            AggregateFunction::UserDefined(_) => None,
        };
        if builtin.is_some_and(|function| function.is_hypothetical()) {
            let (direct, sorted) = call.args.split_at_mut(count / 2);
            for (a, b) in direct.iter_mut().zip(sorted) {
                let collation = self.common_collation([(a.ty(), NO_POSITION), (b.ty(), NO_POSITION)])?;
                self.collate_compared(collation, Order, vec![a, b])?;
            }
            return Ok(None);
        }
        let is_extreme = |kind| matches!(kind, AggregateKind::Min | AggregateKind::Max);
        let usage = match builtin {
            Some(function) if is_extreme(function.kind) || function.direct.is_some() => Order,
            _ if distinct => Equality,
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
    /// [`Binder::collate_aggregate`].
    pub(crate) fn aggregate_result(&self, value: Scalar, original: Option<(Type, CollationUse)>) -> Scalar {
        match original {
            Some((ty, usage)) => self.uncollate(value, ty, usage),
            None => value,
        }
    }

    fn convert_case(&mut self, name: &str, value: Scalar, collation: Derivation) -> Result<Scalar> {
        let function = collation::lookup(name).expect("the function converts case");
        let kind = self.collator(text_type(collation)).collated_type(TypeKind::Text);
        self.build_call(function, vec![value.collated_as(kind.into())], text_type(collation), NO_POSITION)
    }

    fn check_searchable(&self, collation: Derivation, operation: &str) -> Result<()> {
        match operation {
            "LIKE" => {}
            "substring searches" => self.check_determinate(collation, "string comparison")?,
            _ => self.check_determinate(collation, operation.trim_end_matches('s'))?,
        }
        if self.collator(text_type(collation)).is_deterministic() {
            return Ok(());
        }
        let message = format!("nondeterministic collations are not supported for {operation}");
        Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message))
    }
}

fn text_type(collation: Derivation) -> Type {
    Type::new(TypeKind::Text).with_collation(collation)
}

/// Classifies a function by its name, its operator and its first argument.
fn dependence(name: &str, symbol: &str, first: Option<&Scalar>) -> Option<Dependence> {
    use Dependence::{Compares, ConvertsCase, Searches};
    let kind = first?.ty().kind;
    if !kind.is_collatable() && kind.element().unwrap_or(kind).repr() != Repr::Record {
        return None;
    }
    Some(match (symbol, name) {
        ("=" | "<>" | "IS DISTINCT FROM" | "IS NOT DISTINCT FROM", _) => Compares(Equality),
        ("<" | "<=" | ">" | ">=", _) => Compares(Order),
        ("@>" | "<@" | "&&", _) if kind.is_array() => Compares(Equality),
        (_, "array_position" | "array_positions" | "array_remove" | "array_replace") => Compares(Equality),
        (_, "text_larger" | "text_smaller" | "bpchar_larger" | "bpchar_smaller") => Compares(Order),
        (_, "array_larger" | "array_smaller" | "width_bucket") => Compares(Order),
        ("~~" | "!~~", _) => Searches("LIKE"),
        ("~~*" | "!~~*", _) => Searches("ILIKE"),
        ("~" | "!~" | "~*" | "!~*", _) => Searches("regular expressions"),
        _ if name.starts_with("regexp_") => Searches("regular expressions"),
        (_, "strpos" | "position" | "replace" | "split_part" | "starts_with") => {
            Searches("substring searches")
        }
        (_, "string_to_array" | "string_to_table") => Searches("substring searches"),
        (_, "lower" | "upper" | "initcap") => ConvertsCase,
        _ => return None,
    })
}
