//! Foreign keys, and others that are looked at late, at work.
//!
//! While a statement runs, it is only noted which keys its new rows have and refer to, and which keys that others may refer
//! to went away. When it is through, and sees all that it has written, [`Links::settle`] looks at them:
//!
//! 1. rows that refer to what went away are deleted or changed, where the foreign key says so, which may let other keys go
//!    away, and so on;
//! 2. then nothing may refer to what is gone for good (NO ACTION);
//! 3. then what new rows refer to must exist ([`Txn::refer_to`]);
//! 4. and no two rows may have the same key where a constraint is looked at late ([`LateKey`]).
//!
//! All look at what is committed now, not at the snapshot. What is deferred is noted in the transaction, which
//! forgets it where it goes back to a savepoint, and is looked at when it commits.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;
use cairn_kv::{Timestamp, encoding};
use cairn_txn::{Isolation, LockStrength, Scan, Txn};

use super::lock_rows::changed_meanwhile;
use super::modify::{Assignments, assign};
use super::noted::{Note, Notes};
use super::scan::read_row;
use super::triggers::{Changed, StatementTriggers, Waiting};
use super::writer::{TableWriter, WriteOperation, WriteState};
use super::{Context, Meters, Operator, PlanRef, compile};
use crate::ast::RuleEvent;
use crate::catalog::family::Family;
use crate::catalog::{ForeignKeyDesc, LateKey, ReferentialAction, TableDesc};
use crate::exec::triggers::Event;
use crate::expr::{EvalContext, Program};
use crate::plan::access::AccessPlan;
use crate::plan::physical::children;
use crate::plan::physical::{Assignment, Node, Op};
use crate::plan::{Reference, Referrer, Rules, TableRules};
use crate::storage::EXISTENCE_LOCK;
use crate::storage::entry::{IndexLayout, TableLayout};
use crate::storage::key::{self, PREFIX_LEN};
use crate::types::{Datum, Oid, TextContext, TypeKind, is_equal, text_for_message, text_of};
use crate::{Result, SqlError, SqlState};

/// Keys that went away, and references, which are looked at together.
const BATCH: usize = 1024;

/// References that are noted before it is looked which of them are fine already.
const MANY: usize = 8192;

/// Keys that are looked at in one order, so that two who have the same ones wait for each other only once.
const ORDERED: usize = 1 << 16;

/// What a statement has changed that foreign keys have to look at.
#[derive(Debug, Default)]
pub struct Events {
    references: Vec<Refers>,
    /// How many of `references` come from WITH operations that ended before any key was removed.
    before_departures: usize,
    departures: Notes<Departure>,
    keyed: Notes<Keyed>,
    /// References that were looked at, and found missing, while the statement ran.
    missing: usize,
    /// Rows for triggers that run behind all this.
    pub changed: Notes<Changed>,
    /// State of the statement-level triggers.
    pub statements: StatementTriggers,
}

/// A row refers to a key.
#[derive(Clone, Debug)]
pub struct Refers {
    /// The row's table.
    pub table: Oid,
    /// The foreign key.
    constraint: Oid,
    /// The row.
    row: Bytes,
    /// The key in the referenced index; empty: it can have none.
    key: Bytes,
}

/// A row that others may refer to has gone, or has another key.
#[derive(Clone, Debug)]
pub struct Departure {
    of: Referenced,
    /// What was in these columns, and what is now, as records.
    old: Datum,
    new: Option<Datum>,
}

/// What the departures of a statement have in common.
#[derive(Clone, Debug, PartialEq)]
pub struct Referenced {
    /// The table.
    table: Oid,
    /// The foreign key that is to look at it; absent: all.
    constraint: Option<Oid>,
    /// Columns that foreign keys refer to, by position.
    columns: Arc<[usize]>,
}

impl Note for Departure {
    type Subject = Referenced;

    fn into_parts(self) -> (Referenced, [Option<Datum>; 2]) {
        (self.of, [Some(self.old), self.new])
    }

    fn from_parts(of: Referenced, [old, new]: [Option<Datum>; 2]) -> Departure {
        Departure { of, old: old.unwrap_or(Datum::Null), new }
    }
}

/// A row has come, or has another key, where no two may have the same.
#[derive(Clone, Debug)]
pub struct Keyed {
    /// Its table.
    pub table: Oid,
    /// The index.
    constraint: Oid,
    /// The row.
    row: Bytes,
    /// What the entries of all rows with this key begin with.
    key: Bytes,
}

impl Note for Keyed {
    type Subject = (Oid, Oid);

    fn into_parts(self) -> ((Oid, Oid), [Option<Datum>; 2]) {
        let record = |bytes: Bytes| Datum::record(vec![(TypeKind::Bytea, Datum::Bytea((&*bytes).into()))]);
        ((self.table, self.constraint), [Some(record(self.row)), Some(record(self.key))])
    }

    fn from_parts((table, constraint): (Oid, Oid), parts: [Option<Datum>; 2]) -> Keyed {
        let [row, key] = parts.map(|record| match record {
            Some(Datum::Record(record)) => match &record.fields[..] {
                [(_, Datum::Bytea(bytes))] => Bytes::copy_from_slice(bytes),
                _ => unreachable!("it was made of one byte string"),
            },
            _ => unreachable!("both are there"),
        });
        Keyed { table, constraint, row, key }
    }
}

/// An event that waits for the end of the transaction.
#[derive(Clone, Debug)]
pub enum Deferred {
    /// A reference to look at.
    Refers(Refers),
    /// A departure to look at.
    Departure(Departure),
    /// A trigger to run.
    Trigger(Waiting),
    /// A key to look at.
    Keyed(Keyed),
}

