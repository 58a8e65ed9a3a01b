//! PL/pgSQL: from the text of a body to steps that the session runs.
//!
//! Blocks, loops and conditions become jumps in one list of [`Step`]s, so that running them recurses nowhere and needs no
//! allocation. Variables are numbered slots; what is SQL (expressions and statements) stays text until it is first
//! run ([`Fragment`]), when the variables in it become parameters. A function in SQL is a short list of the same steps.

pub mod computed;
mod conditions;
mod declare;
mod loops;
mod parse;
mod raise;
mod reader;
pub mod sql;

use std::sync::Arc;

use crate::ast::{Expr, ExprKind, Statement};
use crate::bind::Binder;
use crate::catalog::routine::{ArgDesc, CalledRoutine, Language};
use crate::catalog::{Bindings, RoutineDesc, TableDesc};
use crate::expr::Called;
use crate::plan::variables::{Variable, Variables};
use crate::types::{Datum, Field, Oid, TextContext, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

pub use conditions::state_named;
pub use declare::Declared;
pub use loops::Loop;
use parse::compile;
pub use raise::raised_again;

/// The type that a value is wanted as, with the domain above it.
pub type Wanted = (Type, Option<Oid>);

/// A compiled body.
#[derive(Debug, Default)]
pub struct Code {
    /// Variables, the arguments first.
    pub slots: Vec<Slot>,
    /// What is to be done.
    pub steps: Vec<Step>,
    /// Line of each step, and what its statement is called in messages.
    pub lines: Vec<(u32, &'static str)>,
    /// Expressions and statements.
    pub fragments: Vec<Fragment>,
    /// Names in reach of fragments.
    pub scopes: Vec<Scope>,
    /// Exception blocks.
    pub handlers: Vec<Handlers>,
    /// Cursor variables that are bound to a query.
    pub cursors: Vec<(usize, BoundCursor)>,
    /// How many loops run at once, at most.
    pub loops: usize,
    /// It is no PL/pgSQL: there is no FOUND, and the context of errors is another.
    pub is_sql: bool,
    /// Where a name could be a column or a variable, it is the column.
    pub columns_first: bool,
    /// Slot of FOUND.
    pub found: usize,
    /// Bindings of a SQL-standard body, whose statements are in stored form.
    pub bindings: Option<Arc<Bindings>>,
}

/// A variable.
#[derive(Clone, Debug)]
pub struct Slot {
    /// Name.
    pub name: Arc<str>,
    /// Type.
    pub ty: Type,
    /// Domain to which its values belong.
    pub domain: Option<Oid>,
    /// Its fields, where it is a row of a certain type.
    pub fields: Option<Arc<[Field]>>,
    /// It takes rows of any type.
    pub is_record: bool,
    /// CONSTANT.
    pub is_constant: bool,
    /// NOT NULL.
    pub not_null: bool,
}

impl Slot {
    /// A variable of a plain type.
    pub fn new(name: &str, ty: impl Into<Type>) -> Slot {
        Slot {
            name: name.into(),
            ty: ty.into(),
            domain: None,
            fields: None,
            is_record: false,
            is_constant: false,
            not_null: false,
        }
    }

    /// Fails where it is given NULL and must not have that.
    pub fn check_null(&self, value: &Datum) -> Result<()> {
        if !self.not_null || !value.is_null() {
            return Ok(());
        }
        let message =
            format!("null value cannot be assigned to variable \"{}\" declared NOT NULL", self.name);
        Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message))
    }

    /// One that takes rows of any type.
    pub fn record(name: &str) -> Slot {
        Slot { is_record: true, ..Slot::new(name, TypeKind::Record) }
    }
}

/// Names that are in reach somewhere.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The one around it.
    pub parent: Option<usize>,
    /// The block's name.
    pub label: Option<Arc<str>>,
    /// Names and slots.
    pub names: Vec<(Arc<str>, usize)>,
}

