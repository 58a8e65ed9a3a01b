//! The keys that recent commits have written in the catalog span, so that a gateway can update its
//! cached catalog without reading all of it.
//!
//! A commit is logged before its timestamp is chosen. Its entry is stamped with the clock when it
//! has been applied or has failed, which is at or above that timestamp. Every commit under this
//! lease with a timestamp in `(after, now]` thus has an entry that is in flight or stamped above
//! `after`, or else the *floor* is above `after`. The log is in memory, and starts with the lease.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use cairn_kv::Timestamp;

use super::Leaseholder;
use crate::proto::{CatalogChangesRequest, CatalogChangesResponse};
use crate::{CancelToken, TxnError};

/// Maximum number of keys of finished commits. Beyond this, reading all keys is about as fast.
const MAX_KEYS: usize = 4096;

#[derive(Default)]
pub(super) struct CatalogLog {
    /// The log is complete above this timestamp. It only rises, and is `None` until the leaseholder
    /// has finished the commits of earlier leases.
    floor: Option<Timestamp>,
    next_id: u64,
    /// The keys of each commit, or `None` if they are unknown.
    in_flight: BTreeMap<u64, Option<Vec<Bytes>>>,
    /// Each key with the stamp of its commit, in ascending order of stamps.
    finished: VecDeque<(Timestamp, Bytes)>,
}

impl CatalogLog {
    /// Declares that all commits which are not in the log are at or below `now`.
    pub fn start(&mut self, now: Timestamp) {
        self.floor.get_or_insert(now);
    }

    /// Adds a commit, and returns the argument for [`CatalogLog::finish`].
    pub fn begin(&mut self, keys: Option<Vec<Bytes>>) -> u64 {
        self.next_id += 1;
        self.in_flight.insert(self.next_id, keys);
        self.next_id
    }

    /// Stamps a commit. `now` must not be below that of an earlier call.
    pub fn finish(&mut self, id: u64, now: Timestamp) {
        match self.in_flight.remove(&id).expect("a commit finishes once") {
            Some(keys) => self.finished.extend(keys.into_iter().map(|key| (now, key))),
            None => self.raise_floor(now),
        }
        while self.finished.len() > MAX_KEYS {
            let (stamp, _) = self.finished.pop_front().expect("the log is not empty");
            self.raise_floor(stamp);
        }
    }

    fn raise_floor(&mut self, to: Timestamp) {
        self.floor = self.floor.map(|floor| floor.max(to));
    }

    /// Returns a sorted superset of the keys written above `after`, or `None` if they are unknown.
    pub fn keys_after(&self, after: Timestamp) -> Option<Vec<Bytes>> {
        self.floor.filter(|floor| *floor <= after)?;
        let newer = self.finished.iter().rev().take_while(|(stamp, _)| *stamp > after);
        let mut keys: BTreeSet<&Bytes> = newer.map(|(_, key)| key).collect();
        for commit in self.in_flight.values() {
            keys.extend(commit.as_ref()?);
        }
        Some(keys.into_iter().cloned().collect())
    }
}

impl Leaseholder {
    /// Lists the catalog keys that may have versions in the request's interval.
    pub(crate) async fn catalog_changes(
        &self,
        request: CatalogChangesRequest,
    ) -> Result<CatalogChangesResponse, TxnError> {
        // A commit that is not logged yet takes a timestamp above this one.
        let now = self.get_timestamp().await?;
        let keys = self.catalog_commits.keys_after(Timestamp(request.after));
        let keys = keys.filter(|_| Timestamp(request.upto) <= now);
        cairn_kv::safeguard!(s13_catalog_changes, self.confirm_read(now, &CancelToken::default()).await)?;
        Ok(CatalogChangesResponse { is_known: keys.is_some(), keys: keys.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(names: &[&'static str]) -> Option<Vec<Bytes>> {
        Some(names.iter().map(|name| Bytes::from_static(name.as_bytes())).collect())
    }

    #[test]
    fn lists_commits_in_flight_and_those_that_finished_later() {
        let mut log = CatalogLog::default();
        assert_eq!(log.keys_after(Timestamp(50)), None);
        log.start(Timestamp(10));
        let (first, second) = (log.begin(keys(&["b", "c"])), log.begin(keys(&["a", "b"])));
        log.finish(first, Timestamp(20));
        assert_eq!(log.keys_after(Timestamp(9)), None);
        assert_eq!(log.keys_after(Timestamp(19)), keys(&["a", "b", "c"]));
        assert_eq!(log.keys_after(Timestamp(20)), keys(&["a", "b"]));
        log.finish(second, Timestamp(30));
        assert_eq!(log.keys_after(Timestamp(30)), keys(&[]));
    }

    #[test]
    fn unknown_and_evicted_keys_raise_the_floor() {
        let mut log = CatalogLog::default();
        log.start(Timestamp(10));
        let large = log.begin(None);
        assert_eq!(log.keys_after(Timestamp(15)), None);
        log.finish(large, Timestamp(20));
        assert_eq!((log.keys_after(Timestamp(19)), log.keys_after(Timestamp(20))), (None, keys(&[])));
        for now in 21..22 + MAX_KEYS as u64 {
            let commit = log.begin(keys(&["a"]));
            log.finish(commit, Timestamp(now));
        }
        assert_eq!((log.keys_after(Timestamp(20)), log.keys_after(Timestamp(21))), (None, keys(&["a"])));
    }
}
