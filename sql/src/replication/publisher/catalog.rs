//! Follows the catalog commit by commit, so that each change is decoded with the table definitions
//! and publications of its own time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_kv::encoding::take_i64;
use cairn_sql_catalog::cache::historical_version;
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_end, index_prefix};
use cairn_sql_catalog::{Catalog, Descriptor, TableDesc, codec};
use cairn_sql_types::{Oid, TextContext};
use cairn_txn::TxnError;

use super::reload::Reload;
use super::stream::StreamContext;
use super::table::PublishedTable;
use crate::Result;

/// Values in ascending order of the timestamp after which each applies.
type Versions<T> = Vec<(Timestamp, T)>;

/// The published tables during one interval.
pub struct CatalogHistory<'a> {
    cx: &'a StreamContext,
    /// The catalog at the end of the interval.
    catalog: Arc<Catalog>,
    /// By primary index. `None` means that the index is no longer published.
    tables: BTreeMap<Oid, Versions<Option<Arc<PublishedTable>>>>,
    text_contexts: Versions<Arc<TextContext>>,
    next_serial: u64,
}

impl<'a> CatalogHistory<'a> {
    /// Reads the catalog at `ts`.
    pub async fn open(cx: &'a StreamContext, ts: Timestamp) -> Result<CatalogHistory<'a>> {
        let mut catalog = cx.node.catalog_at(ts).await?;
        (catalog.database, catalog.version) = (cx.user.database, historical_version(ts));
        let catalog = Arc::new(catalog);
        let text_contexts = vec![(ts, Arc::new((cx.text_context)(catalog.clone())))];
        let mut history = CatalogHistory {
            cx,
            catalog: catalog.clone(),
            tables: BTreeMap::new(),
            text_contexts,
            next_serial: 0,
        };
        for table in catalog.tables() {
            history.add_version(table, ts)?;
        }
        Ok(history)
    }

    /// Moves on to the interval `(after, upto]`. Returns the tables that got a new primary index.
    ///
    /// Fails with 42704 if a publication has been dropped and not created again, because the
    /// consumer would otherwise confirm changes that it has not received.
    pub async fn advance(&mut self, after: Timestamp, upto: Timestamp) -> Result<Vec<Reload>> {
        self.text_contexts.drain(..self.text_contexts.len() - 1);
        self.tables.retain(|_, versions| {
            versions.drain(..versions.len() - 1);
            versions[0].0 = after;
            versions[0].1.is_some()
        });
        let mut reloads = Vec::new();
        for (ts, writes) in self.read_commits(after, upto).await? {
            self.apply(ts, &writes, &mut reloads)?;
        }
        let cx = self.cx;
        for name in &cx.options.publications {
            if self.catalog.publication(name).is_err() {
                cx.node.refresh_catalog(&cx.stop).await?;
                cx.node.catalog_of(cx.user.database).publication(name)?;
            }
        }
        Ok(reloads)
    }

    /// Returns the ascending primary indexes, grouped by the timestamp after which they count.
    pub fn indexes_by_start(&self) -> BTreeMap<Timestamp, Vec<Oid>> {
        let mut groups: BTreeMap<Timestamp, Vec<Oid>> = BTreeMap::new();
        self.tables
            .iter()
            .for_each(|(index, versions)| groups.entry(versions[0].0).or_default().push(*index));
        groups
    }

    /// Returns whether a published index is bucketed.
    pub fn is_bucketed(&self, index: Oid) -> bool {
        let mut tables = self.tables[&index].iter().filter_map(|(_, table)| table.as_ref());
        tables.any(|table| table.layout.primary().storage().is_bucketed)
    }

    /// Returns the table that publishes a change of `index` at `ts`.
    pub fn table_at(&self, index: Oid, ts: Timestamp) -> Option<&Arc<PublishedTable>> {
        version_at(self.tables.get(&index)?, ts)?.as_ref()
    }

    /// Returns the context for formatting a change at `ts`, which must be within the interval.
    pub fn text_at(&self, ts: Timestamp) -> &Arc<TextContext> {
        version_at(&self.text_contexts, ts).expect("the first version precedes the interval")
    }

    async fn read_commits(
        &self,
        after: Timestamp,
        upto: Timestamp,
    ) -> Result<BTreeMap<Timestamp, BTreeMap<Oid, Option<Descriptor>>>> {
        let [start, end] = [index_prefix(ids::DESCRIPTORS), index_end(ids::DESCRIPTORS)]
            .map(|key| Bytes::copy_from_slice(&key));
        let mut reader =
            self.cx.node.db().read_changes(ChangeQuery { start, end, after, upto, ..ChangeQuery::default() });
        let mut commits: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        while let Some(page) = reader.next_page(&self.cx.stop).await? {
            let mut rest = &page[..];
            while let Some(change) = Change::take(&mut rest).map_err(TxnError::Storage)? {
                let Some(id) = take_i64(&mut &change.key[PREFIX_LEN..]).map_err(TxnError::from)? else {
                    continue;
                };
                // An empty name marks an initial object that has been dropped.
                let object =
                    change.value.map(codec::decode).transpose()?.filter(|found| !found.name.is_empty());
                commits.entry(change.ts).or_default().insert(id as Oid, object);
            }
        }
        Ok(commits)
    }

    fn apply(
        &mut self,
        ts: Timestamp,
        writes: &BTreeMap<Oid, Option<Descriptor>>,
        reloads: &mut Vec<Reload>,
    ) -> Result<()> {
        let (before, old_text) = (self.catalog.clone(), self.text_at(ts).clone());
        let mut catalog = Catalog::clone(&before);
        // The conversion of an old row also writes the publications that were embedded in it.
        let (databases, others): (Vec<_>, Vec<_>) =
            writes.iter().partition(|(id, _)| before.database_by_id(**id).is_some());
        for (id, object) in databases.into_iter().chain(others) {
            catalog.update_from_row(*id, object.as_ref());
        }
        let catalog = Arc::new(catalog);
        let text = Arc::new((self.cx.text_context)(catalog.clone()));
        self.catalog = catalog.clone();
        self.text_contexts.push((ts.prev(), text.clone()));
        for id in affected_tables(&before, &catalog, writes.keys().copied()) {
            let old = before.table(id);
            let old_index = old.and_then(|old| primary_index(old));
            if let Some(versions) = old_index.and_then(|index| self.tables.get_mut(&index)) {
                versions.push((ts.prev(), None));
            }
            let Some(new) = catalog.table(id) else { continue };
            // The scan of a new index includes the changes at `ts`.
            let is_replaced = primary_index(new) != old_index;
            let table = self.add_version(new, if is_replaced { ts } else { ts.prev() })?;
            if let Some(table) = table.filter(|_| is_replaced) {
                let is_target_truncated = before
                    .table(table.target.id)
                    .is_some_and(|old| old.truncations != table.target.truncations);
                let rewritten = old
                    .filter(|old| old.truncations == new.truncations)
                    .map(|old| (old.clone(), old_text.clone()));
                reloads.push(Reload { ts, table, text: text.clone(), is_target_truncated, rewritten });
            }
        }
        Ok(())
    }

    fn add_version(
        &mut self,
        desc: &Arc<TableDesc>,
        after: Timestamp,
    ) -> Result<Option<Arc<PublishedTable>>> {
        let is_local = self.catalog.database_of(desc) == self.catalog.database;
        let Some(index) = primary_index(desc).filter(|_| is_local) else { return Ok(None) };
        self.next_serial += 1;
        let current = (&self.catalog, self.text_at(Timestamp::MAX));
        let table = PublishedTable::new(self.cx, current, desc, self.next_serial)?.map(Arc::new);
        if table.is_some() {
            self.tables.entry(index).or_default().push((after, table.clone()));
        }
        Ok(table)
    }
}

/// Returns a superset of the tables whose [`PublishedTable`] depends on the `changed` objects.
fn affected_tables(before: &Catalog, after: &Catalog, changed: impl Iterator<Item = Oid>) -> BTreeSet<Oid> {
    let (mut tables, mut affects_all) = (BTreeSet::new(), false);
    for id in changed {
        affects_all |= matches!(
            before.get(id),
            Some(Descriptor::Database(_) | Descriptor::Schema(_) | Descriptor::Type(_))
        );
        affects_all |= before.get(id).or(after.get(id)).and_then(Descriptor::as_publication).is_some();
        tables.insert(id);
        tables.extend(after.descendants(id));
    }
    if affects_all {
        tables.extend(after.tables().map(|table| table.id));
    }
    tables
}

fn primary_index(table: &TableDesc) -> Option<Oid> {
    table.indexes.first().filter(|_| !table.is_partitioned()).map(|index| index.id)
}

fn version_at<T>(versions: &[(Timestamp, T)], ts: Timestamp) -> Option<&T> {
    versions[..versions.partition_point(|(after, _)| *after < ts)].last().map(|(_, value)| value)
}
