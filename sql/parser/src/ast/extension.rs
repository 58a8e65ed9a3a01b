//! AST for CREATE, ALTER and DROP EXTENSION.

use super::{CommentTarget, GrantObjects, Ident};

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
    /// `ADD object` or `DROP object`.
    Member {
        is_added: bool,
        object: Box<ExtensionMember>,
    },
}

/// The object of ALTER EXTENSION … ADD or DROP.
#[derive(Clone, Debug, PartialEq)]
pub enum ExtensionMember {
    /// A list of one routine.
    Routine(Box<GrantObjects>),
    Other(CommentTarget),
}

/// CREATE or DROP EXTENSION FILE.
#[derive(Clone, Debug, PartialEq)]
pub enum ExtensionFileStatement {
    Create { name: String, contents: String, or_replace: bool },
    Drop { name: String, if_exists: bool },
}

impl ExtensionFileStatement {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            ExtensionFileStatement::Create { .. } => "CREATE EXTENSION FILE",
            ExtensionFileStatement::Drop { .. } => "DROP EXTENSION FILE",
        }
    }
}

/// DROP EXTENSION.
#[derive(Clone, Debug, PartialEq)]
pub struct DropExtension {
    pub names: Vec<Ident>,
    pub if_exists: bool,
    pub cascade: bool,
}
