//! Encoding of the descriptors of aggregates, operators and casts.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::{Result, SqlError, TypeKind};

use super::{Renumbering, corrupt, decode_type, encode_type};
use crate::Descriptor;
use crate::descriptor::aggregate::{AggregateDesc, Transition};
use crate::descriptor::cast::{CastDefinition, UserCastMethod};
use crate::descriptor::function_ref::FunctionRef;
use crate::descriptor::operator::OperatorDefinition;
use crate::proto::{
    StoredAggregate, StoredCast, StoredFunction, StoredOperator, StoredOperatorName, StoredTransition,
};

const CONTEXTS: [CastContext; 3] = [CastContext::Implicit, CastContext::Assignment, CastContext::Explicit];

/// Returns whether an operator, a cast or the state of an aggregate has a domain type. A binary
/// that reads only older formats would take that for the base type.
pub(super) fn has_domains(object: &Descriptor) -> bool {
    let types = match object {
        Descriptor::Operator(operator) => {
            [operator.definition.operands(), vec![operator.definition.result]].concat()
        }
        Descriptor::Cast(cast) => vec![cast.definition.from, cast.definition.to],
        Descriptor::Routine(routine) => {
            routine.definition.aggregate.iter().flat_map(AggregateDesc::state_types).collect()
        }
        _ => Vec::new(),
    };
    types.iter().any(|ty| ty.domain().is_some())
}

impl From<&FunctionRef> for StoredFunction {
    fn from(function: &FunctionRef) -> StoredFunction {
        match function {
            FunctionRef::Defined(oid) => StoredFunction { oid: *oid, ..StoredFunction::default() },
            FunctionRef::BuiltIn(name, args) => StoredFunction {
                oid: 0,
                name: name.clone(),
                args: args.iter().map(|kind| kind.oid()).collect(),
            },
        }
    }
}

impl TryFrom<StoredFunction> for FunctionRef {
    type Error = SqlError;

    fn try_from(stored: StoredFunction) -> Result<FunctionRef> {
        if stored.oid != 0 {
            return Ok(FunctionRef::Defined(stored.oid));
        }
        let args = stored.args.into_iter().map(TypeKind::from_oid).collect::<Option<_>>();
        Ok(FunctionRef::BuiltIn(stored.name, args.ok_or_else(|| corrupt("unknown argument type"))?))
    }
}

fn decode_function(stored: Option<StoredFunction>) -> Result<Option<FunctionRef>> {
    stored.map(FunctionRef::try_from).transpose()
}

fn encode_transition(transition: &Transition, inverse: Option<&FunctionRef>) -> StoredTransition {
    StoredTransition {
        function: (&transition.function).into(),
        state: encode_type(transition.state),
        initial_value: transition.initial_value.clone(),
        final_function: transition.final_function.as_ref().map(StoredFunction::from),
        final_extra: transition.final_extra,
        final_modify: transition.final_modify.into(),
        space: transition.space,
        inverse: inverse.map(StoredFunction::from),
    }
}

fn decode_transition(stored: StoredTransition) -> Result<(Transition, Option<FunctionRef>)> {
    let transition = Transition {
        function: stored.function.try_into()?,
        state: decode_type(&stored.state)?,
        initial_value: stored.initial_value,
        final_function: decode_function(stored.final_function)?,
        final_extra: stored.final_extra,
        final_modify: stored.final_modify as u8,
        space: stored.space,
    };
    Ok((transition, decode_function(stored.inverse)?))
}

impl From<&AggregateDesc> for StoredAggregate {
    fn from(aggregate: &AggregateDesc) -> StoredAggregate {
        let moving = aggregate.moving.as_ref();
        StoredAggregate {
            direct_arg_count: aggregate.direct_arg_count.map(|count| count as u32),
            is_hypothetical: aggregate.is_hypothetical,
            transition: encode_transition(&aggregate.transition, None),
            moving: moving.map(|(transition, inverse)| encode_transition(transition, Some(inverse))),
            combine: aggregate.combine.as_ref().map(StoredFunction::from),
            sort_operator: aggregate.sort_operator.as_ref().map(StoredFunction::from),
        }
    }
}

impl TryFrom<StoredAggregate> for AggregateDesc {
    type Error = SqlError;

