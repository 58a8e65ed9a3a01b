//! The binder: semantic analysis from [`cairn_sql_parser::ast`] to [`crate::plan::logical`].
//!
//! It resolves names and types, makes casts explicit, fills in defaults, expands views, rules and
//! row-level security policies, and turns subqueries in expressions into `Apply` operators. It
//! corresponds to PostgreSQL's parse analysis and rewriter.
//!
//! Errors use PostgreSQL's SQLSTATE codes, messages and positions.

mod annotations;
pub(crate) mod collation;
pub(crate) mod ddl;
mod dml;
mod domain;
mod expr;
mod policy;
mod privileges;
mod publication;
pub(crate) mod query;
mod scope;
mod statement;
mod stored_code;
mod view;

pub use annotations::{Annotations, ColumnAnnotation, RelationAnnotation};
pub use ddl::alter_column_type::{BoundTypeChanges, ColumnTypeChange};
pub use ddl::create_aggregate::aggregate_warnings;
pub use ddl::create_operator::{NewOperator, operator_warnings};
pub use ddl::create_routine::INVALID_DEFINITION;
pub use ddl::index::MAX_INDEX_COLUMNS;
pub use ddl::inherit::{is_same_expression, not_partitioned};
pub use ddl::sql_body::BoundBody;
pub use dml::foreign_key::TableChanges;
pub use dml::rule::RULE_ROWS;
pub use domain::check_domain;
pub use expr::equality_operator;
pub use expr::system_column::{SYSTEM_COLUMNS, check_column_name};
pub use query::figure_name;
pub use statement::{BoundStatement, check_identity_type};
pub use view::merge_view_options;

use std::cell::RefCell;
use std::sync::Arc;

use cairn_sql_catalog::inheritance_tree::InheritanceTree;
use cairn_sql_catalog::{CatalogReader, TableDesc, unsupported};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{LockingClause, ObjectName, TypeName};
use cairn_sql_types::error::{Result, SqlError, SqlState};
use cairn_sql_types::name::TYPES_BY_OID;
use cairn_sql_types::{Type, TypeKind, modifier, type_by_name};

use crate::plan::logical::{Op, Plan};
use crate::plan::physical::SortKey;
use crate::plan::privileges::RequiredPrivileges;
use crate::plan::{CurrentOf, PlanSettings, PolicyCheck, RowLocator};
use scope::{PENDING_BASE, PendingColumn, PendingSource, QueryLevel};

/// Maximum number of relations, set operations and subqueries in a statement. Each can deepen the
/// plan by a few operators, and the optimizer and the compiler recurse over the plan.
const MAX_OPERATORS: usize = 200;

/// Maximum depth of a bound expression. Compilation and evaluation recurse over it.
const MAX_SCALAR_DEPTH: usize = 600;

