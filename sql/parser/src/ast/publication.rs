//! AST for CREATE, ALTER and DROP PUBLICATION.

use super::{Expr, Ident, ObjectName, RoleName, StorageOptions};

#[derive(Clone, Debug, PartialEq)]
pub enum PublicationStatement {
    Create { name: Ident, all_tables: bool, objects: Vec<PublicationObject>, options: StorageOptions },
    Alter { name: Ident, change: PublicationChange },
    Drop { names: Vec<Ident>, if_exists: bool },
}

/// The action of ALTER PUBLICATION.
#[derive(Clone, Debug, PartialEq)]
pub enum PublicationChange {
    Add(Vec<PublicationObject>),
    Set(Vec<PublicationObject>),
    Drop(Vec<PublicationObject>),
    SetOptions(StorageOptions),
    OwnerTo(RoleName),
    RenameTo(Ident),
    /// COMMENT ON PUBLICATION.
    Comment(Option<String>),
}

/// An element of the list after FOR, ADD, SET or DROP.
#[derive(Clone, Debug, PartialEq)]
pub enum PublicationObject {
    /// `columns` is empty if there is no column list.
    Table { name: ObjectName, columns: Vec<Ident>, filter: Option<Box<Expr>> },
    /// TABLES IN SCHEMA. `None` stands for CURRENT_SCHEMA.
    Schema(Option<Ident>),
}

impl PublicationStatement {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            PublicationStatement::Create { .. } => "CREATE PUBLICATION",
            PublicationStatement::Alter { change: PublicationChange::Comment(_), .. } => "COMMENT",
            PublicationStatement::Alter { .. } => "ALTER PUBLICATION",
            PublicationStatement::Drop { .. } => "DROP PUBLICATION",
        }
    }
}
