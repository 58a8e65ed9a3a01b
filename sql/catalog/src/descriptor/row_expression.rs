//! Expressions stored in a table descriptor: index and partition key expressions, partial index
//! predicates and generation expressions.
//!
//! They are stored as query trees ([`crate::tree`]). The planner lowers each once, before it or the
//! executor needs it (`Binder::bind_table_expressions`). All versions of the descriptor share the
//! result.

use std::sync::{Arc, OnceLock};

use cairn_sql_expr::Scalar;
use cairn_sql_expr::deparse::deparse_typed;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::regconfig::Configuration;
use cairn_sql_types::{Datum, Oid, Type, TypeKind};

use crate::tree::{Definition, remap_columns};
use crate::{Catalog, ColumnDesc, FIRST_USER_OID, TableDesc};

/// An expression over the columns of one row.
#[derive(Clone, Debug)]
pub struct RowExpression {
    /// The stored tree.
    pub text: String,
    /// The result type.
    pub ty: Type,
    /// Attribute numbers of the columns that it uses.
    pub columns: Vec<i16>,
    /// The result of [`configurations_in`] when the expression was defined. It is stored because
    /// the body of a function names configurations by name, and may no longer bind. `None` for a
    /// generation expression, and in a descriptor that an earlier version wrote.
    pub recorded_configurations: Option<Arc<[Oid]>>,
    /// The bound expression. It also refers to columns by attribute number.
    bound: Arc<OnceLock<Scalar>>,
    /// Used until `bound` is set. See [`RowExpression::bind_provisionally`].
    provisional: Arc<OnceLock<Scalar>>,
    /// Set before `bound`.
    search_configurations: Arc<OnceLock<Vec<(Oid, Configuration)>>>,
}

impl PartialEq for RowExpression {
    fn eq(&self, other: &RowExpression) -> bool {
        let is_same = match (self.bound.get(), other.bound.get()) {
            (Some(bound), Some(other)) => bound.is_same(other),
            _ => Definition::is_same(&self.text, &other.text),
        };
        is_same && self.ty == other.ty
    }
}

impl RowExpression {
    /// Creates an unbound expression.
    pub fn new(text: String, ty: Type, columns: Vec<i16>) -> RowExpression {
        RowExpression {
            text,
            ty,
            columns,
            recorded_configurations: None,
            bound: Arc::default(),
            provisional: Arc::default(),
            search_configurations: Arc::default(),
        }
    }

    pub fn is_bound(&self) -> bool {
        self.bound.get().is_some()
    }

    /// Returns the user-defined text search configurations that the expression names, as they were
    /// when it was bound. Index entries are computed with these, without a catalog.
    pub fn search_configurations(&self) -> &[(Oid, Configuration)] {
        self.search_configurations.get().map_or(&[], Vec::as_slice)
    }

    /// Stores the bound form. `scalar` refers to `columns` by position.
    pub fn bind(&self, columns: &[ColumnDesc], mut scalar: Scalar, catalog: Option<&Catalog>) {
        let ids = configurations_in(&scalar);
        let configurations = ids.into_iter().filter_map(|id| Some((id, catalog?.search_configuration(id)?)));
        let _ = self.search_configurations.set(configurations.collect());
        scalar.map_columns(&mut |position| columns[position].attnum as usize);
        // If another session bound it first, its result is equivalent.
        let _ = self.bound.set(scalar);
    }

    /// Stores a form in which the body of a function has failed to bind, so that the table stays
    /// readable. The expression still counts as unbound, and the next statement tries again.
    pub fn bind_provisionally(&self, columns: &[ColumnDesc], mut scalar: Scalar) {
        scalar.map_columns(&mut |position| columns[position].attnum as usize);
        let _ = self.provisional.set(scalar);
    }

    /// Returns the bound expression with columns identified by their position in `table`. Returns
    /// `None` if it is not bound yet or a column is missing.
    pub fn to_scalar(&self, table: &TableDesc) -> Option<Scalar> {
        let mut scalar = self.bound.get().or_else(|| self.provisional.get())?.clone();
        let mut all_found = true;
        scalar.map_columns(&mut |attnum| {
            let position = table.position_of(attnum as i16);
            all_found &= position.is_some();
            position.unwrap_or(0)
        });
        all_found.then_some(scalar)
    }

    /// Returns an unbound copy with its attribute numbers mapped by `number`. Unmapped numbers are
    /// unchanged.
    pub fn remap(&self, number: &dyn Fn(i16) -> Option<i16>) -> RowExpression {
        let text = remap_columns(&self.text, number);
        let columns = self.columns.iter().map(|attnum| number(*attnum).unwrap_or(*attnum));
        let recorded_configurations = self.recorded_configurations.clone();
        RowExpression { recorded_configurations, ..RowExpression::new(text, self.ty, columns.collect()) }
    }

    /// Deparses the expression for messages and EXPLAIN.
    pub fn deparse(&self, table: &TableDesc) -> String {
        let name = |position: usize, ty: Type| {
            let column = &table.columns[position];
            let name = quote_identifier(&column.name);
            if ty.kind == column.ty.kind { name } else { format!("({name})::{}", Type::new(ty.kind)) }
        };
        self.to_scalar(table).map_or_else(|| "expression".to_owned(), |value| deparse_typed(&value, &name))
    }
}

/// Returns the user-defined `regconfig` constants in an expression and the functions that it calls,
/// in order of appearance.
pub fn configurations_in(scalar: &Scalar) -> Vec<Oid> {
    let mut ids = Vec::new();
    find_configurations(scalar, &mut ids);
    ids
}

fn find_configurations(scalar: &Scalar, ids: &mut Vec<Oid>) {
    scalar.any(&mut |part| {
        match part {
            Scalar::Const { value: Datum::Oid(id @ FIRST_USER_OID..), ty }
                if ty.kind == TypeKind::Regconfig =>
            {
                ids.push(*id)
            }
            Scalar::Routine { called, .. } => {
                let inner = called.body.iter().flat_map(|body| body.expressions().values());
                inner.for_each(|inner| find_configurations(inner, ids));
            }
            _ => {}
        }
        false
    });
}

/// Replaces each `"$n"` in the SQL text of an old catalog by `column(n)`, unless that is `None`.
pub(crate) fn replace_columns(text: &str, column: impl Fn(i16) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // Skip string literals, which may contain anything. Only quoted identifiers can be column
    // references.
    while let Some(start) = rest.find(['\'', '"']) {
        let quote = &rest[start..=start];
        let Some(len) = rest[start + 1..].find(quote) else { break };
        let (before, quoted) = (&rest[..start], &rest[start + 1..start + 1 + len]);
        out.push_str(before);
        let number = quoted.strip_prefix('$').filter(|_| quote == "\"");
        match number.and_then(|number| column(number.parse().ok()?)) {
            Some(column) => out += &column,
            None => out.extend([quote, quoted, quote]),
        }
        rest = &rest[start + 2 + len..];
    }
    out + rest
}
