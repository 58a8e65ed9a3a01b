//! Configurations of text search, which `regconfig` names.

use crate::{Result, SqlError, SqlState};

/// Those that there are, with their OIDs.
pub const ALL: [(u32, &str); 2] = [(3748, "simple"), (13164, "english")];

/// The name of one.
pub fn name(oid: u32) -> Option<&'static str> {
    ALL.iter().find(|(own, _)| *own == oid).map(|(_, name)| *name)
}

/// The OID of one by its name.
pub fn oid(name: &str) -> Result<u32> {
    let bare = name.strip_prefix("pg_catalog.").unwrap_or(name);
    ALL.iter().find(|(_, own)| *own == bare).map(|(oid, _)| *oid).ok_or_else(|| {
        let message = format!("text search configuration \"{name}\" does not exist");
        SqlError::new(SqlState::UNDEFINED_OBJECT, message)
    })
}
