//! Protects the functions and text search objects from which index entries are computed.
//!
//! A write finds the old entries of a row by computing them again. If the result changed, the
//! entries would stay behind, so these objects cannot change while an index or a partition key uses
//! them. Dependencies keep them from being dropped.

use cairn_sql_catalog::dependency::{ObjectRef, Part};
use cairn_sql_catalog::{ObjectHeader, RowExpression, TableDesc};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};

use crate::Ddl;

impl Ddl<'_> {
    /// Fails with 0A000 if an index or partition key uses one of `affected`, which a change of the
    /// locked `object` alters.
    pub(crate) fn check_not_indexed(&self, object: &ObjectHeader, affected: &[Oid]) -> Result<()> {
        self.check_keys("changing", object, &|expression| {
            expression.objects().any(|id| affected.contains(&id))
        })
    }

    /// Fails with 0A000 if the function of an index or partition key finds `object` by its name.
    pub(crate) fn check_not_named_in_bodies(&self, object: &ObjectHeader) -> Result<()> {
        self.check_keys("renaming", object, &|expression| expression.body_objects.contains(&object.id))
    }

    fn check_keys(
        &self,
        verb: &str,
        object: &ObjectHeader,
        uses: &dyn Fn(&RowExpression) -> bool,
    ) -> Result<()> {
        let catalog = self.catalog();
        let Some(table) = catalog.tables().find(|table| key_expressions(table).any(uses)) else {
            return Ok(());
        };
        // If no index is affected, the partition key is.
        let index = table.indexes.iter().find(|index| index.expressions().any(uses));
        let part = index.map_or(Part::Whole, |index| Part::Index(index.id));
        let dependent = self.catalog_view().describe(&ObjectRef { object: table.id, part });
        let noun = if catalog.routine(object.id).is_some() { "function" } else { object.kind.noun() };
        let name = &object.name;
        let feature = format!("{verb} {noun} \"{name}\" while {dependent} depends on it");
        let hint = format!(
            "Have role \"{}\" drop {dependent} first, or change a copy of the {noun}.",
            self.role(table.owner)?.name
        );
        Err(SqlError::unsupported(feature).hint(hint))
    }

    /// Fails with 40001 if an object that a table's keys newly use has changed between the start of
    /// the statement, whose catalog computes the entries, and its locking.
    pub(crate) fn check_indexed_objects(&self, table: &TableDesc) -> Result<()> {
        let (Some(names), catalog) = (&self.eval.text.names, self.catalog()) else { return Ok(()) };
        let old = catalog.table(table.id).into_iter().flat_map(|old| key_expressions(old));
        let old: Vec<Oid> = old.flat_map(RowExpression::objects).collect();
        let has_changed = |id: Oid| {
            let configurations = names.search_configuration(id).zip(catalog.search_configuration(id));
            let versions = names.routine_version(id).zip(catalog.routine(id));
            configurations.is_some_and(|(then, now)| then != now)
                || versions.is_some_and(|(then, now)| then != now.version)
        };
        if key_expressions(table)
            .flat_map(RowExpression::objects)
            .any(|id| !old.contains(&id) && has_changed(id))
        {
            let message = "a function or text search configuration was changed concurrently";
            return Err(SqlError::new(SqlState::SERIALIZATION_FAILURE, message));
        }
        Ok(())
    }
}

/// Returns the expressions of a table's indexes and partition key.
fn key_expressions(table: &TableDesc) -> impl Iterator<Item = &RowExpression> {
    let generated = || table.columns.iter().flat_map(|column| &column.generated);
    table
        .row_expressions()
        .filter(move |expression| !generated().any(|other| std::ptr::eq(other, *expression)))
}
