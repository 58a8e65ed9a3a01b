//! Aggregates, operators and casts as stored bytes.

use prost::Message;

use super::{Renumbering, StoredColumn, corrupt, decode_type, encode_type};
use crate::ast::CastContext;
use crate::catalog::aggregate::{AggregateDesc, Transition};
use crate::catalog::cast::{CastDesc, Conversion};
use crate::catalog::function_ref::FunctionRef;
use crate::catalog::operator::OperatorDesc;
use crate::types::TypeKind;
use crate::{Result, SqlError};

#[derive(Clone, PartialEq, Message)]
struct StoredFunction {
    /// Of a user's; others have a name and the OIDs of their arguments' types.
    #[prost(uint32, tag = "1")]
    oid: u32,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(uint32, repeated, tag = "3")]
    args: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredTransition {
    #[prost(message, required, tag = "1")]
    function: StoredFunction,
    #[prost(message, required, tag = "2")]
    state: StoredColumn,
    #[prost(string, optional, tag = "3")]
    first: Option<String>,
    #[prost(message, optional, tag = "4")]
    last: Option<StoredFunction>,
    #[prost(bool, tag = "5")]
    is_extra: bool,
    /// Letter of `pg_aggregate.aggfinalmodify`.
    #[prost(uint32, tag = "6")]
    modify: u32,
    #[prost(int32, tag = "7")]
    space: i32,
    /// Of a moving one.
    #[prost(message, optional, tag = "8")]
    back: Option<StoredFunction>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredAggregate {
    #[prost(uint32, optional, tag = "1")]
    direct: Option<u32>,
    #[prost(bool, tag = "2")]
    is_hypothetical: bool,
    #[prost(message, required, tag = "3")]
    course: StoredTransition,
    #[prost(message, optional, tag = "4")]
    moving: Option<StoredTransition>,
    #[prost(message, optional, tag = "5")]
    combine: Option<StoredFunction>,
    #[prost(message, optional, tag = "6")]
    sort_operator: Option<StoredFunction>,
}

/// An operator by schema and symbol.
#[derive(Clone, PartialEq, Message)]
struct StoredSymbol {
    #[prost(uint32, tag = "1")]
    schema: u32,
    #[prost(string, tag = "2")]
    symbol: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredOperator {
    #[prost(message, optional, tag = "1")]
    left: Option<StoredColumn>,
    #[prost(message, required, tag = "2")]
    right: StoredColumn,
    #[prost(message, required, tag = "3")]
    result: StoredColumn,
    #[prost(message, required, tag = "4")]
    function: StoredFunction,
    #[prost(message, optional, tag = "5")]
    commutator: Option<StoredSymbol>,
    #[prost(message, optional, tag = "6")]
    negator: Option<StoredSymbol>,
    #[prost(string, optional, tag = "7")]
    restrict: Option<String>,
    #[prost(string, optional, tag = "8")]
    join: Option<String>,
    #[prost(bool, tag = "9")]
    hashes: bool,
    #[prost(bool, tag = "10")]
    merges: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredCast {
    #[prost(message, required, tag = "1")]
    from: StoredColumn,
    #[prost(message, required, tag = "2")]
    to: StoredColumn,
    /// 0: implicit, 1: in assignments, 2: where written.
    #[prost(uint32, tag = "3")]
    context: u32,
    #[prost(message, optional, tag = "4")]
    function: Option<StoredFunction>,
    /// Without a function: by way of text.
    #[prost(bool, tag = "5")]
    by_text: bool,
}

const CONTEXTS: [CastContext; 3] = [CastContext::Implicit, CastContext::Assignment, CastContext::Explicit];

fn kind(kind: TypeKind) -> StoredColumn {
    encode_type(kind.into())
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
        Ok(FunctionRef::BuiltIn(stored.name, args.ok_or_else(|| corrupt("unknown type of an argument"))?))
    }
}

fn function(stored: Option<StoredFunction>) -> Result<Option<FunctionRef>> {
    stored.map(FunctionRef::try_from).transpose()
}

fn encode_transition(course: &Transition, back: Option<&FunctionRef>) -> StoredTransition {
    StoredTransition {
        function: (&course.function).into(),
        state: encode_type(course.state),
        first: course.first.clone(),
        last: course.last.as_ref().map(StoredFunction::from),
        is_extra: course.is_extra,
        modify: course.modify.into(),
        space: course.space,
        back: back.map(StoredFunction::from),
    }
}

fn decode_transition(stored: StoredTransition) -> Result<(Transition, Option<FunctionRef>)> {
    let course = Transition {
        function: stored.function.try_into()?,
        state: decode_type(&stored.state)?,
        first: stored.first,
        last: function(stored.last)?,
        is_extra: stored.is_extra,
        modify: stored.modify as u8,
        space: stored.space,
    };
    Ok((course, function(stored.back)?))
}

impl From<&AggregateDesc> for StoredAggregate {
    fn from(aggregate: &AggregateDesc) -> StoredAggregate {
        let moving = aggregate.moving.as_ref();
        StoredAggregate {
            direct: aggregate.direct.map(|count| count as u32),
            is_hypothetical: aggregate.is_hypothetical,
            course: encode_transition(&aggregate.course, None),
            moving: moving.map(|(course, back)| encode_transition(course, Some(back))),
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
            Some((course, Some(back))) => Some((course, back)),
            Some((_, None)) => return Err(corrupt("a moving aggregate cannot go back")),
        };
        Ok(AggregateDesc {
            direct: stored.direct.map(|count| count as usize),
            is_hypothetical: stored.is_hypothetical,
            course: decode_transition(stored.course)?.0,
            moving,
            combine: function(stored.combine)?,
            sort_operator: function(stored.sort_operator)?,
        })
    }
}

impl From<&OperatorDesc> for StoredOperator {
    fn from(operator: &OperatorDesc) -> StoredOperator {
        let symbol =
            |(schema, symbol): &(u32, String)| StoredSymbol { schema: *schema, symbol: symbol.clone() };
        StoredOperator {
            left: operator.left.map(kind),
            right: kind(operator.right),
            result: kind(operator.result),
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

impl TryFrom<StoredOperator> for OperatorDesc {
    type Error = SqlError;

    fn try_from(stored: StoredOperator) -> Result<OperatorDesc> {
        let symbol = |named: StoredSymbol| (named.schema, named.symbol);
        Ok(OperatorDesc {
            left: stored.left.map(|left| Ok::<_, SqlError>(decode_type(&left)?.kind)).transpose()?,
            right: decode_type(&stored.right)?.kind,
            result: decode_type(&stored.result)?.kind,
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

impl From<&CastDesc> for StoredCast {
    fn from(cast: &CastDesc) -> StoredCast {
        let context = CONTEXTS.iter().position(|context| *context == cast.context);
        StoredCast {
            from: kind(cast.from),
            to: kind(cast.to),
            context: context.expect("all are listed") as u32,
            function: match &cast.method {
                Conversion::Function(function) => Some(function.into()),
                Conversion::Relabel | Conversion::ByText => None,
            },
            by_text: cast.method == Conversion::ByText,
        }
    }
}

impl TryFrom<StoredCast> for CastDesc {
    type Error = SqlError;

    fn try_from(stored: StoredCast) -> Result<CastDesc> {
        let context = CONTEXTS.get(stored.context as usize).copied();
        Ok(CastDesc {
            from: decode_type(&stored.from)?.kind,
            to: decode_type(&stored.to)?.kind,
            context: context.ok_or_else(|| corrupt("unknown context of a cast"))?,
            method: match function(stored.function)? {
                Some(function) => Conversion::Function(function),
                None if stored.by_text => Conversion::ByText,
                None => Conversion::Relabel,
            },
        })
    }
}

impl StoredAggregate {
    pub(super) fn renumber(&mut self, new: &Renumbering) {
        for course in std::iter::once(&mut self.course).chain(&mut self.moving) {
            new.column(&mut course.state);
            new.oid(&mut course.function.oid);
            new.oids(course.last.iter_mut().chain(&mut course.back).map(|function| &mut function.oid));
        }
        new.oids(self.combine.iter_mut().chain(&mut self.sort_operator).map(|function| &mut function.oid));
    }
}

impl StoredOperator {
    pub(super) fn renumber(&mut self, new: &Renumbering) {
        self.left.iter_mut().chain([&mut self.right, &mut self.result]).for_each(|ty| new.column(ty));
        new.oid(&mut self.function.oid);
        self.commutator.iter_mut().chain(&mut self.negator).for_each(|other| new.place(&mut other.schema));
    }
}

impl StoredCast {
    pub(super) fn renumber(&mut self, new: &Renumbering) {
        new.column(&mut self.from);
        new.column(&mut self.to);
        new.oids(self.function.iter_mut().map(|function| &mut function.oid));
    }
}
