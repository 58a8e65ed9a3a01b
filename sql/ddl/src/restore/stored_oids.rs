//! Renumbers the stored values of `regclass` and the other OID alias types in restored tables.
//!
//! Such a value can be part of any key, so the bulk load, which relies on the order of the backup,
//! cannot change it. Instead, the transaction that publishes a table deletes its entries, and
//! inserts its rows again through [`TableWriter`]. No other transaction knows the table yet, and a
//! failed attempt leaves it as loaded.
//!
//! Partition bounds are renumbered too, and a row moves to the partition of its new key. Ranges and
//! range partitions depend on the order of the OIDs, so the restore fails if it invalidates one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::codec::Renumbering;
use cairn_sql_catalog::inheritance_tree::{InheritanceTree, TreeMember, spans_of};
use cairn_sql_catalog::rowenc::bucket::IndexStorage;
use cairn_sql_catalog::rowenc::large_value::decode_row;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::{
    Catalog, Descriptor, DescriptorKind, FIRST_USER_OID, IndexDesc, PartitionBound, RangeBoundDatum,
    RowExpression, TableDesc, TypeForm,
};
use cairn_sql_exec::ExecEnv;
use cairn_sql_exec::dml::writer::{TableWriter, WriteState};
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::ExclusionOp;
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::{PlanSettings, WriteConstraints, with_limits};
use cairn_sql_types::range::{self, Range};
use cairn_sql_types::{
    Datum, Field, Multirange, Oid, Record, Repr, Result, SqlError, TextContext, Type, TypeKind, compare,
};
use cairn_txn::{Scan, Txn};

use super::changed_code::ChangedCode;
use super::validation::Differences;
use super::{RestorePlan, RestoreScope, Selection};
use crate::index::conflicts::ConflictDetector;

/// Rewrites the tables of one attempt to publish a restore.
pub struct OidRewriter {
    objects: OidMap,
    roles: OidMap,
    /// The roles that the values so far name, by their OIDs in the backup.
    pub named_roles: BTreeSet<Oid>,
    pub warnings: Vec<String>,
    /// The tables whose loaded entries have been deleted, with their exclusion constraints.
    cleared: BTreeMap<Oid, (TableWriter, Vec<ConflictDetector>)>,
    has_new_oids: bool,
    /// `None` if no function or view differs from the backup.
    pub(super) changed_code: Option<ChangedCode>,
    /// Counts the values of the current table that get another OID.
    changed: usize,
    /// Whether a value of the current table names no object of the target.
    has_dangling: bool,
    /// Whether the new OIDs have reversed a range or merged the ranges of a multirange.
    has_invalid_range: bool,
}

/// Maps the OIDs of a backup to those of the target. It is injective, so values stay distinct.
struct OidMap {
    counterparts: BTreeMap<Oid, Oid>,
    /// The OIDs that name an object in the target.
    taken: BTreeSet<Oid>,
}

impl OidMap {
    /// Returns whether every value keeps its OID, even one that names no object of the backup.
    fn is_identity(&self) -> bool {
        self.counterparts.iter().all(|(old, new)| old == new)
            && self.taken.range(FIRST_USER_OID..).all(|oid| self.counterparts.contains_key(oid))
    }
}

impl Selection {
    /// Returns whether new OIDs can alter a stored value or the result of a check constraint.
    pub fn depends_on_oids(&self) -> bool {
        let differences = Differences { has_new_oids: true, changed_code: None };
        self.tables_with_oids().next().is_some()
            || self.tables().any(|table| differences.affect_table(&self.source, table))
    }

    /// Returns the OIDs in the backup of the tables that need [`OidRewriter::rewrite`].
    fn tables_with_oids(&self) -> impl Iterator<Item = Oid> {
        let source = &self.source;
        let found = self.tables().filter(move |table| {
            let has_storage = !table.indexes.is_empty() && !table.is_partitioned();
            has_storage && stored_kinds(table).any(|kind| has_aliases(source, kind))
                || is_partitioned_by_oids(source, table)
        });
        found.map(|table| table.id)
    }
}

