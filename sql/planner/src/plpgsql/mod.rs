//! The PL/pgSQL compiler: translates a routine body into steps, which `session/routine` executes.
//!
//! Blocks, loops and conditionals become jumps in a flat list of [`Step`]s, so execution needs no
//! recursion or allocation. Variables are numbered slots. SQL expressions and statements stay as
//! text ([`Fragment`]) until they first run; their variables then become parameters. A SQL function
//! compiles to a short list of the same steps.

mod check;
mod conditions;
mod declare;
mod loops;
mod parse;

mod raise;
mod reader;
pub mod sql;
mod trigger_rows;

use std::sync::Arc;

use cairn_sql_catalog::descriptor::routine::{ArgDesc, CalledRoutine, Language};
use cairn_sql_catalog::{RoutineDefinition, TableDesc};
use cairn_sql_expr::ResolvedRoutine;
use cairn_sql_parser::ast::{Distinct, Expr, ExprKind, Query, QueryBody, Select, SelectItem, Statement};
use cairn_sql_parser::parse::{PlpgsqlExpr, parse_one, parse_plpgsql_expr, redact};
use cairn_sql_types::{
    Datum, Field, Result, SqlError, SqlState, StoredDefinition, TextContext, Type, TypeKind,
};
use parse::compile;

use crate::bind::{Binder, without_position};
use crate::plan::variables::{Variable, VariableConflict, Variables};

pub use check::{Finding, check_routine};
pub use conditions::condition_sqlstate;
pub use loops::LoopState;
pub use raise::reraise;
pub use trigger_rows::TriggerRowUse;

/// A compiled routine body.
#[derive(Debug, Default)]
pub struct RoutineCode {
    /// The variables, starting with the arguments.
    pub slots: Vec<Slot>,
    pub steps: Vec<Step>,
    /// For each step: its line number, and the statement's name for error messages.
    pub lines: Vec<(u32, &'static str)>,
    /// The SQL expressions and statements.
    pub fragments: Vec<Fragment>,
    pub scopes: Vec<Scope>,
    /// The handlers of each block with an EXCEPTION clause.
    pub handlers: Vec<ExceptionHandlers>,
    /// Bound cursor variables: slot and query.
    pub cursors: Vec<(usize, BoundCursor)>,
    /// Maximum nesting depth of loops.
    pub loops: usize,
    /// True for a SQL function, which has no FOUND and a different error context.
    pub is_sql: bool,
    pub conflict: VariableConflict,
    /// Slot of FOUND.
    pub found: usize,
}

/// The declaration of a variable.
#[derive(Clone, Debug)]
pub struct Slot {
    pub name: Arc<str>,
    pub ty: Type,
    /// The fields, if it has a specific row type. For a `record` parameter, its initial fields.
    pub fields: Option<Arc<[Field]>>,
    /// Declared as `record`, so it accepts any row type.
    pub is_record: bool,
    /// Set for the hidden `record` that holds the operand of CASE, which can have any type.
    pub takes_scalars: bool,
    pub is_constant: bool,
    pub not_null: bool,
}

impl Slot {
    /// Creates a variable with no fields or constraints.
    pub fn new(name: &str, ty: impl Into<Type>) -> Slot {
        Slot {
            name: name.into(),
            ty: ty.into(),
            fields: None,
            is_record: false,
            takes_scalars: false,
            is_constant: false,
            not_null: false,
        }
    }

    /// Fails if `value` is NULL and the variable is NOT NULL.
    pub fn check_null(&self, value: &Datum) -> Result<()> {
        if !self.not_null || !value.is_null() {
            return Ok(());
        }
        let message =
            format!("null value cannot be assigned to variable \"{}\" declared NOT NULL", self.name);
        Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message))
    }

    /// Creates a `record` variable.
    pub fn record(name: &str) -> Slot {
        Slot { is_record: true, ..Slot::new(name, TypeKind::Record) }
    }
}

/// A lexical scope.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    pub parent: Option<usize>,
    /// The block's label.
    pub label: Option<Arc<str>>,
    /// Variable names and their slots.
    pub names: Vec<(Arc<str>, usize)>,
    /// For an expression in a DECLARE section, the first slot that is declared after it. It sees
    /// only the variables before that.
    pub slot_limit: Option<usize>,
}

