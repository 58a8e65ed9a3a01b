//! Assigns built-in operators to schemas.
//!
//! The operators of extensions are built in here, but in PostgreSQL they belong to the extension's
//! schema. A dump therefore names them as in `OPERATOR(public.<=>)`.

use cairn_sql_catalog::descriptor::extension::Extension;
use cairn_sql_expr::func::{Builtin, lookup_operator};
use cairn_sql_types::{Type, TypeKind};

use crate::bind::Binder;

impl Binder<'_> {
    /// Returns the built-in operators with `count` operands that `schema.symbol` can refer to.
    pub(super) fn builtin_operators(
        &self,
        schema: Option<&str>,
        symbol: &str,
        count: usize,
    ) -> Vec<&'static Builtin> {
        let all = lookup_operator(symbol).iter().copied().filter(|operator| operator.args.len() == count);
        let Some(schema) = schema.filter(|schema| *schema != "pg_catalog") else { return all.collect() };
        let is_in_schema = |extension: &str| self.is_extension_in(extension, schema);
        all.filter(|operator| extension_of(operator).is_some_and(is_in_schema)).collect()
    }

    /// Records that the text at `position` uses a built-in operator, and returns the operator.
    pub(super) fn annotate_operator(&self, operator: &'static Builtin, position: usize) -> &'static Builtin {
        self.annotate(|notes| {
            let extension = extension_of(operator);
            let recorded = notes.builtin_operators.entry(position).or_insert(extension);
            if *recorded != extension {
                *recorded = None;
            }
        });
        operator
    }

    /// Records an extension's operator at `position` if it accepts the type `left` without a cast.
    /// `right` is the position of its right operand.
    pub(super) fn annotate_uncast_operator(
        &self,
        operator: &Builtin,
        left: TypeKind,
        position: usize,
        right: usize,
    ) {
        if let Some(extension) = left.extension().filter(|_| operator.args[0] == left) {
            self.annotate(|notes| notes.uncast_operators.insert((position, right), extension));
        }
    }

    /// Records the extension, if any, whose operator the row comparison at `position` applies to
    /// the right field at `field`.
    pub(super) fn annotate_field_operator(
        &self,
        symbol: &str,
        operands: [TypeKind; 2],
        position: usize,
        field: usize,
    ) {
        if self.annotations.is_some()
            && let Ok(operator) = self.find_operator(None, symbol, &operands.map(Type::new), position)
            && let Some(extension) = extension_of(operator)
        {
            self.annotate(|notes| notes.field_operators.insert((position, field), extension));
        }
    }
}

/// Returns the name of the extension that provides an operator in PostgreSQL.
fn extension_of(operator: &Builtin) -> Option<&'static str> {
    // These take `text`, and their functions are not among those that the extension lists.
    if operator.name.contains("similarity_") {
        return Some("pg_trgm");
    }
    let by_type = operator.args.iter().find_map(|kind| kind.extension());
    by_type.or_else(|| Extension::of_function(operator.name).map(|extension| extension.name))
}
