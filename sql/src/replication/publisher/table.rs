//! How a stream's publications, taken together, publish one version of a table.

use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::descriptor::publication::{Inclusion, PublishedActions};
use cairn_sql_catalog::{Catalog, ColumnDesc, TableDesc};
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::PlanSettings;
use cairn_sql_types::{Datum, TextContext};

use super::decoder::TableSelection;
use super::event::RowChange;
use crate::{Result, SqlError, SqlState};

/// A table whose changes are published. Column positions refer to `desc`, unless noted.
pub struct PublishedTable {
    /// Distinguishes this value from all others of the stream.
    pub serial: u64,
    /// The catalog that `desc` belongs to.
    pub catalog: Arc<Catalog>,
    pub desc: Arc<TableDesc>,
    /// The table that the messages name: `desc` or a partitioned ancestor.
    pub target: Arc<TableDesc>,
    /// The published columns, in the order of `target`.
    pub columns: Vec<usize>,
    /// The positions of the same columns in `target`.
    pub target_columns: Vec<usize>,
    /// The columns of the replica identity index. Empty if there is none.
    pub key: Vec<usize>,
    /// The actions and the row filter of each publication.
    rules: Vec<(PublishedActions, Option<Program>)>,
    eval: EvalContext,
}

impl PublishedTable {
    /// Returns `None` if the selection does not include the table. Fails with 0A000 if its
    /// publications have different column lists.
    pub fn new(
        selection: &TableSelection,
        (catalog, text): (&Arc<Catalog>, &Arc<TextContext>),
        desc: &Arc<TableDesc>,
        serial: u64,
    ) -> Result<Option<PublishedTable>> {
        let TableSelection::Publications(names) = selection else {
            let visible =
                (0..desc.columns.len()).filter(|position| !desc.columns[*position].hidden).collect();
            let mut table = PublishedTable::without_rules(catalog, (desc, desc), visible, serial);
            table
                .rules
                .push((PublishedActions { insert: true, update: true, delete: true, truncate: true }, None));
            return Ok(desc.is_publishable().then_some(table));
        };
        let publications = names.iter().filter_map(|name| catalog.publication(name).ok());
        let publications = publications.filter(|found| found.via_root || !desc.is_partitioned());
        let inclusions: Vec<_> = publications.filter_map(|found| found.inclusion(catalog, desc)).collect();
        let topmost = inclusions.iter().min_by_key(|found| catalog.ancestors(found.target).len());
        let Some(topmost) = topmost else { return Ok(None) };
        let target = topmost.target;
        let mut table =
            PublishedTable::without_rules(catalog, (desc, target), listed_columns(topmost), serial);
        // A write that began before the publication existed was not checked for an identity.
        let has_identity = !table.key.is_empty() || desc.logs_whole_old_rows();
        let view = CatalogView { catalog: catalog.clone(), search_path: Arc::new([]) };
        let settings = PlanSettings { text: text.clone(), ..PlanSettings::default() };
        let binder = Binder::new(&view, &settings, &[]);
        for inclusion in &inclusions {
            // A publication of a lower ancestor adds only its actions.
            let source = if inclusion.target.id == target.id { inclusion } else { topmost };
            if listed_columns(source) != table.target_columns {
                let name = view.display_name(target);
                let message = format!(
                    "cannot use different column lists for table \"{name}\" in different publications"
                );
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            let mut filter =
                source.filter.map(|filter| binder.bind_row_filter(target, filter)).transpose()?;
            if let Some(filter) = &mut filter {
                filter.map_columns(&mut |position| own_position(desc, target, position));
            }
            let mut actions = inclusion.publication.actions;
            actions.update &= has_identity;
            actions.delete &= has_identity;
            table.rules.push((actions, filter.as_ref().map(Program::compile).transpose()?));
        }
        Ok(Some(table))
    }

    /// Returns whether a TRUNCATE of the table is published. That of a partition is not if its
    /// changes are sent under the name of an ancestor.
    pub fn publishes_truncate(&self) -> bool {
        self.target.id == self.desc.id && self.rules.iter().any(|(actions, _)| actions.truncate)
    }

    /// Returns what is published of the change of a row from `old` to `new`. An update that enters
    /// or leaves the row filter becomes an insertion or a deletion.
    pub fn published_change(
        &self,
        old: Option<Vec<Datum>>,
        new: Option<Vec<Datum>>,
    ) -> Result<Option<RowChange>> {
        let action: fn(&PublishedActions) -> bool = match (&old, &new) {
            (None, _) => |actions| actions.insert,
            (_, None) => |actions| actions.delete,
            _ => |actions| actions.update,
        };
        Ok(match (self.filter(old, action)?, self.filter(new, action)?) {
            (None, None) => None,
            (None, Some(new)) => Some(RowChange::Insert { new }),
            (Some(old), Some(new)) => Some(RowChange::Update { old, new }),
            (Some(old), None) => Some(RowChange::Delete { old }),
        })
    }

    fn without_rules(
        catalog: &Arc<Catalog>,
        (desc, target): (&Arc<TableDesc>, &Arc<TableDesc>),
        target_columns: Vec<usize>,
        serial: u64,
    ) -> PublishedTable {
        let key = target.replica_identity_index().into_iter().flat_map(|index| index.positions());
        PublishedTable {
            serial,
            catalog: catalog.clone(),
            desc: desc.clone(),
            target: target.clone(),
            columns: target_columns.iter().map(|position| own_position(desc, target, *position)).collect(),
            target_columns,
            key: key.map(|position| own_position(desc, target, position)).collect(),
            rules: Vec::new(),
            eval: EvalContext::constant(),
        }
    }

    /// Returns `row` if it passes the filter of some publication with the selected action.
    fn filter(
        &self,
        row: Option<Vec<Datum>>,
        selects: fn(&PublishedActions) -> bool,
    ) -> Result<Option<Vec<Datum>>> {
        let Some(row) = row else { return Ok(None) };
        for (_, filter) in self.rules.iter().filter(|(actions, _)| selects(actions)) {
            let result = filter.as_ref().map(|filter| filter.eval_row(&self.eval, &row)).transpose()?;
            if matches!(result, None | Some(Datum::Bool(true))) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}

/// Returns the position in `desc` of a column of its ancestor `target`.
fn own_position(desc: &TableDesc, target: &TableDesc, position: usize) -> usize {
    let found = desc.columns.iter().position(|own| own.name == target.columns[position].name);
    found.expect("a partition has the columns of its ancestors")
}

/// Returns the positions of the published columns in the target table.
fn listed_columns(Inclusion { target, columns, .. }: &Inclusion<'_>) -> Vec<usize> {
    let is_listed = |column: &ColumnDesc| match columns.is_empty() {
        true => !column.hidden && column.generated.is_none(),
        false => columns.contains(&column.attnum),
    };
    (0..target.columns.len()).filter(|position| is_listed(&target.columns[*position])).collect()
}