impl Deferred {
    /// The foreign key, the index of another one, or the constraint trigger.
    pub fn constraint(&self) -> Oid {
        match self {
            Deferred::Trigger(waiting) => waiting.trigger,
            Deferred::Refers(refers) => refers.constraint,
            Deferred::Departure(departure) => departure.of.constraint.expect("it is deferred for one"),
            Deferred::Keyed(keyed) => keyed.constraint,
        }
    }

    /// The table whose row has changed.
    pub fn table(&self) -> Oid {
        match self {
            Deferred::Trigger(waiting) => waiting.table,
            Deferred::Refers(refers) => refers.table,
            Deferred::Departure(departure) => departure.of.table,
            Deferred::Keyed(keyed) => keyed.table,
        }
    }
}

impl Events {
    /// Events that were deferred.
    pub fn deferred(events: impl IntoIterator<Item = Deferred>) -> Events {
        let mut all = Events::default();
        for event in events {
            match event {
                Deferred::Refers(refers) => all.references.push(refers),
                Deferred::Departure(departure) => all.departures.push(departure),
                Deferred::Keyed(keyed) => all.keyed.push(keyed),
                Deferred::Trigger(_) => unreachable!("the session runs triggers"),
            }
        }
        all
    }

    /// Marks the end of one of several write operations in a statement.
    pub fn end_operation(&mut self) {
        if self.departures.is_empty() {
            self.before_departures = self.references.len();
        }
    }

    fn is_empty(&self) -> bool {
        self.references.is_empty() && self.departures.is_empty() && self.keyed.is_empty()
    }

    fn append(&mut self, other: &mut Events, cx: &Context<'_>) -> Result<()> {
        self.references.append(&mut other.references);
        self.keyed.append(&mut other.keyed, cx)?;
        self.departures.append(&mut other.departures, cx)?;
        self.changed.append(&mut other.changed, cx)
    }

    /// Lets go of the memory of what can go to temporary files.
    pub fn keep(&mut self, cx: &Context<'_>) -> Result<()> {
        self.departures.keep(cx)?;
        self.keyed.keep(cx)?;
        self.changed.keep(cx)
    }

    /// Bytes held of what cannot, for accounting.
    pub fn memory(&self) -> usize {
        self.references.len() * 160
    }
}

/// The foreign keys of a table that is written to, and others that are looked at late.
#[derive(Debug)]
pub struct Relations {
    references: Vec<ReferencePlan>,
    /// Columns that others refer to.
    referenced: Arc<[usize]>,
    /// Indexes by position, with what says when they are looked at.
    late: Vec<(usize, LateKey)>,
}

#[derive(Debug)]
struct ReferencePlan {
    key: ForeignKeyDesc,
    columns: Vec<usize>,
    parent: Arc<TableDesc>,
    layout: TableLayout,
    access: AccessPlan,
    /// Where the other table is partitioned: its partitions, with their layouts.
    partitions: Option<(Arc<Family>, Vec<OnceLock<TableLayout>>)>,
}

/// The tables that a statement changes, with those that it may change by way of foreign keys.
pub struct Links {
    tables: BTreeMap<Oid, Linked>,
}

struct Linked {
    writer: TableWriter,
    referrers: Vec<ReferrerPlan>,
}

struct ReferrerPlan {
    key: ForeignKeyDesc,
    child: Arc<TableDesc>,
    /// Referenced columns, as the foreign key names them.
    columns: Vec<usize>,
    /// The referenced index.
    index: usize,
    rows: PlanRef,
    /// They are found by an index, in a span where nobody else has anything to do: it can be remembered at every isolation
    /// level. Where the whole table is read, it is by SERIALIZABLE only, and the others rest on the lock.
    is_keyed: bool,
    on_update: Assignments,
    on_delete: Assignments,
    /// Writers for ON UPDATE and ON DELETE. Present only if `UPDATE OF` triggers must distinguish
    /// these actions from others; otherwise all actions share the child table's writer.
    writers: Option<Box<[TableWriter; 2]>>,
}

/// A key that went away, for one foreign key to look at.
struct Gone<'l> {
    referrer: &'l ReferrerPlan,
    departure: Departure,
    old: Vec<Datum>,
    new: Option<Vec<Datum>>,
    key: Bytes,
}

/// What stands for a key's existence in the lock table.
pub fn existence_lock(key: &[u8]) -> Bytes {
    [&[EXISTENCE_LOCK], key].concat().into()
}

fn positions(table: &TableDesc, columns: &[i16]) -> Vec<usize> {
    columns.iter().filter_map(|attnum| table.position_of(*attnum)).collect()
}

/// Tests whether two values are equal and also print alike. ON UPDATE actions run for changes
/// between equal keys, such as from 1.0 to 1.00 or in the case of a `citext`.
fn is_identical(a: &Datum, b: &Datum, kind: TypeKind) -> bool {
    let text = |value| text_of(value, kind.into(), &TextContext::default());
    // The text of a nested value can be exponentially larger than the value.
    is_equal(a, b, kind)
        && match (a, b) {
            (Datum::Array(a), Datum::Array(b)) => {
                a.items.iter().zip(&b.items).all(|(x, y)| is_identical(x, y, a.element))
            }
            (Datum::Record(a), Datum::Record(b)) => {
                a.fields.iter().zip(&b.fields).all(|((kind, x), (_, y))| is_identical(x, y, *kind))
            }
            _ => key::is_exact(kind) || text(a) == text(b),
        }
}

/// The key of a row in a unique index; `None`: it has a NULL there.
fn unique_key(index: &IndexLayout, row: &[Datum]) -> Option<Bytes> {
    let mut out = index.prefix.to_vec();
    for c in &index.columns {
        let value = &row[c.position()];
        if value.is_null() {
            return None;
        }
        key::put_datum(&mut out, value, c.kind, c.descending, c.nulls_first);
    }
    Some(out.into())
}

