//! DROP of objects of which there are only those that are built in.

use super::Ddl;
use super::schema::no_schema;
use crate::ast::DropAbsent;
use crate::{Result, SqlError, SqlState};

impl Ddl<'_> {
    /// Says that there is no such object, or that it cannot go.
    pub fn drop_absent(&mut self, drop: &DropAbsent) -> Result<()> {
        let kind = drop.kind;
        for name in &drop.names {
            let missing = name.schema.as_ref().filter(|schema| self.catalog().schema_named(schema).is_none());
            let error = match missing {
                Some(schema) => no_schema(schema),
                None if kind.built_in.contains(&name.name.as_str()) => {
                    let message = format!(
                        "cannot drop {} {} because it is required by the database system",
                        kind.name, name.name
                    );
                    return Err(SqlError::new(SqlState::DEPENDENT_OBJECTS, message));
                }
                None => SqlError::new(kind.missing, format!("{} \"{name}\" does not exist", kind.name)),
            };
            if !drop.if_exists {
                return Err(error);
            }
            self.notice(SqlState::SUCCESS, format!("{}, skipping", error.message()));
        }
        Ok(())
    }
}