/// An expression or a statement of SQL.
#[derive(Clone, Debug)]
pub struct Fragment {
    /// Its text.
    pub text: Arc<str>,
    /// A statement rather than an expression.
    pub is_statement: bool,
    /// What its value is wanted as.
    pub to: Option<Wanted>,
    /// Where it stands.
    pub scope: usize,
    /// What messages show: the whole assignment, and where the expression begins in it.
    pub shown: Option<(Arc<str>, usize)>,
}

/// What takes a value.
#[derive(Clone, Debug)]
pub enum Target {
    /// A variable.
    Slot(usize),
    /// A field of one that is a row.
    Field(usize, Arc<str>),
    /// A part of one of those, which is a fragment: `name[1].field`.
    Part(Box<Target>, usize),
}

/// What takes a row.
#[derive(Clone, Debug)]
pub enum Destination {
    /// A variable that is a row or record.
    Row(usize),
    /// Each column has its own.
    List(Vec<Target>),
}

/// Where rows come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// A query.
    Query(usize),
    /// EXECUTE, with USING.
    Dynamic(usize, Vec<usize>),
    /// A cursor variable that is bound to a query, with the arguments for its parameters.
    Bound(usize, Vec<(usize, usize)>),
}

/// What a cursor variable is bound to.
#[derive(Clone, Debug)]
pub struct BoundCursor {
    /// The query.
    pub query: usize,
    /// SCROLL, or NO SCROLL.
    pub scroll: Option<bool>,
    /// Slots of its parameters.
    pub params: Vec<usize>,
}

/// One step. Places to go to are numbers of steps, expressions those of fragments.
#[derive(Debug)]
pub enum Step {
    /// `variable := expression`
    Assign(Target, usize),
    /// A variable gets its value at the beginning of its block.
    Initialize(usize, Option<usize>),
    /// Goes on elsewhere.
    Jump(usize),
    /// Goes on elsewhere unless the condition is true.
    Unless(usize, usize),
    /// FOR over integers begins: loop, variable, bounds, step; REVERSE; its end.
    Count { number: usize, slot: usize, from: usize, to: usize, by: Option<usize>, reverse: bool, end: usize },
    /// Its next value: the body begins there.
    CountOn { number: usize, slot: usize, body: usize },
    /// FOREACH begins: loop, array, and how many dimensions SLICE leaves together.
    Each { number: usize, array: usize, slice: usize },
    /// Its next element, or its end.
    EachOn { number: usize, into: Destination, end: usize },
    /// A FOR over rows begins.
    Rows { number: usize, source: Source },
    /// Its next row, or its end.
    RowsOn { number: usize, into: Destination, end: usize },
    /// A loop is over: FOUND tells whether it has run.
    LoopEnd { number: usize, tells: bool },
    /// RETURN, with a value where there is one.
    Return(Option<usize>),
    /// The end without RETURN.
    End,
    /// RETURN NEXT.
    ReturnNext(Option<usize>),
    /// RETURN QUERY.
    ReturnQuery(Source),
    /// A statement of SQL; `true`: INTO STRICT.
    Sql(usize, Option<(Destination, bool)>),
    /// PERFORM.
    Perform(usize),
    /// EXECUTE, likewise.
    Execute(usize, Vec<usize>, Option<(Destination, bool)>),
    /// CALL; what comes out goes to the arguments that are variables.
    Call(usize),
    /// COMMIT, or ROLLBACK; AND CHAIN.
    EndTransaction { commit: bool, chain: bool },
    /// RAISE.
    Raise(Box<Raise>),
    /// ASSERT, with a message.
    Assert(usize, Option<usize>),
    /// A block with handlers begins.
    Enter(usize),
    /// So many of them end well, and so many handlers.
    Leave { blocks: usize, handled: usize },
    /// A handler ends.
    Handled,
    /// CASE without ELSE finds nothing.
    CaseNotFound,
    /// OPEN: variable, rows, SCROLL.
    Open(usize, Source, Option<bool>),
    /// FETCH, and MOVE, which takes nothing.
    Fetch(usize, Movement, Option<Destination>),
    /// CLOSE.
    Close(usize),
    /// GET DIAGNOSTICS; STACKED.
    Diagnostics(bool, Vec<(Target, Diagnostic)>),
    /// The last statement of a function in SQL: its rows are the result.
    Result(usize),
}

