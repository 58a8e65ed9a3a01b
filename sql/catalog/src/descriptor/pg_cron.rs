//! Finds the tables of the `pg_cron` extension, which `pg_cron.sql` creates, and pauses its jobs.

use std::sync::Arc;

use cairn_sql_types::Oid;

use crate::settings::parse_bool;
use crate::{Catalog, Descriptor, ObjectHeader, TableDesc};

pub const NAME: &str = "pg_cron";

impl Catalog {
    /// Returns the member table with this name, if `extension` is an installation of `pg_cron`.
    pub fn cron_table(&self, extension: Oid, name: &str) -> Option<&Arc<TableDesc>> {
        self.get(extension).filter(|found| found.name == NAME)?;
        self.extension_members(extension)
            .filter_map(Descriptor::as_table)
            .find(|table| table.name == name && table.has_rows())
    }

    /// Returns whether an object is the table `cron.job`.
    pub fn is_cron_job_table(&self, object: &ObjectHeader) -> bool {
        object
            .member_of()
            .and_then(|id| self.cron_table(id, "job"))
            .is_some_and(|table| table.id == object.id)
    }
}

impl TableDesc {
    /// Returns whether the table has `cron_paused`, so that none of its jobs start.
    pub fn is_cron_paused(&self) -> bool {
        self.option("cron_paused").and_then(parse_bool).unwrap_or(false)
    }

    pub fn pause_cron(&mut self) {
        self.set_option("cron_paused", "true");
    }
}
