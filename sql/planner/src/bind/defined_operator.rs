//! Operators that users have made: which one is meant, and its call.

use std::sync::Arc;

use super::Binder;
use super::coerce::{at, choose};
use crate::catalog::{OperatorDesc, TableDesc};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::func::lookup_operator;
use crate::types::TypeKind;

impl Binder<'_> {
    /// The user's operator that is meant, if it is one.
    pub(super) fn defined_operator(
        &self,
        schema: Option<&str>,
        symbol: &str,
        given: &[TypeKind],
        position: usize,
    ) -> Result<Option<Arc<TableDesc>>> {
        if !self.catalog.whole().is_some_and(|catalog| catalog.has_operators()) {
            return Ok(None);
        }
        // Stored text names one by its OID.
        let by_oid = schema.and_then(|schema| self.catalog.relation(schema.parse().ok()?));
        if let Some(found) = by_oid.filter(|found| found.operator.is_some() && found.name == symbol) {
            self.check_schema(schema, found.schema, position)?;
            return Ok(Some(found));
        }
        if self.ignores_search_path() && schema.is_none() {
            return Ok(None);
        }
        let operands = |desc: &Arc<TableDesc>| desc.operator.as_ref().map(OperatorDesc::operands);
        let mut users = self.catalog.operators(schema, symbol);
        users.retain(|desc| operands(desc).is_some_and(|operands| operands.len() == given.len()));
        if users.is_empty() {
            return Ok(None);
        }
        let is_builtin = schema.is_none_or(|schema| schema == "pg_catalog");
        let builtins = if is_builtin { lookup_operator(symbol) } else { &[] };
        let builtins = builtins.iter().map(|b| b.args.to_vec()).filter(|args| args.len() == given.len());
        let mut candidates: Vec<Vec<TypeKind>> = builtins.collect();
        let built_in = candidates.len();
        candidates.extend(users.iter().filter_map(operands));
        // An unknown operand is first assumed to have the other one's type.
        let alike = match given {
            [TypeKind::Unknown, known] | [known, TypeKind::Unknown] => {
                candidates.iter().position(|candidate| *candidate == [*known, *known])
            }
            _ => None,
        };
        let chosen = match alike {
            Some(alike) => Ok(Some(alike)),
            None => choose(&candidates, given, self.casts()),
        };
        match chosen {
            Ok(chosen) => {
                let place = chosen.and_then(|chosen| chosen.checked_sub(built_in));
                let found = place.map(|place| users.swap_remove(place));
                found.iter().try_for_each(|found| self.check_schema(schema, found.schema, position))?;
                Ok(found)
            }
            Err(()) => {
                let types: Vec<String> = given.iter().map(|kind| self.shown(*kind)).collect();
                let shown = match types.as_slice() {
                    [left, right] => format!("{left} {symbol} {right}"),
                    _ => format!("{symbol} {}", types.join(" ")),
                };
                let message = format!("operator is not unique: {shown}");
                let hint =
                    "Could not choose a best candidate operator. You might need to add explicit type casts.";
                Err(at(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint), position))
            }
        }
    }

    /// A call of a user's operator.
    pub(super) fn call_operator(
        &mut self,
        desc: &TableDesc,
        operands: Vec<(Scalar, usize)>,
        position: usize,
    ) -> Result<Scalar> {
        let operator = desc.operator.as_ref().expect("it is one");
        self.note(|notes| notes.operators.insert(position, desc.id));
        self.need_component(0, &operator.function);
        self.call_component(&operator.function, operands, position)
    }
}