impl Relations {
    /// Compiles those of a table; `None`: it has none that matter.
    pub fn new(table: &TableDesc, rules: &Rules) -> Result<Option<Relations>> {
        let Some(rules) = rules.tables.get(&table.id) else { return Ok(None) };
        let late: Vec<_> = table.late_keys().collect();
        if rules.references.is_empty() && rules.referrers.is_empty() && late.is_empty() {
            return Ok(None);
        }
        let mut referenced: Vec<usize> =
            rules.referrers.iter().flat_map(|r| positions(table, &r.key.referenced)).collect();
        referenced.sort_unstable();
        referenced.dedup();
        let references = rules.references.iter().map(|reference| ReferencePlan::new(table, reference));
        let references = references.collect::<Result<_>>()?;
        Ok(Some(Relations { references, referenced: referenced.into(), late }))
    }

    /// A row has come, or has replaced `old`, both with their keys, where no other may have its key.
    pub fn keyed(
        &self,
        layout: &TableLayout,
        table: &TableDesc,
        events: &mut Events,
        (row_key, row): (&Bytes, &[Datum]),
        old: Option<(&[u8], &[Datum])>,
    ) -> Result<()> {
        for (position, _) in &self.late {
            let index = &layout.indexes[*position];
            let Some(key) = index.shared_key(row)? else { continue };
            if let Some((old_key, old)) = old
                && old_key == &row_key[..]
                && index.is_unchanged(old, row)?
            {
                continue;
            }
            events.keyed.push(Keyed { table: table.id, constraint: index.id, row: row_key.clone(), key });
        }
        Ok(())
    }

    /// A row has come, or has replaced `old`; both with their keys.
    pub fn came(
        &self,
        table: &TableDesc,
        events: &mut Events,
        (row_key, row): (&Bytes, &[Datum]),
        old: Option<(&[u8], &[Datum])>,
        eval: &EvalContext,
    ) -> Result<()> {
        for reference in &self.references {
            let nulls = reference.columns.iter().filter(|column| row[**column].is_null()).count();
            if nulls > 0 {
                if reference.key.full && nulls < reference.columns.len() {
                    let detail = "MATCH FULL does not allow mixing of null and nonnull key values.";
                    return Err(reference.violation(table, &eval.text).detail(detail));
                }
                continue;
            }
            let key = reference.key_of(row, eval)?;
            // A deferred reference may be noted under the old key, where no row will be found.
            if let Some((old_key, old)) = old
                && !(reference.key.deferrable && old_key != &row_key[..])
                && reference.columns.iter().all(|column| !old[*column].is_null())
                && reference.key_of(old, eval)? == key
            {
                continue;
            }
            // Also where the row before refers to the same: that one may go before it is looked at.
            let constraint = reference.key.id;
            events.references.push(Refers { table: table.id, constraint, row: row_key.clone(), key });
        }
        Ok(())
    }

    /// A row has gone, or was replaced by `new`.
    pub fn went(&self, table: &TableDesc, events: &mut Events, old: &[Datum], new: Option<&[Datum]>) {
        let is_same = |new: &[Datum]| {
            let kind = |column: usize| table.columns[column].ty.kind;
            self.referenced.iter().all(|at| is_identical(&old[*at], &new[*at], kind(*at)))
        };
        if self.referenced.is_empty() || new.is_some_and(is_same) {
            return;
        }
        let field = |row: &[Datum], at: usize| (table.columns[at].ty.kind, row[at].clone());
        let pick = |row: &[Datum]| Datum::record(self.referenced.iter().map(|at| field(row, *at)).collect());
        let of = Referenced { table: table.id, constraint: None, columns: Arc::clone(&self.referenced) };
        events.departures.push(Departure { of, old: pick(old), new: new.map(pick) });
    }

    /// Looks at references that have become many, though the statement goes on: those to what exists are done with, the
    /// others may be to rows that are still to come.
    pub async fn settle_some(&self, txn: &mut Txn, events: &mut Events) -> Result<()> {
        events.missing = events.missing.max(events.before_departures);
        if events.references.len() < events.missing + MANY {
            return Ok(());
        }
        let later = events.references.split_off(events.missing);
        let missing = self.missing(txn, later).await?;
        events.references.extend(missing);
        events.missing = events.references.len();
        Ok(())
    }

    /// Fails where one of some rows of a table refers to nothing. Nobody else changes either table meanwhile.
    pub async fn check_rows(
        &self,
        table: &TableDesc,
        txn: &mut Txn,
        rows: &[Vec<Datum>],
        eval: &EvalContext,
    ) -> Result<()> {
        let mut keys = Vec::with_capacity(rows.len());
        for (number, row) in rows.iter().enumerate() {
            let mut events = Events::default();
            self.came(table, &mut events, (&Bytes::new(), row), None, eval)?;
            keys.extend(events.references.pop().map(|refers| (refers.key, number)));
        }
        keys.sort_unstable();
        keys.dedup_by(|later, first| later.0 == first.0);
        // Without a key there is nothing to refer to.
        let mut missing = keys.first().filter(|(key, _)| key.is_empty()).map(|(_, number)| *number);
        if missing.is_none() {
            let wanted: Vec<Bytes> = keys.iter().map(|(key, _)| key.clone()).collect();
            let mut look = |position: usize, value: Option<&[u8]>| {
                missing = value.is_none().then(|| keys[position].1);
                missing.is_none()
            };
            txn.get_many(&wanted, &mut look).await?;
        }
        match missing {
            None => Ok(()),
            Some(number) => Err(self.references[0].missing(table, &rows[number], &eval.text)),
        }
    }

