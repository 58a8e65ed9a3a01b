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
use cairn_sql_types::{Datum, Oid, StoredDefinition, Type, TypeKind};

use crate::tree::{Definition, remap_columns};
use crate::{ColumnDesc, FIRST_USER_OID, TableDesc};

/// An expression over the columns of one row.
#[derive(Clone, Debug)]
pub struct RowExpression {
    /// The stored tree.
    pub text: StoredDefinition,
    /// The result type.
    pub ty: Type,
    /// Attribute numbers of the columns that it uses.
    pub columns: Vec<i16>,
    /// Its functions, and the routines, types and text search configurations that their bodies used
    /// when it was defined. Empty for a generation expression, which is never computed again for an
    /// old row.
    pub body_objects: Arc<[Oid]>,
    /// Hashes of what the results of those bodies depended on. Not stored, and cleared when the
    /// table is published: from then on, other sessions see the key and cannot alter its meaning.
    pub body_facts: Arc<[u64]>,
    /// True for the expression of a virtual generated column. Readers evaluate it, and rows hold
    /// NULL in that column.
    pub is_virtual: bool,
    /// The bound expression. It also refers to columns by attribute number.
    bound: Arc<OnceLock<Scalar>>,
}

impl PartialEq for RowExpression {
    fn eq(&self, other: &RowExpression) -> bool {
        let is_same = match (self.bound.get(), other.bound.get()) {
            (Some(bound), Some(other)) => bound.is_same(other),
            _ => Definition::is_same(&self.text, &other.text),
        };
        is_same && self.ty == other.ty && self.is_virtual == other.is_virtual
    }
}

impl RowExpression {
    /// Creates an unbound expression.
    pub fn new(text: StoredDefinition, ty: Type, columns: Vec<i16>) -> RowExpression {
        RowExpression {
            text,
            ty,
            columns,
            body_objects: Arc::default(),
            body_facts: Arc::default(),
            is_virtual: false,
            bound: Arc::default(),
        }
    }

    pub fn is_bound(&self) -> bool {
        self.bound.get().is_some()
    }

    /// Returns the OIDs of all objects that its values depend on.
    pub fn objects(&self) -> impl Iterator<Item = Oid> {
        let named = crate::tree::objects_in(&self.text).into_iter().map(|named| named.object);
        named.chain(self.body_objects.iter().copied())
    }

    /// Stores the bound form. `scalar` refers to `columns` by position.
    pub fn bind(&self, columns: &[ColumnDesc], mut scalar: Scalar) {
        scalar.map_columns(&mut |position| columns[position].attnum as usize);
        // If another session bound it first, its result is equivalent.
        let _ = self.bound.set(scalar);
    }

    /// Returns the bound expression with columns identified by their position in `table`. Returns
    /// `None` if it is not bound yet or a column is missing.
    pub fn to_scalar(&self, table: &TableDesc) -> Option<Scalar> {
        let mut scalar = self.bound.get()?.clone();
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
        RowExpression {
            body_objects: self.body_objects.clone(),
            body_facts: self.body_facts.clone(),
            is_virtual: self.is_virtual,
            ..RowExpression::new(text, self.ty, columns.collect())
        }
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

/// Returns the user-defined `regconfig` constants in an expression.
pub fn configurations_in(scalar: &Scalar) -> Vec<Oid> {
    let mut ids = Vec::new();
    scalar.any(&mut |part| {
        if let Scalar::Const { value: Datum::Oid(id @ FIRST_USER_OID..), ty } = part
            && ty.kind == TypeKind::Regconfig
        {
            ids.push(*id);
        }
        false
    });
    ids
}
