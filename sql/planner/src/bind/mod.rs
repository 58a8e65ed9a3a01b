//! The binder: resolves the names and types of a statement, and builds its query tree
//! ([`cairn_sql_catalog::tree`]). It corresponds to PostgreSQL's parse analysis.
//!
//! It makes casts explicit and checks the rules of SQL, but it neither looks inside views nor
//! evaluates anything. [`crate::rewrite`] and [`crate::lower`] follow it. It also binds the
//! definitions in utility statements, for which it asks the planner whether an expression is valid.
//!
//! Errors use PostgreSQL's SQLSTATE codes, messages and positions.

pub(crate) mod collation;
pub(crate) mod ddl;
mod definition;
pub(crate) mod dml;
mod domain;
pub(crate) mod expr;
mod privileges;
mod publication;
pub(crate) mod query;
mod scope;
mod statement;
mod view;

use std::sync::Arc;

use cairn_sql_catalog::tree::{Expr, Id, NEW_ROW, NO_POSITION};
use cairn_sql_catalog::{CatalogReader, unsupported};
use cairn_sql_parser::ast::{ObjectName, TypeName};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::name::TYPES_BY_OID;
use cairn_sql_types::{Oid, Result, StoredCode, Type, TypeKind, modifier, type_by_name};

use self::scope::QueryLevel;
use crate::lower::Planner;
use crate::plan::PlanSettings;
use crate::plan::privileges::RequiredPrivileges;
use crate::plan::variables::Variables;

pub use ddl::alter_column_type::{BoundTypeChanges, ColumnTypeChange};
pub use ddl::create_aggregate::aggregate_warnings;
pub use ddl::create_operator::{NewOperator, operator_warnings};
pub use ddl::create_routine::INVALID_DEFINITION;
pub use ddl::index::MAX_INDEX_COLUMNS;
pub use ddl::inherit::{different_generation_kind, not_partitioned};
pub use domain::domain_constraint_name;
pub use expr::equality_operator;
pub use expr::system_column::{SYSTEM_COLUMNS, check_column_name};
pub use query::figure_name;
pub use statement::{BoundStatement, check_identity_type};
pub use view::merge_view_options;

/// Maximum number of relations, set operations and subqueries in a statement. Each can deepen the
/// plan by a few operators, and the optimizer and the compiler recurse over the plan. Rows of
/// VALUES are planned side by side, so only the largest counts.
pub(crate) const MAX_OPERATORS: usize = 200;

/// Maximum depth of a bound expression. Compilation and evaluation recurse over it.
const MAX_SCALAR_DEPTH: usize = 600;

/// The state of binding one statement.
pub struct Binder<'a> {
    pub(crate) catalog: &'a dyn CatalogReader,
    pub(crate) settings: &'a PlanSettings,
    /// Parameter types. `None` if a type has not been inferred yet.
    params: Vec<Option<Type>>,
    /// Index and text position of each use of a parameter whose type was unknown.
    param_positions: Vec<(usize, usize)>,
    levels: Vec<QueryLevel>,
    /// Index of the first entry of `levels` that belongs to the FROM clause being bound.
    from_start: usize,
    /// The next free id in the current scope.
    next_id: Id,
    /// An id above all that the tree uses.
    pub(crate) id_limit: Id,
    /// CTEs in scope, innermost last.
    ctes: Vec<query::cte::CteEntry>,
    /// Set while binding a construct in which a recursive CTE must not reference itself. Describes
    /// the construct for the error message.
    recursion_forbidden_in: Option<&'static str>,
    /// True if the next WITH clause is at the top level, where it may contain data-modifying
    /// statements.
    is_outermost: bool,
    /// The AS OF SYSTEM TIME expression.
    pub(crate) as_of: Option<Expr>,
    /// Number of relations, set operations and expression subqueries so far. See [`MAX_OPERATORS`].
    pub(crate) operator_count: usize,
    /// Number of nodes that constructs such as BETWEEN have copied.
    copied_nodes: usize,
    /// Number of subqueries so far that assign several columns.
    assigned_rows: u32,
    /// Depth of the expression tree being built upwards by an operator chain.
    chain_depth: usize,
    /// Number of set-returning function calls in the current query's expressions.
    srf_count: usize,
    /// Text position of the most recent set-returning function call.
    last_srf_position: usize,
    /// True if the tree will be stored.
    is_definition: bool,
    /// True if the text may call internal functions.
    allows_internal: bool,

    /// The privileges that the statement requires. The binder adds those on schemas.
    pub required_privileges: RequiredPrivileges,
}

