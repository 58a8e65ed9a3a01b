//! Policies on rows.

use super::{Expr, Ident, ObjectName, RoleName};

/// CREATE POLICY.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatePolicy {
    /// Name.
    pub name: Ident,
    /// ON.
    pub table: ObjectName,
    /// AS PERMISSIVE rather than RESTRICTIVE.
    pub is_permissive: bool,
    /// FOR.
    pub command: PolicyCommand,
    /// TO; `None`: PUBLIC.
    pub roles: Vec<Option<RoleName>>,
    /// USING.
    pub using: Option<Expr>,
    /// WITH CHECK.
    pub check: Option<Expr>,
}

/// ALTER POLICY.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterPolicy {
    /// Name.
    pub name: Ident,
    /// ON.
    pub table: ObjectName,
    /// What changes.
    pub change: PolicyChange,
}

/// A change of ALTER POLICY.
#[derive(Clone, Debug, PartialEq)]
pub enum PolicyChange {
    /// RENAME TO.
    RenameTo(Ident),
    /// What is said anew.
    Set {
        /// TO.
        roles: Option<Vec<Option<RoleName>>>,
        /// USING.
        using: Option<Expr>,
        /// WITH CHECK.
        check: Option<Expr>,
    },
}

/// DROP POLICY.
#[derive(Clone, Debug, PartialEq)]
pub struct DropPolicy {
    /// Name.
    pub name: Ident,
    /// ON.
    pub table: ObjectName,
    /// IF EXISTS.
    pub if_exists: bool,
}

/// What ALTER TABLE says of ROW LEVEL SECURITY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowSecurity {
    /// ENABLE, or DISABLE.
    Enabled(bool),
    /// FORCE, or NO FORCE.
    Forced(bool),
}

/// What a policy is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum PolicyCommand {
    All,
    Select,
    Insert,
    Update,
    Delete,
}

impl PolicyCommand {
    /// All of them, as `pg_policy.polcmd` and as people call them.
    pub const NAMED: [(PolicyCommand, u8, &str); 5] = [
        (PolicyCommand::All, b'*', "ALL"),
        (PolicyCommand::Select, b'r', "SELECT"),
        (PolicyCommand::Insert, b'a', "INSERT"),
        (PolicyCommand::Update, b'w', "UPDATE"),
        (PolicyCommand::Delete, b'd', "DELETE"),
    ];

    fn named(self) -> (u8, &'static str) {
        let found = PolicyCommand::NAMED.iter().find(|(command, ..)| *command == self);
        found.map_or((0, ""), |(_, letter, word)| (*letter, word))
    }

    /// As `pg_policy.polcmd` has it.
    pub fn letter(self) -> u8 {
        self.named().0
    }

    /// `SELECT`
    pub fn word(self) -> &'static str {
        self.named().1
    }

    /// The command of a letter.
    pub fn of_letter(letter: u8) -> Option<PolicyCommand> {
        PolicyCommand::NAMED.iter().find(|(_, own, _)| *own == letter).map(|(command, ..)| *command)
    }

    /// The command of a word.
    pub fn of_word(word: &str) -> Option<PolicyCommand> {
        let mut all = PolicyCommand::NAMED.iter();
        all.find(|(.., own)| own.eq_ignore_ascii_case(word)).map(|(command, ..)| *command)
    }
}