    /// Those of a table's references whose key does not exist.
    async fn missing(&self, txn: &mut Txn, references: Vec<Refers>) -> Result<Vec<Refers>> {
        let mut keys: Vec<Bytes> =
            references.iter().filter(|r| !r.key.is_empty()).map(|r| r.key.clone()).collect();
        keys.sort_unstable();
        keys.dedup();
        let (mut absent, mut newer) = (Vec::new(), Vec::new());
        for keys in keys.chunks(BATCH) {
            let locks = keys.iter().map(|key| existence_lock(key)).collect();
            let found = txn.refer_to(keys, locks).await?;
            if txn.keeps_to_snapshot() {
                newer.extend(Box::pin(behind_snapshot(txn, keys, &found)).await?);
            }
            absent.extend(keys.iter().zip(found).filter(|(_, exists)| !exists).map(|(key, _)| key.clone()));
        }
        // PostgreSQL goes by the snapshot, unless the other table is partitioned.
        let is_too_new = |r: &Refers| {
            let is_plain = |plan: &ReferencePlan| plan.key.id == r.constraint && plan.partitions.is_none();
            newer.binary_search(&r.key).is_ok() && self.references.iter().any(is_plain)
        };
        // There SERIALIZABLE has found the key and read that it is absent. No commit tells that once the row is taken back.
        let is_in_doubt = |r: &Refers| newer.binary_search(&r.key).is_ok() && !is_too_new(r);
        if !newer.is_empty() && txn.remembers_reads() && references.iter().any(is_in_doubt) {
            return Err(changed_meanwhile());
        }
        let is_missing =
            |r: &Refers| r.key.is_empty() || absent.binary_search(&r.key).is_ok() || is_too_new(r);
        Ok(references.into_iter().filter(is_missing).collect())
    }
}

/// Those of `keys` that are `found` now and have come since the snapshot. One that has gone since is a conflict.
async fn behind_snapshot(txn: &mut Txn, keys: &[Bytes], found: &[bool]) -> Result<Vec<Bytes>> {
    let (mut newer, mut has_gone) = (Vec::new(), false);
    let mut look = |position: usize, value: Option<&[u8]>| {
        if value.is_none() && found[position] {
            newer.push(keys[position].clone());
        }
        has_gone = value.is_some() && !found[position];
        !has_gone
    };
    txn.get_many(keys, &mut look).await?;
    if has_gone { Err(changed_meanwhile()) } else { Ok(newer) }
}

impl ReferencePlan {
    fn new(table: &TableDesc, reference: &Reference) -> Result<ReferencePlan> {
        Ok(ReferencePlan {
            key: reference.key.clone(),
            columns: positions(table, &reference.key.columns),
            layout: TableLayout::new(&reference.parent),
            parent: reference.parent.clone(),
            access: AccessPlan::new(&reference.access)?,
            partitions: reference.family.clone().map(|family| {
                let layouts = family.members.iter().map(|_| OnceLock::new()).collect();
                (family, layouts)
            }),
        })
    }

    /// The key that a row without NULLs there refers to; empty: there can be none.
    fn key_of(&self, row: &[Datum], eval: &EvalContext) -> Result<Bytes> {
        if let Some((family, layouts)) = &self.partitions {
            return Ok(self.key_in_partition(family, layouts, row, eval)?.unwrap_or_default());
        }
        let mut key = Vec::with_capacity(24);
        let exists = self.access.point(&self.layout, eval, row, &mut key)?;
        Ok(if exists { key.into() } else { Bytes::new() })
    }

    /// The same where a partition has it: the key has all columns that tell which one.
    fn key_in_partition(
        &self,
        family: &Family,
        layouts: &[OnceLock<TableLayout>],
        row: &[Datum],
        eval: &EvalContext,
    ) -> Result<Option<Bytes>> {
        let index = &self.layout.indexes[self.access.index];
        let Some(values) = self.access.values(&index.columns, eval, row)? else { return Ok(None) };
        let mut wanted = vec![Datum::Null; self.parent.columns.len()];
        for (column, value) in index.columns.iter().zip(values) {
            wanted[column.position()] = value;
        }
        let Ok(place) = family.member_for(&wanted, eval, &|part| part.is_leaving) else { return Ok(None) };
        let member = &family.members[place];
        let numbers = self.key.referenced.iter();
        let numbers: Vec<i16> =
            numbers.filter_map(|attnum| member.table.number_like(&self.parent, *attnum)).collect();
        let Some(own) = member.table.unique_index_over(&numbers) else { return Ok(None) };
        let layout = layouts[place].get_or_init(|| TableLayout::new(&member.table));
        Ok(unique_key(&layout.indexes[own], &member.own_row(wanted)))
    }

    /// Whether a key is of the other table as it is known here.
    fn knows(&self, key: &[u8]) -> bool {
        match &self.partitions {
            None => key.starts_with(&self.layout.indexes[self.access.index].prefix),
            Some((family, _)) => {
                let mut indexes = family.members.iter().flat_map(|member| &member.table.indexes);
                indexes.any(|index| key.starts_with(&key::index_prefix(index.id)))
            }
        }
    }

    fn missing(&self, table: &TableDesc, row: &[Datum], text: &TextContext) -> SqlError {
        let described = describe(table, &self.columns, row, text);
        let detail = format!("Key{described} is not present in table \"{}\".", self.parent.name);
        self.violation(table, text).detail(detail)
    }

    fn violation(&self, table: &TableDesc, text: &TextContext) -> SqlError {
        violation(
            format!(
                "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
                table.name, self.key.name
            ),
            table,
            &self.key,
            text,
        )
    }
}

fn violation(message: String, table: &TableDesc, key: &ForeignKeyDesc, text: &TextContext) -> SqlError {
    let mut error = SqlError::new(SqlState::FOREIGN_KEY_VIOLATION, message);
    let fields = error.fields_mut();
    fields.schema = text.schema_name(table.schema);
    fields.table = Some(table.name.clone());
    fields.constraint = Some(key.name.clone());
    error
}

