//! Statements about schemas and databases.

use super::{Ident, RoleName, Statement};

/// CREATE SCHEMA.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateSchema {
    /// Name; absent: the owner's.
    pub name: Option<Ident>,
    /// AUTHORIZATION.
    pub owner: Option<RoleName>,
    /// IF NOT EXISTS.
    pub if_not_exists: bool,
    /// What is made along with it.
    pub elements: Vec<Statement>,
}

/// ALTER SCHEMA.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterSchema {
    /// Name.
    pub name: Ident,
    /// What changes.
    pub change: NamespaceChange,
}

/// What ALTER SCHEMA changes, and ALTER DATABASE like it.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum NamespaceChange {
    RenameTo(Ident),
    OwnerTo(RoleName),
}

/// CREATE DATABASE.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateDatabase {
    /// Name.
    pub name: Ident,
    /// OWNER.
    pub owner: Option<RoleName>,
    /// TEMPLATE.
    pub template: Option<String>,
    /// The others that are recorded.
    pub options: DatabaseOptions,
}

/// What databases allow; `None`: not said.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatabaseOptions {
    /// IS_TEMPLATE.
    pub is_template: Option<bool>,
    /// ALLOW_CONNECTIONS.
    pub allows_connections: Option<bool>,
    /// CONNECTION LIMIT.
    pub connection_limit: Option<i32>,
}

/// ALTER DATABASE.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterDatabase {
    /// Name.
    pub name: Ident,
    /// What changes.
    pub change: DatabaseChange,
}

/// What ALTER DATABASE changes.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum DatabaseChange {
    Namespace(NamespaceChange),
    Options(DatabaseOptions),
    Setting(SettingDefault),
}

/// SET or RESET of what sessions begin with.
#[derive(Clone, Debug, PartialEq)]
pub struct SettingDefault {
    /// The setting in lower case; `None`: RESET ALL.
    pub name: Option<String>,
    /// Values as text; `None`: RESET.
    pub value: Option<Vec<String>>,
}

/// DROP DATABASE.
#[derive(Clone, Debug, PartialEq)]
pub struct DropDatabase {
    /// Name.
    pub name: Ident,
    /// IF EXISTS.
    pub if_exists: bool,
    /// FORCE: sessions in it end.
    pub force: bool,
}

/// ALTER LARGE OBJECT … OWNER TO.
#[derive(Clone, Debug, PartialEq)]
pub struct AlterLargeObject {
    /// Its OID.
    pub object: u32,
    /// The new owner.
    pub owner: RoleName,
}