/// A SQL expression or statement inside a routine body.
#[derive(Clone, Debug)]
pub struct Fragment {
    pub text: Arc<str>,
    /// True for a statement, false for an expression.
    pub is_statement: bool,
    /// The tree, if this is a statement of a SQL-standard body.
    pub stored: Option<StoredDefinition>,
    /// The type to cast its value to.
    pub target_type: Option<Type>,
    /// Index of the scope that it appears in.
    pub scope: usize,
    /// For error messages: the whole assignment, and the expression's offset in it.
    pub assignment: Option<(Arc<str>, usize)>,
}

/// The target of an assignment.
#[derive(Clone, Debug)]
pub enum AssignTarget {
    /// A variable.
    Slot(usize),
    /// A field of a row variable.
    Field(usize, Arc<str>),
    /// An element or subfield of one of the above. The fragment holds the path, such as
    /// `name[1].field`.
    Part(Box<AssignTarget>, usize),
}

/// The target that receives a row, in INTO or a loop.
#[derive(Clone, Debug)]
pub enum RowTarget {
    /// A row or record variable.
    Row(usize),
    /// One target per column.
    List(Vec<AssignTarget>),
}

/// The source of rows for a loop, a cursor or RETURN QUERY.
#[derive(Clone, Debug)]
pub enum QuerySource {
    /// A static query.
    Query(usize),
    /// EXECUTE: the command and the USING arguments.
    Dynamic(usize, Vec<usize>),
    /// A bound cursor variable, and its arguments as (parameter slot, fragment) pairs.
    Bound(usize, Vec<(usize, usize)>),
}

/// The declaration of a bound cursor.
#[derive(Clone, Debug)]
pub struct BoundCursor {
    /// The query fragment.
    pub query: usize,
    /// `Some(true)` for SCROLL, `Some(false)` for NO SCROLL.
    pub scroll: Option<bool>,
    /// Slots of its parameters.
    pub params: Vec<usize>,
}

/// One instruction. Jump targets are step indexes, and expressions are fragment indexes. `number`
/// identifies the state of a loop.
#[derive(Debug)]
pub enum Step {
    /// `variable := expression`
    Assign(AssignTarget, usize),
    /// Initializes a variable on entry to its block.
    Initialize(usize, Option<usize>),
    Jump(usize),
    /// Jumps unless the condition is true.
    JumpUnless(usize, usize),
    /// Starts an integer FOR loop. Jumps to `end` if the range is empty.
    ForIntStart {
        number: usize,
        slot: usize,
        from: usize,
        to: usize,
        by: Option<usize>,
        reverse: bool,
        end: usize,
    },
    /// Advances an integer FOR loop, and jumps to `body` unless it has finished.
    ForIntNext {
        number: usize,
        slot: usize,
        body: usize,
    },
    /// Starts a FOREACH loop. `slice` is the number of dimensions given by SLICE.
    ForeachStart {
        number: usize,
        array: usize,
        slice: usize,
    },
    /// Assigns the next element, or jumps to `end`.
    ForeachNext {
        number: usize,
        into: RowTarget,
        end: usize,
    },
    /// Starts a FOR loop over rows.
    ForRowsStart {
        number: usize,
        source: QuerySource,
    },
    /// Assigns the next row, or jumps to `end`.
    ForRowsNext {
        number: usize,
        into: RowTarget,
        end: usize,
    },
    /// Ends a loop, and sets FOUND to whether its body ran.
    LoopEnd {
        number: usize,
        sets_found: bool,
    },
    /// RETURN, with an optional value.
    Return(Option<usize>),
    /// The end of the body, reached without RETURN.
    End,
    ReturnNext(Option<usize>),
    ReturnQuery(QuerySource),
    /// A SQL statement, with an optional INTO target. The flag means STRICT.
    Sql(usize, Option<(RowTarget, bool)>),
    Perform(usize),
    /// EXECUTE: the command, the USING arguments, and INTO as for `Sql`.
    Execute(usize, Vec<usize>, Option<(RowTarget, bool)>),
    /// CALL. Output values are assigned to the variables passed as arguments.
    Call(usize),
    /// COMMIT or ROLLBACK, optionally AND CHAIN.
    EndTransaction {
        commit: bool,
        chain: bool,
    },
    Raise(Box<Raise>),
    /// ASSERT: the condition and an optional message.
    Assert(usize, Option<usize>),
    /// Enters a block with an EXCEPTION clause.
    EnterBlock(usize),
    /// Leaves `blocks` such blocks normally, and `handled` running handlers.
    LeaveBlocks {
        blocks: usize,
        handled: usize,
    },
    /// Ends an exception handler.
    EndHandler,
    /// No branch of a CASE without ELSE matched.
    CaseNotFound,
    /// OPEN: the cursor variable, its source and SCROLL.
    Open(usize, QuerySource, Option<bool>),
    /// FETCH, or MOVE if there is no target.
    Fetch(usize, FetchDirection, Option<RowTarget>),
    Close(usize),
    /// GET DIAGNOSTICS. The flag means STACKED.
    Diagnostics(bool, Vec<(AssignTarget, Diagnostic)>),
    /// The last statement of a SQL function, whose rows are the result.
    Result(usize),
}

