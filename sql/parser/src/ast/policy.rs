//! AST for row-level security policies.

use super::{Expr, Ident, ObjectName, RoleName};

/// CREATE POLICY.
#[derive(Clone, Debug, PartialEq)]
pub struct CreatePolicy {
    pub name: Ident,
    /// ON.
    pub table: ObjectName,
    /// True for AS PERMISSIVE, false for AS RESTRICTIVE.
    pub is_permissive: bool,
    /// FOR.
    pub command: PolicyCommand,
    /// The TO list. `None` stands for PUBLIC.
    pub roles: Vec<Option<RoleName>>,
    pub using: Option<Expr>,
    /// WITH CHECK.
    pub check: Option<Expr>,
}

/// ALTER POLICY.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterPolicy {
    pub name: Ident,
    /// ON.
    pub table: ObjectName,
    pub change: PolicyChange,
}

/// The action of ALTER POLICY.
#[derive(Clone, Debug, PartialEq)]
pub enum PolicyChange {
    RenameTo(Ident),
    /// Replaces the clauses that are given.
    Set {
        /// TO.
        roles: Option<Vec<Option<RoleName>>>,
        using: Option<Expr>,
        /// WITH CHECK.
        check: Option<Expr>,
    },
}

/// DROP POLICY.
#[derive(Clone, Debug, PartialEq)]
pub struct DropPolicy {
    pub name: Ident,
    /// ON.
    pub table: ObjectName,
    pub if_exists: bool,
}

/// The ROW LEVEL SECURITY actions of ALTER TABLE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowSecurity {
    /// ENABLE (true) or DISABLE (false).
    Enabled(bool),
    /// FORCE (true) or NO FORCE (false).
    Forced(bool),
}

/// The command to which a policy applies.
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
    /// Each command with its `pg_policy.polcmd` letter and its keyword.
    pub const NAMES: [(PolicyCommand, u8, &str); 5] = [
        (PolicyCommand::All, b'*', "ALL"),
        (PolicyCommand::Select, b'r', "SELECT"),
        (PolicyCommand::Insert, b'a', "INSERT"),
        (PolicyCommand::Update, b'w', "UPDATE"),
        (PolicyCommand::Delete, b'd', "DELETE"),
    ];

    fn letter_and_keyword(self) -> (u8, &'static str) {
        let found = PolicyCommand::NAMES.iter().find(|(command, ..)| *command == self);
        found.map_or((0, ""), |(_, letter, keyword)| (*letter, keyword))
    }

    /// Returns the value of `pg_policy.polcmd`.
    pub fn letter(self) -> u8 {
        self.letter_and_keyword().0
    }

    pub fn keyword(self) -> &'static str {
        self.letter_and_keyword().1
    }

    pub fn from_letter(letter: u8) -> Option<PolicyCommand> {
        PolicyCommand::NAMES.iter().find(|(_, entry, _)| *entry == letter).map(|(command, ..)| *command)
    }

    pub fn from_keyword(keyword: &str) -> Option<PolicyCommand> {
        let mut all = PolicyCommand::NAMES.iter();
        all.find(|(.., entry)| entry.eq_ignore_ascii_case(keyword)).map(|(command, ..)| *command)
    }
}