impl RestorePlan {
    /// Returns the new OIDs of the tables that need [`OidRewriter::rewrite`].
    pub fn tables_with_oids(&self) -> Vec<Oid> {
        self.selection.tables_with_oids().map(|table| self.new_oid(table)).collect()
    }

    /// Returns the new OIDs of the tables that may need [`Differences::validate`].
    pub fn tables_to_validate(&self, rewriter: &OidRewriter) -> Vec<Oid> {
        let differences = Differences { has_new_oids: true, changed_code: None };
        let tables = self.selection.tables().filter(|table| {
            rewriter.changed_code.is_some() && table.has_rows() && !table.is_partitioned()
                || differences.affect_table(&self.selection.source, table)
        });
        tables.map(|table| self.new_oid(table.id)).collect()
    }

    /// Renumbers the partition bounds. It must precede [`RestorePlan::preview`] and
    /// [`RestorePlan::write`]. Fails with 0A000 if a range value in a bound becomes invalid.
    pub fn map_bounds(&mut self, rewriter: &mut OidRewriter) -> Result<()> {
        for (id, object) in &self.selection.objects {
            if object.as_table().is_none_or(|table| !is_partitioned_by_oids(&self.selection.source, table)) {
                continue;
            }
            let copy = self.placed_copy(object)?;
            let Some(mut bound) = copy.as_table().and_then(|table| table.bound.clone()) else { continue };
            rewriter.map_bound(&mut bound);
            if rewriter.has_invalid_range {
                return Err(order_changed(&object.name));
            }
            self.bounds.insert(*id, bound);
        }
        Ok(())
    }

    /// Returns a rewriter for a restore into `target`. An object that is not restored corresponds
    /// to itself if the target database still has it, and otherwise to the object of its name.
    pub fn oid_rewriter(&self, target: &Catalog, is_same_cluster: bool) -> OidRewriter {
        let (source, mut counterparts) = (&self.selection.source, self.renumbering.0.clone());
        counterparts.extend(self.selection.oids().into_iter().map(|old| (old, self.new_oid(old))));
        let mut taken: BTreeSet<Oid> = counterparts.values().copied().collect();
        let mut changed_code = None;
        if let RestoreScope::Table { source: root, database, .. } = &self.selection.scope {
            let before = names(source, source.database_of(&self.selection.objects[root]));
            let now = names(target, *database);
            let existing: BTreeSet<Oid> = now.values().copied().collect();
            let by_oid = before
                .values()
                .filter(|oid| is_same_cluster && existing.contains(*oid))
                .map(|oid| (*oid, *oid));
            let by_name = before.iter().filter_map(|(name, old)| Some((*old, *now.get(name)?)));
            for (old, new) in by_oid.chain(by_name) {
                if !taken.contains(&new) {
                    taken.insert(*counterparts.entry(old).or_insert(new));
                }
            }
            taken.extend(existing);
            let others = before.values().filter(|id| !self.selection.objects.contains_key(*id));
            let old: Vec<_> = others.filter_map(|id| source.get(*id)).collect();
            let new: Vec<_> = now.values().filter_map(|id| target.get(*id)).collect();
            let changed = ChangedCode::new(&old, &new, target, &Renumbering(counterparts.clone()));
            changed_code = Some(changed).filter(|changed| !changed.is_empty());
        }
        let has_new_oids = counterparts.range(FIRST_USER_OID..).any(|(old, new)| old != new);
        OidRewriter {
            objects: OidMap { counterparts, taken },
            roles: OidMap {
                counterparts: source.roles.iter().map(|role| (role.id, self.new_role(role.id))).collect(),
                taken: target.roles.iter().map(|role| role.id).collect(),
            },
            named_roles: BTreeSet::new(),
            warnings: Vec::new(),
            cleared: BTreeMap::new(),
            has_new_oids,
            changed_code,
            changed: 0,
            has_dangling: false,
            has_invalid_range: false,
        }
    }
}

