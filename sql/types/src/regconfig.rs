//! The built-in text search configurations, which are the values of `regconfig`.

use crate::{Result, SqlError, SqlState};

/// The OID and name of each configuration.
pub const ALL: [(u32, &str); 2] = [(3748, "simple"), (13164, "english")];

/// Returns the name of the configuration with this OID.
pub fn name(oid: u32) -> Option<&'static str> {
    ALL.iter().find(|(candidate, _)| *candidate == oid).map(|(_, name)| *name)
}

/// Looks up a configuration by name, optionally qualified with `pg_catalog`.
pub fn oid(name: &str) -> Result<u32> {
    let bare = name.strip_prefix("pg_catalog.").unwrap_or(name);
    ALL.iter().find(|(_, candidate)| *candidate == bare).map(|(oid, _)| *oid).ok_or_else(|| {
        let message = format!("text search configuration \"{name}\" does not exist");
        SqlError::new(SqlState::UNDEFINED_OBJECT, message)
    })
}
