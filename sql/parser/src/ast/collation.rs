//! AST for CREATE, ALTER and DROP COLLATION.

use super::{Ident, ObjectName, RoleName};

/// A statement that defines or changes collations.
#[derive(Clone, Debug, PartialEq)]
pub enum CollationCommand {
    Create { name: ObjectName, if_not_exists: bool, source: CollationSource },
    Alter { name: ObjectName, change: CollationChange },
    Drop { names: Vec<ObjectName>, if_exists: bool, cascade: bool },
}

/// The definition in CREATE COLLATION.
#[derive(Clone, Debug, PartialEq)]
pub enum CollationSource {
    /// FROM: a copy of another collation.
    Copy(ObjectName),
    Options(LocaleOptions),
}

/// The locale options of CREATE COLLATION and CREATE DATABASE. `None` means not specified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LocaleOptions {
    pub provider: Option<String>,
    pub locale: Option<String>,
    pub lc_collate: Option<String>,
    pub lc_ctype: Option<String>,
    /// ICU_LOCALE or BUILTIN_LOCALE of a database.
    pub provider_locale: Option<String>,
    /// DETERMINISTIC of a collation.
    pub deterministic: Option<String>,
}

/// The action of ALTER COLLATION.
#[derive(Clone, Debug, PartialEq)]
pub enum CollationChange {
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
    RefreshVersion,
}

impl CollationCommand {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            CollationCommand::Create { .. } => "CREATE COLLATION",
            CollationCommand::Alter { .. } => "ALTER COLLATION",
            CollationCommand::Drop { .. } => "DROP COLLATION",
        }
    }
}
