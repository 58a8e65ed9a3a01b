//! CREATE, ALTER and DROP STATISTICS.

use super::{Ident, ObjectName, RoleName};

#[derive(Clone, Debug, PartialEq)]
pub enum StatisticsStatement {
    Create(CreateStatistics),
    Alter { name: ObjectName, if_exists: bool, change: StatisticsChange },
    Drop { names: Vec<ObjectName>, if_exists: bool },
}

#[derive(Clone, Debug, PartialEq)]
pub struct CreateStatistics {
    pub name: ObjectName,
    pub if_not_exists: bool,
    /// Empty for all kinds.
    pub kinds: Vec<Ident>,
    pub columns: Vec<Ident>,
    pub table: ObjectName,
}

#[derive(Clone, Debug, PartialEq)]
pub enum StatisticsChange {
    RenameTo(Ident),
    SetSchema(Ident),
    OwnerTo(RoleName),
    /// SET STATISTICS.
    SetTarget(i64),
}

impl StatisticsStatement {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            StatisticsStatement::Create(_) => "CREATE STATISTICS",
            StatisticsStatement::Alter { .. } => "ALTER STATISTICS",
            StatisticsStatement::Drop { .. } => "DROP STATISTICS",
        }
    }
}
