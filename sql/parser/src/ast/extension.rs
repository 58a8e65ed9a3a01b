//! AST for CREATE, ALTER and DROP EXTENSION.

use super::Ident;

/// CREATE EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateExtension {
    pub name: Ident,
    pub if_not_exists: bool,
    pub schema: Option<Ident>,
    pub version: Option<String>,
    /// CASCADE: also creates a required extension.
    pub cascade: bool,
}

/// ALTER EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterExtension {
    pub name: Ident,
    pub change: ExtensionChange,
}

/// The action of ALTER EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub enum ExtensionChange {
    /// `UPDATE [TO version]`.
    Update(Option<String>),
    SetSchema(Ident),
}

/// DROP EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct DropExtension {
    pub names: Vec<Ident>,
    pub if_exists: bool,
    pub cascade: bool,
}
