//! From [`crate::ast`] to [`crate::plan::logical`]: names and types are resolved, conversions made
//! explicit, defaults filled in, subqueries in expressions turned into `Apply`.
//!
//! Errors carry PostgreSQL's states, words and positions.

mod aggregate;
mod alter;
mod attribute;
mod casts;
mod change;
mod coerce;
mod component;
mod constraint;
mod current;
mod defined_aggregate;
mod defined_operator;
mod document;
mod domain;
mod expr;
mod family;
mod from;
mod function;
mod index;
mod inherit;
mod like;
mod locking;
mod merge;
mod new_aggregate;
mod new_operator;
mod new_routine;
mod notes;
mod open;
mod output_domain;
mod part;
mod partition;
mod policy;
mod reference;
mod rights;
mod routine;
mod row_expression;
mod rule;
mod scope;
mod search;
mod select;
mod set;
mod shared;
mod sql_body;
mod subquery;
mod system_column;
mod target;
mod trigger;
mod user_type;
mod utility;
mod view;
mod window;
mod with;

pub use alter::{Retype, Retyped};
pub use domain::check_domain;
pub use expr::equality;
pub use index::MAX_PARTS;
pub use inherit::{is_same, not_partitioned};
pub use new_aggregate::warnings_of_aggregate;
pub use new_operator::{NewOperator, warnings_of_operator};
pub use new_routine::INVALID_DEFINITION;
pub use notes::{NotedColumn, NotedRelation, Notes};
pub use reference::Changes;
pub use rule::RULE_ROWS;
pub use select::figure_name;
pub use sql_body::BoundBody;
pub use system_column::check_column_name;
pub use utility::{Bound, check_identity_type};
pub use view::with_options;

use std::cell::RefCell;
use std::sync::Arc;

use crate::ast::{Locking, ObjectName, TypeName};
use crate::catalog::family::Family;
use crate::catalog::{CatalogReader, TableDesc, absent};
use crate::error::{Result, SqlError, SqlState};
use crate::expr::Scalar;
use crate::plan::logical::{Op, Plan};
use crate::plan::needs::Needs;
use crate::plan::physical::SortKey;
use crate::plan::{CurrentRow, Place, PlanSettings, PolicyCheck};
use crate::types::domain::array_over;
use crate::types::name::TYPES_BY_OID;
use crate::types::{Oid, Type, TypeKind, modifier, type_by_name};
use scope::{APPLIED, Applied, AppliedBy, Level};

/// How many relations, set operations and subqueries a statement may have: each may make the plan
/// deeper by a few operators, and what optimizes and compiles plans recurses.
const MAX_OPERATORS: usize = 200;

/// How deep a bound expression may be: what compiles and evaluates it recurses.
const MAX_SCALAR_DEPTH: usize = 600;

/// The state of binding one statement.
pub struct Binder<'a> {
    catalog: &'a dyn CatalogReader,
    settings: &'a PlanSettings,
    /// Types of parameters, as far as known.
    params: Vec<Option<Type>>,
    /// Where parameters of unknown type stand.
    param_positions: Vec<(usize, usize)>,
    /// Slots used by correlated subqueries.
    slots: usize,
    levels: Vec<Level>,
    /// Index of the first entry of `levels` that belongs to the FROM clause being bound.
    from_start: usize,
    /// A subquery is being bound only to find the outer levels that it uses.
    is_trial: bool,
    /// Tables of WITH in reach, innermost last.
    ctes: Vec<with::Visible>,
    /// Tables of WITH so far, which are numbered.
    cte_count: usize,
    /// Where recursive tables must not refer to themselves: the present place, if it is one.
    no_recursion: Option<&'static str>,
    /// The next WITH is that of the statement itself, which may change rows.
    is_outermost: bool,
    /// AS OF SYSTEM TIME.
    as_of: Option<Scalar>,
    locks_rows: bool,
    /// Relations, set operations and subqueries in expressions so far: what deepens the plan.
    operators: usize,
    /// Steps that call users' functions so far.
    calls: usize,
    /// Depth of the expression tree being built upwards by an operator chain.
    chain_depth: usize,
    /// How many set-returning functions the present query's expressions have called, and where the last one stands.
    sets: usize,
    last_set: usize,
    /// What is bound comes from the catalog.
    is_stored: bool,
    /// What is bound has values that are kept, which nothing runs routines for.
    computes: bool,
    /// It is the body of a function whose values are. These are the same for everybody, so names without a schema are those of
    /// what is built in there, whatever the search path of who happens to bind it.
    is_body: bool,
    /// It is to stand in the place of a function's call.
    is_inlined: bool,
    /// Conditions of domains and defaults of arguments that are being bound, one in another.
    restricting: usize,
    /// What is found out about places of the text, where that is wanted.
    notes: Option<RefCell<Notes>>,
    /// Views whose queries are being bound, outermost first: the text at hand is the last one's.
    within: Vec<Arc<TableDesc>>,
    /// How deep their texts are nested, together.
    view_depth: usize,
    /// All views that the statement uses, and tables whose policies it heeds.
    views: Vec<Arc<TableDesc>>,
    /// A materialized view without rows that is read.
    unpopulated: Option<String>,
    /// Locking clauses of the present FROM clause, which apply to what is below its views.
    locking: Vec<Locking>,
    /// What policies ask of rows that the statement writes.
    pub(crate) policy_checks: Vec<PolicyCheck<Plan>>,
    /// It depends on policies, and so on roles.
    heeds_roles: bool,
    /// The rights that the statement takes.
    pub needs: Needs,
    /// Tables that it reads or changes with all that inherit from them.
    families: Vec<Arc<Family>>,
    /// Of a cursor's query.
    pub places: Vec<Place>,
    /// Rows on which cursors stand.
    pub current: Vec<CurrentRow>,
    /// What is bound for rules.
    following: rule::Following,
}

