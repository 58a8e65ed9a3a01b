//! AST for statements on text search configurations and dictionaries.

use cairn_sql_types::regconfig::SearchKind;

use super::{DefElem, Ident, ObjectName, RoleName};

/// CREATE, ALTER or DROP of a TEXT SEARCH CONFIGURATION or DICTIONARY.
#[derive(Clone, Debug, PartialEq)]
pub struct TextSearchStatement {
    pub kind: SearchKind,
    pub action: TextSearchAction,
}

#[derive(Clone, Debug, PartialEq)]
pub enum TextSearchAction {
    Create(ObjectName, Vec<DefElem>),
    Alter(ObjectName, TextSearchChange),
    Drop { names: Vec<ObjectName>, if_exists: bool, cascade: bool },
}

/// The action of ALTER TEXT SEARCH.
#[derive(Clone, Debug, PartialEq)]
pub enum TextSearchChange {
    RenameTo(Ident),
    OwnerTo(RoleName),
    SetSchema(Ident),
    /// Sets options of a dictionary. An option without a value is removed.
    Options(Vec<DefElem>),
    /// Changes the mapping of these token types. Only REPLACE can omit them, which means all.
    Mapping(Vec<Ident>, MappingChange),
}

/// A change to the dictionaries of a token type.
#[derive(Clone, Debug, PartialEq)]
pub enum MappingChange {
    Add(Vec<ObjectName>),
    Set(Vec<ObjectName>),
    Replace { old: ObjectName, new: ObjectName },
    Drop { if_exists: bool },
}

impl TextSearchStatement {
    /// Returns the command tag.
    pub fn tag(&self) -> &'static str {
        match (&self.action, self.kind) {
            (TextSearchAction::Create(..), SearchKind::Configuration) => "CREATE TEXT SEARCH CONFIGURATION",
            (TextSearchAction::Create(..), SearchKind::Dictionary) => "CREATE TEXT SEARCH DICTIONARY",
            (TextSearchAction::Alter(..), SearchKind::Configuration) => "ALTER TEXT SEARCH CONFIGURATION",
            (TextSearchAction::Alter(..), SearchKind::Dictionary) => "ALTER TEXT SEARCH DICTIONARY",
            (TextSearchAction::Drop { .. }, SearchKind::Configuration) => "DROP TEXT SEARCH CONFIGURATION",
            (TextSearchAction::Drop { .. }, SearchKind::Dictionary) => "DROP TEXT SEARCH DICTIONARY",
        }
    }
}