/// ` (a, b)=(1, x)`, as in details; nothing for a role that could not read it.
fn describe(table: &TableDesc, columns: &[usize], row: &[Datum], text: &TextContext) -> String {
    if !columns.iter().all(|column| text.may_see(table.id, table.columns[*column].attnum)) {
        return String::new();
    }
    let names: Vec<&str> = columns.iter().map(|column| table.columns[*column].name.as_str()).collect();
    let value = |column: &usize| {
        let shown = text_for_message(&row[*column], table.columns[*column].ty, text);
        shown.map_or("null".to_owned(), |shown| shown.to_string())
    };
    let values: Vec<String> = columns.iter().map(value).collect();
    format!(" ({})=({})", names.join(", "), values.join(", "))
}

impl ReferrerPlan {
    fn new(table: &TableDesc, referrer: &Referrer, rules: &Arc<Rules>) -> Result<ReferrerPlan> {
        let compiled = |assignments: &[Assignment]| {
            assignments.iter().map(|a| Ok((a.column, Program::compile(&a.value)?))).collect::<Result<_>>()
        };
        let writer = |assignments: &[Assignment]| {
            TableWriter::with_members(referrer.child.clone(), rules, WriteOperation::new(&[], assignments))
        };
        let updates = !referrer.on_update.is_empty() || !referrer.on_delete.is_empty();
        let mut triggers = rules.tables.values().flat_map(|rules| &rules.triggers);
        let writers = match updates && triggers.any(|(trigger, _)| !trigger.columns.is_empty()) {
            true => Some(Box::new([writer(&referrer.on_update)?, writer(&referrer.on_delete)?])),
            false => None,
        };
        Ok(ReferrerPlan {
            writers,
            key: referrer.key.clone(),
            child: referrer.child.clone(),
            columns: positions(table, &referrer.key.referenced),
            index: referrer.index,
            rows: compile(&referrer.rows, &Arc::default())?,
            is_keyed: is_keyed(&referrer.rows),
            on_update: compiled(&referrer.on_update)?,
            on_delete: compiled(&referrer.on_delete)?,
        })
    }
}

/// Whether the only table of a plan is read by keys.
fn is_keyed(node: &Node) -> bool {
    match &node.op {
        Op::TableScan { access, .. } => access.is_keyed(),
        _ => children(node).into_iter().all(is_keyed),
    }
}

impl Links {
    /// Compiles the tables of `rules`; `None`: no foreign key matters.
    pub fn new(rules: &Arc<Rules>) -> Result<Option<Arc<Links>>> {
        let matters = |rules: &TableRules| {
            let has_late = rules.table.late_keys().next().is_some();
            !rules.references.is_empty() || !rules.referrers.is_empty() || has_late
        };
        if !rules.tables.values().any(matters) {
            return Ok(None);
        }
        let mut tables = BTreeMap::new();
        for (id, rules_of_table) in &rules.tables {
            let table = &rules_of_table.table;
            let referrers = rules_of_table.referrers.iter().map(|r| ReferrerPlan::new(table, r, rules));
            let referrers = referrers.collect::<Result<_>>()?;
            let writer = TableWriter::with_members(table.clone(), rules, WriteOperation::default())?;
            tables.insert(*id, Linked { writer, referrers });
        }
        Ok(Some(Arc::new(Links { tables })))
    }

