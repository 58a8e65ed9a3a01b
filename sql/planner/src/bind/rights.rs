//! Which rights a statement takes, and whose: see [`crate::plan::needs`].

use super::Binder;
use super::coerce::at;
use super::target::Target;
use crate::ast::ObjectName;
use crate::catalog::TableDesc;
use crate::catalog::privilege::Rights;
use crate::error::Result;
use crate::types::Oid;

impl Binder<'_> {
    /// Whose rights count for what is being bound: in the query of a view its owner's. 0: those of who runs the statement.
    pub(super) fn on_behalf(&self) -> Oid {
        self.within.last().map_or(0, |view| on_behalf_below(view))
    }

    /// The same for the table of a target, which may lie below views.
    pub(super) fn on_behalf_below(&self, target: &Target) -> Oid {
        target.views().next().map_or_else(|| self.on_behalf(), |(view, _)| on_behalf_below(view))
    }

    /// Something is done with an object.
    pub(super) fn need(&mut self, object: Oid, rights: Rights) {
        self.needs.add(self.on_behalf(), object, rights);
    }

    /// Something is done with a column, which may be none of a table.
    pub(super) fn need_column(&mut self, column: (Oid, i16), rights: Rights) {
        self.needs.add_column(self.on_behalf(), column, rights);
    }

    /// A name has led to something in a schema, for which the plan takes the right where the name says it.
    pub(super) fn use_schema(&mut self, name: &ObjectName, schema: Oid) -> Result<()> {
        let said = name.schema.as_ref().and_then(|said| self.catalog.schema_oid(said));
        if let Some(said) = said {
            let position = self.within.is_empty().then_some(name.position);
            self.needs.add_schema(self.on_behalf(), said, position);
        }
        self.check_schema(name.schema.as_deref(), schema, name.position)
    }

    /// Fails where a name that has `said` a schema, or an OID, leads into one that the role may not use. That is asked at once:
    /// what is defined with the name has no plan, and keeps the OID.
    pub(super) fn check_schema(&self, said: Option<&str>, schema: Oid, position: usize) -> Result<()> {
        if said.is_none() || self.ignores_search_path() {
            return Ok(());
        }
        self.settings.text.check_schema_by_oid(schema).map_err(|error| at(error, position))
    }

    /// Something is done to columns of a target's table, or to its rows. The statement takes rights on what it names, and the
    /// owners of views take them on what is below those.
    pub(super) fn need_target(&mut self, target: &Target, columns: &[usize], rights: Rights) {
        self.note(|notes| {
            let (named, shown) = (target.named(), target.views().next_back().map(|(_, shown)| shown));
            for (n, column) in named.columns.iter().enumerate() {
                let position = shown.map_or(Some(n), |shown| shown.get(n).copied().flatten());
                if position.is_some_and(|position| columns.contains(&position)) {
                    notes.use_column((named.id, column.attnum));
                }
            }
        });
        let mut by = self.on_behalf();
        for (view, shown) in target.views().rev() {
            self.needs.add(by, view.id, rights);
            for (column, position) in view.columns.iter().zip(shown) {
                if position.is_some_and(|position| columns.contains(&position)) {
                    self.needs.add_column(by, (view.id, column.attnum), rights);
                }
            }
            by = on_behalf_below(view);
        }
        let table = &target.table;
        self.needs.add(by, table.id, rights);
        for position in columns {
            self.needs.add_column(by, (table.id, table.columns[*position].attnum), rights);
        }
    }
}

/// Whose rights count below a view. With `security_invoker` it is who runs the statement, whatever other views are around it.
fn on_behalf_below(view: &TableDesc) -> Oid {
    let is_invoker = view.view.as_ref().is_some_and(|described| described.runs_as_invoker());
    if is_invoker { 0 } else { view.owner }
}
