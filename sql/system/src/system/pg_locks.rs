//! `pg_locks`: who has locked what, and who waits for it, on all nodes.
//!
//! Objects and advisory locks are there as PostgreSQL has them. A row's lock is none of its table of locks: who has locked
//! rows has its own transaction locked, and who waits for a row waits for the transaction that has it. So it is shown
//! here; `cairn_internal.locks` tells of the rows.

use std::collections::BTreeSet;

use cairn_txn::{LockEntry, LockStrength};

use super::cell::*;
use super::{CatalogSource, Row, database_oid};
use crate::storage::{ADVISORY_LOCK, OBJECT_LOCK};

view! {
    PG_CATALOG "pg_locks" 12073 { "locktype" Text, "database" Oid, "relation" Oid, "page" Int4, "tuple" Int2, "virtualxid" Text, "transactionid" Xid, "classid" Oid, "objid" Oid, "objsubid" Int2, "virtualtransaction" Text, "pid" Int4, "mode" Text, "granted" Bool, "fastpath" Bool, "waitstart" TimestampTz }
}

/// What a lock is of, by the words of `pg_locks` and of `wait_event`.
pub(super) fn kind(source: &dyn CatalogSource, lock: &LockEntry) -> &'static str {
    match (lock.key.first().copied(), object(lock)) {
        (Some(OBJECT_LOCK), Some(oid)) if source.relation(oid).is_some() => "relation",
        (Some(OBJECT_LOCK), _) => "object",
        (Some(ADVISORY_LOCK), _) => "advisory",
        _ => "transactionid",
    }
}

/// The four bytes behind the first one.
fn object(lock: &LockEntry) -> Option<u32> {
    let bytes = lock.key.get(1..5)?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

/// The catalog that an object is in.
fn class(source: &dyn CatalogSource, id: u32) -> u32 {
    const CLASSES: [u32; 7] = [2615, 1262, 1247, 1255, 2617, 2605, 1260];
    let of_types = [source.types(), source.routines(), source.operators(), source.casts()];
    let lists = [source.schemas(), source.databases()].into_iter().chain(of_types).collect::<Vec<_>>();
    let place = lists.iter().position(|list| list.iter().any(|object| object.id == id));
    CLASSES[place.unwrap_or(lists.len())]
}

/// Class, object and number of parts, as `pg_advisory_lock` was given them.
fn advisory(lock: &LockEntry) -> Option<[Datum; 3]> {
    let (parts, number) = (*lock.key.get(1)?, lock.key.get(2..10)?);
    let half = |bytes: &[u8]| Some(oid(u32::from_be_bytes(bytes.try_into().ok()?)));
    Some([half(&number[..4])?, half(&number[4..])?, int2(parts.into())])
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let locks = source.locks();
    let database = oid(database_oid(source, &source.database()));
    let mut with_rows = BTreeSet::new();
    let mut rows = Vec::new();
    for (position, lock) in locks.iter().enumerate() {
        let kind = kind(source, lock);
        let mut row = VIEW.row(&[
            ("locktype", text(kind)),
            ("virtualtransaction", text(&format!("{}/{}", lock.who.session, lock.who.owner))),
            ("pid", int4(lock.who.session as i32)),
            ("mode", text(lock.strength.name())),
            ("granted", flag(lock.granted)),
            ("fastpath", flag(false)),
        ]);
        let id = object(lock).unwrap_or_default();
        match kind {
            "relation" => VIEW.set(&mut row, &[("database", database.clone()), ("relation", oid(id))]),
            "object" => VIEW.set(
                &mut row,
                &[
                    ("database", database.clone()),
                    ("classid", oid(class(source, id))),
                    ("objid", oid(id)),
                    ("objsubid", int2(0)),
                ],
            ),
            "advisory" => {
                let Some([class, object, parts]) = advisory(lock) else { continue };
                let cells = [
                    ("database", database.clone()),
                    ("classid", class),
                    ("objid", object),
                    ("objsubid", parts),
                ];
                VIEW.set(&mut row, &cells);
            }
            // A transaction goes by its session here: each leaseholder has a number of its own for it.
            _ if lock.granted => {
                if !with_rows.insert(lock.who.session) {
                    continue;
                }
                let mode = text(LockStrength::Exclusive.name());
                VIEW.set(&mut row, &[("transactionid", oid(lock.who.session as u32)), ("mode", mode)]);
            }
            _ => {
                let Some(blocker) = LockEntry::blockers(&locks, position).last() else { continue };
                let mode = text(LockStrength::Share.name());
                VIEW.set(&mut row, &[("transactionid", oid(blocker.who.session as u32)), ("mode", mode)]);
            }
        }
        rows.push(row);
    }
    rows
}