    /// The statement is through: looks at what it has changed. Adds the rows that are changed by that for triggers.
    pub fn settle<'a>(
        &'a self,
        cx: &'a mut Context<'_>,
        events: &'a mut Events,
    ) -> BoxFuture<'a, Result<()>> {
        if events.is_empty() {
            return Box::pin(std::future::ready(Ok(())));
        }
        Box::pin(self.settle_all(cx, events))
    }

    async fn settle_all(&self, cx: &mut Context<'_>, events: &mut Events) -> Result<()> {
        // Behind its writes.
        cx.txn.step();
        if events.before_departures > 0 && !events.departures.is_empty() {
            // PostgreSQL handles events in order: a new row whose parent a later operation deletes
            // violates the constraint, instead of being removed by the cascade.
            let earlier = events.references.drain(..std::mem::take(&mut events.before_departures)).collect();
            Box::pin(self.check_references(cx, earlier)).await?;
        }
        let is_looked_at_last = |gone: &Gone<'_>| {
            matches!(gone.action(), ReferentialAction::NoAction | ReferentialAction::SetDefault)
        };
        let (mut next, mut is_left) = (0, false);
        while next < events.departures.len() {
            let mut gone = self.gone_from(events, &mut next)?;
            is_left |= gone.iter().any(is_looked_at_last);
            gone.retain(|gone| gone.action() != ReferentialAction::NoAction);
            self.act(cx, &gone, events).await?;
        }
        next = 0;
        while is_left && next < events.departures.len() {
            let mut gone = self.gone_from(events, &mut next)?;
            gone.retain(is_looked_at_last);
            // The default may be what has gone.
            gone.sort_by_key(|gone| gone.action() == ReferentialAction::SetDefault);
            for gone in gone.chunks(BATCH) {
                self.check_departures(cx, gone).await?;
            }
        }
        events.departures = Notes::default();
        self.check_references(cx, std::mem::take(&mut events.references)).await?;
        let (keyed, mut next) = (std::mem::take(&mut events.keyed), 0);
        while next < keyed.len() {
            let mut some = Vec::new();
            while some.len() < ORDERED && next < keyed.len() {
                let read = keyed.read(next)?;
                next += read.len() as u64;
                some.extend(read);
            }
            self.check_keys(cx, some).await?;
        }
        Ok(())
    }

    /// What some departures from number `next` on are to which foreign keys.
    fn gone_from(&self, events: &Events, next: &mut u64) -> Result<Vec<Gone<'_>>> {
        let departures = events.departures.read(*next)?;
        *next += departures.len() as u64;
        let mut gone = Vec::new();
        departures.into_iter().for_each(|departure| self.gone(departure, &mut gone));
        Ok(gone)
    }

    /// What a departure is to which foreign keys.
    fn gone<'l>(&'l self, departure: Departure, out: &mut Vec<Gone<'l>>) {
        let Some(linked) = self.tables.get(&departure.of.table) else { return };
        let spread = |values: &Datum| {
            let mut row = vec![Datum::Null; linked.writer.table.columns.len()];
            if let Datum::Record(values) = values {
                for (column, (_, value)) in departure.of.columns.iter().zip(&values.fields) {
                    row[*column] = value.clone();
                }
            }
            row
        };
        let (old, new) = (spread(&departure.old), departure.new.as_ref().map(spread));
        for referrer in &linked.referrers {
            if departure.of.constraint.is_some_and(|constraint| constraint != referrer.key.id) {
                continue;
            }
            let index = &linked.writer.layout.indexes[referrer.index];
            let Some(key) = unique_key(index, &old) else { continue };
            let is_unchanged = |new: &Vec<Datum>| {
                let is_same = if referrer.key.on_update == ReferentialAction::NoAction {
                    is_equal
                } else {
                    is_identical
                };
                referrer.columns.iter().all(|at| is_same(&old[*at], &new[*at], linked.writer.kind(*at)))
            };
            if new.as_ref().is_some_and(is_unchanged) {
                continue;
            }
            let (departure, old, new) = (departure.clone(), old.clone(), new.clone());
            out.push(Gone { referrer, departure, old, new, key });
        }
    }

    /// Does to the rows that refer to what is gone what their foreign keys say.
    async fn act(&self, cx: &mut Context<'_>, gone: &[Gone<'_>], events: &mut Events) -> Result<()> {
        if gone.is_empty() {
            return Ok(());
        }
        let keys: Vec<Bytes> = gone.iter().map(|gone| gone.key.clone()).collect();
        let now = lock_gone(cx, &keys).await?;
        for gone in gone.chunk_by(|a, b| a.referrer.child.owner == b.referrer.child.owner) {
            // Whoever has a table that refers here must not get the rights of who changes this one, by its triggers, defaults
            // or checks.
            let caller = cx.act_as(gone[0].referrer.child.owner);
            let done = self.act_on_rows(cx, gone, now, events).await;
            cx.act_again(caller);
            done?;
        }
        Ok(())
    }

    async fn act_on_rows(
        &self,
        cx: &mut Context<'_>,
        gone: &[Gone<'_>],
        now: Timestamp,
        events: &mut Events,
    ) -> Result<()> {
        for gone in gone {
            let referrer = gone.referrer;
            let writer = match referrer.writers.as_deref() {
                _ if gone.restricts() => None,
                Some([on_update, on_delete]) => Some(if gone.new.is_some() { on_update } else { on_delete }),
                None => self.tables.get(&referrer.child.id).map(|child| &child.writer),
            };
            let triggered = writer.filter(|writer| writer.triggers.is_some());
            if let Some(writer) = triggered {
                Box::pin(writer.before_statement(cx, events, &[gone.event()])).await?;
                // The search must see any referencing rows that the triggers wrote.
                cx.txn.step();
            }
            let mut rows = Referring::open(cx.eval, gone);
            while let Some(batch) = rows.next(cx, now).await? {
                for row in batch {
                    let Some(writer) = writer else {
                        return Err(self.still_referenced(gone, &cx.eval.text));
                    };
                    gone.check_rules()?;
                    let mut state = WriteState::new(false);
                    change(cx, writer, gone, &row, &mut state).await?;
                    events.append(&mut state.events, cx)?;
                }
            }
            if let Some(writer) = triggered {
                writer.queue_after_statement(events, &[gone.event()], Some(gone.referrer.child.owner));
            }
            cx.txn.step();
        }
        Ok(())
    }

    /// Nothing may refer to what is gone, unless it is there again.
    async fn check_departures(&self, cx: &mut Context<'_>, gone: &[Gone<'_>]) -> Result<()> {
        let mut left = Vec::with_capacity(gone.len());
        for gone in gone {
            let key = &gone.referrer.key;
            let is_deferrable = key.deferrable && gone.action() == ReferentialAction::NoAction;
            if is_deferrable && cx.eval.session.defers(key.id, key.deferred)? {
                let mut departure = gone.departure.clone();
                departure.of.constraint = Some(key.id);
                cx.txn.note(Arc::new(Deferred::Departure(departure)));
            } else if cx.txn.get_for_update(&gone.key).await?.is_none() {
                left.push(gone);
            }
        }
        if left.is_empty() {
            return Ok(());
        }
        let keys: Vec<Bytes> = left.iter().map(|gone| gone.key.clone()).collect();
        let now = lock_gone(cx, &keys).await?;
        for gone in left {
            let mut rows = Referring::open(cx.eval, gone);
            while let Some(batch) = rows.next(cx, now).await? {
                if !batch.is_empty() {
                    return Err(self.still_referenced(gone, &cx.eval.text));
                }
            }
        }
        Ok(())
    }

    fn still_referenced(&self, gone: &Gone<'_>, text: &TextContext) -> SqlError {
        let ReferrerPlan { key, child, columns, .. } = gone.referrer;
        let table = &self.tables[&gone.departure.of.table].writer.table;
        let message = format!(
            "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
            table.name, key.name, child.name
        );
        let described = describe(table, columns, &gone.old, text);
        let detail = format!("Key{described} is still referenced from table \"{}\".", child.name);
        violation(message, child, key, text).detail(detail)
    }

    async fn check_references(&self, cx: &mut Context<'_>, references: Vec<Refers>) -> Result<()> {
        let mut of_tables: BTreeMap<Oid, Vec<Refers>> = BTreeMap::new();
        for refers in references {
            let Some(writer) = self.tables.get(&refers.table).map(|linked| &linked.writer) else { continue };
            let Some(reference) = writer.reference(refers.constraint) else { continue };
            let key = &reference.key;
            if key.deferrable && cx.eval.session.defers(key.id, key.deferred)? {
                cx.txn.note(Arc::new(Deferred::Refers(refers)));
            } else if let Some(refers) = writer.as_of_now(cx.txn, refers, cx.eval).await? {
                of_tables.entry(refers.table).or_default().push(refers);
            }
        }
        for (table, references) in of_tables {
            let writer = &self.tables[&table].writer;
            let relations = writer.relations.as_ref().expect("it has the foreign keys");
            for refers in relations.missing(cx.txn, references).await? {
                writer.check_missing(cx, &refers).await?;
            }
        }
        Ok(())
    }
}

