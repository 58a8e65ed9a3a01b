//! Follows the catalog commit by commit, and within a transaction statement by statement, so that
//! each change is decoded with the table definitions and publications of its own time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_kv::encoding::take_i64;
use cairn_sql_catalog::cache::historical_version;
use cairn_sql_catalog::change_log::{DEFAULT_ANCHOR, LogLevel, LoggedDescriptor};
use cairn_sql_catalog::rowenc::ids;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_end, index_prefix};
use cairn_sql_catalog::{Catalog, Descriptor, TableDesc, codec};
use cairn_sql_types::{Oid, TextContext};
use cairn_txn::TxnError;

use super::decoder::{DecoderOptions, TableSelection};
use super::table::PublishedTable;
use crate::{Result, SqlError, SqlState};

/// New descriptors by OID. `None` means dropped.
type DescriptorWrites = BTreeMap<Oid, Option<Descriptor>>;

/// The catalogs of one interval, with a position in it.
pub struct CatalogHistory {
    options: Arc<DecoderOptions>,
    /// The catalog before the commit of the current transaction.
    committed: CatalogVersion,
    /// That catalog with the transaction's schema changes so far, if it has made any.
    private: Option<CatalogVersion>,
    /// The catalog after each later commit of the interval.
    later: VecDeque<(Timestamp, Arc<Catalog>)>,
    next_serial: u64,
    /// The spans that contain all logs of the interval.
    pub log_spans: Arc<[(Bytes, Bytes)]>,
    /// Whether `log_spans` is for an interval without schema changes, and so can serve the next.
    are_spans_stable: bool,
}

/// A catalog, and what has been derived from it so far.
struct CatalogVersion {
    catalog: Arc<Catalog>,
    text: Option<Arc<TextContext>>,
    /// `None` means that the table is not published.
    tables: BTreeMap<Oid, Option<Arc<PublishedTable>>>,
}