/// The direction of FETCH or MOVE. Counts are fragment indexes.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum FetchDirection {
    Next,
    Prior,
    First,
    Last,
    Absolute(usize),
    Relative(usize),
    Forward(Option<usize>),
    ForwardAll,
    Backward(Option<usize>),
    BackwardAll,
}

/// An item of GET DIAGNOSTICS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Diagnostic {
    RowCount,
    RoutineOid,
    Context,
    State,
    Column,
    Constraint,
    DataType,
    Message,
    Table,
    Schema,
    Detail,
    Hint,
}

/// A RAISE statement.
#[derive(Clone, Debug, Default)]
pub struct Raise {
    pub level: RaiseLevel,
    /// RAISE without parameters, which re-raises the error being handled.
    pub is_reraise: bool,
    /// A SQLSTATE or condition name given instead of a message.
    pub condition: Option<(SqlState, String)>,
    /// The message format, with `%` placeholders.
    pub format: Option<String>,
    /// The fragments for the placeholders.
    pub args: Vec<usize>,
    /// The USING options.
    pub options: Vec<(RaiseOption, usize)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RaiseLevel {
    Debug,
    Log,
    Info,
    Notice,
    Warning,
    #[default]
    Exception,
}

/// A USING option of RAISE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RaiseOption {
    State,
    Message,
    Detail,
    Hint,
    Column,
    Constraint,
    DataType,
    Table,
    Schema,
}

/// The EXCEPTION clause of a block.
#[derive(Clone, Debug, Default)]
pub struct ExceptionHandlers {
    /// For each WHEN clause: its conditions and its first step.
    pub clauses: Vec<(Vec<ExceptionCondition>, usize)>,
    /// Slot of SQLSTATE.
    pub state: usize,
    /// Slot of SQLERRM.
    pub message: usize,
}

/// A condition in the WHEN clause of an exception handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExceptionCondition {
    /// OTHERS: every error except query cancellation and assertion failure.
    Others,
    /// One SQLSTATE, or its whole class if it ends in `000`.
    State(SqlState),
}

impl ExceptionCondition {
    pub fn matches(self, state: SqlState) -> bool {
        match self {
            ExceptionCondition::Others => !matches!(&state.0, b"57014" | b"P0004"),
            ExceptionCondition::State(own) => {
                own == state || own.0.ends_with(b"000") && own.0[..2] == state.0[..2]
            }
        }
    }
}

/// The signature and environment of the routine being compiled.
pub struct CompileContext<'b, 'a> {
    /// Resolves types and tables.
    pub binder: &'b Binder<'a>,
    /// The routine's name, which can qualify argument names.
    pub name: &'b str,
    /// The arguments, in positional order.
    pub args: Vec<Slot>,
    /// Predefined variables such as NEW, OLD and `TG_OP`.
    pub special_variables: Vec<Slot>,
    /// The result type; `None` for a DO block.
    pub result: Option<Type>,
    pub is_set: bool,
    /// Whether it has output arguments, so that RETURN takes no value.
    pub has_outputs: bool,
    /// True for a procedure or a DO block.
    pub is_procedure: bool,
    pub is_trigger: bool,
}

impl RoutineCode {
    /// Returns the routine's name for the CONTEXT of errors.
    pub fn context_name(&self, called: &ResolvedRoutine, text: &TextContext) -> String {
        let types: Vec<String> =
            called.routine().inputs().map(|arg| text.argument_type_name(arg.ty)).collect();
        match self.is_sql {
            true => format!("SQL function \"{}\"", called.desc.name()),
            false => format!("PL/pgSQL function {}({})", called.desc.name(), types.join(",")),
        }
    }