/// The state of binding one statement.
pub struct Binder<'a> {
    catalog: &'a dyn CatalogReader,
    settings: &'a PlanSettings,
    /// Parameter types. `None` if a type has not been inferred yet.
    params: Vec<Option<Type>>,
    /// Index and text position of each use of a parameter whose type was unknown.
    param_positions: Vec<(usize, usize)>,
    /// Number of slots allocated to pass outer values to correlated subqueries.
    slots: usize,
    levels: Vec<QueryLevel>,
    /// Index of the first entry of `levels` that belongs to the FROM clause being bound.
    from_start: usize,
    /// True while a subquery is bound only to find out which outer levels it references.
    is_dry_run: bool,
    /// CTEs in scope, innermost last.
    ctes: Vec<query::cte::CteEntry>,
    /// Number of CTEs bound so far. Used to assign CTE ids.
    cte_count: usize,
    /// Set while binding a construct in which a recursive CTE must not reference itself. Describes
    /// the construct for the error message.
    recursion_forbidden_in: Option<&'static str>,
    /// True if the next WITH clause is at the top level, where it may contain data-modifying
    /// statements.
    is_outermost: bool,
    /// The AS OF SYSTEM TIME expression.
    as_of: Option<Scalar>,
    locks_rows: bool,
    /// Number of relations, set operations and expression subqueries so far. See [`MAX_OPERATORS`].
    operator_count: usize,
    /// Number of plan steps so far that call user-defined functions.
    routine_call_count: usize,
    /// Depth of the expression tree being built upwards by an operator chain.
    chain_depth: usize,
    /// Number of set-returning function calls in the current query's expressions.
    srf_count: usize,
    /// Text position of the most recent set-returning function call.
    last_srf_position: usize,
    /// True while binding text that is stored in the catalog.
    is_stored: bool,
    /// True while binding an expression whose results are stored, such as an index expression.
    /// These are evaluated without running user-defined routines.
    is_persisted_expr: bool,
    /// True while binding the body of a function that such an expression calls. Its results must be
    /// the same in every session, so unqualified names resolve only to built-in objects, regardless
    /// of the search path.
    is_persisted_body: bool,
    /// True while binding a function body that is inlined at its call site.
    is_inlined: bool,
    /// Nesting depth of the domain constraints and argument defaults being bound.
    nesting_depth: usize,
    /// Resolved names and types by text position. `None` unless a caller collects them.
    annotations: Option<RefCell<Annotations>>,
    /// Views being expanded, outermost first. The text being bound belongs to the last one.
    view_stack: Vec<Arc<TableDesc>>,
    /// Sum of the syntactic nesting depths of the views in `view_stack`.
    view_depth: usize,
    /// Views that the statement uses, and tables whose row-level security policies apply to it.
    views: Vec<Arc<TableDesc>>,
    /// Name of an unpopulated materialized view that the statement reads.
    unpopulated: Option<String>,
    /// Locking clauses of the current FROM clause. They also apply to the tables under its views.
    locking: Vec<LockingClause>,
    /// Row-level security checks on the rows that the statement writes.
    pub(crate) policy_checks: Vec<PolicyCheck<Plan>>,
    /// True if the plan depends on row-level security policies, and therefore on the current role.
    depends_on_role: bool,
    /// Privileges that the statement requires.
    pub required_privileges: RequiredPrivileges,
    /// Inheritance trees that the statement reads or modifies.
    inheritance_trees: Vec<Arc<InheritanceTree>>,
    /// For a cursor's query: the output columns that identify the current row, for WHERE CURRENT
    /// OF.
    pub row_locators: Vec<RowLocator>,
    /// Current rows of the cursors that WHERE CURRENT OF can reference.
    pub cursor_rows: Vec<CurrentOf>,
    /// State of rule expansion.
    rule_state: dml::rule::RuleState,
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
            slots: 0,
            levels: Vec::new(),
            from_start: 0,
            is_dry_run: false,
            ctes: Vec::new(),
            cte_count: 0,
            recursion_forbidden_in: None,
            is_outermost: false,
            as_of: None,
            locks_rows: false,
            operator_count: 0,
            routine_call_count: 0,
            chain_depth: 0,
            srf_count: 0,
            last_srf_position: 0,
            is_stored: false,
            is_persisted_expr: false,
            is_persisted_body: false,
            is_inlined: false,
            nesting_depth: 0,
            annotations: None,
            view_stack: Vec::new(),
            view_depth: 0,
            views: Vec::new(),
            unpopulated: None,
            locking: Vec::new(),
            policy_checks: Vec::new(),
            depends_on_role: false,
            required_privileges: RequiredPrivileges::default(),
            row_locators: Vec::new(),
            cursor_rows: Vec::new(),
            rule_state: dml::rule::RuleState::default(),
            inheritance_trees: Vec::new(),
        }
    }

    /// Takes the views that the statement uses and the tables whose policies apply to it.
    pub fn take_views(&mut self) -> Vec<Arc<TableDesc>> {
        std::mem::take(&mut self.views)
    }

    /// Takes the inheritance trees that the statement reads or modifies.
    pub fn take_inheritance_trees(&mut self) -> Vec<Arc<InheritanceTree>> {
        std::mem::take(&mut self.inheritance_trees)
    }

    /// Fails if the statement reads a materialized view that has not been populated.
    pub fn check_populated(&self) -> Result<()> {
        let Some(name) = &self.unpopulated else { return Ok(()) };
        let message = format!("materialized view \"{name}\" has not been populated");
        Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
            .hint("Use the REFRESH MATERIALIZED VIEW command."))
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

    /// Returns the number of slots, the AS OF SYSTEM TIME expression, and whether the statement
    /// locks rows.
    pub fn finish(self) -> (usize, Option<Scalar>, bool) {
        (self.slots, self.as_of, self.locks_rows)
    }

    /// Resolves a type name. A domain has the modifier and collation of its definition.
    pub(crate) fn resolve_type(&self, name: &TypeName) -> Result<Type> {
        let found = self.lookup_type(name.schema.as_deref(), &name.name);
        let is_domain = found.is_some_and(|ty| ty.domain().is_some());
        let unknown = || {
            let shown = match &name.schema {
                Some(schema) => format!("{schema}.{}", name.name),
                None => name.name.clone(),
            };
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{shown}\" does not exist"))
                .at(name.position)
        };
        if !is_domain && name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog") {
            if serial_type(&name.name).is_some() {
                return Err(unknown());
            }
            if type_by_name(&name.name).is_none() && unsupported::is_type(&name.name) {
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
        self.annotate(|notes| notes.types.insert(name.position, ty));
        Ok(ty)
    }

    /// Returns whether a user-defined type of the same name takes precedence over a built-in one.
    /// Names such as `vector` are free in PostgreSQL. Stored text has user-defined types by OID.
    fn can_shadow(&self, kind: TypeKind) -> bool {
        kind.is_extension() && !self.is_stored && !self.is_persisted_body
    }

    /// Looks up a built-in or user-defined type by name.
    fn lookup_type(&self, schema: Option<&str>, name: &str) -> Option<Type> {
        if let Some(kind) = type_by_name(name)
            && (schema.is_none_or(|schema| schema == "pg_catalog") || kind.is_extension())
        {
            let names = self.settings.text.names.as_ref().filter(|_| self.can_shadow(kind));
            return names.and_then(|names| names.type_by_name(schema, name)).or(Some(kind.into()));
        }
        match schema {
            Some(TYPES_BY_OID) => self.settings.text.type_of(name.parse().ok()?),
            None if self.is_persisted_body => None,
            _ => self.settings.text.names.as_ref()?.type_by_name(schema, name),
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
    fn count_operator(&mut self, position: usize) -> Result<()> {
        self.operator_count += 1;
        if self.operator_count > MAX_OPERATORS {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The statement has too many tables, set operations or subqueries.")
                .at(position));
        }
        Ok(())
    }

    /// Fails with 54001 if the expression being built is too deep to recurse over.
    fn check_chain_depth(&mut self, position: usize) -> Result<()> {
        // Only operator chains build trees that are deeper than the syntactic nesting, which the
        // parser limits. Chains count their operators in `chain_depth`.
        if self.chain_depth > MAX_SCALAR_DEPTH {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The expression has too many operators in a row.")
                .at(position));
        }
        Ok(())
    }

    /// Returns the innermost query level.
    fn level(&mut self) -> &mut QueryLevel {
        self.levels.last_mut().expect("an expression is bound within a level")
    }

    /// Adds operators on top of `plan` that compute the pending columns: subqueries, window
    /// functions and set-returning functions. Each appends one column. Returns the new plan and the
    /// positions of these columns.
    fn attach_pending(
        &mut self,
        mut plan: Plan,
        pending_columns: Vec<PendingColumn>,
    ) -> Result<(Plan, AttachedColumns)> {
        let mut attached = AttachedColumns::default();
        let mut waiting = pending_columns;
        while !waiting.is_empty() {
            // Each round attaches the columns whose inputs are available. Window functions come
            // first, grouped by window. Set-returning functions follow and run in lockstep. A
            // column that reads one of their results waits for a later round.
            let (mut sets, mut windows, mut later) = (Vec::new(), Vec::new(), Vec::new());
            let mut unknown = Vec::new();
            for mut pending in waiting {
                let mut waits = false;
                for scalar in pending.scalars_mut() {
                    scalar.for_each_column(&mut |i| waits |= unknown.contains(&i));
                    attached.resolve(scalar);
                }
                let is_batched =
                    matches!(pending.source, PendingSource::SetFunction(_) | PendingSource::Window { .. });
                if waits || is_batched {
                    unknown.push(PENDING_BASE + pending.number);
                }
                match pending.source {
                    _ if waits => later.push(pending),
                    PendingSource::SetFunction(_) => sets.push(pending),
                    PendingSource::Window { .. } => windows.push(pending),
                    _ => {
                        attached.0.push((pending.number, plan.schema.len()));
                        plan = check_plan_height(Binder::append_column(plan, pending))?;
                    }
                }
            }
            plan = attach_windows(plan, windows, &mut attached)?;
            if !sets.is_empty() {
                plan = self.attach_srfs(plan, sets, &mut attached)?;
            }
            waiting = later;
        }
        Ok((plan, attached))
    }

    /// Adds the operator that computes one pending column.
    fn append_column(plan: Plan, pending: PendingColumn) -> Plan {
        let mut schema = plan.schema.clone();
        schema.push(pending.column);
        let below: Vec<Type> = plan.schema.iter().map(|c| c.ty).collect();
        let input = Box::new(plan);
        let op = match pending.source {
            PendingSource::Subquery { subplan, slots, kind } => {
                Op::Apply { input, subplan: Box::new(subplan), slots, kind }
            }
            PendingSource::Conditional { subqueries, value } => Op::Conditional { input, subqueries, value },
            PendingSource::Value(value) => {
                let columns = below.into_iter().enumerate();
                let columns = columns.map(|(index, ty)| Scalar::Column { index, ty });
                Op::Project { input, exprs: columns.chain([value]).collect() }
            }
            PendingSource::SetFunction(_) | PendingSource::Window { .. } => {
                unreachable!("set-returning and window functions are attached in groups")
            }
        };
        Plan { op, schema }
    }
}

