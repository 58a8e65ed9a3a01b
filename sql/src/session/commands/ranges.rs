//! Range administration statements: ALTER TABLE and ALTER INDEX … SPLIT AT and MERGE AT, SHOW
//! RANGES, and ALTER RANGE … RELOCATE LEASE.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::NodeId;
use cairn_raft::command::ReplicaRole;
use cairn_raft::{RangeId, SplitReason};
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::policy::RlsStatus;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::{key, object_lock, size};
use cairn_sql_catalog::{IndexColumn, TableDesc, oids};
use cairn_sql_exec::copy::Format;
use cairn_sql_parser::ast::{Execute, Ident, RelocateLease, SplitAt, TableOrIndex};
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_system::cairn_internal::objects::StoreObjects;
use cairn_sql_types::{Datum, Oid, Type, TypeKind};
use cairn_txn::strength::StrengthSet;
use cairn_txn::{Db, LockStrength, MAX_KEY_BYTES, Txn, TxnError, TxnOptions};

use super::context::CommandContext;
use crate::session::context::SessionContext;
use crate::session::prepared::describe::text_column;
use crate::session::prepared::plan_cache::Executable;
use crate::session::{ResultSink, SqlNode, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Returns the columns of SHOW RANGES. A bound outside the requested table or index is NULL.
pub(crate) fn columns() -> Vec<OutputColumn> {
    let number = |name| OutputColumn { ty: Type::new(TypeKind::Int8), ..text_column(name) };
    let (start, end) = (text_column("start_key"), text_column("end_key"));
    vec![
        start,
        end,
        number("range_id"),
        number("shard_id"),
        number("lease_holder"),
        text_column("replicas"),
        number("size_mb"),
        text_column("split_reason"),
    ]
}

/// Returns the `split_reason` shown for a range's start key.
fn split_reason(boundary: SplitReason) -> &'static str {
    match boundary {
        SplitReason::Manual => "manual",
        SplitReason::Size => "size",
        SplitReason::Load => "load",
        SplitReason::Dropped => "dropped",
    }
}

/// Returns whether this node can bulk load the table. Each of its indexes must be within one
/// shard, as new ones are. If it has keys that could collide with existing ones (`has_keys`), this
/// node must hold those leases.
pub(crate) fn can_bulk_load(db: &Db, table: &TableDesc, has_keys: bool) -> bool {
    table.index_storage().all(|index| {
        let (start, end) = index.bounds();
        db.has_lease_of(&start, &end) || !has_keys && db.is_in_one_shard(&start, &end)
    })
}

/// Returns whether the plan may read from more than one shard.
pub(crate) fn may_span_shards(db: &Db, executable: &Executable) -> bool {
    let range_cache = db.store().cached_ranges();
    if range_cache.shard_ids().len() <= 1 {
        return false;
    }
    let mut shard_id = None;
    for index in executable.tables.iter().flat_map(|table| table.index_storage()) {
        let (start, end) = index.bounds();
        for range in range_cache.covering(&start, &end).unwrap_or_default() {
            if *shard_id.get_or_insert(range.shard) != range.shard {
                return true;
            }
        }
    }
    // Partitions are not listed in `tables`, so assume that they may be in other shards.
    !executable.plan.inheritance_trees.is_empty()
}

