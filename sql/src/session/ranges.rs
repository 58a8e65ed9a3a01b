//! Which ranges a table's keys lie in: ALTER … SPLIT AT and MERGE AT, and SHOW RANGES; and who leads them: ALTER RANGE.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::NodeId;
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Boundary, RangeId};
use cairn_txn::{Db, LockStrength, Txn, TxnError, TxnOptions};

use super::describe::text_column;
use super::plan_cache::Executable;
use super::view::View;
use super::{ResultSink, Session, SqlNode};
use crate::ast::{Execute, Ident, KeysOf, RelocateLease, SplitAt};
use crate::catalog::dependency::Part;
use crate::catalog::policy::Hold;
use crate::catalog::privilege::Rights;
use crate::catalog::{IndexColumn, TableDesc, oids};
use crate::copy::Format;
use crate::inspect::objects::Objects;
use crate::plan::OutputColumn;
use crate::plan::needs::Needs;
use crate::role::denied;
use crate::storage::entry::TableLayout;
use crate::storage::object_lock;
use crate::storage::{key, size};
use crate::types::{Datum, Oid, Type, TypeKind};
use crate::{Result, SqlError, SqlState};

/// The columns of SHOW RANGES. A bound that lies outside of what was asked for is NULL.
pub(super) fn columns() -> Vec<OutputColumn> {
    let number = |name| OutputColumn { ty: Type::new(TypeKind::Int8), ..text_column(name) };
    let (start, end) = (text_column("start_key"), text_column("end_key"));
    vec![
        start,
        end,
        number("range_id"),
        number("crew"),
        number("lease_holder"),
        text_column("replicas"),
        number("size_mb"),
        text_column("boundary"),
    ]
}

/// Why a range begins where it does, in a word.
fn reason(boundary: Boundary) -> &'static str {
    match boundary {
        Boundary::Asked => "asked",
        Boundary::Size => "size",
        Boundary::Load => "load",
        Boundary::Dropped => "dropped",
    }
}

/// Whether rows can be loaded into a table from here: all of it goes by the lease that the catalog has, too, as new tables do. Where
/// it `has_keys` that may be taken, this node must have that lease.
pub(super) fn can_load(db: &Db, table: &TableDesc, has_keys: bool) -> bool {
    table.indexes.iter().all(|index| {
        let (start, end) = (key::index_prefix(index.id), key::index_end(index.id));
        db.has_lease_of(&start, &end) || !has_keys && db.is_of_first_crew(&start, &end)
    })
}

/// Whether what a plan reads may lie in several crews.
pub(super) fn may_lie_apart(db: &Db, executable: &Executable) -> bool {
    let known = db.store().known();
    if known.captains().len() <= 1 {
        return false;
    }
    let mut captain = None;
    for index in executable.tables.iter().flat_map(|table| &table.indexes) {
        for range in known.over(&key::index_prefix(index.id), &key::index_end(index.id)).unwrap_or_default() {
            if *captain.get_or_insert(range.captain()) != range.captain() {
                return true;
            }
        }
    }
    // Partitions are not among its tables.
    !executable.plan.families.is_empty()
}

/// Waits for the transactions that have locked a relation against writers, and returns a
/// transaction that keeps new such locks off `table` until it is dropped.
///
/// These locks are held at every shard that existed when they were taken, so a change of the set of
/// shards voids them, whichever relation they are on. Honours `lock_timeout` and cancellation.
async fn lock_for_shard_change(view: &View, table: Oid) -> Result<Txn> {
    let db = view.node.db();
    let (first, end) = SqlNode::catalog_locks();
    loop {
        let mut txn = db.begin(TxnOptions { is_lasting: true, ..view.beside() });
        let locked = async {
            for lock in db.all_locks(&view.cancel).await? {
                if lock.strength >= LockStrength::Share && first <= lock.key && lock.key < end {
                    // One at a time, so that this wait cannot be part of a deadlock.
                    txn.lock(&lock.key, LockStrength::RowExclusive).await?;
                    txn.unlock(&lock.key, None).await?;
                }
            }
            txn.lock(&object_lock(table), LockStrength::RowExclusive).await
        }
        .await;
        match locked {
            Ok(()) => return Ok(txn),
            // A lease has moved.
            Err(TxnError::Retry { .. }) => db.store().env().runtime.sleep(Duration::from_millis(10)).await,
            Err(error) => return Err(error.into()),
        }
    }
}