    /// Adds the routine's name and the line of step `step_index` to an error's CONTEXT.
    pub fn add_error_context(&self, error: SqlError, context_name: &str, step_index: usize) -> SqlError {
        let (line, what) = self.lines[step_index];
        let location = match (line, what) {
            (0, _) => context_name.to_owned(),
            (line, "statement") => format!("{context_name} statement {line}"),
            (line, what) if what.starts_with("during") => format!("{context_name} line {line} {what}"),
            (line, what) => format!("{context_name} line {line} at {what}"),
        };
        let context = match &error.fields().context {
            Some(inner) => format!("{inner}\n{location}"),
            None => location,
        };
        error.context(context)
    }

    /// Returns whether a fragment is a cursor's query.
    pub fn is_cursor_query(&self, fragment: usize) -> bool {
        let opens =
            |step: &Step| matches!(step, Step::Open(_, QuerySource::Query(query), _) if *query == fragment);
        self.cursors.iter().any(|(_, bound)| bound.query == fragment) || self.steps.iter().any(opens)
    }

    /// Adds a fragment and returns its index.
    fn add_fragment(
        &mut self,
        text: &str,
        is_statement: bool,
        target_type: Option<Type>,
        scope: usize,
    ) -> usize {
        self.fragments.push(Fragment {
            text: text.into(),
            is_statement,
            stored: None,
            target_type,
            scope,
            assignment: None,
        });
        self.fragments.len() - 1
    }

    fn add_slot(&mut self, slot: Slot) -> usize {
        self.slots.push(slot);
        self.slots.len() - 1
    }

    /// Returns the slot of the variable `name`, as seen from `scope`.
    pub fn find(&self, scope: usize, name: &str) -> Option<usize> {
        let mut next = Some(scope);
        while let Some(scope) = next {
            let Scope { parent, names, .. } = &self.scopes[scope];
            if let Some((_, slot)) = names.iter().rev().find(|(other, _)| **other == *name) {
                return Some(*slot);
            }
            next = *parent;
        }
        None
    }

    /// Resolves a dotted name to a variable or a field of one.
    pub fn target(&self, scope: usize, path: &[String]) -> Option<AssignTarget> {
        let is_row = |slot: &usize| self.slots[*slot].is_record || self.slots[*slot].fields.is_some();
        match path {
            [name] => self.find(scope, name).map(AssignTarget::Slot),
            [first, second] => match self.find(scope, first).filter(is_row) {
                Some(slot) => Some(AssignTarget::Field(slot, second.as_str().into())),
                // The first part is a block label.
                None => self.find(scope, second).map(AssignTarget::Slot),
            },
            _ => None,
        }
    }

    /// Returns the variables visible in `scope`. `type_of` gives the current type and fields of
    /// each slot.
    pub fn variables(
        &self,
        scope: usize,
        type_of: impl Fn(usize) -> (Type, Option<Arc<[Field]>>),
    ) -> Variables {
        let mut chain = Vec::new();
        let mut next = Some(scope);
        while let Some(scope) = next {
            chain.push(&self.scopes[scope]);
            next = self.scopes[scope].parent;
        }
        let (mut all, limit) = (Vec::new(), self.scopes[scope].slot_limit.unwrap_or(usize::MAX));
        for scope in chain.into_iter().rev() {
            for (name, slot) in scope.names.iter().filter(|(_, slot)| *slot < limit) {
                let (ty, fields) = type_of(*slot);
                all.push(Variable {
                    label: scope.label.clone(),
                    name: name.clone(),
                    slot: *slot,
                    ty,
                    fields,
                });
            }
        }
        let types = (0..self.slots.len()).map(|slot| Some(type_of(slot).0)).collect();

        Variables { all, types, tables: Vec::new(), conflict: self.conflict, zero_based_slot: None }
    }

    /// Returns the initial values of the slots, all NULL.
    pub fn initial_values(&self) -> Vec<Datum> {
        vec![Datum::Null; self.slots.len()]
    }
}

/// Builds the error for [`Step::CaseNotFound`].
pub fn case_not_found() -> SqlError {
    SqlError::new(SqlState(*b"20000"), "case not found").hint("CASE statement is missing ELSE part.")
}

/// Builds the error for reaching [`Step::End`] in a routine that must return a value. `what` is the
/// kind of routine.
pub fn no_return(what: &str) -> SqlError {
    SqlError::new(SqlState(*b"2F005"), format!("control reached end of {what} without RETURN"))
}

/// Builds the error for FOREACH over NULL.
pub fn foreach_null_error() -> SqlError {
    SqlError::new(SqlState::NULL_NOT_ALLOWED, "FOREACH expression must not be null")
}

