//! AST for statements on functions, procedures and triggers, and for DO blocks.

use super::{Expr, Ident, ObjectName, RoleName, TypeName};

/// CREATE FUNCTION or PROCEDURE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateRoutine {
    pub name: ObjectName,
    /// PROCEDURE.
    pub is_procedure: bool,
    /// OR REPLACE.
    pub replace: bool,
    pub args: Vec<RoutineArg>,
    /// The RETURNS clause. The columns of RETURNS TABLE are in `args`.
    pub returns: Option<ReturnType>,
    /// Options, as far as they were given.
    pub options: RoutineOptions,
    /// AS.
    pub body: Option<RoutineBody>,
}

/// An argument declaration.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineArg {
    pub name: Option<Ident>,
    pub mode: ArgMode,
    pub ty: RoutineType,
    pub default: Option<Expr>,
}

/// The type of an argument or result, which may use `%TYPE`.
#[derive(Clone, Debug, PartialEq)]
pub enum RoutineType {
    Named(TypeName),
    /// `table.column%TYPE`
    OfColumn(ObjectName, Ident),
}

/// RETURNS.
#[derive(Clone, Debug, PartialEq)]
pub enum ReturnType {
    /// The type, and whether it is SETOF.
    Type(RoutineType, bool),
    Table,
}

/// Options of a routine. `None` means not specified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoutineOptions {
    pub language: Option<Ident>,
    /// IMMUTABLE, STABLE or VOLATILE, in lower case.
    pub volatility: Option<&'static str>,
    pub strict: Option<bool>,
    pub leakproof: Option<bool>,
    /// SECURITY DEFINER.
    pub is_definer: Option<bool>,
    pub parallel: Option<Ident>,
    pub cost: Option<f64>,
    pub rows: Option<f64>,
    /// The SET and RESET clauses by setting name. A value of `None` means RESET.
    pub settings: Vec<(String, Option<SettingValue>)>,
    /// WINDOW.
    pub is_window: bool,
}

/// The value that a routine's SET clause assigns while the routine runs.
#[derive(Clone, Debug, PartialEq)]
pub enum SettingValue {
    /// `TO value, ...`.
    Given(Vec<String>),
    /// FROM CURRENT.
    Current,
}

/// A routine's body.
#[derive(Clone, Debug, PartialEq)]
pub enum RoutineBody {
    /// `AS 'text'`. The second field is the text's byte offset in the statement, if it appears
    /// there verbatim.
    Source(String, Option<usize>),
    /// The source of a BEGIN ATOMIC or RETURN body, and its byte offset in the statement.
    Sql(String, usize),
}

/// Identifies a routine in DROP, ALTER and similar statements.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineName {
    pub name: ObjectName,
    /// The argument types. `None` if they were omitted, which requires the name to be unique.
    pub args: Option<Vec<(ArgMode, TypeName)>>,
}

/// The keyword with which a statement refers to routines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum RoutineKind {
    Function,
    Procedure,
    Routine,
    Aggregate,
}

/// DROP FUNCTION, PROCEDURE, ROUTINE or AGGREGATE.
#[derive(Clone, Debug, PartialEq)]
pub struct DropRoutine {
    pub kind: RoutineKind,
    pub routines: Vec<RoutineName>,
    pub if_exists: bool,
    pub cascade: bool,
}

/// ALTER FUNCTION, PROCEDURE, ROUTINE or AGGREGATE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterRoutine {
    pub kind: RoutineKind,
    pub routine: RoutineName,
    pub change: RoutineChange,
}

/// The action of ALTER FUNCTION, or of another statement that identifies a routine by its
/// signature.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum RoutineChange {
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
    Options(Box<RoutineOptions>),
    /// COMMENT ON FUNCTION.
    Comment(Option<String>),
}

/// DO.
#[derive(Clone, Debug, PartialEq)]
pub struct DoBlock {
    pub language: Option<Ident>,
    pub source: String,
    /// As in [`RoutineBody::Source`].
    pub source_position: Option<usize>,
}

/// CREATE TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTrigger {
    pub name: Ident,
    /// OR REPLACE.
    pub replace: bool,
    /// CONSTRAINT.
    pub is_constraint: bool,
    pub timing: TriggerTiming,
    /// Flags for INSERT, UPDATE, DELETE and TRUNCATE, in that order.
    pub events: [bool; 4],
    /// UPDATE OF.
    pub columns: Vec<Ident>,
    pub table: ObjectName,
    /// FROM.
    pub referenced: Option<ObjectName>,
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// REFERENCING OLD TABLE AS.
    pub old_table: Option<Ident>,
    /// REFERENCING NEW TABLE AS.
    pub new_table: Option<Ident>,
    pub for_each_row: bool,
    /// WHEN.
    pub condition: Option<Expr>,
    pub function: ObjectName,
    /// The arguments for the trigger function.
    pub arguments: Vec<String>,
}

/// DROP TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct DropTrigger {
    pub name: Ident,
    pub table: ObjectName,
    pub if_exists: bool,
    /// Has no effect, because no object can depend on a trigger.
    pub cascade: bool,
}

/// The triggers that ALTER TABLE ... ENABLE or DISABLE TRIGGER applies to.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum TriggerSelection {
    Named(Ident),
    All,
    User,
}

/// ALTER TABLE ... ENABLE or DISABLE TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct SetTriggerState {
    pub triggers: TriggerSelection,
    pub state: TriggerState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ArgMode {
    In,
    Out,
    InOut,
    Variadic,
    /// A column of RETURNS TABLE.
    Table,
}

impl ArgMode {
    /// Returns the letter used in `pg_proc.proargmodes`.
    pub fn letter(self) -> u8 {
        match self {
            ArgMode::In => b'i',
            ArgMode::Out => b'o',
            ArgMode::InOut => b'b',
            ArgMode::Variadic => b'v',
            ArgMode::Table => b't',
        }
    }

    pub fn is_input(self) -> bool {
        matches!(self, ArgMode::In | ArgMode::InOut | ArgMode::Variadic)
    }

    pub fn is_output(self) -> bool {
        matches!(self, ArgMode::Out | ArgMode::InOut | ArgMode::Table)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum TriggerTiming {
    Before,
    After,
    InsteadOf,
}

/// Determines under which `session_replication_role` a trigger fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum TriggerState {
    /// Fires unless the role is `replica`.
    Enabled,
    Disabled,
    /// ENABLE REPLICA: fires only if the role is `replica`.
    Replica,
    /// ENABLE ALWAYS.
    Always,
}

impl TriggerState {
    /// Returns the value of `pg_trigger.tgenabled`.
    pub fn letter(self) -> u8 {
        match self {
            TriggerState::Enabled => b'O',
            TriggerState::Disabled => b'D',
            TriggerState::Replica => b'R',
            TriggerState::Always => b'A',
        }
    }

    pub fn from_letter(letter: u8) -> Option<TriggerState> {
        use TriggerState::{Always, Disabled, Enabled, Replica};
        [Enabled, Disabled, Replica, Always].into_iter().find(|state| state.letter() == letter)
    }

    /// Returns whether the trigger fires. `is_replica` is true if `session_replication_role` is
    /// `replica`.
    pub fn fires(self, is_replica: bool) -> bool {
        match self {
            TriggerState::Enabled => !is_replica,
            TriggerState::Disabled => false,
            TriggerState::Replica => is_replica,
            TriggerState::Always => true,
        }
    }
}