impl OidRewriter {
    /// Returns what can alter the results of a table's constraints, once all tables are rewritten.
    pub fn differences(&self, table: Oid) -> Differences<'_> {
        let has_new_oids = self.has_new_oids || self.cleared.contains_key(&table);
        Differences { has_new_oids, changed_code: self.changed_code.as_ref() }
    }

    /// Rewrites a loaded table in the running statement of `txn`, unless no value changes.
    /// `catalog` has the table's database as restored, and `text` evaluates its index expressions.
    /// Rows can move between partitions, so that statement must rewrite all tables of
    /// [`RestorePlan::tables_with_oids`].
    ///
    /// Fails with 0A000 if a range or a partition bound becomes invalid, or if a row cannot move,
    /// and with 23502, 23505 or 23P01 if the new values violate a constraint.
    #[boxed]
    pub async fn rewrite(
        &mut self,
        node: &ExecEnv,
        txn: &mut Txn,
        catalog: &Arc<Catalog>,
        table: &TableDesc,
        text: &Arc<TextContext>,
    ) -> Result<()> {
        if table.is_partitioned() {
            return check_bounds(catalog, table);
        }
        let tree = with_binder(catalog, text, |binder| {
            binder.bind_table_expressions(table)?;
            binder.planner().root_tree_of(table)
        })?;
        let layout = TableLayout::new(table);
        let eval = EvalContext { text: text.clone(), ..EvalContext::constant() };
        // An index expression can return an OID that is in no column. Any expression can compare a
        // value that does not change with a constant that does.
        self.changed = table.row_expressions().filter(|key| uses_oids(catalog, table, key)).count();
        // The bounds can move past a row that does not change.
        self.changed += usize::from(is_partitioned_by_oids(catalog, table));
        if self.changed > 0 && self.objects.is_identity() && self.roles.is_identity() {
            // A needless rewrite would call the owner's functions, which can fail the restore.
            self.changed = 0;
        }
        self.has_dangling = false;
        let (mut rest, mut row) = (Some(table.row_storage().scan_rows()), Vec::new());
        while rest.is_some() && self.changed == 0 {
            for (key, value) in next_entries(txn, table.row_storage(), &mut rest).await? {
                decode_row(txn, &layout.row, &key, &value, &mut row).await?;
                self.map_row(table, &mut row);
            }
        }
        if self.changed > 0 {
            self.clear(txn, catalog, table).await?;
            // The other partitions that have received rows, by member index.
            let mut destinations = BTreeSet::new();
            rest = Some(table.row_storage().scan_rows());
            while rest.is_some() {
                for (key, value) in next_entries(txn, table.row_storage(), &mut rest).await? {
                    decode_row(txn, &layout.row, &key, &value, &mut row).await?;
                    self.map_row(table, &mut row);
                    if self.has_invalid_range {
                        return Err(order_changed(&table.name));
                    }
                    if let Some((tree, own)) = &tree
                        && !tree.row_fits_partition(*own, &row, &eval)
                    {
                        let root_row = tree.members[*own].to_root_row(&row);
                        let to = tree
                            .route_row(&root_row, &eval, &|_| false)
                            .map_err(|_| order_changed(&table.name))?;
                        let member = &tree.members[to];
                        if destinations.insert(to) {
                            check_move(catalog, tree, table, member)?;
                        }
                        self.clear(txn, catalog, &member.table).await?;
                        let mut moved = member.to_member_row(root_row);
                        // The destination may use the same row id, if one table is a restored copy.
                        let hidden = member.table.columns.iter().position(|column| column.hidden);
                        if let Some(hidden) = hidden {
                            let number = node.new_row_ids(1).await?;
                            let (writer, _) = &self.cleared[&member.table.id];
                            let id = writer.layout.new_row_id(number, |at| moved[at].clone());
                            moved[hidden] = Datum::Int8(id);
                        }
                        self.insert(txn, &member.table, &moved, &eval).await?;
                    } else {
                        layout.update_row_id(&mut row);
                        self.insert(txn, table, &row, &eval).await?;
                    }
                }
            }
            if !destinations.is_empty() {
                self.warnings.push(format!("rows of table \"{}\" moved to other partitions", table.name));
            }
        }
        if self.has_dangling {
            self.warnings.push(format!("table \"{}\" stores OIDs of objects that do not exist", table.name));
        }
        Ok(())
    }

    /// Deletes the loaded entries of a table, once. This must precede any write to it, because a
    /// row's new key can be the old key of another. The statement does not see its own writes, so
    /// it can still read the old rows afterwards.
    async fn clear(&mut self, txn: &mut Txn, catalog: &Arc<Catalog>, table: &TableDesc) -> Result<()> {
        if let Entry::Vacant(entry) = self.cleared.entry(table.id) {
            check_foreign_keys(catalog, table)?;
            let mut target = table.clone();
            // All entries are written again, so an index that awaits REINDEX is no obstacle.
            target.indexes.iter_mut().for_each(IndexDesc::refresh_collation_version);
            // A constraint that is NOT VALID does not apply to existing rows.
            for column in target.columns.iter_mut().filter(|column| !column.not_null) {
                column.not_null_constraint = None;
            }
            let detectors = exclusions_on_oids(catalog, &target)?;
            entry.insert((TableWriter::new(Arc::new(target), &WriteConstraints::default())?, detectors));
            for index in &table.indexes {
                let mut rest = Some(table.storage_of(index).scan_entries());
                while rest.is_some() {
                    for (key, _) in next_entries(txn, table.storage_of(index), &mut rest).await? {
                        txn.delete(key).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Inserts a row into a table that has been cleared.
    async fn insert(
        &mut self,
        txn: &mut Txn,
        table: &TableDesc,
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<()> {
        let (writer, detectors) =
            self.cleared.get_mut(&table.id).expect("a table is cleared before it is written");
        let with_hint = |error: SqlError| {
            error.hint(format!("Restore table \"{}\" into a new cluster, which keeps the OIDs.", table.name))
        };
        detectors.iter_mut().try_for_each(|detector| detector.add(row.to_vec(), eval)).map_err(with_hint)?;
        writer.insert(txn, &mut WriteState::new(true), row, eval).await.map_err(with_hint)
    }

    fn map_bound(&mut self, bound: &mut PartitionBound) {
        match bound {
            PartitionBound::List(items) => {
                for item in items {
                    item.value = self.map_value(item.ty.kind, &item.value);
                }
            }
            PartitionBound::Range { from, to } => {
                for edge in from.iter_mut().chain(to) {
                    if let RangeBoundDatum::Value(item) = edge {
                        item.value = self.map_value(item.ty.kind, &item.value);
                    }
                }
            }
            PartitionBound::Default | PartitionBound::Hash { .. } => {}
        }
    }

    fn map_row(&mut self, table: &TableDesc, row: &mut [Datum]) {
        for (column, value) in table.columns.iter().zip(row) {
            *value = self.map_value(column.ty.kind, value);
        }
    }

    fn map_value(&mut self, kind: TypeKind, value: &Datum) -> Datum {
        match value {
            Datum::Oid(old) if kind.is_oid_alias() => {
                let new = self.map_oid(kind, *old);
                self.changed += usize::from(new != *old);
                Datum::Oid(new)
            }
            Datum::Array(array) => {
                let element = kind.element().unwrap_or(array.element);
                let items = array.items.iter().map(|item| self.map_value(element, item)).collect();
                array.with_items(array.element, items)
            }
            Datum::Record(record) => {
                let fields = record.fields.iter().map(|(kind, field)| (*kind, self.map_value(*kind, field)));
                Datum::Record(Arc::new(Record::new(fields.collect(), record.names.clone())))
            }
            Datum::Range(old) => Datum::Range(Arc::new(self.map_range(old))),
            Datum::Multirange(old) => {
                let ranges = range::normalize(old.ranges.iter().map(|part| self.map_range(part)).collect());
                self.has_invalid_range |= ranges.len() != old.ranges.len();
                Datum::Multirange(Arc::new(Multirange { subtype: old.subtype, ranges }))
            }
            other => other.clone(),
        }
    }

    fn map_range(&mut self, old: &Range) -> Range {
        let mut new = old.clone();
        if let Some((lower, upper)) = &mut new.bounds {
            for value in lower.value.iter_mut().chain(&mut upper.value) {
                *value = self.map_value(old.subtype, value);
            }
            if let (Some(from), Some(to)) = (&lower.value, &upper.value) {
                self.has_invalid_range |= compare(from, to, old.subtype).is_gt();
            }
        }
        new
    }

    fn map_oid(&mut self, kind: TypeKind, old: Oid) -> Oid {
        let base = TypeKind::row_type_table(old);
        if base < FIRST_USER_OID {
            // Of the built-in objects that a value can name, only the initial schemas are copied.
            let copy = self.objects.counterparts.get(&old).filter(|_| kind == TypeKind::Regnamespace);
            return copy.copied().unwrap_or(old);
        }
        let is_role = kind == TypeKind::Regrole;
        self.named_roles.extend(is_role.then_some(old));
        let map = if is_role { &self.roles } else { &self.objects };
        if let Some(new) = map.counterparts.get(&base) {
            return old - base + new;
        }
        self.has_dangling = true;
        // The value must not come to name an unrelated object. Its complement is at the far end of
        // the OID space, and still differs from the other values.
        if map.taken.contains(&base) { !old } else { old }
    }
}

/// Returns whether a table stores composite values in ranges. The OIDs of their fields' types are
/// not renumbered.
pub(super) fn ranges_store_records(catalog: &Catalog, table: &TableDesc) -> bool {
    let is_affected = |kind: TypeKind| range_subtype(catalog, kind).is_some() && has_records(catalog, kind);
    stored_kinds(table).any(|kind| contains(catalog, kind, &is_affected))
}

/// Like [`ranges_store_records`], for the bounds of a table's partitions.
pub(super) fn bounds_store_records(catalog: &Catalog, table: &TableDesc) -> bool {
    partition_key_kinds(table).any(|kind| has_records(catalog, kind))
}

/// Returns a detector for each exclusion constraint that can depend on the order of OIDs.
fn exclusions_on_oids(catalog: &Catalog, table: &TableDesc) -> Result<Vec<ConflictDetector>> {
    let mut detectors = Vec::new();
    for (position, _) in table.deferred_keys() {
        let index = &table.indexes[position];
        // Equality of columns is not affected, because distinct values stay distinct.
        let compares_oids = index
            .columns
            .iter()
            .any(|part| part.exclusion_op != ExclusionOp::Equal && has_aliases(catalog, part.ty(table).kind));
        if compares_oids || index.expressions().any(|key| uses_oids(catalog, table, key)) {
            detectors.push(ConflictDetector::new(table, position)?);
        }
    }
    Ok(detectors)
}

/// Fails with 0A000 if a valid foreign key pairs an OID alias column of `table` with a column of
/// another type, whose values are not renumbered alike.
fn check_foreign_keys(catalog: &Catalog, table: &TableDesc) -> Result<()> {
    let mut own: BTreeSet<Oid> = catalog.ancestors(table).into_iter().collect();
    own.insert(table.id);
    let kind_of = |id: Oid, attnum: i16| {
        let table = catalog.table(id)?;
        Some(table.columns[table.position_of(attnum)?].ty.kind)
    };
    for child in catalog.tables() {
        for key in child.foreign_keys.iter().filter(|key| key.validated) {
            let is_mixed = |(from, to): (&i16, &i16)| {
                let ends = [(child.id, kind_of(child.id, *from)), (key.table, kind_of(key.table, *to))];
                ends[0].1 != ends[1].1
                    && ends
                        .iter()
                        .any(|(id, kind)| own.contains(id) && kind.is_some_and(TypeKind::is_oid_alias))
            };
            if key.columns.iter().zip(&key.referenced).any(is_mixed) {
                return Err(SqlError::unsupported(format!(
                    "restoring foreign key \"{}\" under new OIDs",
                    key.name
                ))
                .hint("Restore into a new cluster, which keeps the OIDs."));
            }
        }
    }
    Ok(())
}

/// Fails with 0A000 if the bounds of a table's partitions are reversed or overlap.
fn check_bounds(catalog: &Catalog, table: &TableDesc) -> Result<()> {
    let key = table.partition_key_columns();
    let bounds = catalog.children(table.id).filter_map(|child| child.bound.as_ref());
    // A list may repeat a value.
    let spans: BTreeSet<_> = bounds.flat_map(|bound| spans_of(bound, &key)).collect();
    let is_ordered = spans.iter().flat_map(|(start, end)| [start, end]).is_sorted();
    if is_ordered { Ok(()) } else { Err(order_changed(&table.name)) }
}

/// Fails with 0A000 unless every row of `from` is known to satisfy the constraints of `to`, which a
/// restore evaluates only in part. That holds for the valid constraints of the root.
fn check_move(catalog: &Catalog, tree: &InheritanceTree, from: &TableDesc, to: &TreeMember) -> Result<()> {
    let (root, table) = (&tree.table, &to.table);
    let has_own_key = table.indexes.iter().enumerate().any(|(at, index)| {
        let is_key = index.primary_key || at > 0 && (index.unique || index.deferred_key.is_some());
        let mut inherited = root.indexes.iter().zip(&to.indexes);
        is_key && !inherited.any(|(parent, own)| *own == Some(at) && !parent.is_incomplete)
    });
    let has_other_column = table.columns.iter().enumerate().any(|(at, column)| {
        let old = from.matching_position(table, at).map(|at| &from.columns[at]);
        old.is_some_and(|old| old.not_null != column.not_null || old.generated != column.generated)
    });
    let is_referenced = catalog.ancestors(from).into_iter().chain([from.id]).any(|id| {
        id != root.id && catalog.tables().flat_map(|other| &other.foreign_keys).any(|key| key.table == id)
    });
    if has_own_key
        || has_other_column
        || is_referenced
        || table.checks.len() > root.checks.iter().filter(|check| check.validated).count()
        || table.foreign_keys.len() > root.foreign_keys.iter().filter(|key| key.validated).count()
    {
        return Err(order_changed(&from.name).detail(format!(
            "A row would move to partition \"{}\", whose constraints may differ.",
            table.name
        )));
    }
    // Only a table that is partitioned by OIDs is certain to get its rows back after `clear`.
    if table.detach_pending || !is_partitioned_by_oids(catalog, table) {
        return Err(order_changed(&from.name));
    }
    Ok(())
}

fn order_changed(table: &str) -> SqlError {
    SqlError::unsupported(format!(
        "restoring table \"{table}\" under OIDs that break its ranges or partitions"
    ))
    .detail("The objects that its values name have other OIDs in the target, which may be in another order.")
    .hint(
        "The first restore into a new cluster keeps the OIDs, unless it is interrupted. \
         Otherwise, create the named objects in their original order and use RESTORE TABLE.",
    )
}

/// Returns whether the partition key of a table or of an ancestor contains an OID alias type.
fn is_partitioned_by_oids(catalog: &Catalog, table: &TableDesc) -> bool {
    let mut tables =
        catalog.ancestors(table).into_iter().chain([table.id]).filter_map(|id| catalog.table(id));
    tables.any(|table| partition_key_kinds(table).any(|kind| has_aliases(catalog, kind)))
}

fn partition_key_kinds(table: &TableDesc) -> impl Iterator<Item = TypeKind> {
    table.partition_key.iter().flat_map(|key| &key.columns).map(move |part| part.ty(table).kind)
}

fn stored_kinds(table: &TableDesc) -> impl Iterator<Item = TypeKind> {
    let columns = table.columns.iter().map(|column| column.ty.kind);
    columns.chain(table.row_expressions().map(|expression| expression.ty.kind))
}

/// Returns whether an expression reads or returns a value that contains an OID alias type.
fn uses_oids(catalog: &Catalog, table: &TableDesc, expression: &RowExpression) -> bool {
    let read = table.columns.iter().filter(|column| expression.columns.contains(&column.attnum));
    read.map(|column| column.ty).chain([expression.ty]).any(|ty| has_aliases(catalog, ty.kind))
}

fn has_records(catalog: &Catalog, kind: TypeKind) -> bool {
    contains(catalog, kind, &|part| part.repr() == Repr::Record)
}

fn has_aliases(catalog: &Catalog, kind: TypeKind) -> bool {
    contains(catalog, kind, &TypeKind::is_oid_alias)
}

/// Returns whether a type, or that of an element, field or bound at any depth, satisfies `test`.
pub(super) fn contains(catalog: &Catalog, kind: TypeKind, test: &dyn Fn(TypeKind) -> bool) -> bool {
    let kind = kind.element().unwrap_or(kind);
    if let Some(subtype) = range_subtype(catalog, kind) {
        return test(kind) || contains(catalog, subtype, test);
    }
    test(kind) || fields_of(catalog, kind).iter().any(|field| contains(catalog, field.ty.kind, test))
}

/// Returns the fields of a composite type or row type. Other types have none.
pub(super) fn fields_of(catalog: &Catalog, kind: TypeKind) -> &[Field] {
    match catalog.get(kind.oid()) {
        Some(Descriptor::Type(ty)) => ty.fields().unwrap_or_default(),
        Some(Descriptor::Relation(table)) => table.row_fields(),
        _ => &[],
    }
}

fn range_subtype(catalog: &Catalog, kind: TypeKind) -> Option<TypeKind> {
    match &catalog.get(kind.oid())?.as_type()?.form {
        TypeForm::Range { subtype, .. } | TypeForm::Multirange(subtype) => Some(*subtype),
        _ => None,
    }
}

/// Returns the OIDs of a database's objects by kind, schema, name and argument types.
fn names(catalog: &Catalog, database: Oid) -> BTreeMap<Vec<String>, Oid> {
    let type_name = |ty: Type| match catalog.type_header(ty.oid()) {
        Some(found) => format!("{}.{} {}", catalog.schema_name(found.schema), found.name, ty.kind.is_array()),
        None => ty.oid().to_string(),
    };
    let mut all = BTreeMap::new();
    for object in catalog.all().filter(|object| catalog.database_of(object) == database) {
        let container = catalog.get(object.schema).filter(|found| found.kind == DescriptorKind::Schema);
        let schema = container.map_or("", |found| found.name.as_str());
        let key = |kind: &str, name: &str| vec![kind.to_owned(), schema.to_owned(), name.to_owned()];
        let mut own = key(object.kind_noun(), &object.name);
        match object {
            Descriptor::Routine(routine) => {
                own.extend(routine.definition.signature().into_iter().map(type_name))
            }
            Descriptor::Operator(operator) => {
                own.extend(operator.definition.operands().into_iter().map(type_name))
            }
            Descriptor::Relation(table) => {
                all.extend(table.indexes.iter().map(|index| (key("index", &index.name), index.id)));
            }
            Descriptor::Type(ty) => all.extend([(key("array", &ty.name), ty.array)]),
            _ => {}
        }
        all.insert(own, object.id);
    }
    all
}

pub(super) fn with_binder<T>(
    catalog: &Arc<Catalog>,
    text: &Arc<TextContext>,
    bind: impl FnOnce(&mut Binder<'_>) -> Result<T>,
) -> Result<T> {
    let view = CatalogView { catalog: catalog.clone(), search_path: Vec::<String>::new().into() };
    let settings = PlanSettings { text: text.clone(), ..PlanSettings::default() };
    with_limits(|| bind(&mut Binder::new(&view, &settings, &[])))
}

/// Reads the next chunk of a scan, and leaves what remains of the scan in `rest`.
pub(super) async fn next_entries(
    txn: &mut Txn,
    index: IndexStorage,
    rest: &mut Option<Scan>,
) -> Result<Vec<(Bytes, Bytes)>> {
    let mut entries = Vec::new();
    if let Some(scan) = rest.take() {
        let mut collect = |key: &[u8], value: &[u8]| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        };
        let resume = txn.scan(&scan, &mut collect).await?;
        *rest = index.continue_scan(scan, resume);
    }
    Ok(entries)
}
