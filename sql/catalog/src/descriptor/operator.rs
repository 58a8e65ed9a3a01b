//! Descriptors of user-defined operators (CREATE OPERATOR).
//!
//! Several operators can share a symbol if their operand types differ.

use std::sync::Arc;

use cairn_sql_types::{Oid, Type};

use super::function_ref::FunctionRef;
use crate::ObjectHeader;

/// The descriptor of an operator. Its name is the operator's symbol.
#[derive(Clone, Debug)]
pub struct OperatorDesc {
    pub header: ObjectHeader,
    pub definition: OperatorDefinition,
}

/// The definition of an operator, like a row of `pg_operator`.
#[derive(Clone, Debug, PartialEq)]
pub struct OperatorDefinition {
    /// Type of the left operand. `None` for a prefix operator.
    pub left: Option<Type>,
    /// Type of the right operand.
    pub right: Type,
    pub result: Type,
    /// The function that implements the operator.
    pub function: FunctionRef,
    /// COMMUTATOR: the schema and symbol of an operator, which need not exist yet. This and the
    /// following fields appear in the system catalogs but have no effect.
    pub commutator: Option<(Oid, String)>,
    /// NEGATOR, in the same form as `commutator`.
    pub negator: Option<(Oid, String)>,
    /// RESTRICT: the name of a built-in function.
    pub restrict: Option<String>,
    /// JOIN: the name of a built-in function.
    pub join: Option<String>,
    /// HASHES.
    pub hashes: bool,
    /// MERGES.
    pub merges: bool,
}

/// A declared link from one operator to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorLink {
    /// The other operator gives the same result with the operands swapped.
    Commutator,
    /// The other operator gives the opposite result.
    Negator,
}

impl OperatorDefinition {
    /// Returns the operand types from left to right.
    pub fn operands(&self) -> Vec<Type> {
        self.left.into_iter().chain([self.right]).collect()
    }

    /// Returns the name and operand types of the declared commutator or negator.
    pub fn linked_signature(&self, link: OperatorLink) -> Option<(&(Oid, String), Vec<Type>)> {
        let mut operands = self.operands();
        let named = match link {
            OperatorLink::Commutator => {
                operands.reverse();
                &self.commutator
            }
            OperatorLink::Negator => &self.negator,
        };
        Some((named.as_ref()?, operands))
    }
}

/// Finds the operator with exactly these operand types.
pub fn find_by_operands<'a>(
    operators: impl IntoIterator<Item = &'a Arc<OperatorDesc>>,
    operands: &[Type],
) -> Option<&'a Arc<OperatorDesc>> {
    let mut operators = operators.into_iter();
    operators.find(|desc| desc.definition.operands() == operands)
}

/// Finds an operator's commutator or negator among the user-defined operators. Either of the two
/// may declare the link.
pub fn find_linked<'a>(
    all: &'a [Arc<OperatorDesc>],
    desc: &OperatorDesc,
    link: OperatorLink,
) -> Option<&'a Arc<OperatorDesc>> {
    let links_to = |one: &OperatorDesc, other: &OperatorDesc| {
        let named = one.definition.linked_signature(link);
        named.is_some_and(|((schema, symbol), operands)| {
            (*schema, symbol) == (other.schema, &other.name) && other.definition.operands() == operands
        })
    };
    all.iter().find(|other| links_to(desc, other)).or_else(|| all.iter().find(|other| links_to(other, desc)))
}