impl<'a> Binder<'a> {
    /// Creates a binder for one statement.
    pub fn new(
        catalog: &'a dyn CatalogReader,
        settings: &'a PlanSettings,
        params: &[Option<Type>],
    ) -> Binder<'a> {
        Binder {
            catalog,
            settings,
            params: params.to_vec(),
            param_positions: Vec::new(),
            levels: Vec::new(),
            from_start: 0,
            next_id: NEW_ROW + 1,
            id_limit: NEW_ROW + 1,
            ctes: Vec::new(),
            recursion_forbidden_in: None,
            is_outermost: false,
            as_of: None,
            operator_count: 0,
            copied_nodes: 0,
            assigned_rows: 0,
            chain_depth: 0,
            srf_count: 0,
            last_srf_position: 0,
            is_definition: false,
            allows_internal: false,

            required_privileges: RequiredPrivileges::default(),
        }
    }

    /// Creates a planner for trees that this binder has built or loaded.
    pub fn planner(&self) -> Planner<'a> {
        Planner::new(Binder::new(self.catalog, self.settings, &[]))
    }

    /// Runs `lower` with a new planner, and requires the privileges that it collects.
    pub fn with_planner<T>(&mut self, lower: impl FnOnce(&mut Planner<'a>) -> Result<T>) -> Result<T> {
        let mut planner = self.planner();
        let lowered = lower(&mut planner);
        self.required_privileges.extend(planner.binder.required_privileges);
        lowered
    }

    /// Returns the parameter types. Fails if one of them could not be inferred.
    pub fn finish_parameters(&self) -> Result<Vec<Type>> {
        self.params
            .iter()
            .enumerate()
            .map(|(i, ty)| match ty {
                Some(ty) if ty.kind != TypeKind::Unknown => Ok(*ty),
                _ => {
                    let error = SqlError::new(
                        SqlState::INDETERMINATE_DATATYPE,
                        format!("could not determine data type of parameter ${}", i + 1),
                    );
                    Err(match self.param_positions.iter().find(|(index, _)| *index == i) {
                        Some((_, position)) => error.at(*position),
                        None => error,
                    })
                }
            })
            .collect()
    }

    /// Returns true if the statement has declared or inferred parameters.
    pub fn has_parameters(&self) -> bool {
        !self.params.is_empty()
    }

    /// Resolves a type name. A domain has the modifier and collation of its definition.
    pub fn resolve_type(&self, name: &TypeName) -> Result<Type> {
        let found = self.lookup_type(name.schema.as_deref(), &name.name);
        let is_domain = found.is_some_and(|ty| ty.domain().is_some());
        let unknown = || {
            let shown = match &name.schema {
                Some(schema) => format!("{schema}.{}", name.name),
                None => name.name.clone(),
            };
            let brackets = if name.array { "[]" } else { "" };
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{shown}{brackets}\" does not exist"))
                .at(name.position)
        };
        if !is_domain && name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog") {
            if serial_type(&name.name).is_some() {
                return Err(unknown());
            }
            let is_spatial = matches!(name.name.as_str(), "geometry_dump" | "raster" | "valid_detail");
            if is_spatial && found.is_none() && self.has_extension("postgis")
                || type_by_name(&name.name).is_none() && unsupported::is_type(&name.name)
            {
                return Err(SqlError::unsupported(format!("type {}", name.name)).at(name.position));
            }
        }
        self.check_qualifier(name.schema.as_deref(), &name.name, name.position)?;
        let mut ty = found.ok_or_else(unknown)?;
        if !name.modifiers.is_empty() {
            if is_domain {
                let message = format!("type modifier is not allowed for type \"{}\"", name.name);
                return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(name.position));
            }
            ty.modifier = modifier::parse(ty.kind, &name.modifiers).map_err(|e| e.at(name.position))?;
        }
        if name.array {
            ty = ty.array().ok_or_else(|| {
                let element =
                    if is_domain { "a domain over an array".into() } else { self.format_type(ty.kind) };
                SqlError::unsupported(format!("an array of {element}")).at(name.position)
            })?;
        }

        Ok(ty)
    }

    /// Looks up a built-in or user-defined type by name.
    fn lookup_type(&self, schema: Option<&str>, name: &str) -> Option<Type> {
        if let Some(kind) = type_by_name(name)
            && (schema.is_none_or(|schema| schema == "pg_catalog") || kind.is_extension())
            && (!kind.is_spatial() || self.has_extension("postgis"))
        {
            // Names such as `vector` are free in PostgreSQL, so a user-defined type has precedence.
            let names = self.settings.text.names.as_ref().filter(|_| kind.is_extension());
            return names.and_then(|names| names.type_by_name(schema, name)).or(Some(kind.into()));
        }
        match schema {
            Some(TYPES_BY_OID) => self.settings.text.type_of(name.parse().ok()?),
            _ => {
                let names = self.settings.text.names.as_ref()?;
                // An array type is named after its element type, with a `_` prefix.
                let array = || names.type_by_name(schema, name.strip_prefix('_')?)?.array();
                names.type_by_name(schema, name).or_else(array)
            }
        }
    }

    /// Builds the error `relation "x" does not exist`.
    fn undefined_relation(&self, name: &ObjectName) -> SqlError {
        if unsupported::is_relation(name.schema.as_deref(), &name.name) {
            return SqlError::unsupported(format!("relation \"{name}\"")).at(name.position);
        }
        SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
            .at(name.position)
    }

    /// Counts one relation, set operation or subquery against [`MAX_OPERATORS`].
    pub(crate) fn count_operator(&mut self, position: usize) -> Result<()> {
        self.operator_count += 1;
        if self.operator_count > MAX_OPERATORS {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The statement has too many tables, set operations or subqueries.")
                .at_position(position));
        }
        Ok(())
    }

    /// Returns the innermost query level.
    fn level(&mut self) -> &mut QueryLevel {
        self.levels.last_mut().expect("an expression is bound within a level")
    }

    /// Returns a new id, which stays in use until [`Binder::with_ids`] returns.
    fn new_id(&mut self) -> Id {
        self.next_id += 1;
        self.id_limit = self.id_limit.max(self.next_id);
        self.next_id - 1
    }

    /// Runs `bind` for a query or statement, and then frees the ids and CTEs that it has declared.
    fn with_ids<T>(&mut self, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let (next_id, ctes) = (self.next_id, self.ctes.len());
        let bound = bind(self);
        self.next_id = next_id;
        self.ctes.truncate(ctes);
        bound
    }

    /// Runs `bind` in a new level.
    fn in_level<T>(&mut self, level: QueryLevel, bind: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.levels.push(level);
        let bound = bind(self);
        self.levels.pop();
        bound
    }

    /// Returns the variables of the enclosing routine.
    pub(crate) fn variables(&self) -> Option<&'a Arc<Variables>> {
        self.settings.variables.as_ref()
    }

    /// Fails with 42501 if the session must not run code from the definition of `object`. A job
    /// must not run one role's code with the privileges of another.
    pub(crate) fn check_code_of(&self, object: Oid) -> Result<()> {
        self.settings.text.check_code(StoredCode::Definition(object))
    }
}

/// Sets the position of an error, unless it is [`NO_POSITION`].
pub(crate) trait AtPosition {
    fn at_position(self, position: usize) -> SqlError;
}

impl AtPosition for SqlError {
    fn at_position(self, position: usize) -> SqlError {
        if position == NO_POSITION { self } else { self.at(position) }
    }
}

/// Removes an error's position, for errors that refer to a text other than the client's statement.
pub(crate) fn without_position(mut error: SqlError) -> SqlError {
    error.fields_mut().position = None;
    error
}

/// Returns the integer type behind a serial pseudo-type, or `None` for any other name.
pub fn serial_type(name: &str) -> Option<TypeKind> {
    match name {
        "serial" | "serial4" => Some(TypeKind::Int4),
        "bigserial" | "serial8" => Some(TypeKind::Int8),
        "smallserial" | "serial2" => Some(TypeKind::Int2),
        _ => None,
    }
}
