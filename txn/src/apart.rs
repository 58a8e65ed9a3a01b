//! Making crews, and moving their leases, on request ([`crate::crews`]).
//!
//! Both end the tenure of the leaseholder that is asked, so its answer says little. What counts is what this node's own
//! replicas show: it is asked again until they show what was asked for, and that is served.

use std::time::Duration;

use bytes::Bytes;
use cairn_raft::RangeId;
use cairn_raft::command::Boundary;

use crate::db::Target;
use crate::leaseholder::Leaseholder;
use crate::leaseholder::admit::unless_canceled;
use crate::leaseholder::commit::changed_leaseholder;
use crate::leaseholder::propose::no_timestamp;
use crate::wire::{Body, NodeId, SplitAt};
use crate::{CancelToken, Db, TxnError};

/// No more crews are made on request: none ever ends, and some snapshots are drawn at all of them.
const MOST_CREWS: usize = 64;

/// How long what may pass is waited for: a lease on its way, a replica that is behind, a large transaction.
const PATIENCE: Duration = Duration::from_secs(10);

/// Between two attempts.
const TRY_AGAIN: Duration = Duration::from_millis(10);

impl Db {
    /// Gives the keys from `at` on a lease of their own, which any node can have: up to `end`, or to where a range begins before that
    /// which somebody has asked for. What lies behind stays in its crew.
    pub async fn lead_apart(&self, at: &Bytes, end: &Bytes, cancel: &CancelToken) -> Result<(), TxnError> {
        let ranges = self.store().ranges();
        let found = ranges.find(at).cloned();
        let found =
            found.ok_or_else(|| TxnError::Unavailable("this node has no replica of the range".into()))?;
        if found.start == *at && found.is_captain() {
            return Ok(());
        }
        self.check_may_part(at)?;
        if ranges.iter().any(|before| before.end == *at && before.captain() != found.captain()) {
            return Err(TxnError::Unsupported(
                "leading a range apart that begins where another crew ends".into(),
            ));
        }
        if ranges.captains().len() >= MOST_CREWS {
            return Err(TxnError::TooLarge(format!("a cluster can have at most {MOST_CREWS} leases")));
        }
        // It has to be known here, where it is looked how far the new crew reaches.
        let has_end = || {
            let ranges = self.store().ranges();
            ranges.find(end).is_some_and(|range| range.start == *end && range.boundary() == Boundary::Asked)
        };
        let close = || async {
            self.split(end).await?;
            if has_end() { Ok(()) } else { Err(changed_leaseholder()) }
        };
        self.patiently(cancel, close).await?;
        let made = || {
            let found = self.store().ranges().find(at).cloned();
            found.filter(|range| range.start == *at && range.is_captain())
        };
        let split = || async {
            if made().is_none() {
                // A range stays in its crew: only a new one begins another.
                for first in self.in_the_way(at, found.captain()) {
                    self.merge(&first).await?;
                }
                self.split_apart(at).await?;
            }
            self.is_served(made().ok_or_else(changed_leaseholder)?.range).await?;
            self.is_served(found.captain()).await
        };
        self.patiently(cancel, split).await
    }

    /// Where the ranges of a captain's crew begin that have the keys from `at` on, up to one that somebody has asked for.
    fn in_the_way(&self, at: &Bytes, captain: RangeId) -> Vec<Bytes> {
        let ranges = self.store().ranges();
        let behind = ranges.iter().skip_while(|range| range.start < *at).take_while(|range| {
            range.captain() == captain && (range.start == *at || range.boundary() != Boundary::Asked)
        });
        behind.map(|range| range.start.clone()).collect()
    }

    /// One attempt to have a range begin with the key `at` that is led by itself from now on, as what will be split from it.
    pub async fn split_apart(&self, at: &Bytes) -> Result<(), TxnError> {
        self.check_may_part(at)?;
        match self.crew(self.captain_of(at)).target() {
            Target::Local(leaseholder) => leaseholder.split_apart(at).await,
            Target::Remote(link) => {
                let body = Body::SplitApart(SplitAt { key: at.clone() });
                link.look(None, body, None, &CancelToken::default()).await.map(|_| ())
            }
        }
    }

    /// Fails where the keys from `at` on can have no lease of their own.
    fn check_may_part(&self, at: &Bytes) -> Result<(), TxnError> {
        if self.store().is_alone() {
            return Err(TxnError::Unsupported("leading ranges apart on a single node".into()));
        }
        // The first crew's leaseholder alone tells of what is committed there.
        let spans = [&self.config.watched, &self.config.followed];
        if spans.into_iter().flatten().any(|(_, end)| end.is_empty() || at < end) {
            return Err(TxnError::Unsupported("splitting the catalog".into()));
        }
        Ok(())
    }

    /// Has the node `to`, which has a vote there, lead a captain's crew.
    pub async fn relocate(&self, captain: RangeId, to: NodeId, cancel: &CancelToken) -> Result<(), TxnError> {
        let is_there = || self.store().leaseholder_hint(captain) == Some(to);
        let relocate = || async {
            if !is_there() {
                match self.crew(captain).target() {
                    Target::Local(leaseholder) => leaseholder.cede(to).await?,
                    Target::Remote(link) => {
                        link.look(None, Body::Cede(to), None, &CancelToken::default()).await?;
                    }
                }
            }
            self.is_served(captain).await?;
            if is_there() { Ok(()) } else { Err(changed_leaseholder()) }
        };
        self.patiently(cancel, relocate).await
    }

    /// Fails unless somebody serves a captain's crew.
    async fn is_served(&self, captain: RangeId) -> Result<(), TxnError> {
        self.crew(captain).draw(self.node, None, &CancelToken::default()).await.map(|_| ())
    }

    /// Makes attempts until one does not fail for a reason that may pass.
    async fn patiently<F: Future<Output = Result<(), TxnError>>>(
        &self,
        cancel: &CancelToken,
        attempt: impl Fn() -> F,
    ) -> Result<(), TxnError> {
        let env = self.store().env();
        let until = env.clock.monotonic_nanos() + PATIENCE.as_nanos() as u64;
        loop {
            // An attempt is not cut short: a leaseholder that is about to split holds large transactions off.
            match attempt().await {
                Err(TxnError::Retry { .. } | TxnError::Unavailable(_))
                    if env.clock.monotonic_nanos() < until => {}
                outcome => return outcome,
            }
            unless_canceled(cancel, env.runtime.sleep(TRY_AGAIN)).await?;
        }
    }
}

impl Leaseholder {
    /// Has the node `to` lead this crew.
    pub(crate) async fn cede(&self, to: NodeId) -> Result<(), TxnError> {
        if to == self.store.identity().store {
            return Ok(());
        }
        // Nobody would serve until it is given up on.
        if self.store.is_silent(to) {
            return Err(TxnError::Unavailable(format!("node {to} does not answer")));
        }
        self.store.cede(self.captain, to).await.map_err(no_timestamp)
    }
}
