//! Keeps new indexes and partitions, and tables after TRUNCATE or a rewrite, with their tenants.
//!
//! A split by load cuts the indexes of a group of tables at the same leading values. Storage that
//! is created later is cut like a *model*: an older index of its table, or of a sibling partition,
//! with the same leading columns. Each part then joins the shard of the model's part. Distributed
//! tables need none of this, because their keys start with the bucket.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::encoding;
use cairn_sql_catalog::rowenc::key::{PREFIX_LEN, index_end, index_prefix, rows_end};
use cairn_sql_catalog::{Catalog, IndexColumn, IndexDesc, TableDesc};
use cairn_sql_ddl::SchemaChanges;
use cairn_txn::Db;

use super::SqlNode;

/// The spans to move, by a key of the shard that should get them.
type Moves = BTreeMap<Bytes, Vec<(Bytes, Bytes)>>;

impl SqlNode {
    /// Starts to move the storage that a committed schema change has created. `before` is the
    /// catalog without it.
    pub(super) fn place_new_storage(&self, before: &Catalog, changes: &SchemaChanges) {
        let (db, mut moves) = (self.db().clone(), Moves::new());
        let tables = changes.descriptors.values().flatten().filter_map(|object| object.as_table());
        for table in tables.filter(|table| table.has_rows() && !table.is_temporary() && db.is_multi_shard()) {
            plan_moves(&db, before, table, &mut moves);
        }
        if moves.is_empty() {
            return;
        }
        // Spans that go to one shard move together.
        let (ranges, mut by_shard) = (db.store().cached_ranges(), BTreeMap::new());
        for (member, spans) in moves {
            let shard = ranges.find(&member).map(|range| range.shard);
            by_shard.entry(shard).or_insert_with(|| (member, Vec::new())).1.extend(spans);
        }
        let runtime = db.store().env().runtime.clone();
        let task = async move {
            for (member, mut spans) in by_shard.into_values() {
                spans.sort();
                if let Err(error) = db.join_group(&spans, &member).await {
                    tracing::warn!(%error, "could not move a new index to the shard of its table");
                }
            }
        };
        runtime.spawn("index placement", Box::pin(task));
    }
}

fn plan_moves(db: &Db, before: &Catalog, table: &TableDesc, moves: &mut Moves) {
    let old = before.table(table.id);
    let siblings =
        table.parents.iter().filter(|id| before.table(**id).is_some_and(|parent| parent.is_partitioned()));
    let models: Vec<&Arc<TableDesc>> =
        old.into_iter().chain(siblings.flat_map(|id| before.children(*id))).collect();
    let is_new =
        |index: &&IndexDesc| old.is_none_or(|old| old.indexes.iter().all(|other| other.id != index.id));
    for index in table.indexes.iter().filter(is_new).filter(|index| !table.storage_of(index).is_bucketed) {
        let candidates = models.iter().filter(|model| model.has_rows());
        let mut candidates =
            candidates.flat_map(|model| model.indexes.iter().map(move |other| (model, other)));
        let found = candidates.find_map(|(model, other)| {
            let shared = shared_columns((table, index), (model, other));
            let bounds = db.group_boundaries(
                &index_prefix(other.id).to_vec().into(),
                &rows_end(other.id).to_vec().into(),
            );
            // Any index follows a table that is in one shard.
            let fits = shared > 0 && bounds.len() > 1 || bounds.len() == 1 && other.id == model.indexes[0].id;
            fits.then_some((shared, bounds))
        });
        let Some((shared, bounds)) = found else { continue };
        let translate = |bound: &Bytes| -> Bytes {
            let (elements, mut rest) = (&bound[PREFIX_LEN..], &bound[PREFIX_LEN..]);
            let is_longer = (0..shared).all(|_| encoding::skip(&mut rest).is_ok());
            let len = if is_longer { elements.len() - rest.len() } else { elements.len() };
            [&index_prefix(index.id), &elements[..len]].concat().into()
        };
        let starts: Vec<Bytes> = bounds.iter().map(translate).collect();
        let ends = starts[1..].iter().cloned().chain([index_end(index.id).to_vec().into()]);
        for ((member, start), end) in
            bounds.into_iter().zip(&starts).zip(ends).filter(|((_, start), end)| *start < end)
        {
            moves.entry(member).or_default().push((start.clone(), end));
        }
    }
}

/// Returns the number of leading columns that two indexes encode alike.
fn shared_columns(
    (table, index): (&TableDesc, &IndexDesc),
    (model, other): (&TableDesc, &IndexDesc),
) -> usize {
    let describe = |table: &TableDesc, part: &IndexColumn| {
        let column = table.columns.get(part.column()?).filter(|column| !column.hidden)?;
        Some((column.name.clone(), part.key_type(table), part.descending, part.nulls_first))
    };
    let is_alike = |(own, others): &(&IndexColumn, &IndexColumn)| {
        describe(table, own).is_some_and(|own| Some(own) == describe(model, others))
    };
    if index.is_inverted() || other.is_inverted() {
        0
    } else {
        index.columns.iter().zip(&other.columns).take_while(is_alike).count()
    }
}
