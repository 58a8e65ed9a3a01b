//! Large objects: strings of bytes that are read and written in parts.
//!
//! Those of a database lie like the entries of an index that has the database's OID, and go with it. An object is a row that
//! says whose it is, and behind that its pages by number, of [`PAGE`] bytes each but for the last. One that was never written
//! is not there, and has zeros.

use bytes::Bytes;
use cairn_kv::encoding::{self, Direction};
use cairn_txn::{Scan, Txn};

use super::key;
use crate::catalog::FIRST_USER_OID;
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// Bytes of a page.
const PAGE: i64 = 32 << 10;

/// In the place of a page's number: the object itself.
const OWNER: i64 = -1;

/// Under what index the objects of a database lie. The OIDs of the first databases are ids of the catalog's own storage.
pub fn home(database: Oid) -> Oid {
    const FIRST: Oid = 8_000;
    if database < FIRST_USER_OID { FIRST + database } else { database }
}

/// The large objects of a database, as a transaction sees them.
pub struct LargeObjects<'a> {
    /// The transaction.
    pub txn: &'a mut Txn,
    /// The database.
    pub database: Oid,
}

/// Where reading goes on: the key of what comes next.
pub type Place = Bytes;

/// Some bytes of an object, from a place on.
pub type Part = (Oid, i64, Vec<u8>);

impl LargeObjects<'_> {
    fn key(&self, object: Oid, page: i64) -> Bytes {
        let mut out = key::index_prefix(home(self.database)).to_vec();
        encoding::put_i64(&mut out, object.into(), Direction::Asc);
        encoding::put_i64(&mut out, page, Direction::Asc);
        out.into()
    }

    /// Who owns an object; `None`: there is none.
    pub async fn owner(&mut self, object: Oid) -> Result<Option<Oid>> {
        let found = self.txn.get(&self.key(object, OWNER)).await?;
        found.map(|value| owner_of(&value)).transpose()
    }

    /// Makes an object; false: it is there already.
    pub async fn create(&mut self, object: Oid, owner: Oid) -> Result<bool> {
        if self.txn.is_taken(&self.key(object, OWNER)).await? {
            return Ok(false);
        }
        self.give(object, owner).await?;
        Ok(true)
    }

    /// Gives an object to an owner.
    pub async fn give(&mut self, object: Oid, owner: Oid) -> Result<()> {
        let key = self.key(object, OWNER);
        self.txn.get_newest(&key).await?;
        self.txn.put(key, Bytes::copy_from_slice(&owner.to_be_bytes())).await?;
        Ok(())
    }

    /// Removes an object.
    pub async fn remove(&mut self, object: Oid) -> Result<()> {
        self.remove_from(object, OWNER).await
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

    /// How many bytes an object has.
    pub async fn length(&mut self, object: Oid) -> Result<i64> {
        let (mut last, mut failure) = (0, None);
        let mut scan = Scan { start: self.key(object, 0), end: self.key(object, i64::MAX), reverse: true };
        loop {
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    match place_of(key) {
                        Ok((_, page)) => last = page * PAGE + value.len() as i64,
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

    /// Bytes of an object from a place on: as many, or as there are.
    pub async fn read(&mut self, object: Oid, from: i64, count: i64) -> Result<Vec<u8>> {
        let count = count.min(self.length(object).await?.saturating_sub(from));
        if count <= 0 {
            return Ok(Vec::new());
        }
        let (end, mut failure) = (from + count, None);
        let mut out = vec![0; count as usize];
        let mut scan = Scan {
            start: self.key(object, from / PAGE),
            end: self.key(object, (end - 1) / PAGE + 1),
            reverse: false,
        };
        loop {
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    let begin = match place_of(key) {
                        Ok((_, page)) => page * PAGE,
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

    /// Puts bytes in the place of others, and behind them.
    pub async fn write(&mut self, object: Oid, from: i64, data: &[u8]) -> Result<()> {
        let end = from + data.len() as i64;
        let mut at = from;
        while at < end {
            let (page, first) = (at / PAGE, (at % PAGE) as usize);
            let part = &data[(at - from) as usize..(end.min((page + 1) * PAGE) - from) as usize];
            let key = self.key(object, page);
            let before = self.txn.get_newest(&key).await?;
            let mut now = before.map_or_else(Vec::new, |value| value.to_vec());
            now.resize(now.len().max(first + part.len()), 0);
            now[first..first + part.len()].copy_from_slice(part);
            self.txn.put(key, now.into()).await?;
            at += part.len() as i64;
        }
        Ok(())
    }

    /// Gives an object another length.
    pub async fn truncate(&mut self, object: Oid, length: i64) -> Result<()> {
        let before = self.length(object).await?;
        if length > before {
            return self.write(object, length - 1, &[0]).await;
        }
        let whole = (length + PAGE - 1) / PAGE;
        self.remove_from(object, whole).await?;
        if length == 0 {
            return Ok(());
        }
        // The last page says how long the object is, also one that was not written, or not as far.
        let key = self.key(object, whole - 1);
        let last = self.txn.get_newest(&key).await?;
        let mut last = last.map_or_else(Vec::new, |value| value.to_vec());
        last.resize((length - (whole - 1) * PAGE) as usize, 0);
        self.txn.put(key, last.into()).await?;
        Ok(())
    }

    /// Where the first object is.
    pub fn begin(&self) -> Place {
        self.key(0, OWNER)
    }

    fn end(&self) -> Bytes {
        Bytes::copy_from_slice(&key::index_end(home(self.database)))
    }

    /// The next object and its owner, and where others are.
    pub async fn next(&mut self, place: Place) -> Result<Option<(Oid, Oid, Place)>> {
        let mut scan = Scan { start: place, end: self.end(), reverse: false };
        loop {
            let mut found = None;
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    let place = place_of(key);
                    if matches!(place, Ok((_, page)) if page != OWNER) {
                        // Somebody wrote it while another one removed the object.
                        return true;
                    }
                    found = Some(place.and_then(|(object, _)| Ok((object, owner_of(value)?))));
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

    /// The next page, and where others are.
    pub async fn next_page(&mut self, place: Place) -> Result<Option<(Part, Place)>> {
        let mut scan = Scan { start: place, end: self.end(), reverse: false };
        loop {
            let (mut found, mut read) = (None, None);
            let next = self
                .txn
                .scan(&scan, &mut |key, value| {
                    let place = place_of(key);
                    let is_page = !matches!(place, Ok((_, OWNER)));
                    found =
                        is_page.then(|| place.map(|(object, page)| (object, page * PAGE, value.to_vec())));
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

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a stored large object is malformed")
}

fn owner_of(value: &[u8]) -> Result<Oid> {
    value.try_into().map(Oid::from_be_bytes).map_err(|_| malformed())
}

/// The object and the page of a key.
fn place_of(key: &[u8]) -> Result<(Oid, i64)> {
    let mut rest = &key[key::PREFIX_LEN..];
    let mut number = || encoding::take_i64(&mut rest).map_err(key::corrupt);
    let (object, page) = (number()?, number()?);
    let object = object.and_then(|object| Oid::try_from(object).ok());
    object.zip(page).ok_or_else(malformed)
}
