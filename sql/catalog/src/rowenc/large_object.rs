//! Storage of large objects: byte strings that are read and written in parts.
//!
//! The objects of a database are stored like the entries of an index whose ID is derived from the
//! database's OID, and are removed with the database. Each object has a metadata entry that holds
//! its owner, followed by its pages in order. A page covers [`PAGE_BYTES`] bytes. Bytes that were
//! never written are not stored and read as zeroes.

use bytes::Bytes;
use cairn_kv::encoding::{self, Direction};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::{Locking, Scan, Txn};

use super::key;
use crate::FIRST_USER_OID;

const PAGE_BYTES: i64 = 32 << 10;

/// The page number under which an object's metadata entry is stored.
const METADATA_PAGE: i64 = -1;

/// Returns the index ID under which a database's large objects are stored. The OIDs of the built-in
/// databases are offset, because they collide with the IDs of the system's own data.
pub fn storage_index_id(database: Oid) -> Oid {
    const BUILTIN_OFFSET: Oid = 8_000;
    if database < FIRST_USER_OID { BUILTIN_OFFSET + database } else { database }
}

/// Access to the large objects of a database within a transaction.
pub struct LargeObjects<'a> {
    pub txn: &'a mut Txn,
    pub database: Oid,
}

/// The key at which an iteration resumes.
pub type ResumeKey = Bytes;

/// A stored page: the object, the byte offset and the data.
pub type ObjectPage = (Oid, i64, Vec<u8>);