/// Where FETCH goes: a fragment says how far.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Movement {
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

/// What GET DIAGNOSTICS gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Diagnostic {
    RowCount,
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

/// RAISE.
#[derive(Clone, Debug, Default)]
pub struct Raise {
    /// Level.
    pub level: Level,
    /// The error again that is being handled.
    pub is_again: bool,
    /// SQLSTATE, or a condition's name, that stand in place of a message.
    pub condition: Option<(SqlState, String)>,
    /// The message with its `%`.
    pub format: Option<String>,
    /// What takes the place of them.
    pub args: Vec<usize>,
    /// USING.
    pub options: Vec<(RaiseOption, usize)>,
}

/// Levels of RAISE.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Level {
    Debug,
    Log,
    Info,
    Notice,
    Warning,
    #[default]
    Exception,
}

/// Options of RAISE.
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

/// The handlers of a block.
#[derive(Clone, Debug, Default)]
pub struct Handlers {
    /// For which errors, and where they begin.
    pub all: Vec<(Vec<Condition>, usize)>,
    /// Slots of SQLSTATE and SQLERRM.
    pub state: usize,
    /// See `state`.
    pub message: usize,
}

/// Which errors a handler takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// OTHERS: all but cancellation and failed assertions.
    Others,
    /// One state, or, where it ends with `000`, its class.
    State(SqlState),
}

impl Condition {
    /// Whether it takes errors of a state.
    pub fn takes(self, state: SqlState) -> bool {
        match self {
            Condition::Others => !matches!(&state.0, b"57014" | b"P0004"),
            Condition::State(own) => own == state || own.0.ends_with(b"000") && own.0[..2] == state.0[..2],
        }
    }
}

/// What a body is compiled for.
pub struct Surroundings<'b, 'a> {
    /// Knows types and tables.
    pub binder: &'b Binder<'a>,
    /// Name of the function, which stands before its arguments' names.
    pub name: &'b str,
    /// Arguments in the order of their numbers: names and variables.
    pub args: Vec<Slot>,
    /// Variables that are there besides: NEW, OLD, `TG_OP`.
    pub others: Vec<Slot>,
    /// What RETURN is to give; `None`: nothing.
    pub result: Option<Wanted>,
    /// It returns a set.
    pub is_set: bool,
    /// Some arguments come out, so that RETURN has no value.
    pub has_outputs: bool,
    /// It is a procedure, or a DO block.
    pub is_procedure: bool,
    /// It is run by triggers.
    pub is_trigger: bool,
}

impl Code {
    /// What messages call the routine that it is of.
    pub fn shown(&self, called: &Called, text: &TextContext) -> String {
        let shown_type = |arg: &ArgDesc| {
            let domain = arg.domain.and_then(|oid| text.domain_name(oid));
            domain.unwrap_or_else(|| text.type_name(arg.ty.kind))
        };
        let types: Vec<String> = called.routine().inputs().map(shown_type).collect();
        match self.is_sql {
            true => format!("SQL function \"{}\"", called.desc.name()),
            false => format!("PL/pgSQL function {}({})", called.desc.name(), types.join(",")),
        }
    }

    /// An error that says at which step of the routine `shown` it was met.
    pub fn placed(&self, error: SqlError, shown: &str, at: usize) -> SqlError {
        let (line, what) = self.lines[at];
        let place = match (line, what) {
            (0, _) => shown.to_owned(),
            (line, "statement") => format!("{shown} statement {line}"),
            (line, what) if what.starts_with("during") => format!("{shown} line {line} {what}"),
            (line, what) => format!("{shown} line {line} at {what}"),
        };
        let context = match &error.fields().context {
            Some(inner) => format!("{inner}\n{place}"),
            None => place,
        };
        error.context(context)
    }

