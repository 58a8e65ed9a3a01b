//! Renumbers the stored values of `regclass` and the other OID alias types in restored tables.
//!
//! Such a value can be part of any key, so the bulk load, which relies on the order of the backup,
//! cannot change it. Instead, the transaction that publishes a table rewrites its rows and index
//! entries. No other transaction knows the table yet, and a failed attempt leaves it as loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::rowenc::bucket::continue_scan;
use cairn_sql_catalog::rowenc::key::PREFIX_LEN;
use cairn_sql_catalog::rowenc::large_value::decode_row;
use cairn_sql_catalog::rowenc::layout::TableLayout;
use cairn_sql_catalog::rowenc::row::xid_of;
use cairn_sql_catalog::{Catalog, Descriptor, DescriptorKind, FIRST_USER_OID, TableDesc, TypeForm};
use cairn_sql_planner::bind::Binder;
use cairn_sql_planner::plan::{PlanSettings, with_limits};
use cairn_sql_types::{Datum, Oid, Record, Repr, Result, SqlError, TextContext, Type, TypeKind};
use cairn_txn::{Scan, Txn};

use super::{RestorePlan, RestoreScope};

/// Rewrites the tables of one attempt to publish a restore.
pub struct OidRewriter {
    objects: OidMap,
    roles: OidMap,
    /// The roles that the values so far name, by their OIDs in the backup.
    pub named_roles: BTreeSet<Oid>,
    pub warnings: Vec<String>,
    /// Counts the values of the current table that get another OID.
    changed: usize,
    /// Whether a value of the current table names no object of the target.
    has_dangling: bool,
}

/// Maps the OIDs of a backup to those of the target. It is injective, so keys stay unique.
struct OidMap {
    counterparts: BTreeMap<Oid, Oid>,
    /// The OIDs that name an object in the target.
    taken: BTreeSet<Oid>,
}

impl RestorePlan {
    /// Returns the new OIDs of the tables that need [`OidRewriter::rewrite`].
    pub fn tables_with_oids(&self) -> Vec<Oid> {
        let source = &self.selection.source;
        let found = self.selection.tables().filter(|table| {
            let has_storage = !table.indexes.is_empty() && !table.is_partitioned();
            has_storage && stored_kinds(table).any(|kind| has_aliases(source, kind))
        });
        found.map(|table| self.new_oid(table.id)).collect()
    }

    /// Returns a rewriter for a restore into `target`. An object that is not restored corresponds
    /// to itself if the target database still has it, and otherwise to the object of its name.
    pub fn oid_rewriter(&self, target: &Catalog, is_same_cluster: bool) -> OidRewriter {
        let (source, mut counterparts) = (&self.selection.source, self.renumbering.0.clone());
        counterparts.extend(self.selection.oids().into_iter().map(|old| (old, self.new_oid(old))));
        let mut taken: BTreeSet<Oid> = counterparts.values().copied().collect();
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
        }
        OidRewriter {
            objects: OidMap { counterparts, taken },
            roles: OidMap {
                counterparts: source.roles.iter().map(|role| (role.id, self.new_role(role.id))).collect(),
                taken: target.roles.iter().map(|role| role.id).collect(),
            },
            named_roles: BTreeSet::new(),
            warnings: Vec::new(),
            changed: 0,
            has_dangling: false,
        }
    }
}

impl OidRewriter {
    /// Rewrites a loaded table in the running statement of `txn`, unless no value changes.
    /// `catalog` has the table's database as restored, and `text` evaluates its index expressions.
    #[boxed]
    pub async fn rewrite(
        &mut self,
        txn: &mut Txn,
        catalog: &Arc<Catalog>,
        table: &TableDesc,
        text: &Arc<TextContext>,
    ) -> Result<()> {
        let layout = bound_layout(catalog, table, text)?;
        // An index expression can return an OID that is in no column.
        self.changed = table.row_expressions().filter(|key| has_aliases(catalog, key.ty.kind)).count();
        self.has_dangling = false;
        let (mut rest, mut row) = (Some(table.row_storage().scan_rows()), Vec::new());
        while rest.is_some() && self.changed == 0 {
            for (key, value) in next_entries(txn, &mut rest).await? {
                decode_row(txn, &layout.row, &key, &value, &mut row).await?;
                self.map_row(table, &mut row);
            }
        }
        if self.changed > 0 {
            // All deletions come first, because a row's new key can be the old key of another. The
            // statement does not see its own writes, so it can still read the old rows afterwards.
            for index in &table.indexes {
                rest = Some(table.storage_of(index).scan_entries());
                while rest.is_some() {
                    for (key, _) in next_entries(txn, &mut rest).await? {
                        txn.delete(key).await?;
                    }
                }
            }
            rest = Some(table.row_storage().scan_rows());
            while rest.is_some() {
                for (key, value) in next_entries(txn, &mut rest).await? {
                    decode_row(txn, &layout.row, &key, &value, &mut row).await?;
                    self.check_partition_keys(catalog, table, &row)?;
                    self.map_row(table, &mut row);
                    for (key, value) in encode_row(&layout, &row, xid_of(&value), text)? {
                        txn.put(key, value).await?;
                    }
                }
            }
        }
        if self.has_dangling {
            self.warnings.push(format!("table \"{}\" stores OIDs of objects that do not exist", table.name));
        }
        Ok(())
    }

