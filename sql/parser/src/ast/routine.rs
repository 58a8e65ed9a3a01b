//! Functions, procedures and triggers.

use super::{Expr, Ident, ObjectName, RoleName, TypeName};

/// CREATE FUNCTION or PROCEDURE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateRoutine {
    /// Name.
    pub name: ObjectName,
    /// PROCEDURE.
    pub is_procedure: bool,
    /// OR REPLACE.
    pub replace: bool,
    /// Arguments.
    pub args: Vec<RoutineArg>,
    /// RETURNS; columns of TABLE are among the arguments.
    pub returns: Option<ReturnType>,
    /// Options, as far as they were given.
    pub options: RoutineOptions,
    /// AS.
    pub body: Option<RoutineBody>,
}

/// An argument as written.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineArg {
    /// Name, where given.
    pub name: Option<Ident>,
    /// Mode.
    pub mode: ArgMode,
    /// Type.
    pub ty: RoutineType,
    /// DEFAULT.
    pub default: Option<Expr>,
}

/// A type where `table.column%TYPE` may stand.
#[derive(Clone, Debug, PartialEq)]
pub enum RoutineType {
    /// A type's name.
    Named(TypeName),
    /// `table.column%TYPE`
    OfColumn(ObjectName, Ident),
}

/// RETURNS.
#[derive(Clone, Debug, PartialEq)]
pub enum ReturnType {
    /// A type; SETOF.
    Type(RoutineType, bool),
    /// TABLE.
    Table,
}

/// Options of a routine; `None`: not said.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RoutineOptions {
    /// LANGUAGE.
    pub language: Option<Ident>,
    /// IMMUTABLE, STABLE or VOLATILE, in lower case.
    pub volatility: Option<&'static str>,
    /// STRICT.
    pub strict: Option<bool>,
    /// LEAKPROOF.
    pub leakproof: Option<bool>,
    /// SECURITY DEFINER.
    pub is_definer: Option<bool>,
    /// PARALLEL.
    pub parallel: Option<Ident>,
    /// COST.
    pub cost: Option<f64>,
    /// ROWS.
    pub rows: Option<f64>,
    /// SET name (`None` as value: FROM CURRENT), RESET name (`None` as a whole).
    pub settings: Vec<(String, Option<SettingValue>)>,
    /// WINDOW.
    pub is_window: bool,
}

/// What SET gives a setting while a routine runs.
#[derive(Clone, Debug, PartialEq)]
pub enum SettingValue {
    /// TO.
    Given(Vec<String>),
    /// FROM CURRENT.
    Current,
}

/// A routine's body.
#[derive(Clone, Debug, PartialEq)]
pub enum RoutineBody {
    /// AS: the text, and where it begins in the statement, if it stands there as it is.
    Source(String, Option<usize>),
    /// BEGIN ATOMIC or RETURN as written, and its byte offset in the statement.
    Sql(String, usize),
}

/// Routines as DROP and ALTER name them.
#[derive(Clone, Debug, PartialEq)]
pub struct RoutineName {
    /// Name.
    pub name: ObjectName,
    /// Types of the arguments; `None`: not said, for a name that is unique.
    pub args: Option<Vec<(ArgMode, TypeName)>>,
}

/// Which routines a statement is for.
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
    /// Which kind.
    pub kind: RoutineKind,
    /// Which.
    pub routines: Vec<RoutineName>,
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE.
    pub cascade: bool,
}

/// ALTER FUNCTION, PROCEDURE, ROUTINE or AGGREGATE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterRoutine {
    /// Which kind.
    pub kind: RoutineKind,
    /// Which.
    pub routine: RoutineName,
    /// What changes.
    pub change: RoutineChange,
}

/// What ALTER FUNCTION, and other statements that say which one by its arguments, change.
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
    /// LANGUAGE.
    pub language: Option<Ident>,
    /// The text.
    pub source: String,
    /// As in [`RoutineBody::Source`].
    pub source_position: Option<usize>,
}

/// CREATE TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTrigger {
    /// Name.
    pub name: Ident,
    /// OR REPLACE.
    pub replace: bool,
    /// CONSTRAINT.
    pub is_constraint: bool,
    /// When.
    pub timing: TriggerTiming,
    /// INSERT, UPDATE, DELETE, TRUNCATE.
    pub events: [bool; 4],
    /// UPDATE OF.
    pub columns: Vec<Ident>,
    /// Table.
    pub table: ObjectName,
    /// FROM.
    pub referenced: Option<ObjectName>,
    /// DEFERRABLE.
    pub deferrable: bool,
    /// INITIALLY DEFERRED.
    pub deferred: bool,
    /// REFERENCING OLD TABLE AS.
    pub old_table: Option<Ident>,
    /// REFERENCING NEW TABLE AS.
    pub new_table: Option<Ident>,
    /// FOR EACH ROW.
    pub for_each_row: bool,
    /// WHEN.
    pub condition: Option<Expr>,
    /// The function.
    pub function: ObjectName,
    /// Its arguments.
    pub arguments: Vec<String>,
}

/// DROP TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct DropTrigger {
    /// Name.
    pub name: Ident,
    /// Table.
    pub table: ObjectName,
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE: nothing depends on a trigger.
    pub cascade: bool,
}

/// Which triggers ALTER TABLE … ENABLE and DISABLE are for.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum TriggerSelection {
    Named(Ident),
    All,
    User,
}

/// ALTER TABLE … ENABLE TRIGGER.
#[derive(Clone, Debug, PartialEq)]
pub struct SwitchTriggers {
    /// Which.
    pub which: TriggerSelection,
    /// Their state from now on.
    pub state: TriggerState,
}

/// Which way an argument goes.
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
    /// As `pg_proc` has it.
    pub fn letter(self) -> u8 {
        match self {
            ArgMode::In => b'i',
            ArgMode::Out => b'o',
            ArgMode::InOut => b'b',
            ArgMode::Variadic => b'v',
            ArgMode::Table => b't',
        }
    }

    /// Whether callers give it.
    pub fn goes_in(self) -> bool {
        matches!(self, ArgMode::In | ArgMode::InOut | ArgMode::Variadic)
    }

    /// Whether it is part of the result.
    pub fn comes_out(self) -> bool {
        matches!(self, ArgMode::Out | ArgMode::InOut | ArgMode::Table)
    }
}

/// When a trigger runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum TriggerTiming {
    Before,
    After,
    InsteadOf,
}

/// Whether a trigger runs, by what `session_replication_role` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum TriggerState {
    /// Unless it is `replica`.
    Enabled,
    Disabled,
    /// ENABLE REPLICA: if it is `replica`.
    Replica,
    /// ENABLE ALWAYS.
    Always,
}

impl TriggerState {
    /// As `pg_trigger.tgenabled` has it.
    pub fn letter(self) -> u8 {
        match self {
            TriggerState::Enabled => b'O',
            TriggerState::Disabled => b'D',
            TriggerState::Replica => b'R',
            TriggerState::Always => b'A',
        }
    }

    /// The state of a letter.
    pub fn of_letter(letter: u8) -> Option<TriggerState> {
        use TriggerState::{Always, Disabled, Enabled, Replica};
        [Enabled, Disabled, Replica, Always].into_iter().find(|state| state.letter() == letter)
    }

    /// Whether it runs in a session whose role is `replica`, or another one.
    pub fn runs(self, is_replica: bool) -> bool {
        match self {
            TriggerState::Enabled => !is_replica,
            TriggerState::Disabled => false,
            TriggerState::Replica => is_replica,
            TriggerState::Always => true,
        }
    }
}