    /// Whether a fragment is a cursor's query.
    pub fn is_of_cursor(&self, fragment: usize) -> bool {
        let opens =
            |step: &Step| matches!(step, Step::Open(_, Source::Query(query), _) if *query == fragment);
        self.cursors.iter().any(|(_, bound)| bound.query == fragment) || self.steps.iter().any(opens)
    }

    /// A fragment; returns its number.
    fn fragment(&mut self, text: &str, is_statement: bool, to: Option<Wanted>, scope: usize) -> usize {
        self.fragments.push(Fragment { text: text.into(), is_statement, to, scope, shown: None });
        self.fragments.len() - 1
    }

    fn slot(&mut self, slot: Slot) -> usize {
        self.slots.push(slot);
        self.slots.len() - 1
    }

    /// The variable of a name in a scope.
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

    /// The variable of a name with its parts, or the field of one.
    pub fn target(&self, scope: usize, path: &[String]) -> Option<Target> {
        let is_row = |slot: &usize| self.slots[*slot].is_record || self.slots[*slot].fields.is_some();
        match path {
            [name] => self.find(scope, name).map(Target::Slot),
            [first, second] => match self.find(scope, first).filter(is_row) {
                Some(slot) => Some(Target::Field(slot, second.as_str().into())),
                // It says in which block.
                None => self.find(scope, second).map(Target::Slot),
            },
            _ => None,
        }
    }

    /// What names mean in a scope, where variables have these types and fields now.
    pub fn variables(
        &self,
        scope: usize,
        shape: impl Fn(usize) -> (Type, Option<Arc<[Field]>>),
    ) -> Variables {
        let mut chain = Vec::new();
        let mut next = Some(scope);
        while let Some(scope) = next {
            chain.push(&self.scopes[scope]);
            next = self.scopes[scope].parent;
        }
        let mut all = Vec::new();
        for scope in chain.into_iter().rev() {
            for (name, slot) in &scope.names {
                let (ty, fields) = shape(*slot);
                all.push(Variable {
                    label: scope.label.clone(),
                    name: name.clone(),
                    slot: *slot,
                    ty,
                    fields,
                });
            }
        }
        let types = (0..self.slots.len()).map(|slot| Some(shape(slot).0)).collect();
        let (columns_first, bindings) = (self.columns_first, self.bindings.clone());
        Variables { all, types, tables: Vec::new(), columns_first, from_zero: None, bindings }
    }

    /// Values of the slots at the beginning.
    pub fn blank(&self) -> Vec<Datum> {
        vec![Datum::Null; self.slots.len()]
    }
}

/// The error of [`Step::CaseNotFound`].
pub fn case_not_found() -> SqlError {
    SqlError::new(SqlState(*b"20000"), "case not found").hint("CASE statement is missing ELSE part.")
}

/// The error of [`Step::End`], where `what` has to return something.
pub fn no_return(what: &str) -> SqlError {
    SqlError::new(SqlState(*b"2F005"), format!("control reached end of {what} without RETURN"))
}

/// The error of [`Step::Each`] over NULL.
pub fn nothing_to_go_over() -> SqlError {
    SqlError::new(SqlState::NULL_NOT_ALLOWED, "FOREACH expression must not be null")
}

/// What stands in a CALL for the procedure's arguments that come out, by their numbers: the parts of its name, if it has one.
pub fn call_targets(text: &str, routine: &RoutineDesc) -> Result<Vec<(usize, Option<Vec<String>>)>> {
    let Some(parsed) = crate::parse::parse_one(text)? else { return Ok(Vec::new()) };
    let Statement::Call(call) = parsed.statement else { return Ok(Vec::new()) };
    let positional = call.args.len() - call.names.len();
    let path = |arg: &Expr| match &arg.kind {
        ExprKind::Column(parts) => Some(parts.iter().map(|part| part.name.clone()).collect()),
        _ => None,
    };
    let written = |n: usize, arg: &ArgDesc| {
        let named = || call.names.iter().position(|name| name.name == arg.name);
        let at = if n < positional { n } else { positional + named()? };
        path(&call.args[at])
    };
    let outputs = routine.args.iter().enumerate().filter(|(_, arg)| arg.mode.comes_out());
    Ok(outputs.map(|(n, arg)| (n, written(n, arg))).collect())
}

