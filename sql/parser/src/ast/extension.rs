//! Extensions.

use super::Ident;

/// CREATE EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateExtension {
    /// Name.
    pub name: Ident,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// SCHEMA.
    pub schema: Option<Ident>,
    /// VERSION.
    pub version: Option<String>,
}

/// ALTER EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterExtension {
    /// Name.
    pub name: Ident,
    /// What changes.
    pub change: ExtensionChange,
}

/// A change of ALTER EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub enum ExtensionChange {
    /// UPDATE, perhaps TO a version.
    Update(Option<String>),
    /// SET SCHEMA.
    SetSchema(Ident),
}

/// DROP EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct DropExtension {
    /// Names.
    pub names: Vec<Ident>,
    /// IF EXISTS.
    pub if_exists: bool,
    /// CASCADE.
    pub cascade: bool,
}