/// Waits for the transactions that have locked a relation against writers, and returns a
/// transaction that keeps new such locks off `table` until it is dropped.
///
/// A change of the set of shards ends leases, which can abort these transactions, whichever
/// relation they have locked. Honours `lock_timeout` and cancellation.
#[boxed]
async fn lock_for_shard_change(view: &SessionContext, table: Oid) -> Result<Txn> {
    let db = view.node.db();
    let (first, end) = SqlNode::object_lock_span();
    loop {
        let mut txn = db.begin(TxnOptions { is_resumable: true, ..view.aux_txn_options() });
        let locked = async {
            for lock in db.all_locks(&view.cancel).await? {
                if lock.strength >= LockStrength::Share && first <= lock.key && lock.key < end {
                    // One at a time, so that this wait cannot be part of a deadlock.
                    txn.lock(&lock.key, LockStrength::RowExclusive).await?;
                    txn.unlock(&lock.key, StrengthSet::NONE).await?;
                }
            }
            txn.lock(&object_lock(table), LockStrength::RowExclusive).await
        }
        .await;
        match locked {
            Ok(()) => return Ok(txn),
            // A lease moved; try again.
            Err(TxnError::Retry { .. }) => db.store().env().runtime.sleep(Duration::from_millis(10)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Resolves the target table or index. Returns the table and the position of the index in its
/// descriptor.
fn resolve_target_index(cx: &mut CommandContext<'_>, of: &TableOrIndex) -> Result<(Arc<TableDesc>, usize)> {
    let (catalog, names) = (cx.view().catalog.clone(), cx.text().names.clone());
    let oid = names.and_then(|names| names.relation_oid(of.name.schema.as_deref(), &of.name.name));
    let missing =
        || SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{}\" does not exist", of.name));
    let oid = oid.ok_or_else(missing)?;
    let found = if of.is_index {
        catalog.index_by_id(oid).map(|(table, position)| (table.clone(), position))
    } else {
        catalog.table(oid).filter(|table| !table.indexes.is_empty()).map(|table| (table.clone(), 0))
    };
    let (table, position) = found.ok_or_else(|| {
        let what = if of.is_index { "an index" } else { "a table" };
        let message = format!("\"{}\" is not {what}", of.name.name);
        SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
    })?;
    // A partitioned table stores no keys in its own indexes.
    if table.is_partitioned() {
        let what = if of.is_index { "index" } else { "table" };
        let message = format!("\"{}\" is a partitioned {what}", of.name.name);
        let hint = "Name one of its partitions instead.";
        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint));
    }
    Ok((table, position))
}

/// Executes SPLIT AT or MERGE AT.
pub(crate) async fn split_at(cx: &mut CommandContext<'_>, split: &SplitAt) -> Result<String> {
    let tag = if split.target.is_index { "ALTER INDEX" } else { "ALTER TABLE" };
    let clause = if split.is_merge { "MERGE AT" } else { "SPLIT AT" };
    cx.check_not_in_block(&format!("{tag} {clause}"))?;
    cx.refresh_catalog().await?;
    let (table, position) = resolve_target_index(cx, &split.target)?;
    check_manages_ranges(cx, clause)?;
    let view = cx.view().clone();
    if table.indexes[position].is_inverted() {
        let method = table.indexes[position].method.name();
        return Err(SqlError::unsupported(format!("{clause} of an index of type {method}")));
    }
    let layout = TableLayout::new(&table);
    let index = &layout.indexes[position];
    if table.tablespace != 0 {
        return Err(SqlError::unsupported(format!("{clause} outside tablespace pg_default")));
    }
    if index.storage().is_bucketed {
        return Err(SqlError::unsupported(format!("{clause} in a distributed table"))
            .detail("Its buckets are divided among shards automatically."));
    }
    let elements = &table.indexes[position].columns;
    let mut keys = Vec::with_capacity(split.rows.len());
    for row in &split.rows {
        if row.len() > elements.len() {
            let (given, most) = (row.len(), elements.len());
            let message = format!("{clause} has {given} values, but the key has {most} columns");
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message).at(row[most].position));
        }
        let columns = &index.columns[..row.len()];
        let types: Vec<Type> = elements.iter().take(row.len()).map(|column| column.ty(&table)).collect();
        let name = Ident { name: split.target.name.name.clone(), position: 0 };
        let values = cx.evaluate_arguments(&Execute { name, args: row.clone() }, &types).await?;
        let mut key = key::index_prefix(index.id).to_vec();
        for (value, column) in values.iter().zip(columns) {
            key::put_datum(&mut key, value, column.kind, column.descending, column.nulls_first);
        }
        if key.len() > MAX_KEY_BYTES && !split.is_merge {
            let message = format!("a split key of {} bytes exceeds the limit of {MAX_KEY_BYTES}", key.len());
            return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
        }
        keys.push(Bytes::from(key));
    }
    // A new shard holds keys of one index only. Everything after the index, including all
    // future tables, stays in its current shard.
    let end = Bytes::copy_from_slice(&key::index_end(table.indexes[position].id));
    if split.new_shard {
        // Split in descending key order, so that each range changes its shard only once.
        keys.sort_unstable_by(|a, b| b.cmp(a));
    }
    // Commit first. What follows cannot be rolled back, and a later commit could report a
    // completed split as canceled.
    cx.commit().await?;
    let range_cache = cx.node().db().store().cached_ranges();
    let is_shard_bound = |key: &Bytes| {
        range_cache.ending_at(key).map(|range| range.shard) != range_cache.find(key).map(|range| range.shard)
    };
    let changes_shards = split.new_shard || split.is_merge && keys.iter().any(is_shard_bound);
    for key in &keys {
        let _table_lock = match changes_shards {
            true => Some(lock_for_shard_change(&view, table.id).await?),
            false => None,
        };
        if cx.cancel().is_canceled() {
            return Err(TxnError::Canceled.into());
        }
        if split.is_merge {
            cx.node().db().merge_cancelable(key, cx.cancel()).await?;
        } else if split.new_shard {
            cx.node().db().create_shard(key, &end, cx.cancel()).await?;
        } else {
            cx.node().db().split(key).await?;
        }
    }
    // Wait for the local range cache to learn the new bounds. The next statement, such as SHOW
    // RANGES or another split into a new shard, relies on it.
    cx.node().db().wait_for_boundaries(&keys, !split.is_merge, cx.cancel()).await;
    Ok(tag.into())
}