/// The variables that the arguments of a call are.
fn arguments(binder: &Binder<'_>, called: &Called) -> Vec<Slot> {
    let mut given = called.args.iter();
    let slot = |arg: &ArgDesc| {
        let ty = if arg.mode.goes_in() { given.next().copied().unwrap_or(arg.ty) } else { arg.ty };
        Slot { domain: arg.domain, fields: binder.fields_of_type(ty), ..Slot::new(&arg.name, ty) }
    };
    // A SQL body cannot refer to OUT arguments, and `$n` does not count them.
    let is_variable = |arg: &&ArgDesc| arg.mode.goes_in() || called.routine().language != Language::Sql;
    called.routine().args.iter().filter(is_variable).map(slot).collect()
}

/// The variables that a trigger's function has, in the order in which they are given; `None`: of no certain table.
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
    ]
}

/// The same of an event trigger's function.
pub fn event_variables() -> Vec<Slot> {
    ["tg_event", "tg_tag"].map(|name| Slot::new(name, TypeKind::Text)).into()
}

/// Compiles a routine as it is called; `others`: variables that it has besides its arguments.
pub fn compile_called(binder: &Binder<'_>, called: &Called, others: Vec<Slot>) -> Result<Code> {
    let routine = called.routine();
    // They return nothing.
    let result = if routine.is_event_trigger() { Type::new(TypeKind::Void) } else { called.result };
    let around = Surroundings {
        binder,
        name: called.desc.name(),
        args: arguments(binder, called),
        others,
        result: Some((result, routine.result.domain)),
        is_set: routine.result.is_set,
        has_outputs: routine.outputs().next().is_some(),
        is_procedure: routine.is_procedure,
        is_trigger: routine.is_trigger(),
    };
    if let Some(body) = binder.sql_body(called)? {
        let code = sql::compile(&sql::statement_list(&body.text), &around)?;
        return Ok(Code { bindings: Some(body.bindings), ..code });
    }
    match routine.language {
        Language::Sql => sql::compile(&routine.source, &around),
        Language::PlPgSql => compile(&routine.source, &around),
    }
}

/// Returns the arguments of a SQL routine as the variables that its statements see.
pub fn argument_variables(binder: &Binder<'_>, called: &Called) -> Variables {
    let code = sql::with_arguments(called.desc.name(), arguments(binder, called));
    code.variables(0, |slot| (code.slots[slot].ty, code.slots[slot].fields.clone()))
}

/// Compiles the body of a DO.
pub fn compile_inline(binder: &Binder<'_>, source: &str) -> Result<Code> {
    compile(
        source,
        &Surroundings {
            binder,
            name: "inline_code_block",
            args: Vec::new(),
            others: Vec::new(),
            result: None,
            is_set: false,
            has_outputs: false,
            is_procedure: true,
            is_trigger: false,
        },
    )
}

impl Fragment {
    /// An error of preparing it, which points into it or else names it.
    pub fn explain(&self, mut error: SqlError) -> SqlError {
        let (whole, offset) = self.shown.as_ref().map_or((&self.text, 0), |(whole, offset)| (whole, *offset));
        if let Some(position) = error.fields_mut().position.take() {
            error.fields_mut().inner = Some((position + offset, whole.to_string()));
            return error;
        }
        let what = match (self.is_statement, &self.shown) {
            (true, _) => "SQL statement",
            (_, Some(_)) => "PL/pgSQL assignment",
            _ => "SQL expression",
        };
        error.context(format!("{what} \"{whole}\""))
    }
}

impl Slot {
    /// Whether it holds a row, or something whose type shows only when it is given.
    pub fn is_row(&self) -> bool {
        self.is_record || self.fields.is_some()
    }
}