/// For each output parameter in a CALL, returns its position and the dotted name passed for it. The
/// name is `None` if the argument is not a plain name.
pub fn call_targets(text: &str, routine: &RoutineDefinition) -> Result<Vec<(usize, Option<Vec<String>>)>> {
    let Some(parsed) = cairn_sql_parser::parse::parse_one(text)? else { return Ok(Vec::new()) };
    let Statement::Call(call) = parsed.statement else { return Ok(Vec::new()) };
    let positional = call.args.len() - call.names.len();
    let path = |arg: &Expr| match &arg.kind {
        ExprKind::Column(parts) => Some(parts.iter().map(|part| part.name.clone()).collect()),
        _ => None,
    };
    let written = |n: usize, arg: &ArgDesc| {
        let named = || call.names.iter().position(|name| name.name == arg.name);
        let step_index = if n < positional { n } else { positional + named()? };
        path(&call.args[step_index])
    };
    let outputs = routine.args.iter().enumerate().filter(|(_, arg)| arg.mode.is_output());
    Ok(outputs.map(|(n, arg)| (n, written(n, arg))).collect())
}

/// Returns the variables for the arguments of a call.
fn arguments(binder: &Binder<'_>, called: &ResolvedRoutine) -> Vec<Slot> {
    // The call has resolved the polymorphic types.
    let (mut inputs, mut outputs) = (called.args.iter(), called.columns.iter());
    let result = called.routine().has_single_output().then_some(called.result);
    let slot = |arg: &ArgDesc| {
        let input = arg.mode.is_input().then(|| inputs.next().copied()).flatten();
        let output = arg.mode.is_output().then(|| result.or_else(|| Some(outputs.next()?.ty))).flatten();
        let ty = input.or(output.filter(|_| arg.ty.kind.is_polymorphic())).unwrap_or(arg.ty);
        let is_record = ty.kind == TypeKind::Record && called.routine().language != Language::Sql;
        let fields = match is_record {
            true => called.record_types.as_ref().and_then(|types| types.fields(ty)),
            false => binder.fields_of_type(ty),
        };
        Slot { fields, is_record, ..Slot::new(&arg.name, ty) }
    };
    // A SQL body cannot refer to OUT arguments, and `$n` does not count them.
    let is_variable = |arg: &&ArgDesc| arg.mode.is_input() || called.routine().language != Language::Sql;
    called.routine().args.iter().filter(is_variable).map(slot).collect()
}

/// Returns the special variables of a trigger function, in slot order. `table` is `None` if the
/// table is not known.
pub fn trigger_variables(table: Option<&TableDesc>) -> Vec<Slot> {
    let row = |name| match table {
        Some(table) => {
            Slot { fields: Some(table.row_fields().into()), ..Slot::new(name, Type::new(table.row_type())) }
        }
        None => Slot::record(name),
    };
    let text = |name| Slot::new(name, TypeKind::Text);
    let name = |name| Slot::new(name, TypeKind::Name);
    vec![
        row("new"),
        row("old"),
        name("tg_name"),
        text("tg_when"),
        text("tg_level"),
        text("tg_op"),
        Slot::new("tg_relid", TypeKind::Oid),
        name("tg_relname"),
        name("tg_table_name"),
        name("tg_table_schema"),
        Slot::new("tg_nargs", TypeKind::Int4),
        Slot::new("tg_argv", TypeKind::TextArray),
        Slot::new("new.xmin", TypeKind::Xid),
        Slot::new("old.xmin", TypeKind::Xid),
    ]
}

/// Returns the special variables of an event trigger function.
pub fn event_variables() -> Vec<Slot> {
    ["tg_event", "tg_tag"].map(|name| Slot::new(name, TypeKind::Text)).into()
}

/// Compiles a routine for a call. `special_variables` are defined in addition to its arguments.
pub fn compile_called(
    binder: &Binder<'_>,
    called: &ResolvedRoutine,
    mut special_variables: Vec<Slot>,
) -> Result<RoutineCode> {
    let routine = called.routine();
    if cairn_sql_catalog::descriptor::routine::is_polymorphic_arg(routine.result.ty.kind)
        && routine.outputs().next().is_none()
    {
        let (fields, is_record) =
            (binder.fields_of_type(called.result), called.result.kind == TypeKind::Record);
        special_variables.push(Slot { fields, is_record, ..Slot::new("$0", called.result) });
    }
    // Event trigger functions return no value.
    let result = if routine.is_event_trigger() { Type::new(TypeKind::Void) } else { called.result };
    let context = CompileContext {
        binder,
        name: called.desc.name(),
        args: arguments(binder, called),
        special_variables,
        result: Some(result),
        is_set: routine.result.is_set,
        has_outputs: routine.outputs().next().is_some(),
        is_procedure: routine.is_procedure,
        is_trigger: routine.is_trigger(),
    };
    if let Some(body) = &routine.sql_body {
        return sql::compile_stored(body, &context);
    }
    match routine.language {
        Language::Sql => sql::compile(&routine.source, &context),
        Language::PlPgSql => compile(&routine.source, &context),
    }
}

