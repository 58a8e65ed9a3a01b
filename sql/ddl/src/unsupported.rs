//! DROP for kinds of objects that users cannot create in Cairn, so that only built-in ones exist.

use cairn_sql_parser::ast::DropUnsupported;
use cairn_sql_types::{Result, SqlError, SqlState};

use crate::Ddl;
use crate::schema::undefined_schema;

impl Ddl<'_> {
    /// Reports that the object does not exist, or that it is built in and cannot be dropped.
    pub fn drop_unsupported(&mut self, drop: &DropUnsupported) -> Result<()> {
        let kind = drop.kind;
        for name in &drop.names {
            let missing = name.schema.as_ref().filter(|schema| self.catalog().schema_named(schema).is_none());
            let error = match missing {
                Some(schema) => undefined_schema(schema),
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