impl Links {
    /// No other row may have the key of one that came.
    async fn check_keys(&self, cx: &mut Context<'_>, keyed: Vec<Keyed>) -> Result<()> {
        let mut due = Vec::with_capacity(keyed.len());
        for keyed in keyed {
            let Some(writer) = self.tables.get(&keyed.table).map(|linked| &linked.writer) else { continue };
            let mut late = writer.table.late_keys();
            let found = late.find(|(position, _)| writer.table.indexes[*position].id == keyed.constraint);
            let Some((position, late)) = found else { continue };
            if late.deferrable && cx.eval.session.defers(keyed.constraint, late.deferred)? {
                cx.txn.note(Arc::new(Deferred::Keyed(keyed)));
            } else {
                due.push((keyed, position, writer));
            }
        }
        // In one order, so that two who have the same keys wait for each other only once.
        due.sort_by(|(a, ..), (b, ..)| a.key.cmp(&b.key));
        for due in due.chunks(BATCH) {
            // Whoever else comes with the key waits here, and then sees this row.
            let keys: Vec<Bytes> = due.iter().map(|(keyed, ..)| keyed.key.clone()).collect();
            let now = lock_gone(cx, &keys).await?;
            for (keyed, position, writer) in due {
                writer.check_key(cx, keyed, *position, now).await?;
            }
        }
        Ok(())
    }
}

impl Gone<'_> {
    fn action(&self) -> ReferentialAction {
        if self.new.is_some() { self.referrer.key.on_update } else { self.referrer.key.on_delete }
    }

    /// Returns the trigger event that the action causes on the referencing table.
    fn event(&self) -> Event {
        match (&self.new, self.action()) {
            (None, ReferentialAction::Cascade) => Event::Delete,
            _ => Event::Update,
        }
    }

    fn restricts(&self) -> bool {
        self.action() == ReferentialAction::Restrict
    }

    /// Fails where a row that refers to it would be updated past the rules of its table.
    fn check_rules(&self) -> Result<()> {
        let child = &self.referrer.child;
        if self.event() == Event::Update && child.rules.iter().any(|rule| rule.event == RuleEvent::Update) {
            let what = format!("a foreign key's update of \"{}\", which has rules for that,", child.name);
            return Err(SqlError::unsupported(what));
        }
        Ok(())
    }
}

/// Locks what is gone, so that nobody refers to it any more without waiting for this transaction. What is committed at
/// the timestamp returned is all that did.
async fn lock_gone(cx: &mut Context<'_>, keys: &[Bytes]) -> Result<Timestamp> {
    for key in keys {
        cx.txn.lock(&existence_lock(key), LockStrength::Exclusive).await?;
    }
    Ok(cx.txn.newest().await?)
}

/// The rows that refer to what is gone, being read.
struct Referring {
    operator: Box<dyn Operator>,
    eval: EvalContext,
    /// See [`ReferrerPlan::is_keyed`].
    is_keyed: bool,
}

impl Referring {
    fn open(eval: &EvalContext, gone: &Gone<'_>) -> Referring {
        let params = gone.referrer.columns.iter().map(|column| gone.old[*column].clone()).collect();
        let eval = EvalContext { params, outer: Vec::new(), course: None, ..eval.clone() };
        let ReferrerPlan { rows, is_keyed, .. } = gone.referrer;
        Referring { operator: rows.open(&Meters::default()), eval, is_keyed: *is_keyed }
    }

    /// The next rows, as of `now`.
    async fn next(&mut self, cx: &mut Context<'_>, now: Timestamp) -> Result<Option<Vec<Vec<Datum>>>> {
        let left = cx.txn.look_at(now, self.is_keyed);
        let mut inner = Context {
            txn: &mut *cx.txn,
            node: cx.node,
            eval: &mut self.eval,
            memory: cx.memory,
            isolation: cx.isolation,
            cancel: cx.cancel,
            session: None,
        };
        let batch = self.operator.next(&mut inner).await;
        cx.txn.look_back(left);
        let Some(batch) = batch? else { return Ok(None) };
        let batch = batch.compact();
        let rows = (0..batch.rows).map(|i| {
            let mut row = Vec::new();
            read_row(&batch, i, &mut row);
            row
        });
        Ok(Some(rows.collect()))
    }
}