/// Returns the arguments of a SQL routine as the variables that its statements see.
pub fn argument_variables(binder: &Binder<'_>, called: &ResolvedRoutine) -> Variables {
    let code = sql::with_arguments(called.desc.name(), arguments(binder, called));
    code.variables(0, |slot| (code.slots[slot].ty, code.slots[slot].fields.clone()))
}

/// Compiles the body of a DO block.
pub fn compile_inline(binder: &Binder<'_>, source: &str) -> Result<RoutineCode> {
    compile(
        source,
        &CompileContext {
            binder,
            name: "inline_code_block",
            args: Vec::new(),
            special_variables: Vec::new(),
            result: None,
            is_set: false,
            has_outputs: false,
            is_procedure: true,
            is_trigger: false,
        },
    )
}

/// Returns the statement of a SQL function that has only one, with the variables that it sees.
pub(crate) fn single_statement(
    binder: &Binder<'_>,
    called: &ResolvedRoutine,
) -> Option<(Statement, Arc<Variables>)> {
    let code = compile_called(binder, called, Vec::new()).ok()?;
    let [fragment] = &code.fragments[..] else { return None };
    Some((fragment.statement().ok()?, Arc::new(argument_variables(binder, called))))
}

impl Fragment {
    /// Returns its statement. An expression becomes a SELECT.
    pub fn statement(&self) -> Result<Statement> {
        if let Some(stored) = &self.stored {
            return Ok(Statement::Stored(stored.clone()));
        }
        if self.is_statement {
            let empty = || SqlError::new(SqlState::SYNTAX_ERROR, "syntax error at end of input");
            return Ok(parse_one(&self.text)?.ok_or_else(empty)?.statement);
        }
        Ok(match parse_plpgsql_expr(&self.text)? {
            PlpgsqlExpr::Expr(expr) => select(expr),
            PlpgsqlExpr::Query(statement) => statement,
        })
    }

    /// Attaches the fragment to an error from preparing it: as the internal query if the error has
    /// a position, otherwise as context.
    pub fn annotate_error(&self, mut error: SqlError) -> SqlError {
        if self.stored.is_some() {
            return without_position(error);
        }
        let (whole, offset) =
            self.assignment.as_ref().map_or((&self.text, 0), |(whole, offset)| (whole, *offset));
        let whole = redact::quoted_statement(whole, &mut error);
        if let Some(position) = error.fields_mut().position.take() {
            error.fields_mut().internal_query = Some((position + offset, whole.to_string()));
            return error;
        }
        let what = match (self.is_statement, &self.assignment) {
            (true, _) => "SQL statement",
            (_, Some(_)) => "PL/pgSQL assignment",
            _ => "PL/pgSQL expression",
        };
        error.context(format!("{what} \"{whole}\""))
    }
}

impl Slot {
    /// Returns the fields, unless an assignment can change them.
    pub fn fixed_fields(&self) -> Option<&Arc<[Field]>> {
        self.fields.as_ref().filter(|_| !self.is_record)
    }

    /// Returns whether `value` is a scalar and the variable can hold only rows.
    pub fn rejects(&self, value: &Datum) -> bool {
        self.is_row() && !self.takes_scalars && !matches!(value, Datum::Record(_) | Datum::Null)
    }

    /// Returns whether the variable has a row type or is a `record`.
    pub fn is_row(&self) -> bool {
        self.is_record || self.fields.is_some()
    }
}

/// Builds `SELECT expr`.
fn select(expr: Expr) -> Statement {
    let position = expr.position;
    let select = Select {
        distinct: Distinct::All,
        items: vec![SelectItem::Expr { expr, alias: None }],
        from: Vec::new(),
        filter: None,
        group_by: Vec::new(),
        group_distinct: false,
        having: None,
        windows: Vec::new(),
        position,
    };
    Statement::Query(Box::new(Query::new(QueryBody::Select(Box::new(select)), position)))
}