impl<'a> Binder<'a> {
    /// Begins a statement.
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
            is_trial: false,
            ctes: Vec::new(),
            cte_count: 0,
            no_recursion: None,
            is_outermost: false,
            as_of: None,
            locks_rows: false,
            operators: 0,
            calls: 0,
            chain_depth: 0,
            sets: 0,
            last_set: 0,
            is_stored: false,
            computes: false,
            is_body: false,
            is_inlined: false,
            restricting: 0,
            notes: None,
            within: Vec::new(),
            view_depth: 0,
            views: Vec::new(),
            unpopulated: None,
            locking: Vec::new(),
            policy_checks: Vec::new(),
            heeds_roles: false,
            needs: Needs::default(),
            places: Vec::new(),
            current: Vec::new(),
            following: rule::Following::default(),
            families: Vec::new(),
        }
    }

    /// The views that the statement uses, and the tables whose policies it heeds.
    pub fn views(&mut self) -> Vec<Arc<TableDesc>> {
        std::mem::take(&mut self.views)
    }

    /// Tables that the statement reads or changes with all that inherit from them.
    pub fn families(&mut self) -> Vec<Arc<Family>> {
        std::mem::take(&mut self.families)
    }

    /// Fails where the statement reads what was never filled.
    pub fn check_populated(&self) -> Result<()> {
        let Some(name) = &self.unpopulated else { return Ok(()) };
        let message = format!("materialized view \"{name}\" has not been populated");
        Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
            .hint("Use the REFRESH MATERIALIZED VIEW command."))
    }

    /// The parameters' types, all determined.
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

    /// Whether there are parameters, given or found.
    pub fn has_parameters(&self) -> bool {
        !self.params.is_empty()
    }

    /// Slots, AS OF SYSTEM TIME, and whether rows are locked.
    pub fn finish(self) -> (usize, Option<Scalar>, bool) {
        (self.slots, self.as_of, self.locks_rows)
    }

    /// Resolves a type's name where a domain may stand: it is given beside the type below.
    pub(crate) fn resolve_domain(&self, name: &TypeName) -> Result<(Type, Option<Oid>)> {
        let found = self.domain_named(name);
        let Some((oid, domain)) = found.and_then(|oid| Some((oid, self.domain(oid)?))) else {
            return Ok((self.resolve_type(name)?, None));
        };
        self.check_schema_of_type(name)?;
        if !name.modifiers.is_empty() {
            let message = format!("type modifier is not allowed for type \"{}\"", name.name);
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(name.position));
        }
        let found = match (name.array, domain.base.kind.array()) {
            (false, _) => (domain.base, Some(oid)),
            (true, Some(kind)) => (Type { kind, ..domain.base }, Some(array_over(oid))),
            (true, None) => {
                return Err(SqlError::unsupported("an array of a domain over an array").at(name.position));
            }
        };
        self.note(|notes| notes.types.insert(name.position, found));
        Ok(found)
    }

    /// Resolves a type's name.
    pub(crate) fn resolve_type(&self, name: &TypeName) -> Result<Type> {
        if self.domain_named(name).is_some() {
            return Err(SqlError::unsupported("a domain here").at(name.position));
        }
        let unknown = || {
            let shown = match &name.schema {
                Some(schema) => format!("{schema}.{}", name.name),
                None => name.name.clone(),
            };
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("type \"{shown}\" does not exist"))
                .at(name.position)
        };
        if name.schema.as_deref().is_none_or(|schema| schema == "pg_catalog") {
            if serial_type(&name.name).is_some() {
                return Err(unknown());
            }
            if type_by_name(&name.name).is_none() && absent::is_type(&name.name) {
                return Err(SqlError::unsupported(format!("type {}", name.name)).at(name.position));
            }
        }
        self.check_schema_of_type(name)?;
        let kind = self.type_named(name.schema.as_deref(), &name.name).ok_or_else(unknown)?;
        let modifier = if name.modifiers.is_empty() {
            -1
        } else {
            modifier::parse(kind, &name.modifiers).map_err(|e| e.at(name.position))?
        };
        let kind = if name.array {
            kind.array().ok_or_else(|| {
                SqlError::unsupported(format!("an array of {}", self.shown(kind))).at(name.position)
            })?
        } else {
            kind
        };
        let ty = Type { kind, modifier };
        self.note(|notes| notes.types.insert(name.position, (ty, None)));
        Ok(ty)
    }

    fn check_schema_of_type(&self, name: &TypeName) -> Result<()> {
        let said = name.schema.as_deref();
        let schema = said.and_then(|said| self.catalog.schema_oid(said));
        schema.map_or(Ok(()), |schema| self.check_schema(said, schema, name.position))
    }

    fn domain_named(&self, name: &TypeName) -> Option<Oid> {
        let names = self.settings.text.names.as_ref()?;
        match name.schema.as_deref() {
            Some(TYPES_BY_OID) => name.name.parse().ok().filter(|oid| names.domain(*oid).is_some()),
            None if self.is_body || type_by_name(&name.name).is_some() => None,
            schema => names.domain_named(schema, &name.name),
        }
    }

    /// A type by name, a built-in one or a user's.
    fn type_named(&self, schema: Option<&str>, name: &str) -> Option<TypeKind> {
        if let Some(kind) = type_by_name(name)
            && (schema.is_none_or(|schema| schema == "pg_catalog") || kind.is_extension())
        {
            return Some(kind);
        }
        match schema {
            Some(TYPES_BY_OID) => self.settings.text.type_of(name.parse().ok()?),
            None if self.is_body => None,
            _ => self.settings.text.names.as_ref()?.type_named(schema, name),
        }
    }

    /// `relation "x" does not exist`.
    fn no_relation(&self, name: &ObjectName) -> SqlError {
        if absent::is_relation(name.schema.as_deref(), &name.name) {
            return SqlError::unsupported(format!("relation \"{name}\"")).at(name.position);
        }
        SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{name}\" does not exist"))
            .at(name.position)
    }

    /// Counts what makes the plan deeper.
    fn count_operator(&mut self, position: usize) -> Result<()> {
        self.operators += 1;
        if self.operators > MAX_OPERATORS {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The statement has too many tables, set operations or subqueries.")
                .at(position));
        }
        Ok(())
    }

    /// Refuses what would make a tree too deep to recurse over.
    fn depth_of_call(&mut self, position: usize) -> Result<()> {
        // Only chains build trees deeper than the text is nested; they count their links.
        if self.chain_depth > MAX_SCALAR_DEPTH {
            return Err(SqlError::new(SqlState::STATEMENT_TOO_COMPLEX, "stack depth limit exceeded")
                .hint("The expression has too many operators in a row.")
                .at(position));
        }
        Ok(())
    }

    /// The level whose expressions are being bound.
    fn level(&mut self) -> &mut Level {
        self.levels.last_mut().expect("an expression is bound within a level")
    }

    /// Puts subqueries of expressions below, and joins what set-returning functions return: each appends a column.
    /// Returns the plan and where the columns are.
    fn attach(&mut self, mut plan: Plan, applies: Vec<Applied>) -> Result<(Plan, Placed)> {
        let mut placed = Placed::default();
        let mut waiting = applies;
        while !waiting.is_empty() {
            // Sets whose arguments are at hand go on in step, one row of each beside the others. What reads them comes
            // after that. Before them come window functions, those of one order together.
            let (mut sets, mut windows, mut later) = (Vec::new(), Vec::new(), Vec::new());
            let mut unknown = Vec::new();
            for mut applied in waiting {
                let mut waits = false;
                for scalar in applied.scalars_mut() {
                    scalar.for_each_column(&mut |i| waits |= unknown.contains(&i));
                    placed.place(scalar);
                }
                let is_over_all = matches!(applied.by, AppliedBy::Set(_) | AppliedBy::Window { .. });
                if waits || is_over_all {
                    unknown.push(APPLIED + applied.number);
                }
                match applied.by {
                    _ if waits => later.push(applied),
                    AppliedBy::Set(_) => sets.push(applied),
                    AppliedBy::Window { .. } => windows.push(applied),
                    _ => {
                        placed.0.push((applied.number, plan.schema.len()));
                        plan = within_height(Binder::append(plan, applied))?;
                    }
                }
            }
            plan = attach_windows(plan, windows, &mut placed)?;
            if !sets.is_empty() {
                plan = self.attach_sets(plan, sets, &mut placed)?;
            }
            waiting = later;
        }
        Ok((plan, placed))
    }

    /// The plan with one more column.
    fn append(plan: Plan, applied: Applied) -> Plan {
        let mut schema = plan.schema.clone();
        schema.push(applied.column);
        let below: Vec<Type> = plan.schema.iter().map(|c| c.ty).collect();
        let input = Box::new(plan);
        let op = match applied.by {
            AppliedBy::Subquery { subplan, slots, kind } => {
                Op::Apply { input, subplan: Box::new(subplan), slots, kind }
            }
            AppliedBy::Conditional { subqueries, value } => Op::Conditional { input, subqueries, value },
            AppliedBy::Value(value) => {
                let columns = below.into_iter().enumerate();
                let columns = columns.map(|(index, ty)| Scalar::Column { index, ty });
                Op::Project { input, exprs: columns.chain([value]).collect() }
            }
            AppliedBy::Set(_) | AppliedBy::Window { .. } => unreachable!("they are attached together"),
        };
        Plan { op, schema }
    }
}

