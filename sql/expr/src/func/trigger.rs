//! The built-in trigger functions. Only a trigger can call them, so they are not in the registry.

use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext};

use super::comparison::compare_images;

/// The discriminants are PostgreSQL's OIDs, which triggers store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BuiltinTrigger {
    SuppressRedundantUpdates = 1291,
    TsvectorUpdate = 3752,
}

impl BuiltinTrigger {
    const ALL: [BuiltinTrigger; 2] = [Self::SuppressRedundantUpdates, Self::TsvectorUpdate];

    pub fn from_name(name: &str) -> Option<BuiltinTrigger> {
        Self::ALL.into_iter().find(|function| function.name() == name)
    }

    pub fn from_oid(oid: Oid) -> Option<BuiltinTrigger> {
        Self::ALL.into_iter().find(|function| *function as Oid == oid)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::SuppressRedundantUpdates => "suppress_redundant_updates_trigger",
            Self::TsvectorUpdate => "tsvector_update_trigger",
        }
    }

    /// Returns the cluster version from which all nodes have it, or 0 if every release does.
    pub fn first_cluster_version(self) -> u32 {
        match self {
            Self::SuppressRedundantUpdates => 4,
            Self::TsvectorUpdate => 0,
        }
    }
}

/// Returns the new row, or NULL if its binary form equals that of the old one. `is_generated`
/// marks the fields that are not computed yet, and follow from the others. Fails with 39P01 unless
/// the trigger fires before the update of a row.
pub fn suppress_redundant_update(
    context: &TextContext,
    is_update: bool,
    is_before: bool,
    rows: Option<(Datum, Datum)>,
    is_generated: &[bool],
) -> Result<Datum> {
    let inputs = |row: &Datum| {
        let Datum::Record(row) = row else { unreachable!("a trigger's row is a record") };
        let fields = row.fields.iter().zip(is_generated).filter(|(_, is_generated)| !**is_generated);
        Datum::record(fields.map(|(field, _)| field.clone()).collect())
    };
    let requirement = match rows {
        _ if !is_update => "on update",
        _ if !is_before => "before update",
        None => "for each row",
        Some((old, new)) => {
            let is_redundant = compare_images(&[inputs(&old), inputs(&new)], context)?.is_eq();
            return Ok(if is_redundant { Datum::Null } else { new });
        }
    };
    let message = format!("suppress_redundant_updates_trigger: must be called {requirement}");
    Err(SqlError::new(SqlState(*b"39P01"), message))
}