/// Deletes or changes a row that refers to what is gone.
async fn change(
    cx: &mut Context<'_>,
    writer: &TableWriter,
    gone: &Gone<'_>,
    row: &[Datum],
    state: &mut WriteState,
) -> Result<()> {
    let (row, rest) = row.split_at(writer.table.columns.len());
    let Datum::Bytea(key) = &rest[0] else { unreachable!("a row comes with its key") };
    if writer.members.is_some() {
        let assignments = match &gone.new {
            Some(_) => &gone.referrer.on_update,
            None if gone.action() == ReferentialAction::Cascade => {
                return writer.delete_member(cx, state, key).await.map(|_| ());
            }
            None => &gone.referrer.on_delete,
        };
        let changed = assign(assignments, row, gone.new.as_deref().unwrap_or_default(), cx).await?;
        return writer.update_member(cx, state, key, (row, changed)).await.map(|_| ());
    }
    // A newer version than the snapshot has makes this fail, and the statement runs again.
    if cx.txn.get_for_update(key).await?.is_none() {
        return Ok(());
    }
    let assignments = match &gone.new {
        Some(_) => &gone.referrer.on_update,
        None if gone.action() == ReferentialAction::Cascade => {
            if !writer.before_change(cx, row, key, None).await? {
                return Ok(());
            }
            writer.delete(cx.txn, state, row, key).await?;
            return writer.after_row(cx, &mut state.events, Event::Delete, Some(row), None).await;
        }
        None => &gone.referrer.on_delete,
    };
    let mut changed = assign(assignments, row, gone.new.as_deref().unwrap_or_default(), cx).await?;
    if !writer.before_change(cx, row, key, Some(&mut changed)).await? {
        return Ok(());
    }
    writer.generate(&mut changed, cx.eval)?;
    writer.check_calls(cx, &changed).await?;
    writer.update(cx.txn, state, row, key, &changed, cx.eval).await?;
    writer.after_row(cx, &mut state.events, Event::Update, Some(row), Some(&changed)).await
}

impl TableWriter {
    /// Fails where another row has a row's key in an index, if that is still the row's.
    async fn check_key(
        &self,
        cx: &mut Context<'_>,
        keyed: &Keyed,
        position: usize,
        now: Timestamp,
    ) -> Result<()> {
        let index = &self.layout.indexes[position];
        let (mut is_there, mut others, mut failure) = (false, Vec::new(), None);
        let end = encoding::prefix_end(&keyed.key).into();
        let mut rest = Some(Scan { start: keyed.key.clone(), end, reverse: false });
        while let Some(scan) = rest.take() {
            let before = cx.txn.look_at(now, false);
            let next = cx
                .txn
                .scan(&scan, &mut |key, value| {
                    match index.primary_key(&key[PREFIX_LEN..], value) {
                        Ok(primary_key) if *primary_key == keyed.row[PREFIX_LEN..] => is_there = true,
                        Ok(other) => {
                            let row = [&self.layout.primary().prefix, other].concat();
                            others.push((Bytes::copy_from_slice(key), row));
                        }
                        Err(error) => failure = Some(error),
                    }
                    failure.is_none()
                })
                .await;
            cx.txn.look_back(before);
            rest = next?.map(|start| Scan { start, ..scan });
            if let Some(error) = failure.take() {
                return Err(error);
            }
        }
        if !is_there || others.is_empty() {
            return Ok(());
        }
        let Some(row) = self.row_at(cx.txn, &keyed.row, now).await? else { return Ok(()) };
        for (entry, key) in others {
            let Some(other) = self.row_at(cx.txn, &key, now).await? else { continue };
            if !self.excludes(position, &row, &other, cx.eval)? {
                continue;
            }
            // Another transaction that is about to take it away has locked the row.
            cx.txn.lock_row(&key, LockStrength::Exclusive).await?;
            let then = cx.txn.newest().await?;
            let before = cx.txn.look_at(then, false);
            let entry = cx.txn.get(&entry).await;
            cx.txn.look_back(before);
            if entry?.is_some() {
                return Err(self.key_violation(position, &row, &other, &cx.eval.text));
            }
        }
        Ok(())
    }

    /// A row as it was committed at `now`, or as this transaction has it.
    async fn row_at(&self, txn: &mut Txn, key: &[u8], now: Timestamp) -> Result<Option<Vec<Datum>>> {
        let before = txn.look_at(now, false);
        let value = txn.get(key).await;
        txn.look_back(before);
        let Some(value) = value? else { return Ok(None) };
        let mut row = Vec::new();
        self.layout.row.decode(&key[PREFIX_LEN..], &value, &mut row)?;
        Ok(Some(row))
    }

    fn reference(&self, constraint: Oid) -> Option<&ReferencePlan> {
        let references = &self.relations.as_ref()?.references;
        references.iter().find(|reference| reference.key.id == constraint)
    }

    /// A reference as it is to be looked at: since it was noted, this transaction may have written what it refers to anew,
    /// under another id and as other types. `None`: the row does not refer to anything any more.
    async fn as_of_now(&self, txn: &mut Txn, refers: Refers, eval: &EvalContext) -> Result<Option<Refers>> {
        let reference = self.reference(refers.constraint).expect("it was looked up by it");
        if reference.knows(&refers.key) {
            return Ok(Some(refers));
        }
        let Some(value) = txn.get(&refers.row).await? else { return Ok(None) };
        let mut row = Vec::new();
        self.layout.row.decode(&refers.row[PREFIX_LEN..], &value, &mut row)?;
        if reference.columns.iter().any(|column| row[*column].is_null()) {
            return Ok(None);
        }
        let key = reference.key_of(&row, eval)?;
        Ok(Some(Refers { key, ..refers }))
    }

    /// What a row refers to is missing: an error, if the row is still there and still refers to it.
    async fn check_missing(&self, cx: &mut Context<'_>, refers: &Refers) -> Result<()> {
        let reference = self.reference(refers.constraint).expect("it was looked up by it");
        let Some(value) = cx.txn.get(&refers.row).await? else { return Ok(()) };
        let mut row = Vec::new();
        self.layout.row.decode(&refers.row[PREFIX_LEN..], &value, &mut row)?;
        let has_null = reference.columns.iter().any(|column| row[*column].is_null());
        if has_null || reference.key_of(&row, cx.eval)? != refers.key {
            return Ok(());
        }
        // Who catches the error knows that the key is missing: so that has to be a read like any other.
        let counts = cx.isolation == Isolation::Serializable && !refers.key.is_empty();
        if counts && cx.txn.get(&refers.key).await?.is_some() {
            return Err(changed_meanwhile());
        }
        Err(reference.missing(&self.table, &row, &cx.eval.text))
    }
}
