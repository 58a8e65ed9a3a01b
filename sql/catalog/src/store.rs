//! Reads and writes descriptors and roles in the key-value store.
//!
//! They are keyed by OID and versioned like user data, so a historical read finds the descriptors
//! that were current at its timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::encoding::{self, Direction};
use cairn_sql_types::{Oid, Result, SqlError};
use cairn_txn::{LockStrength, Locking, OnNewer, Read, Scan, Txn};

use crate::descriptor::namespace;
use crate::role::{Role, Roles};
use crate::rowenc::{ids, key};
use crate::{Catalog, Descriptor, FIRST_USER_OID, ObjectHeader, codec};

/// Returns the key span whose contents are cached in memory as a [`Catalog`].
pub fn cached_span() -> (Bytes, Bytes) {
    let (start, end) = (key::index_prefix(ids::ROLES), key::index_end(ids::DESCRIPTORS));
    (Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end))
}

/// Returns the key of a row in one of the catalog's internal tables.
pub fn system_key(table: u32, id: u64) -> Bytes {
    let mut out = key::index_prefix(table).to_vec();
    encoding::put_i64(&mut out, id as i64, Direction::Asc);
    out.into()
}

/// Reads the whole catalog at the transaction's snapshot.
#[boxed]
pub async fn load(txn: &mut Txn) -> Result<Catalog> {
    let mut catalog = Catalog::default();
    refresh(txn, &mut catalog, None, &|_, _| {}).await?;
    Ok(catalog)
}

/// Adjusts a decoded descriptor before it replaces the one in the first argument.
pub type Stamp<'a> = dyn Fn(Option<&Descriptor>, &mut Descriptor) + Sync + 'a;

/// Makes `catalog` equal to the stored one at the transaction's snapshot, which may be earlier or
/// later. If `changed` is given, they must differ in no other keys of [`cached_span`], and only
/// those are read. Descriptors whose rows are unchanged are kept, and not decoded again.
#[boxed]
pub async fn refresh(
    txn: &mut Txn,
    catalog: &mut Catalog,
    changed: Option<&[Bytes]>,
    stamp: &Stamp<'_>,
) -> Result<()> {
    let is_descriptor = |key: &&Bytes| key.starts_with(&key::index_prefix(ids::DESCRIPTORS));
    // The row of a missing descriptor is empty.
    let mut rows: BTreeMap<Oid, Bytes> = BTreeMap::new();
    if let Some(changed) = changed {
        let keys: Vec<Bytes> = changed.iter().filter(is_descriptor).cloned().collect();
        let mut values = vec![Bytes::new(); keys.len()];
        txn.get_many(&keys, Read::PLAIN, &mut |position, value| {
            values[position] = Bytes::copy_from_slice(value.unwrap_or_default());
            true
        })
        .await?;
        for (key, value) in keys.iter().zip(values) {
            let id = encoding::take_i64(&mut &key[key::PREFIX_LEN..]).map_err(key::corrupt)?;
            rows.extend(id.map(|id| (id as Oid, value)));
        }
    } else {
        rows.extend(scan_all(txn, ids::DESCRIPTORS).await?.into_iter().map(|(id, row)| (id as Oid, row)));
        for id in catalog.objects.keys().copied().chain(namespace::initial().map(|object| object.id)) {
            rows.entry(id).or_default();
        }
    }
    rows.retain(|id, row| catalog.rows.get(id) != Some(&*row));
    for (id, row) in &rows {
        let mut object = match row.is_empty() {
            true => namespace::initial().find(|object| object.id == *id),
            false => Some(codec::check_released(codec::decode(row)?, row)?)
                .filter(|object| !object.name.is_empty()),
        };
        object.iter_mut().for_each(|object| stamp(catalog.get(*id), object));
        catalog.update(*id, object.as_ref());
        if object.is_some() {
            catalog.rows.insert(*id, row.clone());
        }
    }
    if changed.is_none_or(|changed| !changed.iter().all(|key| is_descriptor(&key))) {
        let mut roles = Roles::default();
        for (_, value) in scan_all(txn, ids::ROLES).await? {
            roles.put(Arc::new(Role::decode(&value)?));
        }
        if !roles.same_as(&catalog.roles) {
            catalog.roles = roles;
        }
    }
    Ok(())
}

