//! AST for statements on schemas, databases and tablespaces, and for ALTER LARGE OBJECT.

use super::{Ident, RoleName, Statement};

/// CREATE SCHEMA.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateSchema {
    /// If omitted, the schema is named after its owner.
    pub name: Option<Ident>,
    /// AUTHORIZATION.
    pub owner: Option<RoleName>,
    pub if_not_exists: bool,
    /// Statements that are nested in the CREATE SCHEMA.
    pub elements: Vec<Statement>,
}

/// ALTER SCHEMA.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterSchema {
    pub name: Ident,
    pub change: SchemaAction,
}

/// The action of ALTER SCHEMA.
#[derive(Clone, Debug, PartialEq)]
pub enum SchemaAction {
    /// RENAME TO or OWNER TO.
    Namespace(NamespaceChange),
    /// `SET (name = value, …)`, which PostgreSQL does not have.
    SetOptions(super::StorageOptions),
}

/// An action that ALTER SCHEMA and ALTER DATABASE have in common.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum NamespaceChange {
    RenameTo(Ident),
    OwnerTo(RoleName),
}

/// CREATE DATABASE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateDatabase {
    pub name: Ident,
    pub owner: Option<RoleName>,
    pub template: Option<String>,
    pub tablespace: Option<String>,
    pub locale: super::LocaleOptions,
    pub options: DatabaseOptions,
}

/// Options of CREATE and ALTER DATABASE. `None` means not specified.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatabaseOptions {
    pub is_template: Option<bool>,
    /// ALLOW_CONNECTIONS.
    pub allows_connections: Option<bool>,
    pub connection_limit: Option<i32>,
}

/// ALTER DATABASE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterDatabase {
    pub name: Ident,
    pub change: DatabaseChange,
}

/// The action of ALTER DATABASE.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum DatabaseChange {
    Namespace(NamespaceChange),
    Options(DatabaseOptions),
    SetTablespace(String),
    Setting(SettingDefault),
}

/// SET or RESET of a setting's default value for new sessions.
#[derive(Clone, Debug, PartialEq)]
pub struct SettingDefault {
    /// The setting's lower-case name, or `None` for RESET ALL.
    pub name: Option<String>,
    /// The values as text, or `None` for RESET.
    pub value: Option<Vec<String>>,
}

/// DROP DATABASE.
#[derive(Clone, Debug, PartialEq)]
pub struct DropDatabase {
    pub name: Ident,
    pub if_exists: bool,
    /// FORCE: terminate the sessions that are connected to the database.
    pub force: bool,
}

/// ALTER LARGE OBJECT … OWNER TO.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterLargeObject {
    /// OID of the large object.
    pub object: u32,
    pub owner: RoleName,
}

/// CREATE, ALTER or DROP TABLESPACE.
#[derive(Clone, Debug, PartialEq)]
pub struct TablespaceStatement {
    pub name: String,
    pub action: TablespaceAction,
}

/// The action of a [`TablespaceStatement`].
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum TablespaceAction {
    Create { owner: Option<RoleName>, options: super::StorageOptions },
    Namespace(NamespaceChange),
    SetOptions(super::StorageOptions),
    ResetOptions(Vec<String>),
    Drop { if_exists: bool },
}