/// Adds the columns of window functions: those over the same partitions and order are one operator.
fn attach_windows(mut plan: Plan, mut windows: Vec<Applied>, placed: &mut Placed) -> Result<Plan> {
    while !windows.is_empty() {
        let (mut over, mut others) = (None::<window::Over>, Vec::new());
        let mut schema = plan.schema.clone();
        for Applied { number, column, by, before_grouping } in windows {
            let AppliedBy::Window { partition, order, call } = by else { unreachable!("it is a window") };
            let is_same = over.as_ref().is_none_or(|over| {
                let same = |(a, b): (&Scalar, &Scalar)| a.same(b) && !a.is_volatile();
                let directions = |(a, b): (&SortKey, &SortKey)| {
                    (a.descending, a.nulls_first) == (b.descending, b.nulls_first) && same((&a.expr, &b.expr))
                };
                (over.partition.len(), over.order.len()) == (partition.len(), order.len())
                    && over.partition.iter().zip(&partition).all(same)
                    && over.order.iter().zip(&order).all(directions)
            });
            if !is_same {
                let by = AppliedBy::Window { partition, order, call };
                others.push(Applied { number, column, by, before_grouping });
                continue;
            }
            placed.0.push((number, schema.len()));
            schema.push(column);
            over.get_or_insert(window::Over { partition, order, calls: Vec::new() }).calls.push(call);
        }
        plan = within_height(window::append(plan, over.expect("there was one at least"), schema))?;
        windows = others;
    }
    Ok(plan)
}