impl Session {
    /// The index whose keys are meant, by its place in its table's descriptor.
    pub(super) fn index_of(&mut self, of: &KeysOf) -> Result<(Arc<TableDesc>, usize)> {
        let derived = self.derived();
        let (catalog, names) = (derived.view.catalog.clone(), derived.text.names.clone());
        let oid = names.and_then(|names| names.relation_oid(of.name.schema.as_deref(), &of.name.name));
        let missing =
            || SqlError::new(SqlState::UNDEFINED_TABLE, format!("relation \"{}\" does not exist", of.name));
        let oid = oid.ok_or_else(missing)?;
        let found = if of.index {
            let with = |table: &Arc<TableDesc>| {
                let position = table.indexes.iter().position(|index| index.id == oid)?;
                Some((table.clone(), position))
            };
            catalog.tables().find_map(with)
        } else {
            catalog.get(oid).filter(|table| !table.indexes.is_empty()).map(|table| (table.clone(), 0))
        };
        let (table, position) = found.ok_or_else(|| {
            let what = if of.index { "an index" } else { "a table" };
            let message = format!("\"{}\" is not {what}", of.name.name);
            SqlError::new(SqlState::WRONG_OBJECT_TYPE, message)
        })?;
        // No key ever lies in its own indexes.
        if table.is_partitioned() {
            let what = if of.index { "index" } else { "table" };
            let message = format!("\"{}\" is a partitioned {what}", of.name.name);
            let hint = "Ranges are those of its partitions: name one of these.";
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, message).hint(hint));
        }
        Ok((table, position))
    }

    pub(super) async fn split_at(&mut self, split: &SplitAt) -> Result<String> {
        let tag = if split.of.index { "ALTER INDEX" } else { "ALTER TABLE" };
        let clause = if split.merges { "MERGE AT" } else { "SPLIT AT" };
        self.check_alone(&format!("{tag} {clause}"))?;
        self.node.catch_up(&self.cancel).await?;
        let (table, position) = self.index_of(&split.of)?;
        self.check_manages_ranges(clause)?;
        let view = Arc::clone(&self.derived().view);
        if table.indexes[position].is_inverted() {
            let method = table.indexes[position].method.name();
            return Err(SqlError::unsupported(format!("{clause} of an index of type {method}")));
        }
        let layout = TableLayout::new(&table);
        let index = &layout.indexes[position];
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
            let name = Ident { name: split.of.name.name.clone(), position: 0 };
            let values = self.evaluate_arguments(&Execute { name, args: row.clone() }, &types).await?;
            let mut key = index.prefix.to_vec();
            for (value, column) in values.iter().zip(columns) {
                key::put_datum(&mut key, value, column.kind, column.descending, column.nulls_first);
            }
            keys.push(Bytes::from(key));
        }
        // A crew has keys of one index only: whatever lies behind, as all tables that are still to come, stays with the catalog.
        let end = Bytes::copy_from_slice(&key::index_end(table.indexes[position].id));
        if split.apart {
            // From behind, so that each range changes its crew once.
            keys.sort_unstable_by(|a, b| b.cmp(a));
        }
        // No rollback undoes what follows: a commit behind it would call canceled what is done.
        self.commit().await?;
        let known = self.node.db().store().known();
        let is_shard_bound = |key: &Bytes| {
            known.before(key).map(|range| range.captain()) != known.find(key).map(|range| range.captain())
        };
        let changes_shards = split.apart || split.merges && keys.iter().any(is_shard_bound);
        for key in &keys {
            let _table_lock = match changes_shards {
                true => Some(Box::pin(lock_for_shard_change(&view, table.id)).await?),
                false => None,
            };
            if self.cancel.is_canceled() {
                return Err(TxnError::Canceled.into());
            }
            if split.merges {
                self.node.db().merge_until(key, &self.cancel).await?;
            } else if split.apart {
                self.node.db().lead_apart(key, &end, &self.cancel).await?;
            } else {
                self.node.db().split(key).await?;
            }
        }
        // The next statement goes by what is known here: SHOW RANGES, or how far APART reaches.
        Box::pin(self.node.db().hear_of_bounds(&keys, !split.merges, &self.cancel)).await;
        Ok(tag.into())
    }

    pub(super) async fn relocate_lease(&mut self, relocate: RelocateLease) -> Result<String> {
        const TAG: &str = "ALTER RANGE";
        self.check_alone(TAG)?;
        self.node.catch_up(&self.cancel).await?;
        self.check_manages_ranges("RELOCATE LEASE")?;
        Box::pin(self.node.db().survey()).await;
        let (captain, to) = self.check_relocation(relocate)?;
        if Box::pin(self.node.db().is_drained(to)).await {
            let hint = "It takes leases again when it has been restarted.";
            return Err(
                SqlError::new(SqlState::OBJECT_NOT_IN_STATE, format!("node {to} is drained")).hint(hint)
            );
        }
        self.node.db().relocate(captain, to, &self.cancel).await?;
        Ok(TAG.into())
    }

    /// The captain whose lease is meant, and the node, if that node can hold it.
    fn check_relocation(
        &mut self,
        RelocateLease { range, node }: RelocateLease,
    ) -> Result<(RangeId, NodeId)> {
        let known = self.node.db().store().known();
        let found = u64::try_from(range).ok().and_then(|range| known.get(range));
        let found = found.ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_OBJECT, format!("range {range} does not exist"))
        })?;
        let mut voters = found.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter);
        let Some(to) = voters.find(|replica| u64::try_from(node) == Ok(replica.store)).map(|to| to.store)
        else {
            let message = format!("node {node} has no vote in range {range}");
            let hint = "cairn_internal.replicas shows the voters.";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint(hint));
        };
        Ok((found.captain(), to))
    }

    /// Fails unless the current role may change placement. Owning the table is not enough: these
    /// statements end leases, which can abort other roles' transactions and sessions.
    fn check_manages_ranges(&mut self, clause: &str) -> Result<()> {
        if self.present().acts_for(self.current_role(), oids::MANAGE_RANGES) {
            return Ok(());
        }
        Err(denied(format!("must be superuser or have privileges of pg_manage_ranges to use {clause}")))
    }

    /// Fails unless the current role may list the ranges of an index. Returns whether it may also
    /// see their boundary keys, which contain column values.
    fn check_show_ranges(&mut self, table: &TableDesc, position: usize) -> Result<bool> {
        let (role, catalog) = (self.current_role(), self.present());
        // A historical transaction passes an old descriptor.
        let index_id = table.indexes[position].id;
        let Some(table) = catalog.get(table.id) else { return Ok(false) };
        let has_policies = catalog.hold_of_policies(role, table) == Hold::Held;
        let mut needs = Needs::default();
        needs.add_schema(0, table.schema, None);
        needs.add(0, table.id, Rights::SELECT);
        let access = needs.check(&catalog, role);
        if (access.is_err() || has_policies) && catalog.acts_for(role, oids::MANAGE_RANGES) {
            return Ok(false);
        }
        access?;
        if has_policies {
            let message = format!("permission denied for ranges of table {}", table.name);
            return Err(
                denied(message).detail("They begin with keys of rows that row-level security may hide.")
            );
        }
        let Some(index) = table.indexes.iter().find(|index| index.id == index_id) else { return Ok(false) };
        let may_select = |part| !catalog.rights(role, table, part).within(Rights::SELECT).is_none();
        let may_select_column = |key: &IndexColumn| {
            let column = key.column().map(|at| &table.columns[at]);
            column.is_some_and(|column| column.hidden || may_select(Part::Column(column.attnum)))
        };
        // Keys of a secondary index end with the primary key.
        let mut key_columns = index.columns.iter().chain(&table.indexes[0].columns);
        Ok(may_select(Part::Whole) || index.predicate.is_none() && key_columns.all(may_select_column))
    }

    pub(super) fn show_ranges(
        &mut self,
        of: &KeysOf,
        sink: &mut dyn ResultSink,
        describe: bool,
        formats: &[Format],
    ) -> Result<()> {
        let (table, position) = self.index_of(of)?;
        let shows_keys = self.check_show_ranges(&table, position)?;
        // The store that serves it is founded anew, with one range.
        if self.node.stopped().is_some() {
            let hint = "cairn_internal.ranges shows what the store has.";
            return Err(SqlError::unsupported("SHOW RANGES on a stopped node").hint(hint));
        }
        let id = table.indexes[position].id;
        let (first, behind) = (key::index_prefix(id), key::index_end(id));
        let store = self.node.db().store();
        let (ranges, objects) = (store.known(), Objects::read(&**store.engine())?);
        // The names of keys are read there.
        if store.descriptor(FIRST_RANGE).is_none() {
            return Err(SqlError::unsupported("SHOW RANGES on a node that has no replica of the catalog"));
        }
        let columns = columns();
        if describe {
            sink.row_description(&columns, &[]);
        }
        let bound = |key: &[u8]| {
            if key <= &first[..] || key >= &behind[..] {
                Datum::Null
            } else if shows_keys {
                Datum::text(objects.name(key).key)
            } else {
                Datum::text("<insufficient privilege>")
            }
        };
        for range in ranges.iter() {
            if range.start[..] >= behind[..] || !range.end.is_empty() && range.end[..] <= first[..] {
                continue;
            }
            let holder = store.leaseholder_hint(range.captain());
            // Of what was asked for, as are the bounds.
            let end = if range.end.is_empty() { &behind[..] } else { (&range.end[..]).min(&behind[..]) };
            let bytes = size::of_span(self.node.db(), (&range.start[..]).max(&first[..]), end);
            let bytes = bytes.map_err(cairn_txn::TxnError::from)?;
            let stores: Vec<String> = range.members().keys().map(NodeId::to_string).collect();
            let row = [
                bound(&range.start),
                bound(&range.end),
                Datum::Int8(range.range as i64),
                Datum::Int8(range.captain() as i64),
                holder.map_or(Datum::Null, |node| Datum::Int8(node as i64)),
                Datum::text(format!("{{{}}}", stores.join(","))),
                Datum::Int8((bytes >> 20) as i64),
                if range.start[..] > first[..] { Datum::text(reason(range.boundary())) } else { Datum::Null },
            ];
            sink.row(&row, &columns, formats);
        }
        Ok(())
    }
}
