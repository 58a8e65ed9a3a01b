//! Resolves and calls user-defined operators.

use std::sync::Arc;

use cairn_sql_catalog::OperatorDesc;
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::{Type, TypeKind};

use super::coerce::{select_candidate, signature_of, with_position};
use crate::bind::Binder;

impl Binder<'_> {
    /// Resolves an operator among both built-in and user-defined candidates. Returns `None` unless
    /// a user-defined one is the best match.
    pub(crate) fn resolve_user_operator(
        &self,
        schema: Option<&str>,
        symbol: &str,
        given: &[Type],
        position: usize,
    ) -> Result<Option<Arc<OperatorDesc>>> {
        if !self.catalog.full_catalog().is_some_and(|catalog| catalog.has_operators()) {
            return Ok(None);
        }
        // Stored text identifies the operator by putting its OID in place of the schema.
        let by_oid =
            schema.and_then(|schema| self.catalog.object(schema.parse().ok()?)?.as_operator().cloned());
        if let Some(found) = by_oid.filter(|found| found.name == symbol) {
            self.check_schema_usage(schema, found.schema, position)?;
            return Ok(Some(found));
        }
        let operands = |desc: &Arc<OperatorDesc>| desc.definition.operands();
        let mut user_defined = self.catalog.operators(schema, symbol);
        user_defined.retain(|desc| operands(desc).len() == given.len());
        if user_defined.is_empty() {
            return Ok(None);
        }
        let builtins = self.builtin_operators(schema, symbol, given);
        let mut candidates: Vec<Vec<Type>> = builtins.iter().map(|b| signature_of(b.args)).collect();
        let builtin_count = candidates.len();
        candidates.extend(user_defined.iter().map(operands));
        // An unknown operand is first assumed to have the other one's type, and then its base type.
        let same_type = match given {
            [unknown, known] | [known, unknown] if unknown.kind == TypeKind::Unknown => {
                let find = |ty: Type| candidates.iter().position(|candidate| *candidate == [ty, ty]);
                find(*known).or_else(|| find(known.base()))
            }
            _ => None,
        };
        let chosen = match same_type {
            Some(same_type) => Ok(Some(same_type)),
            None => select_candidate(&candidates, given, self.user_casts()),
        };
        match chosen {
            Ok(chosen) => {
                let index = chosen.and_then(|chosen| chosen.checked_sub(builtin_count));
                let found = index.map(|index| user_defined.swap_remove(index));
                found.iter().try_for_each(|found| self.check_schema_usage(schema, found.schema, position))?;
                Ok(found)
            }
            Err(()) => {
                let types: Vec<String> = given.iter().map(|ty| self.format_type(*ty)).collect();
                let shown = match types.as_slice() {
                    [left, right] => format!("{left} {symbol} {right}"),
                    _ => format!("{symbol} {}", types.join(" ")),
                };
                let message = format!("operator is not unique: {shown}");
                let hint =
                    "Could not choose a best candidate operator. You might need to add explicit type casts.";
                Err(with_position(SqlError::new(SqlState::AMBIGUOUS_FUNCTION, message).hint(hint), position))
            }
        }
    }
}