/// Fails with 54001 if a flat list of expressions has stacked up too many operators to recurse over.
fn within_height(plan: Plan) -> Result<Plan> {
    const MAX_HEIGHT: usize = 3 * MAX_OPERATORS;
    if crate::optimize::height(&plan) > MAX_HEIGHT {
        let hint = "The statement has too many windows, subqueries or set-returning functions.";
        return Err(crate::types::json::too_deep().hint(hint));
    }
    Ok(plan)
}

/// Where columns of [`scope::Applied`] are in the row: number and position.
#[derive(Default)]
struct Placed(Vec<(usize, usize)>);

impl Placed {
    /// Gives such columns their real positions; those not yet attached keep their virtual ones.
    fn place(&self, scalar: &mut Scalar) {
        if self.0.is_empty() {
            return;
        }
        scalar.map_columns(&mut |i| {
            let found = self.0.iter().find(|(number, _)| APPLIED + number == i);
            found.map_or(i, |(_, position)| *position)
        });
    }
}

/// The integer type of a serial pseudo-type.
pub fn serial_type(name: &str) -> Option<TypeKind> {
    match name {
        "serial" | "serial4" => Some(TypeKind::Int4),
        "bigserial" | "serial8" => Some(TypeKind::Int8),
        "smallserial" | "serial2" => Some(TypeKind::Int2),
        _ => None,
    }
}
