//! Operators that users make.
//!
//! An operator has the descriptor of a relation without rows, like a routine. Several may have one symbol: what tells them apart
//! is the types of their operands.

use std::sync::Arc;

use super::TableDesc;
use super::function_ref::FunctionRef;
use crate::types::{Oid, TypeKind};

/// What makes a descriptor one of an operator.
#[derive(Clone, Debug, PartialEq)]
pub struct OperatorDesc {
    /// Type of the left operand; `None`: it stands before its only one.
    pub left: Option<TypeKind>,
    /// Type of the right operand.
    pub right: TypeKind,
    /// Type of the value.
    pub result: TypeKind,
    /// What computes it.
    pub function: FunctionRef,
    /// COMMUTATOR: schema and symbol of an operator that there may not be yet. This and what follows is only shown.
    pub commutator: Option<(Oid, String)>,
    /// NEGATOR, likewise.
    pub negator: Option<(Oid, String)>,
    /// RESTRICT: the name of a built-in function.
    pub restrict: Option<String>,
    /// JOIN, likewise.
    pub join: Option<String>,
    /// HASHES.
    pub hashes: bool,
    /// MERGES.
    pub merges: bool,
}

/// How an operator stands to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relationship {
    /// It is the same with its operands exchanged.
    Commutator,
    /// It is true where the other one is false.
    Negator,
}

impl OperatorDesc {
    /// Types of the operands, in their order.
    pub fn operands(&self) -> Vec<TypeKind> {
        self.left.into_iter().chain([self.right]).collect()
    }

    /// The operator that it names as one of its kind, with the operands of that one.
    pub fn named(&self, relationship: Relationship) -> Option<(&(Oid, String), Vec<TypeKind>)> {
        let mut operands = self.operands();
        let named = match relationship {
            Relationship::Commutator => {
                operands.reverse();
                &self.commutator
            }
            Relationship::Negator => &self.negator,
        };
        Some((named.as_ref()?, operands))
    }
}

/// Finds the operator of a symbol that takes just these operands.
pub fn with_operands<'a>(
    operators: impl IntoIterator<Item = &'a Arc<TableDesc>>,
    operands: &[TypeKind],
) -> Option<&'a Arc<TableDesc>> {
    let mut operators = operators.into_iter();
    operators.find(|desc| desc.operator.as_ref().is_some_and(|operator| operator.operands() == operands))
}

/// The users' operator that stands so to another one: each of two may name the other.
pub fn partner<'a>(
    all: &'a [Arc<TableDesc>],
    own: &TableDesc,
    relationship: Relationship,
) -> Option<&'a Arc<TableDesc>> {
    let names = |one: &TableDesc, other: &TableDesc| {
        let named = one.operator.as_ref().and_then(|operator| operator.named(relationship));
        named.is_some_and(|((schema, symbol), operands)| {
            (*schema, symbol) == (other.schema, &other.name)
                && other.operator.as_ref().is_some_and(|other| other.operands() == operands)
        })
    };
    all.iter().find(|other| names(own, other)).or_else(|| all.iter().find(|other| names(other, own)))
}