/// Appends the columns of window functions. Calls with the same partitioning and ordering share one
/// operator.
fn attach_windows(
    mut plan: Plan,
    mut windows: Vec<PendingColumn>,
    attached: &mut AttachedColumns,
) -> Result<Plan> {
    while !windows.is_empty() {
        let (mut over, mut others) = (None::<query::window::WindowGroup>, Vec::new());
        let mut schema = plan.schema.clone();
        for PendingColumn { number, column, source, before_grouping } in windows {
            let PendingSource::Window { partition, order, call } = source else {
                unreachable!("expected a window function")
            };
            let is_same = over.as_ref().is_none_or(|over| {
                let same = |(a, b): (&Scalar, &Scalar)| a.is_same(b) && !a.is_volatile();
                let directions = |(a, b): (&SortKey, &SortKey)| {
                    (a.descending, a.nulls_first) == (b.descending, b.nulls_first) && same((&a.expr, &b.expr))
                };
                (over.partition.len(), over.order.len()) == (partition.len(), order.len())
                    && over.partition.iter().zip(&partition).all(same)
                    && over.order.iter().zip(&order).all(directions)
            });
            if !is_same {
                let source = PendingSource::Window { partition, order, call };
                others.push(PendingColumn { number, column, source, before_grouping });
                continue;
            }
            attached.0.push((number, schema.len()));
            schema.push(column);
            over.get_or_insert(query::window::WindowGroup { partition, order, calls: Vec::new() })
                .calls
                .push(call);
        }
        plan = check_plan_height(query::window::add_window_operator(
            plan,
            over.expect("the list of windows is not empty"),
            schema,
        ))?;
        windows = others;
    }
    Ok(plan)
}

/// Fails with 54001 if a flat list of expressions has stacked up too many operators to recurse
/// over.
fn check_plan_height(plan: Plan) -> Result<Plan> {
    const MAX_HEIGHT: usize = 3 * MAX_OPERATORS;
    if crate::optimize::height(&plan) > MAX_HEIGHT {
        let hint = "The statement has too many windows, subqueries or set-returning functions.";
        return Err(cairn_sql_types::json::too_deep().hint(hint));
    }
    Ok(plan)
}

/// Positions of the attached pending columns, as pairs of [`scope::PendingColumn`] number and
/// position in the row.
#[derive(Default)]
pub(crate) struct AttachedColumns(Vec<(usize, usize)>);

impl AttachedColumns {
    /// Replaces the virtual positions of attached columns in `scalar` with real ones. Columns that
    /// are not attached yet keep their virtual positions.
    fn resolve(&self, scalar: &mut Scalar) {
        if self.0.is_empty() {
            return;
        }
        scalar.map_columns(&mut |i| {
            let found = self.0.iter().find(|(number, _)| PENDING_BASE + number == i);
            found.map_or(i, |(_, position)| *position)
        });
    }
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