/// Executes ALTER RANGE … RELOCATE LEASE.
pub(crate) async fn relocate_lease(cx: &mut CommandContext<'_>, relocate: RelocateLease) -> Result<String> {
    const TAG: &str = "ALTER RANGE";
    cx.check_not_in_block(TAG)?;
    cx.refresh_catalog().await?;
    check_manages_ranges(cx, "RELOCATE LEASE")?;
    Box::pin(cx.node().db().refresh_range_cache()).await;
    let (shard_id, to) = check_relocation(cx.node().db(), relocate)?;
    if cx.node().db().is_drained(to).await {
        let hint = "The node accepts leases again after a restart.";
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, format!("node {to} is drained")).hint(hint));
    }
    cx.node().db().relocate_lease(shard_id, to, cx.cancel()).await?;
    Ok(TAG.into())
}

/// Returns the shard of `range` and the target node. Fails unless the node is a voter of
/// the range.
fn check_relocation(db: &Db, RelocateLease { range, node }: RelocateLease) -> Result<(RangeId, NodeId)> {
    let range_cache = db.store().cached_ranges();
    let found = u64::try_from(range).ok().and_then(|range| range_cache.get(range));
    let found = found
        .ok_or_else(|| SqlError::new(SqlState::UNDEFINED_OBJECT, format!("range {range} does not exist")))?;
    let mut voters = found.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter);
    let Some(to) = voters.find(|replica| u64::try_from(node) == Ok(replica.store)).map(|to| to.store) else {
        let message = format!("node {node} has no vote in range {range}");
        let hint = "cairn_internal.replicas shows the voters.";
        return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(hint));
    };
    Ok((found.shard, to))
}

/// Fails unless the current role may change placement. Owning the table is not enough: these
/// statements end leases, which can abort other roles' transactions and sessions.
fn check_manages_ranges(cx: &mut CommandContext<'_>, clause: &str) -> Result<()> {
    if cx.current_catalog().has_privs_of_role(cx.current_role(), oids::MANAGE_RANGES) {
        return Ok(());
    }
    Err(permission_denied(format!(
        "must be superuser or have privileges of pg_manage_ranges to use {clause}"
    )))
}

/// Fails unless the current role may list the ranges of an index. Returns whether it may also
/// see their boundary keys, which contain column values.
fn check_show_ranges(cx: &mut CommandContext<'_>, table: &TableDesc, position: usize) -> Result<bool> {
    let (role, catalog) = (cx.current_role(), cx.current_catalog());
    // A historical transaction passes an old descriptor.
    let index_id = table.indexes[position].id;
    let Some(table) = catalog.table(table.id) else { return Ok(false) };
    let has_policies = catalog.rls_status(role, table) == RlsStatus::Enforced;
    let mut required = RequiredPrivileges::default();
    required.add_schema(0, table.schema, None);
    required.add_any_column(0, table.id, Privileges::SELECT);
    let access = required.check(&catalog, role);
    if (access.is_err() || has_policies) && catalog.has_privs_of_role(role, oids::MANAGE_RANGES) {
        return Ok(false);
    }
    access?;
    if has_policies {
        let message = format!("permission denied for ranges of table {}", table.name);
        return Err(permission_denied(message)
            .detail("They begin with keys of rows that row-level security may hide."));
    }
    let Some(index) = table.indexes.iter().find(|index| index.id == index_id) else { return Ok(false) };
    let may_select =
        |part| !catalog.privileges(role, table, part).intersection(Privileges::SELECT).is_empty();
    let may_select_column = |key: &IndexColumn| {
        let column = key.column().map(|pos| &table.columns[pos]);
        column.is_some_and(|column| column.hidden || may_select(Part::Column(column.attnum)))
    };
    // Keys of a secondary index end with the primary key.
    let mut key_columns = index.columns.iter().chain(&table.indexes[0].columns);
    Ok(may_select(Part::Whole) || index.predicate.is_none() && key_columns.all(may_select_column))
}