    fn try_from(stored: StoredAggregate) -> Result<AggregateDesc> {
        let moving = match stored.moving.map(decode_transition).transpose()? {
            None => None,
            Some((transition, Some(inverse))) => Some((transition, inverse)),
            Some((_, None)) => return Err(corrupt("a moving aggregate has no inverse transition function")),
        };
        Ok(AggregateDesc {
            direct_arg_count: stored.direct_arg_count.map(|count| count as usize),
            is_hypothetical: stored.is_hypothetical,
            transition: decode_transition(stored.transition)?.0,
            moving,
            combine: decode_function(stored.combine)?,
            sort_operator: decode_function(stored.sort_operator)?,
        })
    }
}

impl From<&OperatorDefinition> for StoredOperator {
    fn from(operator: &OperatorDefinition) -> StoredOperator {
        let symbol =
            |(schema, symbol): &(u32, String)| StoredOperatorName { schema: *schema, symbol: symbol.clone() };
        StoredOperator {
            left: operator.left.map(encode_type),
            right: encode_type(operator.right),
            result: encode_type(operator.result),
            function: (&operator.function).into(),
            commutator: operator.commutator.as_ref().map(symbol),
            negator: operator.negator.as_ref().map(symbol),
            restrict: operator.restrict.clone(),
            join: operator.join.clone(),
            hashes: operator.hashes,
            merges: operator.merges,
        }
    }
}

impl TryFrom<StoredOperator> for OperatorDefinition {
    type Error = SqlError;

    fn try_from(stored: StoredOperator) -> Result<OperatorDefinition> {
        let symbol = |named: StoredOperatorName| (named.schema, named.symbol);
        Ok(OperatorDefinition {
            left: stored.left.as_ref().map(decode_type).transpose()?,
            right: decode_type(&stored.right)?,
            result: decode_type(&stored.result)?,
            function: stored.function.try_into()?,
            commutator: stored.commutator.map(symbol),
            negator: stored.negator.map(symbol),
            restrict: stored.restrict,
            join: stored.join,
            hashes: stored.hashes,
            merges: stored.merges,
        })
    }
}

impl From<&CastDefinition> for StoredCast {
    fn from(cast: &CastDefinition) -> StoredCast {
        let context = CONTEXTS.iter().position(|context| *context == cast.context);
        StoredCast {
            from: encode_type(cast.from),
            to: encode_type(cast.to),
            context: context.expect("CONTEXTS lists every cast context") as u32,
            function: match &cast.method {
                UserCastMethod::Function(function) => Some(function.into()),
                UserCastMethod::Relabel | UserCastMethod::InOut => None,
            },
            is_inout: cast.method == UserCastMethod::InOut,
        }
    }
}

impl TryFrom<StoredCast> for CastDefinition {
    type Error = SqlError;

    fn try_from(stored: StoredCast) -> Result<CastDefinition> {
        let context = CONTEXTS.get(stored.context as usize).copied();
        Ok(CastDefinition {
            from: decode_type(&stored.from)?,
            to: decode_type(&stored.to)?,
            context: context.ok_or_else(|| corrupt("unknown cast context"))?,
            method: match decode_function(stored.function)? {
                Some(function) => UserCastMethod::Function(function),
                None if stored.is_inout => UserCastMethod::InOut,
                None => UserCastMethod::Relabel,
            },
        })
    }
}

impl StoredAggregate {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        for transition in std::iter::once(&mut self.transition).chain(&mut self.moving) {
            renumbering.map_column(&mut transition.state);
            renumbering.map_oid(&mut transition.function.oid);
            renumbering.map_oids(
                transition
                    .final_function
                    .iter_mut()
                    .chain(&mut transition.inverse)
                    .map(|function| &mut function.oid),
            );
        }
        renumbering.map_oids(
            self.combine.iter_mut().chain(&mut self.sort_operator).map(|function| &mut function.oid),
        );
    }
}

impl StoredOperator {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        self.left
            .iter_mut()
            .chain([&mut self.right, &mut self.result])
            .for_each(|ty| renumbering.map_column(ty));
        renumbering.map_oid(&mut self.function.oid);
        self.commutator
            .iter_mut()
            .chain(&mut self.negator)
            .for_each(|other| renumbering.map_object_oid(&mut other.schema));
    }
}

impl StoredCast {
    pub(super) fn renumber(&mut self, renumbering: &Renumbering) {
        renumbering.map_column(&mut self.from);
        renumbering.map_column(&mut self.to);
        renumbering.map_oids(self.function.iter_mut().map(|function| &mut function.oid));
    }
}