impl CatalogHistory {
    /// Reads the catalog at `ts`. Fails with 55000 if the selected tables were not logged then.
    pub async fn open(options: Arc<DecoderOptions>, ts: Timestamp) -> Result<CatalogHistory> {
        let mut catalog = options.node.catalog_at(ts).await?;
        (catalog.database, catalog.version) = (options.database, historical_version(ts));
        let required = match options.tables {
            TableSelection::Publications(_) => LogLevel::Published,
            TableSelection::All => LogLevel::All,
        };
        if catalog.log_level(options.database) < required {
            let message = "can no longer get changes from this replication slot";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .detail("The slot was created by a version that did not log changes.")
                .hint("Drop the slot, create it again, and copy the tables again."));
        }
        let committed = CatalogVersion::new(Arc::new(catalog));
        Ok(CatalogHistory {
            options,
            committed,
            private: None,
            later: VecDeque::new(),
            next_serial: 0,
            log_spans: Vec::new().into(),
            are_spans_stable: false,
        })
    }

    /// Moves on to the interval `(after, upto]`.
    ///
    /// Fails with 42704 if a publication has been dropped and not created again, because the
    /// consumer would otherwise confirm changes that it has not received.
    pub async fn advance(&mut self, after: Timestamp, upto: Timestamp) -> Result<()> {
        self.begin_transaction(Timestamp::MAX);
        let (options, mut last) = (self.options.clone(), self.committed.catalog.clone());
        let mut written: Vec<Arc<TableDesc>> = Vec::new();
        for (ts, writes) in read_commits(&options, after, upto).await? {
            let mut catalog = Catalog::clone(&last);
            for (id, object) in &writes {
                catalog.update(*id, object.as_ref());
            }
            let tables = writes.values().flatten().filter_map(Descriptor::as_table);
            written.extend(tables.filter(|table| catalog.database_of(table) == options.database).cloned());
            last = Arc::new(catalog);
            self.later.push_back((ts, last.clone()));
        }
        if !self.are_spans_stable || !self.later.is_empty() {
            self.log_spans = self.find_log_spans(&last, &written).into();
            self.are_spans_stable = self.later.is_empty();
        }
        let TableSelection::Publications(names) = &options.tables else { return Ok(()) };
        for name in names {
            if last.publication(name).is_err() {
                options.node.refresh_catalog(&options.stop).await?;
                options.node.catalog_of(options.database).publication(name)?;
            }
        }
        Ok(())
    }

    /// Moves to the first record of a transaction that committed at `ts`. Its locks kept the
    /// definitions of its tables from changing between its writes and its commit.
    pub fn begin_transaction(&mut self, ts: Timestamp) {
        self.private = None;
        let count = self.later.partition_point(|(committed_at, _)| *committed_at < ts);
        if let Some((_, catalog)) = self.later.drain(..count).next_back() {
            self.committed = CatalogVersion::new(catalog);
        }
    }

    /// Applies a schema change of the current transaction.
    pub fn apply_uncommitted(&mut self, change: &LoggedDescriptor) -> Result<()> {
        let object = change.row.as_deref().map(codec::decode).transpose()?;
        let mut catalog = Catalog::clone(&self.current().catalog);
        catalog.update(change.id, object.as_ref());
        self.private = Some(CatalogVersion::new(Arc::new(catalog)));
        Ok(())
    }

    /// Returns a table that the current transaction has changed, or `None` if it is not published.
    pub fn table(&mut self, id: Oid) -> Result<Option<Arc<PublishedTable>>> {
        if let Some(known) = self.current().tables.get(&id) {
            return Ok(known.clone());
        }
        let (catalog, text) = (self.current().catalog.clone(), self.text());
        let desc = catalog.table(id).ok_or_else(|| {
            SqlError::new(
                SqlState::DATA_CORRUPTED,
                format!("the change log refers to the unknown table {id}"),
            )
        })?;
        self.next_serial += 1;
        let table = PublishedTable::new(&self.options.tables, (&catalog, &text), desc, self.next_serial)?;
        Ok(self.current().tables.entry(id).or_insert(table.map(Arc::new)).clone())
    }

    /// Returns the context for formatting the values of the current change.
    pub fn text(&mut self) -> Arc<TextContext> {
        let CatalogVersion { catalog, text, .. } = self.private.as_mut().unwrap_or(&mut self.committed);
        text.get_or_insert_with(|| Arc::new((self.options.text_context)(catalog.clone()))).clone()
    }

    /// Computes the spans for an interval that ends with the catalog `last`, and has `written` these
    /// versions of tables. A log can be in an index that the interval creates or drops.
    fn find_log_spans(&self, last: &Catalog, written: &[Arc<TableDesc>]) -> Vec<(Bytes, Bytes)> {
        let (first, database) = (&self.committed.catalog, self.options.database);
        let mut scope =
            last.database_by_id(database).map(|found| found.log_scope.clone()).unwrap_or_default();
        if cairn_raft::injected!(self.options.node.db().faults(), shrink_log_scope) {
            scope = cairn_sql_catalog::change_log::LogScope::of_publications(last, database);
        }
        let existing = first.tables().filter(|table| first.database_of(table) == database);
        let tables: Vec<&TableDesc> = existing.chain(written).map(|table| &**table).collect();
        let mut spans = scope.row_spans(last, &tables);
        spans.push((
            Bytes::from_static(&DEFAULT_ANCHOR),
            Bytes::copy_from_slice(&index_end(ids::CHANGE_LOGS)),
        ));
        spans
    }

    fn current(&mut self) -> &mut CatalogVersion {
        self.private.as_mut().unwrap_or(&mut self.committed)
    }
}

impl CatalogVersion {
    fn new(catalog: Arc<Catalog>) -> CatalogVersion {
        CatalogVersion { catalog, text: None, tables: BTreeMap::new() }
    }
}

async fn read_commits(
    options: &DecoderOptions,
    after: Timestamp,
    upto: Timestamp,
) -> Result<BTreeMap<Timestamp, DescriptorWrites>> {
    let [start, end] =
        [index_prefix(ids::DESCRIPTORS), index_end(ids::DESCRIPTORS)].map(|key| Bytes::copy_from_slice(&key));
    let mut reader =
        options.node.db().read_changes(ChangeQuery { start, end, after, upto, ..ChangeQuery::default() });
    let mut commits: BTreeMap<Timestamp, DescriptorWrites> = BTreeMap::new();
    while let Some(page) = reader.next_page(&options.stop).await? {
        let mut rest = &page[..];
        while let Some(change) = Change::take(&mut rest).map_err(TxnError::Storage)? {
            let Some(id) = take_i64(&mut &change.key[PREFIX_LEN..]).map_err(TxnError::from)? else {
                continue;
            };
            // An empty name marks an initial object that has been dropped.
            let object = change.value.map(codec::decode).transpose()?.filter(|found| !found.name.is_empty());
            commits.entry(change.ts).or_default().insert(id as Oid, object);
        }
    }
    Ok(commits)
}