    /// Fails with 0A000 if a row might belong in another partition after the rewrite.
    fn check_partition_keys(&mut self, catalog: &Catalog, table: &TableDesc, row: &[Datum]) -> Result<()> {
        for parent in catalog.ancestors(table).into_iter().filter_map(|id| catalog.table(id)) {
            for (column, value) in table.columns.iter().zip(row) {
                if partition_columns(parent).any(|position| parent.columns[position].name == column.name) {
                    let before = self.changed;
                    self.map_value(column.ty.kind, value);
                    if self.changed > before {
                        let feature = format!(
                            "restoring the partition key of table \"{}\" under new OIDs",
                            parent.name
                        );
                        return Err(SqlError::unsupported(feature));
                    }
                }
            }
        }
        Ok(())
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
            other => other.clone(),
        }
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

/// Returns whether a table stores OIDs within range values, whose bounds could change their order.
pub(super) fn ranges_store_oids(catalog: &Catalog, table: &TableDesc) -> bool {
    let is_affected = |kind: TypeKind| {
        range_subtype(catalog, kind).is_some_and(|subtype| {
            contains(catalog, subtype, &|part| part.is_oid_alias() || part.repr() == Repr::Record)
        })
    };
    stored_kinds(table).any(|kind| contains(catalog, kind, &is_affected))
}

/// Returns the positions of the columns that a table's partition key reads.
fn partition_columns(table: &TableDesc) -> impl Iterator<Item = usize> {
    table.partition_key.iter().flat_map(|key| &key.columns).flat_map(move |part| {
        let inputs = part.expression().into_iter().flat_map(|expression| &expression.columns);
        inputs.filter_map(move |attnum| table.position_of(*attnum)).chain(part.column())
    })
}

fn stored_kinds(table: &TableDesc) -> impl Iterator<Item = TypeKind> {
    let columns = table.columns.iter().map(|column| column.ty.kind);
    columns.chain(table.row_expressions().map(|expression| expression.ty.kind))
}

fn has_aliases(catalog: &Catalog, kind: TypeKind) -> bool {
    contains(catalog, kind, &TypeKind::is_oid_alias)
}

/// Returns whether a type, or that of an element or field at any depth, satisfies `test`.
fn contains(catalog: &Catalog, kind: TypeKind, test: &dyn Fn(TypeKind) -> bool) -> bool {
    let kind = kind.element().unwrap_or(kind);
    let fields = match catalog.get(kind.oid()) {
        Some(Descriptor::Type(ty)) => ty.fields().unwrap_or_default(),
        Some(Descriptor::Relation(table)) => table.row_fields(),
        _ => return test(kind),
    };
    test(kind) || fields.iter().any(|field| contains(catalog, field.ty.kind, test))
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

fn bound_layout(catalog: &Arc<Catalog>, table: &TableDesc, text: &Arc<TextContext>) -> Result<TableLayout> {
    let view = CatalogView { catalog: catalog.clone(), search_path: Vec::<String>::new().into() };
    let settings = PlanSettings { text: text.clone(), ..PlanSettings::default() };
    with_limits(|| Binder::new(&view, &settings, &[]).bind_table_expressions(table))?;
    Ok(TableLayout::new(table))
}

/// Reads the next chunk of a scan, and leaves what remains of the scan in `rest`.
async fn next_entries(txn: &mut Txn, rest: &mut Option<Scan>) -> Result<Vec<(Bytes, Bytes)>> {
    let mut entries = Vec::new();
    if let Some(scan) = rest.take() {
        let mut collect = |key: &[u8], value: &[u8]| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        };
        let resume = txn.scan(&scan, &mut collect).await?;
        *rest = continue_scan(scan, resume);
    }
    Ok(entries)
}

/// Returns the keys and values of a row, of its large values and of its index entries.
fn encode_row(
    layout: &TableLayout,
    row: &[Datum],
    xid: u32,
    text: &TextContext,
) -> Result<Vec<(Bytes, Bytes)>> {
    let (mut key, mut value, mut entries) = (Vec::new(), Vec::new(), Vec::<(Bytes, Bytes)>::new());
    layout.row_key(row, &mut key)?;
    for large in layout.large_row_value(row, &[], xid, &mut value)? {
        entries.extend(large.reference.chunk_keys(&key).enumerate().map(|(n, key)| (key, large.chunk(n))));
    }
    for index in &layout.indexes[1..] {
        entries.extend(index.entries(row, &key[PREFIX_LEN..], text)?);
    }
    entries.push((key.into(), value.into()));
    Ok(entries)
}