/// Reads one descriptor.
#[boxed]
pub async fn read(txn: &mut Txn, id: Oid) -> Result<Option<Descriptor>> {
    let value = txn.get(&system_key(ids::DESCRIPTORS, id as u64)).await?;
    value.map(|v| codec::decode(&v)).transpose()
}

/// Writes a descriptor. The object must be new or locked exclusively.
#[boxed]
pub async fn write(txn: &mut Txn, object: &Descriptor) -> Result<()> {
    let key = system_key(ids::DESCRIPTORS, object.id as u64);
    lock_descriptor(txn, &key, object.version.saturating_sub(1)).await?;
    txn.put(key, codec::encode(object)?.into()).await?;
    Ok(())
}

/// Increments the version of a descriptor, and returns it. Returns `None` if it is not stored.
#[boxed]
pub async fn touch(txn: &mut Txn, id: Oid) -> Result<Option<Descriptor>> {
    let key = system_key(ids::DESCRIPTORS, id as u64);
    let Some(value) = txn.get_for_update(&key).await? else { return Ok(None) };
    let mut object = codec::decode(&value)?;
    object.header_mut().version += 1;
    txn.put(key, codec::encode(&object)?.into()).await?;
    Ok(Some(object))
}

/// Deletes a descriptor. An initial database or schema is replaced by a tombstone: a descriptor
/// with an empty name.
#[boxed]
pub async fn remove(txn: &mut Txn, object: &ObjectHeader) -> Result<()> {
    let key = system_key(ids::DESCRIPTORS, object.id as u64);
    lock_descriptor(txn, &key, object.version).await?;
    if object.id < FIRST_USER_OID {
        txn.put(key, codec::encode_tombstone(object).into()).await?;
    } else {
        txn.delete(key).await?;
    }
    Ok(())
}

/// Locks a descriptor in order to replace its `version`, which may follow an imported snapshot.
async fn lock_descriptor(txn: &mut Txn, key: &[u8], version: u64) -> Result<()> {
    if txn.snapshot.is_imported() {
        let lock =
            Locking { on_newer: OnNewer::Return, strength: LockStrength::Exclusive, ..Locking::UPSERT };
        let stored = txn.get_locked(key, lock).await?.value;
        if stored.is_some_and(|value| codec::decode(&value).is_ok_and(|object| object.version == version)) {
            return Ok(());
        }
    }
    txn.get_for_update(key).await?;
    Ok(())
}

/// Writes a role, which must be new or locked.
#[boxed]
pub async fn write_role(txn: &mut Txn, role: &Role) -> Result<()> {
    let key = system_key(ids::ROLES, role.id as u64);
    txn.get_for_update(&key).await?;
    txn.put(key, role.encode().into()).await?;
    Ok(())
}

/// Deletes a role, which must be locked.
#[boxed]
pub async fn remove_role(txn: &mut Txn, id: Oid) -> Result<()> {
    let key = system_key(ids::ROLES, id as u64);
    txn.get_for_update(&key).await?;
    txn.delete(key).await?;
    Ok(())
}

/// Returns the id and value of every row in one of the catalog's internal tables.
#[boxed]
pub async fn scan_all(txn: &mut Txn, table: u32) -> Result<Vec<(u64, Bytes)>> {
    let mut rows = Vec::new();
    let mut failure = None;
    let mut scan = Scan {
        start: Bytes::copy_from_slice(&key::index_prefix(table)),
        end: Bytes::copy_from_slice(&key::index_end(table)),
        reverse: false,
    };
    loop {
        let next = txn
            .scan(&scan, &mut |key, value| {
                let mut rest = &key[key::PREFIX_LEN..];
                match encoding::take_i64(&mut rest) {
                    Ok(Some(id)) => rows.push((id as u64, Bytes::copy_from_slice(value))),
                    Ok(None) => {}
                    Err(e) => failure = Some(e),
                }
                true
            })
            .await?;
        if let Some(e) = failure {
            return Err(SqlError::from(cairn_txn::TxnError::from(e)));
        }
        match next {
            Some(next) => scan.start = next,
            None => return Ok(rows),
        }
    }
}