/// Executes SHOW RANGES.
pub(crate) async fn show_ranges(
    cx: &mut CommandContext<'_>,
    of: &TableOrIndex,
    work: &StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    cx.refresh_privileges().await?;
    // The bootstrap superuser contacts the leaseholder only for an unknown relation.
    if resolve_target_index(cx, of).is_err() {
        cx.refresh_catalog().await?;
    }
    Box::pin(cx.node().db().refresh_range_cache()).await;
    send_ranges(cx, of, sink, work.is_simple, &work.formats)?;
    Ok("SHOW".into())
}

/// Sends one row for each cached range of a table or index.
fn send_ranges(
    cx: &mut CommandContext<'_>,
    of: &TableOrIndex,
    sink: &mut dyn ResultSink,
    describe: bool,
    formats: &[Format],
) -> Result<()> {
    let (table, position) = resolve_target_index(cx, of)?;
    let shows_keys = check_show_ranges(cx, &table, position)?;
    // A stopped store is served through a newly bootstrapped store with a single range.
    if cx.node().offline_notice().is_some() {
        let hint = "Query cairn_internal.ranges to list the ranges of the store.";
        return Err(SqlError::unsupported("SHOW RANGES on a stopped node").hint(hint));
    }
    let storage = table.storage_of(&table.indexes[position]);
    let (first, index_end) = storage.bounds();
    let objects = StoreObjects::from_catalog(&cx.view().catalog);
    let store = cx.node().db().store();
    let ranges = store.cached_ranges();
    let columns = columns();
    if describe {
        sink.row_description(&columns, &[]);
    }
    let bound = |key: &[u8]| {
        if key <= &first[..] || key >= &index_end[..] {
            Datum::Null
        } else if storage.is_bucketed && storage.tablespace == 0 {
            // A bound within a bucket may be a key of another table.
            Datum::text(format!("bucket {}", key[0] - BUCKET_BYTES.start))
        } else if shows_keys {
            Datum::text(objects.describe_key(key).key)
        } else {
            Datum::text("<insufficient privilege>")
        }
    };
    for range in ranges.iter() {
        if range.start[..] >= index_end[..] || !range.end.is_empty() && range.end[..] <= first[..] {
            continue;
        }
        let holder = store.leaseholder_hint(range.shard);
        // Like the bounds, the size covers only the requested table or index.
        let parts = storage.spans().map(|(start, end)| {
            (
                start.max(range.start.clone()),
                if range.end.is_empty() { end } else { end.min(range.end.clone()) },
            )
        });
        let sizes = parts
            .filter(|(start, end)| start < end)
            .map(|(start, end)| size::span_size(cx.node().db(), &start, &end));
        let bytes: cairn_kv::Result<u64> = sizes.sum();
        let bytes = bytes.map_err(cairn_txn::TxnError::from)?;
        let stores: Vec<String> = range.members().keys().map(NodeId::to_string).collect();
        let row = [
            bound(&range.start),
            bound(&range.end),
            Datum::Int8(range.range as i64),
            Datum::Int8(range.shard as i64),
            holder.map_or(Datum::Null, |node| Datum::Int8(node as i64)),
            Datum::text(format!("{{{}}}", stores.join(","))),
            Datum::Int8((bytes >> 20) as i64),
            if range.start[..] > first[..] {
                Datum::text(split_reason(range.split_reason()))
            } else {
                Datum::Null
            },
        ];
        sink.row(&row, &columns, formats);
    }
    Ok(())
}