impl LargeObjects<'_> {
    fn key(&self, object: Oid, page: i64) -> Bytes {
        let mut out = key::index_prefix(storage_index_id(self.database)).to_vec();
        encoding::put_i64(&mut out, object.into(), Direction::Asc);
        encoding::put_i64(&mut out, page, Direction::Asc);
        out.into()
    }

    /// Returns the owner of an object, or `None` if it does not exist.
    pub async fn owner(&mut self, object: Oid) -> Result<Option<Oid>> {
        let found = self.txn.get(&self.key(object, METADATA_PAGE)).await?;
        found.map(|value| decode_owner(&value)).transpose()
    }

    /// Creates an object. Returns false if it already exists.
    pub async fn create(&mut self, object: Oid, owner: Oid) -> Result<bool> {
        if self.txn.is_duplicate_key(&self.key(object, METADATA_PAGE)).await? {
            return Ok(false);
        }
        self.set_owner(object, owner).await?;
        Ok(true)
    }

    pub async fn set_owner(&mut self, object: Oid, owner: Oid) -> Result<()> {
        let key = self.key(object, METADATA_PAGE);
        self.txn.get_locked(&key, Locking::UPSERT).await?;
        self.txn.put(key, Bytes::copy_from_slice(&owner.to_be_bytes())).await?;
        Ok(())
    }

    pub async fn remove(&mut self, object: Oid) -> Result<()> {
        self.remove_from(object, METADATA_PAGE).await
    }

    async fn remove_from(&mut self, object: Oid, page: i64) -> Result<()> {
        let mut scan =
            Scan { start: self.key(object, page), end: self.key(object, i64::MAX), reverse: false };
        loop {
            let mut keys = Vec::new();
            let next = self
                .txn
                .scan(&scan, &mut |key, _| {
                    keys.push(Bytes::copy_from_slice(key));
                    true
                })
                .await?;
            for key in keys {
                self.txn.get_for_update(&key).await?;
                self.txn.delete(key).await?;
            }
            match next {
                Some(next) => scan.start = next,
                None => return Ok(()),
            }
        }
    }

    /// Returns the size of an object in bytes.
    pub async fn length(&mut self, object: Oid) -> Result<i64> {
        let (mut last, mut failure) = (0, None);
        let mut scan = Scan { start: self.key(object, 0), end: self.key(object, i64::MAX), reverse: true };
        loop {
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    match decode_page_key(key) {
                        Ok((_, page)) => last = page * PAGE_BYTES + value.len() as i64,
                        Err(error) => failure = Some(error),
                    }
                    false
                })
                .await?;
            if let Some(error) = failure.take() {
                return Err(error);
            }
            match next {
                Some(next) if last == 0 => scan.end = next,
                _ => return Ok(last),
            }
        }
    }

    /// Reads up to `count` bytes at offset `from`.
    pub async fn read(&mut self, object: Oid, from: i64, count: i64) -> Result<Vec<u8>> {
        let count = count.min(self.length(object).await?.saturating_sub(from));
        if count <= 0 {
            return Ok(Vec::new());
        }
        let (end, mut failure) = (from + count, None);
        let mut out = vec![0; count as usize];
        let mut scan = Scan {
            start: self.key(object, from / PAGE_BYTES),
            end: self.key(object, (end - 1) / PAGE_BYTES + 1),
            reverse: false,
        };
        loop {
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    let begin = match decode_page_key(key) {
                        Ok((_, page)) => page * PAGE_BYTES,
                        Err(error) => {
                            failure = Some(error);
                            return false;
                        }
                    };
                    let (first, last) = (from.max(begin), end.min(begin + value.len() as i64));
                    if first < last {
                        out[(first - from) as usize..(last - from) as usize]
                            .copy_from_slice(&value[(first - begin) as usize..(last - begin) as usize]);
                    }
                    true
                })
                .await?;
            if let Some(error) = failure.take() {
                return Err(error);
            }
            match next {
                Some(next) => scan.start = next,
                None => return Ok(out),
            }
        }
    }

    /// Writes `data` at offset `from`, extending the object if necessary.
    pub async fn write(&mut self, object: Oid, from: i64, data: &[u8]) -> Result<()> {
        let end = from + data.len() as i64;
        let mut offset = from;
        while offset < end {
            let (page, first) = (offset / PAGE_BYTES, (offset % PAGE_BYTES) as usize);
            let part = &data[(offset - from) as usize..(end.min((page + 1) * PAGE_BYTES) - from) as usize];
            let key = self.key(object, page);
            let before = self.txn.get_locked(&key, Locking::UPSERT).await?.value;
            let mut contents = before.map_or_else(Vec::new, |value| value.to_vec());
            contents.resize(contents.len().max(first + part.len()), 0);
            contents[first..first + part.len()].copy_from_slice(part);
            self.txn.put(key, contents.into()).await?;
            offset += part.len() as i64;
        }
        Ok(())
    }

    /// Shortens or extends an object to `length` bytes.
    pub async fn truncate(&mut self, object: Oid, length: i64) -> Result<()> {
        let before = self.length(object).await?;
        if length > before {
            return self.write(object, length - 1, &[0]).await;
        }
        let page_count = (length + PAGE_BYTES - 1) / PAGE_BYTES;
        self.remove_from(object, page_count).await?;
        if length == 0 {
            return Ok(());
        }
        // The last page determines the object's length, so write it even if it was missing or
        // shorter.
        let key = self.key(object, page_count - 1);
        let last = self.txn.get_locked(&key, Locking::UPSERT).await?.value;
        let mut last = last.map_or_else(Vec::new, |value| value.to_vec());
        last.resize((length - (page_count - 1) * PAGE_BYTES) as usize, 0);
        self.txn.put(key, last.into()).await?;
        Ok(())
    }

    /// Returns the position for starting an iteration.
    pub fn first_key(&self) -> ResumeKey {
        self.key(0, METADATA_PAGE)
    }

    fn end(&self) -> Bytes {
        Bytes::copy_from_slice(&key::index_end(storage_index_id(self.database)))
    }

    /// Returns the next object, its owner, and the position at which to resume.
    pub async fn next(&mut self, position: ResumeKey) -> Result<Option<(Oid, Oid, ResumeKey)>> {
        let mut scan = Scan { start: position, end: self.end(), reverse: false };
        loop {
            let mut found = None;
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    let position = decode_page_key(key);
                    if matches!(position, Ok((_, page)) if page != METADATA_PAGE) {
                        // An orphaned page: one transaction wrote it while another removed the
                        // object.
                        return true;
                    }
                    found = Some(position.and_then(|(object, _)| Ok((object, decode_owner(value)?))));
                    false
                })
                .await?;
            match (found, next) {
                (Some(found), _) => {
                    let (object, owner) = found?;
                    return Ok(Some((object, owner, self.key(object, i64::MAX))));
                }
                (None, Some(next)) => scan.start = next,
                (None, None) => return Ok(None),
            }
        }
    }

    /// Returns the next page and the position at which to resume.
    pub async fn next_page(&mut self, position: ResumeKey) -> Result<Option<(ObjectPage, ResumeKey)>> {
        let mut scan = Scan { start: position, end: self.end(), reverse: false };
        loop {
            let (mut found, mut read) = (None, None);
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    let position = decode_page_key(key);
                    let is_page = !matches!(position, Ok((_, METADATA_PAGE)));
                    found = is_page
                        .then(|| position.map(|(object, page)| (object, page * PAGE_BYTES, value.to_vec())));
                    read = Some([key, &[0][..]].concat());
                    !is_page
                })
                .await?;
            match (found, read, next) {
                (Some(page), Some(read), _) => return Ok(Some((page?, read.into()))),
                (_, _, Some(next)) => scan.start = next,
                _ => return Ok(None),
            }
        }
    }
}

/// Returns the owner if the entry with this key is an object's metadata, and `None` for a page.
/// The value of a metadata entry is the owner's OID in big-endian bytes.
pub fn entry_owner(key: &[u8], value: &[u8]) -> Result<Option<Oid>> {
    (decode_page_key(key)?.1 == METADATA_PAGE).then(|| decode_owner(value)).transpose()
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a stored large object is malformed")
}

fn decode_owner(value: &[u8]) -> Result<Oid> {
    value.try_into().map(Oid::from_be_bytes).map_err(|_| malformed())
}

/// Returns the object and page number of a key.
fn decode_page_key(key: &[u8]) -> Result<(Oid, i64)> {
    let mut rest = &key[key::PREFIX_LEN..];
    let mut number = || encoding::take_i64(&mut rest).map_err(key::corrupt);
    let (object, page) = (number()?, number()?);
    let object = object.and_then(|object| Oid::try_from(object).ok());
    object.zip(page).ok_or_else(malformed)
}
