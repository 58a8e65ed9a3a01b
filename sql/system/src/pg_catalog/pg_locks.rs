//! `pg_locks`: the granted and awaited locks on all nodes.
//!
//! Object locks and advisory locks appear as in PostgreSQL. PostgreSQL does not list row locks: a
//! transaction that has locked rows holds a lock on its own transaction id, and a waiter waits for
//! that lock. This view presents row locks in the same way. `cairn_internal.locks` shows the
//! individual rows.

use std::collections::BTreeSet;

use cairn_sql_catalog::rowenc::{ADVISORY_LOCK, OBJECT_LOCK};
use cairn_txn::{LockEntry, LockStrength};

use crate::cell::*;
use crate::{CatalogSource, Row, database_oid, descriptors};

view! {
    PG_CATALOG "pg_locks" 12073 { "locktype" Text, "database" Oid, "relation" Oid, "page" Int4, "tuple" Int2, "virtualxid" Text, "transactionid" Xid, "classid" Oid, "objid" Oid, "objsubid" Int2, "virtualtransaction" Text, "pid" Int4, "mode" Text, "granted" Bool, "fastpath" Bool, "waitstart" TimestampTz }
}

/// Returns the lock type, as shown in `pg_locks.locktype` and in `wait_event`.
pub(crate) fn lock_type(source: &dyn CatalogSource, lock: &LockEntry) -> &'static str {
    match (lock.key.first().copied(), object_oid(lock)) {
        (Some(OBJECT_LOCK), Some(oid)) if source.relation(oid).is_some() => "relation",
        (Some(OBJECT_LOCK), _) => "object",
        (Some(ADVISORY_LOCK), _) => "advisory",
        _ => "transactionid",
    }
}

/// Returns the OID in an object lock's key: the 4 bytes after the tag byte.
fn object_oid(lock: &LockEntry) -> Option<u32> {
    let bytes = lock.key.get(1..5)?;
    Some(u32::from_be_bytes(bytes.try_into().ok()?))
}

/// Returns the OID of the system catalog that contains an object.
fn class(source: &dyn CatalogSource, id: u32) -> u32 {
    const CLASSES: [u32; 7] = [2615, 1262, 1247, 1255, 2617, 2605, 1260];
    let lists = [
        descriptors(source.schemas()),
        descriptors(source.databases()),
        descriptors(source.types()),
        descriptors(source.routines()),
        descriptors(source.operators()),
        descriptors(source.casts()),
    ];
    let position = lists.iter().position(|list| list.iter().any(|object| object.id == id));
    CLASSES[position.unwrap_or(lists.len())]
}

/// Returns `classid`, `objid` and `objsubid` (the number of key arguments) of an advisory lock.
fn advisory_key(lock: &LockEntry) -> Option<[Datum; 3]> {
    let (parts, number) = (*lock.key.get(1)?, lock.key.get(2..10)?);
    let half = |bytes: &[u8]| Some(oid(u32::from_be_bytes(bytes.try_into().ok()?)));
    Some([half(&number[..4])?, half(&number[4..])?, int2(parts.into())])
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let locks = source.locks();
    let database = oid(database_oid(source, &source.database()));
    let mut row_lock_holders = BTreeSet::new();
    let mut rows = Vec::new();
    for (position, lock) in locks.iter().enumerate() {
        let kind = lock_type(source, lock);
        let mut row = VIEW.row(&[
            ("locktype", text(kind)),
            ("virtualtransaction", text(&format!("{}/{}", lock.requester.session, lock.requester.owner))),
            ("pid", int4(lock.requester.session as i32)),
            ("mode", text(lock.strength.name())),
            ("granted", flag(lock.granted)),
            ("fastpath", flag(false)),
        ]);
        let id = object_oid(lock).unwrap_or_default();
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
                // A lock without a session is being released by a commit. ACCESS SHARE is internal.
                let is_shown = lock.requester.session != 0 && lock.strength != LockStrength::AccessShare;
                let Some([class, object, parts]) = advisory_key(lock).filter(|_| is_shown) else { continue };
                let cells = [
                    ("database", database.clone()),
                    ("classid", class),
                    ("objid", object),
                    ("objsubid", parts),
                ];
                VIEW.set(&mut row, &cells);
            }
            // The session id stands in for the transaction id, because each leaseholder assigns its
            // own id to a transaction.
            _ if lock.granted => {
                if !row_lock_holders.insert(lock.requester.session) {
                    continue;
                }
                let mode = text(LockStrength::Exclusive.name());
                VIEW.set(&mut row, &[("transactionid", oid(lock.requester.session as u32)), ("mode", mode)]);
            }
            _ => {
                let Some(blocker) = LockEntry::blockers(&locks, position).last() else { continue };
                let mode = text(LockStrength::Share.name());
                VIEW.set(
                    &mut row,
                    &[("transactionid", oid(blocker.requester.session as u32)), ("mode", mode)],
                );
            }
        }
        rows.push(row);
    }
    rows
}
